//! Tests of renewals and of the outbox, observed through the acknowledgement times in the reference tables.

use std::time::Duration;

use p2p_node_net::simulated::{LinkProfile, SimulatedNetwork, Topology, eventually};
use p2p_node_store::{OUTBOX_BYTES, PutTarget, Store};
use p2p_node_util::worker::TaskGroup;
use p2p_protocol::{
    Codec,
    replication::{LocalTime, Referrer},
};

use super::{
    super::{ReplicateService, ReplicationJob, ReplicationOptions},
    *,
};
use crate::{
    copies::{locate::LocateService, references::ReferenceTable, transfer::TransferService},
    fixture::{AMPLE_CAPACITY, NETWORK, peer},
};

const TWO: ReplicationOptions = ReplicationOptions { wanted: 2, wait: None, local: false, leaves_slow: false };
/// Timeout for all nodes to connect, at any latency used here.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The services that an add needs.
struct RenewalFixture {
    store: Store,
    references: ReferenceTable,
    locate: LocateService,
    replicate: ReplicateService,
}

impl RenewalFixture {
    async fn new(fabric: &SimulatedNetwork, seed: u8, grace: Duration, capacity: u64) -> Self {
        let (network, store, tasks) = (fabric.join(peer(seed)), Store::in_memory(capacity), TaskGroup::detached());
        let references = ReferenceTable::open_with(store.clone(), grace).expect("it opens");
        assert!(references.rebuild().expect("it is made"));
        let transfer =
            TransferService::start(network.clone(), store.clone(), references.clone(), NETWORK, capacity > 0, &tasks)
                .await;
        let transfer = transfer.expect("the network accepts streams");
        let locate = LocateService::start(network, transfer.clone(), capacity > 0, &tasks);
        let scratch = std::env::temp_dir();
        let (kept, found) = (references.clone(), locate.clone());
        let replicate = ReplicateService::new(store.clone(), kept, found, transfer, grace, scratch, &tasks);
        Self { store, references, locate, replicate }
    }

    /// Returns when this node last acknowledged the chunk.
    fn renewed(&self, chunk: &Chunk) -> Option<LocalTime> {
        let row = self.references.row(&p2p_protocol::Key::from(&chunk.cid().hash)).expect("it reads");
        row.and_then(|row| row.grace_ends(Duration::ZERO))
    }
}

/// Starts two nodes that both store every chunk.
async fn pair(latency: Duration, grace: Duration) -> (SimulatedNetwork, [RenewalFixture; 2]) {
    let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile { latency, ..LinkProfile::LAN });
    let nodes = [
        RenewalFixture::new(&fabric, 1, grace, AMPLE_CAPACITY).await,
        RenewalFixture::new(&fabric, 2, grace, AMPLE_CAPACITY).await,
    ];
    eventually("both have met", TIMEOUT, || nodes.iter().all(|node| node.locate.reachable() == 1)).await;
    (fabric, nodes)
}

fn chunks(count: u32) -> Vec<Chunk> {
    let chunk = |number: u32| Chunk::new(Codec::Raw, number.to_be_bytes().repeat(500)).expect("it is short");
    (0..count).map(chunk).collect()
}

#[tokio::test(start_paused = true)]
async fn chunks_are_renewed_after_a_quarter_of_the_grace_period() {
    let grace = Duration::from_secs(4000);
    let (_fabric, nodes) = pair(Duration::from_millis(1), grace).await;
    let job = nodes[0].replicate.begin(TWO).await;
    let chunks = chunks(20);
    for chunk in &chunks {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    eventually("they have their copies", TIMEOUT, || job.copies() == 20).await;
    let began = nodes.each_ref().map(|node| node.references.local_time().0);
    // This tolerance covers network delay.
    let seconds = 20;
    for step in 1..=40 {
        tokio::time::sleep(Duration::from_secs(200)).await;
        for (node, began) in nodes.iter().zip(began) {
            let ages: BTreeSet<u64> = chunks
                .iter()
                .map(|chunk| node.references.local_time().0 - node.renewed(chunk).expect("it is kept").0)
                .collect();
            let oldest = *ages.last().expect("twenty");
            assert!(oldest <= 1000 + seconds, "{oldest} s, in step {step}");
            let since = node.references.local_time().0 - began;
            assert!(since >= 1000 || oldest + seconds >= since, "renewed after {} s", since - oldest);
        }
    }
    assert_eq!(job.finish().await.expect("all is there").min, 2);
}

/// A slow reply arrives long after the peer renewed, so age is measured from the request.
#[tokio::test(start_paused = true)]
async fn renewal_interval_counts_from_the_start_of_the_round() {
    let (latency, grace) = (Duration::from_secs(3), Duration::from_secs(4000));
    let (_fabric, nodes) = pair(latency, grace).await;
    let (job, chunks) = (nodes[0].replicate.begin(TWO).await, chunks(20));
    for chunk in &chunks {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    eventually("they have their copies", TIMEOUT, || job.copies() == 20).await;
    let mut seen: BTreeMap<(usize, &Multihash), Vec<u64>> = BTreeMap::new();
    for _ in 0..60 {
        tokio::time::sleep(Duration::from_secs(100)).await;
        for (at, node) in nodes.iter().enumerate() {
            for chunk in &chunks {
                seen.entry((at, &chunk.cid().hash)).or_default().push(node.renewed(chunk).expect("it is kept").0);
            }
        }
    }
    for ((at, _), mut times) in seen {
        times.dedup();
        assert!(times.len() >= 6, "{times:?}");
        // The tolerance covers rounding to seconds and is shorter than a round trip.
        assert!(times.windows(2).all(|two| two[1] - two[0] <= 1002), "at {at}: {times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn finish_awaits_the_running_round_and_fails_on_a_lost_chunk() {
    let grace = Duration::from_secs(4000);
    let (_fabric, nodes) = pair(Duration::from_secs(3), grace).await;
    let (job, began, chunks) = (nodes[0].replicate.begin(TWO).await, Instant::now(), chunks(20));
    for chunk in &chunks {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    eventually("they have their copies", TIMEOUT, || job.copies() == 20).await;
    let lost = chunks[7].cid();
    for node in &nodes {
        node.store.remove(vec![lost.hash]).await.expect("it writes");
    }
    // A round starts after a quarter of the grace period and takes at least six seconds.
    sleep_until(began + grace / 4 + Duration::from_secs(1)).await;
    let why = job.finish().await.expect_err("no peer has it").to_string();
    assert!(why.contains(&lost.to_string()), "{why}");
}

#[tokio::test(start_paused = true)]
async fn slow_resends_do_not_delay_renewals() {
    let grace = Duration::from_secs(40);
    let (_fabric, nodes) = pair(Duration::from_secs(1), grace).await;
    // Each resend takes a round trip of two seconds, so all of them take longer than the grace period.
    let (job, chunks) = (nodes[0].replicate.begin(TWO).await, chunks(25 * CONCURRENT_RESENDS as u32));
    for chunk in &chunks {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    eventually("they have their copies", TIMEOUT, || job.copies() == chunks.len() as u64).await;
    let (kept, lost) = chunks.split_first().expect("several chunks");
    nodes[1].store.remove(lost.iter().map(|chunk| chunk.cid().hash).collect()).await.expect("it writes");
    eventually("the lost copies are resent", 10 * TIMEOUT, || {
        let age = nodes[1].references.local_time().0 - nodes[1].renewed(kept).expect("it is kept").0;
        assert!(age <= grace.as_secs() / 2, "not renewed for {age} s");
        nodes[1].store.usage().chunks == chunks.len() as u64
    })
    .await;
}

/// A peer that has not replied within a quarter of the grace period gets no further renewal until it does.
#[tokio::test(start_paused = true)]
async fn overdue_peer_is_skipped_until_it_replies() {
    // A round starts every two seconds, and a reply takes six.
    let (_fabric, nodes) = pair(Duration::from_secs(3), Duration::from_secs(8)).await;
    let (job, chunk) = (nodes[0].replicate.begin(TWO).await, chunks(1).remove(0));
    job.submit(chunk.clone()).await.expect("enough space");
    eventually("the chunk has its copies", TIMEOUT, || job.copies() == 1).await;
    let mut times = Vec::new();
    eventually("the peer has renewed the chunk three times", TIMEOUT, || {
        times.push(nodes[1].renewed(&chunk).expect("it is kept").0);
        times.dedup();
        times.len() > 3
    })
    .await;
    // The first time may be that of the put. The tolerance covers rounding to seconds.
    assert!(times[1..].windows(2).all(|two| two[1] - two[0] >= 5), "{times:?}");
}

const DAY: Duration = Duration::from_secs(86_400);
const LOCAL: ReplicationOptions = ReplicationOptions { local: true, ..TWO };

/// Starts a node with this capacity and two storing nodes.
async fn writer_and_holders(capacity: u64, grace: Duration) -> (SimulatedNetwork, [RenewalFixture; 3]) {
    let (fabric, [first, second]) = pair(Duration::from_millis(1), grace).await;
    let writer = RenewalFixture::new(&fabric, 3, grace, capacity).await;
    eventually("the writer has met both", TIMEOUT, || writer.locate.reachable() == 2).await;
    (fabric, [writer, first, second])
}

async fn submit_all(job: ReplicationJob, chunks: &[Chunk]) -> ReplicationJob {
    for chunk in chunks {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    job
}

fn hashes(chunks: &[Chunk]) -> Vec<Multihash> {
    chunks.iter().map(|chunk| chunk.cid().hash).collect()
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_was_cut_off_checks_every_chunk_before_it_finishes() {
    let (grace, three) = (Duration::from_secs(400), ReplicationOptions { wanted: 3, ..TWO });
    for (capacity, is_freed) in [(0, false), (0, true), (AMPLE_CAPACITY, true)] {
        let ((fabric, [writer, holders @ ..]), chunks) = (writer_and_holders(capacity, grace).await, chunks(5));
        let job = submit_all(writer.replicate.begin(three).await, &chunks).await;
        eventually("they have their copies", TIMEOUT, || job.copies() == 10).await;
        fabric.take_offline(peer(3));
        tokio::time::sleep(2 * grace + Duration::from_secs(1)).await;
        for holder in holders.iter().filter(|_| is_freed) {
            holder.store.remove(hashes(&chunks)).await.expect("it writes");
        }
        fabric.bring_online(peer(3));
        eventually("the writer is back", TIMEOUT, || writer.locate.reachable() == 2).await;
        let is_lost = is_freed && capacity == 0;
        assert_eq!(job.finish().await.is_err(), is_lost, "capacity {capacity}, freed: {is_freed}");
        assert!(is_lost || holders.iter().all(|holder| holder.store.usage().chunks == 5));
    }
}

/// An add whose machine was suspended for longer than the grace period checks its chunks before it ends, and fails if a
/// chunk is lost.
#[tokio::test(start_paused = true)]
async fn a_suspend_counts_although_the_running_clock_stands_still() {
    let ((_fabric, [writer, holders @ ..]), chunks) = (writer_and_holders(0, DAY).await, chunks(5));
    let mut job = submit_all(writer.replicate.begin(TWO).await, &chunks).await;
    job.began.1 -= 2 * DAY;
    eventually("they have their copies", TIMEOUT, || job.copies() == 10).await;
    for holder in &holders {
        holder.store.remove(hashes(&chunks[..1])).await.expect("it writes");
    }
    let why = job.finish().await.expect_err("a chunk is lost").to_string();
    assert!(why.contains(&chunks[0].cid().to_string()), "{why}");
}

#[tokio::test(start_paused = true)]
async fn the_outbox_holds_a_write_until_it_is_published_and_has_its_copies() {
    let ((fabric, [laptop, holders @ ..]), chunks) = (writer_and_holders(0, DAY).await, chunks(5));
    laptop.replicate.start_outbox(None, true);
    fabric.take_offline(peer(3));
    let report = submit_all(laptop.replicate.begin_staging(LOCAL).await, &chunks).await.finish().await;
    assert!(report.is_ok_and(|report| report.is_here && report.min == 0));
    laptop.references.set_oldest_waiting(Some(laptop.references.local_time()));
    fabric.bring_online(peer(3));

    // Another name has the same chunks, and may be removed before the write is published.
    let entries: Vec<_> = chunks.iter().map(|chunk| (chunk.to_ref().key(), chunk.to_ref())).collect();
    laptop.references.add_references(Referrer { publication: 1, copies: 3 }, &entries).expect("it writes");
    tokio::time::sleep(TIMEOUT).await;
    assert_eq!(laptop.store.usage().chunks, 5);
    assert_eq!(holders[0].locate.reachable(), 1, "the laptop does not count as storing");

    let commit = laptop.replicate.begin(TWO).await;
    assert!(commit.confirm_unsent(chunks[..3].iter().map(Chunk::to_ref).collect()).await.expect("it reads"));
    assert!(commit.finish().await.is_ok_and(|report| report.min == 2 && !report.is_here));
    laptop.references.set_oldest_waiting(None);
    eventually("the outbox is empty", TIMEOUT, || laptop.store.usage().chunks == 0).await;
    assert!(holders.iter().all(|holder| holder.store.usage().chunks == 5));
}

#[tokio::test(start_paused = true)]
async fn a_full_outbox_sends_to_the_peers() {
    let (_fabric, [laptop, holders @ ..]) = writer_and_holders(0, DAY).await;
    // The filler chunks share one buffer to save memory, and fill all but the last MiB of the outbox.
    let bytes = bytes::Bytes::from(vec![0; 1 << 20]);
    for shorter in 1..(OUTBOX_BYTES >> 20) as usize {
        let filler = Chunk::new(Codec::Raw, bytes.slice(shorter..)).expect("it is short");
        laptop.references.put_hinted(filler, true, PutTarget::Outbox).await.expect("it fits");
    }
    let large = [crate::copies::noise_chunk(1, 3 << 19)];
    let report = submit_all(laptop.replicate.begin_staging(LOCAL).await, &large).await.finish().await;
    assert!(report.is_ok_and(|report| !report.is_here && report.min == 2));
    assert!(holders.iter().all(|holder| holder.store.usage().chunks == 1));
}

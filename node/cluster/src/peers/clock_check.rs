//! Detects a wall clock that is far off (`protocol/SPEC.md`, "Clocks").
//!
//! A machine without a clock battery starts in 1970, when libp2p's TLS certificates are not yet valid, so it reaches no
//! peer. Other wrong dates give versions wrong timestamps. The result is only displayed; no decision depends on it.

use std::{collections::BTreeMap, io, ops::Range, sync::Arc, time::Duration};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _, future::join_all, stream};
use libp2p::PeerId;
use p2p_node_net::{InboundStream, NetError, Network, PeerTable, protocol_name};
use p2p_node_util::{
    boxed,
    worker::{TaskGroup, WorkerHandle},
};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

/// Plausible times in Unix seconds: 2025 to 2075.
const PLAUSIBLE: Range<u64> = 1_735_689_600..3_313_526_400;
/// Seconds by which two clocks may differ. It exceeds the error that any wrong time zone can cause.
const TOLERANCE: u64 = 2 * 86_400;
/// Number of peers to query: enough to outvote one wrong clock.
const SAMPLE_SIZE: usize = 3;
/// Maximum inbound streams being served, and maximum queued.
const MAX_INBOUND: usize = 16;
/// Timeout of a request or reply.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks while the clock looks right and all queried peers answer.
const CHECK_EVERY: Duration = Duration::from_secs(60 * 60);
/// Interval between checks while the clock looks wrong or a peer did not answer.
const RECHECK_EVERY: Duration = Duration::from_secs(15);

/// A clock that is far off. Times are Unix seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrongClock {
    /// This machine's time.
    pub local: u64,
    /// A peer that disagrees, and its time. `None` if the local time is implausible even without a comparison.
    pub peer: Option<(PeerId, u64)>,
}

/// Starts comparing clocks, and returns a watch on the result. Peers are queried only in a `private` network, where
/// they are trusted.
///
/// # Errors
/// Fails if the network has stopped.
#[boxed]
pub async fn start(
    network: Network,
    network_id: &str,
    private: bool,
    tasks: &TaskGroup,
) -> Result<watch::Receiver<Option<WrongClock>>, NetError> {
    let protocol = protocol_name(network_id, "clock");
    let inbound = network.accept_streams(&*protocol, MAX_INBOUND).await?;
    let (finding, receiver) = watch::channel(detect_wrong_clock(unix_seconds(), &[]));
    let sample = if private { SAMPLE_SIZE } else { 0 };
    tasks.spawn("clocks", move |worker| async move {
        tokio::join!(serve(inbound), check(network, protocol, sample, finding, worker));
    });
    Ok(receiver)
}

/// Returns the system time in seconds since 1970, or 0 if it is earlier.
pub fn unix_seconds() -> u64 {
    crate::date::since_epoch().as_secs()
}

async fn serve(mut inbound: mpsc::Receiver<InboundStream>) {
    let answer = |(_, mut stream): InboundStream| async move {
        let writing = async {
            stream.write_all(&unix_seconds().to_be_bytes()).await?;
            stream.close().await
        };
        // A peer that gets no reply retries.
        let _ = timeout(TIMEOUT, writing).await;
    };
    stream::poll_fn(|context| inbound.poll_recv(context)).for_each_concurrent(MAX_INBOUND, answer).await;
}

async fn check(
    network: Network,
    protocol: String,
    sample: usize,
    finding: watch::Sender<Option<WrongClock>>,
    worker: WorkerHandle,
) {
    // The sample includes connection epochs, so that a restarted peer is queried again.
    let sample_of = |table: &Arc<PeerTable>| -> BTreeMap<PeerId, u64> {
        let capable = table.peers.iter().filter(|(_, row)| row.connected && row.protocols.contains(&protocol));
        capable.take(sample).map(|(peer, row)| (*peer, row.epoch)).collect()
    };
    let mut table = network.peers();
    worker.idle();
    loop {
        let asked = sample_of(&table.borrow_and_update());
        let answers = join_all(asked.keys().map(|peer| timeout(TIMEOUT, query_time(&network, &protocol, *peer)))).await;
        let answers: Vec<_> = answers.into_iter().flatten().flatten().collect();
        let wrong = detect_wrong_clock(unix_seconds(), &answers);
        finding.send_replace(wrong);
        let pause = if wrong.is_some() || answers.len() < asked.len() { RECHECK_EVERY } else { CHECK_EVERY };
        tokio::select! {
            () = sleep(pause) => {}
            changed = table.wait_for(|table| sample_of(table) != asked) => if changed.is_err() { return },
        }
    }
}

async fn query_time(network: &Network, protocol: &str, peer: PeerId) -> io::Result<(PeerId, u64)> {
    let mut stream = network.open_stream(peer, protocol.to_owned()).await.map_err(io::Error::other)?;
    let mut seconds = [0; 8];
    stream.read_exact(&mut seconds).await?;
    Ok((peer, u64::from_be_bytes(seconds)))
}

/// Reports the local clock as wrong if it is implausible, or if all peers with plausible times disagree.
fn detect_wrong_clock(local: u64, peers: &[(PeerId, u64)]) -> Option<WrongClock> {
    if !PLAUSIBLE.contains(&local) {
        return Some(WrongClock { local, peer: None });
    }
    let mut witnesses = peers.iter().filter(|(_, time)| PLAUSIBLE.contains(time));
    let first = *witnesses.clone().next()?;
    witnesses.all(|(_, time)| time.abs_diff(local) > TOLERANCE).then_some(WrongClock { local, peer: Some(first) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::peer;

    #[test]
    fn clock_is_wrong_if_implausible_or_outvoted() {
        let (today, later) = (1_800_000_000, 2_000_000_000);
        assert_eq!(detect_wrong_clock(60, &[]), Some(WrongClock { local: 60, peer: None }));
        assert_eq!(detect_wrong_clock(today, &[]), None);
        assert_eq!(detect_wrong_clock(today, &[(peer(1), today + 86_400)]), None, "a time zone");
        assert_eq!(detect_wrong_clock(today, &[(peer(1), 60), (peer(2), u64::MAX)]), None, "the peers are wrong");
        assert_eq!(detect_wrong_clock(today, &[(peer(1), later), (peer(2), today)]), None, "one peer is wrong");
        let outvoted = detect_wrong_clock(later, &[(peer(1), today), (peer(2), today)]);
        assert_eq!(outvoted, Some(WrongClock { local: later, peer: Some((peer(1), today)) }));
    }
}

//! Tests the order of messages in member introductions. The proof in `protocol/src/fresh` depends on that order, but
//! random histories do not exercise it. Uses a scripted peer on the simulated network with a paused clock.

use std::time::Duration;

use libp2p::PeerId;
use p2p_node::{
    cluster::names::catalogue_sync::record_log_origin,
    net::{
        Network,
        simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, keypair},
    },
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{
    fresh::ReportedMember,
    wire::{
        fresh_read::{FreshRequest, FreshResponse},
        sync::CatalogueSyncFrame,
        version::protocol_name,
    },
};
use p2p_tests::sessions::{read_frame, write_frame};
use tokio::{sync::watch, time::sleep};

const NETWORK: &str = "introductions";
const MINUTE: Duration = Duration::from_secs(60);

fn protocol() -> String {
    protocol_name(NETWORK, "catalogue")
}

fn peer(number: u64) -> PeerId {
    keypair(number).public().to_peer_id()
}

/// Starts node 0 on `store`.
async fn start(fabric: &SimulatedNetwork, store: &Store) -> Services {
    Services::build(fabric.join(peer(0)), store.clone(), keypair(0), ServiceConfig::new(NETWORK, 0))
        .await
        .expect("the services start")
}

/// Sends an ASK to `node` as a storing peer that knows `members`.
async fn ask(network: &Network, node: PeerId, members: Vec<ReportedMember>) -> FreshResponse {
    let mut stream = network.open_stream(node, protocol()).await.expect("it takes sessions");
    write_frame(&mut stream, 1, &CatalogueSyncFrame::Ask(FreshRequest { stores: true, members, name: None }))
        .await
        .expect("it listens");
    match read_frame(&mut stream).await.expect("it answers") {
        (_, CatalogueSyncFrame::Told(response)) => response,
        (_, other) => panic!("{other:?} is not a response"),
    }
}

#[tokio::test(start_paused = true)]
async fn responder_persists_requester_and_its_members_before_responding() {
    let (fabric, store) = (SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN), Store::in_memory(64 << 20));
    record_log_origin(&store, &peer(0), false).await.expect("it is kept");
    let node = start(&fabric, &store).await;
    let network = fabric.join(peer(1));
    // Peer 2 is not on the network, so the node can learn of it only from this request.
    let response = ask(&network, peer(0), vec![ReportedMember { peer: peer(2), ago_seconds: 0, complete: true }]).await;
    let members_of = |response: &FreshResponse| {
        let mut peers: Vec<_> = response.members.iter().map(|member| (member.peer, member.complete)).collect();
        peers.sort_unstable();
        peers
    };
    let mut all = vec![(peer(1), false), (peer(2), true)];
    all.sort_unstable();
    assert_eq!(members_of(&response), all);
    fabric.kill(peer(0));
    node.stop(Duration::from_secs(2)).await;
    let _node = start(&fabric, &store).await;
    assert_eq!(members_of(&ask(&network, peer(0), Vec::new()).await), all, "it was on disk");
}

#[tokio::test(start_paused = true)]
async fn introduction_requires_catalogue_sync_after_member_exchange() {
    let (fabric, store) = (SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN), Store::in_memory(64 << 20));
    record_log_origin(&store, &peer(0), false).await.expect("it is kept");
    // The scripted peer is the only complete member. After the newcomer's ASK, it delays catalogue sync until the test
    // releases it.
    let network = fabric.join(peer(1));
    let mut inbound = network.accept_streams(protocol(), 16).await.expect("the protocol has no other handler");
    let (release, released) = watch::channel(false);
    let (stage, mut staged) = watch::channel("nothing");
    tokio::spawn(async move {
        let mut compared = 0;
        while let Some((_, mut stream)) = inbound.recv().await {
            // Sessions are served one at a time, each until the newcomer closes it.
            while let Ok((request, frame)) = read_frame(&mut stream).await {
                let answer = match frame {
                    CatalogueSyncFrame::Reconcile(_) => {
                        if *stage.borrow() == "told" {
                            stage.send_replace("comparing");
                            released.clone().wait_for(|release| *release).await.expect("the test goes on");
                        }
                        compared += 1;
                        // Skipping the whole range reports no difference.
                        CatalogueSyncFrame::Difference(vec![0xff, 0].into())
                    }
                    CatalogueSyncFrame::Ask(_) => {
                        assert!(compared > 0, "it has caught up");
                        stage.send_replace("told");
                        CatalogueSyncFrame::Told(FreshResponse {
                            complete: true,
                            has_own_history: true,
                            stores: true,
                            ..FreshResponse::default()
                        })
                    }
                    other => panic!("{other:?} is not a request"),
                };
                if write_frame(&mut stream, request, &answer).await.is_err() {
                    break;
                }
            }
        }
    });
    let node = start(&fabric, &store).await;
    staged.wait_for(|stage| *stage == "comparing").await.expect("a catch-up follows the member exchange");
    for _ in 0..20 {
        assert!(!node.catalogue_sync.is_complete(), "writes settled since the first catch-up may be missing");
        sleep(Duration::from_millis(100)).await;
    }
    release.send_replace(true);
    eventually("it is complete", MINUTE, || node.catalogue_sync.is_complete()).await;
}

//! Restores the network, peers and publications of a data directory that was converted from format 1.

use std::path::Path;

use libp2p::{identity::Keypair, multiaddr::Protocol};
use p2p_node_cluster::{copies::fetch::FetchPurpose, maintenance::peer_cache};
use p2p_node_content::{
    ingest,
    migrate::format_1::{ADOPT_AFTER, PassReport, Republisher},
};
use p2p_node_net::{self as net, Listen, NetConfig, TransportKind, pair::PairHost};
use p2p_node_store::{
    Store,
    convert::{
        ConversionCopy,
        format_1::{CONVERTED, PEERS, PUBLICATIONS, UNSTARTED},
    },
};
use p2p_node_util::blocking::BlockingPool;
use p2p_protocol::{admission::Admission, catalogue::format_1::is_signed_for};

use super::{LocalNode, NodeError, Result, Services, network_move};
use crate::settings::Settings;

/// The default network of format 1.
pub(super) const DEFAULT_NETWORK: &str = "main";

/// Converts a temporary copy of a format 1 directory whose disk is read-only, and opens it read-only. Sets the network
/// in `settings`, because the directory cannot record it.
pub(super) async fn open_converted_copy(settings: &mut Settings) -> Result<Store> {
    let root = settings.data_dir.clone();
    let copy =
        tokio::task::spawn_blocking(move || ConversionCopy::new(&root)).await.map_err(|_| NodeError::Opening)??;
    tracing::warn!(
        "The data directory has format 1 and its disk is read-only, so a temporary copy in {} is converted. Nothing \
         can be stored until the daemon is restarted on a writable disk.",
        copy.path().display()
    );
    // Only a node can republish. This one reaches no peer, which would otherwise count on copies stored here.
    let isolated = |config| {
        let listen = Listen::Exact(vec![Protocol::Memory(0).into()]);
        let transport = TransportKind::Memory;
        let config = NetConfig { listen, transport, bootstrap: Vec::new(), known: Vec::new(), mdns: false, ..config };
        net::start_tuned(config, net::NetTuning::default())
    };
    let store = network_move::open_store(&copy.path(), None).await?;
    let in_copy = Settings { data_dir: copy.path(), ..settings.clone() };
    // Format 1 has no friends, so this starts no swarm.
    let pairs = PairHost::Real { listen: Vec::new(), bandwidth: net::BandwidthLimiter::default(), multicasts: false };
    let node = LocalNode::start_on(in_copy, store, rand::random(), pairs, isolated).await?;
    settings.network = Some(node.inner.admission.clone());
    node.stop().await?;
    let capacity_bytes = settings.capacity_bytes;
    let opened = tokio::task::spawn_blocking(move || copy.open_read_only(capacity_bytes)).await;
    Ok(opened.map_err(|_| NodeError::Opening)??)
}

/// Returns whether the store was converted and no node has started on it since.
pub(super) fn is_unstarted(store: &Store) -> Result<bool> {
    Ok(store.record(UNSTARTED)?.is_some())
}

/// Infers the open network of a directory that has no network file. Returns `None` if that is impossible.
///
/// Format 1 saved the name only in its peer records. A signature can confirm a name but does not reveal it.
pub(super) fn former_network(store: &Store) -> Result<Option<Admission>> {
    let mut names = Vec::new();
    for record in store.each_record(PEERS) {
        names.extend(peer_cache::network_of(&record?.1).filter(|name| !names.contains(name)));
    }
    names.push(DEFAULT_NETWORK.to_owned());
    let sample = store.records(PUBLICATIONS, None, 1)?;
    let confirmed = |name: &String| sample.iter().all(|(_, signed_bytes)| is_signed_for(name, signed_bytes));
    Ok(names.into_iter().find(confirmed).map(Admission::Open))
}

/// Copies the peers saved by format 1 into the new index, if the node stays in an open network.
pub(super) fn restore_peers(store: &Store, admission: &Admission) -> Result<()> {
    if matches!(admission, Admission::Open(_)) {
        for record in store.each_record(PEERS) {
            let (key, value) = record?;
            peer_cache::restore(store, &key[PEERS.len()..], &value)?;
        }
    }
    Ok(())
}

/// Republishes format 1 publications and logs the result. A worker retries any that need peers or more space.
pub(super) async fn republish(services: &Services, keypair: &Keypair, directory: &Path) -> Result<()> {
    let store = &services.store;
    let first = is_unstarted(store)?;
    if !first && store.record(CONVERTED)?.is_none() && store.records(PUBLICATIONS, None, 1)?.is_empty() {
        return Ok(());
    }
    let republisher = Republisher {
        keypair: keypair.clone(),
        store: store.clone(),
        catalogue: services.catalogue.clone(),
        repair: services.repair.clone(),
        replicate: services.replicate.clone(),
        fetch: services.fetch.for_purpose(FetchPurpose::Background),
        locate: services.locate.clone(),
        blocking: BlockingPool::new(services.top_tasks.clone()),
        scratch: ingest::scratch(Some(directory)),
    };
    let chunks = store.usage().chunks;
    let pass = async {
        store.check_writable()?;
        let report = republisher.local_pass().await?;
        store.remove_records(PEERS).await?;
        store.remove_records(UNSTARTED).await.map(|()| report)
    };
    match pass.await {
        Ok(PassReport { published, failed, failure, awaited }) => {
            if first {
                tracing::info!(
                    "Migrated from format 1: this machine's identity, {chunks} chunks and {published} published \
                     versions."
                );
            }
            if let Some(failure) = failure {
                tracing::warn!(
                    "{failed} versions in format 1 are not published yet, and will be retried as other machines are \
                     upgraded. The first is {failure}"
                );
            }
            if awaited > 0 {
                tracing::info!(
                    "{awaited} entries of other machines will be listed again once those machines are upgraded. \
                     Until then no space is freed on this machine, which takes the entries over {} days after its \
                     own upgrade.",
                    ADOPT_AFTER.as_secs() / (24 * 60 * 60)
                );
            }
            if failed + awaited == 0 {
                return Ok(());
            }
        }
        Err(error) => {
            tracing::warn!("The content in format 1 is not published yet, and will be retried later: {error}")
        }
    }
    services.top_tasks.spawn("upgrade from format 1", |work| republisher.run(work));
    Ok(())
}

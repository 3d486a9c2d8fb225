//! The first starts on a data directory that was converted from format 1: its network, its peers, its publications.

use std::path::Path;

use libp2p::identity::Keypair;
use p2p_protocol::{admission::Admission, catalogue::format_1::is_signed_for};

use super::{Result, Rooms};
use crate::{
    service::{
        blocking::Blocking,
        carry::format_1::{PATIENCE, PassReport, Republisher},
        ingest, remember,
    },
    store::{
        Store,
        format_1::{CONVERTED, PEERS, PUBLICATIONS, UNSTARTED},
    },
};

/// The network that early versions were in unless a setting named another.
pub(super) const DEFAULT_NETWORK: &str = "main";

/// Whether the store was converted, and no node has started on it since.
pub(super) fn is_unstarted(store: &Store) -> Result<bool> {
    Ok(store.record(UNSTARTED)?.is_some())
}

/// Finds the open network of a directory that does not name its own; `None`: it cannot be told.
///
/// Format 1 wrote the name down only with its peers. A signature confirms a name, but does not reveal it.
pub(super) fn former_network(store: &Store) -> Result<Option<Admission>> {
    let mut names = Vec::new();
    for record in store.each_record(PEERS) {
        names.extend(remember::network_of(&record?.1).filter(|name| !names.contains(name)));
    }
    names.push(DEFAULT_NETWORK.to_owned());
    let sample = store.records(PUBLICATIONS, None, 1)?;
    let confirmed = |name: &String| sample.iter().all(|(_, signed_bytes)| is_signed_for(name, signed_bytes));
    Ok(names.into_iter().find(confirmed).map(Admission::Open))
}

/// Puts the peers that format 1 remembered into the new index, if the node stays in an open network.
pub(super) fn recall_peers(store: &Store, admission: &Admission) -> Result<()> {
    if matches!(admission, Admission::Open(_)) {
        for record in store.each_record(PEERS) {
            let (key, value) = record?;
            remember::restore(store, &key[PEERS.len()..], &value)?;
        }
    }
    Ok(())
}

/// Publishes what format 1 had published, says so, and leaves to a worker what needs other machines or more space.
pub(super) async fn republish(rooms: &Rooms, keypair: &Keypair, directory: &Path) -> Result<()> {
    let store = &rooms.store;
    let first = is_unstarted(store)?;
    if !first && store.record(CONVERTED)?.is_none() && store.records(PUBLICATIONS, None, 1)?.is_empty() {
        return Ok(());
    }
    let republisher = Republisher {
        keypair: keypair.clone(),
        store: store.clone(),
        catalogue: rooms.catalogue.clone(),
        keep: rooms.keep.clone(),
        replicate: rooms.replicate.clone(),
        fetch: rooms.fetch.for_housekeeping(),
        locate: rooms.locate.clone(),
        blocking: Blocking::new(rooms.top.clone()),
        scratch: ingest::scratch(Some(directory)),
    };
    let chunks = store.usage().chunks;
    let pass = async {
        store.takes_writes()?;
        let report = republisher.local_pass().await?;
        store.remove_records(PEERS).await?;
        store.remove_records(UNSTARTED).await.map(|()| report)
    };
    match pass.await {
        Ok(PassReport { published, failed, failure, awaited }) => {
            if first {
                tracing::info!(
                    "Carried over from format 1: this machine's identity, {chunks} chunks and {published} published versions."
                );
            }
            if let Some(failure) = failure {
                tracing::warn!(
                    "{failed} versions of format 1 are not published yet, and are tried again as other machines are \
                     upgraded. The first is {failure}"
                );
            }
            if awaited > 0 {
                tracing::info!(
                    "{awaited} entries of other machines are listed again once these are upgraded. Until then no space is \
                     freed here; {} days after its own upgrade this machine takes them over.",
                    PATIENCE.as_secs() / (24 * 60 * 60)
                );
            }
            if failed + awaited == 0 {
                return Ok(());
            }
        }
        Err(error) => tracing::warn!("The content of format 1 is not published yet, and is tried again later: {error}"),
    }
    rooms.top.spawn("upgrade from format 1", |work| republisher.run(work));
    Ok(())
}

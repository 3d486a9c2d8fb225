//! Rewrites the catalogue and the pins of a stopped node for another network (protocol/SPEC.md, "Changing the
//! network").
//!
//! [`stage`] writes the new records beside the old ones, and finally a marker. Until then the move can be abandoned.
//! [`apply`] then replaces the old records, with the same result however often it is interrupted.

use std::collections::BTreeMap;

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_node_cluster::{
    copies::repair::{pins, pins::PinTarget},
    names::catalogue::migrate::{
        NETWORK_RECORDS, RecordSigner, StoredNetwork, entry_prefix, is_removal, stored_displaced, stored_entries,
    },
    peers::peer_cache,
};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::boxed;
use p2p_protocol::{
    PeerId,
    admission::Membership,
    catalogue::{DisplacedPublication, EntryKey, Lineage, Publication},
};

use super::{
    MigrateError, name_with_origin, short_id,
    survey::{EntryFilter, KeepContent},
    synced::load_left,
};

/// Key prefix of staged records, followed by each record's final key.
const STAGED: &[u8] = b"move/record/";
/// Key of the empty record that marks staging as complete.
const COMPLETE: &[u8] = b"move/staged";
/// Records per write: one batch of the store, under 2 MiB.
const BATCH: usize = 1024;

/// Returns whether [`stage`] has completed.
///
/// # Errors
/// Fails if the store fails.
pub fn is_staged(store: &Store) -> Result<bool, StoreError> {
    Ok(store.record(COMPLETE)?.is_some())
}

/// Signs the migrated entries for the network `to`, and rewraps the keys of encrypted names for its members.
///
/// # Errors
/// Fails if the store fails or a publication cannot be signed.
#[boxed]
pub async fn stage(
    store: &Store,
    keypair: &Keypair,
    (from, to): (&Membership, &Membership),
    keep: KeepContent,
) -> Result<(), MigrateError> {
    discard(store).await?;
    let local = keypair.public().to_peer_id();
    let stored = StoredNetwork::find(store, from.id())?;
    let filter = EntryFilter::new(store, stored, local, keep, load_left(store)?)?;
    let known = peer_cache::load(store, from.id())?;
    let labels: BTreeMap<_, _> = known.into_iter().filter_map(|known| Some((known.peer, known.label?))).collect();
    let rewrapped = |publication: Publication| Publication {
        wrapped_key: publication.wrapped_key.and_then(|wrapped| to.wrap(&from.unwrap(&wrapped)?)),
        ..publication
    };
    let (names, mut pinned): (Vec<_>, Vec<_>) =
        pins::load_pins(store)?.into_iter().partition(|pin| pin.name().is_some());
    let mut pinned_names: BTreeMap<EntryKey, PinTarget> =
        names.into_iter().map(|pin| (pin.pinned().key(), pin)).collect();
    let mut signer = RecordSigner::new(store, keypair, to.id())?;
    let mut batch = RecordBatch::new(store, STAGED);
    // This node's own entries are staged first, so that they keep their names.
    for own in [true, false] {
        for versions in stored_entries(store, stored) {
            let versions = versions?;
            let Some(current) = versions.last() else { continue };
            if (current.publisher == local) != own || !filter.includes(current) {
                continue;
            }
            let Some(name) = choose_name(&batch, current, local, labels.get(&current.publisher))? else { continue };
            for old in &versions {
                let mut new = rewrapped(Publication { publisher: local, name: name.clone(), ..old.clone() });
                if !own {
                    new.lineage = Lineage {
                        trash: old.lineage.trash,
                        snapshot_of: old.lineage.snapshot_of,
                        terms: old.lineage.terms,
                        attributes: old.lineage.attributes,
                        has_state: old.lineage.has_state,
                        ..Lineage::default()
                    };
                }
                let is_current = old.version == current.version;
                batch.push(signer.publication(&new, is_current)?).await?;
                if is_current && pinned_names.remove(&old.key()).is_some() && !new.removed {
                    pinned.push(PinTarget::Name(Box::new(new)));
                }
            }
        }
    }
    for displaced in stored_displaced(store, stored) {
        let DisplacedPublication { publication, order } = displaced?;
        if let Some(record) = signer.displaced(&DisplacedPublication { publication: rewrapped(publication), order }) {
            batch.push(record).await?;
        }
    }
    // A pin whose name is not in the catalogue keeps its last content.
    pinned.extend(pinned_names.into_values());
    for pin in pinned {
        if let Some(value) = pin.value() {
            batch.push((pin.key(), value)).await?;
        }
    }
    for record in signer.finish() {
        batch.push(record).await?;
    }
    batch.flush().await?;
    Ok(store.put_record(COMPLETE.into(), Bytes::new()).await?)
}

/// Chooses an unused name under which `local` publishes an entry. Returns `None` for an unnamed root that is already
/// staged.
fn choose_name(
    staged: &RecordBatch<'_>,
    current: &Publication,
    local: PeerId,
    label: Option<&String>,
) -> Result<Option<Option<String>>, StoreError> {
    let mut new = Publication { publisher: local, ..current.clone() };
    let mut tries = 0;
    while let Some(taken) = staged.last_under(&entry_prefix(&new.key()))? {
        if new.name.is_none() && !is_removal(&taken) {
            return Ok(None);
        }
        tries += 1;
        let machine = label.cloned().unwrap_or_else(|| short_id(&current.publisher));
        let machine = if tries == 1 { machine } else { format!("{machine}-{tries}") };
        new.name = Some(name_with_origin(current.name.as_ref().unwrap_or(&current.label), &machine));
    }
    Ok(Some(new.name))
}

/// Replaces the catalogue and the pins with the staged records.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn apply(store: &Store) -> Result<(), StoreError> {
    for prefix in NETWORK_RECORDS {
        store.remove_records(prefix).await?;
    }
    store.remove_records(pins::PIN_PREFIX).await?;
    let mut batch = RecordBatch::new(store, b"");
    for record in store.each_record(STAGED) {
        let (key, value) = record?;
        batch.push((key.slice(STAGED.len()..), value)).await?;
    }
    batch.flush().await
}

/// Removes the marker and then the staged records. Writes nothing if nothing is staged.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn discard(store: &Store) -> Result<(), StoreError> {
    store.remove_records(COMPLETE).await?;
    store.remove_records(STAGED).await
}

/// A write buffer for records with a common key prefix.
struct RecordBatch<'a> {
    store: &'a Store,
    prefix: &'static [u8],
    /// Unwritten records, fewer than [`BATCH`].
    pending: BTreeMap<Bytes, Bytes>,
}

impl<'a> RecordBatch<'a> {
    fn new(store: &'a Store, prefix: &'static [u8]) -> Self {
        Self { store, prefix, pending: BTreeMap::new() }
    }

    async fn push(&mut self, (key, value): (Bytes, Bytes)) -> Result<(), StoreError> {
        self.pending.insert([self.prefix, &key].concat().into(), value);
        if self.pending.len() < BATCH { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        let changes = std::mem::take(&mut self.pending).into_iter().map(|(key, value)| (key, Some(value))).collect();
        self.store.change_records(changes).await
    }

    /// Returns the last value under a key prefix whose records were pushed in key order.
    fn last_under(&self, prefix: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let prefix = Bytes::from([self.prefix, prefix].concat());
        match self.pending.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)).last() {
            Some((_, value)) => Ok(Some(value.clone())),
            None => Ok(self.store.each_record(&prefix).last().transpose()?.map(|(_, value)| value)),
        }
    }
}

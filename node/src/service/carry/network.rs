//! Rewrites the catalogue and the pins of a stopped node for another network (protocol/SPEC.md, "Changing the network").
//!
//! [`stage`] writes the new records beside the old ones, and a marker last. Until then the node can stay in its network.
//! From then on [`apply`] replaces the old records, and gives the same result however often it is interrupted.

use std::collections::BTreeMap;

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_protocol::{
    PeerId,
    admission::Membership,
    catalogue::{EntryKey, Lost, Publication},
};

use super::{
    CarryError, name_from, short_id,
    survey::{EntryFilter, KeepContent},
};
use crate::{
    service::{
        catalogue::carry::{NETWORK_RECORDS, RecordSigner, entry_prefix, is_removal, stored_entries, stored_lost},
        keep::pins::{self, Target},
        remember,
    },
    store::{Store, StoreError},
};

/// Key prefix of the staged records; the key that each is to have follows.
const STAGED: &[u8] = b"move/record/";
/// An empty record that says that all are staged.
const COMPLETE: &[u8] = b"move/staged";
/// Records that are written at once: what the store syncs together, under 2 MiB.
const BATCH: usize = 1024;

/// Whether [`stage`] came to its end.
///
/// # Errors
/// The store's.
pub fn is_staged(store: &Store) -> Result<bool, StoreError> {
    Ok(store.record(COMPLETE)?.is_some())
}

/// Signs what goes along for the network `to`, and wraps the keys of encrypted names for its members.
///
/// # Errors
/// The store's, or a publication cannot be signed.
pub async fn stage(
    store: &Store,
    keypair: &Keypair,
    (from, to): (&Membership, &Membership),
    keep: KeepContent,
) -> Result<(), CarryError> {
    discard(store).await?;
    let local = keypair.public().to_peer_id();
    let filter = EntryFilter::new(store, from.id(), local, keep)?;
    let known = remember::known(store, from.id())?;
    let labels: BTreeMap<_, _> = known.into_iter().filter_map(|known| Some((known.peer, known.label?))).collect();
    let rewrapped = |publication: Publication| Publication {
        wrapped_key: publication.wrapped_key.and_then(|wrapped| to.wrap(&from.unwrap(&wrapped)?)),
        ..publication
    };
    let (names, mut pinned): (Vec<_>, Vec<_>) = pins::all(store)?.into_iter().partition(|pin| pin.name().is_some());
    let mut pinned_names: BTreeMap<EntryKey, Target> = names.into_iter().map(|pin| (pin.pinned().key(), pin)).collect();
    let mut signer = RecordSigner::new(store, keypair, to.id())?;
    let mut batch = RecordBatch::new(store, STAGED);
    // This node's own entries first: they keep their names.
    for own in [true, false] {
        for versions in stored_entries(store, from.id()) {
            let versions = versions?;
            let Some(current) = versions.last() else { continue };
            if (current.publisher == local) != own || !filter.takes(current) {
                continue;
            }
            let Some(name) = free_name(&batch, current, local, labels.get(&current.publisher))? else { continue };
            for old in &versions {
                let new = rewrapped(Publication { publisher: local, name: name.clone(), ..old.clone() });
                let is_current = old.version == current.version;
                batch.push(signer.publication(&new, is_current)?).await?;
                if is_current && pinned_names.remove(&old.key()).is_some() && !new.removed {
                    pinned.push(Target::Name(Box::new(new)));
                }
            }
        }
    }
    for lost in stored_lost(store, from.id()) {
        let Lost { publication, order } = lost?;
        if let Some(record) = signer.lost(&Lost { publication: rewrapped(publication), order }) {
            batch.push(record).await?;
        }
    }
    // A pin of a name that the catalogue lacks goes on keeping what the name was.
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

/// Chooses the name under which `local` publishes an entry. `None`: the entry has none, and its root goes along already.
fn free_name(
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
        new.name = Some(name_from(current.name.as_ref().unwrap_or(&current.label), &machine));
    }
    Ok(Some(new.name))
}

/// Replaces the catalogue and the pins by the staged ones.
///
/// # Errors
/// The store's.
pub async fn apply(store: &Store) -> Result<(), StoreError> {
    for prefix in NETWORK_RECORDS {
        store.remove_records(prefix).await?;
    }
    store.remove_records(pins::BOTH).await?;
    let mut batch = RecordBatch::new(store, b"");
    for record in store.each_record(STAGED) {
        let (key, value) = record?;
        batch.push((key.slice(STAGED.len()..), value)).await?;
    }
    batch.flush().await
}

/// Removes what was staged, the marker first. Writes nothing where nothing is.
///
/// # Errors
/// The store's.
pub async fn discard(store: &Store) -> Result<(), StoreError> {
    store.remove_records(COMPLETE).await?;
    store.remove_records(STAGED).await
}

/// Records on their way into the store, under a common key prefix.
struct RecordBatch<'a> {
    store: &'a Store,
    prefix: &'static [u8],
    /// Fewer than [`BATCH`].
    waiting: BTreeMap<Bytes, Bytes>,
}

impl<'a> RecordBatch<'a> {
    fn new(store: &'a Store, prefix: &'static [u8]) -> Self {
        Self { store, prefix, waiting: BTreeMap::new() }
    }

    async fn push(&mut self, (key, value): (Bytes, Bytes)) -> Result<(), StoreError> {
        self.waiting.insert([self.prefix, &key].concat().into(), value);
        if self.waiting.len() < BATCH { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        let changes = std::mem::take(&mut self.waiting).into_iter().map(|(key, value)| (key, Some(value))).collect();
        self.store.change_records(changes).await
    }

    /// Returns the last value under a key prefix whose records were pushed in key order.
    fn last_under(&self, prefix: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let prefix = Bytes::from([self.prefix, prefix].concat());
        match self.waiting.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)).last() {
            Some((_, value)) => Ok(Some(value.clone())),
            None => Ok(self.store.each_record(&prefix).last().transpose()?.map(|(_, value)| value)),
        }
    }
}

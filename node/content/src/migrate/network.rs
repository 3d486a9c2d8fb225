//! Rewrites the catalogue and the pins of a stopped node for another network (protocol/SPEC.md, "Changing the
//! network").
//!
//! [`stage`] writes the new records beside the old ones, and then a completion marker. Until the marker exists, the
//! move can be abandoned. [`apply`] then replaces the old records. It is idempotent, so it can be repeated after an
//! interruption.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_node_cluster::{
    copies::{
        archive::withdrawn_versions,
        repair::{pins, pins::PinTarget},
    },
    maintenance::peer_cache,
    names::catalogue::{
        adoption::{AdoptedFolder, name_of_setting, series_names},
        migrate::{
            NETWORK_RECORDS, RecordSigner, StoredNetwork, entry_prefix, is_removal, stored_displaced, stored_entries,
            stored_entry,
        },
    },
};
use p2p_node_store::{RecordKind, Store, StoreError};
use p2p_node_util::boxed;
use p2p_protocol::{
    PeerId,
    admission::Membership,
    catalogue::{EntryKey, Lineage, Publication, SharedName},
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
    let mut staging = CatalogueStaging {
        store,
        stored,
        local,
        from,
        to,
        labels: known.into_iter().filter_map(|known| Some((known.peer, known.label?))).collect(),
        adopted: BTreeMap::new(),
        archived: BTreeMap::new(),
        pins: pins::load_pins(store)?,
        signer: RecordSigner::new(store, keypair, to.id())?,
        batch: RecordBatch::new(store, STAGED),
    };
    let shared = staging.find_adopted(&filter)?;
    staging.stage_own(&filter, &shared).await?;
    // Folders that share a name with another, and unnamed content, are staged last, so that the names generated for
    // them do not collide with names in use.
    for name in &shared {
        staging.stage_shared(name).await?;
    }
    for name in &shared {
        staging.stage_namesakes(name).await?;
    }
    staging.stage_unnamed(&filter).await?;
    staging.finish().await?;
    Ok(store.put_record(COMPLETE.into(), Bytes::new()).await?)
}

/// The state of one run of [`stage`].
struct CatalogueStaging<'a> {
    store: &'a Store,
    stored: StoredNetwork,
    local: PeerId,
    from: &'a Membership,
    to: &'a Membership,
    labels: BTreeMap<PeerId, String>,
    /// For each name, the other machines whose entries are migrated too.
    adopted: BTreeMap<String, Vec<PeerId>>,
    /// The withdrawn versions that only this archive machine still has, by name. They are migrated as history or trash,
    /// with their keys rewrapped for the new network.
    archived: BTreeMap<String, Vec<Publication>>,
    /// The pins to migrate. A pin whose name is not staged keeps its last content.
    pins: Vec<PinTarget>,
    signer: RecordSigner<'a>,
    batch: RecordBatch<'a>,
}

impl CatalogueStaging<'_> {
    /// Records in `adopted` the named entries of other machines that are to be migrated. Returns the user-visible names
    /// among them.
    fn find_adopted(&mut self, filter: &EntryFilter) -> Result<BTreeSet<String>, StoreError> {
        let mut shared = BTreeSet::new();
        for versions in stored_entries(self.store, self.stored) {
            if let Some(current) = versions?.last()
                && let Some(name) = &current.name
                && current.publisher != self.local
                && filter.includes(current)
            {
                self.adopted.entry(name.clone()).or_default().push(current.publisher);
                if current.is_ordinary() {
                    shared.insert(name.clone());
                } else if let Some(name) = name_of_setting(current) {
                    shared.insert(name);
                }
            }
        }
        for version in withdrawn_versions(self.store)? {
            if let Some(name) = version.name.clone()
                && filter.includes(&version)
            {
                shared.extend(version.is_ordinary().then(|| name.clone()));
                self.archived.entry(name).or_default().push(version);
            }
        }
        shared.retain(|name| !filter.is_left_name(name));
        Ok(shared)
    }

    /// Stages this node's own entries unchanged, except those that belong to the `shared` names.
    async fn stage_own(&mut self, filter: &EntryFilter, shared: &BTreeSet<String>) -> Result<(), MigrateError> {
        let series = BTreeSet::from_iter(shared.iter().flat_map(|name| series_names(name)));
        for versions in stored_entries(self.store, self.stored) {
            let versions = versions?;
            let Some(current) = versions.last() else { continue };
            let name = name_of_setting(current).or_else(|| current.name.clone());
            let is_shared = name.is_some_and(|name| shared.contains(&name) || series.contains(&name));
            if current.publisher == self.local && filter.includes(current) && !is_shared {
                self.move_pin(current, current);
                self.push(versions).await?;
            }
        }
        Ok(())
    }

    async fn stage_shared(&mut self, name: &str) -> Result<(), MigrateError> {
        match AdoptedFolder::split(&self.read_shared(name)?, self.local).first() {
            Some(folder) => self.stage_folder(folder, name, name).await,
            // No folder is left under this name. Stage this node's own entry anyway, so that its removal can still be
            // undone.
            None => self.push(stored_entry(self.store, self.stored, &EntryKey::named(&self.local, name))?).await,
        }
    }

    async fn stage_namesakes(&mut self, name: &str) -> Result<(), MigrateError> {
        for folder in AdoptedFolder::split(&self.read_shared(name)?, self.local).iter().skip(1) {
            let unused = self.unused_name(name, &folder.current().publisher)?;
            self.stage_folder(folder, name, &unused).await?;
        }
        Ok(())
    }

    async fn stage_folder(&mut self, folder: &AdoptedFolder<'_>, old: &str, new: &str) -> Result<(), MigrateError> {
        let [days, months, deleted, trash] = series_names(old).map(|series| self.read(&series));
        let mut entries = folder.entries(new, [days?, months?, deleted?, trash?]);
        if let Some(current) = entries[0].last() {
            self.move_pin(folder.current(), current);
        }
        let mut notes = Vec::new();
        for entry in folder.copy_note_names() {
            notes.extend(self.read(&entry)?.into_iter().filter(|note| !self.from.is_excluded(&note.publisher)));
        }
        entries.push(Vec::from_iter(folder.copy_note(new, notes)));
        for versions in entries {
            self.push(versions).await?;
        }
        Ok(())
    }

    /// Stages the unnamed content of other machines, unless this node has it too.
    async fn stage_unnamed(&mut self, filter: &EntryFilter) -> Result<(), MigrateError> {
        for versions in stored_entries(self.store, self.stored) {
            let versions = versions?;
            let Some(current) = versions.last() else { continue };
            if current.publisher == self.local || current.name.is_some() || current.removed || !filter.includes(current)
            {
                continue;
            }
            let name = match self.batch.last_under(&entry_prefix(&EntryKey::unnamed(&self.local, &current.root)))? {
                None => None,
                Some(taken) if is_removal(&taken) => Some(self.unused_name(&current.label, &current.publisher)?),
                Some(_) => continue,
            };
            let adopt = |old: Publication| {
                let lineage = Lineage { trash: old.lineage.trash, ..old.lineage.own_part() };
                Publication { publisher: self.local, name: name.clone(), lineage, ..old }
            };
            self.push(versions.into_iter().map(adopt).collect()).await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(), MigrateError> {
        for displaced in stored_displaced(self.store, self.stored) {
            let mut displaced = displaced?;
            displaced.publication = self.rewrapped(displaced.publication);
            if let Some(record) = self.signer.displaced(&displaced) {
                self.batch.push(record).await?;
            }
        }
        for pin in self.pins {
            if let Some(value) = pin.value() {
                self.batch.push((pin.key(), value)).await?;
            }
        }
        for record in self.signer.finish() {
            self.batch.push(record).await?;
        }
        Ok(self.batch.flush().await?)
    }

    /// Reads the versions of `name` that are to be migrated, from all publishers.
    fn read(&self, name: &str) -> Result<Vec<Publication>, StoreError> {
        let mut versions = self.archived.get(name).cloned().unwrap_or_default();
        for publisher in self.adopted.get(name).into_iter().flatten().chain([&self.local]) {
            versions.extend(stored_entry(self.store, self.stored, &EntryKey::named(publisher, name))?);
        }
        Ok(versions)
    }

    fn read_shared(&self, name: &str) -> Result<SharedName, StoreError> {
        Ok(SharedName::new(self.read(name)?, |peer| self.from.is_excluded(peer)))
    }

    /// Returns `NAME-from-MACHINE`, with a number appended if that name is already staged.
    fn unused_name(&self, name: &str, publisher: &PeerId) -> Result<String, StoreError> {
        let machine = self.labels.get(publisher).cloned().unwrap_or_else(|| short_id(publisher));
        let mut unused = name_with_origin(name, &machine);
        let mut tries = 1;
        while self.batch.last_under(&entry_prefix(&EntryKey::named(&self.local, &unused)))?.is_some() {
            tries += 1;
            unused = name_with_origin(name, &format!("{machine}-{tries}"));
        }
        Ok(unused)
    }

    /// Updates the pin on the folder of version `old` to refer to `new`. Removes the pin if `new` is a removal.
    fn move_pin(&mut self, old: &Publication, new: &Publication) {
        let is_of_folder = |pin: &mut PinTarget| {
            pin.name().is_some() && pin.pinned().name == old.name && !pin.pinned().origins().is_disjoint(&old.origins())
        };
        if self.pins.extract_if(.., is_of_folder).count() > 0 && !new.removed {
            self.pins.push(PinTarget::Name(Box::new(self.rewrapped(new.clone()))));
        }
    }

    fn rewrapped(&self, publication: Publication) -> Publication {
        let wrapped_key = publication.wrapped_key.and_then(|wrapped| self.to.wrap(&self.from.unwrap(&wrapped)?));
        Publication { wrapped_key, ..publication }
    }

    /// Stages the versions of one entry, given oldest first.
    async fn push(&mut self, versions: Vec<Publication>) -> Result<(), MigrateError> {
        let count = versions.len();
        for (number, version) in (1..).zip(versions) {
            let record = self.signer.publication(&self.rewrapped(version), number == count)?;
            self.batch.push(record).await?;
        }
        Ok(())
    }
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
    store.remove_records(RecordKind::Draining.prefix().as_bytes()).await?;
    // Reset the tracking of deleted files, because the adopted versions have not been examined for them yet.
    store.remove_records(RecordKind::Deleted.prefix().as_bytes()).await?;
    let mut batch = RecordBatch::new(store, b"");
    for record in store.each_record(STAGED) {
        let (key, value) = record?;
        batch.push((key.slice(STAGED.len()..), value)).await?;
    }
    batch.flush().await
}

/// Removes the completion marker and then the staged records. Writes nothing if nothing is staged.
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

//! Asks the other machines whether they have the publication and the chunks of a version that has no valid
//! acknowledgement.

use std::collections::BTreeSet;

use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_util::boxed;
use p2p_protocol::{
    ChunkRef, PeerId,
    catalogue::{EntryKey, Publication},
    member_list::Departure,
    placement::EXTRA_CANDIDATES,
};

use super::{NOT_ACKNOWLEDGED, REPLICATED, SaveCheck, SaveState, acknowledgements::Acknowledgement};
use crate::{names::listed_chunks::ListedChunks, writer::Writer};

/// Number of chunks in a sample. A manifest is sorted by hash, so its first chunks are spread evenly over the files.
const SAMPLE_CHUNKS: usize = 64;

/// The machines that confirmed having the data, or the save state to report if it was not confirmed.
type Witnesses = Result<BTreeSet<PeerId>, SaveState>;

impl Writer {
    /// Returns whether a machine stores copies, and has not been forgotten, drained or locked out.
    pub(super) fn can_witness(&self, peer: &PeerId) -> bool {
        let member_list = self.deps.catalogue.member_list();
        let has_left = member_list.departure(peer).is_some_and(Departure::ends_storing);
        let is_listed_member = member_list.lock().stores(peer);
        // A new machine enters the member list shortly after its handshake, so accept the handshake too.
        let has_greeted =
            || self.deps.locate.storing().iter().any(|(other, _, flags)| other == peer && !flags.draining);
        !has_left && !self.deps.catalogue.is_excluded(peer) && (is_listed_member || has_greeted())
    }

    pub(crate) fn connected_witnesses(&self) -> BTreeSet<PeerId> {
        let storing = self.deps.locate.storing().into_iter();
        let connected = storing.filter(|(_, is_connected, flags)| *is_connected && !flags.draining);
        connected.map(|(peer, ..)| peer).filter(|peer| self.can_witness(peer)).collect()
    }

    /// Determines the save state of this machine's last version of `entry`, and records the result.
    #[boxed]
    pub(super) async fn prove(&self, entry: EntryKey, check: SaveCheck) -> SaveState {
        let book = &self.shared.acknowledgements;
        let Some(version) = self.deps.catalogue.current(&self.names().local(), &entry) else {
            let _writing = book.writing.lock().await;
            if self.deps.catalogue.current(&self.names().local(), &entry).is_none() {
                self.set_acknowledgement(entry, None).await;
            }
            return REPLICATED;
        };
        // Wait for peer discovery, because no peer is known right after a start.
        self.deps.locate.discovered().await;
        let is_strict = matches!(check, SaveCheck::Leave | SaveCheck::Forecast);
        let needs_second = !self.wants_no_second_copy(&version) && !self.is_only_storing_machine();
        if !is_strict && !needs_second {
            return REPLICATED;
        }
        let peer_changes = *self.deps.locate.changes().borrow();
        let connected = self.connected_witnesses();
        let known = self.acknowledgement(&entry);
        if known.is_none() && connected.is_empty() && !is_strict && self.was_seen_since(&version) {
            return REPLICATED;
        }
        let known = known.unwrap_or_default();

        // A witness that has reconnected may have been wiped.
        let to_compare = &known.witnesses() & &connected;
        let base =
            self.deps.catalogue.version(&self.names().local(), &entry, known.version).filter(Publication::is_content);
        let mut is_trusted = to_compare.is_empty() || book.compared.contains(&entry, peer_changes);
        // Every reconnection starts a background check, so it tries a cheap sample first.
        if !is_trusted && check == SaveCheck::Background {
            is_trusted = book.sampled.contains(&entry, peer_changes) || self.has_sample_elsewhere(base.as_ref()).await;
            if is_trusted {
                book.sampled.insert(entry, peer_changes);
            }
        }
        if !is_trusted && self.deps.baselines.are_complete(&to_compare, &version).await {
            book.compared.insert(entry, peer_changes);
            is_trusted = true;
        }
        if is_trusted && known.version == version.version {
            return REPLICATED;
        }
        let base = if is_trusted { base } else { None };
        let mut asked = self.ask_others(&version, base.as_ref(), check).await;

        let record = match &mut asked {
            Ok(witnesses) if base.is_some() => Acknowledgement::of(&version, &(&*witnesses | &known.witnesses())),
            Ok(witnesses) => {
                book.compared.insert(entry, peer_changes);
                Acknowledgement::of(&version, witnesses)
            }
            Err(SaveState::LocalOnly(_)) if !is_trusted => Acknowledgement::default(),
            Err(_) => known,
        };
        let _writing = book.writing.lock().await;
        let newest = self.deps.catalogue.current(&self.names().local(), &entry).map(|newest| newest.version);
        // Do not overwrite the record of a newer commit whose own receipt was a proof.
        if self.acknowledgement(&entry).is_none_or(|now| Some(now.version) != newest || newest == Some(version.version))
        {
            let is_pending = newest != Some(record.version) && !self.wants_no_second_copy(&version);
            let is_kept = version.name.is_some() || is_pending;
            self.set_acknowledgement(entry, is_kept.then_some(Acknowledgement { is_pending, ..record })).await;
        }
        asked.err().unwrap_or(REPLICATED)
    }

    /// Returns whether the connected machines have a sample of those chunks of `version` that are stored here.
    async fn has_sample_elsewhere(&self, version: Option<&Publication>) -> bool {
        let Some(version) = version else { return true };
        // A light machine holds no chunks of an acknowledged version, so it need not fetch the manifest.
        if !self.deps.store.takes_copies() {
            return true;
        }
        let job = self.names().listing_job(version);
        let mut sample = ListedChunks::new(version, None, &job).next().await.unwrap_or_default();
        sample.truncate(SAMPLE_CHUNKS);
        let finder = HolderFinder::new(self.deps.transfer.clone(), self.deps.locate.clone());
        self.ask_for_chunks(version, sample, &finder, SaveCheck::Background).await.is_ok()
    }

    /// Returns whether a storing machine was seen after `version` was made. Release 0.4 kept no acknowledgements, and
    /// assumed that such a machine had the version.
    fn was_seen_since(&self, version: &Publication) -> bool {
        let member_list = self.deps.catalogue.member_list().current();
        let last_seen = member_list.dialled().filter_map(|peer| Some(member_list.get(&peer)?.last_seen)).max();
        last_seen.is_none_or(|seen| seen >= version.time_milliseconds / 1000)
    }

    /// Returns the machines that have the publication of `version`, and its chunks that are not in `base`.
    async fn ask_others(&self, version: &Publication, base: Option<&Publication>, check: SaveCheck) -> Witnesses {
        if self.connected_witnesses().is_empty() {
            let reason =
                format!("no other machine that stores copies is reachable{}", self.names().describe_failures(&[]));
            return Err(SaveState::unacknowledged(version, reason));
        }
        let mut witnesses = BTreeSet::new();
        let finder = HolderFinder::new(self.deps.transfer.clone(), self.deps.locate.clone());
        // A light machine with an empty outbox holds no chunks, so it need not fetch the manifest.
        if version.is_content() && self.deps.store.usage().chunks > 0 {
            let job = self.names().listing_job(version);
            let mut listed =
                ListedChunks::new(version, base.and_then(|base| base.listing.prefix_tree(base.chunks)), &job);
            while let Some(chunks) = listed.next().await {
                witnesses.extend(self.ask_for_chunks(version, chunks, &finder, check).await?);
            }
            if listed.is_unreadable {
                return Err(SaveState::Unknown(format!("the list of chunks of {} cannot be read", version.label)));
            }
        }
        if base.is_none() && self.is_only_in_folder(version, &finder).await {
            return Err(SaveState::unacknowledged(version, "the other machines have lost its files".to_owned()));
        }
        let mut candidates = self.deps.locate.ranked(&version.key().address(), 1 + EXTRA_CANDIDATES).await;
        candidates.retain(|peer| *peer != self.names().local());
        let mut confirmed = self.deps.catalogue_sync.confirm(version, candidates.clone(), 1).await;
        // A superseded version is not sent, so confirm its successor, which covers it.
        if confirmed.witnesses.is_empty()
            && let Some(newest) = self.deps.catalogue.current(&self.names().local(), &version.key())
            && newest.version != version.version
        {
            confirmed = self.deps.catalogue_sync.confirm(&newest, candidates, 1).await;
        }
        if confirmed.witnesses.is_empty() {
            return Err(SaveState::Unknown(format!(
                "{NOT_ACKNOWLEDGED}{}",
                self.names().describe_failures(&confirmed.failures)
            )));
        }
        Ok(witnesses.into_iter().chain(confirmed.witnesses).filter(|peer| self.can_witness(peer)).collect())
    }

    /// Returns whether no other machine has the root of a synced folder's version, as after a disk was wiped. A light
    /// machine holds no chunks of such a version, but still has the files on its disk.
    async fn is_only_in_folder(&self, version: &Publication, finder: &HolderFinder) -> bool {
        let is_synced =
            self.names().synced_sources().iter().any(|folder| self.own_entry(&folder.name) == version.key());
        if !is_synced || !version.is_content() || !self.trees().attendance().absent_members().is_empty() {
            return false;
        }
        let holders = finder.find(&[version.root.hash], version.replicas).await.concat();
        finder.unresponsive().is_empty() && !holders.iter().any(|holder| self.connected_witnesses().contains(holder))
    }

    /// Returns the other machines that hold the locally stored `chunks`. Chunks that are not stored here are skipped,
    /// because losing this machine cannot affect them.
    async fn ask_for_chunks(
        &self,
        version: &Publication,
        mut chunks: Vec<ChunkRef>,
        finder: &HolderFinder,
        check: SaveCheck,
    ) -> Witnesses {
        let unknown = |why: p2p_node_store::StoreError| SaveState::Unknown(why.to_string());
        let mut is_here = self
            .names()
            .try_held_here(chunks.clone())
            .await
            .map_err(|why| SaveState::Unknown(why.to_string()))?
            .into_iter();
        chunks.retain(|_| is_here.next() == Some(true));
        let mut witnesses = BTreeSet::new();
        self.drop_witnessed(&mut chunks, version, finder, &mut witnesses).await;
        let mut failures = Vec::new();
        if !chunks.is_empty() && matches!(check, SaveCheck::Send | SaveCheck::Leave) {
            let job = self.deps.replicate.begin_renewal(version.replicas).await;
            job.renew_existing(&chunks).await.map_err(unknown)?;
            failures = job.finish().await.map_err(unknown)?.failures;
            self.drop_witnessed(&mut chunks, version, finder, &mut witnesses).await;
        }
        if chunks.is_empty() {
            return Ok(witnesses);
        }
        if let Some(silent) = finder.unresponsive().iter().find(|peer| self.connected_witnesses().contains(peer)) {
            return Err(SaveState::Unknown(format!("{} is not responding", self.names().machine_name(silent))));
        }
        let reason =
            format!("some files are not on any other machine yet{}", self.names().describe_failures(&failures));
        Err(SaveState::unacknowledged(version, reason))
    }

    /// Removes from `chunks` those that another storing machine has, and adds those machines to `witnesses`.
    async fn drop_witnessed(
        &self,
        chunks: &mut Vec<ChunkRef>,
        version: &Publication,
        finder: &HolderFinder,
        witnesses: &mut BTreeSet<PeerId>,
    ) {
        let hashes: Vec<_> = chunks.iter().map(|chunk| chunk.cid.hash).collect();
        let mut found = finder.find(&hashes, version.replicas).await.into_iter();
        let storing = self.connected_witnesses();
        chunks.retain(|_| {
            let mut holders = found.next().unwrap_or_default();
            holders.retain(|holder| storing.contains(holder));
            witnesses.extend(&holders);
            holders.is_empty()
        });
    }
}

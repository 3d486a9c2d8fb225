//! Finds the *surplus* versions and snapshots of a locked-out or departed machine: those that it would have pruned had
//! it stayed.
//!
//! A removal signed on its behalf takes the number of the highest version to drop. The removal's floor drops all lower
//! versions and leaves the higher ones, so only the lowest versions of an entry can be dropped.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use p2p_node_store::StoreError;
use p2p_protocol::{
    PeerId,
    catalogue::{DEFAULT_KEEP, EntryKey, EntrySubject, NamePolicy, Publication, SnapshotSeries, Timeline, WriterKind},
    member_list::Departure,
};

use super::{Catalogue, PublishError};

/// A version or snapshot of a locked-out or departed machine that can be dropped once its waiting period is over.
#[derive(Clone, Debug)]
pub(crate) struct SurplusVersion {
    pub(crate) version: Publication,
    /// Whether the version is kept for at least a day, whatever the trash period is. This applies to an edit that no
    /// user has asked to forget.
    pub(crate) stays_a_day: bool,
}

impl Catalogue {
    async fn names_of_excluded(&self) -> Result<BTreeSet<(String, PeerId)>, StoreError> {
        let mut entries = BTreeSet::new();
        let mut pages = self.signed_live_pages();
        while let Some(page) = pages.try_next().await? {
            let theirs = page.into_iter().filter(|version| self.is_excluded(&version.publisher));
            let versions = theirs.filter(|version| version.is_ordinary());
            entries.extend(versions.filter_map(|version| Some((version.name?, version.publisher))));
        }
        Ok(entries)
    }

    /// Returns the newest versions of locked-out machines that are not current and that no other version continues.
    /// Scans the whole catalogue.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn set_aside_by_exclusion(&self) -> Result<Vec<Publication>, StoreError> {
        let mut found = Vec::new();
        for (name, writer) in self.names_of_excluded().await? {
            if let Some(line) = self.named(&name).timeline_by(&writer)
                && let Some(last) = line.newest_by(&writer)
                && line.current().root != last.root
                && !line.versions().iter().any(|later| later.continues(last))
            {
                found.push(last.clone());
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(found)
    }

    /// Returns the surplus versions of locked-out machines, grouped by entry, lowest version first.
    pub(crate) async fn surplus_of_excluded(&self) -> Result<Vec<Vec<SurplusVersion>>, StoreError> {
        let mut surplus = Vec::new();
        for (name, writer) in self.names_of_excluded().await? {
            let (shared, is_whole) = self.ledger.read_shared(&EntrySubject::Name(name.clone()));
            if is_whole && let Some(line) = shared.timeline_by(&writer) {
                surplus.extend(self.surplus_in(line, &name, writer));
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(surplus)
    }

    /// Returns the surplus versions of the departed `writers`, grouped by entry.
    ///
    /// Trashed versions count as surplus. They come with the timestamp of their trash marker, so that each removal of
    /// the name gets its own waiting period. Other groups come with 0.
    pub(crate) fn surplus_of_departed(
        &self,
        subject: &EntrySubject,
        writers: &[PeerId],
    ) -> Vec<(Vec<SurplusVersion>, u64)> {
        let (shared, is_whole) = self.ledger.read_shared(subject);
        let mut surplus = Vec::new();
        if !is_whole {
            return surplus;
        }
        let plain = |version: Publication| SurplusVersion { version, stays_a_day: false };
        for writer in writers {
            let needed = shared.lowest_needed(*writer, Timeline::is_in_trash).unwrap_or(u64::MAX);
            let trash =
                shared.timelines().iter().filter(|line| line.is_in_trash() && line.by(*writer).next().is_some());
            let mut trashed = Vec::from_iter(trash.clone().flat_map(|line| line.by(*writer)).cloned());
            trashed.retain(|old| !old.removed && old.version < needed);
            trashed.sort_by_key(|old| old.version);
            let marked = trash.map(|line| line.current().time_milliseconds).max().unwrap_or(0);
            surplus.push((trashed.into_iter().map(plain).collect(), marked));

            let EntrySubject::Name(name) = subject else { continue };
            if let Some(line) = shared.timeline_by(writer) {
                surplus.extend(self.surplus_in(line, name, *writer).into_iter().map(|entry| (entry, 0)));
                continue;
            }
            for series in SnapshotSeries::ALL {
                let snapshots = self.live_versions(writer, &series.name(name)).into_iter();
                surplus.push((snapshots.take_while(|old| !old.is_ordinary()).map(plain).collect(), 0));
            }
        }
        surplus.retain(|(entry, _)| !entry.is_empty());
        surplus
    }

    /// Returns whether dropping `last` and the lower versions of its entry would leave the name's heads unchanged.
    pub(crate) fn can_spare(&self, last: &Publication) -> bool {
        let (shared, is_whole) = self.ledger.read_shared(&last.subject());
        is_whole && (!last.is_ordinary() || shared.can_spare(&last.publisher, last.version))
    }

    /// Returns the live versions of one entry, lowest first. The result is empty if any version cannot be read.
    fn live_versions(&self, writer: &PeerId, entry: &str) -> Vec<Publication> {
        let versions = self.whole_history(writer, &EntryKey::named(writer, entry)).unwrap_or_default();
        versions.into_iter().rev().filter(|version| !version.removed).collect()
    }

    fn surplus_in(&self, line: &Timeline, name: &str, writer: PeerId) -> Vec<Vec<SurplusVersion>> {
        let forgotten_below = self.forgotten_below(line);
        let live = |entry: &str| self.live_versions(&writer, entry);
        // A writer's last edit is normally kept, but not for an ephemeral machine. Otherwise the single edit of every
        // short-lived container would stay for ever.
        let keeps_last_edit = !self.member_list().departure(&writer).is_some_and(Departure::is_ephemeral);
        let mut surplus = Vec::new();
        let mut has_snapshots = false;
        for series in SnapshotSeries::ALL {
            let is_periodic = matches!(series, SnapshotSeries::Days | SnapshotSeries::Months);
            let mut going = Vec::new();
            for version in live(&series.name(name)) {
                if version.is_ordinary() || is_periodic && version.shown_number() >= forgotten_below {
                    has_snapshots = true;
                    break;
                }
                going.push(SurplusVersion { version, stays_a_day: false });
            }
            surplus.push(going);
        }

        // Names from before retention policies were published have no known version count, because only their writer
        // knew it. All their versions are kept.
        let count = line.policy().map_or(u64::MAX, |policy| policy.versions());
        let numbers: Vec<_> = line.versions().iter().filter(|old| old.is_content()).map(|old| old.version).collect();
        let lowest_head = line.heads().map(|head| head.version).min().unwrap_or(0);
        let newest = line.newest_by(&writer).map(|newest| newest.version);
        let mut going = Vec::new();
        for version in live(name) {
            let is_repository = version.writer_kind() == Some(WriterKind::Restic);
            let is_timed = !is_repository && (version.terms().is_edit || version.lineage.writer.is_some());
            let is_forgotten = version.version < forgotten_below;
            let later = numbers.partition_point(|number| *number > version.version) as u64;
            let is_beyond_count = later >= if is_timed { count.max(DEFAULT_KEEP) } else { count };
            if version.version >= lowest_head || !line.includes(&version) || !is_forgotten && !is_beyond_count {
                break;
            }
            if Some(version.version) == newest {
                // A head without its own terms inherits its policy from this version, which must then be kept.
                let has_policy = is_repository || version.terms().policy != NamePolicy::default();
                let is_inherited = has_policy && line.heads().any(|head| head.lineage.terms.is_none());
                // The writer's newest version is also kept if it has snapshots, which are valid only below a version of
                // their publisher, or if it is an edit, because the writer's last day has no daily snapshot.
                if is_inherited || has_snapshots || is_timed && !is_forgotten && keeps_last_edit {
                    break;
                }
            }
            going.push(SurplusVersion { version, stays_a_day: is_timed && !is_forgotten });
        }
        surplus.push(going);
        surplus
    }

    /// Drops the version `last` of a locked-out or departed machine, and all lower versions of its entry.
    pub(crate) async fn drop_on_behalf(&self, last: Publication) -> Result<Publication, PublishError> {
        let removal = Publication { floor: last.version, removed: true, ..last };
        let ledger = self.ledger.clone();
        self.run_to_completion(async move { ledger.publish_on_behalf(removal).await }).await
    }
}

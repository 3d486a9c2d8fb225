//! Catalogue queries about names, their versions and their machines.

use std::{sync::atomic::Ordering, time::Duration};

use p2p_node_cluster::names::catalogue::{Catalogue, ChangeStream, ReplayError};
use p2p_node_content::inspect::{ContentPathForm, ReadError};
use p2p_node_util::{
    boxed,
    plain_text::{composed, unicode_forms},
};
use p2p_protocol::{
    Cid, Codec, PeerId,
    catalogue::{Publication, SharedName, Timeline},
    evidence::{Coverage, Horizon},
};

use super::Names;
use crate::{
    Result,
    trees::{TreePath, TreeRoots},
};

/// Maximum number of unreachable machines named in a message.
const MAX_NAMED: usize = 16;

impl Names {
    /// Returns a current version of a name, after asking the peers for one.
    #[boxed]
    pub async fn current_named(&self, name: &str) -> Option<Publication> {
        self.deps.inspect.wait_for_catalogue().await;
        self.deps.catalogue_sync.refresh(name).await;
        self.writable(&self.published_form(name)).active().next().map(|line| line.current().clone())
    }

    /// Returns whether the catalogue is complete, so that a name missing from it is certainly not stored.
    pub fn knows_all_names(&self) -> bool {
        self.deps.catalogue_sync.is_complete() && !self.deps.catalogue.has_overflowed()
    }

    /// Waits a few seconds for the first catalogue sync with the connected peers, and returns whether it has finished.
    #[boxed]
    pub async fn has_caught_up(&self) -> bool {
        let known = &self.shared.has_caught_up;
        if !known.load(Ordering::Relaxed) {
            self.deps.inspect.wait_for_catalogue().await;
            known.fetch_or(self.deps.catalogue.is_caught_up(), Ordering::Relaxed);
        }
        known.load(Ordering::Relaxed)
    }

    /// Returns whether a name, in any Unicode form, is only in the trash.
    pub fn is_in_trash(&self, name: &str) -> bool {
        let forms = Vec::from_iter(unicode_forms(name).iter().map(|form| self.named(form)));
        let lines = || forms.iter().flat_map(SharedName::timelines);
        !lines().any(Timeline::is_active) && lines().any(Timeline::is_in_trash)
    }

    /// Returns this machine's total running time in seconds. Changes to the wall clock do not affect it.
    pub fn running_seconds(&self) -> u64 {
        self.deps.references.local_time().0
    }

    /// Returns the timelines in the trash, in no particular order.
    #[boxed]
    pub async fn trashed(&self) -> Vec<Timeline> {
        self.deps.catalogue.trashed().await
    }

    /// Streams the changes of all names, from now or from the position `since`. Fails if that position is in the
    /// future.
    #[boxed]
    pub async fn watch(&self, since: Option<u64>) -> Result<ChangeStream, ReplayError> {
        self.deps.catalogue.changes(since).await
    }

    /// Returns the versions of a name from all machines.
    pub fn named(&self, name: &str) -> SharedName {
        self.deps.catalogue.named(name)
    }

    /// Returns the versions of a name that this machine can continue.
    pub fn writable(&self, name: &str) -> SharedName {
        self.deps.catalogue.writable(name)
    }

    /// Returns the versions of a timeline that only snapshots keep, newest first.
    pub fn snapshots(&self, line: &Timeline) -> Vec<Publication> {
        self.deps.catalogue.snapshots(line)
    }

    /// Returns the published version that a reference reads from, and the path in it. Fails if the name is unknown.
    pub fn find_version(&self, reference: &str) -> Result<(Publication, TreePath), ReadError> {
        self.deps.inspect.find_version(reference)
    }

    /// Returns whether `root` is stored as unnamed content with this `label`, in an entry that this machine may change.
    pub(crate) fn has_unnamed(&self, root: &Cid, label: &str) -> bool {
        let is_kept = |entry: &Publication| {
            let shared = self.deps.catalogue.shared(&entry.subject());
            shared.active().any(|line| self.may_change(line.current()))
        };
        let forms = unicode_forms(label);
        let same = self.deps.catalogue.by_root(root);
        same.iter().any(|entry| entry.name.is_none() && forms.contains(&entry.label) && is_kept(entry))
    }

    /// Returns the heads that are in conflict with `current`.
    pub fn others(&self, current: &Publication) -> Vec<Publication> {
        self.deps.catalogue.others(current)
    }

    /// Returns the other heads, which a reference ignores because it specifies neither a machine nor a version.
    pub fn passed_over(&self, reference: &str) -> Vec<Publication> {
        self.deps.inspect.others(reference)
    }

    /// Runs `find`. If the entry is unknown, waits for the catalogue sync and tries again.
    pub(crate) async fn find_after_catalogue_sync<T>(
        &self,
        reference: &str,
        find: impl Fn() -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        match find() {
            Err(why) if why.may_be_outdated() => self.deps.inspect.wait_for_catalogue().await,
            found => return found,
        }
        match find() {
            Err(why) => Err(self.deps.inspect.suggest_by_label(reference, why).await),
            found => found,
        }
    }

    /// Returns the Unicode form in which `name` is already published, or else NFC. The forms look identical to users.
    pub(crate) fn published_form(&self, name: &str) -> String {
        let mut forms = unicode_forms(name).into_iter().filter(|_| !name.is_ascii());
        let known = forms.find(|form| !self.deps.catalogue.by_name(form).is_empty());
        known.unwrap_or_else(|| composed(name).into_owned())
    }

    /// Returns `MACHINE/NAME@VERSION`, or the CID of unnamed content.
    pub fn exact_reference(&self, version: &Publication) -> String {
        let Some(name) = &version.name else { return version.root.to_string() };
        format!("{}/{name}@{}", self.machine_in_reference(&version.publisher), version.version)
    }

    /// Returns `NAME@VERSION` if that can only mean `version`, and else an exact reference.
    pub fn numbered_reference(&self, version: &Publication) -> String {
        let plain = version.name.as_ref().map(|name| format!("{name}@{}", version.version));
        let is_it = |plain: &String| self.find_version(plain).is_ok_and(|(found, _)| found.root == version.root);
        plain.filter(is_it).unwrap_or_else(|| self.exact_reference(version))
    }

    /// Returns the current version of the timeline that `version` belongs to, unless that was removed.
    pub fn current_of(&self, version: &Publication) -> Option<Publication> {
        let shared = self.deps.catalogue.shared(&version.subject());
        shared.timeline_of(version).filter(|line| line.is_active()).map(|line| line.current().clone())
    }

    /// Returns the plain name if it resolves to `version` or to a successor of it, and otherwise an exact reference.
    pub fn short_reference(&self, version: &Publication) -> String {
        let given = version.name.as_ref().and_then(|name| self.find_version(name).ok());
        let given = given.filter(|(given, _)| given.root == version.root || leads_to(version, given));
        given.and_then(|(given, _)| given.name).unwrap_or_else(|| self.exact_reference(version))
    }

    /// Returns the plain name if it can only mean `current` and its successors, or else a reference to that one
    /// version.
    pub fn edit_reference(&self, name: &str, current: &Publication) -> String {
        if self.named(name).active().count() == 1 && self.deps.locate.peers_with_label(name).is_empty() {
            return name.to_owned();
        }
        format!("{}/{name}@{}", current.publisher, current.version)
    }

    /// Subscribes to the versions that arrive from other machines.
    pub fn arrivals(&self) -> std::sync::Arc<p2p_node_cluster::names::catalogue::VersionArrivals> {
        self.deps.catalogue.arrivals()
    }

    /// Returns the coverage of a backup of the `chosen` folders, following their renames.
    pub fn coverage(&self, chosen: &[String], horizon: &Horizon) -> Coverage {
        self.deps.catalogue.coverage(chosen, horizon)
    }

    /// Returns this machine's id.
    pub fn local(&self) -> PeerId {
        self.deps.locate.local()
    }

    /// Returns whether every machine may change every name, as in a private network.
    pub fn shares_names(&self) -> bool {
        self.deps.catalogue.shares_names()
    }

    /// Returns whether this machine may make a version that continues `version`.
    pub fn may_change(&self, version: &Publication) -> bool {
        self.shares_names() || version.publisher == self.local()
    }

    /// Returns how long this machine keeps what was removed.
    pub fn trash_period(&self) -> Duration {
        self.deps.trash_period
    }

    /// Returns a machine's label, if it is known.
    pub fn label(&self, peer: &PeerId) -> Option<String> {
        self.deps.locate.label(peer).map(|label| label.to_string())
    }

    /// Returns what a machine is called in messages.
    pub fn machine_name(&self, peer: &PeerId) -> String {
        self.deps.locate.display_name(peer)
    }

    /// Returns the text that denotes a machine in a reference.
    pub fn machine_in_reference(&self, peer: &PeerId) -> String {
        self.deps.inspect.machine_in_reference(peer)
    }

    /// Returns the machines that store copies, were seen within an hour, and are unreachable now.
    pub fn away(&self) -> Vec<PeerId> {
        self.deps.locate.missing()
    }

    /// Formats a parenthesised list of the machines that failed to store a copy, with their reasons, and of the offline
    /// machines. Returns an empty string if there are none.
    pub fn describe_failures(&self, failures: &[(PeerId, String)]) -> String {
        let away = Vec::from_iter(self.away().into_iter().map(|peer| (peer, self.deps.locate.describe_absence(&peer))));
        format_failures(failures, &away, |peer| self.machine_name(peer))
    }

    /// Returns whether a reference is a path inside a name, rather than `NAME` or `MACHINE/NAME`.
    pub fn is_path(&self, reference: &str) -> bool {
        let inspect = &self.deps.inspect;
        matches!(inspect.reference_form(reference), Ok(ContentPathForm::Inside))
            && inspect.machine_reading(reference).is_none()
            && !matches!(self.find_version(reference), Err(ReadError::FreshRoot(_)))
    }
}

/// Returns whether a version that is still retained has these roots. Blocks.
pub(crate) fn has_retained_version(catalogue: &Catalogue, roots: TreeRoots) -> bool {
    let sealed = Cid { codec: Codec::Raw, ..roots.content };
    let mut versions = [roots.content, sealed].into_iter().flat_map(|root| catalogue.all_with_root(&root));
    versions.any(|version| !version.removed && version.lineage.attributes == roots.attributes)
}

/// Returns whether `new` is `old`, or a successor of it in the same timeline.
pub(crate) fn leads_to(old: &Publication, new: &Publication) -> bool {
    old == new || new.continues(old) && !new.origins().is_disjoint(&old.origins())
}

pub fn format_failures(
    failures: &[(PeerId, String)],
    away: &[(PeerId, String)],
    name: impl Fn(&PeerId) -> String,
) -> String {
    let failed = failures.iter().map(|(peer, reason)| {
        let id = peer.to_string();
        // Many reasons already contain the peer id.
        if reason.contains(&id) { reason.replace(&id, &name(peer)) } else { format!("{}: {reason}", name(peer)) }
    });
    let away = away.iter().filter(|(peer, _)| failures.iter().all(|(failed, _)| failed != peer));
    let away = away.take(MAX_NAMED).map(|(peer, absence)| format!("{} {absence}", name(peer)));
    let reasons: Vec<String> = failed.chain(away).collect();
    if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join("; ")) }
}

//! Drops the old versions of a timeline at a user's request (`SPEC.md`, "Forgetting").
//!
//! Only its publisher can drop a version, so the request is published too. It is the removal of an entry of its own:
//! that keeps no content, reaches machines that are away, and makes no version of the name.

use p2p_node_util::boxed;
use p2p_protocol::catalogue::{EntrySubject, Lineage, Publication, SharedName, Timeline, TimelineOrigin};

use super::{
    Catalogue, PublishError, ledger::PublishDecision, now_milliseconds, shared::unless_gone, snapshots::STEM_BYTES,
};

/// Returns the name of the requests for the timeline of `name` with this origin.
fn request_name(name: &str, origin: &TimelineOrigin) -> String {
    let hash = blake3::hash(&[&origin.founder.0[..], &origin.generation.to_be_bytes(), name.as_bytes()].concat());
    format!("{}@forget-{}", &name[..name.floor_char_boundary(STEM_BYTES)], &hash.to_hex()[..16])
}

impl Catalogue {
    /// Returns whether anyone has asked to forget versions of the timeline of `current`. It reads no other version.
    pub fn has_request_to_forget(&self, current: &Publication) -> bool {
        let Some(name) = &current.name else { return false };
        current.origins().iter().any(|origin| !self.current_with_name(&request_name(name, origin)).is_empty())
    }

    /// Returns the number under which a member has asked to forget the versions of a timeline, or else 0.
    pub fn forgotten_below(&self, line: &Timeline) -> u64 {
        let Some(name) = line.current().name.as_ref().filter(|_| self.shares_names()) else { return 0 };
        let origins = line.current().origins();
        let requests = origins.iter().flat_map(|origin| self.current_with_name(&request_name(name, origin)));
        let requests = requests.filter(|request| request.removed && !self.is_excluded(&request.publisher));
        // No request reaches versions that are yet to be made.
        let possible = requests.filter_map(|request| request.lineage.snapshot_of);
        possible.filter(|below| *below <= line.versions()[0].version).max().unwrap_or(0)
    }

    /// Asks the other machines to forget the versions of a timeline with a number under `below`. Returns the request.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn ask_to_forget(&self, line: &Timeline, below: u64) -> Result<Publication, PublishError> {
        let current = line.current().clone();
        let origins = current.origins();
        let (name, origin) = current.name.as_ref().zip(origins.first()).ok_or(PublishError::NotFound)?;
        let name = request_name(name, origin);
        self.publish_derived(EntrySubject::Name(name.clone()), move |requests, local| {
            let last = requests.versions().filter(|request| request.publisher == local).max_by_key(|own| own.version);
            let version = last.map_or(0, |last| last.version).checked_add(1)?;
            let snapshot_of = last.and_then(|last| last.lineage.snapshot_of).max(Some(below));
            Some(PublishDecision::Publish(Publication {
                publisher: local,
                name: Some(name),
                version,
                floor: version,
                time_milliseconds: now_milliseconds(),
                removed: true,
                wrapped_key: None,
                lineage: Lineage { snapshot_of, ..Lineage::default() },
                ..current
            }))
        })
        .await
    }

    /// Drops this node's versions and snapshots of a timeline with a number under `below`, except for heads. For
    /// snapshots from before deletions the bound is `deleted_below`.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn forget(&self, line: &Timeline, below: u64, deleted_below: u64) -> Result<(), PublishError> {
        let current = line.current().clone();
        // A machine's snapshots are those of the timeline in which it has versions.
        let has_part = line.by(self.ledger.local()).next().is_some();
        let Some(name) = current.name.as_ref().filter(|_| has_part) else { return Ok(()) };
        self.forget_snapshots(name, below, deleted_below).await?;
        let subject = current.subject();
        let forget = move |name: &SharedName, local| {
            let line = name.timeline_of(&current).filter(|line| line.is_active())?;
            name.forget(local, line, below).map(PublishDecision::Publish)
        };
        unless_gone(self.publish_derived(subject, forget).await)
    }
}

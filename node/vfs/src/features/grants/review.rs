//! Decides whether a grant is active, sleeps while its object is moved or in the trash, or has ended.

use std::{collections::HashMap, sync::Mutex};

use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    catalogue::{Publication, SharedName, Timeline},
    reconcile::Fingerprint,
};
use serde::{Deserialize, Serialize};

use super::trail::AnchorTrail;
use crate::{Result, features::Features, names::anchor::PathAnchor};

/// Whether a share link opens its file or folder.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrantState {
    /// It works.
    #[default]
    Active,
    /// It shows nothing until its file or folder is moved back or restored.
    Sleeping,
    /// It will never work again, because its file or folder was replaced by another or is gone for good.
    Ended,
}

/// The outcome of a review.
#[derive(Clone, Debug)]
pub struct ReviewedAnchor {
    /// The anchor that replaces the reviewed one. Its owner saves it, because pruning removes the evidence for it.
    pub anchor: PathAnchor,
    /// The version that the grant opens, if it is active.
    pub version: Option<Publication>,
}

impl ReviewedAnchor {
    /// Returns the state of the grant.
    pub fn state(&self) -> GrantState {
        match self.version {
            Some(_) => GrantState::Active,
            None if self.anchor.ended => GrantState::Ended,
            None => GrantState::Sleeping,
        }
    }

    fn sleeping(anchor: &PathAnchor) -> Self {
        Self { anchor: anchor.clone(), version: None }
    }

    fn ended(anchor: &PathAnchor) -> Self {
        Self::sleeping(&anchor.ended())
    }
}

#[derive(Clone)]
struct LastReview {
    /// The state of the catalogue before the review.
    fingerprint: Fingerprint,
    outcome: ReviewedAnchor,
    trail: Option<AnchorTrail>,
}

/// The last review of each grant, from which the next one continues.
#[derive(Default)]
pub(crate) struct AnchorReviews(Mutex<HashMap<PathAnchor, LastReview>>);

impl Features {
    /// Brings an anchor up to date with the catalogue. Cancel-safe.
    ///
    /// # Errors
    /// Fails if a version in which another object may have taken the anchor's place cannot be read.
    #[boxed]
    pub async fn review_anchor(&self, anchor: &PathAnchor) -> Result<ReviewedAnchor> {
        let fingerprint = self.deps.catalogue.fingerprint();
        let reviews = &self.shared.anchors.0;
        let last = lock(reviews).get(anchor).cloned();
        let (latest, mut trail) = match last {
            Some(last) if last.fingerprint == fingerprint => return Ok(last.outcome),
            Some(last) => (last.outcome.anchor, last.trail),
            None => (anchor.clone(), None),
        };
        let outcome = self.with_login(None).review(latest, &mut trail).await?;
        let mut reviews = lock(reviews);
        // A concurrent review may have seen more.
        if let Some(other) = reviews.get(anchor).filter(|other| other.outcome.anchor.ended) {
            return Ok(other.outcome.clone());
        }
        reviews.insert(anchor.clone(), LastReview { fingerprint, outcome: outcome.clone(), trail });
        Ok(outcome)
    }

    /// Drops the reviews of the grants that no longer exist.
    pub fn keep_reviews_of(&self, anchors: &[PathAnchor]) {
        lock(&self.shared.anchors.0).retain(|anchor, _| anchors.contains(anchor));
    }

    async fn review(&self, mut anchor: PathAnchor, trail: &mut Option<AnchorTrail>) -> Result<ReviewedAnchor> {
        if anchor.ended {
            return Ok(ReviewedAnchor::ended(&anchor));
        }
        let Some(name) = anchor.name().map(|name| self.names().published_form(name)) else {
            let version = anchor.root.as_ref().and_then(|root| self.names().version_with_root(&root.parse().ok()?));
            return Ok(ReviewedAnchor { anchor, version });
        };
        let shared = self.names().named(&name);
        if anchor.is_unbound() {
            match self.first_timeline(&anchor, &shared) {
                Some(line) => anchor = bound_to(anchor, line),
                None => return Ok(ReviewedAnchor::sleeping(&anchor)),
            }
        }
        let own = shared.timelines().iter().filter(|line| anchor.is_in(line)).min_by_key(|line| !line.is_active());
        // The timeline may not have reached this machine yet.
        let Some(mut line) = own else { return Ok(ReviewedAnchor::sleeping(&anchor)) };
        if !line.is_active() {
            let Some(successor) = shared.active().next() else {
                return Ok(if line.is_in_trash() {
                    ReviewedAnchor::sleeping(&anchor)
                } else {
                    ReviewedAnchor::ended(&anchor)
                });
            };
            match self.names().renamed_to(line).await {
                Some(moved) if moved.name.as_ref() == Some(&name) && successor.includes(&moved) => {
                    match self.renamed_back(&anchor, line, successor) {
                        Some(renumbered) => anchor = renumbered,
                        None => return Ok(ReviewedAnchor::ended(&anchor)),
                    }
                    line = successor;
                    *trail = None;
                }
                // A rename back to this name publishes the new timeline before it removes the other.
                Some(moved) if moved.root == successor.current().root => return Ok(ReviewedAnchor::sleeping(&anchor)),
                _ => return Ok(ReviewedAnchor::ended(&anchor)),
            }
        }
        if let Some(root) = anchor.root.as_ref().and_then(|root| root.parse().ok()) {
            let mut versions = line.versions().iter().cloned().chain(self.names().snapshots(line));
            let version = versions.find(|version| version.is_content() && version.stems_from(&root));
            return Ok(ReviewedAnchor { anchor, version });
        }
        // A restore or `--replace` has joined the timeline with that of another object.
        if line.heads().any(|head| anchor.precedes(head) && !anchor.shows(head)) {
            return Ok(ReviewedAnchor::ended(&anchor));
        }
        let Some(head) = line.heads().find(|head| anchor.shows(head)) else {
            return Ok(ReviewedAnchor::sleeping(&anchor));
        };
        Ok(match self.follow_anchor(&anchor, line, head, trail).await? {
            GrantState::Active => ReviewedAnchor { anchor, version: Some(head.clone()) },
            GrantState::Sleeping => ReviewedAnchor::sleeping(&anchor),
            GrantState::Ended => ReviewedAnchor::ended(&anchor),
        })
    }

    /// Binds an anchor in `line` to `successor`, which has renumbered copies of its versions. Returns `None` if the
    /// grant may not see the current version.
    fn renamed_back(&self, old: &PathAnchor, line: &Timeline, successor: &Timeline) -> Option<PathAnchor> {
        let since = line.current().version.saturating_add(1);
        let mut anchor = bound_to(old.clone().starting_at_number(since), successor);
        if old.time.is_none() {
            return Some(anchor);
        }
        let oldest_from =
            |number| successor.versions().iter().rfind(|copy| copy.is_content() && copy.version >= number);
        // The rename has also given numbers above `since` to the snapshots from before the grant.
        if anchor.first_version().0.is_none()
            && let Some(oldest) = oldest_from(since)
        {
            anchor = anchor.starting_at(oldest);
        }
        // Only the grant of a whole folder opens earlier versions.
        if !old.path.is_empty() || old.root.is_some() {
            return Some(anchor);
        }

        // The copies form one line, in which a concurrent version seems to descend from the grant's first version.
        let kept_in = |line: &Timeline| {
            let versions = line.versions().iter().filter(|version| version.is_content()).cloned();
            let (periodic, before_deletions) = self.deps.catalogue.snapshots_by_purpose(line);
            Vec::from_iter(versions.chain(periodic).chain(before_deletions))
        };
        let identity = |version: &Publication| (version.root, version.time_milliseconds);
        let was_shown: HashMap<_, _> = kept_in(line).iter().map(|kept| (identity(kept), old.precedes(kept))).collect();
        if was_shown.get(&identity(successor.current())) == Some(&false) {
            return None;
        }
        let is_later = |copy: &Publication| copy.time_milliseconds > line.current().time_milliseconds;
        let is_hidden = |copy: &Publication| !was_shown.get(&identity(copy)).copied().unwrap_or(is_later(copy));
        let hidden = kept_in(successor).into_iter().filter(|copy| is_hidden(copy) && copy.version >= anchor.since);
        Some(match hidden.map(|copy| copy.version).max() {
            Some(last) => anchor.starting_at(oldest_from(last.saturating_add(1)).unwrap_or(successor.current())),
            None => anchor,
        })
    }

    /// Returns the timeline to which an anchor that waits for its name is bound.
    fn first_timeline<'a>(&self, anchor: &PathAnchor, shared: &'a SharedName) -> Option<&'a Timeline> {
        let is_new = |line: &&Timeline| line.current().version >= anchor.since;
        let began = |line: &&Timeline| line.versions().last().map(|first| first.time_milliseconds);
        let active = shared
            .timeline_by(&self.names().local())
            .filter(is_new)
            .or(shared.active().filter(is_new).min_by_key(began));
        active.or(shared.timelines().iter().filter(is_new).find(|line| line.is_in_trash()))
    }
}

/// Binds an anchor to `line`, from the version that was current at the anchor's time.
fn bound_to(anchor: PathAnchor, line: &Timeline) -> PathAnchor {
    let was_there =
        |version: &&Publication| version.version >= anchor.since && Some(version.time_milliseconds) <= anchor.time;
    let first = line.versions().iter().filter(|version| version.is_content()).find(was_there);
    let anchor = anchor.in_timeline(line);
    match first {
        Some(first) => anchor.starting_at(first),
        None => anchor,
    }
}

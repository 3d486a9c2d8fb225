//! Reviews all grants, which are the links and the folders of limited logins, whenever the catalogue changes.
//!
//! Each request also reviews the grant that it uses. This worker saves the outcome, because pruning would remove the
//! evidence that a grant has ended or was bound to a folder.

use std::pin::pin;

use futures::{FutureExt as _, StreamExt as _};
use p2p_node_vfs::PathAnchor;

use super::table::{ShareLink, ShareTable};
use crate::node::{LocalNode, WeakNode};

impl LocalNode {
    /// Reviews the grants for which `is_due` holds, and returns the anchors of all grants. A review that fails is
    /// repeated at the next change or visit.
    async fn review_grants(&self, is_due: impl Fn(&PathAnchor) -> bool) -> Vec<PathAnchor> {
        let mut anchors = Vec::new();
        let review = async |anchor: &PathAnchor| match is_due(anchor) {
            true => self.fs().review_anchor(anchor).await.map_or_else(|_| anchor.clone(), |reviewed| reviewed.anchor),
            false => anchor.clone(),
        };
        for (link, until) in self.open_links() {
            let anchor = review(&link.anchor).await;
            anchors.push(anchor.clone());
            if anchor.progress() > link.anchor.progress() {
                if anchor.has_ended() {
                    self.fs().note_ended_link(&anchor).await;
                }
                let _kept_by_the_peers = self.take_shares(ShareTable::of(ShareLink { anchor, ..link }, until)).await;
            }
        }
        for login in self.logins().list() {
            let mut grants = Vec::new();
            for grant in &login.scope.grants {
                grants.push(review(grant).await);
            }
            anchors.extend(grants.iter().cloned());
            if grants != login.scope.grants {
                let node = self.clone();
                let _repeated_at_the_next_change =
                    tokio::task::spawn_blocking(move || node.logins().set_grants(&login.id, grants)).await;
            }
        }
        anchors
    }
}

/// Runs until the node stops.
pub(crate) async fn run(node: WeakNode) -> Option<()> {
    let mut table = node.upgrade()?.shares().table.subscribe();
    let mut logins = pin!(node.upgrade()?.logins().changes());
    let fs = node.upgrade()?.fs().clone();
    // Subscribe before the first review, so that no change in between is missed.
    let mut changes = fs.names().watch(None).await.ok()?;
    let mut changed_name: Option<String> = None;
    loop {
        let is_due = |anchor: &PathAnchor| changed_name.as_ref().is_none_or(|name| anchor.has_name(name));
        let anchors = node.upgrade()?.review_grants(is_due).await;
        fs.keep_reviews_of(&anchors);
        if anchors.is_empty() {
            // Without grants, following the catalogue would be wasted work.
            tokio::select! {
                changed = table.changed() => changed.ok()?,
                changed = logins.next() => changed?,
            }
            changes = fs.names().watch(None).await.ok()?;
            changed_name = None;
            continue;
        }
        changed_name = tokio::select! {
            changed = table.changed().map(Result::ok) => changed.map(|()| None)?,
            changed = logins.next() => changed.map(|()| None)?,
            // A removal may complete the rename of another name back to a granted one.
            change = changes.next() => match change? {
                Ok(change) if change.publication.is_content() => change.publication.name,
                _ => None,
            },
        };
    }
}

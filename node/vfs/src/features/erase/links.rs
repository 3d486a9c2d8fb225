//! Decides which share links an erasure revokes, because a link keeps its path even after it has ended or expired.

use p2p_node_util::boxed;

use super::{
    Erasing,
    scope::{CoveredFolder, ErasureScope},
};
use crate::{Result, history::erased_paths::ErasedPaths, names::anchor::PathAnchor};

/// An erasure, as far as it concerns share links.
#[derive(Clone, Debug)]
pub struct LinkErasure {
    pub(super) paths: ErasedPaths,
    pub(super) scope: ErasureScope,
}

impl Erasing<'_> {
    /// Returns whether `erasure` revokes the link with this anchor. A link to a later file at the same path stays.
    #[boxed]
    pub async fn erases_link(&self, erasure: &LinkErasure, anchor: &PathAnchor) -> bool {
        let spans = erasure.paths.spans_along(anchor.path());
        let (publisher, number) = anchor.first_version();
        let publisher = publisher.unwrap_or(self.names().local());
        let covers = |folder: &CoveredFolder| {
            anchor.has_name(&folder.name)
                && anchor.has_origin(&folder.origins)
                && number <= folder.last_of(Some(&publisher))
        };
        // An ended link may be under a former name of the folder that has left the trash.
        if spans.is_empty() || !(anchor.has_ended() || erasure.scope.0.iter().any(covers)) {
            return false;
        }
        // The span of a former path omits pruned versions, so a link from outside it stays only if it opens something.
        spans.iter().any(|span| span.contains(&number)) || self.opens_nothing(anchor).await.unwrap_or(false)
    }

    async fn opens_nothing(&self, anchor: &PathAnchor) -> Result<bool> {
        let Some(version) = self.review_anchor(anchor).await?.version else { return Ok(true) };
        let view = self.names().view_of(&version)?;
        Ok(view.link(anchor.path()).await?.is_none())
    }
}

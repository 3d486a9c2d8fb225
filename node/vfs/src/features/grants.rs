//! Follows the file or folder of a *grant*, which is a share link or a folder of a limited login, through new versions.

pub(crate) mod review;
pub(crate) mod trail;

use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;

use self::review::GrantState;
use super::Features;
use crate::{
    Result,
    names::{anchor::PathAnchor, view::ViewedEntry},
    trees::join_path,
};

impl Features {
    /// Returns whether every version that `reference` can resolve to, however a command reads it, is one that the
    /// `grants` show. A reference that resolves to nothing passes.
    #[boxed]
    pub async fn is_granted(&self, reference: &str, grants: &[PathAnchor]) -> bool {
        let features = self.with_login(None);
        let shows = |version: &Publication| grants.iter().any(|grant| grant.shows(version));
        for reading in [reference.to_owned()].into_iter().chain(features.deps.inspect.machine_reading(reference)) {
            if let Some((current, batch, _)) = features.history().find_in_trash(&reading).await {
                if grants.iter().any(|grant| grant.shows(&current) && batch.is_shown_by(grant)) {
                    continue;
                }
                return false;
            }
            let is_shown = match features.names().find_version(&reading) {
                Ok((version, _)) => shows(&version),
                // A drive chooses one of the folders, and commands fail or choose this machine's own.
                Err(ReadError::Ambiguous { name, .. }) => {
                    let is_bare = features.deps.inspect.numbered_path(&reading).is_none();
                    is_bare && features.writer().view(&name).await.is_ok_and(|view| shows(&view.tree().head))
                }
                Err(_) => true,
            };
            if !is_shown {
                return false;
            }
        }
        true
    }

    /// Returns whether `reference` is a dropped version that this handle's login may see.
    pub fn can_restore_dropped(&self, reference: &str) -> bool {
        self.history().find_dropped(reference).is_ok_and(|found| found.is_some())
    }

    /// Returns whether a reference gives access only to content of a current version. The name need not exist.
    #[boxed]
    pub async fn shows_only_current(&self, reference: &str) -> bool {
        let (version, path) = match self.names().find_version(reference) {
            Ok(found) => found,
            Err(ReadError::UnknownName(_) | ReadError::NotCidOrName(_) | ReadError::Ambiguous { .. }) => {
                return self.history().find_in_trash(reference).await.is_none();
            }
            Err(_) => return false,
        };
        let shared = self.deps.catalogue.shared(&version.subject());
        let Some(line) = shared.timeline_of(&version).filter(|line| line.is_active()) else { return false };
        if line.heads().any(|head| head.root == version.root) {
            return self.history().find_in_trash(reference).await.is_none();
        }
        // Allow an older version if the path is unchanged. A web page reads from the version that it opened, and a
        // video must keep playing when another file changes.
        let [old, new] =
            [self.names().link_in(&version, &path).await, self.names().link_in(line.current(), &path).await];
        matches!((old, new), (Ok(Some(old)), Ok(Some(new))) if old.cid == new.cid)
    }

    /// Creates an anchor for `reference`, and returns it with a short form of the reference for display. If the
    /// reference specifies a version, a time or a CID, the anchor is fixed to that version.
    ///
    /// # Errors
    /// Fails as [`view_entry`](Self::view_entry) does.
    #[boxed]
    pub async fn anchor(&self, reference: &str) -> Result<(PathAnchor, String)> {
        let ViewedEntry { view, path, .. } = self.view_entry(reference).await?;
        let version = &view.tree().head;
        // Names and paths may contain `@`, so only an additional `@` in the reference selects a version.
        let signs = |text: &str| text.to_ascii_lowercase().replace("@latest", "").matches('@').count();
        let plain = join_path(&view.tree().name, &path);
        let follows = self.names().find_version(reference).is_ok() && signs(reference) <= signs(&plain);
        let shown = if follows || version.name.is_none() {
            plain
        } else {
            join_path(&self.names().numbered_reference(version), &path)
        };
        let root = (!follows).then_some(version.root);
        Ok((self.names().anchor_at(version).narrowed(root, path), shown))
    }

    /// Creates an anchor for a whole name, which need not exist yet. Of several unrelated folders with that name, it
    /// takes the one that this machine has written.
    ///
    /// # Errors
    /// Fails if the name is ambiguous.
    #[boxed]
    pub async fn anchor_name(&self, name: &str) -> Result<PathAnchor> {
        let name = self.names().published_form(name);
        self.writer().publish_writes(&name).await;
        self.names().anchor_at_current(&name)
    }

    /// Returns the entry that an anchor currently points to. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the grant is not active, or if that cannot be determined.
    #[boxed]
    pub async fn view_anchor(&self, anchor: &PathAnchor) -> Result<ViewedEntry> {
        if let Some(name) = anchor.name() {
            self.writer().publish_writes(name).await;
        }
        let mut reviewed = self.review_anchor(anchor).await?;
        if reviewed.state() == GrantState::Sleeping {
            self.names().refresh(anchor.name().map(str::to_owned).as_slice()).await;
            reviewed = self.review_anchor(anchor).await?;
        }
        let unknown = || ReadError::UnknownName(anchor.name().unwrap_or_default().to_owned());
        self.names().view_in(reviewed.version.ok_or_else(unknown)?, anchor.path().to_vec()).await
    }

    /// Notifies the user that an anchor's share link has ended, unless its name is simply gone.
    pub async fn note_ended_link(&self, anchor: &PathAnchor) {
        let name = anchor.name().unwrap_or_default().to_owned();
        if self.names().named(&name).active().next().is_some() {
            let notice = crate::names::notices::FsNotice::LinkEnded { path: join_path(&name, anchor.path()), name };
            let _logged_in_any_case = self.names().give_notice(notice).await;
        }
    }
}

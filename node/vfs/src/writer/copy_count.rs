//! Reads and sets the number of copies for all versions of a name.
//!
//! No file is read here: the repair loop creates the copies.

use std::collections::HashSet;

use futures::TryStreamExt as _;
use p2p_node_content::inspect::{ContentPathForm, ReadError};
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::catalogue::{Publication, SharedName, Timeline};

use super::{Writer, receipt::Receipt};
use crate::{Result, error::FsError, trees::CopyWait};

/// The number of copies configured for a name.
#[derive(Clone, Debug)]
pub struct CopyCount {
    /// The name.
    pub name: String,
    /// The most recently requested number of copies.
    pub copies: u8,
    /// The previous, higher number, which machines keep applying for their trash period. After a query it refers to
    /// this machine, and after a change to the other machines.
    pub lowered_from: Option<u8>,
    /// The receipt for publishing the setting, if it was changed.
    pub receipt: Option<Receipt>,
}

impl Writer {
    /// Returns the current version of the name `reference`, or of every name that this machine may change. Names in the
    /// trash are included, because they use space and `status` also reports their missing copies.
    ///
    /// # Errors
    /// Fails if the reference is not a whole name.
    #[boxed]
    pub async fn find_whole_names(&self, reference: Option<String>) -> Result<Vec<Publication>> {
        let Some(reference) = reference else {
            let mut all: Vec<_> = self.names().all_names().await.try_collect().await?;
            let mut listed: HashSet<_> = all.iter().map(|current| current.name.clone()).collect();
            for line in self.names().trashed().await {
                if listed.insert(line.current().name.clone()) {
                    all.push(line.current().clone());
                }
            }
            all.retain(|current| current.name.is_some() && self.names().may_change(current));
            return Ok(all);
        };
        self.names().refresh(std::slice::from_ref(&reference)).await;
        let shared = self.names().writable(&composed(&reference));
        if shared.active().next().is_none()
            && let Some(trashed) = shared.timelines().iter().find(|line| line.is_in_trash())
        {
            return Ok(vec![trashed.current().clone()]);
        }
        let plain = self.deps.inspect.disambiguate(&reference).await?;
        let (version, path) =
            match self.names().find_after_catalogue_sync(&plain, || self.names().find_version(&plain)).await {
                Err(ReadError::FreshRoot(_) | ReadError::OnlyLabel { .. }) => return Err(FsError::Unnamed(reference)),
                found => found?,
            };
        if !path.is_empty() {
            return Err(ReadError::PathNotAllowed(reference).into());
        }
        let name = composed(version.name.as_deref().unwrap_or_default());
        if !matches!(self.deps.inspect.reference_form(&plain), Ok(ContentPathForm::Name(_, text)) if composed(&text) == name)
        {
            return Err(FsError::CopiesOfOneVersion(reference));
        }
        Ok(vec![version])
    }

    /// Returns the number of copies configured for the timeline of `version`.
    ///
    /// # Errors
    /// Fails if the timeline was removed and is no longer in the trash.
    #[boxed]
    pub async fn copy_count(&self, version: &Publication) -> Result<CopyCount> {
        let line = self.with_latest_setting(version).await?;
        let applied = line.current().replicas;
        let copies = self.deps.catalogue.copy_setting(&line).unwrap_or(applied);
        let name = version.name.clone().unwrap_or_default();
        Ok(CopyCount { name, copies, lowered_from: (applied > copies).then_some(applied), receipt: None })
    }

    /// Sets the number of copies for the timeline of `version`, regardless of any writer's claim.
    ///
    /// # Errors
    /// Fails if this machine may not change the name.
    #[boxed]
    pub async fn set_copy_count(&self, version: &Publication, copies: u8) -> Result<CopyCount> {
        if !self.names().may_change(version) {
            self.names().check_claim(version, None)?;
        }
        let line = self.with_latest_setting(version).await?;
        let before = line.versions().iter().filter(|old| old.is_content()).map(|old| old.replicas).max();
        let note = self.deps.catalogue.set_copies(&line, Some(copies)).await?;
        // Also update earlier folders of this name that are in the trash, because no reference can select them.
        let shared = self.names().writable(&note.label);
        for trashed in shared.timelines().iter().filter(|other| other.is_in_trash() && **other != line) {
            self.deps.catalogue.set_copies(trashed, Some(copies)).await?;
        }
        Ok(CopyCount {
            name: note.label.clone(),
            copies,
            lowered_from: before.filter(|before| *before > copies),
            receipt: Some(self.confirm(Receipt::of(note), CopyWait::default()).await),
        })
    }

    /// Returns the timeline of `version`, after asking the peers for its latest copy setting.
    async fn with_latest_setting(&self, version: &Publication) -> Result<Timeline> {
        let name = version.name.clone().unwrap_or_default();
        let line = self
            .names()
            .named(&name)
            .timeline_of(version)
            .filter(|line| line.is_active() || line.is_in_trash())
            .cloned();
        let line = line.ok_or(FsError::Changed(name))?;
        for entry in self.deps.catalogue.copy_setting_entries(&line) {
            self.deps.catalogue_sync.refresh(&entry).await;
        }
        Ok(line)
    }

    /// Clears the copy settings of timelines that are no longer in the trash, because new content under the same name
    /// reuses their origins.
    pub(crate) async fn end_copy_settings(&self, shared: &SharedName) -> Result<()> {
        for line in shared.timelines() {
            if !line.is_active() && !line.is_in_trash() && self.deps.catalogue.copy_setting(line).is_some() {
                self.deps.catalogue.set_copies(line, None).await?;
            }
        }
        Ok(())
    }

    /// Updates a timeline's copy setting, if it has one, to the number that the user `asked` for with a new version.
    pub(crate) async fn update_copy_setting(&self, line: &Timeline, asked: Option<u8>) -> Result<()> {
        if asked.is_some() && self.deps.catalogue.copy_setting(line).is_some_and(|set| Some(set) != asked) {
            self.deps.catalogue.set_copies(line, asked).await?;
        }
        Ok(())
    }
}

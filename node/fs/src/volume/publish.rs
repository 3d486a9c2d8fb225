//! Turns the journal of a volume into versions.

use std::{collections::HashSet, sync::Arc, time::Duration};

use p2p_node_content::inspect::ReadError;
use p2p_protocol::catalogue::SoleWriter;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Result, Volume, VolumeState, journal::JournalEntry, lock};
use crate::tree::{EditWait, EditedVersion, TreeDeps, TreeEdit, TreeError, WhenTaken, numbered_name};

/// Time without a write after which a version is made. A program that saves in several steps takes less.
const QUIET: Duration = Duration::from_secs(2);
/// Age at which a write is published although others follow. That leaves 2 s of the promised ten for the copies.
const MAX_AGE: Duration = Duration::from_secs(8);
/// Writes per version, which bounds the directories that its draft holds.
const MAX_BATCH: usize = 4096;
/// Bounds of the doubling pause after a failure. The lower is also the pause while only placeholders wait.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

impl Volume {
    /// Publishes all writes that were acknowledged so far, and returns the last version that this run made of any. The
    /// caller has the peers confirm it. It completes even if the caller is cancelled.
    ///
    /// # Errors
    /// Fails if the version cannot be stored or published. The writes then stay in the journal.
    pub async fn publish(self: &Arc<Self>) -> Result<Option<EditedVersion>> {
        let volume = self.clone();
        let publishing = self.deps.tasks.task(async move {
            let last = volume.state.lock().await.last;
            let mut published = volume.published.lock().await;
            while volume.state.lock().await.journal.front().is_some_and(|entry| entry.sequence <= last) {
                *published = volume.publish_batch(false).await?.or(published.take());
            }
            Ok(published.clone())
        });
        publishing.await.ok().flatten().ok_or_else(|| ReadError::Stopped(self.name.clone()))?
    }

    /// Publishes writes as they become due, until the journal is empty.
    pub(super) async fn run_publisher(self: Arc<Self>) {
        self.services().inspect.wait_for_catalogue().await;
        let mut pause = MIN_PAUSE;
        loop {
            let due = {
                let mut state = self.state.lock().await;
                let times = state.journal.iter().map(|entry| entry.at);
                let Some((first, last)) = times.clone().min().zip(times.max()) else {
                    state.has_publisher_task = false;
                    return;
                };
                (first + MAX_AGE).min(last + QUIET)
            };
            if due > Instant::now() {
                sleep_until(due).await;
                continue;
            }
            let mut published = self.published.lock().await;
            let outcome = self.publish_batch(true).await;
            *published = outcome.clone().ok().flatten().or(published.take());
            drop(published);
            match outcome {
                Ok(Some(EditedVersion { publication, .. })) => {
                    pause = MIN_PAUSE;
                    self.deps.tree.confirm(&publication, publication.replicas).await;
                }
                Ok(None) => sleep(MIN_PAUSE).await,
                Err(error) => {
                    if pause == MIN_PAUSE {
                        tracing::warn!("The latest changes to {} are only on this machine: {error}", self.name);
                    }
                    self.note_waiting(&self.state.lock().await.journal, Some(error));
                    sleep(pause).await;
                    pause = (2 * pause).min(MAX_PAUSE);
                }
            }
        }
    }

    /// Publishes the oldest writes. The caller holds the lock `published`.
    async fn publish_batch(&self, spares_placeholders: bool) -> Result<Option<EditedVersion>> {
        let mut state = self.state.lock().await;
        let tree = match self.update(&mut state).await {
            Ok(tree) => Some(tree),
            Err(TreeError::Read(ReadError::UnknownName(_) | ReadError::InTrash(_)) | TreeError::NoKey(_)) => None,
            Err(why) => return Err(why),
        };
        let due = if spares_placeholders { self.hold_placeholders_back(&mut state).await? } else { usize::MAX };
        let (mut batch, published) =
            (Vec::from_iter(state.journal.iter().take(due.min(MAX_BATCH)).cloned()), state.published);
        drop(state);

        let (mut version, mut homeless) = (None, Vec::new());
        while let Some(last) = batch.last() {
            let writer = SoleWriter { kind: last.kind, sequence: last.sequence };
            let unpublished = batch.iter().filter(|entry| entry.sequence > published);
            let (fitting, others): (Vec<_>, Vec<_>) =
                unpublished.partition(|entry| tree.as_ref().is_some_and(|tree| entry.applies_to(tree, published)));
            // They are saved first, because the new version will count them as done.
            self.save_elsewhere(&others).await?;
            let Some(tree) = tree.as_ref().filter(|_| !fitting.is_empty()) else { break };
            let groups: Vec<_> = fitting.iter().map(|entry| entry.edits.clone()).collect();
            let outcome = self.deps.tree.commit(tree, &groups, EditWait::default(), Some(writer)).await;
            match outcome {
                Ok(outcome) => {
                    let failed = fitting.iter().zip(&outcome.groups).filter(|(_, result)| result.is_err());
                    homeless.extend(failed.map(|(entry, _)| (*entry).clone()));
                    version = Some(outcome.version);
                }
                // One write whose content is lost must not hold up all others.
                Err(why) if self.is_lost(&why) && batch.len() > 1 => {
                    batch.truncate(batch.len() / 2);
                    continue;
                }
                Err(why) if self.is_lost(&why) => homeless.clone_from(&batch),
                Err(why) => return Err(why),
            }
            break;
        }
        self.save_elsewhere(&homeless.iter().collect::<Vec<_>>()).await?;

        let removals = batch.iter().map(|entry| (entry.key(), None)).collect();
        self.services().catalogue.ledger().store().change_records(removals).await?;
        let mut state = self.state.lock().await;
        state.journal.drain(..batch.len());
        if !batch.is_empty() {
            state.view = None;
        }
        self.note_waiting(&state.journal, None);
        Ok(version)
    }

    /// Returns whether an error means that a chunk is gone, rather than on a machine that is away.
    fn is_lost(&self, why: &TreeError) -> bool {
        let TreeDeps { catalogue, catch_up, locate, .. } = self.services();
        matches!(why, TreeError::Unavailable(_) | TreeError::Read(ReadError::Missing { .. }))
            && catch_up
                .members()
                .iter()
                .all(|member| catalogue.is_excluded(member) || locate.connected().contains(member))
    }

    /// Moves the placeholders whose content may still come to the end of the journal, and returns the number of entries
    /// before them. Finder and Explorer put an empty file first, and that must not become a version.
    async fn hold_placeholders_back(&self, state: &mut VolumeState) -> Result<usize> {
        let (uploads, mut changed_later) = (lock(&self.uploads).clone(), HashSet::new());
        let (mut due, mut held) = (Vec::new(), Vec::new());
        for entry in state.journal.iter().rev() {
            let waits = |path: &Vec<String>| {
                (entry.at.elapsed() < MAX_AGE || uploads.contains(path))
                    && !(1..=path.len()).any(|end| changed_later.contains(&path[..end]))
            };
            if entry.is_placeholder && entry.sequence > state.published && entry.paths().all(waits) {
                held.push(entry.clone());
            } else {
                changed_later.extend(entry.paths().map(Vec::as_slice));
                due.push(entry.clone());
            }
        }
        let count = due.len();
        if held.last().zip(due.first()).is_some_and(|(first, last)| first.sequence < last.sequence) {
            // If a crash leaves both records, the same empty file is put twice.
            let (store, old) =
                (self.services().catalogue.ledger().store(), held.iter().map(|of| (of.key(), None)).collect());
            for entry in held.iter_mut().rev() {
                state.last += 1;
                entry.sequence = state.last;
            }
            store.change_records(held.iter().map(|entry| (entry.key(), Some(entry.encode()))).collect()).await?;
            store.change_records(old).await?;
            state.journal = held.into_iter().chain(due).rev().collect();
        }
        Ok(count)
    }

    /// Publishes the files of writes that no longer fit their name, which was removed or replaced, under a new name.
    async fn save_elsewhere(&self, entries: &[&JournalEntry]) -> Result<()> {
        for entries in entries.chunk_by(|a, b| a.wrapped_key == b.wrapped_key) {
            let mut edits = Vec::new();
            for edit in entries.iter().flat_map(|entry| &entry.edits) {
                if let TreeEdit::Put { path, link, .. } = edit {
                    // Without the directories, no path can be in the way of another.
                    let path = path.last().into_iter().cloned().collect();
                    edits.push(TreeEdit::Put { path, link: *link, taken: WhenTaken::KeepBoth });
                }
            }
            if edits.is_empty() {
                continue;
            }
            let (services, stem) = (self.services(), &self.name[..self.name.floor_char_boundary(200)]);
            let wanted = format!("{stem} unsaved");
            let mut names = std::iter::once(wanted.clone()).chain((2..).map(|number| numbered_name(&wanted, number)));
            let name = names.find(|name| services.catalogue.by_name(name).is_empty()).unwrap_or_default();
            let key = entries[0].wrapped_key.and_then(|wrapped| services.keyring.as_ref()?.current().unwrap(&wrapped));
            match self.deps.tree.create(&name, edits, entries[0].replicas, key.map(|root| root.key)).await {
                Ok(_) => {
                    tracing::warn!("{} changed while files were written to it. They are in \"{name}\".", self.name)
                }
                Err(why) if self.is_lost(&why) => tracing::error!("A file written to {} is lost: {why}", self.name),
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }
}

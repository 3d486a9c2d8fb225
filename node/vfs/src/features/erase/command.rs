//! Implements the `erase` command, which begins an erasure or confirms one that another machine has begun.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    PeerId,
    catalogue::{Publication, Timeline, WriterKind},
};

use super::{
    ContentSurvey, Erasing, LinkErasure,
    find::{PathFinder, TaintedVersion},
    job::Agreement,
    scope::CoveredVersion,
};
use crate::{
    Result,
    error::FsError,
    history::{
        erased_paths::{EntryMark, ErasedPaths, SaltedHash},
        erasure_requests::{ErasureRequest, PathErasure, RequestedFolder, encode},
    },
    names::anchor::origins,
    trees::{CopyWait, TreeEdit, TreePath, join_path},
    writer::{commit::CommandOrigin, receipt::Receipt},
};

/// A note is safe once a second machine has it. The erasure itself waits for the machines that are offline.
const ONE_OTHER_MACHINE: CopyWait = CopyWait { copies: Some(2), local: false, leaves_slow: false };

/// What the user has asked to erase.
#[derive(Clone, Debug)]
pub enum EraseTarget {
    /// The file or subfolder that this reference names.
    Path(String),
    /// Whatever other machines have asked to erase from the folder that this reference names.
    Requested {
        /// The reference to the folder.
        reference: String,
        /// The ids of the erasures that the user has seen. Empty means all.
        only: Vec<String>,
    },
}

/// What `erase` is about to do.
#[derive(Clone, Debug)]
pub struct ErasePlan {
    /// The stored folder.
    pub name: String,
    /// The paths that the file has now or has had, as references. Empty if this machine finds none.
    pub paths: Vec<String>,
    /// The number of versions and snapshots that have one of the paths, including pruned ones in the trash.
    pub versions: u64,
    /// Whether the file is deleted from the current version.
    pub is_current: bool,
    /// The other files that have the same content.
    pub survey: ContentSurvey,
    /// References to the current entries that once had one of the paths, and keep their versions from that time.
    pub survivors: BTreeSet<String>,
    /// This machine's pins that keep the content.
    pub pins: Vec<Publication>,
    /// The machines that have left the network, from whose disks nothing is erased.
    pub departed: Vec<PeerId>,
    /// The machine that has begun the erasure, unless it is new.
    pub begun_by: Option<PeerId>,
    /// The erasures that have already begun, and that the plan agrees to.
    pub requests: Vec<RequestedErasure>,
    /// What decides the share links that each of the plan's erasures revokes.
    pub links: Vec<LinkErasure>,
    line: Timeline,
    path: TreePath,
    erasures: Vec<PathErasure>,
}

/// An erasure that a machine has begun.
#[derive(Clone, Debug)]
pub struct RequestedErasure {
    /// Identifies the erasure.
    pub id: String,
    /// The machine on which it began.
    pub eraser: PeerId,
    /// The paths that it erases, as references.
    pub paths: BTreeSet<String>,
}

fn has_line(folder: &RequestedFolder, line: &Timeline) -> bool {
    line.current().name.as_ref() == Some(&folder.name)
        && line.versions().iter().flat_map(origins).any(|origin| folder.origins.contains(&origin))
}

impl Erasing<'_> {
    /// Works out what erasing `target` means, and changes nothing.
    ///
    /// # Errors
    /// Fails if the reference is not a path in a folder that this machine may change, if a writer with a claim still
    /// supplies the file, or if a version cannot be read.
    #[boxed]
    pub async fn plan_erasure(&self, target: &EraseTarget) -> Result<ErasePlan> {
        let (EraseTarget::Path(reference) | EraseTarget::Requested { reference, .. }) = target;
        let (line, path) = self.find_to_erase(reference).await?;
        let name = line.current().name.clone().ok_or_else(|| FsError::Unnamed(reference.to_owned()))?;
        let mut open = self.history().open_erasures();
        open.retain(|erasure| has_line(&erasure.request.folder, &line));
        if let EraseTarget::Requested { only, .. } = target {
            open.retain(|erasure| only.is_empty() || only.contains(&erasure.listing.label));
        }
        match target {
            EraseTarget::Path(_) if path.is_empty() => return Err(FsError::ErasesWhole(name)),
            EraseTarget::Requested { .. } if path.is_empty() => {}
            _ => open.retain(|erasure| erasure.request.paths.is_named(&path)),
        }
        let mut unconfirmed = open.clone();
        unconfirmed.retain(|erasure| !erasure.reports.get(&self.names().local()).is_some_and(|own| own.is_confirmed()));

        // Confirming must not erase a later file at the same path.
        match target {
            _ if !unconfirmed.is_empty() => self.describe_plan(line, path, unconfirmed).await,
            EraseTarget::Requested { .. } if open.is_empty() => Err(FsError::NothingToConfirm(name)),
            EraseTarget::Requested { .. } => self.describe_plan(line, path, open).await,
            EraseTarget::Path(_) => {
                let trace = self.trace(&line, &path).await?;
                let new = self.draft_erasure(&line, trace.erased_paths()).await;
                let erasures = if self.is_repeated(&line, &new, &open).await? { open } else { vec![new] };
                let mut plan = self.describe_plan(line, path, erasures).await?;
                let successor =
                    trace.survivors.iter().filter(|of| of.former == plan.path).max_by_key(|of| of.versions.end);
                if let Some(successor) = successor
                    && plan.paths.is_empty()
                    && plan.begun_by.is_none()
                {
                    let current = join_path(&name, &successor.current);
                    return Err(FsError::ErasesMoved { former: join_path(&name, &plan.path), current });
                }
                let doubtful = trace.paths.iter().filter(|former| former.is_in_doubt);
                plan.survey.related.extend(doubtful.map(|former| join_path(&name, &former.path)));
                // A file that was copied and then edited looks like one that was moved and then replaced.
                plan.survivors = trace.survivors.iter().map(|of| join_path(&name, &of.current)).collect();
                let unnamed = plan.survivors.iter().filter(|path| !plan.survey.twins.contains(path));
                plan.survey.related.extend(Vec::from_iter(unnamed.cloned()));
                plan.survey.related.extend(self.spared_in_mixed(&plan.erasures[0]).await);
                Ok(plan)
            }
        }
    }

    /// Returns whether the `open` erasures already cover everything that `new` would erase from `line`.
    async fn is_repeated(&self, line: &Timeline, new: &PathErasure, open: &[PathErasure]) -> Result<bool> {
        if open.is_empty() {
            return Ok(false);
        }
        let mut covered = BTreeSet::new();
        for erasure in open {
            covered.extend(self.tainted_by(erasure).await?.iter().map(|version| version.kept.version_key()));
        }
        let is_covered = |of: &TaintedVersion| of.kept != *line.current() && covered.contains(&of.kept.version_key());
        Ok(self.tainted_by(new).await?.iter().all(is_covered))
    }

    /// Returns the timeline and the path that a reference names. The folder may be in the trash.
    async fn find_to_erase(&self, reference: &str) -> Result<(Timeline, TreePath)> {
        self.names().refresh(&[reference.to_owned()]).await;
        // A quorum read does not fetch snapshots and notes.
        self.deps.catalogue.caught_up().await;
        let (version, path) = match self.history().find_past(reference).await {
            Ok((version, path, _)) => (version, path),
            Err(FsError::Read(ReadError::FreshRoot(cid))) => return Err(FsError::Unnamed(cid)),
            Err(why) => {
                let mut parts = reference.split('/').filter(|part| !part.is_empty()).map(str::to_owned);
                let shared = self.names().writable(&self.names().published_form(&parts.next().unwrap_or_default()));
                match shared.timelines().iter().find(|line| line.is_in_trash()) {
                    Some(trashed) if why.is_unused_name() => (trashed.current().clone(), parts.collect()),
                    _ => return Err(why),
                }
            }
        };
        if !self.names().may_change(&version) {
            self.names().check_claim(&version, None)?;
        }
        let name = version.name.clone().ok_or_else(|| FsError::Unnamed(reference.to_owned()))?;
        let volume = self.writer().volume(&name);
        volume.publish_earlier_writes(&mut *volume.publisher.lock().await).await?;
        self.writer().prepare_two_way(&version).await;
        let line = self.names().writable(&name).timeline_of(&version).cloned();
        Ok((line.ok_or(FsError::Changed(name))?, path))
    }

    /// Returns an unpublished erasure of `paths` that covers every version of `line`.
    async fn draft_erasure(&self, line: &Timeline, paths: ErasedPaths) -> PathErasure {
        let catalogue = &self.deps.catalogue;
        let folder = self.names().folder_of(line).await;
        let mut former = self.names().trashed().await;
        former.retain(|old| {
            folder.former.contains(old) || *old != folder.line && old.current().name == line.current().name
        });
        let former = former.iter().map(RequestedFolder::of).collect();
        let mut known = BTreeMap::new();
        for version in line.versions() {
            known.entry(version.publisher.to_string()).or_insert(version.version);
        }
        let mut members = BTreeSet::from([self.names().local()]);
        if self.names().shares_names() {
            members.extend(self.listed_machines().into_iter().filter(|machine| !catalogue.has_departed(machine)));
        }
        let request = ErasureRequest {
            paths,
            contents: BTreeSet::new(),
            folder: RequestedFolder::of(line),
            former,
            deleter: self.names().local().to_string(),
            known,
            members: members.iter().map(PeerId::to_string).collect(),
        };
        let listing = Publication { time_milliseconds: u64::MAX, ..line.current().clone() };
        PathErasure { listing, request, reports: BTreeMap::new() }
    }

    fn listed_machines(&self) -> BTreeSet<PeerId> {
        let mut machines = BTreeSet::from_iter(self.deps.catalogue_sync.members());
        machines.extend(self.deps.locate.connected());
        machines.extend(self.deps.catalogue.member_list().current().entries().map(|(machine, _)| *machine));
        machines
    }

    /// Returns the publications from which `erasure` removes something.
    async fn tainted_by(&self, erasure: &PathErasure) -> Result<Vec<TaintedVersion>> {
        let scope = self.scope_of(erasure).await;
        let mut covered = self.published_in(&scope);
        for name in scope.names() {
            covered.extend(
                self.history().held(Some(name))?.into_iter().filter_map(|held| scope.cover(name, held.publication)),
            );
        }
        let tainted = PathFinder::of(&erasure.request).search(self.features, covered).await;
        tainted.failure.filter(|why| !self.trees().is_lost(why)).map_or(Ok(tainted.found), Err)
    }

    /// Returns references to the entries that have an erased path in a [mixed](CoveredVersion::is_mixed) publication,
    /// but other content. They may be earlier editions of the file, or belong to the unrelated folder.
    async fn spared_in_mixed(&self, erasure: &PathErasure) -> Vec<String> {
        let mut mixed = self.published_in(&self.scope_of(erasure).await);
        mixed.retain(|version| version.is_mixed);
        let unfiltered = mixed.into_iter().map(|version| CoveredVersion { is_mixed: false, ..version }).collect();
        let finder = PathFinder::of(&erasure.request);
        let mut spared = Vec::new();
        for version in finder.search(self.features, unfiltered).await.found {
            let folder = format!("{}/{}", self.names().machine_in_reference(&version.kept.publisher), version.name);
            let others = version.entries.iter().filter(|entry| !finder.has_content_of(entry));
            spared.extend(others.map(|entry| join_path(&folder, &entry.path)));
        }
        spared
    }

    async fn describe_plan(&self, line: Timeline, path: TreePath, mut erasures: Vec<PathErasure>) -> Result<ErasePlan> {
        let is_new = !erasures[0].listing.removed;
        let mut tainted = Vec::new();
        let mut pins = Vec::new();
        let mut requests = Vec::new();
        let mut links = Vec::new();
        for erasure in &mut erasures {
            let found = self.tainted_by(erasure).await?;
            if is_new {
                erasure.request.contents = self.contents_of(&erasure.request.paths, &found).await?;
            }
            let finder = PathFinder::of(&erasure.request);
            let scope = self.scope_of(erasure).await;
            pins.extend(self.pins_with(&finder, &scope, &erasure.request.contents).await?);
            links.push(LinkErasure { paths: erasure.request.paths.clone(), scope });
            if !is_new {
                let paths = found.iter().flat_map(|of| of.entries.iter().map(|entry| join_path(&of.name, &entry.path)));
                let id = erasure.id().to_owned();
                requests.push(RequestedErasure { id, eraser: erasure.listing.publisher, paths: paths.collect() });
            }
            tainted.extend(found);
        }
        // A current file at a former path is not deleted, even if it has the same content.
        if is_new && let Some(current) = tainted.iter_mut().find(|of| line.is_active() && of.kept == *line.current()) {
            current.entries.retain(|entry| erasures[0].request.paths.is_always_erased(&entry.path));
            tainted.retain(|version| !version.entries.is_empty());
        }
        let is_current = is_new && line.is_active() && tainted.iter().any(|version| version.kept == *line.current());
        for version in &tainted {
            let is_head = is_new && line.is_active() && line.heads().any(|head| *head == version.kept);
            // A one-way folder would supply the file again, even as the losing side of a conflict.
            let is_synced = version.kept.writer_kind() == Some(WriterKind::Sync);
            if is_head && (is_synced || version.kept == *line.current()) {
                for entry in &version.entries {
                    self.names().check_removal(&version.kept, &entry.path).await?;
                }
            }
        }

        let entries = || tainted.iter().flat_map(|version| version.entries.iter().map(move |entry| (version, entry)));
        let mut paths =
            Vec::from_iter(entries().map(|(of, entry)| (entry.path != path, join_path(&of.name, &entry.path))));
        let name = line.current().name.clone().unwrap_or_default();
        paths.sort_by_key(|(is_other, path)| (*is_other, !path.starts_with(&name), path.clone()));
        paths.dedup();
        let is_version = |(of, _): &(&TaintedVersion, _)| !of.kept.lineage.trash;
        let numbers = BTreeSet::from_iter(entries().filter(is_version).map(|(_, entry)| entry.number));
        let catalogue = &self.deps.catalogue;
        Ok(ErasePlan {
            name,
            paths: paths.into_iter().map(|(_, path)| path).collect(),
            versions: numbers.len() as u64,
            is_current,
            survey: self.survey(line.current(), &tainted).await?,
            survivors: BTreeSet::new(),
            pins,
            departed: self.listed_machines().into_iter().filter(|machine| catalogue.has_departed(machine)).collect(),
            begun_by: (!is_new).then_some(erasures[0].listing.publisher),
            requests,
            links,
            line,
            path,
            erasures,
        })
    }

    async fn contents_of(&self, paths: &ErasedPaths, tainted: &[TaintedVersion]) -> Result<BTreeSet<SaltedHash>> {
        let mut contents = BTreeSet::new();
        for version in tainted {
            let view = self.names().view_of(&version.kept)?;
            for entry in &version.entries {
                let hash = paths.of_mark(EntryMark::Root(entry.link.cid));
                if !contents.contains(&hash) && view.has_content(&entry.place).await.unwrap_or(true) {
                    contents.insert(hash);
                }
            }
        }
        Ok(contents)
    }

    /// Carries out this machine's part of `plan`. Returns the ids of its erasures, and the receipt for this machine's
    /// last report. Once the request is published, the erasure continues even if this call fails or is cancelled.
    ///
    /// # Errors
    /// Fails if the path cannot be deleted, or a version cannot be revised.
    #[boxed]
    pub async fn erase(&self, plan: &ErasePlan) -> Result<(Vec<String>, Receipt)> {
        let mut listings = Vec::from_iter(plan.erasures.iter().map(|erasure| erasure.listing.clone()));
        if plan.begun_by.is_none() {
            listings = vec![self.request_erasure(plan).await?];
        }
        let mut last = listings[0].clone();
        for listing in &listings {
            self.history().review_erasures();
            last = self.advance(listing, Agreement::Given).await?.unwrap_or(last);
        }
        let receipt = self.writer().confirm(Receipt::of(last), ONE_OTHER_MACHINE).await;
        Ok((listings.into_iter().map(|listing| listing.label).collect(), receipt))
    }

    /// Deletes the path from the current version, and publishes the request. Returns the note that lists it.
    async fn request_erasure(&self, plan: &ErasePlan) -> Result<Publication> {
        let mut request = plan.erasures[0].request.clone();
        request.contents.extend(plan.survey.marks.iter().map(|mark| request.paths.of_mark(*mark)));
        if plan.line.is_active() {
            let deletion = self.delete_erased(plan).await?;
            request.folder.last = deletion.version - 1;
            request.deleter = deletion.publisher.to_string();
        }
        let id = format!("{:016x}", rand::random::<u64>());
        let listing = self.deps.catalogue.request_erasure(plan.line.current(), &id, &encode(&request)).await?;
        // The other machines must learn of the request before they see the revisions.
        self.writer().confirm(Receipt::of(listing.clone()), ONE_OTHER_MACHINE).await;
        Ok(listing)
    }

    /// Returns a head that lacks the path and its conflict copies, after deleting them if necessary.
    async fn delete_erased(&self, plan: &ErasePlan) -> Result<Publication> {
        let mut named = ErasedPaths::new();
        named.insert(&plan.path, ErasedPaths::ALWAYS, &[]);
        let finder = PathFinder::new(&named);
        let search = |head: &Publication| finder.search_one(self.features, CoveredVersion::whole(&plan.name, head));
        let head = self.names().follow(plan.line.current())?;
        let entries = search(&head).await?.entries;
        if entries.is_empty() {
            return Ok(head);
        }
        let removals = entries.into_iter().map(|entry| TreeEdit::Remove { path: entry.path }).collect();
        let origin = CommandOrigin { device: None, is_restore: false };
        let tree = self.names().open_version(head)?;
        let receipt = self.writer().volume(&plan.name).edit(tree, vec![removals], CopyWait::default(), origin).await?;
        receipt.placed.iter().find_map(|placed| placed.clone().err()).map_or(Ok(()), Err)?;
        if !search(&receipt.publication).await?.entries.is_empty() {
            return Err(FsError::Changed(plan.name.clone()));
        }
        Ok(self.writer().confirm(receipt, CopyWait::default()).await.publication)
    }
}

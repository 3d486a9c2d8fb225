//! Carries out this machine's part of each erasure, and reports on it.
//!
//! Every step can be repeated, and all progress is in the machine's published report, so the job resumes after a crash.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use futures::future::BoxFuture;
use p2p_node_cluster::{copies::repair::pins::PinTarget, names::catalogue::LiveChange};
use p2p_node_content::scanner::is_excluded_path;
use p2p_node_util::{
    boxed, lock,
    worker::{NextRound, RoundOutcome, Worker, WorkerPlan, WorstSetback, changed},
};
use p2p_protocol::{
    Cid,
    catalogue::{Publication, Timeline},
};
use tokio::{
    sync::{broadcast, watch},
    time::timeout,
};

use super::{
    BackupErasure, Erasing, LinkErasure,
    find::{PathFinder, TaintedVersion, TaintedVersions},
    scope::{CoveredVersion, ErasureScope},
    trace::entries_below,
};
use crate::{
    Result,
    features::Features,
    history::{
        erased_paths::{EntryMark, SaltedHash},
        erasure_requests::{ErasureReport, ErasureWait, MAX_REVIVED, PathErasure, encode},
        overwrite::OverwriteProgress,
    },
    names::{anchor::origins, notices::FsNotice},
    trees::composed_path,
};

/// Longest pause between rounds while an erasure is open. Nothing signals that a pin or a friend's delay has ended.
const POLL_INTERVAL: Duration = Duration::from_mins(1);

/// How long a round waits for further changes, because revisions arrive in bursts.
const SETTLING_TIME: Duration = Duration::from_millis(500);

/// How long a synced folder's disk may take to spin up and answer. A hung one must not hold up all erasures.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns what this machine's backups still have to do for an erasure.
type BackupLookup = dyn Fn(&BackupErasure) -> Vec<ErasureWait> + Send + Sync;

/// Revokes the share links of an erasure, and returns whether that is saved.
type LinkRevoker = dyn Fn(LinkErasure) -> BoxFuture<'static, bool> + Send + Sync;

#[derive(Default)]
pub(crate) struct ErasureJobs {
    /// The finder of each open erasure, by id. Locked while an erasure advances.
    finders: tokio::sync::Mutex<HashMap<String, PathFinder>>,
    for_backups: Mutex<BTreeMap<String, Arc<BackupErasure>>>,
    backups: OnceLock<Box<BackupLookup>>,
    links: OnceLock<Box<LinkRevoker>>,
}

struct ErasureWorker {
    features: Features,
    /// What may let an erasure advance. `None` while no erasure is open, so that writes cost nothing.
    changes: Option<(broadcast::Receiver<LiveChange>, watch::Receiver<OverwriteProgress>)>,
}

impl Worker for ErasureWorker {
    async fn round(&mut self) -> RoundOutcome {
        let history = self.features.history();
        self.changes = None;
        let mut worst = WorstSetback::default();
        if !history.open_erasures().is_empty() {
            tokio::time::sleep(SETTLING_TIME).await;
            self.features.deps.inspect.wait_for_catalogue().await;
            self.changes = Some((self.features.deps.catalogue.subscribe_live(), self.features.history().overwrites()));
            for erasure in history.open_erasures() {
                worst.note(
                    self.features
                        .erasing()
                        .advance(&erasure.listing, Agreement::Awaited)
                        .await
                        .map_err(|why| self.features.names().setback(why)),
                );
            }
        }
        worst.into_result()?;
        let pause = POLL_INTERVAL.min(Duration::from_secs(history.check_interval()));
        Ok(if self.changes.is_some() { NextRound::After(pause) } else { NextRound::WhenWoken })
    }

    async fn woken(&mut self) {
        let news = self.features.history().erasure_news();
        let Some((versions, overwritten)) = &mut self.changes else { return news.await };
        tokio::select! {
            () = news => {}
            Ok(_) = versions.recv() => {}
            () = changed(overwritten) => {}
        }
    }
}

/// Whether the user of this machine has just confirmed an erasure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Agreement {
    Given,
    Awaited,
}

/// One erasure while it advances.
#[derive(derive_more::Deref)]
struct ErasureStep<'a> {
    #[deref]
    erasing: Erasing<'a>,
    erasure: PathErasure,
    scope: ErasureScope,
    finder: &'a PathFinder,
}

impl Erasing<'_> {
    pub(crate) fn start_erasures(&self) {
        let plan = WorkerPlan { subject: None, ..self.names().worker_plan("erasures", "") };
        self.deps.tasks.drive(plan, ErasureWorker { features: self.features.clone(), changes: None });
    }

    /// Registers the function that says what this machine's backups still have to do. Later calls are ignored.
    pub fn find_backups_with(&self, lookup: impl Fn(&BackupErasure) -> Vec<ErasureWait> + Send + Sync + 'static) {
        let _earlier = self.shared.erasure_jobs.backups.set(Box::new(lookup));
    }

    /// Registers the function that revokes share links, and returns whether that is saved. Later calls are ignored.
    pub fn revoke_links_with(&self, revoke: impl Fn(LinkErasure) -> BoxFuture<'static, bool> + Send + Sync + 'static) {
        let _earlier = self.shared.erasure_jobs.links.set(Box::new(revoke));
        self.history().review_erasures();
    }

    /// Returns the open erasures that this machine has agreed to.
    pub fn erasures_for_backups(&self) -> Vec<Arc<BackupErasure>> {
        lock(&self.shared.erasure_jobs.for_backups).values().cloned().collect()
    }

    /// Advances the open erasures now, and returns once their reports are up to date.
    ///
    /// # Errors
    /// Fails if a version cannot be revised, or the store fails.
    #[boxed]
    pub async fn advance_path_erasures(&self) -> Result<()> {
        for erasure in self.history().open_erasures() {
            self.advance(&erasure.listing, Agreement::Awaited).await?;
        }
        Ok(())
    }

    /// Does what can be done now for the erasure that `listing` lists. Returns this machine's report if it has changed.
    #[boxed]
    pub(super) async fn advance(&self, listing: &Publication, agreement: Agreement) -> Result<Option<Publication>> {
        let jobs = &self.shared.erasure_jobs;
        let mut finders = jobs.finders.lock().await;
        let Some(erasure) = self.history().read_erasure(listing) else { return Ok(None) };
        let finder = finders.entry(listing.label.clone()).or_insert_with(|| PathFinder::of(&erasure.request));
        let scope = self.scope_of(&erasure).await;
        let published = ErasureStep { erasing: *self, erasure, scope, finder }.run(agreement).await;
        if self.history().read_erasure(listing).is_none() {
            finders.remove(&listing.label);
            lock(&jobs.for_backups).remove(&listing.label);
        }
        published
    }
}

impl ErasureStep<'_> {
    fn line(&self) -> Option<&Timeline> {
        self.scope.0[0].line.as_ref()
    }

    async fn run(&mut self, agreement: Agreement) -> Result<Option<Publication>> {
        let is_agreed = agreement == Agreement::Given || self.erasure.listing.publisher == self.names().local();
        let mut report = match self.erasure.reports.get(&self.names().local()) {
            Some(report) => report.clone(),
            None => match self.first_report(is_agreed).await? {
                Some(report) => report,
                None => return Ok(None),
            },
        };
        // The running time goes back if the store's index is rebuilt.
        report.since = report.since.min(self.names().now());
        if !report.is_confirmed() && (is_agreed || self.is_overdue(&report).await) {
            report.waits = [ErasureWait::OwnVersions].into();
            self.names().dismiss_erasure(self.erasure.id()).await?;
        }
        let first = self.publish(&report).await?;
        if !report.is_confirmed() {
            return self.keep_restorable().await.map(|()| first);
        }

        let outcome = self.erase(&mut report).await;
        self.find_waits(&mut report).await?;
        let last = self.publish(&report).await?;
        outcome?;
        if self.history().waits_of(&self.erasure).is_empty() {
            self.tell_of_exceptions().await?;
            return self.publish(&ErasureReport { is_closed: true, ..report }).await;
        }
        Ok(last.or(first))
    }

    /// Fixes which of this machine's versions are covered. Returns `None` until the deletion has arrived, because the
    /// versions that this machine writes until then still have the path.
    async fn first_report(&mut self, is_agreed: bool) -> Result<Option<ErasureReport>> {
        let name = self.erasure.request.folder.name.clone();
        let volume = self.writer().volume(&name);
        let mut publisher = volume.publisher.lock().await;
        let _reported_by_the_journal = volume.publish_earlier_writes(&mut publisher).await;
        self.scope = self.scope_of(&self.erasure).await;
        let request = &self.erasure.request;
        if self.line().is_some_and(|line| line.is_active() && !line.versions().iter().any(|of| request.precedes(of))) {
            return Ok(None);
        }
        if !is_agreed {
            let machine = self.names().machine_name(&self.erasure.listing.publisher);
            self.names().give_notice(FsNotice::Erasing { name, machine, id: self.erasure.id().to_owned() }).await?;
        }
        Ok(Some(ErasureReport {
            last: self.scope.0[0].last_of(Some(&self.names().local())),
            since: self.names().now(),
            waits: [ErasureWait::Confirmation].into(),
            revived: BTreeSet::new(),
            overwrite: 0,
            is_closed: false,
        }))
    }

    /// Returns whether the trash period is over, and this machine would have heard of a lock-out during it.
    async fn is_overdue(&self, report: &ErasureReport) -> bool {
        let due = report.since.saturating_add(self.deps.trash_period.as_secs());
        due <= self.names().now() && self.names().informed_until(&self.erasure.request.folder.name, due).await.is_ok()
    }

    async fn publish(&mut self, report: &ErasureReport) -> Result<Option<Publication>> {
        if self.erasure.reports.insert(self.names().local(), report.clone()).as_ref() == Some(report) {
            return Ok(None);
        }
        Ok(Some(self.deps.catalogue.report_erasure(&self.erasure.listing, &encode(report)).await?))
    }

    async fn search_published(&self) -> TaintedVersions {
        self.finder.search(self.features, self.published_in(&self.scope)).await
    }

    /// Searches the publications that `list` returns for each covered name.
    async fn search_local(&self, list: impl Fn(&str) -> Result<Vec<Publication>>) -> Result<TaintedVersions> {
        let mut covered = Vec::new();
        for name in self.scope.names() {
            covered.extend(list(name)?.into_iter().filter_map(|kept| self.scope.cover(name, kept)));
        }
        Ok(self.finder.search(self.features, covered).await)
    }

    async fn search_held(&self) -> Result<TaintedVersions> {
        self.search_local(|name| {
            Ok(self.history().held(Some(name))?.into_iter().map(|held| held.publication).collect())
        })
        .await
    }

    async fn keep_restorable(&self) -> Result<()> {
        let Some(line) = self.line() else { return Ok(()) };
        let mut tainted = self.search_published().await.found;
        tainted.extend(self.search_local(|name| self.history().revised_originals(name)).await?.found);
        self.keep_until_agreed(&self.erasure, line, &tainted).await
    }

    /// Dismisses the notices that name an erased path, and returns whether there were any. The deletion had arrived by
    /// the running time `since`, so a later loss may concern another file, and its notice stays.
    async fn dismiss_notices(&self, since: u64) -> Result<bool> {
        let paths = &self.erasure.request.paths;
        let is_later = |notice: &FsNotice| matches!(notice, FsNotice::Lost { at, .. } if *at > since);
        let is_erased = |notice: &FsNotice, path: &[String]| !is_later(notice) && !paths.spans_along(path).is_empty();
        let mut has_any = false;
        for folder in &self.scope.0 {
            has_any |= self.names().dismiss_about_paths(&folder.name, is_erased).await?;
        }
        Ok(has_any)
    }

    /// Revises whatever this machine can.
    async fn erase(&self, report: &mut ErasureReport) -> Result<()> {
        let tainted = self.search_published().await.found;
        let revived = self.find_revived(&tainted).await?;
        let mark = |root: &Cid| self.erasure.request.paths.of_mark(EntryMark::Root(*root));
        let untracked = &BTreeSet::from_iter(revived.iter().map(mark)) - &report.revived;
        report.revived.extend(untracked.into_iter().take(MAX_REVIVED.saturating_sub(report.revived.len())));
        self.revise_own(&tainted, &revived).await?;
        if let Some(line) = self.line().filter(|line| line.is_active()) {
            self.act_for_departed(line, &tainted).await?;
        }
        for version in self.search_local(|name| self.history().revised_originals(name)).await?.found {
            self.history().unlist_dropped(&version.name, &version.kept).await?;
            report.overwrite = 0;
        }
        if self.dismiss_notices(report.since).await? {
            report.overwrite = 0;
        }
        let held = self.search_held().await?.found;
        if !held.is_empty() {
            report.overwrite = 0;
        }
        self.revise_held(&held).await
    }

    /// Returns the roots with which the heads have the file, because this machine edited or moved it while the
    /// requesting machine deleted it.
    async fn find_revived(&self, tainted: &[TaintedVersion]) -> Result<HashSet<Cid>> {
        let mut revived = HashSet::new();
        let Some(line) = self.line() else { return Ok(revived) };
        let request = &self.erasure.request;
        let known = request.known.get(&self.names().local().to_string()).copied().unwrap_or(0);
        let is_concurrent = |own: &&Publication| own.is_content() && own.version > known && !request.precedes(own);
        let concurrent = Vec::from_iter(line.by(self.names().local()).filter(is_concurrent));
        if concurrent.is_empty() {
            return Ok(revived);
        }
        let is_new = |root: Cid| !request.contents.contains(&request.paths.of_mark(EntryMark::Root(root)));
        let inside = self.roots_inside(tainted).await?;
        let mut is_edited = false;
        for own in concurrent {
            let erased =
                tainted.iter().find(|version| version.kept == *own).map_or(&[][..], |version| &version.entries);
            is_edited |= erased.iter().any(|entry| is_new(entry.link.cid));
            let mut arrivals = match self.arrivals_in(line, own).await {
                Err(why) if self.trees().is_lost(&why) => continue,
                arrivals => arrivals?,
            };
            arrivals.retain(|(path, _)| erased.iter().all(|entry| !path.starts_with(&entry.path)));
            for (path, root) in arrivals {
                // Empty entries are all alike, so they do not show a move.
                let was_inside = inside.contains(&root) && self.names().view_of(own)?.has_content(&path).await?;
                if was_inside || !is_new(root) {
                    revived.insert(root);
                }
            }
        }
        if !is_edited {
            return Ok(revived);
        }
        for head in line.heads() {
            let whole = CoveredVersion::whole(&request.folder.name, head);
            revived
                .extend(self.finder.search_one(self.features, whole).await?.entries.iter().map(|entry| entry.link.cid));
        }
        Ok(revived)
    }

    /// Returns the roots of the entries inside the erased subfolders. The request has only those of the subfolders.
    async fn roots_inside(&self, tainted: &[TaintedVersion]) -> Result<HashSet<Cid>> {
        let originals = self.search_local(|name| self.history().revised_originals(name)).await?.found;
        let mut roots = HashSet::new();
        for version in tainted.iter().chain(&originals) {
            let nodes = self.trees().nodes(&self.names().open_version(version.kept.clone())?);
            for entry in &version.entries {
                let below = entries_below(&nodes, (Vec::new(), entry.link), |link| roots.contains(&link.cid)).await;
                match below {
                    Ok(below) => roots.extend(below.into_iter().skip(1).map(|(_, link)| link.cid)),
                    Err(why) if self.trees().is_lost(&why) => {}
                    Err(why) => return Err(why),
                }
            }
        }
        Ok(roots)
    }

    /// Sets what `report` still waits for.
    async fn find_waits(&self, report: &mut ErasureReport) -> Result<()> {
        let catalogue = &self.deps.catalogue;
        let request = &self.erasure.request;
        let mut waits = BTreeSet::new();
        let published = self.search_published().await;
        let held = self.search_held().await?;
        waits.extend(published.found.iter().map(|version| match version.kept.publisher {
            machine if machine == self.names().local() => ErasureWait::OwnVersions,
            machine if catalogue.has_departed(&machine) => ErasureWait::DepartedVersions,
            _ => ErasureWait::OtherVersions,
        }));
        waits.extend(held.found.first().map(|_| ErasureWait::OwnVersions));
        waits.extend(published.failure.or(held.failure).map(|_| ErasureWait::Unreadable));
        if !report.revived.is_empty() {
            if self.finder.may_have(self.features, &catalogue.kept_for(&request.folder.name), &report.revived).await {
                waits.insert(ErasureWait::Revived);
            } else {
                report.revived.clear();
            }
        }
        if !self.pins_with(self.finder, &self.scope, &request.contents).await?.is_empty() {
            waits.insert(ErasureWait::Pin);
        }

        if !waits.is_empty() {
            report.overwrite = 0;
        } else if report.overwrite == 0 {
            self.history().ask_for_overwrite().await;
            report.overwrite = self.history().overwrites().borrow().asked;
        }
        let OverwriteProgress { asked, done, .. } = *self.history().overwrites().borrow();
        // Later requests are those of other deletions.
        if waits.is_empty() && done < asked.min(report.overwrite) {
            waits.insert(ErasureWait::Freeing);
        }
        // This is repeated in every round, because a returning machine may bring more links.
        if !self.revoke_links().await {
            waits.insert(ErasureWait::Freeing);
        }
        waits.extend(self.waits_of_backups(report.overwrite));
        // The disk is read once this machine is done, and again only while it has the file, so that it can sleep.
        let was_clean = report.waits.iter().all(|wait| *wait == ErasureWait::AppendOnly);
        if !was_clean && waits.iter().all(|wait| !wait.is_blocking()) && self.may_be_on_disk().await? {
            waits.insert(ErasureWait::OnDisk);
        }
        report.waits = waits;
        Ok(())
    }

    /// Returns whether the synced folder cannot be read, or has the path although the current version lacks it.
    async fn may_be_on_disk(&self) -> Result<bool> {
        let Some(line) = self.line().filter(|line| line.is_active()) else { return Ok(false) };
        let request = &self.erasure.request;
        let is_eraser = self.erasure.listing.publisher == self.names().local();
        for folder in self.names().synced_sources().into_iter().filter(|folder| folder.name == request.folder.name) {
            let paths = request.paths.clone();
            let search = self.deps.blocking.run(move || {
                let mut found = paths.on_disk(&folder.path)?;
                // The user who asks has chosen to keep a file that is excluded on their own machine.
                found.retain(|path| !(is_eraser && is_excluded_path(&folder.path, &folder.exclude, path)));
                std::io::Result::Ok(found)
            });
            let Ok(Ok(Ok(found))) = timeout(DISK_TIMEOUT, search).await else { return Ok(true) };
            for path in found {
                if self.names().view_of(line.current())?.link(&composed_path(&path)).await?.is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns whether the saved share links no longer have the erased paths.
    async fn revoke_links(&self) -> bool {
        let Some(revoke) = self.shared.erasure_jobs.links.get() else { return false };
        revoke(LinkErasure { paths: self.erasure.request.paths.clone(), scope: self.scope.clone() }).await
    }

    fn waits_of_backups(&self, pass: u64) -> Vec<ErasureWait> {
        let shared = self.names().writable(&self.scope.0[0].name);
        let others = shared.active().filter(|line| Some(*line) != self.line());
        let erasure = Arc::new(BackupErasure {
            id: self.erasure.id().to_owned(),
            pass,
            paths: self.erasure.request.paths.clone(),
            time_milliseconds: self.erasure.listing.time_milliseconds,
            contents: self.erasure.request.contents.clone(),
            scope: self.scope.clone(),
            namesakes: others.flat_map(Timeline::versions).flat_map(origins).collect(),
        });
        let jobs = &self.shared.erasure_jobs;
        lock(&jobs.for_backups).insert(erasure.id.clone(), erasure.clone());
        jobs.backups.get().map_or_else(|| vec![ErasureWait::Backup], |lookup| lookup(&erasure))
    }

    /// Tells the user where the file may remain: on the machine that asked or, if that is locked out, on each machine.
    async fn tell_of_exceptions(&self) -> Result<()> {
        let catalogue = &self.deps.catalogue;
        let mut places = Vec::new();
        for machine in self.erasure.machines() {
            let name = self.names().machine_name(&machine);
            for wait in self.erasure.waits_of(&machine) {
                places.push(match wait {
                    ErasureWait::AppendOnly => format!("in an append-only backup of {name}"),
                    ErasureWait::OnDisk => {
                        format!("in the synced folder on {name}, which excludes it or is not syncing")
                    }
                    _ if catalogue.has_departed(&machine) => format!("on {name}, which has left the network"),
                    ErasureWait::Confirmation => format!("on {name}, which had not agreed before the lock-out"),
                    _ => continue,
                });
            }
        }
        places.dedup();
        let eraser = self.erasure.listing.publisher;
        if !places.is_empty() && (eraser == self.names().local() || catalogue.is_excluded(&eraser)) {
            let name = self.erasure.request.folder.name.clone();
            self.names().give_notice(FsNotice::NotErased { name, places: places.join(" and ") }).await?;
        }
        Ok(())
    }
}

impl Erasing<'_> {
    /// Returns this machine's pins of fixed content that have an erased path, or may have one of the `roots`.
    pub(super) async fn pins_with(
        &self,
        finder: &PathFinder,
        scope: &ErasureScope,
        roots: &BTreeSet<SaltedHash>,
    ) -> Result<Vec<Publication>> {
        let mut pins = Vec::new();
        for pin in self.deps.repair.pinned()? {
            let PinTarget::Root(pinned) = pin else { continue };
            // A pinned version that was pruned since may have content that no version had at the time of the request.
            let covered = pinned.name.as_ref().and_then(|name| scope.cover(name, (*pinned).clone()));
            if !finder.search(self.features, Vec::from_iter(covered)).await.found.is_empty()
                || finder.may_have(self.features, std::slice::from_ref(&pinned), roots).await
            {
                pins.push(*pinned);
            }
        }
        Ok(pins)
    }
}

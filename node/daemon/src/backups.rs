//! Implements the `backup` commands, which manage restic repositories outside the network, and builds their reports.

use std::{path::PathBuf, sync::Arc, time::Duration};

use p2p_node_backup::{
    BackupError, BackupRestoreOptions, BackupService, BackupTarget, CheckOutcome, NewBackup, PruneMode, PruneOutcome,
    RestoralKind, RestoredName,
};
use p2p_node_platform::shell::command;
use p2p_node_util::{boxed, plain_text::composed, progress::JobProgress};
use p2p_node_vfs::{GapKind, SaveGap};
use p2p_protocol::site::Site;
use serde::{Deserialize, Serialize};
use tokio::sync::watch::Sender;

use crate::{
    error::{Error, Result},
    health::{Monitor, backup_lines, known_gaps, with_labels},
    node::{LocalNode, Services},
    report::{
        BackupAccess, BackupLine, BackupPruneReport, BackupRestoreLine, BackupRunReport, BackupVerifyReport, rfc3339,
    },
};

/// The location and credentials of a backup repository, as entered by the user.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("BackupLocation {{ .. }}")]
pub struct BackupLocation {
    /// A directory, `rest:URL` or `rclone:REMOTE`.
    pub target: String,
    /// The directory against which a relative `target` is resolved.
    pub directory: PathBuf,
    /// The user name and password for a server whose URL does not include them.
    pub login: Option<(String, String)>,
    /// The repository's password.
    pub password: Option<String>,
    /// Trusted certificates in PEM format. The server's certificate must be one of them, or be signed by one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<String>,
}

impl BackupLocation {
    fn parse(&self) -> Result<BackupTarget> {
        let target = BackupTarget::parse(&self.target, &self.directory)?;
        Ok(self.login.iter().fold(target, |target, (user, password)| target.with_login(user, password)))
    }
}

/// The options of `backup add`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupChoices {
    /// The time between two runs.
    pub every: Option<Duration>,
    /// How long the backup may go without a complete run before it is reported as behind.
    pub warn_after: Option<Duration>,
    /// The stored names to back up. An empty list selects everything.
    pub only: Vec<String>,
    /// Where the target is, if not at this machine's site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Site>,
}

/// A handle for running the `backup` commands on a node.
#[derive(Clone, Copy, Debug)]
pub struct NodeBackups<'a> {
    pub(crate) node: &'a LocalNode,
    pub(crate) service: &'a BackupService,
}

impl NodeBackups<'_> {
    /// Returns the backups of all machines, starting with this machine's. Causes no network traffic.
    pub fn list(&self) -> Vec<BackupLine> {
        backup_lines(self.node)
    }

    /// Creates a repository or takes over an existing one, and starts backing up to it.
    #[boxed]
    pub async fn add(&self, name: String, location: BackupLocation, choices: BackupChoices) -> Result<BackupAccess> {
        let target = location.parse()?;
        let shown = target.to_string();
        let BackupChoices { every, warn_after, only, site } = choices;
        let only = as_names(&only);
        for name in &only {
            if self.node.fs().current_named(name).await.is_none() {
                return Err(Error::not_found(format!("No stored file or folder is called {name}"))
                    .hint("`p2p-node ls` lists them"));
            }
        }
        let new = NewBackup {
            name,
            target,
            certificates: location.certificates,
            password: location.password.map(Into::into),
            every,
            warn_after,
            only,
            site,
        };
        let added = self.service.add(new).await?;
        Ok(BackupAccess {
            name: added.name,
            target: shown,
            password: added.password.map(|password| password.to_string()),
            created: added.is_new,
            shares_disk: added.shares_disk,
            every: added.every.as_secs(),
            only: added.only,
        })
    }

    /// Brings a backup up to date. The run goes on if the future is dropped.
    #[boxed]
    pub async fn run(&self, name: &str, progress: &Sender<JobProgress>) -> Result<BackupRunReport> {
        let name = &self.own(name)?.name;
        self.node.fs().check_joined().await?;
        let folders = self.node.status().scan_folders(|_| true).await;
        let mut unsaved = known_gaps(self.node.fs(), &folders, None);
        let outcome = self.service.run(name, progress).await?;
        // Read the selection after the run, because only a run detects that a selected folder was renamed.
        let standing = self.service.standings().into_iter().find(|standing| standing.name == *name);
        let only = standing.map(|standing| standing.only).unwrap_or_default();
        unsaved.retain(|gap| is_missed(gap) && (only.is_empty() || only.contains(&gap.name)));
        let mut warnings = Vec::from_iter(
            unsaved.iter().map(|gap| format!("the backup may lack the last changes in {}: {}", gap.name, gap.reason)),
        );
        warnings.extend(vanished_warning(&outcome.vanished));
        warnings.extend(outcome.forked.iter().map(|(name, time)| {
            format!(
                "the backup has changes to {name} that never reached this machine: restore them with --at {}",
                snapshot_date(*time)
            )
        }));
        let backup = self.own(name)?;
        Ok(BackupRunReport {
            is_disk: backup.target.as_ref().is_some_and(|target| std::path::Path::new(target).is_absolute()),
            backup,
            snapshots: outcome.snapshots,
            unchanged: outcome.unchanged,
            read_files: outcome.read_files,
            read_bytes: outcome.read_bytes,
            added_bytes: outcome.added_bytes,
            lacking: outcome.lacking_paths,
            unsaved: unsaved.into_iter().map(|gap| gap.name).collect(),
            warnings,
        })
    }

    /// Reads a whole backup back from its target, and fails if any of it is missing or damaged.
    #[boxed]
    pub async fn verify(&self, name: &str, progress: &Sender<JobProgress>) -> Result<BackupVerifyReport> {
        let name = self.own(name)?.name;
        let verified = self.service.verify(&name, progress).await.map_err(|why| advise(why, &name));
        let CheckOutcome { snapshots, bytes, compared_files, vanished } = verified?;
        let warnings = Vec::from_iter(vanished_warning(&vanished));
        Ok(BackupVerifyReport { name, snapshots, bytes, compared_files, warnings })
    }

    /// Frees the space used by old snapshots and by names that are no longer stored. With `dry_run`, only reports what
    /// would be deleted.
    #[boxed]
    pub async fn prune(&self, name: &str, dry_run: bool) -> Result<BackupPruneReport> {
        let name = self.own(name)?.name;
        let mode = if dry_run { PruneMode::DryRun } else { PruneMode::Remove };
        let PruneOutcome { snapshots, names, kept, awaited, lost, freed_bytes } =
            self.service.prune(&name, mode).await.map_err(|why| advise(why, &name))?;
        let awaited = with_labels(self.node, &awaited);
        Ok(BackupPruneReport { name, snapshots, names, kept, awaited, lost, freed_bytes, dry_run })
    }

    /// Stops updating a backup. The repository on its target is not changed.
    #[boxed]
    pub async fn remove(&self, name: &str) -> Result<BackupAccess> {
        let BackupLine { name, target, .. } = self.own(name)?;
        let password = self.service.remove(&name).await?.map(|password| password.to_string());
        Ok(BackupAccess { name, target: target.unwrap_or_default(), password, ..BackupAccess::default() })
    }

    /// Restores the names in a repository into this network, as they were at the time `at` (Unix seconds).
    #[boxed]
    pub async fn restore(
        &self,
        location: BackupLocation,
        at: Option<i64>,
        only: Vec<String>,
        progress: Sender<JobProgress>,
    ) -> Result<Vec<BackupRestoreLine>> {
        let target = location.parse()?;
        let password = location.password.ok_or_else(|| BackupError::NeedsPassword(target.to_string()))?.into();
        let only = as_names(&only);
        let options = BackupRestoreOptions { target, certificates: location.certificates, password, at, only };
        let restored = self.service.restore(options, progress).await?;
        Ok(restored.into_iter().map(restore_line).collect())
    }

    /// Returns the backup `name` if this machine writes it. If another machine writes it, the error names that machine.
    fn own(&self, name: &str) -> Result<BackupLine> {
        match self.list().into_iter().find(|line| line.name == composed(name.trim())) {
            Some(line) if line.peer_id == self.node.fs().local().to_string() => Ok(line),
            Some(BackupLine { label, .. }) => Err(Error::refused(format!("The backup {name} is written by {label}"))
                .hint(format!("run the command on {label}, the only machine that has the backup's password"))),
            None => Err(BackupError::Unknown(name.to_owned()).into()),
        }
    }
}

/// Returns whether a backup run would miss the unsaved changes in `gap`. A run publishes the journal first and then
/// reads this machine's versions, so it does include journalled and unacknowledged changes.
fn is_missed(gap: &SaveGap) -> bool {
    match gap.kind {
        GapKind::Changed | GapKind::Sending | GapKind::Blocked | GapKind::StuckJournal => true,
        GapKind::Journal | GapKind::Unacknowledged => false,
    }
}

/// Builds the [`BackupDeps::unsaved`](p2p_node_backup::BackupDeps::unsaved) callback, which lists the names whose
/// changes a run would miss, each with the time since which it has been unsaved.
pub(crate) fn unsaved_dates(
    services: &Services,
    monitor: Arc<Monitor>,
) -> Box<dyn Fn() -> Vec<(String, u64)> + Send + Sync> {
    let fs = services.fs.clone();
    let sync = services.sync.clone();
    Box::new(move || {
        let dates = monitor.dates().folders;
        let dated = |gap: SaveGap| {
            // The monitor records within seconds when a folder fell behind, and keeps that time across restarts.
            let since = dates.get(&gap.name).copied().unwrap_or_else(|| monitor.now());
            (gap.name, since)
        };
        known_gaps(&fs, &sync.list(), None).into_iter().filter(is_missed).map(dated).collect()
    })
}

/// Converts `why` into a user-facing error, with a hint on what to run on the machine that writes the backup `name`.
fn advise(why: BackupError, name: &str) -> Error {
    let [run, prune, verify] = ["backup run {}", "backup prune {}", "backup verify {}"].map(|it| command(it, &[name]));
    let hint = match why {
        BackupError::Damaged(_) | BackupError::BadFile { .. } => {
            format!("run `{run}` to store the lost data again, then `{verify}`")
        }
        BackupError::Unmendable(_) => {
            format!("run `{prune}` to discard the damaged data and keep the rest, then `{verify}`")
        }
        BackupError::PasswordChanged(_) => {
            format!("set the new password with `{}`", command("backup add {} TARGET --password-file FILE", &[name]))
        }
        _ => return why.into(),
    };
    Error::from(why).hint(hint)
}

fn vanished_warning(spares: &[PathBuf]) -> Option<String> {
    let directory = spares.first()?.parent()?.display();
    Some(format!(
        "{} of the backup's snapshots went missing. Unless restic removed them, copy the files in {directory} into \
         the backup's `snapshots` folder. `p2p-node backup prune` discards them permanently",
        spares.len()
    ))
}

/// Strips trailing slashes, because users may copy names from `ls`, which prints a slash after each folder.
fn as_names(typed: &[String]) -> Vec<String> {
    typed.iter().map(|name| name.trim_end_matches('/').to_owned()).collect()
}

fn snapshot_date(unix_seconds: i64) -> String {
    rfc3339(u64::try_from(unix_seconds).unwrap_or(0).saturating_mul(1000))
}

fn restore_line(RestoredName { name, time, namesakes, outcome }: RestoredName) -> BackupRestoreLine {
    let namesakes = namesakes.into_iter().map(snapshot_date).collect();
    let line = BackupRestoreLine { name, time: snapshot_date(time), namesakes, ..BackupRestoreLine::default() };
    match outcome {
        Ok(done) => {
            let cid = Some(done.root.to_string());
            let line =
                BackupRestoreLine { cid, size: done.size, complete: done.is_complete, lacking: done.lacking, ..line };
            match done.kind {
                RestoralKind::Published => line,
                RestoralKind::Found => BackupRestoreLine { existed: true, ..line },
                RestoralKind::Repaired => BackupRestoreLine { existed: true, mended: true, ..line },
                RestoralKind::Beside(other) => BackupRestoreLine { restored_as: Some(other), ..line },
                RestoralKind::Ahead(other) => BackupRestoreLine { restored_as: Some(other), ahead: true, ..line },
                RestoralKind::LacksRecords => {
                    BackupRestoreLine { existed: true, still_lost: true, has_all_files: true, ..line }
                }
                RestoralKind::StillLost { aside, unread } => {
                    BackupRestoreLine { existed: true, still_lost: true, restored_as: aside, unread, ..line }
                }
            }
        }
        Err(why) => BackupRestoreLine { problem: Some(Error::from(why).to_string()), ..line },
    }
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        let message = error.to_string();
        match error {
            BackupError::Fs(why) => why.into(),
            BackupError::BadName(_) => Self::usage(message),
            BackupError::BadTarget(_) => Self::usage(message).hint("use a directory, rest:URL or rclone:REMOTE:PATH"),
            BackupError::NoRemote(_) => Self::usage(message).hint(
                "use rclone:REMOTE:PATH, with two colons; if a backup already has this target, run `p2p-node backup \
                 rm` first",
            ),
            BackupError::TargetInside { .. } => Self::refused(message).hint("choose a separate disk or server"),
            BackupError::Unknown(_) => Self::not_found(message).hint("`p2p-node backup` lists the backups"),
            BackupError::Exists { .. } => {
                Self::refused(message).hint("choose another name and target, or run `p2p-node backup rm` first")
            }
            BackupError::TooMany(_) => Self::refused(message).hint("run `p2p-node backup rm` for one of them"),
            BackupError::NotPluggedIn(_) => Self::not_found(message).hint("plug the disk in and mount it there"),
            BackupError::NoRepository(_) | BackupError::NoSnapshot(_) => Self::not_found(message),
            BackupError::NotEmpty(_) => Self::refused(message).hint("use a new or empty directory"),
            BackupError::NeedsPassword(_) => Self::usage(message).hint("pass the password with --password-file"),
            BackupError::WrongPassword(_) | BackupError::AppendOnly(_) => Self::refused(message),
            BackupError::Refused { target, .. } if !std::path::Path::new(&target).is_absolute() => {
                Self::refused(message).hint("check the login and its write permission")
            }
            BackupError::Refused { .. } => Self::refused(message).hint(
                "check that the daemon's user may write there; the packaged service needs \
                 ReadWritePaths= outside /media and /mnt",
            ),
            BackupError::Full { .. } => {
                Self::refused(message).hint("free some space on the target, or run `p2p-node backup prune`")
            }
            BackupError::FullForPrune(_) => {
                Self::refused(message).hint("move other files off it, or raise its quota; then try again")
            }
            BackupError::NoRclone(_) => Self::failed(message).hint("install rclone on the daemon's machine"),
            BackupError::Locked { .. } | BackupError::StaleLock { .. } => {
                Self::failed(message).hint("try again later, or run `restic unlock` if that process has exited")
            }
            BackupError::NameInUse(_) => Self::refused(message).hint(
                "it is intact and was not changed. To restore the backup's files too, rename it with `p2p-node mv` \
                 and restore again",
            ),
            BackupError::Untrusted { .. } => {
                Self::failed(message).hint("if you trust the server, pass its current certificate with --cacert")
            }
            BackupError::NewerHere(_) => {
                Self::refused(message).hint("use --at to restore the older files under a separate name")
            }
            BackupError::Redirected { .. } => {
                Self::refused(message).hint("use the repository's address on that server")
            }
            BackupError::UnreadableLock(_) => {
                Self::failed(message).hint("try again in half an hour, or delete that file")
            }
            BackupError::BadFile { .. } => Self::failed(message).hint("try again"),
            BackupError::Damaged(_)
            | BackupError::Unmendable(_)
            | BackupError::PasswordChanged(_)
            | BackupError::NoConfig(_)
            | BackupError::OtherRepository(_)
            | BackupError::Unreachable { .. }
            | BackupError::LockLost
            | BackupError::Record { .. }
            | BackupError::Stopped
            | BackupError::Internal(_) => Self::failed(message),
        }
    }
}

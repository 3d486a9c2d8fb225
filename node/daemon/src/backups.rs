//! Implements the `backup` commands, which manage restic repositories outside the network, and builds their reports.

mod errors;

use std::{path::PathBuf, time::Duration};

use p2p_node_backup::{
    BackupError, BackupRestoreOptions, BackupService, BackupTarget, CheckOutcome, FriendOptions, LinkOptions,
    NewBackup, PruneMode, PruneOutcome, RepositorySecrets, RestoralKind, RestoredName,
};
use p2p_node_util::{boxed, plain_text::composed, progress::JobProgress};
use p2p_protocol::{admission::RecoveryCode, site::Site};
use serde::{Deserialize, Serialize};
use tokio::sync::watch::Sender;

use self::errors::{advise, advise_if_vanished};
use crate::{
    error::{Error, Result},
    health::{backup_lines, is_missed, known_gaps, with_labels},
    node::LocalNode,
    report::{
        BackupAccess, BackupLine, BackupPruneReport, BackupRestoreLine, BackupRunReport, BackupVerifyReport, rfc3339,
    },
};

/// The location and credentials of a backup repository, as entered by the user.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("BackupLocation {{ .. }}")]
pub struct BackupLocation {
    /// A friend's code, a directory, `rest:URL` or `rclone:REMOTE`.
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
    /// Recovery codes from which the repository's password is derived.
    #[serde(default)]
    pub recovery: Vec<String>,
    /// The network options, if the target is a friend.
    #[serde(default)]
    pub link: LinkOptions,
}

impl BackupLocation {
    /// Returns the target for a pasted friend's code.
    ///
    /// # Errors
    /// Fails if the text is no such code. As a target, it would be taken for a directory.
    pub fn friend_code(pasted: &str) -> Result<String> {
        match BackupTarget::parse(pasted, "/".as_ref())? {
            (_, Some(_)) => Ok(pasted.to_owned()),
            (_, None) => Err(Error::usage("This is not a friend's code")
                .hint("your friend gets one under Machines, Offer space to a friend")),
        }
    }

    fn parse(&self) -> Result<(BackupTarget, FriendOptions)> {
        let (target, code) = BackupTarget::parse(&self.target, &self.directory)?;
        let target = self.login.iter().fold(target, |target, (user, password)| target.with_login(user, password));
        Ok((target, FriendOptions { code, link: self.link.clone() }))
    }

    fn secrets(&self) -> Result<RepositorySecrets> {
        let codes = self.recovery.iter().map(|text| RecoveryCode::parse(text)).collect::<Result<_, _>>();
        let codes = codes.map_err(|why| Error::usage(format!("The recovery code cannot be used: {why}")))?;
        Ok(RepositorySecrets { password: self.password.clone().map(Into::into), codes })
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
        let (target, friend) = location.parse()?;
        let shown = target.to_string();
        let BackupChoices { every, warn_after, only, site } = choices;
        let only = as_names(&only);
        for name in &only {
            if self.node.fs().names().current_named(name).await.is_none() {
                return Err(Error::not_found(format!("No stored file or folder is called {name}"))
                    .hint("`p2p-node ls` lists them"));
            }
        }
        let new = NewBackup {
            name: name.clone(),
            target,
            friend,
            secrets: location.secrets()?,
            certificates: location.certificates,
            every,
            warn_after,
            only,
            site,
        };
        let added = self.service.add(new).await.map_err(|why| advise_if_vanished(why, &name))?;
        let recovery_file = if added.has_recovery_code { self.node.status().recovery_file() } else { None };
        Ok(BackupAccess {
            recoverable: added.has_recovery_code,
            recovery_file,
            at_friend: added.is_at_friend,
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
        self.node.fs().names().check_joined().await?;
        let folders = self.node.status().scan_folders(|_| true).await;
        let mut unsaved = known_gaps(self.node.fs(), &folders, None);
        let outcome = self.service.run(name, progress).await.map_err(|why| advise_if_vanished(why, name))?;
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
        let PruneOutcome { snapshots, names, kept, awaited, lost, freed_bytes, is_delayed } =
            self.service.prune(&name, mode).await.map_err(|why| advise(why, &name))?;
        let awaited = with_labels(self.node, &awaited);
        Ok(BackupPruneReport { name, snapshots, names, kept, awaited, lost, freed_bytes, delayed: is_delayed, dry_run })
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
        let (target, friend) = location.parse()?;
        let secrets = location.secrets()?;
        if secrets.password.is_none() && secrets.codes.is_empty() {
            return Err(BackupError::NeedsPassword(target.to_string()).into());
        }
        let only = as_names(&only);
        let options = BackupRestoreOptions { target, certificates: location.certificates, secrets, at, only };
        let restored = self.service.restore(options, &friend, progress).await?;
        Ok(restored.into_iter().map(restore_line).collect())
    }

    /// Returns the service, for tests that play an intruder.
    #[cfg(feature = "simulated")]
    pub fn service(&self) -> &BackupService {
        self.service
    }

    /// Returns the backup `name` if this machine writes it. If another machine writes it, the error names that machine.
    fn own(&self, name: &str) -> Result<BackupLine> {
        match self.list().into_iter().find(|line| line.name == composed(name.trim())) {
            Some(line) if line.peer_id == self.node.fs().names().local().to_string() => Ok(line),
            Some(BackupLine { label, .. }) => Err(Error::refused(format!("The backup {name} is written by {label}"))
                .hint(format!("run the command on {label}, the only machine that has the backup's password"))),
            None => Err(BackupError::Unknown(name.to_owned()).into()),
        }
    }
}

fn vanished_warning(spares: &[PathBuf]) -> Option<String> {
    let directory = spares.first()?.parent()?.display();
    Some(format!(
        "{} of the backup's snapshots went missing. Unless a friend's rewind or restic removed them, copy the files \
         in {directory} into the backup's `snapshots` folder. `p2p-node backup prune` discards them permanently",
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

//! `backup [add|run|verify|prune|rm|restore]`: manages backups outside the network.

mod location;
pub(super) mod words;

use std::time::Duration;

use clap::{Args, Subcommand};
use p2p_node_api::{
    client::ApiClient,
    commands::{
        ApiCommand,
        backup::{
            BackupAddRequest, BackupListRequest, BackupPruneRequest, BackupRestoreRequest, BackupRmRequest,
            BackupRunRequest, BackupVerifyRequest,
        },
    },
};
use p2p_node_daemon::{
    backups::BackupChoices,
    error::{Error, Kind},
    report::{BackupRestoreLine, BackupState},
    settings::{parse_site, units::parse_period},
};
use p2p_protocol::site::Site;
use serde::{Serialize, de::DeserializeOwned};

use self::location::BackupLocationArgs;
use super::{
    output::{self, CliFailure, Printer, fail_after_result},
    progress::ProgressMeter,
    question, text, typed,
};

/// Arguments of `backup`.
#[derive(Args, Clone, Debug)]
pub struct BackupArgs {
    /// Without one, the backups of all machines are listed.
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
}

/// The commands of `backup`.
#[derive(Subcommand, Clone, Debug)]
pub enum BackupCommand {
    /// Set up an encrypted backup of everything to a friend, a disk or a server; repeat to change its options
    Add {
        /// Name of the backup
        name: String,
        /// Where it goes.
        #[command(flatten)]
        location: BackupLocationArgs,
        /// Interval between runs [default: 1h]
        #[arg(long, value_name = "DURATION", value_parser = parse_period)]
        every: Option<Duration>,
        /// Raise an alert after this long without a complete run [default: 3d, or twice --every]
        #[arg(long, value_name = "DURATION", value_parser = parse_period)]
        warn_after: Option<Duration>,
        /// Back up only this stored folder; may be repeated
        #[arg(long, value_name = "NAME")]
        only: Vec<String>,
        /// Where the disk or server is, such as office [default: at this machine's site; a friend is its own]
        #[arg(long, value_name = "NAME", value_parser = parse_site)]
        site: Option<Site>,
    },
    /// Bring a backup up to date now, and wait until it finishes
    Run {
        /// Name of the backup
        name: String,
    },
    /// Read a whole backup and check it for damage
    Verify {
        /// Name of the backup
        name: String,
    },
    /// Delete old snapshots, those of removed folders, and references to lost data
    Prune {
        /// Name of the backup
        name: String,
        /// Print what would be deleted, and change nothing
        #[arg(short = 'n', long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Stop writing a backup; nothing in it is deleted
    #[command(alias = "remove")]
    Rm {
        /// Name of the backup
        name: String,
    },
    /// Restore lost files and folders from a backup; repeat to resume after an interruption
    Restore {
        /// Where it is.
        #[command(flatten)]
        location: BackupLocationArgs,
        /// Restore the folders as they were on this date, such as 2026-05-03 or yesterday
        #[arg(long, value_name = "DATE")]
        at: Option<String>,
        /// Restore only this stored folder; may be repeated
        #[arg(long, value_name = "NAME")]
        only: Vec<String>,
    },
}

impl BackupCommand {
    /// Returns the verb that describes this command if only root and the daemon's own user may run it, and `None` if
    /// members of the daemon's group may run it too.
    fn owners_verb(&self) -> Option<&'static str> {
        match self {
            Self::Add { .. } => Some("add"),
            Self::Prune { .. } => Some("prune"),
            Self::Rm { .. } => Some("remove"),
            Self::Restore { .. } => Some("restore"),
            Self::Run { .. } | Self::Verify { .. } => None,
        }
    }
}

struct BackupClient<'a> {
    client: &'a ApiClient,
    output: &'a mut Printer,
}

/// Fails unless the caller is root or the daemon's own user. The daemon would refuse too, but its error names neither
/// the `action` nor the remedy.
pub(super) async fn require_owner(client: &ApiClient, action: &str) -> Result<(), Error> {
    if client.is_remote().await? && !p2p_node_platform::is_superuser() {
        let refusal = Error::refused(format!("Only root and the daemon's own user can {action}"));
        return Err(refusal.hint("run this command with sudo"));
    }
    Ok(())
}

pub(super) async fn run(args: BackupArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if let Some(verb) = args.command.as_ref().and_then(BackupCommand::owners_verb) {
        require_owner(client, &format!("{verb} a backup")).await?;
    }
    let mut backups = BackupClient { client, output };
    match args.command {
        None => backups.list().await,
        Some(BackupCommand::Add { name, location, every, warn_after, only, site }) => {
            let choices = BackupChoices { every, warn_after, only, site };
            let added = backups.call(&BackupAddRequest { name, location: location.read()?, choices }, "").await?;
            if added.shares_disk {
                output::warn("the backup is on the same disk as the data directory. Is the backup disk mounted?");
            }
            if let Some(file) = &added.recovery_file {
                output::warn(&format!(
                    "the recovery code is still in {}, where a fire would destroy it. Keep it off-site, and delete the file",
                    text::escape(file)
                ));
            }
            backups.print(&added, words::added)
        }
        Some(BackupCommand::Run { name }) => backups.run(name).await,
        Some(BackupCommand::Verify { name }) => {
            let verified = backups.call(&BackupVerifyRequest { name: name.clone() }, &name).await?;
            output::warn_all(&verified.warnings);
            backups.print(&verified, words::verified)
        }
        Some(BackupCommand::Prune { name, dry_run, yes }) => {
            if !dry_run && !yes && !backups.output.is_json() && question::is_possible() {
                let preview = backups.call(&BackupPruneRequest { name: name.clone(), dry_run: true }, &name).await?;
                if preview.snapshots > 0 || !preview.lost.is_empty() {
                    question::confirm(&words::pruned(&preview).join(" ")).await?;
                }
            }
            let pruned = backups.call(&BackupPruneRequest { name: name.clone(), dry_run }, &name).await?;
            backups.print(&pruned, words::pruned)
        }
        Some(BackupCommand::Rm { name }) => {
            let removed = backups.call(&BackupRmRequest { name }, "").await?;
            backups.print(&removed, words::removed)
        }
        Some(BackupCommand::Restore { location, at, only }) => {
            let at = at.as_deref().map(typed::moment).transpose()?.map(|at| at.last_millisecond().div_euclid(1000));
            backups.restore(&BackupRestoreRequest { location: location.read()?, at, only }).await
        }
    }
}

impl BackupClient<'_> {
    /// Returns the one result of a request, and shows its progress.
    async fn call<V: ApiCommand<Answer: DeserializeOwned>>(&self, request: &V, name: &str) -> Result<V::Answer, Error> {
        let answer = self.client.call(request).await?;
        ProgressMeter::new("backup", name, self.output).follow(answer).await
    }

    /// Returns all results of a request, and shows its progress.
    async fn call_for_all<V: ApiCommand<Answer: DeserializeOwned>>(
        &self,
        request: &V,
    ) -> Result<Vec<V::Answer>, Error> {
        let answer = self.client.call(request).await?;
        let meter = ProgressMeter::new("backup", "restore", self.output);
        let results = output::all_results(answer, |now| meter.show(now)).await;
        meter.finish();
        results
    }

    fn print<T: Serialize>(&mut self, result: &T, describe: fn(&T) -> Vec<String>) -> Result<(), CliFailure> {
        if self.output.is_json() {
            return self.output.json(result);
        }
        describe(result).iter().try_for_each(|line| self.output.line(&text::escape(line)))
    }

    /// Fails with an error whose details have already been printed to standard output.
    fn fail(&mut self, failure: &Error) -> Result<(), CliFailure> {
        self.output.flush()?;
        fail_after_result(failure)
    }

    async fn list(&mut self) -> Result<(), CliFailure> {
        let lines = self.call_for_all(&BackupListRequest {}).await?;
        if lines.is_empty() {
            self.output.note_for_people(
                "there is no backup outside the network. Create one with `p2p-node backup add NAME TARGET`",
            );
        }
        lines.iter().try_for_each(|line| self.print(line, |line| vec![words::standing(line)]))
    }

    async fn run(&mut self, name: String) -> Result<(), CliFailure> {
        let report = self.call(&BackupRunRequest { name: name.clone() }, &name).await?;
        self.print(&report, words::ran)?;
        output::warn_all(&report.warnings);
        if !report.backup.lost.is_empty() {
            let lost = text::escape(&report.backup.lost.join(", ")).to_string();
            output::warn(&format!(
                "the backup has lost {lost}. Run `p2p-node backup prune` to remove the lost data from its snapshots"
            ));
        } else if report.backup.state == BackupState::Damaged {
            output::warn("the backup is marked as damaged until `p2p-node backup verify` passes");
        }
        if report.lacking.is_empty() && report.unsaved.is_empty() {
            return Ok(());
        }
        if report.lacking.is_empty() {
            let missed = format!("The backup may be missing unsaved changes in {}", report.unsaved.join(", "));
            return self.fail(
                &Error::new(Kind::UnderReplicated, missed).hint("`p2p-node sync` shows why they are not saved yet"),
            );
        }
        self.fail(&Error::new(Kind::UnderReplicated, "The backup is incomplete; its earlier snapshots are kept").hint(
            "start the offline machines and run the backup again; `p2p-node verify NAME` shows which files are lost. \
             If a folder was removed, repeat `backup add` with --only for the remaining folders",
        ))
    }

    async fn restore(&mut self, request: &BackupRestoreRequest) -> Result<(), CliFailure> {
        let lines: Vec<BackupRestoreLine> = self.call_for_all(request).await?;
        lines.iter().try_for_each(|line| self.print(line, words::restored))?;
        let count = lines.iter().filter(|line| !line.complete).count();
        if count == 0 {
            return Ok(());
        }
        let mut failure = Error::new(Kind::Incomplete, format!("{count} of {} were not fully restored", lines.len()));
        if let Some(lost) = lines.iter().find(|line| line.still_lost) {
            let resume = p2p_node_platform::shell::command("sync {} --resume", &[&lost.name]);
            failure = failure.hint(format!("to upload newer files, run `{resume}` on a machine that syncs the folder"));
        } else if lines.iter().any(|line| !line.lacking.is_empty()) {
            failure = failure.hint("the backup may be damaged; try another backup, or an earlier date with --at");
        }
        self.fail(&failure)
    }
}

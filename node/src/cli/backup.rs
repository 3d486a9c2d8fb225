//! `backup [add|run|verify|prune|rm|restore]`.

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
use p2p_node_local::{
    backups::BackupChoices,
    error::{Error, Kind},
    report::{BackupRestoreLine, BackupState},
    settings::units::parse_period,
};
use serde::{Serialize, de::DeserializeOwned};

use self::location::BackupLocationArgs;
use super::{
    global::GlobalOptions,
    output::{self, CliFailure, Printer, single_result},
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
    /// Keep an encrypted copy of everything on a disk or a server; repeat it to change the options
    Add {
        /// What to call the backup
        name: String,
        /// Where it goes.
        #[command(flatten)]
        location: BackupLocationArgs,
        /// Time between two runs [default: 1h]
        #[arg(long, value_name = "DURATION", value_parser = parse_period)]
        every: Option<Duration>,
        /// Raise an alert after this long without a complete run [default: 3d, or twice --every]
        #[arg(long, value_name = "DURATION", value_parser = parse_period)]
        warn_after: Option<Duration>,
        /// Back up only this stored name; can be repeated
        #[arg(long, value_name = "NAME")]
        only: Vec<String>,
    },
    /// Bring a backup up to date now, and wait for that
    Run {
        /// The backup
        name: String,
    },
    /// Read all of a backup back, and check it
    Verify {
        /// The backup
        name: String,
    },
    /// Free the space of old snapshots and of removed names, and give up what the backup has lost
    Prune {
        /// The backup
        name: String,
        /// Print what would go, and change nothing
        #[arg(short = 'n', long)]
        dry_run: bool,
        /// Do not ask on a terminal
        #[arg(short, long)]
        yes: bool,
    },
    /// Stop writing a backup; nothing in it is deleted
    #[command(alias = "remove")]
    Rm {
        /// The backup
        name: String,
    },
    /// Bring back lost files and names from a backup; repeat it to go on after an interruption
    Restore {
        /// Where it is.
        #[command(flatten)]
        location: BackupLocationArgs,
        /// Restore the names as they were at this date, such as 2026-05-03 or yesterday
        #[arg(long, value_name = "DATE")]
        at: Option<String>,
        /// Restore only this name; can be repeated
        #[arg(long, value_name = "NAME")]
        only: Vec<String>,
    },
}

impl BackupCommand {
    /// Returns the verb of a command that the members of the daemon's group may not give.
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
    global: &'a GlobalOptions,
    output: &'a mut Printer,
}

pub(super) async fn run(
    args: BackupArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    if let Some(verb) = args.command.as_ref().and_then(BackupCommand::owners_verb)
        && client.is_remote().await?
        && !p2p_node_platform::is_superuser()
    {
        // The daemon refuses it too, but knows neither the command nor the way out.
        return Err(Error::refused(format!("Only root and the daemon's own user can {verb} a backup"))
            .hint("run this command with sudo")
            .into());
    }
    let mut backups = BackupClient { client, global, output };
    match args.command {
        None => backups.list().await,
        Some(BackupCommand::Add { name, location, every, warn_after, only }) => {
            let choices = BackupChoices { every, warn_after, only };
            let added = backups.call(&BackupAddRequest { name, location: location.read()?, choices }, "").await?;
            if added.shares_disk {
                output::warn("the backup is on the same disk as the data directory. Is its own disk mounted?");
            }
            backups.print(&added, words::added)
        }
        Some(BackupCommand::Run { name }) => backups.run(name).await,
        Some(BackupCommand::Verify { name }) => {
            let verified = backups.call(&BackupVerifyRequest { name: name.clone() }, &name).await?;
            verified.warnings.iter().for_each(|warning| output::warn(warning));
            backups.print(&verified, words::verified)
        }
        Some(BackupCommand::Prune { name, dry_run, yes }) => {
            if !dry_run && !yes && !global.json && question::is_possible() {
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
    async fn call<T: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        request: &impl ApiCommand<Answer = T>,
        subject: &str,
    ) -> Result<T, CliFailure> {
        let answer = self.client.call(request).await?;
        let meter = ProgressMeter::new("backup", subject, self.global);
        let result = single_result(answer, |now| meter.show(now)).await;
        meter.finish();
        Ok(result?)
    }

    /// Returns all results of a request, and shows its progress.
    async fn call_for_all<T: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        request: &impl ApiCommand<Answer = T>,
    ) -> Result<Vec<T>, CliFailure> {
        let answer = self.client.call(request).await?;
        let meter = ProgressMeter::new("backup", "restore", self.global);
        let results = output::all_results(answer, |now| meter.show(now)).await;
        meter.finish();
        Ok(results?)
    }

    fn print<T: Serialize>(&mut self, result: &T, describe: fn(&T) -> Vec<String>) -> Result<(), CliFailure> {
        if self.output.is_json() {
            return self.output.json(result);
        }
        describe(result).iter().try_for_each(|line| self.output.line(&text::escape(line)))
    }

    /// Ends with an error whose details are on standard output already.
    fn fail(&mut self, failure: &Error) -> Result<(), CliFailure> {
        self.output.flush()?;
        self.output.print_error_to_stderr(failure);
        Err(CliFailure::Reported(failure.kind))
    }

    async fn list(&mut self) -> Result<(), CliFailure> {
        let lines = self.call_for_all(&BackupListRequest {}).await?;
        if lines.is_empty() && !self.global.json && self.global.quiet == 0 {
            output::note("there is no backup outside the network. `p2p-node backup add NAME TARGET` makes one");
        }
        lines.iter().try_for_each(|line| self.print(line, |line| vec![words::standing(line)]))
    }

    async fn run(&mut self, name: String) -> Result<(), CliFailure> {
        let report = self.call(&BackupRunRequest { name: name.clone() }, &name).await?;
        self.print(&report, words::ran)?;
        report.warnings.iter().for_each(|warning| output::warn(warning));
        if !report.backup.lost.is_empty() {
            let lost = text::escape(&report.backup.lost.join(", ")).to_string();
            output::warn(&format!("the backup has lost {lost}. `p2p-node backup prune` gives that up"));
        } else if report.backup.state == BackupState::Damaged {
            output::warn("the backup counts as damaged until `p2p-node backup verify` has passed");
        }
        if report.lacking.is_empty() && report.unsaved.is_empty() {
            return Ok(());
        }
        if report.lacking.is_empty() {
            let missed = format!("The backup lacks the unsaved changes in {}", report.unsaved.join(", "));
            return self.fail(&Error::new(Kind::UnderReplicated, missed).hint("`p2p-node sync` shows why they wait"));
        }
        self.fail(&Error::new(Kind::UnderReplicated, "The backup is incomplete; its earlier snapshots stay").hint(
            "start the machines that are off and run it again; `p2p-node verify NAME` shows which files are lost. If a \
             name was removed, give `backup add` the others with --only",
        ))
    }

    async fn restore(&mut self, request: &BackupRestoreRequest) -> Result<(), CliFailure> {
        let lines: Vec<BackupRestoreLine> = self.call_for_all(request).await?;
        lines.iter().try_for_each(|line| self.print(line, words::restored))?;
        let count = lines.iter().filter(|line| !line.complete).count();
        if count == 0 {
            return Ok(());
        }
        let mut failure = Error::new(Kind::Incomplete, format!("{count} of {} were not restored in full", lines.len()));
        if let Some(lost) = lines.iter().find(|line| line.still_lost) {
            let name = p2p_node_platform::shell::quote(lost.name.as_ref());
            let resume = format!("`p2p-node sync {name} --resume`");
            failure = failure.hint(format!("a machine that syncs the folder sends newer files with {resume}"));
        } else if lines.iter().any(|line| !line.lacking.is_empty()) {
            failure = failure.hint("the backup may be damaged; another one, or an earlier --at, may have these files");
        }
        self.fail(&failure)
    }
}

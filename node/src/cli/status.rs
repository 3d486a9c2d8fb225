//! `status`: shows whether the files are safe, followed by the state of the machines and further details.

mod page;

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{
        space::DiskUsageRequest,
        status::{DismissRequest, SetAsideRequest, StatusRequest, TestAlertRequest},
    },
};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::{SafetyLevel, StatusReport},
};

use self::page::{brief_page, full_page, receiver_line};
use super::{
    output::{CliFailure, Printer, call_checked, call_for_one, single_result, warn},
    text,
};

/// How many times `--exit-code` requests the status while the copies are still being checked, and the pause between
/// requests.
const CHECKS: u32 = 10;
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// How long to wait for the breakdown of disk usage. With millions of chunks it takes longer, and is then shown only by
/// `du`.
const SHARES_TIMEOUT: Duration = Duration::from_millis(500);

/// Arguments of `status`.
#[derive(Args, Clone, Copy, Debug)]
pub struct StatusArgs {
    /// Show every finding with all its remedies, and the details of this machine
    #[arg(long)]
    pub all: bool,
    /// With --json, also check the copies on the other machines, and add `safety` and `machines`
    #[arg(long)]
    pub check: bool,
    /// Exit with code 5 unless everything is safe and no alert is open; implies --check
    #[arg(long)]
    pub exit_code: bool,
    /// Dismiss and print the notices, and the alerts about offline machines
    #[arg(long, conflicts_with_all = ["check", "exit_code"])]
    pub dismiss: bool,
    /// Send a test message to each receiver of alerts, and say whether it arrived
    #[arg(long, conflicts_with_all = ["check", "exit_code", "dismiss"])]
    pub test_alert: bool,
    /// Continue without the records that this machine cannot read; they are moved to files in the data directory
    #[arg(long, conflicts_with_all = ["check", "exit_code", "dismiss", "test_alert"])]
    pub set_aside: bool,
}

/// Prints the node's status.
pub(super) async fn run(args: StatusArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if args.dismiss {
        return dismiss(client, output).await;
    } else if args.test_alert {
        return test_alert(client, output).await;
    } else if args.set_aside {
        return set_aside(client, output).await;
    }
    // Scripts poll the JSON, so by default it causes no traffic and waits for no peer.
    let check = args.check || args.exit_code || !output.is_json();
    let request = StatusRequest { check, probe_disk: !output.is_json() && io::stdout().is_terminal() };
    let answer = call_checked(client, &request).await?;
    let mut status: StatusReport = single_result(answer, |_| {}).await?;
    let level = |status: &StatusReport| status.safety.as_ref().map_or(SafetyLevel::Unknown, |safety| safety.level);
    for _ in 1..CHECKS {
        if args.exit_code && level(&status) == SafetyLevel::Unknown {
            tokio::time::sleep(CHECK_PAUSE).await;
            status = call_for_one(client, &request).await?;
        }
    }
    let printed = if output.is_json() {
        output.json(&status)
    } else if let Some(page) = brief_page(&status).filter(|_| !args.all) {
        output.text(&page)
    } else {
        let usage = tokio::time::timeout(SHARES_TIMEOUT, call_for_one(client, &DiskUsageRequest {})).await;
        output.text(&full_page(&status, usage.ok().and_then(Result::ok).as_ref()))
    };
    let is_well = level(&status) <= SafetyLevel::Empty && status.alerts.is_empty();
    if args.exit_code && !is_well { Err(CliFailure::Reported(Kind::UnderReplicated)) } else { printed }
}

async fn test_alert(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut lines = client.call(&TestAlertRequest {}).await?;
    let mut errors = Vec::new();
    while let Some(line) = lines.next(|_| {}).await? {
        output.result(&line, &receiver_line(&line, "sent"))?;
        errors.push(line.error);
    }
    if errors.is_empty() {
        return Err(Error::failed("This machine has no receiver for alerts")
            .hint("start the daemon with --alert-url or --on-alert")
            .into());
    }
    if errors.iter().any(Option::is_some) { Err(CliFailure::Reported(Kind::Failed)) } else { Ok(()) }
}

/// Moves the unreadable records aside, and prints the files that they were moved to.
async fn set_aside(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut lines = client.call(&SetAsideRequest {}).await?;
    while let Some(line) = lines.next(|_| {}).await? {
        let file = line.moved_to.as_deref().unwrap_or_default();
        let sentence = format!("The record of {} is now in {file}, which {}.", line.what, line.loss);
        output.result(&line, &text::escape(&sentence))?;
    }
    Ok(())
}

/// Dismisses the notices, and prints them.
async fn dismiss(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut notices = client.call(&DismissRequest {}).await?;
    while let Some(notice) = notices.next(|_| {}).await? {
        output.result(&notice, &text::escape(&notice.message))?;
    }
    Ok(())
}

/// Returns this machine's status without querying other machines. It is used for the warnings printed after a command.
pub(super) async fn query(client: &ApiClient) -> Option<StatusReport> {
    call_for_one(client, &StatusRequest::default()).await.ok()
}

/// Warns about each name with unpublished writes, which the command could not see.
pub(super) fn warn_unpublished(status: &StatusReport) {
    for (name, why) in &status.unpublished.stuck {
        warn(&text::escape(&format!(
            "The latest changes to {name} are not published yet, so only the drive shows them: {why}"
        )));
    }
}

/// Adds a warning or hint if the result may be outdated: this machine is isolated, has a wrong clock, or has writes that
/// it cannot publish.
pub(super) async fn with_isolation(mut outcome: Result<(), CliFailure>, client: &ApiClient) -> Result<(), CliFailure> {
    let Some(status) = query(client).await else { return outcome };
    warn_unpublished(&status);
    let StatusReport { alone, wrong_clock, .. } = status;
    if let Some(wrong_clock) = wrong_clock {
        warn(&wrong_clock);
    }
    match (alone, &mut outcome) {
        (Some(alone), Err(CliFailure::Error(error))) if error.kind == Kind::NotFound => {
            error.hint = Some(error.hint.take().map_or_else(|| alone.clone(), |hint| format!("{hint}; {alone}")));
        }
        (Some(alone), _) => warn(&alone),
        (None, _) => {}
    }
    outcome
}

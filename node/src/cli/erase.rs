//! `erase [REF]`: removes a file or subfolder from all history, or lists the unfinished erasures.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::erase::{ErasePreviewRequest, EraseRequest, ErasuresRequest},
};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::{EraseReport, ErasureWait, ErasureWaitLine, LabelledPeer},
    settings::units::human_size,
};
use p2p_node_platform::shell::command;

use super::{
    local_time,
    output::{CliFailure, Printer, call_checked, call_for_one},
    question, text,
};

/// Maximum number of paths, pins or links that one sentence names. `--json` has them all.
const MAX_NAMED: usize = 10;

/// Arguments of `erase`.
#[derive(Args, Clone, Debug)]
pub struct EraseArgs {
    /// File or subfolder to erase, such as Documents/passport.jpg [default: list unfinished erasures]
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    /// Only agree to what another machine has asked to erase from the folder REF
    #[arg(long, requires = "reference")]
    pub confirm: bool,
    /// Print what would be erased, and change nothing
    #[arg(short = 'n', long, requires = "reference")]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, requires = "reference")]
    pub yes: bool,
}

pub(super) async fn erase(args: EraseArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let Some(reference) = args.reference else { return list(client, output).await };
    let mut preview =
        ErasePreviewRequest { request: EraseRequest { reference, confirm: args.confirm, only: Vec::new() } };
    if args.dry_run {
        let report = call_for_one(client, &preview).await?;
        return output.result(&report, &describe(&report).join("\n"));
    }
    let asks = !args.yes && !output.is_json() && question::is_possible();
    if asks {
        let report = call_for_one(client, &preview).await?;
        // If that erasure finishes meanwhile, the command must not begin one that the user has not seen.
        preview.request.confirm |= report.begun_by.is_some();
        preview.request.only = report.requests.iter().map(|request| request.id.clone()).collect();
        question::confirm(&describe(&report).join(" ")).await?;
    }
    let report = call_for_one(client, &preview.request).await?;
    let mut lines = describe(&report);
    if asks {
        lines.truncate(1);
    }
    if !report.waits_for.is_empty() {
        lines.push("The erasure is not finished yet; `p2p-node erase` shows its progress. It waits for:".to_owned());
        lines.extend(report.waits_for.iter().map(|wait| wait_line(&report.name, wait)));
    }
    output.result(&report, &lines.join("\n"))?;
    report.short.map_or(Ok(()), |why| Err(Error::new(Kind::UnderReplicated, why).into()))
}

async fn list(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut erasures = call_checked(client, &ErasuresRequest {}).await?;
    while let Some(erasure) = erasures.next(|_| {}).await? {
        let title = format!(
            "The erasure in {} that began on {} at {} waits for:",
            erasure.name,
            machine(&erasure.begun_by),
            local_time::format(&erasure.time)
        );
        let mut lines = vec![text::escape(&title)];
        lines.extend(erasure.waits_for.iter().map(|wait| wait_line(&erasure.name, wait)));
        output.result(&erasure, &lines.join("\n"))?;
    }
    Ok(())
}

fn machine(peer: &LabelledPeer) -> String {
    text::machine(&peer.peer_id, peer.label.as_deref())
}

fn named(items: &[String]) -> String {
    match items.split_at_checked(MAX_NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => items.join(", "),
    }
}

/// Returns the sentences that describe an erasure, escaped for the terminal.
fn describe(report: &EraseReport) -> Vec<String> {
    let verb = if report.dry_run { "Would erase" } else { "Erasing" };
    let is_several = report.requests.len() > 1;
    let mut lines = vec![match report.paths.first() {
        None if report.begun_by.is_some() => format!("{verb} a file that no version of {} has any more.", report.name),
        None => format!(
            "No version of {} has that path, so check its spelling. {verb} it from backups and archives only.",
            report.name
        ),
        Some(_) if is_several => format!("{verb} the files of {} requests.", report.requests.len()),
        Some(path) => format!(
            "{verb} {path} from {}{}, and from the backups. This frees up to {} per copy.",
            text::counted(report.versions, "version"),
            if report.current { ", including the current one" } else { "" },
            human_size(report.bytes)
        ),
    }];
    for request in &report.requests {
        let what = match &request.paths[..] {
            _ if !is_several => "This".to_owned(),
            [] => "Erasing a file that no version has any more".to_owned(),
            paths => format!("Erasing {}", named(paths)),
        };
        lines.push(format!("{what} was requested on {}.", machine(&request.begun_by)));
    }
    if is_several {
        lines.push("To agree to only one, use its path instead of --confirm.".to_owned());
    }
    let former_paths = if is_several { &[][..] } else { report.paths.get(1..).unwrap_or_default() };
    let departed = Vec::from_iter(report.departed.iter().map(machine));
    for (items, sentence) in [
        (former_paths, "Its former paths and conflict copies are erased too"),
        (&report.same_content, "These current files have the same content, and stay"),
        (
            &report.related,
            "Not erased, but may hold a copy, perhaps only in history (erasing one deletes its current file too)",
        ),
        (
            &report.former_holders,
            "Earlier versions at this path stay, because they were moved or copied to these files (erase those too)",
        ),
        (&report.other_links, "These links serve those files"),
        (&report.revoked_links, "These links to it are revoked"),
        (&report.pins, "These pins keep the content until you unpin them"),
        (&departed, "Nothing is erased from the disks of machines that have left"),
    ] {
        if !items.is_empty() {
            lines.push(format!("{sentence}: {}.", named(items)));
        }
    }
    if !report.searched_all {
        lines.push("The search for files with the same content is incomplete.".to_owned());
    }
    lines.push("This cannot be undone. If the file held a password or a key, change it.".to_owned());
    lines.iter().map(|line| text::escape(line)).collect()
}

fn wait_line(name: &str, ErasureWaitLine { machine: peer, reason, online }: &ErasureWaitLine) -> String {
    let reason = match reason {
        ErasureWait::Confirmation => {
            format!("`{}` there, or the end of its trash period", command("erase --confirm {}", &[name]))
        }
        ErasureWait::OwnVersions => {
            "its own versions to be merged and rewritten, and any one-way folder there to lose the file".to_owned()
        }
        ErasureWait::OtherVersions => "the rewritten versions of the other machines".to_owned(),
        ErasureWait::DepartedVersions => {
            "the versions of a machine that has left to be replaced or to expire".to_owned()
        }
        ErasureWait::Unreadable => {
            format!("a version that it cannot read; if `{}` finds it lost, `forget` it", command("verify {}", &[name]))
        }
        ErasureWait::Revived => "a change made there has brought the file back; erase it again".to_owned(),
        ErasureWait::Pin => {
            format!("a pin that keeps the content; `{}` there names it", command("erase --confirm {}", &[name]))
        }
        ErasureWait::Backup => "the next run of its backup".to_owned(),
        ErasureWait::Friend => "a friend, who holds what is deleted from a backup for 30 days".to_owned(),
        ErasureWait::Freeing => "the end of its grace period, after which the data is overwritten".to_owned(),
        ErasureWait::AppendOnly => "nothing more, but its append-only backup keeps the file".to_owned(),
        ErasureWait::OnDisk => "nothing more, but its synced folder keeps the file".to_owned(),
    };
    text::escape(&format!("  {}{}: {reason}", machine(peer), if *online { "" } else { " (offline)" }))
}

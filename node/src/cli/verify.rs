//! `verify [REF]`: checks the data on this machine or one reference across the network, or runs the restore test.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::verify::{RestoreTestRequest, VerifyReferenceRequest, VerifyRequest},
};
use p2p_node_daemon::{
    error::Error,
    report::{ManifestCheck, RestoreTestReport, VerifyDagReport, VerifyReport},
    settings::units::{human_duration, human_size},
};

use super::{
    local_time,
    output::{CliFailure, Printer, call_checked, fail_after_result},
    progress::ProgressMeter,
    stat, text,
};

/// Arguments of `verify`.
#[derive(Args, Clone, Debug)]
pub struct VerifyArgs {
    /// File or folder to check across the network: CID, CID/path/inside, NAME or PEER/NAME [default: all data on this
    /// machine]
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    /// Run the weekly restore test now: rebuild up to 300 random files using only the other machines
    #[arg(long, conflicts_with = "reference")]
    pub drill: bool,
}

/// Prints a summary, and fails if chunks remain damaged or missing.
pub(super) async fn run(args: VerifyArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if args.drill {
        return test_restore(client, output).await;
    }
    let meter = ProgressMeter::new("verify", args.reference.as_deref().unwrap_or("this machine"), output);
    let answer = match args.reference.clone() {
        Some(reference) => call_checked(client, &VerifyReferenceRequest { reference }).await?,
        None => call_checked(client, &VerifyRequest {}).await?,
    };
    let found = meter.follow(answer).await?;
    if output.is_json() {
        output.json(&found)?
    } else {
        output.text(&format_summary(&found))?;
        if let (Some(dag), Some(reference)) = (&found.dag, &args.reference) {
            output.text(&format_lost(dag, reference))?;
        }
    }
    output.flush()?;
    verification_error(&found).as_ref().map_or(Ok(()), fail_after_result)
}

async fn test_restore(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = client.call(&RestoreTestRequest {}).await?;
    let report = ProgressMeter::new("test", "the other machines", output).follow(answer).await?;
    if output.is_json() {
        output.json(&report)?;
    } else {
        output.line(&describe_restore_test(&report))?;
        report.failed.iter().try_for_each(|file| output.line(&format!("  {}", text::escape(file))))?;
    }
    output.flush()?;
    if report.failed.is_empty() {
        return Ok(());
    }
    let failure = Error::failed("Some files cannot be rebuilt without this machine")
        .hint("start the offline machines and try again; `p2p-node verify REF` shows where a file's copies are");
    fail_after_result(&failure)
}

pub(super) fn describe_restore_test(RestoreTestReport { files, failed, time, .. }: &RestoreTestReport) -> String {
    let day = local_time::day(time);
    match failed.len() {
        0 => format!("Restore test passed on {day}: {} rebuilt without this machine", text::counted(*files, "file")),
        failed => format!("Restore test failed on {day}: {failed} not rebuilt without this machine, {files} rebuilt"),
    }
}

fn format_summary(found: &VerifyReport) -> String {
    let VerifyReport { chunks, bytes, damaged, repaired, missing, seconds, dag } = found;
    let rate = human_size((*bytes as f64 / seconds.max(0.001)) as u64);
    let (bytes, time) = (human_size(*bytes), human_duration(*seconds));
    let damage = match damaged {
        0 => "nothing".to_owned(),
        some => format!("{}, of which {repaired} repaired", text::chunks(*some)),
    };
    let damage = ("Damaged", damage);
    let has_missing = *missing > 0;
    let missing = ("Missing", if has_missing { text::chunks(*missing) } else { "nothing".to_owned() });
    let Some(dag) = dag else {
        return text::table(&[("Read", format!("{bytes} in {time}, {rate}/s")), damage, missing]);
    };
    let manifest = match dag.manifest {
        ManifestCheck::None => "none: this was not added separately".to_owned(),
        ManifestCheck::Equal => "matches the content".to_owned(),
        ManifestCheck::Unreadable => "cannot be fully read".to_owned(),
        ManifestCheck::Differs => format!("{} too few, {} too many", text::chunks(dag.unlisted), dag.surplus),
    };
    let copies = match dag.under_replicated {
        0 if has_missing => format!("{} wanted; some data has none", dag.wanted),
        0 => format!("{} wanted, all present", dag.wanted),
        1 => format!("{} wanted; 1 chunk has fewer", dag.wanted),
        few => format!("{} wanted; {few} chunks have fewer", dag.wanted),
    };
    let mut rows = vec![
        ("CID", text::escape(&dag.cid)),
        ("Checked", format!("{bytes} in {time}")),
        ("Index", manifest),
        ("Copies", copies),
        damage,
        missing,
    ];
    rows.extend(stat::machine_rows(&dag.holders, &dag.labels, *chunks));
    text::table(&rows)
}

fn format_lost(dag: &VerifyDagReport, reference: &str) -> String {
    if dag.lost_files == 0 {
        return String::new();
    }
    let mut lines = "\nThese cannot be read:\n".to_owned();
    for path in &dag.lost {
        let shown =
            if path == "." { reference.to_owned() } else { format!("{}/{path}", reference.trim_end_matches('/')) };
        lines += &format!("  {}\n", text::escape(&shown));
    }
    let unlisted = dag.lost_files.saturating_sub(dag.lost.len() as u64);
    if unlisted > 0 {
        lines += &format!("  and {unlisted} more\n");
    }
    lines
}

fn verification_error(found: &VerifyReport) -> Option<Error> {
    let unrepaired = found.damaged.saturating_sub(found.repaired);
    let mut problems = Vec::new();
    let lost_files = found.dag.as_ref().map_or(0, |dag| dag.lost_files);
    match lost_files {
        0 => {}
        1 => problems.push("1 file or folder cannot be read".to_owned()),
        _ => problems.push(format!("{lost_files} files or folders cannot be read")),
    }
    if unrepaired > 0 {
        problems.push(format!("{} damaged here", chunks_are(unrepaired)));
    }
    match (&found.dag, found.missing) {
        (_, 0) => {}
        (None, missing) => problems.push(format!("{} missing on this machine", chunks_are(missing))),
        (Some(_), missing) => problems.push(format!("{} missing on all reachable machines", chunks_are(missing))),
    }
    let manifest_fault = match found.dag.as_ref().map(|dag| &dag.manifest) {
        Some(ManifestCheck::Differs) => Some("does not match the content"),
        Some(ManifestCheck::Unreadable) => Some("cannot be fully read"),
        _ => None,
    };
    problems.extend(manifest_fault.map(|fault| format!("the published list of chunks {fault}")));
    if problems.is_empty() {
        return None;
    }
    let error = Error::failed(problems.join("; "));
    Some(if lost_files > 0 {
        error.hint(
            "start the machines that have copies (`p2p-node peers` shows which are connected), or add the \
             original files again; `p2p-node get --keep-going` gets all other files",
        )
    } else if unrepaired == 0 && found.missing == 0 {
        error.hint("add it again from the original files to publish a correct list")
    } else {
        error.hint(
            "start the machines that have copies (`p2p-node peers` shows which are connected), or add the original \
             files again; repair is automatic, and `p2p-node verify NAME` lists the lost files",
        )
    })
}

fn chunks_are(chunks: u64) -> String {
    if chunks == 1 { "1 chunk is".to_owned() } else { format!("{chunks} chunks are") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use p2p_node_daemon::error::Kind;

    use super::*;

    fn found(damaged: u64, repaired: u64, missing: u64) -> VerifyReport {
        VerifyReport { chunks: 3, bytes: 2 << 20, damaged, repaired, missing, seconds: 2.0, dag: None }
    }

    fn dag_report(manifest: ManifestCheck, missing: u64) -> VerifyReport {
        let holders = BTreeMap::from([("12D3".to_owned(), 3)]);
        let labels = BTreeMap::from([("12D3".to_owned(), "nas".to_owned())]);
        let (cid, unlisted) = ("bafk".to_owned(), u64::from(manifest == ManifestCheck::Differs));
        let dag = VerifyDagReport {
            cid,
            under_replicated: 2,
            wanted: 3,
            holders,
            labels,
            manifest,
            unlisted,
            surplus: 0,
            lost_files: 0,
            lost: Vec::new(),
        };
        VerifyReport { dag: Some(dag), ..found(0, 0, missing) }
    }

    #[test]
    fn unrepaired_or_missing_chunks_are_an_error() {
        for fine in
            [found(0, 0, 0), found(2, 2, 0), dag_report(ManifestCheck::Equal, 0), dag_report(ManifestCheck::None, 0)]
        {
            assert_eq!(verification_error(&fine), None);
        }
        for (found, expected) in [
            (found(2, 1, 0), "1 chunk is damaged here"),
            (found(0, 0, 4), "4 chunks are missing on this machine"),
            (found(1, 0, 1), "1 chunk is damaged here; 1 chunk is missing"),
            (dag_report(ManifestCheck::Equal, 2), "2 chunks are missing on all reachable"),
            (dag_report(ManifestCheck::Differs, 0), "does not match the content"),
            (dag_report(ManifestCheck::Unreadable, 0), "cannot be fully read"),
        ] {
            let error = verification_error(&found).expect("something is wrong");
            assert!(error.kind == Kind::Failed && error.message.contains(expected) && error.hint.is_some(), "{error}");
        }
    }

    #[test]
    fn summary_is_a_short_table() {
        assert_eq!(
            format_summary(&found(1, 1, 0)),
            "Read     2.0 MiB in 2 s, 1.0 MiB/s\nDamaged  1 chunk, of which 1 repaired\nMissing  nothing\n"
        );
        assert_eq!(
            format_summary(&dag_report(ManifestCheck::Differs, 0)),
            "CID       bafk\nChecked   2.0 MiB in 2 s\nIndex     1 chunk too few, 0 too many\n\
             Copies    3 wanted; 2 chunks have fewer\nDamaged   nothing\nMissing   nothing\n\
             Machines  nas\n"
        );
    }
}

//! `what-if MACHINE…`.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::what_if::WhatIfRequest};
use p2p_node_local::{
    messages::machines,
    report::WhatIfReport,
    settings::units::{human_duration, human_size},
};

use super::{
    global::GlobalOptions,
    output::{CliFailure, Printer, single_result},
    progress::ProgressMeter,
    text,
};

/// Lost files that the text names. The JSON has more.
const MAX_PATHS: usize = 20;

/// Arguments of `what-if`.
#[derive(Args, Clone, Debug)]
pub struct WhatIfArgs {
    /// Label or id of a machine, as `p2p-node status` lists them
    #[arg(value_name = "MACHINE", required = true)]
    pub machines: Vec<String>,
}

pub(super) async fn run(
    args: WhatIfArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let answer = client.call(&WhatIfRequest { machines: args.machines }).await?;
    let meter = ProgressMeter::new("what-if", "all files", global);
    let report = single_result(answer, |now| meter.show(now)).await;
    meter.finish();
    let report = report?;
    if output.is_json() { output.json(&report) } else { output.line(&describe(&report).join("\n")) }
}

fn describe(report: &WhatIfReport) -> Vec<String> {
    let mut lines = Vec::new();
    if !report.lost.is_empty() {
        // The list of a folder's files may be out of reach too.
        let bound = if report.away.is_empty() { "" } else { " or more" };
        let size = human_size(report.lost_bytes);
        let names = text::escape(&report.lost.join(", "));
        lines.push(match report.lost_files {
            0 => format!("The list of chunks or the attributes would be lost, of {names}."),
            1 => format!("1 file ({size}){bound} would be lost, of {names}:"),
            files => format!("{files} files ({size}){bound} would be lost, of {names}:"),
        });
        lines.extend(report.lost_paths.iter().take(MAX_PATHS).map(|path| format!("  {}", text::escape(path))));
        if report.lost_files > MAX_PATHS as u64 {
            lines.push(format!("  and {} more; --json lists up to 1,000", report.lost_files - MAX_PATHS as u64));
        }
    }
    if !report.lost_history.is_empty() {
        let names = text::escape(&report.lost_history.join(", "));
        lines.push(format!("Earlier or removed versions would be lost, of {names}."));
    }
    if lines.is_empty() {
        lines.push("Nothing would be lost.".into());
    }
    lines.push(match (report.remaining, report.copied_bytes) {
        (0, _) => "No machine that stores copies would be left.".into(),
        (left, 0) => format!("{} with copies would be left, and nothing would be copied.", machines(left)),
        (left, bytes) => format!(
            "{} with copies would be left, and would copy {} in {} or more.",
            machines(left),
            human_size(bytes),
            human_duration(report.seconds.ceil())
        ),
    });
    let away = report.away.iter().map(|peer| text::machine(&peer.peer_id, peer.label.as_deref()));
    lines.extend(away.map(|name| format!("{name} is away, so its copies were not counted.")));
    lines
}

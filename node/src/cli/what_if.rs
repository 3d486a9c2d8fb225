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
    let is_safe = report.lost.is_empty() && report.lost_history.is_empty();
    let lost = if is_safe {
        "Nothing would be lost.".into()
    } else {
        // The list of a file's chunks may be out of reach too.
        let bound = if report.away.is_empty() { "" } else { " or more" };
        format!("{}{bound} would be lost, of:", human_size(report.lost_bytes))
    };
    let mut lines = vec![lost];
    lines.extend(report.lost.iter().map(|name| format!("  {}", text::escape(name))));
    lines.extend(
        report.lost_history.iter().map(|name| format!("  {} (earlier or removed versions)", text::escape(name))),
    );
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

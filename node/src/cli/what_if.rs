//! `what-if MACHINE…`: shows what would be lost if the given machines failed.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::what_if::WhatIfRequest};
use p2p_node_daemon::{report::WhatIfReport, settings::parse_site};
use p2p_protocol::site::Site;

use super::{
    output::{CliFailure, Printer},
    progress::ProgressMeter,
    text,
};

/// Maximum number of lost files listed in the text output. The JSON output lists more.
const MAX_PATHS: usize = 20;

/// Arguments of `what-if`.
#[derive(Args, Clone, Debug)]
pub struct WhatIfArgs {
    /// Label or id of a machine, as `p2p-node status` lists them
    #[arg(value_name = "MACHINE", required_unless_present = "sites")]
    pub machines: Vec<String>,
    /// Assume that all machines and backups at this site are lost; may be repeated
    #[arg(long = "site", value_name = "NAME", value_parser = parse_site)]
    pub sites: Vec<Site>,
}

pub(super) async fn run(args: WhatIfArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = client.call(&WhatIfRequest { machines: args.machines, sites: args.sites }).await?;
    let report = ProgressMeter::new("what-if", "all files", output).follow(answer).await?;
    output.result(&report, &describe(&report).join("\n"))
}

fn describe(report: &WhatIfReport) -> Vec<String> {
    let verdict = report.judge();
    let ending = if report.lost_paths.is_empty() { '.' } else { ':' };
    let mut lines = vec![format!("{}{ending}", verdict.summary)];
    lines.extend(report.lost_paths.iter().take(MAX_PATHS).map(|path| format!("  {path}")));
    if report.lost_files > MAX_PATHS as u64 {
        lines.push(format!("  and {} more; --json lists up to 1,000", report.lost_files - MAX_PATHS as u64));
    }
    lines.extend(verdict.notes);
    lines.iter().map(|line| text::escape(line)).collect()
}

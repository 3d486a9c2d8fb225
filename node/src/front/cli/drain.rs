//! `drain`.

use clap::Args;

use super::{
    global::GlobalOptions,
    output::{CliFailure, Printer, single_result, warn_version_mismatch},
    progress::ProgressMeter,
};
use crate::{
    front::{api::client::ApiClient, commands::drain::DrainRequest},
    report::{ConfirmedCopies, DrainReport},
    settings::units::human_size,
};

/// Arguments of `drain`.
#[derive(Args, Clone, Copy, Debug)]
pub struct DrainArgs {
    /// Stop draining and accept copies again
    #[arg(long)]
    pub cancel: bool,
}

/// Drains the node, or cancels draining, and prints a summary.
pub(super) async fn run(
    args: DrainArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let answer = client.call(&DrainRequest { cancel: args.cancel }).await?;
    warn_version_mismatch(answer.version_difference());
    let meter = ProgressMeter::new("drain", "this node", global);
    let drained: Result<DrainReport, _> = single_result(answer, |now| meter.show(now)).await;
    meter.finish();
    let drained = drained?;
    if output.is_json() { output.json(&drained) } else { output.line(&summary(&drained)) }
}

fn summary(drained: &DrainReport) -> String {
    if !drained.draining {
        return "draining cancelled: this machine accepts copies again".to_owned();
    }
    let off = "this machine can be switched off for good";
    let size = human_size(drained.bytes);
    let Some(ConfirmedCopies { wanted, min }) = drained.replicas else {
        return match drained.chunks {
            0 => format!("there was nothing to hand over: {off}"),
            // Older daemons do not report the number of copies.
            _ => format!("everything that was here ({size}) is on other machines: {off}"),
        };
    };
    let machines = if min == 1 { "1 other machine".to_owned() } else { format!("{min} other machines") };
    let short =
        if min < wanted { format!(" ({wanted} were wanted; no other machine has space)") } else { String::new() };
    format!("everything that was here ({size}) is on {machines}{short}: {off}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_reports_number_of_machines() {
        let drained =
            |draining, chunks, replicas| DrainReport { draining, chunks, bytes: 3 << 20, replicas, seconds: 1.0 };
        let off = "this machine can be switched off for good";
        let copies = |wanted, min| Some(ConfirmedCopies { wanted, min });
        let assert_line = |replicas, what: &str| {
            let said = summary(&drained(true, 12, replicas));
            assert_eq!(said, format!("everything that was here (3.0 MiB) is on {what}: {off}"));
        };
        assert_line(copies(3, 3), "3 other machines");
        assert_line(copies(3, 2), "2 other machines (3 were wanted; no other machine has space)");
        assert_line(copies(1, 1), "1 other machine");
        assert_line(None, "other machines");
        assert_eq!(summary(&drained(true, 0, None)), format!("there was nothing to hand over: {off}"));
        assert_eq!(summary(&drained(false, 0, None)), "draining cancelled: this machine accepts copies again");
    }
}

//! `drain`: hands this machine's copies over to the other machines before it is retired.

use std::{convert::Infallible, time::Duration};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{drain::DrainRequest, network::ShowRequest, status::StatusRequest},
};
use p2p_node_daemon::{
    error::{Error, Kind},
    health::check_saved,
    report::{ConfirmedCopies, DrainReport, MachineState},
};

use super::{
    local_time,
    output::{CliFailure, Printer, call_checked, call_for_one, warn},
    progress::ProgressMeter,
    text,
};

/// Arguments of `drain`.
#[derive(Args, Clone, Copy, Debug)]
pub struct DrainArgs {
    /// Stop draining and accept copies again
    #[arg(long)]
    pub cancel: bool,
    /// Drain even if all files are then at a single site
    #[arg(short, long, conflicts_with = "cancel")]
    pub yes: bool,
}

/// Drains the node, or cancels draining, and prints a summary.
pub(super) async fn run(args: DrainArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = call_checked(client, &DrainRequest { cancel: args.cancel, yes: args.yes }).await?;
    let meter = ProgressMeter::new("drain", "this machine", output);
    let drained = tokio::select! {
        drained = meter.follow(answer) => drained?,
        never = explain_wait(client) => match never {},
    };
    if !drained.awaited.is_empty() {
        let names = Vec::from_iter(drained.awaited.iter().map(|of| text::machine(&of.peer_id, of.label.as_deref())));
        warn(&format!(
            "This machine still counts for --fresh, because too few others responded. Run `p2p-node drain` again with \
             {} online and up to date, or run `p2p-node network forget` for this machine once it is off.",
            names.join(", ")
        ));
    }
    if output.is_json() {
        output.json(&drained)?;
    }
    check_saved(&drained.unsaved)?;
    if !drained.folders.is_empty() {
        warn(&format!(
            "This machine still syncs {}, so the others will still expect it online. Stop syncing with `p2p-node sync \
             --stop DIR`.",
            drained.folders.join(", ")
        ));
    }
    if !drained.backups.is_empty() {
        let names = drained.backups.join(", ");
        warn(&format!(
            "This machine writes the backup {names}. Add the backup on another machine, and remove it here."
        ));
    }
    if !drained.devices.is_empty() {
        warn(&format!("These devices need a login on another machine: {}.", drained.devices.join(", ")));
    }
    if !drained.lost.is_empty() {
        let lost = format!(
            "All readable data was handed over, but the connected machines are missing {}",
            drained.lost.join(", ")
        );
        return Err(Error::new(Kind::Incomplete, lost)
            .hint("`p2p-node status --all` shows how to recover lost files")
            .into());
    }
    if output.is_json() {
        return Ok(());
    }
    // The number of machines only explains missing copies, so failing to get it does not fail the drain.
    let network = call_for_one(client, &ShowRequest {}).await;
    let others = network.ok().map(|network| network.members.iter().filter(|member| !member.this).count());
    output.line(&summary(&drained, others))
}

/// If a drain takes a while, warns about the offline machines that are still responsible for copies and may be delaying
/// it.
async fn explain_wait(client: &ApiClient) -> Infallible {
    tokio::time::sleep(Duration::from_secs(10)).await;
    let status = call_for_one(client, &StatusRequest { check: true, probe_disk: false }).await;
    let machines = status.map(|status| status.machines).unwrap_or_default();
    for machine in machines.iter().filter(|machine| machine.state == MachineState::Away) {
        if let Some(time) = machine.repair_at.as_deref().map(local_time::format) {
            let name = text::machine(&machine.peer_id, machine.label.as_deref());
            warn(&format!(
                "{name} is offline. Unless it is switched on or forgotten, the drain may wait until {time}."
            ));
        }
    }
    std::future::pending().await
}

/// Describes the result. `others` is the number of other machines in the network, if known.
fn summary(drained: &DrainReport, others: Option<usize>) -> String {
    if !drained.draining {
        return "Draining was cancelled. This machine accepts copies again.".to_owned();
    }
    let state = match drained.replicas {
        None => "There was nothing to hand over".to_owned(),
        Some(ConfirmedCopies { wanted, min, .. }) => {
            let (noun, verb) = if min == 1 { ("machine", "is") } else { ("machines", "are") };
            let shortfall = if min >= wanted {
                String::new()
            } else if others == Some(min.into()) {
                format!(" ({wanted} were wanted, there {verb} only {min})")
            } else {
                format!(" ({wanted} were wanted, no other machine can accept a copy now)")
            };
            format!("Everything is on {min} other {noun}{shortfall}")
        }
    };
    let outlook =
        if drained.awaited.is_empty() { "can be switched off permanently" } else { "has not left the network yet" };
    format!("{state}.\nThis machine {outlook}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_says_why_copies_are_missing() {
        let copies = |wanted, min| Some(ConfirmedCopies::new(wanted, min));
        for (chunks, replicas, others, expected) in [
            (9, copies(3, 3), 4, "Everything is on 3 other machines."),
            (9, copies(3, 1), 1, "Everything is on 1 other machine (3 were wanted, there is only 1)."),
            (
                9,
                copies(3, 2),
                3,
                "Everything is on 2 other machines (3 were wanted, no other machine can accept a copy now).",
            ),
            (0, None, 3, "There was nothing to hand over."),
        ] {
            let drained = DrainReport { draining: true, chunks, replicas, ..DrainReport::default() };
            assert_eq!(summary(&drained, Some(others)).lines().next(), Some(expected));
        }
    }
}

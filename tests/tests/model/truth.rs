//! Compares the reported status with the actual state, in both directions: "Safe" must be backed by copies on the
//! disks, and every loss must raise an alert.

use p2p_node::{
    api::commands::{
        stat::{StatPart, StatRequest},
        what_if::WhatIfRequest,
    },
    report::{MachineState, SafetyLevel},
    store::Store,
};
use p2p_protocol::Cid;
use serde_json::json;

use super::{
    World, events,
    invariants::{self, Verdict, Violation, readable, require},
    record::DAY,
    steps::Step,
};
use crate::{
    client::Client,
    machines::{LABELS, Machine, REPAIR_DELAY},
};

const SAFE_NEEDS_EVIDENCE: &str = "\"safe\" needs evidence";
const SILENCE_IS_TROUBLE: &str = "silence is trouble";

/// The number of repair delays within which an alert must be raised. It covers the eight delays that apply while many
/// machines are offline, a health review, and the alert's own delay.
const ALERT_DELAYS: u32 = 16;

/// Checks that if a machine reports "Safe on N", each chunk of each head is on N disks, and so survives the loss of any
/// N - 1 machines. An archive that is reported as complete must have all those chunks.
pub async fn safe_has_evidence(world: &World, machine: Machine) -> Verdict {
    if !world.machines.is_running(machine) {
        return Ok(());
    }
    let client = world.machines.client(machine);
    // The heads are listed first, because the status does not cover versions that arrive after it was computed.
    let heads = all_heads(&client).await;
    let status = client.status().await;
    for archive in status.archives.iter().filter(|archive| archive.missing_bytes == 0) {
        let is_present = status.machines.iter().any(|of| of.peer_id == archive.peer_id && of.connected);
        if let Some(at) = LABELS.iter().position(|label| *label == archive.label).filter(|_| is_present) {
            let claim = format!("{} says that {} has everything", LABELS[machine], archive.label);
            require_copies(&client, heads.clone(), &[world.machines.store(at)], 1, &claim).await?;
        }
    }
    let safety = status.safety.expect("a verdict");
    if safety.level != SafetyLevel::Safe {
        return Ok(());
    }
    let claim = format!("{} says {:?}", LABELS[machine], safety.summary);
    let number = safety.summary.strip_prefix("Safe on ").and_then(|rest| rest.split(' ').next()?.parse().ok());
    let promised: usize = number.unwrap_or_else(|| panic!("{claim}"));
    let disks: Vec<_> = (0..LABELS.len()).map(|machine| world.machines.store(machine)).collect();
    require_copies(&client, heads, &disks, promised, &claim).await
}

/// Checks that if `what-if` predicts no loss without all other machines, this machine's disk has every chunk of every
/// head.
pub async fn forecast_matches_the_disks(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let heads = all_heads(&client).await;
    let others: Vec<_> = LABELS.into_iter().filter(|label| *label != LABELS[step.machine]).collect();
    // A wiped machine may not know the others yet.
    let Ok(reports) = client.command::<WhatIfRequest>(json!({ "machines": others })).await else { return Ok(()) };
    if reports[0].judge().level != SafetyLevel::Safe {
        return Ok(());
    }
    // The check's own reads would add chunks to the cache, so it uses an image of the disk from before those reads.
    let disk = Store::from_image(world.machines.store(step.machine).image().expect("an open store"), u64::MAX);
    require_copies(&client, heads, &[disk], 1, &format!("`{step}` foresees no loss")).await
}

async fn require_copies(
    client: &Client,
    heads: Option<Vec<String>>,
    disks: &[Store],
    promised: usize,
    claim: &str,
) -> Verdict {
    let Some(heads) = heads else {
        // The catalogue sync may have finished between the listing and the status.
        require!(SAFE_NEEDS_EVIDENCE, all_heads(client).await.is_some(), "{claim}, and it does not know all names");
        return Ok(());
    };
    for head in heads {
        let parts = client.command::<StatRequest>(json!({ "reference": head, "placement": true })).await;
        // A restic repository keeps only one version, so a newer version may have replaced this head meanwhile.
        if parts.is_err() && all_heads(client).await.is_some_and(|heads| !heads.contains(&head)) {
            continue;
        }
        for part in readable(SAFE_NEEDS_EVIDENCE, &format!("{claim}, and {head}"), parts)? {
            let StatPart::Placement(chunk) = part else { continue };
            let cid: Cid = chunk.cid.parse().expect("a CID");
            let copies = disks.iter().filter(|disk| disk.lookup(&cid.hash).expect("an open store").is_some()).count();
            require!(SAFE_NEEDS_EVIDENCE, copies >= promised, "{claim}, and {copies} have {cid} of {head}");
        }
    }
    Ok(())
}

/// Returns references to the heads of all names, or `None` if the machine reports that its catalogue is incomplete.
async fn all_heads(client: &Client) -> Option<Vec<String>> {
    let listed = client.ls_if_caught_up().await?;
    let named = listed.iter().filter(|line| super::steps::is_name(&line.name));
    Some(named.flat_map(|line| invariants::heads(std::slice::from_ref(line), &line.name)).collect())
}

/// Checks that while a storing machine cannot read a name, it does not report "safe", and eventually raises a `lost`
/// alert.
pub async fn loss_raises_an_alert(world: &mut World, machine: Machine) -> Verdict {
    let client = world.machines.client(machine);
    if !world.machines.store(machine).takes_copies() {
        return Ok(());
    }
    let Some(heads) = all_heads(&client).await else { return safe_has_evidence(world, machine).await };
    for head in heads {
        for round in 0.. {
            let Err(failure) = client.tree(&head).await else { break };
            safe_has_evidence(world, machine).await?;
            let status = client.status().await;
            if status.alerts.iter().any(|alert| alert.kind == "lost") {
                break;
            }
            // A laptop that reaches no other machine may just be travelling. It reports them as offline only after a
            // week and a day.
            let misses_others = status.machines.iter().any(|other| other.state == MachineState::Away);
            if status.machines[0].sleeps && status.peers == 0 && misses_others {
                events::skip_date(world, 8 * DAY);
                world.wait(2 * REPAIR_DELAY).await;
                events::skip_date(world, DAY);
                return alert_comes(world, machine, "away", (machine + 1) % LABELS.len()).await;
            }
            // Data that sleeping machines may hold is reported as lost only after a day. Until then, a power cut raises
            // a single alert.
            let is_outage = status.alerts.iter().any(|alert| alert.message.contains("machines are offline"));
            let is_patient = is_outage || status.machines.iter().any(|machine| machine.sleeps);
            if is_patient && round == ALERT_DELAYS {
                events::skip_date(world, DAY);
            }
            let limit = if is_patient { 2 * ALERT_DELAYS } else { ALERT_DELAYS };
            let label = LABELS[machine];
            require!(
                SILENCE_IS_TROUBLE,
                round < limit,
                "{label} cannot read {head} ({failure:?}), with {:?} and {:?}",
                status.alerts,
                status.safety
            );
            world.wait(REPAIR_DELAY).await;
        }
    }
    Ok(())
}

/// Checks that `witness` raises an alert of this `kind` about the machine `about`.
pub async fn alert_comes(world: &mut World, witness: Machine, kind: &str, about: Machine) -> Verdict {
    for round in 0.. {
        let alerts = world.machines.client(witness).status().await.alerts;
        if alerts.iter().any(|alert| alert.kind == kind && alert.message.contains(LABELS[about])) {
            break;
        }
        require!(SILENCE_IS_TROUBLE, round < ALERT_DELAYS, "{} has no {kind} alert: {alerts:?}", LABELS[witness]);
        world.wait(REPAIR_DELAY).await;
    }
    Ok(())
}

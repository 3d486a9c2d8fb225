//! Offers the remedies for health findings on the dashboard. A remedy appears as a button if the login may run it.
//! Otherwise the page says who can run it, or on which machine.
//!
//! A browser's request only identifies a remedy. The commands are taken from this machine's current findings, so an
//! outdated button does nothing, and a request cannot choose the commands' arguments.

mod step;

use axum::{Extension, Router, extract::State, routing::post};
use p2p_node_api::routes::ApiState;
use p2p_node_daemon::{
    error::Error,
    health::{Act, Finding, Remedy, RunOn},
    node::LocalNode,
};
use serde::{Deserialize, Serialize};

pub use self::step::RemedyStep;
use crate::{
    answer::{JsonAnswer, SentJson, json, lines},
    rights::{Credential, OWNERS},
    session::Visitor,
};

/// One sentence of the health verdict's advice, and how the current login can act on it.
#[derive(Serialize)]
pub(crate) struct AdviceLine {
    advice: String,
    #[serde(flatten)]
    way: AdviceWay,
}

#[derive(Serialize)]
#[serde(tag = "way", rename_all = "snake_case")]
enum AdviceWay {
    Button(RemedyButton),
    AddMachine,
    /// The page shows what another machine has asked to erase from this folder, and lets the owner agree.
    Erase {
        name: String,
    },
    /// The advice has no command, such as "bring nas back online".
    ByHand,
    /// The remedy needs the owner's rights.
    Owner,
    /// The remedy must be run by the daemon's user, in a browser on this machine.
    ThisMachine,
    OtherMachine {
        machine: String,
    },
    /// The remedy must be run in a terminal, because its command needs input from the user or only displays
    /// information.
    Terminal,
}

#[derive(Serialize)]
struct RemedyButton {
    label: String,
    /// The summary of the finding.
    trouble: String,
    condition: Option<String>,
    /// Manual steps for the user before pressing the button.
    first: Vec<String>,
    /// Manual steps for the user after the remedy has run.
    then: Vec<String>,
    loss: Option<String>,
    effect: Option<&'static str>,
    /// The message that the page shows after the remedy has run, if "Done" is not informative enough.
    outcome: Option<String>,
    needs_recovery_code: bool,
    is_dismissal: bool,
    /// Whether the remedy logs every browser out.
    logs_out: bool,
}

#[derive(Deserialize)]
struct PressedRemedy {
    advice: String,
    /// The summary of the finding that the user saw. It must still be current, because it may state a number of files
    /// that the user is agreeing to.
    trouble: Option<String>,
    #[serde(default)]
    recovery: String,
}

/// Returns the commands of a remedy, or why this login has no button for them.
fn steps(remedy: &Remedy, node: &LocalNode, credential: Credential) -> Result<Vec<RemedyStep>, Box<AdviceWay>> {
    let instead = |way| Box::new(if OWNERS.contains(&credential) { way } else { AdviceWay::Owner });
    let mut steps = Vec::new();
    for act in &remedy.acts {
        let Act::Run(command) = act else { continue };
        match &command.on {
            RunOn::Machine(machine) if machine.peer_id != node.fs().names().local().to_string() => {
                return Err(instead(AdviceWay::OtherMachine { machine: machine.label.clone() }));
            }
            RunOn::Described(machine) => return Err(instead(AdviceWay::OtherMachine { machine: (*machine).into() })),
            RunOn::Machine(_) | RunOn::Any => {}
        }
        if let ("erase --confirm {}", [name]) = (command.pattern, &command.values[..]) {
            return Err(instead(AdviceWay::Erase { name: name.clone() }));
        }
        let step = RemedyStep::of(command, node).ok_or_else(|| instead(AdviceWay::Terminal))?;
        if !step.credentials.contains(&credential) {
            return Err(instead(AdviceWay::ThisMachine));
        }
        steps.push(step);
    }
    match &remedy.acts[..] {
        _ if !steps.is_empty() => Ok(steps),
        [Act::AddMachine { .. }, ..] => Err(instead(AdviceWay::AddMachine)),
        [Act::SwitchOn(_) | Act::Wait(_) | Act::OpenApp(_)] => Err(Box::new(AdviceWay::ByHand)),
        _ if remedy.only_inspects() => Err(instead(AdviceWay::Terminal)),
        _ => Err(instead(AdviceWay::ByHand)),
    }
}

fn button(finding: &Finding, remedy: &Remedy, steps: &[RemedyStep]) -> RemedyButton {
    let by_hand = |acts: &[Act]| acts.iter().filter(|act| !matches!(act, Act::Run(_))).map(Act::to_string).collect();
    let last_command = remedy.acts.iter().rposition(|act| matches!(act, Act::Run(_))).unwrap_or(0);
    let (label, condition) = match &remedy.answer {
        // Omit the condition, because it only describes choosing this button.
        Some(answer) => (answer.clone(), None),
        // Label the button after the last step. Earlier steps either repeat the same command for other folders, or
        // prepare for the last step.
        None => (steps.last().map(|step| step.label.clone()).unwrap_or_default(), remedy.condition.clone()),
    };
    RemedyButton {
        label,
        trouble: finding.report.summary.clone(),
        condition,
        first: by_hand(&remedy.acts[..last_command]),
        then: by_hand(&remedy.acts[last_command..]),
        loss: remedy.loss.clone(),
        effect: steps.iter().find_map(|step| step.effect),
        outcome: steps.last().and_then(|step| step.outcome.clone()),
        needs_recovery_code: steps.iter().any(|step| step.needs_recovery_code),
        logs_out: steps.iter().any(|step| step.effect == Some(step::LOCK_OUT_EFFECT)),
        is_dismissal: matches!(&remedy.acts[..], [Act::Run(command)] if command.pattern == "status --dismiss"),
    }
}

fn find_remedy<'a>(findings: &'a [Finding], advice: &str) -> Option<(&'a Finding, &'a Remedy)> {
    findings.iter().find_map(|finding| {
        let at = finding.report.advice.iter().position(|sentence| sentence == advice)?;
        Some((finding, finding.remedies.get(at)?))
    })
}

/// Determines how a login can act on each sentence of `advice`, which summarises `findings`.
pub(crate) fn advice_lines(
    advice: &[String],
    findings: &[Finding],
    node: &LocalNode,
    credential: Credential,
) -> Vec<AdviceLine> {
    let way = |advice: &String| match find_remedy(findings, advice) {
        Some((finding, remedy)) => match steps(remedy, node, credential) {
            Ok(steps) => AdviceWay::Button(button(finding, remedy, &steps)),
            Err(way) => *way,
        },
        None if !OWNERS.contains(&credential) => AdviceWay::Owner,
        // Findings reported by another machine carry only the advice text, without commands.
        None => {
            let mut with_advice = findings.iter().filter(|finding| finding.report.advice.contains(advice));
            let reporter = with_advice.find_map(|finding| finding.reporter.clone());
            AdviceWay::OtherMachine { machine: reporter.unwrap_or_else(|| "a machine that keeps copies".to_owned()) }
        }
    };
    advice.iter().map(|advice| AdviceLine { advice: advice.clone(), way: way(advice) }).collect()
}

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new().route("/api/v1/remedy", post(press)).with_state(api)
}

async fn press(
    State(api): State<ApiState<LocalNode>>,
    Extension(visitor): Extension<Visitor>,
    sent: SentJson<PressedRemedy>,
) -> JsonAnswer {
    let PressedRemedy { advice, trouble, recovery } = json(sent)?;
    let findings = api.node.status().findings().await;
    let outdated = || Error::not_found("This advice is out of date, so nothing was done");
    let (finding, remedy) = find_remedy(&findings, &advice).ok_or_else(outdated)?;
    if trouble.is_some_and(|read| read != finding.report.summary) {
        return Err(Error::refused("The situation has changed, so nothing was done")
            .hint("review it and try again")
            .into());
    }
    let steps =
        steps(remedy, &api.node, visitor.credential).map_err(|_| Error::refused("This login cannot do that here"))?;
    // Run the steps in a separate task, so that closing the browser tab does not leave the remedy half done.
    let running = api.node.tasks().clone().task(async move {
        let mut results = Vec::new();
        for step in steps {
            results.extend(step.run(api.clone(), recovery.clone()).await?);
        }
        Ok::<_, Error>(results)
    });
    let results = running.await.ok().flatten().ok_or_else(|| Error::failed("The daemon is stopping"))??;
    let texts =
        results.iter().flat_map(|line| line["warnings"].as_array().into_iter().flatten().chain([&line["short"]]));
    let warnings = Vec::from_iter(texts.filter_map(|text| text.as_str()));
    Ok(lines([serde_json::json!({ "warnings": warnings, "results": results })]))
}

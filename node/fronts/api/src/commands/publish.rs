//! Confirms catalogue changes: a command reports success once the responsible peers have the change on disk.

use p2p_node_cluster::names::catch_up::Confirmation;
use p2p_node_local::node::Services;
use p2p_protocol::{PeerId, catalogue::Publication};

/// Maximum number of unreachable peers named in a message.
const MAX_NAMED: usize = 16;

/// Messages about how well a catalogue change is replicated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ConfirmMessages {
    /// The error for exit code 5: too few peers have the change on disk.
    pub(super) short: Option<String>,
    /// A warning that a fresh read on another node may not see the change yet.
    pub(super) warning: Option<String>,
}

/// Has `wanted` peers confirm the publication, and says what is missing.
pub(super) async fn confirm(services: &Services, publication: &Publication, wanted: u8) -> ConfirmMessages {
    let (confirmed, expected) = services.tree.confirm(publication, wanted).await;
    let away = services.locate.missing();
    let details = format_failures(&confirmed.failures, &away, |peer| services.locate.display_name(peer));
    ConfirmMessages {
        short: shortfall_error(&confirmed, &details, expected),
        warning: quorum_warning(&confirmed, away.len()),
    }
}

/// Warns if too few peers have the version for every fresh read to find it. `away` counts the unreachable peers.
fn quorum_warning(confirmed: &Confirmation, away: usize) -> Option<String> {
    let cause = match away {
        _ if confirmed.missing_acks == 0 => return None,
        0 => "Some machines will learn of this version later.".to_owned(),
        1 => "1 machine is away and will learn of this version when it is back.".to_owned(),
        _ => format!("{away} machines are away and will learn of this version when they are back."),
    };
    Some(format!("{cause} Until then, --fresh on another machine may miss it."))
}

/// Lists in parentheses the peers that did not take a copy, with reasons; empty if there are none. `missing` are
/// recently seen storing peers that are unreachable and were not asked.
pub fn format_failures<R: std::fmt::Display>(
    failures: &[(PeerId, R)],
    missing: &[PeerId],
    name: impl Fn(&PeerId) -> String,
) -> String {
    let failed = failures.iter().map(|(peer, reason)| {
        let (id, reason) = (peer.to_string(), reason.to_string());
        // Many reasons already contain the peer id.
        if reason.contains(&id) { reason.replace(&id, &name(peer)) } else { format!("{}: {reason}", name(peer)) }
    });
    let away = missing.iter().filter(|peer| failures.iter().all(|(failed, _)| failed != *peer));
    let away = away.take(MAX_NAMED).map(|peer| format!("{} is away", name(peer)));
    let reasons: Vec<String> = failed.chain(away).collect();
    if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join("; ")) }
}

fn shortfall_error(confirmed: &Confirmation, details: &str, expected: u8) -> Option<String> {
    let Confirmation { copies, .. } = confirmed;
    if *copies >= expected {
        return None;
    }
    Some(format!(
        "only {copies} of {expected} machines confirmed the change{details}; the others will \
         receive it later"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_peers_are_named() {
        let (peer, away) = (PeerId::random(), PeerId::random());
        let confirmed = |copies| Confirmation { copies, failures: vec![(peer, "no room".to_owned())], missing_acks: 0 };
        assert_eq!((shortfall_error(&confirmed(3), "", 3), shortfall_error(&confirmed(0), "", 0)), (None, None));
        let name = |of: &PeerId| if *of == peer { "nas" } else { "laptop" }.to_owned();
        assert_eq!(format_failures(&[(peer, format!("{peer} has no room"))], &[], name), " (nas has no room)");
        let message = shortfall_error(&confirmed(1), &format_failures(&confirmed(1).failures, &[away, peer], name), 3)
            .expect("two are missing");
        assert_eq!(quorum_warning(&confirmed(1), 1), None);
        let warning = quorum_warning(&Confirmation { missing_acks: 2, ..confirmed(3) }, 3).expect("two are missing");
        assert!(warning.contains("3 machines are away"), "{warning}");
        assert!(message.contains("1 of 3") && message.contains("nas: no room"), "{message}");
        assert!(message.contains("laptop is away"), "{message}");
        assert_eq!(message.matches("nas").count(), 1, "{message}");
    }
}

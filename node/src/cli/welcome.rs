//! The messages that a starting daemon prints for people.

use std::{io::IsTerminal as _, time::Duration};

use p2p_node_daemon::{
    identity::network::RECOVERY_FILE,
    messages::machines,
    node::{LocalNode, ReadyInfo},
};
use p2p_node_platform::users::HAS_SYSTEM_SERVICE;
use tokio::time::timeout;

use super::{
    network::recovery_note,
    output::{self, Printer},
    text,
};

/// Longest delay of the "Ready." sentence while machines connect. The daemon serves meanwhile.
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of machines named in the "Ready." sentence.
const MAX_NAMED: usize = 5;

/// Warns if the network is open, and explains how to join a newly created network.
pub(super) fn print_network_notes(node: &LocalNode, ready: &ReadyInfo) {
    let name = &ready.network;
    if !ready.private {
        output::warn(&format!(
            "the network \"{name}\" is open to all who can reach it: anyone can read this machine's content and \
             store data here"
        ));
    }
    let Some(code) = node.join_code().filter(|_| ready.founded) else { return };
    output::note(&format!("Your private network \"{name}\" is ready. Open it: p2p-node open"));
    // Output that is not a terminal is probably a log, which must not contain the join code.
    if std::io::stderr().is_terminal() {
        output::note(&format!("To add another machine, run there: p2p-node daemon --join {}", *code.to_text()));
    } else {
        output::note(
            "To add another machine, run there: p2p-node daemon --join CODE, with the code that `p2p-node network \
             code` prints here",
        );
    }
    tracing::info!("{}", recovery_note(&node.data_dir().join(RECOVERY_FILE).display().to_string()));
}

/// Returns the hint for when a machine of another network is discovered on the local network.
pub(super) fn other_network_hint() -> String {
    let sudo = if HAS_SYSTEM_SERVICE { "use sudo for a system service; " } else { "" };
    format!(
        "a machine of another network is on this local network; to put both in one network, run `p2p-node network \
         code` on one and `p2p-node network join CODE` on the other ({sudo}stop your own daemon first)"
    )
}

/// Prints a hint, once, when a machine of another network is discovered: it may be meant to join this network.
pub(super) async fn note_other_networks(node: LocalNode) {
    if node.status().other_network_seen().await {
        output::note(&other_network_hint());
    }
}

/// Prints the sentence that replaces the `ready` line on a terminal.
pub(super) async fn announce_ready(node: LocalNode) {
    let _timed_out = timeout(CONNECT_WAIT, node.status().discovered()).await;
    let names = node.status().peers().into_iter().map(|peer| text::machine(&peer.peer_id, peer.label.as_deref()));
    // The daemon keeps serving even if its terminal is gone.
    let _unread = Printer::new(false).line(&ready_sentence(names.collect()));
}

fn ready_sentence(mut names: Vec<String>) -> String {
    let count = names.len();
    if count == 0 {
        return "Ready. No other machine is connected yet.".to_owned();
    }
    names.sort();
    names.truncate(MAX_NAMED);
    let more = if count > MAX_NAMED { ", …" } else { "" };
    format!("Ready. {} connected: {}{more}", machines(count), names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_sentence_names_the_first_machines() {
        let sentence = |names: &str| ready_sentence(names.split_whitespace().map(str::to_owned).collect());
        assert_eq!(sentence(""), "Ready. No other machine is connected yet.");
        assert_eq!(sentence("server nas"), "Ready. 2 machines connected: nas, server");
        assert_eq!(sentence("a b c d e f"), "Ready. 6 machines connected: a, b, c, d, e, …");
    }
}

//! Lists the members of the network, and rotates the network key to lock machines out.

use std::{collections::BTreeSet, time::Duration};

use p2p_node_net::IncompatiblePeer;
use p2p_node_util::plain_text::composed;
use p2p_protocol::{
    PeerId,
    admission::{MAX_ROTATIONS, RecoveryCode},
};

use super::NodeStatus;
use crate::{
    error::{Error, Result},
    health::verdict::{
        limits,
        limits::{NEW_NETWORK, RESERVED_ROTATIONS},
    },
    identity::network::RECOVERY_FILE,
    node::LocalNode,
    report::{LabelledPeer, NetworkMember, NetworkReport, RotatedKey, rfc3339_ago},
};

impl NodeStatus<'_> {
    /// Describes the network and its members.
    pub fn network(self) -> Result<NetworkReport> {
        let Self { node, services } = self;
        let (local, membership) = (services.network.local(), node.membership());
        let member = |(peer, ago): (PeerId, Duration)| NetworkMember {
            peer_id: peer.to_string(),
            label: services.fs.names().label(&peer),
            last_seen: rfc3339_ago(ago),
            this: peer == local,
        };
        let left = node.departed().into_iter().filter(|note| !note.departure.is_ephemeral());
        Ok(NetworkReport {
            name: node.network_name().to_owned(),
            private: membership.is_private(),
            members: node.members().into_iter().map(member).collect(),
            left: left.flat_map(|note| with_labels(node, &[note.machine].into())).collect(),
            key_version: membership.key_version() as u64,
            shut_out: with_labels(node, &membership.excluded_peers()),
            recovery_file: self.recovery_file(),
        })
    }

    /// Returns the path of the recovery code saved by the first start, if the file still exists.
    pub fn recovery_file(self) -> Option<String> {
        let path = self.node.data_dir().join(RECOVERY_FILE);
        path.exists().then(|| path.display().to_string())
    }

    /// Rotates the network key, locking out the machines whose ids or labels are in `without`.
    pub async fn rotate_key(self, code: &RecoveryCode, without: &[String]) -> Result<RotatedKey> {
        let node = self.node;
        let without = resolve_peers(node, without, false)?;
        let locks_out = !without.is_subset(&node.membership().excluded_peers());
        match limits::rotations_left(node.key_version()) {
            0 => {
                let why = format!("The network's key has been changed {MAX_ROTATIONS} times, which is the limit");
                return Err(Error::refused(why).hint(NEW_NETWORK));
            }
            left if left <= RESERVED_ROTATIONS && !locks_out => {
                let why =
                    format!("The last {left} key changes are reserved for stolen machines, and require --without");
                return Err(Error::refused(why).hint(NEW_NETWORK));
            }
            _ => {}
        }
        let rotated = node.rotate(code, without).await?;
        let mut warnings = if locks_out { self.lock_out_warnings(&rotated.excluded) } else { Vec::new() };
        if !rotated.departed.is_empty() {
            let names = crate::messages::listed(
                rotated.departed.iter().map(|peer| node.fs().names().machine_name(peer)).collect(),
            );
            warnings
                .push(format!("Machines that have left also get the key, unless you list them in --without: {names}."));
        }
        warnings.extend(self.newcomer_warnings(&rotated.excluded));
        warnings.extend(limits::rotation_warning(rotated.key_version));
        Ok(RotatedKey {
            name: node.network_name().to_owned(),
            key_version: rotated.key_version as u64,
            members: rotated.kept,
            shut_out: with_labels(node, &rotated.excluded),
            warnings,
        })
    }

    /// Returns a warning for each machine that has joined with another version. It is not a member here, so a rotation
    /// omits it.
    fn newcomer_warnings(self, excluded: &BTreeSet<PeerId>) -> Vec<String> {
        let table = self.services.network.peers().borrow().clone();
        let members = self.node.members().into_iter().map(|(peer, _)| peer);
        let known = BTreeSet::from_iter(members.chain(self.node.departed().into_iter().map(|note| note.machine)));
        let omitted = table.incompatible.iter().filter(|(peer, _)| !known.contains(peer) && !excluded.contains(peer));
        let warning = |(peer, other): (&PeerId, &IncompatiblePeer)| {
            let name = other.ip.map_or_else(|| peer.to_string(), |ip| format!("The machine at {ip}"));
            format!("{name} has joined with another version and does not get the key: upgrade it, and join it again.")
        };
        omitted.map(warning).collect()
    }

    /// Returns warnings that say which credentials the lock-out has revoked, and on which machines they still work.
    fn lock_out_warnings(self, excluded: &BTreeSet<PeerId>) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.node.lock_out_notice().map(|notice| format!("{}.", notice.message)));
        for machine in self.facts(None).status.machines {
            if machine.this || machine.peer_id.parse().is_ok_and(|peer| excluded.contains(&peer)) {
                continue;
            }
            let name = machine.name();
            if !machine.connected {
                let state = if machine.incompatible { "runs another version" } else { "is offline" };
                warnings.push(format!(
                    "{name} {state}: its old link and passwords work until it connects to another machine."
                ));
            }
        }
        warnings
    }
}

/// Resolves machine ids and labels to peer ids. Naming this node is an error unless `may_be_local` is set.
pub(super) fn resolve_peers(node: &LocalNode, names: &[String], may_be_local: bool) -> Result<BTreeSet<PeerId>> {
    let local = node.services().network.local();
    let members = Vec::from_iter(node.members().into_iter().map(|(peer, _)| peer));
    let departed = Vec::from_iter(node.departed().iter().map(|note| note.machine));
    let mut peers = BTreeSet::new();
    for name in names {
        let mut candidates: Vec<PeerId> = match name.parse() {
            Ok(peer) => vec![peer],
            Err(_) => {
                let labelled = |spell: fn(&str) -> String| {
                    let has =
                        |peer: &PeerId| node.fs().names().label(peer).is_some_and(|label| spell(&label) == spell(name));
                    let mut found = Vec::from_iter(members.iter().copied().filter(has));
                    // Include departed machines as candidates. Otherwise, locking out a stolen machine that has left
                    // would hit its replacement, which has the same label.
                    if !may_be_local || found.is_empty() {
                        found.extend(departed.iter().copied().filter(has));
                    }
                    found
                };
                let exact = labelled(str::to_owned);
                if exact.is_empty() { labelled(|label| composed(label).to_lowercase()) } else { exact }
            }
        };
        // If the label is ambiguous, rule out this machine, because a replacement often reuses the label of the lost
        // machine.
        if !may_be_local && candidates.len() > 1 {
            candidates.retain(|peer| *peer != local);
        }
        let shown = name.escape_debug();
        match candidates[..] {
            [peer] if peer == local && !may_be_local => {
                return Err(Error::usage(format!("\"{shown}\" is this machine itself"))
                    .hint("run the command on a machine that stays in the network"));
            }
            [peer] => drop(peers.insert(peer)),
            [] => {
                return Err(Error::usage(format!("No machine of this network is called \"{shown}\""))
                    .hint("`p2p-node network show -l` lists them with their ids"));
            }
            _ => {
                return Err(Error::usage(format!("Several machines are called \"{shown}\""))
                    .hint("use the machine's id instead; `p2p-node network show -l` lists the ids"));
            }
        }
    }
    Ok(peers)
}

pub(crate) fn with_labels(node: &LocalNode, peers: &BTreeSet<PeerId>) -> Vec<LabelledPeer> {
    peers.iter().map(|peer| LabelledPeer { peer_id: peer.to_string(), label: node.fs().names().label(peer) }).collect()
}

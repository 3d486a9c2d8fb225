//! `network`: shows members and the join code, joins another network, rotates the key, and renews the identity.

use std::{
    collections::BTreeSet,
    fmt,
    time::{Duration, SystemTime},
};

use futures::{FutureExt as _, future::ready};
use libp2p::PeerId;
use p2p_node_local::{
    error::{Error, Result},
    identity::network::{RECOVERY_FILE, SavedNetwork},
    node::{LocalNode, MoveOptions},
    report::{
        JoinCodeReport, JoinedNetwork, KeepContent, LabelledPeer, NetworkMember, NetworkReport, NewIdentity, RotatedKey,
    },
    settings::admission,
};
use p2p_protocol::admission::RecoveryCode;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, ls::peer_label, single_item};

/// `network show`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShowRequest {}

impl ApiCommand for ShowRequest {
    const PATH: &'static str = "network/show";
    const READ_ONLY: bool = true;
    type Answer = NetworkReport;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<NetworkReport> {
        ready(show(&node).map(single_item)).boxed()
    }
}

/// `network code`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CodeRequest {}

impl ApiCommand for CodeRequest {
    const PATH: &'static str = "network/code";
    const READ_ONLY: bool = true;
    type Answer = JoinCodeReport;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<JoinCodeReport> {
        let code = node.join_code().map(|code| {
            single_item(JoinCodeReport { code: code.to_text().to_string(), recovery_file: recovery_file(&node) })
        });
        let open = || {
            let name = node.network_name();
            Error::refused(format!("The network \"{name}\" is open, and has no join code"))
                .hint(format!("start the other machine with --network {name}"))
        };
        ready(code.ok_or_else(open)).boxed()
    }
}

/// Returns the path of the recovery code saved by the first start, if the file still exists.
fn recovery_file(node: &LocalNode) -> Option<String> {
    let path = node.data_dir().join(RECOVERY_FILE);
    path.exists().then(|| path.display().to_string())
}

/// `network join` and `network create` on a running daemon.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The network's join code.
    pub code: String,
    /// Whether this machine has just created the network.
    pub founded: bool,
    /// The content to migrate. With `None`, a node that has content refuses to join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_content: Option<KeepContent>,
    /// Whether to migrate versions even if some of their chunks are not stored locally.
    #[serde(default)]
    pub allow_incomplete: bool,
}

/// Omits the secret code, to keep it out of logs.
impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest").field("founded", &self.founded).finish_non_exhaustive()
    }
}

impl ApiCommand for JoinRequest {
    const PATH: &'static str = "network/join";
    const LOCAL_ONLY: bool = true;
    type Answer = JoinedNetwork;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<JoinedNetwork> {
        async move { join(&node, &self).await.map(single_item) }.boxed()
    }
}

async fn join(node: &LocalNode, request: &JoinRequest) -> Result<JoinedNetwork> {
    let admission = admission(None, Some(&request.code)).map_err(Error::usage)?;
    let admission = admission.ok_or_else(|| Error::usage("There is no join code"))?;
    let name = admission.name().to_owned();
    let restarts = admission.membership().id() != node.network_id();
    let mut content = None;
    if restarts {
        if node.is_network_set() {
            let text = format!("The network \"{}\" is fixed in this daemon's settings", node.network_name());
            let (change, then) = match request.keep_content {
                Some(_) => ("remove", "start it again, and repeat this command"),
                None => ("change", "and start it again"),
            };
            return Err(Error::refused(text).hint(format!(
                "{change} --join, --join-file or --network there (command line, environment or config.toml), {then}"
            )));
        }
        let network = SavedNetwork { admission, founded: request.founded };
        match request.keep_content {
            Some(keep) => {
                let options = MoveOptions { keep, allow_incomplete: request.allow_incomplete };
                content = Some(node.request_move(&network, options).await?);
            }
            None => node.request_network(network)?,
        }
    }
    Ok(JoinedNetwork { name, restarts, content })
}

/// `network rotate`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateRequest {
    /// The recovery code.
    pub recovery: String,
    /// Ids or labels of the machines to exclude.
    pub without: Vec<String>,
}

/// Omits the secret code, to keep it out of logs.
impl fmt::Debug for RotateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RotateRequest").field("without", &self.without).finish_non_exhaustive()
    }
}

impl ApiCommand for RotateRequest {
    const PATH: &'static str = "network/rotate";
    type Answer = RotatedKey;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<RotatedKey> {
        async move {
            let code = RecoveryCode::parse(&self.recovery).map_err(|error| {
                Error::usage(format!("The recovery code is invalid: {error}"))
                    .hint("it begins with recover1, and was shown when the network was created")
            })?;
            let without = resolve_peers(&node, &self.without)?;
            let rotated = node.rotate(&code, without).await?;
            Ok(single_item(RotatedKey {
                name: node.network_name().to_owned(),
                key_version: rotated.key_version as u64,
                members: rotated.kept,
                shut_out: with_labels(&node, &rotated.excluded),
            }))
        }
        .boxed()
    }
}

/// `network new-identity`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewIdentityRequest {}

impl ApiCommand for NewIdentityRequest {
    const PATH: &'static str = "network/new-identity";
    type Answer = NewIdentity;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<NewIdentity> {
        async move { Ok(single_item(node.renew().await?.into())) }.boxed()
    }
}

/// Resolves ids and labels to peers. Naming this node is an error.
fn resolve_peers(node: &LocalNode, names: &[String]) -> Result<BTreeSet<PeerId>> {
    let (locate, local) = (&node.services().locate, node.services().network.local());
    let members = node.members()?;
    let mut peers = BTreeSet::new();
    for name in names {
        let candidates: Vec<PeerId> = match name.parse() {
            Ok(peer) => vec![peer],
            Err(_) => {
                let has = |(peer, _): &(PeerId, Duration)| peer_label(locate, peer).as_deref() == Some(name);
                members.iter().filter(|member| has(member)).map(|(peer, _)| *peer).collect()
            }
        };
        let shown = name.escape_debug();
        match candidates[..] {
            [peer] if peer == local => {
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
                    .hint("give the machine's id instead; `p2p-node network show -l` lists the ids"));
            }
        }
    }
    Ok(peers)
}

fn with_labels(node: &LocalNode, peers: &BTreeSet<PeerId>) -> Vec<LabelledPeer> {
    let locate = &node.services().locate;
    peers.iter().map(|peer| LabelledPeer { peer_id: peer.to_string(), label: peer_label(locate, peer) }).collect()
}

fn show(node: &LocalNode) -> Result<NetworkReport> {
    let services = node.services();
    let (local, membership) = (services.network.local(), node.membership());
    let member = |(peer, ago): (PeerId, Duration)| NetworkMember {
        peer_id: peer.to_string(),
        label: peer_label(&services.locate, &peer),
        last_seen: timestamp_ago(ago),
        this: peer == local,
    };
    Ok(NetworkReport {
        name: node.network_name().to_owned(),
        private: membership.is_private(),
        members: node.members()?.into_iter().map(member).collect(),
        key_version: membership.key_version() as u64,
        shut_out: with_labels(node, &membership.excluded_peers()),
        recovery_file: recovery_file(node),
    })
}

/// Formats the time `ago` before now as RFC 3339, in whole seconds.
fn timestamp_ago(ago: Duration) -> String {
    let then = SystemTime::now().checked_sub(ago).unwrap_or(SystemTime::UNIX_EPOCH);
    let seconds = then.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let timestamp = i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    timestamp.unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string()
}

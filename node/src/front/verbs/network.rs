//! `network`: what the node is of, with whom, how others join, how they go, and how this machine joins another network.

use std::{
    collections::BTreeSet,
    fmt,
    time::{Duration, SystemTime},
};

use futures::{FutureExt as _, future::ready};
use libp2p::PeerId;
use p2p_protocol::admission::RecoveryCode;
use serde::{Deserialize, Serialize};

use super::{Answering, Call, Verb, ls::label, one};
use crate::{
    error::{Error, Result},
    identity::network::{Kept, RECOVERY_FILE},
    node::{MoveOptions, Node, Renewed},
    report::{CodeLine, JoinedNetwork, KeepContent, Member, Named, NetworkPage, NewIdentity, RotatedKey},
    settings::admission,
};

/// `network show`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShowRequest {}

impl Verb for ShowRequest {
    const PATH: &'static str = "network/show";
    const ONLY_READS: bool = true;
    type Answer = NetworkPage;

    fn answer(self, node: Node, _: Call) -> Answering<NetworkPage> {
        ready(show(&node).map(one)).boxed()
    }
}

/// `network code`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CodeRequest {}

impl Verb for CodeRequest {
    const PATH: &'static str = "network/code";
    const ONLY_READS: bool = true;
    type Answer = CodeLine;

    fn answer(self, node: Node, _: Call) -> Answering<CodeLine> {
        let code = node
            .join_code()
            .map(|code| one(CodeLine { code: code.to_text().to_string(), recovery_file: recovery_file(&node) }));
        let open = || {
            let name = node.network_name();
            Error::refused(format!("The network \"{name}\" is open, and has no join code"))
                .hint(format!("start the other machine with --network {name}"))
        };
        ready(code.ok_or_else(open)).boxed()
    }
}

/// Where the recovery code lies that the first start left.
fn recovery_file(node: &Node) -> Option<String> {
    let path = node.data_dir().join(RECOVERY_FILE);
    path.exists().then(|| path.display().to_string())
}

/// `network join` and `network create`, where a daemon runs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The network's join code.
    pub code: String,
    /// Whether the network was made for this machine just now.
    pub founded: bool,
    /// What goes along; `None`: a node with content refuses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_content: Option<KeepContent>,
    /// Whether versions may go along of which this machine lacks chunks.
    #[serde(default)]
    pub allow_incomplete: bool,
}

/// The code is for nobody's log.
impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest").field("founded", &self.founded).finish_non_exhaustive()
    }
}

impl Verb for JoinRequest {
    const PATH: &'static str = "network/join";
    const LOCAL_ONLY: bool = true;
    type Answer = JoinedNetwork;

    fn answer(self, node: Node, _: Call) -> Answering<JoinedNetwork> {
        async move { join(&node, &self).await.map(one) }.boxed()
    }
}

async fn join(node: &Node, request: &JoinRequest) -> Result<JoinedNetwork> {
    let admission = admission(None, Some(&request.code)).map_err(Error::usage)?;
    let admission = admission.ok_or_else(|| Error::usage("There is no join code"))?;
    let name = admission.name().to_owned();
    let restarts = admission.membership().id() != node.network_id();
    let mut content = None;
    if restarts {
        if node.is_network_set() {
            let text = format!("The settings of this daemon name its network, \"{}\"", node.network_name());
            let (change, then) = match request.keep_content {
                Some(_) => ("remove", "start it again, and repeat this command"),
                None => ("change", "and start it again"),
            };
            return Err(Error::refused(text).hint(format!(
                "{change} --join, --join-file or --network there (command line, environment or config.toml), {then}"
            )));
        }
        let network = Kept { admission, founded: request.founded };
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
    /// Machines that do not get the new key, by their ids or labels.
    pub without: Vec<String>,
}

/// The code is for nobody's log.
impl fmt::Debug for RotateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RotateRequest").field("without", &self.without).finish_non_exhaustive()
    }
}

impl Verb for RotateRequest {
    const PATH: &'static str = "network/rotate";
    type Answer = RotatedKey;

    fn answer(self, node: Node, _: Call) -> Answering<RotatedKey> {
        async move {
            let code = RecoveryCode::parse(&self.recovery).map_err(|error| {
                Error::usage(format!("That is no recovery code: {error}"))
                    .hint("it begins with recover1, and was shown when the network was made")
            })?;
            let without = named(&node, &self.without)?;
            let rotated = node.rotate(&code, without).await?;
            Ok(one(RotatedKey {
                name: node.network_name().to_owned(),
                key_version: rotated.key_version as u64,
                members: rotated.kept,
                shut_out: shut_out(&node, &rotated.out),
            }))
        }
        .boxed()
    }
}

/// `network new-identity`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewIdentityRequest {}

impl Verb for NewIdentityRequest {
    const PATH: &'static str = "network/new-identity";
    type Answer = NewIdentity;

    fn answer(self, node: Node, _: Call) -> Answering<NewIdentity> {
        async move { Ok(one(node.renew().await?.into())) }.boxed()
    }
}

impl From<Renewed> for NewIdentity {
    fn from(Renewed { before, now }: Renewed) -> Self {
        Self { peer_id: now.to_string(), before: before.to_string() }
    }
}

/// The peers that a user names by their ids or labels; never this one.
fn named(node: &Node, names: &[String]) -> Result<BTreeSet<PeerId>> {
    let (locate, local) = (&node.rooms().locate, node.rooms().network.local());
    let members = node.members()?;
    let mut peers = BTreeSet::new();
    for name in names {
        let called: Vec<PeerId> = match name.parse() {
            Ok(peer) => vec![peer],
            Err(_) => {
                let has = |(peer, _): &(PeerId, Duration)| label(locate, peer).as_deref() == Some(name);
                members.iter().filter(|member| has(member)).map(|(peer, _)| *peer).collect()
            }
        };
        let shown = name.escape_debug();
        match called[..] {
            [peer] if peer == local => {
                return Err(Error::usage(format!("\"{shown}\" is this machine itself"))
                    .hint("run it on one that stays in the network"));
            }
            [peer] => drop(peers.insert(peer)),
            [] => {
                return Err(Error::usage(format!("No machine of this network is called \"{shown}\""))
                    .hint("`p2p-node network show` lists them with their ids"));
            }
            _ => {
                return Err(Error::usage(format!("Several machines are called \"{shown}\""))
                    .hint("give the id of the one that is meant, as `p2p-node network show` has it"));
            }
        }
    }
    Ok(peers)
}

fn shut_out(node: &Node, peers: &BTreeSet<PeerId>) -> Vec<Named> {
    let locate = &node.rooms().locate;
    peers.iter().map(|peer| Named { peer_id: peer.to_string(), label: label(locate, peer) }).collect()
}

fn show(node: &Node) -> Result<NetworkPage> {
    let rooms = node.rooms();
    let (local, membership) = (rooms.network.local(), node.membership());
    let member = |(peer, ago): (PeerId, Duration)| Member {
        peer_id: peer.to_string(),
        label: label(&rooms.locate, &peer),
        last_seen: time(ago),
        this: peer == local,
    };
    Ok(NetworkPage {
        name: node.network_name().to_owned(),
        private: membership.is_private(),
        members: node.members()?.into_iter().map(member).collect(),
        key_version: membership.key_version() as u64,
        shut_out: shut_out(node, &membership.outs()),
        recovery_file: recovery_file(node),
    })
}

/// When it was so long ago, in whole seconds.
fn time(ago: Duration) -> String {
    let then = SystemTime::now().checked_sub(ago).unwrap_or(SystemTime::UNIX_EPOCH);
    let seconds = then.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let timestamp = i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    timestamp.unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string()
}

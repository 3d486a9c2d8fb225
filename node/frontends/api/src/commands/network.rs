//! `network`: shows members and the join code, joins a network, rotates the key, forgets machines, renews the identity.

use std::fmt;

use futures::{FutureExt as _, future::ready};
use p2p_node_daemon::{
    error::{Error, Result},
    identity::network::SavedNetwork,
    node::{LocalNode, MoveOptions},
    report::{ForgottenMachines, JoinCodeReport, JoinedNetwork, KeepContent, NetworkReport, NewIdentity, RotatedKey},
    settings::admission,
};
use p2p_protocol::admission::RecoveryCode;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

/// Request for `network show`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShowRequest {}

impl ApiCommand for ShowRequest {
    const PATH: &'static str = "network/show";
    const READ_ONLY: bool = true;
    type Answer = NetworkReport;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<NetworkReport> {
        ready(node.status().network().map(single_item)).boxed()
    }
}

/// Request for `network code`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CodeRequest {}

impl ApiCommand for CodeRequest {
    const PATH: &'static str = "network/code";
    const READ_ONLY: bool = true;
    type Answer = JoinCodeReport;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<JoinCodeReport> {
        let code = node.join_code().map(|code| {
            single_item(JoinCodeReport {
                code: code.to_text().to_string(),
                recovery_file: node.status().recovery_file(),
            })
        });
        let open = || {
            let name = node.network_name();
            Error::refused(format!("The network \"{name}\" is open, and has no join code"))
                .hint(format!("start the other machine with --network {name}"))
        };
        let answer = code.ok_or_else(open);
        async move {
            node.apply_lock_outs().await;
            answer
        }
        .boxed()
    }
}

/// Request for `network join` or `network create` on a running daemon.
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

/// Request for `network rotate`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateRequest {
    /// The recovery code.
    pub recovery: String,
    /// Ids or labels of the machines to lock out.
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
            let code = parse_recovery(&self.recovery)?;
            Ok(single_item(node.status().rotate_key(&code, &self.without).await?))
        }
        .boxed()
    }
}

fn parse_recovery(text: &str) -> Result<RecoveryCode> {
    RecoveryCode::parse(text).map_err(|error| {
        let why = if text.trim().is_empty() { "it is empty".to_owned() } else { error.to_string() };
        Error::usage(format!("The recovery code is invalid: {why}"))
            .hint("the network's first machine saved it as recovery.txt in its data directory")
    })
}

/// Request for `network forget`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetMachinesRequest {
    /// The recovery code.
    pub recovery: String,
    /// Ids or labels of the machines.
    pub machines: Vec<String>,
}

/// Omits the secret code, to keep it out of logs.
impl fmt::Debug for ForgetMachinesRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ForgetMachinesRequest").field("machines", &self.machines).finish_non_exhaustive()
    }
}

impl ApiCommand for ForgetMachinesRequest {
    const PATH: &'static str = "network/forget";
    type Answer = ForgottenMachines;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<ForgottenMachines> {
        async move {
            let code = parse_recovery(&self.recovery)?;
            Ok(single_item(node.status().forget(&code, &self.machines, &call.progress).await?))
        }
        .boxed()
    }
}

/// Request for `network new-identity`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewIdentityRequest {}

impl ApiCommand for NewIdentityRequest {
    const PATH: &'static str = "network/new-identity";
    type Answer = NewIdentity;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<NewIdentity> {
        async move { Ok(single_item(node.renew().await?.into())) }.boxed()
    }
}

//! `network`: shows members and the join code, joins a network, rotates the key, forgets machines, renews the identity.

use p2p_node_daemon::{
    error::{Error, Result},
    identity::network::SavedNetwork,
    node::{LocalNode, MoveOptions},
    report::{ForgottenMachines, JoinCodeReport, JoinedNetwork, KeepContent, NetworkReport, NewIdentity, RotatedKey},
    settings::admission,
};
use p2p_protocol::admission::RecoveryCode;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `network show`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShowRequest {}

impl ApiCommand for ShowRequest {
    const PATH: &'static str = "network/show";
    const READ_ONLY: bool = true;
    type Answer = NetworkReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<NetworkReport> {
        node.status().network().map(single_item)
    }
}

/// Request for `network code`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CodeRequest {}

impl ApiCommand for CodeRequest {
    const PATH: &'static str = "network/code";
    const READ_ONLY: bool = true;
    type Answer = JoinCodeReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<JoinCodeReport> {
        let code = node.join_code();
        node.apply_lock_outs().await;
        let Some(code) = code else {
            let name = node.network_name();
            let start = p2p_node_platform::shell::command("daemon --network={}", &[name]);
            return Err(Error::refused(format!("The network \"{name}\" is open, and has no join code"))
                .hint(format!("on the other machine, run `{start}`")));
        };
        let report = JoinCodeReport { code: code.to_text().to_string(), recovery_file: node.status().recovery_file() };
        Ok(single_item(report))
    }
}

/// Request for `network join` or `network create` on a running daemon.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The network's join code. It is secret, so it must stay out of logs.
    #[debug(skip)]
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

impl ApiCommand for JoinRequest {
    const PATH: &'static str = "network/join";
    const LOCAL_ONLY: bool = true;
    type Answer = JoinedNetwork;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<JoinedNetwork> {
        let admission = admission(None, Some(&self.code)).map_err(Error::usage)?;
        let admission = admission.ok_or_else(|| Error::usage("There is no join code"))?;
        let name = admission.name().to_owned();
        let restarts = admission.membership().id() != node.network_id();
        let mut content = None;
        if restarts {
            if node.is_network_set() {
                let text = format!("The network \"{}\" is fixed in this daemon's settings", node.network_name());
                let (change, then) = match self.keep_content {
                    Some(_) => ("remove", "start it again, and repeat this command"),
                    None => ("change", "and start it again"),
                };
                return Err(Error::refused(text).hint(format!(
                    "{change} --join, --join-file or --network there (command line, environment or config.toml), {then}"
                )));
            }
            let network = SavedNetwork { admission, founded: self.founded };
            match self.keep_content {
                Some(keep) => {
                    let options = MoveOptions { keep, allow_incomplete: self.allow_incomplete };
                    content = Some(node.request_move(&network, options).await?);
                }
                None => node.request_network(network)?,
            }
        } else {
            node.return_to_network().await?;
        }
        Ok(single_item(JoinedNetwork { name, restarts, content }))
    }
}

/// Request for `network rotate`.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct RotateRequest {
    /// The recovery code. It is secret, so it must stay out of logs.
    #[debug(skip)]
    pub recovery: String,
    /// Ids or labels of the machines to lock out.
    pub without: Vec<String>,
}

impl ApiCommand for RotateRequest {
    const PATH: &'static str = "network/rotate";
    type Answer = RotatedKey;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<RotatedKey> {
        let code = parse_recovery(&self.recovery)?;
        Ok(single_item(node.status().rotate_key(&code, &self.without).await?))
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
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct ForgetMachinesRequest {
    /// The recovery code. It is secret, so it must stay out of logs.
    #[debug(skip)]
    pub recovery: String,
    /// Ids or labels of the machines.
    pub machines: Vec<String>,
}

impl ApiCommand for ForgetMachinesRequest {
    const PATH: &'static str = "network/forget";
    type Answer = ForgottenMachines;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<ForgottenMachines> {
        let code = parse_recovery(&self.recovery)?;
        Ok(single_item(node.status().forget(&code, &self.machines, &call.progress).await?))
    }
}

/// Request for `network new-identity`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewIdentityRequest {}

impl ApiCommand for NewIdentityRequest {
    const PATH: &'static str = "network/new-identity";
    type Answer = NewIdentity;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<NewIdentity> {
        Ok(single_item(node.renew().await?.into()))
    }
}

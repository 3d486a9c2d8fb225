//! Commands that control the daemon itself: stopping it, changing its role and reading its command line.

use p2p_node_daemon::{node::LocalNode, settings::MachineRole};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `stop`. The response is sent before the daemon has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopRequest {}

/// The answer to a [`StopRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopResponse {
    /// One message for each folder with changes that remain only on this machine until its next start. Omitted if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
}

impl ApiCommand for StopRequest {
    const PATH: &'static str = "stop";
    // Restricts the command to the daemon's own user, because other users could not start the daemon again.
    const USES_PATHS: bool = true;
    type Answer = StopResponse;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<StopResponse> {
        let unsaved = node.status().prepare_to_stop().await?;
        node.exit_request().cancel();
        Ok(single_item(StopResponse { unsaved }))
    }
}

/// Request to preview the effect of changing this machine's role, or to apply the change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleRequest {
    /// The new role.
    pub role: MachineRole,
    /// Whether to save the new role and restart the node. Otherwise the effect is only described.
    #[serde(default)]
    pub apply: bool,
}

/// The answer to a [`RoleRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleResponse {
    /// A description of how the new role affects the number of copies.
    pub effect: String,
}

impl ApiCommand for RoleRequest {
    const PATH: &'static str = "role";
    type Answer = RoleResponse;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<RoleResponse> {
        let effect = node.role_effect(self.role).await;
        if self.apply {
            node.request_role(self.role)?;
        }
        Ok(single_item(RoleResponse { effect }))
    }
}

/// Request for the daemon's command line, so that a service can be installed with the same options.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommandLineRequest {}

impl ApiCommand for CommandLineRequest {
    const PATH: &'static str = "command-line";
    // Restricts the command to the daemon's own user, because the command line may contain secrets.
    const USES_PATHS: bool = true;
    type Answer = Vec<String>;

    async fn execute(self, _: LocalNode, _: CommandContext) -> CommandResult<Vec<String>> {
        Ok(single_item(std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect()))
    }
}

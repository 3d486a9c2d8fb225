//! The daemon itself: its end, its role and its options.

use futures::{FutureExt as _, future::ready};
use p2p_node_daemon::{node::LocalNode, settings::MachineRole};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

/// `stop`. The answer comes before the daemon has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopRequest {}

/// The answer to a [`StopRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopResponse {
    /// A line for each folder with changes that stay on this machine until its next start. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
}

impl ApiCommand for StopRequest {
    const PATH: &'static str = "stop";
    // Only those who could start the daemon again may stop it.
    const USES_PATHS: bool = true;
    type Answer = StopResponse;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<StopResponse> {
        async move {
            let unsaved = node.status().prepare_to_stop().await?;
            node.exit_request().cancel();
            Ok(single_item(StopResponse { unsaved }))
        }
        .boxed()
    }
}

/// Asks what a role would do, or changes to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleRequest {
    /// The new role.
    pub role: MachineRole,
    /// Whether to save it, and restart the node.
    #[serde(default)]
    pub apply: bool,
}

/// The answer to a [`RoleRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleResponse {
    /// What the role does to the number of copies, in words.
    pub effect: String,
}

impl ApiCommand for RoleRequest {
    const PATH: &'static str = "role";
    type Answer = RoleResponse;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<RoleResponse> {
        async move {
            let effect = node.role_effect(self.role).await;
            if self.apply {
                node.request_role(self.role)?;
            }
            Ok(single_item(RoleResponse { effect }))
        }
        .boxed()
    }
}

/// Asks for the daemon's command line, so that a service can take its options over.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommandLineRequest {}

impl ApiCommand for CommandLineRequest {
    const PATH: &'static str = "command-line";
    // It may have secrets, which are for the daemon's own user.
    const USES_PATHS: bool = true;
    type Answer = Vec<String>;

    fn execute(self, _: LocalNode, _: CommandContext) -> ResponseFuture<Vec<String>> {
        ready(Ok(single_item(std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect()))).boxed()
    }
}

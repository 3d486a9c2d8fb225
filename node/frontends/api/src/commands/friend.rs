//! `friend`: keeps the backups of other households. Only the daemon's own user may change a friendship or see a code.

use p2p_node_daemon::{
    friends::LinkOptions,
    node::LocalNode,
    report::{FriendLine, FriendOfferReport, FriendRelayReport, FriendRemoveReport, FriendRewindReport},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, single_item};
use crate::wire::WirePath;

/// Request for `friend`, which lists the friends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendListRequest {}

impl ApiCommand for FriendListRequest {
    const PATH: &'static str = "friend";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = FriendLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<FriendLine> {
        Ok(item_stream(node.friends().list().await))
    }
}

/// Request for `friend add`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendAddRequest {
    /// The name of the friend.
    pub name: String,
    /// The quota in bytes, which a new friend needs.
    pub size: Option<u64>,
    /// The absolute path of the backup's directory.
    pub directory: Option<WirePath>,
    /// The network options.
    pub link: LinkOptions,
}

impl ApiCommand for FriendAddRequest {
    const PATH: &'static str = "friend-add";
    const USES_PATHS: bool = true;
    type Answer = FriendOfferReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<FriendOfferReport> {
        let Self { name, size, directory, link } = self;
        Ok(single_item(node.friends().add(name, size, directory.map(|path| path.0), link).await?))
    }
}

/// Request for `friend relay`.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct FriendRelayRequest {
    /// The name of the friend.
    pub name: String,
    /// The relay's code. Without it, the request asks for that code.
    #[debug(skip)]
    pub code: Option<String>,
    /// The port on which the relay listens.
    pub port: Option<u16>,
}

impl ApiCommand for FriendRelayRequest {
    const PATH: &'static str = "friend-relay";
    const USES_PATHS: bool = true;
    type Answer = FriendRelayReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<FriendRelayReport> {
        Ok(single_item(node.friends().relay(self.name, self.code, self.port).await?))
    }
}

/// Request for `friend rewind`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendRewindRequest {
    /// The name of the friend.
    pub name: String,
    /// The time to return to, in Unix milliseconds.
    pub date: u64,
}

impl ApiCommand for FriendRewindRequest {
    const PATH: &'static str = "friend-rewind";
    const USES_PATHS: bool = true;
    type Answer = FriendRewindReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<FriendRewindReport> {
        Ok(single_item(node.friends().rewind(self.name, self.date).await?))
    }
}

/// Request for `friend rm`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendRmRequest {
    /// The name of the friend.
    pub name: String,
}

impl ApiCommand for FriendRmRequest {
    const PATH: &'static str = "friend-rm";
    const USES_PATHS: bool = true;
    type Answer = FriendRemoveReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<FriendRemoveReport> {
        Ok(single_item(node.friends().remove(self.name).await?))
    }
}

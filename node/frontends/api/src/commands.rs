//! The commands that a node executes, each defined once in its own file.
//!
//! An [`ApiCommand`] is a request type that defines its path, its response and its execution. The
//! [`ApiClient`](crate::client::ApiClient) and the routes of every API are derived from that trait and from
//! [`register_all`].

pub mod add;
pub mod add_into;
pub mod backup;
pub mod cat;
pub mod conflicts;
pub mod connect;
pub mod copies;
pub mod dht;
pub mod diff;
pub mod drain;
pub mod edit;
pub mod erase;
pub mod export;
pub mod find;
pub mod friend;
pub mod gc;
pub mod get;
pub mod history;
pub mod import;
pub mod interpret;
pub mod logins;
pub mod ls;
pub mod machine;
pub mod names;
pub mod network;
pub mod parent;
pub mod peers;
pub mod pin;
pub mod previous_version;
pub mod receipt;
pub mod release;
pub mod remote;
pub mod removed;
pub mod restore;
pub mod rm;
pub mod share;
mod sites;
pub mod space;
pub mod stat;
pub mod status;
pub mod sync;
mod undo;
pub mod verify;
pub mod watch;
pub mod web;
pub mod what_if;

use std::future::ready;

use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
};
use p2p_node_util::{progress::JobProgress, worker::TaskGroup};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{io::AsyncRead, sync::watch::Sender};
use tokio_util::sync::CancellationToken;

use crate::encoding::ResponseItem;

/// A command's results, in order. An error is the last item. Dropping the stream cancels the command.
pub type ResponseStream<T> = BoxStream<'static, Result<T>>;
/// A command's results, or an error that precedes the first item.
pub type CommandResult<T> = Result<ResponseStream<T>>;
/// Resolves to a command's results. Dropping it cancels the command.
pub type ResponseFuture<T> = BoxFuture<'static, CommandResult<T>>;
/// Content streamed along with a request.
pub type RequestContent = Box<dyn AsyncRead + Send + Unpin>;

/// A request that a node can execute.
pub trait ApiCommand: Serialize + DeserializeOwned + Send + 'static {
    /// The command's path below the API prefix, the same in every API.
    const PATH: &'static str;
    /// Whether content follows the request.
    const SENDS_CONTENT: bool = false;
    /// Whether the command runs until its client or the node stops.
    const UNTIL_STOPPED: bool = false;
    /// Whether the command changes nothing.
    const READ_ONLY: bool = false;
    /// Whether the command accesses local files by path, which only the node's own user may request.
    const USES_PATHS: bool = false;
    /// Whether the command is offered only on the local socket, and not to browsers.
    const LOCAL_ONLY: bool = false;
    /// The item type of the response.
    type Answer: ResponseItem;

    /// Returns whether this particular request needs the owner's token, even though a phone's login may send the same
    /// command with other arguments.
    fn needs_owner(&self) -> bool {
        false
    }

    /// Executes the command. Any setup that must precede the response is done before the future resolves.
    fn execute(self, node: LocalNode, call: CommandContext)
    -> impl Future<Output = CommandResult<Self::Answer>> + Send;
}

/// The progress channel and content that accompany a request.
#[derive(Default)]
pub struct CommandContext {
    /// Channel for progress updates.
    pub progress: Sender<JobProgress>,
    /// The streamed content, if the command [takes any](ApiCommand::SENDS_CONTENT).
    pub content: Option<RequestContent>,
}

/// Executes commands. Implemented by the node and by test fakes.
pub trait CommandHandler: Clone + Send + Sync + 'static {
    /// Runs a command; see [`ApiCommand::execute`].
    fn handle_command<V: ApiCommand>(&self, command: V, call: CommandContext) -> ResponseFuture<V::Answer>;

    /// Returns the task group in which commands run.
    fn tasks(&self) -> &TaskGroup;
}

impl CommandHandler for LocalNode {
    fn tasks(&self) -> &TaskGroup {
        LocalNode::tasks(self)
    }

    /// Runs the command, and fails it if the node stops first.
    fn handle_command<V: ApiCommand>(&self, command: V, call: CommandContext) -> ResponseFuture<V::Answer> {
        let stopping = self.stopping();
        let response = command.execute(self.clone(), call).boxed();
        async move {
            tokio::select! {
                biased;
                () = stopping.cancelled() => Err(stopping_error()),
                items = response => Ok(until_stopped(stopping.clone(), items?)),
            }
        }
        .boxed()
    }
}

/// Forwards `items`, and ends with an error when `stopping` is cancelled.
fn until_stopped<T: Send + 'static>(stopping: CancellationToken, items: ResponseStream<T>) -> ResponseStream<T> {
    let next = |state: Option<(CancellationToken, ResponseStream<T>)>| async move {
        let (stopping, mut items) = state?;
        let item = tokio::select! {
            biased;
            () = stopping.cancelled() => Err(stopping_error()),
            item = items.next() => item?,
        };
        let rest = item.is_ok().then_some((stopping, items));
        Some((item, rest))
    };
    stream::unfold(Some((stopping, items)), next).boxed()
}

fn stopping_error() -> Error {
    Error::failed("the daemon is stopping").hint("start it again and repeat the command")
}

fn no_content() -> Error {
    Error::failed("nothing was sent")
}

/// A visitor over the command types.
pub trait CommandRegistry {
    /// Registers the command `V`.
    fn register<V: ApiCommand>(&mut self);
}

/// Registers every command.
pub fn register_all(registry: &mut impl CommandRegistry) {
    registry.register::<add::AddRequest>();
    registry.register::<add::AddStreamRequest>();
    registry.register::<remote::ForwardedAddRequest>();
    registry.register::<previous_version::PreviousVersionRequest>();
    registry.register::<remote::OpenRequest>();
    registry.register::<get::GetRequest>();
    registry.register::<cat::CatRequest>();
    registry.register::<export::ExportRequest>();
    registry.register::<import::ImportRequest>();
    registry.register::<ls::LsRequest>();
    registry.register::<ls::LsInsideRequest>();
    registry.register::<pin::LsPinnedRequest>();
    registry.register::<names::LsRemovedRequest>();
    registry.register::<names::OthersRequest>();
    registry.register::<parent::RememberRequest>();
    registry.register::<stat::StatRequest>();
    registry.register::<stat::StatLocalRequest>();
    registry.register::<rm::RmRequest>();
    registry.register::<add_into::PutStagedRequest>();
    registry.register::<edit::MkdirRequest>();
    registry.register::<edit::MvRequest>();
    registry.register::<release::ReleaseRequest>();
    registry.register::<copies::CopiesRequest>();
    registry.register::<conflicts::ConflictsRequest>();
    registry.register::<conflicts::ResolveConflictRequest>();
    registry.register::<cat::DatabaseLogsRequest>();
    registry.register::<sync::SyncStartRequest>();
    registry.register::<sync::SyncListRequest>();
    registry.register::<sync::SyncConfirmRequest>();
    registry.register::<sync::SyncStopRequest>();
    registry.register::<sync::SyncVerifyRequest>();
    registry.register::<find::FindRequest>();
    registry.register::<restore::RestoreRequest>();
    registry.register::<restore::RestorePathsRequest>();
    registry.register::<history::HistoryRequest>();
    registry.register::<diff::DiffRequest>();
    registry.register::<removed::LsRemovedInsideRequest>();
    registry.register::<space::UsageRequest>();
    registry.register::<space::DiskUsageRequest>();
    registry.register::<erase::EraseRequest>();
    registry.register::<erase::ErasePreviewRequest>();
    registry.register::<erase::ErasuresRequest>();
    registry.register::<space::ForgetRequest>();
    registry.register::<space::ForgetPreviewRequest>();
    registry.register::<space::DropPreviewRequest>();
    registry.register::<interpret::InterpretRequest>();
    registry.register::<pin::PinRequest>();
    registry.register::<pin::UnpinRequest>();
    registry.register::<gc::GcRequest>();
    registry.register::<drain::DrainRequest>();
    registry.register::<watch::WatchRequest>();
    registry.register::<verify::VerifyRequest>();
    registry.register::<verify::VerifyReferenceRequest>();
    registry.register::<peers::PeersRequest>();
    registry.register::<dht::RoutingTableRequest>();
    registry.register::<dht::LookupRequest>();
    registry.register::<connect::ConnectRequest>();
    registry.register::<status::StatusRequest>();
    registry.register::<status::DismissRequest>();
    registry.register::<status::SetAsideRequest>();
    registry.register::<status::TestAlertRequest>();
    registry.register::<verify::RestoreTestRequest>();
    registry.register::<what_if::WhatIfRequest>();
    registry.register::<backup::BackupListRequest>();
    registry.register::<backup::BackupAddRequest>();
    registry.register::<backup::BackupRunRequest>();
    registry.register::<backup::BackupVerifyRequest>();
    registry.register::<backup::BackupPruneRequest>();
    registry.register::<backup::BackupRmRequest>();
    registry.register::<backup::BackupRestoreRequest>();
    registry.register::<friend::FriendListRequest>();
    registry.register::<friend::FriendAddRequest>();
    registry.register::<friend::FriendRelayRequest>();
    registry.register::<friend::FriendRewindRequest>();
    registry.register::<friend::FriendRmRequest>();
    registry.register::<machine::RoleRequest>();
    registry.register::<machine::StopRequest>();
    registry.register::<machine::CommandLineRequest>();
    registry.register::<network::ShowRequest>();
    registry.register::<network::CodeRequest>();
    registry.register::<network::RotateRequest>();
    registry.register::<network::ForgetMachinesRequest>();
    registry.register::<network::JoinRequest>();
    registry.register::<web::LinkRequest>();
    registry.register::<web::NewTokenRequest>();
    registry.register::<web::CertificateRequest>();
    registry.register::<logins::LoginCodeRequest>();
    registry.register::<logins::NewPasswordRequest>();
    registry.register::<logins::LoginListRequest>();
    registry.register::<logins::LoginEndRequest>();
    registry.register::<share::ShareRequest>();
    registry.register::<share::ShareListRequest>();
    registry.register::<share::ShareStopRequest>();
    registry.register::<network::NewIdentityRequest>();
}

/// Returns a stream of one item.
fn single_item<T: Send + 'static>(item: T) -> ResponseStream<T> {
    stream::once(ready(Ok(item))).boxed()
}

/// Returns a stream of items that are already available.
fn item_stream<T: Send + 'static>(items: impl IntoIterator<Item = T, IntoIter: Send + 'static>) -> ResponseStream<T> {
    stream::iter(items.into_iter().map(Ok)).boxed()
}

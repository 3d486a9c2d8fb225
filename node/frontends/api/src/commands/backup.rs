//! `backup`: copies outside the network. Only the daemon's own user may name a target, or see a password.

use futures::FutureExt as _;
use p2p_node_daemon::{
    backups::{BackupChoices, BackupLocation},
    node::LocalNode,
    report::{BackupAccess, BackupLine, BackupPruneReport, BackupRestoreLine, BackupRunReport, BackupVerifyReport},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, item_stream, single_item};

/// `backup`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupListRequest {}

impl ApiCommand for BackupListRequest {
    const PATH: &'static str = "backup";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = BackupLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<BackupLine> {
        async move { Ok(item_stream(node.backups().list())) }.boxed()
    }
}

/// `backup add`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupAddRequest {
    /// What to call it.
    pub name: String,
    /// Where it goes.
    pub location: BackupLocation,
    /// What it has, and how often it runs.
    pub choices: BackupChoices,
}

impl ApiCommand for BackupAddRequest {
    const PATH: &'static str = "backup-add";
    const USES_PATHS: bool = true;
    type Answer = BackupAccess;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<BackupAccess> {
        async move { Ok(single_item(node.backups().add(self.name, self.location, self.choices).await?)) }.boxed()
    }
}

/// `backup run`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRunRequest {
    /// The backup.
    pub name: String,
}

impl ApiCommand for BackupRunRequest {
    const PATH: &'static str = "backup-run";
    const LOCAL_ONLY: bool = true;
    type Answer = BackupRunReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<BackupRunReport> {
        async move { Ok(single_item(node.backups().run(&self.name, &call.progress).await?)) }.boxed()
    }
}

/// `backup verify`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupVerifyRequest {
    /// The backup.
    pub name: String,
}

impl ApiCommand for BackupVerifyRequest {
    const PATH: &'static str = "backup-verify";
    const LOCAL_ONLY: bool = true;
    type Answer = BackupVerifyReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<BackupVerifyReport> {
        async move { Ok(single_item(node.backups().verify(&self.name, &call.progress).await?)) }.boxed()
    }
}

/// `backup prune`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupPruneRequest {
    /// The backup.
    pub name: String,
    /// Whether to change nothing.
    pub dry_run: bool,
}

impl ApiCommand for BackupPruneRequest {
    const PATH: &'static str = "backup-prune";
    const USES_PATHS: bool = true;
    type Answer = BackupPruneReport;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<BackupPruneReport> {
        async move { Ok(single_item(node.backups().prune(&self.name, self.dry_run).await?)) }.boxed()
    }
}

/// `backup rm`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRmRequest {
    /// The backup.
    pub name: String,
}

impl ApiCommand for BackupRmRequest {
    const PATH: &'static str = "backup-rm";
    const USES_PATHS: bool = true;
    type Answer = BackupAccess;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<BackupAccess> {
        async move { Ok(single_item(node.backups().remove(&self.name).await?)) }.boxed()
    }
}

/// `backup restore`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRestoreRequest {
    /// Where the repository is.
    pub location: BackupLocation,
    /// The latest time of a snapshot, in Unix seconds.
    pub at: Option<i64>,
    /// The names, or none for everything.
    pub only: Vec<String>,
}

impl ApiCommand for BackupRestoreRequest {
    const PATH: &'static str = "backup-restore";
    const USES_PATHS: bool = true;
    type Answer = BackupRestoreLine;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<BackupRestoreLine> {
        let Self { location, at, only } = self;
        async move { Ok(item_stream(node.backups().restore(location, at, only, call.progress).await?)) }.boxed()
    }
}

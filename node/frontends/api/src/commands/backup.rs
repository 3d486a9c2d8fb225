//! `backup`: manages backups to repositories outside the network. Only the daemon's own user may specify a backup
//! location or see a password.

use p2p_node_daemon::{
    backups::{BackupChoices, BackupLocation},
    node::LocalNode,
    report::{BackupAccess, BackupLine, BackupPruneReport, BackupRestoreLine, BackupRunReport, BackupVerifyReport},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, single_item};

/// Request for `backup`, which lists the configured backups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupListRequest {}

impl ApiCommand for BackupListRequest {
    const PATH: &'static str = "backup";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = BackupLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<BackupLine> {
        Ok(item_stream(node.backups().list()))
    }
}

/// Request for `backup add`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupAddRequest {
    /// The name of the new backup.
    pub name: String,
    /// The location of the backup repository.
    pub location: BackupLocation,
    /// Which folders are backed up, and how often.
    pub choices: BackupChoices,
}

impl ApiCommand for BackupAddRequest {
    const PATH: &'static str = "backup-add";
    const USES_PATHS: bool = true;
    type Answer = BackupAccess;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<BackupAccess> {
        Ok(single_item(node.backups().add(self.name, self.location, self.choices).await?))
    }
}

/// Request for `backup run`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRunRequest {
    /// The name of the backup.
    pub name: String,
}

impl ApiCommand for BackupRunRequest {
    const PATH: &'static str = "backup-run";
    const LOCAL_ONLY: bool = true;
    type Answer = BackupRunReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<BackupRunReport> {
        Ok(single_item(node.backups().run(&self.name, &call.progress).await?))
    }
}

/// Request for `backup verify`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupVerifyRequest {
    /// The name of the backup.
    pub name: String,
}

impl ApiCommand for BackupVerifyRequest {
    const PATH: &'static str = "backup-verify";
    const LOCAL_ONLY: bool = true;
    type Answer = BackupVerifyReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<BackupVerifyReport> {
        Ok(single_item(node.backups().verify(&self.name, &call.progress).await?))
    }
}

/// Request for `backup prune`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupPruneRequest {
    /// The name of the backup.
    pub name: String,
    /// Whether to only report what would be pruned, without deleting anything.
    pub dry_run: bool,
}

impl ApiCommand for BackupPruneRequest {
    const PATH: &'static str = "backup-prune";
    const USES_PATHS: bool = true;
    type Answer = BackupPruneReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<BackupPruneReport> {
        Ok(single_item(node.backups().prune(&self.name, self.dry_run).await?))
    }
}

/// Request for `backup rm`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRmRequest {
    /// The name of the backup.
    pub name: String,
}

impl ApiCommand for BackupRmRequest {
    const PATH: &'static str = "backup-rm";
    const USES_PATHS: bool = true;
    type Answer = BackupAccess;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<BackupAccess> {
        Ok(single_item(node.backups().remove(&self.name).await?))
    }
}

/// Request for `backup restore`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRestoreRequest {
    /// The location of the backup repository.
    pub location: BackupLocation,
    /// Restore from the newest snapshot taken at or before this time, in Unix seconds.
    pub at: Option<i64>,
    /// The stored folders and files to restore. An empty list restores everything.
    pub only: Vec<String>,
}

impl ApiCommand for BackupRestoreRequest {
    const PATH: &'static str = "backup-restore";
    const USES_PATHS: bool = true;
    type Answer = BackupRestoreLine;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<BackupRestoreLine> {
        let Self { location, at, only } = self;
        Ok(item_stream(node.backups().restore(location, at, only, call.progress).await?))
    }
}

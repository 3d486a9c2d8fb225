//! `cat`: streams a file's bytes. Also looks up the log files that hold part of a database's data.

use futures::{StreamExt as _, TryStreamExt as _};
use p2p_node_content::export::ReferencedLogs;
use p2p_node_daemon::{error::Error, node::LocalNode};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, sites::with_readable_version};
use crate::encoding::ContentPiece;

/// Request for `cat`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CatRequest {
    /// Reference to the file.
    pub reference: String,
    /// Offset of the first byte.
    #[serde(default)]
    pub offset: u64,
    /// Number of bytes; `None` reads to the end.
    pub length: Option<u64>,
    /// Whether to ask a quorum for the newest version of the name.
    #[serde(default)]
    pub fresh: bool,
}

impl ApiCommand for CatRequest {
    const PATH: &'static str = "cat";
    const READ_ONLY: bool = true;
    type Answer = ContentPiece;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ContentPiece> {
        let Self { reference, offset, length, fresh } = self;
        let fs = node.fs().clone();
        let open = async {
            let file = fs.resolve(&reference, fresh).await?;
            Ok::<_, Error>(fs.whole_file(file, &reference).await?.read(offset, length)?)
        };
        let pieces = match open.await {
            Ok(pieces) => pieces.map_ok(ContentPiece).err_into::<Error>(),
            Err(why) => return Err(with_readable_version(&fs, &reference, why).await),
        };
        let explain = move |why| {
            let fs = fs.clone();
            let reference = reference.clone();
            async move { Err(with_readable_version(&fs, &reference, why).await) }
        };
        Ok(pieces.or_else(explain).boxed())
    }
}

/// Request for the log files that belong to a database, sent by a client that writes the database file itself. The
/// response is empty for any other content.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseLogsRequest {
    /// Reference to the file.
    pub reference: String,
}

impl ApiCommand for DatabaseLogsRequest {
    const PATH: &'static str = "database-logs";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = ReferencedLogs;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ReferencedLogs> {
        Ok(item_stream(node.fs().database_logs(&self.reference).await?))
    }
}

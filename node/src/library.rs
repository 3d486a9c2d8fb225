//! The library API: commands as methods of an embedded node, without a socket.

use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use p2p_node_api::{
    commands::{
        ApiCommand, CommandContext, CommandHandler as _, RequestContent, ResponseStream,
        add::{AddRequest, AddStreamRequest},
        cat::CatRequest,
        get::GetRequest,
        rm::RmRequest,
        watch::WatchRequest,
    },
    wire::WirePath,
};
use p2p_node_daemon::{
    error::{Error, Result},
    node::{LocalNode, NodeError, ReadyInfo},
    report::{AddOptions, Added, Changed, Got, Update},
    settings::Settings,
};
use tokio::{io::AsyncRead, sync::watch};

/// Handle to a running node. Cheap to clone.
#[derive(Clone, Debug, derive_more::Deref)]
#[cfg_attr(feature = "simulated", derive(derive_more::From))]
pub struct Node(LocalNode);

impl Node {
    /// Opens the data directory, joins its network and starts serving.
    ///
    /// # Errors
    /// The data directory is in use or unreadable, an address cannot be bound, or [`Settings::ephemeral`] is set for
    /// the data directory of a permanent machine.
    pub async fn start(settings: Settings) -> Result<Self, NodeError> {
        LocalNode::start(settings).await.map(Self)
    }

    /// Returns the details for the `ready` line.
    pub fn ready(&self) -> ReadyInfo {
        self.0.ready()
    }

    /// Rejects new work, ends running work and closes the store, all within 10 s. A second call does nothing.
    ///
    /// # Errors
    /// The store's last writes fail or take too long.
    pub async fn stop(&self) -> Result<(), NodeError> {
        self.0.stop().await
    }

    /// Adds `content` as one file. Returns once each chunk is on disk on as many peers as `options` request and the
    /// network has. [`Added::short`] is set if some peers did not confirm their copy.
    ///
    /// # Errors
    /// Reading `content` fails, the store is full, or the name cannot be published.
    pub async fn add(&self, content: impl AsyncRead + Send + Unpin + 'static, options: AddOptions) -> Result<Added> {
        self.run_single(AddStreamRequest { options }, Some(Box::new(content))).await
    }

    /// Adds a file, a whole directory or a symbolic link, like [`add`](Self::add).
    ///
    /// # Errors
    /// As for `add`, or a file under `path` cannot be read.
    pub async fn add_path(&self, path: &Path, options: AddOptions) -> Result<Added> {
        let shown = path.display().to_string();
        self.run_single(AddRequest { path: WirePath(absolute(path)?), shown, options }, None).await
    }

    /// Streams the verified bytes of a file. `reference` is a CID, `CID/path/inside`, a published name or `PEER/NAME`.
    /// Dropping the stream cancels the read, and an error ends the stream.
    ///
    /// # Errors
    /// No reachable peer has the content, or it is not a file.
    pub async fn read(&self, reference: &str) -> Result<BoxStream<'static, Result<Bytes>>> {
        let reference = reference.to_owned();
        let pieces = self.run_command(CatRequest { reference, offset: 0, length: None, fresh: false }, None).await?;
        Ok(pieces.map_ok(|piece| piece.0).boxed())
    }

    /// Writes a file, a directory or a symbolic link to `output`, which must not exist yet.
    ///
    /// # Errors
    /// Part of the content is unavailable, or writing fails. `output` is then not created.
    pub async fn get(&self, reference: &str, output: &Path) -> Result<Got> {
        let output = WirePath(absolute(output)?);
        let directory = output.clone();
        let request = GetRequest {
            reference: reference.to_owned(),
            output: Some(output),
            directory,
            force: false,
            merge: false,
            keep_going: false,
            umask: None,
            fresh: false,
        };
        self.run_single(request, None).await
    }

    /// Removes a file or folder on all nodes. In a private network it stays in the trash for the trash period.
    ///
    /// # Errors
    /// The entry does not exist, or another node of an open network published it.
    pub async fn remove(&self, reference: &str) -> Result<Changed> {
        Ok(self.run_single(RmRequest { references: vec![reference.to_owned()], now: false }, None).await?.changed)
    }

    /// Streams additions, updates and removals in the network from now until the node stops.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn watch(&self) -> Result<BoxStream<'static, Result<Update>>> {
        self.run_command(WatchRequest::default(), None).await
    }

    async fn run_command<V: ApiCommand>(
        &self,
        command: V,
        content: Option<RequestContent>,
    ) -> Result<ResponseStream<V::Answer>> {
        let call = CommandContext { progress: watch::channel(Default::default()).0, content };
        self.handle_command(command, call).await
    }

    async fn run_single<V: ApiCommand>(&self, command: V, content: Option<RequestContent>) -> Result<V::Answer> {
        let nothing = || Error::failed("The node did not respond");
        let mut items = self.run_command(command, content).await?;
        items.next().await.ok_or_else(nothing)?
    }
}

fn absolute(path: &Path) -> Result<std::path::PathBuf> {
    std::path::absolute(path).map_err(|why| Error::usage(format!("The path {} cannot be used: {why}", path.display())))
}

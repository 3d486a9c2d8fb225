//! The library API: commands as methods of an embedded node, without a socket.

use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use p2p_node_api::{
    commands::{
        ApiCommand, CommandContext, CommandHandler as _, RequestContent, ResponseStream,
        add::{AddRequest, AddStreamRequest},
        cat::CatRequest,
        connect::ConnectRequest,
        dht::{LookupRequest, RoutingTableRequest},
        get::GetRequest,
        ls::{LsInsideRequest, LsRequest},
        network::CodeRequest,
        peers::PeersRequest,
        rm::RmRequest,
        watch::WatchRequest,
    },
    wire::WirePath,
};
use p2p_node_daemon::{
    error::{Error, Result},
    node::{LocalNode, NodeError, ReadyInfo},
    report::{AddOptions, Added, CatalogueLine, Changed, DirectoryLine, Got, Lookup, PeerLine, RoutingTable, Update},
    settings::Settings,
};
use tokio::{io::AsyncRead, sync::watch};

/// Handle to a running node. Cheap to clone.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "simulated", derive(derive_more::From))]
pub struct Node(LocalNode);

impl Node {
    /// Opens the data directory and starts serving. The node joins the network that [`Settings::join`] or
    /// [`Settings::join_open`] has set, or else the data directory's, or else it creates a private one. It connects to
    /// other machines in the background.
    ///
    /// # Errors
    /// The data directory is in use or unreadable, an address cannot be bound, or [`Settings::ephemeral`] is set for
    /// the data directory of a permanent machine.
    pub async fn start(settings: Settings) -> Result<Self, NodeError> {
        LocalNode::start(settings).await.map(Self)
    }

    /// Returns this node's peer id, addresses and network.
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

    /// Returns the code with which others can [join](Settings::join) this node's network. Treat it as a password.
    ///
    /// # Errors
    /// The network is open.
    pub async fn join_code(&self) -> Result<String> {
        Ok(self.run_single(CodeRequest {}, None).await?.code)
    }

    /// Connects to a machine of this node's network at an address such as `/ip4/192.0.2.1/tcp/4242`, and returns its
    /// peer id. The other machines are then found through it.
    ///
    /// # Errors
    /// The address is invalid or unreachable, or its machine belongs to another network.
    pub async fn connect(&self, address: &str) -> Result<String> {
        self.run_single(ConnectRequest { address: address.to_owned() }, None).await
    }

    /// Waits, without a time limit, until `count` other machines that store copies are connected. Cancel-safe.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn wait_for_peers(&self, count: usize) -> Result<()> {
        if self.0.status().storing_peers_connected(count).await {
            Ok(())
        } else {
            Err(Error::failed("The node is stopping"))
        }
    }

    /// Lists the connected machines.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn peers(&self) -> Result<Vec<PeerLine>> {
        self.run_command(PeersRequest {}, None).await?.try_collect().await
    }

    /// Returns this node's Kademlia routing table.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn routing_table(&self) -> Result<RoutingTable> {
        self.run_single(RoutingTableRequest {}, None).await
    }

    /// Runs a Kademlia lookup for the root chunk of `reference`, and returns the closest machines. A CID need not be
    /// stored anywhere.
    ///
    /// # Errors
    /// The name or the path does not exist.
    pub async fn look_up(&self, reference: &str) -> Result<Lookup> {
        self.run_single(LookupRequest { reference: reference.to_owned() }, None).await
    }

    /// Lists the current version of every file and folder that is stored in the network, with or without a name.
    /// Without a peer, it lists what this node already knows, so call [`wait_for_peers`](Self::wait_for_peers) first.
    ///
    /// # Errors
    /// The store cannot be read, or a node that has just joined has not received the names yet.
    pub async fn names(&self) -> Result<Vec<CatalogueLine>> {
        self.run_command(LsRequest {}, None).await?.try_collect().await
    }

    /// Lists the entries of a stored folder by name. A file is listed as its only entry.
    ///
    /// # Errors
    /// The reference does not exist, or no reachable peer has the folder.
    pub async fn list(&self, reference: &str) -> Result<Vec<DirectoryLine>> {
        let request = LsInsideRequest { reference: reference.to_owned(), fresh: false };
        self.run_command(request, None).await?.try_collect().await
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
        self.0.handle_command(command, call).await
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

//! An embeddable peer-to-peer store: content added on one machine is kept on several and can be read on all.
//!
//! [`Node::start`] joins a network or creates a private one, and [`Node::stop`] shuts the node down. The other methods
//! of [`Node`] mirror the command line.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use p2p_node::{AddOptions, Node, Settings};
//!
//! let node = Node::start(Settings::new("/srv/store".as_ref())?).await?;
//! let added = node.add(&b"hello"[..], AddOptions::default()).await?;
//! println!("{} is safe on {} machines", added.cid, added.replicas.min);
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `docs/fleet/library.md` shows how to depend on this crate, and `examples/` has two complete programs. Only the items
//! in the crate root are public API. The modules are internals of `p2p-node`, may change, and are documented for
//! contributors. `docs/dev/architecture.md` has their layers.

#[cfg_attr(docsrs, doc(hidden))]
pub mod cli;
mod library;

pub use libp2p::Multiaddr;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_api as api;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_backup as backup;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_cluster as cluster;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_content as content;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_daemon as daemon;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_daemon::{error, identity, node, report, settings};
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_folder as folder;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_net as net;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_store as store;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_util as util;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_vfs as vfs;
#[cfg_attr(docsrs, doc(hidden))]
pub use p2p_node_web as web;

pub use self::{
    error::{Error, Kind},
    library::Node,
    node::{NodeError, ReadyInfo},
    report::{
        AddOptions, Added, CatalogueLine, Changed, ChunkerChoice, ClosePeer, ConfirmedCopies, DirectoryLine,
        Encryption, EntryKind, Got, LabelledPeer, Lookup, OtherVersion, PeerLine, QueriedPeer, RoutingBucket,
        RoutingTable, SkippedFile, Update,
    },
    settings::{MachineRole, Settings},
};

#[cfg(doctest)]
#[doc = include_str!("../../docs/fleet/library.md")]
struct LibraryPage;

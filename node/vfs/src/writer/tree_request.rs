//! Describes the version that a whole tree is to become: its name, options, key and parent.

use p2p_protocol::catalogue::VersionParent;

use crate::{names::folder_base::FolderId, trees::CopyWait};

/// The encryption that a user asks for. An encrypted name always stays encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum KeyChoice {
    /// Use the name's existing encryption, if any.
    #[default]
    Inherited,
    /// Encrypt with the name's key, or with a new random key.
    Random,
    /// Encrypt with a key derived from the content.
    Convergent,
}

/// Selects the parent version of a whole tree.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum TreeParent {
    /// The version that the source folder was last added as or written from, or else this machine's last version.
    #[default]
    Recalled,
    /// All versions of the name, on any machine and with any writer.
    Everything,
    /// No parent. The name must be unused.
    Nothing,
    /// The parent chosen by a synced folder, which has already asked the peers for newer versions.
    Given(VersionParent),
}

/// The user's options for a whole tree. Unset options are inherited from the name.
#[derive(Clone, Default, Debug)]
pub struct TreeRequest {
    /// The name, or `None` for content that is identified only by its CID.
    pub name: Option<String>,
    /// The tree's parent version.
    pub parent: TreeParent,
    /// The local folder or file that the tree comes from.
    pub folder: Option<FolderId>,
    /// The number of versions to keep (0 means all).
    pub keep: Option<u64>,
    /// The number of copies.
    pub replicas: Option<u8>,
    /// The encryption.
    pub key: KeyChoice,
    /// Whether modes and times are stored.
    pub preserve: Option<bool>,
    /// Whether an empty tree may replace a non-empty one.
    pub allow_empty: bool,
    /// Whether the tree comes from a synced folder that has been saved before.
    pub is_resumed: bool,
    /// The copies to wait for.
    pub wait: CopyWait,
}

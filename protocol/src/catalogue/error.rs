//! Errors from decoding or signing a publication.

use super::{MAX_CHUNKS, MAX_NETWORK_BYTES, NameError};

/// Why a publication was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidPublication {
    /// Too short, too long, or bytes left over.
    #[error("the publication's length is wrong")]
    Length,
    /// An unknown format version.
    #[error("unknown publication format {0}")]
    Format(u8),
    /// Unknown flags.
    #[error("unknown publication flags 0x{0:02x}")]
    Flags(u8),
    /// The number of copies is not between 1 and 16.
    #[error("unsupported redundancy {0}: 1 to 16 copies are possible")]
    Replicas(u8),
    /// The content kind is unknown.
    #[error("unknown publication kind {0}")]
    Kind(u8),
    /// The publisher is not an ed25519 peer id, or is not the peer that signed.
    #[error("the publisher is not the ed25519 peer that signed")]
    Publisher,
    /// The root is not a supported CID.
    #[error("the publication's root is not a supported CID")]
    Root,
    /// The name cannot be published.
    #[error("the name is invalid: {0}")]
    Name(NameError),
    /// The label cannot be published.
    #[error("the label is invalid: {0}")]
    Label(NameError),
    /// A name or label that is not UTF-8.
    #[error("the publication's text is not UTF-8")]
    Text,
    /// The version is 0; versions start at 1.
    #[error("the publication's version is 0")]
    Version,
    /// The floor (lowest version to keep) is not between 1 and the version number, or a removal's floor is below its
    /// version number.
    #[error("the publication's lowest kept version {floor} is invalid for version {version}")]
    Floor {
        /// The lowest version to keep.
        floor: u64,
        /// The publication's version.
        version: u64,
    },
    /// The size exceeds the maximum.
    #[error("the publication's size {0} is out of range")]
    Size(u64),
    /// The chunk count is zero or exceeds [`MAX_CHUNKS`].
    #[error("the publication's root has {0} chunks: 1 to {MAX_CHUNKS} are possible")]
    Chunks(u64),
    /// The listing is malformed or does not match the chunk count.
    #[error("the publication's chunk list is invalid: {0}")]
    Listing(&'static str),
    /// The timestamp is beyond the year 9999.
    #[error("the publication's time {0} is out of range")]
    Time(u64),
    /// The network's name is too long to sign for.
    #[error("the network's name has {bytes} bytes, but the limit is {MAX_NETWORK_BYTES}")]
    Network {
        /// Length of the name in bytes.
        bytes: usize,
    },
    /// Not signed by the publisher for this network.
    #[error("the signature is not the publisher's for this network")]
    Signature,
}

impl InvalidPublication {
    /// Returns whether a newer release might accept the publication, in which case its sender is not at fault.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Format(_) | Self::Flags(_) | Self::Replicas(_))
    }
}

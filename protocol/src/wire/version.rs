//! Protocol versions, protocol names and version negotiation (`SPEC.md`, "Compatibility").

/// Feature bit: the node can read manifests that are prefix trees.
pub const PREFIX_TREES: u64 = 1;
/// Feature bit: the node obeys a setting that changes the number of copies for all versions of a name (its timeline).
pub const COPY_SETTINGS: u64 = 2;
/// Feature bit: the node accepts compressed chunks, and several chunks in one frame.
pub const PACKED_CHUNKS: u64 = 4;
/// Feature bit: the node synchronises membership notes, and accepts a digest instead of a list of members.
pub const MEMBER_LIST: u64 = 8;
/// Feature bit in the transfer handshake, set only while the node has indexed the whole keyspace. Such a node can hold
/// a replica in place of a full peer, however far it is from the chunk's key.
pub const ALL_KEYS: u64 = 16;

/// The versions of a protocol that a node accepts: the newest and its predecessor, if any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRange {
    newest: u8,
}

impl VersionRange {
    /// Creates the range that ends at `newest`, which is raised to at least 1.
    pub const fn up_to(newest: u8) -> Self {
        Self { newest: if newest == 0 { 1 } else { newest } }
    }

    /// Returns the newest version.
    pub const fn newest(self) -> u8 {
        self.newest
    }

    /// Yields the accepted versions, newest first. Versions start at 1.
    pub fn accepted(self) -> impl Iterator<Item = u8> {
        [self.newest, self.newest - 1].into_iter().filter(|version| *version > 0)
    }
}

/// The versions and features that a node supports. [`ProtocolSupport::default`] describes this build; tests simulate
/// other builds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProtocolSupport {
    /// Versions of the chunk transfer protocol.
    pub transfer: VersionRange,
    /// Versions of the catalogue sync protocol.
    pub catalogue: VersionRange,
    /// Versions of the audit protocol.
    pub audit: VersionRange,
    /// Feature bits offered in handshakes.
    pub features: u64,
}

impl Default for ProtocolSupport {
    fn default() -> Self {
        Self {
            transfer: VersionRange::up_to(1),
            catalogue: VersionRange::up_to(1),
            audit: VersionRange::up_to(1),
            features: PREFIX_TREES | COPY_SETTINGS | PACKED_CHUNKS | MEMBER_LIST,
        }
    }
}

/// Returns the protocol name `/p2p-node/<network>/<protocol>/<version>`.
pub fn protocol_name(network: &str, protocol: &str, version: u8) -> String {
    format!("/p2p-node/{network}/{protocol}/{version}")
}

/// The names of all accepted versions of one protocol in one network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProtocolNames {
    /// Versions and their names, newest first.
    names: Vec<(u8, String)>,
}

impl ProtocolNames {
    /// Builds the names of `protocol` in `network`.
    pub fn new(network: &str, protocol: &str, versions: VersionRange) -> Self {
        let named = |version| (version, protocol_name(network, protocol, version));
        Self { names: versions.accepted().map(named).collect() }
    }

    /// Yields at most two versions with their names, newest first.
    pub fn names(&self) -> impl Iterator<Item = (u8, &str)> {
        self.names.iter().map(|(version, name)| (*version, name.as_str()))
    }

    /// Returns whether a peer's `advertised` protocols include an accepted version.
    pub fn is_supported_by(&self, advertised: &[String]) -> bool {
        self.names.iter().any(|(_, name)| advertised.contains(name))
    }

    /// Yields the versions to try with a peer, newest first. These are the versions that both sides support. If the
    /// peer advertises none of them, all versions are tried, because its protocol list may not have arrived yet.
    pub fn to_try(&self, advertised: &[String]) -> impl Iterator<Item = (u8, &str)> {
        let known = self.is_supported_by(advertised);
        self.names().filter(move |(_, name)| !known || advertised.iter().any(|other| other == name))
    }
}

/// The version and features at the start of every handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's newest version of the protocol, at least 1. The stream's protocol name determines the version in
    /// use.
    pub version: u8,
    /// Optional features of the sender, one bit each. A feature is used if both sides offer it; unknown bits are
    /// ignored.
    pub features: u64,
}

impl Hello {
    /// Encoded size: version, then features (big-endian).
    pub const BYTES: usize = 9;

    /// Appends the nine-byte encoding.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(self.version);
        out.extend_from_slice(&self.features.to_be_bytes());
    }

    /// Decodes nine bytes. Returns `None` for the invalid version 0.
    pub fn decode(bytes: [u8; Self::BYTES]) -> Option<Self> {
        let [version, features @ ..] = bytes;
        (version > 0).then(|| Self { version, features: u64::from_be_bytes(features) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_strings(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_node_accepts_its_newest_version_and_the_one_before() {
        assert_eq!(VersionRange::up_to(1).accepted().collect::<Vec<_>>(), [1]);
        assert_eq!(VersionRange::up_to(2).accepted().collect::<Vec<_>>(), [2, 1]);
        assert_eq!(VersionRange::up_to(9).accepted().collect::<Vec<_>>(), [9, 8]);
        assert_eq!(VersionRange::up_to(0), VersionRange::up_to(1));
        let protocol_names = ProtocolNames::new("home", "transfer", VersionRange::up_to(2));
        assert_eq!(
            protocol_names.names().map(|(_, name)| name).collect::<Vec<_>>(),
            ["/p2p-node/home/transfer/2", "/p2p-node/home/transfer/1"]
        );
    }

    #[test]
    fn adjacent_releases_negotiate_newest_shared_version() {
        let versions = |newest| ProtocolNames::new("home", "transfer", VersionRange::up_to(newest));
        let [one, two, three] = [1, 2, 3].map(versions);
        let names = |protocol_names: &ProtocolNames| {
            protocol_names.names().map(|(_, name)| name.to_owned()).collect::<Vec<_>>()
        };
        let tried = |protocol_names: &ProtocolNames, advertised: &[String]| {
            protocol_names.to_try(advertised).map(|(v, _)| v).collect::<Vec<_>>()
        };
        assert_eq!((tried(&two, &names(&one)), tried(&one, &names(&two))), (vec![1], vec![1]));
        assert_eq!((tried(&three, &names(&two)), tried(&two, &names(&three))), (vec![2], vec![2]));
        assert_eq!(tried(&three, &names(&three)), [3, 2]);
        assert!(!one.is_supported_by(&names(&three)) && two.is_supported_by(&names(&three)));
        // The peer has not advertised this protocol yet.
        assert_eq!(tried(&two, &to_strings(&["/p2p-node/home/catalogue/1"])), [2, 1]);
    }

    #[test]
    fn hello_matches_spec() {
        let hello = Hello { version: 2, features: 0x0102_0304_0506_0708 };
        let mut bytes = Vec::new();
        hello.encode(&mut bytes);
        assert_eq!(bytes, [2, 1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(Hello::decode([2, 1, 2, 3, 4, 5, 6, 7, 8]), Some(hello));
        assert_eq!(Hello::decode([0; 9]), None);
    }
}

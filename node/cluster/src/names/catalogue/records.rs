//! The catalogue's records in the store's log (`protocol/SPEC.md`, "On disk"): one per retained publication.

use bytes::Bytes;
use p2p_node_store::{PUBLICATION_PREFIX, RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_protocol::{
    PeerId,
    catalogue::{DirectoryCopy, DisplacedPublication, Publication, RepublishOrder, SignedPublication, VersionKey},
};

use super::ChangeKind;

/// Key prefix of publication records, followed by the entry key's prefix and the version.
pub(super) const PREFIX: &[u8] = PUBLICATION_PREFIX;
/// Key of the last assigned position (change sequence number). It is saved separately in case the publication that had
/// it is deleted.
pub(super) const POSITION: &[u8] = LAST_POSITION.prefix();
/// Key of the position up to which this node's own publications are known to have reached a peer.
pub(super) const CONFIRMED: &[u8] = CONFIRMED_POSITION.prefix();
/// Key prefix of publications to republish, followed by the entry key's prefix, the version and a prefix of the value's
/// hash.
pub(super) const DISPLACED: &[u8] = DISPLACED_VERSIONS.prefix();
/// Key prefix of publications to return to their publisher, followed by the network, the publisher and a prefix of the
/// value's hash.
pub(super) const CONFLICT: &[u8] = CONFLICTS.prefix();
/// Length of a value's header: position, event and network.
const HEAD_BYTES: usize = 8 + 1 + 8;
/// The bit of an event byte or an order byte that stands for [`DirectoryCopy::Other`].
const OF_OTHER_COPY: u8 = 0x80;

/// The publication records with only their header decoded, for readers that do not need the publication itself.
pub(super) const HEADERS: RecordTable<PublicationRecord> =
    RecordTable::new(RecordKind::Publication, PublicationRecord::encode, |_, value| PublicationRecord::decode(value));
/// The publication records, decoded in full. All of them are read at every start.
pub(super) const PUBLICATIONS: RecordTable<(PublicationRecord, SignedPublication)> = RecordTable::new(
    RecordKind::Publication,
    |(record, _)| record.encode(),
    |_, value| {
        let record = PublicationRecord::decode(value)?;
        // The signature was verified before the record was written.
        let signed = SignedPublication::decode_trusted(&record.signed_bytes).ok()?;
        Some((record, signed))
    },
);
pub(super) const LAST_POSITION: RecordTable<u64> = RecordTable::number(RecordKind::Position);
pub(super) const CONFIRMED_POSITION: RecordTable<u64> = RecordTable::number(RecordKind::Confirmed);
pub(super) const DISPLACED_VERSIONS: RecordTable<(NetworkTag, DisplacedPublication)> = RecordTable::new(
    RecordKind::Displaced,
    |(network, displaced)| encode_displaced(*network, displaced).expect("what was signed can be encoded").1,
    |_, value| {
        let network = *value.first_chunk()?;
        Some((network, decode_displaced(network, value)?))
    },
);
/// Signed publications whose version number was used twice, saved to be returned to their publisher.
pub(super) const CONFLICTS: RecordTable<Bytes> = RecordTable::new(RecordKind::Conflict, Bytes::clone, |_, value| {
    SignedPublication::decode_trusted(value).is_ok().then(|| value.clone())
});
pub(crate) const FORMATS: StoredFormats =
    &[&PUBLICATIONS, &LAST_POSITION, &CONFIRMED_POSITION, &DISPLACED_VERSIONS, &CONFLICTS];

/// Identifies the network that a publication was signed for: the first bytes of the BLAKE3 hash of its name.
pub(super) type NetworkTag = [u8; 8];

/// See [`NetworkTag`].
pub(super) fn network_tag(name: &str) -> NetworkTag {
    let mut tag = NetworkTag::default();
    tag.copy_from_slice(&blake3::hash(name.as_bytes()).as_bytes()[..8]);
    tag
}

/// Returns the peer id that follows the network tag in a key.
pub(crate) fn peer_in_key(kind: RecordKind, key: &[u8]) -> Option<PeerId> {
    PeerId::from_bytes(key.get(kind.prefix().len() + size_of::<NetworkTag>()..)?).ok()
}

/// Reads the position up to which this node's own publications are known to have reached a peer. An unreadable record
/// yields 0, so that no publication counts as confirmed.
pub(super) fn confirmed_position(store: &Store) -> Result<Option<u64>, StoreError> {
    match CONFIRMED_POSITION.get(store, CONFIRMED) {
        Err(StoreError::Unreadable(_)) => Ok(Some(0)),
        read => read,
    }
}

/// Returns the record key of a version. Keys sort by entry and then by version.
pub(super) fn key(VersionKey { entry, version }: &VersionKey) -> Bytes {
    [PREFIX, entry, &version.to_be_bytes()].concat().into()
}

/// Returns whether `record` is the record key of `publication`.
pub(super) fn is_key_of(record: &[u8], publication: &Publication) -> bool {
    record == key(&publication.version_key())
}

/// The decoded value of a publication record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PublicationRecord {
    /// Sequence number of the change on this node, from 1.
    pub(super) position: u64,
    /// The change reported to watchers, or `None` if a later version was already current.
    pub(super) event: Option<ChangeKind>,
    /// The copy of the data directory that wrote the publication, if it has this node's identity.
    pub(super) written_by: DirectoryCopy,
    /// The publication's network. A data directory may have been used in several.
    pub(super) network: NetworkTag,
    /// The publication, verified for that network before it was written.
    pub(super) signed_bytes: Bytes,
}

impl PublicationRecord {
    pub(super) fn encode(&self) -> Bytes {
        let event = match self.event {
            None => 0,
            Some(ChangeKind::Added) => 1,
            Some(ChangeKind::Updated) => 2,
            Some(ChangeKind::Removed) => 3,
        };
        [&self.position.to_be_bytes()[..], &[with_copy(event, self.written_by)], &self.network, &self.signed_bytes]
            .concat()
            .into()
    }

    pub(super) fn decode(value: &Bytes) -> Option<Self> {
        let (position, rest) = value.split_first_chunk()?;
        let (event, rest) = rest.split_first()?;
        let (network, _) = rest.split_first_chunk()?;
        let (event, written_by) = split_copy(*event);
        let event = match event {
            0 => None,
            1 => Some(ChangeKind::Added),
            2 => Some(ChangeKind::Updated),
            3 => Some(ChangeKind::Removed),
            _ => return None,
        };
        Some(Self {
            position: u64::from_be_bytes(*position),
            event,
            written_by,
            network: *network,
            signed_bytes: value.slice(HEAD_BYTES..),
        })
    }
}

fn with_copy(byte: u8, copy: DirectoryCopy) -> u8 {
    if copy == DirectoryCopy::Other { byte | OF_OTHER_COPY } else { byte }
}

/// Reverses [`with_copy`].
fn split_copy(byte: u8) -> (u8, DirectoryCopy) {
    (byte & !OF_OTHER_COPY, if byte & OF_OTHER_COPY == 0 { DirectoryCopy::This } else { DirectoryCopy::Other })
}

/// Encodes the key and value for a publication to republish. Returns `None` if the publication is invalid.
pub(super) fn encode_displaced(network: NetworkTag, displaced: &DisplacedPublication) -> Option<(Bytes, Bytes)> {
    let VersionKey { entry, version } = displaced.publication.version_key();
    let (order, keep) = match displaced.order {
        RepublishOrder::ByTime | RepublishOrder::Unordered => (0, 0),
        RepublishOrder::Newest(keep) => (1, keep),
    };
    let publication = displaced.publication.to_unsigned_bytes().ok()?;
    let value = [&network[..], &[with_copy(order, displaced.written_by)], &keep.to_be_bytes(), &publication].concat();
    let hash = blake3::hash(&value);
    Some(([DISPLACED, &entry, &version.to_be_bytes(), &hash.as_bytes()[..8]].concat().into(), value.into()))
}

/// Decodes a value written by [`encode_displaced`], if it belongs to `network`.
fn decode_displaced(network: NetworkTag, value: &[u8]) -> Option<DisplacedPublication> {
    let (order, rest) = value.strip_prefix(&network)?.split_first()?;
    let (keep, publication) = rest.split_first_chunk()?;
    let (order, written_by) = split_copy(*order);
    let order = match order {
        0 => RepublishOrder::ByTime,
        1 => RepublishOrder::Newest(u64::from_be_bytes(*keep)),
        _ => return None,
    };
    Some(DisplacedPublication { publication: Publication::from_unsigned_bytes(publication).ok()?, order, written_by })
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{ChunkRef, Cid, Codec, catalogue::ContentKind, manifest::ChunkListing};

    use super::*;

    #[test]
    fn record_encoding_matches_the_specification() {
        for (event, written_by, code) in [
            (None, DirectoryCopy::This, 0),
            (Some(ChangeKind::Added), DirectoryCopy::This, 1),
            (Some(ChangeKind::Updated), DirectoryCopy::This, 2),
            (Some(ChangeKind::Removed), DirectoryCopy::This, 3),
            (Some(ChangeKind::Updated), DirectoryCopy::Other, 0x82),
        ] {
            let network = network_tag("main");
            let value = PublicationRecord {
                position: 258,
                event,
                written_by,
                network,
                signed_bytes: Bytes::from_static(b"signed"),
            };
            let tag = [0xe7, 0x26, 0x31, 0x8b, 0xbc, 0x3f, 0xd7, 0x5a];
            let bytes = Bytes::from([&[0, 0, 0, 0, 0, 0, 1, 2, code][..], &tag, b"signed"].concat());
            assert_eq!(value.encode(), bytes);
            assert_eq!(PublicationRecord::decode(&bytes), Some(value));
        }
        for bad in [&[][..], &[0; 8], &[0; 16], &[4; 20]] {
            assert_eq!(PublicationRecord::decode(&Bytes::from_static(bad)), None);
        }
    }

    #[test]
    fn displaced_record_round_trips() {
        let publisher = crate::fixture::keypair(1).public().to_peer_id();
        let root = Cid::of(Codec::Raw, b"x");
        let publication = Publication {
            publisher,
            name: Some("diary".to_owned()),
            label: "x".to_owned(),
            root,
            kind: ContentKind::File,
            size: 1,
            replicas: 3,
            chunks: 1,
            listing: ChunkListing::Inline(vec![ChunkRef { cid: root, length: 1 }]),
            version: 258,
            floor: 7,
            time_milliseconds: 1,
            removed: false,
            wrapped_key: None,
            lineage: Default::default(),
        };
        let body = publication.to_unsigned_bytes().expect("it is valid");
        let network = network_tag("main");
        for (order, written_by, bytes) in [
            (RepublishOrder::ByTime, DirectoryCopy::This, [0, 0, 0, 0, 0, 0, 0, 0, 0]),
            (RepublishOrder::ByTime, DirectoryCopy::Other, [0x80, 0, 0, 0, 0, 0, 0, 0, 0]),
            (RepublishOrder::Newest(10), DirectoryCopy::This, [1, 0, 0, 0, 0, 0, 0, 0, 10]),
        ] {
            let expected = DisplacedPublication { publication: publication.clone(), order, written_by };
            let (key, value) = encode_displaced(network, &expected).expect("it is valid");
            assert_eq!(value, [&network[..], &bytes, &body].concat());
            let entry = publication.key().prefix();
            let hash = blake3::hash(&value);
            assert_eq!(
                key,
                [b"catalogue/lost/", &entry[..], &[0, 0, 0, 0, 0, 0, 1, 2], &hash.as_bytes()[..8]].concat()
            );
            assert_eq!(decode_displaced(network, &value), Some(expected));
            assert_eq!(decode_displaced(network_tag("lab"), &value), None);
        }
    }
}

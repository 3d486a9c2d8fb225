//! Catalogue support for migrating publications from another format or network. They are signed again and keep their
//! version numbers and timestamps.

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::boxed;
use p2p_protocol::catalogue::{
    DirectoryCopy, DisplacedPublication, EntryKey, HiddenName, MergeOutcome, Publication, SignedPublication,
};

use super::{
    Catalogue, ChangeKind, PublishError,
    records::{self, NetworkTag, PublicationRecord},
};

/// Key prefixes of the records that belong to one network.
pub const NETWORK_RECORDS: [&[u8]; 3] = [records::PREFIX, records::DISPLACED, records::CONFLICT];

impl Catalogue {
    /// Signs a publication of this node unchanged and merges it. [`flush_migrated`](Self::flush_migrated) makes it
    /// durable.
    ///
    /// # Errors
    /// Fails if it cannot be signed, the catalogue is full, or a duplicate identity has disabled publishing.
    #[boxed]
    pub async fn publish_migrated(&self, keypair: &Keypair, publication: &Publication) -> Result<(), PublishError> {
        if self.ledger.is_publishing_disabled() {
            return Err(PublishError::DuplicateIdentity);
        }
        let signed = sign(keypair, self.ledger.network_name(), publication)?;
        match self.ledger.receive_from(signed, DirectoryCopy::This).await {
            MergeOutcome::Refused => Err(PublishError::QuotaExceeded(self.ledger.map().limits().entries_per_publisher)),
            _ => Ok(()),
        }
    }

    /// Waits until the migrated publications are on disk, and schedules a catalogue sync to spread them.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn flush_migrated(&self) -> Result<(), StoreError> {
        self.ledger.flushed().await?;
        self.ledger.notify_new();
        Ok(())
    }
}

fn sign(keypair: &Keypair, network: &str, publication: &Publication) -> Result<SignedPublication, PublishError> {
    SignedPublication::sign(keypair, network, publication.clone())
        .map_err(|why| PublishError::invalid(publication, why.to_string()))
}

/// The network for which a store's publications are signed. The records have only a hash of its id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredNetwork(NetworkTag);

impl StoredNetwork {
    /// Returns the `expected` network, unless the store has publications and none of them belongs to that network. Then
    /// it returns their network. Blocks.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub fn find(store: &Store, expected: &str) -> Result<Self, StoreError> {
        let expected = records::network_tag(expected);
        let mut found = expected;
        for record in records::HEADERS.each_readable(store, records::PREFIX) {
            found = record?.1.network;
            if found == expected {
                break;
            }
        }
        Ok(Self(found))
    }

    /// Returns whether this is the network with the id `network`.
    pub fn is(self, network: &str) -> bool {
        self.0 == records::network_tag(network)
    }
}

/// Reads the stored entries of `network`, each as its retained versions, oldest first. Blocks.
pub fn stored_entries(
    store: &Store,
    network: StoredNetwork,
) -> impl Iterator<Item = Result<Vec<Publication>, StoreError>> {
    entries_under(store, network, records::PREFIX)
}

/// Reads the retained versions of one entry, oldest first. Blocks.
///
/// # Errors
/// Fails if the store fails.
pub fn stored_entry(store: &Store, network: StoredNetwork, key: &EntryKey) -> Result<Vec<Publication>, StoreError> {
    entries_under(store, network, &entry_prefix(key)).next().unwrap_or(Ok(Vec::new()))
}

fn entries_under<'a>(
    store: &'a Store,
    StoredNetwork(network): StoredNetwork,
    prefix: &'a [u8],
) -> impl Iterator<Item = Result<Vec<Publication>, StoreError>> {
    let of_network = move |(_, (value, signed)): (Bytes, (PublicationRecord, SignedPublication))| {
        (value.network == network).then(|| signed.into_parts().0)
    };
    let all = records::PUBLICATIONS.each_readable(store, prefix);
    let mut all = all.filter_map(move |record| record.map(of_network).transpose()).peekable();
    std::iter::from_fn(move || {
        Some(all.next()?.map(|first| {
            let (key, mut floor) = (first.key(), first.floor);
            let mut versions = vec![first];
            while let Some(Ok(next)) = all.next_if(|next| next.as_ref().is_ok_and(|next| next.key() == key)) {
                floor = floor.max(next.floor);
                versions.push(next);
            }
            versions.retain(|publication| publication.version >= floor);
            versions
        }))
    })
}

/// Reads this node's publications in `network` that were acknowledged, then lost their version number in a conflict,
/// and have yet to be republished. Blocks.
pub fn stored_displaced<'a>(
    store: &'a Store,
    StoredNetwork(network): StoredNetwork,
) -> impl Iterator<Item = Result<DisplacedPublication, StoreError>> + use<'a> {
    let all = records::DISPLACED_VERSIONS.each_readable(store, records::DISPLACED);
    all.filter_map(move |record| record.map(|(_, (of, displaced))| (of == network).then_some(displaced)).transpose())
}

pub(crate) fn is_stored(store: &Store, version: &Publication) -> Result<bool, StoreError> {
    Ok(store.record(&records::key(&version.version_key()))?.is_some())
}

/// Returns the key prefix shared by the records of an entry's versions.
pub fn entry_prefix(key: &EntryKey) -> Vec<u8> {
    [records::PREFIX, &key.prefix()].concat()
}

/// Returns whether `entry` is `name` itself or one of its hidden entries, such as a snapshot series.
pub fn belongs_to(entry: &str, name: &str) -> bool {
    entry == name || HiddenName::parse(entry).is_some_and(|hidden| hidden.belongs_to(name))
}

/// Returns whether a publication record holds a removal.
pub fn is_removal(value: &Bytes) -> bool {
    let signed =
        PublicationRecord::decode(value).and_then(|value| SignedPublication::decode_trusted(&value.signed_bytes).ok());
    signed.is_some_and(|signed| signed.publication().removed)
}

/// Builds the initial key-value records of a catalogue in another network.
#[derive(Debug)]
pub struct RecordSigner<'a> {
    keypair: &'a Keypair,
    network: &'a str,
    tag: NetworkTag,
    /// The last assigned position. Positions are never reused, even across networks.
    position: u64,
}

impl<'a> RecordSigner<'a> {
    /// Creates a signer that continues after the last position in `store`. Blocks.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub fn new(store: &Store, keypair: &'a Keypair, network: &'a str) -> Result<Self, StoreError> {
        let mut position = records::LAST_POSITION.get_readable(store, records::POSITION)?.unwrap_or(0);
        for record in records::HEADERS.each_readable(store, records::PREFIX) {
            position = position.max(record?.1.position);
        }
        Ok(Self { keypair, network, tag: records::network_tag(network), position })
    }

    /// Signs one version and returns its record. Only the current version is reported to watchers.
    ///
    /// # Errors
    /// Fails if the publication cannot be signed.
    pub fn publication(&mut self, publication: &Publication, current: bool) -> Result<(Bytes, Bytes), PublishError> {
        let signed_bytes = sign(self.keypair, self.network, publication)?.into_parts().1.into();
        self.position += 1;
        let event = (current && publication.is_content()).then_some(ChangeKind::Added);
        let value = PublicationRecord {
            position: self.position,
            event,
            written_by: DirectoryCopy::This,
            network: self.tag,
            signed_bytes,
        };
        Ok((records::key(&publication.version_key()), value.encode()))
    }

    /// Returns the record for a publication that has yet to be republished.
    pub fn displaced(&self, displaced: &DisplacedPublication) -> Option<(Bytes, Bytes)> {
        records::encode_displaced(self.tag, displaced)
    }

    /// Returns the final records. They mark all publications as confirmed, so none is held back from the first peer.
    pub fn finish(self) -> [(Bytes, Bytes); 2] {
        [records::POSITION, records::CONFIRMED].map(|key| (key.into(), self.position.to_be_bytes().to_vec().into()))
    }
}

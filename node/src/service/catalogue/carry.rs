//! The catalogue's part in carrying publications over from another format or network: they are signed anew, and keep their
//! version numbers and times.

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_protocol::catalogue::{EntryKey, Lost, Outcome, Publication, SignedPublication};

use super::{
    Catalogue, Event, PublishError,
    records::{self, NetworkTag, Value},
};
use crate::store::{Store, StoreError};

/// Key prefixes of the records that belong to one network.
pub const NETWORK_RECORDS: [&[u8]; 3] = [records::PREFIX, records::LOST, records::CONFLICT];

impl Catalogue {
    /// Signs a publication of this node as it is, and merges it. [`flush_carried`](Self::flush_carried) makes it durable.
    ///
    /// # Errors
    /// It cannot be signed, the catalogue is full, or another machine goes on with this identity.
    pub async fn carry_over(&self, keypair: &Keypair, publication: &Publication) -> Result<(), PublishError> {
        if self.ledger.has_yielded() {
            return Err(PublishError::Copied);
        }
        match self.ledger.take(sign(keypair, self.ledger.network_name(), publication)?).await {
            Outcome::Beyond => Err(PublishError::Share(self.ledger.map().limits().entries_per_publisher)),
            _ => Ok(()),
        }
    }

    /// Waits until what was carried over is on disk, and has it offered to peers.
    ///
    /// # Errors
    /// The store's.
    pub async fn flush_carried(&self) -> Result<(), StoreError> {
        self.ledger.flushed().await?;
        self.ledger.set_fresh();
        Ok(())
    }
}

fn sign(keypair: &Keypair, network: &str, publication: &Publication) -> Result<SignedPublication, PublishError> {
    SignedPublication::sign(keypair, network, publication.clone())
        .map_err(|why| PublishError::invalid(publication, why.to_string()))
}

/// Reads the entries that a store has of `network`: the standing versions of each, oldest first. Blocks.
pub fn stored_entries<'a>(
    store: &'a Store,
    network: &str,
) -> impl Iterator<Item = Result<Vec<Publication>, StoreError>> + use<'a> {
    let network = records::network_tag(network);
    let decode = move |(_, value): (Bytes, Bytes)| {
        let value = Value::decode(&value).filter(|value| value.network == network)?;
        Some(SignedPublication::read_back(&value.signed_bytes).ok()?.into_parts().0)
    };
    let mut all =
        store.each_record(records::PREFIX).filter_map(move |record| record.map(decode).transpose()).peekable();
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

/// Reads what this node acknowledged in `network` and still has to publish again. Blocks.
pub fn stored_lost<'a>(store: &'a Store, network: &str) -> impl Iterator<Item = Result<Lost, StoreError>> + use<'a> {
    let network = records::network_tag(network);
    let decode = move |(_, value): (Bytes, Bytes)| records::read_lost(network, &value);
    store.each_record(records::LOST).filter_map(move |record| record.map(decode).transpose())
}

/// The key prefix of the records of one entry's versions.
pub fn entry_prefix(key: &EntryKey) -> Vec<u8> {
    [records::PREFIX, &key.place()].concat()
}

/// Whether the value of such a record holds a removal.
pub fn is_removal(value: &Bytes) -> bool {
    let signed = Value::decode(value).and_then(|value| SignedPublication::read_back(&value.signed_bytes).ok());
    signed.is_some_and(|signed| signed.publication().removed)
}

/// Makes the records, each a key and a value, that a catalogue begins with in another network.
#[derive(Debug)]
pub struct RecordSigner<'a> {
    keypair: &'a Keypair,
    network: &'a str,
    tag: NetworkTag,
    /// The last one that was given. Positions are never given twice, whatever the network.
    position: u64,
}

impl<'a> RecordSigner<'a> {
    /// Continues after the positions that `store` has. Blocks.
    ///
    /// # Errors
    /// The store's.
    pub fn new(store: &Store, keypair: &'a Keypair, network: &'a str) -> Result<Self, StoreError> {
        let noted = store.record(records::POSITION)?.and_then(|value| value[..].try_into().ok());
        let mut position = noted.map_or(0, u64::from_be_bytes);
        for record in store.each_record(records::PREFIX) {
            position = position.max(Value::decode(&record?.1).map_or(0, |value| value.position));
        }
        Ok(Self { keypair, network, tag: records::network_tag(network), position })
    }

    /// Signs one version. Watchers are told only of the current one.
    ///
    /// # Errors
    /// It cannot be signed.
    pub fn publication(&mut self, publication: &Publication, current: bool) -> Result<(Bytes, Bytes), PublishError> {
        let signed_bytes = sign(self.keypair, self.network, publication)?.into_parts().1.into();
        self.position += 1;
        let event = (current && !publication.removed).then_some(Event::Added);
        let value = Value { position: self.position, event, network: self.tag, signed_bytes };
        Ok((records::key(&publication.version_key()), value.encode()))
    }

    /// Notes a publication that is still to be published again.
    pub fn lost(&self, lost: &Lost) -> Option<(Bytes, Bytes)> {
        records::lost(self.tag, lost)
    }

    /// Returns the last records. All counts as settled: the first peer that is met gets it at once.
    pub fn finish(self) -> [(Bytes, Bytes); 2] {
        [records::POSITION, records::SETTLED].map(|key| (key.into(), self.position.to_be_bytes().to_vec().into()))
    }
}

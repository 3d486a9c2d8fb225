//! A bounded Kademlia record store that holds only provider records.
//!
//! libp2p's `MemoryStore` preallocates twenty providers per key and accepts at most 1,024 keys, whereas this store
//! allocates on demand. Value records (`PUT_VALUE`) are refused, because chunks and publications are never stored in
//! the DHT.

use std::{
    borrow::Cow,
    collections::HashMap,
    time::{Duration, Instant},
};

use libp2p::{
    PeerId,
    kad::{
        ProviderRecord, Record, RecordKey,
        store::{Error, RecordStore, Result},
    },
    multiaddr::Protocol,
};
use p2p_protocol::addresses::ROUTING_BUDGET;

use super::address;

/// Lifetime of a record that is not announced again.
pub(super) const RECORD_TTL: Duration = Duration::from_secs(48 * 60 * 60);
/// Minimum time between two sweeps for expired records. libp2p removes one only when it is looked up.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Maximum records: about 300 bytes each, or 10 MiB in total.
const MAX_RECORDS: usize = 32_768;
/// Maximum records per peer, so that one peer cannot fill the store.
const MAX_RECORDS_PER_PEER: usize = 8_192;
/// Maximum providers per key: Kademlia's k.
const MAX_PROVIDERS: usize = 20;
/// Maximum key size. A multihash has 34 bytes.
const MAX_KEY_BYTES: usize = 128;

/// Provider records, by key.
#[derive(Debug)]
pub(super) struct ProviderStore {
    local: PeerId,
    records: HashMap<RecordKey, Vec<ProviderRecord>>,
    counts: HashMap<PeerId, usize>,
    total: usize,
    swept_at: Instant,
}

impl ProviderStore {
    /// Creates an empty store for the node `local`.
    pub fn new(local: PeerId) -> Self {
        Self { local, records: HashMap::new(), counts: HashMap::new(), total: 0, swept_at: Instant::now() }
    }

    fn remove_expired(&mut self, now: Instant) {
        if now < self.swept_at + SWEEP_INTERVAL {
            return;
        }
        self.swept_at = now;
        let expired = self.records.values().flatten().filter(|record| record.is_expired(now));
        for (key, provider) in Vec::from_iter(expired.map(|record| (record.key.clone(), record.provider))) {
            self.remove_provider(&key, &provider);
        }
    }
}

impl RecordStore for ProviderStore {
    type RecordsIter<'a> = std::iter::Empty<Cow<'a, Record>>;
    type ProvidedIter<'a> = std::iter::Empty<Cow<'a, ProviderRecord>>;

    fn get(&self, _: &RecordKey) -> Option<Cow<'_, Record>> {
        None
    }

    fn put(&mut self, _: Record) -> Result<()> {
        Err(Error::MaxRecords)
    }

    fn remove(&mut self, _: &RecordKey) {}

    fn records(&self) -> Self::RecordsIter<'_> {
        std::iter::empty()
    }

    fn add_provider(&mut self, mut record: ProviderRecord) -> Result<()> {
        if record.key.as_ref().len() > MAX_KEY_BYTES {
            return Err(Error::ValueTooLarge);
        }
        self.remove_expired(Instant::now());
        record.addresses = address::within_budget(address::usable(record.addresses, true), ROUTING_BUDGET);
        if record.provider == self.local {
            // This node's own record gets a placeholder address, because libp2p would fill an empty list with all of
            // its addresses. A peer that requests the record is already connected, and needs none.
            record.addresses = vec![Protocol::P2p(self.local).into()];
            record.expires = Some(Instant::now() + RECORD_TTL);
        }
        if let Some(known) = self.records.get_mut(&record.key) {
            if let Some(old) = known.iter_mut().find(|old| old.provider == record.provider) {
                *old = record;
                return Ok(());
            }
            if known.len() >= MAX_PROVIDERS && record.provider != self.local {
                return Ok(());
            }
        }
        let own = record.provider == self.local;
        let count = self.counts.get(&record.provider).copied().unwrap_or(0);
        if self.total >= MAX_RECORDS || (count >= MAX_RECORDS_PER_PEER && !own) {
            return Err(Error::MaxProvidedKeys);
        }
        *self.counts.entry(record.provider).or_default() += 1;
        self.total += 1;
        self.records.entry(record.key.clone()).or_default().push(record);
        Ok(())
    }

    fn providers(&self, key: &RecordKey) -> Vec<ProviderRecord> {
        self.records.get(key).cloned().unwrap_or_default()
    }

    fn provided(&self) -> Self::ProvidedIter<'_> {
        // Kademlia calls this only to republish, which is disabled.
        std::iter::empty()
    }

    fn remove_provider(&mut self, key: &RecordKey, peer: &PeerId) {
        let Some(records) = self.records.get_mut(key) else { return };
        let Some(index) = records.iter().position(|record| record.provider == *peer) else { return };
        records.swap_remove(index);
        if records.is_empty() {
            self.records.remove(key);
        }
        self.total -= 1;
        if let Some(count) = self.counts.get_mut(peer) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: u32, peer: PeerId) -> ProviderRecord {
        ProviderRecord::new(RecordKey::new(&key.to_be_bytes()), peer, Vec::new())
    }

    #[test]
    fn one_peer_cannot_fill_the_store() {
        let local = PeerId::random();
        let mut store = ProviderStore::new(local);
        let hostile = PeerId::random();
        let taken = (0..20_000).filter(|key| store.add_provider(record(*key, hostile)).is_ok()).count();
        assert_eq!(taken, MAX_RECORDS_PER_PEER);
        assert!(store.add_provider(record(1, PeerId::random())).is_ok());
        assert!(store.add_provider(record(30_000, local)).is_ok());
    }

    #[test]
    fn own_records_expire_and_free_their_capacity() {
        let local = PeerId::random();
        let mut store = ProviderStore::new(local);
        for key in 0..10 {
            store.add_provider(record(key, local)).expect("room");
            store.add_provider(record(key, local)).expect("the same again");
        }
        store.remove_expired(Instant::now() + RECORD_TTL / 2);
        assert_eq!(store.providers(&record(9, local).key).len(), 1);
        store.remove_expired(Instant::now() + RECORD_TTL);
        // The private counters are inspected, because the public interface does not reveal this memory bound.
        assert_eq!((store.total, store.records.len(), store.counts.len()), (0, 0, 0));
    }

    #[test]
    fn values_are_refused() {
        let mut store = ProviderStore::new(PeerId::random());
        assert!(store.put(Record::new(RecordKey::new(b"key"), b"value".to_vec())).is_err());
        assert!(store.add_provider(ProviderRecord::new(vec![0; 1000], PeerId::random(), Vec::new())).is_err());
    }
}

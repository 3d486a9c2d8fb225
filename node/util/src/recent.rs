//! A small least-recently-used cache that tasks can share.

use std::{hash::Hash, sync::Mutex};

use hashlink::LruCache;

use crate::lock;

/// Holds the `N` most recently used values.
#[derive(Debug)]
pub struct RecentValues<K, V, const N: usize>(Mutex<LruCache<K, V>>);

impl<K: Eq + Hash, V, const N: usize> Default for RecentValues<K, V, N> {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(N)))
    }
}

impl<K: Eq + Hash, V: Clone, const N: usize> RecentValues<K, V, N> {
    /// Returns the value of `key`, and marks it as recently used.
    pub fn get(&self, key: &K) -> Option<V> {
        lock(&self.0).get(key).cloned()
    }

    /// Stores `value`, and returns it.
    pub fn insert(&self, key: K, value: V) -> V {
        lock(&self.0).insert(key, value.clone());
        value
    }
}

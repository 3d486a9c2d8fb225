//! A handful of values that are about to be used again.

use std::{collections::VecDeque, sync::Mutex};

use p2p_node_util::lock;

/// The `N` values that were used last. A lookup compares all keys.
#[derive(Debug)]
pub(crate) struct RecentValues<K, V, const N: usize>(Mutex<VecDeque<(K, V)>>);

impl<K, V, const N: usize> Default for RecentValues<K, V, N> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: PartialEq, V: Clone, const N: usize> RecentValues<K, V, N> {
    pub(crate) fn get(&self, key: &K) -> Option<V> {
        let mut values = lock(&self.0);
        let at = values.iter().position(|(known, _)| known == key)?;
        let (key, value) = values.remove(at)?;
        values.push_front((key, value.clone()));
        Some(value)
    }

    /// Stores `value`, and returns it.
    pub(crate) fn insert(&self, key: K, value: V) -> V {
        let mut values = lock(&self.0);
        values.retain(|(known, _)| *known != key);
        values.push_front((key, value.clone()));
        values.truncate(N);
        value
    }
}

//! Finds the device that wrote a two-way version. The publication itself names only the machine that served the device.

use std::{collections::HashSet, time::Duration};

use futures::{StreamExt as _, stream};
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::Publication, two_way::VersionVector};
use tokio::time::{Instant, timeout_at};

use super::merge::FOUNDING_LABEL;
use crate::writer::Writer;

/// Time limit for the lookup, because a list of versions must not wait for an offline machine.
const READING_TIME: Duration = Duration::from_secs(1);
const CONCURRENT_READS: usize = 16;

impl Writer {
    /// Returns the label of the device that wrote each of `versions`, where it is known. The versions belong to one
    /// name and are given newest first.
    #[boxed]
    pub async fn authoring_devices(&self, versions: &[Publication]) -> Vec<Option<String>> {
        let deadline = Instant::now() + READING_TIME;
        let read = |version| async move { timeout_at(deadline, self.vector_of(version)).await.ok()?.ok() };
        let reads = Vec::from_iter(versions.iter().map(read));
        let mut vectors = stream::iter(reads).buffered(CONCURRENT_READS);
        let shared = self.names().named(versions.first().and_then(|newest| newest.name.as_deref()).unwrap_or_default());
        let machines: HashSet<_> = shared.versions().map(|version| self.label_in_state(&version.publisher)).collect();
        let device = |news: VersionVector| {
            Some(news.last_label().filter(|label| *label != FOUNDING_LABEL && !machines.contains(*label))?.to_owned())
        };
        let mut devices = Vec::new();
        let mut next = vectors.next().await;
        while let Some(own) = next {
            next = vectors.next().await;
            let earlier = next.clone().flatten().unwrap_or_default();
            devices.push(own.and_then(|own| device(own.beyond(&earlier))));
        }
        devices
    }
}

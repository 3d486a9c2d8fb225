//! Remembers which contents each device's login has downloaded or uploaded, so that its writes replace only what it has
//! seen (`docs/dev/devices.md`).

use std::sync::atomic::{AtomicU64, Ordering};

use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::Cid;
use serde::{Deserialize, Serialize};

use crate::{calendar::DAY, node::LocalNode, report::LoginLine};

/// The key is the login's id and the start of the content's digest, so a record holds no name and survives a move.
const SEEN: RecordTable<SeenContent> = RecordTable::json(RecordKind::Seen);
pub(crate) const FORMATS: StoredFormats = &[&SEEN];

/// How long a content counts as seen. Afterwards, replacing it makes a needless conflict copy.
const SEEN_SECONDS: u64 = 730 * DAY;
/// A repeated download renews its record at most this often, so that it rarely costs a write.
const RENEWAL_SECONDS: u64 = 30 * DAY;
const DIGEST_BYTES: usize = 16;
/// The number of records that pruning holds in memory at a time.
const PAGE: usize = 1024;

/// How a login knows a content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)] // The names document the variants.
pub enum DeviceTransfer {
    Download,
    Upload,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct SeenContent {
    /// In Unix seconds.
    at: u64,
    by: DeviceTransfer,
}

/// The day, counted from the Unix epoch, on which the records were last pruned.
#[derive(Default, Debug)]
pub(crate) struct SeenPruning(AtomicU64);

fn key_of(login: &LoginLine, content: &Cid) -> Vec<u8> {
    [SEEN.prefix(), login.id.as_bytes(), &content.hash.digest[..DIGEST_BYTES]].concat()
}

impl LocalNode {
    fn seen_by(&self, login: &LoginLine, content: &Cid) -> Option<SeenContent> {
        SEEN.get_readable(&self.services().store, &key_of(login, content)).ok().flatten()
    }

    /// Returns whether `login` is known to have downloaded or uploaded `content`.
    pub fn has_seen(&self, login: &LoginLine, content: &Cid) -> bool {
        self.seen_by(login, content).is_some()
    }

    /// Returns the label of a device that has uploaded `content` through this machine.
    pub fn uploader_of(&self, content: &Cid) -> Option<String> {
        let is_uploader =
            |login: &LoginLine| self.seen_by(login, content).is_some_and(|it| it.by == DeviceTransfer::Upload);
        self.logins().list().into_iter().find(is_uploader).map(|login| login.label)
    }

    /// Records that `login` has transferred `content`. A record that cannot be written costs only a conflict copy.
    #[boxed]
    pub async fn note_seen(&self, login: &LoginLine, content: &Cid, by: DeviceTransfer) {
        let now = unix_seconds();
        let earlier = self.seen_by(login, content);
        if earlier.is_some_and(|earlier| earlier.by >= by && now.abs_diff(earlier.at) < RENEWAL_SECONDS) {
            return;
        }
        let record = SeenContent { at: now, by: earlier.map_or(by, |earlier| earlier.by.max(by)) };
        let change = (key_of(login, content).into(), Some(SEEN.encode(&record)));
        if let Err(error) = self.services().store.change_records_lazily(vec![change]).await {
            tracing::debug!(%error, "cannot record what a device has seen");
        }
        if self.seen_pruned().0.swap(now / DAY, Ordering::Relaxed) != now / DAY {
            let node = self.clone();
            drop(self.tasks().task(async move { node.prune_seen(now).await }));
        }
    }

    /// Removes the expired records, and those of logins that have ended.
    async fn prune_seen(&self, now: u64) -> Result<(), StoreError> {
        let store = &self.services().store;
        let mut after = None;
        loop {
            let page = SEEN.page(store, SEEN.prefix(), after.as_deref(), PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(last.clone());
            let logins = self.logins().list();
            let mut removals = Vec::new();
            for (key, record) in page {
                let has_login = logins.iter().any(|login| key[SEEN.prefix().len()..].starts_with(login.id.as_bytes()));
                if !has_login || now.saturating_sub(record.at) > SEEN_SECONDS {
                    removals.push((key, None));
                }
            }
            if !removals.is_empty() {
                store.change_records_lazily(removals).await?;
            }
            tokio::task::yield_now().await;
        }
    }
}

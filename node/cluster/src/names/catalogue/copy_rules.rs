//! Tracks the replica count that this node applies to each timeline, which overrides the counts signed into its
//! versions.
//!
//! The rules follow the users' [settings](super::copy_settings), except that a reduction by another machine takes
//! effect only after this node's trash period. Every version that the catalogue's handle returns has passed through
//! [`CopyRules::apply`].

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Mutex,
    time::Duration,
};

use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::lock;
use p2p_protocol::catalogue::{Publication, ShortPublisher, name_tag};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::{copy_settings::name_of_setting, records::NetworkTag};
use crate::names::trash_clock::TrashClock;

/// The saved rules of each name, keyed by network tag and the name's [tag](name_tag).
const RULES: RecordTable<RuledName> = RecordTable::json(RecordKind::CopyRule);
pub(crate) const FORMATS: StoredFormats = &[&RULES];

/// The rule that determines the replica count of one timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct CopyRule {
    /// The replica count of the latest setting, or 0 to use the count signed into each version.
    asked: u8,
    /// The count that is applied for now: the highest setting since the last one that took full effect.
    at_least: u8,
    /// Whether a version that was signed with a higher count than `at_least` keeps that count.
    keeps_signed: bool,
    /// When the waiting period for applying `asked` began.
    since: Option<TrashClock>,
    /// Whether a locked-out machine made the setting. Such a machine may have been stolen, so the waiting period never
    /// ends.
    is_by_excluded: bool,
}

impl CopyRule {
    pub(super) fn obeying(asked: u8) -> Self {
        Self { asked, at_least: asked, keeps_signed: asked == 0, since: None, is_by_excluded: false }
    }

    /// Returns the rule that applies after another machine has set the count to `asked`. It does not yet reduce any
    /// version's replica count.
    pub(super) fn asked_by_other(self, asked: u8, is_by_excluded: bool) -> Self {
        Self {
            asked,
            at_least: self.at_least.max(asked),
            keeps_signed: self.keeps_signed || asked == 0,
            since: if asked == self.asked { self.since } else { None },
            is_by_excluded,
        }
    }

    fn at(self, now: TrashClock, period: Duration) -> Self {
        let obeying = Self::obeying(self.asked);
        if self == obeying || self.is_by_excluded {
            return self;
        }
        let since = self.since.filter(|since| since.is_before(now)).unwrap_or(now);
        if since.has_passed(period, now) { obeying } else { Self { since: Some(since), ..self } }
    }

    fn copies(self, signed: u8) -> u8 {
        if self.keeps_signed { self.at_least.max(signed) } else { self.at_least }
    }
}

/// A rule, and the timeline whose versions it applies to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RuledTimeline {
    /// The timeline's origins, each as its founding publisher and generation.
    pub(super) origins: BTreeSet<([u8; 8], u64)>,
    /// The machines whose snapshots of the name belong to this timeline. Snapshots are matched by publisher, because
    /// they do not carry the timeline's origins.
    pub(super) publishers: BTreeSet<[u8; 8]>,
    pub(super) rule: CopyRule,
}

impl RuledTimeline {
    fn includes(&self, version: &Publication) -> bool {
        if !version.is_ordinary() {
            return self.publishers.contains(&ShortPublisher::from(&version.publisher).0);
        }
        version.origins().iter().any(|origin| self.origins.contains(&(origin.founder.0, origin.generation)))
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
struct RuledName {
    name: String,
    timelines: Vec<RuledTimeline>,
}

/// The rules of all names. Each collection is bounded by the number of replica settings in the catalogue.
#[derive(Default, Debug)]
struct CopyRuleTable {
    by_tag: HashMap<String, RuledName>,
    /// The names whose rules must be recomputed, because their settings or timelines have changed.
    unreviewed: BTreeSet<String>,
    /// The tags of the names whose rules have changed since they were last saved.
    unsaved: BTreeSet<String>,
}

#[derive(Debug)]
pub(crate) struct CopyRules {
    /// Where both locks are needed, this lock is taken after the ledger's state lock.
    table: Mutex<CopyRuleTable>,
    /// Held from reading a name's settings until its rules are replaced, so that rules computed from older settings
    /// cannot overwrite newer rules.
    pub(super) reviewing: Mutex<()>,
    pub(super) has_work: Notify,
    changes: watch::Sender<()>,
    prefix: Vec<u8>,
}

impl CopyRuleTable {
    fn name_of(&self, version: &Publication) -> Option<&RuledName> {
        if self.by_tag.is_empty() {
            return None;
        }
        if version.is_ordinary() {
            self.by_tag.get(&name_tag(version.name.as_ref()?))
        } else {
            self.by_tag.get(version.hidden_name()?.tag)
        }
    }
}

impl CopyRules {
    /// Loads the saved rules. A lost record only restarts the waiting period of a reduction.
    pub(super) fn load(store: &Store, network: NetworkTag, unreviewed: BTreeSet<String>) -> Result<Self, StoreError> {
        let prefix = [RULES.prefix(), &network].concat();
        let mut table = CopyRuleTable { unreviewed, ..CopyRuleTable::default() };
        for (_, ruled) in RULES.list_readable(store, &prefix)? {
            table.by_tag.insert(name_tag(&ruled.name), ruled);
        }
        Ok(Self {
            table: Mutex::new(table),
            reviewing: Mutex::default(),
            has_work: Notify::new(),
            changes: watch::Sender::new(()),
            prefix,
        })
    }

    /// Returns the replica count that applies to a version or snapshot.
    pub(crate) fn copies_of(&self, version: &Publication) -> u8 {
        let table = lock(&self.table);
        let timelines = table.name_of(version).into_iter().flat_map(|ruled| &ruled.timelines);
        let counts = timelines.filter(|line| line.includes(version)).map(|line| line.rule.copies(version.replicas));
        counts.max().unwrap_or(version.replicas)
    }

    pub(super) fn apply(&self, version: Publication) -> Publication {
        Publication { replicas: self.copies_of(&version), ..version }
    }

    pub(super) fn apply_all(&self, versions: Vec<Publication>) -> Vec<Publication> {
        versions.into_iter().map(|version| self.apply(version)).collect()
    }

    /// Subscribes to rule changes that may alter the replica count of versions.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Queues a name for recomputing its rules if the newly merged publication may change them.
    pub(super) fn on_merged(&self, new: &Publication) {
        let mut table = lock(&self.table);
        let name = match (name_of_setting(new), table.name_of(new)) {
            (Some(name), _) => name,
            (None, Some(ruled)) => {
                // A version with several origins may join two timelines.
                let is_routine = new.is_content() && new.lineage.origins.len() <= 1;
                if is_routine && ruled.timelines.iter().any(|line| line.includes(new)) {
                    return;
                }
                ruled.name.clone()
            }
            (None, None) => return,
        };
        table.unreviewed.insert(name);
        self.has_work.notify_one();
    }

    pub(super) fn next_unreviewed(&self) -> Option<String> {
        lock(&self.table).unreviewed.pop_first()
    }

    /// Returns the names that have a rule whose waiting period is over at `now`.
    pub(super) fn ending_waits(&self, now: TrashClock, period: Duration) -> Vec<String> {
        let ends = |line: &RuledTimeline| line.rule.since.is_some() && line.rule.at(now, period).since.is_none();
        let table = lock(&self.table);
        table.by_tag.values().filter(|ruled| ruled.timelines.iter().any(ends)).map(|ruled| ruled.name.clone()).collect()
    }

    /// Returns the names for which another machine has set a replica count that this node does not fully apply yet,
    /// each with that count. The count is not necessarily lower than the counts in the name's versions.
    pub(super) fn awaited_settings(&self) -> BTreeMap<String, u8> {
        let mut found = BTreeMap::new();
        for ruled in lock(&self.table).by_tag.values() {
            for RuledTimeline { rule, .. } in &ruled.timelines {
                if rule.asked > 0 && !rule.is_by_excluded && *rule != CopyRule::obeying(rule.asked) {
                    found.insert(ruled.name.clone(), rule.asked);
                }
            }
        }
        found
    }

    pub(super) fn timelines_of(&self, name: &str) -> Vec<RuledTimeline> {
        lock(&self.table).by_tag.get(&name_tag(name)).map(|ruled| ruled.timelines.clone()).unwrap_or_default()
    }

    /// Replaces the rules of a name. A name without rules stays in the table, because its versions may not have arrived
    /// yet.
    pub(super) fn replace(&self, name: &str, timelines: Vec<RuledTimeline>) {
        let mut table = lock(&self.table);
        let ruled = table.by_tag.entry(name_tag(name)).or_default();
        name.clone_into(&mut ruled.name);
        if ruled.timelines != timelines {
            ruled.timelines = timelines;
            table.unsaved.insert(name_tag(name));
            self.changes.send_replace(());
            self.has_work.notify_one();
        }
    }

    /// Starts the waiting periods for other machines' settings, and applies the settings whose period is over.
    pub(super) fn advance(&self, now: TrashClock, period: Duration) {
        let CopyRuleTable { by_tag, unsaved, .. } = &mut *lock(&self.table);
        for (tag, ruled) in by_tag {
            for line in &mut ruled.timelines {
                let rule = line.rule.at(now, period);
                if rule == line.rule {
                    continue;
                }
                line.rule = rule;
                unsaved.insert(tag.clone());
                if rule.since.is_none() {
                    self.changes.send_replace(());
                }
            }
        }
    }

    /// Writes the changed rules. After an error the next call tries again.
    pub(super) async fn save(&self, store: &Store) -> Result<(), StoreError> {
        let tags = std::mem::take(&mut lock(&self.table).unsaved);
        if tags.is_empty() {
            return Ok(());
        }
        let mut records = Vec::new();
        for tag in &tags {
            let table = lock(&self.table);
            let ruled = table.by_tag.get(tag).filter(|ruled| !ruled.timelines.is_empty());
            let value = ruled.map(|ruled| RULES.encode(ruled));
            records.push(([&self.prefix, tag.as_bytes()].concat().into(), value));
        }
        let written = store.change_records(records).await;
        if written.is_err() {
            lock(&self.table).unsaved.extend(tags);
        }
        written
    }
}

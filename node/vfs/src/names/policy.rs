//! Determines the policy that a name's next version inherits.

use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_protocol::catalogue::{DEFAULT_KEEP, NamePolicy, SharedName, Timeline, VersionParent};

use super::Names;
use crate::records::KeyedByName as _;

/// The last `--keep` value as recorded by older releases. This table is only read.
const EARLIER_KEEP: RecordTable<u64> = RecordTable::number(RecordKind::EarlierKeep);
pub(crate) const FORMATS: StoredFormats = &[&EARLIER_KEEP];

impl Names {
    /// Returns the policy that the next version of `line` inherits.
    pub(crate) fn policy_of(&self, line: &Timeline) -> NamePolicy {
        line.policy().unwrap_or_else(|| {
            // Older releases recorded the count only on the adding machine. Other machines infer it from the versions.
            let key = EARLIER_KEEP.key(line.current().name.as_deref().unwrap_or_default(), &[]);
            // A count that cannot be read may have been 0, which keeps all versions.
            let noted = EARLIER_KEEP.get(&self.deps.store, &key).unwrap_or(Some(0));
            let added = line.versions().iter().filter(|old| old.is_content() && old.writer_kind().is_none()).count();
            let shown = Some(added as u64).filter(|added| *added > DEFAULT_KEEP);
            NamePolicy { keep: noted.or(shown), preserve: false }
        })
    }

    /// Returns the timeline that a version with this parent continues.
    pub(crate) fn continued<'a>(&self, shared: &'a SharedName, parent: &VersionParent) -> Option<&'a Timeline> {
        shared.timeline_of(shared.previous(&self.local(), parent)?)
    }

    /// Returns the policy that a version with this parent inherits.
    pub(crate) fn inherited(&self, shared: &SharedName, parent: &VersionParent) -> Option<NamePolicy> {
        match parent {
            VersionParent::Everything => shared.active().map(|line| self.policy_of(line)).reduce(NamePolicy::stronger),
            _ => self.continued(shared, parent).map(|line| self.policy_of(line)),
        }
    }
}

//! Defines and encodes a version's *terms*: the name's retention policy, and flags that say how the version was made
//! (`SPEC.md`, "Version terms").
//!
//! The terms follow the lineage in the publication's extension area.

use super::{body::take, lineage::take_varint};
use crate::dag::put_varint;

/// Tag of the terms in the extension area.
const TAG: u8 = 4;
const HAS_KEEP: u8 = 1;
const PRESERVE: u8 = 2;
const EDIT: u8 = 4;
const UNCOPIED: u8 = 8;
const PROVISIONAL: u8 = 16;
const RESTORE: u8 = 32;
/// Number of versions that a name keeps unless a user has chosen another number.
pub const DEFAULT_KEEP: u64 = 10;

/// The settings that users have chosen for a name. The number of copies, the encryption key and the sole writer are
/// separate fields of the publication.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NamePolicy {
    /// The number of versions to keep (0: all), if a user has chosen one.
    pub keep: Option<u64>,
    /// Whether file permissions and modification times are stored.
    pub preserve: bool,
}

impl NamePolicy {
    /// Returns the number of versions to keep, with `u64::MAX` for all.
    pub fn versions(&self) -> u64 {
        self.keep.map_or(DEFAULT_KEEP, |keep| if keep == 0 { u64::MAX } else { keep })
    }

    /// Combines two policies into a policy that retains everything that either of them retains.
    #[must_use]
    pub fn stronger(self, other: Self) -> Self {
        let longer = std::cmp::max_by_key(self, other, |policy| (policy.versions(), policy.keep));
        Self { keep: longer.keep, preserve: self.preserve || other.preserve }
    }
}

/// The policy of a version, and how it was made.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct VersionTerms {
    /// The name's policy from this version on.
    pub policy: NamePolicy,
    /// Whether the version is an edit, which changes only some paths of its predecessor and makes no claim that the
    /// rest of the tree is up to date.
    pub is_edit: bool,
    /// Whether the version was published before its chunks were replicated.
    pub is_uncopied: bool,
    /// Whether the publisher was unable to check with a quorum for newer versions. Heads that are not provisional take
    /// precedence.
    pub is_provisional: bool,
    /// Whether the edit only puts back entries of earlier versions, which wakes the share links of those entries.
    pub is_restore: bool,
}

impl VersionTerms {
    pub(super) fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.policy.keep.is_some()) * HAS_KEEP
            + u8::from(self.policy.preserve) * PRESERVE
            + u8::from(self.is_edit) * EDIT
            + u8::from(self.is_uncopied) * UNCOPIED
            + u8::from(self.is_provisional) * PROVISIONAL
            + u8::from(self.is_restore) * RESTORE;
        let mut bytes = vec![TAG, flags];
        self.policy.keep.into_iter().for_each(|keep| put_varint(&mut bytes, keep));
        bytes
    }

    /// Decodes canonically encoded terms at the start of `bytes`, and also returns the remaining bytes. Returns `None`
    /// for any other input, which is treated as an unknown extension.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = bytes.strip_prefix(&[TAG])?;
        let [flags] = take(&mut rest).ok()?;
        let keep = if flags & HAS_KEEP == 0 { None } else { Some(take_varint(&mut rest)?) };
        let policy = NamePolicy { keep, preserve: flags & PRESERVE != 0 };
        let [is_edit, is_uncopied, is_provisional, is_restore] =
            [EDIT, UNCOPIED, PROVISIONAL, RESTORE].map(|flag| flags & flag != 0);
        let terms = Self { policy, is_edit, is_uncopied, is_provisional, is_restore };
        (terms.encode() == bytes[..bytes.len() - rest.len()]).then_some((terms, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_have_one_encoding() {
        let policy = NamePolicy { keep: Some(300), preserve: true };
        let terms = VersionTerms { policy, is_edit: true, ..VersionTerms::default() };
        assert_eq!(terms.encode(), [4, 7, 0xac, 2]);
        assert_eq!(VersionTerms::decode(&[4, 7, 0xac, 2, 9]), Some((terms, &[9][..])));
        assert_eq!(VersionTerms::default().encode(), [4, 0]);
        for unknown in [&[4, 64][..], &[4, 1], &[4, 1, 0x81, 0], &[5, 0]] {
            assert_eq!(VersionTerms::decode(unknown), None);
        }
    }

    #[test]
    fn the_stronger_policy_keeps_more() {
        let keeping = |keep| NamePolicy { keep, preserve: false };
        for (weak, strong) in [(Some(3), None), (None, Some(30)), (Some(30), Some(0))] {
            assert_eq!(keeping(weak).stronger(keeping(strong)), keeping(strong));
            assert_eq!(keeping(strong).stronger(keeping(weak)), keeping(strong));
        }
    }
}

//! Defines and encodes a version's lineage: its causal relation to other publishers' versions of the same name
//! (`SPEC.md`, "Shared names").
//!
//! A version *continues* the earlier versions that it descends from and replaces. A *head* is a version with content
//! that no other version continues. Versions with a common origin form a *timeline*.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Ancestry, Publication, Revision, RoleMark, VersionTerms,
    body::{take, take_cid},
};
use crate::{Cid, PeerId, dag::put_varint, peer_id::public_key_of};

/// Tag of a lineage in the extension area.
const TAG: u8 = 3;
/// Tag of the extension item that holds the root of the attribute tree. The item follows the `VersionTerms` item.
const ATTRIBUTES_TAG: u8 = 5;
/// Tag of a one-byte extension item, which follows the attribute tree item if that tree contains a two-way sync state.
const STATE_TAG: u8 = 6;
const YIELDS: u8 = 1;
const TRASH: u8 = 2;
/// Position, in the flags byte, of the two bits that hold the `WriterKind`.
const WRITER_SHIFT: u8 = 2;
const SNAPSHOT: u8 = 16;

/// Maximum size of an encoded lineage with its terms and attribute tree. This is enough for 42
/// publishers with version numbers below 16,384. One `--replace` or `rm` can therefore supersede the heads of only
/// about 40 other publishers.
pub(super) const MAX_LINEAGE_BYTES: usize = 437;

/// The first 8 bytes of a publisher's public key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ShortPublisher(pub [u8; 8]);

impl From<&PeerId> for ShortPublisher {
    fn from(peer: &PeerId) -> Self {
        // Only a peer id that embeds its key can publish.
        Self(public_key_of(peer).and_then(|key| key.first_chunk().copied()).unwrap_or_default())
    }
}

/// Identifies the start of a timeline. Versions that share an origin have a common history.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct TimelineOrigin {
    /// The publisher of the first version.
    pub founder: ShortPublisher,
    /// Grows each time that the name is created again after a removal.
    pub generation: u64,
}

impl TimelineOrigin {
    /// Returns the origin of a version that does not descend from any other publisher's version.
    pub fn first(publisher: &PeerId) -> Self {
        Self { founder: publisher.into(), generation: 0 }
    }
}

/// The mechanism through which a single machine has exclusive write access to a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriterKind {
    /// The name is synced from a local folder.
    Sync = 1,
    /// The name is a restic repository.
    Restic = 2,
    /// The name is written as a network drive.
    Drive = 3,
}

impl WriterKind {
    /// Decodes a kind from its number.
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Sync, Self::Restic, Self::Drive].into_iter().find(|kind| *kind as u8 == code)
    }
}

/// A claim of exclusive write access: machines other than the publisher must not edit the version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SoleWriter {
    /// The mechanism through which the publisher writes the name.
    pub kind: WriterKind,
    /// Sequence number of the publisher's last local write that this version contains. It is meaningless to other
    /// machines.
    pub sequence: u64,
}

/// How a version relates to the versions that all publishers have of the same name. A publication without a lineage
/// is read as having the default value.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lineage {
    /// The origins of the timelines that this version descends from. An empty set means the publisher's
    /// [first](TimelineOrigin::first) origin.
    pub origins: BTreeSet<TimelineOrigin>,
    /// For each other publisher, the highest version number that this version replaces.
    pub continues: BTreeMap<ShortPublisher, u64>,
    /// Heads, by publisher and version number, that this version does not replace, even though it replaces higher
    /// versions of the same publishers.
    pub spares: BTreeSet<(ShortPublisher, u64)>,
    /// Whether this version ranks below concurrent heads. Set if the publisher knew of a head that takes precedence and
    /// that this version does not replace.
    pub yields: bool,
    /// Whether this version is a *trash marker*, which moves the versions that it replaces into the trash.
    pub trash: bool,
    /// Set if only the publisher may edit this version.
    pub writer: Option<SoleWriter>,
    /// Marks snapshots, trash trees and notes. Read it through [`Publication::role`].
    pub mark: RoleMark,
    /// The name's policy and how this version was made, encoded as a separate extension item. A version without terms
    /// inherits the policy of the versions that it replaces.
    pub terms: Option<VersionTerms>,
    /// The root of the content's [attribute tree](crate::dag::EntryAttributes), encoded as a separate extension item.
    /// The version's chunk list includes the tree's chunks. For encrypted content, this CID has the codec of the
    /// plaintext.
    pub attributes: Option<Cid>,
    /// Whether the attribute tree's root links to a [two-way sync state](crate::two_way).
    pub has_state: bool,
    /// Set if paths were erased from this version, encoded as a separate extension item.
    pub revision: Option<Revision>,
    /// In a snapshot, the ancestry of its version, encoded as a separate extension item. Read it through
    /// [`Publication::ancestry`].
    pub ancestry: Option<Ancestry>,
}

impl Lineage {
    /// Returns a copy with only the fields that describe this version itself. The fields that relate it to other
    /// versions are reset to their defaults.
    #[must_use]
    pub fn own_part(&self) -> Self {
        let Self { writer, mark, terms, attributes, has_state, revision, .. } = *self;
        Self {
            writer,
            mark,
            terms,
            attributes,
            has_state,
            revision,
            ancestry: self.ancestry.clone(),
            ..Self::default()
        }
    }

    /// Returns whether this is the default lineage, which is omitted from the encoding. The fields that are separate
    /// extension items are ignored.
    pub fn is_empty(&self) -> bool {
        let Self { terms, attributes, has_state, revision, .. } = *self;
        *self == Self { terms, attributes, has_state, revision, ancestry: self.ancestry.clone(), ..Self::default() }
    }

    /// Encodes the lineage, followed by the extension items that the other fields need.
    pub(super) fn encode_items(&self) -> Vec<u8> {
        let mut bytes = self.encode();
        bytes.extend(self.terms.iter().flat_map(VersionTerms::encode));
        if let Some(root) = self.attributes {
            bytes.push(ATTRIBUTES_TAG);
            bytes.extend_from_slice(&root.to_bytes());
            bytes.extend(self.has_state.then_some(STATE_TAG));
        }
        bytes.extend(self.revision.iter().flat_map(Revision::encode));
        bytes.extend(self.ancestry.iter().flat_map(Ancestry::encode));
        bytes
    }

    /// Decodes the known extension items at the start of `bytes`, and also returns the remaining bytes.
    pub(super) fn decode_items(bytes: &[u8]) -> (Self, &[u8]) {
        let (mut lineage, mut rest) = Self::decode(bytes).unwrap_or((Self::default(), bytes));
        if let Some((terms, after)) = VersionTerms::decode(rest) {
            lineage.terms = Some(terms);
            rest = after;
        }
        if let Some(mut after) = rest.strip_prefix(&[ATTRIBUTES_TAG])
            && let Some(root) = take_cid(&mut after)
        {
            lineage.attributes = Some(root);
            lineage.has_state = after.first() == Some(&STATE_TAG);
            rest = &after[usize::from(lineage.has_state)..];
        }
        if let Some((revision, after)) = Revision::decode(rest) {
            lineage.revision = Some(revision);
            rest = after;
        }
        if let Some((ancestry, after)) = Ancestry::decode(rest) {
            lineage.ancestry = Some(ancestry);
            rest = after;
        }
        (lineage, rest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        fn put_pairs(bytes: &mut Vec<u8>, pairs: impl ExactSizeIterator<Item = (ShortPublisher, u64)>) {
            put_varint(bytes, pairs.len() as u64);
            for (publisher, number) in pairs {
                bytes.extend_from_slice(&publisher.0);
                put_varint(bytes, number);
            }
        }
        if self.is_empty() {
            return Vec::new();
        }
        let flags = u8::from(self.yields) * YIELDS
            + u8::from(self.trash) * TRASH
            + self.writer.map_or(0, |writer| (writer.kind as u8) << WRITER_SHIFT)
            + u8::from(self.mark.snapshot_of.is_some()) * SNAPSHOT;
        let mut bytes = vec![TAG, flags];
        put_pairs(&mut bytes, self.spares.iter().copied());
        put_pairs(&mut bytes, self.origins.iter().map(|origin| (origin.founder, origin.generation)));
        put_pairs(&mut bytes, self.continues.iter().map(|(publisher, version)| (*publisher, *version)));
        for number in self.writer.map(|writer| writer.sequence).into_iter().chain(self.mark.snapshot_of) {
            put_varint(&mut bytes, number);
        }
        bytes
    }

    /// Decodes a canonically encoded lineage at the start of `bytes`, and also returns the remaining bytes.
    ///
    /// Returns `None` for any other input. Such input is treated as an unknown extension rather than an error, because
    /// a stored publication may have any extension.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = bytes.strip_prefix(&[TAG])?;
        let [flags] = take(&mut rest).ok()?;
        let mut pairs = || -> Option<Vec<_>> {
            (0..take_varint(&mut rest)?)
                .map(|_| Some((ShortPublisher(take(&mut rest).ok()?), take_varint(&mut rest)?)))
                .collect()
        };
        let spares = pairs()?.into_iter().collect();
        let origins = pairs()?.into_iter().map(|(founder, generation)| TimelineOrigin { founder, generation });
        let (origins, continues) = (origins.collect(), pairs()?.into_iter().collect());
        let writer = match WriterKind::from_code(flags >> WRITER_SHIFT & 3) {
            Some(kind) => Some(SoleWriter { kind, sequence: take_varint(&mut rest)? }),
            None => None,
        };
        let mark = RoleMark { snapshot_of: if flags & SNAPSHOT == 0 { None } else { Some(take_varint(&mut rest)?) } };
        let (yields, trash) = (flags & YIELDS != 0, flags & TRASH != 0);
        let lineage = Self { origins, continues, spares, yields, trash, writer, mark, ..Self::default() };
        (lineage.encode() == bytes[..bytes.len() - rest.len()]).then_some((lineage, rest))
    }
}

/// Reads a varint. The caller rejects overlong forms by encoding the result again.
pub(super) fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let (digits, tail) = rest.split_at(rest.iter().position(|byte| byte & 0x80 == 0)? + 1);
    *rest = tail;
    Some(digits.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

impl Publication {
    /// Returns whether this version has content, that is, whether it is neither a removal nor a trash marker.
    pub fn is_content(&self) -> bool {
        !self.removed && !self.lineage.trash
    }

    /// Returns the mechanism through which the publisher writes this version, or `None` if the publisher does not claim
    /// exclusive write access.
    pub fn writer_kind(&self) -> Option<WriterKind> {
        self.lineage.writer.map(|writer| writer.kind)
    }

    /// Returns this version's `VersionTerms`, or the default terms if it has none.
    pub fn terms(&self) -> VersionTerms {
        self.lineage.terms.unwrap_or_default()
    }

    /// Returns the origins of the timelines that this version descends from. There is always at least one.
    pub fn origins(&self) -> BTreeSet<TimelineOrigin> {
        if self.lineage.origins.is_empty() {
            return [TimelineOrigin::first(&self.publisher)].into();
        }
        self.lineage.origins.clone()
    }

    /// Yields, for each other publisher, the highest version number that this version replaces.
    ///
    /// A number above this version's own is clamped to just below it, so a false claim can neither create a cycle nor
    /// hide a version that is published in response. A number equal to this version's own identifies the
    /// [original](Self::original).
    pub(super) fn continued(&self) -> impl Iterator<Item = (ShortPublisher, u64)> {
        let own = ShortPublisher::from(&self.publisher);
        let others = self.lineage.continues.iter().filter(move |(publisher, _)| **publisher != own);
        let bounded = |number: u64| if number > self.version { self.version.saturating_sub(1) } else { number };
        others.map(move |(publisher, version)| (*publisher, bounded(*version)))
    }

    /// If this version is a copy that was made when moving to a new network, returns the publisher and number of the
    /// original version.
    pub(super) fn original(&self) -> Option<(ShortPublisher, u64)> {
        self.continued().find(|(_, number)| *number == self.version)
    }

    /// Returns whether this version directly replaces `other`, a version of the same timeline.
    pub fn continues(&self, other: &Self) -> bool {
        other.version < self.version && self.includes(other.place())
    }

    /// Returns whether this version is, or replaces, version `number` of `publisher`.
    pub fn contains(&self, publisher: &PeerId, number: u64) -> bool {
        self.includes((publisher.into(), number))
    }

    /// Returns this version's publisher and number, the pair by which lineages refer to a version.
    pub(super) fn place(&self) -> (ShortPublisher, u64) {
        ((&self.publisher).into(), self.version)
    }

    /// Returns whether the publisher and number in `place` identify this version or a version that it replaces.
    pub(super) fn includes(&self, place: (ShortPublisher, u64)) -> bool {
        (place == self.place() || !self.lineage.spares.contains(&place))
            && self.continued().chain([self.place()]).any(|(publisher, last)| publisher == place.0 && place.1 <= last)
    }
}

/// The version that a local folder was last synchronised with, and from which its next version descends. The base stays
/// usable after the catalogue has dropped that version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BaseVersion {
    /// The root of the version's content.
    pub root: Cid,
    pub(super) origins: BTreeSet<TimelineOrigin>,
    /// The highest version number of each publisher that the base includes. This covers the version itself and all
    /// versions that it replaces.
    pub(super) versions: BTreeMap<ShortPublisher, u64>,
    /// Versions that the base does not include, although `versions` covers their numbers.
    pub(super) spares: BTreeSet<(ShortPublisher, u64)>,
}

impl BaseVersion {
    /// Returns the base of a folder that has the content of `version`.
    pub fn of(version: &Publication) -> Self {
        let mut base = Self::empty(version.root, []);
        base.join(version);
        base
    }

    /// Returns the base of a folder that belongs to the same timeline as `version`, but does not descend from any of
    /// its versions.
    pub fn beside(version: &Publication) -> Self {
        Self::empty(version.root, version.origins())
    }

    pub(super) fn empty(root: Cid, origins: impl IntoIterator<Item = TimelineOrigin>) -> Self {
        Self { root, origins: origins.into_iter().collect(), versions: BTreeMap::new(), spares: BTreeSet::new() }
    }

    /// Extends the base to include `version` and all versions that it replaces.
    pub fn join(&mut self, version: &Publication) {
        self.origins.extend(version.origins());
        self.spares.retain(|spared| !version.includes(*spared));
        let is_new = |(publisher, number): &&(ShortPublisher, u64)| self.versions.get(publisher) < Some(number);
        self.spares.extend(version.lineage.spares.iter().filter(is_new).filter(|spared| spared.1 < version.version));
        for (publisher, number) in version.continued().chain([version.place()]) {
            let highest = self.versions.entry(publisher).or_default();
            *highest = number.max(*highest);
        }
    }

    /// Extends the base so that the next version added from it replaces `head`, as if the folder had been synchronised
    /// with `head`.
    pub fn take_over(&mut self, head: &Publication) {
        // `self.root` must be the root of the highest version, with ties broken by the highest publisher. An add would
        // interpret any other root as evidence of a copied data directory, and would not replace that version.
        let rank = (head.version, head.place().0);
        if self.versions.iter().all(|(publisher, number)| (*number, *publisher) <= rank) {
            self.root = head.root;
        }
        self.join(head);
    }

    /// Excludes `head` from the base, so that the next version added from this base does not replace it, even if the
    /// adding machine published `head`.
    pub fn spare(&mut self, head: &Publication) {
        self.spares.insert(head.place());
    }

    /// Returns whether this base includes all the other publishers' versions that `version` replaces.
    pub(super) fn has_past_of(&self, version: &Publication) -> bool {
        version.continued().all(|(publisher, number)| self.versions.get(&publisher).is_some_and(|last| number <= *last))
    }

    /// Encodes the base for a node's own records.
    pub fn to_bytes(&self) -> Vec<u8> {
        let lineage = Lineage {
            origins: self.origins.clone(),
            continues: self.versions.clone(),
            spares: self.spares.clone(),
            ..Lineage::default()
        };
        [&self.root.to_bytes()[..], &lineage.encode()].concat()
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let root = take_cid(&mut bytes)?;
        let (Lineage { origins, continues, spares, .. }, _) = Lineage::decode(bytes)?;
        Some(Self { root, origins, versions: continues, spares })
    }
}

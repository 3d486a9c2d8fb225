//! What a version of a shared name continues, and its encoding (`SPEC.md`, "Shared names").

use std::collections::{BTreeMap, BTreeSet};

use super::{
    MAX_EXTENSION_BYTES, Publication, VersionTerms,
    body::{take, take_cid},
};
use crate::{Cid, PeerId, dag::put_varint, peer_id::public_key_of, seal::WRAPPED_BYTES};

/// Tag of a lineage in the extension area.
const TAG: u8 = 3;
/// Tag of the root of an attribute tree, which follows the terms.
const ATTRIBUTES_TAG: u8 = 5;
/// The item, of this byte alone, that follows an attribute tree with a two-way state.
const STATE_TAG: u8 = 6;
const YIELDS: u8 = 1;
const TRASH: u8 = 2;
/// Position of the two bits that hold the kind of a sole writer.
const WRITER_SHIFT: u8 = 2;
const SNAPSHOT: u8 = 16;

/// Maximum encoded size: the extension area without a wrapped key. It holds 42 publishers with numbers below 16,384.
pub(super) const MAX_LINEAGE_BYTES: usize = MAX_EXTENSION_BYTES - 2 - WRAPPED_BYTES;

/// The first 8 bytes of a publisher's public key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ShortPublisher(pub [u8; 8]);

impl From<&PeerId> for ShortPublisher {
    fn from(peer: &PeerId) -> Self {
        // Only a peer id that embeds its key can publish.
        Self(public_key_of(peer).and_then(|key| key.first_chunk().copied()).unwrap_or_default())
    }
}

/// Where a timeline began. Versions have a common past if they share an origin.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct TimelineOrigin {
    /// The publisher of the first version.
    pub founder: ShortPublisher,
    /// How often the name was added anew while it was in the trash.
    pub generation: u64,
}

impl TimelineOrigin {
    /// Returns the origin of a version that continues nothing of other publishers.
    pub fn first(publisher: &PeerId) -> Self {
        Self { founder: publisher.into(), generation: 0 }
    }
}

/// The program through which one machine alone writes a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriterKind {
    /// The name follows a local folder.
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

/// Says that other machines must not edit a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SoleWriter {
    /// How its publisher writes.
    pub kind: WriterKind,
    /// The last of the publisher's own numbered writes that the version contains. It means nothing to other machines.
    pub sequence: u64,
}

/// A version's place among the versions of all publishers of its name. The default is what older releases publish.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lineage {
    /// The timelines that it descends from. Empty stands for the publisher's [first](TimelineOrigin::first).
    pub origins: BTreeSet<TimelineOrigin>,
    /// For each other publisher, the highest version that this one replaces.
    pub continues: BTreeMap<ShortPublisher, u64>,
    /// Heads that this version does not replace, although it replaces higher versions of their publishers.
    pub spares: BTreeSet<(ShortPublisher, u64)>,
    /// Whether the publisher knew of a head that it did not continue, and which takes precedence.
    pub yields: bool,
    /// Whether this is a *mark*, which puts what it continues into the trash.
    pub trash: bool,
    /// Set if only the publisher edits this version.
    pub writer: Option<SoleWriter>,
    /// Set if this is a *snapshot*: the number of the version, of another name, whose content it keeps.
    pub snapshot_of: Option<u64>,
    /// Encoded as an item of their own. A version without terms has the policy of those that it continues.
    pub terms: Option<VersionTerms>,
    /// The root of the content's [attribute tree](crate::dag::EntryAttributes), whose chunks the version lists too.
    /// Encoded as an item of its own. For encrypted content it has the codec of its plaintext.
    pub attributes: Option<Cid>,
    /// Whether a [two-way state](crate::two_way) hangs from that root.
    pub has_state: bool,
}

impl Lineage {
    /// Returns the part that does not relate this version to those of other publishers.
    #[must_use]
    pub fn own_part(&self) -> Self {
        let Self { writer, snapshot_of, terms, attributes, has_state, .. } = *self;
        Self { writer, snapshot_of, terms, attributes, has_state, ..Self::default() }
    }

    /// Returns whether this is the default, which is not encoded. The terms and attributes do not count.
    pub fn is_empty(&self) -> bool {
        *self == Self { terms: self.terms, attributes: self.attributes, has_state: self.has_state, ..Self::default() }
    }

    /// Encodes the lineage and the items that follow it.
    pub(super) fn encode_items(&self) -> Vec<u8> {
        let mut bytes = self.encode();
        bytes.extend(self.terms.iter().flat_map(VersionTerms::encode));
        if let Some(root) = self.attributes {
            bytes.push(ATTRIBUTES_TAG);
            bytes.extend_from_slice(&root.to_bytes());
            bytes.extend(self.has_state.then_some(STATE_TAG));
        }
        bytes
    }

    /// Splits the known items off the start of `bytes`.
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
            + u8::from(self.snapshot_of.is_some()) * SNAPSHOT;
        let mut bytes = vec![TAG, flags];
        put_pairs(&mut bytes, self.spares.iter().copied());
        put_pairs(&mut bytes, self.origins.iter().map(|origin| (origin.founder, origin.generation)));
        put_pairs(&mut bytes, self.continues.iter().map(|(publisher, version)| (*publisher, *version)));
        for number in self.writer.map(|writer| writer.sequence).into_iter().chain(self.snapshot_of) {
            put_varint(&mut bytes, number);
        }
        bytes
    }

    /// Splits a canonical lineage off the start of `bytes`. Anything else is an unknown extension and no error, because
    /// older releases forward it unchecked.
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
        let snapshot_of = if flags & SNAPSHOT == 0 { None } else { Some(take_varint(&mut rest)?) };
        let (yields, trash) = (flags & YIELDS != 0, flags & TRASH != 0);
        let lineage = Self { origins, continues, spares, yields, trash, writer, snapshot_of, ..Self::default() };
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
    /// Returns whether this version offers content, being neither a removal nor a mark.
    pub fn is_content(&self) -> bool {
        !self.removed && !self.lineage.trash
    }

    /// Returns how the publisher writes this version, if it alone may edit it.
    pub fn writer_kind(&self) -> Option<WriterKind> {
        self.lineage.writer.map(|writer| writer.kind)
    }

    /// Returns the terms, or the default for a version that has none.
    pub fn terms(&self) -> VersionTerms {
        self.lineage.terms.unwrap_or_default()
    }

    /// Returns the origins of this version, at least one.
    pub fn origins(&self) -> BTreeSet<TimelineOrigin> {
        if self.lineage.origins.is_empty() {
            return [TimelineOrigin::first(&self.publisher)].into();
        }
        self.lineage.origins.clone()
    }

    /// Returns what this version replaces of other publishers. Only lower numbers count, so no claim makes a cycle or
    /// hides a version that is published in answer to it. The same number names the [original](Self::original).
    pub(super) fn continued(&self) -> impl Iterator<Item = (ShortPublisher, u64)> {
        let own = ShortPublisher::from(&self.publisher);
        let others = self.lineage.continues.iter().filter(move |(publisher, _)| **publisher != own);
        let bounded = |number: u64| if number > self.version { self.version.saturating_sub(1) } else { number };
        others.map(move |(publisher, version)| (*publisher, bounded(*version)))
    }

    /// Returns the version of another publisher that this one has brought into a new network.
    pub(super) fn original(&self) -> Option<(ShortPublisher, u64)> {
        self.continued().find(|(_, number)| *number == self.version)
    }

    /// Returns whether this version directly replaces `other`, a version of the same timeline.
    pub fn continues(&self, other: &Self) -> bool {
        other.version < self.version && self.includes(other.place())
    }

    /// Returns whether this is the version `number` of `publisher`, or replaces it.
    pub fn contains(&self, publisher: &PeerId, number: u64) -> bool {
        self.includes((publisher.into(), number))
    }

    /// Returns the publisher and number, as lineages refer to them.
    pub(super) fn place(&self) -> (ShortPublisher, u64) {
        ((&self.publisher).into(), self.version)
    }

    /// Returns whether `place` is this version or one that it replaces.
    pub(super) fn includes(&self, place: (ShortPublisher, u64)) -> bool {
        (place == self.place() || !self.lineage.spares.contains(&place))
            && self.continued().chain([self.place()]).any(|(publisher, last)| publisher == place.0 && place.1 <= last)
    }
}

/// The version that a folder was last in step with. It stays usable after that version is dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BaseVersion {
    /// The version's content.
    pub root: Cid,
    pub(super) origins: BTreeSet<TimelineOrigin>,
    /// The version itself and what it continues.
    pub(super) versions: BTreeMap<ShortPublisher, u64>,
    /// The exceptions to `versions`.
    pub(super) spares: BTreeSet<(ShortPublisher, u64)>,
}

impl BaseVersion {
    /// Returns the base of a folder that has the content of `version`.
    pub fn of(version: &Publication) -> Self {
        let mut base = Self::empty(version.root, []);
        base.join(version);
        base
    }

    /// Returns the base of a folder that belongs to the timeline of `version`, and has none of its content.
    pub fn beside(version: &Publication) -> Self {
        Self::empty(version.root, version.origins())
    }

    pub(super) fn empty(root: Cid, origins: impl IntoIterator<Item = TimelineOrigin>) -> Self {
        Self { root, origins: origins.into_iter().collect(), versions: BTreeMap::new(), spares: BTreeSet::new() }
    }

    /// Adds `version` and all that it continues.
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

    /// Makes an add from this base replace `head`, as if the folder had come from it.
    pub fn take_over(&mut self, head: &Publication) {
        // The root must be that of the highest version, and among equal numbers that of the highest publisher. An add
        // takes any other root for the sign of a copied data directory, and would leave that version standing.
        let rank = (head.version, head.place().0);
        if self.versions.iter().all(|(publisher, number)| (*number, *publisher) <= rank) {
            self.root = head.root;
        }
        self.join(head);
    }

    /// Makes an add from this base leave `head` standing, even if it is the adding machine's own.
    pub fn spare(&mut self, head: &Publication) {
        self.spares.insert(head.place());
    }

    /// Returns whether this base has all that `version` took over from other publishers.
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

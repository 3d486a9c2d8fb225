//! Computes the next version that a machine publishes for a shared name: its number, its lineage and its floor (the
//! lowest version to keep).
//!
//! The functions take the new content in the form of a publication by that machine, and return `None` if the version
//! numbers are exhausted.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{SharedName, Timeline};
use crate::{
    PeerId,
    catalogue::{
        BaseVersion, Lineage, Publication, RoleMark, ShortPublisher, TimelineOrigin, lineage::MAX_LINEAGE_BYTES,
    },
};

/// Maximum number of origins, and of heads listed as not replaced (`Lineage::spares`), in a new lineage. Both lists fit
/// in the encoded lineage even if all their numbers have the longest encoding.
const MAX_ORIGINS: usize = 16;
pub(in crate::catalogue) const MAX_SPARES: usize = 8;
/// When a lineage must be shortened to fit, this many publishers with the lowest version numbers are kept in preference
/// to the others.
const KEPT_OLDEST: usize = 8;

/// The version or versions from which newly added content was derived.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum VersionParent {
    /// The parent is unknown, so the new version follows its publisher's last version.
    #[default]
    Unknown,
    /// The content is a local folder or file that was last synchronised with this version.
    Folder(BaseVersion),
    /// An edit of exactly this version.
    Edit(Box<Publication>),
    /// The content results from reapplying the changes of the publisher's own version to a head that lacked them.
    Rebase {
        /// The head to which the changes were reapplied.
        onto: Box<Publication>,
        /// The publisher's version that originally had the changes.
        own: Box<Publication>,
    },
    /// The content is the merge of these versions of a two-way synced name. The new version replaces no other head, and
    /// does not set the `yields` flag.
    Merge(Vec<Publication>),
    /// The user wants the new version to replace every head.
    Everything,
}

/// The outcome of an add.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NextVersion {
    /// Nothing needs to be published, because this retained version of the same publisher is equivalent.
    Unchanged(Publication),
    /// This version is to be published.
    New(Publication),
}

impl SharedName {
    /// Returns the version to publish for newly added `content`.
    ///
    /// `keep` is the number of versions to retain, counting the new version and the versions that it replaces, or 0 to
    /// retain all. The [own part](Lineage::own_part) of the content's lineage is preserved.
    pub fn add(&self, content: Publication, parent: &VersionParent, keep: u64) -> Option<NextVersion> {
        let local = content.publisher;
        let mut base = self.starting_point(&content, parent);
        if let VersionParent::Merge(merged) = parent {
            let heads = self.active().filter(|line| !line.origins.is_disjoint(&base.origins)).flat_map(Timeline::heads);
            let spares =
                heads.filter(|head| !merged.iter().any(|of| of.place() == head.place() && of.root == head.root));
            let lineage = Lineage { spares: spares.map(Publication::place).collect(), ..content.lineage.own_part() };
            let next = self.numbered(content, base, lineage)?;
            return Some(NextVersion::New(self.keeping(next, keep)));
        }
        let related: Vec<_> = self.timelines.iter().filter(|line| !line.origins.is_disjoint(&base.origins)).collect();
        let trusted = related.iter().flat_map(|line| line.versions()).filter(|other| self.trust.covers(other));

        // The new version also replaces versions that have the same root as the base or the new content, because they
        // contain nothing that the folder lacks. They result from a restore, or from adding unchanged content on
        // another machine.
        let same_as_base = trusted.filter(|other| other.root == base.root && !base.versions.is_empty());
        let same_as_new = related.iter().flat_map(|line| line.heads()).filter(|head| head.root == content.root);
        same_as_base.chain(same_as_new).collect::<Vec<_>>().into_iter().for_each(|same| base.join(same));

        // The new version replaces all versions of related removed timelines, so unnamed content that is added again
        // comes out of the trash.
        related.iter().filter(|line| !line.is_active()).flat_map(|line| line.versions()).for_each(|old| base.join(old));

        // Adding a whole tree replaces the publisher's own heads, unless that would hide changes from other machines.
        // An edit does not replace heads other than the edited version.
        let is_edit = matches!(parent, VersionParent::Edit(_) | VersionParent::Rebase { .. });
        let is_rebased =
            |head: &Publication| matches!(parent, VersionParent::Rebase { own, .. } if own.root == head.root);
        let mut spares = BTreeSet::new();
        for line in self.active() {
            let is_related = !line.origins.is_disjoint(&base.origins);
            for head in line.heads().filter(|head| head.publisher == local) {
                let has_past = base.has_past_of(head);
                let is_apart = if is_edit {
                    ![base.root, content.root].contains(&head.root) && !is_rebased(head)
                } else {
                    base.spares.contains(&head.place()) || !has_past && head == line.current()
                };
                if is_related && is_apart {
                    spares.insert(head.place());
                } else if is_related || has_past && !is_edit {
                    base.join(head);
                }
            }
        }
        // The new version inherits the lineage of this publisher's trash markers and replaced versions. Otherwise, the
        // versions that only they replace would become heads again once they are dropped.
        for line in self.timelines.iter().filter(|line| !line.origins.is_disjoint(&base.origins)).collect::<Vec<_>>() {
            for old in line.by(local).filter(|old| !spares.contains(&old.place())) {
                let carries = |new: &Publication| new.continues(old) && BaseVersion::of(new).has_past_of(old);
                if !line.versions.iter().any(carries) {
                    base.join(old);
                }
            }
        }

        let lineage = Lineage { spares, ..content.lineage.own_part() };
        let mut next = self.numbered(content, base, lineage)?;
        let joined: Vec<_> = self.active().filter(|line| line.includes(&next)).collect();
        let is_behind = joined.iter().any(|line| self.trust.covers(line.current()) && !next.continues(line.current()));
        next.lineage.yields = is_behind;
        if let [line] = joined[..]
            && let Some(last) = line.by(local).next()
            && last.has_same_content(&next)
            && next.lineage.terms.is_none_or(|terms| is_behind || terms.policy == line.policy().unwrap_or_default())
            && (is_behind || line.current().root == next.root)
            // An edit that gives up the write claim on a restored restic repository differs from the restored version
            // only in having terms. It must still be published.
            && (last.lineage.terms.is_some() || !next.terms().is_edit)
            && line.heads().all(|head| head.root == next.root || !next.continues(head))
            && self.lowest_by(local) >= Some(self.floor_for(last, keep))
        {
            return Some(NextVersion::Unchanged(last.clone()));
        }
        Some(NextVersion::New(self.keeping(next, keep)))
    }

    /// Returns `parent`, restricted so that a whole tree hides no version that another copy of `local`'s data directory
    /// wrote, unless it is based on that version. `is_of_other_copy` recognises those versions.
    pub fn sparing_other_copies(
        &self,
        local: PeerId,
        parent: VersionParent,
        is_of_other_copy: impl Fn(&Publication) -> bool,
    ) -> VersionParent {
        let mut base = match (&parent, self.previous(&local, &parent)) {
            (VersionParent::Folder(base), _) => base.clone(),
            (VersionParent::Unknown, Some(last)) if is_of_other_copy(last) => BaseVersion::beside(last),
            _ => return parent,
        };
        let number = base.versions.get(&(&local).into()).copied().unwrap_or(0);
        let same_as_base =
            Vec::from_iter(self.versions().filter(|same| same.root == base.root && !base.versions.is_empty()));
        let is_in_base = |other: &Publication| {
            let place = other.place();
            // The base may still have the number that its version had before it was republished beside `other`.
            let is_renumbered = same_as_base.iter().any(|same| same.publisher == local && same.version > number);
            same_as_base.iter().any(|same| same.includes(place))
                || other.version <= number && !base.spares.contains(&place) && !is_renumbered
        };
        let others = self.by(local).filter(|own| own.is_content() && is_of_other_copy(own));
        let lacking = Vec::from_iter(others.filter(|other| !is_in_base(other)));
        for head in self.active().flat_map(Timeline::heads).filter(|head| head.publisher == local) {
            if lacking.iter().any(|other| head.includes(other.place())) {
                base.spare(head);
            }
        }
        VersionParent::Folder(base)
    }

    /// Returns the retained version that content added by `local` is based on, or the closest substitute if that
    /// version is not retained.
    pub fn previous(&self, local: &PeerId, parent: &VersionParent) -> Option<&Publication> {
        let own = || self.timeline_by(local)?.newest_by(local);
        match parent {
            VersionParent::Unknown => own(),
            VersionParent::Folder(base) => match self.successor(&base.origins) {
                Some(line) => {
                    let same = line.versions.iter().find(|version| version.is_content() && version.root == base.root);
                    Some(same.unwrap_or(line.current()))
                }
                None => own(),
            },
            VersionParent::Edit(edited) | VersionParent::Rebase { onto: edited, .. } => {
                // The version is looked up again because its floor and number of copies may have changed since the
                // caller read it.
                self.versions().find(|version| version.place() == edited.place() && version.root == edited.root)
            }
            VersionParent::Merge(merged) => self.timeline_of(merged.first()?).map(Timeline::current),
            VersionParent::Everything => self.timeline_by(local).or(self.active().next()).map(Timeline::current),
        }
    }

    /// Returns a version that replaces all versions of the `selected` timelines without dropping any from the
    /// catalogue. It is a trash marker if `trash` is set, and otherwise restores `content`.
    pub fn supersede(
        &self,
        content: Publication,
        selected: impl Fn(&Timeline) -> bool,
        trash: bool,
    ) -> Option<Publication> {
        let mut base = BaseVersion::empty(content.root, []);
        self.timelines.iter().filter(|line| selected(line)).flat_map(Timeline::versions).for_each(|old| base.join(old));
        self.numbered(content, base, Lineage { trash, ..Lineage::default() })
    }

    /// Returns a copy of `head` published by `local`, so that the content survives when the original publisher is
    /// locked out.
    pub fn adopt(&self, local: PeerId, head: &Publication) -> Option<Publication> {
        let line = self.timeline_of(head)?;
        let own_heads = line.heads().filter(|other| other.publisher == local);
        let flags = Lineage {
            yields: line.others().any(|other| other == head),
            spares: own_heads.map(Publication::place).collect(),
            trash: head.lineage.trash,
            ..Lineage::default()
        };
        self.numbered(Publication { publisher: local, ..head.clone() }, BaseVersion::of(head), flags)
    }

    /// Returns the removal that deletes the publisher's entry. The removal still replaces the versions of the `ended`
    /// timelines, so that they do not become heads again. Returns `None` if another timeline still needs the entry.
    pub fn withdraw(&self, content: Publication, ended: impl Fn(&Timeline) -> bool) -> Option<Publication> {
        if self.lowest_needed(content.publisher, &ended).is_some() {
            return None;
        }
        let mark = self.supersede(content, ended, true)?;
        Some(Publication { removed: true, floor: mark.version, ..mark })
    }

    /// Returns the highest version of `local` with its floor raised so that the versions in the `ended` timelines are
    /// dropped. Returns `None` if no version would be dropped.
    pub fn trim(&self, local: PeerId, ended: impl Fn(&Timeline) -> bool) -> Option<Publication> {
        // The trash marker is kept while other publishers still have content in the timeline. Without the marker, the
        // versions of an offline machine would become heads again.
        let is_awaited = |line: &&Timeline| line.versions.iter().any(|old| old.is_content() && old.publisher != local);
        let awaited = self.timelines.iter().filter(|line| ended(line)).filter(is_awaited);
        let marks = awaited.filter_map(|line| line.by(local).find(|own| own.lineage.trash));
        let floor = marks.map(|mark| mark.version).fold(self.lowest_needed(local, &ended)?, u64::min);
        let highest = self.by(local).max_by_key(|own| own.version)?;
        (self.lowest_by(local)? < floor).then(|| self.with_floor(highest.clone(), floor))
    }

    /// Returns the lowest version number of `local` in any timeline that still has content and has not `ended`.
    pub fn lowest_needed(&self, local: PeerId, ended: impl Fn(&Timeline) -> bool) -> Option<u64> {
        let staying = self.timelines.iter().filter(|line| !ended(line) && (line.is_active() || line.is_in_trash()));
        staying.flat_map(|line| line.by(local)).map(|own| own.version).min()
    }

    /// Returns the highest version of `local` with its floor raised to retain only `keep` versions. Returns `None` if
    /// no version would be dropped.
    pub fn prune(&self, local: PeerId, keep: u64) -> Option<Publication> {
        let highest = self.by(local).max_by_key(|own| own.version).filter(|own| own.is_content())?;
        let pruned = self.keeping(highest.clone(), keep);
        (self.lowest_by(local)? < pruned.floor).then_some(pruned)
    }

    /// Returns the publication with which `local` drops its versions in the timeline `line` that are numbered lower
    /// than `below`, or `None` if there is nothing to drop. Heads are kept, and so are the versions that other
    /// timelines need.
    pub fn forget(&self, local: PeerId, line: &Timeline, below: u64) -> Option<Publication> {
        let highest = self.by(local).max_by_key(|own| own.version).filter(|own| !own.removed)?;
        let heads = line.heads().filter(|head| head.publisher == local).map(|head| head.version);
        let needed = heads.chain(self.lowest_needed(local, |other| other == line)).fold(below, u64::min);
        if needed <= highest.version {
            return (self.lowest_by(local)? < needed).then(|| self.with_floor(highest.clone(), needed));
        }
        // A floor cannot exceed the last version, so dropping that version takes a removal. The removal keeps the
        // lineage, so it replaces nothing new, and is marked like a snapshot so that listings do not show it.
        let lineage = Lineage { mark: RoleMark::snapshot(highest.version), trash: false, ..highest.lineage.clone() };
        let version = highest.version.checked_add(1)?;
        Some(Publication { version, floor: version, removed: true, lineage, ..highest.clone() })
    }

    /// Returns the versions that newly added `content` replaces in any case, given its `parent`.
    fn starting_point(&self, content: &Publication, parent: &VersionParent) -> BaseVersion {
        let local = content.publisher;
        let mut base = match parent {
            VersionParent::Edit(edited) => return BaseVersion::of(edited),
            VersionParent::Rebase { onto, own } => {
                let mut base = BaseVersion::of(own);
                base.join(onto);
                return BaseVersion { root: onto.root, ..base };
            }
            VersionParent::Everything if self.active().next().is_some() => {
                let mut base = BaseVersion::empty(content.root, []);
                self.active().flat_map(Timeline::versions).for_each(|version| base.join(version));
                return base;
            }
            VersionParent::Merge(merged) if !merged.is_empty() => {
                let mut base = BaseVersion::empty(content.root, []);
                merged.iter().for_each(|version| base.join(version));
                return base;
            }
            VersionParent::Folder(base) => base.clone(),
            VersionParent::Unknown | VersionParent::Everything | VersionParent::Merge(_) => {
                let last = self.previous(&local, parent).or_else(|| self.by(local).max_by_key(|own| own.version));
                last.map_or_else(|| BaseVersion::empty(content.root, [TimelineOrigin::first(&local)]), BaseVersion::of)
            }
        };
        // A copy of the data directory may have reused the base's version number for content that this folder never
        // had. The new version must not replace that content.
        if let Some((publisher, number)) = base.versions.iter_mut().max_by_key(|(_, number)| **number)
            && self.versions().any(|other| {
                let is_other_content = other.root != base.root && other.lineage.revision.is_none();
                other.version == *number && *publisher == (&other.publisher).into() && is_other_content
            })
        {
            *number -= 1;
        }
        if let Some(line) = self.successor(&base.origins) {
            let is_same = !line.origins.is_disjoint(&base.origins);
            if is_same {
                return base;
            }
            // The base's timeline was removed and has a successor. The `spares` are kept, because a synced folder also
            // must not replace versions that were added after its name was removed.
            return BaseVersion { spares: base.spares, ..BaseVersion::empty(base.root, line.current().origins()) };
        }
        // Adding a name again starts a new timeline, also after a final removal, so that no grant for the old content
        // opens the new. Unnamed content is identical to the removed content, so it is restored instead.
        let related = || self.timelines.iter().filter(|line| line.shares_founder(&base.origins));
        if content.name.is_none() || related().next().is_none() {
            return base;
        }
        // Machines that are apart may each create the name again. Unless both continue a folder of the removed
        // timeline, their folders are unrelated, so the step between generations depends on the machine.
        let [low, high, ..] = ShortPublisher::from(&local).0;
        let step =
            if matches!(parent, VersionParent::Folder(_)) { 1 } else { 2 + u64::from(u16::from_le_bytes([low, high])) };
        let origins = || related().flat_map(|line| &line.origins);
        let generation = origins().map(|origin| origin.generation).max().unwrap_or(0).saturating_add(step);
        BaseVersion::empty(base.root, origins().map(|origin| TimelineOrigin { generation, ..*origin }))
    }

    /// Builds a new version from `content`, with the next version number and the entry's current floor. Its lineage is
    /// `lineage`, extended by as much of `base` as fits the size limit.
    fn numbered(&self, content: Publication, base: BaseVersion, mut lineage: Lineage) -> Option<Publication> {
        let local = content.publisher;
        let version = self.by(local).map(|own| own.version).fold(self.trust.highest, u64::max).checked_add(1)?;
        if base.origins != [TimelineOrigin::first(&local)].into() {
            // The number of origins is limited, so one origin of each timeline is added first. A single origin is
            // enough to join a timeline.
            let firsts = self.timelines.iter().filter_map(|line| line.origins.intersection(&base.origins).next());
            for origin in firsts.chain(&base.origins) {
                if lineage.origins.len() < MAX_ORIGINS {
                    lineage.origins.insert(*origin);
                }
            }
        }
        // An entry inherited from `base.spares` can be omitted only if its version is known not to be a head. A version
        // that is not retained here may simply not have arrived yet.
        let is_settled = |spared: &(ShortPublisher, u64)| {
            self.versions().any(|old| old.place() == *spared || old.place().0 == spared.0 && old.floor > spared.1)
                && !self.active().flat_map(Timeline::heads).any(|head| head.place() == *spared)
        };
        let inherited = base.spares.into_iter().filter(|spared| !is_settled(spared));
        lineage.spares =
            std::mem::take(&mut lineage.spares).into_iter().rev().chain(inherited).take(MAX_SPARES).collect();
        lineage.continues = base.versions;
        lineage.continues.remove(&(&local).into());
        lineage.continues.values_mut().for_each(|number| *number = (*number).min(version - 1));
        // The attribute tree is part of the content, so it has priority. If space is short, the terms are omitted in
        // favour of the attribute tree and the replaced heads.
        lineage.attributes = content.lineage.attributes;
        lineage.has_state = content.lineage.has_state;
        lineage.revision = None;
        // An ancestry has its own space, so that it is never shortened.
        let ancestry = lineage.ancestry.take();
        let terms = lineage.terms.take();
        let terms_bytes = terms.as_ref().map_or(0, |terms| terms.encode().len());
        if lineage.encode_items().len() + terms_bytes > MAX_LINEAGE_BYTES {
            self.shorten(&mut lineage, terms_bytes);
        }
        lineage.attributes = lineage.attributes.filter(|_| lineage.encode_items().len() <= MAX_LINEAGE_BYTES);
        lineage.has_state &= lineage.attributes.is_some();
        lineage.terms = terms.filter(|_| lineage.encode_items().len() + terms_bytes <= MAX_LINEAGE_BYTES);
        lineage.ancestry = ancestry;
        let floor = self.by(local).map(|own| own.floor).fold(1, u64::max);
        Some(Publication { version, floor, lineage, removed: false, ..content })
    }

    /// Removes publishers from `lineage.continues` until the lineage fits its size limit.
    ///
    /// Publishers without content are removed first, then those with the lowest version numbers, and publishers with
    /// heads last. Omitting a version that is not a head is safe, because other retained versions replace it. The very
    /// oldest entries are kept, so that the intermediate versions that replace a long-lived machine's version can be
    /// dropped.
    ///
    /// `terms_bytes` are reserved for the terms where possible. A head without terms would have to keep the older
    /// versions from which it inherits them.
    fn shorten(&self, lineage: &mut Lineage, terms_bytes: usize) {
        let with_heads = BTreeSet::from_iter(self.active().flat_map(Timeline::heads).map(|head| head.place().0));
        let with_content = BTreeSet::from_iter(self.versions().filter(|old| old.is_content()).map(|old| old.place().0));
        let mut ranked: Vec<_> = lineage.continues.clone().into_iter().collect();
        ranked.sort_by_key(|(publisher, number)| (!with_content.contains(publisher), *number));
        let oldest = BTreeSet::from_iter(ranked.iter().take(KEPT_OLDEST).map(|(publisher, _)| *publisher));
        ranked.sort_by_cached_key(|(publisher, number)| {
            Reverse(([&with_heads, &with_content, &oldest].map(|set| set.contains(publisher)), *number))
        });
        while let Some((publisher, _)) = ranked.pop() {
            let reserved = if with_heads.contains(&publisher) { 0 } else { terms_bytes };
            if lineage.encode_items().len() + reserved <= MAX_LINEAGE_BYTES {
                break;
            }
            lineage.continues.remove(&publisher);
        }
    }

    /// Returns `top` with its floor set to retain `keep` versions.
    fn keeping(&self, top: Publication, keep: u64) -> Publication {
        let floor = self.floor_for(&top, keep);
        debug_assert!(
            self.timelines
                .iter()
                .filter(|line| line.is_in_trash() && !line.includes(&top))
                .flat_map(|line| line.by(top.publisher))
                .all(|trashed| trashed.version >= floor),
            "a count of versions empties the trash"
        );
        self.with_floor(top, floor)
    }

    /// Returns `top` with the given `floor`, which drops all of its publisher's versions below that number.
    fn with_floor(&self, top: Publication, floor: u64) -> Publication {
        debug_assert!(
            self.active().all(|line| {
                let mut dropped = line.heads().filter(|head| head.publisher == top.publisher && head.version < floor);
                dropped.all(|head| line.includes(&top) && top.continues(head))
            }),
            "a head is dropped that nothing replaces"
        );
        Publication { floor, ..top }
    }

    /// Returns the floor that retains `keep` versions up to `top`. The floor is lowered where necessary so that no head
    /// and no version in the trash is dropped.
    fn floor_for(&self, top: &Publication, keep: u64) -> u64 {
        let (own, foreign): (Vec<_>, Vec<_>) = self.timelines.iter().partition(|line| line.includes(top));
        let continued =
            own.iter().flat_map(|line| line.versions()).filter(|old| old.is_content() && top.continues(old));
        let mut numbers: Vec<u64> = continued.chain([top]).map(|version| version.version).collect();
        numbers.sort_unstable_by_key(|number| Reverse(*number));
        let wanted = keep.checked_sub(1).and_then(|last| numbers.get(usize::try_from(last).ok()?).copied());

        let holds = |line: &&Timeline| line.is_in_trash() || line.heads().any(|head| head.publisher == top.publisher);
        let held = foreign.into_iter().filter(holds).flat_map(|line| line.by(top.publisher)).map(|old| old.version);
        let spared = top.lineage.spares.iter().filter(|spared| spared.0 == top.place().0).map(|spared| spared.1);
        held.chain(spared).fold(wanted.unwrap_or(1), u64::min).max(top.floor)
    }

    fn by(&self, publisher: PeerId) -> impl Iterator<Item = &Publication> {
        self.timelines.iter().flat_map(move |line| line.by(publisher))
    }

    fn lowest_by(&self, publisher: PeerId) -> Option<u64> {
        self.by(publisher).map(|own| own.version).min()
    }
}

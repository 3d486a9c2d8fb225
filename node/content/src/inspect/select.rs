//! Selects the timelines and versions that a reference names, for removal, restoration and history.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashSet},
};

use p2p_node_cluster::copies::repair::pins::load_pins;
use p2p_protocol::{
    PeerId,
    catalogue::{Publication, SharedName, Timeline},
};

use super::{
    Inspect, ReadError, Result,
    normalise::is_latest,
    resolve::{ContentPath, ContentPathBase, ambiguous, find_by_name, has_publisher, split_key, split_version},
};

/// What `restore` finds under a reference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreChoice {
    /// The versions whose content is to be restored. Never empty.
    Versions(Vec<Publication>),
    /// The content with this name or label was not removed.
    NotRemoved(String),
}

/// The parts of `MACHINE/NAME@VERSION/path`, whether or not that version is retained.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the names document the fields")]
pub struct NumberedPath {
    pub machine: Option<PeerId>,
    pub name: String,
    pub version: u64,
    pub path: Vec<String>,
}

impl Inspect {
    /// Splits a reference that has a version number.
    pub fn numbered_path(&self, reference: &str) -> Option<NumberedPath> {
        if !reference.contains('@') {
            return None;
        }
        let ContentPath { base, path } = self.parse(reference).ok()?;
        let ContentPathBase::Name { peer, text } = base else { return None };
        let (name, version) = split_version(&text)?;
        Some(NumberedPath { machine: peer, name: name.to_owned(), version, path })
    }

    /// Returns the version that a reference to a name reads from, and the path inside it.
    ///
    /// # Errors
    /// Fails if the reference is malformed or starts with a CID, or if the name is unknown or ambiguous.
    pub fn find_version(&self, reference: &str) -> Result<(Publication, Vec<String>)> {
        match self.parse(reference)? {
            ContentPath { base: ContentPathBase::Name { peer, text }, path } => {
                Ok((find_by_name(peer, &text, self)?, path))
            }
            ContentPath { base: ContentPathBase::Root(_), .. } => Err(ReadError::FreshRoot(reference.to_owned())),
        }
    }

    /// Returns the conflicting heads of a name, which a reference without a machine or version does not resolve to.
    pub fn others(&self, reference: &str) -> Vec<Publication> {
        let Ok(ContentPathBase::Name { peer: None, text }) =
            self.parse(&split_key(reference).0).map(|parsed| parsed.base)
        else {
            return Vec::new();
        };
        self.catalogue.named(&text).offered().into_iter().flat_map(Timeline::others).cloned().collect()
    }

    /// Returns the current version of each timeline to remove. The result is never empty. If this node has published in
    /// some of the matching timelines, only those are returned. With `from_trash`, a timeline in the trash matches if
    /// no other does.
    ///
    /// # Errors
    /// Fails if the reference is malformed or ambiguous, has a path or version, or matches nothing that this node may
    /// remove.
    pub fn entries_to_remove(&self, reference: &str, from_trash: bool) -> Result<Vec<Publication>> {
        let base = self.parse_without_path(reference)?;
        let names = self.find(&base);
        let found = timelines(&names, &base);
        // `NAME@latest` parses as the plain name, but must not remove all of its versions.
        let only_latest = |text: &str| is_latest(&self.normalise(reference)) && !is_latest(text);
        if matches!(&base, ContentPathBase::Name { text, .. } if only_latest(text) || found.is_empty() && split_version(text).is_some())
        {
            return Err(ReadError::RemoveOneVersion(reference.to_owned()));
        }
        let (active, mut trashed): (Vec<_>, Vec<_>) = found.into_iter().partition(|line| line.is_active());
        // A pinned name can still be removed after it has expired from the trash, because the pin keeps its content.
        let pins = if from_trash {
            load_pins(&self.store)
                .map_err(|why| ReadError::Store { reference: reference.to_owned(), why: why.to_string() })?
        } else {
            Vec::new()
        };
        let is_pinned = |line: &Timeline| {
            pins.iter().any(|pin| {
                pin.name().is_some() && pin.pinned().name == line.current().name && line.includes(pin.pinned())
            })
        };
        trashed.retain(|line| line.is_in_trash() || is_pinned(line));
        let local = self.network.local();
        let is_own = |line: &Timeline| base.peer().is_none() && line.newest_by(&local).is_some();
        // If this machine's own timeline is already in the trash, repeating the command must not remove another
        // machine's timeline of the same name.
        let is_repeated = !active.iter().any(|line| is_own(line))
            && trashed.iter().any(|line| is_own(line) && !goes_on(&names, line));
        let mut lines = match is_repeated || active.is_empty() && !trashed.is_empty() {
            true if from_trash => trashed,
            true => return Err(ReadError::InTrash(reference.to_owned())),
            false => self.changeable(reference, &base, active)?,
        };
        prefer(&mut lines, is_own);
        match &base {
            ContentPathBase::Root(root) => {
                let all =
                    lines.iter().flat_map(|line| line.versions()).filter(|old| old.root == *root && old.is_content());
                let earlier = all.map(|old| format!("version {} of {}", old.version, shown(old))).collect();
                lines.retain(|line| line.current().root == *root);
                if lines.is_empty() {
                    return Err(ReadError::OnlyEarlier { reference: reference.to_owned(), earlier });
                }
            }
            ContentPathBase::Name { peer, text } => {
                let meant = match peer {
                    Some(peer) => names[0].timeline_listed_under(peer),
                    None => names[0].timeline_by(&local),
                };
                prefer(&mut lines, |line| meant == Some(line));
                if lines.iter().any(|line| line.is_active() && line.current().root != lines[0].current().root) {
                    return Err(ambiguous(text, &currents(&lines), false, self));
                }
            }
        }
        Ok(currents(&lines))
    }

    /// Returns what to restore: the last removal of a name, all removals of a root, or the given version.
    ///
    /// # Errors
    /// Fails if the reference is malformed or ambiguous, has a path, or matches nothing that this node may restore.
    pub fn entries_to_restore(&self, reference: &str) -> Result<RestoreChoice> {
        let base = self.parse_without_path(reference)?;
        let names = self.find(&base);
        let found = timelines(&names, &base);
        if let (ContentPathBase::Name { peer, text }, true) = (&base, found.is_empty())
            && let Some((name, version)) = split_version(text)
        {
            return Ok(RestoreChoice::Versions(vec![self.version_to_restore(reference, *peer, name, version)?]));
        }
        let (mut lines, local) = (self.changeable(reference, &base, found)?, self.network.local());
        let is_own = |line: &Timeline| line.by(local).next().is_some();
        prefer(&mut lines, |line| !goes_on(&names, line) && (line.is_in_trash() || is_own(line)));
        prefer(&mut lines, Timeline::is_in_trash);
        prefer(&mut lines, Timeline::is_active);
        if matches!(base, ContentPathBase::Name { .. }) && lines[0].is_in_trash() {
            sort_by_removal(&mut lines);
        } else {
            prefer(&mut lines, is_own);
        }
        let (first, name) = (lines[0], shown(lines[0].current()).to_owned());
        if first.is_active() {
            return Ok(RestoreChoice::NotRemoved(name));
        }
        if goes_on(&names, first) {
            return Err(ReadError::AddedAgain { name, version: first.current().version });
        }
        match base {
            ContentPathBase::Root(root) => prefer(&mut lines, |line| line.current().root == root),
            ContentPathBase::Name { .. } => lines.truncate(1),
        }
        Ok(RestoreChoice::Versions(currents(&lines)))
    }

    /// Returns a warning if another item with different content has the same name as `restored`, which makes the bare
    /// name ambiguous.
    pub fn namesake_warning(&self, restored: &Publication) -> Option<String> {
        let name = restored.name.as_ref()?;
        let shared = self.catalogue.named(name);
        let other = shared.offered().into_iter().map(Timeline::current).find(|other| other.root != restored.root)?;
        let [own, other] = [restored, other].map(|of| format!("{}/{name}", self.machine_in_reference(&of.publisher)));
        Some(format!(
            "Two items are now called {name}, so that name is ambiguous. The restored one is {own}, and the other is \
             {other}. Remove or rename one of them to use {name} again."
        ))
    }

    fn version_to_restore(
        &self,
        reference: &str,
        peer: Option<PeerId>,
        name: &str,
        version: u64,
    ) -> Result<Publication> {
        let base = ContentPathBase::Name { peer, text: name.to_owned() };
        let names = self.find(&base);
        let lines = self.changeable(reference, &base, timelines(&names, &base))?;
        // A trash marker is a candidate too, because it represents the content that it moved to the trash.
        let kept =
            lines.iter().flat_map(|line| line.versions().iter().filter(|old| old.is_content() || line.is_in_trash()));
        let snapshots: Vec<_> = lines.iter().flat_map(|line| self.catalogue.snapshots(line)).collect();
        let kept: Vec<_> = kept.chain(&snapshots).filter(|old| peer.is_none_or(|peer| old.publisher == peer)).collect();
        let mut found: Vec<_> = kept.iter().copied().filter(|old| old.version == version).collect();
        if lines.len() > 1 {
            prefer(&mut found, |old| old.publisher == self.network.local());
        }
        match found[..] {
            [] => {
                let kept: BTreeSet<u64> = kept.iter().map(|old| old.version).collect();
                Err(ReadError::NoVersion { name: name.to_owned(), version, kept: kept.into_iter().collect() })
            }
            [first, ..] if found.iter().all(|other| other.root == first.root) => Ok(first.clone()),
            _ => Err(ambiguous(name, &found.into_iter().cloned().collect::<Vec<_>>(), true, self)),
        }
    }

    /// Returns the versions of the timeline with this name or CID, newest first, including trash markers and removals.
    /// The timeline's snapshots come after them.
    ///
    /// # Errors
    /// Fails if the reference is malformed, has a path or version, matches nothing, or matches several timelines.
    pub fn history(&self, reference: &str) -> Result<Vec<Publication>> {
        let base = self.parse_without_path(reference)?;
        let names = self.find(&base);
        let mut lines = timelines(&names, &base);
        if let (ContentPathBase::Name { peer, text }, true) = (&base, lines.is_empty())
            && let Some((name, _)) = split_version(text)
            && self.catalogue.named(name).timelines().iter().any(|line| has_publisher(line, *peer))
        {
            let name =
                peer.map_or_else(|| name.to_owned(), |peer| format!("{}/{name}", self.machine_in_reference(&peer)));
            return Err(ReadError::HistoryOfOneVersion { reference: reference.to_owned(), name });
        }
        prefer(&mut lines, Timeline::is_active);
        prefer(&mut lines, Timeline::is_in_trash);
        match &base {
            ContentPathBase::Root(_) => prefer(&mut lines, |line| has_publisher(line, Some(self.network.local()))),
            ContentPathBase::Name { peer: Some(peer), .. } => {
                prefer(&mut lines, |line| names[0].timeline_listed_under(peer) == Some(line))
            }
            ContentPathBase::Name { peer: None, text } => {
                let offered = names[0].offered();
                prefer(&mut lines, |line| offered.contains(&line));
                if offered.len() > 1
                    || lines.iter().any(|line| line.current().publisher != lines[0].current().publisher)
                {
                    return Err(ambiguous(text, &currents(&lines), false, self));
                }
            }
        }
        lines
            .first()
            .map(|line| [line.versions(), &self.catalogue.snapshots(line)].concat())
            .ok_or_else(|| self.not_found(reference, &base))
    }

    /// Parses a reference that must not have a path.
    fn parse_without_path(&self, reference: &str) -> Result<ContentPathBase> {
        let ContentPath { base, path } = self.parse(self.machine_reading(reference).as_deref().unwrap_or(reference))?;
        if path.is_empty() { Ok(base) } else { Err(ReadError::PathNotAllowed(reference.to_owned())) }
    }

    /// Looks `base` up in the catalogue. A name yields that name; a root CID yields every name or unnamed entry that
    /// has a version with that root.
    fn find(&self, base: &ContentPathBase) -> Vec<SharedName> {
        match base {
            ContentPathBase::Name { text, .. } => vec![self.catalogue.named(text)],
            ContentPathBase::Root(root) => {
                let mut seen = HashSet::new();
                let versions = self.catalogue.all_with_root(root).into_iter();
                let subjects = versions.filter(|of| of.is_ordinary()).map(|version| version.subject());
                subjects
                    .filter(|subject| seen.insert(subject.clone()))
                    .map(|subject| self.catalogue.shared(&subject))
                    .collect()
            }
        }
    }

    /// Returns the timelines in `lines` that this node may change. Fails if there are none.
    fn changeable<'a>(
        &self,
        reference: &str,
        base: &ContentPathBase,
        lines: Vec<&'a Timeline>,
    ) -> Result<Vec<&'a Timeline>> {
        let may_change =
            |line: &&Timeline| self.catalogue.shares_names() || line.current().publisher == self.network.local();
        let (own, foreign): (Vec<_>, Vec<_>) = lines.into_iter().partition(may_change);
        let publishers: BTreeSet<PeerId> = foreign.iter().map(|line| line.current().publisher).collect();
        match (own.is_empty(), publishers.is_empty()) {
            (false, _) => Ok(own),
            (true, true) => Err(self.not_found(reference, base)),
            (true, false) => Err(ReadError::OtherPublisher {
                reference: reference.to_owned(),
                publishers: publishers.iter().map(|peer| self.locate.display_name(peer)).collect(),
            }),
        }
    }

    fn not_found(&self, reference: &str, base: &ContentPathBase) -> ReadError {
        let why = match base {
            ContentPathBase::Root(root) => ReadError::UnknownRoot(*root),
            ContentPathBase::Name { .. } => ReadError::UnknownName(reference.to_owned()),
        };
        self.explain_not_found(reference, why)
    }
}

impl ContentPathBase {
    fn peer(&self) -> Option<PeerId> {
        if let Self::Name { peer, .. } = self { *peer } else { None }
    }
}

/// Returns the timelines in `names` that `base` can mean, including removed ones.
fn timelines<'a>(names: &'a [SharedName], base: &ContentPathBase) -> Vec<&'a Timeline> {
    let matches = |line: &&Timeline| match base {
        ContentPathBase::Root(root) => line.versions().iter().any(|version| version.root == *root),
        ContentPathBase::Name { peer, .. } => has_publisher(line, *peer),
    };
    names.iter().flat_map(SharedName::timelines).filter(matches).collect()
}

/// Returns whether the timeline `line` in `names` is active, or was replaced by a new timeline after its removal.
fn goes_on(names: &[SharedName], line: &Timeline) -> bool {
    names.iter().any(|name| name.timelines().contains(line) && name.successor_of(line.current()).is_some())
}

/// Sorts timelines with the most recently removed first. The order is the same on every machine.
fn sort_by_removal(lines: &mut [&Timeline]) {
    // Version numbers are preferred, because they do not depend on clocks. But a final removal gets a new number and
    // keeps only the time of its trash marker, so times are compared if there is one.
    let is_renumbered = lines.iter().any(|line| line.current().removed);
    lines.sort_by_key(|line| {
        let mark = line.current();
        Reverse((is_renumbered.then_some(mark.time_milliseconds), mark.version, mark.publisher))
    });
}

/// Keeps only the `preferred` items. If no item is preferred, keeps all of them.
fn prefer<T>(items: &mut Vec<&T>, preferred: impl Fn(&T) -> bool) {
    if items.iter().any(|item| preferred(item)) {
        items.retain(|item| preferred(item));
    }
}

fn currents(lines: &[&Timeline]) -> Vec<Publication> {
    lines.iter().map(|line| line.current().clone()).collect()
}

fn shown(version: &Publication) -> &str {
    version.name.as_deref().unwrap_or(&version.label)
}

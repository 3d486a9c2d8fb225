//! Selects the catalogue entries that a reference names, for removal, restoration and history.

use p2p_protocol::{
    PeerId,
    catalogue::{EntryKey, Publication},
};

use super::{
    Inspect, ReadError, Result,
    normalise::is_latest,
    resolve::{ContentPath, ContentPathBase, split_version},
};

/// A catalogue entry selected by a reference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SelectedEntry {
    /// The entry's current version.
    pub current: Publication,
    /// The version given in the reference, if any.
    pub version: Option<u64>,
}

impl SelectedEntry {
    /// Returns the entry's key.
    pub fn key(&self) -> EntryKey {
        self.current.key()
    }
}

impl Inspect {
    /// Returns the entries to remove: this node's entry with that name, or its entries whose current root is the CID.
    /// Falls back to entries of excluded machines. The result is never empty.
    ///
    /// # Errors
    ///
    /// Fails if the reference is malformed, has a path or version, or matches nothing or only other machines' entries.
    pub fn entries_to_remove(&self, reference: &str) -> Result<Vec<SelectedEntry>> {
        let base = self.parse_without_path(reference)?;
        let found = self.find(&base);
        // `NAME@latest` parses as the plain name, but must not remove all of its versions.
        let only_latest = |text: &str| is_latest(&self.normalise(reference)) && !is_latest(text);
        if matches!(&base, ContentPathBase::Name { text, .. } if only_latest(text) || found.is_empty() && split_version(text).is_some())
        {
            return Err(ReadError::RemoveOneVersion(reference.to_owned()));
        }
        let live: Vec<_> = found.into_iter().filter(|entry| !entry.removed).collect();
        let of_excluded =
            live.iter().filter(|entry| self.catalogue.is_excluded(&entry.publisher)).cloned().collect::<Vec<_>>();
        let own = match self.filter_own(reference, &base, live) {
            Err(ReadError::OtherPublisher { .. }) if !of_excluded.is_empty() => of_excluded,
            own => own?,
        };
        let (current, earlier): (Vec<_>, Vec<_>) = own.into_iter().partition(|entry| self.is_current(entry));
        if current.is_empty() {
            let shown = |entry: &Publication| match &entry.name {
                Some(name) => format!("version {} of {name}", entry.version),
                None => format!("version {} of {}", entry.version, entry.label),
            };
            return Err(ReadError::OnlyEarlier {
                reference: reference.to_owned(),
                earlier: earlier.iter().map(shown).collect(),
            });
        }
        Ok(current.into_iter().map(|current| SelectedEntry { current, version: None }).collect())
    }

    /// Returns this node's entries to restore: the removed entries with that name or root, or the given earlier
    /// version. The result is never empty.
    ///
    /// # Errors
    ///
    /// Fails if the reference is malformed, has a path, or matches nothing or only other machines' entries.
    pub fn entries_to_restore(&self, reference: &str) -> Result<Vec<SelectedEntry>> {
        let base = self.parse_without_path(reference)?;
        let found = self.find(&base);
        if let (ContentPathBase::Name { peer, text }, true) = (&base, found.is_empty())
            && let Some((name, version)) = split_version(text)
        {
            let found = self.find(&ContentPathBase::Name { peer: *peer, text: name.to_owned() });
            let current = self.filter_own(reference, &base, found)?;
            let named = current.into_iter().map(|current| self.with_version(current, version));
            return named.collect();
        }
        let own = self.filter_own(reference, &base, found)?;
        // A root selects its removed entries. If there are none, any entry serves for the caller's error.
        let removed: Vec<_> = own.iter().filter(|entry| entry.removed).cloned().collect();
        let selected = if removed.is_empty() { own.into_iter().take(1).collect() } else { removed };
        Ok(selected.into_iter().map(|current| SelectedEntry { current, version: None }).collect())
    }

    /// Returns the retained versions of the entry with this name or CID, newest first, including removals.
    ///
    /// # Errors
    ///
    /// Fails if the reference is malformed, has a path or version, matches nothing, or matches several publishers.
    pub fn history(&self, reference: &str) -> Result<Vec<Publication>> {
        let base = self.parse_without_path(reference)?;
        let mut found = self.find(&base);
        // Publishers that still have the name take precedence over publishers that removed it.
        if found.iter().any(|entry| !entry.removed) {
            found.retain(|entry| !entry.removed);
        }
        if let (ContentPathBase::Name { peer, text }, true) = (&base, found.is_empty())
            && let Some((name, _)) = split_version(text)
            && !self.find(&ContentPathBase::Name { peer: *peer, text: name.to_owned() }).is_empty()
        {
            let name =
                peer.map_or_else(|| name.to_owned(), |peer| format!("{}/{name}", self.machine_in_reference(&peer)));
            return Err(ReadError::HistoryOfOneVersion { reference: reference.to_owned(), name });
        }
        match (found.as_slice(), base) {
            ([], base) => Err(self.explain_not_found(reference, not_found_error(reference, &base))),
            ([one], _) => Ok(self.catalogue.history(&one.publisher, &one.key())),
            (several, ContentPathBase::Name { text, .. }) => Err(ReadError::Ambiguous {
                choices: several
                    .iter()
                    .map(|entry| format!("{}/{text}", self.machine_in_reference(&entry.publisher)))
                    .collect(),
                name: text,
            }),
            (several, ContentPathBase::Root(_)) => {
                let own = several.iter().find(|entry| entry.publisher == self.network.local()).unwrap_or(&several[0]);
                Ok(self.catalogue.history(&own.publisher, &own.key()))
            }
        }
    }

    /// Parses a reference that must not have a path.
    fn parse_without_path(&self, reference: &str) -> Result<ContentPathBase> {
        let ContentPath { base, path } = self.parse(reference)?;
        if path.is_empty() { Ok(base) } else { Err(ReadError::PathNotAllowed(reference.to_owned())) }
    }

    /// Returns all publishers' matches, including removals: the current versions of a name, or every version with a
    /// root.
    fn find(&self, base: &ContentPathBase) -> Vec<Publication> {
        match base {
            ContentPathBase::Root(root) => self.catalogue.all_with_root(root),
            ContentPathBase::Name { peer, text } => {
                let mut found = self.catalogue.current_with_name(text);
                found.retain(|entry| peer.is_none_or(|peer| entry.publisher == peer));
                found
            }
        }
    }

    /// Returns this node's publications among `found`, and fails if there are none.
    fn filter_own(&self, reference: &str, base: &ContentPathBase, found: Vec<Publication>) -> Result<Vec<Publication>> {
        let local = self.network.local();
        let (own, foreign): (Vec<_>, Vec<_>) = found.into_iter().partition(|entry| entry.publisher == local);
        if !own.is_empty() {
            return Ok(own);
        }
        let mut publishers: Vec<PeerId> = foreign.iter().map(|entry| entry.publisher).collect();
        if publishers.is_empty() {
            return Err(self.explain_not_found(reference, not_found_error(reference, base)));
        }
        publishers.sort();
        publishers.dedup();
        let publishers = publishers.iter().map(|peer| self.locate.display_name(peer)).collect();
        Err(ReadError::OtherPublisher { reference: reference.to_owned(), publishers })
    }

    fn is_current(&self, entry: &Publication) -> bool {
        let current = self.catalogue.current(&entry.publisher, &entry.key());
        current.is_some_and(|current| current.version == entry.version)
    }

    fn with_version(&self, current: Publication, version: u64) -> Result<SelectedEntry> {
        let kept = self.catalogue.history(&current.publisher, &current.key());
        if kept.iter().any(|entry| entry.version == version && !entry.removed) {
            return Ok(SelectedEntry { current, version: Some(version) });
        }
        let mut kept: Vec<u64> = kept.iter().filter(|entry| !entry.removed).map(|entry| entry.version).collect();
        kept.sort_unstable();
        let name = current.name.unwrap_or(current.label);
        Err(ReadError::NoVersion { name, version, kept })
    }
}

/// Returns the error for a reference that matches nothing in the catalogue.
fn not_found_error(reference: &str, base: &ContentPathBase) -> ReadError {
    match base {
        ContentPathBase::Root(root) => ReadError::UnknownRoot(*root),
        ContentPathBase::Name { .. } => ReadError::UnknownName(reference.to_owned()),
    }
}

//! Carries the requests to erase paths, and each machine's reports on them, as [notes](super::notes) (`SPEC.md`,
//! "Erasures"). Their content is opaque here.
//!
//! A note's label holds few bytes, so a request is split into parts. The requests are listed in numbered entries, so
//! that a node finds them without scanning the catalogue.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use p2p_node_util::boxed;
use p2p_protocol::{
    PeerId,
    catalogue::{EntryKey, EntrySubject, HiddenKind, MAX_NAME_BYTES, Note, Publication, RoleMark},
};

use super::{Catalogue, CataloguePublisher, PublishError, ledger::PublishDecision, notes::as_note};

/// The bytes that fit in one label.
const PART_BYTES: usize = MAX_NAME_BYTES * 3 / 4;

/// Maximum number of parts of a request: enough for about 4,000 paths.
const MAX_PARTS: u64 = 1024;

fn listing_entry(number: u64) -> String {
    HiddenKind::ErasureListing.name(&number.to_string())
}

fn part_entry(id: &str, part: u64) -> String {
    HiddenKind::ErasurePart.name(&format!("{id}-{part}"))
}

fn report_entry(id: &str) -> String {
    HiddenKind::ErasureReport.name(id)
}

impl Catalogue {
    /// Returns the notes that list a request, oldest first. A note's label is the request's id.
    pub fn erasure_listings(&self) -> Vec<Publication> {
        let entries = (0..).map(|number| self.current_with_name(&listing_entry(number)));
        entries.take_while(|notes| !notes.is_empty()).flatten().filter(|note| self.counts(note)).collect()
    }

    /// Returns the request that `listing` lists, once all its parts have arrived.
    pub fn erasure_request(&self, listing: &Publication) -> Option<Vec<u8>> {
        let Note::ErasureListing { parts: parts @ ..=MAX_PARTS } = listing.note()? else { return None };
        let mut request = Vec::new();
        for part in 0..parts {
            let key = EntryKey::named(&listing.publisher, &part_entry(&listing.label, part));
            request.extend(BASE64.decode(self.current(&listing.publisher, &key)?.label).ok()?);
        }
        Some(request)
    }

    /// Returns each machine's latest report on the request that `listing` lists.
    pub fn erasure_reports(&self, listing: &Publication) -> BTreeMap<PeerId, Vec<u8>> {
        let notes = self.current_with_name(&report_entry(&listing.label)).into_iter().filter(|note| self.counts(note));
        notes.filter_map(|note| Some((note.publisher, BASE64.decode(note.label).ok()?))).collect()
    }

    /// Returns whether a publication is a note that this node heeds. In an open network, anyone could publish one.
    fn counts(&self, note: &Publication) -> bool {
        note.removed && (self.shares_names() || note.publisher == self.ledger.local())
    }
}

impl CataloguePublisher {
    /// Publishes a request, and returns the note that lists it. `version` is any version of the folder.
    ///
    /// # Errors
    /// [`PublishError::Invalid`] if the request is too long; otherwise as [`publish`](Self::publish).
    #[boxed]
    pub async fn request_erasure(
        &self,
        version: &Publication,
        id: &str,
        request: &[u8],
    ) -> Result<Publication, PublishError> {
        let parts = request.chunks(PART_BYTES);
        let count = parts.len() as u64;
        if count > MAX_PARTS {
            return Err(PublishError::invalid(version, "too many files were moved into the erased folder".to_owned()));
        }
        for (number, part) in (0..).zip(parts) {
            self.publish_label(version, part_entry(id, number), BASE64.encode(part), Note::ErasurePart).await?;
        }
        let unused = (0..).map(listing_entry).find(|entry| self.current_with_name(entry).is_empty());
        self.publish_label(version, unused.unwrap_or_default(), id.to_owned(), Note::ErasureListing { parts: count })
            .await
    }

    /// Replaces this node's report on the request that `listing` lists.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn report_erasure(&self, listing: &Publication, report: &[u8]) -> Result<Publication, PublishError> {
        self.publish_label(listing, report_entry(&listing.label), BASE64.encode(report), Note::ErasureReport).await
    }

    async fn publish_label(
        &self,
        base: &Publication,
        entry: String,
        label: String,
        note: Note,
    ) -> Result<Publication, PublishError> {
        let base = base.clone();
        self.publish_derived(EntrySubject::Name(entry.clone()), move |notes, local| {
            let own = notes.versions().filter(|note| note.publisher == local);
            let version = own.map(|note| note.version).max().unwrap_or(0).checked_add(1)?;
            let lineage = RoleMark::note(note).into();
            let note = Publication { publisher: local, name: Some(entry), label, lineage, ..as_note(base, version) };
            Some(PublishDecision::Publish(note))
        })
        .await
    }
}

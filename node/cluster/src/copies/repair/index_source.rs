//! Maps publications to the sources that the indexer reads, and to their ids in the reference table.

use p2p_protocol::{
    catalogue::Publication,
    manifest::ManifestRef,
    replication::{history::HistoryVersions, indexer::IndexerSource},
};

use crate::{copies::references::short_hash, names::catalogue::Catalogue};

/// Returns a publication's id in the reference table. Versions with prefix-tree manifests share one id if they have the
/// same entry and number of copies.
pub(super) fn reference_id(publication: &Publication) -> u64 {
    if publication.has_prefix_tree() {
        return short_hash(&[&publication.key().0[..], &[publication.replicas]].concat());
    }
    let bytes = [&publication.key().0[..], &publication.version.to_be_bytes(), &publication.root.to_bytes()].concat();
    short_hash(&bytes)
}

/// Returns the id for a publication whose number of copies was changed after it was signed. It needs its own id,
/// because rows store the number of copies with the id.
pub(super) fn recounted_id(publication: &Publication) -> u64 {
    let id = reference_id(publication);
    if publication.has_prefix_tree() {
        id
    } else {
        short_hash(&[&id.to_be_bytes()[..], &[publication.replicas]].concat())
    }
}

/// Returns the indexer sources for the publication `signed`, taking later changes to its number of copies into account.
///
/// A raised number of copies adds a source and keeps the original. Otherwise chunks listed in a currently unreadable
/// part of the manifest would lose their references.
pub(super) fn index_sources(catalogue: &Catalogue, signed: &Publication) -> Vec<IndexerSource> {
    let replicas = catalogue.ledger().copy_rules.copies_of(signed);
    let mut sources = Vec::new();
    if replicas >= signed.replicas {
        sources.push(index_source(signed));
    }
    if replicas != signed.replicas {
        let recounted = Publication { replicas, ..signed.clone() };
        sources.push(IndexerSource { publication: recounted_id(&recounted), ..index_source(&recounted) });
    }
    sources
}

fn index_source(publication: &Publication) -> IndexerSource {
    IndexerSource {
        publication: reference_id(publication),
        listing: publication.listing.clone(),
        chunks: publication.chunks,
        copies: publication.replicas,
        publisher: Some(publication.publisher),
        entry: Some(publication.key()),
    }
}

/// Returns the versions of a history, or `None` if the catalogue cannot be read. Blocks.
pub(super) fn live_versions(catalogue: &Catalogue, source: &IndexerSource) -> Option<HistoryVersions> {
    let Some((publisher, entry)) = source.publisher.zip(source.entry) else {
        // A pin has a single version, always numbered 1, which is replaced when the pinned content changes.
        return Some([(1, source.listing.prefix_tree(source.chunks)?)].into());
    };
    let retained = catalogue.whole_history(&publisher, &entry)?;
    Some(retained.iter().filter_map(|publication| version_in(catalogue, source, publication)).collect())
}

/// Returns whether a live version may still use the same reference id as the `dropped` publication. `source` is the
/// indexer source of `dropped`.
pub(super) fn is_still_live(catalogue: &Catalogue, dropped: &Publication, source: &IndexerSource) -> bool {
    let (publisher, entry) = (dropped.publisher, dropped.key());
    if !source.is_history() {
        // A data directory restored from a backup can sign the same root under the same version number again.
        let rival = catalogue.version(&publisher, &entry, dropped.version);
        return rival.is_some_and(|rival| !rival.removed && rival.root == dropped.root);
    }
    // The current version is checked first. It nearly always settles the question, which avoids reading the other
    // versions.
    let current = catalogue.ledger().with_map(|map, stored| map.get(&publisher, &entry, stored));
    current.is_some_and(|current| version_in(catalogue, source, &current).is_some())
        || live_versions(catalogue, source).is_none_or(|versions| !versions.is_empty())
}

/// Returns the version number and manifest of `publication`, or `None` if it is not part of `history`. Both must belong
/// to the same catalogue entry.
fn version_in(catalogue: &Catalogue, history: &IndexerSource, publication: &Publication) -> Option<(u64, ManifestRef)> {
    let manifest = publication.listing.prefix_tree(publication.chunks)?;
    let copies = catalogue.ledger().copy_rules.copies_of(publication);
    let belongs = history.copies == copies || history.copies == copies.min(publication.replicas);
    (!publication.removed && belongs).then_some((publication.version, manifest))
}

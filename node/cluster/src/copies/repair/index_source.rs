//! Maps publications to the sources that the indexer reads, and to their ids in the reference table.

use p2p_protocol::{
    catalogue::Publication,
    manifest::ManifestRef,
    replication::{history::HistoryVersions, indexer::IndexerSource},
};

use crate::{copies::references::short_hash, names::catalogue::Catalogue};

/// Returns a publication's id in the reference table. All versions of a history have the same id.
pub(super) fn reference_id(publication: &Publication) -> u64 {
    if publication.has_prefix_tree() {
        return short_hash(&[&publication.key().0[..], &[publication.replicas]].concat());
    }
    let bytes = [&publication.key().0[..], &publication.version.to_be_bytes(), &publication.root.to_bytes()].concat();
    short_hash(&bytes)
}

/// Returns the id of a publication whose number of copies is not the signed one. Rows record that number with the id.
pub(super) fn recounted_id(publication: &Publication) -> u64 {
    let id = reference_id(publication);
    if publication.has_prefix_tree() {
        id
    } else {
        short_hash(&[&id.to_be_bytes()[..], &[publication.replicas]].concat())
    }
}

/// Returns the sources of a publication as it was signed. A raised number of copies only adds a source: without the
/// signed one, the chunks under a part of the manifest that cannot be read now would lose their references.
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
        // The next content of a pin replaces its only version.
        return Some([(1, source.listing.prefix_tree(source.chunks)?)].into());
    };
    let retained = catalogue.whole_history(&publisher, &entry)?;
    Some(retained.iter().filter_map(|publication| version_in(catalogue, source, publication)).collect())
}

/// Returns whether a live version may still have the id of a dropped publication, whose source is `source`.
pub(super) fn is_still_live(catalogue: &Catalogue, dropped: &Publication, source: &IndexerSource) -> bool {
    let (publisher, entry) = (dropped.publisher, dropped.key());
    if !source.is_history() {
        // A restored data directory can sign the same root under the same number again.
        let rival = catalogue.version(&publisher, &entry, dropped.version);
        return rival.is_some_and(|rival| !rival.removed && rival.root == dropped.root);
    }
    // The current version nearly always decides, which saves reading the others.
    let current = catalogue.ledger().with_map(|map, stored| map.get(&publisher, &entry, stored));
    current.is_some_and(|current| version_in(catalogue, source, &current).is_some())
        || live_versions(catalogue, source).is_none_or(|versions| !versions.is_empty())
}

/// Returns the number and manifest of a version of the history's entry, if it belongs to the history.
fn version_in(catalogue: &Catalogue, history: &IndexerSource, publication: &Publication) -> Option<(u64, ManifestRef)> {
    let manifest = publication.listing.prefix_tree(publication.chunks)?;
    let copies = catalogue.ledger().copy_rules.copies_of(publication);
    let belongs = history.copies == copies || history.copies == copies.min(publication.replicas);
    (!publication.removed && belongs).then_some((publication.version, manifest))
}

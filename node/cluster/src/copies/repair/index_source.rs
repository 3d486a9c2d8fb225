//! Maps publications to the sources that the indexer reads, and to their ids in the reference table.

use p2p_protocol::{
    HashCode, Multihash,
    catalogue::Publication,
    manifest::ManifestRef,
    replication::{history::HistoryVersions, indexer::IndexerSource},
};

use crate::names::catalogue::Catalogue;

/// Returns a publication's id in the reference table. All versions of a history have the same id.
pub(super) fn reference_id(publication: &Publication) -> u64 {
    if publication.has_prefix_tree() {
        return short_hash(&[&publication.key().0[..], &[publication.replicas]].concat());
    }
    let bytes = [&publication.key().0[..], &publication.version.to_be_bytes(), &publication.root.to_bytes()].concat();
    short_hash(&bytes)
}

/// Returns the first eight bytes of the BLAKE3 hash. No key is needed: the id protects no secret, and rows are local.
pub(super) fn short_hash(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = Multihash::of(HashCode::Blake3, bytes).digest;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// Extracts the fields of a publication that the indexer needs.
pub(super) fn index_source(publication: &Publication) -> IndexerSource {
    IndexerSource {
        publication: reference_id(publication),
        listing: publication.listing.clone(),
        chunks: publication.chunks,
        copies: publication.replicas,
        publisher: Some(publication.publisher),
        entry: publication.has_prefix_tree().then(|| publication.key()),
    }
}

/// Returns the versions of a history, or `None` if the catalogue cannot be read. Blocks.
pub(super) fn live_versions(catalogue: &Catalogue, source: &IndexerSource) -> Option<HistoryVersions> {
    let Some((publisher, entry)) = source.publisher.zip(source.entry) else {
        // The next content of a pin replaces its only version.
        return Some([(1, source.listing.prefix_tree(source.chunks)?)].into());
    };
    let retained = catalogue.whole_history(&publisher, &entry)?;
    Some(retained.iter().filter_map(|publication| version_in(source, publication)).collect())
}

/// Returns whether a live version may still have the id of a dropped publication, whose source is `source`.
pub(super) fn is_still_live(catalogue: &Catalogue, dropped: &Publication, source: &IndexerSource) -> bool {
    let (publisher, entry) = (dropped.publisher, dropped.key());
    if !source.is_history() {
        // A restored data directory can sign the same root under the same number again.
        let rival = catalogue.version(&publisher, &entry, dropped.version);
        return rival.is_some_and(|rival| !rival.removed && reference_id(&rival) == source.publication);
    }
    // The current version nearly always decides, which saves reading the others.
    catalogue.current(&publisher, &entry).is_some_and(|current| version_in(source, &current).is_some())
        || live_versions(catalogue, source).is_none_or(|versions| !versions.is_empty())
}

/// Returns the number and manifest of a version of the history's entry, if it belongs to the history.
fn version_in(history: &IndexerSource, publication: &Publication) -> Option<(u64, ManifestRef)> {
    let manifest = publication.listing.prefix_tree(publication.chunks)?;
    (!publication.removed && publication.replicas == history.copies).then_some((publication.version, manifest))
}

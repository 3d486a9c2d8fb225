//! Compares searches with a plain list of paths, and counts their reads.

use p2p_node_content::memory_source::MemorySource;
use p2p_protocol::{
    Chunk, Codec,
    dag::{DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata},
    rng::SeededRng,
};

use crate::{
    features::search::{INDEX_BYTES, TreeMatches, has_words, index::NameIndex, walk::search_tree},
    trees::text_match::{fold, is_match},
};

fn directory(source: &MemorySource, entries: Vec<(String, DagLink)>) -> DagLink {
    let profile = DagProfile::STANDARD.with_shard_threshold(600);
    let mut builder = DirectoryBuilder::with_profile(FileMetadata::default(), profile);
    entries.into_iter().for_each(|(name, link)| builder.add_entry(name, link).expect("a valid name"));
    builder.finish(&mut |chunk| _ = source.insert(chunk)).expect("distinct names")
}

/// Builds a tree without storing its leaves, and lists its paths in `all`.
fn generate(source: &MemorySource, rng: &mut SeededRng, path: &str, all: &mut Vec<(String, DagLink)>) -> DagLink {
    let entry = |number| {
        let name = format!("{}-{number}", ["Tax", "tax", "Zürich", "ZU\u{308}RICH", "note"][rng.below(5)]);
        let path = format!("{path}/{name}");
        let link = if number % 7 == 0 && path.matches('/').count() < 3 {
            generate(source, rng, &path, all)
        } else {
            let metadata = FileMetadata { mode: (number % 2 == 0).then_some(0o600), mtime: None };
            let (mut file, mut nodes) = (FileBuilder::new(metadata), Vec::new());
            file.add_leaf(DagLink::leaf(&Chunk::new(Codec::Raw, path.clone()).expect("it is short")), &mut nodes);
            let link = file.finish(&mut nodes);
            nodes.into_iter().for_each(|node| _ = source.insert(node));
            link
        };
        all.push((path, link));
        (name, link)
    };
    directory(source, (0..if path.len().is_multiple_of(2) { 40 } else { 8 }).map(entry).collect())
}

#[tokio::test]
async fn finds_what_a_list_has_whatever_fits_in_the_index() {
    for (seed, max_bytes) in [(1, INDEX_BYTES), (2, 5000), (3, 0)] {
        let (source, index, mut all) = (MemorySource::default(), NameIndex::new(max_bytes), Vec::new());
        let root = generate(&source, &mut SeededRng::new(seed), "", &mut all).cid;
        all.sort_by(|a, b| a.0.cmp(&b.0));
        for text in ["tax", "urich-1", "-7", "7 tax", "note zurich", "0n", "absent"] {
            index.begin_search();
            source.take_requested();
            let TreeMatches { found, gaps } = search_tree(&index, &source, root, "", text, usize::MAX).await;
            let expected = all.iter().filter(|(path, _)| {
                let path = fold(path);
                let (folder, name) = path.rsplit_once('/').expect("a name");
                is_match(folder, name, text)
            });
            let expected: Vec<_> = expected.map(|(path, link)| (path, link.cid, link.size)).collect();
            assert_eq!(found.iter().map(|(path, item)| (path, item.cid, item.size)).collect::<Vec<_>>(), expected);
            assert_eq!(gaps, []);
        }
        assert_eq!(
            source.take_requested().is_empty(),
            max_bytes == INDEX_BYTES,
            "the bound decides what is read again"
        );
        assert_eq!(search_tree(&index, &source, root, "", "tax", 5).await.found.len(), 5);
    }
}

#[tokio::test]
async fn a_gap_is_named_until_it_closes_and_a_new_version_costs_its_changes() {
    let (source, index, mut all) = (MemorySource::default(), NameIndex::new(INDEX_BYTES), Vec::new());
    let root = generate(&source, &mut SeededRng::new(4), "", &mut all);
    let (path, lost) =
        all.iter().find(|(path, _)| path.ends_with("-7") && path.matches('/').count() == 2).expect("one");
    source.lose(lost.cid);
    for _ in 0..2 {
        let gaps = search_tree(&index, &source, root.cid, "", "absent", 9).await.gaps;
        assert_eq!(gaps.iter().map(|(path, _)| path).collect::<Vec<_>>(), [path]);
    }
    source.clear_faults();
    assert_eq!(search_tree(&index, &source, root.cid, "", "-", usize::MAX).await.found.len(), all.len());

    let next = directory(&source, vec![("old".into(), root), ("file".into(), all[0].1)]).cid;
    source.take_requested();
    search_tree(&index, &source, next, "", "absent", 9).await;
    assert_eq!(source.take_requested(), [next]);
    index.drop_unused_since(index.begin_search());
    assert!(index.get(&source, next).is_none());
}

#[test]
fn case_accents_and_the_order_of_words_do_not_count() {
    let finds = |name, text| has_words(&fold(name), &fold(text));
    assert!(finds("Müller", "muller") && finds("Łódź", "lodz") && finds("Tax return 2025", "2025 tax"));
    assert!(!finds("Tax return 2025", "tax 2024") && !finds("がっこう", "か"));
    for (a, b) in [("ZU\u{308}RICH", "zürich"), ("Straße", "STRASSE"), ("ΟΔΟΣ", "οδοσ"), ("İzmir", "izmir")]
    {
        assert_eq!(fold(a), fold(b));
    }
}

#[test]
fn words_match_the_whole_path_and_a_folder_stands_for_its_files() {
    for (folder, name, text, expected) in [
        ("taxes", "2025", "taxes 2025", true),
        ("docs/taxes/2025", "receipt.pdf", "receipt 2025 tax", true),
        ("taxes/2025", "receipt.pdf", "taxes 2025", false),
        ("taxes/2025", "taxes.ods", "taxes 2025", true),
        ("taxes", "2024", "taxes 2025", false),
        ("photos", "2025", "taxes 2025", false),
    ] {
        assert_eq!(is_match(folder, name, text), expected, "{text} in {folder}/{name}");
    }
}

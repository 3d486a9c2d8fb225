//! Tests of parsing references and finding their versions.

use std::collections::HashSet;

use libp2p::identity::Keypair;
use p2p_protocol::{ChunkRef, Codec, catalogue::ContentKind, manifest::ChunkListing};

use super::*;

/// A catalogue stub with current and earlier versions.
struct StubCatalogue(Vec<Publication>);

fn read(reference: &str, names: &impl CatalogueQueries) -> Result<ReferenceTarget> {
    find_target(parse(reference)?, names)
}

/// Resolves a root and path without a catalogue.
pub(crate) async fn resolve_root<S: ChunkSource>(
    root: Cid,
    path: &[&str],
    label: &str,
    source: S,
) -> Result<ResolvedNode<S>> {
    let path = path.iter().map(|&name| name.to_owned()).collect();
    let target = ReferenceTarget { label: label.to_owned(), path, ..target_of_root(root, &StubCatalogue(Vec::new())) };
    follow_path("it", target, source).await
}

impl CatalogueQueries for StubCatalogue {
    fn snapshots(&self, _: &Timeline) -> Vec<Publication> {
        Vec::new()
    }

    fn pinned(&self) -> Vec<Publication> {
        Vec::new()
    }

    fn held(&self, _: &str) -> Vec<Publication> {
        Vec::new()
    }

    fn trusts(&self, _: &PeerId) -> bool {
        false
    }

    fn machine(&self, publisher: &PeerId) -> String {
        publisher.to_string()
    }

    fn by_root(&self, root: &Cid) -> Vec<Publication> {
        self.0.iter().filter(|publication| publication.root == *root).cloned().collect()
    }

    fn named(&self, name: &str) -> SharedName {
        SharedName::new(
            self.0.iter().filter(|version| version.name.as_deref() == Some(name)).cloned().collect(),
            |_| false,
        )
    }
}

fn peer(seed: u8) -> PeerId {
    Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
}

fn publication(seed: u8, name: Option<&str>, content: &[u8]) -> Publication {
    Publication {
        publisher: peer(seed),
        name: name.map(str::to_owned),
        label: "label".to_owned(),
        root: Cid::of(Codec::Raw, content),
        kind: ContentKind::File,
        size: content.len() as u64,
        replicas: 3,
        chunks: 1,
        listing: ChunkListing::Inline(vec![ChunkRef {
            cid: Cid::of(Codec::Raw, content),
            length: content.len() as u32,
        }]),
        version: 1,
        floor: 1,
        time_milliseconds: 0,
        removed: false,
        wrapped_key: None,
        lineage: Default::default(),
    }
}

#[test]
fn cids_names_and_paths_resolve() {
    let names = StubCatalogue(vec![
        publication(1, Some("photos"), b"one"),
        publication(2, Some("photos"), b"two"),
        publication(3, Some("film"), b"three"),
        publication(1, None, b"four"),
    ]);
    let root = Cid::of(Codec::Raw, b"four");
    let target = read(&format!("{root}/a//b/"), &names).expect("a CID with a path");
    assert_eq!((target.root, target.path.len(), target.label.as_str()), (root, 2, "label"));
    assert_eq!(target.publishers, [peer(1)]);
    assert_eq!(read(&format!("/ipfs/{root}"), &names).expect("a path of IPFS").root, root);
    let other = Cid::of(Codec::Raw, b"unpublished");
    let target = read(&other.to_string(), &names).expect("any CID will do");
    assert_eq!((target.label, target.wanted), (other.to_string(), None));
    let target = read("film/inside", &names).expect("a name");
    assert_eq!((target.label.as_str(), target.path.as_slice()), ("film", &["inside".to_owned()][..]));
    let target = read(&format!("{}/photos/x", peer(2)), &names).expect("a peer's name");
    assert_eq!((target.root, target.path.len()), (Cid::of(Codec::Raw, b"two"), 1));
}

#[test]
fn version_suffix_selects_a_version() {
    let version =
        |seed, name: &str, content: &[u8], version| Publication { version, ..publication(seed, Some(name), content) };
    let names = StubCatalogue(vec![
        version(1, "site", b"one", 1),
        version(1, "site", b"two", 2),
        version(1, "site@2", b"three", 1),
        version(1, "notes", b"four", 4),
        version(1, "notes", b"five", 5),
        version(2, "notes", b"six", 5),
        version(2, "notes", b"seven", 6),
    ]);
    let root = |reference: &str| read(reference, &names).map(|target| target.root);
    let of = |content: &[u8]| Cid::of(Codec::Raw, content);
    assert_eq!(root("site"), Ok(of(b"two")));
    assert_eq!(root("site@1"), Ok(of(b"one")));
    assert_eq!(root("site@v1"), Ok(of(b"one")));
    assert_eq!(read("site@1/inside", &names).expect("it is stored").path, ["inside".to_owned()]);
    assert_eq!(root(&format!("{}/site@1", peer(1))), Ok(of(b"one")));
    assert_eq!(root("site@2"), Ok(of(b"three")), "an exact name takes precedence");
    assert_eq!(root("site@2@1"), Ok(of(b"three")));
    assert_eq!(root("notes@4"), Ok(of(b"four")), "only one publisher has it");
    assert!(matches!(root("notes@5"), Err(ReadError::Ambiguous { choices, .. }) if choices[0].ends_with("/notes@5")));
    let mut names = names;
    names.0.push(Publication { removed: true, ..version(1, "back", b"eight", 2) });
    names.0.push(version(1, "back", b"nine", 3));
    let root = |reference: &str| read(reference, &names).map(|target| target.root);
    assert_eq!(root("back@3"), Ok(of(b"nine")));
    assert_eq!(root("back@2"), Err(ReadError::Removal { name: "back".to_owned(), version: 2 }));
    let only_nine = ReadError::NoVersion { name: "back".to_owned(), version: 1, kept: vec![3] };
    assert_eq!(root("back@1"), Err(only_nine), "a removal is not listed as a kept version");
    let missing = ReadError::NoVersion { name: "site".to_owned(), version: 3, kept: vec![1, 2] };
    assert_eq!(root("site@3"), Err(missing));
    for unknown in ["site@", "site@x", "other@1", "site@99999999999999999999", "@1"] {
        assert!(matches!(root(unknown), Err(ReadError::UnknownName(_))), "{unknown}");
    }
}

#[test]
fn number_that_was_used_twice_is_refused_with_references_that_work() {
    let versions = [b"one", b"two"].map(|content| publication(1, Some("notes"), content));
    let names = StubCatalogue(versions.to_vec());
    let Err(ReadError::Ambiguous { choices, .. }) = read("notes@1", &names) else { panic!("it is ambiguous") };
    let roots = choices.iter().map(|choice| read(choice, &names).expect("each choice is clear").root);
    assert_eq!(HashSet::<Cid>::from_iter(roots), HashSet::from(versions.map(|version| version.root)));
}

#[test]
fn bad_references_fail_with_the_right_kind() {
    let names = StubCatalogue(vec![publication(1, Some("photos"), b"one"), publication(2, Some("photos"), b"two")]);
    let error_of = |reference: &str| read(reference, &names).expect_err("the reference is invalid");
    let error = error_of("photos");
    assert!(matches!(error, ReadError::Ambiguous { .. }), "{error:?}");
    assert!(error.to_string().contains(&format!("{}/photos", peer(1))), "{error}");
    assert!(error.to_string().contains(&format!("{}/photos", peer(2))), "{error}");
    let good = Cid::of(Codec::Raw, b"x").to_string();
    let error = error_of("");
    assert!(matches!(error, ReadError::EmptyReference(_)), "{error:?}");
    let error = error_of("/");
    assert!(matches!(error, ReadError::EmptyReference(_)), "{error:?}");
    let error = error_of(&good[..good.len() - 3]);
    assert!(matches!(error, ReadError::NotCidOrName(_)), "{error:?}");
    let error = error_of("bafynotacid");
    assert!(matches!(error, ReadError::NotCidOrName(_)), "{error:?}");
    let error = error_of("bafyreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy");
    assert!(matches!(error, ReadError::BadCid { .. }), "{error:?}");
    let error = error_of(&format!("{good}/../x"));
    assert!(matches!(error, ReadError::DotComponent { .. }), "{error:?}");
    let error = error_of(&peer(1).to_string());
    assert!(matches!(error, ReadError::OnlyPeer(_)), "{error:?}");
    let error = error_of("holidays");
    assert!(matches!(error, ReadError::UnknownName(_)), "{error:?}");
    let error = error_of("11");
    assert!(matches!(error, ReadError::UnknownName(_)), "{error:?}");
    let error = error_of(&format!("{}/film", peer(1)));
    assert!(matches!(error, ReadError::UnknownName(_)), "{error:?}");
}

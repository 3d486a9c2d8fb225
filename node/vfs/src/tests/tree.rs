//! Compares edited trees, their use counts and their manifests with those built afresh from a model.

use std::collections::{BTreeMap, HashSet};

use p2p_node_content::{distinct_chunks::DistinctChunks, memory_source::MemorySource};
use p2p_node_util::{blocking::BlockingPool, worker::TaskGroup};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, Key,
    dag::{ChildLink, DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata},
    manifest::{ManifestEditStep, ManifestEditor, ManifestForm, ManifestWriter},
    rng::SeededRng,
};

use crate::trees::{
    DraftNodes, EntryChange, Placed, TreeEdit, TreePath, WhenTaken, apply_groups, entry_changes, numbered_name,
    uses::{TreeGain, add_difference},
};

/// Each path with the number of its content, or `None` for a directory.
type TreeModel = BTreeMap<TreePath, Option<usize>>;

fn path(text: &str) -> TreePath {
    text.split('/').map(str::to_owned).collect()
}

fn profile() -> DagProfile {
    DagProfile::STANDARD.with_width(2).with_shard_threshold(2000)
}

/// Builds the entry at `at` as an add would. Files share leaves, and the root has metadata.
fn build(model: &TreeModel, at: &[String], out: &mut Vec<Chunk>) -> DagLink {
    if let Some(&Some(content)) = model.get(at) {
        let mut file = FileBuilder::with_profile(FileMetadata::default(), profile());
        for part in 0..content % 4 {
            let leaf = Chunk::new(Codec::Raw, (content + part).to_string()).expect("it is short");
            file.add_leaf(DagLink::leaf(&leaf), out);
            out.push(leaf);
        }
        return file.finish(out);
    }
    let metadata = FileMetadata { mode: at.is_empty().then_some(0o750), mtime: None };
    let mut directory = DirectoryBuilder::with_profile(metadata, profile());
    for child in model.keys().filter(|child| child.len() == at.len() + 1 && child.starts_with(at)) {
        directory.add_entry(child[at.len()].clone(), build(model, child, out)).expect("a valid name");
    }
    directory.finish(&mut |chunk| out.push(chunk)).expect("distinct names")
}

/// Stores an entry without its leaves, which no edit may read.
fn store(source: &MemorySource, model: &TreeModel, at: &[String]) -> ChildLink {
    let mut chunks = Vec::new();
    let DagLink { cid, tsize, .. } = build(model, at, &mut chunks);
    chunks.into_iter().filter(|chunk| chunk.cid().codec != Codec::Raw).for_each(|node| _ = source.insert(node));
    ChildLink { cid, tsize }
}

struct EditedFixture {
    source: MemorySource,
    root: Option<Cid>,
    uses: DistinctChunks,
    size: i128,
    scratch: tempfile::TempDir,
}

impl EditedFixture {
    async fn new(model: &TreeModel) -> Self {
        let (source, scratch) = (MemorySource::default(), tempfile::tempdir().expect("a directory"));
        let mut this =
            Self { source, root: None, uses: DistinctChunks::with_run(scratch.path(), 200), size: 0, scratch };
        this.edit(&[], model).await;
        this
    }

    /// Applies `groups`, asserts that the result is `model`, and returns which groups succeeded.
    async fn edit(&mut self, groups: &[Vec<TreeEdit>], model: &TreeModel) -> Vec<bool> {
        let old = self.root.unwrap_or_else(|| store(&self.source, model, &[]).cid);
        let nodes = DraftNodes::new(self.source.clone(), "it", profile(), None);
        let (nodes, root, results) =
            apply_groups(&nodes, old, groups, vec![Ok(Placed::default()); groups.len()]).await.expect("it can be read");
        let disk = (self.scratch.path(), &BlockingPool::new(TaskGroup::detached()));
        let TreeGain { mut difference, growth, .. } = add_difference(
            &nodes,
            (self.root.map(Into::into), root.into()),
            DistinctChunks::new(disk.0),
            disk,
            |_, _| false,
        )
        .await
        .expect("it can be read");
        let all = |set: &mut DistinctChunks| set.snapshot().and_then(|mut all| all.take(usize::MAX)).expect("read");
        for node in all(&mut difference).iter().filter_map(|gained| nodes.made.get(&gained.cid.hash)) {
            self.source.insert(node.clone());
        }
        let keys = difference.few_keys(usize::MAX).expect("they are in memory");
        self.uses.append(difference).expect("enough space");
        (self.root, self.size) = (Some(root), self.size + growth);

        let mut chunks = Vec::new();
        let fresh = build(model, &[], &mut chunks);
        assert_eq!((root, self.size), (fresh.cid, fresh.size.into()), "{groups:?} {results:?}");
        let listed: BTreeMap<_, _> = chunks.iter().map(|chunk| (chunk.to_ref().key(), chunk.to_ref())).collect();
        for (key, entry) in self.uses.look_up(keys.into_iter().take(100).collect()).expect("read") {
            assert_eq!(entry.as_ref(), listed.get(&key));
        }
        assert!(all(&mut self.uses).iter().eq(listed.values()));
        results.iter().map(Result::is_ok).collect()
    }

    /// Asserts that the changes since the root `old` make the current tree of it, as in a rebase.
    async fn assert_changes_repeat(&self, old: Option<Cid>) {
        let (old, new) = old.zip(self.root).expect("roots");
        let nodes = DraftNodes::new(self.source.clone(), "it", profile(), None);
        let changes = entry_changes(&nodes, old.into(), new.into()).await.expect("read");
        let swaps = [changes.into_iter().flat_map(EntryChange::into_group).collect()];
        let (_, swapped, _) = apply_groups(&nodes, old, &swaps, vec![Ok(Placed::default())]).await.expect("read");
        assert_eq!(swapped, new, "{swaps:?}");
    }
}

/// Draws an edit and applies it to `model`. Also returns whether it is valid; if not, the model is spoilt.
fn draw(rng: &mut SeededRng, source: &MemorySource, model: &mut TreeModel, grows: bool) -> (TreeEdit, bool) {
    let mut existing = || model.keys().nth(rng.below(model.len() + 1)).cloned().unwrap_or_else(|| path("absent"));
    let (from, mut to) = (existing(), existing());
    to.truncate(rng.below(5).saturating_sub(1));
    to.push(format!("n{}", rng.below(90)));
    let has_parent = to.len() == 1 || model.get(&to[..to.len() - 1]) == Some(&None);
    match rng.below(if grows { 9 } else { 2 }) {
        0 => {
            let is_valid = model.extract_if(.., |path, _| path.starts_with(&from)).count() > 0;
            (TreeEdit::Remove { path: from }, is_valid)
        }
        1 => {
            let moved: Vec<_> = model.extract_if(.., |path, _| path.starts_with(&from)).collect();
            let is_free = !model.contains_key(&to) && (to == from || !to.starts_with(&from));
            let is_valid = has_parent && is_free && !moved.is_empty();
            model.extend(moved.into_iter().map(|(path, content)| ([&to[..], &path[from.len()..]].concat(), content)));
            (TreeEdit::Move { from, to, replace: false }, is_valid)
        }
        2..5 => {
            let is_valid = model.insert(to.clone(), None).is_none() && has_parent;
            (TreeEdit::MakeDirectory { path: to, parents: false }, is_valid)
        }
        _ => {
            let is_valid = model.insert(to.clone(), Some(rng.below(40))) != Some(None) && has_parent;
            (TreeEdit::Put { link: store(source, model, &to), path: to, taken: WhenTaken::Merge }, is_valid)
        }
    }
}

#[tokio::test]
async fn random_edits_equal_a_fresh_add() {
    for seed in 0..6 {
        let (mut rng, mut model) = (SeededRng::new(seed), TreeModel::new());
        let mut tree = EditedFixture::new(&model).await;
        // The root grows into shards and shrinks into one chunk again.
        for round in 0..150 {
            let (mut groups, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..=rng.below(6) {
                let mut next = model.clone();
                let (group, valid): (Vec<_>, Vec<_>) =
                    (0..=rng.below(2)).map(|_| draw(&mut rng, &tree.source, &mut next, round < 90)).unzip();
                if !valid.contains(&false) {
                    model = next;
                }
                groups.push(group);
                expected.push(!valid.contains(&false));
            }
            let old = tree.root;
            assert_eq!(tree.edit(&groups, &model).await, expected, "seed {seed}, round {round}");
            tree.assert_changes_repeat(old).await;
        }
    }
}

#[tokio::test]
async fn a_move_to_another_unicode_form_is_repeated() {
    for (from, to) in [("é", "e\u{301}"), ("e\u{301}", "é")] {
        let mut tree = EditedFixture::new(&files([(from, 1)])).await;
        let old = tree.root;
        tree.edit(&[vec![TreeEdit::Move { from: path(from), to: path(to), replace: false }]], &files([(to, 1)])).await;
        tree.assert_changes_repeat(old).await;
    }
}

/// Builds a model from its files.
fn files<S: AsRef<str>>(files: impl IntoIterator<Item = (S, usize)>) -> TreeModel {
    let with_parents = |(text, content): (S, usize)| {
        let path = path(text.as_ref());
        (1..=path.len()).map(move |end| (path[..end].to_vec(), (end == path.len()).then_some(content)))
    };
    files.into_iter().flat_map(with_parents).collect()
}

#[tokio::test]
async fn a_large_directory_is_neither_read_for_an_edit_nor_for_a_move() {
    let model = |above: &str, first| files((first..3000).map(|number| (format!("{above}/{number}"), number)));
    let mut tree = EditedFixture::new(&model("a/b/large", 0)).await;
    assert!(tree.source.take_requested().len() > 1500);
    tree.edit(&[vec![TreeEdit::Remove { path: path("a/b/large/0") }]], &model("a/b/large", 1)).await;
    let moving = TreeEdit::Move { from: path("a/b/large"), to: path("large"), replace: false };
    tree.edit(&[vec![moving, TreeEdit::Remove { path: path("a") }]], &model("large", 1)).await;
    let read = tree.source.take_requested().len();
    assert!(read < 40, "{read}");
}

#[tokio::test]
async fn folders_are_merged() {
    let old = [("d/same", 1), ("d/sub/a.txt", 2), ("d/e\u{301}", 3), ("d/ü", 5)];
    let new = [("d/same", 1), ("d/sub/a.txt", 6), ("d/é", 7), ("d/u\u{308}", 9), ("d/ü", 5)];
    for (taken, changes) in [
        (WhenTaken::Merge, [("d/sub/a.txt", 6), ("d/e\u{301}", 7), ("d/u\u{308}", 9)]),
        (WhenTaken::KeepBoth, [("d/sub/a (2).txt", 6), ("d/e\u{301} (2)", 7), ("d/u\u{308}", 9)]),
    ] {
        let mut tree = EditedFixture::new(&files(old)).await;
        let put = vec![TreeEdit::Put { path: path("d"), link: store(&tree.source, &files(new), &path("d")), taken }];
        let expected = Some(store(&tree.source, &files(old), &path("d")).cid);
        let groups = [
            put.clone(),
            put,
            vec![TreeEdit::Expect { path: path("d"), cid: expected }, TreeEdit::Remove { path: path("d") }],
        ];
        assert_eq!(tree.edit(&groups, &files(old.into_iter().chain(changes))).await, [true, true, false]);
    }
}

#[test]
fn an_edited_manifest_equals_a_written_one() {
    let write = |entries: &BTreeMap<Key, ChunkRef>| {
        let (mut writer, mut nodes) = (ManifestWriter::with_form(ManifestForm::PrefixTree), Vec::new());
        entries.values().for_each(|entry| writer.push(*entry, &mut nodes).expect("they ascend"));
        let manifest = writer.finish(&mut nodes).expect("there are entries");
        (manifest, nodes.into_iter().map(|node| (*node.cid(), node)).collect::<BTreeMap<_, _>>())
    };
    let entry = |rng: &mut SeededRng| ChunkRef { cid: Cid::of(Codec::Raw, &rng.bytes()), length: 32 };
    // At these sizes nodes split and merge, and the tree gains and loses a level.
    for size in [64, 128, 1024, 2048] {
        let mut rng = SeededRng::new(size as u64);
        let mut entries: BTreeMap<_, _> = (0..size).map(|_| entry(&mut rng)).map(|new| (new.key(), new)).collect();
        for round in 0..100 {
            let ((old, old_nodes), count) = (write(&entries), 1 + rng.below(if round % 9 == 8 { size } else { 9 }));
            let changes: Vec<_> = if entries.len() > size {
                entries.keys().skip(rng.below(size)).take(count).map(|key| (*key, None)).collect()
            } else {
                (0..count).map(|_| entry(&mut rng)).map(|new| (new.key(), Some(new))).collect()
            };
            for (key, new) in &changes {
                entries.remove(key);
                entries.extend(new.map(|new| (*key, new)));
            }
            let ((new, new_nodes), mut editor) = (write(&entries), ManifestEditor::new(old, changes));
            let (edited, made) = loop {
                match editor.next_step().expect("there are entries") {
                    ManifestEditStep::Need(wanted) => {
                        assert!(wanted.iter().all(|node| !new_nodes.contains_key(&node.cid)), "only changes are read");
                        let nodes: Vec<_> = wanted.iter().map(|node| old_nodes[&node.cid].clone()).collect();
                        editor.supply(&nodes).expect("they are valid");
                    }
                    ManifestEditStep::Done(edited, made) => break (edited, made),
                }
            };
            assert_eq!(edited, new, "size {size}, round {round}");
            let expected: HashSet<_> = new_nodes.keys().filter(|cid| !old_nodes.contains_key(cid)).collect();
            assert_eq!(made.iter().map(Chunk::cid).collect::<HashSet<_>>(), expected);
        }
    }
}

#[test]
fn numbers_go_before_the_extension() {
    for (name, numbered) in [("a.b.jpg", "a.b (2).jpg"), (".profile", ".profile (2)"), ("a.tar.gz", "a (2).tar.gz")] {
        assert_eq!(numbered_name(name, 2), numbered);
    }
    assert_eq!(numbered_name(&("é".repeat(125) + ".jpg"), 2), "é".repeat(123) + " (2).jpg");
}

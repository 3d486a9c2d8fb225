//! Keeps the results of a `git fetch` when a repository is replaced.
//!
//! A fetch is sent as a minor change, so a concurrent commit or fetch on another machine replaces it. Its objects and
//! remote-tracking references are therefore added to the arriving repository, where the next scan finds them again.
//!
//! That must not undo a `fetch --prune` or `gc` on a machine that had received the fetch. The state does not show
//! whether it had, so this is judged by the objects of the arriving repository.

use std::{collections::HashSet, io};

use p2p_node_platform::{Dir, FileKind};
use p2p_node_vfs::two_way::EntryReader;
use p2p_protocol::{
    Cid,
    dag::ChildLink,
    two_way::{EntryContent, StateKind},
};

use super::slot::{FilledSlot, SlotWriter};
use crate::sync::two_way::{
    disk::{
        entry::{DiskEntry, locate_member},
        repository::{TRACKING, is_fetched, read_text},
    },
    inventory::{FileNote, RepositoryBase},
};

const FETCH_HEAD: &str = "FETCH_HEAD";
/// The directories of a repository whose files are named after their content. Pack indexes are included.
const OBJECT_PREFIXES: [&str; 2] = ["objects/", "lfs/objects/"];
/// The files below those directories that describe all objects, and so are valid only in their own repository.
const SUMMARY_PREFIXES: [&str; 2] = ["objects/info/", "objects/pack/multi-pack-index"];

impl RepositoryBase {
    /// Returns the base for `stored` content that has `digest` on this disk, or `None` if it is not a repository.
    pub(crate) fn of(stored: &EntryContent, FilledSlot { digest, with_fetched }: FilledSlot) -> Option<Box<Self>> {
        let ChildLink { cid, tsize: bytes } = stored.node;
        let base = || Self { root: cid.to_bytes().to_vec(), bytes, digest, with_fetched }.into();
        (stored.kind == StateKind::Repository).then(base)
    }
}

/// What this machine has fetched into a repository that is about to be replaced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnFetches {
    /// The stored repository without them, if it is known.
    base: Option<ChildLink>,
    /// Whether all of it was already added to an arriving repository once.
    is_repeated: bool,
}

/// The files of a repository that is about to be replaced, as far as they are known not to come from a fetch.
#[derive(Debug)]
pub(crate) struct EarlierFiles {
    paths: HashSet<String>,
    is_repeated: bool,
}

impl OwnFetches {
    /// Returns `None` if the entry cannot have fetched anything.
    pub(crate) fn of(note: &FileNote) -> Option<Self> {
        let Some(base) = &note.base else {
            return (note.kind == StateKind::Repository).then_some(Self { base: None, is_repeated: false });
        };
        (note.digest != Some(base.digest)).then(|| Self {
            base: Cid::from_bytes(&base.root).ok().map(|cid| ChildLink { cid, tsize: base.bytes }),
            is_repeated: note.digest == base.with_fetched,
        })
    }

    pub(crate) async fn earlier_files(self, reader: &EntryReader) -> EarlierFiles {
        // If the base is unknown or has been pruned, everything counts as fetched.
        let members = match self.base {
            Some(root) => reader.list(root).await.unwrap_or_default(),
            None => Vec::new(),
        };
        EarlierFiles { paths: members.into_iter().map(|member| member.path).collect(), is_repeated: self.is_repeated }
    }
}

impl EarlierFiles {
    /// Returns whether the machine that sent the `arriving` files had the fetches among the `replaced` ones, and so has
    /// removed on purpose whatever it lacks.
    fn were_received(&self, replaced: &HashSet<&str>, arriving: &HashSet<&str>) -> bool {
        let objects = replaced.iter().copied().filter(|path| is_object_file(path));
        let (earlier, fetched): (Vec<_>, Vec<_>) = objects.partition(|path| self.paths.contains(*path));
        let has_all = |paths: &[&str]| paths.iter().all(|path| arriving.contains(path));
        let has_only_grown = has_all(&earlier) && arriving.difference(replaced).any(|path| is_object_file(path));
        if !fetched.is_empty() && (has_all(&fetched) || has_only_grown) {
            return has_all(&fetched);
        }
        // Without fetched objects, or after a `gc`, there is no evidence. A second removal then counts as deliberate.
        self.is_repeated
    }
}

fn is_object_file(path: &str) -> bool {
    let has_any = |prefixes: [&str; 2]| prefixes.iter().any(|prefix| path.starts_with(prefix));
    has_any(OBJECT_PREFIXES) && !has_any(SUMMARY_PREFIXES)
}

/// Returns whether two references cannot both exist, because they are equal or one is a directory of the other.
fn collide(one: &str, other: &str) -> bool {
    let is_within = |inner: &str, outer| inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('/'));
    one == other || is_within(one, other) || is_within(other, one)
}

impl SlotWriter {
    /// Adds to the `arriving` repository in the slot what was fetched into the replaced one. Returns whether
    /// anything was added. Blocks.
    pub(crate) fn keep_fetched(&self, arriving: &DiskEntry, earlier: &EarlierFiles) -> io::Result<bool> {
        let (private, slot) = self.locate("")?;
        let (above, name) = self.locate_in(&self.replaced, "")?;
        let replaced = DiskEntry::at(&above, &name)?.ok_or(io::ErrorKind::NotFound)?;
        let files = replaced.files().filter(|(_, status)| status.kind == FileKind::File);
        let own: HashSet<_> = files.map(|(path, _)| path.as_str()).collect();
        let present: HashSet<_> = arriving.files().map(|(path, _)| path.as_str()).collect();
        if earlier.were_received(&own, &present) {
            return Ok(false);
        }
        let mut lacking = Vec::from_iter(own.difference(&present).copied());

        let config = read_text(arriving, &private, &slot, "config")?;
        let packed = read_text(arriving, &private, &slot, "packed-refs")?;
        let packed_names = packed.lines().filter_map(|line| Some(line.split_once(' ')?.1));
        let taken = Vec::from_iter(packed_names.chain(present.iter().copied()).filter(|it| it.starts_with(TRACKING)));
        let is_new_reference = |path: &str| {
            path.starts_with(TRACKING)
                && is_fetched(path, &config)
                && !earlier.paths.contains(path)
                && !taken.iter().any(|other| collide(path, other))
        };
        // A fetched branch may also need earlier objects, which the other machine has pruned.
        let keeps_all_objects = lacking.iter().any(|path| is_new_reference(path));
        let is_kept_object = |path: &str| is_object_file(path) && (keeps_all_objects || !earlier.paths.contains(path));
        lacking.retain(|path| is_new_reference(path) || is_kept_object(path));
        // After a fetch from a URL, only this file refers to the objects.
        if !lacking.is_empty() && !present.contains(FETCH_HEAD) && own.contains(FETCH_HEAD) {
            lacking.push(FETCH_HEAD);
        }
        for path in &lacking {
            let (source, file) = locate_member(StateKind::Repository, &above, &name, path)?;
            let target = self.create_parents(private.open_directory(&slot)?, path)?;
            self.link_or_copy(&source, &target, &file)?;
        }
        Ok(!lacking.is_empty())
    }

    /// Returns the directory below `top` that is to contain `path`, and creates it if necessary.
    fn create_parents(&self, top: Dir, path: &str) -> io::Result<Dir> {
        let mut names = path.split('/');
        names.next_back();
        names.try_fold(top, |above, name| {
            match above.create_directory(name, 0o777) {
                Ok(()) => self.disk.adopt(&above.open_directory(name)?, None, &self.inheritance)?,
                Err(why) if why.kind() == io::ErrorKind::AlreadyExists => {}
                Err(why) => return Err(why),
            }
            above.open_directory(name)
        })
    }

    /// Sharing the file is safe, because the replaced repository is about to be deleted.
    fn link_or_copy(&self, source: &Dir, target: &Dir, name: &str) -> io::Result<()> {
        if source.hard_link(name, target, name).is_ok() {
            return Ok(());
        }
        // A reference may take the place of an empty directory that git has left behind.
        let _usually_absent = target.remove_directory(name);
        let mut copy = target.create_file(name, 0o666)?;
        io::copy(&mut source.open_file(name)?, &mut copy)?;
        self.disk.adopt(&copy, None, &self.inheritance)
    }
}

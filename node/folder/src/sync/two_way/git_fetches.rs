//! Keeps the results of a `git fetch` when a repository is replaced.
//!
//! A fetch is sent as a minor change, so a concurrent commit or fetch on another machine replaces it. Its objects and
//! remote-tracking references are therefore added to the arriving repository, where the next scan finds them again.

use std::{collections::HashSet, io};

use p2p_node_platform::{Dir, FileKind};
use p2p_node_vfs::two_way::EntryReader;
use p2p_protocol::{
    Cid,
    dag::ChildLink,
    two_way::{EntryContent, StateKind},
};
use serde::{Deserialize, Serialize};

use super::{
    entry::{DiskEntry, EntryDigest, locate_member},
    fetch::SlotWriter,
    record::FileNote,
    repository::{TRACKING, is_fetched, read_text},
};

/// The directories of a repository whose files are named after their content. Pack indexes are included.
const OBJECT_PREFIXES: [&str; 2] = ["objects/", "lfs/objects/"];
/// The files below those directories that describe all objects, and so are valid only in their own repository.
const SUMMARY_PREFIXES: [&str; 2] = ["objects/info/", "objects/pack/multi-pack-index"];

/// A repository as it last arrived or was last sent as a real write, and so without this machine's later fetches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RepositoryBase {
    /// The CID of the stored repository, in binary form.
    root: Vec<u8>,
    bytes: u64,
    digest: EntryDigest,
}

impl RepositoryBase {
    /// Returns the base for `stored` content that has `digest` on this disk, or `None` if it is not a repository.
    pub(super) fn of(stored: &EntryContent, digest: EntryDigest) -> Option<Box<Self>> {
        let ChildLink { cid, tsize: bytes } = stored.node;
        (stored.kind == StateKind::Repository).then(|| Self { root: cid.to_bytes().to_vec(), bytes, digest }.into())
    }
}

/// What this machine has fetched into an entry that is about to be replaced.
#[derive(Clone, Copy, Default, Debug)]
pub(super) enum OwnFetches {
    #[default]
    None,
    /// Whatever the stored repository with this root lacks.
    Since(ChildLink),
    /// Possibly anything, because the record has no base.
    Unknown,
}

impl OwnFetches {
    pub(super) fn of(note: &FileNote) -> Self {
        match &note.base {
            _ if note.kind != StateKind::Repository => Self::None,
            Some(base) if note.digest == Some(base.digest) => Self::None,
            Some(base) => Cid::from_bytes(&base.root)
                .map_or(Self::Unknown, |cid| Self::Since(ChildLink { cid, tsize: base.bytes })),
            None => Self::Unknown,
        }
    }

    /// Returns the paths in the repository that are known not to come from a fetch, or `None` if nothing was fetched.
    pub(super) async fn earlier_paths(self, reader: &EntryReader) -> Option<HashSet<String>> {
        let members = match self {
            Self::None => return None,
            // The base may have been pruned, in which case everything is kept.
            Self::Since(root) => reader.list(root).await.unwrap_or_default(),
            Self::Unknown => Vec::new(),
        };
        Some(members.into_iter().map(|member| member.path).collect())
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
    /// Adds to the `arriving` repository in the slot what was fetched into the replaced one. `earlier` are the paths
    /// that the replaced repository had before. Blocks.
    pub(super) fn keep_fetched(&self, arriving: &DiskEntry, earlier: &HashSet<String>) -> io::Result<()> {
        let (private, slot) = self.locate("")?;
        let (above, name) = self.locate_in(&self.replaced, "")?;
        let replaced = DiskEntry::at(&above, &name)?.ok_or(io::ErrorKind::NotFound)?;
        let config = read_text(arriving, &private, &slot, "config")?;
        let packed = read_text(arriving, &private, &slot, "packed-refs")?;
        let present: HashSet<_> = arriving.files().map(|(path, _)| path.as_str()).collect();
        let packed_names = packed.lines().filter_map(|line| Some(line.split_once(' ')?.1));
        let taken = Vec::from_iter(packed_names.chain(present.iter().copied()).filter(|it| it.starts_with(TRACKING)));

        let files = replaced.files().filter(|(_, status)| status.kind == FileKind::File);
        let lacking = Vec::from_iter(files.map(|(path, _)| path.as_str()).filter(|path| !present.contains(path)));
        let is_new_reference = |path: &str| {
            path.starts_with(TRACKING)
                && is_fetched(path, &config)
                && !earlier.contains(path)
                && !taken.iter().any(|other| collide(path, other))
        };
        // A fetched branch may also need earlier objects, which the other machine has pruned.
        let keeps_all_objects = lacking.iter().any(|path| is_new_reference(path));
        for path in lacking {
            if is_new_reference(path) || is_object_file(path) && (keeps_all_objects || !earlier.contains(path)) {
                let (source, file) = locate_member(StateKind::Repository, &above, &name, path)?;
                let target = self.create_parents(private.open_directory(&slot)?, path)?;
                self.link_or_copy(&source, &target, &file)?;
            }
        }
        Ok(())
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

    /// Sharing the file is safe, because git replaces objects and references by renaming.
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

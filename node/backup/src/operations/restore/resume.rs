//! Records which parts of a snapshot a restore has already stored, so that an interrupted restore can resume.
//!
//! The resume file is the file `restores/SNAPSHOT` in the data directory. A part is reused only if the network still
//! has all its chunks, so the file need not be synced, and a lost or torn line only costs time.

use std::{
    collections::HashMap,
    fs::{self, File, OpenOptions},
    io::{BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
};

use p2p_node_platform::{create_private_directory, privacy};
use p2p_protocol::{Cid, dag::DagLink, seal::ContentKey};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use crate::{error::Result, operations::local_files::record_error};

/// An entry whose chunks are stored.
#[derive(Clone, Copy)]
pub(super) struct RestoredEntry {
    pub(super) content: DagLink,
    /// The entry's part of the attribute tree.
    pub(super) attributes: Option<DagLink>,
}

/// A serialised `DagLink`: the CID, the content size and the stored size, in bytes.
type SavedLink = (String, u64, u64);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ResumeLine {
    /// The content key for an encrypted name. A resumed restore produces the same chunks only if it uses the same key.
    Key([u8; 32]),
    /// A restored entry, identified by the hash of its path because the path may be secret.
    Entry(String, SavedLink, Option<SavedLink>),
    /// The digest of the restored root, and whether the snapshot could be read in full.
    Root([u8; 32], bool),
}

pub(super) struct ResumeFile {
    path: PathBuf,
    file: File,
    key: [u8; 32],
    entries: HashMap<String, RestoredEntry>,
    root: Option<([u8; 32], bool)>,
}

impl ResumeFile {
    pub(super) fn open(data_dir: &Path, snapshot: Id) -> Result<Self> {
        let directory = data_dir.join("restores");
        let path = directory.join(snapshot.to_hex().as_str());
        let open = || {
            create_private_directory(&directory)?;
            if !path.exists() {
                privacy::create_secret(&path)?;
            }
            OpenOptions::new().read(true).append(true).open(&path)
        };
        let file = open().map_err(|why| record_error(&path, &why))?;
        let mut key = None;
        let mut entries = HashMap::new();
        let mut root = None;
        let lines = BufReader::new(&file).split(b'\n').map_while(std::result::Result::ok);
        for line in lines.filter_map(|line| serde_json::from_slice(&line).ok()) {
            match line {
                ResumeLine::Key(saved) => key = Some(saved),
                ResumeLine::Entry(path, content, attributes) => {
                    let entry = |content| RestoredEntry { content, attributes: attributes.and_then(to_link) };
                    entries.extend(to_link(content).map(|content| (path, entry(content))));
                }
                ResumeLine::Root(digest, is_complete) => root = Some((digest, is_complete)),
            }
        }
        let mut resume = Self { path, file, key: key.unwrap_or_else(rand::random), entries, root };
        if key.is_none() {
            resume.append(&ResumeLine::Key(resume.key));
        }
        Ok(resume)
    }

    pub(super) fn key(&self) -> ContentKey {
        ContentKey::new(self.key)
    }

    pub(super) fn find(&self, path: &str) -> Option<RestoredEntry> {
        self.entries.get(&self.hash(path)).copied()
    }

    pub(super) fn note(&mut self, path: &str, RestoredEntry { content, attributes }: RestoredEntry) {
        self.entries.insert(self.hash(path), RestoredEntry { content, attributes });
        let saved = |link: DagLink| (link.cid.to_string(), link.size, link.tsize);
        self.append(&ResumeLine::Entry(self.hash(path), saved(content), attributes.map(saved)));
    }

    pub(super) fn note_root(&mut self, root: Cid, is_complete: bool) {
        self.root = Some((root.hash.digest, is_complete));
        self.append(&ResumeLine::Root(root.hash.digest, is_complete));
    }

    /// Returns whether `root` is the root that an earlier restore of this snapshot produced.
    pub(super) fn has_made(&self, root: Cid) -> bool {
        self.root.is_some_and(|(digest, _)| digest == root.hash.digest)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.root.is_none_or(|(_, is_complete)| is_complete)
    }

    /// Truncates the resume file to the line that records the root.
    pub(super) fn finish(self) {
        let line = self.root.map(|(digest, is_complete)| ResumeLine::Root(digest, is_complete));
        drop(self.file);
        let _only_a_hint = match line {
            Some(line) => fs::write(&self.path, serde_json::to_vec(&line).unwrap_or_default()),
            None => fs::remove_file(&self.path),
        };
    }

    fn hash(&self, path: &str) -> String {
        blake3::keyed_hash(&blake3::derive_key("p2p-node restore journal", &self.key), path.as_bytes()).to_string()
    }

    /// Appends a line. The line break is written first, so that a torn line does not corrupt the next one.
    fn append(&mut self, line: &ResumeLine) {
        let line = format!("\n{}", serde_json::to_string(line).unwrap_or_default());
        let _only_a_hint = self.file.write_all(line.as_bytes());
    }
}

fn to_link((cid, size, tsize): SavedLink) -> Option<DagLink> {
    Some(DagLink { cid: cid.parse().ok()?, size, tsize })
}

//! Converts between the entries of a stored version and the nodes of restic's trees (restic's references, "Trees and
//! Data").

use std::path::Path;

use p2p_node_platform::os_str;
use p2p_node_vfs::WalkedEntry;
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{EntryAttributes, FileMetadata},
};
use rustic_core::{
    jiff::Timestamp,
    repofile::{Metadata, Node, NodeType},
};
use serde_json::json;

const PERMISSIONS: u32 = 0o777;
const SET_IDS: u32 = 0o6000;
/// The set-user-id, set-group-id and sticky bits, in POSIX and in Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const GO_DIRECTORY: u32 = 1 << 31;
const GO_SYMLINK: u32 = 1 << 27;
/// The start, in 2001, of the 34-year range of timestamps onto which content ids are hashed. Every time zone's offset
/// is a whole number of minutes in that range.
const FIRST_STAMP_SECOND: i64 = 1_000_000_000;
/// The Unix times of the years 1 to 9999, less a day for time zone offsets. restic cannot read a tree that contains a
/// time outside this range.
const VALID_SECONDS: std::ops::RangeInclusive<i64> = -62_135_510_400..=253_402_100_000;

/// Returns the *content stamp*: a hash of the content id, encoded as a ctime. A run detects changed files by their
/// ctime, and restic does not restore it.
pub(crate) fn content_stamp(content: &Cid) -> Timestamp {
    salted_stamp(content, 0)
}

/// In the snapshots of release 0.5 and earlier, a directory may have the `salt` 1.
fn salted_stamp(content: &Cid, salt: u8) -> Timestamp {
    let hash = blake3::Hasher::new().update(&content.hash.digest).update(&[salt]).finalize();
    let bits = hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes);
    let seconds = FIRST_STAMP_SECOND + (bits >> 34) as i64;
    Timestamp::new(seconds, ((bits & ((1 << 34) - 1)) % 1_000_000_000) as i32).unwrap_or_default()
}

/// Returns whether the ctime of `node` is the content stamp of `content`.
pub(crate) fn has_stamp(node: &Node, content: &Cid) -> bool {
    (0..=u8::from(node.is_dir())).any(|salt| node.meta.ctime == Some(salted_stamp(content, salt)))
}

/// Escapes a file name as far as Go needs to unquote it. `rustic_core` does not escape names on Windows.
pub(crate) fn quote_name(name: &str) -> String {
    name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// Returns the name of a node, or `None` if it is not UTF-8.
pub(crate) fn name_of(node: &Node) -> Option<String> {
    if cfg!(windows) {
        // Decode as JSON, which has the same three escapes as `quote_name`.
        return serde_json::from_str(&format!("\"{}\"", node.name)).ok().or_else(|| Some(node.name.clone()));
    }
    node.name().to_str().map(str::to_owned)
}

/// Returns the node of a synthetic directory, which exists only in the snapshot.
pub(crate) fn plain_directory(name: &str, time: Timestamp) -> Node {
    let meta =
        Metadata { mode: Some(GO_DIRECTORY | 0o755), mtime: Some(time), atime: Some(time), ..Metadata::default() };
    Node { name: quote_name(name), node_type: NodeType::Dir, meta, content: None, subtree: None }
}

/// Returns the node of a synthetic file, which exists only in the snapshot.
pub(crate) fn plain_file(name: &str, size: u64, stamp: Timestamp, time: Timestamp) -> Node {
    let directory = plain_directory(name, time);
    let meta = Metadata { mode: Some(0o644), ctime: Some(stamp), size, ..directory.meta };
    Node { node_type: NodeType::File, meta, ..directory }
}

/// Returns the node from which restic restores what `get` would write. An entry without a time gets `undated`.
pub(crate) fn to_node(name: &str, walked: &WalkedEntry, stamp: Timestamp, undated: Timestamp) -> Node {
    let entry = walked.entry();
    let FileMetadata { mode, mtime } = entry.annotation.metadata;
    let attributes = walked.attributes();
    let (node_type, kind_bit, default_mode) = match (entry.kind, &entry.target) {
        (ContentKind::Directory, _) => (NodeType::Dir, GO_DIRECTORY, 0o755),
        (_, Some(target)) => (NodeType::from_link(Path::new(&os_str(target))), GO_SYMLINK, 0o777),
        _ => (NodeType::File, 0, 0o644),
    };
    let allowed = match attributes {
        None => PERMISSIONS,
        // Without a stored owner, a set-id program would run as the user who restores it, so clear those bits.
        Some(EntryAttributes { owner: None, .. }) => !SET_IDS,
        Some(_) => u32::MAX,
    };
    // An entry whose attributes are lost may be private.
    let recorded =
        if walked.lost_attributes.is_some() { Some(default_mode & 0o700) } else { attributes.and_then(|own| own.mode) };
    let mode = mode.or(recorded).unwrap_or(default_mode) & allowed;
    let special = SPECIAL_BITS.iter().filter(|(posix, _)| mode & posix != 0).map(|(_, go)| go).sum::<u32>();
    let time = mtime.and_then(|(seconds, nanoseconds)| {
        Timestamp::new(seconds.clamp(*VALID_SECONDS.start(), *VALID_SECONDS.end()), nanoseconds.cast_signed()).ok()
    });
    let owner = attributes.and_then(|attributes| attributes.owner);
    let link_group = walked.link_group;
    let mut meta = Metadata {
        mode: Some(kind_bit | special | mode & PERMISSIONS),
        mtime: time.or(Some(undated)),
        atime: time.or(Some(undated)),
        ctime: Some(stamp),
        uid: owner.map(|(user, _)| user),
        gid: owner.map(|(_, group)| group),
        // Use the link group, because two disks or machines may have given the same inode number to different files.
        inode: link_group.unwrap_or(0),
        size: if node_type == NodeType::File { entry.content.size } else { 0 },
        // restic only checks whether the link count is greater than one.
        links: if link_group.is_some() { 2 } else { 0 },
        ..Metadata::default()
    };
    if node_type == NodeType::Dir {
        // If both this hash of the attributes and the ctime are unchanged, nothing below the directory has changed.
        meta.inode = walked.attributes_key >> 1;
    }
    super::form::record(walked, &mut meta);
    for (name, value) in attributes.iter().flat_map(|attributes| &attributes.extended) {
        // `rustic_core` does not export its type for extended attributes, so the value is built through JSON.
        let value = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, value);
        let attribute = serde_json::from_value(json!({ "name": String::from_utf8_lossy(name), "value": value }));
        meta.extended_attributes.extend(attribute.ok());
    }
    Node { name: quote_name(name), node_type, meta, content: None, subtree: None }
}

pub(crate) fn metadata_of(node: &Node) -> FileMetadata {
    let to_posix = |mode: u32| {
        mode & PERMISSIONS | SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(posix, _)| posix).sum::<u32>()
    };
    let split = |time: Timestamp| {
        let nanoseconds = time.as_nanosecond();
        (nanoseconds.div_euclid(1_000_000_000) as i64, nanoseconds.rem_euclid(1_000_000_000) as u32)
    };
    FileMetadata { mode: node.meta.mode.map(to_posix), mtime: node.meta.mtime.map(split) }
}

/// Returns the attributes of a node. The owner is included whenever the node records one.
pub(crate) fn attributes_of(node: &Node) -> EntryAttributes {
    let meta = &node.meta;
    let extended = meta.extended_attributes.iter();
    EntryAttributes {
        owner: meta.uid.zip(meta.gid),
        hard_link: (meta.links > 1).then_some(meta.inode),
        extended: extended.map(|it| (it.name.clone().into_bytes(), it.value.clone().unwrap_or_default())).collect(),
        mode: super::form::recorded_mode_of(node),
        patterns: super::form::patterns_of(node),
    }
}

pub(crate) fn link_target(node: &Node) -> Option<Vec<u8>> {
    let NodeType::Symlink { linktarget, linktarget_raw } = &node.node_type else { return None };
    Some(linktarget_raw.clone().unwrap_or_else(|| linktarget.clone().into_bytes()))
}

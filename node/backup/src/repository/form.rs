//! Records an entry's *form*: the details other than its bytes that determine its CID.
//!
//! The form is stored in three fields of a restic node, `device_id`, `user` and `group`, which restic ignores when
//! restoring.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use p2p_node_vfs::WalkedEntry;
use p2p_protocol::dag::{DagProfile, FileAnnotation, FileMetadata};
use rustic_core::repofile::{Metadata, Node};

use super::node::metadata_of;

/// The bit layout of a node's `device_id` field. Release 0.3 left all bits unset.
const MODE: u64 = 0o7777;
/// Set in place of the sticky bit if `HAS_MODE` is not, and the permission bits are those of the attribute tree.
const HAS_ATTRIBUTE_MODE: u64 = 0o1000;
const IS_RECORDED: u64 = 1 << 12;
const HAS_MODE: u64 = 1 << 13;
const HAS_TIME: u64 = 1 << 14;
const IS_WRAPPED: u64 = 1 << 15;
/// The bits of `device_id` from this position upwards hold the size of the file's first part.
const PART_SHIFT: u32 = 16;
/// Prefix of a node's `user` field. It is followed by the hard link number, a colon, and a drive's attributes in
/// Base64. In the `group` field of a root it is followed by the version's exclude patterns, as a JSON array.
const USER_PREFIX: &str = "p2p-node:";

pub(crate) struct EntryForm {
    pub(crate) annotation: FileAnnotation,
    /// Whether the entry's root node is a wrapper whose only child is the file's content.
    pub(crate) is_wrapped: bool,
}

pub(crate) fn record(walked: &WalkedEntry, meta: &mut Metadata) {
    let entry = walked.entry();
    let FileAnnotation { metadata, attributes } = &entry.annotation;
    let own = walked.attributes();
    let attribute_mode = own.and_then(|own| own.mode).map_or(0, |mode| HAS_ATTRIBUTE_MODE | u64::from(mode));
    if let Some(own) = own.filter(|own| !own.patterns.is_empty()) {
        meta.group = Some(format!("{USER_PREFIX}{}", serde_json::json!(own.patterns)));
    }
    meta.device_id = IS_RECORDED
        | metadata.mode.map_or(attribute_mode, |mode| HAS_MODE | u64::from(mode) & MODE)
        | metadata.mtime.map_or(0, |_| HAS_TIME)
        | if entry.link.cid == entry.content.cid { 0 } else { IS_WRAPPED }
        | entry.first_part_bytes.unwrap_or(0) << PART_SHIFT;
    let hard_link = own.and_then(|own| own.hard_link).map(|number| number.to_string());
    if hard_link.is_some() || !attributes.is_empty() {
        let attributes = BASE64_STANDARD.encode(attributes);
        meta.user = Some(format!("{USER_PREFIX}{}:{attributes}", hard_link.unwrap_or_default()));
    }
}

fn user_fields(node: &Node) -> Option<(&str, &str)> {
    node.meta.user.as_deref()?.strip_prefix(USER_PREFIX)?.split_once(':')
}

/// Returns the form recorded in `node`. If there is none, returns the common forms, always in the same order.
pub(crate) fn possible_forms(node: &Node) -> Vec<EntryForm> {
    let bits = node.meta.device_id;
    let shown = metadata_of(node);
    let mode = if bits & IS_RECORDED == 0 { shown.mode } else { Some((bits & MODE) as u32) };
    let attributes = user_fields(node).and_then(|(_, encoded)| BASE64_STANDARD.decode(encoded).ok());
    let attributes = Bytes::from(attributes.unwrap_or_default());
    let form = |bits: u64| {
        let metadata = FileMetadata {
            mode: if bits & HAS_MODE == 0 { None } else { mode },
            mtime: if bits & HAS_TIME == 0 { None } else { shown.mtime },
        };
        let annotation = FileAnnotation { metadata, attributes: attributes.clone() };
        EntryForm { annotation, is_wrapped: bits & IS_WRAPPED != 0 }
    };
    match bits & IS_RECORDED {
        0 => [HAS_MODE | HAS_TIME | IS_WRAPPED, 0, HAS_TIME | IS_WRAPPED, HAS_MODE | IS_WRAPPED].map(form).into(),
        _ => vec![form(bits)],
    }
}

/// Returns the candidate leaf sizes of a file, assuming that it was cut into leaves of a fixed size.
pub(crate) fn possible_leaf_sizes(node: &Node) -> impl Iterator<Item = u32> {
    let width = DagProfile::STANDARD.width() as u64;
    let first = node.meta.device_id >> PART_SHIFT;
    let below = move |size: &u64| (*size > 0 && size.is_multiple_of(width)).then(|| size / width);
    let first = if first == 0 { node.meta.size } else { first };
    std::iter::successors(Some(first), below).filter_map(|size| size.try_into().ok())
}

/// Returns the number that all hard links to this file shared in the backed-up version.
pub(crate) fn hard_link_of(node: &Node) -> Option<u64> {
    user_fields(node)?.0.parse().ok()
}

/// Returns the mode that the backed-up version's attribute tree had for this entry.
pub(crate) fn recorded_mode_of(node: &Node) -> Option<u32> {
    let bits = node.meta.device_id;
    let is_there = bits & (IS_RECORDED | HAS_MODE | HAS_ATTRIBUTE_MODE) == IS_RECORDED | HAS_ATTRIBUTE_MODE;
    is_there.then_some((bits & 0o777) as u32)
}

/// Returns the exclude patterns that the backed-up version had at this entry.
pub(crate) fn patterns_of(node: &Node) -> Vec<String> {
    let list = node.meta.group.as_deref().and_then(|group| group.strip_prefix(USER_PREFIX));
    list.and_then(|list| serde_json::from_str(list).ok()).unwrap_or_default()
}

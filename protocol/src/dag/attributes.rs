//! Encodes the file attributes that must not affect a CID: owners, hard links, extended attributes, the modes of
//! content that is stored without modes, and exclude patterns (`SPEC.md`, "Attribute trees").
//!
//! They are stored in a separate *attribute tree*, so the content has the same CID with and without them. The attribute
//! tree is a UnixFS directory that mirrors the content's paths, but contains only the entries that have such
//! attributes.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::BufMut as _;

use crate::take_array;

/// Name of the entry that holds a directory's own attributes in an attribute tree.
pub const OWN_ATTRIBUTES: &str = "%";
/// Maximum size of one entry's encoded attributes without its patterns. All of it is stored as a single chunk.
pub const MAX_ATTRIBUTES_BYTES: usize = 1 << 20;

const HAS_OWNER: u8 = 1;
const HAS_LINK: u8 = 2;
const HAS_MODE: u8 = 4;
const HAS_PATTERNS: u8 = 8;
const PERMISSIONS: u32 = 0o777;

/// Returns the permission bits of `mode` if a reader cannot assume them: those of an entry that some user may not read,
/// and those of an executable file.
pub fn notable_mode(mode: u32, is_directory: bool) -> Option<u32> {
    let (ordinary, significant) = if is_directory { (0o555, 0o555) } else { (0o444, 0o555) };
    (mode & significant != ordinary).then_some(mode & PERMISSIONS)
}

/// Returns the name that the entry `name` has in an attribute tree. A leading `%` is doubled, so that no entry collides
/// with `OWN_ATTRIBUTES`.
pub fn attribute_name(name: &str) -> Cow<'_, str> {
    if name.starts_with(OWN_ATTRIBUTES) { format!("{OWN_ATTRIBUTES}{name}").into() } else { name.into() }
}

/// Reverses [`attribute_name`]. Returns `None` for the leaf with a directory's own attributes.
pub fn entry_name(stored: &str) -> Option<&str> {
    (stored != OWN_ATTRIBUTES).then(|| stored.strip_prefix(OWN_ATTRIBUTES).unwrap_or(stored))
}

/// Returns the path that the entry at `path` has in an attribute tree.
pub fn attribute_path(path: &[String]) -> Vec<String> {
    path.iter().map(|name| attribute_name(name).into_owned()).collect()
}

/// The attributes of one file, link or directory.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EntryAttributes {
    /// The numeric user and group ids, or `None` if they equal those of the parent directory.
    pub owner: Option<(u32, u32)>,
    /// Identifies a group of hard links. Entries with the same number, content and attributes are links to one file.
    pub hard_link: Option<u64>,
    /// Extended attributes, as a map from name to value.
    pub extended: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The [notable](notable_mode) permission bits of an entry whose node has no mode. They are not inherited, so they
    /// stay with an entry that is moved.
    pub mode: Option<u32>,
    /// For the root of a version, the exclude patterns that it was read with. None is empty or contains NUL.
    pub patterns: Vec<String>,
}

impl EntryAttributes {
    /// Returns whether no attribute is set, in which case the attribute tree omits the entry.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Encodes the attributes as a leaf of the attribute tree. Returns `None` if the name of an extended attribute
    /// exceeds 255 bytes, or the encoding exceeds [`MAX_ATTRIBUTES_BYTES`].
    pub fn encode(&self) -> Option<Vec<u8>> {
        let flags = u8::from(self.owner.is_some()) * HAS_OWNER
            + u8::from(self.hard_link.is_some()) * HAS_LINK
            + u8::from(self.mode.is_some()) * HAS_MODE
            + u8::from(!self.patterns.is_empty()) * HAS_PATTERNS;
        let mut bytes = vec![flags];
        if let Some((user, group)) = self.owner {
            bytes.put_u32(user);
            bytes.put_u32(group);
        }
        if let Some(number) = self.hard_link {
            bytes.put_u64(number);
        }
        if let Some(mode) = self.mode {
            bytes.put_u16((mode & PERMISSIONS) as u16);
        }
        let patterns = self.patterns.join("\0");
        if !self.patterns.is_empty() {
            bytes.put_u32(patterns.len().try_into().ok()?);
            bytes.put_slice(patterns.as_bytes());
        }
        for (name, value) in &self.extended {
            bytes.put_u8(name.len().try_into().ok()?);
            bytes.put_slice(name);
            bytes.put_u32(value.len().try_into().ok()?);
            bytes.put_slice(value);
        }
        (bytes.len() - patterns.len() <= MAX_ATTRIBUTES_BYTES).then_some(bytes)
    }

    /// Decodes a leaf of the attribute tree. Returns `None` if it is malformed, or has a flag that only a later release
    /// knows.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let [flags] =
            take_array(rest).filter(|[flags]| flags & !(HAS_OWNER | HAS_LINK | HAS_MODE | HAS_PATTERNS) == 0)?;
        let mut attributes = Self::default();
        if flags & HAS_OWNER != 0 {
            attributes.owner = Some((u32::from_be_bytes(take_array(rest)?), u32::from_be_bytes(take_array(rest)?)));
        }
        if flags & HAS_LINK != 0 {
            attributes.hard_link = Some(u64::from_be_bytes(take_array(rest)?));
        }
        if flags & HAS_MODE != 0 {
            attributes.mode = Some(u32::from(u16::from_be_bytes(take_array(rest)?)) & PERMISSIONS);
        }
        if flags & HAS_PATTERNS != 0 {
            let length = u32::from_be_bytes(take_array(rest)?);
            let text = str::from_utf8(rest.split_off(..length as usize)?).ok()?;
            attributes.patterns = text.split('\0').filter(|line| !line.is_empty()).map(str::to_owned).collect();
        }
        while let Some([length]) = take_array(rest) {
            let name = rest.split_off(..usize::from(length))?;
            let length = u32::from_be_bytes(take_array(rest)?);
            attributes.extended.insert(name.to_vec(), rest.split_off(..length as usize)?.to_vec());
        }
        Some(attributes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoding_is_that_of_the_specification() {
        let extended = [(b"user.a".to_vec(), b"b".to_vec())].into();
        let attributes = EntryAttributes { owner: Some((1, 2)), hard_link: Some(3), extended, ..Default::default() };
        assert_eq!(attributes.encode().unwrap(), b"\x03\0\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\x06user.a\0\0\0\x01b");
        let patterns = vec!["a".to_owned(), "*.b".to_owned()];
        let attributes = EntryAttributes { mode: Some(0o700), patterns, ..Default::default() };
        assert_eq!(attributes.encode().unwrap(), b"\x0c\x01\xc0\0\0\0\x05a\0*.b");
        assert_eq!(["a", "%", "%a"].map(attribute_name), ["a", "%%", "%%a"]);
        assert_eq!(["a", "%%", "%%a", "%"].map(entry_name), [Some("a"), Some("%"), Some("%a"), None]);
    }

    proptest! {
        #[test]
        fn any_bytes_decode_or_not_and_attributes_come_back(flags in 0..17_u8, rest in prop::collection::vec(0..3_u8, 0..40)) {
            if let Some(attributes) = EntryAttributes::decode(&[&[flags], &rest[..]].concat()) {
                prop_assert_eq!(EntryAttributes::decode(&attributes.encode().unwrap()), Some(attributes));
            }
        }
    }
}

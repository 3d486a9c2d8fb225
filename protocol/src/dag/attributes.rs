//! What UnixFS has no field for: owners, hard links and extended attributes (`SPEC.md`, "Attribute trees").
//!
//! They are in a second tree beside the content's, so the content has the same CID with and without them. That tree is
//! a UnixFS directory with the paths of only those entries that have something to say.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::BufMut as _;

/// The entry of a directory in an attribute tree that describes the directory itself.
pub const OWN_ATTRIBUTES: &str = "%";
/// Maximum size of encoded attributes, which are one chunk.
pub const MAX_ATTRIBUTES_BYTES: usize = 1 << 20;

const HAS_OWNER: u8 = 1;
const HAS_LINK: u8 = 2;

/// Returns the name in an attribute tree of the entry `name`.
pub fn attribute_name(name: &str) -> Cow<'_, str> {
    if name.starts_with(OWN_ATTRIBUTES) { format!("{OWN_ATTRIBUTES}{name}").into() } else { name.into() }
}

/// Returns the path in an attribute tree of the entry at `path`.
pub fn attribute_path(path: &[String]) -> Vec<String> {
    path.iter().map(|name| attribute_name(name).into_owned()).collect()
}

/// The attributes of one file, link or directory.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EntryAttributes {
    /// The numbers of its user and group, unless they are those of its directory.
    pub owner: Option<(u32, u32)>,
    /// Entries with the same number, content and attributes are names of one file.
    pub hard_link: Option<u64>,
    /// Values by name.
    pub extended: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl EntryAttributes {
    /// Returns whether the entry needs no place in the tree.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the leaf's bytes, or `None` if a name is over 255 bytes or the whole over [`MAX_ATTRIBUTES_BYTES`].
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes =
            vec![u8::from(self.owner.is_some()) * HAS_OWNER + u8::from(self.hard_link.is_some()) * HAS_LINK];
        if let Some((user, group)) = self.owner {
            bytes.put_u32(user);
            bytes.put_u32(group);
        }
        if let Some(number) = self.hard_link {
            bytes.put_u64(number);
        }
        for (name, value) in &self.extended {
            bytes.put_u8(name.len().try_into().ok()?);
            bytes.put_slice(name);
            bytes.put_u32(value.len().try_into().ok()?);
            bytes.put_slice(value);
        }
        (bytes.len() <= MAX_ATTRIBUTES_BYTES).then_some(bytes)
    }

    /// Decodes a leaf. Returns `None` if it is malformed, or has a flag of a later release.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            bytes.split_off(..N)?.try_into().ok()
        }
        let rest = &mut bytes;
        let [flags] = take(rest).filter(|[flags]| flags & !(HAS_OWNER | HAS_LINK) == 0)?;
        let mut attributes = Self::default();
        if flags & HAS_OWNER != 0 {
            attributes.owner = Some((u32::from_be_bytes(take(rest)?), u32::from_be_bytes(take(rest)?)));
        }
        if flags & HAS_LINK != 0 {
            attributes.hard_link = Some(u64::from_be_bytes(take(rest)?));
        }
        while let Some([length]) = take(rest) {
            let name = rest.split_off(..usize::from(length))?;
            let length = u32::from_be_bytes(take(rest)?);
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
        let attributes = EntryAttributes { owner: Some((1, 2)), hard_link: Some(3), extended };
        assert_eq!(attributes.encode().unwrap(), b"\x03\0\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\x06user.a\0\0\0\x01b");
        assert_eq!(["a", "%", "%a"].map(attribute_name), ["a", "%%", "%%a"]);
    }

    proptest! {
        #[test]
        fn any_bytes_decode_or_not_and_attributes_come_back(flags in 0..5_u8, rest in prop::collection::vec(0..3_u8, 0..40)) {
            if let Some(attributes) = EntryAttributes::decode(&[&[flags], &rest[..]].concat()) {
                prop_assert_eq!(EntryAttributes::decode(&attributes.encode().unwrap()), Some(attributes));
            }
        }
    }
}

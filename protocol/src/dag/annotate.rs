//! Adds a modification time and attributes to a stored file without reading its content (`SPEC.md`, "Annotated files").
//!
//! The file gets a new root node whose only child is the old root. Other UnixFS implementations skip the attributes as
//! an unknown field.

use bytes::Bytes;

use super::{
    DagError, DagLink, DagProfile, FileMetadata,
    pb::{self, put_data, put_link},
    unixfs::{UnixFsData, UnixFsType},
};
use crate::{Chunk, Codec};

/// Maximum size of a file's attributes. It is small because a directory listing reads the attributes of every file.
pub const MAX_ATTRIBUTE_BYTES: usize = 32 << 10;

/// The metadata that is stored in the root node of a file.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FileAnnotation {
    /// Mode and time.
    pub metadata: FileMetadata,
    /// Opaque data from the program that wrote the file, such as a checksum.
    pub attributes: Bytes,
}

impl FileAnnotation {
    /// Reads the annotation from the root chunk of a file. A raw chunk yields an empty annotation.
    pub fn of(root: &Chunk) -> Result<Self, DagError> {
        if root.cid().codec == Codec::Raw {
            return Ok(Self::default());
        }
        let node = pb::decode(root.bytes())?;
        let message = UnixFsData::decode(&node.data.unwrap_or_default(), node.links.len())?;
        Ok(Self { metadata: message.metadata, attributes: message.attributes })
    }

    /// Builds a root node that adds this annotation to the file `content`. Returns `None` if the attributes exceed
    /// [`MAX_ATTRIBUTE_BYTES`].
    pub fn wrap(&self, content: DagLink, profile: &DagProfile) -> Option<(Chunk, DagLink)> {
        if self.attributes.len() > MAX_ATTRIBUTE_BYTES {
            return None;
        }
        let part = Some(content).filter(|content| content.size > 0);
        let message = UnixFsData {
            file_size: Some(content.size),
            block_sizes: part.iter().map(|part| part.size).collect(),
            metadata: self.metadata,
            attributes: self.attributes.clone(),
            ..UnixFsData::new(UnixFsType::File)
        };
        let mut bytes = Vec::new();
        part.iter().for_each(|part| put_link(&mut bytes, &part.cid, &[], part.tsize));
        put_data(&mut bytes, &message.encode());
        let (cid, chunk) = profile.chunk(Codec::DagPb, bytes);
        let tsize = part.map_or(0, |part| part.tsize).saturating_add(chunk.len() as u64);
        Some((chunk, DagLink { cid, size: content.size, tsize }))
    }
}

impl FileMetadata {
    /// Builds a single node that holds this metadata and the whole content of a small file. Returns `None` if the node
    /// would exceed the maximum chunk size.
    pub fn inline(self, bytes: Bytes, profile: &DagProfile) -> Option<(Chunk, DagLink)> {
        let size = bytes.len() as u64;
        let message = UnixFsData {
            data: Some(bytes),
            file_size: Some(size),
            metadata: self,
            ..UnixFsData::new(UnixFsType::File)
        };
        let mut node = Vec::new();
        put_data(&mut node, &message.encode());
        let tsize = node.len() as u64;
        let (cid, chunk) = profile.try_chunk(Codec::DagPb, node.into())?;
        Some((chunk, DagLink { cid, size, tsize }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dag::{DagNode, decode};

    #[test]
    fn an_annotated_file_is_an_ordinary_file_with_one_part() {
        let annotation = FileAnnotation {
            metadata: FileMetadata { mode: None, mtime: Some((7, 0)) },
            attributes: Bytes::from_static(b"{}"),
        };
        let (leaf, _) = DagProfile::STANDARD.leaf(Bytes::from_static(b"text")).expect("it is short");
        let (root, link) = annotation.wrap(leaf, &DagProfile::STANDARD).expect("it is short");
        assert!(root.bytes().ends_with(&[0x08, 2, 0x18, 4, 0x20, 4, 0x42, 2, 0x08, 7, 0xd2, 0x7e, 2, b'{', b'}']));
        assert_eq!((FileAnnotation::of(&root), link.size), (Ok(annotation), 4));
        assert!(
            matches!(decode(&root), Ok(DagNode::File { parts, .. }) if parts.len() == 1 && parts[0].cid == leaf.cid)
        );
        let long = FileAnnotation { attributes: vec![0; MAX_ATTRIBUTE_BYTES + 1].into(), ..FileAnnotation::default() };
        assert!(long.wrap(leaf, &DagProfile::STANDARD).is_none());
    }
}

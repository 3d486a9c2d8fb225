//! Rewrites a HEIC or AVIF file so that libheif sees only the items that its primary picture needs (ISO/IEC 23008-12).
//!
//! libheif 1.15 refuses a whole file if its Exif data, a thumbnail or a gain map belongs to two items, or to an item of
//! an unknown type, such as the tone map (`tmap`) of iOS 18. The rewrite also helps with newer versions, because
//! libheif's tool decodes every other picture and the depth map, and fails if any of them fails.
//!
//! Only the item index (the `meta` box) is rewritten. It is padded to its old length, so all offsets stay valid.

use std::{collections::HashSet, iter};

use crate::{
    boxes::{MediaBox, new_box},
    excerpts::{after_each, big_endian},
    thumbnail::MAX_PIXELS,
};

/// Maximum size of the index, which bounds time and memory. The index of a tiled 200-megapixel picture is 40 KiB.
const MAX_INDEX_BYTES: usize = 1 << 20;
/// Maximum depth of references between items. A crop of an overlay of grids with transparency has five levels.
const MAX_LEVELS: usize = 8;
/// The suffixes of the auxiliary type names that denote transparency, for HEVC and for AV1.
const ALPHA_NAMES: [&[u8]; 2] = [b":2015:auxid:1\0", b":auxiliary:alpha\0"];
/// Length of the version and flags that most boxes start with.
const VERSION_BYTES: usize = 4;

/// A box with its bytes.
struct IndexBox<'a> {
    place: MediaBox,
    content: &'a [u8],
}

fn children(bytes: &[u8]) -> impl Iterator<Item = IndexBox<'_>> {
    let mut start = 0;
    iter::from_fn(move || {
        let place = MediaBox::parse(&bytes[start..], start as u64, (bytes.len() - start) as u64)?;
        start = place.content.end as usize;
        Some(IndexBox { content: &bytes[place.content.start as usize..start], place })
    })
}

fn child<'a>(bytes: &'a [u8], kind: &[u8; 4]) -> Option<IndexBox<'a>> {
    children(bytes).find(|found| found.place.kind == *kind)
}

fn take_number(bytes: &mut &[u8], width: usize) -> Option<u64> {
    Some(big_endian(bytes.split_off(..width)?))
}

/// Consumes a box's version and flags, and returns the width of its ids in bytes: 4 from version `wide_from` on, and
/// otherwise 2.
fn take_id_width(bytes: &mut &[u8], wide_from: u8) -> Option<usize> {
    Some(if bytes.split_off(..VERSION_BYTES)?[0] < wide_from { 2 } else { 4 })
}

fn push_number(bytes: &mut Vec<u8>, number: u64, width: usize) {
    bytes.extend(&number.to_be_bytes()[8 - width..]);
}

/// An entry of the item information box (`iinf`).
struct HeifItem<'a> {
    id: u64,
    kind: &'a [u8],
    entry: &'a [u8],
}

/// An entry of the item reference box (`iref`). A `dimg` reference leads from a picture to its parts, and an `auxl`
/// reference from a mask or map to its pictures.
struct HeifReference {
    kind: [u8; 4],
    from: u64,
    to: Vec<u64>,
}

/// An entry of the `ipma` box, which associates an item with a property.
struct HeifAssociation {
    item: u64,
    /// The one-based index of the property in the `ipco` box.
    property: usize,
}

/// The parsed content of the `meta` box.
struct HeifIndex<'a> {
    boxes: &'a [u8],
    items: Vec<HeifItem<'a>>,
    references: Vec<HeifReference>,
    associations: Vec<HeifAssociation>,
    properties: Vec<IndexBox<'a>>,
}

/// Rewrites the index of `file` in place, so that it lists only what the primary picture needs. If the index cannot be
/// parsed, returns `None` and leaves the file unchanged for libheif to handle.
pub fn keep_only_primary(file: &mut [u8]) -> Option<()> {
    let IndexBox { place, content } = child(file, b"meta")?;
    if content.len() > MAX_INDEX_BYTES {
        return None;
    }
    let mut index = HeifIndex::parse(content.get(VERSION_BYTES..)?)?.of_primary()?;
    let old = &mut file[place.start as usize..place.content.end as usize];
    if index.len() != old.len() {
        index.extend(new_box(b"free", &vec![0; old.len().checked_sub(index.len() + 8)?]));
    }
    old.copy_from_slice(&index);
    // Set the major brand to `mif1`, which only declares a still picture. libheif's tool refuses brands that are newer
    // than itself.
    file.get_mut(8..12)?.copy_from_slice(b"mif1");
    Some(())
}

impl<'a> HeifIndex<'a> {
    fn parse(boxes: &'a [u8]) -> Option<Self> {
        let references = match child(boxes, b"iref") {
            Some(list) => parse_references(list.content)?,
            None => Vec::new(),
        };
        let described = child(boxes, b"iprp")?.content;
        Some(Self {
            boxes,
            items: parse_items(child(boxes, b"iinf")?.content)?,
            references,
            associations: parse_associations(described)?,
            properties: children(child(described, b"ipco")?.content).collect(),
        })
    }

    fn primary(&self) -> Option<u64> {
        let mut stated = child(self.boxes, b"pitm")?.content;
        let width = take_id_width(&mut stated, 1)?;
        let id = take_number(&mut stated, width)?;
        if self.items.iter().find(|item| item.id == id)?.kind != b"tmap" {
            return Some(id);
        }
        // A tone map references the ordinary picture and then a gain map. Use the ordinary picture.
        self.references.iter().find(|parts| parts.from == id && parts.kind == *b"dimg")?.to.first().copied()
    }

    /// Returns `picture`, or its embedded thumbnail if the picture is too large to decode, for example at 200
    /// megapixels.
    fn within_limit(&self, picture: u64) -> u64 {
        let thumbnail = self.references.iter().find(|small| small.kind == *b"thmb" && small.to.contains(&picture));
        match thumbnail {
            Some(thumbnail) if self.pixels(picture) > Some(MAX_PIXELS) => thumbnail.from,
            _ => picture,
        }
    }

    fn pixels(&self, picture: u64) -> Option<u64> {
        let pairs = self.associations.iter().filter(|pair| pair.item == picture);
        let mut properties = pairs.filter_map(|pair| self.properties.get(pair.property.checked_sub(1)?));
        let mut sides = properties.find(|property| property.place.kind == *b"ispe")?.content.get(VERSION_BYTES..)?;
        Some(take_number(&mut sides, 4)? * take_number(&mut sides, 4)?)
    }

    /// Returns the items that hold a picture's transparency.
    fn alpha_items(&self) -> HashSet<u64> {
        let mut places = HashSet::new();
        for (place, property) in (1..).zip(&self.properties) {
            let is_named = |name: &&[u8]| after_each(property.content, name).next().is_some();
            if property.place.kind == *b"auxC" && ALPHA_NAMES.iter().any(is_named) {
                places.insert(place);
            }
        }
        self.associations.iter().filter(|pair| places.contains(&pair.property)).map(|pair| pair.item).collect()
    }

    fn needed_for(&self, primary: u64) -> HashSet<u64> {
        let alpha = self.alpha_items();
        let mut needed = HashSet::from([primary]);
        for _ in 0..MAX_LEVELS {
            for HeifReference { kind, from, to } in &self.references {
                if kind == b"dimg" && needed.contains(from) {
                    needed.extend(to);
                } else if kind == b"auxl" && alpha.contains(from) && to.iter().any(|id| needed.contains(id)) {
                    needed.insert(*from);
                }
            }
        }
        needed
    }

    /// Returns a `meta` box that has only the primary picture. Each box keeps its version, so none grows.
    fn of_primary(&self) -> Option<Vec<u8>> {
        let primary = self.within_limit(self.primary()?);
        let needed = self.needed_for(primary);
        let mut index = vec![0; VERSION_BYTES];
        let mut seen = HashSet::new();
        for IndexBox { place, content } in children(self.boxes) {
            // Skip repeated boxes, with which a damaged index could multiply the work.
            if !seen.insert(place.kind) {
                continue;
            }
            let Some(version) = content.get(..VERSION_BYTES) else { continue };
            let width = if version[0] == 0 { 2 } else { 4 };
            let mut rewritten = version.to_vec();
            match &place.kind {
                b"pitm" => push_number(&mut rewritten, primary, width),
                b"iinf" => self.write_items(&mut rewritten, width, &needed, primary),
                b"iref" => self.write_references(&mut rewritten, width, &needed),
                b"iprp" => rewritten = self.needed_properties(content, &needed),
                b"hdlr" | b"dinf" | b"iloc" | b"idat" => rewritten = content.to_vec(),
                // Drop all other boxes. Groups, such as the alternatives in `altr`, would refer to removed items.
                _ => continue,
            }
            index.extend(new_box(&place.kind, &rewritten));
        }
        Some(new_box(b"meta", &index))
    }

    fn write_items(&self, list: &mut Vec<u8>, width: usize, needed: &HashSet<u64>, primary: u64) {
        let items = self.items.iter().filter(|item| needed.contains(&item.id));
        push_number(list, items.clone().count() as u64, width);
        for item in items {
            let mut entry = item.entry.to_vec();
            // Set the "hidden" flag on all but the primary item. Otherwise libheif's tool would also write each tile as
            // a separate picture.
            entry[3] = u8::from(item.id != primary);
            list.extend(new_box(b"infe", &entry));
        }
    }

    fn write_references(&self, list: &mut Vec<u8>, width: usize, needed: &HashSet<u64>) {
        for HeifReference { kind, from, to } in &self.references {
            let targets: Vec<_> = to.iter().filter(|id| needed.contains(id)).collect();
            if !matches!(kind, b"dimg" | b"auxl" | b"prem") || !needed.contains(from) || targets.is_empty() {
                continue;
            }
            let mut entry = Vec::new();
            push_number(&mut entry, *from, width);
            push_number(&mut entry, targets.len() as u64, 2);
            for id in targets {
                push_number(&mut entry, *id, width);
            }
            list.extend(new_box(kind, &entry));
        }
    }

    /// Returns the rewritten content of the `iprp` box. libheif parses even unused properties, so they are turned into
    /// padding, which preserves the indices of the others.
    fn needed_properties(&self, old: &[u8], needed: &HashSet<u64>) -> Vec<u8> {
        let pairs = self.associations.iter().filter(|pair| needed.contains(&pair.item));
        let used: HashSet<_> = pairs.map(|pair| pair.property).collect();
        let mut properties = Vec::new();
        for (place, property) in (1..).zip(&self.properties) {
            let kind = if used.contains(&place) { &property.place.kind } else { b"free" };
            properties.extend(new_box(kind, property.content));
        }
        let mut described = new_box(b"ipco", &properties);
        for list in children(old).filter(|list| list.place.kind == *b"ipma") {
            described.extend(new_box(b"ipma", list.content));
        }
        described
    }
}

fn parse_items(mut list: &[u8]) -> Option<Vec<HeifItem<'_>>> {
    let count_bytes = take_id_width(&mut list, 1)?;
    let mut items = Vec::new();
    for entry in children(list.get(count_bytes..)?) {
        let mut rest = entry.content;
        let width = take_id_width(&mut rest, 3)?;
        let id = take_number(&mut rest, width)?;
        // Entries before version 2 have no type, and are not pictures.
        items.push(HeifItem { id, kind: rest.get(2..6).unwrap_or_default(), entry: entry.content });
    }
    Some(items)
}

fn parse_references(mut list: &[u8]) -> Option<Vec<HeifReference>> {
    let width = take_id_width(&mut list, 1)?;
    let mut references = Vec::new();
    for IndexBox { place, mut content } in children(list) {
        let from = take_number(&mut content, width)?;
        let count = take_number(&mut content, 2)? as usize;
        let to = content.get(..count * width)?.chunks(width).map(big_endian).collect();
        references.push(HeifReference { kind: place.kind, from, to });
    }
    Some(references)
}

fn parse_associations(described: &[u8]) -> Option<Vec<HeifAssociation>> {
    let mut associations = Vec::new();
    for IndexBox { mut content, .. } in children(described).filter(|list| list.place.kind == *b"ipma") {
        let place_width = if content.get(3)? & 1 == 0 { 1 } else { 2 };
        // The highest bit says whether the property is essential.
        let place_mask = if place_width == 1 { 0x7f } else { 0x7fff };
        let id_width = take_id_width(&mut content, 1)?;
        for _ in 0..take_number(&mut content, 4)? {
            let item = take_number(&mut content, id_width)?;
            for _ in 0..take_number(&mut content, 1)? {
                let property = take_number(&mut content, place_width)? as usize & place_mask;
                associations.push(HeifAssociation { item, property });
            }
        }
    }
    Some(associations)
}

//! Tests which items remain in the index of a phone's HEIC file after it is rewritten for libheif.

use crate::{boxes::new_box, excerpts::after_each, heif::keep_only_primary};

/// The item types, in order from id 1: two tiles, their grid, its transparency, a gain map, a tone map, Exif and a
/// thumbnail.
const ITEMS: [&[u8]; 8] = [b"hvc1", b"hvc1", b"grid", b"hvc1", b"hvc1", b"tmap", b"Exif", b"hvc1"];

fn full_box(kind: &[u8; 4], content: &[u8]) -> Vec<u8> {
    new_box(kind, &[&[0; 4], content].concat())
}

fn reference(kind: &[u8; 4], from: u16, to: &[u16]) -> Vec<u8> {
    let numbers = [&[from, to.len() as u16], to].concat();
    new_box(kind, &numbers.into_iter().flat_map(u16::to_be_bytes).collect::<Vec<_>>())
}

/// Returns a square photo as iOS 18 arranges it.
pub(super) fn photo(primary: u8, side: u32) -> Vec<u8> {
    let mut items = vec![0, ITEMS.len() as u8];
    for (id, kind) in (1..).zip(ITEMS) {
        items.extend(new_box(b"infe", &[&[2, 0, 0, 0, 0, id, 0, 0], kind, b"\0"].concat()));
    }
    let references = [
        reference(b"dimg", 3, &[1, 2]),
        reference(b"auxl", 4, &[3, 6]),
        reference(b"auxl", 5, &[3]),
        reference(b"dimg", 6, &[3, 5]),
        reference(b"cdsc", 7, &[3, 6]),
        reference(b"thmb", 8, &[3, 6]),
    ];
    let properties = [
        full_box(b"ispe", [side.to_be_bytes(); 2].as_flattened()),
        full_box(b"auxC", b"urn:mpeg:hevc:2015:auxid:1\0"),
        full_box(b"auxC", b"urn:com:apple:photo:2020:aux:hdrgainmap\0"),
    ];
    let associations = full_box(b"ipma", &[0, 0, 0, 3, 0, 3, 1, 1, 0, 4, 1, 0x82, 0, 5, 1, 0x83]);
    let index = [
        full_box(b"pitm", &[0, primary]),
        full_box(b"iinf", &items),
        full_box(b"iref", &references.concat()),
        new_box(b"iprp", &[new_box(b"ipco", &properties.concat()), associations].concat()),
        new_box(b"grpl", &full_box(b"altr", [9, 2, 6, 3].map(u32::to_be_bytes).as_flattened())),
    ];
    [new_box(b"ftyp", b"heic\0\0\0\0mif1tmap"), full_box(b"meta", &index.concat()), new_box(b"mdat", b"pixels")]
        .concat()
}

fn count(file: &[u8], part: &[u8]) -> usize {
    after_each(file, part).count()
}

fn item_ids(file: &[u8]) -> Vec<u8> {
    after_each(file, b"infe").map(|entry| entry[5]).collect()
}

#[test]
fn tone_map_and_all_that_refers_to_it_are_hidden() {
    for primary in [3, 6] {
        let mut file = photo(primary, 4000);
        keep_only_primary(&mut file).expect("it is whole");
        assert_eq!(item_ids(&file), [1, 2, 3, 4]);
        let references = [reference(b"dimg", 3, &[1, 2]), reference(b"auxl", 4, &[3])].concat();
        assert_eq!(count(&file, &full_box(b"iref", &references)), 1);
        assert_eq!(count(&file, &full_box(b"pitm", &[0, 3])), 1);
        assert_eq!(count(&file, b"auxC"), 1);
        assert_eq!(count(&file, b"altr"), 0);
        assert!(file.ends_with(&new_box(b"mdat", b"pixels")));
    }
}

#[test]
fn photo_of_200_megapixels_shows_its_thumbnail() {
    let mut file = photo(3, 14_200);
    keep_only_primary(&mut file).expect("it is whole");
    assert_eq!(item_ids(&file), [8]);
}

#[test]
fn index_that_is_not_understood_stays() {
    let mut file = photo(99, 4000);
    assert_eq!(keep_only_primary(&mut file), None);
    assert_eq!(file, photo(99, 4000));
}

//! Tests on synthetic RAW files that have their preview, orientation and date where each manufacturer puts them.

use super::{
    tiff::{
        DraftFields, DraftKind,
        DraftValue::{Bytes, Number, Numbers},
        JPEG_TILES, PLAIN_STRIPS, TiffDraft,
    },
    *,
};

fn preview() -> Vec<u8> {
    encode(&marked(48, 32), ImageFormat::Jpeg)
}

fn time() -> DraftFields {
    vec![(36_867, Bytes(b"2019:07:14 12:00:00\0".into()))]
}

fn pointed(draft: &mut TiffDraft, jpeg: &[u8]) -> DraftFields {
    vec![(513, Number(draft.append(jpeg))), (514, Number(jpeg.len() as u32))]
}

fn strip(draft: &mut TiffDraft, jpeg: &[u8]) -> DraftFields {
    vec![(259, Number(7)), (273, Number(draft.append(jpeg))), (279, Number(jpeg.len() as u32))]
}

/// Adds a directory of sensor data. As in a lossy DNG, the data is an ordinary JPEG, and it is larger than the preview.
fn sensor(draft: &mut TiffDraft) -> u32 {
    let mut fields = strip(draft, &encode(&marked(64, 64), ImageFormat::Jpeg));
    fields.push((262, Number(34_892)));
    draft.directory(fields, 0)
}

fn camera(header: &[u8], note: &[u8], first: impl FnOnce(&mut TiffDraft) -> DraftFields) -> Vec<u8> {
    let mut draft = TiffDraft::new(header);
    let mut fields = first(&mut draft);
    let mut exif = time();
    exif.push((37_500, Bytes(note.into())));
    fields.push((34_665, Number(draft.directory(exif, 0))));
    draft.finish(fields, 0)
}

fn nef(previews: &[Vec<u8>], note: &[u8], sensor_bytes: usize) -> Vec<u8> {
    camera(b"MM\0*", note, |draft| {
        let mut directories = vec![sensor(draft)];
        draft.append(&vec![0; sensor_bytes]);
        for jpeg in previews {
            let fields = pointed(draft, jpeg);
            directories.push(draft.directory(fields, 0));
        }
        vec![(256, Number(160)), (330, Numbers(directories))]
    })
}

fn nikon_note() -> Vec<u8> {
    let mut note = TiffDraft::new(b"MM\0*");
    let fields = pointed(&mut note, &preview());
    let directory = note.directory(fields, 0);
    [b"Nikon\0\x02\x10\0\0", &note.finish(vec![(0x11, Number(directory))], 0)[..]].concat()
}

fn orf(label: &[u8]) -> Vec<u8> {
    let mut note = TiffDraft::new(label);
    // A directory of one field has 18 bytes, and one of two has 30.
    let settings = label.len() as u32 + 18;
    note.directory(vec![(0x2020, Number(settings))], 0);
    note.directory(vec![(0x101, Number(settings + 30)), (0x102, Number(preview().len() as u32))], 0);
    note.append(&preview());
    camera(b"IIRO", &note.0, |_| Vec::new())
}

fn dng(kind: &DraftKind) -> Vec<u8> {
    let mut draft = TiffDraft::new(b"II*\0");
    let mut fields = draft.picture(kind);
    fields.extend([(330, Number(sensor(&mut draft))), (50_706, Bytes(vec![1, 4, 0, 0]))]);
    fields.extend(time());
    draft.finish(fields, 0)
}

fn pef() -> Vec<u8> {
    let mut draft = TiffDraft::new(b"MM\0*");
    let second = pointed(&mut draft, &preview());
    let next = draft.directory(second, 0);
    let mut fields = time();
    fields.extend([(256, Number(4000)), (259, Number(65_535))]);
    draft.finish(fields, next)
}

fn preview_with_exif() -> Vec<u8> {
    let mut block = camera(b"MM\0*", b"", |_| Vec::new());
    // Change the type of the time field to ASCII, which the Exif library requires.
    let field = memchr::memmem::find(&block, b"\x90\x03\0\x07").expect("the time");
    block[field + 3] = 2;
    [&b"\xff\xd8\xff\xe1"[..], &(block.len() as u16 + 8).to_be_bytes(), b"Exif\0\0", &block, &preview()[2..]].concat()
}

fn raf() -> Vec<u8> {
    let jpeg = preview_with_exif();
    [&b"FUJIFILMCCD-RAW "[..], &[0; 68], [92, jpeg.len() as u32].map(u32::to_be_bytes).as_flattened(), &jpeg].concat()
}

fn cr3() -> Vec<u8> {
    let uuid = |id: u128, content: &[u8]| new_box(b"uuid", &[&id.to_be_bytes(), content].concat());
    let note = |kind, fields| new_box(kind, &TiffDraft::new(b"II*\0").finish(fields, 0));
    let notes = [note(b"CMT1", Vec::new()), note(b"CMT2", time())].concat();
    let preview = [vec![0; 8], new_box(b"PRVW", &[vec![0; 16], preview()].concat())].concat();
    let index = new_box(b"moov", &uuid(0x85c0b687_820f_11e0_8111_f4ce462b6a48, &notes));
    [new_box(b"ftyp", b"crx "), index, uuid(1, b"XMP"), uuid(0xeaf42b5e_1c98_4b88_b9fb_b7dc406e4d16, &preview)].concat()
}

fn heap(records: &[(u16, &[u8])]) -> Vec<u8> {
    let mut values = Vec::new();
    let mut table = (records.len() as u16).to_le_bytes().to_vec();
    for (kind, value) in records {
        table.extend(kind.to_le_bytes());
        table.extend([value.len() as u32, values.len() as u32].map(u32::to_le_bytes).as_flattened());
        values.extend_from_slice(value);
    }
    [&values[..], &table, &(values.len() as u32).to_le_bytes()].concat()
}

fn crw() -> Vec<u8> {
    let geometry = [48, 32, 0, -270].map(i32::to_le_bytes);
    let properties = heap(&[(0x180e, &1_563_105_600_u32.to_le_bytes()), (0x1810, geometry.as_flattened())]);
    [b"II\x0e\0\0\0HEAPCCDR", &heap(&[(0x2007, &preview()), (0x300a, &properties)])[..]].concat()
}

pub(super) fn raw_files() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("android.dng", dng(&PLAIN_STRIPS)),
        ("tiles.dng", dng(&JPEG_TILES)),
        ("a.CR2", camera(b"II*\0....CR\x02\0", b"", |draft| strip(draft, &preview()))),
        ("a.cr3", cr3()),
        ("a.crw", crw()),
        ("a.nef", nef(&[preview()], b"", 0)),
        ("a.nrw", nef(&[], &nikon_note(), 0)),
        ("a.arw", camera(b"II*\0", b"", |draft| pointed(draft, &preview()))),
        ("a.raf", raf()),
        ("olympus.orf", orf(b"OLYMPUS\0II\x03\0")),
        ("om.orf", orf(b"OM SYSTEM\0\0\0II\x04\0")),
        ("a.rw2", TiffDraft::new(b"IIU\0").finish(vec![(0x2e, Bytes(preview_with_exif()))], 0)),
        ("a.pef", pef()),
    ]
}

#[test]
fn each_format_has_an_upright_preview_and_a_date() {
    for (name, file) in raw_files() {
        assert!(is_picture(name), "{name}");
        assert_turned_right(name, &file);
        assert_eq!(time_taken(&file).as_deref(), Some("2019-07-14T12:00:00"), "{name}");
    }
}

#[test]
fn only_the_smallest_sharp_preview_of_a_large_file_is_read() {
    let previews = [2000, 160, 1000].map(|width| encode(&marked(width, 16), ImageFormat::Jpeg));
    let file = nef(&previews, b"", 100 << 20);
    for (size, expected) in [(ThumbnailSize::Small, &previews[2]), (ThumbnailSize::Large, &previews[0])] {
        let source = parse_within(8, &file, |file| ThumbnailSource::of(file, size)).expect("it has previews");
        assert_eq!(source.pieces.iter().map(ClipPiece::bytes).sum::<u64>(), expected.len() as u64);
    }
}

#[test]
fn sensor_data_is_no_preview() {
    let mut lossless = preview();
    let frame = memchr::memmem::find(&lossless, b"\xff\xc0").expect("a frame");
    lossless[frame + 1] = 0xc3;
    assert_eq!(shown(&nef(&[lossless], b"", 0), ThumbnailSize::Small), Err(PictureError::NoPreview));
}

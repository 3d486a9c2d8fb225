//! Property tests and golden cut points of the chunker.

use proptest::prelude::*;
use rand_chacha::{ChaCha20Rng, rand_core::SeedableRng as _};

use super::*;

/// Returns pseudo-random bytes from a ChaCha20 key stream.
fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    ChaCha20Rng::from_seed([seed; 32]).fill_bytes(&mut bytes);
    bytes
}

/// Chunks `bytes`, cycling through the read sizes in `pieces`. Feeds them through `push` or `spare`.
fn cut(chunker: &mut Chunker, mut bytes: &[u8], pieces: &[usize], push: bool) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    for piece in pieces.iter().cycle() {
        if bytes.is_empty() {
            break;
        }
        let mut next = &bytes[..bytes.len().min(*piece)];
        bytes = &bytes[next.len()..];
        while !next.is_empty() {
            let taken = if push {
                chunker.push(next)
            } else {
                let read = std::io::Read::read(&mut &*next, chunker.spare()).expect("a slice never fails");
                chunker.advance(read);
                read
            };
            next = &next[taken..];
            chunks.extend(std::iter::from_fn(|| chunker.next_chunk()));
        }
    }
    chunks.extend(chunker.finish());
    chunks
}

fn lengths(chunks: &[Bytes]) -> Vec<usize> {
    chunks.iter().map(Bytes::len).collect()
}

#[test]
fn sizes_out_of_range_are_refused() {
    for bytes in [0, MIN_FIXED_BYTES - 1, MAX_FIXED_BYTES + 1, u32::MAX] {
        let refused = Chunker::new(ChunkerKind::Fixed { bytes });
        assert_eq!(refused.err(), Some(ChunkerError::Size { bytes }));
    }
    for bytes in [MIN_FIXED_BYTES, STANDARD_CHUNK_BYTES, MAX_FIXED_BYTES] {
        assert!(Chunker::new(ChunkerKind::Fixed { bytes }).is_ok());
    }
}

/// Computes the chunk lengths byte by byte, as SPEC.md describes.
fn cut_by_the_spec(mut bytes: &[u8]) -> Vec<usize> {
    let (gear, _) = v2020::get_gear_with_seed(0);
    let mut lengths = Vec::new();
    while !bytes.is_empty() {
        let window = bytes.len().min(2_097_152);
        // The last byte of an odd-sized window is not hashed.
        let scan_end = (window - window % 2).max(262_144.min(window));
        let mut hash = 0_u64;
        let cut = (262_144..scan_end).find(|position| {
            hash = (hash << 1).wrapping_add(gear[usize::from(bytes[*position])]);
            let mask = if *position < 1_048_576 { 0xd917_6753_7000 } else { 0xd917_0753_7000 };
            hash & mask == 0
        });
        let length = cut.unwrap_or(window);
        lengths.push(length);
        bytes = &bytes[length..];
    }
    lengths
}

#[test]
fn fastcdc_cuts_match_golden_vector() {
    let bytes = noise(1, 12 << 20);
    let mut chunker = Chunker::new(ChunkerKind::FastCdc).expect("fixed parameters");
    let chunks = cut(&mut chunker, &bytes, &[1 << 20], true);
    assert_eq!(lengths(&chunks), cut_by_the_spec(&bytes));
    // A library release that moved these cuts would change the CIDs of users' files.
    assert_eq!(lengths(&chunks), GOLDEN_CUTS);
}

const GOLDEN_CUTS: &[usize] =
    &[1053206, 354496, 939408, 2097152, 1281767, 1288987, 1415747, 447627, 1165369, 1789198, 749955];

#[test]
fn edit_keeps_most_fastcdc_chunks() {
    let before = noise(2, 12 << 20);
    let mut after = before.clone();
    after.splice(5 << 20..5 << 20, *b"inserted");
    let mut chunker = Chunker::new(ChunkerKind::FastCdc).expect("fixed parameters");
    let before = cut(&mut chunker, &before, &[1 << 20], false);
    let after = cut(&mut chunker, &after, &[1 << 20], false);
    let shared = after.iter().filter(|chunk| before.contains(chunk)).count();
    assert!(shared + 3 >= before.len(), "{shared} of {}", before.len());
}

#[test]
fn small_file_is_copied_and_buffer_is_reused() {
    let mut chunker = Chunker::new(ChunkerKind::default()).expect("the default size");
    assert_eq!(chunker.push(b"small"), 5);
    assert_eq!(chunker.finish(), ["small"]);
    // Small files must reuse one buffer. The public API does not expose this, so the test checks the buffer.
    assert_eq!(chunker.buffer.len(), 1 << 20);
    assert_eq!(chunker.finish(), [""; 0], "an empty file has no chunks here");
    assert_eq!(chunker.push(b"next"), 4);
    assert_eq!(chunker.finish(), ["next"]);
    let space = chunker.spare().len();
    chunker.advance(space.min(700_000));
    assert_eq!(lengths(&chunker.finish()), [700_000]);
    // A large remainder must not be copied. The public API does not expose this, so the test checks the buffer.
    assert_eq!(chunker.buffer.len(), 0, "a large remainder takes ownership of the buffer");
}

#[test]
fn pending_chunk_blocks_input_until_taken() {
    let mut chunker = Chunker::new(ChunkerKind::Fixed { bytes: 1024 }).expect("in range");
    assert_eq!(chunker.next_length(), Some(1024));
    assert_eq!(chunker.push(&[1; 3000]), 1024);
    assert_eq!((chunker.push(&[1; 3000]), chunker.spare().len(), chunker.next_length()), (0, 0, None));
    assert_eq!(chunker.next_chunk().map(|chunk| chunk.len()), Some(1024));
    assert_eq!(chunker.push(&[1; 3000]), 1024);
    chunker.advance(usize::MAX);
    assert_eq!(lengths(&chunker.finish()), [1024]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn fixed_cuts_depend_on_the_bytes_alone(
        size in MIN_FIXED_BYTES..5000,
        length in 0_usize..40_000,
        pieces in prop::collection::vec(1_usize..9000, 1..8),
        push: bool,
    ) {
        let bytes = noise(3, length);
        let mut chunker = Chunker::new(ChunkerKind::Fixed { bytes: size }).expect("in range");
        let chunks = cut(&mut chunker, &bytes, &pieces, push);
        let expected: Vec<&[u8]> = bytes.chunks(size as usize).collect();
        prop_assert_eq!(&chunks, &expected);
        prop_assert_eq!(cut(&mut chunker, &bytes, &[length.max(1)], !push), expected, "used again");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    #[ignore = "run by .ci/run"]
    fn content_defined_cuts_depend_on_the_bytes_alone(
        seed: u8,
        // A run of zeros is cut only at the maximum chunk size.
        zeros in 0_usize..5 << 20,
        length in 0_usize..5 << 20,
        pieces in prop::collection::vec(1_usize..3 << 20, 1..6),
        push: bool,
    ) {
        let mut bytes = noise(seed, length);
        bytes.resize(length + zeros, 0);
        let mut chunker = Chunker::new(ChunkerKind::FastCdc).expect("fixed parameters");
        let chunks = cut(&mut chunker, &bytes, &pieces, push);
        prop_assert_eq!(lengths(&chunks), cut_by_the_spec(&bytes));
        prop_assert!(chunks.concat() == bytes);
        prop_assert!(chunks.iter().all(|chunk| !chunk.is_empty() && chunk.len() <= FASTCDC_MAX_BYTES));
        // The public API does not expose this memory bound, so the test checks the buffer.
        prop_assert!(chunker.buffer.len() <= FASTCDC_BUFFER_BYTES);
    }
}

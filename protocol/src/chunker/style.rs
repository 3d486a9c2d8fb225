//! Chooses how to chunk a file from its first bytes, so that successive versions of the file share most chunks
//! (`SPEC.md`, "Adaptive chunking").

use super::{CutRule, STANDARD_CHUNK_BYTES};

/// Number of bytes at the start of a file that determine its style. A file of at most this size becomes a single chunk.
pub const HEAD_BYTES: usize = 128 * 1024;
/// File offset from which every style produces chunks of about 1 MiB, so that a disk image is not split into millions
/// of small chunks.
pub const SMALL_CUTS_END: u64 = 1 << 30;
/// Chunk size for SQLite databases. It is a multiple of every SQLite page size.
const DATABASE_CHUNK_BYTES: usize = 64 * 1024;
const DATABASE_SIGNATURE: &[u8] = b"SQLite format 3\0";

/// Offsets and magic numbers of image, video and audio formats. These files are recognised by signature because their
/// first bytes may be tables or padding, which do not look compressed. The formats are JPEG, PNG, TIFF (including most
/// camera raw formats), Fujifilm raw, MP4 (including HEIF and QuickTime), Matroska, RIFF (AVI, WAV and WebP), MP3 and
/// FLAC.
const MEDIA_SIGNATURES: [(usize, &[u8]); 10] = [
    (0, b"\xff\xd8\xff"),
    (0, b"\x89PNG"),
    (0, b"II*\0"),
    (0, b"MM\0*"),
    (0, b"FUJIFILM"),
    (4, b"ftyp"),
    (0, b"\x1a\x45\xdf\xa3"),
    (0, b"RIFF"),
    (0, b"ID3"),
    (0, b"fLaC"),
];

/// How one file is split into chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CutStyle {
    /// Fixed 1 MiB chunks, as a plain `add` produces. Used for compressed or encrypted files, in which an edit changes
    /// all later bytes anyway.
    Standard,
    /// Small fixed-size chunks. Used for SQLite databases, whose pages change in place.
    Database,
    /// Content-defined chunks, so that inserting bytes does not change the later chunks.
    Content,
}

impl CutStyle {
    /// Chooses the style for a file. `start` must be the whole file, or a prefix that is longer than [`HEAD_BYTES`].
    pub fn of(start: &[u8]) -> Self {
        let has = |(offset, signature): &(usize, &[u8])| start[*offset..].starts_with(signature);
        if start.len() <= HEAD_BYTES || MEDIA_SIGNATURES.iter().any(has) {
            Self::Standard
        } else if start.starts_with(DATABASE_SIGNATURE) {
            Self::Database
        } else if looks_random(&start[..HEAD_BYTES]) {
            Self::Standard
        } else {
            Self::Content
        }
    }

    /// Infers the style of a stored file from the length of its first leaf, so that changes to the file are chunked in
    /// the same way.
    pub fn of_first_leaf(length: u64) -> Self {
        if length == DATABASE_CHUNK_BYTES as u64 {
            Self::Database
        } else if length <= CutRule::SMALL_FASTCDC.window() as u64 {
            Self::Content
        } else {
            Self::Standard
        }
    }

    /// Returns the length of the chunk that starts at `offset`. `rest` holds the file's bytes from that offset on.
    pub fn next_length(self, offset: u64, rest: &[u8]) -> usize {
        self.rule_at(offset).first_cut(rest)
    }

    pub(super) fn rule_at(self, offset: u64) -> CutRule {
        match (self, offset < SMALL_CUTS_END) {
            (Self::Content, true) => CutRule::SMALL_FASTCDC,
            (Self::Content, false) => CutRule::FASTCDC,
            (Self::Database, true) => CutRule::Fixed(DATABASE_CHUNK_BYTES),
            (Self::Database, false) | (Self::Standard, _) => CutRule::Fixed(STANDARD_CHUNK_BYTES as usize),
        }
    }
}

/// Returns whether `bytes` look compressed or encrypted: the probability that two of them are equal is less than twice
/// that for random bytes. Trying to compress them with zstd instead would make the cut points depend on the zstd
/// version.
fn looks_random(bytes: &[u8]) -> bool {
    let mut counts = [0_u64; 256];
    for byte in bytes {
        counts[usize::from(*byte)] += 1;
    }
    let equal_pairs: u64 = counts.iter().map(|count| count * count).sum();
    128 * equal_pairs < (bytes.len() as u64).pow(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunker::{Chunker, ChunkerKind};

    const LENGTH: usize = 1_200_000;

    fn text_after(start: &[u8]) -> Vec<u8> {
        let lines = (0..).flat_map(|line| format!("line {line}\n").into_bytes());
        start.iter().copied().chain(lines).take(LENGTH).collect()
    }

    fn lengths(chunker: &mut Chunker, mut bytes: &[u8], read_bytes: usize) -> Vec<usize> {
        let mut leaves = Vec::new();
        while !bytes.is_empty() {
            bytes = &bytes[chunker.push(&bytes[..read_bytes.min(bytes.len())])..];
            leaves.extend(std::iter::from_fn(|| chunker.next_chunk()));
        }
        leaves.into_iter().chain(chunker.finish()).map(|leaf| leaf.len()).collect()
    }

    #[test]
    fn cuts_depend_only_on_the_bytes() {
        let mut noise = vec![0; LENGTH];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        let standard = [1 << 20, LENGTH - (1 << 20)];
        let files: [(Vec<u8>, &[usize]); 6] = [
            (text_after(b""), &[107_116, 43_311, 38_302, 88_683]),
            (noise, &standard),
            (text_after(DATABASE_SIGNATURE), &[65_536; 18]),
            (text_after(b"\0\0\0\x18ftyp"), &standard),
            (text_after(b"")[..HEAD_BYTES].to_vec(), &[HEAD_BYTES]),
            (vec![0; LENGTH], &[262_144; 4]),
        ];
        let mut chunker = Chunker::new(ChunkerKind::Adaptive).expect("it has no size").starting_small();
        for (bytes, first_lengths) in &files {
            let whole = lengths(&mut chunker, bytes, LENGTH);
            assert_eq!(whole[..first_lengths.len()], **first_lengths, "{whole:?}");
            assert_eq!(lengths(&mut chunker, bytes, 4099), whole);
            assert_eq!(CutStyle::of(bytes).next_length(0, bytes), whole[0]);
        }
    }

    #[test]
    fn chunks_are_large_beyond_the_first_gibibyte() {
        let zeros = vec![0; 3 << 20];
        let lengths = [CutStyle::Database, CutStyle::Content].map(|style| style.next_length(SMALL_CUTS_END, &zeros));
        assert_eq!(lengths, [1 << 20, 2 << 20]);
    }
}

//! Reads individual objects from a git pack file with a version 2 index (gitformat-pack(5)).
//!
//! A missing object is reported as `NotFound`, and corruption as `InvalidData` or a decoder's error.

use std::{
    cmp::Ordering,
    fs::File,
    io::{self, BufReader, ErrorKind, Read, Seek as _, SeekFrom},
};

use p2p_node_platform::{Dir, PositionedIo as _};

use super::{GitObject, hex, inflate, is_git_hash, open_plain};

/// Offset of the first object id in the index. It follows the header and the 256-entry fan-out table, whose last entry
/// is the number of objects.
const FIRST_ID: u64 = 8 + 256 * 4;
/// The longest delta chain that git creates.
const MAX_DELTAS: usize = 4095;
const COMMIT: u8 = 1;
const DELTA_BY_OFFSET: u8 = 6;
const DELTA_BY_ID: u8 = 7;
const HIGH_BIT: u8 = 0x80;

pub(super) struct GitPack {
    index: File,
    data: File,
    count: u64,
    id_bytes: usize,
}

fn bytes_at<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

fn next_byte(input: &mut impl Read) -> io::Result<u8> {
    let mut byte = [0];
    input.read_exact(&mut byte).map(|()| byte[0])
}

/// Skips a variable-length size field, which is redundant with the content, and returns its first byte.
fn skip_size(input: &mut impl Read) -> io::Result<u8> {
    let first = next_byte(input)?;
    let mut last = first;
    while last & HIGH_BIT != 0 {
        last = next_byte(input)?;
    }
    Ok(first)
}

/// Reads the distance in bytes from a delta back to its base object.
fn read_distance(input: &mut impl Read) -> io::Result<u64> {
    let mut distance = 0;
    loop {
        let byte = next_byte(input)?;
        distance |= u64::from(byte & !HIGH_BIT);
        if byte & HIGH_BIT == 0 {
            return Ok(distance);
        }
        distance = distance.saturating_add(1).checked_mul(128).ok_or(ErrorKind::InvalidData)?;
    }
}

/// Reads a little-endian number in which only the bytes whose bits are set in `present` are stored.
fn read_sparse(input: &mut impl Read, present: u8) -> io::Result<usize> {
    let mut places = (0..4).filter(|place| present & (1 << place) != 0);
    places.try_fold(0, |number, place| Ok(number | usize::from(next_byte(input)?) << (8 * place)))
}

fn apply_delta(base: &[u8], mut delta: &[u8], max_bytes: u64) -> Option<Vec<u8>> {
    /// The number of bytes copied by a copy instruction that specifies no length.
    const DEFAULT_LENGTH: usize = 0x1_0000;
    skip_size(&mut delta).ok()?;
    skip_size(&mut delta).ok()?;
    let mut made = Vec::new();
    while (made.len() as u64) < max_bytes
        && let Ok(command) = next_byte(&mut delta)
    {
        if command & HIGH_BIT == 0 {
            made.extend_from_slice(delta.split_off(..usize::from(command))?);
        } else {
            let start = read_sparse(&mut delta, command & 15).ok()?;
            let length = read_sparse(&mut delta, (command >> 4) & 7).ok()?;
            made.extend_from_slice(base.get(start..)?.get(..if length == 0 { DEFAULT_LENGTH } else { length })?);
        }
    }
    Some(made)
}

impl GitPack {
    /// Opens the pack whose files are named `stem` plus an extension. `stem` ends in a hash, which has the same length
    /// as an object id.
    pub(super) fn open(packs: &Dir, stem: &str) -> io::Result<Self> {
        let hash = stem.rsplit('-').next().filter(|hash| is_git_hash(hash)).ok_or(ErrorKind::NotFound)?;
        let id_bytes = hash.len() / 2;
        let index = open_plain(packs, &format!("{stem}.idx"))?;
        let data = open_plain(packs, &format!("{stem}.pack"))?;
        let count = u32::from_be_bytes(bytes_at(&index, FIRST_ID - 4)?).into();
        Ok(Self { index, data, count, id_bytes })
    }

    fn id_at(&self, number: u64) -> io::Result<String> {
        let mut id = vec![0; self.id_bytes];
        self.index.read_exact_at(&mut id, FIRST_ID + number * self.id_bytes as u64)?;
        Ok(hex(&id))
    }

    pub(super) fn ids(&self) -> io::Result<Vec<String>> {
        (0..self.count).map(|number| self.id_at(number)).collect()
    }

    fn number_of(&self, id: &str) -> io::Result<u64> {
        let mut left = 0..self.count;
        while !left.is_empty() {
            let middle = left.start.midpoint(left.end);
            match self.id_at(middle)?.as_str().cmp(id) {
                Ordering::Less => left.start = middle + 1,
                Ordering::Greater => left.end = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(ErrorKind::NotFound.into())
    }

    /// Returns the offset of the object `id` in the pack. In the index, the ids are followed by checksums, then 4-byte
    /// offsets, then 8-byte offsets.
    pub(super) fn offset_of(&self, id: &str) -> io::Result<u64> {
        let offsets = FIRST_ID + self.count * (self.id_bytes as u64 + 4);
        let short = u64::from(u32::from_be_bytes(bytes_at(&self.index, offsets + self.number_of(id)? * 4)?));
        let Some(long) = short.checked_sub(1 << 31) else { return Ok(short) };
        bytes_at(&self.index, offsets + self.count * 4 + long * 8).map(u64::from_be_bytes)
    }

    /// Returns the pack offset of the base object of the delta at `offset`.
    fn read_base(&self, input: &mut impl Read, kind: u8, offset: u64) -> io::Result<u64> {
        if kind == DELTA_BY_OFFSET {
            return Ok(offset.checked_sub(read_distance(input)?).ok_or(ErrorKind::InvalidData)?);
        }
        let mut id = vec![0; self.id_bytes];
        input.read_exact(&mut id)?;
        self.offset_of(&hex(&id))
    }

    pub(super) fn read(&self, id: &str, max_bytes: u64) -> io::Result<GitObject> {
        let mut offset = self.offset_of(id)?;
        let mut input = BufReader::new(&self.data);
        // The pack offset of the compressed data of each delta in the chain.
        let mut deltas = Vec::new();
        let kind = loop {
            input.seek(SeekFrom::Start(offset))?;
            match (skip_size(&mut input)? >> 4) & 7 {
                _ if deltas.len() > MAX_DELTAS => return Err(ErrorKind::InvalidData.into()),
                kind @ (DELTA_BY_OFFSET | DELTA_BY_ID) => offset = self.read_base(&mut input, kind, offset)?,
                kind => break kind,
            }
            deltas.push(input.stream_position()?);
        };
        let mut content = inflate(&mut input, max_bytes)?;
        for start in deltas.into_iter().rev() {
            input.seek(SeekFrom::Start(start))?;
            content = apply_delta(&content, &inflate(&mut input, max_bytes)?, max_bytes).unwrap_or_default();
        }
        Ok(GitObject { is_commit: kind == COMMIT, content })
    }
}

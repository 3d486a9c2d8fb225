//! Reads single objects out of a pack with an index of version 2 (gitformat-pack(5)).
//!
//! A missing object is `NotFound`, and damage is `InvalidData` or the error of a decoder.

use std::{
    cmp::Ordering,
    fs::File,
    io::{self, BufReader, ErrorKind, Read, Seek as _, SeekFrom},
};

use p2p_node_platform::{Dir, PositionedIo as _};

use super::{GitObject, hex, inflate, is_git_hash, open_plain};

/// In the index, after the header and 256 running totals, of which the last is the number of objects.
const FIRST_ID: u64 = 8 + 256 * 4;
/// git makes no longer chain of deltas.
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

/// Passes over a size, which the content tells too, and returns its first byte.
fn skip_size(input: &mut impl Read) -> io::Result<u8> {
    let first = next_byte(input)?;
    let mut last = first;
    while last & HIGH_BIT != 0 {
        last = next_byte(input)?;
    }
    Ok(first)
}

/// Reads how far before a delta its base lies.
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

/// Reads a little-endian number, of which only the bytes are stored whose bits are set in `present`.
fn read_sparse(input: &mut impl Read, present: u8) -> io::Result<usize> {
    let mut places = (0..4).filter(|place| present & (1 << place) != 0);
    places.try_fold(0, |number, place| Ok(number | usize::from(next_byte(input)?) << (8 * place)))
}

fn apply_delta(base: &[u8], mut delta: &[u8], max_bytes: u64) -> Option<Vec<u8>> {
    /// What a copy without a length takes.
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
    /// `stem` is the name of its files without their endings. It ends in a hash, which is as long as an id.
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

    /// The ids are followed by checksums, by offsets of four bytes, and by those that need eight.
    pub(super) fn offset_of(&self, id: &str) -> io::Result<u64> {
        let offsets = FIRST_ID + self.count * (self.id_bytes as u64 + 4);
        let short = u64::from(u32::from_be_bytes(bytes_at(&self.index, offsets + self.number_of(id)? * 4)?));
        let Some(long) = short.checked_sub(1 << 31) else { return Ok(short) };
        bytes_at(&self.index, offsets + self.count * 4 + long * 8).map(u64::from_be_bytes)
    }

    /// Returns where the base of the delta at `offset` lies.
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
        // Where the content of each begins.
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

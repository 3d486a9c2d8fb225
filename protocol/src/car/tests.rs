//! CAR round trips, and truncated, foreign and hostile input.

use proptest::prelude::*;

use super::*;
use crate::Codec;

fn chunk(bytes: &[u8]) -> Chunk {
    Chunk::new(Codec::Raw, bytes.to_vec()).expect("it is short")
}

fn write_car(roots: &[Cid], chunks: &[Chunk]) -> Vec<u8> {
    let mut bytes = header(roots);
    for chunk in chunks {
        bytes.extend_from_slice(&block_prefix(chunk));
        bytes.extend_from_slice(chunk.bytes());
    }
    bytes
}

/// Reads `bytes` in pieces, cycling through the lengths in `pieces`.
fn read(bytes: &[u8], pieces: &[usize]) -> Result<Vec<CarItem>, CarError> {
    let (mut reader, mut parts, mut rest) = (CarReader::default(), Vec::new(), bytes);
    for length in pieces.iter().cycle() {
        while let Some(part) = reader.next_item()? {
            parts.push(part);
        }
        if rest.is_empty() {
            break;
        }
        let (piece, tail) = rest.split_at((*length).min(rest.len()));
        reader.push(piece);
        rest = tail;
    }
    reader.finish()?;
    Ok(parts)
}

/// Wraps a CARv1 in a CARv2, with padding before it and an index after it.
fn wrap_in_v2(payload: &[u8]) -> Vec<u8> {
    let start = V2_HEADER_BYTES as u64 + 7;
    let mut bytes = PRAGMA.to_vec();
    bytes.extend_from_slice(&[0; 16]);
    for number in [start, payload.len() as u64, start + payload.len() as u64] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes.extend_from_slice(&[9; 7]);
    bytes.extend_from_slice(payload);
    bytes.extend_from_slice(b"an index");
    bytes
}

proptest! {
    #[test]
    fn round_trips_with_any_read_sizes(
        contents in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..40),
        pieces in prop::collection::vec(1_usize..500, 1..8),
    ) {
        let chunks: Vec<Chunk> = contents.iter().map(|content| chunk(content)).collect();
        let roots: Vec<Cid> = chunks.iter().map(|chunk| *chunk.cid()).collect();
        let bytes = write_car(&roots, &chunks);
        let mut expected = vec![CarItem::Roots(roots.into_iter().map(Into::into).collect())];
        expected.extend(chunks.iter().map(|chunk| CarItem::Block(*chunk.cid(), chunk.bytes().clone())));
        prop_assert_eq!(read(&bytes, &pieces), Ok(expected.clone()));
        prop_assert_eq!(read(&wrap_in_v2(&bytes), &pieces), Ok(expected));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), header in any::<bool>()) {
        let mut all = if header { super::header(&[]) } else { Vec::new() };
        all.extend(bytes);
        let _either = read(&all, &[7]);
    }
}

/// The header matches other implementations: shorter key first, numbers in their shortest form.
#[test]
fn a_header_is_canonical() {
    let root = *chunk(b"x").cid();
    let expected = [b"\x3a\xa2\x65roots\x81\xd8\x2a\x58\x25\x00".as_slice(), &root.to_bytes(), b"\x67version\x01"];
    assert_eq!(header(&[root]), expected.concat());
}

#[test]
fn truncated_or_foreign_input_is_rejected() {
    let bytes = write_car(&[*chunk(b"x").cid()], &[chunk(b"x"), chunk(b"y")]);
    for end in 0..bytes.len() {
        let whole =
            [header(&[*chunk(b"x").cid()]).len(), bytes.len() - 1 - block_prefix(&chunk(b"y")).len()].contains(&end);
        assert_eq!(read(&bytes[..end], &[64]).is_ok(), whole, "{end}");
    }
    let cut = wrap_in_v2(&bytes);
    assert!(matches!(read(&cut[..V2_HEADER_BYTES + 80], &[64]), Err(CarError::Truncated(_))));
    assert!(matches!(read(b"PK\x03\x04 some other archive", &[9]), Err(CarError::Header(_))));
    let mut long = header(&[]);
    put_varint(&mut long, 3 << 20);
    assert!(matches!(read(&long, &[64]), Err(CarError::BlockTooLong { bytes: 3_145_728, .. })));
    // This block uses the unsupported identity hash.
    let mut foreign = header(&[]);
    foreign.extend_from_slice(b"\x05\x01\x55\x00\x01x");
    assert!(matches!(read(&foreign, &[64]), Err(CarError::Address { why: CidError::Hash(0), .. })));
}

#[test]
fn empty_header_is_refused_alike_whatever_has_arrived_behind_it() {
    for arrived in [&b"\0"[..], b"\0\0", b"\0\xa2"] {
        let mut reader = CarReader::default();
        reader.push(arrived);
        assert_eq!(reader.next_item(), Err(CarError::Header("it does not begin with a header")));
    }
}

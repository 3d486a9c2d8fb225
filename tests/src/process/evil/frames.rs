//! Frame encoding and stream handlers of the malicious peer.

use std::io;

use futures::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::Stream;

use super::{Chunks, OVERSIZED_BYTES, Tactic, seeded_bytes};

/// Encodes a frame: `[kind u8][request u32][length u32][bytes]`.
pub fn frame(kind: u8, request: u32, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![kind];
    out.extend_from_slice(&request.to_be_bytes());
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
    out
}

/// Encodes a frame header with the largest possible length.
pub fn oversized_header(kind: u8, request: u32) -> Vec<u8> {
    let mut out = vec![kind];
    out.extend_from_slice(&request.to_be_bytes());
    out.extend_from_slice(&u32::MAX.to_be_bytes());
    out
}

/// Encodes the transfer handshake of a storing peer with 1 TiB of free space.
pub fn handshake() -> Vec<u8> {
    handshake_reply(0)
}

/// Encodes the transfer handshake as the reply to `request`.
pub fn handshake_reply(request: u32) -> Vec<u8> {
    let mut bytes = vec![1];
    bytes.extend_from_slice(&(1_u64 << 40).to_be_bytes());
    bytes.extend_from_slice(&(1_u64 << 40).to_be_bytes());
    // The label is empty.
    bytes.push(0);
    frame(HANDSHAKE, request, &bytes)
}

/// First byte that the acceptor of a stream sends, in every protocol.
pub(super) const STREAM_ACCEPTED: u8 = 1;
pub(super) const HANDSHAKE: u8 = 0x01;
const GREET: u8 = 0x02;
const WANT: u8 = 0x10;
const CHUNK: u8 = 0x11;
const MISSING: u8 = 0x12;
const SEEK: u8 = 0x14;
const HAVE: u8 = 0x20;
const HOLDINGS: u8 = 0x21;
const OFFER: u8 = 0x30;
const REFUSED: u8 = 0x35;
/// A frame kind of the catalogue sync protocol.
const DIFFERENCE: u8 = 0x11;

/// Reads a frame and returns its kind, request id and body (at most 4 MiB).
pub(in crate::process) async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, u32, Vec<u8>)> {
    let mut header = [0; 9];
    stream.read_exact(&mut header).await?;
    let [kind, a, b, c, d, e, f, g, h] = header;
    let mut body = vec![0; u32::from_be_bytes([e, f, g, h]).min(4 << 20) as usize];
    stream.read_exact(&mut body).await?;
    Ok((kind, u32::from_be_bytes([a, b, c, d]), body))
}

/// Serves one transfer stream.
pub(super) async fn serve_transfer(mut stream: Stream, tactic: Tactic, chunks: &Chunks) -> io::Result<()> {
    stream.write_all(&handshake()).await?;
    stream.flush().await?;
    loop {
        let (kind, request, body) = read_frame(&mut stream).await?;
        match kind {
            HANDSHAKE => {}
            GREET => stream.write_all(&handshake_reply(request)).await?,
            HAVE => {
                // Dishonest tactics claim to hold every chunk.
                let rows = body.as_chunks::<34>().0.iter().flat_map(|hash| match (tactic, chunks.get(hash)) {
                    (_, Some(bytes)) => holding_row(bytes.len()),
                    (tactic, None) if tactic.serves_correctly() => [0; 8],
                    (_, None) => holding_row(1 << 20),
                });
                let rows: Vec<u8> = rows.collect();
                stream.write_all(&frame(HOLDINGS, request, &rows)).await?;
            }
            // The flag after the hash of a `SEEK` is ignored.
            WANT | SEEK => {
                for (index, hash) in body.as_chunks::<34>().0.iter().enumerate() {
                    let request = request.wrapping_add(index as u32);
                    match chunks.get(hash) {
                        Some(bytes) => stream.write_all(&frame(CHUNK, request, bytes)).await?,
                        None => respond_with_tactic(&mut stream, tactic, request).await?,
                    }
                }
            }
            OFFER if tactic.serves_correctly() => {
                // Only the first offered chunk gets a response. The sender times out on the rest.
                stream.write_all(&frame(REFUSED, request, b"not here")).await?;
            }
            _ if tactic.serves_correctly() => stream.write_all(&frame(REFUSED, request, b"not here")).await?,
            _ => respond_with_tactic(&mut stream, tactic, request).await?,
        }
        stream.flush().await?;
    }
}

fn holding_row(length: usize) -> [u8; 8] {
    let [a, b, c, d] = (length as u32).to_be_bytes();
    [1, 0, 0, 0, a, b, c, d]
}

/// Answers one request as `tactic` prescribes.
async fn respond_with_tactic(stream: &mut Stream, tactic: Tactic, request: u32) -> io::Result<()> {
    match tactic {
        _ if tactic.serves_correctly() => stream.write_all(&frame(MISSING, request, &[])).await,
        Tactic::WrongBytes => {
            stream.write_all(&frame(CHUNK, request, &seeded_bytes(u64::from(request), 1 << 20))).await
        }
        Tactic::HugeFrame => {
            stream.write_all(&oversized_header(CHUNK, request)).await?;
            let piece = vec![0; 1 << 16];
            for _ in 0..OVERSIZED_BYTES / piece.len() {
                stream.write_all(&piece).await?;
            }
            Ok(())
        }
        Tactic::Garbage => stream.write_all(&seeded_bytes(u64::from(request) + 1, 1 << 16)).await,
        Tactic::Truncate => {
            let whole = frame(CHUNK, request, &[0; 1000]);
            stream.write_all(&whole[..100]).await?;
            stream.close().await?;
            Err(io::ErrorKind::UnexpectedEof.into())
        }
        Tactic::Silence => Ok(()),
        Tactic::Flood => {
            for other in 0..1000 {
                let unsolicited = request.wrapping_add(1000 + other);
                stream.write_all(&frame(CHUNK, unsolicited, &[7; 1 << 16])).await?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Serves one catalogue sync stream, never with a valid response.
pub(super) async fn serve_catalogue_sync(mut stream: Stream, tactic: Tactic) -> io::Result<()> {
    // The buffer holds the header of the daemon's first request.
    let mut opening = [0; 9];
    stream.read_exact(&mut opening).await?;
    match tactic {
        Tactic::CatalogueSilence => std::future::pending::<()>().await,
        Tactic::CatalogueHuge => {
            stream.write_all(&oversized_header(DIFFERENCE, 1)).await?;
            let piece = vec![0; 1 << 16];
            for _ in 0..OVERSIZED_BYTES / piece.len() {
                stream.write_all(&piece).await?;
            }
        }
        Tactic::CatalogueTruncate => stream.write_all(&frame(DIFFERENCE, 1, &[1; 256])[..12]).await?,
        _ => stream.write_all(&frame(DIFFERENCE, 1, &seeded_bytes(9, 1024))).await?,
    }
    stream.close().await
}

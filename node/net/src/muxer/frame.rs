//! The header of a frame: twelve bytes, big-endian (hashicorp/yamux, spec.md, "Framing").

use std::io;

/// Size of an encoded header.
pub(super) const HEADER_BYTES: usize = 12;

/// Opens a stream, or marks a ping request.
pub(super) const SYN: u16 = 1;
/// Acknowledges a new stream, or marks a ping reply.
pub(super) const ACK: u16 = 2;
/// Closes the sender's half of the stream.
pub(super) const FIN: u16 = 4;
/// Resets the stream in both directions.
pub(super) const RST: u16 = 8;

/// The type of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum YamuxFrameKind {
    /// Stream data of `length` bytes.
    Data = 0,
    /// Allows the peer to send `length` more bytes on the stream.
    WindowUpdate = 1,
    /// A ping or its reply, matched by the value of `length`.
    Ping = 2,
    /// Ends the connection; `length` is the error code.
    GoAway = 3,
}

/// A frame header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct YamuxHeader {
    pub(super) kind: YamuxFrameKind,
    pub(super) flags: u16,
    /// Stream id, or 0 for the connection itself.
    pub(super) stream: u32,
    pub(super) length: u32,
}

impl YamuxHeader {
    pub(super) fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[1] = self.kind as u8;
        bytes[2..4].copy_from_slice(&self.flags.to_be_bytes());
        bytes[4..8].copy_from_slice(&self.stream.to_be_bytes());
        bytes[8..].copy_from_slice(&self.length.to_be_bytes());
        bytes
    }

    /// # Errors
    /// Fails on an unknown version or frame type.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> io::Result<Self> {
        let [version, kind, f0, f1, s0, s1, s2, s3, l0, l1, l2, l3] = *bytes;
        let kind = match (version, kind) {
            (0, 0) => YamuxFrameKind::Data,
            (0, 1) => YamuxFrameKind::WindowUpdate,
            (0, 2) => YamuxFrameKind::Ping,
            (0, 3) => YamuxFrameKind::GoAway,
            _ => return Err(super::protocol_error("unknown frame version or type")),
        };
        let (flags, stream) = (u16::from_be_bytes([f0, f1]), u32::from_be_bytes([s0, s1, s2, s3]));
        Ok(Self { kind, flags, stream, length: u32::from_be_bytes([l0, l1, l2, l3]) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_encoding_matches_the_spec() -> io::Result<()> {
        let window = YamuxHeader {
            kind: YamuxFrameKind::WindowUpdate,
            flags: SYN | ACK,
            stream: 0x0102_0304,
            length: 0x0506_0708,
        };
        assert_eq!(window.encode(), [0, 1, 0, 3, 1, 2, 3, 4, 5, 6, 7, 8]);
        for kind in [YamuxFrameKind::Data, YamuxFrameKind::WindowUpdate, YamuxFrameKind::Ping, YamuxFrameKind::GoAway] {
            let header = YamuxHeader { kind, ..window };
            assert_eq!(YamuxHeader::decode(&header.encode())?, header);
        }
        for (version, kind) in [(1, 0), (0, 4), (0, 255)] {
            assert!(YamuxHeader::decode(&[version, kind, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]).is_err());
        }
        Ok(())
    }
}

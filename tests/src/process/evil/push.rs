//! Fills a daemon's catalogue over the catalogue sync protocol.

use std::time::Duration;

use bytes::Bytes;
use p2p_protocol::wire::{
    session::SessionFrame as _,
    sync::{CatalogueSyncFrame, try_pack},
};

use super::{Daemon, EvilPeer};

/// Longer than any push takes on a busy machine.
const PUSH_TIMEOUT: Duration = Duration::from_secs(300);

impl EvilPeer {
    /// Pushes publications to a daemon over the catalogue sync protocol and returns how many it accepted.
    pub fn push_publications(&self, to: &Daemon, publications: impl IntoIterator<Item = Bytes>) -> u64 {
        let mut requests = Vec::new();
        let (mut entries, mut packed, mut request) = (Vec::new(), 0, 0);
        let mut frame = |entries: &mut Vec<Bytes>| {
            request += 1;
            requests.extend(CatalogueSyncFrame::Push(std::mem::take(entries)).encode(request));
        };
        for publication in publications {
            if !try_pack(&mut packed, publication.len()) {
                frame(&mut entries);
                packed = 0;
                assert!(try_pack(&mut packed, publication.len()), "one publication must fit in a frame");
            }
            entries.push(publication);
        }
        frame(&mut entries);
        // The response is the stream's accept byte and one count per frame.
        const PREFIX_BYTES: usize = 1;
        let responses = self.exchange(to, "catalogue", requests, PREFIX_BYTES + 11 * request as usize, PUSH_TIMEOUT);
        let kept = responses.get(PREFIX_BYTES..).unwrap_or_default().as_chunks().0.iter();
        let taken = |frame: &[u8; 11]| match CatalogueSyncFrame::decode(frame[0], Bytes::copy_from_slice(&frame[9..])) {
            Ok(CatalogueSyncFrame::Taken(count)) => u64::from(count),
            other => panic!("expected a count of accepted entries, got {other:?}"),
        };
        kept.map(taken).sum()
    }
}

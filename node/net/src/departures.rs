//! Keeps forgotten machines from connecting (`SPEC.md`, "Membership notes").
//!
//! A connection to or from such a machine only carries the notes that concern its two ends, so that the machine learns
//! why it is refused, and can announce its return. The notes are opaque here: the member list verifies them.

use std::{
    collections::{HashMap, VecDeque},
    io,
    sync::Mutex,
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use libp2p::PeerId;
use p2p_node_util::lock;
use tokio::{sync::Notify, time::Instant};

/// Maximum number of received notes that wait for the member list. A dropped one comes again at the next dial.
const MAX_RECEIVED: usize = 64;
/// How long a forgotten machine counts as waiting after its last attempt: longer than any pause between its dials.
const WAITING_TIME: Duration = Duration::from_secs(15 * 60);

/// The membership notes that decide whether two machines may connect.
#[derive(Default, Debug)]
pub struct Departures {
    state: Mutex<DepartureState>,
    arrival: Notify,
}

#[derive(Default, Debug)]
struct DepartureState {
    /// The note of each forgotten machine, which may be this one.
    forgotten: HashMap<PeerId, Bytes>,
    /// The latest note about this machine.
    own: Option<Bytes>,
    /// When each forgotten machine last tried to connect.
    attempts: HashMap<PeerId, Instant>,
    received: VecDeque<Bytes>,
}

impl Departures {
    /// Sets the notes of the `forgotten` machines, and the latest note about this machine.
    pub fn set(&self, forgotten: HashMap<PeerId, Bytes>, own: Option<Bytes>) {
        let mut state = lock(&self.state);
        state.attempts.retain(|peer, _| forgotten.contains_key(peer));
        state.forgotten = forgotten;
        state.own = own;
    }

    /// Returns whether one of the two machines is forgotten.
    pub fn separates(&self, local: &PeerId, peer: &PeerId) -> bool {
        let state = lock(&self.state);
        state.forgotten.contains_key(local) || state.forgotten.contains_key(peer)
    }

    /// Returns the forgotten machines that are running, and trying to connect.
    pub fn waiting(&self) -> Vec<PeerId> {
        let state = lock(&self.state);
        state.attempts.iter().filter(|(_, at)| at.elapsed() < WAITING_TIME).map(|(peer, _)| *peer).collect()
    }

    /// Waits for an unverified note from a machine that knows the network's key. Cancel-safe.
    pub async fn receive(&self) -> Bytes {
        loop {
            if let Some(note) = lock(&self.state).received.pop_front() {
                return note;
            }
            self.arrival.notified().await;
        }
    }

    /// Returns the notes to send to `peer`, and records its attempt if it is forgotten.
    pub(crate) fn notes_for(&self, peer: &PeerId) -> [Bytes; 2] {
        let mut state = lock(&self.state);
        let theirs = state.forgotten.get(peer).cloned();
        if theirs.is_some() {
            state.attempts.insert(*peer, Instant::now());
        }
        [theirs, state.own.clone()].map(Option::unwrap_or_default)
    }

    pub(crate) fn on_note(&self, note: Bytes) {
        let mut state = lock(&self.state);
        if !note.is_empty() && state.received.len() < MAX_RECEIVED {
            state.received.push_back(note);
            self.arrival.notify_one();
        }
    }

    /// Sends `peer` the notes about both machines, and receives its notes.
    pub(crate) async fn exchange(
        &self,
        peer: &PeerId,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let notes = self.notes_for(peer);
        for note in &notes {
            stream.write_all(&u16::try_from(note.len()).map_err(io::Error::other)?.to_be_bytes()).await?;
            stream.write_all(note).await?;
        }
        stream.flush().await?;
        for _ in &notes {
            let mut length = [0; 2];
            stream.read_exact(&mut length).await?;
            let mut note = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut note).await?;
            self.on_note(note.into());
        }
        // This byte confirms receipt, so that closing the connection loses no data in flight.
        stream.write_all(&[1]).await?;
        stream.flush().await?;
        stream.read(&mut [0]).await.map(drop)
    }
}

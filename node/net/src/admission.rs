//! Runs the admission handshake, in which both ends of a connection prove that they know the network key.
//!
//! The handshake uses the connection's first substream, before the swarm sees the connection. All transports share this
//! code. [`p2p_protocol::admission`] defines the messages.
//!
//! A member that missed a key rotation is not admitted with the old key: it receives the rotations and reconnects.
//! A forgotten machine is not admitted either, and only exchanges membership notes ([`Departures`]).

use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, future::try_join};
use libp2p::{
    PeerId,
    core::{
        ConnectedPoint, Endpoint,
        muxing::{StreamMuxer, StreamMuxerExt as _},
    },
};
use p2p_node_util::lock;
use p2p_protocol::admission::{
    ANSWER_BYTES, AdmissionKey, HELLO_BYTES, HandshakeAcceptor, HandshakeError, HandshakeOpener, HandshakeParties,
    InvalidRotation, MAX_ROTATIONS_BYTES, Membership, PROOF_BYTES, Secret,
};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::{Departures, address::split_peer};

/// Timeout of the admission handshake. It is long enough for a phone that connects through a relay.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of peers whose rejections of this node are counted. It matches the number of peers that are dialled.
const MAX_REJECTING_PEERS: usize = 1024;

/// Size at which the `proofs` map is cleared: eight times the maximum number of members. Clearing it only costs
/// reconnections.
const MAX_PROOFS: usize = 8192;

/// Holds the network key and its rotations (the `Membership`), with which connections are admitted. A rotation can
/// change the key at run time. Clones share state.
#[derive(Clone, Debug)]
pub struct Keyring {
    membership: watch::Sender<Arc<Membership>>,
    /// How often each peer has rejected this node's handshake. A rejecting peer may be using a different key of the
    /// same network.
    rejections: Arc<Mutex<HashMap<PeerId, usize>>>,
    /// The secret with which each peer was last admitted.
    proofs: Arc<Mutex<HashMap<PeerId, Secret>>>,
    departures: Arc<Departures>,
}

impl From<Membership> for Keyring {
    fn from(membership: Membership) -> Self {
        Self {
            membership: watch::Sender::new(Arc::new(membership)),
            rejections: Arc::default(),
            proofs: Arc::default(),
            departures: Arc::default(),
        }
    }
}

impl Keyring {
    /// Returns the current membership.
    pub fn current(&self) -> Arc<Membership> {
        Arc::clone(&self.membership.borrow())
    }

    /// Returns a watch on the membership.
    pub fn changes(&self) -> watch::Receiver<Arc<Membership>> {
        self.membership.subscribe()
    }

    /// Returns the notes that keep forgotten machines from connecting.
    pub fn departures(&self) -> &Departures {
        &self.departures
    }

    /// Merges rotations in the format of [`Membership::rotations`]. Returns whether any was new.
    ///
    /// # Errors
    /// [`InvalidRotation`], in which case nothing is merged.
    pub fn merge(&self, rotations: &[u8]) -> Result<bool, InvalidRotation> {
        let mut outcome = Ok(false);
        self.membership.send_if_modified(|known| {
            outcome = known.merged(rotations).map(|merged| merged.map(|merged| *known = Arc::new(merged)).is_some());
            outcome == Ok(true)
        });
        outcome
    }

    /// Returns whether a connected peer may be given the current key of `membership`.
    ///
    /// Having been admitted is not enough: a node that had missed a rotation also admits a locked-out machine that
    /// presents the old key under a new identity.
    pub fn is_entitled(&self, membership: &Membership, peer: &PeerId) -> bool {
        if membership.is_excluded(peer) {
            return false;
        }
        let has_proof = || lock(&self.proofs).get(peer) == membership.secret();
        membership.key_version() == 1 || membership.is_retained(peer) || has_proof()
    }

    fn record_proof(&self, peer: PeerId, membership: &Membership) {
        let Some(secret) = membership.secret() else { return };
        let mut proofs = lock(&self.proofs);
        if proofs.len() >= MAX_PROOFS {
            proofs.clear();
        }
        proofs.insert(peer, secret.clone());
    }

    /// Imitates the admission handshake with `peer` on the simulated network. Records a proof if both sides have the
    /// same key, and passes the rotations to the peer if this node's key is newer and the peer is entitled to it.
    #[cfg(any(test, feature = "simulated"))]
    pub(crate) fn simulate_admission(&self, peer: PeerId, theirs: &Self) {
        let membership = self.current();
        if membership.secret() == theirs.current().secret() {
            self.record_proof(peer, &membership);
        }
        if membership.key_version() > theirs.current().key_version() && self.is_entitled(&membership, &peer) {
            let _is_another_network = theirs.merge(&membership.rotations());
        }
    }

    /// Sends all rotations to a member and merges the member's rotations. Returns whether any was new.
    ///
    /// # Errors
    /// Fails if the peer is not [entitled](Self::is_entitled), the stream ends early or the received data is invalid.
    pub async fn exchange(
        &self,
        peer: &PeerId,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<bool> {
        let membership = self.current();
        if !self.is_entitled(&membership, peer) {
            return Err(io::Error::other("this peer is not entitled to the network's new key"));
        }
        self.exchange_as(&membership, stream).await
    }

    /// Exchanges rotations, sending those of the given `membership`, against which the peer was checked. The keyring's
    /// current membership is not used, because a rotation since the check may have locked the peer out.
    async fn exchange_as(
        &self,
        membership: &Membership,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<bool> {
        let own = membership.rotations();
        let (mut reader, mut writer) = stream.split();
        let send = async {
            // The length fits in a `u32`, because it is bounded by `MAX_ROTATIONS_BYTES`.
            writer.write_all(&(own.len() as u32).to_be_bytes()).await?;
            writer.write_all(&own).await?;
            writer.flush().await
        };
        let receive = async {
            let mut length = [0; 4];
            reader.read_exact(&mut length).await?;
            let length = u32::from_be_bytes(length) as usize;
            if length > MAX_ROTATIONS_BYTES {
                return Err(io::Error::other("the list of key rotations is too long"));
            }
            let mut received = Zeroizing::new(vec![0; length]);
            reader.read_exact(&mut received).await?;
            Ok(received)
        };
        let (received, ()) = try_join(receive, send).await?;
        let changed = self.merge(&received).map_err(io::Error::other)?;
        // This byte confirms receipt, so that closing the connection loses no data in flight.
        writer.write_all(&[1]).await?;
        writer.flush().await?;
        let _ = reader.read(&mut [0]).await;
        Ok(changed)
    }

    /// Exchanges rotations and then membership notes, on a connection that serves nothing else.
    async fn exchange_at_admission(
        &self,
        membership: &Membership,
        peer: &PeerId,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<()> {
        self.exchange_as(membership, stream).await?;
        let _repeated_at_the_next_dial = self.departures.exchange(peer, stream).await;
        Ok(())
    }

    /// Returns the index of the older key to try next with `peer`, or `None` for the current key. Each rejection
    /// advances to the next key, in a cycle.
    fn next_key_index(&self, peer: &PeerId, others: usize) -> Option<usize> {
        let count = lock(&self.rejections).get(peer).copied().unwrap_or_default();
        (count % (others + 1)).checked_sub(1)
    }

    fn record_rejection(&self, peer: PeerId, others: usize) {
        let mut rejections = lock(&self.rejections);
        if others > 0 && (rejections.len() < MAX_REJECTING_PEERS || rejections.contains_key(&peer)) {
            *rejections.entry(peer).or_default() += 1;
        }
    }
}

/// A connection failed admission. The reason is both the message and the source, because some libp2p error wrappers
/// skip the wrapped error and expose only its source.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotAdmitted(#[source] AdmissionFailure);

/// Why a peer was not admitted.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdmissionFailure {
    /// The peer id differs from the dialled id.
    #[error("the address belongs to another machine, {0}")]
    WrongPeer(PeerId),
    /// One side had an older key. Both now have the same rotations.
    #[error("the network's key has changed, and both machines now have the new key")]
    RotationsExchanged,
    /// One of the two machines has been forgotten.
    #[error("one of the two machines was forgotten, and has not joined again")]
    Forgotten,
    /// The peer's handshake message was invalid.
    #[error("{0}")]
    Refused(HandshakeError),
    /// The peer closed the connection without replying, as members do with non-members.
    #[error("it closed the connection, probably because it belongs to another network")]
    Closed,
    /// The handshake timed out.
    #[error("it did not prove in time that it knows this network's key")]
    Timeout,
}

impl From<io::Error> for AdmissionFailure {
    fn from(_: io::Error) -> Self {
        Self::Closed
    }
}

impl AdmissionFailure {
    /// Searches the source chain of `error` for an admission failure.
    pub fn find<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        std::iter::successors(Some(error), |error| error.source()).find_map(|error| error.downcast_ref())
    }
}

/// Runs the handshake, and returns the connection once both sides have proven that they know the network key. `point`
/// determines the role of this node, `local`.
pub(super) async fn admit<M: StreamMuxer<Substream: Unpin> + Unpin>(
    (peer, mut muxer): (PeerId, M),
    point: ConnectedPoint,
    local: PeerId,
    keyring: Keyring,
) -> Result<(PeerId, M), NotAdmitted> {
    // The peer id is checked here, because a mismatch in the swarm's own check would abandon the dials of the peer's
    // other addresses too. Mismatches are common, because machines in different homes often have the same private
    // address.
    if let ConnectedPoint::Dialer { address, .. } = &point
        && split_peer(address).1.is_some_and(|expected| expected != peer)
    {
        return Err(NotAdmitted(AdmissionFailure::WrongPeer(peer)));
    }
    // In hole punching both sides dial, and `role_override` decides which acts as the dialler.
    let opens = matches!(point, ConnectedPoint::Dialer { role_override: Endpoint::Dialer, .. });
    let membership = keyring.current();
    let proof = async {
        if !opens {
            accept(&mut muxer, &keyring, &membership, local, peer).await
        } else if membership.is_excluded(&peer) {
            Err(AdmissionFailure::Refused(HandshakeError::Key))
        } else {
            open(&mut muxer, &keyring, &membership, local, peer).await
        }
    };
    match tokio::time::timeout(ADMISSION_TIMEOUT, proof).await {
        Ok(Ok(false)) => {
            keyring.record_proof(peer, &membership);
            Ok((peer, muxer))
        }
        Ok(Ok(true)) if keyring.departures.separates(&local, &peer) => Err(NotAdmitted(AdmissionFailure::Forgotten)),
        Ok(Ok(true)) => Err(NotAdmitted(AdmissionFailure::RotationsExchanged)),
        Ok(Err(failure)) => Err(NotAdmitted(failure)),
        Err(_) => Err(NotAdmitted(AdmissionFailure::Timeout)),
    }
}

/// Returns the older network keys that `peer` may prove in order to receive the current key, whichever side dials. A
/// locked-out machine also knows the older keys and can take any new identity, so only the members listed in a rotation
/// may use them.
fn older_keys_for<'a>(membership: &'a Membership, peer: &PeerId) -> &'a [AdmissionKey] {
    if membership.is_retained(peer) { membership.other_keys() } else { &[] }
}

/// Runs the dialler's side of the handshake. Like [`accept`], returns whether it ended in an exchange of key rotations.
async fn open<M: StreamMuxer<Substream: Unpin> + Unpin>(
    muxer: &mut M,
    keyring: &Keyring,
    membership: &Membership,
    local: PeerId,
    peer: PeerId,
) -> Result<bool, AdmissionFailure> {
    let mut stream = first_stream(muxer, M::poll_outbound_unpin).await?;
    let others = older_keys_for(membership, &peer);
    let older = keyring.next_key_index(&peer, others.len()).and_then(|index| others.get(index));
    let key = older.unwrap_or(membership.key()).clone();
    let parties = HandshakeParties { opener: local, acceptor: peer };
    let only_exchanges = older.is_some() || keyring.departures.separates(&local, &peer);
    let (opener, hello) = HandshakeOpener::start(key, parties, rand::random(), only_exchanges);
    let opened = run_with_muxer(muxer, async {
        stream.write_all(&hello).await?;
        stream.flush().await?;
        let mut answer = [0; ANSWER_BYTES];
        stream.read_exact(&mut answer).await?;
        let (proof, exchange) = opener.on_answer(&answer).map_err(AdmissionFailure::Refused)?;
        stream.write_all(&proof).await?;
        if exchange {
            keyring.exchange_at_admission(membership, &peer, &mut stream).await?;
        }
        // The proof is flushed with the connection's next write, followed by the end of the stream.
        stream.close().await?;
        Ok(exchange)
    })
    .await;
    match opened {
        Err(AdmissionFailure::Closed) => keyring.record_rejection(peer, others.len()),
        _ => drop(lock(&keyring.rejections).remove(&peer)),
    }
    opened
}

async fn accept<M: StreamMuxer<Substream: Unpin> + Unpin>(
    muxer: &mut M,
    keyring: &Keyring,
    membership: &Membership,
    local: PeerId,
    peer: PeerId,
) -> Result<bool, AdmissionFailure> {
    let mut stream = first_stream(muxer, M::poll_inbound_unpin).await?;
    let parties = HandshakeParties { opener: peer, acceptor: local };
    run_with_muxer(muxer, async {
        let mut hello = [0; HELLO_BYTES];
        stream.read_exact(&mut hello).await?;
        // A locked-out peer is not admitted even if it has obtained the current join code. It is sent the rotations,
        // from which it learns that it is locked out.
        let is_refused = membership.is_excluded(&peer) || keyring.departures.separates(&local, &peer);
        let mut answered = HandshakeAcceptor::on_hello(membership.key(), &parties, &hello, rand::random(), is_refused);
        if let Err(refused) = answered {
            let mut others = older_keys_for(membership, &peer).iter();
            let older =
                others.find_map(|key| HandshakeAcceptor::on_hello(key, &parties, &hello, rand::random(), true).ok());
            answered = older.ok_or(refused);
        }
        let (acceptor, answer) = answered.map_err(AdmissionFailure::Refused)?;
        stream.write_all(&answer).await?;
        stream.flush().await?;
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await?;
        let exchange = acceptor.on_proof(&proof).map_err(AdmissionFailure::Refused)?;
        if exchange {
            keyring.exchange_at_admission(membership, &peer, &mut stream).await?;
        }
        Ok(exchange)
    })
    .await
}

/// Waits for the stream that `poll_stream` opens or accepts, while polling the muxer.
async fn first_stream<M: StreamMuxer + Unpin>(
    muxer: &mut M,
    poll_stream: impl Fn(&mut M, &mut Context<'_>) -> Poll<Result<M::Substream, M::Error>>,
) -> Result<M::Substream, AdmissionFailure> {
    poll_fn(|context| match poll_stream(muxer, context) {
        Poll::Pending if has_ended(muxer, context) => Poll::Ready(Err(AdmissionFailure::Closed)),
        polled => polled.map_err(|_| AdmissionFailure::Closed),
    })
    .await
}

/// Runs `handshake` while polling the muxer, which otherwise makes no progress.
async fn run_with_muxer<M: StreamMuxer + Unpin>(
    muxer: &mut M,
    handshake: impl Future<Output = Result<bool, AdmissionFailure>>,
) -> Result<bool, AdmissionFailure> {
    let mut handshake = pin!(handshake);
    poll_fn(|context| match handshake.as_mut().poll(context) {
        // The data received before the close may complete the handshake.
        Poll::Pending if has_ended(muxer, context) => match handshake.as_mut().poll(context) {
            Poll::Pending => Poll::Ready(Err(AdmissionFailure::Closed)),
            result => result,
        },
        polled => polled,
    })
    .await
}

/// Polls the muxer, and returns whether the connection has ended.
fn has_ended<M: StreamMuxer + Unpin>(muxer: &mut M, context: &mut Context<'_>) -> bool {
    loop {
        match muxer.poll_unpin(context) {
            // An address change can be ignored at this stage.
            Poll::Ready(Ok(_)) => {}
            Poll::Ready(Err(_)) => return true,
            Poll::Pending => return false,
        }
    }
}

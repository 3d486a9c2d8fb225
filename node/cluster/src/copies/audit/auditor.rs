//! Implements the requesting side of an audit: finds chunks that a neighbour should store but lacks, and verifies the
//! chunks that it claims to store.

use std::{collections::BTreeMap, sync::Arc};

use p2p_node_store::StoreError;
use p2p_node_util::lock;
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    audit::{AuditChallenge, CommonRange, OVERFLOWED, PROOF_BYTES},
    placement,
    reconcile::{IdBound, IdRanges as _, Initiator, ReconcileLimits, ReconcileStep},
    replication::{AuditOutcome, EXTRA, KeyRange},
    wire::audit::{AuditFrame, MAX_MESSAGE_BYTES, MAX_PROOFS},
};

use super::{AuditSession, AuditState, ViewSnapshot};
use crate::{
    copies::references::{RowFilter, RowSet},
    sessions::{SessionError, unexpected_frame},
};

/// Chunks proved per audit. A peer that holds half of its claimed chunks passes only one audit in 256.
const PROOFS_PER_AUDIT: usize = 8;
/// Number of chunks outside a peer's own key ranges that it is asked about, to find the chunks that it stores in place
/// of a full peer.
const STAND_IN_SAMPLE: usize = 64;
/// Maximum number of other holders asked in turn to confirm a proof.
const MAX_WITNESSES: usize = 3;
/// Minimum number of "absent" answers, for chunks that the peer has just claimed, that count as a lie. They must also
/// exceed half of the sample. A disk that fails this often is no more reliable than a dishonest peer.
const ABSENT_THRESHOLD: usize = 3;

/// The error used when this node has no peer view yet, or has lost the chunk being audited.
const NOT_READY: SessionError = SessionError::NotReady("this node is not ready for an audit");

type PossessionProof = [u8; PROOF_BYTES];

/// Result of reconciling the two chunk sets: the keys that the peer lacks, and the number of missing chunks that it
/// reports itself. `None` if the two sides have different catalogues or ranges.
type SetDifference = Option<(Vec<Key>, u32)>;

/// Opens a session and audits `peer`.
pub(super) async fn compare(shared: &Arc<AuditState>, peer: PeerId) -> Result<AuditOutcome, SessionError> {
    let view = shared.view().ok_or(NOT_READY)?;
    let common = Arc::new(view.common_range(&shared.network.local(), &peer));
    let mut session = shared.open(peer).await?;
    let mut outcome = audit(shared, peer, &view, &common, &mut session).await?;
    let has_stand_ins = !view.full.is_empty() || view.may_spread;
    if has_stand_ins && matches!(outcome, AuditOutcome::Equal | AuditOutcome::Lacks { .. }) {
        let lied = audit_stand_in(shared, peer, &view, &mut session).await?;
        if !lied.is_empty() {
            outcome = AuditOutcome::Lied(lied);
        }
    }
    session.close().await;
    Ok(outcome)
}

/// Opens a session and only compares the chunk sets.
pub(super) async fn lacking(shared: &Arc<AuditState>, peer: PeerId) -> Result<SetDifference, SessionError> {
    let common = Arc::new(shared.view().ok_or(NOT_READY)?.common_range(&shared.network.local(), &peer));
    let mut session = shared.open(peer).await?;
    let difference = find_missing(shared, &common, &mut session).await?;
    session.close().await;
    Ok(difference)
}

/// Requests the peer's own count of missing chunks. The request carries a range fingerprint that never matches, so
/// nothing is compared.
pub(super) async fn missing_count(shared: &Arc<AuditState>, peer: PeerId) -> Result<u32, SessionError> {
    let mut session = shared.open(peer).await?;
    let skip_all = bytes::Bytes::from_static(&[0xff, 0]);
    let request = AuditFrame::Compare { catalogue: OVERFLOWED, range: OVERFLOWED, message: skip_all };
    let AuditFrame::Compared { missing, .. } = session.request(&request).await? else { return Err(unexpected_frame()) };
    session.close().await;
    Ok(missing)
}

async fn audit(
    shared: &Arc<AuditState>,
    peer: PeerId,
    view: &ViewSnapshot,
    common: &Arc<CommonRange>,
    session: &mut AuditSession,
) -> Result<AuditOutcome, SessionError> {
    let Some((keys, missing)) = find_missing(shared, common, session).await? else {
        return Ok(AuditOutcome::Incomparable);
    };
    if !keys.is_empty() {
        return Ok(AuditOutcome::Lacks { keys, filling: missing > 0 });
    }
    let picked = sample_chunks(shared, common).await?;
    if picked.is_empty() {
        return Ok(AuditOutcome::Equal);
    }
    let (mut lied, absent) = verify_sample(shared, peer, view, session, &picked).await?;
    if absent.len() >= ABSENT_THRESHOLD && absent.len() * 2 > picked.len() {
        lied.extend(absent);
    } else if !absent.is_empty() {
        match find_missing(shared, common, session).await? {
            // The peer may have deleted the chunk legitimately.
            None if lied.is_empty() => return Ok(AuditOutcome::Incomparable),
            Some((keys, missing)) => {
                let still_referenced = shared.query_range(common, RowFilter::Published, {
                    let claimed: Vec<Key> = absent.into_iter().filter(|key| !keys.contains(key)).collect();
                    move |set| claimed.into_iter().filter(|key| set.contains(key)).collect::<Vec<_>>()
                });
                lied.extend(still_referenced.await?);
                if lied.is_empty() && !keys.is_empty() {
                    return Ok(AuditOutcome::Lacks { keys, filling: missing > 0 });
                }
            }
            None => {}
        }
    }
    Ok(if lied.is_empty() { AuditOutcome::Equal } else { AuditOutcome::Lied(lied) })
}

/// Audits a sample of the chunks that `peer` claims to store in place of full peers or as their extra holder, and
/// returns the keys that it cannot prove.
///
/// No key range defines which of these chunks it should store, because that depends on what the full peers already
/// have. Chunks that the peer admits to lacking are detected by the replica count instead.
async fn audit_stand_in(
    shared: &Arc<AuditState>,
    peer: PeerId,
    view: &ViewSnapshot,
    session: &mut AuditSession,
) -> Result<Vec<Key>, SessionError> {
    let references = shared.deps.references.clone();
    let from = Key(rand::random());
    let read = move || {
        let mut page = references.rows(&KeyRange { from, ..KeyRange::ALL })?;
        // The sample wraps around the end of the keyspace. Otherwise the lowest keys would almost never be sampled.
        if page.rest.is_none() {
            page.rows.extend(references.rows(&KeyRange::ALL)?.rows.into_iter().filter(|of| of.key < from));
        }
        Ok::<_, StoreError>(page.rows)
    };
    let rows = shared.deps.blocking.run(read).await.map_err(|_| StoreError::Closed)??;
    let rank = view.rank_of(&peer);
    let beyond = rows.iter().filter(|of| (1..=rank.nearer(&of.key)).contains(&of.row.copies().into()));
    let mut claimed = claimed_by(shared, peer, beyond.take(STAND_IN_SAMPLE).map(|of| of.row.entry).collect()).await;
    claimed.truncate(PROOFS_PER_AUDIT);
    let (mut lied, absent) = verify_sample(shared, peer, view, session, &claimed).await?;
    // The absent chunks are queried again. An honest peer may have evicted them or found them damaged in the meantime,
    // and then no longer claims them.
    claimed.retain(|entry| absent.contains(&entry.key()));
    let repeated = claimed_by(shared, peer, claimed).await;
    if repeated.len() >= ABSENT_THRESHOLD {
        lied.extend(repeated.iter().map(ChunkRef::key));
    }
    Ok(lied)
}

async fn claimed_by(shared: &AuditState, peer: PeerId, entries: Vec<ChunkRef>) -> Vec<ChunkRef> {
    if entries.is_empty() {
        return entries;
    }
    let held = shared.deps.transfer.holdings(peer, entries.iter().map(|entry| entry.cid.hash).collect()).await;
    entries
        .into_iter()
        .zip(held.unwrap_or_default())
        .filter(|(_, held)| held.is_some())
        .map(|(entry, _)| entry)
        .collect()
}

/// Finds the chunks of the common range that the peer lacks, by set reconciliation.
async fn find_missing(
    shared: &Arc<AuditState>,
    common: &Arc<CommonRange>,
    session: &mut AuditSession,
) -> Result<SetDifference, SessionError> {
    let range = common.fingerprint();
    let limits = ReconcileLimits { message_bytes: MAX_MESSAGE_BYTES, ..ReconcileLimits::default() };
    let begin = move |set: &RowSet<'_>| {
        let mut initiator = Initiator::new(limits);
        let message = initiator.initiate(set);
        (initiator, message)
    };
    let (mut initiator, mut message) = shared.query_range(common, RowFilter::Published, begin).await?;
    loop {
        let catalogue = shared.catalogue_fingerprint();
        let answer = session.request(&AuditFrame::Compare { catalogue, range, message: message.into() }).await?;
        lock(&shared.stats).compared_bytes += session.take_bytes();
        let AuditFrame::Compared { missing, message: response } = answer else { return Err(unexpected_frame()) };
        let Some(response) = response else { return Ok(None) };
        let handle = move |set: &RowSet<'_>| {
            let step = initiator.handle(set, &response);
            (initiator, step)
        };
        let (advanced, step) = shared.query_range(common, RowFilter::Published, handle).await?;
        initiator = advanced;
        match step? {
            ReconcileStep::Send(next) => message = next,
            ReconcileStep::Done => {
                let lacking = initiator.have().to_vec();
                // Chunks that became unreferenced during the session are ignored.
                let still_referenced = move |set: &RowSet<'_>| -> Vec<Key> {
                    lacking.into_iter().map(Key).filter(|key| set.contains(key)).collect()
                };
                let keys = shared.query_range(common, RowFilter::Published, still_referenced).await?;
                return Ok(Some((keys, missing)));
            }
        }
    }
}

/// Picks up to `PROOFS_PER_AUDIT` distinct random chunks of the range.
async fn sample_chunks(shared: &Arc<AuditState>, common: &Arc<CommonRange>) -> Result<Vec<ChunkRef>, SessionError> {
    let pick = |set: &RowSet<'_>| {
        let count = set.count(&(IdBound::START..IdBound::End));
        let mut indices: Vec<usize> = (0..PROOFS_PER_AUDIT.min(count)).map(|_| rand::random_range(0..count)).collect();
        indices.sort_unstable();
        indices.dedup();
        indices.into_iter().filter_map(|index| set.pick(index)).collect()
    };
    shared.query_range(common, RowFilter::Published, pick).await
}

/// Requests proofs of `picked`. Returns the keys with a wrong proof and the keys that the peer reports absent.
async fn verify_sample(
    shared: &Arc<AuditState>,
    peer: PeerId,
    view: &ViewSnapshot,
    session: &mut AuditSession,
    picked: &[ChunkRef],
) -> Result<(Vec<Key>, Vec<Key>), SessionError> {
    let challenge = AuditChallenge { nonce: rand::random(), auditor: shared.network.local() };
    let hashes: Vec<Multihash> = picked.iter().map(|entry| entry.cid.hash).collect();
    let mut proofs: Vec<Option<PossessionProof>> = Vec::with_capacity(hashes.len());
    while proofs.len() < hashes.len() {
        proofs.extend(request_proofs(shared, session, challenge, &hashes[proofs.len()..]).await?);
    }
    let (mut lied, mut absent, mut unverified) = (Vec::new(), Vec::new(), Vec::new());
    for (entry, proof) in picked.iter().zip(proofs) {
        let Some(proof) = proof else {
            absent.push(entry.key());
            continue;
        };
        match shared.local_proof(challenge, &entry.cid.hash).await? {
            Some(own) if own == proof => {}
            Some(_) => lied.push(entry.key()),
            None => unverified.push((*entry, proof)),
        }
    }
    lied.extend(verify_with_witnesses(shared, peer, view, challenge, unverified).await);
    Ok((lied, absent))
}

/// Verifies proofs for chunks that are not stored locally, and returns the keys whose proof is wrong.
///
/// Another holder (a witness) receives the same challenge. If the two proofs differ, the chunk is fetched to decide. A
/// proof that no witness can check is accepted.
async fn verify_with_witnesses(
    shared: &Arc<AuditState>,
    peer: PeerId,
    view: &ViewSnapshot,
    challenge: AuditChallenge,
    mut unverified: Vec<(ChunkRef, PossessionProof)>,
) -> Vec<Key> {
    let mut lied = Vec::new();
    let local = shared.network.local();
    for round in 0..MAX_WITNESSES {
        let mut asked: BTreeMap<PeerId, Vec<(ChunkRef, PossessionProof)>> = BTreeMap::new();
        for (entry, proof) in std::mem::take(&mut unverified) {
            let limit = usize::from(view.max_copies) + EXTRA;
            let near = placement::sources(&view.ranking, &entry.key(), limit, |other| view.full.contains(other));
            let witness = near.into_iter().filter(|other| *other != peer && *other != local).nth(round);
            if let Some(witness) = witness {
                asked.entry(witness).or_default().push((entry, proof));
            }
        }
        for (witness, claims) in asked {
            let hashes: Vec<Multihash> = claims.iter().map(|(entry, _)| entry.cid.hash).collect();
            let answers = async {
                let mut session = shared.open(witness).await?;
                let answers = request_proofs(shared, &mut session, challenge, &hashes).await?;
                session.close().await;
                Ok(answers)
            };
            let answers = shared.finish_session(witness, answers.await).await.unwrap_or_default();
            // After a partial answer, the remaining chunks are left to the next witness.
            let answers = answers.into_iter().chain(std::iter::repeat(None));
            for ((entry, proof), other) in claims.into_iter().zip(answers) {
                match other {
                    Some(other) if other == proof => {}
                    Some(_) => match shared.deps.transfer.fetch(witness, entry.cid).await {
                        Ok(Some(chunk)) if challenge.proof(chunk.bytes()) == proof => {}
                        Ok(Some(_)) => lied.push(entry.key()),
                        Ok(None) | Err(_) => unverified.push((entry, proof)),
                    },
                    None => unverified.push((entry, proof)),
                }
            }
        }
    }
    lied
}

/// Requests proofs of `hashes`. The peer answers for a non-empty prefix.
async fn request_proofs(
    shared: &AuditState,
    session: &mut AuditSession,
    challenge: AuditChallenge,
    hashes: &[Multihash],
) -> Result<Vec<Option<PossessionProof>>, SessionError> {
    let hashes = &hashes[..hashes.len().min(MAX_PROOFS)];
    let question = AuditFrame::Prove { nonce: challenge.nonce, hashes: hashes.to_vec() };
    let AuditFrame::Proofs(proofs) = session.request(&question).await? else { return Err(unexpected_frame()) };
    lock(&shared.stats).proved_bytes += session.take_bytes();
    if proofs.len() > hashes.len() {
        return Err(SessionError::Hostile("it sent more proofs than were requested".to_owned()));
    }
    Ok(proofs)
}

/// Verifies the peer's proofs against the local copies, with a fresh nonce for each request.
pub(super) async fn prove(
    shared: &Arc<AuditState>,
    peer: PeerId,
    entries: &[ChunkRef],
) -> Result<Vec<bool>, SessionError> {
    let mut session = shared.open(peer).await?;
    let hashes: Vec<Multihash> = entries.iter().map(|entry| entry.cid.hash).collect();
    let mut proved = Vec::with_capacity(hashes.len());
    while proved.len() < hashes.len() {
        let challenge = AuditChallenge { nonce: rand::random(), auditor: shared.network.local() };
        let rest = &hashes[proved.len()..];
        let proofs = request_proofs(shared, &mut session, challenge, rest).await?;
        for (hash, proof) in rest.iter().zip(proofs) {
            proved.push(match proof {
                Some(proof) => proof == shared.local_proof(challenge, hash).await?.ok_or(NOT_READY)?,
                None => false,
            });
        }
    }
    session.close().await;
    Ok(proved)
}

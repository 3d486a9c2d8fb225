//! Implements both sides of one catalogue sync session (`protocol/SPEC.md`, "Catalogue sync").

use std::{sync::Mutex, time::Duration, vec::IntoIter};

use bytes::Bytes;
use futures::future::try_join_all;
use libp2p::PeerId;
use p2p_node_net::Stream;
use p2p_node_util::{blocking::BlockingPool, lock, runner::now};
use p2p_protocol::{
    catalogue::{InvalidPublication, MergeOutcome, SignedPublication},
    member_list::SignedMembershipNote,
    reconcile::{IdSet, Initiator, ItemId, ReconcileLimits, ReconcileStep, respond},
    token_bucket::TokenBucket,
    wire::{
        fresh_read::{FreshRequest, FreshResponse, NameQuery},
        session::SessionFrameError,
        sync::{CatalogueSyncFrame, MAX_PAYLOAD_BYTES, MAX_WANT_IDS, try_pack},
    },
};

use super::{CatalogueSyncService, fresh::MemberQuestion, refused::RefusalCache};
use crate::{
    names::catalogue::ledger::Ledger,
    sessions,
    sessions::{SessionError, SessionResponder, serve, unexpected_frame},
};

/// Timeout for sending or receiving one frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum frames per served session: twice the number needed to pull a million entries.
const MAX_FRAMES: usize = 16_384;
/// Signatures verified per blocking task (about 3 ms). One frame fills a few tasks.
const VERIFY_BATCH: usize = 64;
/// A peer's burst budget in frames, enough to transfer about 300,000 entries. A new session costs [`OPENING_COST`]
/// frames.
const BUDGET: u32 = 1600;
/// Refill rate of the budget in frames per second. It allows a million entries per minute, which uses a quarter of a
/// core.
const BUDGET_PER_SECOND: u32 = 150;
/// Cost of opening a session, in frames. Confirming a publication takes two more frames, so a peer can sustain 37
/// confirmations per second.
const OPENING_COST: u32 = 2;
/// A peer's new sessions are refused once its budget is overdrawn by this much refill time. A peer that waits for each
/// response never reaches this limit.
const MAX_DEBT: Duration = Duration::from_secs(2);

/// The result of one session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct CatalogueSyncSummary {
    /// Publications that were new here.
    pub(super) pulled: usize,
    /// Pushed publications that the peer has on disk.
    pub(super) pushed: usize,
    /// Whether the session reconciled the catalogues, rather than only querying or pushing.
    pub(super) compared: bool,
    /// Whether the peer opened the session and its first reconciliation message showed that both catalogues were
    /// already equal.
    pub(super) was_equal: bool,
    /// Whether conflicting publications were returned to the peer, which will republish them.
    pub(super) returned: bool,
    /// The peer listed publications that it then did not send.
    pub(super) withheld: bool,
    /// Whether the peer accepted nothing from a push that included content, as happens when its disk is full.
    pub(super) was_refused: bool,
}

impl CatalogueSyncSummary {
    /// Combines this summary with that of the session it repeated.
    pub(super) fn combine(self, before: Self) -> Self {
        let (pulled, pushed) = (self.pulled + before.pulled, self.pushed + before.pushed);
        Self { pulled, pushed, returned: self.returned || before.returned, ..self }
    }
}

type CatalogueSyncRequester = sessions::SessionRequester<CatalogueSyncFrame>;

/// Runs the opener's side: finds the difference, pulls, then pushes. Publications pulled before a failure are kept.
///
/// The difference in each response is transferred before the next is requested, which bounds memory and limits the work
/// lost to a broken session. Publications that either side recently `refused` are skipped.
pub(super) async fn catalogue_sync(
    service: &CatalogueSyncService,
    peer: PeerId,
    refused: &RefusalCache,
    stream: Stream,
) -> Result<CatalogueSyncSummary, SessionError> {
    let (ledger, blocking) = (&*service.ledger, &service.blocking);
    let mut summary = CatalogueSyncSummary { compared: true, ..CatalogueSyncSummary::default() };
    let held_back = ledger.holds_back();
    let requester = CatalogueSyncRequester::new(stream, FRAME_TIMEOUT);
    let mut sync = OutboundSync { ledger, blocking, peer, refused, requester };
    sync.reconcile(&mut summary).await?;
    if held_back {
        // The peer considers itself up to date when the session ends, so the held-back publications are released and
        // sent within this session.
        ledger.release_held_back().await;
        sync.reconcile(&mut summary).await?;
    }
    sync.return_conflicts(&mut summary).await?;
    sync.requester.close().await;
    Ok(summary)
}

/// The opener's side of one session.
struct OutboundSync<'a> {
    ledger: &'a Ledger,
    blocking: &'a BlockingPool,
    peer: PeerId,
    refused: &'a RefusalCache,
    requester: CatalogueSyncRequester,
}

impl OutboundSync<'_> {
    /// Runs one reconciliation and transfers the difference.
    async fn reconcile(&mut self, summary: &mut CatalogueSyncSummary) -> Result<(), SessionError> {
        let ledger = self.ledger;
        let mut initiator = Initiator::new(ReconcileLimits::default());
        let mut message = initiator.initiate(ledger.map().ids());
        let mut wants_notes = ledger.shares_names();
        loop {
            let answer = self.requester.request(&CatalogueSyncFrame::Reconcile(message.into())).await?;
            let CatalogueSyncFrame::Difference(response) = answer else { return Err(unexpected_frame()) };
            let step = initiator.handle(ledger.map().ids(), &response)?;
            // Membership notes are synced first, because a removal on behalf of a departed machine is refused until its
            // note has arrived.
            if std::mem::take(&mut wants_notes) {
                self.reconcile_notes(summary).await?;
            }
            let (mut need, mut have) = initiator.take_found();
            ledger.deferred.record_holder(self.peer, &need);
            self.refused.remove_refused(&ledger.local(), &mut need);
            self.refused.remove_refused(&self.peer, &mut have);
            self.pull(need, summary).await?;
            self.push(&have, summary).await?;
            match step {
                ReconcileStep::Send(next) => message = next,
                ReconcileStep::Done => return Ok(()),
            }
        }
    }

    /// Reconciles the two peers' sets of membership notes.
    async fn reconcile_notes(&mut self, summary: &mut CatalogueSyncSummary) -> Result<(), SessionError> {
        let own: IdSet = self.ledger.note_ids();
        let mut initiator = Initiator::new(ReconcileLimits::default());
        let mut step = ReconcileStep::Send(initiator.initiate(&own));
        // Notes use a separate summary, because a note that was replaced meanwhile must not mark the session as
        // withheld or refused.
        let mut moved = CatalogueSyncSummary::default();
        while let ReconcileStep::Send(message) = step {
            let answer = self.requester.request(&CatalogueSyncFrame::ReconcileNotes(message.into())).await?;
            let CatalogueSyncFrame::Difference(response) = answer else { return Err(unexpected_frame()) };
            step = initiator.handle(&own, &response)?;
            let (need, have) = initiator.take_found();
            self.pull(need, &mut moved).await?;
            self.push(&have, &mut moved).await?;
        }
        summary.pulled += moved.pulled;
        Ok(())
    }

    /// Requests each id in `need` that is still missing, once. The next request is already in flight while a response
    /// is verified.
    async fn pull(&mut self, need: Vec<ItemId>, summary: &mut CatalogueSyncSummary) -> Result<(), SessionError> {
        let mut need = need.into_iter();
        let mut asked = Vec::new();
        self.request_more(&mut need, &mut asked).await?;
        while !asked.is_empty() {
            let CatalogueSyncFrame::Entries { answered, entries } = self.requester.receive().await? else {
                return Err(unexpected_frame());
            };
            let answered = usize::from(answered);
            if answered == 0 || answered > asked.len() {
                return Err(SessionError::Hostile("it answered none of the requested ids, or too many".to_owned()));
            }
            summary.withheld |= entries.len() < answered;
            let rest = asked.split_off(answered);
            let answered = std::mem::replace(&mut asked, rest);
            self.request_more(&mut need, &mut asked).await?;
            let received = verify_and_merge(self.ledger, self.blocking, entries, Some(&answered)).await?;
            self.refused.record(&self.ledger.local(), received.refused);
            summary.pulled += received.new;
        }
        Ok(())
    }

    /// Fills `asked` up to one frame with ids from `need` that are still missing, and requests it unless it is empty.
    async fn request_more(&mut self, need: &mut IntoIter<ItemId>, asked: &mut Vec<ItemId>) -> Result<(), SessionError> {
        fill_request(self.ledger, need, asked);
        if asked.is_empty() { Ok(()) } else { self.requester.send(&CatalogueSyncFrame::Want(asked.clone())).await }
    }

    /// Pushes the publications in `have` that are still retained.
    async fn push(&mut self, have: &[ItemId], summary: &mut CatalogueSyncSummary) -> Result<(), SessionError> {
        let (ledger, peer) = (self.ledger, self.peer);
        let mut have = have.iter().peekable();
        while have.peek().is_some() {
            let entries = pack_publications(ledger, &mut have);
            if entries.is_empty() {
                break;
            }
            let pushed: Vec<ItemId> = entries.iter().map(|entry| *blake3::hash(entry).as_bytes()).collect();
            let has_content = entries.iter().any(|entry| {
                SignedPublication::decode_trusted(entry).is_ok_and(|signed| !signed.publication().removed)
            });
            let count = push_entries(&mut self.requester, entries).await?;
            summary.was_refused |= has_content && count == 0;
            summary.pushed += count;
            // The peer does not say which publications it refused, so all are recorded as refused. That is harmless for
            // the accepted ones, which no longer appear in the difference.
            if count < pushed.len() {
                self.refused.record(&peer, pushed);
            }
        }
        Ok(())
    }

    /// Returns to the peer its own publications whose version number it used twice.
    async fn return_conflicts(&mut self, summary: &mut CatalogueSyncSummary) -> Result<(), SessionError> {
        let mut conflicts = self.ledger.conflicts_of(&self.peer).into_iter().peekable();
        while conflicts.peek().is_some() {
            let mut packed = 0;
            let entries: Vec<_> =
                std::iter::from_fn(|| conflicts.next_if(|next| try_pack(&mut packed, next.len()))).collect();
            push_entries(&mut self.requester, entries.clone()).await?;
            self.ledger.forget_conflicts(&self.peer, &entries).await;
            summary.returned = true;
        }
        Ok(())
    }
}

/// Pushes one frame of publications, and returns how many of them the peer has on disk.
async fn push_entries(requester: &mut CatalogueSyncRequester, entries: Vec<Bytes>) -> Result<usize, SessionError> {
    match requester.request(&CatalogueSyncFrame::Push(entries)).await? {
        CatalogueSyncFrame::Taken(count) => Ok(count.into()),
        _ => Err(unexpected_frame()),
    }
}

/// Sends a fresh-read request. A digest replaces the member list, and the full list is sent
/// only if the peer's digest differs.
async fn ask(requester: &mut CatalogueSyncRequester, question: MemberQuestion) -> Result<FreshResponse, SessionError> {
    let MemberQuestion { request, digest, agreed } = question;
    if let Some(digest) = digest {
        let brief = FreshRequest { stores: request.stores, members: Vec::new(), name: request.name.clone() };
        match requester.request(&CatalogueSyncFrame::AskBriefly(digest, brief)).await? {
            CatalogueSyncFrame::Told(response) => return Ok(FreshResponse { members: agreed, ..response }),
            CatalogueSyncFrame::MembersDiffer => {}
            _ => return Err(unexpected_frame()),
        }
    }
    match requester.request(&CatalogueSyncFrame::Ask(request)).await? {
        CatalogueSyncFrame::Told(response) => Ok(response),
        _ => Err(unexpected_frame()),
    }
}

/// Pushes one publication, and then asks for the peer's members if `asks` is set. Returns whether the peer has the
/// publication on disk, and its response to the question.
pub(super) async fn push_one(
    service: &CatalogueSyncService,
    peer: PeerId,
    signed_bytes: Bytes,
    asks: bool,
) -> Result<(bool, Option<FreshResponse>), SessionError> {
    let stream = service.network.open_stream(peer, &service.protocol).await?;
    let question = asks.then(|| service.member_store.build_request(None));
    let mut requester = CatalogueSyncRequester::new(stream, FRAME_TIMEOUT);
    let count = push_entries(&mut requester, vec![signed_bytes]).await?;
    let mut answer = None;
    if count > 0
        && let Some(question) = question
    {
        answer = Some(ask(&mut requester, question).await?);
    }
    requester.close().await;
    Ok((count > 0, answer))
}

/// Queries a peer and merges the publications in its response.
pub(super) async fn query(
    service: &CatalogueSyncService,
    peer: PeerId,
    name: Option<NameQuery>,
) -> Result<FreshResponse, SessionError> {
    let CatalogueSyncService { ledger, blocking, .. } = service;
    let stream = service.network.open_stream(peer, &service.protocol).await?;
    let question = service.member_store.build_request(name);
    let mut requester = CatalogueSyncRequester::new(stream, FRAME_TIMEOUT);
    let mut response = ask(&mut requester, question).await?;
    verify_and_merge(ledger, blocking, std::mem::take(&mut response.entries), None).await?;
    requester.close().await;
    Ok(response)
}

/// Runs the acceptor's side until the opener closes the stream. The summary counts received pushes as pulled.
pub(super) async fn serve_session(
    service: &CatalogueSyncService,
    peer: PeerId,
    stream: Stream,
    budget: &CatalogueSyncBudget,
) -> Result<CatalogueSyncSummary, SessionError> {
    let CatalogueSyncService { ledger, member_store, blocking, .. } = service;
    let mut summary = CatalogueSyncSummary::default();
    let mut responder = SessionResponder::new(stream, FRAME_TIMEOUT, MAX_FRAMES);
    while let Some(asked) = responder.next().await? {
        // At most one task waits for the budget per session of the peer.
        let owed = lock(&budget.0).take(now(), 1);
        serve::wait_for_tokens(owed).await;
        let answer = match asked {
            Ok(CatalogueSyncFrame::Reconcile(message)) => {
                summary.compared = true;
                summary.was_equal = Initiator::new(ReconcileLimits::default()).initiate(ledger.map().ids()) == message;
                let response = respond(ledger.map().ids(), &message, MAX_PAYLOAD_BYTES)?;
                CatalogueSyncFrame::Difference(response.into())
            }
            Ok(CatalogueSyncFrame::ReconcileNotes(message)) => {
                CatalogueSyncFrame::Difference(respond(&ledger.note_ids(), &message, MAX_PAYLOAD_BYTES)?.into())
            }
            Ok(CatalogueSyncFrame::AskBriefly(digest, request)) => {
                let response = member_store.handle_brief_request(peer, digest, request).await?;
                response.map_or(CatalogueSyncFrame::MembersDiffer, CatalogueSyncFrame::Told)
            }
            Ok(CatalogueSyncFrame::Want(ids)) => {
                let mut ids = ids.iter().peekable();
                let asked = ids.len();
                let entries = pack_publications(ledger, &mut ids);
                // The count is at most `MAX_WANT_IDS`, so the cast is lossless.
                CatalogueSyncFrame::Entries { answered: (asked - ids.len()) as u16, entries }
            }
            Ok(CatalogueSyncFrame::Push(entries)) => {
                let ReceivedPublications { new, retained, .. } =
                    verify_and_merge(ledger, blocking, entries, None).await?;
                summary.pulled += new;
                // The response counts publications on disk, so a failed flush acknowledges none.
                let kept = ledger.flushed().await.map_or(0, |()| retained);
                CatalogueSyncFrame::Taken(u16::try_from(kept).unwrap_or(u16::MAX))
            }
            Ok(CatalogueSyncFrame::Ask(ask)) => {
                CatalogueSyncFrame::Told(member_store.handle_request(peer, &ask).await?)
            }
            Err(SessionFrameError::Unsupported(_)) => CatalogueSyncFrame::Unsupported,
            Ok(_) => return Err(unexpected_frame()),
            Err(error) => return Err(error.into()),
        };
        responder.respond(&answer).await?;
    }
    Ok(summary)
}

/// Fills `asked` up to one frame with ids from `need` that are still missing.
fn fill_request(ledger: &Ledger, need: &mut impl Iterator<Item = ItemId>, asked: &mut Vec<ItemId>) {
    let map = ledger.map();
    let capacity = MAX_WANT_IDS.saturating_sub(asked.len());
    asked.extend(need.filter(|id| !map.ids().contains(id)).take(capacity));
}

/// Returns as many publications as fit in one frame, consuming their ids and skipping dropped or held-back
/// publications.
fn pack_publications<'a>(
    ledger: &Ledger,
    ids: &mut std::iter::Peekable<impl Iterator<Item = &'a ItemId>>,
) -> Vec<Bytes> {
    let mut packed = 0;
    let mut entries = Vec::new();
    while let Some(id) = ids.peek() {
        let key = ledger.map().key_of(id);
        if key.is_some_and(|key| ledger.is_held_back(&key)) {
            ids.next();
            continue;
        }
        if let Some(bytes) = ledger.signed_bytes(id).or_else(|| ledger.note_bytes(id)) {
            if !try_pack(&mut packed, bytes.len()) {
                break;
            }
            entries.push(bytes);
        }
        ids.next();
    }
    entries
}

/// The result of merging received publications.
#[derive(Default)]
struct ReceivedPublications {
    /// Number of new publications.
    new: usize,
    /// Number of publications that are now retained, new or not.
    retained: usize,
    /// Publications that exceed the limits or have a newer format.
    refused: Vec<ItemId>,
}

/// Verifies and merges publications, skipping newer formats without penalty. If `wanted` is given, all must be among
/// these ids, in the same order.
async fn verify_and_merge(
    ledger: &Ledger,
    blocking: &BlockingPool,
    entries: Vec<Bytes>,
    wanted: Option<&[ItemId]>,
) -> Result<ReceivedPublications, SessionError> {
    let mut received = ReceivedPublications::default();
    let mut wanted = wanted.map(<[ItemId]>::iter);
    let mut new = Vec::new();
    for entry in entries {
        if ledger.contains(&entry) {
            received.retained += 1;
            continue;
        }
        if let Some(wanted) = &mut wanted {
            let id = blake3::hash(&entry);
            if !wanted.any(|other| id == *other) {
                return Err(SessionError::Hostile("it sent a publication that was not requested".to_owned()));
            }
        }
        if SignedMembershipNote::is_note(&entry) {
            let is_new = ledger.receive_note(&entry).await;
            received.new += usize::from(is_new == Some(true));
            received.retained += usize::from(is_new.is_some());
            continue;
        }
        new.push(entry);
    }
    let ids: Vec<ItemId> = new.iter().map(|entry| *blake3::hash(entry).as_bytes()).collect();
    for (id, checked) in ids.into_iter().zip(verify_signatures(ledger.network_name(), blocking, new).await?) {
        let signed = match checked {
            Ok(signed) => signed,
            Err(error) if error.is_unknown() => {
                tracing::debug!(%error, "skipped a publication in a newer format");
                received.refused.push(id);
                continue;
            }
            Err(error) => return Err(SessionError::Hostile(error.to_string())),
        };
        match ledger.receive(signed).await {
            MergeOutcome::Accepted { .. } => {
                received.new += 1;
                received.retained += 1;
            }
            MergeOutcome::Duplicate => received.retained += 1,
            MergeOutcome::Refused => received.refused.push(id),
            MergeOutcome::Obsolete => {}
        }
    }
    Ok(received)
}

/// Verifies signatures on several threads, preserving order. Batch verification is faster, but can accept a signature
/// that single verification rejects (the equation holds only up to the cofactor), so nodes would disagree.
async fn verify_signatures(
    network_name: &str,
    blocking: &BlockingPool,
    entries: Vec<Bytes>,
) -> Result<Vec<PublicationResult>, SessionError> {
    let parts = entries.chunks(VERIFY_BATCH).map(|part| {
        let (part, network_name) = (part.to_vec(), network_name.to_owned());
        blocking.run(move || {
            part.iter().map(|entry| SignedPublication::decode(&network_name, entry)).collect::<Vec<PublicationResult>>()
        })
    });
    let checked = try_join_all(parts).await.map_err(|_| SessionError::NotReady("the signatures were not checked"))?;
    Ok(checked.into_iter().flatten().collect())
}

type PublicationResult = Result<SignedPublication, InvalidPublication>;

/// One peer's request budget.
#[derive(Debug)]
pub(super) struct CatalogueSyncBudget(Mutex<TokenBucket>);

impl Default for CatalogueSyncBudget {
    fn default() -> Self {
        Self(Mutex::new(TokenBucket::new(now(), BUDGET, BUDGET_PER_SECOND)))
    }
}

impl serve::SessionBudget for CatalogueSyncBudget {
    fn try_open(&self) -> bool {
        // The session's first frame waits until this cost is paid.
        lock(&self.0).take(now(), OPENING_COST) < MAX_DEBT
    }

    fn is_full(&self) -> bool {
        lock(&self.0).is_full(now())
    }
}

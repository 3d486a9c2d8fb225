//! Entry points for fuzzing every decoder of untrusted bytes. Tests also use them to replay the fuzzing corpora.
//!
//! Each entry point accepts arbitrary bytes and panics only if an invariant is violated, for example that accepted
//! input round-trips, that a file walk has no gaps, or that a session makes progress.

mod compression;
mod prefix_tree;
mod two_way;

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use libp2p_identity::Keypair;

pub use self::{compression::compression, prefix_tree::prefix_tree, two_way::two_way};
use crate::{
    Chunk, Cid, Codec, HashCode, Key, MAX_CHUNK_BYTES, Multihash,
    admission::{
        ANSWER_BYTES, EXCHANGE, HELLO_BYTES, HandshakeAcceptor, HandshakeOpener, HandshakeParties, JoinCode,
        Membership, NONCE_BYTES, Secret,
    },
    car,
    catalogue::{CatalogueMap, InvalidPublication, MergeOutcome, SignedPublication, decode_ignoring_signature},
    cid::MULTIHASH_BYTES,
    dag::{
        self, DagLink, DirectoryEntry, DirectoryWalker, FileBuilder, FileMetadata, FileStep, FileWalker,
        MAX_SHARD_REQUESTS, NameLookup, NameLookupState, check_leaf,
    },
    manifest::{
        ENTRY_BYTES, LEAF_BYTES, MAX_ENTRIES, ManifestLeaf, ManifestReader, ManifestRef, ManifestShape, ManifestStep,
        ManifestWalker, TreePosition, UnrequestedChunk,
    },
    reconcile::{IdSet, Initiator, MIN_MESSAGE_BYTES, ReconcileLimits, ReconcileStep, respond},
    wire::{announce, audit as auditing, frame, session, sync, transfer},
};

/// A decoder's name and entry point. Its fuzz target and corpus folder have the same name.
pub type FuzzDecoder = (&'static str, fn(&[u8]));

/// All fuzzed decoders.
pub const DECODERS: [FuzzDecoder; 13] = [
    ("admission", admission),
    ("address", address),
    ("dag", dag),
    ("manifest", manifest),
    ("prefix_tree", prefix_tree),
    ("transfer", transfer),
    ("publication", publication),
    ("catalogue_sync", catalogue_sync),
    ("reconcile", reconcile),
    ("audit", audit),
    ("car", car),
    ("two_way", two_way),
    ("compression", compression),
];

/// Network name used to verify publications.
pub const NETWORK: &str = "main";

/// Maximum number of chunks in an input's DAG. This is enough for every DAG shape, and lets a placeholder hold a
/// chunk's index in one byte.
const MAX_BLOCKS: usize = 16;
/// Maximum number of steps in a walk, to keep runs short. Walks always end, but a few nodes with many links can
/// describe a huge file.
const MAX_STEPS: usize = 512;
/// Maximum number of name lookups per directory, to keep runs short.
const MAX_LOOKUPS: usize = 8;
/// Maximum number of messages per session, to keep runs short.
const MAX_MESSAGES: usize = 32;

/// Fuzzes the admission handshake and join codes. A peer without the key gets no answer, and parsed codes round-trip.
pub fn admission(bytes: &[u8]) {
    if let Ok(code) = std::str::from_utf8(bytes).map_err(drop).and_then(|text| JoinCode::parse(text).map_err(drop)) {
        assert_eq!(JoinCode::parse(&code.to_text()), Ok(code));
    }
    // The fuzzer lacks this network's recovery code, so no input is a valid rotation.
    if let Ok(Some(_)) = Membership::private(&Secret::new([0; 16])).merged(bytes) {
        panic!("an unsigned rotation was accepted");
    }
    let (membership, other) = (Membership::open(NETWORK), Membership::open("another"));
    let parties = fuzz_parties();
    if let Some((hello, _)) = bytes.split_first_chunk::<HELLO_BYTES>() {
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&hello[1..=NONCE_BYTES]);
        let (_, own) = HandshakeOpener::start(membership.key().clone(), parties, nonce, hello[0] & EXCHANGE != 0);
        let answered = HandshakeAcceptor::on_hello(membership.key(), &parties, hello, nonce, false);
        assert_eq!(answered.is_ok(), *hello == own);
        assert!(HandshakeAcceptor::on_hello(other.key(), &parties, &own, nonce, false).is_err());
    }
    if let Some((answer, _)) = bytes.split_first_chunk::<ANSWER_BYTES>() {
        let (opener, hello) = HandshakeOpener::start(membership.key().clone(), parties, [0; NONCE_BYTES], false);
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&answer[1..=NONCE_BYTES]);
        let exchange = answer[0] & EXCHANGE != 0;
        let own =
            HandshakeAcceptor::on_hello(membership.key(), &parties, &hello, nonce, exchange).map(|(_, answer)| answer);
        assert_eq!(opener.on_answer(answer).is_ok(), own == Ok(*answer));
    }
}

/// Fuzzes the CAR reader. Reading at once and byte by byte must agree, and intact blocks must round-trip.
pub fn car(bytes: &[u8]) {
    let read = |bytes: &[u8], piece: usize| {
        let (mut reader, mut parts) = (car::CarReader::default(), Vec::new());
        for piece in bytes.chunks(piece) {
            reader.push(piece);
            while let Some(part) = reader.next_item()? {
                parts.push(part);
            }
        }
        reader.finish().map(|()| parts)
    };
    let whole = read(bytes, bytes.len().max(1));
    assert_eq!(read(bytes, 1), whole);
    let Ok(mut parts) = whole else { return };
    let mut written = Vec::new();
    parts.retain(|part| match part {
        car::CarItem::Roots(roots) => {
            written.extend(car::spelled_header(roots));
            true
        }
        car::CarItem::Block(cid, bytes) => {
            let chunk = Chunk::verify(*cid, bytes.clone());
            written.extend(chunk.iter().flat_map(car::block_prefix));
            written.extend(chunk.iter().flat_map(Chunk::bytes));
            chunk.is_ok()
        }
    });
    assert_eq!(read(&written, written.len()), Ok(parts));
}

/// Fuzzes binary and text CIDs and multihashes. Accepted input must round-trip.
pub fn address(bytes: &[u8]) {
    if let Ok(cid) = Cid::from_bytes(bytes) {
        match bytes.strip_prefix(&[1]) {
            Some(_) => assert_eq!(cid.to_bytes(), bytes),
            // A CIDv0 is a bare multihash.
            None => assert_eq!((cid.codec, &cid.hash.to_bytes()[..]), (Codec::DagPb, bytes)),
        }
        assert_eq!(Cid::from_bytes(&cid.to_bytes()), Ok(cid));
    }
    if let Ok(hash) = Multihash::from_bytes(bytes) {
        assert_eq!(hash.to_bytes(), bytes);
    }
    if let Some(cid) = std::str::from_utf8(bytes).ok().and_then(|text| text.parse::<Cid>().ok()) {
        assert_eq!(cid.to_string().parse(), Ok(cid));
    }
}

/// Fuzzes the decoder and the walkers with a DAG of up to 16 chunks.
///
/// The input is a sequence of `[length u16][chunk]`; the last chunk is the root and has no length. The fuzzer cannot
/// compute hashes, so a BLAKE3 multihash whose digest is an earlier chunk's index and 31 zero bytes ([`placeholder`])
/// is replaced by that chunk's multihash.
pub fn dag(bytes: &[u8]) {
    let mut chunks = FuzzBlocks::default();
    let mut hashes = Vec::new();
    let mut rest = bytes;
    while hashes.len() + 1 < MAX_BLOCKS {
        let Some((length, tail)) = rest.split_first_chunk() else { break };
        let Some((block, tail)) = tail.split_at_checked(usize::from(u16::from_be_bytes(*length))) else { break };
        let block = resolve_placeholders(block, &hashes);
        let hash = Multihash::of(HashCode::Blake3, &block);
        chunks.0.insert(hash, block);
        hashes.push(hash);
        rest = tail;
    }
    let Ok(root) = Chunk::new(Codec::DagPb, resolve_placeholders(rest, &hashes)) else {
        assert!(rest.len() > MAX_CHUNK_BYTES);
        return;
    };
    let decoded = dag::decode(&root);
    let links = dag::links(&root);
    assert!(decoded.is_err() || links.is_ok(), "valid UnixFS is valid DAG-PB");
    if let Ok(size) = decoded.map(|node| node.file_size()) {
        assert_eq!(size.is_some(), FileWalker::new(&root, 0..u64::MAX).is_ok());
        let size = size.unwrap_or_default();
        chunks.walk_file(&root, 0..u64::MAX);
        chunks.walk_file(&root, size / 3..size - size / 3);
        chunks.walk_directory(&root);
    }
}

/// Fuzzes the manifest readers. Returned entries must ascend and lie in the range, and be complete for a valid
/// manifest.
///
/// The input is `[from u8][to u8]`, the first bytes of the range's bounds (`to` = 0: unbounded), then leaves of 5,120
/// bytes; the last may be shorter. The root is built here, because the fuzzer cannot compute hashes. The bytes after
/// the range are also parsed as a root: `[entries u64][node]`.
pub fn manifest(bytes: &[u8]) {
    let Some(([from, to], content)) = bytes.split_first_chunk() else { return };
    let read: Vec<_> = content.chunks(LEAF_BYTES).take(MAX_LEAVES).map(ManifestLeaf::decode).collect();
    for (leaf, bytes) in read.iter().zip(content.chunks(LEAF_BYTES)) {
        let Ok(leaf) = leaf else { continue };
        let written: Vec<u8> = leaf.entries().iter().flat_map(|(_, entry)| entry.to_bytes()).collect();
        assert_eq!(written, bytes);
        assert!(leaf.entries().is_sorted_by(|(a, _), (b, _)| a < b), "a leaf ascends");
    }
    check_manifest_root(content);
    let content = &content[..content.len().min(MAX_LEAVES * LEAF_BYTES)];
    let mut chunks = FuzzBlocks::default();
    let mut insert = |chunk: Chunk| chunks.0.insert(chunk.cid().hash, chunk.into_bytes());
    let (mut builder, mut inner) = (FileBuilder::new(FileMetadata::default()), Vec::new());
    for leaf in content.chunks(LEAF_BYTES) {
        let leaf = Chunk::new(Codec::Raw, leaf.to_vec()).expect("a leaf is short");
        builder.add_leaf(DagLink::leaf(&leaf), &mut inner);
        insert(leaf);
    }
    let root = builder.finish(&mut inner).cid;
    inner.into_iter().for_each(|chunk| drop(insert(chunk)));
    let manifest = ManifestRef { root, entries: (content.len() / ENTRY_BYTES) as u64 };
    let key = |first: u8| Key(std::array::from_fn(|at| if at == 0 { first } else { 0 }));
    let (from, to) = (key(*from), (*to > 0).then(|| key(*to)));
    let Ok(mut reader) = ManifestReader::new(&manifest, from, to) else { return };
    let (mut listed, mut malformed) = (Vec::new(), 0);
    loop {
        match reader.next_step() {
            ManifestStep::Need(entry) => {
                assert!(reader.upcoming(MAX_LEAVES).iter().all(|ahead| ahead.cid != entry.cid));
                chunks.supply(entry.cid, |chunk| reader.supply(chunk));
            }
            ManifestStep::Entries(entries) => listed.extend(entries),
            ManifestStep::Malformed(_) => malformed += 1,
            ManifestStep::Done => break,
        }
    }
    assert!(listed.iter().all(|(key, _)| *key >= from && to.is_none_or(|to| *key < to)));
    assert!(listed.is_sorted_by(|(a, _), (b, _)| a < b));
    let leaves: Vec<&ManifestLeaf> = read.iter().flatten().collect();
    if leaves.len() == read.len()
        && leaves.is_sorted_by(|a, b| a.last() < b.first())
        && content.len().is_multiple_of(ENTRY_BYTES)
    {
        let all = leaves.iter().flat_map(|leaf| leaf.entries());
        let within = all.filter(|(key, _)| *key >= from && to.is_none_or(|to| *key < to));
        assert!(within.eq(&listed) && malformed == 0, "an honest manifest lists all of its range");
    }
    let mut own = ManifestWalker::new(&manifest, key(0), None).expect("the range reader accepted this root");
    loop {
        match own.next_step() {
            ManifestStep::Need(entry) => chunks.supply(entry.cid, |chunk| own.supply(chunk)),
            ManifestStep::Entries(entries) => {
                assert!(entries.iter().all(|(_, entry)| chunks.0.contains_key(&entry.cid.hash)))
            }
            ManifestStep::Malformed(_) => {}
            ManifestStep::Done => break,
        }
    }
}

/// Maximum number of leaves in an input's manifest, enough to reach every branch of the search.
const MAX_LEAVES: usize = 8;

/// Parses `[entries u64][node]` as a manifest root and checks that its children cover all leaves contiguously.
fn check_manifest_root(bytes: &[u8]) {
    let Some((entries, node)) = bytes.split_first_chunk() else { return };
    let entries = u64::from_be_bytes(*entries);
    let Ok(shape) = ManifestShape::new(entries) else {
        assert!(entries == 0 || entries > MAX_ENTRIES);
        return;
    };
    let Ok(node) = Chunk::new(Codec::DagPb, node.to_vec()) else { return };
    let Ok(children) = shape.children(shape.root(), &node) else { return };
    let leaves = children.iter().map(|child| shape.leaves_under(child.position));
    let end = leaves.fold(0, |end, leaves| {
        assert!(leaves.start == end && leaves.end > end, "the children are contiguous");
        leaves.end
    });
    assert_eq!(end, shape.leaves());
    assert_eq!(shape.leaves_under(TreePosition { level: 0, index: end }), end..end);
    assert_eq!(dag::links(&node).map(|links| links.len()), Ok(children.len()));
}

/// Returns the multihash that [`dag()`] replaces with the hash of chunk `number`.
pub fn placeholder(number: u8) -> Multihash {
    let mut digest = [0; 32];
    digest[0] = number;
    Multihash { code: HashCode::Blake3, digest }
}

/// Replaces the placeholders in `block` with the hashes of earlier chunks.
fn resolve_placeholders(block: &[u8], hashes: &[Multihash]) -> Bytes {
    let mut out = block.to_vec();
    let mut at = 0;
    while let Some(window) = out.get_mut(at..at + MULTIHASH_BYTES) {
        let number = window[2];
        match hashes.get(usize::from(number)) {
            Some(hash) if *window == placeholder(number).to_bytes() => {
                window.copy_from_slice(&hash.to_bytes());
                at += MULTIHASH_BYTES;
            }
            _ => at += 1,
        }
    }
    out.into()
}

/// The blocks of a fuzz input, keyed by hash.
#[derive(Default)]
struct FuzzBlocks(HashMap<Multihash, Bytes>);

impl FuzzBlocks {
    fn get(&self, cid: Cid) -> Option<Chunk> {
        Chunk::verify(cid, self.0.get(&cid.hash)?.clone()).ok()
    }

    /// Supplies the chunk that a manifest reader requested, which is always present.
    fn supply(&self, cid: Cid, supply: impl FnOnce(&Chunk) -> Result<(), UnrequestedChunk>) {
        let chunk = self.get(cid).expect("a manifest reader requests only linked chunks");
        supply(&chunk).expect("it was asked for");
    }

    /// Reads a range of a file until a chunk is missing or wrong.
    fn walk_file(&self, root: &Chunk, range: std::ops::Range<u64>) {
        let Ok(mut walker) = FileWalker::new(root, range) else { return };
        let range = walker.range();
        assert!(range.is_empty() || range.end <= walker.size());
        let mut at = range.start;
        for _ in 0..MAX_STEPS {
            match walker.next_step() {
                None => {
                    assert_eq!(at, range.end.max(range.start), "a finished walk covers the range");
                    return;
                }
                Some(FileStep::Inner(cid)) => {
                    assert!(walker.expand(root).is_err(), "no chunk can link to itself");
                    let Some(chunk) = self.get(cid) else { return };
                    if walker.expand(&chunk).is_err() {
                        return;
                    }
                }
                Some(FileStep::Leaf { cid, offset, length, skip, take }) => {
                    assert!(take > 0 && skip + take <= length && offset + skip == at);
                    if let Some(content) = self.get(cid).and_then(|chunk| check_leaf(&chunk, length).ok()) {
                        assert_eq!(content.len() as u64, length);
                    }
                    at += take;
                }
                Some(FileStep::Bytes { offset, bytes }) => {
                    assert!(!bytes.is_empty() && offset == at);
                    at += bytes.len() as u64;
                }
            }
        }
    }

    /// Lists a directory until a shard is missing or invalid, and looks up its entries.
    fn walk_directory(&self, root: &Chunk) {
        let Ok(mut walker) = DirectoryWalker::new(root) else { return };
        let mut names = HashSet::new();
        let mut wanted = Vec::new();
        for _ in 0..MAX_STEPS {
            for entry in walker.take_entries() {
                assert!(!matches!(&*entry.name, "" | "." | "..") && !entry.name.contains(['/', '\0']));
                if names.len() < MAX_LOOKUPS {
                    self.look_up(root, &entry);
                }
                assert!(names.insert(entry.name), "names are unique");
            }
            wanted.extend(walker.next_requests());
            assert!(wanted.len() <= MAX_SHARD_REQUESTS);
            let Some(cid) = wanted.pop() else {
                assert!(walker.is_done());
                return;
            };
            let Some(chunk) = self.get(cid) else { return };
            if walker.supply(&chunk).is_err() {
                return;
            }
        }
    }

    /// Checks that a lookup finds a listed entry, whose shards are known to be present and valid.
    fn look_up(&self, root: &Chunk, entry: &DirectoryEntry) {
        let mut lookup = NameLookup::new(root, &entry.name).expect("a listed directory supports lookups");
        while let NameLookupState::NeedShard(cid) = *lookup.state() {
            let chunk = self.get(cid).expect("it was listed");
            lookup.supply(&chunk).expect("it was listed");
        }
        assert_eq!(*lookup.state(), NameLookupState::Found(entry.clone()));
    }
}

/// Fuzzes a sequence of transfer frames. Accepted frames must round-trip.
pub fn transfer(bytes: &[u8]) {
    let mut rest = bytes;
    while let Some((head, after)) = rest.split_first_chunk::<{ frame::HEADER_BYTES }>() {
        let Ok(header) = frame::FrameHeader::decode(head, transfer::limit) else { return };
        assert_eq!(header.encode(), *head);
        // The last frame may be shorter than its header declares.
        let (body, next) = after.split_at(after.len().min(header.length as usize));
        transfer_frame(header, body);
        rest = next;
    }
}

fn transfer_frame(header: frame::FrameHeader, body: &[u8]) {
    let Ok(message) = transfer::TransferMessage::decode(header.kind, Bytes::copy_from_slice(body)) else { return };
    assert_eq!(message.kind(), header.kind);
    let mut out = Vec::new();
    let payload = message.encode(header.request, &mut out);
    out.extend_from_slice(&payload);
    let (again, written) = out.split_first_chunk().expect("a frame has a header");
    let again = frame::FrameHeader::decode(again, transfer::limit).expect("an encoded frame is within its limit");
    assert_eq!((again.kind, again.request, again.length as usize), (header.kind, header.request, written.len()));
    let reread = transfer::TransferMessage::decode(again.kind, Bytes::copy_from_slice(written));
    match (&message, reread) {
        // Sanitising can lengthen a reason, and encoding truncates it.
        (transfer::TransferMessage::Refused(reason), Ok(transfer::TransferMessage::Refused(shown))) => {
            assert!(reason.starts_with(&shown) && !reason.contains(char::is_control));
        }
        (_, reread) => assert_eq!(reread.as_ref(), Ok(&message)),
    }
    // These messages do not round-trip byte for byte: a handshake and `UNSUPPORTED` may have trailing data, the reason
    // for a refusal is sanitised, and the fields for a chunk that is not held are ignored.
    use transfer::TransferMessage::{Holdings, PeerHandshake, Refused, Unsupported};
    if !matches!(message, PeerHandshake(_) | Unsupported | Refused(_) | Holdings(_)) {
        assert_eq!(written, body);
    }
}

/// Fuzzes publications, both as a gossip payload and as a body that is then validly signed.
pub fn publication(bytes: &[u8]) {
    if let Ok(signed) = announce::decode(NETWORK, bytes) {
        assert_eq!(announce::encode(&signed), bytes);
        assert!(announce::decode("another", bytes).is_err(), "it was signed for one network");
    }
    let _ = SignedPublication::decode(NETWORK, bytes);
    // The fuzzer cannot produce a signature, so the parsed fields are signed with a known key.
    let unsigned = [bytes, &[0; 64]].concat();
    let Ok((mut publication, extension)) = decode_ignoring_signature(&unsigned) else { return };
    // A removal that another peer has signed (flag `02`) has different flags when its publisher signs it.
    if bytes[1] & 0x02 != 0 {
        return;
    }
    let keypair = Keypair::ed25519_from_bytes([1; 32]).expect("any 32 bytes are a key");
    publication.publisher = keypair.public().to_peer_id();
    let signed = SignedPublication::sign_extended(&keypair, NETWORK, publication.clone(), extension)
        .expect("a parsed publication can be signed");
    let body = &signed.bytes()[..bytes.len()];
    // The publisher's 38-byte id was replaced above, so the comparison skips it. It follows the four bytes for version,
    // flags, kind and copies.
    assert_eq!((&body[..4], &body[42..]), (&bytes[..4], &bytes[42..]), "the encoding is canonical");
    assert_eq!(SignedPublication::decode(NETWORK, signed.bytes()).as_ref(), Ok(&signed));
    assert_eq!(SignedPublication::decode("another", signed.bytes()), Err(InvalidPublication::Signature));
    let (mut catalogue, mut stored) = (CatalogueMap::default(), BTreeMap::new());
    let key = publication.key();
    assert_eq!(catalogue.merge(&signed, &stored).outcome, MergeOutcome::Accepted { current: true, previous: None });
    stored.insert(publication.version_key(), Bytes::copy_from_slice(signed.bytes()));
    assert_eq!(catalogue.signed_bytes(&signed.id(), &stored).as_deref(), Some(signed.bytes()));
    assert_eq!(catalogue.get(&publication.publisher, &key, &stored), Some(publication));
}

/// Fuzzes frames of the catalogue sync protocol.
pub fn catalogue_sync(bytes: &[u8]) {
    session_frames::<sync::CatalogueSyncFrame>(bytes);
}

/// Fuzzes frames of the audit protocol.
pub fn audit(bytes: &[u8]) {
    session_frames::<auditing::AuditFrame>(bytes);
}

/// Decodes a sequence of session frames. Accepted frames must round-trip.
fn session_frames<T: session::SessionFrame>(bytes: &[u8]) {
    let mut rest = bytes;
    while let Some((head, after)) = rest.split_first_chunk::<{ frame::HEADER_BYTES }>() {
        let Ok(header) = frame::FrameHeader::decode(head, T::limit) else { return };
        let Some((payload, next)) = after.split_at_checked(header.length as usize) else { return };
        if let Ok(read) = T::decode(header.kind, Bytes::copy_from_slice(payload)) {
            let written = read.encode(header.request);
            // `UNSUPPORTED` may carry trailing data, which is ignored, so it does not round-trip exactly.
            let whole = read != T::UNSUPPORTED;
            assert!(if whole {
                written[frame::HEADER_BYTES..] == *payload
            } else {
                written.len() <= frame::HEADER_BYTES + payload.len()
            });
        }
        rest = next;
    }
}

/// Fuzzes both sides of set reconciliation. The input is a sequence of `[length u16][message]`; the last has no length.
pub fn reconcile(bytes: &[u8]) {
    let set = fuzz_ids();
    // The smallest message limit forces messages to be split.
    let limits = ReconcileLimits { message_bytes: MIN_MESSAGE_BYTES, ..ReconcileLimits::default() };
    let mut initiator = Initiator::new(limits);
    assert!(initiator.initiate(&set).len() <= MIN_MESSAGE_BYTES);
    let mut done = false;
    let mut rest = bytes;
    for _ in 0..MAX_MESSAGES {
        let split = rest
            .split_first_chunk()
            .and_then(|(length, tail)| tail.split_at_checked(usize::from(u16::from_be_bytes(*length))));
        let (message, next) = split.unwrap_or((rest, &[]));
        for limit in [MIN_MESSAGE_BYTES, 2 * MIN_MESSAGE_BYTES] {
            if let Ok(answer) = respond(&set, message, limit) {
                assert!(answer.len() <= limit);
            }
        }
        if !done {
            match initiator.handle(&set, message) {
                Ok(ReconcileStep::Send(request)) => assert!(!request.is_empty() && request.len() <= MIN_MESSAGE_BYTES),
                Ok(ReconcileStep::Done) | Err(_) => done = true,
            }
        }
        if next.is_empty() {
            break;
        }
        rest = next;
    }
    let need: HashSet<_> = initiator.need().iter().collect();
    let have: HashSet<_> = initiator.have().iter().collect();
    assert_eq!((need.len(), have.len()), (initiator.need().len(), initiator.have().len()), "each id is reported once");
    assert!(need.iter().all(|id| !set.contains(id)) && have.iter().all(|id| set.contains(id)));
}

/// Returns the fuzzed side's set: 600 ids, half of them clustered, so that ranges and blocks are split.
pub fn fuzz_ids() -> IdSet {
    (0..600_u16).map(fuzz_id).collect()
}

/// Returns the two ends of the connection used to fuzz admission.
pub fn fuzz_parties() -> HandshakeParties {
    // Any 32 bytes are an ed25519 secret key.
    let peer = |seed| Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id();
    HandshakeParties { opener: peer(1), acceptor: peer(2) }
}

/// Returns the id with index `number`. [`fuzz_ids`] contains the first 600.
pub fn fuzz_id(number: u16) -> [u8; 32] {
    let mut id = [0; 32];
    let spread = if number.is_multiple_of(2) { number.wrapping_mul(109) } else { 0x8000 };
    id[..2].copy_from_slice(&spread.to_be_bytes());
    id[30..].copy_from_slice(&number.to_be_bytes());
    id
}

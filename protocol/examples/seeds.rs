//! Writes valid inputs for every decoder into `fuzz/corpus` as fuzzing seeds:
//! `cargo run -p p2p-protocol -F fuzzing --example seeds`.

use std::{fs, io, path::Path};

use bytes::Bytes;
use libp2p_identity::{Keypair, PeerId};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, HashCode, Label, Multihash,
    admission::{HandshakeAcceptor, HandshakeOpener, JoinCode, JoinEndpoint, Membership, NONCE_BYTES, Secret},
    car,
    catalogue::{ContentKind, Publication, SignedPublication},
    dag::{ChildLink, DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata, symlink},
    decoders::{DECODERS, NETWORK, fuzz_id, fuzz_ids, fuzz_parties, placeholder},
    fresh::ReportedMember,
    manifest::{ChunkListing, ENTRY_BYTES, LEAF_BYTES, ManifestForm, ManifestWriter},
    reconcile::{Fingerprint, IdSet, Initiator, MIN_MESSAGE_BYTES, ReconcileLimits, ReconcileStep, respond},
    two_way::{DatabaseLog, Dot, EntryContent, StateKind, StateWrite, StateWriter, WriteTime},
    wire::{
        announce,
        audit::{
            self as auditing,
            AuditFrame::{Compare, Compared, Proofs, Prove},
        },
        fresh_read::{FreshRequest, FreshResponse, NameQuery},
        session::SessionFrame as _,
        sync::CatalogueSyncFrame,
        transfer::{HeldChunk, PeerHandshake, TransferMessage},
    },
};

fn main() -> io::Result<()> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus");
    for (name, decoder) in DECODERS {
        let folder = corpus.join(name);
        fs::create_dir_all(&folder)?;
        let inputs = match name {
            "admission" => admissions(),
            "address" => addresses(),
            "dag" => dags(),
            "manifest" => manifests(),
            "prefix_tree" => prefix_trees(),
            "transfer" => transfers(),
            "publication" => publications(),
            "catalogue_sync" => catalogue_syncs(),
            "reconcile" => reconcile_sessions(),
            "audit" => audits(),
            "car" => cars(),
            "two_way" => two_way_states(),
            "compression" => zstd_frames(),
            other => return Err(io::Error::other(format!("{other} has no seeds"))),
        };
        for (number, input) in inputs.iter().enumerate() {
            decoder(input);
            fs::write(folder.join(format!("seed-{number:02}")), input)?;
        }
    }
    Ok(())
}

/// Returns a plain text, its zstd frame, and the zstd frame of a chunk of the maximum size.
fn zstd_frames() -> Vec<Vec<u8>> {
    let text: Vec<u8> = (0..200).flat_map(|line| format!("line {line}\n").into_bytes()).collect();
    let zeros = vec![0; p2p_protocol::MAX_CHUNK_BYTES];
    let frames = [&text, &zeros].map(|bytes| p2p_protocol::compression::compress(bytes));
    frames.into_iter().flatten().chain([text]).collect()
}

/// Returns the encoded state of a two-way folder that has a directory cycle and two conflicting versions of a database
/// file.
fn two_way_states() -> Vec<Vec<u8>> {
    let writer = StateWriter { id: 1, label: "desk".to_owned(), time: WriteTime::default() };
    let mut write = StateWrite::new(Default::default(), writer);
    let mut outer = write.add_directory(Dot::TOP, "d", Some(0o755));
    let inner = write.add_directory(outer.id, "e", None).id;
    write.move_directory(&mut outer, inner, "f");
    for byte in [1, 2] {
        let node = ChildLink { cid: Cid::of(Codec::Raw, &[byte]), tsize: 1 };
        let logs = vec![(DatabaseLog::WriteAhead, node)];
        write.add_file(
            inner,
            "f",
            EntryContent { kind: StateKind::File, id: [byte; 32], size: 1, mode: None, node, logs },
        );
    }
    let state = write.finish().unwrap_or_default();
    let parts = state.directories.values().flat_map(|directory| directory.to_parts()).map(|part| part.encode());
    let blocks = state.seen.to_blocks().into_iter().chain(parts);
    vec![blocks.flat_map(|block| [&(block.len() as u16).to_be_bytes(), &block[..]].concat()).collect()]
}

fn admissions() -> Vec<Vec<u8>> {
    let membership = Membership::open(NETWORK);
    let parties = fuzz_parties();
    let (_, hello) = HandshakeOpener::start(membership.key().clone(), parties, [0; NONCE_BYTES], false);
    let (_, answer) =
        HandshakeAcceptor::on_hello(membership.key(), &parties, &hello, [1; NONCE_BYTES], false).expect("a member");
    let ip = [192, 0, 2, 1].into();
    let endpoint = JoinEndpoint { ip, port: 4242, tcp: true, quic: true };
    let codes = [&[][..], &[endpoint]].map(|endpoints| JoinCode::new(Secret::new([7; 16]), "home", endpoints));
    let codes = codes.into_iter().flatten().map(|code| code.to_text().as_bytes().to_vec());
    codes.chain([hello.to_vec(), answer.to_vec()]).collect()
}

fn addresses() -> Vec<Vec<u8>> {
    let sha = Cid { codec: Codec::DagPb, hash: Multihash::of(HashCode::Sha2_256, b"") };
    let cids = [Cid::of(Codec::Raw, b""), Cid::of(Codec::DagPb, b""), sha];
    let mut out: Vec<Vec<u8>> = cids.iter().map(|cid| cid.to_bytes().to_vec()).collect();
    out.extend(cids.iter().map(|cid| cid.to_string().into_bytes()));
    // Bare multihashes. The SHA-256 multihash is also a valid CIDv0.
    out.extend([cids[0].hash.to_bytes().to_vec(), sha.hash.to_bytes().to_vec()]);
    // One CID in base 58, base 36 and base 16, and as a CIDv0.
    for text in [
        "zdj7WbTaiJT1fgatdet9Ei9iDB5hdCxkbVyhyh8YTUnXMiwYi",
        "k2jmtxtdtrzr7cpc7k0jkzlusfp7tpmuyxahbrgyo7wjnxtjqxxq8cvv",
        "f01701220e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
        "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n",
    ] {
        out.push(text.as_bytes().to_vec());
    }
    out
}

/// Encodes `chunks` (children first, root last) as an input for the `dag` decoder.
fn dag(chunks: &[Chunk]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, chunk) in chunks.iter().enumerate() {
        let mut bytes = chunk.bytes().to_vec();
        for (number, before) in chunks[..number].iter().enumerate() {
            let (hash, replacement) = (before.cid().hash.to_bytes(), placeholder(number as u8).to_bytes());
            while let Some(at) = bytes.windows(hash.len()).position(|window| window == hash) {
                bytes[at..at + hash.len()].copy_from_slice(&replacement);
            }
        }
        if number + 1 < chunks.len() {
            out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
        } else if number == 0 && bytes.len() >= 2 {
            // A lone root has no length prefix, so its first two bytes must not parse as a valid chunk length.
            assert!(
                usize::from(u16::from_be_bytes([bytes[0], bytes[1]])) + 2 > bytes.len(),
                "the root would be parsed as a length-prefixed chunk"
            );
        }
        out.extend_from_slice(&bytes);
    }
    out
}

fn raw(bytes: &[u8]) -> Chunk {
    Chunk::new(Codec::Raw, bytes.to_vec()).expect("short")
}

fn dags() -> Vec<Vec<u8>> {
    let metadata = FileMetadata { mode: Some(0o644), mtime: Some((1, 2)) };
    let mut out = Vec::new();
    for (leaves, metadata) in [(1, metadata), (2, FileMetadata::default()), (5, metadata), (8, FileMetadata::default())]
    {
        let mut chunks: Vec<Chunk> = (1..=leaves).map(|length| raw(&vec![length; usize::from(length)])).collect();
        let mut builder = FileBuilder::with_profile(metadata, DagProfile::STANDARD.with_width(3));
        let mut inner = Vec::new();
        chunks.iter().for_each(|chunk| builder.add_leaf(DagLink::leaf(chunk), &mut inner));
        builder.finish(&mut inner);
        chunks.append(&mut inner);
        out.push(dag(&chunks));
    }
    let leaf = raw(b"leaf");
    // Flat directories, and sharded directories of one and two levels.
    for (shard_threshold, entries) in [(usize::MAX, 0), (usize::MAX, 3), (0, 0), (0, 2), (0, 24)] {
        let mut chunks = vec![leaf.clone()];
        let profile = DagProfile::STANDARD.with_shard_threshold(shard_threshold);
        let mut directory = DirectoryBuilder::with_profile(metadata, profile);
        (0..entries).for_each(|name| directory.add_entry(name.to_string(), DagLink::leaf(&leaf)).expect("a good name"));
        directory.finish(&mut |chunk| chunks.push(chunk)).expect("distinct names");
        out.push(dag(&chunks));
    }
    out.push(dag(&[symlink(b"../target", metadata).expect("a good target").0]));
    // File layouts that other IPFS implementations write: a node with inline content only, and a node with inline
    // content and a child whose size is in a packed protobuf field.
    let inline = b"\x0a\x0b\x08\x02\x12\x05hello\x18\x05";
    let link = [b"\x12\x28\x0a\x24\x01\x55", &leaf.cid().hash.to_bytes()[..], b"\x18\x04"].concat();
    let beside = [&link[..], b"\x0a\x0b\x08\x02\x12\x02hi\x18\x06\x22\x01\x04"].concat();
    for node in [&inline[..], &beside] {
        let node = Chunk::new(Codec::DagPb, node.to_vec()).expect("short");
        out.push(dag(&[leaf.clone(), node]));
    }
    out
}

fn sorted_entries(count: u32) -> Vec<ChunkRef> {
    let entry = |number: u32| ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 4 };
    let mut entries: Vec<ChunkRef> = (0..count).map(entry).collect();
    entries.sort_by_cached_key(ChunkRef::key);
    entries
}

fn prefix_trees() -> Vec<Vec<u8>> {
    let tree = |count: u16| {
        let (mut nodes, mut input) = (Vec::new(), Vec::new());
        ChunkListing::build(ManifestForm::PrefixTree, sorted_entries(count.into()), &mut nodes).expect("they ascend");
        for node in &nodes {
            input.extend([count, node.len() as u16].into_iter().flat_map(u16::to_be_bytes));
            input.extend_from_slice(node.bytes());
        }
        for node in &nodes {
            if let Some(at) = input.windows(32).position(|digest| digest == node.cid().hash.digest) {
                input[at..at + 32].fill(0xff);
            }
        }
        input
    };
    vec![tree(9), [tree(9), tree(12)].concat(), tree(65), tree(200)]
}

fn manifests() -> Vec<Vec<u8>> {
    let content = |count| sorted_entries(count).iter().flat_map(ChunkRef::to_bytes).collect::<Vec<u8>>();
    let input = |range: [u8; 2], content: &[u8]| [&range[..], content].concat();
    let mut out = vec![input([0, 0], &content(1)), input([0, 0], &content(3)), input([0x40, 0xa0], &content(300))];
    // Misordered manifests: the last two entries of a leaf swapped, then two leaves swapped.
    let mut swapped = content(300);
    swapped[LEAF_BYTES - 2 * ENTRY_BYTES..LEAF_BYTES].rotate_left(ENTRY_BYTES);
    out.push(input([0, 0], &swapped));
    let mut swapped_leaves = content(300);
    swapped_leaves[..2 * LEAF_BYTES].rotate_left(LEAF_BYTES);
    out.push(input([0x80, 0], &swapped_leaves));
    // Roots of manifests with one and two inner levels.
    for count in [129, 140_000] {
        let (mut writer, mut chunks) = (ManifestWriter::with_form(ManifestForm::Flat), Vec::new());
        sorted_entries(count).into_iter().for_each(|entry| writer.push(entry, &mut chunks).expect("they ascend"));
        writer.finish(&mut chunks);
        let root = chunks.last().expect("the root comes last");
        let count_bytes = u64::from(count).to_be_bytes();
        out.push(input([0, 0], &[&count_bytes[..], root.bytes()].concat()));
    }
    out
}

fn transfers() -> Vec<Vec<u8>> {
    let cid = Cid::of(Codec::DagPb, b"root");
    let offer = ChunkRef { cid, length: 5 };
    let held = |length| Some(HeldChunk { length });
    let handshake = PeerHandshake {
        indexes_all: true,
        storing: true,
        full: false,
        failing: false,
        draining: false,
        capacity_bytes: 1 << 40,
        free_bytes: 1 << 30,
        label: Label::default(),
        location: p2p_protocol::site::Location::UNKNOWN,
    };
    let draining = TransferMessage::PeerHandshake(PeerHandshake {
        full: true,
        draining: true,
        label: Label::new("nas"),
        ..handshake.clone()
    });
    let handshake = TransferMessage::PeerHandshake(handshake);
    let content = Bytes::from_static(b"bytes");
    let exchanges = [
        vec![handshake, TransferMessage::Greet, draining],
        vec![
            TransferMessage::Want(vec![cid.hash; 2]),
            TransferMessage::Chunk(content.clone()),
            TransferMessage::Missing,
        ],
        vec![TransferMessage::Have(vec![cid.hash; 3]), TransferMessage::Holdings(vec![held(5), None, held(0)])],
        vec![TransferMessage::Offer(vec![offer; 2]), TransferMessage::Send, TransferMessage::Kept],
        vec![TransferMessage::Put(cid, content.clone()), TransferMessage::NoSpace, TransferMessage::Unsupported],
        vec![TransferMessage::Renew(vec![cid.hash; 2]), TransferMessage::Renewed(vec![true, false])],
        vec![TransferMessage::Take(peer(2), offer), TransferMessage::Missing],
        vec![TransferMessage::Put(cid, content), TransferMessage::Refused("not today, änd nöt tomorrow".to_owned())],
    ];
    let frames = |messages: &Vec<TransferMessage>| {
        let mut out = Vec::new();
        for (request, message) in messages.iter().enumerate() {
            let payload = message.encode(request as u32, &mut out);
            out.extend_from_slice(&payload);
        }
        out
    };
    exchanges.iter().map(frames).collect()
}

fn peer(seed: u8) -> PeerId {
    Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
}

fn signed() -> Vec<SignedPublication> {
    let keypair = Keypair::ed25519_from_bytes([1; 32]).expect("32 bytes");
    let named = Publication {
        publisher: keypair.public().to_peer_id(),
        name: Some("report".to_owned()),
        label: "report.txt".to_owned(),
        root: Cid::of(Codec::Raw, b"hello world\n"),
        kind: ContentKind::File,
        size: 12,
        replicas: 3,
        chunks: 1,
        listing: inline_listing(&[Cid::of(Codec::Raw, b"hello world\n")]),
        version: 7,
        floor: 2,
        time_milliseconds: 1_700_000_000_123,
        removed: false,
        wrapped_key: None,
        lineage: Default::default(),
    };
    let address = "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku".to_owned();
    let unnamed = Publication { name: None, label: address, kind: ContentKind::Symlink, ..named.clone() };
    let root = Cid { codec: Codec::DagPb, hash: Multihash::of(HashCode::Sha2_256, b"") };
    let listing = inline_listing(&[Cid::of(Codec::Raw, b"one"), root, Cid::of(Codec::Raw, b"two")]);
    let several = Publication { root, kind: ContentKind::Directory, chunks: 3, listing, ..named.clone() };
    let removed = Publication { removed: true, floor: 7, label: "é".repeat(20), ..several.clone() };
    let large = |chunks, codec| {
        let listing = ChunkListing::Manifest(Cid::of(codec, b"a manifest"));
        Publication { chunks, listing, ..several.clone() }
    };
    let (leaf, tree) = (large(9, Codec::Raw), large(129, Codec::DagPb));
    let sign = |(publication, extension): (_, &[u8])| {
        SignedPublication::sign_extended(&keypair, NETWORK, publication, extension).expect("it is valid")
    };
    let all =
        [(named, &[][..]), (unnamed, b"from the future"), (removed, &[]), (several, &[]), (leaf, &[]), (tree, &[])];
    all.map(sign).into()
}

/// Returns an inline listing of `cids`, in key order.
fn inline_listing(cids: &[Cid]) -> ChunkListing {
    let mut entries: Vec<_> = cids.iter().map(|&cid| ChunkRef { cid, length: 12 }).collect();
    entries.sort_by_key(ChunkRef::key);
    ChunkListing::Inline(entries)
}

fn publications() -> Vec<Vec<u8>> {
    // The seeds are complete gossip payloads, and publication bodies with the signature removed.
    let gossiped = signed().iter().map(announce::encode).collect::<Vec<_>>();
    let bodies = signed().into_iter().map(|signed| signed.bytes()[..signed.bytes().len() - 64].to_vec());
    gossiped.into_iter().chain(bodies).collect()
}

fn catalogue_syncs() -> Vec<Vec<u8>> {
    let entries: Vec<Bytes> = signed().iter().map(|signed| Bytes::copy_from_slice(signed.bytes())).collect();
    let fresh_response = entries[..1].to_vec();
    let request = Initiator::new(ReconcileLimits::default()).initiate(&fuzz_ids());
    let difference = respond(&IdSet::default(), &request, MIN_MESSAGE_BYTES).expect("a good request");
    let exchanges = [
        vec![CatalogueSyncFrame::Reconcile(request.into()), CatalogueSyncFrame::Difference(difference.into())],
        vec![
            CatalogueSyncFrame::Want(vec![fuzz_id(1); 3]),
            CatalogueSyncFrame::Entries { answered: 3, entries: entries[..1].to_vec() },
        ],
        vec![CatalogueSyncFrame::Push(entries), CatalogueSyncFrame::Taken(2), CatalogueSyncFrame::Unsupported],
        vec![
            CatalogueSyncFrame::Want(Vec::new()),
            CatalogueSyncFrame::Entries { answered: 0, entries: Vec::new() },
            CatalogueSyncFrame::Push(Vec::new()),
        ],
    ];
    let encode = |(request, frame): (u32, &CatalogueSyncFrame)| frame.encode(request);
    let member = |seed| ReportedMember { peer: peer(seed), ago_seconds: 60, complete: seed == 1 };
    let members = vec![member(1), member(2)];
    let name = |publisher| Some(NameQuery { publisher, name: "site".to_owned() });
    let fresh_response = FreshResponse {
        complete: true,
        has_own_history: true,
        stores: true,
        truncated: false,
        members: members.clone(),
        entries: fresh_response,
    };
    let exchanges = exchanges.into_iter().chain([
        vec![
            CatalogueSyncFrame::Ask(FreshRequest { stores: true, members, name: name(Some(peer(1))) }),
            CatalogueSyncFrame::Told(fresh_response),
        ],
        vec![
            CatalogueSyncFrame::Ask(FreshRequest { name: name(None), ..Default::default() }),
            CatalogueSyncFrame::Told(FreshResponse::default()),
        ],
        vec![CatalogueSyncFrame::Ask(FreshRequest::default())],
    ]);
    let exchanges: Vec<_> = exchanges.collect();
    exchanges.iter().map(|frames| (0..).zip(frames).flat_map(encode).collect()).collect()
}

fn audits() -> Vec<Vec<u8>> {
    let request = Initiator::new(ReconcileLimits::default()).initiate(&fuzz_ids());
    let response = respond(&IdSet::default(), &request, MIN_MESSAGE_BYTES).expect("a good request");
    let compare = Compare { catalogue: Fingerprint([1; 16]), range: Fingerprint([2; 16]), message: request.into() };
    let hashes = [&b"one"[..], b"two"].map(|bytes| Multihash::of(HashCode::Blake3, bytes)).to_vec();
    let exchanges = [
        vec![compare, Compared { missing: 0, message: Some(response.into()) }, Compared { missing: 9, message: None }],
        vec![Prove { nonce: [3; 32], hashes }, Proofs(vec![Some([4; 16]), None]), auditing::AuditFrame::Unsupported],
    ];
    let encode = |(request, frame): (u32, &auditing::AuditFrame)| frame.encode(request);
    exchanges.iter().map(|frames| (0..).zip(frames).flat_map(encode).collect()).collect()
}

/// Returns a CARv1, and the same archive wrapped in a CARv2.
fn cars() -> Vec<Vec<u8>> {
    let chunks = ["one", "two"].map(|text| Chunk::new(Codec::Raw, text).expect("it is short"));
    let mut first = car::header(&chunks.each_ref().map(|chunk| *chunk.cid()));
    for chunk in &chunks {
        first.extend(car::block_prefix(chunk));
        first.extend(chunk.bytes());
    }
    let mut second = b"\x0a\xa1\x67version\x02".to_vec();
    second.extend([0; 16]);
    second.extend([51, first.len() as u64, 0].into_iter().flat_map(u64::to_le_bytes));
    second.extend(&first);
    vec![first, second]
}

/// Runs each kind of reconciliation session in both directions and returns the remote side's messages.
fn reconcile_sessions() -> Vec<Vec<u8>> {
    let limits = ReconcileLimits { message_bytes: MIN_MESSAGE_BYTES, ..ReconcileLimits::default() };
    let own = fuzz_ids();
    let mut lacking = own.clone();
    (7..80).for_each(|number| assert!(lacking.take(&fuzz_id(number)).is_some()));
    (600..640).for_each(|number| assert!(lacking.insert(fuzz_id(number))));
    let few = (590..610).map(fuzz_id).collect();
    let mut out = Vec::new();
    for other in [own.clone(), lacking, few, IdSet::default()] {
        for (asking, asked) in [(&own, &other), (&other, &own)] {
            let (mut requests, mut responses) = (Vec::new(), Vec::new());
            let mut initiator = Initiator::new(limits);
            let mut request = initiator.initiate(asking);
            loop {
                let response = respond(asked, &request, MIN_MESSAGE_BYTES).expect("a good request");
                let step = initiator.handle(asking, &response).expect("a good response");
                requests.push(request);
                responses.push(response);
                match step {
                    ReconcileStep::Send(next) => request = next,
                    ReconcileStep::Done => break,
                }
            }
            // The fuzzed side holds `own`, so the input consists of the other side's messages.
            out.push(length_prefixed(if std::ptr::eq(asking, &own) { &responses } else { &requests }));
        }
    }
    out
}

fn length_prefixed(messages: &[Vec<u8>]) -> Vec<u8> {
    let mut out = Vec::new();
    for (index, message) in messages.iter().enumerate() {
        if index + 1 < messages.len() {
            out.extend_from_slice(&(message.len() as u16).to_be_bytes());
        }
        out.extend_from_slice(message);
    }
    out
}

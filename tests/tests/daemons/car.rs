//! Tests `import` and `export` of CAR archives, including archives written by other programs.

use std::fs;

use p2p_protocol::{
    Chunk, Cid, Codec, HashCode, Multihash, SpelledCid,
    car::{self, CarItem, CarReader},
};
use p2p_tests::process::{
    Cluster, CommandOutput, Daemon, ScratchDir, TIMEOUT, UserHome, text, tree, utf8, wait::check, wait_until,
};

use super::NODE;

/// Archives written by go-car and ipfs-car, with the roots that those tools report.
const THIRD_PARTY_CARS: [(&str, &str, &[u8]); 3] = [
    (
        "go-v1.car",
        "bafybeictdklezevf7mikogdant5ln3erbyk6o777i5pjkvqucbdub5ugxa",
        include_bytes!("../../vectors/cars/go-v1.car"),
    ),
    (
        "go-v2.car",
        "bafybeictdklezevf7mikogdant5ln3erbyk6o777i5pjkvqucbdub5ugxa",
        include_bytes!("../../vectors/cars/go-v2.car"),
    ),
    (
        "js.car",
        "bafybeicq26q5mhrmxfgdomjdhh52olyx3vl3a5j5p6tdbp2ji2xmwhyd4i",
        include_bytes!("../../vectors/cars/js.car"),
    ),
];

fn decode_car(bytes: &[u8]) -> (Vec<Cid>, Vec<Chunk>) {
    let (mut reader, mut roots, mut chunks) = (CarReader::default(), Vec::new(), Vec::new());
    reader.push(bytes);
    while let Some(part) = reader.next_item().expect("valid CAR") {
        match part {
            CarItem::Roots(named) => roots = named.iter().map(|root| root.cid).collect(),
            CarItem::Block(cid, bytes) => chunks.push(Chunk::verify(cid, bytes).expect("valid chunk")),
        }
    }
    reader.finish().expect("complete CAR");
    (roots, chunks)
}

fn encode_car(roots: &[Cid], chunks: &[Chunk]) -> Vec<u8> {
    let mut bytes = car::header(roots);
    for chunk in chunks {
        bytes.extend(car::block_prefix(chunk));
        bytes.extend(chunk.bytes());
    }
    bytes
}

fn import(node: &Daemon, bytes: &[u8]) -> CommandOutput {
    CommandOutput::run_with_input(node.command(["import", "-", "--json"]), Some(bytes.to_vec()))
}

fn export(node: &Daemon, reference: &str) -> Vec<u8> {
    node.run(["export", reference]).ok().stdout
}

#[test]
fn third_party_archives_round_trip_through_a_cluster() {
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("made");
    let expected = work.join("expected");
    fs::create_dir(&expected).expect("create dir");
    fs::write(expected.join("hello.txt"), "hello from another program\n").expect("write file");
    fs::write(expected.join("numbers"), (1..=1200).map(|n| format!("{n}\n")).collect::<String>()).expect("write file");
    fs::write(expected.join("empty"), "").expect("write file");
    for (name, root, bytes) in THIRD_PARTY_CARS {
        let file = work.join(name);
        fs::write(&file, bytes).expect("write file");
        let added = cluster[0].json(["import", utf8(&file), "--name", name]);
        assert_eq!((text(&added["cid"]), &added["replicas"]["min"]), (root.to_owned(), &3.into()), "{name}");
        let copy = work.join(format!("{name} copy"));
        cluster[1].get(root, &copy);
        tree::assert_same(&expected, &copy);
        let (roots, chunks) = decode_car(&export(&cluster[2], root));
        let (_, original) = decode_car(bytes);
        assert_eq!(roots.iter().map(Cid::to_string).collect::<Vec<_>>(), [root], "{name}");
        assert_eq!(chunks[0].cid().to_string(), root, "the root must be the first block");
        let sorted = |mut chunks: Vec<Chunk>| {
            chunks.sort_by_key(|chunk| *chunk.cid());
            chunks
        };
        assert_eq!(sorted(chunks), sorted(original), "{name}");
    }
    assert_eq!(cluster[1].run(["cat", "js.car/hello.txt"]).ok().text(), "hello from another program\n");
}

#[test]
fn tree_keeps_its_cid_when_exported_to_another_network() {
    let work = ScratchDir::new("move");
    let (source, archive) = (work.join("tree"), work.join("tree.car"));
    tree::generate(&source, 7, 60);
    fs::write(source.join("twice"), tree::seeded_bytes(9, 3_000_000)).expect("write file");
    fs::write(source.join("once more"), tree::seeded_bytes(9, 3_000_000)).expect("write file");
    let root = {
        let cluster = Cluster::start(NODE, 2);
        let root = text(&cluster[0].add(&source)["cid"]);
        cluster[1].run(["export", &root, "-o", utf8(&archive)]).ok();
        let taken = cluster[1].run_json(["export", &root, "-o", utf8(&archive)]);
        assert!(taken.failure(1, "failed").contains("--force"));
        cluster[1].run(["export", &root, "-o", utf8(&archive), "--force"]).ok();
        root
    };
    let (_, chunks) = decode_car(&fs::read(&archive).expect("read"));
    let distinct: std::collections::BTreeSet<_> = chunks.iter().map(|chunk| *chunk.cid()).collect();
    assert_eq!(distinct.len(), chunks.len(), "the archive has duplicate chunks");
    assert_eq!(tree::unexpected_names(work.path(), &["tree", "tree.car"]), Vec::<String>::new());

    let cluster = Cluster::start(NODE, 2);
    let added = cluster[0].json(["import", utf8(&archive)]);
    assert_eq!((text(&added["cid"]), &added["chunks"]), (root.clone(), &chunks.len().into()));
    let copy = work.join("copy");
    cluster[1].get(&root, &copy);
    tree::assert_same(&source, &copy);
    wait_until("the imported directory is listed", TIMEOUT, || {
        let lines = cluster[1].json_lines(["ls"]);
        check(lines.len() == 1 && lines[0]["kind"] == "directory", format!("{lines:?}"))
    });
}

#[test]
fn private_modes_survive_but_patterns_stay_behind() {
    let setup = "umask 022; mkdir -p keys/%sub/closed; cd keys; echo 1 >%sub/key; echo 2 >run; echo 3 >%sub/closed/a
        chmod 600 %sub/key; chmod 755 run; chmod 700 %sub/closed";
    let [desk, other] = [setup, "true"].map(|setup| UserHome::new(NODE.daemon().start(), setup));
    desk.run("add --name keys keys --exclude private-affair").ok();
    for (reference, files, modes) in [
        ("keys", "out/%sub/key out/run out/%sub/closed", "-rw------- -rwx drwx------"),
        ("keys/%sub", "out/key", "-rw-------"),
        ("keys/%sub/key", "out", "-rw-------"),
    ] {
        let archive = export(&desk.node, reference);
        assert!(!String::from_utf8_lossy(&archive).contains("private-affair"));
        let (roots, mut chunks) = decode_car(&archive);
        assert_eq!(roots.len(), 1);
        import(&other.node, &archive).ok();
        other.run(&format!("get {} -o out", roots[0])).ok();
        // The umask decides what others may do with the script.
        let found = other.shell(&format!("stat -c %A {files} | sed 's/^-rwx.*/-rwx/' | xargs; rm -r out"));
        assert_eq!(found, modes, "{reference}");

        chunks.pop();
        assert!(import(&other.node, &encode_car(&roots, &chunks)).to_string().contains("it is incomplete"));
    }
}

#[test]
fn damaged_or_incomplete_archive_stores_nothing() {
    let node = NODE.daemon().start();
    let (_, root, bytes) = THIRD_PARTY_CARS[0];
    let (roots, chunks) = decode_car(bytes);
    assert_eq!(roots[0].to_string(), root);
    let without = |cid: &Cid| chunks.iter().filter(|chunk| chunk.cid() != cid).cloned().collect::<Vec<_>>();
    let leaf = *chunks.iter().find(|chunk| chunk.cid().codec == Codec::Raw).expect("a leaf").cid();
    let mut damaged = bytes.to_vec();
    let last = damaged.len() - 1;
    damaged[last] ^= 1;
    for (what, bytes, expected) in [
        ("damaged", damaged, "damaged"),
        ("cut off", bytes[..bytes.len() - 1].to_vec(), "truncated"),
        ("without a leaf", encode_car(&roots, &without(&leaf)), "incomplete"),
        ("without its root", encode_car(&roots, &without(&roots[0])), "incomplete"),
        ("with an empty root list", encode_car(&[], &chunks), "does not specify a root"),
        ("another format", b"PK\x03\x04 an archive of another kind".to_vec(), "not a CAR"),
        ("nothing", Vec::new(), "truncated"),
    ] {
        let refused = import(&node, &bytes).failure(1, "failed");
        assert!(refused.contains(expected), "{what}: {refused}");
        let status = node.status();
        assert_eq!((&status["chunks"], &status["bytes"]), (&0.into(), &0.into()), "{what}");
    }
    assert!(node.json_lines(["ls"]).is_empty());
    assert_eq!(fs::read_dir(node.data_dir().join("tmp")).map_or(0, Iterator::count), 0, "temporary files were left");
    node.run_json(["import", "/no/such/file"]).failure(1, "failed");
    import(&node, bytes).ok();
}

#[test]
fn several_roots_are_published_one_by_one() {
    let node = NODE.daemon().start();
    let chunks = ["one", "two", "three"].map(|text| Chunk::new(Codec::Raw, text).expect("within the size limit"));
    let roots = [*chunks[0].cid(), *chunks[1].cid(), *chunks[0].cid()];
    let bytes = encode_car(&roots, &chunks);
    let lines = import(&node, &bytes).ok().json_lines();
    let cids: Vec<_> = lines.iter().map(|line| text(&line["cid"])).collect();
    assert_eq!(cids, [roots[0].to_string(), roots[1].to_string()]);
    assert_eq!(node.status()["chunks"], 2, "unreachable chunks must not be stored");
    let work = ScratchDir::new("roots");
    let file = work.join("three.car");
    fs::write(&file, &bytes).expect("write file");
    node.run_json(["import", utf8(&file), "--name", "x"]).failure(2, "usage");
}

#[test]
fn encrypted_content_is_exported_as_plaintext() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("sealed");
    let tree = work.join("tree");
    tree::generate(&tree, 501, 5);
    for preserve in [&[][..], &["--preserve"]] {
        let arguments = |how| [&["add", how], preserve, &[utf8(&tree)]].concat();
        let secret = node.run(arguments("--encrypt")).ok().text().trim().to_owned();
        let open = node.run(arguments("--only-hash")).ok().text().trim().to_owned();
        let car = work.join("tree.car");
        node.run(["export", &secret, "--force", "-o", utf8(&car)]).ok();
        assert_eq!(text(&node.json(["import", utf8(&car)])["cid"]), open);
    }
    assert_eq!(fs::read_dir(node.data_dir().join("tmp")).map_or(0, Iterator::count), 0, "temporary files were left");
}

#[test]
fn archive_with_old_style_cids_is_exported_as_it_was_imported() {
    let block = |bytes: Vec<u8>| {
        let cid = Cid { codec: Codec::DagPb, hash: Multihash::of(HashCode::Sha2_256, &bytes) };
        (SpelledCid::v0_if(cid, true), bytes)
    };
    // A UnixFS file with the content "hi", and a directory that links to it as "a".
    let file = block(b"\x0a\x08\x08\x02\x12\x02hi\x18\x02".to_vec());
    let directory = block([b"\x12\x29\x0a\x22", &file.0.to_bytes()[..], b"\x12\x01a\x18\x0a\x0a\x02\x08\x01"].concat());
    let root = directory.0.to_string();
    assert!(root.starts_with("Qm"));
    let mut archive = car::spelled_header(&[directory.0]);
    for (cid, bytes) in [directory, file] {
        archive.extend([car::spelled_prefix(cid, bytes.len() as u64), bytes].concat());
    }
    let node = NODE.daemon().start();
    assert_eq!(import(&node, &archive).json()["cid"], root);
    assert_eq!(export(&node, &root), archive);
}

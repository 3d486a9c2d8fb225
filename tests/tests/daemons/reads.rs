//! Reading here and there in what this machine has: how long each takes whoever asks its socket.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use p2p_tests::process::{LONG, Scratch, link::Link, text, tree, until, utf8, wait::check};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::NODE;

/// Asks for bytes of what is called `reference` and reads the answer, over a connection that stays.
fn cat(socket: &mut UnixStream, reference: &str, offset: u64, length: u64) -> Vec<u8> {
    let body = format!(r#"{{"reference":"{reference}","offset":{offset},"length":{length}}}"#);
    let head = "POST /v1/cat HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length:";
    write!(socket, "{head} {}\r\n\r\n{body}", body.len()).expect("it listens");
    let (mut answer, mut buffer) = (Vec::new(), vec![0; 1 << 19]);
    while !answer.ends_with(b"\r\n0\r\n\r\n") {
        let more = socket.read(&mut buffer).expect("it answers");
        assert!(more > 0, "it hung up: {}", String::from_utf8_lossy(&answer));
        answer.extend_from_slice(&buffer[..more]);
    }
    answer
}

/// By hand: `P2P_NODE=$PWD/target/release/p2p-node cargo test -p p2p-tests --test daemons reads:: -- --ignored --nocapture`.
#[test]
#[ignore = "a minute; prints figures"]
fn the_time_of_small_reads() {
    const BYTES: u64 = 1 << 30;
    let node = NODE.to_measure().daemon().start();
    let work = Scratch::new("reads");
    let add = |name: &str, seed, bytes| {
        let file = work.join(name);
        tree::noise_file(&file, seed, bytes);
        text(&node.json(["add", "--local", utf8(&file)])["cid"])
    };
    let (big, small) = (add("big", 1, BYTES), add("small", 2, 256 << 10));
    let mut socket = UnixStream::connect(node.data_dir().join("socket")).expect("it listens");
    let mut dice = StdRng::seed_from_u64(3);
    let mut measure = |what: &str, reads: usize, reference: &str, length: u64, most: u64| {
        let mut times = Vec::with_capacity(reads);
        for _ in 0..reads {
            let offset = dice.random_range(0..=most - length);
            let started = Instant::now();
            let answer = cat(&mut socket, reference, offset, length);
            times.push(started.elapsed().as_secs_f64() * 1e3);
            assert!(answer.len() as u64 > length, "it is not all there");
        }
        times.sort_by(f64::total_cmp);
        println!("{what} p50_ms={:.3} p99_ms={:.3}", times[reads / 2], times[reads * 99 / 100]);
    };
    for _ in 0..2 {
        measure("reads_of_4_KiB", 10_000, &big, 4096, BYTES);
        measure("cat_of_256_KiB", 1000, &small, 256 << 10, 256 << 10);
    }
}

/// By hand, as above.
#[test]
#[ignore = "half a minute; prints figures"]
fn the_time_of_two_hundred_who_read_at_once() {
    const CLIENTS: u64 = 200;
    const READS: u64 = 50;
    let node = NODE.to_measure().daemon().start();
    let work = Scratch::new("crowd");
    let file = work.join("file");
    tree::noise_file(&file, 4, CLIENTS << 20);
    let root = text(&node.json(["add", "--local", utf8(&file)])["cid"]);
    let content = fs::read(&file).expect("it is there");
    let began = Instant::now();
    let mut times: Vec<f64> = thread::scope(|scope| {
        let readers: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let (node, root, content) = (&node, &root, &content);
                scope.spawn(move || {
                    let mut socket = UnixStream::connect(node.data_dir().join("socket")).expect("it listens");
                    let read = |at: u64| {
                        let (offset, started) = ((client << 20) + at * 4096, Instant::now());
                        let answer = cat(&mut socket, root, offset, 4096);
                        let wanted = &content[offset as usize..][..4096];
                        assert!(answer.windows(4096).any(|part| part == wanted), "other bytes came");
                        started.elapsed().as_secs_f64() * 1e3
                    };
                    (0..READS).map(read).collect::<Vec<_>>()
                })
            })
            .collect();
        readers.into_iter().flat_map(|reader| reader.join().expect("it read")).collect()
    });
    times.sort_by(f64::total_cmp);
    let a_second = times.len() as f64 / began.elapsed().as_secs_f64();
    println!(
        "reads_a_second={a_second:.0} p50_ms={:.2} p99_ms={:.2}",
        times[times.len() / 2],
        times[times.len() * 99 / 100]
    );
}

/// By hand, as above.
#[test]
#[ignore = "a minute; prints figures"]
fn what_one_name_of_a_hundred_thousand_costs() {
    const ENTRIES: usize = 100_000;
    let holder = NODE.to_measure().daemon().start();
    let link = Link::new(Duration::ZERO, 1 << 30);
    let way = format!("/ip4/127.0.0.1/tcp/{}", link.to(holder.tcp_port()));
    let reader = NODE.to_measure().daemon().capacity("0").bootstrap_address(way).start();
    until("it knows the holder", LONG, || check(reader.known_peers() == 1, "nobody"));
    let work = Scratch::new("entries");
    let directory = work.join("directory");
    fs::create_dir(&directory).expect("a directory");
    for entry in 0..ENTRIES {
        fs::write(directory.join(format!("entry {entry}")), entry.to_string()).expect("a file");
    }
    let root = text(&holder.json(["add", "--replicas", "1", utf8(&directory)])["cid"]);
    let costs = |what: &str, arguments: &[&str]| {
        let (before, began) = (link.carried_down(), Instant::now());
        let said = reader.run(arguments).ok().text();
        println!("{what} ms={:.0} bytes={}", began.elapsed().as_secs_f64() * 1e3, link.carried_down() - before);
        said
    };
    assert_eq!(costs("one_name", &["cat", &format!("{root}/entry 77777")]), "77777");
    let listed = costs("all_names", &["ls", &root]);
    assert_eq!(listed.lines().count(), ENTRIES);
}

#[test]
fn stalled_readers_share_one_read_ahead_and_block_no_other_reader() {
    let node = NODE.daemon().start();
    let work = Scratch::new("stalled");
    let file = work.join("film");
    let root = node.keep(&file, 31, 24 << 20);
    let before = node.memory_now();
    let stall = |_| {
        let mut reader = node.command(["cat", &root]).stdout(Stdio::piped()).spawn().expect("it starts");
        reader.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the first byte");
        reader
    };
    let stalled: Vec<_> = (0..40).map(stall).collect();
    node.gives(&root, &file);
    assert!(node.run(["export", &root]).ok().stdout.len() > 24 << 20);
    let grown = node.memory_now().saturating_sub(before);
    assert!(grown < 320 << 20, "{grown} bytes; 40 windows of 16 MiB are twice the limit");
    let content = fs::read(&file).expect("it is there");
    for (at, mut reader) in stalled.into_iter().enumerate() {
        // A reader whose pipe is closed ends.
        reader.stdout.take_if(|_| at % 20 != 0);
        let rest = reader.wait_with_output().expect("it ends").stdout;
        assert!(at % 20 != 0 || rest == content[1..]);
    }
}

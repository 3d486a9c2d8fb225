//! Benchmarks the latency and throughput of reads.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    thread,
    time::{Duration, Instant},
};

use p2p_tests::process::{
    Cluster, ScratchDir, TIMEOUT, link::WanLink, text, timing::median, tree, utf8, wait::check, wait_until,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::NODE;

/// Requests a range of `reference` on a persistent connection and returns the raw response.
fn cat(socket: &mut UnixStream, reference: &str, offset: u64, length: u64) -> Vec<u8> {
    let body = format!(r#"{{"reference":"{reference}","offset":{offset},"length":{length}}}"#);
    let head = "POST /v3/cat HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length:";
    write!(socket, "{head} {}\r\n\r\n{body}", body.len()).expect("write");
    let (mut response, mut buffer) = (Vec::new(), vec![0; 1 << 19]);
    while !response.ends_with(b"\r\n0\r\n\r\n") {
        let more = socket.read(&mut buffer).expect("read");
        assert!(more > 0, "the daemon closed the connection: {}", String::from_utf8_lossy(&response));
        response.extend_from_slice(&buffer[..more]);
    }
    response
}

pub fn small_reads() {
    const BYTES: u64 = 1 << 30;
    let node = NODE.for_benchmark().daemon().start();
    let work = ScratchDir::new("reads");
    let add = |name: &str, seed, bytes| {
        let file = work.join(name);
        tree::write_random(&file, seed, bytes);
        text(&node.json(["add", "--local", utf8(&file)])["cid"])
    };
    let (big, small) = (add("big", 1, BYTES), add("small", 2, 256 << 10));
    let mut socket = UnixStream::connect(node.data_dir().join("socket")).expect("connect");
    let mut rng = StdRng::seed_from_u64(3);
    let mut measure = |what: &str, reads: usize, reference: &str, length: u64, size: u64| {
        let mut times = Vec::with_capacity(reads);
        for _ in 0..reads {
            let offset = rng.random_range(0..=size - length);
            let started = Instant::now();
            let response = cat(&mut socket, reference, offset, length);
            times.push(started.elapsed().as_secs_f64() * 1e3);
            assert!(response.len() as u64 > length, "the response is truncated");
        }
        times.sort_by(f64::total_cmp);
        println!("{what} p50_ms={:.3} p99_ms={:.3}", times[reads / 2], times[reads * 99 / 100]);
    };
    for _ in 0..2 {
        measure("reads_of_4_KiB", 10_000, &big, 4096, BYTES);
        measure("cat_of_256_KiB", 1000, &small, 256 << 10, 256 << 10);
    }
}

pub fn concurrent_readers() {
    const CLIENTS: u64 = 200;
    const READS: u64 = 50;
    let node = NODE.for_benchmark().daemon().start();
    let work = ScratchDir::new("crowd");
    let file = work.join("file");
    tree::write_random(&file, 4, CLIENTS << 20);
    let root = text(&node.json(["add", "--local", utf8(&file)])["cid"]);
    let content = fs::read(&file).expect("read");
    let began = Instant::now();
    let mut times: Vec<f64> = thread::scope(|scope| {
        let readers: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let (node, root, content) = (&node, &root, &content);
                scope.spawn(move || {
                    let mut socket = UnixStream::connect(node.data_dir().join("socket")).expect("connect");
                    let read = |index: u64| {
                        let (offset, started) = ((client << 20) + index * 4096, Instant::now());
                        let response = cat(&mut socket, root, offset, 4096);
                        let expected = &content[offset as usize..][..4096];
                        assert!(
                            response.windows(4096).any(|part| part == expected),
                            "the response has the wrong bytes"
                        );
                        started.elapsed().as_secs_f64() * 1e3
                    };
                    (0..READS).map(read).collect::<Vec<_>>()
                })
            })
            .collect();
        readers.into_iter().flat_map(|reader| reader.join().expect("join thread")).collect()
    });
    times.sort_by(f64::total_cmp);
    let per_second = times.len() as f64 / began.elapsed().as_secs_f64();
    println!(
        "reads_a_second={per_second:.0} p50_ms={:.2} p99_ms={:.2}",
        times[times.len() / 2],
        times[times.len() * 99 / 100]
    );
}

pub fn lookup_in_a_large_directory() {
    const ENTRIES: usize = 100_000;
    let holder = NODE.for_benchmark().daemon().start();
    let link = WanLink::new(Duration::ZERO, 1 << 30);
    let address = format!("/ip4/127.0.0.1/tcp/{}", link.proxy_tcp(holder.tcp_port()));
    let reader = NODE.for_benchmark().daemon().capacity("0").bootstrap_address(address).start();
    wait_until("the holder is known", TIMEOUT, || check(reader.known_peers() == 1, "no peers"));
    let work = ScratchDir::new("entries");
    let directory = work.join("directory");
    fs::create_dir(&directory).expect("a directory");
    for entry in 0..ENTRIES {
        fs::write(directory.join(format!("entry {entry}")), entry.to_string()).expect("a file");
    }
    let root = text(&holder.json(["add", "--replicas", "1", utf8(&directory)])["cid"]);
    let measure = |what: &str, arguments: &[&str]| {
        let (before, began) = (link.bytes_down(), Instant::now());
        let stdout = reader.run(arguments).ok().text();
        println!("{what} ms={:.0} bytes={}", began.elapsed().as_secs_f64() * 1e3, link.bytes_down() - before);
        stdout
    };
    assert_eq!(measure("one_name", &["cat", &format!("{root}/entry 77777")]), "77777");
    let listed = measure("all_names", &["ls", &root]);
    assert_eq!(listed.lines().count(), ENTRIES);
}

pub fn encrypted_read_speed() {
    // With one copy on two nodes, half of the chunks belong on the peer.
    let cluster = Cluster::start(NODE.for_benchmark(), 2);
    let work = ScratchDir::new("speed");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::write_random(&file, 9, 256 << 20);
    let plain = text(&cluster[0].json(["add", "--replicas", "1", utf8(&file)])["cid"]);
    let added = cluster[0].json(["add", "--replicas", "1", "--encrypt", utf8(&file)]);
    let sealed = format!("{}#{}", text(&added["cid"]), text(&added["key"]));
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..7 {
        for (times, reference) in times.iter_mut().zip([&plain, &sealed]) {
            let started = Instant::now();
            cluster[0].get(reference, &copy);
            times.push(started.elapsed().as_secs_f64());
            fs::remove_file(&copy).expect("remove file");
        }
    }
    let [plain, sealed] = times.map(median);
    println!("plain_s={plain:.3} encrypted_s={sealed:.3} encrypted_speed_of_plain={:.3}", plain / sealed);
}

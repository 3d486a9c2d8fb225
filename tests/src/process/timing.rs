//! Timed workloads that benchmarks and tests share. No test asserts these times.

use std::{
    fs,
    time::{Duration, Instant},
};

use super::{Cluster, Daemon, Program, ScratchDir, TIMEOUT, link::WanLink, text, tree, utf8, wait::check, wait_until};

/// Returns the median of `times`.
///
/// # Panics
/// If `times` is empty.
pub fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    // An even count has two values in the middle.
    (times[(times.len() - 1) / 2] + times[times.len() / 2]) / 2.0
}

/// Returns the median seconds to add and to get a file of `bytes`, most of whose chunks belong on peers. Runs at least
/// three rounds and continues until `is_done`. Each round increments `seed` to get a new file.
#[track_caller]
pub fn time_add_and_get(
    node: &Daemon,
    work: &ScratchDir,
    bytes: u64,
    seed: &mut u64,
    is_done: impl Fn() -> bool,
) -> [f64; 2] {
    let (file, copy) = (work.join("file"), work.join("copy"));
    let (mut adds, mut gets) = (Vec::new(), Vec::new());
    while adds.len() < 3 || !is_done() {
        *seed += 1;
        tree::write_random(&file, *seed, bytes);
        let started = Instant::now();
        // A copy may be assigned to a malicious peer.
        let root = node.add_best_effort(&file, &["--replicas", "1"]);
        adds.push(started.elapsed().as_secs_f64());
        let started = Instant::now();
        node.get(&root, &copy);
        gets.push(started.elapsed().as_secs_f64());
        tree::assert_same(&file, &copy);
        fs::remove_file(&copy).expect("remove file");
    }

    [adds, gets].map(median)
}

/// Returns the CPU time that a daemon has used, in seconds.
///
/// # Panics
/// If it is not running.
pub fn cpu_seconds(node: &Daemon) -> f64 {
    process_cpu_seconds(node.pid(), CpuOwner::Process)
}

/// Whose CPU time is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CpuOwner {
    /// The process's own threads.
    Process,
    /// The children that the process has waited for.
    Children,
}

/// Returns the CPU time that a process or its children have used, in seconds.
///
/// # Panics
/// If it is not running.
pub fn process_cpu_seconds(pid: u32, owner: CpuOwner) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("read");
    let user_time_field = if owner == CpuOwner::Process { 11 } else { 13 };
    // The fields follow the process name, which may contain any character. A tick is 10 ms.
    let fields = stat.rsplit(')').next().expect("stat fields").split_whitespace();
    fields.skip(user_time_field).take(2).map(|ticks| ticks.parse::<f64>().expect("a number") / 100.0).sum()
}

/// Returns the seconds for a get and an add of `bytes`, with a peer that listens on `listen` and is dialled at
/// `address`.
pub fn time_over_link(program: Program, listen: &str, bytes: u64, address: impl Fn(&Daemon) -> String) -> (f64, f64) {
    // The add uses a second, empty peer, so that the adding node has nothing to fetch meanwhile.
    let [holder, empty] = [(), ()].map(|()| program.daemon().listen([listen]).start());
    let far = |from| program.daemon().listen([listen]).bootstrap_address(address(from));
    let work = ScratchDir::new("far");
    let files = ["read", "added", "small"].map(|name| work.join(name));
    (1..).zip(&files).for_each(|(seed, file)| tree::write_random(file, seed, if seed == 3 { 1000 } else { bytes }));
    let root = text(&holder.json(["add", "--local", utf8(&files[0])])["cid"]);
    let timed = |work: &dyn Fn()| {
        let started = Instant::now();
        work();
        started.elapsed().as_secs_f64()
    };
    let reader = far(&holder).capacity("0").start();
    wait_until("the holder is known", TIMEOUT, || check(reader.known_peers() == 1, "no peers"));
    let get = timed(&|| drop(reader.get(&root, &work.join("copy"))));
    drop(reader);
    let adder = far(&empty).start();
    wait_until("the holder is known", TIMEOUT, || check(adder.known_peers() == 1, "no peers"));
    // This small add absorbs the wait for the first discovery round.
    adder.add(&files[2]);
    (get, timed(&|| drop(adder.add(&files[1]))))
}

/// Reads a file from holders that are each behind their own link. Returns the fraction of the file received over each
/// link, and the speed relative to the fastest link.
pub fn read_over_links<const HOLDERS: usize>(
    program: Program,
    bytes_per_second: [u64; HOLDERS],
) -> ([f64; HOLDERS], f64) {
    const BYTES: u64 = 48 << 20;
    let holders = Cluster::start(program, HOLDERS);
    let work = ScratchDir::new("holders");
    let file = work.join("file");
    tree::write_random(&file, 2, BYTES);
    let root = text(&holders[0].add(&file)["cid"]);
    let links = bytes_per_second.map(|speed| WanLink::new(Duration::from_millis(10), speed));
    let addresses = links.iter().zip(&holders.nodes);
    let addresses = addresses.map(|(link, node)| format!("/ip4/127.0.0.1/tcp/{}", link.proxy_tcp(node.tcp_port())));
    let options = program.daemon().capacity("0");
    let reader = addresses.fold(options, |options, address| options.bootstrap_address(address)).start();
    wait_until("the latency of every peer is measured", TIMEOUT, || {
        let peers = reader.json_lines(["peers"]);
        let far = peers.iter().filter(|peer| peer["latency"].as_f64().is_some_and(|latency| latency >= 0.02)).count();
        check(far == HOLDERS, format!("{peers:?}"))
    });
    let before = links.each_ref().map(WanLink::bytes_down);
    let (started, copy) = (Instant::now(), work.join("copy"));
    reader.get(&root, &copy);
    let seconds = started.elapsed().as_secs_f64();
    tree::assert_same(&file, &copy);
    let mut shares = links.each_ref().map(WanLink::bytes_down);
    for (share, before) in shares.iter_mut().zip(before) {
        *share -= before;
    }
    let fastest = bytes_per_second.into_iter().max().expect("not empty") as f64;
    let shares = shares.map(|share| share as f64 / BYTES as f64);
    assert!(shares.iter().sum::<f64>() < 1.5, "chunks were fetched twice: {shares:?}");
    (shares, BYTES as f64 / fastest / seconds)
}

#[cfg(test)]
mod tests {
    use super::median;

    #[test]
    fn median_of_an_even_count_lies_between_the_middle_values() {
        assert_eq!(median(vec![9.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![3.0, 1.0]), 2.0);
        assert_eq!(median(vec![9.0, 1.0, 2.0, 4.0]), 3.0);
    }
}

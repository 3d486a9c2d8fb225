//! Daemons that can be killed, wiped, partitioned, filled and corrupted.
//!
//! With root, each has its own network namespace on a shared LAN, and the last has a small disk. Without root, all use
//! loopback: SIGSTOP simulates a partition, and a tiny capacity simulates a full disk.

use std::{
    collections::BTreeSet,
    fs,
    io::{Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, MutexGuard, PoisonError, TryLockError},
};

use rand::{RngExt, rngs::StdRng};
use rustix::process::Signal;

use super::ChaosConfig;
use crate::process::{
    CommandOutput, Daemon, ScratchDir,
    mounts::SmallDisk,
    namespace::{self, IpVersion, Lan},
};

/// Port of each daemon on the LAN.
const PORT: u16 = 4242;
/// Size of the small disk: the store's reserve plus space for one node's share.
const SMALL_DISK_MEBIBYTES: u32 = 512;
/// File name of the identity key.
const IDENTITY: &str = "identity.key";
/// A capacity that is reached almost at once.
const TINY_CAPACITY: &str = "1MiB";

/// The daemons of a chaos run.
#[derive(Debug)]
pub struct ChaosCluster {
    nodes: Vec<Mutex<Daemon>>,
    directories: Vec<PathBuf>,
    lan: Option<Lan>,
    small_disk: Option<SmallDisk>,
    frozen: Mutex<BTreeSet<usize>>,
    _scratch: ScratchDir,
}

/// What a node keeps when its disk is wiped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WipeKeeps {
    /// The identity key, so the same peer returns empty.
    Identity,
    /// Nothing, so the node returns as a new peer.
    Nothing,
}

impl ChaosCluster {
    /// Starts the daemons, and calls `report` for each feature that this host lacks.
    pub fn start(config: &ChaosConfig, report: impl Fn(String)) -> Self {
        let scratch = ScratchDir::new("chaos");
        let lan = match namespace::skip_reason() {
            None => Some(Lan::new(config.nodes, IpVersion::V4)),
            Some(reason) => {
                report(format!("no network namespaces ({reason}): partitions use SIGSTOP"));
                None
            }
        };
        let small_disk = SmallDisk::new(SMALL_DISK_MEBIBYTES)
            .inspect_err(|reason| report(format!("no small disk ({reason}): a tiny capacity simulates a full disk")))
            .ok();
        let mut directories = Vec::new();
        let mut nodes: Vec<Daemon> = Vec::new();
        for index in 0..config.nodes {
            let mut options = config.program.daemon().arguments(config.settings.iter().cloned());
            if config.is_far(index) {
                options = options.arguments(["--site", "cottage", "--trust-site"]);
            }
            let mut prefix = vec![];
            if lan.is_some() {
                options = options.listen([address(index)]);
                for other in (0..config.nodes).filter(|other| *other != index) {
                    options = options.bootstrap_address(address(other));
                }
            }
            let disk = small_disk.as_ref().filter(|_| index + 1 == config.nodes);
            let inside = disk.map_or_else(|| scratch.path().to_owned(), |disk| disk.path().to_owned());
            let name = format!("node-{index}");
            options = options.data_dir(inside.join(&name));
            let outside = disk.map_or(inside, SmallDisk::external_path);
            directories.push(outside.join(&name));
            prefix.extend(disk.map(SmallDisk::namespace));
            prefix.extend(lan.as_ref().map(|lan| lan.namespace(index)));
            if !prefix.is_empty() {
                prefix.insert(0, "nsenter".into());
                options = options.prefix(prefix);
            }
            if lan.is_none() {
                for other in &nodes {
                    options = options.bootstrap(other);
                }
            }
            nodes.push(options.start());
        }
        if lan.is_none() {
            // Each node keeps its first address, which stays valid even if its peer id changes.
            let addresses: Vec<String> =
                nodes.iter().flat_map(|node| node.listen().iter()).map(|address| without_peer_id(address)).collect();
            for node in &mut nodes {
                node.keep_addresses();
                let own: Vec<String> = node.listen().iter().map(|address| without_peer_id(address)).collect();
                let mut options = node.options().clone();
                for address in addresses.iter().filter(|address| !own.contains(address)) {
                    options = options.bootstrap_address(address);
                }
                *node.options() = options;
            }
        }
        let (nodes, frozen) = (nodes.into_iter().map(Mutex::new).collect(), Mutex::default());
        Self { nodes, directories, lan, small_disk, frozen, _scratch: scratch }
    }

    /// Returns whether real network partitions are available.
    pub fn has_lan(&self) -> bool {
        self.lan.is_some()
    }

    /// Returns whether the last node has a small disk.
    pub fn has_small_disk(&self) -> bool {
        self.small_disk.is_some()
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a command for node `index` and its peer id, or `None` if it is down, frozen, starting or stopping.
    pub fn command<S: AsRef<std::ffi::OsStr>>(
        &self,
        index: usize,
        args: impl IntoIterator<Item = S>,
    ) -> Option<(Command, String)> {
        let mut node = match self.nodes[index].try_lock() {
            Ok(node) => node,
            Err(TryLockError::Poisoned(node)) => node.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        if !node.is_alive() || self.frozen().contains(&index) {
            return None;
        }
        let mut command = node.command(args);
        command.arg("--json");
        Some((command, node.peer_id().to_owned()))
    }

    /// Runs a command on node `index`, if it is available.
    pub fn run<S: AsRef<std::ffi::OsStr>>(
        &self,
        index: usize,
        args: impl IntoIterator<Item = S>,
    ) -> Option<CommandOutput> {
        self.command(index, args).map(|(command, _)| CommandOutput::run(command))
    }

    /// Returns the peer ids in node order.
    pub fn peers(&self) -> Vec<String> {
        (0..self.count()).map(|index| self.node(index).peer_id().to_owned()).collect()
    }

    /// Returns the first node that exited unexpectedly, with the tail of its log.
    pub fn find_crashed(&self, should_run: impl Fn(usize) -> bool) -> Option<(usize, String)> {
        (0..self.count()).filter(|index| should_run(*index)).find_map(|index| {
            let mut node = self.node(index);
            (!node.is_alive()).then(|| (index, tail(&node.log())))
        })
    }

    /// Writes each daemon's log to its own file in `directory`.
    pub fn save_logs(&self, directory: &Path) -> std::io::Result<()> {
        fs::create_dir_all(directory)?;
        (0..self.count())
            .try_for_each(|index| fs::write(directory.join(format!("node-{index}.log")), self.node(index).log()))
    }

    /// Kills a daemon with SIGKILL.
    pub fn kill(&self, index: usize) {
        self.node(index).kill();
    }

    /// Restarts a daemon.
    ///
    /// # Errors
    /// Returns the exit status and log tail if the daemon does not become ready.
    pub fn restart(&self, index: usize) -> Result<(), String> {
        self.node(index).try_restart().map_err(|(status, log)| format!("{status}: {}", tail(&log)))
    }

    /// Deletes the data of a stopped daemon.
    pub fn wipe(&self, index: usize, keeps: WipeKeeps) -> std::io::Result<()> {
        for entry in fs::read_dir(&self.directories[index])? {
            let path = entry?.path();
            if keeps == WipeKeeps::Identity && path.file_name().is_some_and(|name| name == IDENTITY) {
                continue;
            }
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        Ok(())
    }

    /// Partitions these nodes from the rest. On a LAN they can still reach each other.
    pub fn partition(&self, indexes: &[usize]) {
        match &self.lan {
            Some(lan) => lan.partition(indexes),
            None => {
                self.frozen().extend(indexes);
                indexes.iter().for_each(|index| self.node(*index).signal(Signal::STOP));
            }
        }
    }

    /// Ends the partition of these nodes.
    pub fn reconnect(&self, indexes: &[usize]) {
        match &self.lan {
            Some(lan) => lan.rejoin(indexes),
            None => {
                indexes.iter().for_each(|index| self.node(*index).signal(Signal::CONT));
                self.frozen().retain(|index| !indexes.contains(index));
            }
        }
    }

    /// Picks a node to fill: the one with the small disk, or else a random one.
    pub fn fillable(&self, rng: &mut StdRng) -> usize {
        if self.small_disk.is_some() { self.count() - 1 } else { rng.random_range(0..self.count()) }
    }

    /// Fills the small disk completely, or else restarts the node with a tiny capacity.
    pub fn fill(&self, index: usize) -> Result<(), String> {
        match &self.small_disk {
            Some(disk) => {
                // `dd` stops when the disk is full.
                disk.shell(
                    "dd if=/dev/zero of=ballast bs=1M 2>/dev/null; dd if=/dev/zero of=ballast2 bs=1k 2>/dev/null",
                );
                Ok(())
            }
            None => self.with_capacity(index, TINY_CAPACITY),
        }
    }

    /// Reverts `fill`.
    pub fn free_space(&self, index: usize) -> Result<(), String> {
        match &self.small_disk {
            Some(disk) => {
                disk.shell("rm -f ballast ballast2");
                Ok(())
            }
            None => self.with_capacity(index, "2GiB"),
        }
    }

    fn with_capacity(&self, index: usize, capacity: &str) -> Result<(), String> {
        {
            let mut node = self.node(index);
            node.kill();
            *node.options() = node.options().clone().capacity(capacity);
        }
        self.restart(index)
    }

    /// Flips a random bit in the node's segment files and describes its position. Returns `None` if they are empty.
    pub fn flip(&self, index: usize, rng: &mut StdRng) -> std::io::Result<Option<String>> {
        let files = segments(&self.directories[index])?;
        let total: u64 = files.iter().map(|(length, _)| length).sum();
        if total == 0 {
            return Ok(None);
        }
        let mut at = rng.random_range(0..total);
        for (length, path) in files {
            if at >= length {
                at -= length;
                continue;
            }
            let file = fs::OpenOptions::new().read(true).write(true).open(&path)?;
            let mut byte = [0];
            file.read_exact_at(&mut byte, at)?;
            byte[0] ^= 1 << rng.random_range(0..8);
            file.write_all_at(&byte, at)?;
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            return Ok(Some(format!("byte {at} of {length} of {name}")));
        }
        Ok(None)
    }

    /// Overwrites every occurrence of `bytes` in a stopped daemon's segments, and returns their number.
    pub fn destroy(&self, index: usize, bytes: &[u8]) -> std::io::Result<u64> {
        let mut times = 0;
        for (_, path) in segments(&self.directories[index])? {
            let text = fs::read(&path)?;
            let mut file = fs::OpenOptions::new().write(true).open(&path)?;
            for at in text.windows(bytes.len()).enumerate().filter(|(_, window)| *window == bytes).map(|(at, _)| at) {
                file.seek(SeekFrom::Start(at as u64))?;
                file.write_all(&vec![0x5a; bytes.len()])?;
                times += 1;
            }
        }
        Ok(times)
    }

    fn frozen(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.frozen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node(&self, index: usize) -> MutexGuard<'_, Daemon> {
        self.nodes[index].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn address(index: usize) -> String {
    format!("/ip4/10.94.0.{}/tcp/{PORT}", index + 1)
}

/// Strips the peer id from an address.
fn without_peer_id(address: &str) -> String {
    address.split("/p2p/").next().unwrap_or(address).to_owned()
}

/// Returns the length and path of each file in the segment directory, sorted by name.
fn segments(directory: &Path) -> std::io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory.join("segments"))? {
        let entry = entry?;
        let kind = entry.metadata()?;
        if kind.is_file() {
            found.push((kind.len(), entry.path()));
        }
    }
    found.sort_by(|a, b| a.1.cmp(&b.1));
    Ok(found)
}

/// Returns the last lines of a log.
fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(12)..].join("\n")
}

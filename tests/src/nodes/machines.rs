//! Simulates a set of machines: complete nodes, their disks, and the network links between them.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use libp2p::PeerId;
use p2p_node::{
    Settings,
    net::simulated::{self, LinkProfile, SimulatedNetwork, Topology},
    node::LocalNode,
    store::{Store, StoreImage},
};
use p2p_protocol::{Label, admission::Admission, placement::PairPolicy};

use super::{client::Client, clock::fast_forward};

/// The index of a machine. It is an index into [`LABELS`], except in networks with more machines than labels.
pub type Machine = usize;

pub const LABELS: [&str; 4] = ["nas", "desk", "pi", "laptop"];
/// The only machine that may lose its capacity, so that three remain for three copies.
pub const LAPTOP: Machine = 3;

/// The repair delay. It and the periods below are short, because simulating idle machines also costs processor time,
/// but they are far longer than any single step of a test.
pub const REPAIR_DELAY: Duration = Duration::from_secs(120);
pub const GRACE: Duration = Duration::from_secs(300);
pub const TRASH_PERIOD: Duration = Duration::from_secs(3600);
/// The time limit for the machines to settle, in simulated time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
pub const CAPACITY_BYTES: u64 = 1 << 30;

pub fn label(machine: Machine) -> String {
    LABELS.get(machine).map_or_else(|| format!("m{machine}"), ToString::to_string)
}

/// A copy of a machine's disk, excluding its identity key.
#[derive(Clone, Default)]
pub struct DiskImage {
    store: StoreImage,
    /// The files in the folders of the data directory, such as folder records.
    files: Vec<(PathBuf, Vec<u8>)>,
}

struct Host {
    settings: Settings,
    peer: PeerId,
    running: Option<(Client, Store)>,
    /// The state of the store when the machine was last killed.
    stopped: StoreImage,
    is_ephemeral: bool,
    is_full: bool,
    /// The side of the network partition that the machine is on. Only machines on the same side can reach each other.
    side: usize,
}

pub struct Machines {
    root: PathBuf,
    network: SimulatedNetwork,
    link: LinkProfile,
    hosts: Vec<Host>,
    /// The policy that each machine is given at its next start.
    pub pair_policy: PairPolicy,
    /// The seed from which the machines' identities are derived. Unlike `seed`, it does not change with each start.
    first_seed: u64,
    seed: u64,
}

pub const NEAR: LinkProfile = LinkProfile { latency: Duration::from_millis(1), ..LinkProfile::LAN };

impl Machines {
    /// Starts a private network of all machines.
    pub async fn found(root: &Path, seed: u64) -> Self {
        Self::found_with(root, seed, LABELS.len(), |_| ()).await
    }

    /// Starts a private network of the first `count` machines, with their settings passed through `configure`.
    pub async fn found_with(root: &Path, seed: u64, count: usize, configure: impl Fn(&mut Settings)) -> Self {
        Self::found_over(NEAR, root, seed, count, configure).await
    }

    /// Like [`found_with`](Self::found_with), but every pair of machines is connected by a link with the profile
    /// `link`.
    pub async fn found_over(
        link: LinkProfile,
        root: &Path,
        seed: u64,
        count: usize,
        configure: impl Fn(&mut Settings),
    ) -> Self {
        let network = SimulatedNetwork::new(seed, Topology::Full, link);
        let mut machines = Self {
            root: root.to_owned(),
            network,
            link,
            hosts: Vec::new(),
            pair_policy: PairPolicy::default(),
            first_seed: seed,
            seed,
        };
        for machine in 0..count {
            machines.add((machine > 0).then_some(0), &configure).await;
        }
        machines
    }

    /// Starts the next machine, with the join code of the `inviter`.
    pub async fn add(&mut self, inviter: Option<Machine>, configure: impl Fn(&mut Settings)) {
        let machine = self.set_up(inviter, configure);
        self.start(machine).await;
    }

    /// Kills the `inviter`, and then starts the next machine with its join code.
    pub async fn add_without_contact(&mut self, inviter: Machine) {
        let machine = self.set_up(Some(inviter), |_| ());
        self.kill(inviter).await;
        self.start(machine).await;
    }

    /// Starts the next machine as an ephemeral node, with the same time settings as the `inviter`.
    pub async fn add_ephemeral(&mut self, inviter: Machine) -> Machine {
        let like = self.hosts[inviter].settings.clone();
        let machine = self.set_up(Some(inviter), |settings| {
            settings.duty = like.duty;
            settings.trash_period = like.trash_period;
        });
        self.make_ephemeral(machine);
        self.start(machine).await;
        machine
    }

    /// Makes a machine ephemeral from its next start.
    pub fn make_ephemeral(&mut self, machine: Machine) {
        self.hosts[machine].is_ephemeral = true;
    }

    pub fn peer(&self, machine: Machine) -> PeerId {
        self.hosts[machine].peer
    }

    fn set_up(&mut self, inviter: Option<Machine>, configure: impl Fn(&mut Settings)) -> Machine {
        let machine = self.hosts.len();
        let label = &label(machine);
        let mut settings = Settings::new(&self.root.join(label).join("data")).expect("an absolute path");
        settings.label = Label::new(label);
        settings.capacity_bytes = Some(CAPACITY_BYTES);
        settings.duty.repair_delay = REPAIR_DELAY;
        settings.duty.grace = GRACE;
        settings.trash_period = TRASH_PERIOD;
        configure(&mut settings);
        if let Some(inviter) = inviter {
            settings.network = self.client(inviter).node.join_code().map(Admission::Invited);
        }
        let peer = give_identity(&settings.data_dir, self.first_seed.wrapping_mul(16) + machine as u64);
        let stopped = StoreImage::default();
        self.hosts.push(Host { settings, peer, running: None, stopped, is_ephemeral: false, is_full: false, side: 0 });
        machine
    }

    /// Replaces `machine` with a new machine that has the same label and joins through the `inviter`. Each machine can
    /// be replaced only once.
    pub async fn replace_machine(&mut self, machine: Machine, inviter: Machine) {
        self.kill(machine).await;
        let old = &self.hosts[machine].settings;
        let mut settings = Settings::new(&old.data_dir.with_file_name("new-data")).expect("an absolute path");
        settings.label = old.label.clone();
        settings.capacity_bytes = Some(CAPACITY_BYTES);
        settings.duty = old.duty;
        settings.trash_period = old.trash_period;
        settings.network = self.client(inviter).node.join_code().map(Admission::Invited);
        let peer =
            give_identity(&settings.data_dir, self.first_seed.wrapping_mul(16) + (LABELS.len() + machine) as u64);
        let _was_absent = fs::remove_dir_all(self.home(machine, ""));
        self.hosts[machine] = Host {
            settings,
            peer,
            running: None,
            stopped: StoreImage::default(),
            is_ephemeral: false,
            is_full: false,
            side: 0,
        };
        self.start(machine).await;
        self.move_to(machine, self.hosts[inviter].side);
    }

    /// Returns the file to which the first machine wrote the recovery code. The file survives the loss of that machine,
    /// as a printout would.
    pub fn recovery_file(&self) -> PathBuf {
        self.root.join(LABELS[0]).join("data/recovery.txt")
    }

    pub fn all(&self) -> std::ops::Range<Machine> {
        0..self.hosts.len()
    }

    pub fn with_peer_id(&self, peer_id: &str) -> Option<Machine> {
        self.hosts.iter().position(|host| host.peer.to_string() == peer_id)
    }

    /// Returns a path in the home directory of a machine's user.
    pub fn home(&self, machine: Machine, path: &str) -> PathBuf {
        self.root.join(label(machine)).join("home").join(path)
    }

    pub fn client(&self, machine: Machine) -> Client {
        self.hosts[machine].running.as_ref().expect("the machine runs").0.clone()
    }

    pub fn is_running(&self, machine: Machine) -> bool {
        self.hosts[machine].running.is_some()
    }

    /// Returns the machines that `machine` keeps dialling however long they are offline.
    pub fn dialled_by(&self, machine: Machine) -> Vec<Machine> {
        let peers = self.network.kept_dialled(self.hosts[machine].peer);
        (0..self.hosts.len()).filter(|other| peers.contains(&self.hosts[*other].peer)).collect()
    }

    pub fn is_full(&self, machine: Machine) -> bool {
        self.hosts[machine].is_full
    }

    /// Returns a machine's chunk store, whether or not the machine is running.
    pub fn store(&self, machine: Machine) -> Store {
        let host = &self.hosts[machine];
        match &host.running {
            Some((_, store)) => store.clone(),
            None => Store::from_image(host.stopped.clone(), CAPACITY_BYTES),
        }
    }

    /// Returns the running machines, grouped by their side of the network partition.
    pub fn groups(&self) -> Vec<Vec<Machine>> {
        let on_side = |side| (0..LABELS.len()).filter(move |at| self.is_running(*at) && self.hosts[*at].side == side);
        (0..=LABELS.len()).map(|side| on_side(side).collect()).collect()
    }

    /// Returns the machines that can reach each other and whose disks are not full, provided that this excludes at most
    /// one machine.
    pub fn quorum(&self) -> Vec<Machine> {
        let mut groups = self.groups();
        groups.iter_mut().for_each(|group| group.retain(|machine| !self.is_full(*machine)));
        groups.into_iter().find(|group| group.len() + 1 >= LABELS.len()).unwrap_or_default()
    }

    /// Waits until the running machines on each side of the network have [settled](crate::settled).
    pub async fn settled(&self) {
        let began = tokio::time::Instant::now();
        while let Err(why) = self.hosts.iter().try_for_each(|host| self.check_side(host.side)) {
            assert!(began.elapsed() < SETTLE_TIMEOUT, "the machines do not settle: {why}");
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
    }

    fn check_side(&self, side: usize) -> Result<(), String> {
        let running = self.hosts.iter().filter(|host| host.side == side).filter_map(|host| host.running.as_ref());
        crate::settled::check_settled(&Vec::from_iter(running.map(|(client, _)| client.node.status().report())))
    }

    /// Starts a machine, unless it is already running.
    pub async fn start(&mut self, machine: Machine) {
        self.try_start(machine).await.expect("the node starts");
    }

    /// Like [`start`](Self::start), but returns the error if the node refuses to start.
    pub async fn try_start(&mut self, machine: Machine) -> Result<(), String> {
        let host = &mut self.hosts[machine];
        if host.running.is_some() {
            return Ok(());
        }
        fs::create_dir_all(host.settings.data_dir.join("tmp")).expect("a data directory");
        let store = Store::from_image(host.stopped.clone(), host.settings.capacity_bytes.unwrap_or_default());
        if std::mem::take(&mut host.is_ephemeral) {
            store.make_ephemeral();
        }
        self.seed = self.seed.wrapping_mul(31).wrapping_add(1);
        let mut settings = host.settings.clone();
        settings.pair_policy = self.pair_policy;
        let node = LocalNode::start_simulated(settings, store.clone(), &self.network, self.seed).await;
        let node = node.map_err(|why| why.to_string())?;
        assert_eq!(node.ready().peer_id, host.peer.to_string());
        host.running = Some((Client::new(node), store));
        Ok(())
    }

    /// Kills a machine if it is running. Anything that its node writes while shutting down is discarded.
    pub async fn kill(&mut self, machine: Machine) {
        let host = &mut self.hosts[machine];
        let Some((client, store)) = host.running.take() else { return };
        // The node keeps running during its shutdown. Marking the disk as full keeps it from recording, in a synced
        // folder, a commit that is missing from the disk image.
        store.set_disk_full(true);
        host.stopped = store.image().expect("the store is open");
        store.set_disk_hanging(false);
        host.is_full = false;
        self.network.kill(host.peer);
        let _thrown_away = client.node.stop().await;
    }

    /// Shuts a machine down gracefully, and discards its disk.
    pub async fn end(&mut self, machine: Machine) {
        let host = &mut self.hosts[machine];
        let (client, _) = host.running.take().expect("the machine runs");
        client.node.stop().await.expect("it stops");
        self.network.kill(host.peer);
    }

    /// Moves a machine to one side of a network partition. Side 0 is the main side.
    pub fn move_to(&mut self, machine: Machine, side: usize) {
        self.hosts[machine].side = side;
        let peer = self.hosts[machine].peer;
        for other in &self.hosts {
            match other.side == side {
                true => self.network.connect(peer, other.peer),
                false => self.network.sever(peer, other.peer),
            }
        }
    }

    /// Makes a machine identify itself as this release of the program, with this protocol number.
    pub fn set_program(&self, machine: Machine, protocol: u32, version: &str) {
        self.network.set_program(self.hosts[machine].peer, protocol, version);
    }

    /// Makes a machine stop responding, while its connections stay open until it is killed.
    pub fn freeze(&self, machine: Machine) {
        self.network.freeze(self.hosts[machine].peer);
    }

    pub fn set_link(&mut self, link: LinkProfile) {
        self.link = link;
        self.network.set_link(link);
    }

    /// Advances the simulated time by `duration`. The clock jumps only if the links are fast, because a jump could time
    /// out a slow transfer.
    pub async fn wait(&self, duration: Duration) {
        if self.link.bytes_per_second < NEAR.bytes_per_second {
            tokio::time::sleep(duration).await;
        } else {
            fast_forward(duration).await;
        }
    }

    pub fn set_full(&mut self, machine: Machine, is_full: bool) {
        let host = &mut self.hosts[machine];
        if let Some((_, store)) = &host.running {
            store.set_disk_full(is_full);
            host.is_full = is_full;
        }
    }

    /// Returns the settings for the next start.
    pub fn settings(&mut self, machine: Machine) -> &mut Settings {
        &mut self.hosts[machine].settings
    }

    /// Sets the capacity for the next start to 0.
    pub fn remove_capacity(&mut self, machine: Machine) {
        self.hosts[machine].settings.capacity_bytes = Some(0);
    }

    pub fn image(&self, machine: Machine) -> DiskImage {
        let host = &self.hosts[machine];
        let running = host.running.as_ref().map(|(_, store)| store.image().expect("the store is open"));
        let files = self.data_files(machine).into_iter().filter_map(|path| Some((path.clone(), fs::read(path).ok()?)));
        DiskImage { store: running.unwrap_or_else(|| host.stopped.clone()), files: files.collect() }
    }

    /// Kills a machine and replaces its disk.
    pub async fn replace_disk(&mut self, machine: Machine, image: DiskImage) {
        self.kill(machine).await;
        for path in self.data_files(machine) {
            let _gone_already = fs::remove_file(path);
        }
        for (path, bytes) in image.files {
            fs::create_dir_all(path.parent().expect("a folder")).expect("a writable directory");
            fs::write(path, bytes).expect("a writable directory");
        }
        self.hosts[machine].stopped = image.store;
    }

    fn data_files(&self, machine: Machine) -> Vec<PathBuf> {
        let data_dir = &self.hosts[machine].settings.data_dir;
        let mut paths = files_below(data_dir);
        paths.retain(|path| path.parent() != Some(data_dir));
        paths
    }
}

/// Writes a pending identity key, which the node adopts when it starts. The key is derived from `seed` because peer ids
/// determine chunk placement.
fn give_identity(data_dir: &Path, seed: u64) -> PeerId {
    let key = simulated::keypair(seed);
    fs::create_dir_all(data_dir).expect("a writable directory");
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(data_dir.join("identity.next"));
    file.and_then(|mut file| file.write_all(&key.to_protobuf_encoding().expect("a key"))).expect("a new file");
    key.public().to_peer_id()
}

/// Returns the paths of all files below a directory.
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

//! Benchmarks small accesses on one machine: in the mount beside sshfs, and over WebDAV beside rclone. Neither baseline
//! syncs a file when it is closed.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

use p2p_tests::{
    drive::{DriveClient, local_command},
    mount::Mount,
    process::{ScratchDir, utf8},
};

use crate::{
    Setup,
    commands::{Server, command, output, require, seconds, sync_disk, timed},
    figures::{Figures, MIB, row_with_goal},
    input::{make_file, make_notes, warm},
    network::Network,
    refuse,
};

const IMAGE_BYTES: u64 = 512 * MIB;
const BLOCK_BYTES: u64 = 4096;
const READS: u64 = 2000;
const WRITES: u64 = 200;
const FILES: u64 = 5000;
const PUTS: u64 = 2000;
const SFTP_SERVERS: [&str; 3] =
    ["/usr/lib/openssh/sftp-server", "/usr/libexec/openssh/sftp-server", "/usr/lib/ssh/sftp-server"];
/// The pause before the timed `git status`. The kernel forgets our attributes within it, but not those of sshfs.
const PAUSE: Duration = Duration::from_secs(2);

pub fn run(setup: Setup) {
    require(&["fusermount3", "sshfs", "socat", "rclone", "git", "tar"]);
    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        round(setup, &mut figures);
    }
    println!("medians of {}", setup.rounds);
    for (task, goal) in
        [("random reads", "2"), ("synced writes", "5"), ("untar", "1.4"), ("git status", "2"), ("PUTs", "2")]
    {
        let baseline = if task == "PUTs" { "rclone" } else { "sshfs" };
        let ratio = figures.ratio(&format!("ours {task}"), &format!("{baseline} {task}"));
        row_with_goal(&format!("{task} / {baseline}, s"), ratio, goal);
    }
    row_with_goal("growth of the store from the writes, MiB", figures.spread("growth"), "20");
}

fn round(setup: Setup, figures: &mut Figures) {
    let work = ScratchDir::new("small");
    let [served, archive] = ["served", "notes.tar"].map(|name| work.join(name));
    let network = Network::found(setup.program, 1);
    make_input(&served, &archive);
    for name in ["disk", "repository"] {
        output(network[0].command(["add", "--name", name, utf8(&served.join(name))]));
    }
    warm(&served);
    let mount = Mount::start(&network[0], &work.join("ours"), &[]);
    let sshfs = SshfsMount::start(&served, &work);
    let stored_mebibytes = || -> f64 {
        let usage = command("du", ["-sm", utf8(network[0].data_dir())]).output().expect("du runs");
        String::from_utf8_lossy(&usage.stdout).split('\t').next().and_then(|size| size.parse().ok()).expect("a size")
    };
    for (side, top) in [("ours", mount.path()), ("sshfs", &sshfs.path)] {
        let mut record = |task: &str, measure: &dyn Fn() -> f64| {
            sync_disk();
            network.settle(Duration::from_millis(500));
            figures.record(&format!("{side} {task}"), measure());
        };
        let image = top.join("disk/image");
        record("random reads", &|| seconds(|| read_randomly(&image)));
        let before = stored_mebibytes();
        record("synced writes", &|| seconds(|| write_randomly(&image)));
        let growth = stored_mebibytes() - before;
        let status = || timed(command("git", ["-C", utf8(&top.join("repository")), "status"]));
        // The first run refreshes git's index.
        status();
        sleep(PAUSE);
        record("git status", &status);
        fs::create_dir(top.join("unpacked")).expect("a writable mount");
        record("untar", &|| timed(command("tar", ["-xf", utf8(&archive), "-C", utf8(&top.join("unpacked"))])));
        if side == "ours" {
            figures.record("growth", growth);
        }
    }

    let mut serve = local_command("rclone", work.path());
    serve.args(["serve", "webdav", "--addr", "127.0.0.1:0", "served"]);
    let mut rclone = Server::start(serve, &work.join("rclone.log"));
    let drive = DriveClient::with_password(&network[0], "drive");
    let servers =
        [("ours", drive.address.to_string(), "/dav/uploads"), ("rclone", rclone.wait_for_address(), "/uploads")];
    for (side, address, folder) in servers {
        sync_disk();
        network.settle(Duration::from_millis(500));
        figures.record(&format!("{side} PUTs"), seconds(|| upload(&address, folder, &drive.password)));
    }
}

fn make_input(served: &Path, archive: &Path) {
    fs::create_dir_all(served.join("disk")).expect("a writable directory");
    make_file(&served.join("disk/image"), IMAGE_BYTES);
    let repository = served.join("repository");
    make_notes(&repository, FILES);
    output(command("tar", ["-cf", utf8(archive), "-C", utf8(&repository), "."]));
    let git = [
        "-C",
        utf8(&repository),
        "-c",
        "gc.auto=0",
        "-c",
        "user.name=benchmark",
        "-c",
        "user.email=benchmark@example.org",
    ];
    for step in [&["init", "-q"][..], &["add", "."], &["commit", "-qm", "Add notes"], &["gc", "-q"]] {
        output(command("git", [&git, step].concat()));
    }
}

/// Returns distinct block offsets that are scattered over the image.
fn offsets(count: u64) -> impl Iterator<Item = u64> {
    // This polynomial permutes the blocks, whose count is a power of two.
    (1..=count).map(|number| number * (2 * 7_919 * number + 40_503) % (IMAGE_BYTES / BLOCK_BYTES) * BLOCK_BYTES)
}

fn read_randomly(image: &Path) {
    let file = File::open(image).expect("it exists");
    offsets(READS).for_each(|offset| file.read_exact_at(&mut [0; BLOCK_BYTES as usize], offset).expect("read"));
}

fn write_randomly(image: &Path) {
    let file = File::options().write(true).open(image).expect("it exists");
    for offset in offsets(WRITES) {
        file.write_all_at(&offset.to_le_bytes().repeat(BLOCK_BYTES as usize / 8), offset).expect("write");
        file.sync_all().expect("sync");
    }
}

/// Creates `folder` and its files, one request after another on one connection.
fn upload(address: &str, folder: &str, password: &str) {
    let stream = TcpStream::connect(address).expect("it listens");
    stream.set_nodelay(true).expect("a TCP socket");
    let mut responses = BufReader::new(&stream);
    let mut send = |line: String, body: &[u8]| {
        let head = format!("Host: {address}\r\nAuthorization: Bearer {password}\r\nContent-Length: {}", body.len());
        (&stream).write_all(&[format!("{line} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes(), body].concat()).expect("send");
        let lines = responses.by_ref().lines().map(|line| line.expect("a response").to_lowercase());
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        assert!(head[0].contains(" 201 "), "{line}: {head:?}");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        responses.read_exact(&mut vec![0; length.unwrap_or(0)]).expect("a body");
    };
    send(format!("MKCOL {folder}"), &[]);
    for number in 0..PUTS {
        let mut body = [0; 4000];
        blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut body);
        send(format!("PUT {folder}/{number}"), &body);
    }
}

/// sshfs, connected to OpenSSH's SFTP server without ssh.
struct SshfsMount {
    path: PathBuf,
    _processes: Server,
}

impl SshfsMount {
    fn start(served: &Path, work: &ScratchDir) -> Self {
        let server = SFTP_SERVERS.into_iter().find(|path| Path::new(path).exists());
        let server = server.unwrap_or_else(|| refuse("install OpenSSH's sftp-server"));
        let path = work.join("sshfs");
        fs::create_dir(&path).expect("a writable directory");
        // With `nofork`, socat connects the two programs directly.
        let client = format!("EXEC:sshfs -f -o passive \\:{} {},nofork", utf8(served), utf8(&path));
        let mut processes =
            Server::start(command("socat", [format!("EXEC:{server}"), client]), &work.join("sshfs.log"));
        let device = |path: &Path| fs::metadata(path).expect("the directory exists").dev();
        processes.wait_until(|_| (device(&path) != device(work.path())).then_some(()));
        Self { path, _processes: processes }
    }
}

impl Drop for SshfsMount {
    fn drop(&mut self) {
        // Unmounting fails harmlessly if sshfs has exited.
        let _ = command("fusermount3", ["-uz", utf8(&self.path)]).output();
    }
}

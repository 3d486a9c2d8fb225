//! Tests backup jobs that are killed, or lose their server, at a chosen request.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    thread,
};

use libtest_mimic::Trial;
use p2p_tests::process::{CommandOutput, TIMEOUT, UserHome, tree, utf8, wait::check, wait_until};

use super::{
    MIB, assert_same, back_up, founder, judge, quick_repository, restic,
    servers::{Server, with_rclone},
    snapshots,
};

pub fn trials() -> Vec<Trial> {
    vec![
        with_rclone("kill_at_each_request_of_a_run_leaves_a_whole_snapshot", killed_runs),
        with_rclone("kill_at_each_request_of_a_prune_leaves_a_whole_snapshot", killed_prunes),
        with_rclone("kill_at_each_request_of_an_erasure_loses_no_snapshot", killed_erasures),
        with_rclone("restore_that_is_killed_goes_on_where_it_was", killed_restore),
        with_rclone("outage_that_reads_as_404_drops_no_name_and_is_no_damage", outage),
    ]
}

#[derive(Default)]
struct Traffic {
    requests: AtomicU64,
    answered_bytes: AtomicU64,
    /// The number of the last request that is passed to the server. Its response is withheld. 0 disables this.
    last: AtomicU64,
    outage: Mutex<ProviderOutage>,
}

/// Makes downloads fail with status 404, as rclone does when its storage provider has an outage.
#[derive(Default)]
struct ProviderOutage {
    /// The path prefix of the downloads that fail.
    path: String,
    count: u64,
    /// Whether all downloads fail, whatever their path, once the first matching download has failed.
    spreads: bool,
}

impl ProviderOutage {
    fn hits(&mut self, head: &str) -> bool {
        let is_listing = head.contains("/ HTTP/");
        if self.count == 0 || is_listing || !head.starts_with(&format!("GET /{}", self.path)) {
            return false;
        }
        self.count -= 1;
        if self.spreads {
            self.path.clear();
        }
        true
    }
}

impl Traffic {
    fn is_cut(&self) -> bool {
        (1..=self.requests.load(SeqCst)).contains(&self.last.load(SeqCst))
    }

    fn pass_requests(&self, client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
        let mut client = BufReader::new(client);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if client.read_line(&mut head)? == 0 || self.is_cut() {
                    return Ok(());
                }
            }
            if self.outage.lock().expect("no panic").hits(&head) {
                head = head.replacen("GET /", "GET /absent/", 1);
            }
            let lowered = head.to_lowercase();
            let length = lowered.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            client.read_exact(&mut body)?;
            self.requests.fetch_add(1, SeqCst);
            server.write_all(&[head.as_bytes(), &body].concat())?;
        }
    }

    fn pass_answers(&self, mut server: &TcpStream, mut client: &TcpStream) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = server.read(&mut buffer)? {
            if !self.is_cut() {
                self.answered_bytes.fetch_add(length as u64, SeqCst);
                client.write_all(&buffer[..length])?;
            }
        }
        Ok(())
    }
}

/// A REST server of the directory `served`, behind a proxy that counts the requests.
struct CountingServer {
    _server: Server,
    address: String,
    traffic: Arc<Traffic>,
}

impl CountingServer {
    fn start(home: &UserHome) -> Self {
        let (server, address) = Server::rest(home);
        let (login, behind) = address.trim_end_matches('/').split_once('@').expect("a login");
        let behind: SocketAddr = behind.parse().expect("an address");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = format!("{login}@{}/", listener.local_addr().expect("an address"));
        let traffic = Arc::new(Traffic::default());
        let counted = traffic.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let traffic = counted.clone();
                thread::spawn(move || forward(&traffic, &client, behind));
            }
        });
        Self { _server: server, address, traffic }
    }

    /// Runs a command, and kills the daemon when it makes request `number`. Returns `false` if the command makes fewer
    /// requests.
    fn kill_at(&self, number: u64, home: &mut UserHome, arguments: &[&str]) -> bool {
        let Traffic { requests, last, .. } = &*self.traffic;
        last.store(requests.load(SeqCst) + number, SeqCst);
        let command = home.node.command(arguments);
        let running = thread::spawn(|| CommandOutput::run(command));
        wait_until("the request has come", TIMEOUT, || check(self.traffic.is_cut() || running.is_finished(), number));
        let is_cut = self.traffic.is_cut();
        if is_cut {
            home.node.kill();
        }
        let output = running.join().expect("it has run");
        last.store(0, SeqCst);
        if is_cut {
            home.node.restart();
        } else {
            output.ok();
        }
        is_cut
    }
}

fn forward(traffic: &Traffic, client: &TcpStream, behind: SocketAddr) -> io::Result<()> {
    let server = TcpStream::connect(behind)?;
    thread::scope(|scope| {
        scope.spawn(|| traffic.pass_answers(&server, client));
        let _client_is_gone = traffic.pass_requests(client, &server);
        server.shutdown(Shutdown::Write)
    })
}

fn start() -> (UserHome, CountingServer) {
    let home = UserHome::new(founder().start(), "mkdir files; echo 0 >files/count; echo secret >password");
    home.run("add --preserve --name files files").ok();
    quick_repository(&home, "served");
    let server = CountingServer::start(&home);
    back_up(&home, &server.address);
    (home, server)
}

fn restored_count(home: &UserHome) -> u64 {
    restic(home, "served", "dump --no-lock --tag complete --path /files latest /files/count").parse().expect("a number")
}

fn killed_runs() -> Result<(), String> {
    let (mut home, server) = start();
    for number in 1.. {
        home.shell(&format!("echo {number} >files/count"));
        home.run("add --name files files").ok();
        if !server.kill_at(number, &mut home, &["backup", "run", "usb"]) {
            assert!(number > 8, "a run has only {number} requests");
            break;
        }
        assert!((number - 1..=number).contains(&restored_count(&home)), "request {number}");
        home.run("backup run usb").ok();
    }
    judge(&home, "served");
    Ok(())
}

fn killed_erasures() -> Result<(), String> {
    for number in 1.. {
        // Each snapshot adds requests to an erasure, so with one repository the kills would never reach the last one.
        let (mut home, server) = start();
        home.shell(&format!("echo {number} >files/count; echo secret-{number} >files/passport"));
        for line in ["add --name files files", "backup run usb"] {
            home.run(line).ok();
        }
        let before = snapshots(&home, "served").len();
        let is_killed = server.kill_at(number, &mut home, &["erase", "files/passport", "--yes"]);
        wait_until("the job has resumed", TIMEOUT, || {
            let waits = home.text("erase");
            check(waits.contains("grace period") && !waits.contains("backup"), waits)
        });
        assert_eq!(snapshots(&home, "served").len(), before + 1, "request {number}");
        assert_eq!(restored_count(&home), number);
        assert!(!super::erase::decrypted(&home, "served").contains("secret-"), "request {number}");
        if !is_killed {
            assert!(number > 8, "an erasure has only {number} requests");
            judge(&home, "served");
            break;
        }
    }
    Ok(())
}

fn killed_prunes() -> Result<(), String> {
    let (mut home, server) = start();
    for number in 1.. {
        // Data that is kept shares a pack with data that is deleted, so the prune must repack it.
        home.shell(&format!("rm -rf gone; mkdir gone; echo {number} | tee gone/count >files/count"));
        tree::write_random(&home.path("gone/film"), number, MIB / 4);
        for line in ["add --name gone gone", "backup run usb", "add --name files files", "backup run usb", "rm gone"] {
            home.run(line).ok();
        }
        if !server.kill_at(number, &mut home, &["backup", "prune", "usb"]) {
            assert!(number > 8, "a prune has only {number} requests");
            break;
        }
        assert_eq!(restored_count(&home), number);
        home.run("backup prune usb").ok();
    }
    judge(&home, "served");
    Ok(())
}

fn killed_restore() -> Result<(), String> {
    const FILES: u64 = 16;
    const FILE_BYTES: u64 = 4 * MIB;
    let (home, server) = start();
    for seed in 0..FILES {
        tree::write_random(&home.path(&format!("files/part-{seed}")), seed, FILE_BYTES);
    }
    home.run("add --name files files").ok();
    home.run("backup run usb").ok();
    home.run("backup rm usb").ok();

    let password = home.path("password");
    let restore = ["backup", "restore", &server.address, "--password-file", utf8(&password)];
    let Traffic { requests, answered_bytes, .. } = &*server.traffic;
    let before = requests.load(SeqCst);
    founder().start().run(restore).ok();
    let whole = requests.load(SeqCst) - before;

    let mut new = UserHome::new(founder().start(), "");
    assert!(server.kill_at(whole * 7 / 8, &mut new, &restore));
    assert_eq!(new.fields("ls", &["name"]), [""; 0]);
    answered_bytes.store(0, SeqCst);
    new.run_words(&restore).ok();
    assert!(answered_bytes.load(SeqCst) < FILES * FILE_BYTES * 3 / 4, "{answered_bytes:?} were fetched again");
    new.run("get files -o got").ok();
    assert_same(&new, "got", utf8(&home.path("files")));
    Ok(())
}

fn outage() -> Result<(), String> {
    let (home, server) = start();
    let snapshot = home.shell("cd served; ls snapshots/*");
    home.run("add --name other password").ok();
    home.run("backup run usb").ok();
    let set = |outage| *server.traffic.outage.lock().expect("no panic") = outage;
    set(ProviderOutage { path: "data/".to_owned(), count: u64::MAX, spreads: true });
    assert!(home.run("backup verify usb").expect_code(1).stderr.contains("cannot be used now"));
    set(ProviderOutage { path: snapshot.clone(), count: u64::MAX, spreads: false });
    assert!(home.run("backup verify usb").expect_code(1).stderr.contains(&snapshot));
    assert_eq!(home.fields("backup", &["state"]), ["ok"]);

    let new = UserHome::new(founder().start(), "echo secret >password");
    let restore = || new.run(&format!("backup restore {} --password-file password", server.address));
    assert!(restore().expect_code(7).text().contains("one stored folder or file may be missing or out of date"));
    assert_eq!(new.fields("ls", &["name"]), ["other"]);
    set(ProviderOutage { path: snapshot, count: 1, spreads: false });
    restore().ok();
    assert_eq!(new.text("cat files/count"), "0");
    Ok(())
}

//! Tests the remedies for findings about machine identities. They need real daemons, because the simulated network
//! admits every peer and cannot have duplicate identities.

use std::{fs, process::Command};

use p2p_node::daemon::health::FindingKind;
use p2p_tests::process::{Daemon, DaemonOptions, Program, ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until};

const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));

/// A founder, and a laptop that has added a file.
struct RealMachines {
    nas: Daemon,
    laptop: Daemon,
    copy: Option<Daemon>,
    work: ScratchDir,
}

fn daemon(join_code: &str) -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", join_code)
}

fn join(nas: &Daemon, work: &ScratchDir) -> Daemon {
    let code = text(&nas.json(["network", "code"])["code"]);
    daemon(&code).bootstrap(nas).data_dir(work.join("laptop")).start()
}

impl RealMachines {
    fn start() -> Self {
        let work = ScratchDir::new("advice");
        let nas = daemon("").data_dir(work.join("nas")).start();
        let laptop = join(&nas, &work);
        laptop.wait_for_peers(1);
        fs::write(work.join("diary"), "dear diary").expect("a writable directory");
        laptop.run(["add", "--name", "diary", utf8(&work.join("diary"))]).ok();
        Self { nas, laptop, copy: None, work }
    }

    fn with_copy() -> Self {
        let mut machines = Self::start();
        let [from, to] = ["laptop", "copy"].map(|name| machines.work.join(name));
        machines.laptop.terminate();
        assert!(Command::new("cp").arg("-a").arg(from).arg(&to).status().expect("cp runs").success());
        machines.laptop.restart();
        machines.copy = Some(daemon("").data_dir(to).bootstrap(&machines.nas).start());
        machines
    }

    /// Returns the machine that is to get a new identity.
    fn patient(&self) -> &Daemon {
        self.copy.as_ref().unwrap_or(&self.laptop)
    }

    /// Runs the command that appears in the remedy's text, because a real daemon exposes the remedy only as text.
    fn cure(mut self, kind: FindingKind) {
        let (reader, words) = match kind {
            FindingKind::Excluded => (&self.laptop, "was locked out of the network"),
            FindingKind::CopyElsewhere => (&self.laptop, "is running elsewhere"),
            _ => (self.patient(), "is a copy of another machine"),
        };
        let advice = wait_until("it is found", TIMEOUT, || {
            let safety = reader.json(["status", "--check"])["safety"].take();
            check(text(&safety["summary"]).contains(words), &safety).map(|()| text(&safety["advice"][0]))
        });
        assert_eq!(advice.contains("` on the copy"), self.copy.is_some(), "{advice}");
        self.patient().run(advice.split('`').nth(1).expect("a command").split(' ').skip(1)).ok();
        if advice.contains("with --join and the code") {
            self.laptop.terminate();
            self.laptop = join(&self.nas, &self.work);
        }
        for machine in [&self.laptop, self.patient()] {
            wait_until("it has ended", TIMEOUT, || {
                let status = machine.json(["status", "--check"]);
                check(status["peers"] != 0 && !status["safety"].to_string().contains(words), &status)
            });
            assert_eq!(machine.run(["cat", "diary"]).ok().text(), "dear diary");
        }
    }
}

#[test]
fn a_copied_data_directory() {
    RealMachines::with_copy().cure(FindingKind::IdentityCopied);
    RealMachines::with_copy().cure(FindingKind::CopyElsewhere);
}

#[test]
fn an_excluded_machine() {
    let mut machines = RealMachines::start();
    let recovery = machines.work.join("nas/recovery.txt");
    let laptop = text(&machines.laptop.status()["peer_id"]);
    machines.nas.run(["network", "rotate", "--without", &laptop, "--recovery-file", utf8(&recovery)]).ok();
    // The laptop learns that it is locked out only when it tries to join with the new code.
    machines.laptop.terminate();
    machines.laptop = join(&machines.nas, &machines.work);
    machines.cure(FindingKind::Excluded);
}

//! Tests every combination of repository file type, fault, and the backup command that first encounters the fault. The
//! real restic verifies the results.

use std::collections::BTreeSet;

use libtest_mimic::Trial;
use p2p_tests::process::{UserHome, tree, utf8};

use super::{
    back_up,
    faulty_server::{FaultyServer, ServerFaults},
    founder, quick_repository, restic, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![trial("each_fault_of_each_file_meets_each_command", table)]
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum RepositoryFault {
    Missing,
    Empty,
    Damaged,
    /// Reading the file from disk fails with an I/O error.
    Unreadable,
    /// The server lists the file, but does not deliver it.
    Undelivered,
    /// Like `Undelivered`, but only for the duration of one command.
    Brief,
    Full,
    ReadOnly,
}

const FILES: [&str; 4] = ["files/old/a", "files/new/b", "files/new/c", "other/d"];

/// The test fixture. The repository `usb` has two snapshots of `files` and one of `other`, and `whole` is an intact
/// copy of the repository.
struct FaultBench {
    writer: UserHome,
    /// A machine of another network.
    heir: UserHome,
    server: FaultyServer,
}

fn table() -> Result<(), String> {
    use RepositoryFault::{Brief, Damaged, Empty, Full, Missing, ReadOnly, Undelivered, Unreadable};
    let (bench, objects) = FaultBench::new();
    let of_files = [Missing, Empty, Damaged, Unreadable, Undelivered, Brief];
    let cells = objects.iter().flat_map(|object| of_files.map(|fault| (&**object, fault)));
    for (object, fault) in cells.chain([("", Full), ("", ReadOnly)]) {
        for command in ["run", "verify", "prune"] {
            println!("{object:.16} is {fault:?}, and meets {command}");
            let target = bench.cause(object, fault);
            if command == "run" {
                bench.restore(&target, object, fault);
            }
            bench.meet(command, object, fault);
        }
    }
    Ok(())
}

impl FaultBench {
    /// Creates the fixture, and also returns one repository file of each type. Where possible, that is a file written
    /// by the second backup run.
    fn new() -> (Self, Vec<String>) {
        let writer = UserHome::new(founder().start(), "mkdir -p files/old other; echo a >files/old/a; echo d >other/d");
        quick_repository(&writer, "usb");
        writer.run("add --preserve --name files files").ok();
        writer.run("add --name other other").ok();
        back_up(&writer, "usb");
        writer.shell("(cd usb; find * -type f) >first; mkdir files/new");
        for (seed, file) in (0..).zip(&FILES[1..3]) {
            tree::write_random(&writer.path(file), seed, 10_000);
        }
        writer.run("add --name files files").ok();
        writer.run("backup run usb").ok();
        writer.run("backup rm usb").ok();
        let listed = writer.shell("cp -a usb whole; cd usb; ls config keys/*; find * -type f | grep -vxFf ../first");
        let objects = Vec::from_iter(listed.lines().map(str::to_owned).chain([format!("locks/{}", "ab".repeat(32))]));
        assert_eq!(objects.len(), 7, "{objects:?}");
        let server = FaultyServer::start(&writer.path("usb"));
        (Self { writer, heir: UserHome::new(founder().start(), "echo secret >password"), server }, objects)
    }

    /// Resets the repository to its intact state, applies `fault` to the file `object`, and returns the backup's
    /// target.
    fn cause(&self, object: &str, fault: RepositoryFault) -> String {
        use RepositoryFault::{Brief, Damaged, Empty, Full, Missing, ReadOnly, Undelivered, Unreadable};
        let home = &self.writer;
        let is_disk = matches!(fault, Missing | Empty | Damaged | Unreadable);
        let target = if is_disk { utf8(&home.path("usb")).to_owned() } else { self.server.address.clone() };
        *self.server.faults() = ServerFaults::default();
        home.shell("rm -r usb; cp -a whole usb");
        back_up(home, &target);
        // The first scheduled run may start only after the manual run above, so run once more before injecting the
        // fault.
        home.run("backup run usb").ok();
        let file = format!("usb/{object}");
        if object.starts_with("locks") {
            home.shell(&format!("head -c 200 /dev/urandom >{file}"));
        }
        let mut faults = self.server.faults();
        match fault {
            Missing => drop(home.shell(&format!("rm {file}"))),
            Empty => drop(home.shell(&format!(": >{file}"))),
            Damaged => drop(home.shell(&format!("printf damage | dd of={file} bs=1 seek=50 conv=notrunc 2>&1"))),
            // Reading `/proc/self/mem` from the start fails with an I/O error, because no process maps its lowest
            // addresses.
            Unreadable => drop(home.shell(&format!("ln -sf /proc/self/mem {file}"))),
            Undelivered | Brief => faults.undelivered = Some(home.path(&file)),
            Full => faults.upload_status = Some(507),
            ReadOnly => {
                faults.upload_status = Some(403);
                faults.deletion_status = Some(403);
            }
        }
        target
    }

    /// Returns the files that restic can restore with its own repair commands, from a copy of the repository without
    /// the unreadable file.
    fn restorable(&self, object: &str, fault: RepositoryFault) -> BTreeSet<&'static str> {
        let is_gone = !object.is_empty() && (fault != RepositoryFault::Damaged || !object.starts_with("data"));
        let gone = if is_gone { object } else { "nothing" };
        let script = format!(
            r#"rm -rf copy out; cp -a usb copy; rm -f copy/{gone} copy/locks/*
            try() {{ restic --no-cache -p password -r copy "$@" >/dev/null 2>&1 || true; }}
            try rebuild-index
            for name in files other; do try restore --no-lock latest --path /$name --target out; done
            for file in {}; do ! cmp -s $file out/$file || echo $file; done"#,
            FILES.join(" ")
        );
        let equal = self.writer.shell(&script);
        FILES.into_iter().filter(|file| equal.contains(file)).collect()
    }

    fn restore(&self, target: &str, object: &str, fault: RepositoryFault) {
        let said = self.heir.run(&format!("backup restore {target} --password-file password"));
        let original = |file: &str| std::fs::read(self.writer.path(file)).expect("it exists");
        let is_back = |file: &&str| self.heir.run(&format!("cat {file}")).stdout == original(file);
        let back = BTreeSet::from_iter(FILES.into_iter().filter(is_back));
        if back.len() == FILES.len() {
            said.ok();
        } else {
            assert!(["data", "keys", "snapshots"].iter().any(|part| object.starts_with(part)), "{}", said.stderr);
            let by_restic = self.restorable(object, fault);
            assert!(back.is_superset(&by_restic), "{back:?} and {by_restic:?}");
            assert!(object.starts_with("keys") || by_restic.contains("other/d"), "restic has not worked");
            // A missing snapshot leaves no trace, so the restore succeeds with the previous snapshot.
            let is_earlier = object.starts_with("snapshots") && fault == RepositoryFault::Missing;
            assert_eq!(said.code == 0, is_earlier, "{}", said.text());
        }
        for name in ["files", "other"] {
            let _may_be_absent = self.heir.run(&format!("rm --now {name}"));
        }
    }

    fn meet(&self, command: &str, object: &str, fault: RepositoryFault) {
        use RepositoryFault::{Brief, Damaged, Full, ReadOnly, Undelivered};
        let home = &self.writer;
        let refuses_writes = matches!(fault, Full | ReadOnly);
        if refuses_writes {
            home.run("add --name news password").ok();
        }
        let said = home.run(&format!("backup {command} usb"));
        let is_harmless = object.is_empty() || object.starts_with("locks");
        match command {
            "verify" => assert_eq!(said.code == 0, is_harmless, "{}", said.stderr),
            _ if refuses_writes => assert!(said.code != 0, "{}", said.text()),
            // The excluded faults can be detected only by reading all data, which `backup run` does not do.
            "run" if !matches!(fault, Damaged | Undelivered | Brief) => {
                said.ok();
                self.assert_whole();
            }
            _ => {}
        }
        if matches!(fault, Brief | Full | ReadOnly) {
            assert_ne!(home.fields("backup", &["state"]), ["damaged"]);
            *self.server.faults() = ServerFaults::default();
        }
        if refuses_writes {
            home.run("backup run usb").ok();
            restic(home, "usb", "dump --no-lock --path /news latest /news | cmp - password");
            home.run("rm --now news").ok();
        }
        let found = home.run("backup verify usb");
        if found.code != 0 {
            assert!(fault != Brief && found.stderr.contains("`p2p-node backup run usb`"), "{}", found.stderr);
            home.run("backup run usb").ok();
            home.run("backup verify usb").ok();
        }
        assert_eq!(home.fields("backup", &["state"]), ["ok"]);
        home.run("backup rm usb").ok();
        self.assert_whole();
    }

    /// Checks that all three snapshots are there, with everything in them.
    #[track_caller]
    fn assert_whole(&self) {
        assert!(restic(&self.writer, "usb", "check --no-lock --read-data").contains("no errors were found"));
        let listed = restic(&self.writer, "usb", "find --no-lock --tag complete '[a-d]'");
        assert_eq!(FILES.map(|file| listed.matches(file).count()), [2, 1, 1, 1], "{listed}");
    }
}

//! Data directories written by earlier versions (`tests/fixtures`), with those versions' recorded output.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use p2p_node::store::FORMAT;
use serde_json::Value;

use super::{CommandOutput, Daemon, DaemonOptions, ScratchDir, TIMEOUT, reaper, text, utf8};
use crate::nodes::machines::files_below;

/// The fixture for one on-disk format version.
#[derive(Clone, Copy, Debug)]
pub struct FormatFixture(pub u32);

impl FormatFixture {
    fn path(self, extension: &str) -> PathBuf {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/format-{}.{extension}", self.0));
        assert!(path.exists(), "format {} has no fixture: tests/fixtures/README.md says how to add one", self.0);
        path
    }

    /// Unpacks the fixture under `parent` and returns its data directory.
    ///
    /// # Panics
    /// If the format has no fixture.
    pub fn unpack(self, parent: &Path) -> PathBuf {
        let archive = File::open(self.path("tar")).expect("a readable fixture");
        tar::Archive::new(archive).unpack(parent).expect("unpack archive");
        let directory = parent.join(format!("format-{}", self.0));
        assert_eq!(fs::read_to_string(directory.join("format")).expect("read").trim(), self.0.to_string());
        directory
    }

    /// Returns the recorded output lines: CIDs first, then JSON.
    ///
    /// # Panics
    /// If the format has no fixture.
    pub fn recorded_output(self) -> Vec<String> {
        fs::read_to_string(self.path("answers")).expect("a readable fixture").lines().map(str::to_owned).collect()
    }

    /// Checks that `node`, running on the fixture, returns the recorded output and content.
    ///
    /// # Panics
    /// If it does not.
    pub fn check(self, node: &Daemon) {
        let (objects, cids): (Vec<_>, Vec<_>) =
            self.recorded_output().into_iter().partition(|line| line.starts_with('{'));
        let objects: Vec<Value> = objects.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let with = |field: &str| objects.iter().filter(|object| object.get(field).is_some()).collect::<Vec<_>>();
        let listed: Vec<_> = with("updated").into_iter().filter(|object| object.get("pinned").is_none()).collect();
        assert_eq!(listed[0]["publisher"], node.peer_id());
        assert_lines(&node.json_lines(["ls"]), &listed);
        assert_lines(&node.json_lines(["ls", "--pinned"]), &with("pinned"));
        if !with("time").is_empty() {
            assert_lines(&node.json_lines(["history", "tree"]), &with("time"));
        }
        for recorded in with("members") {
            let page = node.json(["network", "show"]);
            assert!(["name", "private", "key_version"].iter().all(|field| page[field] == recorded[field]), "{page}");
        }
        let work = ScratchDir::new("fixture");
        for (number, cid) in cids.iter().enumerate() {
            // `get` verifies every chunk against its CID.
            node.run(["get", cid, "-o", utf8(&work.join(number.to_string()))]).ok();
        }
        for entry in listed.iter().filter(|entry| entry["kind"] != "encrypted") {
            // `verify` compares the DAG with its manifest.
            node.run(["verify", &text(&entry["cid"])]).ok();
        }
    }
}

/// Unpacks the fixture `name`, a data directory that an earlier version has used, into `parent`. Returns the output
/// lines that were recorded for each command.
///
/// # Panics
/// If there is no such fixture.
pub fn unpack_used(name: &str, parent: &Path) -> BTreeMap<String, Vec<String>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let mut unpack = Command::new("tar");
    unpack.arg("--no-same-owner").arg("-xzf").arg(directory.join(format!("{name}.tar.gz"))).arg("-C").arg(parent);
    CommandOutput::run(unpack).ok();
    let recorded = fs::read_to_string(directory.join(format!("{name}.answers"))).expect("read");
    let sections = recorded.strip_prefix("# ").expect("a command").split("\n# ").map(|section| {
        let mut lines = section.lines().map(str::to_owned);
        (lines.next().expect("a command"), lines.collect())
    });
    sections.collect()
}

/// Starts a daemon on `data_dir` again and again, and kills it a little later each time, until the directory has the
/// current format. The kills so fall on all parts of its conversion.
///
/// # Panics
/// If a daemon exits by itself, or never converts the directory.
pub fn kill_during_conversion(options: &DaemonOptions, data_dir: &Path) {
    let is_converted = || fs::read_to_string(data_dir.join("format")).is_ok_and(|text| text == format!("{FORMAT}\n"));
    let mut lifetime = Duration::from_millis(5);
    while !is_converted() {
        assert!(lifetime < TIMEOUT, "the directory is never converted");
        let mut command = options.daemon_command(data_dir);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("spawn");
        reaper::register_process(child.id());
        let started = Instant::now();
        while started.elapsed() < lifetime && !is_converted() {
            sleep(Duration::from_millis(1));
        }
        child.kill().expect("send signal");
        assert_eq!(child.wait().expect("wait for child").code(), None, "the daemon exited before the kill");
        reaper::unregister_process(child.id());
        lifetime = lifetime.mul_f64(rand::random_range(1.05..1.25));
    }
}

/// Copies an empty restic repository, `red` or `blue`, to `target`. Its password is `secret`, and its key derivation is
/// fast. With a repository created by the daemon or by restic, every command spends half a second on scrypt.
///
/// # Panics
/// If `target` cannot be written.
pub fn copy_quick_repository(colour: &str, target: &Path) {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/quick-repositories").join(colour);
    for directory in ["data", "index", "keys", "locks", "snapshots"] {
        fs::create_dir_all(target.join(directory)).expect("create dir");
    }
    for file in files_below(&fixture) {
        fs::copy(&file, target.join(file.strip_prefix(&fixture).expect("it is inside"))).expect("copy file");
    }
}

/// Asserts that `lines` match `recorded`. Only the recorded fields are compared, because later versions may add more.
///
/// # Panics
/// If they differ.
#[track_caller]
pub fn assert_lines(lines: &[Value], recorded: &[&Value]) {
    assert_eq!(lines.len(), recorded.len(), "{lines:?}");
    for (line, recorded) in lines.iter().zip(recorded) {
        let mut fields = recorded.as_object().expect("an object").iter();
        assert!(fields.all(|(field, value)| line[field] == *value), "{line} was {recorded}");
    }
}

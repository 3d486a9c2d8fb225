//! Cleans up after a test run, even if it is killed.
//!
//! A killed process runs no destructors, so a shell waits on a pipe whose other end only this process holds. When the
//! pipe closes, the shell kills the daemons that are still registered, deletes the network namespaces and removes the
//! run's directory. Rust opens files close-on-exec, so no daemon inherits the pipe.

use std::{
    fs::Permissions,
    io::Write,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

const SCRIPT: &str = r#"
trap '' INT TERM HUP
root=$1
daemons=' '
namespaces=' '
while read -r word name; do
    case $word in
    daemon) daemons="$daemons$name " ;;
    ended) daemons="${daemons%%" $name "*} ${daemons#*" $name "}" ;;
    namespace) namespaces="$namespaces$name " ;;
    closed) namespaces="${namespaces%%" $name "*} ${namespaces#*" $name "}" ;;
    esac
done
for pid in $daemons; do kill -9 "$pid"; done
for name in $namespaces; do ip netns del "$name"; done
rm -rf "$root" || { sleep 1; rm -rf "$root"; }
"#;

struct Reaper {
    shell: Mutex<Child>,
    root: PathBuf,
}

static REAPER: OnceLock<Reaper> = OnceLock::new();

fn reaper() -> &'static Reaper {
    REAPER.get_or_init(|| {
        let root = tempfile::Builder::new()
            .prefix("p2p-tests-")
            // This is also the daemons' runtime directory, which they use only if it is private.
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .expect("create temporary dir")
            .keep();
        let shell = Command::new("sh")
            .args(["-c", SCRIPT, "reaper"])
            .arg(&root)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A separate process group keeps Ctrl-C from interrupting the clean-up.
            .process_group(0)
            .spawn()
            .expect("spawn");
        Reaper { shell: Mutex::new(shell), root }
    })
}

fn notify(word: &str, name: impl std::fmt::Display) {
    let mut shell = reaper().shell.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    // A dead reaper only means that the final clean-up does not happen.
    if let Some(pipe) = shell.stdin.as_mut() {
        let _ = writeln!(pipe, "{word} {name}");
    }
}

/// Returns the run's directory, which is removed however this process exits.
pub fn root() -> &'static Path {
    &reaper().root
}

/// Registers a child, to be killed if this process exits before [`unregister_process`].
pub fn register_process(pid: u32) {
    notify("daemon", pid);
}

/// Unregisters a child that has been waited for, since its pid may now be reused.
pub fn unregister_process(pid: u32) {
    notify("ended", pid);
}

/// Registers a network namespace, to be deleted if this process exits before [`unregister_namespace`].
pub fn register_namespace(namespace: &str) {
    notify("namespace", namespace);
}

/// Unregisters a deleted network namespace.
pub fn unregister_namespace(namespace: &str) {
    notify("closed", namespace);
}

/// A fresh directory, removed when dropped.
#[derive(Debug)]
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates a directory with `label` in its name.
    pub fn new(label: &str) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let path = root().join(format!("{label}-{}", NEXT.fetch_add(1, Ordering::Relaxed)));
        std::fs::create_dir(&path).expect("create dir");
        Self(path)
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path of `name` inside the directory.
    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Leftovers are removed later with the run's directory.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

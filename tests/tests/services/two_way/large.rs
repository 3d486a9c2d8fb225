//! Tests the data that a large two-way folder keeps in files in the data directory: its chunks' use counts, and the
//! entries of its state.

use std::{
    fs, io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_node::content::distinct_chunks::{DistinctChunks, SavedChunks};
use serde_json::json;
use tokio::time::sleep;

use super::{DESK, Household, PI, until};
use crate::machines::Machine;

const FILES: u64 = 1100;
/// A script that creates the large folder. Long names make the state large with only a few files. The `twin` files
/// share all their chunks.
const SETUP: &str = r#"long=$(printf 'secret%0200d' 0)
    for d in $(seq 11); do mkdir $d; for f in $(seq 100); do echo $d.$f >$d/$long$f; done; done
    seq 3000 >twin1; for twin in 2 3 4 5 6 7; do cp -p twin1 twin$twin; done"#;
/// A time after which an unused state has been evicted from memory.
const IDLE: Duration = Duration::from_secs(60);

fn has_name(bytes: &[u8]) -> bool {
    bytes.windows(6).any(|window| window == b"secret")
}

impl Household {
    /// Starts with the large folder on `desk` alone.
    async fn with_large_folder() -> Self {
        let home = Self::found(3).await;
        home.sh(DESK, SETUP);
        home.sync_with(DESK, json!({ "options": { "encrypt": true } })).await.expect("it begins");
        home
    }

    fn uses_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.on(DESK).node.data_dir().join("uses")).into_iter().flatten();
        entries.map(|entry| entry.expect("a readable directory").path()).collect()
    }

    /// Restarts `desk`, and removes one `twin` file there. Returns whether the use counts were rebuilt, which replaces
    /// the file at `path` instead of appending to it.
    async fn walks_after_restart(&mut self, path: &Path, twin: u8) -> bool {
        self.pause_docs(DESK).await;
        self.machines.kill(DESK).await;
        self.machines.start(DESK).await;
        self.settled().await;
        // Keep the old file open, so that its inode number cannot be reused for a new file.
        let before = fs::File::open(path).ok();
        self.change(DESK, &format!("rm twin{twin}")).await;

        let scratch = tempfile::tempdir().expect("a directory");
        let (_, saved) = SavedChunks::load(path, DistinctChunks::new(scratch.path())).expect("whole");
        let listed = self.on(DESK).node.services().catalogue.by_name("docs")[0].chunks;
        assert_eq!(saved.count().expect("it reads"), listed, "the file has the counts of the new version");
        let inode = |status: io::Result<fs::Metadata>| status.expect("it exists").ino();
        before.is_none_or(|before| inode(before.metadata()) != inode(fs::metadata(path)))
    }

    /// Opens the only unlinked temporary file in a machine's scratch directory, which holds the folder's state.
    fn shelf(&self, machine: Machine) -> fs::File {
        let scratch = self.on(machine).node.data_dir().join("tmp").canonicalize().expect("it exists");
        let open = fs::read_dir("/proc/self/fd").expect("Linux").flatten().map(|entry| entry.path());
        let is_scratch = |path: &PathBuf| fs::read_link(path).is_ok_and(|target| target.starts_with(&scratch));
        let [path] = &Vec::from_iter(open.filter(is_scratch))[..] else { panic!("the state is not in one file") };
        fs::File::options().read(true).write(true).open(path).expect("it is still open")
    }
}

#[tokio::test(start_paused = true)]
async fn first_save_after_a_start_walks_the_tree_only_if_its_counts_are_in_doubt() {
    let mut home = Household::with_large_folder().await;
    let [path] = &home.uses_files()[..] else { panic!("one name has one file") };
    let first = fs::read(path).expect("it reads");
    assert!(!has_name(&first));
    assert!(!home.walks_after_restart(path, 1).await);

    fs::write(path, &first).expect("it is writable");
    assert!(!home.walks_after_restart(path, 2).await, "counts from a backup are brought up to date");

    let mut flipped = fs::read(path).expect("it reads");
    flipped[77] ^= 1;
    fs::write(path, flipped).expect("it is writable");
    assert!(home.walks_after_restart(path, 3).await, "a count is damaged");

    fs::write(path, &first[..first.len() - 78]).expect("it is writable");
    assert!(home.walks_after_restart(path, 4).await, "the file is cut off");

    fs::remove_file(path).expect("it is there");
    assert!(home.walks_after_restart(path, 5).await, "the file is missing");
    assert!(!home.walks_after_restart(path, 6).await);
    assert_eq!(home.stored_docs().await, home.files(DESK));
}

#[tokio::test(start_paused = true)]
async fn counts_of_a_version_that_is_gone_are_not_used_and_are_deleted() {
    let mut home = Household::with_large_folder().await;
    let path = home.uses_files().remove(0);
    let stale = fs::read(&path).expect("it reads");
    home.stop_docs(DESK).await;
    home.rm_now(DESK, "docs").await;
    until("the file is deleted", async || !path.exists()).await;

    home.sh(DESK, "rm -r .p2p-sync twin7");
    home.sync(DESK).await;
    fs::write(&path, stale).expect("it is writable");
    assert!(home.walks_after_restart(&path, 1).await);
}

#[cfg_attr(not(target_os = "linux"), ignore = "it finds a file without a name in /proc")]
#[tokio::test(start_paused = true)]
async fn idle_state_lies_in_an_encrypted_file_whose_loss_deletes_nothing() {
    let mut home = Household::with_large_folder().await;
    home.sync(PI).await;
    sleep(IDLE).await;
    let shelf = home.shelf(DESK);
    let mut bytes = vec![0; shelf.metadata().expect("it is open").len() as usize];
    shelf.read_exact_at(&mut bytes, 0).expect("it reads");
    assert!(bytes.len() as u64 > 200 * FILES && !has_name(&bytes));
    drop(shelf);

    home.apart("put 1/new desk; rm twin1", "put 1/new pi; put 2/other pi").await;
    sleep(IDLE).await;
    let files = home.meet().await;
    assert!(files.contains("=desk") && files.contains("2/other=pi") && !files.contains("twin1"));

    home.pause_docs(DESK).await;
    sleep(IDLE).await;
    home.shelf(DESK).write_all_at(&vec![0; bytes.len()], 0).expect("it is writable");
    home.sync_with(DESK, json!({ "paused": false })).await.expect_err("the entries were only in that file");
    home.sync(DESK).await;
    assert_eq!(home.meet().await, files);
}

//! Tests that a folder with more changes than fit in one version sends them in batches.

use serde_json::json;

use super::{DESK, Household, NAS, PI, until};

const BATCH_FILES: usize = 10;
const SIXTY_FILES: &str = "for d in 1 2 3/a 3/b; do for f in $(seq 15); do put $d/$f $d$f; done; done";

impl Household {
    fn limit_batches(&self) {
        self.on(DESK).node.services().sync.batch_limit().set(BATCH_FILES);
    }

    /// Returns the number of files in each version, the oldest first.
    async fn files_by_version(&self) -> Vec<usize> {
        let mut counts = Vec::new();
        for line in self.on(DESK).history("docs").await.expect("it exists").iter().rev() {
            let tree = self.on(DESK).tree(&format!("docs@{}", line.version)).await.expect("it is whole");
            counts.push(tree.keys().filter(|path| !path.ends_with('/')).count());
        }
        counts
    }
}

#[tokio::test(start_paused = true)]
async fn each_version_takes_one_batch_and_files_that_move_in_batches_are_never_missing() {
    let mut home = Household::found(3).await;
    home.limit_batches();
    home.sh(DESK, SIXTY_FILES);
    home.sync(DESK).await;
    assert_eq!(home.files_by_version().await, [10, 20, 30, 40, 50, 60]);

    home.change(DESK, "for file in [12]/* 3/*/*; do mv $file $file.old; done").await;
    assert_eq!(home.files_by_version().await[6..], [60; 6]);
    home.sync(PI).await;
    assert_eq!(home.meet().await.matches(".old=").count(), 60);
}

#[tokio::test(start_paused = true)]
async fn every_batch_of_a_first_contact_yields_to_the_stored_files() {
    let home = Household::found(3).await;
    home.limit_batches();
    home.sh(PI, SIXTY_FILES);
    home.sync(PI).await;
    home.sh(DESK, &SIXTY_FILES.replace("$d$f", "outdated"));
    home.sync_with(DESK, json!({ "yes": true })).await.expect("it is merged");
    assert_eq!(home.sh(DESK, "grep -rl outdated 1 2 3 | grep -c conflict"), "60");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_obeys_what_changes_meanwhile() {
    let mut home = Household::with_slow_lines().await;
    home.limit_batches();
    // Each batch takes seconds on the slow link, and the large files are sent last.
    home.sh(DESK, "mkdir d; for f in $(seq 60); do head -c 99K /dev/urandom | base64 >d/$f; done");
    home.sh(DESK, "for f in gone private; do seq 700000 >$f; done");
    tokio::join!(home.sync(DESK), async {
        until("the first batch is saved", async || home.on(NAS).history("docs").await.is_ok()).await;
        home.sh(DESK, "mv d e; rm gone; put note 1");
        home.sync_with(DESK, json!({ "options": { "exclude": ["private"] } })).await.expect("it is synced");
    });
    home.sh(DESK, "rm private");
    home.sync(PI).await;
    home.meet().await;
    assert_eq!(home.sh(PI, "echo * $(ls e | wc -l)"), "e note 60");
}

#[tokio::test(start_paused = true)]
async fn what_waits_for_the_last_batch_is_saved_with_it() {
    let home = Household::found(3).await;
    home.sh(DESK, "put emptied 0; put gone 0");
    home.sync(DESK).await;
    home.limit_batches();
    for (round, script) in [": >emptied", "rm gone", "seq 700000 >large"].into_iter().enumerate() {
        let line = home.change(DESK, &format!("{script}; for f in $(seq 30); do put d{round}/$f $f; done")).await;
        assert_eq!(line.pending, 0);
        assert!(home.stored_docs().await == home.files(DESK), "after `{script}`");
    }
}

//! Tests real git repositories in a two-way folder on two machines.

use p2p_node::{api::commands::rm::RmRequest, report::SyncState};
use serde_json::json;

use crate::household::{DESK, Household, NAS, PI};

/// Starts with a repository of 30 files in `p`, whose remote is beside the desk's folder, and then runs `more` in it.
async fn with_repository(options: &str, more: &str) -> Household {
    Household::two_way(&format!(
        "put k 0; git init -q --bare -b main {options} ../server; git init -q -b main {options} p; cd p
         git config user.name u; git config user.email u@example.org; git remote add origin $(realpath ../../server)
         for n in $(seq 30); do put $n $n; done; git add .; git commit -qm one; git push -q origin main; {more}"
    ))
    .await
}

#[tokio::test(start_paused = true)]
async fn a_pack_that_was_being_copied_is_read_again() {
    for cut in ["truncate -s 500 $p", "s=$(stat -c %s $p); truncate -s 500 $p; truncate -s $s $p"] {
        let mut home = with_repository("", "").await;
        let pack = "p=$(echo .git/objects/pack/*.pack)";
        home.change(DESK, &format!("cd p; git gc -q; {pack}; chmod u+w $p; cp $p ../../whole; {cut}")).await;
        home.sync(PI).await;
        home.change(DESK, &format!("cd p; {pack}; cat ../../whole >$p")).await;
        home.meet().await;
        home.sh(PI, "git -C p fsck");
    }
}

#[tokio::test(start_paused = true)]
async fn staging_is_a_change_and_a_refreshed_index_is_none() {
    for (options, version) in [("", 2), ("", 4), ("--object-format=sha256", 2)] {
        let setup =
            format!("git update-index --index-version {version}; put key 0; git add key; put 0 0; git add -N 0");
        let home = with_repository(options, &setup).await;
        let before = home.version().await;
        home.change(PI, "cd p; git status; git fetch").await;
        assert_eq!(home.version().await, before);
        for (command, expected) in [("restore --staged", "?? key"), ("add", "A  key"), ("restore --staged", "?? key")] {
            home.change(DESK, &format!("git -C p {command} key")).await;
            home.sync(PI).await;
            assert_eq!(home.sh(PI, "git -C p status -s key"), expected, "{options} {version}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fetch_yields_to_a_commit_and_leaves_a_copy_of_what_cannot_be_repeated() {
    for (fetch, conflicts) in [("fetch", 0), ("fetch origin news:refs/tags/v1", 1), ("gc", 1)] {
        let mut home = with_repository("", "git -C ../../server branch news").await;
        home.apart("git -C p commit -q --allow-empty -m two", &format!("git -C p {fetch}")).await;
        home.meet().await;
        assert_eq!(home.sync(PI).await.conflicts, conflicts, "{fetch}");
        assert!(home.sh(PI, "git -C p log --format=%s").contains("two"));
    }
}

/// Returns a script that commits `message` to `branch` of the remote that `with_repository` has made.
fn on_server(branch: &str, message: &str) -> String {
    format!(
        r#"(cd $(git -C p remote get-url origin); blob=$(echo {message} | git hash-object -w --stdin)
            tree=$(printf "100644 blob $blob\t{message}" | git mktree)
            commit=$(git -c user.name=u -c user.email=u@example.org commit-tree -p main -m {message} $tree)
            git branch -f {branch} $commit)"#
    )
}

#[tokio::test(start_paused = true)]
async fn a_fetch_is_sent_and_survives_whatever_replaces_it() {
    let commit = "git -C p commit -q --allow-empty -m two";
    let fetch_other = format!("{}; git -C p fetch -q origin other", on_server("other", "other"));
    let pack = format!("{commit}; git -C p gc -q --prune=now");
    for (other, other_branch) in [("", "one"), (commit, "one"), (&pack, "one"), (&fetch_other, "other")] {
        for is_sent_first in [false, true] {
            let mut home = with_repository("", "git push -q origin main:other main:old").await;
            let news = [on_server("news", "news"), on_server("old", "moved")].join("; ");
            let fetch = format!("{news}; git -C p fetch -q origin news old");
            if is_sent_first {
                home.pause_docs(PI).await;
                home.sh(PI, other);
                home.change(DESK, &fetch).await;
                home.sync_with(PI, json!({ "paused": false })).await.expect("it resumes");
            } else {
                home.apart(&fetch, other).await;
            }
            let moved = home.sh(DESK, "git -C $(git -C p remote get-url origin) rev-parse old");
            home.meet().await;
            for machine in [DESK, PI] {
                let commits = format!("origin/news origin/other {moved}");
                let shown = format!("cd p; git fsck >&2; for it in {commits}; do git log -1 --format=%s $it; done");
                assert_eq!(home.sh(machine, &shown), format!("news\n{other_branch}\nmoved"), "{other} {is_sent_first}");
                assert_eq!(home.sh(machine, "git -C p log --format=%s").contains("two"), other.contains("two"));
                assert_eq!(home.sync(machine).await.conflicts, 0);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_another_machine_prunes_stays_pruned() {
    let prune = "git -C $(git -C p remote get-url origin) branch -qD news || :; git -C p fetch -q --prune";
    let purge = format!("{prune}; git -C p reflog expire --expire=now --all; git -C p gc -q --prune=now");
    // After a `gc`, nothing shows that the machine had the fetch, so it is added once more.
    for (script, times, has_objects) in [(prune, 1, true), (&purge, 2, false)] {
        let mut home = with_repository("", "").await;
        home.change(DESK, &format!("{}; git -C p fetch -q", on_server("news", "news"))).await;
        let commit = home.sh(DESK, "git -C p rev-parse origin/news");
        for _ in 0..times {
            home.meet().await;
            home.change(PI, script).await;
        }
        home.meet().await;
        assert_eq!(home.sh(DESK, "git -C p branch -r --format='%(refname:short)'"), "origin/main");
        assert_eq!(home.sh(DESK, &format!("git -C p cat-file -t {commit} || :")) == "commit", has_objects);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repository_waits_with_the_deletions_of_its_work_tree() {
    let branch =
        "git checkout -qb small; git mv 30 moved; git rm -q 1? 2?; put 1 x; git commit -qam two; git checkout -q main";
    let mut home = with_repository("", branch).await;
    for (act, answer, then) in
        [("find . -type f -delete", "undo", "## main"), ("git checkout -q small", "confirm", "## small")]
    {
        assert_eq!(home.change(DESK, &format!("put k {answer}; cd p; {act}")).await.state, SyncState::DeletionsWait);
        home.sync(PI).await;
        assert_eq!(home.sh(PI, "cat k; git -C p --no-optional-locks status -sb"), format!("{answer}\n## main"));
        home.sync_with(DESK, json!({ answer: true })).await.expect("it is answered");
        home.meet().await;
        assert_eq!(home.sh(DESK, "git -C p --no-optional-locks status -sb"), then);
    }
}

#[tokio::test(start_paused = true)]
async fn objects_of_submodules_and_lfs_are_not_written_again() {
    let objects = ".git/modules/art/objects/ab/cdef .git/lfs/objects/ab/cd/abcdef";
    let mut home = with_repository("", &format!("for f in {objects}; do put $f $f; done")).await;
    home.sh(PI, &format!("cd p; ln {objects} ../.."));
    home.change(DESK, "git -C p tag mark").await;
    home.meet().await;
    home.sh(PI, &format!("cd p; for f in {objects}; do test $f -ef ../../$(basename $f); done"));
}

#[tokio::test(start_paused = true)]
async fn pushes_to_a_bare_repository_on_two_machines_leave_two_whole_ones() {
    let mut home = with_repository("", "mkdir ../bare; rm -rf ../p").await;
    home.change(DESK, "git clone -q --bare --no-local ../server bare").await;
    let push = |who| {
        format!(
            "git clone -q --no-local bare ../work; cd ../work
             git -c user.name=u -c user.email=u@example.org commit -q --allow-empty -m {who}; git push -q"
        )
    };
    // An edit through another frontend must not stop the repository from being synced as a unit.
    let removal = json!({ "references": ["docs/bare/description"] });
    home.on(NAS).command::<RmRequest>(removal).await.expect("it is removed");
    home.meet().await;
    home.apart(&push("desk"), &push("pi")).await;
    home.meet().await;
    let tips = r#"for r in bare*; do git -C "$r" fsck && git -C "$r" log -1 --format=%s; done | sort"#;
    assert_eq!(home.sh(PI, tips), "desk\npi");
}

#[tokio::test(start_paused = true)]
async fn damaged_objects_are_not_linked_into_the_repository_that_arrives() {
    for more in ["", "git gc -q"] {
        let mut home = with_repository("", more).await;
        home.sh(PI, "find p/.git/objects -type f -not -name '*.idx' -not -path '*/info/*' -exec shred -fxn1 {} +");
        home.change(DESK, "cd p; put 1 again; git commit -qam two").await;
        home.meet().await;
        home.sh(PI, "git -C p fsck");
    }
}

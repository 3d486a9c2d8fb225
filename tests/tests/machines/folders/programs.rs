//! Tests that versions are consistent when they are saved while SQLite, git or a memory map writes to the folder.

use std::thread;

use p2p_tests::process::UserHome;

const VERSIONS: usize = 6;

/// Saves `docs` several times while the script `writer` runs, and retrieves each version into `copies`. The script must
/// create the file `ready` once it has started, and exit when the file `stop` appears.
fn save_while(home: &UserHome, writer: &str) {
    thread::scope(|scope| {
        let writing = scope.spawn(|| home.shell(writer));
        home.shell("until [ -e ready ]; do sleep 0.05; done");
        let saves: Vec<_> = (0..VERSIONS).map(|_| home.run("sync docs")).collect();
        home.shell("touch stop");
        writing.join().expect("the writer is not disturbed");
        saves.into_iter().for_each(|save| drop(save.ok()));
    });
    home.text("sync docs");
    for version in home.fields("history docs", &["version"]) {
        home.text(&format!("get --parents docs@{version} copies/{version}"));
    }
}

/// A script in which each transaction moves an amount between two rows on different pages, so a partly saved
/// transaction changes the sum.
const SQLITE_WRITER: &str = r#"python3 - <<'END'
import os, random, sqlite3, time
def connect(name):
    db = sqlite3.connect(f"docs/{name}", isolation_level=None, timeout=60)
    db.executescript(f"pragma journal_mode={name.split('.')[0]}; pragma synchronous=off; pragma wal_autocheckpoint=20")
    return db
databases = {name: connect(name) for name in ["delete", "truncate", "persist", "memory", "off", "wal", "wal.reopened"]}
for db in databases.values():
    db.executescript("""create table rows(id integer primary key, amount, text); create index by_text on rows(text);
        with recursive n(id) as (select 1 union select id + 1 from n where id < 500)
        insert into rows select id, 0, randomblob(300) from n""")
open("ready", "w").close()
while not os.path.exists("stop"):
    for db in databases.values():
        change = "update rows set amount = amount + {}, text = randomblob(300) where id = {};"
        db.executescript(f"begin; {change.format(1, random.randint(1, 500))} {change.format(-1, random.randint(1, 500))} commit")
    databases["wal.reopened"].close()
    databases["wal.reopened"] = connect("wal.reopened")
    time.sleep(0.005)
END"#;

const SQLITE_CHECK: &str = r#"python3 - <<'END'
import glob, sqlite3
for path in glob.glob("copies/*/*"):
    if "-" not in path:
        db = sqlite3.connect(path)
        print(*db.execute("pragma integrity_check").fetchone(), *db.execute("select count(*), sum(amount) from rows").fetchone(), path)
END"#;

pub fn sqlite() -> Result<(), String> {
    let home = super::home("mkdir docs");
    save_while(&home, SQLITE_WRITER);
    let checks = home.shell(SQLITE_CHECK);
    assert!(checks.lines().all(|line| line.starts_with("ok 500 0 ")), "{checks}");
    assert_eq!(checks.lines().count(), 7 * home.fields("history docs", &["version"]).len(), "{checks}");
    Ok(())
}

pub fn git() -> Result<(), String> {
    let home = super::home(
        "git config --global user.name test; git config --global user.email test@example.invalid
        git init -q -b main docs; cd docs; for n in {1..40}; do echo $n >$n; done; git add .; git commit -qm first",
    );
    let writer = "cd docs; touch ../ready; n=0; until [ -e ../stop ]; do n=$((n + 1))
        git checkout -qb topic$n; echo $n >>1; git commit -qam $n; git checkout -q main; git merge -q topic$n
        git branch -qd topic$n; [ $((n % 2)) = 1 ] || git gc -q --prune=now; sleep 0.1; done; git gc -q";
    save_while(&home, writer);
    // Each version must be a valid repository that has every commit of the previous version and accepts a new commit.
    home.shell(
        "before=0; for version in $(ls copies | sort -n); do cd ~/copies/$version; git fsck --full --no-dangling
        commits=$(git rev-list --count main); [ $commits -ge $before ]; before=$commits
        git commit -qm more --allow-empty; done; [ $commits = $(git -C ~/docs rev-list --count main) ]",
    );
    Ok(())
}

pub fn memory_map() -> Result<(), String> {
    let home = super::home("mkdir docs; printf old >docs/mapped");
    // Only the first write to a mapped page updates the file's mtime, so the second write can be detected only when the
    // file is closed.
    let writer = r#"python3 - <<'END'
import mmap, os, time
with open("docs/mapped", "r+b") as file, mmap.mmap(file.fileno(), 0) as view:
    view[:] = b"one"
    time.sleep(2.2)
    open("ready", "w").close()
    while not os.path.exists("stop"):
        time.sleep(0.05)
    view[:] = b"two"
END"#;
    thread::scope(|scope| {
        scope.spawn(|| home.shell(writer));
        home.shell("until [ -e ready ]; do sleep 0.05; done");
        let saved = home.run("sync docs");
        home.shell("touch stop");
        saved.ok();
    });
    home.node.wait_for_file("docs/mapped", Some("two"));
    Ok(())
}

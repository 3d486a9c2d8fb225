//! Tests two-way folders on systems where file leases or change notifications are unavailable.

use std::{fs::OpenOptions, process::Command};

use p2p_tests::process::{TIMEOUT, mounts::SmallDisk, utf8, wait::check, wait_until};

use super::{pair, start};

/// A command prefix that drops `CAP_LEASE`, so that root cannot take leases on other users' files.
const NO_LEASES: [&str; 5] = ["setpriv", "--bounding-set", "-lease", "--inh-caps", "-lease"];

fn check_prefix(prefix: &[&str]) -> Result<(), String> {
    let works = Command::new(prefix[0]).args(&prefix[1..]).arg("true").output().is_ok_and(|run| run.status.success());
    if works { Ok(()) } else { Err(format!("{} needs root", prefix[0])) }
}

pub fn space() -> Result<(), String> {
    let disk = SmallDisk::new(8)?;
    let [desk, lap] = start("head -c 2M /dev/urandom >poster", |options| {
        options.prefix(["nsenter".into(), disk.namespace()].into_iter().chain(NO_LEASES.map(Into::into)))
    });
    assert!(disk.shell("mkdir docs && chown 1000 docs").0);
    let sync = || lap.run_words(&["sync", "--two-way", utf8(&disk.path().join("docs"))]);
    sync().ok();
    for _ in 0..5 {
        desk.shell("echo more >>docs/poster");
        desk.run("sync docs").ok();
        wait_until("the save has arrived", TIMEOUT, || {
            let said = sync().to_string();
            check(disk.shell(&format!("cmp docs/poster {}", desk.path("docs/poster").display())).0, said)
        });
    }
    assert!(disk.shell("test $(ls docs/.p2p-sync/*.old | wc -l) = 2").0, "only the needed room is made");
    Ok(())
}

pub fn open_database() -> Result<(), String> {
    check_prefix(&NO_LEASES)?;
    let create =
        |table| format!(r#"python3 -c "import sqlite3; sqlite3.connect('a.db').execute('create table {table}(x)')""#);
    let [desk, lap] = start(&create("first"), |options| options.prefix(NO_LEASES));
    lap.shell("mkdir docs; chown 1000 docs");
    lap.run("sync --two-way docs").ok();
    let program = OpenOptions::new().write(true).open(lap.path("docs/a.db")).expect("it has arrived");
    desk.shell(&format!("cd docs; {}", create("second")));
    desk.run("sync docs").ok();
    assert!(lap.run("sync docs").expect_code(7).to_string().contains("a program has this database open"));
    drop(program);
    lap.wait_for("grep -q second docs/a.db");
    Ok(())
}

pub fn leased() -> Result<(), String> {
    let [desk, lap] = pair("echo 0 >k");
    desk.run("sync --pause docs").ok();
    // Like Samba, this script holds a lease and takes a moment to release it.
    desk.shell(
        r#"echo 1 >docs/f; python3 -c "if True:
            import fcntl, os, signal, time
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
            fcntl.fcntl(os.open('docs/f', os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
            open('leased', 'w'); signal.sigtimedwait([signal.SIGIO], 60); time.sleep(0.5)" >/dev/null 2>&1 &"#,
    );
    desk.wait_for("test -e leased");
    desk.run("sync --resume docs").ok();
    lap.wait_for_docs("f=1 k=0");
    Ok(())
}

pub fn too_few_watches() -> Result<(), String> {
    let prefix = ["unshare", "-Ur", "sh", "-c", r#"echo 3 >/proc/sys/user/max_inotify_watches && exec "$@""#, "sh"];
    check_prefix(&prefix)?;
    let [desk, lap] = start("echo 0 >k", |options| options.prefix(prefix));
    lap.run("sync --two-way docs").ok();
    lap.shell("mkdir -p docs/a/b/c/d");
    desk.wait_for_docs("a/b/c/d/= k=0");
    lap.shell("echo 1 >docs/k");
    desk.wait_for_docs("a/b/c/d/= k=1");
    Ok(())
}

pub fn hard_links() -> Result<(), String> {
    let [desk, lap] = pair("mkdir a b; echo 0 >a/f; ln a/f b/f; ln a/f ../outside");
    desk.shell("echo 1 >outside");
    lap.wait_for_docs("a/f=1 b/f=1");
    Ok(())
}

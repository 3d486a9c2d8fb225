//! Tests kills and concurrent saves at chosen steps while a received file is swapped into place. `strace` stops the
//! daemon at the chosen system call.

use std::{
    fs,
    io::Write as _,
    process::{Child, Command, Stdio},
};

use p2p_tests::process::{TIMEOUT, UserHome, wait::check, wait_until};

use super::{pair, versions};

/// An `strace` process that is attached to the daemon. Dropping it lets the daemon continue.
struct Tracer(Child);

impl Tracer {
    /// Attaches `strace`, which injects `action` whenever the daemon makes the system call `call` on the folder, and
    /// logs those calls to the file `trace`.
    fn attach(home: &UserHome, call: &str, action: &str) -> Result<Self, String> {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-p", &home.node.pid().to_string(), "-e", &format!("trace={call}")]);
        for path in ["docs", "docs/.p2p-sync", "docs/.p2p-sync/record"] {
            strace.arg("-P").arg(home.path(path));
        }
        strace.args(["-e", &format!("inject={call}:{action}")]).stdin(Stdio::null());
        let tracer =
            Self(strace.stderr(fs::File::create(home.path("trace")).expect("a file")).spawn().expect("it starts"));
        home.wait_for("grep -q attach trace");
        check(home.shell("cat trace").contains("attached"), "strace may not attach to a process").map(|()| tracer)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        let _has_ended = self.0.kill();
        let _status = self.0.wait();
    }
}

pub fn kills() -> Result<(), String> {
    let [desk, mut lap] = pair("mkdir d0; echo 0 | tee f g g-wal n0 >d0/f");
    // `strace` counts calls per thread, and one thread applies a whole batch: the move, the removal, or the new files.
    let steps = (1..=7).map(|nth| ("renameat2", nth)).chain((1..=5).map(|nth| ("fsync", nth)));
    for (new, (call, nth)) in (1..).zip(steps) {
        let old = new - 1;
        lap.wait_for("[ \"$(ls docs/.p2p-sync | xargs)\" = 'record settings' ]");
        desk.run("sync --pause docs").ok();
        desk.shell(&format!("cd docs; mv d{old} d{new}; rm n{old}; echo {new} | tee f g g-wal >n{new}"));
        let tracer = Tracer::attach(&lap, call, &format!("signal=KILL:when={nth}"))?;
        // The exit code is not checked, because `lap` may be killed before it confirms its copy.
        desk.run("sync --resume docs");
        let before = versions(&desk);
        wait_until(&format!("the kill at {call} {nth}"), TIMEOUT, || check(!lap.node.is_alive(), "it runs"));
        drop(tracer);
        lap.node.restart();
        lap.node.wait_for_peers(1);
        lap.wait_for_docs(&format!("d{new}/f=0 f={new} g={new} g-wal={new} n{new}={new}"));
        lap.run("sync docs").ok();
        assert_eq!(versions(&lap), before, "after a kill at {call} {nth}");
    }
    Ok(())
}

pub fn saves() -> Result<(), String> {
    let [desk, lap] = pair("echo 0 | tee a b c >d");
    let races = [
        ("echo desk >a", "echo lap >new; mv new a", "a=lap a(desk)=desk b=0 c=0 d=0"),
        ("echo desk >b", "echo lap >b", "a=lap a(desk)=desk b=lap b(desk)=desk c=0 d=0"),
        ("rm c", "echo lap >c", "a=lap a(desk)=desk b=lap b(desk)=desk c=lap d=0"),
    ];
    for (on_desk, in_the_gap, expected) in races {
        lap.wait_for("[ \"$(ls docs/.p2p-sync | xargs)\" = 'record settings' ]");
        let tracer = Tracer::attach(&lap, "renameat2", "delay_enter=600s")?;
        desk.shell(&format!("cd docs; {on_desk}"));
        lap.wait_for("grep -q renameat2 trace");
        lap.shell(&format!("cd docs; {in_the_gap}"));
        drop(tracer);
        [&desk, &lap].iter().for_each(|home| home.wait_for_docs(expected));
    }

    let mut open = fs::OpenOptions::new().append(true).open(lap.path("docs/d")).expect("it exists");
    desk.shell("cd docs; echo desk >d; rm a* b* c");
    lap.wait_for_docs("d=desk");
    lap.wait_for("[ $(ls docs/.p2p-sync | wc -l) = 3 ]");
    open.write_all(b"late").expect("it is open");
    drop(open);
    [&desk, &lap].iter().for_each(|home| home.wait_for_docs("d=0\nlate d(desk)=desk"));
    Ok(())
}

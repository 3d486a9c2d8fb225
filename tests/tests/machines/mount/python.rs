//! A Python process that makes a test's system calls, and keeps files open between them. `python.py` has its helpers.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
};

use p2p_tests::{
    drive::local_command,
    process::{TIMEOUT, UserHome, reaper, wait_until},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

pub struct Python {
    /// Present until the drop.
    child: Option<Child>,
    answers: Receiver<String>,
}

impl Python {
    /// Starts it in the directory of `home`.
    pub fn start(home: &UserHome) -> Self {
        let mut command = local_command("python3", &home.path(""));
        command.args(["-c", include_str!("python.py")]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let (sender, answers) = mpsc::sync_channel(1);
        let mut python = Self { child: Some(command.spawn().expect("spawn python3")), answers };
        reaper::register_process(python.pid());
        let output = BufReader::new(python.child.as_mut().and_then(|child| child.stdout.take()).expect("a pipe"));
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        python
    }

    pub fn pid(&self) -> u32 {
        self.child().id()
    }

    /// Runs `code`, which must raise nothing. The indentation that its later lines share is removed.
    #[track_caller]
    pub fn run(&self, code: &str) {
        self.begin(code);
        self.finish();
    }

    /// Repeats `code` until it raises nothing.
    #[track_caller]
    pub fn wait_for(&self, code: &str) {
        wait_until(code, TIMEOUT, || {
            self.begin(code);
            self.outcome()
        });
    }

    /// Starts `code` without waiting for it.
    pub fn begin(&self, code: &str) {
        let mut input = self.child().stdin.as_ref().expect("a pipe");
        writeln!(input, "{}", Value::from(code)).expect("Python reads");
    }

    /// Waits for the code that was begun, which must raise nothing.
    #[track_caller]
    pub fn finish(&self) {
        if let Err(traceback) = self.outcome() {
            panic!("{traceback}");
        }
    }

    /// Sends the signal of Ctrl-C.
    pub fn interrupt(&self) {
        kill_process(Pid::from_child(self.child()), Signal::INT).expect("send signal");
    }

    #[track_caller]
    fn outcome(&self) -> Result<(), String> {
        let line = self.answers.recv_timeout(TIMEOUT).expect("Python answers");
        serde_json::from_str::<Option<String>>(&line).expect("valid JSON").map_or(Ok(()), Err)
    }

    fn child(&self) -> &Child {
        self.child.as_ref().expect("not dropped")
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            reaper::unregister_process(child.id());
            // If a call hangs, the process ends only with the mount, which may be dropped later.
            thread::spawn(move || child.wait());
        }
    }
}

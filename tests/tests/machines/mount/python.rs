//! Runs a Python process that makes a test's system calls, and keeps files open between them. Its helper functions are
//! in `python.py`.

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
    /// The Python process. It is `None` only during `drop`.
    child: Option<Child>,
    answers: Receiver<String>,
}

impl Python {
    /// Starts Python in the directory of `home`.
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

    /// Runs `code`, which must not raise an exception. The common indentation of its second and later lines is removed.
    #[track_caller]
    pub fn run(&self, code: &str) {
        self.begin(code);
        self.finish();
    }

    /// Repeats `code` until it does not raise an exception.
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

    /// Waits for the code that `begin` started, which must not raise an exception.
    #[track_caller]
    pub fn finish(&self) {
        if let Err(traceback) = self.outcome() {
            panic!("{traceback}");
        }
    }

    /// Sends SIGINT to the Python process.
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
            // Wait on another thread, because a process that hangs in a system call exits only when the mount does, and
            // the mount may be dropped later.
            thread::spawn(move || child.wait());
        }
    }
}

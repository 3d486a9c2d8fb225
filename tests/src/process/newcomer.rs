//! A machine on which p2p-node has never run, and whose daemon only `open` starts.

use std::{env, fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use super::{CommandOutput, Program, ScratchDir, reaper, spare_port};

/// Notes its calls, and runs the unit's command at a restart.
const SYSTEMCTL: &str = r#"echo "$2" >>"$HOME/.systemctl"
[ "$2" = restart ] || exit 0
eval "setsid --fork $(sed -n 's/^ExecStart=://p' "$HOME/.config/systemd/user/p2p-node.service")" >/dev/null 2>&1"#;

/// A user's home directory. Dropping it ends what `open` has started.
pub struct Newcomer {
    program: Program,
    home: ScratchDir,
    /// Those that the reaper knows.
    processes: Vec<u32>,
}

impl Newcomer {
    /// Its settings only keep it on the loopback, and apart from other tests.
    ///
    /// # Panics
    /// If its home cannot be written.
    pub fn new(program: Program, label: &str) -> Self {
        let new = Self { program, home: ScratchDir::new(label), processes: Vec::new() };
        let settings = format!(
            "label = '{label}'\nno-mdns = true\nlisten = ['/ip4/127.0.0.1/tcp/{}']\nhttp = '127.0.0.1:{}'\n",
            spare_port(),
            spare_port()
        );
        new.write(".data/config.toml", &settings);
        for (name, script) in [("systemctl", SYSTEMCTL), ("xdg-open", r#"echo "$1" >"$HOME/.opened""#)] {
            let file = new.write(&format!(".bin/{name}"), &format!("#!/bin/sh\n{script}\n"));
            fs::set_permissions(file, fs::Permissions::from_mode(0o755)).expect("it is ours");
        }
        new
    }

    /// Returns a path in its home. The data directory is `.data`.
    pub fn path(&self, file: &str) -> PathBuf {
        self.home.join(file)
    }

    /// Writes a file there.
    ///
    /// # Panics
    /// If that fails.
    pub fn write(&self, file: &str, content: &str) -> PathBuf {
        let path = self.path(file);
        fs::create_dir_all(path.parent().expect("it is inside")).expect("a writable home");
        fs::write(&path, content).expect("a writable home");
        path
    }

    /// Returns the text of a file there, which is empty if there is none.
    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_default()
    }

    /// Prepares a command of its user, who has no display.
    pub fn command(&self, line: &str) -> Command {
        let mut command = self.program.command(line.split(' '));
        command.env("HOME", self.home.path()).env("P2P_NODE_DATA_DIR", self.path(".data"));
        command.env("PATH", format!("{}:{}", self.path(".bin").display(), env::var("PATH").unwrap_or_default()));
        for name in ["P2P_NODE_JOIN", "XDG_CONFIG_HOME", "DISPLAY", "WAYLAND_DISPLAY"] {
            command.env_remove(name);
        }
        command
    }

    /// Runs one.
    pub fn run(&mut self, line: &str) -> CommandOutput {
        let output = CommandOutput::run(self.command(line));
        self.count_processes();
        output
    }

    /// Runs `open`, and returns the link.
    #[track_caller]
    pub fn open(&mut self) -> String {
        self.run("open").ok().text().trim().to_owned()
    }

    /// Counts its background processes, and has the reaper end them if the test is killed.
    pub fn count_processes(&mut self) -> usize {
        self.processes.drain(..).for_each(reaper::unregister_process);
        let directory = self.path(".data").display().to_string();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            if let Ok(pid) = entry.file_name().to_string_lossy().parse()
                && fs::read_to_string(entry.path().join("cmdline")).is_ok_and(|line| line.contains(&directory))
            {
                reaper::register_process(pid);
                self.processes.push(pid);
            }
        }
        self.processes.len()
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        while self.count_processes() > 0 {
            for pid in self.processes.iter().filter_map(|pid| rustix::process::Pid::from_raw(pid.cast_signed())) {
                let _has_ended = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
    }
}

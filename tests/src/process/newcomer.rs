//! Simulates a machine on which p2p-node has never run. Its daemon is started only by `p2p-node open`.

use std::{env, fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use super::{CommandOutput, Program, ScratchDir, reaper, spare_port};

/// A fake `systemctl` script. It logs its calls, and on `restart` runs the unit's `ExecStart` command.
const SYSTEMCTL: &str = r#"echo "$2" >>"$HOME/.systemctl"
[ "$2" = restart ] || exit 0
eval "setsid --fork $(sed -n 's/^ExecStart=://p' "$HOME/.config/systemd/user/p2p-node.service")" >/dev/null 2>&1"#;

/// A new user's home directory. Dropping it stops the processes that `open` has started.
pub struct Newcomer {
    program: Program,
    home: ScratchDir,
    /// The ids of the background processes that are registered with the reaper.
    processes: Vec<u32>,
}

impl Newcomer {
    /// Creates the home directory. Its settings file only restricts the daemon to the loopback interface and isolates
    /// it from other tests.
    ///
    /// # Panics
    /// If the home directory cannot be written.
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

    /// Returns the path of `file` in the home directory. The data directory is `.data`.
    pub fn path(&self, file: &str) -> PathBuf {
        self.home.join(file)
    }

    /// Writes a file in the home directory, and returns its path.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn write(&self, file: &str, content: &str) -> PathBuf {
        let path = self.path(file);
        fs::create_dir_all(path.parent().expect("it is inside")).expect("a writable home");
        fs::write(&path, content).expect("a writable home");
        path
    }

    /// Returns the text of a file in the home directory, or an empty string if the file does not exist.
    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_default()
    }

    /// Builds a `p2p-node` command for this user, who has no graphical display.
    pub fn command(&self, line: &str) -> Command {
        let mut command = self.program.command(line.split(' '));
        command.env("HOME", self.home.path()).env("P2P_NODE_DATA_DIR", self.path(".data"));
        command.env("PATH", format!("{}:{}", self.path(".bin").display(), env::var("PATH").unwrap_or_default()));
        for name in ["P2P_NODE_JOIN", "XDG_CONFIG_HOME", "DISPLAY", "WAYLAND_DISPLAY"] {
            command.env_remove(name);
        }
        command
    }

    /// Runs a `p2p-node` command as this user.
    pub fn run(&mut self, line: &str) -> CommandOutput {
        let output = CommandOutput::run(self.command(line));
        self.count_processes();
        output
    }

    /// Runs `open`, and returns the dashboard link that it prints.
    #[track_caller]
    pub fn open(&mut self) -> String {
        self.run("open").ok().text().trim().to_owned()
    }

    /// Returns the number of this user's background processes, and registers them with the reaper in case the test is
    /// killed.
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

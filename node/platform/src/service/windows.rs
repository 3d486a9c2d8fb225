//! Registers the daemon in the user's `Run` registry key, whose commands Windows runs at login. This needs no
//! administrator rights, but a daemon that fails is not restarted.
//!
//! Such a command has a console window for as long as it runs. The registered command is therefore `service launch`,
//! which starts the daemon without a console and exits.

#![allow(unsafe_code)]

use std::{
    env,
    fs::File,
    io,
    os::windows::{io::AsRawHandle as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use windows_registry::CURRENT_USER;
use windows_sys::Win32::{
    Foundation::{HANDLE_FLAG_INHERIT, SetHandleInformation},
    System::Threading::{CREATE_BREAKAWAY_FROM_JOB, DETACHED_PROCESS},
};

use super::{MARKERS, NAME, ServiceState, StartedService, as_text, this_program};
use crate::error::{PlatformError, Result};

const RUN_KEY: &str = r"Software\Microsoft\Windows\CurrentVersion\Run";
/// The maximum length of a command in a `Run` key, in UTF-16 units. The data directory's path might not fit, so it is
/// stored in a separate key.
const MAX_COMMAND_UNITS: usize = 260;
const OWN_KEY: &str = r"Software\p2p-node";
const DATA_DIR_VALUE: &str = "DataDir";

/// Does nothing, since no manager watches the daemon.
pub fn report_state(_state: ServiceState<'_>) {}

/// Installs, starts and removes the service.
pub struct ServiceManager {
    /// The daemon's working directory. If it inherited the caller's, that directory could not be deleted while the
    /// daemon runs.
    home: PathBuf,
    pub(super) markers: PathBuf,
}

impl ServiceManager {
    /// Creates a manager from this user's home and settings directories.
    pub fn new(home: &Path, config: &Path) -> Self {
        Self { home: home.to_owned(), markers: config.join(MARKERS) }
    }

    /// Where the service is defined.
    pub fn location(&self) -> String {
        format!(r"HKEY_CURRENT_USER\{RUN_KEY}\{NAME}")
    }

    /// Returns whether the service is installed.
    pub fn is_installed(&self) -> bool {
        read_value(RUN_KEY, NAME).is_some()
    }

    /// Returns the service's data directory. The caller stops its daemon before replacing or removing the service.
    pub fn unsupervised_dir(&self) -> Option<PathBuf> {
        read_value(OWN_KEY, DATA_DIR_VALUE).map(PathBuf::from)
    }

    /// Fails unless a service can be installed from this session, which is always possible here.
    pub fn check(&self) -> Result<()> {
        Ok(())
    }

    /// Returns whether the service is installed for `data_dir`.
    pub fn serves(&self, data_dir: &Path) -> bool {
        self.is_installed() && self.unsupervised_dir().is_some_and(|own| own == data_dir)
    }

    /// Installs the service, so that this program starts on `data_dir` at each login.
    pub fn register(&self, data_dir: &Path) -> Result<()> {
        let command = format!("\"{}\" service launch", as_text(&this_program()?)?);
        if command.encode_utf16().count() >= MAX_COMMAND_UNITS {
            return Err(PlatformError::failed("This program's path is too long for Windows to start it at login")
                .hint("move it to a folder with a shorter path"));
        }
        write_value(OWN_KEY, DATA_DIR_VALUE, as_text(data_dir)?)?;
        write_value(RUN_KEY, NAME, &command)
    }

    /// Starts the daemon, which the caller has stopped.
    pub fn restart(&self) -> Result<StartedService> {
        let data_dir = self.unsupervised_dir().ok_or_else(|| PlatformError::failed("No service is installed"))?;
        let mut daemon = Command::new(this_program()?);
        daemon.args(["daemon", "--data-dir"]).arg(&data_dir).current_dir(&self.home).env_remove("RUST_LOG");
        daemon.arg("--mount-check").arg(self.mount_marker(&data_dir));
        // Remove `P2P_NODE_*` variables, so that the service takes its settings only from its settings file.
        for (name, _) in env::vars_os() {
            if name.to_ascii_uppercase().as_encoded_bytes().starts_with(b"P2P_NODE_") {
                daemon.env_remove(name);
            }
        }
        StartedService::detach(daemon, &data_dir)
    }

    /// Removes the service.
    pub fn uninstall(&self) -> Result<()> {
        let removed = CURRENT_USER.create(RUN_KEY).and_then(|key| key.remove_value(NAME));
        removed.map_err(|why| PlatformError::failed(format!("{} cannot be removed: {why}", self.location())))?;
        self.remove_markers();
        let _absent = CURRENT_USER.remove_tree(OWN_KEY);
        Ok(())
    }
}

fn read_value(key: &str, name: &str) -> Option<String> {
    CURRENT_USER.open(key).ok()?.get_string(name).ok()
}

fn write_value(key: &str, name: &str, value: &str) -> Result<()> {
    let written = CURRENT_USER.create(key).and_then(|key| key.set_string(name, value));
    written.map_err(|why| PlatformError::failed(format!(r"HKEY_CURRENT_USER\{key} cannot be written: {why}")))
}

pub(super) fn start_detached(mut daemon: Command, log: File) -> io::Result<Child> {
    // Keep the daemon from inheriting this process's standard handles, or a script that reads this command's output
    // would wait for the daemon to exit.
    for handle in [io::stdin().as_raw_handle(), io::stdout().as_raw_handle(), io::stderr().as_raw_handle()] {
        // SAFETY: the call changes only a flag, and fails if the stream is missing.
        unsafe { SetHandleInformation(handle, HANDLE_FLAG_INHERIT, 0) };
    }
    daemon.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // Try to leave the current job object, because an SSH session ends all processes in its job. Some jobs do not allow
    // that.
    let outside_job = daemon.creation_flags(DETACHED_PROCESS | CREATE_BREAKAWAY_FROM_JOB).spawn();
    outside_job.or_else(|_| daemon.creation_flags(DETACHED_PROCESS).spawn())
}

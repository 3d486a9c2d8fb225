//! Registers the daemon with the user's service manager: systemd (systemd.service(5)), or launchd on macOS
//! (launchd.plist(5)).
//!
//! Both restart a daemon that fails, but not one that the `stop` command has ended.

use std::{
    fs::{self, File},
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use sd_notify::NotifyState;

use super::{LOG_FILE, MARKERS, NAME, ServiceState, StartedService, as_text, launchd::LOG_VARIABLE, this_program};
use crate::{
    desktop::escape_markup,
    error::{PlatformError, Result},
};

const IS_LAUNCHD: bool = cfg!(target_os = "macos");

/// Reports the daemon's state to the service manager, if there is one (sd_notify(3)).
pub fn report_state(state: ServiceState<'_>) {
    let send = |state: NotifyState<'_>| sd_notify::notify(&[state]);
    let sent = match state {
        ServiceState::Starting(time) => send(NotifyState::ExtendTimeoutUsec(time.as_micros() as u32)),
        ServiceState::Ready => send(NotifyState::Ready),
        ServiceState::Stopping => send(NotifyState::Stopping),
        // A newline would start another message.
        ServiceState::Failed(why) => send(NotifyState::Status(&why.replace('\n', " "))),
    };
    if let Err(why) = sent {
        tracing::warn!(%why, "cannot notify the service manager");
    }
}

/// Installs, starts and removes the service.
pub struct ServiceManager {
    /// The path of the systemd unit or the launchd property list.
    file: PathBuf,
    pub(super) markers: PathBuf,
}

impl ServiceManager {
    /// Creates a manager from this user's home and settings directories.
    pub fn new(home: &Path, config: &Path) -> Self {
        let file = match IS_LAUNCHD {
            true => home.join(format!("Library/LaunchAgents/{NAME}.plist")),
            false => config.join(format!("systemd/user/{NAME}.service")),
        };
        Self { file, markers: config.join(MARKERS) }
    }

    /// Where the service is defined.
    pub fn location(&self) -> String {
        self.file.display().to_string()
    }

    /// Returns whether the service is installed.
    pub fn is_installed(&self) -> bool {
        self.file.exists()
    }

    /// Returns the data directory of a daemon that the caller must stop itself. This is always `None`, because systemd
    /// and launchd stop their daemons.
    pub fn unsupervised_dir(&self) -> Option<PathBuf> {
        None
    }

    /// Fails unless a service can be installed from this session.
    pub fn check(&self) -> Result<()> {
        if IS_LAUNCHD {
            return Ok(());
        }
        systemctl(&["show-environment"]).map_err(|why| {
            why.hint("this needs systemd and your own login session, not su or sudo; otherwise start `p2p-node daemon` yourself")
        })
    }

    /// Returns whether the service is installed for `data_dir`.
    pub fn serves(&self, data_dir: &Path) -> bool {
        // Search for the marker's name, which identifies the directory and needs no escaping in either file format.
        let marker = self.mount_marker(data_dir);
        let name = marker.file_name().unwrap_or_default().to_string_lossy();
        fs::read_to_string(&self.file).is_ok_and(|definition| definition.contains(&*name))
    }

    /// Installs the service, so that this program starts on `data_dir` at each login.
    pub fn register(&self, data_dir: &Path) -> Result<()> {
        let program = this_program()?;
        let marker = self.mount_marker(data_dir);
        let define = if IS_LAUNCHD { property_list } else { unit };
        let definition = define(as_text(&program)?, as_text(data_dir)?, as_text(&marker)?);
        self.check()?;
        if !IS_LAUNCHD {
            systemctl(&["daemon-reload"])?;
        }
        let written =
            self.file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&self.file, definition));
        written.map_err(|why| PlatformError::failed(format!("{} cannot be written: {why}", self.file.display())))?;
        // Unlike `enable`, `reenable` also replaces an existing link to the package's unit.
        if IS_LAUNCHD { Ok(()) } else { systemctl(&["reenable", NAME]) }
    }

    /// Starts or restarts the daemon.
    pub fn restart(&self) -> Result<StartedService> {
        if IS_LAUNCHD {
            unload();
            manage("launchctl", &["bootstrap", &login_domain(), as_text(&self.file)?])?;
        } else {
            systemctl(&["restart", NAME]).map_err(|why| why.hint("`journalctl --user -u p2p-node` shows the cause"))?;
        }
        Ok(StartedService(None))
    }

    /// Stops the daemon and removes the service.
    pub fn uninstall(&self) -> Result<()> {
        if IS_LAUNCHD {
            unload()
        } else {
            systemctl(&["disable", "--now", NAME])?
        }
        self.remove_markers();
        fs::remove_file(&self.file)
            .map_err(|why| PlatformError::failed(format!("{} cannot be removed: {why}", self.file.display())))?;
        if IS_LAUNCHD { Ok(()) } else { systemctl(&["daemon-reload"]) }
    }
}

#[allow(unsafe_code)] // `CommandExt::setsid` is not stable.
pub(super) fn start_detached(mut daemon: Command, log: File) -> io::Result<Child> {
    // A new session lets the daemon outlive the terminal.
    // SAFETY: setsid(2) is async-signal-safe, and the closure allocates nothing.
    unsafe { daemon.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
    daemon.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
}

fn login_domain() -> String {
    format!("gui/{}", rustix::process::getuid().as_raw())
}

fn unload() {
    let _not_loaded = manage("launchctl", &["bootout", &format!("{}/{NAME}", login_domain())]);
}

fn systemctl(arguments: &[&str]) -> Result<()> {
    manage("systemctl", &[&["--user"], arguments].concat())
}

fn manage(program: &str, arguments: &[&str]) -> Result<()> {
    let why = match Command::new(program).args(arguments).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
        Err(why) => why.to_string(),
    };
    Err(PlatformError::failed(format!("`{program} {}` failed: {why}", arguments.join(" "))))
}

/// Returns the systemd unit. It has no sandbox, because the `--on-alert` program would inherit that.
fn unit(program: &str, data_dir: &str, marker: &str) -> String {
    let [program, data_dir, marker] =
        [program, data_dir, marker].map(|path| path.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%"));
    // The colon in `ExecStart` disables variable expansion. Exit code 2 means a bad setting, which a restart cannot
    // fix.
    format!(
        r#"[Unit]
Description=p2p-node, a peer-to-peer store

[Service]
Type=notify
ExecStart=:"{program}" daemon --data-dir "{data_dir}" --mount-check "{marker}"
Restart=on-failure
RestartSec=5
RestartPreventExitStatus=2
TimeoutStopSec=20

[Install]
WantedBy=default.target
"#
    )
}

fn property_list(program: &str, data_dir: &str, marker: &str) -> String {
    let [program, data_dir, marker] = [program, data_dir, marker].map(escape_markup);
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<plist version="1.0">
<dict>
  <key>Label</key><string>{NAME}</string>
  <key>ProgramArguments</key>
  <array>
    <string>{program}</string><string>daemon</string>
    <string>--data-dir</string><string>{data_dir}</string>
    <string>--mount-check</string><string>{marker}</string>
  </array>
  <key>RunAtLoad</key><true/>
  <key>KeepAlive</key><dict><key>SuccessfulExit</key><false/></dict>
  <key>StandardErrorPath</key><string>{data_dir}/{LOG_FILE}</string>
  <key>EnvironmentVariables</key>
  <dict><key>{LOG_VARIABLE}</key><string>{data_dir}/{LOG_FILE}</string></dict>
</dict>
</plist>
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_text() {
        assert!(unit("/bin/p", r#"/a "b" 5%\"#, "/m").contains(r#" --data-dir "/a \"b\" 5%%\\""#));
        assert!(property_list("/bin/p", "/a&<b>", "/m").contains("<string>/a&amp;&lt;b&gt;</string>"));
        assert!(as_text(Path::new("/a\nExecStop=b")).is_err());
    }
}

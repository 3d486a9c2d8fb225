//! The user's service manager: systemd (systemd.service(5)), or launchd on macOS (launchd.plist(5)).
//!
//! Both restart a daemon that fails, and leave one alone that `stop` has ended.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use p2p_node_local::error::{Error, Result};

use crate::cli::text::escape_markup;

const NAME: &str = "p2p-node";
const IS_LAUNCHD: bool = cfg!(target_os = "macos");

pub(super) struct ServiceManager {
    /// The unit, or the property list.
    pub(super) file: PathBuf,
}

impl ServiceManager {
    pub(super) fn of_this_user() -> Result<Self> {
        let directories =
            directories::BaseDirs::new().ok_or_else(|| Error::failed("This user has no home directory"))?;
        let file = match IS_LAUNCHD {
            true => directories.home_dir().join(format!("Library/LaunchAgents/{NAME}.plist")),
            false => directories.config_dir().join(format!("systemd/user/{NAME}.service")),
        };
        Ok(Self { file })
    }

    /// Has this program started on `data_dir` at each login.
    pub(super) fn register(&self, data_dir: &Path) -> Result<()> {
        let program =
            std::env::current_exe().map_err(|why| Error::failed(format!("This program cannot be found: {why}")))?;
        let definition = if IS_LAUNCHD { property_list } else { unit }(as_text(&program)?, as_text(data_dir)?);
        if !IS_LAUNCHD {
            systemctl(&["daemon-reload"]).map_err(|why| {
                why.hint("this needs systemd and a login of your own, not su or sudo; else have `p2p-node daemon` started in another way")
            })?;
        }
        let written =
            self.file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&self.file, definition));
        written.map_err(|why| Error::failed(format!("{} cannot be written: {why}", self.file.display())))?;
        // Unlike `enable`, it also replaces a link to the package's unit.
        if IS_LAUNCHD { Ok(()) } else { systemctl(&["reenable", NAME]) }
    }

    pub(super) fn restart(&self) -> Result<()> {
        if IS_LAUNCHD {
            unload();
            return manage("launchctl", &["bootstrap", &login_domain(), as_text(&self.file)?]);
        }
        systemctl(&["restart", NAME]).map_err(|why| why.hint("`journalctl --user -u p2p-node` shows the cause"))
    }

    pub(super) fn uninstall(&self) -> Result<()> {
        if IS_LAUNCHD {
            unload()
        } else {
            systemctl(&["disable", "--now", NAME])?
        }
        fs::remove_file(&self.file)
            .map_err(|why| Error::failed(format!("{} cannot be removed: {why}", self.file.display())))?;
        if IS_LAUNCHD { Ok(()) } else { systemctl(&["daemon-reload"]) }
    }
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
    Err(Error::failed(format!("`{program} {}` failed: {why}", arguments.join(" "))))
}

fn as_text(path: &Path) -> Result<&str> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    text.ok_or_else(|| {
        Error::usage(format!("A service cannot use the path {}, which is not plain text", path.display()))
    })
}

/// It has no sandbox, which the program of `--on-alert` would inherit.
fn unit(program: &str, data_dir: &str) -> String {
    let [program, data_dir] =
        [program, data_dir].map(|path| path.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%"));
    // The colon turns variables off. Exit code 2 is a bad setting, which no restart mends.
    format!(
        r#"[Unit]
Description=p2p-node, a peer-to-peer store

[Service]
Type=notify
ExecStart=:"{program}" daemon --data-dir "{data_dir}"
Restart=on-failure
RestartSec=5
RestartPreventExitStatus=2
TimeoutStopSec=20

[Install]
WantedBy=default.target
"#
    )
}

fn property_list(program: &str, data_dir: &str) -> String {
    let [program, data_dir] = [program, data_dir].map(escape_markup);
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<plist version="1.0">
<dict>
  <key>Label</key><string>{NAME}</string>
  <key>ProgramArguments</key>
  <array><string>{program}</string><string>daemon</string><string>--data-dir</string><string>{data_dir}</string></array>
  <key>RunAtLoad</key><true/>
  <key>KeepAlive</key><dict><key>SuccessfulExit</key><false/></dict>
  <key>StandardErrorPath</key><string>{data_dir}/daemon.log</string>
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
        assert!(unit("/bin/p", r#"/a "b" 5%\"#).contains(r#" --data-dir "/a \"b\" 5%%\\""#));
        assert!(property_list("/bin/p", "/a&<b>").contains("<string>/a&amp;&lt;b&gt;</string>"));
        assert!(as_text(Path::new("/a\nExecStop=b")).is_err());
    }
}

//! Log rotation and exit codes for a daemon under launchd, which neither rotates logs nor distinguishes between kinds
//! of failure.

use std::{
    env,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use super::{MAX_LOG_BYTES, OLD_LOG_FILE};

/// The environment variable that the property list sets to the path of the daemon's standard error log.
pub(super) const LOG_VARIABLE: &str = "P2P_LAUNCHD_LOG";
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// A handle for a daemon that runs as a launchd job.
pub struct LaunchdJob {
    log: PathBuf,
}

impl LaunchdJob {
    /// Returns the current job, or `None` if launchd did not start the daemon.
    pub fn current() -> Option<Self> {
        env::var_os(LOG_VARIABLE).map(|log| Self { log: log.into() })
    }

    /// Limits the log's size until the process ends.
    pub fn limit_log(&self) {
        // Rotate once immediately, because a daemon that fails at every start may exit before the thread has run.
        let _tried_again = cut_log(&self.log);
        let log = self.log.clone();
        let _cut_at_next_start = thread::Builder::new().spawn(move || {
            loop {
                thread::sleep(LOG_CHECK_INTERVAL);
                let _tried_again = cut_log(&log);
            }
        });
    }

    /// Maps the exit code for a bad setting to 0. launchd restarts the daemon after any other code, and a restart
    /// cannot fix a bad setting.
    pub fn exit_code(&self, code: u8) -> u8 {
        const BAD_SETTING: u8 = 2;
        if code == BAD_SETTING { 0 } else { code }
    }
}

/// Rotates an oversized log by copying and truncating it. Renaming would not work, because standard error would follow
/// the renamed file. Truncating does, because launchd opened the file for appending.
fn cut_log(log: &Path) -> io::Result<()> {
    if log.metadata()?.len() <= MAX_LOG_BYTES {
        return Ok(());
    }
    // Truncate even if the copy fails, since a full disk needs that all the more.
    let _no_space = fs::copy(log, log.with_file_name(OLD_LOG_FILE));
    File::options().write(true).open(log)?.set_len(0)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn every_failure_but_a_bad_setting_is_restarted() {
        let job = LaunchdJob { log: PathBuf::new() };
        assert_eq!([0, 1, 2, 3].map(|code| job.exit_code(code)), [0, 1, 0, 3]);
    }

    #[test]
    fn a_long_log_is_set_aside_while_it_is_open() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let log = directory.path().join("daemon.log");
        File::create(&log)?.set_len(MAX_LOG_BYTES)?;
        let mut stderr = File::options().append(true).open(&log)?;
        for line in ["old", "new"] {
            cut_log(&log)?;
            stderr.write_all(line.as_bytes())?;
        }
        assert_eq!(fs::read_to_string(&log)?, "new");
        assert!(fs::read(directory.path().join(OLD_LOG_FILE))?.ends_with(b"old"));
        Ok(())
    }
}

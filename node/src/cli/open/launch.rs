//! Starts the daemon in the background: through the user's service if it is installed, and otherwise as a detached
//! process.

use std::{
    fs::File,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use p2p_node_api::{client::ApiClient, commands::status::StatusRequest};
use p2p_node_daemon::{
    error::{Error, Result},
    settings::Settings,
};
use p2p_node_platform::service::{ServiceManager, StartedService, this_program};

use crate::cli::{mount_check, restart, service::user_manager, starting::is_starting, text};

/// A lock file in the data directory that serialises concurrent `open` commands. Its content is unused.
const TURN_FILE: &str = "opening";

pub(super) struct DaemonLauncher {
    pub(super) directory: PathBuf,
    pub(super) manager: ServiceManager,
}

impl DaemonLauncher {
    pub(super) fn new(directory: &Path) -> Result<Self> {
        Ok(Self { directory: directory.to_owned(), manager: user_manager()? })
    }

    /// Fails if the data disk is not mounted, so that the empty mount point is not mistaken for a new machine.
    pub(super) fn check_mount(&self, settings: &Settings) -> Result<()> {
        mount_check::check(&self.manager.mount_marker(&self.directory), &self.directory)?;
        settings.mount_check.iter().try_for_each(|mark| mount_check::check(mark, &self.directory))
    }

    /// Takes the start-up lock, waiting for any other `open` command, such as one from an impatient second click. The
    /// wait is bounded, because each holder has a timeout.
    pub(super) async fn take_turn(&self) -> Result<File> {
        let path = self.directory.join(TURN_FILE);
        let failed = |why: std::io::Error| Error::failed(format!("{} cannot be used: {why}", text::path(&path)));
        let file = File::create(&path).map_err(failed)?;
        let locking = tokio::task::spawn_blocking(move || file.lock().map(|()| file));
        locking.await.map_err(|why| failed(why.into()))?.map_err(failed)
    }

    /// Returns a command that runs this program with `arguments` on this data directory.
    pub(super) fn program(&self, arguments: &[&str]) -> Result<Command> {
        let mut program = Command::new(this_program()?);
        program.args(arguments).arg("--data-dir").arg(&self.directory);
        // Do not inherit the caller's working directory, which could then not be unmounted while the daemon runs.
        program.current_dir(&self.directory);
        Ok(program)
    }

    /// Starts the daemon if necessary, and returns once it responds. The caller must hold the [start-up
    /// lock](Self::take_turn).
    pub(super) async fn start_daemon(&self, dashboard: Option<SocketAddr>) -> Result<()> {
        let client = ApiClient::new(&self.directory);
        let request = StatusRequest::default();
        let ready = restart::wait(&client, &request, "online", |_| true);
        if is_starting(&self.directory) || client.check().await.is_ok() {
            return ready.await;
        }
        let started = if self.manager.serves(&self.directory) && self.manager.check().is_ok() {
            self.manager.restart()?
        } else {
            let mut daemon = self.program(&["daemon"])?;
            daemon.envs(dashboard.map(|address| ("P2P_NODE_HTTP", address.to_string())));
            StartedService::detach(daemon, &self.directory)?
        };
        tokio::select! {
            ready = ready => ready,
            failure = started.failure() => Err(failure.into()),
        }
    }
}

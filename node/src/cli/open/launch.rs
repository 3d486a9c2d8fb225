//! Starts the daemon in the background: through the user's service if that is installed, and else by itself.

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

/// In the data directory. Only its lock counts.
const TURN_FILE: &str = "opening";

pub(super) struct DaemonLauncher {
    pub(super) directory: PathBuf,
    pub(super) manager: ServiceManager,
}

impl DaemonLauncher {
    pub(super) fn new(directory: &Path) -> Result<Self> {
        Ok(Self { directory: directory.to_owned(), manager: user_manager()? })
    }

    /// A disk that is not mounted must not pass for a new machine.
    pub(super) fn check_mount(&self, settings: &Settings) -> Result<()> {
        let of_service = self.manager.mount_marker(&self.directory);
        [&of_service]
            .into_iter()
            .chain(&settings.mount_check)
            .try_for_each(|mark| mount_check::check(mark, &self.directory))
    }

    /// Waits until no other `open` is starting anything, as after an impatient second click. Each gives up in time.
    pub(super) async fn take_turn(&self) -> Result<File> {
        let path = self.directory.join(TURN_FILE);
        let failed = |why: std::io::Error| Error::failed(format!("{} cannot be used: {why}", text::path(&path)));
        let file = File::create(&path).map_err(failed)?;
        let locking = tokio::task::spawn_blocking(move || file.lock().map(|()| file));
        locking.await.map_err(|why| failed(why.into()))?.map_err(failed)
    }

    /// Returns this program with some `arguments`, for this data directory.
    pub(super) fn program(&self, arguments: &[&str]) -> Result<Command> {
        let mut program = Command::new(this_program()?);
        program.args(arguments).arg("--data-dir").arg(&self.directory);
        // The caller's working directory could not be unmounted while the daemon runs.
        program.current_dir(&self.directory);
        Ok(program)
    }

    /// Returns once a daemon answers. The caller has its [turn](Self::take_turn).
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

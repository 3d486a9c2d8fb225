//! The background process that serves the setup page on a new machine, asks which network to use, and then starts the
//! daemon.
//!
//! The process opens no store and contacts no peers. It exits when the user has answered, on `stop`, or when another
//! command has given the machine a network in the meantime.

use std::{
    fs::{self, File},
    path::Path,
    sync::Arc,
    time::Duration,
};

use p2p_node_api::server::ServerShutdown;
use p2p_node_daemon::{
    error::{Error, Result},
    first_run,
    identity::logins::DeviceLogins,
    identity::{network::SavedNetwork, web},
    settings::{ListenSetting, Settings},
};
use p2p_node_platform::service::StartedService;
use p2p_node_store::UnreadableRecords;
use p2p_node_web::{
    BoundHttpListener, HttpBinding,
    first_network::{self, NetworkChoice, NetworkQuestion},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{POLL_INTERVAL, launch::DaemonLauncher};
use crate::cli::starting::{ProcessMark, is_marked};

/// A marker file in the data directory, which the setup process holds while it serves the page.
const MARK_FILE: &str = "asking";
/// A file whose existence asks the setup process to exit. The marker file cannot be used for this, because Windows
/// cannot delete or change it while it is locked.
const END_FILE: &str = "asking.end";
/// If the daemon fails to start, how long the process waits for the page to fetch the error.
const FAILURE_TIME: Duration = Duration::from_secs(20);
/// How long to wait for the setup process to start or to exit.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often the setup process checks whether it is still needed.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the link to the setup page, starting the setup process if necessary. The caller must hold the start-up lock.
pub(super) async fn link(launcher: &DaemonLauncher) -> Result<String> {
    let directory = &launcher.directory;
    let mark = directory.join(MARK_FILE);
    let late = || Error::failed("The setup page did not start").hint("try again");
    if !is_marked(&mark) {
        let started = StartedService::detach(launcher.program(&["open", "--serve-question"])?, directory)?;
        let served = async {
            while !is_marked(&mark) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            served = timeout(PATIENCE, served) => served.map_err(|_| late())?,
            failure = started.failure() => return Err(failure.into()),
        }
    }
    let access = web::load(directory)?.ok_or_else(late)?;
    Ok(format!("http://{}/login?token={}", web::local_address(access.address.ok_or_else(late)?), *access.token))
}

/// Stops the setup process, which frees the dashboard's address. Returns whether it was running.
pub(in crate::cli) async fn end(directory: &Path) -> bool {
    let mark = directory.join(MARK_FILE);
    let Ok(file) = File::open(&mark) else { return false };
    if !is_marked(&mark) || fs::write(directory.join(END_FILE), "").is_err() {
        return false;
    }
    let _may_hang = timeout(PATIENCE, tokio::task::spawn_blocking(move || file.lock_shared())).await;
    let _harmless_if_it_stays = fs::remove_file(directory.join(END_FILE));
    true
}

pub(in crate::cli) fn is_open(directory: &Path) -> bool {
    is_marked(&directory.join(MARK_FILE))
}

/// Serves the setup page, and starts the daemon once the user has chosen a network.
pub(super) async fn serve(settings: &Settings) -> Result<()> {
    let launcher = DaemonLauncher::new(&settings.data_dir)?;
    let listener = bind(settings).await?;
    let address = listener.address();
    let access = web::save(&settings.data_dir, Some(address), Vec::new())?;
    // A user has only one service. If it belongs to another data directory, do not offer to replace it.
    let is_free = !launcher.manager.is_installed() || launcher.manager.serves(&settings.data_dir);
    let (sender, choices) = mpsc::channel(1);
    let question = NetworkQuestion {
        can_start_at_login: is_free && launcher.manager.check().is_ok(),
        choices: sender,
        failure: None,
    };
    let _absent = fs::remove_file(settings.data_dir.join(END_FILE));
    let stop = ServerShutdown::default();
    let asking = async {
        // Set the marker only after the server has started, because the server refuses login codes that were issued
        // before its start.
        let mark = ProcessMark::set(settings.data_dir.join(MARK_FILE));
        let turn = wait_for_answer(settings, &launcher, choices).await;
        stop.stopping.cancel();
        (mark, turn)
    };
    let logins = Arc::new(DeviceLogins::open(&settings.data_dir, &UnreadableRecords::default()));
    let serving = first_network::serve(listener, (access.clone(), logins.clone()), question.clone(), stop.clone());
    let ((), (mark, turn)) = tokio::join!(biased; serving, asking);
    drop(mark);
    let Some(_turn) = turn else { return Ok(()) };
    // If the setting allows any free port, make the daemon use this one, where the browser is waiting.
    let is_any_port = matches!(settings.http, Some(ListenSetting::At(wanted)) if wanted.port() == 0);
    let Err(failure) = launcher.start_daemon(is_any_port.then_some(address)).await else { return Ok(()) };
    if let Ok(HttpBinding::Bound(listener)) = p2p_node_web::listen_at(address, "http", true).await {
        let question = NetworkQuestion { failure: Some(failure.clone()), ..question };
        let telling = first_network::serve(listener, (access, logins), question, ServerShutdown::default());
        let _tab_is_closed = timeout(FAILURE_TIME, telling).await;
    }
    Err(failure)
}

/// Binds the listener for the setup page. Fails if the settings prevent a local browser from being recognised as the
/// daemon's own user, which the setup needs.
async fn bind(settings: &Settings) -> Result<BoundHttpListener> {
    let refusal = || {
        Error::refused("The settings do not allow a local dashboard that only this user can access")
            .hint("start the node with `p2p-node daemon`, or with `p2p-node daemon --join CODE`")
    };
    let previous = web::load(&settings.data_dir)?.and_then(|web| web.address);
    let Some(HttpBinding::Bound(listener)) = p2p_node_web::listen(settings.http, previous, true).await? else {
        return Err(refusal());
    };
    let is_local = web::local_address(listener.address()).ip().is_loopback();
    if is_local && settings.http_origin.is_empty() && settings.group.is_none() { Ok(listener) } else { Err(refusal()) }
}

/// Waits for the user's choice and saves it. Returns the start-up lock for starting the daemon, or `None` if setup is
/// no longer needed.
async fn wait_for_answer(
    settings: &Settings,
    launcher: &DaemonLauncher,
    mut choices: mpsc::Receiver<NetworkChoice>,
) -> Option<File> {
    let has = |file| settings.data_dir.join(file).exists();
    while has(MARK_FILE) && !has(END_FILE) && first_run::is_new(settings) {
        let Ok(choice) = timeout(WATCH_INTERVAL, choices.recv()).await else { continue };
        let NetworkChoice { joined, start_at_login, outcome } = choice?;
        let saved = save_answer(settings, launcher, joined, start_at_login).await;
        let _tab_is_closed = outcome.send(saved.as_ref().map(drop).map_err(Error::clone));
        if let Ok(turn) = saved {
            return Some(turn);
        }
    }
    None
}

async fn save_answer(
    settings: &Settings,
    launcher: &DaemonLauncher,
    joined: Option<SavedNetwork>,
    start_at_login: bool,
) -> Result<File> {
    let turn = launcher.take_turn().await?;
    if start_at_login {
        let hint = "continue without starting at login";
        launcher.manager.register(&settings.data_dir).map_err(|why| Error::from(why).hint(hint))?;
    }
    let chosen = first_run::choose_network(settings, joined).await;
    if chosen.is_err() && start_at_login {
        // Uninstall the service again, or at the next login it would create a network that the user has not asked for.
        launcher.manager.uninstall()?;
    }
    chosen.map(|()| turn)
}

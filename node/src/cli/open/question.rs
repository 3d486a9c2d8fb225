//! The background process that asks a new machine for its network, and then makes way for the daemon.
//!
//! It opens no store and meets no peer. It ends with the answer, with `stop`, or when a command has given the machine a
//! network meanwhile.

use std::{
    fs::{self, File},
    path::Path,
    time::Duration,
};

use p2p_node_api::server::ServerShutdown;
use p2p_node_daemon::{
    error::{Error, Result},
    first_run,
    identity::{network::SavedNetwork, web},
    settings::{ListenSetting, Settings},
};
use p2p_node_platform::service::StartedService;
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

/// In the data directory. It is set once the page is served.
const MARK_FILE: &str = "asking";
/// Asks the process to end. Windows would neither delete nor change the mark while that is locked.
const END_FILE: &str = "asking.end";
/// How long the page has to ask why the daemon has not started.
const FAILURE_TIME: Duration = Duration::from_secs(20);
/// For the process to start, or to end.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often the process looks whether it is still needed.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the link to the question, which it has served if need be. The caller has its turn.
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

/// Ends the process, and returns whether there was one. The dashboard's address is free then.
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

/// Serves the question, and starts the daemon once it is answered.
pub(super) async fn serve(settings: &Settings) -> Result<()> {
    let launcher = DaemonLauncher::new(&settings.data_dir)?;
    let listener = bind(settings).await?;
    let address = listener.address();
    let access = web::save(&settings.data_dir, Some(address), Vec::new())?;
    // A user has one service, and that of another data directory is not replaced.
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
        // This runs after the server has started, which refuses login codes from before its start.
        let mark = ProcessMark::set(settings.data_dir.join(MARK_FILE));
        let turn = wait_for_answer(settings, &launcher, choices).await;
        stop.stopping.cancel();
        (mark, turn)
    };
    let ((), (mark, turn)) =
        tokio::join!(biased; first_network::serve(listener, access.clone(), question.clone(), stop.clone()), asking);
    drop(mark);
    let Some(_turn) = turn else { return Ok(()) };
    // The browser waits at this port, and a setting for any free one would move it.
    let is_any_port = matches!(settings.http, Some(ListenSetting::At(wanted)) if wanted.port() == 0);
    let Err(failure) = launcher.start_daemon(is_any_port.then_some(address)).await else { return Ok(()) };
    if let Ok(HttpBinding::Bound(listener)) = p2p_node_web::listen_at(address, "http", true).await {
        let question = NetworkQuestion { failure: Some(failure.clone()), ..question };
        let telling = first_network::serve(listener, access, question, ServerShutdown::default());
        let _tab_is_closed = timeout(FAILURE_TIME, telling).await;
    }
    Err(failure)
}

/// The questions need the rights of the daemon's own user in a browser on this machine, which some settings rule out.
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

/// Returns the turn to start the daemon, or `None` if the question is no longer needed.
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
        // At the next login it would found a network that its user has not asked for.
        launcher.manager.uninstall()?;
    }
    chosen.map(|()| turn)
}

//! `service install` and `service uninstall`: manage the service that starts the user's own daemon at login.

use std::{
    io,
    path::{Path, PathBuf},
};

use clap::{Args, CommandFactory as _, Subcommand};
use p2p_node_api::{
    client::ApiClient,
    commands::{
        machine::{CommandLineRequest, RoleRequest},
        status::StatusRequest,
    },
};
use p2p_node_daemon::{
    error::{Error, Result},
    settings::{CONFIG_FILE, GivenSettings, MachineRole, Settings, save_setting},
    system_service,
};
use p2p_node_platform::{consent, service::ServiceManager};
use serde::Serialize;

use super::{
    args::Cli,
    daemon::make_private,
    global::{GlobalOptions, daemon_dir, data_dir},
    mount_check,
    output::{CliFailure, Printer, call_for_one, note},
    question, restart, status, stop, text,
};

/// Arguments of `service`.
#[derive(Args, Clone, Debug)]
pub struct ServiceArgs {
    /// What to do.
    #[command(subcommand)]
    pub action: ServiceAction,
}

/// The subcommands of `service`.
#[derive(Subcommand, Clone, Debug)]
pub enum ServiceAction {
    /// Start the daemon now, and at each login
    Install {
        /// Use light for a laptop that stores no copies for others; saved in config.toml [default: unchanged; prompts
        /// in a terminal]
        #[arg(long, value_name = "full|light")]
        role: Option<MachineRole>,
    },
    /// Stop the daemon and remove the login service; the data is kept
    Uninstall,
    /// Start the installed service; Windows runs this at login
    #[command(hide = true)]
    Launch,
}

/// Output of `service install --json` and `service uninstall --json`.
#[derive(Serialize)]
struct ServiceLine {
    /// Whether the daemon starts at login.
    installed: bool,
    /// The path of the service definition file or, on Windows, the registry value.
    file: String,
}

pub(super) async fn run(args: ServiceArgs, global: &GlobalOptions, output: &mut Printer) -> Result<(), CliFailure> {
    let manager = user_manager()?;
    let directory = data_dir(global)?;
    let (installed, sentence) = match args.action {
        ServiceAction::Install { .. } if daemon_dir(global)? != directory => {
            let refusal = Error::refused("This machine already has a node: the system service, which starts at boot");
            return Err(refusal.hint("to run your own node, pass --data-dir").into());
        }
        ServiceAction::Install { role } => (true, install(&manager, &directory, role, global).await?),
        ServiceAction::Launch => return Ok(manager.restart().map(drop).map_err(Error::from)?),
        ServiceAction::Uninstall if !manager.is_installed() => (false, "No service is installed.".to_owned()),
        ServiceAction::Uninstall => {
            stop_unsupervised(manager.unsupervised_dir()).await?;
            manager.uninstall().map_err(Error::from)?;
            (false, "The daemon is stopped and no longer starts at login. Its data is kept.".to_owned())
        }
    };
    let line = ServiceLine { installed, file: manager.location() };
    output.result(&line, &sentence)
}

pub(super) fn user_manager() -> Result<ServiceManager> {
    let user = directories::BaseDirs::new().ok_or_else(|| Error::failed("This user has no home directory"))?;
    Ok(ServiceManager::new(user.home_dir(), user.config_dir()))
}

async fn install(
    manager: &ServiceManager,
    directory: &Path,
    mut role: Option<MachineRole>,
    global: &GlobalOptions,
) -> Result<String> {
    system_service::refuse_root(directory)?;
    manager.check()?;
    mount_check::check(&manager.mount_marker(directory), directory)?;
    make_private(directory)?;
    // Ignore the environment, because the service will not inherit this shell's variables.
    let saved = Settings::load(directory, None, &GivenSettings::default(), |_| None)?;
    let config = directory.join(CONFIG_FILE);
    let client = ApiClient::new(directory);
    let running = status::query(&client).await;
    let is_new = !manager.is_installed();
    let before = running.as_ref().map_or(saved.role, |running| running.role);
    let is_asked = role.is_none() && is_new && before == MachineRole::Full;
    if is_asked && !global.json && question::is_possible() {
        role = Some(ask_role(&effect(&client, MachineRole::Light).await));
    }
    let mut options = if running.is_some() { running_options(&client).await? } else { Vec::new() };
    options.extend(role.map(|role| ("role".to_owned(), vec![role.to_string()])));
    let replaced = manager.unsupervised_dir();
    manager.register(directory)?;
    options.iter().try_for_each(|(key, values)| save_setting(&config, key, values))?;
    if running.is_some() {
        stop::run(&client).await?;
    }
    stop_unsupervised(replaced).await?;
    let started = manager.restart()?;
    let request = StatusRequest::default();
    tokio::select! {
        ready = restart::wait(&client, &request, "as a service", |_| true) => ready?,
        failure = started.failure() => return Err(failure.into()),
    }
    if global.quiet == 0 {
        note(&format!("the service reads its settings only from {}", text::path(&config)));
        if let Some(text) = consent::SERVICE_NOTE {
            note(text);
        }
        if is_asked && role.is_none() {
            let light = effect(&client, MachineRole::Light).await;
            note(&format!("on a small laptop, consider `p2p-node service install --role light`. {light}"));
        }
    }
    let chosen = status::query(&client).await.map_or(before, |status| status.role);
    Ok(format!("The daemon is running and will start at each login.\n{}", effect(&client, chosen).await))
}

/// Stops the daemon in `directory` if it is running. This is for a service that has no service manager to stop it.
async fn stop_unsupervised(directory: Option<PathBuf>) -> Result<()> {
    let Some(client) = directory.as_deref().map(ApiClient::new) else { return Ok(()) };
    if client.check().await.is_ok() { stop::run(&client).await } else { Ok(()) }
}

/// Returns the options on the running daemon's command line, apart from the network, which it remembers by itself,
/// and the mount check, which the service sets.
async fn running_options(client: &ApiClient) -> Result<Vec<(String, Vec<String>)>> {
    let words = client.call(&CommandLineRequest {}).await?.next(|_| {}).await?.unwrap_or_default();
    let program = Cli::command();
    let given = program.clone().try_get_matches_from(words).unwrap_or_default();
    let Some((daemon, (_, given))) = program.find_subcommand("daemon").zip(given.subcommand()) else {
        return Ok(Vec::new());
    };
    let mut options = Vec::new();
    for argument in daemon.get_arguments() {
        match argument.get_long().zip(given.get_raw(argument.get_id().as_str())) {
            None | Some(("join" | "join-file" | "network" | "mount-check", _)) => {}
            Some(("config", _)) => {
                let refusal = Error::refused("The daemon is running with --config, which a service does not read");
                return Err(refusal.hint("stop it, and move that file to config.toml in the data directory"));
            }
            Some((key @ ("https-cert" | "https-key"), files))
                if files.clone().any(|file| Path::new(file).is_relative()) =>
            {
                let refusal = Error::refused(format!("--{key} is a relative path, which a service cannot resolve"));
                return Err(refusal.hint("restart the daemon with an absolute path"));
            }
            Some((key, values)) => {
                options.push((key.to_owned(), values.map(|value| value.to_string_lossy().into()).collect()))
            }
        }
    }
    Ok(options)
}

/// Describes the effect of a role, including the number of copies if a daemon is running to provide it.
async fn effect(client: &ApiClient, role: MachineRole) -> String {
    let answer = call_for_one(client, &RoleRequest { role, apply: false }).await;
    answer.map_or_else(|_| role.explanation().to_owned(), |answer| answer.effect)
}

fn ask_role(effect: &str) -> MachineRole {
    eprint!("{effect}\nMake this a light machine (recommended for a small laptop)? [y/N] ");
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    if answer.trim().starts_with(['y', 'Y']) { MachineRole::Light } else { MachineRole::Full }
}

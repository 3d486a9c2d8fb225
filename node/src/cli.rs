//! The command line: one file per command, plus shared helpers.
//!
//! [`args`] defines the grammar, [`output`] writes results to stdout and errors to stderr, [`progress`] draws progress
//! bars, [`text`] escapes untrusted text, and [`logging`] and [`mod@panic`] set up diagnostics.

pub mod args;
mod colour;
mod columns;
mod global;
mod help;
mod journald;
mod local_time;
mod log_limit;
mod logging;
mod memory;
mod others;
mod output;
mod panic;
mod progress;
mod qr_code;
mod question;
mod text;
mod typed;

mod add;
mod alerts;
mod backup;
mod cat;
mod completions;
mod conflicts;
mod connect;
mod copies;
mod daemon;
mod dht;
mod diff;
mod drain;
mod edit;
mod erase;
mod export;
mod find;
mod friend;
mod gc;
mod get;
mod history;
mod joining;
mod listeners;
mod ls;
mod mount;
mod mount_check;
mod network;
mod open;
mod peers;
mod pin;
mod remote;
mod restart;
mod rm;
mod service;
mod setting_options;
mod share;
mod space;
mod special_file;
mod starting;
mod stat;
mod status;
mod stop;
mod sync;
mod verify;
mod watch;
mod web;
mod welcome;
mod what_if;

#[cfg(test)]
mod advice_tests;
#[cfg(test)]
mod docs_tests;
#[cfg(test)]
mod reference_tests;

use std::{ffi::OsString, panic::AssertUnwindSafe, process::ExitCode};

use clap::CommandFactory as _;
use futures::future::LocalBoxFuture;
use p2p_node_daemon::error::{Error, Kind, Result};
use p2p_node_platform::service::LaunchdJob;

use self::{
    args::{Cli, CliCommand},
    global::{GlobalOptions, daemon_client},
    output::{CliFailure, Printer},
};

/// Runs the program and returns the exit code. The tests' copy of the program has no other `main`, so all set-up of the
/// process belongs here.
pub fn main() -> ExitCode {
    memory::configure_allocator();
    p2p_node_platform::process::run_main(run_command_line)
}

fn run_command_line() -> ExitCode {
    panic::install();
    let mut args = p2p_node_platform::shell::arguments();
    let is_double_clicked = args.len() == 1 && p2p_node_platform::desktop::is_double_clicked();
    if is_double_clicked {
        args.push("open".into());
    }
    let json = wants_json(&args);
    let code = std::panic::catch_unwind(AssertUnwindSafe(|| run(&args))).unwrap_or_else(|_| {
        let error = Error::failed("The program failed unexpectedly")
            .hint("this is a bug: please report it with the command you ran and the log");
        // Standard output may be in any state after a panic, so only the error is reported.
        output::report(json, &error)
    });
    if is_double_clicked && code != 0 {
        // Wait for Enter, or the console window would close before the user can read the error.
        output::note("Press Enter to close this window.");
        let _any_line = std::io::stdin().lines().next();
    }
    ExitCode::from(code)
}

/// Rewrites `help`, `help COMMAND` and `version` to the equivalent options, also after global options.
fn normalise_args(args: &[OsString]) -> Vec<OsString> {
    let mut args = args.to_vec();
    let mut at = 1;
    while let Some(word) = args.get(at).and_then(|word| word.to_str()) {
        match word {
            "--data-dir" => at += 2,
            "help" => {
                args.remove(at);
                args.push("--help".into());
            }
            "version" => args[at] = "--version".into(),
            _ if matches!(word, "network" | "service" | "backup" | "friend") || word.starts_with('-') => at += 1,
            _ => break,
        }
    }
    args
}

fn run(args: &[OsString]) -> u8 {
    let cli = match help::parse(normalise_args(args)) {
        Ok(cli) => cli,
        Err(error) => return output::usage(&error, wants_json(args)),
    };
    if !matches!(cli.command, CliCommand::Daemon(_)) {
        logging::start(&cli.global, None);
    }
    let launchd = LaunchdJob::current().filter(|_| matches!(cli.command, CliCommand::Daemon(_)));
    if let Some(job) = &launchd {
        job.limit_log();
    }
    let json = cli.global.json;
    let outcome = match cli.command {
        CliCommand::Completions(arguments) => completions::run(arguments, Cli::command(), &mut Printer::new(json)),
        CliCommand::Man(arguments) => completions::man(&arguments, Cli::command()),
        CliCommand::Daemon(arguments) => daemon::run(*arguments, &cli.global),
        command => run_client_command(command, &cli.global),
    };
    let code = match outcome {
        Ok(()) | Err(CliFailure::StdoutClosed) => 0,
        Err(CliFailure::Reported(kind)) => kind.exit_code(),
        Err(CliFailure::Error(error)) => output::report(json, &error),
    };
    match launchd {
        Some(job) => job.exit_code(code),
        None => code,
    }
}

/// Runs a client command. Most need the daemon; `add --only-hash` does not.
fn run_client_command(command: CliCommand, global: &GlobalOptions) -> Result<(), CliFailure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| Error::failed(format!("Cannot start threads: {error}")))?;
    let outcome = runtime.block_on(dispatch(command, global, Printer::for_command(global)));
    // A blocked read of standard input must not delay the exit.
    runtime.shutdown_background();
    outcome
}

/// Runs a client command line on the caller's runtime, so that a test on a paused clock can run commands as a user
/// would.
///
/// # Errors
/// Fails if the program would exit with a non-zero code.
#[cfg(feature = "simulated")]
pub async fn run_in_process(args: Vec<OsString>, stdout: std::fs::File) -> Result<()> {
    let cli = help::parse(normalise_args(&args)).map_err(|why| Error::usage(format!("Usage: {why}")))?;
    match dispatch(cli.command, &cli.global, Printer::to_file(&cli.global, stdout)).await {
        Ok(()) | Err(CliFailure::StdoutClosed) => Ok(()),
        Err(CliFailure::Reported(kind)) => Err(Error::new(kind, format!("exit code {}", kind.exit_code()))),
        Err(CliFailure::Error(error)) => Err(error),
    }
}

fn dispatch(
    mut command: CliCommand,
    global: &GlobalOptions,
    mut output: Printer,
) -> LocalBoxFuture<'_, Result<(), CliFailure>> {
    Box::pin(async move {
        let client = || daemon_client(global);
        if uses_daemon(&command)
            && let Ok(client) = client()
        {
            starting::wait(&client, global).await?;
        }
        typed::rewrite(&mut command, global).await?;
        let shows_network =
            matches!(command, CliCommand::Get(_) | CliCommand::Ls(_) | CliCommand::Peers(_) | CliCommand::Dht(_));
        let reads_name = matches!(command, CliCommand::Cat(_) | CliCommand::Stat(_) | CliCommand::Export(_));
        output.stops_when_closed = only_lists(&command);
        let outcome = match command {
            CliCommand::Add(arguments) => add::run(arguments, global, &mut output).await,
            CliCommand::Sync(arguments) => sync::run(arguments, &client()?, &mut output).await,
            CliCommand::Conflicts(arguments) => conflicts::run(arguments, &client()?, &mut output).await,
            CliCommand::Copies(arguments) => copies::run(arguments, &client()?, &mut output).await,
            CliCommand::Release(arguments) => edit::release(arguments, &client()?, &mut output).await,
            CliCommand::Get(arguments) => get::run(arguments, &client()?, &mut output).await,
            CliCommand::Cat(arguments) => cat::run(arguments, &client()?).await,
            CliCommand::Export(arguments) => export::run(arguments, &client()?).await,
            CliCommand::Import(arguments) => export::import(arguments, &client()?, &mut output).await,
            CliCommand::Ls(arguments) => ls::run(arguments, &client()?, &mut output).await,
            CliCommand::Stat(arguments) => stat::run(arguments, &client()?, &mut output).await,
            CliCommand::Rm(arguments) => rm::run(arguments, &client()?, &mut output).await,
            CliCommand::Mv(arguments) => edit::mv(arguments, &client()?, &mut output).await,
            CliCommand::Mkdir(arguments) => edit::mkdir(arguments, &client()?, &mut output).await,
            CliCommand::Find(arguments) => find::run(arguments, &client()?, &mut output).await,
            CliCommand::Restore(arguments) => rm::restore(arguments, &client()?, &mut output).await,
            CliCommand::History(arguments) => history::run(arguments, &client()?, &mut output).await,
            CliCommand::Diff(arguments) => diff::run(arguments, &client()?, &mut output).await,
            CliCommand::Du(arguments) => space::du(arguments, &client()?, &mut output).await,
            CliCommand::Erase(arguments) => erase::erase(arguments, &client()?, &mut output).await,
            CliCommand::Forget(arguments) => space::forget(arguments, &client()?, &mut output).await,
            CliCommand::Pin(arguments) => pin::run(arguments, &client()?, &mut output).await,
            CliCommand::Unpin(arguments) => pin::unpin(arguments, &client()?, &mut output).await,
            CliCommand::Gc(arguments) => gc::run(arguments, &client()?, &mut output).await,
            CliCommand::Drain(arguments) => drain::run(arguments, &client()?, &mut output).await,
            CliCommand::Watch(arguments) => watch::run(&arguments, &client()?, &mut output).await,
            CliCommand::Peers(arguments) => peers::run(arguments, &client()?, &mut output).await,
            CliCommand::Dht(arguments) => dht::run(arguments, &client()?, &mut output).await,
            CliCommand::Connect(arguments) => connect::run(&arguments, &client()?, &mut output).await,
            CliCommand::Verify(arguments) => verify::run(arguments, &client()?, &mut output).await,
            CliCommand::Network(arguments) => network::run(arguments, global, &mut output).await,
            CliCommand::Status(arguments) => status::run(arguments, &client()?, &mut output).await,
            CliCommand::Backup(arguments) => backup::run(arguments, &client()?, &mut output).await,
            CliCommand::Friend(arguments) => friend::run(arguments, &client()?, &mut output).await,
            CliCommand::WhatIf(arguments) => what_if::run(arguments, &client()?, &mut output).await,
            CliCommand::Service(arguments) => service::run(arguments, global, &mut output).await,
            CliCommand::Stop => Ok(stop::run(&client()?).await?),
            CliCommand::Share(arguments) => share::run(arguments, &client()?, &mut output).await,
            CliCommand::Mount(arguments) => mount::run(arguments, &client()?, &mut output).await,
            CliCommand::Open(arguments) => open::run(arguments, global, &mut output).await,
            CliCommand::Web(arguments) => web::run(&arguments, &client()?, &mut output).await,
            CliCommand::Daemon(_) | CliCommand::Completions(_) | CliCommand::Man(_) => Ok(()),
        };
        // Results are flushed before any error is printed, and a failed flush fails the command.
        let written = output.flush();
        let mut outcome = outcome.and(written);
        // While the setup page is open, the usual hint to start a daemon would create a new network.
        if let Err(CliFailure::Error(error)) = &mut outcome
            && error.kind == Kind::NoDaemon
            && open::question::is_open(client()?.data_dir())
        {
            error.hint = Some("run `p2p-node open` and finish the setup in the browser".to_owned());
        }
        let may_be_outdated = match &outcome {
            Ok(()) => shows_network && global.quiet == 0,
            Err(failure) => matches!(failure, CliFailure::Error(error) if error.kind == Kind::NotFound),
        };
        if reads_name && outcome.is_ok() {
            status::query(&client()?).await.inspect(status::warn_unpublished);
        }
        if may_be_outdated { status::with_isolation(outcome, &client()?).await } else { outcome }
    })
}

/// Returns whether a command only prints a listing, which may be long or endless.
fn only_lists(command: &CliCommand) -> bool {
    use CliCommand::{Diff, Du, Find, History, Ls, Stat, Watch};
    matches!(command, Diff(_) | Du(_) | Find(_) | History(_) | Ls(_) | Stat(_) | Watch(_))
}

/// Returns whether a command should first wait for a daemon that is starting. `service` and `open` start and await the
/// daemon themselves.
fn uses_daemon(command: &CliCommand) -> bool {
    match command {
        CliCommand::Add(arguments) => !arguments.only_hash,
        CliCommand::Service(_) | CliCommand::Open(_) => false,
        _ => true,
    }
}

/// Whether `--json` was given, for failures before or without parsing.
fn wants_json(args: &[OsString]) -> bool {
    args.iter().skip(1).take_while(|arg| *arg != "--").any(|arg| arg == "--json")
}

//! The command line: a file a verb, and what they share.
//!
//! [`args`] is the whole grammar, [`output`] writes results to stdout and failures to stderr, [`progress`] draws bars,
//! [`text`] shows what came from peers, [`logging`] and [`mod@panic`] are what a user sees of what goes on inside.

pub mod args;
mod logging;
mod output;
mod panic;
mod priority;
mod progress;
mod repeats;
mod text;

mod add;
mod cat;
mod completions;
mod connect;
mod daemon;
mod drain;
mod export;
mod gc;
mod get;
mod history;
mod joining;
mod listeners;
mod ls;
mod mounted;
mod network;
mod peers;
mod pin;
mod remote;
mod restart;
mod rm;
mod special;
mod stat;
mod status;
mod verify;
mod watch;
mod web;

use std::{ffi::OsString, panic::AssertUnwindSafe, path::PathBuf, process::ExitCode};

use clap::Parser as _;

use self::{
    args::{Cli, Command, Global},
    output::{Failure, Output},
};
use crate::{
    error::{Error, Kind, Result},
    front::{api::client::Client, packaged},
    settings::DATA_DIR_VARIABLE,
};

/// Runs the command line of this process and gives its exit code.
pub fn main() -> ExitCode {
    panic::install();
    let args: Vec<OsString> = std::env::args_os().collect();
    let json = wants_json(&args);
    let code = std::panic::catch_unwind(AssertUnwindSafe(|| run(&args))).unwrap_or_else(|_| {
        let error = Error::failed("The program failed in an unexpected way")
            .hint("this is a bug: please report it with what you did and what the log says");
        // Standard output may be in any state here: only say it.
        output::report(json, &error)
    });
    ExitCode::from(code)
}

/// `help`, `help VERB` and `version` as the options that they stand for, also behind global options.
fn usual(args: &[OsString]) -> Vec<OsString> {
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
            _ if word == "network" || word.starts_with('-') => at += 1,
            _ => break,
        }
    }
    args
}

fn run(args: &[OsString]) -> u8 {
    let cli = match Cli::try_parse_from(usual(args)) {
        Ok(cli) => cli,
        Err(error) => return output::usage(&error, wants_json(args)),
    };
    if !matches!(cli.command, Command::Daemon(_)) {
        logging::start(&cli.global, None);
    }
    let json = cli.global.json;
    let outcome = match cli.command {
        Command::Completions(verb) => completions::run(verb, &mut Output::new(json)),
        Command::Man(verb) => completions::man(&verb),
        Command::Daemon(verb) => daemon::run(*verb, &cli.global),
        command => talk(command, &cli.global),
    };
    match outcome {
        Ok(()) | Err(Failure::StdoutClosed) => 0,
        Err(Failure::Reported(kind)) => kind.exit_code(),
        Err(Failure::Error(error)) => output::report(json, &error),
    }
}

/// Runs a verb that asks the daemon (or, with `--only-hash`, nobody).
fn talk(command: Command, global: &Global) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| Error::failed(format!("The system gives this program no threads: {error}")))?;
    let outcome = runtime.block_on(async {
        let mut output = Output::new(global.json);
        let client = || daemon_dir(global).map(|dir| Client::new(&dir));
        let shows_network = matches!(command, Command::Get(_) | Command::Ls(_) | Command::Peers(_));
        let outcome = match command {
            Command::Add(verb) => add::run(verb, client, global, &mut output).await,
            Command::Get(verb) => get::run(verb, &client()?, global, &mut output).await,
            Command::Cat(verb) => cat::run(verb, &client()?).await,
            Command::Export(verb) => export::run(verb, &client()?).await,
            Command::Import(verb) => export::import(verb, &client()?, global, &mut output).await,
            Command::Ls(verb) => ls::run(verb, &client()?, &mut output).await,
            Command::Stat(verb) => stat::run(verb, &client()?, &mut output).await,
            Command::Rm(verb) => rm::run(verb, &client()?, &mut output).await,
            Command::Restore(verb) => rm::restore(verb, &client()?, &mut output).await,
            Command::History(verb) => history::run(verb, &client()?, &mut output).await,
            Command::Pin(verb) => pin::run(verb, &client()?, global, &mut output).await,
            Command::Unpin(verb) => pin::unpin(verb, &client()?, &mut output).await,
            Command::Gc(_) => gc::run(&client()?, global, &mut output).await,
            Command::Drain(verb) => drain::run(verb, &client()?, global, &mut output).await,
            Command::Watch(verb) => watch::run(&verb, &client()?, &mut output).await,
            Command::Peers(_) => peers::run(&client()?, &mut output).await,
            Command::Connect(verb) => connect::run(&verb, &client()?, &mut output).await,
            Command::Verify(verb) => verify::run(verb, &client()?, global, &mut output).await,
            Command::Network(verb) => network::run(verb, client, global, &mut output).await,
            Command::Status(_) => status::run(&client()?, &mut output).await,
            Command::Web(verb) => web::run(&verb, &client()?, &mut output).await,
            Command::Daemon(_) | Command::Completions(_) | Command::Man(_) => Ok(()),
        };
        // What was said before a failure stands before it, and a result that cannot be written is a failure.
        let written = output.flush();
        let outcome = outcome.and(written);
        let may_be_outdated = match &outcome {
            Ok(()) => shows_network && global.quiet == 0,
            Err(failure) => matches!(failure, Failure::Error(error) if error.kind == Kind::NotFound),
        };
        if may_be_outdated { status::with_isolation(outcome, &client()?).await } else { outcome }
    });
    // A read of standard input that will never end must not hold the exit.
    runtime.shutdown_background();
    outcome
}

/// The data directory: the option, the environment, the platform's; absolute.
fn data_dir(global: &Global) -> Result<PathBuf> {
    let named = global
        .data_dir
        .clone()
        .or_else(|| std::env::var_os(DATA_DIR_VARIABLE).filter(|value| !value.is_empty()).map(PathBuf::from));
    let dir = match named {
        Some(dir) => dir,
        None => directories::BaseDirs::new()
            .ok_or_else(|| {
                Error::usage("This user has no home directory, so there is no default data directory")
                    .hint(format!("give --data-dir, or set {DATA_DIR_VARIABLE}"))
            })?
            .data_dir()
            .join("p2p-node"),
    };
    absolute(&dir)
}

/// The data directory of the daemon that is asked: a user without a node of his own uses the machine's service, where there
/// is one.
fn daemon_dir(global: &Global) -> Result<PathBuf> {
    let (own, service) = (data_dir(global)?, PathBuf::from(packaged::DATA_DIR));
    Ok(if !is_dir_named(global) && !packaged::has_node(&own) && service.exists() { service } else { own })
}

/// Whether an option or the environment names the data directory.
fn is_dir_named(global: &Global) -> bool {
    global.data_dir.is_some() || std::env::var_os(DATA_DIR_VARIABLE).is_some_and(|value| !value.is_empty())
}

/// A path as the daemon, which has a current directory of its own, needs it; its last symlink is not followed.
fn absolute(path: &std::path::Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|error| {
        Error::new(Kind::Usage, format!("The path \"{}\" cannot be used: {error}", text::path(path)))
            .hint("give one that is not empty, in a directory that still exists")
    })
}

/// Whether `--json` was given, for failures before or without parsing.
fn wants_json(args: &[OsString]) -> bool {
    args.iter().skip(1).take_while(|arg| *arg != "--").any(|arg| arg == "--json")
}

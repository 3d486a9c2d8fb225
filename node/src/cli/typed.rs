//! Rewrites the parts of a command's references that only the client process can interpret: local paths, and times in
//! its time zone.

use jiff::tz::TimeZone;
use p2p_node_api::{client::ApiClient, commands::interpret::InterpretRequest, wire::WirePath};
use p2p_node_content::inspect::{DATE_FORMS, Moment};
use p2p_node_daemon::{
    error::{Error, Result},
    report::timestamp_now,
};
use p2p_node_platform::shell;
use p2p_node_vfs::TypedReference;

use super::{
    args::CliCommand,
    global::{GlobalOptions, daemon_client},
    output::call_for_one,
};

/// Reads a past date or time in this process's zone.
pub(super) fn moment(text: &str) -> Result<Moment> {
    Moment::parse_past(text, &timestamp_now().to_zoned_datetime(TimeZone::system()))
        .map_err(|why| Error::usage(why.to_string()).hint(format!("use a date such as {DATE_FORMS}")))
}

/// Rewrites the references that `command` reads or removes.
pub(super) async fn rewrite(command: &mut CliCommand, global: &GlobalOptions) -> Result<()> {
    let is_removal = matches!(command, CliCommand::Rm(_));
    let must_be_plain = matches!(command, CliCommand::Share(_)) || is_removal && super::question::is_possible();
    edited_references(command).into_iter().for_each(use_slashes);
    for reference in references(command) {
        // A quoted `~/Documents/a` is a path in a synced folder, as it is without the quotes.
        if let Some(path) = shell::in_home(reference) {
            *reference = path;
        }
        use_slashes(reference);
        let client = daemon_client(global)?;
        let typed = interpret(&client, reference).await?;
        if must_be_plain {
            refuse_two_meanings(&client, reference, &typed).await?;
        }
        // For `rm`, rewrite only a path inside a folder that has no version. A removal must not rely on a guess, and
        // the path of a synced folder must not remove the whole stored name.
        if !is_removal || typed.version.is_none() && !typed.path.is_empty() {
            *reference = join(typed)?;
        }
    }
    Ok(())
}

async fn interpret(client: &ApiClient, reference: &str) -> Result<TypedReference> {
    let directory = WirePath(std::env::current_dir().unwrap_or_default());
    let request = InterpretRequest { reference: reference.to_owned(), directory };
    call_for_one(client, &request).await
}

/// Fails if `word` is ambiguous: it is a stored name, and also a different entry in the synced folder where the command
/// was typed.
async fn refuse_two_meanings(client: &ApiClient, word: &str, as_name: &TypedReference) -> Result<()> {
    let here = format!("./{word}");
    if !std::path::Path::new(&here).exists() {
        return Ok(());
    }
    let as_path = interpret(client, &here).await?;
    let [stored, synced] = [as_name, &as_path].map(|typed| format!("{}{}", typed.base, typed.path));
    let is_synced = !synced.starts_with("./");
    // There is no ambiguity if the word starts with the name of the synced folder and both readings lead to the same
    // path inside it.
    let (top, inside) = word.split_once('/').unwrap_or((word, ""));
    let has_that_name = as_path.base.rsplit('/').next() == Some(top);
    let is_same = stored == synced || has_that_name && as_path.path.trim_matches('/') == inside.trim_matches('/');
    if !is_synced || is_same {
        return Ok(());
    }
    Err(Error::usage(format!("{word} is ambiguous: it could mean the stored {stored} or {synced}"))
        .hint(format!("use {here} for the second; for the first, run this in another directory")))
}

/// Replaces the platform's path separator with `/`, because Windows users type references such as
/// `Documents\notes.txt`.
fn use_slashes(reference: &mut String) {
    *reference = reference.replace(std::path::MAIN_SEPARATOR, "/");
}

/// Returns the references that are never paths on disk.
fn edited_references(command: &mut CliCommand) -> Vec<&mut String> {
    match command {
        CliCommand::Add(args) => args.into.iter_mut().collect(),
        CliCommand::Mkdir(args) => args.references.iter_mut().collect(),
        CliCommand::Mv(args) => args.sources.iter_mut().chain([&mut args.destination]).collect(),
        CliCommand::Unpin(args) => vec![&mut args.reference],
        _ => Vec::new(),
    }
}

fn references(command: &mut CliCommand) -> Vec<&mut String> {
    match command {
        CliCommand::Get(args) => vec![&mut args.reference],
        CliCommand::Cat(args) => vec![&mut args.reference],
        CliCommand::Export(args) => vec![&mut args.reference],
        CliCommand::History(args) => vec![&mut args.reference],
        CliCommand::Restore(args) => vec![&mut args.reference],
        CliCommand::Pin(args) => vec![&mut args.reference],
        CliCommand::Forget(args) => vec![&mut args.reference],
        CliCommand::Erase(args) => args.reference.iter_mut().collect(),
        CliCommand::Diff(args) => [&mut args.old].into_iter().chain(&mut args.new).collect(),
        CliCommand::Ls(args) => args.reference.iter_mut().collect(),
        CliCommand::Find(args) => args.reference.iter_mut().collect(),
        CliCommand::Stat(args) => args.reference.iter_mut().collect(),
        CliCommand::Dht(args) => args.reference.iter_mut().collect(),
        CliCommand::Verify(args) => args.reference.iter_mut().collect(),
        CliCommand::Conflicts(args) => args.reference.iter_mut().collect(),
        CliCommand::Share(args) => args.reference.iter_mut().collect(),
        CliCommand::Mount(args) => args.reference.iter_mut().collect(),
        CliCommand::Copies(args) => args.reference.iter_mut().collect(),
        CliCommand::Du(args) => args.reference.iter_mut().collect(),
        CliCommand::Rm(args) => args.references.iter_mut().collect(),
        _ => Vec::new(),
    }
}

fn join(TypedReference { base, version, path }: TypedReference) -> Result<String> {
    let Some(version) = version else { return Ok(base + &path) };
    let digits = version.strip_prefix(['v', 'V']).unwrap_or(&version);
    let is_version = version.eq_ignore_ascii_case("latest") || digits.bytes().all(|byte| byte.is_ascii_digit());
    let version = match moment(&version) {
        Ok(moment) => moment.end_with_offset(),
        Err(_) if is_version => version,
        Err(why) => {
            return Err(why.hint(format!("follow {base}@ with a version number or a date such as {DATE_FORMS}")));
        }
    };
    Ok(format!("{base}@{version}{path}"))
}

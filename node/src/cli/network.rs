//! `network`: shows, creates and joins networks, prints join codes, forgets machines, and rotates keys.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use p2p_node_api::{
    client::ApiClient,
    commands::{
        network::{CodeRequest, ForgetMachinesRequest, NewIdentityRequest, RotateRequest, ShowRequest},
        status::StatusRequest,
    },
};
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    identity::network::{self, FIRST_NAME, SavedNetwork},
    messages::machines,
    node,
    report::{MigratedContent, NetworkReport, NewIdentity, RotatedKey, StatusReport},
    settings,
    settings::{MAX_CODE_INPUT, read_code},
    system_service,
};
use p2p_node_platform::console;
use p2p_protocol::admission::{Admission, RecoveryCode};
use serde::Serialize;
use zeroize::Zeroizing;

use super::{
    global::{GlobalOptions, daemon_client, daemon_dir},
    joining::{ContentArgs, JoinTarget},
    local_time,
    output::{self, CliFailure, Printer, call_for_one, is_interactive, single_result},
    progress::ProgressMeter,
    restart, text,
};

/// Arguments of `network`.
#[derive(Args, Debug)]
pub struct NetworkArgs {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: NetworkCommand,
}

/// The subcommands of `network`.
#[derive(Subcommand, Debug)]
pub enum NetworkCommand {
    /// Create a private network (stop your own daemon first; a system service can keep running)
    Create {
        /// Name of the network: up to 16 letters, digits, dots, dashes and underscores
        #[arg(value_name = "NAME", default_value = FIRST_NAME)]
        name: String,
        /// Options for migrating existing content.
        #[command(flatten)]
        content: ContentArgs,
    },
    /// Join a private network (stop your own daemon first, unless it was forgotten; a system service can keep running)
    Join {
        /// Join code, as printed by `p2p-node network code` on one of its machines, or the recovery code if this
        /// machine has lost its network.toml; - reads standard input
        #[arg(value_name = "CODE")]
        code: String,
        /// Options for migrating existing content.
        #[command(flatten)]
        content: ContentArgs,
    },
    /// Show the network and its machines
    Show {
        /// Also show each machine's id
        #[arg(short, long)]
        long: bool,
    },
    /// Print the join code; anyone who has it can join
    Code,
    /// Stop waiting for machines that are permanently gone; the key and join code do not change
    Forget {
        /// Label or id of a machine that is not connected
        #[arg(value_name = "MACHINE", required = true)]
        machines: Vec<String>,
        /// Read the recovery code from FILE; - reads standard input [default: piped input, or else a prompt]
        #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
        recovery_file: Option<PathBuf>,
    },
    /// Replace the network key, optionally locking out stolen machines
    Rotate(RotateArgs),
    /// Give this machine a new identity and keep its content; use it after copying a data directory, or to rejoin after
    /// being locked out
    NewIdentity,
}

/// Arguments of `network rotate`.
#[derive(Args, Debug)]
pub struct RotateArgs {
    /// Machine to lock out, by id or label; may be repeated
    #[arg(long, value_name = "PEER")]
    pub without: Vec<String>,
    /// Read the recovery code from FILE; - reads standard input [default: piped input, or else a prompt]
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub recovery_file: Option<PathBuf>,
}

/// Output of `network create --json`.
#[derive(Serialize)]
struct CreateReport<'a> {
    /// Name of the network.
    name: &'a str,
    /// The join code.
    code: &'a str,
    /// The recovery code, which is not shown again.
    recovery: &'a str,
    /// The content that was migrated to the new network. Present only with `--keep-content`.
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<MigratedContent>,
}

/// Output of `network join --json`.
#[derive(Serialize)]
struct JoinReport<'a> {
    /// Name of the network.
    name: &'a str,
    /// The content that was migrated to the new network. Present only with `--keep-content`.
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<MigratedContent>,
}

/// Runs a `network` subcommand.
pub(super) async fn run(args: NetworkArgs, global: &GlobalOptions, output: &mut Printer) -> Result<(), CliFailure> {
    let client = || daemon_client(global);
    match args.command {
        NetworkCommand::Create { name, content } => create(&name, content, global, output).await,
        NetworkCommand::Join { code, content } => join(code, content, global, output).await,
        NetworkCommand::Show { long } => {
            let page = call_for_one(&client()?, &ShowRequest {}).await?;
            if output.is_json() {
                return output.json(&page);
            }
            output.text(&format_network(&page, long))?;
            output.flush()?;
            if page.private && is_interactive() {
                output.note_unless_quiet("to add a machine, get the join code with: p2p-node network code");
            }
            remind_of_recovery_code(page.recovery_file.as_deref(), output);
            Ok(())
        }
        NetworkCommand::Code => {
            let line = call_for_one(&client()?, &CodeRequest {}).await?;
            if output.is_json() {
                return output.json(&line);
            }
            output.line(&line.code)?;
            // Upper case encodes more densely (ISO/IEC 18004, alphanumeric mode).
            super::qr_code::print(&line.code.to_ascii_uppercase());
            remind_of_recovery_code(line.recovery_file.as_deref(), output);
            Ok(())
        }
        NetworkCommand::NewIdentity => {
            let renewed = new_identity(client()?, global).await?;
            if output.is_json() {
                return output.json(&renewed);
            }
            output.line(&renewed.peer_id)?;
            output::note(&format!("the files that this machine added as {} stay in the network", renewed.before));
            Ok(())
        }
        NetworkCommand::Forget { machines, recovery_file } => {
            let client = client()?;
            let recovery = read_recovery_code(recovery_file.as_deref())?.trim().to_owned();
            forget(&ForgetMachinesRequest { recovery, machines }, &client, output).await
        }
        NetworkCommand::Rotate(RotateArgs { without, recovery_file }) => {
            let client = client()?;
            let recovery = read_recovery_code(recovery_file.as_deref())?;
            let request = RotateRequest { recovery: recovery.trim().to_owned(), without };
            let rotated = call_for_one(&client, &request).await?;
            if output.is_json() {
                return output.json(&rotated);
            }
            output.line(&rotation_line(&rotated))?;
            output.flush()?;
            output::note(
                "offline machines receive the key when they reconnect; the join code has changed, and all share links \
                 were revoked",
            );
            output::warn_all(&rotated.warnings);
            Ok(())
        }
    }
}

async fn forget(request: &ForgetMachinesRequest, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = client.call(request).await?;
    let report = ProgressMeter::new("check", "the copies", output).follow(answer).await?;
    if output.is_json() {
        return output.json(&report);
    }
    for machine in &report.forgotten {
        output.line(&format!("Forgot {}.", text::machine(&machine.peer_id, machine.label.as_deref())))?;
    }
    output.flush()?;
    for warning in &report.warnings {
        output::warn(&text::escape(warning));
    }
    let hint = "a forgotten machine gets nothing until `network join` is run on it, but it keeps the network's key; \
                lock out one that was stolen or given away with `network rotate --without`";
    output.note_unless_quiet(hint);
    Ok(())
}

async fn create(
    name: &str,
    content: ContentArgs,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let target = JoinTarget::find(global, &format!("network create {}", text::escape(name)), content).await?;
    let (kept, recovery) = SavedNetwork::create(name).ok_or_else(|| {
        Error::usage(format!("\"{}\" cannot be the name of a private network", name.escape_debug()))
            .hint("use 1 to 16 letters (a-z, A-Z), digits, dots, dashes and underscores")
    })?;
    let Admission::Invited(code) = kept.admission.clone() else {
        return Err(Error::failed("The new network is unexpectedly an open network").into());
    };
    let content = target.join(kept, content).await?;
    let (code, recovery) = (code.to_text(), recovery.to_text());
    if output.is_json() {
        return output.json(&CreateReport { name, code: &code, recovery: &recovery, content });
    }
    output.line(&code)?;
    output.line(&recovery)?;
    output::note("the first line is the join code for other machines: p2p-node daemon --join CODE");
    output::note(
        "the second is the recovery code, which is not shown again: do not store it on these machines; you need it to \
         lock out a lost machine",
    );
    Ok(())
}

async fn join(
    code: String,
    content: ContentArgs,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    // This call must precede reading standard input, because it may re-execute the process as another user.
    let target = JoinTarget::find(global, "network join CODE", content).await?;
    let mut code = Zeroizing::new(code);
    if *code == "-" {
        code = read_code(std::io::stdin())
            .map_err(|error| Error::usage(format!("Cannot read a join code from standard input: {error}")))?;
    }
    let admission = match network::recover(&daemon_dir(global)?, &code) {
        Some(recovered) => Some(recovered),
        None => settings::admission(None, Some(&code)).map_err(Error::usage)?,
    };
    let admission = admission.ok_or_else(|| Error::usage("No join code was provided"))?;
    let name = admission.name().to_owned();
    let content = target.join(SavedNetwork { admission, founded: false }, content).await?;
    output.result(&JoinReport { name: &name, content }, &name)
}

/// Renews the identity through the daemon, which restarts its node, or directly in the data directory if none runs.
async fn new_identity(client: ApiClient, global: &GlobalOptions) -> Result<NewIdentity> {
    let renewed: NewIdentity = match client.call(&NewIdentityRequest {}).await {
        Ok(answer) => single_result(answer, |_| {}).await?,
        Err(error) if error.kind == Kind::NoDaemon => {
            let directory = daemon_dir(global)?;
            system_service::act_as_owner(&directory, "network new-identity")?;
            return Ok(node::renew_identity(&directory).await?.into());
        }
        Err(error) => return Err(error),
    };
    let is_renewed = |status: StatusReport| status.peer_id == renewed.peer_id;
    restart::wait(&client, &StatusRequest::default(), "with its new identity", is_renewed).await?;
    Ok(renewed)
}

fn rotation_line(rotated: &RotatedKey) -> String {
    let names = Vec::from_iter(rotated.shut_out.iter().map(|of| text::machine(&of.peer_id, of.label.as_deref())));
    let locked_out = match &names[..] {
        [] => String::new(),
        [one] => format!("{one} is locked out. "),
        [others @ .., last] => format!("{} and {last} are locked out. ", others.join(", ")),
    };
    format!("{locked_out}The network has a new key, for {}.", machines(rotated.members))
}

/// Returns the reminder to move the recovery code off this machine.
pub(super) fn recovery_note(path: &str) -> String {
    format!(
        "the network's recovery code is in {} on this machine: you need it to lock out a lost machine, so store it \
         elsewhere and delete the file",
        text::escape(path)
    )
}

fn remind_of_recovery_code(file: Option<&str>, output: &Printer) {
    if let Some(path) = file {
        output.note_unless_quiet(&recovery_note(path));
    }
}

/// Reads the recovery code from a file, from piped standard input, or from a terminal prompt.
pub(super) fn read_recovery_code(file: Option<&Path>) -> Result<Zeroizing<String>> {
    let mut code = Zeroizing::new(String::with_capacity(MAX_CODE_INPUT as usize));
    let named = file == Some(Path::new("-"));
    if named || file.is_none() && console::is_stdin_piped() {
        // Reading stops at the end of the code, because the writer may keep the pipe open.
        for line in BufReader::new(std::io::stdin().take(MAX_CODE_INPUT)).lines() {
            let line = line.map(Zeroizing::new);
            let cannot = |why| Error::usage(format!("Cannot read a recovery code from standard input: {why}"));
            code.push_str(&line.map_err(cannot)?);
            if RecoveryCode::parse(&code).is_ok() {
                break;
            }
        }
        // An inherited pipe may be empty, in which case the prompt is used.
        if named || !code.trim().is_empty() {
            return Ok(code);
        }
    } else if let Some(path) = file {
        return File::open(path)
            .and_then(read_code)
            .map_err(|error| Error::usage(format!("Cannot read a recovery code from {}: {error}", path.display())));
    }
    let none = |error: std::io::Error| {
        Error::usage(format!("There is no terminal to ask for the recovery code: {error}"))
            .hint("pass the code with --recovery-file FILE, or - for standard input")
    };
    console::ask_hidden("Recovery code: ", MAX_CODE_INPUT, &mut code).map_err(none)?;
    Ok(code)
}

fn format_network(page: &NetworkReport, long: bool) -> String {
    let name =
        |id: &str, label: Option<&str>| if long { text::peer(id, label) } else { text::escape(label.unwrap_or(id)) };
    let kind = if page.private { "private" } else { "open to all who can reach it" };
    let mut rows = vec![("Network", format!("{}, {kind}", text::escape(&page.name)))];
    for (index, member) in page.members.iter().enumerate() {
        let state = if member.this {
            "this machine".to_owned()
        } else {
            format!("seen {}", local_time::format(&member.last_seen))
        };
        let line = format!("{}, {state}", name(&member.peer_id, member.label.as_deref()));
        rows.push((if index == 0 { "Machines" } else { "" }, line));
    }
    for (title, machines) in [("Left", &page.left), ("Locked out", &page.shut_out)] {
        let names = machines.iter().map(|machine| name(&machine.peer_id, machine.label.as_deref()));
        rows.extend(text::rows_under(title, names));
    }
    text::table(&rows)
}

#[cfg(test)]
mod tests {
    use p2p_node_daemon::report::NetworkMember;

    use super::*;

    #[test]
    fn network_table_lists_members() {
        let member = |peer_id: &str, label: Option<&str>, this| NetworkMember {
            peer_id: peer_id.to_owned(),
            label: label.map(str::to_owned),
            last_seen: "2026-01-02T03:04:05Z".to_owned(),
            this,
        };
        let members = vec![member("12D3", Some("nas"), true), member("12D4", None, false)];
        let page = NetworkReport {
            left: Vec::new(),
            name: "home".to_owned(),
            private: true,
            members,
            key_version: 1,
            shut_out: Vec::new(),
            recovery_file: None,
        };
        assert!(format_network(&page, true).contains("nas (12D3), this machine"));
        let seen = local_time::format("2026-01-02T03:04:05Z");
        assert_eq!(
            format_network(&page, false),
            format!("Network   home, private\nMachines  nas, this machine\n          12D4, seen {seen}\n")
        );
    }
}

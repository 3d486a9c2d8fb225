//! `network`: which one this machine is of, and how others join it.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, IsTerminal as _, Read as _, Write as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use p2p_protocol::admission::{Admission, RecoveryCode};
use rustix::{
    fs::FileType,
    termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr},
};

use qrcode::{EcLevel, QrCode, render::unicode::Dense1x2};
use serde::Serialize;
use zeroize::Zeroizing;

use super::{
    args::{Global, NoArguments},
    daemon_dir,
    joining::{ContentArgs, Target},
    output::{self, Failure, Output, one},
    restart, text,
};
use crate::{
    error::{Error, Kind, Result},
    front::{
        api::client::Client,
        packaged,
        verbs::{
            network::{CodeRequest, NewIdentityRequest, RotateRequest, ShowRequest},
            status::StatusRequest,
        },
    },
    identity::network::{FIRST_NAME, Kept},
    node, plain_text,
    report::{CarriedContent, CodeLine, Member, Named, NetworkPage, NewIdentity, RotatedKey, Status},
    settings,
};

/// The longest join code that is read from standard input, with what people leave around it.
const MAX_INPUT: u64 = 4096;

/// Arguments of `network`.
#[derive(Args, Debug)]
pub struct Network {
    /// What to do.
    #[command(subcommand)]
    pub command: NetworkCommand,
}

/// What can be done.
#[derive(Subcommand, Debug)]
pub enum NetworkCommand {
    /// Make a private network for this machine: its service, which may run, or your own node, whose daemon may not
    Create {
        /// What people call it: up to 16 letters, digits, dots, dashes and underscores
        #[arg(value_name = "NAME", default_value = FIRST_NAME)]
        name: String,
        /// What goes along.
        #[command(flatten)]
        content: ContentArgs,
    },
    /// Take this machine into a private network: its service, which may run, or your own node, whose daemon may not
    Join {
        /// What `p2p-node network code` prints on a machine of it; - reads it from standard input
        #[arg(value_name = "CODE")]
        code: String,
        /// What goes along.
        #[command(flatten)]
        content: ContentArgs,
    },
    /// Show the network and its machines
    Show(NoArguments),
    /// Print what another machine joins with: whoever has it can join
    Code(NoArguments),
    /// Give the network a new key, without the machines that were lost
    Rotate(Rotate),
    /// Give a machine with a copied data directory an identity of its own, content included; so does one that was shut out
    /// join again
    NewIdentity(NoArguments),
}

/// Arguments of `network rotate`.
#[derive(Args, Debug)]
pub struct Rotate {
    /// A machine that is shut out, by its id or label; may be repeated
    #[arg(long, value_name = "PEER")]
    pub without: Vec<String>,
    /// The file that holds the recovery code; - is standard input [default: what is piped into this command, else it asks on the terminal]
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub recovery_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct Created<'a> {
    name: &'a str,
    code: &'a str,
    recovery: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<CarriedContent>,
}

#[derive(Serialize)]
struct Joined<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<CarriedContent>,
}

/// Does it.
pub(super) async fn run(
    verb: Network,
    client: impl FnOnce() -> Result<Client>,
    global: &Global,
    output: &mut Output,
) -> Result<(), Failure> {
    match verb.command {
        NetworkCommand::Create { name, content } => create(&name, content, global, output).await,
        NetworkCommand::Join { code, content } => join(code, content, global, output).await,
        NetworkCommand::Show(_) => {
            let client = client()?;
            let page: NetworkPage = one(client.call(&ShowRequest {}).await?, |_| {}).await?;
            let recovery = page.recovery_file.as_deref().map(recovery_note);
            if output.is_json() {
                return output.json(&page);
            }
            output.text(&shown(&page))?;
            // Somebody who looks may want to let a machine in; a file or another program is no place for a code.
            if page.private && is_looked_at() {
                output.flush()?;
                let line: CodeLine = one(client.call(&CodeRequest {}).await?, |_| {}).await?;
                output::note(&format!("another machine joins with: p2p-node daemon --join {}", line.code));
                show_picture(&line.code);
            }
            hint(global, recovery);
            Ok(())
        }
        NetworkCommand::Code(_) => {
            let line: CodeLine = one(client()?.call(&CodeRequest {}).await?, |_| {}).await?;
            if output.is_json() {
                return output.json(&line);
            }
            output.line(&line.code)?;
            show_picture(&line.code);
            hint(global, line.recovery_file.as_deref().map(recovery_note));
            Ok(())
        }
        NetworkCommand::NewIdentity(_) => {
            let renewed = new_identity(client()?, global).await?;
            if output.is_json() {
                return output.json(&renewed);
            }
            output.line(&renewed.peer_id)?;
            output::note(&format!("what this machine published as {} stays in the network", renewed.before));
            Ok(())
        }
        NetworkCommand::Rotate(Rotate { without, recovery_file }) => {
            let client = client()?;
            let recovery = recovery(recovery_file.as_deref())?;
            let request = RotateRequest { recovery: recovery.trim().to_owned(), without };
            let rotated: RotatedKey = one(client.call(&request).await?, |_| {}).await?;
            if output.is_json() {
                return output.json(&rotated);
            }
            output.line(&format!("key {} of \"{}\"", rotated.key_version, text::shown(&rotated.name)))?;
            output::note(&format!(
                "{} machines have the new key, or get it when they come back; the join code is another one now",
                rotated.members
            ));
            for machine in &rotated.shut_out {
                output::note(&format!("shut out: {}", machine_name(machine)));
            }
            Ok(())
        }
    }
}

async fn create(name: &str, content: ContentArgs, global: &Global, output: &mut Output) -> Result<(), Failure> {
    let target = Target::find(global, &format!("network create {}", text::shown(name)), content).await?;
    let (kept, recovery) = Kept::found(name).ok_or_else(|| {
        Error::usage(format!("\"{}\" cannot be the name of a private network", name.escape_debug()))
            .hint("use 1 to 16 letters (a-z, A-Z), digits, dots, dashes and underscores")
    })?;
    let Admission::Invited(code) = kept.admission.clone() else {
        return Err(Error::failed("The network that was made is an open one").into());
    };
    let content = target.enter(kept, content).await?;
    let (code, recovery) = (code.to_text(), recovery.to_text());
    if output.is_json() {
        return output.json(&Created { name, code: &code, recovery: &recovery, content });
    }
    output.line(&code)?;
    output.line(&recovery)?;
    output::note("the first line lets other machines in: p2p-node daemon --join CODE");
    output::note(
        "the second is the recovery code, which is not shown again: keep it away from these machines, to shut out one that is lost",
    );
    Ok(())
}

async fn join(code: String, content: ContentArgs, global: &Global, output: &mut Output) -> Result<(), Failure> {
    // Before standard input is read: this process may have to start again as another user's.
    let target = Target::find(global, "network join CODE", content).await?;
    let mut code = Zeroizing::new(code);
    if *code == "-" {
        code = read_code(std::io::stdin())
            .map_err(|error| Error::usage(format!("No join code can be read from standard input: {error}")))?;
    }
    let admission = settings::admission(None, Some(&code)).map_err(Error::usage)?;
    let admission = admission.ok_or_else(|| Error::usage("There is no join code"))?;
    let name = admission.name().to_owned();
    let content = target.enter(Kept { admission, founded: false }, content).await?;
    if output.is_json() { output.json(&Joined { name: &name, content }) } else { output.line(&name) }
}

/// Asks the daemon, which then starts anew; without one, changes the data directory.
async fn new_identity(client: Client, global: &Global) -> Result<NewIdentity> {
    let renewed: NewIdentity = match client.call(&NewIdentityRequest {}).await {
        Ok(answer) => one(answer, |_| {}).await?,
        Err(error) if error.kind == Kind::NoDaemon => {
            let directory = daemon_dir(global)?;
            packaged::act_as_owner(&directory, "network new-identity")?;
            return Ok(node::renew(&directory).await?.into());
        }
        Err(error) => return Err(error),
    };
    let is_renewed = |status: Status| status.peer_id == renewed.peer_id;
    restart::wait(&client, &StatusRequest {}, "with its new identity", is_renewed).await?;
    Ok(renewed)
}

fn machine_name(machine: &Named) -> String {
    text::peer(&machine.peer_id, machine.label.as_deref())
}

/// Says where the recovery code lies, which is of use only elsewhere.
pub(super) fn recovery_note(path: &str) -> String {
    format!(
        "the network's recovery code is in {} on this machine: it shuts out a machine that is lost, so keep it elsewhere, \
         and remove the file",
        text::shown(path)
    )
}

fn hint(global: &Global, text: Option<String>) {
    if let Some(text) = text.filter(|_| global.quiet == 0) {
        output::note(&text);
    }
}

/// Reads a code in any encoding that an editor saves it in.
fn read_code(source: impl std::io::Read) -> std::io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_INPUT as usize));
    source.take(MAX_INPUT).read_to_end(&mut bytes)?;
    plain_text::decode(&bytes)
        .map(Zeroizing::new)
        .ok_or_else(|| std::io::Error::other("it is no text in UTF-8 or UTF-16"))
}

/// Whether standard input is a pipe or a file, and not a terminal or nothing.
fn is_piped() -> bool {
    let kind = rustix::fs::fstat(std::io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::RegularFile | FileType::Socket))
}

/// The recovery code: from a file, from standard input where something is piped into it, or typed at the terminal.
fn recovery(file: Option<&Path>) -> Result<Zeroizing<String>> {
    let mut code = Zeroizing::new(String::with_capacity(MAX_INPUT as usize));
    let named = file == Some(Path::new("-"));
    if named || file.is_none() && is_piped() {
        // To the end of the code and not of the input: what stands before a pipe may live on.
        for line in BufReader::new(std::io::stdin().take(MAX_INPUT)).lines() {
            let line = line.map(Zeroizing::new);
            let cannot = |why| Error::usage(format!("No recovery code can be read from standard input: {why}"));
            code.push_str(&line.map_err(cannot)?);
            if RecoveryCode::parse(&code).is_ok() {
                break;
            }
        }
        // A program that is started with a pipe may get nothing through it.
        if named || !code.trim().is_empty() {
            return Ok(code);
        }
    } else if let Some(path) = file {
        return File::open(path)
            .and_then(read_code)
            .map_err(|error| Error::usage(format!("No recovery code can be read from {}: {error}", path.display())));
    }
    let none = |error: std::io::Error| {
        Error::usage(format!("There is no terminal to ask for the recovery code: {error}"))
            .hint("give --recovery-file the file that it is in, or - for standard input")
    };
    let terminal = File::options().read(true).write(true).open("/dev/tty").map_err(none)?;
    let usual = tcgetattr(&terminal).map_err(|error| none(error.into()))?;
    let mut hidden = usual.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    let mut ask = || -> std::io::Result<()> {
        (&terminal).write_all(b"Recovery code: ")?;
        tcsetattr(&terminal, OptionalActions::Flush, &hidden)?;
        BufReader::new((&terminal).take(MAX_INPUT)).read_line(&mut code)?;
        Ok(())
    };
    let asked = ask();
    // A terminal that is gone shows nothing any more.
    let _ = tcsetattr(&terminal, OptionalActions::Flush, &usual);
    let _ = (&terminal).write_all(b"\n");
    asked.map_err(none)?;
    Ok(code)
}

fn is_looked_at() -> bool {
    std::io::stdout().is_terminal() && std::io::stderr().is_terminal()
}

/// A picture of the code for another machine's camera, where somebody looks.
fn show_picture(code: &str) {
    // Upper case has a denser form of its own (ISO/IEC 18004, alphanumeric mode).
    let picture = QrCode::with_error_correction_level(code.to_ascii_uppercase(), EcLevel::L);
    if let Ok(picture) = picture
        && is_looked_at()
    {
        // On a dark terminal what is light is drawn.
        let drawn = picture.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
        eprintln!("{drawn}");
    }
}

fn shown(page: &NetworkPage) -> String {
    let kind = if page.private { "private" } else { "open to all who can reach it" };
    let mut rows = vec![("Network", format!("{}, {kind}", text::shown(&page.name)))];
    for (index, member) in page.members.iter().enumerate() {
        rows.push((if index == 0 { "Machines" } else { "" }, line(member)));
    }
    for (index, machine) in page.shut_out.iter().enumerate() {
        rows.push((if index == 0 { "Shut out" } else { "" }, machine_name(machine)));
    }
    text::table(&rows)
}

fn line(member: &Member) -> String {
    let peer = text::peer(&member.peer_id, member.label.as_deref());
    if member.this { format!("{peer}, this one") } else { format!("{peer}, seen {}", text::shown(&member.last_seen)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_says_who_is_of_the_network() {
        let member = |peer_id: &str, label: Option<&str>, this| Member {
            peer_id: peer_id.to_owned(),
            label: label.map(str::to_owned),
            last_seen: "2026-01-02T03:04:05Z".to_owned(),
            this,
        };
        let members = vec![member("12D3", Some("nas"), true), member("12D4", None, false)];
        let page = NetworkPage {
            name: "home".to_owned(),
            private: true,
            members,
            key_version: 1,
            shut_out: Vec::new(),
            recovery_file: None,
        };
        assert_eq!(
            shown(&page),
            "Network   home, private\nMachines  nas (12D3), this one\n          12D4, seen 2026-01-02T03:04:05Z\n"
        );
    }
}

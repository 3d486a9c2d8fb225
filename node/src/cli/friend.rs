//! `friend [add|relay|rewind|rm]`: keeps the backups of other households.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use libp2p::Multiaddr;
use p2p_node_api::{
    client::ApiClient,
    commands::friend::{FriendAddRequest, FriendListRequest, FriendRelayRequest, FriendRewindRequest, FriendRmRequest},
    wire::WirePath,
};
use p2p_node_daemon::{
    error::{Error, Result},
    friends::LinkOptions,
    report::{FriendLine, FriendOfferReport, FriendRelayReport, FriendState},
    settings::{
        peer_address,
        units::{human_size, parse_size},
    },
};
use p2p_node_platform::shell::command;
use p2p_node_util::plain_text::composed;

use super::{
    local_time,
    output::{self, CliFailure, Printer, call_for_one},
    question,
    text::{self, counted},
    typed,
};

/// Arguments of `friend`.
#[derive(Args, Clone, Debug)]
pub struct FriendArgs {
    /// Without one, the friends are listed.
    #[command(subcommand)]
    pub command: Option<FriendCommand>,
}

/// The commands of `friend`.
#[derive(Subcommand, Clone, derive_more::Debug)]
pub enum FriendCommand {
    /// Offer space for a backup, and print the code for it; repeat to change the options or get a new code
    Add {
        /// Name of the friend
        name: String,
        /// Space that the backup may use, such as 500G
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        size: Option<u64>,
        /// Directory for the backup: an empty one, or a copy of the backup [default: in the data directory]
        #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
        dir: Option<PathBuf>,
        /// How the two machines find each other.
        #[command(flatten)]
        link: FriendLinkArgs,
    },
    /// Connect two friends who cannot reach each other through a third machine
    Relay {
        /// Name of the friend
        name: String,
        /// On the third machine: the code that this command prints without one, where the backup is kept
        #[debug(skip)]
        code: Option<String>,
        /// TCP and UDP port on which the third machine listens [default: chosen once]
        #[arg(long, requires = "code", value_parser = clap::value_parser!(u16).range(1..))]
        port: Option<u16>,
    },
    /// Return a friend's backup to an earlier date, and stop their machine from changing it
    Rewind {
        /// Name of the friend
        name: String,
        /// A time before the damage, such as 2026-05-03 (the end of that day) or 2026-05-03T18:30
        date: String,
    },
    /// End a friendship, and delete the backup
    #[command(alias = "remove")]
    Rm {
        /// Name of the friend
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// The network options of either side of a friendship.
#[derive(Args, Clone, Debug)]
pub struct FriendLinkArgs {
    /// TCP and UDP port on which to listen for the friend's machine [default: chosen once]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Another address of the friend's machine, or that of a relay; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_parser = peer_address)]
    pub connect: Vec<Multiaddr>,
}

impl From<FriendLinkArgs> for LinkOptions {
    fn from(FriendLinkArgs { port, connect }: FriendLinkArgs) -> Self {
        Self { port, connect }
    }
}

pub(super) async fn run(args: FriendArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let Some(subcommand) = args.command else {
        let friends = list(client).await?;
        if friends.is_empty() {
            output.note_for_people(
                "this machine keeps no friend's backup. Offer space with `p2p-node friend add NAME --size SIZE`",
            );
        }
        return friends.iter().try_for_each(|friend| output.result(friend, &text::escape(&standing(friend))));
    };
    super::backup::require_owner(client, "change a friendship").await?;
    match subcommand {
        FriendCommand::Add { name, size, dir, link } => {
            let directory = dir.map(std::path::absolute).transpose();
            let directory = directory.map_err(|why| Error::usage(format!("--dir cannot be used: {why}")))?;
            let request = FriendAddRequest { name, size, directory: directory.map(WirePath), link: link.into() };
            let offer = call_for_one(client, &request).await?;
            output.result(&offer, &offer.code)?;
            output.flush()?;
            output::warn_all(&offer.warnings);
            offer_notes(&offer, &request.link).for_each(|note| output.note_for_people(&text::escape(&note)));
            Ok(())
        }
        FriendCommand::Relay { name, code, port } => {
            let relay = call_for_one(client, &FriendRelayRequest { name, code, port }).await?;
            output.result(&relay, relay.code.as_ref().unwrap_or(&relay.addresses.join("\n")))?;
            output.flush()?;
            output.note_for_people(&text::escape(&relay_note(&relay)));
            Ok(())
        }
        FriendCommand::Rewind { name, date } => {
            let date = typed::moment(&date)?.last_millisecond().try_into().unwrap_or(0);
            let rewound = call_for_one(client, &FriendRewindRequest { name, date }).await?;
            let line = format!(
                "Rewound the backup of {} to {}: {} restored, {} set aside for 30 days. It accepts no changes until your friend \
                 uses a new code from `{}`.",
                rewound.name,
                local_time::format(&rewound.date),
                counted(rewound.restored_files, "file"),
                counted(rewound.set_aside_files, "later file"),
                command("friend add {}", &[&rewound.name])
            );
            output.result(&rewound, &text::escape(&line))
        }
        FriendCommand::Rm { name, yes } => remove(name, yes, client, output).await,
    }
}

async fn list(client: &ApiClient) -> Result<Vec<FriendLine>> {
    output::all_results(client.call(&FriendListRequest {}).await?, |_| {}).await
}

async fn remove(name: String, yes: bool, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let wanted = composed(name.trim()).to_lowercase();
    let friend = list(client).await?.into_iter().find(|friend| friend.name.to_lowercase() == wanted);
    let directory = friend.as_ref().and_then(|friend| friend.dir.clone());
    if !yes && let Some(FriendLine { name, used, dir: Some(directory), state, .. }) = friend {
        let effect = match state {
            FriendState::Offered => format!("This ends the offer to {name}, whose code has not been used"),
            _ => format!("This permanently deletes the backup of {name} in {directory} ({})", human_size(used)),
        };
        if !question::is_possible() {
            return Err(Error::refused(effect).hint("pass --yes to confirm").into());
        }
        question::confirm(&format!("{effect}.")).await?;
    }
    let removed = call_for_one(client, &FriendRmRequest { name }).await?;
    let line = match directory {
        None => format!("This machine no longer relays for {}.", removed.name),
        Some(_) if removed.deleted => format!(
            "Removed the friend {}, and deleted their backup. Their machine is told if it connects within 30 days.",
            removed.name
        ),
        Some(directory) => {
            format!(
                "Removed the friend {}. Nothing in {directory} was deleted, so delete that yourself if you wish.",
                removed.name
            )
        }
    };
    output.result(&removed, &text::escape(&line))
}

fn standing(friend: &FriendLine) -> String {
    let FriendLine { name, state, used, size, deleted_bytes, written, port, apart_since, problem, .. } = friend;
    let Some(directory) = &friend.dir else { return format!("{name}: this machine relays, on port {port}.") };
    let mut sentences = vec![match problem {
        Some(problem) => format!("{name} has {}, but cannot use it: {problem}.", human_size(*size)),
        None => format!("{name} uses {} of {} in {directory}.", human_size(*used), human_size(*size)),
    }];
    if *deleted_bytes > 0 {
        sentences.push(format!("This includes {} of deleted files.", human_size(*deleted_bytes)));
    }
    sentences.extend(written.as_ref().map(|time| format!("Last written: {}.", local_time::format(time))));
    match state {
        FriendState::Offered => sentences.push("The code has not been used yet.".to_owned()),
        FriendState::Suspended => sentences.push("After the rewind, it needs a new code.".to_owned()),
        FriendState::Keeping | FriendState::Relaying => {}
    }
    sentences.extend(apart_since.as_ref().map(|time| format!("Not connected since {}.", local_time::format(time))));
    sentences.push(format!("Port: {port}."));
    sentences.join(" ")
}

fn offer_notes(
    FriendOfferReport { friend, public, .. }: &FriendOfferReport,
    link: &LinkOptions,
) -> impl Iterator<Item = String> {
    let FriendLine { name, size, port, .. } = friend;
    let next = match friend.state {
        FriendState::Keeping => {
            "Their backup continues, and needs this code only for a restore, a new machine or a new relay"
        }
        _ => "Send them this code privately, for `p2p-node backup add NAME CODE`",
    };
    let usage = format!("{name} may use {}. {next}", human_size(*size));
    let forward = format!(
        "the code has no public address. Unless you share a network or VPN, forward TCP and UDP port {port} to this \
         machine, and have them add --connect YOUR-HOST:{port}"
    );
    [usage]
        .into_iter()
        .chain((!public && link.connect.is_empty() && friend.state == FriendState::Offered).then_some(forward))
}

fn relay_note(FriendRelayReport { name, code, .. }: &FriendRelayReport) -> String {
    match code {
        Some(_) => {
            format!("on a machine that both sides can reach, run `{}`", command("friend relay {} CODE", &[name]))
        }
        None => "on the machine that keeps the backup, repeat `p2p-node friend add` with --connect and this machine's \
                 public address, and send the new code to your friend"
            .to_owned(),
    }
}

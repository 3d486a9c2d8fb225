//! Joins a machine to a network, by editing its data directory or through the running daemon.
//!
//! A system service locks its data directory and owns all files in it. A running service is therefore asked to join;
//! for a stopped service, root edits the directory as the service's user.

use std::path::{Path, PathBuf};

use clap::{
    Args,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use p2p_node_api::{
    client::ApiClient,
    commands::network::{CodeRequest, JoinRequest},
};
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    identity::network::SavedNetwork,
    node,
    node::MoveOptions,
    report::{IdentityFault, JoinCodeReport, KeepContent, MigratedContent},
    system_service,
};
use p2p_node_platform::users::HAS_SYSTEM_SERVICE;
use p2p_protocol::admission::{Admission, JoinCode};

use super::{
    global::{GlobalOptions, daemon_dir, data_dir, named_data_dir},
    mount_check,
    output::{self, call_for_one},
    restart, text,
};

/// Options for migrating content when a machine changes networks.
#[derive(Args, Clone, Copy, Debug)]
pub struct ContentArgs {
    /// Migrate the content, with its names, versions and pins; all machines of the new network can then read it; works
    /// while the daemon runs [without a value: all]
    #[arg(long, value_name = "WHOSE", num_args = 0..=1, require_equals = true, default_missing_value = "all")]
    #[arg(value_parser = keep_content_parser())]
    pub keep_content: Option<KeepContent>,
    /// Move even if parts of the content are only on other machines of the old network
    #[arg(long, requires = "keep_content")]
    pub allow_incomplete: bool,
}

fn keep_content_parser() -> impl TypedValueParser<Value = KeepContent> {
    PossibleValuesParser::new([
        PossibleValue::new("all").help("All content of the old network"),
        PossibleValue::new("own").help("Content that this machine added or pinned"),
    ])
    .map(|value| if value == "own" { KeepContent::Own } else { KeepContent::All })
}

impl ContentArgs {
    /// Formats the options as on the command line, each preceded by a space.
    fn to_flags(self) -> String {
        let keep = match self.keep_content {
            None => "",
            Some(KeepContent::All) => " --keep-content",
            Some(KeepContent::Own) => " --keep-content=own",
        };
        format!("{keep}{}", if self.allow_incomplete { " --allow-incomplete" } else { "" })
    }
}

/// The node that `network join` or `network create` acts on.
pub(super) enum JoinTarget {
    /// A running daemon, usually the system service.
    Service(ApiClient),
    /// A data directory owned by this user.
    Directory(PathBuf),
}

impl JoinTarget {
    /// Finds the node to act on. For another user's data directory, root re-executes as that user. `command` is the
    /// typed command, used in error hints.
    ///
    /// # Errors
    /// The directory belongs to another user and is not accessible.
    pub(super) async fn find(global: &GlobalOptions, command: &str, content: ContentArgs) -> Result<Self> {
        let command = &format!("{command}{}", content.to_flags());
        // The service may never have run, so its data directory may not exist yet.
        if named_data_dir(global).is_none() && !system_service::has_node(&data_dir(global)?) {
            system_service::prepare_data_dir()?;
        }
        let directory = daemon_dir(global)?;
        let client = ApiClient::new(&directory);
        match client.is_remote().await {
            Ok(remote) if remote || directory == Path::new(system_service::DATA_DIR) => {
                return Ok(Self::Service(client));
            }
            Ok(_) if content.keep_content.is_some() => return Ok(Self::Service(client)),
            Ok(_) if is_forgotten(&client).await => return Ok(Self::Service(client)),
            // Otherwise the user's own daemon must be stopped first, which the directory's lock error explains.
            Ok(_) => {}
            Err(error) if error.kind == Kind::NoDaemon => {}
            Err(error) if !HAS_SYSTEM_SERVICE => return Err(error),
            // Group members can join while the service runs; root always can.
            Err(error) => {
                let root = system_service::sudo_command(&directory, command);
                let hint = error.hint.iter().map(|hint| format!("; or, to do it yourself: {hint}"));
                let hint = format!("run `{root}`{}", hint.collect::<String>());
                return Err(error.hint(hint));
            }
        }
        if directory == Path::new(system_service::DATA_DIR) {
            // A network file on the empty mount point would make the service's next start mistake it for the mounted
            // disk.
            mount_check::check(Path::new(system_service::MOUNT_CHECK), &directory)?;
        }
        system_service::act_as_owner(&directory, command)?;
        Ok(Self::Directory(directory))
    }

    /// Joins `network` and returns once the change has taken effect.
    ///
    /// # Errors
    /// The node has content of another network, or cannot be used.
    pub(super) async fn join(self, network: SavedNetwork, content: ContentArgs) -> Result<Option<MigratedContent>> {
        let migrated = match self {
            Self::Service(client) => join_through_daemon(&client, network, content).await?,
            Self::Directory(directory) => {
                let name = network.admission.name().to_owned();
                let ContentArgs { keep_content, allow_incomplete } = content;
                let migrated = match keep_content {
                    Some(keep) => node::move_into(&directory, network, MoveOptions { keep, allow_incomplete }).await?,
                    None => node::enter_network(&directory, network).await.map(|()| None)?,
                };
                if node::is_excluded(&directory)? {
                    output::warn(&format!(
                        "this machine was locked out of \"{}\" and cannot connect: run `p2p-node network \
                         new-identity` on it",
                        text::escape(&name)
                    ));
                }
                if directory == Path::new(system_service::DATA_DIR) {
                    let start = system_service::start_command(&directory);
                    output::note(&format!("start this machine's service to complete the join: {start}"));
                }
                migrated
            }
        };
        Ok(migrated.inspect(print_migrated))
    }
}

async fn is_forgotten(client: &ApiClient) -> bool {
    super::status::query(client).await.is_some_and(|status| status.identity == Some(IdentityFault::Forgotten))
}

fn print_migrated(content: &MigratedContent) {
    let entries = |count: u64| format!("{count} {}", if count == 1 { "entry" } else { "entries" });
    let versions = |count: u64| text::counted(count, "version");
    output::note(&format!("migrated {} with {}", entries(content.entries), versions(content.versions)));
    if content.adopted > 0 {
        output::note(&format!(
            "this machine now publishes {} from other machines; if two unrelated folders have the same name, one is \
             renamed NAME-from-MACHINE",
            entries(content.adopted)
        ));
    }
    if content.left > 0 {
        output::warn(&format!(
            "left {} from other machines in the old network ({}); this machine frees its copies after --gc-grace, \
             unless another machine migrates them",
            entries(content.left),
            text::escape(&content.left_examples.join(", "))
        ));
    }
    if !content.absent.is_empty() {
        output::warn(&format!(
            "these machines are offline and may have newer versions, so join them with --keep-content, not \
             --keep-content=own: {}",
            text::escape(&content.absent.join(", "))
        ));
    }
    for name in &content.left_folders {
        output::note(&format!(
            "the versions of {} stay in the old network, because this machine does not store them; its folder keeps \
             its files, and `p2p-node sync` shows what to do next",
            text::escape(name)
        ));
    }
    if content.incomplete > 0 {
        output::warn(&format!(
            "{} cannot be fully read until machines with the missing parts join too: {}",
            versions(content.incomplete),
            text::escape(&content.incomplete_examples.join(", "))
        ));
    }
}

/// Asks the running daemon to join, and waits for its restart.
async fn join_through_daemon(
    client: &ApiClient,
    network: SavedNetwork,
    content: ContentArgs,
) -> Result<Option<MigratedContent>> {
    let (id, founded) = (network.admission.membership().id().to_owned(), network.founded);
    let Admission::Invited(code) = network.admission else {
        return Err(Error::usage("A service can join an open network only through its settings")
            .hint("set `network` in its config.toml"));
    };
    let ContentArgs { keep_content, allow_incomplete } = content;
    let request = JoinRequest { code: code.to_text().to_string(), founded, keep_content, allow_incomplete };
    let joined = call_for_one(client, &request).await?;
    if joined.restarts {
        let is_in = |now: JoinCodeReport| JoinCode::parse(&now.code).is_ok_and(|code| code.membership().id() == id);
        restart::wait(client, &CodeRequest {}, "in the other network", is_in).await?;
    }
    Ok(joined.content)
}

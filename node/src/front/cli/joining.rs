//! How a machine gets into a network: by its data directory, or by way of the daemon where that is a service.
//!
//! A service keeps its data directory locked, and all in it belongs to its own user. So it is asked where it runs, and where
//! it does not, root does the same as that user.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum, builder::PossibleValue};
use p2p_protocol::admission::{Admission, JoinCode};

use super::{
    args::Global,
    daemon_dir, data_dir, is_dir_named, mounted,
    output::{self, one},
    restart, text,
};
use crate::{
    error::{Error, Kind, Result},
    front::{
        api::client::Client,
        packaged,
        verbs::network::{CodeRequest, JoinRequest},
    },
    identity::network::Kept,
    node::{self, MoveOptions},
    report::{CarriedContent, CodeLine, KeepContent},
};

/// What becomes of the content of a machine that changes its network.
#[derive(Args, Clone, Copy, Debug)]
pub struct ContentArgs {
    /// Take the content along, with its names, versions and pins: every machine of the new network can then read it; the daemon may run [without a value: all]
    #[arg(long, value_name = "WHOSE", num_args = 0..=1, require_equals = true, default_missing_value = "all")]
    pub keep_content: Option<KeepContent>,
    /// Move even if parts of the content are only on other machines of the old network
    #[arg(long, requires = "keep_content")]
    pub allow_incomplete: bool,
}

impl ValueEnum for KeepContent {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::All, Self::Own]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self {
            Self::All => PossibleValue::new("all").help("Everything that the old network lists"),
            Self::Own => PossibleValue::new("own").help("What this machine added or pinned"),
        })
    }
}

impl ContentArgs {
    /// Returns the options as they are typed, each after a blank.
    fn typed(self) -> String {
        let keep = match self.keep_content {
            None => "",
            Some(KeepContent::All) => " --keep-content",
            Some(KeepContent::Own) => " --keep-content=own",
        };
        format!("{keep}{}", if self.allow_incomplete { " --allow-incomplete" } else { "" })
    }
}

/// What a command acts on.
pub(super) enum Target {
    /// The daemon of a service, which runs.
    Service(Client),
    /// A data directory of this user's.
    Directory(PathBuf),
}

impl Target {
    /// Finds it. Where root is to act on another user's data directory, this process becomes that user's. `verb` is what was
    /// typed, for the text where nothing of that can be.
    ///
    /// # Errors
    /// The directory belongs to somebody else, who does not let this user in.
    pub(super) async fn find(global: &Global, verb: &str, content: ContentArgs) -> Result<Self> {
        let verb = &format!("{verb}{}", content.typed());
        // The first command after the installation may be this one.
        if !is_dir_named(global) && !packaged::has_node(&data_dir(global)?) {
            packaged::prepare_data_dir()?;
        }
        let directory = daemon_dir(global)?;
        let client = Client::new(&directory);
        match client.is_remote().await {
            Ok(remote) if remote || directory == Path::new(packaged::DATA_DIR) => return Ok(Self::Service(client)),
            Ok(_) if content.keep_content.is_some() => return Ok(Self::Service(client)),
            // Otherwise a daemon of this user's own is to be stopped first, and the lock of its directory says so.
            Ok(_) => {}
            Err(error) if error.kind == Kind::NoDaemon => {}
            // A member of the group can do it while the service runs, an administrator always.
            Err(error) => {
                let root = packaged::as_root(&directory, verb);
                let hint = error.hint.iter().map(|hint| format!("; or, to do it yourself: {hint}"));
                return Err(Error { hint: Some(format!("run `{root}`{}", hint.collect::<String>())), ..error });
            }
        }
        if directory == Path::new(packaged::DATA_DIR) {
            // A network on the empty mount point would take the service's next start for that of its disk.
            mounted::check(Path::new(packaged::MOUNT_CHECK), &directory)?;
        }
        packaged::act_as_owner(&directory, verb)?;
        Ok(Self::Directory(directory))
    }

    /// Takes the machine into `network`, and returns when it is in it.
    ///
    /// # Errors
    /// The node has content of another network, or cannot be used.
    pub(super) async fn enter(self, network: Kept, content: ContentArgs) -> Result<Option<CarriedContent>> {
        let carried = match self {
            Self::Service(client) => ask(&client, network, content).await?,
            Self::Directory(directory) => {
                let name = network.admission.name().to_owned();
                let ContentArgs { keep_content, allow_incomplete } = content;
                let carried = match keep_content {
                    Some(keep) => node::move_into(&directory, network, MoveOptions { keep, allow_incomplete }).await?,
                    None => node::enter(&directory, network).await.map(|()| None)?,
                };
                if node::is_shut_out(&directory)? {
                    output::warn(&format!(
                        "this machine was shut out of \"{}\", and no member lets it in: run `p2p-node network new-identity` on it",
                        text::shown(&name)
                    ));
                }
                if directory == Path::new(packaged::DATA_DIR) {
                    let start = packaged::start_command(&directory);
                    output::note(&format!("this machine's service is in the network once it runs: {start}"));
                }
                carried
            }
        };
        Ok(carried.inspect(say_carried))
    }
}

fn say_carried(content: &CarriedContent) {
    let entries = |count: u64| format!("{count} {}", if count == 1 { "entry" } else { "entries" });
    let versions = |count: u64| format!("{count} {}", if count == 1 { "version" } else { "versions" });
    output::note(&format!("took along {} with {}", entries(content.entries), versions(content.versions)));
    if content.adopted > 0 {
        output::note(&format!(
            "this machine now publishes {} of other machines; a name that was taken became NAME-from-MACHINE",
            entries(content.adopted)
        ));
    }
    if content.left > 0 {
        output::note(&format!(
            "left {} of other machines in the old network; this machine frees its copies after --gc-grace",
            entries(content.left)
        ));
    }
    if content.incomplete > 0 {
        output::warn(&format!(
            "{} cannot be read in full until machines with the missing parts join too: {}",
            versions(content.incomplete),
            text::shown(&content.incomplete_examples.join(", "))
        ));
    }
}

/// Has a running service join, and waits until it is back.
async fn ask(client: &Client, network: Kept, content: ContentArgs) -> Result<Option<CarriedContent>> {
    let (id, founded) = (network.admission.membership().id().to_owned(), network.founded);
    let Admission::Invited(code) = network.admission else {
        return Err(
            Error::usage("A service joins an open network by its settings").hint("set `network` in its config.toml")
        );
    };
    let ContentArgs { keep_content, allow_incomplete } = content;
    let request = JoinRequest { code: code.to_text().to_string(), founded, keep_content, allow_incomplete };
    let joined = one(client.call(&request).await?, |_| {}).await?;
    if joined.restarts {
        let is_in = |now: CodeLine| JoinCode::parse(&now.code).is_ok_and(|code| code.membership().id() == id);
        restart::wait(client, &CodeRequest {}, "in the other network", is_in).await?;
    }
    Ok(joined.content)
}

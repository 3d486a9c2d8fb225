//! `rm REF…` and `restore REF`: remove files and folders, and bring them back.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{
        ApiCommand,
        restore::RestoreRequest,
        rm::{RmRequest, RmResponse, UndoHint},
        space::DropPreviewRequest,
    },
};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::Changed,
};
use serde::de::DeserializeOwned;

use super::{
    local_time,
    output::{self, CliFailure, Printer, call_checked},
    question, text,
};

/// Arguments of `rm`.
#[derive(Args, Clone, Debug)]
pub struct RmArgs {
    /// File or folder to remove: CID, NAME, PEER/NAME or NAME/path
    #[arg(value_name = "REF", required = true)]
    pub references: Vec<String>,
    /// Skip the trash for the versions that this machine added, and remove its pin
    #[arg(long)]
    pub now: bool,
    /// Do not ask before --now deletes versions
    #[arg(short, long)]
    pub yes: bool,
    /// Ignored: folders are always removed recursively
    #[arg(short, long, hide = true)]
    pub recursive: bool,
    /// The same as --yes
    #[arg(short, long, hide = true)]
    pub force: bool,
}

/// Arguments of `restore`.
#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// File or folder to restore: a removed NAME, CID or NAME/path, or NAME@VERSION with or without a path
    #[arg(value_name = "REF")]
    pub reference: String,
}

/// Removes the entries and prints a line for each.
pub(super) async fn run(args: RmArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if args.now {
        for reference in &args.references {
            let preview = DropPreviewRequest { reference: reference.clone(), keep: None };
            question::confirm_drop(preview, args.yes || args.force, client, output).await?;
        }
    }
    let describe = |removed: RmResponse| (removal_note(&removed), removed.changed);
    apply_change(&RmRequest { references: args.references, now: args.now }, describe, client, output).await
}

/// Restores the entries and prints a line for each.
pub(super) async fn restore(args: RestoreArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let describe = |changed: Changed| {
        (
            format!("Restored {} as version {}.", changed.restored.as_ref().unwrap_or(&changed.name), changed.version),
            changed,
        )
    };
    apply_change(&RestoreRequest { reference: args.reference }, describe, client, output).await
}

fn removal_note(RmResponse { changed, all_connected, undo, paths }: &RmResponse) -> String {
    let place = match (&changed.short, all_connected) {
        (Some(_), _) => "",
        (None, true) => " on all machines",
        (None, false) => " on all connected machines",
    };
    let undo = undo.as_ref().map(|UndoHint { reference, until }| {
        let when = if until.is_empty() {
            "To undo".to_owned()
        } else {
            format!("To undo until {}", local_time::format(until))
        };
        format!(" {when}: {}", p2p_node_platform::shell::command("restore {}", &[reference]))
    });
    let what = match &paths[..] {
        [] => changed.name.clone(),
        [path] => path.clone(),
        _ => format!("{} items from {}", paths.len(), changed.name),
    };
    format!("Removed {what}{place}.{}", undo.unwrap_or_default())
}

/// Sends `request` and prints each change with the note from `describe`. Too few confirmations are reported as an error
/// and set the exit code.
pub(super) async fn apply_change<V: ApiCommand<Answer: DeserializeOwned>>(
    request: &V,
    describe: impl Fn(V::Answer) -> (String, Changed),
    client: &ApiClient,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let mut lines = call_checked(client, request).await?;
    let mut short = false;
    while let Some((note, changed)) = lines.next(|_| {}).await?.map(&describe) {
        output.result(&changed, &text::escape(&changed.cid))?;
        output.note_for_people(&text::escape(&note));
        output::warn_all(&changed.warnings);
        if let Some(why) = changed.short {
            short = true;
            output.print_error(&Error::new(Kind::UnderReplicated, why))?;
        }
    }
    if short { Err(CliFailure::Reported(Kind::UnderReplicated)) } else { Ok(()) }
}

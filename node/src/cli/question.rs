//! Asks the user for confirmation on the terminal before a command does something that is hard to undo.

use std::io::{self, IsTerminal as _};

use p2p_node_api::{client::ApiClient, commands::space::DropPreviewRequest};
use p2p_node_daemon::error::{Error, Result};

use super::{
    output::{self, Printer, call_for_one},
    space, text,
};

/// Returns whether there is a terminal on which to ask.
pub(super) fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Returns whether the answer to `question` is yes.
pub(super) async fn ask(question: &str) -> bool {
    eprint!("{} [y/N] ", text::escape(question));
    // Read on a plain thread. A blocked thread of the runtime would prevent the process from exiting after Ctrl-C.
    let (reply, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || reply.send(io::stdin().lines().next()));
    matches!(answer.await, Ok(Some(Ok(line))) if matches!(&*line.trim().to_lowercase(), "y" | "yes"))
}

/// Says what a command is about to do, and fails unless the user agrees.
pub(super) async fn confirm(effect: &str) -> Result<()> {
    if ask(&format!("{effect} Continue?")).await { Ok(()) } else { Err(Error::refused("Nothing was changed")) }
}

/// Says how many versions `rm --now` or `--keep` is about to delete. On a terminal it asks for confirmation, unless
/// `yes` is set.
pub(super) async fn confirm_drop(
    request: DropPreviewRequest,
    yes: bool,
    client: &ApiClient,
    output: &Printer,
) -> Result<()> {
    let asks = !yes && is_possible();
    if output.is_json() || !asks && output.is_quiet() {
        return Ok(());
    }
    // Ignore a failed preview. The command itself reports an invalid reference.
    let Ok(preview) = call_for_one(client, &request).await else { return Ok(()) };
    if preview.versions == 0 {
        return Ok(());
    }
    let option = request.keep.map_or_else(|| "--now".to_owned(), |keep| format!("--keep {keep}"));
    let effect = format!(
        "{option} deletes {} of {}, which can then be restored here only until --gc-grace has passed.{}",
        text::counted(preview.versions, "version"),
        request.reference,
        space::archive_sentences(&preview.archives)
    );
    if asks {
        return confirm(&effect).await;
    }
    output::note(&text::escape(&effect));
    Ok(())
}

//! What commands say and do about other sites: `add --wait sites`, and the hint after a loss.

use p2p_node_daemon::{
    error::{Error, Kind},
    report::{AddOptions, Changed},
    settings::units::human_size,
};
use p2p_node_platform::shell::command;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{Fs, Receipt, SiteShortfall};
use tokio::sync::watch::Sender;

/// Waits for a second site if `options` ask for that, and records in `changed` if that fails.
pub(super) async fn wait(
    fs: &Fs,
    receipt: &Receipt,
    options: &AddOptions,
    changed: &mut Changed,
    progress: &Sender<JobProgress>,
) {
    if options.wait_sites
        && changed.short.is_none()
        && let Err(why) = fs.wait_for_sites(&receipt.publication, progress).await
    {
        let advice = match why {
            SiteShortfall::OneCopy => "; use --replicas 2 or more",
            SiteShortfall::OneSite => "; start one elsewhere with --site NAME",
            _ => "",
        };
        changed.short = Some(format!("the new version is stored, but not at two sites: {why}{advice}"));
    }
}

/// Returns a note on the `bytes` that an add has left for the other sites to fetch.
pub(super) fn backlog_note(bytes: u64, options: &AddOptions) -> Option<String> {
    let is_left = bytes > 0 && !options.wait_sites && options.wait.is_none();
    is_left.then(|| format!("up to {} is still to go to another site; --wait sites waits for it", human_size(bytes)))
}

/// Extends the hint of an error from reading `reference` with the last version that is complete, if the version itself
/// is incomplete.
pub(super) async fn with_readable_version(fs: &Fs, reference: &str, error: impl Into<Error>) -> Error {
    let error = error.into();
    if error.kind != Kind::NotFound {
        return error;
    }
    let Some(readable) = fs.readable_instead(reference).await else { return error };
    let restore = command("restore {}", &[&readable]);
    let advice = format!("the last complete version is {readable}, and `{restore}` makes it the current one");
    let hint = Vec::from_iter(error.hint.clone().into_iter().chain([advice])).join("; ");
    error.hint(hint)
}

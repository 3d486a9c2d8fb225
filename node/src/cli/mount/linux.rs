//! Runs a mount in the foreground.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use p2p_node_api::client::ApiClient;
use p2p_node_daemon::{error::Error, report::MountReport};
use p2p_node_mount::{DaemonLink, KernelMount, MountedTree};
use p2p_node_platform::process::StopSignals;
use p2p_node_util::lock;

use super::MountArgs;
use crate::cli::{
    output::{self, CliFailure, Printer},
    text,
};

/// Programs retry failed calls, so warnings are rate-limited. Within this period each cause is printed once, and at
/// most [`MAX_WARNINGS`] are printed in total.
const WARNING_PERIOD: Duration = Duration::from_secs(10);
const MAX_WARNINGS: usize = 10;

/// Mounts, and returns after a signal or an unmount.
pub(in crate::cli) async fn run(args: MountArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let MountArgs { directory, reference, read_only, cache } = args;
    let failed = |why| Error::failed(format!("Cannot mount on {}: {why}", directory.display()));
    client.check().await?;
    let tree = MountedTree::open(DaemonLink::to(client.clone()), reference.clone()).await.map_err(Error::from)?;
    let point = KernelMount::prepare(&std::path::absolute(&directory).map_err(failed)?)?;
    tree.use_cache(cache).await.map_err(Error::from)?;
    let read_only = read_only || tree.is_version();
    let report = MountReport { directory: point.to_string_lossy().into_owned(), reference, read_only };
    let mut signals = StopSignals::install().map_err(failed)?;
    let mut mount = KernelMount::start(tree, point, read_only, Box::new(warn_sparingly()))?;
    // Ignore write errors, because the mount is still useful if standard output is closed.
    let _unread = output.result(&report, &describe(&report)).and_then(|()| output.flush());
    let ended = tokio::select! {
        ended = mount.run() => ended,
        () = signals.wait() => Ok(()),
    };
    Ok(mount.stop().await.and(ended)?)
}

fn describe(report: &MountReport) -> String {
    let what = text::escape(report.reference.as_deref().unwrap_or("The store"));
    let how = if report.read_only { " read-only" } else { "" };
    format!("{what} is mounted{how} on {}. Press Ctrl-C to unmount.", text::escape(&report.directory))
}

fn warn_sparingly() -> impl Fn(&str) + Send + Sync {
    let recent = Mutex::new(Vec::<(String, Instant)>::new());
    move |cause| {
        let mut recent = lock(&recent);
        recent.retain(|(_, at)| at.elapsed() < WARNING_PERIOD);
        if recent.len() < MAX_WARNINGS && recent.iter().all(|(printed, _)| printed != cause) {
            recent.push((cause.to_owned(), Instant::now()));
            output::warn(cause);
        }
    }
}

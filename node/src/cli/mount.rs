//! `mount DIR [REF]`: mounts the stored files on a local directory.

#[cfg(target_os = "linux")]
mod linux;

use std::path::PathBuf;

use clap::Args;
use p2p_node_daemon::settings::units::parse_size;

#[cfg(target_os = "linux")]
pub(super) use self::linux::run;

/// Arguments of `mount`.
#[derive(Args, Clone, Debug)]
pub struct MountArgs {
    /// Empty directory in which the files appear; created if it is missing
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// Folder to show: NAME, NAME/path, or read-only NAME@VERSION [default: all stored folders]
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    /// Refuse all changes
    #[arg(long)]
    pub read_only: bool,
    /// Size of the disk cache for data read from other machines [default: a light machine's capacity, or 2GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub cache: Option<u64>,
}

#[cfg(not(target_os = "linux"))]
pub(super) async fn run(
    _: MountArgs,
    _: &p2p_node_api::client::ApiClient,
    _: &mut super::output::Printer,
) -> Result<(), super::output::CliFailure> {
    let refusal = p2p_node_daemon::error::Error::failed("`mount` needs Linux");
    Err(refusal.hint("connect to the WebDAV drive instead: `p2p-node web --password` prints its password").into())
}

//! The options that every command accepts, and the data directory that they select.

use std::path::PathBuf;

use clap::Args;
use p2p_node_api::client::ApiClient;
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    settings::DATA_DIR_VARIABLE,
    system_service,
};
use p2p_node_platform::shell::typed_path;

use super::text;

/// Options accepted before or after the command.
#[derive(Args, Clone, Debug, Default)]
pub struct GlobalOptions {
    /// Where this machine keeps its data [env: P2P_NODE_DATA_DIR] [default: p2p-node in the user's data directory; if
    /// that has no node, the system service's /var/lib/p2p-node]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Global options", value_hint = clap::ValueHint::DirPath)]
    pub data_dir: Option<PathBuf>,
    /// Print results as JSON, one object per line; errors are printed as {"error":{"kind","message"}}
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
    /// Log more to standard error; repeat for more detail (RUST_LOG overrides this)
    #[arg(short, long, global = true, action = clap::ArgAction::Count, conflicts_with = "quiet", help_heading = "Global options")]
    pub verbose: u8,
    /// Hide progress and log only errors
    #[arg(short, long, global = true, action = clap::ArgAction::Count, help_heading = "Global options")]
    pub quiet: u8,
}

/// Returns the absolute data directory, from the option, the environment or the platform default.
pub(super) fn data_dir(global: &GlobalOptions) -> Result<PathBuf> {
    let dir = match named_data_dir(global) {
        Some(dir) => dir,
        None => system_service::default_data_dir().ok_or_else(|| {
            Error::usage("This user has no home directory, so there is no default data directory")
                .hint(format!("pass --data-dir, or set {DATA_DIR_VARIABLE}"))
        })?,
    };
    absolute(&dir)
}

/// Returns the data directory of the daemon to talk to. Users without their own node use the system service, if it
/// exists.
pub(super) fn daemon_dir(global: &GlobalOptions) -> Result<PathBuf> {
    let (own, service) = (data_dir(global)?, PathBuf::from(system_service::DATA_DIR));
    Ok(if named_data_dir(global).is_none() && !system_service::has_node(&own) && system_service::exists() {
        service
    } else {
        own
    })
}

/// Returns a client for the daemon in [`daemon_dir`].
pub(super) fn daemon_client(global: &GlobalOptions) -> Result<ApiClient> {
    Ok(ApiClient::new(&daemon_dir(global)?))
}

/// Returns the data directory that an option or the environment names.
pub(super) fn named_data_dir(global: &GlobalOptions) -> Option<PathBuf> {
    let variable = std::env::var_os(DATA_DIR_VARIABLE).filter(|value| !value.is_empty());
    global.data_dir.clone().or(variable.map(typed_path))
}

/// Makes `path` absolute, because the daemon has its own working directory. Does not resolve symlinks.
pub(super) fn absolute(path: &std::path::Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|error| {
        Error::new(Kind::Usage, format!("The path \"{}\" cannot be used: {error}", text::path(path)))
            .hint("use a non-empty path in a directory that exists")
    })
}

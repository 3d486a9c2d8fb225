//! `web`: prints the dashboard's login link.

use std::process::{Command, Stdio};

use clap::{Args, ValueEnum};
use p2p_node_api::{client::ApiClient, commands::web::LinkRequest};
use p2p_node_local::{error::Error, report::DashboardLink};

use super::output::{self, CliFailure, Printer, single_result};

/// Arguments of `web`.
#[derive(Args, Clone, Debug)]
pub struct WebArgs {
    /// Also open the link in a browser
    #[arg(long)]
    pub open: bool,
    /// Print a password instead of the link
    #[arg(long, value_name = "FOR", num_args = 0..=1, default_missing_value = "all", conflicts_with = "open")]
    pub password: Option<PasswordScope>,
}

/// What a password opens.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum PasswordScope {
    /// WebDAV, restic and everything else: the token
    All,
    /// Only restic's repositories
    Restic,
}

/// Prints the link.
pub(super) async fn run(args: &WebArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let link: DashboardLink = single_result(client.call(&LinkRequest {}).await?, |_| {}).await?;
    if args.open {
        // The opener is not awaited, because it may run as long as the browser.
        let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let quiet = || Stdio::null();
        Command::new(opener).arg(&link.url).stdin(quiet()).stdout(quiet()).stderr(quiet()).spawn().map_err(|why| {
            Error::failed(format!("No browser can be opened: {opener}: {why}"))
                .hint("open the link that `p2p-node web` prints")
        })?;
    }
    if output.is_json() {
        return output.json(&link);
    }
    match args.password {
        Some(PasswordScope::All) => return output.line(&link.token),
        Some(PasswordScope::Restic) => return output.line(&link.restic_password),
        None => output.line(&link.url)?,
    }
    for url in link.urls.iter().skip(1) {
        output::note(&format!("from another machine: {url}"));
    }
    Ok(())
}

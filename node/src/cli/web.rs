//! `web`: prints the dashboard's login link or a password, and replaces them.

use std::process::{Command, Stdio};

use clap::{Args, ValueEnum};
use p2p_node_api::{
    client::ApiClient,
    commands::web::{LinkRequest, NewTokenRequest},
};
use p2p_node_local::{error::Error, report::DashboardLink};

use super::output::{self, CliFailure, Printer, single_result};

/// Arguments of `web`.
#[derive(Args, Clone, Debug)]
pub struct WebArgs {
    /// Also open the link in a browser
    #[arg(long)]
    pub open: bool,
    /// Print a password instead of the link; without FOR, that of the drive
    #[arg(long, value_name = "FOR", num_args = 0..=1, default_missing_value = "drive", conflicts_with = "open")]
    pub password: Option<PasswordScope>,
    /// First replace the token and all passwords; browsers, drives and restic clients then need the new ones
    #[arg(long)]
    pub new_token: bool,
}

/// What a password opens.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum PasswordScope {
    /// Only the drive (WebDAV)
    Drive,
    /// Only restic's repositories
    Restic,
    /// Everything: the API's token; also called `all`
    #[value(alias = "all")]
    Api,
}

/// Prints the link.
pub(super) async fn run(args: &WebArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if args.new_token {
        let replaced = single_result(client.call(&NewTokenRequest {}).await?, |_| {}).await?;
        output::note(
            "The token and all passwords are replaced. Browsers, drives and restic clients need the new ones.",
        );
        if !replaced.served && !args.open && args.password.is_none() {
            return if output.is_json() { output.json(&replaced) } else { Ok(()) };
        }
    }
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
        // A daemon that was started before an upgrade knows only the token.
        Some(PasswordScope::Drive) if !link.drive_password.is_empty() => return output.line(&link.drive_password),
        Some(PasswordScope::Drive | PasswordScope::Api) => return output.line(&link.token),
        Some(PasswordScope::Restic) => return output.line(&link.restic_password),
        None => output.line(&link.url)?,
    }
    for url in link.urls.iter().skip(1) {
        output::note(&format!("from another machine: {url}"));
    }
    Ok(())
}

//! `web`: prints the dashboard's login link or a password, replaces them, and logs phones in and out.

use clap::{ArgGroup, Args, ValueEnum};
use p2p_node_api::{
    client::ApiClient,
    commands::{
        logins::{LoginCodeRequest, LoginEndRequest, LoginListRequest, NewPasswordRequest},
        web::{LinkRequest, NewTokenRequest},
    },
};
use p2p_node_local::{
    error::Error,
    identity::scope::LoginScope,
    report::{DashboardLink, LoginKind},
};

use super::{
    columns::Columns,
    local_time,
    output::{self, CliFailure, Printer, single_result},
    qr_code,
};

/// These take no limits. clap drops a `requires` whose target conflicts with a given option, so it is told both.
const OTHER_ACTIONS: [&str; 5] = ["open", "password", "new_token", "logins", "end_login"];

/// Arguments of `web`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("devices").conflicts_with_all(["open", "password", "new_token"]))]
#[command(group = ArgGroup::new("new_login").args(["phone", "new_password"]))]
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
    /// Show a QR code that gives one phone a login of its own
    #[arg(long, group = "devices")]
    pub phone: bool,
    /// The name of that login, such as "Kitchen tablet" [default: its browser and system]
    #[arg(long, value_name = "TEXT", requires = "phone", conflicts_with_all = OTHER_ACTIONS, conflicts_with = "new_password")]
    pub label: Option<String>,
    /// Print a WebDAV password of its own for the device LABEL
    #[arg(long, value_name = "LABEL", group = "devices")]
    pub new_password: Option<String>,
    /// Let the new login or password see only this stored folder; may be repeated [default: all]
    #[arg(long, value_name = "NAME", requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub only: Vec<String>,
    /// Let the new login or password change and share nothing
    #[arg(long, requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub read_only: bool,
    /// List the logins and passwords of single devices on this machine
    #[arg(long, group = "devices")]
    pub logins: bool,
    /// End one of them
    #[arg(long, value_name = "ID", group = "devices")]
    pub end_login: Option<String>,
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
    let scope = LoginScope { only: args.only.clone(), read_only: args.read_only };
    if args.phone {
        return invite_phone(&LoginCodeRequest { label: args.label.clone(), scope }, client, output).await;
    }
    if let Some(label) = args.new_password.clone() {
        return make_password(&NewPasswordRequest { label, scope }, client, output).await;
    }
    if args.logins {
        return list_logins(client, output).await;
    }
    if let Some(id) = args.end_login.clone() {
        let ended = single_result(client.call(&LoginEndRequest { id }).await?, |_| {}).await?;
        output::note(&format!("{} is logged out.", ended.label));
        return if output.is_json() { output.json(&ended) } else { Ok(()) };
    }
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
        p2p_node_platform::desktop::open_browser(&link.url).map_err(|why| {
            Error::failed(format!("No browser can be opened: {why}")).hint("open the link that `p2p-node web` prints")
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

async fn invite_phone(request: &LoginCodeRequest, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let code = single_result(client.call(request).await?, |_| {}).await?;
    // A daemon that was started before an upgrade ignores the limits, and its code would open everything.
    if code.scope == LoginScope::default() && request.scope != code.scope {
        return Err(Error::failed("The running daemon is too old to limit a login").hint("restart it").into());
    }
    if output.is_json() {
        return output.json(&code);
    }
    qr_code::print(&code.url);
    for warning in &code.warnings {
        output::warn(warning);
    }
    let until = local_time::format(&code.until);
    output::note(&format!(
        "Open this on the phone. It works once, until {until}. The phone then {}.",
        rights(&code.scope)
    ));
    output.line(&code.url)
}

async fn make_password(
    request: &NewPasswordRequest,
    client: &ApiClient,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let made = single_result(client.call(request).await?, |_| {}).await?;
    if output.is_json() {
        return output.json(&made);
    }
    for warning in &made.warnings {
        output::warn(warning);
    }
    let rights = rights(&made.login.scope);
    output::note(&format!("This password {rights} at {}, with any user name. It is shown only now.", made.url));
    output.line(&made.password)
}

fn rights(scope: &LoginScope) -> String {
    let verb = if scope.read_only { "reads" } else { "reads and changes" };
    let names = if scope.sees_all() { "all files".to_owned() } else { scope.only.join(", ") };
    format!("{verb} {names}")
}

async fn list_logins(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut lines = client.call(&LoginListRequest {}).await?;
    let mut columns = Columns::new(&['<'; 5]);
    while let Some(line) = lines.next(|_| {}).await? {
        if output.is_json() {
            output.json(&line)?;
        } else {
            let [created, seen] = [line.created, line.last_seen].map(|time| local_time::format(&time));
            let way = if line.kind == LoginKind::Drive { " over WebDAV" } else { "" };
            let rights = rights(&line.scope) + way;
            columns.row(
                vec![line.id, line.label, format!("since {created}"), format!("last seen {seen}"), rights],
                output,
            )?;
        }
    }
    columns.finish(output)
}

//! `web`: prints the dashboard's login link, a password or the certificate, replaces them, and logs phones in and out.

use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use p2p_node_api::{
    client::ApiClient,
    commands::{
        logins::{LoginCodeRequest, LoginEndRequest, LoginListRequest, NewPasswordRequest},
        web::{CertificateRequest, LinkRequest, NewTokenRequest},
    },
};
use p2p_node_daemon::{
    error::Error,
    identity::{browser_code::single_use_link, scope::LoginScope},
    report::{LoginKind, LoginLine},
    settings::units::{human_duration, human_size, parse_duration, parse_size},
};

use super::{
    columns::Columns,
    local_time,
    output::{self, CliFailure, Printer, call_for_one},
    qr_code, text,
};

/// The actions that cannot be combined with the options that limit a login. These conflicts are declared in addition to
/// `requires`, because clap ignores a `requires` whose target conflicts with another given option.
const OTHER_ACTIONS: [&str; 7] =
    ["open", "password", "new_token", "logins", "end_login", "certificate", "new_certificate"];

/// Arguments of `web`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("devices").conflicts_with_all(["open", "password", "new_token"]))]
#[command(group = ArgGroup::new("new_login").args(["phone", "new_password"]))]
pub struct WebArgs {
    /// Also open the link in a browser
    #[arg(long)]
    pub open: bool,
    /// Print a password instead of the link; without FOR, the drive password
    #[arg(long, value_name = "FOR", num_args = 0..=1, default_missing_value = "drive", conflicts_with = "open")]
    pub password: Option<PasswordScope>,
    /// First replace the token and all passwords; browsers, drives and restic clients then need the new ones
    #[arg(long)]
    pub new_token: bool,
    /// Show a QR code that gives one phone its own login
    #[arg(long, group = "devices")]
    pub phone: bool,
    /// The name of that login, such as "Kitchen tablet" [default: its browser and system]
    #[arg(long, value_name = "TEXT", requires = "phone", conflicts_with_all = OTHER_ACTIONS, conflicts_with = "new_password")]
    pub label: Option<String>,
    /// Create a separate password for the device LABEL, for WebDAV and Nextcloud apps
    #[arg(long, value_name = "LABEL", group = "devices")]
    pub new_password: Option<String>,
    /// Limit the new login or password to this stored folder; may be repeated [default: all]
    #[arg(long, value_name = "NAME", requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub only: Vec<String>,
    /// Prevent the new login or password from changing or sharing files
    #[arg(long, requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub read_only: bool,
    /// Hide earlier versions and the trash from the new login
    #[arg(long, requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub current_only: bool,
    /// Limit how much the new login can upload within the trash period, such as 20GiB [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_size, requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub quota: Option<u64>,
    /// Warn when the new login has been inactive for this long, such as 7d [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "new_login", conflicts_with_all = OTHER_ACTIONS)]
    pub warn_after: Option<Duration>,
    /// Show the HTTPS certificate: its fingerprint, its expiry date, and the file to install
    #[arg(long, group = "devices")]
    pub certificate: bool,
    /// Replace this machine's own certificate; each device must then accept the new one
    #[arg(long, group = "devices")]
    pub new_certificate: bool,
    /// List the logins and passwords of individual devices on this machine
    #[arg(long, group = "devices")]
    pub logins: bool,
    /// Revoke a device's login or password
    #[arg(long, value_name = "ID", group = "devices")]
    pub end_login: Option<String>,
}

/// What a password opens.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum PasswordScope {
    /// Only the drive (WebDAV)
    Drive,
    /// Only restic repositories
    Restic,
    /// Everything: the API token; also called `all`
    #[value(alias = "all")]
    Api,
}

/// Performs the requested action, or by default prints the login link.
pub(super) async fn run(args: &WebArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let scope = LoginScope {
        grants: Vec::new(),
        only: args.only.clone(),
        read_only: args.read_only,
        current_only: args.current_only,
        quota: args.quota,
        warn_after: args.warn_after.map(|time| time.as_secs().max(1)),
    };
    if args.certificate || args.new_certificate {
        return show_certificate(CertificateRequest { replace: args.new_certificate }, client, output).await;
    }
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
        let ended = call_for_one(client, &LoginEndRequest { id }).await?;
        output::note(&format!("{} was logged out.", ended.label));
        return if output.is_json() { output.json(&ended) } else { Ok(()) };
    }
    if args.new_token {
        let replaced = call_for_one(client, &NewTokenRequest {}).await?;
        output::note(
            "The token and all passwords were replaced. Browsers, drives and restic clients need the new ones.",
        );
        if !replaced.served && !args.open && args.password.is_none() {
            return if output.is_json() { output.json(&replaced) } else { Ok(()) };
        }
    }
    let link = call_for_one(client, &LinkRequest {}).await?;
    if args.open {
        // The permanent link contains the token, and other users can read a browser's command line.
        p2p_node_platform::desktop::open_browser(&single_use_link(&link.url)).map_err(|why| {
            Error::failed(format!("Cannot open a browser: {why}")).hint("open the link that `p2p-node web` prints")
        })?;
    }
    if output.is_json() {
        return output.json(&link);
    }
    match args.password {
        Some(PasswordScope::Drive) => return output.line(&link.drive_password),
        Some(PasswordScope::Api) => return output.line(&link.token),
        Some(PasswordScope::Restic) => return output.line(&link.restic_password),
        None => output.line(&link.url)?,
    }
    for url in link.urls.iter().skip(1) {
        output::note(&format!("from another machine: {url}"));
    }
    Ok(())
}

async fn invite_phone(request: &LoginCodeRequest, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let code = call_for_one(client, request).await?;
    if output.is_json() {
        return output.json(&code);
    }
    qr_code::print(&code.url);
    output::warn_all(&code.warnings);
    let until = local_time::format(&code.until);
    output::note(&format!(
        "Open this on the phone. It works once, until {until}. The phone can then {}.",
        rights(&code.scope)
    ));
    output.line(&code.url)
}

async fn make_password(
    request: &NewPasswordRequest,
    client: &ApiClient,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let made = call_for_one(client, request).await?;
    if output.is_json() {
        return output.json(&made);
    }
    output::warn_all(&made.warnings);
    let rights = rights(&made.login.scope);
    output::note(&format!(
        "This password can {rights} at {}, with any user name. It will not be shown again.",
        made.url
    ));
    if !made.server.is_empty() {
        qr_code::print(&made.app_code);
        output::note(&format!("In a Nextcloud app, the server is {}.", made.server));
        // Show the app link only on a terminal, because it contains the password and a script's standard error often
        // ends up in logs.
        if output::is_interactive() {
            output::note(&format!("On a phone, scan the code in that app, or open {}", made.app_code));
        }
    }
    if let Some(fingerprint) = &made.fingerprint {
        output::note(&format!("Accept the certificate if its SHA-256 is {fingerprint}."));
    }
    output.line(&made.password)
}

async fn show_certificate(
    request: CertificateRequest,
    client: &ApiClient,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let report = call_for_one(client, &request).await?;
    if output.is_json() {
        return output.json(&report);
    }
    output::warn_all(&report.warnings);
    if request.replace {
        output::note("The certificate was replaced. Each device must accept the new one.");
    }
    output.line(&format!("Fingerprint  {} (SHA-256)", report.fingerprint))?;
    output.line(&format!("Valid until  {:.10}", report.until))?;
    output.line(&format!("Valid for    {}", text::escape(&report.names.join(", "))))?;
    report.authority.iter().try_for_each(|file| output.line(&format!("To install   {}", text::escape(file))))
}

fn rights(scope: &LoginScope) -> String {
    let verb = if scope.read_only { "read" } else { "read and change" };
    let names = if scope.only.is_empty() { "all files".to_owned() } else { scope.only.join(", ") };
    let limits = [
        scope.current_only.then(|| "no versions or trash".to_owned()),
        scope.quota.map(|bytes| format!("quota {}", human_size(bytes))),
        scope.warn_after.map(|seconds| format!("warning after {} of inactivity", human_duration(seconds as f64))),
    ];
    let limits = Vec::from_iter(limits.into_iter().flatten()).join(", ");
    if limits.is_empty() { format!("{verb} {names}") } else { format!("{verb} {names} ({limits})") }
}

async fn list_logins(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let lines = client.call(&LoginListRequest {}).await?;
    let mut columns = Columns::new(&['<'; 6]);
    let row = |line: LoginLine| {
        let [created, seen] = [line.created, line.last_seen].map(|time| local_time::format(&time));
        let mut rights = match line.kind {
            LoginKind::Browser => rights(&line.scope),
            LoginKind::Drive => rights(&line.scope) + " over WebDAV",
            LoginKind::Owner => "has the owner's rights".to_owned(),
        };
        if !line.ended.is_empty() {
            rights += &format!("; ended for {}", text::escape(&line.ended.join(", ")));
        }
        let sent = line.last_sent.map(|time| format!("last sent {}", local_time::format(&time)));
        let sent = sent.unwrap_or_else(|| "nothing sent".to_owned());
        vec![line.id, line.label, format!("since {created}"), format!("last seen {seen}"), sent, rights]
    };
    columns.add_results(lines, row, output).await?;
    columns.finish(output)
}

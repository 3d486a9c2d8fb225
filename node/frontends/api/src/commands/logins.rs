//! Commands that manage device logins: `web --phone`, `--new-password`, `--logins` and `--end-login`.
//!
//! The dashboard has separate routes for these operations, because those routes know which login sent the request.

use p2p_node_content::inspect::ReadError;
use p2p_node_daemon::{
    error::{Error, FollowUp, Result},
    identity::{logins::LOGIN_SECONDS, scope::LoginScope, web},
    node::LocalNode,
    report::{DevicePassword, LoginCode, LoginLine, rfc3339},
};
use p2p_node_vfs::Fs;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, single_item};

/// The user name that apps are told to log in with. The server accepts any user name.
pub const ANY_USER: &str = "me";
const MAX_LABEL_CHARS: usize = 64;
/// Maximum number of folders that a login can be limited to. Each of the login's requests is checked against all of
/// them.
const MAX_NAMES: usize = 100;

fn valid_label(typed: &str) -> Result<String> {
    let label = typed.trim();
    if label.is_empty() || label.chars().count() > MAX_LABEL_CHARS || label.contains(char::is_control) {
        return Err(Error::usage(format!("A login's name must be one line of 1 to {MAX_LABEL_CHARS} characters")));
    }
    Ok(label.to_owned())
}

/// Validates a login's scope, and binds it to its folders. Also returns warnings, such as for a name that matches no
/// stored folder or several.
async fn valid_scope(fs: &Fs, typed: LoginScope) -> Result<(LoginScope, Vec<String>)> {
    if typed.only.len() > MAX_NAMES {
        return Err(Error::usage(format!("A login can be limited to {MAX_NAMES} folders at most")));
    }
    if typed.quota == Some(0) {
        return Err(Error::usage("A quota of 0 would block all uploads from the device")
            .hint("omit the quota, or use --read-only"));
    }
    if typed.warn_after.is_some_and(|seconds| !(1..LOGIN_SECONDS).contains(&seconds)) {
        return Err(Error::usage("A login expires after 180 days without use, so the warning period must be shorter"));
    }
    let mut only = Vec::new();
    let mut grants = Vec::new();
    let mut warnings = Vec::new();
    for name in &typed.only {
        let is_exact = fs.names().named(name).active().next().is_some();
        let name = if is_exact { name } else { name.trim().trim_end_matches('/') };
        if name.contains('/') {
            return Err(Error::usage(format!(
                "{name:.300} is a path, but a login can only be limited to whole stored folders"
            ))
            .hint("`p2p-node ls` lists them"));
        }
        let name = fs.writer().valid_name(name)?;
        if only.contains(&name) {
            continue;
        }
        if fs.names().current_named(&name).await.is_none() {
            // Prefer the error from `history`, because it suggests a stored name that differs only in case.
            let why = match fs.writer().list_versions(&name).await {
                Err(unknown @ ReadError::UnknownName(_)) => unknown,
                _ => ReadError::UnknownName(name.clone()),
            };
            warnings.push(format!("The login will see {name} once it exists: {why}"));
        }
        if fs.names().named(&name).offered().len() > 1 {
            warnings.push(format!("Several unrelated folders are called {name}. The login sees only this machine's."));
        }
        grants.push(fs.anchor_name(&name).await?);
        if !typed.read_only
            && let Some((_, machine)) = fs.names().claim_against_drive(&name)
        {
            warnings.push(format!("The login cannot change {name} while {machine} is its only writer."));
        }
        only.push(name);
    }
    Ok((LoginScope { only, grants, ..typed }, warnings))
}

fn out_of_reach() -> Error {
    FollowUp::AllowPhones.refusal("A phone cannot reach this machine's dashboard")
}

/// Request for `web --phone`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LoginCodeRequest {
    /// The name of the login. By default, it is named after the browser that logs in.
    pub label: Option<String>,
    /// The permissions and limits of the login.
    #[serde(flatten)]
    pub scope: LoginScope,
}

impl ApiCommand for LoginCodeRequest {
    const PATH: &'static str = "login-code";
    const LOCAL_ONLY: bool = true;
    type Answer = LoginCode;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<LoginCode> {
        let label = self.label.as_deref().map(valid_label).transpose()?;
        let (scope, warnings) = valid_scope(node.fs(), self.scope).await?;
        let web = web::load(node.data_dir())?.filter(|web| web.served).ok_or_else(out_of_reach)?;
        let origin = match node.origin_for_others(&web) {
            Some(origin) => origin,
            None if web.address.is_some_and(|address| address.ip().is_unspecified()) => {
                return Err(Error::refused("This machine has no IPv4 address that a phone could reach")
                    .hint("connect it to the phone's network, or set its address with --http-origin"));
            }
            None => return Err(out_of_reach()),
        };
        node.logins().check_space()?;
        let (code, until) = node.logins().new_code(web.login_salt(), label, scope.clone());
        let url = format!("{origin}/login?code={code}");
        Ok(single_item(LoginCode { url, until: rfc3339(until * 1000), scope, warnings }))
    }
}

/// Request for `web --new-password LABEL`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewPasswordRequest {
    /// The device's name.
    pub label: String,
    /// The permissions and limits of the device's login.
    #[serde(flatten)]
    pub scope: LoginScope,
}

impl ApiCommand for NewPasswordRequest {
    const PATH: &'static str = "login-password";
    const LOCAL_ONLY: bool = true;
    type Answer = DevicePassword;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DevicePassword> {
        let not_served = || Error::refused("The daemon is not serving WebDAV").hint("start it without `--http off`");
        let label = valid_label(&self.label)?;
        let (scope, mut warnings) = valid_scope(node.fs(), self.scope).await?;
        let web = web::load(node.data_dir())?.filter(|web| web.served).ok_or_else(not_served)?;
        let origin = match node.origin_for_others(&web) {
            Some(origin) => origin,
            None => {
                let is_on = web.address.is_some_and(|address| address.ip().is_unspecified());
                let until = if is_on { "it has an address on a local network" } else { "Phone access is on" };
                warnings.push(format!("The drive is reachable only from this machine until {until}."));
                node.origin_at(web::local_address(web.address.ok_or_else(not_served)?))
            }
        };
        let fingerprint = node.https().and_then(|https| https.own_fingerprint());
        let making = tokio::task::spawn_blocking(move || node.logins().new_password(web.login_salt(), label, scope));
        let (password, login) =
            making.await.map_err(|why| Error::failed(format!("No password was created: {why}")))??;
        // Nextcloud's iOS app needs the fields in this order, and does not percent-decode them.
        let app_code = format!("nc://login/user:{ANY_USER}&password:{password}&server:{origin}");
        let url = format!("{origin}/dav/");
        Ok(single_item(DevicePassword { password, url, server: origin, app_code, fingerprint, login, warnings }))
    }
}

/// Request for `web --logins`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginListRequest {}

impl ApiCommand for LoginListRequest {
    const PATH: &'static str = "logins";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = LoginLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<LoginLine> {
        Ok(item_stream(node.logins().list()))
    }
}

/// Request for `web --end-login ID`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginEndRequest {
    /// The login's id.
    pub id: String,
}

impl ApiCommand for LoginEndRequest {
    const PATH: &'static str = "login-end";
    const LOCAL_ONLY: bool = true;
    type Answer = LoginLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<LoginLine> {
        let id = self.id.trim().to_ascii_lowercase();
        let unknown =
            || Error::not_found(format!("There is no login {id:.100}")).hint("`p2p-node web --logins` lists them");
        let line = node.logins().list().into_iter().find(|line| line.id == id).ok_or_else(unknown)?;
        node.end_login(id).await?;
        Ok(single_item(line))
    }
}

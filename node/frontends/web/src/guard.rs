//! Access control and security headers for the dashboard.
//!
//! Any page open in the user's browser can send requests to the loopback address, and an attacker's domain can resolve
//! to it (DNS rebinding). Every request therefore needs the token or a login, and a `Host` header that names this
//! machine, and must not have a foreign `Origin`. WebDAV clients, Nextcloud's apps and restic may send their frontend's
//! password instead of the token.
//!
//! A `Host` is accepted if no remote attacker can serve a page under it: an IP address, `localhost` and, when listening
//! beyond the loopback, the machine's dotless name with or without `.local` (RFC 6762). Other names must be configured
//! or be in the certificate, because a third party controls their DNS, and the host name may come from an untrusted
//! DHCP server.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    body::{Body, HttpBody as _},
    extract::{MatchedPath, Request, State},
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use p2p_node_api::{
    http::{
        commands::{error_response, owner_only},
        files::{HttpResult, OwnerRights, ReceivedUri, failure},
    },
    server::{Caller, OverTls},
};
use p2p_node_daemon::{
    error::Error,
    https::HttpsCertificate,
    identity::{
        browser_code::BrowserCodes,
        logins::DeviceLogins,
        scope::LoginScope,
        web::{DashboardAccess, ReplacedAccess, machine_hosts, password_as_made},
    },
    node::LocalNode,
    report::LoginKind,
    settings::HttpOrigin,
};
use p2p_node_dav::clients::ClientKind;

use crate::{
    cookie::{BelowLoginPath, LoginCookie, SetCookies, Transport, path_of, strip_login_path},
    login,
    rights::{Credential, OWNERS, credentials_for},
    session::{Visitor, device_label},
};

/// Content security policy: the page loads only its own files. Inline scripts are forbidden, so injected markup cannot
/// run.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; media-src 'self'; \
                      connect-src 'self'; frame-src 'self'; manifest-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'self'";
/// Headers whose presence shows that a request came through a proxy, so that the browser may be on another machine.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];

/// Host names under which the dashboard may be reached, besides its IP addresses.
#[derive(Clone, Default, Debug)]
pub struct DashboardNames {
    /// This machine's names, without a domain.
    machine: Vec<String>,
    /// Origins from the settings.
    pub(crate) origins: Vec<HttpOrigin>,
}

impl DashboardNames {
    /// Takes the machine's host name and label as `names`. Only the part before the first dot is used.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>, origins: Vec<HttpOrigin>) -> Self {
        Self { machine: machine_hosts(names), origins }
    }
}

/// A frontend whose clients can only authenticate with a user name and a password.
#[derive(Clone, Copy)]
pub enum PasswordFrontend {
    Drive,
    Restic,
}

impl PasswordFrontend {
    fn serving(path: &str) -> Option<Self> {
        match path.split('/').nth(1)? {
            "dav" | "remote.php" | "ocs" | "index.php" => Some(Self::Drive),
            "restic" => Some(Self::Restic),
            _ => None,
        }
    }
}

/// Checks the token, Host and Origin of dashboard requests.
pub struct DashboardGuard {
    /// The token at start-up. It is valid until `replaced` holds a new token.
    first: DashboardAccess,
    replaced: ReplacedAccess,
    cookie: LoginCookie,
    listen_ip: IpAddr,
    logins: Option<Arc<DeviceLogins>>,
    browser_codes: BrowserCodes,
    /// See [`MachineInfo::has_other_users`](crate::MachineInfo::has_other_users).
    has_other_users: bool,
    names: DashboardNames,
    https: Option<Arc<HttpsCertificate>>,
    outside: Option<HttpOrigin>,
}

impl DashboardGuard {
    pub fn new(first: DashboardAccess, replaced: ReplacedAccess, address: SocketAddr, names: DashboardNames) -> Self {
        Self {
            first,
            replaced,
            cookie: LoginCookie::new(address.port()),
            listen_ip: address.ip(),
            logins: None,
            browser_codes: BrowserCodes::new(Duration::ZERO),
            has_other_users: true,
            names,
            https: None,
            outside: None,
        }
    }

    /// Creates the guard for the setup page, which is served before a node exists. At that point only the machine's own
    /// user can read the token.
    pub(super) fn before_first_start(access: DashboardAccess, logins: Arc<DeviceLogins>, address: SocketAddr) -> Self {
        Self {
            logins: Some(logins),
            has_other_users: false,
            ..Self::new(access, ReplacedAccess::new(None), address, DashboardNames::default())
        }
    }

    pub(super) fn serving(self, node: &LocalNode, has_other_users: bool) -> Self {
        let outside = node.settings().outside_address.clone();
        Self {
            logins: Some(node.logins().clone()),
            browser_codes: BrowserCodes::new(node.uptime()),
            has_other_users,
            https: node.https().cloned(),
            outside,
            ..self
        }
    }

    /// Returns which credential `secret` is: the token, or the password of the frontend `front`. For the dashboard,
    /// `front` is `None` and only the token is recognised.
    fn recognise(&self, secret: &[u8], front: Option<PasswordFrontend>) -> Option<Credential> {
        let access = self.access();
        // Compare hashes, because `blake3::Hash` compares in constant time.
        let is = |known: &str| blake3::hash(known.as_bytes()) == blake3::hash(secret);
        if is(&access.token) {
            return Some(Credential::Token);
        }
        let (password, credential) = match front? {
            PasswordFrontend::Drive => (access.drive_password(), Credential::DrivePassword),
            PasswordFrontend::Restic => (access.restic_password(), Credential::ResticPassword),
        };
        is(&password).then_some(credential)
    }

    /// Looks for one of the machine's own secrets in `Authorization`.
    pub fn authenticate(&self, headers: &HeaderMap, front: Option<PasswordFrontend>) -> Option<Credential> {
        self.recognise(&sent_secret(headers, front)?, front)
    }

    /// Returns the headers that keep a client logged in with `secret` below `path`.
    pub(super) fn set_cookie(
        &self,
        secret: &str,
        path: &str,
        headers: &HeaderMap,
        connection: &Extensions,
    ) -> SetCookies {
        // A proxy that rewrites `Host` reports the browser's scheme in `X-Forwarded-Proto`. Trusting that header is
        // safe, because a false value only restricts the sender's own cookie.
        let transport = if connection.get::<OverTls>().is_some() {
            Transport::Tls
        } else if is_forwarded_https(headers) || self.is_secure(host(headers)) {
            Transport::Proxied
        } else {
            Transport::Plain
        };
        self.cookie.set(secret, path, transport, headers)
    }

    /// Creates a login with the owner's rights for the browser that sent `headers`, and returns its secret.
    pub(super) async fn new_owner_login(&self, headers: &HeaderMap) -> Option<String> {
        let (logins, access, label) = (self.logins.clone()?, self.access(), device_label(headers));
        tokio::task::spawn_blocking(move || logins.new_owner_login(&access.token, label)).await.ok()
    }

    /// Moves a browser's cookie for the path `/` to its own path. Before release 0.6, every cookie had that path, and
    /// the owner's held the token.
    async fn move_cookie(&self, headers: &HeaderMap, connection: &Extensions) -> Option<Response> {
        let sent = self.cookie.secret(headers)?;
        let secret = match self.is_token(sent) {
            true => self.new_owner_login(headers).await?,
            false => self.device(headers, None).map(|_| sent.to_owned())?,
        };
        Some(login::logged_in(self, &secret, LoginKind::Browser, headers, connection))
    }

    /// Returns whether `secret` is a password that grants access only to the WebDAV drive.
    pub(super) fn is_drive_password(&self, secret: &str) -> bool {
        let of_device =
            |logins: &Arc<DeviceLogins>| logins.recognise(self.access().login_salt(), secret, LoginKind::Drive);
        self.recognise(secret.as_bytes(), Some(PasswordFrontend::Drive)) == Some(Credential::DrivePassword)
            || self.logins.as_ref().and_then(of_device).is_some()
    }

    /// Returns the origin under which a request was sent.
    pub(super) fn origin_of(&self, headers: &HeaderMap, connection: &Extensions) -> String {
        let host = host(headers);
        let proxy = self.names.origins.iter().find(|origin| origin.is_secure());
        match proxy {
            _ if connection.get::<OverTls>().is_some() || self.is_secure(host) => format!("https://{host}"),
            Some(proxy) if is_forwarded_https(headers) => proxy.to_string(),
            _ => format!("http://{host}"),
        }
    }

    pub(super) fn is_token(&self, secret: &str) -> bool {
        self.recognise(secret.as_bytes(), None).is_some()
    }

    /// Returns whether a single-use code from the `open` command is valid, and marks it as used.
    pub(super) fn redeem_browser_code(&self, code: &str) -> bool {
        self.browser_codes.redeem(&self.access().token, code)
    }

    /// Returns what the credentials in `headers` may read on the drive, or `None` if they are not valid.
    pub(super) fn drive_scope(&self, headers: &HeaderMap) -> Option<LoginScope> {
        let front = Some(PasswordFrontend::Drive);
        match self.authenticate(headers, front) {
            Some(_) => Some(LoginScope::default()),
            None => Some(self.device(headers, front)?.scope()),
        }
    }

    /// Exchanges a login code for the secret of a new device login. Blocks.
    pub(super) fn redeem(&self, code: &str, label: String) -> Option<String> {
        self.logins.as_ref()?.redeem(self.access().login_salt(), code, label)
    }

    fn access(&self) -> DashboardAccess {
        self.replaced.borrow().as_ref().unwrap_or(&self.first).clone()
    }

    /// Identifies the sender of a request. Returns `None` if the request has no valid secret.
    fn visitor(&self, request: &Request, front: Option<PasswordFrontend>) -> Option<Visitor> {
        let mut visitor = match self.authenticate(request.headers(), front) {
            Some(credential) => Visitor { credential, login: None, owner_login: None },
            None => self.device(request.headers(), front)?,
        };
        if visitor.credential == Credential::Token && self.is_local(request) {
            visitor.credential = if self.has_other_users { Credential::GroupToken } else { Credential::LocalToken };
        }
        Some(visitor)
    }

    /// Identifies a browser by its cookie or, for the WebDAV drive, a device by its own password.
    fn device(&self, headers: &HeaderMap, front: Option<PasswordFrontend>) -> Option<Visitor> {
        let logins = self.logins.clone()?;
        let access = self.access();
        let (login, is_due) = match front {
            None => {
                let secret = self.cookie.secret(headers)?;
                let owners = logins.recognise(&access.token, secret, LoginKind::Owner);
                owners.or_else(|| logins.recognise(access.login_salt(), secret, LoginKind::Browser))?
            }
            Some(PasswordFrontend::Drive) => {
                let password = String::from_utf8(sent_secret(headers, front)?).ok()?;
                logins.recognise(access.login_salt(), &password, LoginKind::Drive)?
            }
            Some(PasswordFrontend::Restic) => return None,
        };
        if is_due {
            drop(tokio::task::spawn_blocking(move || logins.save_or_warn()));
        }
        let credential = match login.kind {
            LoginKind::Owner => {
                return Some(Visitor { credential: Credential::Token, login: None, owner_login: Some(login.id) });
            }
            LoginKind::Drive => Credential::DrivePassword,
            LoginKind::Browser if login.scope.read_only => Credential::ReadingLogin,
            LoginKind::Browser => Credential::PhoneLogin,
        };
        Some(Visitor { credential, login: Some(login), owner_login: None })
    }

    /// Whether a request comes from a browser on this machine. Always `false` if any origin is configured, because a
    /// proxy also connects from the loopback address and need not identify itself.
    fn is_local(&self, request: &Request) -> bool {
        let has_proxy =
            !self.names.origins.is_empty() || PROXY_HEADERS.iter().any(|name| request.headers().contains_key(*name));
        request.extensions().get() == Some(&Caller::Owner)
            && !has_proxy
            && !self.is_outside_host(host(request.headers()))
    }

    fn is_outside_host(&self, host: &str) -> bool {
        self.outside.as_ref().is_some_and(|outside| outside.host().eq_ignore_ascii_case(host))
    }

    /// Whether `host` is this machine's address or a name that cannot resolve elsewhere. A listener on all addresses
    /// accepts any IP address.
    pub fn is_own_host(&self, host: &str) -> bool {
        let Ok(host) = host.parse::<Authority>() else { return false };
        let name = host.host().to_ascii_lowercase();
        if name == "localhost" || self.https.as_ref().is_some_and(|https| https.names(&name)) {
            return true;
        }
        let bare = name.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return self.listen_ip.is_unspecified() || ip == self.listen_ip;
        }
        let name = name.strip_suffix(".local").unwrap_or(&name);
        !self.listen_ip.is_loopback() && self.names.machine.iter().any(|own| own == name)
    }

    /// Whether `host` belongs to a configured origin.
    pub fn is_configured_host(&self, host: &str) -> bool {
        self.is_outside_host(host) || self.names.origins.iter().any(|origin| origin.host().eq_ignore_ascii_case(host))
    }

    /// Whether `origin` is the dashboard's own. A proxy may forward the browser's Host or replace it with this
    /// machine's.
    pub fn is_own_origin(&self, origin: &[u8], host: &str, is_tls: bool) -> bool {
        let scheme = if is_tls || self.is_outside_host(host) { "https" } else { "http" };
        let is_known = self.is_own_host(host) || self.is_outside_host(host) || is_tls && self.is_configured_host(host);
        self.names.origins.iter().any(|own| own.to_string().as_bytes() == origin)
            || is_known && origin == format!("{scheme}://{host}").as_bytes()
    }

    /// Whether `host` is reached only over TLS, so that the cookie can be marked `Secure`.
    pub fn is_secure(&self, host: &str) -> bool {
        let mut named = self.names.origins.iter().filter(|origin| origin.host().eq_ignore_ascii_case(host)).peekable();
        self.is_outside_host(host)
            || named.peek().is_some() && named.all(HttpOrigin::is_secure) && !self.is_own_host(host)
    }
}

/// Returns the secret in the `Authorization` header. Basic authentication (RFC 7617) is accepted only for the password
/// frontends, not for the dashboard or the commands, because browsers resend it automatically. The user name is
/// ignored.
fn sent_secret(headers: &HeaderMap, front: Option<PasswordFrontend>) -> Option<Vec<u8>> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.trim().into());
    }
    if front.is_none() || !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let pair = BASE64_STANDARD.decode(value.trim()).ok()?;
    let password = pair.rsplit(|byte| *byte == b':').next()?;
    Some(password_as_made(password).map_or_else(|| password.to_vec(), String::into_bytes))
}

/// Rejects unauthorised requests and adds security headers to every response.
pub(super) async fn check(State(guard): State<Arc<DashboardGuard>>, request: Request, next: Next) -> Response {
    let (headers, path) = (request.headers(), request.uri().path());
    let host = host(headers);
    let is_tls = request.extensions().get::<OverTls>().is_some();
    let own_origin = |origin: &HeaderValue| guard.is_own_origin(origin.as_bytes(), host, is_tls);
    // Health is not secret, and probes may use any Host.
    let probe = path.starts_with("/health/");
    let mut response = if !(probe || guard.is_own_host(host) || guard.is_configured_host(host)) {
        forbidden(
            "this is not an address of this node: open the one that `p2p-node web` prints, or start the daemon with \
             `--http-origin` set to this address",
        )
    } else if !headers.get_all(header::ORIGIN).iter().all(own_origin) {
        forbidden("requests from other sites are not allowed")
    } else if request.method() == Method::OPTIONS && path == "/" {
        // Windows Explorer sends this request first, without a password.
        p2p_node_dav::capabilities()
    } else if path == "/" && ClientKind::of(headers) == ClientKind::Desktop {
        // Nextcloud's desktop client would mistake a 401 here for a proxy's authentication, and would not offer the
        // login page.
        StatusCode::NO_CONTENT.into_response()
    } else if accepted_credentials(&request).contains(&Credential::Nothing) {
        next.run(request).await
    } else {
        serve_authorised(guard, request, next).await
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        // Without this header, nginx holds back live updates until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn accepted_credentials(request: &Request) -> &'static [Credential] {
    request.extensions().get::<MatchedPath>().map_or(&[], |route| credentials_for(route.as_str()))
}

/// Answers a request whose credential is valid, but not among the `accepted` ones.
fn refusal(accepted: &[Credential]) -> Response {
    match accepted {
        [] => (StatusCode::NOT_FOUND, "not found\n").into_response(),
        [Credential::LocalToken] => {
            error_response(&Error::refused("This can only be done on the machine itself").hint("open p2p-node there"))
        }
        [Credential::GroupToken, Credential::LocalToken] => {
            error_response(&Error::refused("Settings can only be changed in a browser on the machine itself"))
        }
        _ if accepted.contains(&Credential::PhoneLogin) => error_response(&LoginScope::reading_refusal()),
        _ => error_response(&owner_only()),
    }
}

/// Serves a request if its secret grants access to the route, and aborts the response if the secret is revoked.
async fn serve_authorised(guard: Arc<DashboardGuard>, mut request: Request, next: Next) -> Response {
    // Subscribe before authenticating, so that a token replacement just after the check is not missed.
    let mut replaced = guard.replaced.subscribe();
    let front = PasswordFrontend::serving(request.uri().path());
    let is_person = front.is_none() && login::wants_page(request.headers());
    let is_below_login_path = request.extensions().get::<BelowLoginPath>().is_some();
    if is_person && !is_below_login_path && request.uri().path() == "/" {
        let (headers, connection) = (request.headers().clone(), request.extensions().clone());
        if let Some(moved) = guard.move_cookie(&headers, &connection).await {
            return moved;
        }
    }
    let Some(visitor) = guard.visitor(&request, front) else {
        return if is_person { login::logged_out() } else { unauthorised(front) };
    };
    let accepted = accepted_credentials(&request);
    if !accepted.contains(&visitor.credential) {
        return refusal(accepted);
    }
    request.extensions_mut().insert(visitor.clone());
    request.extensions_mut().insert(visitor.scope());
    if let Some(login) = visitor.login.clone() {
        request.extensions_mut().insert(login);
    }
    if OWNERS.contains(&visitor.credential) {
        request.extensions_mut().insert(OwnerRights);
    }
    // Each visit renews the cookie, so that a login in use does not expire.
    let renewal = match guard.cookie.secret(request.headers()) {
        Some(secret) if request.uri().path() == "/" && (is_below_login_path || visitor.login.is_some()) => {
            let path = if is_below_login_path { path_of(secret) } else { "/".to_owned() };
            Some(guard.set_cookie(secret, &path, request.headers(), request.extensions()))
        }
        _ => None,
    };
    // A lock-out replaces the token that requested it, so these requests must be allowed to finish. This is safe,
    // because a lock-out needs the recovery code and its response contains no secret.
    let outlasts_token = matches!(request.uri().path(), "/api/v1/network/rotate" | "/api/v1/remedy");
    let token_changes = (visitor.login.is_none() && !outlasts_token).then(|| replaced.clone());
    let revoked = async move {
        match (visitor.login.map(|login| login.id), visitor.owner_login, &guard.logins) {
            (Some(id), _, Some(logins)) => logins.ended(&id).await,
            _ if outlasts_token => std::future::pending().await,
            (_, Some(id), Some(logins)) => tokio::select! {
                () = logins.ended(&id) => {}
                _ = replaced.changed() => {}
            },
            _ => drop(replaced.changed().await),
        }
    };
    let answer = run_until(revoked, next.run(request).map(Ok)).await;
    // Check again for a replaced token. A response that became ready at the same moment may contain the new join code.
    if token_changes.is_some_and(|changes| changes.has_changed().unwrap_or(false)) {
        return unauthorised(front);
    }
    answer.map_or_else(|| unauthorised(front), |answer| (renewal, answer).into_response())
}

/// Runs a request until `revoked` resolves, and then cancels it or aborts its response body. Otherwise a stream of live
/// updates would continue for ever after its secret was revoked.
pub(super) async fn run_until(
    revoked: impl Future<Output = ()> + Send + 'static,
    answering: impl Future<Output = HttpResult>,
) -> Option<HttpResult> {
    let mut revoked = Box::pin(revoked);
    let response = tokio::select! {
        response = answering => response,
        () = &mut revoked => return None,
    };
    let until_revoked = |body: Body| {
        if body.size_hint().exact().is_some() {
            return body;
        }
        let mut pieces = body.into_data_stream().map_err(io::Error::other).take_until(revoked);
        Body::from_stream(stream::poll_fn(move |context| {
            let broken_off = |()| Err(io::Error::other("access was revoked"));
            pieces.poll_next_unpin(context).map(|piece| piece.or_else(|| pieces.take_result().map(broken_off)))
        }))
    };
    Some(response.map(|response| response.map(until_revoked)))
}

fn unauthorised(front: Option<PasswordFrontend>) -> Response {
    const BASIC: &str = "Basic realm=\"p2p-node\"";
    let (challenge, why) = match front {
        Some(PasswordFrontend::Drive) => (BASIC, "Any user name works. `p2p-node web --password` prints the password."),
        Some(PasswordFrontend::Restic) => {
            (BASIC, "Any user name works. `p2p-node web --password restic` prints the password.")
        }
        None => (
            "Bearer",
            "This browser is not logged in. To log in, run `p2p-node web` on this machine and open the link that \
             it prints. On a phone, scan the code from `p2p-node web --phone`.",
        ),
    };
    ([(header::WWW_AUTHENTICATE, challenge)], failure(StatusCode::UNAUTHORIZED, why)).into_response()
}

/// Strips a login's path, or the prefix from `/PREFIX/dav/…` and `/PREFIX/restic/…`. Neither matches a route. The
/// latter supports proxies that leave their prefix in the path.
pub(super) async fn strip_prefix(mut request: Request) -> Request {
    if strip_login_path(&mut request) {
        return request;
    }
    let (path, whole) = (request.uri().path(), request.uri().path_and_query().map_or("", |whole| whole.as_str()));
    let is_frontend = |rest: &str| matches!(rest.split('/').nth(1), Some("dav" | "remote.php" | "restic"));
    let front = path.match_indices('/').find(|(at, _)| is_frontend(&path[*at..]));
    if let Some(rest) = front.and_then(|(at, _)| whole[at..].parse().ok()) {
        let received = std::mem::replace(request.uri_mut(), rest);
        request.extensions_mut().insert(ReceivedUri(received));
    }
    request
}

fn is_forwarded_https(headers: &HeaderMap) -> bool {
    headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https")
}

pub(super) fn host(headers: &HeaderMap) -> &str {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

fn forbidden(why: &'static str) -> Response {
    failure(StatusCode::FORBIDDEN, why).into_response()
}

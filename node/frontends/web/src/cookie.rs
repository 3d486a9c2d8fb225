//! Reads and sets the cookie that keeps a browser logged in.
//!
//! Browsers send a cookie to every port of its host. The cookie is therefore limited to a path that is derived from its
//! secret, and that no other server can guess. The dashboard is served below that path, and the browser keeps the path
//! in local storage, which is separate for each port (`page/forward.js`).

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, header},
    response::AppendHeaders,
};
use p2p_node_daemon::identity::logins::LOGIN_SECONDS;

/// Browsers accept a cookie with this prefix only over TLS, so a page served over plain HTTP cannot overwrite it.
const SECURE_PREFIX: &str = "__Secure-";
/// The prefix of a cookie that was set over TLS for the path `/`, before release 0.6.
const HOST_PREFIX: &str = "__Host-";
const PATH_START: &str = "/b/";
/// The number of hex digits that follow `PATH_START`.
const PATH_DIGITS: usize = 32;

pub(crate) type SetCookies = AppendHeaders<Vec<(HeaderName, String)>>;

/// Marks a request that was sent below a login's path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BelowLoginPath;

/// How a response reaches the browser.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Plain,
    /// Over TLS as far as a proxy.
    Proxied,
    Tls,
}

/// Returns the path to which the cookie with this secret is limited.
pub(crate) fn path_of(secret: &str) -> String {
    let hash = blake3::Hash::from(blake3::derive_key("p2p-node 2027 login path", secret.as_bytes()));
    format!("{PATH_START}{}", &hash.to_hex()[..PATH_DIGITS])
}

/// Removes a login's path from the start of a request's path. The path grants nothing, so any will do.
pub(crate) fn strip_login_path(request: &mut Request) -> bool {
    let whole = request.uri().path_and_query().map_or("", |whole| whole.as_str());
    let Some((id, rest)) = whole.strip_prefix(PATH_START).and_then(|rest| rest.split_at_checked(PATH_DIGITS)) else {
        return false;
    };
    let is_login_path = id.bytes().all(|digit| digit.is_ascii_hexdigit()) && rest.starts_with('/');
    let Some(rest) = rest.parse().ok().filter(|_| is_login_path) else { return false };
    *request.uri_mut() = rest;
    request.extensions_mut().insert(BelowLoginPath);
    true
}

/// The cookie of the dashboard on one port.
pub(crate) struct LoginCookie {
    name: String,
}

impl LoginCookie {
    pub(crate) fn new(port: u16) -> Self {
        Self { name: format!("p2p-node-{port}") }
    }

    /// Returns the secret that a request's cookie holds. A browser that logged in before HTTPS was enabled has only the
    /// name without a prefix.
    pub(crate) fn secret<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        [SECURE_PREFIX, "", HOST_PREFIX].iter().find_map(|prefix| self.with_prefix(headers, prefix))
    }

    fn with_prefix<'a>(&self, headers: &'a HeaderMap, prefix: &str) -> Option<&'a str> {
        let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
        let mut cookies = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
        Some(cookies.find(|(name, _)| name.strip_prefix(prefix) == Some(&self.name))?.1)
    }

    /// Returns the headers that store `secret` for `path`, and delete the other cookies that the request has sent.
    pub(crate) fn set(&self, secret: &str, path: &str, transport: Transport, headers: &HeaderMap) -> SetCookies {
        let name = &self.name;
        let secure = if transport == Transport::Plain { "" } else { "; Secure" };
        let prefix = if transport == Transport::Tls { SECURE_PREFIX } else { "" };
        let lifetime = format!("Max-Age={LOGIN_SECONDS}");
        let mut cookies =
            vec![format!("{prefix}{name}={secret}; HttpOnly; SameSite=Strict; Path={path}; {lifetime}{secure}")];
        if self.with_prefix(headers, "").is_some() {
            cookies.extend((path != "/").then(|| format!("{name}=; Path=/; Max-Age=0")));
            // The browser would send this one unencrypted when an old bookmark is opened.
            cookies.extend((transport == Transport::Tls).then(|| format!("{name}=; Path={path}; Max-Age=0")));
        }
        if self.with_prefix(headers, HOST_PREFIX).is_some() {
            cookies.push(format!("{HOST_PREFIX}{name}=; Path=/; Max-Age=0; Secure"));
        }
        AppendHeaders(cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie)).collect())
    }
}

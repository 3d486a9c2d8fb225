//! Access control and security headers of the dashboard.
//!
//! Any page open in the user's browser can send requests to the loopback, and an attacker's domain can resolve to it
//! (DNS rebinding). So every request needs a Host of this machine, no foreign Origin, and the token.
//!
//! A Host is accepted if no remote attacker can serve a page under it: an IP address, `localhost` and, when listening
//! beyond the loopback, the machine's dotless name with or without `.local` (RFC 6762). Other names must be configured
//! with `--http-origin`: a third party controls their DNS, and the host name may come from an untrusted DHCP server.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    extract::{Query, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use p2p_node_local::{identity::web::DashboardAccess, settings::HttpOrigin};
use serde::Deserialize;

/// Content security policy: the page loads only its own files. Inline scripts are forbidden, so injected markup cannot
/// run.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; media-src 'self'; \
                      connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'self'";
/// How long a browser stays logged in.
const COOKIE_SECONDS: u32 = 180 * 24 * 3600;

/// Host names under which the dashboard may be reached, besides its IP addresses.
#[derive(Clone, Default, Debug)]
pub struct DashboardNames {
    /// This machine's names, without a domain.
    machine: Vec<String>,
    /// Origins from the settings.
    origins: Vec<HttpOrigin>,
}

impl DashboardNames {
    /// Takes the machine's host name and label as `names`. Only the part before the first dot is used.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>, origins: Vec<HttpOrigin>) -> Self {
        let first = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
        let fits =
            |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        Self { machine: names.into_iter().map(first).filter(fits).collect(), origins }
    }
}

/// Checks the token, Host and Origin of dashboard requests.
pub(super) struct DashboardGuard {
    /// Hash of the token. `blake3::Hash` compares in constant time.
    token: blake3::Hash,
    /// Hash of the password that opens only restic's repositories.
    restic_password: blake3::Hash,
    /// Cookie name. It includes the port, because browsers share cookies across ports.
    cookie: String,
    listen_ip: IpAddr,
    names: DashboardNames,
}

impl DashboardGuard {
    pub(super) fn new(web: &DashboardAccess, address: SocketAddr, names: DashboardNames) -> Self {
        Self {
            token: blake3::hash(web.token.as_bytes()),
            restic_password: blake3::hash(web.restic_password().as_bytes()),
            cookie: format!("p2p-node-{}", address.port()),
            listen_ip: address.ip(),
            names,
        }
    }

    fn is_token(&self, given: &str) -> bool {
        blake3::hash(given.as_bytes()) == self.token
    }

    /// Whether the request carries the token, as a bearer token or a cookie.
    fn is_authenticated(&self, headers: &HeaderMap) -> bool {
        let text = |value: &'_ HeaderValue| value.to_str().ok().map(str::to_owned);
        let bearer = headers.get(header::AUTHORIZATION).and_then(text);
        let bearer = bearer.as_deref().and_then(|value| value.strip_prefix("Bearer "));
        let cookies: Vec<String> = headers.get_all(header::COOKIE).iter().filter_map(text).collect();
        let own = |cookie: &str| {
            let (name, value) = cookie.trim().split_once('=')?;
            (name == self.cookie).then(|| value.to_owned())
        };
        let cookie = cookies.iter().flat_map(|line| line.split(';')).find_map(own);
        bearer.is_some_and(|token| self.is_token(token)) || cookie.is_some_and(|token| self.is_token(&token))
    }

    /// Whether a request for `path` carries a password that opens it, with any user name (RFC 7617). Browsers send such
    /// a password by themselves, so it opens neither the page nor the commands.
    fn has_password(&self, headers: &HeaderMap, path: &str) -> bool {
        let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let encoded = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let pair = encoded.and_then(|(_, encoded)| BASE64_STANDARD.decode(encoded.trim()).ok()).unwrap_or_default();
        let password = blake3::hash(pair.rsplit(|byte| *byte == b':').next().unwrap_or_default());
        takes_password(path)
            && (password == self.token || password == self.restic_password && path.starts_with("/restic/"))
    }

    /// Whether `host` is this machine's address or a name that cannot resolve elsewhere. A listener on all addresses
    /// accepts any IP address.
    fn is_own_host(&self, host: &str) -> bool {
        let Ok(host) = host.parse::<Authority>() else { return false };
        let name = host.host().to_ascii_lowercase();
        if name == "localhost" {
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
    fn is_configured_host(&self, host: &str) -> bool {
        self.names.origins.iter().any(|origin| origin.host().eq_ignore_ascii_case(host))
    }

    /// Whether `origin` is the dashboard's own. A proxy may forward the browser's Host or replace it with this
    /// machine's.
    fn is_own_origin(&self, origin: &[u8], host: &str) -> bool {
        self.names.origins.iter().any(|own| own.to_string().as_bytes() == origin)
            || self.is_own_host(host) && origin == format!("http://{host}").as_bytes()
    }

    /// Whether `host` is reached only over TLS, so that the cookie can be marked `Secure`.
    fn is_secure(&self, host: &str) -> bool {
        let mut named = self.names.origins.iter().filter(|origin| origin.host().eq_ignore_ascii_case(host)).peekable();
        named.peek().is_some() && named.all(HttpOrigin::is_secure) && !self.is_own_host(host)
    }
}

/// Rejects unauthorised requests and adds security headers to every response.
pub(super) async fn check(State(guard): State<Arc<DashboardGuard>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let host = host(headers);
    let own_origin = |origin: &HeaderValue| guard.is_own_origin(origin.as_bytes(), host);
    // Health is not secret, and probes may use any Host.
    let probe = request.uri().path().starts_with("/health/");
    let public = probe || request.uri().path() == "/login";
    let mut response = if !(probe || guard.is_own_host(host) || guard.is_configured_host(host)) {
        forbidden(
            "this is not an address of this node: open the one that `p2p-node web` prints, or start the daemon with \
             `--http-origin` and this one\n",
        )
    } else if !headers.get_all(header::ORIGIN).iter().all(own_origin) {
        forbidden("requests from other sites are not allowed\n")
    } else if request.method() == Method::OPTIONS && request.uri().path() == "/" {
        // Explorer asks this first, and without a password.
        p2p_node_dav::capabilities()
    } else if guard.has_password(headers, request.uri().path()) {
        next.run(request).await
    } else if takes_password(request.uri().path()) && !guard.is_authenticated(headers) {
        let why = "Any user name works. `p2p-node web --password` prints the password.\n";
        (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Basic realm=\"p2p-node\"")], why).into_response()
    } else if !public && !guard.is_authenticated(headers) {
        let why = "To log in, run `p2p-node web` on this machine and open the link that it prints.\n";
        (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], why).into_response()
    } else {
        next.run(request).await
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        // Without it nginx holds live updates back until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Returns whether `path` is served to programs that know only a user name and a password.
fn takes_password(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("dav" | "restic"))
}

fn host(headers: &HeaderMap) -> &str {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

fn forbidden(why: &'static str) -> Response {
    (StatusCode::FORBIDDEN, why).into_response()
}

#[derive(Deserialize)]
pub(super) struct LoginQuery {
    token: String,
}

/// Handles the login link: stores the token in a cookie and redirects, to keep it out of the address bar and history.
pub(super) async fn login(
    State(guard): State<Arc<DashboardGuard>>,
    Query(LoginQuery { token }): Query<LoginQuery>,
    headers: HeaderMap,
) -> Response {
    if !guard.is_token(&token) {
        return forbidden("this link belongs to another node or an older data directory: run `p2p-node web` again\n");
    }
    // A proxy that replaces the Host names the browser's scheme. A false claim only restricts the sender's own cookie.
    let forwarded = headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
    let secure = if forwarded || guard.is_secure(host(&headers)) { "; Secure" } else { "" };
    let cookie =
        format!("{}={token}; HttpOnly; SameSite=Strict; Path=/; Max-Age={COOKIE_SECONDS}{secure}", guard.cookie);
    (StatusCode::SEE_OTHER, [(header::SET_COOKIE, cookie.as_str()), (header::LOCATION, "/")]).into_response()
}

#[cfg(test)]
mod tests {
    use zeroize::Zeroizing;

    use super::*;

    fn guard(address: &str) -> DashboardGuard {
        let address = address.parse().expect("an address");
        let web = DashboardAccess {
            token: Zeroizing::new("secret".to_owned()),
            address: Some(address),
            served: true,
            origins: Vec::new(),
        };
        let origins = ["https://home.example.org", "http://nas.example.org:4280"];
        let origins = origins.map(|origin| origin.parse().expect("an origin")).to_vec();
        DashboardGuard::new(
            &web,
            address,
            DashboardNames::new(["Tower.evil.example", "nas", "anna's machine", ""], origins),
        )
    }

    #[test]
    fn non_loopback_listener_accepts_machine_names_but_no_domains() {
        for listens in ["0.0.0.0:4280", "192.0.2.1:4280", "[::]:4280"] {
            let guard = guard(listens);
            for host in ["nas:4280", "NAS", "nas.local:4280", "tower", "tower.local"] {
                assert!(guard.is_own_host(host), "{host} on {listens}");
            }
            for host in [
                "tower.evil.example",
                "nas.evil.example",
                "nas.local.evil.example",
                "evil",
                ".local",
                "local",
                "machine",
            ] {
                assert!(!guard.is_own_host(host), "{host} on {listens}");
            }
        }
        assert!(!guard("127.0.0.1:4280").is_own_host("nas:4280"));
    }

    #[test]
    fn configured_proxy_origin_is_accepted() {
        let guard = guard("127.0.0.1:4280");
        assert!(guard.is_configured_host("home.example.org") && guard.is_configured_host("NAS.example.org:4280"));
        assert!(!guard.is_configured_host("nas.example.org") && !guard.is_configured_host("example.org"));
        let own = |origin: &str, host: &str| guard.is_own_origin(origin.as_bytes(), host);
        // A proxy may forward the browser's Host or use the upstream address.
        assert!(
            own("https://home.example.org", "home.example.org") && own("https://home.example.org", "127.0.0.1:4280")
        );
        assert!(
            !own("http://home.example.org", "home.example.org") && !own("https://evil.example", "home.example.org")
        );
        assert!(own("http://127.0.0.1:4280", "127.0.0.1:4280") && !own("http://evil.example", "evil.example"));
        assert!(guard.is_secure("home.example.org") && !guard.is_secure("nas.example.org:4280"));
        assert!(!guard.is_secure("127.0.0.1:4280"));
    }

    #[test]
    fn foreign_hosts_are_rejected() {
        let own = |listens: &str, host: &str| guard(listens).is_own_host(host);
        for host in ["localhost", "LOCALHOST:4280", "127.0.0.1:4280", "localhost:8080"] {
            assert!(own("127.0.0.1:4280", host), "{host}");
        }
        for host in
            ["", "evil.example", "evil.example:4280", "192.0.2.1:4280", "127.0.0.1.evil.example", "a b", "localhost."]
        {
            assert!(!own("127.0.0.1:4280", host), "{host}");
        }
        assert!(own("0.0.0.0:4280", "192.0.2.1:4280") && !own("0.0.0.0:4280", "nas.example"));
        assert!(own("[::1]:4280", "[::1]:4280") && !own("[::1]:4280", "[::2]:4280"));
    }

    #[test]
    fn the_token_is_taken_from_a_header_or_the_cookie_of_this_port() {
        let guard = guard("127.0.0.1:4280");
        let knows = |name: HeaderName, value: &'static str| {
            guard.is_authenticated(&[(name, HeaderValue::from_static(value))].into_iter().collect())
        };
        assert!(knows(header::AUTHORIZATION, "Bearer secret"));
        assert!(knows(header::COOKIE, "a=b; p2p-node-4280=secret"));
        for (name, value) in [
            (header::AUTHORIZATION, "Bearer Secret"),
            (header::AUTHORIZATION, "secret"),
            (header::COOKIE, "p2p-node-4281=secret"),
            (header::COOKIE, "p2p-node-4280=; secret"),
            (header::REFERER, "secret"),
        ] {
            assert!(!knows(name, value), "{value}");
        }
    }
}

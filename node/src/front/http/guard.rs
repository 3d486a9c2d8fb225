//! Who is let in, and what browsers are told to refuse.
//!
//! Any page that its owner has open can send requests to the loopback, and a name of the attacker's can lead there (DNS
//! rebinding). So the Host is to be this machine's, an Origin the page's own, and the token is asked for every time.
//!
//! A Host is this machine's where nobody on the internet can make a browser load a page of theirs under it: an IP address,
//! `localhost`, and beyond the loopback a name without dots and the same name below `.local` (RFC 6762). A name with dots is
//! in somebody's DNS, and the host's name may be what a stranger's DHCP server said, so those are for the owner to name
//! (`--http-origin`).

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    extract::{Query, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use serde::Deserialize;

use crate::{identity::web::Web, settings::HttpOrigin};

/// What the page may load: its own files. No script stands in its HTML, so that nothing that is put there runs.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; media-src 'self'; \
                      connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'self'";
/// How long a browser stays logged in.
const COOKIE_SECONDS: u32 = 180 * 24 * 3600;

/// Under which names the dashboard is found, beside its addresses.
#[derive(Clone, Default, Debug)]
pub struct DashboardNames {
    /// This machine's, without a domain.
    machine: Vec<String>,
    /// Those that the settings name.
    origins: Vec<HttpOrigin>,
}

impl DashboardNames {
    /// `names` are what this machine is called by its system and its owner; of a name with dots the first part counts.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>, origins: Vec<HttpOrigin>) -> Self {
        let first = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
        let fits =
            |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        Self { machine: names.into_iter().map(first).filter(fits).collect(), origins }
    }
}

/// Knows the token, and what this listener is called.
pub(super) struct Guard {
    /// Compared in constant time, as hashes are.
    token: blake3::Hash,
    /// Cookies are not told apart by ports.
    cookie: String,
    listens: IpAddr,
    names: DashboardNames,
}

impl Guard {
    pub(super) fn new(web: &Web, address: SocketAddr, names: DashboardNames) -> Self {
        Self {
            token: blake3::hash(web.token.as_bytes()),
            cookie: format!("p2p-node-{}", address.port()),
            listens: address.ip(),
            names,
        }
    }

    fn is_token(&self, given: &str) -> bool {
        blake3::hash(given.as_bytes()) == self.token
    }

    /// Whether a request says the token, in its header or its cookie.
    fn knows(&self, headers: &HeaderMap) -> bool {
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

    /// Whether a Host is this machine's: its own address, or a name that leads nowhere else. A name of somebody's never is.
    /// Where it listens on all addresses, any address may be its own.
    fn is_own(&self, host: &str) -> bool {
        let Ok(host) = host.parse::<Authority>() else { return false };
        let name = host.host().to_ascii_lowercase();
        if name == "localhost" {
            return true;
        }
        let bare = name.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return self.listens.is_unspecified() || ip == self.listens;
        }
        let name = name.strip_suffix(".local").unwrap_or(&name);
        !self.listens.is_loopback() && self.names.machine.iter().any(|own| own == name)
    }

    /// Whether the settings name an origin with this Host.
    fn is_named(&self, host: &str) -> bool {
        self.names.origins.iter().any(|origin| origin.host().eq_ignore_ascii_case(host))
    }

    /// Whether a page of `origin` that asks at `host` is the dashboard. A proxy may send its own Host on, or this machine's.
    fn is_own_page(&self, origin: &[u8], host: &str) -> bool {
        self.names.origins.iter().any(|own| own.to_string().as_bytes() == origin)
            || self.is_own(host) && origin == format!("http://{host}").as_bytes()
    }

    /// Whether browsers reach `host` by TLS alone, so that they may send the cookie by nothing else.
    fn is_secure(&self, host: &str) -> bool {
        let mut named = self.names.origins.iter().filter(|origin| origin.host().eq_ignore_ascii_case(host)).peekable();
        named.peek().is_some() && named.all(HttpOrigin::is_secure) && !self.is_own(host)
    }
}

/// Refuses whoever may not, and tells browsers what they may do with the answer.
pub(super) async fn check(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let host = host(headers);
    let own_origin = |origin: &HeaderValue| guard.is_own_page(origin.as_bytes(), host);
    // Whether this node is well is no secret, and probes ask by any name.
    let probe = request.uri().path().starts_with("/health/");
    let free = probe || request.uri().path() == "/login";
    let mut response = if !(probe || guard.is_own(host) || guard.is_named(host)) {
        refused(
            "this is not an address of this node: open the one that `p2p-node web` prints, or start the daemon with \
             `--http-origin` and this one\n",
        )
    } else if !headers.get_all(header::ORIGIN).iter().all(own_origin) {
        refused("pages of others may not ask this node\n")
    } else if !free && !guard.knows(headers) {
        let why = "To come in, run `p2p-node web` on this machine, and open what it prints.\n";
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

fn host(headers: &HeaderMap) -> &str {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

fn refused(why: &'static str) -> Response {
    (StatusCode::FORBIDDEN, why).into_response()
}

#[derive(Deserialize)]
pub(super) struct Login {
    token: String,
}

/// Follows the link of `web`: the browser keeps the token, and no address bar or history shows it.
pub(super) async fn login(
    State(guard): State<Arc<Guard>>,
    Query(Login { token }): Query<Login>,
    headers: HeaderMap,
) -> Response {
    if !guard.is_token(&token) {
        return refused("this link is of another node, or of an older data directory: run `p2p-node web` again\n");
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

    fn guard(address: &str) -> Guard {
        let address = address.parse().expect("an address");
        let web = Web {
            token: Zeroizing::new("secret".to_owned()),
            address: Some(address),
            served: true,
            origins: Vec::new(),
        };
        let origins = ["https://home.example.org", "http://nas.example.org:4280"];
        let origins = origins.map(|origin| origin.parse().expect("an origin")).to_vec();
        Guard::new(&web, address, DashboardNames::new(["Tower.evil.example", "nas", "anna's machine", ""], origins))
    }

    #[test]
    fn beyond_the_loopback_it_answers_to_the_machines_names_but_to_no_domain() {
        for listens in ["0.0.0.0:4280", "192.0.2.1:4280", "[::]:4280"] {
            let guard = guard(listens);
            for host in ["nas:4280", "NAS", "nas.local:4280", "tower", "tower.local"] {
                assert!(guard.is_own(host), "{host} on {listens}");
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
                assert!(!guard.is_own(host), "{host} on {listens}");
            }
        }
        assert!(!guard("127.0.0.1:4280").is_own("nas:4280"));
    }

    #[test]
    fn a_proxy_is_known_by_the_origin_that_the_settings_name() {
        let guard = guard("127.0.0.1:4280");
        assert!(guard.is_named("home.example.org") && guard.is_named("NAS.example.org:4280"));
        assert!(!guard.is_named("nas.example.org") && !guard.is_named("example.org"));
        let own = |origin: &str, host: &str| guard.is_own_page(origin.as_bytes(), host);
        // With the Host that the browser sent, and with the one that a proxy asks for.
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
    fn a_host_is_this_machine_or_nobody() {
        let own = |listens: &str, host: &str| guard(listens).is_own(host);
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
            guard.knows(&[(name, HeaderValue::from_static(value))].into_iter().collect())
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

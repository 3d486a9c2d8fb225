//! The hosts, origins and tokens that the dashboard accepts.

use crate::guard::{DashboardGuard, DashboardNames};
use axum::http::{HeaderName, HeaderValue, header};
use p2p_node_daemon::identity::web::{DashboardAccess, ReplacedAccess};

fn guard(address: &str) -> DashboardGuard {
    let address = address.parse().expect("an address");
    let web = DashboardAccess {
        salt: None,
        lock_outs: None,
        token: "secret".to_owned().into(),
        address: Some(address),
        served: true,
        origins: Vec::new(),
    };
    let origins = ["https://home.example.org", "http://nas.example.org:4280"];
    let origins = origins.map(|origin| origin.parse().expect("an origin")).to_vec();
    DashboardGuard::new(
        web,
        ReplacedAccess::default(),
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
        for host in
            ["tower.evil.example", "nas.evil.example", "nas.local.evil.example", "evil", ".local", "local", "machine"]
        {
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
    let own = |origin: &str, host: &str| guard.is_own_origin(origin.as_bytes(), host, false);
    // A proxy may forward the browser's Host or use the upstream address.
    assert!(own("https://home.example.org", "home.example.org") && own("https://home.example.org", "127.0.0.1:4280"));
    assert!(!own("http://home.example.org", "home.example.org") && !own("https://evil.example", "home.example.org"));
    assert!(own("http://127.0.0.1:4280", "127.0.0.1:4280") && !own("http://evil.example", "evil.example"));
    for is_tls in [false, true] {
        assert_eq!(guard.is_own_origin(b"https://127.0.0.1:4280", "127.0.0.1:4280", is_tls), is_tls);
        assert_eq!(guard.is_own_origin(b"http://127.0.0.1:4280", "127.0.0.1:4280", is_tls), !is_tls);
    }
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
fn the_token_is_taken_from_the_authorization_header_only() {
    let guard = guard("127.0.0.1:4280");
    let knows = |name: HeaderName, value: &'static str| {
        guard.authenticate(&[(name, HeaderValue::from_static(value))].into_iter().collect(), None).is_some()
    };
    assert!(knows(header::AUTHORIZATION, "Bearer secret"));
    for (name, value) in [
        (header::AUTHORIZATION, "Bearer Secret"),
        (header::AUTHORIZATION, "secret"),
        (header::COOKIE, "p2p-node-4280=secret"),
        (header::REFERER, "secret"),
    ] {
        assert!(!knows(name, value), "{value}");
    }
}

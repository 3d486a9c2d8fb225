//! Parses the addresses of HTTP listeners and of peers.

use std::{
    net::{Ipv4Addr, SocketAddr},
    str::FromStr,
};

use libp2p::{Multiaddr, multiaddr::Protocol};

/// The address of an optional HTTP listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum ListenSetting {
    /// The listener is disabled.
    #[display("off")]
    Off,
    /// The address to bind; port 0 picks a free port.
    At(SocketAddr),
}

impl FromStr for ListenSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "off" => Ok(Self::Off),
            address => socket_address(address).map(Self::At).ok_or_else(|| {
                format!("\"{}\" is neither an address such as 127.0.0.1:4280 nor off", address.escape_debug())
            }),
        }
    }
}

/// Parses an IP address or `localhost` with a port, or `:PORT` for all addresses.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let ip = match host {
        "" => Ipv4Addr::UNSPECIFIED,
        _ if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST,
        _ => return text.parse().ok(),
    };
    Some((ip, port.parse().ok()?).into())
}

/// Parses an address to listen on, which must be an IP address with TCP or QUIC.
pub(super) fn listen_address(text: &str) -> Result<Multiaddr, String> {
    let address = multiaddr(text)?;
    match Vec::from_iter(&address).as_slice() {
        [Protocol::Ip4(_) | Protocol::Ip6(_), transport @ ..] if is_transport(transport) => Ok(address.clone()),
        _ => Err(format!(
            "a node cannot listen on \"{address}\"; use an address such as /ip4/0.0.0.0/tcp/4242 or \
             /ip6/::/udp/4242/quic-v1"
        )),
    }
}

/// Parses the address of a peer, which must be an IP address or DNS name with TCP or QUIC, optionally followed by a
/// peer id.
///
/// # Errors
/// A user-facing message.
pub fn peer_address(text: &str) -> Result<Multiaddr, String> {
    use Protocol::{Dns, Dns4, Dns6, Ip4, Ip6, P2p};
    let address = multiaddr(text)?;
    let mut parts = Vec::from_iter(&address);
    parts.pop_if(|last| matches!(last, P2p(_)));
    match parts.as_slice() {
        [Ip4(_) | Ip6(_) | Dns(_) | Dns4(_) | Dns6(_), transport @ ..] if is_transport(transport) => {
            Ok(address.clone())
        }
        _ => Err(format!(
            "no peer can be reached at \"{address}\"; use an address such as /ip4/192.0.2.1/tcp/4242 or \
             /dns/example.org/udp/4242/quic-v1, with or without /p2p/PEER at the end"
        )),
    }
}

fn is_transport(parts: &[Protocol<'_>]) -> bool {
    matches!(parts, [Protocol::Tcp(_)] | [Protocol::Udp(_), Protocol::QuicV1])
}

/// Parses a multiaddr, or `HOST:PORT` for TCP, with a user-facing error.
pub fn multiaddr(text: &str) -> Result<Multiaddr, String> {
    /// The maximum length of an address, enough for a relayed address with two host names. The limit is needed because
    /// decoding a peer id takes quadratic time.
    const MAX_BYTES: usize = 1024;
    if text.len() > MAX_BYTES {
        return Err(format!("the address is too long: it has {} bytes, but the limit is {MAX_BYTES}", text.len()));
    }
    let text = text.trim();
    if !text.is_empty() && !text.starts_with('/') {
        return host_and_port(text).ok_or_else(|| {
            "this is neither HOST:PORT nor a multiaddr; examples: nas.example.org:4242, /ip4/192.0.2.1/tcp/4242"
                .to_owned()
        });
    }
    match text.parse::<Multiaddr>() {
        Ok(address) if !address.is_empty() => Ok(address),
        Ok(_) => Err("the address is empty; example: /ip4/192.0.2.1/tcp/4242".to_owned()),
        Err(error) => Err(format!("this is not a multiaddr ({error}); example: /ip4/192.0.2.1/tcp/4242")),
    }
}

fn host_and_port(text: &str) -> Option<Multiaddr> {
    if let Some(address) = socket_address(text) {
        return Some(Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port())));
    }
    let (host, port) = text.rsplit_once(':')?;
    let is_name = host.bytes().any(|byte| byte.is_ascii_alphabetic())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let port = port.parse().ok()?;
    is_name.then(|| Multiaddr::from(Protocol::Dns(host.into())).with(Protocol::Tcp(port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_type_them() {
        for (text, expected) in [
            ("nas.fritz.box:4242", "/dns/nas.fritz.box/tcp/4242"),
            (" 192.0.2.1:7 ", "/ip4/192.0.2.1/tcp/7"),
            ("[::1]:7", "/ip6/::1/tcp/7"),
            ("localhost:7", "/ip4/127.0.0.1/tcp/7"),
            (":7", "/ip4/0.0.0.0/tcp/7"),
        ] {
            assert_eq!(multiaddr(text).map(|address| address.to_string()).as_deref(), Ok(expected));
        }
        for text in ["", "nas", "192.0.2.1", "nas:", "nas:70000", "300.0.0.1:7", "http://nas:4242"] {
            assert!(multiaddr(text).is_err(), "{text}");
        }
        assert_eq!(":4280".parse(), Ok(ListenSetting::At(([0, 0, 0, 0], 4280).into())));
    }

    #[test]
    fn only_tcp_and_quic_addresses_are_accepted() {
        for (address, listens, dials) in [
            ("/ip4/127.0.0.1/tcp/0", true, true),
            ("/ip6/::1/udp/4242/quic-v1", true, true),
            ("/dns/example.org/tcp/4242", false, true),
            ("/ip4/127.0.0.1/tcp/1/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA", false, true),
            ("/ip4/127.0.0.1", false, false),
            ("/ip4/127.0.0.1/udp/5", false, false),
            ("/memory/1", false, false),
        ] {
            assert_eq!(listen_address(address).is_ok(), listens, "{address}");
            assert_eq!(peer_address(address).is_ok(), dials, "{address}");
        }
    }
}

//! Parses the web origins at which the dashboard is reached and that the user must configure, such as a proxy's URL or
//! a DNS name.

use std::str::FromStr;

/// A web origin (RFC 6454), such as `https://nas.example.org`. A default port is omitted.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}://{host}", if *secure { "https" } else { "http" })]
pub struct HttpOrigin {
    secure: bool,
    host: String,
}

impl HttpOrigin {
    /// Whether the scheme is `https`.
    pub fn is_secure(&self) -> bool {
        self.secure
    }

    /// Parses the address at which a machine is reached from the internet. The `https://` prefix is optional.
    ///
    /// # Errors
    /// Returns a user-facing message if `text` is not a valid HTTPS origin.
    pub fn parse_outside(text: &str) -> Result<Self, String> {
        let origin: Self =
            if text.contains("://") { text.parse() } else { format!("https://{}", text.trim()).parse() }?;
        if origin.secure { Ok(origin) } else { Err(format!("{origin} is not encrypted: use https://")) }
    }

    /// The host without a port or brackets.
    pub(crate) fn name(&self) -> &str {
        let end = if self.host.starts_with('[') { ']' } else { ':' };
        self.host.trim_start_matches('[').split(end).next().unwrap_or_default()
    }

    /// The `Host` header of requests to this origin.
    pub fn host(&self) -> &str {
        &self.host
    }
}

impl FromStr for HttpOrigin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("\"{}\" is not an address such as https://nas.example.org", text.escape_debug());
        let lower = text.trim().to_ascii_lowercase();
        let (scheme, rest) = lower.split_once("://").ok_or_else(wrong)?;
        let (secure, default_port) = match scheme {
            "https" => (true, ":443"),
            "http" => (false, ":80"),
            _ => return Err(wrong()),
        };
        let host = rest.strip_suffix('/').unwrap_or(rest);
        let host = host.strip_suffix(default_port).unwrap_or(host);
        let (name, port) = match host.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
            _ => (host, None),
        };
        // An IPv6 address is enclosed in brackets.
        let bracketed = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let good = bracketed.map_or_else(
            || !name.is_empty() && name.chars().all(is_name),
            |address| address.parse::<std::net::Ipv6Addr>().is_ok(),
        );
        if good && port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0)) {
            Ok(Self { secure, host: host.to_owned() })
        } else {
            Err(wrong())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_normalised_as_in_browsers() {
        for (text, origin) in [
            ("https://nas.example.org", "https://nas.example.org"),
            ("HTTPS://NAS.example.org:443/", "https://nas.example.org"),
            ("http://nas:80", "http://nas"),
            ("http://nas:4280", "http://nas:4280"),
            ("http://[fd00::1]:4280", "http://[fd00::1]:4280"),
            ("https://[fd00::1]", "https://[fd00::1]"),
        ] {
            assert_eq!(text.parse::<HttpOrigin>().map(|origin| origin.to_string()), Ok(origin.to_owned()));
        }
        for text in [
            "",
            "nas",
            "nas:4280",
            "ftp://nas",
            "https://",
            "https://nas/path",
            "https://a@nas",
            "https://nas:x",
            "https://[nas]",
            "https://a b",
        ] {
            assert!(text.parse::<HttpOrigin>().is_err_and(|why| why.contains("https://nas.example.org")), "{text}");
        }
    }
}

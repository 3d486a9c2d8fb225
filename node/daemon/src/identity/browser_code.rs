//! Issues and checks the single-use codes that log the owner's browser in.
//!
//! Every user of a machine can read the command line of a browser, so `open` must not pass it the token. A code is a
//! timestamp with a MAC keyed by the token. Any holder of the token can create one, and nothing is written to the disk.

use std::{
    sync::Mutex,
    time::{Duration, UNIX_EPOCH},
};

use p2p_node_util::lock;

/// How long a code is valid, which is the time that the browser has to start.
const LIFETIME: Duration = Duration::from_secs(300);

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn mac(token: &str, micros: u64) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key("p2p-node 2027 browser code", token.as_bytes()), &micros.to_be_bytes())
}

fn code_at(token: &str, time: Duration) -> String {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    format!("{micros}-{}", mac(token, micros))
}

/// Replaces the token in a link to `/login` with a new code.
pub fn single_use_link(link: &str) -> String {
    match link.split_once("?token=") {
        Some((page, token)) => format!("{page}?once={}", code_at(token, now())),
        None => link.to_owned(),
    }
}

/// Checks login codes, and accepts each one only once.
#[derive(Debug)]
pub struct BrowserCodes {
    /// The timestamp of the last accepted code, or the server's start. Only later codes are valid.
    spent_until: Mutex<Duration>,
}

impl BrowserCodes {
    /// Creates the checker for a server that has been running for `uptime`. Codes issued before the server started are
    /// refused, because an earlier process may have accepted them.
    pub fn new(uptime: Duration) -> Self {
        Self { spent_until: Mutex::new(now().saturating_sub(uptime)) }
    }

    /// Returns whether `code` is valid. If so, it is marked as used.
    pub fn redeem(&self, token: &str, code: &str) -> bool {
        self.redeem_at(token, code, now())
    }

    fn redeem_at(&self, token: &str, code: &str, now: Duration) -> bool {
        let Some((micros, sent_mac)) = code.split_once('-') else { return false };
        let Ok(micros) = micros.parse() else { return false };
        let issued = Duration::from_micros(micros);
        // Hashes compare in constant time.
        let is_authentic = sent_mac.parse().ok() == Some(mac(token, micros));
        let is_recent = now.checked_sub(issued).is_some_and(|age| age < LIFETIME);
        let mut spent_until = lock(&self.spent_until);
        // Ignore `spent_until` if it is in the future. After the clock has been set back, it would block all new codes.
        let is_spent = issued <= *spent_until && *spent_until <= now;
        if !is_authentic || !is_recent || is_spent {
            return false;
        }
        *spent_until = issued;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_works_once_while_it_is_recent() {
        let seconds = Duration::from_secs;
        let codes = BrowserCodes { spent_until: Mutex::new(seconds(1000)) };
        for (case, token, issued, used, is_accepted) in [
            ("issued before the start", "token", 999, 1001, false),
            ("another token", "other", 1001, 1002, false),
            ("new", "token", 1001, 1002, true),
            ("used again", "token", 1001, 1003, false),
            ("expired", "token", 1002, 1302, false),
            ("from the future", "token", 2000, 1500, false),
            ("after the clock was set back", "token", 500, 501, true),
            ("used again after that", "token", 500, 502, false),
        ] {
            assert_eq!(
                codes.redeem_at("token", &code_at(token, seconds(issued)), seconds(used)),
                is_accepted,
                "{case}"
            );
        }
    }
}

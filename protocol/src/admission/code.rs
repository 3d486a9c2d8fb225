//! Join codes, which encode a private network's secret, name and member addresses as one word that can be pasted or
//! dictated (`SPEC.md`, "Join codes").
//!
//! The encoding is Bech32m (BIP 350): 32 distinct, case-insensitive characters, and a checksum that detects any four
//! errors. When parsing, the look-alike `o` is read as `0`, and `i` and `1` are read as `l`.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bech32::{Bech32m, Hrp, primitives::decode::CheckedHrpstring};
use zeroize::Zeroizing;

use super::{BASE32, FriendCode, FriendshipSecret, ID_CHARS, Membership, PRIVATE_PREFIX, SECRET_BYTES, Secret};

/// The longest code, in characters.
pub const MAX_CODE_CHARS: usize = 79;
/// The longest name of a private network, in bytes.
pub const MAX_NAME_BYTES: usize = 16;
/// The prefix of every join code, which precedes the Bech32 separator `1`.
pub(super) const PREFIX: &str = "p2p";
/// Format version of a code with the network's first secret.
const VERSION: u8 = 1;
/// Format version of a code with a rotated secret, which must also carry the network id.
const VERSION_ROTATED: u8 = 2;
/// Maximum payload of a code in bytes. Of the 79 characters, the prefix takes 3, the separator 1 and the checksum 6,
/// which leaves 69 characters of 5 bits each.
const MAX_BYTES: usize = (MAX_CODE_CHARS - PREFIX.len() - 1 - 6) * 5 / 8;

/// Maximum length of a code of any kind that is put together from several words, with any dashes.
const MAX_JOINED_CHARS: usize = 400;

const IPV6: u8 = 1;
const TCP: u8 = 2;
const QUIC: u8 = 4;

/// An address at which a member accepts connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JoinEndpoint {
    /// The IP address.
    pub ip: IpAddr,
    /// The port, for both TCP and UDP.
    pub port: u16,
    /// Whether the member accepts TCP connections.
    pub tcp: bool,
    /// Whether the member accepts QUIC connections.
    pub quic: bool,
}

/// Everything a machine needs to join a private network. `Debug` hides the secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinCode {
    secret: Secret,
    /// The network id, if it cannot be derived from the secret.
    id: Option<String>,
    name: String,
    endpoints: Vec<JoinEndpoint>,
}

/// Why a code cannot be parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidCode {
    /// The text lacks the expected prefix.
    #[error("the code must begin with {0}1")]
    WrongPrefix(&'static str),
    /// A character is wrong, missing or extra.
    #[error("the code is damaged: a character is wrong, missing or extra")]
    Damaged,
    /// A newer version of the program created the code.
    #[error("the code needs a newer version of this program")]
    NewerVersion,
    /// A friend's or a relay's code was given as a join code.
    #[error("this code is for a backup at a friend's, and joins no network")]
    OfFriendship,
}

/// Returns whether `name` is a valid network name: one or more letters, digits, dots, dashes or underscores.
pub fn is_network_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// Encodes at most 600 bytes as a code that begins with `prefix`.
pub(super) fn encode(prefix: &str, bytes: &[u8]) -> Zeroizing<String> {
    // Encoding fails only if the code would exceed 1,023 characters.
    Zeroizing::new(bech32::encode::<Bech32m>(Hrp::parse_unchecked(prefix), bytes).unwrap_or_default())
}

/// Finds and decodes a code in `text`. The code may be quoted, part of a sentence or command, or split over lines.
/// Look-alike characters are corrected only after `prefix`.
pub(super) fn decode(prefix: &'static str, text: &str) -> Result<Zeroizing<Vec<u8>>, InvalidCode> {
    let mut outcome = decode_exact(prefix, text);
    let is_delimiter = |c: char| {
        c.is_whitespace() || "\u{feff}\"'`*_<>()[]{}=,;\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}«»‹›‚「」".contains(c)
    };
    let words: Vec<&str> = text.split(is_delimiter).filter(|word| !word.is_empty()).collect();
    for at in 0..words.len() {
        let mut joined = Zeroizing::new(String::with_capacity(MAX_JOINED_CHARS));
        for word in &words[at..] {
            let word = word.trim_end_matches(['.', ':', '!', '?']);
            if outcome.is_ok() || joined.len() + word.len() > MAX_JOINED_CHARS {
                break;
            }
            joined.push_str(word);
            match decode_exact(prefix, &joined) {
                Err(InvalidCode::WrongPrefix(_)) => break,
                found => outcome = found,
            }
        }
    }
    outcome
}

fn decode_exact(prefix: &'static str, text: &str) -> Result<Zeroizing<Vec<u8>>, InvalidCode> {
    let cleaned = text.chars().filter(|c| !c.is_whitespace() && !matches!(c, '-' | '\u{ad}' | '\u{200b}' | '\u{feff}'));
    let cleaned: Zeroizing<String> = Zeroizing::new(cleaned.map(|c| c.to_ascii_lowercase()).collect());
    let digits = cleaned.strip_prefix(prefix).and_then(|rest| rest.strip_prefix(['1', 'l', 'i']));
    let digits = digits.ok_or(InvalidCode::WrongPrefix(prefix))?.chars().map(|c| match c {
        '1' | 'i' => 'l',
        'o' => '0',
        other => other,
    });
    let canonical: Zeroizing<String> = Zeroizing::new(prefix.chars().chain(['1']).chain(digits).collect());
    let checked = CheckedHrpstring::new::<Bech32m>(&canonical).map_err(|_| InvalidCode::Damaged)?;
    Ok(Zeroizing::new(checked.byte_iter().collect()))
}

impl JoinCode {
    /// Creates a code with as many of `endpoints` as fit, in order.
    ///
    /// Returns `None` if `name` is not a [valid name](is_network_name) or exceeds [`MAX_NAME_BYTES`].
    pub fn new(secret: Secret, name: &str, endpoints: &[JoinEndpoint]) -> Option<Self> {
        Self::from_parts(secret, None, name, endpoints)
    }

    /// Like `new`, with the current secret of `membership`. Also returns `None` for an open network.
    pub fn from_membership(membership: &Membership, name: &str, endpoints: &[JoinEndpoint]) -> Option<Self> {
        let secret = membership.secret()?;
        let id = (Membership::private(secret).id() != membership.id()).then(|| membership.id().to_owned());
        Self::from_parts(secret.clone(), id, name, endpoints)
    }

    fn from_parts(secret: Secret, id: Option<String>, name: &str, endpoints: &[JoinEndpoint]) -> Option<Self> {
        if !is_network_name(name) || name.len() > MAX_NAME_BYTES {
            return None;
        }
        let mut code = Self { secret, id, name: name.to_owned(), endpoints: Vec::new() };
        let mut space = MAX_BYTES - code.to_bytes().len();
        for endpoint in endpoints.iter().filter(|endpoint| endpoint.tcp || endpoint.quic) {
            let length = endpoint.to_bytes().len();
            if length <= space {
                space -= length;
                code.endpoints.push(*endpoint);
            }
        }
        Some(code)
    }

    /// The network's secret.
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Returns the membership that this code grants.
    pub fn membership(&self) -> Membership {
        match &self.id {
            None => Membership::private(&self.secret),
            Some(id) => Membership::with_secret(id.clone(), &self.secret),
        }
    }

    /// Returns the network's display name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the addresses of members to dial when joining. The list may be empty.
    pub fn endpoints(&self) -> &[JoinEndpoint] {
        &self.endpoints
    }

    /// Encodes the code in its canonical, lower-case form.
    pub fn to_text(&self) -> Zeroizing<String> {
        encode(PREFIX, &self.to_bytes())
    }

    /// Parses a code, ignoring case, spaces, dashes and line breaks.
    ///
    /// # Errors
    /// [`InvalidCode`], whose message is meant for the user.
    pub fn parse(text: &str) -> Result<Self, InvalidCode> {
        match decode(PREFIX, text) {
            Err(_) if FriendCode::parse(text).is_ok() || FriendshipSecret::parse(text).is_ok() => {
                Err(InvalidCode::OfFriendship)
            }
            bytes => Self::from_bytes(&bytes?),
        }
    }

    fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        // The capacity is reserved up front, because reallocation would leave copies of the secret.
        let mut bytes = Zeroizing::new(Vec::with_capacity(2 * MAX_BYTES));
        bytes.push(if self.id.is_some() { VERSION_ROTATED } else { VERSION });
        bytes.extend_from_slice(self.secret.bytes());
        bytes.extend(self.id.iter().flat_map(|id| pack_id(id).to_be_bytes()));
        // The name has at most 16 bytes.
        bytes.push(self.name.len() as u8);
        bytes.extend_from_slice(self.name.as_bytes());
        self.endpoints.iter().for_each(|endpoint| bytes.extend(endpoint.to_bytes()));
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidCode> {
        let (version, rest) = bytes.split_first().ok_or(InvalidCode::Damaged)?;
        if *version > VERSION_ROTATED {
            return Err(InvalidCode::NewerVersion);
        }
        let (secret, mut rest) = rest.split_first_chunk::<SECRET_BYTES>().ok_or(InvalidCode::Damaged)?;
        let mut id = None;
        if *version == VERSION_ROTATED {
            let bytes = crate::take_array(&mut rest).ok_or(InvalidCode::Damaged)?;
            id = Some(unpack_id(u64::from_be_bytes(bytes)).ok_or(InvalidCode::Damaged)?);
        }
        let (length, rest) = rest.split_first().ok_or(InvalidCode::Damaged)?;
        let (name, mut rest) = rest.split_at_checked(usize::from(*length)).ok_or(InvalidCode::Damaged)?;
        let name = std::str::from_utf8(name).map_err(|_| InvalidCode::Damaged)?;
        let mut endpoints = Vec::new();
        while !rest.is_empty() {
            let (endpoint, after) = JoinEndpoint::read(rest).ok_or(InvalidCode::Damaged)?;
            endpoints.push(endpoint);
            rest = after;
        }
        let code = Self::from_parts(Secret::new(*secret), id, name, &endpoints).ok_or(InvalidCode::Damaged)?;
        // Only the canonical encoding is valid, so endpoints that `new` would drop are an error.
        if *version >= VERSION && code.endpoints == endpoints { Ok(code) } else { Err(InvalidCode::Damaged) }
    }
}

/// Packs the digits of a private network's id, five bits each.
fn pack_id(id: &str) -> u64 {
    let digits = id.bytes().filter_map(|digit| BASE32.iter().position(|known| *known == digit));
    digits.fold(0, |packed, digit| packed << 5 | digit as u64)
}

fn unpack_id(packed: u64) -> Option<String> {
    let digit = |index: usize| char::from(BASE32[(packed >> (5 * index)) as usize % 32]);
    let id = std::iter::once(PRIVATE_PREFIX).chain((0..ID_CHARS).rev().map(digit)).collect();
    (packed >> (5 * ID_CHARS) == 0).then_some(id)
}

impl JoinEndpoint {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        let kind = flag(self.ip.is_ipv6(), IPV6) | flag(self.tcp, TCP) | flag(self.quic, QUIC);
        let mut bytes = vec![kind];
        match self.ip {
            IpAddr::V4(ip) => bytes.extend(ip.octets()),
            IpAddr::V6(ip) => bytes.extend(ip.octets()),
        }
        bytes.extend(self.port.to_be_bytes());
        bytes
    }

    pub(super) fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (kind, rest) = bytes.split_first()?;
        if kind & !(IPV6 | TCP | QUIC) != 0 {
            return None;
        }
        let (ip, rest): (IpAddr, _) = if kind & IPV6 == 0 {
            let (ip, rest) = rest.split_first_chunk::<4>()?;
            (Ipv4Addr::from(*ip).into(), rest)
        } else {
            let (ip, rest) = rest.split_first_chunk::<16>()?;
            (Ipv6Addr::from(*ip).into(), rest)
        };
        let (port, rest) = rest.split_first_chunk::<2>()?;
        let port = u16::from_be_bytes(*port);
        Some((Self { ip, port, tcp: kind & TCP != 0, quic: kind & QUIC != 0 }, rest))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, option, prelude::*};

    use super::{super::RecoveryCode, *};

    fn endpoint(ip: &str) -> JoinEndpoint {
        JoinEndpoint { ip: ip.parse().expect("an address"), port: 4242, tcp: true, quic: true }
    }

    fn code() -> JoinCode {
        let endpoints = ["192.168.1.20", "198.51.100.7"].map(endpoint);
        JoinCode::new(Secret::new(*b"0123456789abcdef"), "home", &endpoints).expect("a good name")
    }

    #[test]
    fn code_is_found_in_surrounding_text() {
        let (text, known) = (code().to_text(), code());
        let (first, second) = text.split_at(30);
        for copied in [
            format!("\u{feff}{}\r\n", *text),
            format!("\"{}\"", *text),
            format!("\u{201c}{}\u{201d}.", *text),
            format!("the code is **{}**.", *text),
            format!("_{}_", *text),
            format!("«\u{a0}{}\u{a0}»", *text),
            format!("> {first}\n> {second}\n"),
            format!("p2p-node daemon --join {} --label nas", *text),
            format!("P2P_NODE_JOIN={}", *text),
            format!("Join with this: {}.", text.to_uppercase()),
        ] {
            assert_eq!(JoinCode::parse(&copied), Ok(known.clone()), "{copied}");
        }
        let damaged = format!("the code is {}q", &text[..text.len() - 2]);
        assert_eq!(JoinCode::parse(&damaged), Err(InvalidCode::Damaged));
        assert_eq!(JoinCode::parse("p2p-node network code"), Err(InvalidCode::WrongPrefix("p2p")));
    }

    #[test]
    fn code_matches_the_spec_vector() {
        // Test vector from SPEC.md.
        let text = "p2p1qycrzv3nxs6nvdec89skycmyv4nqg6r0d4jsds9gqy2ppysxccekgpcsjgwjatlw";
        assert_eq!(code().to_text().as_str(), text);
    }

    #[test]
    fn code_after_rotation_contains_the_network_id() {
        let recovery = RecoveryCode::new([5; 16]);
        let first = Membership::private(&recovery.first_secret());
        let second = first.rotated(&recovery, [1; 16], [], &BTreeSet::new()).expect("the right code");
        let code = JoinCode::from_membership(&second, "home", &[endpoint("192.168.1.20")]).expect("a good name");
        let text = code.to_text();
        // Test vector from SPEC.md.
        assert_eq!(text.as_str(), "p2p1qgqszqgpqyqszqgpqyqszqgpqyqszxrmunhsfalaq35x7mt9qmq2sqg5zzfqw9jwnh");
        let read = JoinCode::parse(&text).expect("it was just written");
        assert_eq!((read.membership().id(), read.endpoints().len()), (first.id(), 1));
        assert!(read == code && read.membership().lacks_rotations() && !first.lacks_rotations());
        assert_eq!(JoinCode::from_membership(&first, "home", &[]), JoinCode::new(recovery.first_secret(), "home", &[]));
        assert_eq!(JoinCode::from_membership(&Membership::open("lab"), "lab", &[]), None);
        assert_eq!(unpack_id(1 << 60), None);
    }

    #[test]
    fn parsing_tolerates_case_spacing_and_look_alikes() {
        let text = code().to_text();
        let (one, two) = text.split_at(30);
        for passed in [
            text.to_uppercase(),
            format!("  {one}\n{two} "),
            format!("{one}-{two}"),
            // Look-alike characters replace `l` and `0`.
            format!("p2pl{}", text[4..].replace('l', "1")),
            format!("P2P1{}", text[4..].replace('0', "O").replace('l', "I")),
        ] {
            assert_eq!(JoinCode::parse(&passed), Ok(code()), "{passed}");
        }
    }

    #[test]
    fn invalid_codes_report_the_reason() {
        let text = code().to_text();
        assert_eq!(JoinCode::parse(""), Err(InvalidCode::WrongPrefix(PREFIX)));
        assert_eq!(JoinCode::parse("home"), Err(InvalidCode::WrongPrefix(PREFIX)));
        assert_eq!(JoinCode::parse(&text[..text.len() - 1]), Err(InvalidCode::Damaged));
        assert_eq!(JoinCode::parse(&format!("{}q", *text)), Err(InvalidCode::Damaged));
        let later = bech32::encode::<Bech32m>(Hrp::parse_unchecked(PREFIX), &[3, 1, 2, 3]).expect("short");
        assert_eq!(JoinCode::parse(&later), Err(InvalidCode::NewerVersion));
        assert_eq!(JoinCode::new(Secret::new([0; 16]), "a name", &[]), None);
        assert_eq!(JoinCode::new(Secret::new([0; 16]), "seventeen-letters", &[]), None);
    }

    fn endpoints() -> impl Strategy<Value = Vec<JoinEndpoint>> {
        let one = (any::<IpAddr>(), any::<u16>(), option::of(any::<bool>())).prop_map(|(ip, port, one)| JoinEndpoint {
            ip,
            port,
            tcp: one != Some(true),
            quic: one != Some(false),
        });
        vec(one, 0..6)
    }

    proptest! {
        #[test]
        fn codes_are_short_and_round_trip(
            secret: [u8; 16],
            name in "[a-zA-Z0-9._-]{1,16}",
            endpoints in endpoints(),
        ) {
            let code = JoinCode::new(Secret::new(secret), &name, &endpoints).expect("a good name");
            let text = code.to_text();
            prop_assert!(text.len() <= MAX_CODE_CHARS, "{} characters", text.len());
            prop_assert!(endpoints.is_empty() || endpoints[0].ip.is_ipv6() || !code.endpoints().is_empty());
            prop_assert_eq!(JoinCode::parse(&text), Ok(code));
        }

        #[test]
        fn up_to_four_wrong_characters_are_found(places in vec((4_usize..70, 0_usize..32), 1..=4)) {
            let text = code().to_text();
            let mut wrong = text.as_bytes().to_vec();
            for (at, digit) in places {
                let at = at.min(wrong.len() - 1);
                wrong[at] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l"[digit];
            }
            let wrong = String::from_utf8(wrong).expect("ASCII");
            let read = JoinCode::parse(&wrong);
            prop_assert!(wrong == *text || read == Err(InvalidCode::Damaged), "{read:?}");
        }
    }
}

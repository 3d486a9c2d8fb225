//! Describes where a machine is: at which *site*, a place that can be lost as a whole, and on which computer.
//!
//! [`ReplicaSet`](crate::placement::ReplicaSet) spreads each chunk over two sites, and [`evidence`] decides from the
//! machines' reports whether that has happened.

pub mod evidence;

use std::{fmt, num::NonZeroU64, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::label::{Label, MAX_LABEL_BYTES};

const HOME: &str = "home";

/// The name of a site, in lower case. The default is `home`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Site(String);

impl Site {
    /// Returns the id by which handshakes name the site.
    pub fn id(&self) -> SiteId {
        if self.0 == HOME { SiteId::HOME } else { SiteId(short_hash(&[self.0.as_bytes()])) }
    }
}

impl Default for Site {
    fn default() -> Self {
        Self(HOME.to_owned())
    }
}

impl FromStr for Site {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The round trip also folds letters with several lower-case forms, such as ß and the final sigma.
        let name = text.trim().to_lowercase().to_uppercase().to_lowercase();
        if !name.is_empty() && Label::new(&name).as_str() == name {
            return Ok(Self(name));
        }
        Err(format!(
            "\"{}\" cannot be a site; use 1 to {MAX_LABEL_BYTES} bytes of text, without control characters",
            text.escape_debug()
        ))
    }
}

impl TryFrom<String> for Site {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// A hash of a site's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SiteId(NonZeroU64);

impl SiteId {
    /// The site of a machine without a label.
    pub const HOME: Self = Self(NonZeroU64::MIN);
}

/// An identifier that all daemons of one network share if they run on the same computer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ComputerId(NonZeroU64);

impl ComputerId {
    /// Derives the id from facts that identify the computer.
    pub fn of(facts: &[&[u8]]) -> Self {
        Self(short_hash(facts))
    }

    /// Reads the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        NonZeroU64::new(u64::from_str_radix(text, 16).ok()?).map(Self)
    }
}

impl fmt::Display for ComputerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Returns the first eight bytes of the BLAKE3 hash of `parts`, which are separated by zero bytes.
fn short_hash(parts: &[&[u8]]) -> NonZeroU64 {
    let hash = blake3::hash(&parts.join(&0));
    NonZeroU64::new(u64::from_be_bytes(hash.as_bytes().as_chunks().0[0])).unwrap_or(NonZeroU64::MAX)
}

/// Where a machine is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Location {
    /// `None` for a machine that may be anywhere: an unlabelled laptop, or a peer that has not said where it is.
    pub site: Option<SiteId>,
    /// `None` if it is not known.
    pub computer: Option<ComputerId>,
}

impl Location {
    /// The location of every machine in an open network. It never affects placement.
    pub const UNKNOWN: Self = Self { site: None, computer: None };

    /// Returns whether the machine is at a site other than `home`.
    pub fn is_labelled(&self) -> bool {
        self.site.is_some_and(|site| site != SiteId::HOME)
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let ids = [self.site.map(|site| site.0), self.computer.map(|computer| computer.0)];
        ids.into_iter().flat_map(|id| id.map_or(0, NonZeroU64::get).to_be_bytes()).collect()
    }

    /// Reads the start of `bytes`. A missing field is unknown.
    pub(crate) fn from_bytes(mut bytes: &[u8]) -> Self {
        let mut next = || NonZeroU64::new(u64::from_be_bytes(crate::take_array(&mut bytes)?));
        Self { site: next().map(SiteId), computer: next().map(ComputerId) }
    }
}

/// Returns the location that a test writes as a site and a computer, such as `cottage/pi`. Either may be empty.
#[cfg(test)]
pub(crate) fn location(text: &str) -> Location {
    let (site, computer) = text.split_once('/').unwrap_or((text, ""));
    Location {
        site: site.parse().ok().map(|site: Site| site.id()),
        computer: (!computer.is_empty()).then(|| ComputerId::of(&[computer.as_bytes()])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_folded_and_checked() {
        for (typed, name) in [(" Cottage\n", "cottage"), ("HOME", "home"), ("Straße", "strasse"), ("EU-1a", "eu-1a")] {
            assert_eq!(typed.parse::<Site>().map(|site| site.to_string()), Ok(name.to_owned()));
        }
        for typed in ["", " ", "a\u{1b}[2Jb", "a\u{202e}b", &"x".repeat(65)] {
            assert!(typed.parse::<Site>().is_err(), "{typed:?}");
        }
        assert_eq!(location("Home").site, Some(SiteId::HOME));
    }

    #[test]
    fn location_survives_the_wire() {
        for place in ["", "home", "/nas", "cottage/pi"].map(location) {
            assert_eq!(Location::from_bytes(&place.to_bytes()), place);
            assert_eq!(place.computer.and_then(|id| ComputerId::parse(&id.to_string())), place.computer);
        }
        assert_eq!(Location::from_bytes(&[1; 7]), Location::UNKNOWN);
    }
}

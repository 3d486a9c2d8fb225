//! References as people paste and type them: with quotes, as a gateway's URL, or in another Unicode form.
//!
//! Every command reads its reference through [`Inspect::parse`]. What is published exactly as it is written comes first.

use std::borrow::Cow;

use p2p_protocol::{Cid, PeerId};
use percent_encoding::percent_decode_str;

use super::{
    Inspect, Result,
    resolve::{Reference, What, unlocked, versioned},
};
use crate::plain_text;

const LATEST: &str = "@latest";

impl Inspect {
    /// Takes a reference apart. A name gets the spelling under which it is published.
    ///
    /// # Errors
    /// As [`parse_labelled`](Self::parse_labelled).
    pub(super) fn parse(&self, reference: &str) -> Result<Reference> {
        let mut parsed = self.parse_labelled(&self.cleaned(reference))?;
        if let What::Name { peer, text } = &mut parsed.what
            && let Some(spelling) = self.published_spelling(*peer, text)
        {
            *text = spelling;
        }
        Ok(parsed)
    }

    /// The reference without what it was pasted with, unless it names something as it is.
    pub(super) fn cleaned<'a>(&self, reference: &'a str) -> Cow<'a, str> {
        let plain = unpasted(reference);
        let exists = |parsed: Reference| match parsed.what {
            What::Root(_) => true,
            What::Name { peer, text } => self.published_spelling(peer, &text).is_some(),
        };
        if plain == reference || self.parse_labelled(&unlocked(reference).0).is_ok_and(exists) {
            return Cow::Borrowed(reference);
        }
        Cow::Owned(plain)
    }

    /// `NAME`, `NAME@VERSION` or `NAME@latest` with the name as the catalogue has it. Removed names come last.
    pub(super) fn published_spelling(&self, peer: Option<PeerId>, text: &str) -> Option<String> {
        let mut readings = vec![(text, "")];
        readings.extend(versioned(text).map(|(name, _)| text.split_at(name.len())));
        readings.extend(without_latest(text).map(|name| (name, "")));
        let mut removed = None;
        for (name, version) in readings {
            for form in plain_text::forms(name) {
                let mut entries = self.catalogue.current_with_name(&form);
                entries.retain(|entry| peer.is_none_or(|peer| entry.publisher == peer));
                if entries.iter().any(|entry| !entry.removed) {
                    return Some(form + version);
                }
                removed = removed.or((!entries.is_empty()).then(|| form + version));
            }
        }
        removed
    }
}

/// The name in `NAME@latest`.
pub(super) fn without_latest(text: &str) -> Option<&str> {
    let (name, suffix) = text.split_at_checked(text.len().checked_sub(LATEST.len())?)?;
    (!name.is_empty() && suffix.eq_ignore_ascii_case(LATEST)).then_some(name)
}

/// Whether a reference ends in `@latest`.
pub(super) fn is_latest(reference: &str) -> bool {
    without_latest(reference.trim_end_matches('/')).is_some()
}

/// A reference without blanks or quotes around it or its first part, and without the scheme and host of a URL.
fn unpasted(reference: &str) -> String {
    let text = reference.trim_matches(is_wrapping);
    let from_url = path_of_url(text);
    let text = from_url.as_deref().unwrap_or(text);
    let before_cid = |prefix| after(text, prefix).filter(|rest| as_cid(split_root(rest).0).is_some());
    let text = after(text, "ipfs://").or_else(|| ["/ipfs/", "ipfs/"].into_iter().find_map(before_cid)).unwrap_or(text);
    let (root, rest) = split_root(text);
    match as_cid(root) {
        Some(cid) => format!("{cid}{rest}"),
        None if rest.starts_with('/') => format!("{}{rest}", root.trim_matches(is_wrapping)),
        None => text.to_owned(),
    }
}

fn is_wrapping(c: char) -> bool {
    c.is_whitespace() || "\u{feff}\u{200b}\"'`<>‘’“”„«»".contains(c)
}

/// What follows `prefix`, in any case.
fn after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split_at_checked(prefix.len()).filter(|(start, _)| start.eq_ignore_ascii_case(prefix)).map(|(_, rest)| rest)
}

/// The first part of a reference, and the key or path behind it.
fn split_root(text: &str) -> (&str, &str) {
    text.split_at(text.find(['/', '#']).unwrap_or(text.len()))
}

/// A CID, also in capitals or with the version that `ls` shows beside it: every version of a CID has the same content.
fn as_cid(text: &str) -> Option<Cid> {
    let text = text.trim_matches(is_wrapping);
    let text = versioned(text).map(|(cid, _)| cid).or_else(|| without_latest(text)).unwrap_or(text);
    text.parse().or_else(|_| text.to_lowercase().parse()).ok()
}

/// `CID/path` from the URL of a path gateway or a subdomain gateway.
fn path_of_url(text: &str) -> Option<String> {
    let scheme = after(text, "https://").or_else(|| after(text, "http://"));
    let address = scheme.unwrap_or(text).split(['?', '#']).next()?;
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let inside = match host.split_once(".ipfs.") {
        Some((root, _)) => format!("{root}/{path}"),
        None => after(&path, "ipfs/").filter(|_| !host.is_empty())?.to_owned(),
    };
    // Browsers leave the scheme out of their address bar.
    (scheme.is_some() || as_cid(split_root(&inside).0).is_some()).then_some(inside)
}

#[cfg(test)]
mod tests {
    use p2p_protocol::Codec;

    use super::*;

    #[test]
    fn references_are_understood_as_they_were_pasted() {
        let cid = Cid::of(Codec::Raw, b"four").to_string();
        for (pasted, plain) in [
            (" CID\n", "CID"),
            ("\u{feff}\"CID\"", "CID"),
            ("\"CID\"/a", "CID/a"),
            ("IPFS://CID/a", "CID/a"),
            ("ipfs/CID/a", "CID/a"),
            ("/IPFS/CID#Key", "CID#Key"),
            ("CID@v1/a", "CID/a"),
            (&cid.to_uppercase(), "CID"),
            ("http://127.0.0.1:8080/ipfs/CID/a%20b?filename=x#top", "CID/a b"),
            ("nas:8080/ipfs/CID/a", "CID/a"),
            ("https://CID.ipfs.dweb.example/a", "CID/a"),
            ("‘film’/a", "film/a"),
            ("film/a b", "film/a b"),
            ("ipfs/notes", "ipfs/notes"),
            ("BAFTA #1", "BAFTA #1"),
        ] {
            assert_eq!(unpasted(&pasted.replace("CID", &cid)), plain.replace("CID", &cid), "{pasted}");
        }
    }
}

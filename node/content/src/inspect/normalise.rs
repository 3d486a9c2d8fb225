//! Normalises pasted and typed references: quotes, gateway URLs and other Unicode forms.
//!
//! Every command parses its reference with [`Inspect::parse`]. An exact match with a published name takes precedence.

use std::borrow::Cow;

use p2p_node_util::plain_text;
use p2p_protocol::{Cid, PeerId, catalogue::Publication};
use percent_encoding::percent_decode_str;

use super::{
    Inspect, Moment, ReadError, Result,
    lengths::{check_lengths, check_path_length, check_reference_length},
    resolve::{ContentPath, ContentPathBase, find_by_name, split_key, split_version},
};

const LATEST: &str = "@latest";

impl Inspect {
    /// Parses a reference and replaces its name with the published spelling, and a date with its version.
    ///
    /// # Errors
    /// As [`parse_labelled`](Self::parse_labelled). Also fails if a part is too long, or no version is as old as
    /// the date.
    pub(super) fn parse(&self, reference: &str) -> Result<ContentPath> {
        check_reference_length(reference)?;
        let mut parsed = self.parse_labelled(&self.normalise(reference))?;
        match &parsed.base {
            ContentPathBase::Root(_) => check_path_length(&parsed.path)?,
            ContentPathBase::Name { text, .. } => check_lengths(text, &parsed.path)?,
        }
        if let ContentPathBase::Name { peer, text } = &mut parsed.base
            && let Some(spelling) = self.published_spelling(*peer, text)
        {
            *text = spelling;
        } else if let ContentPathBase::Name { peer, text } = &mut parsed.base
            && let Some(version) = self.version_of_date(*peer, text)?
        {
            (*peer, *text) =
                (Some(version.publisher), format!("{}@{}", version.name.unwrap_or_default(), version.version));
        }
        Ok(parsed)
    }

    /// Resolves a reference such as `NAME@2026-05-03` to the last kept version up to the end of that period. Returns
    /// `None` if the name is unknown or is not followed by a date. A time without an offset is in this machine's time
    /// zone.
    fn version_of_date(&self, peer: Option<PeerId>, text: &str) -> Result<Option<Publication>> {
        let Some((name, when)) = text.rsplit_once('@') else { return Ok(None) };
        let Some(name) = self.published_spelling(peer, name) else { return Ok(None) };
        let Ok(moment) = Moment::parse(when, &jiff::ZonedDateTime::now()) else { return Ok(None) };
        let (current, shared) = (find_by_name(peer, &name, self)?, self.catalogue.named(&name));
        let Some(line) = shared.timeline_of(&current) else { return Ok(None) };
        let mut kept = [line.versions(), &self.catalogue.snapshots(line)].concat();
        kept.retain(|version| version.is_content() && peer.is_none_or(|peer| version.publisher == peer));
        let first = moment.format(kept.iter().map(|version| version.time_milliseconds).min().unwrap_or(0));
        kept.retain(|version| i128::from(version.time_milliseconds) <= moment.last_millisecond().into());
        // Versions from the same day are ordered by version number rather than by time, because machines' clocks
        // differ.
        let rank = |version: &Publication| {
            (moment.day_of(version.time_milliseconds), !version.lineage.yields, version.version)
        };
        kept.into_iter().max_by_key(rank).map(Some).ok_or(ReadError::BeforeFirstVersion {
            name,
            date: moment.to_string(),
            first,
        })
    }

    /// Strips quotes, whitespace and URL parts from a reference, unless it already resolves as written.
    pub fn normalise<'a>(&self, reference: &'a str) -> Cow<'a, str> {
        if check_reference_length(reference).is_err() {
            return Cow::Borrowed(reference);
        }
        let plain = strip_wrapping(reference);
        let exists = |parsed: ContentPath| match parsed.base {
            ContentPathBase::Root(_) => true,
            ContentPathBase::Name { peer, text } => self.published_spelling(peer, &text).is_some(),
        };
        if plain == reference || self.parse_labelled(&split_key(reference).0).is_ok_and(exists) {
            return Cow::Borrowed(reference);
        }
        Cow::Owned(plain)
    }

    /// Returns whether `text` is `NAME` or `MACHINE/NAME` of a name that is or was published, without a version.
    pub fn is_plain_name(&self, text: &str) -> bool {
        let parsed = check_reference_length(text).and_then(|()| self.parse_labelled(text));
        let Ok(ContentPath { base: ContentPathBase::Name { text, .. }, path }) = parsed else { return false };
        let is_published = |form: &String| !self.catalogue.current_with_name(form).is_empty();
        path.is_empty() && plain_text::unicode_forms(&text).iter().any(is_published)
    }

    /// Returns `NAME`, `NAME@VERSION` or `NAME@latest` with the name in the Unicode form that the catalogue uses. Live
    /// names take precedence over removed names.
    pub(super) fn published_spelling(&self, peer: Option<PeerId>, text: &str) -> Option<String> {
        let mut readings = vec![(text, "")];
        readings.extend(split_version(text).map(|(name, _)| text.split_at(name.len())));
        readings.extend(without_latest(text).map(|name| (name, "")));
        let mut removed = None;
        for (name, version) in readings {
            for form in plain_text::unicode_forms(name) {
                let mut entries = self.catalogue.current_with_name(&form);
                entries.retain(|entry| peer.is_none_or(|peer| entry.publisher == peer));
                if entries.iter().any(|entry| entry.is_content()) {
                    return Some(form + version);
                }
                removed = removed.or((!entries.is_empty()).then(|| form + version));
            }
        }
        removed
    }
}

/// Returns the name in `NAME@latest`.
pub(super) fn without_latest(text: &str) -> Option<&str> {
    let (name, suffix) = text.split_at_checked(text.len().checked_sub(LATEST.len())?)?;
    (!name.is_empty() && suffix.eq_ignore_ascii_case(LATEST)).then_some(name)
}

/// Returns whether a reference ends in `@latest`.
pub(super) fn is_latest(reference: &str) -> bool {
    without_latest(reference.trim_end_matches('/')).is_some()
}

/// Strips whitespace and quotes around a reference or its first component, and a URL's scheme and host.
fn strip_wrapping(reference: &str) -> String {
    let text = reference.trim_matches(is_wrapping);
    let from_url = path_of_url(text);
    let text = from_url.as_deref().unwrap_or(text);
    let before_cid =
        |prefix| strip_prefix_ignore_case(text, prefix).filter(|rest| as_cid(split_root(rest).0).is_some());
    let text = strip_prefix_ignore_case(text, "ipfs://")
        .or_else(|| ["/ipfs/", "ipfs/"].into_iter().find_map(before_cid))
        .unwrap_or(text);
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

/// Strips `prefix`, ignoring ASCII case.
fn strip_prefix_ignore_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split_at_checked(prefix.len()).filter(|(start, _)| start.eq_ignore_ascii_case(prefix)).map(|(_, rest)| rest)
}

/// Splits a reference into its first component and the key or path that follows.
fn split_root(text: &str) -> (&str, &str) {
    text.split_at(text.find(['/', '#']).unwrap_or(text.len()))
}

/// Parses a CID, accepting upper case and the version suffix shown by `ls`. All versions of a CID have the same
/// content.
fn as_cid(text: &str) -> Option<Cid> {
    let text = text.trim_matches(is_wrapping);
    let text = split_version(text).map(|(cid, _)| cid).or_else(|| without_latest(text)).unwrap_or(text);
    text.parse().or_else(|_| text.to_lowercase().parse()).ok()
}

/// Extracts `CID/path` from the URL of a path gateway or subdomain gateway, and `NAME/path` from a WebDAV URL.
fn path_of_url(text: &str) -> Option<String> {
    let scheme = ["https://", "http://", "dav://", "davs://", "webdav://", "webdavs://"];
    let scheme = scheme.into_iter().find_map(|scheme| strip_prefix_ignore_case(text, scheme));
    let address = scheme.unwrap_or(text).split(['?', '#']).next()?;
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let inside = match host.split_once(".ipfs.") {
        Some((root, _)) => format!("{root}/{path}"),
        None if scheme.is_some() && path.starts_with("dav/") => path["dav/".len()..].to_owned(),
        None => strip_prefix_ignore_case(&path, "ipfs/").filter(|_| !host.is_empty())?.to_owned(),
    };
    // A gateway URL without a scheme is accepted too, because browsers hide the scheme in their address bar.
    (scheme.is_some() || as_cid(split_root(&inside).0).is_some()).then_some(inside)
}

#[cfg(test)]
mod tests {
    use p2p_protocol::Codec;

    use super::*;

    #[test]
    fn pasted_references_are_normalised() {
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
            assert_eq!(strip_wrapping(&pasted.replace("CID", &cid)), plain.replace("CID", &cid), "{pasted}");
        }
    }
}

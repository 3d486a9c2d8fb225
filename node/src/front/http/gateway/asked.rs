//! In which form something is asked for: by the query, else by what the asker says it accepts.

use std::fmt::Display;

use p2p_protocol::dag::{Scope, Span};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    error::{Error, Result},
    service::export::Archived,
};

/// The query.
#[derive(Clone, Deserialize, Debug, Default)]
pub(super) struct Parameters {
    format: Option<String>,
    #[serde(rename = "dag-scope")]
    scope: Option<String>,
    #[serde(rename = "entity-bytes")]
    bytes: Option<String>,
    #[serde(rename = "car-order")]
    order: Option<String>,
    #[serde(rename = "car-dups")]
    repeats: Option<String>,
    /// What it is to be called where it is kept.
    #[serde(default, deserialize_with = "not_empty")]
    pub(super) filename: Option<String>,
    /// It is to be kept, and not shown.
    #[serde(default, deserialize_with = "switch")]
    pub(super) download: bool,
}

fn not_empty<'de, D: Deserializer<'de>>(value: D) -> Result<Option<String>, D::Error> {
    Ok(Some(String::deserialize(value)?).filter(|text| !text.is_empty()))
}

/// Reads a parameter that is on or off. Without a value it is on.
fn switch<'de, D: Deserializer<'de>>(value: D) -> Result<bool, D::Error> {
    match String::deserialize(value)?.to_ascii_lowercase().as_str() {
        "" | "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(D::Error::custom("give true or false")),
    }
}

/// The form of an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    /// What is in it, as people read it.
    Content,
    /// One block.
    Raw,
    /// Blocks.
    Car(Archived),
    /// Files.
    Tar,
}

const RAW: &str = "application/vnd.ipld.raw";
const CAR: &str = "application/vnd.ipld.car";
const TAR: &str = "application/x-tar";

/// Formats of the specification that this gateway does not produce.
const UNSUPPORTED_FORMATS: [&str; 5] = ["dag-json", "dag-cbor", "json", "cbor", "ipns-record"];
/// Their media types. Plain JSON and CBOR are not among them, because a stored file can be either.
const UNSUPPORTED_TYPES: [&str; 3] =
    ["application/vnd.ipld.dag-json", "application/vnd.ipld.dag-cbor", "application/vnd.ipfs.ipns-record"];

/// Whether a request accepts only formats that this gateway does not produce.
pub(super) fn is_unsupported(query: &Parameters, accept: Option<&str>) -> bool {
    let unsupported = |range: &str| {
        let kind = range.split(';').next().unwrap_or_default().trim();
        UNSUPPORTED_TYPES.iter().any(|known| known.eq_ignore_ascii_case(kind))
    };
    match query.format.as_deref() {
        Some(format) => UNSUPPORTED_FORMATS.contains(&format),
        None => accept.is_some_and(|accept| accept.split(',').all(unsupported)),
    }
}

impl Format {
    /// What the query asks for, else the first that is accepted and known here.
    pub(super) fn of(query: &Parameters, accept: Option<&str>) -> Result<Self> {
        let accepted = accept.unwrap_or_default().split(',').map(|one| {
            let mut parts = one.split(';').map(str::trim);
            (parts.next().unwrap_or_default(), parts.filter_map(|part| part.split_once('=')).collect::<Vec<_>>())
        });
        let accepted: Vec<_> = accepted.filter(|(kind, _)| [RAW, CAR, TAR].contains(kind)).collect();
        let format = match query.format.as_deref() {
            Some("raw") => RAW,
            Some("car") => CAR,
            Some("tar") => TAR,
            Some(other) => {
                let text = format!("There is no format \"{}\" here", other.escape_debug());
                return Err(Error::usage(text).hint("ask for raw, car or tar"));
            }
            None => match accepted.first() {
                Some((kind, _)) => kind,
                None => return Ok(Self::Content),
            },
        };
        match format {
            RAW => Ok(Self::Raw),
            TAR => Ok(Self::Tar),
            _ => {
                let said = accepted.iter().find(|(kind, _)| *kind == CAR).map(|(_, said)| said.as_slice());
                car(query, said.unwrap_or_default()).map(Self::Car)
            }
        }
    }

    /// What stands for this form of a chunk's DAG. Archives need not be the same to the byte.
    pub(super) fn tag(self, cid: &impl Display) -> String {
        match self {
            Self::Content => format!("\"{cid}\""),
            Self::Raw => format!("\"{cid}.raw\""),
            Self::Tar => format!("W/\"{cid}.x-tar\""),
            Self::Car(Archived { scope, repeats, .. }) => {
                let scope = match scope {
                    Scope::All => "all".to_owned(),
                    Scope::Block => "block".to_owned(),
                    Scope::Entity(Span { first, last }) => {
                        format!("{first}:{}", last.map_or_else(|| "*".to_owned(), |last| last.to_string()))
                    }
                };
                format!("W/\"{cid}.car.{scope}.{}\"", if repeats { "y" } else { "n" })
            }
        }
    }

    pub(super) fn extension(self) -> &'static str {
        match self {
            Self::Content | Self::Raw => "bin",
            Self::Car(_) => "car",
            Self::Tar => "tar",
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Content => "application/octet-stream",
            Self::Raw => RAW,
            Self::Tar => TAR,
            Self::Car(Archived { repeats: true, .. }) => "application/vnd.ipld.car; version=1; order=dfs; dups=y",
            Self::Car(_) => "application/vnd.ipld.car; version=1; order=dfs; dups=n",
        }
    }
}

/// What a CAR is to have (specs.ipfs.tech/http-gateways/trustless-gateway, IPIP-412 and IPIP-523): the query counts before
/// what is `said` beside the accepted type.
fn car(query: &Parameters, said: &[(&str, &str)]) -> Result<Archived> {
    let said = |name| said.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
    let refused = |what: &str, text: &str| Error::usage(format!("\"{}\" is no {what}", text.escape_debug()));
    if let Some(version) = said("version").filter(|version| *version != "1") {
        return Err(refused("version of a CAR that is made here", version));
    }
    // In this order they come in any case.
    if let Some(order) = query.order.as_deref().or(said("order")).filter(|order| !["dfs", "unk"].contains(order)) {
        return Err(refused("order of blocks", order));
    }
    let repeats = match query.repeats.as_deref().or(said("dups")) {
        None | Some("n") => false,
        Some("y") => true,
        Some(other) => return Err(refused("answer to whether blocks repeat: it is y or n", other)),
    };
    let span =
        query.bytes.as_deref().map(|text| span(text).ok_or_else(|| refused("range such as 0:1023 or -5:*", text)));
    let scope = match (query.scope.as_deref(), span.transpose()?) {
        (Some("block"), _) => Scope::Block,
        // Who asks for bytes asks for an entity.
        (None | Some("entity"), Some(span)) => Scope::Entity(span),
        (Some("entity"), None) => Scope::Entity(Span::WHOLE),
        (None | Some("all"), _) => Scope::All,
        (Some(other), _) => return Err(refused("dag-scope: it is block, entity or all", other)),
    };
    Ok(Archived { scope, way: true, repeats })
}

fn span(text: &str) -> Option<Span> {
    let (first, last) = text.split_once(':')?;
    let last = if last == "*" { None } else { Some(last.parse().ok()?) };
    Some(Span { first: first.parse().ok()?, last })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format(query: &str, accept: &str) -> Result<Format> {
        let query = axum::extract::Query::try_from_uri(&format!("/?{query}").parse().expect("a URI")).expect("a query");
        Format::of(&query, Some(accept))
    }

    #[test]
    fn the_query_counts_before_what_is_accepted() {
        let car = |scope, repeats| Format::Car(Archived { scope, way: true, repeats });
        for (query, accept, expected) in [
            ("", "text/html,*/*", Format::Content),
            ("", "application/vnd.ipld.raw", Format::Raw),
            ("format=tar", "application/vnd.ipld.raw", Format::Tar),
            ("format=car", "", car(Scope::All, false)),
            ("", "application/vnd.ipld.car; version=1; order=dfs; dups=y", car(Scope::All, true)),
            ("car-dups=n", "application/vnd.ipld.car;dups=y", car(Scope::All, false)),
            ("format=car&dag-scope=block", "", car(Scope::Block, false)),
            ("format=car&dag-scope=entity", "", car(Scope::Entity(Span::WHOLE), false)),
            ("format=car&entity-bytes=-5:*", "", car(Scope::Entity(Span { first: -5, last: None }), false)),
            (
                "format=car&dag-scope=entity&entity-bytes=0:9",
                "",
                car(Scope::Entity(Span { first: 0, last: Some(9) }), false),
            ),
        ] {
            assert_eq!(format(query, accept).expect("it is understood"), expected, "{query} {accept}");
        }
        for wrong in ["format=zip", "format=car&dag-scope=x", "format=car&entity-bytes=5", "format=car&car-dups=x"] {
            assert!(format(wrong, "").is_err(), "{wrong}");
        }
        assert!(format("", "application/vnd.ipld.car;version=2").is_err());
    }

    #[test]
    fn each_form_has_a_tag_of_its_own() {
        let cid = p2p_protocol::Cid::of(p2p_protocol::Codec::Raw, b"x");
        let forms =
            ["", "format=raw", "format=tar", "format=car", "format=car&car-dups=y", "format=car&entity-bytes=0:1"];
        let tags = forms.map(|query| format(query, "").expect("it is understood").tag(&cid));
        assert_eq!(tags.iter().collect::<std::collections::BTreeSet<_>>().len(), forms.len());
    }
}

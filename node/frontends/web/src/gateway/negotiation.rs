//! Chooses the response format from the query, or else from the `Accept` header.

use std::fmt::Display;

use p2p_node_content::export::CarOptions;
use p2p_node_daemon::error::{Error, Result};
use p2p_protocol::dag::{DagScope, EntityRange};
use serde::{Deserialize, Deserializer, de::Error as _};

/// Query parameters of a gateway request.
#[derive(Clone, Deserialize, Debug, Default)]
pub struct GatewayQuery {
    format: Option<String>,
    #[serde(rename = "dag-scope")]
    scope: Option<String>,
    #[serde(rename = "entity-bytes")]
    bytes: Option<String>,
    #[serde(rename = "car-order")]
    order: Option<String>,
    #[serde(rename = "car-dups")]
    repeats: Option<String>,
    /// File name to save the content under.
    #[serde(default, deserialize_with = "not_empty")]
    pub(super) filename: Option<String>,
    /// Whether to download the content instead of displaying it.
    #[serde(default, deserialize_with = "switch")]
    pub(super) download: bool,
}

fn not_empty<'de, D: Deserializer<'de>>(value: D) -> Result<Option<String>, D::Error> {
    Ok(Some(String::deserialize(value)?).filter(|text| !text.is_empty()))
}

/// Deserialises a boolean query parameter. A parameter without a value is `true`.
fn switch<'de, D: Deserializer<'de>>(value: D) -> Result<bool, D::Error> {
    match String::deserialize(value)?.to_ascii_lowercase().as_str() {
        "" | "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(D::Error::custom("expected true or false")),
    }
}

/// The format of a gateway response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GatewayFormat {
    /// The file's bytes or a directory page.
    Content,
    /// A single raw block.
    Raw,
    /// A CAR archive of blocks.
    Car(CarOptions),
    /// A tar archive of files.
    Tar,
}

const RAW: &str = "application/vnd.ipld.raw";
const CAR: &str = "application/vnd.ipld.car";
const TAR: &str = "application/x-tar";

/// Formats of the specification that this gateway does not produce.
const UNSUPPORTED_FORMATS: [&str; 5] = ["dag-json", "dag-cbor", "json", "cbor", "ipns-record"];
/// The media types of the unsupported formats. Plain JSON and CBOR are not listed, because a stored file can have
/// either type.
const UNSUPPORTED_TYPES: [&str; 3] =
    ["application/vnd.ipld.dag-json", "application/vnd.ipld.dag-cbor", "application/vnd.ipfs.ipns-record"];

/// Whether a request accepts only formats that this gateway does not produce.
pub(super) fn is_unsupported(query: &GatewayQuery, accept: Option<&str>) -> bool {
    let unsupported = |range: &str| {
        let kind = range.split(';').next().unwrap_or_default().trim();
        UNSUPPORTED_TYPES.iter().any(|known| known.eq_ignore_ascii_case(kind))
    };
    match query.format.as_deref() {
        Some(format) => UNSUPPORTED_FORMATS.contains(&format),
        None => accept.is_some_and(|accept| accept.split(',').all(unsupported)),
    }
}

impl GatewayFormat {
    /// Returns the format in the query, or else the first supported type in `accept`.
    pub fn negotiate(query: &GatewayQuery, accept: Option<&str>) -> Result<Self> {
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
                let text = format!("The format \"{}\" is not supported", other.escape_debug());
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
                let accept_params =
                    accepted.iter().find(|(kind, _)| *kind == CAR).map(|(_, accept_params)| accept_params.as_slice());
                car_options(query, accept_params.unwrap_or_default()).map(Self::Car)
            }
        }
    }

    /// Returns the entity tag of `cid` in this format. Archives get weak tags, because their bytes may vary.
    pub fn etag(self, cid: &impl Display) -> String {
        match self {
            Self::Content => format!("\"{cid}\""),
            Self::Raw => format!("\"{cid}.raw\""),
            Self::Tar => format!("W/\"{cid}.x-tar\""),
            Self::Car(CarOptions { scope, repeats, .. }) => {
                let scope = match scope {
                    DagScope::All => "all".to_owned(),
                    DagScope::Block => "block".to_owned(),
                    DagScope::Entity(EntityRange { first, last }) => {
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
            Self::Car(CarOptions { repeats: true, .. }) => "application/vnd.ipld.car; version=1; order=dfs; dups=y",
            Self::Car(_) => "application/vnd.ipld.car; version=1; order=dfs; dups=n",
        }
    }
}

/// Parses the CAR options (specs.ipfs.tech/http-gateways/trustless-gateway, IPIP-412 and IPIP-523). The query overrides
/// the parameters of the `Accept` header.
fn car_options(query: &GatewayQuery, accept_params: &[(&str, &str)]) -> Result<CarOptions> {
    let accept_params = |name| accept_params.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
    let invalid = |what: &str, text: &str| Error::usage(format!("\"{}\" is not a {what}", text.escape_debug()));
    if let Some(version) = accept_params("version").filter(|version| *version != "1") {
        return Err(invalid("supported CAR version", version));
    }
    // Blocks are always sent depth-first, which satisfies both values.
    if let Some(order) =
        query.order.as_deref().or(accept_params("order")).filter(|order| !["dfs", "unk"].contains(order))
    {
        return Err(invalid("supported block order", order));
    }
    let repeats = match query.repeats.as_deref().or(accept_params("dups")) {
        None | Some("n") => false,
        Some("y") => true,
        Some(other) => return Err(invalid("valid value for dups: use y or n", other)),
    };
    let span = query
        .bytes
        .as_deref()
        .map(|text| parse_entity_bytes(text).ok_or_else(|| invalid("range such as 0:1023 or -5:*", text)));
    let scope = match (query.scope.as_deref(), span.transpose()?) {
        (Some("block"), _) => DagScope::Block,
        // A byte range implies the entity scope.
        (None | Some("entity"), Some(span)) => DagScope::Entity(span),
        (Some("entity"), None) => DagScope::Entity(EntityRange::WHOLE),
        (None | Some("all"), _) => DagScope::All,
        (Some(other), _) => return Err(invalid("valid dag-scope: use block, entity or all", other)),
    };
    Ok(CarOptions { scope, include_path: true, repeats, keeps_modes: false })
}

fn parse_entity_bytes(text: &str) -> Option<EntityRange> {
    let (first, last) = text.split_once(':')?;
    let last = if last == "*" { None } else { Some(last.parse().ok()?) };
    Some(EntityRange { first: first.parse().ok()?, last })
}

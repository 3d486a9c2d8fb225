//! Answers requests for `/ipfs/bafkqaaa`, which clients use to test whether a URL is a gateway
//! (specs.ipfs.tech/http-gateways/trustless-gateway).
//!
//! The CID is the identity hash of empty content, so the response needs neither the store nor a peer.

use axum::{
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
};
use p2p_node_api::http::content::attachment;
use p2p_node_daemon::error::{Error, Result};

use super::{PATH, ROOTS, negotiation::GatewayFormat};

/// The CID that clients ask for.
pub(super) const CID: &str = "bafkqaaa";
/// A CARv1 header with the probe CID as its root. No block follows, because an identity CID contains its own content.
const CAR: &[u8] = b"\x19\xa2\x65roots\x81\xd8\x2a\x45\x00\x01\x55\x00\x00\x67version\x01";

/// Answers the probe in `format`.
pub(super) fn respond(format: GatewayFormat) -> Result<Response> {
    let body = match format {
        GatewayFormat::Content | GatewayFormat::Raw => &[],
        GatewayFormat::Car(_) => CAR,
        GatewayFormat::Tar => return Err(Error::usage("The probe has no files").hint("ask for raw or car")),
    };
    let headers = [
        (header::CONTENT_TYPE, format.content_type().to_owned()),
        (header::ETAG, format.etag(&CID)),
        (PATH, format!("/ipfs/{CID}")),
        (ROOTS, CID.to_owned()),
    ];
    let mut response = (headers, body).into_response();
    if format != GatewayFormat::Content {
        let (headers, name) = (response.headers_mut(), format!("{CID}.{}", format.extension()));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.extend(attachment(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
    }
    Ok(response)
}

//! Posts an alert to an address.

use std::{error::Error, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_rustls::rustls::crypto::aws_lc_rs;
use hyper::{Request, header};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use p2p_node_local::settings::AlertUrl;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Makes one attempt. An error names the host, and no secret part of the address.
pub(super) async fn post(url: AlertUrl, json: String) -> Result<(), String> {
    try_post(&url, json).await.map_err(|why| {
        let cause = std::iter::successors(Some(&*why as &dyn Error), |why| (*why).source()).last().unwrap_or(&*why);
        format!("{url}: {cause}")
    })
}

async fn try_post(AlertUrl(url): &AlertUrl, json: String) -> Result<(), Box<dyn Error + Send + Sync>> {
    // With these templates, ntfy 2.10 and later shows the message in place of the JSON. Others ignore them.
    let mut request = Request::post(url.as_str())
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::USER_AGENT, concat!("p2p-node/", env!("CARGO_PKG_VERSION")))
        .header("X-Template", "yes")
        .header("X-Title", "p2p-node")
        .header("X-Message", "{{.message}}");
    if !url.username().is_empty() || url.password().is_some() {
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login: Vec<u8> = percent_encoding::percent_decode_str(&login).collect();
        request = request.header(header::AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(login)));
    }
    let request = request.body(json)?;

    let mut tcp = HttpConnector::new();
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.enforce_http(false);
    let client = Client::builder(TokioExecutor::new());
    // Plain HTTP must work on a system without certificates.
    let response = if url.scheme() == "https" {
        let tls = HttpsConnectorBuilder::new().with_provider_and_native_roots(aws_lc_rs::default_provider())?;
        client.build(tls.https_only().enable_http1().wrap_connector(tcp)).request(request)
    } else {
        client.build(tcp).request(request)
    };
    let status = response.await?.status();
    if status.is_success() { Ok(()) } else { Err(format!("it answered {status}").into()) }
}

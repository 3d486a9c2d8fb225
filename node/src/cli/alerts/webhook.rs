//! HTTP client that posts alerts to a webhook and requests the heartbeat URL.

use std::{error::Error, future::poll_fn, pin::Pin, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_rustls::rustls::crypto::aws_lc_rs;
use hyper::{
    Request,
    body::{Body as _, Incoming},
    header,
    http::request::Builder,
};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use p2p_node_daemon::{report::AlertEvent, settings::AlertUrl};
use serde_json::json;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for the body of an error response, and how many of its characters are shown.
const REASON_TIMEOUT: Duration = Duration::from_secs(2);
const REASON_CHARS: usize = 200;

pub(super) async fn post(url: AlertUrl, event: AlertEvent) -> Result<(), String> {
    let message = &event.alert.message;
    let mut json = json!(event);
    // Slack displays `text`, and Discord displays `content`. Escaping and `allowed_mentions` keep a folder's name from
    // becoming a link or a mention.
    json["text"] = message.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").into();
    json["content"] = message.as_str().into();
    json["allowed_mentions"] = json!({ "parse": [] });
    let mut template = "{{.message}}";
    if let Some(text) = for_ntfy(message) {
        json["ntfy"] = text.into();
        template = "{{.ntfy}}";
    }
    // With these template headers, ntfy 2.10 and later shows the message instead of the JSON. Other servers ignore
    // them.
    let request = Request::post(url.0.as_str())
        .header(header::CONTENT_TYPE, "application/json")
        .header("X-Template", "yes")
        .header("X-Title", "p2p-node")
        .header("X-Message", template);
    send(&url, request, format!("{json}\n")).await
}

/// Returns a variant of `message` for ntfy if it contains a literal `\n`, as a Windows path can, which ntfy would show
/// as a line break. ntfy has no escape for this, so an invisible word joiner is inserted between the two characters.
fn for_ntfy(message: &str) -> Option<String> {
    if message.contains("\\n") { Some(message.replace("\\n", "\\\u{2060}n")) } else { None }
}

pub(super) async fn get(url: AlertUrl) -> Result<(), String> {
    send(&url, Request::get(url.0.as_str()), String::new()).await
}

/// Sends a request once, without retrying. An error message includes the host, but no secret part of the URL.
async fn send(url: &AlertUrl, request: Builder, body: String) -> Result<(), String> {
    try_send(url, request, body).await.map_err(|why| {
        let cause = std::iter::successors(Some(&*why as &dyn Error), |why| (*why).source()).last().unwrap_or(&*why);
        format!("{url}: {cause}")
    })
}

async fn try_send(address: &AlertUrl, request: Builder, body: String) -> Result<(), Box<dyn Error + Send + Sync>> {
    let url = &address.0;
    let mut request = request.header(header::USER_AGENT, concat!("p2p-node/", env!("CARGO_PKG_VERSION")));
    if !url.username().is_empty() || url.password().is_some() {
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login: Vec<u8> = percent_encoding::percent_decode_str(&login).collect();
        request = request.header(header::AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(login)));
    }
    let request = request.body(body)?;

    let mut tcp = HttpConnector::new();
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.enforce_http(false);
    let client = Client::builder(TokioExecutor::new());
    // Set up TLS only for HTTPS, so that plain HTTP works on a system without CA certificates.
    let response = if url.scheme() == "https" {
        // Use the platform's verifier. Windows fetches root certificates on first use, so its stored list is
        // incomplete.
        let tls = HttpsConnectorBuilder::new().with_provider_and_platform_verifier(aws_lc_rs::default_provider())?;
        client.build(tls.https_only().enable_http1().wrap_connector(tcp)).request(request)
    } else {
        client.build(tcp).request(request)
    };
    let response = response.await?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    match reason(address, response.into_body()).await {
        Some(reason) => Err(format!("the server returned {status}: {reason}").into()),
        None => Err(format!("the server returned {status}").into()),
    }
}

/// Returns the beginning of an error response's body, as one line.
async fn reason(AlertUrl(url): &AlertUrl, mut body: Incoming) -> Option<String> {
    let first = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
    let frame = timeout(REASON_TIMEOUT, first).await.ok()??.ok()?;
    let mut text = String::from_utf8_lossy(frame.data_ref()?).into_owned();
    // Redact the parts of the URL, which many servers echo. Very short parts are kept, because they are not secrets and
    // would match inside other words.
    let query = url.query().unwrap_or_default().split(['&', '=']);
    for secret in url.path().split('/').chain(query).chain(url.password()).filter(|part| part.len() > 4) {
        text = text.replace(secret, "…");
    }
    Some(text.trim().replace(char::is_control, " ").chars().take(REASON_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_path_stays_on_one_line_in_ntfy() {
        assert_eq!(for_ntfy(r"C:\Users\nina").as_deref(), Some("C:\\Users\\\u{2060}nina"));
        assert_eq!(for_ntfy(r"C:\Users\ada"), None);
    }
}

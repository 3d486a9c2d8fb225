//! Escapes text for HTML and URLs, and provides the layout of the pages that need no login.

use axum::{
    http::StatusCode,
    response::{Html, IntoResponse as _, Response},
};

const STYLE: &str = include_str!("html.css");

/// Escapes `text` for HTML.
pub(crate) fn escape_html(text: &str) -> String {
    // The ampersand comes first, because the other replacements contain one.
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

pub(crate) fn document(title: &str, body: &str) -> Response {
    Html(format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <link rel=icon href=\"data:,\"><title>{}</title><style>{STYLE}</style>{body}</html>\n",
        escape_html(title)
    ))
    .into_response()
}

/// Returns a page that shows a single message. `advice` is HTML, and is not escaped.
pub(crate) fn notice(status: StatusCode, title: &str, advice: &str) -> Response {
    let body = format!("<main class=notice><h1>{}</h1>{advice}</main>", escape_html(title));
    (status, document(title, &body)).into_response()
}

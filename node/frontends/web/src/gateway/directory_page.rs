//! The HTML listing of a directory without an `index.html`.

use std::fmt::Write as _;

use axum::{
    body::Body,
    http::header,
    response::{Html, IntoResponse as _, Response},
};
use futures::{StreamExt as _, stream};
use p2p_node_api::{http::content::encode_segment, wire::VERSION};
use p2p_node_daemon::settings::units::human_size;
use p2p_protocol::{Cid, dag::DirectoryEntry};

use crate::html::escape_html;

/// Number of entries rendered per body piece.
const BATCH_ENTRIES: usize = 1024;

const STYLE: &str = "body{font:16px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:60rem;padding:0 1rem;color-scheme:light dark}\
                     table{width:100%;border-collapse:collapse}td{padding:.25rem .5rem;border-top:1px solid #8884;word-break:break-word}\
                     td+td{text-align:right;white-space:nowrap}.ipfs-hash{font:12px monospace;opacity:.7}";

/// Returns the listing's entity tag. It includes the program's version, because the layout may change.
pub(super) fn etag(cid: &Cid) -> String {
    format!("\"DirIndex-{VERSION}_CID-{cid}\"")
}

/// Renders the listing. `path` is the request path, and `reference` is its decoded form.
pub(super) fn page(path: &str, reference: &str, entries: Vec<DirectoryEntry>) -> Response {
    let (path, names) = (path.trim_end_matches('/').to_owned(), reference.trim_end_matches('/').split('/'));
    // Names resolve only under `/content`.
    let route = if path.starts_with("/content/") { "/content" } else { "/ipfs" };
    let mut head = format!(
        "<!DOCTYPE html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <title>Index of {route}/{0}</title><style>{STYLE}</style><h1>Index of</h1><p>{route}",
        escape_html(reference)
    );
    let mut above = route.to_owned();
    let depth = names.clone().count();
    for name in names {
        let _ = write!(above, "/{}", encode_segment(name));
        let _ = write!(head, "/<a href=\"{above}\">{}</a>", escape_html(name));
    }
    head.push_str("</p><table>");
    if depth > 1 {
        let _ = write!(head, "<tr><td><a href=\"{path}/..\">..</a><td><td>");
    }
    let batches = stream::iter(entries).chunks(BATCH_ENTRIES);
    let rows = batches.map(move |batch| batch.iter().map(|entry| row(&path, entry)).collect::<String>());
    let pieces = stream::iter([head]).chain(rows).chain(stream::iter(["</table></html>\n".to_owned()]));
    let body = Body::from_stream(pieces.map(Ok::<_, std::convert::Infallible>));
    ([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], Html(body)).into_response()
}

fn row(path: &str, DirectoryEntry { name, cid, tsize }: &DirectoryEntry) -> String {
    let encoded = encode_segment(name);
    let (cid_text, shown) = (cid.to_string(), escape_html(name));
    format!(
        "<tr><td><a href=\"{path}/{encoded}\">{shown}</a><td><a class=\"ipfs-hash\" translate=\"no\" \
         href=\"/ipfs/{cid_text}?filename={encoded}\">{}…{}</a><td>{}",
        &cid_text[..8],
        &cid_text[cid_text.len() - 6..],
        human_size(*tsize)
    )
}

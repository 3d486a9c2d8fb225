//! The dashboard's static files, embedded from `page/`. There is no build step and no external resource.

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, StatusCode, header},
    response::IntoResponse as _,
    routing::{MethodRouter, get},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use sha2::{Digest as _, Sha256};

use super::guard::POLICY;

const HTML: &str = include_str!("page/index.html");
const STYLE: &str = include_str!("page/style.css");
const ICON: &str = include_str!("page/icon.svg");

/// Path, content type and content of every file except the HTML page.
const FILES: [(&str, &str, &str); 17] = [
    ("/icon.svg", "image/svg+xml", ICON),
    ("/start.js", SCRIPT, include_str!("page/start.js")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/node.js", SCRIPT, include_str!("page/node.js")),
    ("/network.js", SCRIPT, include_str!("page/network.js")),
    ("/machine.js", SCRIPT, include_str!("page/machine.js")),
    ("/content.js", SCRIPT, include_str!("page/content.js")),
    ("/entry.js", SCRIPT, include_str!("page/entry.js")),
    ("/dialog.js", SCRIPT, include_str!("page/dialog.js")),
    ("/folder.js", SCRIPT, include_str!("page/folder.js")),
    ("/synced.js", SCRIPT, include_str!("page/synced.js")),
    ("/tar.js", SCRIPT, include_str!("page/tar.js")),
    ("/batch.js", SCRIPT, include_str!("page/batch.js")),
    ("/trash.js", SCRIPT, include_str!("page/trash.js")),
    ("/versions.js", SCRIPT, include_str!("page/versions.js")),
    ("/route.js", SCRIPT, include_str!("page/route.js")),
    ("/upload.js", SCRIPT, include_str!("page/upload.js")),
];
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Returns the page with its style sheet and icon inlined, which saves a fifth of the time to first paint.
fn html() -> String {
    HTML.replace("<link rel=\"stylesheet\" href=\"/style.css\">", &format!("<style>{STYLE}</style>"))
        .replace("<img src=\"/icon.svg\" alt=\"\">", ICON)
}

/// Returns the content security policy, extended to allow the inlined style sheet.
fn policy() -> String {
    let hash = BASE64_STANDARD.encode(Sha256::digest(STYLE));
    POLICY.replace("style-src 'self'", &format!("style-src 'self' 'sha256-{hash}'"))
}

pub(super) fn routes() -> Router {
    let router = Router::new().route("/", static_route("text/html; charset=utf-8", html().into(), Some(policy())));
    FILES
        .into_iter()
        .fold(router, |router, (path, kind, text)| router.route(path, static_route(kind, text.into(), None)))
}

fn static_route(kind: &'static str, text: Bytes, policy: Option<String>) -> MethodRouter {
    let tag = format!("\"{}\"", &blake3::hash(&text).to_hex()[..16]);
    get(move |headers: HeaderMap| async move {
        // Browsers revalidate each time, which is cheap and makes upgrades visible at once.
        let known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
        let policy = policy.map(|policy| [(header::CONTENT_SECURITY_POLICY, policy)]);
        let caching = [(header::ETAG, tag), (header::CACHE_CONTROL, "no-cache".to_owned())];
        if known {
            return (StatusCode::NOT_MODIFIED, policy, caching).into_response();
        }
        (policy, caching, [(header::CONTENT_TYPE, kind)], text).into_response()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashboard_is_small_and_self_contained() {
        let page = html();
        let bytes: usize = FILES.iter().map(|(.., text)| text.len()).sum();
        assert!(page.len() + bytes < 150_000, "{bytes}");
        assert!(page.contains(STYLE) && page.contains(ICON) && policy().contains("sha256-"), "{page}");
        for (path, _, text) in FILES.into_iter().chain([("/", "", &*page)]) {
            let elsewhere = text.replace("http://www.w3.org/2000/svg", "");
            assert!(!elsewhere.contains("http://") && !elsewhere.contains("https://"), "{path}");
            assert!(path != "/" || !text.contains(" style=") && !text.contains(" onclick="), "the policy forbids it");
        }
    }
}

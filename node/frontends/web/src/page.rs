//! Serves the dashboard's static files, which are embedded unmodified from `page/`. The dashboard loads no external
//! resources.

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

/// The name and the content of each file.
pub const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/page_files.rs"));
pub const DASHBOARD: &str = include_str!("page/index.html");
pub(crate) const FIRST_NETWORK: &str = include_str!("page/first-network.html");
pub const ICON: &str = include_str!("page/icon.svg");
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Returns whether `route` serves one of the embedded files.
pub(super) fn is_file(route: &str) -> bool {
    let Some((folder, file)) = route.rsplit_once('/') else { return false };
    (folder.is_empty() || folder.starts_with("/scripts/")) && FILES.iter().any(|(name, _)| *name == file)
}

/// Returns the HTML of a page and its content security policy. Style sheets and the icon are inlined, which cuts the
/// time to first paint by a fifth. Script URLs are rewritten to lie under the path `scripts`.
pub fn html(source: &str, scripts: &str) -> (String, String) {
    let mut page = source.replace("<img src=\"/icon.svg\" alt=\"\">", ICON);
    let mut styles = "style-src 'self'".to_owned();
    for (name, content) in FILES {
        if name.ends_with(".css") {
            let style = format!("<style>{}</style>", String::from_utf8_lossy(content));
            page = page.replace(&format!("<link rel=\"stylesheet\" href=\"/{name}\">"), &style);
            styles += &format!(" 'sha256-{}'", BASE64_STANDARD.encode(Sha256::digest(content)));
        } else if name.ends_with(".js") && *name != "forward.js" {
            page = page.replace(&format!("\"/{name}\""), &format!("\"{scripts}/{name}\""));
            // Preload every module. Otherwise the browser would need one round trip for each level of imports to
            // discover them.
            page = page.replace("</body>", &format!("<link rel=\"modulepreload\" href=\"{scripts}/{name}\"></body>"));
        }
    }
    (page, POLICY.replace("style-src 'self'", &styles))
}

pub(super) fn routes(source: &str) -> Router {
    // The scripts' path contains a hash of all files, so that browsers can cache the many modules without revalidating
    // each.
    let mut hasher = blake3::Hasher::new();
    FILES.iter().for_each(|(_, content)| _ = hasher.update(content));
    let scripts = format!("/scripts/{}", &hasher.finalize().to_hex()[..16]);
    // The page's addresses are relative, because it is served below the path of each login.
    let (page, policy) = html(source, &scripts[1..]);
    let mut router = Router::new().route("/", static_route("text/html; charset=utf-8", page.into(), Some(policy)));
    for &(name, content) in FILES {
        let kind = match name.rsplit('.').next() {
            Some("js") => SCRIPT,
            Some("svg") => "image/svg+xml",
            Some("png") => "image/png",
            Some("webmanifest") => "application/manifest+json",
            _ => continue,
        };
        router = router.route(&format!("/{name}"), static_route(kind, content.into(), None));
        if kind == SCRIPT {
            let headers =
                [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "private, max-age=29030400, immutable")];
            router = router.route(&format!("{scripts}/{name}"), get((headers, content)));
        }
    }
    router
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

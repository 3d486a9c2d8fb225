//! Translates between paths on the WebDAV drive and the URLs that a client sees, to which a reverse proxy may have
//! added a prefix.
//!
//! Listings must use the client's URLs. rclone skips entries with any other URL, and would treat the folder as empty.

use axum::http::{StatusCode, request::Parts};
use p2p_node_api::http::{
    content::encode_segment,
    files::{ReceivedUri, decode_path},
};
use percent_encoding::percent_decode_str;

use super::{HttpResult, failure, header_text, nextcloud::RemoteArea};

/// Headers in which reverse proxies pass on the full path of the original request.
const WHOLE_PATH_HEADERS: [&str; 5] =
    ["x-original-uri", "x-original-url", "x-forwarded-uri", "x-replaced-path", "x-envoy-original-path"];
/// Headers in which proxies give the prefix that they removed.
const PREFIX_HEADERS: [&str; 2] = ["x-forwarded-prefix", "x-script-name"];
/// Maximum length of the URL path of the drive's root. It is bounded because every entry of a listing repeats it.
const MAX_TOP_BYTES: usize = 1024;

/// Translates between a client's addresses and paths on the drive.
#[derive(Clone)]
pub(super) struct DriveAddress {
    /// The decoded components of the URL path at which the client sees the root of the drive.
    top: Vec<String>,
    alias: Option<FolderAlias>,
}

/// A second name under which a client can address a stored folder.
#[derive(Clone)]
struct FolderAlias {
    alias: &'static str,
    folder: String,
    /// Whether the request's URL used the alias. Clients expect the URLs in the response to have the same prefix as the
    /// URL that they requested.
    is_requested: bool,
}

/// Returns the components of the path of a URL or path, still encoded. The host is ignored, because proxies change it.
pub(super) fn components(address: &str) -> impl Iterator<Item = &str> {
    let url = address.split_once("://").filter(|_| !address.starts_with('/'));
    let path = url.map_or(address, |(_, rest)| rest.find('/').map_or("", |at| &rest[at..]));
    path.split('/').filter(|part| !part.is_empty())
}

pub(super) fn decoded(address: &str) -> Vec<String> {
    components(address).map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()).collect()
}

impl DriveAddress {
    /// Determines the client's URL for the drive's root from a request for `path` on the drive.
    pub(super) fn of(request: &Parts, path: &[String]) -> HttpResult<Self> {
        let header = |name| header_text(&request.headers, name);
        let top_of = |address: &str| Some(decoded(address.split('?').next()?).strip_suffix(path)?.to_vec());
        let top = WHOLE_PATH_HEADERS.into_iter().filter_map(header).find_map(top_of).unwrap_or_else(|| {
            let received = request.extensions.get::<ReceivedUri>().map_or(&request.uri, |original| &original.0);
            let received = top_of(received.path()).unwrap_or_default();
            // With a chain of proxies, the header is a comma-separated list with one prefix for each proxy.
            let prefixes = PREFIX_HEADERS.into_iter().find_map(header).unwrap_or_default().split(',');
            let prefix: Vec<_> = prefixes.flat_map(|prefix| decoded(prefix.trim())).collect();
            // Some proxies send the prefix header without stripping the prefix from the path.
            let is_included = received.split_last().is_some_and(|(_, above)| above.starts_with(&prefix));
            if is_included { received } else { [prefix, received].concat() }
        });
        if top.iter().map(|part| part.len() + 1).sum::<usize>() > MAX_TOP_BYTES {
            return Err(failure(StatusCode::BAD_REQUEST, format!("the proxy's prefix has over {MAX_TOP_BYTES} bytes")));
        }
        Ok(Self { top, alias: None })
    }

    /// Lets `alias` stand for `folder`, and translates the request's `path` accordingly.
    pub(super) fn add_alias(&mut self, alias: &'static str, folder: &str, path: &mut [String]) {
        let is_requested = path.first().is_some_and(|first| first == alias);
        self.alias = Some(FolderAlias { alias, folder: folder.to_owned(), is_requested });
        self.resolve_alias(path);
    }

    fn resolve_alias(&self, path: &mut [String]) {
        if let (Some(known), Some(first)) = (&self.alias, path.first_mut())
            && first == known.alias
        {
            first.clone_from(&known.folder);
        }
    }

    /// Returns the `href` XML element with the client's URL for `path`.
    pub(super) fn href(&self, path: &[String], is_folder: bool) -> String {
        let encode = |name| format!("/{}", encode_segment(name));
        let mut names = Vec::from_iter(path.iter().map(String::as_str));
        if let (Some(known), Some(first)) = (&self.alias, names.first_mut())
            && known.is_requested
        {
            *first = known.alias;
        }
        let parts: String = self.top.iter().map(String::as_str).chain(names).map(encode).collect();
        format!("<D:href>{parts}{}</D:href>", if is_folder { "/" } else { "" })
    }

    /// Converts a URL from a header to a path on the drive. The URL may lack the proxy's prefix, because some proxies
    /// strip it from headers too.
    pub(super) fn path_of(&self, address: &str) -> HttpResult<Vec<String>> {
        let whole = decoded(address);
        let own = [&self.top[..], &["dav".to_owned()]].into_iter().find(|top| whole.starts_with(top)).map(<[_]>::len);
        let is_files = |(area, top)| (area == RemoteArea::Files).then_some(top);
        let Some(top) = own.or_else(|| RemoteArea::of(&whole).and_then(is_files)) else {
            let why =
                format!("{address:.255} is not on this drive; a proxy must send its prefix in X-Forwarded-Prefix");
            return Err(failure(StatusCode::BAD_GATEWAY, why));
        };
        let mut path = decode_path(components(address).skip(top))?;
        self.resolve_alias(&mut path);
        Ok(path)
    }
}

//! Serves the WebDAV drive at the URLs that Nextcloud's clients use (see `docs/dev/devices.md`).
//!
//! These clients delete local files that are missing from a [`listing`], and skip a folder whose entity tag (see
//! [`tags`]) is unchanged. The server therefore responds with 503 whenever it is not certain of the answer. Large files
//! arrive as multi-part [`uploads`].

mod checksums;
mod ids;
mod listing;
mod part;
mod tags;
mod uploads;

use std::{io::Cursor, sync::Arc};

use axum::{
    Extension,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use p2p_node_api::http::files::{HttpFailure, HttpResult, decode_path, failure};
use p2p_node_daemon::{
    identity::{epoch::RestoreEpoch, scope::LoginScope},
    node::LocalNode,
};
use p2p_node_vfs::{database_of, is_log_header};
use tokio::io::{AsyncRead, AsyncReadExt as _};

pub(crate) use self::listing::SyncFacts;
use self::{
    ids::{ListedMedia, file_id},
    tags::FolderTags,
    uploads::PartedUploads,
};
use crate::{
    DavCall, DavServer,
    address::{components, decoded},
    clients::ClientProfile,
    http_date, not_found, parse_http_date,
    xml::{self, DECLARATION, escape},
};

const LOG_HEADER_BYTES: u64 = 4;

type PutContent = Box<dyn AsyncRead + Send + Unpin>;

/// Server state for Nextcloud's clients. Only the restore epoch has to survive a restart.
pub struct NextcloudState {
    pub(crate) epoch: RestoreEpoch,
    tags: FolderTags,
    media: ListedMedia,
    uploads: Arc<PartedUploads>,
}

/// The kind of endpoint that a URL below `/remote.php` addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemoteArea {
    Files,
    Uploads,
    /// The endpoint that clients request to find out how to authenticate.
    Probe,
}

impl RemoteArea {
    /// Returns the endpoint that `address` belongs to, and the number of path components that precede the endpoint's
    /// root.
    pub(crate) fn of(address: &[String]) -> Option<(Self, usize)> {
        let start = address.iter().position(|part| part == "remote.php")? + 1;
        match Vec::from_iter(address[start..].iter().map(String::as_str))[..] {
            ["webdav", ..] => Some((Self::Files, start + 1)),
            ["dav", "files", _user, ..] => Some((Self::Files, start + 3)),
            ["dav", "uploads", _user, ..] => Some((Self::Uploads, start + 3)),
            ["dav"] | ["dav", "files"] => Some((Self::Probe, address.len())),
            _ => None,
        }
    }
}

pub(crate) async fn serve(
    State(server): State<DavServer>,
    Extension(scope): Extension<LoginScope>,
    request: Request,
) -> Response {
    let client = ClientProfile::of(request.headers());
    route(server, scope, request).await.unwrap_or_else(|why| explain(client.adapt(why)))
}

async fn route(server: DavServer, scope: LoginScope, request: Request) -> HttpResult {
    let address = request.uri().path();
    let (area, top) = RemoteArea::of(&decoded(address))
        .ok_or_else(|| failure(StatusCode::NOT_FOUND, "this server only serves files"))?;
    let path = decode_path(components(address).skip(top))?;
    let state = server.nextcloud.clone();
    let mut call = DavCall { nextcloud: Some(state.clone()), ..server.call(scope, request, path)? };
    // If the login is limited to one folder, map the app's default upload folder to that folder. An app starts
    // uploading as soon as automatic upload is enabled, and does not send those photos again when the user later
    // chooses a folder.
    if let (Some(alias), [only]) = (call.client.default_folder, &call.scope.only[..]) {
        call.address.add_alias(alias, only, &mut call.path);
    }
    match area {
        RemoteArea::Files => state.serve_files(&call).await,
        RemoteArea::Uploads => state.serve_uploads(call).await,
        RemoteArea::Probe if call.request.method == "PROPFIND" => {
            Ok(call.property_query().await?.respond(Box::new(call.top_resources(false).await?.into_iter())))
        }
        RemoteArea::Probe => call.dispatch().await,
    }
}

/// Converts a failure to the XML error format from which Nextcloud's clients extract the message that they show.
fn explain(why: HttpFailure) -> Response {
    let body = format!(
        r#"{DECLARATION}<d:error xmlns:d="DAV:" xmlns:s="http://sabredav.org/ns"><s:message>{}</s:message></d:error>"#,
        escape(&why.message)
    );
    let mut response = xml::response(why.status, body);
    *response.extensions_mut() = why.into_response().into_parts().0.extensions;
    response
}

/// Formats an HTTP date, clamped to lie strictly inside the unsigned 32-bit range of Unix seconds. The desktop client
/// skips files with any other time.
fn client_date(seconds: i64) -> String {
    http_date(seconds.clamp(1, i64::from(u32::MAX) - 1))
}

fn unavailable(why: impl Into<String>) -> HttpFailure {
    failure(StatusCode::SERVICE_UNAVAILABLE, why)
}

impl NextcloudState {
    /// Creates empty state, and deletes any upload parts left over from an earlier run of the daemon.
    pub fn new(node: &LocalNode) -> Self {
        let epoch = RestoreEpoch::open(node.data_dir());
        Self {
            tags: FolderTags::new(node, epoch.id()),
            epoch,
            media: ListedMedia::default(),
            uploads: PartedUploads::start(node),
        }
    }

    /// Returns the path of a picture, video or audio file that was recently listed to any login.
    pub fn media_path(&self, id: u64) -> Option<String> {
        self.media.find(id)
    }

    async fn serve_files(&self, call: &DavCall) -> HttpResult {
        let method = &call.request.method;
        if !call.fs().names().has_caught_up().await {
            return Err(unavailable(
                "this machine has just started, and is still checking the other machines for changes",
            ));
        }
        if let Some(name) = call.path.first() {
            call.check_presence(name)?;
            // Respond with 404 instead of 403, which the Android app takes to mean that it need not upload the file.
            if method == Method::HEAD && call.check_scope(&call.path).await.is_err() {
                return Err(not_found(&call.path));
            }
            // A login with several folders has no alias for the app's default upload folder. Report a temporary
            // failure, so that the app retries the photo once the user has chosen a folder.
            if method != "PROPFIND" && call.client.default_folder == Some(name) {
                call.check_scope(&call.path).await.map_err(HttpFailure::temporary)?;
            }
        }
        let destination = call.destination().ok();
        let is_write = !matches!(method.as_str(), "OPTIONS" | "GET" | "HEAD" | "PROPFIND");
        self.epoch.renew(is_write).await;
        let answer = call.dispatch().await;
        if answer.as_ref().map_or_else(|why| why.status.is_server_error(), |_| is_write) {
            for path in destination.iter().chain([&call.path]) {
                self.tags.change_above(path);
            }
        }
        let mut response = answer?;
        let headers = response.headers_mut();
        if let Some(tag) = headers.get(header::ETAG).cloned() {
            headers.insert("oc-etag", tag);
        }
        if let Some(seconds) = headers.get(header::LAST_MODIFIED).and_then(|date| parse_http_date(date.to_str().ok()?))
            && let Ok(date) = client_date(seconds).try_into()
        {
            headers.insert(header::LAST_MODIFIED, date);
        }
        headers.insert("oc-fileid", HeaderValue::from(file_id(destination.as_ref().unwrap_or(&call.path))));
        Ok(response)
    }
}

impl DavCall {
    /// Refuses to store the log file of an SQLite database, and passes any other content through. A sync client uploads
    /// each changed file separately, so the stored database may by now come from another device, and SQLite would
    /// corrupt it by applying this log.
    pub(crate) async fn without_log(&self, mut content: PutContent) -> HttpResult<PutContent> {
        if self.nextcloud.is_none() || database_of(&self.path).is_none() {
            return Ok(content);
        }
        let mut start = Vec::new();
        let read = (&mut content).take(LOG_HEADER_BYTES).read_to_end(&mut start).await;
        read.map_err(|why| failure(StatusCode::BAD_REQUEST, why.to_string()))?;
        if is_log_header(&start) {
            let why = "this is part of an open database, whose changes are sent once its program has closed it";
            return Err(failure(StatusCode::FORBIDDEN, why));
        }
        Ok(Box::new(Cursor::new(start).chain(content)))
    }

    /// Fails with 503 if `name` is one of this login's folders and is missing but may reappear. This makes the device
    /// keep its local copy.
    fn check_presence(&self, name: &str) -> HttpResult<()> {
        let fs = self.fs();
        if self.scope.only.is_empty() || !self.scope.sees(name) {
            Ok(())
        } else if self.scope.has_lost(fs, name) {
            Err(unavailable(format!("{name} was removed or renamed by its owner, and is kept on this device")))
        } else if let Ok((version, _)) = fs.names().find_version(name) {
            if self.scope.shows(&version) {
                Ok(())
            } else {
                Err(unavailable(format!("{name} cannot be read right now")))
            }
        } else if fs.names().knows_all_names() || fs.names().named(name).active().next().is_some() {
            Ok(())
        } else {
            Err(unavailable(format!("this machine has not received {name} from the other machines yet")))
        }
    }
}

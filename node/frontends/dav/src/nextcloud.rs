//! The drive at the addresses of Nextcloud's clients (`docs/dev/devices.md`).
//!
//! Such a client deletes what a [`listing`] lacks, and skips a folder whose [`tags`] it knows. So whatever is not known
//! for certain gets 503. Large files come as [`uploads`] in parts.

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

/// What this front remembers for those clients. A restart may forget all but the epoch.
pub struct NextcloudState {
    pub(crate) epoch: RestoreEpoch,
    tags: FolderTags,
    media: ListedMedia,
    uploads: Arc<PartedUploads>,
}

/// What an address below `/remote.php` leads to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemoteArea {
    Files,
    Uploads,
    /// Clients ask here how to log in.
    Probe,
}

impl RemoteArea {
    /// Also returns how many components lead to its top.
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
    // An app starts to upload as soon as its switch is on, and does not send those photos again to a chosen folder.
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

/// Answers in the form from which the clients take the message for their user.
fn explain(why: HttpFailure) -> Response {
    let body = format!(
        r#"{DECLARATION}<d:error xmlns:d="DAV:" xmlns:s="http://sabredav.org/ns"><s:message>{}</s:message></d:error>"#,
        escape(&why.message)
    );
    let mut response = xml::response(why.status, body);
    *response.extensions_mut() = why.into_response().into_parts().0.extensions;
    response
}

/// The desktop client leaves out a file whose time is not strictly within the range of 32 bits.
fn client_date(seconds: i64) -> String {
    http_date(seconds.clamp(1, i64::from(u32::MAX) - 1))
}

fn unavailable(why: impl Into<String>) -> HttpFailure {
    failure(StatusCode::SERVICE_UNAVAILABLE, why)
}

impl NextcloudState {
    /// Begins with nothing, and deletes the parts that an earlier run has left.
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
        if !call.fs().has_caught_up().await {
            return Err(unavailable(
                "this machine has just started, and is still checking the other machines for changes",
            ));
        }
        if let Some(name) = call.path.first() {
            call.check_presence(name)?;
            // The Android app takes 403 for a file that it need not upload.
            if method == Method::HEAD && call.check_scope(&call.path).await.is_err() {
                return Err(not_found(&call.path));
            }
            // A login with several folders has no alias. Its app should keep the photo until a folder is chosen.
            if method != "PROPFIND" && call.client.default_folder == Some(name) {
                call.check_scope(&call.path).await.map_err(HttpFailure::temporary)?;
            }
        }
        let destination = call.header("destination").and_then(|to| call.address.path_of(to).ok());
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
    /// Refuses the log of a database. A sync client sends each changed file alone, so the database beside it may be
    /// another's by now, and SQLite would ruin that.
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

    /// Fails for a name of this login that is absent, and may come back. The device keeps its copy meanwhile.
    fn check_presence(&self, name: &str) -> HttpResult<()> {
        let fs = self.fs();
        if self.scope.only.is_empty() || !self.scope.sees(name) || fs.find_version(name).is_ok() {
            Ok(())
        } else if fs.is_in_trash(name) {
            Err(unavailable(format!("{name} was removed or renamed by its owner, and is kept on this device")))
        } else if fs.knows_all_names() || fs.named(name).active().next().is_some() {
            Ok(())
        } else {
            Err(unavailable(format!("this machine has not received {name} from the other machines yet")))
        }
    }
}

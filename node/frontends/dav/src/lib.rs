//! WebDAV server at `/dav/` (RFC 4918, classes 1 and 2), with ownCloud's extensions for modification times and
//! checksums. Each stored name is a top-level entry of the drive. [`nextcloud`] serves the same handlers at the URLs
//! that Nextcloud's clients use.
//!
//! The `dav-server` crate (0.11) is not used, because it would lose data on this kind of store: it lists an unreadable
//! folder as empty, deletes the target of a `MOVE` in a separate step, commits a `PUT` before checking its length, and
//! never lets a lock expire.

mod address;
pub mod clients;
mod conditions;
mod failed_uploads;
mod locks;
mod modes;
mod names;
pub mod nextcloud;
mod properties;
#[cfg(test)]
mod tests;
mod unseen;
mod write;
mod xml;

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
    routing::any,
};
use jiff::{
    Timestamp,
    fmt::rfc2822::{DateTimeParser, DateTimePrinter},
};
use p2p_node_api::{
    http::files::{
        HttpFailure, HttpResult, IncomingBody, OwnerRights, failure, file_response, header_text, path_below_top,
    },
    routes::ApiState,
};
use p2p_node_daemon::{identity::scope::LoginScope, node::LocalNode, report::LoginLine};
use p2p_node_vfs::{Fs, FsEntry, View};
use p2p_protocol::catalogue::ContentKind;

use self::{
    address::DriveAddress,
    clients::{ClientKind, ClientProfile},
    failed_uploads::FailedUploads,
    locks::DavLocks,
    nextcloud::NextcloudState,
};

const METHODS: &str = "OPTIONS, GET, HEAD, PUT, DELETE, MKCOL, COPY, MOVE, PROPFIND, PROPPATCH, LOCK, UNLOCK";
/// The start of the year 1 in Unix seconds, the earliest time that an HTTP date can express.
const MIN_SECONDS: i64 = -62_135_596_800;

/// One WebDAV request, with the server state needed to handle it.
struct DavCall {
    api: ApiState<LocalNode>,
    locks: DavLocks,
    failed_uploads: FailedUploads,
    vacated_modes: Arc<modes::VacatedModes>,
    turns: Arc<unseen::PathTurns>,
    request: Parts,
    body: IncomingBody,
    address: DriveAddress,
    client: ClientProfile,
    scope: LoginScope,
    /// The stored name, followed by the path inside it. Empty for the root of the drive.
    path: Vec<String>,
    /// Set if the request was made to one of the Nextcloud URLs.
    nextcloud: Option<Arc<NextcloudState>>,
}

#[derive(Clone)]
struct DavServer {
    api: ApiState<LocalNode>,
    locks: DavLocks,
    failed_uploads: FailedUploads,
    vacated_modes: Arc<modes::VacatedModes>,
    turns: Arc<unseen::PathTurns>,
    nextcloud: Arc<NextcloudState>,
}

/// Returns the routes below `/dav/` and `/remote.php/`.
pub fn routes(api: ApiState<LocalNode>, nextcloud: Arc<NextcloudState>) -> Router {
    let router =
        ["/dav", "/dav/", "/dav/{*path}"].into_iter().fold(Router::new(), |all, path| all.route(path, any(serve)));
    router.route("/remote.php/{*path}", any(nextcloud::serve)).with_state(DavServer {
        api,
        locks: DavLocks::default(),
        failed_uploads: FailedUploads::default(),
        vacated_modes: Arc::default(),
        turns: Arc::default(),
        nextcloud,
    })
}

/// Answers `OPTIONS`.
pub fn capabilities() -> Response {
    [("dav", "1, 2"), ("ms-author-via", "DAV"), ("allow", METHODS)].into_response()
}

async fn serve(
    State(server): State<DavServer>,
    Extension(scope): Extension<LoginScope>,
    request: Request,
) -> HttpResult {
    let path = path_below_top(request.uri().path())?;
    server.call(scope, request, path)?.dispatch().await
}

impl DavServer {
    fn call(&self, scope: LoginScope, request: Request, path: Vec<String>) -> HttpResult<DavCall> {
        let (request, body) = request.into_parts();
        let address = DriveAddress::of(&request, &path)?;
        let api = ApiState { node: self.api.node.for_login(request.extensions.get()), ..self.api.clone() };
        let body = IncomingBody::new(body);
        Ok(DavCall {
            api,
            locks: self.locks.clone(),
            failed_uploads: self.failed_uploads.clone(),
            vacated_modes: self.vacated_modes.clone(),
            turns: self.turns.clone(),
            client: ClientProfile::of(&request.headers),
            request,
            body,
            address,
            scope,
            path,
            nextcloud: None,
        })
    }
}

/// Splits `path` into the stored name and the path inside it. Fails for the root of the drive.
fn split_name(path: &[String]) -> HttpResult<(&String, &[String])> {
    path.split_first().ok_or_else(|| failure(StatusCode::FORBIDDEN, "the top level of the drive cannot be changed"))
}

async fn dated_entry(view: &View, inside: &[String]) -> HttpResult<Option<FsEntry>> {
    let mut found = view.lookup(inside).await?;
    if let Some((_, above)) = inside.split_last() {
        view.date(above, found.as_mut_slice(), false).await;
        view.note_logs(above, found.as_mut_slice()).await;
    }
    Ok(found)
}

fn not_found(path: &[String]) -> HttpFailure {
    failure(StatusCode::NOT_FOUND, format!("{} does not exist", path.join("/")))
}

/// Returns the entity tag of a file. It depends only on the file's bytes, so that changing properties does not make a
/// conditional write fail. The tag of a database also covers its log file, because a write replaces the log too.
fn entity_tag(entry: &FsEntry) -> Option<String> {
    let cid = match entry.log {
        _ if entry.content.size == 0 => "empty".to_owned(),
        Some(log) => blake3::hash(format!("{} {log}", entry.content.cid).as_bytes()).to_string(),
        None => entry.content.cid.to_string(),
    };
    // Shorten the tag, because some clients limit the length of a conditional header. The last 26 characters hold over
    // 100 bits of the hash.
    (entry.kind == ContentKind::File).then(|| format!("\"{}\"", &cid[cid.len().saturating_sub(26)..]))
}

fn http_date(seconds: i64) -> String {
    let time = Timestamp::from_second(seconds.max(MIN_SECONDS)).unwrap_or(Timestamp::MAX);
    DateTimePrinter::new().timestamp_to_rfc9110_string(&time).unwrap_or_default()
}

/// Parses an HTTP date into Unix seconds. `httpdate` is only the fallback, because it understands HTTP's two obsolete
/// formats but not years before 1970.
fn parse_http_date(text: &str) -> Option<i64> {
    let usual = DateTimeParser::new().parse_timestamp(text.trim()).ok();
    Some(usual.or_else(|| httpdate::parse_http_date(text.trim()).ok()?.try_into().ok())?.as_second())
}

/// Adds the entity tag and time of a file to a response.
fn with_validators(mut response: Response, file: &FsEntry) -> Response {
    for (name, value) in [(header::ETAG, entity_tag(file)), (header::LAST_MODIFIED, Some(http_date(file.modified)))] {
        response
            .headers_mut()
            .extend(value.and_then(|value| HeaderValue::try_from(value).ok()).map(|value| (name, value)));
    }
    response
}

impl DavCall {
    async fn dispatch(&self) -> HttpResult {
        let method = self.request.method.as_str();
        if self.scope.read_only && !matches!(method, "OPTIONS" | "GET" | "HEAD" | "PROPFIND") {
            return Err(LoginScope::reading_refusal().into());
        }
        self.check_scope(&self.path).await?;
        if matches!(method, "PROPPATCH" | "PUT" | "MKCOL" | "DELETE" | "MOVE" | "LOCK") {
            self.check_may_change(&self.path).await?;
        }
        match method {
            "PUT" if self.is_rclone() => {
                let upload = self.failed_uploads.watch(&self.path);
                self.put().await.inspect(|_| upload.succeed())
            }
            "DELETE" if self.is_rclone() && self.failed_uploads.take(&self.path) => Err(failure(
                StatusCode::CONFLICT,
                "the failed upload left nothing to clean up; to delete the file, repeat the request",
            )),
            "OPTIONS" => Ok(capabilities()),
            "GET" | "HEAD" => self.get().await,
            "PROPFIND" => self.find_properties().await,
            "PROPPATCH" => self.patch_properties().await,
            "PUT" => self.put().await,
            "MKCOL" => self.make_folder().await,
            "DELETE" => self.delete().await,
            "COPY" => self.transfer(false).await,
            "MOVE" => self.transfer(true).await,
            "LOCK" => self.lock().await,
            "UNLOCK" => self.unlock().await,
            _ => Ok((StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, METHODS)]).into_response()),
        }
    }

    /// Refuses a path outside the stored folders that the device's login may access.
    async fn check_scope(&self, path: &[String]) -> HttpResult<()> {
        let Some(name) = path.first() else { return Ok(()) };
        if !self.scope.sees(name) && matches!(self.request.method.as_str(), "PUT" | "MKCOL" | "MOVE") {
            self.fs().names().note_write_outside(name);
        }
        Ok(self.scope.check_new(self.fs(), name).await?)
    }

    /// Refuses changes to a restic repository unless the request has the owner's token. Phones have the drive's
    /// password, and could otherwise bypass `--append-only`. Also, a file manager that wrote its hidden files there
    /// would replace restic as the name's writer.
    async fn check_may_change(&self, path: &[String]) -> HttpResult<()> {
        if path.is_empty() || self.request.extensions.get::<OwnerRights>().is_some() {
            return Ok(());
        }
        self.fs().writer().refresh_name(&path[0]).await;
        match self.fs().is_closed_to_drive(&path[0]).await {
            Ok(true) => Err(failure(
                StatusCode::FORBIDDEN,
                format!("{} is a restic repository, which is read-only on the drive", path[0]),
            )),
            Err(why) if !why.is_unused_name() => Err(why.into()),
            _ => Ok(()),
        }
    }

    fn fs(&self) -> &Fs {
        self.api.node.fs()
    }

    fn header(&self, name: &str) -> Option<&str> {
        header_text(&self.request.headers, name)
    }

    /// Returns the path on the drive to which a `COPY` or `MOVE` leads.
    fn destination(&self) -> HttpResult<Vec<String>> {
        let missing = || failure(StatusCode::BAD_REQUEST, "the destination is missing");
        self.address.path_of(self.header("destination").ok_or_else(missing)?)
    }

    fn is_rclone(&self) -> bool {
        self.client.kind == ClientKind::Rclone
    }

    fn number(&self, header: &str) -> Option<u64> {
        self.header(header)?.parse().ok()
    }

    fn login(&self) -> Option<&LoginLine> {
        self.request.extensions.get()
    }

    /// Returns the entry at `path`, which must not be the root of the drive.
    async fn lookup(&self, path: &[String]) -> HttpResult<Option<FsEntry>> {
        let (name, inside) = split_name(path)?;
        match self.fs().writer().view(name).await {
            Err(why) if why.is_unused_name() => Ok(None),
            view => dated_entry(&view?, inside).await,
        }
    }

    /// Returns the file or folder at `path`. WebDAV has no symbolic links, so those are hidden.
    async fn entry(&self, path: &[String]) -> HttpResult<Option<FsEntry>> {
        Ok(self.lookup(path).await?.filter(|entry| entry.kind != ContentKind::Symlink))
    }

    async fn get(&self) -> HttpResult {
        let folder = || "This is a WebDAV folder. Open it with a file manager.\n".into_response();
        if self.path.is_empty() {
            return Ok(folder());
        }
        let file = self.entry(&self.path).await?.ok_or_else(|| not_found(&self.path))?;
        if file.kind == ContentKind::Directory {
            return Ok(folder());
        }
        let response = match self.check_validators(Some(&file)) {
            Err(HttpFailure { status: StatusCode::NOT_MODIFIED, .. }) => StatusCode::NOT_MODIFIED.into_response(),
            Err(why) => return Err(why),
            Ok(()) => {
                let is_same =
                    |of: &str| entity_tag(&file).as_deref() == Some(of) || parse_http_date(of) == Some(file.modified);
                let range = self.header("range").filter(|_| self.header("if-range").is_none_or(is_same));
                file_response(&self.api, &file, &self.request.method, range).await?
            }
        };
        // A client that reads only the start of a file is looking for a thumbnail or a date.
        let size = file.content.size;
        let reaches_end =
            |range: &HeaderValue| range.as_bytes().ends_with(format!("-{}/{size}", size.saturating_sub(1)).as_bytes());
        if self.request.method == Method::GET && response.headers().get(header::CONTENT_RANGE).is_none_or(reaches_end) {
            self.note_download(&file).await;
        }
        Ok(with_validators(response, &file))
    }
}

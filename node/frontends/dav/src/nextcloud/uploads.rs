//! Nextcloud's multi-part uploads. A client creates an upload folder with `MKCOL`, sends each part with `PUT`, and
//! finishes with a `MOVE` of `.file`, which is handled as an ordinary `PUT` of the assembled file.
//!
//! The Android app does not send the total length, so missing parts could go unnoticed. A restart therefore discards
//! the whole upload, and later parts are refused.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::PathBuf,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use axum::{
    body::Body,
    http::{Method, StatusCode, header},
    response::IntoResponse as _,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_api::http::files::{BodyClaims, HttpFailure, HttpResult, IncomingBody, failure};
use p2p_node_daemon::{identity::scope::LoginScope, node::LocalNode};
use p2p_node_util::{io_reason::reason, lock};
use p2p_node_vfs::SpaceClaim;
use tokio::{io::AsyncReadExt as _, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{
    NextcloudState,
    part::{FRAME_BYTES, SealedPart},
    unavailable,
};
use crate::{DavCall, capabilities, properties::DavResource};

/// The subdirectory of the data directory that holds the upload parts.
const DIRECTORY: &str = "uploads";
/// How long an upload waits for its next part.
const IDLE_TIME: Duration = Duration::from_hours(24);
/// Limits on the open uploads and parts of one login. Beyond them, a new upload evicts the login's least recently used
/// upload, and a new part is refused. Each part takes about 300 bytes of memory.
const MAX_UPLOADS: usize = 64;
const MAX_PARTS: usize = 20_000;
const MAX_NAME_BYTES: usize = 64;
/// Disk space that must remain free while parts are received. During assembly, about one part is on the disk twice.
const SPARE_BYTES: u64 = 64 << 20;

/// Identifies an upload by the login's id (empty for the machine's own password) and the name of the upload folder.
type UploadKey = (String, String);

pub(super) struct PartedUploads {
    directory: PathBuf,
    open: Mutex<HashMap<UploadKey, PartedUpload>>,
}

struct PartedUpload {
    /// The parts, keyed by the number at the start of each part's name.
    parts: BTreeMap<u64, UploadPart>,
    announced_bytes: Option<u64>,
    used: Instant,
    _expiry: AbortOnDropHandle<Option<Option<()>>>,
}

struct UploadPart {
    name: String,
    /// The part's offset in the file, if the client has sent it.
    offset: Option<u64>,
    /// The stored part. `None` while it is being received, or if its transfer was interrupted.
    content: Option<(SealedPart, SpaceClaim)>,
}

fn unknown() -> HttpFailure {
    failure(StatusCode::NOT_FOUND, "this upload is no longer active, or the daemon was restarted: send the file again")
}

fn unwritable(why: &io::Error) -> HttpFailure {
    failure(StatusCode::INSUFFICIENT_STORAGE, format!("the part cannot be stored: {}", reason(why)))
}

/// Parses the number in a part's name: `7`, `00007`, or the first byte offset in rclone's `FIRST-LAST`.
fn number_of(name: &str) -> HttpResult<u64> {
    match name.split('-').next().map(str::parse) {
        Some(Ok(number)) if name.len() <= MAX_NAME_BYTES => Ok(number),
        _ => Err(failure(StatusCode::BAD_REQUEST, "the name of a part must be a number")),
    }
}

impl UploadPart {
    fn bytes(&self) -> Option<u64> {
        Some(self.content.as_ref()?.0.bytes)
    }
}

impl PartedUpload {
    /// Returns whether no part is missing. Clients count from 0 or from 1.
    fn is_whole(&self) -> bool {
        let mut bytes = 0;
        let first = u64::from(!self.parts.contains_key(&0));
        for (expected, (number, part)) in (first..).zip(&self.parts) {
            let follows = part.offset.map_or(*number == expected || *number == bytes, |offset| offset == bytes);
            match part.bytes() {
                Some(length) if follows => bytes += length,
                _ => return false,
            }
        }
        self.announced_bytes.map_or(!self.parts.is_empty(), |announced| announced == bytes)
    }
}

impl PartedUploads {
    pub(super) fn start(node: &LocalNode) -> Arc<Self> {
        let directory = node.data_dir().join(DIRECTORY);
        let _usually_absent = std::fs::remove_dir_all(&directory);
        Arc::new(Self { directory, open: Mutex::default() })
    }

    fn with<T>(&self, key: &UploadKey, visit: impl FnOnce(&mut PartedUpload) -> T) -> HttpResult<T> {
        let mut open = lock(&self.open);
        let upload = open.get_mut(key).ok_or_else(unknown)?;
        upload.used = Instant::now();
        Ok(visit(upload))
    }

    async fn expire(uploads: Weak<Self>, key: UploadKey) -> Option<()> {
        loop {
            let end = lock(&uploads.upgrade()?.open).get(&key)?.used + IDLE_TIME;
            if end <= Instant::now() {
                return lock(&uploads.upgrade()?.open).remove(&key).map(drop);
            }
            tokio::time::sleep_until(end).await;
        }
    }

    fn begin(self: &Arc<Self>, call: &DavCall, key: UploadKey) -> HttpResult<()> {
        let announced_bytes = call.number("oc-total-length");
        let mut open = lock(&self.open);
        if open.contains_key(&key) {
            return Err(failure(StatusCode::METHOD_NOT_ALLOWED, "it already exists"));
        }
        call.fs().names().check_announced(announced_bytes.unwrap_or(0))?;
        let own = || open.iter().filter(|((login, _), _)| *login == key.0);
        if own().count() >= MAX_UPLOADS
            && let Some(idlest) = own().min_by_key(|(_, upload)| upload.used).map(|(key, _)| key.clone())
        {
            open.remove(&idlest);
        }
        let expiry =
            AbortOnDropHandle::new(call.api.node.tasks().task(Self::expire(Arc::downgrade(self), key.clone())));
        open.insert(
            key,
            PartedUpload { parts: BTreeMap::new(), announced_bytes, used: Instant::now(), _expiry: expiry },
        );
        Ok(())
    }

    /// Returns the number and the total size in bytes of the parts that a login has waiting.
    fn waiting(&self, login: &str) -> (usize, u64) {
        let open = lock(&self.open);
        let parts = || open.iter().filter(|(key, _)| key.0 == login).flat_map(|(_, upload)| upload.parts.values());
        (parts().count(), parts().filter_map(UploadPart::bytes).sum())
    }

    /// Stores a part. If it is refused, the whole upload ends: Android never deletes a failed upload, whose earlier
    /// parts would use up the quota for a day. After a broken connection the upload stays, and can be resumed.
    async fn receive(&self, call: &DavCall, key: &UploadKey, name: &str) -> HttpResult<()> {
        let stored = self.store_part(call, key, name).await;
        if stored.as_ref().is_err_and(|why| why.is_temporary) {
            lock(&self.open).remove(key);
        }
        stored
    }

    async fn store_part(&self, call: &DavCall, key: &UploadKey, name: &str) -> HttpResult<()> {
        let number = number_of(name)?;
        let offset = call.number("oc-chunk-offset").or(name.contains('-').then_some(number));
        let part = |content| UploadPart { name: name.to_owned(), offset, content };
        if self.waiting(&key.0).0 >= MAX_PARTS {
            let why = format!("a device can have at most {MAX_PARTS} parts waiting");
            return Err(failure(StatusCode::PAYLOAD_TOO_LARGE, why).temporary());
        }
        self.with(key, |upload| upload.parts.insert(number, part(None)))?;
        let (_, waiting_bytes) = self.waiting(&key.0);
        let (mut sealed, mut file) = SealedPart::create(&self.directory).await.map_err(|why| unwritable(&why))?;
        let mut space = call.fs().names().claim_space();
        let mut body = call.body.reader(BodyClaims::default());
        let mut frame = Vec::new();
        let broken = |why: io::Error| failure(StatusCode::BAD_REQUEST, why.to_string());
        while (&mut body).take(FRAME_BYTES).read_to_end(&mut frame).await.map_err(broken)? > 0 {
            space.grow_outside(frame.len() as u64, waiting_bytes)?;
            if !call.api.node.status().can_spare(SPARE_BYTES) {
                return Err(unwritable(&io::ErrorKind::StorageFull.into()));
            }
            sealed.append(&mut file, &mut frame).await.map_err(|why| unwritable(&why))?;
        }
        self.with(key, |upload| {
            upload.announced_bytes = call.number("oc-total-length").or(upload.announced_bytes);
            upload.parts.insert(number, part(Some((sealed, space))));
        })
    }

    async fn list(&self, call: &DavCall, key: &UploadKey) -> HttpResult {
        let mut all = vec![DavResource { path: call.path.clone(), ..DavResource::default() }];
        let describe = |part: &UploadPart| {
            let path = vec![key.1.clone(), part.name.clone()];
            Some(DavResource { path, size: Some(part.bytes()?), ..DavResource::default() })
        };
        self.with(key, |upload| {
            // Discard incomplete parts. The client resumes after the parts in this listing, and may split the rest of
            // the file differently.
            upload.parts.retain(|_, part| part.content.is_some());
            all.extend(upload.parts.values().filter_map(describe));
        })?;
        all.truncate(if call.header("depth") == Some("0") { 1 } else { usize::MAX });
        Ok(call.property_query().await?.respond(Box::new(all.into_iter())))
    }

    /// Returns the assembled file as a body. Reading the body ends the upload and deletes each part after it is read.
    /// If the `PUT` is refused before the body is read, the upload stays open.
    fn content(self: Arc<Self>, key: UploadKey) -> Body {
        let take = async move {
            let upload = lock(&self.open).remove(&key).filter(PartedUpload::is_whole);
            let parts = upload.ok_or_else(|| io::Error::other("its parts have changed"))?.parts.into_values();
            // Release the space reserved for the parts, because the `PUT` makes its own reservation.
            let parts = Vec::from_iter(parts.filter_map(|part| Some(part.content?.0)));
            io::Result::Ok(stream::iter(parts).then(SealedPart::read).try_flatten())
        };
        Body::from_stream(stream::once(take).try_flatten())
    }
}

impl NextcloudState {
    pub(super) async fn serve_uploads(self: Arc<Self>, call: DavCall) -> HttpResult {
        if call.scope.read_only {
            return Err(LoginScope::reading_refusal().into());
        }
        let (folder, inside) = call.path.split_first().ok_or_else(unknown)?;
        let key = (call.login().map(|login| login.id.clone()).unwrap_or_default(), folder.clone());
        let uploads = &self.uploads;
        let status = match (call.request.method.as_str(), inside) {
            ("OPTIONS", _) => return Ok(capabilities()),
            ("PROPFIND", []) => return uploads.list(&call, &key).await,
            ("MOVE", [name]) if name == ".file" => return self.assemble(call, key).await,
            ("MKCOL", []) => uploads.begin(&call, key).map(|()| StatusCode::CREATED)?,
            ("PUT", [name]) => uploads.receive(&call, &key, name).await.map(|()| StatusCode::CREATED)?,
            ("DELETE", []) => lock(&uploads.open).remove(&key).map(|_| StatusCode::NO_CONTENT).ok_or_else(unknown)?,
            ("DELETE", [name]) => {
                let number = number_of(name)?;
                uploads.with(&key, |upload| upload.parts.remove(&number)).map(|_| StatusCode::NO_CONTENT)?
            }
            _ => StatusCode::METHOD_NOT_ALLOWED,
        };
        Ok(status.into_response())
    }

    async fn assemble(self: Arc<Self>, mut call: DavCall, key: UploadKey) -> HttpResult {
        call.path = call.destination()?;
        let is_whole = self.uploads.with(&key, |upload| {
            upload.announced_bytes = call.number("oc-total-length").or(upload.announced_bytes);
            upload.is_whole()
        })?;
        if !is_whole {
            let why = "nothing was stored: a part is missing, or the parts do not have the announced length";
            return Err(failure(StatusCode::BAD_REQUEST, why));
        }
        if call.header("overwrite").is_some_and(|allowed| allowed.eq_ignore_ascii_case("F")) {
            call.request.headers.insert(header::IF_NONE_MATCH, header::HeaderValue::from_static("*"));
        }
        call.request.method = Method::PUT;
        call.body = IncomingBody::new(self.uploads.clone().content(key));
        // Assemble the file in a separate task, so that it completes even if the client times out. The client then
        // finds the file when it retries.
        let putting = call.api.node.tasks().clone().task(async move { self.serve_files(&call).await });
        putting.await.ok().flatten().ok_or_else(|| unavailable("the daemon is stopping"))?
    }
}

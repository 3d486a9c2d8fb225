//! restic's REST protocol at `/restic/NAME/` (restic's references, "REST Backend", versions 1 and 2).
//!
//! A name has the layout of a local repository, so `get NAME` gives one. A pack is acknowledged once its chunks are
//! copied, and any other file once it is published, together with all packs before it. So no version has an index
//! without its packs.

mod reader_locks;

use std::sync::Arc;

use aws_lc_rs::digest::SHA256;
use axum::{
    Json, Router,
    extract::{Request, State},
    http::{Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
    routing::any,
};
use p2p_node_api::{
    commands::{
        edit::{create, is_unused_name, new_name},
        publish::format_failures,
    },
    http::{
        files::{
            BodyClaims, HttpFailure, HttpResult, IncomingBody, failure, file_response, header_text, path_below_top,
        },
        repository::{CONFIG, FOLDERS, is_repository, is_restic_id, never_had_content},
    },
    routes::ApiState,
};
use p2p_node_fs::{
    tree::{TreeEdit, TreeError, TreePath},
    volume::{Volume, VolumeEntry},
};
use p2p_node_local::node::LocalNode;
use p2p_protocol::{
    PeerId,
    catalogue::{ContentKind, WriterKind::Restic},
};
use serde_json::json;

use self::reader_locks::{MAX_LOCK_BYTES, ReaderLocks};

const V1: &str = "application/vnd.x.restic.rest.v1";
const V2: &str = "application/vnd.x.restic.rest.v2";
const PACKS: &str = "data";
const LOCKS: &str = "locks";
/// Copies without which a write fails, if there are as many machines. A backup thus goes on while one of three is away,
/// and what it stored outlasts the loss of any machine.
const MIN_COPIES: u8 = 2;

#[derive(Clone)]
struct ResticServer {
    api: ApiState<LocalNode>,
    append_only: bool,
    reader_locks: ReaderLocks,
}

/// One request for a repository.
struct ResticCall<'a> {
    server: &'a ResticServer,
    name: &'a str,
    volume: Arc<Volume>,
    request: &'a Parts,
    body: &'a IncomingBody,
}

/// Returns the routes below `/restic/`. With `append_only`, nothing but locks can be deleted.
pub fn routes(api: ApiState<LocalNode>, append_only: bool) -> Router {
    let server = ResticServer { api, append_only, reader_locks: ReaderLocks::default() };
    let paths = ["/restic", "/restic/", "/restic/{*path}"];
    paths.into_iter().fold(Router::new(), |all, path| all.route(path, any(serve))).with_state(server)
}

async fn serve(State(server): State<ResticServer>, request: Request) -> HttpResult {
    let (request, body) = request.into_parts();
    let outcome = dispatch(&server, &request, &IncomingBody::new(body)).await;
    outcome.map_err(|why| if why.status == StatusCode::CONFLICT { lasting(why) } else { why })
}

/// Gives a refusal a status at which restic stops. It repeats all but 401, 403, 404, 416 and 507 for fifteen minutes.
fn lasting(why: HttpFailure) -> HttpFailure {
    HttpFailure { status: StatusCode::FORBIDDEN, ..why }
}

async fn dispatch(server: &ResticServer, request: &Parts, body: &IncomingBody) -> HttpResult {
    let path = path_below_top(request.uri.path()).map_err(lasting)?;
    let path: Vec<_> = path.iter().map(String::as_str).collect();
    let malformed =
        || failure(StatusCode::FORBIDDEN, "the address of a repository is /restic/NAME/, and a name has no slash");
    let (name, path) = path.split_first().ok_or_else(malformed)?;
    let call = ResticCall { server, name, volume: server.api.node.services().volumes.open(name), request, body };
    let file = match (path, &request.method) {
        ([], &Method::POST) if request.uri.query() == Some("create=true") => return call.create().await,
        ([], &Method::DELETE) => {
            return Err(failure(StatusCode::FORBIDDEN, "a whole repository is removed with `p2p-node rm`"));
        }
        ([CONFIG], _) => vec![CONFIG],
        ([kind], &Method::GET) if FOLDERS.contains(kind) => return call.list(kind).await,
        ([PACKS, id], _) if is_restic_id(id) => vec![PACKS, &id[..2], id],
        ([kind, id], _) if FOLDERS.contains(kind) && is_restic_id(id) => vec![*kind, id],
        ([kind, file], &Method::GET | &Method::HEAD) if FOLDERS.contains(kind) && *file != CONFIG => {
            return Err(not_found());
        }
        _ => return Err(malformed()),
    };
    let file: TreePath = file.into_iter().map(str::to_owned).collect();
    // Every restic command begins with the configuration. Its other files never change.
    if file[0] == CONFIG || !matches!(request.method, Method::GET | Method::HEAD) {
        call.volume.refresh().await;
    }
    call.check_access().await?;
    match request.method {
        Method::GET | Method::HEAD => call.read(&file).await,
        Method::POST => call.save(&file).await.map(|()| Response::default()),
        Method::DELETE => call.delete(&file).await.map(|()| Response::default()),
        _ => Err(failure(StatusCode::METHOD_NOT_ALLOWED, "restic uses GET, HEAD, POST and DELETE")),
    }
}

fn not_found() -> HttpFailure {
    failure(StatusCode::NOT_FOUND, "the repository has no such file")
}

impl ResticCall<'_> {
    /// Refuses a name that has, or had, other content than a repository. An unused name is not found later.
    async fn check_access(&self) -> HttpResult<()> {
        let services = self.server.api.node.services();
        let is_open =
            async { Ok(is_repository(&self.volume).await? || never_had_content(services, &self.volume).await?) };
        match is_open.await {
            Ok(false) => Err(failure(
                StatusCode::FORBIDDEN,
                format!("{} is in use and is no restic repository; choose another name", self.name),
            )),
            Err(why) if !is_unused_name(&why) => Err(why.into()),
            _ => Ok(()),
        }
    }

    async fn create(&self) -> HttpResult {
        let node = &self.server.api.node;
        self.volume.refresh().await;
        self.check_access().await?;
        if self.volume.lock().await.is_err_and(|why| is_unused_name(&why)) {
            let folders = FOLDERS.map(|name| TreeEdit::MakeDirectory { path: vec![name.into()], parents: true });
            if self.name.trim() != self.name {
                return Err(failure(StatusCode::FORBIDDEN, "a name cannot begin or end with a space"));
            }
            let name = new_name(node.services(), self.name).map_err(|why| lasting(why.into()))?;
            create(node.clone(), name, folders.into()).await?;
        }
        Ok(Response::default())
    }

    async fn list(&self, kind: &str) -> HttpResult {
        self.volume.refresh().await;
        self.check_access().await?;
        let mut entries = self.entries(&[kind.to_owned()]).await?;
        let directories: Vec<_> = entries.extract_if(.., |entry| entry.kind != ContentKind::File).collect();
        for directory in directories.into_iter().filter(|entry| kind == PACKS && entry.kind == ContentKind::Directory) {
            entries.extend(self.entries(&[PACKS.to_owned(), directory.name]).await?);
        }
        let mut files: Vec<_> = entries.into_iter().map(|entry| (entry.name, entry.content.size)).collect();
        if kind == LOCKS {
            files.extend(self.server.reader_locks.list(self.name));
        }
        let is_v2 = header_text(&self.request.headers, "accept").is_some_and(|accept| accept.contains(V2));
        let item = |(name, size)| if is_v2 { json!({ "name": name, "size": size }) } else { json!(name) };
        let items: Vec<_> = files.into_iter().map(item).collect();
        Ok(([(header::CONTENT_TYPE, if is_v2 { V2 } else { V1 })], Json(items)).into_response())
    }

    /// Lists a directory, which is empty until it is made.
    async fn entries(&self, path: &[String]) -> HttpResult<Vec<VolumeEntry>> {
        match self.volume.list(path).await {
            Err(TreeError::NoFolder(_)) => Ok(Vec::new()),
            entries => Ok(entries?),
        }
    }

    async fn read(&self, path: &[String]) -> HttpResult {
        if let Some(lock) = self.server.reader_locks.get(self.name, path) {
            return Ok(lock.into_response());
        }
        let file =
            self.volume.entry(path).await?.filter(|file| file.kind == ContentKind::File).ok_or_else(not_found)?;
        let range = header_text(&self.request.headers, "range");
        file_response(&self.server.api, (&self.volume, &file), &self.request.method, range).await
    }

    async fn save(&self, path: &[String]) -> HttpResult<()> {
        let tree = match self.volume.lock_for(Restic).await {
            Ok(guard) => guard.tree().clone(),
            Err(
                TreeError::OtherWriter { .. }
                | TreeError::Read(p2p_node_content::inspect::ReadError::OtherPublisher { .. }),
            ) if path[0] == LOCKS => {
                return self.server.reader_locks.insert(self.name, path, self.body.bytes(MAX_LOCK_BYTES).await?.into());
            }
            Err(why) => return Err(why.into()),
        };
        // All other files are named after their hash, so that saving one again changes nothing.
        let digest = path.last().filter(|id| *id != CONFIG).map(|id| (&SHA256, id.clone()));
        let reader = self.body.reader(BodyClaims { digest, ..BodyClaims::default() });
        let file = self.volume.stage((&tree, Restic), path, reader, None).await?;
        // A lone machine must be able to restore, which takes a lock.
        let wanted = if path[0] == LOCKS { 0 } else { tree.head.replicas };
        self.check_copies(file.report.min, wanted, &file.report.failures)?;

        // The name may have been replaced while the file arrived.
        self.check_access().await?;
        let mut guard = self.volume.lock_for(Restic).await?;
        if path[0] == CONFIG && guard.entry(path).await?.is_some_and(|old| old.link.cid != file.link.cid) {
            return Err(failure(StatusCode::FORBIDDEN, "the repository exists already"));
        }
        let above = TreeEdit::MakeDirectory { path: path[..path.len() - 1].to_vec(), parents: true };
        let edits = vec![above, guard.put(path, &file)?];
        guard.write(Restic, edits, false).await?;
        self.publish(path, wanted).await
    }

    async fn delete(&self, path: &[String]) -> HttpResult<()> {
        if self.server.reader_locks.remove(self.name, path) {
            return Ok(());
        }
        if self.server.append_only && path[0] != LOCKS {
            return Err(failure(StatusCode::FORBIDDEN, "this machine is append-only, and deletes nothing but locks"));
        }
        let mut guard = self.volume.lock_for(Restic).await?;
        // A repeated request succeeds too.
        if guard.entry(path).await?.is_some() {
            guard.write(Restic, vec![TreeEdit::Remove { path: path.to_vec(), expected: None }], false).await?;
        } else {
            drop(guard);
        }
        self.publish(path, 0).await
    }

    /// Publishes the writes so far, unless the last was to a pack, and has `wanted` machines confirm that.
    async fn publish(&self, path: &[String], wanted: u8) -> HttpResult<()> {
        if path[0] != PACKS
            && let Some(version) = self.volume.publish().await?
        {
            let (publication, report) = (&version.publication, &version.report);
            let (confirmed, _) = self.server.api.node.services().tree.confirm(publication, publication.replicas).await;
            let failures = [&report.failures[..], &confirmed.failures].concat();
            self.check_copies(confirmed.copies.min(report.min), wanted, &failures)?;
        }
        Ok(())
    }

    fn check_copies(&self, copies: u8, wanted: u8, failures: &[(PeerId, String)]) -> HttpResult<()> {
        let locate = &self.server.api.node.services().locate;
        if usize::from(copies) >= locate.seen().min(wanted.min(MIN_COPIES).into()) {
            return Ok(());
        }
        let away = locate.missing();
        let are_full = away.is_empty()
            && locate.storing().iter().any(|(peer, _, flags)| {
                flags.full || failures.iter().any(|(of, why)| of == peer && why.contains("space"))
            });
        let status = if are_full { StatusCode::INSUFFICIENT_STORAGE } else { StatusCode::SERVICE_UNAVAILABLE };
        let reasons = format_failures(failures, &away, |peer| locate.display_name(peer));
        Err(failure(status, format!("the backup would have no second copy{reasons}")))
    }
}

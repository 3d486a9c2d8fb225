//! Serves restic's REST protocol at `/restic/NAME/` (restic's references, "REST Backend", versions 1 and 2).
//!
//! Each repository is a stored name with the layout of a local repository, so `get NAME` yields a usable repository. A
//! pack is acknowledged once its chunks are replicated. Any other file is acknowledged once it is published, together
//! with all earlier packs, so no version contains an index without its packs. Lock files do not create versions.

use aws_lc_rs::digest::SHA256;
use axum::{
    Json, Router,
    extract::{Request, State},
    http::{Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
    routing::any,
};
use p2p_node_api::{
    http::files::{
        BodyClaims, HttpFailure, HttpResult, IncomingBody, failure, file_response, header_text, path_below_top,
    },
    routes::ApiState,
};
use p2p_node_daemon::node::LocalNode;
use p2p_node_vfs::{
    Author, BACKUP_MARK, Durability, Fs, FsEntry, FsError, If, MAX_LOCK_BYTES, REPOSITORY_CONFIG as CONFIG,
    REPOSITORY_FOLDERS as FOLDERS, View, is_restic_id, trees::TreePath,
};
use p2p_protocol::catalogue::ContentKind;
use serde_json::json;

const V1: &str = "application/vnd.x.restic.rest.v1";
const V2: &str = "application/vnd.x.restic.rest.v2";
const PACKS: &str = "data";
const LOCKS: &str = "locks";

#[derive(Clone)]
struct ResticServer {
    api: ApiState<LocalNode>,
    append_only: bool,
}

/// One request for a repository.
struct ResticCall<'a> {
    server: &'a ResticServer,
    name: &'a str,
    fs: &'a Fs,
    request: &'a Parts,
    body: &'a IncomingBody,
}

/// Returns the routes below `/restic/`. With `append_only`, nothing but locks can be deleted.
pub fn routes(api: ApiState<LocalNode>, append_only: bool) -> Router {
    let server = ResticServer { api, append_only };
    let paths = ["/restic", "/restic/", "/restic/{*path}"];
    paths.into_iter().fold(Router::new(), |all, path| all.route(path, any(serve))).with_state(server)
}

async fn serve(State(server): State<ResticServer>, request: Request) -> HttpResult {
    let (request, body) = request.into_parts();
    let outcome = dispatch(&server, &request, &IncomingBody::new(body)).await;
    outcome.map_err(|why| if why.status == StatusCode::CONFLICT { lasting(why) } else { why })
}

/// Changes a failure's status to 403, so that restic gives up immediately. It retries every status except 401, 403,
/// 404, 416 and 507 for fifteen minutes.
fn lasting(why: HttpFailure) -> HttpFailure {
    HttpFailure { status: StatusCode::FORBIDDEN, ..why }
}

async fn dispatch(server: &ResticServer, request: &Parts, body: &IncomingBody) -> HttpResult {
    let path = path_below_top(request.uri.path()).map_err(lasting)?;
    let path: Vec<_> = path.iter().map(String::as_str).collect();
    let malformed = || {
        failure(StatusCode::FORBIDDEN, "the address of a repository is /restic/NAME/, and NAME cannot contain a slash")
    };
    let (name, path) = path.split_first().ok_or_else(malformed)?;
    let call = ResticCall { server, name, fs: server.api.node.fs(), request, body };
    let file = match (path, &request.method) {
        ([], &Method::POST) if request.uri.query() == Some("create=true") => return call.create().await,
        ([], &Method::DELETE) => {
            return Err(failure(StatusCode::FORBIDDEN, "use `p2p-node rm` to remove a whole repository"));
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
    // Ask the peers for a newer version only before writes and when the configuration is read, which every restic
    // command does first. The other files never change.
    if file[0] == CONFIG || !matches!(request.method, Method::GET | Method::HEAD) {
        call.fs.writer().refresh_name(name).await;
    }
    call.check_access().await?;
    match request.method {
        Method::GET | Method::HEAD => call.read(&file).await,
        Method::POST => call.save(&file).await.map(|()| Response::default()),
        Method::DELETE => call.delete(&file).await.map(|()| Response::default()),
        _ => Err(failure(StatusCode::METHOD_NOT_ALLOWED, "only GET, HEAD, POST and DELETE are supported")),
    }
}

fn not_found() -> HttpFailure {
    failure(StatusCode::NOT_FOUND, "the repository has no such file")
}

impl ResticCall<'_> {
    /// Refuses a name that contains, or used to contain, anything other than a restic repository. An unused name
    /// passes, and is reported as not found later.
    async fn check_access(&self) -> HttpResult<()> {
        match self.fs.is_open_to_restic(self.name).await {
            Ok(false) => Err(failure(
                StatusCode::FORBIDDEN,
                format!("{} is in use and is not a restic repository; choose another name", self.name),
            )),
            Err(why) if !why.is_unused_name() => Err(why.into()),
            _ => Ok(()),
        }
    }

    async fn create(&self) -> HttpResult {
        self.fs.writer().refresh_name(self.name).await;
        self.check_access().await?;
        if self.fs.writer().view(self.name).await.is_err_and(|why| why.is_unused_name()) {
            if self.name.trim() != self.name {
                return Err(failure(StatusCode::FORBIDDEN, "a name cannot begin or end with a space"));
            }
            let mut transaction = self.fs.writer().begin_new(self.name).await.map_err(|why| match why {
                FsError::BadName { .. } => lasting(why.into()),
                why => why.into(),
            })?;
            FOLDERS.into_iter().for_each(|name| transaction.mkdir(&[name.to_owned()], true));
            transaction.commit(Durability::Copies).await?;
        }
        Ok(Response::default())
    }

    async fn list(&self, kind: &str) -> HttpResult {
        self.fs.writer().refresh_name(self.name).await;
        self.check_access().await?;
        let view = self.fs.writer().view(self.name).await?;
        let mut entries = entries_of(&view, &[kind.to_owned()]).await?;
        let directories: Vec<_> = entries.extract_if(.., |entry| entry.kind != ContentKind::File).collect();
        for directory in directories.into_iter().filter(|entry| kind == PACKS && entry.kind == ContentKind::Directory) {
            entries.extend(entries_of(&view, &[PACKS.to_owned(), directory.name]).await?);
        }
        let mut files: Vec<_> = entries.into_iter().map(|entry| (entry.name, entry.content.size)).collect();
        if kind == LOCKS {
            files.extend(self.fs.repository_locks(self.name)?.into_iter().map(|(id, lock)| (id, lock.len() as u64)));
        }
        let is_v2 = header_text(&self.request.headers, "accept").is_some_and(|accept| accept.contains(V2));
        let item = |(name, size)| if is_v2 { json!({ "name": name, "size": size }) } else { json!(name) };
        let items: Vec<_> = files.into_iter().map(item).collect();
        Ok(([(header::CONTENT_TYPE, if is_v2 { V2 } else { V1 })], Json(items)).into_response())
    }

    async fn lookup(&self, path: &[String]) -> HttpResult<Option<FsEntry>> {
        Ok(self.fs.writer().view(self.name).await?.lookup(path).await?)
    }

    async fn read(&self, path: &[String]) -> HttpResult {
        if path[0] == LOCKS
            && let Some((_, lock)) = self.fs.repository_locks(self.name)?.into_iter().find(|(id, _)| *id == path[1])
        {
            return Ok(lock.into_response());
        }
        let file = self.lookup(path).await?.filter(|file| file.kind == ContentKind::File).ok_or_else(not_found)?;
        let range = header_text(&self.request.headers, "range");
        file_response(&self.server.api, &file, &self.request.method, range).await
    }

    /// Returns whether the client is a p2p-node that writes its backup.
    fn is_from_node(&self) -> bool {
        header_text(&self.request.headers, "user-agent").is_some_and(|agent| agent.starts_with("p2p-node/"))
    }

    async fn save(&self, path: &[String]) -> HttpResult<()> {
        if path[0] == LOCKS {
            // Fail if the repository does not exist, so that no lock is created for it.
            self.fs.writer().view(self.name).await?;
            return Ok(self.fs.lock_repository(self.name, &path[1], self.body.bytes(MAX_LOCK_BYTES).await?).await?);
        }
        let mut transaction = self.fs.writer().begin_write(self.name, Author::Restic).await?;
        // Every file except the configuration is named after its SHA-256. Verifying this ensures that saving a file
        // again cannot change it.
        let digest = path.last().filter(|id| *id != CONFIG).map(|id| (&SHA256, id.clone()));
        let reader = self.body.reader(BodyClaims { digest, ..BodyClaims::default() });
        let file = transaction.stage(path, reader, None).await?;
        // Check again, because the name may have been replaced during the upload.
        self.check_access().await?;
        if path[0] == CONFIG {
            match self.lookup(path).await? {
                Some(old) if old.link.cid == file.link.cid => {}
                Some(_) => return Err(failure(StatusCode::FORBIDDEN, "the repository already exists")),
                None => transaction.expect(path, If::Absent),
            }
        }
        let mark = [BACKUP_MARK.to_owned()];
        if self.is_from_node() && self.lookup(&mark).await?.is_none() {
            let empty = transaction.stage(&mark, Box::new(std::io::Cursor::new([])), None).await?;
            transaction.put_file(&mark, empty);
        }
        transaction.mkdir(&path[..path.len() - 1], true);
        transaction.put_file(path, file);
        Ok(transaction.commit(durability(path)).await.map(drop)?)
    }

    async fn delete(&self, path: &[String]) -> HttpResult<()> {
        if path[0] == LOCKS && self.fs.unlock_repository(self.name, &path[1]).await? {
            return Ok(());
        }
        if self.server.append_only && path[0] != LOCKS {
            return Err(failure(StatusCode::FORBIDDEN, "this machine is append-only: only locks can be deleted"));
        }
        // Deleting a missing file succeeds, so that the request can be repeated. A lock that is stored as a file was
        // written by an earlier release.
        if self.lookup(path).await?.is_some() {
            let mut transaction = self.fs.writer().begin_write(self.name, Author::Restic).await?;
            transaction.remove(path);
            transaction.commit(durability(path)).await?;
        }
        Ok(())
    }
}

/// Lists a directory. A directory that has not been created yet is listed as empty.
async fn entries_of(view: &View, path: &[String]) -> HttpResult<Vec<FsEntry>> {
    match view.list(path).await {
        Err(FsError::NoFolder(_)) => Ok(Vec::new()),
        entries => Ok(entries?),
    }
}

/// Returns the durability for a write to `path`. A pack is only journalled, and is published with the index that
/// follows it.
fn durability(path: &[String]) -> Durability {
    if path[0] == PACKS { Durability::Journal } else { Durability::Copies }
}

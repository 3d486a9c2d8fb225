//! An in-process client for one node's frontends: the daemon's commands, the HTTP routes and the library API.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, header},
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::TryStreamExt as _;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use p2p_node::{
    Error, Kind, Node,
    api::{
        commands::{
            ApiCommand, CommandContext, CommandHandler as _,
            cat::CatRequest,
            history::HistoryRequest,
            ls::{LsInsideRequest, LsRequest},
            share::ShareRequest,
            status::StatusRequest,
        },
        server::ServerShutdown,
    },
    identity::{
        scope::LoginScope,
        web::{self, DashboardAccess},
    },
    node::LocalNode,
    report::{CatalogueLine, EntryKind, SafetyLevel, StatusReport, VersionLine},
};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::mounted::Mounted;

/// The host address that requests name. No socket listens on it, because requests are passed directly to the router.
pub const HOST: &str = "127.0.0.1:4280";

/// The contents of a folder's files, by path. Every write in a test has unique content.
pub type Tree = BTreeMap<String, String>;

/// Why a call failed.
pub struct Failure {
    /// Whether the frontend reported that it changed nothing.
    pub is_refusal: bool,
    /// The HTTP status, if the call was an HTTP request.
    pub status: Option<u16>,
    pub message: String,
}

impl Failure {
    /// Returns a failure after which the change may or may not have been made.
    pub fn undecided(message: impl fmt::Display) -> Self {
        Self { is_refusal: false, status: None, message: message.to_string() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            is_refusal: matches!(error.kind, Kind::Usage | Kind::NotFound | Kind::Refused),
            ..Self::undecided(error)
        }
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message.trim())
    }
}

pub type Answer<T = ()> = Result<T, Failure>;

/// The credential that a request is sent with.
#[derive(Clone, Copy)]
pub enum Login<'a> {
    Dashboard,
    Drive,
    Restic,
    /// A token that need not be the current one.
    Token(&'a str),
    /// The secret in a phone's cookie.
    Phone(&'a str),
    /// A device's own WebDAV password.
    App(&'a str),
    /// A device's WebDAV password, sent by rclone.
    Rclone(&'a str),
    /// A device's password, sent with this `User-Agent`.
    Agent {
        password: &'a str,
        agent: &'a str,
    },
    /// No credential, as for a visitor who opens a share link.
    Friend,
}

#[derive(Clone)]
pub struct Client {
    pub node: LocalNode,
    /// The router is built lazily, because that costs more than starting the node and most machines of a test get no
    /// request.
    router: Arc<OnceLock<Router>>,
    access: DashboardAccess,
}

impl Client {
    /// Runs `network join` with the code of the machine's own network.
    pub async fn rejoin(&self) {
        let code = self.node.join_code().expect("a private network").to_text().to_string();
        let request = json!({ "code": code, "founded": false });
        self.command::<p2p_node::api::commands::network::JoinRequest>(request).await.expect("it joins");
    }

    pub fn new(node: LocalNode) -> Self {
        let address = HOST.parse().expect("an address");
        let access = web::save(node.data_dir(), Some(address), Vec::new()).expect("a writable data directory");
        node.serve_dashboard_at(address);
        Self { node, router: Arc::default(), access }
    }

    /// Returns the node as a program that embeds it sees it.
    pub fn library(&self) -> Node {
        self.node.clone().into()
    }

    fn router(&self) -> &Router {
        self.router.get_or_init(|| {
            let node = LocalNode::clone(&self.node);
            let address = HOST.parse().expect("an address");
            let stop = ServerShutdown { stopping: node.stopping(), cancelled: node.stopping() };
            p2p_node::web::router(address, (&self.access, Default::default()), node, Default::default(), &stop)
        })
    }

    /// Returns the machine's current dashboard credentials.
    pub fn access(&self) -> DashboardAccess {
        self.node.replaced_access().borrow().as_ref().unwrap_or(&self.access).clone()
    }

    /// Returns the paths of the dashboard's routes. They are parsed from the router's debug output, because axum has no
    /// other way to list them.
    pub fn routes(&self) -> std::collections::BTreeSet<String> {
        let described = format!("{:?}", self.router());
        let quoted = described.split('"').filter(|text| text.starts_with('/') && !text.contains("__private__axum"));
        quoted.map(str::to_owned).collect()
    }

    /// Runs a command, given as the JSON that the command line would send.
    pub async fn command<V: ApiCommand>(&self, request: Value) -> Answer<Vec<V::Answer>> {
        let request: V = serde_json::from_value(request).expect("a valid request");
        let call = CommandContext { progress: watch::Sender::default(), content: None };
        Ok(self.node.handle_command(request, call).await?.try_collect().await?)
    }

    /// Sends a request such as `GET /path`. A third word in `line` is the `Destination`, or the `Range` of a `GET`.
    pub async fn http(&self, login: Login<'_>, line: &str, body: impl Into<Body>) -> Answer<String> {
        self.http_with(login, line, None, body.into()).await
    }

    /// Creates a [`Login::Phone`] and a [`Login::App`] that are restricted by `only` and `read_only`, and returns their
    /// secrets.
    pub fn new_device(&self, only: &[&str], read_only: bool) -> (String, String) {
        let scope = LoginScope {
            only: only.iter().map(|name| (*name).to_owned()).collect(),
            read_only,
            ..LoginScope::default()
        };
        self.new_device_with("app", scope)
    }

    pub fn new_device_with(&self, label: &str, scope: LoginScope) -> (String, String) {
        let logins = self.node.logins();
        let access = self.access();
        let salt = access.login_salt();
        let (code, _) = logins.new_code(salt, None, scope.clone());
        let cookie = logins.redeem(salt, &code, "phone".to_owned()).expect("the code is new");
        (cookie, logins.new_password(salt, label.to_owned(), scope).expect("a writable data directory").0)
    }

    /// Locks a file through WebDAV, and returns the lock token.
    pub async fn lock(&self, file: &str) -> Answer<String> {
        let body = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
        let answer = self.http(Login::Drive, &format!("LOCK /dav/{file}"), body).await?;
        Ok(answer.split(['<', '>']).find(|text| text.starts_with("opaquelocktoken:")).expect("a token").to_owned())
    }

    pub async fn put_locked(&self, file: &str, token: &str, content: &str) -> Answer<String> {
        self.http_with(Login::Drive, &format!("PUT /dav/{file}"), Some(token), content.to_owned().into()).await
    }

    /// Moves `from` over the locked `file`.
    pub async fn move_locked(&self, from: &str, file: &str, token: &str) -> Answer<String> {
        self.http_with(Login::Drive, &format!("MOVE /dav/{from} /dav/{file}"), Some(token), Body::empty()).await
    }

    async fn http_with(&self, login: Login<'_>, line: &str, lock: Option<&str>, body: Body) -> Answer<String> {
        let basic = |password: &str| format!("Basic {}", BASE64_STANDARD.encode(format!("me:{password}")));
        let authorization = match login {
            Login::Dashboard => format!("Bearer {}", *self.access().token),
            Login::Token(token) => format!("Bearer {token}"),
            Login::Friend | Login::Phone(_) => String::new(),
            Login::App(password) | Login::Rclone(password) | Login::Agent { password, .. } => basic(password),
            Login::Drive => basic(&self.access().drive_password()),
            Login::Restic => basic(&self.access().restic_password()),
        };
        let words: Vec<_> = line.split(' ').collect();
        let mut request = Request::builder().method(words[0]).uri(words[1]);
        request = request.header(header::HOST, HOST).header(header::AUTHORIZATION, authorization);
        if let Login::Phone(secret) = login {
            request = request.header(header::COOKIE, format!("p2p-node-4280={secret}"));
        }
        if let Login::Rclone(_) = login {
            request = request.header(header::USER_AGENT, "rclone");
        }
        if let Login::Agent { agent, .. } = login {
            request = request.header(header::USER_AGENT, agent);
        }
        if let ["GET", _, range] = words[..] {
            request = request.header(header::RANGE, range);
        }
        if words[0] == "PROPFIND" {
            request = request.header("depth", "1");
        }
        if let Some(destination) = words.get(2) {
            request = request.header("destination", *destination);
        }
        if words[1].starts_with("/api/") {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(token) = lock {
            let resource = words.get(2).map(|destination| format!("<{destination}> ")).unwrap_or_default();
            request = request.header("if", format!("{resource}(<{token}>)"));
        }
        let response = self.send(request.body(body).expect("a valid request")).await;
        let status = response.status();
        let text = text(&to_bytes(response.into_body(), usize::MAX).await.map_err(Failure::undecided)?);
        if status.is_success() {
            return Ok(text);
        }
        let message = format!("{line}: {status}: {text}");
        Err(Failure { is_refusal: status.is_client_error(), status: Some(status.as_u16()), message })
    }

    /// Passes a request to the dashboard's listener unchanged.
    pub async fn send(&self, request: Request<Body>) -> Response {
        let Ok(response) = TowerToHyperService::new(self.router().clone()).call(request).await;
        response
    }

    pub async fn cat(&self, reference: &str) -> Answer<String> {
        let pieces = self.command::<CatRequest>(json!({ "reference": reference, "offset": 0 })).await?;
        // The pieces are joined before decoding, because a UTF-8 character can span two of them.
        let pieces: Vec<&[u8]> = pieces.iter().map(|piece| &piece.0[..]).collect();
        Ok(text(&pieces.concat()))
    }

    /// Creates a share link, and returns its URL path.
    pub async fn share(&self, reference: &str) -> Answer<String> {
        let url = self.command::<ShareRequest>(json!({ "reference": reference })).await?.remove(0).url;
        Ok(url.replace(&format!("http://{HOST}"), ""))
    }

    pub async fn download(&self, link: &str) -> Answer<String> {
        self.http(Login::Friend, &format!("GET {link}?download=1"), "").await
    }

    /// Reads a file through every frontend, and returns each frontend's result. The first two readers do not cause
    /// pending writes to be published.
    pub async fn read_everywhere(&self, file: &str) -> [(&'static str, Answer<String>); 6] {
        let library = async { Ok(self.library().read(file).await?.map_ok(|piece| text(&piece)).try_collect().await?) };
        // An office program's lock file ends in `#`.
        let in_url = file.replace('#', "%23");
        [
            ("the drive", self.http(Login::Drive, &format!("GET /dav/{in_url}"), "").await),
            ("the mount", Mounted::on(self).await.read(file).await.map_err(Failure::from)),
            ("the dashboard", self.http(Login::Dashboard, &format!("GET /content/{in_url}"), "").await),
            ("cat", self.cat(file).await),
            ("the library", library.await),
            ("a link", async { self.download(&self.share(file).await?).await }.await),
        ]
    }

    pub async fn tree(&self, reference: &str) -> Answer<Tree> {
        self.tree_with(reference, &mut BTreeMap::new()).await
    }

    /// Reads a folder with `ls` and `cat`. `read` caches the subtrees that have already been read, by CID.
    pub async fn tree_with(&self, reference: &str, read: &mut BTreeMap<String, Tree>) -> Answer<Tree> {
        let mut tree = Tree::new();
        for line in self.command::<LsInsideRequest>(json!({ "reference": reference })).await? {
            if !read.contains_key(&line.cid) {
                let inner = format!("{reference}/{}", line.name);
                let part = match line.kind {
                    EntryKind::Directory => {
                        let below = Box::pin(self.tree_with(&inner, read)).await?;
                        below.into_iter().map(|(path, content)| (format!("/{path}"), content)).collect()
                    }
                    _ => Tree::from([(String::new(), self.cat(&inner).await?)]),
                };
                read.insert(line.cid.clone(), part);
            }
            tree.extend(
                read[&line.cid].iter().map(|(rest, content)| (format!("{}{rest}", line.name), content.clone())),
            );
        }
        Ok(tree)
    }

    pub async fn ls(&self) -> Vec<CatalogueLine> {
        self.command::<LsRequest>(json!({})).await.expect("the catalogue is local")
    }

    /// Like [`ls`](Self::ls), but returns `None` on a new or wiped machine whose first catalogue sync has not
    /// completed.
    pub async fn ls_if_caught_up(&self) -> Option<Vec<CatalogueLine>> {
        match self.command::<LsRequest>(json!({})).await {
            Err(failure) if failure.message.contains("the whole list of folders") => None,
            listed => Some(listed.expect("the catalogue is local")),
        }
    }

    pub async fn history(&self, reference: &str) -> Answer<Vec<VersionLine>> {
        self.command::<HistoryRequest>(json!({ "reference": reference })).await
    }

    pub async fn status(&self) -> StatusReport {
        self.command::<StatusRequest>(json!({ "check": true })).await.expect("there is always a status").remove(0)
    }

    pub async fn is_safe(&self) -> bool {
        self.status().await.safety.is_some_and(|safety| safety.level == SafetyLevel::Safe)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

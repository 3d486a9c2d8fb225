//! Enforces the limits of a login that is restricted to certain stored folders, to their current files, or by a quota.
//!
//! Every reference in such a login's requests must lie within its folders, and every listing is filtered to them.
//! Routes that are not named in this module are refused. Requests are destructured without `..`, so that a new field
//! fails to compile until it is checked here.

use axum::{
    RequestExt as _,
    extract::{MatchedPath, Path, Query, Request, State},
    middleware::Next,
    response::Response,
};
use futures::{StreamExt as _, TryStreamExt as _, future::ready};
use p2p_node_api::{
    commands::{
        ApiCommand, CommandContext, ResponseStream,
        cat::CatRequest,
        conflicts::{ConflictsRequest, ResolveConflictRequest},
        diff::DiffRequest,
        edit::{MkdirRequest, MvRequest},
        find::FindRequest,
        history::HistoryRequest,
        ls::{LsInsideRequest, LsRequest},
        names::LsRemovedRequest,
        removed::LsRemovedInsideRequest,
        restore::{RestorePathsRequest, RestoreRequest},
        rm::RmRequest,
        share::{ShareRequest, ShareStopRequest},
        watch::WatchRequest,
    },
    http::commands::{read_command, read_ls, run_command, stream_response},
    routes::{ApiState, start_command},
};
use p2p_node_daemon::{
    error::{Error, Result},
    identity::scope::LoginScope,
    node::LocalNode,
    report::{RemovalScope, ShareLine},
};
use p2p_node_vfs::Fs;

use crate::{
    answer::{JsonAnswer, lines, query},
    browse::BrowseQuery,
    page,
    session::Visitor,
};

/// Routes that need no check here. They either expose no files, or enforce the request's [`LoginScope`] themselves and
/// write through [`LocalNode::for_login`].
const SELF_CHECKING: &[&str] = &[
    "/",
    "/dav",
    "/dav/",
    "/dav/{*path}",
    "/index.php/apps/files/api/v1/thumbnail/{width}/{height}/{*path}",
    "/index.php/core/preview",
    "/index.php/core/preview.png",
    "/ocs/{version}/apps/dav/api/v1/direct",
    "/ocs/{version}/cloud/capabilities",
    "/ocs/{version}/cloud/user",
    "/remote.php/{*path}",
    "/api/v1/entry",
    "/api/v1/live",
    "/api/v1/login-end",
    "/api/v1/logins",
    "/api/v1/photos",
    "/api/v1/session",
    "/api/v1/uploads",
    "/api/v1/uploads/{id}",
    "/api/v1/zip",
    "/api/v1/zip/{id}",
];

#[derive(Clone)]
struct LimitedLogin {
    api: ApiState<LocalNode>,
    scope: LoginScope,
}

/// Middleware that confines a limited login to its scope. It must run after the guard, which attaches a scope to every
/// authenticated request.
pub(crate) async fn confine(State(api): State<ApiState<LocalNode>>, mut request: Request, next: Next) -> JsonAnswer {
    let Some(Visitor { credential, login: Some(mut login), owner_login }) = request.extensions().get().cloned() else {
        return Ok(next.run(request).await);
    };
    let is_sharing = request.uri().path() == "/api/v1/share";
    if login.scope.sees_all() && !is_sharing {
        return Ok(next.run(request).await);
    }
    login.scope = login.scope.reviewed(api.node.fs()).await?;
    let scope = login.scope.clone();
    // A link records the login that made it, so even an unlimited login shares through its own handle.
    let api = ApiState { node: api.node.for_login(Some(&login)), ..api };
    request.extensions_mut().insert(scope.clone());
    request.extensions_mut().insert(login.clone());
    request.extensions_mut().insert(Visitor { credential, login: Some(login), owner_login });
    Ok(Box::pin(LimitedLogin { api, scope }.serve(request, next)).await?)
}

/// Returns whether a login may see a catalogue entry. The CID is checked too, because unnamed content is listed under a
/// label, which may equal one of the login's names.
pub(crate) fn sees_line(scope: &LoginScope, fs: &Fs, name: &str, cid: &str) -> bool {
    scope.sees_all()
        || fs.names().named(name).versions().any(|version| scope.shows(version) && version.root.to_string() == cid)
}

impl LimitedLogin {
    async fn serve(self, mut request: Request, next: Next) -> Result<Response> {
        let route = request.extensions().get::<MatchedPath>().cloned().ok_or_else(|| self.scope.refusal())?;
        match route.as_str() {
            "/content/{*path}" | "/thumbnail/{*reference}" => {
                let Path(reference) = request.extract_parts().await.map_err(|_| self.scope.refusal())?;
                self.check(vec![&reference]).await?;
            }
            "/api/v1/browse" => {
                let BrowseQuery { reference } = query(Query::try_from_uri(request.uri()))?;
                self.check(vec![&reference]).await?;
            }
            route if SELF_CHECKING.contains(&route) || page::is_file(route) => {}
            route => return self.command(route.trim_start_matches("/api/v1/"), request).await,
        }
        Ok(next.run(request).await)
    }

    async fn command(self, name: &str, request: Request) -> Result<Response> {
        match name {
            "history" if self.scope.current_only => self.current_version(read_command(request).await?).await,
            "ls-removed" | "ls-removed-inside" if self.scope.current_only => Ok(lines([(); 0])),
            "restore" | "restore-paths" if self.scope.current_only => Err(self.scope.refusal()),
            "cat" => {
                self.run(request, |CatRequest { reference, offset: _, length: _, fresh: _ }| vec![reference]).await
            }
            "diff" => self.run(request, |DiffRequest { old, new }| new.iter().chain([old]).collect()).await,
            "history" => self.run(request, |HistoryRequest { reference, brief: _ }| vec![reference]).await,
            "ls-inside" => self.run(request, |LsInsideRequest { reference, fresh: _ }| vec![reference]).await,
            "ls-removed-inside" => self.run(request, |LsRemovedInsideRequest { reference }| vec![reference]).await,
            "resolve-conflict" => {
                self.run(request, |ResolveConflictRequest { reference, keep: _, keep_both: _, seen: _ }| {
                    vec![reference]
                })
                .await
            }
            "restore" => self.run(request, |RestoreRequest { reference }| vec![reference]).await,
            "restore-paths" => {
                self.run(request, |RestorePathsRequest { references }| references.iter().collect()).await
            }
            "rm" => self.run(request, |RmRequest { references, now: _ }| references.iter().collect()).await,
            "share" => self.run(request, |ShareRequest { reference, seconds: _ }| vec![reference]).await,
            "mkdir" => self.mkdir(read_command(request).await?).await,
            "mv" => self.mv(read_command(request).await?).await,
            "find" => self.find(read_command(request).await?).await,
            "conflicts" => self.conflicts(read_command(request).await?).await,
            "ls-removed" => self.trash(read_command(request).await?).await,
            "ls" => match read_ls(request).await? {
                Some(inside) => {
                    self.check(vec![&inside.reference]).await?;
                    Ok(run_command(self.api, inside).await)
                }
                None => self.catalogue(LsRequest {}, |line| (&line.name, &line.cid)).await,
            },
            "watch" => {
                self.catalogue::<WatchRequest>(read_command(request).await?, |line| (&line.name, &line.cid)).await
            }
            "shares" => Ok(lines(self.links().await)),
            "share-stop" => self.stop_link(read_command(request).await?).await,
            _ => Err(self.scope.refusal()),
        }
    }

    fn fs(&self) -> &Fs {
        self.api.node.fs()
    }

    async fn check(&self, references: Vec<&String>) -> Result<()> {
        for reference in references {
            self.scope.check(self.fs(), reference).await?;
        }
        Ok(())
    }

    /// Runs a command that accesses only its `references`, after checking that they are within the login's scope.
    async fn run<V: ApiCommand>(self, request: Request, references: fn(&V) -> Vec<&String>) -> Result<Response> {
        let command = read_command(request).await?;
        self.check(references(&command)).await?;
        Ok(run_command(self.api, command).await)
    }

    async fn mkdir(self, command: MkdirRequest) -> Result<Response> {
        let MkdirRequest { references, parents: _ } = &command;
        for reference in references {
            self.scope.check_new(self.fs(), reference).await?;
        }
        Ok(run_command(self.api, command).await)
    }

    async fn mv(self, command: MvRequest) -> Result<Response> {
        let MvRequest { sources, destination, force: _ } = &command;
        self.check(sources.iter().collect()).await?;
        self.scope.check_new(self.fs(), destination).await?;
        Ok(run_command(self.api, command).await)
    }

    /// Runs `find` in the login's own folders only. Filtering the results afterwards would let hidden matches use up
    /// the limit, which would reveal that they exist.
    async fn find(self, command: FindRequest) -> Result<Response> {
        let FindRequest { reference, text: _, limit: _, removed } = &command;
        if *removed && self.scope.current_only {
            return Ok(lines([(); 0]));
        }
        self.check(reference.iter().collect()).await?;
        let found = command.search(self.api.node.clone(), Some(&self.scope)).await?;
        Ok(stream_response(&self.api, found, false).await)
    }

    /// Starts a command that lists all names. Error messages are replaced with a generic one, because they may mention
    /// names outside the login's scope.
    fn list<V: ApiCommand>(&self, command: V) -> ResponseStream<V::Answer> {
        let all = start_command(&self.api, command, CommandContext::default());
        all.map_err(|why| Error::new(why.kind, "Part of this list cannot be read right now")).boxed()
    }

    async fn catalogue<V: ApiCommand>(
        self,
        command: V,
        name_and_cid: fn(&V::Answer) -> (&String, &String),
    ) -> Result<Response> {
        let api = self.api.clone();
        let seen = self.list(command).try_filter(move |line| {
            let (name, cid) = name_and_cid(line);
            ready(sees_line(&self.scope, self.fs(), name, cid))
        });
        Ok(stream_response(&api, seen.boxed(), V::UNTIL_STOPPED).await)
    }

    /// Answers `history` with only the current version, for a login that may not see older versions. The dashboard
    /// needs this to show a name's size and date.
    async fn current_version(self, HistoryRequest { reference, brief: _ }: HistoryRequest) -> Result<Response> {
        self.check(vec![&reference]).await?;
        if self.fs().names().is_path(&reference) {
            return Err(self.scope.refusal());
        }
        let seen = self.list(HistoryRequest { reference, brief: true }).try_filter(|line| ready(line.current));
        Ok(stream_response(&self.api, seen.boxed(), false).await)
    }

    async fn conflicts(self, command: ConflictsRequest) -> Result<Response> {
        let ConflictsRequest { reference } = &command;
        self.check(reference.iter().collect()).await?;
        let seen = self.list(command).try_filter(move |line| ready(self.scope.sees(&line.name)));
        Ok(stream_response(&self.api, seen.boxed(), false).await)
    }

    async fn trash(self, command: LsRemovedRequest) -> Result<Response> {
        let api = self.api.clone();
        let seen = self.list(command).try_filter(move |line| {
            let login = self.clone();
            let reference = line.reference.clone();
            let is_shown = match line.scope {
                RemovalScope::Name => sees_line(&login.scope, login.fs(), &line.name, &line.cid),
                RemovalScope::Version => login.fs().can_restore_dropped(&reference),
                RemovalScope::Path => true,
            };
            async move { is_shown && login.check(vec![&reference]).await.is_ok() }
        });
        Ok(stream_response(&api, seen.boxed(), false).await)
    }

    async fn links(&self) -> Vec<ShareLine> {
        let mut links = Vec::new();
        for link in self.api.node.list_shares_in(&self.scope).await {
            if !self.scope.current_only || self.check(vec![&link.reference]).await.is_ok() {
                links.push(link);
            }
        }
        links
    }

    async fn stop_link(self, command: ShareStopRequest) -> Result<Response> {
        let ShareStopRequest { id } = &command;
        if self.links().await.iter().all(|link| link.id != *id) {
            return Err(self.scope.refusal());
        }
        Ok(run_command(self.api, command).await)
    }
}

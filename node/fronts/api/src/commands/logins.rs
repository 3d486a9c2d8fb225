//! `web --phone`, `--logins` and `--end-login`. The dashboard has its own routes for them, which know who asks.

use futures::FutureExt as _;
use p2p_node_local::{
    error::Error,
    identity::web,
    node::LocalNode,
    report::{LoginCode, LoginLine, rfc3339},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, item_stream, single_item};

/// `web --phone`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginCodeRequest {}

impl ApiCommand for LoginCodeRequest {
    const PATH: &'static str = "login-code";
    const LOCAL_ONLY: bool = true;
    type Answer = LoginCode;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<LoginCode> {
        let unreachable = || {
            Error::refused("A phone cannot reach this machine's dashboard")
                .hint("start the daemon with `--http 0.0.0.0:4280`, or behind a proxy with --http-origin")
        };
        async move {
            let web = web::load(node.data_dir())?.filter(|web| web.served).ok_or_else(unreachable)?;
            let direct = || Some(format!("http://{}", web::address_for_others(web.address?)?));
            let origin = web.origins.first().cloned().or_else(direct).ok_or_else(unreachable)?;
            let (code, until) = node.logins().new_code(&web.token);
            Ok(single_item(LoginCode { url: format!("{origin}/login?code={code}"), until: rfc3339(until * 1000) }))
        }
        .boxed()
    }
}

/// `web --logins`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginListRequest {}

impl ApiCommand for LoginListRequest {
    const PATH: &'static str = "logins";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = LoginLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<LoginLine> {
        async move { Ok(item_stream(node.logins().list())) }.boxed()
    }
}

/// `web --end-login ID`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginEndRequest {
    /// The login's id.
    pub id: String,
}

impl ApiCommand for LoginEndRequest {
    const PATH: &'static str = "login-end";
    const LOCAL_ONLY: bool = true;
    type Answer = LoginLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<LoginLine> {
        async move {
            let id = self.id.trim().to_ascii_lowercase();
            let unknown =
                || Error::not_found(format!("{id:.100} is no login")).hint("`p2p-node web --logins` lists them");
            let line = node.logins().list().into_iter().find(|line| line.id == id).ok_or_else(unknown)?;
            let ending = tokio::task::spawn_blocking(move || node.logins().end(Some(&id)));
            ending.await.map_err(|why| Error::failed(format!("The login was not ended: {why}")))??;
            Ok(single_item(line))
        }
        .boxed()
    }
}

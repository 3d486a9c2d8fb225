//! `web`: returns the dashboard's login links.

use futures::{FutureExt as _, future::ready};
use p2p_node_local::{
    error::{Error, Result},
    identity::web,
    node::LocalNode,
    report::DashboardLink,
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

/// `web`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkRequest {}

impl ApiCommand for LinkRequest {
    const PATH: &'static str = "web";
    const READ_ONLY: bool = true;
    // A script in the page must not learn the token.
    const LOCAL_ONLY: bool = true;
    type Answer = DashboardLink;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<DashboardLink> {
        ready(link(&node).map(single_item)).boxed()
    }
}

fn link(node: &LocalNode) -> Result<DashboardLink> {
    let web = web::load(node.data_dir())?.filter(|web| web.served);
    let (address, web) = web.and_then(|web| Some((web.address?, web))).ok_or_else(|| {
        Error::failed("The daemon serves no dashboard")
            .hint("start it without `--http off`, or see its log for the cause")
    })?;
    let (urls, restic_password) = (web::links(address, &web), web.restic_password().to_string());
    Ok(DashboardLink { url: urls[0].clone(), urls, token: web.token.to_string(), restic_password })
}

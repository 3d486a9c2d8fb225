//! `web`: returns the dashboard's login links, passwords and certificate, and replaces them.

use p2p_node_daemon::{
    error::Error,
    identity::web::{self, DashboardAccess},
    node::LocalNode,
    report::{CertificateReport, DashboardLink},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `web`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkRequest {}

impl ApiCommand for LinkRequest {
    const PATH: &'static str = "web";
    const READ_ONLY: bool = true;
    // Not offered to browsers, because a script in the dashboard must not be able to read the token.
    const LOCAL_ONLY: bool = true;
    type Answer = DashboardLink;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DashboardLink> {
        let not_served = || {
            Error::failed("The daemon is not serving the dashboard")
                .hint("start it without `--http off`, or see its log for the cause")
        };
        web::load(node.data_dir())?.and_then(|web| link(&node, &web)).map(single_item).ok_or_else(not_served)
    }
}

/// The answer to `web --new-token`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplacedToken {
    /// Whether the daemon serves a dashboard. If so, a new login link can be requested.
    pub served: bool,
}

/// Request for `web --new-token`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewTokenRequest {}

impl ApiCommand for NewTokenRequest {
    const PATH: &'static str = "web-new-token";
    // Not offered to browsers, because someone who has obtained the token must not be able to log out the owner's
    // devices.
    const LOCAL_ONLY: bool = true;
    type Answer = ReplacedToken;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ReplacedToken> {
        let web = node.replace_token().await?;
        Ok(single_item(ReplacedToken { served: web.served }))
    }
}

/// Request for `web --certificate` or `web --new-certificate`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateRequest {
    /// Whether to replace the certificate before reporting it.
    pub replace: bool,
}

impl ApiCommand for CertificateRequest {
    const PATH: &'static str = "web-certificate";
    const LOCAL_ONLY: bool = true;
    type Answer = CertificateReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<CertificateReport> {
        let is_off = || Error::refused("HTTPS is off").hint("start the daemon with --https");
        let https = node.https().ok_or_else(is_off)?.clone();
        let reading = tokio::task::spawn_blocking(move || if self.replace { https.replace() } else { https.report() });
        reading.await.map_err(|why| Error::failed(format!("The certificate was not read: {why}")))?.map(single_item)
    }
}

fn link(node: &LocalNode, web: &DashboardAccess) -> Option<DashboardLink> {
    if !web.served {
        return None;
    }
    let urls = node.login_links(web.address?, web);
    Some(DashboardLink {
        url: urls[0].clone(),
        urls,
        token: web.token.to_string(),
        restic_password: web.restic_password().to_string(),
        drive_password: web.drive_password().to_string(),
    })
}

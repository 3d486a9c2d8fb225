//! Revokes logins and tokens permanently. Restoring the data directory from a backup would bring them back, so each
//! revocation is also stored on the other machines.
//!
//! A revocation is a revoked row in the table of share links, so it reaches every machine that serves the link.

use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_util::{
    boxed,
    worker::{NextRound, RoundOutcome, WorkerPlan},
};
use tokio::task::spawn_blocking;

use super::table::{ShareTable, id_of};
use crate::{
    error::{Error, Result},
    health,
    identity::{
        logins::LOGIN_SECONDS,
        web::{self, DashboardAccess},
    },
    node::LocalNode,
};

impl LocalNode {
    /// Revokes the login of a device, and the links that it made.
    ///
    /// # Errors
    /// Fails if the revocation cannot be saved. It then lasts only until the next restart.
    #[boxed]
    pub async fn end_login(&self, id: String) -> Result<()> {
        let key = self.revocation_key(&id);
        let creator = self.creator_mark(&id);
        let node = self.clone();
        let ended = spawn_blocking(move || node.logins().end(Some(&id))).await;
        self.revoke(Some(key), |login| login == creator).await;
        Ok(ended.map_err(|why| Error::failed(format!("The login was not revoked: {why}")))??)
    }

    /// Replaces the token, and revokes all logins and passwords, and the links that the logins made.
    ///
    /// # Errors
    /// Fails if the change cannot be saved.
    #[boxed]
    pub async fn replace_token(&self) -> Result<DashboardAccess> {
        let key = self.token_key().await;
        let node = self.clone();
        let replacing = spawn_blocking(move || {
            let web = web::replace_token(node.data_dir(), node.replaced_access())?;
            node.logins().end(None).map(|()| web)
        });
        let web = replacing.await.map_err(|why| Error::failed(format!("The token was not replaced: {why}")))??;
        tracing::info!("the dashboard's token and all passwords were replaced");
        let any_login = self.creator_mark("");
        self.revoke(key, |login| login.starts_with(&any_login)).await;
        Ok(web)
    }

    fn revocation_key(&self, credential: &str) -> String {
        id_of(&self.creator_mark(credential))
    }

    /// Returns the text that identifies one of this machine's logins in the whole network.
    pub(super) fn creator_mark(&self, login: &str) -> String {
        format!("{}/{login}", self.fs().names().local())
    }

    /// Returns the revocation key of the token. It is derived from the login salt, so it also covers the tokens that
    /// lock-outs have substituted since.
    async fn token_key(&self) -> Option<String> {
        let directory = self.data_dir().to_owned();
        let access = spawn_blocking(move || web::load(&directory)).await.ok()?.ok()??;
        Some(self.revocation_key(access.login_salt()))
    }

    /// Records a revocation, revokes the links of the logins that it `covers`, and tells the peers. The row is kept for
    /// `LOGIN_SECONDS`, by when the login has also expired in any older copy of the data directory.
    async fn revoke(&self, key: Option<String>, covers: impl Fn(&str) -> bool) {
        let mut news = self.shares().table.borrow().stopping(|link| link.login.as_deref().is_some_and(&covers));
        news.merge(ShareTable::of_stopped(key, unix_seconds() + LOGIN_SECONDS), unix_seconds());
        let _kept_by_the_peers = self.take_shares(news).await;
        health::tell_all(self).await;
    }

    async fn apply_revocations(self) -> RoundOutcome {
        let table = self.shares().table.borrow().clone();
        if self.token_key().await.is_some_and(|key| table.has(&key)) {
            self.replace_token().await?;
        }
        for login in self.logins().list() {
            if table.has(&self.revocation_key(&login.id)) {
                self.end_login(login.id).await?;
            }
        }
        Ok(NextRound::WhenWoken)
    }
}

pub(crate) fn start(node: &LocalNode) {
    node.on_change(WorkerPlan::new("ended logins"), node.shares().table.subscribe(), LocalNode::apply_revocations);
}

//! Runs the `erase` command across the file system, the share links and the backups, and builds its reports.

use futures::FutureExt as _;
use p2p_node_util::boxed;
use p2p_node_vfs::{
    ErasePlan, EraseTarget, FsError, LinkErasure, PathAnchor, Receipt, UnfinishedErasure, trees::join_path,
};
use p2p_protocol::PeerId;
use tokio::sync::watch;

use crate::{
    error::Result,
    node::LocalNode,
    report::{EraseReport, ErasureLine, ErasureRequestLine, ErasureWaitLine, LabelledPeer, rfc3339},
};

/// Lets each erasure that this machine agrees to revoke its share links.
pub(crate) fn start(node: &LocalNode) {
    let weak = node.downgrade();
    node.fs().erasing().revoke_links_with(move |erasure| {
        let node = weak.upgrade();
        async move {
            let Some(node) = node else { return false };
            let erased = node.erased_links(&[erasure]).await;
            let stopped = node.stop_links(&erased).await;
            stopped.inspect_err(|error| tracing::warn!(%error, "cannot revoke the links to an erased file")).is_ok()
        }
        .boxed()
    });
}

impl LocalNode {
    /// Says what erasing `target` would do.
    ///
    /// # Errors
    /// As [`Erasing::plan_erasure`](p2p_node_vfs::Erasing::plan_erasure), or if nothing can have the path.
    #[boxed]
    pub async fn preview_erase(&self, target: &EraseTarget) -> Result<EraseReport> {
        let plan = self.plan_erasure(target).await?;
        Ok(EraseReport { dry_run: true, ..self.describe_erasure(&plan).await })
    }

    /// Does this machine's part of erasing `target`. Also returns the receipt for its report to the other machines.
    ///
    /// # Errors
    /// As [`preview_erase`](Self::preview_erase) and [`Erasing::erase`](p2p_node_vfs::Erasing::erase).
    #[boxed]
    pub async fn erase(&self, target: &EraseTarget) -> Result<(EraseReport, Receipt)> {
        let plan = self.plan_erasure(target).await?;
        let mut report = self.describe_erasure(&plan).await;
        let (ids, receipt) = self.fs().erasing().erase(&plan).await?;
        self.backups().service.erase_due(&watch::Sender::default()).await;
        if !self.backups().list().is_empty() {
            self.fs().erasing().advance_path_erasures().await?;
        }
        for erasure in self.fs().history().unfinished_erasures().into_iter().filter(|erasure| ids.contains(&erasure.id))
        {
            report.waits_for.extend(self.erasure_line(erasure).waits_for);
        }
        Ok((report, receipt))
    }

    /// Returns the erasures that still wait for something, oldest first.
    #[boxed]
    pub async fn unfinished_erasures(&self) -> Vec<ErasureLine> {
        self.services().locate.discovered().await;
        self.services().catalogue.caught_up().await;
        self.fs().history().unfinished_erasures().into_iter().map(|erasure| self.erasure_line(erasure)).collect()
    }

    async fn plan_erasure(&self, target: &EraseTarget) -> Result<ErasePlan> {
        let plan = self.fs().erasing().plan_erasure(target).await?;
        // A backup or another machine's archive may have a path that no version has any more.
        let has_older_history = !self.backups().list().is_empty() || !self.status().other_archives().is_empty();
        match target {
            EraseTarget::Path(reference) if plan.begun_by.is_none() && plan.paths.is_empty() && !has_older_history => {
                Err(FsError::NeverHad(reference.to_owned()).into())
            }
            _ => Ok(plan),
        }
    }

    fn labelled(&self, machine: &PeerId) -> LabelledPeer {
        LabelledPeer { peer_id: machine.to_base58(), label: self.fs().names().label(machine) }
    }

    /// Returns the anchors of the links that the `erasures` revoke.
    async fn erased_links(&self, erasures: &[LinkErasure]) -> Vec<PathAnchor> {
        let anchors = self.shares().table.borrow().anchors();
        let mut erased = Vec::new();
        for erasure in erasures {
            for anchor in &anchors {
                if self.fs().erasing().erases_link(erasure, anchor).await {
                    erased.push(anchor.clone());
                }
            }
        }
        erased
    }

    async fn describe_erasure(&self, plan: &ErasePlan) -> EraseReport {
        let erased = self.erased_links(&plan.links).await;
        let serves_twin = |anchor: &PathAnchor| {
            let shared = anchor.name().map(|name| join_path(name, anchor.path()) + "/");
            shared.is_some_and(|shared| plan.survey.twins.iter().any(|twin| format!("{twin}/").starts_with(&shared)))
        };
        EraseReport {
            name: plan.name.clone(),
            dry_run: false,
            begun_by: plan.begun_by.as_ref().map(|machine| self.labelled(machine)),
            requests: Vec::from_iter(plan.requests.iter().map(|request| ErasureRequestLine {
                id: request.id.clone(),
                begun_by: self.labelled(&request.eraser),
                paths: request.paths.iter().cloned().collect(),
            })),
            paths: plan.paths.clone(),
            versions: plan.versions,
            current: plan.is_current,
            bytes: plan.survey.bytes,
            same_content: plan.survey.twins.clone(),
            related: plan.survey.related.iter().cloned().collect(),
            former_holders: plan.survivors.iter().cloned().collect(),
            searched_all: !plan.survey.is_incomplete,
            pins: plan.pins.iter().map(|pinned| pinned.root.to_string()).collect(),
            revoked_links: self.link_ids(|anchor| erased.contains(anchor)),
            other_links: self.link_ids(serves_twin),
            departed: plan.departed.iter().map(|machine| self.labelled(machine)).collect(),
            waits_for: Vec::new(),
            short: None,
        }
    }

    fn erasure_line(&self, erasure: UnfinishedErasure) -> ErasureLine {
        let connected = self.services().locate.connected();
        let wait_line = |(machine, reason)| ErasureWaitLine {
            machine: self.labelled(&machine),
            reason,
            online: machine == self.fs().names().local() || connected.contains(&machine),
        };
        ErasureLine {
            name: erasure.name,
            time: rfc3339(erasure.time_milliseconds),
            begun_by: self.labelled(&erasure.eraser),
            waits_for: erasure.waits.into_iter().map(wait_line).collect(),
        }
    }
}

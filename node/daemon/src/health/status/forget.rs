//! Implements `network forget`, which removes dead machines from the network without changing the network key.

use std::collections::BTreeSet;

use p2p_node_util::progress::JobProgress;
use p2p_protocol::{PeerId, admission::RecoveryCode};
use tokio::sync::watch::Sender;

use super::{
    NodeStatus,
    members::{resolve_peers, with_labels},
};
use crate::{
    error::{Error, Result},
    messages::listed,
    report::ForgottenMachines,
};

impl NodeStatus<'_> {
    /// Removes the machines with these ids or labels from the network, and reports the data that only they hold.
    pub async fn forget(
        self,
        code: &RecoveryCode,
        names: &[String],
        progress: &Sender<JobProgress>,
    ) -> Result<ForgottenMachines> {
        let Self { node, services } = self;
        if !node.membership().is_private() {
            return Err(Error::refused("An open network has no recovery code, and forgets a machine after 30 days"));
        }
        if !services.leaving.accepts(code) {
            return Err(Error::refused("That is not this network's recovery code")
                .hint("the network's first machine saved it as recovery.txt in its data directory"));
        }
        // Wait for peer discovery, because right after a start a running machine would look dead.
        self.discovered().await;
        let machines = resolve_peers(node, names, false)?;
        self.check_absent(&machines)?;
        let forgotten = with_labels(node, &machines);
        let mut warnings = Vec::new();
        let forecast = self.forecast_loss(machines.clone(), progress).await?;
        let mut holders =
            Vec::from_iter(machines.union(&forecast.silent).map(|peer| services.locate.display_name(peer)));
        holders.sort();
        let holders = listed(holders);
        // Warn instead of refusing. If the only machine that knew the names is dead, a refusal would be permanent.
        if forecast.may_lack_names {
            warnings.push(format!(
                "This machine has not received the full list of folders yet. Some may be only on {holders}: keep the \
                 disks."
            ));
        }
        for (what, names) in [("files", &forecast.lost), ("earlier versions", &forecast.lost_history)] {
            if !names.is_empty() {
                let names = listed(names.clone());
                warnings.push(format!(
                    "Some {what} of {names} are not on any connected machine. Only {holders} may have them: keep the \
                     disks."
                ));
            }
        }
        for peer_report in machines.iter().filter_map(|machine| node.monitor().peer_report(&machine.to_string())) {
            if !peer_report.folders.is_empty() {
                let names = listed(peer_report.folders.iter().map(|folder| folder.name.clone()).collect());
                warnings.push(format!(
                    "Changes that {} had not saved to {names} exist only on its disk.",
                    peer_report.label
                ));
            }
        }
        // Check again, because a machine may have reconnected during the search, which can take minutes.
        self.check_absent(&machines)?;
        services.leaving.forget(code, machines).await?;
        // A joining node may have been waiting for the list of folders from exactly the machines that were forgotten.
        if services.fs.names().is_joining() && services.fs.trees().attendance().absent_members().is_empty() {
            services.catalogue_sync.end_joining().await?;
        }
        Ok(ForgottenMachines { forgotten, lost: forecast.lost, lost_history: forecast.lost_history, warnings })
    }

    fn check_absent(self, machines: &BTreeSet<PeerId>) -> Result<()> {
        let member_list = self.services.catalogue.member_list();
        for machine in machines {
            let name = self.services.locate.display_name(machine);
            let entry = member_list.current().get(machine).copied();
            if entry.is_some_and(|entry| entry.is_connected) {
                return Err(Error::refused(format!("{name} is connected, so it cannot be forgotten")).hint(
                    "to retire it, run `p2p-node drain` there; if stolen, use `p2p-node network rotate --without`",
                ));
            }
            let has_published = self.services.catalogue.has_publisher(machine);
            let is_member = self.services.catalogue_sync.members().contains(machine);
            // A join code contains no peer id, so a machine that has never reached its inviter cannot check the id that
            // the user gives.
            let may_be_inviter = self.services.fs.names().is_joining();
            if entry.is_none()
                && member_list.departure(machine).is_none()
                && !has_published
                && !is_member
                && !may_be_inviter
            {
                return Err(Error::usage(format!("No machine of this network has the id {machine}"))
                    .hint("`p2p-node network show -l` lists them with their ids"));
            }
        }
        Ok(())
    }
}

//! Changes the role or another setting of a running node.

use super::{LocalNode, NodeError};
use crate::{
    error::{Error, Result},
    messages::machines,
    report::MachineState::{Draining, Excluded, NotStoring},
    settings::{MachineRole, SettingChange, Settings},
};

impl LocalNode {
    /// Returns the role in effect. A machine without capacity is light.
    pub fn role(&self) -> MachineRole {
        if self.services().store.takes_copies() { MachineRole::Full } else { MachineRole::Light }
    }

    /// Counts the other machines that store copies, whether online or not.
    pub(crate) fn other_keepers(&self) -> usize {
        let mut others = self.status().facts(None).status.machines;
        others.retain(|machine| !machine.this && !matches!(machine.state, Draining | Excluded | NotStoring));
        others.len()
    }

    /// Explains to the user how giving this machine `role` would affect the number of copies.
    pub async fn role_effect(&self, role: MachineRole) -> String {
        self.status().discovered().await;
        let holders = self.other_keepers() + usize::from(role == MachineRole::Full);
        let wanted = usize::from(self.fs().pair_policy().required(self.services().replicas, holders));
        let copies = match holders {
            0 => "No other machine stores copies yet, so files stay here until one does.".to_owned(),
            holders if holders < wanted => {
                format!("Files will be on only {}, but {wanted} copies are wanted.", machines(holders))
            }
            _ => format!("Files will be on {}.", machines(wanted)),
        };
        format!("{} {copies}", role.explanation())
    }

    /// Saves a role in the settings file, and asks the daemon to restart the node with it. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if the role is fixed by something other than the settings file, or the file cannot be written.
    pub fn request_role(&self, role: MachineRole) -> Result<()> {
        if role == self.role() {
            return Ok(());
        }
        self.request_change(&[SettingChange::new("role", role)])
    }

    /// Saves the changes in the settings file, and asks the daemon to restart the node with them. Performs blocking
    /// I/O.
    ///
    /// # Errors
    /// Fails if something other than the settings file determines one of the settings, the node could not start with
    /// them, or the file cannot be written.
    pub fn request_change(&self, changes: &[SettingChange]) -> Result<()> {
        // A restart applies only one pending change, so refuse a second.
        if self.has_pending_change() {
            return Err(Error::refused("Another setting is being changed").hint("try again in a moment"));
        }
        let next = self.settings().changed(changes)?;
        if next.role == MachineRole::Full && changes.iter().any(|change| change.key == "role") {
            if self.services().store.is_ephemeral() {
                return Err(Error::refused("An ephemeral machine is always light")
                    .hint("join again with a different data directory"));
            }
            if next.capacity_bytes == Some(0) {
                return Err(Error::refused("The role is fixed by a capacity of 0").hint("change the capacity too"));
            }
        }
        let is_light = next.role == MachineRole::Light || next.capacity_bytes == Some(0);
        if is_light && next.archive.unwrap_or(self.is_archive()) {
            return Err(NodeError::LightArchive.into());
        }
        if next.site.is_some() && !self.membership().is_private() {
            return Err(NodeError::SiteInOpenNetwork.into());
        }
        self.settings().save(changes)?;
        self.inner.requested_change.send_replace(Some(Box::new(next)));
        Ok(())
    }

    /// Returns whether the node is about to restart with other settings.
    pub fn has_pending_change(&self) -> bool {
        self.inner.requested_change.borrow().is_some()
    }

    /// Waits until a setting is changed, and returns the new settings. Cancel-safe.
    pub async fn requested_change(&self) -> Option<Box<Settings>> {
        let mut requested = self.inner.requested_change.subscribe();
        requested.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Returns the settings, completed by the values that the data directory remembers.
    pub fn settings_in_effect(&self) -> Settings {
        let site = Some(self.monitor().place.site.clone());
        Settings { site, role: self.role(), archive: Some(self.is_archive()), ..self.settings().clone() }
    }

    fn is_archive(&self) -> bool {
        self.services().archive.is_some()
    }
}

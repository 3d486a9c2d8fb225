//! Changes the role of a running node.

use super::{LocalNode, NodeError};
use crate::{
    error::{Error, Result},
    messages::machines,
    report::MachineState::{Draining, Excluded, NotStoring},
    settings::{MachineRole, save_setting},
};

impl LocalNode {
    /// Returns the role in effect. A machine without capacity is light.
    pub fn role(&self) -> MachineRole {
        if self.services().store.takes_copies() { MachineRole::Full } else { MachineRole::Light }
    }

    /// Says what a role for this machine does to the number of copies.
    pub async fn role_effect(&self, role: MachineRole) -> String {
        self.status().discovered().await;
        let mut others = self.status().facts(None).status.machines;
        others.retain(|machine| !machine.this && !matches!(machine.state, Draining | Excluded | NotStoring));
        let wanted = usize::from(self.services().replicas);
        let copies = match others.len() + usize::from(role == MachineRole::Full) {
            0 => "No other machine stores copies yet, so files stay here until one does.".to_owned(),
            holders if holders < wanted => {
                format!("Files are then on only {}, and {wanted} copies are wanted.", machines(holders))
            }
            _ => format!("Files are then on {}, as wanted.", machines(wanted)),
        };
        format!("{} {copies}", role.explanation())
    }

    /// Saves a role in the settings file, and asks the daemon to restart the node with it. Blocks.
    ///
    /// # Errors
    /// Fails if the file does not decide the role, or cannot be written.
    pub fn request_role(&self, role: MachineRole) -> Result<()> {
        if role == self.role() {
            return Ok(());
        }
        if self.services().archive.is_some() {
            return Err(NodeError::LightArchive.into());
        }
        let has_capacity = self.services().store.usage().capacity_bytes > 0;
        let Some(file) = self.inner.role_file.as_ref().filter(|_| has_capacity) else {
            return Err(Error::refused("The role is fixed by --role, P2P_NODE_ROLE or a capacity of 0")
                .hint("change that, and start the daemon again"));
        };
        save_setting(file, "role", &[role.to_string()])?;
        self.inner.requested_role.send_replace(Some(role));
        Ok(())
    }

    /// Waits until another role is requested. Cancel-safe.
    pub async fn requested_role(&self) -> MachineRole {
        let mut requested = self.inner.requested_role.subscribe();
        // The node owns the sender, so the wait cannot fail.
        requested.wait_for(Option::is_some).await.ok().and_then(|role| *role).unwrap_or_default()
    }
}

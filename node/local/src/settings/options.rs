//! The options that are newer than [`Settings`](super::Settings), whose fields are frozen.

use super::{DisplayedSetting, MachineRole, PartialSettings};
use crate::error::{Error, Result};

/// Further options of a node. Start from the default, and set fields.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Makes it a light machine that leaves the network when it stops, or after an hour's silence. A write then
    /// succeeds only when a machine that stores copies has it.
    pub ephemeral: bool,
}

impl NodeOptions {
    pub(super) fn resolve(partial: &PartialSettings) -> Result<Self> {
        let ephemeral = partial.ephemeral.unwrap_or(false);
        if ephemeral && partial.role == Some(MachineRole::Full) {
            return Err(Error::usage("An ephemeral machine stores no copies, so its role cannot be full")
                .hint("leave out --role or --ephemeral"));
        }
        Ok(Self { ephemeral })
    }

    /// Returns each option with its value.
    pub fn shown(&self) -> Vec<DisplayedSetting> {
        vec![("ephemeral", Some(self.ephemeral.to_string()))]
    }
}

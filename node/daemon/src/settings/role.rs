//! Defines a machine's role, which determines whether it stores copies for the other machines.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// What a machine does for the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, derive_more::Display, Serialize, Deserialize)]
#[display(rename_all = "lowercase")]
#[serde(rename_all = "snake_case")]
pub enum MachineRole {
    /// The machine stores its share of the copies.
    #[default]
    Full,
    /// The machine stores only its pins, its unsent writes and a cache.
    Light,
}

impl MachineRole {
    /// Returns a sentence that explains the role to the user.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Full => "A full machine holds copies for the others.",
            Self::Light => "A light machine holds no copies for the others, and does not count as a copy.",
        }
    }
}

impl FromStr for MachineRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.trim().to_ascii_lowercase() {
            "full" => Ok(Self::Full),
            "light" => Ok(Self::Light),
            _ => Err(format!("\"{}\" is neither full nor light", text.escape_debug())),
        }
    }
}

//! The JSON about links for friends, the logins of phones, and mounts.

use serde::{Deserialize, Serialize};

/// Output of `share --json`: the link that was made or stopped, or one line per open link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareLine {
    /// The argument for `share --stop`.
    pub id: String,
    /// The link. Its path works on every machine of the network.
    pub url: String,
    /// What it opens.
    #[serde(rename = "ref")]
    pub reference: String,
    /// When it ends.
    pub until: String,
    /// Warnings, such as that the address works only on this machine. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `web --phone --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginCode {
    /// A link that logs one device in.
    pub url: String,
    /// When the link ends if it is not used.
    pub until: String,
}

/// Output of `web --logins --json`: one line per device. `web --end-login` prints the one that it ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginLine {
    /// The argument for `web --end-login`.
    pub id: String,
    /// The browser and the kind of device, as the device tells them.
    pub label: String,
    /// When it logged in.
    pub created: String,
    /// When it last used the dashboard.
    pub last_seen: String,
}

/// Output of `mount --json`, once the files are there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MountReport {
    /// The absolute path of the mount point.
    pub directory: String,
    /// What is mounted, or null for all names.
    pub reference: Option<String>,
    /// Whether changes are refused.
    pub read_only: bool,
}

//! The JSON about links for friends, the logins of phones, and mounts.

use serde::{Deserialize, Serialize};

use crate::identity::scope::LoginScope;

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
    /// Of a new link without a public address: where it works. The first warning then says that in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reach: Option<LinkReach>,
}

/// Where a link works.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkReach {
    /// On this machine.
    Machine,
    /// In the local network.
    Network,
}

/// Output of `web --phone --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginCode {
    /// A link that logs one device in.
    pub url: String,
    /// When the link ends if it is not used.
    pub until: String,
    /// What the login may do.
    #[serde(flatten)]
    pub scope: LoginScope,
    /// Warnings, such as that one of its folders does not exist. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `web --new-password --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DevicePassword {
    /// The password, which cannot be shown again.
    pub password: String,
    /// The address of the drive.
    pub url: String,
    /// The server's address for Nextcloud's apps.
    #[serde(default)]
    pub server: String,
    /// The text of the QR code for Nextcloud's phone apps. It has the password.
    #[serde(default)]
    pub app_code: String,
    /// The SHA-256 by which to recognise this machine's own certificate. Omitted if it uses none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// Its line in `web --logins`.
    #[serde(flatten)]
    pub login: LoginLine,
    /// Warnings, such as that one of its folders does not exist. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `web --certificate --json` and `web --new-certificate --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateReport {
    /// Its SHA-256, as apps show it.
    pub fingerprint: String,
    /// When it ends.
    pub until: String,
    /// The host names and addresses that it is for.
    pub names: Vec<String>,
    /// The file that a device installs to trust it, or null if the certificate comes from files.
    pub authority: Option<String>,
    /// What is wrong with it, or with newer files. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What a login opens.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginKind {
    /// The dashboard.
    #[default]
    Browser,
    /// WebDAV.
    Drive,
}

/// Output of `web --logins --json`: one line per device. `web --end-login` prints the one that it ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginLine {
    /// The argument for `web --end-login`.
    pub id: String,
    /// The name that it was given, or else its browser and the kind of device.
    pub label: String,
    /// When it logged in.
    pub created: String,
    /// When it was last used.
    pub last_seen: String,
    /// When it last changed something. Omitted if it never has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_sent: Option<String>,
    /// What it opens.
    #[serde(default)]
    pub kind: LoginKind,
    /// What it may do.
    #[serde(flatten)]
    pub scope: LoginScope,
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

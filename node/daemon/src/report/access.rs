//! Defines the JSON output for share links, device logins, the HTTPS certificate and mounts.

pub use p2p_node_vfs::GrantState;
use serde::{Deserialize, Serialize};

use crate::identity::scope::LoginScope;

/// Output of `share --json`: the link that was created or revoked, or one line per link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareLine {
    /// ID of the link, for use with `share --stop`.
    pub id: String,
    /// URL of the link. The same path works on every machine of the network.
    pub url: String,
    /// The shared file or folder.
    #[serde(rename = "ref")]
    pub reference: String,
    /// When the link expires.
    pub until: String,
    /// Whether the link works. If it does not, the first warning says why.
    #[serde(default)]
    pub state: GrantState,
    /// Warnings, such as that the address works only on this machine. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Where the link works. Present only for a new link without a public address; the first warning then explains the
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reach: Option<LinkReach>,
}

/// Where a share link works.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkReach {
    /// Only on this machine.
    Machine,
    /// Only on the local network.
    Network,
}

/// Output of `web --phone --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginCode {
    /// A link that logs one device in.
    pub url: String,
    /// When the link expires if it has not been used.
    pub until: String,
    /// Permissions of the login.
    #[serde(flatten)]
    pub scope: LoginScope,
    /// Warnings, for example that one of the login's folders does not exist. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `web --new-password --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DevicePassword {
    /// The password, which cannot be shown again.
    pub password: String,
    /// WebDAV address of the drive.
    pub url: String,
    /// Server address to enter in Nextcloud apps.
    #[serde(default)]
    pub server: String,
    /// Text of the QR code for the Nextcloud phone apps. It contains the password.
    #[serde(default)]
    pub app_code: String,
    /// SHA-256 fingerprint of the HTTPS certificate that this machine generated. Omitted if it does not use one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The new login, as listed by `web --logins`.
    #[serde(flatten)]
    pub login: LoginLine,
    /// Warnings, for example that one of the login's folders does not exist. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `web --certificate --json` and `web --new-certificate --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateReport {
    /// SHA-256 fingerprint of the certificate, in the format that apps show.
    pub fingerprint: String,
    /// When the certificate expires.
    pub until: String,
    /// Host names and IP addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// Path of the CA certificate to install on a device so that it trusts this machine; `null` if you supplied the
    /// certificate.
    pub authority: Option<String>,
    /// Problems with the certificate in use, or with newer certificate files. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What a login gives access to.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginKind {
    /// The dashboard.
    #[default]
    Browser,
    /// The drive (WebDAV).
    Drive,
    /// The dashboard with the owner's rights, for a browser that has opened the link from `web` or `open`.
    Owner,
}

/// Output of `web --logins --json`: one line per device. `web --end-login` prints the revoked login in the same format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginLine {
    /// ID of the login, for use with `web --end-login`.
    pub id: String,
    /// Name given to the login, or else its browser and type of device.
    pub label: String,
    /// When the login was created.
    pub created: String,
    /// When the login was last used.
    pub last_seen: String,
    /// When the device last made a change. Omitted if it never has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_sent: Option<String>,
    /// What the login gives access to.
    #[serde(default)]
    pub kind: LoginKind,
    /// The folders in `only` that the login can never open again, because they were replaced or are gone for good.
    /// Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<String>,
    /// Permissions of the login.
    #[serde(flatten)]
    pub scope: LoginScope,
}

/// Output of `mount --json`, printed once the mount is ready.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MountReport {
    /// The absolute path of the mount point.
    pub directory: String,
    /// The mounted file or folder; `null` if everything is mounted.
    pub reference: Option<String>,
    /// True if the mount is read-only.
    pub read_only: bool,
}

//! Stores the dashboard's token and address in a file that only the owner can read.

use std::{fmt, net::SocketAddr, path::Path};

use p2p_node_net::address::own_ip;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{IdentityError, Result, read_secret, write_secret};

/// Name of the file in the data directory.
pub const FILE: &str = "web.json";

/// The dashboard's token and address. The token grants the owner's rights.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DashboardAccess {
    /// 256 random bits in hex, safe for URLs and headers.
    pub token: Zeroizing<String>,
    /// Current or last address of the dashboard.
    pub address: Option<SocketAddr>,
    /// Whether the dashboard is served while the node runs.
    pub served: bool,
    /// Additional origins from the settings, such as a proxy's.
    #[serde(default)]
    pub origins: Vec<String>,
}

impl DashboardAccess {
    /// Returns a password that opens restic's repositories and nothing else. It does not reveal the token.
    pub fn restic_password(&self) -> Zeroizing<String> {
        let derived = blake3::derive_key("p2p-node 2026 restic password", self.token.as_bytes());
        Zeroizing::new(blake3::Hash::from(derived).to_hex().to_string())
    }
}

impl fmt::Debug for DashboardAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DashboardAccess").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Returns the login links: first for this machine, then for others if the dashboard listens on all addresses or has
/// configured origins.
pub fn links(address: SocketAddr, web: &DashboardAccess) -> Vec<String> {
    let elsewhere = address.ip().is_unspecified().then(own_ip).flatten().filter(|ip| !ip.is_loopback());
    let addresses =
        std::iter::once(local_address(address)).chain(elsewhere.map(|ip| SocketAddr::new(ip, address.port())));
    let origins = addresses.map(|address| format!("http://{address}")).chain(web.origins.iter().cloned());
    origins.map(|origin| format!("{origin}/login?token={}", *web.token)).collect()
}

/// Replaces an unspecified listen address with the loopback address.
pub fn local_address(address: SocketAddr) -> SocketAddr {
    if !address.ip().is_unspecified() {
        return address;
    }
    let loopback = if address.is_ipv4() { [127, 0, 0, 1].into() } else { std::net::Ipv6Addr::LOCALHOST.into() };
    SocketAddr::new(loopback, address.port())
}

/// Loads the file in `directory`, or returns `None` if it is absent.
///
/// # Errors
/// Fails if the file is damaged or world-readable.
pub fn load(directory: &Path) -> Result<Option<DashboardAccess>> {
    let path = directory.join(FILE);
    let Some(bytes) = read_secret(&path)? else { return Ok(None) };
    serde_json::from_slice(&bytes).map(Some).map_err(|_| IdentityError::DamagedDashboard(path))
}

/// Saves the dashboard's address, keeping the existing token or generating one. A failed write is only logged.
///
/// # Errors
/// Same as [`load`].
pub fn save(directory: &Path, served: Option<SocketAddr>, origins: Vec<String>) -> Result<DashboardAccess> {
    let before = load(directory)?;
    let fresh = || Zeroizing::new(blake3::Hash::from(rand::random::<[u8; 32]>()).to_hex().to_string());
    let web = DashboardAccess {
        token: before.as_ref().map_or_else(fresh, |before| before.token.clone()),
        address: served.or(before.as_ref().and_then(|before| before.address)),
        served: served.is_some(),
        origins,
    };
    if before.as_ref() != Some(&web) {
        let text = serde_json::to_vec(&web).map_err(|why| IdentityError::Encoding(why.to_string()))?;
        if let Err(error) = write_secret(directory, FILE, &Zeroizing::new(text)) {
            // The dashboard is served even if the disk is not writable.
            tracing::warn!(%error, "cannot save the dashboard's address, so commands will not find it");
        }
    }
    Ok(web)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn token_persists_and_only_the_owner_can_read_it() {
        let directory = tempfile::tempdir().expect("a directory");
        assert_eq!(load(directory.path()).expect("it reads"), None);
        let address = "127.0.0.1:4280".parse().expect("an address");
        let first = save(directory.path(), Some(address), Vec::new()).expect("it writes");
        let path = directory.path().join(FILE);
        assert_eq!(fs::metadata(&path).expect("it is there").permissions().mode() & 0o777, 0o600);
        assert!(first.token.len() == 64 && !format!("{first:?}").contains(first.token.as_str()));
        let off = save(directory.path(), None, Vec::new()).expect("it writes");
        assert_eq!((&off.token, off.address, off.served), (&first.token, Some(address), false));
        fs::write(&path, "{}").expect("it is ours");
        assert!(matches!(load(directory.path()), Err(IdentityError::DamagedDashboard(_))));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("it is ours");
        assert!(matches!(save(directory.path(), None, Vec::new()), Err(IdentityError::WorldReadable { .. })));
    }
}

//! Stores the dashboard's token and address in a file that only the owner can read.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Mutex,
};

use p2p_node_net::address::own_ip;
use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats};
use p2p_node_util::{lock, plain_text::retyped_password};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::{IdentityError, Result, read_secret, write_secret};

/// Name of the file in the data directory.
pub const FILE: &str = "web.json";
/// The format of the dashboard's access file. The daemon does not start while this file is unreadable.
const ACCESS: LocalStateFile<DashboardAccess> = LocalStateFile::json(
    FILE,
    RecordPurpose { what: "the dashboard's token", loss: "revokes all logins and passwords" },
);
pub(crate) const FORMATS: StoredFormats = &[&ACCESS];

/// Held from reading the file to writing it, so that saving an address cannot bring a replaced token back.
static UPDATE_LOCK: Mutex<()> = Mutex::new(());

/// Broadcasts the access file's new contents when the token is replaced while the node runs. Holds `None` until then.
pub type ReplacedAccess = watch::Sender<Option<DashboardAccess>>;

/// The dashboard's token and address. The token grants the owner's rights.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("DashboardAccess {{ address: {address:?}, .. }}")]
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
    /// The token from before the first lock-out. It no longer grants access, but remains the salt of the device logins'
    /// hashes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<Zeroizing<String>>,
    /// The lock-outs that the current token already accounts for, so that they do not cause it to be replaced again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_outs: Option<LockOutRecord>,
}

/// The machines that had already been locked out when the current token was generated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockOutRecord {
    /// The id of the network that this record belongs to.
    pub(crate) network: String,
    /// The peer ids of the locked-out machines.
    pub(crate) excluded: BTreeSet<String>,
    /// The labels of the locked-out machines whose notice the user has not dismissed yet.
    pub(crate) unseen: Vec<String>,
    /// Whether the token predates a change of network, or a lock-out under an earlier release, so that a former member
    /// may know it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_old_token: bool,
    /// The root CIDs of the set-aside versions whose notice the user has dismissed. `None` before the first lock-out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seen_saves: Option<BTreeSet<String>>,
}

impl DashboardAccess {
    fn generate() -> Self {
        Self { token: new_token(), address: None, served: false, origins: Vec::new(), salt: None, lock_outs: None }
    }

    /// Returns the salt for the hashes of device logins. It survives a lock-out, but not [`replace_token`].
    pub fn login_salt(&self) -> &str {
        self.salt.as_ref().unwrap_or(&self.token)
    }

    /// Returns a password that opens restic's repositories and nothing else. It does not reveal the token.
    pub fn restic_password(&self) -> Zeroizing<String> {
        let derived = blake3::derive_key("p2p-node 2026 restic password", self.token.as_bytes());
        Zeroizing::new(blake3::Hash::from(derived).to_hex().to_string())
    }

    /// Returns a password of 125 bits that opens the drive and nothing else. It does not reveal the token.
    pub fn drive_password(&self) -> Zeroizing<String> {
        typeable_password(blake3::derive_key("p2p-node 2026 drive password", self.token.as_bytes()))
    }
}

/// Encodes 125 bits of `secret` as a password that is easy to type on a phone: five groups of five characters, without
/// look-alike characters. No Base64 text is 29 characters long, so rclone cannot mistake it for an already obscured
/// password.
pub(super) fn typeable_password(secret: [u8; 32]) -> Zeroizing<String> {
    const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
    let character = |at: usize| if at % 6 == 5 { '-' } else { ALPHABET[usize::from(secret[at] % 32)].into() };
    Zeroizing::new((0..29).map(character).collect())
}

/// Restores the canonical form of a generated password that the user has retyped, for example from paper.
pub fn password_as_made(typed: &[u8]) -> Option<String> {
    retyped_password(str::from_utf8(typed).ok()?, 5, 5)
}

/// Converts a machine's host name and label to DNS host names, cutting each at its first dot and dropping any that is
/// not valid.
pub fn machine_hosts<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let first = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let fits =
        |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    names.into_iter().map(first).filter(fits).collect()
}

/// Returns the address at which other machines can reach a listener bound to `address`, if there is one.
pub fn address_for_others(address: SocketAddr) -> Option<SocketAddr> {
    let ip = if address.ip().is_unspecified() { own_ip().or_else(interface_ip)? } else { address.ip() };
    (!ip.is_loopback()).then(|| SocketAddr::new(ip, address.port()))
}

/// Returns the IPv4 address of an active network interface. This is the fallback for networks without a default route.
fn interface_ip() -> Option<IpAddr> {
    let mut interfaces = if_addrs::get_if_addrs().ok()?.into_iter();
    let usable = interfaces.find(|of| of.is_oper_up() && !of.is_loopback() && of.ip().is_ipv4())?;
    Some(usable.ip())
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
    ACCESS.decode(&bytes).map(Some).map_err(|_| IdentityError::DamagedDashboard(path))
}

/// Saves the dashboard's address, keeping the existing token or generating one. A failed write is only logged.
///
/// # Errors
/// Same as [`load`].
pub fn save(directory: &Path, served: Option<SocketAddr>, origins: Vec<String>) -> Result<DashboardAccess> {
    let _held = lock(&UPDATE_LOCK);
    let before = load(directory)?;
    let web = DashboardAccess {
        address: served.or(before.as_ref().and_then(|before| before.address)),
        served: served.is_some(),
        origins,
        ..before.clone().unwrap_or_else(DashboardAccess::generate)
    };
    if before.as_ref() != Some(&web)
        && let Err(error) = write(directory, &web)
    {
        // The dashboard is served even if the disk is not writable.
        tracing::warn!(%error, "cannot save the dashboard's address, so commands will not find it");
    }
    Ok(web)
}

/// Replaces the token, which also changes all passwords. The new token is saved first, and then published to `running`.
///
/// # Errors
/// Same as [`load`], or the file cannot be written. The old token then stays valid.
pub fn replace_token(directory: &Path, running: &ReplacedAccess) -> Result<DashboardAccess> {
    let _held = lock(&UPDATE_LOCK);
    let before = load(directory)?.unwrap_or_else(DashboardAccess::generate);
    let lock_outs = before.lock_outs.clone().map(|record| LockOutRecord { has_old_token: false, ..record });
    let web = DashboardAccess { token: new_token(), salt: None, lock_outs, ..before };
    write(directory, &web)?;
    running.send_replace(Some(web.clone()));
    Ok(web)
}

/// Replaces the token after a lock-out, while keeping the device logins. The new token is published to `running` before
/// it is saved, so a disk failure leaves the dashboard closed rather than open to a thief.
pub(crate) fn end_token(directory: &Path, running: &ReplacedAccess, record: LockOutRecord) -> Result<()> {
    let _held = lock(&UPDATE_LOCK);
    let loaded = load(directory);
    let before = loaded.as_ref().ok().cloned().flatten().unwrap_or_else(DashboardAccess::generate);
    let salt = Some(Zeroizing::new(before.login_salt().to_owned()));
    let web = DashboardAccess { token: new_token(), salt, lock_outs: Some(record), ..before };
    running.send_replace(Some(web.clone()));
    // A file that cannot be read is not overwritten.
    loaded?;
    write(directory, &web)
}

/// Saves the lock-out record. The existing token is kept, or one is generated if there is none yet.
pub(crate) fn save_lock_outs(directory: &Path, record: LockOutRecord) -> Result<()> {
    let _held = lock(&UPDATE_LOCK);
    let before = load(directory)?.unwrap_or_else(DashboardAccess::generate);
    write(directory, &DashboardAccess { lock_outs: Some(record), ..before })
}

fn new_token() -> Zeroizing<String> {
    Zeroizing::new(blake3::Hash::from(rand::random::<[u8; 32]>()).to_hex().to_string())
}

fn write(directory: &Path, web: &DashboardAccess) -> Result<()> {
    let text = ACCESS.encode(web).map_err(|why| IdentityError::Encoding(why.to_string()))?;
    write_secret(directory, FILE, &text)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use p2p_node_platform::privacy;

    use super::*;

    #[test]
    fn token_persists_and_only_the_owner_can_read_it() {
        let directory = tempfile::tempdir().expect("a directory");
        assert_eq!(load(directory.path()).expect("it reads"), None);
        let address = "127.0.0.1:4280".parse().expect("an address");
        let first = save(directory.path(), Some(address), Vec::new()).expect("it writes");
        let path = directory.path().join(FILE);
        assert_eq!(privacy::mode(&path).expect("it is there"), 0o600);
        assert!(first.token.len() == 64 && !format!("{first:?}").contains(first.token.as_str()));
        let off = save(directory.path(), None, Vec::new()).expect("it writes");
        assert_eq!((&off.token, off.address, off.served), (&first.token, Some(address), false));
        fs::write(&path, "{}").expect("it is ours");
        assert!(matches!(load(directory.path()), Err(IdentityError::DamagedDashboard(_))));
        #[cfg(unix)]
        {
            privacy::set_mode(&path, 0o644).expect("it is ours");
            assert!(matches!(save(directory.path(), None, Vec::new()), Err(IdentityError::WorldReadable { .. })));
        }
    }
}

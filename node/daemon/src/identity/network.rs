//! Stores which network the data directory belongs to. Only the owner can read the file, because it contains the join
//! code.

use std::{fs, path::Path};

use p2p_node_platform::sync_directory;
use p2p_protocol::admission::{Admission, JoinCode, Membership, RecoveryCode, is_network_name};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{IdentityError, Result, io_error, read_secret, write_secret};

/// Name of the network file in the data directory.
pub const FILE: &str = "network.toml";
/// File of the network that the directory's content is being migrated to.
pub const NEXT_FILE: &str = "network.next";
/// File of a private network's key rotations, which contain secrets.
pub const ROTATIONS_FILE: &str = "rotations";
/// File of the recovery code of a network created at the first start. It stays until the owner removes it.
pub const RECOVERY_FILE: &str = "recovery.txt";
/// Name of a network created at the first start.
pub const FIRST_NAME: &str = "home";

/// The network of a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedNetwork {
    /// The network's name or join code.
    pub admission: Admission,
    /// Whether this node created the network, and so has no peer to sync its first catalogue from.
    pub founded: bool,
}

#[derive(Serialize, Deserialize)]
struct NetworkFile {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    open: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    join: Option<Zeroizing<String>>,
    #[serde(default)]
    founded: bool,
    /// Whether only this machine's own entries are migrated. Used only in [`NEXT_FILE`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    only_own: bool,
}

impl SavedNetwork {
    /// Creates a private network and its recovery code.
    ///
    /// Returns `None` if `name` is invalid: see [`JoinCode::new`].
    pub fn create(name: &str) -> Option<(Self, RecoveryCode)> {
        let recovery = RecoveryCode::new(rand::random());
        let code = JoinCode::new(recovery.first_secret(), name, &[])?;
        Some((Self { admission: Admission::Invited(code), founded: true }, recovery))
    }
}

/// Derives the network from the recovery code `text`, if a node has run in `directory` but its network file is lost.
/// The code yields the network's first key, and the saved rotations lead from that key to the current one.
pub fn recover(directory: &Path, text: &str) -> Option<Admission> {
    if !directory.join(super::FILE).exists() || matches!(load(directory), Ok(Some(_))) {
        return None;
    }
    let recovery = RecoveryCode::parse(text).ok()?;
    JoinCode::new(recovery.first_secret(), FIRST_NAME, &[]).map(Admission::Invited)
}

/// Loads the network of `directory`, or returns `None` if none was saved.
///
/// # Errors
/// Fails if the file is damaged or world-readable.
pub fn load(directory: &Path) -> Result<Option<SavedNetwork>> {
    Ok(load_file(directory, FILE)?.map(|(network, _)| network))
}

fn load_file(directory: &Path, name: &str) -> Result<Option<(SavedNetwork, bool)>> {
    let path = directory.join(name);
    let Some(bytes) = read_secret(&path)? else { return Ok(None) };
    parse(&bytes).map(Some).map_err(|why| IdentityError::Network { path, why })
}

fn parse(bytes: &[u8]) -> Result<(SavedNetwork, bool), String> {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    // The parser's full error quotes the line, which would leak the join code.
    let file: NetworkFile = toml::from_str(text).map_err(|error| error.message().to_owned())?;
    let admission = match (file.open, file.join) {
        (Some(name), None) if is_network_name(&name) => Admission::Open(name),
        (None, Some(code)) => Admission::Invited(JoinCode::parse(&code).map_err(|error| error.to_string())?),
        _ => return Err("it must name exactly one network".to_owned()),
    };
    Ok((SavedNetwork { admission, founded: file.founded }, file.only_own))
}

/// Saves `network` as the network of `directory`. The caller must hold the directory's lock.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn save(directory: &Path, network: &SavedNetwork) -> Result<()> {
    save_file(directory, FILE, network, false)
}

/// Loads the target of a pending migration, and whether only this machine's own entries are migrated.
///
/// # Errors
/// Same as [`load`].
pub fn load_next(directory: &Path) -> Result<Option<(SavedNetwork, bool)>> {
    load_file(directory, NEXT_FILE)
}

/// Saves the target of a migration, for [`load_next`].
///
/// # Errors
/// Fails if the file cannot be written.
pub fn save_next(directory: &Path, network: &SavedNetwork, only_own: bool) -> Result<()> {
    save_file(directory, NEXT_FILE, network, only_own)
}

/// Makes the migration target the directory's network.
///
/// # Errors
/// Fails if the file cannot be renamed.
pub fn promote_next(directory: &Path) -> Result<()> {
    let path = directory.join(FILE);
    let renamed = fs::rename(directory.join(NEXT_FILE), &path).and_then(|()| sync_directory(directory));
    renamed.map_err(|error| io_error("create", &path, error))
}

/// Cancels the pending migration.
///
/// # Errors
/// Fails if the file cannot be removed.
pub fn cancel_next(directory: &Path) -> Result<()> {
    let path = directory.join(NEXT_FILE);
    let removed = fs::remove_file(&path).and_then(|()| sync_directory(directory));
    removed.map_err(|error| io_error("remove", &path, error))
}

fn save_file(directory: &Path, name: &str, network: &SavedNetwork, only_own: bool) -> Result<()> {
    let (open, join) = match &network.admission {
        Admission::Open(name) => (Some(name.clone()), None),
        Admission::Invited(code) => (None, Some(code.to_text())),
    };
    let file = NetworkFile { open, join, founded: network.founded, only_own };
    let text = toml::to_string(&file).map_err(|error| IdentityError::Encoding(error.to_string()))?;
    write_secret(directory, name, Zeroizing::new(text).as_bytes())
}

/// Loads the saved rotations, in the format of [`p2p_protocol::admission::Membership::rotations`].
///
/// # Errors
/// Fails if the file is world-readable.
pub fn load_rotations(directory: &Path) -> Result<Zeroizing<Vec<u8>>> {
    Ok(read_secret(&directory.join(ROTATIONS_FILE))?.unwrap_or_default())
}

/// Saves the rotations. An empty slice clears the rotations of a previous network.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn save_rotations(directory: &Path, rotations: &[u8]) -> Result<()> {
    if rotations.is_empty() && !directory.join(ROTATIONS_FILE).exists() {
        return Ok(());
    }
    write_secret(directory, ROTATIONS_FILE, rotations)
}

/// Saves a recovery code that was not shown to the user.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn save_recovery(directory: &Path, code: &RecoveryCode) -> Result<()> {
    // Write one line without quotes, with the code first, so that a script can pass the whole file as the code, even
    // inside JSON.
    let label = " # The recovery code of your p2p-node network. It locks a lost machine out. Keep it secret.\n";
    write_secret(directory, RECOVERY_FILE, Zeroizing::new([code.to_text().as_str(), label].concat()).as_bytes())
}

/// Renames the recovery file if it does not belong to `network`, as when a machine leaves the network that it created
/// at its first start. The code is kept because other machines may still be in that network.
pub fn keep_old_recovery(directory: &Path, network: &Membership) {
    let path = directory.join(RECOVERY_FILE);
    // The node does not need this file, so read and rename errors are ignored.
    let code =
        read_secret(&path).ok().flatten().and_then(|bytes| RecoveryCode::parse(std::str::from_utf8(&bytes).ok()?).ok());
    if code.is_none_or(|code| Membership::private(&code.first_secret()).id() == network.id()) {
        return;
    }
    let numbers = std::iter::once(String::new()).chain((2..100).map(|number| format!("-{number}")));
    let mut names = numbers.map(|number| format!("recovery-of-former-{FIRST_NAME}{number}.txt"));
    let Some(name) = names.find(|name| !directory.join(name).exists()) else { return };
    if fs::rename(&path, directory.join(&name)).is_ok() {
        tracing::info!(
            "renamed {} to {name}: it is the recovery code of \"{FIRST_NAME}\", the network that this machine \
             created at its first start and has since left",
            path.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use p2p_node_platform::privacy;

    use super::*;

    #[test]
    fn saved_network_round_trips() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(load(directory.path()).expect("there is nothing to read"), None);
        let (founded, recovery) = SavedNetwork::create("home").expect("a good name");
        let open = SavedNetwork { admission: Admission::Open("lab".to_owned()), founded: false };
        for network in [founded.clone(), open] {
            save(directory.path(), &network).expect("written");
            assert_eq!(load(directory.path()).expect("read"), Some(network));
        }
        save_recovery(directory.path(), &recovery).expect("written");
        for file in [FILE, RECOVERY_FILE] {
            assert_eq!(privacy::mode(&directory.path().join(file)).expect("there"), 0o600);
        }
        let Admission::Invited(code) = founded.admission else { unreachable!("it was made private") };
        assert!(*code.secret() == recovery.first_secret());
        assert!(SavedNetwork::create("a name").is_none());
    }

    #[test]
    fn only_the_recovery_code_of_another_network_is_renamed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let names = || {
            let entries = fs::read_dir(directory.path()).expect("there");
            let mut names: Vec<_> = entries.map(|entry| entry.expect("there").file_name()).collect();
            names.sort();
            names
        };
        let [(own, recovery), (other, _)] = [(); 2].map(|()| SavedNetwork::create("home").expect("a good name"));
        save_recovery(directory.path(), &recovery).expect("written");
        keep_old_recovery(directory.path(), &own.admission.membership());
        assert_eq!(names(), [RECOVERY_FILE]);
        let former = ["recovery-of-former-home-2.txt", "recovery-of-former-home.txt"];
        for left in [&former[1..], &former] {
            save_recovery(directory.path(), &recovery).expect("written");
            keep_old_recovery(directory.path(), &other.admission.membership());
            assert_eq!(names(), left);
        }
        let text = fs::read_to_string(directory.path().join(former[0])).expect("there");
        assert!(text.starts_with(&format!("{} # The recovery code", *recovery.to_text())));
        assert_eq!(text.lines().count(), 1);
    }

    #[test]
    fn parse_error_does_not_leak_the_join_code() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (founded, _) = SavedNetwork::create("home").expect("a good name");
        save(directory.path(), &founded).expect("written");
        let path = directory.path().join(FILE);
        let text = fs::read_to_string(&path).expect("there");
        let secret = text.split('"').nth(1).expect("a code in quotes")[4..30].to_owned();
        for damaged in [text.replace("q", "p"), text.replace("join", "jion"), text.replacen('"', "", 1)] {
            fs::write(&path, damaged).expect("written");
            let error = load(directory.path()).expect_err("it is damaged").to_string();
            assert!(!error.contains(&secret), "{error}");
        }
    }
}

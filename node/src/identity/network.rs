//! Which network the data directory is of: a file of its own, readable by its owner only, since whoever reads a join code
//! can join.

use std::{fs, path::Path};

use p2p_protocol::admission::{Admission, JoinCode, Membership, RecoveryCode, is_name};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{IdentityError, Result, failed, read, replace};

/// Its name in the data directory.
pub const FILE: &str = "network.toml";
/// The network that the directory is moving into, with its content.
pub const NEXT_FILE: &str = "network.next";
/// The rotations of a private network's key, with the secrets in them.
pub const ROTATIONS_FILE: &str = "rotations";
/// The recovery code of a network that was made at a first start, until its owner takes it away.
pub const RECOVERY_FILE: &str = "recovery.txt";
/// What people call a network that is made at a first start.
pub const FIRST_NAME: &str = "home";

/// The network of a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kept {
    /// How it is entered.
    pub admission: Admission,
    /// Whether it was made here: there is nobody to learn from.
    pub founded: bool,
}

#[derive(Serialize, Deserialize)]
struct File {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    open: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    join: Option<Zeroizing<String>>,
    #[serde(default)]
    founded: bool,
    /// In [`NEXT_FILE`]: the entries of other machines do not go along.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    only_own: bool,
}

impl Kept {
    /// A private network that is made now, and what its maker alone has.
    ///
    /// `None` where it cannot be called `name`: see [`JoinCode::new`].
    pub fn found(name: &str) -> Option<(Self, RecoveryCode)> {
        let recovery = RecoveryCode::new(rand::random());
        let code = JoinCode::new(recovery.first_secret(), name, &[])?;
        Some((Self { admission: Admission::Invited(code), founded: true }, recovery))
    }
}

/// What `directory` is of; `None` where that was never said.
///
/// # Errors
/// Where the file is damaged, or others may read it.
pub fn load(directory: &Path) -> Result<Option<Kept>> {
    Ok(load_file(directory, FILE)?.map(|(network, _)| network))
}

fn load_file(directory: &Path, name: &str) -> Result<Option<(Kept, bool)>> {
    let path = directory.join(name);
    let Some(bytes) = read(&path)? else { return Ok(None) };
    parse(&bytes).map(Some).map_err(|why| IdentityError::Network { path, why })
}

fn parse(bytes: &[u8]) -> Result<(Kept, bool), String> {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    // Not the parser's own words: they show the line, and with it the code.
    let file: File = toml::from_str(text).map_err(|error| error.message().to_owned())?;
    let admission = match (file.open, file.join) {
        (Some(name), None) if is_name(&name) => Admission::Open(name),
        (None, Some(code)) => Admission::Invited(JoinCode::parse(&code).map_err(|error| error.to_string())?),
        _ => return Err("it names none, or two".to_owned()),
    };
    Ok((Kept { admission, founded: file.founded }, file.only_own))
}

/// Says that `directory` is of `network`. Whoever calls holds the directory's lock.
///
/// # Errors
/// Where the file cannot be written.
pub fn keep(directory: &Path, network: &Kept) -> Result<()> {
    keep_file(directory, FILE, network, false)
}

/// Reads the network that `directory` is moving into, and whether only this machine's own entries go along.
///
/// # Errors
/// As [`load`].
pub fn next(directory: &Path) -> Result<Option<(Kept, bool)>> {
    load_file(directory, NEXT_FILE)
}

/// Writes down what [`next`] reads.
///
/// # Errors
/// Where the file cannot be written.
pub fn keep_next(directory: &Path, network: &Kept, only_own: bool) -> Result<()> {
    keep_file(directory, NEXT_FILE, network, only_own)
}

/// Makes the next network the directory's own.
///
/// # Errors
/// Where the file cannot be renamed.
pub fn take_next(directory: &Path) -> Result<()> {
    let path = directory.join(FILE);
    let taken = fs::rename(directory.join(NEXT_FILE), &path).and_then(|()| fs::File::open(directory)?.sync_all());
    taken.map_err(|error| failed("make", &path, error))
}

/// Gives the move up.
///
/// # Errors
/// Where the file cannot be removed.
pub fn cancel_next(directory: &Path) -> Result<()> {
    let path = directory.join(NEXT_FILE);
    let removed = fs::remove_file(&path).and_then(|()| fs::File::open(directory)?.sync_all());
    removed.map_err(|error| failed("remove", &path, error))
}

fn keep_file(directory: &Path, name: &str, network: &Kept, only_own: bool) -> Result<()> {
    let (open, join) = match &network.admission {
        Admission::Open(name) => (Some(name.clone()), None),
        Admission::Invited(code) => (None, Some(code.to_text())),
    };
    let file = File { open, join, founded: network.founded, only_own };
    let text = toml::to_string(&file).map_err(|error| IdentityError::Encoding(error.to_string()))?;
    replace(directory, name, Zeroizing::new(text).as_bytes())
}

/// The rotations that `directory` knows of its network, as [`p2p_protocol::admission::Membership::rotations`] gives them.
///
/// # Errors
/// Where others may read the file.
pub fn rotations(directory: &Path) -> Result<Zeroizing<Vec<u8>>> {
    Ok(read(&directory.join(ROTATIONS_FILE))?.unwrap_or_default())
}

/// Keeps them; none: those that were there are of another network.
///
/// # Errors
/// Where the file cannot be written.
pub fn keep_rotations(directory: &Path, rotations: &[u8]) -> Result<()> {
    if rotations.is_empty() && !directory.join(ROTATIONS_FILE).exists() {
        return Ok(());
    }
    replace(directory, ROTATIONS_FILE, rotations)
}

/// Keeps the recovery code of a network that nobody was shown it of.
///
/// # Errors
/// Where the file cannot be written.
pub fn keep_recovery(directory: &Path, code: &RecoveryCode) -> Result<()> {
    replace(directory, RECOVERY_FILE, Zeroizing::new(format!("{}\n", *code.to_text())).as_bytes())
}

/// Renames a recovery code in `directory` that is not of `network`: the machine made a network at its first start, and
/// joined another one later. Other machines may still be in the first, so the code is kept.
pub fn set_aside_recovery(directory: &Path, network: &Membership) {
    let path = directory.join(RECOVERY_FILE);
    // Nothing reads this file: one that cannot be read or renamed stays as it is.
    let code = read(&path).ok().flatten().and_then(|bytes| RecoveryCode::parse(std::str::from_utf8(&bytes).ok()?).ok());
    if code.is_none_or(|code| Membership::private(&code.first_secret()).id() == network.id()) {
        return;
    }
    let numbers = std::iter::once(String::new()).chain((2..100).map(|number| format!("-{number}")));
    let mut names = numbers.map(|number| format!("recovery-of-former-{FIRST_NAME}{number}.txt"));
    let Some(name) = names.find(|name| !directory.join(name).exists()) else { return };
    if fs::rename(&path, directory.join(&name)).is_ok() {
        tracing::info!(
            "{} is the recovery code of \"{FIRST_NAME}\", the network that this machine made at its first start and has left: it is called {name} now",
            path.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn a_directory_stays_of_its_network() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(load(directory.path()).expect("there is nothing to read"), None);
        let (founded, recovery) = Kept::found("home").expect("a good name");
        let open = Kept { admission: Admission::Open("lab".to_owned()), founded: false };
        for network in [founded.clone(), open] {
            keep(directory.path(), &network).expect("written");
            assert_eq!(load(directory.path()).expect("read"), Some(network));
        }
        keep_recovery(directory.path(), &recovery).expect("written");
        for file in [FILE, RECOVERY_FILE] {
            let mode = fs::metadata(directory.path().join(file)).expect("there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        let Admission::Invited(code) = founded.admission else { unreachable!("it was made private") };
        assert!(*code.secret() == recovery.first_secret());
        assert!(Kept::found("a name").is_none());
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
        let [(own, recovery), (other, _)] = [(); 2].map(|()| Kept::found("home").expect("a good name"));
        keep_recovery(directory.path(), &recovery).expect("written");
        set_aside_recovery(directory.path(), &own.admission.membership());
        assert_eq!(names(), [RECOVERY_FILE]);
        let former = ["recovery-of-former-home-2.txt", "recovery-of-former-home.txt"];
        for left in [&former[1..], &former] {
            keep_recovery(directory.path(), &recovery).expect("written");
            set_aside_recovery(directory.path(), &other.admission.membership());
            assert_eq!(names(), left);
        }
        let text = fs::read_to_string(directory.path().join(former[0])).expect("there");
        assert_eq!(text.trim(), recovery.to_text().as_str());
    }

    #[test]
    fn a_damaged_file_is_said_without_its_code() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (founded, _) = Kept::found("home").expect("a good name");
        keep(directory.path(), &founded).expect("written");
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

//! Locates the packaged system service, handles access to its data directory, and builds hints for when access fails.
//!
//! The service has its own user (`packaging/systemd/p2p-node.service`) and cannot read files that root creates in its
//! data directory. Root therefore acts there only as that user.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use p2p_node_platform::{
    current_user, is_writable, link_status, shell, status,
    users::{self, HAS_SYSTEM_SERVICE},
};

use crate::{
    accounts::{group_name, is_group_member, user_ids, user_name},
    error::{Error, Result},
    identity::{self, network},
    settings::{CONFIG_FILE, DATA_DIR_VARIABLE},
};

/// The service's data directory.
pub const DATA_DIR: &str = "/var/lib/p2p-node";
/// The `--mount-check` path in the service's unit.
pub const MOUNT_CHECK: &str = "/var/lib/p2p-node-service/started";
/// The service's user, and the name of its unit.
const NAME: &str = "p2p-node";
/// Where systemd looks for units (systemd.unit(5)).
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

fn has_unit() -> bool {
    HAS_SYSTEM_SERVICE
        && UNIT_DIRS.iter().any(|directory| Path::new(directory).join(NAME).with_extension("service").exists())
}

/// Whether the service's data directory exists.
pub fn exists() -> bool {
    HAS_SYSTEM_SERVICE && Path::new(DATA_DIR).exists()
}

/// Returns the prefix for a command that needs root.
fn sudo() -> &'static str {
    if current_user() == 0 { "" } else { "sudo " }
}

/// Formats a user for `sudo -u`.
fn sudo_name(uid: u32) -> String {
    let name = user_name(uid);
    if name.parse::<u32>().is_ok() { format!("'#{name}'") } else { shell::quote(Path::new(&name)) }
}

/// Whether a node was ever started in `data_dir`. Other commands may create the directory, but no identity.
pub fn has_node(data_dir: &Path) -> bool {
    data_dir.join(identity::FILE).exists()
}

/// Returns the uid that owns the node's files, or `None` if `data_dir` does not exist.
pub fn owner(data_dir: &Path) -> Option<u32> {
    let files = [identity::FILE, network::FILE].map(|name| data_dir.join(name));
    files.iter().map(std::path::PathBuf::as_path).chain([data_dir]).find_map(|path| Some(status(path).ok()?.owner.0))
}

/// Whether the current user is not root and owns the node in `data_dir`.
pub fn is_own(data_dir: &Path) -> bool {
    current_user() != 0 && owner(data_dir) == Some(current_user())
}

/// Returns the shell command that starts the daemon of `data_dir` as its owner.
pub fn start_command(data_dir: &Path) -> String {
    let owner = owner(data_dir).filter(|uid| *uid != current_user());
    let service = data_dir == Path::new(DATA_DIR) || owner.is_some_and(|uid| user_name(uid) == NAME);
    if service && has_unit() {
        return format!("{}systemctl start {NAME}", sudo());
    }
    if owner.is_none() && default_data_dir().is_some_and(|default| default == data_dir) {
        return "p2p-node daemon".to_owned();
    }
    let daemon = format!("p2p-node daemon --data-dir {}", shell::quote(data_dir));
    match owner {
        Some(owner) => format!("sudo -u {} {daemon}", sudo_name(owner)),
        None => daemon,
    }
}

/// Returns this user's data directory when none is named, or `None` without a home directory.
pub fn default_data_dir() -> Option<PathBuf> {
    // Use the local data directory. On Windows the default one roams, which would copy this machine's identity to other
    // machines.
    Some(directories::BaseDirs::new()?.data_local_dir().join("p2p-node"))
}

/// Returns a hint on reaching the system service, or an empty string if there is none or `data_dir` is its directory.
pub fn service_hint(data_dir: &Path) -> String {
    if data_dir == Path::new(DATA_DIR) || !exists() {
        return String::new();
    }
    format!(", or add --data-dir {DATA_DIR} to use this machine's service")
}

/// Returns the `sudo` command line that runs `command` on `data_dir`.
pub fn sudo_command(data_dir: &Path, command: &str) -> String {
    if data_dir == Path::new(DATA_DIR) {
        return format!("sudo p2p-node {command}");
    }
    format!("sudo p2p-node --data-dir {} {command}", shell::quote(data_dir))
}

/// Explains why this user cannot access the daemon of `data_dir`, and how to fix that.
pub fn access_denied(data_dir: &Path) -> Error {
    let shown_dir = data_dir.display();
    let Some(meta) = status(data_dir).ok().filter(|_| HAS_SYSTEM_SERVICE) else {
        return Error::refused(format!("This user cannot access the data directory {shown_dir}"))
            .hint("run this command as the user that runs the daemon, or use your own --data-dir");
    };
    let (uid, gid) = meta.owner;
    let owner = user_name(uid);
    let refused = Error::refused(format!("The node in {shown_dir} belongs to {owner}"));
    // A daemon started with `--group` makes the directory traversable by that group.
    if meta.mode & 0o010 == 0 {
        return refused.hint(format!(
            "run this command as {owner} (sudo -u {}), or start that daemon with --group, to let a group use it",
            sudo_name(uid)
        ));
    }
    let group = group_name(gid);
    if users::is_in_group(gid) {
        return refused
            .hint(format!("start its daemon with --group {group}, so that the members of that group can use it"));
    }
    if is_group_member(current_user(), gid) {
        return refused.hint(format!(
            "you were added to the group {group} after you logged in: log out and in again (or type `newgrp {group}` \
             here)"
        ));
    }
    refused.hint(format!("run `sudo adduser $USER {group}`, then log out and in again"))
}

/// Refuses to run as root in another user's data directory, where files created by root would stop that user's daemon
/// from starting.
///
/// # Errors
/// [`crate::error::Kind::Refused`] with the command that starts the daemon there.
pub fn refuse_root(data_dir: &Path) -> Result<()> {
    match owner(data_dir) {
        Some(owner) if current_user() == 0 && owner != 0 => {
            let text = format!(
                "The node in {} belongs to {}, and must not be run as root",
                data_dir.display(),
                user_name(owner)
            );
            Err(Error::refused(text).hint(format!("start it with: {}", start_command(data_dir))))
        }
        _ => Ok(()),
    }
}

/// Ensures that this process writes to `data_dir` as its owner: root re-executes as that user. `subcommand` is the
/// command that the user typed, used in error hints.
///
/// # Errors
/// Fails if the directory belongs to another user, or re-executing fails.
pub fn act_as_owner(data_dir: &Path, subcommand: &str) -> Result<()> {
    let Some(owner) = owner(data_dir).filter(|uid| *uid != current_user()) else { return Ok(()) };
    let name = user_name(owner);
    if current_user() != 0 {
        // Accept any directory that this user can write to, because a Kubernetes volume is owned by root and writable
        // by the `fsGroup` group. Appending `.` also checks the permission to enter the directory.
        if is_writable(&data_dir.join(".")) {
            return Ok(());
        }
        let text = format!("The node in {} belongs to {name}", data_dir.display());
        let hint = format!("run `{}`, or use --data-dir for a node of your own", sudo_command(data_dir, subcommand));
        return Err(Error::refused(text).hint(hint));
    }
    let group = user_ids(&name).map(|(_, group)| group).or_else(|| Some(status(data_dir).ok()?.owner.1));
    let why = std::env::current_exe().map_or_else(
        |why| why,
        |program| {
            let mut command = Command::new(program);
            command.args(std::env::args_os().skip(1)).env(DATA_DIR_VARIABLE, data_dir);
            users::exec_as(&mut command, owner, group.unwrap_or(owner))
        },
    );
    Err(Error::failed(format!("This program cannot be started as {name}: {why}")).hint(format!(
        "run it yourself: sudo -u {} p2p-node --data-dir {} {subcommand}",
        sudo_name(owner),
        shell::quote(data_dir)
    )))
}

/// When run as root, creates the data directory of a service that has never started. If a disk is already mounted
/// there, makes the service's user its owner.
///
/// # Errors
/// Fails if the directory cannot be created or its owner cannot be changed.
pub fn prepare_data_dir() -> Result<()> {
    let directory = Path::new(DATA_DIR);
    let Some((user, group)) = user_ids(NAME).filter(|_| current_user() == 0 && has_unit()) else { return Ok(()) };
    let used = [identity::FILE, network::FILE].iter().any(|name| directory.join(name).exists());
    if used || owner(directory).is_some_and(|owner| owner != 0) {
        return Ok(());
    }
    // The mode matches `StateDirectoryMode=`.
    users::give_directory(directory, 0o750, user, group)
        .map_err(|why| Error::failed(format!("Cannot change the owner of {DATA_DIR} to {NAME}: {why}")))
}

/// Returns a `chown` hint if `data_dir` contains another user's file, as happens after root ran the daemon there.
pub fn foreign_files_hint(data_dir: &Path) -> Option<String> {
    let own = current_user();
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    // The settings file and `lost+found` may legitimately belong to root.
    let others = [CONFIG_FILE, "lost+found"];
    let ours = entries(data_dir).filter(|entry| others.iter().all(|name| entry.file_name() != *name));
    let below = ours.flat_map(|entry| {
        let path = entry.path();
        let inner: Vec<_> = entries(&path).map(|entry| entry.path()).collect();
        std::iter::once(path).chain(inner)
    });
    let mut found = below.filter(|path| link_status(path).is_ok_and(|meta| meta.owner.0 != own));
    let (file, user) = (found.next()?, user_name(own));
    (own != 0).then(|| {
        format!(
            "{} does not belong to {user}; fix that with: sudo chown -R {user}: {}",
            file.display(),
            shell::quote(data_dir)
        )
    })
}

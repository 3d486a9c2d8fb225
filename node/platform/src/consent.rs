//! Messages about the permissions that macOS requires the user to grant. Its own errors do not say that a permission is
//! missing.

#[cfg(unix)]
use std::io;

#[cfg(unix)]
use rustix::io::Errno;

/// A message fragment that names what can prevent two running machines from connecting. It is followed by "blocks it".
/// Without the Local Network permission, macOS 15 reports "No route to host", just as for a machine that is off.
pub const NO_NETWORK_BLOCK: &str = if cfg!(target_os = "macos") {
    "neither a firewall nor macOS (System Settings > Privacy & Security > Local Network)"
} else {
    "no firewall"
};

/// A note for a user who installs the service, because the service does not inherit the permissions that were granted
/// to the terminal.
pub const SERVICE_NOTE: Option<&str> = if cfg!(target_os = "macos") {
    Some(
        "when macOS asks, let p2p-node use the local network and the folders that you sync; both are in System \
         Settings > Privacy & Security",
    )
} else {
    None
};

/// Returns the error for a directory that cannot be opened.
#[cfg(unix)]
pub(crate) fn directory_error(errno: Errno) -> io::Error {
    if cfg!(target_os = "macos") { macos_directory_error(errno) } else { errno.into() }
}

#[cfg(unix)]
fn macos_directory_error(errno: Errno) -> io::Error {
    match errno {
        // EPERM indicates a missing privacy permission. A file mode that denies access gives EACCES instead.
        Errno::PERM => io::Error::new(
            io::ErrorKind::PermissionDenied,
            "macOS does not let p2p-node open it; allow that in System Settings > Privacy & Security, under Files & \
             Folders or Full Disk Access",
        ),
        _ => errno.into(),
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_consent_names_the_setting() {
        let refused = macos_directory_error(Errno::PERM);
        assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        assert!(refused.to_string().contains("Privacy & Security"));
        for errno in [Errno::ACCESS, Errno::NOENT, Errno::NOTDIR] {
            assert_eq!(Errno::from_io_error(&macos_directory_error(errno)), Some(errno));
        }
    }
}

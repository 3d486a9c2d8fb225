//! `daemon --mount-check`: distinguishes an unmounted data disk from a first start.

use std::{fs, path::Path};

use p2p_node_daemon::{
    error::{Error, Result},
    identity::{self, network},
};

/// Fails if `marker` shows that the daemon has run before, but `data_dir` has neither a network file nor an identity.
pub(super) fn check(marker: &Path, data_dir: &Path) -> Result<()> {
    // If either file exists, the disk is mounted. A missing file is then a different problem, which needs different
    // advice.
    let is_mounted = [network::FILE, identity::FILE].iter().any(|file| data_dir.join(file).exists());
    if !marker.exists() || is_mounted {
        return Ok(());
    }
    // A usage error keeps the service manager from retrying, as with invalid settings.
    let message = format!(
        "The disk of the data directory {} is not mounted: the directory has no network configuration",
        data_dir.display()
    );
    Err(Error::usage(message)
        .hint(format!("mount it and start again; if the disk is new, remove {}", marker.display())))
}

/// Creates `marker` to record that the daemon has run on this machine.
pub(super) fn mark(marker: &Path) -> Result<()> {
    marker
        .parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(marker, ""))
        .map_err(|error| Error::failed(format!("The file {} cannot be written: {error}", marker.display())))
}

#[cfg(test)]
mod tests {
    use p2p_node_daemon::error::Kind;

    use super::*;

    #[test]
    fn an_empty_directory_is_refused_once_the_daemon_has_run() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (marker, data_dir) = (dir.path().join("started"), dir.path().join("data"));
        check(&marker, &data_dir).expect("this is the first start");
        mark(&marker).expect("it can be written");
        let error = check(&marker, &data_dir).expect_err("its disk is missing");
        assert!(error.kind == Kind::Usage && error.message.contains("not mounted"), "{error}");
        fs::create_dir(&data_dir).expect("fresh");
        assert!(check(&marker, &data_dir).is_err(), "the mount point alone is empty");
        fs::write(data_dir.join(network::FILE), "").expect("fresh");
        check(&marker, &data_dir).expect("it is mounted");
    }
}

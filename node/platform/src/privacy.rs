//! Protects secrets and the data directory from other users, with file modes on Unix and access control lists on
//! Windows.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
pub(crate) mod windows;

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_private_and_replaces_nothing() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("secret");
        create_secret(&path)?;
        assert_eq!(mode(&path)?, 0o600);
        assert!(create_secret(&path).is_err());
        Ok(())
    }
}

//! Reads where a repository is, and its secrets. They come from files and the environment, which no process list shows.

use std::{
    env, fmt,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use clap::Args;
use p2p_node_local::{
    backups::BackupLocation,
    error::{Error, Result},
};
use p2p_node_util::{io_reason::reason, plain_text};

use crate::cli::text;

const MAX_PASSWORD_BYTES: u64 = 4096;

/// The target and the password of `backup add` and `backup restore`.
#[derive(Args, Clone)]
pub struct BackupLocationArgs {
    /// A directory, rest:URL or rclone:REMOTE:PATH
    pub target: String,
    /// File with the repository's password, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

impl fmt::Debug for BackupLocationArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupLocationArgs").finish_non_exhaustive()
    }
}

impl BackupLocationArgs {
    pub(super) fn read(self) -> Result<BackupLocation> {
        let directory = env::current_dir().map_err(|why| Error::failed(format!("cannot use this directory: {why}")))?;
        let user = env::var("RESTIC_REST_USERNAME").unwrap_or_default();
        let login = env::var("RESTIC_REST_PASSWORD").ok().map(|password| (user, password));
        let password = self.password_file.as_deref().map(read_password).transpose()?;
        Ok(BackupLocation { target: self.target, directory, login, password })
    }
}

/// Reads it as restic does: without a byte order mark, and without the space around it.
fn read_password(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => io::stdin().take(MAX_PASSWORD_BYTES + 1).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(MAX_PASSWORD_BYTES + 1).read_to_end(&mut bytes)),
    };
    let refusal = |why: &str| Error::usage(format!("cannot read a password from {}: {why}", text::path(path)));
    if read.map_err(|why| refusal(&reason(&why)))? as u64 > MAX_PASSWORD_BYTES {
        return Err(refusal("it has over 4,096 bytes"));
    }
    match plain_text::decode(&bytes).as_deref().map(str::trim) {
        None => Err(refusal("it is no text in UTF-8 or UTF-16")),
        Some("") => Err(refusal("it is empty")),
        Some(password) => Ok(password.to_owned()),
    }
}

//! Reads the location and the secrets of a backup repository. Secrets come from files and the environment, so that they
//! do not appear in the process list.

use std::{
    env,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use clap::Args;
use p2p_node_daemon::{
    backups::BackupLocation,
    error::{Error, Result},
};
use p2p_node_platform::shell::typed_path;
use p2p_node_util::{io_reason::reason, plain_text};

use crate::cli::{friend::FriendLinkArgs, network::read_recovery_code, text};

const MAX_PASSWORD_BYTES: u64 = 4096;
/// Maximum size of a certificate file, large enough for a system's whole CA bundle.
const MAX_CERTIFICATE_BYTES: u64 = 512 << 10;

/// The target and the password of `backup add` and `backup restore`.
#[derive(Args, Clone, derive_more::Debug)]
pub struct BackupLocationArgs {
    /// A friend's code, a directory, rest:URL or rclone:REMOTE:PATH
    // A URL may contain a password.
    #[debug(skip)]
    pub target: String,
    /// File with the repository's password, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// File with the network's recovery code, which then replaces the password; - reads standard input; may be repeated
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub recovery_file: Vec<PathBuf>,
    /// Trust the certificates in this PEM file for a rest:https server; may be repeated [default: $RESTIC_CACERT]
    #[arg(long, value_name = "FILE")]
    pub cacert: Vec<PathBuf>,
    /// How to reach a friend.
    #[command(flatten)]
    pub link: FriendLinkArgs,
}

impl BackupLocationArgs {
    pub(super) fn read(self) -> Result<BackupLocation> {
        let directory =
            env::current_dir().map_err(|why| Error::failed(format!("cannot use the current directory: {why}")))?;
        let user = env::var("RESTIC_REST_USERNAME").unwrap_or_default();
        let login = env::var("RESTIC_REST_PASSWORD").ok().map(|password| (user, password));
        let password = self.password_file.as_deref().map(read_password).transpose()?;
        let certificates = self.certificates()?;
        let recovery = self.recovery_file.iter().map(|file| Ok(read_recovery_code(Some(file))?.to_string()));
        let recovery = recovery.collect::<Result<_>>()?;
        Ok(BackupLocation {
            target: self.target,
            directory,
            login,
            password,
            certificates,
            recovery,
            link: self.link.into(),
        })
    }

    fn certificates(&self) -> Result<Option<String>> {
        let is_https = self.target.trim().to_ascii_lowercase().trim_start_matches("rest:").starts_with("https:");
        let mut files = self.cacert.clone();
        if !is_https && !files.is_empty() {
            return Err(Error::usage("--cacert requires a rest:https:// target")
                .hint("for rclone, set RCLONE_CA_CERT in the daemon's environment"));
        }
        if is_https && files.is_empty() {
            let listed = env::var("RESTIC_CACERT").unwrap_or_default();
            files.extend(listed.split(',').filter(|file| !file.is_empty()).map(typed_path));
        }
        let all = files.iter().map(|file| read_certificates(file)).collect::<Result<String>>()?;
        Ok((!all.is_empty()).then_some(all))
    }
}

/// Returns only the certificates in a PEM file, which may also contain the server's private key.
fn read_certificates(path: &Path) -> Result<String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let refusal = |why: &str| Error::usage(format!("cannot read a certificate from {}: {why}", text::path(path)));
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_CERTIFICATE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|why| refusal(&reason(&why)))? as u64 > MAX_CERTIFICATE_BYTES {
        return Err(refusal("the file is larger than 512 KiB"));
    }
    let pem = plain_text::decode(&bytes).unwrap_or_default();
    let mut certificates = String::new();
    for (base64, _) in pem.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END)) {
        certificates += &format!("{BEGIN}\n{}\n{END}\n", String::from_iter(base64.split_whitespace()));
    }
    if certificates.is_empty() { Err(refusal("the file contains no PEM certificate")) } else { Ok(certificates) }
}

/// Reads a password from a file or standard input as restic does, stripping any byte order mark and surrounding
/// whitespace.
fn read_password(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => io::stdin().take(MAX_PASSWORD_BYTES + 1).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(MAX_PASSWORD_BYTES + 1).read_to_end(&mut bytes)),
    };
    let refusal = |why: &str| Error::usage(format!("cannot read a password from {}: {why}", text::path(path)));
    if read.map_err(|why| refusal(&reason(&why)))? as u64 > MAX_PASSWORD_BYTES {
        return Err(refusal("it is longer than 4,096 bytes"));
    }
    match plain_text::decode(&bytes).as_deref().map(str::trim) {
        None => Err(refusal("it is not UTF-8 or UTF-16 text")),
        Some("") => Err(refusal("it is empty")),
        Some(password) => Ok(password.to_owned()),
    }
}

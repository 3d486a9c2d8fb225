//! Parses and displays the location of a repository: a friend, or in restic's syntax a directory, `rest:URL` or
//! `rclone:REMOTE`.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use p2p_node_platform::shell::typed_path;
use p2p_protocol::admission::{CODE_PREFIXES, FriendCode, FriendshipSecret, JoinCode, RecoveryCode};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::error::{BackupError, Result};

/// restic's other location schemes. They are not supported directly, but rclone can reach all of them.
const OTHER_SCHEMES: [&str; 6] = ["s3", "b2", "sftp", "azure", "gs", "swift"];
/// Shorter user names and passwords are not redacted, because they would match inside ordinary words of a message.
const MIN_SECRET_BYTES: usize = 4;

/// A new relative directory with a word of this many letters and digits is taken for a damaged code.
const MIN_CODE_CHARS: usize = 30;

/// The location of a repository. It may contain credentials, which neither `Display` nor `Debug` shows.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupTarget {
    /// An absolute path on this machine.
    Directory(PathBuf),
    /// The URL of a restic REST server, ending in a slash.
    Rest(String),
    /// An rclone remote with a path, in rclone's syntax.
    Rclone(String),
    /// A friend's machine, by a short hash of its identity. The hash is the same in all of that friend's codes.
    Friend(String),
}

impl BackupTarget {
    /// Parses a target as the user typed it, and also returns it as a friend's code if it is one. A relative path is
    /// resolved against `directory`.
    ///
    /// # Errors
    /// Fails for an invalid URL, and for a location scheme that needs rclone. The error does not repeat the input.
    pub fn parse(typed: &str, directory: &Path) -> Result<(Self, Option<FriendCode>)> {
        let may_be_code = resembles_code(typed) && !directory.join(typed).exists();
        let is_other_code = JoinCode::parse(typed).is_ok()
            || FriendshipSecret::parse(typed).is_ok()
            || RecoveryCode::parse(typed).is_ok();
        match FriendCode::parse(typed) {
            Ok(code) => {
                let id = blake3::hash(&code.keeper.to_bytes()).to_hex()[..12].to_owned();
                Ok((Self::Friend(id), Some(code)))
            }
            _ if is_other_code => Err(BackupError::BadCode("it is a join, recovery or relay code".to_owned())),
            _ if typed.trim() == "-" => Err(BackupError::BadCode("it is not read from standard input".to_owned())),
            Err(why) if may_be_code => Err(BackupError::BadCode(why.to_string())),
            Err(_) => Ok((Self::parse_location(typed, directory)?, None)),
        }
    }

    fn parse_location(typed: &str, directory: &Path) -> Result<Self> {
        let invalid = |why: &str| Err(BackupError::BadTarget(why.to_owned()));
        let in_directory = |path| Self::Directory(directory.join(typed_path(path)).components().collect());
        let typed = typed.trim();
        let (scheme, rest) = typed.split_once(':').unwrap_or_default();
        match &*scheme.to_ascii_lowercase() {
            _ if typed.is_empty() => invalid("it is empty"),
            "rest" => parse_address(rest),
            "http" | "https" => parse_address(typed),
            "rclone" if rest.is_empty() => invalid("a remote must follow rclone:"),
            "rclone" => Ok(Self::Rclone(rest.to_owned())),
            "friend" => Ok(Self::Friend(rest.to_owned())),
            "local" => Ok(in_directory(rest)),
            other if OTHER_SCHEMES.contains(&other) => invalid("use rclone:REMOTE:PATH for this kind of storage"),
            // A single letter before the colon is a Windows drive, not a scheme.
            other if other.len() > 1 && !other.contains(['/', '\\']) => {
                invalid("use rest:URL or rclone:REMOTE:PATH, or put ./ before a directory that contains a colon")
            }
            _ => Ok(in_directory(typed)),
        }
    }

    /// Adds these credentials to a REST server's URL, unless it already has some.
    #[must_use]
    pub fn with_login(self, user: &str, password: &str) -> Self {
        let Some(mut url) = self.url().filter(|url| url.username().is_empty() && url.password().is_none()) else {
            return self;
        };
        // Escape percent signs, which the URL setters would treat as the start of an escape sequence.
        let is_set = url.set_username(&user.replace('%', "%25")).is_ok()
            && url.set_password(Some(&password.replace('%', "%25"))).is_ok();
        if is_set { Self::Rest(url.into()) } else { self }
    }

    /// Returns whether this machine reads the target's files itself, rather than through a server.
    pub(crate) fn is_disk(&self) -> bool {
        matches!(self, Self::Directory(_))
    }

    pub(crate) fn is_friend(&self) -> bool {
        matches!(self, Self::Friend(_))
    }

    pub(super) fn url(&self) -> Option<Url> {
        if let Self::Rest(address) = self { address.parse().ok() } else { None }
    }

    /// Returns the target's directory on this machine, if it is known to be local.
    pub(crate) fn local_path(&self) -> Option<&Path> {
        match self {
            Self::Directory(path) => Some(path),
            Self::Rclone(remote) => path_without_remote(remote).filter(|path| path.is_absolute()),
            Self::Rest(_) | Self::Friend(_) => None,
        }
    }

    /// Returns whether rclone would interpret this target as a path relative to the daemon's working directory.
    pub(crate) fn lacks_remote(&self) -> bool {
        matches!(self, Self::Rclone(remote) if path_without_remote(remote).is_some_and(Path::is_relative))
    }

    /// Turns a message from a server or from rclone into a single line, with the target's credentials removed.
    pub(crate) fn redact(&self, text: &str) -> String {
        let mut secrets = Vec::new();
        if let Some(url) = self.url() {
            for part in [url.username(), url.password().unwrap_or_default()] {
                secrets.extend([part.to_owned(), percent_decode_str(part).decode_utf8_lossy().into_owned()]);
            }
        } else if let Self::Rclone(remote) = self {
            let values = split_remote(remote).options.into_iter().filter_map(|option| option.split_once('='));
            secrets.extend(values.map(|(_, value)| value.trim_matches(['"', '\'']).to_owned()));
        }
        let mut text = text.trim().replace(char::is_control, " ");
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for secret in secrets.iter().filter(|secret| secret.len() >= MIN_SECRET_BYTES) {
            text = text.replace(secret, "…");
        }
        text.chars().take(300).collect()
    }
}

/// Returns whether `typed` is more likely a damaged code than a relative directory: it has a very long word, or begins
/// like a code, however it was grouped or quoted.
fn resembles_code(typed: &str) -> bool {
    let words = || typed.split(|c: char| !c.is_ascii_alphanumeric());
    let joined = String::from_iter(words()).to_ascii_lowercase();
    let begins_like_code = |prefix: &&str| joined.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('1'));
    let is_code_like = words().any(|word| word.len() >= MIN_CODE_CHARS) || CODE_PREFIXES.iter().any(begins_like_code);
    is_code_like && !typed.contains(['/', '\\', ':'])
}

fn parse_address(text: &str) -> Result<BackupTarget> {
    let invalid = |why: String| BackupError::BadTarget(format!("its address is invalid ({why})"));
    let mut url = Url::parse(text).map_err(|why| invalid(why.to_string()))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(invalid("it must begin with http:// or https://".to_owned()));
    }
    // An unescaped `/`, `?` or `#` in a password ends the host early, and the rest of the password would be displayed
    // as a path.
    if url.query().is_some() || url.fragment().is_some() || url.path().contains('@') {
        return Err(invalid("in a password, write / as %2F, ? as %3F and # as %23".to_owned()));
    }
    url.set_path(&format!("{}/", url.path().trim_end_matches('/')));
    Ok(BackupTarget::Rest(url.into()))
}

/// Returns the local path that rclone would use for `remote`, or `None` if it names a real remote.
fn path_without_remote(remote: &str) -> Option<&Path> {
    let RemoteParts { name, path, .. } = split_remote(remote);
    let is_drive = cfg!(windows) && name.len() == 1;
    match path {
        Some(path) if name == ":local" => Some(Path::new(path)),
        Some(_) if !is_drive && !name.contains(['/', '\\']) => None,
        _ => Some(Path::new(remote)),
    }
}

/// The parts of `NAME,OPTION=VALUE,…:PATH` (rclone's manual, "Connection strings").
struct RemoteParts<'a> {
    name: &'a str,
    options: Vec<&'a str>,
    path: Option<&'a str>,
}

fn split_remote(remote: &str) -> RemoteParts<'_> {
    let mut fields = Vec::new();
    let mut start = 0;
    let mut quote = None;
    let mut path = None;
    // A leading colon belongs to the name.
    for (at, character) in remote.char_indices().skip(1) {
        match character {
            _ if quote == Some(character) => quote = None,
            _ if quote.is_some() => {}
            '"' | '\'' => quote = Some(character),
            ',' => {
                fields.push(&remote[start..at]);
                start = at + 1;
            }
            ':' => {
                path = Some(at + 1);
                break;
            }
            _ => {}
        }
    }
    fields.push(&remote[start..path.map_or(remote.len(), |after| after - 1)]);
    RemoteParts { name: fields.remove(0), options: fields, path: path.map(|at| &remote[at..]) }
}

impl fmt::Display for BackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Friend(id) => write!(f, "friend:{id}"),
            Self::Rest(_) => match self.url() {
                Some(url) => write!(f, "rest:{}{}", url.origin().ascii_serialization(), url.path()),
                None => f.write_str("rest:"),
            },
            Self::Rclone(remote) => match split_remote(remote) {
                // Hide a path that contains `=`. An unquoted value with a colon, such as an endpoint, turns the later
                // options, which may be secret, into part of the path.
                RemoteParts { name, path: Some(path), .. } if !path.contains('=') => write!(f, "rclone:{name}:{path}"),
                RemoteParts { name, .. } => write!(f, "rclone:{name}"),
            },
        }
    }
}

impl fmt::Debug for BackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    fn parse(typed: &str) -> Result<BackupTarget> {
        BackupTarget::parse(typed, Path::new("/home/me")).map(|(target, _)| target)
    }

    #[test]
    fn targets_are_read_as_typed_and_shown_without_logins() {
        for (typed, shown) in [
            (" usb/backup/ ", "/home/me/usb/backup"),
            ("local:/media/a:b", "/media/a:b"),
            ("./a:b", "/home/me/a:b"),
            ("./friend1", "/home/me/friend1"),
            ("friendly", "/home/me/friendly"),
            ("friend:0123", "friend:0123"),
            ("rest:https://ann:hunter2@example.org:8000/repo", "rest:https://example.org:8000/repo/"),
            ("http://ann:hun@ter2@[::1]:4280", "rest:http://[::1]:4280/"),
            ("rclone:b2:bucket/home", "rclone:b2:bucket/home"),
            ("rclone::s3,endpoint='http://a:1',secret_access_key=hunter2:bucket", "rclone::s3:bucket"),
            ("rclone::s3,endpoint=http://a:1,secret_access_key=hunter2:bucket", "rclone::s3"),
        ] {
            assert_eq!(format!("{:?}", parse(typed).expect(typed)), shown);
        }
        for start in ["friend1", "freind1", "riend1", ""] {
            assert!(parse(&format!("{start}{}", "q".repeat(120))).is_err(), "a damaged code is no directory");
        }
        for typed in ["-", "frie nd1q qqqq qqqq", "friend1q\u{2013}qqqqqqqq", "\"Friend1qqq", "p2p1 qyzs", "relay1q"] {
            assert!(matches!(parse(typed), Err(BackupError::BadCode(_))), "{typed}");
        }
        assert!(parse("recover1 qyzs 2pg9 q5zs 2pg9 q5zs 2pg9 q5zs a3c920").is_err());
        for typed in ["", "s3:hunter2", "nas:backup", "rest:nas", "rest:http://ann:123/hunter2@nas/", "rclone:"] {
            assert!(!parse(typed).expect_err(typed).to_string().contains("hunter2"));
        }
    }

    #[test]
    fn messages_lose_the_login() {
        let server = parse("rest:http://nas/").expect("it is valid").with_login("anne", "hunter%2/");
        assert_eq!(server.redact("anne:hunter%2/\nhunter%252%2F"), "…:… …");
        let bucket = parse("rclone::b2,key=\"hunter:2\":bucket").expect("it is valid");
        assert_eq!(bucket.redact("key hunter:2 is wrong"), "key … is wrong");
    }
}

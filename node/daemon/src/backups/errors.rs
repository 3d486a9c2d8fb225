//! Gives each error of backups and friends its exit code and its hint.

use p2p_node_backup::BackupError;
use p2p_node_platform::shell::command;

use crate::{accounts::user_name, error::Error, report::rfc3339};

/// Converts `why` into a user-facing error, with a hint on what to run on the machine that writes the backup `name`.
pub(super) fn advise(why: BackupError, name: &str) -> Error {
    let [run, prune, verify] = ["backup run {}", "backup prune {}", "backup verify {}"].map(|it| command(it, &[name]));
    let hint = match why {
        BackupError::Damaged(_) | BackupError::BadFile { .. } => {
            format!("run `{run}` to store the lost data again, then `{verify}`")
        }
        BackupError::Unmendable(_) => {
            format!("run `{prune}` to discard the damaged data and keep the rest, then `{verify}`")
        }
        BackupError::PasswordChanged(_) => {
            format!("set the new password with `{}`", command("backup add {} TARGET --password-file=FILE", &[name]))
        }
        _ => return why.into(),
    };
    Error::from(why).hint(hint)
}

/// Converts an error of the existing backup `name`, whose repository is never created again unasked.
pub(super) fn advise_if_vanished(why: BackupError, name: &str) -> Error {
    if !matches!(why, BackupError::NoRepository(_)) {
        return why.into();
    }
    Error::from(why)
        .hint(format!("if it is lost for good, run `{}`, and add it again", command("backup rm {}", &[name])))
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        let message = error.to_string();
        match error {
            BackupError::Fs(why) => why.into(),
            BackupError::BadName(_) => Self::usage(message),
            BackupError::BadTarget(_) => Self::usage(message).hint("use a friend's code, a directory, rest:URL or rclone:REMOTE:PATH"),
            BackupError::BadCode(_) => Self::usage(message).hint(
                "copy the whole code that `p2p-node friend add` printed on your friend's machine. For a directory, write ./NAME",
            ),
            BackupError::NoRemote(_) => Self::usage(message).hint(
                "use rclone:REMOTE:PATH, with two colons; if a backup already has this target, run `p2p-node backup \
                 rm` first",
            ),
            BackupError::TargetInside { .. } => Self::refused(message).hint("choose a separate disk or server"),
            BackupError::Unknown(_) => Self::not_found(message).hint("`p2p-node backup` lists the backups"),
            BackupError::Exists { .. } => {
                Self::refused(message).hint("choose another name and target, or run `p2p-node backup rm` first")
            }
            BackupError::TooMany(_) => Self::refused(message).hint("run `p2p-node backup rm` for one of them"),
            BackupError::NotPluggedIn(_) => Self::not_found(message).hint("plug the disk in and mount it there"),
            BackupError::NoRepository(_) | BackupError::NoSnapshot(_) => Self::not_found(message),
            BackupError::NotEmpty(_) => Self::refused(message).hint("use a new or empty directory"),
            BackupError::NeedsPassword(_) => {
                Self::usage(message).hint("pass the password with --password-file, or use --recovery-file")
            }
            BackupError::WrongCode(_) => Self::refused(message)
                .hint("add the recovery code that was given to `backup add` with --recovery-file, or the password with \
                 --password-file"),
            BackupError::ForeignCode => Self::refused(message).hint("use the recovery code of this network"),
            BackupError::WrongPassword(_) | BackupError::AppendOnly(_) => Self::refused(message),
            BackupError::CodeRefused { .. } => Self::refused(message).hint(
                "ask your friend to repeat `p2p-node friend add` for a new code, and pass that to `p2p-node backup add`",
            ),
            BackupError::Refused { target, .. } if !std::path::Path::new(&target).is_absolute() => {
                Self::refused(message).hint("check the login and its write permission")
            }
            BackupError::Refused { .. } => Self::refused(message).hint(
                "check that the daemon's user may write there; the packaged service needs \
                 ReadWritePaths= outside /media and /mnt",
            ),
            BackupError::Forbidden { owner: Some(owner), target, .. } => {
                Self::refused(format!("{message}; it belongs to {}", user_name(owner)))
                    .hint(format!("give the daemon's user access to all of {target}, for example with `chown -R`"))
            }
            BackupError::Forbidden { .. } => Self::refused(message).hint("check that file's permissions on the server"),
            BackupError::Full { target, .. } if target.starts_with("friend:") => Self::refused(message)
                .hint("ask your friend for more space. What `p2p-node backup prune` deletes is freed after 30 days"),
            BackupError::Full { .. } => {
                Self::refused(message).hint("free some space on the target, or run `p2p-node backup prune`")
            }
            BackupError::FullForPrune(_) => {
                Self::refused(message).hint("move other files off it, or raise its quota; then try again")
            }
            BackupError::NoRclone(_) => Self::failed(message).hint("install rclone on the daemon's machine"),
            BackupError::Locked { .. } | BackupError::StaleLock { .. } => {
                Self::failed(message).hint("try again later, or run `restic unlock` if that process has exited")
            }
            BackupError::NameInUse(_) => Self::refused(message).hint(
                "it is intact and was not changed. To restore the backup's files too, rename it with `p2p-node mv` \
                 and restore again",
            ),
            BackupError::Untrusted { .. } => {
                Self::failed(message).hint("if you trust the server, pass its current certificate with --cacert")
            }
            BackupError::NewerHere(_) => {
                Self::refused(message).hint("use --at to restore the older files under a separate name")
            }
            BackupError::Redirected { .. } => {
                Self::refused(message).hint("use the repository's address on that server")
            }
            BackupError::UnreadableLock(_) => {
                Self::failed(message).hint("try again in half an hour, or delete that file")
            }
            BackupError::BadFile { .. } => Self::failed(message).hint("try again"),
            BackupError::FriendApart { port, .. } => Self::failed(message).hint(format!(
                "ask whether it is running and still offers the space. If so, pass its public address to `backup add` \
                 or `backup restore` with --connect HOST:PORT. Or forward port {port} to this machine, and have your \
                 friend repeat `p2p-node friend add` with --connect YOUR-HOST:{port}"
            )),
            BackupError::NeedsCode(_) => Self::usage(message).hint("`p2p-node friend add` on their machine prints one"),
            BackupError::NotFriend => Self::usage(message).hint("omit --port and --connect"),
            BackupError::Listen(_) => Self::failed(message).hint("choose another --port"),
            BackupError::UnknownFriend(_) => Self::not_found(message).hint("`p2p-node friend` lists the friends"),
            BackupError::NeedsSize(_) => Self::usage(message).hint("offer one, such as --size 500G"),
            BackupError::FriendExists(_) | BackupError::OnlyRelayed(_) => {
                Self::refused(message).hint("choose another name, or run `p2p-node friend rm` first")
            }
            BackupError::TooManyFriends(_) => Self::refused(message).hint("run `p2p-node friend rm` for one of them"),
            BackupError::DirectoryTaken(_) => Self::refused(message).hint("use a separate directory"),
            BackupError::NotMoved(_) => Self::refused(message).hint("move that whole directory to the new place first, or discard it with `p2p-node friend rm`"),
            BackupError::RewindTooFar { earliest, .. } => {
                Self::refused(message).hint(format!("the earliest possible date is {}", rfc3339(earliest)))
            }
            BackupError::UnchangedSince(_) => {
                Self::refused(message).hint("choose an earlier date, or a time such as 2026-05-03T18:30")
            }
            BackupError::NothingToRewind(_) => Self::not_found(message).hint("choose a later date"),
            BackupError::Damaged(_)
            | BackupError::Unmendable(_)
            | BackupError::PasswordChanged(_)
            | BackupError::NoConfig(_)
            | BackupError::OtherRepository(_)
            | BackupError::Gone(_)
            | BackupError::Unreachable { .. }
            | BackupError::LockLost
            | BackupError::Record { .. }
            | BackupError::Stopped
            | BackupError::Internal(_) => Self::failed(message),
        }
    }
}

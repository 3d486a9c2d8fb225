//! Maps service errors to exit codes and hints.
//!
//! The services describe what failed and why. Only this module decides how that is presented to the user.

use p2p_node_cluster::{
    copies::{repair::RepairError, scrub::VerifyError},
    names::catalogue::{CatalogueStartError, PublishError, ReplayError},
};
use p2p_node_content::{export::ExportError, import::ImportError, ingest::AddError, inspect::ReadError, pin::PinError};
use p2p_node_folder::sync::FolderSyncError;
use p2p_node_net::NetError;
use p2p_node_platform::shell::{command, quote};
use p2p_node_store::StoreError;
use p2p_node_util::blocking::BlockingError;
use p2p_node_vfs::{CURRENT_SIDE, FsError};
use p2p_protocol::admission::InvalidRotation;

use crate::{
    error::{Error, FollowUp, Kind},
    identity::IdentityError,
    node::NodeError,
};

/// Formats a count as "1 machine" or "N machines".
pub fn machines(count: usize) -> String {
    if count == 1 { "1 machine".to_owned() } else { format!("{count} machines") }
}

/// Hint for a machine with a duplicate or excluded identity.
pub const NEW_IDENTITY: &str = "run `p2p-node network new-identity` on this machine: it keeps all its files";
/// Hint for a write to a read-only file system.
const READ_ONLY: &str = "check the system log: a failing disk is often remounted read-only; `p2p-node status` shows when it is \
     writable again";
/// Hint for a read that fails because the index is out of space.
const FREE_SPACE: &str = "free some space on the disk of the data directory to make its content readable again";

/// Returns a hint with the command that restores `reference` into the synced `folder`. If the folder's path is not
/// known here, the hint tells the user to run it on `machine`.
fn get_into_folder(reference: &str, folder: Option<&std::path::Path>, machine: &str) -> String {
    let Some(folder) = folder else {
        return format!(
            "on {machine}, run `{}` in the folder where it belongs",
            command("get --merge {}", &[reference])
        );
    };
    let pattern = if folder.is_dir() { "get --merge {} {}" } else { "get --merge --parents {} {}" };
    format!("run `{}`", command(pattern, &[reference, &folder.join("").to_string_lossy()]))
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        let message = error.to_string();
        match error {
            ReadError::EmptyReference(_) => Self::usage(message).hint(
                "use a CID, CID/path/inside, NAME, NAME@VERSION or PEER/NAME; a path on the disk works only in a \
                 synced folder",
            ),
            ReadError::BadCid { .. } | ReadError::DotComponent { .. } | ReadError::TooLong { .. } => {
                Self::usage(message)
            }
            ReadError::NotCidOrName(_) => Self::usage(message).hint("check that all of it was copied"),
            ReadError::Sealed(_) => Self::refused(message)
                .hint("use CID#KEY (or NAME#KEY), as printed by `p2p-node add --encrypt` on the machine that added it"),
            ReadError::WrongKey(_) => Self::refused(message).hint("check that all of CID#KEY was copied"),
            ReadError::OnlyPeer(_) => {
                Self::usage(message).hint("use PEER/NAME; `p2p-node ls` shows what each machine added")
            }
            ReadError::Ambiguous { .. } => Self::usage(message).hint("use one of these"),
            ReadError::UnknownName(_) => {
                Self::not_found(message).hint("`p2p-node ls` lists the files and folders; a CID works without a name")
            }
            ReadError::OnlyLabel { .. } => {
                Self::not_found(message).hint("use the CID for unnamed content; `p2p-node add --name` gives it a name")
            }
            ReadError::InTrash(_) => Self::not_found(message)
                .hint("`p2p-node restore` brings it back; `p2p-node ls --removed` lists the trash"),
            ReadError::AddedAgain { name, version } => {
                let restore = command("restore {}", &[&format!("{name}@{version}")]);
                Self::usage(message).hint(format!("`{restore}` restores the removed one as the next version"))
            }
            ReadError::PathOrName { .. } => Self::usage(message),
            ReadError::UnknownRoot(_) => Self::not_found(message).hint("`p2p-node ls` lists the files and folders"),
            ReadError::FreshRoot(_) => Self::usage(message).hint("omit --fresh"),
            ReadError::NotFresh { .. } => Self::not_found(message).hint(
                "try again when they are back online; for PEER/NAME only that machine has to respond; without \
                 --fresh the newest version known on this machine is used",
            ),
            ReadError::Removal { .. } | ReadError::NoVersion { .. } => {
                Self::not_found(message).hint("`p2p-node history` shows which versions are kept")
            }
            ReadError::BeforeFirstVersion { .. } => Self::not_found(message).hint(
                "`p2p-node history` shows which versions are kept, and `p2p-node get NAME@VERSION/path` fetches a \
                 file from one",
            ),
            ReadError::PathNotAllowed(_) => Self::usage(message).hint("use its name as shown by `p2p-node ls`"),
            ReadError::RemoveOneVersion(_) => Self::usage(message)
                .hint("delete earlier versions with `p2p-node forget`, or remove all versions with `p2p-node rm NAME`"),
            ReadError::HistoryOfOneVersion { name, .. } => {
                Self::usage(message).hint(format!("run `{}`", command("history {}", &[&name])))
            }
            ReadError::OtherPublisher { .. } => Self::refused(message)
                .hint("run the same command on that machine: in an open network, names are not shared"),
            ReadError::OnlyEarlier { .. } => {
                Self::not_found(message).hint("delete earlier versions with `p2p-node add --keep`")
            }
            ReadError::NoEntry { .. } => Self::not_found(message)
                .hint("list the folder with `p2p-node ls`, or what was deleted with `p2p-node ls --removed NAME`"),
            ReadError::InFile { .. } | ReadError::ThroughLink { .. } => Self::not_found(message),
            ReadError::Missing { .. } => Self::not_found(message).hint(
                "`p2p-node peers` shows the connected machines; try again when a machine with a copy is back online",
            ),
            ReadError::NoSpace { .. } => Self::refused(message).hint(FREE_SPACE),
            ReadError::Store { .. }
            | ReadError::Stopped(_)
            | ReadError::InvalidDag { .. }
            | ReadError::Scratch { .. }
            | ReadError::Unfinished(_) => Self::failed(message),
            ReadError::TooDeep { .. } => Self::refused(message),
            ReadError::TooWide { .. } => Self::refused(message).hint("specify a subfolder"),
            ReadError::TooManyEntries { .. } => {
                Self::refused(message).hint("specify a subfolder or a file, or use `p2p-node get`")
            }
            ReadError::TooManyChunks { .. } => {
                Self::refused(message).hint("omit --chunks, or use --no-placement with --json")
            }
        }
    }
}

impl From<FsError> for Error {
    fn from(error: FsError) -> Self {
        let message = error.to_string();
        match error {
            FsError::Unnamed(_) => Self::usage(message).hint("`p2p-node add --name` gives it a name"),
            FsError::OldVersion { .. } => Self::usage(message)
                .hint("change the newest version, or first restore the earlier one with `p2p-node restore`"),
            FsError::NoKey(_) => Self::refused(message).hint("get it with its key, change it, and add it again"),
            FsError::OldKey(_) | FsError::Unsealed(_) => Self::refused(message)
                .hint("`p2p-node get` it and add it once with `p2p-node add --name`, which gives it a new key"),
            FsError::NotFound(_) => Self::not_found(message).hint("list the folder with `p2p-node ls`"),
            FsError::NeverHad(_) => Self::not_found(message).hint("`p2p-node find --removed` searches deleted files"),
            FsError::NotRemoved(_) => Self::usage(message)
                .hint("use NAME@VERSION/path to restore an earlier version; `p2p-node history NAME/path` lists them"),
            FsError::NoCurrent(_) => Self::usage(message).hint("specify two references"),
            FsError::OtherKey(_) => Self::refused(message).hint("`p2p-node get` it, and add it with --into"),
            FsError::RestoreIntoFolder { reference, folder, machine, .. } => {
                Self::refused(message).hint(get_into_folder(&reference, folder.as_deref(), &machine))
            }
            FsError::ErasesMoved { current, .. } => Self::refused(message)
                .hint(format!("to erase it under all its names, run `{}`", command("erase {}", &[&current]))),
            FsError::ErasesWhole(name) => {
                Self::usage(message).hint(format!("`{}` deletes all of it", command("rm --now {}", &[&name])))
            }
            FsError::NothingToConfirm(_) => Self::not_found(message).hint("`p2p-node erase` lists unfinished erasures"),
            FsError::BeingErased(_) => Self::refused(message).hint("`p2p-node erase` shows what that waits for"),
            FsError::ForgetsOneVersion(_) => {
                Self::usage(message).hint("use the name without a version, and --before DATE")
            }
            FsError::NoFolder(_) => Self::not_found(message).hint("create it with `p2p-node mkdir -p`"),
            FsError::Exists(_) | FsError::Irreplaceable(_) => {
                Self::failed(message).hint("choose another name, or remove it first")
            }
            FsError::NotEmpty(_) | FsError::AtTop | FsError::DesktopTrash | FsError::InVersion(_) => {
                Self::refused(message)
            }
            FsError::HugeUpload => Self::refused(message),
            FsError::Protected(_) | FsError::TopFolder(_) | FsError::NoSpaceForLogin(_) => {
                Self::refused(message).hint("ask the owner of the folder")
            }
            FsError::Unanswered(_) => Self::not_found(message),
            FsError::Joining => Self::not_found(message).hint(
                "bring another machine online and try again; if all are permanently gone, run `p2p-node network \
                 forget` for them, or create a new network",
            ),
            FsError::IntoItself(_) | FsError::BadPath { .. } | FsError::BadName { .. } => Self::usage(message),
            FsError::Changed(_) | FsError::Busy => Self::failed(message).hint("try again"),
            FsError::Unavailable(_) => {
                Self::not_found(message).hint("try again when a machine with a copy is back online")
            }
            FsError::TooLarge(_) => {
                Self::refused(message).hint("make fewer changes at once, or add the whole folder again")
            }
            FsError::SyncedHere { .. } => Self::refused(message).hint("make the change in that folder"),
            FsError::TwoWay(_) => Self::refused(message).hint(
                "use `p2p-node sync --two-way DIR` to keep a folder in sync with it; for anything else, use another \
                 name (--name)",
            ),
            FsError::SyncedOneWay { name, machine } => {
                let [sync, release] = ["sync --two-way {}", "release {}"].map(|pattern| command(pattern, &[&name]));
                Self::refused(message)
                    .hint(format!("first run `{sync}` on {machine}, or `{release}` if that machine is gone"))
            }
            FsError::MovesTwoWay(_) => Self::refused(message)
                .hint("stop syncing each folder, and sync it again with --name; the history stays under the old name"),
            FsError::TwoWayInOpenNetwork => Self::refused(message).hint("omit --two-way"),
            FsError::NotFolder(_) | FsError::BadState(_) => Self::failed(message),
            FsError::Emptied { .. } => Self::refused(message)
                .hint("`p2p-node get` fetches the content, and --allow-empty creates an empty version"),
            FsError::TooManyVersions(_) => Self::refused(message)
                .hint("continue under another name, or delete old versions with `p2p-node forget NAME --before DATE`"),
            FsError::NotSealed => {
                Self::refused(message).hint("choose another name, or add the files with `p2p-node add --encrypt`")
            }
            FsError::ConvergentStream => Self::usage(message).hint("omit =convergent, or add a file"),
            FsError::MovesConflict(_) => {
                Self::refused(message).hint("first choose a version with `p2p-node restore NAME@VERSION`")
            }
            FsError::LogOfOther { database, .. } => {
                Self::refused(message).hint(format!("`{}` restores both", command("restore {}", &[&database])))
            }
            FsError::NoConflict(_) => Self::not_found(message).hint("`p2p-node conflicts` lists the current conflicts"),
            FsError::NoConflictSide { .. } => Self::not_found(message).hint("pass one of these to --keep"),
            FsError::SeveralConflictSides { machine, .. } => {
                let own = quote(format!("{machine}{CURRENT_SIDE}").as_ref());
                Self::usage(message)
                    .hint(format!("to keep a copy, specify its path; to keep the file itself, pass --keep {own}"))
            }
            FsError::MovesHistory(_) => Self::refused(message).hint("`p2p-node get` it, and add it under the new name"),
            FsError::EndsHistory(_) => Self::refused(message).hint("copy it instead, or move it with `p2p-node mv`"),
            FsError::CopiesOfOneVersion(_) => Self::usage(message).hint("use the name without a version"),
            FsError::SeveralInTrash(_) => Self::usage(message).hint("use the CID shown by `p2p-node ls --removed -l`"),
            FsError::AfterLoss(_) => Self::refused(message)
                .hint("run `p2p-node status --dismiss`, then `restic repair index`, and back up again"),
            FsError::NoSecondCopy { .. } | FsError::Pin(_) => Self::failed(message),
            FsError::OtherWriter { name, machine, .. } => {
                let release = command("release {}", &[&name]);
                Self::refused(message)
                    .hint(format!("choose another folder. If {machine} no longer writes to this one, run `{release}`"))
            }
            FsError::Add(why) => why.into(),
            FsError::Read(why) => why.into(),
            FsError::Publish(why) => why.into(),
            FsError::Store(why) => why.into(),
            FsError::Blocking(why) => why.into(),
        }
    }
}

impl From<FolderSyncError> for Error {
    fn from(error: FolderSyncError) -> Self {
        let message = error.to_string();
        match error {
            FolderSyncError::Unreadable { .. } | FolderSyncError::Stopped => Self::failed(message),
            FolderSyncError::NotFolder(_) => Self::usage(message).hint("sync the folder that contains it"),
            FolderSyncError::InMount(_) => Self::refused(message)
                .hint("sync a folder on a disk, or keep a full copy on this machine with `p2p-node pin NAME`"),
            FolderSyncError::Unknown(_) => Self::not_found(message).hint("`p2p-node sync` lists the folders"),
            FolderSyncError::Taken { .. } => Self::refused(message).hint(
                "a local folder can be synced with only one stored folder, and vice versa; run `p2p-node sync \
                 --stop` first",
            ),
            FolderSyncError::TooMany => Self::refused(message).hint("sync a folder that contains several of them"),
            FolderSyncError::NewKey(_) => {
                Self::failed(message).hint("`p2p-node sync --confirm` saves the folder without them")
            }
            FolderSyncError::Unresolved(_) => Self::refused(message)
                .hint("keep the file with `touch FILE`, or restore it with `p2p-node get NAME/PATH FILE --force`"),
            FolderSyncError::Disk(_) | FolderSyncError::Offline => Self::failed(message),
            FolderSyncError::Lost(_) => {
                Self::not_found(message).hint("to store the folder's files again, add --confirm")
            }
            FolderSyncError::Stalled => Self::failed(message).hint("check the disk, and then restart the daemon"),
            FolderSyncError::Panicked => {
                Self::failed(message).hint("the daemon will retry; please report this with its log")
            }
            FolderSyncError::Nested { .. } => {
                Self::refused(message).hint("stop syncing one of them with `p2p-node sync --stop`")
            }
            FolderSyncError::OneWay(_) => {
                Self::usage(message).hint("--only needs --two-way, and --undo needs deletions that wait")
            }
            FolderSyncError::NotOneWay(_) => Self::usage(message).hint("omit --replace and --preserve=false"),
            FolderSyncError::EndsPatterns(_) => FollowUp::DropPatterns.refusal(message),
            FolderSyncError::Differs { .. } => FollowUp::Merge.refusal(message),
            FolderSyncError::DamagedRecord(_) => {
                Self::failed(message).hint("check the disk, and start over with --confirm, which deletes nothing")
            }
            FolderSyncError::Missing(_) => {
                Self::failed(message).hint("put it back, or mount its disk; if it is lost, --confirm fetches it again")
            }
            FolderSyncError::NoRecord(_) => {
                Self::failed(message).hint("mount it, or start over with --confirm, which deletes nothing")
            }
            FolderSyncError::OtherNetwork(_) => Self::refused(message).hint(
                "sync a copy without its .p2p-sync; or add --confirm, which moves it into this network and stops \
                 syncing it in the other",
            ),
            FolderSyncError::Tree(why) => why.into(),
        }
    }
}

impl From<ImportError> for Error {
    fn from(error: ImportError) -> Self {
        let message = error.to_string();
        match error {
            ImportError::Dag(why) => why.into(),
            ImportError::Damaged { .. } | ImportError::Missing { .. } => {
                Self::failed(message).hint("nothing was stored: export the complete archive again")
            }
            ImportError::NoRoots(_) => Self::failed(message).hint("export the archive again with a root CID"),
            ImportError::TooMany { .. } => Self::refused(message).hint("split the content into several archives"),
            ImportError::Full { .. } => Self::refused(message).hint(
                "free some space: the whole archive is written to temporary storage and verified before it is \
                 imported",
            ),
            ImportError::Read { .. }
            | ImportError::Refused { .. }
            | ImportError::Scratch { .. }
            | ImportError::Blocking(_) => Self::failed(message),
        }
    }
}

impl From<ExportError> for Error {
    fn from(error: ExportError) -> Self {
        let message = error.to_string();
        match error {
            ExportError::Read(why) => why.into(),
            ExportError::Incomplete { partial, .. } => Self::not_found(message).hint(format!(
                "try again when a machine with a copy is back online; the partial download is kept in {partial} and \
                 will be resumed"
            )),
            ExportError::LostEntry { partial, .. } => Self::not_found(message).hint(format!(
                "use --keep-going to get all other files, or try again when a machine with a copy is back online; \
                 the partial download is kept in {partial} and will be resumed"
            )),
            ExportError::AlreadyExists(_) | ExportError::Changed { .. } => Self::failed(message).hint(
                "choose another path with -o, use --merge to write into the folder and keep its other files, \
                 or use --force to replace it and move its other files aside",
            ),
            ExportError::SpecialFile(_) => Self::failed(message).hint("redirect `p2p-node cat` to write to it"),
            ExportError::ContainsDataDir(_) => {
                Self::refused(message).hint("use --merge to write into it, or choose another path with -o")
            }
            ExportError::NoDirectory(_) => Self::failed(message).hint("create it first"),
            ExportError::NoName(_) => Self::usage(message),
            ExportError::Busy(_) => Self::failed(message).hint("wait for it to finish"),
            ExportError::ForeignPartial { .. } => Self::failed(message).hint("remove it"),
            ExportError::Full { partial, .. } => Self::refused(message).hint(format!(
                "free some space and run the same command again: the partial download is kept in {partial} and \
                 will be resumed"
            )),
            ExportError::NoSpace { .. } => {
                Self::refused(message).hint("free some space, or choose a path on another disk with -o")
            }
            ExportError::NoInodes { partial, .. } => Self::refused(message)
                .hint(format!("remove {partial} or other files, or choose a path on another disk with -o")),
            ExportError::TooWide { .. } => Self::refused(message).hint("get a folder inside it instead"),
            ExportError::TooManyEntries { partial, .. } => Self::refused(message)
                .hint(format!("remove {partial}; if you trust the tree, get the folders inside it one by one")),
            ExportError::TooDeep { .. } => Self::refused(message),
            ExportError::IsDirectory(_) => {
                Self::failed(message).hint("name a file inside it, or copy it to a new path with `p2p-node get`")
            }
            ExportError::Sealed(_) => Self::refused(message).hint("use `p2p-node get`, which decrypts it"),
            ExportError::IsLink(_) => Self::failed(message).hint("copy it to a new path with `p2p-node get`"),
            ExportError::Directory { .. }
            | ExportError::Io { .. }
            | ExportError::Scratch(_)
            | ExportError::Blocking(_) => Self::failed(message),
        }
    }
}

impl From<VerifyError> for Error {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::Store(why) => why.into(),
            VerifyError::Repair(why) => why.into(),
            VerifyError::Blocking(why) => why.into(),
        }
    }
}

impl From<AddError> for Error {
    fn from(error: AddError) -> Self {
        let message = error.to_string();
        match error {
            AddError::BadChunker { .. } => Self::usage(message),
            AddError::InsideDataDir(_) => {
                Self::failed(message).hint("add the original files from outside the data directory")
            }
            AddError::NoSuchPath(_) => Self::failed(message).hint("check the path"),
            AddError::Unreadable(faults) if faults.can_skip => {
                Self::failed(message).hint("--keep-going adds the rest; --exclude skips paths")
            }
            AddError::Unreadable(_) => Self::failed(message),
            AddError::Outdated => Self::failed(message).hint("--reread reads all files again"),
            AddError::DeadLink { .. } => Self::failed(message).hint("--no-dereference adds the link itself"),
            AddError::BadPattern { .. } => Self::usage(message).hint("patterns are written as in .gitignore"),
            AddError::PreviousVersion { .. } => {
                Self::failed(message).hint("try again when the machines that have it are back online")
            }
            AddError::Full { .. } => {
                Self::refused(message).hint("free some space or start the daemon with a larger --capacity")
            }
            AddError::Failed { .. } | AddError::Stream(_) | AddError::Scratch(_) | AddError::Blocking(_) => {
                Self::failed(message)
            }
        }
    }
}

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        let message = error.to_string();
        match error {
            PublishError::QuotaExceeded(_) => Self::refused(message).hint(
                "remove unneeded content with `p2p-node rm --now`, keep fewer versions with `add --keep`, or, if all \
                 machines are trusted, start each daemon with a higher `--catalogue-entries`",
            ),
            PublishError::Outdated(_) => Self::failed(message).hint("try again"),
            PublishError::Invalid { .. } => Self::usage(message),
            PublishError::NotFound => Self::not_found(message).hint("`p2p-node ls` lists the files and folders"),
            PublishError::NotRemoved(_) => Self::usage(message)
                .hint("use NAME@VERSION to restore an earlier version; `p2p-node history` shows which are kept"),
            PublishError::DuplicateIdentity => Self::refused(message).hint(NEW_IDENTITY),
            PublishError::Store(why) => why.into(),
        }
    }
}

impl From<ReplayError> for Error {
    fn from(error: ReplayError) -> Self {
        let message = error.to_string();
        match error {
            ReplayError::Ahead { .. } => Self::usage(message)
                .hint("positions differ between machines: use one that `p2p-node watch` printed on this machine"),
            ReplayError::Store(why) => why.into(),
        }
    }
}

impl From<RepairError> for Error {
    fn from(error: RepairError) -> Self {
        let message = error.to_string();
        match error {
            RepairError::NoTable => Self::failed(message).hint("try again in a moment"),
            RepairError::NoPeers => Self::failed(message)
                .hint("connect another machine with `p2p-node connect`; this machine keeps draining"),
            RepairError::NoRoom => {
                Self::failed(message).hint("add a machine or raise --capacity on one, and run `p2p-node drain` again")
            }
            RepairError::OneSiteLeft => Self::refused(message).hint(
                "first add a machine with free space at another site, or accept that with `p2p-node drain --yes`",
            ),
            RepairError::DrainCancelled | RepairError::Unpinnable => Self::failed(message),
            RepairError::TooManyPins => {
                Self::refused(message).hint("remove some pins with `p2p-node unpin`; a whole folder counts as one pin")
            }
            RepairError::Store(why) => why.into(),
        }
    }
}

impl From<PinError> for Error {
    fn from(error: PinError) -> Self {
        let message = error.to_string();
        match error {
            PinError::Read(why) => why.into(),
            PinError::Repair(why) => why.into(),
            PinError::Blocking(why) => why.into(),
            PinError::NoSpace { .. } => {
                Self::refused(message).hint("free some space, or start the daemon with a larger --capacity")
            }
            PinError::Full { .. } => {
                Self::refused(message).hint("the rest is fetched when there is space; `p2p-node unpin` cancels the pin")
            }
            PinError::Missing { .. } => Self::not_found(message).hint(
                "the rest is fetched when a machine with a copy is back online; `p2p-node unpin` cancels the pin",
            ),
            PinError::Ended(_) => Self::failed(message),
            PinError::NotPinned(_) => Self::not_found(message).hint("`p2p-node ls --pinned` lists the pins"),
            PinError::ByName { .. } => Self::not_found(message).hint("unpin it by name"),
        }
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Self {
        let message = error.to_string();
        match error {
            NodeError::Directory { .. } => Self::failed(message).hint("choose another with --data-dir"),
            NodeError::NotClosed => {
                Self::failed(message).hint("no confirmed data is lost: it is recovered at the next start")
            }
            NodeError::Opening | NodeError::Copies(_) => Self::failed(message),
            NodeError::NoIdentity(_) => Self::refused(message)
                .hint("an identity is created at the first start; use --data-dir to choose another folder"),
            NodeError::Rotation(InvalidRotation::WrongSigner) => {
                Self::refused(message).hint("use the recovery code that was shown when this network was created")
            }
            NodeError::LightArchive => Self::refused(message)
                .hint("to discard the data held only by this machine, start it with --archive=false"),
            NodeError::SiteInOpenNetwork => Self::usage(message).hint("omit --site"),
            NodeError::Rotation(_) => Self::refused(message),
            NodeError::OtherNetwork { path, .. } => Self::refused(message).hint(format!(
                "to move the content into a private network, whose machines can then read it, run `{}` (`network \
                 create` has that option too); to leave it where it is, use a different --data-dir for the other \
                 network",
                command("--data-dir={} network join CODE --keep-content", &[&path.to_string_lossy()])
            )),
            NodeError::UnknownNetwork { path, .. } => Self::failed(message).hint(format!(
                "run `{}` with a join code of that network, or with its recovery code (for an open network, start \
                 with --network NAME); if you have neither, `network create --keep-content` moves the files into a \
                 new network",
                command("--data-dir={} network join CODE", &[&path.to_string_lossy()])
            )),
            NodeError::SealedName(_) => Self::refused(message).hint(
                "nothing was changed: run `p2p-node network join CODE` with its join code or recovery code, or use \
                 --allow-incomplete to continue and lose the encrypted files",
            ),
            NodeError::Incomplete { .. } => Self::refused(message).hint(
                "nothing was changed: fetch each with `p2p-node pin REF` while the daemon runs in the old network, \
                 exclude other machines' entries with --keep-content=own, or move without the missing parts with \
                 --allow-incomplete",
            ),
            NodeError::NotMoved(_) => Self::failed(message).hint("check the disk and its free space, then try again"),
            NodeError::Store(why) => why.into(),
            NodeError::Identity(why) => why.into(),
            NodeError::Net(why) => why.into(),
            NodeError::Catalogue(CatalogueStartError::Load(_) | CatalogueStartError::Join { .. }) => {
                Self::failed(message)
            }
        }
    }
}

impl From<IdentityError> for Error {
    fn from(error: IdentityError) -> Self {
        let message = error.to_string();
        match error {
            IdentityError::WorldReadable { path, .. } => {
                Self::refused(message).hint(p2p_node_platform::privacy::restrict_hint(&path))
            }
            IdentityError::Damaged(_) => {
                Self::failed(message).hint("restore it from a backup, or move it away to start as a new machine")
            }
            IdentityError::DamagedDashboard(_) => Self::failed(message)
                .hint("remove it and start the daemon again; `p2p-node web` then prints a new link"),
            IdentityError::Network { .. } => Self::failed(message)
                .hint("move it away, and run `p2p-node network join CODE` with this network's code"),
            IdentityError::Rotations { .. } => Self::failed(message)
                .hint("restore that file from a backup, or move it away; another machine then sends the keys again"),
            IdentityError::NotEphemeral(_) => Self::refused(message).hint(
                "use --ephemeral with an empty data directory, and pass the code from `p2p-node network code` to \
                 --join",
            ),
            IdentityError::TooManyLogins => {
                Self::refused(message).hint("list them with `p2p-node web --logins`, and revoke one with --end-login")
            }
            IdentityError::Encoding(_) => Self::failed(message),
            IdentityError::Io { .. } => {
                Self::failed(message).hint("check that the data directory belongs to you and that its disk is healthy")
            }
        }
    }
}

impl From<BlockingError> for Error {
    fn from(error: BlockingError) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        let message = error.to_string();
        match error {
            StoreError::NoSpace { reason, .. } => Self::refused(format!("this machine has no space left: {reason}"))
                .hint("free some space on this disk, or start the daemon with a larger --capacity"),
            StoreError::ReadOnly | StoreError::Unconverted => Self::failed(message).hint(READ_ONLY),
            StoreError::Locked(_) => {
                Self::failed(message).hint("use the running daemon, stop it first, or choose another --data-dir")
            }
            StoreError::NoSpaceToConvert { .. } => {
                Self::refused(message).hint("nothing is lost: free some space on this disk, and start again")
            }
            StoreError::TooNew { .. } => Self::failed(message).hint("run the newer version of p2p-node on it"),
            StoreError::Io { .. } | StoreError::Index(_) => {
                Self::failed(message).hint("check the disk and its permissions, then try again")
            }
            StoreError::Unreadable(_) => {
                Self::failed(message).hint("`p2p-node status --all` shows how to continue without it")
            }
            StoreError::Closed => Self::failed("the daemon is stopping"),
        }
    }
}

impl From<NetError> for Error {
    fn from(error: NetError) -> Self {
        let message = error.to_string();
        match error {
            NetError::Listen { .. } => Self::failed(message).hint(
                "stop the program that uses the port, or choose another with --listen (port 0 picks a free port)",
            ),
            NetError::Unreachable { .. } | NetError::Timeout { .. } => {
                Self::new(Kind::Failed, message).hint("check the address, and that a daemon of this network runs there")
            }
            NetError::WrongNetwork { .. } => Self::failed(message).hint("start both with the same --network"),
            NetError::Incompatible { .. } => Self::refused(message).hint("upgrade the older of the two machines"),
            NetError::Unsupported { .. } | NetError::Stopped => Self::failed(message),
        }
    }
}

/// Joins names as "a", "a and b" or "a, b and c". Longer lists show the first five names, followed by "and others".
pub(crate) fn listed(mut names: Vec<String>) -> String {
    const MAX_NAMED: usize = 5;
    if names.len() > MAX_NAMED {
        names.truncate(MAX_NAMED);
        names.push("others".to_owned());
    }
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use p2p_node_cluster::copies::fetch::FetchError;
    use p2p_node_content::inspect::fetch_error;

    use super::*;

    #[test]
    fn out_of_space_read_is_refused_like_a_write() {
        let full = || StoreError::NoSpace { needed: 0, reason: "the disk is full (the index failed: a test)".into() };
        let user_error = |why: StoreError| Error::from(fetch_error("notes/today", &FetchError::from(why)));
        let refused = user_error(full());
        assert_eq!((refused.kind, Error::from(full()).kind), (Kind::Refused, Kind::Refused));
        assert_eq!(refused.message, "cannot read notes/today: the disk is full (the index failed: a test)");
        assert_eq!(refused.hint.as_deref(), Some(FREE_SPACE));
        assert_eq!(user_error(StoreError::Index("a test".into())).kind, Kind::Failed);
    }
}

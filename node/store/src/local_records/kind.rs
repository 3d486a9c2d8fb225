//! Defines the kinds of local records in the log: their key prefixes, and the consequences of losing one
//! (`protocol/SPEC.md`, "On disk").

/// A user-facing description of what a record or state file is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordPurpose {
    /// What the record describes, as a phrase that completes "its record of …".
    pub what: &'static str,
    /// The consequence of discarding the record, as a phrase that completes "setting it aside …".
    pub loss: &'static str,
}

/// What is at stake if a record is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordStake {
    /// The record may be the only thing that protects some chunks from garbage collection.
    Chunks,
    /// Like `Chunks`, but catalogue sync restores the record from other machines.
    SharedChunks,
    /// The record holds a user's choice, or something that the user must be told.
    Choice,
    /// Nothing is at stake, because the node recreates the record.
    Nothing,
}

macro_rules! record_kinds {
    ($($kind:ident: $prefix:literal, $stake:ident, $what:expr, $loss:expr;)*) => {
        /// A kind of local record, identified by its key prefix. No prefix is a prefix of another.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum RecordKind {
            $(#[doc = concat!("`", $prefix, "`")] $kind,)*
        }

        impl RecordKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the key prefix of this kind. For a kind with a single record, the prefix is the whole key.
            pub const fn prefix(self) -> &'static str {
                match self { $(Self::$kind => $prefix,)* }
            }

            /// Returns the user-facing description of this kind of record.
            pub fn purpose(self) -> RecordPurpose {
                match self { $(Self::$kind => RecordPurpose { what: $what, loss: $loss },)* }
            }

            fn stake(self) -> RecordStake {
                match self { $(Self::$kind => RecordStake::$stake,)* }
            }
        }
    };
}

const NO_LOSS: &str = "loses only a record that the machine recreates";
const VERSION_LOSS: &str = "deletes that version unless another machine lists it";
const FOLDER_LOSS: &str = "forgets that folder's options (pass all its exclude patterns when you sync it again)";

record_kinds! {
    Publication: "publication/", SharedChunks, "a stored version", VERSION_LOSS;
    Position: "catalogue/position", Nothing, "the number of changes", NO_LOSS;
    Confirmed: "catalogue/settled", Nothing, "which versions the other machines know", NO_LOSS;
    Displaced: "catalogue/lost/", Chunks, "a version that is waiting for a new number", VERSION_LOSS;
    Conflict: "catalogue/conflict/", Choice, "a version whose number was used twice", VERSION_LOSS;
    CopyRule: "copies/", Chunks, "a number of copies", "may lower it to what another machine has set";
    TrashTimer: "trash/", Nothing, "when an item was moved to the trash", "restarts that item's trash period";
    Member: "fresh/member/", Nothing, "another machine", NO_LOSS;
    MembershipNote: "roster/", Nothing, "a machine that has left", NO_LOSS;
    Rejoined: "setting/rejoined", Nothing, "when it joined its network again", NO_LOSS;
    LogOrigin: "fresh/born", Nothing, "how it joined the network", NO_LOSS;
    Joining: "fresh/joining", Choice, "having just joined",
        "lets it create folders before it has received the other machines' folder list";
    Acknowledged: "acknowledged/", Nothing, "which machines have its last changes", NO_LOSS;
    Baseline: "baseline/", Nothing, "the copies of an earlier add", NO_LOSS;
    Pin: "pin/", Chunks, "a pin", "removes that pin and deletes the files that only the pin keeps";
    IsArchive: "archive/on", Chunks, "being an archive",
        "deletes the removed versions here unless this machine is made an archive again first";
    Archived: "archive/version/", Chunks, "an archived version", VERSION_LOSS;
    Draining: "setting/draining", Choice, "being drained", "cancels the drain";
    Site: "setting/site", Chunks, "its site", "counts it as being at home until it is given its site again";
    StoredAtSite: "setting/stored-at-site", Chunks, "having stored copies at its site",
        "lets a light machine delete copies that no other machine at its site has";
    Superseded: "superseded/", Nothing, "a version that was replaced", "leaves that version readable only by its CID";
    Port: "setting/port", Nothing, "its port", NO_LOSS;
    IdentityPlace: "identity/place", Nothing, "where it first ran", NO_LOSS;
    IdentityStopped: "identity/stopped", Nothing, "a machine with the same identity", NO_LOSS;
    Journal: "journal/", Chunks, "a write that is not in any version yet",
        "loses that write (check the last files that came through a drive, a mount or restic)";
    Unsettled: "unsettled/", Chunks, "a change that was made offline",
        "may leave that change only in an earlier version";
    Retention: "retention/", Choice, "how long earlier versions are kept",
        "lets earlier versions be pruned to the number that is set now";
    DeviceWritten: "device-written/", Choice, "a folder that a device has written to",
        "lets a device's file be pruned after a day if this machine replaces it";
    Seen: "seen/", Nothing, "a file that a device has transferred", "makes a conflict copy if the device replaces it";
    EarlierKeep: "keep/", Choice, "how many versions are kept", "forgets that number";
    Deleted: "deleted/", Nothing, "which deleted files are in the trash", NO_LOSS;
    Dropped: "dropped/", Chunks, "a dropped version", "deletes that version";
    Notice: "notice/", Choice, "a notice", "leaves that notice only in the log";
    Rewrites: "rewrites/", Nothing, "how many files were rewritten recently", NO_LOSS;
    Lock: "lock/", Choice, "a restic lock", "releases that lock (let running backups finish first)";
    Date: "date/", Nothing, "the date of a file", "may change the date that the drive shows";
    FolderBase: "base/", Nothing, "which version a folder has", "may make the next add of that folder a conflict";
    OneWayFolder: "sync/", Choice, "a synced folder", FOLDER_LOSS;
    TwoWayFolder: "two-way/", Choice, "a two-way folder", FOLDER_LOSS;
    KnownFolder: "folder/", Choice, "the options of a stopped folder", FOLDER_LOSS;
    LongPatterns: "patterns/", Choice, "a long list of exclude patterns", FOLDER_LOSS;
    StoppedFolder: "stopped/", Choice, "a folder's exclusions", FOLDER_LOSS;
    FolderCheck: "checked/", Nothing, "the last comparison of a folder", NO_LOSS;
    Erasure: "erasure", Nothing, "whether deleted data is still to be overwritten", "overwrites it at the next disk check";
    Told: "told/", Nothing, "a hint that was shown", NO_LOSS;
    OldPublication: "format-1/publication/", Chunks, "a version from before the upgrade", VERSION_LOSS;
    Converted: "format-1/converted", Chunks, "the time of its upgrade",
        "may delete versions that are still waiting for another machine to be upgraded";
}

impl RecordKind {
    pub(crate) fn of(key: &[u8]) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| key.starts_with(kind.prefix().as_bytes()))
    }

    /// Returns whether a record of this kind may name a file, so that it is overwritten once it is removed.
    pub(crate) fn names_files(self) -> bool {
        matches!(self, Self::Journal | Self::Unsettled | Self::Notice)
    }

    /// Returns whether garbage collection must be suspended while a record of this kind is unreadable.
    pub(super) fn holds_chunks(self) -> bool {
        matches!(self.stake(), RecordStake::Chunks | RecordStake::SharedChunks)
    }

    /// Returns whether the node recovers a lost record of this kind automatically, as it does a lost chunk.
    pub(super) fn comes_back(self) -> bool {
        matches!(self.stake(), RecordStake::SharedChunks | RecordStake::Nothing)
    }
}

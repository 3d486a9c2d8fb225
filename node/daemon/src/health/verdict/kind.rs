//! The kinds of finding. They are in no card and no JSON, so a new one breaks no other program.

/// Defines the enum and its tables from one list, so that no kind can be missing from [`FindingKind::TROUBLES`].
macro_rules! finding_kinds {
    (
        remarks { $($(#[$remark_doc:meta])+ $remark:ident,)+ }
        troubles { $($(#[$trouble_doc:meta])+ $trouble:ident => $alert:literal,)+ }
    ) => {
        /// What a finding is about. A *trouble* has a remedy that ends it. A *remark* at most says where to look.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
        pub enum FindingKind {
            $($(#[$remark_doc])+ $remark,)+
            $($(#[$trouble_doc])+ $trouble,)+
        }

        impl FindingKind {
            /// The kinds that have a remedy. A test must follow that of each.
            pub const TROUBLES: &[Self] = &[$(Self::$trouble),+];

            /// Returns its [`Alert::kind`](crate::report::Alert::kind), on which users' scripts rely.
            pub(super) fn alert_kind(self) -> &'static str {
                match self {
                    $(Self::$remark)|+ => "setup",
                    $(Self::$trouble => $alert,)+
                }
            }
        }
    };
}

finding_kinds! {
    remarks {
        /// The words of another machine. Its own findings have the kind and the remedies.
        #[default]
        Reported,
        /// A card has no room for all problems.
        MoreProblems,
        /// All copies are there.
        Safe,
        /// Nothing is stored.
        NoFiles,
        /// The copies are still being checked, or cannot all be checked here.
        Unchecked,
        /// This machine has no connection. Only the overview says so, in place of the consequences.
        Offline,
        /// A configured listen address does not exist yet.
        AddressAwaited,
        /// A machine is full, and the others take its share.
        FullButCovered,
        /// Several daemons run on one computer.
        SharedComputer,
        /// A machine has left, or the roster or the key is near a limit.
        MemberList,
    }
    troubles {
        /// No other machine was ever reached.
        NeverConnected => "away",
        /// A machine that stores copies is not connected.
        MachineOffline => "away",
        /// A machine no longer stores copies, and the others have not replaced them yet.
        MachineLeft => "away",

        /// Missing copies are being made.
        Copying => "copies",
        /// There are fewer machines than copies, or only one.
        TooFewMachines => "copies",
        /// A name asks for fewer copies than usual.
        FewCopiesWanted => "copies",
        /// Another machine has lowered a name's copies, and this one does not obey yet.
        CopiesLowered => "copies",
        /// Files of a name have fewer copies than it asks for.
        CopiesShort => "copies",

        /// Current files are on no connected machine.
        FilesLost => "lost",
        /// Earlier or removed versions are on no connected machine.
        HistoryLost => "lost",
        /// Files cannot be rebuilt without this machine.
        RestoreTestFailed => "drill",

        /// This machine was excluded from the network.
        Excluded => "setup",
        /// Another machine was locked out, so this one has a new token and new passwords.
        TokenReplaced => "setup",
        /// That token cannot be saved, so none works.
        TokenUnsaved => "setup",
        /// A link for friends has ended before its time.
        LinkEnded => "setup",
        /// This machine is a copy of another.
        IdentityCopied => "setup",
        /// A copy of this machine runs elsewhere.
        CopyElsewhere => "setup",
        /// The catalogue has no room for all publications.
        CatalogueFull => "setup",
        /// This machine hands its copies to the others.
        Draining => "setup",

        /// This machine's disk hangs or gives errors.
        DiskFailing => "disk",
        /// This machine's disk is read-only.
        DiskReadOnly => "disk",
        /// This machine's disk is full.
        DiskFull => "disk",
        /// Chunks on this machine are damaged.
        DataDamaged => "disk",
        /// This machine cannot read what it has noted for itself.
        RecordsUnreadable => "disk",
        /// This machine holds more than its capacity.
        OverCapacity => "disk",
        /// A machine's capacity is used up, and the others cannot take its share.
        MachineFull => "disk",
        /// This machine frees no space, because it cannot read which chunks a version needs.
        VersionUnreadable => "disk",
        /// A machine has failed an audit.
        MachineUnreliable => "disk",

        /// A two-way folder is not at its path.
        FolderMissing => "folder",
        /// A synced folder waits for an answer.
        FolderAsks => "folder",
        /// A synced folder has been paused for a week.
        FolderPaused => "folder",
        /// The new files of a synced folder do not fit.
        FolderLacksSpace => "folder",
        /// A synced folder reaches no machine that stores copies.
        FolderOffline => "folder",
        /// A synced folder makes no progress, or its worker has panicked.
        FolderStalled => "folder",
        /// A synced folder is not saved, for another reason.
        FolderFails => "folder",
        /// A synced folder leaves out files that it cannot read or write.
        FilesSkipped => "folder",
        /// Files of a synced folder differ from the store, although no change was seen.
        FilesDiffer => "folder",
        /// The machine of a synced folder has been silent for a week.
        FolderSilent => "folder",

        /// A background task has crashed, hangs or keeps failing.
        WorkStopped => "work",
        /// A background task has long waited for machines that are away.
        WorkWaits => "work",

        /// A pin of this machine has been incomplete for a week.
        PinIncomplete => "pin",
        /// The machine of a pin has been silent for a week.
        PinSilent => "pin",

        /// Acknowledged writes are only on this machine.
        WritesUnsaved => "unsaved",
        /// A version of this machine conflicts with the current one.
        Conflict => "unsaved",
        /// A write is lost, or has ended up elsewhere than it was meant to.
        WriteAstray => "unsaved",
        /// Another machine has dropped versions, or asks for that.
        VersionsDropped => "dropped",
        /// A synced folder or a drive has rewritten many files at once, or a device has deleted them.
        FilesRewritten => "rewritten",

        /// A device has sent no request for as long as its login allows.
        DeviceSilent => "device",
        /// A device's writes have found no room for a day.
        DeviceRefused => "device",
        /// The certificate for HTTPS is unusable, is about to end, or names an address that is gone.
        CertificateUnfit => "certificate",

        /// This archive has no room.
        ArchiveFull => "archive",
        /// An archive lacks something.
        ArchiveBehind => "archive",

        /// A check has found damage in a backup.
        BackupDamaged => "backup",
        /// A backup's last run has failed in a way that will not pass.
        BackupFailed => "backup",
        /// No check of a backup has come to its end for weeks.
        BackupUnchecked => "backup",
        /// A backup lacks files that could not be read.
        BackupIncomplete => "backup",
        /// A backup has had no complete run for too long.
        BackupBehind => "backup",
        /// Old snapshots take so much of a backup that only a person drops them.
        BackupPrunable => "backup",
        /// A stale lock of restic keeps old snapshots from being removed.
        BackupLocked => "backup",
    }
}

//! Defines the kinds of finding. They appear in neither status reports nor JSON output, so adding one breaks no other
//! program.

/// Defines the enum and its tables from one list, so that no kind can be missing from [`FindingKind::TROUBLES`].
macro_rules! finding_kinds {
    (
        remarks { $($(#[$remark_doc:meta])+ $remark:ident,)+ }
        troubles { $($(#[$trouble_doc:meta])+ $trouble:ident => $alert:literal,)+ }
    ) => {
        /// What a finding is about. The kinds in `TROUBLES` have a remedy that resolves them. The others are
        /// informational, and at most say where to look.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
        pub enum FindingKind {
            $($(#[$remark_doc])+ $remark,)+
            $($(#[$trouble_doc])+ $trouble,)+
        }

        impl FindingKind {
            /// The kinds that have a remedy. Each must have a test that follows its remedy.
            pub const TROUBLES: &[Self] = &[$(Self::$trouble),+];

            /// Returns the corresponding [`Alert::kind`](crate::report::Alert::kind), on which users' scripts rely.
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
        /// A finding received as text from another machine. Only that machine knows the real kind and the remedies.
        #[default]
        Reported,
        /// A machine has more problems than fit in its status report.
        MoreProblems,
        /// All copies exist.
        Safe,
        /// Nothing is stored.
        NoFiles,
        /// The copies are still being checked, or cannot all be checked here.
        Unchecked,
        /// This machine has no connection. Used only in the overview, where it replaces the findings that result from
        /// being offline.
        Offline,
        /// A configured listen address does not exist yet.
        AddressAwaited,
        /// A machine is out of space, but the other machines store its share.
        FullButCovered,
        /// Several daemons run on one computer.
        SharedComputer,
        /// A machine has left, or the member list or the number of key rotations is near its limit.
        MemberList,
    }
    troubles {
        /// No other machine was ever reached.
        NeverConnected => "away",
        /// A machine that stores copies is not connected.
        MachineOffline => "away",
        /// A machine no longer stores copies, and the other machines have not replaced its copies yet.
        MachineLeft => "away",
        /// A machine has another protocol number.
        VersionsDiffer => "away",

        /// Missing copies are being made.
        Copying => "copies",
        /// There are fewer machines than copies, or only one.
        TooFewMachines => "copies",
        /// A name asks for fewer copies than usual.
        FewCopiesWanted => "copies",
        /// Another machine has lowered a name's number of copies, and this machine does not apply the new number yet.
        CopiesLowered => "copies",
        /// Files of a name have fewer copies than it asks for.
        CopiesShort => "copies",

        /// Current files are on no connected machine.
        FilesLost => "lost",
        /// Earlier or removed versions are on no connected machine.
        HistoryLost => "lost",
        /// Files cannot be rebuilt without this machine.
        RestoreTestFailed => "drill",

        /// This machine was locked out of the network.
        Excluded => "setup",
        /// Another machine was locked out, so this one has a new token and new passwords.
        TokenReplaced => "setup",
        /// The new token after a lock-out cannot be saved, so no token works.
        TokenUnsaved => "setup",
        /// A share link was revoked before its expiry.
        LinkEnded => "setup",
        /// This machine is a copy of another.
        IdentityCopied => "setup",
        /// A copy of this machine runs elsewhere.
        CopyElsewhere => "setup",
        /// The catalogue is too small to hold all publications.
        CatalogueFull => "setup",
        /// This machine is handing its copies over to the other machines.
        Draining => "setup",

        /// This machine's disk hangs or gives errors.
        DiskFailing => "disk",
        /// This machine's disk is read-only.
        DiskReadOnly => "disk",
        /// This machine's disk is full.
        DiskFull => "disk",
        /// Chunks on this machine are damaged.
        DataDamaged => "disk",
        /// This machine cannot read some of its own local records or state files.
        RecordsUnreadable => "disk",
        /// This machine holds more than its capacity.
        OverCapacity => "disk",
        /// A machine's capacity is used up, and the others cannot take its share.
        MachineFull => "disk",
        /// This machine cannot free space, because it cannot read which chunks a version needs.
        VersionUnreadable => "disk",
        /// A machine has failed an audit.
        MachineUnreliable => "disk",

        /// A two-way folder is not at its path.
        FolderMissing => "folder",
        /// A synced folder is waiting for the user to confirm something.
        FolderAsks => "folder",
        /// A synced folder has been paused for a week.
        FolderPaused => "folder",
        /// The new files of a synced folder do not fit in the store.
        FolderLacksSpace => "folder",
        /// A synced folder cannot reach any machine that stores copies.
        FolderOffline => "folder",
        /// A synced folder makes no progress, or its worker has panicked.
        FolderStalled => "folder",
        /// A synced folder cannot be saved, for a reason that no other kind covers.
        FolderFails => "folder",
        /// A synced folder skips files that it cannot read or write.
        FilesSkipped => "folder",
        /// Files of a synced folder differ from the store, although no change was seen.
        FilesDiffer => "folder",
        /// A machine with a synced folder has not been heard from for a week.
        FolderSilent => "folder",

        /// A background task has crashed, hangs or keeps failing.
        WorkStopped => "work",
        /// A background task has been waiting a long time for offline machines.
        WorkWaits => "work",

        /// This machine lacks part of a pinned version.
        PinIncomplete => "pin",
        /// A machine with a pin has not been heard from for a week.
        PinSilent => "pin",

        /// Acknowledged writes are only on this machine.
        WritesUnsaved => "unsaved",
        /// A version made on this machine conflicts with the current version.
        Conflict => "unsaved",
        /// A write was lost, or was stored somewhere other than intended.
        WriteAstray => "unsaved",
        /// Another machine has dropped versions, or has requested that they be dropped.
        VersionsDropped => "dropped",
        /// Another machine has begun to erase a path, and this machine has not agreed yet.
        ErasureRequested => "erase",
        /// An erasure has finished although the file may remain somewhere, such as on a departed machine.
        NotErased => "erase",
        /// A synced folder or a drive has rewritten many files at once, or a device has deleted them.
        FilesRewritten => "rewritten",

        /// A device has not sent a request within the `warn_after` period of its login.
        DeviceSilent => "device",
        /// A device's writes are being refused, for example for a day for lack of space.
        DeviceRefused => "device",
        /// The HTTPS certificate is unusable, is about to expire, or is for an address that the machine no longer has.
        CertificateUnfit => "certificate",

        /// This machine is an archive and is out of space.
        ArchiveFull => "archive",
        /// An archive is missing some content.
        ArchiveBehind => "archive",

        /// For a day, nothing outside a site has been known to have everything.
        SiteExposed => "site",

        /// A check has found damage in a backup.
        BackupDamaged => "backup",
        /// A backup's last run failed with an error that will not resolve itself.
        BackupFailed => "backup",
        /// No check of a backup has completed for weeks.
        BackupUnchecked => "backup",
        /// A backup is missing files that could not be read.
        BackupIncomplete => "backup",
        /// A backup has had no complete run for too long.
        BackupBehind => "backup",
        /// Old snapshots make up so much of a backup that they are pruned only at the user's request.
        BackupPrunable => "backup",
        /// A stale restic lock prevents old snapshots from being removed.
        BackupLocked => "backup",
        /// A backup's password was derived from the recovery code of an earlier network.
        BackupHasOldCode => "backup",
        /// A backup uses most of the space that a friend has offered.
        BackupNearlyFull => "backup",
        /// The friend who keeps a backup has not been connected for a day.
        KeeperApart => "backup",

        /// The machine that writes a friend's backup has not been connected for a day.
        FriendApart => "friend",
        /// A friend has deleted a third of their backup.
        FriendDeleted => "friend",
    }
}

//! Runs one two-way sync scenario on each common file system, and tests that received files inherit groups and ACLs on
//! a multi-user machine.

use std::{ffi::OsString, process::Command};

use p2p_tests::process::{
    DaemonOptions, ScratchDir, TIMEOUT, UserHome, mounts::SmallDisk, utf8, wait::check, wait_until,
};

use super::{start, versions};

/// A command prefix that runs a daemon as an ordinary user, who owns root's files and has root's group, but has no
/// privileges.
const UNPRIVILEGED: [&str; 3] = ["unshare", "--map-user=4242", "--map-group=4242"];
const COMMIT: &str = "git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FolderPlace {
    Ext4,
    Exfat,
    Ntfs,
    /// A mergerfs pool, in which `.p2p-sync` and the directory `far` are on different disks.
    Mergerfs,
    /// A folder that another user owns. The daemon may write to it only through its group.
    OtherUser,
}

impl FolderPlace {
    fn mount(self, work: &ScratchDir) -> Result<SmallDisk, String> {
        let image = work.join("image");
        match self {
            Self::Ext4 => {
                let made = Command::new("mkfs.ext4").arg("-q").arg(&image).arg("32M").output().expect("it runs");
                assert!(made.status.success());
                SmallDisk::image(&image)
            }
            Self::Exfat => SmallDisk::exfat(&image),
            Self::Ntfs => SmallDisk::ntfs(&image),
            Self::Mergerfs => SmallDisk::mergerfs(work.path(), "mkdir -p large/docs small/docs/far"),
            Self::OtherUser => SmallDisk::new(32),
        }
    }
}

/// The folder `docs` of `lap`, on a disk of its own.
struct FolderOnDisk {
    desk: UserHome,
    lap: UserHome,
    disk: SmallDisk,
}

impl FolderOnDisk {
    fn begin(disk: SmallDisk, is_unprivileged: bool, on_desk: &str) -> Self {
        let prefix = |options: DaemonOptions| {
            let user = UNPRIVILEGED.iter().filter(|_| is_unprivileged).map(OsString::from);
            options.prefix(["nsenter".into(), disk.namespace()].into_iter().chain(user))
        };
        let [desk, lap] = start(on_desk, prefix);
        Self { desk, lap, disk }
    }

    #[track_caller]
    fn on_disk(&self, script: &str) -> String {
        let (has_worked, output) =
            self.disk.shell(&format!("exec 2>&1; set -e; umask 022; mkdir -p docs; cd docs; {script}"));
        assert!(has_worked, "{script}: {output}");
        output.trim_end().to_owned()
    }

    #[track_caller]
    fn on_desk(&self, script: &str) -> String {
        self.desk.shell(&format!("cd docs; {script}"))
    }

    /// Syncs both machines, and returns what `lap` prints.
    #[track_caller]
    fn sync(&self, option: &str) -> String {
        self.desk.run("sync docs").ok();
        let said = self.lap.run_words(&["sync", option, utf8(&self.disk.path().join("docs"))]).ok().to_string();
        self.desk.run("sync docs").ok();
        said
    }

    #[track_caller]
    fn assert_same_content(&self) {
        self.on_disk(&format!("diff -r -x '.p2p-sync*' -x .git . {}", self.desk.path("docs").display()));
    }
}

pub fn scenario(place: FolderPlace) -> Result<(), String> {
    const SHARED: &str =
        "mkdir -p far near/sub; for f in far/edited far/deleted far/private near/sub/k; do echo $f >$f; done";
    let work = ScratchDir::new("file-system");
    let own = "echo secret >key; chmod 600 key; echo true >run.sh; echo false >edited.sh; chmod 755 *.sh
        seq 30000 >photo; touch -d '2015-06-01 10:00:01.25' photo; echo scan >old; touch -d 1975-01-01 old";
    let folder = FolderOnDisk::begin(place.mount(&work)?, place == FolderPlace::OtherUser, &format!("{SHARED}; {own}"));
    folder.on_disk(SHARED);
    if place == FolderPlace::OtherUser {
        folder.on_disk("chown -R 1000:0 .; chmod -R g+w .");
    }
    folder.lap.run_words(&["sync", "--two-way", "--yes", utf8(&folder.disk.path().join("docs"))]).ok();
    assert!(!folder.sync("--two-way").contains("warning"));
    folder.assert_same_content();
    assert_eq!(folder.on_disk("date -r photo +%F"), "2015-06-01");

    folder.on_desk(&format!(
        "echo more >>far/edited; rm far/deleted; seq 40000 >far/new; chmod 750 far; chmod 600 far/private
        mv near/sub far/; touch -d 2010-02-03 photo; git init -q far/app; cd far/app; {COMMIT} one"
    ));
    folder.sync("--two-way");
    folder.on_desk(&format!("cd far/app; {COMMIT} two"));
    let said = folder.sync("--two-way");
    assert_eq!(
        said.contains("cannot restrict the mode of") && said.contains("docs/far and 1 more"),
        place == FolderPlace::OtherUser,
        "{said}"
    );
    folder.assert_same_content();
    assert_eq!(folder.on_disk("date -r photo +%F; git --git-dir far/app/.git log --format=%s"), "2010-02-03\ntwo\none");

    let metadata = |directory: &str| {
        folder.on_desk(&format!("stat -c %a far far/private; cd {directory}; stat -c '%a %y' key run.sh photo old"))
    };
    let before = metadata(".");
    folder.on_disk("mv key run.sh photo old near/; echo edit | tee -a edited.sh far/private");
    folder.sync("--two-way");
    folder.assert_same_content();
    assert_eq!(metadata("near"), before);
    assert_eq!(folder.on_desk("stat -c %a edited.sh"), "755");

    let settled = versions(&folder.desk);
    folder.sync("--two-way");
    folder.sync("--verify");
    assert_eq!(versions(&folder.desk), settled);
    assert_eq!(metadata("near"), before);

    // Simulate a partial temporary copy, as a crash would leave behind.
    folder.on_disk("echo half >far/.p2p-sync-1800000000000000");
    wait_until("only the user's files are left", TIMEOUT, || {
        folder.sync("--two-way");
        let left = folder.on_disk("find . -name '.p2p-sync-*'");
        check(left.is_empty(), left)
    });
    assert_eq!(versions(&folder.desk), settled);
    Ok(())
}

/// Checks that received entries get the same group and permissions as entries that are created locally in the same
/// directory.
pub fn inheritance() -> Result<(), String> {
    for is_unprivileged in [false, true] {
        let setup = "mkdir team staff closed plain; for d in *; do echo one >$d/edited; done";
        let folder = FolderOnDisk::begin(SmallDisk::new(32)?, is_unprivileged, setup);
        // The namespace of the unprivileged daemon has only root's ids.
        let [top_group, team_group, other_user] = if is_unprivileged { [0; 3] } else { [4001, 4002, 4003] };
        // The daemon's private `.p2p-sync` directory inherits this group and ACL. Files that are moved from there into
        // `plain` must not keep them.
        folder.on_disk(&format!("{setup}; chgrp {top_group} .; chmod g+s .; setfacl -m d:u:{other_user}:rwx ."));
        folder.on_disk(&format!("chgrp {team_group} team; chmod g+s team"));
        folder.on_disk(&format!("setfacl -m d:u:{other_user}:--- staff; setfacl -m d:o::--- closed"));
        folder.sync("--two-way");
        let rights_of_edited = || folder.on_disk("getfacl -n team/edited staff/edited plain/edited");
        let before_edit = rights_of_edited();
        let create = |name: &str| {
            format!(
                "for d in *; do mkdir -m 755 $d/{name}.d; git init -q $d/{name}.d; install -m 644 /dev/null $d/{name}; done"
            )
        };
        folder.on_desk(&format!("for d in *; do echo two >>$d/edited; done; {}", create("new")));
        folder.on_desk("for d in *; do mkdir -m 700 $d/widened.d; install -m 600 /dev/null $d/widened; done");
        folder.sync("--two-way");
        folder.on_desk("chmod 755 */widened.d; chmod 644 */widened");
        folder.sync("--two-way");
        let versions_before = versions(&folder.desk);
        folder.sync("--two-way");
        assert_eq!(versions(&folder.desk), versions_before, "nothing is sent back");
        assert_eq!(rights_of_edited(), before_edit, "a replaced file keeps its own group and ACL");
        assert_eq!(folder.on_desk("stat -c %a */new */edited */widened */widened.d | uniq"), "644\n755");

        folder.lap.run_words(&["sync", "--stop", utf8(&folder.disk.path().join("docs"))]).ok();
        for directory in ["team", "staff", "closed", "plain"] {
            // A daemon that runs as root acts for the folder's owner and group.
            let native = "os.mkdir('native.d', 0o755); os.open('native', os.O_CREAT, 0o644)";
            folder.on_disk(&format!("cd {directory}; python3 -c \"import os; os.setegid({top_group}); {native}\""));
            let rights =
                |name: &str| folder.on_disk(&format!("cd {directory}; stat -c '%g %A' {name}; getfacl -cn {name}"));
            for (arrived, created) in [
                ("new", "native"),
                ("widened", "native"),
                ("new.d/.git/HEAD", "native"),
                ("new.d", "native.d"),
                ("widened.d", "native.d"),
                ("new.d/.git/refs", "native.d"),
            ] {
                assert_eq!(rights(arrived), rights(created), "{directory}/{arrived}, unprivileged: {is_unprivileged}");
            }
        }
    }

    // The daemon's user owns the folder, but is not a member of its group.
    let folder = FolderOnDisk::begin(SmallDisk::new(8)?, true, "mkdir -m 770 blog; echo post >blog/post");
    folder.on_disk("chgrp 4001 .; chmod 2750 .");
    folder.sync("--two-way");
    assert_eq!(folder.on_disk("stat -c '%a %g' blog; stat -c %g blog/post"), "2770 4001\n4001");
    Ok(())
}

pub fn narrowed_modes() -> Result<(), String> {
    let folder = FolderOnDisk::begin(SmallDisk::new(8)?, false, "true");
    folder.on_disk(
        "mkdir -m 700 shared; for f in list tax wages; do echo $f >$f; done; chmod 640 list wages; chmod 600 tax
        setfacl -m u:4002:rx shared; setfacl -m u:4002:r tax; chgrp 4100 wages",
    );
    let rights = || folder.on_disk("getfacl -n list shared tax wages");
    let before = rights();
    folder.sync("--two-way");
    const MODES: &str = "stat -c %a list shared tax wages | xargs";
    assert_eq!(folder.on_desk(MODES), "640 700 600 600");

    folder.on_desk("for f in tax wages; do echo more >>$f; done");
    folder.sync("--two-way");
    folder.assert_same_content();
    assert_eq!(rights(), before, "the narrowed mode changes nothing where it came from");
    folder.on_disk("echo again | tee -a tax wages");
    folder.sync("--two-way");
    assert_eq!(folder.on_desk(MODES), "640 700 600 600");

    // An ACL that is only inherited narrows nothing, but a later change does.
    folder.on_desk("echo 1 >shared/arrived; echo 2 >later; chmod 660 shared/arrived later");
    folder.on_disk("setfacl -m d:u:4002:rwx shared");
    folder.sync("--two-way");
    folder.on_disk("echo more >>shared/arrived; chgrp 4100 later");
    folder.sync("--two-way");
    assert_eq!(folder.on_desk("stat -c %a shared/arrived later | xargs"), "660 600");

    // The second add takes the files from the scan cache.
    folder.on_disk("cp -a . ../added; rm -r ../added/.p2p-sync; touch -d 2020-01-01 ../added/*");
    for _ in 0..2 {
        folder.lap.run_words(&["add", "--name", "added", utf8(&folder.disk.path().join("added"))]).ok();
        folder.desk.node.wait_for_file("added/list", Some("list\n"));
        folder.desk.run("get added -o got").ok();
        assert_eq!(folder.desk.shell(&format!("cd got; {MODES}; rm -r ../got")), "640 700 600 600");
    }

    folder.lap.run_words(&["add", "--preserve", "--name", "kept", utf8(&folder.disk.path().join("added"))]).ok();
    folder.desk.node.wait_for_file("kept/list", Some("list\n"));
    for line in ["export kept -o kept.car", "import kept.car --name imported", "get imported -o got"] {
        folder.desk.run(line).ok();
    }
    assert_eq!(folder.desk.shell(&format!("cd got; {MODES}")), "640 700 600 600");
    Ok(())
}

pub fn pattern_case() -> Result<(), String> {
    for (place, expected) in [(FolderPlace::Exfat, "list"), (FolderPlace::Ext4, "Private list")] {
        let work = ScratchDir::new("case");
        let folder = FolderOnDisk::begin(place.mount(&work)?, false, "true");
        folder.on_disk("mkdir Private; echo secret >Private/diary; echo 1 >list; echo private >.p2pignore");
        folder.sync("--two-way");
        assert_eq!(folder.on_desk("LC_ALL=C ls | xargs"), expected, "{place:?}");
    }
    Ok(())
}

pub fn sparse_file() -> Result<(), String> {
    let folder = FolderOnDisk::begin(SmallDisk::new(24)?, false, "truncate -s 48M image; echo boot >>image");
    folder.on_disk("true");
    folder.sync("--two-way");
    folder.assert_same_content();
    Ok(())
}

pub fn nested_mount() -> Result<(), String> {
    for direction in ["--two-way", "--yes"] {
        let folder = FolderOnDisk::begin(SmallDisk::new(8)?, false, "echo 0 >k");
        folder.on_disk("mkdir photos plain; mount -t tmpfs none photos; echo 1 >photos/a");
        let sync = |option: &str, path: &str| {
            folder.lap.run_words(&["sync", "--yes", option, utf8(&folder.disk.path().join(path))])
        };
        assert!(sync("--two-way", "docs").expect_code(7).to_string().contains("sync it as a separate folder"));
        assert!(sync("--two-way", "docs/plain").expect_code(6).to_string().contains("are nested"));
        folder.lap.run_words(&["sync", direction, utf8(&folder.disk.path().join("docs/photos"))]).ok();
        folder.desk.node.wait_for_file("photos/a", Some("1\n"));
        folder.sync("--two-way");
        folder.sync("--verify");
        folder.on_disk("umount -l photos");
        folder.sync("--two-way");
        assert_eq!(folder.on_desk("ls | xargs"), "k plain");
    }
    Ok(())
}

//! The command-line grammar. Help texts are written for first-time users.

use clap::{Parser, Subcommand};

use super::{
    add::AddArgs,
    backup::BackupArgs,
    cat::CatArgs,
    completions::{CompletionsArgs, ManArgs},
    conflicts::ConflictsArgs,
    connect::ConnectArgs,
    copies::CopiesArgs,
    daemon::DaemonArgs,
    dht::DhtArgs,
    diff::DiffArgs,
    drain::DrainArgs,
    edit::{MkdirArgs, MvArgs, ReleaseArgs},
    erase::EraseArgs,
    export::{ExportArgs, ImportArgs},
    find::FindArgs,
    friend::FriendArgs,
    gc::GcArgs,
    get::GetArgs,
    global::GlobalOptions,
    help::exit_codes,
    history::HistoryArgs,
    ls::LsArgs,
    mount::MountArgs,
    network::NetworkArgs,
    open::OpenArgs,
    peers::PeersArgs,
    pin::{PinArgs, UnpinArgs},
    rm::{RestoreArgs, RmArgs},
    service::ServiceArgs,
    share::ShareArgs,
    space::{DuArgs, ForgetArgs},
    stat::StatArgs,
    status::StatusArgs,
    sync::SyncArgs,
    verify::VerifyArgs,
    watch::WatchArgs,
    web::WebArgs,
    what_if::WhatIfArgs,
};

/// Footer of the top-level help.
const EXAMPLES: &str = "\
A REF is a NAME, or the CID (content id) that add prints; either can be followed by /path/inside. \
NAME@3, NAME@yesterday or NAME@2026-05-03 selects an earlier version. A path in a synced folder is a REF too. \
If two machines use the same name, write PEER/NAME, where PEER is a \
machine's name or id.
A SIZE is a number of bytes, optionally with a unit such as KiB, MiB, GiB or TiB (10GiB).
Results go to standard output; progress, hints and logs go to standard error.

Examples:
  p2p-node daemon                     start; run this on each machine
  p2p-node add --name photos photos/  keep a folder on three machines
  p2p-node sync --two-way documents/  keep a folder in sync across machines
  p2p-node ls                         list the stored files and folders
  p2p-node get photos                 download the folder on any machine
  p2p-node status                     check that everything is safe
  p2p-node network code               print the code for: p2p-node daemon --join CODE

The first start creates a private network. Other machines need its join code to access it.";

/// A peer-to-peer store that keeps your files on several machines
///
/// Add a file or folder on one machine, and copies are spread across the network. Any machine can then retrieve it,
/// even if the machine that added it is gone.
#[derive(Parser, Debug)]
#[command(
    name = "p2p-node",
    bin_name = "p2p-node",
    version,
    after_help = format!("{EXAMPLES}\n\n{}", exit_codes()),
    subcommand_required = true,
    arg_required_else_help = true,
    subcommand_value_name = "COMMAND",
    disable_help_subcommand = true
)]
pub struct Cli {
    /// Options that every command accepts.
    #[command(flatten)]
    pub global: GlobalOptions,
    /// The command to run.
    #[command(subcommand)]
    pub command: CliCommand,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub enum CliCommand {
    /// Open your files in the browser; on a new machine, set it up there
    #[command(after_help = exit_codes(), after_long_help = OPEN)]
    Open(OpenArgs),
    /// Run this machine's node until Ctrl-C or SIGTERM
    #[command(after_help = exit_codes(), after_long_help = DAEMON)]
    Daemon(Box<DaemonArgs>),
    /// Add files and folders, and copy them to other machines
    #[command(after_help = exit_codes(), after_long_help = ADD, aliases = ["put", "upload"])]
    Add(AddArgs),
    /// Keep a folder in sync across machines, or back it up
    #[command(after_help = exit_codes(), after_long_help = SYNC)]
    Sync(SyncArgs),
    /// List the files that were changed on several machines at once
    #[command(after_help = exit_codes(), after_long_help = CONFLICTS)]
    Conflicts(ConflictsArgs),
    /// Download and verify a file or folder
    #[command(after_help = exit_codes(), after_long_help = GET, aliases = ["download", "fetch"])]
    Get(GetArgs),
    /// Write a file's bytes to standard output
    #[command(after_help = exit_codes(), after_long_help = CAT)]
    Cat(CatArgs),
    /// Export a file or folder as a CAR archive for IPFS tools
    #[command(after_help = exit_codes(), after_long_help = EXPORT)]
    Export(ExportArgs),
    /// Verify a CAR archive and add its content
    #[command(after_help = exit_codes(), after_long_help = IMPORT)]
    Import(ImportArgs),
    /// List the stored files and folders, or the files in a folder
    #[command(after_help = exit_codes(), after_long_help = LS, aliases = ["list", "dir"])]
    Ls(LsArgs),
    /// Find files and folders by words in their path
    #[command(after_help = exit_codes(), after_long_help = FIND, alias = "search")]
    Find(FindArgs),
    /// Show the size of a file or folder and where its copies are
    #[command(after_help = exit_codes(), after_long_help = STAT)]
    Stat(StatArgs),
    /// Create a folder
    #[command(after_help = exit_codes(), after_long_help = MKDIR)]
    Mkdir(MkdirArgs),
    /// Move or rename stored files and folders
    #[command(after_help = exit_codes(), after_long_help = MV, aliases = ["move", "rename"])]
    Mv(MvArgs),
    /// Show or set how many machines store a folder or file
    #[command(after_help = exit_codes(), after_long_help = COPIES)]
    Copies(CopiesArgs),
    /// Let any machine change a folder that only one machine could write to
    #[command(after_help = exit_codes(), after_long_help = RELEASE)]
    Release(ReleaseArgs),
    /// Remove files and folders on all machines
    #[command(after_help = exit_codes(), after_long_help = RM, aliases = ["remove", "delete"])]
    Rm(RmArgs),
    /// Undo a removal, or restore an earlier version of a folder or file
    #[command(after_help = exit_codes(), after_long_help = RESTORE)]
    Restore(RestoreArgs),
    /// List the stored versions of a folder or file
    #[command(after_help = exit_codes(), after_long_help = HISTORY)]
    History(HistoryArgs),
    /// List the files that differ between two versions
    #[command(after_help = exit_codes(), after_long_help = DIFF)]
    Diff(DiffArgs),
    /// Show the space used by current versions, old versions and the trash
    #[command(after_help = exit_codes(), after_long_help = DU)]
    Du(DuArgs),
    /// Delete a folder's versions from before a date, to free space
    #[command(after_help = exit_codes(), after_long_help = FORGET)]
    Forget(ForgetArgs),
    /// Remove a file or subfolder from all history, on all machines and in backups
    #[command(after_help = exit_codes(), after_long_help = ERASE)]
    Erase(EraseArgs),
    /// Keep a full copy on this machine for offline use
    #[command(after_help = exit_codes(), after_long_help = PIN)]
    Pin(PinArgs),
    /// Stop keeping a full copy on this machine
    #[command(after_help = exit_codes(), after_long_help = UNPIN)]
    Unpin(UnpinArgs),
    /// Free the space of removed files that can no longer be restored
    #[command(after_help = exit_codes(), after_long_help = GC)]
    Gc(GcArgs),
    /// Save this machine's folders and move its copies to the others before retiring it
    #[command(after_help = exit_codes(), after_long_help = DRAIN)]
    Drain(DrainArgs),
    /// Print additions, updates and removals as they happen
    #[command(after_help = exit_codes(), after_long_help = WATCH)]
    Watch(WatchArgs),
    /// List the connected machines, with round-trip time and route
    #[command(after_help = exit_codes())]
    Peers(PeersArgs),
    /// Show the DHT's routing table, or look up the machines closest to a chunk
    #[command(after_help = exit_codes(), after_long_help = DHT)]
    Dht(DhtArgs),
    /// Connect to a machine by address and print its id
    #[command(after_help = exit_codes(), after_long_help = CONNECT)]
    Connect(ConnectArgs),
    /// Create, join, show or manage a private network
    #[command(after_help = exit_codes(), after_long_help = NETWORK)]
    Network(NetworkArgs),
    /// Show whether everything is safe, and which machines are offline
    #[command(after_help = exit_codes())]
    Status(StatusArgs),
    /// Show what would be lost or copied if these machines failed now
    #[command(after_help = exit_codes(), after_long_help = WHAT_IF)]
    WhatIf(WhatIfArgs),
    /// Manage encrypted backups of everything, stored outside the network
    #[command(after_help = exit_codes(), after_long_help = BACKUP)]
    Backup(BackupArgs),
    /// Keep a friend's encrypted backup on this machine
    #[command(after_help = exit_codes(), after_long_help = FRIEND)]
    Friend(FriendArgs),
    /// Install or remove the login service
    #[command(after_help = exit_codes(), after_long_help = SERVICE)]
    Service(ServiceArgs),
    /// Stop the daemon; a service starts it again at the next login
    ///
    /// An ephemeral or drained machine saves its synced folders first, and keeps running if it cannot.
    #[command(after_help = exit_codes())]
    Stop,
    /// Check and repair the data on this machine, or check a REF across the network
    #[command(after_help = exit_codes(), after_long_help = VERIFY)]
    Verify(VerifyArgs),
    /// Print the login link for the dashboard, or the password for WebDAV and restic
    #[command(after_help = exit_codes(), after_long_help = WEB)]
    Web(WebArgs),
    /// Create a link that opens a file or folder in any browser
    #[command(after_help = exit_codes(), after_long_help = SHARE)]
    Share(ShareArgs),
    /// Mount the stored files on a directory, and fetch them on demand
    #[command(after_help = exit_codes(), after_long_help = MOUNT)]
    Mount(MountArgs),
    /// Print a completion script for a shell
    #[command(after_help = exit_codes(), after_long_help = COMPLETIONS)]
    Completions(CompletionsArgs),
    /// Write manual pages for the program and each command
    #[command(hide = true, after_help = exit_codes())]
    Man(ManArgs),
}

const VERIFY: &str = "\
Files are stored in pieces, called chunks. This command checks every chunk on this machine at full disk speed. \
Damaged and missing chunks are fetched from other machines, and the command waits for as long as the repair makes \
progress. After Ctrl-C, the repair continues in the background.
The daemon also runs this check slowly in the background, once per --scrub-period.

With a REF, walks that content, compares it with its index (the list of its chunks), queries the machines \
that should hold each chunk, and reads the local copies. A chunk then counts as missing if no reachable \
machine has it. The command waits for damaged local copies to be repaired, and changes nothing else.

Examples:
  p2p-node verify
  p2p-node verify photos
  p2p-node verify CID --json
  p2p-node verify --drill

Exit codes: 0 everything is intact; 1 the restore test failed, chunks are still damaged or missing, or the index is \
wrong (standard error says what to do); 2 usage; 3 no daemon; 4 the REF does not exist, or no reachable machine has \
its root.";

const WHAT_IF: &str = "\
Asks the other machines which copies they currently have, including old versions and the trash, and changes nothing. \
Machines that are offline count as lost too. Synced folders do not count as copies, and their unsaved changes are \
listed.

Examples:
  p2p-node what-if nas
  p2p-node what-if nas desk --json

Exit codes: 0 done, whatever the result; 1 failed; 2 usage (also: unknown machine); 3 no daemon.";

const BACKUP: &str = "\
A backup is an ordinary restic repository, which restic can restore without p2p-node. The machine where you add it \
updates it every hour and checks it every week. All machines show its status and raise an alert if it falls behind. \
For a REST server that needs a login, set RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD.

Examples:
  p2p-node backup add usb /media/usb/backup      prints a password: keep it off-site
  p2p-node backup add cloud rclone:b2:bucket
  p2p-node backup add next-door CODE --recovery-file recovery.txt
  p2p-node backup run usb
  p2p-node backup
  p2p-node backup restore /media/usb/backup --password-file password.txt

Exit codes: 0 done; 1 failed (also: the backup is damaged); 2 usage; 3 no daemon; 4 unknown backup, or its disk is \
not plugged in; 5 the backup is missing files or unsaved changes; 6 wrong password, or the target is full or denies \
access; 7 some folders were not fully restored.";

const FRIEND: &str = "\
Your friend passes the code to `p2p-node backup add`. You cannot read their backup, and they cannot see your files or \
your network. What they delete is kept for 30 days, so an intruder on their side cannot destroy it.

Examples:
  p2p-node friend add neighbours --size 500G     prints the code
  p2p-node friend add neighbours                 prints a new code, such as after a fire
  p2p-node friend
  p2p-node friend rewind neighbours 2026-05-03

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 unknown friend, or the disk is not plugged in; 6 refused.";

const OPEN: &str = "\
Starts the daemon in the background if it is not running, and opens the dashboard. Without a display it prints the \
link, which you must keep secret. On a new machine the page first asks whether to create a network or join one; no \
network is created until you choose. `p2p-node stop` stops the background process. Its log is daemon.log in the data \
directory.

Exit codes: 0 done; 1 failed (also: the daemon did not start); 2 usage (also: invalid setting); 3 the system service \
is stopped; 6 the node belongs to another user.";

const SERVICE: &str = "\
Installs a service for your user account, without root or administrator rights. It replaces a daemon that you started \
by hand, and saves that daemon's options in config.toml in the data directory. The service reads its settings only \
from that file. After upgrading or editing the file, install again to restart the service.

Examples:
  p2p-node service install
  p2p-node service install --role light
  p2p-node service uninstall

Exit codes: 0 done; 1 failed (also: there is no service manager); 2 usage (also: invalid setting); 6 this machine has \
the system service.";

const WEB: &str = "\
Keep the link secret: it gives the same access as this command line. The browser stays logged in.
The link works on this machine. If the daemon listens on the network (--http 0.0.0.0:4280) or is behind a \
proxy (--http-origin), links for other machines are printed on standard error; JSON has all links in \"urls\".
Otherwise, run ssh -L 4280:localhost:4280 THIS_MACHINE on the other machine and open the link there.
The same address serves WebDAV at /dav/ and restic at /restic/NAME, for any user name. Each has its own password, \
which gives no other access. In a Nextcloud app, enter the address itself and a password from --new-password.

Examples:
  p2p-node web --phone
  p2p-node web --phone --label Tablet --only Photos --read-only
  p2p-node web --new-password Phone --only Photos --warn-after 7d
  p2p-node web --new-password Laptop --only School --quota 20GiB
  p2p-node web --certificate
  p2p-node web --password
  p2p-node web --password restic
  p2p-node web --new-token
  p2p-node web --json

Exit codes: 0 printed; 1 the daemon is not serving the dashboard; 3 no daemon.";

const DAEMON: &str = "\
When it is ready, the daemon lists the connected machines if it runs in a terminal. Otherwise it prints one line on \
standard output:
  ready peer=PEER listen=MULTIADDR[,MULTIADDR...]

Each option can be set by an environment variable, such as P2P_NODE_GC_GRACE for --gc-grace. Separate several \
addresses with commas. Each option except --config is also a key in the settings file:

  listen = [\"/ip4/0.0.0.0/tcp/4242\"]
  bootstrap = [\"/dns/nas.example.org/tcp/4242\"]
  no-mdns = false
  replicas = 3
  capacity = \"200GiB\"
  gc-grace = \"2d\"
  join = \"p2p1...\"
  label = \"nas\"

An unavailable --http, --gateway, --metrics or --share-listen address is an error on the command line. In the environment, the \
settings file or a system service it is a warning: the node starts and listens there as soon as it can.
Options override environment variables, which override the file. A join code or network is needed only once: \
the data directory remembers it.

Examples:
  p2p-node daemon
  p2p-node daemon --capacity 200GiB --join p2p1...
  p2p-node daemon --listen /ip4/127.0.0.1/tcp/0 --bootstrap /ip4/127.0.0.1/tcp/4242

Exit codes: 0 stopped by a signal or by `stop`; 1 could not start (another daemon is running, or a port is in \
use); 2 invalid setting; 6 the data directory has content of another network, or belongs to another user.";

const NETWORK: &str = "\
A machine belongs to one network. The first start of `p2p-node daemon` creates a private network, which \
other machines can access only with its join code:

  p2p-node network code                      on a machine in the network
  p2p-node daemon --join CODE                on the new machine, once

If the node is installed as a system service, join like this, before its first start or while it runs:

  sudo p2p-node network join CODE

Treat the code like a password: anyone who has it can join. A machine that holds content can change networks only by \
migrating that content, which lets the machines of the new network read it:

  p2p-node network join CODE --keep-content

If a machine is permanently gone, `forget` stops waiting for it. If it is stolen, `rotate` gives all other machines a \
new key. Both need the recovery code, which `create` prints and the first start saves as recovery.txt in the data \
directory:

  p2p-node network forget nas                a label or id from `p2p-node network show`
  sudo cat recovery.txt | p2p-node network rotate --without nas

Offline machines receive the key when they return. Earlier join codes stop working.

Exit codes: 0 done; 1 failed (also: your own daemon is running and must be stopped first); 2 usage (also: the \
code is damaged); 3 no daemon; 6 the machine has content of another network, you may not change its service, or the \
network is open and has no code.";

const ADD: &str = "\
Prints one CID per PATH, in order, and returns once the copies are on disk. If the network has fewer machines than \
the requested number of copies, the content is stored with a warning, and the missing copies are created \
automatically when more machines join.
Folders are added recursively, including dotfiles, symbolic links (as links) and empty folders. Sockets, named pipes, \
devices and the data directory are skipped.
A PATH that fails does not stop the others; the exit code is that of the first failure.

Examples:
  p2p-node add report.pdf
  p2p-node add --name laptop --keep 30 --replicas 4 ~/documents
  p2p-node add a.pdf b.pdf --into documents/2026
  tar c src | p2p-node add - --name src.tar
  p2p-node add --encrypt taxes               (prints the CID#KEY needed to read it)
  p2p-node add --only-hash report.pdf        (needs no daemon)

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 the --into folder is unknown; 5 stored and CID printed, but \
some copies were not confirmed; 6 out of space, the folder may not be changed, or this machine's share of the \
catalogue is full; 7 stored, but some files could not be read (--keep-going).";

const SYNC: &str = "\
Saves the folder now and prints its state. From then on the daemon saves each change within seconds, also after a \
restart. With --two-way it also writes the changes of other machines into the folder; otherwise it never changes the \
folder. Every version is kept for a day, then one per day for the last 31 days that had changes, then one per month. \
Files that cannot be read, or are excluded later, keep their last stored content. If many files are deleted at once, \
they stay in the store until you run --confirm. The options are remembered.

Examples:
  p2p-node sync --two-way ~/Documents        on each machine that should have it
  p2p-node sync ~/Mail                       a backup
  p2p-node sync                              the state of each folder
  p2p-node get Documents@2026-05-03 old      as it was on that day
  p2p-node sync --verify ~/Documents         read every file, and compare it with the store
  p2p-node sync --stop ~/Documents           also accepts the stored name

Exit codes: 0 saved, or --pause; 1 failed; 2 usage; 3 no daemon; 4 DIR is not synced; 5 other machines have not \
confirmed the last changes (--stop still stops); 6 out of space, a change needs approval, the stored folder was \
removed or has another writer, a first sync needs --yes, or the daemon runs as another user; 7 some files could not \
be read or written, or differ from the store.";

const MOUNT: &str = "\
Any program can read and write the mounted files. A file is saved on this machine when it is closed, and on the other \
machines seconds later. The hidden folder .versions at the top of each stored folder contains its history.
This command needs Linux with the fuse3 package, and runs until Ctrl-C or `fusermount3 -u DIR`.

Examples:
  p2p-node mount ~/Store --cache 20GiB
  p2p-node mount ~/Films Films
  p2p-node mount /tmp/then Documents@yesterday

Exit codes: 0 unmounted; 1 failed; 2 usage; 3 no daemon; 4 no such folder; 6 DIR is not empty, or is already mounted.";

const SHARE: &str = "\
Anyone with the link can read that file or folder without a login, and nothing else. The link also shows later \
changes, unless REF specifies a version. Append ?download=1 to download the file itself, or a folder as ZIP.
Every machine in the network serves the link. To share outside your local network, set --share-listen and \
--share-origin on one daemon.

Examples:
  p2p-node share Photos/2026 --for 30d
  p2p-node share
  p2p-node share --stop 6437b3ac3846

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 no such file or link; 6 no listener, or too many links.";

const CONFLICTS: &str = "\
If two machines change the same file of a two-way folder, one version keeps the file name, and the other becomes a \
conflict copy beside it. --keep and --keep-both resolve the conflict on all machines, in one version. A database is \
kept with its log, and a git repository as a whole. PATH is the file or a copy; if one machine has several \
conflicting versions, PATH must be the copy to keep.

Examples:
  p2p-node conflicts
  p2p-node conflicts Documents --json
  p2p-node conflicts Documents/notes.txt --keep desk
  p2p-node conflicts ~/Documents/notes.txt --keep-both

Exit codes: 0 done, with or without conflicts; 1 failed; 2 usage; 3 no daemon; 4 no such folder, conflict or version; \
5 resolved, but some copies were not confirmed.";

const COPIES: &str = "\
Sets the number of copies for all existing and future versions of a stored folder or file. It works on any machine \
and downloads nothing: the storage machines create the missing copies among themselves. Other machines apply a lower \
number after their trash period, or when you repeat the command on them. New folders use the daemon's --replicas.

Examples:
  p2p-node copies Photos
  p2p-node copies Photos 3
  p2p-node copies --all 2

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 unknown name; 5 set, but too few machines confirmed it; 6 \
another machine of an open network added the name.";

const RELEASE: &str = "\
A stored folder that is synced, or written by restic or as a drive, can be changed only on the machine that writes \
it. Release it when that machine is lost, or before you write from another machine. The content does not change. If \
the original machine keeps writing, it takes the folder back.

Example:
  p2p-node release backups

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 unknown name; 5 released, but too few machines confirmed it; \
6 another machine of an open network added it.";

const GET: &str = "\
Prints the path that was written. All data is verified. To resume an interrupted download, repeat the \
command. Nothing is replaced without --force or --merge.

Examples:
  p2p-node get bafy...                       into the current directory, under its label or its CID
  p2p-node get bafy.../docs/a.txt -o a.txt
  p2p-node get laptop -o restored
  p2p-node get laptop@3 -o earlier           an earlier version, if it is kept
  p2p-node get laptop --fresh -o now         check the network for the newest version

Exit codes: 0 done; 1 failed (also: the target exists); 2 usage; 3 no daemon; 4 not found; 6 no valid key, \
out of space, or the folder is too deep or has too many entries; 7 written, but some files were renamed \
or skipped.";

const PIN: &str = "\
Prints the CID and returns once all of the content is on this machine. It can then be read here even if \
all other machines are off. The pinned copy is in addition to the regular copies, and is never deleted \
to free space.

Pinning a NAME follows its versions: each new version is fetched and replaces the previous one. \
If the name is removed, the pin remains until you run unpin or rm --now on this machine; in an open \
network, it ends. Any other REF (a CID, a path inside, NAME@VERSION) stays \
pinned until p2p-node unpin, even if it is removed everywhere else.

The pin survives Ctrl-C and daemon restarts: the download continues in the background, at \
--repair-rate. Repeat the command to wait for it.

Examples:
  p2p-node pin photos
  p2p-node pin laptop@3                      this version, even if the name changes
  p2p-node ls --pinned

Exit codes: 0 done; 1 failed (also: unpinned or removed meanwhile); 2 usage; 3 no daemon; 4 unknown \
name, or parts are unavailable; 6 out of space. If 4 or 6 interrupts a download, standard error says \
that the pin remains, and the rest is fetched when possible.";

const UNPIN: &str = "\
Prints the CID. Pass the name if the content was pinned by name, and otherwise its CID. The local copy is not deleted \
at once. Unless the files were removed, it stays until its space is needed; otherwise it is freed after --gc-grace.

Examples:
  p2p-node unpin photos
  p2p-node unpin bafy...

Exit codes: 0 done; 1 failed; 2 usage (also: several machines use the name); 3 no daemon; 4 it is not \
pinned here.";

const GC: &str = "\
Removed content is freed automatically once --gc-grace has passed and all recently seen machines know \
of the removal. This command frees it now and reports how much must still wait. On a light machine it also \
empties the cache. The daemon stays available.

In a private network nothing is freed while a stored version cannot be read, because this machine may have the only \
copy of its files. `p2p-node status` shows which version. Use --give-up only if the machines that hold the missing \
data are permanently gone.

Examples:
  p2p-node gc
  p2p-node gc --json
  p2p-node gc --give-up Scratch

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 that name is not blocking garbage collection.";

const DRAIN: &str = "\
Announces that this machine is leaving. The other machines fetch its copies at their own --repair-rate and stop \
relying on it. The command returns once they have confirmed all copies. The machine can then be switched off \
permanently without causing further transfers. Removed content is not handed over. The command can be interrupted and \
repeated: the machine keeps draining, even after a restart, until --cancel. While draining, it can still read and add \
content, but accepts no new copies.

Examples:
  p2p-node drain
  p2p-node drain --cancel                    stop draining

Exit codes: 0 done; 1 failed (also: there is no other machine); 2 usage; 3 no daemon; 7 some files are lost, and \
standard error lists them.";

const CAT: &str = "\
Examples:
  p2p-node cat bafy... | less
  p2p-node cat bafy... --offset 1GiB --length 64KiB > part

Exit codes: 0 done; 1 failed (also: it is a folder); 2 usage; 3 no daemon; 4 not found; 6 no valid key, or \
the disk of the data directory is full.
A failure is reported even if output has already begun.";

const EXPORT: &str = "\
A CAR archive holds all chunks of a file or folder with their CIDs. IPFS, Helia and many other tools support it.
Encrypted files are exported decrypted, and so have other CIDs in the archive.

Examples:
  p2p-node export photos -o photos.car
  p2p-node export bafy... | ipfs dag import

Exit codes: 0 done; 1 failed (also: the file exists); 2 usage; 3 no daemon; 4 not found; 6 it is encrypted and its key is \
missing or wrong, or the disk of the data directory is full.";

const IMPORT: &str = "\
Prints the CID of each root, unchanged from the archive, and returns once the copies are on disk, \
as add does. Nothing is stored if the archive is damaged or incomplete.

Examples:
  p2p-node import photos.car --name photos
  ipfs dag export bafy... | p2p-node import -

Exit codes: 0 done; 1 failed (also: damaged or incomplete archive); 2 usage; 3 no daemon; 5 stored and CID printed, \
but some copies were not confirmed; 6 out of space, or the catalogue is full.";

const LS: &str = "\
Shows the name, the size, the local time of the last change, and the machine that made it; inside a folder, name \
and size. A folder's name ends in a slash. Long names are shortened to fit 80 columns, or a wider terminal. \
Scripts should use --json.

Examples:
  p2p-node ls                   everything that is stored
  p2p-node ls -l                with full names, CIDs and versions
  p2p-node ls photos/2024       the files in a folder
  p2p-node ls --removed photos  what was deleted in it
  p2p-node ls --pinned          everything that is pinned on this machine

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 not found; 6 its key is missing or wrong, or \
it has too many entries to be listed, or \
the disk of the data directory is full.";

const STAT: &str = "\
Asks the other machines which copies they have now, and stores nothing.
Files are stored in pieces, called chunks. --chunks lists the machines that are responsible for each chunk and have \
it. A machine in parentheses has an extra copy, which it deletes when it needs the space.

Examples:
  p2p-node stat photos
  p2p-node stat photos --chunks
  p2p-node stat bafy... --json --no-placement
  p2p-node stat --local                      every chunk on this machine

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 not found; 6 its key is missing or wrong, or it is too deep, or \
has too many chunks to list each (--no-placement omits them).";

const FIND: &str = "\
Each word must be in the path, and at least one in the file or folder name. Prints a REF for each match, with a \
trailing slash for folders. Searches the current version of everything that is stored, including encrypted folders. \
The first search reads all folders, and later ones only those that have changed.

Examples:
  p2p-node find \"taxes 2025\"
  p2p-node find .pdf documents/2026
  p2p-node find --removed letter             among deleted files
  p2p-node find letter documents@3           in an earlier version

Exit codes: 0 done, with or without matches; 1 failed; 2 usage; 3 no daemon; 4 REF not found; 6 its key is missing or \
wrong; 7 some folders could not be read, and standard error lists them.";

const MKDIR: &str = "\
Creates one new version of each stored folder, prints its CID, and returns once the copies are on disk.

Examples:
  p2p-node mkdir documents                   a new, empty stored folder
  p2p-node mkdir -p documents/2026/tax

Exit codes: 0 done; 1 failed (also: it exists); 2 usage; 3 no daemon; 4 the parent folder does not exist; 5 created, \
but some copies were not confirmed; 6 another machine of an open network added the name, or its key cannot be used.";

const MV: &str = "\
Creates one new version of each stored folder, prints its CID, and returns once the copies are on disk. No file is \
read or sent again. A renamed NAME keeps its earlier versions. If a whole NAME moves into a folder, its earlier \
versions go to the trash.

Examples:
  p2p-node mv documents/draft.txt documents/letter.txt
  p2p-node mv documents/a.pdf documents/b.pdf archive/2025/
  p2p-node mv documents papers

Exit codes: 0 done; 1 failed (also: DEST exists); 2 usage; 3 no daemon; 4 not found; 5 moved, but some copies were \
not confirmed; 6 another machine of an open network added the name, its key cannot be used, or the source and \
destination are encrypted differently.";

const RM: &str = "\
Prints the CID of each removed entry and returns once the machines responsible for the entry have recorded the \
removal. The entry disappears on all machines; offline machines catch up when they return. It stays in the trash for \
--trash-period, and `restore` on any machine brings it back with all its versions. After that, data that no other \
entry or pin uses is freed. If several machines use the same NAME or CID independently, this machine's entry is \
removed. If any REF cannot be removed, nothing is removed. An open network has no trash, and each machine removes \
only what it added.
Removing NAME/path creates a new version of NAME and prints its CID. Earlier versions still contain the path.

Examples:
  p2p-node rm laptop
  p2p-node rm documents/old.txt
  p2p-node rm bafy... bafy...

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 unknown name, path or CID; 5 removed, but \
too few machines confirmed it; 6 another machine of an open network added it.";

const RESTORE: &str = "\
Prints the CID. The removed content, or the earlier version, becomes the newest version of its name. If several \
machines changed a folder independently, NAME@VERSION selects the version to keep.

Examples:
  p2p-node restore laptop            undoes p2p-node rm laptop
  p2p-node restore laptop@3          makes version 3 the newest
  p2p-node restore laptop@3/a.txt    only this file, from version 3
  p2p-node restore laptop/old        a deleted folder, from the last version that had it

Exit codes: 0 done; 1 failed; 2 usage (also: it was not removed); 3 no daemon; 4 unknown name, version or CID, or no \
reachable machine has it; 5 restored, but too few machines confirmed it; 6 another machine of an open network added \
it, or the path is in a synced folder (standard error shows the get command to use instead).";

const HISTORY: &str = "\
Lists the newest first: version, size, local time, machine, and what it changed. With a path, lists only the versions \
in which that path changed. Set the number of versions to keep with p2p-node add --keep.

Examples:
  p2p-node history laptop
  p2p-node history laptop/taxes/2025.ods
  p2p-node history ~/Documents/notes.txt     in a synced folder

Exit codes: 0 done; 1 failed; 2 usage (also: NAME@VERSION given, or several machines use the name); 3 no daemon; \
4 unknown name or path.";

const DIFF: &str = "\
Prints what was added, changed, deleted or moved. Changed permissions and times are reported, but changed owners are \
not. Only the folders that differ are read, and file contents are never read.

Examples:
  p2p-node diff laptop@yesterday             what has changed since then
  p2p-node diff laptop@3/taxes laptop@7/taxes

Exit codes: 0 done, with or without differences; 1 failed; 2 usage; 3 no daemon; 4 not found; 6 a key is missing.";

const DU: &str = "\
Prints the size of one copy of each stored folder or file. Data shared between versions is counted once. Data shared \
between folders is counted for each folder, but stored only once.

Examples:
  p2p-node du
  p2p-node du laptop --json

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 unknown name.";

const FORGET: &str = "\
Deletes the versions and snapshots that were created before DATE, and the files that were removed before it. The \
current version is always kept. On a terminal it asks first. Until --gc-grace has passed, `restore NAME@VERSION` on \
any machine recovers a version; after that, the space is freed. Versions that another machine wrote are deleted after \
that machine's --trash-period.

Examples:
  p2p-node forget laptop --before 2026-01-01
  p2p-node forget laptop --before now        all but the current version

Exit codes: 0 done; 1 failed; 2 usage; 3 no daemon; 4 unknown name; 5 done, but too few machines confirmed it; 6 \
another machine of an open network added it.";

const ERASE: &str = "\
Deletes the file, and removes it from every version, snapshot, trash and backup, also under its former names. All other \
files keep their history. On a terminal it asks first. Each other machine does its part after its --trash-period, or \
when you repeat the command there. Without REF, lists what the unfinished erasures wait for.

Examples:
  p2p-node erase Documents/passport.jpg
  p2p-node erase --confirm Documents         agree to what another machine has asked for
  p2p-node erase                             prints nothing once all erasures are finished

Exit codes: 0 this machine's part is done; 1 failed; 2 usage; 3 no daemon; 4 unknown path; 5 done, but too few machines \
confirmed it; 6 refused, for example because a one-way folder still has the file.";

const WATCH: &str = "\
Prints the local time, the event, the name, the size and the machine.
With --json, each update has a position. Pass the last position you saw to --since to catch up on \
later updates. Updates that were superseded meanwhile are omitted.

Examples:
  p2p-node watch
  p2p-node watch --json --since 1234

Exit codes: 1 failed; 2 usage (also: no such position); 3 no daemon. It runs until interrupted.";

const DHT: &str = "\
Every machine and every chunk has a key of 256 bits, and the distance between two keys is their XOR. Without a REF, \
prints this machine's key and its Kademlia routing table. Bucket N holds the machines whose distance has bit N as its \
highest, and may include offline ones.

With a REF, runs a Kademlia lookup for its root chunk, even in a network so small that other commands need none. \
Prints the machines that it asked, and the 20 closest with the first digits of their distances. The closest machines \
hold the chunk, except that light machines and those without free space are passed over, and each site gets a copy. \
Others may have an extra copy. A CID need not be stored anywhere.

Examples:
  p2p-node dht
  p2p-node dht photos
  p2p-node dht photos/2026/a.jpg --json

Exit codes: 0 done, even if no machine holds the chunk; 1 failed; 2 usage; 3 no daemon; 4 no such name or path; 6 the \
path is encrypted, and its key is missing or wrong.";

const CONNECT: &str = "\
Example:
  p2p-node connect /ip4/192.0.2.1/tcp/4242

Exit codes: 0 connected; 1 unreachable, or in another network; 2 invalid address; 3 no daemon.";

const COMPLETIONS: &str = "\
Examples:
  p2p-node completions bash > ~/.local/share/bash-completion/completions/p2p-node
  p2p-node completions zsh  > \"${fpath[1]}/_p2p-node\"
  p2p-node completions fish > ~/.config/fish/completions/p2p-node.fish";

#[cfg(test)]
mod tests;

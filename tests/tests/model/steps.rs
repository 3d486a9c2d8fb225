//! Defines the table of operations and events, and generates, prints and parses traces, which are sequences of steps.
//!
//! A step is written `MACHINE WORD [NAME[/PATH]] [xTIMES] [hurried | killed-MILLISECONDS]`, and `;` separates steps.

use std::{collections::BTreeMap, fmt};

use futures::future::LocalBoxFuture;
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use super::{
    World, accidents, advice, erasure, events, frontends, given_patterns, groups, ignored, invariants::Verdict,
    neglect, progress, side_effects, slow_transfers, truth, two_way, unseen_changes,
};
use crate::machines::{LABELS, Machine};

/// There are only a few names and paths, so that steps often affect the same data.
pub const FOLDERS: [&str; 2] = ["docs", "photos"];
pub const REPOSITORY: &str = "backup";
pub const SCRATCH: &str = "scratch";
pub const PATHS: [&str; 4] = ["a", "b", "c", "sub/d"];
const START: &str = "nas add docs/a; desk add photos/b";
const TWO_WAY_START: &str = "desk save shared/sub/d; pi join shared; laptop join shared";
const STEPS_PER_SEED: usize = 40;
/// The number of slow transfer steps in a trace. Each takes as long as ten other steps.
const SLOW_TRANSFERS_PER_SEED: u64 = 2;
/// The number of steps in an unhealed trace before its permanent faults, and during them. Such a trace spends more time
/// waiting than on its steps.
const STEPS_BEFORE_FAULTS: usize = 10;
const STEPS_DURING_FAULTS: usize = 5;

const STEPS_BEFORE_ERASURE: usize = 15;

/// Returns whether an entry of `ls` is a name, rather than the label of unnamed content.
pub fn is_name(listed: &str) -> bool {
    FOLDERS.iter().chain(&[REPOSITORY, SCRATCH, two_way::NAME]).any(|name| listed.starts_with(name))
}

/// What a row of the step table acts on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The row is an event, which affects a machine rather than a name.
    Machine,
    Folder,
    Repository,
    AnyName,
    TwoWay,
    /// The row creates and uses its own name.
    NewName,
}

/// A row of the step table: an operation or an event.
pub struct Row {
    word: &'static str,
    target: Target,
    /// The relative probability of drawing this row. Each seed omits a random half of the rows whose weight is below 5.
    weight: u32,
    pub run: for<'a> fn(&'a mut World, &'a Step) -> LocalBoxFuture<'a, Verdict>,
}

impl Row {
    pub fn is_operation(&self) -> bool {
        self.target != Target::Machine
    }
}

macro_rules! table {
    ($($word:literal $target:ident $weight:literal $run:path,)*) => {
        &[$(Row { word: $word, target: Target::$target, weight: $weight, run: |w, step| Box::pin($run(w, step)) }),*]
    };
}

static TABLE: &[Row] = table![
    "add"             Folder      4  frontends::add,
    "add-with-policy" Folder      2  frontends::add_with_policy,
    "add-replace"     Folder      2  frontends::add_replace,
    "add-into"        Folder      8  frontends::add_into,
    "mkdir"           Folder      2  frontends::mkdir,
    "mv"              Folder      3  frontends::mv,
    "rm"              Folder      4  frontends::rm,
    "rm-name"         AnyName     1  frontends::rm_name,
    "restore"         AnyName     3  frontends::restore,
    "restore-path"    Folder      3  frontends::restore_path,
    "forget"          Folder      2  frontends::forget,
    "release"         AnyName     3  frontends::release,
    "upload"          Folder      3  frontends::upload,
    "sync"            Folder      3  frontends::sync,
    "sync-delete"     Folder      1  frontends::sync_delete,
    "sync-confirm"    Folder      1  frontends::sync_confirm,
    "sync-stop"       Folder      3  frontends::sync_stop,
    "drive-put"       Folder      4  frontends::drive_put,
    "drive-move"      Folder      2  frontends::drive_move,
    "drive-delete"    Folder      2  frontends::drive_delete,
    "mount-write"     Folder      4  frontends::mount_write,
    "mount-move"      Folder      2  frontends::mount_move,
    "mount-delete"    Folder      2  frontends::mount_delete,
    "restic-backup"   Repository  4  frontends::restic_backup,
    "restic-forget"   Repository  1  frontends::restic_forget,
    "restic-look"     Repository  2  frontends::restic_look,
    "library-add"     Folder      2  frontends::library_add,
    "library-remove"  Folder      1  frontends::library_remove,
    "add-unnamed"     Folder      2  frontends::add_unnamed,
    "add-slowly"      Folder      1  frontends::add_slowly,
    "wrong-password"  Folder      1  frontends::wrong_password,
    "rename"          Folder      3  accidents::rename,
    "copies"          Folder      1  accidents::copies,
    "unforget"        Folder      3  accidents::forget_and_restore,
    "look"            Folder      2  accidents::look,
    "scratch"         Folder      1  accidents::scratch,
    "from-outside"    Folder      1  accidents::restore_from_outside,
    "lose-network"    Folder      1  accidents::lose_network_file,
    "rm-when-full"    Folder      2  accidents::remove_when_full,
    "what-if"         Folder      2  truth::forecast_matches_the_disks,
    "pin-survives"    Folder      0  accidents::only_a_pin_survives,

    "join"            TwoWay      2  two_way::join,
    "encrypt"         TwoWay      1  two_way::encrypt,
    "save"            TwoWay     10  two_way::save,
    "save-deep"       TwoWay      5  two_way::save_deep,
    "edit"            TwoWay      6  two_way::edit,
    "delete"          TwoWay      5  two_way::delete,
    "delete-folder"   TwoWay      3  two_way::delete_directory,
    "move"            TwoWay      3  two_way::move_file,
    "move-folder"     TwoWay      5  two_way::move_directory,
    "drive-edit"      TwoWay      4  two_way::drive_edit,
    "mount-edit"      TwoWay      4  two_way::mount_edit,
    "put"             TwoWay      2  two_way::add_into,
    "phone"           TwoWay      1  two_way::upload,
    "get-and-add"     TwoWay      2  two_way::get_and_add,
    "undelete"        TwoWay      2  two_way::remove_and_restore,
    "folder-backup"   TwoWay      4  two_way::back_up_or_restore,
    "ignore"          TwoWay      5  ignored::add_private_file,
    "unignore"        TwoWay      4  ignored::drop_patterns_of_others,
    "rm-patterns"     TwoWay      2  ignored::remove_pattern_file,
    "chmod"           TwoWay      2  two_way::change_mode,
    "only"            TwoWay      5  two_way::narrow,
    "all"             TwoWay      4  two_way::widen,
    "copy-folder"     TwoWay      2  two_way::copy_other_folder,
    "commit"          TwoWay      4  groups::commit,
    "push"            TwoWay      4  groups::push,
    "database"        TwoWay      4  groups::write_database,

    "kill"            Machine     2  events::kill,
    "restart"         Machine     3  events::restart,
    "offline"         Machine     5  events::offline,
    "split"           Machine     1  events::split,
    "online"          Machine     3  events::online,
    "fill-disk"       Machine     1  events::fill_disk,
    "no-capacity"     Machine     1  events::no_capacity,
    "light"           Machine     2  events::light,
    "archive"         Machine     0  events::archive,
    "image"           Machine     2  events::image,
    "put-back"        Machine     2  events::put_back,
    "wipe"            Machine     1  events::wipe,
    "lose-others"     Machine     0  events::lose_others,
    "fire"            Machine     0  accidents::fire,
    "burglary"        Machine     0  accidents::burglary,
    "forgotten"       Machine     0  accidents::forgotten,
    "drained"         Machine     0  accidents::drained,
    "sleep"           Machine     3  events::sleep,
    "holiday"         Machine     1  accidents::holiday,
    "long-absence"    Machine     0  accidents::long_absence,
    "watch"           Machine     2  accidents::watch,
    "wait-repair"     Machine     1  events::wait_repair,
    "wait-grace"      Machine     1  events::wait_grace,
    "wait-trash"      Machine     1  events::wait_trash,
    "wait-day"        Machine     1  events::wait_day,
    "heal"            Machine     5  events::heal,
];

/// The rows that only [`draw_unhealed`], [`draw_erasure`] and the fixed scenarios use. Adding a row to [`TABLE`]
/// instead would change every seed's trace.
static UNHEALED: &[Row] = table![
    "discard"         NewName     0  neglect::discard,
    "discard-file"    NewName     0  neglect::discard_file,
    "one-copy"        NewName     0  neglect::one_copy,
    "busy-folder"     NewName     0  neglect::busy_folder,
    "busy-two-way"    NewName     0  neglect::busy_two_way,
    "busy-drive"      NewName     0  neglect::busy_drive,
    "gone"            Machine     0  neglect::gone,
    "lose-index"      Machine     0  neglect::lose_index,
    "neglect"         Machine     0  progress::neglect,
    "expect-freeing"  Machine     0  progress::expect_freeing,
    "expect-freed"    Machine     0  progress::expect_freed,
    "follow-advice"   Machine     0  advice::follow,
    "drain-others"    Folder      0  accidents::others_drain_onto_a_bad_disk,
    "git-clean"       TwoWay      0  ignored::remove_record,
    "erase"           Folder      0  erasure::erase,
    "new-network"     Machine     0  accidents::new_network,
];

/// The slow transfer rows. Every two-way trace with an odd seed gets a few of them between its other steps.
static SLOW_TRANSFERS: &[Row] = table![
    "slow-line"       Machine     2  slow_transfers::slow_line,
    "film"            TwoWay      2  slow_transfers::film,
    "overtake"        TwoWay      3  slow_transfers::overtake,
    "never-quiet"     TwoWay      1  slow_transfers::never_quiet,
    "does-not-fit"    TwoWay      1  slow_transfers::does_not_fit,
];

/// The rows from which [`draw`] appends one step to each trace, after its other steps.
static UNSEEN_CHANGES: &[Row] = table![
    "successor"       NewName     1  unseen_changes::successor_takes_a_shared_path,
    "relocate"        NewName     1  given_patterns::folder_moves_on_its_disk,
    "interrupt-first" NewName     1  given_patterns::first_upload_is_interrupted,
    "fail-first"      NewName     1  given_patterns::first_sync_fails,
    "git-stash"       NewName     1  given_patterns::git_stashes_the_file,
    "copy-hidden"     NewName     1  given_patterns::programs_copy_the_file,
    "set-back"        NewName     1  given_patterns::pattern_file_is_set_back,
    "private-parent"  NewName     1  side_effects::restore_makes_a_parent,
    "failed-put"      NewName     1  side_effects::rclone_cleans_up,
    "move-log"        NewName     1  side_effects::rclone_parts_a_database,
    "open-journal"    NewName     1  unseen_changes::database_changes_before_a_commit,
    "open-database"   NewName     1  unseen_changes::open_database_changes_elsewhere,
    "refused-device"  NewName     1  unseen_changes::claim_refuses_a_device,
    "sync-alone"      NewName     1  unseen_changes::sync_reaches_no_machine,
    "file-away"       NewName     1  unseen_changes::backed_up_folder_is_filed_away,
    "lose-snapshot"   NewName     1  unseen_changes::backup_loses_a_snapshot,
    "old-login"       NewName     1  unseen_changes::restore_brings_a_login_back,
    "sync-on-upload"  NewName     1  unseen_changes::first_sync_meets_an_upload,
    "slow-upload"     NewName     0  unseen_changes::status_meets_an_upload,
    "newcomer"        NewName     0  unseen_changes::newcomer_lists,
    "broken-join"     NewName     0  unseen_changes::newcomer_is_cut_off,
    "rename-waiting"  NewName     0  side_effects::parent_of_a_waiting_file_is_renamed,
    "git-crash"       NewName     0  side_effects::crash_empties_a_commit,
    "backup-ahead"    NewName     0  unseen_changes::backup_is_ahead_of_the_network,
    "late-forget"     NewName     0  unseen_changes::archive_outlasts_a_late_forget,
    "missed-save"     NewName     0  unseen_changes::lock_out_misses_a_save,
];

/// What happens after a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// The machines get time to sync, and the invariants are checked.
    Settled,
    /// The next step follows immediately. Nothing is read, because a read may publish the journal.
    Hurried,
    /// The machine is killed this many milliseconds into the operation, or at its end.
    Killed(u64),
}

/// A row with its arguments. Every step can run in every state, so any subsequence of a trace is a valid trace.
#[derive(Clone, Copy)]
pub struct Step {
    pub machine: Machine,
    pub row: &'static Row,
    pub name: &'static str,
    pub path: &'static str,
    pub times: u32,
    pub pace: Pace,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", LABELS[self.machine], self.row.word)?;
        match self.row.target {
            Target::Machine | Target::Repository | Target::NewName => {}
            Target::AnyName => write!(f, " {}", self.name)?,
            Target::Folder | Target::TwoWay => write!(f, " {}/{}", self.name, self.path)?,
        }
        if self.times > 1 {
            write!(f, " x{}", self.times)?;
        }
        match self.pace {
            Pace::Settled => Ok(()),
            Pace::Hurried => write!(f, " hurried"),
            Pace::Killed(milliseconds) => write!(f, " killed-{milliseconds}"),
        }
    }
}

pub fn to_text(trace: &[Step]) -> String {
    trace.iter().map(Step::to_string).collect::<Vec<_>>().join("; ")
}

pub fn parse(text: &str) -> Vec<Step> {
    let steps = text.split(';').filter(|step| !step.trim().is_empty());
    steps.map(|step| parse_step(step).unwrap_or_else(|| panic!("not a step: {step}"))).collect()
}

fn parse_step(text: &str) -> Option<Step> {
    let mut words = text.split_whitespace();
    let (label, word) = (words.next()?, words.next()?);
    let machine = LABELS.iter().position(|known| *known == label)?;
    let row = TABLE.iter().chain(UNHEALED).chain(SLOW_TRANSFERS).chain(UNSEEN_CHANGES).find(|row| row.word == word)?;
    let mut step = Step { machine, row, name: REPOSITORY, path: PATHS[0], times: 1, pace: Pace::Settled };
    for word in words {
        if word == "hurried" {
            step.pace = Pace::Hurried;
        } else if let Some(milliseconds) = word.strip_prefix("killed-") {
            step.pace = Pace::Killed(milliseconds.parse().ok()?);
        } else if let Some(times) = word.strip_prefix('x') {
            step.times = times.parse().ok()?;
        } else {
            let (name, path) = word.split_once('/').unwrap_or((word, PATHS[0]));
            step.name = FOLDERS.into_iter().chain([REPOSITORY, two_way::NAME]).find(|known| *known == name)?;
            step.path = PATHS.into_iter().find(|known| *known == path)?;
        }
    }
    Some(step)
}

fn has_archive(seed: u64) -> bool {
    seed % 3 == 2
}

/// Generates the trace for a seed. Every third trace ends in a disaster, as does every second trace that has an
/// archive.
pub fn draw(seed: u64) -> Vec<Step> {
    let mut trace = draw_from(seed, START, |row| row.target != Target::TwoWay);
    let mut rng = StdRng::seed_from_u64(!seed);
    let unseen_change = UNSEEN_CHANGES.choose_weighted(&mut rng, |row| row.weight).expect("rows with weights");
    trace.extend(parse(&format!("{} {}", LABELS[rng.random_range(0..LABELS.len())], unseen_change.word)));
    if seed.is_multiple_of(3) {
        let survivor = LABELS[(seed / 9 % 4) as usize];
        let disaster = match seed / 3 % 3 {
            0 => "burglary",
            1 => "lose-others; nas watch",
            _ => "pin-survives photos; nas watch",
        };
        trace.extend(parse(&format!("nas heal; {survivor} {disaster}; {survivor} watch")));
    } else if has_archive(seed) && seed.is_multiple_of(2) {
        trace.extend(parse("nas heal; pi fire"));
    }
    trace
}

/// Generates a trace of operations on the two-way folder, with the same events as other traces.
pub fn draw_two_way(seed: u64) -> Vec<Step> {
    let is_drawn = |row: &Row| match row.word {
        "wait-day" => two_way::has_long_waits(seed),
        // Only some seeds use these rows, because they cause full rescans and allow deleted content to return, either
        // of which could hide a bug.
        "ignore" | "unignore" | "rm-patterns" | "chmod" => !seed.is_multiple_of(4),
        "only" | "all" => seed % 4 == 3,
        _ => true,
    };
    let mut trace =
        draw_from(seed, TWO_WAY_START, |row| matches!(row.target, Target::TwoWay | Target::Machine) && is_drawn(row));
    let mut rng = StdRng::seed_from_u64(!seed);
    for _ in 0..SLOW_TRANSFERS_PER_SEED * (seed % 2) {
        let step = Step {
            machine: rng.random_range(0..LABELS.len()),
            row: SLOW_TRANSFERS.choose_weighted(&mut rng, |row| row.weight).expect("rows with weights"),
            name: two_way::NAME,
            path: PATHS[rng.random_range(0..PATHS.len())],
            times: 1,
            pace: if rng.random_bool(0.5) { Pace::Hurried } else { Pace::Settled },
        };
        trace.insert(trace.len() - rng.random_range(0..STEPS_PER_SEED), step);
    }
    trace
}

/// Generates a trace in which one to three machines fail permanently while the remaining machine is used. A quarter of
/// these traces use the two-way folder.
pub fn draw_unhealed(seed: u64) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(!seed);
    let is_two_way = rng.random_bool(0.25);
    let is_drawn = |row: &Row| match row.word {
        "wait-day" | "wait-trash" => false,
        // These rows exclude files, so the checks could no longer require that every file in a folder is stored.
        "ignore" | "unignore" | "rm-patterns" | "only" => false,
        _ => row.target == Target::Machine || is_two_way == (row.target == Target::TwoWay),
    };
    let mut trace = draw_from(seed, if is_two_way { TWO_WAY_START } else { START }, is_drawn);
    trace.truncate(trace.len() - STEPS_PER_SEED + STEPS_BEFORE_FAULTS);

    let mut labels = LABELS;
    labels.shuffle(&mut rng);
    // The NAS has no two-way folder.
    if is_two_way && labels[0] == LABELS[0] {
        labels.swap(0, 1);
    }
    let user = labels[0];
    let failing = &labels[1..=[1, 1, 2, 2, 3][rng.random_range(0..5)]];
    let gone = rng.random_range(0..=failing.len().min(2));
    let mut add = |machines: &[&str], words: &[&str], arguments: &[&str]| {
        let parts = [machines, words, arguments].map(|choices| choices.choose(&mut rng).copied().unwrap_or_default());
        trace.extend(parse(&parts.join(" ")));
    };
    add(&[user], &["busy-folder", "busy-two-way", "busy-drive"], &[]);
    add(&labels, &["discard", "discard-file", "one-copy"], &[]);
    for (index, machine) in failing.iter().enumerate() {
        add(&[machine], if index < gone { &["gone"] } else { &["kill", "kill", "offline", "fill-disk"] }, &[]);
    }
    add(&[user], &["discard", "discard-file"], &[]);
    for _ in 0..STEPS_DURING_FAULTS {
        if is_two_way {
            let words = ["save", "edit", "delete", "move", "put", "drive-edit"];
            add(&[user], &words, &["shared/a", "shared/b", "shared/sub/d"]);
        } else {
            let words = ["add", "add-into", "rm", "sync", "upload", "drive-put", "mount-write"];
            add(&[user], &words, &["docs/a", "docs/sub/d", "photos/b"]);
        }
    }
    add(&[user], &["restart", "lose-index", "online"], &[]);
    add(&[user], &["neglect"], &[]);
    add(&[user], &["follow-advice"], &[]);
    // Only one machine may sync each name, because two would stall. A fixed scenario covers that case.
    let mut syncing = BTreeMap::new();
    trace.retain(|step| step.row.word != "sync" || *syncing.entry(step.name).or_insert(step.machine) == step.machine);
    trace
}

/// Generates a trace that ends by erasing a path. Half of these traces use the two-way folder.
pub fn draw_erasure(seed: u64) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(!seed);
    let is_two_way = rng.random_bool(0.5);
    let is_drawn = |row: &Row| match row.word {
        "wait-day" | "wait-trash" | "holiday" => false,
        _ => row.target == Target::Machine || is_two_way == (row.target == Target::TwoWay),
    };
    let mut trace = draw_from(seed, if is_two_way { TWO_WAY_START } else { START }, is_drawn);
    trace.truncate(trace.len() - STEPS_PER_SEED + STEPS_BEFORE_ERASURE);
    let name = if is_two_way { two_way::NAME } else { FOLDERS[0] };
    let [machine, path] = [&LABELS, &PATHS].map(|choices| choices[rng.random_range(0..choices.len())]);
    let pace = if rng.random_bool(0.3) { format!("killed-{}", rng.random_range(0..60)) } else { "hurried".to_owned() };
    trace.extend(parse(&format!("{machine} erase {name}/{path} {pace}")));
    trace
}

fn draw_from(seed: u64, start: &str, is_drawn: impl Fn(&Row) -> bool) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(seed);
    let capacity = if seed.is_multiple_of(2) { "laptop no-capacity;" } else { "" };
    let archive = if has_archive(seed) { "pi archive;" } else { "" };
    let mut trace = parse(&format!("{capacity} {archive} {start}"));
    trace.extend(LABELS.iter().flat_map(|label| parse(&format!("{label} image hurried"))));
    // Each trace uses only some rows. With all rows, a claim or a second folder with the same name would soon cause
    // most operations to be refused.
    let rows: Vec<_> = TABLE.iter().filter(|row| is_drawn(row) && (row.weight > 4 || rng.random_bool(0.5))).collect();
    let mut machine = 0;
    for _ in 0..STEPS_PER_SEED {
        // Half of the steps stay on the same machine, because bugs are most likely where an operation follows an event
        // on that machine.
        if rng.random_bool(0.5) {
            machine = rng.random_range(0..LABELS.len());
        }
        let row = *rows.choose_weighted(&mut rng, |row| row.weight).expect("rows with weights");
        let name = match row.target {
            Target::Machine | Target::Repository | Target::NewName => REPOSITORY,
            Target::TwoWay => two_way::NAME,
            Target::AnyName if rng.random_bool(0.2) => REPOSITORY,
            Target::AnyName | Target::Folder => FOLDERS[usize::from(rng.random_bool(0.3))],
        };
        let pace = match rng.random_range(0..10) {
            0 if row.is_operation() => Pace::Killed(rng.random_range(0..40)),
            0..3 => Pace::Hurried,
            _ => Pace::Settled,
        };
        // Eighteen versions exceed both the ten that an add keeps and the sixteen references that fit in a row of the
        // reference table.
        let times = if row.target == Target::Folder && rng.random_bool(0.02) { 18 } else { 1 };
        let has_path = matches!(row.target, Target::Folder | Target::TwoWay);
        let path = if has_path { PATHS[rng.random_range(0..PATHS.len())] } else { PATHS[0] };
        trace.push(Step { machine, row, name, path, times, pace });
    }
    trace
}

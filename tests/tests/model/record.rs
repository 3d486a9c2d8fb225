//! The model: a record of the changes that the machines have acknowledged, and of the state that must follow from them.
//!
//! Changes to different paths commute, so a name's tree is the result of applying its changes in the order of the
//! trace. That holds until a machine changes something whose latest change it may not have received. The name is then
//! *disputed*: the model no longer predicts its exact tree, and only requires that the acknowledged files survive (they
//! are *owed*). A dispute ends when the machines have synced and show a single head.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    client::Tree,
    machines::{DiskImage, LABELS, Machine, TRASH_PERIOD},
};

pub const DAY: Duration = Duration::from_secs(86_400);

/// The kinds of write that the invariants distinguish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// A command or the dashboard changes a path.
    Edit,
    Drive,
    Restic,
    /// `add --name` of a folder that was retrieved from the name, or of the name's first version.
    Add,
    Sync,
    /// `restore`, `--replace` and `--confirm`. Like `Remove` and `Release`, these override any writer's claim.
    Replace,
    Remove,
    Release,
}

impl Way {
    fn claims(self) -> bool {
        matches!(self, Self::Drive | Self::Restic | Self::Sync)
    }

    fn passes_claims(self) -> bool {
        matches!(self, Self::Replace | Self::Remove | Self::Release)
    }

    fn publishes_a_tree(self) -> bool {
        matches!(self, Self::Add | Self::Sync | Self::Replace | Self::Remove)
    }
}

/// What an operation is about to do to a name.
pub struct Intent {
    pub way: Way,
    /// The new content of each path, or `None` to remove it. An operation that replaces the whole tree lists all its
    /// files.
    pub writes: BTreeMap<String, Option<String>>,
    /// Whether the operation is valid for the recorded tree. For example, `rm` is valid only if its file exists.
    pub is_valid: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    Acknowledged,
    Refused,
    /// The operation failed or was interrupted, but may still take effect.
    Undecided,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Claim {
    #[default]
    Free,
    Held(Machine, Way),
    /// The invariants do not determine which writer, if any, holds the claim.
    Open,
}

struct Change {
    id: usize,
    /// The paths that the change touched, or `None` if it conflicts with every concurrent change.
    paths: Option<BTreeSet<String>>,
    is_edit: bool,
    claimant: Option<Machine>,
}

/// An acknowledged file that no later change has knowingly replaced.
pub struct OwedFile {
    change: usize,
    pub writer: Machine,
    pub path: String,
    pub content: String,
    /// Whether the file was already in a version when it was acknowledged. Otherwise a later write may replace it while
    /// it is still in the journal.
    is_published: bool,
}

/// A file that was replaced or deleted, and is no longer in the current version.
pub struct FormerFile {
    /// The file's path and the end of its trash period, as long as this is the last content of a deleted file.
    deleted: Option<(String, Instant)>,
    pub content: String,
    /// The end of the one-day period during which all versions are retained.
    in_versions_until: Instant,
    /// End of the trash period, if a command removed it.
    in_trash_until: Instant,
    /// Whether the name keeps all versions.
    pub is_kept_for_ever: bool,
}

impl FormerFile {
    pub fn is_retained(&self) -> bool {
        let is_in_trash = self.deleted.as_ref().is_some_and(|(_, until)| Instant::now() < *until);
        is_in_trash || self.is_kept_for_ever || Instant::now() < self.in_versions_until.max(self.in_trash_until)
    }
}

#[derive(Default)]
pub struct NameRecord {
    /// The current files, or `None` if there is no such name.
    pub files: Option<Tree>,
    /// The files when the name was last removed, and the end of their trash period.
    pub trashed: Option<(Tree, Instant)>,
    pub is_disputed: bool,
    /// Whether the dispute is between concurrent edits, in which case the machine whose edit cannot be applied must
    /// report a conflict.
    pub has_edits_apart: bool,
    /// The paths whose last change may or may not have taken effect.
    pub undecided: BTreeSet<String>,
    pub claim: Claim,
    /// Whether the name was added with non-default settings: encrypted, with four copies, and keeping all versions.
    pub has_policy: bool,
    /// The machines that sync a folder to this name.
    pub syncing: BTreeSet<Machine>,
    /// The machines that wrote to the name before it was removed, and so have versions of it in the trash.
    pub has_part_of_trash: BTreeSet<Machine>,
    writers: BTreeSet<Machine>,
    pub owed: Vec<OwedFile>,
    pub former: Vec<FormerFile>,
    changes: Vec<Change>,
    /// Every content that was ever acknowledged for this name.
    contents: BTreeSet<String>,
}

impl NameRecord {
    /// Returns whether `tree` is what the record expects.
    pub fn matches(&self, tree: &Tree) -> bool {
        let decided = |(path, _): &(&String, &String)| !self.undecided.contains(*path);
        tree.iter().filter(decided).eq(self.files.iter().flatten().filter(decided))
    }

    /// Marks the name as disputed, so that the model no longer predicts its exact tree.
    pub fn dispute(&mut self) {
        self.is_disputed = true;
        self.has_policy = false;
        self.trashed = None;
    }

    /// Records that the last change enabled encryption. A concurrent edit that was made without the key cannot be
    /// merged with it.
    pub fn seal(&mut self) {
        if let Some(last) = self.changes.last_mut() {
            last.paths = None;
        }
    }

    /// Ends a dispute with the tree that all machines show.
    pub fn settle(&mut self, files: Option<Tree>) {
        self.files = files;
        self.is_disputed = false;
        self.undecided.clear();
    }

    /// Returns whether the name's claim allows this change, or `None` if the invariants do not determine that.
    pub fn admits(&self, machine: Machine, way: Way) -> Option<bool> {
        match self.claim {
            _ if way.passes_claims() => Some(true),
            Claim::Free => Some(true),
            Claim::Open => None,
            Claim::Held(writer, _) if writer != machine => Some(false),
            Claim::Held(_, held) => Some(held == way || held == Way::Drive),
        }
    }
}

/// The changes that a machine has received, as a lower bound (`surely`) and an upper bound (`possibly`).
#[derive(Clone, Default)]
struct Knowledge {
    surely: BTreeSet<usize>,
    possibly: BTreeSet<usize>,
}

/// An image of a machine's disk, with the model's state for that machine at the time.
#[derive(Clone, Default)]
pub struct MachineImage {
    pub disk: DiskImage,
    knowledge: Knowledge,
    syncing: Vec<&'static str>,
    /// The names that may have writes in the image's journal. Once restored and offline, the machine cannot know that
    /// it has since published them.
    unpublished: Vec<&'static str>,
}

#[derive(Default)]
pub struct Record {
    pub names: BTreeMap<&'static str, NameRecord>,
    /// Contents without a name, by CID.
    pub unnamed: BTreeMap<String, String>,
    pub images: [MachineImage; LABELS.len()],
    /// Whether more copies were destroyed than the invariants promise to survive.
    pub has_lost_copies: bool,
    knowledge: [Knowledge; LABELS.len()],
    counter: usize,
}

impl Record {
    pub fn name(&mut self, name: &'static str) -> &mut NameRecord {
        self.names.entry(name).or_default()
    }

    /// Records that more copies were destroyed than the invariants promise to survive.
    pub fn lose_copies(&mut self) {
        self.has_lost_copies = true;
        self.names.values_mut().for_each(NameRecord::dispute);
    }

    /// Returns a number that no other call returns.
    pub fn next_number(&mut self) -> usize {
        self.counter += 1;
        self.counter
    }

    pub fn new_content(&mut self) -> String {
        format!("content-{}", self.next_number())
    }

    /// Returns unique content of varying length, often long enough to be compressed, to need its own leaf chunk, or to
    /// be split by content-defined chunking.
    pub fn new_text(&mut self) -> String {
        let content = self.new_content();
        let words = [0, 100, 0, 1500, 0, 100, 40_000][self.counter % 7];
        (0..words).fold(content, |text, word| text + " " + &word.to_string())
    }

    /// Returns whether the model knows the name's exact tree, and the machine has certainly received all its changes.
    pub fn is_certain(&self, machine: Machine, name: &str) -> bool {
        let knows = |change: &Change| self.knowledge[machine].surely.contains(&change.id);
        self.names.get(name).is_none_or(|name| !name.is_disputed && name.changes.iter().all(knows))
    }

    /// Returns whether the machine may not know of an owed file.
    pub fn has_forgotten(&self, machine: Machine, name: &str, content: &str) -> bool {
        let mut owed = self.names.get(name).into_iter().flat_map(|name| &name.owed);
        owed.any(|file| file.content == content && !self.knowledge[machine].surely.contains(&file.change))
    }

    /// Returns whether no machine has a change of the name left to publish.
    pub fn is_quiet(&self, name: &str) -> bool {
        (0..LABELS.len()).all(|machine| self.is_certain(machine, name))
    }

    /// Records that these machines have been connected long enough to have exchanged all their changes.
    pub fn spread(&mut self, group: &[Machine]) {
        let all: BTreeSet<_> = group.iter().flat_map(|machine| self.knowledge[*machine].surely.clone()).collect();
        group.iter().for_each(|machine| self.knowledge[*machine].surely.clone_from(&all));
    }

    /// Records that the machines of each group are connected, and so may have exchanged their changes.
    pub fn may_spread(&mut self, groups: &[Vec<Machine>]) {
        for group in groups {
            let all: BTreeSet<_> = group.iter().flat_map(|machine| self.knowledge[*machine].possibly.clone()).collect();
            group.iter().for_each(|machine| self.knowledge[*machine].possibly.clone_from(&all));
        }
    }

    /// Records that the machine's next whole-tree write may replace its own files, even files that its restored disk no
    /// longer knows of.
    pub fn recall_own(&mut self, machine: Machine, name: &'static str) {
        let own = self.names.entry(name).or_default().owed.iter().filter(|file| file.writer == machine);
        self.knowledge[machine].possibly.extend(own.map(|file| file.change));
    }

    pub fn take_image(&mut self, machine: Machine, disk: DiskImage) {
        let syncing = self.names.iter().filter(|(_, name)| name.syncing.contains(&machine)).map(|(name, _)| *name);
        let is_unpublished =
            |change: &Change| change.claimant == Some(machine) && !is_shared(&self.knowledge, change.id);
        let unpublished = self.names.iter().filter(|(_, name)| name.changes.iter().any(is_unpublished));
        self.images[machine] = MachineImage {
            disk,
            knowledge: self.knowledge[machine].clone(),
            syncing: syncing.collect(),
            unpublished: unpublished.map(|(name, _)| *name).collect(),
        };
    }

    /// Records that a machine was restored to `image`. Its user's folders are not restored.
    pub fn put_back(&mut self, machine: Machine, image: &MachineImage) {
        self.knowledge[machine] = image.knowledge.clone();
        for (name, record) in &mut self.names {
            record.has_edits_apart = false;
            if record.syncing.remove(&machine) {
                record.claim = Claim::Open;
            }
            if image.syncing.contains(name) {
                record.syncing.insert(machine);
            }
            if image.syncing.contains(name) || image.unpublished.contains(name) {
                record.claim = Claim::Open;
                record.dispute();
            }
        }
    }

    /// Records an operation. `has_quorum` says whether the machine could ask the other machines for newer versions
    /// first.
    pub fn apply(&mut self, machine: Machine, name: &'static str, intent: &Intent, ending: Ending, has_quorum: bool) {
        if ending == Ending::Refused {
            return;
        }
        let (id, way) = (self.next_number(), intent.way);
        let was_certain = self.is_certain(machine, name);
        let name = self.names.entry(name).or_default();
        let paths = touched_paths(name, intent, was_certain && has_quorum);
        let change = Change {
            id,
            is_edit: paths.is_some() && way != Way::Add,
            paths,
            claimant: way.claims().then_some(machine),
        };

        let knowledge = &self.knowledge[machine];
        let meets = |earlier: &Change| {
            let overlaps = earlier.paths.as_ref().zip(change.paths.as_ref()).is_none_or(|(a, b)| !a.is_disjoint(b));
            // A claim that was made while its machine was cut off yields to a change that was made with a quorum.
            let is_first = has_quorum && !way.claims() && !knowledge.possibly.contains(&earlier.id);
            // An earlier edit that arrives only after a claim is refused by that claim, and is kept separately.
            let may_come_late = way.claims() && earlier.claimant.is_none() && !is_shared(&self.knowledge, earlier.id);
            overlaps || may_come_late || earlier.claimant.is_some_and(|claimant| claimant != machine && !is_first)
        };
        let is_apart = name.changes.iter().filter(|earlier| !knowledge.surely.contains(&earlier.id)).any(meets);
        let is_open = ending == Ending::Undecided && (way.publishes_a_tree() || change.paths.is_none());
        // A synced folder keeps publishing by itself, concurrently with any other writer.
        let meets_a_folder = name.syncing.iter().any(|syncing| (*syncing, way) != (machine, Way::Sync));
        let mut unknown = name.changes.iter().filter(|earlier| !knowledge.surely.contains(&earlier.id));
        let are_edits = change.is_edit && unknown.all(|earlier| earlier.is_edit);
        name.has_edits_apart = !name.is_disputed && is_apart && are_edits && !meets_a_folder;
        if is_apart || is_open || meets_a_folder {
            name.dispute();
        }

        let is_replaced = |file: &mut OwedFile| {
            // An add or a removal supersedes its own machine's versions, even versions that a restored disk no longer
            // knows of.
            let is_own = file.writer == machine && matches!(way, Way::Add | Way::Replace | Way::Remove);
            (is_own || knowledge.possibly.contains(&file.change))
                && (way.publishes_a_tree() || intent.writes.contains_key(&file.path))
        };
        let mut replaced: Vec<_> = name.owed.extract_if(.., is_replaced).collect();
        if ending == Ending::Acknowledged {
            owe(name, id, machine, intent, &mut replaced);
        }
        replaced.retain(|file| file.is_published || is_shared(&self.knowledge, file.change));
        retain(name, intent, replaced);
        update_tree(name, intent, ending);
        name.claim = match way {
            _ if name.is_disputed && (way.claims() || name.claim != Claim::Free) => Claim::Open,
            _ if way.claims() && ending == Ending::Acknowledged => Claim::Held(machine, way),
            Way::Release => Claim::Free,
            Way::Edit | Way::Add => name.claim,
            // Restoring an old version or a trashed name may also restore an old claim.
            _ if way.claims() || name.changes.iter().any(|change| change.claimant.is_some()) => Claim::Open,
            _ => name.claim,
        };
        name.changes.push(change);
        name.writers.insert(machine);
        if way == Way::Remove {
            name.has_part_of_trash.clone_from(&name.writers);
        }
        self.knowledge[machine].surely.insert(id);
        self.knowledge[machine].possibly.insert(id);
    }
}

/// Returns whether a change has certainly reached a second machine.
fn is_shared(machines: &[Knowledge], change: usize) -> bool {
    machines.iter().filter(|knowledge| knowledge.surely.contains(&change)).count() > 1
}

/// Returns the paths that an intent changes, or `None` if it cannot be combined with any other change.
fn touched_paths(name: &NameRecord, intent: &Intent, is_on_the_head: bool) -> Option<BTreeSet<String>> {
    let files = name.files.as_ref()?;
    match intent.way {
        Way::Edit | Way::Drive | Way::Restic => Some(intent.writes.keys().cloned().collect()),
        Way::Add if is_on_the_head && name.undecided.is_empty() => {
            let differs = |path: &&String| files.get(*path) != intent.writes.get(*path).and_then(Option::as_ref);
            Some(files.keys().chain(intent.writes.keys()).filter(differs).cloned().collect())
        }
        _ => None,
    }
}

/// Records that the files of an acknowledged change must survive. A file that is only moved or rewritten unchanged
/// stays attributed to the change that first wrote it, because any machine that knows that change may remove the file.
fn owe(name: &mut NameRecord, change: usize, writer: Machine, intent: &Intent, replaced: &mut Vec<OwedFile>) {
    // During a dispute, a move may have moved different content from what the test read beforehand.
    if name.is_disputed && intent.writes.values().any(Option::is_none) {
        return;
    }
    let is_published = intent.way != Way::Drive;
    for (path, content) in intent.writes.iter().filter_map(|(path, content)| Some((path.clone(), content.clone()?))) {
        if let Some(at) = replaced.iter().position(|file| file.content == content) {
            name.owed.push(OwedFile { path, ..replaced.swap_remove(at) });
        } else if name.contents.insert(content.clone()) {
            name.owed.push(OwedFile { change, writer, path, content, is_published });
        }
    }
}

/// Records how long the files that a change replaces must stay restorable, and shortens the periods of earlier files
/// where the change requires that.
fn retain(name: &mut NameRecord, intent: &Intent, replaced: Vec<OwedFile>) {
    let way = intent.way;
    let now = Instant::now();
    let (in_versions, in_trash) = match way {
        Way::Edit => (DAY, TRASH_PERIOD),
        Way::Drive | Way::Sync => (DAY, Duration::ZERO),
        Way::Remove => (Duration::ZERO, TRASH_PERIOD),
        Way::Add | Way::Replace | Way::Restic | Way::Release => (Duration::ZERO, Duration::ZERO),
    };
    name.former.extend(replaced.into_iter().map(|file| FormerFile {
        deleted:
            (way != Way::Restic && !name.undecided.contains(&file.path)).then_some((file.path, now + TRASH_PERIOD)),
        content: file.content,
        in_versions_until: now + in_versions,
        in_trash_until: now + in_trash,
        is_kept_for_ever: name.has_policy,
    }));
    for file in &mut name.former {
        // In a dispute, the other side may have given the path a later content.
        file.deleted.take_if(|(path, _)| name.is_disputed || intent.writes.get(path).is_some_and(Option::is_some));
        match way {
            Way::Remove => {
                file.in_versions_until = file.in_versions_until.min(now + TRASH_PERIOD);
                file.is_kept_for_ever = false;
            }
            // An add keeps only a fixed number of versions, so it may drop versions that are less than a day old.
            Way::Add | Way::Replace => file.in_versions_until = now,
            _ => {}
        }
    }
}

fn update_tree(name: &mut NameRecord, intent: &Intent, ending: Ending) {
    if ending == Ending::Undecided {
        name.undecided.extend(intent.writes.keys().cloned());
        return;
    }
    if intent.way == Way::Remove {
        let is_exact = !name.is_disputed && name.undecided.is_empty();
        name.trashed = name.files.take().filter(|_| is_exact).map(|files| (files, Instant::now() + TRASH_PERIOD));
        name.has_policy = false;
        return;
    }
    // A move of an undecided file leaves its target undecided.
    if intent.writes.keys().any(|path| name.undecided.contains(path)) {
        name.undecided.extend(intent.writes.keys().cloned());
    }
    let files = name.files.get_or_insert_default();
    if intent.way.publishes_a_tree() {
        files.clear();
    }
    for (path, content) in &intent.writes {
        match content {
            Some(content) => files.insert(path.clone(), content.clone()),
            None => files.remove(path),
        };
    }
}

//! Resolves a file conflict in one version, by keeping one side or by keeping all sides under separate names.
//!
//! The resolution is an ordinary edit that expects each side to be unchanged. A side that changes meanwhile is
//! therefore not dropped, and the removed sides go to the trash. A kept copy is recorded as a new write; otherwise two
//! machines that chose differently at the same time would remove both sides.

use std::collections::HashSet;

use p2p_node_content::scanner::companions;
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    Cid, PeerId,
    two_way::{
        ShownFile, StateKind, StateLayout,
        copy_name::{label_in_name, name_with_note, split_extension},
    },
};

use crate::{
    Result,
    error::FsError,
    features::Features,
    names::{
        conflicted_copy::{ConflictedCopy, contested_name, original_name},
        opening::EditableTree,
        view::View,
    },
    trees::{TreePath, composed_path, join_path},
    writer::{
        receipt::Receipt,
        transaction::{Durability, If, Transaction},
        two_way::TwoWayWishes,
    },
};

/// How to resolve a conflict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConflictChoice {
    /// Keep the side of the machine with this label or id at the file's path, and remove the others.
    Machine(String),
    /// Each copy becomes an ordinary file, named after its machine.
    All,
}

/// A resolved conflict.
#[derive(Clone, Debug)]
pub struct ResolvedConflict {
    /// The receipt of the version that resolved it.
    pub receipt: Receipt,
    /// The file's path in its name.
    pub path: TreePath,
    /// The machine whose side was kept at the file's path, if it is known.
    pub label: Option<String>,
    /// The new file names of the other sides, if they were kept.
    pub beside: Vec<String>,
}

/// One of the conflicting contents of a file.
struct ConflictSide {
    /// The name that it is shown under.
    name: String,
    /// The machines that wrote it. There are several if they wrote the same bytes.
    labels: Vec<String>,
    is_file: bool,
    /// The side's files by name suffix: its own root under the empty suffix, then the roots of its database logs.
    members: Vec<(&'static str, Cid)>,
}

/// The sides of one conflict.
struct OpenConflict {
    above: TreePath,
    name: String,
    /// The sides. The side that has the file's original name, if any, comes first.
    sides: Vec<ConflictSide>,
    /// All names in the directory.
    taken: HashSet<String>,
}

/// Follows a machine's label to select the file itself, if the machine has also written one of its conflict copies.
pub const CURRENT_SIDE: &str = " (current)";

impl Features {
    /// Resolves the conflict of the file at `reference`, which may also be a conflict copy or a path inside one. If a
    /// machine has several sides, the reference to a copy selects that one. `seen` holds the roots of the sides that
    /// the user has compared.
    ///
    /// # Errors
    /// Fails if there is no such conflict or side, or a side has changed meanwhile. Nothing is changed then.
    #[boxed]
    pub async fn resolve_conflict(
        &self,
        reference: &str,
        choice: &ConflictChoice,
        seen: Option<&[Cid]>,
    ) -> Result<ResolvedConflict> {
        self.names().refresh(&[reference.to_owned()]).await;
        let (tree, path) = self.writer().resolve_tree(reference).await?;
        let none = || FsError::NoConflict(join_path(&tree.name, &path));
        let found = if self.writer().is_in_two_way(&tree.head) {
            let layout = self.writer().two_way(&tree.name).snapshot(&TwoWayWishes::default()).await?.layout;
            self.find_conflict(&tree, &layout, &composed_path(&path)).await?
        } else {
            self.find_uploaded_conflict(&tree, &path).await?
        };
        let (conflict, named) = found.ok_or_else(none)?;
        let path = conflict.path(&conflict.name);
        let shown = join_path(&tree.name, &path);
        let is_seen = |side: &ConflictSide| seen.is_none_or(|seen| seen.iter().any(|cid| side.has_root(cid)));
        if !conflict.sides.iter().all(is_seen) {
            return Err(FsError::Changed(shown));
        }

        let mut transaction = self.writer().begin(tree)?;
        for side in &conflict.sides {
            for (ending, root) in &side.members {
                transaction.expect(&conflict.path(&[&side.name, *ending].concat()), If::Is(*root));
            }
        }
        let (label, beside) = match choice {
            ConflictChoice::Machine(machine) => {
                // The file's own path names the whole conflict, unless the user has chosen among the displayed sides.
                let selected = (named != conflict.name || seen.is_some()).then_some(&*named);
                let is_label = conflict.sides.iter().any(|side| side.labels.contains(machine));
                let (kept, label) = match machine.strip_suffix(CURRENT_SIDE) {
                    Some(machine) if !is_label => {
                        let chosen = self.choose_side(&conflict, machine, Some(&conflict.name), shown.clone())?;
                        if chosen.0.name != conflict.name {
                            return Err(FsError::Changed(shown));
                        }
                        chosen
                    }
                    _ => self.choose_side(&conflict, machine, selected, shown)?,
                };
                conflict.keep(kept, &mut transaction);
                (Some(label), Vec::new())
            }
            ConflictChoice::All => {
                let own = conflict.sides.iter().find(|side| side.name == conflict.name);
                (own.and_then(|own| own.labels.first().cloned()), conflict.keep_all(&mut transaction))
            }
        };
        Ok(ResolvedConflict { receipt: transaction.commit(Durability::Copies).await?, path, label, beside })
    }

    /// Returns the conflict that `path` is in, and the name of the side that it leads to.
    async fn find_conflict(
        &self,
        tree: &EditableTree,
        layout: &StateLayout,
        path: &[String],
    ) -> Result<Option<(OpenConflict, String)>> {
        // A git repository is a single entry in the layout, so a path inside one resolves to the repository.
        let deepest = (0..path.len()).rev().find_map(|depth| Some((depth, layout.find(&path[..depth])?)));
        let Some((depth, number)) = deepest else { return Ok(None) };
        let directory = &layout.directories[number];
        let files = layout.files(number);
        let exists = |name: &str| files.contains_key(name);
        let has_member = |(name, file): &(&String, &ShownFile)| {
            let is_inside = depth + 1 < path.len();
            file.content().links(name).any(|(member, _)| member == path[depth])
                && (!is_inside || file.content().kind == StateKind::Repository)
        };
        let (named, name) = match files.iter().find(has_member) {
            Some((shown, file)) => (shown.clone(), contested_name(&file.entry().name, exists).0),
            None if directory.children.contains_key(&path[depth]) => (path[depth].clone(), path[depth].clone()),
            None => return Ok(None),
        };
        let label = |writer| layout.state.seen.label(writer).to_owned();
        let mut sides = Vec::new();
        if let Some(own) = directory.children.get(&name) {
            let root = self
                .trees()
                .locate_entry(tree, &[&path[..depth], std::slice::from_ref(&name)].concat())
                .await?
                .link
                .cid;
            let labels = layout.directories[*own].heads().map(|head| label(head.place.dot.writer)).collect();
            sides.push(ConflictSide { name: name.clone(), labels, is_file: false, members: vec![("", root)] });
        }
        for (shown, file) in &files {
            let labels = match contested_name(&file.entry().name, exists) {
                (original, _) if original != name => continue,
                (_, Some(machine)) => vec![machine.to_owned()],
                (_, None) => file.entries().iter().map(|entry| label(entry.dot.writer)).collect(),
            };
            let content = file.content();
            let logs = content.logs.iter().map(|(log, link)| (log.ending(), link.cid));
            sides.push(ConflictSide {
                name: shown.clone(),
                labels,
                is_file: content.kind != StateKind::Repository,
                members: [("", content.node.cid)].into_iter().chain(logs).collect(),
            });
        }
        if sides.iter().all(|side| side.name == name) {
            return Ok(None);
        }
        sides.sort_by_key(|side| side.name != name);
        let members = files.iter().flat_map(|(shown, file)| file.content().links(shown)).map(|(member, _)| member);
        let taken = members.chain(directory.children.keys().cloned()).collect();
        Ok(Some((OpenConflict { above: path[..depth].to_vec(), name, sides, taken }, named)))
    }

    /// Like [`find_conflict`](Self::find_conflict), for a name that is not two-way. There, conflict copies come only
    /// from a client's uploads and from the mount.
    async fn find_uploaded_conflict(
        &self,
        tree: &EditableTree,
        path: &[String],
    ) -> Result<Option<(OpenConflict, String)>> {
        let Some((named, above)) = path.split_last() else { return Ok(None) };
        let name = original_name(named);
        let links = View::of(self.names(), tree.clone()).links(above).await?;
        let mut sides = Vec::new();
        for (shown, link) in links.iter().filter(|(shown, _)| original_name(shown) == name) {
            let labels = vec![match ConflictedCopy::parse(shown) {
                Some(copy) => copy.device.to_owned(),
                None => self.last_writer(&tree.head, &[above, std::slice::from_ref(shown)].concat()).await,
            }];
            sides.push(ConflictSide { name: shown.clone(), labels, is_file: true, members: vec![("", link.cid)] });
        }
        sides.sort_by_key(|side| side.name != name);
        let has_copy = sides.iter().any(|side| side.name != name);
        let taken = links.into_iter().map(|(name, _)| name).collect();
        Ok(has_copy.then(|| (OpenConflict { above: above.to_vec(), name, sides, taken }, named.clone())))
    }

    /// Returns the side written by `machine`, and the machine's label on that side. If there are several, returns the
    /// `selected` one.
    fn choose_side<'a>(
        &self,
        conflict: &'a OpenConflict,
        machine: &str,
        selected: Option<&str>,
        path: String,
    ) -> Result<(&'a ConflictSide, String)> {
        // The state identifies machines by label, and by id only if they have no label, so translate an id.
        let of_id = machine.parse::<PeerId>().ok().and_then(|peer| self.names().label(&peer));
        let is_meant = |label: &&String| composed(label) == composed(machine) || Some(*label) == of_id.as_ref();
        let own = conflict.sides.iter().filter_map(|side| Some((side, side.labels.iter().find(is_meant)?.clone())));
        let mut own = Vec::from_iter(own);
        let machine = machine.to_owned();
        match own.iter().position(|(side, _)| Some(&*side.name) == selected) {
            Some(at) => Ok(own.swap_remove(at)),
            None if own.len() == 1 => Ok(own.swap_remove(0)),
            None if own.is_empty() => {
                let mut machines = Vec::from_iter(conflict.sides.iter().flat_map(|side| side.labels.clone()));
                machines.sort_unstable();
                machines.dedup();
                Err(FsError::NoConflictSide { path, machine, machines })
            }
            None => {
                let names = own.iter().map(|(side, _)| side.name.clone()).collect();
                Err(FsError::SeveralConflictSides { path, machine, names })
            }
        }
    }
}

impl ConflictSide {
    /// Returns whether `root` is this side's root. Only hashes are compared, because an encrypted root may appear with
    /// either codec.
    fn has_root(&self, root: &Cid) -> bool {
        self.members[0].1.hash == root.hash
    }
}

impl OpenConflict {
    fn path(&self, name: &str) -> TreePath {
        [&self.above[..], &[name.to_owned()]].concat()
    }

    fn keep(&self, kept: &ConflictSide, transaction: &mut Transaction) {
        for side in self.sides.iter().filter(|side| side.name != kept.name) {
            for (ending, _) in &side.members {
                transaction.remove(&self.path(&[&side.name, *ending].concat()));
            }
        }
        if kept.name != self.name {
            self.rename(kept, &self.name, transaction);
        }
    }

    /// Renames every conflict copy to an ordinary name, and returns the new names.
    fn keep_all(&self, transaction: &mut Transaction) -> Vec<String> {
        let mut names = Vec::new();
        for side in self.sides.iter().filter(|side| side.name != self.name) {
            let is_free = |name: &String| {
                !names.contains(name) && companions(name).chain([name.clone()]).all(|name| !self.taken.contains(&name))
            };
            let name = (1..).map(|number| name_beside(&self.name, side, number)).find(is_free).unwrap_or_default();
            self.rename(side, &name, transaction);
            names.push(name);
        }
        names
    }

    fn rename(&self, side: &ConflictSide, name: &str, transaction: &mut Transaction) {
        for (ending, _) in &side.members {
            let from = self.path(&[&side.name, *ending].concat());
            transaction.rename(&from, &self.path(&[name, *ending].concat()), false);
        }
    }
}

/// Returns the name for a kept side, such as `notes (desk).txt` for `notes.txt`. A `number` of 2 or more is included.
/// The name, and the names of its database logs, are valid on every operating system.
fn name_beside(name: &str, side: &ConflictSide, number: u64) -> String {
    let parts = if side.is_file { split_extension(name) } else { (name, "") };
    let label = side.labels.first().map_or("", String::as_str);
    name_with_note(parts, &label_in_name(label), number, true)
}

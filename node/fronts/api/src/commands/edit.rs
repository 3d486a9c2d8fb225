//! `mkdir` and `mv`, and what all commands that edit a folder in place share.

use std::collections::HashSet;

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_node_content::inspect::ReadError;
use p2p_node_fs::tree::{
    EditOutcome, EditWait, EditableTree, EditedVersion, TreeEdit, TreeError, WhenTaken, join_path,
};
use p2p_node_local::{
    error::{Error, Result},
    node::{LocalNode, Services},
    report::{AddOptions, Changed},
    status::exact_reference,
};
use p2p_node_util::plain_text;
use p2p_protocol::catalogue::{Publication, WriterKind};
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture,
    add::{assess_copies, validate_options},
    item_stream,
    parent::AddParent,
    publish,
    rm::{change_report, remove},
};

/// The edits of one command, by tree.
#[derive(Default)]
pub(super) struct EditPlan(pub(super) Vec<(EditableTree, Vec<TreeEdit>)>);

impl EditPlan {
    pub(super) fn push(&mut self, tree: &EditableTree, edit: TreeEdit) {
        match self.0.iter_mut().find(|(known, _)| is_same_tree(known, tree)) {
            Some((_, edits)) => edits.push(edit),
            None => self.0.push((tree.clone(), vec![edit])),
        }
    }
}

/// Returns whether two lookups found one tree, which may have got a new version in between.
fn is_same_tree(a: &EditableTree, b: &EditableTree) -> bool {
    a.name == b.name && (leads_to(&a.head, &b.head) || leads_to(&b.head, &a.head))
}

fn leads_to(old: &Publication, new: &Publication) -> bool {
    old == new || new.continues(old) && !new.origins().is_disjoint(&old.origins())
}

/// Returns the plain name if it gives `version` or what became of it, and else an exact reference.
pub(super) fn short_reference(services: &Services, version: &Publication) -> String {
    let given = version.name.as_ref().and_then(|name| services.inspect.find_version(name).ok());
    let given = given.filter(|(given, _)| given.root == version.root || leads_to(version, given));
    given.and_then(|(given, _)| given.name).unwrap_or_else(|| exact_reference(services, version))
}

/// Makes all of `edits` or none.
pub(super) async fn apply(services: &Services, tree: &EditableTree, edits: Vec<TreeEdit>) -> Result<EditedVersion> {
    let EditOutcome { version, mut groups } = services.tree.edit(tree, vec![edits], EditWait::default()).await?;
    groups.pop().transpose()?;
    Ok(version)
}

/// Has the peers confirm a version, and judges its copies as an add does.
pub(super) async fn confirm(services: &Services, version: &EditedVersion, options: &AddOptions) -> Changed {
    let (EditedVersion { publication, report, .. }, wanted) = (version, version.publication.replicas);
    let messages = if options.local {
        publish::ConfirmMessages::default()
    } else {
        publish::confirm(services, publication, options.wait.map_or(wanted, |wait| wait.min(wanted))).await
    };
    let name = |peer: &_| services.locate.display_name(peer);
    let reasons = publish::format_failures(&report.failures, &services.locate.missing(), name);
    let (mut warnings, short) = assess_copies(report, &reasons, wanted, options);
    let changed = change_report(publication, messages);
    warnings.extend(changed.warnings);
    warnings.extend(services.catalogue.others(publication).first().map(|_| {
        let own = exact_reference(services, publication);
        format!("{} was also changed apart on another machine. This change is only in {own}.", changed.name)
    }));
    if publication.writer_kind() == Some(WriterKind::Sync) {
        warnings.push(format!("{} follows a folder on this machine: its next scan undoes what differs.", changed.name));
    }
    Changed { warnings, short: short.or(changed.short), ..changed }
}

async fn apply_and_confirm(services: &Services, tree: &EditableTree, edits: Vec<TreeEdit>) -> Result<Changed> {
    Ok(confirm(services, &apply(services, tree, edits).await?, &AddOptions::default()).await)
}

/// Returns whether a lookup failed because nothing has that name.
pub fn is_unused_name(why: &TreeError) -> bool {
    matches!(why, TreeError::Read(ReadError::UnknownName(_) | ReadError::InTrash(_) | ReadError::NotCidOrName(_)))
}

/// Returns the name in `text` as it will be published, if it can be.
pub fn new_name(services: &Services, text: &str) -> Result<String> {
    let mut options = AddOptions { name: Some(text.trim().to_owned()), ..AddOptions::default() };
    validate_options(services, &mut options)?;
    Ok(options.name.unwrap_or_default())
}

/// `mkdir REF…`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MkdirRequest {
    /// The folders to make: `NAME/path`, or a new `NAME`.
    pub references: Vec<String>,
    /// Whether missing folders above are made too, and existing folders are accepted.
    #[serde(default)]
    pub parents: bool,
}

impl ApiCommand for MkdirRequest {
    const PATH: &'static str = "mkdir";
    type Answer = Changed;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<Changed> {
        let Self { references, parents } = self;
        async move {
            let (services, mut plan) = (node.services(), EditPlan::default());
            let mut new: Vec<(String, Vec<TreeEdit>)> = Vec::new();
            services.tree.refresh(&references).await;
            for reference in &references {
                match services.tree.resolve(reference).await {
                    Ok((tree, path)) => plan.push(&tree, TreeEdit::MakeDirectory { path, parents }),
                    Err(why) if is_unused_name(&why) => {
                        let mut parts = reference.split('/').filter(|part| !part.is_empty());
                        let name = new_name(services, parts.next().unwrap_or_default())?;
                        let path: Vec<_> = parts.map(str::to_owned).collect();
                        let parents = parents || path.is_empty();
                        let edit = TreeEdit::MakeDirectory { path, parents };
                        match new.iter_mut().find(|(known, _)| *known == name) {
                            Some((_, edits)) => edits.push(edit),
                            None if parents => new.push((name, vec![edit])),
                            None => return Err(TreeError::NoFolder(name).into()),
                        }
                    }
                    Err(why) => return Err(why.into()),
                }
            }
            let creator = node.clone();
            let created = stream::iter(new).then(move |(name, edits)| create(creator.clone(), name, edits));
            let edited = stream::iter(plan.0).then(move |(tree, edits)| {
                let node = node.clone();
                async move { apply_and_confirm(node.services(), &tree, edits).await }
            });
            Ok(edited.chain(created).boxed())
        }
        .boxed()
    }
}

/// Publishes a new folder under `name`.
pub async fn create(node: LocalNode, name: String, edits: Vec<TreeEdit>) -> Result<Changed> {
    let (services, options) = (node.services(), AddOptions { name: Some(name.clone()), ..AddOptions::default() });
    // As with an add, a name that is encrypted in the trash stays encrypted.
    let key = AddParent::find(services, &options, None).await.key(&node.membership(), false);
    Ok(confirm(services, &services.tree.create(&name, edits, services.replicas, key).await?, &options).await)
}

/// `mv SOURCE… DESTINATION`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MvRequest {
    /// The paths or whole names to move.
    pub sources: Vec<String>,
    /// The folder to move them into, or else the new path or name. With a final slash it must be a folder.
    pub destination: String,
    /// Whether a file may replace a file.
    #[serde(default)]
    pub force: bool,
}

impl ApiCommand for MvRequest {
    const PATH: &'static str = "mv";
    type Answer = Changed;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<Changed> {
        async move {
            let services = node.services();
            if self.sources.is_empty() {
                return Err(Error::usage("There is nothing to move"));
            }
            services.tree.refresh(&[&self.sources[..], std::slice::from_ref(&self.destination)].concat()).await;
            let (arrived, plan, names) = match services.tree.resolve(&self.destination).await {
                Ok((tree, path)) => self.move_into(services, &tree, path).await?,
                Err(why) if is_unused_name(&why) && !self.destination.contains('/') && self.sources.len() == 1 => {
                    self.rename(services).await?
                }
                Err(why) => return Err(why.into()),
            };
            // Content leaves a name only after it has arrived in the other, so a failure leaves it in both.
            let remover = node.clone();
            let names = stream::iter(names).then(move |head| remove(remover.clone(), head, false));
            let paths = stream::iter(plan.0).then(move |(tree, edits)| {
                let node = node.clone();
                async move { apply_and_confirm(node.services(), &tree, edits).await }
            });
            Ok(item_stream([arrived]).chain(paths).chain(names.map(|removed| Ok(removed?.changed))).boxed())
        }
        .boxed()
    }
}

/// The change of the destination, and the paths and whole names that are yet to be removed.
type HalfMove = (Changed, EditPlan, Vec<Publication>);

impl MvRequest {
    async fn rename(&self, services: &Services) -> Result<HalfMove> {
        let ((tree, path), name) =
            (services.tree.resolve(&self.sources[0]).await?, new_name(services, &self.destination)?);
        if let Some((_, above)) = path.split_last() {
            let hint = format!("to rename it in its folder, write {}/{name}", join_path(&tree.name, above));
            return Err(Error::from(TreeError::NoFolder(name)).hint(hint));
        }
        let warning = check_whole_move(services, &tree)?;
        let mut arrived = confirm(services, &services.tree.copy_as(&tree, &name).await?, &AddOptions::default()).await;
        arrived.warnings.extend(warning);
        Ok((arrived, EditPlan::default(), vec![tree.head]))
    }

    async fn move_into(&self, services: &Services, target: &EditableTree, path: Vec<String>) -> Result<HalfMove> {
        let needs_folder = self.sources.len() > 1 || self.destination.ends_with('/') || path.is_empty();
        let folder = match services.tree.entry(target, &path).await {
            Ok(entry) if entry.is_directory => Some(entry.path),
            Ok(_) | Err(TreeError::NotFound(_)) if !needs_folder => None,
            Ok(_) => return Err(TreeError::NotFolder(join_path(&target.name, &path)).into()),
            Err(TreeError::NotFound(path)) => return Err(TreeError::NoFolder(path).into()),
            Err(why) => return Err(why.into()),
        };
        let (mut edits, mut plan, mut names) = (Vec::new(), EditPlan::default(), Vec::new());
        let (mut file_names, mut warnings) = (HashSet::new(), Vec::new());
        for source in &self.sources {
            let (tree, from) = services.tree.resolve(source).await?;
            let entry = services.tree.entry(&tree, &from).await?;
            let file_name = entry.path.last().unwrap_or(&tree.name).clone();
            if !file_names.insert(plain_text::composed(&file_name).into_owned()) {
                return Err(Error::usage(format!("Several of the items to move are called {file_name}")));
            }
            let to = folder.as_ref().map_or_else(|| path.clone(), |folder| [&folder[..], &[file_name]].concat());
            if is_same_tree(&tree, target) {
                if from.is_empty() {
                    return Err(TreeError::IntoItself(tree.name).into());
                }
                edits.push(TreeEdit::Move { from, to, replace: self.force });
                continue;
            }
            if tree.name == target.name || tree.content_key() != target.content_key() {
                let why = if tree.name == target.name { "two versions of one name" } else { "not encrypted alike" };
                return Err(Error::refused(format!(
                    "{source} cannot be moved to {}: they are {why}",
                    self.destination
                ))
                .hint("`p2p-node get` it, add it with `p2p-node add --into`, and then remove it"));
            }
            let taken = if self.force { WhenTaken::Replace } else { WhenTaken::Refuse };
            edits.push(TreeEdit::Put { path: to, link: entry.link, taken });
            if from.is_empty() {
                warnings.extend(check_whole_move(services, &tree)?);
                names.push(tree.head);
            } else {
                plan.push(&tree, TreeEdit::Remove { path: entry.path, expected: Some(entry.link.cid) });
            }
        }
        let mut arrived = apply_and_confirm(services, target, edits).await?;
        arrived.warnings.extend(warnings);
        Ok((arrived, plan, names))
    }
}

/// Refuses to move a name that has other heads, and returns a warning if it has earlier versions. Neither moves along.
pub fn check_whole_move(services: &Services, EditableTree { name, head, .. }: &EditableTree) -> Result<Option<String>> {
    if !services.catalogue.others(head).is_empty() {
        return Err(Error::refused(format!("{name} was changed apart on several machines, and cannot be moved"))
            .hint("first choose a version with `p2p-node restore NAME@VERSION`"));
    }
    let has_history = services.catalogue.writable(name).timeline_of(head).is_some_and(|line| line.versions().len() > 1);
    if has_history && (!services.catalogue.shares_names() || services.trash_period.is_zero()) {
        return Err(Error::refused(format!(
            "{name} cannot be moved: without a trash, its earlier versions would be lost"
        ))
        .hint("`p2p-node get` it, and add it under the new name"));
    }
    Ok(has_history.then(|| format!("The earlier versions do not move along: they go to the trash as {name}.")))
}

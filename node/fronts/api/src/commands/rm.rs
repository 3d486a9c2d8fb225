//! `rm`: moves files and folders to the trash, or withdraws this node's versions at once. A path inside a folder is
//! removed by an edit.

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_node_content::inspect::{ContentPathForm, ReadError};
use p2p_node_fs::tree::{EditableTree, TreeEdit, TreePath, join_path};
use p2p_node_local::{
    error::{Error, Result},
    node::{LocalNode, Services},
    report::{AddOptions, Changed, rfc3339_in},
    status::exact_reference,
};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture,
    edit::{self, EditPlan},
    ls::display_name,
    publish,
};

/// `rm REF…`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RmRequest {
    /// References to the entries to remove.
    pub references: Vec<String>,
    /// Whether this machine's versions skip the trash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
}

/// A removed entry, with the facts for the message about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RmResponse {
    /// The part that `--json` prints.
    #[serde(flatten)]
    pub changed: Changed,
    /// Whether every machine of the network is connected.
    #[serde(default)]
    pub all_connected: bool,
    /// How to bring it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoHint>,
    /// The removed paths, unless the whole entry was removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// How to undo a removal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoHint {
    /// The argument for `restore`: the name, the CID of unnamed content, or the version before an edit.
    pub reference: String,
    /// End of this node's trash period, or of its grace period if nothing is in the trash. Empty after an edit.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub until: String,
}

impl ApiCommand for RmRequest {
    const PATH: &'static str = "rm";
    type Answer = RmResponse;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<RmResponse> {
        async move {
            let services = node.services();
            let mut all: Vec<Publication> = Vec::new();
            let mut paths = Vec::new();
            let is_inside =
                |reference: &String| matches!(services.inspect.reference_form(reference), Ok(ContentPathForm::Inside));
            let inside: Vec<_> = self.references.iter().filter(|reference| is_inside(reference)).cloned().collect();
            if !inside.is_empty() {
                services.tree.refresh(&inside).await;
            }
            // All references are resolved first, so that nothing is removed if one fails.
            for reference in &self.references {
                let reference = &services.inspect.disambiguate(reference).await?;
                refresh(services, reference).await;
                let find = || services.inspect.entries_to_remove(reference, self.now);
                if is_inside(reference) {
                    match find_path(services, reference, self.now).await {
                        Ok(found) => {
                            paths.push(found);
                            continue;
                        }
                        Err(why) if matches!(find(), Err(ReadError::PathNotAllowed(_))) => return Err(why),
                        // It also reads as a machine and a name in the trash.
                        Err(_) => {}
                    }
                }
                for current in find_after_catch_up(services, reference, find).await? {
                    if !all.contains(&current) {
                        all.push(current);
                    }
                }
            }
            // What is inside a folder goes before the folder.
            paths.sort_by(|(a, a_path), (b, b_path)| (&a.name, b_path).cmp(&(&b.name, a_path)));
            paths.dedup();
            let (mut plan, editor) = (EditPlan::default(), node.clone());
            paths.into_iter().for_each(|(tree, path)| plan.push(&tree, TreeEdit::Remove { path, expected: None }));
            let edited = stream::iter(plan.0).then(move |(tree, edits)| remove_paths(editor.clone(), tree, edits));
            Ok(edited.chain(stream::iter(all).then(move |current| remove(node.clone(), current, self.now))).boxed())
        }
        .boxed()
    }
}

async fn find_path(services: &Services, reference: &str, now: bool) -> Result<(EditableTree, TreePath)> {
    let (tree, path) = services.tree.resolve(reference).await?;
    let path = services.tree.entry(&tree, &path).await?.path;
    if now {
        return Err(Error::usage(format!("--now cannot remove {reference} from the earlier versions of its folder"))
            .hint("leave --now out; `p2p-node add --keep` drops earlier versions"));
    }
    Ok((tree, path))
}

async fn remove_paths(node: LocalNode, tree: EditableTree, edits: Vec<TreeEdit>) -> Result<RmResponse> {
    let services = node.services();
    let shown = |edit: &TreeEdit| match edit {
        TreeEdit::Remove { path, .. } => Some(join_path(&tree.name, path)),
        _ => None,
    };
    let paths = edits.iter().rev().filter_map(shown).collect();
    let version = edit::apply(services, &tree, edits).await?;
    let changed = edit::confirm(services, &version, &AddOptions::default()).await;
    let undo = version.before.map(|old| UndoHint { reference: exact_reference(services, &old), until: String::new() });
    Ok(RmResponse { changed, all_connected: all_connected(&node), undo, paths })
}

fn all_connected(node: &LocalNode) -> bool {
    let network = &node.services().network;
    let table = network.peers().borrow().clone();
    let is_connected = |peer| peer == network.local() || table.peers.get(&peer).is_some_and(|peer| peer.connected);
    node.members().is_ok_and(|members| members.iter().all(|(peer, _)| is_connected(*peer)))
}

/// Removes the timeline of `current` as a whole.
pub async fn remove(node: LocalNode, current: Publication, now: bool) -> Result<RmResponse> {
    let services = node.services();
    let removed = if !services.catalogue.shares_names() {
        services.catalogue.remove(current.key()).await?
    } else if now || services.trash_period.is_zero() {
        services.catalogue.remove_now(current).await?
    } else {
        services.catalogue.move_to_trash(current).await?
    };
    if now {
        services.pin.unpin_timeline(&removed).await?;
    }
    let kept_for = if removed.removed { services.repair.grace_period() } else { services.trash_period };
    let until = rfc3339_in(kept_for);
    let messages = publish::confirm(services, &removed, removed.replicas).await;
    let reference = removed.name.clone().unwrap_or_else(|| removed.root.to_string());
    Ok(RmResponse {
        changed: change_report(&removed, messages),
        all_connected: all_connected(&node),
        paths: Vec::new(),
        undo: Some(UndoHint { reference, until }),
    })
}

/// Asks the peers for the newest versions of the name in `reference`, so that a change applies to them.
pub(super) async fn refresh(services: &Services, reference: &str) {
    if services.catalogue.shares_names() {
        services.locate.discovered().await;
        services.catalogue.wait_for_first_catch_up().await;
        if let Ok(ContentPathForm::Name(_, name)) = services.inspect.reference_form(reference) {
            services.catch_up.refresh(&name).await;
        }
    }
}

/// Runs `find`. If the entry is unknown, waits for the catalogue to catch up and tries again.
pub(super) async fn find_after_catch_up<T>(
    services: &Services,
    reference: &str,
    find: impl Fn() -> Result<T, ReadError>,
) -> Result<T> {
    match find() {
        Err(why) if why.may_be_outdated() => {
            services.inspect.wait_for_catalogue().await;
            match find() {
                Ok(found) => Ok(found),
                Err(why) => Err(services.inspect.suggest_by_label(reference, why).await.into()),
            }
        }
        found => Ok(found?),
    }
}

pub(super) fn change_report(
    publication: &Publication,
    publish::ConfirmMessages { short, warning }: publish::ConfirmMessages,
) -> Changed {
    Changed {
        cid: publication.root.to_string(),
        name: display_name(publication),
        version: publication.version,
        warnings: warning.into_iter().collect(),
        short,
    }
}

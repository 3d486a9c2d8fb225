//! `add --into`: content is first *staged*, which stores it without a publication, and then put into its folder.

use std::collections::HashSet;

use futures::{FutureExt as _, future::ready};
use p2p_node_content::ingest::{AddPlan, IngestOutcome};
use p2p_node_fs::tree::{EditOutcome, EditWait, EditableTree, TreeEdit, TreeError, TreePath, WhenTaken, join_path};
use p2p_node_local::{
    error::{Error, Result},
    node::{LocalNode, Services},
    report::{AddOptions, Added, ConfirmedCopies, SkippedFile},
};
use p2p_node_util::plain_text;
use p2p_protocol::{
    Cid, Codec,
    seal::{ContentKey, RootKey},
};
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncReadExt as _, time::Instant};

use super::{
    ApiCommand, CommandContext, ResponseFuture,
    add::plan_add,
    edit::{confirm, is_unused_name, short_reference},
    item_stream,
};

/// Size of the list of staged adds: about as many as a command line can name.
const MAX_STAGED_BYTES: u64 = 32 << 20;

/// The folder that an add goes into.
pub(super) struct TargetFolder {
    tree: EditableTree,
    path: TreePath,
    options: AddOptions,
    began: Instant,
}

impl TargetFolder {
    /// Returns the folder of `options.into`, if that is set. Refuses an add that would fail, before anything is read.
    pub(super) async fn find(services: &Services, options: &AddOptions) -> Result<Option<Self>> {
        let (Some(into), began) = (&options.into, Instant::now()) else { return Ok(None) };
        let AddOptions { name: None, keep: None, replicas: None, encrypt: None, replace: false, .. } = options else {
            return Err(Error::usage("With --into, the name, copies, versions and encryption are those of the folder"));
        };
        // The edit itself asks the peers for newer versions, so a known name need not be asked for here.
        let mut found = services.tree.resolve(into).await;
        if found.is_err() && !options.local {
            services.tree.refresh(std::slice::from_ref(into)).await;
            found = services.tree.resolve(into).await;
        }
        let (tree, path) = found.map_err(|why| match is_unused_name(&why) {
            true => Error::from(why).hint("`p2p-node mkdir` makes a new folder; `p2p-node ls` lists those there are"),
            false => why.into(),
        })?;
        services.tree.check_key(&tree)?;
        services.catalogue.check_quota(Some(&tree.name), 1)?;
        match services.tree.entry(&tree, &path).await {
            Ok(entry) if !entry.is_directory => Err(TreeError::NotFolder(join_path(&tree.name, &path)).into()),
            Ok(_) | Err(TreeError::NotFound(_)) => Ok(Some(Self { tree, path, options: options.clone(), began })),
            Err(why) => Err(why.into()),
        }
    }

    /// Returns the key for the content, if the folder is encrypted.
    pub(super) fn key(&self) -> Option<ContentKey> {
        self.tree.content_key()
    }

    /// Refuses content that was sealed with another key, or not at all.
    pub(super) fn check_key(&self, key: Option<ContentKey>) -> Result<()> {
        if key == self.key() { Ok(()) } else { Err(TreeError::Changed(self.tree.name.clone()).into()) }
    }

    /// Plans how the content with this file name is staged.
    pub(super) async fn plan(&self, services: &Services, file_name: &str, shown: &str) -> Result<AddPlan> {
        if file_name.is_empty() {
            return Err(Error::usage(format!("{shown} does not end in a UTF-8 file name, which --into needs")));
        }
        let options = AddOptions { replicas: Some(self.tree.head.replicas), ..self.options.clone() };
        Ok(AddPlan { baseline: None, ..plan_add(services, &options, file_name).await })
    }

    /// Puts staged content into the folder, unless the client will do that. Then `stored_as` is only the file name.
    pub(super) async fn finish(
        &self,
        services: &Services,
        ingested: IngestOutcome,
        file_name: String,
        shown: String,
    ) -> Result<Added> {
        let IngestOutcome { root, size, chunks, chunks_new, report, skipped, notes, .. } = ingested;
        let key = self.key().map(|key| RootKey { codec: root.codec, key });
        let staged = Added {
            cid: if key.is_some() { Cid { codec: Codec::Raw, ..root } } else { root }.to_string(),
            key: key.map(|key| key.to_text().to_string()),
            path: shown,
            size,
            chunks,
            chunks_new,
            replicas: ConfirmedCopies { wanted: self.tree.head.replicas, min: report.min },
            seconds: self.began.elapsed().as_secs_f64(),
            warnings: Vec::new(),
            short: None,
            skipped: skipped.into_iter().map(SkippedFile::of).collect(),
            notes,
            stored_as: Some(file_name),
        };
        if self.options.stage { Ok(staged) } else { self.put(services, vec![staged]).await?.remove(0) }
    }

    /// Makes one version of the staged adds, and returns the outcome of each.
    async fn put(&self, services: &Services, staged: Vec<Added>) -> Result<Vec<Result<Added>>> {
        let (began, mut groups, mut file_names) = (Instant::now(), Vec::new(), HashSet::new());
        for added in &staged {
            groups.push(self.edits_for(services, added, &mut file_names).await);
        }
        let wait = EditWait { copies: self.options.wait, local: self.options.local };
        let edits = groups.iter().map(|group| group.clone().unwrap_or_default()).collect();
        let EditOutcome { mut version, groups: paths } = services.tree.edit(&self.tree, edits, wait).await?;
        version.report.min = staged.iter().map(|added| added.replicas.min).fold(version.report.min, u8::min);
        let mut changed = confirm(services, &version, &self.options).await;
        let root = short_reference(services, &version.publication);
        let outcomes = staged.into_iter().zip(groups).zip(paths).map(|((added, group), path)| {
            group?;
            Ok(Added {
                stored_as: Some(join_path(&root, &path?)),
                replicas: ConfirmedCopies { min: version.report.min, ..added.replicas },
                seconds: added.seconds + began.elapsed().as_secs_f64(),
                warnings: std::mem::take(&mut changed.warnings),
                short: changed.short.clone(),
                ..added
            })
        });
        Ok(outcomes.collect())
    }

    async fn edits_for(
        &self,
        services: &Services,
        added: &Added,
        file_names: &mut HashSet<String>,
    ) -> Result<Vec<TreeEdit>> {
        let key = added.key.as_deref().map(str::parse::<RootKey>).transpose();
        let (Ok(cid), Ok(key), Some(file_name)) = (added.cid.parse::<Cid>(), key, added.stored_as.clone()) else {
            return Err(unreadable());
        };
        let root = key.as_ref().map_or(cid, |key| Cid { codec: key.codec, ..cid });
        self.check_key(key.map(|root| root.key))?;
        if !file_names.insert(plain_text::composed(&file_name).into_owned()) && !self.options.keep_both {
            return Err(Error::failed(format!(
                "cannot add {}: an earlier path is also called {file_name}",
                added.path
            ))
            .hint("--keep-both numbers such files"));
        }
        let link = services.tree.link_to(&self.tree, root, added.size).await?;
        let taken = if self.options.keep_both { WhenTaken::KeepBoth } else { WhenTaken::Merge };
        Ok(vec![
            TreeEdit::MakeDirectory { path: self.path.clone(), parents: true },
            TreeEdit::Put { path: [&self.path[..], &[file_name]].concat(), link, taken },
        ])
    }
}

fn unreadable() -> Error {
    Error::usage("The list of files to add is too long or cannot be read")
}

/// Puts staged adds into their folder as one version. The body is a JSON array of their results.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PutStagedRequest {
    /// Options of the adds.
    pub options: AddOptions,
}

impl ApiCommand for PutStagedRequest {
    const PATH: &'static str = "put-staged";
    const SENDS_CONTENT: bool = true;
    type Answer = Result<Added>;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<Result<Added>> {
        let Some(content) = call.content else { return ready(Err(Error::failed("nothing was sent"))).boxed() };
        async move {
            let mut bytes = Vec::new();
            content.take(MAX_STAGED_BYTES).read_to_end(&mut bytes).await.map_err(|_| unreadable())?;
            let staged = serde_json::from_slice(&bytes).map_err(|_| unreadable())?;
            let folder = TargetFolder::find(node.services(), &self.options).await?.ok_or_else(unreadable)?;
            Ok(item_stream(folder.put(node.services(), staged).await?))
        }
        .boxed()
    }
}

//! `add`: reads, stores, replicates and publishes content.

use std::{path::Path, sync::Arc};

use p2p_node_content::ingest::{IngestOutcome, InheritedRules, NeededRules, ReadOptions};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::{AddOptions, Added, ChunkerChoice, ConfirmedCopies, Encryption, SkippedFile},
};
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{
    AddSource, Author, CopyWait, Durability, Fs, KeyChoice, Transaction, TreeParent, TreeRequest,
    folder_base::{FolderId, identify_async},
};
use p2p_protocol::chunker::ChunkerKind;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};

use super::{
    ApiCommand, CommandContext, CommandResult, add_into::TargetFolder, no_content, receipt, single_item, sites,
};
use crate::wire::WirePath;

const ENCRYPTION_NOTE: &str = "encrypted on the disks and on the way; every machine of this network can read it";

/// Request for `add PATH`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AddRequest {
    /// Absolute path to add.
    pub path: WirePath,
    /// The path as the user typed it.
    pub shown: String,
    /// Options of the add.
    pub options: AddOptions,
}

impl ApiCommand for AddRequest {
    const PATH: &'static str = "add";
    const USES_PATHS: bool = true;
    type Answer = Added;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Added> {
        let Self { path: WirePath(path), shown, options } = self;
        // A name that is not UTF-8 is rejected later, during reading.
        let label = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let folder = if options.name.is_some() { identify_async(&path).await } else { None };
        let adding = Adding { node: &node, options: &options, label, shown: &shown, folder };
        Ok(single_item(adding.run(AddSource::Path(&path), &call.progress).await?))
    }
}

/// Request for `add -`. The content is the request body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AddStreamRequest {
    /// Options of the add.
    pub options: AddOptions,
}

impl ApiCommand for AddStreamRequest {
    const PATH: &'static str = "add-stream";
    const SENDS_CONTENT: bool = true;
    type Answer = Added;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Added> {
        let content = call.content.ok_or_else(no_content)?;
        check_no_folder(&self.options)?;
        let adding = Adding { node: &node, options: &self.options, label: "", shown: "-", folder: None };
        Ok(single_item(adding.run(AddSource::Stream(content), &call.progress).await?))
    }
}

/// Converts the user's options to ingest options.
pub fn read_options(options: &AddOptions, keep_going: bool) -> ReadOptions {
    let chunker = match options.chunker {
        ChunkerChoice::Size(bytes) => ChunkerKind::Fixed { bytes },
        ChunkerChoice::Fastcdc => ChunkerKind::FastCdc,
    };
    ReadOptions {
        chunker,
        preserve: options.preserve,
        attributes: false,
        inherited: Arc::default(),
        key: None,
        exclude: options.exclude.clone(),
        one_file_system: options.one_file_system,
        no_dereference: options.no_dereference,
        keep_going: options.keep_going.unwrap_or(keep_going),
        dry_run: false,
        reread: options.reread,
    }
}

/// Refuses `--into` for content that has no file name.
pub(super) fn check_no_folder(options: &AddOptions) -> Result<()> {
    let refusal = || Error::usage("A stream has no file name, which --into needs").hint("save it as a file first");
    options.into.as_ref().map_or(Ok(()), |_| Err(refusal()))
}

pub(super) fn copy_wait(options: &AddOptions) -> CopyWait {
    CopyWait { copies: options.wait, local: options.local, leaves_slow: false }
}

/// Begins the transaction for an add that publishes a whole tree as a new version. `folder` identifies the local source
/// folder, if there is one.
pub(super) async fn begin_tree(fs: &Fs, options: &AddOptions, folder: Option<FolderId>) -> Result<Transaction> {
    let request = TreeRequest {
        name: options.name.clone(),
        parent: if options.replace { TreeParent::Everything } else { TreeParent::Recalled },
        folder,
        keep: options.keep,
        replicas: options.replicas,
        key: match options.encrypt {
            None => KeyChoice::Inherited,
            Some(Encryption::Random) => KeyChoice::Random,
            Some(Encryption::Convergent) => KeyChoice::Convergent,
        },
        preserve: (options.preserve || options.no_preserve).then_some(options.preserve),
        allow_empty: options.allow_empty,
        is_resumed: false,
        wait: copy_wait(options),
    };
    Ok(fs.writer().begin_tree(request, Author::Command).await?)
}

/// The path that an add reads, as far as it determines what the add inherits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AddedPath {
    path: WirePath,
    needs: NeededRules,
    /// Whether an empty `--exclude` ends the patterns of stopped folders.
    forgets_stopped: bool,
}

impl AddedPath {
    /// Describes the absolute `path` of an add with these `options`.
    pub async fn at(path: &Path, options: &AddOptions) -> Self {
        let owned = path.to_owned();
        let forgets_stopped = options.exclude.iter().any(String::is_empty);
        let needs = tokio::task::spawn_blocking(move || NeededRules {
            patterns: !forgets_stopped && owned.is_dir(),
            modes: !p2p_node_platform::stores_modes(&owned),
        });
        let needs = needs.await.unwrap_or(NeededRules { patterns: true, modes: false });
        Self { path: WirePath(path.to_owned()), needs, forgets_stopped }
    }

    /// Returns the rules for an add into the stored folder `into`, whose version's patterns apply too.
    pub(super) async fn rules_inside(self, node: &LocalNode, into: &TargetFolder) -> Result<InheritedRules> {
        let mut outer = Vec::new();
        if self.needs.patterns {
            let mut path = into.path.clone();
            path.extend(self.path.0.file_name().map(|name| name.to_string_lossy().into_owned()));
            outer = into.transaction.patterns_below(&path).await?;
        }
        Ok(InheritedRules { outer, ..self.inherited_rules(node, &into.transaction).await? })
    }

    pub(super) async fn inherited_rules(self, node: &LocalNode, transaction: &Transaction) -> Result<InheritedRules> {
        let is_encrypted = transaction.is_encrypted();
        let inner = node.folders().inner_folders(self.path.0, is_encrypted, self.forgets_stopped).await?;
        let stored = transaction.inherited_rules(self.needs).await.map_err(|why| match self.needs {
            NeededRules { patterns: true, modes: false } => Error::from(why).hint(
                "the previous version's exclude patterns are needed: connect a machine that has it, or pass \
                 --exclude '' and all patterns that should apply",
            ),
            _ => why.into(),
        })?;
        Ok(InheritedRules { inner, ..stored })
    }
}

/// The state of one `add` command, whatever the source of its content.
pub(super) struct Adding<'a> {
    pub(super) node: &'a LocalNode,
    pub(super) options: &'a AddOptions,
    /// The content's file name, or empty.
    pub(super) label: &'a str,
    /// The content's path as the user typed it.
    pub(super) shown: &'a str,
    pub(super) folder: Option<FolderId>,
}

impl Adding<'_> {
    /// Stores the content, then either publishes it as a whole tree or places it in the `--into` folder.
    pub(super) async fn run(self, source: AddSource<'_>, progress: &watch::Sender<JobProgress>) -> Result<Added> {
        let Self { node, options, label, shown, folder } = self;
        let (fs, began) = (node.fs(), Instant::now());
        let mut read = read_options(options, node.keeps_going());
        let path = if let AddSource::Path(path) = source { Some(AddedPath::at(path, options).await) } else { None };
        if let Some(mut into) = TargetFolder::find(fs, options).await? {
            if label.is_empty() {
                return Err(Error::usage(format!("{shown} does not end in a UTF-8 file name, which --into needs")));
            }
            if let Some(path) = path {
                read.inherited = path.rules_inside(node, &into).await?.into();
            }
            let content = into.transaction.add(source, label, shown, read, progress).await?;
            let attributes = content.attributes.map(|root| root.to_string());
            let mut staged = describe(content, &into.transaction, options, shown, began);
            staged.attributes = attributes;
            // Until the content is placed in the target folder, `stored_as` holds only its file name.
            staged.stored_as = Some(label.to_owned());
            return if options.stage { Ok(staged) } else { into.put(fs, vec![staged], progress).await?.remove(0) };
        }
        let mut transaction = begin_tree(fs, options, folder).await?;
        if let Some(path) = path {
            read.inherited = path.inherited_rules(node, &transaction).await?.into();
        }
        let content = transaction.add(source, label, shown, read, progress).await?;
        let mut added = describe(content, &transaction, options, shown, began);
        let receipt = transaction.commit(Durability::Copies).await?;
        let mut changed = receipt::changed(fs, &receipt, options);
        sites::wait(fs, &receipt, options, &mut changed, progress).await;
        if options.encrypt.is_some() && options.name.is_some() && fs.names().shares_names() {
            added.notes.push(ENCRYPTION_NOTE.to_owned());
        }
        added.notes.extend(receipt::removal_note(fs, &receipt).await);
        added.notes.extend(receipt::notes(fs, &receipt));
        added.seconds = began.elapsed().as_secs_f64();
        added.warnings = changed.warnings;
        added.short = changed.short;
        Ok(added)
    }
}

/// Builds the `add` result for content that `transaction` has stored.
fn describe(
    content: IngestOutcome,
    transaction: &Transaction,
    options: &AddOptions,
    shown: &str,
    began: Instant,
) -> Added {
    let IngestOutcome { root, size, chunks, chunks_new, report, skipped, mut notes, unmatched, .. } = content;
    if transaction.replicas() > 1 {
        notes.extend(sites::backlog_note(report.bytes_for_sites, options));
    }
    let replicas = ConfirmedCopies::new(transaction.replicas(), report.min);
    let mut added = Added::new(root, transaction.key(), shown.to_owned(), replicas);
    added.size = size;
    added.chunks = chunks;
    added.chunks_new = chunks_new;
    added.seconds = began.elapsed().as_secs_f64();
    added.skipped = skipped.into_iter().map(SkippedFile::of).collect();
    added.notes = notes;
    added.unmatched = unmatched;
    added
}

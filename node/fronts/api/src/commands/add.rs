//! `add`: reads, stores, replicates and publishes content.

use std::sync::Arc;

use futures::{FutureExt as _, future::ready};
use p2p_node_cluster::{
    copies::replicate::{ReplicationOptions, ReplicationReport},
    names::catalogue::PublicationDraft,
};
use p2p_node_content::ingest::{AddPlan, IngestOutcome, NoPreviousVersion, ReadOptions};
use p2p_node_fs::tree::remember_keep;
use p2p_node_local::{
    error::{Error, Result},
    messages::machines,
    node::{LocalNode, Services},
    report::{AddOptions, Added, ChunkerChoice, ConfirmedCopies, Encryption, SkippedFile},
};
use p2p_node_util::plain_text;
use p2p_protocol::{
    Cid, Codec,
    catalogue::{ContentKind, VersionParent, check_name},
    chunker::ChunkerKind,
    seal::{ContentKey, RootKey},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    ApiCommand, CommandContext, ResponseFuture,
    add_into::TargetFolder,
    parent::{AddParent, PublishedAdd, identify},
    previous_version::LocalPreviousVersion,
    publish, single_item,
};
use crate::wire::WirePath;

/// Default number of versions kept per name.
const DEFAULT_KEEP: u64 = 10;

/// `add PATH`.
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

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<Added> {
        let Self { path: WirePath(path), shown, mut options } = self;
        async move {
            let (services, began) = (node.services(), Instant::now());
            // A name that is not UTF-8 is rejected later, during reading.
            let label = path.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
            let mut read = read_options(&options, node.keeps_going());
            if let Some(into) = TargetFolder::find(services, &options).await? {
                read.key = into.key();
                // Folders are merged, so unreadable files stay as they are.
                let (plan, previous) = (into.plan(services, &label, &shown).await?, Arc::new(NoPreviousVersion));
                let ingested = services.ingest.add_path(&path, &shown, plan, read, previous, &call.progress).await?;
                return Ok(single_item(into.finish(services, ingested, label, shown).await?));
            }
            validate_options(services, &mut options)?;
            let folder = if options.name.is_some() { identify(&path).await } else { None };
            let parent = AddParent::find(services, &options, folder).await;
            read.key = match options.encrypt {
                None | Some(Encryption::Random) => parent.key(&node.membership(), options.encrypt.is_some()),
                Some(Encryption::Convergent) => {
                    // The content is read twice, because the key is needed before the first chunk is built.
                    let root = services.ingest.root_of(&path, &shown, read.clone()).await?;
                    Some(node.membership().content_key(&root))
                }
            };
            let key = read.key.clone();
            let plan = plan_add(services, &options, &label).await;
            let ingested = {
                let previous = Arc::new(LocalPreviousVersion::for_key(&node, &parent, key.as_ref()));
                services.ingest.add_path(&path, &shown, plan, read, previous, &call.progress).await?
            };
            Ok(single_item(publish_added(&node, ingested, (key, &parent), &options, label, shown, began).await?))
        }
        .boxed()
    }
}

/// `add -`. The content is the request body.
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

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<Added> {
        let mut options = self.options;
        let Some(content) = call.content else { return ready(Err(Error::failed("nothing was sent"))).boxed() };
        async move {
            let (services, began) = (node.services(), Instant::now());
            validate_options(services, &mut options)?;
            let mut read = read_options(&options, false);
            let parent = AddParent::find(services, &options, None).await;
            read.key = match options.encrypt {
                None | Some(Encryption::Random) => parent.key(&node.membership(), options.encrypt.is_some()),
                Some(Encryption::Convergent) => {
                    return Err(Error::usage(
                        "Convergent encryption reads the content twice, which is not possible with standard input",
                    )
                    .hint("leave =convergent out, or add a file"));
                }
            };
            let key = read.key.clone();
            let ingested = services
                .ingest
                .add_stream(content, plan_add(services, &options, "").await, read, &call.progress)
                .await?;
            Ok(single_item(
                publish_added(&node, ingested, (key, &parent), &options, String::new(), "-".to_owned(), began).await?,
            ))
        }
        .boxed()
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
        key: None,
        exclude: options.exclude.clone(),
        one_file_system: options.one_file_system,
        no_dereference: options.no_dereference,
        keep_going: options.keep_going.unwrap_or(keep_going),
        dry_run: false,
        reread: options.reread,
    }
}

/// Rejects an add that could not be published, before anything is read. Normalises the name to its [`published_form`].
pub(super) fn validate_options(services: &Services, options: &mut AddOptions) -> Result<()> {
    if options.into.is_some() {
        return Err(Error::usage("A stream has no file name, which --into needs").hint("save it as a file first"));
    }
    if let Some(name) = &mut options.name {
        *name = published_form(services, name);
    }
    let options = &*options;
    if let Some(name) = &options.name {
        check_name(name).map_err(|error| Error::usage(format!("the name {name:?} cannot be used: {error}")))?;
    }
    Ok(services.catalogue.check_quota(options.name.as_deref(), versions_to_keep(options))?)
}

/// Returns the Unicode form in which `name` is already published, or else NFC. The forms look identical to users.
pub(super) fn published_form(services: &Services, name: &str) -> String {
    let known = plain_text::unicode_forms(name).into_iter().find(|form| !services.catalogue.by_name(form).is_empty());
    known.unwrap_or_else(|| plain_text::composed(name).into_owned())
}

fn versions_to_keep(options: &AddOptions) -> u64 {
    options.keep.unwrap_or(DEFAULT_KEEP)
}

/// Plans how the content with this file name is stored.
pub(super) async fn plan_add(services: &Services, options: &AddOptions, label: &str) -> AddPlan {
    let replication = ReplicationOptions {
        wanted: options.replicas.unwrap_or(services.replicas),
        wait: options.wait,
        local: options.local,
    };
    if !options.local {
        services.locate.discovered().await;
    }
    let baseline = Some(services.baselines.query(options.name.as_deref(), label, replication));
    AddPlan { replication, form: services.manifest_form().await, baseline }
}

/// Publishes the ingested content and reports how well it is replicated.
pub(super) async fn publish_added(
    node: &LocalNode,
    mut ingested: IngestOutcome,
    (key, parent): (Option<ContentKey>, &AddParent),
    options: &AddOptions,
    label: String,
    shown: String,
    began: Instant,
) -> Result<Added> {
    let (services, membership) = (node.services(), node.membership());
    check_not_emptied(parent, &ingested, options, &shown)?;
    let wanted = options.replicas.unwrap_or(services.replicas);
    let key = key.map(|key| RootKey { codec: ingested.root.codec, key });
    if key.is_some() {
        (ingested.root.codec, ingested.kind) = (Codec::Raw, ContentKind::Sealed);
    }
    let root = ingested.root;
    let label = match label.as_str() {
        // A file name would leak information about encrypted content.
        _ if key.is_some() => root.to_string(),
        "" if options.name.is_some() => root.to_string(),
        "" => default_label(services, &root),
        _ => label,
    };
    let draft = PublicationDraft {
        name: options.name.clone(),
        label,
        root,
        kind: ingested.kind,
        size: ingested.size,
        replicas: wanted,
        chunks: ingested.chunks,
        listing: ingested.listing,
        keep: versions_to_keep(options),
        // All members can read named content; unnamed content needs the printed key.
        wrapped_key: key.as_ref().filter(|_| options.name.is_some()).and_then(|key| membership.wrap(key)),
        parent: VersionParent::Unknown,
    };
    if let Some(name) = &options.name {
        remember_keep(&services.catalogue, name, draft.keep).await?;
    }
    let PublishedAdd { publication, warning, note } = parent.publish(services, draft).await?;
    ingested.notes.extend(note);
    if let Some(baseline) = &ingested.baseline {
        baseline.record(&publication, ingested.report.min).await;
    }
    let unconfirmed = if options.local {
        publish::ConfirmMessages::default()
    } else {
        publish::confirm(services, &publication, options.wait.map_or(wanted, |wait| wait.min(wanted))).await
    };
    // A provider record helps readers find the publisher. It is only a hint, and announcing it fails on a lone node.
    let network = services.network.clone();
    drop(services.top_tasks.task(async move {
        if let Err(error) = network.provide(root.hash.to_bytes().to_vec()).await {
            tracing::debug!(%root, %error, "the root was not announced as a provider record");
        }
    }));
    let name = |peer: &_| services.locate.display_name(peer);
    let reasons = publish::format_failures(&ingested.report.failures, &services.locate.missing(), name);
    let (mut warnings, short) = assess_copies(&ingested.report, &reasons, wanted, options);
    let short = short.or(unconfirmed.short);
    warnings.extend(unconfirmed.warning.into_iter().chain(warning));
    Ok(Added {
        cid: root.to_string(),
        key: key.map(|key| key.to_text().to_string()),
        path: shown,
        size: ingested.size,
        chunks: ingested.chunks,
        chunks_new: ingested.chunks_new,
        replicas: ConfirmedCopies { wanted, min: ingested.report.min },
        seconds: began.elapsed().as_secs_f64(),
        warnings,
        short,
        skipped: ingested.skipped.into_iter().map(SkippedFile::of).collect(),
        notes: ingested.notes,
        stored_as: None,
    })
}

/// Refuses to replace a name's content with empty content, unless allowed. Empty input usually means a failed producer,
/// and an empty directory an unmounted disk.
fn check_not_emptied(parent: &AddParent, ingested: &IngestOutcome, options: &AddOptions, shown: &str) -> Result<()> {
    let is_empty =
        ingested.size == 0 && (shown == "-" || ingested.kind == ContentKind::Directory && ingested.chunks == 1);
    let Some(name) = options.name.as_deref().filter(|_| is_empty && !options.allow_empty) else { return Ok(()) };
    if parent.previous.as_ref().is_none_or(|previous| previous.size == 0) {
        return Ok(());
    }
    let what = if shown == "-" { "Standard input was empty".to_owned() } else { format!("{shown} is empty") };
    Err(Error::refused(format!("{what}, and {name} has content: it was left unchanged"))
        .hint("use --allow-empty to add an empty version"))
}

/// Returns the label for content without a file name: this node's earlier label for it, or else its CID.
fn default_label(services: &Services, root: &Cid) -> String {
    let local = services.network.local();
    let own =
        services.catalogue.by_root(root).into_iter().find(|entry| entry.publisher == local && entry.name.is_none());
    own.map_or_else(|| root.to_string(), |entry| entry.label)
}

/// Returns warnings about the copies, and the error for exit code 5, if any. `reasons` names the machines that did not
/// take a copy.
pub(super) fn assess_copies(
    report: &ReplicationReport,
    reasons: &str,
    wanted: u8,
    options: &AddOptions,
) -> (Vec<String>, Option<String>) {
    if options.local {
        return (Vec::new(), None);
    }
    let required = options.wait.unwrap_or(wanted);
    let available = u8::try_from(report.seen).unwrap_or(u8::MAX);
    let min = report.min;
    if options.wait.is_some_and(|wait| wait > available) {
        let short = format!(
            "--wait {required} asks for more copies than there are machines ({available}): {min} of \
             {required} were confirmed{reasons}"
        );
        return (Vec::new(), Some(short));
    }
    if options.wait.is_some_and(|wait| wait > wanted) {
        // Copies beyond the replica count would not be kept, so they do not count.
        let short = format!(
            "--wait {required} asks for more copies than are made ({wanted}; use --replicas {required}): {min} of \
             {required} were confirmed{reasons}"
        );
        return (Vec::new(), Some(short));
    }
    if min < required.min(available) {
        let short =
            format!("only {min} of {required} copies were confirmed: some machines did not take their copy{reasons}");
        return (Vec::new(), Some(short));
    }
    if min < wanted && options.wait.is_none() {
        return (vec![too_few_machines(min, wanted)], None);
    }
    (Vec::new(), None)
}

/// Returns the warning for a network that has fewer machines than `wanted` copies.
fn too_few_machines(copies: u8, wanted: u8) -> String {
    let rest = match (wanted - copies, wanted) {
        (1, 2) => "The second copy is made when a second machine joins.".to_owned(),
        (1, 3) => "The third copy is made when a third machine joins.".to_owned(),
        (1, _) => "The last copy is made when another machine joins.".to_owned(),
        (missing, _) => format!("The other {missing} copies are made when more machines join."),
    };
    format!("Kept on {}. {rest}", machines(copies.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(min: u8, seen: usize) -> ReplicationReport {
        ReplicationReport { min, seen, failures: Vec::new(), is_here: true }
    }

    #[test]
    fn fewer_peers_than_copies_is_a_warning() {
        let (warnings, short) = assess_copies(&report(1, 1), "", 3, &AddOptions::default());
        assert_eq!((warnings.len(), short), (1, None));
        assert_eq!(warnings, ["Kept on 1 machine. The other 2 copies are made when more machines join."]);
    }

    #[test]
    fn a_peer_that_did_not_take_its_copy_is_exit_code_5() {
        let away = " (laptop: no room)";
        let (warnings, short) = assess_copies(&report(2, 3), away, 3, &AddOptions::default());
        assert!(warnings.is_empty());
        assert!(short.is_some_and(|short| short.contains(away)), "the message names the machine");
        let enough = assess_copies(&report(3, 5), "", 3, &AddOptions::default());
        assert_eq!(enough, (Vec::new(), None));
    }

    #[test]
    fn wait_sets_the_required_number_of_copies() {
        let waiting = |wait| AddOptions { wait: Some(wait), ..AddOptions::default() };
        assert!(assess_copies(&report(2, 2), "", 3, &waiting(4)).1.is_some(), "more than there are");
        assert_eq!(
            assess_copies(&report(2, 5), "", 3, &waiting(2)),
            (Vec::new(), None),
            "the rest goes on in the background"
        );
        assert!(assess_copies(&report(1, 5), "", 3, &waiting(2)).1.is_some(), "fewer than asked");
        let short = assess_copies(&report(3, 5), "", 3, &waiting(4)).1.expect("only three copies are made");
        assert!(short.contains("--replicas 4") && !short.contains("did not take"), "{short}");
        let short = assess_copies(&report(3, 5), "", 3, &waiting(9)).1.expect("there are five");
        assert!(short.contains("machines (5)"), "{short}");
    }
}

//! `add`: reads, stores, has copies made, publishes.

use std::sync::Arc;

use futures::{FutureExt as _, future::ready};
use p2p_protocol::{
    Cid, Codec,
    admission::Membership,
    catalogue::{Kind, check_name},
    chunker::ChunkerKind,
    seal::{ContentKey, RootKey},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Answering, Call, Verb,
    earlier::{self, Before},
    one, publish,
};
use crate::{
    error::{Error, Result},
    front::api::wire::WirePath,
    node::{Node, Rooms},
    plain_text,
    report::{AddOptions, Added, ChunkerChoice, Copies, Encryption, Skipped},
    service::{
        catalogue::Draft,
        ingest::{Ingested, ReadOptions, Selection},
        replicate::{Report, Wish},
    },
};

/// Versions of a name that stay, where the caller does not say.
const KEEP: u64 = 10;

/// `add PATH`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AddRequest {
    /// Absolute.
    pub path: WirePath,
    /// As the caller wrote it.
    pub shown: String,
    /// How.
    pub options: AddOptions,
}

impl Verb for AddRequest {
    const PATH: &'static str = "add";
    const USES_PATHS: bool = true;
    type Answer = Added;

    fn answer(self, node: Node, call: Call) -> Answering<Added> {
        let Self { path: WirePath(path), shown, mut options } = self;
        async move {
            let (rooms, began) = (node.rooms(), Instant::now());
            check(rooms, &mut options)?;
            // A name that is no text is refused when it is read.
            let label = path.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
            let mut read = read_options(&options, node.keeps_going());
            let new_key = || ContentKey::new(rand::random());
            read.key = match options.encrypt {
                None => None,
                Some(Encryption::Random) => {
                    let known = earlier::key(rooms, &node.membership(), options.name.as_deref());
                    Some(known.unwrap_or_else(new_key))
                }
                Some(Encryption::Convergent) => {
                    // Read twice: the key has to be known before the first chunk is made.
                    let root = rooms.ingest.root_of(&path, &shown, read.clone()).await?;
                    Some(node.membership().content_key(&root))
                }
            };
            let key = read.key.clone();
            let ingested = {
                let before = Arc::new(Before::continued(&node, options.name.as_deref(), key.as_ref()));
                rooms.ingest.add_path(&path, &shown, wish(rooms, &options), read, before, &call.progress).await?
            };
            Ok(one(conclude(rooms, ingested, (key, &node.membership()), &options, label, shown, began).await?))
        }
        .boxed()
    }
}

/// `add -`, whose content follows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AddStreamRequest {
    /// How.
    pub options: AddOptions,
}

impl Verb for AddStreamRequest {
    const PATH: &'static str = "add-stream";
    const SENDS_CONTENT: bool = true;
    type Answer = Added;

    fn answer(self, node: Node, call: Call) -> Answering<Added> {
        let mut options = self.options;
        let Some(content) = call.content else { return ready(Err(Error::failed("nothing was sent"))).boxed() };
        async move {
            let (rooms, began) = (node.rooms(), Instant::now());
            check(rooms, &mut options)?;
            let mut read = read_options(&options, false);
            read.key = match options.encrypt {
                None => None,
                Some(Encryption::Random) => Some(ContentKey::new(rand::random())),
                Some(Encryption::Convergent) => {
                    return Err(Error::usage(
                        "Standard input cannot be encrypted by its content, which is read only once",
                    )
                    .hint("leave =convergent out, or add a file"));
                }
            };
            let key = read.key.clone();
            let ingested = rooms.ingest.add_stream(content, wish(rooms, &options), read, &call.progress).await?;
            Ok(one(conclude(
                rooms,
                ingested,
                (key, &node.membership()),
                &options,
                String::new(),
                "-".to_owned(),
                began,
            )
            .await?))
        }
        .boxed()
    }
}

/// How content is read, from what the user asked for.
pub(in crate::front) fn read_options(options: &AddOptions, keep_going: bool) -> ReadOptions {
    let chunker = match options.chunker {
        ChunkerChoice::Size(bytes) => ChunkerKind::Fixed { bytes },
        ChunkerChoice::Fastcdc => ChunkerKind::FastCdc,
    };
    let selection = Selection {
        exclude: options.exclude.clone(),
        one_file_system: options.one_file_system,
        no_dereference: options.no_dereference,
        keep_going: options.keep_going.unwrap_or(keep_going),
        dry_run: false,
    };
    ReadOptions { chunker, preserve: options.preserve, key: None, selection }
}

/// What could not be published is refused before anything is read. A name gets its [`published_form`].
pub(super) fn check(rooms: &Rooms, options: &mut AddOptions) -> Result<()> {
    if let Some(name) = &mut options.name {
        *name = published_form(rooms, name);
    }
    let options = &*options;
    if let Some(name) = &options.name {
        check_name(name).map_err(|error| Error::usage(format!("the name {name:?} cannot be published: {error}")))?;
    }
    Ok(rooms.catalogue.check_room(options.name.as_deref(), keep(options))?)
}

/// The Unicode form in which `name` is published already, or else the composed one: people see no difference.
pub(super) fn published_form(rooms: &Rooms, name: &str) -> String {
    let known = plain_text::forms(name).into_iter().find(|form| !rooms.catalogue.by_name(form).is_empty());
    known.unwrap_or_else(|| plain_text::composed(name).into_owned())
}

fn keep(options: &AddOptions) -> u64 {
    options.keep.unwrap_or(KEEP)
}

pub(super) fn wish(rooms: &Rooms, options: &AddOptions) -> Wish {
    Wish { wanted: options.replicas.unwrap_or(rooms.replicas), wait: options.wait, local: options.local }
}

/// Publishes what is safe now, and says how safe it is.
pub(super) async fn conclude(
    rooms: &Rooms,
    mut ingested: Ingested,
    (key, membership): (Option<ContentKey>, &Membership),
    options: &AddOptions,
    label: String,
    shown: String,
    began: Instant,
) -> Result<Added> {
    check_emptied(rooms, &ingested, options, &shown)?;
    let wanted = options.replicas.unwrap_or(rooms.replicas);
    let key = key.map(|key| RootKey { codec: ingested.root.codec, key });
    if key.is_some() {
        (ingested.root.codec, ingested.kind) = (Codec::Raw, Kind::Sealed);
    }
    let root = ingested.root;
    let label = match label.as_str() {
        // What it is called says something of it.
        _ if key.is_some() => root.to_string(),
        "" => known_label(rooms, &root),
        _ => label,
    };
    let draft = Draft {
        name: options.name.clone(),
        label,
        root,
        kind: ingested.kind,
        size: ingested.size,
        replicas: wanted,
        chunks: ingested.chunks,
        listing: ingested.listing,
        keep: keep(options),
        // Whoever may know the name may read it; without one only who is given the key.
        wrapped_key: key.as_ref().filter(|_| options.name.is_some()).and_then(|key| membership.wrap(key)),
    };
    let publication = rooms.catalogue.publish(draft).await?;
    let unconfirmed = if options.local {
        publish::Told::default()
    } else {
        publish::confirm(rooms, &publication, options.wait.map_or(wanted, |wait| wait.min(wanted))).await
    };
    // A provider record helps readers of other networks' sizes find the publisher; it is a hint, not a promise, and
    // a lone node has nobody to tell.
    let network = rooms.network.clone();
    drop(rooms.top.task(async move {
        if let Err(error) = network.provide(root.hash.to_bytes().to_vec()).await {
            tracing::debug!(%root, %error, "the root was not announced as a provider record");
        }
    }));
    let name = |peer: &_| rooms.locate.display_name(peer);
    let because = publish::because(&ingested.report.failures, &rooms.locate.missing(), name);
    let (mut warnings, short) = assess(&ingested.report, &because, wanted, options);
    let short = short.or(unconfirmed.short);
    warnings.extend(unconfirmed.warning);
    Ok(Added {
        cid: root.to_string(),
        key: key.map(|key| key.to_text().to_string()),
        path: shown,
        size: ingested.size,
        chunks: ingested.chunks,
        chunks_new: ingested.chunks_new,
        replicas: Copies { wanted, min: ingested.report.min },
        seconds: began.elapsed().as_secs_f64(),
        warnings,
        short,
        skipped: ingested.skipped.into_iter().map(Skipped::of).collect(),
        notes: ingested.notes,
    })
}

/// A program that failed gives nothing, and a disk that is not there is an empty directory: neither is to follow on what a
/// name has, unless the user says so.
fn check_emptied(rooms: &Rooms, ingested: &Ingested, options: &AddOptions, shown: &str) -> Result<()> {
    let nothing = ingested.size == 0 && (shown == "-" || ingested.kind == Kind::Directory && ingested.chunks == 1);
    let Some(name) = options.name.as_deref().filter(|_| nothing && !options.allow_empty) else { return Ok(()) };
    let local = rooms.network.local();
    if !rooms.catalogue.by_name(name).iter().any(|entry| entry.publisher == local && entry.size > 0) {
        return Ok(());
    }
    let what = if shown == "-" { "Standard input was empty".to_owned() } else { format!("{shown} is empty") };
    Err(Error::refused(format!("{what}, and {name} has content: it stays as it is"))
        .hint("--allow-empty makes nothing its next version"))
}

/// What standard input is called, which has no name: what this node called these bytes before, or their address.
fn known_label(rooms: &Rooms, root: &Cid) -> String {
    let local = rooms.network.local();
    let own = rooms.catalogue.by_root(root).into_iter().find(|entry| entry.publisher == local && entry.name.is_none());
    own.map_or_else(|| root.to_string(), |entry| entry.label)
}

/// What is to be said of the copies: warnings, or what makes the exit code 5.
/// `because` names the machines that did not take a copy.
fn assess(report: &Report, because: &str, wanted: u8, options: &AddOptions) -> (Vec<String>, Option<String>) {
    if options.local {
        return (Vec::new(), None);
    }
    let asked = options.wait.unwrap_or(wanted);
    let there = u8::try_from(report.seen).unwrap_or(u8::MAX);
    let min = report.min;
    if options.wait.is_some_and(|wait| wait > there) {
        let short = format!(
            "--wait {asked} asks for more copies than there are storing peers ({there}): {min} of {asked} were confirmed{because}"
        );
        return (Vec::new(), Some(short));
    }
    if options.wait.is_some_and(|wait| wait > wanted) {
        // Confirmed copies beyond those that anybody would keep are none.
        let short = format!(
            "--wait {asked} asks for more copies than are made ({wanted}; --replicas {asked} makes as many): {min} of {asked} were confirmed{because}"
        );
        return (Vec::new(), Some(short));
    }
    if min < asked.min(there) {
        let short =
            format!("only {min} of {asked} copies were confirmed: peers that should hold one did not take it{because}");
        return (Vec::new(), Some(short));
    }
    if min < wanted && options.wait.is_none() {
        let peers = if there == 1 { "1 storing peer".to_owned() } else { format!("{there} storing peers") };
        return (
            vec![format!(
                "there are {min} of {wanted} copies: the network has {peers}; the rest are made by themselves as peers join"
            )],
            None,
        );
    }
    (Vec::new(), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(min: u8, seen: usize) -> Report {
        Report { min, seen, failures: Vec::new() }
    }

    #[test]
    fn fewer_peers_than_copies_is_a_warning() {
        let (warnings, short) = assess(&report(1, 1), "", 3, &AddOptions::default());
        assert_eq!((warnings.len(), short), (1, None));
        assert!(warnings.iter().all(|warning| warning.contains("1 of 3 copies")), "{warnings:?}");
    }

    #[test]
    fn a_peer_that_did_not_take_its_copy_is_exit_code_5() {
        let away = " (laptop: no room)";
        let (warnings, short) = assess(&report(2, 3), away, 3, &AddOptions::default());
        assert!(warnings.is_empty());
        assert!(short.is_some_and(|short| short.contains(away)), "it says who");
        let enough = assess(&report(3, 5), "", 3, &AddOptions::default());
        assert_eq!(enough, (Vec::new(), None));
    }

    #[test]
    fn wait_asks_for_what_it_says() {
        let waiting = |wait| AddOptions { wait: Some(wait), ..AddOptions::default() };
        assert!(assess(&report(2, 2), "", 3, &waiting(4)).1.is_some(), "more than there are");
        assert_eq!(assess(&report(2, 5), "", 3, &waiting(2)), (Vec::new(), None), "the rest goes on in the background");
        assert!(assess(&report(1, 5), "", 3, &waiting(2)).1.is_some(), "fewer than asked");
        let short = assess(&report(3, 5), "", 3, &waiting(4)).1.expect("nobody makes four");
        assert!(short.contains("--replicas 4") && !short.contains("did not take"), "{short}");
        let short = assess(&report(3, 5), "", 3, &waiting(9)).1.expect("there are five");
        assert!(short.contains("storing peers (5)"), "{short}");
    }
}

//! Manages share links, which give access to one file or folder without a login (`protocol/SPEC.md`, "Share links").
//!
//! Every machine of a private network has the whole [`table`] of links, which peers exchange together with their status
//! reports.

pub(crate) mod reviews;
pub(crate) mod revocations;
mod table;

use std::{
    net::SocketAddr,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats, UnreadableRecords};
use p2p_node_util::{boxed, lock, wording::counted};
use p2p_node_vfs::{FsError, GapKind, GrantState, OmittedEntries, PathAnchor, SaveGap, SaveState, ViewedEntry};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(crate) use self::table::ShareTable;
use self::table::{LinkSharer, MAX_LINKS, ShareLink, id_of};
use crate::{
    calendar::DAY,
    error::{Error, Result},
    health,
    identity::{io_error, scope::LoginScope, web},
    node::LocalNode,
    report::{LinkReach, ShareLine, rfc3339},
    settings::Settings,
};

/// The share links file in the data directory. If it is lost, the links are fetched again from the peers.
const FILE: LocalStateFile<SavedShares> = LocalStateFile::json(
    "shares.json",
    RecordPurpose { what: "the shared links", loss: "revokes the links that no other machine knows" },
);
pub(crate) const FORMATS: StoredFormats = &[&FILE];

const MAX_DAYS: u64 = 366;
/// How long a link is valid unless its creator chooses another lifetime.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(7 * DAY);
/// A visit to a link refreshes the table from a peer if the last refresh is at least this many seconds old. This
/// machine may have been asleep when the link was revoked.
const FRESH_SECONDS: u64 = 10;

#[derive(Serialize, Deserialize)]
struct SavedShares {
    network: String,
    links: ShareTable,
}

/// A node's share links, and the addresses at which it serves them.
#[derive(Debug)]
pub(crate) struct Shares {
    pub(crate) table: watch::Sender<ShareTable>,
    /// The public address for links: [`Settings::share_origin`], or else the outside address.
    origin: Option<String>,
    listener: OnceLock<SocketAddr>,
    dashboard: OnceLock<SocketAddr>,
    /// The digest of the table on the disk.
    saved: Mutex<String>,
    /// When the table was last refreshed from a peer, in Unix seconds.
    asked: tokio::sync::Mutex<u64>,
}

impl Shares {
    /// Loads the links. Performs blocking I/O.
    pub(crate) fn open(settings: &Settings, network: &str, unreadable: &UnreadableRecords) -> Self {
        let saved = FILE.load_readable(&settings.data_dir.join(FILE.name), unreadable);
        let table = saved.filter(|saved| saved.network == network).map(|saved| saved.links).unwrap_or_default();
        Self {
            saved: Mutex::new(table.digest()),
            table: watch::Sender::new(table),
            origin: settings.share_origin.as_ref().or(settings.outside_address.as_ref()).map(ToString::to_string),
            listener: OnceLock::new(),
            dashboard: OnceLock::new(),
            asked: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the public address at which this machine serves links, if one is configured.
    pub(crate) fn origin(&self) -> Option<String> {
        self.origin.clone()
    }
}

impl LocalNode {
    /// Records the address of the listener that serves only share links.
    pub fn serve_shares_at(&self, address: SocketAddr) {
        let _earlier = self.shares().listener.set(address);
        self.monitor().review_soon();
    }

    /// Records the address of the dashboard, which also serves share links.
    pub fn serve_dashboard_at(&self, address: SocketAddr) {
        let _earlier = self.shares().dashboard.set(address);
        self.monitor().review_soon();
    }

    /// Returns the origin at which other machines on the local network can reach this machine's links, if there is one.
    pub(crate) fn nearby_origin(&self) -> Option<String> {
        let listener = self.shares().listener.get();
        let reached = web::address_for_others(*listener.or(self.shares().dashboard.get())?)?;
        // A recipient's browser does not trust a certificate that this machine generated, so the listener for links
        // then uses plain HTTP.
        let may_use_tls = listener.is_none() || self.https().is_some_and(|https| !https.is_own());
        Some(if may_use_tls { self.origin_at(reached) } else { format!("http://{reached}") })
    }

    /// Creates a share link, and sends it to the connected machines.
    ///
    /// # Errors
    /// Fails if the reference cannot be read, no listener serves links, or there are too many links.
    #[boxed]
    pub async fn share(&self, reference: &str, lifetime: Duration) -> Result<ShareLine> {
        if !(1..=MAX_DAYS * DAY).contains(&lifetime.as_secs()) {
            return Err(Error::usage(format!("A link must last between 1 second and {MAX_DAYS} days")));
        }
        let (origin, reach) = self.share_origin().ok_or_else(|| {
            Error::refused("This machine does not serve links")
                .hint("start the daemon with --share-listen, or without `--http off`")
        })?;
        let (anchor, reference) = self.fs().anchor(reference).await?;
        if self.shares().table.borrow().is_full(unix_seconds(), self.key_version()) {
            let limit = format!("at most {MAX_LINKS} can be active, or fewer if their folders have very many patterns");
            return Err(Error::refused(format!("There are too many links: {limit}"))
                .hint("`p2p-node share` lists them, and `p2p-node share --stop` revokes one"));
        }
        let secret = format!("{:032x}", rand::random::<u128>());
        let login = self.fs().names().login_mark().map(|login| self.creator_mark(&login.id));
        let exclude = self.fs().names().synced_patterns(anchor.name().unwrap_or_default()).await?;
        let sharer = Some(LinkSharer { peer: self.fs().names().local().to_string(), exclude });
        let link = ShareLink { secret, reference, anchor, key_version: self.key_version(), login, sharer };
        let until = unix_seconds() + lifetime.as_secs();
        let mut line = share_line(&origin, &link, until);
        line.reach = reach;
        line.warnings.extend(reach.map(reach_warning));
        line.warnings.extend(self.omitted_warning(&link).await);
        line.warnings.extend(self.unsaved_warning(&link.anchor).await);
        if !self.fs().names().shares_names() {
            line.warnings.push("In an open network only this machine serves the link.".to_owned());
        }
        line.warnings.extend(self.take_shares(ShareTable::of(link, until)).await.err().map(|why| why.message));
        health::tell_all(self).await;
        Ok(line)
    }

    /// Returns a warning that says how many entries a new link does not serve, if any.
    async fn omitted_warning(&self, link: &ShareLink) -> Option<String> {
        let shared = self.view_link(link).await.ok()?;
        let OmittedEntries { count, example, is_complete } = shared.omitted().await;
        let at_least = if is_complete { "" } else { "at least " };
        let items = counted(count, "hidden or excluded item");
        (count > 0)
            .then(|| format!("The link omits {at_least}{items}, such as {example}. Each can be shared by its path."))
    }

    /// Returns a warning if unsaved changes mean that the link shows different content from what its creator sees, or
    /// works only while this machine is on.
    async fn unsaved_warning(&self, anchor: &PathAnchor) -> Option<String> {
        let name = anchor.name()?;
        let SaveGap { kind, reason, .. } = match self.status().save_briefly(Some(name)).await {
            SaveState::Replicated(_) => return None,
            SaveState::LocalOnly(gaps) => gaps.into_iter().next()?,
            SaveState::Unknown(cause) => return Some(format!("The link to {name} may need this machine: {cause}")),
        };
        Some(match kind {
            GapKind::Changed | GapKind::Sending | GapKind::Blocked => {
                format!(
                    "The link opens the last saved version of {name}, including files you have since deleted. Folder \
                     state: {reason}"
                )
            }
            GapKind::Journal | GapKind::StuckJournal | GapKind::Unacknowledged => {
                format!("The last changes to {name} are only on this machine, so the link needs this machine: {reason}")
            }
        })
    }

    /// Returns the links of all machines that are neither revoked nor expired, ordered by expiry time.
    #[boxed]
    pub async fn list_shares(&self) -> Vec<ShareLine> {
        self.list_shares_in(&LoginScope::default()).await
    }

    /// Returns the [links](Self::list_shares) that a login with this `scope` may see.
    #[boxed]
    pub async fn list_shares_in(&self, scope: &LoginScope) -> Vec<ShareLine> {
        self.refresh_shares().await;
        let (origin, _) = self.share_origin().unwrap_or_default();
        let mut lines = Vec::new();
        for (link, until) in self.open_links().into_iter().filter(|(link, _)| scope.covers(&link.anchor)) {
            let (state, warning) = match self.fs().review_anchor(&link.anchor).await.map(|reviewed| reviewed.state()) {
                Ok(GrantState::Active) => (GrantState::Active, None),
                Ok(GrantState::Sleeping) => {
                    (GrantState::Sleeping, Some("was moved or removed, so its link shows nothing until it is back"))
                }
                Ok(GrantState::Ended) => {
                    (GrantState::Ended, Some("is no longer what was shared, so its link has ended"))
                }
                Err(_) => (GrantState::Sleeping, Some("cannot be read right now, so its link shows nothing")),
            };
            let warnings = Vec::from_iter(warning.map(|warning| format!("{} {warning}.", link.reference)));
            lines.push(ShareLine { state, warnings, ..share_line(&origin, &link, until) });
        }
        lines.sort_by(|a, b| a.until.cmp(&b.until));
        lines
    }

    /// Revokes the link with this id or URL, and informs the connected machines.
    ///
    /// # Errors
    /// Fails if there is no such link.
    #[boxed]
    pub async fn stop_share(&self, typed: &str) -> Result<ShareLine> {
        let secret = typed.split_once("/s/").and_then(|(_, rest)| rest.trim().split(['/', '?', '#']).next());
        let id = secret.map_or_else(|| typed.trim().to_ascii_lowercase(), id_of);
        let line = self.list_shares().await.into_iter().find(|line| line.id == id);
        let unknown =
            || Error::not_found(format!("There is no active link {typed:.100}")).hint("`p2p-node share` lists them");
        let mut line = ShareLine { warnings: Vec::new(), ..line.ok_or_else(unknown)? };
        let stopped = self.shares().table.borrow().stopping(|link| id_of(&link.secret) == id);
        line.warnings.extend(self.take_shares(stopped).await.err().map(|why| why.message));
        let untold: Vec<_> =
            health::tell_all(self).await.iter().map(|peer| self.fs().names().machine_name(peer)).collect();
        if !untold.is_empty() {
            line.warnings.push(format!(
                "Could not reach {}. The link will be revoked there at the next connection.",
                untold.join(", ")
            ));
        }
        Ok(ShareLine { until: rfc3339(unix_seconds() * 1000), state: GrantState::Ended, ..line })
    }

    /// Returns the ids of the active links with the `chosen` anchors.
    pub(crate) fn link_ids(&self, chosen: impl Fn(&PathAnchor) -> bool) -> Vec<String> {
        self.open_links().iter().filter(|(link, _)| chosen(&link.anchor)).map(|(link, _)| id_of(&link.secret)).collect()
    }

    /// Revokes the links with these anchors, which also removes their paths from the table.
    pub(crate) async fn stop_links(&self, anchors: &[PathAnchor]) -> Result<()> {
        let stopped = self.shares().table.borrow().stopping(|link| anchors.contains(&link.anchor));
        // Even without a change, this repeats a save that has failed.
        let saved = self.take_shares(stopped).await;
        if !anchors.is_empty() {
            health::tell_all(self).await;
        }
        saved
    }

    /// Returns what the link with this secret shows, and its expiry time in Unix seconds.
    ///
    /// # Errors
    /// Fails if the link is active, but its content or its patterns cannot be read.
    #[boxed]
    pub async fn shared(&self, secret: &str) -> Result<Option<(ViewedEntry, u64)>, FsError> {
        self.refresh_shares().await;
        let found = {
            let table = self.shares().table.borrow();
            table.find(secret, unix_seconds(), self.key_version()).map(|(link, until)| (link.clone(), until))
        };
        let Some((link, until)) = found else { return Ok(None) };
        Ok(Some((self.view_link(&link).await?, until)))
    }

    async fn view_link(&self, link: &ShareLink) -> Result<ViewedEntry, FsError> {
        let shared = self.fs().view_anchor(&link.anchor).await?;
        let mut lists = Vec::from_iter(link.sharer.iter().map(|sharer| sharer.exclude.clone()));
        // The sharing machine also knows the patterns that it has got since.
        if link.sharer.as_ref().is_none_or(|sharer| sharer.peer == self.fs().names().local().to_string()) {
            lists.push(self.fs().names().synced_patterns(&shared.view.tree().name).await?);
        }
        shared.without_hidden(&lists).await
    }

    fn open_links(&self) -> Vec<(ShareLink, u64)> {
        let table = self.shares().table.borrow();
        table.open(unix_seconds(), self.key_version()).map(|(link, until)| (link.clone(), until)).collect()
    }

    /// Resolves within a second after the link with this secret has expired or been revoked.
    #[boxed]
    pub async fn share_ended(&self, secret: &str) {
        while self.shares().table.borrow().find(secret, unix_seconds(), self.key_version()).is_some() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Merges `news` into the table, and saves the table. If saving fails, the change lasts only until the next
    /// restart.
    pub(crate) async fn take_shares(&self, news: ShareTable) -> Result<()> {
        self.shares().table.send_if_modified(|table| table.merge(news, unix_seconds()));
        let node = self.clone();
        let save = move || {
            let mut saved = lock(&node.shares().saved);
            let links = node.shares().table.borrow().clone();
            let digest = links.digest();
            if *saved != digest {
                let path = node.data_dir().join(FILE.name);
                let shares = SavedShares { network: node.network_id().to_owned(), links };
                FILE.save(&path, &shares, node.services().store.unreadable())
                    .map_err(|why| io_error("create", &path, why))?;
                *saved = digest;
            }
            Ok(())
        };
        tokio::task::spawn_blocking(save).await.map_err(|why| Error::failed(format!("Cannot save the links: {why}")))?
    }

    async fn refresh_shares(&self) {
        let mut asked = self.shares().asked.lock().await;
        if asked.abs_diff(self.monitor().now()) >= FRESH_SECONDS {
            self.services().locate.discovered().await;
            health::ask_any(self).await;
            *asked = self.monitor().now();
        }
    }

    /// Returns the origin that recipients are most likely to reach. Unless it is a configured address, also returns
    /// where it is reachable from.
    fn share_origin(&self) -> Option<(String, Option<LinkReach>)> {
        let dashboard = web::load(self.data_dir()).ok().flatten().filter(|web| web.served);
        let listener = self.shares().listener.get().copied();
        let proxy = || dashboard.as_ref().filter(|_| listener.is_none())?.origins.first().cloned();
        if let Some(origin) = self.shares().origin().or_else(|| self.monitor().share_origin(self)).or_else(proxy) {
            return Some((origin, None));
        }
        if let Some(origin) = self.nearby_origin().or_else(|| self.monitor().nearby_origin(self)) {
            return Some((origin, Some(LinkReach::Network)));
        }
        let address = listener.or_else(|| dashboard?.address)?;
        Some((format!("http://{}", web::local_address(address)), Some(LinkReach::Machine)))
    }
}

fn share_line(origin: &str, link: &ShareLink, until: u64) -> ShareLine {
    ShareLine {
        id: id_of(&link.secret),
        url: format!("{origin}/s/{}", link.secret),
        reference: link.reference.clone(),
        until: rfc3339(until.saturating_mul(1000)),
        warnings: Vec::new(),
        reach: None,
        state: GrantState::Active,
    }
}

fn reach_warning(reach: LinkReach) -> String {
    let place = match reach {
        LinkReach::Machine => "on this machine",
        LinkReach::Network => "where its address is reachable, such as on your home network",
    };
    format!("The link works only {place}. To share more widely, set --share-listen and --share-origin on one daemon.")
}

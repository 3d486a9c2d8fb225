//! Parses and resolves references: a CID or a published name, an optional version, and a path.

use super::child_links;
use std::{borrow::Cow, ffi::OsStr, path::Path, sync::Arc};

use p2p_node_cluster::copies::{
    fetch::{ChunkSource, DecodedChunk, FetchJob},
    repair::pins::load_pins,
};
use p2p_node_util::{boxed, plain_text};
use p2p_protocol::{
    Chunk, Cid, CidError, Codec, PeerId,
    catalogue::{BaseVersion, ContentKind, MIN_ADDRESS_BYTES, Publication, SharedName, Timeline},
    dag::{DagError, DagNode, DirectoryEntry, NameLookup, NameLookupState, decode},
    seal::{RootKey, WrappedKey},
};

use super::{Inspect, ReadError, Result, dag_error, fetch_error, level_walk::NODE_BYTES};

/// Maximum length of text that is parsed as a peer id or a key. The limit exists because Base58 decoding takes
/// quadratic time.
const MAX_ADDRESS_BYTES: usize = 128;

/// The DAG node that a reference resolves to.
#[derive(Clone, Debug)]
pub struct ResolvedNode<S = FetchJob> {
    /// The node's chunk.
    pub chunk: Chunk,
    /// The peer that supplied `chunk`.
    pub from: PeerId,
    /// A valid file name for the node: the last path component, the publication's name or label, or the CID.
    pub label: String,
    /// `FOUNDER/NAME/path`, which identifies this file or folder across all its versions. `FOUNDER` identifies the
    /// machine that created the name. `None` if the reference is a CID.
    pub origin: Option<String>,
    /// The name and its version, if the reference is a whole name.
    pub base: Option<(String, BaseVersion)>,
    /// Content size stated by the publisher, if the reference has no path. Used only for progress.
    pub stated_bytes: Option<u64>,
    /// Number of copies that the publisher wanted.
    pub wanted: Option<u8>,
    /// The root of the version's attribute tree, if it has one.
    pub attributes: Option<Cid>,
    /// Whether the publisher is trusted to set file owners. That is true for this machine and for members of its
    /// private network.
    pub is_trusted: bool,
    /// The path from the version's root, with each name in the Unicode form that the tree stores.
    pub path: Vec<String>,
    /// Source of the remaining chunks.
    pub source: S,
    /// CIDs of the reference's root and of each path component, ending with this node.
    pub roots: Vec<Cid>,
    /// The chunks read to resolve the path, excluding this node.
    pub path_chunks: Vec<Cid>,
    /// For a directory entry, the total size of its chunks as stated by the directory.
    pub entry_tsize: Option<u64>,
    node: Arc<DagNode>,
    /// The directory that contains the node, if the reference has a path.
    parent: Option<Chunk>,
}

impl<S> ResolvedNode<S> {
    /// Wraps a chunk that another process has resolved and labelled.
    ///
    /// # Errors
    /// Fails if the chunk cannot be decoded.
    pub fn new(
        chunk: Chunk,
        from: PeerId,
        label: String,
        stated_bytes: Option<u64>,
        source: S,
    ) -> Result<Self, DagError> {
        let node = Arc::new(decode(&chunk)?);
        Ok(Self { stated_bytes, ..Self::of_decoded(DecodedChunk { chunk, from, node }, label, source) })
    }

    /// Wraps a node that belongs to no version and has no path.
    fn of_decoded(DecodedChunk { chunk, from, node }: DecodedChunk, label: String, source: S) -> Self {
        Self {
            roots: vec![*chunk.cid()],
            chunk,
            from,
            label,
            origin: None,
            base: None,
            stated_bytes: None,
            wanted: None,
            attributes: None,
            is_trusted: false,
            path: Vec::new(),
            source,
            path_chunks: Vec::new(),
            entry_tsize: None,
            node,
            parent: None,
        }
    }

    /// Returns the roots of the DAGs whose chunks the version lists: this node and, if the reference has no path, the
    /// attribute tree.
    pub(super) fn listed_roots(&self) -> impl Iterator<Item = Cid> + use<S> {
        [*self.chunk.cid()].into_iter().chain(self.attributes.filter(|_| self.path.is_empty()))
    }

    /// Returns the decoded chunk.
    pub fn node(&self) -> &DagNode {
        &self.node
    }
}

impl ResolvedNode {
    /// Returns the approximate size of everything below this node.
    pub fn total_bytes(&self) -> u64 {
        let linked = || {
            let links = child_links(&self.chunk, &self.node).unwrap_or_default();
            links.iter().fold(self.chunk.len() as u64, |sum, (_, bytes)| sum.saturating_add(*bytes))
        };
        self.node.file_size().unwrap_or_else(linked)
    }

    /// Declares that everything below this node is read in one pass. See [`FetchJob::streaming`].
    #[must_use]
    pub fn streaming(self) -> Self {
        Self { source: self.source.clone().streaming(self.total_bytes()), ..self }
    }
}

/// The catalogue's information about a reference, before any chunk is fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ReferenceTarget {
    pub(super) root: Cid,
    pub(super) publishers: Vec<PeerId>,
    pub(super) wanted: Option<u8>,
    /// Whether the content was published encrypted.
    pub(super) sealed: bool,
    /// The content key, wrapped for the network's members.
    pub(super) wrapped_key: Option<WrappedKey>,
    /// The root of the attribute tree, and whether its publisher is trusted.
    attributes: Option<(Cid, bool)>,
    label: String,
    /// `FOUNDER/NAME`, if the reference is a name.
    origin: Option<String>,
    base: Option<(String, BaseVersion)>,
    stated_bytes: Option<u64>,
    pub(super) path: Vec<String>,
}

impl ReferenceTarget {
    pub(super) fn with_label(self, label: String) -> Self {
        Self { label, ..self }
    }

    /// Replaces the root's codec with the plaintext codec given by a decryption key.
    pub(super) fn with_codec(self, codec: Codec) -> Self {
        // The published size is that of the encrypted chunks, so it does not apply.
        Self { root: Cid { codec, ..self.root }, stated_bytes: None, ..self }
    }
}

/// Splits the `#KEY` off a reference. Only text that parses as a key counts, because names may contain `#`.
pub(super) fn split_key(reference: &str) -> (Cow<'_, str>, Option<RootKey>) {
    let mut end = 0;
    for part in reference.split('/') {
        end += part.len();
        if let Some((_, text)) = part.rsplit_once('#').filter(|(_, text)| text.len() <= MAX_ADDRESS_BYTES)
            && let Ok(key) = text.parse()
        {
            return (Cow::Owned([&reference[..end - text.len() - 1], &reference[end..]].concat()), Some(key));
        }
        end += 1;
    }
    (Cow::Borrowed(reference), None)
}

/// The catalogue queries needed to resolve a reference.
pub(super) trait CatalogueQueries {
    /// Returns the live publications of a root.
    fn by_root(&self, root: &Cid) -> Vec<Publication>;
    /// Returns the versions of a name from all publishers.
    fn named(&self, name: &str) -> SharedName;
    /// Returns the versions of a timeline that only snapshots keep.
    fn snapshots(&self, line: &Timeline) -> Vec<Publication>;
    /// Returns the versions that this machine has pinned, which stay available after they are pruned from the history.
    fn pinned(&self) -> Vec<Publication>;
    /// Returns the versions of a name that were dropped from the catalogue, but that this machine keeps as an archive.
    fn held(&self, name: &str) -> Vec<Publication>;
    /// Returns whether a publisher is this machine or a member of its private network.
    fn trusts(&self, publisher: &PeerId) -> bool;
    /// Returns the text that denotes a publisher in `MACHINE/NAME`.
    fn machine(&self, publisher: &PeerId) -> String;
}

impl CatalogueQueries for Inspect {
    fn by_root(&self, root: &Cid) -> Vec<Publication> {
        self.catalogue.by_root(root)
    }

    fn named(&self, name: &str) -> SharedName {
        self.catalogue.named(name)
    }

    fn snapshots(&self, line: &Timeline) -> Vec<Publication> {
        self.catalogue.snapshots(line)
    }

    fn pinned(&self) -> Vec<Publication> {
        let pins = load_pins(&self.store).unwrap_or_default().into_iter();
        pins.filter(|pin| pin.name().is_none()).map(|pin| pin.pinned().clone()).collect()
    }

    fn held(&self, name: &str) -> Vec<Publication> {
        self.withdrawn(name)
    }

    fn trusts(&self, publisher: &PeerId) -> bool {
        *publisher == self.network.local() || self.catalogue.shares_names() && !self.catalogue.is_excluded(publisher)
    }

    fn machine(&self, publisher: &PeerId) -> String {
        self.machine_in_reference(publisher)
    }
}

/// A parsed reference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ContentPath {
    pub(super) base: ContentPathBase,
    /// Path components below the base.
    pub(super) path: Vec<String>,
}

/// The part of a reference before its path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ContentPathBase {
    /// A CID.
    Root(Cid),
    /// `NAME` or `PEER/NAME`, perhaps `NAME@VERSION`.
    Name {
        /// The publisher, if given.
        peer: Option<PeerId>,
        /// The name as written, including any version suffix.
        text: String,
    },
}

/// Splits `NAME@3` or `NAME@v3` into name and version.
pub(super) fn split_version(text: &str) -> Option<(&str, u64)> {
    let (name, version) = text.rsplit_once('@')?;
    let version = version.strip_prefix(['v', 'V']).unwrap_or(version);
    let digits = !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit());
    if name.is_empty() || !digits { None } else { Some((name, version.parse().ok()?)) }
}

/// Parses a reference.
pub(super) fn parse(reference: &str) -> Result<ContentPath> {
    let text = reference.strip_prefix("ipfs://").or_else(|| reference.strip_prefix("/ipfs/")).unwrap_or(reference);
    let mut parts = text.split('/');
    let first = parts.next().unwrap_or_default();
    if first.is_empty() {
        return Err(ReadError::EmptyReference(reference.to_owned()));
    }
    let mut path: Vec<String> = parts.filter(|part| !part.is_empty()).map(str::to_owned).collect();
    let address = Some(first).filter(|text| (MIN_ADDRESS_BYTES..=MAX_ADDRESS_BYTES).contains(&text.len()));
    let base = match first.parse::<Cid>() {
        Ok(root) => ContentPathBase::Root(root),
        Err(why) if !matches!(why, CidError::Malformed) => {
            return Err(ReadError::BadCid { text: first.to_owned(), why: why.to_string() });
        }
        Err(_) => match address.and_then(|text| text.parse::<PeerId>().ok()) {
            Some(_) if path.is_empty() => return Err(ReadError::OnlyPeer(first.to_owned())),
            Some(peer) => ContentPathBase::Name { peer: Some(peer), text: path.remove(0) },
            None => ContentPathBase::Name { peer: None, text: first.to_owned() },
        },
    };
    if let Some(dots) = path.iter().find(|part| matches!(part.as_str(), "." | "..")) {
        return Err(ReadError::DotComponent { reference: reference.to_owned(), part: dots.clone() });
    }
    Ok(ContentPath { base, path })
}

/// Looks a parsed reference up in the catalogue.
pub(super) fn find_target(
    ContentPath { base, path }: ContentPath,
    names: &impl CatalogueQueries,
) -> Result<ReferenceTarget> {
    let target = match base {
        ContentPathBase::Root(root) => target_of_root(root, names),
        ContentPathBase::Name { peer, text } => target_of_publication(&find_by_name(peer, &text, names)?, names),
    };
    Ok(ReferenceTarget { path, ..target })
}

/// Finds the publication for a name. An exact match takes precedence over reading the text as `NAME@VERSION`.
pub(super) fn find_by_name(peer: Option<PeerId>, text: &str, names: &impl CatalogueQueries) -> Result<Publication> {
    let shared = names.named(text);
    let exact: Vec<Publication> = match &peer {
        None => shared.offered().into_iter().map(Timeline::current).cloned().collect(),
        Some(peer) => Vec::from_iter(shared.timeline_listed_under(peer).and_then(|line| line.newest_by(peer)).cloned()),
    };
    let (Some((name, version)), true) = (split_version(text), exact.is_empty()) else {
        if exact.is_empty() && shared.timelines().iter().any(|line| line.is_in_trash() && has_publisher(line, peer)) {
            return Err(ReadError::InTrash(text.to_owned()));
        }
        return select_unique(peer, text, None, exact, names);
    };
    let shared = names.named(name);
    let retained = shared.active().flat_map(|line| line.versions().iter().cloned().chain(names.snapshots(line)));
    let retained = retained.filter(|entry| peer.is_none_or(|peer| entry.publisher == peer));
    let (kept, removals): (Vec<_>, Vec<_>) = retained.partition(Publication::is_content);
    let mut versions: Vec<Publication> = kept.iter().filter(|entry| entry.version == version).cloned().collect();
    if versions.is_empty() {
        let is_asked = |pin: &Publication| pin.name.as_deref() == Some(name) && pin.version == version;
        let pinned = names.pinned().into_iter().chain(names.held(name));
        versions.extend(pinned.filter(|pin| is_asked(pin) && peer.is_none_or(|peer| pin.publisher == peer)));
    }
    if versions.is_empty() && removals.iter().any(|entry| entry.version == version) {
        return Err(ReadError::Removal { name: name.to_owned(), version });
    }
    if versions.is_empty() && !kept.is_empty() {
        let mut kept: Vec<u64> = kept.iter().map(|entry| entry.version).collect();
        kept.sort_unstable();
        kept.dedup();
        return Err(ReadError::NoVersion { name: name.to_owned(), version, kept });
    }
    select_unique(peer, name, Some(version), versions, names)
}

/// Returns whether `peer` has published a version in the timeline. Always true if no `peer` is given.
pub(super) fn has_publisher(line: &Timeline, peer: Option<PeerId>) -> bool {
    peer.is_none_or(|peer| line.by(peer).next().is_some())
}

/// Returns the single matching publication, or an error if the name is unknown or ambiguous.
fn select_unique(
    peer: Option<PeerId>,
    name: &str,
    version: Option<u64>,
    published: Vec<Publication>,
    names: &impl CatalogueQueries,
) -> Result<Publication> {
    let suffix = version.map_or_else(String::new, |version| format!("@{version}"));
    let full = |publisher: &PeerId| format!("{}/{name}{suffix}", names.machine(publisher));
    match published.as_slice() {
        [] if peer.is_none() && looks_like_cid(name) => Err(ReadError::NotCidOrName(name.to_owned())),
        [] => Err(ReadError::UnknownName(peer.map_or_else(|| format!("{name}{suffix}"), |peer| full(&peer)))),
        // Publications with the same root are not ambiguous.
        [first, rest @ ..] if rest.iter().all(|other| other.root == first.root) => Ok(first.clone()),
        several => Err(ambiguous(name, several, version.is_some(), names)),
    }
}

/// Returns an ambiguous-name error that lists a reference for each of the `several` versions of `name`.
pub(super) fn ambiguous(
    name: &str,
    several: &[Publication],
    numbered: bool,
    names: &impl CatalogueQueries,
) -> ReadError {
    let choice = |version: &Publication| {
        let plain = format!("{}/{name}", names.machine(&version.publisher));
        let own = Vec::from_iter(several.iter().filter(|other| other.publisher == version.publisher));
        // A machine restored from a backup may have reused a snapshot's version number. Only the CID is unambiguous
        // then.
        if own.iter().any(|other| other.version == version.version && other.root != version.root) {
            return version.root.to_string();
        }
        let has_more = own.len() > 1;
        if numbered || has_more { format!("{plain}@{}", version.version) } else { plain }
    };
    ReadError::Ambiguous { name: name.to_owned(), choices: several.iter().map(choice).collect() }
}

fn target_of_root(root: Cid, names: &impl CatalogueQueries) -> ReferenceTarget {
    let mut publications = names.by_root(&root);
    if publications.is_empty() {
        publications.extend(names.pinned().into_iter().filter(|pin| pin.root == root));
    }
    let first = publications.first();
    ReferenceTarget {
        root,
        publishers: publications.iter().map(|publication| publication.publisher).collect(),
        wanted: publications.iter().map(|publication| publication.replicas).max(),
        sealed: first.is_some_and(|publication| publication.kind == ContentKind::Sealed),
        // A CID alone grants no access: its key must be supplied with it.
        wrapped_key: None,
        attributes: publications
            .iter()
            .max_by_key(|of| (names.trusts(&of.publisher), of.time_milliseconds))
            .and_then(|of| attributes_of(of, names)),
        label: first.map_or_else(|| root.to_string(), |publication| publication.label.clone()),
        origin: None,
        base: None,
        stated_bytes: first.map(|publication| publication.size),
        path: Vec::new(),
    }
}

fn target_of_publication(publication: &Publication, names: &impl CatalogueQueries) -> ReferenceTarget {
    let label = file_name(publication).to_owned();
    // Other publishers of the same root are sources too.
    let mut target = ReferenceTarget { label, ..target_of_root(publication.root, names) };
    if !target.publishers.contains(&publication.publisher) {
        target.publishers.insert(0, publication.publisher);
    }
    target.wanted = target.wanted.max(Some(publication.replicas));
    if let Some(name) = &publication.name {
        let founder = publication.origins().first().map_or(0, |origin| u64::from_be_bytes(origin.founder.0));
        target.origin = Some(format!("{founder:016x}/{name}"));
        let mut base = BaseVersion::of(publication);
        // If several machines created this name independently with identical content, the base includes all of their
        // timelines. Otherwise the next version would make the name ambiguous.
        let shared = names.named(name);
        let equal = shared.offered().into_iter().filter(|line| !line.includes(publication)).map(Timeline::current);
        equal.filter(|other| other.root == publication.root).for_each(|other| base.join(other));
        target.base = Some((name.clone(), base));
    }
    target.attributes = attributes_of(publication, names);
    target.stated_bytes = Some(publication.size);
    target.sealed = publication.kind == ContentKind::Sealed;
    target.wrapped_key = publication.wrapped_key;
    target
}

fn attributes_of(version: &Publication, names: &impl CatalogueQueries) -> Option<(Cid, bool)> {
    Some((version.lineage.attributes?, names.trusts(&version.publisher)))
}

/// Returns the file name under which `get` writes a version. A file gets its original name back if the published name
/// lacks its extension, because programs would not open it otherwise.
pub fn file_name(version: &Publication) -> &str {
    let Some(name) = &version.name else { return &version.label };
    let extension = |text: &str| Path::new(text).extension().map(OsStr::to_ascii_lowercase);
    let original = extension(&version.label).filter(|_| version.kind == ContentKind::File);
    // A label that starts with a dot is not used: it comes from another machine, and a hidden file could take effect
    // unnoticed.
    if original.is_some() && original != extension(name) && !version.label.starts_with('.') {
        &version.label
    } else {
        name
    }
}

/// Returns whether `text` was probably meant as a CID: it starts like a base32 CIDv1 or a CIDv0.
fn looks_like_cid(text: &str) -> bool {
    let alphanumeric = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    alphanumeric && (text.starts_with("baf") || (text.starts_with("Qm") && text.len() >= MIN_ADDRESS_BYTES))
}

/// Follows a target's path from its root.
pub(super) async fn follow_path<S: ChunkSource>(
    reference: &str,
    target: ReferenceTarget,
    source: S,
) -> Result<ResolvedNode<S>> {
    let ReferenceTarget { root, wanted, mut label, mut origin, mut stated_bytes, path, base, attributes, .. } = target;
    let mut spelled = Vec::new();
    let mut parent = None;
    let base = base.filter(|_| path.is_empty());
    let mut at = fetch_node(reference, root, &source).await?;
    let (mut roots, mut path_chunks, mut entry_tsize) = (vec![root], Vec::new(), None);
    for (depth, name) in path.iter().enumerate() {
        let here = || if depth == 0 { label.clone() } else { path[..depth].join("/") };
        match *at.node {
            DagNode::Leaf(_) | DagNode::File { .. } => {
                return Err(ReadError::InFile { name: name.clone(), above: here() });
            }
            DagNode::Symlink { .. } => return Err(ReadError::ThroughLink { name: name.clone(), above: here() }),
            DagNode::Directory { .. } | DagNode::Shard { .. } => {}
        }
        path_chunks.push(*at.chunk.cid());
        let mut found = None;
        // Trailing whitespace was most likely pasted by accident.
        let trimmed =
            Some(name.trim_end()).filter(|trimmed| depth + 1 == path.len() && trimmed != name && !trimmed.is_empty());
        for form in [name.as_str()].into_iter().chain(trimmed).flat_map(plain_text::unicode_forms) {
            found = look_up(reference, &at.chunk, &form, &source, &mut path_chunks).await?;
            if found.is_some() {
                break;
            }
        }
        // A name that was edited on another system can mix composed and decomposed Unicode, so compare all entries in
        // composed form.
        if found.is_none() && !name.is_ascii() {
            let (name, entries) = (plain_text::composed(name), super::entries(&at.chunk, &source, reference).await);
            found = entries.unwrap_or_default().into_iter().find(|entry| plain_text::composed(&entry.name) == name);
        }
        let entry = found.ok_or_else(|| ReadError::NoEntry { name: name.clone(), above: here() })?;
        parent = Some(at.chunk);
        at = fetch_node(reference, entry.cid, &source).await?;
        roots.push(entry.cid);
        entry_tsize = Some(entry.tsize);
        origin = origin.map(|above| format!("{above}/{}", entry.name));
        spelled.push(entry.name.clone());
        label = entry.name;
        stated_bytes = None;
    }
    Ok(ResolvedNode {
        origin,
        base,
        stated_bytes,
        wanted,
        attributes: attributes.map(|(root, _)| root),
        is_trusted: attributes.is_some_and(|(_, is_trusted)| is_trusted),
        path: spelled,
        roots,
        path_chunks,
        entry_tsize,
        parent,
        ..ResolvedNode::of_decoded(at, label, source)
    })
}

/// Finds the directory entry with exactly this name. Appends the shards that it reads to `path_chunks`.
async fn look_up<S: ChunkSource>(
    reference: &str,
    directory: &Chunk,
    name: &str,
    source: &S,
    path_chunks: &mut Vec<Cid>,
) -> Result<Option<DirectoryEntry>> {
    let mut lookup = NameLookup::new(directory, name).map_err(|why| dag_error(reference, why))?;
    loop {
        match lookup.state() {
            NameLookupState::NeedShard(cid) => {
                path_chunks.push(*cid);
                let (shard, _) = fetch_chunk(reference, *cid, source).await?;
                lookup.supply(&shard).map_err(|why| dag_error(reference, why))?;
            }
            NameLookupState::Found(entry) => return Ok(Some(entry.clone())),
            NameLookupState::Absent => return Ok(None),
        }
    }
}

async fn fetch_chunk<S: ChunkSource>(reference: &str, cid: Cid, source: &S) -> Result<(Chunk, PeerId)> {
    source.chunk(cid, NODE_BYTES).await.map_err(|why| fetch_error(reference, &why))
}

async fn fetch_node<S: ChunkSource>(reference: &str, cid: Cid, source: &S) -> Result<DecodedChunk> {
    if let Some(cached) = source.cached_node(&cid) {
        return Ok(cached);
    }
    let (chunk, from) = fetch_chunk(reference, cid, source).await?;
    let node = Arc::new(decode(&chunk).map_err(|why| dag_error(reference, why))?);
    let decoded = DecodedChunk { chunk, from, node };
    source.cache_node(&decoded);
    Ok(decoded)
}

impl Inspect {
    /// Resolves one entry of a resolved directory. `reference` names the entry in errors. Cancel-safe.
    #[boxed]
    pub async fn resolve_child(
        &self,
        parent: &ResolvedNode,
        entry: DirectoryEntry,
        reference: &str,
    ) -> Result<ResolvedNode> {
        let (source, path) = (parent.source.clone(), [&parent.path[..], std::slice::from_ref(&entry.name)].concat());
        let child = fetch_node(reference, entry.cid, &source).await?;
        Ok(ResolvedNode {
            wanted: parent.wanted,
            attributes: parent.attributes,
            is_trusted: parent.is_trusted,
            path,
            roots: vec![entry.cid],
            entry_tsize: Some(entry.tsize),
            parent: Some(parent.chunk.clone()),
            ..ResolvedNode::of_decoded(child, entry.name, source)
        })
    }

    /// Resolves the entry beside `node` whose name has this further `ending`, if the same version has one.
    ///
    /// # Errors
    /// Fails if the directory or that entry's root is unavailable.
    #[boxed]
    pub async fn resolve_beside(
        &self,
        node: &ResolvedNode,
        ending: &str,
        reference: &str,
    ) -> Result<Option<ResolvedNode>> {
        let (Some(parent), Some((name, above))) = (&node.parent, node.path.split_last()) else { return Ok(None) };
        let found = look_up(reference, parent, &format!("{name}{ending}"), &node.source, &mut Vec::new()).await?;
        let Some(entry) = found else { return Ok(None) };
        let path = [above, std::slice::from_ref(&entry.name)].concat();
        let origin = node.origin.as_ref().map(|origin| format!("{origin}{ending}"));
        Ok(Some(ResolvedNode { path, origin, parent: None, ..self.resolve_child(node, entry, reference).await? }))
    }
}

#[cfg(test)]
pub(super) mod tests;

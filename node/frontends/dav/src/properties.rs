//! Handles `PROPFIND` and `PROPPATCH`. A file's checksums and client-defined properties are stored as attributes in its
//! root chunk, so they are moved, replicated and encrypted together with the file.

use std::{
    collections::{BTreeMap, HashSet},
    convert::Infallible,
};

use axum::{
    body::{Body, Bytes},
    http::StatusCode,
    response::Response,
};
use futures::stream;
use p2p_node_vfs::{Author, FsEntry, If};
use p2p_protocol::{catalogue::ContentKind, dag::MAX_ATTRIBUTE_BYTES};
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use super::{
    DavCall, DriveAddress, HttpResult, entity_tag, failure, http_date,
    locks::DavLocks,
    nextcloud::SyncFacts,
    not_found, parse_http_date, split_name,
    xml::{self, DAV, DECLARATION, OWNCLOUD, XmlPrefixes, child, element, escape, inner_xml},
};

const MICROSOFT: &str = "urn:schemas-microsoft-com:";
/// The server-maintained properties that a request for all properties returns, in addition to the client-defined ones.
const LIVE: [&str; 8] = [
    "resourcetype",
    "displayname",
    "getcontentlength",
    "getcontenttype",
    "getetag",
    "getlastmodified",
    "lockdiscovery",
    "supportedlock",
];
const SUPPORTED_LOCKS: &str = "\
    <D:lockentry><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>\
    <D:lockentry><D:lockscope><D:shared/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>";
/// A listing is streamed in pieces, each sent once it reaches this size. The last entry can exceed the size by less
/// than 160 KiB. All entries of the folder stay in memory until the client has read the whole listing.
const PIECE_BYTES: usize = 64 << 10;

/// A namespace and a local name.
type PropertyName = (String, String);

/// The attributes of a file (`SPEC.md`, "Annotated files").
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DavAttributes {
    /// The value of the `OC-Checksum` header: space-separated checksums such as `SHA1:DIGEST MD5:DIGEST`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) checksum: Option<String>,
    /// The header `X-OC-Ctime`: when the file was created on the device, in Unix seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) created: Option<i64>,
    /// Client-defined properties, each with its content as XML.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    properties: Vec<(PropertyName, String)>,
}

impl DavAttributes {
    /// Reads the attributes of a file. Any machine may have written them, so XML that is not well-formed is dropped.
    pub(super) fn of(file: &FsEntry) -> Self {
        let mut attributes: Self = serde_json::from_slice(&file.annotation.attributes).unwrap_or_default();
        attributes.properties.retain(|((namespace, name), inner)| {
            let text = format!("<D:prop xmlns:D=\"DAV:\">{}</D:prop>", element(namespace, name, inner));
            xml::parse(&text, "prop").is_ok_and(|document| document.root_element().children().count() == 1)
        });
        attributes
    }

    /// Adds the `given` checksums for hash functions that the file has no checksum for yet. Existing checksums are
    /// kept, because they were computed from the file's bytes.
    pub(super) fn add_checksums(&mut self, given: &str) {
        let mut functions = HashSet::new();
        let all = self.checksum.as_deref().unwrap_or_default().split_whitespace().chain(given.split_whitespace());
        let all: Vec<_> =
            all.filter(|of| functions.insert(of.split(':').next().map(str::to_ascii_uppercase))).collect();
        self.checksum = (!all.is_empty()).then(|| all.join(" "));
    }

    pub(super) fn encode(&self) -> Bytes {
        let is_empty = self.checksum.is_none() && self.created.is_none() && self.properties.is_empty();
        serde_json::to_vec(self).ok().filter(|_| !is_empty).unwrap_or_default().into()
    }
}

/// The properties of a file or folder in a listing.
#[derive(Default)]
pub(super) struct DavResource {
    pub(super) path: Vec<String>,
    /// The size in bytes, or `None` for a folder.
    pub(super) size: Option<u64>,
    pub(super) modified: i64,
    pub(super) tag: Option<String>,
    pub(super) attributes: DavAttributes,
    /// The additional properties for sync clients. Set only for Nextcloud's clients.
    pub(super) sync: Option<SyncFacts>,
}

/// The resources of a listing: first the requested resource, then its members if it is a folder.
pub(super) type DavResources = Box<dyn Iterator<Item = DavResource> + Send>;

impl DavResource {
    pub(super) fn of(path: Vec<String>, entry: &FsEntry) -> Self {
        let size = (entry.kind == ContentKind::File).then_some(entry.content.size);
        Self {
            path,
            size,
            modified: entry.modified,
            tag: entity_tag(entry),
            attributes: DavAttributes::of(entry),
            sync: None,
        }
    }
}

/// A parsed `PROPFIND` request, with the context needed to write its response.
pub(super) struct PropertyQuery {
    prefixes: XmlPrefixes,
    /// The requested properties, or `None` for all properties.
    names: Option<Vec<PropertyName>>,
    has_values: bool,
    locks: DavLocks,
    address: DriveAddress,
    /// The used and the free bytes: those of a limited login's quota, or else of this machine.
    space: (u64, u64),
    /// The restore epoch. Set only for Nextcloud's clients.
    epoch: Option<String>,
}

impl PropertyQuery {
    pub(super) fn asks_for(&self, namespace: &str, name: &str) -> bool {
        self.names.iter().flatten().any(|asked| asked.0 == namespace && asked.1 == name)
    }

    fn value(&self, of: &DavResource, wanted: &PropertyName) -> Option<String> {
        // Look up the sync properties first, so that a client-defined property cannot override them.
        if let Some(value) = of.sync.and_then(|facts| facts.property(of, &wanted.0, &wanted.1)) {
            return Some(value);
        }
        if let Some((_, inner)) = of.attributes.properties.iter().find(|(name, _)| name == wanted) {
            return Some(inner.clone());
        }
        let name = of.path.last().map_or("", String::as_str);
        Some(match (&*wanted.0, &*wanted.1) {
            (DAV, "resourcetype") => if of.size.is_none() { "<D:collection/>" } else { "" }.to_owned(),
            (DAV, "displayname") => escape(name),
            (DAV, "getcontentlength") => of.size?.to_string(),
            (DAV, "getcontenttype") => {
                of.size.map(|_| mime_guess::from_path(name).first_or_octet_stream().to_string())?
            }
            (DAV, "getetag") => escape(of.tag.as_ref()?),
            (DAV, "getlastmodified") | (MICROSOFT, "Win32LastModifiedTime") => http_date(of.modified),
            (DAV, "lockdiscovery") => self.locks.discover(&of.path, &self.address),
            (DAV, "supportedlock") => SUPPORTED_LOCKS.to_owned(),
            // Omit the quota on a machine that stores nothing, because Finder would treat 0 as a full disk.
            (DAV, "quota-used-bytes") if self.space != (0, 0) => self.space.0.to_string(),
            (DAV, "quota-available-bytes") if self.space != (0, 0) => self.space.1.to_string(),
            (OWNCLOUD, "data-fingerprint") => escape(self.epoch.as_ref()?),
            (OWNCLOUD, "checksums") => {
                self.prefixes.element(OWNCLOUD, "checksum", &escape(of.attributes.checksum.as_ref()?))
            }
            _ => return None,
        })
    }

    fn answer(&self, of: &DavResource) -> String {
        let all = || {
            let own = of.attributes.properties.iter().map(|(name, _)| name.clone());
            let live = LIVE.into_iter().map(|name| (DAV.to_owned(), name.to_owned()));
            Vec::from_iter(live.filter(|name| own.clone().all(|own| own != *name)).chain(own.clone()))
        };
        let mut by_status = BTreeMap::<_, String>::new();
        for name in self.names.as_ref().unwrap_or(&self.names.as_ref().map_or_else(all, |_| Vec::new())) {
            let (status, inner) = match self.value(of, name) {
                Some(inner) => (StatusCode::OK, if self.has_values { inner } else { String::new() }),
                None if self.names.is_some() => (StatusCode::NOT_FOUND, String::new()),
                None => continue,
            };
            by_status.entry(status).or_default().push_str(&self.prefixes.element(&name.0, &name.1, &inner));
        }
        self.prefixes.apply(resource_xml(&self.address.href(&of.path, of.size.is_none()), by_status))
    }

    pub(super) fn respond(self, resources: DavResources) -> Response {
        let prefixes = self.prefixes;
        let mut answers = resources.map(move |resource| self.answer(&resource)).peekable();
        let first = answers.next().unwrap_or_default();
        if answers.peek().is_none() {
            return xml::response(StatusCode::MULTI_STATUS, prefixes.multistatus(&first));
        }
        let frame = prefixes.multistatus("\n");
        let (start, end) = frame.split_once('\n').unwrap_or_default();
        let mut parts = [start.to_owned(), first].into_iter().chain(answers).chain([end.to_owned()]);
        let pieces = std::iter::from_fn(move || {
            let mut piece = parts.next()?;
            while piece.len() < PIECE_BYTES
                && let Some(part) = parts.next()
            {
                piece.push_str(&part);
            }
            Some(Ok::<_, Infallible>(piece))
        });
        xml::response(StatusCode::MULTI_STATUS, Body::from_stream(stream::iter(pieces)))
    }
}

fn resource_xml(href: &str, by_status: BTreeMap<StatusCode, String>) -> String {
    let group = |(status, found)| {
        format!("<D:propstat><D:prop>{found}</D:prop><D:status>HTTP/1.1 {status}</D:status></D:propstat>")
    };
    format!("<D:response>{href}{}</D:response>", String::from_iter(by_status.into_iter().map(group)))
}

fn name_of(property: Node<'_, '_>) -> PropertyName {
    (property.tag_name().namespace().unwrap_or_default().to_owned(), property.tag_name().name().to_owned())
}

/// One instruction of a `PROPPATCH`.
struct PropertyChange {
    name: PropertyName,
    /// The new content as XML and as text, or `None` to remove the property.
    value: Option<(String, String)>,
}

fn parse_changes(text: &str) -> HttpResult<Vec<PropertyChange>> {
    let (document, mut changes) = (xml::parse(text, "propertyupdate")?, Vec::new());
    for instruction in document.root_element().children() {
        let sets = instruction.has_tag_name((DAV, "set"));
        let list = child(instruction, "prop").filter(|_| sets || instruction.has_tag_name((DAV, "remove")));
        for property in list.iter().flat_map(Node::children).filter(Node::is_element) {
            let text = property
                .descendants()
                .filter(Node::is_text)
                .filter_map(|node| node.text())
                .collect::<Vec<_>>()
                .join(" ");
            changes.push(PropertyChange { name: name_of(property), value: sets.then(|| (inner_xml(property), text)) });
        }
    }
    Ok(changes)
}

impl DavCall {
    pub(super) async fn find_properties(&self) -> HttpResult {
        if self.header("depth").is_some_and(|depth| depth.eq_ignore_ascii_case("infinity")) {
            let error = format!("{DECLARATION}<D:error xmlns:D=\"DAV:\"><D:propfind-finite-depth/></D:error>");
            return Ok(xml::response(StatusCode::FORBIDDEN, error));
        }
        let query = self.property_query().await?;
        let with_members = self.header("depth") != Some("0");
        let resources = match &self.nextcloud {
            Some(state) => state.resources(self, with_members, &query).await?,
            None => self.resources(with_members).await?,
        };
        Ok(query.respond(resources))
    }

    fn prefixes(&self) -> XmlPrefixes {
        if self.nextcloud.is_some() { XmlPrefixes::Nextcloud } else { XmlPrefixes::Plain }
    }

    pub(super) async fn property_query(&self) -> HttpResult<PropertyQuery> {
        let text = self.xml_text().await?;
        let space = self.api.node.space_for(self.login()).map_or((0, 0), |space| (space.used_bytes, space.free_bytes));
        let mut query = PropertyQuery {
            prefixes: self.prefixes(),
            names: None,
            has_values: true,
            locks: self.locks.clone(),
            address: self.address.clone(),
            space,
            epoch: self.nextcloud.as_ref().map(|state| state.epoch.id().to_owned()),
        };
        if !text.is_empty() {
            let document = xml::parse(&text, "propfind")?;
            let list = child(document.root_element(), "prop");
            // Deduplicate the names, so that each property appears once in the response.
            let mut seen = HashSet::new();
            query.names = list.map(|list| {
                list.children().filter(Node::is_element).map(name_of).filter(|name| seen.insert(name.clone())).collect()
            });
            query.has_values = child(document.root_element(), "propname").is_none();
        }
        Ok(query)
    }

    /// Returns the resource at the request's path and, if `with_members` is set, its members. Each member's full path
    /// is built lazily, as the iterator reaches it.
    async fn resources(&self, with_members: bool) -> HttpResult<DavResources> {
        if self.path.is_empty() {
            return Ok(Box::new(self.top_resources(with_members).await?.into_iter()));
        }
        let entry = self.entry(&self.path).await?.ok_or_else(|| not_found(&self.path))?;
        let mut members = Vec::new();
        if with_members && entry.kind == ContentKind::Directory {
            let (name, inside) = split_name(&self.path)?;
            let view = self.fs().writer().view(name).await?;
            members = view.list(inside).await?;
            view.date(inside, &mut members, true).await;
            view.note_logs(inside, &mut members).await;
        }
        let above = self.path.clone();
        let members = members.into_iter().filter(|member| member.kind != ContentKind::Symlink);
        let members =
            members.map(move |of| DavResource::of([&above[..], std::slice::from_ref(&of.name)].concat(), &of));
        Ok(Box::new(std::iter::once(DavResource::of(self.path.clone(), &entry)).chain(members)))
    }

    pub(super) async fn patch_properties(&self) -> HttpResult {
        let (changes, tokens) = (parse_changes(&self.xml_text().await?)?, self.check_if().await?);
        let (name, inside) = split_name(&self.path)?;
        let mut transaction = self.fs().writer().begin_write(name, Author::Drive).await?;
        let entry = self.entry(&self.path).await?.ok_or_else(|| not_found(&self.path))?;
        self.check_validators(Some(&entry))?;
        self.locks.check(&self.path, false, &tokens)?;
        let is_file = entry.kind == ContentKind::File && !inside.is_empty();
        let (mut annotation, mut attributes) = (entry.annotation.clone(), DavAttributes::of(&entry));
        let mut apply = |PropertyChange { name, value }: &PropertyChange| {
            let text = value.as_ref().map(|(_, text)| text.trim());
            match (&*name.0, &*name.1) {
                (DAV, "lastmodified" | "getlastmodified") | (MICROSOFT, "Win32LastModifiedTime") => {
                    let Some(seconds) = text.and_then(|text| text.parse().ok().or_else(|| parse_http_date(text)))
                    else {
                        return StatusCode::CONFLICT;
                    };
                    annotation.metadata.mtime = Some((seconds, 0));
                }
                // Accept and ignore Microsoft's other properties, because Explorer aborts a copy if they are refused. A
                // folder's time is accepted and ignored for the same reason.
                (MICROSOFT, _) => {}
                _ if !is_file => return StatusCode::FORBIDDEN,
                // Merge checksums instead of replacing them. rclone sends only its SHA-1 whenever it sets a file's
                // time, but still compares the MD5 afterwards.
                (OWNCLOUD, "checksums") => match text {
                    Some(given) => attributes.add_checksums(given),
                    None => attributes.checksum = None,
                },
                (DAV, own) if !matches!(own, "displayname" | "getcontentlanguage") => return StatusCode::FORBIDDEN,
                _ => {
                    attributes.properties.retain(|(other, _)| other != name);
                    attributes.properties.extend(value.iter().map(|(inner, _)| (name.clone(), inner.clone())));
                }
            }
            StatusCode::OK
        };
        let statuses: Vec<_> = changes.iter().map(&mut apply).collect();
        annotation.attributes = attributes.encode();
        if annotation.attributes.len() > MAX_ATTRIBUTE_BYTES {
            return Err(failure(StatusCode::INSUFFICIENT_STORAGE, "a file's properties can be at most 32 KiB"));
        }
        let succeeds = statuses.iter().all(StatusCode::is_success);
        if succeeds && is_file && annotation != entry.annotation {
            // If the file has no stored modification time, store the time that listings have shown, so that it does not
            // change.
            annotation.metadata.mtime.get_or_insert((entry.modified, 0));
            let file = transaction.annotate(&entry, &annotation).await?;
            transaction.expect(inside, If::Is(entry.link.cid));
            let root = file.link.cid;
            transaction.put_file(inside, file);
            self.commit(transaction).await?;
            self.locks.note_annotated(&self.path, entry.link.cid, root);
        }
        let mut by_status = BTreeMap::<_, String>::new();
        for (PropertyChange { name, .. }, status) in changes.iter().zip(statuses) {
            let status = if status.is_success() && !succeeds { StatusCode::FAILED_DEPENDENCY } else { status };
            by_status.entry(status).or_default().push_str(&self.prefixes().element(&name.0, &name.1, ""));
        }
        let answer = resource_xml(&self.address.href(&self.path, entry.kind == ContentKind::Directory), by_status);
        Ok(xml::response(StatusCode::MULTI_STATUS, self.prefixes().multistatus(&answer)))
    }
}

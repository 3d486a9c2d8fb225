//! Builds folder listings with the extra properties that Nextcloud's sync clients need: folder entity tags, file ids
//! and permissions.

use std::collections::HashMap;

use axum::http::StatusCode;
use p2p_node_api::http::{file_parts::parse_headers, files::HttpResult};
use p2p_node_pictures::{PictureDimensions, is_picture};
use p2p_node_vfs::{FsEntry, View};
use p2p_protocol::catalogue::{ContentKind, WriterKind};

use super::{NextcloudState, checksums::missing_checksums, client_date, ids::file_id, unavailable};
use crate::{
    DavCall, dated_entry, not_found,
    properties::{DavResource, DavResources, PropertyQuery},
    xml::{DAV, NEXTCLOUD, OWNCLOUD},
};

#[derive(Clone, Copy, Default)]
pub(crate) struct SyncFacts {
    is_writable: bool,
    /// The size in bytes. For a folder, this is the approximate total size of its contents.
    bytes: u64,
    dimensions: Option<PictureDimensions>,
}

fn is_media(name: &str) -> bool {
    has_preview(name) || mime_guess::from_path(name).iter().any(|kind| kind.type_() == "audio")
}

fn has_preview(name: &str) -> bool {
    mime_guess::from_path(name).iter().any(|kind| matches!(kind.type_().as_str(), "image" | "video"))
}

impl SyncFacts {
    pub(crate) fn property(self, of: &DavResource, namespace: &str, name: &str) -> Option<String> {
        Some(match (namespace, name) {
            (DAV, "getlastmodified") => client_date(of.modified),
            (OWNCLOUD, "id" | "fileid") => file_id(&of.path).to_string(),
            (OWNCLOUD, "size") => of.size.unwrap_or(self.bytes).to_string(),
            (OWNCLOUD, "permissions") => self.permissions(of).to_owned(),
            (NEXTCLOUD, "has-preview") => (of.size.is_some() && has_preview(of.path.last()?)).to_string(),
            (NEXTCLOUD, "creation_time") => of.attributes.created?.to_string(),
            (NEXTCLOUD, "metadata-photos-size") => {
                let PictureDimensions { width, height } = self.dimensions?;
                format!("<width>{width}</width><height>{height}</height>")
            }
            _ => return None,
        })
    }

    /// Returns Nextcloud's permission letters for a resource: G (read), D (delete), N (rename), V (move), W (write), C
    /// (create files) and K (create folders).
    ///
    /// Every folder has C and K, even a read-only one. From version 3.16 on, the desktop client permanently deletes new
    /// local files in a folder without them, but keeps a file whose upload is refused with 403.
    fn permissions(self, of: &DavResource) -> &'static str {
        // Entries at the top are stored folders, which a sync client must not delete or rename.
        let can_change = self.is_writable && of.path.len() > 1;
        match (of.size, can_change) {
            (Some(_), true) => "GDNVW",
            (Some(_), false) => "G",
            (None, true) => "GDNVCK",
            (None, false) => "GCK",
        }
    }
}

impl DavCall {
    fn may_write(&self, view: &View) -> bool {
        !self.scope.read_only
            && self.fs().names().takes_drive_writes(view.tree())
            && view.tree().head.writer_kind() != Some(WriterKind::Restic)
    }
}

impl NextcloudState {
    pub(crate) async fn resources(
        &self,
        call: &DavCall,
        with_members: bool,
        query: &PropertyQuery,
    ) -> HttpResult<DavResources> {
        let listed = match call.path.first() {
            None => self.top(call, with_members).await.map(Some),
            Some(name) => self.inside(call, name, with_members, query).await,
        };
        match listed {
            Ok(found) => found.ok_or_else(|| not_found(&call.path)),
            Err(why) if why.status == StatusCode::BAD_REQUEST => Err(why),
            Err(why) => Err(unavailable(why.message)),
        }
    }

    async fn folder_tag(&self, call: &DavCall, view: &View, path: &[String], is_writable: bool) -> HttpResult<String> {
        let mut state = format!("{is_writable} {}", view.change_tag(&path[1..]).await?);
        if call.client.uses_ids {
            state.push_str(&format!(" {}", self.media.stamp()));
        }
        Ok(self.tags.tag(call.login(), path, &state))
    }

    async fn top(&self, call: &DavCall, with_members: bool) -> HttpResult<DavResources> {
        let mut all = call.top_resources(true).await?;
        let modified = all[0].modified;
        for name in call.scope.only.iter().filter(|name| call.check_presence(name).is_err()) {
            all.push(DavResource { path: vec![name.clone()], modified, ..DavResource::default() });
        }
        let mut state = blake3::Hasher::new();
        let mut bytes = 0;
        for name in &mut all[1..] {
            if self.describe_name(call, name).await.is_err() {
                // Keep the unreadable name in the listing. The client gets the error when it requests the name itself.
                name.tag = Some("\"unavailable\"".to_owned());
            }
            bytes = name.sync.get_or_insert_default().bytes.saturating_add(bytes);
            state.update(format!("{:?}{:?}", name.path, name.tag).as_bytes());
        }
        all[0].sync = Some(SyncFacts { is_writable: false, bytes, dimensions: None });
        all[0].tag = Some(self.tags.tag(call.login(), &[], &state.finalize().to_hex()));
        Ok(Box::new(all.into_iter().take(if with_members { usize::MAX } else { 1 })))
    }

    async fn describe_name(&self, call: &DavCall, name: &mut DavResource) -> HttpResult<()> {
        let view = call.fs().writer().view(&name.path[0]).await?;
        let is_writable = call.may_write(&view);
        if name.size.is_some() {
            let file = dated_entry(&view, &[]).await?.ok_or_else(|| not_found(&name.path))?;
            *name = DavResource::of(name.path.clone(), &file);
        } else {
            name.tag = Some(self.folder_tag(call, &view, &name.path, is_writable).await?);
        }
        name.sync = Some(SyncFacts { is_writable, bytes: view.tree().head.size, dimensions: None });
        Ok(())
    }

    /// Lists a path inside the stored name `name`. Entity tags and entries are read from the same view, so that a tag
    /// is never newer than the content that it describes.
    async fn inside(
        &self,
        call: &DavCall,
        name: &str,
        with_members: bool,
        query: &PropertyQuery,
    ) -> HttpResult<Option<DavResources>> {
        let view = match call.fs().writer().merged_view(name).await {
            Err(why) if why.is_unused_name() => return Ok(None),
            view => view?,
        };
        let inside = &call.path[1..];
        let is_shown = |entry: &FsEntry| entry.kind != ContentKind::Symlink;
        let Some(mut own) = dated_entry(&view, inside).await?.filter(is_shown) else { return Ok(None) };
        let mut entries = Vec::new();
        if with_members && own.kind == ContentKind::Directory {
            entries = view.list(inside).await?;
            view.date(inside, &mut entries, true).await;
            view.note_logs(inside, &mut entries).await;
            entries.retain(is_shown);
        }
        if inside.is_empty() {
            own.link.tsize = view.tree().head.size;
        }
        // Dimensions are read only when a single file is requested, which the Android app does to decide whether it has
        // already uploaded a photo. In a folder listing, they would cost one read for each picture.
        let mut dimensions = None;
        if own.kind == ContentKind::File && is_picture(&own.name) && query.asks_for(NEXTCLOUD, "metadata-photos-size") {
            dimensions = parse_headers(call.fs(), &own, PictureDimensions::of).await.ok().flatten().flatten();
        }
        entries.insert(0, own);
        let above = call.path.clone();
        let path_of = move |at: usize, entry: &FsEntry| match at {
            0 => above.clone(),
            _ => [&above[..], std::slice::from_ref(&entry.name)].concat(),
        };
        let may_write = call.may_write(&view);
        let mut tags = HashMap::new();
        for (at, entry) in entries.iter().enumerate() {
            if entry.kind == ContentKind::Directory {
                tags.insert(at, self.folder_tag(call, &view, &path_of(at, entry), may_write).await?);
            } else if is_media(&entry.name) {
                self.media.note(&path_of(at, entry));
            }
        }
        let fs = call.fs().clone();
        let with_checksums = query.asks_for(OWNCLOUD, "checksums");
        let checksums = if with_checksums { missing_checksums(&fs, &entries).await } else { HashMap::new() };
        let describe = move |(at, entry): (usize, FsEntry)| {
            let mut resource = DavResource::of(path_of(at, &entry), &entry);
            let is_writable = may_write && fs.writer().check_limited_path(&resource.path[1..]).is_ok();
            resource.sync = Some(SyncFacts { is_writable, bytes: entry.link.tsize, dimensions });
            resource.tag = resource.tag.or(tags.remove(&at));
            if let Some(checksum) = checksums.get(&entry.content.cid) {
                resource.attributes.add_checksums(checksum);
            }
            resource
        };
        Ok(Some(Box::new(entries.into_iter().enumerate().map(describe))))
    }
}

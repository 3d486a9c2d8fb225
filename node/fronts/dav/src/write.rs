//! `PUT`, `MKCOL`, `DELETE`, `COPY` and `MOVE`. Within a name each is one write, made wholly or not at all.

use std::{
    sync::{Arc, Mutex},
    time::UNIX_EPOCH,
};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use axum::{
    http::{HeaderValue, StatusCode},
    response::IntoResponse as _,
};
use p2p_node_api::{commands::edit::is_unused_name, http::files::BodyClaims};
use p2p_node_fs::{
    tree::{TreeEdit, WhenTaken},
    volume::{Volume, VolumeEntry, VolumeGuard},
};
use p2p_node_util::{lock, plain_text::composed};
use p2p_protocol::{
    catalogue::{ContentKind, WriterKind::Drive},
    dag::{FileAnnotation, FileMetadata},
};
use tokio_util::io::InspectReader;

use super::{DavCall, HttpFailure, HttpResult, failure, not_found, properties::DavAttributes, with_validators};

fn created_or_replaced(existed: bool) -> HttpResult {
    Ok(if existed { StatusCode::NO_CONTENT } else { StatusCode::CREATED }.into_response())
}

fn only_folders() -> HttpFailure {
    failure(StatusCode::FORBIDDEN, "the top of the drive has only folders: make one there, and put things into it")
}

fn removal(path: &[String]) -> TreeEdit {
    TreeEdit::Remove { path: path.to_vec(), expected: None }
}

/// Returns whether `path` is `above` or below it, in any Unicode form.
fn is_within(path: &[String], above: &[String]) -> bool {
    path.len() >= above.len() && path.iter().zip(above).all(|(a, b)| composed(a) == composed(b))
}

impl DavCall {
    /// Locks a volume to put something into it.
    pub(super) async fn lock_volume(&self, volume: &Arc<Volume>) -> HttpResult<VolumeGuard> {
        match volume.lock_for(Drive).await {
            Err(why) if is_unused_name(&why) => Err(failure(StatusCode::CONFLICT, why.to_string())),
            locked => Ok(locked?),
        }
    }

    /// Checks that the request may put a file at its path, and returns the file that is there.
    async fn check_put(&self, guard: &mut VolumeGuard, tokens: &[&str]) -> HttpResult<Option<VolumeEntry>> {
        let inside = &self.path[1..];
        let existing = guard.entry(inside).await?;
        if existing.as_ref().is_some_and(|existing| existing.kind == ContentKind::Directory) {
            return Err(failure(StatusCode::METHOD_NOT_ALLOWED, "a file cannot replace a folder"));
        }
        self.check_validators(existing.as_ref())?;
        self.locks.check(&self.path, existing.is_none(), tokens)?;
        Ok(existing)
    }

    pub(super) async fn put(&self) -> HttpResult {
        let (volume, inside) = self.volume(&self.path)?;
        let (_, above) = inside.split_last().ok_or_else(only_folders)?;
        if self.header("content-range").is_some() {
            return Err(failure(StatusCode::BAD_REQUEST, "a file is written as a whole"));
        }
        // All is checked before the content is read, and again when it is put.
        let tokens = self.check_if().await?;
        let mut guard = self.lock_volume(&volume).await?;
        let existing = self.check_put(&mut guard, &tokens).await?;
        if existing.is_none() && !guard.is_directory(above).await? {
            return Err(failure(
                StatusCode::CONFLICT,
                format!("there is no folder {}", self.path[..=above.len()].join("/")),
            ));
        }
        let tree = guard.tree().clone();
        drop(guard);

        let given_time = self.header("x-oc-mtime").and_then(|time| time.split('.').next()?.parse().ok());
        let seconds = given_time.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed());
        let metadata = FileMetadata {
            mode: existing.as_ref().and_then(|old| old.annotation.metadata.mode),
            mtime: Some((seconds, 0)),
        };
        // rclone sends SHA-1 and compares MD5, because ownCloud computes that too.
        let (checksum, md5) =
            (self.header("oc-checksum").map(str::to_owned), Arc::new(Mutex::new(md5::Context::new())));
        let mut reader = self.body.reader(self.claims());
        if checksum.is_some() {
            let md5 = md5.clone();
            reader = Box::new(InspectReader::new(reader, move |bytes| lock(&md5).consume(bytes)));
        }
        let (claimed_md5, computed) = (self.checksum_of("MD5"), md5.clone());
        let mut attributes = existing.as_ref().map(DavAttributes::of).unwrap_or_default();
        let annotation = move || {
            attributes.checksum = None;
            if let Some(given) = checksum {
                attributes.add_checksums(&format!("{given} MD5:{:x}", lock(&md5).clone().finalize()));
            }
            FileAnnotation { metadata, attributes: attributes.encode() }
        };
        let file = volume.stage((&tree, Drive), inside, reader, Some(Box::new(annotation))).await?;
        if claimed_md5.is_some_and(|of| !of.eq_ignore_ascii_case(&format!("{:x}", lock(&computed).clone().finalize())))
        {
            return Err(failure(
                StatusCode::BAD_REQUEST,
                "nothing was stored: the content does not match its checksum",
            ));
        }

        self.check_if().await?;
        let mut guard = self.lock_volume(&volume).await?;
        let existed = self.check_put(&mut guard, &tokens).await?.is_some();
        let put = guard.put(inside, &file)?;
        guard.write(Drive, vec![put], file.link.size == 0).await?;
        let mut response = created_or_replaced(existed)?;
        if given_time.is_some() {
            response.headers_mut().insert("x-oc-mtime", HeaderValue::from_static("accepted"));
        }
        // The validators must be those of this content, which another request may have replaced by now.
        let stored = self.entry(&self.path).await.ok().flatten().filter(|stored| stored.link.cid == file.link.cid);
        Ok(stored.iter().fold(response, with_validators))
    }

    /// Returns the digest that the request gives for a hash function.
    fn checksum_of(&self, function: &str) -> Option<&str> {
        let mut given = self.header("oc-checksum")?.split_whitespace().filter_map(|checksum| checksum.split_once(':'));
        given.find(|(name, _)| name.eq_ignore_ascii_case(function)).map(|(_, digest)| digest)
    }

    /// Returns what the request says about its content. Checksums of other functions are kept unchecked.
    fn claims(&self) -> BodyClaims {
        let known = [("SHA1", &SHA1_FOR_LEGACY_USE_ONLY), ("SHA256", &SHA256)];
        let digest =
            known.into_iter().find_map(|(name, function)| Some((function, self.checksum_of(name)?.to_owned())));
        // Finder sends its files in chunks, and their length in this header.
        BodyClaims { length: self.header("x-expected-entity-length").and_then(|length| length.parse().ok()), digest }
    }

    pub(super) async fn make_folder(&self) -> HttpResult {
        if self.body.bytes(0).await.is_err() {
            return Err(failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, "a new folder takes no content"));
        }
        let exists = || Err(failure(StatusCode::METHOD_NOT_ALLOWED, "it exists"));
        if self.path.is_empty() || self.entry(&self.path).await?.is_some() {
            return exists();
        }
        self.locks.check(&self.path, true, &self.check_if().await?)?;
        let (volume, inside) = self.volume(&self.path)?;
        if inside.is_empty() {
            volume.refresh().await;
            self.create_name(&self.path[0]).await?;
        } else {
            let mut guard = self.lock_volume(&volume).await?;
            if guard.entry(inside).await?.is_some() {
                return exists();
            }
            guard.write(Drive, vec![TreeEdit::MakeDirectory { path: inside.to_vec(), parents: false }], false).await?;
        }
        created_or_replaced(false)
    }

    pub(super) async fn delete(&self) -> HttpResult {
        let ((volume, inside), tokens) = (self.volume(&self.path)?, self.check_if().await?);
        let mut guard = volume.lock_for(Drive).await?;
        let entry = guard.entry(inside).await?.ok_or_else(|| not_found(&self.path))?;
        self.check_validators(Some(&entry))?;
        self.locks.check(&self.path, true, &tokens)?;
        if inside.is_empty() {
            drop(guard);
            self.remove_name(&self.path[0]).await?;
        } else {
            guard.write(Drive, vec![removal(inside)], false).await?;
        }
        self.locks.forget(&self.path);
        created_or_replaced(true)
    }

    /// Copies or moves. No content is read.
    pub(super) async fn transfer(&self, moves: bool) -> HttpResult {
        let destination =
            self.header("destination").ok_or_else(|| failure(StatusCode::BAD_REQUEST, "the destination is missing"))?;
        let (to, tokens) = (self.address.path_of(destination)?, self.check_if().await?);
        if is_within(&to, &self.path) || is_within(&self.path, &to) {
            return Err(failure(StatusCode::FORBIDDEN, "the source and the destination contain each other"));
        }
        self.check_may_change(&to).await?;
        let entry = self.entry(&self.path).await?.ok_or_else(|| not_found(&self.path))?;
        self.check_validators(Some(&entry))?;
        if moves {
            self.locks.check(&self.path, true, &tokens)?;
        }
        self.locks.check(&to, true, &tokens)?;
        let existed = if moves && is_within(&to, &self.path[..1]) {
            let (from, to) = (self.path[1..].to_vec(), &to);
            self.place(to, TreeEdit::Move { from, to: to[1..].to_vec(), replace: false }).await?
        } else {
            self.copy(entry, &to, moves).await?
        };
        if moves {
            self.locks.forget(&self.path);
        }
        created_or_replaced(existed)
    }

    /// Makes `edit` in place of whatever is at `to`, and returns whether something was.
    async fn place(&self, to: &[String], edit: TreeEdit) -> HttpResult<bool> {
        let (volume, inside) = self.volume(to)?;
        let mut guard = self.lock_volume(&volume).await?;
        let existed = guard.entry(inside).await?.is_some();
        self.check_overwrite(existed)?;
        guard.write(Drive, existed.then(|| removal(inside)).into_iter().chain([edit]).collect(), false).await?;
        Ok(existed)
    }

    fn check_overwrite(&self, exists: bool) -> HttpResult<()> {
        let is_refused = exists && self.header("overwrite").is_some_and(|allowed| allowed.eq_ignore_ascii_case("F"));
        if is_refused { Err(failure(StatusCode::PRECONDITION_FAILED, "the destination exists")) } else { Ok(()) }
    }

    /// Copies `entry` from the request's path, and if it `moves` to another name removes it afterwards.
    async fn copy(&self, mut entry: VolumeEntry, to: &[String], moves: bool) -> HttpResult<bool> {
        let ((source, from), (target, inside)) = (self.volume(&self.path)?, self.volume(to)?);
        match from {
            [] if moves => self.check_name_moves(&self.path[0]).await?,
            _ if moves => drop(source.lock_for(Drive).await?),
            _ => {}
        }
        // Only a version has the root of a folder with all its writes.
        if entry.kind == ContentKind::Directory {
            source.publish().await?;
        }
        let tree = source.lock().await?.tree().clone();
        if entry.kind == ContentKind::Directory {
            entry.link = self.services().tree.entry(&tree, from).await?.link;
        }
        let existed = if inside.is_empty() {
            self.check_overwrite(self.entry(to).await?.is_some())?;
            if !from.is_empty() {
                return Err(only_folders());
            }
            self.copy_name(&tree, &to[0]).await.map(|()| false)?
        } else if self.lock_volume(&target).await?.tree().content_key() != tree.content_key() {
            return Err(failure(
                StatusCode::BAD_GATEWAY,
                "these folders are not encrypted alike: copy through this computer",
            ));
        } else if entry.kind == ContentKind::Directory && !moves && self.header("depth") == Some("0") {
            self.place(to, TreeEdit::MakeDirectory { path: inside.to_vec(), parents: false }).await?
        } else {
            self.place(to, TreeEdit::Put { path: inside.to_vec(), link: entry.link, taken: WhenTaken::Replace }).await?
        };
        if moves {
            // Content leaves a name only after a version of the other has it.
            target.publish().await?;
            source.publish().await?;
            let mut guard = source.lock_for(Drive).await?;
            if guard.has_unpublished(from) || guard.entry(from).await?.is_none_or(|now| now.link.cid != entry.link.cid)
            {
                return Err(failure(StatusCode::CONFLICT, "the source changed meanwhile, so it was only copied"));
            }
            if from.is_empty() {
                drop(guard);
                self.remove_name(&self.path[0]).await?;
            } else {
                guard.write(Drive, vec![removal(from)], false).await?;
            }
        }
        Ok(existed)
    }
}

//! Handles `PUT`, `MKCOL`, `DELETE`, `COPY` and `MOVE`. Within one stored name, each request is a single atomic write.

use std::{
    sync::{Arc, Mutex},
    time::UNIX_EPOCH,
};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use axum::{
    http::{HeaderValue, StatusCode},
    response::IntoResponse as _,
};
use p2p_node_api::http::files::BodyClaims;
use p2p_node_daemon::devices::seen::DeviceTransfer;
use p2p_node_util::{lock, plain_text::composed};
use p2p_node_vfs::{Author, Durability, FsEntry, FsError, If, Transaction, View, database_of, trees::WhenTaken};
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{FileAnnotation, FileMetadata},
};
use tokio_util::io::InspectReader;

use super::{
    DavCall, HttpFailure, HttpResult, failure, not_found, properties::DavAttributes, split_name, with_validators,
};

fn created_or_replaced(existed: bool) -> HttpResult {
    Ok(if existed { StatusCode::NO_CONTENT } else { StatusCode::CREATED }.into_response())
}

fn only_folders() -> HttpFailure {
    failure(
        StatusCode::FORBIDDEN,
        "the top level of the drive can contain only folders: create a folder and put files in it",
    )
}

/// Makes `transaction` conditional on `path` still holding what was `found` there. Folders are not checked, because a
/// folder has no root CID until its writes are published.
fn expect(transaction: &mut Transaction, path: &[String], found: Option<&FsEntry>) {
    match found {
        None => transaction.expect(path, If::Absent),
        Some(found) if found.kind == ContentKind::Directory => {}
        Some(found) => transaction.expect(path, If::Is(found.link.cid)),
    }
}

/// Returns whether `path` equals `above` or lies below it, ignoring Unicode normalisation.
fn is_within(path: &[String], above: &[String]) -> bool {
    path.len() >= above.len() && path.iter().zip(above).all(|(a, b)| composed(a) == composed(b))
}

impl DavCall {
    /// Begins a write that puts something at `path`.
    pub(super) async fn begin(&self, path: &[String]) -> HttpResult<Transaction> {
        match self.fs().writer().begin_write(split_name(path)?.0, Author::Drive).await {
            Err(why) if why.is_unused_name() => Err(failure(StatusCode::CONFLICT, why.to_string())),
            begun => Ok(begun?),
        }
    }

    pub(super) async fn commit(&self, transaction: Transaction) -> HttpResult<()> {
        match transaction.commit(Durability::Journal).await {
            Err(why @ FsError::Changed(_)) if self.is_conditional() => {
                Err(failure(StatusCode::PRECONDITION_FAILED, why.to_string()))
            }
            // Another writer was faster, and the client's next attempt will see its file.
            Err(why @ FsError::Changed(_)) if self.request.method == "PUT" => Err(HttpFailure::from(why).temporary()),
            committed => Ok(committed.map(drop)?),
        }
    }

    /// Refuses to delete or replace `entry`, which is at `path`, if it is a symbolic link or contains one. Symbolic
    /// links are hidden from WebDAV clients, so the user would not know that they were lost.
    async fn check_visible(&self, path: &[String], entry: &FsEntry) -> HttpResult<()> {
        let (name, inside) = split_name(path)?;
        let is_link = |_: &[String], entry: &FsEntry| entry.kind == ContentKind::Symlink;
        let link = match entry.kind {
            ContentKind::Directory => self.fs().writer().view(name).await?.search(inside, usize::MAX, is_link).await?,
            _ => is_link(inside, entry).then(|| inside.to_vec()),
        };
        let Some(link) = link else { return Ok(()) };
        let why = format!(
            "{name}/{} is a symbolic link, which the drive hides: remove it with `p2p-node rm`",
            link.join("/")
        );
        Err(failure(StatusCode::FORBIDDEN, why))
    }

    /// Checks that the request may put a file at its path, and returns the existing file there, if any.
    async fn check_put(&self, tokens: &[&str]) -> HttpResult<Option<FsEntry>> {
        let existing = self.lookup(&self.path).await?;
        if existing.as_ref().is_some_and(|existing| existing.kind == ContentKind::Directory) {
            return Err(failure(StatusCode::METHOD_NOT_ALLOWED, "a file cannot replace a folder"));
        }
        if let Some(existing) = &existing {
            self.check_visible(&self.path, existing).await?;
        }
        self.check_validators(existing.as_ref())?;
        self.locks.check(&self.path, existing.is_none(), tokens)?;
        Ok(existing)
    }

    /// Returns the Unix mode for an upload: that of the file it replaces or, for a conflict copy, of the original file.
    /// The mode is inherited because that file may be private.
    async fn inherited_mode(&self, existing: Option<&FsEntry>) -> HttpResult<Option<u32>> {
        let mut original = self.path.clone();
        if let Some(name) = original.last_mut() {
            *name = p2p_node_vfs::original_name(name);
        }
        let copied = if original == self.path { None } else { self.entry(&original).await? };
        match existing.or(copied.as_ref()).and_then(|model| model.annotation.metadata.mode) {
            None if existing.is_none() => self.notable_mode_at(&original).await,
            mode => Ok(mode),
        }
    }

    pub(super) async fn put(&self) -> HttpResult {
        let (name, inside) = split_name(&self.path)?;
        let (_, above) = inside.split_last().ok_or_else(only_folders)?;
        if self.header("content-range").is_some() {
            return Err(failure(StatusCode::BAD_REQUEST, "partial writes are not supported: send the whole file"));
        }
        // All conditions are checked before the content is read, and again before the file is committed.
        let tokens = self.check_if().await?;
        let mut transaction = self.begin(&self.path).await?;
        let existing = self.check_put(&tokens).await?;
        if existing.is_none() && !self.fs().writer().view(name).await?.is_directory(above).await? {
            return Err(failure(
                StatusCode::CONFLICT,
                format!("the folder {} does not exist", self.path[..=above.len()].join("/")),
            ));
        }

        // Check for space before reading the body, so that a client that waits for `100 Continue` does not upload in
        // vain.
        self.fs().names().check_announced(self.number("content-length").unwrap_or(0))?;

        let given_time = self.unix_seconds("x-oc-mtime");
        let seconds = given_time.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed());
        let metadata = FileMetadata { mode: self.inherited_mode(existing.as_ref()).await?, mtime: Some((seconds, 0)) };
        // Also compute the MD5. rclone sends a SHA-1 but compares the MD5, because ownCloud's server computes both.
        let (checksum, md5) =
            (self.header("oc-checksum").map(str::to_owned), Arc::new(Mutex::new(md5::Context::new())));
        let mut reader = self.without_log(self.body.reader(self.claims())).await?;
        if checksum.is_some() {
            let md5 = md5.clone();
            reader = Box::new(InspectReader::new(reader, move |bytes| lock(&md5).consume(bytes)));
        }
        let (claimed_md5, computed) = (self.checksum_of("MD5"), md5.clone());
        let mut attributes = existing.as_ref().map(DavAttributes::of).unwrap_or_default();
        attributes.created = self.unix_seconds("x-oc-ctime");
        let annotation = move || {
            attributes.checksum = None;
            if let Some(given) = checksum {
                attributes.add_checksums(&format!("{given} MD5:{:x}", lock(&md5).clone().finalize()));
            }
            FileAnnotation { metadata, attributes: attributes.encode() }
        };
        let file = transaction.stage(inside, reader, Some(Box::new(annotation))).await?;
        if claimed_md5.is_some_and(|of| !of.eq_ignore_ascii_case(&format!("{:x}", lock(&computed).clone().finalize())))
        {
            return Err(failure(
                StatusCode::BAD_REQUEST,
                "nothing was stored: the content does not match its checksum",
            ));
        }

        let root = file.link.cid;
        let content = self.fs().writer().view(name).await?.content_of(file.link).await?;
        let turn = self.turns.take(&self.path).await;
        self.check_if().await?;
        let existing = self.check_put(&tokens).await?;
        if self.is_conditional() {
            expect(&mut transaction, inside, existing.as_ref());
        } else if let Some(existing) = &existing
            && !self.holds_lock(&self.path, &tokens)
        {
            self.keep_unseen(&mut transaction, &self.path, existing, &content).await?;
        }
        self.locks.tell(&mut transaction, &self.path);
        transaction.put_file(inside, file);
        self.commit(transaction).await?;
        self.note_seen(&content, DeviceTransfer::Upload).await;
        drop(turn);
        self.locks.note_saved(&self.path, root);
        let mut response = created_or_replaced(existing.is_some())?;
        if given_time.is_some() {
            response.headers_mut().insert("x-oc-mtime", HeaderValue::from_static("accepted"));
        }
        // Return the entity tag and time only if the path still has this upload's content. Another request may have
        // replaced it.
        let stored = self.entry(&self.path).await.ok().flatten().filter(|stored| stored.link.cid == root);
        Ok(stored.iter().fold(response, with_validators))
    }

    fn holds_lock(&self, path: &[String], tokens: &[&str]) -> bool {
        tokens.iter().any(|token| self.locks.is_held(path, token))
    }

    /// Reads a time from a header. The iOS app sends fractions of a second.
    fn unix_seconds(&self, header: &str) -> Option<i64> {
        self.header(header)?.split('.').next()?.parse().ok()
    }

    /// Returns the digest that the request gives for a hash function.
    fn checksum_of(&self, function: &str) -> Option<&str> {
        let mut given = self.header("oc-checksum")?.split_whitespace().filter_map(|checksum| checksum.split_once(':'));
        given.find(|(name, _)| name.eq_ignore_ascii_case(function)).map(|(_, digest)| digest)
    }

    /// Returns the length and checksum that the request declares for its body. Checksums of hash functions other than
    /// SHA-1 and SHA-256 are not included, and are stored without this check.
    fn claims(&self) -> BodyClaims {
        let known = [("SHA1", &SHA1_FOR_LEGACY_USE_ONLY), ("SHA256", &SHA256)];
        let digest =
            known.into_iter().find_map(|(name, function)| Some((function, self.checksum_of(name)?.to_owned())));
        // Finder uses chunked transfer encoding, and sends the length in this header instead.
        BodyClaims { length: self.number("x-expected-entity-length"), digest }
    }

    pub(super) async fn make_folder(&self) -> HttpResult {
        if self.body.bytes(0).await.is_err() {
            return Err(failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, "a request to create a folder cannot have a body"));
        }
        let exists = || Err(failure(StatusCode::METHOD_NOT_ALLOWED, "it already exists"));
        if self.path.is_empty() || self.entry(&self.path).await?.is_some() {
            return exists();
        }
        self.locks.check(&self.path, true, &self.check_if().await?)?;
        let (name, inside) = split_name(&self.path)?;
        if inside.is_empty() {
            self.create_name(name).await?;
            return created_or_replaced(false);
        }
        let mut transaction = self.begin(&self.path).await?;
        transaction.mkdir(inside, false);
        match transaction.commit(Durability::Journal).await {
            Err(FsError::Exists(_)) => exists(),
            made => made.map_err(HttpFailure::from).and_then(|_| created_or_replaced(false)),
        }
    }

    pub(super) async fn delete(&self) -> HttpResult {
        let (name, inside) = split_name(&self.path)?;
        let tokens = self.check_if().await?;
        let mut transaction = self.fs().writer().begin_write(name, Author::Drive).await?;
        let Some(entry) = self.entry(&self.path).await? else { return self.answer_absent(None).await };
        self.check_validators(Some(&entry))?;
        self.locks.check(&self.path, true, &tokens)?;
        self.check_visible(&self.path, &entry).await?;
        // `rclone move` deletes each file as soon as it has copied it, so deleting the database now would delete a log
        // that it has not copied yet. Its next pass finds the log gone, and succeeds.
        if entry.log.is_some() && self.is_rclone() {
            return Err(failure(StatusCode::CONFLICT, "this database has a log, which must be moved or deleted first"));
        }
        // Ignore a sync client's deletion of a database log that still has data. The log is removed only when the
        // client uploads the database itself.
        if self.nextcloud.is_some() && !self.is_rclone() && self.is_log_with_rows().await? {
            return created_or_replaced(true);
        }
        if inside.is_empty() {
            self.fs().history().remove(self.fs().writer().published(name).await?.head, false).await?;
        } else {
            if self.is_conditional() {
                expect(&mut transaction, inside, Some(&entry));
            }
            self.locks.tell(&mut transaction, &self.path);
            transaction.remove(inside);
            self.commit(transaction).await?;
        }
        self.locks.forget(&self.path);
        created_or_replaced(true)
    }

    async fn is_log_with_rows(&self) -> HttpResult<bool> {
        let Some(database) = database_of(&self.path) else { return Ok(false) };
        Ok(self.entry(&database).await?.is_some_and(|database| database.log.is_some()))
    }

    /// Responds to a request to delete a path that does not exist, or to move it to `to`. For a database log, this
    /// reports success: the log was already deleted or moved together with its database, and a client that handles
    /// files one at a time must not stop with an error.
    async fn answer_absent(&self, to: Option<&[String]>) -> HttpResult {
        let Some(database) = database_of(&self.path).filter(|path| path.len() > 1 && !self.is_conditional()) else {
            return Err(not_found(&self.path));
        };
        if let Some(to) = to
            && (self.entry(to).await?.is_none() || self.entry(&database).await?.is_some())
        {
            return Err(not_found(&self.path));
        }
        created_or_replaced(to.is_none() || self.nextcloud.is_none())
    }

    /// Handles `COPY`, or `MOVE` if `moves` is set. No file content is read.
    pub(super) async fn transfer(&self, moves: bool) -> HttpResult {
        let (to, tokens) = (self.destination()?, self.check_if().await?);
        if is_within(&to, &self.path) || is_within(&self.path, &to) {
            return Err(failure(StatusCode::FORBIDDEN, "the source and the destination contain each other"));
        }
        self.check_scope(&to).await?;
        self.check_may_change(&to).await?;
        let entry = match self.entry(&self.path).await? {
            None if moves => return self.answer_absent(Some(&to)).await,
            entry => entry.ok_or_else(|| not_found(&self.path))?,
        };
        self.check_validators(Some(&entry))?;
        if moves {
            if self.is_rclone() && self.is_log_with_rows().await? {
                return Err(failure(StatusCode::CONFLICT, "this log can only be moved with its database"));
            }
            self.locks.check(&self.path, true, &tokens)?;
        }
        self.locks.check(&to, true, &tokens)?;
        let existed = if moves && is_within(&to, &self.path[..1]) {
            self.note_vacated().await?;
            let with_mode = self.with_mode_of(&to).await?;
            let root = with_mode.as_ref().map_or(entry.link.cid, |file| file.link.cid);
            let rename = |transaction: &mut Transaction| {
                transaction.set_mode_before_move(&self.path[1..], entry.link.cid, with_mode);
                transaction.rename(&self.path[1..], &to[1..], false);
            };
            self.place(&to, Some((root, &entry)), rename).await?
        } else {
            self.copy(entry, &to, moves).await?
        };
        if moves {
            self.locks.forget(&self.path);
        }
        created_or_replaced(existed)
    }

    /// Removes any existing entry at `to` and applies `edit`, in one transaction. `placed` is the root that `edit` puts
    /// there and its source, unless it creates an empty folder. Returns whether an entry existed.
    async fn place(
        &self,
        to: &[String],
        placed: Option<(Cid, &FsEntry)>,
        edit: impl FnOnce(&mut Transaction),
    ) -> HttpResult<bool> {
        let mut transaction = self.begin(to).await?;
        let tokens = self.check_if().await?;
        let existing = self.lookup(to).await?;
        self.check_overwrite(existing.is_some())?;
        expect(&mut transaction, &to[1..], existing.as_ref());
        if let Some(existing) = &existing {
            self.check_visible(to, existing).await?;
            self.locks.tell(&mut transaction, to);
            // Some apps upload under a temporary name, and then move the file into place.
            let is_kept = match placed {
                Some((_, source)) if !self.holds_lock(to, &tokens) => {
                    let content = self.fs().names().content_id(source).await?;
                    self.keep_unseen(&mut transaction, to, existing, &content).await?
                }
                _ => false,
            };
            if !is_kept {
                transaction.remove(&to[1..]);
            }
        }
        edit(&mut transaction);
        self.commit(transaction).await?;
        if let Some((root, _)) = placed {
            self.locks.note_saved(to, root);
        }
        Ok(existing.is_some())
    }

    fn check_overwrite(&self, exists: bool) -> HttpResult<()> {
        let is_refused = exists && self.header("overwrite").is_some_and(|allowed| allowed.eq_ignore_ascii_case("F"));
        if is_refused {
            Err(failure(StatusCode::PRECONDITION_FAILED, "the destination already exists"))
        } else {
            Ok(())
        }
    }

    /// Copies `entry` from the request's path to `to`, and returns whether it replaced an entry. If `moves` is set,
    /// which means a move to another stored name, the source is removed afterwards.
    async fn copy(&self, mut entry: FsEntry, to: &[String], moves: bool) -> HttpResult<bool> {
        let fs = self.fs();
        let (source, from) = split_name(&self.path)?;
        let (target, inside) = split_name(to)?;
        let is_folder = entry.kind == ContentKind::Directory;
        let departure = if moves { Some(fs.writer().begin_write(source, Author::Drive).await?) } else { None };
        let view = if is_folder || moves {
            View::of(fs.names(), fs.writer().published(source).await?)
        } else {
            fs.writer().view(source).await?
        };
        let tree = view.tree().clone();
        if is_folder {
            entry.link = fs.trees().locate_entry(&tree, from).await?.link;
            view.check_path_lengths(from, target, inside).await?;
        }
        let published_path = view.published_path(from);
        // The commit copies a view that is still shared.
        drop(view);
        if moves && from.is_empty() {
            if inside.is_empty() {
                self.check_overwrite(self.entry(to).await?.is_some())?;
                fs.history().rename(&tree, &self.exact_name(target)?).await?;
                return Ok(false);
            }
            fs.history().check_silent_move(&tree)?;
        }
        let logs = fs.writer().view(source).await?.logs_of(from).await?;
        let is_shallow = is_folder && !moves && self.header("depth") == Some("0");
        let existed = if inside.is_empty() {
            self.check_overwrite(self.entry(to).await?.is_some())?;
            match from {
                [_, ..] if !is_folder => return Err(only_folders()),
                _ if is_shallow => self.create_name(target).await?,
                _ => self.copy_to_top(&tree, from, target).await?,
            }
            false
        } else if self.begin(to).await?.key() != tree.content_key() {
            let why = "these folders are encrypted differently: copy through this computer, then delete the source";
            return Err(failure(StatusCode::BAD_GATEWAY, why));
        } else if is_shallow {
            self.place(to, None, |transaction| transaction.mkdir(inside, false)).await?
        } else {
            let link = match published_path {
                Some(path) => fs.trees().link_with_modes(&tree, &path, entry.link).await?,
                None => entry.link,
            };
            let with_mode = self.with_mode_of(to).await?;
            let root = with_mode.as_ref().map_or(link.cid, |file| file.link.cid);
            let attributes =
                if moves { self.begin(to).await?.attributes_to_carry(inside, &tree, from).await? } else { None };
            let put = |transaction: &mut Transaction| {
                transaction.put_logs(inside, &logs);
                match with_mode {
                    Some(file) => transaction.put_file(inside, file),
                    None => transaction.put(inside, link, WhenTaken::Replace),
                }
                if let Some(attributes) = attributes {
                    transaction.put_attributes(inside, attributes);
                }
            };
            self.place(to, Some((root, &entry)), put).await?
        };
        let Some(mut departure) = departure else { return Ok(existed) };
        // Wait until the destination has been published before removing the source, so that the content is always in
        // some version.
        fs.writer().published(target).await?;
        departure.remove_copied(from, entry.link.cid, &logs);
        match if from.is_empty() {
            fs.writer().remove_moved(&tree).await
        } else {
            departure.commit(Durability::Journal).await
        } {
            Err(FsError::Changed(_)) => {
                Err(failure(StatusCode::CONFLICT, "the source changed in the meantime, so it was only copied"))
            }
            removed => Ok(removed.map(|_| existed)?),
        }
    }
}

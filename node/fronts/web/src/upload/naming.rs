//! Adds an upload under its file name, or under a numbered one if other content has that name.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use p2p_node_content::inspect::ReadError;
use p2p_node_fs::tree::{join_path, numbered_name};
use p2p_node_local::{
    error::{Error, Result},
    report::{AddOptions, Added, ConfirmedCopies},
};
use p2p_node_util::plain_text;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication, check_name, label_from},
    seal::WrappedKey,
};
use tokio::{sync::watch, time::Instant};

use super::{ReceivedUpload, UploadLine};

/// The names that uploads are about to take or edit: two for each running upload at most.
#[derive(Clone, Default)]
pub(super) struct NameLocks(watch::Sender<BTreeSet<String>>);

/// Unlocks a name when dropped.
pub(super) struct NameLock(NameLocks, String);

impl NameLocks {
    async fn lock(&self, name: String) -> NameLock {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|names| names.insert(name.clone())) {
            // This cannot fail, because `self` is a sender.
            let _ = changes.changed().await;
        }
        NameLock(self.clone(), name)
    }
}

impl Drop for NameLock {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|names| names.remove(&self.1));
    }
}

/// What has a name, compared with the upload.
enum NameOccupant {
    Nothing,
    /// The same content, which this reference reads.
    Same(String),
    /// Other content, of which the upload may be the next version.
    Earlier,
    /// Several namesakes, which a next version would join, or a folder where a file arrives and the reverse.
    Unrelated,
}

/// The first name that is free or has the same content.
struct ChosenName {
    name: String,
    /// A reference to the same content.
    same: Option<String>,
    /// The name whose next version the upload could be instead.
    earlier: Option<String>,
    _lock: NameLock,
}

/// One top-level file or folder of an upload.
pub(super) struct UploadNaming {
    upload: Arc<ReceivedUpload>,
    file_name: String,
    /// The folder that it goes into. Without one it gets a name of its own.
    into: Option<String>,
    /// Its CID under the key that was last asked for.
    hashed: Option<(Option<WrappedKey>, Cid)>,
    began: Instant,
}

impl UploadNaming {
    pub(super) fn new(upload: Arc<ReceivedUpload>, file_name: String, into: Option<String>) -> Self {
        Self { upload, file_name, into, hashed: None, began: Instant::now() }
    }

    /// Adds it, unless it is there already. If it may be a next version, the page has `patience` to say so.
    pub(super) async fn add(mut self, patience: Duration) -> Result<UploadLine> {
        let choice = self.choose().await?;
        let Some(earlier) = choice.earlier.clone().filter(|_| !patience.is_zero()) else {
            return self.add_beside(choice).await;
        };
        // Other uploads need not wait for the answer.
        drop(choice);
        let (api, answer) = (self.upload.api.clone(), self.upload.jobs.ask(&self.upload.job, patience));
        // A closed page is no answer either, so the rest outlasts the request.
        let adding = api.tasks().task(async move {
            if answer.await {
                return self.add_as(earlier, true).await;
            }
            let choice = self.choose().await?;
            self.add_beside(choice).await
        });
        adding.await.ok().flatten().ok_or_else(|| Error::failed("The daemon is stopping").hint("send it again"))?
    }

    async fn choose(&mut self) -> Result<ChosenName> {
        let wanted = match self.into {
            Some(_) => self.file_name.clone(),
            None => label_from(&plain_text::composed(&self.file_name), "upload"),
        };
        let (mut name, mut number, mut earlier) = (wanted.clone(), 1, None);
        loop {
            let lock = self.upload.jobs.names.lock(self.reference(&name)).await;
            let occupant = match self.into.clone() {
                Some(folder) => self.occupant_in(&folder, &name).await?,
                None => self.occupant(&name).await?,
            };
            match occupant {
                NameOccupant::Nothing => return Ok(ChosenName { name, same: None, earlier, _lock: lock }),
                NameOccupant::Same(at) => return Ok(ChosenName { name, same: Some(at), earlier: None, _lock: lock }),
                NameOccupant::Earlier if number == 1 => earlier = Some(name),
                NameOccupant::Earlier | NameOccupant::Unrelated => {}
            }
            number += 1;
            name = numbered_name(&wanted, number);
        }
    }

    async fn occupant(&mut self, name: &str) -> Result<NameOccupant> {
        if check_name(name).is_err() {
            return Ok(NameOccupant::Unrelated);
        }
        let node = self.upload.api.node.clone();
        let fs = node.fs();
        let current = fs.currents(name).await;
        for version in &current {
            if self.cid(version.wrapped_key).await?.hash == version.root.hash {
                return Ok(NameOccupant::Same(format!("{}/{name}@{}", version.publisher, version.version)));
            }
        }
        let cid = self.cid(None).await?;
        if fs.has_unnamed(&cid, name) {
            return Ok(NameOccupant::Same(cid.to_string()));
        }
        Ok(match &current[..] {
            [] => NameOccupant::Nothing,
            [only] if only.kind == ContentKind::Sealed => NameOccupant::Earlier,
            [only] => self.compare_kind(only.kind == ContentKind::Directory).await,
            _ => NameOccupant::Unrelated,
        })
    }

    async fn occupant_in(&mut self, folder: &str, name: &str) -> Result<NameOccupant> {
        let node = self.upload.api.node.clone();
        let fs = node.fs();
        // If the folder cannot be found, the add says why.
        let _published = fs.resolve_tree(folder).await;
        let Some((top, current, path)) = self.upload.current_of(folder) else { return Ok(NameOccupant::Nothing) };
        let reference = format!("{}/{top}@{}/{}/{name}", current.publisher, current.version, path.join("/"));
        let found = match fs.resolve(&reference, false).await {
            // The add compares again, and brings back a file that is lost.
            Err(ReadError::NoEntry { .. } | ReadError::Missing { .. }) => return Ok(NameOccupant::Nothing),
            found => found?,
        };
        if self.cid(current.wrapped_key).await?.hash == found.chunk.cid().hash {
            return Ok(NameOccupant::Same(reference));
        }
        Ok(self.compare_kind(found.node().is_directory()).await)
    }

    async fn compare_kind(&self, is_folder: bool) -> NameOccupant {
        let own = tokio::fs::metadata(self.upload.path(&self.file_name)).await;
        if own.is_ok_and(|own| own.is_dir() == is_folder) { NameOccupant::Earlier } else { NameOccupant::Unrelated }
    }

    /// Returns the CID that it has in a name with this key.
    async fn cid(&mut self, wrapped: Option<WrappedKey>) -> Result<Cid> {
        if let Some((_, cid)) = self.hashed.filter(|(key, _)| *key == wrapped) {
            return Ok(cid);
        }
        let cid =
            self.upload.api.node.fs().root_of(&self.upload.path(&self.file_name), &self.file_name, wrapped).await?;
        self.hashed = Some((wrapped, cid));
        Ok(cid)
    }

    /// Adds it without replacing anything. The same content is added again only if a part of it is lost.
    async fn add_beside(&self, choice: ChosenName) -> Result<UploadLine> {
        let name = choice.name.clone();
        let Some(same) = &choice.same else { return self.add_as(name, false).await };
        let stat = self.upload.api.node.fs().stat(same, false, false).await;
        let Some(stat) = stat.ok().filter(|stat| stat.min > 0) else { return self.add_as(name, false).await };
        let added = Added {
            cid: stat.root.to_string(),
            key: None,
            attributes: None,
            unmatched: Vec::new(),
            path: self.file_name.clone(),
            size: stat.size,
            chunks: stat.chunks,
            chunks_new: 0,
            replicas: ConfirmedCopies { wanted: stat.wanted, min: stat.min },
            seconds: self.began.elapsed().as_secs_f64(),
            warnings: Vec::new(),
            short: None,
            skipped: Vec::new(),
            notes: Vec::new(),
            stored_as: Some(self.reference(&name)),
        };
        Ok(UploadLine { added, unchanged: true })
    }

    async fn add_as(&self, name: String, replace: bool) -> Result<UploadLine> {
        if let Some(folder) = &self.into {
            // The tree service numbers the name itself, because it alone sees all edits of the folder.
            let (options, _turn) = self.upload.options_into(folder).await;
            return self.upload.add(&self.file_name, AddOptions { keep_both: !replace, ..options }).await;
        }
        let options = AddOptions { name: Some(name.clone()), replace, ..AddOptions::default() };
        let mut line = self.upload.add(&self.file_name, options).await?;
        line.added.stored_as = Some(name);
        Ok(line)
    }

    fn reference(&self, name: &str) -> String {
        let folder = self.into.as_deref().map(|folder| folder.trim_end_matches('/'));
        folder.map_or_else(|| name.to_owned(), |folder| format!("{folder}/{name}"))
    }
}

impl ReceivedUpload {
    /// Returns a folder's name, current version and path. An upload may take long, and others publish meanwhile.
    fn current_of(&self, folder: &str) -> Option<(String, Publication, Vec<String>)> {
        let fs = self.api.node.fs();
        let (version, path) = fs.find_version(folder).ok()?;
        let current = fs.named(version.name.as_ref()?).timeline_of(&version)?.current().clone();
        Some((version.name?, current, path))
    }

    /// Returns the options that add into a folder. Uploads take turns if these hold for one version of it only.
    pub(super) async fn options_into(&self, folder: &str) -> (AddOptions, Option<NameLock>) {
        let target = async {
            let turn = self.jobs.names.lock(format!("/{}", self.current_of(folder)?.0)).await;
            let (name, current, path) = self.current_of(folder)?;
            let target = self.api.node.fs().edit_reference(&name, &current);
            Some((join_path(&target, &path), (target != name).then_some(turn)))
        };
        let (into, turn) = target.await.unwrap_or_else(|| (folder.to_owned(), None));
        (AddOptions { into: Some(into), keep_both: true, ..AddOptions::default() }, turn)
    }
}

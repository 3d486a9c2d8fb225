//! WebDAV write locks (RFC 4918, 6 and 7). Locks are kept in memory, and apply only to this machine.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{http::StatusCode, response::IntoResponse as _};
use p2p_node_vfs::{Durability, FsError, If, Transaction, trees::composed_path};
use p2p_protocol::{Cid, catalogue::ContentKind};
use tokio::time::Instant;

use super::{
    DavCall, DriveAddress, HttpResult, failure, split_name,
    xml::{self, DECLARATION, child, inner_xml},
};

const MAX_LOCKS: usize = 4096;
/// Maximum lifetime of a lock that is not refreshed. This is how long a crashed program can keep its file locked.
pub const MAX_LIFETIME: Duration = Duration::from_hours(1);
const MAX_OWNER_BYTES: usize = 2048;
/// Maximum size of the locks that a listing shows for one entry. The longest lock takes 18 KiB, a usual one 500 bytes.
const MAX_SHOWN_BYTES: usize = 32 << 10;

#[derive(Clone, Debug)]
pub struct DavLock {
    pub token: String,
    /// The locked path, in composed Unicode form.
    pub path: Vec<String>,
    /// Whether the lock also covers everything below its path.
    pub is_deep: bool,
    pub is_shared: bool,
    /// The content of the `owner` XML element that the client sent.
    pub owner: String,
    pub expires: Instant,
    /// The CID of the file when the lock's holder locked it or last saved it.
    pub read: Option<Cid>,
}

impl DavLock {
    fn covers(&self, path: &[String]) -> bool {
        self.path == path || self.is_deep && path.starts_with(&self.path)
    }

    fn to_xml(&self, address: &DriveAddress) -> String {
        let (scope, depth) =
            (if self.is_shared { "shared" } else { "exclusive" }, if self.is_deep { "infinity" } else { "0" });
        let seconds = self.expires.saturating_duration_since(Instant::now()).as_secs_f64().ceil();
        format!(
            "<D:activelock><D:locktype><D:write/></D:locktype><D:lockscope><D:{scope}/></D:lockscope>\
             <D:depth>{depth}</D:depth><D:owner>{}</D:owner><D:timeout>Second-{seconds}</D:timeout>\
             <D:locktoken><D:href>{}</D:href></D:locktoken><D:lockroot>{}</D:lockroot></D:activelock>",
            self.owner,
            self.token,
            address.href(&self.path, false)
        )
    }
}

/// The locks of the whole drive. Cheap to clone.
#[derive(Clone, Default)]
pub struct DavLocks(Arc<Mutex<Vec<DavLock>>>);

impl DavLocks {
    fn live(&self) -> MutexGuard<'_, Vec<DavLock>> {
        // Poisoning can be ignored, because no code panics while holding this mutex.
        let (mut locks, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        locks.retain(|lock| lock.expires > now);
        locks
    }

    /// Returns whether `token` belongs to a lock that covers `path`, or to a lock on its parent folder.
    pub(super) fn is_held(&self, path: &[String], token: &str) -> bool {
        let path = composed_path(path);
        self.live().iter().any(|lock| {
            lock.token == token
                && (lock.covers(&path) || path.split_last().is_some_and(|(_, above)| lock.path == above))
        })
    }

    /// Checks that `tokens` allow a change to `path`. If `adds_or_removes` is set, the change also affects the parent
    /// folder and everything below `path`, so their locks are checked too.
    pub fn check(&self, path: &[String], adds_or_removes: bool, tokens: &[&str]) -> HttpResult<()> {
        let (locks, path) = (self.live(), composed_path(path));
        let is_around = |lock: &DavLock| {
            lock.path.starts_with(&path) || path.split_last().is_some_and(|(_, above)| lock.path == above)
        };
        let concerned: Vec<_> =
            locks.iter().filter(|lock| lock.covers(&path) || adds_or_removes && is_around(lock)).collect();
        // Only shared locks can overlap, so the token of any one of the overlapping locks is sufficient.
        let opens = |own: &DavLock, lock: &DavLock| {
            tokens.contains(&&*own.token) && (own.covers(&lock.path) || lock.covers(&own.path))
        };
        match concerned.iter().find(|lock| !concerned.iter().any(|own| opens(own, lock))) {
            Some(lock) => Err(failure(StatusCode::LOCKED, format!("another program has {} open", lock.path.join("/")))),
            None => Ok(()),
        }
    }

    /// If `path` is locked, records in `transaction` which version of the file the lock's holder last read.
    pub(super) fn tell(&self, transaction: &mut Transaction, path: &[String]) {
        let path = composed_path(path);
        if let Some(root) = self.live().iter().find(|lock| lock.path == path).and_then(|lock| lock.read) {
            transaction.has_read(&path[1..], Some(root));
        }
    }

    /// Updates the locks on `path` after the file's CID has changed from `old` to `new` only because its properties
    /// changed.
    pub(super) fn note_annotated(&self, path: &[String], old: Cid, new: Cid) {
        let path = composed_path(path);
        self.live()
            .iter_mut()
            .filter(|lock| lock.path == path && lock.read == Some(old))
            .for_each(|lock| lock.read = Some(new));
    }

    /// Records in the locks on `path` that the file was saved with the CID `root`.
    pub(super) fn note_saved(&self, path: &[String], root: Cid) {
        let path = composed_path(path);
        self.live().iter_mut().filter(|lock| lock.path == path).for_each(|lock| lock.read = Some(root));
    }

    /// Removes the locks at and below a path that no longer exists.
    pub(super) fn forget(&self, path: &[String]) {
        let path = composed_path(path);
        self.live().retain(|lock| !lock.path.starts_with(&path));
    }

    /// Returns the content of the property `lockdiscovery`.
    pub(super) fn discover(&self, path: &[String], address: &DriveAddress) -> String {
        let locks = self.live();
        let path = if locks.is_empty() { Vec::new() } else { composed_path(path) };
        let mut shown = String::new();
        for lock in locks.iter().filter(|lock| lock.covers(&path)).map(|lock| lock.to_xml(address)) {
            if shown.len() + lock.len() > MAX_SHOWN_BYTES {
                break;
            }
            shown.push_str(&lock);
        }
        shown
    }

    pub fn insert(&self, new: &DavLock) -> HttpResult<()> {
        let mut locks = self.live();
        if locks.iter().any(|old| (old.covers(&new.path) || new.covers(&old.path)) && !(old.is_shared && new.is_shared))
        {
            return Err(failure(StatusCode::LOCKED, format!("another program has {} open", new.path.join("/"))));
        }
        if locks.len() >= MAX_LOCKS {
            return Err(failure(StatusCode::SERVICE_UNAVAILABLE, "too many files are locked"));
        }
        locks.push(new.clone());
        Ok(())
    }
}

impl DavCall {
    /// Handles `LOCK`: creates a lock or, if the request has no body, refreshes an existing lock.
    pub(super) async fn lock(&self) -> HttpResult {
        let (text, tokens, path) = (self.xml_text().await?, self.check_if().await?, composed_path(&self.path));
        let asked =
            self.header("timeout").and_then(|of| of.split(',').next()?.trim().strip_prefix("Second-")?.parse().ok());
        let expires = Instant::now() + asked.map_or(MAX_LIFETIME, Duration::from_secs).min(MAX_LIFETIME);
        let answer = |status, lock: &DavLock| {
            let found = format!(
                "{DECLARATION}<D:prop xmlns:D=\"DAV:\"><D:lockdiscovery>{}</D:lockdiscovery></D:prop>",
                lock.to_xml(&self.address)
            );
            ([("lock-token", format!("<{}>", lock.token))], xml::response(status, found)).into_response()
        };
        if text.is_empty() {
            let mut locks = self.locks.live();
            let lock = locks.iter_mut().find(|lock| lock.covers(&path) && tokens.contains(&&*lock.token));
            let lock = lock.ok_or_else(|| failure(StatusCode::PRECONDITION_FAILED, "the lock is no longer valid"))?;
            lock.expires = expires;
            return Ok(answer(StatusCode::OK, lock));
        }
        let (is_shared, owner) = {
            let document = xml::parse(&text, "lockinfo")?;
            let scope = child(document.root_element(), "lockscope");
            (
                scope.is_some_and(|scope| child(scope, "shared").is_some()),
                child(document.root_element(), "owner").map(inner_xml),
            )
        };
        let owner = owner.filter(|owner| owner.len() <= MAX_OWNER_BYTES).unwrap_or_default();
        let [a, b, c, d, e] = [32, 16, 12, 12, 48].map(|bits| rand::random::<u64>() >> (64 - bits));
        let token = format!("opaquelocktoken:{a:08x}-{b:04x}-4{c:03x}-8{d:03x}-{e:012x}");
        let is_deep = self.header("depth") != Some("0");

        // Refuse the lock if this machine may not write to the folder, so that programs open the file read-only.
        let (name, inside) = split_name(&self.path)?;
        let mut transaction = self.begin(&self.path).await?;
        self.fs().writer().claim_for_drive(name).await?;
        let existing = self.lookup(&self.path).await?;
        self.check_validators(existing.as_ref())?;
        let read = existing.as_ref().filter(|found| found.kind == ContentKind::File).map(|file| file.link.cid);
        let lock = DavLock { token, path, is_deep, is_shared, owner, expires, read };
        self.locks.insert(&lock)?;
        if existing.is_some() {
            return Ok(answer(StatusCode::OK, &lock));
        }
        let made = async {
            let file = transaction.stage(inside, Box::new(tokio::io::empty()), None).await?;
            self.locks.check(&self.path, true, &[&tokens[..], &[&lock.token]].concat())?;
            self.locks.note_saved(&self.path, file.link.cid);
            transaction.expect(inside, If::Absent);
            transaction.put_file(inside, file);
            match transaction.commit(Durability::Journal).await {
                // `Changed` means that a concurrent request has created the file, which also counts as success.
                Ok(_) | Err(FsError::Changed(_)) => Ok(answer(StatusCode::CREATED, &lock)),
                Err(why) => Err(why.into()),
            }
        };
        made.await.inspect_err(|_| self.locks.live().retain(|other| other.token != lock.token))
    }

    pub(super) async fn unlock(&self) -> HttpResult {
        let token =
            self.header("lock-token").ok_or_else(|| failure(StatusCode::BAD_REQUEST, "the lock's token is missing"))?;
        let (token, path) = (token.trim_matches(['<', '>']), composed_path(&self.path));
        if self.locks.live().extract_if(.., |lock| lock.token == token && lock.covers(&path)).count() == 0 {
            return Err(failure(StatusCode::CONFLICT, "the lock is no longer valid"));
        }
        let is_last = self.locks.live().iter().all(|lock| lock.path.first() != path.first());
        if is_last {
            // The lock is already removed, so `UNLOCK` succeeds even if the drive's writer claim cannot be released.
            let _still_claimed = self.fs().writer().release_unused_claim(split_name(&self.path)?.0).await;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

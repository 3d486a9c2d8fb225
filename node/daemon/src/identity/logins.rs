//! Manages per-device browser logins and WebDAV passwords, each of which can be revoked on its own.
//!
//! A browser exchanges a short-lived code for its own secret, of which only the hash is stored. The code stays valid
//! until a secret obtained from it is first used, because a chat app's link preview also follows the link.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Mutex,
};

use futures::{Stream, stream};
use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats, UnreadableRecords};
use p2p_node_util::lock;
use p2p_node_vfs::PathAnchor;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{IdentityError, Result, io_error, meter::LoginMeter, scope::LoginScope, web::typeable_password};
use crate::{
    calendar::{DAY, HOUR},
    report::{LoginKind, LoginLine, rfc3339},
};

/// The logins file in the data directory. If it is lost, the devices must log in again.
const FILE: LocalStateFile<Vec<DeviceLogin>> = LocalStateFile::json(
    "logins.json",
    RecordPurpose { what: "device logins", loss: "revokes the logins and passwords of individual devices" },
);
pub(crate) const FORMATS: StoredFormats = &[&FILE];

/// How long a login stays valid after its last use.
pub const LOGIN_SECONDS: u64 = 180 * DAY;
const CODE_SECONDS: u64 = 600;
/// Maximum number of pending codes. Beyond it, the oldest code is revoked.
const MAX_CODES: usize = 16;
/// Maximum number of logins. A further login is refused, because revoking another would silently stop a device's
/// uploads.
pub(super) const MAX_LOGINS: usize = 100;
/// Maximum number of the owner's browser logins, which do not count towards `MAX_LOGINS`. Beyond it, the least recently
/// used one ends, because the owner can always log in again.
const MAX_OWNER_LOGINS: usize = 32;

/// A stored login of one device. Times are Unix seconds.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
struct DeviceLogin {
    hash: String,
    label: String,
    created: u64,
    last_seen: u64,
    /// The hash of the code from which this login was obtained.
    #[serde(default)]
    code: String,
    /// The expiry time of the login's code, until the login is first used. Each code has at most one unused login, the
    /// latest.
    unused_until: Option<u64>,
    #[serde(default)]
    kind: LoginKind,
    #[serde(default)]
    scope: LoginScope,
    /// One anchor for each name in the scope. A login from before format 5 has none until its first review.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    grants: Vec<PathAnchor>,
    #[serde(default)]
    meter: LoginMeter,
}

/// A pending login code, with the label and scope of the login that it grants.
#[derive(Clone, Debug)]
struct OfferedLogin {
    hash: String,
    /// The code's expiry time, in Unix seconds.
    until: u64,
    label: Option<String>,
    scope: LoginScope,
}

impl DeviceLogin {
    fn new(hash: String, label: String, kind: LoginKind, scope: LoginScope) -> Self {
        let now = unix_seconds();
        Self { hash, label, created: now, last_seen: now, kind, grants: scope.grants.clone(), scope, ..Self::default() }
    }

    fn id(&self) -> &str {
        self.hash.get(..8).unwrap_or_default()
    }

    fn is_valid(&self) -> bool {
        unix_seconds() < self.unused_until.unwrap_or(self.last_seen.saturating_add(LOGIN_SECONDS))
    }

    fn line(&self) -> LoginLine {
        let mut grants = self.grants.clone();
        if grants.is_empty() {
            grants.extend(self.scope.only.iter().map(|name| PathAnchor::with_history(name)));
        }
        let ended = grants.iter().filter(|grant| grant.has_ended()).filter_map(PathAnchor::name);
        LoginLine {
            ended: ended.map(str::to_owned).collect(),
            id: self.id().to_owned(),
            label: self.label.clone(),
            created: rfc3339(self.created.saturating_mul(1000)),
            last_seen: rfc3339(self.last_seen.saturating_mul(1000)),
            last_sent: self.meter.last_sent().map(|seconds| rfc3339(seconds.saturating_mul(1000))),
            kind: self.kind,
            scope: LoginScope { grants, ..self.scope.clone() },
        }
    }

    /// Returns whether there was space for the login.
    fn add_to(self, logins: &mut Vec<Self>) -> bool {
        logins.retain(Self::is_valid);
        let has_space = logins.iter().filter(|login| login.kind != LoginKind::Owner).count() < MAX_LOGINS;
        if has_space {
            logins.push(self);
        }
        has_space
    }
}

/// The devices that are logged in to this machine.
#[derive(Debug)]
pub struct DeviceLogins {
    path: PathBuf,
    unreadable: UnreadableRecords,
    logins: watch::Sender<Vec<DeviceLogin>>,
    /// The pending login codes. This lock is also held while the logins are saved, which keeps concurrent saves in
    /// order.
    codes: Mutex<VecDeque<OfferedLogin>>,
}

/// Hashes a secret together with the dashboard's [salt](super::web::DashboardAccess::login_salt), so that replacing the
/// salt invalidates all secrets.
fn hash(salt: &str, secret: &str) -> String {
    blake3::hash(format!("{salt}/{secret}").as_bytes()).to_hex().to_string()
}

fn new_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl DeviceLogins {
    /// Loads the logins. Performs blocking I/O.
    pub fn open(directory: &Path, unreadable: &UnreadableRecords) -> Self {
        let path = directory.join(FILE.name);
        let saved = FILE.load_readable(&path, unreadable);
        Self {
            path,
            unreadable: unreadable.clone(),
            logins: watch::Sender::new(saved.unwrap_or_default()),
            codes: Mutex::default(),
        }
    }

    /// Checks that a login can be added.
    ///
    /// # Errors
    /// Fails if this machine has the maximum number of logins.
    pub fn check_space(&self) -> Result<()> {
        let devices = self.list().into_iter().filter(|login| login.kind != LoginKind::Owner);
        if devices.count() < MAX_LOGINS { Ok(()) } else { Err(IdentityError::TooManyLogins) }
    }

    /// Creates a code for one login. Returns the code and its expiry time in Unix seconds.
    pub fn new_code(&self, salt: &str, label: Option<String>, scope: LoginScope) -> (String, u64) {
        let code = new_secret();
        let until = unix_seconds() + CODE_SECONDS;
        let mut codes = lock(&self.codes);
        codes.push_front(OfferedLogin { hash: hash(salt, &code), until, label, scope });
        codes.truncate(MAX_CODES);
        (code, until)
    }

    /// Creates a WebDAV password, and returns it with its login. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if there are too many logins. Also fails if the login cannot be saved, because the device's uploads would
    /// silently stop at the next restart.
    pub fn new_password(&self, salt: &str, label: String, scope: LoginScope) -> Result<(String, LoginLine)> {
        let password = typeable_password(rand::random()).to_string();
        let login = DeviceLogin::new(hash(salt, &password), label, LoginKind::Drive, scope);
        let line = login.line();
        if !self.logins.send_if_modified(|logins| login.add_to(logins)) {
            return Err(IdentityError::TooManyLogins);
        }
        if let Err(why) = self.save() {
            self.logins.send_modify(|logins| logins.retain(|login| login.id() != line.id));
            return Err(why);
        }
        Ok((password, line))
    }

    /// Creates a login with the owner's rights, and returns its secret. It is hashed with the `token` instead of the
    /// salt, so it ends with the token. Performs blocking I/O.
    pub fn new_owner_login(&self, token: &str, label: String) -> String {
        let secret = new_secret();
        let login = DeviceLogin::new(hash(token, &secret), label, LoginKind::Owner, LoginScope::default());
        self.logins.send_modify(|logins| {
            logins.retain(DeviceLogin::is_valid);
            let owners = || logins.iter().enumerate().filter(|(_, other)| other.kind == LoginKind::Owner);
            let oldest = owners().min_by_key(|(_, other)| (other.unused_until.is_none(), other.last_seen));
            if let Some((at, _)) = oldest.filter(|_| owners().count() >= MAX_OWNER_LOGINS) {
                logins.remove(at);
            }
            logins.push(DeviceLogin { unused_until: Some(login.created + CODE_SECONDS), ..login });
        });
        self.save_or_warn();
        secret
    }

    /// Exchanges a login code for a browser's secret. `label` is used if the code has no label. Performs blocking I/O.
    /// If the login cannot be saved, it lasts only until the next restart.
    pub fn redeem(&self, salt: &str, code: &str, label: String) -> Option<String> {
        let now = unix_seconds();
        let code = hash(salt, code);
        let offer = lock(&self.codes).iter().find(|offer| offer.hash == code && now < offer.until).cloned()?;
        let secret = new_secret();
        let login =
            DeviceLogin::new(hash(salt, &secret), offer.label.unwrap_or(label), LoginKind::Browser, offer.scope);
        let login = DeviceLogin { code, unused_until: Some(offer.until), ..login };
        let is_added = self.logins.send_if_modified(|logins| {
            if logins.iter().any(|other| other.code == login.code && other.unused_until.is_none()) {
                return false;
            }
            logins.retain(|other| other.code != login.code);
            login.add_to(logins)
        });
        if !is_added {
            return None;
        }
        self.save_or_warn();
        Some(secret)
    }

    /// Returns the login with this secret, and whether its last-used time should now be [saved](Self::save_or_warn).
    pub fn recognise(&self, salt: &str, secret: &str, kind: LoginKind) -> Option<(LoginLine, bool)> {
        let hash = hash(salt, secret);
        let mut found = None;
        self.logins.send_if_modified(|logins| {
            if let Some(login) =
                logins.iter_mut().find(|login| login.hash == hash && login.kind == kind && login.is_valid())
            {
                let before = std::mem::replace(&mut login.last_seen, unix_seconds());
                let is_first = login.unused_until.take().is_some();
                found = Some((login.line(), is_first || before / HOUR != login.last_seen / HOUR));
            }
            false
        });
        found
    }

    /// Calls `visit` with the usage meter of the login `id`. Returns `None` if the login has been revoked.
    pub(crate) fn with_meter<T>(&self, id: &str, visit: impl FnOnce(&mut LoginMeter) -> T) -> Option<T> {
        let mut result = None;
        self.logins.send_if_modified(|logins| {
            result = logins.iter_mut().find(|login| login.id() == id).map(|login| visit(&mut login.meter));
            false
        });
        result
    }

    /// Replaces the grants of the login `id` with their reviewed forms. Performs blocking I/O.
    pub(crate) fn set_grants(&self, id: &str, grants: Vec<PathAnchor>) {
        self.logins.send_modify(|logins| {
            if let Some(login) = logins.iter_mut().find(|login| login.id() == id) {
                login.grants = grants;
            }
        });
        self.save_or_warn();
    }

    /// Returns a stream that yields whenever a login is added, revoked or given other grants.
    pub(crate) fn changes(&self) -> impl Stream<Item = ()> + use<> {
        stream::unfold(self.logins.subscribe(), async |mut logins| logins.changed().await.ok().map(|()| ((), logins)))
    }

    /// Returns the logins that are still valid. An owner's login that was never used is omitted, because a browser that
    /// is logged in already ignores the new one.
    pub fn list(&self) -> Vec<LoginLine> {
        let is_spare = |login: &DeviceLogin| login.kind == LoginKind::Owner && login.unused_until.is_some();
        self.logins
            .borrow()
            .iter()
            .filter(|login| login.is_valid() && !is_spare(login))
            .map(DeviceLogin::line)
            .collect()
    }

    /// Revokes the login `id`, or all logins if `id` is `None`. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if the change cannot be saved. The revocation then lasts only until the next restart.
    pub fn end(&self, id: Option<&str>) -> Result<()> {
        let mut codes = lock(&self.codes);
        self.logins.send_modify(|logins| {
            for ended in logins.extract_if(.., |login| id.is_none_or(|id| login.id() == id)) {
                // Remove the login's code too. The login was the only record that the code had been used, so it could
                // otherwise be redeemed again.
                codes.retain(|offer| offer.hash != ended.code);
            }
        });
        drop(codes);
        self.save()
    }

    /// Revokes what a replaced token has granted: the owner's logins, and the codes that no device has exchanged for a
    /// login yet. Performs blocking I/O.
    pub(crate) fn end_codes(&self) {
        lock(&self.codes).clear();
        let end_owners =
            |logins: &mut Vec<DeviceLogin>| logins.extract_if(.., |it| it.kind == LoginKind::Owner).count() > 0;
        if self.logins.send_if_modified(end_owners) {
            self.save_or_warn();
        }
    }

    /// Resolves when the login `id` has been revoked.
    pub async fn ended(&self, id: &str) {
        let _never_closed =
            self.logins.subscribe().wait_for(|all| all.iter().all(|login| login.id() != id)).await.is_ok();
    }

    /// Saves the logins, and logs a warning on failure. Performs blocking I/O.
    pub fn save_or_warn(&self) {
        if let Err(error) = self.save() {
            tracing::warn!(%error, "cannot save the phone logins");
        }
    }

    fn save(&self) -> Result<()> {
        let _in_order = lock(&self.codes);
        let logins = self.logins.borrow().clone();
        FILE.save(&self.path, &logins, &self.unreadable).map_err(|why| io_error("create", &self.path, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_beyond_the_limit_is_refused_and_revokes_no_other() {
        let directory = tempfile::tempdir().expect("a directory");
        let logins = DeviceLogins::open(directory.path(), &UnreadableRecords::default());
        let create = || logins.new_password("token", "phone".to_owned(), LoginScope::default());
        let (first, _) = create().expect("there is space");
        let (code, _) = logins.new_code("token", None, LoginScope::default());
        for number in 1..MAX_LOGINS {
            let login = DeviceLogin::new(number.to_string(), String::new(), LoginKind::Drive, LoginScope::default());
            assert!(logins.logins.send_if_modified(|all| login.add_to(all)));
        }
        assert!(matches!(create(), Err(IdentityError::TooManyLogins)) && logins.check_space().is_err());
        assert_eq!(logins.redeem("token", &code, String::new()), None);
        assert!(logins.recognise("token", &first, LoginKind::Drive).is_some());
    }

    #[tokio::test]
    async fn login_ends_after_idleness_and_an_unused_one_with_its_code() {
        let directory = tempfile::tempdir().expect("a directory");
        let logins = DeviceLogins::open(directory.path(), &UnreadableRecords::default());
        let redeem = || {
            logins
                .redeem("token", &logins.new_code("token", None, LoginScope::default()).0, String::new())
                .expect("it is new")
        };
        let let_pass = |seconds| {
            logins.logins.send_modify(|all| {
                for login in all {
                    login.created -= seconds;
                    login.last_seen -= seconds;
                    login.unused_until = login.unused_until.map(|until| until - seconds);
                }
            });
        };
        let [phone, preview] = [redeem(), redeem()];
        assert!(logins.recognise("token", &phone, LoginKind::Browser).is_some());
        let_pass(CODE_SECONDS);
        assert_eq!(logins.recognise("token", &preview, LoginKind::Browser), None);
        for _ in 0..3 {
            let_pass(LOGIN_SECONDS - DAY);
            assert!(logins.recognise("token", &phone, LoginKind::Browser).is_some());
        }
        let_pass(LOGIN_SECONDS);
        assert_eq!(logins.recognise("token", &phone, LoginKind::Browser), None);
    }
}

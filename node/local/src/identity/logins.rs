//! The dashboard's logins of single devices, each of which can be ended without the others.
//!
//! A device trades a short-lived code for a secret of its own. Only that secret's hash is stored.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Mutex,
};

use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_util::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{Result, write_secret};
use crate::{
    monitor::{DAY, HOUR},
    report::{LoginLine, rfc3339},
};

/// In the data directory. If it is lost, the devices log in again.
const FILE: &str = "logins.json";
/// How long a browser stays logged in.
pub const LOGIN_SECONDS: u64 = 180 * DAY;
const CODE_SECONDS: u64 = 600;
/// Beyond these the oldest code, and the login that was idle for longest, end.
const MAX_CODES: usize = 16;
const MAX_LOGINS: usize = 100;

/// Times are Unix seconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeviceLogin {
    hash: String,
    label: String,
    created: u64,
    last_seen: u64,
}

impl DeviceLogin {
    fn id(&self) -> &str {
        self.hash.get(..8).unwrap_or_default()
    }

    fn is_valid(&self) -> bool {
        unix_seconds() < self.created.saturating_add(LOGIN_SECONDS)
    }
}

/// The devices that are logged in to this machine.
#[derive(Debug)]
pub struct DeviceLogins {
    directory: PathBuf,
    logins: watch::Sender<Vec<DeviceLogin>>,
    /// The hash and the end of each unused code. Held while the logins are saved, which keeps two saves in order.
    codes: Mutex<VecDeque<(String, u64)>>,
}

/// The hash covers the dashboard's token, so that no secret outlasts that.
fn hash(token: &str, secret: &str) -> String {
    blake3::hash(format!("{token}/{secret}").as_bytes()).to_hex().to_string()
}

fn new_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl DeviceLogins {
    pub(crate) async fn open(directory: &Path) -> Self {
        let saved = tokio::fs::read(directory.join(FILE)).await.ok().and_then(|bytes| {
            serde_json::from_slice(&bytes)
                .inspect_err(|_| tracing::warn!("{FILE} is damaged, so phones log in anew"))
                .ok()
        });
        Self {
            directory: directory.to_owned(),
            logins: watch::Sender::new(saved.unwrap_or_default()),
            codes: Mutex::default(),
        }
    }

    /// Returns a code for one login, and the Unix second at which it ends.
    pub fn new_code(&self, token: &str) -> (String, u64) {
        let code = new_secret();
        let until = unix_seconds() + CODE_SECONDS;
        let mut codes = lock(&self.codes);
        codes.push_front((hash(token, &code), until));
        codes.truncate(MAX_CODES);
        (code, until)
    }

    /// Uses a code up, and returns the device's secret. Blocks. On a disk that fails, the login lasts until a restart.
    pub fn redeem(&self, token: &str, code: &str, label: String) -> Option<String> {
        let now = unix_seconds();
        let mut codes = lock(&self.codes);
        let at = codes.iter().position(|(known, until)| *known == hash(token, code) && now < *until)?;
        codes.remove(at);
        drop(codes);
        let secret = new_secret();
        self.logins.send_modify(|logins| {
            logins.sort_by_key(|login| std::cmp::Reverse(login.last_seen));
            logins.truncate(MAX_LOGINS - 1);
            logins.push(DeviceLogin { hash: hash(token, &secret), label, created: now, last_seen: now });
        });
        self.save_or_warn();
        Some(secret)
    }

    /// Returns the id of the login with this secret, and whether its use is due to be [saved](Self::save_or_warn).
    pub fn recognise(&self, token: &str, secret: &str) -> Option<(String, bool)> {
        let hash = hash(token, secret);
        let mut found = None;
        self.logins.send_if_modified(|logins| {
            if let Some(login) = logins.iter_mut().find(|login| login.hash == hash && login.is_valid()) {
                let before = std::mem::replace(&mut login.last_seen, unix_seconds());
                found = Some((login.id().to_owned(), before / HOUR != login.last_seen / HOUR));
            }
            false
        });
        found
    }

    /// Returns the logins that work.
    pub fn list(&self) -> Vec<LoginLine> {
        let line = |login: &DeviceLogin| LoginLine {
            id: login.id().to_owned(),
            label: login.label.clone(),
            created: rfc3339(login.created.saturating_mul(1000)),
            last_seen: rfc3339(login.last_seen.saturating_mul(1000)),
        };
        self.logins.borrow().iter().filter(|login| login.is_valid()).map(line).collect()
    }

    /// Ends one login, or with `None` all. Blocks.
    ///
    /// # Errors
    /// Fails if that cannot be saved. It then holds until a restart.
    pub fn end(&self, id: Option<&str>) -> Result<()> {
        self.logins.send_modify(|logins| logins.retain(|login| id.is_some_and(|id| login.id() != id)));
        self.save()
    }

    /// Resolves when a login has been ended.
    pub async fn ended(&self, id: &str) {
        let _never_closed =
            self.logins.subscribe().wait_for(|all| all.iter().all(|login| login.id() != id)).await.is_ok();
    }

    /// Writes the logins to the disk. Blocks.
    pub fn save_or_warn(&self) {
        if let Err(error) = self.save() {
            tracing::warn!(%error, "cannot save the logins of phones");
        }
    }

    fn save(&self) -> Result<()> {
        let _in_order = lock(&self.codes);
        let bytes = serde_json::to_vec(&*self.logins.borrow()).unwrap_or_default();
        write_secret(&self.directory, FILE, &bytes)
    }
}

//! Creates or unlocks the repository of a backup that is being added, with a password or a recovery code.

use p2p_protocol::admission::{Membership, RecoveryCode};
use rustic_core::repofile::MasterKey;
use zeroize::Zeroizing;

use crate::{
    error::{BackupError, Result},
    operations::local_files::{BackupSettings, RecoverySalt},
    repository::{
        connection::TargetConnection,
        keys::{RepositorySecrets, derived_password, make_password, new_salt},
        snapshot::short_hash,
    },
};

/// How a backup opens its repository.
pub(super) struct RepositoryAccess {
    pub(super) key: MasterKey,
    pub(super) password: Zeroizing<String>,
    pub(super) is_password_made: bool,
    pub(super) recovery: Option<RecoverySalt>,
}

impl RepositoryAccess {
    fn derived(key: MasterKey, code: &RecoveryCode, salt: Vec<u8>) -> Self {
        let password = derived_password(code, &salt);
        Self { key, password, is_password_made: true, recovery: Some(RecoverySalt { network: network_of(code), salt }) }
    }
}

/// Returns the hash by which backups know the network of a recovery code.
fn network_of(code: &RecoveryCode) -> String {
    short_hash(Membership::private(&code.first_secret()).id())
}

/// What is known that may open the repository.
pub(super) struct RepositoryOpener<'a> {
    pub(super) connection: &'a TargetConnection,
    pub(super) secrets: RepositorySecrets,
    /// The hash of this network's id.
    pub(super) network: String,
    /// The settings of the backup, if it is being added again.
    pub(super) before: Option<&'a BackupSettings>,
    /// The key of the repository, if it has just been restored on this machine.
    pub(super) restored: Option<MasterKey>,
}

impl RepositoryOpener<'_> {
    fn own_code(&self) -> Option<&RecoveryCode> {
        self.secrets.codes.iter().find(|code| network_of(code) == self.network)
    }

    pub(super) fn create(&self) -> Result<RepositoryAccess> {
        let key = MasterKey::new();
        let given = self.secrets.password.clone();
        let access = match self.own_code() {
            Some(code) => RepositoryAccess::derived(key, code, new_salt()),
            None if !self.secrets.codes.is_empty() => return Err(BackupError::ForeignCode),
            None => RepositoryAccess {
                key,
                is_password_made: given.is_none(),
                password: given.clone().unwrap_or_else(make_password),
                recovery: None,
            },
        };
        self.connection.storage.claim()?;
        let salt = access.recovery.as_ref().map_or_else(new_salt, |recovery| recovery.salt.clone());
        self.connection.create(&access.key, &access.password, salt)?;
        if access.recovery.is_some()
            && let Some(password) = given
        {
            self.connection.add_key(&access.key, &password, new_salt())?;
        }
        Ok(access)
    }

    /// Unlocks the repository, and adds a key for this network's recovery code if that is given and has none. Earlier
    /// keys stay, so whatever is already on paper keeps working.
    pub(super) fn unlock(&self) -> Result<RepositoryAccess> {
        let own = self.own_code();
        let mut access = None;
        for code in own.into_iter().chain(self.secrets.codes.iter().filter(|code| network_of(code) != self.network)) {
            match self.connection.unlock_with_code(code) {
                Err(BackupError::WrongCode(_)) => continue,
                unlocked => access = Some(unlocked.map(|(key, salt)| RepositoryAccess::derived(key, code, salt))?),
            }
            break;
        }
        let Some(code) = own else {
            let access = access.map_or_else(|| self.unlock_with_password(), Ok)?;
            return self.connection.storage.claim().map(|()| access);
        };
        if let Some(access) = access.take_if(|it| it.recovery.as_ref().is_some_and(|it| it.network == self.network)) {
            return self.connection.storage.claim().map(|()| access);
        }
        let key = match (access, &self.restored) {
            (Some(access), _) => access.key,
            (None, Some(restored)) if self.connection.open(restored, None).is_ok() => restored.clone(),
            (None, _) => self.unlock_with_password()?.key,
        };
        self.connection.storage.claim()?;
        let salt = new_salt();
        let access = RepositoryAccess::derived(key, code, salt.clone());
        self.connection.add_key(&access.key, &access.password, salt)?;
        Ok(access)
    }

    fn unlock_with_password(&self) -> Result<RepositoryAccess> {
        let target = self.connection.target.to_string();
        let has_codes = !self.secrets.codes.is_empty();
        let typed = match (&self.secrets.password, self.before) {
            _ if has_codes && self.own_code().is_none() => return Err(BackupError::ForeignCode),
            (Some(password), _) => password,
            (None, Some(before)) => &before.password,
            (None, None) if has_codes => return Err(BackupError::WrongCode(target)),
            (None, None) => return Err(BackupError::NeedsPassword(target)),
        };
        let (key, password) = self.connection.unlock_typed(typed)?;
        let same = self.before.filter(|before| before.password == password);
        Ok(RepositoryAccess {
            key,
            password,
            is_password_made: same.is_some_and(|before| before.is_password_made),
            recovery: same.and_then(|before| before.recovery.clone()),
        })
    }
}

//! Opens a repository's key files, and distinguishes a damaged configuration from that of another repository.

use p2p_node_util::plain_text::retyped_password;
use rand::seq::IndexedRandom as _;
use rustic_core::repofile::{ConfigFile, KeyFile, MasterKey};
use zeroize::Zeroizing;

use super::{cipher::RepositoryCipher, connection::TargetConnection, faults::FileFault};
use crate::{
    error::{BackupError, Result},
    storage::files::{RepositoryFile, RepositoryPart},
};

/// Maximum number of snapshot files, and of index files, that are decrypted to test whether a key belongs to the
/// repository.
const MAX_WITNESSES: usize = 4;
/// An irreducible polynomial: the example in restic's references.
const SPARE_POLYNOMIAL: u64 = 0x0025_b468_838d_cb75;

/// Returns a replacement for a lost configuration. Any repository can be read with it, but large files get different
/// chunk boundaries than before.
pub(crate) fn substitute_config() -> ConfigFile {
    ConfigFile::new(2, rustic_core::Id::random().into(), SPARE_POLYNOMIAL)
}

/// The alphabet of generated passwords, which omits characters that are easily confused on paper. Seven groups of four
/// characters give 137 bits.
const PASSWORD_ALPHABET: &[u8] = b"23456789abcdefghjkmnpqrstvwxyz";
const PASSWORD_GROUPS: usize = 7;
const GROUP_LENGTH: usize = 4;

pub(crate) fn make_password() -> Zeroizing<String> {
    let character = |_| PASSWORD_ALPHABET.choose(&mut rand::rng()).copied().map(char::from);
    let group = |_| String::from_iter((0..GROUP_LENGTH).filter_map(character));
    Zeroizing::new(Vec::from_iter((0..PASSWORD_GROUPS).map(group)).join("-"))
}

impl TargetConnection {
    /// Like [`unlock`](Self::unlock), but tolerates a password that was retyped from paper. Also returns the spelling
    /// that worked, which is the only one that restic accepts.
    pub(crate) fn unlock_typed(&self, typed: &str) -> Result<(MasterKey, Zeroizing<String>)> {
        let made = retyped_password(typed, PASSWORD_GROUPS, GROUP_LENGTH).map(Zeroizing::new);
        match (self.unlock(typed), made) {
            (Err(BackupError::WrongPassword(_)), Some(made)) if *made != typed => Ok((self.unlock(&made)?, made)),
            (key, _) => Ok((key?, Zeroizing::new(typed.to_owned()))),
        }
    }

    /// Returns the master key that `password` unlocks. Key derivation takes up to 137 MiB, and a few tenths of a second
    /// per key file.
    pub(crate) fn unlock(&self, password: &str) -> Result<MasterKey> {
        // Read the configuration first: it is the only request for which every rclone version reports why access was
        // refused.
        let config = self.fetch(RepositoryFile::config(), None)?;
        self.faults.retain(|file| file.part != RepositoryPart::Config);
        let keys = self.storage.list(RepositoryPart::Keys)?;
        for (id, _) in &keys {
            let Some(bytes) = self.fetch_whole(RepositoryPart::Keys.file(*id))? else { continue };
            let Ok(file) = serde_json::from_slice::<KeyFile>(&bytes) else { continue };
            if let Ok(opened) = file.key_from_password(&password) {
                let mut key = MasterKey::new();
                (key.encrypt, key.mac.k, key.mac.r) = opened.to_keys();
                return Ok(key);
            }
        }
        self.check_faults()?;
        Err(match config {
            _ if !keys.is_empty() => BackupError::WrongPassword(self.target.to_string()),
            Some(_) => BackupError::Damaged("it has no key file".to_owned()),
            None => BackupError::NoRepository(self.target.to_string()),
        })
    }

    /// Returns the repository's configuration, or records a fault and returns `None` if it is damaged. Fails if the
    /// repository does not belong to the key in `cipher`.
    pub(crate) fn own_config(&self, cipher: &RepositoryCipher) -> Result<Option<ConfigFile>> {
        let shown = self.target.to_string();
        let (fault, otherwise) = match self.config() {
            Ok(Some(sealed)) => match cipher.open_json(&sealed) {
                Some(config) => return Ok(Some(config)),
                None => (FileFault::Changed, BackupError::OtherRepository(shown)),
            },
            Ok(None) if self.storage.list(RepositoryPart::Keys)?.is_empty() => {
                return Err(BackupError::NoRepository(shown));
            }
            Ok(None) => (FileFault::Unreadable("it was not found".to_owned()), BackupError::NoConfig(shown)),
            Err(BackupError::BadFile { why, .. }) => (FileFault::Unreadable(why), BackupError::NoConfig(shown)),
            Err(why) => return Err(why),
        };
        for part in [RepositoryPart::Snapshots, RepositoryPart::Index] {
            for (id, _) in self.storage.list(part)?.into_iter().take(MAX_WITNESSES) {
                if let Ok(Some(sealed)) = self.storage.read(part.file(id), None)
                    && cipher.open(&sealed).is_some()
                {
                    self.faults.note(RepositoryFile::config(), fault);
                    return Ok(None);
                }
            }
        }
        Err(otherwise)
    }
}

//! Writes and opens a repository's key files, and distinguishes a damaged configuration from that of another
//! repository.

use p2p_node_util::plain_text::retyped_password;
use p2p_protocol::admission::RecoveryCode;
use rustic_core::repofile::{ConfigFile, KeyFile, MasterKey};
use zeroize::Zeroizing;

use super::{backend::one_line, cipher::RepositoryCipher, connection::TargetConnection, faults::FileFault};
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
/// characters give 136 bits.
const PASSWORD_ALPHABET: &[u8] = b"23456789abcdefghjkmnpqrstvwxyz";
const PASSWORD_GROUPS: usize = 7;
const GROUP_LENGTH: usize = 4;

/// The parameters of scrypt in new key files, as `rustic_core` chooses them. restic accepts only this length of salt.
const SCRYPT_N: u32 = 1 << 17;
const SCRYPT_R: u32 = 8;
const SALT_BYTES: usize = 64;
/// Key files that need more of scrypt's blocks are ignored, so that a hostile target cannot exhaust the memory. These
/// take 1 GiB, which is far more than restic calibrates itself to.
const MAX_SCRYPT_BLOCKS: u64 = 1 << 23;
/// The same for its work, of which this is half a minute.
const MAX_SCRYPT_WORK: u64 = 1 << 26;

/// What the user has given to open a repository.
#[derive(Clone, Default)]
pub struct RepositorySecrets {
    /// The repository's password.
    pub password: Option<Zeroizing<String>>,
    /// Recovery codes from which a password may have been derived.
    pub codes: Vec<RecoveryCode>,
}

fn spell_password(secret: &[u8; 32]) -> Zeroizing<String> {
    let character = |byte: &u8| char::from(PASSWORD_ALPHABET[usize::from(*byte) % PASSWORD_ALPHABET.len()]);
    let groups = secret.chunks(GROUP_LENGTH).take(PASSWORD_GROUPS);
    Zeroizing::new(Vec::from_iter(groups.map(|group| String::from_iter(group.iter().map(character)))).join("-"))
}

pub(crate) fn make_password() -> Zeroizing<String> {
    spell_password(&rand::random())
}

/// Returns the password that a recovery code has for the key file with this `salt`.
pub(crate) fn derived_password(code: &RecoveryCode, salt: &[u8]) -> Zeroizing<String> {
    spell_password(&code.backup_secret(salt))
}

pub(crate) fn new_salt() -> Vec<u8> {
    rand::random::<[u8; SALT_BYTES]>().to_vec()
}

fn master_key((encrypt, k, r): (Vec<u8>, Vec<u8>, Vec<u8>)) -> MasterKey {
    let mut key = MasterKey { encrypt, ..MasterKey::new() };
    key.mac.k = k;
    key.mac.r = r;
    key
}

impl TargetConnection {
    /// Writes a key file with which `password` unlocks `key`. `rustic_core` cannot be given the salt.
    pub(crate) fn add_key(&self, key: &MasterKey, password: &str, salt: Vec<u8>) -> Result<RepositoryFile> {
        let mut file = KeyFile {
            hostname: None,
            username: None,
            created: None,
            kdf: "scrypt".to_owned(),
            n: SCRYPT_N,
            r: SCRYPT_R,
            p: 1,
            data: Vec::new(),
            salt,
        };
        let derived = file.kdf_key(&password).map_err(|why| BackupError::Internal(one_line(&why)))?;
        file.data = RepositoryCipher::new(&master_key(derived.to_keys()))?.seal_json(key)?.into();
        let bytes = serde_json::to_vec(&file).map_err(|why| BackupError::Internal(why.to_string()))?;
        let name = RepositoryPart::Keys.file_for(&bytes);
        self.storage.write(name, vec![bytes.into()]).map(|()| name)
    }

    /// Returns the master key that any of the `secrets` unlocks.
    pub(crate) fn unlock_with_any(
        &self,
        RepositorySecrets { password, codes }: &RepositorySecrets,
    ) -> Result<MasterKey> {
        let mut failure = BackupError::NeedsPassword(self.target.to_string());
        for code in codes {
            match self.unlock_with_code(code) {
                Err(why @ BackupError::WrongCode(_)) => failure = why,
                unlocked => return unlocked.map(|(key, _)| key),
            }
        }
        Ok(self.unlock_typed(password.as_ref().ok_or(failure)?)?.0)
    }

    /// Returns the master key that a recovery code unlocks, and the salt of its key file.
    pub(crate) fn unlock_with_code(&self, code: &RecoveryCode) -> Result<(MasterKey, Vec<u8>)> {
        match self.unlock_by(|salt| derived_password(code, salt)) {
            Err(BackupError::WrongPassword(target)) => Err(BackupError::WrongCode(target)),
            unlocked => unlocked,
        }
    }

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
        Ok(self.unlock_by(|_| Zeroizing::new(password.to_owned()))?.0)
    }

    fn unlock_by(&self, password_for: impl Fn(&[u8]) -> Zeroizing<String>) -> Result<(MasterKey, Vec<u8>)> {
        // Read the configuration first: it is the only request for which every rclone version reports why access was
        // refused.
        let config = self.fetch(RepositoryFile::config(), None)?;
        self.faults.retain(|file| file.part != RepositoryPart::Config);
        let keys = self.storage.list(RepositoryPart::Keys)?;
        for (id, _) in &keys {
            let Some(bytes) = self.fetch_whole(RepositoryPart::Keys.file(*id))? else { continue };
            let Ok(file) = serde_json::from_slice::<KeyFile>(&bytes) else { continue };
            if u64::from(file.n.max(file.p)) * u64::from(file.r) <= MAX_SCRYPT_BLOCKS
                && u64::from(file.n) * u64::from(file.r) * u64::from(file.p) <= MAX_SCRYPT_WORK
                && let Ok(opened) = file.key_from_password(&password_for(&file.salt))
            {
                return Ok((master_key(opened.to_keys()), file.salt));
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

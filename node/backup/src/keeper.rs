//! Keeps the backups of friends, which this machine cannot read (`docs/dev/backup.md`, "Friends").
//!
//! A [`session`] answers the writer's requests. The [`friend`] applies the quota and the delay of deletions to the
//! [`vault`], which is the directory, and has its own [`settings`].

mod friend;
mod removed;
mod session;
pub(crate) mod settings;
mod vault;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use p2p_node_platform::{create_private_directory, if_found};
use p2p_node_util::{boxed, io_reason::reason, lock, plain_text::composed, worker::WorkerPlan};
use p2p_protocol::admission::{FriendCode, FriendTicket, FriendshipSecret, JoinEndpoint, Secret};
use tokio_util::sync::CancellationToken;

pub use self::vault::rewind::RewindOutcome;
use self::{
    friend::{DEFAULT_DIRECTORY, EXPIRY_INTERVAL, FriendTurn, HeldFileExpiry, KeptFriend, spare_disk_bytes},
    settings::{ALL_FRIENDS, FRIEND_FILE, FriendSettings},
    vault::Vault,
};
use crate::{
    error::{BackupError, Result},
    friendship::{
        contact::CONTACT_FILE,
        link::{FriendLink, LinkOptions},
    },
    operations::{
        deps::BackupDeps,
        local_files::{record_error, valid_name},
        place::resolved,
    },
    storage::{
        directory::move_file,
        files::{RepositoryFile, RepositoryPart, RepositoryStorage as _},
    },
};

/// Maximum number of friends per machine. Each has a swarm and a port of its own.
const MAX_FRIENDS: usize = 16;

/// The options of `friend add`. When an existing friend is added again, omitted options keep their values.
#[derive(Clone, Debug)]
pub struct SpaceOffer {
    /// The name of the friend.
    pub name: String,
    /// The quota in bytes.
    pub size: Option<u64>,
    /// The absolute path of the repository. The default is inside the data directory.
    pub directory: Option<PathBuf>,
    /// The network options.
    pub link: LinkOptions,
}

/// The result of an offer.
#[derive(Clone, Debug)]
pub struct OfferedSpace {
    /// The new code, which replaces any unclaimed one.
    pub code: FriendCode,
    /// The friend's status.
    pub standing: FriendStanding,
    /// How much of the disk the friend can use, if that is less than the quota.
    pub disk_limit: Option<u64>,
}

/// What this machine does for a friend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FriendRole {
    /// It has offered space, and no machine has claimed a code yet.
    Offered,
    /// It keeps a backup that a machine writes.
    Keeping,
    /// It keeps a backup whose writer a rewind has suspended.
    Suspended,
    /// It only relays the connection between two other machines.
    Relaying,
}

/// The status of one friend. It contains no secrets.
#[derive(Clone, Debug)]
pub struct FriendStanding {
    /// The name of the friend.
    pub name: String,
    /// What this machine does for the friend.
    pub role: FriendRole,
    /// The quota in bytes.
    pub size: u64,
    /// The bytes that count against the quota.
    pub used: u64,
    /// The part of `used` that the friend has deleted, and that is still held.
    pub held_bytes: u64,
    /// When the friend last wrote a file, in Unix milliseconds.
    pub written: Option<u64>,
    /// The repository.
    pub directory: PathBuf,
    /// The port on which this machine listens for the friend.
    pub port: u16,
    /// Since when the writer has not been connected, in Unix seconds.
    pub apart_since: Option<u64>,
    /// When so much had been deleted that freeing stopped, in Unix milliseconds.
    pub alarm: Option<u64>,
    /// Why the directory could not be read.
    pub failure: Option<BackupError>,
}

/// Handle to the friends of this machine. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("FriendService {{ .. }}")]
pub struct FriendService {
    deps: Arc<BackupDeps>,
    friends: Arc<Mutex<BTreeMap<String, Arc<KeptFriend>>>>,
    /// By port, what makes the swarm of each [`removed`] friend leave that port.
    removed: Arc<Mutex<BTreeMap<u16, CancellationToken>>>,
    /// Held while a friend is added or removed.
    changing: Arc<tokio::sync::Mutex<()>>,
}

impl FriendService {
    /// Loads the friends from the data directory, and starts their swarms. Blocks.
    pub(crate) fn start(deps: Arc<BackupDeps>) -> Self {
        let service = Self { deps, friends: Arc::default(), removed: Arc::default(), changing: Arc::default() };
        if let Err(why) = service.resume_all() {
            service.deps.store.unreadable().add_file(&service.deps.friends_directory(), ALL_FRIENDS, reason(&why));
        }
        service
    }

    fn resume_all(&self) -> io::Result<()> {
        for entry in if_found(fs::read_dir(self.deps.friends_directory()))?.into_iter().flatten() {
            let entry = entry?;
            // Skip plain files, which a file manager may have left here.
            if let Ok(name) = entry.file_name().into_string()
                && !entry.path().is_file()
                && let Some(settings) =
                    FRIEND_FILE.load_readable(&entry.path().join(FRIEND_FILE.name), self.deps.store.unreadable())
            {
                match removed::removal_time(&name) {
                    Some(removed_at) => self.announce_removal(entry.path(), removed_at, settings, None),
                    None => self.insert(KeptFriend::new(self.deps.clone(), name, settings), None),
                }
            }
        }
        for friend in lock(&self.friends).values() {
            self.reclaim_port(friend.settings().link.port);
        }
        Ok(())
    }

    fn insert(&self, friend: Arc<KeptFriend>, link: Option<Arc<FriendLink>>) {
        lock(&self.friends).insert(friend.name.clone(), friend.clone());
        let is_relay = friend.settings().link.is_relay;
        if !is_relay {
            let plan = WorkerPlan::periodic("friend's deletions", EXPIRY_INTERVAL);
            self.deps
                .tasks
                .drive(WorkerPlan { subject: Some(friend.name.clone()), ..plan }, HeldFileExpiry(friend.clone()));
        }
        let ended = friend.ended.clone();
        let serving = async move {
            let serve = |link| {
                let friend = friend.clone();
                async move {
                    if !is_relay {
                        session::serve(friend, link).await;
                    }
                }
            };
            friend.contact.maintain(&friend.deps.links, link, || friend.settings().link, serve).await;
        };
        drop(self.deps.tasks.serve("friendship", ended.run_until_cancelled_owned(serving)));
    }

    fn all(&self) -> Vec<Arc<KeptFriend>> {
        lock(&self.friends).values().cloned().collect()
    }

    /// Finds a friend without regard to case, because some file systems would map both spellings to one directory.
    fn find(&self, name: &str) -> Result<Arc<KeptFriend>> {
        let wanted = composed(name.trim()).to_lowercase();
        let found = self.all().into_iter().find(|friend| friend.name.to_lowercase() == wanted);
        found.ok_or_else(|| BackupError::UnknownFriend(name.to_owned()))
    }

    fn find_kept(&self, name: &str) -> Result<Arc<KeptFriend>> {
        let friend = self.find(name)?;
        if friend.settings().link.is_relay { Err(BackupError::OnlyRelayed(friend.name.clone())) } else { Ok(friend) }
    }

    /// Creates a friend that is neither saved nor running yet.
    fn prepare(&self, name: &str, secret: FriendshipSecret, is_relay: bool) -> Result<Arc<KeptFriend>> {
        if self.all().len() >= MAX_FRIENDS {
            return Err(BackupError::TooManyFriends(MAX_FRIENDS));
        }
        let mut link = self.deps.links.new_settings(secret);
        link.is_relay = is_relay;
        Ok(KeptFriend::new(self.deps.clone(), valid_name(name)?, FriendSettings::new(link)))
    }

    /// Starts the friend's swarm with `options`, applies `change`, and saves the result. It runs in a separate task, so
    /// that dropping the future cannot leave a friend saved but not running.
    async fn establish(
        &self,
        friend: Arc<KeptFriend>,
        options: LinkOptions,
        change: impl FnOnce(&FriendTurn<'_>, &mut FriendSettings) -> Result<()> + Send + 'static,
    ) -> Result<Arc<FriendLink>> {
        if let Some(port) = options.port {
            self.reclaim_port(port);
        }
        let service = self.clone();
        let establishing = async move {
            let link = service.deps.links.open_with(&friend.settings().link, &options).await?;
            let in_effect = link.settings.clone();
            let save = move |turn: &FriendTurn<'_>| {
                let mut settings = FriendSettings { link: in_effect, ..turn.settings() };
                create_private_directory(&turn.home()).map_err(|why| record_error(&turn.home(), &why))?;
                let saved = change(turn, &mut settings).and_then(|()| turn.save(settings));
                saved.inspect_err(|_| drop(fs::remove_dir(turn.home())))
            };
            friend.change(save).await?;
            if service.find(&friend.name).is_err() {
                service.insert(friend, Some(link.clone()));
            }
            Ok(link)
        };
        self.deps.tasks.task(establishing).await.ok().flatten().unwrap_or(Err(BackupError::Stopped))
    }

    /// Offers space to a friend or changes the offer, and makes a new code. The directory must not overlap those that
    /// are `taken`.
    pub(crate) async fn offer(&self, offer: SpaceOffer, mut taken: Vec<PathBuf>) -> Result<OfferedSpace> {
        let _changing = self.changing.lock().await;
        let SpaceOffer { name, size, directory, link } = offer;
        let friend = match self.find_kept(&name) {
            Err(BackupError::UnknownFriend(_)) if size.is_none() => return Err(BackupError::NeedsSize(name)),
            Err(BackupError::UnknownFriend(_)) => {
                self.prepare(&name, FriendshipSecret(Secret::new(rand::random())), false)?
            }
            found => found?,
        };
        taken.extend(self.all().iter().filter(|other| other.name != friend.name).map(|other| other.directory()));
        let ticket = FriendTicket(rand::random());
        let change = move |turn: &FriendTurn<'_>, settings: &mut FriendSettings| {
            // Naming the same directory again also accepts an empty one, as after its disk was replaced.
            let may_be_new = settings.writer.is_none() || directory.as_ref().is_some_and(|chosen| chosen.is_dir());
            let chosen = directory.filter(|chosen| resolved(chosen) != resolved(&turn.directory()));
            prepare_directory(turn, chosen.as_deref(), may_be_new, &taken)?;
            settings.directory = chosen.or(settings.directory.take());
            settings.size = size.unwrap_or(settings.size);
            settings.unclaimed = Some(ticket.digest());
            Ok(())
        };
        let link = self.establish(friend.clone(), link, change).await?;
        let spare = friend.change(|turn| turn.scan().map(|_| spare_disk_bytes(&turn.directory()))).await?;
        let standing = standing_of(&friend);
        let endpoints = link.endpoints().await;
        Ok(OfferedSpace {
            code: FriendCode { secret: link.settings.secret.clone(), keeper: link.network.local(), ticket, endpoints },
            disk_limit: spare.map(|spare| spare + standing.used).filter(|limit| *limit < standing.size),
            standing,
        })
    }

    /// Returns the secret with which another machine can relay for this friend.
    pub fn relay_secret(&self, name: &str) -> Result<FriendshipSecret> {
        Ok(self.find_kept(name)?.settings().link.secret)
    }

    /// Starts relaying for the friendship that has this `secret`, and returns the addresses of the relay.
    #[boxed]
    pub async fn relay(&self, name: &str, secret: FriendshipSecret, port: Option<u16>) -> Result<Vec<JoinEndpoint>> {
        let _changing = self.changing.lock().await;
        let same_friendship = self.all().into_iter().find(|other| other.settings().link.secret == secret);
        let friend = match (self.find(name).ok(), same_friendship) {
            (None, None) => self.prepare(name, secret, true)?,
            (Some(named), Some(same)) if named.name == same.name && same.settings().link.is_relay => same,
            (Some(other), _) | (_, Some(other)) => return Err(BackupError::FriendExists(other.name.clone())),
        };
        let link = self.establish(friend, LinkOptions { port, connect: Vec::new() }, |_, _| Ok(())).await?;
        Ok(link.endpoints().await)
    }

    /// Returns the status of each friend, sorted by name, without accessing a disk.
    pub fn standings(&self) -> Vec<FriendStanding> {
        self.all().iter().map(|friend| standing_of(friend)).collect()
    }

    /// Like [`standings`](Self::standings), but counts the files first.
    #[boxed]
    pub async fn counted_standings(&self) -> Vec<FriendStanding> {
        for friend in self.all().iter().filter(|friend| !friend.settings().link.is_relay) {
            let _standing_has_the_failure = friend.change(|turn| turn.scan().map(drop)).await;
        }
        self.standings()
    }

    /// Restores a friend's backup as it was at `date` (Unix milliseconds), and suspends its writer.
    #[boxed]
    pub async fn rewind(&self, name: &str, date: u64) -> Result<RewindOutcome> {
        self.find_kept(name)?.change(move |turn| turn.rewind(date)).await
    }

    /// Ends all alarms about deletions, and returns the names of their friends.
    #[boxed]
    pub async fn dismiss_alarms(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for friend in self.all().iter().filter(|friend| friend.settings().alarm.is_some()) {
            friend.change(|turn| turn.dismiss()).await?;
            names.push(friend.name.clone());
        }
        Ok(names)
    }

    /// Ends a friendship, and deletes the backup. Returns whether it was there to be deleted.
    #[boxed]
    pub async fn remove(&self, name: &str) -> Result<bool> {
        let _changing = self.changing.lock().await;
        let friend = self.find(name)?;
        // Hold on to the swarm, so that a connected writer is told at once.
        let link = self.deps.links.open(&friend.settings().link).await.ok();
        let service = self.clone();
        let remove = move |turn: &FriendTurn<'_>| {
            // Until a code is claimed, a repository in a directory that the user chose may be anyone's.
            let FriendSettings { writer, directory, .. } = turn.settings();
            let is_foreign =
                writer.is_none() && directory.is_some() && turn.vault().scan().is_ok_and(|all| !all.is_empty());
            let was_there = !is_foreign
                && match turn.vault().destroy() {
                    Err(BackupError::NotPluggedIn(_) | BackupError::NoRepository(_)) => false,
                    destroyed => destroyed.map(|()| true)?,
                };
            let removed_at = turn.deps.fs.names().running_seconds();
            let hidden = turn.deps.friends_directory().join(removed::directory_name(removed_at));
            create_private_directory(&hidden).map_err(|why| record_error(&hidden, &why))?;
            for file in [CONTACT_FILE.name, FRIEND_FILE.name] {
                let record = turn.home().join(file);
                if_found(move_file(&record, &hidden.join(file))).map_err(|why| record_error(&record, &why))?;
            }
            turn.ended.cancel();
            lock(&service.friends).remove(&turn.name);
            for directory in [turn.home().join(DEFAULT_DIRECTORY), turn.home()] {
                let _stays_unless_empty = fs::remove_dir(directory);
            }
            service.announce_removal(hidden, removed_at, turn.settings(), link);
            Ok(was_there)
        };
        friend.change(remove).await
    }
}

/// Makes the friend's directory ready for use. If another one is `chosen`, the backup must already have been moved
/// there.
fn prepare_directory(turn: &FriendTurn<'_>, chosen: Option<&Path>, may_be_new: bool, taken: &[PathBuf]) -> Result<()> {
    let has_repository = |Vault { storage, .. }: &Vault| {
        storage.path(RepositoryFile::config()).is_file()
            && storage.list(RepositoryPart::Keys).is_ok_and(|keys| !keys.is_empty())
    };
    let vault = chosen.map_or_else(|| turn.vault(), Vault::at);
    if let Some(chosen) = chosen {
        turn.deps.check_directory(chosen)?;
        let chosen = resolved(chosen);
        let overlaps = |other: &&PathBuf| resolved(other).starts_with(&chosen) || chosen.starts_with(resolved(other));
        if let Some(other) = taken.iter().find(overlaps) {
            return Err(BackupError::DirectoryTaken(other.display().to_string()));
        }
        if turn.settings().writer.is_some() && has_repository(&turn.vault()) {
            let incomplete = BackupError::NotMoved(turn.directory().display().to_string());
            if !has_repository(&vault) {
                return Err(incomplete);
            }
            vault.check_copy_of(&turn.vault().scan()?, incomplete)?;
        }
    } else if !may_be_new {
        // The directory is not created again if its disk may just be unplugged.
        match vault.storage.list(RepositoryPart::Keys) {
            Err(BackupError::NoRepository(_)) => {}
            listed => return listed.map(drop),
        }
    }
    // A directory that was seeded from a disk has that disk's filler file.
    if has_repository(&vault) { vault.storage.release_reserve() } else { vault.storage.create() }
}

fn standing_of(friend: &KeptFriend) -> FriendStanding {
    let settings = friend.settings();
    let (tally, failure) = match friend.known_tally().transpose() {
        Ok(tally) => (tally.unwrap_or_default(), None),
        Err(why) => (Default::default(), Some(why)),
    };
    FriendStanding {
        name: friend.name.clone(),
        role: match &settings.writer {
            _ if settings.link.is_relay => FriendRole::Relaying,
            None => FriendRole::Offered,
            Some(writer) if writer.is_suspended => FriendRole::Suspended,
            Some(_) => FriendRole::Keeping,
        },
        size: settings.size,
        used: tally.used_bytes(),
        held_bytes: tally.held_bytes,
        written: tally.written,
        directory: friend.directory(),
        port: settings.link.port,
        apart_since: friend.contact.apart_since(),
        alarm: settings.alarm,
        failure,
    }
}

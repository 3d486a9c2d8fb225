//! What `open` asks on a new machine. The network is chosen before any node runs, and the rest on the dashboard, where
//! the network's folders are known. A file says that this rest is still open, so it outlasts a closed tab and a
//! restart.

use std::{collections::BTreeMap, fs, io, path::Path};

use futures::TryStreamExt as _;
use p2p_node_platform::machine::has_battery;
use p2p_node_util::{boxed, io_reason::reason};
use p2p_protocol::{
    admission::{Admission, JoinCode, RecoveryCode},
    catalogue::{ContentKind, WriterKind},
};
use serde::Serialize;

use crate::{
    error::{Error, Result},
    identity::network::{self, RECOVERY_FILE, SavedNetwork},
    node::{LocalNode, enter_network},
    settings::{CONFIG_FILE, MachineRole, Settings, save_setting},
    system_service::has_node,
};

/// In the data directory. It is empty.
const OPEN_QUESTIONS_FILE: &str = "first-run";
/// More than a person chooses from. The others can be synced later.
const MAX_OFFERED: usize = 200;

/// What a person needs to know for the remaining questions.
#[derive(Serialize)]
pub struct FirstRunFacts {
    /// Whether this machine has made the network.
    pub founded: bool,
    /// The network's recovery code, while it is on this machine.
    pub recovery_code: Option<String>,
    /// Whether another machine has told this one all names.
    pub has_met: bool,
    /// The stored folders that can be synced both ways, with their bytes.
    pub folders: BTreeMap<String, u64>,
    /// The names that one other machine writes, so that no folder here can have them.
    pub backups: Vec<String>,
    /// Why no other machine is connected, if that is known.
    pub alone: Option<String>,
    /// The role in effect.
    pub role: MachineRole,
    /// The role that suits this machine.
    pub suggested_role: MachineRole,
    /// The other machines that keep copies.
    pub keepers: usize,
    /// This machine's share of the current files, if it keeps copies.
    pub share_bytes: u64,
    /// The free space on its disk.
    pub free_bytes: u64,
}

/// Returns whether a daemon with these settings would found a network.
pub fn is_new(settings: &Settings) -> bool {
    settings.network.is_none() && !has_node(&settings.data_dir) && !settings.data_dir.join(network::FILE).exists()
}

/// Reads a join code as it is pasted: alone, or with the command or the message around it.
///
/// # Errors
/// Says what is wrong with it, and where to get it.
pub fn pasted_network(pasted: &str) -> Result<SavedNetwork> {
    let mut words = pasted.split(|letter: char| !letter.is_ascii_alphanumeric());
    let after_option = pasted.rsplit("--join").next().unwrap_or(pasted);
    let code =
        JoinCode::parse(after_option).or_else(|why| words.find_map(|word| JoinCode::parse(word).ok()).ok_or(why));
    let code = code.map_err(|why| {
        let why = if RecoveryCode::parse(pasted).is_ok() { "it is the recovery code".into() } else { why.to_string() };
        Error::usage(format!("This code cannot be used: {why}"))
            .hint("copy it again on a machine of your network, under Machines, Add another machine")
    })?;
    Ok(SavedNetwork { admission: Admission::Invited(code), founded: false })
}

/// Saves the first answer: a network to join, or none, so that the daemon founds one.
///
/// # Errors
/// Fails if the data directory has got a network meanwhile, or cannot be written.
#[boxed]
pub async fn choose_network(settings: &Settings, joined: Option<SavedNetwork>) -> Result<()> {
    if !is_new(settings) {
        return Err(Error::refused("This machine is already in a network").hint("open p2p-node again"));
    }
    let file = settings.data_dir.join(OPEN_QUESTIONS_FILE);
    fs::write(&file, "").map_err(|why| unwritable(&file, &why))?;
    let Some(network) = joined else { return Ok(()) };
    // Until its user agrees, it fetches no copies, and no other machine counts on it.
    if settings.archive != Some(true) {
        save_setting(&settings.data_dir.join(CONFIG_FILE), "role", &[MachineRole::Light.to_string()])?;
    }
    Ok(enter_network(&settings.data_dir, network).await?)
}

fn unwritable(file: &Path, why: &io::Error) -> Error {
    Error::failed(format!("{} cannot be changed: {}", file.display(), reason(why)))
}

fn remove(file: &Path) -> Result<()> {
    match fs::remove_file(file) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => Err(unwritable(file, &why)),
        _ => Ok(()),
    }
}

/// A node whose remaining questions are open.
pub struct FirstRun<'a>(&'a LocalNode);

impl LocalNode {
    /// Returns the first run, unless it is finished.
    pub fn first_run(&self) -> Option<FirstRun<'_>> {
        self.data_dir().join(OPEN_QUESTIONS_FILE).exists().then_some(FirstRun(self))
    }
}

impl FirstRun<'_> {
    /// Returns what is known so far.
    ///
    /// # Errors
    /// Fails if the data directory cannot be read.
    #[boxed]
    pub async fn facts(&self) -> Result<FirstRunFacts> {
        let node = self.0;
        let has_met = !node.status().peers().is_empty() && node.fs().has_caught_up().await;
        let keepers = node.other_keepers();
        let holders = keepers as u64 + 1;
        let mut folders = BTreeMap::new();
        let mut backups = Vec::new();
        let mut share_bytes = 0_u64;
        let mut versions = node.fs().known_names().await;
        while let Some(version) = versions.try_next().await? {
            let copies = holders.min(version.replicas.into());
            share_bytes = share_bytes.saturating_add(version.size.saturating_mul(copies) / holders);
            let has_one_writer = matches!(version.writer_kind(), Some(WriterKind::Sync | WriterKind::Restic));
            let can_sync = version.lineage.has_state || version.kind == ContentKind::Directory && !has_one_writer;
            if can_sync && folders.len() < MAX_OFFERED {
                folders.extend(version.name.map(|name| (name, version.size)));
            } else if has_one_writer && backups.len() < MAX_OFFERED {
                backups.extend(version.name);
            }
        }
        let free_bytes = node.status().disk().free_bytes;
        let is_needed = keepers < node.services().replicas.into();
        // A synced folder takes the same room again.
        let suits = keepers == 0 || share_bytes <= free_bytes / 2 && (is_needed || !has_battery());
        let recovery = fs::read_to_string(node.data_dir().join(RECOVERY_FILE)).unwrap_or_default();
        Ok(FirstRunFacts {
            founded: network::load(node.data_dir())?.is_some_and(|saved| saved.founded),
            recovery_code: RecoveryCode::parse(&recovery).ok().map(|code| code.to_text().to_string()),
            has_met,
            folders,
            backups,
            alone: node.status().report().alone,
            role: node.role(),
            suggested_role: if suits { MachineRole::Full } else { MachineRole::Light },
            keepers,
            share_bytes,
            free_bytes,
        })
    }

    /// Has the node start again with another join code.
    ///
    /// # Errors
    /// Fails if the code is none, or the node has content of its present network.
    pub fn join_instead(&self, pasted: &str) -> Result<()> {
        Ok(self.0.request_network(pasted_network(pasted)?)?)
    }

    /// Deletes the recovery code from this machine, where a thief would find it.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub fn remove_recovery_code(&self) -> Result<()> {
        remove(&self.0.data_dir().join(RECOVERY_FILE))
    }

    /// Ends the questions.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub fn finish(self) -> Result<()> {
        remove(&self.0.data_dir().join(OPEN_QUESTIONS_FILE))
    }
}

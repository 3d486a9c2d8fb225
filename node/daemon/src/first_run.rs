//! Implements the first-run setup that `open` shows on a new machine.
//!
//! The user chooses the network before any node runs, and answers the remaining questions on the dashboard, once the
//! network's folders are known. A marker file records that setup is unfinished, so setup resumes after a closed tab or
//! a restart.

use std::{collections::BTreeMap, fs, io, path::Path};

use futures::TryStreamExt as _;
use p2p_node_platform::{if_found, machine::has_battery};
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

/// An empty marker file in the data directory, which exists while setup is unfinished.
const OPEN_QUESTIONS_FILE: &str = "first-run";
/// The maximum number of folders offered during setup. This is more than a user would choose from, and the rest can be
/// synced later.
const MAX_OFFERED: usize = 200;

/// The information that the user needs to answer the remaining setup questions.
#[derive(Serialize)]
pub struct FirstRunFacts {
    /// Whether this machine created the network.
    pub founded: bool,
    /// The network's recovery code, while it is on this machine.
    pub recovery_code: Option<String>,
    /// Whether this machine has received the full list of names from another machine.
    pub has_met: bool,
    /// The stored folders that can be synced both ways, with their sizes in bytes.
    pub folders: BTreeMap<String, u64>,
    /// The names that have a single writer (a one-way folder or restic), so that no local folder can be synced with
    /// them.
    pub backups: Vec<String>,
    /// The labels of the other machines.
    pub other_labels: Vec<String>,
    /// Why no other machine is connected, if that is known.
    pub alone: Option<String>,
    /// This machine's current role.
    pub role: MachineRole,
    /// The role recommended for this machine.
    pub suggested_role: MachineRole,
    /// The number of other machines that store copies.
    pub keepers: usize,
    /// The bytes of the current files that this machine would store if it kept copies.
    pub share_bytes: u64,
    /// The free space on this machine's disk, in bytes.
    pub free_bytes: u64,
}

/// Returns whether a daemon with these settings would create a new network.
pub fn is_new(settings: &Settings) -> bool {
    settings.network.is_none() && !has_node(&settings.data_dir) && !settings.data_dir.join(network::FILE).exists()
}

/// Parses a pasted join code, which may be surrounded by the command or message that it was copied from.
///
/// # Errors
/// Fails if the text contains no valid join code. The error says what is wrong and where to get the code.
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

/// Saves the answer to the first setup question: the network to join, or `None` to let the daemon create one.
///
/// # Errors
/// Fails if the data directory already belongs to a network, or cannot be written.
#[boxed]
pub async fn choose_network(settings: &Settings, joined: Option<SavedNetwork>) -> Result<()> {
    if !is_new(settings) {
        return Err(Error::refused("This machine is already in a network").hint("open p2p-node again"));
    }
    let file = settings.data_dir.join(OPEN_QUESTIONS_FILE);
    fs::write(&file, "").map_err(|why| unwritable(&file, &why))?;
    let Some(network) = joined else { return Ok(()) };
    // Join as a light machine. Until the user agrees to store copies, it fetches none, and no other machine relies on
    // it.
    if settings.archive != Some(true) {
        save_setting(&settings.data_dir.join(CONFIG_FILE), "role", &[MachineRole::Light.to_string()])?;
    }
    Ok(enter_network(&settings.data_dir, network).await?)
}

fn unwritable(file: &Path, why: &io::Error) -> Error {
    Error::failed(format!("{} cannot be changed: {}", file.display(), reason(why)))
}

fn remove(file: &Path) -> Result<()> {
    if_found(fs::remove_file(file)).map(drop).map_err(|why| unwritable(file, &why))
}

/// A node whose first-run setup is unfinished.
pub struct FirstRun<'a>(&'a LocalNode);

impl LocalNode {
    /// Returns a handle to the first-run setup, or `None` if setup is finished.
    pub fn first_run(&self) -> Option<FirstRun<'_>> {
        self.data_dir().join(OPEN_QUESTIONS_FILE).exists().then_some(FirstRun(self))
    }
}

impl FirstRun<'_> {
    /// Returns the information for the setup questions, as far as it is known yet.
    ///
    /// # Errors
    /// Fails if the data directory cannot be read.
    #[boxed]
    pub async fn facts(&self) -> Result<FirstRunFacts> {
        let node = self.0;
        let has_met = !node.status().peers().is_empty() && node.fs().names().has_caught_up().await;
        let keepers = node.other_keepers();
        let holders = keepers as u64 + 1;
        let mut folders = BTreeMap::new();
        let mut backups = Vec::new();
        let mut share_bytes = 0_u64;
        let mut versions = node.fs().writer().known_names().await;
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
        // Require twice the machine's share to be free, because a synced folder needs the same space again.
        let suits = keepers == 0 || share_bytes <= free_bytes / 2 && (is_needed || !has_battery());
        let recovery = fs::read_to_string(node.data_dir().join(RECOVERY_FILE)).unwrap_or_default();
        Ok(FirstRunFacts {
            founded: network::load(node.data_dir())?.is_some_and(|saved| saved.founded),
            recovery_code: RecoveryCode::parse(&recovery).ok().map(|code| code.to_text().to_string()),
            has_met,
            folders,
            backups,
            other_labels: node
                .status()
                .facts(None)
                .status
                .machines
                .into_iter()
                .skip(1)
                .filter_map(|of| of.label)
                .collect(),
            alone: node.status().report().alone,
            role: node.role(),
            suggested_role: if suits { MachineRole::Full } else { MachineRole::Light },
            keepers,
            share_bytes,
            free_bytes,
        })
    }

    /// Asks the node to restart in the network of another join code.
    ///
    /// # Errors
    /// Fails if `pasted` contains no valid join code, or the node already holds content of its current network.
    pub fn join_instead(&self, pasted: &str) -> Result<()> {
        Ok(self.0.request_network(pasted_network(pasted)?)?)
    }

    /// Deletes the recovery code from this machine, so that it cannot be stolen with the machine.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub fn remove_recovery_code(&self) -> Result<()> {
        remove(&self.0.data_dir().join(RECOVERY_FILE))
    }

    /// Marks the setup as finished.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub fn finish(self) -> Result<()> {
        remove(&self.0.data_dir().join(OPEN_QUESTIONS_FILE))
    }
}

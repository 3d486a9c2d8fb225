//! Implements the `friend` commands, which keep the backups of other households, and builds their reports.

use libp2p::Multiaddr;
pub use p2p_node_backup::LinkOptions;
use p2p_node_backup::{BackupService, FriendRole, FriendStanding, OfferedSpace, RewindOutcome, SpaceOffer};
use p2p_node_net::address;
use p2p_node_util::boxed;
use p2p_protocol::admission::{FriendshipSecret, JoinEndpoint};

use crate::{
    error::{Error, Result},
    report::{
        FriendLine, FriendOfferReport, FriendRelayReport, FriendRemoveReport, FriendRewindReport, FriendState,
        NoticeLine, rfc3339,
    },
    settings::units::human_size,
};

/// The smallest quota that can hold a repository and one prune.
const MIN_SIZE_BYTES: u64 = 1 << 20;

/// A handle for running the `friend` commands on a node.
#[derive(Clone, Copy, Debug)]
pub struct NodeFriends<'a> {
    pub(crate) backups: &'a BackupService,
}

impl NodeFriends<'_> {
    /// Returns this machine's friends, after counting their files.
    pub async fn list(&self) -> Vec<FriendLine> {
        self.backups.friends().counted_standings().await.into_iter().map(friend_line).collect()
    }

    /// Like [`list`](Self::list), but accesses no disk.
    pub(crate) fn known(&self) -> Vec<FriendLine> {
        self.backups.friends().standings().into_iter().map(friend_line).collect()
    }

    /// Offers space to a friend or changes the offer, and makes a new code.
    #[boxed]
    pub async fn add(
        &self,
        name: String,
        size: Option<u64>,
        directory: Option<std::path::PathBuf>,
        link: LinkOptions,
    ) -> Result<FriendOfferReport> {
        if let Some(size) = size.filter(|size| *size < MIN_SIZE_BYTES) {
            return Err(Error::usage(format!("{} is too little for a backup", human_size(size)))
                .hint("give the size a unit, such as --size 500G"));
        }
        let OfferedSpace { code, standing, disk_limit } =
            self.backups.offer_space(SpaceOffer { name, size, directory, link }).await?;
        let mut warnings = Vec::new();
        if let Some(limit) = disk_limit {
            warnings.push(format!("the disk has space for only {} of this backup at present", human_size(limit)));
        }
        if standing.used > standing.size {
            warnings.push(format!("the backup already uses {}, so it cannot grow", human_size(standing.used)));
        }
        let directory = standing.directory.display();
        match (standing.role, standing.used) {
            (FriendRole::Offered, 1..) => warnings.push(format!(
                "{directory} already holds a restic repository ({}), which your friend can now download and take over",
                human_size(standing.used)
            )),
            (FriendRole::Keeping | FriendRole::Suspended, 0) => warnings.push(format!(
                "the earlier backup is not in {directory}. If it is lost, your friend must run `p2p-node backup rm`, \
                 and add the backup again"
            )),
            _ => {}
        }
        let public = code.endpoints.iter().any(is_public);
        Ok(FriendOfferReport { friend: friend_line(standing), code: code.into(), public, warnings })
    }

    /// Without a `code`, returns the one with which a third machine can relay for the friend `name`. With one, makes
    /// this machine that relay.
    #[boxed]
    pub async fn relay(&self, name: String, code: Option<String>, port: Option<u16>) -> Result<FriendRelayReport> {
        let friends = self.backups.friends();
        let Some(code) = code else {
            let code = Some(friends.relay_secret(&name)?.into());
            return Ok(FriendRelayReport { name, code, addresses: Vec::new() });
        };
        let secret = FriendshipSecret::parse(&code).map_err(|why| {
            Error::usage(format!("This is not a relay's code: {why}"))
                .hint("`p2p-node friend relay NAME` prints it on the machine that keeps the backup")
        })?;
        let mut endpoints = friends.relay(&name, secret, port).await?;
        endpoints.sort_by_key(|endpoint| !is_public(endpoint));
        let addresses = endpoints.iter().map(|at| std::net::SocketAddr::new(at.ip, at.port).to_string()).collect();
        Ok(FriendRelayReport { name, code: None, addresses })
    }

    /// Restores a friend's backup as it was at `date` (Unix milliseconds), and suspends its writer.
    #[boxed]
    pub async fn rewind(&self, name: String, date: u64) -> Result<FriendRewindReport> {
        let RewindOutcome { restored_files, set_aside_files } = self.backups.friends().rewind(&name, date).await?;
        Ok(FriendRewindReport { name, date: rfc3339(date), restored_files, set_aside_files })
    }

    /// Ends a friendship, and deletes the backup.
    #[boxed]
    pub async fn remove(&self, name: String) -> Result<FriendRemoveReport> {
        let deleted = self.backups.friends().remove(&name).await?;
        Ok(FriendRemoveReport { name, deleted })
    }

    /// Ends the alerts about deletions, so that the deleted files are freed when their time has come.
    pub(crate) async fn dismiss(&self) -> Result<Vec<NoticeLine>> {
        let line = |name: String| NoticeLine {
            kind: "friend".to_owned(),
            message: format!("The files that {name} has deleted from its backup are freed once they are 30 days old"),
            name,
        };
        Ok(self.backups.friends().dismiss_alarms().await?.into_iter().map(line).collect())
    }
}

fn is_public(endpoint: &JoinEndpoint) -> bool {
    !address::is_private(&Multiaddr::from(endpoint.ip))
}

fn friend_line(standing: FriendStanding) -> FriendLine {
    FriendLine {
        name: standing.name,
        state: match standing.role {
            FriendRole::Offered => FriendState::Offered,
            FriendRole::Keeping => FriendState::Keeping,
            FriendRole::Suspended => FriendState::Suspended,
            FriendRole::Relaying => FriendState::Relaying,
        },
        used: standing.used,
        size: standing.size,
        deleted_bytes: standing.held_bytes,
        written: standing.written.map(rfc3339),
        dir: (standing.role != FriendRole::Relaying).then(|| standing.directory.display().to_string()),
        port: standing.port,
        apart_since: standing.apart_since.map(|seconds| rfc3339(seconds.saturating_mul(1000))),
        mass_deletion: standing.alarm.map(rfc3339),
        problem: standing.failure.map(|why| why.to_string()),
    }
}

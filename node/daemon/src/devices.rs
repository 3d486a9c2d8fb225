//! Enforces the storage limits of device logins: each login's quota, and a reserve of free space that limited logins
//! cannot use.

pub mod seen;

use std::sync::Arc;

use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_vfs::{FsError, LoginAccount, LoginMark, PathAnchor};
use p2p_protocol::catalogue::WriterKind;

use crate::{
    calendar::DAY,
    health::{ClaimedName, DeviceFacts, DeviceShortage, StoreSpace},
    identity::meter::LoginMeter,
    node::LocalNode,
    report::{LoginKind, LoginLine},
    settings::units::{human_duration, human_size},
};

/// Limited logins must leave `1 / RESERVE_DIVISOR` of the total space free for the network's members, up to
/// `MAX_RESERVE_BYTES`.
const RESERVE_DIVISOR: u64 = 10;
const MAX_RESERVE_BYTES: u64 = 10 << 30;

#[derive(Debug)]
pub(crate) struct DeviceAccount {
    pub(crate) node: LocalNode,
    pub(crate) login: LoginLine,
}

impl DeviceAccount {
    /// Returns the quota period in seconds. Replaced files keep using space for the trash period, and for at least a
    /// day.
    fn period(&self) -> u64 {
        self.node.fs().names().trash_period().as_secs().max(DAY)
    }

    fn meter<T: Default>(&self, visit: impl FnOnce(&mut LoginMeter) -> T) -> T {
        self.node.logins().with_meter(&self.login.id, visit).unwrap_or_default()
    }

    /// Returns the bytes remaining in the login's quota.
    fn allowance(&self, meter: &LoginMeter) -> u64 {
        self.login.scope.quota.map_or(u64::MAX, |quota| quota.saturating_sub(meter.used(unix_seconds(), self.period())))
    }

    fn spare(&self, StoreSpace { used_bytes, free_bytes }: StoreSpace) -> u64 {
        let reserve = (used_bytes.saturating_add(free_bytes) / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES);
        if self.is_limited() { free_bytes.saturating_sub(reserve) } else { free_bytes }
    }

    /// Returns the bytes available to the login on this machine, and then in the whole network. Space in either is
    /// enough, so that one small, full disk does not block uploads from phones.
    fn spare_bytes(&self) -> impl Iterator<Item = u64> {
        let store = &self.node.services().store;
        let usage = store.usage();
        let own =
            store.takes_copies().then_some(StoreSpace { used_bytes: usage.disk_bytes, free_bytes: usage.free_bytes });
        own.into_iter()
            .chain(std::iter::once_with(|| self.node.status().network_space()))
            .map(|space| self.spare(space))
    }

    fn save_if(&self, is_due: bool) {
        if is_due {
            let logins = Arc::clone(self.node.logins());
            // Use a plain thread, because the thread that reads an upload may not be inside a tokio runtime.
            let _saved_later = std::thread::Builder::new().spawn(move || logins.save_or_warn());
        }
    }

    /// Returns a folder that the login is limited to and that was removed or replaced. Browser logins are skipped,
    /// because their users can see that the folder is missing.
    fn removed_name(&self) -> Option<String> {
        if self.login.kind != LoginKind::Drive {
            return None;
        }
        self.login.scope.only.iter().find(|name| self.login.scope.has_lost(self.node.fs(), name)).cloned()
    }

    /// Returns a name that the login cannot write to because another writer has claimed it.
    ///
    /// An app may be intended only to read a one-way folder. Unless the login has tried to write there, a one-way
    /// folder therefore counts only if the login is used for uploads and has no other folder to write to.
    fn claimed_name(&self) -> Option<ClaimedName> {
        let LoginLine { kind, scope, last_sent, .. } = &self.login;
        if *kind != LoginKind::Drive || scope.read_only {
            return None;
        }
        let claim_on = |name: &String| {
            let (kind, machine) = self.node.fs().names().claim_against_drive(name)?;
            Some(ClaimedName { name: name.clone(), machine, is_by_drive: kind == WriterKind::Drive })
        };
        if let Some(tried) = self.meter(|meter| meter.claimed(unix_seconds())).iter().find_map(claim_on) {
            return Some(tried);
        }
        let claimed = Vec::from_iter(scope.only.iter().filter_map(claim_on));
        let is_stranded = claimed.len() == scope.only.len() && (last_sent.is_some() || scope.warn_after.is_some());
        claimed.into_iter().find(|claimed| claimed.is_by_drive || is_stranded)
    }

    /// Returns a name outside the login's scope that the device keeps trying to write to. Folders that file managers
    /// create for themselves are ignored.
    fn outside_name(&self) -> Option<String> {
        let tried = self.meter(|meter| meter.claimed(unix_seconds()));
        let is_meant = |name: &str| !name.starts_with('.') && !p2p_node_content::scanner::is_litter(name);
        tried.into_iter().find(|name| is_meant(name) && !self.login.scope.sees(name))
    }

    /// Returns why the login's writes have been refused for at least a day, or `None` if the last refused write would
    /// now succeed.
    fn shortage(&self) -> Option<DeviceShortage> {
        let now = unix_seconds();
        let refused = self.meter(|meter| meter.refused(now)).filter(|it| now.saturating_sub(it.since) >= DAY)?;
        if self.meter(|meter| self.allowance(meter)) < refused.bytes {
            return Some(DeviceShortage::Quota);
        }
        self.spare_bytes().all(|space| space <= refused.bytes).then_some(DeviceShortage::Space)
    }
}

impl LoginAccount for DeviceAccount {
    fn mark(&self) -> LoginMark {
        LoginMark { id: self.login.id.clone(), label: self.login.label.clone() }
    }

    fn is_limited(&self) -> bool {
        !self.login.scope.sees_all()
    }

    fn grants(&self) -> &[PathAnchor] {
        &self.login.scope.grants
    }

    fn reserve(&self, bytes: u64, outside: u64) -> Result<(), FsError> {
        if self.is_limited() && self.spare_bytes().all(|space| space <= bytes.saturating_add(outside)) {
            return Err(FsError::NoSpaceForLogin("the store is nearly full".to_owned()));
        }
        let is_over = self.meter(|meter| {
            let is_over = self.allowance(meter) < bytes;
            meter.arriving = meter.arriving.saturating_add(if is_over { 0 } else { bytes });
            is_over
        });
        if is_over {
            let quota = human_size(self.login.scope.quota.unwrap_or_default());
            let period = human_duration(self.period() as f64);
            return Err(FsError::NoSpaceForLogin(format!("this device has a quota of {quota} in {period}")));
        }
        Ok(())
    }

    fn release(&self, bytes: u64) {
        self.meter(|meter| meter.arriving = meter.arriving.saturating_sub(bytes));
    }

    fn note_write(&self, bytes: u64) {
        self.save_if(self.meter(|meter| meter.note_write(unix_seconds(), self.period(), bytes)));
    }

    fn note_claim(&self, name: &str) {
        self.save_if(self.meter(|meter| meter.note_claim(unix_seconds(), name)));
    }

    fn note_refusal(&self, bytes: u64) {
        self.save_if(self.meter(|meter| meter.note_refusal(unix_seconds(), bytes)));
    }
}

impl LocalNode {
    /// For a limited login, returns the bytes that it has uploaded in the quota period and the bytes that it may still
    /// upload. For any other login, returns this machine's space.
    pub fn space_for(&self, login: Option<&LoginLine>) -> Option<StoreSpace> {
        let Some(login) = login.filter(|login| !login.scope.sees_all()) else { return self.status().space() };
        let account = DeviceAccount { node: self.clone(), login: login.clone() };
        let space = account.spare_bytes().max().unwrap_or(0);
        Some(StoreSpace {
            used_bytes: account.meter(|meter| meter.used(unix_seconds(), account.period())),
            free_bytes: account.meter(|meter| account.allowance(meter)).min(space),
        })
    }

    pub(crate) fn device_facts(&self) -> Vec<DeviceFacts> {
        let accounts = self.logins().list().into_iter().map(|login| DeviceAccount { node: self.clone(), login });
        accounts
            .map(|account| DeviceFacts {
                shortage: account.shortage(),
                claimed: account.claimed_name(),
                outside: account.outside_name(),
                removed: account.removed_name(),
                login: account.login,
            })
            .collect()
    }
}

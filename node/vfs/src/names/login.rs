//! Identifies the device login behind a write, and enforces its space limit.

use std::{
    fmt, io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use p2p_node_util::lock;
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, ReadBuf};

use super::{Names, anchor::PathAnchor, file::MAX_FILE_BYTES};
use crate::{Result, error::FsError};

/// The login that has made a write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginMark {
    /// Distinguishes the login from others with the same label.
    pub id: String,
    /// The device's name.
    pub label: String,
}

/// A device's login, as the file system sees it.
pub trait LoginAccount: fmt::Debug + Send + Sync {
    /// Returns the login's id and label.
    fn mark(&self) -> LoginMark;
    /// Returns whether the login is forbidden to change top-level folders, exclude patterns and git repositories.
    fn is_limited(&self) -> bool;
    /// Returns the anchors of the folders that the login is limited to. Without any, it may read all versions.
    fn grants(&self) -> &[PathAnchor];
    /// Reserves space for `bytes` of incoming data. `outside` is the number of bytes that are already reserved but not
    /// yet in the store.
    ///
    /// # Errors
    /// [`FsError::NoSpaceForLogin`] if the bytes do not fit. Nothing is reserved in that case.
    fn reserve(&self, bytes: u64, outside: u64) -> Result<()>;
    /// Releases a reservation of `bytes`.
    fn release(&self, bytes: u64);
    /// Records a change that added `bytes` of data.
    fn note_write(&self, bytes: u64);
    /// Records that a write of at least `bytes` was refused for lack of space.
    fn note_refusal(&self, bytes: u64);
    /// Records that a write to `name` was refused because of another writer's claim or the login's own restrictions.
    fn note_claim(&self, name: &str);
}

/// A reservation of space for a login's incoming data, released on drop. Without a login it is unlimited.
#[derive(Default, Debug)]
pub struct SpaceClaim {
    login: Option<Arc<dyn LoginAccount>>,
    bytes: u64,
}

impl SpaceClaim {
    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// [`FsError::NoSpaceForLogin`] if they do not fit.
    pub fn grow(&mut self, bytes: u64) -> Result<()> {
        self.reserve(bytes, 0)
    }

    /// Like [`grow`](Self::grow), for data that is buffered outside the store. `others` is the number of bytes already
    /// buffered under other reservations.
    ///
    /// # Errors
    /// As `grow`.
    pub fn grow_outside(&mut self, bytes: u64, others: u64) -> Result<()> {
        self.reserve(bytes, self.bytes.saturating_add(others))
    }

    fn reserve(&mut self, bytes: u64, outside: u64) -> Result<()> {
        if let Some(login) = &self.login {
            let wanted = self.bytes.max(outside).saturating_add(bytes);
            login.reserve(bytes, outside).inspect_err(|_| login.note_refusal(wanted))?;
            self.bytes = self.bytes.saturating_add(bytes);
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        if let Some(login) = &self.login {
            login.release(self.bytes);
        }
    }
}

/// Reserves space for all bytes that a reader delivers. It keeps the typed error of a failed reservation, because
/// ingest passes on only the text of a reader's error.
#[derive(Clone)]
pub(crate) struct SpaceMeter(Arc<Mutex<Result<SpaceClaim>>>);

struct MeteredReader {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    meter: SpaceMeter,
}

impl SpaceMeter {
    pub(crate) fn new(names: &Names) -> Self {
        Self(Arc::new(Mutex::new(Ok(names.claim_space()))))
    }

    pub(crate) fn watch(&self, reader: Box<dyn AsyncRead + Send + Unpin>) -> Box<dyn AsyncRead + Send + Unpin> {
        Box::new(MeteredReader { reader, meter: self.clone() })
    }

    /// Returns the result of staging the reader's data, together with its reservation.
    pub(crate) fn finish<T>(self, staged: Result<T>) -> Result<(T, SpaceClaim)> {
        let claim = std::mem::replace(&mut *lock(&self.0), Ok(SpaceClaim::default()))?;
        if let Some(login) = &claim.login
            && staged.as_ref().is_err_and(FsError::is_out_of_space)
        {
            login.note_refusal(claim.bytes);
        }
        Ok((staged?, claim))
    }
}

impl AsyncRead for MeteredReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(context, buffer))?;
        let mut meter = lock(&self.meter.0);
        if let Ok(claim) = &mut *meter
            && let Err(why) = claim.grow((buffer.filled().len() - before) as u64)
        {
            *meter = Err(why);
            buffer.set_filled(before);
        }
        Poll::Ready(if meter.is_ok() { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) })
    }
}

impl Names {
    /// Returns the login that this handle serves.
    pub(crate) fn login(&self) -> Option<&Arc<dyn LoginAccount>> {
        self.login.as_ref()
    }

    /// Returns an empty space reservation for this handle's login.
    pub fn claim_space(&self) -> SpaceClaim {
        SpaceClaim { login: self.login.clone(), bytes: 0 }
    }

    /// Refuses an upload before its first byte if the announced size could never be stored.
    ///
    /// # Errors
    /// Fails if the size exceeds the maximum file size, or the login does not have enough free space.
    pub fn check_announced(&self, bytes: u64) -> Result<()> {
        self.claim_space().grow(bytes)?;
        if bytes > MAX_FILE_BYTES { Err(FsError::HugeUpload) } else { Ok(()) }
    }

    /// Records that this handle's login tried to write to a name that it has no access to.
    pub fn note_write_outside(&self, name: &str) {
        if let Some(login) = &self.login {
            login.note_claim(&format!("{name:.255}"));
        }
    }

    pub(crate) fn note_if_claimed(&self, why: &FsError) {
        if let Some(login) = &self.login
            && let FsError::OtherWriter { name, .. } | FsError::SyncedHere { name, .. } = why
        {
            login.note_claim(name);
        }
    }

    /// Returns the id and label of the login that this handle serves.
    pub fn login_mark(&self) -> Option<LoginMark> {
        Some(self.login.as_ref()?.mark())
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_limited())
    }

    /// Returns the anchor that limits this handle's login to some versions of `name`.
    pub(crate) fn grant_for(&self, name: &str) -> Option<&PathAnchor> {
        self.login.as_ref()?.grants().iter().find(|grant| grant.has_name(name))
    }

    /// Returns whether this handle's login may read `version`.
    pub fn may_see(&self, version: &Publication) -> bool {
        let grants = self.login.as_ref().map_or(&[][..], |login| login.grants());
        grants.is_empty() || grants.iter().any(|grant| grant.shows(version))
    }

    /// Checks that this handle's login may remove or rename the name of `version`.
    pub(crate) fn check_limited_top(&self, version: &Publication) -> Result<()> {
        if self.is_limited() { Err(FsError::TopFolder(version.name.clone().unwrap_or_default())) } else { Ok(()) }
    }
}

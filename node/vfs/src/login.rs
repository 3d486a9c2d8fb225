//! The device behind a write: what history calls it, and the room that it may take.

use std::{
    fmt, io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use p2p_node_util::lock;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, ReadBuf};

use crate::{Fs, FsError, Result, file::patch::MAX_FILE_BYTES};

/// The login that has made a write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginMark {
    /// Tells it from another with the same label.
    pub id: String,
    /// The device's name.
    pub label: String,
}

/// A device's login, as the file system sees it.
pub trait LoginAccount: fmt::Debug + Send + Sync {
    /// Returns who it is.
    fn mark(&self) -> LoginMark;
    /// Returns whether it may change no top folder, no patterns and no git repository.
    fn is_limited(&self) -> bool;
    /// Counts `bytes` as arriving, behind those that are counted and still `outside` the store.
    ///
    /// # Errors
    /// [`FsError::NoSpaceForLogin`] if they do not fit. They are not counted then.
    fn reserve(&self, bytes: u64, outside: u64) -> Result<()>;
    /// Counts reserved bytes no longer.
    fn release(&self, bytes: u64);
    /// Notes a change that has brought so many bytes.
    fn note_write(&self, bytes: u64);
    /// Notes that a write of at least so many bytes has found no room.
    fn note_refusal(&self, bytes: u64);
    /// Notes that a write was kept out of a name: by the claim of another writer, or by its own limits.
    fn note_claim(&self, name: &str);
}

/// Bytes that count against a login while they arrive. Without a login it admits everything.
#[derive(Default, Debug)]
pub struct SpaceClaim {
    login: Option<Arc<dyn LoginAccount>>,
    bytes: u64,
}

impl SpaceClaim {
    /// Claims further bytes.
    ///
    /// # Errors
    /// [`FsError::NoSpaceForLogin`] if they do not fit.
    pub fn grow(&mut self, bytes: u64) -> Result<()> {
        self.reserve(bytes, 0)
    }

    /// Like [`grow`](Self::grow), for bytes that wait outside the store, behind so many `others`.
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

/// Claims room for all that a reader delivers. The ingest knows only the text of a reader's error, so this keeps it.
#[derive(Clone)]
pub(crate) struct SpaceMeter(Arc<Mutex<Result<SpaceClaim>>>);

struct MeteredReader {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    meter: SpaceMeter,
}

impl SpaceMeter {
    pub(crate) fn new(fs: &Fs) -> Self {
        Self(Arc::new(Mutex::new(Ok(fs.claim_space()))))
    }

    pub(crate) fn watch(&self, reader: Box<dyn AsyncRead + Send + Unpin>) -> Box<dyn AsyncRead + Send + Unpin> {
        Box::new(MeteredReader { reader, meter: self.clone() })
    }

    /// Returns what was `staged` of the reader, with its claim.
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

impl Fs {
    /// Returns the handle that serves a device.
    #[must_use]
    pub fn for_login(&self, login: Arc<dyn LoginAccount>) -> Self {
        Self { login: Some(login), ..self.clone() }
    }

    /// Returns the handle for work that serves all writers of a name, whichever of them has set it off.
    pub(crate) fn without_login(&self) -> Self {
        Self { login: None, ..self.clone() }
    }

    /// Returns an empty claim of this handle's login.
    pub fn claim_space(&self) -> SpaceClaim {
        SpaceClaim { login: self.login.clone(), bytes: 0 }
    }

    /// Refuses an upload of the announced size before its first byte, if that could never succeed.
    ///
    /// # Errors
    /// Fails if no file can be so large, or the login has no room for it.
    pub fn check_announced(&self, bytes: u64) -> Result<()> {
        self.claim_space().grow(bytes)?;
        if bytes > MAX_FILE_BYTES { Err(FsError::HugeUpload) } else { Ok(()) }
    }

    /// Notes that its login has tried to write to a name that it does not open.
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

    pub(crate) fn login_mark(&self) -> Option<LoginMark> {
        Some(self.login.as_ref()?.mark())
    }
}

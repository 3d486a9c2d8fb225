//! Accesses a repository through version 2 of restic's REST protocol (restic's references, "REST Backend").

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use rustic_core::Id;
use serde::Deserialize;
use tokio::time::sleep;

use super::{
    files::{RepositoryFile, RepositoryPart, RepositoryStorage, probe},
    http::{RestAnswer, RestClient, RestRequest},
    target::BackupTarget,
};
use crate::{
    bridge::RuntimeBridge,
    error::{BackupError, Result},
};

/// The delays between the retries of a request. They cover a dropped connection; after a longer outage, the schedule
/// retries the whole run.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(3)];

/// Phrases with which storage providers and operating systems report a full target. They are needed because rclone
/// responds with 404 or 500 to every failure.
const FULL_WORDS: [&str; 7] = [
    "no space left",
    "quota exceeded",
    "storagequota",
    "storage_cap",
    "insufficient storage",
    "insufficient_space",
    "quotalimitreached",
];
const REFUSAL_WORDS: [&str; 11] = [
    "permission denied",
    "read-only",
    "forbidden",
    "unauthorized",
    "accessdenied",
    "invalidaccesskeyid",
    "signaturedoesnotmatch",
    "unable to authenticate",
    "bad_auth_token",
    "invalid_grant",
    "didn't find section",
];

pub(super) struct RestStorage {
    client: Arc<RestClient>,
    bridge: RuntimeBridge,
}

#[derive(Deserialize)]
struct ListedFile {
    name: String,
    size: u64,
}

impl RestStorage {
    pub(super) fn new(client: RestClient, bridge: RuntimeBridge) -> Self {
        Self { client: Arc::new(client), bridge }
    }

    fn call(&self, request: RestRequest) -> Result<Option<RestAnswer>> {
        // A cancelled job still removes its lock.
        let is_unlocking = request.method == Method::DELETE && request.path.starts_with(RepositoryPart::Locks.name());
        let bridge = if is_unlocking { self.bridge.uncancelled() } else { self.bridge.clone() };
        bridge.run(call(self.client.clone(), request))?
    }

    /// Reads a file. rclone responds with 404 to any failed download, so a file counts as missing only after two 404
    /// responses, each followed by a successful probe of the target.
    fn download(&self, file: RepositoryFile, range: Option<Range<u32>>) -> Result<Option<RestAnswer>> {
        let download = RestRequest { range, ..request(Method::GET, file.to_string()) };
        for _ in 0..2 {
            match self.call(download.clone()) {
                Ok(None) if self.delivers_beside(file) => {}
                Ok(None) if file.part == RepositoryPart::Config && self.list(RepositoryPart::Keys)?.is_empty() => break,
                Ok(None) => return Err(self.unexpected("it has stopped serving its files")),
                Err(BackupError::Refused { target, why }) if self.delivers_beside(file) => {
                    return Err(BackupError::Forbidden { target, file: file.to_string(), why, owner: None });
                }
                Err(BackupError::Unreachable { target, why }) if self.delivers_beside(file) => {
                    return Err(BackupError::BadFile { target, file: file.to_string(), why });
                }
                answer => return answer,
            }
        }
        Ok(None)
    }

    fn delivers_beside(&self, failed: RepositoryFile) -> bool {
        probe(self, failed, |file| matches!(self.call(request(Method::GET, file.to_string())), Ok(Some(_))))
    }

    fn is_rclone(&self) -> bool {
        matches!(self.client.target, BackupTarget::Rclone(_))
    }

    fn unexpected(&self, why: &str) -> BackupError {
        BackupError::Unreachable { target: self.client.target.to_string(), why: why.to_owned() }
    }
}

fn request(method: Method, path: String) -> RestRequest {
    RestRequest { method, path, range: None, pieces: Vec::new() }
}

/// Returns a successful answer, or `None` for status 404.
async fn call(client: Arc<RestClient>, request: RestRequest) -> Result<Option<RestAnswer>> {
    let target = client.target.to_string();
    let mut pauses = RETRY_PAUSES.into_iter();
    loop {
        let (status, why) = match client.send(request.clone()).await {
            Ok(answer) if answer.status.is_success() => return Ok(Some(answer)),
            Ok(RestAnswer { status: status @ StatusCode::NOT_FOUND, .. }) => (Some(status), String::new()),
            // Do not follow redirects, which could send the credentials to another host.
            Ok(RestAnswer { status, location: Some(place), .. }) if status.is_redirection() => {
                return Err(BackupError::Redirected { target, place });
            }
            Ok(RestAnswer { status: status @ StatusCode::RANGE_NOT_SATISFIABLE, .. }) => {
                return Ok(Some(RestAnswer { status, body: Bytes::new(), location: None }));
            }
            Ok(RestAnswer { status, body, .. }) => {
                let text = String::from_utf8_lossy(&body[..body.len().min(4096)]);
                let is_news = !text.trim().is_empty() && Some(text.trim()) != status.canonical_reason();
                let detail = if is_news { format!(": {text}") } else { String::new() };
                (Some(status), format!("it answered {status}{detail}"))
            }
            Err(why) => (None, why),
        };
        let why = client.explain(&why).await;
        let says = |words: &[&str]| words.iter().any(|word| why.to_lowercase().contains(word));
        match status {
            Some(StatusCode::INSUFFICIENT_STORAGE) => return Err(BackupError::Full { target, why }),
            _ if request.method == Method::POST && says(&FULL_WORDS) => return Err(BackupError::Full { target, why }),
            _ if says(&REFUSAL_WORDS) => return Err(BackupError::Refused { target, why }),
            None if says(&["invalid peer certificate"]) => return Err(BackupError::Untrusted { target, why }),
            Some(StatusCode::NOT_FOUND) => return Ok(None),
            Some(StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) => {}
            Some(status) if !status.is_server_error() => return Err(BackupError::Refused { target, why }),
            _ => {}
        }
        sleep(pauses.next().ok_or_else(|| BackupError::Unreachable { target: target.clone(), why })?).await;
    }
}

impl RepositoryStorage for RestStorage {
    fn create(&self) -> Result<()> {
        let created = self.call(request(Method::POST, "?create=true".to_owned()))?;
        created.map(drop).ok_or_else(|| self.unexpected("it answered 404 Not Found"))
    }

    fn list(&self, folder: RepositoryPart) -> Result<Vec<(Id, u32)>> {
        let Some(answer) = self.call(request(Method::GET, format!("{}/", folder.name())))? else {
            // A copied repository may lack `locks`, and a new one lacks every folder. An old rclone responds with 404
            // to any failure, so its 404 for `keys` is not trusted.
            return if folder == RepositoryPart::Locks || folder == RepositoryPart::Keys && !self.is_rclone() {
                Ok(Vec::new())
            } else {
                Err(self.unexpected(&format!("it does not list the folder {}", folder.name())))
            };
        };
        let files: Option<Vec<ListedFile>> = serde_json::from_slice(&answer.body)
            .map_err(|_| self.unexpected("it does not support version 2 of restic's REST protocol"))?;
        let parse = |file: ListedFile| Some((file.name.parse().ok()?, file.size.try_into().unwrap_or(u32::MAX)));
        Ok(files.into_iter().flatten().filter_map(parse).collect())
    }

    fn read(&self, file: RepositoryFile, range: Option<Range<u32>>) -> Result<Option<Bytes>> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return Ok(Some(Bytes::new()));
        }
        let answer = self.download(file, range.clone())?;
        Ok(answer.map(|RestAnswer { status, body, .. }| match range {
            // A server may ignore the range.
            Some(range) if status == StatusCode::OK => {
                body.slice(body.len().min(range.start as usize)..body.len().min(range.end as usize))
            }
            _ => body,
        }))
    }

    fn write(&self, file: RepositoryFile, pieces: Vec<Bytes>) -> Result<()> {
        match self.call(RestRequest { pieces: pieces.clone(), ..request(Method::POST, file.to_string()) }) {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(BackupError::NoRepository(self.client.target.to_string())),
            // Servers refuse to overwrite a file, so a retry fails if the first attempt succeeded but its response was
            // lost.
            Err(BackupError::Refused { .. })
                if self.read(file, None).is_ok_and(|found| found.is_some_and(|found| found == pieces.concat())) =>
            {
                Ok(())
            }
            // OpenSSH's SFTP server reports a full disk or an exceeded quota only with this generic error.
            Err(BackupError::Unreachable { target, why }) if why.contains("SSH_FX_FAILURE") => {
                Err(BackupError::Full { target, why })
            }
            Err(why) => Err(why),
        }
    }

    fn remove(&self, file: RepositoryFile) -> Result<()> {
        self.call(request(Method::DELETE, file.to_string())).map(drop)
    }
}

//! Encodes a command's results: as JSON lines, or as frames for raw bytes.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    frames,
    wire::{self, ApiEvent},
};

/// An item of a command's response stream.
pub trait ResponseItem: Send + Sized + 'static {
    /// The HTTP content type of the response.
    const CONTENT_TYPE: &'static str;
    /// Maximum number of ready items combined into one write.
    const MAX_BATCH: usize;

    /// Encodes a batch of events. An empty batch yields a keep-alive, which detects disconnected clients.
    ///
    /// # Errors
    ///
    /// An item cannot be serialised as JSON.
    fn encode(events: Vec<ApiEvent<Self>>) -> serde_json::Result<Vec<Bytes>>;

    /// Encodes one item without an envelope: a JSON line as the command line prints it, or raw bytes.
    ///
    /// # Errors
    ///
    /// The item cannot be serialised as JSON.
    fn encode_plain(self) -> serde_json::Result<Bytes>;
}

impl<T: Serialize + DeserializeOwned + Send + 'static> ResponseItem for T {
    const CONTENT_TYPE: &'static str = "application/x-ndjson";
    const MAX_BATCH: usize = 256;

    fn encode(events: Vec<ApiEvent<Self>>) -> serde_json::Result<Vec<Bytes>> {
        let mut lines = Vec::new();
        if events.is_empty() {
            lines.push(b'\n');
        }
        events.iter().try_for_each(|event| wire::encode(event, &mut lines))?;
        Ok(vec![lines.into()])
    }

    fn encode_plain(self) -> serde_json::Result<Bytes> {
        let mut line = serde_json::to_vec(&self)?;
        line.push(b'\n');
        Ok(line.into())
    }
}

/// The next bytes of a binary response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContentPiece(pub Bytes);

impl ResponseItem for ContentPiece {
    const CONTENT_TYPE: &'static str = "application/octet-stream";
    // A piece is already large enough for one write.
    const MAX_BATCH: usize = 1;

    fn encode(events: Vec<ApiEvent<Self>>) -> serde_json::Result<Vec<Bytes>> {
        if events.is_empty() {
            return Ok(vec![frames::keep_alive()]);
        }
        let frames = events.into_iter().flat_map(|event| match event {
            ApiEvent::Result(Self(bytes)) => frames::content(bytes),
            ApiEvent::Error(error) => frames::error(&error),
            ApiEvent::End {} => vec![frames::end()],
            // Binary responses omit progress events, because the client can count the received bytes itself.
            ApiEvent::Progress(_) => Vec::new(),
        });
        Ok(frames.collect())
    }

    fn encode_plain(self) -> serde_json::Result<Bytes> {
        Ok(self.0)
    }
}

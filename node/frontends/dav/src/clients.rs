//! Identifies WebDAV clients, and lists their quirks in one table. The entries for the phone apps are based on their
//! source code; `docs/dev/devices.md` has the evidence.

use axum::http::{HeaderMap, StatusCode};
use p2p_node_api::http::files::{HttpFailure, header_text};

/// The program that sent a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientKind {
    /// Nextcloud's Android app.
    Android,
    /// Nextcloud's iOS app.
    Ios,
    /// Nextcloud's desktop client, or `nextcloudcmd`.
    Desktop,
    /// rclone.
    Rclone,
    /// Any other program.
    Other,
}

/// Which HTTP status a client needs in order to retry after a temporary failure.
#[derive(Clone, Copy)]
enum TemporaryFailures {
    /// The client handles every status as HTTP defines it.
    Unchanged,
    /// The client retries an upload only after 401, 404 or 503, and otherwise marks the photo as handled.
    Always503,
    /// The client suspends the whole account after a 503, until its user opens the app. It retries after other errors.
    Never503,
}

/// The quirks of one kind of client.
#[derive(Clone, Copy)]
pub(crate) struct ClientProfile {
    pub(crate) kind: ClientKind,
    /// A substring of the client's `User-Agent` header, in lower case.
    agent: &'static str,
    temporary_failures: TemporaryFailures,
    /// The folder that the client uploads photos to until its user chooses another.
    pub(crate) default_folder: Option<&'static str>,
    /// Whether the client may request a thumbnail or a video by file id.
    pub(crate) uses_ids: bool,
}

const OTHER: ClientProfile = ClientProfile {
    kind: ClientKind::Other,
    agent: "",
    temporary_failures: TemporaryFailures::Unchanged,
    default_folder: None,
    uses_ids: true,
};

const KNOWN_CLIENTS: [ClientProfile; 4] = [
    ClientProfile {
        kind: ClientKind::Android,
        agent: "nextcloud-android/",
        temporary_failures: TemporaryFailures::Always503,
        default_folder: Some("InstantUpload"),
        uses_ids: true,
    },
    ClientProfile {
        kind: ClientKind::Ios,
        agent: "nextcloud-ios/",
        temporary_failures: TemporaryFailures::Never503,
        default_folder: Some("Photos"),
        uses_ids: true,
    },
    ClientProfile { kind: ClientKind::Desktop, agent: " mirall/", uses_ids: false, ..OTHER },
    ClientProfile { kind: ClientKind::Rclone, agent: "rclone", uses_ids: false, ..OTHER },
];

impl ClientKind {
    /// Identifies the sender of a request by its `User-Agent` header.
    pub fn of(headers: &HeaderMap) -> Self {
        ClientProfile::of(headers).kind
    }
}

impl ClientProfile {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let agent = header_text(headers, "user-agent").unwrap_or_default().to_ascii_lowercase();
        KNOWN_CLIENTS.into_iter().find(|client| agent.contains(client.agent)).unwrap_or(OTHER)
    }

    /// Gives a failure the status that makes this client retry, if a retry can succeed.
    pub(crate) fn adapt(self, failure: HttpFailure) -> HttpFailure {
        let status = match self.temporary_failures {
            TemporaryFailures::Always503 if failure.is_temporary => StatusCode::SERVICE_UNAVAILABLE,
            TemporaryFailures::Never503 if failure.status == StatusCode::SERVICE_UNAVAILABLE => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            _ => failure.status,
        };
        HttpFailure { status, ..failure }
    }
}

/// Adapts the failures of a route outside this crate to the client that sent `headers`.
pub fn adapt_failure(headers: &HeaderMap, failure: HttpFailure) -> HttpFailure {
    ClientProfile::of(headers).adapt(failure)
}

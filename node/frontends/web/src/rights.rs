//! The one table of which credential opens which route of the dashboard's listener (law 19).
//!
//! A route that is not listed is closed, even to the token. A login that sees only some names must also pass
//! [`limited`](crate::limited).

use self::Credential::{
    DrivePassword, GroupToken, LocalToken, Nothing, PhoneLogin, ReadingLogin, ResticPassword, Token,
};
use crate::page;

/// What a request has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Credential {
    /// No secret, or a wrong one.
    Nothing,
    /// The machine's or a device's password for WebDAV.
    DrivePassword,
    /// The password for restic.
    ResticPassword,
    /// The cookie of a device's own login.
    PhoneLogin,
    /// The same, of a login that only reads.
    ReadingLogin,
    /// The token, from a browser that may be elsewhere.
    Token,
    /// The token, from this machine, whose other users can have it too.
    GroupToken,
    /// The token, from the daemon's user on this machine.
    LocalToken,
}

/// Some routes, as the router spells them, and the credentials that open them.
struct Grant {
    to: &'static [Credential],
    routes: &'static [&'static str],
}

pub(crate) const OWNERS: &[Credential] = &[Token, GroupToken, LocalToken];
const WRITERS: &[Credential] = &[PhoneLogin, Token, GroupToken, LocalToken];
const DRIVES: &[Credential] = &[DrivePassword, Token, GroupToken, LocalToken];
const ANYONE: &[Credential] =
    &[Nothing, DrivePassword, ResticPassword, ReadingLogin, PhoneLogin, Token, GroupToken, LocalToken];
const BROWSERS: &[Credential] = &[ReadingLogin, PhoneLogin, Token, GroupToken, LocalToken];

const GRANTS: &[Grant] = &[
    // Phones ask for the icons without their cookie. A link has its secret in the address.
    Grant {
        to: ANYONE,
        routes: &[
            "/authority.crt",
            "/health/live",
            "/health/ready",
            "/icon-180.png",
            "/icon-192.png",
            "/icon-512.png",
            "/login",
            "/manifest.webmanifest",
            "/s/{*path}",
        ],
    },
    Grant { to: DRIVES, routes: &["/dav", "/dav/", "/dav/{*path}"] },
    // Nextcloud's apps, before and after their login.
    Grant {
        to: ANYONE,
        routes: &[
            "/index.php/204",
            "/index.php/direct/{secret}",
            "/index.php/login/v2",
            "/index.php/login/v2/flow/{id}",
            "/index.php/login/v2/poll",
            "/status.php",
        ],
    },
    Grant {
        to: DRIVES,
        routes: &[
            "/index.php/apps/files/api/v1/thumbnail/{width}/{height}/{*path}",
            "/index.php/core/preview",
            "/index.php/core/preview.png",
            "/ocs/{version}/apps/dav/api/v1/direct",
            "/ocs/{version}/cloud/capabilities",
            "/ocs/{version}/cloud/user",
            "/remote.php/{*path}",
        ],
    },
    Grant { to: &[ResticPassword, Token, GroupToken, LocalToken], routes: &["/restic", "/restic/", "/restic/{*path}"] },
    // Reading files.
    Grant {
        to: BROWSERS,
        routes: &[
            "/",
            "/content/{*path}",
            "/ipfs/{*path}",
            "/thumbnail/{*reference}",
            "/api/v1/browse",
            "/api/v1/cat",
            "/api/v1/conflicts",
            "/api/v1/diff",
            "/api/v1/du",
            "/api/v1/du-disk",
            "/api/v1/earlier",
            "/api/v1/entry",
            "/api/v1/export",
            "/api/v1/find",
            "/api/v1/history",
            "/api/v1/ls",
            "/api/v1/ls-inside",
            "/api/v1/ls-pinned",
            "/api/v1/ls-removed",
            "/api/v1/ls-removed-inside",
            "/api/v1/others",
            "/api/v1/photos",
            "/api/v1/stat",
            "/api/v1/watch",
            "/api/v1/zip",
            "/api/v1/zip/{id}",
        ],
    },
    // Changes that can be undone. A request to skip the trash needs the token too (`ApiCommand::needs_owner`).
    Grant {
        to: WRITERS,
        routes: &[
            "/api/v1/copy-version",
            "/api/v1/mkdir",
            "/api/v1/mv",
            "/api/v1/resolve-conflict",
            "/api/v1/restore",
            "/api/v1/restore-paths",
            "/api/v1/rm",
            "/api/v1/share",
            "/api/v1/share-stop",
            "/api/v1/shares",
            "/api/v1/sync-confirm",
            "/api/v1/upload",
            "/api/v1/upload/answer",
            "/api/v1/uploads",
            "/api/v1/uploads/{id}",
        ],
    },
    // Asking whether the files are safe.
    Grant {
        to: BROWSERS,
        routes: &[
            "/api/v1/live",
            "/api/v1/peers",
            "/api/v1/stat-local",
            "/api/v1/status",
            "/api/v1/sync",
            "/api/v1/verify-reference",
            "/api/v1/what-if",
        ],
    },
    Grant { to: WRITERS, routes: &["/api/v1/drill", "/api/v1/test-alert"] },
    // Each remedy needs the rights of its commands too (`RemedyStep::credentials`).
    Grant { to: WRITERS, routes: &["/api/v1/remedy"] },
    // A phone ends only its own login.
    Grant { to: BROWSERS, routes: &["/api/v1/login-end", "/api/v1/logins", "/api/v1/session"] },
    // These destroy copies or history, silence alerts, or reveal secrets that would outlast a phone's login.
    Grant {
        to: OWNERS,
        routes: &[
            "/api/v1/connect",
            "/api/v1/copies",
            "/api/v1/dismiss",
            "/api/v1/drain",
            "/api/v1/drop-preview",
            "/api/v1/forget",
            "/api/v1/forget-preview",
            "/api/v1/gc",
            "/api/v1/log",
            "/api/v1/login-code",
            "/api/v1/login-password",
            "/api/v1/network/code",
            "/api/v1/network/new-identity",
            "/api/v1/network/forget",
            "/api/v1/network/rotate",
            "/api/v1/network/show",
            "/api/v1/pin",
            "/api/v1/release",
            "/api/v1/role",
            "/api/v1/set-aside",
            "/api/v1/settings",
            "/api/v1/unpin",
            "/api/v1/verify",
            "/join.svg",
        ],
    },
    // From elsewhere, this could lock its own sender out, or make the machine call any address.
    Grant { to: &[GroupToken, LocalToken], routes: &["/api/v1/setting"] },
    // These open the files on the machine's own disk.
    Grant {
        to: &[LocalToken],
        routes: &["/api/v1/folder-pause", "/api/v1/folder-start", "/api/v1/folder-stop", "/api/v1/local-folders"],
    },
    // These choose the machine's network, and show its recovery code.
    Grant {
        to: &[LocalToken],
        routes: &[
            "/api/v1/first-network",
            "/api/v1/first-run",
            "/api/v1/first-run/finish",
            "/api/v1/first-run/join",
            "/api/v1/first-run/size",
        ],
    },
];

/// Returns the credentials that open `route`. There are none for a route that is not listed.
pub fn credentials_for(route: &str) -> &'static [Credential] {
    match GRANTS.iter().find(|grant| grant.routes.contains(&route)) {
        Some(grant) => grant.to,
        None if page::is_file(route) => BROWSERS,
        None => &[],
    }
}

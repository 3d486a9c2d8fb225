//! The access control table of the dashboard's listener: which credentials may use which routes.
//!
//! A route that is not listed is refused, even with the token. A login that is limited to some folders must also pass
//! the checks in [`limited`](crate::limited).

use self::Credential::{
    DrivePassword, GroupToken, LocalToken, Nothing, PhoneLogin, ReadingLogin, ResticPassword, Token,
};
use crate::page;

/// The kind of credential that a request has presented.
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
    /// The cookie of a device's read-only login.
    ReadingLogin,
    /// The token, sent from a browser that may be on another machine.
    Token,
    /// The token, sent from this machine, where other users can obtain it too.
    GroupToken,
    /// The token, from the daemon's user on this machine.
    LocalToken,
}

/// A group of route patterns, exactly as the router registers them, and the credentials that may use them.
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
    // Public routes. Phones request the icons without their cookie, and login and share links carry their secret in the
    // URL.
    Grant {
        to: ANYONE,
        routes: &[
            "/authority.crt",
            "/health/live",
            "/health/ready",
            "/icon-180.png",
            "/icon-192.png",
            "/icon-512.png",
            "/icon.svg",
            "/login",
            "/manifest.webmanifest",
            "/s/{*path}",
        ],
    },
    Grant { to: DRIVES, routes: &["/dav", "/dav/", "/dav/{*path}"] },
    // Routes for Nextcloud's apps: this group is used before they log in, and the next group afterwards.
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
    // Checking whether the files are safe.
    Grant {
        to: BROWSERS,
        routes: &[
            "/api/v1/dht",
            "/api/v1/dht-lookup",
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
    // Each remedy also checks the credentials that its commands need (`RemedyStep::credentials`).
    Grant { to: WRITERS, routes: &["/api/v1/remedy"] },
    // A phone may revoke only its own login, which the handler checks.
    Grant { to: BROWSERS, routes: &["/api/v1/login-end", "/api/v1/logins", "/api/v1/session"] },
    // Only for the owner, because these routes destroy copies or history, silence alerts, or reveal secrets that stay
    // valid after a phone's login is revoked.
    Grant {
        to: OWNERS,
        routes: &[
            "/api/v1/backup-run",
            "/api/v1/connect",
            "/api/v1/copies",
            "/api/v1/dismiss",
            "/api/v1/drain",
            "/api/v1/drop-preview",
            "/api/v1/erase",
            "/api/v1/erase-preview",
            "/api/v1/erasures",
            "/api/v1/forget",
            "/api/v1/forget-preview",
            "/api/v1/friend",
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
            "/api/v1/settings-form",
            "/api/v1/unpin",
            "/api/v1/verify",
            "/join.svg",
        ],
    },
    // Only from this machine. A remote caller could lock itself out by changing settings, or make the machine send
    // requests to any address.
    Grant { to: &[GroupToken, LocalToken], routes: &["/api/v1/setting"] },
    // These routes access the files on the machine's own disk.
    Grant {
        to: &[LocalToken],
        routes: &["/api/v1/folder-pause", "/api/v1/folder-start", "/api/v1/folder-stop", "/api/v1/local-folders"],
    },
    // These routes write to the machine's disks, or let another household connect.
    Grant {
        to: &[LocalToken],
        routes: &["/api/v1/backup-add", "/api/v1/backup-rm", "/api/v1/friend-add", "/api/v1/friend-rm"],
    },
    // These routes choose the machine's network, and show its recovery code.
    Grant {
        to: &[LocalToken],
        routes: &[
            "/api/v1/first-network",
            "/api/v1/first-run",
            "/api/v1/first-run/finish",
            "/api/v1/first-run/join",
            "/api/v1/first-run/size",
            "/api/v1/network/rejoin",
        ],
    },
];

/// Returns the credentials that may use `route`. The list is empty for a route that is not in the table.
pub fn credentials_for(route: &str) -> &'static [Credential] {
    match GRANTS.iter().find(|grant| grant.routes.contains(&route)) {
        Some(grant) => grant.to,
        None if page::is_file(route) => BROWSERS,
        None => &[],
    }
}

/// Returns the credentials that may change a setting in the form. The list is empty for the settings that name a
/// program, a file or a listener, which could keep the daemon from starting or give its rights to someone else.
pub fn credentials_for_setting(key: &str) -> &'static [Credential] {
    match key {
        // A machine without a screen needs these, and they neither delete nor reveal anything.
        "label" | "site" | "role" | "capacity" | "upload-rate" | "download-rate" | "desktop-alerts" => OWNERS,
        "alert-url" | "outside-address" => credentials_for("/api/v1/setting"),
        "append-only" | "archive" | "audit-interval" | "heartbeat-url" | "keep-going" | "no-mdns" | "relay"
        | "repair-delay" | "repair-rate" | "replicas" | "scrub-period" | "share-origin" | "trash-period"
        | "trust-site" => &[LocalToken],
        _ => &[],
    }
}

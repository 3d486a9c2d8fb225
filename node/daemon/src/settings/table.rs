//! Declares every setting, once.
//!
//! A row has the help, the key, the section of the help, the syntax of the value, and the field with its default.
//! The option, the environment variable, the key in the file and the display all come from that row.

use std::{path::PathBuf, time::Duration};

use libp2p::Multiaddr;
use p2p_node_cluster::maintenance::trash::DEFAULT_TRASH_PERIOD;
use p2p_node_platform::machine::host_name;
use p2p_protocol::{Label, admission::Admission, placement::PairPolicy, replication::RepairConfig, site::Site};

use super::{
    AlertCommand, AlertUrl, DEFAULT_REPLICAS, GivenSettings, HttpOrigin, ListenSetting, MachineRole,
    declare::{HelpSection, Setting, declare_settings},
    syntax::{self, LogFormat},
};

const COMMON: HelpSection = HelpSection::Common;
const NETWORK: HelpSection = HelpSection::Heading("Network");
const HISTORY: HelpSection = HelpSection::Heading("Copies and history");
const ALERTS: HelpSection = HelpSection::Heading("Alerts and monitoring");
const LINKS: HelpSection = HelpSection::Heading("HTTPS and links");
const REPAIR: HelpSection = HelpSection::Heading("Repair and maintenance");
const SERVERS: HelpSection = HelpSection::Heading("Servers and fleets");
const HIDDEN: HelpSection = HelpSection::Hidden;

declare_settings! {
    derived {
        /// Absolute path of the data directory.
        pub data_dir: PathBuf = PathBuf::new();
        /// The network to join; `None` uses the data directory's network or creates a private one.
        pub network: Option<Admission> = None;
        /// Whether to look for peers on the local network.
        pub mdns: bool = true;
        /// Settings of repair, audits and garbage collection.
        pub duty: RepairConfig = RepairConfig::default();
        /// Whether two copies are enough in a two-machine network. `Strict` if the user has set `replicas` to 3 or
        /// more.
        pub pair_policy: PairPolicy = PairPolicy::TwoAreEnough;
        /// Whether unnamed content removed on this machine also goes to the trash. It does not if the user has set only
        /// the grace period, because they then expect the space back after that period.
        pub trash_unnamed: bool = true;
        /// A warning for each setting that is valid but probably not what the user intended.
        pub warnings: Vec<String> = Vec::new();
        /// The settings file, if the settings were loaded from one.
        pub file: Option<PathBuf> = None;
        /// What the file, the environment and the options give, in this order.
        pub sources: [GivenSettings; 3] = Default::default();
    }

    own_fields {
        /// Address to listen on for other machines, such as /ip4/0.0.0.0/tcp/4242; port 0 picks a free port; may be
        /// repeated [default: TCP and QUIC on port 4242 of all addresses; while it is in use, a free port,
        /// which is remembered]
        "listen", NETWORK, LISTEN_ADDRESSES => listen: Vec<Multiaddr> = Vec::new();
        /// Address of a machine to connect to at start, such as /ip4/192.0.2.1/tcp/4242; a trailing /p2p/PEER is
        /// optional; may be repeated
        "bootstrap", NETWORK, PEER_ADDRESSES => bootstrap: Vec<Multiaddr> = Vec::new();
        /// Relay connections between machines that cannot reach each other [default: on once this machine has been
        /// reached from outside or over a VPN]
        "relay", NETWORK, SWITCH => relay: Option<bool> = None;
        /// Total upload limit in bytes per second to machines outside the local network, at least 32KiB [default: 0, no
        /// limit]
        "upload-rate", NETWORK, RATE_LIMIT => upload_rate: u64 = 0;
        /// Total download limit in bytes per second from machines outside the local network, at least 32KiB [default:
        /// 0, no limit]
        "download-rate", NETWORK, RATE_LIMIT => download_rate: u64 = 0;

        /// A light machine stores no copies for others: only its pins, unsent writes and a cache, within --capacity
        "role", COMMON, ROLE => role: MachineRole = MachineRole::Full;
        /// Maximum disk space for stored content, such as 500GiB, or 80% of the disk's size [default: 80 % of the free
        /// space, adjusted as that changes]
        "capacity", COMMON, CAPACITY => capacity_bytes: Option<u64> = None;
        /// Display name of this machine, up to 64 bytes [default: the host name]
        "label", COMMON, LABEL => label: Label = Label::new(&host_name());
        /// Where this machine is, such as cottage; every file then gets a copy at a second site. Remembered [default:
        /// home]
        "site", COMMON, SITE => site: Option<Site> = None;
        /// Address of the dashboard, WebDAV and restic, or off; log in with the link from `p2p-node web` [default:
        /// 127.0.0.1:4280, or a free port]
        "http", COMMON, LISTENER => http: Option<ListenSetting> = None;
        /// Post alerts as JSON to this address, such as an ntfy topic or a Slack or Discord webhook
        "alert-url", COMMON, ALERT_URL => alert_url: Option<AlertUrl> = None;

        /// Hold all files with all their versions, and keep versions that other machines delete for this machine's
        /// trash period. Remembered until --archive=false, which deletes those versions
        "archive", HISTORY, SWITCH => archive: Option<bool> = None;
        /// Number of copies of content added on this machine, 1 to 16
        "replicas", HISTORY, COPIES => replicas: u8 = DEFAULT_REPLICAS;
        /// How long removed files and folders stay in the trash, with all their versions
        "trash-period", HISTORY, PERIOD => trash_period: Duration = DEFAULT_TRASH_PERIOD;
        /// Make every `add` skip unreadable files, as with `add --keep-going`
        "keep-going", HISTORY, SWITCH => keep_going: bool = false;
        /// Prevent restic from deleting anything except its locks; give its clients the password from `p2p-node web
        /// --password restic`
        "append-only", HISTORY, SWITCH => append_only: bool = false;

        /// Run this program, without a shell, when an alert is raised or cleared; it receives one line of JSON on
        /// standard input
        "on-alert", ALERTS, ALERT_COMMAND => on_alert: Option<AlertCommand> = None;
        /// Request this URL every five minutes while healthy, so that an external monitor can detect an outage
        "heartbeat-url", ALERTS, ALERT_URL => heartbeat_url: Option<AlertUrl> = None;
        /// Show alerts as notifications, if there is a desktop
        "desktop-alerts", ALERTS, SWITCH => desktop_alerts: bool = true;
        /// Address for Prometheus metrics (/metrics), or off; needs no token
        "metrics", ALERTS, LISTENER => metrics: ListenSetting = ListenSetting::Off;
        /// Log format: text, or json with one object per line
        "log-format", ALERTS, LOG_FORMAT => log_format: LogFormat = LogFormat::Text;

        /// Additional URL of the dashboard, such as `https://nas.example.org` behind a TLS proxy; may be repeated
        /// [default: this machine's addresses and names]
        "http-origin", LINKS, ORIGINS => http_origin: Vec<HttpOrigin> = Vec::new();
        /// Also serve HTTPS at --http, and require it from other machines; without --https-cert, this machine creates a
        /// certificate, which `p2p-node web --certificate` shows [default: true if other machines can reach --http,
        /// unless --http-origin names a proxy]
        "https", LINKS, SWITCH => https: bool = false;
        /// PEM certificate chain for HTTPS, also used at --share-listen; reloaded every minute [default: none]
        "https-cert", LINKS, FILE => https_cert: Option<PathBuf> = None;
        /// PEM private key for --https-cert [default: none]
        "https-key", LINKS, FILE => https_key: Option<PathBuf> = None;
        /// Public URL of the dashboard; used in device login codes and share links [default: none]
        "outside-address", LINKS, OUTSIDE_ORIGIN => outside_address: Option<HttpOrigin> = None;
        /// Address that serves only the links from `p2p-node share`, or off; it may be public
        "share-listen", LINKS, LISTENER => share_listen: ListenSetting = ListenSetting::Off;
        /// Public URL of --share-listen, such as `https://share.example.org`; all machines use it in their links
        /// [default: another machine's setting, or else this machine's address]
        "share-origin", LINKS, ORIGIN => share_origin: Option<HttpOrigin> = None;

        /// How often all local data and synced folders are reread to detect damage; 0 disables this
        "scrub-period", REPAIR, PERIOD => scrub_period: Duration = Duration::from_secs(30 * 86_400);

        /// For containers and CI: run as a light machine that leaves the network when it stops, or an hour after it is
        /// killed
        "ephemeral", SERVERS, SWITCH => ephemeral: bool = false;
        /// Believe --site even if a machine of another site is on the same fast network, as with cloud zones
        "trust-site", SERVERS, SWITCH => trust_site: bool = false;
        /// Maximum number of names and versions in the network, of which one machine may use half; set the same value
        /// on all machines [default: 2097152 in a private network, 65536 in an open one]
        "catalogue-entries", SERVERS, ENTRIES => catalogue_entries: Option<usize> = None;
        /// Address of an IPFS gateway, or off; anyone who can reach it can read any content whose CID they know
        "gateway", SERVERS, LISTENER => gateway: ListenSetting = ListenSetting::Off;
        /// How long the gateway waits for content from other machines
        "gateway-timeout", SERVERS, DURATION => gateway_timeout: Duration = Duration::from_secs(30);
        /// Let members of this Unix group use the node; `add` and `get` access files with the caller's permissions
        /// [default: only the daemon's user]
        "group", SERVERS, GROUP => group: Option<String> = None;
        /// Marker file, outside the data directory, created at the first start; if it exists and the data directory has
        /// no network, the disk is assumed to be unmounted and the daemon does not start [default: none]
        "mount-check", SERVERS, FILE => mount_check: Option<PathBuf> = None;
    }

    other_fields {
        /// Do not discover machines on the local network (mDNS)
        "no-mdns", NETWORK, NEGATED => mdns;
        /// Join the open network NAME; anyone who can reach this machine can read its content and store data on it
        "network", NETWORK, OPEN_NETWORK => network;
        /// Read the join code from FILE, which keeps it out of the shell's history
        "join-file", NETWORK, JOIN_FILE => network;
        /// Join a private network with the code from `p2p-node network code`; needed only once [default: the remembered
        /// network, or a new one at the first start]
        "join", COMMON, JOIN_CODE => network;

        /// How long a machine may be offline before its copies are recreated elsewhere [default: 15m; for a laptop 3d,
        /// while two copies are on running machines]
        "repair-delay", REPAIR, DURATION => duty.repair_delay;
        /// Maximum download rate for repairs, in bytes per second
        "repair-rate", REPAIR, NONZERO_SIZE => duty.repair_bytes_per_second;
        /// How often to check that neighbouring machines hold their copies; doubles up to 6h while nothing changes
        "audit-interval", REPAIR, NONZERO_DURATION => duty.audit_interval;
        /// How long unreferenced data is kept before its space is freed
        "gc-grace", REPAIR, NONZERO_DURATION => duty.grace;
        /// How long a new or returning machine is on probation
        "probation", HIDDEN, DURATION => duty.probation;
    }
}

//! Loads and validates the daemon's settings. Flags override the environment, which overrides the file.
//!
//! Each source is read into a [`PartialSettings`]. [`Settings::resolve`] applies the defaults to the merged sources and
//! validates the result.

mod change;
mod display;
mod environment;
mod file;
mod origin;
mod receivers;
mod role;
pub mod units;

use std::{
    io::Read,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use libp2p::{Multiaddr, multiaddr::Protocol};
use p2p_node_platform::machine::host_name;
use p2p_node_store::convert::defaults_to_plain_http;
use p2p_node_util::plain_text;
use p2p_protocol::{
    Label,
    admission::{Admission, JoinCode, is_network_name},
    label::MAX_LABEL_BYTES,
    placement::PairPolicy,
    replication,
};
use zeroize::Zeroizing;

pub(crate) use self::change::save_changes;
use self::units::{TypedCapacity, TypedRate};
pub use self::{
    change::SettingChange,
    display::DisplayedSetting,
    environment::DATA_DIR_VARIABLE,
    file::{CONFIG_FILE, save_setting},
    origin::HttpOrigin,
    receivers::{AlertCommand, AlertUrl},
    role::MachineRole,
};
use crate::error::{Error, Result};

/// Default number of copies of each chunk.
pub const DEFAULT_REPLICAS: u8 = 3;
/// Default period within which every chunk is reread.
pub const DEFAULT_SCRUB_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
/// Default time that the gateway waits for peers.
pub const DEFAULT_GATEWAY_TIMEOUT: Duration = Duration::from_secs(30);
/// The default listen port, which is tried first.
pub const DEFAULT_PORT: u16 = 4242;
/// Maximum number of copies.
pub const MAX_REPLICAS: u8 = p2p_protocol::placement::MAX_REPLICAS;
/// The lowest allowed bandwidth limit, in bytes per second. A 64 KiB frame must transfer well within a session's
/// timeout.
const MIN_RATE: u64 = 32 * 1024;
/// A capacity below this many bytes causes a warning, because the user has probably omitted the unit.
const MIN_LIKELY_CAPACITY: u64 = 1 << 20;
/// Maximum length of a network name, which is part of every protocol name.
pub const MAX_NETWORK_BYTES: usize = 64;

/// Allowed range of the catalogue's entry limit. An entry takes about 110 bytes of memory and 500 on disk.
pub const CATALOGUE_ENTRIES: std::ops::RangeInclusive<usize> = 16..=4_194_304;

/// Validated settings of a daemon.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Absolute path of the data directory.
    pub data_dir: PathBuf,
    /// Listen addresses. If empty, the default port on all addresses, or a free, remembered port if that is taken.
    pub listen: Vec<Multiaddr>,
    /// Addresses of peers to dial at start.
    pub bootstrap: Vec<Multiaddr>,
    /// Whether to look for peers on the local network.
    pub mdns: bool,
    /// Whether to relay connections between members. With `None`, relaying starts once the node is reached from outside
    /// the local network or over a VPN.
    pub relay: Option<bool>,
    /// Default number of copies for content added on this node, 1 to 16.
    pub replicas: u8,
    /// Whether two copies are enough in a two-machine network. `Strict` if the user has set `replicas` to 3 or more.
    pub pair_policy: PairPolicy,
    /// Whether `add` skips unreadable files by default.
    pub keep_going: bool,
    /// Whether restic clients are prevented from deleting anything except their own locks.
    pub append_only: bool,
    /// Settings of repair, audits and garbage collection.
    pub duty: replication::RepairConfig,
    /// Period within which every local chunk is reread; zero disables scrubbing.
    pub scrub_period: Duration,
    /// How long this machine keeps its versions of removed content, in a private network.
    pub trash_period: Duration,
    /// Whether unnamed content removed on this machine also goes to the trash. It does not if the user has set only the
    /// grace period, because they then expect the space back after that period.
    pub trash_unnamed: bool,
    /// Maximum bytes for chunks; `None` uses a share of the disk that tracks its free space.
    pub capacity_bytes: Option<u64>,
    /// Maximum catalogue entries, counting each version. One publisher may use half. `None` picks a limit by network
    /// type.
    pub catalogue_entries: Option<usize>,
    /// The network to join; `None` uses the data directory's network or creates a private one.
    pub network: Option<Admission>,
    /// This machine's display name, possibly empty.
    pub label: Label,
    /// Address of the dashboard; `None` uses the loopback at the default or a free port.
    pub http: Option<ListenSetting>,
    /// Additional origins under which the dashboard is reached.
    pub http_origin: Vec<HttpOrigin>,
    /// Whether the dashboard also serves HTTPS. Other machines can then use only HTTPS.
    pub https: bool,
    /// Whether nothing has decided `https`, so that it is on whenever the dashboard listens beyond the loopback,
    /// unless the data directory is from before release 0.6.
    pub https_follows_address: bool,
    /// The PEM files with the certificate chain and private key for HTTPS. Without them, the machine generates its own
    /// certificate.
    pub https_files: Option<(PathBuf, PathBuf)>,
    /// The address at which devices and recipients of share links reach the dashboard from the internet.
    pub outside_address: Option<HttpOrigin>,
    /// Address of the unauthenticated IPFS gateway.
    pub gateway: ListenSetting,
    /// How long the gateway waits for peers.
    pub gateway_timeout: Duration,
    /// Address of the Prometheus endpoint.
    pub metrics: ListenSetting,
    /// Address of a listener that serves only share links.
    pub share_listen: ListenSetting,
    /// The public address at which recipients reach this machine's share links.
    pub share_origin: Option<HttpOrigin>,
    /// Format of the log.
    pub log_format: LogFormat,
    /// Unix group whose members may also use the node.
    pub group: Option<String>,
    /// Marker file that records an earlier start, so that the daemon refuses to run if its data disk is not mounted.
    pub mount_check: Option<PathBuf>,
    /// Whether this machine holds copies for the others.
    pub role: MachineRole,
    /// Makes the node a light machine that leaves the network when it stops, or after it has been unreachable for an
    /// hour. A write then succeeds only once a machine that stores copies has it.
    pub ephemeral: bool,
    /// Whether this machine is an archive, which stores everything. `None` keeps the setting from the last start.
    pub archive: Option<bool>,
    /// Limit on uploads to machines outside the local network, in bytes per second; 0 means no limit.
    pub upload_rate: u64,
    /// Limit on downloads from machines outside the local network, in bytes per second; 0 means no limit.
    pub download_rate: u64,
    /// The program that the daemon runs for each alert.
    pub on_alert: Option<AlertCommand>,
    /// The address to which the daemon posts each alert.
    pub alert_url: Option<AlertUrl>,
    /// The URL that the daemon requests every five minutes while the network is healthy.
    pub heartbeat_url: Option<AlertUrl>,
    /// Whether the daemon shows alerts on a desktop, if there is one.
    pub desktop_alerts: bool,
    /// The settings file in which `role` can be changed; `None` if a flag or an environment variable overrides it.
    pub role_file: Option<PathBuf>,
    /// The settings file in which `http` can be changed; `None` if a flag or an environment variable overrides it.
    pub http_file: Option<PathBuf>,
    /// The settings file in which `https` can be changed; `None` if a flag or an environment variable overrides it.
    pub https_decided_in: Option<PathBuf>,
    /// The settings file in which `outside_address` can be changed; `None` if a flag or an environment variable
    /// overrides it.
    pub outside_address_decided_in: Option<PathBuf>,
    /// The settings file in which `alert_url` can be changed; `None` if a flag or an environment variable overrides it.
    pub alert_url_file: Option<PathBuf>,
    /// A warning for each setting that is valid but probably not what the user intended.
    pub warnings: Vec<String>,
}

/// Format of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match text.trim() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(format!("\"{}\" is neither text nor json", other.escape_debug())),
        }
    }
}

/// The address of an optional HTTP listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum ListenSetting {
    /// The listener is disabled.
    #[display("off")]
    Off,
    /// The address to bind; port 0 picks a free port.
    At(SocketAddr),
}

impl FromStr for ListenSetting {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match text.trim() {
            "off" => Ok(Self::Off),
            address => socket_address(address).map(Self::At).ok_or_else(|| {
                format!("\"{}\" is neither an address such as 127.0.0.1:4280 nor off", address.escape_debug())
            }),
        }
    }
}

/// Parses an IP address or `localhost` with a port, or `:PORT` for all addresses.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let ip = match host {
        "" => Ipv4Addr::UNSPECIFIED,
        _ if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST,
        _ => return text.parse().ok(),
    };
    Some((ip, port.parse().ok()?).into())
}

/// The settings from one source; `None` means unset.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartialSettings {
    /// As [`Settings::listen`].
    pub listen: Option<Vec<Multiaddr>>,
    /// As [`Settings::bootstrap`].
    pub bootstrap: Option<Vec<Multiaddr>>,
    /// As [`Settings::mdns`].
    pub mdns: Option<bool>,
    /// As [`Settings::relay`].
    pub relay: Option<bool>,
    /// As [`Settings::replicas`].
    pub replicas: Option<u8>,
    /// As [`Settings::ephemeral`].
    pub ephemeral: Option<bool>,
    /// As [`Settings::keep_going`].
    pub keep_going: Option<bool>,
    /// As [`Settings::append_only`].
    pub append_only: Option<bool>,
    /// As [`replication::RepairConfig::repair_delay`].
    pub repair_delay: Option<Duration>,
    /// As [`replication::RepairConfig::repair_bytes_per_second`].
    pub repair_rate: Option<u64>,
    /// As [`replication::RepairConfig::audit_interval`].
    pub audit_interval: Option<Duration>,
    /// As [`replication::RepairConfig::grace`].
    pub gc_grace: Option<Duration>,
    /// As [`replication::RepairConfig::probation`].
    pub probation: Option<Duration>,
    /// As [`Settings::scrub_period`].
    pub scrub_period: Option<Duration>,
    /// As [`Settings::trash_period`].
    pub trash_period: Option<Duration>,
    /// As [`Settings::capacity_bytes`].
    pub capacity_bytes: Option<u64>,
    /// The capacity as a percentage of the disk's size. Used only if `capacity_bytes` is unset.
    pub capacity_percent: Option<u8>,
    /// As [`Settings::catalogue_entries`].
    pub catalogue_entries: Option<usize>,
    /// As [`Settings::network`].
    pub network: Option<Admission>,
    /// As [`Settings::label`].
    pub label: Option<String>,
    /// As [`Settings::http`].
    pub http: Option<ListenSetting>,
    /// As [`Settings::http_origin`].
    pub http_origin: Option<Vec<HttpOrigin>>,
    /// As [`Settings::https`].
    pub https: Option<bool>,
    /// The certificate chain file of [`Settings::https_files`].
    pub https_cert: Option<PathBuf>,
    /// The private key file for `https_cert`.
    pub https_key: Option<PathBuf>,
    /// As [`Settings::outside_address`].
    pub outside_address: Option<HttpOrigin>,
    /// As [`Settings::gateway`].
    pub gateway: Option<ListenSetting>,
    /// As [`Settings::gateway_timeout`].
    pub gateway_timeout: Option<Duration>,
    /// As [`Settings::metrics`].
    pub metrics: Option<ListenSetting>,
    /// As [`Settings::share_listen`].
    pub share_listen: Option<ListenSetting>,
    /// As [`Settings::share_origin`].
    pub share_origin: Option<HttpOrigin>,
    /// As [`Settings::log_format`].
    pub log_format: Option<LogFormat>,
    /// As [`Settings::group`].
    pub group: Option<String>,
    /// As [`Settings::mount_check`].
    pub mount_check: Option<PathBuf>,
    /// As [`Settings::role`].
    pub role: Option<MachineRole>,
    /// As [`Settings::archive`].
    pub archive: Option<bool>,
    /// As [`Settings::upload_rate`].
    pub upload_rate: Option<u64>,
    /// As [`Settings::download_rate`].
    pub download_rate: Option<u64>,
    /// As [`Settings::on_alert`].
    pub on_alert: Option<AlertCommand>,
    /// As [`Settings::alert_url`].
    pub alert_url: Option<AlertUrl>,
    /// As [`Settings::heartbeat_url`].
    pub heartbeat_url: Option<AlertUrl>,
    /// As [`Settings::desktop_alerts`].
    pub desktop_alerts: Option<bool>,
    /// The names of the rate options whose value the user may have meant in bits rather than bytes.
    pub doubtful_rates: Vec<&'static str>,
}

impl PartialSettings {
    /// Sets the capacity and the upload and download rates from the values that the user entered.
    #[must_use]
    pub fn with_amounts(
        mut self,
        capacity: Option<TypedCapacity>,
        upload: Option<TypedRate>,
        download: Option<TypedRate>,
    ) -> Self {
        match capacity {
            Some(TypedCapacity::Bytes(bytes)) => self.capacity_bytes = Some(bytes),
            Some(TypedCapacity::Percent(percent)) => self.capacity_percent = Some(percent),
            None => {}
        }
        self.upload_rate = upload.map(|rate| rate.bytes);
        self.download_rate = download.map(|rate| rate.bytes);
        for (option, rate) in [("upload-rate", upload), ("download-rate", download)] {
            if rate.is_some_and(|rate| rate.may_mean_bits) {
                self.doubtful_rates.push(option);
            }
        }
        self
    }

    /// Fills the unset fields of `self` from `other`.
    #[must_use]
    pub fn or(self, mut other: Self) -> Self {
        if self.capacity_percent.is_some() {
            other.capacity_bytes = None;
        }
        Self {
            listen: self.listen.or(other.listen),
            bootstrap: self.bootstrap.or(other.bootstrap),
            mdns: self.mdns.or(other.mdns),
            relay: self.relay.or(other.relay),
            replicas: self.replicas.or(other.replicas),
            ephemeral: self.ephemeral.or(other.ephemeral),
            keep_going: self.keep_going.or(other.keep_going),
            append_only: self.append_only.or(other.append_only),
            repair_delay: self.repair_delay.or(other.repair_delay),
            repair_rate: self.repair_rate.or(other.repair_rate),
            audit_interval: self.audit_interval.or(other.audit_interval),
            gc_grace: self.gc_grace.or(other.gc_grace),
            probation: self.probation.or(other.probation),
            scrub_period: self.scrub_period.or(other.scrub_period),
            trash_period: self.trash_period.or(other.trash_period),
            capacity_bytes: self.capacity_bytes.or(other.capacity_bytes),
            capacity_percent: self.capacity_percent.or(other.capacity_percent),
            catalogue_entries: self.catalogue_entries.or(other.catalogue_entries),
            network: self.network.or(other.network),
            label: self.label.or(other.label),
            http: self.http.or(other.http),
            http_origin: self.http_origin.or(other.http_origin),
            https: self.https.or(other.https),
            https_cert: self.https_cert.or(other.https_cert),
            https_key: self.https_key.or(other.https_key),
            outside_address: self.outside_address.or(other.outside_address),
            gateway: self.gateway.or(other.gateway),
            gateway_timeout: self.gateway_timeout.or(other.gateway_timeout),
            metrics: self.metrics.or(other.metrics),
            share_listen: self.share_listen.or(other.share_listen),
            share_origin: self.share_origin.or(other.share_origin),
            log_format: self.log_format.or(other.log_format),
            group: self.group.or(other.group),
            mount_check: self.mount_check.or(other.mount_check),
            role: self.role.or(other.role),
            archive: self.archive.or(other.archive),
            upload_rate: self.upload_rate.or(other.upload_rate),
            download_rate: self.download_rate.or(other.download_rate),
            on_alert: self.on_alert.or(other.on_alert),
            alert_url: self.alert_url.or(other.alert_url),
            heartbeat_url: self.heartbeat_url.or(other.heartbeat_url),
            desktop_alerts: self.desktop_alerts.or(other.desktop_alerts),
            doubtful_rates: [self.doubtful_rates, other.doubtful_rates].concat(),
        }
    }
}

impl Settings {
    /// Loads settings from `flags`, then the environment (read through `variable`), then the file. The file is
    /// `config`, which must exist, or else an optional `config.toml` in `data_dir`.
    ///
    /// Fails with [`crate::error::Kind::Usage`], naming the invalid setting.
    pub fn load(
        data_dir: &Path,
        config: Option<&Path>,
        flags: PartialSettings,
        variable: impl Fn(&str) -> Option<std::ffi::OsString>,
    ) -> Result<Self> {
        let environment = environment::read(&variable)?;
        let named = config.map(Path::to_path_buf).or_else(|| environment::config(&variable));
        let file = match &named {
            Some(path) => file::read(path)?.ok_or_else(|| {
                Error::usage(format!("The settings file {} does not exist", path.display()))
                    .hint("use the path of an existing file, or omit --config")
            })?,
            None => file::read(&data_dir.join(CONFIG_FILE))?.unwrap_or_default(),
        };
        let given = flags.or(environment);
        let path = named.unwrap_or_else(|| data_dir.join(CONFIG_FILE));
        let role_file = given.role.is_none().then(|| path.clone());
        let http_file = given.http.is_none().then(|| path.clone());
        let https_decided_in = given.https.is_none().then(|| path.clone());
        let outside_address_decided_in = given.outside_address.is_none().then(|| path.clone());
        let alert_url_file = given.alert_url.is_none().then_some(path);
        let resolved = Self::resolve(data_dir, given.or(file))?;
        Ok(Self { role_file, http_file, https_decided_in, outside_address_decided_in, alert_url_file, ..resolved })
    }

    /// Returns the default settings for `data_dir`.
    ///
    /// # Errors
    /// The path cannot be made absolute.
    pub fn new(data_dir: &Path) -> Result<Self> {
        Self::resolve(data_dir, PartialSettings::default())
    }

    /// Applies the defaults to `partial` and validates every value.
    pub fn resolve(data_dir: &Path, partial: PartialSettings) -> Result<Self> {
        let data_dir = std::path::absolute(data_dir).map_err(|error| {
            Error::usage(format!("The data directory {} cannot be used: {error}", data_dir.display()))
        })?;
        let duty = replication::RepairConfig::default();
        let duty = replication::RepairConfig {
            repair_delay: partial.repair_delay.unwrap_or(duty.repair_delay),
            repair_bytes_per_second: partial.repair_rate.unwrap_or(duty.repair_bytes_per_second),
            audit_interval: partial.audit_interval.unwrap_or(duty.audit_interval),
            grace: partial.gc_grace.unwrap_or(duty.grace),
            probation: partial.probation.unwrap_or(duty.probation),
            newcomer: partial.probation.unwrap_or(duty.newcomer),
            sleep_delay: if partial.repair_delay.is_some() { Duration::ZERO } else { duty.sleep_delay },
            ..duty
        };
        let capacity_bytes = match partial.capacity_percent {
            Some(percent) if partial.capacity_bytes.is_none() => Some(share_of_disk(&data_dir, percent)?),
            _ => partial.capacity_bytes,
        };
        let ephemeral = partial.ephemeral.unwrap_or(false);
        if ephemeral && partial.role == Some(MachineRole::Full) {
            return Err(Error::usage("An ephemeral machine stores no copies, so its role cannot be full")
                .hint("omit --role or --ephemeral"));
        }
        let exposed_port = match partial.http {
            Some(ListenSetting::At(address)) if !address.ip().is_loopback() => Some(address.port()),
            _ => None,
        };
        let is_exposed = exposed_port.is_some();
        // An HTTPS origin with the dashboard's own port is a further name for it, and not a proxy in front of it.
        let is_own_name = |origin: &HttpOrigin| {
            origin.is_secure() && exposed_port.is_some_and(|port| origin.host().ends_with(&format!(":{port}")))
        };
        let https_follows_address = partial.https.is_none()
            && partial.https_cert.is_none()
            && partial.http_origin.iter().flatten().all(is_own_name);
        let defaults_to_https = is_exposed && https_follows_address && !defaults_to_plain_http(&data_dir);
        if partial.https_cert.is_some() != partial.https_key.is_some() {
            return Err(Error::usage("A certificate and its key must be set together")
                .hint("set both --https-cert and --https-key, which may name the same file"));
        }
        let warnings = warnings(&partial);
        let settings = Self {
            data_dir,
            duty,
            scrub_period: partial.scrub_period.unwrap_or(DEFAULT_SCRUB_PERIOD),
            trash_unnamed: partial.trash_period.is_some() || partial.gc_grace.is_none(),
            trash_period: partial.trash_period.unwrap_or(p2p_node_cluster::maintenance::trash::DEFAULT_TRASH_PERIOD),
            listen: partial.listen.unwrap_or_default(),
            bootstrap: partial.bootstrap.unwrap_or_default(),
            mdns: partial.mdns.unwrap_or(true),
            relay: partial.relay,
            replicas: partial.replicas.unwrap_or(DEFAULT_REPLICAS),
            pair_policy: if partial.replicas >= Some(3) { PairPolicy::Strict } else { PairPolicy::TwoAreEnough },
            keep_going: partial.keep_going.unwrap_or(false),
            append_only: partial.append_only.unwrap_or(false),
            capacity_bytes,
            catalogue_entries: partial.catalogue_entries,
            network: partial.network,
            label: partial.label.map_or_else(|| Ok(Label::new(&host_name())), |text| check_label(&text))?,
            http: partial.http,
            http_origin: partial.http_origin.unwrap_or_default(),
            https: partial.https.unwrap_or(partial.https_cert.is_some() || defaults_to_https),
            https_follows_address,
            https_files: partial.https_cert.zip(partial.https_key),
            outside_address: partial.outside_address,
            gateway: partial.gateway.unwrap_or(ListenSetting::Off),
            gateway_timeout: partial.gateway_timeout.unwrap_or(DEFAULT_GATEWAY_TIMEOUT),
            metrics: partial.metrics.unwrap_or(ListenSetting::Off),
            share_listen: partial.share_listen.unwrap_or(ListenSetting::Off),
            share_origin: partial.share_origin,
            log_format: partial.log_format.unwrap_or_default(),
            group: partial.group,
            mount_check: partial.mount_check,
            role: if ephemeral { MachineRole::Light } else { partial.role.unwrap_or_default() },
            ephemeral,
            archive: partial.archive,
            upload_rate: partial.upload_rate.unwrap_or(0),
            download_rate: partial.download_rate.unwrap_or(0),
            on_alert: partial.on_alert,
            alert_url: partial.alert_url,
            heartbeat_url: partial.heartbeat_url,
            desktop_alerts: partial.desktop_alerts.unwrap_or(true),
            role_file: None,
            http_file: None,
            https_decided_in: None,
            outside_address_decided_in: None,
            alert_url_file: None,
            warnings,
        };
        for (option, rate) in [("--upload-rate", settings.upload_rate), ("--download-rate", settings.download_rate)] {
            if (1..MIN_RATE).contains(&rate) {
                return Err(Error::usage(format!("{rate} bytes per second is too slow to keep connections alive"))
                    .hint(format!("set {option} to at least {}, or to 0 for no limit", units::write_size(MIN_RATE))));
            }
        }
        settings.listen.iter().try_for_each(check_listen)?;
        settings.bootstrap.iter().try_for_each(check_dial)?;
        if !(1..=MAX_REPLICAS).contains(&settings.replicas) {
            return Err(Error::usage(format!("{} is not a valid number of copies", settings.replicas))
                .hint(format!("set --replicas to a number from 1 to {MAX_REPLICAS}")));
        }
        if settings.duty.repair_bytes_per_second == 0 {
            return Err(Error::usage("The repair rate cannot be 0").hint("set --repair-rate to a size, such as 64MiB"));
        }
        if settings.duty.audit_interval.is_zero() {
            return Err(
                Error::usage("The audit interval cannot be 0").hint("set --audit-interval to a duration, such as 10m")
            );
        }
        if settings.duty.grace.is_zero() {
            return Err(Error::usage(
                "The grace period cannot be 0: new files would be deleted before they are published",
            )
            .hint("set --gc-grace to a duration, such as 24h"));
        }
        if let Some(entries) = settings.catalogue_entries
            && !CATALOGUE_ENTRIES.contains(&entries)
        {
            return Err(Error::usage(format!("A catalogue cannot have {entries} entries")).hint(format!(
                "set --catalogue-entries to a number from {} to {}",
                CATALOGUE_ENTRIES.start(),
                CATALOGUE_ENTRIES.end()
            )));
        }
        Ok(settings)
    }
}

/// Returns `percent` per cent of the size of the disk that holds `data_dir`, which need not exist yet.
fn share_of_disk(data_dir: &Path, percent: u8) -> Result<u64> {
    let space = data_dir.ancestors().find_map(|path| p2p_node_platform::disk_space(path).ok());
    let total = space.map(|space| space.total_bytes).filter(|total| *total > 0).ok_or_else(|| {
        Error::usage(format!("The disk of {} does not report its size", data_dir.display()))
            .hint("set --capacity to a size, such as 500GiB")
    })?;
    Ok(total / 100 * u64::from(percent))
}

fn warnings(partial: &PartialSettings) -> Vec<String> {
    let rate = |option| format!("{option} is read as bytes per second. Write 10MB for bytes, and 10Mbit for bits.");
    let capacity = partial.capacity_bytes.filter(|bytes| (1..MIN_LIKELY_CAPACITY).contains(bytes));
    let capacity = capacity.map(|bytes| format!("capacity is only {bytes} bytes. Add a unit, as in 500GiB."));
    partial.doubtful_rates.iter().map(rate).chain(capacity).collect()
}

/// Parses an open network's name or a private network's join code.
///
/// # Errors
/// A user-facing message, which never contains the code.
pub fn admission(open: Option<&str>, join: Option<&str>) -> std::result::Result<Option<Admission>, String> {
    match (open, join) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err("specify an open network or a join code, not both".to_owned()),
        // The name goes into protocol names (`/p2p-node/<network>/…`), so it must not hold a slash or a space.
        (Some(name), None) if is_network_name(name) && name.len() <= MAX_NETWORK_BYTES => {
            Ok(Some(Admission::Open(name.to_owned())))
        }
        (Some(name), None) => Err(format!(
            "\"{}\" cannot be the name of a network: use 1 to {MAX_NETWORK_BYTES} letters (a-z, A-Z), digits, dots, dashes and underscores",
            name.escape_debug()
        )),
        (None, Some(code)) => match JoinCode::parse(code) {
            Ok(code) => Ok(Some(Admission::Invited(code))),
            Err(error) => {
                Err(format!("{error}; get it again with `p2p-node network code` on a machine in the network"))
            }
        },
    }
}

/// Reads a join code from a file, which keeps it out of the process list.
///
/// # Errors
/// A user-facing message if the file cannot be read.
pub fn read_join_file(path: &Path) -> std::result::Result<Zeroizing<String>, String> {
    let code = std::fs::File::open(path).and_then(read_code);
    code.map_err(|why| format!("the join code in {} cannot be read: {why}", path.display()))
}

/// Maximum bytes read for a join or recovery code, including surrounding text.
pub const MAX_CODE_INPUT: u64 = 64 * 1024;

/// Reads a join or recovery code in UTF-8 or UTF-16.
pub fn read_code(source: impl Read) -> std::io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_CODE_INPUT as usize));
    source.take(MAX_CODE_INPUT).read_to_end(&mut bytes)?;
    plain_text::decode(&bytes)
        .map(Zeroizing::new)
        .ok_or_else(|| std::io::Error::other("it is not UTF-8 or UTF-16 text"))
}

/// Rejects a label that could not be displayed unchanged.
fn check_label(text: &str) -> Result<Label> {
    let label = Label::new(text);
    if label.as_str() == text {
        return Ok(label);
    }
    Err(Error::usage(format!("\"{}\" cannot be the label of a machine", text.escape_debug())).hint(format!(
        "use up to {MAX_LABEL_BYTES} bytes of text, without control characters or leading or trailing spaces"
    )))
}

/// Checks that `address` is an IP address with TCP or QUIC.
fn check_listen(address: &Multiaddr) -> Result<()> {
    let parts: Vec<_> = address.iter().collect();
    let fits = matches!(
        parts.as_slice(),
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Tcp(_)]
            | [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Udp(_), Protocol::QuicV1]
    );
    if fits {
        return Ok(());
    }
    Err(Error::usage(format!("A node cannot listen on \"{address}\""))
        .hint("use an address such as /ip4/0.0.0.0/tcp/4242 or /ip6/::/udp/4242/quic-v1"))
}

/// Checks that `address` is an IP address or DNS name with TCP or QUIC, optionally followed by a peer id.
pub fn check_dial(address: &Multiaddr) -> Result<()> {
    let parts: Vec<_> = address.iter().collect();
    let (host, rest) = parts.split_first().map_or((None, &[][..]), |(host, rest)| (Some(host), rest));
    let host_fits = matches!(
        host,
        Some(Protocol::Ip4(_) | Protocol::Ip6(_) | Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_))
    );
    let rest_fits = matches!(
        rest,
        [Protocol::Tcp(_)]
            | [Protocol::Tcp(_), Protocol::P2p(_)]
            | [Protocol::Udp(_), Protocol::QuicV1]
            | [Protocol::Udp(_), Protocol::QuicV1, Protocol::P2p(_)]
    );
    if host_fits && rest_fits {
        return Ok(());
    }
    Err(Error::usage(format!("No peer can be reached at \"{address}\"")).hint(
        "use an address such as /ip4/192.0.2.1/tcp/4242 or /dns/example.org/udp/4242/quic-v1, with or without \
         /p2p/PEER at the end",
    ))
}

/// Parses a multiaddr, or `HOST:PORT` for TCP, with a user-facing error.
pub fn multiaddr(text: &str) -> std::result::Result<Multiaddr, String> {
    /// The maximum length of an address, enough for a relayed address with two host names. The limit is needed because
    /// decoding a peer id takes quadratic time.
    const MAX_BYTES: usize = 1024;
    if text.len() > MAX_BYTES {
        return Err(format!("the address is too long: it has {} bytes, but the limit is {MAX_BYTES}", text.len()));
    }
    let text = text.trim();
    if !text.is_empty() && !text.starts_with('/') {
        return host_and_port(text).ok_or_else(|| {
            "this is neither HOST:PORT nor a multiaddr; examples: nas.example.org:4242, /ip4/192.0.2.1/tcp/4242"
                .to_owned()
        });
    }
    match text.parse::<Multiaddr>() {
        Ok(address) if !address.is_empty() => Ok(address),
        Ok(_) => Err("the address is empty; example: /ip4/192.0.2.1/tcp/4242".to_owned()),
        Err(error) => Err(format!("this is not a multiaddr ({error}); example: /ip4/192.0.2.1/tcp/4242")),
    }
}

fn host_and_port(text: &str) -> Option<Multiaddr> {
    if let Some(address) = socket_address(text) {
        return Some(Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port())));
    }
    let (host, port) = text.rsplit_once(':')?;
    let is_name = host.bytes().any(|byte| byte.is_ascii_alphabetic())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let port = port.parse().ok()?;
    is_name.then(|| Multiaddr::from(Protocol::Dns(host.into())).with(Protocol::Tcp(port)))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::error::Kind;

    fn environment(pairs: &[(&str, &str)]) -> impl Fn(&str) -> Option<std::ffi::OsString> + use<> {
        let map: HashMap<String, String> = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        move |name: &str| map.get(name).map(Into::into)
    }

    #[test]
    fn addresses_are_read_as_people_type_them() {
        for (text, expected) in [
            ("nas.fritz.box:4242", "/dns/nas.fritz.box/tcp/4242"),
            (" 192.0.2.1:7 ", "/ip4/192.0.2.1/tcp/7"),
            ("[::1]:7", "/ip6/::1/tcp/7"),
            ("localhost:7", "/ip4/127.0.0.1/tcp/7"),
            (":7", "/ip4/0.0.0.0/tcp/7"),
        ] {
            assert_eq!(multiaddr(text).map(|address| address.to_string()).as_deref(), Ok(expected));
        }
        for text in ["", "nas", "192.0.2.1", "nas:", "nas:70000", "300.0.0.1:7", "http://nas:4242"] {
            assert!(multiaddr(text).is_err(), "{text}");
        }
        assert_eq!(":4280".parse(), Ok(ListenSetting::At(([0, 0, 0, 0], 4280).into())));
    }

    #[test]
    fn ambiguous_amounts_keep_their_meaning_and_get_a_warning() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(
            dir.path().join(CONFIG_FILE),
            "capacity = 500\nupload-rate = '10Mb/s'\ndownload-rate = '8Mbit'",
        )?;
        let load = |pairs| Settings::load(dir.path(), None, PartialSettings::default(), environment(pairs));
        let settings = load(&[]).map_err(std::io::Error::other)?;
        assert_eq!([settings.capacity_bytes, Some(settings.upload_rate)], [Some(500), Some(10_000_000)]);
        let warned = Vec::from_iter(settings.warnings.iter().filter_map(|warning| warning.split(' ').next()));
        assert_eq!(warned, ["upload-rate", "capacity"]);

        let settings =
            load(&[("P2P_NODE_CAPACITY", "80 %"), ("P2P_NODE_REPLICAS", "\"2\"")]).map_err(std::io::Error::other)?;
        let total = p2p_node_platform::disk_space(dir.path())?.total_bytes;
        assert_eq!((settings.capacity_bytes, settings.replicas), (Some(total / 100 * 80), 2));
        assert!(load(&[("P2P_NODE_CAPACITY", "101%")]).is_err());
        Ok(())
    }

    #[test]
    fn defaults_are_as_documented() -> Result<()> {
        let dir = tempfile::tempdir().map_err(|e| Error::failed(e.to_string()))?;
        let settings = Settings::load(dir.path(), None, PartialSettings::default(), |_| None)?;
        assert!(settings.listen.is_empty() && settings.bootstrap.is_empty() && settings.mdns);
        assert_eq!((settings.replicas, settings.capacity_bytes), (3, None));
        assert_eq!(settings.network, None, "the data directory decides the network");
        Ok(())
    }

    #[test]
    fn flags_override_environment_which_overrides_file() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(
            dir.path().join(CONFIG_FILE),
            "replicas = 4\nnetwork = \"file\"\ncapacity = \"3GiB\"\nno-mdns = true\nlisten = \"/ip4/1.2.3.4/tcp/1\"",
        )?;
        let flags = PartialSettings { replicas: Some(6), ..PartialSettings::default() };
        let env = environment(&[
            ("P2P_NODE_REPLICAS", "5"),
            ("P2P_NODE_NETWORK", "env"),
            ("P2P_NODE_NO_MDNS", "false"),
            ("P2P_NODE_LISTEN", ""),
        ]);
        let settings = Settings::load(dir.path(), None, flags, env).map_err(std::io::Error::other)?;
        assert_eq!(settings.replicas, 6, "the flag");
        assert_eq!(settings.network, Some(Admission::Open("env".to_owned())), "the environment");
        assert!(settings.mdns, "the environment can turn on again what the file turned off");
        assert_eq!(settings.capacity_bytes, Some(3 << 30), "the file");
        assert_eq!(settings.listen.len(), 1, "an empty variable counts as unset");
        Ok(())
    }

    #[test]
    fn a_named_file_replaces_the_default_one_and_must_exist() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join(CONFIG_FILE), "replicas = 4")?;
        let other = dir.path().join("other.toml");
        let missing = Settings::load(dir.path(), Some(&other), PartialSettings::default(), |_| None);
        assert_eq!(missing.map_err(|e| e.kind).err(), Some(Kind::Usage));
        std::fs::write(&other, "network = \"x\"")?;
        let path = other.display().to_string();
        let env = environment(&[("P2P_NODE_CONFIG", &path)]);
        let settings =
            Settings::load(dir.path(), None, PartialSettings::default(), env).map_err(std::io::Error::other)?;
        assert_eq!((settings.replicas, settings.network), (3, Some(Admission::Open("x".to_owned()))));
        Ok(())
    }

    #[test]
    fn values_that_cannot_work_are_refused() {
        let dir = Path::new("/somewhere");
        let check = |partial: PartialSettings| Settings::resolve(dir, partial).map_err(|e| e.kind).err();
        for replicas in [0, 17] {
            assert_eq!(
                check(PartialSettings { replicas: Some(replicas), ..PartialSettings::default() }),
                Some(Kind::Usage)
            );
        }
        let zero = Some(Duration::ZERO);
        for partial in [
            PartialSettings { repair_rate: Some(0), ..PartialSettings::default() },
            PartialSettings { audit_interval: zero, ..PartialSettings::default() },
            PartialSettings { gc_grace: zero, ..PartialSettings::default() },
        ] {
            assert_eq!(check(partial), Some(Kind::Usage));
        }
        for name in ["", "a/b", "a b", "ü", &"x".repeat(65)] {
            assert!(admission(Some(name), None).is_err(), "{name}");
        }
        for (address, listens, dials) in [
            ("/ip4/127.0.0.1/tcp/0", true, true),
            ("/ip6/::1/udp/4242/quic-v1", true, true),
            ("/dns/example.org/tcp/4242", false, true),
            ("/ip4/127.0.0.1/tcp/1/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA", false, true),
            ("/ip4/127.0.0.1", false, false),
            ("/ip4/127.0.0.1/udp/5", false, false),
            ("/memory/1", false, false),
        ] {
            let address: Multiaddr = address.parse().expect("the test's addresses are well formed");
            assert_eq!(check_listen(&address).is_ok(), listens, "{address}");
            assert_eq!(check_dial(&address).is_ok(), dials, "{address}");
        }
    }

    #[test]
    fn label_defaults_to_host_name_and_is_validated() {
        let resolve = |label: Option<&str>| {
            let partial = PartialSettings { label: label.map(str::to_owned), ..PartialSettings::default() };
            Settings::resolve(Path::new("/somewhere"), partial).map(|settings| settings.label)
        };
        assert_eq!(resolve(None).ok(), Some(Label::new(&host_name())));
        for good in ["Ann's laptop", "", "Büro 2"] {
            assert_eq!(resolve(Some(good)).map(|label| label.to_string()).ok().as_deref(), Some(good));
        }
        for bad in [" nas", "a\nb", &"x".repeat(65)] {
            assert_eq!(resolve(Some(bad)).map_err(|error| error.kind), Err(Kind::Usage), "{bad}");
        }
    }

    #[test]
    fn a_relative_data_directory_becomes_absolute() {
        let settings = Settings::resolve(Path::new("here"), PartialSettings::default());
        assert!(settings.is_ok_and(|s| s.data_dir.is_absolute() && s.data_dir.ends_with("here")));
    }
}

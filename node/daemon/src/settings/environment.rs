//! Reads settings from environment variables, each named `P2P_NODE_` plus the option's name. An empty variable counts
//! as unset.

use std::{ffi::OsString, path::PathBuf};

use libp2p::Multiaddr;
use p2p_protocol::admission::Admission;

use super::{
    PartialSettings, admission, multiaddr, read_join_file,
    units::{parse_duration, parse_period, parse_size},
};
use crate::error::{Error, Result};

/// The variable that names the data directory.
pub const DATA_DIR_VARIABLE: &str = "P2P_NODE_DATA_DIR";

/// Returns the settings file named by the environment.
pub(super) fn config(variable: &impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    variable("P2P_NODE_CONFIG").filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Reads all settings from the environment.
pub(super) fn read(variable: &impl Fn(&str) -> Option<OsString>) -> Result<PartialSettings> {
    let partial = PartialSettings {
        listen: value(variable, "P2P_NODE_LISTEN", addresses)?,
        bootstrap: value(variable, "P2P_NODE_BOOTSTRAP", addresses)?,
        mdns: value(variable, "P2P_NODE_NO_MDNS", parse_bool)?.map(|off| !off),
        relay: value(variable, "P2P_NODE_RELAY", parse_bool)?,
        replicas: value(variable, "P2P_NODE_REPLICAS", |text| {
            text.trim().parse().map_err(|_| format!("\"{}\" is not a number from 1 to 16", text.escape_debug()))
        })?,
        ephemeral: value(variable, "P2P_NODE_EPHEMERAL", parse_bool)?,
        keep_going: value(variable, "P2P_NODE_KEEP_GOING", parse_bool)?,
        append_only: value(variable, "P2P_NODE_APPEND_ONLY", parse_bool)?,
        repair_delay: value(variable, "P2P_NODE_REPAIR_DELAY", parse_duration)?,
        repair_rate: value(variable, "P2P_NODE_REPAIR_RATE", parse_size)?,
        audit_interval: value(variable, "P2P_NODE_AUDIT_INTERVAL", parse_duration)?,
        gc_grace: value(variable, "P2P_NODE_GC_GRACE", parse_duration)?,
        // This setting is only for tests, so it has no flag or file key.
        probation: value(variable, "P2P_NODE_PROBATION", parse_duration)?,
        trash_period: value(variable, "P2P_NODE_TRASH_PERIOD", parse_period)?,
        scrub_period: value(variable, "P2P_NODE_SCRUB_PERIOD", parse_period)?,
        catalogue_entries: value(variable, "P2P_NODE_CATALOGUE_ENTRIES", |text| {
            text.trim().parse().map_err(|_| format!("\"{}\" is not a number", text.escape_debug()))
        })?,
        network: network(variable)?,
        label: value(variable, "P2P_NODE_LABEL", |text| Ok(text.to_owned()))?,
        http: value(variable, "P2P_NODE_HTTP", str::parse)?,
        http_origin: value(variable, "P2P_NODE_HTTP_ORIGIN", |text| text.split(',').map(str::parse).collect())?,
        https: value(variable, "P2P_NODE_HTTPS", parse_bool)?,
        https_cert: value(variable, "P2P_NODE_HTTPS_CERT", |text| Ok(text.into()))?,
        https_key: value(variable, "P2P_NODE_HTTPS_KEY", |text| Ok(text.into()))?,
        outside_address: value(variable, "P2P_NODE_OUTSIDE_ADDRESS", super::HttpOrigin::parse_outside)?,
        gateway: value(variable, "P2P_NODE_GATEWAY", str::parse)?,
        gateway_timeout: value(variable, "P2P_NODE_GATEWAY_TIMEOUT", parse_duration)?,
        metrics: value(variable, "P2P_NODE_METRICS", str::parse)?,
        share_listen: value(variable, "P2P_NODE_SHARE_LISTEN", str::parse)?,
        share_origin: value(variable, "P2P_NODE_SHARE_ORIGIN", str::parse)?,
        log_format: value(variable, "P2P_NODE_LOG_FORMAT", str::parse)?,
        group: value(variable, "P2P_NODE_GROUP", |text| Ok(text.to_owned()))?,
        mount_check: value(variable, "P2P_NODE_MOUNT_CHECK", |text| Ok(text.into()))?,
        role: value(variable, "P2P_NODE_ROLE", str::parse)?,
        archive: value(variable, "P2P_NODE_ARCHIVE", parse_bool)?,
        on_alert: value(variable, "P2P_NODE_ON_ALERT", str::parse)?,
        alert_url: value(variable, "P2P_NODE_ALERT_URL", str::parse)?,
        heartbeat_url: value(variable, "P2P_NODE_HEARTBEAT_URL", str::parse)?,
        desktop_alerts: value(variable, "P2P_NODE_DESKTOP_ALERTS", parse_bool)?,
        ..PartialSettings::default()
    };
    Ok(partial.with_amounts(
        value(variable, "P2P_NODE_CAPACITY", str::parse)?,
        value(variable, "P2P_NODE_UPLOAD_RATE", str::parse)?,
        value(variable, "P2P_NODE_DOWNLOAD_RATE", str::parse)?,
    ))
}

/// Reads the network from the variables for an open network or a join code.
fn network(variable: &impl Fn(&str) -> Option<OsString>) -> Result<Option<Admission>> {
    let open = value(variable, "P2P_NODE_NETWORK", |name| Ok(name.to_owned()))?;
    let joined = |code: &str| admission(open.as_deref(), Some(code));
    if let Some(network) = value(variable, "P2P_NODE_JOIN", joined)? {
        return Ok(network);
    }
    if let Some(network) = value(variable, "P2P_NODE_JOIN_FILE", |path| joined(&read_join_file(path.as_ref())?))? {
        return Ok(network);
    }
    Ok(value(variable, "P2P_NODE_NETWORK", |name| admission(Some(name), None))?.flatten())
}

fn value<T>(
    variable: &impl Fn(&str) -> Option<OsString>,
    name: &str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>> {
    let Some(text) = variable(name).filter(|text| !text.is_empty()) else { return Ok(None) };
    // Retry without surrounding quotes, because Docker Compose's environment lists and `docker run`'s env files keep
    // them in the value.
    let read = |text: &str| read(text).or_else(|why| read(text.trim().trim_matches(['"', '\''])).map_err(|_| why));
    let outcome = text.to_str().ok_or_else(|| "it is not UTF-8".to_owned()).and_then(read);
    outcome.map(Some).map_err(|why| {
        Error::usage(format!("The environment variable {name} cannot be used: {why}"))
            .hint("correct it, or unset it".to_owned())
    })
}

/// Parses comma-separated multiaddrs.
fn addresses(text: &str) -> Result<Vec<Multiaddr>, String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(multiaddr).collect()
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(format!("\"{}\" is neither true nor false", text.escape_debug())),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const CODE: &str = "p2p1qycrzv3nxs6nvdec89skycmyv4nqg6r0d4jsds9gqy2ppysxccekgpcsjgwjatlw";

    #[test]
    fn open_network_and_join_code_conflict() {
        let both = |asked: &str| match asked {
            "P2P_NODE_NETWORK" => Some("lab".into()),
            "P2P_NODE_JOIN" => Some(CODE.into()),
            _ => None,
        };
        assert!(
            read(&both).is_err_and(|error| error.message.contains("P2P_NODE_JOIN") && !error.message.contains(CODE))
        );
    }

    fn single_variable(name: &'static str, value: &'static str) -> impl Fn(&str) -> Option<OsString> {
        move |asked| (asked == name).then(|| value.into())
    }

    #[test]
    fn every_setting_has_a_variable() -> Result<()> {
        let addresses = "/ip4/127.0.0.1/tcp/1, /ip4/127.0.0.1/tcp/2,";
        assert_eq!(read(&single_variable("P2P_NODE_LISTEN", addresses))?.listen.map(|l| l.len()), Some(2));
        assert_eq!(read(&single_variable("P2P_NODE_BOOTSTRAP", addresses))?.bootstrap.map(|l| l.len()), Some(2));
        assert_eq!(read(&single_variable("P2P_NODE_NO_MDNS", "1"))?.mdns, Some(false));
        assert_eq!(read(&single_variable("P2P_NODE_NO_MDNS", "off"))?.mdns, Some(true));
        assert_eq!(read(&single_variable("P2P_NODE_RELAY", "yes"))?.relay, Some(true));
        assert_eq!(read(&single_variable("P2P_NODE_REPLICAS", "7"))?.replicas, Some(7));
        assert_eq!(read(&single_variable("P2P_NODE_CAPACITY", "1GiB"))?.capacity_bytes, Some(1 << 30));
        assert_eq!(read(&single_variable("P2P_NODE_REPAIR_DELAY", "2m"))?.repair_delay, Some(Duration::from_secs(120)));
        assert_eq!(read(&single_variable("P2P_NODE_REPAIR_RATE", "1MiB"))?.repair_rate, Some(1 << 20));
        assert_eq!(
            read(&single_variable("P2P_NODE_AUDIT_INTERVAL", "1h"))?.audit_interval,
            Some(Duration::from_secs(3600))
        );
        assert_eq!(read(&single_variable("P2P_NODE_PROBATION", "5s"))?.probation, Some(Duration::from_secs(5)));
        assert_eq!(read(&single_variable("P2P_NODE_GC_GRACE", "7d"))?.gc_grace, Some(Duration::from_secs(7 * 86_400)));
        assert_eq!(read(&single_variable("P2P_NODE_SCRUB_PERIOD", "0"))?.scrub_period, Some(Duration::ZERO));
        assert_eq!(
            read(&single_variable("P2P_NODE_SCRUB_PERIOD", "90d"))?.scrub_period,
            Some(Duration::from_secs(90 * 86_400))
        );
        assert_eq!(read(&single_variable("P2P_NODE_NETWORK", "lab"))?.network, Some(Admission::Open("lab".to_owned())));
        let joined = read(&single_variable("P2P_NODE_JOIN", CODE))?.network;
        assert_eq!(joined.as_ref().map(Admission::name), Some("home"));
        let origins = read(&single_variable("P2P_NODE_HTTP_ORIGIN", "https://a.example, http://b:1"))?.http_origin;
        assert_eq!(origins.map(|origins| origins.len()), Some(2));
        assert_eq!(read(&single_variable("P2P_NODE_LABEL", "nas"))?.label.as_deref(), Some("nas"));
        assert_eq!(config(&single_variable("P2P_NODE_CONFIG", "/x")), Some(PathBuf::from("/x")));
        Ok(())
    }

    #[test]
    fn a_bad_value_names_its_variable() {
        for (name, value) in [
            ("P2P_NODE_LISTEN", "localhost"),
            ("P2P_NODE_NO_MDNS", "perhaps"),
            ("P2P_NODE_REPLICAS", "-1"),
            ("P2P_NODE_CAPACITY", "much"),
            ("P2P_NODE_NETWORK", "a name"),
            ("P2P_NODE_JOIN", "p2p1qq"),
        ] {
            let refused = read(&single_variable(name, value));
            assert!(refused.is_err_and(|e| e.message.contains(name)), "{name}");
        }
    }
}

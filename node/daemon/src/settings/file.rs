//! Reads and edits the TOML settings file. Keys are the daemon's options without the leading dashes; an unknown key is
//! an error.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    path::{Path, PathBuf},
    str::FromStr,
};

use p2p_node_util::{plain_text, similar::most_similar};
use serde::{Deserialize, Deserializer, de::Error as _};

use super::{
    HttpOrigin, PartialSettings, admission,
    environment::parse_bool,
    multiaddr, read_join_file,
    units::{parse_duration, parse_period, parse_size},
};
use crate::error::{Error, Result};

/// The settings file in the data directory.
pub const CONFIG_FILE: &str = "config.toml";

/// Maximum bytes read from the file, ten times the size of a list of 1,000 addresses.
const MAX_BYTES: u64 = 1024 * 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct SettingsFile {
    listen: Option<OneOrMany>,
    bootstrap: Option<OneOrMany>,
    #[serde(alias = "no_mdns", default, deserialize_with = "boolean")]
    no_mdns: Option<bool>,
    #[serde(default, deserialize_with = "boolean")]
    relay: Option<bool>,
    #[serde(default, deserialize_with = "boolean")]
    archive: Option<bool>,
    #[serde(default, deserialize_with = "number")]
    replicas: Option<u8>,
    #[serde(alias = "keep_going", default, deserialize_with = "boolean")]
    keep_going: Option<bool>,
    #[serde(default, deserialize_with = "boolean")]
    ephemeral: Option<bool>,
    #[serde(alias = "append_only", default, deserialize_with = "boolean")]
    append_only: Option<bool>,
    capacity: Option<SizeValue>,
    #[serde(alias = "repair_delay")]
    repair_delay: Option<String>,
    #[serde(alias = "repair_rate")]
    repair_rate: Option<SizeValue>,
    #[serde(alias = "audit_interval")]
    audit_interval: Option<String>,
    #[serde(alias = "gc_grace")]
    gc_grace: Option<String>,
    #[serde(alias = "scrub_period", default, deserialize_with = "text")]
    scrub_period: Option<String>,
    #[serde(alias = "trash_period", default, deserialize_with = "text")]
    trash_period: Option<String>,
    #[serde(alias = "catalogue_entries", default, deserialize_with = "number")]
    catalogue_entries: Option<usize>,
    network: Option<String>,
    join: Option<String>,
    #[serde(alias = "join_file")]
    join_file: Option<PathBuf>,
    label: Option<String>,
    http: Option<String>,
    #[serde(alias = "http_origin")]
    http_origin: Option<OneOrMany>,
    #[serde(default, deserialize_with = "boolean")]
    https: Option<bool>,
    #[serde(alias = "https_cert")]
    https_cert: Option<PathBuf>,
    #[serde(alias = "https_key")]
    https_key: Option<PathBuf>,
    #[serde(alias = "outside_address")]
    outside_address: Option<String>,
    gateway: Option<String>,
    #[serde(alias = "gateway_timeout")]
    gateway_timeout: Option<String>,
    metrics: Option<String>,
    #[serde(alias = "share_listen")]
    share_listen: Option<String>,
    #[serde(alias = "share_origin")]
    share_origin: Option<String>,
    #[serde(alias = "log_format")]
    log_format: Option<String>,
    group: Option<String>,
    #[serde(alias = "mount_check")]
    mount_check: Option<PathBuf>,
    role: Option<String>,
    #[serde(alias = "upload_rate")]
    upload_rate: Option<SizeValue>,
    #[serde(alias = "download_rate")]
    download_rate: Option<SizeValue>,
    #[serde(alias = "on_alert")]
    on_alert: Option<String>,
    #[serde(alias = "alert_url")]
    alert_url: Option<String>,
    #[serde(alias = "heartbeat_url")]
    heartbeat_url: Option<String>,
    #[serde(alias = "desktop_alerts", default, deserialize_with = "boolean")]
    desktop_alerts: Option<bool>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "an address, or a list of them, in quotes")]
enum OneOrMany {
    One(String),
    Many(Vec<String>),
}

impl OneOrMany {
    fn parse_each<T>(self, key: &str, parser: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
        let texts = match self {
            Self::One(text) => vec![text],
            Self::Many(list) => list,
        };
        texts.iter().map(|text| parser(text).map_err(|why| format!("{key}: {why}"))).collect()
    }
}

#[derive(derive_more::Display, Deserialize)]
#[serde(untagged, expecting = "a number of bytes, or a size such as \"10GiB\" in quotes")]
enum SizeValue {
    Bytes(u64),
    Text(String),
}

/// Reads a value as text, whether or not it is in quotes.
fn text<'de, D: Deserializer<'de>>(source: D) -> Result<Option<String>, D::Error> {
    match toml::Value::deserialize(source)? {
        toml::Value::String(text) => Ok(Some(text)),
        plain @ (toml::Value::Integer(_) | toml::Value::Boolean(_)) => Ok(Some(plain.to_string())),
        _ => Err(D::Error::custom("expected one value, in quotes")),
    }
}

fn boolean<'de, D: Deserializer<'de>>(source: D) -> Result<Option<bool>, D::Error> {
    text(source)?.map(|text| parse_bool(&text).map_err(D::Error::custom)).transpose()
}

fn number<'de, D: Deserializer<'de>, T: FromStr>(source: D) -> Result<Option<T>, D::Error> {
    let invalid = |text: &str| D::Error::custom(format!("\"{}\" is not a number that fits here", text.escape_debug()));
    text(source)?.map(|text| text.trim().parse().map_err(|_| invalid(&text))).transpose()
}

/// Reads the settings file; `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<PartialSettings>> {
    let failed =
        |error: std::io::Error| Error::usage(format!("The settings file {} cannot be read: {error}", path.display()));
    let file = match std::fs::File::open(path) {
        Ok(file) => file,
        // A data directory that is not a directory is reported later, when it is created.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes).map_err(failed)?;
    let text = decode(&bytes).ok_or_else(|| failed(ErrorKind::InvalidData.into()))?;
    parse(&text).map(Some).map_err(|why| {
        Error::usage(format!("The settings file {} is not valid: {why}", path.display()))
            .hint("`p2p-node daemon --help` lists the keys")
    })
}

/// Sets `key` in a settings file to `values`, given as on the command line, and leaves all other lines unchanged. If
/// `values` is empty, the key is removed.
///
/// # Errors
/// Fails if the file is invalid before or after the change, or cannot be written.
pub fn save_setting(path: &Path, key: &str, values: &[String]) -> Result<()> {
    let failed = |why: String| Error::failed(format!("{key} cannot be set in {}: {why}", path.display()));
    let bytes = read(path)?.map(|_| std::fs::read(path)).transpose().map_err(|why| failed(why.to_string()))?;
    let old = bytes.and_then(|bytes| decode(&bytes)).unwrap_or_default();
    let is_key = |name: &str| name.trim().trim_matches(['"', '\'']).replace('_', "-") == key;
    let others = old.lines().filter(|line| !line.split_once('=').is_some_and(|(name, _)| is_key(name)));
    let others: String = others.flat_map(|line| [line, "\n"]).collect();
    let with = |value: toml::Value| {
        let new = format!("{others}{key} = {value}\n");
        parse(&new).map(|_| new)
    };
    let new = match values {
        [] => parse(&others).map(|_| others.clone()),
        // Try a number, then a boolean, then a string, because only the parser knows which type each key takes.
        [one] => {
            let number = one.parse::<i64>().ok().and_then(|number| with(number.into()).ok());
            let typed = number.or_else(|| with(parse_bool(one).ok()?.into()).ok());
            typed.map_or_else(|| with(one.clone().into()), Ok)
        }
        many => with(many.to_vec().into()),
    };
    let new = new.map_err(failed)?;
    replace(path, &new).map_err(|why| failed(why.to_string()))
}

/// Decodes the file, and repairs characters that editors and web pages insert but TOML forbids: bare CR line endings
/// and Unicode spaces. A line that is already valid is left unchanged, so a quoted value can still contain such a
/// space.
fn decode(bytes: &[u8]) -> Option<String> {
    let text = plain_text::decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    let is_odd_space = |c: char| !c.is_ascii() && c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}');
    let repair = |line: &str| {
        if line.contains(is_odd_space) && line.parse::<toml::Table>().is_err() {
            line.replace(is_odd_space, " ")
        } else {
            line.to_owned()
        }
    };
    Some(text.split_inclusive('\n').map(repair).collect())
}

/// Atomically replaces a file, following symbolic links. The file keeps its mode, because it may contain a join code.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let path = p2p_node_platform::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let mut new = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    if let Ok(old) = path.metadata() {
        new.as_file().set_permissions(old.permissions())?;
    }
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    Ok(new.persist(path).map(drop)?)
}

/// Replaces the list of all keys in serde's unknown-field error with the most similar key.
fn with_nearest_key(message: &str) -> Option<String> {
    let (key, known) = message.strip_prefix("unknown field `")?.rsplit_once("`, expected one of ")?;
    let nearest = most_similar(key, known.split('`').skip(1).step_by(2));
    let tip = nearest.map(|nearest| format!(" (did you mean `{nearest}`?)")).unwrap_or_default();
    Some(format!("unknown field `{key}`{tip}"))
}

/// If the value in `line` is not properly quoted for TOML, returns advice that shows the corrected line. A value that
/// may be secret is hidden.
fn with_quotes(line: &str) -> Option<String> {
    /// Longer values are hidden as possible secrets. Every join code and recovery code is longer than this.
    const MAX_SHOWN_BYTES: usize = 40;
    let (key, value) = line.split_once('=')?;
    let key = key.trim();
    let value = value.split(" #").next()?.trim().trim_matches(['"', '\'', '“', '”', '„', '‘', '’']);
    let is_plain = key.bytes().all(|byte| byte.is_ascii_alphabetic() || b"-_".contains(&byte));
    if !is_plain || value.is_empty() || value.starts_with('[') || line.parse::<toml::Table>().is_ok() {
        return None;
    }
    let is_secret = key == "join" || value.len() > MAX_SHOWN_BYTES || value.contains("://");
    Some(format!("write it with straight quotes: {key} = {}", toml::Value::from(if is_secret { "…" } else { value })))
}

fn parse(text: &str) -> Result<PartialSettings, String> {
    let file: SettingsFile = toml::from_str(text).map_err(|error| {
        let above = error.span().map(|span| text.bytes().take(span.start).filter(|b| *b == b'\n').count());
        let advice = with_nearest_key(error.message()).or_else(|| with_quotes(text.lines().nth(above?)?));
        let message = advice.unwrap_or_else(|| error.message().trim_end().replace('\n', ", "));
        above.map_or_else(|| message.clone(), |above| format!("line {}: {message}", above + 1))
    })?;
    let code = file.join_file.as_deref().map(read_join_file).transpose()?;
    let join = file.join.as_deref().or(code.as_ref().map(|code| code.as_str()));
    let partial = PartialSettings {
        listen: file.listen.map(|list| list.parse_each("listen", multiaddr)).transpose()?,
        bootstrap: file.bootstrap.map(|list| list.parse_each("bootstrap", multiaddr)).transpose()?,
        mdns: file.no_mdns.map(|off| !off),
        relay: file.relay,
        archive: file.archive,
        replicas: file.replicas,
        keep_going: file.keep_going,
        ephemeral: file.ephemeral,
        append_only: file.append_only,
        repair_delay: parse_key("repair-delay", file.repair_delay, parse_duration)?,
        repair_rate: parse_key("repair-rate", file.repair_rate, parse_size)?,
        audit_interval: parse_key("audit-interval", file.audit_interval, parse_duration)?,
        gc_grace: parse_key("gc-grace", file.gc_grace, parse_duration)?,
        scrub_period: parse_key("scrub-period", file.scrub_period, parse_period)?,
        trash_period: parse_key("trash-period", file.trash_period, parse_period)?,
        catalogue_entries: file.catalogue_entries,
        network: admission(file.network.as_deref(), join)?,
        label: file.label,
        http: parse_key("http", file.http, str::parse)?,
        http_origin: file.http_origin.map(|list| list.parse_each("http-origin", str::parse)).transpose()?,
        https: file.https,
        https_cert: file.https_cert,
        https_key: file.https_key,
        outside_address: parse_key("outside-address", file.outside_address, HttpOrigin::parse_outside)?,
        gateway: parse_key("gateway", file.gateway, str::parse)?,
        gateway_timeout: parse_key("gateway-timeout", file.gateway_timeout, parse_duration)?,
        metrics: parse_key("metrics", file.metrics, str::parse)?,
        share_listen: parse_key("share-listen", file.share_listen, str::parse)?,
        share_origin: parse_key("share-origin", file.share_origin, str::parse)?,
        log_format: parse_key("log-format", file.log_format, str::parse)?,
        group: file.group,
        mount_check: file.mount_check,
        role: parse_key("role", file.role, str::parse)?,
        on_alert: parse_key("on-alert", file.on_alert, str::parse)?,
        alert_url: parse_key("alert-url", file.alert_url, str::parse)?,
        heartbeat_url: parse_key("heartbeat-url", file.heartbeat_url, str::parse)?,
        desktop_alerts: file.desktop_alerts,
        ..PartialSettings::default()
    };
    Ok(partial.with_amounts(
        parse_key("capacity", file.capacity, str::parse)?,
        parse_key("upload-rate", file.upload_rate, str::parse)?,
        parse_key("download-rate", file.download_rate, str::parse)?,
    ))
}

/// Parses the value of `key`, if it is set. An error names the key.
fn parse_key<T>(
    key: &str,
    value: Option<impl ToString>,
    parser: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    value.map(|value| parser(&value.to_string()).map_err(|why| format!("{key}: {why}"))).transpose()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use p2p_protocol::admission::Admission;

    use super::*;

    #[test]
    fn odd_spaces_and_line_ends_give_the_same_settings() {
        for text in [
            "replicas = 2\rlabel = 'nas'\r",
            "replicas\u{a0}=\u{a0}2\nlabel = 'nas'\u{a0}\n",
            "\u{200b}replicas = 2\u{202f}# mine\r\n\u{a0}\r\n\u{3000}label = 'nas'",
        ] {
            let read = parse(&decode(text.as_bytes()).expect("UTF-8")).expect(text);
            assert_eq!((read.replicas, read.label.as_deref()), (Some(2), Some("nas")), "{text:?}");
        }
        assert_eq!(decode("label = 'a\u{a0}b'".as_bytes()).as_deref(), Some("label = 'a\u{a0}b'"));
    }

    #[test]
    fn saved_settings_get_their_types_and_leave_other_lines_alone() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join(CONFIG_FILE);
        std::fs::write(&path, "\u{feff}# mine\r\n no_mdns=false\r\nrelay = true")?;
        for (key, value) in [("no-mdns", "yes"), ("replicas", "2"), ("label", "2")] {
            save_setting(&path, key, &[value.to_owned()])?;
        }
        assert!(save_setting(&path, "role", &["heavy".to_owned()]).is_err());
        assert_eq!(
            std::fs::read_to_string(path)?,
            "# mine\nrelay = true\nno-mdns = true\nreplicas = 2\nlabel = \"2\"\n"
        );
        Ok(())
    }

    #[test]
    fn every_setting_has_a_key() {
        let partial = parse(
            "listen = ['/ip4/127.0.0.1/tcp/0', '/ip4/127.0.0.1/udp/0/quic-v1']\nbootstrap = '/dns/a.example/tcp/4242'\n\
             no-mdns = true\nrelay = false\nreplicas = 2\ncapacity = 1024\nnetwork = 'lab'\n\
             label = 'nas'\nhttp-origin = 'https://nas.example'\n",
        );
        let partial = partial.expect("it is the documented form");
        assert_eq!(partial.listen.map(|l| l.len()), Some(2));
        assert_eq!(partial.bootstrap.map(|l| l.len()), Some(1));
        assert_eq!((partial.mdns, partial.replicas, partial.capacity_bytes), (Some(false), Some(2), Some(1024)));
        assert_eq!(partial.relay, Some(false));
        assert_eq!(partial.http_origin.map(|origins| origins.len()), Some(1));
        assert_eq!(partial.network, Some(Admission::Open("lab".to_owned())));
        assert_eq!(partial.label.as_deref(), Some("nas"));
        assert_eq!(parse("capacity = '2MiB'").map(|p| p.capacity_bytes), Ok(Some(2 << 20)));
        assert_eq!(parse("scrub-period = '0'").map(|p| p.scrub_period), Ok(Some(Duration::ZERO)));
        assert_eq!(parse("scrub-period = '7d'").map(|p| p.scrub_period), Ok(Some(Duration::from_secs(7 * 86_400))));
        let loose = parse("replicas = '2'\nrelay = 'yes'\ntrash-period = 0").expect("quotes do not count");
        assert_eq!((loose.replicas, loose.relay, loose.trash_period), (Some(2), Some(true), Some(Duration::ZERO)));
        assert_eq!(parse(""), Ok(PartialSettings::default()));
    }

    #[test]
    fn errors_name_the_key_or_line() {
        for (text, expected) in [
            ("replicas = 2\nreplcas = 3", "line 2: unknown field `replcas` (did you mean `replicas`?)"),
            ("replicas = 'x'", "line 1"),
            ("replicas = 300", "line 1"),
            ("capacity = '10 apples'", "capacity"),
            ("capacity = -1", "a number of bytes"),
            ("bootstrap = ['localhost']", "bootstrap"),
            ("\ntrash-period = 3 months # or so", "line 2: write it with straight quotes: trash-period = \"3 months\""),
            ("label = “nas”", "label = \"nas\""),
            ("join = p2p1secret", "join = \"…\""),
            ("[net]\nlisten = 3", "unknown field `net`"),
            ("listen", "line 1"),
        ] {
            assert!(parse(text).is_err_and(|why| why.contains(expected)), "{text}: {:?}", parse(text));
        }
    }
}

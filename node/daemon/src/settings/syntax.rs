//! Defines how each kind of value is read and displayed.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use libp2p::Multiaddr;
use p2p_node_platform::shell::typed_path;
use p2p_node_util::plain_text::composed;
use p2p_protocol::{Label, admission::Admission, label::MAX_LABEL_BYTES, site::Site};

use super::{
    AlertCommand, AlertUrl, HttpOrigin, ListenSetting, MAX_REPLICAS, MachineRole,
    addresses::{listen_address, peer_address},
    codes::{admission, read_join_file},
    units::{parse_duration, parse_period, parse_rate, parse_size, write_duration, write_size},
};

/// The lowest allowed bandwidth limit, in bytes per second. A 64 KiB frame must transfer well within a session's
/// timeout.
const MIN_RATE: u64 = 32 * 1024;
/// A capacity below this many bytes causes a warning, because the user has probably omitted the unit.
const MIN_LIKELY_CAPACITY: u64 = 1 << 20;

/// How many values a setting takes, with their placeholder in the help.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueForm {
    /// True or false. An option without a value is true.
    Switch,
    /// One value.
    One(&'static str),
    /// The path of a file.
    File,
    /// A repeated option, a comma-separated variable, or a list in the file.
    Many(&'static str),
}

/// The rules for values of type `T`.
pub(super) struct ValueSyntax<T> {
    pub(super) form: ValueForm,
    /// Receives the text and the data directory.
    pub(super) parse: fn(&str, &Path) -> Result<T, String>,
    /// Returns `None` for a secret.
    pub(super) show: fn(&T) -> Option<String>,
    /// Returns a warning, without the key, if a valid text is probably not what the user intended.
    pub(super) doubt: fn(&str, &T) -> Option<String>,
    /// What an unset value is displayed as. `None` means that the node chooses the value.
    pub(super) unset: Option<&'static str>,
}

impl<T> ValueSyntax<T> {
    const fn new(form: ValueForm, parse: fn(&str, &Path) -> Result<T, String>, show: fn(&T) -> Option<String>) -> Self {
        Self { form, parse, show, doubt: |_, _| None, unset: None }
    }
}

const fn displayed<T: Display>(form: ValueForm, parse: fn(&str, &Path) -> Result<T, String>) -> ValueSyntax<T> {
    ValueSyntax::new(form, parse, |value| Some(value.to_string()))
}

const fn plain<T: FromStr<Err = String> + Display>(placeholder: &'static str) -> ValueSyntax<T> {
    displayed(ValueForm::One(placeholder), |text, _| text.parse())
}

const fn duration(parse: fn(&str, &Path) -> Result<Duration, String>) -> ValueSyntax<Duration> {
    ValueSyntax::new(ValueForm::One("DURATION"), parse, |duration| Some(write_duration(*duration)))
}

const fn size(parse: fn(&str, &Path) -> Result<u64, String>) -> ValueSyntax<u64> {
    ValueSyntax::new(ValueForm::One("SIZE"), parse, |bytes| Some(write_size(*bytes)))
}

pub(super) const SWITCH: ValueSyntax<bool> = displayed(ValueForm::Switch, |text, _| parse_bool(text));
/// A switch whose key means the opposite of its field.
pub(super) const NEGATED: ValueSyntax<bool> =
    ValueSyntax::new(ValueForm::Switch, |text, _| Ok(!parse_bool(text)?), |is_on| Some((!is_on).to_string()));
pub(super) const COPIES: ValueSyntax<u8> = displayed(ValueForm::One("K"), |text, _| number(text, 1, MAX_REPLICAS));
/// An entry takes about 110 bytes of memory and 500 on disk.
pub(super) const ENTRIES: ValueSyntax<usize> = displayed(ValueForm::One("N"), |text, _| number(text, 16, 4_194_304));

pub(super) const DURATION: ValueSyntax<Duration> = duration(|text, _| parse_duration(text));
/// A duration, or `0` for never.
pub(super) const PERIOD: ValueSyntax<Duration> = duration(|text, _| parse_period(text));
pub(super) const NONZERO_DURATION: ValueSyntax<Duration> = duration(|text, _| nonzero(parse_duration(text)?));
pub(super) const NONZERO_SIZE: ValueSyntax<u64> = size(|text, _| nonzero(parse_size(text)?));
pub(super) const CAPACITY: ValueSyntax<u64> = ValueSyntax {
    doubt: |_, bytes| {
        let is_tiny = (1..MIN_LIKELY_CAPACITY).contains(bytes);
        is_tiny.then(|| format!("is only {bytes} bytes. Add a unit, as in 500GiB."))
    },
    ..size(capacity)
};
pub(super) const RATE_LIMIT: ValueSyntax<u64> = ValueSyntax {
    // Internet providers write a lower-case `b` for bits.
    doubt: |text, _| {
        let may_mean_bits = text.trim().trim_end_matches("/s").ends_with('b');
        may_mean_bits.then(|| "is read as bytes per second. Write 10MB for bytes, and 10Mbit for bits.".to_owned())
    },
    ..size(|text, _| rate_limit(text))
};

pub(super) const LISTEN_ADDRESSES: ValueSyntax<Multiaddr> =
    displayed(ValueForm::Many("MULTIADDR"), |text, _| listen_address(text));
pub(super) const PEER_ADDRESSES: ValueSyntax<Multiaddr> =
    displayed(ValueForm::Many("MULTIADDR"), |text, _| peer_address(text));
pub(super) const LISTENER: ValueSyntax<ListenSetting> = plain("ADDR|off");
pub(super) const ORIGIN: ValueSyntax<HttpOrigin> = plain("URL");
pub(super) const ORIGINS: ValueSyntax<HttpOrigin> = ValueSyntax { form: ValueForm::Many("URL"), ..ORIGIN };
pub(super) const OUTSIDE_ORIGIN: ValueSyntax<HttpOrigin> =
    ValueSyntax { parse: |text, _| HttpOrigin::parse_outside(text), ..ORIGIN };
pub(super) const ALERT_URL: ValueSyntax<AlertUrl> = ValueSyntax { unset: Some("none"), ..plain("URL") };
pub(super) const ALERT_COMMAND: ValueSyntax<AlertCommand> = ValueSyntax { unset: Some("none"), ..plain("COMMAND") };

pub(super) const OPEN_NETWORK: ValueSyntax<Option<Admission>> = ValueSyntax::new(
    ValueForm::One("NAME"),
    |name, _| admission(Some(name), None),
    |network| match network {
        Some(Admission::Open(name)) => Some(name.clone()),
        _ => None,
    },
);
pub(super) const JOIN_CODE: ValueSyntax<Option<Admission>> =
    ValueSyntax::new(ValueForm::One("CODE"), |code, _| admission(None, Some(code)), |_| None);
pub(super) const JOIN_FILE: ValueSyntax<Option<Admission>> =
    ValueSyntax::new(ValueForm::File, |path, _| admission(None, Some(&read_join_file(&typed_path(path))?)), |_| None);

pub(super) const ROLE: ValueSyntax<MachineRole> = plain("full|light");
pub(super) const LOG_FORMAT: ValueSyntax<LogFormat> = plain("text|json");
pub(super) const LABEL: ValueSyntax<Label> = displayed(ValueForm::One("NAME"), |text, _| label(text));
pub(super) const SITE: ValueSyntax<Site> = displayed(ValueForm::One("NAME"), |text, _| parse_site(text));
pub(super) const GROUP: ValueSyntax<String> = displayed(ValueForm::One("GROUP"), |text, _| Ok(text.to_owned()));
pub(super) const FILE: ValueSyntax<PathBuf> = ValueSyntax::new(
    ValueForm::File,
    |text, _| if text.is_empty() { Err("the path is empty".to_owned()) } else { Ok(typed_path(text)) },
    |path| Some(path.display().to_string()),
);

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

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(format!("\"{}\" is neither text nor json", other.escape_debug())),
        }
    }
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err(format!("\"{}\" is neither true nor false", text.escape_debug())),
    }
}

fn number<T: FromStr + PartialOrd + Display>(text: &str, min: T, max: T) -> Result<T, String> {
    let number = text.trim().parse().ok().filter(|number| (&min..=&max).contains(&number));
    number.ok_or_else(|| format!("\"{}\" is not a number from {min} to {max}", text.escape_debug()))
}

fn nonzero<T: Default + PartialEq>(value: T) -> Result<T, String> {
    if value == T::default() { Err("it must be more than 0".to_owned()) } else { Ok(value) }
}

fn rate_limit(text: &str) -> Result<u64, String> {
    match parse_rate(text)? {
        rate @ 1..MIN_RATE => Err(format!(
            "{rate} bytes per second is too slow to keep connections alive; use at least {}, or 0 for no limit",
            write_size(MIN_RATE)
        )),
        rate => Ok(rate),
    }
}

/// Parses a size, or a percentage of the disk that holds `data_dir`, which need not exist yet.
fn capacity(text: &str, data_dir: &Path) -> Result<u64, String> {
    let Some(percent) = text.trim().strip_suffix('%') else { return parse_size(text) };
    let percent = number(percent, 0, 100)
        .map_err(|_| format!("\"{}\" is not a percentage from 0% to 100%", text.escape_debug()))?;
    match data_dir.ancestors().find_map(|path| p2p_node_platform::disk_space(path).ok()) {
        Some(space) if space.total_bytes > 0 => Ok(space.total_bytes / 100 * percent),
        _ => Err(format!("the disk of {} does not report its size; use a size, such as 500GiB", data_dir.display())),
    }
}

/// Reads the name of a site, in whichever Unicode form it was typed.
///
/// # Errors
/// Fails if the name is empty, too long or has control characters.
pub fn parse_site(text: &str) -> Result<Site, String> {
    composed(text).parse()
}

/// Rejects a label that could not be displayed unchanged.
fn label(text: &str) -> Result<Label, String> {
    let label = Label::new(text);
    if label.as_str() == text {
        return Ok(label);
    }
    Err(format!(
        "\"{}\" cannot be a label; use up to {MAX_LABEL_BYTES} bytes of text, without control characters or leading or \
         trailing spaces",
        text.escape_debug()
    ))
}

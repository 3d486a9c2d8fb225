//! Tests that all sources give the same settings, and how they override each other.

use p2p_node_platform::machine::host_name;
use p2p_protocol::{Label, admission::Admission};

use super::*;
use crate::error::Kind;

const CODE: &str = "p2p1qycrzv3nxs6nvdec89skycmyv4nqg6r0d4jsds9gqy2ppysxccekgpcsjgwjatlw";

type Pairs<'a> = &'a [(&'static str, &'a str)];

/// Loads settings from these options and variables, which are given by key, and from a file with this text.
fn load(options: Pairs, variables: Pairs, file: &str) -> Result<Settings> {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join(CONFIG_FILE), file).expect("a writable directory");
    let options = GivenSettings::of_options(options.iter().map(|(key, text)| (*key, vec![(*text).to_owned()])));
    let name = |key: &str| format!("P2P_NODE_{}", key.to_uppercase().replace('-', "_"));
    let variable = |asked: &str| variables.iter().find(|(key, _)| name(key) == asked).map(|(_, text)| text.into());
    Settings::load(directory.path(), None, &options, variable)
}

fn from_each_source(key: &'static str, text: &str) -> [Result<Settings>; 3] {
    let line = format!("{key} = {}", toml_edit::Value::from(text));
    [load(&[(key, text)], &[], ""), load(&[], &[(key, text)], ""), load(&[], &[], &line)]
}

fn shown(settings: &Settings, key: &str) -> Option<String> {
    settings.shown().into_iter().find(|(of, _)| *of == key)?.1
}

#[test]
fn every_setting_is_read_from_each_source_and_displayed_in_its_syntax() -> Result<()> {
    let defaults = default_settings();
    // The other keys are secret, or are valid only in pairs.
    for (key, default) in defaults.shown().into_iter().filter(|(key, _)| !matches!(*key, "https-cert" | "https-key")) {
        let samples =
            ["true", "false", "7", "17", "2m", "3MiB", "light", "json", "127.0.0.1:7", "/ip4/127.0.0.1/tcp/7"];
        let is_read =
            |text: &&str| load(&[(key, text)], &[], "").is_ok_and(|of| shown(&of, key).as_deref() == Some(text));
        let mut samples =
            samples.into_iter().chain(["https://a.example"]).filter(|text| default.as_deref() != Some(text));
        let text = samples.find(is_read).unwrap_or_else(|| panic!("no sample fits {key}"));
        for settings in from_each_source(key, text) {
            assert_eq!(shown(&settings?, key).as_deref(), Some(text), "{key}");
        }
    }
    Ok(())
}

#[test]
fn invalid_values_are_refused_by_name() {
    let long = "x".repeat(65);
    for (key, text) in [
        ("listen", "localhost"),
        ("listen", "/memory/1"),
        ("no-mdns", "perhaps"),
        ("replicas", "0"),
        ("replicas", "17"),
        ("capacity", "much"),
        ("capacity", "101%"),
        ("upload-rate", "1KiB"),
        ("repair-rate", "0"),
        ("audit-interval", "0s"),
        ("gc-grace", "0s"),
        ("catalogue-entries", "15"),
        ("label", "a\nb"),
        ("label", &long),
        ("network", "a/b"),
        ("network", "a b"),
        ("network", "ü"),
        ("network", &long),
        ("join", "p2p1qq"),
    ] {
        for refused in from_each_source(key, text) {
            let error = refused.expect_err(key);
            assert_eq!(error.kind, Kind::Usage);
            assert!(error.message.to_lowercase().replace('_', "-").contains(key), "{error}");
            assert!(!error.message.contains("p2p1qq"), "{error}");
        }
    }
    let both = load(&[], &[("network", "lab"), ("join", CODE)], "").expect_err("they conflict");
    assert!(both.message.contains("P2P_NODE_JOIN") && !both.message.contains(CODE), "{both}");
}

#[test]
fn defaults_are_as_documented() -> Result<()> {
    let settings = load(&[], &[], "")?;
    assert!(settings.listen.is_empty() && settings.bootstrap.is_empty() && settings.mdns && !settings.https);
    assert_eq!((settings.replicas, settings.capacity_bytes, settings.network), (3, None, None));
    assert_eq!(settings.label, Label::new(&host_name()));
    assert!(Settings::new(Path::new("here"))?.data_dir.is_absolute());
    Ok(())
}

#[test]
fn options_override_environment_which_overrides_file() -> Result<()> {
    let file = "replicas = 4\nnetwork = 'file'\ncapacity = '3GiB'\nno-mdns = true\nlisten = [':1', ':2']";
    let variables =
        [("replicas", "5"), ("join", CODE), ("no-mdns", "false"), ("listen", ""), ("bootstrap", "a:1, b:2,")];
    let settings = load(&[("replicas", "6")], &variables, file)?;
    assert_eq!(settings.replicas, 6, "the option");
    assert_eq!(settings.network.as_ref().map(Admission::name), Some("home"), "the environment");
    assert!(settings.mdns, "the environment can turn on again what the file turned off");
    assert_eq!(settings.capacity_bytes, Some(3 << 30), "the file");
    assert_eq!(settings.listen.len(), 2, "an empty variable counts as unset");
    assert_eq!(settings.bootstrap.len(), 2);
    Ok(())
}

#[test]
fn overridden_value_causes_no_error_or_warning() -> Result<()> {
    let settings = load(&[("replicas", "2"), ("capacity", "5GiB")], &[], "replicas = 0\ncapacity = 500")?;
    assert_eq!((settings.replicas, settings.warnings.len()), (2, 0));
    assert!(load(&[("mount-check", "")], &[], "").is_err(), "an empty path would switch the check off");
    Ok(())
}

#[test]
fn ambiguous_amounts_keep_their_meaning_and_get_a_warning() -> Result<()> {
    let settings = load(&[], &[], "capacity = 500\nupload-rate = '10Mb/s'\ndownload-rate = '8Mbit'")?;
    assert_eq!([settings.capacity_bytes, Some(settings.upload_rate)], [Some(500), Some(10_000_000)]);
    let warned = Vec::from_iter(settings.warnings.iter().filter_map(|warning| warning.split(' ').next()));
    assert_eq!(warned, ["upload-rate", "capacity"]);

    let settings = load(&[], &[("capacity", "80 %"), ("replicas", "\"2\"")], "")?;
    let total = p2p_node_platform::disk_space(&std::env::temp_dir()).expect("a disk").total_bytes;
    assert_eq!((settings.capacity_bytes, settings.replicas), (Some(total / 100 * 80), 2));
    Ok(())
}

#[test]
fn a_named_file_replaces_the_default_one_and_must_exist() -> std::io::Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join(CONFIG_FILE), "replicas = 4")?;
    let other = directory.path().join("other.toml");
    let missing = Settings::load(directory.path(), Some(&other), &GivenSettings::default(), |_| None);
    assert_eq!(missing.map_err(|error| error.kind).err(), Some(Kind::Usage));
    std::fs::write(&other, "network = 'x'")?;
    let variable = |name: &str| (name == "P2P_NODE_CONFIG").then(|| other.clone().into());
    let settings = Settings::load(directory.path(), None, &GivenSettings::default(), variable).expect("it exists");
    assert_eq!((settings.replicas, settings.network), (3, Some(Admission::Open("x".to_owned()))));
    Ok(())
}

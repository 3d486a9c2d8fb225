//! Dashboard routes for the settings: a form that is generated from the table of settings, and `setting`, which changes
//! how devices reach this machine.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
};

use axum::{
    Extension, Json, Router,
    extract::State,
    http::StatusCode,
    response::IntoResponse as _,
    routing::{get, post},
};
use p2p_node_daemon::{
    error::Error,
    node::LocalNode,
    settings::{HelpSection, SETTINGS, Setting, SettingChange, Settings, ValueForm},
};
use serde::{Deserialize, Serialize};

use crate::{
    answer::{JsonAnswer, SentJson, json, lines},
    rights::{Credential, credentials_for_setting},
    session::Visitor,
};

/// The settings that the form always shows, in order, with a title and a hint for people who use no terminal. The other
/// settings are folded, and have their key and their help.
const EVERYDAY: [(&str, &str, &str); 8] = [
    ("label", "Name", "Your other machines show this machine under this name."),
    ("site", "Site", "Where it is, such as home or cottage. With two sites, every file gets a copy at both."),
    ("role", "Role", "A full machine keeps copies for the others. A light one has only what it uses."),
    ("capacity", "Space for copies", "A size such as 500GiB, or a share of the disk such as 50%."),
    ("upload-rate", "Upload limit", "Such as 2MB or 10Mbit per second. The local network has no limit."),
    ("download-rate", "Download limit", "Such as 2MB or 10Mbit per second. The local network has no limit."),
    ("alert-url", "Alert address", "An ntfy topic, or a Slack or Discord webhook. Only its server is shown here."),
    ("desktop-alerts", "Desktop alerts", "Shows alerts as notifications on this machine."),
];

#[derive(Serialize)]
struct FormField {
    key: &'static str,
    /// The heading under which the field is folded; `None` for an everyday setting.
    group: Option<&'static str>,
    title: &'static str,
    help: &'static str,
    /// The value in effect; `None` if the node chooses it.
    value: Option<String>,
    is_given: bool,
    /// The possible values, if there are only a few. The empty one lets the node choose.
    choices: Vec<&'static str>,
    /// Why this browser cannot change the setting.
    refusal: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AskedSettings {
    /// Whether the dashboard listens beyond the loopback.
    phone_access: Option<bool>,
    https: Option<bool>,
    /// For this field and `alert_url`, an empty string clears the setting.
    outside_address: Option<String>,
    alert_url: Option<String>,
}

/// Returns the routes. The dashboard stays on `port` when its address changes, so that the open page can reconnect.
pub(crate) fn routes(node: LocalNode, port: u16) -> Router {
    Router::new()
        .route("/api/v1/setting", post(change_access))
        .route("/api/v1/settings-form", get(show_form).post(submit_form))
        .with_state((node, port))
}

fn refusal(settings: &Settings, key: &str, credential: Credential) -> Option<String> {
    match credentials_for_setting(key) {
        [] => Some("this can be changed only in the settings file".to_owned()),
        allowed if !allowed.contains(&credential) => Some("change this in a browser on the machine itself".to_owned()),
        _ => settings.file_for(key).err().map(|why| why.to_string()),
    }
}

fn form_field(setting: &Setting<Settings>, settings: &Settings, credential: Credential) -> Option<FormField> {
    let key = setting.key;
    let (group, title, help) = match (EVERYDAY.iter().find(|(everyday, ..)| *everyday == key), setting.section) {
        (Some((_, title, help)), _) => (None, *title, *help),
        (None, HelpSection::Heading(heading)) if key != "join-file" => (Some(heading), key, setting.description.trim()),
        (None, _) => return None,
    };
    let choices = match setting.form {
        ValueForm::Switch if key == "relay" => vec!["", "true", "false"],
        ValueForm::Switch => vec!["true", "false"],
        ValueForm::One(choices) if choices.contains('|') && !choices.contains(char::is_uppercase) => {
            choices.split('|').collect()
        }
        _ => Vec::new(),
    };
    Some(FormField {
        key,
        group,
        title,
        help,
        value: (setting.show)(settings),
        is_given: settings.is_given(key),
        choices,
        refusal: refusal(settings, key, credential),
    })
}

async fn show_form(State((node, _)): State<(LocalNode, u16)>, Extension(visitor): Extension<Visitor>) -> JsonAnswer {
    if node.has_pending_change() {
        return Err(Error::failed("p2p-node is restarting on this machine").into());
    }
    let settings = node.settings_in_effect();
    let mut fields = Vec::from_iter(SETTINGS.iter().filter_map(|of| form_field(of, &settings, visitor.credential)));
    fields.sort_by_key(|field| EVERYDAY.iter().position(|(key, ..)| *key == field.key).unwrap_or(EVERYDAY.len()));
    Ok(lines(fields))
}

/// Saves the settings in the request, by key. If any is refused, none is saved, and `fields` has the reason for each.
async fn submit_form(
    State((node, _)): State<(LocalNode, u16)>,
    Extension(visitor): Extension<Visitor>,
    sent: SentJson<BTreeMap<String, String>>,
) -> JsonAnswer {
    let mut changes = Vec::new();
    let mut fields = BTreeMap::new();
    for (key, typed) in json(sent)? {
        let setting = SETTINGS.iter().find(|setting| setting.key == key);
        let setting = setting.ok_or_else(|| Error::usage(format!("There is no setting {key:.100}")))?;
        let change = SettingChange::new(setting.key, typed);
        match refusal(node.settings(), &key, visitor.credential).or_else(|| change.problem(node.settings())) {
            Some(why) => _ = fields.insert(key, why),
            None => changes.push(change),
        }
    }
    if fields.is_empty() {
        return save(node, changes).await;
    }
    let error = Error::usage("Nothing was saved, because a value cannot be used");
    Ok((StatusCode::BAD_REQUEST, Json(serde_json::json!({ "error": error, "fields": fields }))).into_response())
}

async fn change_access(State((node, port)): State<(LocalNode, u16)>, sent: SentJson<AskedSettings>) -> JsonAnswer {
    let AskedSettings { phone_access, https, outside_address, alert_url } = json(sent)?;
    let ip = phone_access.map(|is_on| if is_on { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST });
    let changes = [
        https.map(|is_on| SettingChange::new("https", is_on)),
        ip.map(|ip| SettingChange::new("http", SocketAddr::from((ip, port)))),
        outside_address.map(|text| SettingChange::new("outside-address", text)),
        alert_url.map(|text| SettingChange::new("alert-url", text)),
    ];
    let changes = Vec::from_iter(changes.into_iter().flatten());
    match changes.iter().find_map(|change| change.problem(node.settings())) {
        Some(why) => Err(Error::usage(why).into()),
        None => save(node, changes).await,
    }
}

async fn save(node: LocalNode, changes: Vec<SettingChange>) -> JsonAnswer {
    if changes.is_empty() {
        return Err(Error::usage("No setting was given").into());
    }
    let saving = tokio::task::spawn_blocking(move || node.request_change(&changes));
    saving.await.map_err(|why| Error::failed(format!("The setting was not saved: {why}")))??;
    Ok(lines([serde_json::json!({ "saved": true })]))
}

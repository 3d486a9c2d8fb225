//! Formats the settings for display, in the syntax of their options.

use std::fmt::Display;

use p2p_protocol::admission::Admission;

use super::{
    Settings,
    units::{write_duration, write_size},
};

/// An option's name and value; `None` if the node chooses the value.
pub type DisplayedSetting = (&'static str, Option<String>);

impl Settings {
    /// Returns all settings except the data directory and the join code.
    pub fn shown(&self) -> Vec<DisplayedSetting> {
        fn text(value: impl Display) -> Option<String> {
            Some(value.to_string())
        }
        fn list(values: &[impl Display]) -> Option<String> {
            let all: Vec<String> = values.iter().map(ToString::to_string).collect();
            (!all.is_empty()).then(|| all.join(", "))
        }
        let open = match &self.network {
            Some(Admission::Open(name)) => Some(name.clone()),
            _ => None,
        };
        vec![
            ("listen", list(&self.listen)),
            ("bootstrap", list(&self.bootstrap)),
            ("no-mdns", text(!self.mdns)),
            ("relay", self.relay.and_then(text)),
            ("replicas", text(self.replicas)),
            ("keep-going", text(self.keep_going)),
            ("append-only", text(self.append_only)),
            ("role", text(self.role)),
            ("capacity", self.capacity_bytes.map(write_size)),
            ("repair-delay", text(write_duration(self.duty.repair_delay))),
            ("repair-rate", text(write_size(self.duty.repair_bytes_per_second))),
            ("archive", self.archive.and_then(text)),
            ("upload-rate", text(write_size(self.upload_rate))),
            ("download-rate", text(write_size(self.download_rate))),
            ("on-alert", self.on_alert.as_ref().map_or_else(|| text("none"), text)),
            ("alert-url", self.alert_url.as_ref().map_or_else(|| text("none"), text)),
            ("heartbeat-url", self.heartbeat_url.as_ref().map_or_else(|| text("none"), text)),
            ("desktop-alerts", text(self.desktop_alerts)),
            ("audit-interval", text(write_duration(self.duty.audit_interval))),
            ("gc-grace", text(write_duration(self.duty.grace))),
            ("trash-period", text(write_duration(self.trash_period))),
            ("scrub-period", text(write_duration(self.scrub_period))),
            ("label", text(&self.label)),
            ("catalogue-entries", self.catalogue_entries.and_then(text)),
            ("network", open),
            ("http", self.http.and_then(text)),
            ("http-origin", list(&self.http_origin)),
            ("gateway", text(self.gateway)),
            ("gateway-timeout", text(write_duration(self.gateway_timeout))),
            ("metrics", text(self.metrics)),
            ("share-listen", text(self.share_listen)),
            ("share-origin", self.share_origin.as_ref().and_then(text)),
            ("log-format", text(self.log_format)),
            ("group", self.group.clone()),
            ("mount-check", self.mount_check.as_ref().map(|path| path.display().to_string())),
            ("ephemeral", text(self.ephemeral)),
            ("https", text(self.https)),
            ("https-cert", self.https_files.as_ref().map(|(chain, _)| chain.display().to_string())),
            ("https-key", self.https_files.as_ref().map(|(_, key)| key.display().to_string())),
            ("outside-address", self.outside_address.as_ref().and_then(text)),
        ]
    }
}

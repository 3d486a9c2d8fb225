//! A real Prometheus server that monitors daemons with the packaged alert rules.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
};

use serde_json::Value;

use super::{ScratchDir, TIMEOUT, reaper, wait_until};
use crate::http::request;

/// Returns the path of the packaged alert rules.
pub fn rules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/prometheus/alerts.yml")
}

/// Returns the reason why Prometheus is unavailable, if it is.
pub fn skip_reason() -> Option<String> {
    let works =
        |program: &str| Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success());
    (!works("prometheus") || !works("promtool")).then(|| "needs Prometheus and promtool".to_owned())
}

/// Returns an address that a server can reuse across restarts. Each test process has its own loopback address, and each
/// call returns a new port.
pub fn fixed_address() -> SocketAddr {
    static PORT: AtomicU16 = AtomicU16::new(9242);
    let [_, a, b, c] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, 64 | a & 63, b, c), PORT.fetch_add(1, Ordering::Relaxed)).into()
}

/// A Prometheus server that scrapes every second, killed on drop.
#[derive(Debug)]
pub struct Prometheus {
    child: Child,
    address: SocketAddr,
    _scratch: ScratchDir,
}

impl Prometheus {
    /// Starts a server that scrapes `targets` and waits until it accepts connections.
    ///
    /// # Panics
    /// If it does not start.
    #[track_caller]
    pub fn start(targets: &[SocketAddr]) -> Self {
        let (scratch, address) = (ScratchDir::new("prometheus"), fixed_address());
        let settings = serde_json::json!({
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": [rules()],
            "scrape_configs": [{"job_name": "p2p-node", "static_configs": [{"targets": targets}]}],
        });
        // JSON is valid YAML.
        let file = scratch.join("prometheus.yml");
        fs::write(&file, settings.to_string()).expect("write file");
        let child = Command::new("prometheus")
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", scratch.join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("spawn");
        reaper::register_process(child.id());
        let started = Self { child, address, _scratch: scratch };
        wait_until("Prometheus answers", TIMEOUT, || std::net::TcpStream::connect(address).map(drop));
        started
    }

    /// Returns the name and instance of each firing or pending alert.
    ///
    /// # Panics
    /// If the API response is malformed.
    #[track_caller]
    pub fn alerts(&self) -> BTreeSet<(String, String)> {
        let response = request(self.address, "GET", "/api/v1/alerts", &[], b"").text();
        let response: Value = serde_json::from_str(&response).unwrap_or_else(|error| panic!("{error}: {response}"));
        let alerts = response["data"]["alerts"].as_array().unwrap_or_else(|| panic!("no alerts: {response}"));
        let label = |alert: &Value, name: &str| alert["labels"][name].as_str().unwrap_or_default().to_owned();
        alerts.iter().map(|alert| (label(alert, "alertname"), label(alert, "instance"))).collect()
    }

    /// Waits until the active alerts are exactly the given pairs of name and daemon address.
    #[track_caller]
    pub fn wait_for_alerts(&self, what: &str, expected: &[(&str, SocketAddr)]) {
        let expected: BTreeSet<_> =
            expected.iter().map(|(name, address)| ((*name).to_owned(), address.to_string())).collect();
        wait_until(what, TIMEOUT * 2, || {
            let alerts = self.alerts();
            if alerts == expected { Ok(()) } else { Err(format!("{alerts:?}")) }
        });
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        reaper::unregister_process(self.child.id());
    }
}

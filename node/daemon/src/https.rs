//! Manages the TLS certificate of the dashboard's listener: either a [`pair`] of files from the user, or the machine's
//! [`own`] generated certificate.

mod own;
mod pair;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_rustls::rustls::{
    ServerConfig,
    crypto::aws_lc_rs::{
        cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256},
        default_provider,
    },
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use p2p_node_cluster::peers::clock_check::unix_seconds;
use p2p_node_platform::{machine::host_name, network::has_aes};
use p2p_node_util::{lock, worker::TaskGroup};

use self::{
    own::OwnCertificate,
    pair::{CertificatePair, PemFile},
};
use crate::{
    error::{Error, Result},
    identity::web::machine_hosts,
    report::{CertificateReport, rfc3339},
    settings::{ListenSetting, Settings},
};

const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
enum CertificateSource {
    Own(OwnCertificate),
    Files { chain: PathBuf, key: PathBuf },
}

/// A problem with the certificate that needs the user's attention.
pub(crate) struct CertificateFault {
    pub(crate) why: String,
    pub(crate) is_own: bool,
}

/// The HTTPS certificate in use. An unusable certificate or key never replaces a usable pair.
#[derive(Debug)]
pub struct HttpsCertificate {
    source: CertificateSource,
    current: Mutex<Option<Arc<CertificatePair>>>,
    /// The problem found when the files were last read, if any.
    problem: Mutex<Option<String>>,
    /// Held while the files are read or written.
    files: Mutex<()>,
}

impl HttpsCertificate {
    /// Loads the certificate and starts watching its files, if HTTPS is enabled. The node runs even if there is no
    /// usable certificate.
    pub(crate) async fn start(settings: &Settings, tasks: &TaskGroup) -> Option<Arc<Self>> {
        let source = match settings.https_cert.clone().zip(settings.https_key.clone()) {
            _ if !settings.https => return None,
            Some((chain, key)) => CertificateSource::Files { chain, key },
            None => {
                let names = machine_hosts([settings.label.as_str(), host_name().as_str()]);
                let mut hosts = Vec::from_iter(names.iter().flat_map(|name| [name.clone(), format!("{name}.local")]));
                hosts.push("localhost".to_owned());
                hosts.extend(settings.outside_address.iter().map(|outside| outside.name().to_owned()));
                let listen_ip = match settings.http {
                    Some(ListenSetting::At(address)) => address.ip(),
                    _ => Ipv4Addr::LOCALHOST.into(),
                };
                CertificateSource::Own(OwnCertificate { directory: settings.data_dir.clone(), hosts, listen_ip })
            }
        };
        let https =
            Arc::new(Self { source, current: Mutex::default(), problem: Mutex::default(), files: Mutex::default() });
        let watched = https.clone();
        let reload = move || {
            let watched = watched.clone();
            tokio::task::spawn_blocking(move || watched.reload())
        };
        let _only_at_a_stop = reload().await;
        drop(tasks.serve("https", async move {
            while reload().await.is_ok() {
                tokio::time::sleep(RELOAD_INTERVAL).await;
            }
        }));
        Some(https)
    }

    /// Rereads the certificate files, and logs any new problem. Performs blocking I/O.
    fn reload(&self) {
        let _in_order = lock(&self.files);
        let problem = self.take_files().err();
        let before = std::mem::replace(&mut *lock(&self.problem), problem.clone());
        if let Some(problem) = problem.filter(|problem| before.as_ref() != Some(problem)) {
            tracing::warn!("HTTPS needs attention: {problem}");
        }
    }

    /// Loads the certificate from its files. An error describes a problem, but the certificate may have been put into
    /// use regardless.
    fn take_files(&self) -> Result<(), String> {
        let now = unix_seconds();
        let (pair, subject) = match &self.source {
            CertificateSource::Own(own) => (own.load()?, "its certificate".to_owned()),
            CertificateSource::Files { chain, key } => {
                let chain = PemFile::read(chain)?;
                (CertificatePair::parse(&chain, &PemFile::read(key)?)?, format!("the certificate in {}", chain.shown))
            }
        };
        let fault = pair.date_fault(now).or_else(|| self.own()?.address_fault(&pair));
        // Serve even an expired certificate if there is no valid one. This machine's clock may be wrong, and clients
        // then show a clear error.
        if pair.life.contains(&now) || self.pair().is_none_or(|old| !old.life.contains(&now)) {
            *lock(&self.current) = Some(Arc::new(pair));
        }
        fault.map_or(Ok(()), |fault| Err(format!("{subject} {fault}")))
    }

    fn pair(&self) -> Option<Arc<CertificatePair>> {
        lock(&self.current).clone()
    }

    fn own(&self) -> Option<&OwnCertificate> {
        if let CertificateSource::Own(own) = &self.source { Some(own) } else { None }
    }

    pub(crate) fn fault(&self) -> Option<CertificateFault> {
        Some(CertificateFault { why: lock(&self.problem).clone()?, is_own: self.is_own() })
    }

    /// Returns whether this machine generated the certificate, in which case no device trusts it by default.
    pub fn is_own(&self) -> bool {
        self.own().is_some()
    }

    /// Returns whether a certificate is loaded, so that a TLS handshake can succeed.
    pub fn is_usable(&self) -> bool {
        self.pair().is_some()
    }

    /// Returns whether the certificate lists exactly `host`, which must be in lower case.
    pub fn names(&self, host: &str) -> bool {
        self.pair().is_some_and(|pair| pair.hosts.iter().any(|own| own == host))
    }

    /// Returns the fingerprint of the machine's own certificate.
    pub fn own_fingerprint(&self) -> Option<String> {
        Some(self.own().and(self.pair())?.fingerprint())
    }

    /// Returns the CA certificate that signed the machine's own certificate, in DER format.
    pub fn authority(&self) -> Option<Vec<u8>> {
        Some(self.pair()?.authority.as_ref()?.to_vec())
    }

    /// Returns the HTTPS origin under which clients will accept the certificate from a listener at `address`.
    pub fn origin(&self, address: SocketAddr) -> String {
        let pair = self.pair().filter(|pair| !self.is_own() && !pair.addresses.contains(&address.ip()));
        match pair.iter().flat_map(|pair| &pair.hosts).find(|host| !host.contains('*')) {
            Some(host) => format!("https://{host}:{}", address.port()),
            None => format!("https://{address}"),
        }
    }

    /// Returns a TLS server configuration that always serves the current certificate. TLS 1.2 is enabled for Windows 10
    /// and old phones.
    pub fn server_config(self: &Arc<Self>) -> ServerConfig {
        let mut provider = default_provider();
        // Choose the cipher on the server. OpenSSL clients prefer AES-256, but a NAS without AES instructions is
        // several times faster with ChaCha20.
        let fastest = if has_aes() { TLS13_AES_128_GCM_SHA256 } else { TLS13_CHACHA20_POLY1305_SHA256 };
        provider.cipher_suites.sort_by_key(|suite| *suite != fastest);
        let builder = ServerConfig::builder_with_provider(provider.into());
        let builder = builder.with_safe_default_protocol_versions().expect("the provider has ciphers for both");
        let mut config = builder.with_no_client_auth().with_cert_resolver(self.clone());
        config.ignore_client_order = true;
        config
    }

    /// Rereads the files, and describes the certificate in use. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if there is no usable certificate.
    pub fn report(&self) -> Result<CertificateReport> {
        self.reload();
        let problem = lock(&self.problem).clone();
        let Some(pair) = self.pair() else {
            let hint = match self.own() {
                Some(_) => "run `p2p-node web --new-certificate` to create one",
                None => "fix the --https-cert and --https-key files; no restart is needed",
            };
            return Err(Error::failed(format!("HTTPS has no certificate: {}", problem.unwrap_or_default())).hint(hint));
        };
        Ok(CertificateReport {
            fingerprint: pair.fingerprint(),
            until: rfc3339(pair.life.end.saturating_mul(1000)),
            names: pair.hosts.iter().cloned().chain(pair.addresses.iter().map(ToString::to_string)).collect(),
            authority: self.own().map(|own| own.authority_path().display().to_string()),
            warnings: problem.iter().map(|problem| format!("HTTPS needs attention: {problem}")).collect(),
        })
    }

    /// Regenerates the machine's own certificate and its CA. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if the certificate comes from the user's files, or cannot be stored.
    pub fn replace(&self) -> Result<CertificateReport> {
        let own = self.own().ok_or_else(|| {
            Error::refused("The certificate comes from --https-cert").hint("renew it with the program that created it")
        })?;
        let in_order = lock(&self.files);
        own.replace().map_err(Error::failed)?;
        drop(in_order);
        self.report()
    }
}

impl ResolvesServerCert for HttpsCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.pair()?.key.clone())
    }
}

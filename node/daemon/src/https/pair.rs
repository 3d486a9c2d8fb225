//! Parses a certificate chain and its private key, and diagnoses problems with them.

use std::{io::Read as _, net::IpAddr, path::Path, sync::Arc};

use futures_rustls::rustls::{
    self,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use p2p_node_util::{io_reason::reason, plain_text};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};
use zeroize::Zeroizing;

use crate::{calendar::DAY, report::rfc3339};

/// The maximum size of a PEM file. Even a long chain is only about 10 KiB.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// A certificate counts as about to expire in the last `1 / ENDING_DIVISOR` of its validity, but for at most
/// `MAX_ENDING_SECONDS`. Renewal tools act earlier than that.
const ENDING_DIVISOR: u64 = 6;
const MAX_ENDING_SECONDS: u64 = 30 * DAY;

/// A certificate chain with the private key of its first certificate.
#[derive(Debug)]
pub(super) struct CertificatePair {
    pub(super) key: Arc<CertifiedKey>,
    /// The CA certificate. Set only for a certificate that the machine generated.
    pub(super) authority: Option<CertificateDer<'static>>,
    /// The certificate's DNS names, in lower case.
    pub(super) hosts: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    /// The validity period, in Unix seconds.
    pub(super) life: std::ops::Range<u64>,
}

/// The contents of a PEM file, and its path as shown in messages.
pub(super) struct PemFile {
    pub(super) shown: String,
    pub(super) text: Zeroizing<String>,
}

impl PemFile {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let shown = path.display().to_string();
        let mut bytes = Zeroizing::new(Vec::new());
        let read = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
        read.map_err(|why| format!("{shown} cannot be read: {}", reason(&why)))?;
        let text = plain_text::decode(&bytes).ok_or_else(|| format!("{shown} is binary, not PEM"))?;
        let lines = String::from_iter(Zeroizing::new(text).lines().flat_map(|line| [line.trim(), "\n"]));
        Ok(Self { shown, text: lines.into() })
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        match CertificateDer::pem_slice_iter(self.text.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(chain) if chain.is_empty() => Err(format!("{} has no certificate in PEM format", self.shown)),
            Ok(chain) if chain.iter().all(|link| parse_x509_certificate(link).is_ok()) => Ok(chain),
            _ => Err(format!("a certificate in {} is damaged or cut off", self.shown)),
        }
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        if self.text.contains("BEGIN ENCRYPTED") || self.text.contains("4,ENCRYPTED") {
            return Err(format!("the key in {} is encrypted with a passphrase", self.shown));
        }
        let key = PrivateKeyDer::from_pem_slice(self.text.as_bytes());
        key.map_err(|_| format!("{} has no complete private key in PEM format", self.shown))
    }
}

impl CertificatePair {
    pub(super) fn parse(chain: &PemFile, key: &PemFile) -> Result<Self, String> {
        let key = match CertifiedKey::from_der(chain.certificates()?, key.private_key()?, &default_provider()) {
            Ok(pair) => Arc::new(pair),
            Err(rustls::Error::InconsistentKeys(_)) => {
                return Err(format!(
                    "the key in {} does not match the first certificate in {}",
                    key.shown, chain.shown
                ));
            }
            Err(rustls::Error::InvalidCertificate(why)) => {
                return Err(format!("the certificate in {} is not valid X.509 version 3: {why}", chain.shown));
            }
            Err(_) => {
                return Err(format!("the key in {} is not ECDSA, Ed25519, or RSA of 2048 bits or more", key.shown));
            }
        };
        let (_, certificate) = parse_x509_certificate(&key.cert[0]).map_err(|why| why.to_string())?;
        let mut hosts = Vec::new();
        let mut addresses = Vec::new();
        for name in
            certificate.subject_alternative_name().into_iter().flatten().flat_map(|all| &all.value.general_names)
        {
            match *name {
                GeneralName::DNSName(host) => hosts.push(host.to_ascii_lowercase()),
                GeneralName::IPAddress(&[a, b, c, d]) => addresses.push([a, b, c, d].into()),
                GeneralName::IPAddress(bytes) => addresses.extend(<[u8; 16]>::try_from(bytes).map(IpAddr::from)),
                _ => {}
            }
        }
        let validity = certificate.validity();
        let [start, end] =
            [validity.not_before, validity.not_after].map(|time| time.timestamp().try_into().unwrap_or(0));
        Ok(Self { key: key.clone(), authority: None, hosts, addresses, life: start..end })
    }

    pub(super) fn fingerprint(&self) -> String {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &self.key.cert[0]);
        Vec::from_iter(digest.as_ref().iter().map(|byte| format!("{byte:02X}"))).join(":")
    }

    /// Describes the problem if, at `now` (Unix seconds), the certificate has expired, is not valid yet or is about to
    /// expire.
    pub(super) fn date_fault(&self, now: u64) -> Option<String> {
        let std::ops::Range { start, end } = self.life;
        let day = |seconds: u64| format!("{:.10}", rfc3339(seconds.saturating_mul(1000)));
        let ending = (end.saturating_sub(start) / ENDING_DIVISOR).min(MAX_ENDING_SECONDS);
        if now >= end {
            Some(format!("expired on {}", day(end)))
        } else if now < start {
            Some(format!("is not valid before {}", day(start)))
        } else {
            (end - now <= ending).then(|| format!("expires on {}", day(end)))
        }
    }
}

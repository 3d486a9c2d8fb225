//! Generates and stores a machine's own HTTPS certificate.
//!
//! The certificate is signed by a single-use certificate authority (CA), whose key is never stored and so cannot sign
//! anything else. A device that installs the CA therefore trusts only this machine, and someone who steals the machine
//! cannot impersonate other sites.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use p2p_node_cluster::peers::clock_check::unix_seconds;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use zeroize::Zeroizing;

use super::pair::{CertificatePair, PemFile};
use crate::{
    calendar::DAY,
    identity::{read_secret, web::address_for_others, write_secret},
};

/// The key and the chain, in one file so that they are replaced together.
const PAIR_FILE: &str = "https.pem";
const AUTHORITY_FILE: &str = "https-authority.crt";
/// The certificate's validity in days. Apple's systems reject more than 825.
const LIFE_DAYS: u64 = 820;
const PEM_START: &str = "-----BEGIN CERTIFICATE-----";

#[derive(Debug)]
pub(super) struct OwnCertificate {
    pub(super) directory: PathBuf,
    /// The host names to include in a new certificate.
    pub(super) hosts: Vec<String>,
    /// The IP address on which the dashboard listens.
    pub(super) listen_ip: IpAddr,
}

/// Returns whether `ip` is a private address. This includes the RFC 6598 range, which VPNs use.
fn is_private(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

fn interface_addresses() -> Vec<IpAddr> {
    if_addrs::get_if_addrs().unwrap_or_default().iter().map(if_addrs::Interface::ip).collect()
}

impl OwnCertificate {
    pub(super) fn authority_path(&self) -> PathBuf {
        self.directory.join(AUTHORITY_FILE)
    }

    /// Loads the certificate. A new one is generated only if none has ever existed, because apps pin the certificate
    /// and stop working when it changes. Performs blocking I/O.
    pub(super) fn load(&self) -> Result<CertificatePair, String> {
        let path = self.directory.join(PAIR_FILE);
        if !path.exists() && !self.authority_path().exists() {
            self.replace()?;
        }
        read_secret(&path).map_err(|why| why.to_string())?;
        let file = PemFile::read(&path)?;
        let mut pair = CertificatePair::parse(&file, &file)?;
        // Do not send the CA certificate in the chain. A client that receives it shows the user the CA's fingerprint
        // instead of the server certificate's.
        pair.authority = Arc::make_mut(&mut pair.key).cert.split_off(1).pop();
        let authority = &file.text[file.text.rfind(PEM_START).unwrap_or(file.text.len())..];
        let authority = String::from_iter(authority.split_inclusive("-----END CERTIFICATE-----\n").take(1));
        if std::fs::read_to_string(self.authority_path()).ok().as_ref() != Some(&authority)
            && let Err(error) = std::fs::write(self.authority_path(), authority)
        {
            tracing::warn!(%error, "cannot write {AUTHORITY_FILE}");
        }
        Ok(pair)
    }

    /// Generates and stores a new certificate. Performs blocking I/O.
    pub(super) fn replace(&self) -> Result<(), String> {
        let text = self.make().map_err(|why| format!("cannot create a certificate: {why}"))?;
        write_secret(&self.directory, PAIR_FILE, text.as_bytes()).map_err(|why| why.to_string())
    }

    /// Returns the IP address that printed links use.
    fn main_address(&self) -> Option<IpAddr> {
        Some(address_for_others((self.listen_ip, 0).into())?.ip())
    }

    /// Describes the problem if the machine no longer has the address that devices were given. Only the certificate's
    /// first address is checked, because the addresses of bridges and tunnels come and go.
    pub(super) fn address_fault(&self, pair: &CertificatePair) -> Option<String> {
        let now = self.main_address().filter(|now| !pair.addresses.contains(now))?;
        match pair.addresses.first().filter(|first| !first.is_loopback()) {
            Some(first) if interface_addresses().contains(first) => None,
            Some(first) => Some(format!("is for {first}, but the machine's address is now {now}")),
            None => Some(format!("does not include the machine's address {now}")),
        }
    }

    fn make(&self) -> Result<Zeroizing<String>, rcgen::Error> {
        let mut addresses = Vec::from_iter(self.main_address());
        addresses.extend(interface_addresses().into_iter().filter(is_private));
        addresses.extend([self.listen_ip, Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
        let mut names = Vec::from_iter(addresses.iter().filter(|ip| !ip.is_unspecified()).map(IpAddr::to_string));
        names.extend(self.hosts.iter().cloned());
        let mut seen = std::collections::HashSet::new();
        names.retain(|name| seen.insert(name.clone()));

        let described = |names: Vec<String>, title: String| {
            let mut params = CertificateParams::new(names)?;
            params.distinguished_name.push(DnType::CommonName, title);
            // Backdate by a day, because a device's clock may be behind.
            params.not_before =
                rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_seconds().saturating_sub(DAY));
            params.not_after = params.not_before + Duration::from_secs(LIFE_DAYS * DAY);
            Ok::<_, rcgen::Error>(params)
        };
        // Give the CA a random name, because devices look CAs up by name and may have installed those of several
        // machines.
        let mut authority = described(Vec::new(), format!("p2p-node {:08x}", rand::random::<u32>()))?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;

        let mut own = described(names, self.hosts.first().cloned().unwrap_or_default())?;
        own.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        own.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let own = own.signed_by(&key, &authority)?;
        Ok([key.serialize_pem(), own.pem(), authority.pem()].concat().into())
    }
}

//! Builds the dashboard's origins (scheme, host and port) for use in links and login codes.

use std::{net::SocketAddr, sync::Arc};

use super::LocalNode;
use crate::{
    https::HttpsCertificate,
    identity::web::{DashboardAccess, address_for_others, local_address},
};

impl LocalNode {
    /// Returns the certificate, if HTTPS is on.
    pub fn https(&self) -> Option<&Arc<HttpsCertificate>> {
        self.inner.https.as_ref()
    }

    /// Returns the origin of the dashboard at one of its addresses.
    pub fn origin_at(&self, address: SocketAddr) -> String {
        self.https().map_or_else(|| format!("http://{address}"), |https| https.origin(address))
    }

    /// Returns the origin under which other devices reach the dashboard, if they can.
    pub fn origin_for_others(&self, web: &DashboardAccess) -> Option<String> {
        self.configured_origins(web).next().or_else(|| Some(self.origin_at(address_for_others(web.address?)?)))
    }

    /// Returns the dashboard's login links. The loopback link for this machine comes first, and uses HTTP because it
    /// needs no certificate.
    pub fn login_links(&self, address: SocketAddr, web: &DashboardAccess) -> Vec<String> {
        let local = local_address(address);
        let mut origins = Vec::from_iter(local.ip().is_loopback().then(|| format!("http://{local}")));
        origins.extend(address_for_others(address).map(|address| self.origin_at(address)));
        origins.extend(self.configured_origins(web));
        origins.iter().map(|origin| format!("{origin}/login?token={}", *web.token)).collect()
    }

    fn configured_origins(&self, web: &DashboardAccess) -> impl Iterator<Item = String> {
        self.inner.settings.outside_address.iter().map(ToString::to_string).chain(web.origins.iter().cloned())
    }
}

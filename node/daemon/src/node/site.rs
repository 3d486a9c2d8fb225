//! Works out where this machine is.

use p2p_node_cluster::copies::site_records::resolve_site;
use p2p_node_platform::machine;
use p2p_node_store::Store;
use p2p_protocol::{
    admission::Membership,
    site::{ComputerId, Location, Site},
};

use super::{NodeError, Result};
use crate::settings::Settings;

/// The site and the computer of this machine.
#[derive(Clone, Debug)]
pub(crate) struct OwnPlace {
    pub(crate) site: Site,
    pub(crate) location: Location,
    pub(crate) has_battery: bool,
}

impl OwnPlace {
    /// Determines the place, and saves a site that the settings name.
    pub(super) async fn resolve(
        settings: &Settings,
        store: &Store,
        membership: &Membership,
        has_battery: bool,
    ) -> Result<Self> {
        if settings.site.is_some() && !membership.is_private() {
            return Err(NodeError::SiteInOpenNetwork);
        }
        let labelled = resolve_site(store, settings.site.clone()).await?;
        let stays = labelled.is_some() || !has_battery;
        let site = labelled.unwrap_or_default();
        let location = match membership.is_private() {
            true => Location { site: stays.then(|| site.id()), computer: computer(membership.id()) },
            false => Location::UNKNOWN,
        };
        Ok(Self { site, location, has_battery })
    }
}

/// Returns an identifier for this computer within the network. It includes the host name, because computers cloned from
/// one image share a machine id.
fn computer(network: &str) -> Option<ComputerId> {
    Some(ComputerId::of(&[network.as_bytes(), &machine::id().ok()?, machine::host_name().as_bytes()]))
}

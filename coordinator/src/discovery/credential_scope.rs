//! The addresses at which credentials that were entered on site may be offered.
//!
//! Invariant: these are the addresses that the nodes would contact if the Web Admin had changed nothing: the
//! site's segments and the found segments that its own `hops`, `accept` and decisions select, without what it
//! excluded or refused, at the SNMP port that it chose. Elsewhere, only the Web Admin's own credentials are
//! offered.
//!
//! The limits apply even while the settings contain no change by the Web Admin. The plan follows the settings with a
//! delay, so a node may still own a unit of a network that a job has just removed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::SegmentRow;

use crate::discovery::routers::is_private;
use crate::discovery::segments::{self, ACCEPTED, SegmentSelection};
use crate::network::ip_set::IpSet;
use crate::network::topology::ReachMap;
use crate::settings::origins::{SiteChoices, subtract};
use crate::settings::{AcceptPolicy, DiscoverySettings, Segment, Settings, name_list};
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

/// Where the nodes of one zone may offer the site's credentials. `None` means that there are none to protect.
#[derive(Clone, Debug, Default)]
pub struct CredentialScope(Option<ScopeLimits>);

#[derive(Clone, Debug)]
struct ScopeLimits {
    allowed: IpSet,
    /// Excluded or refused by the site.
    denied: IpSet,
    /// Excluded by the site. Unlike refusals, exclusions also apply to routers.
    excluded: IpSet,
    port: u16,
    /// Whether exploration goes no further than the site chose.
    explores_as_chosen: bool,
    /// The segments in force. Naming a public network lets exploration query its routers.
    named: IpSet,
}

impl CredentialScope {
    /// The scope for the nodes of `zone`.
    pub fn read(tables: &impl TableRead, settings: &Settings, zone: &str) -> Result<Self, TableError> {
        if !settings.has_site_credentials() {
            return Ok(CredentialScope(None));
        }

        let provenance = settings.provenance();
        let site = &provenance.site;
        let mut found = rows::segments(tables)?;
        let configured = settings.discovery.segments.iter().map(|segment| segment.prefix);
        let accepted =
            found.iter().filter(|row| row.decision == ACCEPTED).filter_map(|row| row.prefix.parse().ok());
        let named: Vec<IpNet> = configured.chain(accepted).collect();

        // Select the found segments as if the Web Admin had changed no decision and no setting.
        for row in &mut found {
            if let Some(site_decision) = row.site_decision.take() {
                row.decision = site_decision;
            }
        }
        let chosen = site.discovery(&settings.discovery);
        let reach = if found.is_empty() {
            ReachMap::new()
        } else {
            crate::network::topology::with_found_distances(rows::reach_map(tables)?.0, &found)
        };
        let zones = segments::zones(&rows::members(tables)?);
        let selection = segments::select(&found, &chosen, &reach, &zones);

        let (allowed, denied) = chosen_addresses(&chosen, &selection, zone);
        Ok(CredentialScope(Some(ScopeLimits {
            allowed,
            denied,
            excluded: IpSet::of(&site.exclude),
            port: site.port,
            explores_as_chosen: explores_as_chosen(site, &settings.discovery),
            named: IpSet::of(&named),
        })))
    }

    /// Whether the site's SNMP credentials and logins may be offered to the device at `peer`.
    pub fn allows(&self, peer: SocketAddr) -> bool {
        self.allows_address(peer.ip()) && self.0.as_ref().is_none_or(|limits| peer.port() == limits.port)
    }

    /// Like [`Self::allows`], for a device's web pages, so the SNMP port does not matter.
    pub fn allows_address(&self, ip: IpAddr) -> bool {
        self.0.as_ref().is_none_or(|limits| limits.allowed.contains(ip) && !limits.denied.contains(ip))
    }

    /// Like [`Self::allows`], for a router, which need not be in any segment.
    pub fn allows_router(&self, peer: SocketAddr) -> bool {
        if self.allows(peer) {
            return true;
        }

        let ip = peer.ip();
        self.0.as_ref().is_some_and(|limits| {
            let site_would_query =
                limits.explores_as_chosen && (is_private(ip) || !limits.named.contains(ip));
            site_would_query && peer.port() == limits.port && !limits.excluded.contains(ip)
        })
    }

    /// Whether the site chose all of a network, apart from what it excluded there.
    pub fn covers(&self, prefix: IpNet) -> bool {
        self.0.as_ref().is_none_or(|limits| limits.allowed.covers(prefix))
    }
}

/// The addresses that the site chose for a zone, and those among them that it ruled out.
fn chosen_addresses(chosen: &DiscoverySettings, found: &SegmentSelection, zone: &str) -> (IpSet, IpSet) {
    let prefixes = |segments: &[Segment], fits: &dyn Fn(&str) -> bool| -> Vec<IpNet> {
        segments.iter().filter(|segment| fits(&segment.zone)).map(|segment| segment.prefix).collect()
    };
    let is_here = |other: &str| other == zone;
    let is_any = |other: &str| other == ANY_ZONE;

    // A segment without a zone does not include the segments that have one.
    let without_zone = prefixes(&chosen.segments, &is_any);
    let with_zone = prefixes(&chosen.segments, &|other| !is_any(other));
    let anywhere = subtract(&without_zone, &with_zone);

    let allowed =
        [anywhere, prefixes(&chosen.segments, &is_here), prefixes(&found.search, &is_here)].concat();
    let denied = [chosen.exclude.clone(), prefixes(&found.refused, &is_here)].concat();
    (IpSet::of(&allowed), IpSet::of(&denied))
}

/// Whether the settings in force explore no further, and accept no more, than the site chose.
fn explores_as_chosen(site: &SiteChoices, in_force: &DiscoverySettings) -> bool {
    let rank = |accept| {
        [AcceptPolicy::Ask, AcceptPolicy::Private, AcceptPolicy::All]
            .iter()
            .position(|policy| *policy == accept)
    };
    in_force.hops.is_none() || (in_force.hops <= site.hops && rank(in_force.accept) <= rank(site.accept))
}

/// Says where the site's credentials are withheld under these settings, and how the site can change that.
pub fn credential_warnings(tables: &impl TableRead, settings: &Settings) -> Result<Vec<String>, TableError> {
    let fix = "To offer them there, the site runs `quire settings adopt`, or the Web Admin sends credentials of its own";
    Ok(withheld_credentials(tables, settings)?.iter().map(|what| format!("{what}. {fix}")).collect())
}

/// Says where the site's credentials are withheld under these settings.
pub fn withheld_credentials(
    tables: &impl TableRead,
    settings: &Settings,
) -> Result<Vec<SiteMessage>, TableError> {
    if !settings.has_site_credentials() {
        return Ok(Vec::new());
    }

    let provenance = settings.provenance();
    let site = &provenance.site;
    let discovery = &settings.discovery;
    let mut places = Vec::new();

    let networks = unchosen_networks(tables, settings)?;
    if !networks.is_empty() {
        places.push(format!("in {}, which the Web Admin added", name_list(networks)));
    }

    let lifted = subtract(&site.exclude, &discovery.exclude);
    if !lifted.is_empty() {
        let lifted = lifted.iter().map(ToString::to_string).collect();
        places.push(format!("at {}, which the site had excluded", name_list(lifted)));
    }

    if !explores_as_chosen(site, discovery) {
        places.push("in networks that are found only by the Web Admin's `hops` or `accept`".to_owned());
    }
    if discovery.port != site.port {
        places.push(format!("at SNMP port {}, which the Web Admin chose", discovery.port));
    }

    let ports: Vec<String> = settings
        .http
        .ports
        .iter()
        .filter(|port| !site.http_ports.contains(port))
        .map(u16::to_string)
        .collect();
    if !ports.is_empty() && settings.site_logins().next().is_some() {
        places.push(format!("at web port {}, which the Web Admin chose", name_list(ports)));
    }

    Ok(places.iter().map(message::credentials_withheld).collect())
}

/// The warning for a found network that the Web Admin accepts, if the site's credentials are withheld there.
pub fn found_network_warning(
    tables: &impl TableRead,
    settings: &Settings,
    prefix: IpNet,
) -> Result<Option<String>, TableError> {
    let is_overridden = |row: &SegmentRow| row.site_decision.is_some() && row.prefix == prefix.to_string();
    for row in rows::segments(tables)?.into_iter().filter(is_overridden) {
        if !CredentialScope::read(tables, settings, &row.zone)?.covers(prefix) {
            return Ok(Some(format!(
                "credentials that were entered on site are not offered in {prefix}, which the Web Admin accepted. \
                 To offer them there, the site runs `quire segments accept {prefix}`"
            )));
        }
    }

    Ok(None)
}

/// The names of the segments in force that the site did not choose, in at least one zone whose nodes may search them.
fn unchosen_networks(tables: &impl TableRead, settings: &Settings) -> Result<Vec<String>, TableError> {
    let chosen = &settings.provenance().site.segments;
    let is_chosen = |segment: &&Segment| chosen.contains(&(segment.prefix, segment.zone.clone()));
    let unchosen: Vec<&Segment> =
        settings.discovery.segments.iter().filter(|segment| !is_chosen(segment)).collect();

    let mut zones: BTreeSet<String> = unchosen.iter().map(|segment| segment.zone.clone()).collect();
    if zones.remove(ANY_ZONE) {
        zones.extend(rows::members(tables)?.into_iter().map(|member| member.zone));
    }

    let mut names = BTreeSet::new();
    for zone in zones {
        let scope = CredentialScope::read(tables, settings, &zone)?;
        let here = unchosen.iter().filter(|segment| segment.zone == ANY_ZONE || segment.zone == zone);
        names.extend(here.filter(|segment| !scope.covers(segment.prefix)).map(|segment| segment.name()));
    }

    Ok(names.into_iter().collect())
}

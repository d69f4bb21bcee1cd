//! The networks that a site reports, for finding the one that an address is in.

use std::net::IpAddr;

use ipnet::IpNet;
use quire_admin::model::DeviceLine;
use quire_admin::store::device_query::AddressSpan;
use quire_coordinator::settings::{NetworkLabel, written_labels};
use quire_proto::id::ANY_ZONE;
use quire_proto::upstream::SiteReport;
use quire_web::JsonRow;

/// The addresses of a prefix, a range or a single address. `None` for a masked one.
pub(super) fn span(text: &str) -> Option<AddressSpan> {
    if let Ok(prefix) = text.parse::<IpNet>() {
        return Some(prefix.network()..=prefix.broadcast());
    }

    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: IpAddr = first.parse().ok()?;
    match (first, last.parse::<u8>()) {
        (IpAddr::V4(ip), Ok(host)) => {
            let [one, two, three, _] = ip.octets();
            Some(first..=IpAddr::from([one, two, three, host]))
        }
        _ => Some(first..=last.parse().ok()?),
    }
}

/// A sort key that puts a span before any span that contains it.
pub(super) fn inner_first(span: &AddressSpan) -> impl Ord + use<> {
    (std::cmp::Reverse(*span.start()), *span.end())
}

/// The networks of a site's settings.
#[derive(Default)]
pub(crate) struct SiteNetworks(Vec<(AddressSpan, NetworkLabel)>);

impl SiteNetworks {
    pub(crate) fn of(report: Option<&SiteReport>) -> Self {
        let settings = report.and_then(|report| report.settings.as_ref());
        let labels = settings.map(|settings| written_labels(&settings.toml)).unwrap_or_default();

        let mut networks =
            Vec::from_iter(labels.into_iter().filter_map(|label| Some((span(&label.network)?, label))));
        networks.sort_by_key(|(span, _)| inner_first(span));
        SiteNetworks(networks)
    }

    pub(crate) fn labels(&self) -> impl Iterator<Item = &NetworkLabel> {
        self.0.iter().map(|(_, label)| label)
    }

    /// The smallest network that contains an address. [`ANY_ZONE`] looks in all zones.
    pub(super) fn at(&self, zone: &str, ip: IpAddr) -> Option<&NetworkLabel> {
        let is_in_zone =
            |label: &NetworkLabel| zone == ANY_ZONE || label.zone == ANY_ZONE || label.zone == zone;
        self.0.iter().find(|(span, label)| span.contains(&ip) && is_in_zone(label)).map(|(_, label)| label)
    }

    /// The addresses of the networks with this name and this location; an empty text matches all. `None` if both are
    /// empty.
    pub(crate) fn chosen(&self, name: &str, location: &str) -> Option<Vec<AddressSpan>> {
        if name.is_empty() && location.is_empty() {
            return None;
        }

        let matches = |label: &NetworkLabel| {
            let has_name = name.is_empty() || label.title() == name || label.network == name;
            has_name && (location.is_empty() || label.location == location)
        };
        Some(self.0.iter().filter(|(_, label)| matches(label)).map(|(span, _)| span.clone()).collect())
    }

    /// A device as the API shows it, with its network.
    pub(crate) fn labelled(&self, line: &DeviceLine) -> JsonRow {
        let mut row = JsonRow::of(line);

        if let Some(label) = line.address.parse().ok().and_then(|ip| self.at(&line.zone, ip)) {
            row.0["network"] = label.network.as_str().into();
            row.0["network_name"] = label.name.as_str().into();
            row.0["network_location"] = label.location.as_str().into();
        }
        row
    }
}

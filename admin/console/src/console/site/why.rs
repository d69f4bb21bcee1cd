//! The answer to "why is this printer not listed?", from a site's report.
//!
//! Invariant: the answer uses only what the site has sent, so a hidden address looks like one without a printer.

use std::net::IpAddr;

use quire_admin::clock;
use quire_admin::jobs::site_status;
use quire_admin::model::href::site_href;
use quire_admin::model::{DeviceLine, SiteLine, SiteState};
use quire_admin::privacy::site_privacy_by_name;
use quire_admin::store::device_query::DeviceQuery;
use quire_admin::store::{AdminStore, ListScope};
use quire_proto::id::{ANY_ZONE, Millis};
use quire_proto::store::AddressOutcome;
use quire_proto::upstream::{ReportedNetwork, ReportedOutcome, SiteReport};
use quire_web::api::{ApiTime, non_empty};
use quire_web::sweep::why::{AddressAnswer, WhyOutcome, searched_address};

use super::networks::{SiteNetworks, inner_first, span};
use crate::console::{AdminCaller, PageError};

/// The most sites whose reports one search reads.
const MAX_SITES_READ: usize = 100;
/// The most answers that one search shows.
const MAX_ANSWERS: usize = 5;

/// One site's answer. `templates/site/answers.html` shows it.
pub(crate) struct SiteAnswer {
    pub(crate) site: String,
    /// The URL of the site's own page.
    pub(crate) href: String,
    pub(crate) answer: AddressAnswer,
    pub(crate) now: Millis,
    pub(crate) can_operate: bool,
    /// Whether the site accepts a sweep job.
    pub(crate) can_sweep: bool,
    /// Whether it accepts a `diagnose` job.
    pub(crate) can_diagnose: bool,
}

/// The answers for a search.
#[derive(Default)]
pub(crate) struct SiteAnswers {
    pub(crate) shown: Vec<SiteAnswer>,
    /// Whether some sites were not searched, or their answers are left out.
    pub(crate) is_partial: bool,
}

impl SiteAnswers {
    /// The answers of the sites in scope, if the search is for an address. A customer's viewer gets none.
    pub(crate) async fn load(
        caller: &AdminCaller,
        scope: &ListScope,
        query: &str,
    ) -> Result<Self, PageError> {
        let store = &scope.store;
        let Some(ip) = searched_address(query) else { return Ok(SiteAnswers::default()) };
        if store.customer_view.is_some() {
            return Ok(SiteAnswers::default());
        }

        let mut sites = store.current_sites(clock::now()).await?;
        sites.retain(|site| {
            site.state == SiteState::Enrolled && scope.site.as_ref().is_none_or(|name| *name == site.name)
        });

        let mut shown = Vec::new();
        for site in sites.iter().take(MAX_SITES_READ) {
            shown.extend(site_answer(store, site, ip, caller.can_operate()).await?);
        }

        // If some sites have a network that contains the address, show only their answers.
        let count = shown.len();
        if shown.iter().any(|site| site.answer.network.is_some()) {
            shown.retain(|site| site.answer.network.is_some());
        }
        shown.truncate(MAX_ANSWERS);

        Ok(SiteAnswers { is_partial: shown.len() < count || sites.len() > MAX_SITES_READ, shown })
    }
}

async fn site_answer(
    store: &AdminStore,
    site: &SiteLine,
    ip: IpAddr,
    can_operate: bool,
) -> Result<Option<SiteAnswer>, PageError> {
    let Some(status) = site_status(store, site.key).await? else { return Ok(None) };
    let Some(report) = &status.report else { return Ok(None) };

    let answer = if site_privacy_by_name(store, &site.name).await?.mask.address {
        AddressAnswer::new(ip, WhyOutcome::Masked)
    } else {
        let query = DeviceQuery {
            site: Some(site.name.clone()),
            addresses: Some(vec![ip..=ip]),
            all: true,
            limit: 10,
            ..DeviceQuery::default()
        };
        let devices = store.devices(&query).await?;

        // Prefer a device that has not expired.
        let device = devices.iter().min_by_key(|device| device.expired_at.is_some());
        answer_from_report(report, device.map(DeviceAtAddress::of), ip)
    };

    Ok(Some(SiteAnswer {
        site: site.name.clone(),
        href: site_href(&site.name),
        answer,
        now: clock::now(),
        can_operate,
        can_diagnose: status.jobs.why_not("diagnose").is_none(),
        can_sweep: status.jobs.why_not("sweep").is_none(),
    }))
}

/// The device that the Web Admin knows at an address.
pub struct DeviceAtAddress {
    pub id: String,
    /// The outcome that the device's state suggests.
    pub outcome: WhyOutcome,
}

impl DeviceAtAddress {
    fn of(line: &DeviceLine) -> Self {
        let outcome = match line.expired_at {
            Some(_) => WhyOutcome::Expired,
            None if line.silent => WhyOutcome::Silent,
            None => WhyOutcome::Printer,
        };
        DeviceAtAddress { id: line.id.clone(), outcome }
    }
}

/// The smallest reported network that contains `ip`.
fn network_containing(report: &SiteReport, ip: IpAddr) -> Option<&ReportedNetwork> {
    report
        .networks
        .iter()
        .filter_map(|network| Some((span(&network.network)?, network)))
        .filter(|(span, _)| span.contains(&ip))
        // Proposals come last: one inside a network of the settings does not stop that network's sweep.
        .min_by_key(|(span, network)| (network.state == "proposed", inner_first(span)))
        .map(|(_, network)| network)
}

pub fn answer_from_report(report: &SiteReport, device: Option<DeviceAtAddress>, ip: IpAddr) -> AddressAnswer {
    let labels = SiteNetworks::of(Some(report));
    let label = labels.at(ANY_ZONE, ip);
    let network = network_containing(report, ip);
    let listed =
        network.and_then(|network| network.last_sweep.iter().find(|outcome| lists_address(outcome, ip)));
    let rejection = listed.filter(|listed| listed.is(AddressOutcome::Rejected));

    let outcome = match (network, &device) {
        _ if is_excluded(report, ip) => WhyOutcome::Excluded,
        (None, _) if label.is_some() || report.truncated.iter().any(|list| list == "networks") => {
            WhyOutcome::NotReported
        }
        (None, _) => WhyOutcome::NotSearched,
        (Some(network), _) if network.state == "proposed" => WhyOutcome::Proposed,
        (Some(network), _) if network.state == "refused" => WhyOutcome::Refused,
        _ if rejection.is_some() => WhyOutcome::Rejected,
        (_, Some(device)) => device.outcome,
        (Some(network), None) => swept_outcome(network, listed),
    };

    let mut answer = AddressAnswer {
        node: network.and_then(|network| non_empty(&network.nodes.join(" or "))),
        network: network.map(|network| &network.network).or(label.map(|label| &label.network)).cloned(),
        network_name: label.and_then(|label| non_empty(&label.description())),
        zone: network.map(|network| network.zone.clone()),
        swept_at: network.and_then(|network| network.swept_at.parse().ok()).map(|at: Millis| ApiTime(at.0)),
        sweeping: network.is_some_and(|network| network.sweeping),
        device: device.as_ref().map(|device| device.id.clone()),
        ..AddressAnswer::new(ip, outcome)
    }
    .with_pause(report.pause.is_some());
    if let Some(rejection) = rejection
        && outcome == WhyOutcome::Rejected
    {
        answer.reason = non_empty(&rejection.reason);
        answer.remedy.clone_from(&rejection.fix);
    }

    answer
}

fn lists_address(outcome: &ReportedOutcome, ip: IpAddr) -> bool {
    outcome.addresses.iter().filter_map(|text| span(text)).any(|span| span.contains(&ip))
}

fn is_excluded(report: &SiteReport, ip: IpAddr) -> bool {
    let settings = report.settings.as_ref().and_then(|settings| settings.toml.parse::<toml::Table>().ok());
    let exclusions =
        settings.as_ref().and_then(|settings| settings.get("discovery")?.get("exclude")?.as_array());

    exclusions.into_iter().flatten().filter_map(|item| span(item.as_str()?)).any(|span| span.contains(&ip))
}

/// The outcome at an address without a known device. A report lists only the first addresses of each outcome.
fn swept_outcome(network: &ReportedNetwork, listed: Option<&ReportedOutcome>) -> WhyOutcome {
    // A later release may report an outcome that this one does not know.
    let outcome_of = |entry: &ReportedOutcome| {
        AddressOutcome::parse(&entry.outcome).map_or(WhyOutcome::NotReported, WhyOutcome::from)
    };

    let partly_listed =
        network.last_sweep.iter().filter(|entry| entry.unlisted > 0 && !entry.is(AddressOutcome::Printer));
    let possible = Vec::from_iter(partly_listed.map(outcome_of));

    match (listed.map(outcome_of), &possible[..]) {
        // The printer's first reading has not arrived yet, or the printer is listed under another address.
        (Some(WhyOutcome::Printer), _) => WhyOutcome::NotReported,
        (Some(outcome), _) => outcome,
        _ if network.swept_at.is_empty() => WhyOutcome::NotSwept,
        _ if network.last_sweep.is_empty() => WhyOutcome::NotReported,
        (None, []) => WhyOutcome::NotAsked,
        (None, [WhyOutcome::Silent]) => WhyOutcome::Silent,
        (None, [WhyOutcome::OtherDevice] | [WhyOutcome::OtherDevice, WhyOutcome::Silent]) => {
            WhyOutcome::NoPrinter
        }
        _ => WhyOutcome::NotReported,
    }
}

//! The demo's two customers with their four sites. Every name says that it is simulated.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::checks::{CheckAcceptance, accept_check, billing_checks};
use quire_admin::sim::{self, EnrolledSite};
use quire_admin::store::AdminStore;
use quire_admin::supplies::refresh_supplies;
use quire_proto::id::Millis;

use super::{HistoryPrinter, HistorySite, days_before, import_contracts, now, past_printers};

/// The site of the demo's running cluster.
pub const DEMO_SITE: &str = "Head office (simulated)";
const CUSTOMERS: [&str; 2] = ["Alder Logistics (simulated)", "Birch Health (simulated)"];
/// Each customer's base fee, and its prices of a monochrome and of a colour page.
const PRICES: [[&str; 3]; 2] = [["12", "0.0085", "0.0650"], ["9", "0.0095", "0.0720"]];

/// A site without a cluster.
struct PastSite {
    customer: &'static str,
    name: &'static str,
    /// Days since it last checked in.
    absent_days: u32,
    /// One for each printer.
    locations: &'static [&'static str],
}

impl PastSite {
    /// Takes one of `available` for each location, and moves it to the network 10.20.`network`.0/24.
    fn with_printers(
        &self,
        available: impl Iterator<Item = HistoryPrinter>,
        network: u8,
        enrolled_at: Millis,
        now: Millis,
    ) -> HistorySite {
        let last_seen = days_before(now, self.absent_days);
        let mut printers = Vec::new();
        for ((host, location), mut printer) in (11..).zip(self.locations).zip(available) {
            printer.address = SocketAddr::from(([10, 20, network, host], 161));
            printer.latest.facts.location = Some((*location).to_owned());
            if *location == NEW_AT {
                printer.first_read_at = days_before(now, NEW_DAYS);
            }
            printer.last_read_at = match *location {
                SILENT_AT => days_before(now, SILENT_DAYS),
                NEW_AT => now,
                _ => last_seen,
            };
            printers.push(printer);
        }

        HistorySite {
            customer: self.customer.to_owned(),
            name: self.name.to_owned(),
            printers,
            enrolled_at,
            last_check_in_at: last_seen,
            is_continued: false,
        }
    }
}

const PAST_SITES: [PastSite; 3] = [
    PastSite {
        customer: CUSTOMERS[0],
        name: "Warehouse (simulated)",
        absent_days: 2,
        locations: &["Goods in", "Dispatch", "Customs desk", "Shift office"],
    },
    PastSite {
        customer: CUSTOMERS[1],
        name: "Clinic (simulated)",
        absent_days: 0,
        locations: &["Reception", "Ward 1", "Ward 2", "Radiology", "Pharmacy", "Accounts", SILENT_AT, NEW_AT],
    },
    PastSite {
        customer: CUSTOMERS[1],
        name: "Laboratory (simulated)",
        absent_days: 0,
        locations: &["Sample intake", "Reports", "Library", "Office 12"],
    },
];
/// The location of the printer that stopped answering [`SILENT_DAYS`] ago.
const SILENT_AT: &str = "Archive";
const SILENT_DAYS: u32 = 9;
/// The location of the printer that was first found [`NEW_DAYS`] ago.
const NEW_AT: &str = "Ward 3";
const NEW_DAYS: u32 = 3;

/// Fills an empty Web Admin with `days` of history, and finalizes the bills that are due. Returns [`DEMO_SITE`], whose
/// printers are `printers`. The other sites' printers run briefly at the addresses from `spare_base` on.
pub async fn load_demo(
    store: &AdminStore,
    printers: Vec<HistoryPrinter>,
    is_continued: bool,
    spare_base: Ipv4Addr,
    days: u32,
) -> Result<EnrolledSite> {
    let count = PAST_SITES.iter().map(|site| site.locations.len()).sum();
    let mut others = past_printers(spare_base, count, days).await?.into_iter();
    let enrolled_at = days_before(now(), days + SILENT_DAYS);
    let now = now();

    sim::rename_default_customer(store, CUSTOMERS[0]).await?;
    store.add_customer(CUSTOMERS[1], enrolled_at).await?;
    for (customer, prices) in CUSTOMERS.into_iter().zip(PRICES) {
        sim::add_price_plan(store, customer, days_before(enrolled_at, 31), prices).await?;
    }

    let mut sites = vec![HistorySite {
        customer: CUSTOMERS[0].to_owned(),
        name: DEMO_SITE.to_owned(),
        printers,
        enrolled_at,
        last_check_in_at: now,
        is_continued,
    }];
    for (network, site) in (1..).zip(&PAST_SITES) {
        sites.push(site.with_printers(&mut others, network, enrolled_at, now));
    }

    let head_office = sites[0].load(store).await?;
    for site in &sites[1..] {
        site.load(store).await?;
    }

    let known = sites.iter().flat_map(|site| &site.printers);
    let known: Vec<_> =
        known.filter(|printer| printer.latest.facts.location.as_deref() != Some(NEW_AT)).collect();
    import_contracts(store, &known).await?;

    close_past_months(store, now).await?;
    refresh_supplies(store, now).await?;
    Ok(head_office)
}

/// Finalises the months that are due, and accepts the findings that hold them, as a clerk would have done.
pub async fn close_past_months(store: &AdminStore, now: Millis) -> Result<()> {
    loop {
        for line in billing_checks(store, None, None, now).await?.into_iter().filter(|line| line.on_hold) {
            let acceptance = CheckAcceptance {
                site: line.site,
                device: line.device,
                kind: line.kind,
                undo: false,
                payer: None,
            };
            accept_check(store, &acceptance).await?;
        }

        if !finalize_month(store, now).await? {
            return Ok(());
        }
    }
}

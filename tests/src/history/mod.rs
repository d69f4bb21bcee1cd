//! Simulated months of a dealer's sites, for the demo and the dealer benchmark.
//!
//! The node's reader takes one real reading from each simulated printer. `printer` computes the days before it,
//! `site` stores them through the Web Admin's intake, and `demo` has the demo's customers.

pub mod demo;
mod printer;
mod site;

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use futures::{StreamExt as _, TryStreamExt as _};
use quire_admin::import::equipment::{import_equipment, read_equipment};
use quire_admin::store::AdminStore;
use quire_device::script::{ProfileRegistry, apply_profiles};
use quire_device::web::WebReadOptions;
use quire_proto::id::{ANY_ZONE, DeviceId, Millis};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpOptions};

use crate::fleet::{Fleet, FleetSpec};
use crate::process::free_udp_port;

pub use self::printer::HistoryPrinter;
pub use self::site::HistorySite;

/// The models of a dealer's fleet, as indices into [`crate::models::PRINTERS`]. One in ten is a colour device that
/// reports no colour counter, so its pages are unclassified.
pub const DEALER_MODELS: &[usize] = &[1, 0, 9, 6, 8, 10, 5, 11, 14, 1, 13, 9, 0, 8, 2, 6, 3, 1, 10, 9];
const CONCURRENT_READS: usize = 16;
const READ_ATTEMPTS: u32 = 20;
/// One printer in this many is not managed.
const UNMANAGED_EVERY: usize = 12;

/// The wall clock.
#[must_use]
pub fn now() -> Millis {
    Millis(u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0))
}

/// The time `days` before `time`.
#[must_use]
pub fn days_before(time: Millis, days: u32) -> Millis {
    Millis(time.0.saturating_sub(u64::from(days) * printer::DAY_MS))
}

/// Reads every printer of a fleet as a node does, and gives each a history of `days`.
pub async fn read_fleet(fleet: &Fleet, spec: &FleetSpec, days: u32) -> Result<Vec<HistoryPrinter>> {
    let options = SnmpOptions { rate: 0, find_engines: false, ..SnmpOptions::default() };
    let snmp = Snmp::bind(options).await.context("open the SNMP sockets")?;
    let community = Arc::new(Credential::v2c(&spec.community).context("make a credential")?);
    let profiles = ProfileRegistry::built_in();
    let no_pages = WebReadOptions::default();

    let read = async |address: SocketAddr| {
        let mut outcome =
            quire_device::read(&snmp, address, &community, None, RetryPolicy::Normal, profiles.profiles())
                .await;
        apply_profiles(&profiles, &snmp, address, &community, &no_pages, &mut outcome).await;
        let latest = *outcome.reading.with_context(|| format!("the printer at {address} does not answer"))?;

        let id = DeviceId::from_evidence(&address.ip().to_string()).to_string();
        let read_at = now();
        anyhow::Ok(HistoryPrinter {
            id,
            zone: ANY_ZONE.to_owned(),
            address,
            latest,
            first_read_at: days_before(read_at, days),
            last_read_at: read_at,
            level_step: 1,
        })
    };

    // On a busy machine, a simulated printer can miss the timeouts of a read.
    let read_with_retries = async |address: SocketAddr| {
        for _ in 1..READ_ATTEMPTS {
            if let Ok(printer) = read(address).await {
                return Ok(printer);
            }
        }
        read(address).await
    };

    let addresses = fleet.printers().map(|printer| SocketAddr::from((printer.address, spec.port)));
    futures::stream::iter(addresses).map(read_with_retries).buffered(CONCURRENT_READS).try_collect().await
}

/// Creates printers that exist only as a history. They are started at the addresses from `base` on, just long enough
/// for one reading each. Some report their levels in steps.
pub async fn past_printers(base: Ipv4Addr, printers: usize, days: u32) -> Result<Vec<HistoryPrinter>> {
    let port = free_udp_port(base.into())?;
    let spec = FleetSpec { base, port, printers, others: 0, models: DEALER_MODELS, ..FleetSpec::default() };
    let mut printers = read_fleet(&Fleet::start(&spec)?, &spec, days).await?;

    for (printer, step) in printers.iter_mut().zip([1, 10, 1, 1, 25].into_iter().cycle()) {
        printer.level_step = step;
    }
    Ok(printers)
}

/// Imports a spreadsheet that gives these printers equipment IDs, except for a few that are not managed.
pub async fn import_contracts(store: &AdminStore, printers: &[&HistoryPrinter]) -> Result<()> {
    let mut sheet = "Serial number,Managed,Equipment ID\n".to_owned();
    for (n, serial) in (1..).zip(printers.iter().filter_map(|printer| printer.latest.facts.serial.as_ref())) {
        match n % UNMANAGED_EVERY {
            0 => writeln!(sheet, "{serial},no,")?,
            _ => writeln!(sheet, "{serial},yes,EQ-{}", 1_000 + n)?,
        }
    }

    let equipment = read_equipment(sheet.as_bytes()).map_err(|why| anyhow!(why))?;
    let result = import_equipment(store, equipment, true).await?;
    anyhow::ensure!(result.not_used == 0, "the import left rows out: {:?}", result.rows);
    Ok(())
}

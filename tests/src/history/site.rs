//! A site's past as outbox entries, stored through the Web Admin's own intake.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use prost::Message as _;
use quire_admin::sim::EnrolledSite;
use quire_admin::store::AdminStore;
use quire_coordinator::settings::JOB_KINDS;
use quire_proto::convert;
use quire_proto::id::{Millis, NodeId, reading_id};
use quire_proto::reading::{Reading, SupplyState};
use quire_proto::store::{AlertNews, DeviceNews, OutboxEntry, ReadingRow};
use quire_proto::upstream::{CheckIn, Hello, JobSupport};

use super::printer::{DAY_MS, HOUR_MS, HistoryPrinter, is_toner};

const NODE: u64 = 1;
const EPOCH: u64 = 1;
/// A batch is stored at the time of its last entry, and spans at most this long.
const BATCH_SPAN_MS: u64 = 10 * DAY_MS;
const MAX_BATCH_ENTRIES: usize = 2_000;
/// When the built-in rule calls a printer silent.
const SILENT_AFTER_MS: u64 = 3 * DAY_MS;

/// A site whose history is simulated.
#[derive(Clone, Debug)]
pub struct HistorySite {
    /// A customer that exists.
    pub customer: String,
    /// The site's name.
    pub name: String,
    /// Its printers.
    pub printers: Vec<HistoryPrinter>,
    /// When it was enrolled, and when it last checked in. It is overdue a day later.
    pub connected: (Millis, Millis),
    /// True if a real cluster takes over, which raises the alerts that are still open.
    pub is_continued: bool,
}

impl HistorySite {
    /// Enrols the site, and stores its readings and alerts in the order of their times.
    ///
    /// # Errors
    /// When the name is in use, or the store refuses an entry.
    pub async fn load(&self, store: &AdminStore) -> Result<EnrolledSite> {
        let (enrolled_at, last_seen) = self.connected;
        let cluster_id: [u8; 16] = rand::random();
        let site =
            EnrolledSite::of_customer(store, Some(&self.customer), &self.name, &cluster_id, enrolled_at)
                .await?;
        let hello = Hello {
            node: NODE,
            node_name: "n1".to_owned(),
            mode: "normal".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            check_in_ms: DAY_MS,
            jobs: Some(JobSupport {
                kinds: JOB_KINDS.map(str::to_owned).to_vec(),
                settings_options: true,
                ..JobSupport::default()
            }),
            ..Hello::default()
        };
        let (stream, _) = site.open_with(&hello, EPOCH, enrolled_at).await?;

        let mut entries: Vec<_> = self.printers.iter().flat_map(|printer| self.entries_of(printer)).collect();
        entries.sort_by_key(|(at_ms, _)| *at_ms);
        for (seq, (at_ms, entry)) in (1..).zip(&mut entries) {
            entry.seq = seq;
            if let Some(row) = &mut entry.row {
                row.id = reading_id(&cluster_id, NodeId(NODE), seq, *at_ms);
            }
        }
        let spans = entries.chunk_by(|one, next| one.0 / BATCH_SPAN_MS == next.0 / BATCH_SPAN_MS);
        for batch in spans.flat_map(|span| span.chunks(MAX_BATCH_ENTRIES)) {
            let encoded: Vec<Bytes> = batch.iter().map(|(_, entry)| entry.encode_to_vec().into()).collect();
            stream.store_batch(batch[0].1.seq, &encoded, Millis(batch[batch.len() - 1].0)).await?;
        }
        let devices = self.printers.len() as u64;
        let last =
            CheckIn { at_ms: last_seen.0, members: 1, alive: 1, devices, units: 1, ..CheckIn::default() };
        stream.close(&last).await?;
        Ok(site)
    }

    /// A printer's readings, its alerts for low toner, and what the site reports when it falls silent.
    fn entries_of(&self, printer: &HistoryPrinter) -> Vec<(u64, OutboxEntry)> {
        let readings = printer.readings();
        let shared = ReadingRow { node: NODE, epoch: EPOCH, ..printer.row() };
        let mut entries = Vec::new();
        for (at_ms, reading) in &readings {
            let row = ReadingRow { at_ms: *at_ms, reading: convert::encode(reading), ..shared.clone() };
            let (zone, first_seen_ms) = (printer.zone.clone(), readings[0].0);
            entries.push((
                *at_ms,
                OutboxEntry { row: Some(row), zone, first_seen_ms, ..OutboxEntry::default() },
            ));
        }
        let mut alerts = toner_alerts(printer, &readings);
        let last_read_ms = printer.seen.1.0;
        if last_read_ms + SILENT_AFTER_MS < self.connected.1.0 {
            let (device, status) = (printer.id.clone(), "offline".to_owned());
            let news = DeviceNews {
                device,
                faces: vec![shared.face],
                status,
                address: shared.address,
                ..DeviceNews::default()
            };
            entries
                .push((last_read_ms + HOUR_MS, OutboxEntry { news: Some(news), ..OutboxEntry::default() }));
            let what = format!("{}: silent for 3d", label(printer));
            alerts.push(raised(printer, "printer silent", "", what, last_read_ms + SILENT_AFTER_MS));
        }
        for alert in alerts.into_iter().filter(|alert| !(alert.open && self.is_continued)) {
            let at_ms = alert.raised_at_ms.max(alert.cleared_at_ms);
            entries.push((at_ms, OutboxEntry { alert: Some(alert), ..OutboxEntry::default() }));
        }
        entries
    }
}

/// How a site names a device in an alert.
fn label(printer: &HistoryPrinter) -> String {
    format!("{} at {}", printer.latest.facts.model.as_deref().unwrap_or_default(), printer.address.ip())
}

fn raised(printer: &HistoryPrinter, rule: &str, part: &str, what: String, at_ms: u64) -> AlertNews {
    let subject = format!("device/{}{part}", printer.id);
    AlertNews {
        id: format!("{}-{at_ms:x}{}", printer.id, part.replace('/', "-")),
        rule: rule.to_owned(),
        subject,
        device: printer.id.clone(),
        open: true,
        raised_at_ms: at_ms,
        what,
        raises: 1,
        ..AlertNews::default()
    }
}

/// One alert for each time that a toner was low, cleared by its replacement.
fn toner_alerts(printer: &HistoryPrinter, readings: &[(u64, Reading)]) -> Vec<AlertNews> {
    let (mut open, mut cleared) = (BTreeMap::new(), Vec::new());
    for (at_ms, reading) in readings {
        for toner in reading.supplies.iter().filter(|supply| is_toner(supply)) {
            let what = || {
                let (kind, state) = (toner.kind.word(), toner.state.word());
                let left = toner.percent.map(|percent| format!(", {percent} % left")).unwrap_or_default();
                format!("{} of {}: {kind}, {state}{left}", toner.name, label(printer))
            };
            if toner.state == SupplyState::Low {
                let alert =
                    || raised(printer, "low toner", &format!("/supply/{}", toner.index), what(), *at_ms);
                open.entry(toner.index).or_insert_with(alert);
            } else if let Some(alert) = open.remove(&toner.index) {
                cleared.push(AlertNews { open: false, cleared_at_ms: *at_ms, why: what(), ..alert });
            }
        }
    }
    cleared.into_iter().chain(open.into_values()).collect()
}

//! A site's past as outbox entries, stored through the Web Admin's own intake.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use prost::Message as _;
use quire_admin::sim::EnrolledSite;
use quire_admin::store::AdminStore;
use quire_proto::convert;
use quire_proto::id::{Millis, NodeId, reading_id};
use quire_proto::job_type::JobType;
use quire_proto::reading::{Reading, SupplyState};
use quire_proto::store::{AlertNews, DeviceNews, OutboxEntry, ReadingRow};
use quire_proto::upstream::{CheckIn, Hello, JobSupport};

use super::printer::{DAY_MS, HOUR_MS, HistoryPrinter, is_toner};

const NODE: u64 = 1;
const EPOCH: u64 = 1;
/// A batch is stored at the time of its last entry, and spans at most this long.
const BATCH_SPAN_MS: u64 = 10 * DAY_MS;
const MAX_BATCH_ENTRIES: usize = 2_000;
/// The time after which the built-in alert rule calls a printer silent.
const SILENT_AFTER_MS: u64 = 3 * DAY_MS;

/// A site whose history is simulated.
#[derive(Clone, Debug)]
pub struct HistorySite {
    /// The name of an existing customer.
    pub customer: String,
    pub name: String,
    pub printers: Vec<HistoryPrinter>,
    pub enrolled_at: Millis,
    /// The site is overdue a day later.
    pub last_check_in_at: Millis,
    /// True if a real cluster takes over, which raises the alerts that are still open.
    pub is_continued: bool,
}

impl HistorySite {
    /// Enrols the site, and stores its readings and alerts in the order of their times.
    pub async fn load(&self, store: &AdminStore) -> Result<EnrolledSite> {
        let cluster_id: [u8; 16] = rand::random();
        let site =
            EnrolledSite::of_customer(store, Some(&self.customer), &self.name, &cluster_id, self.enrolled_at)
                .await?;
        let (stream, _) = site.open_with(&hello(), EPOCH, self.enrolled_at).await?;

        let entries = self.outbox(&cluster_id);
        let spans = entries.chunk_by(|one, next| one.0 / BATCH_SPAN_MS == next.0 / BATCH_SPAN_MS);
        for batch in spans.flat_map(|span| span.chunks(MAX_BATCH_ENTRIES)) {
            let encoded: Vec<Bytes> = batch.iter().map(|(_, entry)| entry.encode_to_vec().into()).collect();
            stream.store_batch(batch[0].1.seq, &encoded, Millis(batch[batch.len() - 1].0)).await?;
        }

        let devices = self.printers.len() as u64;
        let check_in = CheckIn {
            at_ms: self.last_check_in_at.0,
            members: 1,
            alive: 1,
            devices,
            units: 1,
            ..CheckIn::default()
        };
        stream.close(&check_in).await?;
        Ok(site)
    }

    /// The entries of all printers with their times, sorted by time and numbered.
    fn outbox(&self, cluster_id: &[u8; 16]) -> Vec<(u64, OutboxEntry)> {
        let mut entries: Vec<_> = self.printers.iter().flat_map(|printer| self.entries_of(printer)).collect();
        entries.sort_by_key(|(at_ms, _)| *at_ms);

        for (seq, (at_ms, entry)) in (1..).zip(&mut entries) {
            entry.seq = seq;
            if let Some(row) = &mut entry.row {
                row.id = reading_id(cluster_id, NodeId(NODE), seq, *at_ms);
            }
        }
        entries
    }

    /// A printer's readings, its alerts for low toner, and what the site reports when it falls silent.
    fn entries_of(&self, printer: &HistoryPrinter) -> Vec<(u64, OutboxEntry)> {
        let readings = printer.readings();
        let template = ReadingRow { node: NODE, epoch: EPOCH, ..printer.row() };
        let mut entries = Vec::new();
        for (at_ms, reading) in &readings {
            let row = ReadingRow { at_ms: *at_ms, reading: convert::encode(reading), ..template.clone() };
            let entry = OutboxEntry {
                row: Some(row),
                zone: printer.zone.clone(),
                first_seen_ms: readings[0].0,
                ..OutboxEntry::default()
            };
            entries.push((*at_ms, entry));
        }

        let mut alerts = toner_alerts(printer, &readings);
        let Millis(last_read_ms) = printer.last_read_at;
        let Millis(last_check_in_ms) = self.last_check_in_at;
        let silent_at_ms = last_read_ms + SILENT_AFTER_MS;
        if silent_at_ms < last_check_in_ms {
            let news = DeviceNews {
                device: printer.id.clone(),
                faces: vec![template.face],
                status: "offline".to_owned(),
                address: template.address,
                ..DeviceNews::default()
            };
            entries
                .push((last_read_ms + HOUR_MS, OutboxEntry { news: Some(news), ..OutboxEntry::default() }));
            let message = format!("{}: silent for 3d", label(printer));
            alerts.push(open_alert(printer, "printer silent", "", message, silent_at_ms));
        }

        for alert in alerts.into_iter().filter(|alert| !(alert.open && self.is_continued)) {
            let at_ms = alert.raised_at_ms.max(alert.cleared_at_ms);
            entries.push((at_ms, OutboxEntry { alert: Some(alert), ..OutboxEntry::default() }));
        }
        entries
    }
}

/// The greeting of a single-node site that checks in daily and supports every kind of job.
fn hello() -> Hello {
    Hello {
        node: NODE,
        node_name: "n1".to_owned(),
        mode: "normal".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        check_in_ms: DAY_MS,
        jobs: Some(JobSupport {
            kinds: JobType::ALL.map(|kind| kind.to_string()).to_vec(),
            settings_options: true,
            ..JobSupport::default()
        }),
        ..Hello::default()
    }
}

/// How a site names a device in an alert.
fn label(printer: &HistoryPrinter) -> String {
    format!("{} at {}", printer.latest.facts.model.as_deref().unwrap_or_default(), printer.address.ip())
}

/// A newly raised alert. `part` is empty for the device itself, or a path such as `/supply/1`.
fn open_alert(printer: &HistoryPrinter, rule: &str, part: &str, what: String, at_ms: u64) -> AlertNews {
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
    let mut open = BTreeMap::new();
    let mut cleared = Vec::new();
    for (at_ms, reading) in readings {
        for toner in reading.supplies.iter().filter(|supply| is_toner(supply)) {
            let message = || {
                let kind = toner.kind.word();
                let state = toner.state.word();
                let left = toner.percent.map(|percent| format!(", {percent} % left")).unwrap_or_default();
                format!("{} of {}: {kind}, {state}{left}", toner.name, label(printer))
            };

            if toner.state == SupplyState::Low {
                let alert = || {
                    open_alert(printer, "low toner", &format!("/supply/{}", toner.index), message(), *at_ms)
                };
                open.entry(toner.index).or_insert_with(alert);
            } else if let Some(alert) = open.remove(&toner.index) {
                cleared.push(AlertNews { open: false, cleared_at_ms: *at_ms, why: message(), ..alert });
            }
        }
    }
    cleared.into_iter().chain(open.into_values()).collect()
}

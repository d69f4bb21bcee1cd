//! The files of a support bundle, in order. This is the only place that defines a bundle's content.

use std::io::{self, Write};

use bytes::Bytes;
use quire_cluster::{DbView, clock};
use quire_coordinator::privacy::anonymous_actor;
use quire_coordinator::privacy::entry::without_host;
use quire_coordinator::profile;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead as _, TableReadExt as _, key_after};
use quire_proto::exposure::{EXPOSURE_CLOSED, EXPOSURE_OPENED};
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{DeviceRow, EventRow, Member, Meta, ReviewRow, UnitRow};
use serde::Serialize;
use serde_json::{Value, json};

use super::archive::BundleArchive;
use super::mask::{self, Scrubber};
use super::{BundleInput, BundleOptions};
use crate::console::objects::{
    self, AuditEntryObject, DeviceObject, EventObject, NodeNames, ReachabilityObject, ReviewCaseObject,
    UnitObject, decode,
};
use crate::console::segments;
use crate::doctor::DoctorFinding;

/// Row limit of one listing: at 1 KB each, 20 MB before compression. The manifest says how many were left out.
const MAX_ROWS: usize = 20_000;
/// Rows fetched at a time.
const FETCH_ROWS: usize = 256;

/// Writes every file of the bundle to `out`, and then the manifest.
pub(super) fn write<W: Write>(
    input: &BundleInput,
    meta: &Meta,
    scrubber: &Scrubber,
    out: W,
) -> io::Result<()> {
    let now = clock::now();
    let mut bundle =
        BundleWriter { input, scrubber, archive: BundleArchive::new(out, now.0)?, left_out: Vec::new() };

    bundle.add_json("version.json", "program, kernel and machine", describe_system())?;
    let findings = input.doctor.iter().cloned().map(|finding| match input.options.with_devices {
        true => finding,
        false => DoctorFinding { addresses: String::new(), ..finding },
    });
    bundle.add_jsonl("doctor.jsonl", "what `quire doctor` says", findings)?;
    if let Some(status) = &input.status {
        bundle.add_json("status.json", "`quire status` on this node", status)?;
    }
    if let Some(metrics) = &input.metrics {
        bundle.add_text("metrics.txt", "the counters of /metrics", metrics)?;
    }

    bundle.add_text("log.txt", "the last lines of this process' log", &scrubber.visible_log(&input.log))?;
    bundle.add_other_logs()?;

    let settings = scrubber.withhold_settings(mask::settings(&input.sealed_settings()?));
    bundle.add_text("settings.toml", "the settings, without comments and secrets", &settings)?;
    if let Some(view) = &input.view {
        bundle.add_tables(view, meta)?;
    }

    let manifest = json!({
        "bundle": 1, "made_at": now.rfc3339(), "node": input.node, "cluster": meta.cluster_name,
        "version": env!("CARGO_PKG_VERSION"), "with_devices": input.options.with_devices,
        "left_out": bundle.left_out,
    });
    bundle.archive.finish(manifest)
}

struct BundleWriter<'a, W: Write> {
    input: &'a BundleInput,
    scrubber: &'a Scrubber,
    archive: BundleArchive<W>,
    /// A note for the manifest about each listing that was cut off at [`MAX_ROWS`].
    left_out: Vec<String>,
}

/// The object of one row, or `None` to leave it out.
type RenderedRow<T = Value> = Result<Option<T>, TableError>;

/// The context for rendering table rows as JSON.
struct RowRenderer<'a> {
    view: &'a DbView,
    names: NodeNames,
    scrubber: &'a Scrubber,
    options: BundleOptions,
}

impl<W: Write> BundleWriter<'_, W> {
    fn add_text(&mut self, name: &str, description: &str, text: &str) -> io::Result<()> {
        self.archive.add(name, description, self.scrubber.scrub_text(text).as_bytes())
    }

    fn add_json(&mut self, name: &str, description: &str, object: impl Serialize) -> io::Result<()> {
        let mut value = serde_json::to_value(object)?;
        self.scrubber.scrub_json(&mut value);
        self.archive.add(name, description, &serde_json::to_vec_pretty(&value)?)
    }

    fn add_jsonl(
        &mut self,
        name: &str,
        description: &str,
        rows: impl IntoIterator<Item: Serialize>,
    ) -> io::Result<()> {
        let mut text = Vec::new();
        for row in rows {
            let mut row = serde_json::to_value(row)?;
            self.scrubber.scrub_json(&mut row);
            serde_json::to_writer(&mut text, &row)?;
            text.push(b'\n');
        }

        self.archive.add(name, description, &text)
    }

    /// Adds the logs of the other nodes, and a file that explains the missing ones.
    fn add_other_logs(&mut self) -> io::Result<()> {
        let mut missing = Vec::new();
        for (node, log) in &self.input.other_logs {
            match log {
                Ok(lines) => {
                    let description = format!("the last lines of node {node}'s log");
                    self.add_text(
                        &format!("logs/{node}.txt"),
                        &description,
                        &self.scrubber.visible_log(lines),
                    )?;
                }
                Err(why) => missing.push((node.as_str(), why)),
            }
        }
        if missing.is_empty() {
            return Ok(());
        }

        let names: Vec<&str> = missing.iter().map(|(node, _)| *node).collect();
        let text: String = missing.iter().map(|(node, why)| format!("{node}: {why}\n")).collect();
        self.add_text("missing-logs.txt", &format!("why there is no log of {}", names.join(", ")), &text)
    }

    /// Adds a listing of a table's last [`MAX_ROWS`] rows, in key order.
    fn add_table<'r, T: Serialize>(
        &mut self,
        renderer: &RowRenderer<'r>,
        name: &str,
        description: &str,
        table: Table,
        render: fn(&RowRenderer<'r>, &[u8], &Bytes) -> RenderedRow<T>,
    ) -> io::Result<()> {
        let count = count_rows(renderer.view, table).map_err(io::Error::other)?;
        let mut skip = count.saturating_sub(MAX_ROWS);
        if skip > 0 {
            self.left_out.push(format!("{name}: {skip} of {count} rows"));
        }

        let mut lines = Vec::new();
        let mut from = Vec::new();
        loop {
            let page = renderer.view.range(table, &from, FETCH_ROWS).map_err(io::Error::other)?;
            let is_last_page = page.len() < FETCH_ROWS;
            for (key, stored) in page {
                if skip > 0 {
                    skip -= 1;
                } else {
                    lines.extend(render(renderer, &key, &stored).map_err(io::Error::other)?);
                }
                from = key_after(&key);
            }
            if is_last_page {
                return self.add_jsonl(name, description, lines);
            }
        }
    }

    fn add_tables(&mut self, view: &DbView, meta: &Meta) -> io::Result<()> {
        let names = objects::node_names(view).map_err(io::Error::other)?;
        let renderer = RowRenderer { view, names, scrubber: self.scrubber, options: self.input.options };

        let members = rows::members(view).map_err(io::Error::other)?;
        self.add_jsonl("members.jsonl", "the nodes", members.iter().map(render_member))?;
        let description = "address ranges with their owners and sweep progress";
        self.add_table(&renderer, "units.jsonl", description, Table::Units, RowRenderer::unit)?;

        let is_alive = |node: NodeId| rows::node_liveness(meta, node.0).is_some();
        let reach = rows::reaches(view).map_err(io::Error::other)?;
        let reach =
            reach.into_iter().filter_map(|row| ReachabilityObject::new(row, &renderer.names, is_alive));
        self.add_jsonl("reachability.jsonl", "which node reaches which network", reach)?;

        let sealed = self.input.sealed_settings()?;
        let keys = self.input.keys.as_ref();
        let settings = keys.and_then(|keys| quire_cluster::open_settings(keys, &sealed));
        let mut found = segments::list(view, settings.as_ref()).map_err(io::Error::other)?;
        if renderer.options.upstream {
            found.iter_mut().for_each(segments::SegmentObject::remove_user_name);
        }
        self.add_jsonl("segments.jsonl", "networks found through interfaces and routers", found)?;

        let description = "what operators and the Web Admin did";
        self.add_table(&renderer, "audit.jsonl", description, Table::Audit, RowRenderer::audit)?;
        let description = "what happened to devices";
        self.add_table(&renderer, "events.jsonl", description, Table::Events, RowRenderer::event)?;
        self.add_table(&renderer, "review.jsonl", "possible duplicates", Table::Review, RowRenderer::review)?;
        self.add_scripts(view)?;

        let description =
            if renderer.options.with_devices { "devices" } else { "devices, without what identifies them" };
        self.add_table(&renderer, "devices.jsonl", description, Table::Devices, RowRenderer::device)?;
        self.add_json("counts.json", "row counts and sequence numbers", render_counts(view, meta)?)
    }

    fn add_scripts(&mut self, view: &DbView) -> io::Result<()> {
        let rows = rows::scripts(view).map_err(io::Error::other)?;
        let lines = rows.iter().flat_map(|row| {
            profile::list_versions(row).into_iter().map(|listed| {
                json!({ "name": row.name, "version": listed.version.version, "state": listed.state,
                    "runs": listed.counts.runs, "failures": listed.counts.failures, "why": listed.why,
                    "sha256": data_encoding::HEXLOWER.encode(&listed.version.sha256) })
            })
        });
        self.add_jsonl("scripts.jsonl", "added profiles: versions and hashes, no sources", lines)
    }
}

fn count_rows(view: &DbView, table: Table) -> Result<usize, TableError> {
    let mut count = 0;
    let mut from = Vec::new();
    loop {
        let page = view.range(table, &from, FETCH_ROWS)?;
        count += page.len();
        match page.last() {
            Some((key, _)) if page.len() == FETCH_ROWS => from = key_after(key),
            _ => return Ok(count),
        }
    }
}

fn render_member(member: &Member) -> Value {
    json!({ "id": member.id, "name": member.name, "zone": member.zone, "address": member.address,
        "version": member.version, "witness": member.witness, "draining": member.draining,
        "capabilities": member.capabilities, "enrolled": !member.upstream_certificate_der.is_empty() })
}

impl RowRenderer<'_> {
    /// A bundle for the Web Admin leaves out a unit whose whole range is hidden.
    fn unit(&self, _: &[u8], stored: &Bytes) -> RenderedRow<UnitObject> {
        let row: UnitRow = decode(Table::Units, stored)?;
        let hidden = self.options.upstream && self.scrubber.hidden.covers_network(&row.prefix);
        Ok((!hidden).then(|| UnitObject::new(row, &self.names)))
    }

    /// Whether the bundle goes to the Web Admin and the device is hidden, by its row or by the current settings.
    fn is_hidden(&self, device: &DeviceRow) -> bool {
        self.options.upstream && (device.hidden || self.scrubber.hides_device(device))
    }

    fn device(&self, _: &[u8], stored: &Bytes) -> RenderedRow {
        let row: DeviceRow = decode(Table::Devices, stored)?;
        if self.is_hidden(&row) {
            return Ok(None);
        }

        let object = json!(DeviceObject::new(&row, &self.names));
        Ok(Some(if self.options.with_devices { object } else { mask::anonymize_device(object) }))
    }

    fn event(&self, _: &[u8], stored: &Bytes) -> RenderedRow {
        let row: EventRow = decode(Table::Events, stored)?;
        if self.options.upstream {
            let device: Option<DeviceRow> = self.view.row(Table::Devices, row.device.as_bytes())?;
            // Exposure findings leave the site only in the exposure report, and only with consent.
            let is_finding = [EXPOSURE_OPENED, EXPOSURE_CLOSED].contains(&row.kind.as_str());
            if is_finding || device.is_none_or(|device| self.is_hidden(&device)) {
                return Ok(None);
            }
        }

        let object = json!(EventObject::new(row, &self.names));
        let anonymous_keys = ["at", "device", "kind", "field", "before", "after", "node"];
        Ok(Some(if self.options.with_devices { object } else { mask::keep_keys(object, &anonymous_keys) }))
    }

    /// A review case's key and text contain serial numbers and addresses, so they need `with_devices`.
    fn review(&self, _: &[u8], stored: &Bytes) -> RenderedRow {
        let row: ReviewRow = decode(Table::Review, stored)?;
        if self.options.upstream {
            return Ok(None);
        }
        if self.options.with_devices {
            return Ok(Some(json!(ReviewCaseObject::from(row))));
        }

        let kind = row.id.split(':').next().unwrap_or_default();
        Ok(Some(json!({ "kind": kind, "devices": row.devices, "since": Millis(row.since_ms).rfc3339() })))
    }

    fn audit(&self, key: &[u8], stored: &Bytes) -> RenderedRow<AuditEntryObject> {
        let mut entry = AuditEntryObject::new(key, decode(Table::Audit, stored)?);
        if !self.options.with_devices {
            entry.what = mask::redact_quoted(&entry.what);
        }
        if self.options.upstream {
            entry.by = anonymous_actor(&entry.by).to_owned();
        }
        // The log names earlier proxies, whose hosts the masker no longer knows.
        if self.scrubber.privacy.as_ref().is_some_and(|privacy| privacy.mask().address) {
            entry.what = without_host(&entry.what);
        }
        Ok(Some(entry))
    }
}

fn render_counts(view: &DbView, meta: &Meta) -> io::Result<Value> {
    let mut counts = serde_json::Map::new();
    for table in Table::ALL {
        let rows = count_rows(view, table).map_err(io::Error::other)?;
        counts.insert(format!("{table:?}"), json!(rows));
    }

    Ok(json!({
        "rows": counts, "devices": meta.devices, "expired": meta.expired, "plan_epoch": meta.plan_epoch,
        "claim_epoch": meta.claim_epoch, "claim_node": meta.claim_node, "outbox_next": meta.outbox_next,
        "outbox_acked": meta.outbox_acked, "outbox_base": meta.outbox_base, "settings_index": meta.settings_index,
        "detailed_readings": meta.detailed_readings, "daily_readings": meta.daily_readings,
        "served_ms": meta.served_ms,
    }))
}

/// Describes the program, the kernel and the machine.
fn describe_system() -> Value {
    let machine = quire_platform::system::describe();
    json!({
        "quire": env!("CARGO_PKG_VERSION"), "wire": quire_proto::WIRE_VERSION,
        "kernel": machine.kernel, "system": machine.system,
        "processors": std::thread::available_parallelism().map_or(0, usize::from),
        "memory": machine.memory, "memory_available": machine.memory_available, "load": machine.load,
        "process": { "memory": machine.process_memory, "threads": machine.threads, "seccomp": machine.seccomp,
            "files": machine.files },
    })
}

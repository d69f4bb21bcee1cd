//! `/metrics/devices`: the latest reading of every device in Prometheus's text format.
//!
//! Invariant: a scrape contacts no device. Every series has the device's id, and only `quire_device_info` has the values
//! that may change, so that a renamed or moved device keeps its series.

use std::convert::Infallible;
use std::fmt::Display;
use std::fmt::Write as _;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use quire_cluster::clock;
use quire_proto::id::Millis;
use quire_proto::reading::{CounterField, Status, Supply, SupplyState};

use super::ConsoleState;
use super::control::ApiError;
use super::device_index::DeviceSummary;

/// The number of devices whose samples go into one chunk of the response.
const CHUNK_DEVICES: usize = 512;

/// Writes the samples of one device.
type WriteSamples = fn(&mut Samples<'_>, &DeviceSummary);

/// The name, type, description and writer of each metric.
const FAMILIES: [(&str, &str, &str, WriteSamples); 8] = [
    ("quire_device_info", "gauge", "Always 1; the labels describe the device", write_info),
    ("quire_device_meter_total", "counter", "A meter as the device shows it", write_meters),
    (
        "quire_device_usage_total",
        "counter",
        "What a meter has counted since the device was first seen",
        write_usage,
    ),
    (
        "quire_device_supply_level_ratio",
        "gauge",
        "What is left of a supply, from 0 to 1",
        write_supply_levels,
    ),
    (
        "quire_device_supply_low",
        "gauge",
        "1 if the device reports a supply as low or empty, else 0",
        write_low_supplies,
    ),
    ("quire_device_status", "gauge", "1 for the device's current status", write_status),
    ("quire_device_condition", "gauge", "1 for each condition that the device reports", write_conditions),
    ("quire_device_reading_age_seconds", "gauge", "Time since the meters were last read", write_reading_age),
];

/// The samples of one metric.
struct Samples<'t> {
    text: &'t mut String,
    name: &'static str,
    now: Millis,
}

impl Samples<'_> {
    /// Writes one sample. Leaves out empty labels, which Prometheus treats as absent.
    fn add(&mut self, device: &DeviceSummary, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(self.name);

        let mut separator = '{';
        for (label, text) in
            [("device", device.id.as_str())].iter().chain(labels).filter(|label| !label.1.is_empty())
        {
            self.text.push(std::mem::replace(&mut separator, ','));
            self.text.push_str(label);
            self.text.push_str("=\"");
            push_escaped(self.text, text);
            self.text.push('"');
        }

        // Writing to a string does not fail.
        let _ = writeln!(self.text, "}} {value}");
    }

    fn add_supply(&mut self, device: &DeviceSummary, supply: &Supply, value: impl Display) {
        let index = supply.index.to_string();
        let color = supply.color.as_deref().unwrap_or_default();

        let labels =
            [("index", &*index), ("supply", &supply.name), ("kind", supply.kind.word()), ("color", color)];
        self.add(device, &labels, value);
    }
}

fn push_escaped(out: &mut String, text: &str) {
    if !text.bytes().any(|byte| matches!(byte, b'\\' | b'"' | ..b' ')) {
        return out.push_str(text);
    }

    for c in text.chars() {
        match c {
            '\\' | '"' => out.extend(['\\', c]),
            ..' ' => out.push(' '),
            _ => out.push(c),
        }
    }
}

fn write_info(samples: &mut Samples<'_>, device: &DeviceSummary) {
    let facts = &device.reading.facts;
    let address = device.ip.map(|ip| ip.to_string()).unwrap_or_default();

    let labels = [
        ("serial", facts.serial.as_deref().unwrap_or_default()),
        ("vendor", device.vendor()),
        ("model", facts.model.as_deref().unwrap_or_default()),
        ("name", facts.name.as_deref().unwrap_or_default()),
        ("location", device.location()),
        ("address", &address),
        ("zone", &device.zone),
        ("network", &device.network.network),
        ("network_name", &device.network.name),
        ("network_location", &device.network.location),
    ];
    samples.add(device, &labels, 1);
}

fn write_meters(samples: &mut Samples<'_>, device: &DeviceSummary) {
    let counters = &device.reading.counters;
    let unit = counters.unit.as_deref().unwrap_or_default();

    for field in CounterField::ALL {
        if let Some(value) = field.get(counters) {
            samples.add(device, &[("meter", field.name()), ("unit", unit)], value);
        }
    }
}

fn write_usage(samples: &mut Samples<'_>, device: &DeviceSummary) {
    for usage in &device.usage {
        samples.add(device, &[("meter", usage.meter), ("unit", &*usage.unit)], usage.used);
    }
}

/// Returns the first supply of each index. Prometheus would reject the second of two samples with the same labels.
fn distinct_supplies(device: &DeviceSummary) -> impl Iterator<Item = &Supply> {
    let supplies = &device.reading.supplies;
    let is_first =
        |(at, supply): &(usize, &Supply)| supplies[..*at].iter().all(|other| other.index != supply.index);

    supplies.iter().enumerate().filter(is_first).map(|(_, supply)| supply)
}

fn write_supply_levels(samples: &mut Samples<'_>, device: &DeviceSummary) {
    for supply in distinct_supplies(device) {
        if let Some(percent) = supply.percent {
            samples.add_supply(device, supply, f64::from(percent) / 100.0);
        }
    }
}

fn write_low_supplies(samples: &mut Samples<'_>, device: &DeviceSummary) {
    for supply in distinct_supplies(device).filter(|supply| supply.state != SupplyState::Unknown) {
        let is_low = matches!(supply.state, SupplyState::Low | SupplyState::Empty);
        samples.add_supply(device, supply, u8::from(is_low));
    }
}

fn write_status(samples: &mut Samples<'_>, device: &DeviceSummary) {
    samples.add(device, &[("status", device.status.unwrap_or(Status::Unknown).word())], 1);
}

fn write_conditions(samples: &mut Samples<'_>, device: &DeviceSummary) {
    for condition in std::collections::BTreeSet::from_iter(&device.reading.conditions) {
        samples.add(device, &[("condition", condition.word())], 1);
    }
}

fn write_reading_age(samples: &mut Samples<'_>, device: &DeviceSummary) {
    if device.metered_at_ms > 0 {
        samples.add(device, &[], samples.now.0.saturating_sub(device.metered_at_ms) / 1_000);
    }
}

/// Renders the response body in chunks, one metric after the other.
fn render_chunks(devices: Arc<[Arc<DeviceSummary>]>, now: Millis) -> impl Iterator<Item = String> {
    FAMILIES.into_iter().flat_map(move |(name, kind, help, write)| {
        let devices = Arc::clone(&devices);
        let chunks = (0..devices.len()).step_by(CHUNK_DEVICES).map(move |start| {
            let mut text = String::new();
            let mut samples = Samples { text: &mut text, name, now };
            devices[start..].iter().take(CHUNK_DEVICES).for_each(|device| write(&mut samples, device));
            text
        });

        let heading = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        std::iter::once(heading).chain(chunks).filter(|chunk| !chunk.is_empty())
    })
}

pub(super) async fn scrape(State(state): State<Arc<ConsoleState>>) -> Result<Response, ApiError> {
    let devices = state.devices.with_active(&state.cluster, |_, devices| Ok(devices)).await?;
    let body = futures::stream::iter(render_chunks(devices.into(), clock::now()).map(Ok::<_, Infallible>));

    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], Body::from_stream(body))
        .into_response())
}

#[cfg(test)]
mod tests {
    use quire_coordinator::metering::meters;
    use quire_proto::reading::{Counters, Facts, Reading};
    use quire_proto::store::DeviceRow;

    use super::*;
    use crate::console::device_index::tests::summary;

    #[test]
    fn device_metrics_escape_labels_and_have_no_sample_for_unknown_values() {
        let facts = Facts { serial: Some("CNB1234567".into()), ..Facts::default() };
        let counters = Counters { total: Some(7), ..Counters::default() };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };
        let row = DeviceRow { id: "d1".into(), metered_at_ms: 1_000, ..DeviceRow::default() };
        let device = summary(row, &reading, "a\"} 1\nup{b=\\");

        let text: String = render_chunks([device].into(), Millis(61_000)).collect();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"quire_device_info{device="d1",serial="CNB1234567",address="10.1.0.5",network="10.1.0.0/24",network_name="a\"} 1 up{b=\\"} 1"#,
            r#"quire_device_meter_total{device="d1",meter="total"} 7"#,
            r#"quire_device_status{device="d1",status="unknown"} 1"#,
            r#"quire_device_reading_age_seconds{device="d1"} 60"#,
        ];
        assert_eq!(samples, expected);
    }

    #[test]
    fn usage_metric_counts_no_pages_for_a_meter_that_reads_zero_once() {
        let mut row = DeviceRow { id: "d1".into(), ..DeviceRow::default() };

        for (hour, total, used) in [(1, 500_000, 0), (2, 0, 0), (3, 500_010, 10)] {
            let counters = Counters { total: Some(total), ..Counters::default() };
            let reading = Reading { counters, ..Reading::default() };
            meters::advance(&mut row.meters, &reading, hour * 3_600_000);

            let device = summary(row.clone(), &reading, "");
            let text: String = render_chunks([device].into(), Millis(0)).collect();
            let samples: Vec<&str> =
                text.lines().filter(|line| line.starts_with("quire_device_usage")).collect();
            let expected = format!(r#"quire_device_usage_total{{device="d1",meter="total"}} {used}"#);
            assert_eq!(samples, [expected.as_str()]);
        }
    }
}

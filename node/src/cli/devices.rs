//! Device commands: `quire devices`, `quire read --wait` and `quire device`.
//!
//! Also defines the columns of the review list, of operators' identity decisions and of device events.

pub(super) mod why;

use std::collections::BTreeMap;

use quire_web::columns::DEVICES;
use quire_web::list::percent_encode;
use serde_json::{Map, Value};

use super::args::{DeviceCommand, UsageError};
use super::output::{self, Column, OutputFormat, cell};
use super::remote::NodeClient;
use crate::console::messages::ReadOptions;

pub(super) const REVIEW: &[Column] =
    &[("ID", "id"), ("WHAT", "what"), ("DEVICES", "devices"), ("SINCE", "since"), ("WHY", "why")];
pub(super) const DECISIONS: &[Column] = &[("ID", "id"), ("AT", "at"), ("BY", "by"), ("WHAT", "what")];
pub(super) const EVENTS: &[Column] = &[
    ("AT", "at"),
    ("DEVICE", "device"),
    ("KIND", "kind"),
    ("FIELD", "field"),
    ("WHAT", "what"),
    ("NODE", "node"),
];

/// Lists the devices. An empty table gets a note on what to check, since a new cluster and a wrong community both
/// cause one.
pub(super) async fn list(node: &NodeClient, all: bool, format: OutputFormat) -> anyhow::Result<()> {
    let path = if all { "devices?all=true" } else { "devices" };
    node.list(path, output::columns(DEVICES, format), format).await?;

    if !all && format == OutputFormat::Table && node.status().await?.devices == 0 {
        output::print_note(
            "no device yet: `quire status` shows the search's progress, `quire doctor` what to check",
        );
    }
    Ok(())
}

/// Lists the printers that only the named node reaches.
pub(super) async fn list_only_of(node: &NodeClient, name: &str, format: OutputFormat) -> anyhow::Result<()> {
    let path = format!("devices?only_node={}", percent_encode(name));
    node.list(&path, output::columns(DEVICES, format), format).await
}

pub(super) async fn device(
    node: &NodeClient,
    command: DeviceCommand,
    format: OutputFormat,
) -> anyhow::Result<()> {
    match command {
        DeviceCommand::Set { device, values } => {
            let values = values
                .iter()
                .map(|value| parse_assignment(value))
                .collect::<anyhow::Result<BTreeMap<_, _>>>()?;
            node.change(&format!("control/device/{}", percent_encode(&device)), &values).await
        }
        DeviceCommand::Retire { device: None, replaced: _ } => {
            node.change("control/retire-replaced", &()).await
        }
        DeviceCommand::Retire { device: Some(device), .. } => {
            node.change(&format!("control/device/{}/retire", percent_encode(&device)), &()).await
        }
        DeviceCommand::AcceptLostMeters { device: None, all: _ } => {
            node.change("api/v1/alerts/accept-lost-meters", &()).await
        }
        DeviceCommand::AcceptLostMeters { device: Some(device), .. } => {
            node.change(&format!("api/v1/device/{}/accept-lost-meters", percent_encode(&device)), &()).await
        }
        DeviceCommand::Show { device } => {
            let details: Value = node.get(&format!("api/v1/device/{}", percent_encode(&device))).await?;
            output::object(format, &details, &format_fields(&details))?;
            if format != OutputFormat::Table {
                return Ok(());
            }

            for (heading, key, columns) in DETAIL_TABLES {
                let rows = items(&details[key]);
                if !rows.is_empty() {
                    output::line(&format!("\n{heading}"))?;
                    output::list(format, columns, rows)?;
                }
            }
            Ok(())
        }
    }
}

/// Reads a device now and prints the reading. A silent device is an error.
pub(super) async fn read_and_wait(
    node: &NodeClient,
    device: String,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let reading: Value = node.post("control/read/wait", &ReadOptions { device }).await?;

    if format != OutputFormat::Table {
        return Ok(output::list(format, output::columns(DEVICES, format), &[reading])?);
    }

    output::line(&format_fields(&reading))?;

    let supplies = items(&reading["supplies"]);
    if !supplies.is_empty() {
        output::line("\nsupplies")?;
        output::list(format, SUPPLIES, supplies)?;
    }
    Ok(())
}

/// Returns the items of a JSON array, or none for any other value.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The tables below a device's fields: heading, JSON key and columns.
const DETAIL_TABLES: [(&str, &str, &[Column]); 3] =
    [("supplies", "supplies", SUPPLIES), ("evidence", "evidence", EVIDENCE), ("events", "events", EVENTS)];
const SUPPLIES: &[Column] = &[
    ("NAME", "name"),
    ("KIND", "kind"),
    ("COLOR", "color"),
    ("STATE", "state"),
    ("PERCENT", "percent"),
    ("LEVEL", "level"),
    ("MAX", "max"),
    ("UNIT", "unit"),
    ("REPLACED", "replaced_at"),
];
const EVIDENCE: &[Column] = &[
    ("SHOWS", "shows"),
    ("ADDRESS", "address"),
    ("ZONE", "zone"),
    ("NODE", "node"),
    ("FIRST SEEN", "first_seen"),
    ("LAST SEEN", "last_seen"),
];

/// Formats a device's fields, one per line: identity and location first, then each counter with its source.
fn format_fields(device: &Value) -> String {
    const LEADING_FIELDS: [&str; 22] = [
        "id",
        "address",
        "addresses",
        "zone",
        "node",
        "vendor",
        "model",
        "serial",
        "mac",
        "name",
        "location",
        "asset",
        "firmware",
        "status",
        "conditions",
        "display",
        "first_seen",
        "last_seen",
        "metered_at",
        "certificate",
        "web_problem",
        "profile_error",
    ];

    let mut fields = Vec::new();
    for key in LEADING_FIELDS {
        let value = cell(device, key);
        if !value.is_empty() {
            fields.push((key, value));
        }
    }

    let counter_names = device.get("counters").and_then(Value::as_object).into_iter().flat_map(Map::keys);
    for name in counter_names {
        let source = device["sources"][format!("counters.{name}")].as_str().unwrap_or_default();
        let value = cell(&device["counters"], name);
        let used = format_meter_usage(&device["meters"][name]);
        fields.push((name.as_str(), format!("{value:<10} {used:<28} {source}")));
    }

    let lines = fields.iter().map(|(key, value)| format!("{key:<13}{}", value.trim_end()));
    lines.collect::<Vec<_>>().join("\n")
}

/// Formats how much a counter has counted since the device was first seen, and how often it was reset.
fn format_meter_usage(meter: &Value) -> String {
    let number = |key: &str| meter[key].as_u64();
    let Some(used) = number("used") else { return String::new() };

    match number("epoch").unwrap_or(1).saturating_sub(1) + number("wraps").unwrap_or(0) {
        0 => format!("{used} since first seen"),
        resets => format!("{used} since first seen, {}", output::pluralize(resets, "reset")),
    }
}

/// Parses `location=Room 7`. An empty value clears the field.
fn parse_assignment(text: &str) -> anyhow::Result<(String, String)> {
    match text.split_once('=') {
        Some((field, value)) => Ok((field.trim().to_owned(), value.trim().to_owned())),
        None => Err(UsageError(format!("`{text}` is not FIELD=VALUE: write location=\"Room 7\"")).into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn device_show_prints_fields_and_counters_one_per_line() {
        let device = json!({"id": "a", "serial": "X 1", "counters": {"total": 7}, "sources": {"counters.total": "1.3.6"},
            "supplies": [{"name": "Black"}]});
        let shown = format_fields(&device);
        let lines: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines, [vec!["id", "a"], vec!["serial", "X", "1"], vec!["total", "7", "1.3.6"]]);

        let device =
            json!({"counters": {"total": 7}, "meters": {"total": {"epoch": 2, "wraps": 0, "used": 130}}});
        assert_eq!(format_fields(&device), "total        7          130 since first seen, 1 reset");
        assert_eq!(format_fields(&json!({"counters": {"unit": "lines"}})), "unit         lines");

        assert_eq!(percent_encode("X 1/é"), "X%201%2F%C3%A9");
    }

    #[test]
    fn device_set_argument_splits_at_the_first_equals_sign_and_allows_an_empty_value() {
        assert_eq!(
            parse_assignment("location=Room 7 = left").unwrap(),
            ("location".to_owned(), "Room 7 = left".to_owned())
        );
        assert_eq!(parse_assignment("asset=").unwrap().1, "");
        assert!(parse_assignment("location").unwrap_err().is::<UsageError>());
    }
}

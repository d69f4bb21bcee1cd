//! The `quire status` command and its human-readable summary.

use serde_json::Value;

use super::output::{self, OutputFormat, format_duration, pluralize};
use super::remote::{MEMBERS, NodeClient, items};

pub(super) async fn run(node: &NodeClient, format: OutputFormat) -> anyhow::Result<()> {
    let status = node.get("api/v1/status").await?;
    output::object(format, &status, &summary(&status))?;
    if format == OutputFormat::Table {
        output::line("")?;
        output::list(format, MEMBERS, items(&status["members"]))?;
    }
    Ok(())
}

/// The value at a path; a dash where it is not known.
fn text(status: &Value, path: &str) -> String {
    Some(output::cell(status, path)).filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
}

fn summary(status: &Value) -> String {
    let text = |path: &str| text(status, path);
    let disk = match text("timing.fsync_p99_ms").as_str() {
        "-" => "this disk is not measured yet".to_owned(),
        took => format!("synced writes here take {took} ms (99 of 100)"),
    };
    let timing = format!(
        "a heartbeat every {} ms, a silent host is given up after {} ms at most; {disk}",
        text("timing.heartbeat_ms"),
        text("timing.silence_ms"),
    );
    let number = |key: &str| status[key].as_u64().unwrap_or_default();
    let sweeps = match number("units") {
        0 => "nothing is searched yet: `quire doctor` says why".to_owned(),
        _ => format_sweeps(&status["sweeps"], status["quorum"] == true),
    };
    let clocks = status["wrong_clocks"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let clocks: String = clocks.map(|wrong| format!("\nclocks    {wrong}")).collect();
    format!(
        "cluster   {} ({}, {}, {} unassigned)\nnode      {} ({})\nleader    {} in term {}\nquorum    {}\ntiming    \
         {timing}{clocks}\nsweeps    {sweeps}\nupstream  {}",
        text("cluster"),
        format_devices(status),
        pluralize(number("units"), "unit"),
        text("unassigned"),
        text("node"),
        text("role"),
        text("leader"),
        text("term"),
        text("quorum"),
        format_upstream(&status["upstream"]),
    )
}

/// Counts reported and expired devices separately. Nodes still poll expired ones, so their counts include
/// them.
fn format_devices(status: &Value) -> String {
    let number = |key: &str| status[key].as_u64().unwrap_or_default();
    let reported = pluralize(number("devices"), "device");
    match number("expired") {
        0 => reported,
        expired => format!("{reported} and {expired} expired"),
    }
}

fn format_sweeps(sweeps: &Value, quorum: bool) -> String {
    let number = |key: &str| sweeps[key].as_u64();
    let Some(units) = number("units").filter(|units| *units > 0) else { return "none due".to_owned() };
    let left = match number("seconds_left") {
        Some(left) => format!("about {} left", format_duration(left)),
        None if !quorum => "paused: no quorum".to_owned(),
        None => "time left not known yet".to_owned(),
    };
    let (done, all) = (number("done").unwrap_or(0), number("addresses").unwrap_or(0));
    format!("{}, {done} of {all} addresses done, {left}", pluralize(units, "unit"))
}

fn format_upstream(upstream: &Value) -> String {
    let text = |key: &str| text(upstream, key);
    if upstream["state"] == "disabled" {
        return "disabled: not enrolled at a Web Admin".to_owned();
    }
    let because = upstream["detail"].as_str().map_or_else(String::new, |why| format!(": {why}"));
    let set_by = if upstream["mode_by"].is_string() { ", as a job of the Web Admin set it" } else { "" };
    let through = upstream["proxy"].as_str().map_or_else(String::new, |proxy| format!(", through {proxy}"));
    let pending = match upstream["pending"].as_u64() {
        Some(1) => "1 entry".to_owned(),
        pending => format!("{} entries", pending.unwrap_or(0)),
    };
    // The number of the last entry that was confirmed is no count, and says nothing to people.
    format!(
        "{}{because} ({} mode{set_by}), held by {}, {pending} pending{through}",
        text("state"),
        text("mode"),
        text("holder"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_link_says_why_it_is_refused_and_who_set_its_mode() {
        let refused = json!({"state": "refused", "detail": "revoked", "mode": "normal", "mode_by": "web admin",
            "holder": "n2", "acked": 1_099_511_627_886_u64, "pending": 1});
        assert_eq!(
            format_upstream(&refused),
            "refused: revoked (normal mode, as a job of the Web Admin set it), held by n2, 1 entry pending"
        );
        assert!(format_upstream(&json!({"state": "disabled", "mode": "service"})).starts_with("disabled"));
    }

    #[test]
    fn clocks_have_a_line_where_they_are_wrong() {
        assert!(!summary(&json!({})).contains("clocks"));
        let said = summary(&json!({"wrong_clocks": ["the clock of n2 is 2 d behind"]}));
        assert!(said.contains("\nclocks    the clock of n2 is 2 d behind\nsweeps"), "{said}");
    }

    #[test]
    fn where_nothing_is_searched_no_sweep_is_awaited() {
        assert!(summary(&json!({"units": 0})).contains("\nsweeps    nothing is searched yet"));
        assert!(summary(&json!({"units": 1})).contains("\nsweeps    none due\n"));
    }

    #[test]
    fn devices_that_left_the_reports_are_counted_apart() {
        assert_eq!(format_devices(&json!({"devices": 32, "expired": 0})), "32 devices");
        assert_eq!(format_devices(&json!({"devices": 32, "expired": 8})), "32 devices and 8 expired");
    }

    #[test]
    fn sweeps_say_how_long_they_take() {
        let due = |left: Value| json!({"units": 1, "addresses": 254, "done": 7, "seconds_left": left});
        let left = format_sweeps(&due(json!(13_450)), true);
        assert_eq!(left, "1 unit, 7 of 254 addresses done, about 3 h 44 min left");
        assert!(format_sweeps(&due(Value::Null), true).ends_with("time left not known yet"));
        assert!(format_sweeps(&due(Value::Null), false).ends_with("paused: no quorum"));
        assert_eq!(format_sweeps(&json!({"units": 0}), true), "none due");
    }
}

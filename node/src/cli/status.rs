//! The `quire status` command and its human-readable summary.

use quire_coordinator::store::upstream_state::UpstreamState;

use super::output::{self, OutputFormat, format_duration, pluralize, strip_control_chars};
use super::remote::{MEMBERS, NodeClient};
use crate::console::objects::{StatusObject, SweepsObject, UpstreamObject};

pub(super) async fn run(node: &NodeClient, format: OutputFormat) -> anyhow::Result<()> {
    let mut status = node.status().await?;

    output::object(format, &status, &summary(&status))?;
    if format == OutputFormat::Table {
        status.members.sort_by(|one, other| one.name.cmp(&other.name));
        output::line("")?;
        output::list(format, MEMBERS, &status.members)?;
    }
    Ok(())
}

fn summary(status: &StatusObject) -> String {
    let StatusObject { cluster, node, role, term, quorum, timing, unassigned, .. } = status;
    let disk = match timing.fsync_p99_ms {
        None => "this disk is not measured yet".to_owned(),
        Some(took) => format!("synced writes here take {took:.1} ms (99th percentile)"),
    };
    let timing = format!(
        "a heartbeat every {} ms, a node counts as offline after {} ms at most; {disk}",
        timing.heartbeat_ms, timing.silence_ms,
    );

    let sweeps = match status.units {
        0 => "nothing is searched yet: `quire doctor` says why".to_owned(),
        _ => format_sweeps(&status.sweeps, *quorum),
    };
    let printers = format_printers(status);
    let obstacles = format_search_obstacles(status);
    let clocks: String =
        status.wrong_clocks.iter().flatten().map(|wrong| format!("\nclocks    {wrong}")).collect();
    let overdue = status.overdue.as_ref().map_or_else(String::new, |what| format!("\noverdue   {what}"));
    let updates =
        status.update.as_ref().map_or_else(String::new, |update| format!("\nupdates   {}", update.summary));
    let backup = match (&status.backup_at, &status.backup_node) {
        (Some(at), Some(node)) => format!("{at}, on {node}"),
        _ => "no daily backup yet".to_owned(),
    };

    format!(
        "cluster   {} ({}, {}, {unassigned} unassigned){printers}\nnode      {node} ({role})\nleader    {} in term {term}\n\
         quorum    {quorum}\nvoters    {} may fail now{}\ntiming    {timing}{clocks}\nsweeps    {sweeps}{obstacles}{overdue}\n\
         upstream  {}{updates}\nbackup    {backup}",
        strip_control_chars(cluster),
        format_devices(status),
        pluralize(status.units, "address range"),
        status.leader.as_deref().unwrap_or("-"),
        status.failure_tolerance,
        format_node_states(status),
        format_upstream(&status.upstream),
    )
}

/// A line with the printers that answer.
fn format_printers(status: &StatusObject) -> String {
    if status.devices == 0 {
        return String::new();
    }

    let printers = &status.printers;
    let advice = if printers.tone == "good" { "" } else { "; `quire coverage` has the causes" };
    let replaced = match printers.replaced {
        0 => String::new(),
        count => {
            format!("; `quire device retire --replaced` retires {}", pluralize(count, "replaced printer"))
        }
    };
    format!("\nprinters  {}{advice}{replaced}", printers.summary)
}

/// A line if the search is paused, and one if a node may not ping.
fn format_search_obstacles(status: &StatusObject) -> String {
    let pause = status.sweeps.paused.iter().map(|pause| {
        let by = strip_control_chars(&pause.by);
        format!(
            "\npaused    by {by} at {}; reads go on, and `quire sweep --resume` continues the search",
            pause.at
        )
    });
    let ping = status.ping_problem.iter().map(|problem| format!("\nping      {problem}"));
    pause.chain(ping).collect()
}

/// A line if this node is not ready, one for each other node that catches up, and one for each problem.
fn format_node_states(status: &StatusObject) -> String {
    let mut lines = Vec::from_iter(status.not_ready.iter().map(|why| format!("\nnot ready {why}")));
    for member in &status.members {
        let name = &member.name;
        let progress = member.catching_up.iter().filter(|_| *name != status.node);
        lines.extend(progress.map(|progress| format!("\ncatch-up  {name}: {progress}")));

        let problems = member.problems.iter().flatten();
        lines.extend(problems.map(|problem| format!("\nproblem   {name}: {}", strip_control_chars(problem))));
    }
    lines.concat()
}

/// Counts reported and expired devices separately. Nodes still poll expired ones, so their counts include
/// them.
fn format_devices(status: &StatusObject) -> String {
    let reported = pluralize(status.devices, "device");
    match status.expired {
        0 => reported,
        expired => format!("{reported} and {expired} expired"),
    }
}

pub(super) fn format_sweeps(sweeps: &SweepsObject, quorum: bool) -> String {
    if sweeps.units == 0 {
        return "none due".to_owned();
    }
    if let Some(summary) = &sweeps.summary {
        return summary.clone();
    }

    let left = match sweeps.seconds_left {
        Some(left) => format!("about {} left", format_duration(left)),
        None if sweeps.paused.is_some() => "paused".to_owned(),
        None if !quorum => "paused: no quorum".to_owned(),
        None if sweeps.waits_until.is_some() => "waiting for the search hours".to_owned(),
        None => "time left not known yet".to_owned(),
    };
    format!(
        "{}, {} of {} addresses done, {left}",
        pluralize(sweeps.units, "address range"),
        sweeps.done,
        sweeps.addresses
    )
}

fn format_upstream(upstream: &UpstreamObject) -> String {
    let UpstreamObject { state, mode, mode_by, holder, pending, detail, proxy, .. } = upstream;
    if UpstreamState::parse(state) == Some(UpstreamState::Disabled) {
        return "disabled: not enrolled at a Web Admin".to_owned();
    }

    let because = detail.as_ref().map_or_else(String::new, |why| format!(": {why}"));
    let set_by = if mode_by.is_some() { ", as a job of the Web Admin set it" } else { "" };
    let through = proxy.as_ref().map_or_else(String::new, |proxy| format!(", through {proxy}"));
    let holder = holder.as_deref().unwrap_or("-");
    let entries = if *pending == 1 { "entry" } else { "entries" };

    // `acked` is left out: it is the number of the last confirmed entry, not a count, and means nothing to an operator.
    format!("{state}{because} ({mode} mode{set_by}), held by {holder}, {pending} {entries} pending{through}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_upstream_line_shows_the_refusal_reason_and_who_set_the_mode() {
        let refused = UpstreamObject {
            state: "refused".into(),
            detail: Some("revoked".into()),
            mode: "normal".into(),
            mode_by: Some("web admin".into()),
            holder: Some("n2".into()),
            acked: 1_099_511_627_886,
            pending: 1,
            ..UpstreamObject::default()
        };

        assert_eq!(
            format_upstream(&refused),
            "refused: revoked (normal mode, as a job of the Web Admin set it), held by n2, 1 entry pending"
        );
        assert!(
            format_upstream(&UpstreamObject { state: "disabled".into(), ..refused }).starts_with("disabled")
        );
    }

    #[test]
    fn status_summary_has_a_clocks_line_only_if_a_node_clock_is_wrong() {
        assert!(!summary(&StatusObject::default()).contains("clocks"));

        let wrong_clocks = Some(vec!["the clock of n2 is 2 d behind".to_owned()]);
        let text = summary(&StatusObject { wrong_clocks, ..StatusObject::default() });
        assert!(text.contains("\nclocks    the clock of n2 is 2 d behind\nsweeps"), "{text}");
    }

    #[test]
    fn status_sweeps_line_distinguishes_no_address_ranges_from_no_sweep_due() {
        let text = |units| summary(&StatusObject { units, ..StatusObject::default() });
        assert!(text(0).contains("\nsweeps    nothing is searched yet"));
        assert!(text(1).contains("\nsweeps    none due\n"));
    }

    #[test]
    fn status_summary_counts_expired_devices_separately() {
        let text =
            |expired| format_devices(&StatusObject { devices: 32, expired, ..StatusObject::default() });
        assert_eq!([text(0), text(8)], ["32 devices", "32 devices and 8 expired"]);
    }

    #[test]
    fn status_sweeps_line_shows_the_time_left_or_why_it_is_unknown() {
        let due = |seconds_left| SweepsObject {
            units: 1,
            addresses: 254,
            done: 7,
            seconds_left,
            ..SweepsObject::default()
        };
        let left = format_sweeps(&due(Some(13_450)), true);
        assert_eq!(left, "1 address range, 7 of 254 addresses done, about 3 h 44 min left");
        assert!(format_sweeps(&due(None), true).ends_with("time left not known yet"));
        assert!(format_sweeps(&due(None), false).ends_with("paused: no quorum"));
        assert_eq!(format_sweeps(&SweepsObject::default(), true), "none due");

        let large = SweepsObject { summary: Some("2 live networks searched".into()), ..due(None) };
        assert_eq!(format_sweeps(&large, true), "2 live networks searched");
    }
}

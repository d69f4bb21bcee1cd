//! Trials with a path that fails while the nodes run.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::site::{TrialSite, poll, text};
use crate::accidents::wires::ADMIN;

/// The victim's links drop packets above `max_bytes`. At 1,400 bytes the nodes' packets still pass. At 700 only
/// heartbeats do, and the work must move to other nodes.
pub(super) fn large_packets_lost(victim: &str, max_bytes: usize) -> Result<Duration> {
    let packets_fit = max_bytes >= 1_280;
    let site = TrialSite::of_three(packets_fit)?;
    site.wires.impair(victim, &site.nodes, |link| link.max_packet_bytes = Some(max_bytes))?;

    let took = site.await_readings()?;
    if !packets_fit && victim == "n1" {
        site.await_leader("n2", &["n2", "n3"])?;
    }
    site.await_finding("n2", "problem", "large packets")?;
    site.finish("n2").map(|()| took)
}

/// After a short cut, the leader's connection to `n3` never recovers: its retransmissions and handshakes are large packets.
pub(super) fn stuck_leader_loses_a_follower() -> Result<Duration> {
    let site = TrialSite::of_three(false)?;
    site.cut("n1", "n3", true)?;
    site.wires.impair("n1", &site.nodes, |link| link.max_packet_bytes = Some(700))?;
    std::thread::sleep(Duration::from_secs(2));
    site.cut("n1", "n3", false)?;

    let took = site.await_readings()?;
    site.await_leader("n2", &["n2", "n3"])?;
    site.finish("n2").map(|()| took)
}

pub(super) fn leader_without_web_admin() -> Result<Duration> {
    let site = TrialSite::of_three(false)?;
    site.cut("n1", ADMIN, true)?;

    let took = site.await_readings()?;
    site.await_finding("n2", "note", "does not reach the Web Admin")?;
    site.finish("n2").map(|()| took)
}

pub(super) fn leader_port_closed() -> Result<Duration> {
    let site = TrialSite::of_three(true)?;
    site.wires.close_port("n1", site.cluster.node("n1")?.listen.port(), true)?;

    let took = site.await_readings()?;
    site.await_leader("n2", &["n2", "n3"])?;
    site.await_readings()?;
    site.finish("n2").map(|()| took)
}

pub(super) fn branch_cut_from_leader() -> Result<Duration> {
    let site = TrialSite::of_three(true)?;
    site.cut("n1", "n3", true)?;

    let took = site.await_readings()?;
    site.cluster.await_all_alive()?;
    site.await_finding("n2", "problem", "n3 cannot connect to n1")?;
    site.await_finding("n2", "note", "the loss of n2 would stop the site")?;
    site.finish("n3").map(|()| took)
}

pub(super) fn only_a_learner_reaches_web_admin() -> Result<Duration> {
    let mut site = TrialSite::wire(4)?;
    site.form(&[&[], &[], &[]], 3)?;
    site.start_work(false)?;
    site.voters()?.iter().try_for_each(|voter| site.cut(voter, ADMIN, true))?;

    let took = site.await_readings()?;
    site.await_finding("n1", "note", "to the Web Admin would stop the site")?;
    site.finish("n1").map(|()| took)
}

/// The leadership moves twice: the leader is drained, then its successor stops as for an update. Both times it must
/// skip `n2`, which cannot reach the Web Admin.
pub(super) fn successor_reaches_web_admin() -> Result<Duration> {
    let mut site = TrialSite::of_three(false)?;
    site.cut("n2", ADMIN, true)?;
    let term = site.await_leader("n2", &["n1"])?;

    site.cluster.quire_any(&["drain", "n1"])?.ok()?;
    ensure!(site.await_leader("n2", &["n3"])? == term + 1, "another node led in between");

    site.cluster.quire("n3", &["resume", "n1"])?.ok()?;
    site.cluster.stop("n3")?;
    ensure!(site.await_leader("n2", &["n1"])? == term + 2, "another node led in between");

    let took = site.await_readings()?;
    site.finish("n1").map(|()| took)
}

/// No node reaches the Web Admin, and none can deliver the branch's readings.
pub(super) fn alerts() -> Result<Duration> {
    let site = TrialSite::of_three(true)?;
    let open_alert = |alerts: Vec<Value>, name: &str| {
        let found = alerts.iter().find(|alert| alert["name"] == name && alert["state"] == "open");
        found.map(|alert| text(alert, "what").to_owned()).with_context(|| format!("{alerts:?}"))
    };

    site.wires.impair("n3", &site.nodes, |link| link.max_packet_bytes = Some(700))?;
    site.wires.impair(ADMIN, &site.nodes, |link| link.cut = true)?;
    poll("the alert for the upload", || open_alert(site.cluster.list(&["alerts"])?, "upload overdue"))?;
    // On a busy machine several heartbeats can share a packet that is too large, and `n3` then counts as offline.
    site.await_finding("n2", "problem", "8 printers were not read in time|1 address range has no node")?;
    let log = std::fs::read_to_string(site.cluster.log_of("n1"))?;
    ensure!(!log.contains("NoWebAdmin"), "the leadership moved for nothing");

    site.wires.impair(ADMIN, &site.nodes, |link| link.cut = false)?;
    let message = poll("the alert at the Web Admin", || {
        open_alert(site.cluster.admin_list("alerts")?, "readings overdue")
    })?;
    ensure!(message.contains("n3 is stalled") || message.contains("has no node"), "{message}");
    poll("the alert for the node", || {
        let alerts = site.cluster.admin_list("alerts")?;
        open_alert(alerts.clone(), "node stalled").or_else(|_| open_alert(alerts, "node down"))
    })?;

    site.wires.impair("n3", &site.nodes, |link| link.max_packet_bytes = None)?;
    let took = site.await_readings()?;
    poll("the alerts to clear", || {
        let alerts = site.cluster.list(&["alerts"])?;
        let is_overdue = |alert: &Value| alert["state"] == "open" && text(alert, "name").ends_with("overdue");
        ensure!(!alerts.iter().any(is_overdue), "{alerts:?}");
        Ok(())
    })?;
    site.finish("n3").map(|()| took)
}

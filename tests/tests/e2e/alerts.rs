//! End-to-end test of alerts.
//!
//! Toner runs low on a simulated printer, the leader dies, and the toner is replaced. The operator on site, a
//! webhook and the Web Admin each see one alert that is raised and then cleared.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, http_get, wait};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Timeout for a sweep of 16 addresses with its retries, on a busy machine.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);

/// The requests that a webhook received: idempotency key and body.
type WebhookCalls = Arc<Mutex<Vec<(String, Value)>>>;

/// Listens on loopback, records each request and answers it with 204.
fn start_webhook_receiver() -> Result<(SocketAddr, WebhookCalls)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("listen for webhooks")?;
    let address = listener.local_addr()?;
    let calls = WebhookCalls::default();

    let recorded = Arc::clone(&calls);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            if let Ok(request) = read_request(&stream) {
                recorded.lock().push(request);
                let _ = (&stream).write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
            }
        }
    });
    Ok((address, calls))
}

/// Returns the idempotency key and the body.
fn read_request(stream: &TcpStream) -> Result<(String, Value)> {
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut reader = BufReader::new(stream);

    let mut key = String::new();
    let mut length = 0;
    loop {
        let mut line = String::new();
        ensure!(reader.read_line(&mut line)? > 0, "the request broke off");
        match line.trim_end().to_lowercase().split_once(": ") {
            Some(("idempotency-key", value)) => value.clone_into(&mut key),
            Some(("content-length", value)) => length = value.parse()?,
            Some(_) => {}
            None if line.trim_end().is_empty() => break,
            None => {}
        }
    }

    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    Ok((key, serde_json::from_slice(&body)?))
}

fn calls_in_state(calls: &WebhookCalls, state: &str) -> Vec<(String, Value)> {
    let calls = calls.lock();
    calls.iter().filter(|(_, body)| body["state"] == state).cloned().collect()
}

#[test]
#[ignore = "full tier"]
fn an_alert_is_raised_and_cleared_once_although_the_leader_dies() -> Result<()> {
    let base = Ipv4Addr::new(127, 28, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?;
    fleet.set_level(base, 0, 30)?;
    let (hook, calls) = start_webhook_receiver()?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.enroll("demo site")?;

    let rule = |when: &str| {
        format!(
            "{}\n[alerts]\nbuiltin = false\n[[alert]]\nname = \"low toner\"\nwhen = '{when}'\nnotify = [\"upstream\", \"webhook:http://{hook}/T0ken\"]\n",
            settings(&["127.28.0.0/28"], port, 500)
        )
    };
    check_bad_rule_is_named(&cluster, &rule("supply.precent < 15"))?;
    let changes = cluster.apply(&rule("supply.kind == \"toner\" && supply.percent < 15"))?;
    ensure!(changes.contains("alert added: low toner"), "{changes}");
    let shown = cluster.quire_any(&["settings", "show"])?.ok()?;
    ensure!(!shown.contains("T0ken") && shown.contains(&format!("webhook:http://{hook}/\\u2026")), "{shown}");

    wait("the printer to be read", SWEEP_TIMEOUT, || {
        ensure!(
            cluster.list(&["readings"])?.iter().any(|row| row["supplies"][0]["percent"] == 30),
            "not yet"
        );
        Ok(())
    })?;
    ensure!(cluster.list(&["alerts"])?.is_empty(), "30 % is not low");

    fleet.set_level(base, 0, 9)?;
    let raised = wait("the alert, and the webhook to have taken it", TRANSITION_TIMEOUT, || {
        notified_alert(&cluster, "open")
    })?;
    let id = raised["id"].as_str().context("an alert without id")?.to_owned();
    ensure!(raised["what"].as_str().is_some_and(|what| what.contains("9 % left")), "{raised}");
    wait("the Web Admin to have it", TRANSITION_TIMEOUT, || ensure_admin_has_alert(&cluster, &id, "open"))?;
    let metrics = http_get(cluster.node("n1")?.console, "/metrics")?.1;
    ensure!(metrics.lines().any(|line| line == "quire_alerts_open 1"), "{metrics}");

    let leader = cluster.leader()?;
    cluster.kill(&leader)?;
    fleet.set_level(base, 0, 100)?;
    let cleared = wait("the alert to clear under another leader", SWEEP_TIMEOUT, || {
        notified_alert(&cluster, "cleared")
    })?;
    ensure!(cleared["id"] == id.as_str() && cleared["raises"] == 1, "{cleared}");
    wait("the Web Admin to know", TRANSITION_TIMEOUT, || ensure_admin_has_alert(&cluster, &id, "cleared"))?;

    let open_calls = calls_in_state(&calls, "open");
    let cleared_calls = calls_in_state(&calls, "cleared");
    ensure!(open_calls.len() == 1, "the next leader repeated a committed notification: {open_calls:?}");
    let keys: BTreeSet<&String> = open_calls.iter().chain(&cleared_calls).map(|(key, _)| key).collect();
    ensure!(keys.len() == 2 && open_calls[0].1["alert"] == id.as_str(), "{open_calls:?} {cleared_calls:?}");

    cluster.restart(&leader)?;
    cluster.await_all_alive()?;
    ensure!(fleet.counts().iter().all(|count| count.sets == 0), "a device was sent a SET");
    cluster.finish()
}

fn check_bad_rule_is_named(cluster: &TestCluster, text: &str) -> Result<()> {
    let file = cluster.scratch("wrong.toml");
    std::fs::write(&file, text)?;
    let refused = cluster.quire_any(&["settings", "validate", &file.display().to_string()])?;

    let wanted = "alert[1].when: rule `low toner`, character 1: there is no field `supply.precent`: there are supply.index";
    ensure!(refused.code == 1 && refused.stderr.contains(wanted), "{}", refused.stderr);
    ensure!(!refused.stderr.contains("T0ken"), "{}", refused.stderr);
    Ok(())
}

/// Returns the only alert. Fails unless it is in this state and its webhook has been notified.
fn notified_alert(cluster: &TestCluster, state: &str) -> Result<Value> {
    let mut alerts = cluster.list(&["alerts"])?;
    ensure!(alerts.len() == 1 && alerts[0]["state"] == state, "{alerts:?}");
    let alert = alerts.remove(0);
    ensure!(alert["notified"][0]["state"] == state, "{alert}");
    ensure!(!alert.to_string().contains("T0ken"), "{alert}");
    Ok(alert)
}

fn ensure_admin_has_alert(cluster: &TestCluster, id: &str, state: &str) -> Result<()> {
    let alerts = cluster.admin_list("alerts")?;
    ensure!(alerts.len() == 1 && alerts[0]["id"] == id && alerts[0]["state"] == state, "{alerts:?}");
    ensure!(alerts[0]["name"] == "low toner" && alerts[0]["site"] == "demo site", "{alerts:?}");
    Ok(())
}

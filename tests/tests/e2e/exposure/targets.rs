//! Tests of a node's webhooks and mail: what the targets added by the Web Admin receive, and OAuth, Slack and Teams.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::receivers::{CLIENT_SECRET, MockRelay, MockTokenEndpoint, WebhookReceiver};

/// A site that masks locations and addresses, with the printers SHOWN0005 and HIDDEN006 in 127.77.`network`.0.
fn start_site(network: u8) -> Result<(TestCluster, Vec<SnmprecAgent>)> {
    let port = free_udp_port([127, 77, network, 5].into())?;
    let printer = |(host, serial): (u8, &str)| {
        let location = data_encoding::HEXLOWER.encode("Pay\u{202e}roll;=1".as_bytes());
        let objects = format!(
            "1.3.6.1.2.1.1.1.0|4|Acme Laser\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n1.3.6.1.2.1.1.6.0|4x|{location}\n\
             1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|Laser 4053\n\
             1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|500"
        );
        SnmprecAgent::start(SocketAddr::from(([127, 77, network, host], port)), "public", &objects)
    };
    let printers = [(5, "SHOWN0005"), (6, "HIDDEN006")].into_iter().map(printer).collect::<Result<_>>()?;

    let cluster = TestCluster::start(&["n1"])?;
    let text = settings(&[&format!("127.77.{network}.0/29")], port, 1000)
        + "ports = []\n[privacy]\nmask = ['location', 'address']\n";
    cluster.apply(&text.replace("local =", &format!("hide = ['127.77.{network}.6']\nlocal =")))?;

    wait("both printers", TRANSITION_TIMEOUT, || {
        ensure!(cluster.list(&["devices"])?.len() == 2);
        Ok(())
    })?;
    Ok((cluster, printers))
}

fn rule(name: &str, targets: &[String]) -> String {
    format!(
        "[[alert]]\nname = '{name}'\nwhen = 'device.serial != \"x\" && device.location != \"x\"'\nnotify = {targets:?}\n"
    )
}

fn oauth_relay(relay: &MockRelay, provider: &MockTokenEndpoint) -> String {
    format!(
        "[mail]\nrelay = 'smtp://127.0.0.1:{}'\nfrom = 'quire@example.com'\nuser = 'quire@example.com'\n\
         client_id = 'app'\nclient_secret = '{CLIENT_SECRET}'\ntoken_url = '{}'\n",
        relay.port, provider.url
    )
}

fn write_settings_file(cluster: &TestCluster, text: &str) -> Result<String> {
    std::fs::write(cluster.scratch("addition.toml"), text)?;
    Ok(cluster.scratch("addition.toml").display().to_string())
}

fn merge_on_site(cluster: &TestCluster, text: &str) -> Result<String> {
    cluster.quire_any(&["settings", "apply", "--merge", &write_settings_file(cluster, text)?])?.ok()
}

fn merge_by_job(cluster: &TestCluster, text: &str) -> Result<Value> {
    cluster.job("acme", &["settings", "--merge", &write_settings_file(cluster, text)?])
}

/// Waits until `words` occurs exactly `count` times in the node's list of alerts.
fn await_listed(cluster: &TestCluster, words: &str, count: usize) -> Result<()> {
    wait(words, TRANSITION_TIMEOUT, || {
        let alerts = Value::from(cluster.list(&["alerts"])?).to_string();
        ensure!(alerts.matches(words).count() == count, "{alerts}");
        Ok(())
    })
}

/// Waits for `count` requests, and returns their bodies as one string.
fn bodies(runtime: &Runtime, hook: &WebhookReceiver, count: usize) -> String {
    runtime
        .block_on(hook.requests.wait_for(count))
        .iter()
        .map(|request| String::from_utf8_lossy(&request.body))
        .collect()
}

#[test]
#[ignore = "full tier"]
fn alert_targets_added_by_the_web_admin_get_masked_text_and_need_consent_for_private_addresses() -> Result<()>
{
    let runtime = Runtime::new()?;
    let (mut cluster, _printers) = start_site(61)?;
    let [own, dealer] = [(); 2].map(|()| runtime.block_on(WebhookReceiver::start()));
    let relay = MockRelay::start();
    let provider = runtime.block_on(MockTokenEndpoint::start());
    cluster.start_admin()?;
    cluster.enroll("acme")?;

    merge_on_site(
        &cluster,
        &rule("own", &[format!("webhook:{}", own.url), "mailto:it@example.com".to_owned()]),
    )?;

    let by_name = dealer.url.replace("http://127.0.0.1", "https://localhost");
    let job = merge_by_job(
        &cluster,
        &rule("dealer", &[&dealer.url, &by_name].map(|url| format!("webhook:{url}"))),
    )?;
    ensure!(job["state"] == "done", "{job}");
    await_listed(&cluster, "private_targets", 2)?;
    ensure!(merge_by_job(&cluster, &oauth_relay(&relay, &provider))?["state"] == "done");
    await_listed(&cluster, "private_targets", 3)?;
    ensure!(dealer.requests.all().is_empty() && provider.granted.all().is_empty());

    let allow = "[remote]\nprivate_targets = true\n";
    ensure!(merge_by_job(&cluster, allow)?["state"] != "done");
    merge_on_site(&cluster, allow)?;

    let mail = runtime.block_on(relay.wait_for_mails(1))[0].text();
    let full = bodies(&runtime, &own, 2);
    let masked = bodies(&runtime, &dealer, 1);
    ensure!(masked.contains("SHOWN0005") && mail.contains("SHOWN0005"), "{masked} {mail}");
    for private in ["Payroll", "127.77.61.", "HIDDEN006", "/devices/"] {
        ensure!(
            full.contains(private) && !masked.contains(private) && !mail.contains(private),
            "{full} {masked} {mail}"
        );
    }
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn node_sends_oauth_mail_and_chat_messages_and_does_not_retry_at_once_after_410_or_429() -> Result<()> {
    let runtime = Runtime::new()?;
    let (mut cluster, _printers) = start_site(62)?;
    let devices = Value::from(cluster.list(&["devices"])?).to_string();
    ensure!(devices.contains("Payroll;=1"), "{devices}");

    let [slack, teams, busy, gone] = [(); 4].map(|()| runtime.block_on(WebhookReceiver::start()));
    let relay = MockRelay::start();
    let provider = runtime.block_on(MockTokenEndpoint::start());
    busy.answer_with(429);
    gone.answer_with(410);

    let hooks = [(&slack, "#slack"), (&teams, "#teams"), (&busy, ""), (&gone, "")];
    let mut targets = hooks.map(|(hook, payload)| format!("webhook:{}{payload}", hook.url)).to_vec();
    targets.push("mailto:it@example.com".to_owned());
    merge_on_site(&cluster, &[rule("<all>", &targets), oauth_relay(&relay, &provider)].concat())?;

    let burst = bodies(&runtime, &slack, 1);
    ensure!(burst.starts_with(r#"{"text":"[Quire demo] 2 alerts\nhttp://"#), "{burst}");
    ensure!(burst.matches("open: &lt;all&gt;").count() == 2, "{burst}");
    let card = bodies(&runtime, &teams, 1);
    ensure!(card.contains(r#""type":"AdaptiveCard""#) && card.contains(r#""state":"open""#), "{card}");
    ensure!(runtime.block_on(relay.wait_for_mails(1))[0].text().contains("Payroll"));
    await_listed(&cluster, "410 Gone", 2)?;
    await_listed(&cluster, "429 Too", 1)?;

    cluster.start_admin()?;
    cluster.enroll("acme")?;
    let job = merge_by_job(&cluster, &format!("[mail]\ntoken_url = '{}/other'\n", provider.url))?;
    ensure!(job.to_string().contains("client_secret was entered on site"), "{job}");
    for shown in
        [cluster.quire_any(&["settings", "show"])?.ok()?, cluster.quire_admin(&["settings", "acme"])?.ok()?]
    {
        ensure!(shown.contains("client_secret") && !shown.contains(CLIENT_SECRET), "{shown}");
    }
    ensure!([&busy, &gone].map(|hook| hook.requests.all().len()) == [1, 1]);
    cluster.finish()
}

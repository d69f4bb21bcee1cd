//! Test of a profile that logs in at a form: the site's approval, and a wrong password across two fail-overs.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::response::Html;
use axum::routing::{get, post};
use quire_test_support::has_sandboxed_chromium;
use quire_tests::cluster::{TestCluster, settings};
use quire_tests::process::wait;
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);
const HOST: Ipv4Addr = Ipv4Addr::new(127, 79, 3, 1);

const OBJECTS: &str = "1.3.6.1.2.1.1.1.0|4|Form Printer\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.7\n\
    1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|FORM1234567";
const PROFILE: &str = "//! name: form\n//! version: 1\n//! match: object-id E.99999.7\n\
    //! allow: GET /form\n//! login: POST /enter\n//! logout: GET /leave\n\
    let p = login(`/form`); meter(`total`, count(html(p.html).select(`b`)[0].text), p.path);";
const FORM: &str =
    "<form method=post action=/enter><input type=password name=word><button>Log in</button></form>";

#[derive(Default)]
struct Logins {
    refused: AtomicU32,
    accepted: AtomicU32,
    ended: AtomicU32,
}

/// A printer that never answers its first wrong password, so that the test can kill the node that waits.
fn printer(logins: &Arc<Logins>) -> Router {
    let entering = Arc::clone(logins);
    let enter = move |body: String| async move {
        if body == "word=right-word" {
            entering.accepted.fetch_add(1, Ordering::SeqCst);
            return Html("<b>4711</b> <a href=/leave>Log out</a>");
        }
        if entering.refused.fetch_add(1, Ordering::SeqCst) == 0 {
            std::future::pending::<()>().await;
        }
        Html(FORM)
    };

    let leaving = Arc::clone(logins);
    let leave = move || async move {
        leaving.ended.store(leaving.accepted.load(Ordering::SeqCst), Ordering::SeqCst);
    };
    Router::new()
        .route("/form", get(|| async { Html(FORM) }))
        .route("/enter", post(enter))
        .route("/leave", get(leave))
}

fn device(cluster: &TestCluster) -> Result<Value> {
    cluster.list(&["devices"])?.pop().context("no device")
}

fn approvals(cluster: &TestCluster) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.quire_any(&["approvals", "--format", "json"])?.ok()?)?)
}

/// Kills the printer's node, waits until another has read the printer, and starts the first again.
fn fail_over(cluster: &mut TestCluster) -> Result<()> {
    let reader = device(cluster)?["node"].as_str().context("no node")?.to_owned();
    cluster.kill(&reader)?;

    wait("another node to read the printer", TIMEOUT, || {
        ensure!(device(cluster)?["node"] != reader.as_str(), "it is still with {reader}");
        cluster.quire_any(&["read", "FORM1234567", "--wait"])?.ok()
    })?;
    cluster.restart(&reader)?;
    cluster.await_all_alive()
}

#[test]
#[ignore = "full tier"]
fn wrong_form_password_is_sent_once_across_fail_overs_and_only_after_approval() -> Result<()> {
    if !has_sandboxed_chromium() {
        return Ok(());
    }

    let logins = Arc::new(Logins::default());
    let refused = || logins.refused.load(Ordering::SeqCst);
    let runtime = tokio::runtime::Runtime::new()?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind((HOST, 0)))?;
    let web = listener.local_addr()?.port();
    let router = printer(&logins);
    runtime.spawn(async move { axum::serve(listener, router).await });
    let agent = SnmprecAgent::start(SocketAddr::from((HOST, 0)), "public", OBJECTS)?;

    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let with_password = |password: &str| {
        let login = format!(
            "ports = [{web}]\n[[http_login]]\nsegment = \"{HOST}\"\nuser = \"meter\"\npassword = \"{password}\"\n"
        );
        settings(&["127.79.3.1/32"], agent.address.port(), 500).replace("chromium = false\n", &login)
    };
    cluster.apply(&with_password("wrong-word"))?;
    let profile = cluster.scratch("form.rhai");
    std::fs::write(&profile, PROFILE)?;
    cluster.quire_any(&["script", "put", "--now", &profile.display().to_string()])?.ok()?;

    let id = wait("a run without approval", TIMEOUT, || {
        let waiting = approvals(&cluster)?["waiting"][0].clone();
        ensure!(waiting["address"] == HOST.to_string(), "{waiting}");
        device(&cluster)?;
        Ok(waiting["id"].as_str().context("no id")?.to_owned())
    })?;
    ensure!(refused() == 0, "a login was sent without approval");

    // The node dies before it learns the result.
    cluster.quire_any(&["approvals", "approve", &id])?.ok()?;
    wait("the first login", TIMEOUT, || (refused() > 0).then_some(()).context("none"))?;
    fail_over(&mut cluster)?;
    ensure!(refused() == 1, "{} attempts", refused());

    cluster.quire_any(&["approvals", "retry"])?.ok()?;
    wait("the refusal", TIMEOUT, || {
        let all = approvals(&cluster)?;
        ensure!(all["failed_logins"][0]["what"] == "the printer refused the web login", "{all}");
        Ok(())
    })?;
    fail_over(&mut cluster)?;
    ensure!(refused() == 2, "{} attempts", refused());
    let doctor = cluster.quire_any(&["doctor"])?.stdout;
    ensure!(doctor.contains("quire approvals retry"), "{doctor}");

    cluster.apply(&with_password("right-word"))?;
    wait("the counter, and the logout", TIMEOUT, || {
        ensure!(device(&cluster)?["counters"]["total"] == 4711, "no counter");
        ensure!(
            logins.ended.load(Ordering::SeqCst) == logins.accepted.load(Ordering::SeqCst),
            "a session is open"
        );
        ensure!(approvals(&cluster)?["failed_logins"][0].is_null(), "the refusal is still listed");
        Ok(())
    })?;
    ensure!(refused() == 2, "{} attempts", refused());
    cluster.finish()
}

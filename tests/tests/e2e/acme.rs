//! The Web Admin's certificate from pebble, a real ACME server.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, Postgres, skip};
use quire_tests::cluster::{Programs, TRANSITION_TIMEOUT};
use quire_tests::process::{ChildProcess, free_tcp_port, wait};
use serde_json::json;

/// Returns the body of a page, trusting only the certificate authority `ca`.
fn get(url: &str, ca: &str) -> Result<String> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_certs_only([reqwest::Certificate::from_pem(ca.as_bytes())?]);
        Ok(client.timeout(TRANSITION_TIMEOUT).build()?.get(url).send().await?.text().await?)
    })
}

#[test]
#[ignore = "full tier"]
fn web_admin_orders_keeps_and_renews_its_acme_certificate() -> Result<()> {
    if !Path::new("/usr/bin/pebble").exists() {
        skip(Need::Tool, "pebble is not installed");
        return Ok(());
    }

    quire_proto::tls::install_provider();
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    let port = || free_tcp_port(Ipv4Addr::LOCALHOST.into());
    let acme = port()?;
    let management = port()?;
    let challenge = port()?;
    let console = port()?;

    let self_signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(path("cert"), self_signed.cert.pem())?;
    fs::write(path("key"), self_signed.signing_key.serialize_pem())?;
    let config = json!({"pebble": {"listenAddress": format!("127.0.0.1:{acme}"), "managementListenAddress": format!("127.0.0.1:{management}"),
        "certificate": path("cert"), "privateKey": path("key"), "httpPort": challenge, "tlsPort": challenge}});
    fs::write(path("config"), config.to_string())?;

    let args = ["PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "pebble", "-config", &path("config")];
    let pebble =
        ChildProcess::start("pebble", Path::new("/usr/bin/env"), &args, &dir.path().join("pebble.log"))?;
    let root = wait("pebble", TRANSITION_TIMEOUT, || {
        get(&format!("https://127.0.0.1:{management}/roots/0"), &self_signed.cert.pem())
    })?;

    let url = format!("https://localhost:{console}");
    let serve = |challenge: u16| {
        let line = format!(
            "serve --data-dir {} --listen 127.0.0.1:0 --console 127.0.0.1:{console} --console-url {url} --acme \
             --acme-directory https://127.0.0.1:{acme}/dir --acme-ca {} --acme-listen 127.0.0.1:{challenge}",
            path("admin"),
            path("cert")
        );
        let args: Vec<_> = line.split(' ').collect();
        ChildProcess::start(
            "admin",
            &Programs::find()?.path("quire-admin"),
            &args,
            &dir.path().join("admin.log"),
        )
    };

    let mut unreachable = serve(0)?;
    wait("the refusal", TRANSITION_TIMEOUT, || {
        ensure!(unreachable.log().contains("port 80 of localhost must lead to"), "{}", unreachable.log());
        Ok(())
    })?;
    unreachable.ensure_running()?;
    ensure!(get(&url, &root).is_err());
    unreachable.kill();

    let start_and_count_issued = || -> Result<usize> {
        let admin = serve(challenge)?;
        wait("a trusted certificate", TRANSITION_TIMEOUT, || {
            get(&format!("{url}/readyz"), &root).with_context(|| admin.tail())
        })?;
        Ok(pebble.log().matches("Issued certificate").count())
    };
    ensure!(start_and_count_issued()? == 1, "no certificate was ordered: {}", pebble.log());
    ensure!(start_and_count_issued()? == 1, "a restart ordered another certificate: {}", pebble.log());

    // A certificate that is still valid, in the last third of its lifetime.
    let mut old = rcgen::CertificateParams::new(["localhost".to_owned()])?;
    old.distinguished_name.push(rcgen::DnType::CommonName, "localhost");
    old.not_after = rcgen::date_time_ymd(i32::from(jiff::Timestamp::now().in_tz("UTC")?.year()) + 2, 1, 1);
    let old = old.signed_by(
        &self_signed.signing_key,
        &rcgen::Issuer::new(rcgen::CertificateParams::default(), &self_signed.signing_key),
    )?;

    let mut files = fs::read_dir(path("admin/acme"))?.flatten().map(|entry| entry.path());
    let file = files.find(|file| file.extension().is_some_and(|it| it == "pem")).context("no certificate")?;
    fs::write(file, old.pem() + self_signed.signing_key.serialize_pem().as_str())?;
    ensure!(start_and_count_issued()? == 2, "{}", pebble.log());

    // Two servers share a database. The challenge reaches only the second, whichever of them orders.
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let database = postgres.url("shared");
    let mut servers = Vec::new();
    for (name, challenge) in [("first", 0), ("second", challenge)] {
        fs::create_dir(path(name))?;
        fs::copy(path("admin/ca.pem"), dir.path().join(name).join("ca.pem"))?;

        let console = port()?;
        let line = format!(
            "serve --data-dir {} --database {database} --listen 127.0.0.1:0 --console 127.0.0.1:{console} \
             --console-url {url} --acme --acme-directory https://127.0.0.1:{acme}/dir --acme-ca {} \
             --acme-listen 127.0.0.1:{challenge}",
            path(name),
            path("cert")
        );
        let args: Vec<_> = line.split(' ').collect();
        let log = dir.path().join(format!("{name}.log"));
        let server = ChildProcess::start(name, &Programs::find()?.path("quire-admin"), &args, &log)?;
        servers.push((console, server));
    }

    for (console, server) in &servers {
        wait("the shared certificate", TRANSITION_TIMEOUT, || {
            get(&format!("https://localhost:{console}/readyz"), &root).with_context(|| server.tail())
        })?;
    }
    ensure!(pebble.log().matches("Issued certificate").count() == 3, "{}", pebble.log());
    Ok(())
}

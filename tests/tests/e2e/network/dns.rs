//! Tests of a cluster that uses host names while the first name server is silent and while all are, and of a Web Admin
//! whose name has several addresses.
//!
//! The test's thread has its own network, mount and host name, which the programs inherit.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use quire_test_support::smtp::SmtpMock;
use quire_tests::cluster::{Ports, ProgramPlacement, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{ChildProcess, wait};

use super::{BASE_SETTINGS, enter_namespaces, mount};

const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 10);
const MOVED_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const SILENT_SERVER: &str = "127.0.0.52";
const GOOD_SERVER: &str = "127.0.0.53";

const ALERT_SETTINGS: &str = r#"
[mail]
relay = "smtp://mail.corp.test:2525"
from = "quire@corp.test"
[[alert]]
name = "linked"
when = 'cluster.upstream == "connected"'
notify = ["mailto:it@corp.test", "webhook:https://hook.corp.test:2443/"]
"#;

/// Addresses by the first label of a name. Other names resolve to [`HOST`].
type Zone = Arc<Mutex<BTreeMap<String, Ipv4Addr>>>;

#[test]
#[ignore = "full tier"]
fn fail_over_and_restart_do_not_depend_on_dns() -> Result<()> {
    // On its own thread, because the runner may use this one for other tests.
    std::thread::spawn(run_with_failing_dns).join().unwrap()
}

#[test]
#[ignore = "full tier"]
fn upstream_link_skips_a_frozen_web_admin_server_and_one_without_its_database() -> Result<()> {
    std::thread::spawn(try_three_servers).join().unwrap()
}

fn try_three_servers() -> Result<()> {
    if !enter_namespaces()? {
        return Ok(());
    }

    let mut cluster = TestCluster::empty(HOST.into(), Ports::From(7000))?;
    let hosts = cluster.scratch("hosts");
    fs::write(&hosts, format!("{HOST} admin.corp.test\n"))?;
    mount(&["--bind", &hosts.display().to_string(), "/etc/hosts"])?;

    cluster.init("n1")?;
    cluster.start_admin()?;
    let connect = super::connect_file(&cluster, "site")?;
    cluster
        .quire_any(&["enroll", "--connect", &connect, "--upstream", "https://admin.corp.test:7010"])?
        .ok()?;
    cluster.await_upstream()?;

    // The resolver puts these first, because they share a longer prefix with the source address 127.0.0.1.
    let _frozen = TcpListener::bind("127.0.0.2:7010")?;
    let _empty = start_admin_without_database(&cluster, "127.0.0.3:7010")?;
    fs::write(
        &hosts,
        format!("127.0.0.2 admin.corp.test\n127.0.0.3 admin.corp.test\n{HOST} admin.corp.test\n"),
    )?;
    let dns_cache = cluster.node("n1")?.data.join("dns-cache.json");
    wait("the node to know all addresses", TRANSITION_TIMEOUT, || {
        // `doctor` looks the names up now.
        cluster.quire_any(&["doctor"])?;
        let known = fs::read_to_string(&dns_cache)?;
        ensure!(known.contains(r#"["127.0.0.2","127.0.0.3","127.0.0.10"]"#), "{known}");
        Ok(())
    })?;

    cluster.stop("n1")?;
    cluster.restart("n1")?;
    cluster.job("site", &["sweep"])?;
    cluster.stop_all().map(drop)
}

/// A second server with the keys of the cluster's Web Admin, which does not know the site.
fn start_admin_without_database(cluster: &TestCluster, listen: &str) -> Result<ChildProcess> {
    let data = cluster.scratch("empty-admin");
    fs::create_dir(&data)?;
    for file in ["ca.pem", "server.key"] {
        fs::copy(cluster.scratch("admin").join(file), data.join(file))?;
    }

    let args = [
        "serve",
        "--data-dir",
        &data.display().to_string(),
        "--listen",
        listen,
        "--console",
        "127.0.0.3:7000",
    ];
    let program = cluster.programs().path("quire-admin");
    let mut server =
        ChildProcess::start("empty-admin", &program, &args, &cluster.scratch("empty-admin.log"))?;
    wait("the second server to listen", TRANSITION_TIMEOUT, || {
        server.ensure_running()?;
        Ok(TcpStream::connect(listen)?)
    })?;
    Ok(server)
}

fn run_with_failing_dns() -> Result<()> {
    if !enter_namespaces()? {
        return Ok(());
    }

    nix::unistd::sethostname("collector")?;
    let mut cluster = TestCluster::empty(HOST.into(), Ports::From(7000))?;
    let resolv_conf = cluster.scratch("resolv.conf");
    let use_servers = |servers: &[&str]| {
        let lines: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
        fs::write(&resolv_conf, format!("search office.test\n{lines}"))
    };
    use_servers(&[GOOD_SERVER])?;
    mount(&["--bind", &resolv_conf.display().to_string(), "/etc/resolv.conf"])?;

    let _silent = UdpSocket::bind((SILENT_SERVER, 53))?;
    let zone = start_name_server()?;
    let mail = SmtpMock::start((HOST, 2525))?;
    let hook = record_first_message(2443)?;

    for (name, port) in [("n1", 7011), ("n2", 7012), ("n3", 7013)] {
        let environment = vec![("QUIRE_ADVERTISE".to_owned(), format!("{name}.corp.test:{port}").into())];
        cluster
            .set_placement(name, ProgramPlacement { host: IpAddr::V4(HOST), namespace: None, environment });
    }
    cluster.form(&["n1", "n2", "n3"])?;
    cluster.apply(BASE_SETTINGS)?;
    cluster.start_admin()?;
    ensure!(dns_findings(&cluster)?.contains("3 host names resolve quickly"));

    // Every lookup now takes 5 s.
    use_servers(&[SILENT_SERVER, GOOD_SERVER])?;
    cluster.apply(&format!("{BASE_SETTINGS}{ALERT_SETTINGS}"))?;
    let connect = super::connect_file(&cluster, "site")?;
    cluster
        .quire_any(&["enroll", "--connect", &connect, "--upstream", "https://admin.corp.test:7010"])?
        .ok()?;
    cluster.await_upstream()?;

    let findings = dns_findings(&cluster)?;
    ensure!(findings.contains("DNS is slow") && findings.contains("n2.corp.test"), "{findings}");
    await_text(|| mail.commands().join("\n") + "\n", "EHLO collector.office.test\n")?;
    await_text(|| hook.lock().unwrap().clone(), "hook.corp.test")?;
    for node in cluster.nodes() {
        wait("every node to look up the Web Admin", TRANSITION_TIMEOUT, || {
            ensure!(fs::read_to_string(node.data.join("dns-cache.json"))?.contains("admin.corp.test"));
            Ok(())
        })?;
    }

    use_servers(&[GOOD_SERVER])?;
    let _moved = move_the_web_admin(&mut cluster, &zone)?;

    // No lookup succeeds from here on, so all that follows uses the cache.
    use_servers(&[SILENT_SERVER])?;
    let first = cluster.leader()?;
    cluster.kill(&first)?;
    let second = await_link_of_another(&cluster, &first)?;
    cluster.restart(&first)?;
    cluster.await_all_alive()?;
    cluster.kill(&second)?;
    await_link_of_another(&cluster, &second)?;
    cluster.stop_all().map(drop)
}

/// Restarts the Web Admin at [`MOVED_HOST`], and waits until every node has cached the new address.
fn move_the_web_admin(cluster: &mut TestCluster, zone: &Zone) -> Result<ChildProcess> {
    cluster.kill_admin()?;
    zone.lock().unwrap().insert("admin".to_owned(), MOVED_HOST);
    let data = cluster.scratch("admin").display().to_string();
    let listen = format!("{MOVED_HOST}:7010");
    let program = cluster.programs().path("quire-admin");
    let log = cluster.scratch("moved.log");
    let moved =
        ChildProcess::start("moved", &program, &["serve", "--data-dir", &data, "--listen", &listen], &log)?;

    let job = cluster.job("site", &["sweep"])?;
    ensure!(job["closed_at"].is_string(), "the site reaches the new address: {job}");
    for node in cluster.nodes() {
        wait("every node to know the new address", TRANSITION_TIMEOUT, || {
            // `doctor` looks the names up now. A follower would do so within a minute.
            cluster.quire(&node.name, &["doctor"])?;
            ensure!(fs::read_to_string(node.data.join("dns-cache.json"))?.contains(&MOVED_HOST.to_string()));
            Ok(())
        })?;
    }
    Ok(moved)
}

fn dns_findings(cluster: &TestCluster) -> Result<String> {
    let report = cluster.quire_any(&["doctor", "--format", "json"])?.stdout;
    Ok(report.lines().filter(|line| line.contains(r#""check":"dns""#)).collect())
}

/// Waits until a node other than `dead` leads and is connected to the Web Admin, and returns its name.
fn await_link_of_another(cluster: &TestCluster, dead: &str) -> Result<String> {
    wait("another node to hold the link", TRANSITION_TIMEOUT, || {
        let upstream = cluster.status()?.upstream;
        ensure!(upstream.state == "connected", "{upstream:?}");
        let holder = upstream.holder.filter(|holder| holder != dead).context("the dead node holds it")?;
        let links = cluster.admin_list("links")?;
        ensure!(links.iter().any(|link| link["epoch"] == upstream.epoch), "{links:?}");
        Ok(holder)
    })
}

/// Answers queries for A records from the zone, and all others with no record.
fn start_name_server() -> Result<Zone> {
    let socket = UdpSocket::bind((GOOD_SERVER, 53))?;
    let zone = Zone::default();

    let shared = Arc::clone(&zone);
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            let name_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap();
            let label = String::from_utf8_lossy(&query[13..13 + usize::from(query[12])]).into_owned();
            let is_a = query[name_end + 2] == 1;

            let mut reply = query[..name_end + 5].to_vec();
            reply[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, u8::from(is_a), 0, 0, 0, 0]);
            if is_a {
                reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
                reply.extend(shared.lock().unwrap().get(&label).unwrap_or(&HOST).octets());
            }
            socket.send_to(&reply, client).unwrap();
        }
    });
    Ok(zone)
}

/// Records what each client sends first, and closes the connection.
fn record_first_message(port: u16) -> Result<Arc<Mutex<String>>> {
    let listener = TcpListener::bind((HOST, port))?;
    let heard = Arc::<Mutex<String>>::default();
    let shared = Arc::clone(&heard);

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut message = [0; 4096];
            let length = stream.read(&mut message);
            shared.lock().unwrap().push_str(&String::from_utf8_lossy(&message[..length.unwrap_or(0)]));
        }
    });
    Ok(heard)
}

fn await_text(received: impl Fn() -> String, text: &str) -> Result<()> {
    wait(text, TRANSITION_TIMEOUT, || {
        let heard = received();
        ensure!(heard.contains(text), "received {heard:?}");
        Ok(())
    })
}

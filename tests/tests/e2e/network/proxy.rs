//! The upstream link through tinyproxy, and through a proxy that intercepts TLS.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use quire_cluster::tls::{Acceptor, CertNames, ClusterCa, TlsIdentity, TlsKeyPair, TrustStore};
use quire_test_support::proxy::ProxyMock;
use quire_tests::cluster::{
    COMMAND_TIMEOUT, Ports, ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, unique_loopback,
};
use quire_tests::process::{ChildProcess, CommandOutput, free_tcp_port, run, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{BASE_SETTINGS, connect_file, tool};

const TINYPROXY: &str = "/usr/bin/tinyproxy";
const PASSWORD: &str = "s3cret-Pw";
const ENCODED_PASSWORD: &str = "s3cret%2DPw";

struct Tinyproxy {
    address: SocketAddr,
    process: ChildProcess,
}

impl Tinyproxy {
    /// Starts a proxy that requires a login and allows CONNECT only to the Web Admin's port.
    fn start(program: &Path, cluster: &TestCluster) -> Result<Tinyproxy> {
        let admin = cluster.admin().context("no Web Admin runs")?.listen;
        let host = admin.ip();
        let port = free_tcp_port(host)?;
        let allowed = admin.port();
        let config = cluster.scratch("tinyproxy.conf");
        fs::write(
            &config,
            format!("Listen {host}\nPort {port}\nConnectPort {allowed}\nBasicAuth ann {PASSWORD}\n"),
        )?;

        let args = ["-d", "-c", &config.display().to_string()];
        let mut process =
            ChildProcess::start("tinyproxy", program, &args, &cluster.scratch("tinyproxy.log"))?;
        let address = SocketAddr::new(host, port);
        wait("tinyproxy to listen", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            Ok(TcpStream::connect(address)?)
        })?;
        Ok(Tinyproxy { address, process })
    }

    fn url(&self, password: &str) -> String {
        format!("http://ann:{password}@{}", self.address)
    }

    fn tunnels(&self) -> usize {
        self.process.log().matches("Established connection to host").count()
    }

    /// Runs `action`, and waits for a new tunnel and a working link.
    fn expect_link(
        &self,
        cluster: &mut TestCluster,
        action: impl FnOnce(&mut TestCluster) -> Result<()>,
    ) -> Result<()> {
        let before = self.tunnels();
        action(cluster)?;
        wait("a tunnel", TRANSITION_TIMEOUT, || {
            ensure!(self.tunnels() > before, "{}", self.process.tail());
            Ok(())
        })?;
        cluster.job("site", &["sweep"]).map(drop)
    }
}

fn assert_fails(output: &CommandOutput, words: &[&str]) {
    let has_words = words.iter().all(|word| output.stderr.contains(word));
    assert!(output.code == 1 && has_words && !output.stderr.contains("s3cret"), "{words:?} in {output:?}");
}

#[test]
#[ignore = "full tier"]
fn upstream_proxy_setting_survives_a_failover_and_its_password_stays_hidden() -> Result<()> {
    let Some(program) = tool(TINYPROXY) else { return Ok(()) };
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.apply(BASE_SETTINGS)?;
    cluster.start_admin()?;
    let proxy = Tinyproxy::start(&program, &cluster)?;
    let (interceptor, hellos) = start_interceptor()?;
    let connect = connect_file(&cluster, "site")?;
    let enroll = |more: &[&str]| cluster.quire_any(&[&["enroll", "--connect", &connect], more].concat());

    let plain = format!("http://{}", proxy.address);
    assert_fails(&enroll(&["--proxy", &plain])?, &["407", "authentication is required"]);
    assert_fails(
        &enroll(&["--proxy", &proxy.url("s3cret-wrong")])?,
        &["authentication failed", "process list"],
    );
    let forbidden = ["--proxy", &proxy.url(PASSWORD), "--upstream", "https://127.0.0.1:1"];
    assert_fails(&enroll(&forbidden)?, &["403", "forbids CONNECT to 127.0.0.1:1"]);

    let intercepted = enroll(&["--proxy", &interceptor, "--upstream", "https://admin.dealer.invalid"])?;
    assert_fails(&intercepted, &["intercepts TLS", "Corp Inspection CA"]);
    let hello = hellos.lock().unwrap().clone();
    ensure!(hello.contains("admin.dealer.invalid") && !hello.contains("quire-admin"), "SNI in {hello:?}");

    let file = cluster.scratch("proxy.txt");
    fs::write(&file, format!("{}\n", proxy.url(ENCODED_PASSWORD)))?;
    let secret = format!("@{}", file.display());
    let enrolled = enroll(&["--proxy", &secret])?;
    ensure!(enrolled.stderr.is_empty() && enrolled.stdout.contains(&plain), "{enrolled:?}");
    cluster.await_upstream()?;
    ensure!(proxy.tunnels() >= 2, "enrolment and link: {}", proxy.process.tail());

    cluster.quire("n1", &["rotate", "key"])?.ok()?;
    let leader = cluster.leader()?;
    proxy.expect_link(&mut cluster, |cluster| cluster.kill(&leader))?;
    cluster.restart(&leader)?;
    cluster.await_all_alive()?;
    proxy.expect_link(&mut cluster, |cluster| {
        wait("the restarted node to lead", TRANSITION_TIMEOUT, || {
            cluster.quire(&leader, &["transfer-leader", &leader])?.ok()
        })
        .map(drop)
    })?;

    assert_fails(
        &cluster.quire_any(&["proxy", "set", &interceptor])?,
        &["intercepts TLS", "Nothing was changed"],
    );
    ensure!(cluster.quire_any(&["proxy"])?.ok()?.trim() == plain);
    cluster.quire_any(&["proxy", "set", &interceptor, "--force"])?.ok()?;
    for command in ["status", "doctor"] {
        wait(&format!("{command} to name the cause"), TRANSITION_TIMEOUT, || {
            let printed = cluster.quire_any(&[command])?.stdout;
            ensure!(printed.contains("intercepts TLS"), "{printed}");
            Ok(())
        })?;
    }

    proxy
        .expect_link(&mut cluster, |cluster| cluster.quire_any(&["proxy", "set", &secret])?.ok().map(drop))?;

    let paths = [cluster.scratch("n1"), cluster.scratch("n2"), cluster.log_of("n1"), cluster.log_of("n2")];
    let search = ["-rl".into(), "--devices=skip".into(), "s3cret".into()].into_iter().chain(paths);
    let found = run(Path::new("grep"), &search.collect::<Vec<_>>(), COMMAND_TIMEOUT)?;
    ensure!(found.code != 0 && found.stdout.is_empty(), "the password is in {found:?}");

    cluster.quire_any(&["proxy", "remove"])?.ok()?;
    drop(proxy);
    cluster.job("site", &["sweep"])?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn https_proxy_variable_is_used_unless_it_fails_or_no_proxy_exempts_the_host() -> Result<()> {
    let Some(program) = tool(TINYPROXY) else { return Ok(()) };
    let host = unique_loopback();
    let mut cluster = TestCluster::empty(host, Ports::Free)?;
    cluster.init("n1")?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    let proxy = Tinyproxy::start(&program, &cluster)?;

    let restart_with = |cluster: &mut TestCluster, variables: &[(&str, &str)]| {
        let environment = variables.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect();
        cluster.set_placement("n1", ProgramPlacement { host, namespace: None, environment });
        cluster.kill("n1").and_then(|()| cluster.restart("n1"))
    };

    let url = proxy.url(ENCODED_PASSWORD);
    let used = [("HTTPS_PROXY", ""), ("https_proxy", url.as_str()), ("NO_PROXY", "other.example")];
    proxy.expect_link(&mut cluster, |cluster| restart_with(cluster, &used))?;

    let tunnels = proxy.tunnels();
    let wrong = proxy.url("s3cret-wrong");
    for direct in
        [[("HTTPS_PROXY", url.as_str()), ("NO_PROXY", "127.0.0.0/8")], [("HTTPS_PROXY", &wrong), used[2]]]
    {
        restart_with(&mut cluster, &direct)?;
        cluster.job("site", &["sweep"])?;
        ensure!(proxy.tunnels() == tunnels, "{direct:?}: {}", proxy.process.tail());
    }

    let log = fs::read_to_string(cluster.log_of("n1"))?;
    ensure!(log.matches("HTTPS_PROXY is unusable").count() == 1 && !log.contains("s3cret"), "{log}");
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn webhooks_use_the_stored_proxy_unless_it_refuses() -> Result<()> {
    let Some(program) = tool(TINYPROXY) else { return Ok(()) };
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    let proxy = Tinyproxy::start(&program, &cluster)?;
    cluster.quire_any(&["proxy", "set", &proxy.url(ENCODED_PASSWORD), "--force"])?.ok()?;

    // The proxy admits the Web Admin's port. The site is not enrolled, so only a webhook can use the proxy.
    let port = cluster.admin().context("no Web Admin runs")?.listen.port();
    let allowed = TcpListener::bind((unique_loopback(), port))?;
    let refused = TcpListener::bind((unique_loopback(), 0))?;
    let targets =
        format!("'webhook:https://{}/', 'webhook:https://{}/'", allowed.local_addr()?, refused.local_addr()?);
    cluster.apply(&format!(
        "{BASE_SETTINGS}\n[[alert]]\nname = 'any'\nwhen = 'cluster.devices == 0'\nnotify = [{targets}]\n"
    ))?;

    for receiver in [allowed, refused] {
        receiver.set_nonblocking(true)?;
        wait("a TLS handshake", TRANSITION_TIMEOUT, || {
            let (stream, _) = receiver.accept()?;
            stream.set_read_timeout(Some(COMMAND_TIMEOUT))?;
            ensure!(stream.peek(&mut [0])? == 1, "only the probe has come");
            Ok(())
        })?;
    }

    ensure!(proxy.tunnels() >= 2, "probe and request: {}", proxy.process.tail());
    ensure!(!fs::read_to_string(cluster.log_of("n1"))?.contains("s3cret"));
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn webhooks_obey_no_proxy_as_the_link_does_and_stop_sending_a_refused_password() -> Result<()> {
    let host = unique_loopback();
    let proxy = ProxyMock::start((host, 0), |_| Err(407))?;
    let exempt = TcpListener::bind((host, 0))?;
    let exempt_address = exempt.local_addr()?;
    std::thread::spawn(move || exempt.incoming().for_each(drop));

    let mut cluster = TestCluster::empty(host, Ports::Free)?;
    let environment = [
        ("HTTPS_PROXY", format!("http://ann:{PASSWORD}@{}", proxy.address)),
        ("NO_PROXY", format!("a.example; *.corp.invalid {exempt_address}")),
    ];
    let environment = environment.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
    cluster.set_placement("n1", ProgramPlacement { host, namespace: None, environment });
    cluster.init("n1")?;
    let hosts = [&exempt_address.to_string(), "hooks.corp.invalid", "outside.invalid"];
    let targets = hosts.map(|host| format!("webhook:https://{host}/"));
    cluster.apply(&format!("{BASE_SETTINGS}[alerts]\nnotify = {targets:?}\n"))?;

    for _ in 0..4 {
        let output = cluster.quire_any(&["alerts", "test"])?;
        assert_fails(&output, &[&format!("the proxy http://{} answers 407", proxy.address)]);
    }

    ensure!(proxy.targets() == ["outside.invalid:443"; 2], "{:?}", proxy.targets());
    cluster.finish()
}

/// Starts a proxy that answers every CONNECT with a certificate of its own CA. Returns its URL, and the TLS
/// client hellos that it receives.
fn start_interceptor() -> Result<(String, Arc<Mutex<String>>)> {
    let ca = ClusterCa::generate("Corp Inspection CA")?;
    let key = TlsKeyPair::generate()?;
    let name = "admin.dealer.invalid";
    let names = CertNames { common_name: name.into(), dns: name.into(), uri: format!("https://{name}") };
    let leaf = ca.sign(&key.signing_request(name)?, &names, "2100-01-01T00:00:00Z".parse().unwrap())?;
    let identity = TlsIdentity::new(&[&leaf, ca.certificate()], &key)?;
    let acceptor = Acceptor::new(identity, TrustStore::new(&[ca.certificate()])?);

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let url = format!("http://{}", listener.local_addr()?);
    let hellos = Arc::<Mutex<String>>::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let shared = Arc::clone(&hellos);

    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let intercept = async {
                stream.set_nonblocking(true)?;
                let mut stream = tokio::net::TcpStream::from_std(stream)?;
                let mut buffer = [0; 4096];
                ensure!(stream.read(&mut buffer).await? > 0 && buffer.starts_with(b"CONNECT "));
                stream.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await?;
                let length = stream.peek(&mut buffer).await?;
                shared.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..length]));
                Ok(acceptor.accept(stream).await?)
            };
            // The client ends each handshake, because it does not trust the certificate.
            drop(runtime.block_on(intercept));
        }
    });
    Ok((url, hellos))
}

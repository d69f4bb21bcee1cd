//! Fail-over of three etcd members on loopback, for comparison.
//!
//! The time runs from the signal until a survivor leads and has committed a write, which is Quire's step "its claim is
//! committed". The write waits for the election, because a member would forward an earlier one to the lost leader.

use super::{BenchRow, RUN_TIMEOUT, http_client, median, peers};
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use quire_coordinator::raft::fast_election::SUSPECT_AFTER_BEATS;
use quire_coordinator::raft::timing::MIN_BEAT_MS;
use quire_tests::cluster::{TRANSITION_TIMEOUT, unique_loopback};
use quire_tests::process::{ChildProcess, free_tcp_port, run, wait};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// The same as that of `quire-failover`.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The silence after which Quire's voters campaign on a LAN: they wait, probe the leader, and wait again.
const QUIRE_SILENCE_MS: u64 = 2 * SUSPECT_AFTER_BEATS * MIN_BEAT_MS;

/// The rows for a leader that gets SIGKILL or SIGSTOP, at etcd's default timeouts and at Quire's.
pub(super) fn rows(fault: &str, signal: Signal, runs: usize, conditions: &str) -> Result<Vec<BenchRow>> {
    let what = format!("{fault}: a write is committed");
    let Some(program) = peers::find("etcd") else {
        return Ok(vec![BenchRow::absent(&what, "etcd", "not installed")]);
    };
    let version = run(&program, &["--version"], RUN_TIMEOUT)?.ok()?;
    let version = version.lines().next().unwrap_or_default();
    let like_quire =
        [format!("--heartbeat-interval={MIN_BEAT_MS}"), format!("--election-timeout={QUIRE_SILENCE_MS}")];

    let mut rows = Vec::new();
    for (who, flags) in [("etcd, defaults", &[][..]), ("etcd, Quire's timeouts", &like_quire[..])] {
        let mut cluster = EtcdCluster::start(&program, flags)?;
        let times: Vec<f64> = (0..runs).map(|_| cluster.measure_fault(signal)).collect::<Result<_>>()?;

        let min = times.iter().copied().fold(f64::INFINITY, f64::min);
        let max = times.iter().copied().fold(0.0, f64::max);
        let value = format!("{:.3} s median, {min:.3} least, {max:.3} most", median(times));
        rows.push(BenchRow::new(&what, who, value, &format!("{conditions}; {version} {}", flags.join(" "))));
    }
    Ok(rows)
}

struct EtcdMember {
    process: ChildProcess,
    args: Vec<String>,
    log: PathBuf,
    client_url: String,
}

struct EtcdCluster {
    members: Vec<EtcdMember>,
    program: PathBuf,
    client: reqwest::Client,
    runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl EtcdCluster {
    fn start(program: &Path, flags: &[String]) -> Result<EtcdCluster> {
        let dir = tempfile::tempdir().context("make a directory")?;
        let host = unique_loopback();
        let free_url = || free_tcp_port(host).map(|port| format!("http://{host}:{port}"));
        let peer_urls: Vec<String> = (0..MEMBERS).map(|_| free_url()).collect::<Result<_>>()?;
        let named_urls = Vec::from_iter(peer_urls.iter().enumerate().map(|(n, url)| format!("e{n}={url}")));

        let mut members = Vec::new();
        for (n, peer_url) in peer_urls.iter().enumerate() {
            let client_url = free_url()?;
            let mut args = vec![
                format!("--name=e{n}"),
                format!("--data-dir={}/e{n}", dir.path().display()),
                format!("--initial-cluster={}", named_urls.join(",")),
                format!("--listen-peer-urls={peer_url}"),
                format!("--initial-advertise-peer-urls={peer_url}"),
                format!("--listen-client-urls={client_url}"),
                format!("--advertise-client-urls={client_url}"),
            ];
            args.extend_from_slice(flags);

            let log = dir.path().join(format!("e{n}.log"));
            let process = ChildProcess::start("etcd", program, &args, &log)?;
            members.push(EtcdMember { process, args, log, client_url });
        }

        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("start tokio")?;
        Ok(EtcdCluster { members, program: program.to_owned(), client: http_client()?, runtime, _dir: dir })
    }

    /// Signals the leader, measures the seconds of the fail-over, and brings that member back.
    fn measure_fault(&mut self, signal: Signal) -> Result<f64> {
        let lost = self.await_settled()?;

        let began = Instant::now();
        self.members[lost].process.signal(signal);
        self.put(self.await_successor(lost)?)?;
        let seconds = began.elapsed().as_secs_f64();

        let member = &mut self.members[lost];
        if signal == Signal::SIGSTOP {
            member.process.signal(Signal::SIGCONT);
        } else {
            member.process = ChildProcess::start("etcd", &self.program, &member.args, &member.log)?;
        }
        Ok(seconds)
    }

    /// Waits until one member leads and all have applied a write, and returns the leader.
    fn await_settled(&mut self) -> Result<usize> {
        wait("etcd's members to follow one leader", TRANSITION_TIMEOUT, || {
            let mut leaders = Vec::new();
            for member in 0..MEMBERS {
                self.members[member].process.ensure_running()?;
                if self.leads(member)? {
                    leaders.push(member);
                }
            }

            ensure!(leaders.len() == 1, "the leaders are {leaders:?}");
            (0..MEMBERS).try_for_each(|member| self.put(member))?;
            ensure!(self.leads(leaders[0])?, "the leader has changed");
            Ok(leaders[0])
        })
    }

    fn await_successor(&self, lost: usize) -> Result<usize> {
        let began = Instant::now();
        while began.elapsed() < TRANSITION_TIMEOUT {
            for survivor in (0..MEMBERS).filter(|member| *member != lost) {
                if self.leads(survivor)? {
                    return Ok(survivor);
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        bail!("etcd has no leader after {TRANSITION_TIMEOUT:?}")
    }

    fn leads(&self, member: usize) -> Result<bool> {
        let status = self.call(member, "maintenance/status", &json!({}))?;
        let id = status["header"]["member_id"].as_str().context("etcd's status names no member")?;
        Ok(status["leader"] == id)
    }

    fn put(&self, member: usize) -> Result<()> {
        self.call(member, "kv/put", &json!({ "key": data_encoding::BASE64.encode(b"claim") })).map(drop)
    }

    /// Calls a method through etcd's JSON gateway.
    fn call(&self, member: usize, method: &str, request: &Value) -> Result<Value> {
        let url = format!("{}/v3/{method}", self.members[member].client_url);
        self.runtime.block_on(async {
            let response = self.client.post(url).json(request).send().await?;
            Ok(response.error_for_status()?.json().await?)
        })
    }
}

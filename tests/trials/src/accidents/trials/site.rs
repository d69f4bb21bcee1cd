//! The site of a trial: nodes `n1`, `n2`, ... on a switch, a Web Admin, and printers in three address ranges. `n1` leads at first.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use crate::accidents::wires::{CutDirection, DEVICES, PORTS, SwitchedNetwork};
use quire_tests::cluster::{TestCluster, settings, unique_loopback};
use quire_tests::lab::ResponderProcess;
use quire_tests::process::wait;
use quire_tests::responder::{ResponderAccess, ResponderSpec};

pub(super) const RANGES: [&str; 3] = ["10.76.0.0/24", "10.76.1.0/24", "10.76.2.0/24"];
const SPEC: ResponderSpec = ResponderSpec {
    port: 161,
    first: Ipv4Addr::new(10, 76, 0, 0),
    addresses: 768,
    every: 32,
    devices: 24,
    delay: 0,
    loss: 0,
    answers: 0,
    supplies: 0,
    record: false,
    seed: 1,
    access: ResponderAccess::Public,
};
const RATE: u32 = 2_000;
const TIMEOUT: Duration = Duration::from_secs(150);
/// Extra pause after a failed poll, because each poll runs a listing on a machine that is already busy.
const POLL_PAUSE: Duration = Duration::from_millis(400);

/// The error of a trial that this machine cannot run. The skip is recorded already.
#[derive(Debug)]
pub(super) struct Skipped;

impl std::fmt::Display for Skipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("skipped")
    }
}

pub(super) struct TrialSite {
    pub(super) cluster: TestCluster,
    _printers: ResponderProcess,
    pub(super) wires: SwitchedNetwork,
    pub(super) nodes: Vec<String>,
}

pub(super) fn poll<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    wait(what, TIMEOUT, || check().inspect_err(|_| std::thread::sleep(POLL_PAUSE)))
}

pub(super) fn text<'v>(row: &'v Value, key: &str) -> &'v str {
    row[key].as_str().unwrap_or_default()
}

impl TrialSite {
    /// Creates the network for `count` nodes and starts the printers. No node runs yet.
    pub(super) fn wire(count: usize) -> Result<TrialSite> {
        let nodes: Vec<String> = (1..=count).map(|n| format!("n{n}")).collect();
        let names: Vec<&str> = nodes.iter().map(String::as_str).collect();
        let wires = SwitchedNetwork::start(&names, 1)?.context(Skipped)?;

        let mut cluster = TestCluster::empty(unique_loopback(), PORTS)?;
        for name in wires.ends() {
            cluster.set_placement(name, wires.placement(name)?);
        }

        let _printers =
            ResponderProcess::start(Some(&wires.namespace(DEVICES)), SPEC, &cluster.scratch(""), DEVICES)?;
        Ok(TrialSite { cluster, _printers, wires, nodes })
    }

    /// A working site of three voters. With `has_branch`, only `n3` can read the last range.
    pub(super) fn of_three(has_branch: bool) -> Result<TrialSite> {
        let mut site = TrialSite::wire(3)?;
        site.form(&[&[], if has_branch { &["--zone", "branch"] } else { &[] }], 3)?;
        site.start_work(has_branch)?;
        Ok(site)
    }

    /// Starts `n1`, joins one further node for each entry of `flags`, and waits for this many voters.
    pub(super) fn form(&mut self, flags: &[&[&str]], voters: usize) -> Result<()> {
        self.cluster.init("n1")?;
        for (name, flags) in self.nodes[1..].iter().zip(flags) {
            self.cluster.join_with(name, flags)?;
        }

        self.cluster.await_voters(voters)?;
        self.cluster.await_all_alive()
    }

    /// Enrols the site, applies the settings, and waits until the Web Admin has readings of all printers. With
    /// `has_branch`, the last range is in the zone `branch`.
    pub(super) fn start_work(&mut self, has_branch: bool) -> Result<()> {
        self.cluster.start_admin()?;
        self.cluster.enroll("trial")?;

        let since = Timestamp::now();
        let last = format!("{:?}", RANGES[2]);
        let zoned =
            if has_branch { format!("{{ prefix = {last}, zone = \"branch\" }}") } else { last.clone() };
        self.cluster.apply(&settings(&RANGES, SPEC.port, RATE).replace(&last, &zoned))?;
        self.await_printers_read(since)?;

        // A busy machine may have caused an election.
        poll("n1 to lead", || {
            if self.cluster.leader()? != "n1" {
                self.cluster.quire_any(&["transfer-leader", "n1"])?.ok()?;
            }
            ensure!(self.cluster.status()?.upstream.holder.as_deref() == Some("n1"), "it has no link");
            Ok(())
        })?;

        if std::env::var_os("QUIRE_TRIAL_STEADY").is_some() {
            std::thread::sleep(super::idle::SETTLE_TIME);
        }
        Ok(())
    }

    pub(super) fn cut(&self, one: &str, other: &str, is_cut: bool) -> Result<()> {
        self.wires.cut(one, &[other.to_owned()], CutDirection::Both, is_cut)
    }

    /// The addresses of the printers whose latest reading at the Web Admin is from the hour after `since`.
    fn read_since(&self, since: Timestamp) -> Result<Vec<String>> {
        let is_later = |device: &&Value| {
            text(device, "metered_at")
                .parse()
                .is_ok_and(|at: Timestamp| (since..since + Duration::from_secs(3_600)).contains(&at))
        };

        let devices = self.cluster.admin_list("devices")?;
        Ok(devices.iter().filter(is_later).map(|device| text(device, "address").to_owned()).collect())
    }

    fn await_printers_read(&self, since: Timestamp) -> Result<()> {
        poll("new readings of all printers at the Web Admin", || {
            let read = self.read_since(since)?.len();
            ensure!(read == SPEC.devices as usize, "{read} of {} came", SPEC.devices);
            Ok(())
        })
    }

    /// Waits for new readings of all printers at the Web Admin. Returns the time until it had one of each range.
    pub(super) fn await_readings(&self) -> Result<Duration> {
        let start = Instant::now();
        let since = Timestamp::now();
        poll("new readings of all ranges at the Web Admin", || {
            let read = self.read_since(since)?;
            let ranges: BTreeSet<_> = read.iter().map(|address| address.split('.').nth(2)).collect();
            ensure!(ranges.len() == RANGES.len(), "{} of {} printers came", read.len(), SPEC.devices);
            Ok(())
        })?;
        let took = start.elapsed();

        self.await_printers_read(Timestamp::now())?;
        Ok(took)
    }

    /// Waits until `asked` names a leader among `wanted`, and returns the term.
    pub(super) fn await_leader(&self, asked: &str, wanted: &[&str]) -> Result<u64> {
        poll(&format!("one of {wanted:?} to lead"), || {
            let status = self.cluster.status_of(asked)?;
            ensure!(status.leader.as_deref().is_some_and(|leader| wanted.contains(&leader)), "{status:?}");
            Ok(status.term)
        })
    }

    pub(super) fn voters(&self) -> Result<Vec<String>> {
        let members = self.cluster.status()?.members;
        Ok(members.into_iter().filter(|member| member.role == "voter").map(|member| member.name).collect())
    }

    /// Waits until `doctor` on a node has a finding of this state with these words. `|` separates alternatives.
    pub(super) fn await_finding(&self, node: &str, state: &str, words: &str) -> Result<()> {
        let is_wanted = |finding: Value| {
            finding["state"] == state
                && words.split('|').any(|phrase| text(&finding, "what").contains(phrase))
        };

        poll(&format!("doctor to say `{words}`"), || {
            let output = self.cluster.quire(node, &["doctor", "--format", "json"])?;
            let mut findings =
                output.stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            ensure!(findings.any(is_wanted), "{}", output.stdout);
            ensure!(state != "problem" || output.code == 1, "it exits with {}", output.code);
            Ok(())
        })
    }

    /// Requires that the Web Admin has each reading of this node's tables once, and stops everything.
    pub(super) fn finish(self, node: &str) -> Result<()> {
        let local = self.cluster.list_of(node, &["readings"])?;
        poll("each reading to be at the Web Admin once", || {
            let upstream = self.cluster.admin_list("readings")?;
            let ids: BTreeSet<&str> = upstream.iter().map(|row| text(row, "id")).collect();
            let missing = local.iter().filter(|row| !ids.contains(text(row, "id"))).count();
            ensure!(
                missing == 0 && ids.len() == upstream.len(),
                "{missing} are missing; {} rows have {} ids",
                upstream.len(),
                ids.len()
            );
            Ok(())
        })?;

        self.cluster.finish()
    }
}

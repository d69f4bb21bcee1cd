//! Trials of what a hypervisor does to machines from one template: restores, drills, clones and moves.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use nix::sched::{CloneFlags, unshare};

use super::{LASTING, LISTED, TemplateTrial, on_own_thread, poll, text};
use crate::accidents::wires::DEVICES;
use quire_tests::cluster::COMMAND_TIMEOUT;
use quire_tests::netns::{in_netns, ip};
use quire_tests::process::{copy, run};

/// The time between the backups of two machines.
const BACKUP_GAP: Duration = Duration::from_secs(8);
const RECOVER: &[&str] = &["recover", "--i-have-lost-quorum"];

impl TemplateTrial {
    fn back_up_in_turn(&self, machines: [&str; 3]) -> Result<()> {
        for machine in machines {
            drop(fs::remove_dir_all(self.site.cluster.scratch(&format!("{machine}.snapshot"))));
            self.take_snapshots(&[machine])?;
            sleep(BACKUP_GAP);
        }
        Ok(())
    }

    /// Gives `machine` the disk of another's snapshot.
    fn clone_disk(&self, original: &str, machine: &str) -> Result<()> {
        copy(&self.site.cluster.scratch(&format!("{original}.snapshot")), &self.data(machine)?)
    }

    /// Boots a machine without `--name`. The calling thread gets that host name too.
    fn boot_as_host(&mut self, machine: &str, host_name: &str) -> Result<()> {
        unshare(CloneFlags::CLONE_NEWUTS).context("get a host name of its own")?;
        run(Path::new("hostname"), &[host_name], COMMAND_TIMEOUT)?.ok()?;
        self.boot_with(machine, &[])
    }

    fn ip(&self, machine: &str, command: &str) -> Result<()> {
        ip(&format!("-n {} {command}", self.site.wires.namespace(machine))).map(drop)
    }

    /// Waits until `status` prints these words, as its result or its error.
    fn await_status(&self, machine: &str, words: &str) -> Result<()> {
        poll(&format!("the status of {machine} to say `{words}`"), || {
            let output = self.site.cluster.quire(machine, &["status"])?;
            ensure!(output.stdout.contains(words) || output.stderr.contains(words), "{output:?}");
            Ok(())
        })
    }

    /// The number of readings that `machine` has made in that time. None may be stored twice.
    pub(super) fn count_readings(&self, machine: &str, during: &Range<Timestamp>) -> Result<usize> {
        let mut readings = BTreeSet::new();
        for row in self.site.cluster.list(&["readings"])?.iter().filter(|row| row["node"] == machine) {
            let at: Timestamp = text(row, "at").parse()?;
            ensure!(
                !during.contains(&at) || readings.insert((text(row, "device").to_owned(), at)),
                "stored twice: {row}"
            );
        }
        Ok(readings.len())
    }
}

/// All machines return to backups that were taken one after the other, in either order.
pub(crate) fn all_restored() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.site.start_work(false)?;

    let mut longest = Duration::ZERO;
    for order in [LISTED, ["n3", "n2", "n1"]] {
        trial.back_up_in_turn(order)?;
        LISTED.iter().try_for_each(|machine| trial.revert(machine))?;
        LISTED.iter().try_for_each(|machine| trial.boot(machine))?;

        longest = longest.max(trial.site.await_readings()?);
        LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;
    }

    let audit = trial.site.cluster.list(&["audit"])?;
    let is_from_newest =
        |row: &serde_json::Value| row["by"] == "healing" && text(row, "what").contains("with n3");
    ensure!(audit.iter().any(is_from_newest), "{audit:?}");
    trial.site.finish("n1").map(|()| longest)
}

/// One machine is not restored at first. The others name the cause, and one command on one node is enough: first on a node that
/// runs, then on one that was refused.
pub(crate) fn restored_without_a_voter() -> Result<Duration> {
    const CAUSE: &str = "restored from backups";
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.site.start_work(false)?;
    trial.back_up_in_turn(LISTED)?;

    let mut longest = Duration::ZERO;
    for survivor in ["n3", "n2"] {
        LISTED.iter().try_for_each(|machine| trial.revert(machine))?;
        ["n2", "n3"].iter().try_for_each(|machine| trial.boot(machine))?;
        ["n2", "n3"].iter().try_for_each(|machine| trial.await_status(machine, CAUSE))?;
        let doctor = trial.site.cluster.quire("n3", &["doctor"])?.stdout;
        ensure!(doctor.contains(CAUSE) && !doctor.contains("firewall"), "{doctor}");

        if survivor == "n2" {
            trial.destroy("n3")?;
            trial.boot("n3")?;
        }
        trial.site.cluster.quire(survivor, RECOVER)?.ok()?;
        trial.boot("n1")?;
        longest = longest.max(trial.site.await_readings()?);
        trial.await_whole("n1", 3)?;
    }
    trial.site.finish("n1").map(|()| longest)
}

/// Two machines return to backups of different times, while the third keeps running.
pub(crate) fn two_restored() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.site.start_work(false)?;
    trial.back_up_in_turn(LISTED)?;

    ["n1", "n2"].iter().try_for_each(|machine| trial.revert(machine))?;
    ["n1", "n2"].iter().try_for_each(|machine| trial.boot(machine))?;
    let took = trial.site.await_readings()?;
    LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;

    ensure!(!trial.has_set_aside("n3")?, "the newest data was given up");
    trial.site.finish("n3").map(|()| took)
}

/// The host of two machines fails, and the operator recovers the third. The two then boot together, and are a former majority.
pub(crate) fn majority_returns_after_recover() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.site.start_work(false)?;

    ["n1", "n2"].iter().try_for_each(|machine| trial.site.cluster.kill(machine))?;
    poll("n3 to be without a quorum", || {
        ensure!(!trial.site.cluster.status_of("n3")?.quorum, "it has one");
        Ok(())
    })?;
    trial.site.cluster.quire("n3", RECOVER)?.ok()?;
    let took = trial.site.await_readings()?;

    ["n1", "n2"].iter().try_for_each(|machine| trial.boot(machine))?;
    LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;
    trial.site.await_readings()?;

    ensure!(!trial.has_set_aside("n3")?, "the recovered data was given up");
    trial.site.finish("n3").map(|()| took)
}

/// Copies of all machines reach the Web Admin, but neither the site nor a printer, and are then deleted. From backups of
/// different times, the copy recovers first.
pub(crate) fn drill(is_from_backups: bool) -> Result<Duration> {
    const COPIES: [&str; 3] = ["n4", "n5", "n6"];
    let mut trial = TemplateTrial::start(6, 3)?;
    trial.site.start_work(false)?;
    if is_from_backups {
        trial.back_up_in_turn(LISTED)?;
    } else {
        trial.take_snapshots(&LISTED)?;
    }

    trial.peers = "10.79.0.4,10.79.0.5,10.79.0.6".to_owned();
    for (original, machine) in LISTED.into_iter().zip(COPIES) {
        LISTED.iter().chain(&[DEVICES]).try_for_each(|other| trial.site.cut(machine, other, true))?;
        trial.clone_disk(original, machine)?;
        trial.boot_with(machine, &["--name", original])?;
    }

    trial.await_whole("n4", 3)?;
    poll("the Web Admin to notice the copy", || {
        let sites = trial.site.cluster.quire_admin(&["site", "list", "--format", "json"])?.ok()?;
        ensure!(sites.contains("copies_seen_at"), "{sites}");
        Ok(())
    })?;
    // One says that a copy "has" the link, and the other that two "have" reached the Web Admin.
    ["n1", "n4"].iter().try_for_each(|machine| trial.await_status(machine, "of this cluster ha"))?;

    COPIES.iter().try_for_each(|machine| trial.destroy(machine))?;
    let took = trial.site.await_readings()?;
    trial.site.finish("n1").map(|()| took)
}

/// One clone boots under a host name of its own, and one under its original's. That is then switched off, and a third boots.
pub(crate) fn clone() -> Result<Duration> {
    on_own_thread(|| {
        let mut trial = TemplateTrial::wire(6)?;
        LISTED.iter().try_for_each(|machine| trial.boot_as_host(machine, machine))?;
        trial.await_whole("n3", 3)?;
        trial.take_snapshots(&["n3"])?;
        ["n4", "n5", "n6"].iter().try_for_each(|machine| trial.clone_disk("n3", machine))?;

        let began = Instant::now();
        trial.boot_as_host("n4", "n4")?;
        trial.boot_as_host("n5", "n3")?;
        trial.await_whole("n4", 4)?;
        let took = began.elapsed();
        trial.await_alert("n1", "10.79.0.5:7440 is a clone")?;

        ["n3", "n5"].iter().try_for_each(|machine| trial.site.cluster.kill(machine))?;
        trial.boot_as_host("n5", "n3")?;
        trial.boot_as_host("n6", "n6")?;
        sleep(LASTING + LASTING / 2);

        trial.boot_as_host("n3", "n3")?;
        poll("five live members", || {
            let members = trial.site.cluster.status_of("n3")?.members;
            let alive = members.iter().filter(|member| member.alive).map(|member| member.name.as_str());
            ensure!(BTreeSet::from_iter(alive) == ["n1", "n2", "n3", "n4", "n6"].into(), "{members:?}");
            Ok(())
        })?;
        ensure!(!trial.has_set_aside("n3")? && trial.joins("n1")? == 4, "the original has lost its place");
        trial.site.cluster.finish().map(|()| took)
    })
}

/// All machines, also an unlisted one, boot in another subnet. First DNS follows, and then the operator lists the addresses.
pub(crate) fn all_moved() -> Result<Duration> {
    on_own_thread(|| {
        let mut trial = TemplateTrial::wire(4)?;
        let machines = trial.site.nodes.clone();
        trial.list_by_name()?;
        machines.iter().try_for_each(|machine| trial.boot(machine))?;
        machines.iter().try_for_each(|machine| trial.await_whole(machine, 4))?;

        let mut longest = Duration::ZERO;
        for (subnet, has_names) in [("10.79.1", true), ("10.79.2", false)] {
            machines.iter().try_for_each(|machine| trial.site.cluster.kill(machine))?;
            for (host, machine) in (1..).zip(&machines) {
                trial.ip(machine, "addr flush dev lan0")?;
                trial.ip(machine, &format!("addr add {subnet}.{host}/24 dev lan0"))?;
            }
            trial.peers = format!("{subnet}.1,{subnet}.2,{subnet}.3");
            if has_names {
                trial.list_by_name()?;
            }

            let began = Instant::now();
            machines.iter().try_for_each(|machine| trial.boot(machine))?;
            poll("the new addresses", || {
                let members = trial.site.cluster.list_of("n4", &["members"])?;
                ensure!(
                    members.iter().all(|member| text(member, "address").starts_with(subnet)),
                    "{members:?}"
                );
                Ok(())
            })?;
            trial.await_whole("n4", 4)?;
            longest = longest.max(began.elapsed());
        }

        ensure!(trial.joins("n1")? == 3, "a node has given up its data");
        trial.site.cluster.finish().map(|()| longest)
    })
}

/// After a power cut, DHCP gives each machine the address of another.
pub(crate) fn addresses_exchanged() -> Result<Duration> {
    const ADDRESSES: [(&str, &str); 3] = [("n1", "10.79.0.2"), ("n2", "10.79.0.3"), ("n3", "10.79.0.1")];
    let mut trial = TemplateTrial::start(3, 3)?;
    LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;

    LISTED.iter().try_for_each(|machine| trial.site.cluster.kill(machine))?;
    for (machine, address) in ADDRESSES {
        trial.ip(machine, "addr flush dev lan0")?;
        trial.ip(machine, "neigh flush dev lan0 nud all")?;
        trial.ip(machine, &format!("addr add {address}/24 dev lan0"))?;
    }

    let began = Instant::now();
    LISTED.iter().try_for_each(|machine| trial.boot(machine))?;
    poll("the new addresses", || {
        let members = trial.site.cluster.list_of("n1", &["members"])?;
        for (name, address) in ADDRESSES {
            let member = members.iter().find(|member| member["name"] == name);
            ensure!(member.is_some_and(|member| text(member, "address").starts_with(address)), "{members:?}");
        }
        Ok(())
    })?;
    LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;
    let took = began.elapsed();

    ensure!(trial.joins("n1")? == 2, "a node has given up its data");
    trial.site.cluster.finish().map(|()| took)
}

/// A branch is reverted to before two reboots, and reads while its line is down. Those readings arrive, each once.
pub(crate) fn branch_reverted() -> Result<Duration> {
    const BRANCH: &[&str] = &["--name", "n4", "--zone", "branch", "--vote", "never"];
    let mut trial = TemplateTrial::start(4, 3)?;
    trial.boot_with("n4", BRANCH)?;
    trial.await_whole("n4", 4)?;
    trial.site.start_work(true)?;

    trial.take_snapshots(&["n4"])?;
    for _ in 0..2 {
        trial.site.cluster.kill("n4")?;
        trial.boot_with("n4", BRANCH)?;
        trial.site.await_readings()?;
    }

    trial.revert("n4")?;
    LISTED.iter().try_for_each(|other| trial.site.cut("n4", other, true))?;
    let cut_at = Timestamp::now();
    trial.boot_with("n4", BRANCH)?;
    sleep(2 * LASTING);
    let while_cut = cut_at..Timestamp::now();

    LISTED.iter().try_for_each(|other| trial.site.cut("n4", other, false))?;
    let took = trial.site.await_readings()?;
    // The branch has eight printers, and reads each every 10 s.
    let count = trial.count_readings("n4", &while_cut)?;
    ensure!(count >= 16, "{count} readings of that time");
    trial.site.finish("n1").map(|()| took)
}

/// A branch is off while all voters are rebuilt, and boots with a new address. It keeps its data.
pub(crate) fn branch_misses_rebuild() -> Result<Duration> {
    const BRANCH: &[&str] = &["--name", "n4", "--zone", "branch", "--vote", "never"];
    let mut trial = TemplateTrial::start(4, 3)?;
    trial.boot_with("n4", BRANCH)?;
    trial.await_whole("n4", 4)?;

    trial.site.cluster.kill("n4")?;
    for machine in LISTED {
        trial.destroy(machine)?;
        trial.boot(machine)?;
        poll("its readiness", || {
            ensure!(trial.http_status(machine, "/readyz")? == 200, "it is not ready");
            Ok(())
        })?;
    }

    let old_address = trial.site.wires.host("n4")?.to_string();
    let subnet = old_address.rsplit_once('.').context("no IPv4 address")?.0;
    trial.ip("n4", "addr flush dev lan0")?;
    trial.ip("n4", &format!("addr add {subnet}.77/24 dev lan0"))?;

    let began = Instant::now();
    trial.boot_with("n4", BRANCH)?;
    trial.await_whole("n4", 4)?;
    let took = began.elapsed();

    ensure!(!trial.has_set_aside("n4")?, "the branch has given up its data");
    trial.site.cluster.finish().map(|()| took)
}

/// A backup is restored with an IPv6 address, and empty machines join it.
pub(crate) fn restored_with_ipv6() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    let backup = trial.site.cluster.scratch("backup").display().to_string();
    trial.site.cluster.quire("n1", &["backup", &backup])?.ok()?;
    for (host, machine) in (1..).zip(LISTED) {
        trial.destroy(machine)?;
        trial.ip(machine, &format!("addr add fd00::{host}/64 dev lan0 nodad"))?;
    }
    trial.peers = "fd00::1,fd00::2,fd00::3".to_owned();

    let data = trial.data("n1")?.display().to_string();
    let programs = trial.site.cluster.programs();
    let restore = ["--data-dir", &data, "restore", &backup, "--name", "n1", "--advertise", "[fd00::1]:7440"];
    in_netns(Some(&trial.site.wires.namespace("n1")), || programs.quire(&restore))??.ok()?;

    let began = Instant::now();
    LISTED.iter().try_for_each(|machine| trial.boot(machine))?;
    trial.await_whole("n1", 3)?;
    let took = began.elapsed();
    trial.site.cluster.finish().map(|()| took)
}

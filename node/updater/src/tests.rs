//! The installer with real files and the real client. A program is a text file with its version, and the service is simulated.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::{fs, io};

use jiff::Timestamp;
use quire_release::{
    KeyReplacement, PublisherKeyPair, ReleaseFile, ReleaseManifest, SignedManifest, Version, this_platform,
};
use tempfile::TempDir;

use crate::installer::ReleaseInstaller;
use crate::programs::ProgramFiles;
use crate::protocol::{POLICY_FILE, STATUS_FILE, TrialHealth, write_json};
use crate::service::NodeService;
use crate::trial::{ReleaseTrial, TrialVerdict};
use crate::{InstallPhase, InstallRequest, InstallStatus, UpdaterClient, UpdaterPolicy};

const OLD: &str = "1.9.0";
const NEW: &str = "1.10.0";
const CRASHING: &str = "1.10.0 crashes";
const ID: &str = "first";
const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

fn publisher(seed: u8) -> PublisherKeyPair {
    PublisherKeyPair::from_seed(&[seed; 32]).unwrap()
}

fn version_in(program: &str) -> Version {
    program.split(' ').next().unwrap().parse().unwrap()
}

fn manifest(program: &str) -> ReleaseManifest {
    ReleaseManifest {
        version: version_in(program),
        platform: this_platform(),
        upgrades_from: version_in(OLD),
        expires: Timestamp::MAX,
        publisher: publisher(1).public(),
        spare: None,
        replacements: Vec::new(),
        program: ReleaseFile::describe("quire", program.as_bytes()).unwrap(),
        installer: None,
    }
}

/// A machine with a node, the updater's directories and a simulated service.
struct Machine {
    root: TempDir,
    client: UpdaterClient,
    /// The program that the service has started.
    running: RefCell<Option<String>>,
    /// Counts the moments before and after each stop and start.
    moments: Cell<u32>,
    /// The moment at which the updater is killed, by a panic; 0 for never.
    kill_at: Cell<u32>,
    is_shutting_down: Cell<bool>,
}

impl NodeService for &Machine {
    fn stop(&self) -> io::Result<()> {
        self.set_running(None);
        Ok(())
    }

    fn start(&self) -> io::Result<()> {
        if self.is_shutting_down.get() {
            return Err(io::Error::other("the system is shutting down"));
        }
        let program = self.running.borrow().clone().unwrap_or(fs::read_to_string(self.programs().current)?);
        assert!(program != NEW || self.client.is_on_trial(), "a new program must know of its trial");
        self.set_running(Some(program));
        Ok(())
    }

    fn process(&self) -> io::Result<Option<u32>> {
        let is_running = self.running.borrow().as_deref().is_some_and(|program| program != CRASHING);
        Ok(is_running.then(std::process::id))
    }

    fn is_stopped(&self) -> bool {
        self.is_shutting_down.get()
    }

    fn version_of(&self, program: &Path) -> anyhow::Result<Version> {
        Ok(version_in(&fs::read_to_string(program)?))
    }
}

impl Machine {
    /// A machine that runs [`OLD`], whose node has staged and requested `program` and reports good health.
    fn with_request(program: &str) -> Machine {
        let root = TempDir::new().unwrap();
        let [data_dir, updater_dir, _] = ["data", "updater", "bin"].map(|name| {
            fs::create_dir(root.path().join(name)).unwrap();
            root.path().join(name)
        });
        let client = UpdaterClient::at(&data_dir, &updater_dir);

        let policy = UpdaterPolicy {
            keys: vec![publisher(1).public()],
            data_dir,
            trial_seconds: 30,
            settle_seconds: 3,
        };
        write_json(&updater_dir, POLICY_FILE, &policy).unwrap();

        let running = RefCell::new(Some(OLD.to_owned()));
        let machine = Machine {
            root,
            client,
            running,
            moments: Cell::new(0),
            kill_at: Cell::new(0),
            is_shutting_down: Cell::new(false),
        };

        fs::write(machine.programs().current, OLD).unwrap();
        fs::write(machine.client.staged_program().unwrap(), program).unwrap();
        machine.request(publisher(1).sign(&manifest(program)).unwrap());
        machine.client.report_health(ID, None).unwrap();
        machine
    }

    fn request(&self, release: SignedManifest) {
        self.client.request(&InstallRequest { id: ID.to_owned(), release }).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn programs(&self) -> ProgramFiles {
        ProgramFiles::in_directory(&self.path("bin"))
    }

    fn set_running(&self, program: Option<String>) {
        let pass_moment = || {
            self.moments.set(self.moments.get() + 1);
            assert_ne!(self.moments.get(), self.kill_at.get(), "the simulated kill");
        };
        pass_moment();
        self.running.replace(program);
        pass_moment();
    }

    /// Starts an updater, and ends it after this many steps.
    fn run(&self, steps: u32) -> Option<InstallStatus> {
        let mut installer = ReleaseInstaller::open(self, &self.path("updater"), self.programs()).unwrap();
        (0..steps).for_each(|_| drop(installer.step(NOW)));
        self.client.status().unwrap()
    }

    #[track_caller]
    fn assert_ends(&self, phase: InstallPhase, program: &str, reason: &str) {
        let status = self.run(100).unwrap();
        assert!(status.phase == phase && status.to_string().contains(reason), "{status}");
        assert_eq!(self.running.borrow().as_deref(), Some(program));
        assert_eq!(fs::read_to_string(self.programs().current).unwrap(), program);
        assert_eq!(fs::read_dir(self.path("bin")).unwrap().count(), 1);
        assert!(!self.client.is_on_trial());
    }

    #[track_caller]
    fn assert_refuses(&self, reason: &str) {
        self.assert_ends(InstallPhase::Refused, OLD, reason);
        assert_eq!(self.moments.get(), 0, "the node was restarted");
    }

    /// Makes each write of the journal fail while the returned directory exists.
    fn block_journal(&self) -> PathBuf {
        let obstacle = self.path(&format!("updater/{STATUS_FILE}.partial"));
        fs::create_dir(&obstacle).unwrap();
        obstacle
    }
}

#[test]
fn updater_killed_at_any_moment_still_completes_the_install_or_rollback() {
    for (program, phase, result, moments, steps) in
        [(NEW, InstallPhase::Installed, NEW, 4, 7), (CRASHING, InstallPhase::RolledBack, OLD, 8, 25)]
    {
        for steps in 0..=steps {
            let machine = Machine::with_request(program);
            machine.run(steps);
            machine.assert_ends(phase, result, NEW);
            assert_eq!(machine.moments.get(), moments, "a request is carried out once");
        }

        for moment in 1..=moments {
            let machine = Machine::with_request(program);
            machine.kill_at.set(moment);
            assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| machine.run(100))).is_err());
            machine.assert_ends(phase, result, NEW);
        }
    }
}

#[test]
fn update_is_kept_if_the_node_starts_late_after_a_reboot_during_the_trial() {
    let machine = Machine::with_request(NEW);
    machine.run(3);

    machine.set_running(None);
    assert_eq!(machine.run(25).unwrap().phase, InstallPhase::Trial);

    machine.set_running(Some(NEW.to_owned()));
    machine.assert_ends(InstallPhase::Installed, NEW, NEW);
}

#[test]
fn slow_machine_shutdown_does_not_roll_an_update_back() {
    for steps_before in [1, 3] {
        let machine = Machine::with_request(NEW);
        let mut installer =
            ReleaseInstaller::open(&machine, &machine.path("updater"), machine.programs()).unwrap();
        (0..steps_before).for_each(|_| installer.step(NOW).unwrap());

        machine.is_shutting_down.set(true);
        machine.set_running(None);
        (0..25).for_each(|_| drop(installer.step(NOW)));

        machine.is_shutting_down.set(false);
        machine.set_running(Some(NEW.to_owned()));
        machine.assert_ends(InstallPhase::Installed, NEW, NEW);
    }
}

#[test]
fn update_is_rolled_back_if_the_node_never_starts_after_a_reboot() {
    let machine = Machine::with_request(NEW);
    machine.run(3);
    machine.set_running(None);
    machine.assert_ends(InstallPhase::RolledBack, OLD, "was not running");
}

#[test]
fn unhealthy_release_is_rolled_back_with_the_nodes_reason() {
    for (id, problem, reason) in [(ID, Some("no\x1bdevice"), "no device"), ("earlier", None, "no report")] {
        let machine = Machine::with_request(NEW);
        machine.client.report_health(id, problem).unwrap();
        machine.assert_ends(InstallPhase::RolledBack, OLD, reason);
    }
}

#[test]
fn release_that_crashes_after_each_healthy_report_fails_its_trial() {
    let mut trial = ReleaseTrial::default();
    let policy = Machine::with_request(NEW).client.policy().unwrap();
    let mut observe = |process| {
        trial.observe(Some(process), Some(TrialHealth { id: ID.to_owned(), process, problem: None }), &policy)
    };

    for process in [1, 1, 1, 2, 2, 2] {
        assert_eq!(observe(process), TrialVerdict::Undecided);
    }
    assert!(matches!(observe(3), TrialVerdict::Failed(_)));
}

#[test]
fn updater_refuses_unsuitable_releases_without_restarting_the_node() {
    let good = || manifest(NEW);
    for (signer, manifest, reason) in [
        (2, good(), "signature is wrong"),
        (2, ReleaseManifest { publisher: publisher(2).public(), ..good() }, "does not trust"),
        (1, manifest("1.8.0"), "not newer"),
        (1, manifest("1.9.0+again"), "not newer"),
        (1, ReleaseManifest { expires: NOW, ..good() }, "expired"),
        (1, ReleaseManifest { platform: "other".to_owned(), ..good() }, "is for other"),
        (1, ReleaseManifest { upgrades_from: version_in("1.9.1"), ..good() }, "update to 1.9.1 first"),
        (1, ReleaseManifest { version: version_in("2.0.0"), ..good() }, "manifest says 2.0.0"),
        (1, manifest("1.11.0"), "checksum"),
    ] {
        let machine = Machine::with_request(NEW);
        machine.request(publisher(signer).sign(&manifest).unwrap());
        machine.assert_refuses(reason);
    }
}

#[test]
fn release_signing_key_is_replaced_only_by_a_statement_signed_with_a_trusted_key() {
    let key = |seed| publisher(seed).public();
    let statement = |signer, new| KeyReplacement::new(&publisher(signer), vec![key(signer)], vec![key(new)]);
    for (replacements, is_replaced) in [
        (vec![statement(1, 3)], true),
        (vec![statement(1, 2), statement(2, 3)], true),
        (vec![statement(2, 3)], false),
        (vec![KeyReplacement { signer: key(1), ..statement(2, 3) }], false),
        (vec![KeyReplacement { trusted: vec![key(3)], ..statement(1, 2) }], false),
    ] {
        let machine = Machine::with_request(NEW);
        let release = ReleaseManifest { publisher: key(3), replacements, ..manifest(NEW) };
        machine.request(publisher(3).sign(&release).unwrap());

        if is_replaced {
            machine.assert_ends(InstallPhase::Installed, NEW, NEW);
        } else {
            machine.assert_refuses("does not trust");
        }
        assert_eq!(machine.client.policy().unwrap().keys, [key(if is_replaced { 3 } else { 1 })]);
    }
}

#[test]
fn updater_does_not_open_symlinks_or_fifos_in_the_nodes_data_dir() {
    let machine_after = |script: &str| {
        let machine = Machine::with_request(NEW);
        let ran =
            std::process::Command::new("sh").args(["-ec", script]).current_dir(machine.path("data")).status();
        assert!(ran.unwrap().success());
        machine
    };

    machine_after("mv update/program .; ln -s ../program update").assert_refuses("cannot open");
    machine_after("rm update/program; mkfifo update/program").assert_refuses("not a regular file");
    assert_eq!(machine_after("mv update other; ln -s other update").run(10), None);
    machine_after("rm update/health.json; mkfifo update/health.json").assert_ends(
        InstallPhase::RolledBack,
        OLD,
        "no report",
    );
}

#[test]
fn unwritable_updater_journal_blocks_a_new_update_but_not_a_rollback() {
    let machine = Machine::with_request(NEW);
    machine.block_journal();
    assert_eq!((machine.run(100), machine.moments.get()), (None, 0));

    let machine = Machine::with_request(CRASHING);
    machine.run(3);
    let obstacle = machine.block_journal();
    assert_eq!(machine.run(100).unwrap().phase, InstallPhase::Trial);
    assert_eq!(machine.running.borrow().as_deref(), Some(OLD));
    fs::remove_dir(obstacle).unwrap();
    machine.assert_ends(InstallPhase::RolledBack, OLD, NEW);
}

#[test]
fn package_installed_during_an_update_is_not_overwritten() {
    for (steps, phase) in
        [(1, InstallPhase::Installing), (3, InstallPhase::Trial), (23, InstallPhase::RollingBack)]
    {
        let machine = Machine::with_request(CRASHING);
        assert_eq!(machine.run(steps).unwrap().phase, phase);

        fs::write(machine.programs().current, "2.0.0").unwrap();
        machine.set_running(Some("2.0.0".to_owned()));
        machine.assert_ends(InstallPhase::Refused, "2.0.0", "a package replaced");
    }
}

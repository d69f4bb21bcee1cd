//! Three real nodes and a Web Admin in a [`RoutedLab`] in which printers appear, move and change.
//!
//! The printers are net-snmp agents, and they are announced by `snmptrap`, Avahi and `wsdd`. Reads are an hour apart
//! and the first sweep is over, so only hints can reveal a change. Each step fails unless the site notices the change,
//! and returns how long that took.

mod flood;
mod steps;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use serde_json::Value;

use crate::cluster::{ProgramPlacement, TestCluster};
use crate::netns::netns_command;
use crate::process::{ChildProcess, wait};
use crate::routed::{LAB_TIMEOUT, RoutedLab};
use crate::world::Snmpd;

const NODES: [&str; 3] = ["10.77.0.1", "10.77.0.3", "10.77.0.4"];
const TOOLS: [&str; 4] = ["/usr/bin/snmptrap", "/usr/sbin/avahi-daemon", "/usr/sbin/wsdd", "/usr/sbin/nft"];

/// The serial number of the printer in `h2` that the first sweep finds.
const KNOWN: &str = "KNOWN0001";
const EXCLUDED: &str = "10.77.1.66";
/// Longer than any pause between the probes of a survey, and between two surveys of a range.
const SURVEY_PAUSE: Duration = Duration::from_secs(10);

/// How a printer's agent is set up.
#[derive(Clone, Copy, Debug)]
struct AgentSetup<'a> {
    namespace: &'a str,
    /// As net-snmp's `agentAddress` takes it.
    listen: &'a str,
    has_community: bool,
}

/// The lab, the site and the programs that play the printers.
#[derive(Debug)]
pub struct ChangingSite {
    programs: BTreeMap<String, ChildProcess>,
    cluster: TestCluster,
    lab: RoutedLab,
}

impl ChangingSite {
    /// Starts the site and waits for the end of its first sweep. Skips the test without root or the tools.
    pub fn start() -> Result<Option<ChangingSite>> {
        if let Some(missing) = TOOLS.into_iter().find(|tool| !Path::new(tool).exists()) {
            skip(Need::Tool, &format!("{missing} is not installed"));
            return Ok(None);
        }

        let Some(lab) = RoutedLab::start("hints")? else { return Ok(None) };
        for address in &NODES[1..] {
            lab.ip("n", &format!("addr add {address}/24 dev lan0"))?;
        }
        lab.ip("n", "addr add fd77::1/64 dev lan0 nodad")?;
        lab.ip("h2", "addr add 10.77.2.10/24 dev lan0")?;

        let mut cluster = lab.cluster(&NODES.map(|address| ("n", address)))?;
        let namespace = Some(lab.name_of("n"));
        let placement = ProgramPlacement { host: NODES[0].parse()?, namespace, environment: Vec::new() };
        cluster.set_placement("admin", placement);
        cluster.start_admin()?;
        cluster.enroll("plant")?;

        let mut site = ChangingSite { programs: BTreeMap::new(), cluster, lab };
        site.start_printer(
            KNOWN,
            AgentSetup { namespace: "h2", listen: "udp:10.77.2.10:161", has_community: true },
        )?;
        site.apply(r#"["traps", "mdns", "wsd"]"#)?;
        site.await_device(KNOWN, "sweep")?;
        site.await_sweep()?;
        site.await_surveys()?;
        Ok(Some(site))
    }

    /// Stops the site, and fails if it has logged an error.
    pub fn finish(self) -> Result<()> {
        self.cluster.finish()
    }

    fn apply(&self, hints: &str) -> Result<()> {
        let text = format!(
            "[discovery]\nsegments = [\"10.77.0.0/27\", \"10.77.1.0/25\", \"10.77.2.0/26\", \"fd77::/64\"]\n\
             exclude = [\"{EXCLUDED}\"]\nlocal = false\nrate = 3000\nhints = {hints}\n\n\
             [metering]\nevery = \"1h\"\nstatus_every = \"10s\"\n\n[http]\nchromium = false\nports = []\n\n\
             [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\n{}",
            Snmpd::user(Snmpd::AUTH)
        );
        self.cluster.apply(&text).map(drop)
    }

    fn await_sweep(&self) -> Result<()> {
        wait("the end of the sweep", LAB_TIMEOUT, || {
            let units = self.cluster.list(&["units"])?;
            let unswept = units.iter().filter(|unit| unit["state"] != "swept").count();
            ensure!(unswept == 0, "{units:?}");
            Ok(())
        })
    }

    /// After its owner's sweep, the other nodes search a live range without printers. Waits until their probes have ended.
    fn await_surveys(&self) -> Result<()> {
        let nft = |command: &str| self.lab.exec("n", &["/usr/sbin/nft", command])?.ok();
        nft("add table ip surveys")?;
        nft("add chain ip surveys sent { type filter hook output priority 0 ; }")?;
        nft("add rule ip surveys sent ip daddr != 10.77.2.10 udp dport 161 counter")?;

        wait("the end of the surveys", LAB_TIMEOUT, || {
            let before = nft("list table ip surveys")?;
            std::thread::sleep(SURVEY_PAUSE);
            ensure!(nft("list table ip surveys")? == before, "the nodes still probe");
            Ok(())
        })
    }

    /// Starts a program in a namespace, replacing any earlier one of that name.
    fn spawn(&mut self, name: &str, namespace: &str, program: &str, args: &[&str]) -> Result<()> {
        self.programs.remove(name);
        let state = self.lab.path(&format!("{name}.state"));
        std::fs::create_dir_all(&state)?;

        let command = netns_command(Some(&self.lab.name_of(namespace)), Path::new(program), args);
        let log = self.lab.path(&format!("{name}.log"));
        let environment = [("SNMP_PERSISTENT_DIR", state.as_path())];
        let process = ChildProcess::start_with(name, &command.program, &command.args, &log, &environment)?;
        self.programs.insert(name.to_owned(), process);
        Ok(())
    }

    /// Starts net-snmp with this configuration, and waits until it serves.
    fn start_snmpd(&mut self, name: &str, namespace: &str, config: &str) -> Result<()> {
        let file = self.lab.path(&format!("{name}.conf"));
        std::fs::write(&file, config)?;
        let pid = self.lab.path(&format!("{name}.pid"));

        let program = Snmpd::program().context("snmpd is not installed")?.display().to_string();
        let file_text = file.display().to_string();
        let pid_text = pid.display().to_string();

        self.programs.remove(name);
        let _ = std::fs::remove_file(&pid);
        self.spawn(name, namespace, &program, &["-f", "-C", "-c", &file_text, "-p", &pid_text, "-Lo", "-r"])?;
        wait("snmpd to start", LAB_TIMEOUT, || Ok(std::fs::metadata(&pid).map(drop)?))
    }

    /// Starts a printer's agent. Its error state is the content of the file `SERIAL.errors`.
    fn start_printer(&mut self, serial: &str, setup: AgentSetup<'_>) -> Result<()> {
        const ERROR_STATE: &str = ".1.3.6.1.2.1.25.3.5.1.2";
        let errors = self.lab.path(&format!("{serial}.errors"));
        std::fs::write(&errors, "00\n")?;

        let script = self.lab.path(&format!("{serial}.sh"));
        let answer = format!("printf '{ERROR_STATE}.1\\noctet\\n'; cat {}", errors.display());
        let requests = format!("'-g {ERROR_STATE}.1' | '-n {ERROR_STATE}' | '-n {ERROR_STATE}.0'");
        std::fs::write(&script, format!("case \"$1 $2\" in {requests}) {answer} ;; esac\n"))?;

        let community = "rocommunity public default -V printer\nrocommunity6 public default -V printer\n";
        let config = format!(
            "agentAddress {}\n{}createUser {user} SHA-256 {} AES {}\nrouser {user} authpriv -V printer\n\
             sysDescr Example Laser 4000\nsysObjectID .1.3.6.1.4.1.32473.1\nsysName printer-{serial}\n\
             override .1.3.6.1.2.1.43.5.1.1.17.1 octet_str {serial}\n\
             override .1.3.6.1.2.1.43.10.2.1.3.1.1 integer 7\noverride .1.3.6.1.2.1.43.10.2.1.4.1.1 counter 812\n\
             pass -p 10 {ERROR_STATE} /bin/sh {}\nview printer included {ERROR_STATE}\n\
             view printer included .1.3.6.1.2.1.1\nview printer included .1.3.6.1.2.1.43\n",
            setup.listen,
            if setup.has_community { community } else { "" },
            Snmpd::AUTH,
            Snmpd::PRIV,
            script.display(),
            user = Snmpd::USER,
        );
        self.start_snmpd(serial, setup.namespace, &config)
    }

    /// Adds an address to a namespace, and starts a printer at it.
    fn add_printer(&mut self, serial: &str, namespace: &str, address: &str) -> Result<()> {
        self.lab.ip(namespace, &format!("addr add {address}/24 dev lan0"))?;
        let listen = format!("udp:{address}:161");
        self.start_printer(serial, AgentSetup { namespace, listen: &listen, has_community: true })
    }

    /// Sends coldStart from the address `from` in a namespace. With the option `-Ci` it is an inform, which must be
    /// acknowledged.
    fn send_trap(&self, namespace: &str, from: &str, to: &str, options: &[&str]) -> Result<()> {
        let sender = format!("--clientaddr={from}");
        let start = ["snmptrap", "-v2c", "-c", "public", "-m", "", &sender];
        let command = [&start[..], options, &[to, "0", "1.3.6.1.6.3.1.1.5.1"]].concat();
        self.lab.exec(namespace, &command)?.ok().map(drop)
    }

    /// The device with this serial number, which must be listed exactly once.
    fn device(&self, serial: &str) -> Result<Value> {
        let mut devices = self.cluster.list(&["devices"])?;
        devices.retain(|device| device["serial"] == serial);
        ensure!(devices.len() == 1, "{serial} is listed {} times: {devices:?}", devices.len());
        Ok(devices.remove(0))
    }

    /// Waits until the site lists a printer with the source `found_by`, and the Web Admin has it too.
    fn await_device(&self, serial: &str, found_by: &str) -> Result<Duration> {
        self.await_device_within(serial, found_by, LAB_TIMEOUT)
    }

    fn await_device_within(&self, serial: &str, found_by: &str, timeout: Duration) -> Result<Duration> {
        let start = Instant::now();
        let device = wait(&format!("the site to list {serial}"), timeout, || self.device(serial))?;
        ensure!(device["found_by"] == found_by, "{device}");

        wait(&format!("the Web Admin to list {serial}"), LAB_TIMEOUT, || {
            let devices = self.cluster.admin_list("devices")?;
            ensure!(devices.iter().any(|listed| listed["serial"] == serial), "{devices:?}");
            Ok(start.elapsed())
        })
    }
}

//! Third-party SNMP agents: net-snmp's `snmpd`, and snmpsim with recordings of real devices.
//!
//! Both are independent of this project, so tests against them show that the node interoperates with other
//! implementations.
//!
//! API: [`Snmpd::start`], [`Recordings::find`], [`Recordings::serve`] and [`Snmpsim::with_users`].

use crate::ber::{self, pdu};
use crate::process::{ChildProcess, free_udp_port, wait};
use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for an agent to start. snmpsim indexes about five recordings a second on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A running `snmpd`: v1 and v2c by community, v3 by user.
#[derive(Debug)]
pub struct Snmpd {
    process: ChildProcess,
    pub address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Snmpd {
    /// Community of the read-only view.
    pub const COMMUNITY: &str = "public";
    /// An SNMPv3 user who must use both SHA-256 and AES-128.
    pub const USER: &str = "meter";
    /// Its authentication password.
    pub const AUTH: &str = "authpass123";
    /// Its privacy password.
    pub const PRIV: &str = "privpass123";

    /// The `[[snmp]]` section of a node's settings for [`Snmpd::USER`], with `auth` as the authentication password.
    #[must_use]
    pub fn user(auth: &str) -> String {
        format!(
            "[[snmp]]\nversion = \"3\"\nuser = \"{}\"\nauth = \"sha256\"\nauth_pass = \"{auth}\"\npriv = \"aes\"\n\
             priv_pass = \"{}\"\npermission = \"granted by this test\"\n",
            Snmpd::USER,
            Snmpd::PRIV
        )
    }

    #[must_use]
    pub fn program() -> Option<PathBuf> {
        ["/usr/sbin/snmpd", "/usr/local/sbin/snmpd"].iter().map(PathBuf::from).find(|path| path.is_file())
    }

    /// Starts it on a loopback address as the current user, with all its files in a temporary directory.
    pub fn start(host: Ipv4Addr) -> Result<Snmpd> {
        Snmpd::start_with(SocketAddr::new(host.into(), free_udp_port(host.into())?), "")
    }

    /// Like [`Snmpd::start`], with a printer's serial number and counter.
    pub fn start_printer(address: SocketAddr, serial: &str) -> Result<Snmpd> {
        let objects = format!(
            "sysDescr Example Laser 4000\nsysObjectID .1.3.6.1.4.1.32473.1\n\
             override .1.3.6.1.2.1.43.5.1.1.17.1 octet_str {serial}\n\
             override .1.3.6.1.2.1.43.10.2.1.3.1.1 integer 7\noverride .1.3.6.1.2.1.43.10.2.1.4.1.1 counter 812\n\
             view printer included .1.3.6.1.2.1.1\nview printer included .1.3.6.1.2.1.43\n"
        );
        Snmpd::start_with(address, &objects)
    }

    /// Starts it with the extra configuration lines `printer`. Unless these are empty, they must define the view
    /// `printer`, to which the SNMPv3 user is then limited, so that it sees nothing of this host.
    pub fn start_with(address: SocketAddr, printer: &str) -> Result<Snmpd> {
        let program = Snmpd::program().context("snmpd is not installed")?;
        let dir = tempfile::Builder::new().prefix("quire-snmpd-").tempdir()?;

        let view = if printer.is_empty() { "" } else { " -V printer" };
        let config = dir.path().join("snmpd.conf");
        let text = format!(
            "agentAddress udp:{address}\nrocommunity {community}\nsysLocation bench\nsysContact nobody\n\
             createUser {user} SHA-256 {auth} AES {privacy}\n{printer}rouser {user} authpriv{view}\n",
            community = Snmpd::COMMUNITY,
            user = Snmpd::USER,
            auth = Snmpd::AUTH,
            privacy = Snmpd::PRIV
        );
        std::fs::write(&config, text).context("write snmpd.conf")?;

        let config = config.display().to_string();
        let pid = dir.path().join("pid").display().to_string();
        let args = ["-f", "-C", "-c", &config, "-p", &pid, "-Lo", "-r", "-I", "-smux,-sctpTable"];
        let environment = [("SNMP_PERSISTENT_DIR", dir.path())];
        let process =
            ChildProcess::start_with("snmpd", &program, &args, &dir.path().join("log"), &environment)?;
        let mut snmpd = Snmpd { process, address, _dir: dir };

        wait("snmpd to answer", START_TIMEOUT, || {
            snmpd.process.ensure_running()?;
            ensure_answers(address)
        })?;
        Ok(snmpd)
    }

    /// usmStatsWrongDigests.0 (RFC 3414): the messages that it rejected for a wrong authentication password.
    pub fn wrong_digests(&self) -> Result<u64> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        let name: &[u32] = &[1, 3, 6, 1, 6, 3, 15, 1, 1, 5, 0];
        let request = ber::write_request(ber::V2C, Snmpd::COMMUNITY, pdu::GET, 1, (0, 0), &[name]);
        socket.send_to(&request, self.address)?;

        let mut buffer = [0; 2048];
        let (length, _) = socket.recv_from(&mut buffer).context("snmpd is silent")?;
        let response = ber::read_response(&buffer[..length]).context("snmpd answers nonsense")?;
        let varbind = response.varbinds.first().context("snmpd answers nothing")?;
        ensure!(varbind.tag == ber::tag::COUNTER32, "snmpd has no such counter: tag {:#x}", varbind.tag);
        Ok(varbind.content.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

/// Fails unless `address` answers an SNMPv1 GETNEXT with the community `public`.
fn ensure_answers(address: SocketAddr) -> Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;
    let request = ber::write_request(ber::V1, "public", pdu::GETNEXT, 1, (0, 0), &[&[1, 3, 6, 1]]);
    socket.send_to(&request, address)?;

    let mut buffer = [0; 2048];
    let (length, _) = socket.recv_from(&mut buffer).with_context(|| format!("{address} is silent"))?;
    ensure!(ber::read_response(&buffer[..length]).is_some(), "{address} answers nonsense");
    Ok(())
}

/// The recordings of `shared/devices` and what a reader should find in them.
#[derive(Debug)]
pub struct Recordings {
    dir: PathBuf,
    /// Rows of `expected.json` by file name.
    pub expected: BTreeMap<String, Value>,
}

/// A recording and the address that serves it.
#[derive(Debug, Clone)]
pub struct ServedRecording {
    /// The recording's file name.
    pub file: String,
    pub address: Ipv4Addr,
    /// Whether the recorded device is a printer.
    pub printer: bool,
}

/// A running snmpsim, with one recording on each address.
#[derive(Debug)]
pub struct Snmpsim {
    /// The UDP port at all addresses.
    pub port: u16,
    pub served: Vec<ServedRecording>,
    _process: ChildProcess,
    _dir: tempfile::TempDir,
}

/// The snmpsim options that precede those of its engines.
fn general_options(dir: &Path) -> Vec<String> {
    let mut args = vec![format!("--cache-dir={}", dir.join("cache").display())];
    if nix::unistd::geteuid().is_root() {
        args.extend(["--process-user=root".to_owned(), "--process-group=root".to_owned()]);
    }
    args.push("--logging-method=stderr".to_owned());
    args.push("--log-level=error".to_owned());
    args
}

/// The snmpsim options for an SNMPv3 user with the passwords of [`Snmpd::USER`].
fn user_options(user: &str, auth_protocol: &str, priv_protocol: &str) -> [String; 5] {
    [
        format!("--v3-user={user}"),
        format!("--v3-auth-key={}", Snmpd::AUTH),
        format!("--v3-auth-proto={auth_protocol}"),
        format!("--v3-priv-key={}", Snmpd::PRIV),
        format!("--v3-priv-proto={priv_protocol}"),
    ]
}

/// Starts snmpsim with its log in `dir`, and waits until it answers at `address`.
fn start_snmpsim(program: &Path, args: &[String], dir: &Path, address: SocketAddr) -> Result<ChildProcess> {
    let mut process = ChildProcess::start("snmpsim", program, args, &dir.join("log"))?;
    wait("snmpsim to answer", START_TIMEOUT, || {
        process.ensure_running()?;
        ensure_answers(address)
    })?;
    Ok(process)
}

impl Snmpsim {
    /// Serves one device that is not a printer, with the printer `CTX10001` in its context `MFP`. Its users must use
    /// SHA-1 and AES-256, with the passwords of [`Snmpd::USER`]. They are named after their key extension methods.
    pub fn with_users(host: Ipv4Addr) -> Result<Snmpsim> {
        let responder = Recordings::snmpsim_program().context("snmpsim is not installed")?;
        let dir = tempfile::Builder::new().prefix("quire-snmpsim-").tempdir()?;

        let data = dir.path().join("data");
        std::fs::create_dir(&data).context("make a directory")?;
        let server = "1.3.6.1.2.1.1.1.0|4|Linux\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.8072.3.2.10\n";
        for name in ["public.snmprec", "self.snmprec"] {
            std::fs::write(data.join(name), server).context("write a recording")?;
        }
        let printer = "1.3.6.1.2.1.1.1.0|4|A printer\n1.3.6.1.2.1.43.5.1.1.17.1|4|CTX10001\n\
                       1.3.6.1.2.1.43.10.2.1.4.1.1|65|4711\n";
        std::fs::write(data.join("MFP.snmprec"), printer).context("write a recording")?;

        let address = SocketAddr::new(host.into(), free_udp_port(host.into())?);
        let mut args = general_options(dir.path());
        args.push("--v3-engine-id=auto".to_owned());
        for (user, protocol) in [("blumenthal", "AES256BLMT"), ("reeder", "AES256")] {
            args.extend(user_options(user, "SHA", protocol));
        }
        args.push(format!("--data-dir={}", data.display()));
        args.push(format!("--agent-udpv4-endpoint={address}"));

        let process = start_snmpsim(&responder, &args, dir.path(), address)?;
        Ok(Snmpsim { port: address.port(), served: Vec::new(), _process: process, _dir: dir })
    }
}

impl Recordings {
    /// The recordings of real devices. Skips the test if there are none.
    ///
    /// # Panics
    /// When their `expected.json` cannot be read.
    #[must_use]
    pub fn find() -> Option<Recordings> {
        let dir = quire_test_support::recordings_with(&["recordings", "expected.json", "not-printers"])?;
        let expected = std::fs::read(dir.join("expected.json")).expect("read expected.json");
        Some(Recordings { expected: serde_json::from_slice(&expected).expect("parse expected.json"), dir })
    }

    /// The path of snmpsim's responder in the Python environment that `tests/python-setup.sh` creates. Skips the test
    /// if it is missing.
    #[must_use]
    pub fn snmpsim_program() -> Option<PathBuf> {
        let program = "bin/snmpsim-command-responder";
        let venv = std::env::var_os("QUIRE_SNMPSIM").map(PathBuf::from);
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/snmpsim-venv");
        let found = venv.into_iter().chain([target]).map(|dir| dir.join(program)).find(|path| path.is_file());
        if found.is_none() {
            skip(Need::Tool, "snmpsim is not installed");
        }
        found
    }

    /// The context names and files of a device's other SNMP contexts, which are recorded as `DEVICE@CONTEXT.snmprec`.
    pub fn contexts<'a>(&'a self, device: &'a str) -> impl Iterator<Item = (&'a str, &'a String)> {
        let device = device.trim_end_matches(".snmprec");
        self.expected.keys().filter_map(move |file| {
            let context = file.strip_prefix(device)?.strip_prefix('@')?.strip_suffix(".snmprec")?;
            Some((context, file))
        })
    }

    /// Serves every recording with the community `public`, each on its own address from `base` on, and waits until the
    /// last one answers. Devices with several contexts also accept [`Snmpd::USER`].
    pub fn serve(&self, base: Ipv4Addr) -> Result<Snmpsim> {
        let responder = Recordings::snmpsim_program().context("snmpsim is not installed")?;
        let dir = tempfile::Builder::new().prefix("quire-snmpsim-").tempdir()?;
        let port = free_udp_port(IpAddr::V4(base))?;
        let served = self.assign_addresses(base)?;

        let mut args = general_options(dir.path());
        for (n, device) in served.iter().enumerate() {
            let data = dir.path().join(n.to_string());
            self.copy_files(device, &data)?;
            args.push("--v3-engine-id=auto".to_owned());
            if self.contexts(&device.file).next().is_some() {
                args.extend(user_options(Snmpd::USER, "SHA256", "AES"));
            }
            args.push(format!("--data-dir={}", data.display()));
            args.push(format!("--agent-udpv4-endpoint={}:{port}", device.address));
        }

        let last = served.last().context("there are no recordings")?.address;
        let process = start_snmpsim(&responder, &args, dir.path(), SocketAddr::new(last.into(), port))?;
        Ok(Snmpsim { port, served, _process: process, _dir: dir })
    }

    /// Gives consecutive addresses to the printers in `expected.json`, and then to the other devices. The file of a
    /// context (`…@…`) gets no address of its own.
    fn assign_addresses(&self, base: Ipv4Addr) -> Result<Vec<ServedRecording>> {
        let mut files: Vec<(String, bool)> = self.expected.keys().map(|file| (file.clone(), true)).collect();
        let others = std::fs::read_dir(self.dir.join("not-printers")).context("list not-printers")?;
        for entry in others {
            files.push((entry?.file_name().to_string_lossy().into_owned(), false));
        }
        files.retain(|(file, _)| file.ends_with(".snmprec") && !file.contains('@'));
        files.sort_by_key(|(file, printer)| (!printer, file.clone()));
        ensure!(files.len() < 250, "{} recordings do not fit into one /24", files.len());

        let addresses = (u32::from(base)..).map(Ipv4Addr::from);
        let served = files.into_iter().zip(addresses);
        Ok(served.map(|((file, printer), address)| ServedRecording { file, address, printer }).collect())
    }

    /// Copies a device's recordings to `data`, under the names by which snmpsim selects them: `public.snmprec` for the
    /// community, `self.snmprec` for SNMPv3 without a context name, and `CONTEXT.snmprec` for each other context.
    fn copy_files(&self, device: &ServedRecording, data: &Path) -> Result<()> {
        let folder = self.dir.join(if device.printer { "recordings" } else { "not-printers" });
        std::fs::create_dir(data).context("make a directory")?;

        let defaults = [("public", &device.file), ("self", &device.file)];
        for (name, file) in defaults.into_iter().chain(self.contexts(&device.file)) {
            let source = folder.join(file);
            std::fs::copy(&source, data.join(format!("{name}.snmprec")))
                .with_context(|| format!("copy {}", source.display()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snmpd_starts_and_is_killed_on_drop() {
        if Snmpd::program().is_none() {
            return skip(Need::Tool, "snmpd is not installed");
        }

        let snmpd = Snmpd::start(Ipv4Addr::new(127, 26, 0, 1)).unwrap();
        let id = snmpd.process.id();
        assert!(crate::process::process_exists(id));

        drop(snmpd);
        assert!(!crate::process::process_exists(id));
    }
}

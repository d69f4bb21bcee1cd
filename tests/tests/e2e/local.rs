//! Tests of printers that speak only IPP: a real CUPS with queues attached to the node, and `ippeveprinter`
//! on the network.
//!
//! Each has its own directory, socket or network namespace, so nothing of the host's is touched. A test is
//! skipped without the namespaces or programs that it needs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, can_run, skip};
use quire_tests::cluster::Programs;
use quire_tests::process::{ChildProcess, CommandOutput, free_tcp_port, run, wait};
use serde_json::Value;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

fn program(name: &str) -> Option<PathBuf> {
    let directories = ["/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(Path::new);
    directories.iter().map(|directory| directory.join(name)).find(|path| path.exists())
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| std::os::unix::fs::MetadataExt::uid(&own) == 0)
}

/// A cupsd with its own directory, socket and backends.
struct Cupsd {
    _process: ChildProcess,
    folder: TempDir,
}

impl Cupsd {
    fn start() -> Result<Option<Cupsd>> {
        let Some(cupsd) = program("cupsd") else { return Ok(None) };
        if program("lpadmin").is_none() {
            return Ok(None);
        }

        let folder = tempfile::tempdir()?;
        let path = |name: &str| folder.path().join(name).display().to_string();
        for name in ["root/ppd", "spool/tmp", "cache", "state", "bin/backend", "data"] {
            std::fs::create_dir_all(folder.path().join(name)).context("make CUPS' folders")?;
        }
        // CUPS accepts a device URI only if it has a backend for the scheme. These backends never run.
        for scheme in ["usb", "socket"] {
            let link = folder.path().join("bin/backend").join(scheme);
            std::os::unix::fs::symlink("/bin/true", link).context("make a backend")?;
        }

        let user = if is_root() { "" } else { "User nobody\n" };
        let files = format!(
            "ServerRoot {}\nRequestRoot {}\nTempDir {}\nCacheDir {}\nStateDir {}\nServerBin {}\nDataDir {}\n\
             AccessLog stderr\nErrorLog stderr\nPageLog stderr\n{user}",
            path("root"),
            path("spool"),
            path("spool/tmp"),
            path("cache"),
            path("state"),
            path("bin"),
            path("data"),
        );
        let settings = format!(
            "Listen {}\nBrowsing Off\nDefaultAuthType None\nWebInterface No\n\
             <Location />\nOrder allow,deny\nAllow all\n</Location>\n\
             <Policy default>\n<Limit All>\nOrder allow,deny\nAllow all\n</Limit>\n</Policy>\n",
            path("cups.sock")
        );
        std::fs::write(folder.path().join("files.conf"), files)?;
        std::fs::write(folder.path().join("cupsd.conf"), settings)?;

        let args = ["-f", "-c", &path("cupsd.conf"), "-s", &path("files.conf")];
        let process = ChildProcess::start("cupsd", &cupsd, &args, &folder.path().join("cupsd.log"))?;
        let cups = Cupsd { _process: process, folder };
        wait("cupsd to listen", TIMEOUT, || {
            Ok(std::os::unix::net::UnixStream::connect(cups.socket()).map(drop)?)
        })?;
        Ok(Some(cups))
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("cups.sock")
    }

    fn add(&self, name: &str, uri: &str) -> Result<()> {
        let socket = self.socket().display().to_string();
        let lpadmin = program("lpadmin").context("no lpadmin")?;
        run(&lpadmin, &["-h", &socket, "-p", name, "-E", "-v", uri, "-L", "Room 7"], TIMEOUT)?.ok()?;
        Ok(())
    }
}

/// Replaces the kernel's list of buses, in the program's own mount namespace, with a directory that has one
/// USB printer.
const BIND_BUS_SCRIPT: &str = r#"mount --bind "$1" /sys/bus; shift; exec "$@""#;

/// Creates a replacement for `/sys/bus` with one USB printer, and returns its path.
fn fake_usb_bus(folder: &Path) -> Result<PathBuf> {
    let bus = folder.join("bus");
    let files = [
        ("1-2:1.0/bInterfaceClass", "07"),
        ("1-2/idVendor", "03f0"),
        ("1-2/manufacturer", "Hewlett-Packard"),
        ("1-2/product", "LaserJet P2015 Series"),
        ("1-2/serial", "00CNCJP12345"),
    ];
    for (name, text) in files {
        let file = bus.join("usb/devices").join(name);
        std::fs::create_dir_all(file.parent().context("a folder")?)?;
        std::fs::write(file, text)?;
    }
    Ok(bus)
}

/// A USB printer becomes a device of its node, with the data of its CUPS queue. The queues of an unplugged printer and
/// of a network printer do not.
#[test]
#[ignore = "full tier"]
fn attached_usb_printer_becomes_a_device_of_its_node() {
    if !can_run(Need::Root, &["unshare", "--mount", "mount", "--bind", "/sys/bus", "/sys/bus"]) {
        return;
    }
    let Some(cups) = Cupsd::start().unwrap() else {
        return skip(Need::Tool, "CUPS is not installed");
    };

    check_attached_printer(&cups).unwrap();
}

fn check_attached_printer(cups: &Cupsd) -> Result<()> {
    cups.add("front", "usb://HP/LaserJet%20P2015%20Series?serial=00CNCJP12345")?;
    cups.add("gone", "usb://Brother/QL-700?serial=000A1Z234567")?;
    cups.add("far", "socket://192.0.2.1")?;

    let programs = Programs::find()?;
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("n1").display().to_string();
    let listen = format!("127.0.0.1:{}", free_tcp_port("127.0.0.1".parse()?)?);
    let console = format!("127.0.0.1:{}", free_tcp_port("127.0.0.1".parse()?)?);
    let unshare = program("unshare").context("no unshare")?;
    let bus = fake_usb_bus(dir.path())?.display().to_string();
    let quire = programs.path("quire").display().to_string();
    let with_fake_bus = ["-m", "--", "sh", "-c", BIND_BUS_SCRIPT, "sh", &bus, &quire];
    let args = [
        "node",
        "--data-dir",
        &data,
        "--name",
        "n1",
        "--zone",
        "hq",
        "--listen",
        &listen,
        "--advertise",
        &listen,
        "--console",
        &console,
        "--init",
        "Local",
    ];
    let socket = cups.socket();
    let log = dir.path().join("n1.log");
    let _node = ChildProcess::start_with(
        "n1",
        &unshare,
        &[&with_fake_bus[..], &args].concat(),
        &log,
        &[("CUPS_SERVER", socket.as_path())],
    )?;

    let quire = |args: &[&str]| programs.quire(&[&["--data-dir", data.as_str()], args].concat());
    let file = dir.path().join("settings.toml");
    std::fs::write(&file, "[discovery]\nsegments = []\n[metering]\nevery = \"10s\"\n")?;
    wait("the node to take settings", TIMEOUT, || {
        quire(&["settings", "apply", &file.display().to_string()])?.ok().map(drop)
    })?;

    let mut devices = Vec::new();
    wait("the local printer", TIMEOUT, || {
        devices = quire(&["devices", "--format", "json"])?.json()?;
        ensure!(!devices.is_empty(), "no device yet");
        Ok(())
    })?;
    let [device] = devices.as_slice() else { anyhow::bail!("not one device: {devices:?}") };
    let wanted = serde_json::json!({
        "vendor": "HP", "model": "LaserJet P2015 Series", "serial": "00CNCJP12345", "name": "front",
        "location": "Room 7", "status": null, "hops": 0, "node": "n1", "zone": "hq", "address": "127.0.0.1",
        "via": ["ipp", "usb"],
    });
    for (key, value) in wanted.as_object().context("an object")? {
        ensure!(device[key] == *value, "{key}: {} in {device}", device[key]);
    }

    check_discover_local(cups, dir.path(), &with_fake_bus, &wanted)?;
    check_read_on_request(quire, &file, device["id"].as_str().context("no id")?)?;

    // Reading local printers can be switched off.
    std::fs::write(&file, "[discovery]\nsegments = []\nlocal = false\n[metering]\nevery = \"28d\"\n")?;
    let changed = quire(&["settings", "apply", &file.display().to_string()])?.ok()?;
    ensure!(changed.contains("discovery.local: true -> false"), "{changed}");
    Ok(())
}

/// `quire discover --local` finds the same printer without a cluster. `with_fake_bus` are the arguments with which
/// `unshare` runs `quire`.
fn check_discover_local(cups: &Cupsd, dir: &Path, with_fake_bus: &[&str], wanted: &Value) -> Result<()> {
    let unshare = program("unshare").context("no unshare")?;
    let socket = cups.socket();
    let environment = [("CUPS_SERVER", socket.as_path())];
    let log = dir.join("discover.log");
    let args = [with_fake_bus, &["discover", "--local", "--format", "json"]].concat();

    let mut discover = ChildProcess::start_with("discover", &unshare, &args, &log, &environment)?;
    let ended = wait("the pass to end", TIMEOUT, || discover.exit_status().context("it still runs"))?;
    ensure!(ended.success(), "{}", discover.log());

    let device: Value = serde_json::from_str(discover.log().trim()).context("not one device")?;
    for (key, value) in
        wanted.as_object().context("an object")?.iter().filter(|(key, _)| *key != "node" && *key != "zone")
    {
        ensure!(device[key] == *value, "{key}: {} in {device}", device[key]);
    }
    Ok(())
}

/// `quire read` reads the device `id` at once, although its next reading is due only in 28 days.
fn check_read_on_request(
    quire: impl Fn(&[&str]) -> Result<CommandOutput>,
    settings_file: &Path,
    id: &str,
) -> Result<()> {
    std::fs::write(settings_file, "[discovery]\nsegments = []\n[metering]\nevery = \"28d\"\n")?;
    quire(&["settings", "apply", &settings_file.display().to_string()])?.ok()?;
    let metered = |devices: &[Value]| devices.first().map(|device| device["metered_at"].clone());
    let before = metered(&quire(&["devices", "--format", "json"])?.json()?);

    quire(&["read", id])?.ok()?;
    wait("the local printer to be read again", TIMEOUT, || {
        let now = metered(&quire(&["devices", "--format", "json"])?.json()?);
        ensure!(now != before, "it was read at {now:?}");
        Ok(())
    })
}

/// Runs in its own network namespace. It starts D-Bus and Avahi, which `ippeveprinter` requires, and the printer. Then
/// it runs `quire discover` several times and a node, and prints what each finds. All processes end with the script.
const IPP_PRINTER_SCRIPT: &str = r#"
set -eu
cd "$1"
ip link set lo up
export DBUS_SYSTEM_BUS_ADDRESS="unix:path=$1/bus"
dbus-daemon --config-file=bus.conf --nofork --nopidfile 2>bus.log & started="$!"
trap 'kill $started 2>/dev/null; wait' EXIT
until [ -S bus ]; do kill -0 $!; done
avahi-daemon -f avahi.conf --no-drop-root --no-chroot --no-rlimits --no-proc-title >avahi.log 2>&1 & started="$started $!"
# Names are registered only once it runs: the printer ends where it does not.
try=0
until ipptool -t ipp://localhost:631/ipp/print get-printer-attributes.test >ipptool.log 2>&1; do
    if ! kill -0 "${printer:-0}" 2>/dev/null || [ -z "${printer:-}" ]; then
        try=$((try + 1))
        [ "$try" -le 200 ] || { cat eve.log avahi.log >&2; exit 9; }
        ippeveprinter -p 631 -n localhost -M PWG -m "Test Color Laser" -s 30,30 "Local Virtual Printer" >eve.log 2>&1 &
        printer="$!"; started="$started $!"
    fi
done
for options in "" "--http-port 8099" "--without-snmp" "--without-snmp --no-ipp" "--without-snmp --exclude 127.0.0.1"; do
    echo "[\"$options\", [$("$2" discover 127.0.0.1 $options --timeout 200ms --retries 0 --format json)]]"
done
export QUIRE_DATA_DIR="$1/node"
"$2" node --init site --name n1 --listen 127.0.0.2:7440 --console 127.0.0.2:7480 >node.log 2>&1 & node="$!"; started="$started $!"
printf '[discovery]\nsegments = ["127.0.0.1"]\nlocal = false\nwithout_snmp = true\n[metering]\nevery = "10s"\n' >settings.toml
until "$2" settings apply settings.toml >apply.log 2>&1; do kill -0 "$node"; sleep 0.2; done
until [ "$("$2" readings --format json 2>/dev/null | wc -l)" -ge 2 ]; do kill -0 "$node"; sleep 0.5; done
echo "[\"node\", [$("$2" devices --format json | paste -sd,)]]"
"#;

#[test]
#[ignore = "full tier"]
fn ippeveprinter_is_read_over_ipp() {
    let needs = ["unshare", "ip", "dbus-daemon", "avahi-daemon", "ippeveprinter", "ipptool"];
    let missing: Vec<&str> = needs.into_iter().filter(|name| program(name).is_none()).collect();
    if !can_run(Need::Root, &["unshare", "--net", "--pid", "--fork", "true"]) {
        return;
    }
    if !missing.is_empty() {
        return skip(Need::Tool, &format!("not installed: {}", missing.join(", ")));
    }

    check_discovery_over_ipp().unwrap();
}

fn check_discovery_over_ipp() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir_path = dir.path().display().to_string();
    let bus = format!(
        "<!DOCTYPE busconfig PUBLIC \"-//freedesktop//DTD D-Bus Bus Configuration 1.0//EN\" \
         \"http://www.freedesktop.org/standards/dbus/1.0/busconfig.dtd\">\n<busconfig><type>system</type>\
         <listen>unix:path={dir_path}/bus</listen><auth>EXTERNAL</auth><policy context=\"default\">\
         <allow send_destination=\"*\" eavesdrop=\"true\"/><allow eavesdrop=\"true\"/><allow own=\"*\"/><allow user=\"*\"/></policy></busconfig>\n"
    );
    std::fs::write(dir.path().join("bus.conf"), bus)?;
    let avahi = "[server]\nuse-ipv4=yes\nuse-ipv6=yes\nallow-interfaces=lo\nenable-dbus=yes\n";
    std::fs::write(dir.path().join("avahi.conf"), avahi)?;

    let quire = Programs::find()?.path("quire").display().to_string();
    let unshare = program("unshare").context("no unshare")?;
    let args = [
        "-n",
        "--kill-child",
        "--fork",
        "-p",
        "--",
        "bash",
        "-c",
        IPP_PRINTER_SCRIPT,
        "eve",
        &dir_path,
        &quire,
    ];
    let passes: Vec<Value> = run(&unshare, &args, 3 * TIMEOUT)?.json()?;

    let found: Vec<_> = passes.iter().map(|pass| pass[1].as_array().map(Vec::len)).collect();
    ensure!(found == [0, 1, 1, 0, 0, 1].map(Some), "{passes:?}");
    passes.iter().filter_map(|pass| pass[1].get(0)).try_for_each(check_ippeveprinter)
}

fn check_ippeveprinter(device: &Value) -> Result<()> {
    ensure!(device["model"] == "PWG Test Color Laser" && device["status"] == "idle", "{device}");
    ensure!(device["via"] == serde_json::json!(["ipp"]), "{device}");
    ensure!(device["counters"].is_null(), "a printer without counters has some: {device}");
    let supplies = device["supplies"].as_array().context("no supplies")?;
    let level =
        |color: &str| supplies.iter().find(|row| row["color"] == color).map(|row| row["percent"].clone());
    ensure!(level("black") == Some(75.into()) && level("cyan") == Some(50.into()), "{device}");
    ensure!(device["sources"]["model"].as_str().is_some_and(|from| from.contains("printer-make-and-model")));
    Ok(())
}

//! Tests for attached printers, with fake kernel files in a directory and a real CUPS on a private socket.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quire_proto::reading::{Status, Via};
use quire_test_support::{Need, skip};

use super::*;

/// Sources that point at paths that do not exist.
fn empty_sources(folder: &Path) -> LocalSources {
    LocalSources {
        cups: folder.join("no.sock"),
        cups_port: None,
        ipp_usb: folder.join("no-ipp-usb"),
        usb_service: folder.join("no-usb.sock"),
        root: folder.join("no-root"),
    }
}

/// A scan of a machine that knows no printer yet.
async fn find_once(sources: &LocalSources) -> Vec<LocalPrinter> {
    find(sources, &mut LocalPrinterMemory::default()).await
}

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

#[tokio::test]
async fn printer_that_is_unplugged_while_its_files_are_read_is_no_new_device() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    let usb = root.join("sys/bus/usb/devices");

    // The files that a scan has read before the kernel removes them all.
    write(&usb.join("1-1:1.0/bInterfaceClass"), "07\n");
    write(&usb.join("1-1/manufacturer"), "Kyocera\n");

    let found = find_once(&LocalSources { root, ..empty_sources(folder.path()) }).await;

    assert_eq!(found.len(), 0);
}

#[tokio::test]
async fn kernel_files_yield_usb_and_parallel_printers_but_no_other_devices() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    let usb = root.join("sys/bus/usb/devices");

    // A printer with two interfaces, whose IEEE 1284 id usblp has read.
    for interface in ["1-2:1.0", "1-2:1.1"] {
        write(&usb.join(interface).join("bInterfaceClass"), "07\n");
    }
    write(
        &usb.join("1-2:1.0/ieee1284_id"),
        "MFG:EPSON;CMD:ESCPL2;MDL:ET-2750 Series;CLS:PRINTER;SN:583456593031323334;",
    );
    write(&usb.join("1-2/product"), "EPSON ET-2750 Series\n");
    write(&usb.join("1-2/serial"), "X4VY012334\n");

    // Two printers that have only USB strings. Epson encodes the serial number there as in its IEEE 1284 ids.
    write(&usb.join("1-4:1.0/bInterfaceClass"), "07\n");
    write(&usb.join("1-4/manufacturer"), "EPSON\n");
    write(&usb.join("1-4/product"), "WF-2630 Series\n");
    write(&usb.join("1-4/serial"), "583456593035363738\n");
    write(&usb.join("2-1:1.0/bInterfaceClass"), "07\n");
    write(&usb.join("2-1/manufacturer"), "Brother\n");
    write(&usb.join("2-1/product"), "QL-700\n");
    write(&usb.join("2-1/serial"), "000A1Z234567\n");

    // A keyboard.
    write(&usb.join("3-1:1.0/bInterfaceClass"), "03\n");
    write(&usb.join("3-1/product"), "Keyboard\n");

    for (device, vendor) in [("1-2", "04b8"), ("1-4", "04b8"), ("2-1", "04f9"), ("3-1", "046d")] {
        write(&usb.join(device).join("idVendor"), vendor);
    }

    let port = root.join("proc/sys/dev/parport/parport0/autoprobe");
    write(&port, "CLASS:PRINTER;\nMODEL:HP LaserJet 4;\nMANUFACTURER:Hewlett-Packard;\nDESCRIPTION:;\n");
    write(&root.join("proc/sys/dev/parport/parport1/autoprobe"), "CLASS:;\nMODEL:;\nMANUFACTURER:;\n");

    let found = find_once(&LocalSources { root, ..empty_sources(folder.path()) }).await;

    let facts: Vec<_> = found
        .iter()
        .map(|found| {
            let facts = &found.reading.facts;
            (facts.vendor.as_deref().unwrap(), facts.model.as_deref().unwrap(), facts.serial.as_deref())
        })
        .collect();
    let expected = [
        ("Epson", "ET-2750 Series", Some("X4VY012334")),
        ("Epson", "WF-2630 Series", Some("X4VY056738")),
        ("Brother", "QL-700", Some("000A1Z234567")),
        ("HP", "HP LaserJet 4", None),
    ];
    assert_eq!(facts, expected);
    assert_eq!(found[0].key, "serial:X4VY012334");
    assert_eq!(found[0].reading.sources["serial"], "usb:1-2");
    assert!(found.iter().all(|found| found.reading.via == [Via::Usb] && found.reading.counters.is_empty()));

    assert!(find_once(&empty_sources(folder.path())).await.is_empty());
}

#[test]
fn epson_serial_number_is_decoded_also_from_the_printers_answer() {
    let mut answer = Reading::default();
    answer.facts.vendor = Some("Epson".to_owned());
    answer.facts.serial = Some("583456593031323334".to_owned());

    assert_eq!(ids::LocalPrinterId::from_answer(&answer).serial.as_deref(), Some("X4VY012334"));
}

#[test]
fn ipp_usb_state_file_is_found_under_the_names_of_each_version() {
    let usb = |serial: &str| kernel::UsbStrings {
        vendor_id: "03f0".to_owned(),
        product_id: "0c2a".to_owned(),
        manufacturer: "HP".to_owned(),
        product: "Laser 107 (a)".to_owned(),
        serial: serial.to_owned(),
    };

    for (name, serial, expected) in [
        ("03f0-0c2a-CNB7731-HP-Laser-107--a-.state", "CNB7731", true),
        ("03f0-CNB7731-Laser-107--a-.state", "CNB7731", true),
        ("03f0-0c2a--HP-Laser-107--a-.state", "", true),
        ("03f0-0c2a-HP-Laser-107--a-.state", "", true),
        ("03f0-0c2a-Laser-107--a-.state", "", true),
        ("03f0-0c2a-CNB7731-HP-Laser-107--a-.state", "", false),
        ("03f0-0c2a-HP-Laser-107--a-.state", "CNB7731", false),
    ] {
        assert_eq!(ipp_usb::is_state_file_of(name, &usb(serial)), expected, "{name} {serial}");
    }
}

/// ipp-usb forwards to the printer's own web server. The mock here answers IPP as a captured printer would.
#[tokio::test]
async fn ipp_usb_printer_is_read_on_its_port_and_merged_with_the_kernel_entry() {
    let answer = printer_answer("VCF9192281", 4711);
    let router = axum::Router::new().route(
        "/ipp/print",
        axum::routing::post(move || {
            let answer = answer.clone();
            async move { answer }
        }),
    );
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(async move { axum::serve(listener, router).await });

    let folder = tempfile::tempdir().unwrap();
    // A printer that has been unplugged had the same port as the attached one.
    for state in ["03f0-AAA9192281-OfficeJet-Pro-8730", "03f0-0c2a-VCF9192281-HP-OfficeJet-Pro-8730"] {
        let contents = format!("[device]\nhttp-port       = {port}\ndns-sd-name     = \"HP OfficeJet\"\n");
        write(&folder.path().join("ipp-usb").join(state).with_extension("state"), &contents);
    }
    write(&folder.path().join("ipp-usb/broken.state"), "http-port = none\n");

    let usb = folder.path().join("root/sys/bus/usb/devices");
    write(&usb.join("1-2:1.0/bInterfaceClass"), "07\n");
    write(&usb.join("1-2/manufacturer"), "HP\n");
    write(&usb.join("1-2/idVendor"), "03f0\n");
    write(&usb.join("1-2/product"), "OfficeJet Pro 8730\n");
    write(&usb.join("1-2/serial"), "VCF9192281\n");

    let sources = LocalSources {
        ipp_usb: folder.path().join("ipp-usb"),
        root: folder.path().join("root"),
        ..empty_sources(folder.path())
    };

    let found = find_once(&sources).await;
    server.abort();

    assert_eq!(found.len(), 1, "{found:?}");
    let reading = &found[0].reading;
    assert_eq!(reading.facts.serial.as_deref(), Some("VCF9192281"));
    assert_eq!((reading.status, reading.via.as_slice()), (Some(Status::Idle), &[Via::Ipp, Via::Usb][..]));
    assert_eq!(reading.supplies[0].percent, Some(40));
}

/// A machine with printers of one model on USB, and ipp-usb.
struct UsbMachine(tempfile::TempDir);

impl UsbMachine {
    const IPP_OVER_USB: u8 = 4;
    const CLASSIC: u8 = 2;

    fn new() -> Self {
        UsbMachine(tempfile::tempdir().unwrap())
    }

    /// Attaches a printer whose interface has `protocol` in its second setting.
    fn plug(&self, device: &str, serial: &str, protocol: u8) {
        let usb = self.0.path().join("root/sys/bus/usb/devices");
        write(&usb.join(format!("{device}:1.0/bInterfaceClass")), "07\n");
        for (name, text) in [("idVendor", "03f0"), ("product", "OfficeJet Pro 8730"), ("serial", serial)] {
            write(&usb.join(device).join(name), text);
        }

        let interfaces = [[9, 4, 0, 0, 2, 7, 1, Self::CLASSIC, 0], [9, 4, 0, 1, 2, 7, 1, protocol, 0]];
        std::fs::write(usb.join(device).join("descriptors"), interfaces.concat()).unwrap();
    }

    /// Serves a printer that reports this serial number and total, and names its port in the state files of `claimants`.
    async fn serve(&self, serial: &str, total: i32, claimants: &[&str]) {
        use axum::response::IntoResponse as _;

        let answer = printer_answer(serial, total);
        let port = crate::web::http::tests::serve(move |_| answer.clone().into_response()).await;
        for serial in claimants {
            self.record_port(serial, port);
        }
    }

    /// Writes the state file of the printer with this serial string.
    fn record_port(&self, serial: &str, port: u16) {
        let name = format!("ipp-usb/03f0-0c2a-{serial}-HP-OfficeJet-Pro-8730.state");
        write(&self.0.path().join(name), &format!("[device]\nhttp-port = {port}\n"));
    }

    async fn printers(&self) -> Vec<LocalPrinter> {
        let folder = self.0.path();
        let sources = LocalSources {
            ipp_usb: folder.join("ipp-usb"),
            root: folder.join("root"),
            ..empty_sources(folder)
        };
        find_once(&sources).await
    }

    async fn totals(&self) -> Vec<Option<u64>> {
        self.printers().await.iter().map(|found| found.reading.counters.total).collect()
    }

    async fn problems(&self) -> Vec<String> {
        self.printers().await.into_iter().map(|found| found.meter_problem.unwrap_or_default()).collect()
    }
}

#[tokio::test]
async fn stale_ipp_usb_state_file_does_not_give_a_printer_its_neighbours_meter() {
    for (protocol, reported_serial, expected) in [
        (UsbMachine::CLASSIC, "", [None, Some(90_210)]),
        (UsbMachine::IPP_OVER_USB, "PHBQD90577", [None, Some(90_210)]),
        (UsbMachine::IPP_OVER_USB, "", [None, None]),
    ] {
        let machine = UsbMachine::new();
        machine.plug("1-1", "PHBQD48213", protocol);
        machine.plug("1-2", "PHBQD90577", UsbMachine::IPP_OVER_USB);
        machine.serve(reported_serial, 90_210, &["PHBQD48213", "PHBQD90577"]).await;

        assert_eq!(machine.totals().await, expected, "{protocol} {reported_serial}");
    }
}

#[tokio::test]
async fn usb_twins_without_serial_numbers_share_no_meter_and_pass_none_to_a_third_printer() {
    let machine = UsbMachine::new();
    machine.plug("1-1", "", UsbMachine::IPP_OVER_USB);
    machine.serve("", 222, &[""]).await;
    assert_eq!(machine.totals().await, [Some(222)]);

    machine.plug("1-2", "", UsbMachine::IPP_OVER_USB);
    assert_eq!(machine.totals().await, [None, None]);

    // The twins' one state file does not name the port of the first.
    machine.plug("1-3", "PHBQD48213", UsbMachine::IPP_OVER_USB);
    machine.serve("", 111, &["PHBQD48213"]).await;
    assert_eq!(machine.totals().await, [None, None, None]);
}

#[tokio::test]
async fn usb_printers_keep_their_own_meters_whatever_their_serial_strings() {
    let machine = UsbMachine::new();
    for (device, usb_serial, ipp_serial, total) in [
        ("1-1", "92B81B", "KMTA04711", 1),
        ("1-2", "000000000Q80E182PR1a", "Q80E182", 2),
        ("1-3", "PHB482", "", 3),
    ] {
        machine.plug(device, usb_serial, UsbMachine::IPP_OVER_USB);
        machine.serve(ipp_serial, total, &[usb_serial, "UNPLUGGED"]).await;
    }

    assert_eq!(machine.totals().await, [Some(1), Some(2), Some(3)]);
}

#[tokio::test]
async fn attached_printer_without_a_meter_says_why() {
    let machine = UsbMachine::new();
    machine.plug("1-1", "CNB7731", UsbMachine::CLASSIC);
    machine.plug("1-2", "PHBQD48213", UsbMachine::IPP_OVER_USB);
    assert_eq!(machine.problems().await, [NO_METER, ipp_usb::NOT_SERVED]);

    machine.serve("PHBQD48213", 111, &["PHBQD48213"]).await;
    machine.plug("1-3", "", UsbMachine::IPP_OVER_USB);
    machine.plug("1-4", "", UsbMachine::IPP_OVER_USB);
    machine.serve("", 222, &[""]).await;
    assert_eq!(machine.problems().await, [NO_METER, "", ipp_usb::AMBIGUOUS, ipp_usb::AMBIGUOUS]);
}

#[tokio::test]
async fn web_counter_arrives_although_ipp_usb_redirects_other_host_names() {
    use axum::http::{StatusCode, header};
    use axum::response::IntoResponse as _;

    const USAGE: &str = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>3120</TotalImpressions>\
                         </PrinterSubunit></ProductUsageDyn>";
    // A negative count is none.
    let answer = printer_answer("VCF9192281", -1);
    let port = crate::web::http::tests::serve(move |request| {
        let is_localhost = request.headers()[header::HOST].to_str().unwrap().starts_with("localhost:");
        match request.uri().path() {
            "/ipp/print" => answer.clone().into_response(),
            _ if !is_localhost => {
                (StatusCode::FOUND, [(header::LOCATION, "http://localhost/")]).into_response()
            }
            "/DevMgmt/ProductUsageDyn.xml" => USAGE.into_response(),
            _ => StatusCode::NOT_FOUND.into_response(),
        }
    })
    .await;

    let machine = UsbMachine::new();
    machine.plug("1-1", "VCF9192281", UsbMachine::IPP_OVER_USB);
    machine.record_port("VCF9192281", port);
    assert_eq!(machine.totals().await, [Some(3120)]);
}

/// A Get-Printer-Attributes response of a printer with one cartridge, encoded as in RFC 8010.
fn printer_answer(serial: &str, total: i32) -> Vec<u8> {
    fn put(bytes: &mut Vec<u8>, tag: u8, name: &str, value: &[u8]) {
        bytes.push(tag);
        for part in [name.as_bytes(), value] {
            bytes.extend(u16::try_from(part.len()).unwrap().to_be_bytes());
            bytes.extend_from_slice(part);
        }
    }

    // The header and the operation attributes.
    let mut bytes = vec![1, 1, 0, 0, 0, 0, 0, 1, 0x01];
    put(&mut bytes, 0x47, "attributes-charset", b"utf-8");
    put(&mut bytes, 0x48, "attributes-natural-language", b"en");

    // The printer attributes.
    bytes.push(0x04);
    put(&mut bytes, 0x41, "printer-make-and-model", b"HP OfficeJet Pro 8730");
    let device_id = format!("MFG:HP;MDL:OfficeJet Pro 8730;SN:{serial};");
    put(&mut bytes, 0x41, "printer-device-id", device_id.as_bytes());
    put(&mut bytes, 0x21, "printer-impressions-completed", &total.to_be_bytes());
    put(&mut bytes, 0x23, "printer-state", &3i32.to_be_bytes());
    put(&mut bytes, 0x42, "marker-names", b"black cartridge");
    put(&mut bytes, 0x44, "marker-types", b"ink-cartridge");
    put(&mut bytes, 0x42, "marker-colors", b"#000000");
    put(&mut bytes, 0x21, "marker-levels", &40i32.to_be_bytes());

    bytes.push(0x03);
    bytes
}

/// A cupsd with its own directory, socket and backends, so that the machine's CUPS is not touched. It is killed on
/// drop.
struct Cupsd {
    child: Child,
    folder: tempfile::TempDir,
}

impl Cupsd {
    /// Returns `None` if CUPS is not installed.
    fn start() -> Option<Cupsd> {
        let program =
            ["/usr/sbin/cupsd", "/usr/bin/cupsd"].into_iter().find(|path| Path::new(path).exists())?;
        let folder = tempfile::tempdir().unwrap();
        let path_of = |name: &str| folder.path().join(name).display().to_string();
        let user = String::from_utf8(Command::new("id").arg("-un").output().unwrap().stdout).unwrap();
        let user = user.trim();
        for name in ["root/ppd", "spool/tmp", "cache", "state", "bin/backend", "data"] {
            std::fs::create_dir_all(folder.path().join(name)).unwrap();
        }

        // CUPS accepts a device URI only if it has a backend for the scheme. These backends never run.
        for scheme in ["usb", "hp", "socket"] {
            std::os::unix::fs::symlink("/bin/true", folder.path().join("bin/backend").join(scheme)).unwrap();
        }

        let files = format!(
            "ServerRoot {}\nRequestRoot {}\nTempDir {}\nCacheDir {}\nStateDir {}\nServerBin {}\nDataDir {}\n\
             AccessLog stderr\nErrorLog stderr\nPageLog stderr\nFileDevice Yes\nSystemGroup root\n{}",
            path_of("root"),
            path_of("spool"),
            path_of("spool/tmp"),
            path_of("cache"),
            path_of("state"),
            path_of("bin"),
            path_of("data"),
            // Started as root, cupsd needs another user for its children. It starts none here.
            if user == "root" { String::new() } else { format!("User {user}\n") },
        );
        std::fs::write(folder.path().join("files.conf"), files).unwrap();

        let settings = format!(
            "Listen {}\nBrowsing Off\nDefaultAuthType None\nWebInterface No\nLogLevel warn\n\
             <Location />\nOrder allow,deny\nAllow all\n</Location>\n\
             <Policy default>\n<Limit All>\nOrder allow,deny\nAllow all\n</Limit>\n</Policy>\n",
            path_of("cups.sock")
        );
        std::fs::write(folder.path().join("cupsd.conf"), settings).unwrap();

        let child = Command::new(program)
            .args(["-f", "-c", &path_of("cupsd.conf"), "-s", &path_of("files.conf")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(folder.path().join("cupsd.log")).unwrap())
            .spawn()
            .unwrap();
        let cups = Cupsd { child, folder };

        let deadline = Instant::now() + Duration::from_secs(20);
        while std::os::unix::net::UnixStream::connect(cups.socket()).is_err() {
            assert!(Instant::now() < deadline, "cupsd does not listen: {}", cups.log());
            std::thread::park_timeout(Duration::from_millis(20));
        }
        Some(cups)
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("cups.sock")
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("cupsd.log")).unwrap_or_default()
    }

    fn add(&self, name: &str, uri: &str) {
        let output = Command::new("lpadmin")
            .env("CUPS_SERVER", self.socket())
            .args(["-p", name, "-E", "-v", uri, "-L", "Room 7"])
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}: {}\n{}",
            name,
            String::from_utf8_lossy(&output.stderr),
            self.log()
        );
    }
}

impl Drop for Cupsd {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[tokio::test]
#[ignore = "full tier"]
async fn real_cups_yields_only_the_queues_of_attached_printers() {
    quire_proto::tls::install_provider();
    let Some(cups) = Cupsd::start() else { return skip(Need::Tool, "cupsd is not installed") };
    cups.add("front", "usb://HP/LaserJet%20P2015%20Series?serial=00CNCJP12345");
    cups.add("back", "hp:/usb/DeskJet_3700_series?serial=TH87A4N0ZZ");
    cups.add("gone", "usb://Brother/QL-700?serial=000A1Z234567");
    cups.add("far", "socket://192.0.2.1");
    cups.add("paper", "file:///dev/null");

    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    for (port, model, serial) in
        [("1-1", "LaserJet P2015 Series", "00CNCJP12345"), ("1-2", "DeskJet 3700 series", "TH87A4N0ZZ")]
    {
        let usb = root.join("sys/bus/usb/devices");
        write(&usb.join(format!("{port}:1.0/bInterfaceClass")), "07\n");
        write(&usb.join(port).join("idVendor"), "03f0\n");
        write(&usb.join(port).join("product"), model);
        write(&usb.join(port).join("serial"), serial);
    }

    let found = find_once(&LocalSources { cups: cups.socket(), root, ..empty_sources(folder.path()) }).await;

    let mut facts: Vec<_> = found
        .iter()
        .map(|found| {
            let facts = &found.reading.facts;
            (
                facts.name.as_deref().unwrap(),
                facts.vendor.as_deref().unwrap(),
                facts.model.as_deref().unwrap(),
                facts.serial.as_deref().unwrap(),
            )
        })
        .collect();
    facts.sort_unstable();
    let expected = [
        ("back", "HP", "DeskJet 3700 series", "TH87A4N0ZZ"),
        ("front", "HP", "LaserJet P2015 Series", "00CNCJP12345"),
    ];
    assert_eq!(facts, expected, "{}", cups.log());
    for found in &found {
        assert_eq!(found.reading.status, None, "a queue's state is not the printer's");
        assert_eq!(found.reading.facts.location.as_deref(), Some("Room 7"));
        assert_eq!(found.reading.via, [Via::Ipp, Via::Usb]);
    }
}

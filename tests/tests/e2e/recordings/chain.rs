//! Passes every recording through the whole chain: a node reads it, and a Web Admin lists it, reads it again on
//! request, shows its page and exports it. Each step must give the same values as `quire discover`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Cursor;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use calamine::{Reader as _, Xlsx};
use quire_tests::cluster::{COMMAND_TIMEOUT, TestCluster, query_node_with_timeout};
use quire_tests::process::{free_udp_port, print_stderr, run, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::TIMEOUT;

const SITE: &str = "recordings";
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 57, 0, 1);
/// Keys of `discover` that describe the scan, not the device.
const SCAN_KEYS: [&str; 6] = ["id", "addresses", "hops", "first_seen", "last_seen", "metered_at"];

/// The cells of one line of an export, by their headers.
type Line = BTreeMap<String, String>;

#[test]
fn every_recorded_printer_is_listed_reread_shown_and_exported_at_the_web_admin() -> Result<()> {
    let Some(folder) = quire_test_support::recordings() else { return Ok(()) };
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll(SITE)?;

    let fleet = RecordedFleet::serve(&folder)?;
    let discovered = fleet.discover(&cluster, &fleet.addresses())?;
    ensure!(discovered.len() > 1, "`discover` lists {discovered:?}");
    let admin = AdminClient::new(&cluster)?;

    cluster.apply(&fleet.settings())?;
    let listed = await_listed(&cluster, &admin, &fleet, &discovered)?;
    let expected = ExpectedDevices::new(&cluster, &fleet, &discovered, &listed)?;
    expected.check("the list", &by_id(listed.clone()), differences_in_list)?;

    admin.read_now(&expected)?;
    let read_again = by_id(admin.devices()?);
    for before in &listed {
        let after = &read_again[&text(&before["id"])];
        ensure!(text(&after["metered_at"]) > text(&before["metered_at"]), "not read again: {after}");
    }
    expected.check("the list after Read now", &read_again, differences_in_list)?;

    let page = |id: &String| Ok((id.clone(), admin.get(&format!("/sites/{SITE}/devices/{id}"))?));
    let pages = expected.by_id.keys().map(page).collect::<Result<_>>()?;
    expected.check("the device page", &pages, |found, page| missing_on_page(found, page))?;

    let devices = csv_lines(&admin.get("/devices?format=csv")?)?;
    expected.check("the CSV of devices", &devices, |found, line| differences_in_line(found, line, ""))?;

    let day =
        |days: i64| (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * days)).strftime("%F");
    let export = format!("/api/v1/usage/export?from={}&to={}", day(-2), day(2));
    let csv = csv_lines(&admin.get(&format!("{export}&format=csv"))?)?;
    let xlsx = xlsx_lines(admin.get(&format!("{export}&format=xlsx"))?)?;
    for (what, lines) in [("the CSV of usage", csv), ("the workbook of usage", xlsx)] {
        expected.check(what, &lines, |found, line| differences_in_line(found, line, "end "))?;
    }

    print_stderr(&format!("{} recordings, {} devices", fleet.agents.len(), listed.len()));
    cluster.finish()
}

/// Waits until the node and the Web Admin list the devices that `discover` found, and returns the Web Admin's list.
fn await_listed(
    cluster: &TestCluster,
    admin: &AdminClient,
    fleet: &RecordedFleet,
    discovered: &[Value],
) -> Result<Vec<Value>> {
    let data = &cluster.node("n1")?.data;
    let latest = |devices: &[Value]| -> BTreeSet<[String; 3]> {
        devices.iter().map(|device| ["id", "address", "metered_at"].map(|key| text(&device[key]))).collect()
    };

    wait("the node and the Web Admin to list the devices of `discover`", TIMEOUT, || {
        let on_site = query_node_with_timeout(data, "devices", COMMAND_TIMEOUT)?;
        let got = fleet.group(&on_site);
        let wanted = fleet.group(discovered);
        let lacks = &wanted - &got;
        let adds = &got - &wanted;
        ensure!(
            on_site.len() == discovered.len() && got == wanted,
            "the node lacks {lacks:#?} and adds {adds:#?}"
        );

        let listed = admin.devices()?;
        let differing = &latest(&listed) ^ &latest(&on_site);
        ensure!(differing.is_empty(), "the Web Admin and the node differ in {differing:#?}");
        Ok(listed)
    })
}

/// Every `.snmprec` file below a folder, each on its own address.
struct RecordedFleet {
    port: u16,
    /// The file and its agent, by address.
    agents: BTreeMap<String, (PathBuf, SnmprecAgent)>,
}

impl RecordedFleet {
    fn serve(folder: &Path) -> Result<RecordedFleet> {
        let port = free_udp_port(FIRST_ADDRESS.into())?;

        let mut agents = BTreeMap::new();
        for (address, file) in (u32::from(FIRST_ADDRESS)..).map(Ipv4Addr::from).zip(recordings_in(folder, 2)?)
        {
            let lines = fs::read_to_string(&file)?;
            let lines: Vec<String> =
                lines.lines().filter(|line| line.contains('|')).map(plain_line).collect();
            let agent = SnmprecAgent::start(SocketAddr::from((address, port)), "public", &lines.join("\n"))
                .with_context(|| file.display().to_string())?;
            agents.insert(address.to_string(), (file.strip_prefix(folder)?.to_owned(), agent));
        }
        Ok(RecordedFleet { port, agents })
    }

    fn addresses(&self) -> Vec<String> {
        self.agents.keys().cloned().collect()
    }

    /// One segment for each address, no web pages, and the panels' texts at the Web Admin.
    fn settings(&self) -> String {
        format!(
            "[discovery]\nsegments = {:?}\nlocal = false\nrate = 2000\nport = {}\n[metering]\nevery = \"24h\"\n\
             [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n[http]\nports = []\nchromium = false\n\
             [privacy]\nsend_display = true\n",
            self.addresses(),
            self.port
        )
    }

    fn discover(&self, cluster: &TestCluster, addresses: &[String]) -> Result<Vec<Value>> {
        let addresses = addresses.join(" ");
        let port = self.port;
        let line = format!(
            "discover {addresses} --port {port} --rate 2000 --timeout 5s --no-http --no-ipp --format json"
        );
        run(&cluster.programs().path("quire"), &line.split(' ').collect::<Vec<_>>(), TIMEOUT)?.json()
    }

    /// The files at the addresses of a device.
    fn files(&self, device: &Value) -> BTreeSet<&Path> {
        let addresses = device["addresses"].as_array().into_iter().flatten();
        addresses.filter_map(|address| Some(self.agents.get(address.as_str()?)?.0.as_path())).collect()
    }

    /// For each device of a listing, the recordings that belong to it.
    fn group(&self, devices: &[Value]) -> BTreeSet<BTreeSet<&Path>> {
        devices.iter().map(|device| self.files(device)).collect()
    }
}

fn recordings_in(folder: &Path, depth: u8) -> Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() && depth > 0 {
            files.extend(recordings_in(&path, depth - 1)?);
        } else if path.extension().is_some_and(|extension| extension == "snmprec") {
            files.insert(path);
        }
    }
    Ok(files)
}

/// Rewrites an IpAddress or an OID in a recording's line to the form that [`SnmprecAgent`] reads.
fn plain_line(line: &str) -> String {
    if let Some((oid, hex)) = line.split_once("|64x|")
        && let Ok(address) = u32::from_str_radix(hex, 16)
    {
        return format!("{oid}|64|{}", Ipv4Addr::from(address));
    }
    line.replace("|6|.", "|6|")
}

/// The output of `discover` for each device of the Web Admin.
struct ExpectedDevices<'f> {
    fleet: &'f RecordedFleet,
    by_id: BTreeMap<String, Value>,
}

impl<'f> ExpectedDevices<'f> {
    /// Pairs each device that the Web Admin has `listed` with the one that was `discovered` at its address.
    fn new(
        cluster: &TestCluster,
        fleet: &'f RecordedFleet,
        discovered: &[Value],
        listed: &[Value],
    ) -> Result<Self> {
        let mut by_id = BTreeMap::new();
        for device in listed {
            let has_address = |found: &&Value| {
                found["addresses"].as_array().is_some_and(|all| all.contains(&device["address"]))
            };
            let mut found =
                discovered.iter().find(has_address).context("a device at another address")?.clone();

            // If several recordings are one device, the node may have read another of them last.
            if found["address"] != device["address"] {
                let addresses = found["addresses"].take();
                found =
                    fleet.discover(cluster, &[text(&device["address"])])?.pop().context("not found again")?;
                found["addresses"] = addresses;
            }
            by_id.insert(text(&device["id"]), found);
        }
        Ok(ExpectedDevices { fleet, by_id })
    }

    /// Fails with the differences of all devices in one output of the Web Admin.
    fn check<T>(
        &self,
        what: &str,
        got: &BTreeMap<String, T>,
        compare: impl Fn(&Value, &T) -> Vec<String>,
    ) -> Result<()> {
        let mut failures = Vec::new();
        for (id, found) in &self.by_id {
            let differences =
                got.get(id).map_or_else(|| vec!["is missing".to_owned()], |got| compare(found, got));
            failures.extend(
                differences.iter().map(|difference| format!("{:?}: {difference}", self.fleet.files(found))),
            );
        }

        ensure!(failures.is_empty(), "{what}:\n{}", failures.join("\n"));
        ensure!(got.len() == self.by_id.len(), "{what} has {} devices, not {}", got.len(), self.by_id.len());
        Ok(())
    }
}

fn differences_in_list(found: &Value, listed: &Value) -> Vec<String> {
    let values = found.as_object().into_iter().flatten();
    let values = values.filter(|(key, value)| !SCAN_KEYS.contains(&key.as_str()) && listed[key] != **value);
    values.map(|(key, value)| format!("{key} is {}, not {value}", listed[key])).collect()
}

fn missing_on_page(found: &Value, page: &[u8]) -> Vec<String> {
    // Ignore tags, spaces, digit separators and escaped characters.
    let plain = |text: &str| text.chars().filter(|c| c.is_alphanumeric()).collect::<String>();
    let page = String::from_utf8_lossy(page);
    let pieces = page.split('<').filter_map(|piece| Some(piece.split_once('>')?.1));
    let pieces = pieces.flat_map(|piece| piece.split("&#").enumerate());
    // Each piece but the first begins with the rest of a character reference, up to its semicolon.
    let shown: String = pieces
        .map(|(n, piece)| if n == 0 { piece } else { piece.split_once(';').map_or("", |(_, rest)| rest) })
        .map(plain)
        .collect();

    let facts = ["address", "model", "serial", "mac", "name", "location", "firmware", "display"]
        .map(|key| &found[key]);
    let counters = found["counters"].as_object().into_iter().flat_map(|counters| counters.values());
    let supplies = found["supplies"]
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|supply| [&supply["name"], &supply["percent"]]);
    let values = facts.into_iter().chain(counters).chain(supplies);

    values
        .filter(|value| !shown.contains(&plain(&text(value))))
        .map(|value| format!("lacks {value}"))
        .collect()
}

/// Compares the columns that an export has of a device. Those of its lifetime counters begin with `prefix`.
fn differences_in_line(found: &Value, line: &Line, prefix: &str) -> Vec<String> {
    let facts = ["vendor", "model", "serial", "name", "location"].map(|key| (key.to_owned(), &found[key]));
    let counters = [
        "total",
        "mono",
        "color",
        "prints",
        "copies",
        "faxes",
        "scans",
        "duplex",
        "large",
        "large_mono",
        "large_color",
    ];
    let counters =
        counters.map(|key| (format!("{prefix}{}", key.replace('_', " ")), &found["counters"][key]));

    let differs = |(column, value): (String, &Value)| {
        // CSV has an apostrophe before a text that a spreadsheet would evaluate.
        let cell = line.get(&column);
        let wanted = text(value);
        let is_same = cell.is_some_and(|cell| *cell == wanted || *cell == format!("'{wanted}"));
        (!is_same).then(|| format!("{column} is {cell:?}, not {value}"))
    };

    // If several recordings are one device, its usage mixes their counters, in the order in which the node read them.
    let is_mixed = !prefix.is_empty() && !found["addresses"][1].is_null();
    facts.into_iter().chain(counters.into_iter().filter(|_| !is_mixed)).filter_map(differs).collect()
}

/// A string or a number as the text of a cell.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn by_id(devices: Vec<Value>) -> BTreeMap<String, Value> {
    devices.into_iter().map(|device| (text(&device["id"]), device)).collect()
}

fn csv_lines(file: &[u8]) -> Result<BTreeMap<String, Line>> {
    lines_by_id(csv::Reader::from_reader(file).deserialize().collect::<Result<_, _>>()?)
}

fn xlsx_lines(file: Vec<u8>) -> Result<BTreeMap<String, Line>> {
    let sheet = Xlsx::new(Cursor::new(file))?.worksheet_range_at(0).context("no worksheet")??;
    let headers = sheet.headers().context("no headers")?;
    let line = |cells: &[calamine::Data]| {
        headers.iter().cloned().zip(cells.iter().map(ToString::to_string)).collect()
    };
    lines_by_id(sheet.rows().skip(1).map(line).collect())
}

fn lines_by_id(lines: Vec<Line>) -> Result<BTreeMap<String, Line>> {
    let count = lines.len();
    let by_id: BTreeMap<_, _> =
        lines.into_iter().filter_map(|line| Some((line.get("id")?.clone(), line))).collect();
    ensure!(by_id.len() == count, "{count} lines have {} ids", by_id.len());
    Ok(by_id)
}

/// The Web Admin's pages and API, as an operator with a token.
struct AdminClient {
    runtime: tokio::runtime::Runtime,
    client: reqwest::Client,
    console: SocketAddr,
    token: String,
}

impl AdminClient {
    fn new(cluster: &TestCluster) -> Result<AdminClient> {
        quire_proto::tls::install_provider();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(TIMEOUT).build()?;

        let console = cluster.admin().context("no Web Admin")?.console;
        let token = cluster.quire_admin(&["api-token", "create", "--role", "operator"])?.ok()?;
        Ok(AdminClient { runtime, client, console, token: token.trim().to_owned() })
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://{}{path}", self.console)).bearer_auth(&self.token)
    }

    fn send(&self, request: RequestBuilder) -> Result<Vec<u8>> {
        self.runtime.block_on(async {
            let response = request.send().await?;
            let url = response.url().clone();
            let status = response.status();
            let body = response.bytes().await?;
            ensure!(status.is_success(), "{url}: {status}: {}", String::from_utf8_lossy(&body));
            Ok(body.to_vec())
        })
    }

    fn get(&self, path: &str) -> Result<Vec<u8>> {
        self.send(self.request(Method::GET, path))
    }

    fn devices(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_slice(&self.get("/api/v1/devices?limit=1000")?)?)
    }

    /// Creates the job of the *Read now* button for each device, and waits for all.
    fn read_now(&self, expected: &ExpectedDevices<'_>) -> Result<()> {
        let ids: Vec<&String> = expected.by_id.keys().collect();
        let mut ended = BTreeMap::new();
        for chunk in ids.chunks(20) {
            let mut jobs = Vec::new();
            for id in chunk {
                let job = json!({"site": SITE, "kind": "read", "argument": id});
                let job: Value = serde_json::from_slice(
                    &self.send(self.request(Method::POST, "/api/v1/jobs").json(&job))?,
                )?;
                jobs.push((*id, text(&job["id"])));
            }
            for (id, job) in jobs {
                let job: Value = serde_json::from_slice(&self.get(&format!("/api/v1/jobs/{job}?wait=120"))?)?;
                ended.insert(id.clone(), job);
            }
        }

        expected.check("Read now", &ended, |_, job| {
            if job["state"] == "done" { Vec::new() } else { vec![job.to_string()] }
        })
    }
}

//! Tests of which communities a printer gets, in which SNMP versions, and with which credential it is then read.

use quire_device::responder::ResponderQuirk;
use quire_proto::store::{Ask, ask};
use quire_snmp::sim::{community_of, serve_any_community};
use quire_snmp::simulated::{MibAgent, MibValue};

use super::*;

const DESCRIPTION: &str = "HP LaserJet 4250";
const TOTAL: u32 = 900;
const NO_PAGES: &str = "[http]\nports = []\nchromium = false\n";

/// What a printer accepts, and what it has received.
#[derive(Default)]
struct ViewPrinter {
    /// The community that sees everything.
    community: Option<&'static str>,
    /// The SNMPv3 user that sees everything.
    user: Option<&'static str>,
    /// Whether `public` sees the system group.
    has_public_view: bool,
    speaks_only_v1: bool,
    is_off: bool,
    /// The packets with another community than `community`.
    other_communities: u32,
    failed_logins: u32,
}

impl ViewPrinter {
    fn answer(&mut self, datagram: &[u8]) -> Option<Vec<u8>> {
        let Some((is_v1, community)) = community_of(datagram) else { return self.answer_user(datagram) };
        let is_own = self.community == Some(community);
        let has_view = is_own || self.has_public_view && community == "public";
        self.other_communities += u32::from(!is_own);
        if self.is_off || !has_view || self.speaks_only_v1 && !is_v1 {
            return None;
        }

        let mut objects = format!("1.3.6.1.2.1.1.1.0|4|{DESCRIPTION}\n");
        if is_own {
            objects +=
                &format!("1.3.6.1.2.1.43.5.1.1.17.1|4|CNB1001\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{TOTAL}\n");
        }
        let mut responder = MemoryResponder::parse(&objects);
        if is_v1 {
            responder.quirk = ResponderQuirk::V1;
        }
        serve_any_community(datagram, |request| Some(responder.answer(request)))
    }

    fn answer_user(&mut self, datagram: &[u8]) -> Option<Vec<u8>> {
        let name = self.user.filter(|_| !self.is_off)?;
        let user = Credential::v3(UsmConfig { user: name, ..UsmConfig::default() }).unwrap();
        let objects = [
            ("1.3.6.1.2.1.1.1.0", MibValue::Text(DESCRIPTION.to_owned())),
            ("1.3.6.1.2.1.43.5.1.1.17.1", MibValue::Text("CNB1001".to_owned())),
            ("1.3.6.1.2.1.43.10.2.1.4.1.1", MibValue::Counter(TOTAL)),
        ];
        let objects = objects.map(|(oid, value)| (oid.parse().unwrap(), value));

        let agent =
            MibAgent { objects: &objects, user: Some(&user), engine_id: b"engine", uptime_seconds: 9 };
        let reply = agent.answer(datagram)?;
        self.failed_logins += u32::from(reply.is_failed_login);
        Some(reply.datagram)
    }
}

/// The `[[snmp]]` sections of these credentials. A name that begins with `user` is an SNMPv3 user.
fn sections(names: &[&str]) -> String {
    let section = |name: &&str| match name.starts_with("user") {
        true => format!("[[snmp]]\nversion = \"3\"\nuser = \"{name}\"\npermission = \"test\"\n"),
        false => format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{name}\"\n"),
    };
    names.iter().map(section).collect()
}

/// A cluster whose network has one printer.
struct PrinterSite {
    fixture: Fixture,
    address: SocketAddr,
    printer: Arc<Mutex<ViewPrinter>>,
    /// The printer answers until this is dropped.
    _answering: JoinSet<()>,
}

impl PrinterSite {
    /// `settings` gets the network and the SNMP port. The collector is not started.
    async fn new(third: u8, printer: ViewPrinter, settings: impl FnOnce(&str, u16) -> String) -> PrinterSite {
        let socket = SilentNetwork::new([127, 75, third]).sockets.remove(&5).unwrap();
        let address = socket.local_addr().unwrap();
        let printer = Arc::new(Mutex::new(printer));
        let shared = printer.clone();
        let mut answering = JoinSet::new();
        answering.spawn(answer_at(socket, move |datagram| shared.lock().unwrap().answer(datagram)));

        let network = format!("127.75.{third}.0/28");
        let fixture = Fixture::new(&network, &settings(&network, address.port())).await;
        PrinterSite { fixture, address, printer, _answering: answering }
    }

    /// A site that has finished its first sweep with these credentials.
    async fn swept(third: u8, printer: ViewPrinter, names: &[&str]) -> PrinterSite {
        let mut site =
            PrinterSite::new(third, printer, |net, port| with_credentials(net, port, "", names)).await;
        site.start().await;
        site
    }

    async fn start(&mut self) {
        let reporter = self.fixture.start_reporter();
        self.fixture.start_collector(reporter).await;
        self.fixture.wait_until("swept", is_swept).await;
    }

    async fn apply(&self, discovery: &str, names: &[&str]) {
        let network = self.fixture.unit_row().prefix;
        self.fixture.apply_settings(&with_credentials(&network, self.address.port(), discovery, names)).await;
    }

    /// Applies further credentials, and waits for the sweep that follows.
    async fn sweep_with(&self, names: &[&str]) {
        self.apply("", names).await;

        let index = self.fixture.settings_index();
        let has_new_settings =
            |row: &UnitRow| row.sweep.as_ref().is_some_and(|it| it.settings_index == index);
        self.fixture.wait_until("swept again", |row| is_swept(row) && has_new_settings(row)).await;
    }

    async fn wait_for_device(&self, condition: impl Fn(&DeviceRow) -> bool) {
        self.fixture.wait_until("the device's row", |_| condition(&self.fixture.device())).await;
    }

    /// Requests a read, and waits for its reading or its miss.
    async fn read(&self) {
        let before = self.fixture.device();
        let what = Some(ask::What::ReadDevice(before.id.clone()));
        self.fixture.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
        self.wait_for_device(|row| row.metered_at_ms > before.metered_at_ms || row.misses > before.misses)
            .await;
    }

    /// The total and the protocols of the latest reading.
    fn reading(&self) -> (Option<u64>, Vec<Via>) {
        let reading = convert::decode(&self.fixture.device().reading).unwrap();
        (reading.counters.total, reading.via)
    }

    fn printer(&self) -> std::sync::MutexGuard<'_, ViewPrinter> {
        self.printer.lock().unwrap()
    }
}

fn with_credentials(network: &str, port: u16, discovery: &str, names: &[&str]) -> String {
    format!(
        "[discovery]\nsegments = [\"{network}\"]\nport = {port}\n{discovery}\n{NO_PAGES}{}",
        sections(names)
    )
}

fn metered_by(via: Via) -> (Option<u64>, Vec<Via>) {
    (Some(TOTAL.into()), vec![via])
}

/// A printer that shows `public` little, and everything to the community `fleet` or else to the user `user1`.
fn with_public_view(via: Via) -> (ViewPrinter, &'static str) {
    let printer = ViewPrinter { has_public_view: true, ..ViewPrinter::default() };
    match via {
        Via::SnmpV3 => (ViewPrinter { user: Some("user1"), ..printer }, "user1"),
        _ => (ViewPrinter { community: Some("fleet"), ..printer }, "fleet"),
    }
}

/// The settings of each shipped template, and the network that it names.
fn templates() -> [(String, &'static str); 3] {
    let between = |text: &'static str, start: &str, end: &str| {
        text.split_once(start).unwrap().1.split_once(end).unwrap().0.to_owned()
    };
    let cloud_init = include_str!("../../../../deploy/examples/cloud-init.yml");
    let (_, cloud_init) = cloud_init.split_once("path: /etc/quire-template/settings.toml").unwrap();
    let manual = include_str!("../../../../docs/first-day-site.md");

    [
        (include_str!("../../../../deploy/examples/settings.toml").to_owned(), "192.0.2.0/24"),
        (between(cloud_init, "content: |\n", "runcmd:"), "10.1.0.0/24"),
        (between(manual, "settings apply --merge - <<'END'\n", "END\n"), "10.1.0.0/24"),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn shipped_templates_find_and_read_a_printer_that_speaks_only_snmpv1() {
    let sites = (0..).zip(templates()).map(|(third, (template, example))| async move {
        let printer =
            ViewPrinter { community: Some("public"), speaks_only_v1: true, ..ViewPrinter::default() };
        let settings = |network: &str, port| {
            template.replace(example, network).replace("[discovery]", &format!("[discovery]\nport = {port}"))
        };
        let mut site = PrinterSite::new(third, printer, settings).await;
        site.start().await;
        assert_eq!(site.fixture.unit_row().sweep.unwrap().devices, 1, "{template}");

        // Another node would have only the device's row.
        let collector = site.fixture.new_collector(Reporter::new(Arc::new(site.fixture.cluster.clone())).0);
        let mut collector = collector.await;
        collector.sync().unwrap();
        let stored = collector.work.context.credential(site.fixture.device().credential).cloned();
        assert_eq!(stored.unwrap().version(), "1");
        drop(collector);

        site.read().await;
        assert_eq!((site.reading(), site.fixture.device().misses), (metered_by(Via::SnmpV1), 0));
        site.fixture.shutdown().await;
    });
    futures::future::join_all(sites).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_address_gets_a_community_once_in_each_version_that_the_settings_allow() {
    let cases =
        [("", 6), ("[[snmp]]\nversion = \"1\"\ncommunity = \"public\"", 6), ("only_this_version = true", 4)];
    let sites = (10..).zip(cases).map(|(third, (more, packets))| async move {
        let net = SilentNetwork::new([127, 75, third]);
        let network = format!("127.75.{third}.0/28");
        let mut fixture = Fixture::new(&network, &(settings(&network, net.port, "") + more)).await;
        let reporter = fixture.start_reporter();

        fixture.start_collector(reporter).await;
        fixture.wait_until("swept", is_swept).await;

        assert_eq!(net.packets(), [packets; 14], "{more}");
        fixture.shutdown().await;
    });
    futures::future::join_all(sites).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn known_printer_keeps_its_credential_and_gets_no_community_that_is_added_before_it() {
    for (third, via) in [(20, Via::SnmpV2c), (21, Via::SnmpV3)] {
        let (printer, own) = with_public_view(via);
        let site = PrinterSite::swept(third, printer, &[own]).await;

        site.sweep_with(&["public", own]).await;
        site.read().await;

        assert_eq!((site.reading(), site.printer().other_communities), (metered_by(via), 0));
        site.fixture.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_printer_without_a_total_is_tried_with_the_other_credentials() {
    for (third, via) in [(22, Via::SnmpV2c), (23, Via::SnmpV3)] {
        let (printer, own) = with_public_view(via);
        let site = PrinterSite::swept(third, printer, &["public", "wrong", "user0", own]).await;

        assert_eq!(site.reading(), metered_by(via));
        assert_eq!(site.printer().failed_logins, u32::from(via == Via::SnmpV3));
        site.fixture.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn printer_that_has_no_total_with_any_credential_gets_the_others_once_in_a_sweep() {
    let (printer, _) = with_public_view(Via::SnmpV3);
    let site = PrinterSite::swept(24, printer, &["public", "user0"]).await;

    site.read().await;
    site.read().await;

    assert_eq!((site.reading(), site.printer().failed_logins), ((None, vec![Via::SnmpV2c]), 1));
    site.fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn printer_that_was_moved_to_a_poorer_credential_has_its_meters_again_at_the_next_read() {
    for (third, via) in [(25, Via::SnmpV2c), (26, Via::SnmpV3)] {
        let (printer, own) = with_public_view(via);
        let settings = |network: &str, port| with_credentials(network, port, "", &["public", own]);
        let mut site = PrinterSite::new(third, printer, settings).await;
        let facts = Facts { model: Some(DESCRIPTION.into()), ..Facts::default() };
        let poor = Reading { facts: facts.into(), via: vec![Via::SnmpV2c], ..Reading::default() };
        spool_old_reading(&site.fixture, &site.address.to_string(), &poor);
        let reporter = site.fixture.start_reporter();
        site.fixture.wait_until("known and swept", is_swept).await;
        let before = site.fixture.device().metered_at_ms;

        site.fixture.start_collector(reporter).await;
        site.wait_for_device(|row| row.metered_at_ms > before).await;

        assert_eq!(site.reading(), metered_by(via));
        site.fixture.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_reads_send_only_the_printers_own_community() {
    let printer = ViewPrinter { community: Some("fleet"), ..ViewPrinter::default() };
    let site = PrinterSite::swept(27, printer, &["fleet"]).await;
    // The pause keeps the search for the lost printer out of the count.
    site.apply("paused = true", &["public", "fleet"]).await;

    site.printer().is_off = true;
    site.read().await;
    site.read().await;
    site.printer().is_off = false;
    site.read().await;

    assert_eq!(site.printer().other_communities, 0);
    site.fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn printer_whose_community_has_changed_is_found_again() {
    let printer = ViewPrinter { community: Some("fleet"), ..ViewPrinter::default() };
    let site = PrinterSite::swept(28, printer, &["fleet", "new"]).await;

    site.printer().community = Some("new");
    site.read().await;
    site.wait_for_device(|row| row.misses == 0 && row.credential == 2).await;

    assert_eq!(site.reading(), metered_by(Via::SnmpV2c));
    site.fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_finds_a_printer_that_has_changed_from_its_user_to_a_community() {
    let printer = ViewPrinter { user: Some("user1"), ..ViewPrinter::default() };
    let site = PrinterSite::swept(29, printer, &["user1"]).await;

    *site.printer() = ViewPrinter { community: Some("fleet"), user: Some("user2"), ..ViewPrinter::default() };
    site.sweep_with(&["user1", "fleet"]).await;

    assert_eq!(site.reading(), metered_by(Via::SnmpV2c));
    site.fixture.shutdown().await;
}

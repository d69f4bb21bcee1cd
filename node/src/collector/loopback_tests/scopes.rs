//! Tests that no community leaves its `segments` and `zone`, counted at the addresses.

use std::collections::BTreeSet;

use quire_device::{LockoutGuard, UsmRound};
use quire_proto::store::{Ask, ask};
use quire_snmp::sim::{community_of, serve_any_community};
use quire_snmp::simulated::{MibAgent, MibValue};

use super::*;
use crate::collector::search::explore::RouterLogin;
use crate::collector::shared::credentials::CredentialCache;

const PRINTER: u8 = 5;
const OBJECTS: &str = "1.3.6.1.2.1.1.1.0|4|HP LaserJet 4250\n\
    1.3.6.1.2.1.43.5.1.1.17.1|4|CNB1001\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n";

/// A /28 in which one printer answers the community `low`, and every address notes what it is sent.
struct ScopedSite {
    fixture: Fixture,
    third: u8,
    port: u16,
    /// By community, the last bytes of the addresses that it was sent to.
    received: Arc<Mutex<BTreeMap<String, BTreeSet<u8>>>>,
    _answering: JoinSet<()>,
}

/// Each credential is a community and the last part of its one network, such as `0/29`.
fn scoped_settings(third: u8, port: u16, credentials: &[(&str, &str)]) -> String {
    let entry = |(community, network): &(&str, &str)| {
        format!(
            "[[snmp]]\nversion = '2c'\ncommunity = '{community}'\nsegments = ['127.76.{third}.{network}']\n"
        )
    };
    format!(
        "[discovery]\nsegments = ['127.76.{third}.0/28']\nport = {port}\n[http]\nports = []\nchromium = false\n\
         [[snmp]]\nversion = '2c'\ncommunity = 'abroad'\nzone = 'elsewhere'\n{}",
        credentials.iter().map(entry).collect::<String>()
    )
}

impl ScopedSite {
    async fn swept(third: u8, credentials: &[(&str, &str)]) -> ScopedSite {
        let SilentNetwork { port, sockets } = SilentNetwork::new([127, 76, third]);
        let received: Arc<Mutex<BTreeMap<String, BTreeSet<u8>>>> = Arc::default();

        let mut answering = JoinSet::new();
        for (host, socket) in sockets {
            let received = received.clone();
            answering.spawn(answer_at(socket, move |datagram| {
                let (_, community) = community_of(datagram)?;
                received.lock().unwrap().entry(community.to_owned()).or_default().insert(host);
                if host != PRINTER || community != "low" {
                    return None;
                }
                serve_any_community(datagram, |request| Some(MemoryResponder::parse(OBJECTS).answer(request)))
            }));
        }

        let settings = scoped_settings(third, port, credentials);
        let mut fixture = Fixture::new(&format!("127.76.{third}.0/28"), &settings).await;
        let reporter = fixture.start_reporter();
        fixture.start_collector(reporter).await;
        fixture.wait_until("swept", |row| is_swept(row) && row.devices == 1).await;
        ScopedSite { fixture, third, port, received, _answering: answering }
    }

    /// Applies other scopes, and waits for the sweep that follows if one of them is wider.
    async fn sweep_with(&self, credentials: &[(&str, &str)]) {
        self.fixture.apply_settings(&scoped_settings(self.third, self.port, credentials)).await;

        let index = self.fixture.settings_index();
        let has_new_settings =
            |row: &UnitRow| row.sweep.as_ref().is_some_and(|it| it.settings_index == index);
        self.fixture.wait_until("swept again", |row| is_swept(row) && has_new_settings(row)).await;
    }

    /// Requests a read, and waits for its reading or its miss.
    async fn read(&self) -> DeviceRow {
        let before = self.fixture.device();
        let what = Some(ask::What::ReadDevice(before.id.clone()));
        self.fixture.propose(Kind::Ask(Ask { by: "test".into(), what })).await;

        let is_read = |row: DeviceRow| row.metered_at_ms > before.metered_at_ms || row.misses > before.misses;
        self.fixture.wait_until("read", |_| is_read(self.fixture.device())).await;
        self.fixture.device()
    }

    /// The hosts of each community since the last call.
    fn take_received(&self) -> Vec<(String, Vec<u8>)> {
        let received = std::mem::take(&mut *self.received.lock().unwrap());
        received.into_iter().map(|(community, hosts)| (community, Vec::from_iter(hosts))).collect()
    }
}

#[tokio::test]
#[ignore = "full tier"]
async fn sweep_sends_each_community_only_within_its_scope_and_none_where_none_applies() {
    let site = ScopedSite::swept(1, &[("low", "0/29"), ("high", "8/30")]).await;

    let expected = [("high".to_owned(), Vec::from_iter(8..12)), ("low".to_owned(), Vec::from_iter(1..8))];
    assert_eq!(site.take_received(), expected);
}

#[tokio::test]
#[ignore = "full tier"]
async fn known_printer_keeps_its_credentials_number_in_scope_and_is_not_sent_it_outside() {
    let site = ScopedSite::swept(2, &[("low", "0/29")]).await;
    let number = site.fixture.device().credential;

    site.sweep_with(&[("high", "8/30"), ("low", "4/30")]).await;
    let device = site.read().await;
    assert_eq!((device.credential, device.misses), (number, 0));

    site.sweep_with(&[("high", "0/28"), ("low", "0/30")]).await;
    site.take_received();
    assert!(site.read().await.misses > 0);

    let at_printer = site.take_received().into_iter().filter(|(_, hosts)| hosts.contains(&PRINTER));
    assert_eq!(Vec::from_iter(at_printer.map(|(community, _)| community)), ["high"]);
}

#[tokio::test]
async fn router_gets_only_the_user_of_its_scope_and_its_row_has_that_users_number() {
    let socket = SilentNetwork::new([127, 76, 3]).sockets.remove(&1).unwrap();
    let peer = socket.local_addr().unwrap();
    let failed_logins = Arc::new(Mutex::new(0));
    let counted = failed_logins.clone();
    let mut answering = JoinSet::new();
    answering.spawn(answer_at(socket, move |datagram| {
        let user = Credential::v3(UsmConfig { user: "near", ..UsmConfig::default() }).unwrap();
        let objects = [("1.3.6.1.2.1.1.1.0".parse().unwrap(), MibValue::Text("router".to_owned()))];
        let agent =
            MibAgent { objects: &objects, user: Some(&user), engine_id: b"engine", uptime_seconds: 9 };
        let reply = agent.answer(datagram)?;
        *counted.lock().unwrap() += u32::from(reply.is_failed_login);
        Some(reply.datagram)
    }));

    let user = |name: &str, network: &str| {
        format!("[[snmp]]\nversion = '3'\nuser = '{name}'\npermission = 'test'\nsegments = ['{network}']\n")
    };
    let text = [user("far", "127.76.4.0/24"), user("near", "127.76.3.1")].concat();
    let fixture = Fixture::new("127.76.3.0/28", &text).await;
    let cluster = &fixture.cluster;
    let credentials = CredentialCache::default().get(cluster, &cluster.settings().unwrap().unwrap()).unwrap();
    let login = RouterLogin {
        cluster: cluster.clone(),
        snmp: Snmp::bind(SnmpOptions::default()).await.unwrap(),
        lockout_guard: LockoutGuard::default(),
        peer,
        offered: credentials.for_router(peer),
        round: UsmRound { settings_index: fixture.settings_index(), began: clock::now() },
    };

    assert_eq!(login.find_credential().await.ok().unwrap().user(), Some("near"));

    let row = || rows::router(&cluster.view(), &cluster.me().zone, peer.ip()).unwrap().unwrap_or_default();
    fixture.wait_until("the router's user", |_| row().accepted_number == 2).await;
    assert_eq!(login.accepted_user(&row()).unwrap().user(), Some("near"));
    assert_eq!(*failed_logins.lock().unwrap(), 0);
}

//! Tests of a press that answers as engine and as print controller, in every order of discovery.

use quire_proto::store::{Meta, Meter, Record, Upgrade};

use super::*;
use crate::identity::billed_agent::AgentHistory;
use crate::metering::meters;

const DAY: u64 = 24;

/// An SNMP agent whose total is `start` at hour 0 and rises by `per_hour`.
#[derive(Clone, Copy, Debug)]
pub(super) struct TestAgent {
    pub(super) vendor: &'static str,
    pub(super) model: &'static str,
    pub(super) descr: &'static str,
    pub(super) serial: &'static str,
    /// The last byte of its MAC address.
    pub(super) card: Option<u8>,
    pub(super) host: u8,
    pub(super) start: u64,
    pub(super) per_hour: u64,
}

/// Each hour the press makes 100 prints and 10 copies.
const ENGINE: TestAgent = TestAgent {
    vendor: "Konica Minolta",
    model: "AccurioPrint C4065",
    descr: "KONICA MINOLTA AccurioPrint C4065",
    serial: "ACC2011047356",
    card: Some(1),
    host: 1,
    start: 329_280,
    per_hour: 110,
};
const CONTROLLER: TestAgent = TestAgent {
    model: "AccurioPrint C4065 IC-607",
    card: Some(2),
    host: 2,
    start: 328_967,
    per_hour: 100,
    ..ENGINE
};
const FIERY: TestAgent = TestAgent {
    vendor: "EFI",
    model: "Fiery PRO80 80C-KM",
    descr: "Fiery PRO80 80C-KM",
    start: 70_000,
    ..CONTROLLER
};

impl TestAgent {
    fn reading(&self, hour: u64) -> Reading {
        let facts = Facts {
            vendor: Some(self.vendor.into()),
            model: Some(self.model.into()),
            sys_descr: Some(self.descr.into()),
            serial: Some(self.serial.into()),
            mac: self.card.and_then(|n| format!("00:50:aa:31:c7:{n:02x}").parse().ok()),
            ..Facts::default()
        };
        let total = Some(self.start + hour * self.per_hour).filter(|total| *total > 0);
        Reading {
            facts: facts.into(),
            counters: Counters { total, ..Counters::default() },
            ..Reading::default()
        }
    }

    fn address(&self) -> String {
        format!("10.0.0.{}:161", self.host)
    }
}

/// A cluster to which a test reports readings of agents.
pub(super) struct AgentSite {
    pub(super) state: StateFixture,
    now_ms: u64,
}

impl AgentSite {
    pub(super) fn at_version(cluster_version: u32) -> Self {
        let mut state = StateFixture::new();
        state.tables.change(|tables| {
            let meta = Meta { cluster_version, ..rows::meta(tables).unwrap() };
            rows::put_meta(tables, &meta);
        });
        AgentSite { state, now_ms: 0 }
    }

    pub(super) fn upgrade(&mut self) {
        self.state.apply_ok(Kind::Upgrade(Upgrade { version: 9 }));
    }

    /// Reports what an agent showed at an hour. A reading before the latest one comes late, from another node.
    pub(super) fn read(&mut self, agent: TestAgent, hour: u64) {
        let at_ms = 1_000_000 + hour * HOUR + u64::from(agent.host);
        let node = if at_ms < self.now_ms { 2 } else { 1 };
        self.now_ms = self.now_ms.max(at_ms);

        let observation = Observation {
            seq: self.state.index,
            unit: UNIT.into(),
            epoch: self.state.unit().epoch,
            address: agent.address(),
            at_ms,
            what: Some(What::Reading(convert::encode(&agent.reading(hour)))),
            ..Observation::default()
        };

        let observations = vec![prost::Message::encode_to_vec(&observation).into()];
        self.state.apply_at(self.now_ms, Kind::Record(Record { node, observations }));
    }

    pub(super) fn read_all(&mut self, readings: &[(TestAgent, u64)]) {
        readings.iter().for_each(|(agent, hour)| self.read(*agent, *hour));
    }

    pub(super) fn only_device(&self) -> DeviceRow {
        let devices = self.state.devices();
        assert_eq!(devices.len(), 1, "{devices:#?}");
        assert_eq!((rows::meta(&self.state.tables).unwrap().devices, self.state.unit().devices), (1, 1));
        devices[0].clone()
    }

    /// Asserts that there is one device, polled at the agent's address, and that it has used this many pages: both by
    /// the site's meters, and by a recount of the readings that go to the Web Admin.
    #[track_caller]
    fn assert_billed(&self, agent: TestAgent, pages: u64) {
        let device = self.only_device();
        assert_eq!(device.address, agent.address());
        assert_eq!(convert::facts_of(&device.reading).unwrap(), *agent.reading(0).facts);
        assert_eq!(used(&device.meters), pages, "on site");

        let mut sent: Vec<_> = self.state.outbox().into_iter().filter_map(|entry| entry.row).collect();
        sent.sort_by_key(|row| row.at_ms);
        let mut history = AgentHistory::default();
        let mut recounted = Vec::new();
        for row in sent {
            let reading = convert::decode(&row.reading).unwrap();
            if history.admit(&mut recounted, &reading, &row.address, row.at_ms) {
                meters::advance(&mut recounted, &reading, row.at_ms);
            }
        }

        assert_eq!(used(&recounted), pages, "recounted");
    }
}

/// The pages that the total meter has counted.
pub(super) fn used(meters: &[Meter]) -> u64 {
    meters.iter().find(|meter| meter.field == "total").map_or(0, meters::usage)
}

fn site(readings: &[(TestAgent, u64)]) -> AgentSite {
    let mut site = AgentSite::at_version(9);
    site.read_all(readings);
    site
}

/// All permutations of the items.
fn orders<T: Copy>(items: &[T]) -> Vec<Vec<T>> {
    items.iter().fold(vec![Vec::new()], |orders, item| {
        let insert = |order: &Vec<T>, n: usize| [&order[..n], &[*item], &order[n..]].concat();
        orders.iter().flat_map(|order| (0..=order.len()).map(|n| insert(order, n))).collect()
    })
}

/// Engines with their controllers: one of the same vendor, one of another vendor, one that only sysDescr names, and a
/// pair without MAC addresses.
fn pairs() -> [(TestAgent, TestAgent); 4] {
    let by_descr = TestAgent { model: ENGINE.model, descr: "Creo Color Server", ..CONTROLLER };
    let no_card = |agent| TestAgent { card: None, ..agent };
    [(ENGINE, CONTROLLER), (ENGINE, FIERY), (ENGINE, by_descr), (no_card(ENGINE), no_card(CONTROLLER))]
}

#[test]
fn press_usage_starts_at_zero_and_follows_the_engine_whichever_agent_is_found_first() {
    for (engine, controller) in pairs() {
        // The lower address is read a moment earlier.
        for (engine, controller) in [(engine, controller), (TestAgent { host: 3, ..engine }, controller)] {
            for order in orders(&[engine, controller]) {
                let mut site = site(&[(order[0], 0)]);
                let id = site.only_device().id;
                site.read(order[1], 0);
                site.assert_billed(engine, 0);

                for hour in [DAY, 2 * DAY, 3 * DAY] {
                    site.read_all(&[(order[0], hour), (order[1], hour)]);
                    site.assert_billed(engine, hour * 110);
                }

                let device = site.only_device();
                assert_eq!((device.id, device.addresses), (id, vec![engine.address(), controller.address()]));
                assert_eq!(events(&site.state), []);
                assert_eq!(site.state.tables.all::<ReviewRow>(Table::Review, &[]).unwrap(), []);
            }
        }
    }
}

#[test]
fn print_engine_and_controller_become_one_device_billed_by_the_engine_in_any_order() {
    for (engine, controller) in pairs() {
        for order in orders(&[(controller, 0), (controller, 5), (controller, 9), (engine, 0)]) {
            let mut site = site(&order);
            site.read_all(&[(engine, 10), (controller, 11)]);
            site.assert_billed(engine, 1_100);
        }
    }
}

#[test]
fn press_is_billed_by_its_controllers_counters_until_the_engine_is_found() {
    let mut site = site(&[(CONTROLLER, 0), (CONTROLLER, 10)]);
    site.assert_billed(CONTROLLER, 1_000);

    site.read(ENGINE, 11);
    site.assert_billed(ENGINE, 1_000);
    site.read_all(&[(CONTROLLER, 12), (ENGINE, 13)]);
    site.assert_billed(ENGINE, 1_220);

    let event_texts: Vec<String> = events(&site.state).into_iter().map(|event| event.what).collect();
    assert_eq!(event_texts, ["the counters now come from the print engine at 10.0.0.1"]);
}

#[test]
fn late_first_reading_of_a_print_engine_counts_no_page_twice() {
    let site = site(&[(CONTROLLER, 0), (CONTROLLER, 4), (CONTROLLER, 10), (ENGINE, 5), (ENGINE, 11)]);
    site.assert_billed(ENGINE, 400 + 660);
}

#[test]
fn press_is_not_billed_by_its_controllers_counters_while_the_engine_is_silent() {
    let mut site = site(&[(ENGINE, 0), (ENGINE, 1)]);
    for day in 1..30 {
        site.read(CONTROLLER, day * DAY);
        site.assert_billed(ENGINE, 110);
    }

    site.read(ENGINE, 30 * DAY);
    site.assert_billed(ENGINE, 30 * DAY * 110);
    assert_eq!(site.state.outbox().iter().filter(|entry| entry.row.is_some()).count(), 3);
}

#[test]
fn press_is_billed_by_its_controller_while_the_engine_is_lost_and_loses_no_pages() {
    let at_its_address = TestAgent { host: ENGINE.host, ..CONTROLLER };
    for (controller, hour) in [(CONTROLLER, 36 * DAY), (at_its_address, 2)] {
        let mut site = site(&[(ENGINE, 0), (CONTROLLER, 0), (ENGINE, 1), (controller, hour)]);
        site.assert_billed(controller, 110);

        site.read(controller, hour + 3);
        site.assert_billed(controller, 410);

        let moved = TestAgent { host: 7, ..ENGINE };
        site.read(moved, hour + 4);
        site.assert_billed(moved, (hour + 4) * 110);
    }
}

#[test]
fn press_is_billed_by_its_controllers_counters_if_the_engine_reports_no_total() {
    let engine = TestAgent { start: 0, per_hour: 0, ..ENGINE };
    for order in orders(&[(engine, 0), (CONTROLLER, 0)]) {
        let mut site = site(&order);
        site.read_all(&[(engine, 1), (CONTROLLER, 2), (engine, 3)]);
        site.assert_billed(CONTROLLER, 200);
    }
}

#[test]
fn devices_that_only_share_a_serial_with_a_print_engine_stay_separate() {
    let same_model = TestAgent { model: ENGINE.model, ..CONTROLLER };
    let longer_name = TestAgent { model: "AccurioPrint C4065P", start: 5_000, ..CONTROLLER };
    let other_press = TestAgent { model: "AccurioPress C3080 IC-605", ..CONTROLLER };
    let other_maker = TestAgent { vendor: "Canon", model: "imagePASS-P2", ..CONTROLLER };
    let ahead = TestAgent { start: 900_000, ..CONTROLLER };

    for other in [same_model, longer_name, other_press, other_maker, ahead] {
        for order in orders(&[ENGINE, other]) {
            let site = site(&[(order[0], 0), (order[1], 0), (order[0], 1), (order[1], 1)]);
            let mut pages: Vec<u64> = site.state.devices().iter().map(|row| used(&row.meters)).collect();
            pages.sort_unstable();
            assert_eq!(pages, [100, 110], "{order:?}");
        }
    }
}

#[test]
fn two_presses_with_one_serial_each_keep_their_controller() {
    let engine = TestAgent { model: "AccurioPress C3080", card: Some(3), host: 3, start: 9_000, ..ENGINE };
    let controller =
        TestAgent { model: "AccurioPress C3080 IC-605", card: Some(4), host: 4, start: 8_000, ..CONTROLLER };

    for order in orders(&[ENGINE, CONTROLLER, engine, controller]) {
        let site =
            site(&[0, 1].map(|hour| order.iter().map(|agent| (*agent, hour)).collect::<Vec<_>>()).concat());

        let billed = |row: &DeviceRow| (row.address.clone(), row.faces.len(), used(&row.meters));
        let devices: BTreeSet<_> = site.state.devices().iter().map(billed).collect();
        assert_eq!(devices, [ENGINE, engine].map(|engine| (engine.address(), 2, 110)).into(), "{order:?}");
    }
}

#[test]
fn print_engine_and_controller_kept_apart_by_version_8_merge_after_the_upgrade() {
    for (engine, controller) in [(ENGINE, CONTROLLER), (ENGINE, FIERY)] {
        for (found, next) in
            orders(&[engine, controller]).iter().flat_map(|it| [(it, engine), (it, controller)])
        {
            let mut site = AgentSite::at_version(8);
            site.read(found[0], 0);
            let id = site.only_device().id;
            site.read_all(&[(found[1], 0), (found[0], 1), (found[1], 1), (found[0], 2), (found[1], 2)]);
            assert_eq!(site.state.devices().len(), 2, "the rules of version 8 hold until the upgrade");
            let faces: Vec<FaceRow> = site.state.tables.all(Table::Faces, &[]).unwrap();
            assert!(faces.iter().all(|face| face.controller_of.is_none()));

            site.upgrade();
            site.read(next, 3);
            site.assert_billed(engine, if next.host == engine.host { 330 } else { 220 });

            site.read_all(&[(controller, 4), (engine, 5)]);
            site.assert_billed(engine, 550);

            assert_eq!(site.only_device().id, id);
            assert!(site.state.readings().iter().all(|row| row.device == id));
            let gone =
                site.state.outbox().into_iter().filter_map(|entry| entry.news).filter(|news| news.gone);
            assert_eq!(gone.filter(|news| news.device != id).count(), 1);
        }
    }
}

#[test]
fn print_controller_pages_from_before_the_engine_was_found_survive_the_merge() {
    let mut site = AgentSite::at_version(8);
    site.read_all(&[(FIERY, 0), (FIERY, 4), (ENGINE, 5), (FIERY, 6), (ENGINE, 7)]);

    site.upgrade();
    site.read(FIERY, 8);

    site.assert_billed(ENGINE, 400 + 220);
}

#[test]
fn operator_can_split_a_print_controller_from_its_engine_and_undo_that() {
    let mut site = site(&[(ENGINE, 0), (CONTROLLER, 0), (ENGINE, 1), (CONTROLLER, 1)]);

    let split = Split { device: site.only_device().id, evidence: vec!["00:50:aa:31:c7:02".into()] };
    site.state.apply_ok(decide(Decide::Split(split)));
    let decision = site.state.index;
    site.read_all(&[(ENGINE, 2), (CONTROLLER, 2)]);
    let devices = site.state.devices().into_iter().map(|row| (row.address, used(&row.meters)));
    assert_eq!(BTreeMap::from_iter(devices), [(ENGINE.address(), 220), (CONTROLLER.address(), 200)].into());

    site.state.apply_ok(decide(Decide::Undo(decision)));
    site.assert_billed(ENGINE, 220);
}

#[test]
fn device_web_page_error_is_stored_from_version_9_until_a_reading_has_none() {
    for (version, stored) in [(8, ""), (9, "TLS 1.0")] {
        let mut state = AgentSite::at_version(version).state;
        let read = |hour| observation(hour, &at(hour, Some(1), Some(1), 5, 7));

        submit(&mut state, &[Observation { web_problem: "TLS 1.0".into(), ..read(1) }]);
        assert_eq!(state.devices()[0].web_problem, stored);

        submit(&mut state, &[read(2)]);
        assert_eq!(state.devices()[0].web_problem, "");
    }
}

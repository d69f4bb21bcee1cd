//! Tests that devices are found again after their addresses were reassigned.

use quire_proto::reading::Status;

use super::*;
use crate::identity::displaced::candidates;

/// A site where device `n` was at host `n` and now has another address.
struct ReassignedSite {
    state: StateFixture,
    /// The present host address of each device.
    hosts: Vec<u8>,
    seq: u64,
}

impl ReassignedSite {
    fn new(hosts: Vec<u8>) -> ReassignedSite {
        let count = u8::try_from(hosts.len()).unwrap();
        let mut site = ReassignedSite { state: StateFixture::new(), hosts, seq: 0 };
        (0..count).for_each(|n| site.observe(n, n));
        site
    }

    fn observe(&mut self, device: u8, host: u8) {
        self.seq += 1;
        let at_ms = 1_000_000 + self.seq * 60_000;
        let sighting =
            TestSighting { serial: Some(device), mac: Some(device), engine: None, host, total: None, at_ms };
        submit(&mut self.state, &[observation(self.seq, &sighting)]);
    }

    /// The addresses at which a device is polled or searched for.
    fn candidate_addresses(&self, id: &str) -> Vec<String> {
        let row = self.state.tables.row(Table::Devices, id.as_bytes()).unwrap().unwrap();
        candidates(&self.state.tables, row).unwrap().into_iter().map(|row| row.address).collect()
    }

    fn first_candidate(&self, id: &str) -> String {
        self.candidate_addresses(id).into_iter().next().unwrap_or_default()
    }

    /// Polls a device at its first candidate address. Whichever device is at that address now answers.
    fn read(&mut self, id: &str) {
        let polled = self.first_candidate(id);
        let is_there = |host: &u8| polled == address(*host);
        if let Some(n) = self.hosts.iter().position(is_there) {
            self.observe(u8::try_from(n).unwrap(), self.hosts[n]);
        }
    }

    /// The ids of the devices that have no address.
    fn lost(&self) -> Vec<String> {
        let lost = self.state.devices().into_iter().filter(|row| row.address.is_empty());
        lost.map(|row| row.id).collect()
    }
}

fn address(host: u8) -> String {
    format!("10.0.0.{host}:161")
}

/// The devices' new host addresses, and the order in which they are polled. Two of the possible addresses were unused
/// before.
fn leases() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    (2u8..9).prop_flat_map(|count| {
        let hosts = Just((0..count + 2).collect::<Vec<u8>>()).prop_shuffle();
        let hosts = hosts.prop_map(move |hosts| hosts[..usize::from(count)].to_vec());
        (hosts, Just((0..count).collect::<Vec<u8>>()).prop_shuffle())
    })
}

crate::slow_tests::slow_proptest! {
    cases = 200;

    /// In one period each device is polled once, and lost devices are polled at each new candidate address.
    #[test]
    fn device_that_moved_to_another_devices_old_address_is_found_within_one_period((hosts, turns) in leases()) {
        let mut site = ReassignedSite::new(hosts.clone());
        let at_first = site.state.devices();
        let device = |n: u8| at_first.iter().find(|row| row.address == address(n)).unwrap().id.clone();

        let mut asked = BTreeSet::new();
        for turn in &turns {
            site.read(&device(*turn));
            loop {
                let is_new = |id: &String| asked.insert((id.clone(), site.first_candidate(id)));
                let Some(id) = site.lost().into_iter().find(is_new) else { break };
                site.read(&id);
            }
        }

        for (n, host) in (0..).zip(&hosts).filter(|(_, host)| usize::from(**host) < hosts.len()) {
            let id = device(n);
            let row = site.state.devices().into_iter().find(|row| row.id == id).unwrap();
            prop_assert_eq!(row.address, address(*host));
        }
    }
}

#[test]
fn search_for_a_displaced_device_follows_256_addresses_and_takes_16_vacant_ones() {
    let nth = |n: u16| format!("10.0.{}.{}:161", n / 256, n % 256);
    // The devices that each have the former address of the next, and the former addresses of the last one.
    for (chain, vacant, expected) in [(255, 1, 1), (256, 1, 0), (1, 17, 16)] {
        let mut state = StateFixture::new();
        for n in 0..chain {
            let former = if n + 1 < chain { n + 1..n + 2 } else { chain..chain + vacant };
            let row =
                DeviceRow { id: n.to_string(), addresses: former.map(nth).collect(), ..DeviceRow::default() };
            state.tables.change(|tables| {
                tables.put(Table::Devices, row.id.as_bytes(), &row);
                tables.put_bytes(
                    Table::Evidence,
                    rows::address_key("hq", &nth(n)).as_bytes(),
                    row.id.clone().into(),
                );
            });
        }

        let lost = DeviceRow { zone: "hq".into(), addresses: vec![nth(0)], ..DeviceRow::default() };
        assert_eq!(candidates(&state.tables, lost).unwrap().len(), expected, "{chain} {vacant}");
    }
}

#[test]
fn displaced_device_is_searched_at_the_former_address_of_its_successor() {
    let mut site = ReassignedSite::new(vec![1, 0]);
    site.observe(0, 1);
    let [lost] = &site.lost()[..] else { panic!("{:?}", site.state.devices()) };
    assert_eq!(site.first_candidate(lost), address(0));

    let status = |row: &DeviceRow| (row.id == *lost, rows::status(row, Some(Status::Idle)).unwrap());
    let statuses: BTreeSet<_> = site.state.devices().iter().map(status).collect();
    assert_eq!(statuses, [(false, Status::Idle), (true, Status::Unknown)].into());

    site.state.apply_ok(Kind::Enroll(Enroll::default()));
    site.state.apply_ok(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));
    let news = site.state.outbox().into_iter().filter_map(|entry| entry.news);
    let news = news.filter(|news| !news.status.is_empty());
    let news: Vec<_> = news.map(|news| (news.device, news.status)).collect();
    assert_eq!(news, [(lost.clone(), "unknown".to_owned())], "the Web Admin shows the same");

    // An unknown third device takes over the address, and the first device returns to its old one.
    site.observe(7, 1);
    site.observe(0, 0);
    assert_eq!(site.lost(), std::slice::from_ref(lost));
    assert_eq!(site.first_candidate(lost), "", "the device at its address has no former address");
}

#[test]
fn displaced_device_is_searched_at_every_address_that_its_successor_has_left() {
    let mut site = ReassignedSite::new(vec![1, 0]);
    // The other one moves twice, the second time to the address of the first.
    site.observe(1, 2);
    site.observe(1, 0);

    let [lost] = &site.lost()[..] else { panic!("{:?}", site.state.devices()) };
    assert_eq!(site.candidate_addresses(lost), [address(2), address(1)]);

    site.observe(7, 2);
    assert_eq!(site.candidate_addresses(lost), [address(1)], "a new device holds the other address");
}

#[test]
fn replaced_event_is_stored_only_when_an_unknown_device_takes_an_address() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 5, 9)]);
    let has_address = |row: &DeviceRow| !row.address.is_empty();
    let (new, old): (Vec<_>, Vec<_>) = state.devices().into_iter().partition(has_address);
    let [event] = &events(&state)[..] else { panic!("{:?}", events(&state)) };
    assert_eq!((event.kind.as_str(), &event.device), ("replaced", &old[0].id));
    assert_eq!(event.what, format!("10.0.0.5 answers as CNB1002/LaserJet ({}) now", new[0].id));

    for seq in 3..9 {
        // Both devices are known by now, and take turns at one address.
        let device = Some(if seq % 2 == 0 { 1 } else { 2 });
        submit(&mut state, &[observation(seq, &at(seq, device, device, 6, 10 * seq))]);
    }
    assert_eq!(events(&state).len(), 1, "{:?}", events(&state));
}

#[test]
fn web_admin_is_notified_when_an_offline_device_loses_its_address() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7)]);
    state.apply_ok(Kind::Enroll(Enroll::default()));
    let device = state.devices().remove(0).id;
    let epoch = state.unit().epoch;
    let updates = |state: &StateFixture| -> Vec<(String, String)> {
        let news = state.outbox().into_iter().filter_map(|entry| entry.news);
        news.filter(|news| news.device == device).map(|news| (news.status, news.address)).collect()
    };

    for seq in 1..3 {
        let silence = quire_proto::store::Silence { device: device.clone() };
        let what = Some(What::Silence(silence));
        let missed = Observation { epoch, what, ..observation(seq, &at(2, None, None, 5, 0)) };
        let observations = vec![prost::Message::encode_to_vec(&missed).into()];
        state.apply_at(NOW, Kind::Record(quire_proto::store::Record { node: 1, observations }));
    }
    assert_eq!(updates(&state), [("offline".to_owned(), address(5))]);

    submit(&mut state, &[observation(2, &at(3, Some(2), Some(2), 5, 9))]);
    assert_eq!(updates(&state), [("offline".to_owned(), String::new())]);
}

#[test]
fn hidden_device_without_an_address_is_not_sent_to_the_web_admin() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));
    state.apply_ok(Kind::PutSettings(PutSettings {
        hide: vec!["10.0.0.0/24".into()],
        ..PutSettings::default()
    }));

    // The second device had the address first, and its reading arrives late.
    submit(&mut state, &[observation(1, &at(2, Some(1), Some(1), 5, 7))]);
    submit(&mut state, &[observation(2, &at(1, Some(2), Some(2), 5, 9))]);
    state.apply_ok(Kind::Claim(Claim { node: 1, renews: state.claim, ..Claim::default() }));

    assert_eq!(state.devices().iter().filter(|row| row.address.is_empty()).count(), 1);
    assert!(state.outbox().is_empty(), "{:?}", state.outbox());
}

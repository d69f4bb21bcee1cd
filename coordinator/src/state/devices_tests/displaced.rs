//! Tests that devices are found again after their addresses were reassigned.

use quire_proto::reading::Status;

use super::*;
use crate::identity::displaced::candidates;

/// A site where device `n` was at host `n` and now has another address.
struct ReassignedSite {
    world: StateFixture,
    /// The host of each device.
    hosts: Vec<u8>,
    seq: u64,
}

impl ReassignedSite {
    fn new(hosts: Vec<u8>) -> ReassignedSite {
        let count = u8::try_from(hosts.len()).unwrap();
        let mut site = ReassignedSite { world: StateFixture::new(), hosts, seq: 0 };
        (0..count).for_each(|n| site.hear(n, n));
        site
    }

    fn hear(&mut self, device: u8, host: u8) {
        self.seq += 1;
        let (serial, mac, at_ms) = (Some(device), Some(device), 1_000_000 + self.seq * 60_000);
        let sight = TestSighting { serial, mac, engine: None, host, total: None, at_ms };
        hand_in(&mut self.world, &[observation(self.seq, &sight)]);
    }

    /// Where a device is asked for.
    fn places(&self, id: &str) -> Vec<String> {
        let row = self.world.tables.row(Table::Devices, id.as_bytes()).unwrap().unwrap();
        candidates(&self.world.tables, row).unwrap().into_iter().map(|row| row.address).collect()
    }

    /// Where it is asked for first.
    fn place(&self, id: &str) -> String {
        self.places(id).into_iter().next().unwrap_or_default()
    }

    /// Asks for a device; whoever lives there answers.
    fn read(&mut self, id: &str) {
        let place = self.place(id);
        let lives = |host: &u8| place == address(*host);
        if let Some(n) = self.hosts.iter().position(lives) {
            self.hear(u8::try_from(n).unwrap(), self.hosts[n]);
        }
    }

    fn lost(&self) -> Vec<String> {
        let lost = self.world.devices().into_iter().filter(|row| row.address.is_empty());
        lost.map(|row| row.id).collect()
    }
}

fn address(host: u8) -> String {
    format!("10.0.0.{host}:161")
}

/// Where devices live by now, and the order of their turns. Two hosts are such that nobody had them before.
fn leases() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    (2u8..9).prop_flat_map(|count| {
        let hosts = Just((0..count + 2).collect::<Vec<u8>>()).prop_shuffle();
        let hosts = hosts.prop_map(move |hosts| hosts[..usize::from(count)].to_vec());
        (hosts, Just((0..count).collect::<Vec<u8>>()).prop_shuffle())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// In one period every device has its turn, and lost ones are asked for at each new place.
    #[test]
    fn who_has_an_address_that_another_had_is_found_within_a_period((hosts, turns) in leases()) {
        let mut site = ReassignedSite::new(hosts.clone());
        let at_first = site.world.devices();
        let device = |n: u8| at_first.iter().find(|row| row.address == address(n)).unwrap().id.clone();
        let mut asked = BTreeSet::new();
        for turn in &turns {
            site.read(&device(*turn));
            loop {
                let is_new = |id: &String| asked.insert((id.clone(), site.place(id)));
                let Some(id) = site.lost().into_iter().find(is_new) else { break };
                site.read(&id);
            }
        }
        for (n, host) in (0..).zip(&hosts).filter(|(_, host)| usize::from(**host) < hosts.len()) {
            let id = device(n);
            let row = site.world.devices().into_iter().find(|row| row.id == id).unwrap();
            prop_assert_eq!(row.address, address(*host));
        }
    }
}

#[test]
fn a_device_is_looked_for_where_the_one_at_its_address_was_before() {
    let mut site = ReassignedSite::new(vec![1, 0]);
    site.hear(0, 1);
    let [lost] = &site.lost()[..] else { panic!("{:?}", site.world.devices()) };
    assert_eq!(site.place(lost), address(0));
    let status = |row: &DeviceRow| (row.id == *lost, rows::status(row, Some(Status::Idle)).unwrap());
    let told: BTreeSet<_> = site.world.devices().iter().map(status).collect();
    assert_eq!(told, [(false, Status::Idle), (true, Status::Unknown)].into());
    site.world.apply_ok(Kind::Enroll(Enroll::default()));
    site.world.apply_ok(Kind::Claim(Claim { node: 1, renews: site.world.claim, ..Claim::default() }));
    let news = site.world.outbox().into_iter().filter_map(|entry| entry.news);
    let news = news.filter(|news| !news.status.is_empty());
    let news: Vec<_> = news.map(|news| (news.device, news.status)).collect();
    assert_eq!(news, [(lost.clone(), "unknown".to_owned())], "the Web Admin shows the same");
    // A third one that was known nowhere moves in at the first one's, who goes back to where he was.
    site.hear(7, 1);
    site.hear(0, 0);
    assert_eq!(site.lost(), std::slice::from_ref(lost));
    assert_eq!(site.place(lost), "", "whoever is at its address came from nowhere");
}

#[test]
fn a_device_is_looked_for_at_each_address_that_others_have_left() {
    let mut site = ReassignedSite::new(vec![1, 0]);
    // The other one moves twice, the second time to the address of the first.
    site.hear(1, 2);
    site.hear(1, 0);
    let [lost] = &site.lost()[..] else { panic!("{:?}", site.world.devices()) };
    assert_eq!(site.places(lost), [address(2), address(1)]);
    site.hear(7, 2);
    assert_eq!(site.places(lost), [address(1)], "whoever is at the other one came from nowhere");
}

#[test]
fn who_was_never_met_before_replaces_the_device_at_its_address() {
    let mut world = told(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 5, 9)]);
    let lives = |row: &DeviceRow| !row.address.is_empty();
    let (new, old): (Vec<_>, Vec<_>) = world.devices().into_iter().partition(lives);
    let [event] = &events(&world)[..] else { panic!("{:?}", events(&world)) };
    assert_eq!((event.kind.as_str(), &event.device), ("replaced", &old[0].id));
    assert_eq!(event.what, format!("10.0.0.5 answers as CNB1002/LaserJet ({}) now", new[0].id));
    for seq in 3..9 {
        // Both are known by now, and have one address in turn.
        let device = Some(if seq % 2 == 0 { 1 } else { 2 });
        hand_in(&mut world, &[observation(seq, &at(seq, device, device, 6, 10 * seq))]);
    }
    assert_eq!(events(&world).len(), 1, "{:?}", events(&world));
}

#[test]
fn the_web_admin_hears_that_a_device_lives_nowhere_also_when_it_was_offline() {
    let mut world = told(&[at(1, Some(1), Some(1), 5, 7)]);
    world.apply_ok(Kind::Enroll(Enroll::default()));
    let (device, epoch) = (world.devices().remove(0).id, world.unit().epoch);
    let heard = |world: &StateFixture| -> Vec<(String, String)> {
        let news = world.outbox().into_iter().filter_map(|entry| entry.news);
        news.filter(|news| news.device == device).map(|news| (news.status, news.address)).collect()
    };
    for seq in 1..3 {
        let silence = quire_proto::store::Silence { device: device.clone() };
        let what = Some(What::Silence(silence));
        let missed = Observation { epoch, what, ..observation(seq, &at(2, None, None, 5, 0)) };
        let observations = vec![prost::Message::encode_to_vec(&missed).into()];
        world.apply_at(NOW, Kind::Record(quire_proto::store::Record { node: 1, observations }));
    }
    assert_eq!(heard(&world), [("offline".to_owned(), address(5))]);
    hand_in(&mut world, &[observation(2, &at(3, Some(2), Some(2), 5, 9))]);
    assert_eq!(heard(&world), [("offline".to_owned(), String::new())]);
}

#[test]
fn the_web_admin_never_hears_of_a_hidden_device_that_lives_nowhere() {
    let mut world = StateFixture::new();
    world.apply_ok(Kind::Enroll(Enroll::default()));
    world.apply_ok(Kind::PutSettings(PutSettings {
        hide: vec!["10.0.0.0/24".into()],
        ..PutSettings::default()
    }));
    // The second one was there first, and is told of late.
    hand_in(&mut world, &[observation(1, &at(2, Some(1), Some(1), 5, 7))]);
    hand_in(&mut world, &[observation(2, &at(1, Some(2), Some(2), 5, 9))]);
    world.apply_ok(Kind::Claim(Claim { node: 1, renews: world.claim, ..Claim::default() }));
    assert_eq!(world.devices().iter().filter(|row| row.address.is_empty()).count(), 1);
    assert!(world.outbox().is_empty(), "{:?}", world.outbox());
}

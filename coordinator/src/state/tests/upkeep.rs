//! Tests of table consistency over time: wrong clocks, incomplete readings, retried jobs, member updates, the
//! address index, SNMPv3 user trials and rollbacks.

use std::cell::Cell;

use quire_proto::store::{EngineRefusal, MakeRoom, PutScript, Refusal, Trial, Tried, UpstreamIdentity};

use super::*;
use crate::store::tables::RawRow;

const DAY: u64 = rows::DAY_MS;

fn total(device: &DeviceRow) -> Option<u64> {
    convert::decode(&device.reading).unwrap().counters.total
}

/// Applies a `Record` of one observation, which the leader receives at `led_at_ms`.
fn record_at(state: &mut StateFixture, led_at_ms: u64, node: u64, observation: &Observation) {
    let record = Record { node, observations: vec![observation.encode_to_vec().into()] };
    // The proposer's clock shows the time of the observation, right or wrong.
    let at_ms = observation.at_ms;
    let command = Command { at_ms, led_at_ms, kind: Some(Kind::Record(record)), ..Command::default() };

    let answer = state.apply_command(&command);
    assert!(matches!(answer, Answer::RecordedThrough(_)), "{answer:?}");
}

#[test]
fn reading_from_the_future_gets_the_leaders_time_and_does_not_block_later_ones() {
    let mut state = StateFixture::new();
    let now = 1_000 * DAY;
    let ahead = Observation { at_ms: now + 365 * DAY, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 70) };

    record_at(&mut state, now, 1, &ahead);
    assert_eq!(state.devices()[0].metered_at_ms, now);
    let [row] = &state.readings()[..] else { panic!() };
    assert_eq!((row.at_ms, row.said_at_ms), (now, ahead.at_ms), "both are kept");
    assert_eq!(state.outbox()[0].row.as_ref().unwrap().at_ms, now, "it is billed on the day that it arrived");

    // The unit moves to a node whose clock is right, or even nearly a minute behind.
    let epoch = state.grant(2);
    let correct = Observation { at_ms: now - 59_000, epoch, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 71) };
    record_at(&mut state, now + 10, 2, &correct);
    assert_eq!(total(&state.devices()[0]), Some(71));
    assert_eq!(state.readings().len(), 2);
    assert_eq!(state.readings().iter().filter(|row| row.said_at_ms > 0).count(), 1);
}

#[test]
fn device_keeps_getting_addresses_after_the_leaders_clock_was_ahead() {
    let mut state = StateFixture::new();
    let now = 1_000 * DAY;
    let hour = DAY / 24;
    let read = |state: &mut StateFixture, led_at_ms: u64, seq, host: &str, serial: &str, mac: &str| {
        // The reading takes a few seconds to reach the log.
        let observation = Observation { at_ms: led_at_ms - 5_000, ..observed(seq, host, serial, mac, 70) };
        record_at(state, led_at_ms, 1, &observation);
        let serial = format!("serial:{serial}");
        let device = state.devices().into_iter().find(|row| row.evidence.contains(&serial)).unwrap();
        (device.address, device.unit)
    };
    let located_at = |host: &str| (format!("{host}:161"), UNIT.to_owned());

    read(&mut state, now + 2 * DAY, 1, "10.0.0.5", "CNB1001", MAC_A);
    assert_eq!(read(&mut state, now, 2, "10.0.0.6", "CNB1001", MAC_A), located_at("10.0.0.6"));
    assert_eq!(read(&mut state, now + hour, 3, "10.0.0.5", "CNB1001", MAC_A), located_at("10.0.0.5"));

    // Another device also gets an address at which the first was seen in the future.
    read(&mut state, now + 2 * DAY, 4, "10.0.0.7", "CNB1001", MAC_A);
    assert_eq!(read(&mut state, now + 2 * hour, 5, "10.0.0.7", "CNB1002", MAC_B), located_at("10.0.0.7"));
    assert_eq!(read(&mut state, now + 3 * hour, 6, "10.0.0.8", "CNB1001", MAC_A), located_at("10.0.0.8"));
}

#[test]
fn sweep_finished_in_the_future_gets_the_leaders_time() {
    let mut state = StateFixture::new();
    let now = 1_000 * DAY;
    let future = 1_365 * DAY;
    let mark = SweepMark {
        started_at_ms: future - 9,
        finished: true,
        total: 254,
        done: 254,
        ..SweepMark::default()
    };
    let what = Some(What::Sweep(mark));

    record_at(&mut state, now, 1, &Observation { at_ms: future, what, ..observed(1, "", "", "", 0) });

    let unit = state.unit();
    assert_eq!(
        (unit.swept_at_ms, unit.sweep.unwrap().started_at_ms),
        (now, now),
        "the next slot is not a year away"
    );
}

#[test]
fn reading_less_than_a_minute_ahead_keeps_its_time() {
    let mut state = StateFixture::new();
    let soon = Observation { at_ms: 1_000 * DAY + 59_000, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 70) };

    record_at(&mut state, 1_000 * DAY, 1, &soon);
    assert_eq!((state.readings()[0].at_ms, state.readings()[0].said_at_ms), (soon.at_ms, 0));
}

#[test]
fn clock_correction_keeps_the_spacing_of_spooled_readings() {
    let now = 1_000 * DAY;
    let hour = DAY / 24;
    for clock in [now + DAY, now - 2 * DAY] {
        let mut state = StateFixture::new();
        let read = |seq, at_ms| -> Bytes {
            let observation = Observation { at_ms, ..observed(seq, "10.0.0.5", "CNB1", MAC_A, 70) };
            observation.encode_to_vec().into()
        };

        let observations = vec![read(1, clock - hour), read(2, clock)];
        let kind = Some(Kind::Record(Record { node: 1, observations }));
        state.apply_command(&Command { at_ms: clock, led_at_ms: now, kind, ..Command::default() });

        let times: Vec<u64> = state.readings().iter().map(|row| row.at_ms).collect();
        assert_eq!(times, [now - hour, now]);
        assert_eq!(state.devices()[0].metered_at_ms, now, "billed on the day on which it was read");
    }
}

#[test]
fn outbox_keeps_readings_that_the_history_has_compacted() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));

    for hour in 0..24 * 5 {
        let at_ms = (hour + 1) * DAY / 24;
        state.apply_at(at_ms, Kind::Claim(Claim::default()));
        let read = Observation { at_ms, ..observed(hour + 1, "10.0.0.5", "CNB1", MAC_A, 70 + hour) };
        record_at(&mut state, at_ms, 1, &read);
    }

    assert!(state.readings().len() < 24 * 3, "the history keeps one reading of each past day");
    let total = |entry: OutboxEntry| convert::decode(&entry.row?.reading).ok()?.counters.total;
    let pending: Vec<u64> = state.outbox().into_iter().filter_map(total).collect();
    assert_eq!(pending, (70..70 + 24 * 5).collect::<Vec<_>>());
}

#[test]
fn join_token_expires_by_the_leaders_clock() {
    let mut state = StateFixture::new();
    let now = 1_000 * DAY;
    let hour = DAY / 24;
    let mut run = |at_ms, led_at_ms, kind| {
        state.apply_command(&Command { at_ms, led_at_ms, kind: Some(kind), ..Command::default() })
    };

    let expires_at_ms = now - DAY + hour;
    let token = CreateToken { id: "t".into(), expires_at_ms, ..CreateToken::default() };
    run(now - DAY, now, Kind::CreateToken(token));

    let join = || {
        let cluster_version = quire_proto::CLUSTER_VERSION;
        let member = Member { name: "n2".into(), address: "n2".into(), cluster_version, ..Member::default() };
        Kind::Join(Join { token_id: "t".into(), member: Some(member), ..Join::default() })
    };

    let late = run(now - 60 * DAY, now + hour, join());
    assert!(matches!(&late, Answer::Rejected(why) if why.contains("expired")), "{late:?}");
    let in_time = run(now + 60 * DAY, now + hour - 1, join());
    assert!(matches!(in_time, Answer::Node(_)), "{in_time:?}");
}

#[test]
fn profile_trial_starts_at_the_leaders_time_when_the_proposers_clock_is_behind() {
    let mut state = StateFixture::new();
    let now = 1_000 * DAY;
    let sha256 = Bytes::from_static(&[1; 32]);
    let kind = Some(Kind::PutScript(PutScript { name: "a".into(), sha256, ..PutScript::default() }));

    state.apply_command(&Command { at_ms: now - DAY, led_at_ms: now, kind, ..Command::default() });
    let renewal = Claim { node: 1, renews: state.claim, ..Claim::default() };
    state.apply_at(now + 1_000, Kind::Claim(renewal));

    assert_eq!(rows::meta(&state.tables).unwrap().trials, 1);
}

#[test]
fn late_reading_from_a_former_owner_does_not_replace_a_newer_one() {
    let mut state = StateFixture::new();
    let epoch = state.grant(2);
    let from_owner = Observation { at_ms: DAY, epoch, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 71) };
    let from_former_owner = Observation { at_ms: DAY - 9, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 70) };

    record_at(&mut state, DAY, 2, &from_owner);
    record_at(&mut state, DAY, 1, &from_former_owner);

    assert_eq!(total(&state.devices()[0]), Some(71));
    assert!(state.readings()[0].late && !state.readings()[1].late);
}

#[test]
fn late_readings_stay_in_the_past_when_the_former_owners_clock_jumped_back() {
    let mut state = StateFixture::new();
    let now = 1_000 * DAY;
    let hour = DAY / 24;
    let read = |seq, at_ms, total| Observation { at_ms, ..observed(seq, "10.0.0.5", "CNB1", MAC_A, total) };

    let epoch = state.grant(2);
    for (seq, at_ms, total) in [(1, now - 7 * hour, 100_000), (2, now - hour, 100_500)] {
        record_at(&mut state, at_ms, 2, &Observation { epoch, ..read(seq, at_ms, total) });
    }

    let spooled = (1..4).map(|n| read(n, now - (5 - n) * hour, 100_000 + 100 * n).encode_to_vec().into());
    let kind = Some(Kind::Record(Record { node: 1, observations: spooled.collect() }));
    state.apply_command(&Command { at_ms: DAY, led_at_ms: now, kind, ..Command::default() });

    assert_eq!(crate::metering::meters::usage(&state.devices()[0].meters[0]), 500);
    let before = state.readings().into_iter().filter(|row| row.late && row.at_ms < now - hour);
    assert_eq!(before.count(), 3, "the Web Admin orders readings by their times");
}

#[test]
fn facts_only_observation_creates_the_device_but_stores_no_reading() {
    let mut state = StateFixture::new();
    let facts_only =
        |seq, address, serial| Observation { facts_only: true, ..observed(seq, address, serial, "", 0) };

    state.record(1, &[facts_only(1, "10.0.0.5", "CNB1")]);
    let [device] = &state.devices()[..] else { panic!() };
    assert_eq!(
        (device.metered_at_ms, device.address.as_str()),
        (0, "10.0.0.5:161"),
        "it is due to be read at once"
    );
    assert!(state.readings().is_empty() && state.outbox().is_empty());
    assert_eq!(state.unit().devices, 1);

    state.record(1, &[observed(2, "10.0.0.5", "CNB1", "", 7), facts_only(3, "10.0.0.5", "CNB1")]);
    let [device] = &state.devices()[..] else { panic!() };
    assert_eq!((total(device), state.readings().len()), (Some(7), 1), "a whole reading is worth more");
    assert_eq!(device.metered_at_ms, 10_002);
}

#[test]
fn repeated_job_gets_its_stored_outcome_and_is_not_applied_again() {
    let mut state = StateFixture::new();
    let job = |id: &str, segment: &str, at_ms| {
        let what = Some(AskWhat::SweepSegment(segment.into()));
        let kind = Some(Kind::Ask(Ask { by: "web admin".into(), what }));
        Command { at_ms, job: id.into(), kind, ..Command::default() }
    };

    assert!(matches!(state.apply_command(&job("j1", "10.0.0.0/24", 5_000)), Answer::Changes(_)));
    assert_eq!(state.apply_command(&job("j1", "10.0.0.0/24", 9_000)), Answer::Done(true));
    assert_eq!(state.unit().asked_at_ms, 5_000);

    let first = state.apply_command(&job("j2", "10.9.0.0/24", 5_000));
    assert!(matches!(&first, Answer::Rejected(why) if why.contains("10.9.0.0/24")));
    assert_eq!(state.apply_command(&job("j2", "10.9.0.0/24", 9_000)), first, "in the same words");

    assert!(matches!(state.apply_command(&job("j3", "10.0.0.0/24", 9_000)), Answer::Changes(_)));
    assert_eq!(state.unit().asked_at_ms, 9_000);
}

#[test]
fn sweep_read_and_exploration_requests_get_the_leaders_time() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1001", MAC_A, 70)]);
    let device = state.devices()[0].id.clone();
    let now = 1_000 * DAY;
    let hour = DAY / 24;

    for (n, at_ms) in (1..).zip([now - hour, now + hour]) {
        let led_at_ms = now + n;
        let mut run = |kind| {
            let command = Command { at_ms, led_at_ms, kind: Some(kind), ..Command::default() };
            assert!(!matches!(state.apply_command(&command), Answer::Rejected(_)));
            let explore_ms = rows::meta(&state.tables).unwrap().explore_asked_at_ms;
            [state.unit().asked_at_ms, state.devices()[0].asked_at_ms, explore_ms]
        };
        let ask = |what| Kind::Ask(Ask { by: "op".into(), what: Some(what) });

        run(ask(AskWhat::SweepSegment(UNIT.into())));
        run(ask(AskWhat::Explore(true)));
        assert_eq!(run(ask(AskWhat::ReadDevice(device.clone()))), [led_at_ms; 3]);

        let again = PutSettings { sweep_again: true, ..PutSettings::default() };
        assert_eq!(run(Kind::PutSettings(again))[0], led_at_ms);
    }
}

#[test]
fn job_table_keeps_the_latest_thousand_jobs() {
    let mut state = StateFixture::new();
    for n in 0..1_003 {
        let kind = Some(Kind::SetUpstreamMode(SetUpstreamMode::default()));
        state.apply_command(&Command { job: format!("j{n}"), kind, ..Command::default() });
    }

    assert_eq!(state.tables.range(Table::Jobs, &[], 2_000).unwrap().len(), 1_000);
    assert!(state.tables.get(Table::Jobs, b"j2").unwrap().is_none());
    assert!(state.tables.get(Table::Jobs, b"j3").unwrap().is_some(), "the oldest go first");
}

#[test]
fn member_updates_of_different_fields_do_not_undo_each_other() {
    let mut state = StateFixture::new();
    let update = |update| Kind::UpdateMember(update);

    state.apply_ok(update(UpdateMember { id: 1, draining: Some(true), ..UpdateMember::default() }));
    let moved = UpdateMember { id: 1, address: Some("n1:7441".into()), ..UpdateMember::default() };
    state.apply_ok(update(moved));
    let capabilities = Some(quire_proto::store::Capabilities { names: vec!["chromium".into()] });
    state.apply_ok(update(UpdateMember { id: 1, capabilities, ..UpdateMember::default() }));

    let member = rows::member(&state.tables, NodeId(1)).unwrap().unwrap();
    assert_eq!(member.capabilities, ["chromium"]);
    assert_eq!((member.draining, member.address.as_str(), member.name.as_str()), (true, "n1:7441", "n1"));

    state.apply_rejected(update(UpdateMember { id: 9, ..UpdateMember::default() }));
}

#[test]
fn device_keeps_its_last_accepted_credential_until_that_is_refused() {
    let mut state = StateFixture::new();
    let read = |seq, credential| Observation { credential, ..observed(seq, "10.0.0.5", "CNB1", MAC_A, 7) };
    state.record(1, &[read(1, 1), read(2, 2)]);
    assert_eq!(state.devices()[0].credential, 2);

    let refuses = |seq, credential| {
        let what = Some(What::Refusal(Refusal::default()));
        Observation { what, ..read(seq, credential) }
    };
    state.record(1, &[refuses(3, 1), refuses(4, 0)]);
    assert_eq!(state.devices()[0].credential, 2, "another one was refused, or none was tried");

    state.record(1, &[refuses(5, 2)]);
    assert_eq!(state.devices()[0].credential, 0, "nobody offers it again");

    state.record(1, &[read(7, 2), Observation { at_ms: 10_006, ..refuses(8, 2) }]);
    assert_eq!(state.devices()[0].credential, 2, "it was accepted after the refusal");
}

#[test]
fn refusal_by_a_print_server_clears_the_credential_of_all_its_printers() {
    let mut state = StateFixture::new();
    let read = |seq, address: &str, serial, mac| Observation {
        address: address.to_owned(),
        credential: 1,
        ..observed(seq, "10.0.0.5", serial, mac, 7)
    };
    let what = Some(What::Refusal(Refusal::default()));
    // All in one log entry, as when a spool is drained.
    let spool = [
        read(1, "10.0.0.5:161", "CNB1", MAC_A),
        read(2, "10.0.0.5:161#2", "CNB2", MAC_A),
        read(3, "10.0.0.5:1161", "CNB3", MAC_B),
        Observation { what, ..read(4, "10.0.0.5:161#2", "", MAC_A) },
    ];

    state.record(1, &spool);

    let mut credentials: Vec<_> =
        state.devices().into_iter().map(|row| (row.address, row.credential)).collect();
    credentials.sort();
    let expected = [("10.0.0.5:1161", 1), ("10.0.0.5:161", 0), ("10.0.0.5:161#2", 0)];
    assert_eq!(credentials, expected.map(|(address, credential)| (address.to_owned(), credential)));
}

#[test]
fn audit_log_records_who_drained_or_resumed_a_node_or_asked_it_to_lead() {
    let by = || "op".to_owned();
    let drain =
        |draining| Kind::UpdateMember(UpdateMember { id: 1, draining, by: by(), ..UpdateMember::default() });
    let lead = |id| Kind::Ask(Ask { by: by(), what: Some(AskWhat::Lead(id)) });
    let audit = |state: &StateFixture| {
        let rows: Vec<quire_proto::store::AuditRow> = state.tables.all(Table::Audit, &[]).unwrap();
        rows.into_iter().map(|row| (row.by, row.what)).collect::<Vec<_>>()
    };

    let mut state = StateFixture::new();
    state.apply_ok(drain(Some(true)));
    state.apply_ok(drain(Some(false)));
    state.apply_ok(lead(1));
    state.apply_ok(Kind::UpdateMember(UpdateMember { id: 1, ..UpdateMember::default() }));
    assert!(state.apply_rejected(lead(9)).contains("not a member"));

    let expected = ["drained node `n1`", "resumed node `n1`", "asked node `n1` to lead"];
    assert_eq!(audit(&state), expected.map(|what| (by(), what.to_owned())));
}

#[test]
fn move_of_the_web_admin_is_audited_and_its_tickets_are_not() {
    use quire_proto::store::update_upstream::What as Update;
    use quire_proto::store::{AuditRow, UpdateUpstream};

    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll { url: "https://old".into(), ..Enroll::default() }));
    let mut audited = |what: Update| {
        state.apply_ok(Kind::UpdateUpstream(UpdateUpstream { by: "op".into(), what: Some(what) }));
        let row: Option<AuditRow> = state.tables.row(Table::Audit, &rows::number_key(state.index)).unwrap();
        row.map(|row| format!("{}: {}", row.by, row.what))
    };

    assert_eq!(audited(Update::Ticket(Bytes::from_static(b"ticket"))), None);
    assert!(audited(Update::NextUrl("https://new".into())).unwrap().contains("moves to https://new"));
    assert_eq!(
        audited(Update::MovedTo("https://new".into())).unwrap(),
        "op: the Web Admin moved from https://old to https://new"
    );
}

#[test]
fn enrolling_again_drops_the_certificates_of_the_previous_site() {
    let mut state = StateFixture::new();
    let certificate =
        |node, text: &'static [u8]| UpstreamIdentity { node, certificate_der: Bytes::from_static(text) };
    let enroll =
        |site: &str, identities| Kind::Enroll(Enroll { site: site.into(), identities, ..Enroll::default() });
    let certificates = |state: &StateFixture| {
        rows::members(&state.tables)
            .unwrap()
            .into_iter()
            .map(|m| m.upstream_certificate_der)
            .collect::<Vec<_>>()
    };

    let token = CreateToken { id: "t".into(), expires_at_ms: u64::MAX, ..CreateToken::default() };
    state.apply_ok(Kind::CreateToken(token));
    let second = Member {
        name: "n2".into(),
        address: "n2".into(),
        cluster_version: quire_proto::CLUSTER_VERSION,
        ..Member::default()
    };
    state.apply_ok(Kind::Join(Join { token_id: "t".into(), member: Some(second), ..Join::default() }));
    let second_id = state.index;

    state.apply_ok(enroll("a", vec![certificate(1, b"1 at a"), certificate(second_id, b"2 at a")]));
    assert_eq!(certificates(&state), [&b"1 at a"[..], b"2 at a"]);

    state.apply_ok(enroll("b", vec![certificate(1, b"1 at b")]));
    assert_eq!(certificates(&state), [&b"1 at b"[..], b""]);
    assert!(rows::meta(&state.tables).unwrap().upstream.unwrap().identities.is_empty());
}

#[test]
fn enrolment_announces_every_device_once_in_batches() {
    let mut state = StateFixture::new();
    state.tables.change(|tables| {
        for n in 0..2_000 {
            let id = format!("device{n}");
            // A device without an address would get a second entry, for its unknown status.
            let address = "10.0.0.1:161".to_owned();
            let row = DeviceRow { id: id.clone(), address, ..DeviceRow::default() };
            tables.put(Table::Devices, id.as_bytes(), &row);
        }
    });

    state.apply_ok(Kind::Enroll(Enroll::default()));
    let mut outbox_lengths = vec![state.outbox().len()];
    for _ in 0..10 {
        let renewal = Claim { node: 1, renews: state.claim, ..Claim::default() };
        state.apply_ok(Kind::Claim(renewal));
        outbox_lengths.push(state.outbox().len());
    }

    assert!(
        outbox_lengths[0] < 500 && outbox_lengths.windows(2).all(|pair| pair[1] - pair[0] < 500),
        "{outbox_lengths:?}"
    );
    let mut devices: Vec<_> =
        state.outbox().into_iter().filter_map(|entry| Some(entry.news?.device)).collect();
    devices.sort();
    devices.dedup();
    assert_eq!((devices.len(), state.outbox().len()), (2_000, 2_000), "each once");
}

/// Counts the queries of the address index.
struct CountingTables<'t> {
    tables: &'t MemoryTables,
    index_queries: Cell<usize>,
}

impl TableRead for CountingTables<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.tables.get(table, key)
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        self.index_queries.set(self.index_queries.get() + usize::from(table == Table::Places));
        self.tables.between(table, from, to, limit)
    }
}

#[test]
fn reachability_report_scans_devices_only_when_the_hop_count_first_becomes_known() {
    let mut state = StateFixture::new();
    for (hops, queries) in [(2, 1), (3, 0)] {
        let segment = "10.0.0.0/24".to_owned();
        let reach =
            Reach { segment, hops: Some(hops), reachable: true, measured_at_ms: 1, ..Reach::default() };
        let report = ReportReach { node: 1, reaches: vec![reach] };

        let counting = CountingTables { tables: &state.tables, index_queries: Cell::default() };
        reach::apply_report(&mut Overlay::new(&counting), 9, &report).unwrap();
        assert_eq!(counting.index_queries.get(), queries, "{hops} hops");

        state.apply_ok(Kind::ReportReach(report));
    }
}

#[test]
fn address_range_hop_count_follows_the_latest_reachability_report_not_the_plan() {
    let mut state = StateFixture::new();
    let report = |segment: &str, hops| {
        let reach = Reach { segment: segment.into(), hops: Some(hops), reachable: true, ..Reach::default() };
        Kind::ReportReach(ReportReach { node: 1, reaches: vec![reach] })
    };
    let hops_after_grant = |state: &mut StateFixture, segment: &str| {
        let UnitRow { unit, zone, prefix, .. } = state.unit();
        let segment = segment.to_owned();
        let grant = Grant { unit, node: 1, zone, prefix, segment, hops: Some(5), ..Grant::default() };
        state.apply_ok(Kind::Plan(Plan { claim: state.claim, grants: vec![grant], drop_units: vec![] }));
        state.unit().hops
    };

    state.apply_ok(report("10.0.0.0/24", 2));
    assert_eq!(hops_after_grant(&mut state, "10.0.0.0/24"), Some(2), "measured after the plan was made");
    assert_eq!(hops_after_grant(&mut state, "10.0.0.0/16"), Some(5), "not reported yet");

    state.apply_ok(report("10.0.0.0/24", 3));
    assert_eq!(state.unit().hops, Some(5), "the unit belongs to another segment now");
    state.apply_ok(report("10.0.0.0/16", 4));
    assert_eq!(state.unit().hops, Some(4));
}

#[test]
fn devices_in_lists_the_devices_of_a_prefix_in_address_order() {
    let mut state = StateFixture::new();
    let at = |seq, address: &str, serial: &str| observed(seq, address, serial, "", 7);
    state.record(1, &[at(1, "10.0.0.20", "CNB1"), at(2, "10.0.0.3", "CNB2"), at(3, "10.0.0.100", "CNB3")]);
    let found = |prefix: &str| {
        let mut found = Vec::new();
        rows::devices_in(&state.tables, "hq", prefix.parse().unwrap(), |row| {
            found.push(row.address);
            true
        })
        .unwrap();
        found
    };

    assert_eq!(found("10.0.0.0/24"), ["10.0.0.3:161", "10.0.0.20:161", "10.0.0.100:161"]);
    assert_eq!(found("10.0.0.0/26"), ["10.0.0.3:161", "10.0.0.20:161"]);
    assert_eq!(found("10.0.0.100/32"), ["10.0.0.100:161"]);
    assert!(found("10.0.1.0/24").is_empty());
}

#[test]
fn state_machine_rejects_an_unknown_command() {
    let answer = StateFixture::new().apply_command(&Command::default());
    assert!(matches!(&answer, Answer::Rejected(why) if why.contains("does not know")), "{answer:?}");
}

#[test]
fn make_room_command_frees_nothing_in_an_empty_reading_history() {
    let mut state = StateFixture::new();
    assert_eq!(state.apply(Kind::MakeRoom(MakeRoom {})), Answer::Done(false));
}

#[test]
fn snmpv3_engines_refusal_of_a_user_is_stored_with_its_reason() {
    let mut state = StateFixture::new();
    let refusal = EngineRefusal { reason: "wrong privacy password".into(), ..EngineRefusal::default() };
    state.apply_ok(Kind::EngineRefusal(refusal.clone()));
    assert_eq!(usm_refusals::refusal_reason(&state.tables, &refusal).unwrap(), Some(refusal.reason));
}

/// The first node that commits a trial under the grant in force may make it.
#[test]
fn snmpv3_user_is_tried_once_per_address_and_sweep_across_owners() {
    let mut state = StateFixture::new();
    let epoch = state.unit().epoch;
    let trial = |node, epoch, started_at_ms, users| {
        let tried = vec![Tried { address: 5, users, accepted: 0 }];
        let unit = UNIT.into();
        Kind::Trial(Trial { node, unit, epoch, started_at_ms, settings_index: 0, tried, ..Trial::default() })
    };
    let tried = |state: &StateFixture, at| sweep_marks::users_tried(&state.unit(), at, 0, 5).users;

    state.apply_ok(trial(1, epoch, 100, 1));
    assert_eq!((tried(&state, 100), tried(&state, 101)), (1, 0));

    let moved = state.grant(2);
    assert!(
        state.apply_rejected(trial(1, epoch, 100, 2)).contains("not node 1's"),
        "the former owner was cut off and has come back"
    );
    assert!(state.apply_rejected(trial(2, moved, 100, 1)).contains("tried already"));
    state.apply_ok(trial(2, moved, 100, 2));
    assert_eq!(tried(&state, 100), 2, "the new owner goes on with the next user");

    state.apply_ok(trial(2, moved, 200, 1));
    assert_eq!((tried(&state, 200), tried(&state, 100)), (1, 0), "another sweep, another try");

    state.apply_ok(Kind::PutSettings(PutSettings::default()));
    assert!(state.apply_rejected(trial(2, moved, 200, 2)).contains("settings"));
}

#[test]
fn successful_snmpv3_login_can_be_repeated_once_by_the_next_owner() {
    let mut state = StateFixture::new();
    let base = Trial {
        node: 1,
        unit: UNIT.into(),
        epoch: state.unit().epoch,
        started_at_ms: 100,
        ..Trial::default()
    };
    let attempt = |base: &Trial, users| {
        Kind::Trial(Trial { tried: vec![Tried { address: 5, users, accepted: 0 }], ..base.clone() })
    };
    let success = |started_at_ms| {
        let successes = vec![Tried { address: 5, users: 0, accepted: 1 }];
        Kind::Trial(Trial { successes, started_at_ms, ..base.clone() })
    };
    state.apply_ok(attempt(&base, 1));

    let moved = Trial { node: 2, epoch: state.grant(2), ..base.clone() };
    state.apply_ok(attempt(&moved, 2));
    state.apply_ok(success(99));
    assert!(state.apply_rejected(attempt(&moved, 1)).contains("tried already"), "that was another sweep");

    state.apply_ok(success(100));
    assert!(state.apply_rejected(attempt(&moved, 2)).contains("tried already"));
    state.apply_ok(attempt(&moved, 1));
    assert!(state.apply_rejected(attempt(&moved, 1)).contains("tried already"));
    assert_eq!(state.unit().tried, [Tried { address: 5, users: 2, accepted: 0 }]);
}

#[test]
fn rolled_back_cluster_raises_its_leader_epoch_above_the_one_the_web_admin_knows() {
    let mut state = StateFixture::new();
    let claim_refused_for = |renews, epoch| {
        let link = Some(Link { state: "refused".into(), epoch, ..Link::default() });
        Kind::Claim(Claim { node: 1, renews, link, ..Claim::default() })
    };

    let first = state.claim;
    assert_eq!(
        state.apply(claim_refused_for(first, first - 1)),
        Answer::Epoch(first),
        "the claim in force is already the higher one"
    );

    let raised = 900 + CLAIM_RAISE_STEP;
    assert_eq!(state.apply(claim_refused_for(first, 900)), Answer::Epoch(raised));
    assert!(rows::meta(&state.tables).unwrap().lost_through > 0, "the Web Admin may know other devices");
    assert!(state.apply_rejected(claim_refused_for(first, 900)).contains("no longer in force"));
    assert_eq!(state.apply(claim_refused_for(raised, 900)), Answer::Epoch(raised), "once is enough");
    assert_eq!(rows::meta(&state.tables).unwrap().link.unwrap().epoch, 0);

    let later = raised + 1;
    assert_eq!(state.apply(claim_refused_for(0, 0)), Answer::Epoch(later), "later claims are above it");

    let recovered = crate::state::recover::next_base(state.index) + 5;
    assert_eq!(
        state.apply(claim_refused_for(later, recovered)),
        Answer::Epoch(later),
        "a cluster that has recovered since is the newer one"
    );
}

#[test]
fn two_clones_of_a_cluster_stop_raising_their_leader_epochs_against_each_other() {
    let mut copies = [StateFixture::new(), StateFixture::new()];
    let mut accepted = copies[0].claim + 1;
    let mut raised = Vec::new();

    // The clones connect in turn for four days. Two days later, the one that gave up may raise its claim again.
    for hour in (0..100).chain([150]) {
        let state = &mut copies[hour % 2];
        let epoch = if state.claim < accepted { accepted } else { 0 };
        let link = Some(Link { epoch, ..Link::default() });
        let renewal = Claim { node: 1, renews: state.claim, link, ..Claim::default() };
        let answer = state.apply_at(1_000 * DAY + hour as u64 * DAY / 24, Kind::Claim(renewal));
        let Answer::Epoch(claim) = answer else { panic!("{answer:?}") };
        state.claim = claim;

        if claim > accepted {
            accepted = claim;
            raised.push(hour);
        }
    }

    assert_eq!(raised, [0, 1, 150]);
}

/// A cluster that was rolled back reuses log indices. A device that it finds then must not get the id of a lost one.
#[test]
fn device_id_differs_for_the_same_log_index_at_another_time() {
    let id = |at_ms| {
        let mut state = StateFixture::new();
        record_at(&mut state, at_ms, 1, &observed(1, "10.0.0.5", "CNB1", MAC_A, 7));
        state.devices().remove(0).id
    };

    assert_ne!(id(DAY), id(2 * DAY));
}

/// A cluster that was rolled back reuses observation numbers, and those readings must get new ids.
#[test]
fn reading_id_contains_the_observation_number_and_the_nodes_time() {
    let id = |at_ms| {
        let mut state = StateFixture::new();
        state.record(1, &[Observation { at_ms, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 7) }]);
        state.readings().remove(0).id
    };

    assert_eq!(id(10_001), "07070707-1-1-2711");
    assert_eq!(id(5_000_000), "07070707-1-1-4c4b40", "even if the leader corrects the time");
}

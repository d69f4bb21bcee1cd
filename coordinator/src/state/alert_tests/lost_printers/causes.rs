//! Losses from reads to texts: two faults at once, rare reads, and a review of a large site.

use quire_proto::store::{Absence, PrinterSilence, SilenceProbe, SilentCounts};

use super::*;
use crate::schedule::scheduler::OwnedDevice;
use crate::version::VERSION_18;

impl Site {
    /// Like `miss_next_read`, with the evidence for each last octet. Returns the texts of the losses.
    fn texts_after_read(
        &mut self,
        hosts: std::ops::Range<u8>,
        got: impl Fn(u8) -> AddressEvidence,
    ) -> Vec<String> {
        self.now += HOUR + 60_000;
        (0..2).for_each(|_| self.miss(hosts.clone()));
        (0..3).for_each(|_| drop(self.probe_each(&got)));

        let lost = self.open_alerts().into_iter().filter(|alert| alert.rule == "printers lost");
        lost.map(|alert| alert.what).collect()
    }

    /// The cause that a review takes for the first silent printer.
    fn first_cause(&self) -> Cause {
        SiteSilence::read(&self.state.tables, &self.settings, Millis(self.now)).unwrap().printers[0].cause()
    }

    /// The last octets of the printers whose reads the scheduler has been asked for.
    fn due_hosts(&self) -> Vec<u8> {
        let is_due = |host: &u8| {
            let scheduled = OwnedDevice::of(&self.device(*host), UNIT.parse().unwrap());
            scheduled.asked_at > scheduled.metered_at
        };
        ALL.filter(is_due).collect()
    }
}

#[test]
fn new_community_does_not_count_the_printers_behind_a_firewall_that_came_with_it() {
    let mut site = Site::new();
    let got = |host: u8| if host < 13 { ignores_snmp() } else { reply(Reply::Nothing) };
    site.texts_after_read(ALL, got);

    let texts = site.texts_after_read(ALL, got);
    assert!(
        texts.len() == 1 && texts[0].starts_with("3 printers") && texts[0].contains("answer ping"),
        "{texts:?}"
    );
    assert_eq!(site.state.unit().diagnosis.unwrap().lost, 3);
}

#[test]
fn printers_that_a_firewall_has_dropped_since_leave_when_the_community_is_mended() {
    let mut site = Site::new();
    (0..2).for_each(|_| drop(site.texts_after_read(ALL, |_| ignores_snmp())));
    let got = |host: u8| if host < 13 { reply(Reply::Nothing) } else { ignores_snmp() };
    (0..8).for_each(|_| assert_eq!(site.texts_after_read(ALL, got).len(), 1));

    site.read(13..16);
    site.review();
    assert_eq!(site.texts_after_read(10..13, got), [""; 0]);

    let silence = site.device(10).silence.unwrap();
    assert_eq!(silence.path_open_since_ms, silence.cause_since_ms);
}

#[test]
fn host_at_a_printers_address_is_taken_for_a_phone_only_if_its_neighbours_went_off_with_it() {
    let ping = AddressEvidence { answers_ping: true, ..AddressEvidence::default() };
    let closed = reply(Reply::ClosedPort);

    // What the first three get and what their neighbours get, and the printers that are silent for some reads before.
    let cases = [
        (closed.clone(), Reply::NoHost, ALL, 0, Cause::SwitchedOff),
        (ping, Reply::NoHost, ALL, 0, Cause::SwitchedOff),
        (ignores_snmp(), Reply::NoHost, ALL, 0, Cause::IgnoresSnmp),
        (closed.clone(), Reply::Nothing, ALL, 0, Cause::SnmpOff),
        (closed.clone(), Reply::NoHost, 13..16, 3, Cause::SnmpOff),
        (closed, Reply::NoHost, 10..13, 2, Cause::SnmpOff),
    ];
    for (case, (own, neighbours, earlier, reads, expected)) in cases.into_iter().enumerate() {
        let mut site = Site::new();
        let got = |host: u8| if host < 13 { own.clone() } else { reply(neighbours) };
        (0..reads).for_each(|_| drop(site.texts_after_read(earlier.clone(), got)));

        site.texts_after_read(ALL, got);
        assert_eq!(site.first_cause(), expected, "{case}");
    }
}

#[test]
fn printers_that_were_off_are_lost_only_by_a_cause_that_being_off_does_not_explain() {
    for (earlier, later, alerts) in [
        (Reply::NoHost, reply(Reply::Prohibited), 1),
        (Reply::NoHost, ignores_snmp(), 1),
        (Reply::Nothing, reply(Reply::NoRoute), 1),
        (Reply::Nothing, reply(Reply::ClosedPort), 0),
    ] {
        let mut site = Site::new();
        site.texts_after_read(ALL, |_| reply(earlier));
        (0..3).for_each(|_| drop(site.texts_after_read(ALL, |_| later.clone())));
        assert_eq!(site.texts_after_read(ALL, |_| later.clone()).len(), alerts, "{earlier:?} {later:?}");
    }
}

#[test]
fn probe_from_before_a_pause_is_outdated_after_two_reads_and_until_the_next_probe() {
    let mut site = Site::new();
    let absent = |_| reply(Reply::NoHost);
    site.texts_after_read(ALL, absent);

    site.settings.discovery.paused = true;
    for expected in [Cause::SwitchedOff, Cause::Unprobed] {
        site.texts_after_read(ALL, absent);
        assert_eq!(site.first_cause(), expected);
    }
    (0..17).for_each(|_| drop(site.texts_after_read(ALL, absent)));
    assert!(site.only_alert().what.contains("No probe has found"));

    site.settings.discovery.paused = false;
    assert_eq!(site.first_cause(), Cause::Unprobed);
}

#[test]
fn printers_whose_router_refuses_at_once_are_no_lost_route_while_others_are_read() {
    let prompt = AddressEvidence { is_host_unreachable: true, ..reply(Reply::NoRoute) };
    let mut site = Site::new();
    for _ in 0..4 {
        assert_eq!(site.texts_after_read(10..14, |_| prompt.clone()), [""; 0]);
        site.read(14..16);
    }
    assert_eq!(site.first_cause(), Cause::SwitchedOff);
}

#[test]
fn findings_of_a_former_leader_or_before_version_16_are_refused() {
    for (version, other_claim) in [(VERSION_15, 0), (VERSION_18, 1)] {
        let mut site = Site::new();
        site.state.edit_meta(|meta| meta.cluster_version = version);

        let findings =
            RecordDiagnoses { claim: site.state.claim + other_claim, ..RecordDiagnoses::default() };
        assert!(matches!(
            site.state.apply_at(site.now, Kind::RecordDiagnoses(findings)),
            Answer::Rejected(_)
        ));
    }
}

#[test]
fn silence_is_stored_from_version_17_on() {
    for (version, is_stored) in [(VERSION_16, false), (VERSION_17, true)] {
        let mut site = Site::new();
        site.state.edit_meta(|meta| meta.cluster_version = version);
        site.miss(10..11);
        assert_eq!(site.device(10).silence.is_some(), is_stored);
    }
}

#[test]
fn first_sign_of_a_fault_makes_rare_reads_due_once() {
    let cases: [(&str, u32, Reply, &[u8]); 4] = [
        ("24h", VERSION_18, Reply::Engine, &[11, 12, 13, 14, 15]),
        ("24h", VERSION_18, Reply::NoHost, &[]),
        ("24h", VERSION_17, Reply::Engine, &[]),
        ("1h", VERSION_18, Reply::Engine, &[]),
    ];
    for (every, version, got, due) in cases {
        let mut site = Site::new();
        site.settings = Settings::parse(&format!("[metering]\nevery = '{every}'")).unwrap();
        site.state.edit_meta(|meta| meta.cluster_version = version);
        site.miss_next_read(10..11, &reply(got));
        let silence = SiteSilence::read(&site.state.tables, &site.settings, Millis(site.now)).unwrap();
        assert_eq!(losses::review(&silence).map_or(0, |changes| changes.reads.len()), due.len());

        site.review();
        assert_eq!(site.due_hosts(), due, "{every} {version} {got:?}");

        site.miss(11..12);
        site.read(12..16);
        site.review();
        assert!(site.due_hosts().is_empty() && site.device(12).due_at_ms == 0);
    }
}

#[test]
fn fault_makes_the_rare_reads_of_other_networks_due_only_if_several_printers_show_it() {
    for (silent, is_due) in [(10..12, false), (10..13, true)] {
        let mut site = Site::new();
        site.settings = Settings::parse("[metering]\nevery = '24h'").unwrap();
        add_branches(&mut site, 1);

        site.miss_next_read(silent, &reply(Reply::Engine));
        site.review();
        assert_eq!(site.device(20).due_at_ms > 0, is_due);
    }
}

#[test]
fn printer_without_a_habit_is_told_after_three_days_of_which_only_one_was_a_working_day() {
    type Edit = fn(&mut DeviceRow);
    const HAS_HABIT: Edit = |device| {
        let from_minute = ((START + 9 * HOUR) / 60_000) as u32;
        device.absences = vec![Absence { from_minute, minutes: 14 * 60, causes: 0 }];
    };
    const WAS_BEHIND_FAULT: Edit = |device| {
        let silence = device.silence.as_mut().unwrap();
        silence.path_open_since_ms = silence.since_ms + HOUR;
    };

    let cases: [(&str, Edit, bool); 4] = [
        ("1h", |_| (), true),
        ("1h", HAS_HABIT, false),
        ("1h", WAS_BEHIND_FAULT, false),
        ("2h", |_| (), false),
    ];
    for (case, (every, edit, is_told)) in cases.into_iter().enumerate() {
        let mut site = Site::new();
        site.settings =
            Settings::parse(&format!("[metering]\nevery = '{every}'\nhours = 'Mon-Fri 08:00-16:00'"))
                .unwrap();

        // From Friday to Monday.
        for days in [4, 3] {
            site.now += days * rows::DAY_MS + HOUR;
            site.miss(10..11);
        }
        site.state.renew_claim(site.now, [1]);
        let mut device = DeviceRow { served_before_ms: 7 * rows::DAY_MS, ..site.device(10) };
        edit(&mut device);
        site.state.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));

        assert_eq!(site.open_rules(), Vec::from_iter(is_told.then_some("printer silent")), "{case}");
    }
}

/// A site whose printers have two weeks of nights, and have all been silent for two days.
fn silent_site(printers: u32) -> Site {
    const PER_RANGE: u32 = 50;

    let mut site = Site::new();
    let template = site.device(10);
    let night = |day: u64| Absence {
        from_minute: ((START - day * rows::DAY_MS + 9 * HOUR) / 60_000) as u32,
        minutes: 14 * 60,
        causes: 0,
    };
    site.now += 2 * rows::DAY_MS;
    let now = site.now;

    site.state.tables.change(|tables| {
        for number in 0..printers {
            let [.., high, low] = (number / PER_RANGE).to_be_bytes();
            let prefix = format!("10.{}.{low}.0/24", high + 1);
            let unit = format!("hq:{prefix}");
            if number % PER_RANGE == 0 {
                let silent =
                    Some(SilentCounts { missed: PER_RANGE, offline: PER_RANGE, ..SilentCounts::default() });
                let row = UnitRow {
                    unit: unit.clone(),
                    zone: "hq".into(),
                    segment: prefix.clone(),
                    prefix,
                    node: 1,
                    devices: PER_RANGE,
                    silent,
                    ..UnitRow::default()
                };
                tables.put(Table::Units, unit.as_bytes(), &row);
            }

            let cause = [Cause::SwitchedOff, Cause::Unexplained, Cause::Refused][usize::from(low) % 3];
            let probe = SilenceProbe {
                cause: cause.into(),
                at_ms: now,
                is_confirmed: true,
                ..SilenceProbe::default()
            };
            let since_ms = START + u64::from(number) * 100;
            let device = DeviceRow {
                id: format!("d{number}"),
                unit,
                address: format!("10.{}.{low}.{}:161", high + 1, 10 + number % PER_RANGE),
                first_seen_ms: START - 14 * rows::DAY_MS,
                misses: 50,
                silence: Some(PrinterSilence {
                    since_ms,
                    missed_at_ms: now,
                    probe: Some(probe),
                    ..PrinterSilence::default()
                }),
                absences: (1..11).rev().map(night).collect(),
                ..template.clone()
            };
            tables.put(Table::Devices, device.id.as_bytes(), &device);
            tables.put_bytes(
                Table::Places,
                &rows::address_index_key("hq", &device.address, &device.id),
                device.id.clone().into(),
            );
        }
    });
    site
}

/// Prints the times with `--nocapture`.
#[test]
#[ignore = "full tier"]
#[allow(clippy::disallowed_methods)]
fn review_of_30_000_silent_printers_counts_each_cause() {
    for printers in [7_500, 15_000, 30_000] {
        let site = silent_site(printers);
        let started = std::time::Instant::now();
        let silence = SiteSilence::read(&site.state.tables, &site.settings, Millis(site.now)).unwrap();
        let read = started.elapsed();
        let changes = losses::review(&silence).unwrap();
        let line =
            format!("{printers} printers: read in {read:?}, reviewed in {:?}\n", started.elapsed() - read);
        std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).unwrap();

        let losses = changes.losses.unwrap().losses;
        assert_eq!(
            Vec::from_iter(losses.iter().map(|loss| loss.cause())),
            [Cause::Refused, Cause::Unexplained]
        );
        for loss in losses {
            let showing = silence.printers.iter().filter(|printer| printer.cause() == loss.cause());
            assert_eq!(loss.extent.as_ref().unwrap().printers as usize, showing.count());
        }
    }
}

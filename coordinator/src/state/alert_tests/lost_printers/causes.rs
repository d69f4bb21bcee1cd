//! Losses from reads to texts: two faults at once, rare reads, and a review of a large site.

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
        site.review();
        assert_eq!(site.due_hosts(), due, "{every} {version} {got:?}");

        site.miss(11..12);
        site.read(12..16);
        site.review();
        assert!(site.due_hosts().is_empty() && site.device(12).due_at_ms == 0);
    }
}

/// A site whose printers have two weeks of nights, and have all been silent for two days.
fn silent_site(printers: u32) -> Site {
    use quire_proto::store::{Absence, PrinterSilence, SilenceProbe, SilentCounts};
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

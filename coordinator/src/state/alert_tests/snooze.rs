//! Tests of severities, snoozes and acknowledgements.

use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::{AlertSnooze, LossList, LossRow, PrinterSilence};

use super::*;
use crate::alert::snooze;
use crate::store::loss_list;

const UNTIL: u64 = 900_000;
/// A fall from a higher level would wait for further readings.
const ENOUGH: u8 = 20;
const LOSS: &str = "network/*/refused";

/// A site whose printers have the hosts 10 and 200, and enough toner.
struct Site {
    state: StateFixture,
    seq: u64,
}

impl Site {
    fn new() -> Site {
        let mut site = Site { state: StateFixture::new(), seq: 0 };
        site.set_level(10, ENOUGH);
        site.set_level(200, ENOUGH);
        site
    }

    fn set_level(&mut self, host: u8, percent: u8) {
        self.seq += 1;
        self.state.record(1, &[read(self.seq, host, &[Some(percent)])]);
        self.state.evaluate_and_apply(20_000 + self.seq, &low_toner());
    }

    fn device(&self, host: u8) -> DeviceRow {
        self.state.devices().into_iter().find(|row| row.address == format!("10.0.0.{host}:161")).unwrap()
    }

    fn begin(&mut self, snooze: AlertSnooze) -> Answer {
        self.state.apply_at(30_000, Kind::Snooze(AlertSnooze { by: "ann".into(), until_ms: UNTIL, ..snooze }))
    }

    /// Does what the leader does at `now_ms`.
    fn end_due(&mut self, now_ms: u64) {
        for end in snooze::due_ends(&self.state.tables, Millis(now_ms)).unwrap() {
            self.state.apply_at(now_ms, Kind::EndSnooze(end));
        }
    }

    /// Delivers all that is due, and returns whether each of those alerts is open.
    fn send(&mut self) -> Vec<bool> {
        let mut due = self.state.alerts();
        due.retain(|row| alert::notification_due_at(row, HOOK).is_some());
        for row in &due {
            self.state.record_delivery(40_000, row, "");
        }
        due.iter().map(|row| row.open).collect()
    }

    fn is_quiet(&mut self) -> bool {
        self.send().is_empty()
    }

    /// Makes the printer a member of the one loss, and raises or updates its alert.
    fn lose(&mut self, host: u8, notifies_again: bool) {
        let silence = Some(PrinterSilence { loss: 1, ..PrinterSilence::default() });
        let device = DeviceRow { silence, ..self.device(host) };
        let losses = vec![LossRow { id: 1, subject: LOSS.into(), ..LossRow::default() }];
        self.state.tables.change(|tables| {
            tables.put(Table::Devices, device.id.as_bytes(), &device);
            loss_list::put(tables, &LossList { losses: losses.clone(), ..LossList::default() });
        });

        let change = AlertChange {
            rule: "printers lost".into(),
            subject: LOSS.into(),
            raised: true,
            title: "printers in a network".into(),
            what: format!("lost up to {host}"),
            notifies_again,
            ..AlertChange::default()
        };
        self.state.propose(35_000, vec![change]);
    }
}

fn of_network(prefix: &str) -> AlertSnooze {
    AlertSnooze { networks: vec![prefix.into()], ..AlertSnooze::default() }
}

#[test]
fn open_alert_follows_the_severity_of_its_rule_without_a_message() {
    let mut site = Site::new();
    site.set_level(10, 5);
    assert_eq!(alert::severity(&site.state.alerts()[0]), AlertSeverity::Info, "it replaces `low toner`");
    site.send();

    let mut rules = low_toner();
    rules[0].severity = Some(AlertSeverity::Critical);
    site.state.evaluate_and_apply(50_000, &rules);

    assert_eq!(alert::severity(&site.state.alerts()[0]), AlertSeverity::Critical);
    let news = site.state.outbox().into_iter().filter_map(|entry| entry.alert).next_back().unwrap();
    assert_eq!(news.severity, AlertSeverity::Critical.number());
    assert!(site.is_quiet());
}

#[test]
fn open_alert_keeps_its_severity_if_its_printer_was_read_since_the_evaluation() {
    let mut site = Site::new();
    site.set_level(10, 5);
    let mut rules = low_toner();
    rules[0].severity = Some(AlertSeverity::Critical);
    let changes = proposed_changes(&site.state.tables, &rules, &mut AlertDebouncer::default(), 50_000);
    assert_eq!(changes.len(), 1);

    site.set_level(10, 4);
    site.state.propose(50_000, changes);

    assert_eq!(alert::severity(&site.state.alerts()[0]), AlertSeverity::Info);
}

#[test]
fn snoozed_network_sends_only_what_is_still_open_at_the_end() {
    let mut site = Site::new();
    site.set_level(11, ENOUGH);
    site.begin(of_network("10.0.0.0/25"));

    for (host, percent) in [(10, 5), (11, 5), (11, ENOUGH)] {
        site.set_level(host, percent);
        assert!(site.is_quiet(), "{host} at {percent} %");
    }
    site.set_level(200, 5);
    assert_eq!(site.send(), [true], "it is in another network");

    site.end_due(UNTIL - 1);
    assert!(site.is_quiet());
    site.end_due(UNTIL);
    assert_eq!(site.send(), [true]);

    let audit: Vec<AuditRow> = site.state.tables.all(Table::Audit, &[]).unwrap();
    assert_eq!(Vec::from_iter(audit.iter().rev().take(2).map(|row| row.by.as_str())), ["cluster", "ann"]);
    assert_eq!(snooze::list(&site.state.tables).unwrap(), []);
}

#[test]
fn snoozed_printer_that_flaps_is_cleared_once_for_those_who_had_its_alert() {
    let mut site = Site::new();
    site.set_level(10, 5);
    site.send();
    let device = site.device(10).id;
    site.begin(AlertSnooze { device, ..AlertSnooze::default() });

    let mut sent = Vec::new();
    for percent in [ENOUGH, 5, ENOUGH] {
        site.set_level(10, percent);
        sent.extend(site.send());
    }
    site.end_due(UNTIL);

    assert_eq!(sent, [false]);
    assert!(site.is_quiet());
}

#[test]
fn acknowledgement_holds_only_open_alerts_and_repeats_them_at_its_end() {
    let mut site = Site::new();
    let acknowledge = AlertSnooze { acknowledges: true, ..of_network("10.0.0.0/24") };
    assert!(matches!(site.begin(acknowledge.clone()), Answer::Rejected(_)), "no alert is open");

    site.set_level(10, 5);
    site.send();
    site.begin(acknowledge);
    site.set_level(200, 5);
    assert_eq!(site.send(), [true], "it has opened later");

    site.end_due(UNTIL);
    assert_eq!(site.send(), [true]);
    let reminded = site.state.alerts().into_iter().filter(|row| row.is_reminder).map(|row| row.device);
    assert_eq!(Vec::from_iter(reminded), [site.device(10).id]);
}

#[test]
fn acknowledgement_outlasts_a_shorter_snooze_and_is_removed_with_its_last_alert() {
    let mut site = Site::new();
    site.set_level(10, 5);
    site.set_level(200, 5);
    site.send();
    let acknowledge = AlertSnooze { acknowledges: true, until_ms: 2 * UNTIL, ..of_network("10.0.0.0/24") };
    site.state.apply_at(30_000, Kind::Snooze(acknowledge));

    let answer = site.begin(of_network("10.0.0.0/24"));
    assert!(matches!(&answer, Answer::Changes(what) if what.contains("(2 open alerts)")), "{answer:?}");
    site.end_due(UNTIL);
    assert!(site.is_quiet());

    let remaining = [10, 200].map(|host| {
        site.set_level(host, ENOUGH);
        snooze::list(&site.state.tables).unwrap().len()
    });
    assert_eq!(remaining, [1, 0]);
}

#[test]
fn snooze_of_a_rule_or_a_zone_holds_no_other_alert() {
    let mut site = Site::new();
    site.begin(AlertSnooze { rule: "toner empty".into(), ..AlertSnooze::default() });
    site.begin(AlertSnooze { zone: "lyon".into(), ..of_network("10.0.0.0/24") });

    site.set_level(10, 5);

    assert_eq!(site.send(), [true]);
}

#[test]
fn snooze_holds_a_printers_alert_only_if_each_part_of_its_scope_fits() {
    let other_device = Site::new().device(200).id;
    let device = Site::new().device(10).id;
    let fitting = AlertSnooze {
        rule: "Low Toner".into(),
        subject: format!("device/{device}/supply/1"),
        device,
        zone: "hq".into(),
        networks: vec!["10.0.1.0/24".into(), "10.0.0.0/25".into()],
        ..AlertSnooze::default()
    };

    for (asked, is_held) in [
        (fitting.clone(), true),
        (AlertSnooze { rule: "toner empty".into(), ..fitting.clone() }, false),
        (AlertSnooze { subject: format!("device/{other_device}/supply/1"), ..fitting.clone() }, false),
        (AlertSnooze { device: other_device, ..fitting.clone() }, false),
        (AlertSnooze { zone: "lyon".into(), ..fitting.clone() }, false),
        (AlertSnooze { networks: vec!["10.0.0.128/25".into()], ..fitting }, false),
    ] {
        let mut site = Site::new();
        site.begin(asked.clone());
        site.set_level(10, 5);
        assert_eq!(site.is_quiet(), is_held, "{asked:?}");
    }
}

#[test]
fn alert_about_the_cluster_is_in_no_network_and_one_about_a_range_in_those_around_it() {
    let of_rule = AlertSnooze { rule: "own rule".into(), ..AlertSnooze::default() };
    for (subject, asked, is_held) in [
        ("cluster", of_rule.clone(), true),
        ("cluster", of_network("0.0.0.0/0"), false),
        ("node/1", of_rule, true),
        ("unit/hq:10.0.0.0/24", of_network("10.0.0.0/16"), true),
        ("unit/hq:10.0.0.0/24", of_network("10.0.0.0/25"), false),
        ("network/hq:10.0.0.0/24", of_network("10.0.0.0/24"), true),
    ] {
        let mut site = Site::new();
        site.begin(asked);

        let change = AlertChange {
            rule: "own rule".into(),
            subject: subject.into(),
            raised: true,
            ..AlertChange::default()
        };
        site.state.propose(35_000, vec![change]);
        assert_eq!(site.state.alerts()[0].snooze.is_some(), is_held, "{subject}");
    }
}

#[test]
fn full_list_of_snoozes_takes_no_new_one_but_an_extension() {
    let mut site = Site::new();
    let mut is_refused = |number: u16| {
        let [high, low] = number.to_be_bytes();
        matches!(site.begin(of_network(&format!("10.{high}.{low}.0/24"))), Answer::Rejected(_))
    };

    assert_eq!((0..600).find(|number| is_refused(*number)), Some(500));
    assert!(!is_refused(0));
}

#[test]
fn extended_snooze_replaces_the_earlier_one_and_sends_nothing_at_its_old_end() {
    let mut site = Site::new();
    site.begin(of_network("10.0.0.0/24"));
    site.set_level(10, 5);

    site.state
        .apply_at(50_000, Kind::Snooze(AlertSnooze { until_ms: 2 * UNTIL, ..of_network("10.0.0.0/24") }));
    assert_eq!(snooze::list(&site.state.tables).unwrap().len(), 1);
    site.end_due(UNTIL);

    assert!(site.is_quiet());
}

#[test]
fn loss_is_held_only_while_all_its_printers_are_snoozed() {
    let mut site = Site::new();
    site.begin(of_network("10.0.0.0/25"));
    site.lose(10, false);
    assert!(site.is_quiet());

    site.lose(200, false);
    assert!(site.state.alerts()[0].snooze.is_none());
    site.begin(of_network("10.0.0.128/25"));
    assert!(site.is_quiet(), "two snoozes cover it together");

    site.end_due(UNTIL);
    assert_eq!(site.send(), [true]);
}

#[test]
fn acknowledged_loss_is_sent_when_it_has_grown() {
    let mut site = Site::new();
    site.lose(10, false);
    site.send();
    site.begin(AlertSnooze { acknowledges: true, subject: LOSS.into(), ..AlertSnooze::default() });

    site.lose(200, true);

    assert_eq!(site.send(), [true]);
    assert_eq!(snooze::list(&site.state.tables).unwrap(), [], "it holds no other alert");
}

#[test]
fn acknowledgement_of_a_network_is_removed_when_its_loss_spreads_to_another() {
    let mut site = Site::new();
    site.lose(10, false);
    site.send();
    site.begin(AlertSnooze { acknowledges: true, ..of_network("10.0.0.0/25") });

    site.lose(200, false);

    assert_eq!(site.send(), [true]);
    assert_eq!(snooze::list(&site.state.tables).unwrap(), []);
}

#[test]
fn answers_and_audit_entries_name_the_kind_and_the_scope() {
    let device = Site::new().device(10).id;
    let of_printer = AlertSnooze { device: device.clone(), ..AlertSnooze::default() };
    let of_rule = AlertSnooze { rule: "low toner".into(), ..of_printer.clone() };
    let acknowledge = AlertSnooze { acknowledges: true, ..of_network("10.0.0.0/24") };

    for (asked, verb, kind, scope) in [
        (of_printer, "snoozed", "snooze", format!("the printer {device}")),
        (of_rule, "snoozed", "snooze", format!("“low toner” for the printer {device}")),
        (acknowledge, "acknowledged", "acknowledgement", "Office".to_owned()),
    ] {
        let mut site = Site::new();
        site.set_level(10, 5);
        let answer = site.begin(AlertSnooze { about: "Office".into(), reason: "ordered".into(), ..asked });
        site.end_due(UNTIL);

        let until = "until 1970-01-01 00:15 UTC (1 open alert)";
        assert_eq!(answer, Answer::Changes(format!("{verb} Office {until}: ordered")));
        let mut audit: Vec<AuditRow> = site.state.tables.all(Table::Audit, &[]).unwrap();
        assert_eq!(
            audit.pop().unwrap().what,
            format!("ended the {kind} of {scope}, with 1 open alert to send")
        );
        assert_eq!(audit.pop().unwrap().what, format!("{verb} {scope} {until}: `ordered`"));
    }
}

#[test]
fn audit_entries_of_a_snooze_name_a_printer_only_by_its_id_and_quote_the_reason() {
    let mut site = Site::new();
    let device = site.device(10).id;
    let base = AlertSnooze { about: "CNB1234".into(), reason: "in repair".into(), ..AlertSnooze::default() };

    site.begin(AlertSnooze { device: device.clone(), ..base.clone() });
    site.begin(AlertSnooze { subject: format!("device/{device}/supply/1"), ..base });
    site.end_due(UNTIL);

    let audit: Vec<AuditRow> = site.state.tables.all(Table::Audit, &[]).unwrap();
    let texts = Vec::from_iter(audit.iter().rev().take(4).map(|row| row.what.as_str()));
    assert!(texts.iter().all(|text| text.contains(&device) && !text.contains("CNB1234")), "{texts:?}");
    assert!(texts[3].ends_with(": `in repair`"), "{texts:?}");
}

#[test]
fn snoozed_loss_of_several_networks_hides_no_later_loss() {
    let mut site = Site::new();
    site.lose(10, false);
    site.begin(AlertSnooze { subject: LOSS.into(), ..AlertSnooze::default() });
    assert!(site.is_quiet());

    let clearing =
        AlertChange { rule: "printers lost".into(), subject: LOSS.into(), ..AlertChange::default() };
    site.state.propose(35_000, vec![clearing]);
    site.lose(200, false);

    assert_eq!(site.send(), [true]);
}

#[test]
fn snoozed_loss_stays_held_between_the_return_of_its_printers_and_its_clearing() {
    let mut site = Site::new();
    site.begin(of_network("10.0.0.0/25"));
    site.lose(10, false);

    let device = DeviceRow { silence: None, ..site.device(10) };
    site.state.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));
    site.begin(of_network("10.0.0.128/25"));

    assert!(site.is_quiet());
}

#[test]
fn snooze_is_refused_before_version_18() {
    let mut site = Site::new();
    site.state.edit_meta(|meta| meta.cluster_version = 17);
    assert!(matches!(site.begin(of_network("10.0.0.0/24")), Answer::Rejected(_)));
}

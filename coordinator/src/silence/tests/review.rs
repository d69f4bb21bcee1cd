//! Which losses a review opens, notifies again and ends, and what it says about each range.

use quire_proto::id::Millis;
use quire_proto::store::{Absence, LossExtent, LossRow, UnitRow};

use super::super::cause::Cause::{self, *};
use super::super::cause::bit;
use super::super::habit::HOUR_MS;
use super::super::losses::review;
use super::super::range::RangeSilence;
use super::super::site::{SilentPrinter, SiteSilence};
use super::super::wording::{LossText, ending};
use super::fixture::*;
use crate::settings::Settings;
use crate::store::rows::DAY_MS;
use crate::version::VERSION_17;

fn losses(site: &SiteSilence<'_>) -> Vec<LossRow> {
    review(site).and_then(|changes| changes.losses).map_or(site.losses.losses.clone(), |list| list.losses)
}

/// The cause and the count of each loss.
fn counts(site: &SiteSilence<'_>) -> Vec<(Cause, u32)> {
    losses(site).iter().map(|loss| (loss.cause(), loss.extent.as_ref().unwrap().printers)).collect()
}

fn text(loss: &LossRow) -> String {
    LossText::new(loss, loss.extent.as_ref().unwrap()).what
}

#[test]
fn loss_opens_for_several_printers_with_a_proven_fault_or_enough_missed_days() {
    const THREE_DAYS: Edit = |it| {
        it.overdue.expected_ms = 3 * DAY_MS - 2 * HOUR_MS;
        it.silence.since_ms = NOW - 3 * DAY_MS + 2 * HOUR_MS;
    };
    // The silent printers, and all of their range.
    let cases: [(Cause, &[Edit], usize, u32, bool); 18] = [
        (Refused, &[], 3, 30, true),
        (Refused, &[], 2, 30, false),
        (Refused, &[], 2, 2, true),
        (Refused, &[], 1, 1, false),
        (Refused, &[UNCONFIRMED], 3, 30, false),
        (Refused, &[|it| it.is_old = true], 3, 30, false),
        (LoginRejected, &[], 1, 30, true),
        (LoginRejected, &[|it| it.silence.since_ms = NOW - HOUR_MS / 2], 1, 30, false),
        (Unexplained, &[MISSED_A_DAY], 3, 6, true),
        (Unexplained, &[|it| it.unexplained_days = 0.74], 3, 6, false),
        (Unexplained, &[MISSED_A_DAY, NOT_EXPECTED], 3, 6, false),
        (Unexplained, &[MISSED_A_DAY, UNCONFIRMED], 3, 6, false),
        (ReaderOffline, &[MISSED_A_DAY], 3, 30, true),
        (SwitchedOff, &[MISSED_A_DAY], 6, 6, false),
        (SwitchedOff, &[THREE_DAYS], 3, 30, true),
        (SwitchedOff, &[THREE_DAYS, |it| it.silence.since_ms += 1], 3, 30, false),
        (SwitchedOff, &[THREE_DAYS], 2, 30, false),
        (Answers, &[THREE_DAYS], 3, 30, false),
    ];
    for (case, (cause, edits, silent, all, opens)) in cases.into_iter().enumerate() {
        let site = site_of([(all, vec![edited(cause, edits); silent]), (200, Vec::new())]);
        assert_eq!(counts(&site), Vec::from_iter(opens.then_some((cause, silent as u32))), "{case}");
    }
}

#[test]
fn two_printers_are_several_if_the_site_has_no_others() {
    let branch = (1, vec![showing(Refused)]);
    assert_eq!(counts(&site_of([branch.clone(), branch])), [(Refused, 2)]);
}

#[test]
fn printers_with_different_habits_are_one_loss_in_a_closure() {
    const SINCE_THREE_DAYS: Edit = |it| it.silence.since_ms = NOW - 3 * DAY_MS;
    let due = edited(SwitchedOff, &[SINCE_THREE_DAYS, |it| it.overdue.expected_ms = 3 * DAY_MS]);
    let cases: [(&[Edit], usize); 3] =
        [(&[SINCE_THREE_DAYS], 1), (&[SINCE_THREE_DAYS, OFF_BY_HABIT], 0), (&[], 0)];
    for (edits, expected) in cases {
        let other = edited(SwitchedOff, edits);
        assert_eq!(counts(&site_of([(30, vec![due.clone(), other.clone(), other])])).len(), expected);
    }

    let since_sunday = edited(SwitchedOff, &[|it| it.last_seen_ms = NOW]);
    assert_eq!(counts(&site_of([(30, [vec![due; 3], vec![since_sunday]].concat())])), [(SwitchedOff, 4)]);
}

#[test]
fn printers_with_daily_reads_are_one_loss_before_the_first_gets_its_own_alert() {
    let silent_for = |days: u64| {
        let mut printer = showing(SwitchedOff);
        printer.silence.since_ms = NOW - days * DAY_MS;
        printer.overdue.expected_ms = days * DAY_MS;
        printer
    };
    let mut site: SiteSilence<'_> = site_of([(30, [3, 2, 2, 1].map(silent_for).to_vec())]);
    assert_eq!(counts(&site), []);

    let daily = Settings::parse("[metering]\nevery = '24h'").unwrap();
    site.settings = &daily;
    assert_eq!(counts(&site), [(SwitchedOff, 4)]);
}

#[test]
fn printers_are_one_cohort_only_if_they_have_missed_about_as_much() {
    for (days, opens) in [
        ([0.5, 0.5, 0.75], true),
        ([0.49, 0.75, 0.75], false),
        ([0.75, 0.75, 1.75], true),
        ([0.75, 0.75, 1.76], false),
        ([0.6, 0.9, 0.9], false),
    ] {
        let printers = days.map(|unexplained_days| SilentPrinter {
            unexplained_days,
            ..edited(Unexplained, &[KNOWN_NIGHTS])
        });
        assert_eq!(!counts(&site_of([(6, printers.to_vec())])).is_empty(), opens, "{days:?}");
    }
}

#[test]
fn first_night_is_no_part_of_a_loss_that_began_at_noon() {
    let silent =
        |count, unexplained_days| vec![SilentPrinter { unexplained_days, ..showing(Unexplained) }; count];
    let after = |noon| counts(&site_of([(30, noon), (200, silent(200, 0.6)), (200, silent(2, 0.7))]));

    assert_eq!(after([silent(1, 0.75), silent(25, 0.7)].concat()), []);
    assert_eq!(after([silent(15, 0.75), silent(1, 0.7)].concat()), [(Unexplained, 16)]);
}

#[test]
fn first_mail_about_a_dropping_firewall_counts_the_printers_that_are_always_on_too() {
    let office = vec![edited(Unexplained, &[KNOWN_NIGHTS, MISSED_A_DAY]); 10];
    let always_on = vec![edited(Unexplained, &[KNOWN_NIGHTS]); 10];
    assert_eq!(counts(&site_of([(30, office), (30, always_on)])), [(Unexplained, 20)]);
}

/// Says that this many of 100 printers have stayed off on each of so many days.
fn record_days_off(site: &mut SiteSilence<'_>, printers: usize, days: u64) {
    let day_off = |day: u64| Absence {
        // Monday to Wednesday of the weeks before.
        from_minute: ((ONSET - (7 * (day / 3 + 1) - day % 3) * DAY_MS) / 60_000) as u32,
        minutes: 38 * 60,
        causes: 0,
    };
    let absences = Vec::from_iter((0..days).map(day_off));
    for printer in 0..100 {
        site.days_off.add_printer(if printer < printers { &absences[..] } else { &[] }, Millis(NOW));
    }
}

#[test]
fn printers_without_a_cause_are_told_within_a_day_only_beyond_chance() {
    const STAYED_OFF: Edit = |it| it.silence.since_ms -= HOUR_MS;
    // The offices with silent printers, their size and those in each, the size of the site, and its days with 5 % off.
    type Case<'a> = (&'a [Edit], usize, u32, usize, u32, u64, u32);
    let cases: [Case<'_>; 14] = [
        (&[], 3, 25, 1, 100, 0, 0),
        (&[], 3, 1, 1, 100, 0, 0),
        (&[], 5, 20, 1, 100, 0, 5),
        (&[], 2, 10, 1, 20, 0, 0),
        (&[], 5, 20, 1, 100, 4, 5),
        (&[], 5, 20, 1, 100, 5, 0),
        (&[], 5, 20, 3, 100, 5, 15),
        (&[], 1, 30, 3, 1_000, 0, 0),
        (&[], 1, 30, 6, 1_000, 0, 6),
        (&[STAYED_OFF], 1, 30, 14, 1_000, 0, 0),
        (&[STAYED_OFF], 1, 30, 15, 1_000, 0, 15),
        (&[STAYED_OFF], 1, 30, 15, 30_000, 5, 15),
        (&[STAYED_OFF], 1, 2, 2, 30_000, 0, 2),
        (&[STAYED_OFF], 1, 2, 2, 30_000, 5, 0),
    ];
    for (case, (edits, offices, size, silent, all, days, told)) in cases.into_iter().enumerate() {
        let printer = edited(Unexplained, &[edits, &[MISSED_A_DAY]].concat());
        let mut site = site_of(vec![(size, vec![printer; silent]); offices]);
        site.expected = all.into();
        record_days_off(&mut site, 5, days);
        assert_eq!(counts(&site).first().map_or(0, |(_, count)| *count), told, "{case}");
    }
}

#[test]
fn dropped_office_takes_no_printer_of_a_user_who_is_at_home() {
    let silent = |count| vec![edited(Unexplained, &[MISSED_A_DAY]); count];
    let site = site_of([(20, silent(20)), (30, silent(1)), (950, Vec::new())]);
    assert_eq!(counts(&site), [(Unexplained, 20)]);
}

#[test]
fn first_evening_adds_only_a_second_number_to_a_loss_and_only_from_version_18() {
    let evening = [Unprobed, Unexplained, SwitchedOff].map(|cause| (200, vec![showing(cause); 100]));
    let others = vec![edited(Unprobed, &[OFF_BY_HABIT]), edited(Unprobed, &[EARLIER])];
    let branch = [vec![showing(NoRoute); 31], vec![showing(Unprobed)]].concat();
    let mut site = site_of([(32, branch), (30, others)].into_iter().chain(evening));

    let what = text(&losses(&site)[0]);
    assert!(
        what.starts_with("31 printers in 10.0.0.0/24")
            && what.ends_with(" 101 more are silent, and not yet examined."),
        "{what}"
    );
    let branch = review(&site).unwrap().ranges.remove(0).diagnosis.unwrap();
    assert_eq!((branch.lost, branch.unexamined), (31, 1));

    site.meta.cluster_version = VERSION_17;
    let branch = review(&site).unwrap().ranges.remove(0).diagnosis.unwrap();
    assert_eq!((counts(&site), branch.unexamined), (vec![(NoRoute, 31)], 0));
    assert!(text(&losses(&site)[0]).ends_with("restored."));
}

#[test]
fn loss_behind_two_routers_says_so_and_each_range_names_its_own() {
    let behind = |router: &str| {
        let mut printer = showing(Refused);
        probe_of(&mut printer).router = router.to_owned();
        (30, vec![printer; 3])
    };

    let site = site_of([behind("10.9.0.1"), behind("10.9.0.2")]);
    assert!(text(&losses(&site)[0]).contains("at 10.9.0.1 or another router refuses"));
    let routers = review(&site).unwrap().ranges.into_iter().map(|range| range.diagnosis.unwrap().router);
    assert_eq!(Vec::from_iter(routers), ["10.9.0.1", "10.9.0.2"]);
    assert!(text(&losses(&site_of([behind("10.9.0.1")]))[0]).contains("at 10.9.0.1 refuses"));

    let unnamed = text(&losses(&site_of([behind(""), behind("10.9.0.2")]))[0]);
    assert_eq!(unnamed, text(&losses(&site_of([behind(""), behind("")]))[0]));
}

#[test]
fn range_without_a_loss_counts_only_the_printers_with_its_cause() {
    let quiet = |cause| edited(cause, &[NO_FAULT, OFF_BY_HABIT]);
    let cases: [(&[Cause], _); 5] = [
        (&[SwitchedOff, SwitchedOff], None),
        (&[Unprobed, Unprobed, Unprobed], Some((Unprobed, 3, 0))),
        (&[Unprobed, Unprobed, SwitchedOff], Some((SwitchedOff, 1, 2))),
        (&[IgnoresSnmp, IgnoresSnmp, Credentials, Unexplained], Some((IgnoresSnmp, 3, 0))),
        (&[SwitchedOff, SwitchedOff, Unexplained, Credentials], Some((SwitchedOff, 3, 0))),
    ];
    for (causes, expected) in cases {
        let site = site_of([(30, causes.iter().copied().map(quiet).collect())]);
        let found = review(&site).map(|mut changes| changes.ranges.remove(0).diagnosis.unwrap());
        assert!(found.as_ref().is_none_or(|found| found.is_usual && !found.answers_ping));
        assert_eq!(found.map(|found| (found.cause(), found.missed, found.unexamined)), expected);
    }
}

/// The doubt about the first range after a review.
fn doubt(site: &SiteSilence<'_>) -> RangeSilence {
    let diagnosis = review(site).unwrap().ranges.remove(0).diagnosis;
    RangeSilence::of(&UnitRow { diagnosis, ..site.ranges[0].row.clone() }).unwrap()
}

#[test]
fn silent_range_is_no_problem_in_its_usual_hours_unless_it_shows_a_fault() {
    let cases: [(&[Edit], bool); 2] =
        [(&[OFF_BY_HABIT, NO_FAULT], true), (&[OFF_BY_HABIT, UNCONFIRMED], false)];
    for (edits, is_usual) in cases {
        let doubt = doubt(&site_of([(3, vec![edited(IgnoresSnmp, edits); 3])]));
        assert_eq!(doubt.is_problem(), !is_usual);
        assert_eq!(doubt.evidence("Office").ends_with("usual at this time."), is_usual);
        assert_eq!(doubt.remedy().starts_with("Nothing"), is_usual);
    }
}

#[test]
fn one_printer_of_a_loss_is_a_problem_in_its_range() {
    let doubt = doubt(&site_of(vec![(30, vec![showing(NoRoute)]); 3]));
    let text = "1 printer in Office no longer answers, because a node's own machine has no route there.";
    assert!(doubt.is_problem() && doubt.evidence("Office").starts_with(text), "{doubt:?}");
}

/// A site with a loss that has had `peak` printers, and whose count last changed so long ago.
fn site_with_loss(
    cause: Cause,
    printers: Vec<SilentPrinter>,
    peak: u32,
    unchanged_ms: u64,
) -> SiteSilence<'static> {
    let extent = |printers| Some(LossExtent { printers, ..LossExtent::default() });
    let members = printers.iter().filter(|printer| printer.silence.loss > 0).count() as u32;
    let row = LossRow {
        extent: extent(members),
        peak: extent(peak),
        changed_at_ms: NOW - unchanged_ms,
        ..loss(cause).0
    };

    let mut site = site_of([(30, printers)]);
    site.losses.losses.push(row);
    site.losses.last_id = 1;
    site
}

#[test]
fn loss_is_notified_again_once_it_has_doubled_and_stopped_growing() {
    for (notified, members, unchanged_ms, expected) in [
        (4, 8, 2 * HOUR_MS, 8),
        (4, 7, 2 * HOUR_MS, 4),
        (4, 8, HOUR_MS, 4),
        (2, 4, 2 * HOUR_MS, 2),
        (2, 5, 2 * HOUR_MS, 5),
    ] {
        let mut site =
            site_with_loss(Refused, vec![edited(Refused, &[MEMBER]); members], notified, unchanged_ms);
        site.losses.losses[0].notified = notified;
        assert_eq!(losses(&site)[0].notified, expected, "{notified} {members}");
    }
}

#[test]
fn loss_ends_when_it_has_shrunk_to_fewer_than_several_that_are_missed() {
    // The members, the peak, those that have come back, and the hours since the last change.
    type Case<'a> = (Cause, &'a [Edit], usize, u32, u32, u64, bool);
    let cases: [Case<'_>; 15] = [
        (Refused, &[], 2, 5, 0, 2, false),
        (Refused, &[UNCONFIRMED], 2, 5, 0, 2, true),
        (Refused, &[NO_FAULT, OFF_BY_HABIT], 20, 22, 2, 2, false),
        (Refused, &[NO_FAULT, OFF_BY_HABIT], 19, 22, 3, 2, true),
        (Refused, &[], 0, 5, 5, 0, true),
        (Refused, &[], 2, 5, 3, 2, true),
        (Refused, &[], 2, 5, 3, 1, false),
        (Refused, &[], 2, 2, 0, 2, false),
        (Refused, &[UNCONFIRMED], 2, 2, 0, 2, false),
        (Refused, &[OFF_BY_HABIT], 3, 5, 2, 2, false),
        (Refused, &[NO_FAULT], 3, 5, 2, 2, false),
        (Refused, &[NO_FAULT, OFF_BY_HABIT], 3, 5, 2, 2, true),
        (Refused, &[NO_FAULT, OFF_BY_HABIT], 3, 5, 0, 2, false),
        (LoginRejected, &[], 1, 5, 4, 2, false),
        (LoginRejected, &[NO_FAULT, OFF_BY_HABIT], 1, 5, 4, 2, true),
    ];
    for (case, (cause, edits, members, peak, recovered, hours, ends)) in cases.into_iter().enumerate() {
        let printer = edited(cause, &[edits, &[MEMBER]].concat());
        let mut site = site_with_loss(cause, vec![printer; members], peak, hours * HOUR_MS);
        site.losses.losses[0].recovered = recovered;

        assert_eq!(losses(&site)[0].ended_at_ms > 0, ends, "{case}");
        assert_eq!(
            review(&site).map_or(0, |changes| changes.members.len()),
            if ends { members } else { 0 },
            "{case}"
        );
    }
}

#[test]
fn days_of_a_printer_that_is_off_after_a_mended_fault_count_from_then() {
    const HAD_FAULT: Edit = |it| it.silence.causes |= bit(NoRoute);
    let off = edited(Unexplained, &[MEMBER, OFF_BY_HABIT, HAD_FAULT]);
    let mut site = site_with_loss(NoRoute, vec![off, edited(NoRoute, &[MEMBER])], 5, 2 * HOUR_MS);
    site.losses.losses[0].recovered = 3;

    let members = review(&site).unwrap().members;
    assert_eq!(Vec::from_iter(members.iter().map(|it| (it.loss, it.is_path_open))), [(0, true), (0, false)]);
}

#[test]
fn ended_loss_is_kept_for_an_hour_and_a_new_one_gets_another_subject() {
    let mut site = site_with_loss(Refused, vec![showing(Refused); 3], 3, 0);
    site.losses.losses[0].subject = "network/hq:10.0.0.0/24/refused".into();
    let mut subjects = |ended_at_ms| {
        site.losses.losses[0].ended_at_ms = ended_at_ms;
        Vec::from_iter(losses(&site).into_iter().map(|loss| loss.subject))
    };

    assert_eq!(
        subjects(NOW - HOUR_MS / 2),
        ["network/hq:10.0.0.0/24/refused", "network/hq:10.0.0.0/24/refused/2"]
    );
    assert_eq!(subjects(NOW - 2 * HOUR_MS), ["network/hq:10.0.0.0/24/refused"]);
}

#[test]
fn loss_has_begun_later_only_by_a_new_member_that_fell_silent_with_the_others() {
    for (hours_later, extended_hours) in [(2, 2), (3, 0)] {
        let later = SilentPrinter { last_seen_ms: ONSET + hours_later * HOUR_MS, ..showing(Refused) };
        let printers = [vec![edited(Refused, &[MEMBER]); 3], vec![later]].concat();
        let site = site_with_loss(Refused, printers, 3, 0);

        assert_eq!(counts(&site), [(Refused, 4)]);
        assert_eq!(losses(&site)[0].onset_to_ms, ONSET + extended_hours * HOUR_MS);
    }
}

#[test]
fn no_loss_opens_while_a_hundred_others_last() {
    for (lasting, ended, opens) in [(99, 1, true), (100, 0, false)] {
        let mut site = site_of([(30, vec![showing(Refused); 3])]);
        let other = |id| LossRow { id, ended_at_ms: if id > lasting { NOW } else { 0 }, ..loss(SnmpOff).0 };
        site.losses.losses = (1..=lasting + ended).map(other).collect();
        site.losses.last_id = lasting + ended;

        assert_eq!(losses(&site).iter().any(|loss| loss.cause() == Refused), opens, "{lasting}");
    }
}

#[test]
fn cohort_joins_the_loss_since_whose_beginning_it_is_silent() {
    type Case<'a> = (&'a [Edit], &'a [(Cause, u32)]);
    let cases: [Case<'_>; 3] = [
        (&[MISSED_A_DAY], &[(Dropped, 9)]),
        (&[MISSED_A_DAY, EARLIER], &[(Dropped, 9)]),
        (&[MISSED_A_DAY, |it| it.last_seen_ms = NOW], &[(Dropped, 3), (Unexplained, 6)]),
    ];
    for (edits, expected) in cases {
        let printers = [vec![edited(Dropped, &[MEMBER]); 3], vec![edited(Unexplained, edits); 6]].concat();
        let mut site = site_with_loss(Dropped, printers, 3, 0);
        site.expected = 1_000;
        assert_eq!(counts(&site), expected);
    }
}

#[test]
fn ending_says_how_many_answer_again() {
    for (peak, recovered, left, expected) in [
        (5, 0, 0, "this cause has ended"),
        (5, 4, 0, "4 of 5 answer again"),
        (5, 5, 1, "4 of 5 answer again"),
        (5, 5, 0, "all 5 answer again"),
        (1, 1, 0, "it answers again"),
    ] {
        let extent = |printers| Some(LossExtent { printers, ..LossExtent::default() });
        let text =
            ending(&LossRow { peak: extent(peak), extent: extent(left), recovered, ..LossRow::default() });
        assert!(text.starts_with(expected), "{text}");
    }
}

//! Up to twelve weeks of a site's life under virtual time. All settings but the read interval are the defaults.
//!
//! `shape` and `scenario` draw a site and its events from a seed, and `world` says what each packet gets. `site` runs the real
//! planner, scheduler, state machine, review, probes and alert rules. `ledger` knows what needed a person, and compares the mails
//! with that and with the printers' `looks`. `meters` adds vanishing meters and sleeping web servers to both.
//!
//! `QUIRE_SEED` names the first seed, and `QUIRE_ROUNDS` the number of seeds. `QUIRE_TRACE=1` prints events and mails.

mod ledger;
mod looks;
mod meters;
mod scenario;
mod shape;
mod site;
mod world;

use std::collections::BTreeMap;

use ledger::Ledger;
use site::LivingSite;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// A Monday, 00:00 UTC.
const START: u64 = 20_822 * DAY;
const FULL_TIER_SEEDS: u64 = 20;

/// A time as the week, the day and the time of day in UTC.
fn clock(at: u64) -> String {
    let since = at.saturating_sub(START);
    let day = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"][(since / DAY % 7) as usize];
    format!("week {} {day} {:02}:{:02}", since / DAY / 7 + 1, since % DAY / HOUR, since % HOUR / MINUTE)
}

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

fn trace(line: impl FnOnce() -> String) {
    if std::env::var_os("QUIRE_TRACE").is_some() {
        std::io::Write::write_all(&mut std::io::stderr(), (line() + "\n").as_bytes()).unwrap();
    }
}

/// Fails if a check does, or if the seeds have exercised none of one of these things.
fn assert_mails_agree_with_the_ledger(seeds: impl Iterator<Item = u64>, required: &[&str]) {
    let mut totals: BTreeMap<String, u64> = BTreeMap::new();
    let mut failures = Vec::new();
    for seed in seeds {
        let world = scenario::draw(seed);
        let mut ledger = Ledger::new(&world);
        LivingSite::new(&world).run(&mut ledger);

        trace(|| format!("seed {seed} has counted {:?}", ledger.counts));
        ledger.counts.insert("seeds that fail".to_owned(), (!ledger.failures.is_empty()).into());
        ledger.counts.into_iter().for_each(|(name, count)| *totals.entry(name).or_default() += count);
        failures.extend(ledger.failures.into_iter().take(4).map(|failure| format!("seed {seed}: {failure}")));
    }

    trace(|| format!("{totals:#?}"));
    assert!(failures.is_empty(), "{}\n{totals:#?}", failures.join("\n"));
    let missing = Vec::from_iter(required.iter().filter(|name| !totals.contains_key(**name)));
    assert!(missing.is_empty(), "not exercised: {missing:?}");
}

#[test]
fn mails_of_a_few_small_sites_agree_with_the_ledger() {
    assert_mails_agree_with_the_ledger(
        [11, 32].into_iter(),
        &[
            "told: Community",
            "told: Drop",
            "told: Reject",
            "told: Unplugged",
            "told: meters lost",
            "faults in one minute",
        ],
    );
}

/// With the previous test, every kind of fault has a seed.
#[test]
#[ignore = "full tier"]
fn mails_about_the_other_kinds_of_faults_agree_with_the_ledger() {
    assert_mails_agree_with_the_ledger(
        [29, 38, 41].into_iter(),
        &[
            "told: Password",
            "told: NetworkLeft",
            "told: NodeDead",
            "faults on the first day",
            "faults after a closure",
        ],
    );
}

/// A router holds back its report of an unplugged printer, and a loss has one proven founder among many.
#[test]
#[ignore = "full tier"]
fn mails_about_faults_that_overlap_agree_with_the_ledger() {
    assert_mails_agree_with_the_ledger([7027, 7079].into_iter(), &["told: Drop", "told: Unplugged"]);
}

#[test]
#[ignore = "full tier"]
fn mails_of_many_sites_agree_with_the_ledger() {
    let first = number_from_environment("QUIRE_SEED");
    let rounds =
        number_from_environment("QUIRE_ROUNDS").unwrap_or(if first.is_some() { 1 } else { FULL_TIER_SEEDS });
    let first = first.unwrap_or(1);

    let all =
        ["Community", "Password", "Reject", "Drop", "NetworkLeft", "Unplugged", "NodeDead", "meters lost"];
    let all = all.map(|fault| format!("told: {fault}"));
    let required = Vec::from_iter(all.iter().map(String::as_str).filter(|_| rounds >= FULL_TIER_SEEDS));
    assert_mails_agree_with_the_ledger(first..first + rounds, &required);
}

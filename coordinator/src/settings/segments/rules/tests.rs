//! Tests of the keys of networks and zones.

use super::*;
use crate::schedule::search_window::SearchWindow;
use crate::settings::{NetworkImport, Settings, merge, segments_key};

const TEXT: &str = r#"
[discovery]
search_hours = "20:00-06:00"
time_zone = "Europe/Berlin"
segments = [
  "10.0.0.0/12",
  { prefix = "10.8.0.0/16", rate = 50, time_zone = "America/Chicago" },
  { prefix = "10.8.4.0/23", rate = 20 },
  { prefix = "10.8.6.0/24", rate = 0, search_hours = "always" },
  { prefix = "10.8.9.0/24", time_zone = "Pacific/Tarawa", search_hours = "Sat 08:00-18:00" },
  { prefix = "10.20.0.0/24", zone = "lyon", search_hours = "Sun 01:00-02:00" },
]

[[zone]]
name = "lyon"
rate = 100
time_zone = "Europe/Paris"
search_hours = "12:00-13:00"
"#;

fn time(text: &str) -> Millis {
    text.parse().unwrap()
}

fn prefix(text: &str) -> IpNet {
    text.parse().unwrap()
}

#[test]
fn narrowest_network_with_a_key_decides_then_the_zone_then_the_site() {
    let discovery = Settings::parse_new(TEXT).unwrap().discovery;
    let values = |zone: &str, place: &str| {
        let rules = discovery.rules.at(zone, prefix(place));
        let rate = rules.rate.map_or(0, |rate| rate.packets_per_second);
        format!("{} {} {rate}", rules.search_hours(), rules.time_zone.name())
    };

    assert_eq!(values("hq", "10.1.0.0/20"), "daily 20:00-06:00 Europe/Berlin 0");
    assert_eq!(values("hq", "10.8.5.7/32"), "daily 20:00-06:00 America/Chicago 20");
    assert_eq!(values("hq", "10.8.6.0/24"), "always America/Chicago 0");
    assert_eq!(values("hq", "10.8.9.0/24"), "Sat 08:00-18:00 Pacific/Tarawa 50");
    assert_eq!(values("lyon", "10.8.4.0/24"), "daily 12:00-13:00 America/Chicago 20");
    assert_eq!(values("lyon", "10.20.0.0/24"), "Sun 01:00-02:00 Europe/Paris 0");
    assert_eq!(values("hq", "10.20.0.0/24"), "daily 20:00-06:00 Europe/Berlin 0");
    assert_eq!(["hq", "lyon"].map(|zone| discovery.rate_in(zone)), [500, 100]);
}

#[test]
fn search_hours_follow_the_networks_time_zone_and_end_a_moment_early() {
    let discovery = Settings::parse_new(TEXT).unwrap().discovery;
    let may_search = |at: &str| discovery.may_search("hq", prefix("10.8.9.0/24"), time(at));

    // Tarawa is twelve hours ahead of UTC.
    assert!(!may_search("2027-01-08T19:59:59Z"));
    assert!(may_search("2027-01-08T20:00:00Z"));
    assert!(may_search("2027-01-09T05:59:57Z"));
    assert!(!may_search("2027-01-09T05:59:59Z"));

    let window = |place: &str| {
        let window = SearchWindow::of(discovery.rules.at("hq", prefix(place)), time("2027-01-05T22:00:00Z"));
        window.map(|window| (window.is_open, window.text))
    };
    assert_eq!(window("10.8.9.0/24"), Some((false, "Sat 9 Jan, 08:00 to 18:00 (Pacific/Tarawa)".into())));
    assert_eq!(
        window("10.1.0.0/24"),
        Some((true, "Tue 5 Jan, 20:00 to Wed 6 Jan, 06:00 (Europe/Berlin)".into()))
    );
    assert_eq!(window("10.8.6.0/24"), None);
}

#[test]
fn range_is_closed_while_a_narrower_network_in_it_is() {
    let text = "[discovery]\nsegments = ['10.1.0.0/24', { prefix = '10.1.0.64/26', search_hours = 'Sat 08:00-18:00' }]";
    let discovery = Settings::parse_new(text).unwrap().discovery;
    let may_search = |place: &str| discovery.may_search("hq", prefix(place), time("2027-01-05T12:00:00Z"));

    assert_eq!(["10.1.0.0/24", "10.1.0.0/26", "10.1.0.64/26"].map(may_search), [false, true, false]);
}

#[test]
fn bad_hours_time_zones_rates_and_zones_are_refused_with_their_place() {
    let network = |key: &str| format!("[discovery]\nsegments = [{{ prefix = '10.1.0.0/24', {key} }}]");
    let cases = [
        (network("search_hours = 'nights'"), "search_hours", "Mon-Fri 07:00-19:00"),
        (network("time_zone = 'Paris'"), "time_zone", "Europe/Paris"),
        (network("rate = -1"), "rate", "0"),
        (
            "[discovery]\nsearch_hours = '25:00-26:00'".into(),
            "discovery.search_hours",
            "write days and times",
        ),
        ("[[zone]]\nrate = 5".into(), "name", "write name"),
        ("[[zone]]\nname = 'any'".into(), "name", "[discovery]"),
        ("[[zone]]\nname = 'a'\n[[zone]]\nname = 'a'".into(), "name", "join the two"),
        ("[[zone]]\nname = 'a'\nhours = 'always'".into(), "hours", "search_hours"),
        ("[zone]\nname = 'a'".into(), "zone", "two brackets"),
    ];

    for (text, key, fix) in cases {
        let error = Settings::parse_new(&text).unwrap_err().to_string();
        assert!(error.contains(key) && error.contains(fix), "{text}: {error}");
    }
}

#[test]
fn keys_of_networks_and_zones_wait_for_cluster_version_18() {
    let problems = Settings::parse_new_at(TEXT, VERSION_18 - 1).unwrap_err().problems;
    assert_eq!(problems.len(), 13, "one for each key, and one for [[zone]]: {problems:?}");
}

#[test]
fn partial_file_changes_only_the_keys_that_it_has() {
    let addition =
        "[discovery]\nsegments = [{ prefix = '10.8.9.0/24', rate = 5 }]\n[[zone]]\nname = 'lyon'\nrate = 70";
    let merged = Settings::parse_new(&merge(TEXT, addition).unwrap()).unwrap();

    let hours = "search_hours Sat 08:00-18:00, time_zone Pacific/Tarawa";
    let zone = "search_hours daily 12:00-13:00, time_zone Europe/Paris";
    assert_eq!(
        Settings::parse(TEXT).unwrap().changes(&merged),
        [
            format!("segment 10.8.9.0/24: {hours} -> {hours}, rate 5"),
            format!("zone lyon: {zone}, rate 100 -> {zone}, rate 70")
        ]
    );
}

#[test]
fn import_of_a_network_list_keeps_the_keys_of_its_networks() {
    let table = "network,name\n10.8.4.0/23,Plant\n10.8.9.0/24,Atoll\n10.30.0.0/24,New\n";
    let import = NetworkImport::of_text(table, TEXT).unwrap();
    let addition = format!("[discovery]\n{}", segments_key(&import.segment_items()));

    let merged = Settings::parse_new(&merge(TEXT, &addition).unwrap()).unwrap().discovery;
    assert_eq!(merged.labels.at("hq", "10.8.4.1".parse().unwrap()).unwrap().name, "Plant");
    assert_eq!(merged.rules, Settings::parse(TEXT).unwrap().discovery.rules);
}

//! Pins the built-in rules and the fields of the released cluster versions. `apply` keeps stored timers by the hash of a
//! rule's name and condition, so nodes of two releases must agree on them.

use super::rules_in_force;
use crate::condition::AlertCondition;
use crate::condition::field::Field;
use crate::settings::{AlertRule, BuiltinRule, NotifyTarget, Settings};
use crate::version::{MIN_CLUSTER_VERSION, VERSION_16};

const LOW: &str = r#"(supply.kind == "toner" || supply.kind == "ink") && (supply.state == "low")"#;
const EMPTY: &str = r#"(supply.kind == "toner" || supply.kind == "ink") && (supply.state == "empty")"#;
const LOW_OR_EMPTY: &str = r#"(supply.kind == "toner" || supply.kind == "ink") && (supply.state == "low" || supply.state == "empty")"#;
const WASTE: &str = r#"supply.kind == "waste-toner" && supply.state == "empty""#;
const REPORTS_LOW: &str = r#"conditions contains "low-toner" && !(conditions contains "no-toner")"#;
const SERVICE: &str =
    r#"conditions contains "service-requested" || conditions contains "overdue-maintenance""#;
const STOPPED: &str = r#"status == "stopped" || (status != "offline" && status != "printing" && (conditions contains "jammed" || conditions contains "door-open" || conditions contains "no-toner" || conditions contains "marker-supply-missing"))"#;
const UNSENT: &str =
    r#"cluster.pending > 0 && (cluster.upstream == "connecting" || cluster.upstream == "refused")"#;

/// The first cluster version, name, condition, `covered_by` and seconds of `for`.
const RELEASED_RULES: [(u32, &str, &str, Option<&str>, u64); 23] = [
    (9, "low toner", LOW, None, 0),
    (9, "low toner", REPORTS_LOW, Some(LOW_OR_EMPTY), 0),
    (9, "toner empty", EMPTY, None, 0),
    (9, "toner empty", r#"conditions contains "no-toner""#, Some(EMPTY), 0),
    (9, "waste box full", WASTE, None, 0),
    (9, "waste box full", r#"conditions contains "waste-full""#, Some(WASTE), 0),
    (9, "service needed", SERVICE, None, 0),
    (9, "printer silent", "device.silent_for > 3d", None, 0),
    (16, "meters lost", r#"device.lost_meters != """#, None, 0),
    (9, "cannot print", STOPPED, None, 900),
    (11, "login rejected", r#"network.rejected != """#, None, 0),
    (16, "printers lost", r#"network.lost != """#, None, 0),
    (9, "node down", "!node.alive", None, 60),
    (11, "node stalled", r#"node.stall != """#, None, 60),
    (11, "readings overdue", r#"cluster.overdue != """#, None, 60),
    (11, "upload overdue", UNSENT, None, 60),
    (13, "frequent takeovers", "cluster.leader_changes > 5", None, 0),
    (14, "backup failed", r#"node.backup_error != """#, None, 0),
    (14, "template failed", r#"node.template_error != """#, None, 0),
    (14, "join failed", r#"node.join_error != """#, None, 0),
    (14, "peer missing", r#"node.peer_error != """#, None, 0),
    (14, "node waiting", r#"node.waiting != """#, None, 0),
    (15, "search slowed", r#"node.slow_search != """#, None, 120),
];

fn released_rules(cluster_version: u32) -> Vec<AlertRule> {
    let parse = |text: &str| AlertCondition::parse(text).unwrap();
    let rows = RELEASED_RULES.into_iter().filter(|row| row.0 <= cluster_version);
    let rules = rows.map(|(_, name, when, covered_by, for_s)| AlertRule {
        name: name.to_owned(),
        condition: parse(when),
        for_ms: for_s * 1_000,
        notify: match name {
            "cannot print" | "upload overdue" => Vec::new(),
            _ => vec![NotifyTarget::Upstream],
        },
        builtin: Some(BuiltinRule { covered_by: covered_by.map(parse), ..BuiltinRule::default() }),
    });
    rules.collect()
}

/// Leaves out what only the leader's timing depends on.
fn pinned_parts(settings: &Settings, cluster_version: u32) -> Vec<AlertRule> {
    let mut rules = rules_in_force(settings, cluster_version);
    for builtin in rules.iter_mut().filter_map(|rule| rule.builtin.as_mut()) {
        *builtin = BuiltinRule { covered_by: builtin.covered_by.take(), ..BuiltinRule::default() };
    }
    rules
}

#[test]
fn builtin_rules_of_released_cluster_versions_never_change() {
    let with_status = Settings::parse("[metering]\nstatus_every = '2m'").unwrap();

    for version in MIN_CLUSTER_VERSION..=VERSION_16 {
        let mut expected = released_rules(version);
        assert_eq!(pinned_parts(&with_status, version), expected, "version {version}");

        expected.retain(|rule| rule.name != "cannot print");
        assert_eq!(pinned_parts(&Settings::default(), version), expected, "version {version}");
    }
}

#[test]
fn released_fields_keep_their_cluster_version_and_masks() {
    let mut lines = Vec::new();
    for field in Field::ALL {
        let condition = AlertCondition::parse(&format!("{0} == {0}", field.name()))
            .or_else(|_| AlertCondition::parse(&format!("{} contains \"jammed\"", field.name())))
            .unwrap();
        let first = (MIN_CLUSTER_VERSION..=VERSION_16).find(|at| condition.field_unknown_at(*at).is_none());

        if let Some(first) = first.filter(|first| *first > MIN_CLUSTER_VERSION || !field.masks().is_empty()) {
            lines.push(format!("{} {first} {}", field.name(), field.masks().join("+")).trim().to_owned());
        }
    }

    let expected = [
        "device.address 8 address",
        "device.name 8 name+mac",
        "device.location 8 location",
        "device.lost_meters 16",
        "display 8 display+name+address",
        "counters.large_mono 9",
        "counters.large_color 9",
        "unit.id 8 address",
        "unit.segment 8 address",
        "network.name 11 address",
        "network.rejected 11 address",
        "network.lost 16 address",
        "node.stall 11",
        "node.backup_error 14 address",
        "node.template_error 14 address",
        "node.join_error 14 address",
        "node.peer_error 14 address",
        "node.waiting 14 address",
        "node.slow_search 15 address",
        "cluster.overdue 11",
        "cluster.leader_changes 13",
    ];
    assert_eq!(lines, expected);
}

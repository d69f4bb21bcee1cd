//! Tests of condition parsing, error messages and three-valued evaluation.

use proptest::prelude::*;

use super::*;
use crate::condition::field::{NodeField, SupplyField};

fn parse_error(text: &str) -> String {
    AlertCondition::parse(text).expect_err(text).to_string()
}

/// The field values of a black cartridge at 4 percent, in a jammed device about which little else is known.
fn cartridge(field: Field) -> FieldValue<'static> {
    match field {
        Field::Supply(SupplyField::Kind) => FieldValue::Word("toner", true),
        Field::Supply(SupplyField::Percent) => FieldValue::Number(4),
        Field::Supply(SupplyField::State) => FieldValue::Word("unknown", false),
        Field::Supply(SupplyField::Name) => FieldValue::Text("Black Cartridge".into()),
        Field::Device(DeviceField::SilentFor) => FieldValue::Number(7_200_500),
        Field::Device(DeviceField::Conditions) => FieldValue::Words(vec!["low-toner", "jammed"]),
        Field::Node(NodeField::Alive) => FieldValue::Truth(false),
        _ => FieldValue::Unknown,
    }
}

fn holds(text: &str) -> Option<bool> {
    AlertCondition::parse(text).expect(text).holds(&cartridge)
}

/// Stored alert rows hold this hash. If it changed, an upgrade would close and reopen their alerts.
#[test]
fn alert_condition_hash_is_stable_across_releases() {
    assert_eq!(AlertCondition::parse("supply.percent < 25").unwrap().hash(), 0x7c0e_479c_623d_5b74);

    let released = fnv1a(*br#"Compare(Device(Vendor), Equal, Text("hp"))"#);
    assert_eq!(AlertCondition::parse("device.vendor == 'hp'").unwrap().hash(), released);
}

#[test]
fn low_toner_alert_condition_is_true_at_4_percent_and_describes_the_level() {
    let condition = AlertCondition::parse(r#"supply.kind == "toner" && supply.percent < 15"#).unwrap();

    assert_eq!((condition.scope(), condition.depends_on_time()), (RuleScope::Supply, false));
    assert_eq!(condition.holds(&cartridge), Some(true));
    assert_eq!(condition.describe_values(&cartridge), "toner, 4 % left");
}

#[test]
fn alert_condition_operators_evaluate_with_their_usual_meaning() {
    for (text, wanted) in [
        ("supply.percent < 4", Some(false)),
        ("supply.percent <= 4", Some(true)),
        ("supply.percent >= 5", Some(false)),
        ("5 > supply.percent", Some(true)),
        ("4 <= supply.percent", Some(true)),
        ("supply.percent == 4", Some(true)),
        ("supply.percent != 4", Some(false)),
        ("!(supply.percent < 4)", Some(true)),
        ("supply.kind != 'ink'", Some(true)),
        ("supply.name contains 'CARTRIDGE'", Some(true)),
        ("supply.name == 'black cartridge'", Some(true)),
        ("supply.name == 'black'", Some(false)),
        ("conditions contains \"jammed\"", Some(true)),
        ("\"door-open\" in conditions", Some(false)),
        ("device.silent_for > 2h", Some(true)),
        ("device.silent_for > 1h90m", Some(false)),
        ("!node.alive", Some(true)),
        ("node.alive == false", Some(true)),
        ("supply.percent < 4 || supply.kind == 'toner' && supply.percent < 15", Some(true)),
        ("(supply.percent < 4 || supply.kind == 'toner') && supply.percent > 15", Some(false)),
    ] {
        assert_eq!(holds(text), wanted, "{text}");
    }
}

#[test]
fn alert_conditions_on_unknown_values_follow_three_valued_logic() {
    for (text, wanted) in [
        ("device.model == 'M605'", None),
        ("device.model != 'M605'", None),
        ("!(counters.total > 5)", None),
        ("counters.total > counters.mono", None),
        ("counters.total > 5 && supply.percent > 50", Some(false)),
        ("counters.total > 5 && supply.percent < 50", None),
        ("counters.total > 5 || supply.percent < 50", Some(true)),
        ("counters.total > 5 || supply.percent > 50", None),
        // The device says that it does not know.
        ("supply.state == 'low'", None),
        ("supply.state != 'low'", None),
        ("supply.state == 'unknown'", Some(true)),
    ] {
        assert_eq!(holds(text), wanted, "{text}");
    }
}

#[test]
fn alert_condition_parse_errors_give_the_position_and_the_fix() {
    for (text, wanted) in [
        ("", "character 1: ends too early: expected a field"),
        (
            "supply.precent < 15",
            "character 1: there is no field `supply.precent`: there are supply.index, supply.name, ",
        ),
        ("supply.percent < 15 && toner", "character 24: there is no field `toner`: there are device.id, "),
        ("supply.percent = 15", "character 16: write == to compare"),
        ("supply.percent < \"15\"", "character 18: `supply.percent` is a number: write one without quotes"),
        ("supply.percent < 15%", "character 18: write 15 for 15 percent"),
        ("supply.percent < 12.5", "character 18: fractions are not supported"),
        ("supply.percent < -1", "character 18: negative numbers"),
        ("supply.percent < 99999999999999999999", "character 18: `99999999999999999999` is too large"),
        (
            "supply.kind == \"tonner\"",
            "character 16: `supply.kind` is never \"tonner\": it is one of toner, ink, ",
        ),
        ("supply.kind < \"toner\"", "character 13: `supply.kind` has no order: compare it by == or !="),
        ("supply.kind contains \"toner\"", "character 13: `supply.kind` does not support `contains`"),
        (
            "conditions == \"jammed\"",
            "character 12: `conditions` is a list of words: write one in quotes behind `contains`",
        ),
        (
            "conditions contains \"jam\"",
            "character 21: `conditions` is never \"jam\": it is one of low-paper, ",
        ),
        (
            "device.silent_for > 3",
            "character 21: `device.silent_for` is a time: write one such as 30m, 2h or 3d",
        ),
        ("device.silent_for > 3x", "character 21: `3x` is not a duration"),
        ("supply.percent", "character 1: `supply.percent` is compared with nothing: it is a number"),
        ("15", "character 1: a value alone is not a condition"),
        ("1 < 2", "character 1: both sides are values"),
        ("true", "character 1: a value alone is not a condition"),
        ("(supply.percent < 15", "character 21: the parenthesis is not closed"),
        ("supply.percent < 15)", "character 20: `)` is not expected here"),
        (
            "supply.percent < 15 and status == 'idle'",
            "character 21: `and` is not expected here: join conditions by &&",
        ),
        ("supply.percent < 15 & status == 'idle'", "character 21: write && for and"),
        ("not node.alive", "character 1: write ! for not"),
        ("supply.name == \"Black", "character 16: the text is not closed: write \" behind it"),
        ("supply.percent < 15; true", "character 20: `;` has no meaning here"),
        ("é", "character 1: `é` has no meaning here"),
        (
            "!node.alive && supply.percent < 3",
            "character 16: `node.alive` is about nodes, but `supply.percent` is about supplies: write two rules",
        ),
    ] {
        let message = parse_error(text);
        assert!(message.starts_with(wanted), "{text}\n  wanted {wanted}\n  got    {message}");
    }

    assert!(parse_error(&"(".repeat(100)).contains("more than 32 levels of parentheses"));
    assert!(parse_error(&"supply.percent < 1 && ".repeat(99)).contains("1000 characters at most"));
}

#[test]
fn long_or_chain_in_an_alert_condition_does_not_hit_the_nesting_limit() {
    let text = ["supply.percent<9"; 52].join("||");
    assert_eq!(holds(&text), Some(true));
}

#[test]
fn only_keyword_fields_of_alert_conditions_have_a_list_of_allowed_values() {
    for field in Field::ALL {
        assert_eq!(
            field.allowed_words().is_some(),
            matches!(field.kind(), FieldType::Word | FieldType::Words),
            "{}",
            field.name()
        );
        assert_eq!(Field::by_name(field.name()), Some(*field));
    }
}

proptest! {
    /// Parsing and evaluation never panic.
    #[test]
    fn alert_condition_parser_accepts_any_text_or_reports_a_position_within_it(text in "[a-z.!<>=&|() \"'0-9µ]{0,60}|\\PC{0,60}") {
        match AlertCondition::parse(&text) {
            Ok(condition) => drop(condition.holds(&cartridge)),
            Err(error) => prop_assert!((1..=text.chars().count() + 1).contains(&error.at), "{}", error),
        }
    }

    /// More known values never turn true into false, or false into true.
    #[test]
    fn more_known_values_never_change_an_alert_conditions_definite_result(known in proptest::collection::vec(any::<bool>(), 4), which in 0usize..6) {
        let texts = [
            "supply.percent < 15 && supply.kind == 'toner'",
            "supply.percent < 15 || supply.level > 3",
            "!(supply.percent < 15 && supply.level > 3)",
            "(supply.max > supply.level || supply.kind != 'ink') && supply.percent != 4",
            "supply.level < supply.max && !(supply.percent > 90)",
            "supply.kind == 'ink' || !(supply.kind != 'toner')",
        ];
        let all_values = |field: Field| match field {
            Field::Supply(SupplyField::Percent) => FieldValue::Number(4),
            Field::Supply(SupplyField::Level) => FieldValue::Number(40),
            Field::Supply(SupplyField::Max) => FieldValue::Number(1_000),
            Field::Supply(SupplyField::Kind) => FieldValue::Word("toner", true),
            _ => FieldValue::Unknown,
        };
        let order = [
            Field::Supply(SupplyField::Percent),
            Field::Supply(SupplyField::Level),
            Field::Supply(SupplyField::Max),
            Field::Supply(SupplyField::Kind),
        ];
        let some_values = |field: Field| match order.iter().position(|known| *known == field) {
            Some(at) if known[at] => all_values(field),
            _ => FieldValue::Unknown,
        };

        let condition = AlertCondition::parse(texts[which]).unwrap();
        let with_some = condition.holds(&some_values);
        let with_all = condition.holds(&all_values);

        prop_assert!(with_some.is_none() || with_some == with_all, "{:?} then {:?}", with_some, with_all);
    }
}

#[test]
fn fields_name_the_masks_whose_values_they_can_reveal() {
    let revealing = |word: &str| {
        let fields = Field::ALL.iter().filter(|field| field.masks().contains(&word));
        Vec::from_iter(fields.map(|field| field.name())).join(" ")
    };

    assert_eq!(
        ["name", "mac", "location", "display"].map(revealing),
        ["device.name display", "device.name", "device.location", "display"]
    );
    assert_eq!(
        revealing("address"),
        "device.address display unit.id unit.segment network.name network.rejected network.lost node.backup_error \
         node.template_error node.join_error node.peer_error node.waiting node.slow_search cluster.slow_search"
    );
}

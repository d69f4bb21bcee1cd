//! A rule as the form, the API and the command describe it, and its translation to and from a condition.

use quire_coordinator::settings::{AlertRule, Settings, SettingsProblem};
use quire_proto::input::{format_duration_ms, parse_duration_ms};
use quire_proto::message::severity::AlertSeverity;
use quire_proto::reading::{Condition, SupplyKind};
use quire_web::FormError;
use serde::Deserialize;
use utoipa::ToSchema;

const TONER_OR_INK: &str = r#"(supply.kind == "toner" || supply.kind == "ink")"#;
const SUPPLY_EMPTY: &str = r#"supply.state == "empty""#;
const NODE_DOWN: &str = "!node.alive";

/// Value and label of each choice of `supply`.
pub const SUPPLY_CHOICES: [(&str, &str); 10] = [
    ("toner-or-ink", "Toner or ink"),
    ("toner", "Toner"),
    ("ink", "Ink"),
    ("drum", "Drum"),
    ("waste-toner", "Waste box"),
    ("fuser", "Fuser"),
    ("transfer", "Transfer unit"),
    ("maintenance-kit", "Maintenance kit"),
    ("staples", "Staples"),
    ("any", "Any supply"),
];

/// What a rule watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum AlertRuleKind {
    /// A supply has less than `percent` left
    SupplyBelow,
    /// A supply must be replaced
    SupplyEmpty,
    /// A printer reports `problem`
    Problem,
    /// A printer has not answered for `silent_for`
    Silent,
    /// A printer's total has reached `pages`
    Pages,
    /// A node does not answer
    NodeDown,
    /// The condition `when` holds
    #[default]
    Expression,
}

/// A rule that notifies the Web Admin. Keys that its kind does not use are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct AlertRuleDraft {
    /// The rule's name; it replaces a site's rule of this name
    pub name: String,
    /// What the rule watches
    #[arg(long, value_enum, default_value_t)]
    #[serde(default)]
    pub kind: AlertRuleKind,
    /// A kind of supply such as drum, or any; without it, toner-or-ink
    #[arg(long, value_name = "KIND")]
    pub supply: Option<String>,
    /// The limit for supply-below, from 1 to 100
    #[arg(long)]
    pub percent: Option<u64>,
    /// The problem that a printer reports, such as jammed
    #[arg(long, value_name = "WORD")]
    pub problem: Option<String>,
    /// The time without an answer, such as 2d
    #[arg(long, value_name = "TIME")]
    pub silent_for: Option<String>,
    /// The total counter's limit
    #[arg(long)]
    pub pages: Option<u64>,
    /// A condition as in a settings file
    #[arg(long, value_name = "CONDITION")]
    pub when: Option<String>,
    /// Only printers whose model contains this text
    #[arg(long, value_name = "TEXT")]
    pub model: Option<String>,
    /// Only printers whose location contains this text
    #[arg(long, value_name = "TEXT")]
    pub location: Option<String>,
    /// How long it must hold before the alert opens, such as 10m
    #[arg(long = "for", value_name = "TIME")]
    #[serde(rename = "for")]
    pub delay: Option<String>,
    /// critical, warning or info; without it, that of the built-in rule with this name, or else warning
    #[arg(long)]
    pub severity: Option<AlertSeverity>,
}

/// The trimmed text of an optional field, unless it is blank.
fn non_blank(text: &Option<String>) -> Option<&str> {
    text.as_deref().map(str::trim).filter(|text| !text.is_empty())
}

impl AlertRuleDraft {
    /// The start of a condition that limits it to the chosen kind of supply, with a trailing `&&`.
    fn supply_prefix(&self) -> Result<String, FormError> {
        match non_blank(&self.supply).unwrap_or("toner-or-ink") {
            "any" => Ok(String::new()),
            "toner-or-ink" => Ok(format!("{TONER_OR_INK} && ")),
            kind if SupplyKind::from_word(kind).is_some() => Ok(format!("supply.kind == \"{kind}\" && ")),
            kind => Err(FormError::new(
                "supply",
                format!(
                    "`{kind}` is not a kind of supply: write one of {}",
                    SUPPLY_CHOICES.map(|(value, _)| value).join(", ")
                ),
            )),
        }
    }

    /// Builds the rule's `when` expression.
    pub(super) fn condition(&self) -> Result<String, FormError> {
        let mut when = match self.kind {
            AlertRuleKind::SupplyBelow => {
                let percent = self.percent.filter(|percent| (1..=100).contains(percent));
                let percent = percent.ok_or_else(|| {
                    FormError::new("percent", "the percent is missing or wrong: write a number from 1 to 100")
                })?;
                format!("{}supply.percent < {percent}", self.supply_prefix()?)
            }
            AlertRuleKind::SupplyEmpty => format!("{}{SUPPLY_EMPTY}", self.supply_prefix()?),
            AlertRuleKind::Problem => {
                let problem = non_blank(&self.problem).and_then(Condition::from_word).ok_or_else(|| {
                    let words: Vec<&str> = Condition::ALL.iter().map(|problem| problem.word()).collect();
                    let why = format!("the problem is missing or unknown: write one of {}", words.join(", "));
                    FormError::new("problem", why)
                })?;
                format!("conditions contains \"{}\"", problem.word())
            }
            AlertRuleKind::Silent => {
                let time = non_blank(&self.silent_for).ok_or_else(|| {
                    let why = "the time without an answer is missing: write one such as 2d";
                    FormError::new("silent_for", why)
                })?;
                let ms = parse_duration_ms(time).map_err(|why| {
                    FormError::new("silent_for", format!("the time without an answer: {why}"))
                })?;
                format!("device.silent_for > {}", format_duration_ms(ms))
            }
            AlertRuleKind::Pages => {
                let pages = self.pages.ok_or_else(|| {
                    let why = "the number of pages is missing or wrong: write one such as 200000";
                    FormError::new("pages", why)
                })?;
                format!("counters.total >= {pages}")
            }
            AlertRuleKind::NodeDown => return Ok(NODE_DOWN.to_owned()),
            AlertRuleKind::Expression => {
                let missing =
                    "the condition is missing: write one such as supply.percent < 15, or choose another kind";
                return Ok(non_blank(&self.when).ok_or_else(|| FormError::new("when", missing))?.to_owned());
            }
        };

        for (field, text) in [("model", &self.model), ("location", &self.location)] {
            let Some(text) = non_blank(text) else { continue };
            if text.contains('"') {
                let why = format!("the {field} has a quotation mark: write the part before or after it");
                return Err(FormError::new(field, why));
            }
            when += &format!(" && device.{field} contains \"{text}\"");
        }
        Ok(when)
    }

    /// The inverse of [`Self::condition`]. A condition that it would not have written becomes a draft of the kind
    /// `Expression`.
    pub fn from_condition(name: &str, when: &str, delay: Option<&str>) -> AlertRuleDraft {
        let base =
            AlertRuleDraft { name: name.to_owned(), delay: delay.map(str::to_owned), ..Self::default() };

        let after = |start: &str| when.split(" && ").find_map(|part| part.strip_prefix(start));
        let text = |start: &str| after(start).map(|text| text.trim_matches('"').to_owned());
        let default_supply = if after(TONER_OR_INK).is_some() { "toner-or-ink" } else { "any" };
        let parts = AlertRuleDraft {
            supply: Some(text("supply.kind == ").unwrap_or_else(|| default_supply.to_owned())),
            percent: after("supply.percent < ").and_then(|number| number.parse().ok()),
            problem: text("conditions contains "),
            silent_for: text("device.silent_for > "),
            pages: after("counters.total >= ").and_then(|number| number.parse().ok()),
            model: text("device.model contains "),
            location: text("device.location contains "),
            ..base.clone()
        };

        // The right kind is the one that writes the same condition again.
        let kinds = <AlertRuleKind as clap::ValueEnum>::value_variants().iter();
        let mut drafts = kinds.map(|kind| AlertRuleDraft { kind: *kind, ..parts.clone() });
        let found = drafts.find(|draft| draft.condition().is_ok_and(|written| written == when));
        found.unwrap_or(AlertRuleDraft { when: Some(when.to_owned()), ..base })
    }

    /// Describes the rule in words.
    pub fn description(&self) -> String {
        let supply = non_blank(&self.supply).unwrap_or("toner-or-ink");
        let supply =
            SUPPLY_CHOICES.iter().find(|(value, _)| *value == supply).map_or(supply, |(_, label)| *label);
        let text = |text| non_blank(text).unwrap_or_default();
        let time =
            |text: &str| quire_web::settings_form::duration_in_words(text).unwrap_or_else(|| text.to_owned());

        let mut words = match self.kind {
            AlertRuleKind::SupplyBelow => {
                format!("{supply} has less than {} % left", self.percent.unwrap_or(0))
            }
            AlertRuleKind::SupplyEmpty => format!("{supply} must be replaced"),
            AlertRuleKind::Problem => {
                format!("The printer reports “{}”", text(&self.problem).replace('-', " "))
            }
            AlertRuleKind::Silent => format!("No answer for {}", time(text(&self.silent_for))),
            AlertRuleKind::Pages => {
                format!("{} pages are reached", quire_web::grouped(&self.pages.unwrap_or(0)))
            }
            AlertRuleKind::NodeDown => "A collector is offline".to_owned(),
            AlertRuleKind::Expression => text(&self.when).to_owned(),
        };

        for (label, value) in [("model has", &self.model), ("location has", &self.location)] {
            words.extend(non_blank(value).map(|value| format!(", {label} “{value}”")));
        }
        words.extend(non_blank(&self.delay).map(|delay| format!(", after {}", time(delay))));
        words
    }

    /// The `[[alert]]` entry with these targets.
    pub(super) fn to_toml(&self, notify: &[String]) -> Result<String, FormError> {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        let name = quoted(self.name.trim());
        let when = quoted(&self.condition()?);
        let delay =
            non_blank(&self.delay).map(|delay| format!("for = {}\n", quoted(delay))).unwrap_or_default();
        let severity =
            self.severity.map(|severity| format!("severity = \"{severity}\"\n")).unwrap_or_default();
        let notify = toml::Value::from(notify.to_vec());

        Ok(format!("[[alert]]\nname = {name}\nwhen = {when}\n{delay}{severity}notify = {notify}\n"))
    }

    /// The rule as a site would parse it.
    pub(super) fn parse(&self) -> Result<AlertRule, FormError> {
        let mut settings = Settings::parse_new(&self.to_toml(&[])?).map_err(|error| {
            let field = error.problems.first().map(|problem| field_of(problem).to_owned());
            let text = error.problems.into_iter().map(describe_problem).collect::<Vec<_>>().join("; ");
            FormError { text, field }
        })?;
        settings.alerts.pop().ok_or_else(|| "the rule is incomplete".into())
    }
}

/// Describes a problem of the generated TOML by the field of the form that caused it.
fn describe_problem(problem: SettingsProblem) -> String {
    match field_of(&problem) {
        "name" => format!("the name {}", problem.reason),
        "for" => format!("the delay: {}", problem.reason),
        _ => format!("the condition: {}", problem.reason),
    }
}

/// The field of the draft that a problem of its settings text is about.
fn field_of(problem: &SettingsProblem) -> &str {
    match problem.key.rsplit('.').next() {
        Some(key @ ("name" | "for")) => key,
        _ => "when",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_rule_condition_round_trips_through_its_form_and_has_a_description() {
        for (when, description) in [
            (&*format!("{TONER_OR_INK} && supply.percent < 20"), "Toner or ink has less than 20 % left"),
            (r#"supply.kind == "drum" && supply.state == "empty""#, "Drum must be replaced"),
            ("supply.percent < 5", "Any supply has less than 5 % left"),
            (
                r#"conditions contains "door-open" && device.model contains "M605" && device.location contains "Ann's""#,
                "The printer reports “door open”, model has “M605”, location has “Ann's”",
            ),
            ("device.silent_for > 2d", "No answer for 2 days"),
            ("counters.total >= 500", "500 pages are reached"),
            ("!node.alive", "A collector is offline"),
            ("supply.percent < 5 && supply.index == 1", "supply.percent < 5 && supply.index == 1"),
        ] {
            let draft = AlertRuleDraft::from_condition("a \"b\"\\", when, None);
            assert_eq!(
                (draft.description().as_str(), draft.condition().unwrap().as_str()),
                (description, when)
            );
            assert_eq!(draft.parse().unwrap().name, "a \"b\"\\");
        }
    }

    #[test]
    fn alert_rule_parse_error_names_the_invalid_field() {
        let draft = AlertRuleDraft::from_condition("low", "supply.percent < 5", None);
        let some = |text: &str| Some(text.to_owned());

        for (invalid, expected) in [
            (AlertRuleDraft { name: " ".to_owned(), ..draft.clone() }, "the name is empty"),
            (AlertRuleDraft { percent: Some(101), ..draft.clone() }, "the percent is missing or wrong"),
            (AlertRuleDraft { supply: some("paper"), ..draft.clone() }, "`paper` is not a kind of supply"),
            (AlertRuleDraft { model: some("\" || true"), ..draft.clone() }, "the model has a quotation mark"),
            (AlertRuleDraft { delay: some("9d"), ..draft.clone() }, "the delay: `9d` is too long"),
            (AlertRuleDraft::from_condition("low", "supply.precent < 5", None), "the condition: rule `low`"),
        ] {
            let error = invalid.parse().unwrap_err().text;
            assert!(error.starts_with(expected), "{error}");
        }
    }
}

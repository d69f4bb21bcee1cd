//! The result of a try, arranged for the page.

use quire_proto::reading::CounterField;
use quire_proto::upstream::{ProfileTry, TriedRequest, TriedValue};

const LOGOUT_WORDS: [&str; 4] = ["logout", "logoff", "signout", "signoff"];

/// One field of the reading that the profile gives.
pub(super) struct TriedRow {
    pub(super) label: String,
    pub(super) value: String,
    /// The value of the printer's last reading.
    pub(super) before: String,
    pub(super) source: String,
}

impl TriedRow {
    fn of(value: &TriedValue) -> TriedRow {
        let counter = value.field.strip_prefix("counters.").and_then(CounterField::from_name);
        let shown = |text: &str| match (counter, text.parse::<u64>()) {
            (Some(_), Ok(count)) => quire_web::grouped(&count),
            _ => text.to_owned(),
        };

        TriedRow {
            label: counter.map_or(value.field.as_str(), |counter| counter.label()).to_owned(),
            value: shown(&value.value),
            before: shown(&value.before),
            source: value.source.clone(),
        }
    }
}

pub(super) struct TriedView {
    /// The counters, and the other fields that the profile changes.
    pub(super) rows: Vec<TriedRow>,
    pub(super) result: ProfileTry,
}

impl TriedView {
    pub(super) fn new(result: ProfileTry) -> TriedView {
        let (counters, others): (Vec<&TriedValue>, Vec<&TriedValue>) =
            result.values.iter().partition(|value| value.field.contains("counters."));
        let changed = others.into_iter().filter(|value| value.value != value.before);

        let rows = counters.into_iter().chain(changed).map(TriedRow::of).collect();
        TriedView { rows, result }
    }

    pub(super) fn blocked_count(&self) -> usize {
        self.result.requests.iter().filter(|request| request.blocked).count()
    }

    /// Whether the read has requested web pages, with this profile or another.
    pub(super) fn reads_pages(&self) -> bool {
        self.result.requests.iter().any(|request| !request.method.starts_with("SNMP"))
    }

    /// The header line that a request lacks. A POST gets none, so that no single click can change a printer.
    pub(super) fn allow_line(&self, request: &TriedRequest) -> Option<String> {
        let is_undeclared = request.blocked || request.outcome.ends_with("not declared");
        if !is_undeclared || request.method != "GET" {
            return None;
        }

        let key = if self.is_logout(&request.target) { "logout" } else { "allow" };
        Some(format!("{key}: GET {}", request.target))
    }

    /// Whether a GET logs out. On an open printer, the run's error names each missing line. Otherwise the words decide.
    fn is_logout(&self, target: &str) -> bool {
        let asks_for = |key: &str| self.result.error.contains(&format!("{key}: GET {target}`"));
        let text = target.to_lowercase().replace(['_', '-'], "");
        let is_named = text
            .split(|c: char| !c.is_ascii_alphanumeric())
            .any(|part| LOGOUT_WORDS.into_iter().any(|word| part.ends_with(word)));

        asks_for("logout") || is_named && !asks_for("allow")
    }

    /// What the dealer asks of the customer's IT, if the site has yet to approve the profile's requests.
    pub(super) fn approval_request(&self) -> Option<String> {
        let ProfileTry { needs_approval: list, profile, .. } = &self.result;
        (!list.is_empty()).then(|| {
            format!(
                "Please open Approvals in Quire's console, check the requests of the profile {profile}, and approve the list \
                 {list}. The command is: quire approvals approve {list}"
            )
        })
    }
}

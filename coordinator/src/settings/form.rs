//! Strict reader for TOML tables, which collects every problem with its line number.
//!
//! The parser takes each key by name, and a key that is left over is a problem. No message quotes a value
//! that may be a secret.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use quire_proto::input::NotifyKind;
use toml::de::{DeTable, DeValue};

/// One mistake in the settings, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsProblem {
    /// Counted from 1.
    pub line: usize,
    /// Dotted path, for example `snmp[2].auth_pass`; empty for a TOML syntax error.
    pub key: String,
    /// What is wrong and what to write instead.
    pub reason: String,
    /// Set if a notification target is wrong. A form has a field for each kind, although they share one key.
    pub target: Option<NotifyKind>,
}

/// Begins the reason of every problem that is about an absent key.
const MISSING: &str = "is missing: ";

impl SettingsProblem {
    /// Whether the key is absent, so that the settings into which a text is merged may supply it.
    pub fn is_missing_key(&self) -> bool {
        self.reason.starts_with(MISSING)
    }
}

impl fmt::Display for SettingsProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key.as_str() {
            "" => write!(f, "line {}: {}", self.line, self.reason),
            key => write!(f, "line {}: {key}: {}", self.line, self.reason),
        }
    }
}

/// Collects the problems of one text.
pub(super) struct ProblemCollector {
    /// The offset of each line's end. It is computed once, because there may be as many problems as lines.
    line_ends: Vec<usize>,
    /// Whether the text is about to be applied. Then what earlier releases wrongly accepted is a problem too.
    pub(super) is_new: bool,
    /// Whether the text turns on a source of hints.
    pub(super) has_hints: std::cell::Cell<bool>,
    /// The committed version of the cluster that the text is for.
    cluster_version: u32,
    found: RefCell<Vec<SettingsProblem>>,
}

impl ProblemCollector {
    pub(super) fn of(text: &str, is_new: bool) -> Self {
        let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
        ProblemCollector {
            line_ends,
            is_new,
            has_hints: false.into(),
            cluster_version: quire_proto::CLUSTER_VERSION,
            found: RefCell::default(),
        }
    }

    /// Sets the version of the cluster, which may be earlier than this program's.
    pub(super) fn at_version(self, cluster_version: u32) -> Self {
        ProblemCollector { cluster_version, ..self }
    }

    /// Records a problem at the byte offset `at`.
    pub(super) fn add(&self, at: usize, key: &str, reason: impl fmt::Display) {
        self.add_about(at, key, reason, None);
    }

    fn add_about(&self, at: usize, key: &str, reason: impl fmt::Display, target: Option<NotifyKind>) {
        let line = self.line_of(at);
        self.found.borrow_mut().push(SettingsProblem {
            line,
            key: key.to_owned(),
            reason: reason.to_string(),
            target,
        });
    }

    /// The problems in the order of the text.
    pub(super) fn into_sorted(self) -> Vec<SettingsProblem> {
        let mut found = self.found.into_inner();
        found.sort_by(|a, b| (a.line, &a.key).cmp(&(b.line, &b.key)));
        found
    }

    /// The line that contains the byte offset `at`, counted from 1.
    pub(super) fn line_of(&self, at: usize) -> usize {
        self.line_ends.partition_point(|end| *end < at) + 1
    }
}

/// A TOML table whose keys are taken out one by one.
pub(super) struct TomlTable<'a> {
    pub(super) path: String,
    pub(super) at: usize,
    fields: BTreeMap<&'a str, TomlField<'a>>,
    problems: &'a ProblemCollector,
}

impl<'a> TomlTable<'a> {
    pub(super) fn new(path: &str, at: usize, table: &'a DeTable<'a>, problems: &'a ProblemCollector) -> Self {
        let fields = table.iter().map(|(key, value)| {
            let name = key.get_ref().as_ref();
            let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
            let field = TomlField {
                path,
                key_at: key.span().start,
                at: value.span().start,
                value: value.get_ref(),
                problems,
            };
            (name, field)
        });

        TomlTable { path: path.to_owned(), at, fields: fields.collect(), problems }
    }

    /// Takes a key out, if it is there.
    pub(super) fn take(&mut self, key: &str) -> Option<TomlField<'a>> {
        self.fields.remove(key)
    }

    /// Takes a key that was introduced in cluster version `version`. In an older cluster the key is a problem,
    /// whatever its value, because an older node cannot read settings that have it.
    pub(super) fn take_since(&mut self, version: u32, key: &str) -> Option<TomlField<'a>> {
        let field = self.take(key)?;
        if field.cluster_version() < version {
            field.reject_until_upgrade(if field.is_table() { "this section" } else { "this key" });
        }
        Some(field)
    }

    /// Takes a required key, and reports a problem if it is missing.
    pub(super) fn require(&mut self, key: &str, fix: &str) -> Option<TomlField<'a>> {
        let field = self.take(key);
        if field.is_none() {
            self.problems.add(self.at, &format!("{}.{key}", self.path), format_args!("{MISSING}{fix}"));
        }
        field
    }

    /// Takes a table that may be absent.
    pub(super) fn section(&mut self, key: &str) -> Option<TomlTable<'a>> {
        self.take(key).and_then(|field| field.table())
    }

    /// Reports every key that was not taken, and suggests the `known` ones.
    pub(super) fn finish(self, known: &[&str]) {
        for field in self.fields.values() {
            self.problems.add(
                field.key_at,
                &field.path,
                format_args!("is unknown here: use {}", known.join(", ")),
            );
        }
    }
}

/// One TOML value, with its path and position.
#[derive(Clone)]
pub(super) struct TomlField<'a> {
    pub(super) path: String,
    key_at: usize,
    pub(super) at: usize,
    value: &'a DeValue<'a>,
    problems: &'a ProblemCollector,
}

impl<'a> TomlField<'a> {
    pub(super) fn reject(&self, reason: impl fmt::Display) {
        self.problems.add(self.at, &self.path, reason);
    }

    pub(super) fn reject_target(&self, reason: impl fmt::Display, target: Option<NotifyKind>) {
        self.problems.add_about(self.at, &self.path, reason, target);
    }

    /// Reports an absent key of the same table, which this one needs. The problem has this key's line.
    pub(super) fn report_missing(&self, key: &str, fix: impl fmt::Display) {
        let table = self.path.rsplit_once('.').map_or("", |(table, _)| table);
        self.problems.add(self.at, &format!("{table}.{key}"), format_args!("{MISSING}{fix}"));
    }

    fn reject_type(&self, wanted: &str) {
        let found = match self.value {
            DeValue::String(_) => "a text",
            DeValue::Integer(_) => "a whole number",
            DeValue::Float(_) => "a fraction",
            DeValue::Boolean(_) => "true or false",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "a list",
            DeValue::Table(_) => "a table",
        };
        self.reject(format_args!("expected {wanted}, found {found}"));
    }

    /// Whether the text is about to be applied; see [`ProblemCollector`].
    pub(super) fn is_new(&self) -> bool {
        self.problems.is_new
    }

    /// Whether the text turns on a source of hints.
    pub(super) fn has_hints(&self) -> bool {
        self.problems.has_hints.get()
    }

    /// The committed version of the cluster that the text is for.
    pub(super) fn cluster_version(&self) -> u32 {
        self.problems.cluster_version
    }

    /// Refuses something that nodes at the cluster's version do not know.
    pub(super) fn reject_until_upgrade(&self, what: impl fmt::Display) {
        self.reject(format_args!(
            "the cluster is at version {}, which does not know {what}: upgrade every node first, or leave it out",
            self.cluster_version()
        ));
    }

    pub(super) fn is_empty_list(&self) -> bool {
        matches!(self.value, DeValue::Array(items) if items.is_empty())
    }

    pub(super) fn is_table(&self) -> bool {
        matches!(self.value, DeValue::Table(_))
    }

    pub(super) fn text(&self, example: &str) -> Option<&'a str> {
        match self.value {
            DeValue::String(text) => Some(text.as_ref()),
            _ => {
                self.reject_type(&format!("a text in quotes such as {example}"));
                None
            }
        }
    }

    /// Parses a text value with `parse`, and reports its error as a problem. The error should say what to write.
    pub(super) fn parsed<T, E: fmt::Display>(
        &self,
        example: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        parse(self.text(example)?).map_err(|reason| self.reject(reason)).ok()
    }

    pub(super) fn number(&self, range: RangeInclusive<u32>) -> Option<u32> {
        let wanted = format!("a whole number from {} to {}", range.start(), range.end());
        let DeValue::Integer(number) = self.value else {
            self.reject_type(&wanted);
            return None;
        };

        let parsed = u32::from_str_radix(number.as_str(), number.radix()).ok().filter(|n| range.contains(n));
        if parsed.is_none() {
            self.reject(format_args!("expected {wanted}, found {number}"));
        }
        parsed
    }

    pub(super) fn boolean(&self) -> Option<bool> {
        match self.value {
            DeValue::Boolean(value) => Some(*value),
            _ => {
                self.reject_type("true or false");
                None
            }
        }
    }

    /// The items of a list, named `path[1]`, `path[2]` and so on.
    pub(super) fn list(&self, wanted: &str) -> Vec<TomlField<'a>> {
        let DeValue::Array(items) = self.value else {
            self.reject_type(wanted);
            return Vec::new();
        };

        let item = |(n, value): (usize, &'a toml::Spanned<DeValue<'a>>)| TomlField {
            path: format!("{}[{}]", self.path, n + 1),
            key_at: value.span().start,
            at: value.span().start,
            value: value.get_ref(),
            problems: self.problems,
        };
        items.iter().enumerate().map(item).collect()
    }

    pub(super) fn table(&self) -> Option<TomlTable<'a>> {
        match self.value {
            DeValue::Table(table) => {
                Some(TomlTable::new(&self.path, self.key_at.min(self.at), table, self.problems))
            }
            _ => {
                self.reject_type("a table");
                None
            }
        }
    }
}

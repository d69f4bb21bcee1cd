//! The data that the form templates render, and the assignment of problems to fields.

use std::collections::BTreeMap;

use quire_proto::input::NotifyKind;
use toml_edit::{DocumentMut, Value};
use zeroize::Zeroizing;

use super::default_community::DefaultCommunity;
use super::schema::{NETWORKS, SECTIONS, SEGMENTS, SNMP};
use super::secrets::{self, MASK};
use super::spec::{CardGroup, FieldCondition, FieldKind, FieldSpec, Options, SectionSpec};
use super::values::{FormValues, field_name};
use super::{EditorMode, FormProblem};

/// The options of a checkbox in a form that only adds to other settings.
const FLAG_OPTIONS: &[(&str, &str)] = &[("true", "Yes"), ("false", "No")];

pub(super) struct CardView {
    pub(super) spec: &'static SectionSpec,
    pub(super) is_locked: bool,
    pub(super) row_ids: String,
    /// `Unused` on all cards but that of the SNMP credentials.
    pub(super) default_community: DefaultCommunity,
    /// One group for a table, and one for each row of a list.
    pub(super) groups: Vec<FieldGroup>,
}

impl CardView {
    pub(super) fn has_stored_rows(&self) -> bool {
        self.row_ids.starts_with(|first: char| first.is_ascii_digit())
    }
}

pub(super) struct FieldGroup {
    pub(super) prefix: String,
    pub(super) fields: Vec<FieldView>,
    pub(super) advanced: Vec<FieldView>,
    pub(super) shows_advanced: bool,
}

pub(super) struct FieldView {
    pub(super) name: String,
    pub(super) label: String,
    pub(super) hint: String,
    pub(super) control: FieldControl,
    pub(super) value: String,
    pub(super) placeholder: &'static str,
    pub(super) options: Vec<OptionView>,
    pub(super) error: String,
    pub(super) class: String,
    pub(super) has_focus: bool,
}

pub(super) enum FieldControl {
    Line,
    Lines,
    Password,
    Checkbox,
    Checkboxes,
    Select,
}

pub(super) struct OptionView {
    pub(super) value: String,
    pub(super) label: String,
    pub(super) is_chosen: bool,
}

impl OptionView {
    /// `current` is the field's value, with one chosen option on each line.
    fn new(value: &str, label: &str, current: &str) -> Self {
        let is_chosen = current.split('\n').any(|chosen| chosen == value);
        OptionView { value: value.to_owned(), label: label.to_owned(), is_chosen }
    }
}

/// A line of the list of problems above the form.
pub(super) struct ProblemView {
    /// The id of its field or card, or empty.
    pub(super) target: String,
    pub(super) place: String,
    pub(super) reason: String,
}

impl FieldView {
    /// The height of a text area, in lines.
    pub(super) fn rows(&self) -> usize {
        (self.value.lines().count() + 1).clamp(2, 10)
    }

    /// The attributes that every control has. Names come from the schema and from checked row ids.
    pub(super) fn attributes(&self) -> String {
        let name = &self.name;
        let invalid = if self.error.is_empty() { "" } else { r#" aria-invalid="true""# };
        let focus = if self.has_focus { " autofocus" } else { "" };
        format!(r#"id="{name}" name="{name}" aria-describedby="{name}-hint"{invalid}{focus}"#)
    }
}

/// Describes a problem for the text view, by its line and key.
pub(super) fn locate_in_text(problem: &FormProblem) -> ProblemView {
    let mut place = Vec::new();
    if let Some(line) = problem.line {
        place.push(format!("Line {line}"));
    }
    if !problem.key.is_empty() {
        place.push(problem.key.clone());
    }
    ProblemView {
        target: "settings-text".to_owned(),
        place: place.join(", "),
        reason: with_quotes(&problem.reason),
    }
}

/// The index of the row of each network that the parser counts. `normalize` splits a row in which several were typed.
pub(super) fn network_rows(values: &FormValues, normalize: fn(&str) -> Zeroizing<String>) -> Vec<usize> {
    let count_networks = |prefix: &str| {
        let (network, others) = NETWORKS.fields.split_first()?;
        if others.iter().any(|field| !values.get(prefix, field).is_empty()) {
            return None;
        }

        let row = format!("{SEGMENTS} = [{}]", Value::from(values.get(prefix, network)));
        let document: DocumentMut = normalize(&row).parse().ok()?;
        Some(NETWORKS.find_in(&document)?.as_array()?.len())
    };

    let rows = values.prefixes(&NETWORKS).into_iter().enumerate();
    rows.flat_map(|(index, prefix)| std::iter::repeat_n(index, count_networks(&prefix).unwrap_or(1)))
        .collect()
}

/// Finds the field that a problem's key names, such as `snmp[2].auth_pass` or `discovery.exclude[3]`.
pub(super) fn locate(
    values: &FormValues,
    network_rows: &[usize],
    problem: &FormProblem,
    mode: EditorMode,
) -> ProblemView {
    let found = SECTIONS
        .into_iter()
        .find_map(|section| locate_in_section(section, values, network_rows, problem, mode));
    let (target, place) = found.unwrap_or_else(|| (String::new(), problem.key.clone()));
    ProblemView { target, place, reason: with_quotes(&problem.reason) }
}

/// The `target` and `place` of a [`ProblemView`], if the problem's key is in this section.
fn locate_in_section(
    section: &SectionSpec,
    values: &FormValues,
    network_rows: &[usize],
    problem: &FormProblem,
    mode: EditorMode,
) -> Option<(String, String)> {
    let mut rest = problem.key.strip_prefix(section.path)?;
    let mut prefix = section.path.to_owned();
    let mut place = section.title.to_owned();

    // In a list, the key goes on with the row's number, from 1.
    if let Some(rows) = &section.rows {
        if rest.is_empty() {
            return Some((section.id.to_owned(), place));
        }
        let (number, after) = rest.strip_prefix('[')?.split_once(']')?;
        let item = number.parse::<usize>().ok()?.checked_sub(1)?;
        let index = match section.path {
            SEGMENTS => *network_rows.get(item)?,
            path if path == SNMP.path => item.checked_sub(values.default_community.written_rows())?,
            _ => item,
        };
        prefix = values.prefixes(section).into_iter().nth(index)?;
        place = format!("{} {}", rows.noun, index + 1);
        rest = after;
    }

    // A problem of a whole row points to its first field, and one of a whole table to its card.
    if rest.is_empty() {
        let target = match section.fields.first() {
            Some(first) if section.rows.is_some() => field_name(&prefix, first),
            _ => section.id.to_owned(),
        };
        return Some((target, place));
    }

    let key = rest.strip_prefix('.')?.split('[').next()?;
    // Several fields share the key `notify`, one for each kind of target.
    let field = section.fields.iter().find(|field| {
        field.key == key
            && match problem.target {
                Some(NotifyKind::Mail) => matches!(field.kind, FieldKind::Mailboxes),
                Some(NotifyKind::Webhook) => matches!(field.kind, FieldKind::Webhooks),
                None => true,
            }
    })?;
    Some((field_name(&prefix, field), format!("{place}, {}", mode.wording(field.label))))
}

/// Replaces the backticks of a command-line message with quotation marks.
pub(super) fn with_quotes(message: &str) -> String {
    let marks = [""].into_iter().chain(["“", "”"].into_iter().cycle());
    marks.zip(message.split('`')).flat_map(|(mark, part)| [mark, part]).collect()
}

/// Limit on the stored rows of a card that get fields. A site may have thousands of networks.
const MAX_SHOWN_ROWS: usize = 100;

/// What the cards are rendered from.
pub(super) struct CardSource<'a> {
    pub(super) values: &'a FormValues,
    pub(super) mode: EditorMode,
    pub(super) problems: &'a [ProblemView],
    /// The prefix of the row that was just added.
    pub(super) new_row: Option<&'a str>,
}

impl CardSource<'_> {
    /// The cards of each group that has any.
    pub(super) fn cards(&self) -> Vec<Vec<CardView>> {
        let mut errors: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for problem in self.problems {
            errors.entry(&problem.target).or_default().push(&problem.reason);
        }

        let shown =
            SECTIONS.into_iter().filter(|spec| self.mode != EditorMode::Merge || !spec.is_site_only());
        let card = |spec: &'static SectionSpec| CardView {
            spec,
            is_locked: spec.is_site_only() && self.mode != EditorMode::Site,
            row_ids: self.values.row_ids(spec).join(" "),
            default_community: if spec.path == SNMP.path {
                self.values.default_community
            } else {
                DefaultCommunity::Unused
            },
            groups: self
                .shown_rows(spec)
                .into_iter()
                .map(|prefix| self.group(spec, prefix, &errors))
                .collect(),
        };

        let mut by_group: BTreeMap<CardGroup, Vec<CardView>> = BTreeMap::new();
        for spec in shown {
            by_group.entry(spec.group).or_default().push(card(spec));
        }

        let groups = by_group.values_mut().flatten().flat_map(|card| &mut card.groups);
        let mut fields = groups.flat_map(|group| group.fields.iter_mut().chain(&mut group.advanced));
        if let Some(first_wrong) = fields.find(|field| !field.error.is_empty()) {
            first_wrong.has_focus = true;
        }

        by_group.into_values().collect()
    }

    /// The prefixes of the rows that have fields on the page: the first ones, new ones, and those with an error. The others
    /// are not posted, and so keep their values.
    fn shown_rows(&self, spec: &SectionSpec) -> Vec<String> {
        let is_needed = |prefix: &str| {
            let is_new = prefix.rsplit('.').next().is_some_and(|id| id.starts_with('n'));
            let is_in_row =
                |problem: &ProblemView| problem.target.rsplit_once('.').is_some_and(|(row, _)| row == prefix);
            is_new || self.problems.iter().any(is_in_row)
        };

        let rows = self.values.prefixes(spec).into_iter().enumerate();
        rows.filter(|(index, prefix)| *index < MAX_SHOWN_ROWS || is_needed(prefix))
            .map(|(_, prefix)| prefix)
            .collect()
    }

    fn group(&self, spec: &SectionSpec, prefix: String, errors: &BTreeMap<&str, Vec<&str>>) -> FieldGroup {
        let is_optional = self.mode == EditorMode::Merge && spec.rows.is_none();
        let mut group =
            FieldGroup { prefix, fields: Vec::new(), advanced: Vec::new(), shows_advanced: false };
        for field in spec.fields {
            let mut view = self.field(field, &group.prefix, is_optional);
            view.error = errors.get(view.name.as_str()).map(|reasons| reasons.join("; ")).unwrap_or_default();
            view.has_focus = group.fields.is_empty() && self.new_row == Some(group.prefix.as_str());

            if field.is_advanced {
                let is_set = !view.value.is_empty() && view.value != field.default;
                group.shows_advanced |= is_set || !view.error.is_empty();
                group.advanced.push(view);
            } else {
                group.fields.push(view);
            }
        }
        group
    }

    /// With `is_optional`, an empty field means that the setting stays as each site has it.
    fn field(&self, field: &FieldSpec, prefix: &str, is_optional: bool) -> FieldView {
        let mut value = self.values.get(prefix, field).to_owned();
        let (control, choices) = control_and_choices(field, is_optional);
        let mut options = self.options(field, choices, &value);
        if matches!(control, FieldControl::Select) {
            if is_optional {
                options.insert(0, OptionView::new("", "No change", &value));
            }
            // A value that the schema does not list must stay selected.
            if !options.iter().any(|option| option.is_chosen) {
                options.push(OptionView::new(&value, &value, &value));
            }
        }

        let mut hint = self.mode.wording(field.hint);
        let mut placeholder = "";
        if is_optional && !matches!(control, FieldControl::Lines) {
            placeholder = "No change";
        } else if !field.empty_means.is_empty() {
            hint = format!("{hint} Empty means {}.", self.mode.wording(field.empty_means));
        }
        if field.kind == FieldKind::Secret && !value.is_empty() {
            placeholder = if secrets::is_typed(&value) { "Entered, not saved yet" } else { "Stored" };
            hint = "Leave it empty to keep it.".to_owned();
            if value == MASK {
                value.clear();
            }
        }

        let width = if field.is_wide && !matches!(control, FieldControl::Select) { " full" } else { "" };
        let class = format!("field{width}{}", version_class(field));
        let name = field_name(prefix, field);
        FieldView {
            name,
            label: self.mode.wording(field.label),
            hint,
            control,
            value,
            placeholder,
            options,
            error: String::new(),
            class,
            has_focus: false,
        }
    }

    fn options(&self, field: &FieldSpec, choices: Options, current: &str) -> Vec<OptionView> {
        if field.kind == FieldKind::TimeZone {
            return time_zones().iter().map(|zone| OptionView::new(zone, "", current)).collect();
        }
        choices
            .iter()
            .map(|(value, label)| OptionView::new(value, &self.mode.wording(label), current))
            .collect()
    }
}

/// A field's control, and its options or suggestions.
fn control_and_choices(field: &FieldSpec, is_optional: bool) -> (FieldControl, Options) {
    const NONE: Options = &[];
    match field.kind {
        FieldKind::Secret => (FieldControl::Password, NONE),
        FieldKind::Flag if is_optional => (FieldControl::Select, FLAG_OPTIONS),
        FieldKind::Flag => (FieldControl::Checkbox, NONE),
        FieldKind::Choice(options) => (FieldControl::Select, options),
        FieldKind::Set(options) => (FieldControl::Checkboxes, options),
        FieldKind::Lines | FieldKind::Webhooks => (FieldControl::Lines, NONE),
        _ => (FieldControl::Line, field.suggestions),
    }
}

/// The class by which the stylesheet hides a field of the other SNMP versions.
fn version_class(field: &FieldSpec) -> &'static str {
    match field.needs {
        FieldCondition::Community => " snmp-community",
        FieldCondition::Usm | FieldCondition::UsmAndFilled(_) => " snmp-usm",
        FieldCondition::Always | FieldCondition::Filled(_) | FieldCondition::FilledWithout(..) => "",
    }
}

/// UTC and the zones that are named after a place.
fn time_zones() -> Vec<String> {
    const AREAS: [&str; 8] =
        ["Africa", "America", "Asia", "Atlantic", "Australia", "Europe", "Indian", "Pacific"];
    let all = jiff::tz::db().available().map(|name| name.to_string());
    let mut zones: Vec<_> =
        all.filter(|name| name.split_once('/').is_some_and(|(area, _)| AREAS.contains(&area))).collect();

    zones.sort();
    zones.insert(0, "UTC".to_owned());
    zones
}

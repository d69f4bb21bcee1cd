//! The settings editor of both consoles: forms or TOML text, then a review in words, then saving.
//!
//! The editor works on the masked TOML that `quire settings show` prints, and neither validates nor stores settings.
//! A console passes each posted form to [`SettingsEditor::submit`], and checks or saves the draft that it gets back.
//!
//! Invariant: no page holds a secret. Typed secrets and the change under review stay in this process's memory, for
//! a limited time and for the login that made them.

mod changes;
mod credential_use;
mod default_community;
mod diff;
mod edit;
mod limits;
mod outcome;
mod reference;
mod schema;
mod secrets;
mod spec;
mod values;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use data_encoding::BASE64URL_NOPAD;
use quire_proto::input::{NotifyKind, toml_size};
use quire_proto::upstream::SnmpEntryUse;
use serde::Deserialize;
use toml_edit::DocumentMut;
use zeroize::Zeroizing;

use crate::expiring::ExpiringStore;
pub use changes::duration_in_words;
use default_community::DefaultCommunity;
pub use diff::{diff, unified_diff};
use edit::FormChange;
pub use limits::limit_work;
pub use outcome::outcome_in_words;
pub use reference::reference;
pub use schema::HINT_SOURCES;
use schema::{SECTIONS, SNMP};
use secrets::TypedSecrets;
use spec::SectionSpec;
use values::FormValues;
use view::{CardSource, CardView, FieldControl, ProblemView};

/// Size limit of a posted form. Settings have at most 1 MiB, and a form carries them encoded, before and after.
pub const MAX_FORM_BYTES: usize = 5 << 20;
const MAX_DRAFTS_PER_LOGIN: usize = 8;
/// Problems that a page lists.
const MAX_SHOWN_PROBLEMS: usize = 100;
const SECRETS_EXPIRED: &str = "The passwords that you typed earlier are no longer held. Enter them again.";

static DRAFTS: ExpiringStore<Arc<FormState>> = ExpiringStore::new(128, Duration::from_secs(30 * 60));

/// Where the editor runs, and how its result is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditorMode {
    /// On site: everything can be changed.
    Site,
    /// At the Web Admin: the site-only sections, such as `[remote]` and `[privacy]`, are read-only.
    Remote,
    /// At the Web Admin: empty forms, whose result is merged into the settings of several sites.
    Merge,
    /// At the Web Admin, for a site whose settings are not known: a text that replaces them.
    Replace,
}

impl EditorMode {
    /// Adapts a text of the schema to this console: the Web Admin calls a node a collector.
    fn wording(self, text: &str) -> String {
        match self {
            EditorMode::Site => text.to_owned(),
            _ => text.replace("node", "collector").replace("Node", "Collector"),
        }
    }
}

/// The query of the editor's page.
#[derive(Debug, Default, Deserialize)]
pub struct EditorQuery {
    /// `text` for the TOML, anything else for the forms.
    #[serde(default)]
    pub view: String,
}

/// Why a draft was refused.
#[derive(Clone, Debug)]
pub struct FormProblem {
    /// The line of the draft's text, counted from 1.
    pub line: Option<usize>,
    /// The key's path, such as `snmp[2].auth_pass`, or empty.
    pub key: String,
    /// What is wrong, and the fix. It must not quote a secret.
    pub reason: String,
    /// Set if a notification target is wrong.
    pub target: Option<NotifyKind>,
}

impl FormProblem {
    /// A problem of the whole change.
    pub fn general(reason: impl ToString) -> FormProblem {
        FormProblem { line: None, key: String::new(), reason: reason.to_string(), target: None }
    }
}

/// What the review shows beside the diff.
#[derive(Debug, Default)]
pub struct ReviewNotes {
    /// The consequences of the change, as sentences.
    pub effects: Vec<String>,
    /// Effects that the user may not expect.
    pub warnings: Vec<String>,
    /// Further HTML below the diff.
    pub html: String,
}

/// What the console must do next with a posted form.
pub enum EditorStep {
    /// Show this HTML.
    Page(StatusCode, String),
    /// Validate the draft, then call [`SettingsEditor::review`] or [`SettingsEditor::reject`].
    Check(SettingsDraft),
    /// Apply the draft, then redirect or call [`SettingsEditor::reject`].
    Save(SettingsDraft),
}

/// Edited settings that are not saved yet.
pub struct SettingsDraft {
    state: FormState,
    /// The masked text before the edit.
    before: String,
    masked: String,
    text: Zeroizing<String>,
}

impl SettingsDraft {
    /// The TOML to apply: typed secrets are in clear, and stored ones are masked.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Like [`Self::text`], but with placeholders for typed secrets.
    pub fn masked_text(&self) -> &str {
        &self.masked
    }

    /// The version of the settings that were edited.
    pub fn version(&self) -> u64 {
        self.state.version
    }
}

/// Everything that one user has entered into the editor.
#[derive(Clone)]
struct FormState {
    owner: String,
    action: String,
    /// The masked settings that the editing began with, and their version.
    base: String,
    version: u64,
    input: FormInput,
    typed: TypedSecrets,
}

#[derive(Clone)]
enum FormInput {
    Forms(FormValues),
    Text(String),
}

/// The editor for one request. All HTML that it returns goes below the page's heading.
#[derive(Clone, Copy)]
pub struct SettingsEditor<'a> {
    /// The URL of the page, which its forms post to.
    pub action: &'a str,
    /// Identifies the login. A draft is available only to the same owner at the same URL.
    pub owner: &'a str,
    /// The current settings, masked.
    pub current: &'a str,
    /// Their version.
    pub version: u64,
    pub mode: EditorMode,
    /// Shows the settings without buttons.
    pub read_only: bool,
    /// Rewrites typed spellings as they will be stored, so that the review shows what takes effect.
    pub normalize: fn(&str) -> Zeroizing<String>,
    /// Where the stored SNMP credentials are in use. Empty if that is not known.
    pub credential_uses: &'a [SnmpEntryUse],
}

/// What a page of the editor shows beside the input.
#[derive(Default)]
struct PageExtras<'a> {
    problems: &'a [FormProblem],
    message: &'a str,
    new_row: Option<&'a str>,
}

#[derive(Template)]
#[template(path = "settings/editor.html")]
struct EditorView<'a> {
    editor: &'a SettingsEditor<'a>,
    version: u64,
    base: String,
    draft: String,
    message: &'a str,
    problems: &'a [ProblemView],
    /// The TOML of the text view, which has no cards.
    text: Option<&'a str>,
    card_groups: Vec<Vec<CardView>>,
}

#[derive(Template)]
#[template(path = "settings/review.html")]
struct ReviewView<'a> {
    editor: &'a SettingsEditor<'a>,
    draft: String,
    diff: String,
    removals: Vec<String>,
    /// The URL of the editor, with the fragment of the first card that was changed.
    back: String,
    notes: &'a ReviewNotes,
}

#[derive(Template)]
#[template(path = "settings/conflict.html")]
struct ConflictView {
    theirs: String,
    yours: String,
    keeps_input: bool,
    editor: String,
}

impl SettingsEditor<'_> {
    /// Renders the editor with the current settings.
    pub fn show(&self, query: &EditorQuery) -> String {
        let state = self.initial_state(self.current, self.version, query.view == "text");
        self.render(state, &PageExtras::default())
    }

    /// Handles a posted form.
    pub fn submit(&self, fields: Vec<(String, String)>) -> EditorStep {
        let posted = join_fields(fields);
        let field = |name: &str| posted.get(name).map_or("", String::as_str);
        if self.read_only {
            return self.restart(StatusCode::FORBIDDEN, "These settings cannot be changed from here.");
        }
        if let Err(why) = limits::check_posted(&posted) {
            return self.restart(StatusCode::PAYLOAD_TOO_LARGE, &format!("That is too large: {why}."));
        }

        let is_own = |state: &Arc<FormState>| state.owner == self.owner && state.action == self.action;
        // Saving takes the draft out of the store, so that it is saved only once.
        let stored = match field("step") {
            "save" => DRAFTS.take(field("draft"), is_own),
            _ => DRAFTS.get(field("draft")).filter(is_own),
        };

        match (field("step"), stored.map(Arc::unwrap_or_clone)) {
            ("save", Some(state)) => self.finish(state, EditorStep::Save),
            ("back", Some(state)) => EditorStep::Page(StatusCode::OK, self.render(state, &PageExtras::default())),
            ("save" | "back", None) => self.restart(
                StatusCode::CONFLICT,
                "That change was already submitted, or it expired after 30 minutes. Check whether it is in effect.",
            ),
            (_, stored) => {
                let typed = stored.map(|state| state.typed).filter(TypedSecrets::has_room);
                self.edit(&posted, typed)
            }
        }
    }

    /// Renders the review of a valid draft, with the buttons to save it and to go back.
    pub fn review(&self, draft: SettingsDraft, notes: &ReviewNotes) -> String {
        let diff = self.diff(&draft.before, &draft.masked);
        let removals = removal_warnings(&draft.before, &(self.normalize)(&draft.text));
        let back = match self.first_changed_card(&draft.state) {
            Some(card) => format!("{}#{}", self.action, card.id),
            None => self.action.to_owned(),
        };
        ReviewView { editor: self, draft: store_draft(draft.state), diff, removals, back, notes }.to_string()
    }

    fn first_changed_card(&self, state: &FormState) -> Option<&'static SectionSpec> {
        let FormInput::Forms(after) = &state.input else { return None };
        let before = self.read_values(&state.base.parse().ok()?);
        FormChange { before: &before, after }.changed_sections().next()
    }

    /// Renders the editor with the refused draft and its problems.
    pub fn reject(&self, draft: SettingsDraft, problems: &[FormProblem]) -> String {
        let problems = &problems[..problems.len().min(MAX_SHOWN_PROBLEMS)];
        self.render(draft.state, &PageExtras { problems, ..PageExtras::default() })
    }

    fn diff(&self, old: &str, new: &str) -> String {
        diff(&(self.normalize)(old), &(self.normalize)(new), self.mode)
    }

    /// The state of an editor that has just opened `base`. Settings that are not valid TOML open as text.
    fn initial_state(&self, base: &str, version: u64, wants_text: bool) -> FormState {
        let base = base.replace("\r\n", "\n");
        let input = match base.parse::<DocumentMut>() {
            Ok(document) if !wants_text && self.mode != EditorMode::Replace => {
                FormInput::Forms(self.read_values(&document))
            }
            _ => FormInput::Text(base.clone()),
        };

        FormState {
            owner: self.owner.to_owned(),
            action: self.action.to_owned(),
            base,
            version,
            input,
            typed: TypedSecrets::default(),
        }
    }

    fn read_values(&self, document: &DocumentMut) -> FormValues {
        FormValues::read(document, self.mode != EditorMode::Merge)
    }

    /// Discards the input, and shows the current settings with a message.
    fn restart(&self, status: StatusCode, message: &str) -> EditorStep {
        let state = self.initial_state(self.current, self.version, false);
        EditorStep::Page(status, self.render(state, &PageExtras { message, ..PageExtras::default() }))
    }

    /// Applies the posted input. Then it shows the form again if a row was added or removed, or goes on to the review.
    fn edit(&self, posted: &BTreeMap<String, String>, typed: Option<TypedSecrets>) -> EditorStep {
        let field = |name: &str| posted.get(name).map_or("", String::as_str);
        let Ok(version) = field("version").parse::<u64>() else {
            return self.restart(StatusCode::BAD_REQUEST, "The form was incomplete. Make your change again.");
        };

        // The posted base is only used to show what someone else has changed meanwhile.
        let base = if version == self.version {
            self.current.to_owned()
        } else {
            decode_base(field("base")).unwrap_or_default()
        };
        let mut state = self.initial_state(&base, version, posted.contains_key("text"));
        let secrets_expired = typed.is_none() && posted.keys().any(|name| name.ends_with(".typed"));
        state.typed = typed.unwrap_or_default();

        let mut new_row = None;
        match &mut state.input {
            FormInput::Text(text) => *text = state.typed.hold_all(&field("text").replace("\r\n", "\n")),
            FormInput::Forms(values) => new_row = self.update_forms(values, posted, &mut state.typed),
        }

        // The rows of another version may be other credentials.
        if let FormInput::Forms(values) = &mut state.input
            && version == self.version
        {
            credential_use::narrow(values, self.credential_uses, field("narrow"));
        }

        let stays_in_editor = secrets_expired || posted.contains_key("add") || posted.contains_key("remove");
        if stays_in_editor && version == self.version {
            let message = if secrets_expired { SECRETS_EXPIRED } else { "" };
            let extras = PageExtras { message, new_row: new_row.as_deref(), problems: &[] };
            return EditorStep::Page(StatusCode::OK, self.render(state, &extras));
        }
        self.finish(state, EditorStep::Check)
    }

    /// Applies the posted fields and the Add or Remove button to each editable section. Returns an added row's prefix.
    fn update_forms(
        &self,
        values: &mut FormValues,
        posted: &BTreeMap<String, String>,
        typed: &mut TypedSecrets,
    ) -> Option<String> {
        let mut new_row = None;
        for section in SECTIONS.iter().filter(|spec| self.mode == EditorMode::Site || !spec.is_site_only()) {
            values.update(posted, section, typed);

            if let Some(id) = button_argument(posted, "remove", section.path) {
                values.remove_row(section, id);
            }
            if let Some(rows) = &section.rows
                && let Some(preset) = button_argument(posted, "add", section.path)
            {
                let preset = preset.parse().ok().and_then(|index: usize| rows.presets.get(index));
                new_row = values.add_row(section, preset.map_or(&[], |(_, values)| values));
            }
        }
        new_row
    }

    /// Turns the input into a draft, unless it changes nothing or the settings were changed meanwhile.
    fn finish(&self, mut state: FormState, step: fn(SettingsDraft) -> EditorStep) -> EditorStep {
        let (before, masked) = self.before_and_after(&mut state);

        if state.version != self.version {
            let page = ConflictView {
                theirs: self.diff(&state.base, self.current),
                yours: self.diff(&before, &masked),
                keeps_input: matches!(state.input, FormInput::Forms(_)),
                editor: self.render(self.on_current_settings(state), &PageExtras::default()),
            };
            return EditorStep::Page(StatusCode::CONFLICT, page.to_string());
        }
        if masked.trim_end() == before.trim_end() {
            let extras = PageExtras { message: "Nothing was changed.", ..PageExtras::default() };
            return EditorStep::Page(StatusCode::OK, self.render(state, &extras));
        }

        match state.typed.restore(&masked) {
            Ok(text) => step(SettingsDraft { state, before, masked, text }),
            Err(lines) => {
                let problem =
                    |line| FormProblem { line: Some(line), ..FormProblem::general(SECRETS_EXPIRED) };
                let problems: Vec<_> = lines.into_iter().map(problem).collect();
                let page = self.render(state, &PageExtras { problems: &problems, ..PageExtras::default() });
                EditorStep::Page(StatusCode::UNPROCESSABLE_ENTITY, page)
            }
        }
    }

    /// The current settings, with those entries of an outdated form that no other user has changed meanwhile.
    fn on_current_settings(&self, outdated: FormState) -> FormState {
        let is_text = matches!(outdated.input, FormInput::Text(_));
        let mut state = self.initial_state(self.current, self.version, is_text);

        if let (FormInput::Forms(values), FormInput::Forms(edited)) = (&mut state.input, &outdated.input) {
            values.repeat_edits(&self.read_values(&outdated.base.parse().unwrap_or_default()), edited);
            state.typed = outdated.typed;
        }
        state
    }

    /// The masked TOML before and after the edit. Removes new rows that were left empty from `state`.
    fn before_and_after(&self, state: &mut FormState) -> (String, String) {
        match &mut state.input {
            FormInput::Text(text) => (state.base.clone(), text.clone()),
            FormInput::Forms(values) => {
                values.remove_blank_rows();

                let mut document: DocumentMut = state.base.parse().unwrap_or_default();
                let shown = self.read_values(&document);
                edit::name_secret_places(&mut document);
                let before = document.to_string();

                FormChange { before: &shown, after: values }.apply(&mut document);
                (before, document.to_string())
            }
        }
    }

    fn render(&self, state: FormState, extras: &PageExtras<'_>) -> String {
        // Typed secrets must stay on the server until the next request.
        let draft = if state.typed.is_empty() { String::new() } else { store_draft(state.clone()) };

        let problems: Vec<ProblemView> = match &state.input {
            _ if extras.problems.is_empty() => Vec::new(),
            FormInput::Text(_) => extras.problems.iter().map(view::locate_in_text).collect(),
            FormInput::Forms(values) => {
                let rows = view::network_rows(values, self.normalize);
                extras
                    .problems
                    .iter()
                    .map(|problem| view::locate(values, &rows, problem, self.mode))
                    .collect()
            }
        };

        let (text, card_groups) = match &state.input {
            FormInput::Text(text) => (Some(text.as_str()), Vec::new()),
            FormInput::Forms(values) => {
                let source =
                    CardSource { values, mode: self.mode, problems: &problems, new_row: extras.new_row };
                (None, source.cards())
            }
        };

        EditorView {
            editor: self,
            version: state.version,
            base: BASE64URL_NOPAD.encode(state.base.as_bytes()),
            draft,
            message: extras.message,
            problems: &problems,
            text,
            card_groups,
        }
        .to_string()
    }

    fn text_view_url(&self) -> String {
        format!("{}{}view=text", self.action, if self.action.contains('?') { '&' } else { '?' })
    }

    fn save_label(&self) -> &'static str {
        match self.mode {
            EditorMode::Site => "Save settings",
            EditorMode::Remote | EditorMode::Replace => "Send to site",
            EditorMode::Merge => "Send to sites",
        }
    }
}

/// The posted fields by name. The values of a repeated field, such as a set of checkboxes, are joined by line breaks.
fn join_fields(fields: Vec<(String, String)>) -> BTreeMap<String, String> {
    let mut posted: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in fields {
        let joined = posted.entry(name).or_default();
        if !joined.is_empty() {
            joined.push('\n');
        }
        joined.push_str(&value);
    }
    posted
}

/// The settings in a form's hidden `base` field; `None` if they are malformed or too large.
fn decode_base(encoded: &str) -> Option<String> {
    let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?;
    String::from_utf8(bytes).ok().filter(|text| toml_size::check(text).is_ok())
}

/// A button's value is `<section's path>.<argument>`. Returns the argument if the button was pressed in this section.
fn button_argument<'p>(posted: &'p BTreeMap<String, String>, button: &str, path: &str) -> Option<&'p str> {
    posted.get(button)?.strip_prefix(path)?.strip_prefix('.')
}

/// Warns of each list that a change leaves empty, and that it ends the use of the default community.
fn removal_warnings(before: &str, after: &str) -> Vec<String> {
    let settings: DocumentMut = after.parse().unwrap_or_default();
    let before = FormValues::read(&before.parse().unwrap_or_default(), false);
    let after = FormValues::read(&settings, false);
    let has_rows = |values: &FormValues, list: &SectionSpec| !values.row_ids(list).is_empty();

    let mut warnings = Vec::new();
    for list in SECTIONS {
        if has_rows(&before, list) && !has_rows(&after, list) {
            warnings.push(format!("This removes every entry under “{}”.", list.title));
        }
    }

    let drops_default = SNMP.find_in(&settings).is_some_and(|list| !default_community::is_listed(list));
    if before.default_community == DefaultCommunity::Kept && drops_default {
        warnings.push("This ends the use of the community “public”.".to_owned());
    }
    warnings
}

/// Keeps a form's state on the server, and returns its key.
fn store_draft(state: FormState) -> String {
    DRAFTS.limit(MAX_DRAFTS_PER_LOGIN - 1, |other| other.owner == state.owner);
    DRAFTS.insert(Arc::new(state)).unwrap_or_default()
}

#[cfg(test)]
mod tests;

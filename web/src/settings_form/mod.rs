//! The settings editor of both consoles: forms or TOML text, then a review in words, then saving.
//!
//! The editor works on the masked TOML that `quire settings show` prints, and neither validates nor stores settings.
//! A console passes each posted form to [`SettingsEditor::submit`], and checks or saves the draft that it gets back.
//!
//! Invariant: no page holds a secret. Typed secrets and the change under review stay in this process's memory, for
//! a limited time and for the login that made them.

mod changes;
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
use quire_proto::input::toml_size;
use serde::Deserialize;
use toml_edit::DocumentMut;
use zeroize::Zeroizing;

use crate::expiring::ExpiringStore;
pub use changes::duration_in_words;
pub use diff::{diff, unified_diff};
use edit::FormChange;
pub use limits::limit_work;
pub use outcome::outcome_in_words;
pub use reference::reference;
pub use schema::HINT_SOURCES;
use schema::{NETWORKS, SECTIONS, SNMP};
use secrets::TypedSecrets;
use values::FormValues;
use view::{CardSource, CardView, FieldControl, ProblemView};

/// Size limit of a posted form. Settings have at most 1 MiB, and a form carries them encoded, before and after.
pub const MAX_FORM_BYTES: usize = 5 << 20;
const MAX_DRAFTS_PER_LOGIN: usize = 8;
/// Problems that a page lists.
const MAX_SHOWN_PROBLEMS: usize = 100;
const SECRETS_EXPIRED: &str = "The passwords that you typed earlier are no longer held. Enter them again.";

static DRAFTS: ExpiringStore<Arc<FormState>> = ExpiringStore::new(128, Duration::from_secs(30 * 60));

/// Where the editor runs, and what becomes of its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditorMode {
    /// On site: everything can be changed.
    Site,
    /// At the Web Admin: `[remote]` and `[privacy]` are read-only.
    Remote,
    /// At the Web Admin: empty forms, whose result is merged into the settings of several sites.
    Merge,
    /// At the Web Admin, for a site whose settings are not known: a text that replaces them.
    Replace,
}

impl EditorMode {
    /// A text of the schema for this console: the Web Admin calls a node a collector.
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
}

impl FormProblem {
    /// A problem of the whole change.
    pub fn general(reason: impl ToString) -> FormProblem {
        FormProblem { line: None, key: String::new(), reason: reason.to_string() }
    }
}

/// What the review shows beside the diff.
#[derive(Debug, Default)]
pub struct ReviewNotes {
    /// What follows from the change, in sentences.
    pub effects: Vec<String>,
    /// Effects that the user may not expect.
    pub warnings: Vec<String>,
    /// Further HTML below the diff.
    pub html: String,
}

/// What a console does with a posted form.
pub enum EditorStep {
    /// Shows this HTML.
    Page(StatusCode, String),
    /// Validates the draft, and calls [`SettingsEditor::review`] or [`SettingsEditor::reject`].
    Check(SettingsDraft),
    /// Applies the draft, and redirects or calls [`SettingsEditor::reject`].
    Save(SettingsDraft),
}

/// Edited settings that are not saved yet.
pub struct SettingsDraft {
    state: FormState,
    before: String,
    masked: String,
    text: Zeroizing<String>,
}

impl SettingsDraft {
    /// The TOML to apply: typed secrets are in clear, and stored ones are masked.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The same with placeholders for typed secrets.
    pub fn masked_text(&self) -> &str {
        &self.masked
    }

    /// The version of the settings that were edited.
    pub fn version(&self) -> u64 {
        self.state.version
    }
}

/// All that one user has entered into the editor.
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
    /// The present settings, masked.
    pub current: &'a str,
    /// Their version.
    pub version: u64,
    /// Where the editor runs.
    pub mode: EditorMode,
    /// Shows the settings without buttons.
    pub read_only: bool,
    /// Rewrites typed spellings as they will be stored, so that the review shows what takes effect.
    pub normalize: fn(&str) -> Zeroizing<String>,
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
    /// The text view has this, and no cards.
    text: Option<&'a str>,
    cards: Vec<CardView>,
}

#[derive(Template)]
#[template(path = "settings/review.html")]
struct ReviewView<'a> {
    editor: &'a SettingsEditor<'a>,
    draft: String,
    diff: String,
    removals: Vec<String>,
    notes: &'a ReviewNotes,
}

#[derive(Template)]
#[template(path = "settings/conflict.html")]
struct ConflictView {
    theirs: String,
    yours: String,
    editor: String,
}

impl SettingsEditor<'_> {
    /// The editor with the present settings.
    pub fn show(&self, query: &EditorQuery) -> String {
        self.render(self.begin(self.current, self.version, query.view == "text"), &PageExtras::default())
    }

    /// Handles a posted form.
    pub fn submit(&self, fields: Vec<(String, String)>) -> EditorStep {
        let mut posted: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in fields {
            let joined = posted.entry(name).or_default();
            joined.extend([if joined.is_empty() { "" } else { "\n" }, value.as_str()]);
        }
        let field = |name: &str| posted.get(name).map_or("", String::as_str);
        if self.read_only {
            return self.start_again(StatusCode::FORBIDDEN, "These settings cannot be changed from here.");
        }
        if let Err(why) = limits::check_posted(&posted) {
            return self.start_again(StatusCode::PAYLOAD_TOO_LARGE, &format!("That is too large: {why}."));
        }
        let is_own = |state: &Arc<FormState>| state.owner == self.owner && state.action == self.action;
        // A draft is saved only once.
        let held = match field("step") {
            "save" => DRAFTS.take(field("draft"), is_own),
            _ => DRAFTS.get(field("draft")).filter(is_own),
        };
        match (field("step"), held.map(Arc::unwrap_or_clone)) {
            ("save", Some(state)) => self.finish(state, EditorStep::Save),
            ("back", Some(state)) => EditorStep::Page(StatusCode::OK, self.render(state, &PageExtras::default())),
            ("save" | "back", None) => self.start_again(
                StatusCode::CONFLICT,
                "That change was already submitted, or it expired after 30 minutes. Check whether it is in effect.",
            ),
            (_, held) => self.edit(&posted, held.map(|state| state.typed).filter(TypedSecrets::has_room)),
        }
    }

    /// The review of a valid draft, with the buttons to save it and to go back.
    pub fn review(&self, draft: SettingsDraft, notes: &ReviewNotes) -> String {
        let diff = self.diff(&draft.before, &draft.masked);
        let removals = removals(&draft.before, &(self.normalize)(&draft.masked));
        ReviewView { editor: self, draft: hold(draft.state), diff, removals, notes }.to_string()
    }

    /// The editor with what was typed, and why it was refused.
    pub fn reject(&self, draft: SettingsDraft, problems: &[FormProblem]) -> String {
        let problems = &problems[..problems.len().min(MAX_SHOWN_PROBLEMS)];
        self.render(draft.state, &PageExtras { problems, ..PageExtras::default() })
    }

    fn diff(&self, old: &str, new: &str) -> String {
        diff(&(self.normalize)(old), &(self.normalize)(new), self.mode)
    }

    fn begin(&self, base: &str, version: u64, wants_text: bool) -> FormState {
        let base = base.replace("\r\n", "\n");
        let input = match base.parse::<DocumentMut>() {
            Ok(document) if !wants_text && self.mode != EditorMode::Replace => {
                FormInput::Forms(self.read(&document))
            }
            _ => FormInput::Text(base.clone()),
        };
        let (owner, action) = (self.owner.to_owned(), self.action.to_owned());
        FormState { owner, action, base, version, input, typed: TypedSecrets::default() }
    }

    fn read(&self, document: &DocumentMut) -> FormValues {
        FormValues::read(document, self.mode != EditorMode::Merge)
    }

    fn start_again(&self, status: StatusCode, message: &str) -> EditorStep {
        let state = self.begin(self.current, self.version, false);
        EditorStep::Page(status, self.render(state, &PageExtras { message, ..PageExtras::default() }))
    }

    /// Takes over the posted input, then adds or removes a row, or goes on to the review.
    fn edit(&self, posted: &BTreeMap<String, String>, typed: Option<TypedSecrets>) -> EditorStep {
        let field = |name: &str| posted.get(name).map_or("", String::as_str);
        let Ok(version) = field("version").parse::<u64>() else {
            return self
                .start_again(StatusCode::BAD_REQUEST, "The form was incomplete. Make your change again.");
        };
        // The posted base serves only to show what was changed meanwhile.
        let earlier = || String::from_utf8(BASE64URL_NOPAD.decode(field("base").as_bytes()).ok()?).ok();
        let earlier = || earlier().filter(|text| toml_size::check(text).is_ok());
        let base =
            if version == self.version { self.current.to_owned() } else { earlier().unwrap_or_default() };
        let mut state = self.begin(&base, version, posted.contains_key("text"));
        let is_expired = typed.is_none() && posted.keys().any(|name| name.ends_with(".typed"));
        state.typed = typed.unwrap_or_default();
        let mut new_row = None;
        match &mut state.input {
            FormInput::Text(text) => *text = state.typed.hold_all(&field("text").replace("\r\n", "\n")),
            FormInput::Forms(values) => {
                for section in
                    SECTIONS.iter().filter(|spec| self.mode == EditorMode::Site || !spec.is_site_only())
                {
                    values.update(posted, section, &mut state.typed);
                    let argument = |button| field(button).strip_prefix(section.path)?.strip_prefix('.');
                    if let Some(id) = argument("remove") {
                        values.remove_row(section, id);
                    }
                    if let (Some(rows), Some(preset)) = (&section.rows, argument("add")) {
                        let preset = preset.parse().ok().and_then(|index: usize| rows.presets.get(index));
                        new_row = values.add_row(section, preset.map_or(&[], |(_, values)| values));
                    }
                }
            }
        }
        let stays = is_expired || posted.contains_key("add") || posted.contains_key("remove");
        if stays && version == self.version {
            let message = if is_expired { SECRETS_EXPIRED } else { "" };
            let extras = PageExtras { message, new_row: new_row.as_deref(), problems: &[] };
            return EditorStep::Page(StatusCode::OK, self.render(state, &extras));
        }
        self.finish(state, EditorStep::Check)
    }

    /// Turns the input into a draft, unless it changes nothing or the settings were changed meanwhile.
    fn finish(&self, mut state: FormState, step: fn(SettingsDraft) -> EditorStep) -> EditorStep {
        let (before, masked) = match &mut state.input {
            FormInput::Text(text) => (state.base.clone(), text.clone()),
            FormInput::Forms(values) => {
                values.remove_blank_rows();
                let mut document: DocumentMut = state.base.parse().unwrap_or_default();
                let shown = self.read(&document);
                edit::name_secret_places(&mut document);
                let before = document.to_string();
                FormChange { before: &shown, after: values }.apply(&mut document);
                (before, document.to_string())
            }
        };
        if state.version != self.version {
            let view = if matches!(state.input, FormInput::Text(_)) { "text" } else { "" };
            let editor = self.show(&EditorQuery { view: view.to_owned() });
            let page = ConflictView {
                theirs: self.diff(&state.base, self.current),
                yours: self.diff(&before, &masked),
                editor,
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

    fn render(&self, state: FormState, extras: &PageExtras<'_>) -> String {
        let draft = if state.typed.is_empty() { String::new() } else { hold(state.clone()) };
        let in_text = |problem: &FormProblem| {
            let line = problem.line.map(|line| format!("Line {line}"));
            let place = line.into_iter().chain(Some(problem.key.clone()).filter(|key| !key.is_empty()));
            let place = place.collect::<Vec<_>>().join(", ");
            ProblemView {
                target: "settings-text".to_owned(),
                place,
                reason: view::with_quotes(&problem.reason),
            }
        };
        let (problems, text, cards): (Vec<_>, _, _) = match &state.input {
            FormInput::Text(text) => {
                (extras.problems.iter().map(in_text).collect(), Some(text.as_str()), Vec::new())
            }
            FormInput::Forms(values) => {
                let problems: Vec<_> =
                    extras.problems.iter().map(|problem| view::locate(values, problem, self.mode)).collect();
                let cards =
                    CardSource { values, mode: self.mode, problems: &problems, new_row: extras.new_row }
                        .cards();
                (problems, None, cards)
            }
        };
        let (version, base) = (state.version, BASE64URL_NOPAD.encode(state.base.as_bytes()));
        EditorView {
            editor: self,
            version,
            base,
            draft,
            message: extras.message,
            problems: &problems,
            text,
            cards,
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

/// Warns of each list that a change leaves empty, and of the end of the default community.
fn removals(before: &str, after: &str) -> Vec<String> {
    let [before, after] =
        [before, after].map(|text| FormValues::read(&text.parse().unwrap_or_default(), false));
    let emptied = SECTIONS
        .into_iter()
        .filter(|list| !before.row_ids(list).is_empty() && after.row_ids(list).is_empty());
    let mut warnings: Vec<_> =
        emptied.map(|list| format!("This removes every entry under “{}”.", list.title)).collect();
    let has = |values: &FormValues, list| !values.row_ids(list).is_empty();
    if has(&before, &NETWORKS) && !has(&before, &SNMP) && has(&after, &SNMP) {
        let text = "Until now Quire used the community “public”. If printers need it, it must be among the credentials.";
        warnings.push(text.to_owned());
    }
    warnings
}

/// Keeps a form's state on the server, and returns its key.
fn hold(state: FormState) -> String {
    DRAFTS.limit(MAX_DRAFTS_PER_LOGIN - 1, |other| other.owner == state.owner);
    DRAFTS.insert(Arc::new(state)).unwrap_or_default()
}

#[cfg(test)]
mod tests;

//! The form of a change that alters bills. Its first button shows the effect, and only the second one makes the change.

use askama::Template;
use axum::extract::rejection::FormRejection;
use axum::extract::{Form, FromRequest, Request};
use axum::http::Method;
use quire_admin::billing::changes::ChangeDate;
use quire_admin::billing::effect::{BillEffect, BilledPages};
use quire_admin::billing::percent::ColorPercent;
use quire_admin::billing::typed_meters::parse_count;
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_web::{Notice, grouped_signed};

use crate::console::frame::PageFrame;
use crate::console::job_view::return_href;
use crate::console::pages::{FormResult, render, render_again};

/// The name of the checkboxes of [`ChangeForm::picks`].
pub(super) const PICK: &str = "pick";

/// What a user typed into a [`ChangeForm`], or the query that opens it.
pub(super) struct ChangeInput {
    values: Vec<(String, String)>,
    /// The form was opened and not posted, so it is only shown.
    pub(super) is_new: bool,
    pub(super) is_preview: bool,
}

impl<S: Send + Sync> FromRequest<S> for ChangeInput {
    type Rejection = FormRejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, FormRejection> {
        let is_new = request.method() != Method::POST;
        let Form(mut values) = Form::<Vec<(String, String)>>::from_request(request, state).await?;
        let is_preview = values.extract_if(.., |(name, _)| name == "preview").count() > 0;
        Ok(ChangeInput { values, is_new, is_preview })
    }
}

impl ChangeInput {
    /// All values of a field, also empty ones.
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.values.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.trim())
    }

    /// The first value of a field that is not empty.
    pub(super) fn text<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).find(|value| !value.is_empty())
    }

    pub(super) fn count(&self, name: &str) -> Result<Option<u64>, ActionError> {
        self.text(name)
            .map(parse_count)
            .transpose()
            .map_err(|why| ActionError::invalid(why).naming_field(name))
    }

    pub(super) fn percent(&self, name: &str) -> Result<Option<ColorPercent>, ActionError> {
        let percent = self.text(name).map(str::parse::<ColorPercent>).transpose();
        percent.map_err(|why| ActionError::invalid(why).naming_field(name))
    }

    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.text(name).and_then(|value| value.parse().ok())
    }

    /// When the change takes effect, from the field `date`.
    pub(super) fn date(&self) -> ChangeDate<'_> {
        ChangeDate { from: self.text("date"), preview: self.is_preview, now: clock::now() }
    }

    /// Gives a field a default value, unless it was sent.
    pub(super) fn suggest(&mut self, name: &str, value: impl ToString) {
        if self.all(name).next().is_none() {
            self.values.push((name.to_owned(), value.to_string()));
        }
    }

    /// Like [`Self::suggest`], for a field with several values.
    pub(super) fn suggest_all(&mut self, name: &str, values: impl Iterator<Item = String>) {
        if self.all(name).next().is_none() {
            self.values.extend(values.map(|value| (name.to_owned(), value)));
        }
    }

    pub(super) fn is_picked(&self, value: &str) -> bool {
        self.all(PICK).any(|picked| picked == value)
    }
}

/// A checkbox for one of the things that a change may include.
pub(super) struct ChangePick {
    pub(super) value: String,
    pub(super) label: String,
    pub(super) details: String,
}

/// A text field, a day, or a list of choices.
pub(super) struct ChangeField {
    name: &'static str,
    label: &'static str,
    hint: String,
    choices: Vec<(String, String)>,
    is_day: bool,
}

impl ChangeField {
    pub(super) fn text(name: &'static str, label: &'static str, hint: &str) -> Self {
        ChangeField { name, label, hint: hint.to_owned(), choices: Vec::new(), is_day: name == "date" }
    }

    /// A day that may stay empty, unlike the field `date`.
    pub(super) fn day(name: &'static str, label: &'static str, hint: &str) -> Self {
        ChangeField { is_day: true, ..Self::text(name, label, hint) }
    }

    pub(super) fn select<T: ToString>(
        name: &'static str,
        label: &'static str,
        choices: impl IntoIterator<Item = (T, T)>,
    ) -> Self {
        let choices =
            choices.into_iter().map(|(value, label)| (value.to_string(), label.to_string())).collect();
        ChangeField { choices, ..Self::text(name, label, "") }
    }
}

/// The texts and fields of a form. Input values without a field are passed on as hidden inputs.
#[derive(Default)]
pub(super) struct ChangeForm {
    pub(super) title: String,
    pub(super) about: String,
    /// The name and the details of each thing that changes, where the title cannot name them.
    pub(super) subjects: Vec<(String, String)>,
    /// Why the change looks like a mistake.
    pub(super) warning: Option<String>,
    pub(super) fields: Vec<ChangeField>,
    pub(super) picks: Vec<ChangePick>,
    /// The page to return to, unless the input names another as `back`.
    pub(super) back: String,
    /// The notice after the change.
    pub(super) done: String,
    /// The URL that the confirmed form is posted to, if not its own.
    pub(super) action: Option<String>,
    /// Why the effect cannot be shown.
    pub(super) unknown_effect: Option<&'static str>,
}

#[derive(Template)]
#[template(path = "change_form.html")]
struct ChangePage {
    frame: PageFrame,
    change: ChangeForm,
    input: ChangeInput,
    effects: Option<Vec<BillEffect>>,
    problem: String,
    /// A meter looks like a typo, so the page offers to confirm it.
    is_doubted: bool,
}

impl ChangePage {
    /// The input values that no visible field holds.
    fn hidden_values(&self) -> Vec<&(String, String)> {
        let is_visible = |name: &str| {
            ["confirm", PICK].contains(&name) || self.change.fields.iter().any(|field| field.name == name)
        };
        self.input.values.iter().filter(|(name, _)| !is_visible(name)).collect()
    }

    /// The label and the text of each field that was filled in.
    fn entered(&self) -> Vec<(&str, String)> {
        let entered = self.change.fields.iter().filter_map(|field| {
            let value = self.input.text(field.name)?;
            let choice = field.choices.iter().find(|(choice, _)| choice == value);
            let text = choice.map_or(value, |(_, label)| label.as_str());
            Some((field.label, if field.is_day { typed_day(text) } else { text.to_owned() }))
        });
        entered.collect()
    }
}

/// Formats a typed day as pages show days. Words such as `today` stay as they are.
fn typed_day(text: &str) -> String {
    text.parse().map_or_else(|_| text.to_owned(), quire_web::date::civil)
}

/// The change of a bill's pages, with its sign.
fn difference(effect: &BillEffect) -> String {
    let total = |pages: Option<BilledPages>| pages.map_or(0, |pages| pages.total);
    let before = total(effect.before);
    let after = total(effect.after);
    format!("{}{}", if after > before { "+" } else { "" }, grouped_signed(&after.saturating_sub(before)))
}

/// The change of a bill's amount, with its sign. Empty if there are no amounts, or if their currencies differ.
fn amount_difference(effect: &BillEffect) -> String {
    let both = [&effect.amount_before, &effect.amount_after];
    let Some(currency) = both.into_iter().flatten().next().map(|sum| &sum.currency) else {
        return String::new();
    };
    if both.into_iter().flatten().any(|sum| sum.currency != *currency) {
        return String::new();
    }

    let before = effect.amount_before.as_ref().map(|sum| sum.amount).unwrap_or_default();
    let after = effect.amount_after.as_ref().map(|sum| sum.amount).unwrap_or_default();
    let sign = if after > before { "+" } else { "" };
    format!("{sign}{} {currency}", after.plus(before.negated()).shown(currency))
}

impl ChangeForm {
    /// Redirects to `back` once the change is made. Otherwise shows the form, with the effect of the change or the
    /// reason for refusing it. `outcome` is `None` for a new form.
    pub(super) fn respond(
        mut self,
        frame: PageFrame,
        input: ChangeInput,
        outcome: Option<Result<Vec<BillEffect>, ActionError>>,
    ) -> FormResult {
        if let Some(back) = input.text("back").and_then(return_href) {
            self.back = back.to_owned();
        }

        let page = ChangePage {
            frame,
            change: self,
            input,
            effects: None,
            problem: String::new(),
            is_doubted: false,
        };

        match outcome.transpose() {
            Ok(Some(_)) if !page.input.is_preview => {
                Ok(Notice::success(page.change.done).redirect(&page.change.back))
            }
            Ok(effects) => render(&ChangePage { effects, ..page }),
            Err(error) => {
                let has_meter = page.change.fields.iter().any(|field| field.name == "total");
                let is_doubted = has_meter && matches!(error, ActionError::Conflict(_));
                let error = page
                    .change
                    .fields
                    .iter()
                    .fold(error, |error, field| error.with_label(field.name, field.label));
                render_again(error, |problem| ChangePage { problem, is_doubted, ..page })
            }
        }
    }
}

//! The form that confirms the replacements which sites have reported, for a whole fleet at once.

use quire_admin::billing::replacements::confirm::{
    OUTDATED, ReplacementLine, proposed_replacements, record_replacements,
};
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_web::{counted, grouped};

use crate::console::change_form::{ChangeField, ChangeForm, ChangeInput, ChangePick, PICK};
use crate::console::job_view::return_href;
use crate::console::pages::{FormResult, refuse_at};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

const PATH: &str = "/usage/replacements";
const CHECKS_HREF: &str = "/usage/checks";
/// The most replacements in one form, whose body has a limit. The form says that the rest is for the next one.
const MAX_PICKS: usize = 1_000;
/// The hidden field that tells an empty selection from none.
const PICKED: &str = "picked";

const ABOUT: &str = "Each old machine is billed up to its last meter, and its base fee ends before the day of the replacement. \
                     The new one inherits its prices and cost centre. For another day or other meters, choose Confirm on that \
                     machine's finding.";

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get(PATH, RouteAccess::Operator, confirm).post(PATH, RouteAccess::Operator, confirm)
}

/// The choice whether to give the credits of late replacements.
pub(super) fn credit_field() -> ChangeField {
    let choices = [("false", "Credit it on the next bill"), ("true", "Do not credit it")];
    ChangeField::select("no_credit", "What final bills charged too much", choices)
}

fn replacements(count: usize) -> String {
    counted(&(count as u64), "replacement")
}

/// The form for the open replacements `lines`, of which `chosen` are selected. `more` are beyond [`MAX_PICKS`].
fn form_of(lines: &[ReplacementLine], chosen: &[ReplacementLine], more: usize) -> ChangeForm {
    let mut about = ABOUT.to_owned();
    if !chosen.is_empty() && chosen.len() < lines.len() {
        about += &format!(" Not selected, and listed below: {}.", replacements(lines.len() - chosen.len()));
    }
    if more > 0 {
        about += &format!(" Confirm these first, and then the other {}.", grouped(&(more as u64)));
    }

    let doubted = chosen.iter().filter(|line| line.replacement.doubt.is_some()).count();
    let pick = |line: &ReplacementLine| ChangePick {
        value: line.key.clone(),
        label: line.name(),
        details: line.details(),
    };

    ChangeForm {
        title: "Confirm replacements".to_owned(),
        about,
        warning: (doubted > 0).then(|| format!("Read the remark on {} first.", replacements(doubted))),
        picks: lines.iter().map(pick).collect(),
        back: CHECKS_HREF.to_owned(),
        done: format!("Confirmed {}. The open bills include the change.", replacements(chosen.len())),
        ..ChangeForm::default()
    }
}

async fn confirm(caller: AdminCaller, mut input: ChangeInput) -> FormResult {
    let now = clock::now();
    let site = input.text("site").map(str::to_owned);
    let customer = input.text("customer").map(str::to_owned);
    let mut lines = proposed_replacements(&caller.store, site, customer, now).await?;
    if lines.is_empty() {
        let back = input.text("back").and_then(return_href).unwrap_or(CHECKS_HREF);
        return refuse_at(
            back,
            ActionError::conflict("no replacement is left to confirm, so nothing is saved"),
        );
    }

    let more = lines.len().saturating_sub(MAX_PICKS);
    lines.truncate(MAX_PICKS);

    // Nothing is saved that the user has not seen.
    let is_first = input.text(PICKED).is_none();
    if is_first {
        input.is_preview = true;
        input.suggest(PICKED, true);
        let undoubted = lines.iter().filter(|line| line.replacement.doubt.is_none());
        input.suggest_all(PICK, undoubted.map(|line| line.key.clone()));
    }

    let chosen: Vec<ReplacementLine> =
        lines.iter().filter(|line| input.is_picked(&line.key)).cloned().collect();
    let mut form = form_of(&lines, &chosen, more);
    if lines.iter().any(|line| line.replacement.credit.is_some()) {
        input.suggest("no_credit", false);
        form.fields.push(credit_field());
    }

    let mut to_record = chosen.clone();
    if input.flag("no_credit") == Some(true) {
        to_record.iter_mut().for_each(|line| line.replacement.credit = None);
    }

    let outcome = if input.is_new || is_first && chosen.is_empty() {
        None
    } else if chosen.len() < input.all(PICK).count() {
        Some(Err(ActionError::conflict(OUTDATED)))
    } else if chosen.is_empty() {
        Some(Err(ActionError::invalid("select at least one replacement")))
    } else {
        Some(Box::pin(record_replacements(&caller.store, &to_record, input.is_preview, now)).await)
    };

    if matches!(outcome, Some(Ok(_))) {
        form.subjects = chosen.iter().map(|line| (line.name(), line.details())).collect();
    }
    form.respond(caller.frame(), input, outcome)
}

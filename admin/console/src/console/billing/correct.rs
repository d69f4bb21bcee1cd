//! The form that corrects the pages which a machine's former mono and colour meters counted.

use axum::extract::Path;
use quire_admin::billing::split::correction::{SplitCorrection, correct_split};
use quire_admin::billing::typed_meters::metered_device;
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_web::counted;

use crate::console::billing::machines::form_of;
use crate::console::change_form::{ChangeField, ChangeInput};
use crate::console::pages::FormResult;
use crate::console::{AdminCaller, RouteAccess, RouteTable};

const PATH: &str = "/sites/{site}/devices/{device}/correct";
const ABOUT: &str = "Use this after wrong monochrome and colour meters were learned again. Pages that were counted with \
                     swapped meters are exchanged, and those of other wrong meters are divided in the ratio of the present \
                     ones. For a final bill, the next one gets a credit or charge.";
const NOTHING_LEFT: &str =
    "nothing is left to correct. If this machine's meters are wrong, learn them again first";

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get(PATH, RouteAccess::Operator, correct).post(PATH, RouteAccess::Operator, correct)
}

async fn correct(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    input: ChangeInput,
) -> FormResult {
    let device = metered_device(&caller.store, &site, &id).await?;
    let choices = [("true", "All of this model at the site"), ("false", "Only this one")];
    let fields = vec![ChangeField::select("whole_model", "Machines", choices)];
    let mut form = form_of(&device, "Correct the pages", ABOUT, fields);
    if input.is_new {
        return form.respond(caller.frame(), input, None);
    }

    let whole_model = input.flag("whole_model") == Some(true);
    let correction = SplitCorrection { site, device: device.id, whole_model, preview: input.is_preview };
    let effects =
        Box::pin(correct_split(&caller.store, &correction, clock::now())).await.and_then(|outcome| {
            if outcome.machines.is_empty() {
                return Err(ActionError::invalid(NOTHING_LEFT));
            }

            form.done = format!(
                "The pages of {} are corrected.",
                counted(&(outcome.machines.len() as u64), "machine")
            );
            form.warning = outcome.warning;
            form.subjects = outcome
                .machines
                .into_iter()
                .map(|machine| (machine.name, machine.changes.join(" ")))
                .collect();
            Ok(outcome.effects)
        });
    form.respond(caller.frame(), input, Some(effects))
}

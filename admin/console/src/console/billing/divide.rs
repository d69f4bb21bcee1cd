//! The form that divides a machine's unclassified pages into mono and colour, in the ratio of its meters.
//!
//! The exact numbers cannot be known afterwards, because that takes both meters at both ends of the period.

use axum::extract::Path;
use quire_admin::billing::changes::{MachineChange, MachineChangeKind, change_machine};
use quire_admin::billing::typed_meters::{latest_meters, metered_device};
use quire_admin::clock;
use quire_admin::model::ActionError;

use crate::console::billing::machines::form_of;
use crate::console::change_form::{ChangeField, ChangeInput};
use crate::console::pages::FormResult;
use crate::console::{AdminCaller, RouteAccess, RouteTable};

const PATH: &str = "/sites/{site}/devices/{device}/divide";
const ABOUT: &str = "Pages that only the total has counted are billed in the ratio of these two meters. That is an \
                     estimate, and the statement says so. It holds for the open and later bills, until you change the \
                     machine's billing meters. Pages that Quire reads as monochrome or colour are billed as read.";

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get(PATH, RouteAccess::Operator, divide).post(PATH, RouteAccess::Operator, divide)
}

/// The colour meter's part of both, to the nearest percent.
fn color_percent(input: &ChangeInput) -> Result<u8, ActionError> {
    let meter = |name| {
        let missing = || ActionError::Invalid("type in a number".to_owned()).in_field(name);
        input.count(name)?.map(u128::from).ok_or_else(missing)
    };
    let mono = meter("mono")?;
    let color = meter("color")?;

    let total = mono + color;
    let percent = (color * 100 + total / 2).checked_div(total).and_then(|percent| percent.try_into().ok());
    percent
        .ok_or_else(|| ActionError::Invalid("one of the meters must be above 0".to_owned()).in_field("mono"))
}

async fn divide(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    mut input: ChangeInput,
) -> FormResult {
    let store = &caller.store;
    let device = metered_device(store, &site, &id).await?;

    let fields = vec![
        ChangeField::text(
            "mono",
            "Monochrome meter",
            "From the machine's counter page, or an agreed share such as 80.",
        ),
        ChangeField::text("color", "Colour meter", "With 0, all these pages are billed as monochrome."),
    ];
    let mut form = form_of(&device, "Divide the pages", ABOUT, fields);

    if input.is_new {
        let latest = latest_meters(store, &device).await?;
        if let Some((mono, color)) = latest.and_then(|latest| latest.counters.mono.zip(latest.counters.color))
        {
            input.suggest("mono", mono);
            input.suggest("color", color);
        }
        return form.respond(caller.frame(), input, None);
    }

    let percent = match color_percent(&input) {
        Ok(percent) => percent,
        Err(error) => return form.respond(caller.frame(), input, Some(Err(error))),
    };
    let ratio = format!("{} % monochrome and {percent} % colour", 100 - percent);
    form.done = format!("Saved. The unclassified pages of {} are billed as {ratio}.", device.title);
    form.subjects = vec![("Unclassified pages".to_owned(), ratio)];

    let change = MachineChange {
        site,
        device: device.id,
        kind: MachineChangeKind::Meters,
        unclassified_color_percent: Some(percent),
        preview: input.is_preview,
        ..MachineChange::default()
    };
    let outcome = Box::pin(change_machine(store, &change, clock::now())).await;
    form.respond(caller.frame(), input, Some(outcome))
}

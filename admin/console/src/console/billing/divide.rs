//! The form that divides a machine's unclassified pages into mono and colour, in the ratio of its meters.
//!
//! The exact numbers cannot be known afterwards, because that takes both meters at both ends of the period.

use axum::extract::Path;
use quire_admin::billing::changes::{MachineChange, MachineChangeKind, change_machine};
use quire_admin::billing::percent::ColorPercent;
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

/// The colour share, from two meters or from percentages.
fn color_percent(input: &ChangeInput) -> Result<ColorPercent, ActionError> {
    let invalid = |name: &str, why: &str| ActionError::invalid(why).naming_field(name);
    let is_percent = |name: &str| {
        let has_sign = input.text(name).is_some_and(|text| text.contains('%'));
        has_sign || (input.count(name).is_err() && input.percent(name).is_ok())
    };

    if !is_percent("mono") && !is_percent("color") {
        let meter = |name| input.count(name)?.ok_or_else(|| invalid(name, "type in a number"));
        let percent = ColorPercent::from_meters(meter("mono")?, meter("color")?);
        return percent.ok_or_else(|| invalid("mono", "one of the meters must be above 0"));
    }

    // The other field may still hold the suggested meter.
    let percent = |name: &str| match input.count(name) {
        Ok(Some(101..)) => Ok(None),
        _ => input.percent(name),
    };
    match (percent("mono")?.map(ColorPercent::rest), percent("color")?) {
        (Some(percent), None) | (None, Some(percent)) => Ok(percent),
        (Some(by_mono), Some(percent)) if by_mono == percent => Ok(percent),
        _ => Err(invalid("color", "the two percentages must add up to 100: correct one, or leave it empty")),
    }
}

async fn divide(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    mut input: ChangeInput,
) -> FormResult {
    let store = &caller.store;
    let device = metered_device(store, &site, &id).await?;

    let fields = vec![
        ChangeField::text("mono", "Monochrome meter", "From the machine's counter page."),
        ChangeField::text(
            "color",
            "Colour meter",
            "Or an agreed share, such as 21.5%. With 0, all these pages are billed as monochrome.",
        ),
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
    let ratio = format!("{} monochrome and {percent} colour", percent.rest());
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

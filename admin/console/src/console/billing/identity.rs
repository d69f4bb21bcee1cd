//! The previews of a merge, a split and an undo. Each receives the form of its job, shows the effect on the bills, and
//! then lets the user send that form on.

use axum::extract::Path;
use quire_admin::clock;
use quire_admin::intake::{DecisionEffect, preview_merge, preview_split, preview_undo};
use quire_admin::jobs::{device_parts, site_status};
use quire_admin::model::href::site_href;
use quire_admin::model::{ActionError, SiteLine};
use quire_web::JsonRow;

use crate::console::change_form::{ChangeForm, ChangeInput};
use crate::console::pages::{FormResult, find_device, find_site, refuse_at};
use crate::console::{AdminCaller, PageError, RouteAccess, RouteTable};

const MERGE_EXPLANATION: &str = "They will count as one printer from their first readings on. Pages that final bills had twice are credited.";
const SPLIT_EXPLANATION: &str =
    "Each of the two devices is billed for its own readings, from the first one on.";
/// How many of a decision's devices the preview names.
const MAX_NAMED_DEVICES: usize = 10;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .post("/sites/{site}/merge", RouteAccess::Operator, merge)
        .post("/sites/{site}/split", RouteAccess::Operator, split)
        .post("/sites/{site}/undo", RouteAccess::Operator, undo)
}

/// The devices with these ids, without those that the Web Admin does not know.
async fn device_rows(caller: &AdminCaller, site: &str, ids: &[&str]) -> Result<Vec<JsonRow>, PageError> {
    let mut rows = Vec::new();
    for id in ids.iter().take(MAX_NAMED_DEVICES) {
        if let Some(line) = find_device(caller, site, id).await? {
            rows.push(JsonRow::of(&line));
        }
    }
    Ok(rows)
}

/// The facts that distinguish a device, or a part of its readings, from others.
fn describe_identity(row: &JsonRow) -> String {
    let serial = if row.known("serial") {
        format!("Serial number {}", row.text("serial"))
    } else {
        "No serial number".to_owned()
    };

    let others = [
        ("equipment ID ", row.text("equipment_id")),
        ("MAC ", row.text("mac")),
        ("address ", row.text("address")),
        ("location ", row.text("location")),
        ("total meter ", row.number("counters.total")),
    ];
    let known = others.into_iter().filter(|(_, value)| !value.is_empty());
    known.fold(serial, |text, (label, value)| format!("{text}, {label}{value}"))
}

/// The warning against merging two devices that report different makes, models or serial numbers.
fn mismatch_warning(devices: &[JsonRow]) -> Option<String> {
    let [one, other] = devices else { return None };
    let differs = |key: &str| {
        one.known(key) && other.known(key) && !one.text(key).eq_ignore_ascii_case(&other.text(key))
    };
    let facts = [("vendor", "make"), ("model", "model"), ("serial", "serial number")];
    let differing: Vec<&str> =
        facts.iter().filter(|(key, _)| differs(key)).map(|(_, label)| *label).collect();
    if differing.is_empty() {
        return None;
    }

    Some(format!(
        "These look like two different printers. They differ in: {}. Merge them only if one printer is listed twice.",
        differing.join(", ")
    ))
}

fn form_of(title: &str, about: &str, devices: &[JsonRow]) -> ChangeForm {
    ChangeForm {
        title: title.to_owned(),
        about: about.to_owned(),
        subjects: devices.iter().map(|row| (row.heading(), describe_identity(row))).collect(),
        ..ChangeForm::default()
    }
}

fn respond(
    caller: &AdminCaller,
    site: &SiteLine,
    mut input: ChangeInput,
    form: ChangeForm,
    effect: Result<DecisionEffect, ActionError>,
) -> FormResult {
    let href = site_href(&site.name);
    let back = format!("{href}/duplicates");
    let (effects, unknown_effect) = match effect {
        Ok(DecisionEffect::Known(effects)) => (effects, None),
        Ok(DecisionEffect::Unknown(reason)) => (Vec::new(), Some(reason)),
        Err(error) => return refuse_at(&back, error),
    };

    input.is_preview = true;
    let form = ChangeForm { action: Some(format!("{href}/jobs")), back, unknown_effect, ..form };
    form.respond(caller.frame(), input, Some(Ok(effects)))
}

async fn merge(caller: AdminCaller, Path(name): Path<String>, input: ChangeInput) -> FormResult {
    let site = find_site(&caller, &name).await?;
    let devices: Vec<&str> = input.all("target").collect();
    let effect = match devices[..] {
        [one, other] => Box::pin(preview_merge(&caller.store, &name, [one, other], clock::now())).await,
        _ => Err(ActionError::invalid("choose exactly two devices to merge")),
    };

    let rows = device_rows(&caller, &name, &devices).await?;
    let form = ChangeForm {
        warning: mismatch_warning(&rows),
        ..form_of("Merge two devices", MERGE_EXPLANATION, &rows)
    };
    respond(&caller, &site, input, form, effect)
}

async fn split(caller: AdminCaller, Path(name): Path<String>, input: ChangeInput) -> FormResult {
    let site = find_site(&caller, &name).await?;
    let faces: Vec<&str> = input.all("detail").collect();
    let effect = match input.text("target") {
        Some(device) => Box::pin(preview_split(&caller.store, &name, device, &faces, clock::now())).await,
        None => Err(ActionError::invalid("choose the device to split")),
    };

    let device = input.text("target").unwrap_or_default();
    let mut form = form_of("Split a device", SPLIT_EXPLANATION, &[]);
    if effect.is_ok() {
        let rows = device_rows(&caller, &name, &[device]).await?;
        form.subjects.extend(rows.iter().map(|row| (row.heading(), describe_identity(row))));
        for part in device_parts(&caller.store, site.key, device).await? {
            let heading = if faces.contains(&part.evidence.as_str()) {
                "Readings that are split off"
            } else {
                "Readings that stay"
            };
            form.subjects.push((heading.to_owned(), describe_identity(&JsonRow::of(&part))));
        }
    }

    respond(&caller, &site, input, form, effect)
}

async fn undo(caller: AdminCaller, Path(name): Path<String>, input: ChangeInput) -> FormResult {
    let site = find_site(&caller, &name).await?;
    let report = site_status(&caller.store, site.key).await?.and_then(|status| status.report);
    let decisions = report.map(|report| report.decisions).unwrap_or_default();
    let id = input.text("target").and_then(|id| id.parse::<u64>().ok());
    let Some(decision) = decisions.iter().find(|decision| Some(decision.id) == id) else {
        let error = ActionError::conflict("this decision is no longer in force");
        return refuse_at(&format!("{}/duplicates", site_href(&site.name)), error);
    };

    let (title, about) = match decision.what.split(' ').next() {
        Some("merged") => ("Undo a merge", SPLIT_EXPLANATION),
        Some("split") => ("Undo a split", MERGE_EXPLANATION),
        _ => ("Undo a decision", "The devices are listed for review again."),
    };

    // Which readings move back depends on all of the device's faces.
    let store = caller.store.with_past();
    let effect = Box::pin(preview_undo(&store, &name, decision, &decisions, clock::now())).await;

    let ids: Vec<&str> = decision.devices.iter().map(String::as_str).collect();
    let form = form_of(title, about, &device_rows(&caller, &name, &ids).await?);
    respond(&caller, &site, input, form, effect)
}

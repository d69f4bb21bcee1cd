//! The correction of pages that wrong mono and colour meters counted.
//!
//! An open period gets an adjustment in pages. A final one stays as it is, and the next bill gets the difference: in money
//! at the final period's prices, or in pages if it had none.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use quire_web::counted;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::adjustments::rows::{self as adjustment_rows, AdjustmentRow};
use crate::billing::calendar::{SiteBilling, SitePeriod};
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::ledger::rows::DeviceRange;
use crate::billing::machine::own_meters;
use crate::billing::pages::BillingMeters;
use crate::billing::prices::bill::price_of_correction;
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::billing::split::history::SplitHistory;
use crate::billing::split::review::{self, DeviceSplit};
use crate::billing::typed_meters::{MeteredDevice, metered_device};
use crate::billing::usage::UsageLine;
use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::store::AdminStore;

/// The machines whose earlier pages are corrected by their present meters.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct SplitCorrection {
    /// The site's name
    pub site: String,
    /// The device's id or serial number
    pub device: String,
    /// Also the site's other machines of this model whose check is open
    #[arg(long)]
    #[serde(default)]
    pub whole_model: bool,
    /// Only show the effect on the bills
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// What a correction does.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct CorrectionOutcome {
    /// Empty if nothing is left to correct.
    pub machines: Vec<CorrectedMachine>,
    /// Why the correction may itself be wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The open bills that differ.
    pub effects: Vec<BillEffect>,
}

/// What a correction does for one machine.
#[derive(Debug, Serialize, ToSchema)]
pub struct CorrectedMachine {
    /// Its serial number, or else its device's id.
    pub name: String,
    /// One sentence for each change.
    pub changes: Vec<String>,
}

/// A device whose meters were relearned.
struct RelearnedDevice {
    split: DeviceSplit,
    history: SplitHistory,
    /// The pages to move from mono to colour, including those that were moved before, by the index of their period.
    to_color: BTreeMap<usize, i64>,
}

/// Corrects the pages and the colour percentage that a machine has from its former meters.
///
/// # Errors
/// [`ActionError`] for an unknown site or device, or if a period became final meanwhile.
pub async fn correct_split(
    store: &AdminStore,
    correction: &SplitCorrection,
    now: Millis,
) -> Result<CorrectionOutcome, ActionError> {
    let chosen = metered_device(store, &correction.site, &correction.device).await?;
    let mut devices = relearned_devices(store, &chosen, correction.whole_model).await?;
    let periods = Box::pin(count_wrong_pages(store, &chosen.site, &mut devices, now)).await?;

    let mut change = BillChange::begin(store, &|site| site.key == chosen.site.key, now).await?;
    let Some(site) = change.sites.first().filter(|site| site.ended_ms == chosen.site.ended_ms).cloned()
    else {
        return Err(ActionError::conflict("a bill of this site has just become final: try again"));
    };

    let mut outcome = CorrectionOutcome::default();
    for (id, device) in &devices {
        let mut changes = Vec::new();
        for (n, to_color) in &device.to_color {
            let is_estimate = device.history.is_estimate();
            changes.extend(correct_period(&mut change, &periods[*n], id, *to_color, is_estimate).await?);
        }
        changes.extend(correct_percent(&mut change, &site, id, device).await?);

        if changes.is_empty() && !device.split.needs_review {
            continue;
        }
        if changes.is_empty() {
            changes.push("No billed page changes.".to_owned());
        }

        review::settle(&mut change.tx, site.key, id, device.split.state.relearned_ms).await?;
        let detail = format!("device {id}: {}", changes.join(" "));
        store.audit_site_in(&mut change.tx, site.key, "billing.adjust", &detail).await?;

        // The warning is on the page of the chosen machine. Another's share is quoted only with its name.
        let name = device.split.serial.as_ref().unwrap_or(id);
        if device.split.state.is_unproven && (*id == chosen.id || outcome.warning.is_none()) {
            let machine = if *id == chosen.id { String::new() } else { format!(" of {name}") };
            outcome.warning = Some(format!(
                "The present meters{machine} are not proven. They say that {} of all pages are colour. If that is wrong, so is \
                 this correction: prove them first, with Learn the meters.",
                device.history.share
            ));
        }
        outcome.machines.push(CorrectedMachine { name: name.clone(), changes });
    }

    outcome.effects = change.finish(correction.preview).await?;
    Ok(outcome)
}

async fn relearned_devices(
    store: &AdminStore,
    chosen: &MeteredDevice,
    whole_model: bool,
) -> Result<BTreeMap<String, RelearnedDevice>, ActionError> {
    let site = chosen.site.key;
    let splits = review::load(&mut *store.read.acquire().await?, site).await?;
    let model = splits.get(&chosen.id).filter(|_| whole_model).map(|split| split.model.clone());

    let mut devices = BTreeMap::new();
    for (id, split) in splits {
        let is_selected = id == chosen.id || (split.needs_review && model.as_ref() == Some(&split.model));
        if is_selected
            && split.state.relearned_ms > 0
            && (store.is_unrestricted() || store.sees_device(site, &id).await?)
        {
            let history = SplitHistory::load(&mut store.read.begin().await?, site, &id).await?;
            devices.insert(id, RelearnedDevice { split, history, to_color: BTreeMap::new() });
        }
    }
    Ok(devices)
}

/// Fills in each device's pages to move, and returns the site's periods in scope.
async fn count_wrong_pages(
    store: &AdminStore,
    site: &SiteBilling,
    devices: &mut BTreeMap<String, RelearnedDevice>,
    now: Millis,
) -> Result<Vec<SitePeriod>, ActionError> {
    let query =
        UsageQuery { site: Some(site.name.clone()), ..UsageQuery::new(UsagePeriod::Since(Millis(0))) };
    let mut report = usage_report(store, &query, now).await?;
    report.sites.retain(|period| period.site.key == site.key && !devices.is_empty());

    for n in 0..report.sites.len() {
        let mut count = |line: UsageLine| {
            if let Some(device) = devices.get_mut(&line.id) {
                let pages = if line.managed { device.history.pages_to_color(&line) } else { 0 };
                let sum = device.to_color.entry(n).or_default();
                *sum = sum.saturating_add(pages);
            }
            Ok::<(), AdminStoreError>(())
        };
        report.site_lines(n, DeviceRange::ALL, &mut count).await?;
    }
    Ok(report.sites)
}

/// Adds the adjustment that a period still lacks, and describes it.
async fn correct_period(
    change: &mut BillChange,
    billed: &SitePeriod,
    device: &str,
    mut to_color: i64,
    is_estimate: bool,
) -> Result<Option<String>, ActionError> {
    let site = billed.site.key;
    if !billed.is_late {
        to_color -= adjustment_rows::moved_to_color(&mut change.tx, site, device, billed.period).await?;
    }
    if to_color == 0 {
        return Ok(None);
    }

    let reason = format!(
        "Meters corrected for {}: {} from {}{}",
        billed.period.days(&billed.zone),
        counted(&to_color.unsigned_abs(), "page"),
        if to_color > 0 { "monochrome to colour" } else { "colour to monochrome" },
        if is_estimate { ", by estimate" } else { "" },
    );
    let open =
        if billed.is_final { billed.site.open_period_of(billed.customer_key) } else { Some(billed.clone()) };
    let Some(open) = open.filter(|_| !billed.is_late) else {
        let customer = billed.customer.as_deref().unwrap_or_default();
        return Ok(Some(format!(
            "{reason}. This goes on no bill, because {customer} gets no further one for this site: settle it yourself."
        )));
    };

    let mut row = AdjustmentRow {
        period_ms: open.period.from.0.cast_signed(),
        reason: &reason,
        corrected_ms: Some(billed.period.from.0.cast_signed()),
        to_color,
        ..AdjustmentRow::default()
    };
    let how = match price_of_correction(&mut change.tx, billed, device, to_color).await? {
        Some((amount, currency)) => {
            row.amount = amount.0;
            let kind = if amount.0 < 0 { "credit" } else { "further charge" };
            let size = amount.max(amount.negated()).shown(&currency);
            format!(" That bill is final, so the next one gets a {kind} of {size} {currency}.")
        }
        None => {
            row.mono = -to_color;
            row.color = to_color;
            if billed.is_final { " That bill is final, so they move on the next one." } else { "" }.to_owned()
        }
    };

    adjustment_rows::insert(&mut change.tx, site, device, &row).await?;
    Ok(Some(format!("{reason}.{how}")))
}

/// Replaces a percentage of *Divide the pages* that was taken from wrong meters, and describes the result.
async fn correct_percent(
    change: &mut BillChange,
    site: &SiteBilling,
    id: &str,
    device: &RelearnedDevice,
) -> Result<Option<String>, sqlx::Error> {
    let Some(stored) = own_meters::get(&mut change.tx, site.customer_key, site.key, id).await? else {
        return Ok(None);
    };
    let meters = BillingMeters::from(stored);
    let Some(percent) = meters.unclassified_color_percent else { return Ok(None) };

    let Some(corrected) = device.history.corrected_percent(percent) else {
        let share = device.history.share;
        let text = format!(
            "Unclassified pages stay {percent} colour, which is not from the former meters. The present ones give {share}."
        );
        return Ok(device.split.needs_review.then_some(text));
    };

    let meters = BillingMeters { unclassified_color_percent: Some(corrected), ..meters };
    own_meters::take(&mut change.tx, site.customer_key, site.key, id).await?;
    own_meters::put(&mut change.tx, site.customer_key, site.key, id, meters.stored()).await?;
    Ok(Some(format!("Unclassified pages are {corrected} colour instead of {percent}.")))
}

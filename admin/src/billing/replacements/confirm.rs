//! The confirmation of reported replacements: one transaction records each as the change *Replaced by*.
//!
//! It types in no meter. The machines are billed with the readings that a proposal shows.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use quire_web::{date, grouped};
use serde::{Deserialize, Serialize};
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, SitePeriod};
use crate::billing::changes::record_replacement;
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::machine::refresh::refresh_in;
use crate::billing::replacements::reported::{
    ReplacementProposal, ReportedReplacement, full_name, reported_replacements,
};
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::billing::typed_meters::{
    MeteredDevice, find_metered_device, metered_device, snapshot_of, surrounding_meters,
};
use crate::billing::usage::CounterSnapshot;
use crate::database::int;
use crate::model::{ActionError, SiteKey, period};
use crate::store::AdminStore;

/// The refusal of proposals that are not current.
pub const OUTDATED: &str =
    "a replacement was settled or has changed meanwhile, so nothing is saved: review them again";

/// The sites that have replaced devices, each with the other sites of their machines. SQLite keeps the order of a `CROSS JOIN`.
const READERS_SQL: &str = "SELECT DISTINCT m.site, o.site FROM devices d CROSS JOIN machine_sources m CROSS JOIN machine_sources o
     WHERE d.successor IS NOT NULL AND m.site = d.site AND m.device = d.id AND o.machine = m.machine AND o.site <> m.site";

/// The replacements to confirm.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct ReplacementConfirmation {
    /// Only this customer's
    #[arg(long, value_name = "NAME")]
    pub customer: Option<String>,
    /// Only this site's
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// Only these old machines of the site, by id or serial number, even if they have a doubt
    #[arg(long = "device", value_name = "DEVICE", requires = "site")]
    #[serde(default)]
    pub devices: Vec<String>,
    /// Do not credit what final bills have charged since a replacement
    #[arg(long)]
    #[serde(default)]
    pub no_credit: bool,
    /// Only show the effect on the bills
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// An old machine with its successor, and the meters with which they are billed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ReplacementLine {
    pub customer: String,
    pub site: String,
    pub device: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    pub replacement: ReplacementProposal,
    /// The old machine's last meter up to the day to record.
    pub last_meter: Option<CounterSnapshot>,
    /// The new machine's first meter from the day of the replacement on.
    pub first_meter: Option<CounterSnapshot>,
    /// It differs once anything that a user has reviewed does.
    #[serde(skip)]
    pub key: String,
    #[serde(skip)]
    site_key: SiteKey,
    /// Describes the two meters.
    #[serde(skip)]
    meter_text: String,
}

impl ReplacementLine {
    /// Names both machines.
    pub fn name(&self) -> String {
        let old = full_name(&self.title, self.serial.as_deref());
        format!("{old}, replaced by {}", self.replacement.new_name())
    }

    /// The place, the day and the meters, as sentences.
    pub fn facts(&self) -> String {
        let day = date::civil(self.replacement.replaced_on);
        let closed = self.replacement.closed_remark().map(|remark| format!(" {remark}"));

        format!("At {} on {day}.{}{}", self.site, self.meter_text, closed.unwrap_or_default())
    }

    /// The facts, and any doubt.
    pub fn details(&self) -> String {
        match &self.replacement.doubt {
            Some(doubt) => format!("{} {doubt}", self.facts()),
            None => self.facts(),
        }
    }
}

/// What a confirmation records.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ReplacementOutcome {
    pub confirmed: Vec<ReplacementLine>,
    /// Those that stay open, because they have a doubt or were not named.
    pub left: Vec<ReplacementLine>,
    /// The open bills that differ.
    pub effects: Vec<BillEffect>,
}

/// The old and the new device of a replacement.
async fn both_devices(
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
    reported: &ReportedReplacement,
) -> Result<(MeteredDevice, MeteredDevice), ActionError> {
    let old = find_metered_device(tx, site, &reported.device).await?;
    let new = find_metered_device(tx, site, &reported.proposal.new_device).await?;

    old.zip(new).ok_or_else(|| ActionError::conflict(OUTDATED))
}

/// A sentence about a meter, with a space before it. Empty without a total.
fn meter_sentence(label: &str, meter: Option<&CounterSnapshot>, site: &SiteBilling) -> String {
    let Some((meter, total)) = meter.and_then(|meter| Some((meter, meter.counters.total?))) else {
        return String::new();
    };

    let color = meter.counters.color.map(|color| format!(" ({} colour)", grouped(&color)));
    let day = date::day(&meter.at, site.zone());
    format!(" {label}: {}{} on {day}.", grouped(&total), color.unwrap_or_default())
}

async fn line_of(
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
    reported: ReportedReplacement,
) -> Result<ReplacementLine, ActionError> {
    let (old, new) = both_devices(tx, site, &reported).await?;
    let day = period::whole_day(reported.proposal.date, site.zone());
    let last_meter = surrounding_meters(tx, &old, int(day.to.0)?).await?.previous.map(snapshot_of);
    let arrival = period::midnight(reported.proposal.replaced_on, site.zone());
    let first_meter = surrounding_meters(tx, &new, int(arrival.0)? - 1).await?.next.map(snapshot_of);

    let last_text = meter_sentence("Last meter of the old one", last_meter.as_ref(), site);
    let first_text = meter_sentence("First meter of the new one", first_meter.as_ref(), site);

    Ok(ReplacementLine {
        key: reported.key(),
        customer: site.customer.clone(),
        site: site.name.clone(),
        site_key: site.key,
        device: reported.device,
        title: reported.title,
        serial: reported.serial,
        replacement: reported.proposal,
        last_meter,
        first_meter,
        meter_text: last_text + &first_text,
    })
}

/// The open findings `replaced` in scope, or those of one site or customer, by site and then in time order.
///
/// # Errors
/// [`ActionError::NotFound`] for an unknown site or customer.
pub async fn proposed_replacements(
    store: &AdminStore,
    site: Option<String>,
    customer: Option<String>,
    now: Millis,
) -> Result<Vec<ReplacementLine>, ActionError> {
    let query = UsageQuery { site, customer, ..UsageQuery::new(UsagePeriod::Open) };
    let periods = usage_report(store, &query, now).await?.sites;
    let sites: BTreeMap<SiteKey, &SiteBilling> =
        periods.iter().map(|open| (open.site.key, &open.site)).collect();

    let mut tx = store.read.begin().await?;
    let mut lines = Vec::new();
    for reported in reported_replacements(store, &mut tx, &periods, now).await? {
        if reported.is_due && reported.denied_by.is_none() {
            lines.push(line_of(&mut tx, sites[&reported.site], reported).await?);
        }
    }
    Ok(lines)
}

/// The replacement that a device's site has reported, also on the same day. `None` if it is settled or denied.
pub async fn proposed_replacement(
    store: &AdminStore,
    device: &MeteredDevice,
    now: Millis,
) -> Result<Option<ReplacementLine>, ActionError> {
    let periods = Vec::from_iter(device.site.open_period());
    let mut tx = store.read.begin().await?;
    let of_site = reported_replacements(store, &mut tx, &periods, now).await?;

    match of_site.into_iter().find(|reported| reported.device == device.id && reported.denied_by.is_none()) {
        Some(reported) => Ok(Some(line_of(&mut tx, &device.site, reported).await?)),
        None => Ok(None),
    }
}

/// Records all of these proposals, or none. It gives the credit that each line has, so a caller declines one by removing it.
///
/// # Errors
/// [`ActionError::Conflict`] if one is not proposed like this any more.
pub async fn record_replacements(
    store: &AdminStore,
    lines: &[ReplacementLine],
    is_preview: bool,
    now: Millis,
) -> Result<Vec<BillEffect>, ActionError> {
    let own_sites: BTreeSet<SiteKey> = lines.iter().map(|line| line.site_key).collect();
    let readers: Vec<(SiteKey, SiteKey)> = sqlx::query_as(READERS_SQL).fetch_all(&store.read).await?;
    let readers = readers.into_iter().filter(|(site, _)| own_sites.contains(site)).map(|(_, other)| other);
    let affected: BTreeSet<SiteKey> = readers.chain(own_sites.iter().copied()).collect();

    let mut bills = BillChange::begin(store, &|site| affected.contains(&site.key), now).await?;
    refresh_in(&mut bills.tx, now).await?;

    // Another user, a reading or a final bill may have come between the proposal and the locks.
    let proposals = BTreeMap::from_iter(lines.iter().map(|line| (line.key.as_str(), &line.replacement)));
    let periods: Vec<SitePeriod> = bills.sites.iter().filter_map(SiteBilling::open_period).collect();
    let mut current = reported_replacements(store, &mut bills.tx, &periods, now).await?;
    current
        .retain(|reported| reported.denied_by.is_none() && proposals.contains_key(reported.key().as_str()));
    if current.len() != proposals.len() {
        return Err(ActionError::conflict(OUTDATED));
    }

    for open in &periods {
        for reported in current.iter().filter(|reported| reported.site == open.site.key) {
            let (old, new) = both_devices(&mut bills.tx, &open.site, reported).await?;
            let proposal = proposals[reported.key().as_str()];
            Box::pin(record_replacement(store, &mut bills.tx, &old, &new, proposal, now)).await?;
        }
    }
    Ok(bills.finish(is_preview).await?)
}

/// Confirms the named replacements, or else all that have no doubt.
///
/// # Errors
/// [`ActionError::NotFound`] for an unknown name, and [`ActionError::Conflict`] for a device without an open finding `replaced`.
pub async fn confirm_replacements(
    store: &AdminStore,
    confirmation: &ReplacementConfirmation,
    now: Millis,
) -> Result<ReplacementOutcome, ActionError> {
    let ReplacementConfirmation { customer, site, devices, no_credit, preview } = confirmation;
    let lines = proposed_replacements(store, site.clone(), customer.clone(), now).await?;

    let mut named = BTreeSet::new();
    for name in devices {
        let site = site.as_deref().ok_or_else(|| ActionError::invalid("`devices` needs `site`"))?;
        let id = metered_device(store, site, name).await?.id;
        if !lines.iter().any(|line| line.device == id) {
            return Err(ActionError::conflict(format!("`{name}` has no open finding `replaced`")));
        }
        named.insert(id);
    }

    let is_chosen = |line: &ReplacementLine| match named.is_empty() {
        true => line.replacement.doubt.is_none(),
        false => named.contains(&line.device),
    };
    let (mut confirmed, left): (Vec<_>, Vec<_>) = lines.into_iter().partition(is_chosen);
    if *no_credit {
        confirmed.iter_mut().for_each(|line| line.replacement.credit = None);
    }

    let effects = match confirmed.is_empty() {
        true => Vec::new(),
        false => Box::pin(record_replacements(store, &confirmed, *preview, now)).await?,
    };
    Ok(ReplacementOutcome { confirmed, left, effects })
}

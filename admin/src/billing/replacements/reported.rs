//! The replacements that sites have reported and no user has recorded, each with the day to propose.
//!
//! One is settled once the old machine is not managed, or is billed elsewhere, or answers its site again.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_web::date;
use serde::Serialize;
use sqlx::AnyConnection;
use utoipa::ToSchema;

use crate::billing::adjustments::rows::credited_since;
use crate::billing::calendar::SitePeriod;
use crate::billing::checks::unnamed::unnamed_devices;
use crate::billing::ledger::rows::expected_sql;
use crate::billing::machine::placement::derived_id;
use crate::billing::prices::overcharge::{LateReplacement, Overcharge, overcharge};
use crate::billing::usage::device_title;
use crate::database::{AdminStoreError, uint};
use crate::equipment::terms::ContractState;
use crate::model::SiteKey;
use crate::model::period::{self, DAY_MS};
use crate::store::AdminStore;

/// A new machine whose first meter is older than this at the replacement was not delivered for it.
const MAX_DELIVERY_MS: u64 = 35 * DAY_MS;

const UNNAMED_DOUBT: &str =
    "No import has the old machine, and confirming bills both. First answer whether it is yours.";
const CREDITED_DOUBT: &str = "The old machine has another credit since then. If that was for these days, confirm without a further one.";

/// The devices `d` with their successors `n`, which may have been merged since. `denial` is a user's word that this was no replacement.
pub(crate) const SUCCESSORS_SQL: &str = "devices d
     JOIN devices n ON n.site = d.site AND n.id <> d.id
         AND n.id = coalesce((SELECT k.id FROM devices k WHERE k.site = d.site AND k.id = d.successor),
                             (SELECT g.device FROM became g WHERE g.site = d.site AND g.id = d.successor))
     LEFT JOIN accepted_checks denial ON denial.site = d.site AND denial.device = d.id AND denial.kind = 'replaced'
         AND denial.successor = d.successor";

/// The columns of a [`ReplacementRow`]. `m` is the old device's source, and `o` the new one's.
const COLUMNS_SQL: &str = "d.site, d.id, d.vendor, d.model, d.serial, d.metered_at_ms, d.succeeded_at_ms,
     (SELECT e.equipment_id FROM equipment e WHERE e.site = d.site AND e.device = d.id) AS equipment_id,
     denial.accepted_by AS denied_by,
     (SELECT max(t.from_ms) FROM contract_terms t WHERE t.site = d.site AND t.device = d.id) AS last_term_ms,
     (SELECT max(y.at_ms) FROM typed_meters y WHERE y.site = d.site AND y.device = d.id) AS last_typed_ms,
     n.id AS new_id, n.vendor AS new_vendor, n.model AS new_model, n.serial AS new_serial,
     coalesce((SELECT t.state FROM contract_terms t WHERE t.site = n.site AND t.device = n.id AND t.from_ms < d.succeeded_at_ms
               ORDER BY t.from_ms DESC LIMIT 1),
              (SELECT e.managed FROM equipment e WHERE e.site = n.site AND e.device = n.id), 1) AS new_state,
     (SELECT min(y.at_ms) FROM typed_meters y WHERE y.site = n.site AND y.device = n.id) AS new_typed_ms,
     (SELECT count(*) FROM machine_links k WHERE k.customer = s.customer AND k.machine = o.machine
          AND k.first_day IS NOT NULL AND k.predecessor <> '' AND k.predecessor <> m.machine) AS new_predecessors,
     (SELECT count(*) FROM machine_sources f JOIN sites z ON z.key = f.site
      WHERE f.machine = o.machine AND f.role = 1 AND f.site <> o.site AND z.customer = s.customer) AS new_former_sites";

#[derive(sqlx::FromRow)]
struct ReplacementRow {
    site: SiteKey,
    id: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    metered_at_ms: i64,
    succeeded_at_ms: i64,
    equipment_id: Option<String>,
    denied_by: Option<String>,
    last_term_ms: Option<i64>,
    last_typed_ms: Option<i64>,
    new_id: String,
    new_vendor: Option<String>,
    new_model: Option<String>,
    new_serial: Option<String>,
    /// Its contract state when it took the address.
    new_state: i64,
    new_typed_ms: Option<i64>,
    new_predecessors: i64,
    new_former_sites: i64,
}

impl ReplacementRow {
    /// What speaks against recording it on the day that ends at `day_end`. `is_repeated` says that an earlier row has the same
    /// successor.
    fn doubt(&self, day_end: Millis, is_repeated: bool) -> Option<&'static str> {
        let is_later = |at_ms: Option<i64>| at_ms.is_some_and(|at_ms| uint(at_ms) >= day_end.0);
        let is_long_before = |at_ms: i64| uint(at_ms) + MAX_DELIVERY_MS < uint(self.succeeded_at_ms);

        Some(if ContractState::of(self.new_state) != ContractState::Managed {
            "The new machine is not managed, and confirming puts it under contract. If it is not yours, record the old one as removed."
        } else if self.new_predecessors > 0 || is_repeated {
            "The new machine already replaces another one. To keep its prices, record the old one as removed."
        } else if self.new_former_sites > 0 || self.new_typed_ms.is_some_and(is_long_before) {
            "The new machine was already under contract. To keep its prices, record the old one as removed."
        } else if is_later(self.last_typed_ms) {
            "The old machine has a typed meter of a later day, whose pages would not be billed."
        } else if is_later(self.last_term_ms) {
            "The old machine's contract has a change on a later day, which confirming deletes."
        } else {
            return None;
        })
    }
}

/// The machine that a site names as another's successor, and the day for which to record that.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ReplacementProposal {
    /// The new machine's device id.
    pub new_device: String,
    /// Its make and model.
    pub new_title: String,
    pub new_serial: Option<String>,
    /// The day on which it took the old one's address.
    #[schema(value_type = String)]
    #[serde(serialize_with = "day_text")]
    pub replaced_on: Date,
    /// The day to record: the same, or else the first one whose bill is not final.
    #[schema(value_type = String)]
    #[serde(serialize_with = "day_text")]
    pub date: Date,
    /// Why it is confirmed only if it is named.
    pub doubt: Option<String>,
    /// What final bills have charged too much since `replaced_on`. Confirming credits it on the next bill.
    pub credit: Option<Overcharge>,
}

fn day_text<S: serde::Serializer>(day: &Date, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(day)
}

/// A machine's make and model, and its serial number.
pub(super) fn full_name(title: &str, serial: Option<&str>) -> String {
    match serial.filter(|serial| *serial != title) {
        Some(serial) => format!("{title} {serial}"),
        None => title.to_owned(),
    }
}

impl ReplacementProposal {
    pub fn new_name(&self) -> String {
        full_name(&self.new_title, self.new_serial.as_deref())
    }

    /// Says why the day to record is not that of the replacement, if it is not.
    pub(crate) fn closed_remark(&self) -> Option<String> {
        let first = date::civil(self.date);
        let credit = self.credit.as_ref().map(|credit| {
            format!(" They charged {} too much, which you can credit as you confirm.", credit.shown())
        });

        (self.date != self.replaced_on).then(|| {
            format!("Bills before {first} are closed, so it counts from then.{}", credit.unwrap_or_default())
        })
    }
}

/// A machine that is billed although its site names a successor.
#[derive(Debug)]
pub(crate) struct ReportedReplacement {
    pub(crate) site: SiteKey,
    pub(crate) device: String,
    pub(crate) title: String,
    pub(crate) serial: Option<String>,
    pub(crate) equipment_id: Option<String>,
    pub(crate) last_read_at: Millis,
    /// It is a finding: see [`due_before`].
    pub(crate) is_due: bool,
    /// It happened before the end of the open period, whose bill therefore has both machines.
    pub(crate) changes_bill: bool,
    /// The user who says that it was no replacement.
    pub(crate) denied_by: Option<String>,
    pub(crate) proposal: ReplacementProposal,
}

impl ReportedReplacement {
    /// Identifies all that a user confirms. It is short, so that a form can hold those of a whole fleet.
    pub(crate) fn key(&self) -> String {
        let ReplacementProposal { new_device, date, doubt, credit, .. } = &self.proposal;
        derived_id(&format!("{} {} {new_device} {date} {doubt:?} {credit:?}", self.site, self.device))
    }
}

/// The time before which a site's replacements are findings. Today's wait, because the old printer may only be changing its
/// address. A caller who sees only the site's former customer gets none.
pub(crate) fn due_before(open: &SitePeriod, now: Millis) -> Millis {
    let zone = open.site.zone();
    let today = period::local(now, zone).date();

    if open.site.payer.name.is_some() { period::midnight(today, zone) } else { Millis(0) }
}

/// The replacements at the sites of these open periods, by site and then in time order. Today's and denied ones are among them.
pub(crate) async fn reported_replacements(
    store: &AdminStore,
    db: &mut AnyConnection,
    sites: &[SitePeriod],
    now: Millis,
) -> Result<Vec<ReportedReplacement>, AdminStoreError> {
    let sites: BTreeMap<SiteKey, &SitePeriod> =
        sites.iter().filter(|open| open.is_checked()).map(|open| (open.site.key, open)).collect();
    let expected = expected_sql("coalesce(s.ended_ms, 0)");
    let sql = format!(
        "SELECT {COLUMNS_SQL} FROM {SUCCESSORS_SQL}
         JOIN sites s ON s.key = d.site
         JOIN device_list l ON l.site = d.site AND l.id = d.id
         LEFT JOIN machine_sources m ON m.site = d.site AND m.device = d.id
         LEFT JOIN machine_sources o ON o.site = n.site AND o.device = n.id
         WHERE d.successor IS NOT NULL AND l.managed = 1 AND coalesce(m.role, 0) = 0 AND {expected}
         ORDER BY d.site, d.succeeded_at_ms, d.id"
    );
    let rows: Vec<ReplacementRow> = sqlx::query_as(store.scoped(sql)).fetch_all(&mut *db).await?;

    let mut successors = BTreeSet::new();
    let replacement = |row: ReplacementRow| {
        let open = *sites.get(&row.site)?;
        let zone = open.site.zone();
        let replaced_at = Millis(uint(row.succeeded_at_ms));
        let replaced_on = period::local(replaced_at, zone).date();
        let date = replaced_on.max(open.site.first_open_day());

        let is_repeated = row.denied_by.is_none() && !successors.insert((row.site, row.new_id.clone()));
        let doubt = row.doubt(period::whole_day(date, zone).to, is_repeated);

        let new_fallback = row.new_serial.as_ref().unwrap_or(&row.new_id);
        let proposal = ReplacementProposal {
            new_title: device_title(row.new_vendor.as_deref(), row.new_model.as_deref(), new_fallback),
            new_device: row.new_id,
            new_serial: row.new_serial,
            replaced_on,
            date,
            doubt: doubt.map(str::to_owned),
            credit: None,
        };

        let fallback = row.serial.as_ref().unwrap_or(&row.id);
        Some(ReportedReplacement {
            title: device_title(row.vendor.as_deref(), row.model.as_deref(), fallback),
            site: row.site,
            device: row.id,
            serial: row.serial,
            equipment_id: row.equipment_id,
            last_read_at: Millis(uint(row.metered_at_ms)),
            is_due: replaced_at < due_before(open, now),
            changes_bill: replaced_at < open.period.to,
            denied_by: row.denied_by.map(|by| store.shown_author(by)),
            proposal,
        })
    };
    let mut replacements = Vec::from_iter(rows.into_iter().filter_map(replacement));

    for of_site in replacements.chunk_by_mut(|one, next| one.site == next.site) {
        let open = sites[&of_site[0].site];
        let unnamed = unnamed_devices(db, open).await?;
        // A successor is named by its own replacement, so a chain has no doubt.
        let successors =
            BTreeSet::from_iter(of_site.iter().map(|reported| reported.proposal.new_device.clone()));

        for reported in of_site.iter_mut().filter(|reported| reported.denied_by.is_none()) {
            Box::pin(add_credit(db, open, reported)).await?;
            if unnamed.get(&reported.device) == Some(&false) && !successors.contains(&reported.device) {
                reported.proposal.doubt = Some(UNNAMED_DOUBT.to_owned());
            }
        }
    }
    Ok(replacements)
}

/// Proposes the credit for a replacement in a final period, unless a user has given exactly that.
async fn add_credit(
    db: &mut AnyConnection,
    open: &SitePeriod,
    reported: &mut ReportedReplacement,
) -> Result<(), AdminStoreError> {
    let proposal = &mut reported.proposal;
    if proposal.date == proposal.replaced_on || open.customer.is_none() {
        return Ok(());
    }

    let late = LateReplacement {
        old_device: &reported.device,
        new_device: &proposal.new_device,
        day: proposal.replaced_on,
        inherits: proposal.doubt.is_none(),
    };
    let Some(credit) = overcharge(db, open, late).await? else { return Ok(()) };

    let since_ms = period::midnight(proposal.replaced_on, &open.zone).0.cast_signed();
    let credited = credited_since(db, reported.site, &reported.device, since_ms).await?;
    if credited == credit.amount.0 {
        return Ok(());
    }

    if credited > 0 {
        proposal.doubt.get_or_insert_with(|| CREDITED_DOUBT.to_owned());
    }
    proposal.credit = Some(credit);
    Ok(())
}

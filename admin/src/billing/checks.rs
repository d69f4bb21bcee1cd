//! Checks of the open period: what a user should settle before it becomes final. Only managed devices are checked.
//!
//! Findings are computed on request. Only a user's acceptance is stored. It lasts until the period is final, except
//! that an acceptance about large pages is permanent.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_web::grouped;
use serde::{Deserialize, Serialize};
use sqlx::{AnyConnection, AssertSqlSafe};
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, SitePeriod, site_billing};
use crate::billing::ledger::rows::REPLACEMENT_MS;
use crate::billing::machine::placement::GapPayer;
use crate::billing::prices::book::PriceBook;
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::typed_input::is_unusual;
use crate::billing::typed_meters::{is_manual, lock_billed_site, metered_device};
use crate::billing::unread::{self, OpenPlacement};
use crate::billing::usage::{UsageLine, device_title};
use crate::database::{self, AdminStoreError, fold_case, strip_nul, uint};
use crate::jobs::site_status;
use crate::list::SUMMARY_ROWS;
use crate::model::period::{self, DAY_MS, TYPED_LISTING_MS};
use crate::model::{ActionError, SiteKey, format_time, tally, units};
use crate::store::AdminStore;

/// A meter is missing if the last reading is older than this at the period's end, or now if that is earlier.
const MAX_READING_AGE_MS: u64 = 3 * DAY_MS;
/// The same for a typed meter.
const MAX_TYPED_AGE_MS: u64 = 10 * DAY_MS;

/// What a check found.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum CheckKind {
    /// No recent meter.
    Missing,
    /// A counter started over.
    Reset,
    /// The total rose by an unusual amount, or is below a typed meter that was billed.
    Jump,
    /// The printer may be billed twice.
    Duplicate,
    /// Pages between two placements that no site read, or implausibly many after a typed meter.
    Unread,
    /// It printed after it was recorded as removed.
    Removed,
    /// Large pages are billed twice, and the machine may count them twice itself.
    Large,
    /// The customer has prices, but none for some of its pages.
    Unpriced,
}

impl CheckKind {
    pub const ALL: [CheckKind; 8] = [
        Self::Missing,
        Self::Reset,
        Self::Jump,
        Self::Duplicate,
        Self::Unread,
        Self::Removed,
        Self::Large,
        Self::Unpriced,
    ];

    pub fn word(self) -> &'static str {
        ["missing", "reset", "jump", "duplicate", "unread", "removed", "large", "unpriced"][self as usize]
    }

    pub fn label(self) -> &'static str {
        [
            "Missing meter",
            "Counter reset",
            "Jump",
            "Possible duplicate",
            "Unread pages",
            "Used after removal",
            "A3 count unknown",
            "Pages without a price",
        ][self as usize]
    }
}

/// What a user should do first about pages without a price.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriceRemedy {
    /// Have the device's mono and colour meters learned. The pages until then must still be divided.
    Learn,
    /// Give unclassified pages a colour percentage.
    Divide,
    /// Complete the plans from this day on.
    Plan(Date),
    /// Charge an amount, because the device does not count pages.
    Charge,
}

impl PriceRemedy {
    fn advice(self) -> &'static str {
        match self {
            Self::Learn => "Their colour is not read. Learn the meters, then divide these pages.",
            Self::Divide => {
                "Only the total has counted them. Divide them in the ratio of the machine's meters."
            }
            Self::Plan(_) => "Add a plan for their days, or a price for further pages.",
            Self::Charge => "The machine counts in another unit. Charge an amount, then bill without them.",
        }
    }
}

/// One finding about one device.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CheckLine {
    pub kind: CheckKind,
    pub customer: String,
    pub site: String,
    pub device: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    pub equipment_id: Option<String>,
    /// What was found, and what is billed if nothing is done.
    pub what: String,
    /// The name of the period.
    pub month: String,
    /// When the period becomes final.
    #[schema(format = DateTime)]
    pub final_at: String,
    /// The user who accepted it.
    pub accepted_by: Option<String>,
    /// The site lists it among its own duplicates.
    #[serde(skip)]
    pub is_site_case: bool,
    /// The other site that it concerns.
    pub other_site: Option<String>,
    /// Set for pages without a price.
    #[serde(skip)]
    pub remedy: Option<PriceRemedy>,
}

/// The acceptance of a finding.
#[derive(Clone, Debug, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct CheckAcceptance {
    /// The site's name
    pub site: String,
    /// The device's id or serial number
    pub device: String,
    /// What was found
    #[arg(value_enum)]
    pub kind: CheckKind,
    /// Reopen an accepted finding
    #[arg(long)]
    #[serde(default)]
    pub undo: bool,
    /// Who pays unread pages [default: neither]
    #[arg(long, value_enum)]
    pub payer: Option<GapPayer>,
}

/// The managed devices that lack a meter for their next bill.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct MissingMeters {
    /// How many there are.
    pub count: u64,
    /// The first few.
    pub first: Vec<MissingMeter>,
}

/// A device that lacks a meter.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct MissingMeter {
    pub site: String,
    pub id: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    /// Of its latest meter, read or typed.
    #[schema(format = DateTime)]
    pub last_at: Option<String>,
}

#[derive(sqlx::FromRow)]
struct MissingRow {
    site: SiteKey,
    id: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    equipment_id: Option<String>,
    read_ms: i64,
    typed_ms: Option<i64>,
    found: i64,
}

impl MissingRow {
    fn title(&self) -> String {
        device_title(self.vendor.as_deref(), self.model.as_deref(), self.serial.as_ref().unwrap_or(&self.id))
    }

    fn last_ms(&self) -> Option<i64> {
        let last_ms = self.read_ms.max(self.typed_ms.unwrap_or(0));
        (last_ms > 0).then_some(last_ms)
    }
}

/// The devices with a missing meter. It continues a `WITH` clause whose table `p` has each site with the beginning of its
/// period and its cut-off time.
///
/// `$1` is the maximum age of a reading, `$2` that of a typed meter, `$3` the present time, and `$4` 1 to include accepted findings.
/// `$5` is [`REPLACEMENT_MS`], `$6` [`TYPED_LISTING_MS`], and `$7` the limit. `SILENT` is replaced by the condition that a device has
/// not been heard for `$1`.
const MISSING_SQL: &str = "unread AS (
         SELECT l.site, l.id, l.metered_at_ms AS read_ms, p.cutoff FROM p JOIN device_list l ON l.site = p.site
         WHERE SILENT AND l.managed = 1 AND l.metered_at_ms < p.cutoff - $1
             AND (l.expired_at_ms = 0 OR l.expired_at_ms > p.from_ms
                 OR l.expired_at_ms > p.from_ms - $5
                     AND EXISTS (SELECT 1 FROM devices d WHERE d.site = l.site AND d.id = l.id AND d.replaced_at_ms = l.expired_at_ms)
                 OR EXISTS (SELECT 1 FROM bill_prices b WHERE b.until_ms = p.from_ms AND b.site = l.site AND b.device = l.id)
                 OR EXISTS (SELECT 1 FROM typed_meters y WHERE y.site = l.site AND y.device = l.id AND y.at_ms > p.from_ms - $6))
         UNION ALL SELECT m.site, m.id, 0, p.cutoff FROM p JOIN manual_devices m ON m.site = p.site
         LEFT JOIN equipment e ON e.site = m.site AND e.device = m.id
         WHERE m.retired_at_ms = 0 AND coalesce(e.managed, 1) = 1),
     missing AS (
         SELECT u.site, u.id, u.read_ms FROM unread u
         WHERE NOT EXISTS (SELECT 1 FROM typed_meters t WHERE t.site = u.site AND t.device = u.id
                               AND t.at_ms BETWEEN u.cutoff - $2 AND u.cutoff)
             AND NOT EXISTS (SELECT 1 FROM machine_sources m WHERE m.site = u.site AND m.device = u.id AND m.role <> 0)
             AND NOT EXISTS (SELECT 1 FROM accepted_checks a WHERE a.site = u.site AND a.device = u.id
                                 AND a.kind = 'missing' AND $4 = 0))
     SELECT x.site, x.id, d.vendor, coalesce(d.model, m.model) AS model, coalesce(d.serial, m.serial) AS serial,
            e.equipment_id, x.read_ms, (SELECT count(*) FROM missing) AS found,
            (SELECT max(t.at_ms) FROM typed_meters t WHERE t.site = x.site AND t.device = x.id) AS typed_ms
     FROM (SELECT * FROM missing ORDER BY site, id LIMIT $7) x
     LEFT JOIN devices d ON d.site = x.site AND d.id = x.id
     LEFT JOIN manual_devices m ON m.site = x.site AND m.id = x.id
     LEFT JOIN equipment e ON e.site = x.site AND e.device = x.id ORDER BY x.site, x.id";

/// Serial numbers of different managed machines at more than one site.
const SHARED_SERIALS_SQL: &str = "SELECT x.serial FROM (
        SELECT site, id, serial FROM device_list WHERE managed = 1 AND expired_at_ms = 0 AND serial IS NOT NULL
        UNION ALL SELECT site, id, folded FROM manual_devices WHERE retired_at_ms = 0) x
     JOIN machine_sources m ON m.site = x.site AND m.device = x.id AND m.role = 0
     JOIN sites s ON s.key = x.site WHERE s.revoked_at_ms IS NULL GROUP BY x.serial HAVING min(x.site) < max(x.site)";

/// The devices that lack a meter for their next bill, except those for which a user has accepted that.
pub async fn meters_missing(store: &AdminStore, now: Millis) -> Result<MissingMeters, AdminStoreError> {
    let sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let sites: Vec<SitePeriod> = sites.iter().filter_map(SiteBilling::open_period).collect();
    let rows = missing_rows(store, &sites, now, false, SUMMARY_ROWS.into()).await?;

    let site_name =
        |key: SiteKey| sites.iter().find(|open| open.site.key == key).map(|open| open.site.name.clone());
    let meter = |row: &MissingRow| MissingMeter {
        site: site_name(row.site).unwrap_or_default(),
        id: row.id.clone(),
        title: row.title(),
        serial: row.serial.clone(),
        last_at: row.last_ms().map(format_time),
    };
    Ok(MissingMeters {
        count: rows.first().map_or(0, |row| uint(row.found)),
        first: rows.iter().map(meter).collect(),
    })
}

/// The ids of the devices that [`meters_missing`] counts, in the given open periods, by site key.
pub async fn devices_without_meter(
    store: &AdminStore,
    sites: &[SitePeriod],
    now: Millis,
) -> Result<BTreeMap<SiteKey, Vec<String>>, AdminStoreError> {
    let mut by_site = BTreeMap::<SiteKey, Vec<String>>::new();
    for row in missing_rows(store, sites, now, false, i64::MAX).await? {
        by_site.entry(row.site).or_default().push(row.id);
    }
    Ok(by_site)
}

async fn missing_rows(
    store: &AdminStore,
    sites: &[SitePeriod],
    now: Millis,
    with_accepted: bool,
    limit: i64,
) -> Result<Vec<MissingRow>, AdminStoreError> {
    let active = sites.iter().filter(|open| open.site.revoked_at_ms.is_none());
    let values: Vec<String> = active
        .map(|open| format!("({}, {}, {})", open.site.key, open.period.from.0, open.period.to.min(now).0))
        .collect();
    if values.is_empty() {
        return Ok(Vec::new());
    }

    let missing = MISSING_SQL.replace("SILENT", &store.kind.heard_before_sql("l", "$3 - $1"));
    let sql = format!("WITH p (site, from_ms, cutoff) AS (VALUES {}), {missing}", values.join(", "));

    // The statement's text contains the present time, so caching it is useless.
    let mut query = sqlx::query_as(AssertSqlSafe(sql)).persistent(false);
    for number in [
        MAX_READING_AGE_MS,
        MAX_TYPED_AGE_MS,
        now.0,
        u64::from(with_accepted),
        REPLACEMENT_MS,
        TYPED_LISTING_MS,
    ] {
        query = query.bind(database::int(number)?);
    }
    Ok(query.bind(limit).fetch_all(&store.read).await?)
}

/// The user who accepted each finding, by site, device and kind.
async fn load_acceptances(
    store: &AdminStore,
) -> Result<BTreeMap<(SiteKey, String, String), String>, sqlx::Error> {
    let rows: Vec<(SiteKey, String, String, String)> = sqlx::query_as(store.scoped(
        "SELECT a.site, a.device, a.kind, a.accepted_by FROM accepted_checks a JOIN sites s ON s.key = a.site",
    ))
    .fetch_all(&store.read)
    .await?;

    Ok(rows
        .into_iter()
        .map(|(site, device, kind, by)| ((site, device, kind), store.shown_author(by)))
        .collect())
}

/// All findings in the open periods of the sites in scope, or of one site or customer. Accepted ones come last.
///
/// # Errors
/// [`ActionError::NotFound`] for an unknown site or customer.
pub async fn billing_checks(
    store: &AdminStore,
    site: Option<String>,
    customer: Option<String>,
    now: Millis,
) -> Result<Vec<CheckLine>, ActionError> {
    let query = UsageQuery { site, customer, ..UsageQuery::new(UsagePeriod::Open) };
    let mut report = usage_report(store, &query, now).await?;
    let sites: BTreeMap<SiteKey, SitePeriod> =
        report.sites.iter().map(|open| (open.site.key, open.clone())).collect();
    report.sites.retain(|open| open.site.revoked_at_ms.is_none());
    let accepted = load_acceptances(store).await?;

    let mut findings = usage_findings(store, &report).await?;
    let missing = missing_rows(store, &report.sites, now, true, i64::MAX).await?;
    findings.extend(missing.into_iter().map(|row| missing_finding(store, row)));
    let placements = unread::open_placements(store, &mut *store.read.acquire().await?).await?;
    findings.extend(placements.into_iter().map(|open| placement_finding(store, open)));

    let line = |finding: BillingFinding| {
        let BillingFinding { site, device, kind, .. } = &finding;
        let open = sites.get(site)?;
        Some(CheckLine {
            accepted_by: accepted.get(&(*site, device.clone(), kind.word().to_owned())).cloned(),
            kind: finding.kind,
            customer: open.customer.clone()?,
            site: open.site.name.clone(),
            device: finding.device,
            title: finding.title,
            serial: finding.serial,
            equipment_id: finding.equipment_id,
            what: match finding.remedy {
                Some(remedy) => format!("{} {}", finding.what, remedy.advice()),
                None => finding.what,
            },
            remedy: finding.remedy,
            month: open.month().short(),
            final_at: open.final_at?.rfc3339(),
            is_site_case: finding.is_site_case,
            other_site: finding.other_site,
        })
    };

    let mut lines: Vec<CheckLine> = findings.into_iter().filter_map(line).collect();
    lines.sort_by_cached_key(|line| {
        (line.accepted_by.is_some(), line.final_at.clone(), fold_case(&line.site), line.kind)
    });
    Ok(lines)
}

fn missing_finding(store: &AdminStore, row: MissingRow) -> BillingFinding {
    let day = |at_ms| period::long_day(Millis(uint(at_ms)), &store.zone());
    let what = match row.last_ms() {
        Some(at_ms) => {
            format!("The last meter is from {}. Pages since then go on a later bill.", day(at_ms))
        }
        None => "No meter was typed in yet. Pages count from the first one on.".to_owned(),
    };

    BillingFinding {
        title: row.title(),
        site: row.site,
        device: row.id,
        serial: row.serial,
        equipment_id: row.equipment_id,
        kind: CheckKind::Missing,
        what,
        is_site_case: false,
        other_site: None,
        remedy: None,
    }
}

fn placement_finding(store: &AdminStore, open: OpenPlacement) -> BillingFinding {
    let other = format!("{} ({})", open.other_site, open.other_customer);
    let day = period::local(Millis(uint(open.from_ms)), &store.zone()).strftime("%-d %B %Y").to_string();

    let (kind, what) = match open.unread_pages() {
        Some(pages) => (
            CheckKind::Unread,
            format!(
                "{} pages were printed after its last meter at {other} and before its first one here, on {day}. They are not billed until you decide.",
                grouped(&pages)
            ),
        ),
        None if !open.is_observer() => (
            CheckKind::Reset,
            format!("Its meter of {day} is below its last one at {other}. Pages in between are not billed."),
        ),
        None => (
            CheckKind::Duplicate,
            format!(
                "{other} reads the same machine, and is billed for it. If it belongs here, record it as moved."
            ),
        ),
    };

    BillingFinding {
        title: device_title(
            open.vendor.as_deref(),
            open.model.as_deref(),
            open.serial.as_ref().unwrap_or(&open.device),
        ),
        site: open.site,
        device: open.device,
        serial: open.serial,
        equipment_id: None,
        kind,
        what,
        is_site_case: false,
        other_site: Some(open.other_site),
        remedy: None,
    }
}

/// The ids of the devices that each site of a report lists as possible duplicates, by site key.
async fn site_duplicates(
    store: &AdminStore,
    report: &UsageReport,
) -> Result<BTreeMap<SiteKey, BTreeSet<String>>, AdminStoreError> {
    let mut by_site = BTreeMap::<SiteKey, BTreeSet<String>>::new();
    for open in &report.sites {
        let reported = site_status(store, open.site.key).await?.and_then(|status| status.report);
        let devices = reported.into_iter().flat_map(|report| report.duplicates).flat_map(|case| case.devices);
        by_site.insert(open.site.key, devices.collect());
    }
    Ok(by_site)
}

/// Reports a printer that may be billed twice. `shared_serials` are the folded serial numbers that occur at several sites.
fn duplicate_finding(
    line: &UsageLine,
    is_site_case: bool,
    shared_serials: &BTreeSet<String>,
) -> Option<(CheckKind, String)> {
    let has_shared_serial = !shared_serials.is_empty()
        && line.serial.as_ref().is_some_and(|serial| shared_serials.contains(&fold_case(serial)));

    let what = if is_site_case {
        "Its site cannot tell whether this is one printer or two. Its pages may be billed twice."
    } else if has_shared_serial {
        "A device at another site has the same serial number and other meters. Both are billed."
    } else {
        return None;
    };
    Some((CheckKind::Duplicate, what.to_owned()))
}

/// The findings that follow from the lines of a report, such as resets, jumps and duplicates.
async fn usage_findings(
    store: &AdminStore,
    report: &UsageReport,
) -> Result<Vec<BillingFinding>, AdminStoreError> {
    let shared_serials: Vec<String> =
        sqlx::query_scalar(store.scoped(SHARED_SERIALS_SQL)).fetch_all(&store.read).await?;
    let shared_serials: BTreeSet<String> = shared_serials.iter().map(|serial| fold_case(serial)).collect();
    let duplicates = site_duplicates(store, report).await?;
    let prices = PriceBook::load(report).await?;

    let mut findings = Vec::<BillingFinding>::new();
    let check_line = |line: UsageLine| {
        if !line.managed && !line.is_removed {
            return Ok(());
        }

        let is_site_case = duplicates.get(&line.key).is_some_and(|devices| devices.contains(&line.id));
        let duplicate = duplicate_finding(&line, is_site_case, &shared_serials);
        let unpriced = unpriced_pages(&line, &prices);
        let price_finding = unpriced.map(|(pages, _)| {
            let pages = quire_web::grouped_signed(&pages);
            (CheckKind::Unpriced, format!("{pages} pages have no price, so the amount lacks them."))
        });

        // A machine with several lines gets each machine or price finding only once.
        let is_known = |kind| {
            let mut of_device = findings.iter().rev().take_while(|finding| finding.device == line.id);
            of_device.any(|finding| finding.kind == kind && finding.site == line.key)
        };
        let of_machine = machine_findings(&line).chain(price_finding);
        let of_machine: Vec<_> = of_machine.filter(|(kind, _)| !is_known(*kind)).collect();

        for (kind, what) in counter_finding(&line).into_iter().chain(duplicate).chain(of_machine) {
            findings.push(BillingFinding {
                site: line.key,
                device: line.id.clone(),
                title: line.title(),
                serial: line.serial.clone(),
                equipment_id: line.equipment_id.clone(),
                kind,
                what,
                is_site_case,
                other_site: None,
                remedy: unpriced.filter(|_| kind == CheckKind::Unpriced).map(|(_, remedy)| remedy),
            });
        }
        Ok::<(), AdminStoreError>(())
    };

    report.each(check_line).await?;
    skip_known_meters(store, &mut findings).await?;
    Ok(findings)
}

/// Records that a user has seen a finding and accepts the device's line as it is, or undoes that.
///
/// # Errors
/// [`ActionError::NotFound`] for an unknown site or device.
pub async fn accept_check(store: &AdminStore, acceptance: &CheckAcceptance) -> Result<(), ActionError> {
    let device = metered_device(store, &acceptance.site, &acceptance.device).await?;
    if acceptance.kind == CheckKind::Unread {
        let payer =
            if acceptance.undo { GapPayer::Undecided } else { acceptance.payer.unwrap_or(GapPayer::Neither) };
        return unread::settle(store, &device, payer).await;
    }

    let kind = acceptance.kind.word();
    let mut tx = store.begin().await?;
    lock_billed_site(&mut tx, &device.site).await?;

    let delete = sqlx::query("DELETE FROM accepted_checks WHERE site = $1 AND device = $2 AND kind = $3");
    delete.bind(device.site.key).bind(&device.id).bind(kind).execute(&mut *tx).await?;
    if !acceptance.undo {
        let insert = sqlx::query(
            "INSERT INTO accepted_checks (site, device, kind, accepted_by) VALUES ($1, $2, $3, $4)",
        );
        insert
            .bind(device.site.key)
            .bind(&device.id)
            .bind(kind)
            .bind(strip_nul(store.actor()))
            .execute(&mut *tx)
            .await?;
    }

    let action = if acceptance.undo { "check.reopen" } else { "check.accept" };
    store.audit_site_in(&mut tx, device.site.key, action, &format!("device {}: {kind}", device.id)).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// A [`CheckLine`] without the fields that come from its site's period.
struct BillingFinding {
    site: SiteKey,
    device: String,
    title: String,
    serial: Option<String>,
    equipment_id: Option<String>,
    kind: CheckKind,
    what: String,
    is_site_case: bool,
    other_site: Option<String>,
    remedy: Option<PriceRemedy>,
}

/// The findings that concern a line's machine as a whole: withheld pages, and an unknown count of large pages.
fn machine_findings(line: &UsageLine) -> impl Iterator<Item = (CheckKind, String)> {
    let withheld = line.basis.withheld.filter(|_| line.managed).map(|withheld| {
        let day = period::long_day(Millis(withheld.at_ms), &line.zone);
        let pages = grouped(&withheld.pages);
        let what = format!(
            "The next meter is {pages} pages above the one typed or imported for {day}, which may lack a digit. They are not billed \
             until you correct that meter or decide."
        );
        (CheckKind::Unread, what)
    });

    let large = (line.basis.may_count_large_twice && line.managed).then(|| {
        let what = format!(
            "{} A3 pages are added, but the machine does not say whether it counts them twice already. Print one, and compare its total.",
            quire_web::grouped_signed(&line.basis.extra.large[0])
        );
        (CheckKind::Large, what)
    });

    withheld.into_iter().chain(large)
}

/// The pages of a line that have no price although its customer has plans, and the remedy.
fn unpriced_pages(line: &UsageLine, prices: &PriceBook) -> Option<(i64, PriceRemedy)> {
    let days = line.basis.days.filter(|_| line.managed)?;
    let price = prices.find(line);
    let pages = price.map_or(line.used.total.unwrap_or(0), |price| price.unpriced_pages());

    let remedy = if price.is_none() || line.used.unclassified < Some(pages) {
        PriceRemedy::Plan(days.first)
    } else if line.used.unit.as_deref().is_some_and(|unit| unit != units::SHEETS) {
        PriceRemedy::Charge
    } else if is_manual(&line.id) {
        PriceRemedy::Divide
    } else {
        PriceRemedy::Learn
    };
    (pages > 0).then_some((pages, remedy))
}

/// Stops advising to learn the meters of devices whose latest reading has them. That reading may be later than the period.
async fn skip_known_meters(store: &AdminStore, findings: &mut [BillingFinding]) -> Result<(), sqlx::Error> {
    let mut to_learn =
        Vec::from_iter(findings.iter_mut().filter(|finding| finding.remedy == Some(PriceRemedy::Learn)));

    for of_site in to_learn.chunk_by_mut(|one, next| one.site == next.site) {
        let tallies = sqlx::query_as("SELECT id, tally FROM devices WHERE site = $1 AND tally IS NOT NULL");
        let tallies: Vec<(String, Vec<u8>)> = tallies.bind(of_site[0].site).fetch_all(&store.read).await?;
        let tallies = BTreeMap::from_iter(tallies);

        for finding in of_site {
            let values =
                tallies.get(&finding.device).map(|stored| tally::main_values(&tally::decode(stored)));
            if let Some([_, Some(_), Some(_)]) = values {
                finding.remedy = Some(PriceRemedy::Divide);
            }
        }
    }
    Ok(())
}

/// Deletes a site's acceptances when its period becomes final. Those about large pages stay.
pub(super) async fn clear_accepted(db: &mut AnyConnection, site: SiteKey) -> Result<(), sqlx::Error> {
    sqlx::query("DELETE FROM accepted_checks WHERE site = $1 AND kind <> 'large'")
        .bind(site)
        .execute(db)
        .await
        .map(drop)
}

/// Reports the first anomaly of a line's counters, if any.
fn counter_finding(line: &UsageLine) -> Option<(CheckKind, String)> {
    let start = line.start.counters.total?;
    let end = line.end.counters.total?;
    let used = line.counted.total?;
    let unbilled = end.saturating_sub(start).saturating_sub(used);
    let is_same_unit = line.start.counters.unit == line.end.counters.unit;

    let from = grouped(&start);
    let to = grouped(&end);
    let billed = grouped(&used);

    if line.is_removed {
        let what = format!(
            "It was recorded as removed, but {billed} more pages were read here. They are not billed."
        );
        return Some((CheckKind::Removed, what));
    }
    if line.resets > 0 && unbilled > 0 && is_same_unit {
        let what = format!(
            "The total went from {from} to {to}. {} of these pages are not billed: the device is unlikely to \
             have printed them.",
            grouped(&unbilled)
        );
        return Some((CheckKind::Jump, what));
    }
    if line.resets > 0 {
        let what = format!(
            "A counter started over. The total went from {from} to {to}, and {billed} pages are billed."
        );
        return Some((CheckKind::Reset, what));
    }
    if line.start.typed && end < start {
        let what =
            format!("The total is {to}, below the typed {from}. Nothing is billed until it has passed that.");
        return Some((CheckKind::Jump, what));
    }

    let expected = line.expected_total.filter(|expected| is_unusual(used, *expected))?;
    let what = format!("{billed} pages are billed, where about {} would be usual.", grouped(&expected));
    Some((CheckKind::Jump, what))
}

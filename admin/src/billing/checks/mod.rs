//! Checks of the open period: what a user should settle before it becomes final. Only managed devices are checked.
//!
//! Findings are computed on request. Only a user's acceptance is stored. It lasts until the period is final, except
//! that one about large pages, changed meters, a withdrawn profile, a successor or an unnamed printer is permanent.

mod kind;
pub(crate) mod unnamed;

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_proto::upstream::ReportedProfile;
use quire_web::grouped;
use serde::{Deserialize, Serialize};
use sqlx::AnyConnection;
use utoipa::ToSchema;

pub use self::kind::CheckKind;
use crate::billing::calendar::SitePeriod;
use crate::billing::lost_meters;
use crate::billing::machine::placement::GapPayer;
use crate::billing::missing_meters::{MissingRow, missing_rows};
use crate::billing::prices::book::PriceBook;
use crate::billing::replacements::reported::{
    ReplacementProposal, ReportedReplacement, reported_replacements,
};
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::split::review::{self, DeviceSplit};
use crate::billing::typed_input::is_unusual;
use crate::billing::typed_meters::{is_manual, lock_billed_site, metered_device};
use crate::billing::unread::{self, OpenPlacement};
use crate::billing::usage::{UsageLine, device_title};
use crate::database::{AdminStoreError, fold_case, strip_nul, uint};
use crate::jobs::site_status;
use crate::model::{ActionError, SiteKey, period, tally, units};
use crate::store::{AdminStore, tallies};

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
    /// The period does not become final until this finding is settled.
    pub holds_bill: bool,
    /// It holds the bill, and `final_at` has passed.
    pub on_hold: bool,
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
    /// Set for a replaced machine.
    pub replacement: Option<ReplacementProposal>,
    /// Of a missing meter: the printer that has taken its address, in words.
    pub whereabouts: Option<String>,
    #[serde(skip)]
    pub(super) site_key: SiteKey,
}

impl CheckLine {
    /// Sets whether this finding, which concerns the amount of the period `open`, holds its bill.
    fn with_hold(self, open: &SitePeriod, now: Millis) -> Self {
        let holds_bill =
            self.kind.holds_bill(open.ends_contract()) && open.has_plans && self.accepted_by.is_none();
        let on_hold = holds_bill && open.final_at.is_some_and(|at| at <= now);

        CheckLine { holds_bill, on_hold, ..self }
    }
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

/// Serial numbers of different managed machines at more than one site.
const SHARED_SERIALS_SQL: &str = "SELECT x.serial FROM (
        SELECT site, id, serial FROM device_list WHERE managed = 1 AND expired_at_ms = 0 AND serial IS NOT NULL
        UNION ALL SELECT site, id, folded FROM manual_devices WHERE retired_at_ms = 0) x
     JOIN machine_sources m ON m.site = x.site AND m.device = x.id AND m.role = 0
     JOIN sites s ON s.key = x.site WHERE s.revoked_at_ms IS NULL GROUP BY x.serial HAVING min(x.site) < max(x.site)";

/// The revoked sites whose name now means another site. Users select a site by name, so they cannot settle these sites' findings.
const NAME_TAKEN_SQL: &str = "SELECT old.key FROM sites old JOIN sites later ON later.folded = old.folded
     WHERE old.revoked_at_ms IS NOT NULL AND (later.revoked_at_ms IS NULL OR later.key > old.key)";

/// The user who accepted each finding, by site, device and kind.
async fn load_acceptances(
    store: &AdminStore,
) -> Result<BTreeMap<(SiteKey, String, String), String>, sqlx::Error> {
    let rows: Vec<(SiteKey, String, String, String)> = sqlx::query_as(store.scoped(
        "SELECT a.site, a.device, a.kind, a.accepted_by FROM accepted_checks a JOIN sites s ON s.key = a.site
         WHERE a.kind <> 'added'",
    ))
    .fetch_all(&store.read)
    .await?;

    Ok(rows
        .into_iter()
        .map(|(site, device, kind, by)| ((site, device, kind), store.shown_author(by)))
        .collect())
}

/// All findings in the open periods of the sites in scope, or of one site or customer. Those that hold a bill come first, and
/// accepted ones last.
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
    Box::pin(report_checks(store, usage_report(store, &query, now).await?, now)).await
}

/// The findings of a report of open periods.
pub(super) async fn report_checks(
    store: &AdminStore,
    mut report: UsageReport,
    now: Millis,
) -> Result<Vec<CheckLine>, ActionError> {
    let sites: BTreeMap<SiteKey, SitePeriod> =
        report.sites.iter().map(|open| (open.site.key, open.clone())).collect();
    let nameless: Vec<SiteKey> = sqlx::query_scalar(NAME_TAKEN_SQL).fetch_all(&store.read).await?;
    report.sites.retain(|open| open.is_checked() && !nameless.contains(&open.site.key));
    let accepted = load_acceptances(store).await?;

    let mut findings = usage_findings(store, &report).await?;
    let missing = missing_rows(store, &report.sites, now, true, i64::MAX).await?;
    findings.extend(
        missing.into_iter().filter_map(|row| Some(missing_finding(store, sites.get(&row.site)?, row))),
    );
    let placements = unread::open_placements(store, &mut *store.read.acquire().await?).await?;
    findings.extend(placements.into_iter().map(|open| placement_finding(store, open)));
    let replaced =
        reported_replacements(store, &mut *store.read.acquire().await?, &report.sites, now).await?;
    findings.extend(lost_meter_findings(store, &report.sites, now).await?);

    // The confirmation of a replacement also answers for its new machine.
    let pending = replaced.iter().filter(|reported| reported.denied_by.is_none() && reported.changes_bill);
    let successors =
        BTreeSet::from_iter(pending.map(|reported| (reported.site, &reported.proposal.new_device)));
    findings.retain(|finding| {
        finding.kind != CheckKind::Unnamed || !successors.contains(&(finding.site, &finding.device))
    });

    let line = |finding: BillingFinding| {
        let BillingFinding { site, device, kind, .. } = &finding;
        let open = sites.get(site)?;
        let line = CheckLine {
            accepted_by: accepted.get(&(*site, device.clone(), kind.word().to_owned())).cloned(),
            site_key: *site,
            holds_bill: false,
            on_hold: false,
            whereabouts: finding.whereabouts,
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
            replacement: None,
        };
        Some(if finding.is_billed_as_read { line } else { line.with_hold(open, now) })
    };

    let mut lines: Vec<CheckLine> = findings.into_iter().filter_map(line).collect();
    let due = replaced.into_iter().filter(|reported| reported.is_due);
    lines.extend(due.filter_map(|reported| replaced_line(sites.get(&reported.site)?, reported, now)));
    lines.sort_by_cached_key(|line| {
        (
            line.accepted_by.is_some(),
            !line.holds_bill,
            line.final_at.clone(),
            fold_case(&line.site),
            line.kind,
        )
    });
    Ok(lines)
}

/// The finding belongs to the first open bill that lacks readings of the old machine, which may follow that of `open`.
fn replaced_line(open: &SitePeriod, reported: ReportedReplacement, now: Millis) -> Option<CheckLine> {
    let of_customer = open.site.upcoming().take_while(|later| later.customer_key == open.customer_key);
    let affected = of_customer.take(2).find(|later| reported.last_read_at < later.period.to);
    let affected = affected.as_ref().unwrap_or(open);

    let proposal = reported.proposal;
    let old = reported.serial.as_ref().unwrap_or(&reported.title);
    let day = quire_web::date::civil(proposal.replaced_on);
    let mut sentences = vec![format!("{old} was replaced by {} on {day}.", proposal.new_name())];
    if reported.denied_by.is_none() {
        sentences.push("It is billed until you confirm that.".to_owned());
        sentences.extend(proposal.closed_remark());
        sentences.extend(proposal.doubt.clone());
    }

    let line = CheckLine {
        site_key: reported.site,
        holds_bill: false,
        on_hold: false,
        whereabouts: None,
        kind: CheckKind::Replaced,
        customer: affected.customer.clone()?,
        site: affected.site.name.clone(),
        device: reported.device,
        title: reported.title,
        serial: reported.serial,
        equipment_id: reported.equipment_id,
        what: sentences.join(" "),
        month: affected.month().short(),
        final_at: affected.final_at?.rfc3339(),
        accepted_by: reported.denied_by,
        is_site_case: false,
        other_site: None,
        remedy: None,
        replacement: Some(proposal),
    };
    Some(if reported.changes_bill { line.with_hold(open, now) } else { line })
}

fn missing_finding(store: &AdminStore, open: &SitePeriod, row: MissingRow) -> BillingFinding {
    let day = |at_ms| period::long_day(Millis(uint(at_ms)), &store.zone());
    let mut what = match row.last_ms() {
        Some(at_ms) if open.ends_contract() => {
            format!(
                "The last meter is from {}. Pages since then go on no bill, because this is the last.",
                day(at_ms)
            )
        }
        Some(at_ms) => {
            format!("The last meter is from {}. Pages since then go on a later bill.", day(at_ms))
        }
        None => "No meter was typed in yet. Pages count from the first one on.".to_owned(),
    };

    if let Some(whereabouts) = &row.whereabouts {
        what = format!("{whereabouts}. {what} If it is gone, record it as removed: it is billed until then.");
    }

    BillingFinding {
        title: row.title(),
        whereabouts: row.whereabouts,
        device: row.id,
        serial: row.serial,
        equipment_id: row.equipment_id,
        what,
        ..BillingFinding::new(row.site, CheckKind::Missing)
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
        device: open.device,
        serial: open.serial,
        what,
        other_site: Some(open.other_site),
        ..BillingFinding::new(open.site, kind)
    }
}

async fn lost_meter_findings(
    store: &AdminStore,
    sites: &[SitePeriod],
    now: Millis,
) -> Result<Vec<BillingFinding>, AdminStoreError> {
    let mut findings = Vec::new();
    for open in sites {
        let lost = lost_meters::findings(store, open, now).await?;
        findings.extend(lost.into_iter().map(|lost| BillingFinding {
            device: lost.device,
            title: lost.title,
            serial: lost.serial,
            equipment_id: lost.equipment_id,
            what: lost.what,
            ..BillingFinding::new(open.site.key, CheckKind::Lost)
        }));
    }
    Ok(findings)
}

/// What the checks use of a site's own report.
struct ReportedBySite {
    /// The ids of the devices that it lists as possible duplicates.
    duplicates: BTreeSet<String>,
    profiles: Option<Vec<ReportedProfile>>,
}

async fn reported_by_sites(
    store: &AdminStore,
    report: &UsageReport,
) -> Result<BTreeMap<SiteKey, ReportedBySite>, AdminStoreError> {
    let mut by_site = BTreeMap::new();
    for open in &report.sites {
        if let Some(report) = site_status(store, open.site.key).await?.and_then(|status| status.report) {
            let duplicates = report.duplicates.iter().flat_map(|case| case.devices.clone()).collect();
            by_site.insert(
                open.site.key,
                ReportedBySite { duplicates, profiles: review::reported_profiles(report) },
            );
        }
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
    let reported = reported_by_sites(store, report).await?;
    let prices = PriceBook::load(report).await?;

    let mut splits = BTreeMap::new();
    let mut unnamed_by_site = BTreeMap::new();
    for open in &report.sites {
        let mut db = report.store.reader().await?;
        splits.insert(open.site.key, review::load(&mut db, open.site.key).await?);
        unnamed_by_site.insert(open.site.key, unnamed::unnamed_devices(&mut db, open).await?);
    }

    let mut findings = Vec::<BillingFinding>::new();
    let check_line = |line: UsageLine| {
        if !line.managed && !line.is_removed {
            return Ok(());
        }

        let of_site = reported.get(&line.key);
        let is_site_case = of_site.is_some_and(|site| site.duplicates.contains(&line.id));
        let duplicate = duplicate_finding(&line, is_site_case, &shared_serials);
        let unpriced = unpriced_pages(&line, &prices);
        let price_finding = unpriced.map(|(pages, _)| {
            let what = match pages {
                1 => "1 page has no price, so the amount lacks it.".to_owned(),
                _ => format!(
                    "{} pages have no price, so the amount lacks them.",
                    quire_web::grouped_signed(&pages)
                ),
            };
            (CheckKind::Unpriced, what)
        });

        // A machine with several lines gets each machine or price finding only once.
        let is_known = |kind| {
            let mut of_device = findings.iter().rev().take_while(|finding| finding.device == line.id);
            of_device.any(|finding| finding.kind == kind && finding.site == line.key)
        };
        let split = splits.get(&line.key).and_then(|devices| devices.get(&line.id));
        let profiles = of_site.and_then(|site| site.profiles.as_deref());
        let is_unnamed = unnamed_by_site.get(&line.key).is_some_and(|devices| devices.contains_key(&line.id));
        let name_finding =
            (is_unnamed && line.managed).then(|| (CheckKind::Unnamed, unnamed::FINDING.to_owned()));
        let of_machine = machine_findings(&line, split, profiles).chain(price_finding).chain(name_finding);
        let of_machine: Vec<_> = of_machine.filter(|(kind, _)| !is_known(*kind)).collect();

        for (kind, what) in counter_finding(&line).into_iter().chain(duplicate).chain(of_machine) {
            findings.push(BillingFinding {
                device: line.id.clone(),
                title: line.title(),
                serial: line.serial.clone(),
                equipment_id: line.equipment_id.clone(),
                what,
                is_site_case,
                is_billed_as_read: kind == CheckKind::Jump && unbilled_jump(&line).is_none(),
                remedy: unpriced.filter(|_| kind == CheckKind::Unpriced).map(|(_, remedy)| remedy),
                ..BillingFinding::new(line.key, kind)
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
    if acceptance.kind == CheckKind::Relearned {
        let (latest, _) = tallies::neighbours(&mut tx, device.site.key, &device.id, i64::MAX).await?;
        let state = latest.and_then(|tally| tally.split).filter(|_| !acceptance.undo).unwrap_or_default();
        review::settle(&mut tx, device.site.key, &device.id, state.relearned_ms).await?;
    } else if acceptance.kind == CheckKind::Withdrawn {
        let (latest, _) = tallies::neighbours(&mut tx, device.site.key, &device.id, i64::MAX).await?;
        let until_ms = latest.filter(|_| !acceptance.undo).map_or(0, |tally| tally.at_ms);
        review::settle_withdrawn(&mut tx, device.site.key, &device.id, until_ms).await?;
    } else if !acceptance.undo {
        let insert = sqlx::query(
            "INSERT INTO accepted_checks (site, device, kind, accepted_by, successor)
             VALUES ($1, $2, $3, $4, (SELECT successor FROM devices WHERE site = $1 AND id = $2))",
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
    whereabouts: Option<String>,
    /// No page is left off the bills, so it holds none, whatever its kind.
    is_billed_as_read: bool,
}

impl BillingFinding {
    /// A finding without a device and a text.
    fn new(site: SiteKey, kind: CheckKind) -> Self {
        BillingFinding {
            site,
            device: String::new(),
            title: String::new(),
            serial: None,
            equipment_id: None,
            kind,
            what: String::new(),
            is_site_case: false,
            other_site: None,
            remedy: None,
            whereabouts: None,
            is_billed_as_read: false,
        }
    }
}

/// The findings that concern a line's machine as a whole: withheld pages, an unknown count of large pages, and its meters.
fn machine_findings(
    line: &UsageLine,
    split: Option<&DeviceSplit>,
    profiles: Option<&[ReportedProfile]>,
) -> impl Iterator<Item = (CheckKind, String)> {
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

    let split = split.filter(|_| line.managed);
    let unproven = split.and_then(|split| Some((CheckKind::Unproven, split.unproven_finding(line)?)));
    let relearned = split.and_then(|split| Some((CheckKind::Relearned, split.relearned_finding(line)?)));
    let withdrawn =
        split.and_then(|split| Some((CheckKind::Withdrawn, split.withdrawn_finding(line, profiles)?)));

    [withheld, large, unproven, relearned, withdrawn].into_iter().flatten()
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
            if tallies.get(&finding.device).is_some_and(|stored| tally::has_split(&tally::decode(stored))) {
                finding.remedy = Some(PriceRemedy::Divide);
            }
        }
    }
    Ok(())
}

/// Deletes a site's acceptances when its period becomes final. Those about large pages, successors and names stay.
pub(super) async fn clear_accepted(db: &mut AnyConnection, site: SiteKey) -> Result<(), sqlx::Error> {
    sqlx::query("DELETE FROM accepted_checks WHERE site = $1 AND kind NOT IN ('large', 'replaced', 'unnamed', 'added')")
        .bind(site)
        .execute(db)
        .await
        .map(drop)
}

/// The pages by which a line's total has jumped, and which are not billed.
fn unbilled_jump(line: &UsageLine) -> Option<u64> {
    let rise = line.end.counters.total?.saturating_sub(line.start.counters.total?);
    let unbilled = rise.saturating_sub(line.counted.total?);
    let is_same_unit = line.start.counters.unit == line.end.counters.unit;

    (line.resets > 0 && unbilled > 0 && is_same_unit).then_some(unbilled)
}

/// Reports the first anomaly of a line's counters, if any.
fn counter_finding(line: &UsageLine) -> Option<(CheckKind, String)> {
    let start = line.start.counters.total?;
    let end = line.end.counters.total?;
    let used = line.counted.total?;

    let from = grouped(&start);
    let to = grouped(&end);
    let billed = grouped(&used);
    let are_billed =
        if used == 1 { "1 page is billed".to_owned() } else { format!("{billed} pages are billed") };

    if line.is_removed {
        let what = format!(
            "It was recorded as removed, but {billed} more pages were read here. They are not billed."
        );
        return Some((CheckKind::Removed, what));
    }
    if let Some(unbilled) = unbilled_jump(line) {
        let what = format!(
            "The total went from {from} to {to}. {} of these pages are not billed: the device is unlikely to \
             have printed them.",
            grouped(&unbilled)
        );
        return Some((CheckKind::Jump, what));
    }
    if line.resets > 0 {
        let what = format!("A counter started over. The total went from {from} to {to}, and {are_billed}.");
        return Some((CheckKind::Reset, what));
    }
    if line.start.typed && end < start {
        let what =
            format!("The total is {to}, below the typed {from}. Nothing is billed until it has passed that.");
        return Some((CheckKind::Jump, what));
    }

    let expected = line.expected_total.filter(|expected| is_unusual(used, *expected))?;
    let what = format!("{are_billed}, where about {} would be usual.", grouped(&expected));
    Some((CheckKind::Jump, what))
}

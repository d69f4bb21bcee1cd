//! What a dealer records about a machine, each with a day and a meter: moved, replaced, removed, managed or not.

use jiff::civil::Date;
use quire_proto::id::Millis;
use serde::Deserialize;
use sqlx::{Any, AssertSqlSafe, Transaction};
use utoipa::ToSchema;

use crate::billing::adjustments::rows::{self as adjustment_rows, AdjustmentRow};
use crate::billing::calendar::SiteBilling;
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::ledger::load::shown_meters;
use crate::billing::machine::list::machine_sources;
use crate::billing::machine::placement::{RecordedMove, SourceRole};
use crate::billing::machine::refresh::refresh_in;
use crate::billing::machine::{links, own_meters};
use crate::billing::manual_devices::{NewManualDevice, put_manual_device};
use crate::billing::pages::BillingMeters;
use crate::billing::percent::ColorPercent;
use crate::billing::replacements::reported::{ReplacementProposal, SUCCESSORS_SQL, reported_replacements};
use crate::billing::typed_input::{TypedCounts, parse_count};
use crate::billing::typed_meters::{
    MeteredDevice, NewTypedMeter, billed_site, find_metered_device, mark_arrival, metered_device, put_meter,
};
use crate::billing::typed_time;
use crate::database::{fold_case, int, uint};
use crate::equipment::terms::{ContractState, ContractTerms, NewTerm, put_site_term};
use crate::equipment::{self, EquipmentEdit, EquipmentLine};
use crate::model::choice::parse_managed;
use crate::model::{ActionError, SiteKey, period};
use crate::store::AdminStore;

/// What happened to a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum MachineChangeKind {
    /// It comes under contract
    #[default]
    Managed,
    /// Its contract ends
    Unmanaged,
    /// It goes to another site
    Moved,
    /// Another machine takes its place
    Replaced,
    /// It is taken away
    Removed,
    /// It gets billing meters of its own; without any, those of its customer
    Meters,
}

/// A change of one machine.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct MachineChange {
    /// The site's name
    pub site: String,
    /// The device's id or serial number
    pub device: String,
    /// What happened
    #[arg(value_enum)]
    pub kind: MachineChangeKind,
    /// The day on which it happened [default: today]
    #[arg(long, value_name = "DAY")]
    pub date: Option<String>,
    /// The total meter at that moment; a move needs it
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub total: Option<u64>,
    /// The colour meter at that moment
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub color: Option<u64>,
    /// The site that it moved to
    #[arg(long, value_name = "NAME")]
    pub to_site: Option<String>,
    /// The serial number of the machine that replaces it
    #[arg(long, value_name = "SERIAL")]
    pub new_serial: Option<String>,
    /// Make and model of that machine, if the site has not found it yet
    #[arg(long, value_name = "TEXT")]
    pub new_model: Option<String>,
    /// The equipment ID of that machine
    #[arg(long, value_name = "TEXT")]
    pub new_equipment_id: Option<String>,
    /// The first total meter of that machine
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub new_total: Option<u64>,
    /// The first colour meter of that machine
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub new_color: Option<u64>,
    /// Whether a large page is billed as two
    #[arg(long, value_name = "yes|no", value_parser = parse_managed)]
    pub large_twice: Option<bool>,
    /// Whether unclassified pages are billed as mono
    #[arg(long, value_name = "yes|no", value_parser = parse_managed)]
    pub unclassified_as_mono: Option<bool>,
    /// The percentage of unclassified pages that is billed as colour; the rest is mono
    #[arg(long, value_name = "0..100")]
    #[schema(value_type = Option<f64>, minimum = 0, maximum = 100)]
    pub unclassified_color_percent: Option<ColorPercent>,
    /// Do not credit what final bills have charged since a replacement that the site reported
    #[arg(long)]
    #[serde(default)]
    pub no_credit: bool,
    /// Store a meter although it looks like a typo
    #[arg(long)]
    #[serde(default)]
    pub confirm: bool,
    /// Only show the effect on the bills
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Writes one change of a machine in a transaction.
struct ChangeWriter<'a> {
    store: &'a AdminStore,
    tx: &'a mut Transaction<'static, Any>,
    change: &'a MachineChange,
    day: Date,
    now: Millis,
}

/// Records a change of a machine.
///
/// # Errors
/// [`ActionError::Conflict`] for a meter that looks like a typo. Other errors for an unknown device or site, a missing
/// value, or a day in a final period.
pub async fn change_machine(
    store: &AdminStore,
    change: &MachineChange,
    now: Millis,
) -> Result<Vec<BillEffect>, ActionError> {
    let device = metered_device(store, &change.site, &change.device).await?;
    let target = match change.to_site.as_deref().filter(|_| change.kind == MachineChangeKind::Moved) {
        Some(name) => billed_site(store, name).await?,
        None => billed_site(store, &change.site).await?,
    };
    let day = period::parse_day(change.date.as_deref().unwrap_or("today"), device.site.zone(), now)
        .map_err(|why| ActionError::invalid_field("date", why))?;

    let sources = machine_sources(store, device.site.key, &device.id).await?;
    let is_affected = |site: &SiteBilling| {
        [&device.site.folded, &target.folded].contains(&&site.folded)
            || sources.iter().any(|source| source.site_key == site.key)
    };
    let mut bills = BillChange::begin(store, &is_affected, now).await?;
    for site in bills.sites.iter().filter(|site| [device.site.key, target.key].contains(&site.key)) {
        // Refuses a day that is closed at either site.
        site.open_midnight(day)?;
    }

    let mut writer = ChangeWriter { store, tx: &mut bills.tx, change, day, now };
    if !change.no_credit
        && let Some(site) = bills.sites.iter().find(|site| site.key == device.site.key)
        && let Some(proposal) = Box::pin(writer.settled_proposal(site, &device)).await?
    {
        writer.credit(site, &device, &proposal).await?;
    }

    let what = match change.kind {
        MachineChangeKind::Managed => {
            links::link_return(writer.tx, device.site.customer_key, device.site.key, &device.id, day).await?;
            writer.set_state(&device, ContractState::Managed, "Managed").await?
        }
        MachineChangeKind::Unmanaged => {
            writer.set_state(&device, ContractState::Unmanaged, "Not managed").await?
        }
        MachineChangeKind::Removed => writer.set_state(&device, ContractState::Removed, "Removed").await?,
        MachineChangeKind::Moved => Box::pin(writer.move_to(&device, &target)).await?,
        MachineChangeKind::Replaced => Box::pin(writer.replace(&device, &target)).await?,
        MachineChangeKind::Meters => writer.set_billing_meters(&device).await?,
    };

    writer.audit(&device, &what).await?;
    Ok(bills.finish(change.preview).await?)
}

/// Records a proposal as the change *Replaced by* without typed meters, and gives its credit. The caller has locked the sites, and
/// refreshed the machines.
pub(super) async fn record_replacement(
    store: &AdminStore,
    tx: &mut Transaction<'static, Any>,
    old: &MeteredDevice,
    new: &MeteredDevice,
    proposal: &ReplacementProposal,
    now: Millis,
) -> Result<(), ActionError> {
    let change = &MachineChange::default();
    let mut writer = ChangeWriter { store, tx, change, day: proposal.date, now };

    writer.credit(&old.site, old, proposal).await?;
    writer.begin_successor(old, new).await?;
    let what = writer.end_predecessor(old, new).await?;
    writer.audit(old, &what).await
}

/// How the notes of contract terms name a device.
fn short_name(device: &MeteredDevice) -> &str {
    device.serial.as_ref().unwrap_or(&device.title)
}

impl ChangeWriter<'_> {
    async fn audit(&mut self, device: &MeteredDevice, what: &str) -> Result<(), ActionError> {
        let detail = format!("device {} on {}: {what}", device.id, self.day);
        self.store.audit_site_in(self.tx, device.site.key, "machine.change", &detail).await?;
        Ok(())
    }

    /// The reported replacement of a device, if this change ends its contract as proposed.
    async fn settled_proposal(
        &mut self,
        site: &SiteBilling,
        device: &MeteredDevice,
    ) -> Result<Option<ReplacementProposal>, ActionError> {
        let new = match (self.change.kind, &self.change.new_serial) {
            (MachineChangeKind::Removed, _) => None,
            (MachineChangeKind::Replaced, Some(serial)) => {
                // An error in the serial number is reported by the change itself.
                let Ok(Some(new)) = find_metered_device(self.tx, site, serial).await else { return Ok(None) };
                Some(new.id)
            }
            _ => return Ok(None),
        };

        let periods = Vec::from_iter(site.open_period());
        let of_site = reported_replacements(self.store, self.tx, &periods, self.now).await?;
        let proposal = of_site
            .into_iter()
            .find(|reported| reported.device == device.id)
            .map(|reported| reported.proposal);
        Ok(proposal
            .filter(|proposal| proposal.date == self.day && new.is_none_or(|id| id == proposal.new_device)))
    }

    /// Puts a proposal's credit, if it has one, on the old machine's line in the open period.
    async fn credit(
        &mut self,
        site: &SiteBilling,
        old: &MeteredDevice,
        proposal: &ReplacementProposal,
    ) -> Result<(), ActionError> {
        let Some((credit, open)) = proposal.credit.as_ref().zip(site.open_period()) else { return Ok(()) };

        let reason =
            &format!("Billed after its replacement on {}", quire_web::date::civil(proposal.replaced_on));
        let row = AdjustmentRow {
            period_ms: int(open.period.from.0)?,
            amount: credit.amount.negated().0,
            reason,
            ..AdjustmentRow::default()
        };
        adjustment_rows::insert(self.tx, site.key, &old.id, &row).await?;

        let detail = format!("device {}: credit of {}, {reason}", old.id, credit.shown());
        Ok(self.store.audit_site_in(self.tx, site.key, "billing.adjust", &detail).await?)
    }

    /// The time of the change: when the device showed the typed total. Without a total, a contract begins or ends at midnight,
    /// and a machine that leaves does so after its last meter of the day, read or typed.
    async fn change_time(
        &mut self,
        device: &MeteredDevice,
        total: Option<u64>,
        is_leaving: bool,
    ) -> Result<u64, ActionError> {
        let zone = device.site.zone();
        let day = period::whole_day(self.day, zone);
        let read =
            shown_meters(self.tx, device.site.key, &device.id, int(day.from.0)?, int(day.to.0)?).await?;

        if let Some(total) = total {
            let default_ms = typed_time::default_time(self.day, zone, self.now)?;
            return Ok(typed_time::when_shown(&read, day, total, default_ms));
        }

        if !is_leaving {
            return Ok(day.from.0);
        }

        let typed =
            sqlx::query_scalar("SELECT at_ms FROM typed_meters WHERE site = $1 AND device = $2 AND day = $3");
        let typed = typed.bind(device.site.key).bind(&device.id).bind(self.day.to_string());
        let typed_ms: Option<i64> = typed.fetch_optional(&mut **self.tx).await?;

        let last_ms = read.last().map(|last| last.at_ms).max(typed_ms.map(uint));
        Ok(last_ms.unwrap_or(0).max(day.from.0))
    }

    /// Stores the typed meter of a change, if it has one. Returns the completed counts.
    async fn type_meter(
        &mut self,
        device: &MeteredDevice,
        [total, mono, color]: TypedCounts,
        at_ms: u64,
    ) -> Result<TypedCounts, ActionError> {
        if total.or(color).is_none() {
            return Ok([None; 3]);
        }

        let new =
            NewTypedMeter { total, mono, color, confirm: self.change.confirm, ..NewTypedMeter::default() };
        Box::pin(put_meter(self.store, self.tx, device, &new, self.day, at_ms, self.now)).await
    }

    async fn set_state(
        &mut self,
        device: &MeteredDevice,
        state: ContractState,
        note: &str,
    ) -> Result<String, ActionError> {
        let from_ms = self.change_time(device, self.change.total, state == ContractState::Removed).await?;
        self.type_meter(device, [self.change.total, None, self.change.color], from_ms).await?;

        // The contract is the machine's, so it also holds at the customer's other sites that read it.
        let readers = sqlx::query_as(
            "SELECT o.site, o.device FROM machine_sources m JOIN machine_sources o ON o.machine = m.machine
             JOIN sites s ON s.key = o.site
             WHERE m.site = $1 AND m.device = $2 AND s.customer = $3 AND (o.key = m.key OR m.role <> 1 AND o.role <> 1)",
        );
        let readers: Vec<(SiteKey, String)> = readers
            .bind(device.site.key)
            .bind(&device.id)
            .bind(device.site.customer_key)
            .fetch_all(&mut **self.tx)
            .await?;

        for (site, device) in readers {
            put_site_term(self.tx, site, &device, NewTerm { from_ms, state, note }).await?;
        }
        Ok(note.to_owned())
    }

    /// Finds a site's device by its serial number, or adds a manual device if the site has not found it yet.
    async fn find_or_add_device(
        &mut self,
        site: &SiteBilling,
        serial: &str,
        model: Option<String>,
    ) -> Result<MeteredDevice, ActionError> {
        match find_metered_device(self.tx, site, serial).await? {
            Some(known) if known.removed_at.is_none() => Ok(known),
            _ => {
                let new = NewManualDevice {
                    site: site.name.clone(),
                    serial: serial.to_owned(),
                    model,
                    equipment_id: None,
                };
                let id = put_manual_device(self.store, self.tx, site, &new, self.now).await?;
                find_metered_device(self.tx, site, &id).await?.ok_or_else(|| ActionError::no_site(&site.name))
            }
        }
    }

    async fn move_to(&mut self, device: &MeteredDevice, site: &SiteBilling) -> Result<String, ActionError> {
        let Some(serial) = &device.serial else {
            let why = "another site cannot recognise a machine without a serial number: record it as removed";
            return Err(ActionError::invalid_field("to_site", why));
        };
        if site.folded == device.site.folded {
            return Err(ActionError::invalid_field("to_site", "choose the site that the machine moved to"));
        }
        if self.change.total.is_none() {
            let why = "type in the total meter with which the machine left";
            return Err(ActionError::invalid_field("total", why));
        }

        let moved = self.move_times(device).await?;
        let from_ms = moved.departure_ms;
        let counts = self.type_meter(device, [self.change.total, None, self.change.color], from_ms).await?;
        let term = NewTerm { from_ms, state: ContractState::Removed, note: "Moved away" };
        put_site_term(self.tx, device.site.key, &device.id, term).await?;

        let model: String = device.title.chars().take(64).collect();
        let arrived = self.find_or_add_device(site, serial, Some(model)).await?;
        // The meter was already checked for typos at the former site.
        let [total, mono, color] = counts;
        let new = NewTypedMeter { total, mono, color, confirm: true, ..NewTypedMeter::default() };
        put_meter(self.store, self.tx, &arrived, &new, self.day, moved.arrival_ms, self.now).await?;
        mark_arrival(self.tx, &arrived, self.day).await?;
        Ok(term.note.to_owned())
    }

    /// When a moved machine left the site of `device`, and when it arrived at the new one.
    async fn move_times(&mut self, device: &MeteredDevice) -> Result<RecordedMove, ActionError> {
        let departure_ms = self.change_time(device, self.change.total, true).await?;
        let mut moved = RecordedMove::departing_at(departure_ms);

        let latest = sqlx::query_as(
            "SELECT p.from_ms, p.role FROM placements p JOIN machine_sources m ON m.key = p.source
             WHERE m.site = $1 AND m.device = $2 AND p.from_ms <= $3 ORDER BY p.from_ms DESC LIMIT 1",
        );
        let latest: Option<(i64, i64)> = latest
            .bind(device.site.key)
            .bind(&device.id)
            .bind(int(moved.arrival_ms)?)
            .fetch_optional(&mut **self.tx)
            .await?;

        // If another site's readings have already taken the machine over, the move must precede them.
        if let Some((taken_over_ms, role)) = latest
            && role != SourceRole::Holder as i64
        {
            moved = RecordedMove::before(uint(taken_over_ms));
            if moved.departure_ms <= period::midnight(self.day, device.site.zone()).0 {
                let why = "the machine was not billed at this site on that day: choose an earlier day";
                return Err(ActionError::invalid_field("date", why));
            }
        }
        Ok(moved)
    }

    async fn replace(&mut self, device: &MeteredDevice, site: &SiteBilling) -> Result<String, ActionError> {
        let change = self.change;
        let serial = change.new_serial.as_deref().unwrap_or_default();
        let new = self.find_or_add_device(site, serial, change.new_model.clone()).await;
        let new = new
            .map_err(|error| error.rename_field("serial", "new_serial").rename_field("model", "new_model"))?;
        if new.id == device.id {
            let why = "that is this machine's own serial number: type in that of the new one";
            return Err(ActionError::invalid_field("new_serial", why));
        }

        let equipment_id = equipment::checked_id(change.new_equipment_id.as_deref().unwrap_or_default())
            .map_err(|why| ActionError::invalid_field("new_equipment_id", why))?;
        if !equipment_id.is_empty() {
            equipment::put_ids(self.tx, &[(site.key, new.id.as_str(), equipment_id.as_str())]).await?;
        }

        self.begin_successor(device, &new).await?;
        refresh_in(self.tx, self.now).await?;
        self.end_predecessor(device, &new).await
    }

    /// Puts the new machine of a replacement under contract.
    async fn begin_successor(&mut self, old: &MeteredDevice, new: &MeteredDevice) -> Result<(), ActionError> {
        let from_ms = self.change_time(new, self.change.new_total, false).await?;
        self.type_meter(new, [self.change.new_total, None, self.change.new_color], from_ms)
            .await
            .map_err(|error| error.naming_field("new_total"))?;

        // Reported replacements may be confirmed in any order, and a new term would delete the successor's own end.
        if self.has_left_since(old, new).await? {
            return Ok(());
        }

        let note = &format!("Replaces {}", short_name(old));
        let term = NewTerm { from_ms, state: ContractState::Managed, note };
        Ok(put_site_term(self.tx, new.site.key, &new.id, term).await?)
    }

    /// Whether the site names `new` as the successor of `old`, and `new` has a contract that held then and ends later.
    async fn has_left_since(
        &mut self,
        old: &MeteredDevice,
        new: &MeteredDevice,
    ) -> Result<bool, sqlx::Error> {
        let sql = format!(
            "SELECT d.succeeded_at_ms FROM {SUCCESSORS_SQL} WHERE d.site = $1 AND d.id = $2 AND n.id = $3"
        );
        let reported = sqlx::query_scalar(AssertSqlSafe(sql)).bind(old.site.key).bind(&old.id).bind(&new.id);
        let reported_ms: Option<i64> = reported.fetch_optional(&mut **self.tx).await?;
        let Some(replaced_ms) = reported_ms.map(uint) else { return Ok(false) };

        let terms = ContractTerms::load(self.tx, new.site.key, &new.id).await?;
        let ends_later = terms
            .0
            .iter()
            .any(|(from_ms, state)| *from_ms >= replaced_ms && *state != ContractState::Managed);
        Ok(ends_later && terms.at(replaced_ms) == ContractState::Managed)
    }

    /// Ends the old machine's contract, and lets the new one inherit its billing meters, prices and cost centre.
    async fn end_predecessor(
        &mut self,
        device: &MeteredDevice,
        new: &MeteredDevice,
    ) -> Result<String, ActionError> {
        let site = &new.site;
        let machine =
            sqlx::query_scalar("SELECT machine FROM machine_sources WHERE site = $1 AND device = $2");
        let machine: Option<String> =
            machine.bind(site.key).bind(&new.id).fetch_optional(&mut **self.tx).await?;
        own_meters::remove_copy(self.tx, site.customer_key, &machine.unwrap_or_default()).await?;

        let customer = site.customer_key;
        let old_site = device.site.key;
        own_meters::copy(self.tx, customer, old_site, &device.id, site.key, &new.id).await?;
        links::link_replacement(self.tx, customer, old_site, &device.id, site.key, &new.id, self.day).await?;

        self.set_state(device, ContractState::Removed, &format!("Replaced by {}", short_name(new))).await
    }

    async fn set_billing_meters(&mut self, device: &MeteredDevice) -> Result<String, ActionError> {
        let site = &device.site;
        let large_twice = self.change.large_twice;
        let unclassified_as_mono = self.change.unclassified_as_mono;
        let percent = self.change.unclassified_color_percent;
        if percent.is_some() && unclassified_as_mono == Some(true) {
            let why = "leave the colour percentage out, or do not count everything as monochrome";
            return Err(ActionError::invalid_field("color_percent", why));
        }

        let own = own_meters::take(self.tx, site.customer_key, site.key, &device.id).await?;
        if large_twice.is_none() && unclassified_as_mono.is_none() && percent.is_none() {
            return Ok("the customer's billing meters".to_owned());
        }

        let mut meters =
            own.map_or(site.payer.meters, BillingMeters::from).with(large_twice, unclassified_as_mono);
        if percent.is_some() {
            meters.unclassified_as_mono = false;
            meters.unclassified_color_percent = percent;
        }

        own_meters::put(self.tx, site.customer_key, site.key, &device.id, meters.stored()).await?;
        Ok(meters.describe())
    }
}

/// When a change takes effect, and whether it is only a preview.
#[derive(Clone, Copy, Debug)]
pub struct ChangeDate<'a> {
    /// Its first day; `None` for the beginning of the open period.
    pub from: Option<&'a str>,
    /// Only its effect is computed.
    pub preview: bool,
    pub now: Millis,
}

/// Like [`equipment::set_equipment`], but with a day from which the managed flag applies, which must not lie in a
/// final period. Also returns the effect on the bills.
pub async fn change_equipment(
    store: &AdminStore,
    devices: &[(String, String)],
    edit: &EquipmentEdit,
    date: ChangeDate<'_>,
) -> Result<(Vec<EquipmentLine>, Vec<BillEffect>), ActionError> {
    let (lines, mut edit) = equipment::checked_edit(store, devices, edit).await?;
    if date.from.is_some() && edit.managed.is_none() {
        let why = "a first day applies only to the managed flag: also set that, or omit the day";
        return Err(ActionError::invalid_field("date", why));
    }

    let mut site_names: Vec<String> = lines.iter().map(|line| fold_case(&line.site)).collect();
    if let [line] = &lines[..] {
        site_names.extend(
            machine_sources(store, line.site_key, &line.device)
                .await?
                .iter()
                .map(|source| fold_case(&source.site)),
        );
    }
    site_names.dedup();

    let mut bills = BillChange::begin(store, &|site| site_names.contains(&site.folded), date.now).await?;
    if let Some(from) = date.from
        && let Some(managed) = edit.managed.take()
    {
        for line in &lines {
            let site = bills.sites.iter().find(|site| site.key == line.site_key);
            let site = site.ok_or_else(|| ActionError::no_site(&line.site))?;
            let day = period::parse_day(from, site.zone(), date.now)
                .map_err(|why| ActionError::invalid_field("date", why))?;

            let term = NewTerm {
                from_ms: site.open_midnight(day)?.0,
                state: ContractState::of(managed.into()),
                note: "",
            };
            put_site_term(&mut bills.tx, site.key, &line.device, term).await?;

            let name = line.serial.as_ref().unwrap_or(&line.device);
            let not = if managed { "" } else { "not " };
            let detail = format!("{name}: {not}managed from {day}");
            store.audit_site_in(&mut bills.tx, site.key, "equipment.set", &detail).await?;
        }
    }

    let edits: Vec<_> = lines.iter().map(|line| (line, edit.differences(line))).collect();
    equipment::write_edits(store, &mut bills.tx, &edits, "equipment.set").await?;
    let effects = bills.finish(date.preview).await?;

    let (edited_lines, _) = equipment::checked_edit(store, devices, &edit).await?;
    Ok((edited_lines, effects))
}

/// Answers for unnamed printers whether they are the dealer's, for all their open periods. Each is a site's name and a device's id.
pub async fn answer_unnamed(
    store: &AdminStore,
    devices: &[(String, String)],
    is_ours: bool,
    now: Millis,
) -> Result<(), ActionError> {
    let edit = EquipmentEdit { managed: Some(is_ours), equipment_id: None };
    let mut devices = devices.to_vec();
    devices.sort();

    for of_site in devices.chunk_by(|one, next| one.0 == next.0) {
        let open = billed_site(store, &of_site[0].0).await?.open_period();
        // Without a day, the flag would spare the closing bill of a site's former customer.
        if let Some(closing) = open.filter(|open| open.is_sold() && open.customer.is_some()) {
            let first_day = closing.first_day.to_string();
            let date = ChangeDate { from: Some(&first_day), preview: false, now };
            Box::pin(change_equipment(store, of_site, &edit, date)).await?;
        } else {
            equipment::set_equipment(store, of_site, &edit).await?;
        }
    }
    Ok(())
}

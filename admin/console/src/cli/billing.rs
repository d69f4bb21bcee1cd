//! The commands `billing` and `machines`.

use std::io;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use quire_admin::billing::adjustments::{NewAdjustment, adjust};
use quire_admin::billing::changes::{MachineChange, change_machine};
use quire_admin::billing::checks::{CheckAcceptance, CheckKind, accept_check, billing_checks};
use quire_admin::billing::contracts::{ContractEnd, end_contract};
use quire_admin::billing::effect::{BillEffect, BilledAmount, BilledPages};
use quire_admin::billing::machine::list::machines;
use quire_admin::billing::manual_devices::{
    NewManualDevice, add_manual_device, manual_devices, remove_manual_device,
};
use quire_admin::billing::month_end::month_end;
use quire_admin::billing::replacements::confirm::{
    ReplacementConfirmation, ReplacementLine, ReplacementOutcome, confirm_replacements,
};
use quire_admin::billing::schedule::{ScheduleChange, billing_schedules, set_billing_schedule};
use quire_admin::billing::split::correction::{CorrectionOutcome, SplitCorrection, correct_split};
use quire_admin::billing::typed_meters::{NewTypedMeter, remove_typed_meter, type_meter, typed_meters};
use quire_admin::clock;
use quire_admin::equipment::duplicates::{IdOwner, duplicate_id_warning};
use quire_admin::list::ListFilter;
use quire_admin::list::columns::{
    CHECK_COLUMNS, MACHINE_COLUMNS, MANUAL_DEVICE_COLUMNS, MONTH_END_COLUMNS, SCHEDULE_COLUMNS,
    TYPED_METER_COLUMNS,
};
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::model::{ActionError, UnknownName, period};
use quire_admin::store::AdminStore;
use quire_proto::id::Millis;

use crate::cli::sites::with_hint;
use crate::cli::{List, print};

#[derive(Args, Debug)]
pub(super) struct BillingOptions {
    /// The time zone of billing days. A zone that `serve` has stored replaces the default [default: UTC]
    #[arg(verbatim_doc_comment)]
    #[arg(long, global = true, value_name = "ZONE", value_parser = period::parse_time_zone)]
    time_zone: Option<jiff::tz::TimeZone>,
    #[command(subcommand)]
    command: BillingCommand,
}

#[derive(Debug, Subcommand)]
enum BillingCommand {
    /// List each customer's billing day, period length and open period
    Periods {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Change a customer's billing day, period length, time zone or billing meters
    Set {
        /// The customer's name
        customer: String,
        #[command(flatten)]
        change: ScheduleChange,
    },
    /// List what to check before the open periods become final
    Checks(List),
    /// Accept a finding: the device is billed without a correction
    Accept(CheckAcceptance),
    /// Credit or add pages or money in the open period
    Adjust(NewAdjustment),
    /// Record that a machine was moved, replaced or removed, or change its contract or its billing meters
    Change(MachineChange),
    /// Confirm the replacements that sites have reported
    ConfirmReplacements(ReplacementConfirmation),
    /// Correct the pages that a machine's former mono and colour meters counted
    Correct(SplitCorrection),
    /// End a customer's contract with a last bill; then it is archived, and its sites are revoked
    EndContract {
        /// The customer's name
        customer: String,
        #[command(flatten)]
        end: ContractEnd,
    },
    /// List each customer's pages, open checks, and whether its bill was sent
    MonthEnd {
        /// The month, such as 2026-12 [default: the last whole month]
        #[arg(long)]
        month: Option<period::Month>,
        #[command(flatten)]
        list: List,
    },
    /// List typed meters, latest first
    Meters(List),
    /// Type in a device's meters, or correct those of the same day
    Type(NewTypedMeter),
    /// Remove a typed meter whose period is not final
    RemoveMeter {
        /// The site's name
        site: String,
        /// The device's id or serial number
        device: String,
        /// The day of the meter
        date: String,
    },
    /// List the devices that were added by serial number
    Devices(List),
    /// Add a device that its site does not report
    AddDevice(NewManualDevice),
    /// Remove a device that was added by serial number
    RemoveDevice {
        /// The site's name
        site: String,
        /// The device's id or serial number
        device: String,
    },
}

pub(super) async fn run(mut store: AdminStore, options: &BillingOptions) -> anyhow::Result<()> {
    store.override_zone(options.time_zone.clone());
    let now = clock::now();

    let message = match &options.command {
        BillingCommand::Periods { format } => {
            return print(*format, SCHEDULE_COLUMNS, &billing_schedules(&store, now).await?);
        }
        BillingCommand::Set { customer, change } => set_schedule(&store, customer, change, now).await?,
        BillingCommand::Checks(list) => {
            let ListFilter { site, customer, .. } = list.filter.clone();
            let lines = billing_checks(&store, site, customer, now).await.map_err(with_hint("site list"))?;
            return print(list.format, CHECK_COLUMNS, &list.scope(&store).await?.keep(lines).await?);
        }
        BillingCommand::Accept(acceptance) => {
            accept_check(&store, acceptance).await.map_err(with_hint("billing checks"))?;
            match acceptance.kind {
                _ if acceptance.undo => "the finding is open again",
                CheckKind::Replaced => "noted that it was no replacement: the old machine stays on the bill",
                CheckKind::Unnamed => "noted that the printer is yours: it is billed from its first reading",
                _ => "accepted",
            }
            .to_owned()
        }
        BillingCommand::Adjust(new) => {
            effect_text(&adjust(&store, new, now).await.map_err(with_hint("machines"))?)
        }
        BillingCommand::Correct(correction) => correction_text(
            &Box::pin(correct_split(&store, correction, now)).await.map_err(with_hint("machines"))?,
        ),
        BillingCommand::Change(change) => {
            let new_machine = IdOwner::Serial(change.new_serial.as_deref().unwrap_or_default());
            warn_of_duplicate_id(&store, change.new_equipment_id.as_deref(), new_machine).await?;

            effect_text(&change_machine(&store, change, now).await.map_err(with_hint("machines"))?)
        }
        BillingCommand::ConfirmReplacements(confirmation) => {
            let outcome = Box::pin(confirm_replacements(&store, confirmation, now)).await;
            replacement_text(&outcome.map_err(with_hint("billing checks"))?, confirmation.preview)
        }
        BillingCommand::EndContract { customer, end } => {
            effect_text(&end_contract(&store, customer, end, now).await.map_err(with_hint("customer list"))?)
        }
        BillingCommand::MonthEnd { month, list } => {
            let month = month.unwrap_or_else(|| period::Month::last_complete(&store.zone(), now));
            let lines = month_end(&store, month, &list.filter, now).await?;
            return print(list.format, MONTH_END_COLUMNS, &lines);
        }
        BillingCommand::Meters(list) => {
            let scope = list.scope(&store).await?;
            let lines = typed_meters(&scope.store, None, None).await?;
            return print(list.format, TYPED_METER_COLUMNS, &scope.keep(lines).await?);
        }
        BillingCommand::Type(new) => {
            let line = type_meter(&store, new, now).await.map_err(explain_typed_meter_error)?;
            format!("typed for device {} on {}: total {}", line.device, line.date, line.total)
        }
        BillingCommand::RemoveMeter { site, device, date } => {
            remove_typed_meter(&store, site, device, date, now).await.map_err(with_hint("billing meters"))?;
            "removed the typed meter".to_owned()
        }
        BillingCommand::Devices(list) => {
            let scope = list.scope(&store).await?;
            let lines = manual_devices(&scope.store, None).await?;
            return print(list.format, MANUAL_DEVICE_COLUMNS, &scope.keep(lines).await?);
        }
        BillingCommand::AddDevice(new) => {
            let line = add_manual_device(&store, new, now).await.map_err(with_hint("site list"))?;
            warn_of_duplicate_id(
                &store,
                line.equipment_id.as_deref(),
                IdOwner::Device(&line.site, &line.device),
            )
            .await?;
            format!("added device {}: its pages count from its first `billing type` on", line.device)
        }
        BillingCommand::RemoveDevice { site, device } => {
            remove_manual_device(&store, site, device, now).await.map_err(with_hint("billing devices"))?;
            "removed the device: its typed meters are still billed".to_owned()
        }
    };

    print_line(io::stderr(), &message);
    Ok(())
}

/// Changes a customer's billing schedule, and returns a message that describes the open period.
async fn set_schedule(
    store: &AdminStore,
    customer: &str,
    change: &ScheduleChange,
    now: Millis,
) -> anyhow::Result<String> {
    let line =
        set_billing_schedule(store, customer, change, now).await.map_err(with_hint("customer list"))?;

    let days = line.open.days(&line.zone);
    let final_on = line.open.final_on(&line.zone);
    let changes_billing_meters = change.large_twice.is_some() || change.unclassified_as_mono.is_some();
    let note = if changes_billing_meters {
        "\nin the meter feed, only the columns `billing total`, `billing mono`, `billing color` and `billing unclassified` follow the billing meters"
    } else {
        ""
    };
    Ok(format!("the open period of {} is {days}, final on {final_on}{note}", line.customer))
}

pub(super) async fn warn_of_duplicate_id(
    store: &AdminStore,
    id: Option<&str>,
    owner: IdOwner<'_>,
) -> anyhow::Result<()> {
    if let Some(why) = duplicate_id_warning(store, id.unwrap_or_default(), owner).await? {
        print_line(io::stderr(), &format!("warning: {why}"));
    }
    Ok(())
}

/// Adds the option or command that resolves an error of `billing type`.
fn explain_typed_meter_error(error: ActionError) -> anyhow::Error {
    match error {
        ActionError::Conflict(why) => anyhow!("{why} with --confirm; after a reset, use --restarted"),
        ActionError::Unknown(UnknownName::Device, why) => {
            anyhow!("{why}: `billing add-device` adds one")
        }
        error => with_hint("site list")(error),
    }
}

pub(super) async fn list_machines(store: &AdminStore, list: &List) -> anyhow::Result<()> {
    print(list.format, MACHINE_COLUMNS, &machines(&list.scope(store).await?).await?)
}

/// Describes how a change affects the bills, in one line for each bill.
pub(super) fn effect_text(effects: &[BillEffect]) -> String {
    if effects.is_empty() {
        return "the pages read so far are billed as before".to_owned();
    }

    effects.iter().map(effect_line).collect::<Vec<_>>().join("\n")
}

fn correction_text(outcome: &CorrectionOutcome) -> String {
    let warning = outcome.warning.iter().map(|warning| format!("warning: {warning}"));
    let machines =
        outcome.machines.iter().map(|machine| format!("{}: {}", machine.name, machine.changes.join(" ")));

    Vec::from_iter(warning.chain(machines).chain([effect_text(&outcome.effects)])).join("\n")
}

fn replacement_text(outcome: &ReplacementOutcome, is_preview: bool) -> String {
    let describe =
        |state: &str, line: &ReplacementLine| format!("{state}: {}. {}", line.name(), line.details());
    let state = if is_preview { "would confirm" } else { "confirmed" };
    let confirmed = outcome.confirmed.iter().map(|line| match &line.replacement.credit {
        Some(credit) => {
            format!("{} The next bill gets a credit of {}.", describe(state, line), credit.shown())
        }
        None => describe(state, line),
    });
    let left = outcome.left.iter().map(|line| describe("left open, unless --device names it", line));

    let summary = match outcome.confirmed.is_empty() {
        true => "no replacement was confirmed".to_owned(),
        false => effect_text(&outcome.effects),
    };
    Vec::from_iter(confirmed.chain(left).chain([summary])).join("\n")
}

fn effect_line(effect: &BillEffect) -> String {
    let pages = |pages: Option<BilledPages>| {
        pages.map_or_else(
            || "no bill".to_owned(),
            |pages| format!("{} page{}", pages.total, if pages.total == 1 { "" } else { "s" }),
        )
    };
    let amount =
        |amount: Option<&BilledAmount>| amount.map_or_else(|| "no amount".to_owned(), BilledAmount::shown);

    let amounts = if effect.amount_after.is_none() && effect.amount_before.is_none() {
        String::new()
    } else {
        let after = amount(effect.amount_after.as_ref());
        let before = amount(effect.amount_before.as_ref());
        format!(", {after} instead of {before}")
    };

    format!(
        "{}, {}, {}: {} instead of {}{}",
        effect.customer,
        effect.site,
        effect.days,
        pages(effect.after),
        pages(effect.before),
        amounts
    )
}

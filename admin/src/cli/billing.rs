//! The command `billing`: schedules, checks, typed meters and manual devices.

use std::io;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use quire_web::columns::Column;

use super::print::ListingFormat;
use super::sites::with_hint;
use super::{List, check_site, print, print_line};
use crate::billing::checks::CheckAcceptance;
use crate::billing::manual_devices::NewManualDevice;
use crate::billing::period;
use crate::billing::schedule::ScheduleChange;
use crate::billing::typed_meters::NewTypedMeter;
use crate::clock;
use crate::store::{ActionError, AdminStore};

pub(crate) const SCHEDULE_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("DAY", "day"),
    ("PERIOD", "period"),
    ("FIRST MONTH", "first_month"),
    ("MONTH", "month"),
    ("FROM", "from"),
    ("TO", "to"),
    ("FINAL AT", "final_at"),
];
pub(crate) const CHECK_COLUMNS: &[Column] = &[
    ("KIND", "kind"),
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("EQUIPMENT ID", "equipment_id"),
    ("MONTH", "month"),
    ("ACCEPTED BY", "accepted_by"),
    ("WHAT", "what"),
];
pub(crate) const TYPED_METER_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("DATE", "date"),
    ("TOTAL", "total"),
    ("MONO", "mono"),
    ("COLOR", "color"),
    ("RESTARTED", "restarted"),
    ("FINAL", "final"),
    ("BY", "by"),
];
pub(crate) const MANUAL_DEVICE_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("MODEL", "model"),
    ("EQUIPMENT ID", "equipment_id"),
    ("LAST TYPED", "last_typed"),
];

#[derive(Args, Debug)]
pub(super) struct BillingOptions {
    /// By whose midnight days begin; give that of `serve`
    #[arg(long, global = true, value_name = "ZONE", default_value = "UTC", value_parser = period::parse_time_zone)]
    time_zone: jiff::tz::TimeZone,
    #[command(subcommand)]
    command: BillingCommand,
}

#[derive(Debug, Subcommand)]
enum BillingCommand {
    /// List each customer's billing day, period length and open period
    Periods {
        /// How to print
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Change a customer's billing day or period length
    Set {
        /// The customer's name
        customer: String,
        #[command(flatten)]
        change: ScheduleChange,
    },
    /// List what to check before the open periods become final
    Checks {
        /// Of this customer alone
        #[arg(long, value_name = "NAME")]
        customer: Option<String>,
        #[command(flatten)]
        list: List,
    },
    /// Accept a finding: the device is billed as it stands
    Accept(CheckAcceptance),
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
    store.zone = options.time_zone.clone();
    let now = clock::now();
    let done = match &options.command {
        BillingCommand::Periods { format } => {
            return print(*format, SCHEDULE_COLUMNS, &store.billing_schedules(now).await?);
        }
        BillingCommand::Set { customer, change } => {
            let line = store
                .set_billing_schedule(customer, change, now)
                .await
                .map_err(with_hint("customer list"))?;
            let (days, final_on) = (line.open.days(&store.zone), line.open.final_on(&store.zone));
            format!("the open period of {} is {days}, final on {final_on}", line.customer)
        }
        BillingCommand::Checks { customer, list } => {
            let lines = store.billing_checks((list.site.clone(), customer.clone()), now).await;
            return print(list.format, CHECK_COLUMNS, &lines.map_err(with_hint("site list"))?);
        }
        BillingCommand::Accept(acceptance) => {
            store.accept_check(acceptance).await.map_err(with_hint("billing checks"))?;
            if acceptance.undo { "the finding is open again" } else { "accepted" }.to_owned()
        }
        BillingCommand::Meters(list) => {
            check_site(&store, list).await?;
            return print(
                list.format,
                TYPED_METER_COLUMNS,
                &store.typed_meters(list.site.as_deref(), None).await?,
            );
        }
        BillingCommand::Type(new) => {
            let line = store.type_meter(new, now).await.map_err(|error| match error {
                ActionError::Conflict(why) => anyhow!("{why} with --confirm; after a reset, use --restarted"),
                ActionError::NotFound(why) if why.contains("no device") => {
                    anyhow!("{why}: `billing add-device` adds one")
                }
                error => with_hint("site list")(error),
            })?;
            format!("typed for device {} on {}: total {}", line.device, line.date, line.total)
        }
        BillingCommand::RemoveMeter { site, device, date } => {
            store.remove_typed_meter(site, device, date, now).await.map_err(with_hint("billing meters"))?;
            "removed the typed meter".to_owned()
        }
        BillingCommand::Devices(list) => {
            check_site(&store, list).await?;
            return print(
                list.format,
                MANUAL_DEVICE_COLUMNS,
                &store.manual_devices(list.site.as_deref()).await?,
            );
        }
        BillingCommand::AddDevice(new) => {
            let line = store.add_manual_device(new, now).await.map_err(with_hint("site list"))?;
            format!("added device {}: its pages count from its first `billing type` on", line.device)
        }
        BillingCommand::RemoveDevice { site, device } => {
            store.remove_manual_device(site, device, now).await.map_err(with_hint("billing devices"))?;
            "removed the device: its typed meters are still billed".to_owned()
        }
    };
    print_line(io::stderr(), &done);
    Ok(())
}

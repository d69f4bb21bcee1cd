//! The command `billing`: schedules, checks, typed meters and manual devices.

use std::io;

use anyhow::anyhow;
use clap::{Args, Subcommand};

use crate::billing::checks::{CheckAcceptance, accept_check, billing_checks};
use crate::billing::manual_devices::{
    NewManualDevice, add_manual_device, manual_devices, remove_manual_device,
};
use crate::billing::schedule::{ScheduleChange, billing_schedules, set_billing_schedule};
use crate::billing::typed_meters::{NewTypedMeter, remove_typed_meter, type_meter, typed_meters};
use crate::cli::sites::with_hint;
use crate::cli::{List, print};
use crate::clock;
use crate::list::ListFilter;
use crate::list::columns::{CHECK_COLUMNS, MANUAL_DEVICE_COLUMNS, SCHEDULE_COLUMNS, TYPED_METER_COLUMNS};
use crate::list::writer::{ListingFormat, print_line};
use crate::model::{ActionError, period};
use crate::store::AdminStore;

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
    Checks(List),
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
            return print(*format, SCHEDULE_COLUMNS, &billing_schedules(&store, now).await?);
        }
        BillingCommand::Set { customer, change } => {
            let line = set_billing_schedule(&store, customer, change, now)
                .await
                .map_err(with_hint("customer list"))?;
            let (days, final_on) = (line.open.days(&store.zone), line.open.final_on(&store.zone));
            format!("the open period of {} is {days}, final on {final_on}", line.customer)
        }
        BillingCommand::Checks(list) => {
            let ListFilter { site, customer, .. } = list.filter.clone();
            let lines =
                billing_checks(&store, (site, customer), now).await.map_err(with_hint("site list"))?;
            return print(list.format, CHECK_COLUMNS, &list.scope(&store).await?.keep(lines).await?);
        }
        BillingCommand::Accept(acceptance) => {
            accept_check(&store, acceptance).await.map_err(with_hint("billing checks"))?;
            if acceptance.undo { "the finding is open again" } else { "accepted" }.to_owned()
        }
        BillingCommand::Meters(list) => {
            let scope = list.scope(&store).await?;
            return print(
                list.format,
                TYPED_METER_COLUMNS,
                &scope.keep(typed_meters(&scope.store, None, None).await?).await?,
            );
        }
        BillingCommand::Type(new) => {
            let line = type_meter(&store, new, now).await.map_err(|error| match error {
                ActionError::Conflict(why) => anyhow!("{why} with --confirm; after a reset, use --restarted"),
                ActionError::NotFound(why) if why.contains("no device") => {
                    anyhow!("{why}: `billing add-device` adds one")
                }
                error => with_hint("site list")(error),
            })?;
            format!("typed for device {} on {}: total {}", line.device, line.date, line.total)
        }
        BillingCommand::RemoveMeter { site, device, date } => {
            remove_typed_meter(&store, site, device, date, now).await.map_err(with_hint("billing meters"))?;
            "removed the typed meter".to_owned()
        }
        BillingCommand::Devices(list) => {
            let scope = list.scope(&store).await?;
            return print(
                list.format,
                MANUAL_DEVICE_COLUMNS,
                &scope.keep(manual_devices(&scope.store, None).await?).await?,
            );
        }
        BillingCommand::AddDevice(new) => {
            let line = add_manual_device(&store, new, now).await.map_err(with_hint("site list"))?;
            format!("added device {}: its pages count from its first `billing type` on", line.device)
        }
        BillingCommand::RemoveDevice { site, device } => {
            remove_manual_device(&store, site, device, now).await.map_err(with_hint("billing devices"))?;
            "removed the device: its typed meters are still billed".to_owned()
        }
    };
    print_line(io::stderr(), &done);
    Ok(())
}

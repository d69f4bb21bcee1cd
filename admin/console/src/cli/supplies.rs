//! The `supplies` commands: the forecasts, orders, and replaced cartridges.
//!
//! Each command first applies the readings that no server has applied yet, so it needs no running server.

use std::io;

use clap::{Args, Subcommand};
use quire_admin::clock;
use quire_admin::list::ListPage;
use quire_admin::list::columns::{CARTRIDGES, SUPPLIES};
use quire_admin::list::writer::{ListingWriter, print_line};
use quire_admin::store::{AdminStore, ListScope};
use quire_admin::supplies::{
    OrderAction, SupplyFilter, SupplyName, SupplyStage, change_orders, each_cartridge, each_supply,
    refresh_supplies_of,
};
use quire_web::listing::columns_for;

use crate::cli::{List, buffered_stdout};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, mut_arg("managed", |arg| arg.default_value("yes")))]
pub(super) struct SuppliesArgs {
    #[command(flatten)]
    list: List,
    #[command(flatten)]
    filter: SupplyFilter,
    /// Which supplies
    #[arg(long = "show", value_name = "WHICH", value_enum, default_value_t)]
    stage: SupplyStage,

    #[command(subcommand)]
    command: Option<SuppliesCommand>,
}

#[derive(Debug, Subcommand)]
enum SuppliesCommand {
    /// Mark supplies of a device as ordered: they leave the list until they are replaced
    Order(NamedSupplies),
    /// Undo the orders of supplies of a device
    UndoOrder(NamedSupplies),
    /// List replaced cartridges with their page yield, latest first
    #[command(mut_arg("managed", |arg| arg.default_value("yes")))]
    Cartridges {
        #[command(flatten)]
        list: List,
        #[command(flatten)]
        filter: SupplyFilter,
        /// Only those replaced with 20 % or more left
        #[arg(long = "early")]
        only_early: bool,
    },
}

#[derive(Args, Debug)]
struct NamedSupplies {
    /// The site's name
    site: String,
    /// The device's serial number or id
    device: String,
    /// The supplies' indexes, from `supplies`
    #[arg(required = true, value_name = "INDEX")]
    indexes: Vec<u32>,
}

pub(super) async fn run(store: &AdminStore, args: &SuppliesArgs) -> anyhow::Result<()> {
    let new_writer =
        |columns, format| ListingWriter::new(format, columns_for(columns, format), buffered_stdout());

    match &args.command {
        Some(SuppliesCommand::Order(named)) => change(store, OrderAction::Order, named).await,
        Some(SuppliesCommand::UndoOrder(named)) => change(store, OrderAction::Undo, named).await,
        Some(SuppliesCommand::Cartridges { list, filter, only_early }) => {
            let query = SupplyFilter { early: *only_early, ..filter.clone() }.query(ListPage::ALL)?;
            let scope = ListScope::of(store, &list.filter.without_blanks()).await?;
            refresh(store, scope.site.as_deref()).await?;

            let mut writer = new_writer(CARTRIDGES, list.format)?;
            each_cartridge(&scope, &query, clock::now(), |line| writer.line(line)).await?;
            writer.finish()
        }
        None => {
            let query =
                SupplyFilter { show: Some(args.stage), ..args.filter.clone() }.query(ListPage::ALL)?;
            let scope = ListScope::of(store, &args.list.filter.without_blanks()).await?;
            refresh(store, scope.site.as_deref()).await?;

            let mut writer = new_writer(SUPPLIES, args.list.format)?;
            each_supply(&scope, &query, clock::now(), |line| writer.line(line)).await?;
            writer.finish()
        }
    }
}

/// Applies the pending readings of `site`, or of all sites, to their supplies.
async fn refresh(store: &AdminStore, site: Option<&str>) -> anyhow::Result<()> {
    let Some(name) = site else { return Ok(refresh_supplies_of(store, None).await?) };
    anyhow::ensure!(store.knows_site(name).await?, "no site named `{name}`: `site list` names them");

    if let Some(key) = store.site_key(name).await? {
        refresh_supplies_of(store, Some(key)).await?;
    }
    Ok(())
}

async fn change(store: &AdminStore, action: OrderAction, named: &NamedSupplies) -> anyhow::Result<()> {
    refresh(store, Some(&named.site)).await?;

    let supply =
        |index: &u32| SupplyName { site: named.site.clone(), device: named.device.clone(), index: *index };
    let supplies: Vec<SupplyName> = named.indexes.iter().map(supply).collect();
    let count = change_orders(store, action, &supplies, clock::now()).await?;

    print_line(io::stdout(), &action.report(count));
    Ok(())
}

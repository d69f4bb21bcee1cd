//! The commands `customer` and `site`.

use std::io;

use anyhow::bail;
use clap::Subcommand;
use quire_admin::authority::AdminCa;
use quire_admin::billing::changes::ChangeDate;
use quire_admin::link::connect_string;
use quire_admin::list::columns::{CUSTOMERS, SITES};
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::model::{ActionError, UnknownName};
use quire_admin::sites::{add_site_to, change_site, change_site_on, renew_site_code, revoke_site};
use quire_admin::store::AdminStore;
use quire_admin::store::customers::checked_name;
use quire_admin::{clock, data_dir};
use quire_proto::enrollment::EnrollmentString;

use crate::cli::billing::effect_text;
use crate::cli::{StoreLocation, print};

#[derive(Debug, Subcommand)]
pub(super) enum CustomerCommand {
    /// Add a customer
    Add {
        /// The customer's name; it must be unique, ignoring case
        name: String,
    },
    /// List customers
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Rename a customer
    Rename {
        /// Its current name
        name: String,
        /// Its new name
        new_name: String,
    },
    /// Remove a customer that has no sites, users or tokens
    Remove {
        /// The customer's name
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum SiteCommand {
    /// Add a site, and print its connection string, one-time code and pin for `quire enroll`
    Add {
        /// The site's name
        name: String,
        /// Who owns it [default: the customer of a revoked site of this name, or the default customer]
        #[arg(long, value_name = "NAME")]
        customer: Option<String>,
    },
    /// List sites
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Print a new connection string for a site; its cluster keeps reporting until the string is used
    Code {
        /// The site's name
        name: String,
    },
    /// Rename a site
    Rename {
        /// Its current name
        name: String,
        /// Its new name
        new_name: String,
    },
    /// Give a site to another customer, with its readings; final bills stay with the former one
    Move {
        /// The site's name
        name: String,
        /// Its new owner
        #[arg(long, value_name = "NAME")]
        customer: String,
        /// The first day that the new owner pays [default: that of the open period]
        #[arg(long, value_name = "DAY")]
        from: Option<String>,
    },
    /// Revoke a site and disconnect it at once; its readings and bills are kept
    Revoke {
        /// The site's name, which is free again afterwards
        name: String,
    },
}

impl StoreLocation<'_> {
    /// Opens the store, and creates the data directory, the CA and the database if needed. For the commands that may
    /// be the first to run.
    pub(super) async fn initialize(self) -> anyhow::Result<AdminStore> {
        let authority = AdminCa::open(self.dir, clock::now())?;
        let store = self.open_or_create().await?;
        store.check_authority(&authority.pin()).await?;
        Ok(store)
    }
}

/// Returns a function that adds to a "not found" error the command `hint`, which lists the valid names.
pub(super) fn with_hint(hint: &'static str) -> impl Fn(ActionError) -> anyhow::Error {
    move |error| match error {
        ActionError::Unknown(UnknownName::Customer, why) => {
            anyhow::anyhow!("{why}: `customer list` names them, and `customer add` adds one")
        }
        ActionError::NotFound(why) | ActionError::Unknown(_, why) => {
            anyhow::anyhow!("{why}: `{hint}` names them")
        }
        error => error.into(),
    }
}

pub(super) async fn run_customer(
    location: StoreLocation<'_>,
    command: &CustomerCommand,
) -> anyhow::Result<()> {
    let hint = with_hint("customer list");
    let message = match command {
        CustomerCommand::List { format } => {
            return print(*format, CUSTOMERS, &location.open().await?.customers().await?);
        }
        CustomerCommand::Add { name } => {
            let name = checked_name("customer", name)?;
            location.initialize().await?.add_customer(&name, clock::now()).await?;
            format!("added {name}")
        }
        CustomerCommand::Rename { name, new_name } => {
            location.open().await?.rename_customer(name, new_name).await.map_err(hint)?;
            format!("renamed {name} to {new_name}")
        }
        CustomerCommand::Remove { name } => {
            location.open().await?.remove_customer(name).await.map_err(hint)?;
            format!("removed {name}")
        }
    };

    print_line(io::stderr(), &message);
    Ok(())
}

pub(super) async fn run_site(location: StoreLocation<'_>, command: &SiteCommand) -> anyhow::Result<()> {
    let hint = with_hint("site list");
    let now = clock::now();

    match command {
        SiteCommand::Add { name, customer } => add_site(location, name, customer.as_deref()).await?,
        SiteCommand::List { format } => list_sites(location, *format).await?,
        SiteCommand::Code { name } => {
            let store = location.open().await?;
            store.check_authority(&AdminCa::open(location.dir, now)?.pin()).await?;

            let code = renew_site_code(&store, name, now).await.map_err(hint)?.code;
            print_code(&code, &connect_string::for_code(location.dir, &code)?);
        }
        SiteCommand::Rename { name, new_name } => {
            let store = location.open().await?;
            let site = change_site(&store, name, Some(new_name), None, now).await.map_err(hint)?;
            print_line(io::stderr(), &format!("renamed {name} to {}", site.name));
        }
        SiteCommand::Move { name, customer, from } => {
            let date = ChangeDate { from: from.as_deref(), preview: false, now };
            let store = location.open().await?;
            let (site, effects) =
                change_site_on(&store, name, None, Some(customer), date).await.map_err(hint)?;
            print_line(
                io::stderr(),
                &format!("moved {} to {}\n{}", site.name, site.customer, effect_text(&effects)),
            );
        }
        SiteCommand::Revoke { name } => {
            if !revoke_site(&location.open().await?, name, now).await? {
                bail!("no site named `{name}`, or it is revoked already: see `site list`");
            }
            print_line(io::stderr(), &format!("revoked {name}"));
        }
    }

    Ok(())
}

async fn add_site(location: StoreLocation<'_>, name: &str, customer: Option<&str>) -> anyhow::Result<()> {
    let name = checked_name("site", name)?;
    let store = location.initialize().await?;

    let added = match add_site_to(&store, &name, customer, clock::now()).await {
        Err(ActionError::Conflict(why)) => {
            // The error quotes the existing site's name in backticks.
            let existing = why.text.split('`').nth(1).unwrap_or(&name);
            bail!("{why}, or get a new code for it with `site code \"{existing}\"`")
        }
        added => added.map_err(with_hint("site list"))?,
    };

    if added.site != name {
        print_line(
            io::stderr(),
            &format!("another customer has a site of this name: commands call this one `{}`", added.site),
        );
    }
    if store.keys_named(&added.site).await?.len() > 1 {
        let warning = "the readings of a revoked site of this name are listed with this site: check that it is the same customer";
        print_line(io::stderr(), &format!("quire-admin: {warning}"));
    }

    print_code(&added.code, &connect_string::for_code(location.dir, &added.code)?);
    Ok(())
}

fn print_code(code: &str, connect: &EnrollmentString) {
    print_line(io::stdout(), &format!("code: {code}\npin: {}\nconnect: {connect}", connect.pin_text()));
}

async fn list_sites(location: StoreLocation<'_>, format: ListingFormat) -> anyhow::Result<()> {
    let store = location.open().await?;
    let mut sites = store.enrolments(None, clock::now()).await?;

    let is_served = store.tracks_live_servers() || data_dir::is_served(location.dir);
    for site in &mut sites {
        site.connected &= is_served;
    }

    print(format, SITES, &sites)
}

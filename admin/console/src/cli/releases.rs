//! The commands `release`, `install-link` and `rollout`.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Subcommand;
use jiff::{SignedDuration, Timestamp};
use quire_admin::authority::AdminCa;
use quire_admin::clock;
use quire_admin::delivery::mail_now;
use quire_admin::link::connect_string;
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::model::choice::word_of;
use quire_admin::releases::catalog::{add_release, known_keys, release_lines, remove_release};
use quire_admin::releases::installers::offered_installers;
use quire_admin::releases::publisher::{read_key, sign_packages, spare_path, write_keys};
use quire_admin::releases::rollout::{
    NewRollout, ROLLOUT_COLUMNS, RolloutAction, act_on_rollout, rollout_status, start_rollout,
};
use quire_admin::sites::install_link::{self, NewInstallLink};
use quire_admin::store::{AdminStore, ListScope};
use quire_release::{ReleaseManifest, Version};
use quire_web::columns::Column;

use crate::cli::sites::with_hint;
use crate::cli::{List, StoreLocation, print};

const RELEASE_COLUMNS: &[Column] = &[
    ("VERSION", "version"),
    ("PLATFORM", "platform"),
    ("STATE", "state"),
    ("UPGRADES FROM", "upgrades_from"),
    ("EXPIRES", "expires_at"),
    ("PUBLISHER", "publisher"),
];

#[derive(Debug, Subcommand)]
pub(super) enum ReleaseCommand {
    #[command(flatten)]
    Publisher(PublisherCommand),
    /// Check and store the signed manifests of a directory, and their files
    Add {
        /// The directory that `release sign` has signed
        directory: PathBuf,
    },
    /// List releases, newest first
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Remove a release and its files
    Remove {
        /// The version, from `release list`
        #[arg(value_name = "VERSION")]
        release: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum PublisherCommand {
    /// Write a publisher's private key to FILE and a spare to FILE.spare, and print the public key
    Keygen {
        /// A file that does not exist, on another machine than the Web Admin
        file: PathBuf,
        /// The old key or its spare. It signs a statement by which nodes trust the new keys in place of both
        #[arg(long, value_name = "FILE")]
        replaces: Option<PathBuf>,
    },
    /// Sign the packages in a directory, for `release add`
    Sign {
        /// The directory with one version's .deb, tarball, or MSI with quire.exe
        directory: PathBuf,
        /// The private key, from `release keygen`
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// How long the release can be installed
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..=9999))]
        days: u16,
        /// The oldest version that may take the release
        #[arg(long, value_name = "VERSION", default_value = "0.10.0")]
        upgrades_from: Version,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum InstallLinkCommand {
    /// Print a new link and its commands; it replaces the site's earlier link or connection string
    Create {
        /// A site that has not connected yet, or is revoked
        site: String,
        #[command(flatten)]
        link: NewInstallLink,
    },
    /// Revoke a site's install link
    Revoke {
        /// The site's name
        site: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum RolloutCommand {
    /// Update canary sites, and then the others in waves
    Start(NewRollout),
    /// Show the latest roll-out and its sites
    Status(List),
    #[command(flatten)]
    Act(RolloutAction),
}

/// Runs a command that needs no data directory.
pub(super) fn run_publisher(command: &PublisherCommand) -> anyhow::Result<()> {
    match command {
        PublisherCommand::Keygen { file, replaces } => {
            let replaced = replaces.as_deref().map(read_key).transpose()?;
            let [key, spare] = write_keys(file, replaced.as_ref())?;

            print_line(io::stdout(), &key.to_string());
            let path = spare_path(file);
            print_line(
                io::stderr(),
                &format!(
                    "the spare key {spare} is in {}: keep it offline, apart from the first",
                    path.display()
                ),
            );
        }
        PublisherCommand::Sign { directory, key, days, upgrades_from } => {
            let now = Timestamp::from_second((clock::now().0 / 1000).try_into()?)?;
            let expires = now.checked_add(SignedDuration::from_hours(24 * i64::from(*days)))?;
            let signed = sign_packages(directory, &read_key(key)?, upgrades_from, expires)
                .with_context(|| format!("sign {}", directory.display()))?;

            for ReleaseManifest { version, platform, publisher, .. } in signed {
                print_line(io::stderr(), &format!("signed {version} for {platform} with {publisher}"));
            }
        }
    }
    Ok(())
}

pub(super) async fn run_release(location: StoreLocation<'_>, command: &ReleaseCommand) -> anyhow::Result<()> {
    let now = clock::now();
    match command {
        ReleaseCommand::Publisher(command) => run_publisher(command),
        ReleaseCommand::Add { directory } => add(&location.initialize().await?, directory).await,
        ReleaseCommand::List { format } => {
            print(*format, RELEASE_COLUMNS, &release_lines(&location.open().await?, now).await?)
        }
        ReleaseCommand::Remove { release } => {
            remove_release(&location.open().await?, release, now).await?;
            print_line(io::stderr(), &format!("removed {release}"));
            Ok(())
        }
    }
}

async fn add(store: &AdminStore, directory: &Path) -> anyhow::Result<()> {
    let known = known_keys(store, clock::now()).await?;

    for added in add_release(store, directory, clock::now()).await? {
        let ReleaseManifest { version, platform, publisher, .. } = &added;
        print_line(io::stderr(), &format!("added {version} for {platform}, signed by {publisher}"));
        if !added.keys_after(&known).contains(publisher) {
            warn_about_unknown_key(version, !known.is_empty());
        }
    }
    Ok(())
}

fn warn_about_unknown_key(version: &Version, has_known_keys: bool) {
    let advice = if has_known_keys {
        format!(
            "sites that trust an earlier key refuse the release. If it is not yours, run `release remove {version}`"
        )
    } else {
        "compare it with the one that `release keygen` printed".to_owned()
    };
    print_line(
        io::stderr(),
        &format!(
            "quire-admin: warning: this key is unknown here, and install links make new sites trust it; {advice}"
        ),
    );
}

pub(super) async fn run_install_link(store: &AdminStore, command: &InstallLinkCommand) -> anyhow::Result<()> {
    match command {
        InstallLinkCommand::Create { site, link } => create_link(store, site, link).await,
        InstallLinkCommand::Revoke { site } => {
            install_link::revoke(store, site, clock::now()).await.map_err(with_hint("site list"))?;
            print_line(io::stderr(), &format!("revoked the install link of {site}"));
            Ok(())
        }
    }
}

async fn create_link(store: &AdminStore, site: &str, new: &NewInstallLink) -> anyhow::Result<()> {
    let console_url = store.console_url().await?;
    let now = clock::now();
    store.check_authority(&AdminCa::open(&store.dir, now)?.pin()).await?;

    let link = install_link::create(store, site, new, now).await.map_err(with_hint("site list"))?;
    let url = install_link::page_url(&console_url, &link.code);
    print_line(io::stdout(), &format!("link: {url}\nexpires: {}", link.expires_at.rfc3339()));

    let connect = connect_string::for_code(&store.dir, &link.code)?;
    let downloads_url = install_link::downloads_url(&console_url, &link.code);
    let installers = offered_installers(store, &downloads_url, &connect, now).await?;
    for installer in &installers {
        print_line(io::stdout(), &format!("{}: {}", installer.system(), installer.command));
    }
    if installers.is_empty() {
        print_line(io::stderr(), "quire-admin: the page has no download until `release add` adds one");
    }

    if let Some(to) = new.recipient() {
        let (subject, text) = install_link::invitation(store, &link, &url).await?;
        mail_now(store, to, &subject, &text).await.context("the link is valid, but was not mailed")?;
        print_line(io::stderr(), &format!("sent to {to}"));
    }
    Ok(())
}

pub(super) async fn run_rollout(store: &AdminStore, command: &RolloutCommand) -> anyhow::Result<()> {
    match command {
        RolloutCommand::Start(new) => {
            start_rollout(store, new, clock::now()).await.map_err(with_hint("site list"))?
        }
        RolloutCommand::Act(action) => act_on_rollout(store, *action, clock::now()).await?,
        RolloutCommand::Status(list) => return print_status(&list.scope(store).await?, list.format).await,
    }

    print_status(&ListScope::new(store, None), ListingFormat::Table).await
}

async fn print_status(scope: &ListScope, format: ListingFormat) -> anyhow::Result<()> {
    let mut status = rollout_status(&scope.store, clock::now()).await?;
    status.sites = scope.keep(status.sites).await?;

    if matches!(format, ListingFormat::Json) {
        return print(format, &[], &[status]);
    }

    let reason =
        status.reason.map(|why| format!(": {}", why.replace(char::is_control, " "))).unwrap_or_default();
    let summary = status
        .version
        .map(|version| format!("the roll-out of {version} is {}{reason}", word_of(&status.state)));
    print_line(
        io::stderr(),
        summary.as_deref().unwrap_or("no roll-out yet: `rollout start VERSION` begins one"),
    );

    print(format, ROLLOUT_COLUMNS, &status.sites)
}

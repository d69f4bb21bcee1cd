//! The commands `backup` and `restore`, and the options of `serve` for daily backups.

use std::io;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{ArgMatches, Args, CommandFactory as _};
use quire_admin::backup::{self, BackupPassphrase, BackupSchedule, RESTORED_SETTINGS_FILE};
use quire_admin::data_dir;
use quire_admin::list::writer::print_line;
use quire_web::input_file::as_caller;

use crate::cli::{AdminCli, StoreLocation};

#[derive(Args, Debug)]
pub(super) struct BackupFileArgs {
    /// The backup
    file: PathBuf,
    /// A file with the passphrase that encrypts the backup; @- is standard input
    #[arg(long, value_name = "@FILE", allow_hyphen_values = true)]
    passphrase: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct DailyBackupArgs {
    /// Write a backup into this directory every day [the service: /var/lib/quire-admin/backups]
    #[arg(long, value_name = "DIR")]
    backup_dir: Option<PathBuf>,
    /// The hour of the daily backup, in --time-zone
    #[arg(long, value_name = "HOUR", default_value_t = 2, value_parser = clap::value_parser!(i8).range(0..24))]
    backup_hour: i8,
    /// How many daily backups to keep; 0 writes none, and removes none
    #[arg(long, value_name = "N", default_value_t = 7)]
    backup_keep: usize,
    /// A file with the passphrase that encrypts the daily backups
    #[arg(long, value_name = "@FILE", allow_hyphen_values = true, requires = "backup_dir")]
    backup_passphrase: Option<String>,
}

fn read_passphrase(option: &str, value: Option<&str>) -> anyhow::Result<Option<BackupPassphrase>> {
    value.map(|value| BackupPassphrase::read(option, value)).transpose()
}

impl DailyBackupArgs {
    pub(super) fn schedule(&self, location: StoreLocation<'_>) -> anyhow::Result<BackupSchedule> {
        Ok(BackupSchedule {
            dir: self.backup_dir.clone().filter(|_| self.backup_keep > 0),
            hour: self.backup_hour,
            keep: self.backup_keep,
            passphrase: read_passphrase("--backup-passphrase", self.backup_passphrase.as_deref())?,
            skips_upgrade: location.skips_upgrade_backup,
        })
    }
}

/// The options that `serve` was given, as lines for `admin.env`. Global options are left out, and so is the database's
/// password.
pub(super) fn server_settings(matches: &ArgMatches) -> String {
    let Some(given) = matches.subcommand_matches("serve") else { return String::new() };

    let env_line = |option: &clap::Arg| {
        let id = option.get_id().as_str();
        // Unlike other flags, this one means something else if it is turned off than if it is left out.
        if id == "login" && !given.get_flag(id) {
            return quire_web::is_turned_off("QUIRE_LOGIN").then(|| "QUIRE_LOGIN=0\n".to_owned());
        }

        let value = given.get_raw(id)?.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",");
        Some(format!("QUIRE_{}={value}\n", option.get_long()?.replace('-', "_").to_uppercase()))
    };
    AdminCli::command()
        .find_subcommand("serve")
        .into_iter()
        .flat_map(clap::Command::get_arguments)
        .filter_map(env_line)
        .collect()
}

pub(super) async fn run_backup(
    location: StoreLocation<'_>,
    args: &BackupFileArgs,
    force: bool,
) -> anyhow::Result<()> {
    let passphrase = read_passphrase("--passphrase", args.passphrase.as_deref())?;
    let name = args.file.display();
    if let Ok(existing) = as_caller(&args.file, || args.file.symlink_metadata()) {
        ensure!(existing.is_file(), "{name} is not a regular file: name the file to write");
        ensure!(force, "{name} exists: give another name, or --force to replace it");
    }
    data_dir::check_database_location(location.dir, location.server)?;

    let bytes = backup::back_up(location.dir, location.server, &args.file, passphrase.as_ref()).await?;

    if passphrase.is_none() {
        let warning = "warning: without --passphrase, whoever has the file has the Web Admin's keys and data";
        print_line(io::stderr(), warning);
    }
    print_line(io::stdout(), &format!("{name}: {bytes} bytes"));
    Ok(())
}

pub(super) async fn run_restore(location: StoreLocation<'_>, args: &BackupFileArgs) -> anyhow::Result<()> {
    let passphrase = read_passphrase("--passphrase", args.passphrase.as_deref())?;
    let restored = backup::restore(location.dir, location.server, &args.file, passphrase.as_ref()).await;
    let backed_up_at = restored.with_context(|| format!("restore {}", args.file.display()))?;

    print_line(
        io::stdout(),
        &format!("restored the backup of {} into {}", backed_up_at.rfc3339(), location.dir.display()),
    );

    let path = location.dir.join(RESTORED_SETTINGS_FILE);
    if let Ok(settings) = std::fs::read_to_string(&path) {
        let advice = "Put them into /etc/quire/admin.env, then start the Web Admin.";
        print_line(
            io::stderr(),
            &format!("The server ran with these settings ({}):\n{settings}{advice}", path.display()),
        );
    }
    Ok(())
}

//! The command line of `quire`: parses arguments and dispatches each command to its module.
//!
//! Results go to stdout, everything else to stderr. The exit status is 0 on success, 1 on failure, 2 on wrong
//! usage and 130 after Ctrl-C (143 if SIGTERM ends `discover`).
//!
//! Commands reach a running node by HTTP over the control socket in its data directory (`remote`). The same
//! handlers serve the HTTP API, so a listing means the same in both.

mod alerts;
pub(crate) mod args;
mod coverage;
mod devices;
mod discover;
mod doctor;
mod enroll;
mod file;
mod learn;
mod login;
mod node;
mod ok_to_stop;
mod output;
mod record;
mod recovery;
mod remote;
mod rotate;
mod script;
mod secret;
mod service;
mod settings;
mod setup;
mod status;
mod targets;
mod template;
mod time;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::FromArgMatches as _;
use quire_cluster::LOCK;
use quire_platform::owner::become_owner;

use args::{Arguments, CliCommand, help};
pub(crate) use login::print_setup_link;

/// Runs the program and returns its exit status.
pub fn main() -> ExitCode {
    let program = quire_web::packaging::with_command_groups(help::program(), help::COMMAND_GROUPS);
    let matches = match quire_web::with_environment(program).try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            let status = u8::try_from(error.exit_code()).unwrap_or(2);
            node::record_usage_error(&error);
            // If the terminal is gone, the error cannot be reported anywhere.
            drop(quire_web::usage_tip::with_tip(error, help::TIPS).print());
            return ExitCode::from(status);
        }
    };

    secret::warn_about_clear_text(&matches);
    let arguments = match parse_arguments(&matches) {
        Ok(arguments) => arguments,
        Err(error) => error.exit(),
    };

    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        // As in `quire devices | head`: the reader has closed the pipe, which is not a failure.
        Err(error) if output::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            output::print_error(&error);
            ExitCode::from(exit_status(&error))
        }
    }
}

fn parse_arguments(matches: &clap::ArgMatches) -> Result<Arguments, clap::Error> {
    let mut arguments = Arguments::from_arg_matches(matches)?;
    if let CliCommand::Discover(discover) = &mut arguments.command
        && let Some((_, matches)) = matches.subcommand()
    {
        targets::rejoin_exclusions(discover, matches);
    }
    Ok(arguments)
}

fn exit_status(error: &anyhow::Error) -> u8 {
    match error.downcast_ref::<args::Interrupted>() {
        Some(interrupted) => interrupted.status,
        None if error.is::<args::UsageError>() => 2,
        None => 1,
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    quire_proto::tls::install_provider();

    let Arguments { data_dir, format, output, log_format, command } = arguments;
    match command {
        CliCommand::Service { command } => service::run(command, log_format),
        CliCommand::UsbService => {
            crate::telemetry::init(log_format, "warn");
            Ok(output::line(&quire_device::local::usb_service_reply()?)?)
        }
        CliCommand::Node(node) => {
            crate::telemetry::init(log_format, NODE_LOG_FILTER);
            node::run(&args::require_data_dir(data_dir)?, *node)
        }
        command => {
            crate::telemetry::init(log_format, "warn");

            let data_dir = data_dir.or_else(|| default_data_dir(&command));
            let is_standalone =
                matches!(command, CliCommand::Manual(_) | CliCommand::Discover(_) | CliCommand::Record(_));
            if !is_standalone && let Some(dir) = &data_dir {
                become_owner(dir, LOCK, false)?;
            }

            let runtime = runtime()?;
            match output.filter(|path| path != Path::new("-")) {
                None => runtime.block_on(dispatch(data_dir, format, command)),
                Some(_) if matches!(command, CliCommand::Manual(_)) => {
                    Err(args::UsageError("this command takes no --output: redirect it with >".to_owned())
                        .into())
                }
                Some(path) => {
                    let has_result_on_failure = matches!(
                        command,
                        CliCommand::Doctor | CliCommand::OkToStop { .. } | CliCommand::Discover(_)
                    );
                    let run = || runtime.block_on(dispatch(data_dir, format, command));
                    output::into_file(&path, has_result_on_failure, run)
                }
            }
        }
    }
}

/// The default log filter of `quire node`.
///
/// It hides openraft's warnings, such as a slow heartbeat, because the cluster recovers from those by itself. It also
/// hides three harmless errors: a heartbeat that ends just after the leadership does, an interrupted membership change,
/// which the next leader repeats, and a peer's call that is still open when this node stops. A failure of Raft itself is
/// logged by its core, and ends the node.
const NODE_LOG_FILTER: &str = "info,openraft=error,openraft::core::heartbeat=off,openraft::raft::api::management=off,openraft::raft::raft_inner=off";

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start the runtime")
}

fn default_data_dir(command: &CliCommand) -> Option<PathBuf> {
    match command {
        // Like `node`, these write the database themselves.
        CliCommand::Restore(_) | CliCommand::Recover { .. } => None,
        // `script test` needs no node. It compares with a node's profiles only if `--data-dir` is given.
        CliCommand::Script { command: args::ScriptCommand::Test { .. } } => None,
        CliCommand::Script { command: args::ScriptCommand::Learn(_) } => None,
        CliCommand::Secret { command: template::ClusterSecretCommand::Create } => None,
        _ => quire_platform::process::service_data_dir(),
    }
}

async fn dispatch(
    data_dir: Option<PathBuf>,
    format: output::OutputFormat,
    command: CliCommand,
) -> anyhow::Result<()> {
    match command {
        CliCommand::Settings { command: settings::SettingsCommand::Validate { args, skip_secrets } } => {
            args.validate(data_dir.as_deref(), skip_secrets).await
        }
        CliCommand::Secret { command } => template::run(data_dir, command).await,
        CliCommand::Manual(manual) => Ok(manual.run(help::program())?),
        CliCommand::Discover(discover) => discover::run(*discover, format).await,
        CliCommand::Record(args) => record::run(*args).await,
        CliCommand::Script { command } => script::run(data_dir.as_deref(), command, format).await,
        command => {
            let data_dir = args::require_data_dir(data_dir)?;
            let remote = match command {
                CliCommand::Init(args) => return setup::init(&data_dir, args).await,
                CliCommand::Join(args) => return setup::join(&data_dir, args).await,
                CliCommand::Rejoin(args) => return setup::rejoin(&data_dir, args).await,
                CliCommand::Doctor => return doctor::run(&data_dir, format).await,
                CliCommand::Bundle { file, with_devices, force } => {
                    return doctor::bundle(&data_dir, file, with_devices, force).await;
                }
                CliCommand::OkToStop { node, wait } => return ok_to_stop::run(&data_dir, node, wait).await,
                CliCommand::LoginLink(args) => return login::print_link(&data_dir, args).await,
                CliCommand::Recover { .. } => return recovery::recover(&data_dir).await,
                CliCommand::Backup { file, passphrase, force } => {
                    return recovery::backup(&data_dir, &file, passphrase, force).await;
                }
                CliCommand::Restore(restore) => return recovery::restore(data_dir, *restore).await,
                remote => remote,
            };

            remote::run(&data_dir, remote, format).await
        }
    }
}

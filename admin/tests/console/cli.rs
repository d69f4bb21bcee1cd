//! The definition of the command line, and the log filter.

use clap::CommandFactory as _;
use quire_admin_console::cli::{AdminCli, log_filter};

#[test]
fn command_line_definition_passes_claps_checks() {
    quire_web::with_environment(AdminCli::command()).debug_assert();
}

#[test]
fn help_shows_possible_values_and_defaults() {
    for (name, text) in [
        ("alerts", "[possible values: yes, no, all"),
        ("supplies", "[default: yes]"),
        ("usage", "[default: UTC]"),
        ("billing", "[default: UTC]"),
    ] {
        let help = AdminCli::command().find_subcommand_mut(name).unwrap().render_long_help().to_string();
        assert!(help.contains(text), "{help}");
    }
}

#[test]
fn default_log_filter_hides_slow_statement_warnings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_env_filter(log_filter(None)).with_ansi(false);

    tracing::subscriber::with_default(log.with_writer(file.reopen().unwrap()).finish(), || {
        tracing::warn!(target: "sqlx::query", "slow statement");
        tracing::info!("serving");
    });

    let logged = std::fs::read_to_string(file.path()).unwrap();
    assert!(logged.contains("serving") && !logged.contains("slow"), "{logged}");
}

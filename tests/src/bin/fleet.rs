//! `quire-fleet`: simulated printers and other SNMP devices on loopback addresses, for tests and demos. Runs
//! until SIGTERM or SIGINT.

use anyhow::{Context, Result};
use clap::Parser;
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::exit_code_of;
use std::io::Write;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Simulated printers and other SNMP devices on loopback addresses.
#[derive(Debug, Parser)]
#[command(name = "quire-fleet", version)]
struct Options {
    #[command(flatten)]
    spec: FleetSpec,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code_of("quire-fleet", run(&Options::parse().spec).await)
}

async fn run(spec: &FleetSpec) -> Result<()> {
    let mut term = signal(SignalKind::terminate()).context("wait for SIGTERM")?;
    let fleet = Fleet::start(spec)?;

    let ready =
        format!("ready: {} devices listen on port {} from {}\n", fleet.truth().len(), spec.port, spec.base);
    let mut stdout = std::io::stdout();
    stdout.write_all(ready.as_bytes()).and_then(|()| stdout.flush()).context("say that it is ready")?;

    tokio::select! {
        _ = term.recv() => Ok(()),
        interrupted = tokio::signal::ctrl_c() => interrupted.context("wait for SIGINT"),
    }
}

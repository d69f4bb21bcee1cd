//! `quire-responder`: a network of simulated devices behind one socket, for benchmarks and rate limit tests.
//!
//! `quire_tests::lab` starts it, and sends SIGUSR1 to make it write its statistics. Runs until SIGTERM or
//! SIGINT.

use anyhow::{Context, Result};
use clap::Parser;
use quire_tests::process::exit_code_of;
use quire_tests::responder::{NetworkResponder, ResponderSpec, ResponderStats};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::signal::unix::{SignalKind, signal};

use parking_lot::Mutex;

/// A network of simulated devices behind one socket.
#[derive(Debug, Parser)]
#[command(name = "quire-responder", version)]
struct Options {
    /// What it is made of: `quire_tests::responder::ResponderSpec` as JSON.
    spec: String,
    /// Where to write what came and went, as JSON.
    seen: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code_of("quire-responder", run(Options::parse()).await)
}

async fn run(options: Options) -> Result<()> {
    let mut usr1 = signal(SignalKind::user_defined1()).context("wait for SIGUSR1")?;
    let mut term = signal(SignalKind::terminate()).context("wait for SIGTERM")?;
    let spec: ResponderSpec = serde_json::from_str(&options.spec).context("read what it is made of")?;
    let responder = NetworkResponder::bind(&spec)?;

    let stats = responder.stats();
    let stop = Arc::new(AtomicBool::new(false));
    let thread_stop = Arc::clone(&stop);
    let mut served = tokio::task::spawn_blocking(move || responder.serve(&thread_stop));
    let mut stdout = std::io::stdout();
    stdout.write_all(b"ready\n").and_then(|()| stdout.flush()).context("say that it is ready")?;

    loop {
        tokio::select! {
            ended = &mut served => return ended.context("serve")?,
            _ = usr1.recv() => write_stats(&stats, &options.seen)?,
            _ = term.recv() => break,
            interrupted = tokio::signal::ctrl_c() => { interrupted.context("wait for SIGINT")?; break }
        }
    }

    stop.store(true, Ordering::Relaxed);
    served.await.context("serve")?
}

/// Replaces `file` atomically, so that a reader never sees half of it.
fn write_stats(stats: &Mutex<ResponderStats>, file: &Path) -> Result<()> {
    let stats = stats.lock().clone();
    let temporary = file.with_extension("new");
    let text = serde_json::to_vec(&stats).context("write down what was seen")?;
    std::fs::write(&temporary, text).with_context(|| format!("write {}", temporary.display()))?;
    std::fs::rename(&temporary, file).with_context(|| format!("write {}", file.display()))
}

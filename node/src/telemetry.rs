//! Logging to stderr or to the service's files, with the most recent lines kept in memory for support bundles.
//!
//! Invariant: no secret is ever logged. The last 2,000 lines, at most 1 MiB, are kept and may leave the host
//! in a bundle.

use std::io;
use std::sync::Mutex;

use clap::ValueEnum;
use quire_cluster::recent_log;
use quire_platform::ServiceManager;
use quire_web::siem::{SIEM_TARGET, with_siem_lines};
use tracing::Level;
use tracing_subscriber::fmt::Layer as Lines;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt as _};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Starts logging to stderr; `RUST_LOG` overrides `default`.
pub(crate) fn init(format: LogFormat, default: &str) {
    init_with(format, default, BoxMakeWriter::new(io::stderr));
}

/// Starts logging to the service's files. Errors and panics also go to the system log.
pub(crate) fn init_for_service(format: LogFormat, default: &str, service: &'static dyn ServiceManager) {
    let failures = (move || FailureWriter(service)).with_max_level(Level::ERROR);
    match service.open_log() {
        Ok(files) => init_with(format, default, BoxMakeWriter::new(Mutex::new(files).and(failures))),
        Err(error) => {
            init_with(format, default, BoxMakeWriter::new(failures));
            tracing::error!(
                %error,
                "the log file cannot be opened, so only errors are logged, to the system log: check the \
                 disk and the log folder's permissions"
            );
        }
    }
    std::panic::set_hook(Box::new(move |panic| service.log_failure(&panic.to_string())));
}

fn init_with(format: LogFormat, default: &str, writer: BoxMakeWriter) {
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_else(|_| default.to_owned());
    let filter = EnvFilter::try_new(with_siem_lines(&directives)).unwrap_or_else(|_| EnvFilter::new(default));

    let output = Lines::new().with_writer(writer);
    let output = match format {
        LogFormat::Text => output.with_ansi(false).boxed(),
        LogFormat::Json => output.json().boxed(),
    };

    // The lines for a SIEM name hidden printers, and a burst of alerts would displace all others.
    let ring_writer = recent_log::writer().with_filter(|line| line.target() != SIEM_TARGET);
    let ring = Lines::new().with_ansi(false).with_writer(ring_writer);
    // If logging is already set up in this process, as in tests, the first subscriber stays.
    drop(tracing_subscriber::registry().with(filter).with(output).with(ring).try_init());
}

/// Writes each line to the system's log.
struct FailureWriter(&'static dyn ServiceManager);

impl io::Write for FailureWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.log_failure(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

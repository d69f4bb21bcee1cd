//! Logging to stderr or to the service's files, with the most recent lines kept in memory for support bundles.
//!
//! Invariant: no secret is ever logged. The last 2,000 lines, at most 1 MiB, are kept and may leave the host
//! in a bundle.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, PoisonError};

use clap::ValueEnum;
use quire_platform::ServiceManager;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt as _};
use tracing_subscriber::fmt::{Layer as Lines, MakeWriter};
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

/// Limits on the kept lines and on their total size: about half an hour of a busy node.
const MAX_LOG_LINES: usize = 2_000;
const MAX_LOG_BYTES: usize = 1 << 20;
/// Longer lines are truncated.
const MAX_LINE_CHARS: usize = 4 << 10;

const EMPTY_LOG: LogBuffer = LogBuffer { lines: VecDeque::new(), bytes: 0, errors: 0, last_error: None };

static RECENT_LOG: LogRing = LogRing(Mutex::new(EMPTY_LOG));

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
            tracing::error!(%error, "the log file cannot be opened");
        }
    }
    std::panic::set_hook(Box::new(move |panic| service.log_failure(&panic.to_string())));
}

fn init_with(format: LogFormat, default: &str, writer: BoxMakeWriter) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let output = Lines::new().with_writer(writer);
    let output = match format {
        LogFormat::Text => output.with_ansi(false).boxed(),
        LogFormat::Json => output.json().boxed(),
    };

    let ring = Lines::new().with_ansi(false).with_writer(MakeRingWriter(&RECENT_LOG));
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

/// The last lines of this process' log, oldest first.
pub(crate) fn last_lines() -> Vec<String> {
    RECENT_LOG.lock().lines.iter().cloned().collect()
}

/// How many ERROR lines this process has logged, and the last of them.
pub(crate) fn errors() -> (u64, Option<String>) {
    let buffer = RECENT_LOG.lock();
    (buffer.errors, buffer.last_error.clone())
}

/// Ring buffer of the most recent lines.
struct LogRing(Mutex<LogBuffer>);

struct LogBuffer {
    lines: VecDeque<String>,
    bytes: usize,
    errors: u64,
    last_error: Option<String>,
}

impl LogRing {
    fn lock(&self) -> std::sync::MutexGuard<'_, LogBuffer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogBuffer {
    fn add(&mut self, line: &str, is_error: bool) {
        let line: String = line.trim_end().chars().take(MAX_LINE_CHARS).collect();
        if is_error {
            self.errors += 1;
            self.last_error = Some(line.clone());
        }

        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > MAX_LOG_LINES || self.bytes > MAX_LOG_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len());
        }
    }
}

/// Makes the ring buffer a destination for `tracing`.
struct MakeRingWriter(&'static LogRing);

/// Writes one line to the ring buffer.
struct RingWriter {
    ring: &'static LogRing,
    is_error: bool,
}

impl MakeWriter<'_> for MakeRingWriter {
    type Writer = RingWriter;

    fn make_writer(&self) -> RingWriter {
        RingWriter { ring: self.0, is_error: false }
    }

    fn make_writer_for(&self, meta: &Metadata<'_>) -> RingWriter {
        RingWriter { ring: self.0, is_error: *meta.level() == Level::ERROR }
    }
}

impl io::Write for RingWriter {
    /// The formatting layer passes one whole line per call.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.ring.lock().add(&String::from_utf8_lossy(bytes), self.is_error);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_ring_buffer_keeps_only_the_latest_lines_and_counts_errors() {
        let ring: &'static LogRing = Box::leak(Box::new(LogRing(Mutex::new(EMPTY_LOG))));
        let subscriber = tracing_subscriber::registry()
            .with(Lines::new().with_ansi(false).with_writer(MakeRingWriter(ring)));

        tracing::subscriber::with_default(subscriber, || {
            for n in 0..MAX_LOG_LINES + 3 {
                tracing::info!(n, "a line");
            }
            tracing::error!("trouble\nof two lines");
        });

        let buffer = ring.lock();
        assert_eq!((buffer.lines.len(), buffer.errors), (MAX_LOG_LINES, 1));
        assert!(buffer.lines[0].contains("n=4"), "{}", buffer.lines[0]);
        assert!(buffer.last_error.as_ref().is_some_and(|line| line.contains("trouble")));
        assert_eq!(buffer.bytes, buffer.lines.iter().map(String::len).sum::<usize>());
    }

    #[test]
    fn log_ring_buffer_truncates_long_lines_and_evicts_old_ones_at_its_byte_limit() {
        let mut buffer = EMPTY_LOG;
        for _ in 0..1_000 {
            buffer.add(&"x".repeat(3 * MAX_LINE_CHARS), false);
        }
        assert!(buffer.bytes <= MAX_LOG_BYTES && buffer.lines.len() == MAX_LOG_BYTES / MAX_LINE_CHARS);
    }
}

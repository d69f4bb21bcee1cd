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

/// Starts logging to the service's files. Errors and panics also go to the system's log.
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
    let shown = Lines::new().with_writer(writer);
    let shown = match format {
        LogFormat::Text => shown.with_ansi(false).boxed(),
        LogFormat::Json => shown.json().boxed(),
    };
    let kept = Lines::new().with_ansi(false).with_writer(MakeRingWriter(&RECENT_LOG));
    // A second start in one process (tests) keeps the first.
    drop(tracing_subscriber::registry().with(filter).with(shown).with(kept).try_init());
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
    let kept = RECENT_LOG.lock();
    (kept.errors, kept.last_error.clone())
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
    fn add(&mut self, line: &str, error: bool) {
        let line: String = line.trim_end().chars().take(MAX_LINE_CHARS).collect();
        if error {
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
    error: bool,
}

impl MakeWriter<'_> for MakeRingWriter {
    type Writer = RingWriter;

    fn make_writer(&self) -> RingWriter {
        RingWriter { ring: self.0, error: false }
    }

    fn make_writer_for(&self, meta: &Metadata<'_>) -> RingWriter {
        RingWriter { ring: self.0, error: *meta.level() == Level::ERROR }
    }
}

impl io::Write for RingWriter {
    /// A whole line: that is how the layer writes.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.ring.lock().add(&String::from_utf8_lossy(bytes), self.error);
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
    fn the_last_lines_are_kept_and_no_more() {
        let ring: &'static LogRing = Box::leak(Box::new(LogRing(Mutex::new(EMPTY_LOG))));
        let subscriber = tracing_subscriber::registry()
            .with(Lines::new().with_ansi(false).with_writer(MakeRingWriter(ring)));
        tracing::subscriber::with_default(subscriber, || {
            for n in 0..MAX_LOG_LINES + 3 {
                tracing::info!(n, "a line");
            }
            tracing::error!("trouble\nof two lines");
        });
        let kept = ring.lock();
        assert_eq!((kept.lines.len(), kept.errors), (MAX_LOG_LINES, 1));
        assert!(kept.lines[0].contains("n=4"), "{}", kept.lines[0]);
        assert!(kept.last_error.as_ref().is_some_and(|line| line.contains("trouble")));
        assert_eq!(kept.bytes, kept.lines.iter().map(String::len).sum::<usize>());
    }

    #[test]
    fn long_lines_are_cut_and_push_out_old_ones() {
        let mut kept = EMPTY_LOG;
        for _ in 0..1_000 {
            kept.add(&"x".repeat(3 * MAX_LINE_CHARS), false);
        }
        assert!(kept.bytes <= MAX_LOG_BYTES && kept.lines.len() == MAX_LOG_BYTES / MAX_LINE_CHARS);
    }
}

//! The most recent lines of this process' log, which other members fetch for support bundles.

use std::collections::VecDeque;
use std::io;

use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Limits on the kept lines and on their total size: about half an hour of a busy node.
const MAX_LOG_LINES: usize = 2_000;
const MAX_LOG_BYTES: usize = 1 << 20;
/// Longer lines are truncated.
const MAX_LINE_CHARS: usize = 4 << 10;

const EMPTY_LOG: LogBuffer = LogBuffer { lines: VecDeque::new(), bytes: 0, errors: 0, last_error: None };

static RECENT_LOG: LogRing = LogRing(Mutex::new(EMPTY_LOG));

/// The destination for `tracing` that keeps the lines.
pub fn writer() -> impl for<'a> MakeWriter<'a> {
    MakeRingWriter(&RECENT_LOG)
}

/// The last lines of this process' log, oldest first.
pub fn last_lines() -> Vec<String> {
    RECENT_LOG.lock().lines.iter().cloned().collect()
}

/// How many ERROR lines this process has logged, and the last of them.
pub fn errors() -> (u64, Option<String>) {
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
    fn lock(&self) -> parking_lot::MutexGuard<'_, LogBuffer> {
        self.0.lock()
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
    use tracing_subscriber::fmt::Layer as Lines;
    use tracing_subscriber::layer::SubscriberExt as _;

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

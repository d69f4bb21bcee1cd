//! Many alerts of one kind: how long they wait for each other, and their short form in a message.

use quire_proto::id::Millis;

/// A message has the whole text of this many alerts of one kind. More are *many*.
pub const MAX_IN_FULL: usize = 5;
/// Of many alerts, a message names this many, each in one line.
const MAX_LISTED: usize = 20;

/// The longest time that many alerts wait for further ones.
pub const MAX_WAIT_MS: u64 = 15 * 60_000;
/// They have stopped arriving after a pause of this many of their mean intervals, within the next two limits.
const PAUSE_INTERVALS: u64 = 10;
const MIN_PAUSE_MS: u64 = 5_000;
const MAX_PAUSE_MS: u64 = 120_000;

/// Whether the alerts that changed at these times are many, and should wait for more. Printers are read over a whole read
/// interval, so one cause may open an alert every few seconds for an hour.
pub fn are_still_arriving(times_ms: &[u64], now: Millis) -> bool {
    let Some((first, last)) = times_ms.iter().min().zip(times_ms.iter().max()) else { return false };
    let pause_ms =
        ((last - first) * PAUSE_INTERVALS / times_ms.len() as u64).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS);

    // A time after `now` is that of another clock, and must not hold the alerts back until then.
    times_ms.len() > MAX_IN_FULL && now.0.abs_diff(*last) < pause_ms && now.0.abs_diff(*first) < MAX_WAIT_MS
}

/// The paragraph for many alerts: a heading, a line for each of the first, and the link to all.
pub fn short_list(heading: &str, lines: impl ExactSizeIterator<Item = String>, link: Option<&str>) -> String {
    let more = lines.len().saturating_sub(MAX_LISTED) as u64;
    let more = (more > 0).then(|| format!("and {} more", crate::grouped(&more)));

    let lines = lines.take(MAX_LISTED).chain(more).chain(link.map(str::to_owned));
    lines.fold(format!("{heading}\n"), |text, line| {
        format!("{text}  {}\n", line.replace(char::is_control, " "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of the messages if 426 alerts open at this interval, and a message may follow each minute.
    fn message_sizes(interval_ms: u64) -> Vec<usize> {
        let mut coming = (0..426).map(|n| n * interval_ms).peekable();
        let mut waiting = Vec::new();
        let mut sizes = Vec::new();
        for now_ms in (60_000..7_200_000).step_by(60_000) {
            waiting.extend(std::iter::from_fn(|| coming.next_if(|at_ms| *at_ms <= now_ms)));
            if !waiting.is_empty() && !are_still_arriving(&waiting, Millis(now_ms)) {
                sizes.push(std::mem::take(&mut waiting).len());
            }
        }
        sizes
    }

    #[test]
    fn alerts_of_one_read_interval_share_a_message_and_wait_at_most_15_minutes() {
        for interval_ms in [0, 140, 1_400] {
            assert_eq!(message_sizes(interval_ms), [426], "{interval_ms} ms apart");
        }

        let hourly = message_sizes(3_600_000 / 426);
        assert_eq!((hourly.len(), hourly.iter().sum::<usize>()), (4, 426), "{hourly:?}");
    }

    #[test]
    fn few_alerts_and_those_of_a_clock_that_is_ahead_do_not_wait() {
        assert!(are_still_arriving(&[1_000; 6], Millis(2_000)));
        assert!(!are_still_arriving(&[1_000; 5], Millis(2_000)));
        assert!(!are_still_arriving(&[60_000; 6], Millis(2_000)));
    }
}

//! Round-trip estimator (RFC 6298), packet rate limiter, and the engine's seeded random generator.
//!
//! Times are microseconds since the engine started.

use std::time::Duration;

use quire_platform::process::TIMER_TICK;

/// The clock granularity G of RFC 6298 section 2.3, in microseconds. A device that gives 25 responses a
/// second delays one by 40 ms behind another, and this host may be busy for as long. Without the margin, the
/// timeout on a steady path equals its round trip, and nearly every slightly late response causes a
/// retransmission.
const MIN_RTO_MARGIN: u64 = 100_000;

/// Round-trip estimate of one peer or one sweep (RFC 6298), in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RttEstimator {
    smoothed: u32,
    variation: u32,
}

impl RttEstimator {
    /// Adds a round trip. It must be known to belong to one particular transmission.
    pub(crate) fn sample(&mut self, micros: u64) {
        let sample = u32::try_from(micros.max(1)).unwrap_or(u32::MAX / 8).min(u32::MAX / 8);
        if self.smoothed == 0 {
            // RFC 6298 §2.2
            self.smoothed = sample;
            self.variation = sample / 2;
        } else {
            // RFC 6298 §2.3: beta 1/4, alpha 1/8.
            self.variation = self.variation - self.variation / 4 + self.smoothed.abs_diff(sample) / 4;
            self.smoothed = self.smoothed - self.smoothed / 8 + sample / 8;
        }
    }

    /// Retransmission timeout for a request: at least [`MIN_RTO_MARGIN`] above the smoothed round trip.
    pub(crate) fn request_timeout(&self) -> Option<u64> {
        let margin = (4 * u64::from(self.variation)).max(MIN_RTO_MARGIN);
        (self.smoothed > 0).then(|| u64::from(self.smoothed) + margin)
    }

    /// The smoothed round trip, once anything has been measured.
    pub(crate) fn smoothed(&self) -> Option<Duration> {
        (self.smoothed > 0).then(|| Duration::from_micros(self.smoothed.into()))
    }

    /// The retransmission timeout, once anything has been measured.
    pub(crate) fn timeout(&self) -> Option<u64> {
        (self.smoothed > 0).then(|| u64::from(self.smoothed) + 4 * u64::from(self.variation))
    }
}

/// A limit on packets a second, strict except for a burst of [`BURST`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PacketLimiter {
    /// Nanoseconds between packets; 0 means no limit.
    interval: u64,
    /// When the next packet would be due at an even pace, in nanoseconds.
    due: u64,
}

/// How far sending may run ahead of the even pace. At 500 packets a second, that is 2 packets on Linux and 9 on Windows.
pub(crate) const BURST: Duration = burst_for(TIMER_TICK);

/// A timer wakes up to a tick late, and a shorter burst would lower the rate. The rest is for tokio's rounding, and for
/// the scheduler.
const fn burst_for(tick: Duration) -> Duration {
    tick.saturating_add(Duration::from_millis(3))
}

impl PacketLimiter {
    pub(crate) fn new(rate: u32) -> PacketLimiter {
        PacketLimiter::default().with_rate(rate)
    }

    /// This limiter with another rate, from the next packet on.
    pub(crate) fn with_rate(self, rate: u32) -> PacketLimiter {
        PacketLimiter { interval: 1_000_000_000_u64.checked_div(rate.into()).unwrap_or(0), ..self }
    }

    /// Changes the time between packets, counted from the last packet. Waiting time that accrued at the old
    /// rate is dropped.
    pub(crate) fn set_interval(&mut self, interval: Duration, now: u64) {
        let interval = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX);
        self.due = self.due.saturating_sub(self.interval).min(now * 1000).saturating_add(interval);
        self.interval = interval;
    }

    pub(crate) fn interval_nanos(&self) -> u64 {
        self.interval
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.interval == 0
    }

    /// Takes the permit for one packet, if one is available.
    pub(crate) fn try_acquire(&mut self, now: u64) -> bool {
        let is_available = self.ready_at() <= now;
        if is_available {
            self.charge(1, now);
        }
        is_available
    }

    /// Charges packets that were sent without a permit; later packets wait longer.
    pub(crate) fn charge(&mut self, packets: u32, now: u64) {
        let cost = self.interval.saturating_mul(packets.into());
        self.due = self.due.max(now * 1000).saturating_add(cost);
    }

    /// When the next permit is available, in microseconds.
    pub(crate) fn ready_at(&self) -> u64 {
        self.ready_with_burst(BURST)
    }

    fn ready_with_burst(&self, burst: Duration) -> u64 {
        if self.interval == 0 { 0 } else { self.due.saturating_sub(burst.as_nanos() as u64).div_ceil(1000) }
    }
}

/// Seeded generator: the same seed gives the same run. Not for keys.
#[derive(Debug)]
pub(crate) struct SplitMix64(u64);

impl SplitMix64 {
    pub(crate) fn new(seed: u64) -> SplitMix64 {
        SplitMix64(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ z >> 31
    }

    /// A uniform draw from `0..bound`; `bound` must not be 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rtt_estimate_follows_rfc_6298() {
        let mut rtt = RttEstimator::default();
        assert_eq!(rtt.timeout(), None);

        rtt.sample(100_000);
        assert_eq!(rtt.timeout(), Some(300_000));

        for _ in 0..100 {
            rtt.sample(100_000);
        }
        assert!(rtt.timeout().unwrap() < 110_000);
    }

    #[test]
    fn request_timeout_keeps_a_margin_above_a_steady_round_trip() {
        let mut rtt = RttEstimator::default();
        assert_eq!(rtt.request_timeout(), None);

        (0..100).for_each(|_| rtt.sample(200_000));
        let timeout = rtt.timeout().unwrap();
        let request_timeout = rtt.request_timeout().unwrap();
        assert!(timeout < 210_000, "a steady path: {timeout}");
        assert!((300_000..310_000).contains(&request_timeout), "{request_timeout}");

        rtt.sample(2_000_000);
        assert!(rtt.request_timeout() > Some(1_000_000), "an unsteady path");
    }

    #[test]
    fn packet_limiter_allows_at_most_its_rate_plus_the_burst_in_any_second() {
        let mut limiter = PacketLimiter::new(500);
        let sent: Vec<u64> = (0..3_000_000).step_by(100).filter(|now| limiter.try_acquire(*now)).collect();

        for window in sent.windows(504) {
            assert!(
                window[503] - window[0] >= 1_000_000,
                "504 packets within {} us",
                window[503] - window[0]
            );
        }
        assert!(sent.len() >= 1500);
        assert!(PacketLimiter::new(0).try_acquire(0));
    }

    #[test]
    fn packet_limiter_keeps_its_rate_with_timers_that_wake_only_at_a_tick() {
        let sent_in_10_seconds = |rate: u32, tick_micros: usize, burst: Duration| {
            let mut limiter = PacketLimiter::new(rate);
            let mut sent = 0;
            for now in (0..10_000_000).step_by(tick_micros) {
                while limiter.ready_with_burst(burst) <= now {
                    limiter.charge(1, now);
                    sent += 1;
                }
            }
            sent
        };

        for tick_micros in [1_000, 15_625] {
            let burst = burst_for(Duration::from_micros(tick_micros as u64));
            for rate in [20, 100, 500, 5_000] {
                let sent: u32 = sent_in_10_seconds(rate, tick_micros, burst);
                assert!(
                    sent.abs_diff(10 * rate) <= rate / 100 + 1,
                    "{sent} at {rate} a second, {tick_micros} us"
                );
            }
        }

        let fine_burst = burst_for(Duration::from_millis(1));
        assert_eq!(sent_in_10_seconds(500, 15_625, fine_burst), 1_920, "a burst must outlast the tick");
    }

    #[test]
    fn rate_limit_can_drop_below_one_packet_a_second_and_rise_again() {
        let mut limiter = PacketLimiter::new(500);
        assert!(limiter.try_acquire(0));

        limiter.set_interval(Duration::from_secs(10), 0);
        assert!(
            !limiter.try_acquire(9_000_000)
                && limiter.try_acquire(10_000_000)
                && !limiter.try_acquire(19_000_000)
        );

        limiter.set_interval(Duration::from_millis(2), 19_000_000);
        assert!(limiter.try_acquire(19_000_000));

        limiter.set_interval(Duration::MAX, 19_000_000);
        assert!(!limiter.try_acquire(1_000_000_000_000));
        limiter.charge(2, 1_000_000_000_000);
        assert!(!limiter.try_acquire(1_000_000_000_000));
    }

    #[test]
    fn external_packets_charged_to_the_rate_limiter_delay_the_next_send() {
        let mut limiter = PacketLimiter::new(500);
        limiter.charge(10, 1_000_000);
        assert_eq!(limiter.ready_at(), 1_000_000 + 10 * 2_000 - 4_000);

        limiter.set_interval(Duration::ZERO, 1_000_000);
        assert!(limiter.try_acquire(1_000_000), "without a limit nothing waits");
    }

    #[test]
    fn raising_the_packet_rate_limit_drops_the_delay_accrued_at_the_old_rate() {
        let mut limiter = PacketLimiter::new(1);
        limiter.charge(60, 1_000_000);
        assert!(!limiter.try_acquire(2_000_000));

        limiter.set_interval(Duration::from_millis(2), 2_000_000);
        assert!(limiter.try_acquire(2_000_000));
    }
}

//! AIMD congestion control (additive increase, multiplicative decrease) below the engine's rate limit.
//!
//! Each sweep has its own controller, which also estimates how many transmissions an address needs at the
//! current loss. Reads use the same rules, with one controller for each network (`path_stats`). No I/O; times
//! are microseconds since the engine started.
//!
//! Only peers that respond reveal loss: a response to the second transmission shows that the first was lost.
//! Packets sent before the last decrease say nothing about the current rate. They do not count as loss and, if they
//! may have been lost, they do not count towards the address's transmissions either.
//!
//! Invariant: a sweep yields to other traffic. Its rate falls on loss, on ICMP "administratively prohibited"
//! (a firewall objects), on host-unreachable storms (a router reports thousands of absent hosts a second) and
//! on full local queues. It rises in equal steps. Addresses probed at a rate that proved too high are probed
//! again. A closed port is no congestion signal: the host that reports it is healthy.

use crate::rate::pacing::PacketLimiter;

/// Lowest rate, in packets a second: a /24 still takes less than a minute.
pub(crate) const MIN_RATE: u32 = 20;
/// Loss of first transmissions to responders up to which the rate is not decreased. A radio link loses 50 of 1000
/// without being congested, and a lower rate would not help it.
const TOLERATED_LOSS_PER_MILLE: u32 = 150;
/// Responders that must have lost a packet since the last change before loss is evaluated. Each counts once,
/// however many it lost: a device that wakes up drops several on a healthy network.
const MIN_LOSSY_PEERS: u32 = 6;
/// Responses needed for a loss estimate once the sweep has slowed down.
const MIN_SAMPLES_AFTER_DECREASE: u32 = 16;
/// Responses needed for a loss estimate that may reduce the number of transmissions.
const MIN_SAMPLES: u32 = 256;
/// Fraction of responders that may be missed through loss; the goal is at most 1000 in a million.
const TARGET_MISS_RATE: f64 = 800e-6;
/// Time between rate increases.
const INCREASE_INTERVAL: u64 = 100_000;
/// The number of increases after which a halved rate is back at its old value.
const RECOVERY_STEPS: u32 = 16;
/// Share of the measured throughput that reads use, so that queues on the path can drain.
const READ_SHARE_PER_MILLE: u32 = 800;
/// Interval over which responses to reads are counted. The best interval gives the throughput, not the
/// average: after a lost burst nothing is sent until the first retransmissions.
const THROUGHPUT_BUCKET: u64 = 200_000;
/// How long responses to reads count: a few times the duration of a retransmitted request.
const READ_SAMPLE_WINDOW: u64 = 5_000_000;
/// Time without much loss after which the read rate is unlimited again. On a busy path it has grown tenfold
/// by then.
pub(crate) const RATE_RESET_AFTER: u64 = 300_000_000;
/// Signals (ICMP or full queues) in one interval that cause a decrease, if they are also a quarter of its packets.
const MIN_CONGESTION_SIGNALS: u32 = 16;
/// Host-unreachable errors in one interval that count as a storm: 1000 a second, about where routers limit
/// themselves. Any network with absent hosts sends fewer.
const UNREACHABLE_STORM: u32 = 100;
/// Lowest rate that storms can cause, in packets a second: most addresses of most networks are unused.
const MIN_STORM_RATE: u32 = 500;

/// A sign of congestion or filtering between this host and the peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CongestionSignal {
    /// A queue of this machine is full.
    QueueFull,
    /// ICMP: communication is administratively prohibited.
    Prohibited,
    /// ICMP: no such host or network.
    NoHost,
}

/// The kind of traffic that a controller paces.
pub(crate) trait TrafficKind: Default {
    /// Time between rate increases.
    const INCREASE_INTERVAL: u64 = INCREASE_INTERVAL;

    /// Delivered packets a second, if the responses reveal it.
    fn throughput(&self) -> Option<u64> {
        None
    }
}

/// Loss statistics of a sweep since its last rate decrease.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeLoss {
    /// Transmissions to all responders, answered and lost.
    answered: u32,
    lost: u32,
    /// Transmissions that an address needs; `None` while too little is known.
    needed: Option<u8>,
}

/// Throughput of the reads into one network since their last rate decrease. Reads go only to known
/// responders, so the responses measure what the path delivers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadThroughput {
    /// Start of the current [`THROUGHPUT_BUCKET`], the responses in it, and the most in any bucket.
    bucket_start: u64,
    bucket_count: u32,
    max_bucket_count: u32,
    /// Peers that have responded: one bit for each address of a /24.
    responded: [u64; 4],
}

impl TrafficKind for ProbeLoss {}

impl TrafficKind for ReadThroughput {
    /// Slower than for a sweep, which is over soon. Reads go on, and each increase beyond what the path carries uses
    /// up the retries of some of them.
    const INCREASE_INTERVAL: u64 = 2_000_000;

    fn throughput(&self) -> Option<u64> {
        Some(u64::from(self.max_bucket_count) * 1_000_000 / THROUGHPUT_BUCKET)
    }
}

/// Rate controller of one sweep, or of the reads into one network.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Aimd<T> {
    /// Packets a second; 0 (no limit) until the first decrease.
    rate: u32,
    /// What each increase adds to the rate.
    step: u32,
    /// Enforces the rate.
    limiter: PacketLimiter,
    /// Time of the last decrease; before the first one, of the first packet.
    decreased_at: u64,
    /// Time of the last decrease that was caused by loss.
    lost_at: u64,
    /// Start of the current increase interval, and the packets and congestion signals in it.
    interval_start: u64,
    sent: u32,
    signals: u32,
    no_hosts: u32,
    /// Packets sent since the last decrease.
    sent_since_decrease: u64,
    /// Answered and lost transmissions since the last decrease, and the responders that lost any.
    answered: u32,
    lost: u32,
    lossy_peers: u32,
    traffic: T,
}

impl Aimd<ProbeLoss> {
    /// Records a response after `lost` unanswered transmissions. `timely`: this address is retransmitted on
    /// time instead of after new addresses, so its losses show as early as its successes.
    pub(crate) fn on_response(&mut self, first_sent: u64, lost: u8, timely: bool, now: u64) {
        if first_sent < self.decreased_at {
            return;
        }

        // After a decrease, a rough estimate is better than none: it can only raise the number of transmissions.
        let min_samples = if self.is_throttled() { MIN_SAMPLES_AFTER_DECREASE } else { MIN_SAMPLES };
        let totals = &mut self.traffic;
        totals.answered += 1;
        totals.lost += u32::from(lost);
        if totals.answered >= min_samples {
            // Add one loss and one success, because having seen no loss does not prove that there is none.
            let loss = f64::from(totals.lost + 1) / f64::from(totals.answered + totals.lost + 2);
            totals.needed = Some((TARGET_MISS_RATE.ln() / loss.ln()).ceil().clamp(2.0, 15.0) as u8);
        }

        if timely {
            self.evaluate_loss(lost, now);
        }
    }

    /// Transmissions that an address needs at the current loss, once the estimate is reliable.
    pub(crate) fn transmissions_needed(&self) -> Option<u8> {
        self.traffic.needed
    }
}

impl Aimd<ReadThroughput> {
    /// Records a response after `lost` unanswered transmissions; `host` is the last octet of the address.
    /// Each device's loss counts once: a sleeping or overloaded device loses much without any congestion.
    pub(crate) fn on_response(&mut self, host: u8, first_sent: u64, lost: u8, now: u64) {
        if first_sent < self.decreased_at {
            return;
        }

        let reads = &mut self.traffic;
        if now >= reads.bucket_start + THROUGHPUT_BUCKET {
            reads.bucket_start = now;
            reads.bucket_count = 0;
        }
        reads.bucket_count += 1;
        reads.max_bucket_count = reads.max_bucket_count.max(reads.bucket_count);

        let word = &mut reads.responded[usize::from(host / 64)];
        let bit = 1u64 << (host % 64);
        if *word & bit == 0 {
            *word |= bit;
            self.evaluate_loss(lost, now);
        }
    }

    /// Drops old samples, so that a long history of successes cannot outweigh current loss.
    pub(crate) fn expire_samples(&mut self, now: u64) {
        if now <= self.decreased_at + READ_SAMPLE_WINDOW {
            return;
        }

        let had_recent_loss = self.was_too_fast(now.saturating_sub(RATE_RESET_AFTER));
        let Aimd { rate, step, limiter, lost_at, interval_start, .. } = std::mem::take(self);
        if had_recent_loss {
            *self =
                Aimd { rate, step, limiter, lost_at, interval_start, decreased_at: now, ..Aimd::default() };
        }
    }
}

impl<T: TrafficKind> Aimd<T> {
    /// When the next packet may be sent.
    pub(crate) fn ready_at(&self) -> u64 {
        self.limiter.ready_at()
    }

    pub(crate) fn is_ready(&self, now: u64) -> bool {
        self.ready_at() <= now
    }

    /// The current limit in packets a second; 0 means no limit.
    #[cfg(test)]
    pub(crate) fn rate(&self) -> u32 {
        self.rate
    }

    /// True once the rate has been decreased.
    pub(crate) fn is_throttled(&self) -> bool {
        self.rate > 0
    }

    /// True if a packet sent at that time went out at a rate that caused loss. A host-unreachable storm does
    /// not count: the router answered those packets.
    pub(crate) fn was_too_fast(&self, sent_at: u64) -> bool {
        sent_at < self.lost_at
    }

    /// True once loss has decreased the rate.
    pub(crate) fn has_lost(&self) -> bool {
        self.lost_at > 0
    }

    /// Records a sent packet.
    pub(crate) fn on_sent(&mut self, now: u64) {
        if now >= self.interval_start + T::INCREASE_INTERVAL {
            self.start_interval(now);
        }
        if self.rate == 0 && self.sent_since_decrease == 0 {
            // Measure from the first packet. The engine may have started long before the sweep, and the rate since
            // then would be far too low.
            self.decreased_at = now;
        }

        self.sent += 1;
        self.sent_since_decrease += 1;
        self.limiter.charge(1, now);
    }

    /// Adds a responder that lost `lost` transmissions, and decreases the rate if loss is too high.
    fn evaluate_loss(&mut self, lost: u8, now: u64) {
        self.answered += 1;
        self.lost += u32::from(lost);
        self.lossy_peers += u32::from(lost > 0);

        if self.lossy_peers >= MIN_LOSSY_PEERS
            && self.lossy_peers * 1000 > (self.answered + self.lossy_peers) * TOLERATED_LOSS_PER_MILLE
        {
            // The delivered share is squared: peers that no transmission reached are not seen, so loss is higher than
            // it seems.
            let delivered_per_mille = 1000 - self.lost * 1000 / (self.answered + self.lost);
            let kept_per_mille = (delivered_per_mille * delivered_per_mille / 1000).clamp(200, 800);
            self.decrease(kept_per_mille, MIN_RATE, now);
        }
    }

    /// Records a congestion signal.
    pub(crate) fn on_congestion(&mut self, signal: CongestionSignal, now: u64) {
        match signal {
            CongestionSignal::NoHost => self.no_hosts += 1,
            CongestionSignal::QueueFull | CongestionSignal::Prohibited => self.signals += 1,
        }

        if self.signals >= MIN_CONGESTION_SIGNALS.max(self.sent / 4) {
            self.decrease(500, MIN_RATE, now);
        } else if self.no_hosts >= UNREACHABLE_STORM && now < self.interval_start + INCREASE_INTERVAL {
            // A storm is not loss, so `lost_at` keeps its value.
            let lost_at = self.lost_at;
            self.decrease(700, MIN_STORM_RATE, now);
            self.lost_at = lost_at;
        }
    }

    /// Raises the rate by one step for each interval that has passed, and starts a new interval.
    fn start_interval(&mut self, now: u64) {
        let intervals = u32::try_from((now - self.interval_start) / T::INCREASE_INTERVAL).unwrap_or(u32::MAX);
        if self.rate > 0 {
            self.rate = self.rate.saturating_add(self.step.saturating_mul(intervals.min(RECOVERY_STEPS)));
            self.limiter = self.limiter.with_rate(self.rate);
        }

        self.interval_start = now;
        self.sent = 0;
        self.signals = 0;
        self.no_hosts = 0;
    }

    /// Lowers the rate to a share of the current one, and resets the statistics. With a `floor` above [`MIN_RATE`], a
    /// decrease that would end below it is skipped.
    fn decrease(&mut self, kept_per_mille: u32, floor: u32, now: u64) {
        // A much shorter time than one interval gives no usable rate.
        let span = now.saturating_sub(self.decreased_at).max(INCREASE_INTERVAL / 4);
        let (measured, kept_per_mille) = match self.traffic.throughput() {
            Some(throughput) => (throughput, READ_SHARE_PER_MILLE),
            None => (self.sent_since_decrease.saturating_mul(1_000_000) / span, kept_per_mille),
        };
        let measured = u32::try_from(measured).unwrap_or(u32::MAX);

        let current = if self.rate == 0 { measured } else { self.rate.min(measured.max(MIN_RATE)) };
        let reduced = (u64::from(current) * u64::from(kept_per_mille) / 1000) as u32;
        if reduced < floor && floor > MIN_RATE {
            return;
        }

        let rate = reduced.max(MIN_RATE);
        *self = Aimd {
            rate,
            step: (rate / RECOVERY_STEPS).max(1),
            limiter: PacketLimiter::new(rate),
            // Packets sent within this same microsecond still belong to the old rate.
            decreased_at: now + 1,
            lost_at: now + 1,
            interval_start: now,
            ..Aimd::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type ProbeAimd = super::Aimd<ProbeLoss>;

    const SECOND: u64 = 1_000_000;

    /// Simulates a sweep that sends through a bottleneck for `seconds`, as fast as `pace` and `max_rate` allow.
    /// Returns its final rate.
    fn drive(pace: &mut ProbeAimd, max_rate: u64, bottleneck: u64, seconds: u64) -> u64 {
        let mut sent = 0;
        let mut seen = 0u64;
        let mut credit = 0u64;
        let gap = SECOND / max_rate;

        for now in (0..seconds * SECOND).step_by(gap as usize) {
            credit = (credit + bottleneck * gap).min(SECOND * 20);
            if !pace.is_ready(now) {
                continue;
            }

            pace.on_sent(now);
            sent += 1;
            // Every fourth address is a responder.
            if sent % 4 == 0 {
                let is_delivered = credit >= SECOND;
                pace.on_response(now, u8::from(!is_delivered), true, now);
                seen += 1;
            }
            credit = credit.saturating_sub(SECOND);
        }

        assert!(seen > 0);
        u64::from(pace.rate())
    }

    #[test]
    fn two_percent_loss_does_not_throttle_a_sweep_and_needs_two_transmissions_per_probe() {
        let mut pace = ProbeAimd::default();
        assert_eq!((pace.rate(), pace.transmissions_needed()), (0, None));

        for now in 0..1000 {
            pace.on_sent(now);
            pace.on_response(now, u8::from(now % 50 == 0), true, now);
        }

        assert_eq!(pace.rate(), 0, "two percent of loss is tolerated");
        assert_eq!(pace.transmissions_needed(), Some(2));
    }

    #[test]
    fn a_few_waking_devices_do_not_throttle_the_sweep() {
        let mut pace = ProbeAimd::default();
        (0..1000).for_each(|now| pace.on_sent(now));
        (1..MIN_LOSSY_PEERS).for_each(|_| pace.on_response(0, 3, true, SECOND));
        assert!(!pace.is_throttled());

        pace.on_response(0, 1, true, SECOND);
        assert!(pace.is_throttled());

        let mut pace = ProbeAimd::default();
        (0..1000).for_each(|now| pace.on_sent(now));
        (0..16).for_each(|_| pace.on_response(0, 0, true, SECOND));
        (0..3).for_each(|_| pace.on_response(0, 3, true, SECOND));
        assert!(!pace.is_throttled(), "three of nineteen lost nine of twenty-eight");
    }

    #[test]
    fn transmissions_per_sweep_probe_increase_with_packet_loss() {
        for (lost_of_1000, needed) in [(0, 2), (20, 2), (40, 3), (80, 3), (140, 4)] {
            let mut pace = ProbeAimd::default();
            for n in 0..1000 {
                pace.on_response(0, u8::from(n % 1000 < lost_of_1000), false, 0);
            }
            assert_eq!(pace.transmissions_needed(), Some(needed), "{lost_of_1000} of 1000");
        }
    }

    #[test]
    fn packet_loss_lowers_the_aimd_send_rate_and_it_recovers_in_equal_steps() {
        // An engine that has just started, and one that has run for a day.
        for began in [0, 86_400 * SECOND] {
            let mut pace = ProbeAimd::default();
            for n in 0..10_000 {
                pace.on_sent(began + n * 100);
            }

            let now = began + SECOND;
            for _ in 0..MIN_SAMPLES_AFTER_DECREASE {
                pace.on_response(began, 1, true, now);
            }
            let reduced = pace.rate();
            assert!((2_400..=2_500).contains(&reduced), "{reduced} after {began}");

            // Answers to packets from before the decrease do not cause another one.
            for _ in 0..MIN_SAMPLES_AFTER_DECREASE {
                pace.on_response(now, 1, true, now + 5);
            }
            assert_eq!(pace.rate(), reduced);

            let mut rates = Vec::new();
            for interval in 1..=4 {
                pace.on_sent(now + interval * INCREASE_INTERVAL + 1);
                rates.push(pace.rate());
            }
            assert!(rates.windows(2).all(|pair| pair[1] - pair[0] == reduced / RECOVERY_STEPS), "{rates:?}");
        }
    }

    #[test]
    fn aimd_send_rate_never_falls_below_the_minimum() {
        let mut pace = ProbeAimd::default();
        for now in (0..3000 * SECOND).step_by(10_000) {
            if pace.is_ready(now) {
                pace.on_sent(now);
                pace.on_response(now, 3, true, now);
            }
        }
        assert!(pace.rate() >= MIN_RATE && pace.rate() < 2 * MIN_RATE, "{}", pace.rate());
    }

    #[test]
    fn aimd_throttles_on_icmp_prohibited_or_full_queue_but_on_no_host_only_in_a_storm() {
        let rate_after = |signal: CongestionSignal| {
            let mut pace = ProbeAimd::default();
            for now in (0..SECOND).step_by(100) {
                if pace.is_ready(now) {
                    pace.on_sent(now);
                    pace.on_congestion(signal, now);
                }
            }
            pace.rate()
        };

        assert!(
            (MIN_RATE..200).contains(&rate_after(CongestionSignal::Prohibited)),
            "{}",
            rate_after(CongestionSignal::Prohibited)
        );
        assert!(rate_after(CongestionSignal::QueueFull) > 0);
        assert!(
            (MIN_STORM_RATE..5000).contains(&rate_after(CongestionSignal::NoHost)),
            "{}",
            rate_after(CongestionSignal::NoHost)
        );

        // At the default rate limit, absent hosts do not amount to a storm.
        let mut pace = ProbeAimd::default();
        for now in (0..10 * SECOND).step_by(2000) {
            pace.on_sent(now);
            pace.on_congestion(CongestionSignal::NoHost, now);
        }
        assert_eq!(pace.rate(), 0);
    }

    #[test]
    fn aimd_send_rate_settles_near_the_capacity_of_a_bottleneck() {
        for bottleneck in [300, 2_000, 8_000] {
            let rate = drive(&mut ProbeAimd::default(), 20_000, bottleneck, 30);
            assert!(rate > bottleneck / 3 && rate < bottleneck * 2, "{rate} for {bottleneck}");
        }
    }
}

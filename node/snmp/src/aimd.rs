//! How fast one sweep goes below the engine's ceiling: additive increase, multiplicative decrease, and how many
//! transmissions an address needs at the loss there is. Reads keep to the same rules, network by network (`lines`). Pure;
//! times are microseconds since the engine began.
//!
//! Only known responders tell of loss: an answer to the second transmission of a question says that the first one
//! came to nothing. What was sent before the last slowing down says nothing of the present rate, so it counts no more,
//! neither as a sign of loss nor, where it may have been lost, as a transmission that an address has had.
//!
//! A sweep is slow because of its loss, of administrative prohibitions (a firewall that minds), of host-unreachable
//! storms (a router that answers for thousands of absent hosts a second) and of full queues on this machine. Closed
//! ports are no reason: a host that says so is well.

use crate::pacing::PacketLimiter;

/// The least rate, packets a second: a /24 still takes less than a minute.
pub(crate) const MIN_RATE: u32 = 20;
/// Of 1000 responders, and of as many first transmissions, so many may be lost without a change of pace: a radio link loses
/// 50 without being full, and slowing down would not help it.
const TOLERATED_LOSS_PER_MILLE: u32 = 150;
/// Responders that must have lost something since the last change before loss is judged. Each counts once, however often it
/// was asked in vain: one that wakes up loses several without any loss.
const MIN_LOSSY_PEERS: u32 = 6;
/// Responders heard that make an estimate of loss good enough once a sweep had to slow down.
const MIN_SAMPLES_AFTER_DECREASE: u32 = 16;
/// Responders heard that make an estimate of loss good enough to send less because of it.
const MIN_SAMPLES: u32 = 256;
/// Of a million responders, so many may be missed for loss; the goal is 1000 at the most.
const TARGET_MISS_RATE: f64 = 800e-6;
/// Between raises.
const INCREASE_INTERVAL: u64 = 100_000;
/// Raises until a rate that was halved is reached again.
const RECOVERY_STEPS: u32 = 16;
/// Of 1000 packets that get through, reads keep to so many: queues on the way must empty, too.
const READ_SHARE_PER_MILLE: u32 = 800;
/// In such a time answers to reads are counted. The best one tells what gets through, and no average: after a
/// burst that was lost nobody sends until the first repetitions.
const THROUGHPUT_BUCKET: u64 = 200_000;
/// How long answers to reads count: a few times as long as a question takes that is repeated.
const READ_SAMPLE_WINDOW: u64 = 5_000_000;
/// After so long without much loss the line of reads is as good as any: where much is asked, its pace is ten times as high by
/// then.
pub(crate) const RATE_RESET_AFTER: u64 = 300_000_000;
/// Complaints (ICMP or full queues) within an epoch that slow a sweep down, beside a quarter of its packets.
const MIN_CONGESTION_SIGNALS: u32 = 16;
/// Host-unreachable errors an epoch that are a storm: 1000 a second; routers limit themselves to about as many. Below
/// that they are what any network with absent hosts sends.
const UNREACHABLE_STORM: u32 = 100;
/// Storms slow a sweep no further than this, packets a second: most addresses of most networks are absent.
const MIN_STORM_RATE: u32 = 500;

/// A sign that something between us and the peers minds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CongestionSignal {
    /// A queue of this machine is full.
    QueueFull,
    /// ICMP: communication is administratively prohibited.
    Prohibited,
    /// ICMP: no such host or network.
    NoHost,
}

/// What a pace is for.
pub(crate) trait TrafficKind: Default {
    /// Between raises.
    const INCREASE_INTERVAL: u64 = INCREASE_INTERVAL;

    /// Packets a second that got through, where answers tell that.
    fn throughput(&self) -> Option<u64> {
        None
    }
}

/// Of a sweep, since its rate last fell.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeLoss {
    /// Transmissions to all responders, answered and lost.
    answered: u32,
    lost: u32,
    /// Transmissions that an address needs; `None` while too little is known.
    needed: Option<u8>,
}

/// Of the reads into one network, since their rate last fell. They ask none but responders: what these answer is what gets
/// through.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadThroughput {
    /// When the present [`MOMENT`] began, answers in it, and the most that there were in one.
    bucket_start: u64,
    bucket_count: u32,
    max_bucket_count: u32,
    /// Who has answered: a bit for each address of a /24.
    responded: [u64; 4],
}

impl TrafficKind for ProbeLoss {}

impl TrafficKind for ReadThroughput {
    /// A sweep is over soon; reads go on, and each raise too far costs some of them their repetitions.
    const INCREASE_INTERVAL: u64 = 2_000_000;

    fn throughput(&self) -> Option<u64> {
        Some(u64::from(self.max_bucket_count) * 1_000_000 / THROUGHPUT_BUCKET)
    }
}

/// The pace of one sweep, or of the reads into one network.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Aimd<T> {
    /// Packets a second; 0: nothing asked for slowness yet.
    rate: u32,
    /// What a raise adds.
    step: u32,
    /// Keeps packets to the rate.
    limiter: PacketLimiter,
    /// When the rate last fell; before that, when the first packet went.
    decreased_at: u64,
    /// When it last fell because packets are lost.
    lost_at: u64,
    /// When the present epoch began, and what was sent and complained of in it.
    interval_start: u64,
    sent: u32,
    signals: u32,
    no_hosts: u32,
    /// Packets since the rate last fell.
    sent_since: u64,
    /// Transmissions by which loss is judged since then, answered and lost, and the responders that lost something.
    answered: u32,
    lost: u32,
    lossy_peers: u32,
    traffic: T,
}

impl Aimd<ProbeLoss> {
    /// Notes an answer to a question whose first `lost` transmissions came to nothing. `timely`: this address is
    /// repeated as soon as its time has come, not after new ones, so its loss is no older than its luck.
    pub(crate) fn on_response(&mut self, first_sent: u64, lost: u8, timely: bool, now: u64) {
        if first_sent < self.decreased_at {
            return;
        }
        // Where there was loss a rough estimate is better than none: it can only ask for more.
        let enough = if self.is_throttled() { MIN_SAMPLES_AFTER_DECREASE } else { MIN_SAMPLES };
        let all = &mut self.traffic;
        all.answered += 1;
        all.lost += u32::from(lost);
        if all.answered >= enough {
            // One more on either side: an estimate of none is not certainty.
            let loss = f64::from(all.lost + 1) / f64::from(all.answered + all.lost + 2);
            all.needed = Some((TARGET_MISS_RATE.ln() / loss.ln()).ceil().clamp(2.0, 15.0) as u8);
        }
        if timely {
            self.evaluate_loss(lost, now);
        }
    }

    /// Transmissions that an address needs at the loss there is, where that is known well.
    pub(crate) fn transmissions_needed(&self) -> Option<u8> {
        self.traffic.needed
    }
}

impl Aimd<ReadThroughput> {
    /// Notes a device's answer (`host`: the last octet of its address) to a question whose first `lost` transmissions came to
    /// nothing. Each device's loss counts once: one that sleeps or is at the end of its powers loses much, and is no sign of a
    /// thin line.
    pub(crate) fn on_response(&mut self, host: u8, first_sent: u64, lost: u8, now: u64) {
        if first_sent < self.decreased_at {
            return;
        }
        let reads = &mut self.traffic;
        if now >= reads.bucket_start + THROUGHPUT_BUCKET {
            (reads.bucket_start, reads.bucket_count) = (now, 0);
        }
        reads.bucket_count += 1;
        reads.max_bucket_count = reads.max_bucket_count.max(reads.bucket_count);
        let (part, bit) = (&mut reads.responded[usize::from(host / 64)], 1u64 << (host % 64));
        if *part & bit == 0 {
            *part |= bit;
            self.evaluate_loss(lost, now);
        }
    }

    /// Lets answers count only for a while, or the good ones of a long day would outweigh the loss of this moment.
    pub(crate) fn expire_samples(&mut self, now: u64) {
        if now <= self.decreased_at + READ_SAMPLE_WINDOW {
            return;
        }
        let fell_lately = self.was_too_fast(now.saturating_sub(RATE_RESET_AFTER));
        let Aimd { rate, step, limiter: ceiling, lost_at, interval_start: epoch_at, .. } =
            std::mem::take(self);
        if fell_lately {
            *self = Aimd {
                rate,
                step,
                limiter: ceiling,
                lost_at,
                interval_start: epoch_at,
                decreased_at: now,
                ..Aimd::default()
            };
        }
    }
}

impl<T: TrafficKind> Aimd<T> {
    /// When the next packet may go.
    pub(crate) fn ready_at(&self) -> u64 {
        self.limiter.ready_at()
    }

    pub(crate) fn is_ready(&self, now: u64) -> bool {
        self.ready_at() <= now
    }

    /// The present limit, packets a second; 0 is none.
    #[cfg(test)]
    pub(crate) fn rate(&self) -> u32 {
        self.rate
    }

    /// True once the sweep had to slow down.
    pub(crate) fn is_throttled(&self) -> bool {
        self.rate > 0
    }

    /// True when a transmission of that time belongs to a rate at which packets were lost. Those of a storm were not: they
    /// were answered for.
    pub(crate) fn was_too_fast(&self, sent_at: u64) -> bool {
        sent_at < self.lost_at
    }

    /// Notes a packet.
    pub(crate) fn on_sent(&mut self, now: u64) {
        if now >= self.interval_start + T::INCREASE_INTERVAL {
            self.start_interval(now);
        }
        if self.rate == 0 && self.sent_since == 0 {
            // The engine may have begun long before the sweep: measured from then on, hardly anything was sent.
            self.decreased_at = now;
        }
        self.sent += 1;
        self.sent_since += 1;
        self.limiter.charge(1, now);
    }

    /// Judges the loss with one more responder, of whom `lost` transmissions came to nothing.
    fn evaluate_loss(&mut self, lost: u8, now: u64) {
        self.answered += 1;
        self.lost += u32::from(lost);
        self.lossy_peers += u32::from(lost > 0);
        if self.lossy_peers >= MIN_LOSSY_PEERS
            && self.lossy_peers * 1000 > (self.answered + self.lossy_peers) * TOLERATED_LOSS_PER_MILLE
        {
            // What got through, squared: those that no transmission reached are not seen, so loss is more than it seems.
            let through = 1000 - self.lost * 1000 / (self.answered + self.lost);
            self.decrease((through * through / 1000).clamp(200, 800), MIN_RATE, now);
        }
    }

    /// Notes a complaint.
    pub(crate) fn on_congestion(&mut self, complaint: CongestionSignal, now: u64) {
        match complaint {
            CongestionSignal::NoHost => self.no_hosts += 1,
            CongestionSignal::QueueFull | CongestionSignal::Prohibited => self.signals += 1,
        }
        if self.signals >= MIN_CONGESTION_SIGNALS.max(self.sent / 4) {
            self.decrease(500, MIN_RATE, now);
        } else if self.no_hosts >= UNREACHABLE_STORM && now < self.interval_start + INCREASE_INTERVAL {
            let lost_at = self.lost_at;
            self.decrease(700, MIN_STORM_RATE, now);
            self.lost_at = lost_at;
        }
    }

    fn start_interval(&mut self, now: u64) {
        let epochs = u32::try_from((now - self.interval_start) / T::INCREASE_INTERVAL).unwrap_or(u32::MAX);
        if self.rate > 0 {
            self.rate = self.rate.saturating_add(self.step.saturating_mul(epochs.min(RECOVERY_STEPS)));
            self.limiter = self.limiter.with_rate(self.rate);
        }
        (self.interval_start, self.sent, self.signals, self.no_hosts) = (now, 0, 0, 0);
    }

    fn decrease(&mut self, kept_per_mille: u32, floor: u32, now: u64) {
        // Less than an epoch tells no rate.
        let span = now.saturating_sub(self.decreased_at).max(INCREASE_INTERVAL / 4);
        let (measured, kept_per_mille) = match self.traffic.throughput() {
            Some(through) => (through, READ_SHARE_PER_MILLE),
            None => (self.sent_since.saturating_mul(1_000_000) / span, kept_per_mille),
        };
        let measured = u32::try_from(measured).unwrap_or(u32::MAX);
        let now_at = if self.rate == 0 { measured } else { self.rate.min(measured.max(MIN_RATE)) };
        let next = (u64::from(now_at) * u64::from(kept_per_mille) / 1000) as u32;
        if next < floor && floor > MIN_RATE {
            return;
        }
        let rate = next.max(MIN_RATE);
        *self = Aimd {
            rate,
            step: (rate / RECOVERY_STEPS).max(1),
            limiter: PacketLimiter::new(rate),
            // What is sent within this very microsecond still belongs to the old rate.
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

    type Pace = super::Aimd<ProbeLoss>;

    const SECOND: u64 = 1_000_000;

    /// A sweep that sends for `seconds`, as fast as it may and at most `ceiling`, through a bottleneck; gives its rate.
    fn drive(pace: &mut Pace, ceiling: u64, bottleneck: u64, seconds: u64) -> u64 {
        let (mut sent, mut seen, mut credit) = (0, 0u64, 0u64);
        let gap = SECOND / ceiling;
        for now in (0..seconds * SECOND).step_by(gap as usize) {
            credit = (credit + bottleneck * gap).min(SECOND * 20);
            if !pace.is_ready(now) {
                continue;
            }
            pace.on_sent(now);
            sent += 1;
            // Every fourth address is a responder.
            if sent % 4 == 0 {
                let through = credit >= SECOND;
                pace.on_response(now, u8::from(!through), true, now);
                seen += 1;
            }
            credit = credit.saturating_sub(SECOND);
        }
        assert!(seen > 0);
        u64::from(pace.rate())
    }

    #[test]
    fn without_loss_nothing_is_limited_and_without_knowledge_nothing_is_spared() {
        let mut pace = Pace::default();
        assert_eq!((pace.rate(), pace.transmissions_needed()), (0, None));
        for now in 0..1000 {
            pace.on_sent(now);
            pace.on_response(now, u8::from(now % 50 == 0), true, now);
        }
        assert_eq!(pace.rate(), 0, "two percent is weather");
        assert_eq!(pace.transmissions_needed(), Some(2));
    }

    #[test]
    fn a_few_that_wake_up_slow_nobody_down() {
        let mut pace = Pace::default();
        (0..1000).for_each(|now| pace.on_sent(now));
        (1..MIN_LOSSY_PEERS).for_each(|_| pace.on_response(0, 3, true, SECOND));
        assert!(!pace.is_throttled());
        pace.on_response(0, 1, true, SECOND);
        assert!(pace.is_throttled());
        let mut pace = Pace::default();
        (0..1000).for_each(|now| pace.on_sent(now));
        (0..16).for_each(|_| pace.on_response(0, 0, true, SECOND));
        (0..3).for_each(|_| pace.on_response(0, 3, true, SECOND));
        assert!(!pace.is_throttled(), "three of nineteen lost nine of twenty-eight");
    }

    #[test]
    fn more_loss_needs_more_transmissions() {
        for (lost_of_1000, needed) in [(0, 2), (20, 2), (40, 3), (80, 3), (140, 4)] {
            let mut pace = Pace::default();
            for n in 0..1000 {
                pace.on_response(0, u8::from(n % 1000 < lost_of_1000), false, 0);
            }
            assert_eq!(pace.transmissions_needed(), Some(needed), "{lost_of_1000} of 1000");
        }
    }

    #[test]
    fn loss_halves_and_quiet_raises_again_by_equal_steps() {
        // Of an engine that has just begun, and of one that has run for a day.
        for began in [0, 86_400 * SECOND] {
            let mut pace = Pace::default();
            for n in 0..10_000 {
                pace.on_sent(began + n * 100);
            }
            let now = began + SECOND;
            for _ in 0..MIN_SAMPLES_AFTER_DECREASE {
                pace.on_response(began, 1, true, now);
            }
            let fallen = pace.rate();
            assert!((2_400..=2_500).contains(&fallen), "{fallen} after {began}");
            // Answers to what was sent before do not make it fall again.
            for _ in 0..MIN_SAMPLES_AFTER_DECREASE {
                pace.on_response(now, 1, true, now + 5);
            }
            assert_eq!(pace.rate(), fallen);
            let mut rates = Vec::new();
            for epoch in 1..=4 {
                pace.on_sent(now + epoch * INCREASE_INTERVAL + 1);
                rates.push(pace.rate());
            }
            assert!(rates.windows(2).all(|pair| pair[1] - pair[0] == fallen / RECOVERY_STEPS), "{rates:?}");
        }
    }

    #[test]
    fn it_never_falls_below_the_floor() {
        let mut pace = Pace::default();
        for now in (0..3000 * SECOND).step_by(10_000) {
            if pace.is_ready(now) {
                pace.on_sent(now);
                pace.on_response(now, 3, true, now);
            }
        }
        assert!(pace.rate() >= MIN_RATE && pace.rate() < 2 * MIN_RATE, "{}", pace.rate());
    }

    #[test]
    fn prohibitions_slow_down_and_closed_or_absent_hosts_hardly() {
        let sweep = |complaint: CongestionSignal| {
            let mut pace = Pace::default();
            for now in (0..SECOND).step_by(100) {
                if pace.is_ready(now) {
                    pace.on_sent(now);
                    pace.on_congestion(complaint, now);
                }
            }
            pace.rate()
        };
        assert!(
            (MIN_RATE..200).contains(&sweep(CongestionSignal::Prohibited)),
            "{}",
            sweep(CongestionSignal::Prohibited)
        );
        assert!(sweep(CongestionSignal::QueueFull) > 0);
        assert!(
            (MIN_STORM_RATE..5000).contains(&sweep(CongestionSignal::NoHost)),
            "{}",
            sweep(CongestionSignal::NoHost)
        );
        // At the default ceiling absent hosts are no storm.
        let mut pace = Pace::default();
        for now in (0..10 * SECOND).step_by(2000) {
            pace.on_sent(now);
            pace.on_congestion(CongestionSignal::NoHost, now);
        }
        assert_eq!(pace.rate(), 0);
    }

    #[test]
    fn it_stays_near_what_a_bottleneck_takes() {
        for bottleneck in [300, 2_000, 8_000] {
            let rate = drive(&mut Pace::default(), 20_000, bottleneck, 30);
            assert!(rate > bottleneck / 3 && rate < bottleneck * 2, "{rate} for {bottleneck}");
        }
    }
}

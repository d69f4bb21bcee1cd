//! Bounded caches of per-peer state: round-trip estimates, SNMPv3 engines and their localized keys.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::bounded_map::BoundedMap;
use crate::codec::usm::{LocalizedKeys, TIME_WINDOW};
use crate::credential::{MasterKeys, UsmUser};
use crate::rate::pacing::RttEstimator;

/// SNMPv3 engines cached: about 450 bytes each with keys, 60 MB when full. At the limit, the least recently
/// used half is dropped, which costs each of those peers two packets.
pub(crate) const MAX_ENGINES: usize = 131_072;
/// Round-trip estimates cached: exactly what fits in two maps of 1.3 MB, and nearly as many as there can be
/// concurrent requests (`SnmpOptions::window`). Without an estimate, the first retry comes after a second.
const MAX_RTT_ENTRIES: usize = 2 * 28_672;

/// How long a verified password stays verified, in microseconds: a read sends one request after another.
const VERIFIED_FOR: u64 = 60_000_000;

/// An authoritative engine (RFC 3414 section 2.3).
pub(crate) struct AuthoritativeEngine {
    pub(crate) id: Bytes,
    clock: Option<EngineClock>,
    keys: Option<CachedKeys>,
    /// The user of `keys` has sent us a message with the right digest.
    authenticated: bool,
    /// When that user last got a response, in microseconds; all its passwords were right then.
    accepted_at: Option<u64>,
}

/// One user's localized keys for an engine.
struct CachedKeys {
    /// The master keys from which `localized` was derived.
    owner: Weak<MasterKeys>,
    localized: Arc<LocalizedKeys>,
}

impl CachedKeys {
    fn belong_to(&self, user: &UsmUser) -> bool {
        // The Weak keeps the address from being reused, so equal addresses mean the same passwords.
        self.owner.as_ptr() == Arc::as_ptr(user.master_keys())
    }
}

/// An engine's snmpEngineBoots and snmpEngineTime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BootsAndTime {
    pub(crate) boots: u32,
    pub(crate) time: u32,
}

/// Boots and time from an authenticated message.
#[derive(Clone, Copy, Debug)]
struct EngineClock {
    boots: u32,
    time: u32,
    /// Our time when that message arrived, in microseconds.
    at: u64,
}

/// Upper limit of snmpEngineTime and snmpEngineBoots (RFC 3414 section 2.2.2).
const MAX_ENGINE_COUNTER: u32 = i32::MAX as u32;

impl AuthoritativeEngine {
    pub(crate) fn new(id: &[u8]) -> AuthoritativeEngine {
        AuthoritativeEngine {
            id: Bytes::copy_from_slice(id),
            clock: None,
            keys: None,
            authenticated: false,
            accepted_at: None,
        }
    }

    /// True when boots and time are known from an authenticated message.
    pub(crate) fn synchronised(&self) -> bool {
        self.clock.is_some()
    }

    /// The engine's estimated current boots and time; zeroes while unknown.
    pub(crate) fn boots_and_time(&self, now: u64) -> BootsAndTime {
        let Some(clock) = self.clock else { return BootsAndTime::default() };
        let time = u64::from(clock.time) + now.saturating_sub(clock.at) / 1_000_000;
        if time < u64::from(MAX_ENGINE_COUNTER) {
            return BootsAndTime { boots: clock.boots, time: time as u32 };
        }

        // RFC 3414 §2.2.2: time rolls over and counts a boot.
        BootsAndTime {
            boots: (clock.boots + 1).min(MAX_ENGINE_COUNTER),
            time: (time % u64::from(MAX_ENGINE_COUNTER)) as u32,
        }
    }

    /// Records boots and time from an authenticated message (RFC 3414 section 3.2 step 7b); `false` if the
    /// message is outside the time window.
    pub(crate) fn update_clock(&mut self, boots: u32, time: u32, now: u64) -> bool {
        // Compare with the latest received time (latestReceivedEngineTime), not with our estimate of the current one:
        // the device's clock may be slow.
        if self.clock.is_none_or(|latest| (boots, time) > (latest.boots, latest.time)) {
            self.clock = Some(EngineClock { boots, time, at: now });
        }

        let estimate = self.boots_and_time(now);
        boots != MAX_ENGINE_COUNTER
            && boots >= estimate.boots
            && (boots > estimate.boots || time + TIME_WINDOW >= estimate.time)
    }

    /// Takes boots and time from an authenticated synchronisation answer or notInTimeWindow Report that has our own
    /// fresh msgID. Unlike an ordinary message, it may also set them back: a device that lost its memory counts boots
    /// from the start.
    pub(crate) fn resynchronise(&mut self, boots: u32, time: u32, now: u64) {
        self.clock = Some(EngineClock { boots, time, at: now });
    }

    /// The user's localized keys for this engine. Only one user's keys are cached; another user replaces them.
    pub(crate) fn keys(&mut self, user: &UsmUser) -> Arc<LocalizedKeys> {
        if let Some(cached) = &self.keys
            && cached.belong_to(user)
        {
            return cached.localized.clone();
        }

        let keys = Arc::new(LocalizedKeys::localized(user, &self.id));
        self.keys = Some(CachedKeys { owner: Arc::downgrade(user.master_keys()), localized: keys.clone() });
        self.authenticated = false;
        self.accepted_at = None;
        keys
    }

    /// Records that the current authentication key is right.
    pub(crate) fn mark_authenticated(&mut self) {
        self.authenticated = true;
    }

    /// Records that a request under the current keys got a response.
    pub(crate) fn mark_accepted(&mut self, now: u64) {
        self.accepted_at = Some(now);
    }

    /// True if a request of this user got a response within [`VERIFIED_FOR`].
    pub(crate) fn recently_accepted(&self, user: &UsmUser, now: u64) -> bool {
        self.has_authenticated(user)
            && self.accepted_at.is_some_and(|at| now.saturating_sub(at) < VERIFIED_FOR)
    }

    /// True if boots and time are known and this user's authentication password was verified here.
    pub(crate) fn has_authenticated(&self, user: &UsmUser) -> bool {
        self.synchronised()
            && self.authenticated
            && self.keys.as_ref().is_some_and(|keys| keys.belong_to(user))
    }
}

/// The SNMPv3 engines of peers that responded recently.
pub(crate) type EngineCache = BoundedMap<SocketAddr, Option<Box<AuthoritativeEngine>>, MAX_ENGINES>;

/// The peers that answered only engine discovery in their last sweep, each with a hash of the probes that it ignored.
pub(crate) type RefusedCommunities = BoundedMap<SocketAddr, Option<u64>, 32_768>;

/// The round-trip estimates of peers that responded recently.
pub(crate) type RttCache = BoundedMap<SocketAddr, RttEstimator, MAX_RTT_ENTRIES>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AuthProtocol, Credential, UsmConfig};

    const SECOND: u64 = 1_000_000;

    /// Otherwise each request in one of the contexts would cost two more exchanges.
    #[test]
    fn contexts_of_one_snmpv3_user_share_the_cached_localized_keys() {
        let user = |password| {
            let auth = Some((AuthProtocol::Md5, password));
            Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap()
        };
        let card = user("password");
        let other = user("password of another one");
        let printer = card.with_jetdirect_context().unwrap();
        let Credential::V3(card) = &card else { unreachable!() };
        let Credential::V3(printer) = &*printer else { unreachable!() };
        let Credential::V3(other) = &other else { unreachable!() };
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert!(engine.update_clock(3, 1000, 0));

        engine.keys(card);
        engine.mark_authenticated();
        engine.keys(printer);
        assert!(
            engine.has_authenticated(card)
                && engine.has_authenticated(printer)
                && !engine.has_authenticated(other)
        );

        engine.keys(other);
        assert!(
            !engine.has_authenticated(card) && !engine.has_authenticated(other),
            "the other user's password is not verified yet"
        );
    }

    #[test]
    fn estimated_snmpv3_engine_time_advances_between_messages() {
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert_eq!(engine.boots_and_time(5 * SECOND), BootsAndTime { boots: 0, time: 0 });
        assert!(engine.update_clock(3, 1000, 10 * SECOND));
        // snmp2 would still say 1000 here, and be outside the window.
        assert_eq!(engine.boots_and_time(170 * SECOND), BootsAndTime { boots: 3, time: 1160 });
    }

    #[test]
    fn snmpv3_messages_outside_the_time_window_are_refused() {
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert!(engine.update_clock(3, 1000, 0));
        assert!(engine.update_clock(3, 900, 0), "100 seconds late is late, not outside");
        assert!(!engine.update_clock(3, 849, 0));
        assert!(!engine.update_clock(2, 5000, 0), "a boot ago");
        assert!(engine.update_clock(4, 0, 0), "rebooted");
        assert_eq!(engine.boots_and_time(0), BootsAndTime { boots: 4, time: 0 });
        assert!(!engine.update_clock(MAX_ENGINE_COUNTER, 1, 0), "latched");
    }

    #[test]
    fn snmpv3_engine_time_estimate_follows_a_device_with_a_slow_clock() {
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert!(engine.update_clock(3, 1000, 0));

        for hour in 1..=10u32 {
            // The device's clock loses one second in a hundred.
            let time = 1000 + 3564 * hour;
            let now = u64::from(hour) * 3600 * SECOND;
            assert!(engine.update_clock(3, time, now), "after {hour} hours");
            assert_eq!(engine.boots_and_time(now), BootsAndTime { boots: 3, time });
        }
    }

    #[test]
    fn snmpv3_time_resynchronisation_accepts_a_lower_engine_boot_count() {
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert!(engine.update_clock(300, 1000, 0));
        engine.resynchronise(1, 20, 0);
        assert_eq!(engine.boots_and_time(SECOND), BootsAndTime { boots: 1, time: 21 });
    }

    #[test]
    fn snmpv3_engine_boot_count_of_zero_is_accepted() {
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert!(engine.update_clock(0, 7, 0));
        assert!(engine.synchronised());
        assert_eq!(engine.boots_and_time(SECOND), BootsAndTime { boots: 0, time: 8 });
    }

    #[test]
    fn snmpv3_engine_time_overflow_increments_the_boot_count() {
        let mut engine = AuthoritativeEngine::new(b"engine");
        assert!(engine.update_clock(3, MAX_ENGINE_COUNTER - 1, 0));
        assert_eq!(engine.boots_and_time(SECOND).boots, 4);
        assert!(engine.boots_and_time(SECOND).time <= 1);
    }
}

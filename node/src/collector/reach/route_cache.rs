//! Cache of which segments the kernel has a route to. One lookup needs a socket, and a site can have thousands of segments.
//!
//! The cache is emptied when this host's links or routes change. That misses some changes, such as those of policy
//! routing, so each poll also repeats some of the lookups.

use std::collections::BTreeMap;
use std::ops::Bound;

use ipnet::IpNet;

/// The lookups that one poll repeats. A site with up to this many segments repeats all.
const RECHECKS_PER_POLL: usize = 128;

/// `Host` is whatever describes the host's links and routes.
pub(super) struct RouteCache<Host> {
    host: Option<Host>,
    has_route: BTreeMap<IpNet, bool>,
    /// Where the next poll continues.
    next: Bound<IpNet>,
}

impl<Host: PartialEq> RouteCache<Host> {
    pub(super) fn new() -> Self {
        RouteCache { host: None, has_route: BTreeMap::new(), next: Bound::Unbounded }
    }

    /// Empties the cache if the host, or the result of a repeated lookup, has changed, and then returns true.
    pub(super) fn poll(&mut self, host: Host, look_up: impl Fn(IpNet) -> bool) -> bool {
        let rest = self.has_route.range((self.next, Bound::Unbounded));
        let sample = rest.chain(&self.has_route).take(RECHECKS_PER_POLL.min(self.has_route.len()));

        let mut has_changed = self.host.as_ref() != Some(&host);
        for (segment, has_route) in sample {
            has_changed |= look_up(*segment) != *has_route;
            self.next = Bound::Excluded(*segment);
        }

        self.host = Some(host);
        if has_changed {
            self.has_route.clear();
        }
        has_changed
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&IpNet) -> bool) {
        self.has_route.retain(|segment, _| keep(segment));
    }

    pub(super) fn has_route(&mut self, segment: IpNet, look_up: impl Fn(IpNet) -> bool) -> bool {
        *self.has_route.entry(segment).or_insert_with(|| look_up(segment))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::Ipv4Addr;

    use super::*;

    fn segment(number: u32) -> IpNet {
        IpNet::new(Ipv4Addr::from(number << 8).into(), 24).unwrap()
    }

    #[test]
    fn route_lookups_per_poll_do_not_grow_with_the_site_until_the_host_changes() {
        for count in [200, 20_000] {
            let mut cache = RouteCache::new();
            let lookups = ["eth0", "eth0", "eth1"].map(|host| {
                let calls = Cell::new(0);
                let look_up = |_| {
                    calls.set(calls.get() + 1);
                    true
                };
                cache.poll(host, look_up);
                assert!((0..count).all(|number| cache.has_route(segment(number), look_up)));
                calls.get()
            });
            assert_eq!(lookups, [count, 128, 128 + count]);
        }
    }

    #[test]
    fn lost_route_that_the_host_does_not_show_is_found_by_a_later_poll() {
        let mut cache = RouteCache::new();
        cache.poll((), |_| true);
        assert!((0..300).all(|number| cache.has_route(segment(number), |_| true)));

        let look_up = |other| other != segment(299);
        let seen = [(); 3].map(|host| {
            cache.poll(host, look_up);
            cache.has_route(segment(299), look_up)
        });
        assert_eq!(seen, [true, true, false]);
    }
}

//! The address plan of the sparse /8, made up from a seed: a campus with runs of subnets, branches that share their third
//! octets, and a few lone subnets.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

pub(super) const NETWORK: &str = "10.0.0.0/8";
pub(super) const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);
const GATEWAY: u8 = 254;

/// The hosts of the site. The responder has a printer at each odd address, and the other hosts have even ones.
#[derive(Default)]
pub(super) struct SparsePlan {
    pub(super) subnets: BTreeSet<(u8, u8)>,
    pub(super) printers: BTreeSet<Ipv4Addr>,
    pub(super) others: BTreeSet<Ipv4Addr>,
}

impl SparsePlan {
    pub(super) fn new() -> SparsePlan {
        let mut rng = StdRng::seed_from_u64(1);
        let mut plan = SparsePlan { subnets: subnets(&mut rng), ..SparsePlan::default() };

        for &(second, third) in &plan.subnets {
            let address = |host: u8| Ipv4Addr::new(10, second, third, host);
            for _ in 0..rng.random_range(0..=5) {
                plan.printers.insert(address(rng.random_range(1..127u8) * 2 + 1));
            }
            for _ in 0..rng.random_range(1..=10) {
                plan.others.insert(address(rng.random_range(1..127u8) * 2));
            }
            if rng.random_bool(0.85) {
                plan.others.insert(address(GATEWAY));
            }
        }
        plan
    }

    /// The same plan with a gateway in every subnet.
    pub(super) fn with_all_gateways(mut self) -> SparsePlan {
        self.others
            .extend(self.subnets.iter().map(|&(second, third)| Ipv4Addr::new(10, second, third, GATEWAY)));
        self
    }

    /// 95 % of the printers.
    pub(super) fn wanted(&self) -> usize {
        (self.printers.len() * 95).div_ceil(100)
    }
}

/// The second and third octets of the /24s in use.
fn subnets(rng: &mut StdRng) -> BTreeSet<(u8, u8)> {
    let mut subnets = BTreeSet::new();
    for second in [18, 19, 147] {
        for _ in 0..4 {
            let first: u8 = rng.random_range(0..230);
            subnets.extend((first..first + rng.random_range(4..24u8)).map(|third| (second, third)));
        }
    }

    for second in 64..94 {
        subnets.extend([12, 44, 201].map(|third| (second, third)));
    }
    subnets.extend((0..5).map(|_| (rng.random(), rng.random())));
    subnets
}

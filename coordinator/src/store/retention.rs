//! The time by which old rows are deleted: the leader's clock without its jumps.
//!
//! The claim is renewed every few seconds, so a long gap between two renewals is a clock jump or a shutdown. The two look alike.
//! Retention ignores the gap until the cluster has worked for 30 more days. The tables' row limits still apply
//! meanwhile.

use quire_proto::store::Meta;

use super::rows::DAY_MS;
use crate::version::VERSION_11;

/// A shorter gap is trusted, such as the night of a PC that is switched off.
const MAX_TRUSTED_GAP_MS: u64 = DAY_MS;
/// A jump is accepted once the cluster has worked for this long after it.
const ACCEPT_AFTER_MS: u64 = 30 * DAY_MS;
/// A shorter gap, such as a weekend, does not postpone the acceptance of earlier ones.
const LONG_GAP_MS: u64 = 7 * DAY_MS;

/// The jump since the last renewal of the claim; 0 for none.
fn jump_ms(meta: &Meta, now_ms: u64) -> i64 {
    let last_ms = meta.claim_renewed_at_ms;
    let is_jump =
        meta.cluster_version >= VERSION_11 && last_ms > 0 && now_ms.abs_diff(last_ms) > MAX_TRUSTED_GAP_MS;
    if is_jump { now_ms.wrapping_sub(last_ms).cast_signed() } else { 0 }
}

/// The time from which retention periods count back, at the leader's time `now_ms`.
pub(crate) fn trusted_time_ms(meta: &Meta, now_ms: u64) -> u64 {
    let total_jump_ms = meta.clock_jump_ms.saturating_add(jump_ms(meta, now_ms));
    let forward_jump_ms = total_jump_ms.max(0).unsigned_abs();
    now_ms.saturating_sub(forward_jump_ms)
}

/// Stores the time of a claim or renewal, and keeps track of the clock's jumps.
pub(crate) fn record_renewal(meta: &mut Meta, now_ms: u64) {
    let jump_ms = jump_ms(meta, now_ms);

    let are_earlier_jumps_accepted = meta.served_ms >= meta.clock_jump_accepted_at_ms;
    if are_earlier_jumps_accepted {
        meta.clock_jump_ms = 0;
    }

    let restarts_wait = jump_ms != 0 && (meta.clock_jump_ms == 0 || jump_ms.unsigned_abs() > LONG_GAP_MS);
    if restarts_wait {
        meta.clock_jump_accepted_at_ms = meta.served_ms + ACCEPT_AFTER_MS;
    }

    meta.clock_jump_ms = meta.clock_jump_ms.saturating_add(jump_ms);
    meta.claim_renewed_at_ms = now_ms;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jump_counts_for_retention_only_after_thirty_days_of_work() {
        let today = 20_000 * DAY_MS;
        let later = 21_000 * DAY_MS;
        let mut meta = Meta { cluster_version: VERSION_11, claim_renewed_at_ms: today, ..Meta::default() };
        assert_eq!(trusted_time_ms(&meta, later), today, "before the next renewal");

        for (renewed, trusted) in
            [(later, today), (today, today), (DAY_MS, DAY_MS), (today, today), (later, today)]
        {
            record_renewal(&mut meta, renewed);
            assert_eq!(trusted_time_ms(&meta, renewed + 5), trusted + 5);
        }

        meta.served_ms += ACCEPT_AFTER_MS;
        record_renewal(&mut meta, later);
        assert_eq!(trusted_time_ms(&meta, later), later);

        meta.cluster_version = VERSION_11 - 1;
        assert_eq!(trusted_time_ms(&meta, 2 * later), 2 * later, "as members of earlier releases compute it");
    }
}

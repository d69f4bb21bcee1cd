//! The counts of open billing checks for the home page, and for the month end and the checks of a large fleet.
//!
//! Checks compute every open bill. A large fleet's are therefore counted in the background, and only while someone asks.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quire_proto::id::Millis;
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::billing::checks::{CheckKind, CheckLine, billing_checks};
use crate::billing::month_end::FindingsByBill;
use crate::model::ActionError;
use crate::store::AdminStore;
use crate::store::scope::CustomerScope;

/// A fleet of up to this many devices is counted for each request.
const MAX_DIRECT_DEVICES: u64 = 500;
/// How long a request waits for that, for example behind its user's other reports.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A larger fleet is counted again after this time for each device, which keeps the load the same for any size.
const RECOUNT_MS_PER_DEVICE: u64 = 10;
/// When there are more scopes, the one that was counted longest ago is forgotten.
const MAX_SCOPES: usize = 1_000;

/// The findings of one kind that no user has accepted.
#[derive(Clone, Debug)]
pub struct OpenCheckCount {
    pub kind: CheckKind,
    pub count: u64,
    /// When the first of their periods becomes final, in RFC 3339.
    pub final_at: String,
    /// One of them keeps a bill open beyond that time.
    pub on_hold: bool,
}

/// One customer's findings of one kind that no user has accepted.
#[derive(Clone, Debug, Serialize)]
pub struct CustomerCheckCount {
    pub customer: String,
    #[serde(skip)]
    pub kind: CheckKind,
    /// The label of the kind.
    pub finding: &'static str,
    pub count: u64,
    /// How many of them hold a bill.
    pub holding: u64,
    pub on_hold: bool,
}

/// Those that hold a bill come first.
fn count_by_customer(lines: &[CheckLine]) -> Arc<[CustomerCheckCount]> {
    let mut counts = BTreeMap::new();
    for line in lines.iter().filter(|line| line.accepted_by.is_none()) {
        let counted = counts.entry((&line.customer, line.kind)).or_insert_with(|| CustomerCheckCount {
            customer: line.customer.clone(),
            kind: line.kind,
            finding: line.kind.label(),
            count: 0,
            holding: 0,
            on_hold: false,
        });
        counted.count += 1;
        counted.holding += u64::from(line.holds_bill);
        counted.on_hold |= line.on_hold;
    }

    let mut counts = Vec::from_iter(counts.into_values());
    counts.sort_by_key(|counted| Reverse((counted.on_hold, counted.holding > 0)));
    counts.into()
}

/// The open findings in a scope.
#[derive(Clone, Debug)]
pub struct OpenChecks {
    pub kinds: Vec<OpenCheckCount>,
    pub by_bill: Arc<FindingsByBill>,
    pub by_customer: Arc<[CustomerCheckCount]>,
    pub counted_at: Millis,
}

impl OpenChecks {
    fn of(lines: &[CheckLine], counted_at: Millis) -> Self {
        let of_kind = |kind| {
            let open = lines.iter().filter(|line| line.kind == kind && line.accepted_by.is_none());
            let final_at = open.clone().map(|line| &line.final_at).min()?.clone();
            let on_hold = open.clone().any(|line| line.on_hold);
            Some(OpenCheckCount { kind, count: open.count() as u64, final_at, on_hold })
        };
        let kinds = CheckKind::ALL.into_iter().filter_map(of_kind).collect();
        let by_bill = Arc::new(FindingsByBill::of(lines));
        OpenChecks { kinds, by_bill, by_customer: count_by_customer(lines), counted_at }
    }

    pub fn count(&self) -> u64 {
        self.kinds.iter().map(|open| open.count).sum()
    }
}

#[derive(Debug, Default)]
struct ScopeCounts {
    latest: Option<OpenChecks>,
    /// When the last count in the background began.
    started_at: Option<Millis>,
    is_counting: bool,
}

/// The latest counts of each scope. Scopes share none, because some findings are only for those who see two customers.
#[derive(Clone, Debug, Default)]
pub struct OpenCheckCache(Arc<Mutex<BTreeMap<CustomerScope, ScopeCounts>>>);

impl OpenCheckCache {
    /// The open checks in the scope of `store`, which has this many `devices`. `None` until they are first counted.
    pub async fn get(
        &self,
        store: &AdminStore,
        devices: u64,
        now: Millis,
        stop: &CancellationToken,
    ) -> Result<Option<OpenChecks>, ActionError> {
        if devices <= MAX_DIRECT_DEVICES {
            let checks = Box::pin(billing_checks(store, None, None, now));
            if let Ok(lines) = tokio::time::timeout(DIRECT_TIMEOUT, checks).await {
                return Ok(Some(OpenChecks::of(&lines?, now)));
            }
        }

        let mut scopes = self.lock();
        if scopes.len() > MAX_SCOPES {
            let oldest = scopes.values().map(|counts| counts.started_at).min();
            scopes.retain(|_, counts| Some(counts.started_at) != oldest);
        }

        let counts = scopes.entry(store.customer_scope().clone()).or_default();
        let interval_ms = devices.max(MAX_DIRECT_DEVICES) * RECOUNT_MS_PER_DEVICE;
        if !counts.is_counting && counts.started_at.is_none_or(|at| at.0.abs_diff(now.0) >= interval_ms) {
            counts.is_counting = true;
            counts.started_at = Some(now);
            tokio::spawn(stop.clone().run_until_cancelled_owned(self.clone().recount(store.clone(), now)));
        }
        Ok(counts.latest.clone())
    }

    /// Takes the counts from all findings in the scope of `store`, which the caller computed at `now`.
    pub fn update(&self, store: &AdminStore, lines: &[CheckLine], now: Millis) {
        let checks = OpenChecks::of(lines, now);

        if let Some(counts) = self.lock().get_mut(store.customer_scope())
            && counts.latest.as_ref().is_none_or(|latest| latest.counted_at <= now)
        {
            counts.latest = Some(checks);
        }
    }

    async fn recount(self, store: AdminStore, now: Millis) {
        match Box::pin(billing_checks(&store, None, None, now)).await {
            Ok(lines) => self.update(&store, &lines, now),
            Err(error) => {
                tracing::warn!(%error, "cannot count the open checks: Home shows the last count, and tries again later")
            }
        }

        if let Some(counts) = self.lock().get_mut(store.customer_scope()) {
            counts.is_counting = false;
        }
        store.notify_changed();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<CustomerScope, ScopeCounts>> {
        self.0.lock()
    }
}

//! Admission control for reports: shares the snapshot connections between customers, the dealer's staff and bills.
//!
//! A report takes a permit of its owner first, and then those of the groups above it. The shared queues therefore hold
//! only a few reports of each owner, however many that owner requests.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::database::{AdminStoreError, MAX_SNAPSHOT_CONNECTIONS};
use crate::model::CustomerKey;
use crate::store::audit::AuditActor;
use crate::store::scope::CustomerScope;

/// Concurrent reports of all users and tokens. The remaining connection is reserved for bills.
const MAX_REQUESTED_REPORTS: usize = MAX_SNAPSHOT_CONNECTIONS as usize - 1;
/// Concurrent reports of all who see only some customers. The rest is reserved for the dealer's staff.
const MAX_CUSTOMER_REPORTS: usize = 3;
/// Concurrent reports of one customer, or of one member of staff.
const MAX_OWNER_REPORTS: usize = 2;
/// Concurrent reports of the server, so that pages stay usable while it sends a month's bills.
const MAX_SERVER_REPORTS: usize = 3;
/// A report that has waited this long is refused. The console's connection limit bounds the number that wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Whose share a handle's reports use.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::store) enum ReportOwner {
    /// The tasks that finalise and send bills, or a command.
    Server,
    /// A user or token that sees all customers, by name.
    Staff(String),
    /// All users and tokens that see exactly these customers.
    Customers(Vec<CustomerKey>),
}

impl ReportOwner {
    pub(in crate::store) fn of(scope: &CustomerScope, actor: &AuditActor) -> Self {
        match scope {
            CustomerScope::All => ReportOwner::Staff(actor.name.clone()),
            CustomerScope::Only(_) => ReportOwner::Customers(scope.keys()),
        }
    }
}

/// The right to run one report.
#[derive(Debug)]
pub(crate) struct ReportPermit {
    _permits: Vec<OwnedSemaphorePermit>,
}

/// The permits of a process.
#[derive(Debug)]
pub(in crate::store) struct ReportCapacity {
    owners: Mutex<HashMap<ReportOwner, Weak<Semaphore>>>,
    customers: Arc<Semaphore>,
    requested: Arc<Semaphore>,
    server: Arc<Semaphore>,
}

impl Default for ReportCapacity {
    fn default() -> Self {
        ReportCapacity {
            owners: Mutex::default(),
            customers: Arc::new(Semaphore::new(MAX_CUSTOMER_REPORTS)),
            requested: Arc::new(Semaphore::new(MAX_REQUESTED_REPORTS)),
            server: Arc::new(Semaphore::new(MAX_SERVER_REPORTS)),
        }
    }
}

impl ReportCapacity {
    pub(super) async fn admit(&self, owner: &ReportOwner) -> Result<ReportPermit, AdminStoreError> {
        let limits = match owner {
            ReportOwner::Server => vec![Arc::clone(&self.server)],
            ReportOwner::Staff(_) => vec![self.limit_of(owner), Arc::clone(&self.requested)],
            ReportOwner::Customers(_) => {
                vec![self.limit_of(owner), Arc::clone(&self.customers), Arc::clone(&self.requested)]
            }
        };

        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        let mut permits = Vec::new();
        for limit in limits {
            let Ok(Ok(permit)) = tokio::time::timeout_at(deadline, limit.acquire_owned()).await else {
                return Err(AdminStoreError::TooManyReports);
            };
            permits.push(permit);
        }
        Ok(ReportPermit { _permits: permits })
    }

    fn limit_of(&self, owner: &ReportOwner) -> Arc<Semaphore> {
        let mut owners = self.owners.lock();
        if let Some(limit) = owners.get(owner).and_then(Weak::upgrade) {
            return limit;
        }

        owners.retain(|_, limit| limit.strong_count() > 0);
        let limit = Arc::new(Semaphore::new(MAX_OWNER_REPORTS));
        owners.insert(owner.clone(), Arc::downgrade(&limit));
        limit
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::{LocalBoxFuture, MaybeDone, maybe_done};
    use quire_proto::id::Millis;
    use tokio::task::coop::unconstrained;

    use super::*;
    use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
    use crate::store::AdminStore;

    fn user(store: &AdminStore, scope: CustomerScope, number: i64) -> AdminStore {
        store.restricted(scope, AuditActor { name: format!("user {number}"), address: String::new() })
    }

    async fn report(store: AdminStore) -> UsageReport {
        let query = UsageQuery::new(UsagePeriod::Billed(Millis(1)));
        usage_report(&store, &query, Millis(2)).await.expect("the report gets a connection")
    }

    /// A report that has taken its connection or its place in a queue, and keeps that until it is dropped.
    fn request(store: AdminStore) -> MaybeDone<LocalBoxFuture<'static, UsageReport>> {
        let mut requested = maybe_done(report(store).boxed_local());
        let _ = unconstrained(&mut requested).now_or_never();
        requested
    }

    fn is_admitted_at_once(store: &AdminStore) -> bool {
        unconstrained(store.report_permit()).now_or_never().is_some()
    }

    #[tokio::test]
    async fn six_reports_of_one_customer_block_neither_the_dealer_nor_another_customer() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let requests =
            Vec::from_iter((0..6).map(|n| request(user(&store, CustomerScope::one(CustomerKey(1)), n))));

        report(user(&store, CustomerScope::All, 6)).await;
        report(user(&store, CustomerScope::one(CustomerKey(2)), 7)).await;
        assert!(!is_admitted_at_once(&user(&store, CustomerScope::one(CustomerKey(1)), 8)));

        // The customer's own reports run in turn.
        for requested in requests {
            requested.await;
        }
        store.close().await;
    }

    #[tokio::test]
    async fn customers_leave_report_capacity_for_the_dealer_and_all_users_leave_some_for_bills() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let dealer = user(&store, CustomerScope::All, 0);

        let mut requests =
            Vec::from_iter((1..7).map(|n| request(user(&store, CustomerScope::one(CustomerKey(n)), n))));
        report(dealer.clone()).await;

        requests.extend((7..13).map(|n| request(user(&store, CustomerScope::All, n))));
        report(store.clone()).await;
        assert!(!is_admitted_at_once(&dealer));

        drop(requests);
        store.close().await;
    }

    #[tokio::test]
    async fn abandoned_report_keeps_its_permit_while_its_connection_is_busy() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let viewer = user(&store, CustomerScope::one(CustomerKey(1)), 1);
        let running = report(viewer.clone()).await;
        let abandoned = viewer.with_snapshot(viewer.report_permit().await.unwrap()).await.unwrap();
        let busy = Arc::clone(&abandoned.snapshot.as_ref().unwrap().tx).lock_owned().await;

        drop(abandoned);
        tokio::task::yield_now().await;
        assert!(!is_admitted_at_once(&viewer));

        drop(busy);
        report(viewer).await;
        drop(running);
        store.close().await;
    }
}

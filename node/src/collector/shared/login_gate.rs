//! The cluster's side of profiles with a request list: the site's approvals, and the committed login attempts.

use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quire_cluster::{Cluster, ProposeError, clock};
use quire_coordinator::planner::unit_index;
use quire_coordinator::profile::{approvals, login_attempts};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_coordinator::version::VERSION_18;
use quire_device::web::http::DeviceLogin;
use quire_device::web::{ListApproval, LoginGate};
use quire_proto::address;
use quire_proto::id::ANY_ZONE;
use quire_proto::request_list::RequestList;
use quire_proto::store::change_approvals::What;
use quire_proto::store::command::Kind;
use quire_proto::store::{ChangeApprovals, DeviceRow, LoginAttempt, LoginProgress, StoredRequestList};
use ring::hmac;

use crate::collector::tasks;

/// A result that cannot be committed is proposed again for an hour. After that the password stays barred.
const MAX_END_RETRIES: usize = 720;
const END_RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct ClusterLoginGate(pub(crate) Cluster);

impl ClusterLoginGate {
    fn look_up(&self, ip: IpAddr, list: &RequestList) -> Result<ListApproval, TableError> {
        let view = self.0.view();
        let row = approvals::row(&view)?;
        let lines = list.lines();
        let is_approved = row.lists.iter().any(|known| known.lines == lines && approvals::is_approved(known));

        let mut is_open = false;
        for open in row.open.iter().filter(|open| open.until_ms > clock::now().0) {
            let device: DeviceRow = view.row(Table::Devices, open.device.as_bytes())?.unwrap_or_default();
            let is_in_zone = device.zone == ANY_ZONE || device.zone == self.0.me().zone;
            is_open |= is_in_zone && address::socket(&device.address).is_some_and(|own| own.ip() == ip);
        }
        Ok(ListApproval { is_approved, is_open })
    }

    fn is_upgraded(&self) -> bool {
        rows::meta(&self.0.view()).is_ok_and(|meta| meta.cluster_version >= VERSION_18)
    }

    /// A new attempt, unless this node already knows that it is barred.
    fn prepare(&self, ip: IpAddr, serial: &str, login: Option<&DeviceLogin>) -> Result<LoginAttempt, String> {
        if !self.is_upgraded() {
            return Err(approvals::NEEDS_UPGRADE.to_owned());
        }

        let view = self.0.view();
        let key = self.0.alias_key().map_err(|error| error.to_string())?;
        let own_zone = &self.0.me().zone;
        // Nodes of several zones may read a network that has none.
        let units = unit_index::units_around(&view, own_zone, ip).map_err(|error| error.to_string())?;
        let attempt = LoginAttempt {
            id: getrandom::u64().map_err(|error| error.to_string())?,
            zone: units.first().map_or(own_zone, |unit| &unit.zone).clone(),
            address: ip.to_string(),
            serial: serial.to_owned(),
            login_tag: login.map(|login| login.tag(&key)).unwrap_or_default().into(),
            key_id: hmac::sign(&key, b"web login key").as_ref()[..8].to_vec().into(),
            ..LoginAttempt::default()
        };

        // An attempt that has only begun may have ended in an entry that this node has not applied yet.
        match login_attempts::barring(&view, &attempt).map_err(|error| error.to_string())? {
            Some(old) if old.progress() != LoginProgress::Begun => Err(login_attempts::refusal(&old)),
            _ => Ok(attempt),
        }
    }
}

impl LoginGate for ClusterLoginGate {
    fn approval(&self, ip: IpAddr, list: &RequestList) -> ListApproval {
        self.look_up(ip, list).unwrap_or_else(|fault| {
            tracing::error!(%fault, "cannot load the approved request lists from the database, so a profile sends nothing");
            ListApproval::default()
        })
    }

    fn ask<'a>(&'a self, ip: IpAddr, profile: &'a str, list: &'a RequestList) -> BoxFuture<'a, ()> {
        let lines = list.lines();
        let row = approvals::row(&self.0.view()).unwrap_or_default();
        let is_due = self.is_upgraded() && row.lists.iter().all(|known| known.lines != lines);

        let wanted = StoredRequestList {
            lines,
            profile: profile.to_owned(),
            address: ip.to_string(),
            ..Default::default()
        };
        let command =
            Kind::ChangeApprovals(ChangeApprovals { by: String::new(), what: Some(What::Wanted(wanted)) });
        async move {
            if is_due && let Err(error) = self.0.propose(command, LONG_COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "a request list is not shown for approval before its next run");
            }
        }
        .boxed()
    }

    fn begin<'a>(
        &'a self,
        ip: IpAddr,
        serial: &'a str,
        login: Option<&'a DeviceLogin>,
    ) -> BoxFuture<'a, Result<LoginAttempt, String>> {
        async move {
            let mut attempt = self.prepare(ip, serial, login)?;
            match self.0.propose(Kind::LoginAttempt(attempt.clone()), LONG_COMMIT_TIMEOUT).await {
                Ok(_) => Ok(attempt),
                Err(ProposeError::Rejected(why)) => Err(why.text),
                Err(error) => {
                    if matches!(error, ProposeError::Timeout) {
                        attempt.set_progress(LoginProgress::NotSent);
                        tasks::spawn(commit_later(self.0.clone(), attempt));
                    }
                    Err(format!("the attempt cannot be recorded, so none is made: {error}"))
                }
            }
        }
        .boxed()
    }

    fn end(&self, attempt: LoginAttempt) -> BoxFuture<'_, ()> {
        async move {
            if self.0.propose(Kind::LoginAttempt(attempt.clone()), LONG_COMMIT_TIMEOUT).await.is_err() {
                tasks::spawn(commit_later(self.0.clone(), attempt));
            }
        }
        .boxed()
    }
}

async fn commit_later(cluster: Cluster, attempt: LoginAttempt) {
    for _ in 0..MAX_END_RETRIES {
        clock::sleep(END_RETRY_INTERVAL).await;
        let outcome = cluster.propose(Kind::LoginAttempt(attempt.clone()), LONG_COMMIT_TIMEOUT).await;
        if matches!(outcome, Ok(_) | Err(ProposeError::Rejected(_) | ProposeError::Stopped(_))) {
            return;
        }
    }
}

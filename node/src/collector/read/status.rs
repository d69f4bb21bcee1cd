//! The status requests between reads (`[metering] status_every`).
//!
//! A printer is polled with the credential of its last read. A failure leads to a full read, which handles silence and
//! refused logins. An offline printer is polled for a week, so that it is read as soon as it is switched on.

use anyhow::Context as _;
use quire_cluster::clock;
use quire_coordinator::hints::lost::GIVE_UP_AFTER_MS;
use quire_coordinator::hints::status::{LatestRead, StatusDigest, StatusPoller};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::DeviceId;
use quire_proto::reading::Status;
use quire_proto::store::DeviceRow;
use quire_proto::{address, convert};

use crate::collector::shared::devices::may_contact;
use crate::collector::shared::usm_attempts;
use crate::collector::shared::workload::Workload;
use crate::collector::tasks::TaskSet;

/// A sleeping or offline printer holds its request for seconds. The offline ones get half of these.
const MAX_STATUS_REQUESTS: usize = 512;

/// The order of the status requests, and those under way.
#[derive(Default)]
pub(super) struct StatusRequests {
    poller: StatusPoller,
    tasks: TaskSet<StatusResult>,
}

struct StatusResult {
    device: DeviceId,
    answer: Option<StatusDigest>,
    latest: LatestRead,
}

impl StatusRequests {
    /// Waits until a request has ended. Cancel safe.
    pub(super) async fn wait(&mut self) {
        self.tasks.wait().await;
    }

    /// Takes the answers, and schedules the reads that they call for.
    pub(super) fn finish_tasks(&mut self, work: &mut Workload) -> anyhow::Result<()> {
        while let Some(joined) = self.tasks.try_join_next() {
            let StatusResult { device, answer, latest } = joined.context("ask for a printer's status")?;
            if self.poller.handle_answer(&device, answer, latest) {
                work.scheduler.read_soon(&device, clock::now());
            }
        }
        Ok(())
    }

    pub(super) fn start_status_requests(
        &mut self,
        work: &Workload,
        is_being_read: impl Fn(&DeviceId) -> bool,
    ) -> Result<(), TableError> {
        let Some(every_ms) = work.context.settings.metering.status_every_ms else { return Ok(()) };

        while self.tasks.len() < MAX_STATUS_REQUESTS
            && self.poller.take_turn(every_ms, work.scheduler.devices(), clock::monotonic_millis())
        {
            let rota = &mut self.poller;
            let next = work.scheduler.device_after(rota.cursor.as_ref()).or_else(|| {
                rota.retain(|id| work.scheduler.has_device(id));
                work.scheduler.device_after(None)
            });
            rota.cursor = next.cloned();

            if let Some(id) =
                rota.cursor.clone().filter(|id| !is_being_read(id) && work.scheduler.is_read_time(id))
            {
                self.start_status_request(work, id)?;
            }
        }
        Ok(())
    }

    fn is_worth_polling(&self, row: &DeviceRow) -> bool {
        let is_recent = clock::now().0.saturating_sub(row.metered_at_ms) < GIVE_UP_AFTER_MS;
        let has_room = self.tasks.len() < MAX_STATUS_REQUESTS / 2;
        row.expired_at_ms == 0 && (row.misses == 0 || (is_recent && has_room))
    }

    fn start_status_request(&mut self, work: &Workload, id: DeviceId) -> Result<(), TableError> {
        let row = rows::device(&work.host.view(), &id)?;
        let exclude = &work.context.settings.discovery.exclude;
        let Some(row) = row.filter(|row| self.is_worth_polling(row) && may_contact(&row.address, exclude))
        else {
            return Ok(());
        };
        let Some((peer, index)) = address::parse_endpoint(&row.address) else { return Ok(()) };

        let context = work.context.for_read(&row, false);
        let usable = context
            .credential(row.credential)
            .filter(|credential| context.access.is_expected_to_work(peer, credential));
        let Some(credential) = usable.cloned() else { return Ok(()) };

        let reading = convert::decode(&row.reading).unwrap_or_default();
        let latest = if row.misses > 0 {
            LatestRead::Missed
        } else if !reading.conditions.is_empty() || reading.status == Some(Status::Stopped) {
            LatestRead::WithCondition
        } else {
            LatestRead::Ready
        };

        self.tasks.spawn(async move {
            // Another device may have the address by now, and would count a wrong password.
            if latest == LatestRead::Missed && !usm_attempts::engine_matches(&context, &row, peer).await {
                return StatusResult { device: id, answer: None, latest };
            }

            let answer = quire_device::read_status(&context.snmp, peer, index, &credential).await;
            if let Some(why) = answer.as_ref().err().and_then(quire_device::usm_rejection) {
                context.access.record_miss(peer, &credential, why, clock::monotonic());
            }
            StatusResult { device: id, answer: answer.ok(), latest }
        });
        Ok(())
    }
}

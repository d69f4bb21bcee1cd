//! The status requests between reads (`[metering] status_every`).
//!
//! Only a printer that answered its last read is polled, with the credential of that read. Any failure leads to a full
//! read, which handles silence and refused logins.

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::DeviceId;
use quire_proto::reading::Status;
use quire_proto::{address, convert};

use super::HintedResult;
use crate::collector::{Collector, may_contact};
use crate::{clock, device};

/// A quarter of the limit for concurrent reads, so that these requests cannot crowd out the reads.
const MAX_STATUS_REQUESTS: usize = 64;

impl Collector {
    pub(super) fn start_status_requests(&mut self) -> Result<(), TableError> {
        let Some(every_ms) = self.context.settings.metering.status_every_ms else { return Ok(()) };

        while self.hinted.running_status_requests < MAX_STATUS_REQUESTS
            && self.hinted.status.take_turn(every_ms, self.scheduler.devices(), clock::monotonic_millis())
        {
            let rota = &mut self.hinted.status;
            let next = self.scheduler.device_after(rota.cursor.as_ref()).or_else(|| {
                rota.retain(|id| self.scheduler.has_device(id));
                self.scheduler.device_after(None)
            });
            rota.cursor = next.cloned();

            if let Some(id) = rota.cursor.clone().filter(|id| !self.reads.contains_key(id)) {
                self.start_status_request(id)?;
            }
        }
        Ok(())
    }

    fn start_status_request(&mut self, id: DeviceId) -> Result<(), TableError> {
        let row = rows::device(&self.cluster.view(), &id)?;
        let exclude = &self.context.settings.discovery.exclude;
        let Some(row) = row.filter(|row| row.misses == 0 && may_contact(&row.address, exclude)) else {
            return Ok(());
        };
        let Some((peer, index)) = address::parse_endpoint(&row.address) else { return Ok(()) };

        let context = self.context.for_read(&row, false);
        let usable = context
            .credential(row.credential)
            .filter(|credential| context.access.may_ask_status(peer, credential));
        let Some(credential) = usable.cloned() else { return Ok(()) };

        let reading = convert::decode(&row.reading).unwrap_or_default();
        let had_condition = !reading.conditions.is_empty() || reading.status == Some(Status::Stopped);

        self.hinted.running_status_requests += 1;
        self.hinted.tasks.spawn(async move {
            let answer = device::read_status(&context.snmp, peer, index, &credential).await;
            if let Some(why) = answer.as_ref().err().and_then(device::usm_rejection) {
                context.access.record_miss(peer, &credential, why, clock::monotonic());
            }
            HintedResult::Status { device: id, answer: answer.ok(), had_condition }
        });
        Ok(())
    }
}

//! The status requests between reads (`[metering] status_every`).
//!
//! Only a printer that answered its last read is asked, with the credential of that read. Any failure leads to a read, which
//! has the rules for silence and for refused logins.

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::DeviceId;
use quire_proto::reading::Status;
use quire_proto::{address, convert};

use super::HintedResult;
use crate::collector::{Collector, may_contact};
use crate::{clock, device};

/// A quarter of the reads that may run, so that these requests cannot crowd them out.
const MAX_STATUS_REQUESTS: usize = 64;

impl Collector {
    pub(super) fn start_status_requests(&mut self) -> Result<(), TableError> {
        let Some(every_ms) = self.tools.settings.metering.status_every_ms else { return Ok(()) };

        while self.hinted.status_requests < MAX_STATUS_REQUESTS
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
        let exclude = &self.tools.settings.discovery.exclude;
        let Some(row) = row.filter(|row| row.misses == 0 && may_contact(&row.address, exclude)) else {
            return Ok(());
        };
        let Some((peer, index)) = address::parse_endpoint(&row.address) else { return Ok(()) };

        let tools = self.tools.for_read(&row, false);
        let usable = tools.credential(row.credential).filter(|it| tools.access.may_ask_status(peer, it));
        let Some(credential) = usable.cloned() else { return Ok(()) };

        let reading = convert::decode(&row.reading).unwrap_or_default();
        let had_condition = !reading.conditions.is_empty() || reading.status == Some(Status::Stopped);

        self.hinted.status_requests += 1;
        self.hinted.tasks.spawn(async move {
            let answer = device::read_status(&tools.snmp, (peer, index), &credential).await;
            if let Some(why) = answer.as_ref().err().and_then(device::usm_rejection) {
                tools.access.record_miss(peer, &credential, why, clock::monotonic());
            }
            HintedResult::Status { device: id, answer: answer.ok(), had_condition }
        });
        Ok(())
    }
}

//! Observations, decoded for the identity rules.

use std::cell::OnceCell;

use prost::Message as _;
use quire_proto::convert;
use quire_proto::id::UnitId;
use quire_proto::reading::Reading;
use quire_proto::store::Observation;
use quire_proto::store::observation::What;

use crate::identity::evidence::DeviceEvidence;
use crate::store::projection::ReadingView;
use crate::store::rows::address_key;

/// An observation, decoded as far as possible without the tables.
pub(crate) struct ParsedObservation {
    pub(crate) observation: Observation,
    pub(crate) unit: Option<UnitId>,
    /// The key of its zone and address.
    pub(crate) address_key: String,
    /// Present if the observation is a reading that decodes.
    pub(crate) reading_view: Option<ReadingView>,
    identity: OnceCell<Option<ObservedIdentity>>,
}

impl ParsedObservation {
    pub(crate) fn new(observation: Observation) -> Self {
        let unit = observation.unit.parse::<UnitId>().ok();
        let address_key = address_key(unit.as_ref().map_or("", UnitId::zone), &observation.address);
        let reading_view = match &observation.what {
            Some(What::Reading(stored)) => ReadingView::decode(stored.clone()).ok(),
            Some(
                What::Silence(_)
                | What::Sweep(_)
                | What::Block(_)
                | What::Survey(_)
                | What::Routers(_)
                | What::Packets(_)
                | What::Refusal(_),
            )
            | None => None,
        };

        ParsedObservation { observation, unit, address_key, reading_view, identity: OnceCell::new() }
    }

    /// The reading's identity. Computed lazily, because readings on the fast path do not need it.
    pub(crate) fn identity(&self) -> Option<&ObservedIdentity> {
        self.identity.get_or_init(|| self.decode_identity()).as_ref()
    }

    fn decode_identity(&self) -> Option<ObservedIdentity> {
        let Some(What::Reading(stored)) = &self.observation.what else { return None };
        let reading = convert::decode(stored).ok()?;

        let zone = self.unit.as_ref().map_or("", UnitId::zone);
        let evidence = DeviceEvidence::new(&reading.facts, zone, &self.observation.address);
        let face = evidence.face();
        Some(ObservedIdentity { reading, evidence, face })
    }
}

/// A fully decoded reading with its identity evidence and its face.
pub(crate) struct ObservedIdentity {
    pub(crate) reading: Reading,
    pub(crate) evidence: DeviceEvidence,
    pub(crate) face: Option<String>,
}

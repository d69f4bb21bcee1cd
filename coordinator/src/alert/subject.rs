//! Subjects of alert rules (devices, supplies, units, networks, nodes and the cluster) and the values of their fields.

use std::borrow::Cow;

use quire_proto::address;
use quire_proto::message::alert_phrase;
use quire_proto::reading::{Reading, Status, Supply, SupplyState};
use quire_proto::store::{DeviceRow, Member, Meta, UnitRow};

use super::lost_printers::LossSubject;
use crate::condition::field::{
    ClusterField, DeviceField, Field, FieldValue, NetworkField, NodeField, SupplyField, UnitField,
};
use crate::discovery::networks::SearchedNetwork;
use crate::health::{ProblemKind, describe_stall, shown_stall, stored_problem};
use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS, device_subject_name};
use crate::store::rows;
use crate::store::upstream_state::UpstreamState;

/// A device with its latest reading.
#[derive(Clone, Debug)]
pub(super) struct DeviceSubject<'a> {
    pub(super) row: &'a DeviceRow,
    pub(super) reading: &'a Reading,
    /// The name of the node that read it.
    pub(super) node: Option<&'a str>,
    /// The time since its latest reading during which it could have been read.
    pub(super) silent_ms: u64,
    /// A description of its lost meters and their cause; empty while there is nothing to tell.
    pub(super) lost_meters: &'a str,
}

/// Whether a subject is the cluster or one of its nodes.
pub(super) fn is_about_cluster(subject: &str) -> bool {
    subject == CLUSTER || subject.starts_with("node/")
}

/// One part of a network: either the addresses that the Web Admin may know, or the hidden ones.
#[derive(Clone, Debug)]
pub(super) struct NetworkSubject<'a> {
    pub(super) network: &'a SearchedNetwork<'a>,
    pub(super) is_hidden: bool,
    /// A description of the logins that were rejected there; empty if none was.
    pub(super) rejected: String,
}

/// One thing for which a rule is evaluated.
#[derive(Clone, Copy, Debug)]
pub(super) enum AlertSubject<'a> {
    Device(&'a DeviceSubject<'a>),
    Supply(&'a DeviceSubject<'a>, &'a Supply),
    Unit(&'a UnitRow),
    Network(&'a NetworkSubject<'a>),
    Loss(&'a LossSubject),
    Node {
        member: &'a Member,
        /// Has the latest claim's list of the nodes that the leader hears.
        meta: &'a Meta,
        /// Whether the node joined too recently for the leader to have heard it.
        is_new: bool,
    },
    Cluster {
        meta: &'a Meta,
        leader_changes: u64,
        slow_search: &'a str,
    },
}

/// The subject of every rule about the cluster.
pub(super) const CLUSTER: &str = "cluster";

pub(super) fn supply_subject_name(id: &str, index: u32) -> String {
    format!("device/{id}/supply/{index}")
}

/// The index of a supply, from the subject's name.
pub(super) fn supply_index(subject: &str) -> Option<u32> {
    subject.rsplit_once("/supply/").and_then(|(_, index)| index.parse().ok())
}

impl<'a> AlertSubject<'a> {
    /// The name under which the subject's alerts are stored. It never changes while the subject exists.
    pub(super) fn name(&self) -> String {
        match self {
            AlertSubject::Device(device) => device_subject_name(&device.row.id),
            AlertSubject::Supply(device, supply) => supply_subject_name(&device.row.id, supply.index),
            AlertSubject::Unit(unit) => format!("unit/{}", unit.unit),
            AlertSubject::Network(NetworkSubject { network, is_hidden, .. }) => {
                let suffix = if *is_hidden { HIDDEN_SUFFIX } else { "" };
                format!("{NETWORKS}{}:{}{suffix}", network.zone, network.name)
            }
            AlertSubject::Loss(loss) => loss.name.clone(),
            AlertSubject::Node { member, .. } => format!("node/{}", member.id),
            AlertSubject::Cluster { .. } => CLUSTER.to_owned(),
        }
    }

    /// The subject's name in the text of an alert.
    pub(super) fn label(&self) -> String {
        match self {
            AlertSubject::Device(device) => device.label(),
            AlertSubject::Supply(device, supply) => format!("{} of {}", supply.name, device.label()),
            AlertSubject::Unit(unit) => format!("{}{}", alert_phrase::UNIT, unit.unit),
            AlertSubject::Network(subject) => format!("network {}", subject.network.label()),
            AlertSubject::Loss(loss) => loss.text.title.clone(),
            AlertSubject::Node { member, .. } => format!("{}{}", alert_phrase::NODE, member.name),
            AlertSubject::Cluster { meta, .. } => format!("{}{}", alert_phrase::CLUSTER, meta.cluster_name),
        }
    }

    /// The value of a field; unknown if the field belongs to another kind of subject.
    pub(super) fn value(&self, field: Field) -> FieldValue<'a> {
        match (self, field) {
            (AlertSubject::Device(device) | AlertSubject::Supply(device, _), Field::Device(field)) => {
                device.value(field)
            }
            (AlertSubject::Supply(_, supply), Field::Supply(field)) => supply_value(supply, field),
            (AlertSubject::Unit(unit), Field::Unit(field)) => unit_value(unit, field),
            (AlertSubject::Network(subject), Field::Network(field)) => FieldValue::text(Some(match field {
                NetworkField::Name => &subject.network.name,
                NetworkField::Rejected => &subject.rejected,
                NetworkField::Lost => "",
            })),
            (AlertSubject::Loss(loss), Field::Network(field)) => FieldValue::text(Some(match field {
                NetworkField::Name => &loss.network,
                NetworkField::Rejected | NetworkField::Lost if field == loss.field => &loss.text.what,
                NetworkField::Rejected | NetworkField::Lost => "",
            })),
            (AlertSubject::Node { member, meta, is_new }, Field::Node(field)) => {
                node_value(member, meta, *is_new, field)
            }
            (AlertSubject::Cluster { meta, leader_changes, slow_search }, Field::Cluster(field)) => {
                cluster_value(meta, *leader_changes, slow_search, field)
            }
            // A condition names fields of one scope only.
            _ => FieldValue::Unknown,
        }
    }
}

impl<'a> DeviceSubject<'a> {
    fn label(&self) -> String {
        let facts = &self.reading.facts;
        let address = self.address();
        match (&facts.model, &facts.vendor) {
            (Some(name), _) | (None, Some(name)) if address.is_empty() => name.clone(),
            (Some(name), _) | (None, Some(name)) => format!("{name} at {address}"),
            (None, None) if address.is_empty() => self.row.id.clone(),
            (None, None) => address,
        }
    }

    fn address(&self) -> String {
        address::socket(&self.row.address).map_or_else(String::new, |at| at.ip().to_string())
    }

    /// The operator's override, or else the reported value. An empty override means that it was cleared.
    fn override_or_reported(&self, field: &str, reported: &'a Option<String>) -> FieldValue<'a> {
        let typed = self.row.typed.iter().find(|typed| typed.field == field);
        let value = typed.map(|typed| typed.value.as_str()).or(reported.as_deref());
        FieldValue::text(value.filter(|text| !text.is_empty()))
    }

    fn value(&self, field: DeviceField) -> FieldValue<'a> {
        let row = self.row;
        let reading = self.reading;
        let facts = &reading.facts;
        let counters = &reading.counters;

        match field {
            DeviceField::Id => FieldValue::text(Some(&row.id)),
            DeviceField::Address => match self.address() {
                address if address.is_empty() => FieldValue::Unknown,
                address => FieldValue::Text(Cow::Owned(address)),
            },
            DeviceField::Zone => FieldValue::text(Some(row.zone.as_str()).filter(|zone| !zone.is_empty())),
            DeviceField::Node => FieldValue::text(self.node),
            DeviceField::Hops => FieldValue::number(row.hops),
            DeviceField::Vendor => FieldValue::text(facts.vendor.as_deref()),
            DeviceField::Model => FieldValue::text(facts.model.as_deref()),
            DeviceField::Serial => FieldValue::text(facts.serial.as_deref()),
            DeviceField::Name => self.override_or_reported("name", &facts.name),
            DeviceField::Location => self.override_or_reported("location", &facts.location),
            DeviceField::Firmware => FieldValue::text(facts.firmware.as_deref()),
            DeviceField::Asset => self.override_or_reported("asset", &facts.asset),
            DeviceField::SilentFor => FieldValue::Number(self.silent_ms),
            DeviceField::LostMeters => FieldValue::text(Some(self.lost_meters)),
            DeviceField::Status => self.status(),
            // Some devices never report their conditions, which is not the same as having none.
            DeviceField::Conditions
                if reading.conditions.is_empty() && !reading.sources.contains_key("conditions") =>
            {
                FieldValue::Unknown
            }
            DeviceField::Conditions => {
                FieldValue::Words(reading.conditions.iter().map(|word| word.word()).collect())
            }
            DeviceField::Display => FieldValue::text(reading.display.as_deref()),
            DeviceField::Total => FieldValue::number(counters.total),
            DeviceField::Mono => FieldValue::number(counters.mono),
            DeviceField::Color => FieldValue::number(counters.color),
            DeviceField::Prints => FieldValue::number(counters.prints),
            DeviceField::Copies => FieldValue::number(counters.copies),
            DeviceField::Faxes => FieldValue::number(counters.faxes),
            DeviceField::Scans => FieldValue::number(counters.scans),
            DeviceField::Duplex => FieldValue::number(counters.duplex),
            DeviceField::Large => FieldValue::number(counters.large),
            DeviceField::LargeMono => FieldValue::number(counters.large_mono),
            DeviceField::LargeColor => FieldValue::number(counters.large_color),
        }
    }

    /// The device's status. A silent device may be in any state, so `offline` and `unknown` rule out no other status.
    fn status(&self) -> FieldValue<'a> {
        match rows::status(self.row, self.reading.status) {
            Some(status) => {
                FieldValue::Word(status.word(), !matches!(status, Status::Offline | Status::Unknown))
            }
            None => FieldValue::Unknown,
        }
    }
}

fn supply_value<'a>(supply: &'a Supply, field: SupplyField) -> FieldValue<'a> {
    match field {
        SupplyField::Index => FieldValue::Number(supply.index.into()),
        SupplyField::Name => FieldValue::text(Some(&supply.name)),
        SupplyField::Kind => FieldValue::Word(supply.kind.word(), true),
        SupplyField::Color => FieldValue::text(supply.color.as_deref()),
        SupplyField::Level => FieldValue::number(supply.level),
        SupplyField::Max => FieldValue::number(supply.max),
        SupplyField::Percent => FieldValue::number(supply.percent),
        SupplyField::Unit => FieldValue::text(supply.unit.as_deref()),
        SupplyField::State => FieldValue::Word(supply.state.word(), supply.state != SupplyState::Unknown),
    }
}

fn unit_value(unit: &UnitRow, field: UnitField) -> FieldValue<'_> {
    match field {
        UnitField::Id => FieldValue::text(Some(&unit.unit)),
        UnitField::Zone => FieldValue::text(Some(&unit.zone)),
        UnitField::Segment => FieldValue::text(Some(&unit.prefix)),
        UnitField::Owned => FieldValue::Truth(unit.node != 0),
    }
}

fn node_value<'a>(member: &'a Member, meta: &'a Meta, is_new: bool, field: NodeField) -> FieldValue<'a> {
    let heard = rows::node_liveness(meta, member.id);
    let problem = |kind| FieldValue::text(Some(stored_problem(member, kind)));
    match field {
        NodeField::Name => FieldValue::text(Some(&member.name)),
        NodeField::Zone => FieldValue::text(Some(&member.zone)),
        // Unknown until a claim lists the nodes that the leader hears.
        NodeField::Alive if meta.heard.is_empty() || (is_new && heard.is_none()) => FieldValue::Unknown,
        NodeField::Alive => FieldValue::Truth(heard.is_some()),
        NodeField::Lag => FieldValue::number(heard.map(|heard| heard.lag)),
        NodeField::Stall => {
            FieldValue::text(Some(heard.map_or("", |heard| describe_stall(shown_stall(heard)))))
        }
        NodeField::Draining => FieldValue::Truth(member.draining),
        NodeField::Version => FieldValue::text(Some(&member.version)),
        NodeField::BackupError => problem(ProblemKind::Backup),
        NodeField::TemplateError => problem(ProblemKind::Template),
        NodeField::JoinError => problem(ProblemKind::Join),
        NodeField::PeerError => problem(ProblemKind::Peer),
        NodeField::Waiting => problem(ProblemKind::Waiting),
        NodeField::SlowSearch => problem(ProblemKind::SlowSearch),
    }
}

fn cluster_value<'a>(
    meta: &'a Meta,
    leader_changes: u64,
    slow_search: &'a str,
    field: ClusterField,
) -> FieldValue<'a> {
    match field {
        ClusterField::Devices => FieldValue::Number(rows::active_device_count(meta)),
        ClusterField::Pending => FieldValue::Number(rows::outbox_pending(meta)),
        ClusterField::LeaderChanges => FieldValue::Number(leader_changes),
        ClusterField::SlowSearch => FieldValue::text(Some(slow_search)),
        ClusterField::Overdue => FieldValue::text(Some(meta.overdue.as_ref().map_or("", |it| &it.what))),
        ClusterField::Upstream => match (&meta.upstream, &meta.link) {
            (None, _) => FieldValue::Word(UpstreamState::Disabled.as_str(), true),
            (Some(_), Some(link)) if !link.state.is_empty() => FieldValue::Word(&link.state, true),
            (Some(_), _) => FieldValue::Unknown,
        },
    }
}

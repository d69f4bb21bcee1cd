//! The fields that an alert condition may name, with their scopes and types.
//!
//! A missing value is [`FieldValue::Unknown`], never a guess. An expression that depends on it is neither
//! true nor false.

use std::borrow::Cow;
use std::fmt;

use quire_proto::reading::{Condition, Status, SupplyKind, SupplyState};

/// The kind of subject for which a rule is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleScope {
    Device,
    Supply,
    Unit,
    /// Every searched network.
    Network,
    Node,
    Cluster,
}

impl RuleScope {
    /// The scope's name in messages.
    pub(crate) fn label(self) -> &'static str {
        match self {
            RuleScope::Device => "devices",
            RuleScope::Supply => "supplies",
            RuleScope::Unit => "units",
            RuleScope::Network => "networks",
            RuleScope::Node => "nodes",
            RuleScope::Cluster => "the cluster",
        }
    }

    /// The scope in which fields of both scopes have values, if there is one. A supply is part of its device.
    pub(crate) fn join(self, other: RuleScope) -> Option<RuleScope> {
        match (self, other) {
            (RuleScope::Device, RuleScope::Supply) | (RuleScope::Supply, RuleScope::Device) => {
                Some(RuleScope::Supply)
            }
            _ => (self == other).then_some(self),
        }
    }
}

/// The type of a field's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldType {
    Truth,
    Number,
    /// Milliseconds, written as `2h`.
    Span,
    Text,
    /// One word from a fixed list.
    Word,
    /// A set of words from a fixed list.
    Words,
}

impl FieldType {
    /// The type's name in messages, and how to write such a value.
    pub(crate) fn description(self) -> &'static str {
        match self {
            FieldType::Truth => "true or false",
            FieldType::Number => "a number: write one without quotes, such as 15",
            FieldType::Span => "a time: write one such as 30m, 2h or 3d",
            FieldType::Text => "a text: write it in quotes",
            FieldType::Word => "a word: write it in quotes",
            FieldType::Words => "a list of words: write one in quotes behind `contains`",
        }
    }
}

/// Defines one enum of fields for each scope, and [`Field`], which wraps them all.
///
/// A row has the name, the type, and the masks of [`Field::masks`].
macro_rules! fields {
    ($($(#[$about:meta])* $scope:ident, $of:ident {
        $($(#[$doc:meta])* $field:ident = $name:literal, $kind:ident,   $masks:expr;)*
    })*) => {
        $(
            $(#[$about])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
            pub enum $of { $($(#[$doc])* $field,)* }
        )*

        /// Everything that a condition may name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Field { $($(#[$about])* $scope($of),)* }

        impl Field {
            /// All fields, in the order in which messages list them.
            pub const ALL: &'static [Field] = &[$($(Field::$scope($of::$field),)*)*];

            /// The field's name in conditions.
            pub fn name(self) -> &'static str {
                match self { $($(Field::$scope($of::$field) => $name,)*)* }
            }

            /// The kind of subject that has this field.
            pub fn scope(self) -> RuleScope {
                match self { $(Field::$scope(_) => RuleScope::$scope,)* }
            }

            pub(crate) fn kind(self) -> FieldType {
                match self { $($(Field::$scope($of::$field) => FieldType::$kind,)*)* }
            }


            /// The words of `[privacy] mask` whose values a condition on this field can reveal; `display` for the panel's text.
            pub(crate) fn masks(self) -> &'static [&'static str] {
                match self { $($(Field::$scope($of::$field) => &$masks,)*)* }
            }
        }
    };
}

fields! {
    /// A field of a device.
    Device, DeviceField {
        Id = "device.id", Text, [];
        /// The address at which it last answered, without the port.
        Address = "device.address", Text, ["address"];
        /// The zone of that address.
        Zone = "device.zone", Text, [];
        /// Name of the node that read it.
        Node = "device.node", Text, [];
        /// Routers between node and device.
        Hops = "device.hops", Number, [];
        Vendor = "device.vendor", Text, [];
        Model = "device.model", Text, [];
        Serial = "device.serial", Text, [];
        /// The name that a user entered, or that the device reports. Default host names end with the MAC address.
        Name = "device.name", Text, ["name", "mac"];
        /// The location that a user entered, or that the device reports.
        Location = "device.location", Text, ["location"];
        Firmware = "device.firmware", Text, [];
        /// The asset number that a user entered, or that the device reports.
        Asset = "device.asset", Text, [];
        /// The time during which it could have been read but was not.
        SilentFor = "device.silent_for", Span, [];
        /// The meters that it had, and that no working node gets any more. Empty if there are none.
        LostMeters = "device.lost_meters", Text, [];
        /// What it is doing; `offline` after two reads in a row without an answer.
        Status = "status", Word, [];
        /// The problems that it reports, such as a paper jam.
        Conditions = "conditions", Words, [];
        /// The text on its panel, which may show a user, a document or the printer's address.
        Display = "display", Text, ["display", "name", "address"];
        /// All pages that the print engine produced.
        Total = "counters.total", Number, [];
        /// The black-only part of the total.
        Mono = "counters.mono", Number, [];
        /// The colour part of the total.
        Color = "counters.color", Number, [];
        /// Pages from print jobs.
        Prints = "counters.prints", Number, [];
        /// Pages from copying.
        Copies = "counters.copies", Number, [];
        /// Pages from received faxes.
        Faxes = "counters.faxes", Number, [];
        /// Scanned images.
        Scans = "counters.scans", Number, [];
        /// Two-sided.
        Duplex = "counters.duplex", Number, [];
        /// Large format.
        Large = "counters.large", Number, [];
        /// Large format in black only.
        LargeMono = "counters.large_mono", Number, [];
        /// Large format in colour.
        LargeColor = "counters.large_color", Number, [];
    }
    /// A field of one supply of a device.
    Supply, SupplyField {
        /// Its row in the device's table.
        Index = "supply.index", Number, [];
        /// The name that the device reports for it.
        Name = "supply.name", Text, [];
        Kind = "supply.kind", Word, [];
        Color = "supply.color", Text, [];
        /// The remaining amount, in `supply.unit`.
        Level = "supply.level", Number, [];
        /// The capacity, in `supply.unit`.
        Max = "supply.max", Number, [];
        /// The remaining amount, in percent.
        Percent = "supply.percent", Number, [];
        /// The unit of `supply.level` and `supply.max`.
        Unit = "supply.unit", Text, [];
        /// The level as a word, such as `low`.
        State = "supply.state", Word, [];
    }
    /// A field of a unit.
    Unit, UnitField {
        /// The id that the `units` command prints.
        Id = "unit.id", Text, ["address"];
        /// The zone from which it is read.
        Zone = "unit.zone", Text, [];
        /// The unit's own prefix.
        Segment = "unit.segment", Text, ["address"];
        /// Whether a node owns it.
        Owned = "unit.owned", Truth, [];
    }
    /// A field of a network.
    Network, NetworkField {
        /// Its prefix or range.
        Name = "network.name", Text, ["address"];
        /// Which devices reject the SNMPv3 login, and why; empty if none does.
        Rejected = "network.rejected", Text, ["address"];
        /// The printers that a fault has silenced, with the cause and the remedy; empty if there are none.
        Lost = "network.lost", Text, ["address"];
    }
    /// A field of a node.
    Node, NodeField {
        Name = "node.name", Text, [];
        Zone = "node.zone", Text, [];
        /// Whether the leader hears from it.
        Alive = "node.alive", Truth, [];
        /// How many log entries it is behind.
        Lag = "node.lag", Number, [];
        /// Whether it is being drained of its work.
        Draining = "node.draining", Truth, [];
        /// The version of its software.
        Version = "node.version", Text, [];
        /// Why it does no work although it answers; empty if it works.
        Stall = "node.stall", Text, [];
        /// Why its daily backup failed; empty if it did not.
        BackupError = "node.backup_error", Text, ["address"];
        /// Why its template's settings, connection string or secret do not work; empty if they do.
        TemplateError = "node.template_error", Text, ["address"];
        /// Why a newcomer cannot join; empty if none fails to.
        JoinError = "node.join_error", Text, ["address"];
        /// Which peers of its template are missing; empty if none is.
        PeerError = "node.peer_error", Text, ["address"];
        /// The choice for which it needs an operator; empty if it needs none.
        Waiting = "node.waiting", Text, ["address"];
        /// Why its search waits or has slowed down; empty if it has not.
        SlowSearch = "node.slow_search", Text, ["address"];
    }
    /// A field of the cluster.
    Cluster, ClusterField {
        /// Devices in the reports.
        Devices = "cluster.devices", Number, [];
        /// Outbox entries that the Web Admin does not have yet.
        Pending = "cluster.pending", Number, [];
        /// The state of the link to the Web Admin.
        Upstream = "cluster.upstream", Word, [];
        /// Why readings do not reach the leader; empty if they do.
        Overdue = "cluster.overdue", Text, [];
        /// How often a leader took over in the last hour.
        LeaderChanges = "cluster.leader_changes", Number, [];
        /// Why the whole search of one or more nodes waits or has slowed down; empty if none has.
        SlowSearch = "cluster.slow_search", Text, ["address"];
    }
}

/// The states of the link to the Web Admin.
const UPSTREAM_STATES: [&str; 4] = ["connected", "connecting", "disabled", "refused"];

impl Field {
    pub(crate) fn by_name(name: &str) -> Option<Field> {
        Field::ALL.iter().copied().find(|field| field.name() == name)
    }

    /// Whether the field has the text of a problem that a node reports.
    pub(crate) fn is_node_problem(self) -> bool {
        use NodeField::{BackupError, JoinError, PeerError, SlowSearch, TemplateError, Waiting};
        matches!(
            self,
            Field::Node(BackupError | TemplateError | JoinError | PeerError | SlowSearch | Waiting)
                | Field::Cluster(ClusterField::SlowSearch)
        )
    }

    /// The words that the field's values are limited to. `None` if it has no such list.
    pub(crate) fn allowed_words(self) -> Option<Vec<&'static str>> {
        let known: [(Field, Vec<&'static str>); 5] = [
            (Field::Device(DeviceField::Status), Status::ALL.iter().map(|word| word.word()).collect()),
            (Field::Device(DeviceField::Conditions), Condition::ALL.iter().map(|word| word.word()).collect()),
            (Field::Supply(SupplyField::Kind), SupplyKind::ALL.iter().map(|word| word.word()).collect()),
            (Field::Supply(SupplyField::State), SupplyState::ALL.iter().map(|word| word.word()).collect()),
            (Field::Cluster(ClusterField::Upstream), UPSTREAM_STATES.to_vec()),
        ];
        known.into_iter().find(|(field, _)| *field == self).map(|(_, words)| words)
    }
}

/// The value of a field for one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldValue<'a> {
    Unknown,
    Truth(bool),
    /// A number, or milliseconds.
    Number(u64),
    Text(Cow<'a, str>),
    /// A word, and whether it is conclusive. An inconclusive one (`unknown`, `offline`) does not rule out other words.
    Word(&'a str, bool),
    /// All words that apply.
    Words(Vec<&'static str>),
}

impl<'a> FieldValue<'a> {
    pub(crate) fn text(text: Option<&'a str>) -> FieldValue<'a> {
        text.map_or(FieldValue::Unknown, |text| FieldValue::Text(Cow::Borrowed(text)))
    }

    pub(crate) fn number(number: Option<impl Into<u64>>) -> FieldValue<'a> {
        number.map_or(FieldValue::Unknown, |number| FieldValue::Number(number.into()))
    }
}

impl fmt::Display for FieldValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FieldValue::Unknown => f.write_str("not known"),
            FieldValue::Truth(truth) => write!(f, "{truth}"),
            FieldValue::Number(number) => write!(f, "{number}"),
            FieldValue::Text(text) => f.write_str(text),
            FieldValue::Word(word, _) => f.write_str(word),
            FieldValue::Words(words) => f.write_str(&words.join(" ")),
        }
    }
}

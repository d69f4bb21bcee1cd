//! A device's reading, in validated types that cannot hold a sentinel value.
//!
//! These types serialise to the JSON described in `docs/api.md`: an unknown value is left out.

mod counter_field;
pub mod profile_mark;

use serde::Serialize;

pub use self::counter_field::CounterField;
use crate::address::Mac;
use crate::oid::Oid;
use crate::shared::{Shared, SharedStr, Sources};

/// The key in a reading's `sources` for the evidence that the device's totals count a large page twice.
pub const LARGE_TWICE: &str = "large_twice";
/// Like [`LARGE_TWICE`], for a device that counts it once. If neither key is present, the weight is unknown.
pub const LARGE_ONCE: &str = "large_once";

/// Why prtMarkerLifeCount outranks a vendor's total that nothing confirms.
pub const LIFE_COUNT_STANDS: &str =
    "prtMarkerLifeCount stands: it counts what the marker made, jobs or not (RFC 3805)";
/// Why the SNMP total outranks one from a web page or from IPP.
pub const SNMP_TOTAL_STANDS: &str =
    "SNMP's total stands: a page or a job's attributes may round, or count jobs alone";
/// Why the mono and colour of a profile with `check-split` are left out.
pub const CHECKED_SPLIT_DOES_NOT_FIT: &str = "the learned mono and colour do not add up to the total";

/// What one read of one device found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// The identity that the device reports.
    pub facts: Shared<Facts>,
    /// Lifetime totals.
    pub counters: Counters,
    /// Toner, drums, waste boxes and so on, by row.
    pub supplies: Vec<Supply>,
    pub status: Option<Status>,
    /// Its error conditions, in the order of [`Condition`].
    pub conditions: Vec<Condition>,
    /// The text on its panel.
    pub display: Option<String>,
    /// Where each value came from: field name to OIDs (joined by `+` for a sum), URL or attribute.
    pub sources: Sources,
    /// The protocols that contributed, in the order of [`Via`].
    pub via: Vec<Via>,
    /// Values that disagree with the one chosen for their field, and the extra counters: see [`split_extra_counters`].
    pub others: Vec<AlternativeValue>,
}

/// A value that the device reported but that was not chosen, kept so that no reported counter is lost.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, utoipa::ToSchema)]
pub struct AlternativeValue {
    /// The field's path, such as `counters.total`.
    pub field: String,
    /// The reported value.
    pub value: u64,
    /// Where it came from.
    pub source: String,
    /// Why another value was chosen.
    pub why: String,
}

/// The names and labels of the extra counters, which some contracts bill in addition to [`Counters`].
pub const EXTRA_COUNTERS: [(&str, &str); 11] = [
    ("color_tier_1", "Colour tier 1"),
    ("color_tier_2", "Colour tier 2"),
    ("color_tier_3", "Colour tier 3"),
    ("mono_and_tier_1", "Monochrome and colour tier 1"),
    ("small_mono", "Small format, monochrome"),
    ("small_color", "Small format, colour"),
    ("double_total", "Total, large pages twice"),
    ("double_mono", "Monochrome, large pages twice"),
    ("double_color", "Colour, large pages twice"),
    ("contract_1", "Contract counter 1"),
    ("contract_2", "Contract counter 2"),
];

/// An extra counter is stored in a reading's `others`, which every release forwards. Its `field` has this prefix, and
/// its `why` is one of the two reasons below.
const EXTRA_PREFIX: &str = "extra.";
const CONFIRMED: &str = "contract counter";
const UNCONFIRMED: &str = "unconfirmed contract counter";

/// A lifetime total that some contracts bill. Quire computes no usage from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct ExtraCounter {
    /// Such as `color_tier_1`.
    pub name: String,
    /// The reported value.
    pub value: u64,
    /// Where it came from.
    pub source: String,
    /// Whether a recording of a real device of this make has it.
    pub confirmed: bool,
}

impl From<ExtraCounter> for AlternativeValue {
    fn from(ExtraCounter { name, value, source, confirmed }: ExtraCounter) -> Self {
        let why = if confirmed { CONFIRMED } else { UNCONFIRMED }.to_owned();
        AlternativeValue { field: format!("{EXTRA_PREFIX}{name}"), value, source, why }
    }
}

impl AlternativeValue {
    /// Whether it is an extra counter of mono or colour pages, such as `color_tier_1`.
    pub fn is_split_tier(&self) -> bool {
        self.field
            .strip_prefix(EXTRA_PREFIX)
            .is_some_and(|name| name.contains("mono") || name.contains("color"))
    }
}

/// Divides a reading's `others` into the values that were not chosen and the extra counters.
pub fn split_extra_counters(others: Vec<AlternativeValue>) -> (Vec<AlternativeValue>, Vec<ExtraCounter>) {
    let mut alternatives = Vec::new();
    let mut extras = Vec::new();
    for other in others {
        match other.field.strip_prefix(EXTRA_PREFIX).map(str::to_owned) {
            Some(name) => {
                let confirmed = other.why == CONFIRMED;
                extras.push(ExtraCounter { name, value: other.value, source: other.source, confirmed });
            }
            None => alternatives.push(other),
        }
    }
    (alternatives, extras)
}

/// Identity and description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Brand, in the maker's own spelling.
    pub vendor: Option<String>,
    /// Model, with or without the brand, as the device writes it.
    pub model: Option<String>,
    /// Serial number of the device (never of a print server's card).
    pub serial: Option<String>,
    /// Hardware address of the interface that was queried, or else of the first physical one.
    pub mac: Option<Mac>,
    /// sysName.
    pub name: Option<String>,
    /// sysLocation.
    pub location: Option<String>,
    pub firmware: Option<String>,
    /// Asset number that the owner gave it.
    pub asset: Option<String>,
    /// sysObjectID.
    pub sys_object_id: Option<Oid>,
    /// sysDescr.
    pub sys_descr: Option<String>,
    /// snmpEngineID (RFC 3411 section 5).
    pub engine_id: Option<Vec<u8>>,
    /// IPP's printer-uuid, in lower case and without `urn:uuid:`.
    pub uuid: Option<String>,
}

/// Lifetime totals; never deltas.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, utoipa::ToSchema)]
pub struct Counters {
    /// Everything printed.
    pub total: Option<u64>,
    /// The part of the total in black only.
    pub mono: Option<u64>,
    /// The part of the total in colour.
    pub color: Option<u64>,
    /// From print jobs.
    pub prints: Option<u64>,
    /// Copies.
    pub copies: Option<u64>,
    /// Received faxes put on paper.
    pub faxes: Option<u64>,
    /// Scanned images.
    pub scans: Option<u64>,
    /// Two-sided.
    pub duplex: Option<u64>,
    /// Large format.
    pub large: Option<u64>,
    /// Large format in black only.
    pub large_mono: Option<u64>,
    /// Large format in colour.
    pub large_color: Option<u64>,
    /// What `total` counts where it is not impressions: `sheets`, `feet`, `meters`, `hours`...
    /// (prtMarkerCounterUnit, RFC 3805).
    pub unit: Option<String>,
}

impl Counters {
    /// True when nothing is known.
    pub fn is_empty(&self) -> bool {
        *self == Counters::default()
    }
}

/// One supply or receptacle.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, utoipa::ToSchema)]
pub struct Supply {
    /// prtMarkerSuppliesIndex, or the position where there is none.
    pub index: u32,
    /// prtMarkerSuppliesDescription.
    #[schema(value_type = String)]
    pub name: SharedStr,
    /// The kind of supply.
    pub kind: SupplyKind,
    /// `black`, `cyan`, `magenta`, `yellow`...
    #[schema(value_type = Option<String>)]
    pub color: Option<SharedStr>,
    /// What is left, in `unit`; of a receptacle the room that is left (RFC 3805).
    pub level: Option<u64>,
    /// When full, in `unit`.
    pub max: Option<u64>,
    /// `percent`, `impressions`, `grams/10`...
    #[schema(value_type = Option<String>)]
    pub unit: Option<SharedStr>,
    /// What is left, from level and max or as the device reports it. For a waste box, the free capacity.
    pub percent: Option<u8>,
    /// The level as a keyword. A full waste box is `empty`; `some` means that an unknown amount is left.
    pub state: SupplyState,
}

/// Defines an enum whose variants each have a keyword, which is used in JSON, in the OpenAPI schema and in listings.
macro_rules! words {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub enum $name {
            $($(#[$doc])* #[serde(rename = $word)] $variant,)*
        }

        // The derive macro of utoipa does not see a `rename` that comes from a macro.
        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                let text = utoipa::openapi::ObjectBuilder::new().schema_type(utoipa::openapi::Type::String);
                text.enum_values(Some([$($word),*])).into()
            }
        }

        impl utoipa::ToSchema for $name {}

        impl $name {
            /// Every value, in the order of its stored number.
            pub const ALL: &'static [$name] = &[$($name::$variant),*];

            /// The word that listings print.
            pub fn word(self) -> &'static str {
                match self { $($name::$variant => $word,)* }
            }

            /// The inverse of `word`.
            pub fn from_word(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.word() == word)
            }
        }
    };
}
pub(crate) use words;

words! {
    /// The kind of a supply (prtMarkerSuppliesType, RFC 3805), reduced to the categories that operators order.
    SupplyKind {
        /// Toner and toner cartridges.
        Toner = "toner",
        /// Ink, ink cartridges, ink ribbons and wax.
        Ink = "ink",
        /// Photoconductors.
        Drum = "drum",
        /// Receptacles for waste toner, ink or wax.
        WasteToner = "waste-toner",
        /// Fusers and what belongs to them.
        Fuser = "fuser",
        /// Transfer belts and rollers.
        Transfer = "transfer",
        /// Kits that are exchanged as a whole.
        MaintenanceKit = "maintenance-kit",
        Staples = "staples",
        Other = "other",
    }
}

words! {
    /// A supply's level as a keyword.
    SupplyState {
        /// There is enough.
        Ok = "ok",
        /// Time to order.
        Low = "low",
        /// Nothing left.
        Empty = "empty",
        /// Some remains, the device does not say how much (-3).
        Some = "some",
        /// The device does not know (-2).
        Unknown = "unknown",
        /// The device says there is no limit (-1).
        Unlimited = "unlimited",
    }
}

words! {
    /// What a device is doing (hrPrinterStatus, RFC 2790, and whether it answers at all).
    Status {
        /// hrPrinterStatus 3.
        Idle = "idle",
        /// hrPrinterStatus 4.
        Printing = "printing",
        /// hrPrinterStatus 5.
        Warmup = "warmup",
        /// hrDeviceStatus 5, or an error that stops printing.
        Stopped = "stopped",
        /// The device did not answer, not even the extra retry for a sleeping device.
        Offline = "offline",
        /// The device reports an unknown status, or its address is not known.
        Unknown = "unknown",
    }
}

words! {
    /// An error condition of a device. First come the bits of hrPrinterDetectedErrorState (RFC 2790) in their order,
    /// then the conditions that only prtAlertTable (RFC 3805) has a code for.
    Condition {
        /// Bit 0.
        LowPaper = "low-paper",
        /// Bit 1.
        NoPaper = "no-paper",
        /// Bit 2.
        LowToner = "low-toner",
        /// Bit 3.
        NoToner = "no-toner",
        /// Bit 4.
        DoorOpen = "door-open",
        /// Bit 5.
        Jammed = "jammed",
        /// Bit 6.
        Offline = "offline",
        /// Bit 7.
        ServiceRequested = "service-requested",
        /// Bit 8.
        InputTrayMissing = "input-tray-missing",
        /// Bit 9.
        OutputTrayMissing = "output-tray-missing",
        /// Bit 10.
        MarkerSupplyMissing = "marker-supply-missing",
        /// Bit 11.
        OutputNearFull = "output-near-full",
        /// Bit 12.
        OutputFull = "output-full",
        /// Bit 13.
        InputTrayEmpty = "input-tray-empty",
        /// Bit 14.
        OverduePreventMaintenance = "overdue-maintenance",
        /// markerWasteTonerReceptacleAlmostFull, or its equivalent for ink.
        WasteNearFull = "waste-near-full",
        /// markerWasteTonerReceptacleFull, or its equivalent for ink.
        WasteFull = "waste-full",
        /// markerOpcLifeAlmostOver.
        DrumNearEnd = "drum-near-end",
        /// markerOpcLifeOver.
        DrumEnd = "drum-end",
    }
}

words! {
    /// The protocols that a reading was made with.
    Via {
        SnmpV1 = "snmpv1",
        SnmpV2c = "snmpv2c",
        SnmpV3 = "snmpv3",
        /// The device's web pages.
        Http = "http",
        /// The device's web pages, over TLS.
        Https = "https",
        /// Internet Printing Protocol.
        Ipp = "ipp",
        /// Attached to the node itself.
        Usb = "usb",
    }
}

/// A serial number without the two numbers that Lexmark's firmware appends: `74636C66047RT-130-0` is labelled `74636C66047RT`.
/// `None` if it has another form.
pub fn serial_without_suffix(serial: &str) -> Option<&str> {
    const MIN_SERIAL_LEN: usize = 7;

    let (base, suffix) = serial.split_once('-')?;
    let (first, second) = suffix.split_once('-')?;
    let is_number =
        |part: &str| (1..=3).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());

    (base.len() >= MIN_SERIAL_LEN && is_number(first) && is_number(second)).then_some(base)
}

/// Percentage of `level` in `max`, rounded to nearest and clamped to 100.
///
/// `None` where `max` is 0: a device with a refilled cartridge reports that.
pub fn percent(level: u64, max: u64) -> Option<u8> {
    if max == 0 {
        return None;
    }

    let half_percents = level.saturating_mul(200) / max;
    let rounded = half_percents.div_ceil(2).min(100);
    Some(u8::try_from(rounded).unwrap_or(100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supply_level_percentage_is_rounded_to_nearest_and_capped_at_100() {
        assert_eq!(percent(870, 1000), Some(87));
        assert_eq!(percent(1, 3), Some(33));
        assert_eq!(percent(2, 3), Some(67));
        assert_eq!(percent(0, 100), Some(0));
        assert_eq!(percent(150, 100), Some(100));
        assert_eq!(percent(5, 0), None);
    }

    #[test]
    fn every_printer_condition_parses_back_from_its_keyword() {
        for condition in Condition::ALL {
            assert_eq!(Condition::from_word(condition.word()), Some(*condition));
        }
    }

    #[test]
    fn unknown_page_counters_are_left_out_of_a_readings_json() {
        let counters = Counters { total: Some(0), ..Counters::default() };
        assert_eq!(serde_json::to_string(&counters).unwrap(), r#"{"total":0}"#);
    }
}

//! A printer's identity from its IPP attributes. Older printers lack the usual ones, and have their maker or model only
//! in printer-info or printer-name.

use quire_proto::address::Mac;
use quire_proto::reading::Reading;

use super::{PrinterAttrs, serial_in, unique_uuid};
use crate::mib::text;
use crate::mib::vendor::{VENDORS, maker_name};
use crate::web::ews::brand_of_model;

const DEVICE_ID: &str = "printer-device-id";
const MAKE_AND_MODEL: &str = "printer-make-and-model";
const INFO: &str = "printer-info";
const NAME: &str = "printer-name";

const MAKER_KEYS: &[&str] = &["MFG", "MANUFACTURER"];
const MODEL_KEYS: &[&str] = &["MDL", "MODEL"];

/// The length at which printers cut off printer-info and printer-make-and-model (RFC 8011 sections 5.4.6 and 5.4.9).
const MAX_INFO_BYTES: usize = 127;

/// A value, and the attribute that it came from.
type Fact = Option<(String, &'static str)>;

impl PrinterAttrs<'_> {
    pub(super) fn read_facts(&self, reading: &mut Reading) {
        let model = self.make_and_model().or_else(|| self.id_field(MODEL_KEYS));
        let vendor = self.vendor(model.as_ref());
        let serial = self.fact("printer-serial-number").and_then(|(raw, at)| Some((text::serial(&raw)?, at)));
        let serial = serial.or_else(|| self.find_in_ids(serial_in));
        let name = self.fact(NAME).filter(|(name, _)| !name.contains('/'));

        reading.facts.vendor = self.keep(reading, "vendor", vendor);
        reading.facts.model = self.keep(reading, "model", model);
        reading.facts.serial = self.keep(reading, "serial", serial);
        reading.facts.name = self.keep(reading, "name", name);
        reading.facts.location = self.keep(reading, "location", self.fact("printer-location"));
        reading.facts.firmware = self.keep(reading, "firmware", self.fact("printer-firmware-string-version"));
        reading.facts.uuid = self.text("printer-uuid").and_then(|text| unique_uuid(&text));
    }

    fn fact(&self, attribute: &'static str) -> Fact {
        Some((self.text(attribute)?, attribute))
    }

    /// Records a fact's source, and returns its value.
    fn keep(&self, reading: &mut Reading, field: &str, fact: Fact) -> Option<String> {
        let (value, attribute) = fact?;
        self.set_source(reading, field, attribute);
        Some(value)
    }

    fn make_and_model(&self) -> Fact {
        let model = self.text(MAKE_AND_MODEL).filter(|model| !is_device_id(model))?;
        Some((model.replace(['®', '™'], ""), MAKE_AND_MODEL))
    }

    /// The first value that `find` gets from an IEEE 1284 id, in any attribute that holds one.
    fn find_in_ids(&self, find: impl Fn(&str) -> Option<String>) -> Fact {
        [DEVICE_ID, MAKE_AND_MODEL, INFO].into_iter().find_map(|attribute| {
            let value = self.text(attribute)?;
            let id = match attribute {
                DEVICE_ID => value.as_str(),
                _ if !is_device_id(&value) => return None,
                // The last field may be a part of a model or a serial number. Trimming may have removed a space.
                _ if value.len() + 1 >= MAX_INFO_BYTES => value.rsplit_once(';')?.0,
                _ => value.as_str(),
            };
            Some((find(id)?, attribute))
        })
    }

    fn id_field(&self, keys: &[&str]) -> Fact {
        self.find_in_ids(|id| text::device_id(id, keys).map(str::to_owned))
    }

    /// A known brand comes before an unknown maker. The name comes last, because people can change it.
    fn vendor(&self, model: Option<&(String, &'static str)>) -> Fact {
        let maker = self.id_field(MAKER_KEYS);
        let by_maker =
            maker.as_ref().and_then(|(maker, at)| Some((VENDORS.brand_by_prefix(maker)?.name.clone(), *at)));
        let by_model = || model.and_then(|(model, at)| Some((brand_of_model(model)?.to_owned(), *at)));
        let unknown_maker = || maker.as_ref().and_then(|(maker, at)| Some((maker_name(maker)?, *at)));
        let by_factory_name = |attribute: &'static str| -> Fact {
            let brand =
                brand_of_factory_name(&self.text(attribute)?, model.map(|(model, _)| model.as_str()))?;
            Some((brand.to_owned(), attribute))
        };

        by_maker
            .or_else(by_model)
            .or_else(unknown_maker)
            .or_else(|| [NAME, INFO].into_iter().find_map(by_factory_name))
    }
}

fn is_device_id(value: &str) -> bool {
    value.contains(';')
        && [MAKER_KEYS, MODEL_KEYS].into_iter().any(|keys| text::device_id(value, keys).is_some())
}

/// The brand in a name that a factory gave: a brand before the model or the end of the MAC address (`OKI-C822-1A2B3C`),
/// a brand's own prefix (`RNP1A2B3C`), or a whole MAC address (`ET0004001A2B3C`). A name such as `Sharp corner` gives none.
fn brand_of_factory_name(name: &str, model: Option<&str>) -> Option<&'static str> {
    /// A shorter model may be in a name by chance.
    const MIN_MODEL_BYTES: usize = 3;

    let brand_in = |start: &str| VENDORS.brand_by_prefix(start).map(|brand| brand.name.as_str());
    let split_hex = |digits: usize| {
        let (start, end) = name.split_at_checked(name.len().checked_sub(digits)?)?;
        Some((start, data_encoding::HEXUPPER_PERMISSIVE.decode(end.as_bytes()).ok()?))
    };
    let has_model =
        model.is_some_and(|model| model.len() >= MIN_MODEL_BYTES && text::find_ascii(name, model).is_some());

    let before_model = brand_in(name).filter(|_| has_model);
    let before_address = || brand_in(split_hex(6)?.0);
    let by_address = || Some(VENDORS.brand_by_mac(Mac::new(&split_hex(12)?.1)?)?.name.as_str());
    let by_prefix = |digits: usize| Some(VENDORS.brand_by_host_prefix(split_hex(digits)?.0)?.name.as_str());
    before_model
        .or_else(before_address)
        .or_else(|| [6, 12].into_iter().find_map(by_prefix))
        .or_else(by_address)
}

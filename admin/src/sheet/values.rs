//! The values of cells, as the import compares them.

use quire_coordinator::identity::evidence::normalize_serial;
use quire_proto::input::fold_word;
pub(crate) use quire_web::sheet::values::{
    as_number, check_identifier, english_month, is_scientific, without_zero_decimals,
};

/// A serial number without case, spaces, punctuation and a firmware's suffix.
pub(crate) fn serial_key(serial: &str) -> String {
    let serial = crate::model::serial::as_labelled(serial.trim());

    fold_word(normalize_serial(serial, None).as_deref().unwrap_or(serial))
}

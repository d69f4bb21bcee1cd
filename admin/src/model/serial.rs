//! Serial numbers as they are printed on a machine's label.

use quire_proto::reading::serial_without_suffix;

/// The lengths of Dell's and of Lexmark's serial numbers.
const LABEL_LENGTHS: [usize; 2] = [7, 13];

/// A serial number without the suffix that Lexmark's firmware appends. Older sites and other tools' lists include the
/// suffix.
pub(crate) fn as_labelled(serial: &str) -> &str {
    let is_label = |base: &&str| {
        LABEL_LENGTHS.contains(&base.len()) && base.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };

    serial_without_suffix(serial).filter(is_label).unwrap_or(serial)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_number_loses_only_the_suffix_that_lexmark_firmware_adds() {
        assert_eq!(as_labelled("74636C66047RT-130-0"), "74636C66047RT");
        assert_eq!(as_labelled("7XQ1R92-132-13"), "7XQ1R92");
        assert_eq!(as_labelled("CN12345678-1-2"), "CN12345678-1-2");
    }
}

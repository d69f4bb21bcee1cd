//! Attached printers as the Windows spooler lists them.
//!
//! The spooler knows a port and a driver, but no serial number, counter or supply. The make and model come from the
//! driver's name, unless that driver serves many models.

use std::collections::BTreeMap;

use quire_platform::SpoolerQueue;

use super::ids::LocalPrinterId;
use super::{LocalPrinter, MAX_PRINTERS};

/// Words in the names of drivers that serve many models.
const UNIVERSAL_DRIVER_WORDS: [&str; 7] =
    ["universal", "global", "generic", "class", "smart", "microsoft", "upd"];
/// Prefixes of the word that follows the model in a driver's name: a page description language or a version.
const DRIVER_SUFFIXES: [&str; 10] =
    ["pcl", "postscript", "ufr", "br-script", "kpdl", "xps", "rpcs", "(", "driver", "printer"];
/// Like [`DRIVER_SUFFIXES`], but these must match the whole word.
const DRIVER_SUFFIX_WORDS: [&str; 6] = ["ps", "ps3", "kx", "xl", "v3", "v4"];

/// One printer for each port, however many queues print to it.
pub(super) fn printers(queues: Vec<SpoolerQueue>) -> Vec<LocalPrinter> {
    let mut ports: BTreeMap<String, Option<String>> = BTreeMap::new();
    for queue in queues {
        let model = ports.entry(format!("spooler:{}", queue.port.trim_end_matches(':'))).or_default();
        *model = model.take().or_else(|| model_from_driver(&queue.driver));
    }

    let printer = |(key, model): (String, Option<String>)| LocalPrinter {
        reading: LocalPrinterId::from_model(model, key.clone()).reading(),
        key,
        ..LocalPrinter::default()
    };
    ports.into_iter().take(MAX_PRINTERS).map(printer).collect()
}

fn model_from_driver(driver: &str) -> Option<String> {
    let is_universal = |word: &str| UNIVERSAL_DRIVER_WORDS.contains(&word.to_lowercase().as_str());
    let is_suffix = |word: &str| {
        let word = word.to_lowercase();
        DRIVER_SUFFIX_WORDS.contains(&word.as_str())
            || DRIVER_SUFFIXES.iter().any(|start| word.starts_with(start))
    };

    if driver.split_whitespace().any(is_universal) {
        return None;
    }

    let model = driver.split_whitespace().take_while(|word| !is_suffix(word)).collect::<Vec<_>>().join(" ");
    // Every model name has a number.
    model.contains(|c: char| c.is_ascii_digit()).then_some(model)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_printer_model_is_taken_only_from_a_model_specific_driver() {
        for (driver, model) in [
            ("HP LaserJet Pro M402-M403 n-dne PCL 6", Some("HP LaserJet Pro M402-M403 n-dne")),
            ("Brother HL-L2350DW series", Some("Brother HL-L2350DW series")),
            ("Kyocera ECOSYS P2040dn KX", Some("Kyocera ECOSYS P2040dn")),
            ("Canon MF240 Series UFRII LT", Some("Canon MF240 Series")),
            ("HP Universal Printing PCL 6 (v7.0.1)", None),
            ("Microsoft IPP Class Driver", None),
            ("Generic / Text Only", None),
            ("RICOH PCL6 UniversalDriver V4.31", None),
        ] {
            assert_eq!(model_from_driver(driver).as_deref(), model, "{driver}");
        }
    }

    #[test]
    fn windows_print_queues_on_one_port_are_one_printer() {
        let queues = [
            ("USB001", "Generic / Text Only"),
            ("USB001", "HP LaserJet P2015 PS"),
            ("LPT1:", "Generic / Text Only"),
        ];

        let found = printers(
            queues.map(|(port, driver)| SpoolerQueue { port: port.into(), driver: driver.into() }).into(),
        );

        let facts: Vec<_> = found
            .iter()
            .map(|one| {
                (one.key.as_str(), one.reading.facts.vendor.as_deref(), one.reading.facts.model.as_deref())
            })
            .collect();
        assert_eq!(
            facts,
            [("spooler:LPT1", None, None), ("spooler:USB001", Some("HP"), Some("HP LaserJet P2015"))]
        );
        assert_eq!(found[1].reading.sources["model"], "spooler:USB001");
    }
}

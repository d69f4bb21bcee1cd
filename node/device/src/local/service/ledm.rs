//! The LEDM pages of an HP printer on USB: which are requested, and the reading that they give.
//!
//! On the network, SNMP or IPP gives the status. Here only a further page does. Its words follow public software, not a
//! captured page.

use std::collections::BTreeMap;

use quire_proto::reading::{Condition, Reading, Status, Via};

use crate::web::ews::{self, EwsPage};
use crate::web::{markup, parse_pages};

const STATUS_PATH: &str = "/DevMgmt/ProductStatusDyn.xml";

/// The values of `StatusCategory` that say what a printer does. It may list several, of which the first here counts.
const STATUSES: [(&str, Status); 8] = [
    ("jamInPrinter", Status::Stopped),
    ("closeDoorOrCover", Status::Stopped),
    ("hardError", Status::Stopped),
    ("processing", Status::Printing),
    ("copying", Status::Printing),
    ("initializing", Status::Warmup),
    ("ready", Status::Idle),
    ("inPowerSave", Status::Idle),
];

/// The values that are conditions, in the order of [`Condition`]. A printer with an empty tray may have another.
const CONDITIONS: [(&str, Condition); 5] = [
    ("closeDoorOrCover", Condition::DoorOpen),
    ("jamInPrinter", Condition::Jammed),
    ("cartridgeMissing", Condition::MarkerSupplyMissing),
    ("outputBinFull", Condition::OutputFull),
    ("trayEmptyOrOpen", Condition::InputTrayEmpty),
];

pub(super) fn paths() -> Vec<&'static str> {
    let of_parser = ews::hp_ledm().pages.iter().flat_map(|spec| spec.paths).copied();
    of_parser.chain([STATUS_PATH]).collect()
}

/// The reading of these texts by their paths; `None` if they have no data.
pub(super) async fn reading(mut texts: BTreeMap<String, String>) -> Option<Reading> {
    let parser = ews::hp_ledm();
    let mut pages = Vec::new();
    for (spec_index, spec) in parser.pages.iter().enumerate() {
        for path in spec.paths {
            pages.extend(texts.remove_entry(*path).map(|(path, text)| EwsPage { spec_index, path, text }));
        }
    }

    let mut reading = parse_pages(parser, pages).await;
    if let Some(page) = texts.get(STATUS_PATH) {
        read_status(page, &mut reading);
    }

    reading.via = vec![Via::Http, Via::Usb];
    (ews::has_data(&reading) || reading.status.is_some()).then_some(reading)
}

fn read_status(page: &str, reading: &mut Reading) {
    let page = markup::repair_xml(page);
    let Ok(document) = markup::xml(&page) else { return };
    let elements = document.descendants().filter(|node| node.tag_name().name() == "StatusCategory");
    let words: Vec<&str> = elements.filter_map(|node| node.text()).map(str::trim).collect();
    if words.is_empty() {
        return;
    }

    reading.status = STATUSES.into_iter().find(|(word, _)| words.contains(word)).map(|(_, status)| status);
    if reading.status.is_some() {
        reading.sources.insert("status".to_owned(), STATUS_PATH.to_owned());
    }

    let conditions = CONDITIONS.into_iter().filter(|(word, _)| words.contains(word));
    reading.conditions = conditions.map(|(_, condition)| condition).collect();
    reading.sources.insert("conditions".to_owned(), STATUS_PATH.to_owned());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledm_status_is_the_worst_known_category_and_an_unknown_one_gives_none() {
        let read = |words: &[&str]| {
            let mut page = String::from("<d:ProductStatusDyn xmlns:d='urn:d' xmlns:c='urn:c'>");
            for word in words {
                page += &format!("<d:Status><c:StatusCategory>{word}</c:StatusCategory></d:Status>");
            }
            page += "</d:ProductStatusDyn>";

            let mut reading = Reading::default();
            read_status(&page, &mut reading);
            (reading.status, reading.conditions)
        };

        assert_eq!(read(&["inPowerSave", "genuineHP"]), (Some(Status::Idle), vec![]));
        assert_eq!(read(&["ready", "jamInPrinter"]), (Some(Status::Stopped), vec![Condition::Jammed]));
        assert_eq!(read(&["trayEmptyOrOpen"]), (None, vec![Condition::InputTrayEmpty]));
        assert_eq!(read(&["genuineHP"]), (None, vec![]));
    }
}

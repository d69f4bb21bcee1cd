//! Conditions from printer-state-reasons: the keywords of RFC 8011 section 5.4.12, and those that PWG 5100.9 derives from
//! the Printer MIB's alert codes. The latter mean what they do in `mib::alert_table`.

use quire_proto::reading::Condition;

/// The condition for a keyword with the suffix `-report`, `-warning` or `-error`. One without a suffix is an error. Only
/// an error stops the printer, so any other empty tray is one of several.
pub(super) fn condition(reason: &str) -> Option<Condition> {
    let suffixes = ["-report", "-warning", "-error"];
    let word = suffixes.iter().find_map(|suffix| reason.strip_suffix(suffix)).unwrap_or(reason);
    let is_error = !reason.ends_with("-report") && !reason.ends_with("-warning");

    Some(match word {
        "media-low" | "input-media-supply-low" => Condition::LowPaper,
        "media-empty" | "media-needed" | "input-media-supply-empty" if is_error => Condition::NoPaper,
        "media-empty" | "media-needed" | "input-media-supply-empty" => Condition::InputTrayEmpty,
        "input-tray-missing" | "input-media-tray-missing" => Condition::InputTrayMissing,

        "output-tray-missing" | "output-media-tray-missing" => Condition::OutputTrayMissing,
        "output-area-almost-full" | "output-media-tray-almost-full" => Condition::OutputNearFull,
        "output-area-full" | "output-media-tray-full" => Condition::OutputFull,

        "toner-low"
        | "marker-supply-low"
        | "marker-supply-almost-empty"
        | "marker-toner-almost-empty"
        | "marker-ink-almost-empty"
        | "marker-print-ribbon-almost-empty" => Condition::LowToner,
        "toner-empty"
        | "marker-supply-empty"
        | "marker-toner-empty"
        | "marker-ink-empty"
        | "marker-print-ribbon-empty" => Condition::NoToner,
        "marker-supply-missing"
        | "marker-toner-cartridge-missing"
        | "marker-toner-missing"
        | "marker-ink-missing" => Condition::MarkerSupplyMissing,
        "marker-waste-almost-full"
        | "marker-waste-toner-receptacle-almost-full"
        | "marker-waste-ink-receptacle-almost-full" => Condition::WasteNearFull,
        "marker-waste-full" | "marker-waste-toner-receptacle-full" | "marker-waste-ink-receptacle-full" => {
            Condition::WasteFull
        }
        "opc-near-eol" | "marker-opc-life-almost-over" => Condition::DrumNearEnd,
        "opc-life-over" | "marker-opc-life-over" => Condition::DrumEnd,

        "marker-fuser-under-temperature" | "marker-fuser-over-temperature" if is_error => {
            Condition::ServiceRequested
        }
        _ => return subunit_condition(word, is_error),
    })
}

/// The keywords that exist for each subunit and finisher, such as `stapler-jam`.
fn subunit_condition(word: &str, is_error: bool) -> Option<Condition> {
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| word.ends_with(ending));
    let failures = ["-unrecoverable-failure", "-motor-failure", "-timing-failure", "-thermistor-failure"];

    if ends_with(&["-jam"]) {
        Some(Condition::Jammed)
    } else if ends_with(&["cover-open", "door-open", "interlock-open"]) {
        Some(Condition::DoorOpen)
    } else {
        (is_error && ends_with(&failures)).then_some(Condition::ServiceRequested)
    }
}

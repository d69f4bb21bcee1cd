//! Recognition of print controllers: a second SNMP agent that answers for a press, with its serial number.
//!
//! A controller (Fiery, Creo, Konica Minolta's IC series and others) counts only the jobs that pass through
//! it, so its counters fall behind those of the press's own agent, the *engine*. Diverging counters and
//! another model name would otherwise make it a second machine. `billed_agent` decides whose counters count.
//!
//! A controller is recognised only by its name. Counters cannot tell it from a second machine that shares the
//! serial number and prints less.

use quire_proto::reading::Facts;

use crate::identity::evidence::{models_agree, normalize_model};
use crate::identity::{CONCURRENT_WINDOW_MS, Face, MAX_GAP_SEQUENTIAL};

/// Product names of controllers, in the model or in sysDescr.
const PRODUCTS: [&str; 12] = [
    "colorpass",
    "creo",
    "docusp",
    "efi",
    "ffps",
    "fiery",
    "freeflow",
    "imagepass",
    "micropress",
    "prismasync",
    "spire",
    "totalflow",
];

/// Words that name a controller only in the model. In sysDescr, engines use them for their own boards.
const MODEL_WORDS: [&str; 5] = ["controller", "dfe", "rip", "server", "svr"];

/// Makers of controllers for other makers' presses, as in [`Face::vendor`].
const MAKERS: [&str; 7] = ["creo", "efi", "electronics", "fiery", "kodak", "oce", "océ"];

/// For a print controller, the normalised model of the press that it names; empty if it names none. `None`
/// for any other agent.
pub fn press_model(facts: &Facts) -> Option<String> {
    let model = words(facts.model.as_deref());
    let press = match (0..model.len()).find(|n| begins_model_name(&model[*n..])) {
        Some(name_start) => model[..name_start].concat(),
        None => {
            let descr = words(facts.sys_descr.as_deref());
            let name_start = (0..descr.len()).find(|n| begins_product_name(&descr[*n..]))?;

            // In "Fiery X3eTY 35C-KM", what follows the name is the controller's own model.
            let model = model.concat();
            let is_own_model = descr[name_start..].concat().contains(model.as_str());
            if is_own_model { String::new() } else { model }
        }
    };

    // Without a number it is only a maker or a product line.
    let has_number = press.contains(|c: char| c.is_ascii_digit());
    Some(if has_number { press } else { String::new() })
}

pub fn is_controller(facts: &Facts) -> bool {
    press_model(facts).is_some()
}

/// Whether `other` is known not to be the `controller`: it reports the field that identifies the controller (model or
/// sysDescr), names no controller, and does not have the controller's MAC address.
pub(crate) fn is_engine_beside(other: &Facts, controller: &Facts) -> bool {
    let model = words(controller.model.as_deref());
    let is_named_by_model = (0..model.len()).any(|n| begins_model_name(&model[n..]));
    let reports_field = if is_named_by_model { other.model.is_some() } else { other.sys_descr.is_some() };
    let shares_card = other.mac.is_some() && other.mac == controller.mac;

    reports_field && !is_controller(other) && !shares_card
}

/// Whether `controller` can be the print controller of `engine`, given that both show one serial number.
pub fn can_drive(controller: &Face, engine: &Face) -> bool {
    let Some(press) = &controller.controller_of else { return false };
    if engine.controller_of.is_some() {
        return false;
    }

    let is_its_press = match (press.as_str(), &controller.vendor, &engine.vendor) {
        ("", Some(maker), Some(other)) => maker == other || MAKERS.contains(&maker.as_str()),
        ("", ..) => true,
        _ => engine.models.iter().chain([&engine.model]).any(|model| name_same_press(press, model)),
    };
    is_its_press && !is_ahead(controller, engine)
}

/// Whether a controller had counted more than the engine had at the same time or later.
fn is_ahead(controller: &Face, engine: &Face) -> bool {
    let Some((controller_lowest, _)) = controller.total else { return false };
    let Some((_, engine_highest)) = engine.total else { return false };

    let (controller_first_ms, _) = controller.seen;
    let (_, engine_last_ms) = engine.seen;
    let engine_was_read_since = controller_first_ms <= engine_last_ms.saturating_add(CONCURRENT_WINDOW_MS);

    engine_was_read_since
        && engine_highest > 0
        && engine_highest.saturating_add(MAX_GAP_SEQUENTIAL) < controller_lowest
}

/// Whether two normalised models agree or share a model number. A controller may name a whole series.
fn name_same_press(one: &str, other: &str) -> bool {
    let numbers = |model| str::split(model, |c: char| !c.is_ascii_digit()).filter(|number| number.len() > 1);
    models_agree(one, other)
        || numbers(one).any(|number| numbers(other).any(|other_number| other_number == number))
}

/// A controller's face, and the faces that can be its engine, as indices.
pub(super) struct ControllerMatch {
    pub(super) controller: usize,
    pub(super) engines: Vec<usize>,
}

/// Takes the controllers out of `members`, the faces that show one serial number. A controller without a possible
/// engine stays, and is judged like every other face.
pub(super) fn take_controllers(faces: &[Face], members: &mut Vec<usize>) -> Vec<ControllerMatch> {
    // A face is a controller's if it, or another face of its card, is marked as one.
    let marked: Vec<usize> = members.iter().copied().filter(|n| faces[*n].controller_of.is_some()).collect();
    let marked_on_card =
        |n: usize| marked.iter().copied().filter(move |other| share_card(&faces[n], &faces[*other]));
    let engines: Vec<usize> =
        members.iter().copied().filter(|n| marked_on_card(*n).next().is_none()).collect();

    let mut taken = Vec::new();
    members.retain(|n| {
        let is_driven =
            |engine: &usize| marked_on_card(*n).any(|marked| can_drive(&faces[marked], &faces[*engine]));
        let driven: Vec<usize> = engines.iter().copied().filter(is_driven).collect();
        if driven.is_empty() {
            return true;
        }

        taken.push(ControllerMatch { controller: *n, engines: driven });
        false
    });
    taken
}

/// Whether two faces are the same or have the same MAC address. An interrupted read may lack the controller's name.
fn share_card(one: &Face, other: &Face) -> bool {
    one.key == other.key || (one.mac.is_some() && one.mac == other.mac)
}

/// The runs of letters and digits in a text, in lowercase.
fn words(text: Option<&str>) -> Vec<String> {
    let words = text.unwrap_or_default().split(|c: char| !c.is_alphanumeric());
    words.filter(|word| !word.is_empty()).map(normalize_model).collect()
}

/// Whether the words begin with a product name, or with Konica Minolta's `IC-607`.
fn begins_product_name(words: &[String]) -> bool {
    words.first().is_some_and(|word| PRODUCTS.contains(&word.as_str())) || begins_code(words, "ic", 3)
}

/// Whether the words of a model begin with a controller's name.
fn begins_model_name(words: &[String]) -> bool {
    let [word, rest @ ..] = words else { return false };
    let next = rest.first().map_or("", String::as_str);

    let is_series = match word.as_str() {
        // Xerox: EX 180, EX-i C70, EX-P 3100.
        "ex" => matches!(next, "i" | "p" | "c") || next.contains(|c: char| c.is_ascii_digit()),
        // Sharp: MX-PE14.
        "mx" => begins_code(rest, "pe", 1),
        // Ricoh: E-43A, EB-34. Written without a hyphen, these are printers of other makers.
        "e" | "eb" => begins_code(words, word, 2),
        // Toshiba: GA-1300.
        "ga" => begins_code(words, word, 4),
        word => MODEL_WORDS.contains(&word),
    };
    is_series || begins_product_name(words)
}

/// Whether the words begin with `letters` and at least `digits` digits, as one word or as two.
fn begins_code(words: &[String], letters: &str, digits: usize) -> bool {
    let number = match words.first().and_then(|word| word.strip_prefix(letters)) {
        Some("") => words.get(1).map_or("", String::as_str),
        rest => rest.unwrap_or_default(),
    };
    number.bytes().take_while(u8::is_ascii_digit).count() >= digits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn press(model: &str, descr: &str) -> Option<String> {
        let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        press_model(&Facts { model: text(model), sys_descr: text(descr), ..Facts::default() })
    }

    #[test]
    fn print_controller_is_recognised_by_name_and_yields_the_model_of_its_press() {
        for (model, descr, wanted) in [
            ("KONICA MINOLTA AccurioPrint C4065 IC-607", "", "konicaminoltaaccurioprintc4065"),
            ("bizhub PRESS C1070 IC602A", "", "bizhubpressc1070"),
            ("Fiery X3eTY 35C-KM", "", ""),
            ("X3eTY 35C-KM", "Fiery X3eTY 35C-KM", ""),
            ("bizhub C450", "Fiery X3eTY 50_45C-KM", "bizhubc450"),
            ("", "Fiery PRO80 80C-KM", ""),
            ("Xerox EX-i 180 Print Server", "", ""),
            ("Xerox Versant 180 EX 180", "", "xeroxversant180"),
            ("Xerox Versant 4100", "Xerox FreeFlow Print Server", "xeroxversant4100"),
            ("Creo CX700", "", ""),
            ("Canon imagePRESS C910 PRISMAsync", "", "canonimagepressc910"),
            ("Canon iR-ADV C5560 imagePASS-P2", "", "canoniradvc5560"),
            ("Canon imagePRESS Server G250", "", ""),
            ("RICOH Pro C5300S E-46A", "", "ricohproc5300s"),
            ("RICOH Pro C7200 Color Controller", "", "ricohproc7200color"),
            ("SHARP MX-PE14", "", ""),
            ("TOSHIBA GA-1300", "", ""),
        ] {
            assert_eq!(press(model, descr).as_deref(), Some(wanted), "{model} / {descr}");
        }
    }

    #[test]
    fn ordinary_printers_are_not_taken_for_external_print_controllers() {
        for (model, descr) in [
            ("KONICA MINOLTA AccurioPrint C4065", "KONICA MINOLTA AccurioPrint C4065"),
            ("WF-C5790 Series", "EPSON Built-in 11b/g/n & 10/100 Print Server"),
            ("Xerox Versant 180 Press", "Xerox Versant 180; Controller 1.57, IOT 64.1"),
            ("Lexmark E260dn", ""),
            ("TOSHIBA e-STUDIO3515AC", ""),
            ("RICOH Pro 907EX", ""),
            ("SHARP MX-3071", ""),
            ("Graphic 607", ""),
            ("", ""),
        ] {
            assert_eq!(press(model, descr), None, "{model} / {descr}");
        }
    }

    #[test]
    fn controller_drives_a_press_of_its_series_or_maker_but_no_other_controller() {
        let engine =
            Face { vendor: Some("xerox".into()), model: "versant180press".into(), ..Face::default() };
        let controller = |press: &str| Face { controller_of: Some(press.into()), ..engine.clone() };

        for (press, drives) in [("", true), ("versant", true), ("xerox180", true), ("xerox280", false)] {
            assert_eq!(can_drive(&controller(press), &engine), drives, "{press}");
        }
        assert!(!can_drive(&controller(""), &controller("")));
    }

    #[test]
    fn reading_without_the_controllers_name_is_the_controllers_if_it_has_its_mac() {
        let facts = |model: &str, mac: &str| Facts {
            model: Some(model.into()),
            mac: mac.parse().ok(),
            ..Facts::default()
        };
        let fiery = facts("Fiery X3", "00:20:6b:00:00:01");
        assert!(is_engine_beside(&facts("C450", "00:20:6b:00:00:02"), &fiery));
        assert!(!is_engine_beside(&facts("C450", "00:20:6b:00:00:01"), &fiery));

        for (mac, engines) in [(Some("mac:A"), vec![2]), (None, vec![1, 2])] {
            let unnamed = Face { key: "unnamed".into(), mac: mac.map(str::to_owned), ..Face::default() };
            let named = Face { key: "named".into(), controller_of: Some(String::new()), ..unnamed.clone() };
            let mut members = vec![0, 1, 2];

            take_controllers(&[named, unnamed, Face::default()], &mut members);
            assert_eq!(members, engines);
        }
    }
}

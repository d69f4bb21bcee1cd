//! Parsers for HP's pages.
//!
//! They cover LEDM (`/DevMgmt/*.xml`, most models since about 2009) and the product information of older
//! models. The profile `hp-cdm` reads the JSON documents of newer models, and has the same rules for supplies. The
//! tests in `script::page_readers` give each case to both.

use quire_proto::reading::{SupplyKind, SupplyState};
use roxmltree::Node;

use super::super::markup;
use super::{COLOR, COPIES, DUPLEX, FAXES, MONO, PRINTS, SCANS, TOTAL};
use super::{EwsPage, EwsPageSpec, EwsParser, PageSupply, ReadingBuilder, color_of_code, number};

pub(super) static LEDM: EwsParser = EwsParser {
    id: "hp-ledm",
    brands: &["HP"],
    pages: &[
        EwsPageSpec::plain(&["/DevMgmt/ProductConfigDyn.xml"]),
        EwsPageSpec::plain(&["/DevMgmt/ProductUsageDyn.xml"]),
        EwsPageSpec::plain(&["/DevMgmt/ConsumableConfigDyn.xml"]),
    ],
    parse: read_ledm,
};

pub(super) static PRODUCT_INFORMATION: EwsParser = EwsParser {
    id: "hp-product-information",
    brands: &["HP"],
    pages: &[EwsPageSpec::plain(&["/hp/device/product_information.xml"])],
    parse: read_product_information,
};

/// The direct children with this local name. Deeper elements describe something else: a consumable has a
/// `TotalImpressions` of its own.
fn children<'a, 'd: 'a>(node: Node<'a, 'd>, name: &'a str) -> impl Iterator<Item = Node<'a, 'd>> {
    node.children().filter(move |child| child.is_element() && child.tag_name().name() == name)
}

fn child<'a, 'd: 'a>(node: Node<'a, 'd>, path: &[&'a str]) -> Option<Node<'a, 'd>> {
    path.iter().try_fold(node, |node, name| children(node, name).next())
}

fn child_text<'a, 'd: 'a>(node: Node<'a, 'd>, path: &[&'a str]) -> Option<&'a str> {
    child(node, path)?.text().map(str::trim).filter(|text| !text.is_empty())
}

fn read_ledm(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        let text = markup::repair_xml(&page.text);
        let Ok(document) = markup::xml(&text) else { continue };
        let root = document.root_element();
        builder.set_source(&page.path);
        match root.tag_name().name() {
            "ProductConfigDyn" => read_config(root, builder),
            "ProductUsageDyn" => read_usage(root, builder),
            "ConsumableConfigDyn" => read_consumables(root, builder),
            _ => {}
        }
    }
}

fn read_config(root: Node<'_, '_>, builder: &mut ReadingBuilder) {
    let Some(product) = child(root, &["ProductInformation"]) else { return };
    let settings = child(root, &["ProductSettings"]);

    builder.model(child_text(product, &["MakeAndModel"]).unwrap_or_default());
    builder.serial(child_text(product, &["SerialNumber"]).unwrap_or_default());
    builder.firmware(child_text(product, &["Version", "Revision"]).unwrap_or_default());
    if let Some(settings) = settings {
        builder.asset(child_text(settings, &["AssetNumber"]).unwrap_or_default());
        builder.location(child_text(settings, &["DeviceInformation", "DeviceLocation"]).unwrap_or_default());
    }
}

fn read_usage(root: Node<'_, '_>, builder: &mut ReadingBuilder) {
    if let Some(printer) = child(root, &["PrinterSubunit"]) {
        let count = |name| child_text(printer, &[name]).and_then(number);
        builder.count(TOTAL, count("TotalImpressions"));
        builder.count(MONO, count("MonochromeImpressions"));
        builder.count(COLOR, count("ColorImpressions"));
        builder.count(DUPLEX, count("DuplexSheets"));
    }

    for (counter, unit) in [
        (PRINTS, "PrintApplicationSubunit"),
        (COPIES, "CopyApplicationSubunit"),
        (FAXES, "FaxApplicationSubunit"),
    ] {
        builder.count(counter, child_text(root, &[unit, "TotalImpressions"]).and_then(number));
    }

    if let Some(scanner) = child(root, &["ScannerEngineSubunit"]) {
        let count = |name| child_text(scanner, &[name]).and_then(number);
        let parts = [count("AdfImages"), count("FlatbedImages")];
        let sum = parts.iter().any(Option::is_some).then(|| parts.iter().flatten().sum());
        builder.count(SCANS, count("ScanImages").or(sum));
    }
}

fn read_consumables(root: Node<'_, '_>, builder: &mut ReadingBuilder) {
    let has_tanks = children(root, "ConsumableInfo").any(|info| type_of(info) == "inkTank");
    for info in children(root, "ConsumableInfo") {
        match kind_of(type_of(info), has_tanks) {
            Some(kind) => read_consumable(info, kind, builder),
            None => builder.skip_supply(),
        }
    }

    if builder.has_only_black(SupplyKind::Toner) {
        builder.black_only();
    }
}

fn type_of<'a, 'd: 'a>(info: Node<'a, 'd>) -> &'a str {
    child_text(info, &["ConsumableTypeEnum"]).unwrap_or_default()
}

/// The kind of a supply's type, or `None` for a print head. On a model with tanks, the "cartridges" are its print heads.
fn kind_of(supply_type: &str, has_tanks: bool) -> Option<SupplyKind> {
    const KINDS: [(&str, SupplyKind); 8] = [
        ("waste", SupplyKind::WasteToner),
        ("collection", SupplyKind::WasteToner),
        ("drum", SupplyKind::Drum),
        ("fuser", SupplyKind::Fuser),
        ("transfer", SupplyKind::Transfer),
        ("maintenance", SupplyKind::MaintenanceKit),
        ("toner", SupplyKind::Toner),
        ("ink", SupplyKind::Ink),
    ];

    let supply_type = supply_type.to_ascii_lowercase();
    if supply_type.contains("printhead") || has_tanks && supply_type == "inkcartridge" {
        return None;
    }

    let known = KINDS.iter().find(|(word, _)| supply_type.contains(word));
    Some(known.map_or(SupplyKind::Other, |(_, kind)| *kind))
}

/// The worst of what the device's two states and the percentage say. `None` leaves it to the percentage.
fn state_of(states: [Option<&str>; 2], percent: Option<u8>) -> Option<SupplyState> {
    let says = |words: &[&str]| states.iter().flatten().any(|state| words.contains(state));

    if percent == Some(0) || says(&["empty", "out", "outOfSupply", "depleted"]) {
        return Some(SupplyState::Empty);
    }
    if says(&["low", "veryLow"]) {
        return Some(SupplyState::Low);
    }
    (percent.is_none() && says(&["ok", "newGenuineHP", "used"])).then_some(SupplyState::Ok)
}

fn read_consumable(info: Node<'_, '_>, kind: SupplyKind, builder: &mut ReadingBuilder) {
    let level_state = child_text(info, &["ConsumableLifeState", "MeasuredQuantityState"]);
    let supply_state = child_text(info, &["ConsumableLifeState", "ConsumableState"]);
    // A device that cannot measure a cartridge says 0 %.
    let is_level = |percent: &u8| *percent <= 100 && (*percent > 0 || level_state != Some("unknown"));
    let percent = child_text(info, &["ConsumablePercentageLevelRemaining"]);
    let percent = percent.and_then(|text| text.parse().ok()).filter(is_level);
    let state = state_of([level_state, supply_state], percent);

    let code = child_text(info, &["ConsumableLabelCode"]).unwrap_or_default();
    let color = color_of_code(code);
    let label = match (kind, color) {
        (SupplyKind::Toner, Some(color)) => format!("Toner {}", capitalize(color)),
        (SupplyKind::Ink, Some(color)) => format!("Ink {}", capitalize(color)),
        (SupplyKind::Drum, _) => "Imaging drum".to_owned(),
        _ => child_text(info, &["ConsumableFamilyName"]).unwrap_or(code).to_owned(),
    };
    let part_number = child_text(info, &["ProductNumber"]).unwrap_or_default();
    builder.supply(PageSupply { name: &format!("{label} {part_number}"), kind, color, percent, state });
}

fn capitalize(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|first| first.to_ascii_uppercase().to_string() + letters.as_str()).unwrap_or_default()
}

fn read_product_information(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        let text = markup::repair_xml(&page.text);
        let Ok(document) = markup::xml(&text) else { continue };
        let root = document.root_element();
        if root.tag_name().name() != "ProductInformation" {
            continue;
        }

        builder.set_source(&page.path);
        builder.model(child_text(root, &["ProductName"]).unwrap_or_default());
        builder.serial(child_text(root, &["ProductSerialNumber"]).unwrap_or_default());
        builder.firmware(child_text(root, &["FirmwareDatecode"]).unwrap_or_default());
        builder.mac(child_text(root, &["HardwareAddress"]).unwrap_or_default());
    }
}

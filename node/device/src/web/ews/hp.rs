//! Parsers for HP's pages.
//!
//! They cover LEDM (`/DevMgmt/*.xml`, most models since about 2009) and the product information of older
//! models.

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
            "ConsumableConfigDyn" => {
                for info in children(root, "ConsumableInfo") {
                    read_consumable(info, builder);
                }
                if builder.has_only_black(SupplyKind::Toner) {
                    builder.black_only();
                }
            }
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

fn read_consumable(info: Node<'_, '_>, builder: &mut ReadingBuilder) {
    let code = child_text(info, &["ConsumableLabelCode"]).unwrap_or_default();
    let kind = match child_text(info, &["ConsumableTypeEnum"]).unwrap_or_default() {
        "toner" | "tonerCartridge" => SupplyKind::Toner,
        "ink" | "inkCartridge" | "inkTank" => SupplyKind::Ink,
        "imageDrum" | "drum" => SupplyKind::Drum,
        "fuser" | "fuserKit" => SupplyKind::Fuser,
        "transferBelt" | "transferKit" | "transferUnit" => SupplyKind::Transfer,
        "maintenanceKit" => SupplyKind::MaintenanceKit,
        "wasteToner" | "tonerCollectionUnit" => SupplyKind::WasteToner,
        _ => SupplyKind::Other,
    };

    let state = match child_text(info, &["ConsumableLifeState", "ConsumableState"]).unwrap_or_default() {
        "ok" | "newGenuineHP" | "used" => Some(SupplyState::Ok),
        "low" | "veryLow" => Some(SupplyState::Low),
        "empty" | "out" | "outOfSupply" => Some(SupplyState::Empty),
        _ => None,
    };
    let percent =
        child_text(info, &["ConsumablePercentageLevelRemaining"]).and_then(|text| text.parse().ok());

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

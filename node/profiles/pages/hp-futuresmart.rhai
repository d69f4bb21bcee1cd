//! name: hp-futuresmart
//! version: 5
//! pages: hp
//! about: The usage and supplies pages of HP's Enterprise and Managed models, whose values have element ids.
//! about: Impressions are added up from the tables by paper size, because the table of equivalents counts a large sheet twice.
//! about: Faxes have no such table on some models; they are then taken from the equivalents.

const USAGE = "/hp/device/InternalPages/Index?id=UsagePage";
const SUPPLIES = "/hp/device/InternalPages/Index?id=SuppliesStatus";

// The English name of a function. `names` has those that the page itself translates.
fn in_english(name, names) {
    if name in names { return names[name]; }
    for pair in [["fax", "Fax"], ["copy", "Copy"], ["print", "Print"]] {
        if means(name, pair[0]) { return pair[1]; }
    }
    name
}

// A sum with one more value. Once a value is unreadable, the sum is `()`: it would be only a part.
fn plus(sums, key, value) {
    if !(key in sums) { return value; }
    if sums[key] == () || value == () { () } else { sums[key] + value }
}

// One column of the tables by size, whose ids end in FUNCTION.SIZE.COLUMN: its sum by function, and that of large sizes.
fn column(doc, name, names) {
    let sums = #{ functions: #{} };
    for cell in doc.select(`[id^='UsagePage.ImpressionsByMediaSizeTable.'][id$='.${name}']`) {
        let parts = cell.attributes.id.split(".");
        let value = count(cell.text);
        if cell.text in ["", "-", "--", "N/A"] || parts.len() < 5 || parts[2] == "Total" || parts[-2] == "Total" { continue; }
        let key = in_english(parts[2], names);
        sums.functions[key] = plus(sums.functions, key, value);
        let size = parts[-2].to_lower();
        if ["a3", "ra3", "sra3", "11x17", "12x18", "ledger", "tabloid"].contains(size) {
            sums.large = plus(sums, "large", value);
        }
    }
    sums
}

// The whole part of `1,234.5` or `1.234,5`.
fn whole(text) {
    if text == () { return (); }
    count(text) ?? count(text.sub_string(0, text.len() - 2))
}

// All impressions of a column; `faxes` are added where the tables by size leave them out.
fn impressions(sums, faxes) {
    let functions = sums.functions;
    if functions.is_empty() || () in functions.values() { return (); }

    // In an unknown language, a third function is taken to be the fax.
    let has_faxes = "Fax" in functions || (functions.len() > 2 && !("Print" in functions));
    let sum = if has_faxes { 0 } else { faxes ?? 0 };
    for value in functions.values() { sum += value; }
    sum
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

let usage = http_get(USAGE);
if usage.status != 200 || !usage.body.contains("UsagePage.") { return; }
let doc = html(usage.body);

let cells = #{};
let wanted = "[id^='UsagePage.DeviceInformation.'], [id^='UsagePage.EquivalentImpressionsTable.Fax.'], "
    + "[id='UsagePage.ScanCountsDestinationTable.GrandTotal.Value']";
for cell in doc.select(wanted) {
    let parts = cell.attributes.id.split(".");
    cells[parts[-1]] = cell.text;
}
set_fact("model", cells.ProductName, USAGE);
set_fact("serial", cells.DeviceSerialNumber, USAGE);
set_meter("scans", whole(cells.Value), USAGE);

// The ids of the tables by size have each function in the page's language. Those of the equivalents are English.
let names = #{};
for cell in doc.select("[id^='UsagePage.EquivalentImpressionsTable.'][id$='.Text']") {
    names[cell.text.split(".")[0]] = cell.attributes.id.split(".")[2];
}

let all = column(doc, "Total", names);
let black = column(doc, "Monochrome", names);
let color = column(doc, "Color", names);
let total = impressions(all, whole(cells.Total));
set_meter("total", total, USAGE);
set_meter("mono", impressions(black, whole(cells.Monochrome)), USAGE);
set_meter("color", impressions(color, whole(cells.Color)), USAGE);
set_meter("large", all.large, USAGE);
set_meter("large_mono", black.large, USAGE);
set_meter("large_color", color.large, USAGE);
set_meter("prints", all.functions.Print, USAGE);
set_meter("copies", all.functions.Copy, USAGE);
set_meter("faxes", if "Fax" in all.functions { all.functions.Fax } else { whole(cells.Total) }, USAGE);

// A colour LaserJet says so in its name, and has columns for colour.
let model = (cells.ProductName ?? "").to_lower();
let color_cells = doc.select("[id^='UsagePage.'][id*='Impressions'][id*='Color']");
if total != () && model.contains("laserjet") && !means(model, "color") && color_cells.is_empty() { black_only(USAGE); }

// A device that never serves its supplies keeps its counters.
let status = #{};
try { status = http_get(SUPPLIES); } catch (error) { log(`${SUPPLIES}: ${error}`); }
if status.status != 200 { return; }
let kinds = [["Drum", "drum"], ["Cartridge", "toner"], ["Fuser", "fuser"], ["Transfer", "transfer"], ["Maintenance", "maintenance-kit"]];
let cartridges = [];
for cell in html(status.body).select("[id$='-Header_Level']") {
    let name = cell.attributes.id.split("-")[0];
    if name.ends_with("1") { name.pop(); }
    let kind = ();
    for pair in kinds { if kind == () && name.contains(pair[0]) { kind = pair[1]; } }
    let colorant = ();
    for word in ["Black", "Cyan", "Magenta", "Yellow"] { if name.starts_with(word) { colorant = word.to_lower(); } }
    if kind == "toner" { cartridges.push(colorant); }
    if kind == "toner" && (cells.ProductName ?? "").contains("PageWide") { kind = "ink"; }
    // A low supply shows `<10%` in place of its level.
    let state = if cell.text.starts_with("<10%") { "low" } else { () };
    supply(#{ name: name, kind: kind ?? "other", color: colorant, percent: percentage(cell.text), state: state, source: SUPPLIES });
}
// The supplies page lists every cartridge: a printer with a black one alone prints no colour.
if cartridges == ["black"] { black_only(SUPPLIES); }

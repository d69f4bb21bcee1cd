//! name: xerox-centreware
//! version: 3
//! pages: xerox
//! about: CentreWare Internet Services, on the WorkCentre, PrimeLink, DocuCentre, ApeosPort and DocuPrint models that Fuji Xerox built.
//! about: Scripts write every table of these pages, from arrays whose layout differs by model, so serial number and supplies need Chromium.
//! about: The array of counters has its labels, and is read without it. Other languages than English give only scans, large and two-sided pages.

const COUNTERS = "/prcnt.htm";
const GENERAL = "/stgen.htm";
const DESCRIPTION = "/prdsc.htm";
const SUPPLIES = "/stsply.htm";

// The table rows of a page after its scripts have run; none where no node has a browser that works.
fn rendered_rows(path) {
    let shown = ();
    try {
        shown = page(path);
    } catch (error) {
        let why = `${error}`;
        // A browser that is only busy must not make the device lose its serial number for one read.
        let is_lasting = why.contains("switched off") || why.contains("not installed") || why.contains("does not work here");
        if !is_lasting { throw error; }
        log(why);
    }
    if shown == () || shown.status != 200 { [] } else { html(shown.html).rows("tr") }
}

// The items of the flat array `var NAME=[...]`, without quotes.
fn items(text, name) {
    let at = text.index_of(`var ${name}=[`);
    if at < 0 { return []; }
    let inside = text.sub_string(at + name.len() + 6, 8000).split("]")[0];
    inside.replace("'", "");
    inside.split(",")
}

fn key_of(label) {
    let key = label.to_lower();
    key.replace("colour", "color");
    key.replace(":", "");
    key.trim();
    key
}

// The sum of those of the labels that are there.
fn sum(counts, labels) {
    let found = ();
    for label in labels { if label in counts { found = (found ?? 0) + counts[label]; } }
    found
}

fn says(label, words) { words.some(|word| label.contains(word)) }

// The count of the only label with one of `words` and none of `unwanted`. Of several, that of their total, or of black plus colour.
fn count_of(counts, words, unwanted) {
    let found = [];
    for label in counts.keys() { if says(label, words) && !says(label, unwanted) { found.push(label); } }
    let black = found.filter(|label| says(label, ["black", "negro", "noir", "schwarz", "nero", "preto", "zwart"]));
    let color = found.filter(|label| says(label, ["color", "couleur", "farb", "cores", "kleur"]));
    let totals = found.filter(|label| says(label, ["total", "gesamt", "totaal"]) && !(label in black) && !(label in color));
    if totals.len() == 1 { return counts[totals[0]]; }
    if found.len() == 1 && color.is_empty() { return counts[found[0]]; }
    if found.len() == 2 && black.len() == 1 && color.len() == 1 && black != color { return counts[black[0]] + counts[color[0]]; }
    ()
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value, source); } catch {} }

let answer = http_get(COUNTERS);
if answer.status != 200 || !answer.body.contains("var info") { return; }

let counts = #{};
let list = items(answer.body, "info");
for at in 1..list.len() {
    let value = count(list[at]);
    if value != () { counts[key_of(list[at - 1])] = value; }
}
let is_labelled = false;
for label in counts.keys() { if label.ends_with("impressions") { is_labelled = true; } }
if !is_labelled {
    for cells in rendered_rows(COUNTERS) {
        if cells.len() == 2 && count(cells[1]) != () { counts[key_of(cells[0])] = count(cells[1]); }
    }
}

let prints = counts["total printed impressions"] ?? sum(counts, ["black printed impressions", "color printed impressions"]);
let copies = counts["total copied impressions"] ?? sum(counts, ["black copied impressions", "color copied impressions"]);
let faxes = counts["total fax impressions"] ?? counts["fax impressions"]
    ?? sum(counts, ["black fax impressions", "color fax impressions"])
    ?? sum(counts, ["embedded fax impressions", "server fax impressions", "internet fax impressions"]);
let total = counts["total impressions"];
let is_copier_only = copies != () && !counts.keys().some(|label| label.contains("print"));
if total == () && (prints != () || is_copier_only) { total = (prints ?? 0) + (copies ?? 0) + (faxes ?? 0); }

let scanned = ["scan", "escan", "numéris", "digitaliz"];
let two_sided = ["2 sided", "2-sided", "duplex", "dúplex", "seitig", "recto", "caras", "retro", "verso", "zijdig"];
let sheets = ["sheet", "blatt", "blätter", "feuille", "hoja", "fogli", "folha", "vellen"];
let scans = counts["total scanned images"] ?? count_of(counts, scanned, two_sided);
let duplex = count_of(counts, two_sided, scanned);
let large = counts["large impressions"] ?? sum(counts, ["black large impressions", "color large impressions"])
    ?? count_of(counts, ["large", "grand", "groß", "groot", "grote"], scanned + two_sided + sheets);
if (total ?? scans ?? duplex ?? large) == () { return; }
set_meter("total", total, COUNTERS);
set_meter("prints", prints, COUNTERS);
set_meter("copies", copies, COUNTERS);
set_meter("faxes", faxes, COUNTERS);
set_meter("scans", scans, COUNTERS);
set_meter("duplex", duplex, COUNTERS);

if faxes != () { counts["black fax impressions"] = faxes - (counts["color fax impressions"] ?? 0); }
let black = counts["black impressions"] ?? sum(counts, ["black printed impressions", "black copied impressions", "black fax impressions"]);
let color = counts["color impressions"] ?? sum(counts, ["color printed impressions", "color copied impressions", "color fax impressions"]);
// Parts that do not make the total count something else.
if black != () && black + (color ?? 0) == total {
    meter("mono", black, COUNTERS);
    set_meter("color", color, COUNTERS);
}
set_meter("large", large, COUNTERS);
set_meter("large_mono", counts["black large impressions"], COUNTERS);
set_meter("large_color", counts["color large impressions"], COUNTERS);

let general = http_get(GENERAL);
let product = if general.status == 200 { items(general.body, "spcs") } else { [] };
if !product.is_empty() { set_fact("model", product[0], GENERAL); }

for cells in rendered_rows(DESCRIPTION) {
    if cells.len() == 2 && key_of(cells[0]).ends_with("serial number") {
        set_fact("serial", cells[1], DESCRIPTION);
        break;
    }
}

// A supply's row has its name first and its percentage last. Rows that hold whole tables have one cell.
for cells in rendered_rows(SUPPLIES) {
    if cells.len() < 2 || !cells[-1].ends_with("%") { continue; }
    let name = cells[0].to_lower();
    let percent = count(cells[-1].split("%")[0]);
    let kind = if name.contains("drum") { "drum" } else if name.contains("toner") { "toner" } else { () };
    if percent == () || percent > 100 || kind == () || name.contains("waste") { continue; }
    let colorant = ();
    for word in ["black", "cyan", "magenta", "yellow"] { if name.contains(word) { colorant = word; } }
    supply(#{ name: cells[0], kind: kind, color: colorant, percent: percent, source: SUPPLIES });
}

//! name: xerox-centreware
//! version: 6
//! pages: xerox
//! about: CentreWare Internet Services, on the WorkCentre, PrimeLink, DocuCentre, ApeosPort and DocuPrint models that Fuji Xerox built.
//! about: Scripts write every table of these pages, from arrays whose layout differs by model, so serial number and supplies need Chromium.
//! about: The array of counters has its labels, and is read without it. In other languages, its impressions must add up.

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
    for label in labels { if counts[label] != () { found = (found ?? 0) + counts[label]; } }
    found
}

fn means_any(label, terms) {
    for term in terms { if means(label, term) { return true; } }
    false
}

// The count of the only label that means `term` and none of `unwanted`. Of several, that of their total, or of black plus colour.
fn count_of(counts, term, unwanted) {
    let found = [];
    for label in counts.keys() { if means(label, term) && !means_any(label, unwanted) { found.push(label); } }
    let black = found.filter(|label| means(label, "mono"));
    let color = found.filter(|label| means(label, "color"));
    let totals = found.filter(|label| means(label, "total") && !(label in black) && !(label in color));
    if totals.len() == 1 { return counts[totals[0]]; }
    if found.len() == 1 && color.is_empty() { return counts[found[0]]; }
    if found.len() == 2 && black.len() == 1 && color.len() == 1 { return counts[black[0]] + counts[color[0]]; }
    ()
}

// The counts of impressions under their English labels. A label that two rows would get has the count `()`.
fn translated(counts) {
    let english = #{};
    for label in counts.keys() {
        if means_any(label, ["scan", "send", "email", "duplex", "sheets"]) { continue; }
        if means(label, "paper-size") && !means(label, "large") { continue; }
        let mode = if means(label, "mono") { "black" } else if means(label, "color") { "color" } else { "total" };
        let kind = "";
        for pair in [["print", "printed "], ["copy", "copied "], ["fax", "fax "], ["large", "large "]] {
            if means(label, pair[0]) { kind = pair[1]; }
        }
        if kind == "" && mode == "total" && !means(label, "total") { continue; }

        let key = `${mode} ${kind}impressions`;
        english[key] = if key in english { () } else { counts[label] };
    }
    english
}

// The counters that English labels give.
fn impressions(counts) {
    let prints = counts["total printed impressions"] ?? sum(counts, ["black printed impressions", "color printed impressions"]);
    let copies = counts["total copied impressions"] ?? sum(counts, ["black copied impressions", "color copied impressions"]);
    let faxes = counts["total fax impressions"] ?? counts["fax impressions"]
        ?? sum(counts, ["black fax impressions", "color fax impressions"])
        ?? sum(counts, ["embedded fax impressions", "server fax impressions", "internet fax impressions"]);
    let total = counts["total impressions"];
    let is_copier_only = copies != () && !counts.keys().some(|label| label.contains("print"));
    if total == () && (prints != () || is_copier_only) { total = (prints ?? 0) + (copies ?? 0) + (faxes ?? 0); }

    if faxes != () { counts["black fax impressions"] = faxes - (counts["color fax impressions"] ?? 0); }
    let black = counts["black impressions"] ?? sum(counts, ["black printed impressions", "black copied impressions", "black fax impressions"]);
    let color = counts["color impressions"] ?? sum(counts, ["color printed impressions", "color copied impressions", "color fax impressions"]);

    let found = #{ total: total, prints: prints, copies: copies, faxes: faxes };
    // Parts that do not make the total count something else.
    if black != () && black + (color ?? 0) == total {
        found.mono = black;
        found.color = color;
    }
    found
}

// Whether translated labels were understood. One word may mean all impressions or only prints, so the colour modes
// and the functions must both add up, and no row may be ambiguous.
fn adds_up(found, english) {
    if found.mono == () || () in english.values() { return false; }
    if (found.prints ?? found.copies) == () { return found.color != (); }
    found.prints != () && found.prints + (found.copies ?? 0) + (found.faxes ?? 0) == found.total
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

let found = impressions(counts);
let english = counts;
if found.total == () {
    let labels = translated(counts);
    let in_translation = impressions(labels);
    if adds_up(in_translation, labels) {
        found = in_translation;
        english = labels;
    }
}

// A sum that lacks an unreadable row is only a part.
let labels = list.map(|item| key_of(item)) + counts.keys();
for pair in [["prints", "printed impressions"], ["copies", "copied impressions"]] {
    if `total ${pair[1]}` in counts { continue; }
    for mode in ["total", "black", "color"] {
        let label = `${mode} ${pair[1]}`;
        if !(label in labels) || label in counts || (mode == "total" && found[pair[0]] != ()) { continue; }
        found[pair[0]] = ();
        if !("total impressions" in counts) { found += #{ total: (), mono: (), color: () }; }
    }
}

// A black-only model may scan in colour.
let printed = labels.filter(|label| label.ends_with("impressions"));
if printed.some(|label| label.starts_with("black")) && !printed.some(|label| label.contains("color")) { black_only(COUNTERS); }

// Where each destination has a row, the one that names scanning is only a part.
let sent = labels.filter(|label| label.ends_with(" images sent") && !means_any(label, ["fax", "total", "mono", "color", "duplex"]));
let scanned = labels.filter(|label| means(label, "scan") && !means(label, "duplex"));
let is_by_destination = !sent.is_empty() && scanned.all(|label| label in sent);
found.scans = counts["total scanned images"] ?? if is_by_destination { sum(counts, sent) } else { count_of(counts, "scan", ["duplex"]) };
found.duplex = count_of(counts, "duplex", ["scan"]);
found.large = counts["large impressions"] ?? sum(counts, ["black large impressions", "color large impressions"])
    ?? count_of(counts, "large", ["scan", "duplex", "sheets"]);
if (found.total ?? found.scans ?? found.duplex ?? found.large) == () { return; }
found.large_mono = english["black large impressions"];
found.large_color = english["color large impressions"];
for name in ["total", "mono", "color", "prints", "copies", "faxes", "scans", "duplex", "large", "large_mono", "large_color"] {
    set_meter(name, found[name], COUNTERS);
}

let general = http_get(GENERAL);
let product = if general.status == 200 { items(general.body, "spcs") } else { [] };
if !product.is_empty() { set_fact("model", product[0], GENERAL); }

for cells in rendered_rows(DESCRIPTION) {
    if cells.len() == 2 && means(cells[0], "serial") {
        set_fact("serial", cells[1], DESCRIPTION);
        break;
    }
}

// A supply's row has its name first and its percentage last. Rows that hold whole tables have one cell.
for cells in rendered_rows(SUPPLIES) {
    if cells.len() < 2 || !cells[-1].ends_with("%") { continue; }
    let percent = percentage(cells[-1]);
    let kind = supply_kind(cells[0]);
    if percent == () || !(kind in ["toner", "drum"]) { continue; }
    supply(#{ name: cells[0], kind: kind, color: supply_color(cells[0]), percent: percent, source: SUPPLIES });
}

//! name: konica-pagescope
//! version: 4
//! pages: konica
//! about: The counter document of PageScope Web Connection before the i-series, where it is public.

const COUNTERS = "/wcd/system_counter.xml";

// The counts of a list, by their type in lower case.
fn counts_of(doc, list) {
    let types = doc.find(`${list}/Type`);
    let counts = doc.find(`${list}/Count`);
    let found = #{};
    let rows = doc.find(list);
    if !(types.len() in [counts.len(), rows.len()]) { return found; }

    for (kind, at) in types {
        // If a row lacks its count, each count is the rest of its row's text.
        let text = if counts.len() == types.len() { counts[at].text } else { rows[at].text };
        text.replace(kind.text, "");
        let key = kind.text.to_lower();
        // A negative count stands for a mode that the model lacks.
        if !(key in found) && !text.contains("-") { found[key] = count(text); }
    }
    found
}

// The sum of the types that exist, unless one has no count. A type is a colour mode and a size, as in `BwLarge`.
fn sum(lists, modes, size) {
    let found = ();
    for list in lists {
        for mode in modes {
            let value = list[mode + size];
            if value == () && (mode + size) in list { return (); }
            if value != () { found = (found ?? 0) + value; }
        }
    }
    found
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }

let answer = http_get(COUNTERS);
// Without a session, the device sends the browser to its start page, which sets the cookie.
if answer.status == 200 && !answer.body.contains("<TotalCounter>") && answer.body.contains("/wcd/index.html") {
    http_get("/wcd/index.html");
    answer = http_get(COUNTERS);
}
if answer.status != 200 || !answer.body.contains("<TotalCounter>") { return; }

let doc = xml(answer.body);
let totals = counts_of(doc, "TotalCounter");
set_meter("total", totals.total, COUNTERS);
set_meter("duplex", totals.duplextotal, COUNTERS);
set_meter("large", totals.totallarge, COUNTERS);

// Prints and copies each have a list. Some models give no total there, but one for each colour mode.
let prints = counts_of(doc, "PrintCounter");
let copies = counts_of(doc, "CopyCounter");
let colors = ["fullcolor", "bicolor", "monocolor"];
set_meter("prints", prints.total ?? sum([prints], colors + ["bw"], "total"), COUNTERS);
set_meter("copies", copies.total ?? sum([copies], colors + ["bw"], "total"), COUNTERS);

let types = prints.keys() + copies.keys();
let is_black_only = "bwtotal" in types && !types.some(|kind| kind.contains("color"));
if is_black_only { black_only(COUNTERS); }

// The totals also have printed faxes and scans, which are in a third list. On a colour model, they stay unclassified.
let has_third_list = answer.body.contains("<ScanFaxCounter>");
for group in [[totals.total, "total", "mono", "color"], [totals.totallarge, "large", "large_mono", "large_color"]] {
    let black = sum([prints, copies], ["bw"], group[1]);
    let color = sum([prints, copies], colors, group[1]);
    if group[0] == () || black == () { continue; }

    let rest = group[0] - black - (color ?? 0);
    if rest == 0 || is_black_only || (has_third_list && rest > 0 && rest <= group[0] / 10) {
        meter(group[2], black, COUNTERS);
        set_meter(group[3], color, COUNTERS);
    }
}

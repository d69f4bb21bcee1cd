//! name: konica-pagescope
//! version: 2
//! pages: konica
//! about: The counter document of PageScope Web Connection before the i-series, where it is public.

const COUNTERS = "/wcd/system_counter.xml";

let answer = http_get(COUNTERS);
// Without a session, the device sends the browser to its start page, which sets the cookie.
if answer.status == 200 && !answer.body.contains("<TotalCounter>") && answer.body.contains("/wcd/index.html") {
    http_get("/wcd/index.html");
    answer = http_get(COUNTERS);
}
if answer.status != 200 || !answer.body.contains("<TotalCounter>") { return; }

let doc = xml(answer.body);
let types = doc.find("TotalCounter/Type");
let counts = doc.find("TotalCounter/Count");
if types.len() != counts.len() { return; }
let meters = #{ Total: "total", DuplexTotal: "duplex", TotalLarge: "large" };
for at in 0..types.len() {
    let name = meters.remove(types[at].text);
    let value = count(counts[at].text);
    if name != () && value != () { meter(name, value, COUNTERS); }
}

// Prints and copies each have a list. Some models give no total there, but one for each colour mode.
for list in [["PrintCounter", "prints"], ["CopyCounter", "copies"]] {
    let types = doc.find(`${list[0]}/Type`);
    let counts = doc.find(`${list[0]}/Count`);
    if types.len() != counts.len() { continue; }

    let total = ();
    let by_mode = ();
    for at in 0..types.len() {
        let kind = types[at].text;
        let value = count(counts[at].text);
        if value == () { continue; }

        if kind == "Total" { total = value; }
        if ["BwTotal", "FullColorTotal", "BiColorTotal", "MonoColorTotal"].contains(kind) { by_mode = (by_mode ?? 0) + value; }
    }

    let value = total ?? by_mode;
    if value != () { meter(list[1], value, COUNTERS); }
}

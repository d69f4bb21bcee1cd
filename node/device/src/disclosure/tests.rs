//! Tests of the filter and of the outlines of pages.

use quire_proto::reading::Facts;

use super::*;

const JOB: &str = "jsmith Salaries-2026.xlsx PIN 739155";

fn filter() -> TextFilter {
    TextFilter::new("log(`drum is ${x}`); throw `odd value`;", &Reading::default())
}

fn outline(body: &str) -> Vec<String> {
    let mut filter = filter();
    let document = DeviceDocument::parse(body);
    document.add_texts_to(body, &mut filter);

    let items = document.outline("/".to_owned(), &mut filter).items;
    items.iter().map(|it| format!("{}|{}|{}|{}", it.kind, it.selector, it.label, it.value)).collect()
}

#[test]
fn error_keeps_the_words_of_its_source_and_of_quire_but_not_the_printers() {
    let error = format!("Runtime error: odd value `{JOB}` (line 7, position 12)");
    assert_eq!(filter().text(&error), "Runtime error: odd value `… … …` (line 7, position 12)");

    let message = "meter mono: `1.3.6.1.4.1.9.1.0` is not a valid source: this read got no value from it";
    assert_eq!(filter().text(message), message);

    let difference = "1.3.6.1.2.1.43.10.2.1.4.1.1-1.3.6.1.4.1.9.1.0";
    assert_eq!(filter().text(difference), difference);
}

#[test]
fn error_has_the_readings_counters_but_no_word_of_its_location_or_panel() {
    let profile = Profile::parse("//! name: mine\n//! version: 1\n//! match: family hp\n").unwrap();
    let facts = Facts { location: Some("Reception 3 East".to_owned()), ..Facts::default() };
    let mut reading =
        Reading { facts: facts.into(), display: Some("Printing report".to_owned()), ..Reading::default() };
    reading.counters.total = Some(61_287);

    let error = shareable_error(&profile, &reading, &"total 61287 at Reception 3 East shows Printing report");
    assert_eq!(error, "total 61287 at … shows …");
}

#[test]
fn private_text_does_not_pass_in_another_spelling() {
    let reversed: String = JOB.chars().rev().collect();
    let hex = data_encoding::HEXLOWER.encode(JOB.as_bytes());
    let in_index = "1.3.6.1.4.1.9.1.5.106.115.109.105.116.104";

    for text in
        [&JOB.to_uppercase(), &reversed, &hex, in_index, "smi", "scan@print.total", "10.1.2.3", "田中"]
    {
        assert_eq!(filter().text(text), "…", "{text}");
    }
}

#[test]
fn long_number_passes_only_if_it_is_a_counter_or_in_no_text_of_the_printer() {
    let mut filter = filter();
    assert_eq!(filter.text("drum is 48210"), "drum is …");

    filter.add_received(JOB);
    filter.add_received("Total 61287");
    filter.add_count(61_287);
    assert_eq!(filter.text("48210 61,287 61287 739155"), "48210 61,287 61287 …");
}

#[test]
fn path_keeps_the_makers_words_but_not_those_that_the_printer_shows() {
    let mut filter = filter();
    filter.add_received(JOB);

    assert_eq!(filter.name("/wcd/sysinfo.xml?x=a%2Fb", "*"), "/wcd/sysinfo.xml?x=a%2Fb");
    assert_eq!(filter.name("/jobs/by%20JSmith/0123456789abcdef0123", "*"), "/jobs/by */*");
}

#[test]
fn outline_has_labelled_counters_and_controls_but_nothing_of_a_job_log() {
    let page = "<nav><button id=tab-counters>Counters</button><a id=jsmith href=/doc/Secret.pdf>Payroll</a>\
        <a href='/logout?token=99'>Log out</a></nav>\
        <table id=c><tr><td>Total<td><b>61,287</b><tr><td>Scans<td>5,904<tr><td>Farbe<td>13.077\
        <tr><td>Fax<td>5551234<tr><td>jsmith<td>Color<td>739155<tr><td>Total payroll<td>4711</table>\
        <form method=post action=/login><input type=password value=hunter2></form>";

    let expected = [
        "number|#c tr:nth-of-type(1) > td:nth-of-type(2) > b:nth-of-type(1)|Total|61287",
        "number|#c tr:nth-of-type(2) > td:nth-of-type(2)|Scans|5904",
        "number|#c tr:nth-of-type(3) > td:nth-of-type(2)|(color)|13077",
        "button|#tab-counters|Counters|",
        "link|body > nav:nth-of-type(1) > a:nth-of-type(1)|…|…",
        "link|body > nav:nth-of-type(1) > a:nth-of-type(2)|Log out|/logout",
        "form|body > form:nth-of-type(1)||POST /login",
        "password|body > form:nth-of-type(1) > input:nth-of-type(1)||",
    ];
    assert_eq!(outline(page), expected);
}

#[test]
fn outline_of_json_has_counters_by_key_or_label_but_no_users() {
    let body = r#"{"usage": {"totalPages": 900, "jsmith": {"color": 7}}, "list": [["Colour", "1,200"], ["Color", "a.doc", 4711]]}"#;

    let mut items = outline(body);
    items.sort();
    let expected = [
        "number|.list[0][1]|Colour|1200",
        "number|.usage.totalPages|total Pages|900",
        "number|.usage.….color|color|7",
    ];
    assert_eq!(items, expected);
}

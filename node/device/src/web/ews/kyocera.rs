//! Parser for Kyocera Command Center RX.
//!
//! Its pages consist of JavaScript assignments, and are served only to requests that have its start page as
//! the referer and carry its cookies. The start page was captured; the others are known from public software.

use quire_proto::reading::SupplyKind;

use super::{
    COLOR, COPIES, EwsPage, EwsPageSpec, EwsParser, FAXES, MONO, PRINTS, PageSupply, ReadingBuilder, SCANS,
    TOTAL, number,
};

const REFERER: Option<&str> = Some("/startwlm/Start_Wlm.htm");
const COOKIES: &[(&str, &str)] = &[("rtl", "0"), ("css", "0")];
/// The counter pages of the older generation, which keeps its values in arrays.
const OLD_PRINT_PAGE: &str = "/dvcinfo/dvccounter/DvcInfo_Counter_PrnCounter.htm";
const OLD_SCAN_PAGE: &str = "/dvcinfo/dvccounter/DvcInfo_Counter_ScanCounter.htm";

const fn page_spec(paths: &'static [&'static str]) -> EwsPageSpec {
    EwsPageSpec { referer: REFERER, cookies: COOKIES, ..EwsPageSpec::plain(paths) }
}

pub(super) static COMMAND_CENTER: EwsParser = EwsParser {
    id: "kyocera",
    brands: &["Kyocera", "Copystar", "UTAX", "Olivetti"],
    pages: &[
        page_spec(&[
            "/js/jssrc/model/startwlm/Start_Wlm.model.htm?arg1=&arg2=&arg3=&arg4=&arg5=&arg6=&arg8=&arg9=&arg10=0&arg11=",
        ]),
        page_spec(&["/js/jssrc/model/dvcinfo/dvcconfig/DvcConfig_Config.model.htm?arg1=0"]),
        page_spec(&[
            "/js/jssrc/model/dvcinfo/dvccounter/DvcInfo_Counter_PrnCounter.model.htm",
            OLD_PRINT_PAGE,
        ]),
        page_spec(&[
            "/js/jssrc/model/dvcinfo/dvccounter/DvcInfo_Counter_ScanCounter.model.htm",
            OLD_SCAN_PAGE,
        ]),
        page_spec(&["/js/jssrc/model/startwlm/Hme_Toner.model.htm", "/startwlm/Hme_Toner.htm"]),
    ],
    parse: read,
};

/// A statement such as `_pp.name = 'value';`, `_pp.name = ('12').toString();` or `_pp.name.push(parseInt('61',10));`.
struct Assignment<'a> {
    name: &'a str,
    /// The first text in quotes.
    value: &'a str,
}

/// Parses the text that follows `_pp.`.
fn parse_assignment(statement: &str) -> Option<Assignment<'_>> {
    let name_end = statement.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')?;
    let (name, rest) = statement.split_at(name_end);
    let rest = rest.trim_start();
    if !rest.starts_with('=') && !rest.starts_with(".push(") {
        return None;
    }

    let quote_at = rest.find(['\'', '"'])?;
    // A statement that ends before a quote assigns no text.
    if rest[..quote_at].contains(';') {
        return None;
    }

    let quote = rest[quote_at..].chars().next()?;
    let quoted = &rest[quote_at + 1..];
    Some(Assignment { name, value: &quoted[..quoted.find(quote)?] })
}

/// The first value assigned to `name`; empty if there is none.
fn value_of<'a>(assignments: &[Assignment<'a>], name: &str) -> &'a str {
    assignments.iter().find(|assignment| assignment.name == name).map_or("", |assignment| assignment.value)
}

/// The number in `name[index] = 12;`.
fn array_element(text: &str, name: &str, index: usize) -> Option<u64> {
    let target = format!("{name}[{index}]");
    let value = |rest: &str| {
        number(rest.trim_start().strip_prefix('=')?.split(';').next()?.trim_matches([' ', '"', '\'']))
    };
    text.split(&target).skip(1).filter_map(value).last()
}

fn read(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    // The toners come first: they show whether the pages that are not counted as black can be colour.
    for page in pages {
        builder.set_source(&page.path);
        read_toners(&page.text, &assignments(page), builder);
    }

    for page in pages {
        builder.set_source(&page.path);
        read_counter_arrays(page, builder);

        let assignments = assignments(page);
        read_identity(&assignments, builder);
        read_counters(&assignments, builder);
    }
}

fn assignments(page: &EwsPage) -> Vec<Assignment<'_>> {
    page.text.split("_pp.").skip(1).filter_map(parse_assignment).collect()
}

/// The older counter pages have an array for each colour mode, with an element for each function.
fn read_counter_arrays(page: &EwsPage, builder: &mut ReadingBuilder) {
    const MODES: [&str; 3] = ["counterBlackWhite", "counterFullColor", "counterSingleColor"];
    let sum = |modes: &[&str], functions: &[usize]| {
        let cells = modes
            .iter()
            .flat_map(|mode| functions.iter().filter_map(|at| array_element(&page.text, mode, *at)));
        cells.reduce(u64::saturating_add)
    };
    let all_functions = &[0, 1, 2];

    if page.path == OLD_SCAN_PAGE {
        builder.count(SCANS, sum(&MODES, all_functions));
    } else if page.path == OLD_PRINT_PAGE {
        builder.count(TOTAL, sum(&MODES, all_functions));
        builder.count(MONO, sum(&MODES[..1], all_functions));
        builder.count(COLOR, sum(&MODES[1..], all_functions));
        if builder.has_only_black(SupplyKind::Toner) {
            builder.black_only();
        }
        for (function, counter) in [COPIES, PRINTS, FAXES].into_iter().enumerate() {
            builder.count(counter, sum(&MODES, &[function]));
        }
    }
}

fn read_identity(assignments: &[Assignment<'_>], builder: &mut ReadingBuilder) {
    let model = value_of(assignments, "f_getPrinterModel");
    builder.model(model);
    if ["ECOSYS", "TASKalfa", "FS-"].iter().any(|line| model.starts_with(line)) {
        builder.vendor("Kyocera");
    }

    builder.name(value_of(assignments, "f_getHostName"));
    builder.location(value_of(assignments, "f_getSNMPSysLocation"));
    builder.name(value_of(assignments, "hostName"));
    builder.serial(value_of(assignments, "serialNumber"));
    builder.mac(value_of(assignments, "macAddress"));
}

fn read_counters(assignments: &[Assignment<'_>], builder: &mut ReadingBuilder) {
    let count = |name: &str| number(value_of(assignments, name));

    // Originals scanned for copies, for faxes and for everything else.
    let scanned = ["scanCopy", "scanBlackWhite", "scanOther"].into_iter().filter_map(count);
    builder.count(SCANS, scanned.reduce(u64::saturating_add));

    let copies = count("copytotal");
    let faxes = count("faxtotal").or(count("faxBlackWhite"));
    builder.count(COPIES, copies);
    builder.count(FAXES, faxes);

    let Some(prints) = count("printertotal") else { return };
    builder.count(PRINTS, Some(prints));
    // Without the copies of a model that has made some, the sum is only a part.
    if copies.is_none() && count("copyBlackWhite").max(count("copyFullColor")) > Some(0) {
        return;
    }

    let total = prints + copies.unwrap_or(0) + faxes.unwrap_or(0);
    builder.count(TOTAL, Some(total));

    let full_color = count("printerFullColor").max(count("copyFullColor"));
    let is_black_only = builder.has_only_black(SupplyKind::Toner) && full_color.unwrap_or(0) == 0;
    if is_black_only {
        builder.black_only();
    }

    let Some(mono_prints) = count("printerBlackWhite") else { return };
    let mono_copies = match count("copyBlackWhite") {
        Some(mono_copies) => mono_copies,
        None if copies.is_none() => 0,
        None => return,
    };
    let mono_faxes = count("faxBlackWhite").or(faxes).unwrap_or(0);
    let mono = mono_prints + mono_copies + mono_faxes;
    if mono <= total {
        builder.count(MONO, Some(mono));
        // A colour model has the counter before its first colour page.
        let has_color = mono < total || count("printerFullColor").is_some();
        let rest = Some(total - mono).filter(|rest| has_color && (!is_black_only || *rest == 0));
        builder.count(COLOR, rest);
    }
}

fn read_toners(text: &str, assignments: &[Assignment<'_>], builder: &mut ReadingBuilder) {
    let array_level = |at| ["tonerRemain", "TLevel"].iter().find_map(|name| array_element(text, name, at));
    let array_length = (0..4_usize).rfind(|at| array_level(*at).is_some()).map_or(0, |last| last + 1);
    let levels: Vec<Option<u8>> = assignments
        .iter()
        .filter(|assignment| assignment.name == "Renaming")
        .map(|assignment| assignment.value.parse().ok())
        .chain((0..array_length).map(|at| array_level(at)?.try_into().ok()))
        .collect();

    // The order of four toners is unknown, so only a single one gets a colour.
    let color = (levels.len() == 1).then_some("black");
    for (index, percent) in levels.into_iter().enumerate() {
        let name = format!("Toner {}", index + 1);
        builder.supply(PageSupply { name: &name, kind: SupplyKind::Toner, color, percent, state: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kyocera_web_counters_and_toner_are_read_from_javascript_assignments() {
        let page = |index, text: &str| EwsPage {
            spec_index: index,
            path: format!("/{index}"),
            text: text.to_owned(),
        };
        let counters = "_pp.printertotal = ('1234').toString();_pp.copytotal = ('12').toString();_pp.n = 7;";
        let toner = "_pp.Renaming = new Array();_pp.Renaming.push(parseInt('61',10));";

        let mut builder = ReadingBuilder::default();
        read(&[page(2, counters), page(3, toner)], &mut builder);

        let counters = &builder.reading.counters;
        assert_eq!((counters.total, counters.prints, counters.copies), (Some(1246), Some(1234), Some(12)));
        assert_eq!(counters.faxes, None);
        let [toner] = builder.reading.supplies.as_slice() else { panic!("{:?}", builder.reading.supplies) };
        assert_eq!((toner.percent, toner.color.as_deref()), (Some(61), Some("black")));
        assert_eq!(builder.reading.sources["counters.total"], "/2");
    }
}

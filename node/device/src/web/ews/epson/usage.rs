//! The counters of Epson's usage page, whose labels follow the panel's language.
//!
//! The page has a list of totals, a table by paper size, and a list by function. Models leave parts out. A value is
//! taken by its place only if another part of the page adds up to it.

use scraper::{ElementRef, Html};

use super::super::labels::{self, contains_any};
use super::super::{
    COLOR, COPIES, DUPLEX, FAXES, LARGE, LARGE_COLOR, LARGE_MONO, MONO, ReadingBuilder, SCANS, TOTAL, html,
    number,
};

/// The labels and values of a list of numbers.
struct List {
    rows: Vec<(String, u64)>,
    /// False if a row has no number, so that the others are not in their places.
    is_complete: bool,
}

/// Pages in the first and second of each pair of rows or columns: black and colour, on a colour model.
type Halves = [u64; 2];

pub(super) fn read(document: &Html, builder: &mut ReadingBuilder) {
    let pairs = html::pairs(document);
    read_english(&pairs, builder);
    read_two_sided(&pairs, builder);

    let lists: Vec<List> = html::select_all(document, "dl").into_iter().filter_map(number_rows).collect();
    let Some((List { rows: totals, .. }, later)) = lists.split_first() else { return };
    let Some((_, total)) = totals.first().filter(|(_, total)| *total > 0) else { return };
    let total = *total;

    // The list by function counts a large page once, even where the totals count it twice.
    let sizes = SizeTable::read(document).filter(|sizes| sizes.extra_pages(total).is_some());
    let extra = sizes.as_ref().and_then(|sizes| sizes.extra_pages(total)).unwrap_or_default();
    let single_count = total - extra[0] - extra[1];
    let functions = later.iter().find_map(|list| Functions::read(list, single_count));

    let by_place = functions.as_ref().and_then(|functions| functions.printed);
    let by_place = by_place.or(sizes.as_ref().filter(|sizes| sizes.has_colors).map(|sizes| sizes.all));
    let by_place = by_place.map(|[mono, color]| (mono + extra[0], color + extra[1]));
    let split = find_split(totals, total, by_place);

    let has_parts = |list: &[(String, u64)]| list.len() > 1 && sum(list) == total;
    let is_confirmed = sizes.is_some()
        || functions.is_some()
        || totals[1..].as_chunks::<2>().0.iter().any(|pair| has_parts(pair))
        || later.iter().any(|list| has_parts(&list.rows));
    if !is_confirmed {
        return;
    }

    builder.count(TOTAL, Some(total));
    builder.count(MONO, split.map(|(mono, _)| mono));
    builder.count(COLOR, split.map(|(_, color)| color));
    if let [_, _, _, (_, two_sided), (_, one_sided)] = totals[..]
        && split.is_some()
        && two_sided + one_sided == total
    {
        builder.count(DUPLEX, Some(two_sided));
    }

    if let Some(functions) = functions {
        builder.count(COPIES, functions.copies);
        builder.count(FAXES, functions.faxes);
        builder.count(SCANS, functions.scans);
    }
    if let Some(sizes) = sizes {
        sizes.set_large(extra, split, builder);
    }
}

/// Reads the English labels, which need no sum to confirm them.
fn read_english(pairs: &[(String, String)], builder: &mut ReadingBuilder) {
    let count = |label: &str| {
        pairs.iter().find(|(known, _)| known.eq_ignore_ascii_case(label)).and_then(|(_, value)| number(value))
    };
    let count_of_any = |labels: &[&str]| labels.iter().find_map(|label| count(label));
    builder.count(TOTAL, count("Total Number of Pages"));
    builder.count(MONO, count_of_any(&["Total Number of B&W Pages", "Number of B&W Pages", "B&W Pages"]));
    builder
        .count(COLOR, count_of_any(&["Total Number of Color Pages", "Number of Color Pages", "Color Pages"]));

    // A sum needs both of its parts. Prints are not summed at all, because the page splits them in ways that do not
    // add up to the total.
    let sum_of =
        |function: &str| Some(count(&format!("B&W {function}"))? + count(&format!("Color {function}"))?);
    builder.count(COPIES, sum_of("Copy"));
    builder.count(FAXES, sum_of("Fax"));
    builder.count(SCANS, sum_of("Scan"));
}

/// If several labels say two-sided, they are parts of a count, or count scans.
fn read_two_sided(pairs: &[(String, String)], builder: &mut ReadingBuilder) {
    let mut two_sided = pairs.iter().filter(|(label, _)| contains_any(label, labels::TWO_SIDED));
    if let Some((label, value)) = two_sided.next()
        && two_sided.next().is_none()
    {
        builder.count(DUPLEX, number(value).filter(|_| !contains_any(label, labels::SCAN)));
    }
}

/// Mono and colour from the list of totals. Labels decide first. Without known ones, the list must be that of a colour
/// model (total, black, colour, two-sided, one-sided), and agree with the sums of the page's other parts, `by_place`.
fn find_split(totals: &[(String, u64)], total: u64, by_place: Option<(u64, u64)>) -> Option<(u64, u64)> {
    let rows: Vec<(&str, u64)> = totals.iter().map(|(label, value)| (label.as_str(), *value)).collect();
    if let Some(split) = labels::find_split(&rows, total) {
        return Some(split);
    }

    let [_, (first, mono), (second, color), _, _] = rows[..] else { return None };
    let is_contradicted = labels::color_mode(first) == Some(labels::ColorMode::Color)
        || labels::color_mode(second) == Some(labels::ColorMode::Mono);
    by_place.filter(|by_place| *by_place == (mono, color) && !is_contradicted)
}

/// The list by function. It exceeds the pages printed by the number of scans.
struct Functions {
    copies: Option<u64>,
    faxes: Option<u64>,
    scans: Option<u64>,
    /// `None` unless the list is known to come in pairs.
    printed: Option<Halves>,
}

impl Functions {
    fn read(list: &List, printed: u64) -> Option<Functions> {
        let by_place = Functions::by_place(&list.rows, printed).filter(|_| list.is_complete);
        let Some(by_label) = Functions::by_label(&list.rows, printed) else { return by_place };
        Some(Functions { printed: by_place.and_then(|functions| functions.printed), ..by_label })
    }

    fn by_label(list: &[(String, u64)], printed: u64) -> Option<Functions> {
        let sum_of = |is_wanted: fn(&str) -> bool| {
            let rows = list.iter().filter(|(label, _)| is_wanted(label));
            rows.map(|(_, value)| *value).reduce(u64::saturating_add)
        };
        let scans = sum_of(|label| contains_any(label, labels::SCAN))?;

        (sum(list) - scans == printed).then(|| Functions {
            copies: sum_of(labels::is_copy),
            faxes: sum_of(|label| contains_any(label, labels::FAX)),
            scans: Some(scans),
            printed: None,
        })
    }

    /// A colour model has pairs of black and colour: copied, faxed (if it can fax), scanned, then two ways of printing.
    /// A black-only model has a pair only for scans, and so at most six rows.
    fn by_place(list: &[(String, u64)], printed: u64) -> Option<Functions> {
        let pairs: Vec<Halves> =
            list.as_chunks().0.iter().map(|[first, second]| [first.1, second.1]).collect();
        let pair_sum = |index: usize| pairs.get(index).map(|[mono, color]| mono + color);
        let are_scans =
            |index: &usize| pair_sum(*index).is_some_and(|scans| scans > 0 && sum(list) - scans == printed);
        let places: Vec<usize> = [1, 2].into_iter().filter(are_scans).collect();

        let unknown = Functions { copies: None, faxes: None, scans: None, printed: None };
        match places[..] {
            [] => None,
            [at] if pairs.len() > 3 => {
                let printing = pairs.iter().enumerate().filter(|(index, _)| *index != at);
                Some(Functions {
                    copies: pair_sum(0),
                    faxes: pair_sum(1).filter(|_| at == 2),
                    scans: pair_sum(at),
                    printed: Some(add_halves(printing.map(|(_, pair)| *pair))),
                })
            }
            [at] => Some(Functions { scans: pair_sum(at), ..unknown }),
            // If both pairs fit, it is unknown which of them counts the scans.
            _ => Some(unknown),
        }
    }
}

/// The table by paper size. Its columns are one-sided and two-sided pages, each in black and colour on a colour model.
struct SizeTable {
    all: Halves,
    /// `None` if the table has no row for A3.
    large: Option<Halves>,
    has_colors: bool,
}

impl SizeTable {
    fn read(document: &Html) -> Option<SizeTable> {
        let parse = |row| {
            let cells = html::select_below(row, "td");
            let (size, values) = cells.split_first()?;
            let values: Vec<Option<u64>> = values.iter().map(|value| number(&html::text(*value))).collect();
            let is_counts = matches!(values.len(), 2 | 4) && values.iter().any(Option::is_some);
            // A cell without a number adds nothing. The table is used only if it still gives the total.
            is_counts.then(|| {
                (html::text(*size), values.into_iter().map(Option::unwrap_or_default).collect::<Vec<u64>>())
            })
        };
        let rows: Vec<(String, Vec<u64>)> =
            html::select_all(document, "table.values tr").into_iter().filter_map(parse).collect();

        let halves = |values: &[u64]| add_halves(values.as_chunks::<2>().0.iter().copied());
        let large: Vec<Halves> =
            rows.iter().filter(|(size, _)| size.contains("A3")).map(|(_, values)| halves(values)).collect();
        Some(SizeTable {
            has_colors: rows.first()?.1.len() == 4,
            all: add_halves(rows.iter().map(|(_, values)| halves(values))),
            large: (!large.is_empty()).then(|| add_halves(large.into_iter())),
        })
    }

    /// What the totals have beyond this table: nothing, or the large pages once more. `None` if neither gives `total`.
    fn extra_pages(&self, total: u64) -> Option<Halves> {
        let all = self.all[0] + self.all[1];
        [[0, 0]].into_iter().chain(self.large).find(|[mono, color]| all + mono + color == total)
    }

    /// Sets the large pages, and divides them by colour if the table's columns add up to `split`.
    fn set_large(&self, extra: Halves, split: Option<(u64, u64)>, builder: &mut ReadingBuilder) {
        let Some([mono, color]) = self.large else { return };
        builder.count(LARGE, Some(mono + color));
        if mono + color > 0 {
            builder.large_page_weight(extra != [0, 0]);
        }

        if self.has_colors && split == Some((self.all[0] + extra[0], self.all[1] + extra[1])) {
            builder.count(LARGE_MONO, Some(mono));
            builder.count(LARGE_COLOR, Some(color));
        }
    }
}

fn add_halves(parts: impl Iterator<Item = Halves>) -> Halves {
    parts.fold([0, 0], |sum, part| [sum[0] + part[0], sum[1] + part[1]])
}

fn sum(rows: &[(String, u64)]) -> u64 {
    rows.iter().map(|(_, value)| value).sum()
}

/// The rows of a list that have a number, if most do.
fn number_rows(list: ElementRef<'_>) -> Option<List> {
    let values = html::select_below(list, "dd");
    let rows = html::select_below(list, "dt").into_iter().zip(&values);
    let rows: Vec<(String, u64)> =
        rows.filter_map(|(label, value)| Some((html::text(label), number(&html::text(*value))?))).collect();

    let is_complete = rows.len() == values.len();
    (rows.len() * 2 > values.len()).then_some(List { rows, is_complete })
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::{LARGE_ONCE, LARGE_TWICE, Reading};

    use super::*;

    fn labelled(rows: &[(&str, u64)]) -> String {
        let rows = rows.iter().map(|(label, value)| format!("<dt>{label}&nbsp;:<dd><div>{value}</div>"));
        format!("<dl class=values>{}</dl>", rows.collect::<String>())
    }

    /// A list in a language whose words are unknown.
    fn list(values: &[u64]) -> String {
        labelled(&values.iter().map(|value| ("Σελίδες", *value)).collect::<Vec<_>>())
    }

    fn read_page(parts: &[String]) -> Reading {
        let page = format!("<dl><dt>Ημερομηνία<dd>2021-11-28</dl>{}", parts.concat());
        let mut builder = ReadingBuilder::default();
        read(&html::document(&page), &mut builder);
        builder.reading
    }

    fn split_of(parts: &[String]) -> [Option<u64>; 3] {
        let counters = read_page(parts).counters;
        [counters.total, counters.mono, counters.color]
    }

    #[test]
    fn epson_web_counters_in_any_language_are_read_only_if_they_add_up() {
        let parts = |total: u64, functions: &[u64]| {
            let counters = read_page(&[list(&[total]), list(functions)]).counters;
            [counters.total, counters.copies, counters.faxes, counters.scans]
        };

        assert_eq!(parts(1089, &[38, 27, 1, 2, 74, 351, 233, 776, 0, 12]), [1089, 65, 3, 425].map(Some));
        assert_eq!(parts(1086, &[38, 27, 74, 351, 233, 776, 0, 12]), [Some(1086), Some(65), None, Some(425)]);
        assert_eq!(parts(1089, &[300, 789]), [Some(1089), None, None, None]);
        assert_eq!(parts(30, &[10, 0, 5, 5, 10, 0, 10, 0]), [Some(30), None, None, None]);
        assert_eq!(parts(1088, &[38, 27, 1, 2, 74, 351, 233, 776, 0, 12]), [None; 4]);
        assert_eq!(parts(0, &[0, 0, 0, 0, 0, 0]), [None; 4]);

        let black_only = parts(100, &[30, 5, 7, 8, 60, 5]);
        assert_eq!(black_only, [Some(100), None, None, Some(15)], "copies and faxes are no pair");
    }

    #[test]
    fn epson_split_needs_known_labels_or_a_second_part_of_the_page() {
        let totals = || list(&[100, 70, 30, 40, 60]);
        assert_eq!(split_of(&[totals(), list(&[20, 10, 3, 4, 50, 20, 0, 0])]), [100, 70, 30].map(Some));
        assert_eq!(split_of(&[totals(), list(&[10, 20, 3, 4, 20, 50, 0, 0])]), [Some(100), None, None]);
        assert_eq!(split_of(&[totals()]), [Some(100), None, None]);

        let colour_first = labelled(&[("Seiten", 100), ("Farbseiten", 30), ("S/W-Seiten", 70)]);
        assert_eq!(split_of(&[colour_first]), [100, 70, 30].map(Some));

        let by_sides = labelled(&[("Pages", 100), ("Pages recto verso", 30), ("Pages recto", 70)]);
        let counters = read_page(&[by_sides]).counters;
        assert_eq!([counters.duplex, counters.mono, counters.color], [Some(30), None, None]);
    }

    #[test]
    fn epson_large_pages_come_with_their_weight_in_the_total() {
        let sizes = "<table class=values><tr><td>A3/Ledger<td>1<td>2<td>4<td>6<tr><td>A4<td>50<td>20<td>10<td>2</table>";
        let read_with = |totals: &[u64]| read_page(&[list(totals), sizes.to_owned()]);

        for (totals, key) in [([95, 65, 30, 22, 73], LARGE_ONCE), ([108, 70, 38, 32, 76], LARGE_TWICE)] {
            let reading = read_with(&totals);
            let counters = &reading.counters;
            assert_eq!([counters.large, counters.large_mono, counters.large_color], [13, 5, 8].map(Some));
            assert_eq!([counters.color, counters.duplex], [totals[2], totals[3]].map(Some));
            assert!(reading.sources.contains_key(key), "{key}");
        }
        assert_eq!(read_with(&[200, 150, 50, 20, 180]).counters.large, None);
    }
}

//! Helpers for the HTML page parsers: parsing within limits, element text, and pairs of definition lists.

use scraper::{ElementRef, Html, Selector};

use super::super::markup;

/// Maximum nesting depth of a page, because parsers search below nested elements. Captured pages reach 27.
const MAX_DEPTH: usize = 128;
/// Limit on the characters read below one element, whitespace included. It is four times the length that is kept of a
/// text.
const MAX_TEXT_CHARS: usize = 4_096;

/// Parses a page. Returns an empty document if the page is too large or too deeply nested.
pub(super) fn document(page: &str) -> Html {
    let document = markup::html(page);
    let is_too_deep = document.tree.nodes().any(|node| node.ancestors().nth(MAX_DEPTH).is_some());
    if is_too_deep { Html::new_document() } else { document }
}

/// The text below an element, with whitespace collapsed. Only its beginning is read, because every enclosing element
/// contains the same text again.
pub(super) fn text(element: ElementRef<'_>) -> String {
    let letters = element.text().flat_map(str::chars).take(MAX_TEXT_CHARS);
    super::clean(&letters.collect::<String>()).unwrap_or_default()
}

/// The matching elements; none if the selector is invalid.
pub(super) fn select_all<'a>(document: &'a Html, selector: &str) -> Vec<ElementRef<'a>> {
    Selector::parse(selector).map(|selector| document.select(&selector).collect()).unwrap_or_default()
}

/// The matches below an element.
pub(super) fn select_below<'a>(element: ElementRef<'a>, selector: &str) -> Vec<ElementRef<'a>> {
    Selector::parse(selector).map(|selector| element.select(&selector).collect()).unwrap_or_default()
}

/// The text of the first match.
pub(super) fn first_text(document: &Html, selector: &str) -> Option<String> {
    select_all(document, selector).first().map(|element| text(*element)).filter(|text| !text.is_empty())
}

/// The labels and values of `dt`/`dd` lists, without the colon after a label.
pub(super) fn pairs(document: &Html) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    let mut label = None;
    for element in select_all(document, "dt, dd") {
        match element.value().name() {
            "dt" => label = Some(clean_label(&text(element))),
            _ => pairs.extend(label.take().map(|label| (label, text(element)))),
        }
    }
    pairs
}

/// A label without its colon and without a second layer of escapes.
pub(super) fn clean_label(label: &str) -> String {
    label.trim_end_matches([':', ' ', '\u{a0}']).replace("&amp;", "&").trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_deep_or_too_large_html_pages_parse_as_empty() {
        let nested = |depth: usize| format!("{}<dt>a<dd>b", "<ul>".repeat(depth));
        assert_eq!(pairs(&document(&nested(30))), [("a".to_owned(), "b".to_owned())]);
        assert!(pairs(&document(&nested(MAX_DEPTH))).is_empty());
        assert!(pairs(&document(&format!("<dt>a<dd>b{}", "<br>".repeat(markup::MAX_TAGS)))).is_empty());

        // The parser makes 100 elements of each paragraph.
        let open: String = (0..100).map(|n| format!("<b id={n}>")).collect();
        let repeated = format!("<dt>a<dd>b<p>{open}{}", "<p>x".repeat(2_000));
        assert!(pairs(&document(&repeated)).is_empty());
    }

    #[test]
    fn very_long_html_element_text_is_truncated() {
        let page = document(&format!("<title>{}", "x y ".repeat(50_000)));
        let title = first_text(&page, "title").unwrap();
        assert!(title.starts_with("x y x") && title.len() < MAX_TEXT_CHARS, "{}", title.len());
    }
}

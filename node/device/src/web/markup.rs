//! HTML and XML parsing with limits on time and memory, for the pages of devices.
//!
//! A page of 100 KB can make a parser use gigabytes or run for an hour, and a parser cannot be interrupted.
//! The HTML parser repeats unclosed formatting elements, attributes included, in every later paragraph (HTML
//! standard, "reconstruct the active formatting elements"). The XML parser compares each element's namespaces
//! with all that it inherits. Both compare each attribute of a tag with those before it.

use html5ever::tendril::{StrTendril, TendrilSink as _};
use html5ever::{ParseOpts, parse_document};
use roxmltree::{Document, Error};
use scraper::{Html, HtmlTreeSink, Node};

/// Size limit of a page; captured pages have up to 120 KB. A tag with a megabyte of attributes would take a
/// minute to parse, and one of this size takes a few seconds.
const MAX_PAGE_BYTES: usize = 256 << 10;
/// Limit on the tags of a page. With nesting, the parser's work is quadratic in them. Captured pages have up to 386.
pub(crate) const MAX_TAGS: usize = 10_000;
/// Maximum number of nodes and attributes that the parser may create, at about 200 bytes each.
const MAX_NODES: usize = 100_000;
/// Limit on the namespace declarations of a document. Captured ones have up to 7.
const MAX_NAMESPACES: usize = 1_000;

/// Parses HTML. Returns an empty document if the page exceeds a limit.
pub(crate) fn html(page: &str) -> Html {
    if page.len() > MAX_PAGE_BYTES || page.bytes().filter(|byte| *byte == b'<').count() > MAX_TAGS {
        return Html::new_document();
    }

    let mut parser = parse_document(HtmlTreeSink::new(Html::new_document()), ParseOpts::default());
    let mut seen = 0;
    let mut weight = 0;
    // The limit is checked after each tag. A single tag repeats at most the elements that the page has opened.
    for part in page.split_inclusive('>') {
        parser.process(StrTendril::from_slice(part));

        let document = parser.tokenizer.sink.sink.0.borrow();
        let nodes = document.tree.values();
        let new = nodes.len() - seen;
        let attributes = |node: &Node| node.as_element().map_or(0, |element| element.attrs.len());
        weight += nodes.rev().take(new).map(|node| 1 + attributes(node)).sum::<usize>();
        seen += new;
        if weight > MAX_NODES {
            return Html::new_document();
        }
    }

    parser.finish()
}

/// Replaces the control characters and bare ampersands that devices copy from names and locations. Either would make
/// the whole document invalid.
pub(crate) fn repair_xml(text: &str) -> String {
    const REFERENCES: [&str; 6] = ["&amp;", "&lt;", "&gt;", "&quot;", "&apos;", "&#"];

    let text = text.trim_start_matches('\u{feff}').trim_start();
    if xml(text).is_ok() || text.len() > MAX_PAGE_BYTES {
        return text.to_owned();
    }

    let mut repaired = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        match character {
            '&' if !REFERENCES.iter().any(|known| text[at..].starts_with(known)) => {
                repaired.push_str("&amp;")
            }
            '\0'..' ' if character != '\n' => repaired.push(' '),
            other => repaired.push(other),
        }
    }
    repaired
}

/// Parses XML. It fails if the text is too long or declares too many namespaces. DTDs are refused, which rules out
/// entity expansion.
pub(crate) fn xml(text: &str) -> Result<Document<'_>, Error> {
    if text.len() > MAX_PAGE_BYTES {
        return Err(Error::NodesLimitReached);
    }
    if text.matches("xmlns").count() > MAX_NAMESPACES {
        return Err(Error::NamespacesLimitReached);
    }

    Document::parse(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_count(document: &Html) -> usize {
        document.tree.values().len()
    }

    /// Each paragraph repeats the 300 open elements. With 5,000 of each, there would be 25 million.
    #[test]
    fn html_whose_unclosed_tags_exceed_the_dom_node_limit_parses_as_empty() {
        let page = |paragraphs: usize| {
            let open: String = (0..300).map(|n| format!("<b id={n}>")).collect();
            format!("<p>{open}{}", "<p>x".repeat(paragraphs))
        };

        assert!(node_count(&html(&page(10))) > 10 * 300);
        assert_eq!(node_count(&html(&page(500))), node_count(&Html::new_document()));
    }

    #[test]
    fn html_or_xml_above_the_size_limit_is_not_parsed() {
        let page = |length: usize| format!("<a>{}</a>", "x".repeat(length - "<a></a>".len()));
        assert!(node_count(&html(&page(MAX_PAGE_BYTES))) > 4 && xml(&page(MAX_PAGE_BYTES)).is_ok());
        assert_eq!(node_count(&html(&page(MAX_PAGE_BYTES + 1))), node_count(&Html::new_document()));
        assert!(matches!(xml(&page(MAX_PAGE_BYTES + 1)), Err(Error::NodesLimitReached)));
    }

    #[test]
    fn parsing_html_tag_by_tag_equals_parsing_the_whole_page() {
        let page = "\u{feff}<!DOCTYPE html><title>a > b</title><!-- <p> --><script>if (1 > 0) { '<p>' }</script>\
                    <table><tr><td>1<b>2</td>3</table><p>x &gt; y<p class='a>b'>z<br/>ü";
        assert_eq!(html(page), Html::parse_document(page));
    }

    #[test]
    fn xml_with_too_many_namespaces_is_refused() {
        let document = |spaces: usize| {
            let declared: String = (0..spaces).map(|n| format!(" xmlns:n{n}='u'")).collect();
            format!("<a{declared}><b/></a>")
        };

        assert!(xml(&document(MAX_NAMESPACES)).is_ok());
        assert!(matches!(xml(&document(MAX_NAMESPACES + 1)), Err(Error::NamespacesLimitReached)));
    }
}

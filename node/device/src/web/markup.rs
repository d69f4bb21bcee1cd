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
/// Most tags of a page. The parser's work grows with their square where they are nested; captured pages have up to 386.
pub(crate) const MAX_TAGS: usize = 10_000;
/// Maximum number of nodes and attributes that the parser may create, at about 200 bytes each.
const MAX_NODES: usize = 100_000;
/// Most declarations of namespaces in a document; captured ones have up to 7.
const MAX_NAMESPACES: usize = 1_000;

/// The document of a page; an empty one where it is larger than any page needs to be.
pub(crate) fn html(page: &str) -> Html {
    if page.len() > MAX_PAGE_BYTES || page.bytes().filter(|octet| *octet == b'<').count() > MAX_TAGS {
        return Html::new_document();
    }
    let mut parser = parse_document(HtmlTreeSink::new(Html::new_document()), ParseOpts::default());
    let (mut seen, mut weight) = (0, 0);
    // One tag at a time: no single one repeats more than what the page has opened.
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

/// An XML document. DTDs are refused, and with them entities that grow.
///
/// # Errors
/// Where it is none, is longer or declares more namespaces than any needs.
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

    fn count(document: &Html) -> usize {
        document.tree.values().len()
    }

    /// 300 elements of each paragraph: 5,000 and 5,000 would be 25 million.
    #[test]
    fn formatting_that_is_left_open_is_not_repeated_without_end() {
        let page = |paragraphs: usize| {
            let open: String = (0..300).map(|n| format!("<b id={n}>")).collect();
            format!("<p>{open}{}", "<p>x".repeat(paragraphs))
        };
        assert!(count(&html(&page(10))) > 10 * 300);
        assert_eq!(count(&html(&page(500))), count(&Html::new_document()));
    }

    #[test]
    fn what_is_longer_than_any_page_is_not_taken_apart() {
        let page = |length: usize| format!("<a>{}</a>", "x".repeat(length - "<a></a>".len()));
        assert!(count(&html(&page(MAX_PAGE_BYTES))) > 4 && xml(&page(MAX_PAGE_BYTES)).is_ok());
        assert_eq!(count(&html(&page(MAX_PAGE_BYTES + 1))), count(&Html::new_document()));
        assert!(matches!(xml(&page(MAX_PAGE_BYTES + 1)), Err(Error::NodesLimitReached)));
    }

    #[test]
    fn a_page_is_read_as_it_would_be_whole() {
        let page = "\u{feff}<!DOCTYPE html><title>a > b</title><!-- <p> --><script>if (1 > 0) { '<p>' }</script>\
                    <table><tr><td>1<b>2</td>3</table><p>x &gt; y<p class='a>b'>z<br/>ü";
        assert_eq!(html(page), Html::parse_document(page));
    }

    #[test]
    fn namespaces_are_not_compared_without_end() {
        let document = |spaces: usize| {
            let declared: String = (0..spaces).map(|n| format!(" xmlns:n{n}='u'")).collect();
            format!("<a{declared}><b/></a>")
        };
        assert!(xml(&document(MAX_NAMESPACES)).is_ok());
        assert!(matches!(xml(&document(MAX_NAMESPACES + 1)), Err(Error::NamespacesLimitReached)));
    }
}

//! JSON, XML and HTML documents as values that a script can search.
//!
//! No I/O. Every list has a limit, and recursion ends at the parsers' own depth limits.

use std::sync::Arc;

use rhai::{Array, Dynamic, Map};
use scraper::Selector;
use serde_json::Value as Json;

use crate::mib::supply::color_word;
use crate::web::ews::{self, labels};
use crate::web::markup;

/// Maximum number of elements that one query returns. A page of counters has a few hundred cells.
const MAX_ELEMENTS: usize = 1000;
/// Maximum length of one element's text.
const MAX_TEXT_CHARS: usize = 4096;
/// Maximum number of cells that one `rows` query returns.
const MAX_CELLS: usize = 2000;
const MAX_CELL_CHARS: usize = 120;

/// Parses JSON into Rhai values.
pub(super) fn json(text: &str) -> Result<Dynamic, String> {
    let json: Json =
        serde_json::from_str(text).map_err(|error| format!("this is not valid JSON: {error}"))?;
    Ok(from_json(&json))
}

/// Converts JSON to Rhai's types; numbers that are not integers become floats. The recursion is bounded, because
/// serde_json parses at most 128 levels.
pub(super) fn from_json(json: &Json) -> Dynamic {
    match json {
        Json::Null => Dynamic::UNIT,
        Json::Bool(value) => Dynamic::from_bool(*value),
        Json::Number(n) => match n.as_i64() {
            Some(n) => Dynamic::from_int(n),
            None => Dynamic::from_float(n.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => text.clone().into(),
        Json::Array(items) => Dynamic::from_array(items.iter().map(from_json).collect()),
        Json::Object(entries) => Dynamic::from_map(
            entries.iter().map(|(key, value)| (key.as_str().into(), from_json(value))).collect(),
        ),
    }
}

fn collapse_whitespace(text: impl Iterator<Item = char>) -> String {
    let text: String = text.take(MAX_TEXT_CHARS).collect();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The visible text of a whole page, with whitespace collapsed.
pub(super) fn text_of(page: &str) -> String {
    let tree = markup::html(page);
    let visible = tree.tree.nodes().filter(|node| {
        let is_hidden = |name: &str| matches!(name, "script" | "style" | "template" | "title");
        let parent =
            node.parent().and_then(|parent| parent.value().as_element().map(|e| e.name().to_owned()));
        !parent.is_some_and(|name| is_hidden(&name))
    });

    let texts = visible.filter_map(|node| node.value().as_text().map(|text| text.text.to_string()));
    texts.collect::<Vec<_>>().join(" ").split_whitespace().collect::<Vec<_>>().join(" ")
}

fn element<'a>(name: &str, text: String, attributes: impl Iterator<Item = (&'a str, &'a str)>) -> Dynamic {
    let attributes: Map = attributes.take(64).map(|(key, value)| (key.into(), value.into())).collect();
    let fields: [(&str, Dynamic); 3] =
        [("name", name.into()), ("text", text.into()), ("attributes", Dynamic::from_map(attributes))];
    Dynamic::from_map(fields.into_iter().map(|(key, value)| (key.into(), value)).collect())
}

/// An XML document. It is kept as text and parsed for every query, so that a script holds no borrowed data.
#[derive(Clone)]
pub(super) struct Xml(Arc<str>);

impl Xml {
    pub(super) fn parse(text: &str) -> Result<Xml, String> {
        let text = markup::repair_xml(text);
        markup::xml(&text).map_err(|error| format!("this is not valid XML: {error}"))?;
        Ok(Xml(text.into()))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Finds elements by local name, or by the last names of their path (`Usage/Total`), in document order.
    pub(super) fn find(&self, path: &str) -> Array {
        let Ok(document) = markup::xml(&self.0) else { return Array::new() };

        let steps: Vec<&str> = path.split('/').filter(|step| !step.is_empty()).collect();
        let matches_path = |node: &roxmltree::Node<'_, '_>| {
            let mut ancestors = node.ancestors().filter(roxmltree::Node::is_element);
            !steps.is_empty()
                && steps
                    .iter()
                    .rev()
                    .all(|step| ancestors.next().is_some_and(|node| node.tag_name().name() == *step))
        };

        let found = document
            .descendants()
            .filter(roxmltree::Node::is_element)
            .filter(matches_path)
            .take(MAX_ELEMENTS);
        found
            .map(|node| {
                let texts =
                    node.descendants().filter(roxmltree::Node::is_text).filter_map(|text| text.text());
                let attributes = node.attributes().map(|attribute| (attribute.name(), attribute.value()));
                element(node.tag_name().name(), collapse_whitespace(texts.flat_map(str::chars)), attributes)
            })
            .collect()
    }
}

/// An HTML page, kept as text. The parser is as tolerant as a browser's, so `new` cannot fail.
#[derive(Clone)]
pub(super) struct Html(Arc<str>);

impl Html {
    pub(super) fn new(text: &str) -> Html {
        Html(text.into())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Finds elements by CSS selector, in document order.
    pub(super) fn select(&self, selector: &str) -> Result<Array, String> {
        let selector =
            Selector::parse(selector).map_err(|_| format!("`{selector}` is not a CSS selector"))?;
        let tree = markup::html(&self.0);

        let found = tree.select(&selector).take(MAX_ELEMENTS);
        Ok(found
            .map(|node| {
                let text = node.text().flat_map(|part| part.chars().chain([' ']));
                element(node.value().name(), collapse_whitespace(text), node.value().attrs())
            })
            .collect())
    }

    /// For each element that a CSS selector finds, the texts of its child elements: the cells of a table row,
    /// or the terms and values of a definition list.
    pub(super) fn rows(&self, selector: &str) -> Result<Array, String> {
        let selector =
            Selector::parse(selector).map_err(|_| format!("`{selector}` is not a CSS selector"))?;
        let tree = markup::html(&self.0);

        let mut cells_left = MAX_CELLS;
        let rows = tree.select(&selector).take(MAX_ELEMENTS).map(|row| {
            let texts = row.child_elements().take(cells_left).map(|cell| {
                let text = cell.text().flat_map(|part| part.chars().chain([' ']));
                let text: String = collapse_whitespace(text).chars().take(MAX_CELL_CHARS).collect();
                Dynamic::from(text)
            });
            let cells: Array = texts.collect();
            cells_left -= cells.len();
            Dynamic::from_array(cells)
        });
        Ok(rows.collect())
    }
}

/// Parses a count as pages write it (`1,234`, `1 234`). Returns `()` for any other text.
pub(super) fn count(text: &str) -> Dynamic {
    let count = ews::number(text).and_then(|count| i64::try_from(count).ok());
    count.map_or(Dynamic::UNIT, Dynamic::from_int)
}

/// The percentage in a text, or `()`.
pub(super) fn percentage(text: &str) -> Dynamic {
    ews::percentage(text).map_or(Dynamic::UNIT, |percent| Dynamic::from_int(percent.into()))
}

/// Whether a label has a word for `term`, in one of the known languages.
pub(super) fn means(label: &str, term: &str) -> Result<bool, String> {
    labels::means(&truncate_label(label), term)
}

/// The kind of supply that a name means.
pub(super) fn supply_kind(name: &str) -> String {
    labels::supply_kind(&truncate_label(name)).word().to_owned()
}

/// The one colour in a supply's name, or `()`.
pub(super) fn supply_color(name: &str) -> Dynamic {
    color_word(&truncate_label(name)).map_or(Dynamic::UNIT, |color| color.to_owned().into())
}

/// Bounds the work of one step of a script, because a label is searched for a few hundred words.
fn truncate_label(label: &str) -> String {
    label.chars().take(MAX_CELL_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(found: Array) -> Vec<String> {
        let text = |item: Dynamic| item.cast::<Map>().remove("text").unwrap().into_string().unwrap();
        found.into_iter().map(text).collect()
    }

    #[test]
    fn css_selector_returns_the_text_of_matching_html_elements() {
        let page =
            Html::new("<table><tr><td class=n>Total <b>pages</b><td class=v>1 234</table><td class=v>5");
        assert_eq!(texts(page.select("td.n").unwrap()), ["Total pages"]);
        assert_eq!(texts(page.select("td.v").unwrap())[0], "1 234");
        assert!(page.select("td[").is_err());
    }

    #[test]
    fn xml_elements_are_found_by_path_ignoring_namespace_prefixes() {
        let page =
            Xml::parse("<?xml version='1.0'?><a xmlns:p='u'><p:b id='7'><c>1</c></p:b><c>2</c></a>").unwrap();
        assert_eq!(texts(page.find("c")), ["1", "2"]);
        assert_eq!(texts(page.find("b/c")), ["1"]);
        assert!(Xml::parse("<a>").is_err());
        assert!(page.find("").is_empty());
    }

    #[test]
    fn xml_with_entity_definitions_is_refused() {
        let bomb =
            "<!DOCTYPE a [<!ENTITY x 'xxxxxxxxxx'><!ENTITY y '&x;&x;&x;&x;&x;&x;&x;&x;&x;'>]><a>&y;</a>";
        assert!(Xml::parse(bomb).is_err(), "documents with their own entities are refused");
    }

    #[test]
    fn deeply_nested_html_xml_and_json_do_not_overflow_the_stack() {
        let deep = "<div>".repeat(20_000);
        assert_eq!(Html::new(&deep).select("p").unwrap().len(), 0);
        assert!(Xml::parse(&"<a>".repeat(20_000)).is_err());
        assert!(json(&"[".repeat(20_000)).is_err());
    }
}

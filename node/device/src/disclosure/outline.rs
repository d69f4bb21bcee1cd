//! The outline of a web page: its counters with their labels, and its links, buttons and forms, each with a selector.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use quire_coordinator::privacy::MASK_PLACEHOLDER;
use quire_proto::upstream::{PageItem, PageOutline};
use scraper::{ElementRef, Html};
use serde_json::Value as Json;

use super::counter_label::{CounterLabel, MAX_COUNTER_DIGITS, terms_of};
use super::vocabulary::{MAX_DIGITS, TERMS};
use super::words::PAGE_WORDS;
use super::{TextFilter, is_digits, words};
use crate::web::{ews, markup};

/// Limit on the numbers of an outline, and on its other items. The rest is left out.
const MAX_ITEMS: usize = 150;
/// A longer text is no label.
const MAX_LABEL_CHARS: usize = 60;
/// Limit on the cells between a number and its label, and on the steps of a selector.
const MAX_STEPS: usize = 16;

static LABEL_WORDS: LazyLock<BTreeSet<String>> =
    LazyLock::new(|| words(TERMS).chain(words(PAGE_WORDS)).collect());

/// A page as HTML, XML or JSON.
pub(crate) enum DeviceDocument {
    Markup(Box<Html>),
    Json(Json),
}

/// A number beside a counter's label.
struct LabelledCount {
    selector: String,
    label: String,
    kind: CounterLabel,
    count: u64,
}

impl LabelledCount {
    fn new(label: &str, count: u64, selector: impl FnOnce() -> String) -> Option<LabelledCount> {
        let kind = CounterLabel::of(label).filter(|_| count.to_string().len() <= MAX_COUNTER_DIGITS)?;
        Some(LabelledCount { label: shown_counter_label(label)?, selector: selector(), kind, count })
    }
}

impl DeviceDocument {
    pub(crate) fn parse(body: &str) -> DeviceDocument {
        match serde_json::from_str(body) {
            Ok(json) => DeviceDocument::Json(json),
            Err(_) => DeviceDocument::Markup(Box::new(markup::html(body))),
        }
    }

    /// Gives the filter the page's texts. Call it for all pages before any is outlined.
    pub(crate) fn add_texts_to(&self, body: &str, filter: &mut TextFilter) {
        // Any number of the page may be a PIN, also in a script or an attribute.
        words(body).filter(|word| is_digits(word)).for_each(|number| filter.add_received(&number));

        match self {
            DeviceDocument::Json(json) => each_json_text(json, &mut |text| filter.add_received(text)),
            DeviceDocument::Markup(page) => {
                for element in elements(page).filter(|it| !matches!(it.value().name(), "script" | "style")) {
                    let texts = element.children().filter_map(|child| child.value().as_text());
                    texts.for_each(|text| filter.add_received(text));
                    ["value", "title", "alt"].into_iter().filter_map(|name| element.attr(name)).for_each(
                        |text| {
                            filter.add_received(text);
                        },
                    );
                }
            }
        }
    }

    /// Outlines the page, and lets its counters pass the filter.
    pub(crate) fn outline(&self, path: String, filter: &mut TextFilter) -> PageOutline {
        let mut counts = Vec::new();
        let mut controls = Vec::new();
        match self {
            DeviceDocument::Json(json) => find_json_counts(json, "", "", filter, &mut counts),
            DeviceDocument::Markup(page) => {
                counts.extend(elements(page).filter_map(|it| labelled_count(it, filter)).take(MAX_ITEMS));
                controls.extend(elements(page).filter_map(|it| control(it, filter)).take(MAX_ITEMS));
            }
        }

        let largest = counts.iter().filter(|it| it.kind == CounterLabel::Counter).map(|it| it.count).max();
        counts.retain(|it| it.kind.admits(it.count, largest));
        counts.iter().for_each(|it| filter.add_count(it.count));

        let number = |LabelledCount { selector, label, count, .. }| PageItem {
            kind: "number".to_owned(),
            selector,
            label,
            value: count.to_string(),
        };
        PageOutline { path, items: counts.into_iter().map(number).chain(controls).collect() }
    }
}

fn elements(page: &Html) -> impl Iterator<Item = ElementRef<'_>> {
    page.tree.root().descendants().filter_map(ElementRef::wrap)
}

/// An element's text. It is cut a little above the length of a label.
fn text_of(element: ElementRef<'_>) -> String {
    let parts = element.text().flat_map(str::split_whitespace).flat_map(|word| word.chars().chain([' ']));
    parts.take(2 * MAX_LABEL_CHARS).collect::<String>().trim_end().to_owned()
}

fn is_label_word(word: &str) -> bool {
    LABEL_WORDS.contains(word) || is_digits(word) && word.len() <= MAX_DIGITS
}

fn is_known_label(label: &str) -> bool {
    label.len() <= MAX_LABEL_CHARS
        && label.is_ascii()
        && !label.contains('@')
        && words(label).all(|word| is_label_word(&word))
}

/// A counter's label, or its meaning if it is in another language. `None` if it has an unknown word.
fn shown_counter_label(label: &str) -> Option<String> {
    if is_known_label(label) {
        return Some(label.to_owned());
    }

    // Short words are articles and prepositions.
    let is_understood = |word: String| is_label_word(&word) || word.len() <= 3 || !terms_of(&word).is_empty();
    let terms = terms_of(label);
    let is_label =
        label.chars().count() <= MAX_LABEL_CHARS && !terms.is_empty() && words(label).all(is_understood);
    is_label.then(|| format!("({})", terms.join(" ")))
}

/// Whether a row has only numbers and labels. A row of a job log also has a user or a document.
fn is_counter_row(mut cells: impl Iterator<Item = String>) -> bool {
    cells.all(|cell| ews::number(&cell).is_some() || shown_counter_label(&cell).is_some())
}

/// `TotalImpressions` as two words.
fn split_camel_case(name: &str) -> String {
    let mut text = String::new();
    for c in name.chars() {
        if c.is_uppercase() && text.ends_with(char::is_lowercase) {
            text.push(' ');
        }
        text.push(c);
    }
    text
}

/// The number of an element without children, with the label in it, before it, or in its tag.
fn labelled_count(element: ElementRef<'_>, filter: &TextFilter) -> Option<LabelledCount> {
    if element.child_elements().next().is_some() {
        return None;
    }

    let text = text_of(element);
    let Some(count) = ews::number(&text) else {
        let (label, number) = text.split_once([':', '='])?;
        return LabelledCount::new(label.trim(), ews::number(number)?, || selector_of(element, filter));
    };

    let wrappers = element.ancestors().filter_map(ElementRef::wrap).take(MAX_STEPS);
    let cell = wrappers.take_while(|outer| text_of(*outer) == text).last().unwrap_or(element);
    let row = cell.parent().and_then(ElementRef::wrap)?;
    if cell.value().name() == "td" && !is_counter_row(row.child_elements().take(MAX_STEPS).map(text_of)) {
        return None;
    }

    let mut before = cell.prev_siblings().take(2 * MAX_STEPS).map(|node| match ElementRef::wrap(node) {
        Some(sibling) => text_of(sibling),
        None => node.value().as_text().map(|text| text.trim().to_owned()).unwrap_or_default(),
    });
    let label = before.find(|text| !text.is_empty() && ews::number(text).is_none());

    let select = || selector_of(element, filter);
    let tag = element.value().name().rsplit(':').next().unwrap_or_default();
    label
        .and_then(|label| LabelledCount::new(&label, count, select))
        .or_else(|| LabelledCount::new(tag, count, select))
}

fn control(element: ElementRef<'_>, filter: &TextFilter) -> Option<PageItem> {
    let input_type = element.attr("type").unwrap_or_default().to_lowercase();
    let is_clickable =
        element.attr("onclick").is_some() || matches!(element.attr("role"), Some("tab" | "button"));
    let path_in = |name: &str| shown_path(element.attr(name).unwrap_or_default(), filter);

    let (kind, label, value) = match (element.value().name(), input_type.as_str()) {
        ("form", _) => {
            let is_post = element.attr("method").is_some_and(|method| method.eq_ignore_ascii_case("post"));
            ("form", String::new(), format!("{} {}", if is_post { "POST" } else { "GET" }, path_in("action")))
        }
        ("input", "password") => ("password", String::new(), String::new()),
        ("input", "submit" | "button") => {
            ("button", element.attr("value").unwrap_or_default().to_owned(), String::new())
        }
        ("frame" | "iframe", _) => ("link", String::new(), path_in("src")),
        ("a", _) => ("link", text_of(element), path_in("href")),
        ("button", _) => ("button", text_of(element), String::new()),
        _ if is_clickable => ("button", text_of(element), String::new()),
        _ => return None,
    };

    // A link with an unknown label may lead to a document, whose name is then in its path.
    let (label, value) = match shown_counter_label(&label) {
        Some(label) => (label, value),
        None => (MASK_PLACEHOLDER.to_owned(), filter.text(&value)),
    };
    Some(PageItem { kind: kind.to_owned(), selector: selector_of(element, filter), label, value })
}

/// The path of a link on the same printer, without its query. Empty for any other link.
fn shown_path(link: &str, filter: &TextFilter) -> String {
    let path = link.split(['?', '#', ';']).next().unwrap_or_default();
    let is_local = !path.contains([':', '@']) && !path.starts_with("//") && path.len() <= 4 * MAX_LABEL_CHARS;
    if is_local { filter.name(path, MASK_PLACEHOLDER) } else { String::new() }
}

/// A CSS selector from the nearest harmless id down to the element.
fn selector_of(element: ElementRef<'_>, filter: &TextFilter) -> String {
    let is_usable = |name: &str| {
        name.len() <= MAX_LABEL_CHARS
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && filter.name(name, MASK_PLACEHOLDER) == name
    };

    let mut selector = String::new();
    let mut combinator = "";
    let outer = element.ancestors().filter_map(ElementRef::wrap);
    for step in std::iter::once(element).chain(outer).take(MAX_STEPS) {
        let name = step.value().name();
        if let Some(id) = step.attr("id").filter(|id| is_usable(id)) {
            return format!("#{id}{combinator}{selector}");
        }
        if name == "body" {
            return format!("body{combinator}{selector}");
        }
        // The parser adds this element, which the browser lacks if a script has built the table.
        if name == "tbody" {
            combinator = " ";
            continue;
        }

        let earlier = step.prev_siblings().filter_map(ElementRef::wrap);
        let part = if is_usable(name) {
            format!(
                "{name}:nth-of-type({})",
                1 + earlier.filter(|other| other.value().name() == name).count()
            )
        } else {
            format!(":nth-child({})", 1 + earlier.count())
        };
        selector = format!("{part}{combinator}{selector}");
        combinator = " > ";
    }
    selector
}

/// The recursion here and below is bounded, because serde_json parses at most 128 levels.
fn each_json_text(json: &Json, visit: &mut dyn FnMut(&str)) {
    match json {
        Json::String(text) => visit(text),
        Json::Array(items) => items.iter().for_each(|item| each_json_text(item, visit)),
        Json::Object(entries) => entries.values().for_each(|item| each_json_text(item, visit)),
        Json::Null | Json::Bool(_) | Json::Number(_) => {}
    }
}

/// Finds the numbers below a counter's key, or after its label in a list. The selector is written as in a profile.
fn find_json_counts(
    json: &Json,
    path: &str,
    label: &str,
    filter: &TextFilter,
    found: &mut Vec<LabelledCount>,
) {
    if found.len() >= MAX_ITEMS || path.len() > 4 * MAX_LABEL_CHARS {
        return;
    }

    match json {
        Json::Object(entries) => {
            for (key, item) in entries {
                // A key can be a user's name, so one with unknown words is shown only if it names a counter.
                let label = split_camel_case(key);
                let shown =
                    if shown_counter_label(&label).is_some() { key.clone() } else { filter.text(key) };
                find_json_counts(item, &format!("{path}.{shown}"), &label, filter, found);
            }
        }
        Json::Array(items) => {
            let mut texts = items.iter().filter_map(Json::as_str).map(str::to_owned);
            let label = texts.clone().next().filter(|_| is_counter_row(texts.by_ref())).unwrap_or_default();
            for (index, item) in items.iter().enumerate() {
                find_json_counts(item, &format!("{path}[{index}]"), &label, filter, found);
            }
        }
        value => {
            let count = value.as_u64().or_else(|| ews::number(value.as_str()?));
            found.extend(count.and_then(|count| LabelledCount::new(label, count, || path.to_owned())));
        }
    }
}

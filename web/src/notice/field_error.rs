//! Marks the field that a form's error is about.
//!
//! Error messages are shared by pages, the API and commands, so they do not know a form's fields. This module picks
//! the field whose label begins the message, whose value the message quotes, or whose label it mentions. It parses
//! only pages from the templates, in whose text `<`, `>` and `"` are always escaped.

use std::cmp::Reverse;

const ALERT: &str = r#" role="alert""#;
const INVALID: &str = r#" aria-invalid="true""#;
const MESSAGE_ID: &str = "form-error";

/// Words of labels that say nothing about a field.
const FILLER_WORDS: [&str; 10] =
    ["the", "for", "and", "your", "this", "with", "only", "other", "from", "that"];

/// An element's start tag, without its closing bracket.
#[derive(Clone, Copy)]
struct StartTag<'p> {
    offset: usize,
    text: &'p str,
}

impl<'p> StartTag<'p> {
    fn all(page: &'p str) -> impl Iterator<Item = StartTag<'p>> {
        let tag = |(offset, _)| Some(StartTag { offset, text: page[offset..].split_once('>')?.0 });
        page.match_indices('<').filter_map(tag)
    }

    fn name(self) -> &'p str {
        self.text[1..].split([' ', '\n']).next().unwrap_or_default()
    }

    fn attribute(self, name: &str) -> Option<&'p str> {
        self.text.split_once(&format!(" {name}=\""))?.1.split('"').next()
    }

    fn end(self) -> usize {
        self.offset + self.text.len()
    }

    /// The text from here to the next tag.
    fn content(self, page: &'p str) -> &'p str {
        page[self.end() + 1..].split('<').next().unwrap_or_default().trim()
    }

    fn is_editable(self) -> bool {
        let is_control = ["input", "textarea", "select"].contains(&self.name());
        let takes_input = !matches!(self.attribute("type"), Some("hidden" | "checkbox" | "radio" | "submit"));
        is_control && takes_input && !self.text.contains(" readonly")
    }
}

/// Marks and focuses one field of the form that was posted to `path`, if the page has an error.
pub(super) fn mark(page: &mut String, path: &str) {
    for (offset, text) in insertions(page, path).unwrap_or_default() {
        page.insert_str(offset, &text);
    }

    // Browsers focus the first field with `autofocus`, so remove it from the fields before the marked one.
    if let Some(marked) = page.find(INVALID) {
        let before = page[..marked].replace(" autofocus>", ">");
        page.replace_range(..marked, &before);
    }
}

/// The attributes to insert with their positions, last first.
fn insertions(page: &str, path: &str) -> Option<Vec<(usize, String)>> {
    let is_error = |tag: &StartTag<'_>| tag.text.contains("notice bad") && tag.text.contains(ALERT);
    let alert = StartTag::all(page).find(is_error)?;

    // The settings editor marks its fields itself.
    let marked = StartTag::all(page).find(|tag| tag.text.contains(INVALID));
    let field = marked.or_else(|| best_field(page, path, &alert.content(page).to_lowercase()))?;
    let mut insertions = match marked {
        Some(_) => vec![(field.end(), " autofocus".to_owned())],
        None => vec![
            (field.end(), format!(r#"{INVALID} aria-errormessage="{MESSAGE_ID}" autofocus"#)),
            (alert.end(), format!(r#" id="{MESSAGE_ID}""#)),
        ],
    };

    // Open each `<details>` around the field.
    let mut enclosing = Vec::new();
    for tag in StartTag::all(&page[..field.offset]) {
        match tag.name() {
            "details" => enclosing.push(tag),
            "/details" => enclosing.truncate(enclosing.len().saturating_sub(1)),
            _ => {}
        }
    }
    let closed = enclosing.into_iter().filter(|tag| !tag.text.contains(" open"));
    insertions.extend(closed.map(|tag| (tag.end(), " open".to_owned())));

    insertions.sort_by_key(|(offset, _)| Reverse(*offset));
    Some(insertions)
}

/// The field that fits the message best, or the form's only one. `None` if the message is about none.
fn best_field<'p>(page: &'p str, path: &str, message: &str) -> Option<StartTag<'p>> {
    let mut is_posted_form = false;
    let mut fields = Vec::new();
    let mut labels = Vec::new();
    for tag in StartTag::all(page) {
        match tag.name() {
            "form" => {
                let action = tag.attribute("action").and_then(|action| action.split(['?', '#']).next());
                is_posted_form =
                    tag.attribute("method") == Some("post") && action.is_none_or(|action| action == path);
            }
            "/form" => is_posted_form = false,
            "label" => labels.extend(tag.attribute("for").map(|id| (id, tag.content(page)))),
            _ if is_posted_form && tag.is_editable() => fields.push(tag),
            _ => {}
        }
    }

    let score = |field: &StartTag<'p>| {
        let id = field.attribute("id");
        let label = labels.iter().find(|(target, _)| Some(*target) == id).map_or("", |label| label.1);
        let name = field.attribute("name").unwrap_or_default();
        let value = if field.name() == "textarea" {
            field.content(page)
        } else {
            field.attribute("value").unwrap_or("")
        };
        match_score(message, &label.to_lowercase(), name, &value.to_lowercase())
    };

    // `max_by_key` returns the last of equals, so reversing prefers the first field.
    let best = fields.iter().rev().max_by_key(|field| score(field))?;
    (score(best) > 0 || fields.len() == 1).then_some(*best)
}

/// How well a field's label, name and value match a message. All arguments are in lower case.
fn match_score(message: &str, label: &str, name: &str, value: &str) -> usize {
    let words = |text: &str| {
        let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| word.len() > 2);
        let words = words.filter(|word| !FILLER_WORDS.contains(word));
        words.map(|word| word.trim_end_matches('s').to_owned()).collect::<Vec<_>>()
    };
    let message_words = words(message);
    let shared_words =
        words(&format!("{label} {name}")).iter().filter(|word| message_words.contains(word)).count();

    let mut quotes = message.split(['“', '”', '`']).skip(1).step_by(2);
    let has_item =
        |quote: &str| value.lines().chain(value.split([',', ';'])).any(|item| item.trim() == quote);
    let is_quoted = quotes.any(|quote| !quote.is_empty() && (value == quote || has_item(quote.trim())));
    let is_named = !label.is_empty() && message.contains(label);
    let begins_message = !label.is_empty() && message.starts_with(&format!("{label}:"));

    shared_words + 4 * usize::from(is_named) + 8 * usize::from(is_quoted) + 16 * usize::from(begins_message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMS: &str = r#"<form method="post" action="/other"><label for="o">SNMP port</label><input id="o" name="o"></form>
        <form method="post"><label for="a">Node name</label><input id="a" name="name" value="vm 1" autofocus>
        <details><summary>More</summary><label for="b">SNMP port</label><input id="b" name="port" value="0"></details></form>"#;

    fn marked(message: &str) -> String {
        let mut page = format!(r#"<p class="notice bad" role="alert">{message}</p>{FORMS}"#);
        mark(&mut page, "/here");
        page
    }

    fn marked_id(page: &str) -> Option<&str> {
        StartTag::all(page).find(|tag| tag.text.contains(INVALID))?.attribute("id")
    }

    #[test]
    fn form_field_that_an_error_names_or_quotes_is_highlighted_and_focused() {
        let page = marked("The SNMP port must be from 1 to 65535.");
        assert_eq!(marked_id(&page), Some("b"));
        assert!(page.contains("<details open>") && page.matches("autofocus").count() == 1, "{page}");

        assert_eq!(marked_id(&marked("“vm 1” has a space, as no port has.")), Some("a"));
    }

    #[test]
    fn form_error_that_names_no_field_highlights_no_field() {
        assert_eq!(marked_id(&marked("There is no quorum.")), None);
    }
}

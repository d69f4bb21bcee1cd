//! The reason for refusing input, with the form field that it is about.

use std::any::Any;
use std::fmt;

use askama::Template;

/// The runtime value that the macros of `form.html` read.
const WRONG_FIELD: &str = "wrong_field";

/// Why input is refused. A form also marks the field; the API and commands show only the text.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FormError {
    pub text: String,
    /// The field's name. Where a page repeats a name, the row follows it, as in `email-2`.
    pub field: Option<String>,
}

impl FormError {
    pub fn new(field: &str, text: impl Into<String>) -> Self {
        FormError { text: text.into(), field: Some(field.to_owned()) }
    }
}

impl From<String> for FormError {
    fn from(text: String) -> Self {
        FormError { text, field: None }
    }
}

impl From<&str> for FormError {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for FormError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// Renders a page, on which the macros of `form.html` mark and focus `field`.
pub fn render_marked(page: &impl Template, field: Option<&str>) -> askama::Result<String> {
    let field = field.map(str::to_owned);
    let values = field.as_ref().map(|field| (WRONG_FIELD, field as &dyn Any));
    page.render_with_values(&values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Template)]
    #[template(
        ext = "html",
        source = r#"{% import "form.html" as form %}{{ form::refusal("Refused.") }}
            <form><input id="first"{{ form::mark_or_focus("first") }}></form>
            <form>{{ form::input("email-1", "email", "Email", "text", "", "", false) }}</form>
            <form>{{ form::input("email-2", "email", "Email", "text", "", "", false) }}</form>"#
    )]
    struct ThreeForms;

    #[test]
    fn page_marks_and_focuses_only_the_wrong_field_and_always_shows_the_error() {
        for (field, marked, focused) in [
            (None, "", "first"),
            (Some("first"), "first", "first"),
            (Some("email-2"), "email-2", "email-2"),
            (Some("absent"), "", ""),
        ] {
            let page = render_marked(&ThreeForms, field).unwrap();
            let ids_with = |attribute: &str| {
                let tags = page.split('<').filter(|tag| tag.contains(attribute));
                tags.filter_map(|tag| tag.split('"').nth(1)).collect::<String>()
            };

            assert_eq!(ids_with("aria-invalid"), marked, "{page}");
            assert_eq!(ids_with("autofocus"), focused, "{page}");
            assert!(page.contains(r#"id="form-error">Refused."#), "{page}");
        }
    }
}

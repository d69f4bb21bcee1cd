//! Rendering of a Markdown file as HTML, and as the plain text of each section for the search.
//!
//! The parser is pulldown-cmark. Its own HTML writer passes raw HTML through and aligns cells by inline styles, which
//! the consoles' Content-Security-Policy forbids.

use askama::filters::{Html, escape};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};

use super::{link_target, path_to_root, served_path};
use crate::search::fold;

pub(super) struct ManualPage {
    /// Below the manual's root.
    pub(super) path: String,
    pub(super) html: String,
    pub(super) sections: Vec<ManualSection>,
}

/// A heading, and the text up to the next one.
pub(super) struct ManualSection {
    level: HeadingLevel,
    pub(super) anchor: String,
    pub(super) heading: String,
    pub(super) text: String,
    /// `text` as the search compares it.
    pub(super) folded_text: String,
}

impl ManualPage {
    pub(super) fn title(&self) -> &str {
        self.sections.first().map_or(&self.path, |section| &section.heading)
    }

    /// The sections that "On this page" lists.
    pub(super) fn main_sections(&self) -> Vec<&ManualSection> {
        self.sections.iter().filter(|section| section.level == HeadingLevel::H2).collect()
    }
}

/// Renders the file whose path in the repository is `source`.
pub(super) fn render(source: &str, markdown: &str) -> ManualPage {
    let events: Vec<Event> = Parser::new_ext(markdown, Options::ENABLE_TABLES).collect();
    let page = ManualPage { path: served_path(source), html: String::new(), sections: Vec::new() };
    let mut writer =
        PageWriter { source, page, closing_tags: Vec::new(), cell_tag: "td", within: Within::Body };

    for (at, event) in events.iter().enumerate() {
        match event {
            Event::Start(tag) => writer.open(tag, &events[at..]),
            Event::End(tag) => writer.close(*tag),
            Event::Text(text) => writer.write_text(text),
            Event::Code(code) => writer.write_code(code),
            Event::SoftBreak => writer.write_text(" "),
            Event::HardBreak => writer.page.html.push_str("<br>"),
            Event::Rule => writer.page.html.push_str("<hr>"),
            // A placeholder such as <name> parses as HTML.
            Event::InlineHtml(text) if !text.starts_with("<!--") => writer.write_text(text),
            _ => {}
        }
    }

    let mut page = writer.page;
    for section in &mut page.sections {
        section.folded_text = fold(&section.text);
    }
    page
}

/// What a text is a part of.
#[derive(PartialEq)]
enum Within {
    Body,
    Heading,
    /// The description of an image, which is an attribute.
    Image,
}

struct PageWriter<'a> {
    source: &'a str,
    page: ManualPage,
    /// One for each open element.
    closing_tags: Vec<String>,
    cell_tag: &'static str,
    within: Within,
}

impl PageWriter<'_> {
    /// `rest` has the events from this tag on.
    fn open(&mut self, tag: &Tag, rest: &[Event]) {
        let element = |name: &str| (format!("<{name}>"), format!("</{name}>"));
        let pair = |opening: &str, closing: &str| (opening.to_owned(), closing.to_owned());

        let (opening, closing) = match tag {
            _ if self.within == Within::Image => pair("", ""),
            Tag::Paragraph => element("p"),
            Tag::BlockQuote(_) => element("blockquote"),
            Tag::Emphasis => element("em"),
            Tag::Strong => element("strong"),
            Tag::Item => element("li"),
            Tag::List(None) => element("ul"),
            Tag::List(Some(start)) => pair(&format!(r#"<ol start="{start}">"#), "</ol>"),
            // A keyboard can scroll only what takes the focus.
            Tag::CodeBlock(_) => pair(r#"<pre tabindex="0">"#, "</pre>"),
            Tag::Table(_) => pair(r#"<div class="scroll" tabindex="0"><table>"#, "</tbody></table></div>"),
            Tag::TableHead => {
                self.cell_tag = "th";
                pair("<thead><tr>", "</tr></thead><tbody>")
            }
            Tag::TableRow => {
                self.cell_tag = "td";
                element("tr")
            }
            Tag::TableCell => element(self.cell_tag),
            Tag::Link { dest_url, .. } => pair(&format!(r#"<a href="{}">"#, self.href(dest_url)), "</a>"),
            Tag::Image { dest_url, .. } => {
                self.within = Within::Image;
                pair(&format!(r#"<img src="{}" alt=""#, self.href(dest_url)), r#"">"#)
            }
            Tag::Heading { level, .. } => {
                let anchor = self.begin_section(*level, heading_text(rest));
                (format!(r#"<{level} id="{anchor}">"#), format!("</{level}>"))
            }
            _ => pair("", ""),
        };

        self.page.html.push_str(&opening);
        self.closing_tags.push(closing);
    }

    fn close(&mut self, tag: TagEnd) {
        self.page.html.push_str(&self.closing_tags.pop().unwrap_or_default());

        match tag {
            TagEnd::Heading(_) | TagEnd::Image => self.within = Within::Body,
            TagEnd::Emphasis | TagEnd::Strong | TagEnd::Link => {}
            TagEnd::TableCell => self.add_to_section(" · "),
            _ => self.add_to_section(" "),
        }
    }

    /// Returns the section's anchor. It is the one that GitHub and mdBook give, so a link works in all three.
    fn begin_section(&mut self, level: HeadingLevel, heading: String) -> String {
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');

        let mut anchor = name.clone();
        let mut repeats = 0;
        while self.page.sections.iter().any(|section| section.anchor == anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }

        self.within = Within::Heading;
        self.page.sections.push(ManualSection {
            level,
            anchor: anchor.clone(),
            heading,
            text: String::new(),
            folded_text: String::new(),
        });
        anchor
    }

    fn write_text(&mut self, text: &str) {
        self.page.html.push_str(&escaped(text));
        self.add_to_section(text);
    }

    fn write_code(&mut self, code: &str) {
        if self.within == Within::Image {
            return self.write_text(code);
        }

        self.page.html.push_str("<code>");
        self.write_text(code);
        self.page.html.push_str("</code>");
    }

    fn add_to_section(&mut self, text: &str) {
        if self.within == Within::Body
            && let Some(section) = self.page.sections.last_mut()
        {
            section.text.push_str(text);
        }
    }

    fn href(&self, link: &str) -> String {
        if link.starts_with('#') || link.contains(':') {
            return escaped(link);
        }
        escaped(&(path_to_root(&self.page.path) + &link_target(self.source, link)))
    }
}

/// The text of the heading with which `events` begin.
fn heading_text(events: &[Event]) -> String {
    let heading = events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
    let pieces = heading.filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(text.as_ref()),
        _ => None,
    });
    pieces.collect()
}

fn escaped(text: &str) -> String {
    let Ok(escaped) = escape(text, Html);
    escaped.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_get_the_anchors_of_github() {
        let page = render("README.md", "# A node's `[http_login]`\n## Twice\n## Twice\n");

        let anchors: Vec<&str> = page.sections.iter().map(|section| section.anchor.as_str()).collect();
        assert_eq!(anchors, ["a-nodes-http_login", "twice", "twice-1"]);
        assert_eq!(page.title(), "A node's [http_login]");
    }

    #[test]
    fn links_are_relative_to_the_served_page() {
        for (source, link, href) in [
            ("docs/a.md", "b.md#c", "../docs/b.html#c"),
            ("docs/a.md", "index.md", "../index.html"),
            ("docs/a.md", "#c", "#c"),
            ("docs/a.md", "https://rhai.rs", "https://rhai.rs"),
            ("docs/index.md", "../SECURITY.md", "SECURITY.html"),
            ("deploy/ansible/README.md", "./hosts.yml", "../../deploy/ansible/hosts.yml"),
        ] {
            assert_eq!(
                render(source, &format!("[x]({link})")).html,
                format!(r#"<p><a href="{href}">x</a></p>"#)
            );
        }
    }

    #[test]
    fn raw_html_is_escaped_or_left_out() {
        let page = render("a.md", "<!-- Generated -->\n\nType <name> ![a `\"` *b*](c.png)");
        assert_eq!(page.html, r#"<p>Type &#60;name&#62; <img src="c.png" alt="a &#34; b"></p>"#);
    }
}

//! The manual's navigation, from the `SUMMARY.md` that mdBook reads too.

use pulldown_cmark::{Event, Parser, Tag, TagEnd};

use super::{CONTENTS_SOURCE, link_target};

/// The pages for one kind of reader.
#[derive(Default)]
pub(super) struct ContentsPart {
    /// Empty for the pages before and after the parts.
    pub(super) title: String,
    pub(super) entries: Vec<ContentsEntry>,
}

pub(super) struct ContentsEntry {
    pub(super) label: String,
    /// `None` for the heading of a group, such as "Tasks".
    pub(super) path: Option<String>,
}

impl ContentsPart {
    pub(super) fn has_page(&self, path: &str) -> bool {
        self.entries.iter().any(|entry| entry.is_page(path))
    }
}

impl ContentsEntry {
    pub(super) fn is_page(&self, path: &str) -> bool {
        self.path.as_deref() == Some(path)
    }
}

pub(super) fn parse(summary: &str) -> Vec<ContentsPart> {
    let mut parts = Vec::new();
    let mut part = ContentsPart::default();
    let mut text = String::new();
    let mut path = None;

    // The first heading is the file's own title.
    for event in Parser::new(summary).skip_while(|event| !matches!(event, Event::Start(Tag::Link { .. }))) {
        match event {
            Event::Start(Tag::Heading { .. }) | Event::Rule => parts.push(std::mem::take(&mut part)),
            Event::Start(Tag::Link { dest_url, .. }) => {
                path = (!dest_url.is_empty()).then(|| link_target(CONTENTS_SOURCE, &dest_url));
            }
            Event::Text(piece) | Event::Code(piece) => text.push_str(&piece),
            Event::End(TagEnd::Heading(_)) => part.title = std::mem::take(&mut text),
            Event::End(TagEnd::Link) => {
                part.entries.push(ContentsEntry { label: std::mem::take(&mut text), path: path.take() });
            }
            _ => {}
        }
    }

    parts.push(part);
    parts
}

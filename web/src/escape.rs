//! The escaper of both consoles' templates, which their `askama.toml` names.

use std::fmt;

use askama::filters::{Escaper, Html};

/// Escapes HTML and removes bidirectional control characters. Stored readings, and sites that run an earlier release,
/// may still have them.
#[derive(Clone, Copy, Debug)]
pub struct PageEscaper;

impl Escaper for PageEscaper {
    fn write_escaped_str<W: fmt::Write>(&self, dest: W, text: &str) -> fmt::Result {
        Html.write_escaped_str(dest, &quire_proto::text::strip_bidi(text))
    }
}

//! Renders the difference between two settings texts, in words and as a line diff. Neither shows secrets.

use std::time::Duration;

use askama::Template;
use similar::{ChangeTag, TextDiff};

use super::changes::{self, SectionChanges};
use super::{EditorMode, secrets};

/// Unchanged lines shown around a change.
const CONTEXT_LINES: usize = 2;
/// A table's header is repeated above each of its changes, up to this length.
const MAX_HEADER_BYTES: usize = 200;
/// After this long, the diff is finished with a coarser result.
const DIFF_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Template)]
#[template(path = "settings/diff.html")]
struct DiffView {
    /// `None` if a text is not TOML.
    sections: Option<Vec<SectionChanges>>,
    hunks: Vec<Vec<(ChangeTag, String)>>,
}

/// Renders the changes from `old` to `new` in words, with the line diff folded away. Both texts must be normalised.
/// Secrets are masked, also if a text has them in clear.
pub fn diff(old: &str, new: &str, mode: EditorMode) -> String {
    let sections = changes::compare(&secrets::mask_all(old), &secrets::mask_all(new), mode);
    DiffView { sections, hunks: hunks(old, new) }.to_string()
}

/// The line diff as plain text. Each line begins with `+`, `-` or a space, and each hunk with a line `@@`.
pub fn unified_diff(old: &str, new: &str) -> String {
    let mut text = String::new();
    for hunk in hunks(old, new) {
        text.push_str("@@\n");
        for (tag, line) in hunk {
            text.push_str(&format!("{tag}{line}\n"));
        }
    }
    text
}

fn hunks(old: &str, new: &str) -> Vec<Vec<(ChangeTag, String)>> {
    let old_text = secrets::mask_all(old);
    let new_text = secrets::mask_all(new);
    let old: Vec<&str> = old_text.lines().collect();
    let new: Vec<&str> = new_text.lines().collect();
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(&old, &new);
    let headers: Vec<usize> = (0..old.len()).filter(|line| old[*line].starts_with('[')).collect();

    let mut hunks = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        let changes = group.iter().flat_map(|operation| diff.iter_changes(operation));
        let mut lines: Vec<_> =
            changes.map(|change| (change.tag(), secrets::readable(change.value()))).collect();

        let start = group.first().map_or(0, |operation| operation.old_range().start);
        prepend_header(&mut lines, old.get(..start).unwrap_or_default(), &headers);
        hunks.push(lines);
    }
    hunks
}

/// Puts the header of a hunk's table in front of it, unless the hunk begins with a header.
///
/// `above` has the old lines above the hunk, and `headers` the indexes of all old lines that are headers.
fn prepend_header(hunk: &mut Vec<(ChangeTag, String)>, above: &[&str], headers: &[usize]) {
    let first = hunk.iter().map(|(_, line)| line.trim()).find(|line| !line.is_empty());
    if first.is_some_and(|line| line.starts_with('[')) {
        return;
    }
    let headers_above = &headers[..headers.partition_point(|line| *line < above.len())];
    let Some(&index) = headers_above.last() else { return };

    let header = above[index];
    if above.last() != Some(&header) {
        hunk.insert(0, (ChangeTag::Equal, "⋮".to_owned()));
    }
    hunk.insert(0, (ChangeTag::Equal, header[..header.floor_char_boundary(MAX_HEADER_BYTES)].to_owned()));
}

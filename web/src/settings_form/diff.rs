//! The difference of two settings texts as a page shows it, and their line diff. Neither has secrets.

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
const TIME_LIMIT: Duration = Duration::from_millis(500);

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

/// The line diff as plain text: lines begin with `+`, `-` or a space, and each group of them with a line `@@`.
pub fn unified_diff(old: &str, new: &str) -> String {
    let group = |lines: Vec<(ChangeTag, String)>| {
        lines.iter().fold("@@\n".to_owned(), |text, (tag, line)| text + &format!("{tag}{line}\n"))
    };
    hunks(old, new).into_iter().map(group).collect()
}

fn hunks(old: &str, new: &str) -> Vec<Vec<(ChangeTag, String)>> {
    let [old, new] =
        [old, new].map(|text| secrets::mask_all(text).lines().map(str::to_owned).collect::<Vec<_>>());
    let [old, new] = [&old, &new].map(|lines| lines.iter().map(String::as_str).collect::<Vec<_>>());
    let diff = TextDiff::configure().timeout(TIME_LIMIT).diff_slices(&old, &new);
    let headers: Vec<usize> = (0..old.len()).filter(|line| old[*line].starts_with('[')).collect();
    let mut hunks = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        let changes = group.iter().flat_map(|operation| diff.iter_changes(operation));
        let mut lines: Vec<_> =
            changes.map(|change| (change.tag(), secrets::readable(change.value()))).collect();
        // Names the table of a change whose header is further up.
        let above =
            group.first().and_then(|operation| old.get(..operation.old_range().start)).unwrap_or_default();
        let first = lines.iter().map(|(_, line)| line.trim()).find(|line| !line.is_empty());
        if let (Some(header), false) = (
            headers[..headers.partition_point(|line| *line < above.len())].last().map(|line| &old[*line]),
            first.is_some_and(|line| line.starts_with('[')),
        ) {
            let gap = (above.last() != Some(header)).then_some("⋮");
            lines.splice(
                0..0,
                [&header[..header.floor_char_boundary(MAX_HEADER_BYTES)]]
                    .into_iter()
                    .chain(gap)
                    .map(|line| (ChangeTag::Equal, line.to_owned())),
            );
        }
        hunks.push(lines);
    }
    hunks
}

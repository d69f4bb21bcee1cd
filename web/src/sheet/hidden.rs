//! The hidden rows and columns of a workbook's sheets, which the xlsx library does not report.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use quick_xml::XmlVersion;
use quick_xml::events::BytesStart;

/// The memory counted for a hidden row, and for a range of hidden columns.
const ENTRY_BYTES: u64 = 12;

/// What one sheet hides. Rows and columns count from 1.
#[derive(Default)]
pub struct HiddenCells {
    /// In ascending order, as a valid sheet has them.
    pub rows: Vec<u32>,
    pub columns: Vec<RangeInclusive<u32>>,
    last_row: u32,
}

/// Collects [`HiddenCells`] from the tags of all parts.
#[derive(Default)]
pub(super) struct HiddenScan {
    /// Maps a sheet's name to its relationship id.
    relationships: HashMap<String, String>,
    /// Maps a relationship id to the path of the sheet's part.
    paths: HashMap<String, String>,
    /// Each part's path, with a leading slash, and what it hides. The last one is being read.
    parts: Vec<(String, HiddenCells)>,
}

fn attribute(tag: &BytesStart<'_>, name: &str) -> Option<String> {
    let mut attributes = tag.attributes();
    let found = attributes.with_checks(false).map_while(Result::ok).find(|candidate| {
        let local = candidate.key.local_name();
        let local: &str = local.as_ref();
        local == name
    })?;
    Some(found.normalized_value(XmlVersion::Implicit1_0).ok()?.into_owned())
}

fn number(tag: &BytesStart<'_>, name: &str) -> Option<u32> {
    attribute(tag, name)?.parse().ok()
}

/// Whether a row or column is hidden or has the size 0. `size` names the attribute for its height or width.
fn is_hidden(tag: &BytesStart<'_>, size: &str) -> bool {
    matches!(attribute(tag, "hidden").as_deref(), Some("1" | "true")) || number(tag, size) == Some(0)
}

impl HiddenScan {
    /// `path` is in lower case.
    pub(super) fn begin_part(&mut self, path: &str) {
        self.parts.push((format!("/{}", path.replace('\\', "/")), HiddenCells::default()));
    }

    /// Records a start tag with its local name, and returns the bytes of memory that this takes.
    pub(super) fn add(&mut self, local: &str, tag: &BytesStart<'_>) -> u64 {
        let Some((_, part)) = self.parts.last_mut() else { return 0 };
        match local {
            "row" => {
                part.last_row = number(tag, "r").unwrap_or(part.last_row.saturating_add(1));
                if !is_hidden(tag, "ht") {
                    return 0;
                }
                part.rows.push(part.last_row);
                ENTRY_BYTES
            }
            "col" if is_hidden(tag, "width") => {
                part.columns.extend(number(tag, "min").zip(number(tag, "max")).map(|(min, max)| min..=max));
                ENTRY_BYTES
            }
            "sheet" => {
                self.relationships.extend(attribute(tag, "name").zip(attribute(tag, "id")));
                tag.len() as u64
            }
            "Relationship" if attribute(tag, "Type").is_some_and(|kind| kind.ends_with("/worksheet")) => {
                self.paths.extend(attribute(tag, "Id").zip(attribute(tag, "Target")));
                tag.len() as u64
            }
            _ => 0,
        }
    }

    pub(super) fn of_sheet(&self, name: &str) -> Option<&HiddenCells> {
        // The path is absolute, or relative to the workbook's folder.
        let path = self.paths.get(self.relationships.get(name)?)?;
        let suffix = format!("/{}", path.trim_start_matches('/').to_lowercase());
        self.parts.iter().find(|(path, _)| path.ends_with(&suffix)).map(|(_, hidden)| hidden)
    }
}

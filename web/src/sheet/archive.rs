//! Checks a workbook against size limits before the xlsx library opens it.
//!
//! The xlsx library holds shared strings, styles and each single cell in memory, without limits. So every part is first
//! unpacked and parsed as a stream, to add up what the library would hold. The sizes that an archive states can be wrong.

use std::io::{self, BufReader, Cursor, Read};

use quick_xml::events::Event;

use crate::sheet::hidden::HiddenScan;

const MAX_PARTS: usize = 5_000;
/// Size limit of all parts, unpacked.
const MAX_UNPACKED_BYTES: u64 = 128 << 20;
/// Limit on the estimated memory use of the library.
const MAX_HELD_BYTES: u64 = 48 << 20;
/// Size limit of one tag, text or cell.
const MAX_ITEM_BYTES: u64 = 4 << 20;
/// Limit on the nesting of elements: the parser keeps the names of the open ones.
const MAX_DEPTH: usize = 100_000;
/// The library's estimated memory use for a shared string, for a cell format, and for any other element that it keeps.
const STRING_BYTES: u64 = 40;
const FORMAT_BYTES: u64 = 500;
const ELEMENT_BYTES: u64 = 120;

pub(super) fn not_a_workbook(error: impl std::fmt::Display) -> String {
    format!("this is not an .xlsx workbook, or it is damaged ({error}): save it again as .xlsx or CSV")
}

/// The results of scanning all parts of a workbook.
#[derive(Default)]
pub(super) struct WorkbookScan {
    /// The library's estimated memory use.
    held_bytes: u64,
    /// Formulas without a saved result, which the library reads as empty cells.
    pub(super) unsaved_formulas: u64,
    pub(super) hidden: HiddenScan,
}

impl WorkbookScan {
    /// Scans a workbook, and refuses one that exceeds a limit.
    pub(super) fn of(file: &[u8]) -> Result<Self, String> {
        // Each part has a record with this signature in the zip's central directory.
        let parts = file.windows(4).filter(|bytes| matches!(bytes, [b'P', b'K', 1, 2])).count();
        if parts > MAX_PARTS {
            return Err(format!("the workbook has more than {MAX_PARTS} parts: save the sheet as CSV"));
        }

        let mut archive = zip::ZipArchive::new(Cursor::new(file)).map_err(not_a_workbook)?;
        let mut scan = WorkbookScan::default();
        let mut bytes_left = MAX_UNPACKED_BYTES + 1;
        for index in 0..archive.len() {
            let part = archive.by_index(index).map_err(not_a_workbook)?;
            let name = part.name().map_err(not_a_workbook)?.to_lowercase();
            let mut part = part.take(bytes_left);

            scan.hidden.begin_part(&name);
            if !scan.add_part(&name, &mut part) {
                return Err(
                    "the workbook has too many texts or formats, or too large a cell: save the sheet as CSV"
                        .to_owned(),
                );
            }

            // The scan may stop early, but the whole part counts against the limit.
            io::copy(&mut part, &mut io::sink()).map_err(not_a_workbook)?;
            bytes_left = part.limit();
            if bytes_left == 0 {
                return Err(format!(
                    "the workbook unpacks to more than {} MB: save the sheet as CSV",
                    MAX_UNPACKED_BYTES >> 20
                ));
            }
        }

        Ok(scan)
    }

    /// Scans one part, and returns false if a limit is exceeded. It stops at the first invalid XML, as the library
    /// would.
    fn add_part(&mut self, name: &str, part: &mut dyn Read) -> bool {
        let is_strings = name.ends_with("sharedstrings.xml");
        let is_styles = name.ends_with("styles.xml");
        let mut xml = quick_xml::Reader::from_reader(BufReader::new(part).take(0));
        xml.config_mut().check_end_names = false;
        xml.config_mut().expand_empty_elements = true;

        let mut buffer = Vec::new();
        // The name of the open element whose content the library collects. All that content counts against one limit.
        let mut item = String::new();
        // The size of each open tag.
        let mut open_tags = Vec::new();
        let mut longest_name = 0;
        let mut lacks_result = false;
        let mut is_text_cell = false;

        while self.held_bytes <= MAX_HELD_BYTES && open_tags.len() <= MAX_DEPTH {
            buffer.clear();
            if item.is_empty() {
                xml.get_mut().set_limit(MAX_ITEM_BYTES);
            }
            let budget = xml.get_ref().limit();
            let event = xml.read_event_into(&mut buffer);
            let bytes = budget - xml.get_ref().limit();
            if bytes == budget {
                return false;
            }

            if is_strings || is_styles || item.ends_with("definedName") {
                self.held_bytes += bytes;
            }
            match event {
                Ok(Event::Start(tag)) => {
                    open_tags.push(bytes);
                    let local = tag.local_name();
                    let local: &str = local.as_ref();
                    self.held_bytes += bytes + element_cost(local, bytes, longest_name);
                    self.held_bytes += self.hidden.add(local, &tag);

                    match local {
                        "c" => is_text_cell = tag.contains("t=\"str\""),
                        "f" => lacks_result = !is_text_cell,
                        _ if is_styles && !matches!(local, "styleSheet" | "xf") => {
                            longest_name = bytes.max(longest_name)
                        }
                        _ => {}
                    }
                    if item.is_empty() && matches!(local, "si" | "is" | "v" | "f" | "definedName") {
                        item.push_str(tag.name().as_ref());
                    }
                }
                Ok(Event::End(tag)) => {
                    self.held_bytes -= open_tags.pop().unwrap_or(0);
                    if tag.name().as_ref() == item.as_str() {
                        item.clear();
                    } else if lacks_result && tag.local_name().as_ref() == "c" {
                        self.unsaved_formulas += 1;
                        lacks_result = false;
                    }
                }
                Ok(Event::Text(_)) if item.ends_with('v') => lacks_result = false,
                Ok(Event::Eof) | Err(_) => return true,
                Ok(_) => {}
            }
        }
        false
    }
}

/// The memory that the library keeps for an element whose start tag has `tag_bytes`.
fn element_cost(name: &str, tag_bytes: u64, longest_name: u64) -> u64 {
    match name {
        "si" => STRING_BYTES,
        // A format has a copy of its font's name and of its number format.
        "xf" => FORMAT_BYTES + 2 * longest_name,
        "sheet" | "definedName" | "Relationship" | "mergeCell" | "font" | "fill" | "border" | "numFmt" => {
            ELEMENT_BYTES + tag_bytes
        }
        _ => 0,
    }
}

//! What a user must know before using learned meters. Pages and commands show the same sentences.

use quire_proto::learn::proof;
use quire_proto::upstream::LearnResult;

use crate::grouped;

/// A gap to the total up to this many pages, or a thousandth of it, is jams and reports.
const USUAL_GAP: u64 = 20;

/// The colour meter's part of both, such as `21.5 %`.
pub fn color_share(mono: u64, color: u64) -> String {
    let percent = color as f64 * 100.0 / mono.saturating_add(color).max(1) as f64;
    format!("{} %", (percent * 10.0).round() / 10.0)
}

/// Why a result without `proof` is refused.
pub const NO_PROOF: &str = "The site's release cannot check which meter is colour. Install release 0.10.0 on all its \
                            collectors first, and learn the meters again";

/// What confirms which meter is colour, or what a test page showed instead.
pub fn describe_proof(found: &LearnResult) -> Option<&'static str> {
    Some(match found.proof.as_str() {
        proof::LABELS => "The printer's own labels confirm which meter is colour.",
        proof::PROFILE => "These are the meters that Quire already knows for this model.",
        proof::COLOR_MOVED => "Proven: your colour page moved only the colour meter.",
        proof::MONO_MOVED => {
            "Your colour page moved the monochrome meter, so the two were swapped. This result has them exchanged, and is not in use yet. Check that the \
             page came out in colour, and print another one to prove them."
        }
        proof::BOTH_MOVED => "Both meters moved, so other pages were printed too. Print another colour page.",
        proof::NEITHER_MOVED => {
            "Neither meter has moved. Wait until the colour page has come out, and check again."
        }
        _ => return None,
    })
}

/// The warning for meters that may be swapped.
pub fn unproven_warning(found: &LearnResult) -> Option<String> {
    (!proof::confirms(&found.proof)).then(|| {
        format!(
            "Nothing confirms which meter is colour. These say that {} of all pages are colour. If they are swapped, it is {}, \
             and every printer of this model is billed wrongly.",
            color_share(found.mono, found.color),
            color_share(found.color, found.mono)
        )
    })
}

/// The warning for meters that differ from those that are read now.
pub fn replacement_warning(found: &LearnResult) -> Option<String> {
    let (mono, color) = found.present_mono.zip(found.present_color)?;
    Some(format!(
        "Quire now reads {} monochrome and {} colour pages on this printer. These meters replace that with {} and {}, \
         and change how every printer of this model is billed.",
        grouped(&mono),
        grouped(&color),
        grouped(&found.mono),
        grouped(&found.color)
    ))
}

/// The warning for meters that leave out many pages of the total.
pub fn gap_warning(found: &LearnResult) -> Option<String> {
    let gap = found.total.saturating_sub(found.mono).saturating_sub(found.color);
    (gap > USUAL_GAP.max(found.total / 1_000)).then(|| {
        format!(
            "{} pages of the total are in neither meter, and such pages get no price. Check that you included copies, \
             faxes and two-colour pages.",
            grouped(&gap)
        )
    })
}

/// All warnings, for a command whose option `--test-page` gives the proof.
pub fn command_warnings(found: &LearnResult) -> Vec<String> {
    let mut unproven = unproven_warning(found);
    if let Some(text) = unproven.as_mut() {
        *text += &format!(
            " To prove them, save the profile as FILE, print one colour page, and run this command with \
             `--mono {} --color {} --test-page FILE`.",
            found.mono, found.color
        );
    }

    let warnings = [replacement_warning(found), gap_warning(found), unproven].into_iter().flatten();
    // Commands print numbers without separators.
    warnings.map(|text| text.replace('\u{202f}', "")).collect()
}

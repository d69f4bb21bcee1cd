//! "Learn the meters" in both consoles: the form for a panel's meters, and what `templates/device/learn.html` shows.

pub mod review;

use quire_proto::input::parse_count;
use quire_proto::learn::UNPROVEN;
use quire_proto::upstream::LearnResult;
use serde::Deserialize;

use crate::{FormError, JsonRow, grouped};

/// The meters as the user typed them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PanelForm {
    pub mono: String,
    pub color: String,
}

impl PanelForm {
    /// The form before any input. It suggests a device's unproven meters, so that the user can go on to prove them.
    pub fn first(device: &JsonRow) -> PanelForm {
        if !device.has_unproven_split() {
            return PanelForm::default();
        }
        PanelForm { mono: device.text("counters.mono"), color: device.text("counters.color") }
    }

    /// The monochrome and the colour meter.
    ///
    /// # Errors
    /// A sentence that begins with the label of the wrong field.
    pub fn parse(&self) -> Result<(u64, u64), FormError> {
        let parse = |field: &str, label: &str, text: &str| {
            parse_count(text)
                .map_err(|_| FormError::new(field, format!("{label}: type a whole number, as in 48210.")))
        };
        Ok((parse("mono", "Monochrome meter", &self.mono)?, parse("color", "Colour meter", &self.color)?))
    }
}

/// What the buttons of the preview post.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PreviewChoice {
    /// The id of the attempt.
    pub job: String,
    /// The user has printed a colour page, and asks which meter moved.
    pub test_page: bool,
    /// The user agrees to replace the present split.
    pub replace: bool,
}

pub const REPLACEMENT_UNCONFIRMED: &str =
    "Nothing was changed. To use these meters, tick “Replace the present meters”.";

impl PreviewChoice {
    pub fn may_use(&self, found: &LearnResult) -> bool {
        self.replace || review::replacement_warning(found).is_none()
    }
}

/// How far the user has got.
#[derive(Clone, Debug)]
pub enum LearnStep {
    /// Why the meters of this device cannot be learned.
    Unavailable(String),
    /// The form, with the error of the last attempt.
    Form(Option<String>),
    /// The device is being walked, or will be.
    Waiting,
    /// The site is asked to use the meters.
    Applying,
    /// The profile, and the button that puts it in use.
    Preview(Box<LearnResult>),
}

impl LearnStep {
    /// The preview of a site's result. One of release 0.7.0 says neither what proves it nor what it replaces.
    pub fn preview(found: LearnResult) -> LearnStep {
        if found.proof.is_empty() {
            return LearnStep::Unavailable(format!("{}.", review::NO_PROOF));
        }
        LearnStep::Preview(Box::new(found))
    }

    /// The step before any attempt.
    pub fn first(device: &JsonRow) -> LearnStep {
        let via = device.texts("via");
        if via.is_empty() || via.iter().any(|protocol| protocol.starts_with("snmp")) {
            return LearnStep::Form(None);
        }

        let why = "This printer is not read with SNMP, which learning needs. Connect it to the network, enable SNMP \
                   on it, and sweep its network.";
        LearnStep::Unavailable(why.to_owned())
    }
}

/// The content of the page.
#[derive(Debug)]
pub struct LearnView {
    /// The URL of the device's page.
    pub device_href: String,
    /// The query that the page's forms and links keep, with its `?`. May be empty.
    pub query: String,
    /// The id of the attempt, which the preview's button posts.
    pub job: String,
    pub typed: PanelForm,
    pub step: LearnStep,
}

impl JsonRow {
    /// Whether a device's mono and colour are learned, and may be swapped.
    pub fn has_unproven_split(&self) -> bool {
        self.text("sources.learned_split") == UNPROVEN
    }

    /// Whether a device may print in colour. False only if its black supplies show that it does not.
    pub fn may_print_color(&self) -> bool {
        let supplies = self.list("supplies");
        let colorants: Vec<&JsonRow> = supplies
            .iter()
            .filter(|supply| matches!(supply.text("kind").as_str(), "toner" | "ink"))
            .collect();

        colorants.is_empty() || colorants.iter().any(|supply| supply.text("color") != "black")
    }
}

/// The outcome of a trial whose device did not answer.
pub const TRIAL_NOT_READ: &str = "The printer did not answer just now. Its next read uses the profile.";

/// The outcome of a trial's first read, from its monochrome and colour meter.
pub fn describe_trial_read(split: Option<(u64, u64)>) -> String {
    match split {
        Some((mono, color)) => {
            format!(
                "The printer now reports {} monochrome and {} colour pages.",
                grouped(&mono),
                grouped(&color)
            )
        }
        None => {
            "The printer was read, but has no monochrome and colour meters yet. Read it again. If its page still lacks \
             them, learn them again, or correct the profile."
                .to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn learned_meters_without_a_proof_field_cannot_be_used() {
        let step =
            |proof: &str| LearnStep::preview(LearnResult { proof: proof.into(), ..LearnResult::default() });

        assert!(matches!(step(""), LearnStep::Unavailable(why) if why.contains("0.10.0")));
        assert!(matches!(step("none"), LearnStep::Preview(_)));
    }

    #[test]
    fn learning_is_unavailable_for_a_printer_without_snmp() {
        let step = |via: &[&str]| LearnStep::first(&JsonRow(json!({"via": via})));

        assert!(matches!(step(&["ipp", "snmpv3"]), LearnStep::Form(None)));
        assert!(matches!(step(&["ipp", "http"]), LearnStep::Unavailable(_)));
    }

    #[test]
    fn learning_is_offered_unless_all_toner_is_black() {
        let is_offered =
            |supplies: serde_json::Value| JsonRow(json!({"supplies": supplies})).may_print_color();
        let black = json!({"kind": "toner", "color": "black"});

        assert!(!is_offered(json!([black, {"kind": "fuser"}])));
        assert!(is_offered(json!([black, {"kind": "toner", "color": "cyan"}])));
        assert!(is_offered(json!([])));
    }
}

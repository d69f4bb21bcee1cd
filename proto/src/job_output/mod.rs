//! Access to the outputs of support jobs (`schema/support.proto`).

use crate::upstream::{AddressFinding, DeviceRecording, JobOutput, PageOutline, ProfileTry};

impl JobOutput {
    /// Replaces each text that may quote a device or an address.
    pub fn redact(&mut self, redact: &dyn Fn(&str) -> String) {
        let JobOutput { tried, recording, diagnosis, log } = self;
        let mut texts = Vec::from_iter(log.iter_mut().map(|line| &mut line.text));

        if let Some(ProfileTry { error, values, log, requests, pages, .. }) = tried {
            texts.push(error);
            texts.extend(log);
            texts.extend(values.iter_mut().flat_map(|it| [&mut it.value, &mut it.before, &mut it.source]));
            texts.extend(requests.iter_mut().map(|request| &mut request.target));
            texts.extend(pages.iter_mut().flat_map(PageOutline::texts));
        }

        if let Some(DeviceRecording { snmprec, warnings, pages, .. }) = recording {
            *snmprec = redact_plain_values(snmprec, redact);
            texts.extend(warnings);
            texts.extend(pages.iter_mut().flat_map(PageOutline::texts));
        }

        if let Some(AddressFinding { whereabouts, what, reason, remedy, nodes, network, .. }) = diagnosis {
            texts.extend([whereabouts, what, reason, remedy, network]);
            texts.extend(nodes);
        }

        for text in texts {
            *text = redact(text);
        }
    }

    /// The id of the device that was tried or recorded.
    pub fn device(&self) -> Option<&str> {
        let tried = self.tried.as_ref().map(|tried| tried.device.as_str());
        tried.or(self.recording.as_ref().map(|recording| recording.device.as_str()))
    }
}

/// Redacts only the texts of a recording. Its OIDs and addresses are anonymised already, and must keep their form.
fn redact_plain_values(snmprec: &str, redact: &dyn Fn(&str) -> String) -> String {
    let redact_line = |line: &str| match line.split_once("|4|") {
        Some((oid, text)) => format!("{oid}|4|{}\n", redact(text)),
        None => format!("{line}\n"),
    };
    snmprec.lines().map(redact_line).collect()
}

impl PageOutline {
    fn texts(&mut self) -> impl Iterator<Item = &mut String> {
        let items = self.items.iter_mut().flat_map(|it| [&mut it.selector, &mut it.label, &mut it.value]);
        items.chain([&mut self.path])
    }
}

impl AddressFinding {
    pub fn accepts_credential(&self) -> bool {
        self.accepted == Some(true)
    }

    /// Whether a printer answers.
    pub fn is_good(&self) -> bool {
        self.accepts_credential() || self.cause == "answers" || self.listed
    }

    /// The result of a credential that works.
    pub fn credential_accepted(is_printer: bool) -> AddressFinding {
        let (what, remedy) = if is_printer {
            ("A printer accepts this credential.", "Save it, and the printer is read with it.")
        } else {
            (
                "A device accepts this credential, but it does not look like a printer.",
                "Check the address before you save it.",
            )
        };
        AddressFinding {
            what: what.to_owned(),
            remedy: remedy.to_owned(),
            accepted: Some(true),
            ..Self::default()
        }
    }

    /// The result of a credential that does not work. `reason` is empty if nothing answered.
    pub fn credential_refused(reason: String) -> AddressFinding {
        let (what, remedy) = if reason.is_empty() {
            (
                "Nothing answered this credential.",
                "A printer ignores a wrong community. Check its spelling, and that the printer is on and has SNMP on.",
            )
        } else {
            (
                "The device rejects this user.",
                "Compare the user, its protocols and its passwords with the printer's settings.",
            )
        };
        AddressFinding {
            what: what.to_owned(),
            remedy: remedy.to_owned(),
            reason,
            accepted: Some(false),
            ..Self::default()
        }
    }
}

impl ProfileTry {
    /// The counters that the profile would give, by name.
    pub fn counters(&self) -> impl Iterator<Item = (&str, u64)> {
        self.values
            .iter()
            .filter_map(|it| Some((it.field.strip_prefix("counters.")?, it.value.parse().ok()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_of_a_recording_changes_only_its_texts() {
        let snmprec = "1.3.6.1.7|4|Tray 7\n1.3.6.1.8|65|7\n".to_owned();
        let recording = Some(DeviceRecording { snmprec, ..DeviceRecording::default() });
        let mut output = JobOutput { recording, ..JobOutput::default() };

        output.redact(&|text| text.replace('7', "x"));
        assert_eq!(output.recording.unwrap().snmprec, "1.3.6.1.7|4|Tray x\n1.3.6.1.8|65|7\n");
    }
}

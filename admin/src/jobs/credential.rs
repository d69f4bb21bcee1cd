//! The SNMP credential that a `diagnose` job tests on one address.

use quire_coordinator::settings::{Settings, normalize};

/// One `[[snmp]]` entry as TOML. It is stored only encrypted to the site, and only while its job is open.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CredentialText(pub String);

impl std::fmt::Debug for CredentialText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CredentialText(..)")
    }
}

impl CredentialText {
    /// The entry with these keys. Empty values are left out.
    pub fn of_keys<'a>(keys: impl IntoIterator<Item = (&'a str, &'a str)>) -> CredentialText {
        let filled = keys.into_iter().filter(|(_, value)| !value.is_empty());
        let entry = toml::Table::from_iter(filled.map(|(key, value)| (key.to_owned(), value.into())));
        CredentialText(format!("[[snmp]]\n{entry}"))
    }

    /// The text in the spelling that a site reads.
    pub(super) fn normalized(&self) -> String {
        normalize(&self.0).to_string()
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        let text = self.normalized();
        let settings = Settings::parse(&text).map_err(|bad| format!("the credential is invalid: {bad}"))?;

        let table = text.parse::<toml::Table>().unwrap_or_default();
        let entries = table.get("snmp").and_then(toml::Value::as_array).filter(|_| table.len() == 1);
        match entries.map(Vec::as_slice) {
            Some([entry]) if entry.get("segments").or(entry.get("zone")).is_some() => {
                Err("leave `segments` and `zone` out of the credential: it goes to this address only"
                    .to_owned())
            }
            Some([_]) if !settings.snmp.is_empty() => Ok(()),
            _ => Err("the credential must be exactly one [[snmp]] entry".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tested_credential_is_one_entry_without_a_scope_and_its_errors_quote_no_secret() {
        let community = CredentialText::of_keys([("version", "2c"), ("community", "a\"\n[x]"), ("user", "")]);
        assert_eq!(community.validate(), Ok(()));

        let entry = "[[snmp]]\nversion = '2c'\ncommunity = 'hunter2'\n";
        let others = [
            "segments = ['10.0.0.0/8']",
            "[http]\nports = [80]",
            "[[snmp]]\nversion = '1'\ncommunity = 'b'",
            "odd = 1",
        ];
        for other in others {
            let why = CredentialText(format!("{entry}{other}")).validate().unwrap_err();
            assert!(!why.contains("hunter2"), "{why}");
        }
        assert!(CredentialText::default().validate().is_err());
    }
}

//! Secret command-line options: `@FILE` reads the value from a file, and a value in clear gets a warning.

use std::ffi::OsStr;
use std::fmt;

use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use zeroize::Zeroizing;

/// The value of a secret option.
#[derive(Clone)]
pub(crate) struct SecretText(Zeroizing<String>);

impl SecretText {
    /// The text itself.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }

    /// The text itself, for whoever keeps it on.
    pub(crate) fn into_inner(self) -> Zeroizing<String> {
        self.0
    }

    /// What was given, or what the file behind `@` holds. The error names neither: it may be the secret itself.
    pub(super) fn read(text: &OsStr) -> Result<SecretText, String> {
        let text = text.to_str().ok_or("the secret is not UTF-8")?;
        let Some(path) = text.strip_prefix('@') else { return Ok(SecretText(text.to_owned().into())) };
        let mut content = std::fs::read_to_string(path).map_err(|error| {
            format!(
                "the file that is named behind `@` cannot be read: {error}. A secret that begins with `@` must stand in a \
                 file itself"
            )
        })?;
        content.truncate(content.trim_end_matches(['\n', '\r']).len());
        Ok(SecretText(content.into()))
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl ValueParserFactory for SecretText {
    type Parser = SecretParser;

    fn value_parser() -> SecretParser {
        SecretParser
    }
}

/// The clap value parser for secrets. clap's own parsers would print an invalid value.
#[derive(Clone)]
pub(crate) struct SecretParser;

impl TypedValueParser for SecretParser {
    type Value = SecretText;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<SecretText, clap::Error> {
        SecretText::read(value).map_err(|why| {
            let option = option.map(ToString::to_string).unwrap_or_default();
            command.clone().error(ErrorKind::ValueValidation, format!("{option}: {why}"))
        })
    }
}

/// Options whose value other users of the machine can see in the process list.
const SECRET_OPTIONS: [&str; 6] =
    ["community", "v3_auth_pass", "v3_priv_pass", "token", "code", "passphrase"];

/// Warns of each secret that was typed in clear; `public` is no secret.
pub(crate) fn warn_of_clear_text(matches: &ArgMatches) {
    let Some((_, matches)) = matches.subcommand() else { return };
    for id in SECRET_OPTIONS {
        let typed = matches.try_contains_id(id).unwrap_or(false)
            && matches.value_source(id) == Some(ValueSource::CommandLine);
        let clear = matches
            .try_get_raw(id)
            .ok()
            .flatten()
            .into_iter()
            .flatten()
            .any(|raw| !raw.as_encoded_bytes().starts_with(b"@") && raw != "public");
        if typed && clear {
            let option = id.replace('_', "-");
            super::output::warn(&format!(
                "--{option} in clear is visible in the process list: use --{option} @FILE or the environment"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::args::{Arguments, CliCommand};

    fn community(value: &str) -> Result<String, String> {
        let line = ["quire", "discover", "10.0.0.5", "--community", value, "--v2c"];
        let command = Arguments::try_parse_from(line).map_err(|error| error.to_string())?.command;
        let CliCommand::Discover(discover) = command else { panic!("another command") };
        Ok(discover.snmp.community[0].expose().to_owned())
    }

    #[test]
    fn a_secret_may_look_like_an_option_and_is_never_printed() {
        assert_eq!(community("-abc").as_deref(), Ok("-abc"));
        let said = community("@home secret").unwrap_err();
        assert!(said.contains("--community") && said.contains("must stand in a file"), "{said}");
        assert!(!said.contains("home"), "{said}");

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "@home secret\n").unwrap();
        assert_eq!(community(&format!("@{}", file.path().display())).as_deref(), Ok("@home secret"));
    }
}

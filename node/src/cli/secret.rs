//! Secret command-line options: `@FILE` reads the value from a file, and a value in clear gets a warning.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;

use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use quire_proto::input::decode_secret;
use quire_web::input_file::{MAX_SECRET_BYTES, read_bytes};
use unicode_normalization::UnicodeNormalization as _;
use zeroize::Zeroizing;

/// The value of a secret option.
#[derive(Clone)]
pub(crate) struct SecretText {
    text: Zeroizing<String>,
    /// As release 0.1.0 read it: with a byte order mark, spaces and further lines.
    verbatim: Zeroizing<String>,
}

impl SecretText {
    /// The text itself.
    pub(crate) fn expose(&self) -> &str {
        &self.text
    }

    /// The text itself, for whoever keeps it on.
    pub(crate) fn into_inner(self) -> Zeroizing<String> {
        self.text
    }

    /// The secret with the spaces that its file has around it, if there are any.
    fn with_spaces(&self) -> Option<&str> {
        let mut lines = self.verbatim.trim_start_matches('\u{feff}').split(['\r', '\n']);
        lines.find(|line| line.trim() == *self.text && *line != *self.text)
    }

    /// The communities to try: a device may have been set up with the spaces in the file.
    pub(super) fn community_forms(&self) -> Vec<&str> {
        if self.with_spaces().is_some() {
            super::output::warn(
                "the file of --community has a space around the community: it is tried without it first",
            );
        }
        std::iter::once(self.expose()).chain(self.with_spaces()).collect()
    }

    /// An SNMPv3 password. Only one form may be tried, because devices lock users out, so spaces are kept.
    pub(super) fn v3_password(&self) -> &str {
        if self.with_spaces().is_some() {
            super::output::warn(
                "the file of an SNMPv3 password has a space around the password, which counts as a part of it",
            );
        }
        self.with_spaces().unwrap_or(&self.text)
    }

    /// The passphrases that a backup may have been written with, the most likely first. Release 0.1.0 took the byte
    /// order mark and the spaces of a file for a part of the passphrase.
    pub(super) fn passphrase_forms(&self) -> Vec<Zeroizing<String>> {
        let text = self.expose();
        let mut forms = vec![Zeroizing::new(text.to_owned())];
        let others = [
            self.verbatim.to_string(),
            format!("\u{feff}{text}"),
            format!("{text} "),
            format!("\u{feff}{text} "),
            text.trim().to_owned(),
            text.nfc().collect(),
            text.nfd().collect(),
        ];
        for form in others.map(Zeroizing::new) {
            if !forms.contains(&form) {
                forms.push(form);
            }
        }
        forms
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
        SecretParser::ONE_LINE
    }
}

/// The clap value parser for secrets. clap's own parsers would print an invalid value.
#[derive(Clone)]
pub(crate) struct SecretParser {
    allows_lines: bool,
}

impl SecretParser {
    pub(super) const ONE_LINE: SecretParser = SecretParser { allows_lines: false };
    /// For `restore`: a backup of release 0.1.0 may have a passphrase of several lines.
    pub(crate) const ANY_LINES: SecretParser = SecretParser { allows_lines: true };

    /// What was given, or what the file behind `@` holds. The error names neither: it may be the secret itself.
    pub(super) fn read(&self, value: &OsStr) -> Result<SecretText, String> {
        let value = value.to_str().ok_or("the secret is not UTF-8")?;
        let Some(path) = value.strip_prefix('@') else {
            // `"$(cat FILE)"` keeps the byte order mark and the CR.
            let text = value.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']);
            return Ok(SecretText { text: text.to_owned().into(), verbatim: value.to_owned().into() });
        };
        let bytes = read_bytes(Path::new(path), MAX_SECRET_BYTES).map_err(|error| {
            format!(
                "the file named after `@` cannot be read: {error}. A secret that begins with `@` must be in a \
                 file itself"
            )
        })?;
        let verbatim = str::from_utf8(&bytes).map(|text| text.trim_end_matches(['\n', '\r']));
        let text = match (decode_secret(&bytes), verbatim) {
            (Ok(text), _) => text,
            (Err(_), Ok(verbatim)) if self.allows_lines => verbatim.to_owned(),
            (Err(why), _) => return Err(why.to_string()),
        };
        Ok(SecretText { verbatim: verbatim.unwrap_or(&text).to_owned().into(), text: text.into() })
    }
}

impl TypedValueParser for SecretParser {
    type Value = SecretText;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<SecretText, clap::Error> {
        self.read(value).map_err(|why| {
            let option = option.map(ToString::to_string).unwrap_or_default();
            command.clone().error(ErrorKind::ValueValidation, format!("{option}: {why}"))
        })
    }
}

/// Options whose value other users of the machine can see in the process list.
const SECRET_OPTIONS: [&str; 7] =
    ["community", "v3_auth_pass", "v3_priv_pass", "token", "code", "connect", "passphrase"];

/// Warns of each secret that was typed in clear; `public` is no secret.
pub(crate) fn warn_of_clear_text(matches: &ArgMatches) {
    let Some((_, matches)) = matches.subcommand() else { return };
    let innermost = matches.subcommand().map_or(matches, |(_, inner)| inner);
    let mut proxies = innermost.try_get_raw("proxy").ok().flatten().into_iter().flatten();
    if proxies
        .any(|raw| raw.as_encoded_bytes().iter().position(|byte| *byte == b'@').is_some_and(|at| at > 0))
        && innermost.value_source("proxy") == Some(ValueSource::CommandLine)
    {
        super::output::warn(
            "the proxy's password is visible in the process list: put its URL in a file, and give '@FILE'",
        );
    }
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
                "--{option} in clear is visible in the process list: use --{option}=@FILE or the environment"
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
        assert!(said.contains("--community") && said.contains("must be in a file"), "{said}");
        assert!(!said.contains("home"), "{said}");

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "@home secret\n").unwrap();
        assert_eq!(community(&format!("@{}", file.path().display())).as_deref(), Ok("@home secret"));
    }
}

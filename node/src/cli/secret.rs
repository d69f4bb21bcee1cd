//! Secret command-line options: `@FILE` reads the value from a file, and a value in clear gets a warning.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;

use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use quire_proto::input::{decode_secret, decode_text, is_invisible};
use quire_web::input_file::{MAX_SECRET_BYTES, read_bytes};
use unicode_normalization::UnicodeNormalization as _;
use zeroize::Zeroizing;

/// The value of a secret option.
#[derive(Clone)]
pub(crate) struct SecretText {
    text: Zeroizing<String>,
    /// The value as release 0.1.0 read it: with any byte order mark, spaces and further lines.
    verbatim: Zeroizing<String>,
    /// See [`line_with_spaces`].
    spaced: Option<Zeroizing<String>>,
}

impl SecretText {
    pub(crate) fn expose(&self) -> &str {
        &self.text
    }

    pub(crate) fn into_inner(self) -> Zeroizing<String> {
        self.text
    }

    fn with_spaces(&self) -> Option<&str> {
        self.spaced.as_deref().map(String::as_str)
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

    /// The passphrases that a backup may have been written with, the most likely first. Release 0.1.0 treated a file's
    /// byte order mark and spaces as part of the passphrase.
    pub(super) fn passphrase_forms(&self) -> Vec<Zeroizing<String>> {
        let text = self.expose();
        let others = [
            self.verbatim.to_string(),
            format!("\u{feff}{text}"),
            format!("{text} "),
            format!("\u{feff}{text} "),
            text.trim().to_owned(),
            text.nfc().collect(),
            text.nfd().collect(),
        ];

        let mut forms = vec![Zeroizing::new(text.to_owned())];
        for form in others.map(Zeroizing::new) {
            if !forms.contains(&form) {
                forms.push(form);
            }
        }
        forms
    }
}

/// The secret of a file with the spaces around it, or `None` if there are none.
fn line_with_spaces(bytes: &[u8]) -> Option<Zeroizing<String>> {
    let text = Zeroizing::new(decode_text(bytes).ok()?);
    let line =
        text.lines().map(|line| line.trim_matches(is_invisible)).find(|line| !line.trim().is_empty())?;
    (line != line.trim()).then(|| line.to_owned().into())
}

/// Reads the file that the settings name for `key`. As on the command line, an SNMPv3 password keeps its spaces.
pub(super) fn read_for_setting(path: &Path, key: &str) -> anyhow::Result<Zeroizing<String>> {
    let bytes = read_bytes(path, MAX_SECRET_BYTES)?;
    let trimmed = Zeroizing::new(decode_secret(&bytes)?);
    anyhow::ensure!(!trimmed.is_empty(), "the file is empty: write the secret into it");
    let Some(spaced) = line_with_spaces(&bytes) else { return Ok(trimmed) };

    let keeps_spaces = matches!(key, "auth_pass" | "priv_pass");
    let effect = if keeps_spaces { "counts as a part of it" } else { "is dropped" };
    super::output::warn(&format!(
        "{} has a space around the secret of {key}, which {effect}",
        path.display()
    ));
    Ok(if keeps_spaces { spaced } else { trimmed })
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

    /// Returns the value itself, or the content of the file if the value is `@FILE`. Errors quote neither the value
    /// nor the path, because either may be the secret.
    pub(super) fn read(&self, value: &OsStr) -> Result<SecretText, String> {
        let value = value.to_str().ok_or("the secret is not UTF-8")?;
        let Some(path) = value.strip_prefix('@') else {
            // `"$(cat FILE)"` keeps the byte order mark and the CR.
            let text = value.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']);
            return Ok(SecretText {
                text: text.to_owned().into(),
                verbatim: value.to_owned().into(),
                spaced: None,
            });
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
        Ok(SecretText {
            verbatim: verbatim.unwrap_or(&text).to_owned().into(),
            spaced: line_with_spaces(&bytes),
            text: text.into(),
        })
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
const SECRET_OPTIONS: [&str; 9] = [
    "community",
    "v3_auth_pass",
    "v3_priv_pass",
    "token",
    "code",
    "connect",
    "passphrase",
    "secret",
    "backup_passphrase",
];

/// Warns about each secret that was typed in clear on the command line. The community `public` is not a secret.
pub(crate) fn warn_about_clear_text(matches: &ArgMatches) {
    let Some((_, matches)) = matches.subcommand() else { return };

    let innermost = matches.subcommand().map_or(matches, |(_, inner)| inner);
    // An `@` at the start names a file; a later one ends the URL's credentials.
    let has_credentials =
        |url: &OsStr| url.as_encoded_bytes().iter().position(|byte| *byte == b'@').is_some_and(|at| at > 0);
    if raw_values(innermost, "proxy").any(has_credentials)
        && innermost.value_source("proxy") == Some(ValueSource::CommandLine)
    {
        super::output::warn(
            "the proxy's password is visible in the process list: put its URL in a file, and give '@FILE'",
        );
    }

    for id in SECRET_OPTIONS {
        let is_typed = matches.try_contains_id(id).unwrap_or(false)
            && matches.value_source(id) == Some(ValueSource::CommandLine);
        let is_clear =
            raw_values(matches, id).any(|raw| !raw.as_encoded_bytes().starts_with(b"@") && raw != "public");
        if is_typed && is_clear {
            let option = id.replace('_', "-");
            super::output::warn(&format!(
                "--{option} in clear is visible in the process list: use --{option}=@FILE or the environment"
            ));
        }
    }
}

/// The unparsed values of an option. Empty if the command has no such option.
fn raw_values<'a>(matches: &'a ArgMatches, id: &str) -> impl Iterator<Item = &'a OsStr> {
    matches.try_get_raw(id).ok().flatten().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::SecretParser;
    use crate::cli::args::{Arguments, CliCommand};
    use crate::cli::settings::read_with_secrets;

    fn community(value: &str) -> Result<String, String> {
        let line = ["quire", "discover", "10.0.0.5", "--community", value, "--v2c"];
        let command = Arguments::try_parse_from(line).map_err(|error| error.to_string())?.command;
        let CliCommand::Discover(discover) = command else { panic!("another command") };
        Ok(discover.snmp.community[0].expose().to_owned())
    }

    #[test]
    fn secret_cli_option_may_start_with_a_dash_or_come_from_a_file_and_errors_hide_it() {
        assert_eq!(community("-abc").as_deref(), Ok("-abc"));
        let error = community("@home secret").unwrap_err();
        assert!(error.contains("--community") && error.contains("must be in a file"), "{error}");
        assert!(!error.contains("home"), "{error}");

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "@home secret\n").unwrap();
        assert_eq!(community(&format!("@{}", file.path().display())).as_deref(), Ok("@home secret"));
    }

    #[test]
    fn snmpv3_password_in_a_file_keeps_its_spaces_in_options_and_settings_in_any_encoding() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("s");
        let settings = dir.path().join("settings.toml");
        let text =
            "[[snmp]]\nauth_pass = { file = 's' }\npriv_pass = { file = 's' }\ncommunity = { file = 's' }";
        std::fs::write(&settings, text).unwrap();

        let utf16: Vec<u8> = "\u{feff} grün \r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let files: [&[u8]; 3] = [" grün ".as_bytes(), "\u{feff}\n grün \r\n \n".as_bytes(), &utf16];
        for bytes in files {
            std::fs::write(&secret, bytes).unwrap();

            let option = SecretParser::ONE_LINE.read(format!("@{}", secret.display()).as_ref()).unwrap();
            assert_eq!(option.v3_password(), " grün ");
            assert_eq!(
                *read_with_secrets(&settings, false).unwrap(),
                "[[snmp]]\nauth_pass = \" grün \"\npriv_pass = \" grün \"\ncommunity = \"grün\""
            );
        }

        std::fs::write(&secret, b"gr\xfcn\n").unwrap();
        assert!(read_with_secrets(&settings, false).unwrap_err().to_string().contains("not UTF-8"));

        std::fs::write(&secret, " \n").unwrap();
        assert!(read_with_secrets(&settings, false).unwrap_err().to_string().contains("the file is empty"));
    }
}

//! The settings as the Web Admin sees them, and the restoration of withheld values in settings that it sends back.
//!
//! Comments are dropped, because they may hold old passwords. Secrets are masked as in `settings show`. A value that
//! names a hidden address or describes a hidden network, or a URL with a password, is replaced with an alias: a keyed
//! hash of the value and its key. The alias is resolved only under that key, so a job cannot move the value to a place
//! from which it would be sent upstream.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use quire_cluster::{Cluster, SettingsError};
use quire_coordinator::privacy::ALIAS_PREFIX;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::privacy::settings::{last_key, rewrite_strings};
use quire_coordinator::settings;
use quire_coordinator::store::{rows, settings_text};
use quire_proto::input::UrlRanges;
use quire_proto::store::Meta;
use ring::hmac;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// The bytes of the hash that an alias shows.
const ALIAS_BYTES: usize = 6;

/// A keyed hash of `key` and `value`, which reveals nothing about the value.
pub(super) fn alias(secret: &hmac::Key, key: &str, value: &str) -> String {
    HEXLOWER.encode(&hmac::sign(secret, format!("{key}\0{value}").as_bytes()).as_ref()[..ALIAS_BYTES])
}

/// The withheld values by key and alias.
type Withheld = BTreeMap<(String, String), String>;

/// Returns the settings text for the report, and the values that it replaces with aliases.
pub(super) fn for_report(
    meta: &Meta,
    hidden: &HiddenNetworks,
    toml: &str,
    secret: &hmac::Key,
) -> (String, Withheld) {
    let shown = settings::show(meta, &without_comments(toml));

    let mut withheld = Withheld::new();
    let text = rewrite_strings(&shown, &mut |path, value| {
        let has_login = UrlRanges::find(value).is_some_and(|url| url.has_login());
        if !hidden.withholds_setting(path, value) && !has_login {
            return None;
        }

        let key = last_key(path);
        let alias = format!("{ALIAS_PREFIX}{}", alias(secret, key, value));
        withheld.insert((key.to_owned(), alias.clone()), value.to_owned());
        Some(alias)
    });
    (text.unwrap_or_default(), withheld)
}

/// The text without its comments, and without the lines that had nothing else.
fn without_comments(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    let mut drops_line = false;
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Comment => {
                kept.truncate(kept.trim_end_matches([' ', '\t']).len());
                drops_line = kept.is_empty() || kept.ends_with('\n');
            }
            TokenKind::Newline if drops_line => drops_line = false,
            _ => kept.push_str(&text[token.span().start()..token.span().end()]),
        }
    }
    kept
}

/// Resolves each alias in the settings of a job. The inner error names an alias that cannot be resolved.
pub(in crate::upstream) fn restore_withheld(
    cluster: &Cluster,
    text: &str,
) -> Result<Result<String, String>, SettingsError> {
    if !text.contains(ALIAS_PREFIX) {
        return Ok(Ok(text.to_owned()));
    }

    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let hidden = HiddenNetworks::load(&tables, &meta)?;
    let (_, withheld) = for_report(&meta, &hidden, &settings_text::toml(&tables)?, &cluster.alias_key()?);
    Ok(restore(text, &withheld))
}

fn restore(text: &str, withheld: &Withheld) -> Result<String, String> {
    let mut unknown = None;
    let restored = rewrite_strings(text, &mut |path, value| {
        let code = HEXLOWER.decode(value.strip_prefix(ALIAS_PREFIX)?.as_bytes()).ok()?;
        let key = last_key(path);
        let known = withheld.get(&(key.to_owned(), value.to_owned())).cloned();
        if known.is_none() && code.len() == ALIAS_BYTES {
            unknown = Some(format!(
                "`{value}` stands for no value of `{key}` in the site's settings: get the settings again, and repeat \
                 the change"
            ));
        }
        known
    });
    if let Some(error) = unknown {
        return Err(error);
    }

    // A text that is not TOML stays as it is, so that the settings parser reports the error with its line.
    Ok(restored.unwrap_or_else(|| text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_settings_lose_comments_but_keep_a_hash_sign_in_a_string() {
        assert_eq!(without_comments("# a\nb = 'c # d' # e\n  # f\n\na = 1 # g"), "b = 'c # d'\n\na = 1");
    }

    #[test]
    fn secrets_and_hidden_addresses_withheld_from_web_admin_restore_only_to_the_same_key() {
        let settings_toml = "# was secret-1\n[discovery]\nsegments = [\"10.1.0.0/16\", # secret-2\n \"10.9.0.0/24\"]\n\
            hide = [\"10.9.0.0/24\"]\n[[snmp]]\nversion = \"2c\"\ncommunity = \"secret-3\"\n[[alert]]\nname = \"low\"\n\
            notify = [\"webhook:https://u:secret-4@hooks.example/secret-5?t=secret-6\"]\n";
        let meta = Meta { settings_index: 1, hide: vec!["10.9.0.0/24".into()], ..Meta::default() };
        let hidden = HiddenNetworks::without_labels(&meta);

        let (shown, withheld) =
            for_report(&meta, &hidden, settings_toml, &hmac::Key::new(hmac::HMAC_SHA256, b"key"));
        assert!(
            !shown.contains("secret-") && !shown.contains("10.9.") && shown.contains("10.1.0.0/16"),
            "{shown}"
        );

        assert_eq!(restore(&shown, &withheld).unwrap().matches("\"10.9.0.0/24\"").count(), 2);
        let moved = restore(&shown.replace("hide =", "name ="), &withheld).unwrap_err();
        assert!(moved.contains("no value of `name`"), "{moved}");
    }
}

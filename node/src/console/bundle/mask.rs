//! Redaction of secrets, hidden addresses and device identities in support bundles.
//!
//! Settings lose their comments and all secrets, and URLs such as those of webhooks keep only scheme and
//! host. All other text is searched for the settings' secrets, in case one has leaked into it. In a bundle
//! for the Web Admin, it is also searched for hidden networks and for what `[privacy]` masks.

use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::privacy::settings::rewrite_strings;
use quire_coordinator::privacy::site::SiteMasker;
use quire_coordinator::settings;
use quire_coordinator::store::rows;
use quire_proto::address;
use quire_proto::input::UrlRanges;
use quire_proto::store::DeviceRow;
use serde_json::{Map, Value};
use toml::{Table, Value as Toml};
use zeroize::Zeroizing;

/// Replaces redacted text.
pub(super) const PLACEHOLDER: &str = "…";
/// A string is redacted if its key contains one of these words, in whatever table.
const SECRET_KEY_WORDS: [&str; 7] =
    ["pass", "secret", "token", "community", "key", "credential", "authorization"];
/// A secret of at least this length is also searched for inside words.
const MIN_SUBSTRING_CHARS: usize = 8;

/// Returns the settings without comments and secrets, so that an outsider may see them.
pub(super) fn settings(text: &str) -> String {
    let Ok(mut table) = settings::redact(text).parse::<Table>() else {
        return "# these settings are not readable as TOML\n".to_owned();
    };

    for (_, value) in table.iter_mut() {
        redact_value(value);
    }
    redact_secret_keys(&mut table);
    toml::to_string_pretty(&table).unwrap_or_else(|_| format!("# {PLACEHOLDER}\n"))
}

fn redact_secret_keys(table: &mut Table) {
    for (key, value) in table.iter_mut() {
        let key = key.to_lowercase();
        if matches!(value, Toml::String(_)) && SECRET_KEY_WORDS.iter().any(|word| key.contains(word)) {
            *value = Toml::String(PLACEHOLDER.to_owned());
        }
    }
}

fn redact_value(value: &mut Toml) {
    match value {
        Toml::String(text) => *text = host_only(text),
        Toml::Array(items) => items.iter_mut().for_each(redact_value),
        Toml::Table(table) => {
            redact_secret_keys(table);
            table.iter_mut().for_each(|(_, value)| redact_value(value));
        }
        Toml::Integer(_) | Toml::Float(_) | Toml::Boolean(_) | Toml::Datetime(_) => {}
    }
}

/// Cuts a URL down to its scheme and host, because the rest can be a secret: `webhook:https://user:pw@host/path?x`
/// becomes `webhook:https://host/…`.
fn host_only(text: &str) -> String {
    let Some(url) = UrlRanges::find(text) else { return text.to_owned() };
    let scheme = &text[..url.authority.start];
    let server = &text[url.server];

    match &text[url.authority.end..] {
        "" => format!("{scheme}{server}"),
        _ => format!("{scheme}{server}/{PLACEHOLDER}"),
    }
}

/// Collects the URLs anywhere in the settings that have more than a scheme and host: they are secrets, too.
fn collect_secret_urls(value: &Toml, found: &mut Vec<String>) {
    match value {
        Toml::String(text) if text.contains("://") && host_only(text) != *text => {
            // Both the bare URL, as an HTTP client logs it, and the whole text with a prefix such as `webhook:`.
            if let Some((_, url)) = text.split_once(':')
                && url.contains("://")
            {
                found.push(url.to_owned());
            }
            found.push(text.clone());
        }
        Toml::Array(items) => items.iter().for_each(|item| collect_secret_urls(item, found)),
        Toml::Table(table) => table.iter().for_each(|(_, value)| collect_secret_urls(value, found)),
        Toml::String(_) | Toml::Integer(_) | Toml::Float(_) | Toml::Boolean(_) | Toml::Datetime(_) => {}
    }
}

/// Removes known secrets and hidden addresses from text.
pub(super) struct Scrubber {
    /// Sorted longest first, so that a secret that contains another one is removed as a whole.
    secrets: Vec<Zeroizing<String>>,
    /// Empty unless the bundle is for the Web Admin.
    pub(super) hidden: HiddenNetworks,
    /// The site's privacy mask, in a bundle for the Web Admin.
    pub(super) privacy: Option<SiteMasker>,
}

impl Scrubber {
    /// Creates a scrubber for `secrets` and the secret URLs in the settings `toml`.
    pub(super) fn new(secrets: &[Zeroizing<String>], toml: &str) -> Scrubber {
        let mut all: Vec<String> = secrets.iter().map(|secret| secret.to_string()).collect();
        if let Ok(table) = toml.parse::<Table>() {
            collect_secret_urls(&Toml::Table(table), &mut all);
        }

        // The default community is no secret, and the word "public" occurs in ordinary text.
        all.retain(|secret| !matches!(secret.as_str(), "" | "public"));
        all.sort_by(|a, b| (b.len(), a).cmp(&(a.len(), b)));
        all.dedup();

        let secrets = all.into_iter().map(Zeroizing::new).collect();
        Scrubber { secrets, hidden: HiddenNetworks::default(), privacy: None }
    }

    /// Returns `text` without secrets, hidden addresses and masked values.
    pub(super) fn scrub_text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for secret in &self.secrets {
            if text.contains(secret.as_str()) {
                text = redact_secret(&text, secret);
            }
        }

        let text = self.hidden.redact(&text);
        match &self.privacy {
            Some(privacy) => privacy.text(&text),
            None => text,
        }
    }

    /// Joins the lines of a log. One that names a hidden address is left out, because it may quote that printer's values.
    pub(super) fn visible_log(&self, lines: &[String]) -> String {
        let visible = lines.iter().filter(|line| !self.hidden.has_address_in(line));
        visible.flat_map(|line| [line.as_str(), "\n"]).collect()
    }

    /// Scrubs every string in `value`, but not its keys.
    pub(super) fn scrub_json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.scrub_text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.scrub_json(item)),
            Value::Object(object) => object.iter_mut().for_each(|(_, item)| self.scrub_json(item)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Removes from the settings what the site report withholds, too. A search of the text would miss short values.
    pub(super) fn withhold_settings(&self, mut settings: String) -> String {
        if !self.hidden.prefixes().is_empty() {
            let visible = rewrite_strings(&settings, &mut |path, value| {
                self.hidden.withholds_setting(path, value).then(|| PLACEHOLDER.to_owned())
            });
            settings = visible.unwrap_or_else(|| format!("# {PLACEHOLDER}\n"));
        }

        match &self.privacy {
            Some(privacy) => privacy.settings(&settings),
            None => settings,
        }
    }

    /// Whether the current settings hide the device's last address.
    pub(super) fn hides_device(&self, device: &DeviceRow) -> bool {
        let socket = address::socket(rows::last_address(device));
        socket.is_some_and(|socket| self.hidden.prefixes().iter().any(|hide| hide.contains(&socket.ip())))
    }
}

/// Redacts a long secret wherever it occurs, and a short one only as a whole word.
fn redact_secret(text: &str, secret: &str) -> String {
    if secret.chars().count() >= MIN_SUBSTRING_CHARS {
        return text.replace(secret, PLACEHOLDER);
    }

    let is_word_char = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric());
    let mut out = String::with_capacity(text.len());
    let mut copied = 0;
    for (at, _) in text.match_indices(secret) {
        let end = at + secret.len();
        if at < copied
            || is_word_char(text[..at].chars().next_back())
            || is_word_char(text[end..].chars().next())
        {
            continue;
        }
        out.push_str(&text[copied..at]);
        out.push_str(PLACEHOLDER);
        copied = end;
    }

    out.push_str(&text[copied..]);
    out
}

/// The fields that do not identify a device or its owner.
const ANONYMOUS_FIELDS: [&str; 16] = [
    "id",
    "zone",
    "node",
    "hops",
    "via",
    "vendor",
    "model",
    "firmware",
    "status",
    "conditions",
    "counters",
    "supplies",
    "first_seen",
    "last_seen",
    "metered_at",
    "expired_at",
];

/// Removes the fields that identify a device from its JSON object.
pub(super) fn anonymize_device(row: Value) -> Value {
    let mut kept = keep_keys(row, &ANONYMOUS_FIELDS);

    // A device may put a supply's serial number into the supply's name. No other field of a supply reveals it.
    let supplies = kept.get_mut("supplies").and_then(Value::as_array_mut);
    for supply in supplies.into_iter().flatten() {
        if let Some(supply) = supply.as_object_mut() {
            supply.remove("name");
        }
    }
    kept
}

/// Keeps only these keys of an object, in the object's order.
pub(super) fn keep_keys(row: Value, keys: &[&str]) -> Value {
    let Value::Object(row) = row else { return Value::Null };
    Value::Object(row.into_iter().filter(|(key, _)| keys.contains(&key.as_str())).collect::<Map<_, _>>())
}

/// Redacts from the first backtick to the last. The audit log quotes what operators typed, which may have backticks.
pub(super) fn redact_quoted(text: &str) -> String {
    let Some((before, quoted)) = text.split_once('`') else { return text.to_owned() };
    let after = quoted.rsplit_once('`').map_or("", |(_, after)| after);
    format!("{before}{PLACEHOLDER}{after}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::store::Meta;
    use serde_json::json;

    #[test]
    fn support_bundle_settings_lose_secrets_and_comments_and_keep_other_values() {
        let text = "# old community: comment-secret\n[discovery]\nsegments = [\"10.1.0.0/16\"]\n\
            [[snmp]]\nversion = \"2c\"\ncommunity = \"hidden-1\" # hidden-2\n\
            [[alert]]\nname = \"low\"\nwhen = 'x < 1'\nnotify = [\"webhook:https://u:hidden-3@hooks.example/hidden-4?t=hidden-5\", \"mailto:it@example.org\"]\n\
            [mail]\nserver = \"smtp.example\"\npassword = \"hidden-6\"\n[other]\napi_key = \"hidden-7\"\n";

        let shown = settings(text);
        assert!(!shown.contains("hidden") && !shown.contains("comment-secret"), "{shown}");
        for kept in ["10.1.0.0/16", "hooks.example", "mailto:it@example.org", "x < 1", "smtp.example"] {
            assert!(shown.contains(kept), "{kept} is gone:\n{shown}");
        }
        assert!(shown.parse::<Table>().is_ok());

        assert!(!settings("[[snmp]\ncommunity = 'hidden'").contains("hidden"));
        assert_eq!(host_only("mailto:it@example.org"), "mailto:it@example.org");
        assert_eq!(host_only("webhook:https://h.example"), "webhook:https://h.example");
    }

    #[test]
    fn support_bundle_scrubber_removes_secrets_from_text_and_json_values() {
        let secrets =
            ["hunter22", "abc", "public", "hunter22-and-more"].map(|text| Zeroizing::new(text.to_owned()));
        let toml = "[[alert]]\nnotify = [\"webhook:https://hooks.example/T0K3N\"]\n";
        let scrubber = Scrubber::new(&secrets, toml);
        let clean = |text: &str| scrubber.scrub_text(text);

        assert_eq!(clean("pw=hunter22xx, abc; abcd public"), "pw=…xx, …; abcd public");
        assert_eq!(clean("hunter22-and-more"), PLACEHOLDER, "none is left in part");
        assert_eq!(clean("POST https://hooks.example/T0K3N failed"), "POST … failed");

        let mut value = json!({"abc": ["x abc", {"k": "hunter22"}], "n": 3});
        scrubber.scrub_json(&mut value);
        assert_eq!(value, json!({"abc": ["x …", {"k": "…"}], "n": 3}));
    }

    #[test]
    fn support_bundle_scrubber_removes_hidden_addresses_and_recognizes_hidden_devices() {
        let meta = Meta { hide: vec!["10.1.9.0/24".into(), "fd00:9::/64".into()], ..Meta::default() };
        let scrubber = Scrubber { hidden: HiddenNetworks::without_labels(&meta), ..Scrubber::new(&[], "") };
        let clean = |text: &str| scrubber.scrub_text(text);

        assert_eq!(clean("10.1.9.7:161: no answer; 10.1.8.7:161"), "…:161: no answer; 10.1.8.7:161");
        assert_eq!(clean("unit any:10.1.9.0/24 of 10.1.9.255."), "unit any:…/24 of ….");
        assert_eq!(clean("warehouse:10.1.9.7, e:10.1.9.8:161"), "warehouse:…, e:…:161");
        assert_eq!(clean("[fd00:9::5]:161 fd00:8::5 at 12:30:10"), "[…]:161 fd00:8::5 at 12:30:10");

        let lost = DeviceRow { addresses: vec!["10.1.9.7:161".to_owned()], ..DeviceRow::default() };
        assert!(scrubber.hides_device(&lost), "another device has its address now");
        assert!(!scrubber.hides_device(&DeviceRow { address: "10.1.8.7:161".to_owned(), ..lost }));
    }

    #[test]
    fn support_bundle_redacts_device_identity_and_quoted_audit_text() {
        let row = json!({"id": "d1", "address": "10.0.0.1", "addresses": ["10.0.0.1"], "serial": "S1", "mac": "m",
            "name": "n", "location": "l", "asset": "a", "display": "Hello Bob", "model": "M", "sources": {"serial": "x"},
            "counters": {"total": 1}, "supplies": [{"index": 1, "name": "Black SN:1", "percent": 3}]});
        let expected = json!({"id": "d1", "model": "M", "counters": {"total": 1}, "supplies": [{"index": 1, "percent": 3}]});

        assert_eq!(anonymize_device(row), expected);
        assert_eq!(
            redact_quoted("set location to `Ann`s room`, cleared name"),
            "set location to …, cleared name"
        );
    }
}

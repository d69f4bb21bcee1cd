//! The `[[snmp]]` and `[[http_login]]` sections: SNMP communities, SNMPv3 users, and logins for web pages.
//!
//! Rows refer to an SNMP credential by number (`Meta.credentials`), so that a device's next owner begins with the one
//! that worked. A number reveals nothing about the credential, stays the same while the credential is unchanged,
//! whatever its scope, and is never reused. A device therefore keeps its working user when the settings change.
//!
//! An entry for SNMPv2c also stands for its community in SNMPv1. [`tried_credentials`] lists what is really sent.

mod checks;
mod scope;

use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::input::{parse_auth_protocol, parse_key_extension, parse_priv_protocol, parse_snmp_version};
use quire_proto::store::Meta;
use quire_proto::usm::{AuthProtocol, KeyExtension, PrivProtocol};

pub use self::checks::ScopeWarning;
pub use self::scope::SnmpScope;
use super::Settings;
use super::form::{TomlField, TomlTable};
use super::secrets::{REDACTED, SEALED_PREFIX, Secret};
use super::segments::parse_prefix;
use crate::network::ip_set::IpSet;
use crate::version::VERSION_18;

/// The bit that turns the number of an SNMPv2c entry into that of its community in SNMPv1.
const V1_FALLBACK_BIT: u32 = 1 << 31;

/// One `[[snmp]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnmpEntry {
    pub credential: SnmpCredential,
    pub scope: SnmpScope,
}

/// What an entry of `[[snmp]]` sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnmpCredential {
    /// SNMPv1 with a community (RFC 1157).
    V1(Secret),
    /// SNMPv2c with a community (RFC 1901), and SNMPv1 where that gets no answer.
    V2c(Secret),
    /// SNMPv2c with `only_this_version`.
    OnlyV2c(Secret),
    /// SNMPv3 with a user of the User-based Security Model (RFC 3414).
    V3(V3User),
}

impl SnmpCredential {
    /// The community of v1 and v2c.
    pub fn community(&self) -> Option<&Secret> {
        match self {
            SnmpCredential::V1(community)
            | SnmpCredential::V2c(community)
            | SnmpCredential::OnlyV2c(community) => Some(community),
            SnmpCredential::V3(_) => None,
        }
    }

    /// Whether both are one community, in any version, or one user.
    pub fn has_same_secret(&self, other: &SnmpCredential) -> bool {
        self == other || self.community().is_some() && self.community() == other.community()
    }

    /// Its community or pass phrases, each with its key.
    pub(super) fn secrets(&self) -> Vec<(&'static str, &Secret)> {
        let SnmpCredential::V3(user) = self else {
            return Vec::from_iter(self.community().map(|community| ("community", community)));
        };

        let auth = user.auth.as_ref().map(|(_, pass)| ("auth_pass", pass));
        let privacy = user.privacy.as_ref().map(|(_, pass)| ("priv_pass", pass));
        auth.into_iter().chain(privacy).collect()
    }

    /// The credential in the version that its entry names.
    fn without_fallback(&self) -> SnmpCredential {
        match self {
            SnmpCredential::V2c(community) => SnmpCredential::OnlyV2c(community.clone()),
            other => other.clone(),
        }
    }

    /// Whether this entry sends all that `other` does.
    pub(super) fn includes(&self, other: &SnmpCredential) -> bool {
        self == other || self.without_fallback() == *other
    }
}

/// A credential in one SNMP version, as it is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriedCredential {
    /// Never [`SnmpCredential::V2c`], which stands for two.
    pub credential: SnmpCredential,
    /// The number by which rows refer to it.
    pub number: u32,
    /// The position of its entry in `Settings::snmp`.
    pub index: usize,
    /// The scopes of all entries that stand for it.
    pub scopes: Vec<SnmpScope>,
}

impl TriedCredential {
    /// The addresses to which the settings let a node of `zone` send it.
    pub fn addresses(&self, zone: &str) -> IpSet {
        SnmpScope::addresses(&self.scopes, zone)
    }
}

/// A user of the User-based Security Model. Privacy never comes without authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V3User {
    /// Security name, at most 32 bytes.
    pub user: String,
    /// Digest and pass phrase; `None` is noAuthNoPriv.
    pub auth: Option<(AuthProtocol, Secret)>,
    /// Cipher and pass phrase; `None` is authNoPriv.
    pub privacy: Option<(PrivProtocol, Secret)>,
    /// How the device extends keys for AES-192 and AES-256.
    pub extension: KeyExtension,
    /// contextName (RFC 3411 section 3.3.3), at most 32 bytes; empty is the default context.
    pub context: String,
    /// Who allowed this user to be tried. It is required because failed logins lock v3 users.
    pub permission: String,
}

/// One `[[http_login]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpLogin {
    /// The devices it is for.
    pub segment: IpNet,
    /// The zone whose nodes offer it; [`ANY_ZONE`] for all zones.
    pub zone: String,
    /// The user name on the device's login page.
    pub user: String,
    pub password: Secret,
}

impl HttpLogin {
    /// Whether a node of `zone` may offer it at an address.
    pub fn is_for(&self, zone: &str, address: IpAddr) -> bool {
        (self.zone == ANY_ZONE || self.zone == zone) && self.segment.contains(&address)
    }

    /// The user and where the login applies, for listings.
    pub(super) fn label(&self) -> String {
        let zone = if self.zone == ANY_ZONE { String::new() } else { format!(" in zone {}", self.zone) };
        format!("{} on {}{zone}", self.user, self.segment)
    }
}

/// The credentials that are tried if the settings name none.
pub(super) fn defaults() -> Vec<SnmpEntry> {
    let public = || Secret::new("public");
    let everywhere = |credential| SnmpEntry { credential, scope: SnmpScope::default() };
    vec![everywhere(SnmpCredential::V2c(public())), everywhere(SnmpCredential::V1(public()))]
}

/// The numbers by which rows refer to the current credentials, in the order of the settings.
pub fn credential_numbers(meta: &Meta, settings: &Settings) -> Vec<u32> {
    match meta.credentials.is_empty() {
        true => (1..).take(settings.snmp.len()).collect(),
        false => meta.credentials.clone(),
    }
}

/// All that the settings let a node send: the entries for SNMPv2c, v1 and v3, and then in SNMPv1 each community that has only
/// an entry for SNMPv2c.
///
/// Those come last, because a router's row of an older cluster has the position of its user in this list. They wait for
/// cluster version 18, because an older node could not read the printers that they find. From that version on, entries that
/// differ only in their scopes are one credential, with the number of the first.
pub fn tried_credentials(meta: &Meta, settings: &Settings) -> Vec<TriedCredential> {
    let numbers = credential_numbers(meta, settings).into_iter().chain(std::iter::repeat(0));
    let entries = Vec::from_iter(settings.snmp.iter().zip(numbers).enumerate());

    let mut tried = Vec::from_iter(entries.iter().map(|&(index, (entry, number))| TriedCredential {
        credential: entry.credential.without_fallback(),
        number,
        index,
        scopes: vec![entry.scope.clone()],
    }));
    tried.sort_by_key(|tried| match tried.credential {
        SnmpCredential::V2c(_) | SnmpCredential::OnlyV2c(_) => 0,
        SnmpCredential::V1(_) => 1,
        SnmpCredential::V3(_) => 2,
    });
    if meta.cluster_version < VERSION_18 {
        return tried;
    }

    for (index, (entry, number)) in entries {
        let SnmpCredential::V2c(community) = &entry.credential else { continue };
        let credential = SnmpCredential::V1(community.clone());
        let scopes = vec![entry.scope.clone()];
        tried.push(TriedCredential { credential, number: number | V1_FALLBACK_BIT, index, scopes });
    }

    let mut distinct: Vec<TriedCredential> = Vec::new();
    for next in tried {
        match distinct.iter_mut().find(|earlier| earlier.credential == next.credential) {
            Some(earlier) => earlier.scopes.extend(next.scopes),
            None => distinct.push(next),
        }
    }
    distinct
}

/// The value of `PutSettings.credentials`: for each credential in `new`, the number that it had in `before`,
/// or 0 if it is new.
pub fn kept_credential_numbers(numbers: &[u32], before: &Settings, new: &Settings) -> Vec<u32> {
    let old_number = |entry: &SnmpEntry| {
        let credential = entry.credential.without_fallback();
        let index =
            before.snmp.iter().position(|before| before.credential.without_fallback() == credential)?;
        numbers.get(index).copied()
    };
    new.snmp.iter().map(|entry| old_number(entry).unwrap_or(0)).collect()
}

/// Gives each new credential a number that was never used before.
pub(crate) fn assign_credential_numbers(meta: &mut Meta, kept: &[u32]) {
    let mut last = kept.iter().copied().fold(meta.credentials_last, u32::max);
    let mut next = || {
        last = last.saturating_add(1);
        last
    };
    meta.credentials = kept.iter().map(|kept| if *kept > 0 { *kept } else { next() }).collect();
    meta.credentials_last = last;
}

/// Stores when the credentials that are not `kept` were added. Call after [`assign_credential_numbers`].
pub(crate) fn date_credentials(meta: &mut Meta, kept: &[u32], at_ms: u64) {
    if meta.cluster_version < crate::version::VERSION_16 {
        return;
    }

    meta.credential_dates.retain(|date| kept.contains(&date.number));
    let added = meta.credentials.iter().filter(|number| !kept.contains(number));
    let date = |number: &u32| quire_proto::store::CredentialDate { number: *number, added_at_ms: at_ms };
    meta.credential_dates.extend(added.map(date));
}

/// RFC 3414 section 11.2: pass phrases have at least eight characters.
const MIN_PASS_PHRASE: usize = 8;
/// usmUserName (RFC 3414 section 5) and vacmContextName (RFC 3415 section 4).
const MAX_NAME_BYTES: usize = 32;
/// The longest community that the SNMP engine accepts (`credential.rs` in `quire-snmp`).
const MAX_COMMUNITY_BYTES: usize = 255;

/// Reads a secret of at least `min` characters. Problem reports never quote it.
fn read_secret(field: &TomlField<'_>, min: usize) -> Option<Secret> {
    let text = field.text("\"…\"")?;
    if text == REDACTED {
        field.reject("is what `settings show` prints instead of a secret: write the secret itself");
        return None;
    }
    if !text.starts_with(SEALED_PREFIX) && text.chars().count() < min {
        field.reject(format_args!("is shorter than {min} character{}", if min == 1 { "" } else { "s" }));
        return None;
    }

    Some(Secret::new(text))
}

fn read_community(field: &TomlField<'_>) -> Option<Secret> {
    let text = field.text("\"public\"")?;
    if field.is_new() && text.len() > MAX_COMMUNITY_BYTES && !text.starts_with(SEALED_PREFIX) {
        field.reject(format_args!("has {} bytes: the limit is {MAX_COMMUNITY_BYTES}", text.len()));
        return None;
    }

    read_secret(field, 1)
}

pub(super) fn snmp(item: &TomlField<'_>) -> Option<SnmpEntry> {
    let mut table = item.table()?;
    let scope = scope::read(&mut table);
    Some(SnmpEntry { credential: read_credential(table)?, scope: scope? })
}

fn read_credential(mut table: TomlTable<'_>) -> Option<SnmpCredential> {
    let version = table.require("version", "write version = \"2c\"")?;
    let version = version.parsed("\"2c\"", parse_snmp_version)?;
    if version == "3" {
        return read_v3_user(table).map(SnmpCredential::V3);
    }

    let community = table.require("community", "write community = \"public\"");
    let is_only =
        table.take_since(VERSION_18, "only_this_version").map_or(Some(false), |field| field.boolean());
    table.finish(&["version", "community", "only_this_version", "segments", "zone"]);

    let community = read_community(&community?)?;
    Some(match (version, is_only?) {
        ("1", _) => SnmpCredential::V1(community),
        (_, true) => SnmpCredential::OnlyV2c(community),
        (_, false) => SnmpCredential::V2c(community),
    })
}

/// Checks the name of a user or a context.
fn parse_name(text: &str) -> Result<String, String> {
    match text.len() {
        1..=MAX_NAME_BYTES => Ok(text.to_owned()),
        _ => Err(format!("has {} bytes: 1 to {MAX_NAME_BYTES} are allowed", text.len())),
    }
}

fn read_v3_user(mut table: TomlTable<'_>) -> Option<V3User> {
    let user = table.require("user", "write user = \"NAME\"");
    let user = user.and_then(|field| field.parsed("\"meter\"", parse_name));
    let permission =
        table.require("permission", "say who allowed it, because failed logins can lock an SNMPv3 account");
    let permission = permission.and_then(|field| {
        field.parsed("\"granted by NAME\"", |text| match text.trim() {
            "" => Err("is empty: say who allowed it"),
            text => Ok(text.to_owned()),
        })
    });

    let auth = take_protocol_and_pass(&mut table, "auth", "auth_pass", "\"sha256\"");
    let privacy = take_protocol_and_pass(&mut table, "priv", "priv_pass", "\"aes\"");
    if matches!(auth, ProtocolAndPass::Absent)
        && let ProtocolAndPass::Given(field, _) | ProtocolAndPass::Half(field) = &privacy
    {
        field.reject("privacy needs authentication: add auth and auth_pass (RFC 3414)");
    }

    let extension = table.take("priv_extension");
    let context =
        table.take("context").map_or(Some(String::new()), |field| field.parsed("\"MFP\"", parse_name));
    let known = [
        "version",
        "user",
        "context",
        "auth",
        "auth_pass",
        "priv",
        "priv_pass",
        "priv_extension",
        "permission",
        "segments",
        "zone",
    ];
    table.finish(&known);

    let auth = auth.read("\"sha256\"", parse_auth_protocol);
    let privacy = privacy.read("\"aes\"", parse_priv_protocol);
    let extension = match extension {
        Some(field) => read_key_extension(&field, privacy.as_ref()),
        None => Some(KeyExtension::default()),
    };

    Some(V3User {
        user: user?,
        auth: auth?,
        privacy: privacy?,
        extension: extension?,
        context: context?,
        permission: permission?,
    })
}

/// Reads `priv_extension`. `privacy` is the result of [`ProtocolAndPass::read`] for the privacy protocol.
fn read_key_extension(
    field: &TomlField<'_>,
    privacy: Option<&Option<(PrivProtocol, Secret)>>,
) -> Option<KeyExtension> {
    match privacy {
        Some(None | Some((PrivProtocol::Des | PrivProtocol::Aes128, _))) => {
            field.reject("only keys for priv = \"aes192\" and \"aes256\" are extended: remove it");
            None
        }
        Some(Some((PrivProtocol::Aes192 | PrivProtocol::Aes256, _))) | None => {
            field.parsed("\"reeder\"", parse_key_extension)
        }
    }
}

/// The keys of a protocol and its pass phrase, which must be given together.
enum ProtocolAndPass<'a> {
    Absent,
    Given(TomlField<'a>, TomlField<'a>),
    /// Only one of the two is given, which was already reported.
    Half(TomlField<'a>),
}

impl ProtocolAndPass<'_> {
    /// `Some(None)` if both keys are absent, and `None` if a problem was reported.
    fn read<T>(&self, example: &str, parse: fn(&str) -> Result<T, String>) -> Option<Option<(T, Secret)>> {
        match self {
            ProtocolAndPass::Absent => Some(None),
            ProtocolAndPass::Half(_) => None,
            ProtocolAndPass::Given(kind, pass) => {
                let kind = kind.parsed(example, parse);
                let pass = read_secret(pass, MIN_PASS_PHRASE);
                Some(Some((kind?, pass?)))
            }
        }
    }
}

fn take_protocol_and_pass<'a>(
    table: &mut TomlTable<'a>,
    kind: &str,
    pass: &str,
    example: &str,
) -> ProtocolAndPass<'a> {
    match (table.take(kind), table.take(pass)) {
        (None, None) => ProtocolAndPass::Absent,
        (Some(kind), Some(pass)) => ProtocolAndPass::Given(kind, pass),
        (Some(given), None) => {
            given.report_missing(pass, "the chosen protocol needs a password");
            ProtocolAndPass::Half(given)
        }
        (None, Some(given)) => {
            given.report_missing(kind, format_args!("the password needs a protocol, such as {example}"));
            ProtocolAndPass::Half(given)
        }
    }
}

pub(super) fn http_login(item: &TomlField<'_>) -> Option<HttpLogin> {
    let mut table = item.table()?;
    let segment = table.require("segment", "write segment = \"10.1.0.0/16\"");
    let segment = segment.and_then(|field| field.parsed("\"10.1.0.0/16\"", parse_prefix));
    let user = table.require("user", "write user = \"NAME\"").and_then(|field| field.text("\"viewer\""));
    let password =
        table.require("password", "write password = \"…\"").and_then(|field| read_secret(&field, 1));
    let zone = table
        .take("zone")
        .map_or(Some(ANY_ZONE.to_owned()), |field| field.parsed("\"hq\"", super::parse_zone));
    table.finish(&["segment", "zone", "user", "password"]);

    Some(HttpLogin { segment: segment?, zone: zone?, user: user?.to_owned(), password: password? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::VERSION_17;

    const USER: &str = "[[snmp]]\nversion = '3'\nuser = 'meter'\npermission = 'p'\n";
    const ONLY: &str = "only_this_version = true\n";

    fn entry(version: &str, community: &str) -> String {
        format!("[[snmp]]\nversion = '{version}'\ncommunity = '{community}'\n")
    }

    /// The version, the community and the number of each credential that is sent.
    fn tried(cluster_version: u32, text: &str) -> Vec<String> {
        let meta = Meta { cluster_version, ..Meta::default() };
        let describe = |tried: TriedCredential| match tried.credential {
            SnmpCredential::V1(community) => format!("1 {} {:x}", community.expose(), tried.number),
            SnmpCredential::OnlyV2c(community) => format!("2c {} {:x}", community.expose(), tried.number),
            SnmpCredential::V3(_) => format!("3 {:x}", tried.number),
            SnmpCredential::V2c(_) => unreachable!(),
        };
        tried_credentials(&meta, &Settings::parse(text).unwrap()).into_iter().map(describe).collect()
    }

    #[test]
    fn snmpv2c_community_is_also_tried_once_by_snmpv1_and_moves_no_other_credential() {
        let text =
            [USER, &entry("1", "a"), &entry("2c", "a"), &entry("2c", "b"), &entry("2c", "c"), ONLY].concat();
        let before = ["2c a 3", "2c b 4", "2c c 5", "1 a 2", "3 1"];

        assert_eq!(tried(VERSION_17, &text), before);
        assert_eq!(tried(VERSION_18, &text), [&before[..], &["1 b 80000004"]].concat());
        assert_eq!(tried(VERSION_18, ""), ["2c public 1", "1 public 2"]);
    }

    #[test]
    fn only_this_version_needs_cluster_version_18_and_keeps_the_credentials_number() {
        let text = entry("2c", "a") + ONLY;
        assert!(Settings::parse_new_at(&text, VERSION_17).is_err());
        assert!(Settings::parse(&text.replace("true", "'at times'")).is_err());

        let both = Settings::parse(&entry("2c", "a")).unwrap();
        let only = Settings::parse_new_at(&text, VERSION_18).unwrap();
        assert_eq!(kept_credential_numbers(&[7], &both, &only), [7]);
        assert!(only.needs_resweep(&both) && !both.needs_resweep(&only));

        let merged = crate::settings::merge(&entry("2c", "a"), &text).unwrap();
        assert_eq!(Settings::parse(&merged).unwrap().snmp, only.snmp);
    }

    #[test]
    fn credential_numbers_are_stable_and_never_reused() {
        let settings = |passwords: &[&str]| {
            let user = |password: &&str| {
                format!(
                    "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\nauth = \"sha256\"\n\
                     auth_pass = \"{password}\"\npermission = \"p\"\n"
                )
            };
            Settings::parse(&passwords.iter().map(user).collect::<String>()).unwrap()
        };

        let mut meta = Meta::default();
        let mut before = settings(&[]);
        for (passwords, wanted) in [
            (vec!["password a", "password b"], vec![1, 2]),
            (vec!["password b", "password c"], vec![2, 3]),
            (vec!["password b"], vec![2]),
            (vec!["password a", "password b"], vec![4, 2]),
        ] {
            let new = settings(&passwords);
            let kept = kept_credential_numbers(&credential_numbers(&meta, &before), &before, &new);
            assign_credential_numbers(&mut meta, &kept);
            assert_eq!(credential_numbers(&meta, &new), wanted, "{passwords:?}");
            before = new;
        }

        assert_eq!(credential_numbers(&Meta::default(), &before), [1, 2], "by position if none are stored");
    }

    fn scoped(community: &str, segments: &str) -> String {
        entry("2c", community) + &format!("segments = [{segments}]\n")
    }

    #[test]
    fn credential_applies_where_segments_and_zone_of_any_of_its_entries_fit() {
        let text = scoped("a", "'10.1.0.0/16', '10.2.0.8-10.2.0.9'")
            + "zone = 'lyon'\n"
            + &scoped("a", "'10.3.0.7'");
        let meta = Meta { cluster_version: VERSION_18, ..Meta::default() };
        let both = tried_credentials(&meta, &Settings::parse_new(&text).unwrap());

        assert_eq!(tried(VERSION_18, &text), ["2c a 1", "1 a 80000001"]);
        for credential in both {
            let hosts = ["10.1.9.9", "10.2.0.9", "10.2.0.10", "10.3.0.7", "fd00::1"];
            let applies = |zone| hosts.map(|host| credential.addresses(zone).contains(host.parse().unwrap()));
            assert_eq!(applies("lyon"), [true, true, false, true, false]);
            assert_eq!(applies("paris"), [false, false, false, true, false]);
        }
    }

    #[test]
    fn bad_scope_is_refused_with_its_key() {
        for (scope, key) in [
            ("segments = []", "snmp[1].segments"),
            ("segments = 7", "snmp[1].segments"),
            ("segments = ['10.1.0.0/16', '10.2.0.5/16']", "snmp[1].segments[2]"),
            ("segments = ['lyon']", "snmp[1].segments[1]"),
            ("zone = ''", "snmp[1].zone"),
        ] {
            let bad = Settings::parse_new(&(entry("2c", "a") + scope)).unwrap_err();
            assert_eq!(bad.problems[0].key, key, "{scope}: {bad}");
        }

        assert!(Settings::parse_new_at(&scoped("a", "'10.1.0.0/16'"), VERSION_17).is_err());
        assert!(Settings::parse_new_at(&format!("{USER}zone = 'lyon'"), VERSION_17).is_err());
        assert!(Settings::parse_new_at(&format!("{USER}zone = 'lyon'"), VERSION_18).is_ok());
    }

    #[test]
    fn changed_scope_keeps_the_number_and_only_a_wider_one_needs_a_sweep() {
        let wide = Settings::parse(&entry("2c", "a")).unwrap();
        let narrow = Settings::parse(&scoped("a", "'10.1.0.0/16'")).unwrap();

        assert_eq!(kept_credential_numbers(&[7], &wide, &narrow), [7]);
        assert!(narrow.needs_resweep(&wide) && !wide.needs_resweep(&narrow));
        assert!(!wide.queries_like(&narrow), "running sweeps must end");
        assert_eq!(wide.changes(&narrow), ["snmp[1]: v2c community -> v2c community for 10.1.0.0/16"]);
    }

    #[test]
    fn merged_scope_replaces_the_unlimited_entry_and_adds_to_a_limited_one() {
        let merge = |current: &str, addition: &str| crate::settings::merge(current, addition).unwrap();
        let entries = |text: &str| Settings::parse(text).unwrap().snmp;
        let addition = scoped("a", "'10.1.0.0/16'") + &scoped("a", "'10.2.0.0/16'");

        let merged = merge(&entry("2c", "a"), &addition);

        assert_eq!(entries(&merged), entries(&addition));
        assert_eq!(merge(&merged, &addition), merged);
    }

    #[test]
    fn scope_that_is_probably_a_mistake_gets_a_warning() {
        let text = [
            "[discovery]\nsegments = ['10.0.0.0/14']\nexclude = ['10.1.5.0/24']\n",
            &scoped("a", "'10.0.0.0/15'"),
            &scoped("b", "'10.1.0.0/16', '10.1.5.0/25', '10.9.0.0/16'"),
            &scoped("a", "'10.1.0.0/16'"),
            "zone = 'lyno'\n",
        ];
        let settings = Settings::parse(&text.concat()).unwrap();

        let warnings = settings.scope_warnings(Some(&["lyon".to_owned()].into()));

        let expected = [
            "snmp[2]: no address in 10.1.5.0/25, 10.9.0.0/16",
            "snmp[3]: no node is in its zone lyno",
            "snmp[3]: its scope has no effect, because snmp[1]",
        ];
        assert_eq!(warnings.len(), expected.len());
        for (warning, start) in warnings.iter().zip(expected) {
            assert!(warning.to_string().starts_with(start), "{warning}");
        }
        assert!(settings.networks_without_credential_warning().unwrap().contains("applies to 10.2.0.0/15,"));
        assert_eq!(Settings::default().networks_without_credential_warning(), None);
    }
}

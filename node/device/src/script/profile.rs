//! The profile format: a Rhai source whose first lines give its name, its version and the devices that it is
//! for.
//!
//! ```text
//! //! name: brother-counters
//! //! version: 3
//! //! priority: 10
//! //! match: family brother
//! //! match: object-id 1.3.6.1.4.1.2435 and descr NC-8
//! //! serial: E.2435.2.3.9.4.2.1.5.5.1.0
//! ```
//!
//! The header ends at the first other line. Each `match` line is an alternative, and all terms of a line,
//! joined by ` and `, must hold. A line that names a fact or a counter lists its objects (see `mib::family`),
//! which are requested along with the standard ones. A profile is compiled once and shared.
//!
//! A page reader has `pages: FAMILY | FAMILY` instead of `match` lines (see `page_readers`).

use std::sync::Arc;

use quire_coordinator::profile::MAX_SOURCE_BYTES;
use quire_proto::oid::Oid;
use quire_proto::reading::Facts;
use quire_proto::request_list::RequestList;
use rhai::AST;
use ring::digest::{SHA256, digest};

use super::sandbox;
use crate::mib::brand;
use crate::mib::family::FamilyObjects;
use crate::read::answers::SnmpAnswers;

/// Maximum length of a name or version, so that listings stay readable.
const MAX_NAME_LEN: usize = 40;

/// Why a text is not a valid profile.
#[derive(Debug, thiserror::Error)]
pub enum ProfileParseError {
    /// More than [`MAX_SOURCE_BYTES`].
    #[error("the profile has {0} bytes: the limit is {MAX_SOURCE_BYTES}")]
    TooLong(usize),
    /// An invalid header line.
    #[error("line {line}: {reason}")]
    Header {
        /// Counted from 1.
        line: usize,
        reason: String,
    },
    /// A required header line is missing.
    #[error("the header has no `//! {0}: ...` line")]
    Missing(&'static str),
    /// The script does not compile, or uses something that the sandbox forbids.
    #[error("{0}")]
    Syntax(String),
}

/// What match rules are tested against: the device's identity according to the standard objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MatchSubject {
    object_id: Option<Oid>,
    descr: String,
    device_descr: String,
    families: Vec<&'static str>,
}

impl MatchSubject {
    pub(crate) fn of(answers: &SnmpAnswers) -> MatchSubject {
        let text = |found: Option<(String, String)>| found.map(|(text, _)| text).unwrap_or_default();
        MatchSubject {
            object_id: brand::sys_object_id(answers),
            descr: text(brand::sys_descr(answers)).to_lowercase(),
            device_descr: text(brand::device_descr(answers)).to_lowercase(),
            families: brand::family_ids(answers),
        }
    }

    /// The identity of a device without SNMP: its model replaces both descriptions.
    pub(super) fn of_facts(facts: &Facts) -> MatchSubject {
        let vendor = facts.vendor.as_deref();
        let model = facts.model.as_deref().unwrap_or_default();
        let brand = vendor.and_then(|vendor| crate::mib::vendor::VENDORS.brand_by_prefix(vendor));
        MatchSubject {
            descr: format!("{} {model}", vendor.unwrap_or_default()).to_lowercase(),
            device_descr: model.to_lowercase(),
            families: brand.and_then(|brand| brand.family.as_deref()).into_iter().collect(),
            ..MatchSubject::default()
        }
    }

    /// The device family under which failures are counted.
    pub(crate) fn family(&self) -> &str {
        self.families.first().copied().unwrap_or("other")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MatchTerm {
    ObjectId(Oid),
    Descr(String),
    DeviceDescr(String),
    Family(String),
}

impl MatchTerm {
    fn parse(text: &str) -> Result<MatchTerm, String> {
        let (key, value) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        let value = value.trim();
        if value.is_empty() {
            return Err(format!("`{key}` has no value"));
        }

        match key {
            "object-id" => {
                let full = value.strip_prefix("E.").map(|rest| format!("1.3.6.1.4.1.{rest}"));
                let text = full.as_deref().unwrap_or(value);
                let oid = text.parse().map_err(|_| format!("`{value}` is not an object identifier"))?;
                Ok(MatchTerm::ObjectId(oid))
            }
            "descr" => Ok(MatchTerm::Descr(value.to_lowercase())),
            "device-descr" => Ok(MatchTerm::DeviceDescr(value.to_lowercase())),
            "family" => Ok(MatchTerm::Family(value.to_owned())),
            _ => Err(format!("`{key}` is unknown: expected object-id, descr, device-descr or family")),
        }
    }

    fn holds(&self, subject: &MatchSubject) -> bool {
        match self {
            MatchTerm::ObjectId(prefix) => {
                subject.object_id.as_ref().is_some_and(|oid| oid.starts_with(prefix))
            }
            MatchTerm::Descr(part) => subject.descr.contains(part.as_str()),
            MatchTerm::DeviceDescr(part) => subject.device_descr.contains(part.as_str()),
            MatchTerm::Family(id) => subject.families.contains(&id.as_str()),
        }
    }
}

/// A compiled script with its parsed header.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Unique: an uploaded profile replaces the one with the same name, built in or not.
    pub name: String,
    /// Chosen by the author.
    pub version: String,
    /// If several profiles match, the one with the higher priority runs later, so its values win.
    pub priority: i64,
    pub source: Arc<str>,
    /// SHA-256 of the source.
    pub sha256: [u8; 32],
    /// One entry for each `match` line.
    rules: Vec<Vec<MatchTerm>>,
    /// The families whose web pages it reads; empty unless it is a page reader.
    pub(crate) pages: Vec<String>,
    /// The objects that its header names.
    pub(crate) family: Arc<FamilyObjects>,
    /// The only web requests that it may send. Without a list it sends any GET, and can neither log in nor click.
    pub requests: Option<Arc<RequestList>>,
    /// False if the profile consists of its header alone.
    pub(crate) has_code: bool,
    pub(super) program: Arc<AST>,
}

impl Profile {
    /// Parses the header and compiles the script.
    pub fn parse(source: &str) -> Result<Profile, ProfileParseError> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(ProfileParseError::TooLong(source.len()));
        }
        // Some editors begin a file with a byte order mark.
        let text = source.strip_prefix('\u{feff}').unwrap_or(source);

        let mut name = None;
        let mut version = None;
        let mut priority = 0;
        let mut rules = Vec::new();
        let mut family = FamilyObjects::default();
        let mut pages = Vec::new();
        let mut about = Vec::new();
        let mut requests = RequestList::default();
        for HeaderLine { line, key, value } in parse_header(text)? {
            let invalid = |reason: String| ProfileParseError::Header { line, reason };
            match key {
                "name" => name = Some(parse_name(value).map_err(invalid)?),
                "version" if value.is_empty() || value.len() > MAX_NAME_LEN => {
                    return Err(invalid("a version has 1 to 40 characters".to_owned()));
                }
                "version" => version = Some(value.to_owned()),
                "priority" => {
                    priority = value.parse().map_err(|_| invalid(format!("`{value}` is not a number")))?;
                }
                "match" => rules.push(
                    value.split(" and ").map(MatchTerm::parse).collect::<Result<_, _>>().map_err(invalid)?,
                ),
                "pages" => pages.extend(value.split('|').map(|family| family.trim().to_owned())),
                "about" => about.push(value),
                _ if requests.parse_line(key, value).map_err(invalid)? => {}
                _ if family.parse_line(key, value).map_err(invalid)? => {}
                _ => {
                    let known = "expected name, version, priority, match, pages, about, allow, login, logout, a fact or a counter";
                    return Err(invalid(format!("`{key}` is unknown: {known}")));
                }
            }
        }
        if rules.is_empty() && pages.is_empty() {
            return Err(ProfileParseError::Missing("match"));
        }

        let program = sandbox::compile(text).map_err(ProfileParseError::Syntax)?;
        let mut sha256 = [0; 32];
        sha256.copy_from_slice(digest(&SHA256, source.as_bytes()).as_ref());

        let name = name.ok_or(ProfileParseError::Missing("name"))?;
        if let Some(check) = &mut family.split_check {
            check.set_profile(&name, &about);
        }

        Ok(Profile {
            name,
            version: version.ok_or(ProfileParseError::Missing("version"))?,
            priority,
            source: source.into(),
            sha256,
            rules,
            pages,
            family: Arc::new(family),
            requests: (!requests.is_empty()).then(|| Arc::new(requests)),
            has_code: text.lines().any(is_code),
            program: Arc::new(program),
        })
    }

    /// Whether *Learn the meters* wrote it. Such a profile has no code, and is compared with the total at every read.
    pub(super) fn is_learned(&self) -> bool {
        !self.has_code && self.family.split_check.as_ref().is_some_and(|check| check.learned.is_some())
    }

    /// Whether any `match` line holds for this device.
    pub fn matches(&self, subject: &MatchSubject) -> bool {
        self.rules.iter().any(|terms| terms.iter().all(|term| term.holds(subject)))
    }

    /// Whether the profile probably matches a known device. A stored reading lacks hrDeviceDescr, so its model is used
    /// instead.
    pub fn matches_facts(&self, facts: &Facts) -> bool {
        let mut subject = MatchSubject::of_facts(facts);
        subject.device_descr.clone_from(&subject.descr);
        subject.object_id.clone_from(&facts.sys_object_id);
        if let Some(descr) = &facts.sys_descr {
            subject.descr = descr.to_lowercase();
        }
        let enterprise = facts.sys_object_id.as_ref().and_then(crate::mib::oids::enterprise);
        subject.families.extend(enterprise.and_then(|number| crate::mib::vendor::VENDORS.family_of(number)));

        self.matches(&subject)
            || facts.vendor.as_deref().is_some_and(|vendor| super::page_readers::is_for(self, vendor))
    }

    /// The rank of this profile among the device's families; the family of its enterprise number comes first.
    pub(super) fn family_rank(&self, subject: &MatchSubject) -> usize {
        let is_named = |id: &&'static str| {
            let term = MatchTerm::Family((*id).to_owned());
            self.rules.iter().any(|terms| terms.contains(&term))
        };
        subject.families.iter().position(is_named).unwrap_or(usize::MAX)
    }
}

/// One `//! KEY: VALUE` line.
struct HeaderLine<'a> {
    /// Counted from 1.
    line: usize,
    key: &'a str,
    value: &'a str,
}

/// Splits the header into its lines. A `//!` line after the header is an error, because it would otherwise be
/// ignored as a comment.
fn parse_header(text: &str) -> Result<Vec<HeaderLine<'_>>, ProfileParseError> {
    let lines = || (1..).zip(text.lines());
    let end = lines().find(|(_, line)| header_text(line).is_none()).map_or(usize::MAX, |(line, _)| line);

    let header_lines = lines().filter_map(|(line, text)| Some((line, header_text(text)?)));
    header_lines
        .map(|(line, text)| {
            let invalid = |reason: String| ProfileParseError::Header { line, reason };
            if line > end {
                return Err(invalid(format!(
                    "the header ends above line {end}, which has no `//!`: move this line there"
                )));
            }

            let no_colon = || invalid(format!("`{}` has no colon: write `//! KEY: VALUE`", text.trim()));
            let (key, value) = text.split_once(':').ok_or_else(no_colon)?;
            Ok(HeaderLine { line, key: key.trim(), value: value.trim() })
        })
        .collect()
}

fn header_text(line: &str) -> Option<&str> {
    line.trim_start().strip_prefix("//!")
}

fn is_code(line: &str) -> bool {
    let line = line.trim();
    !line.is_empty() && !line.starts_with("//")
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if text.is_empty() || text.len() > MAX_NAME_LEN || !text.chars().all(is_allowed) {
        return Err(format!("`{text}` is not a valid name: use 1 to {MAX_NAME_LEN} of a-z, 0-9 and -"));
    }
    Ok(text.to_owned())
}

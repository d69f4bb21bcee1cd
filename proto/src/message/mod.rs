//! The catalogue of the messages that sites send to the Web Admin.
//!
//! Each entry has a code, named arguments, the text for the site's admin and the text for the dealer. It defines a
//! function, named like the code, which the site calls where the message arises. The site sends the text, the code
//! and the arguments. The Web Admin's API serves all three, and its pages show the dealer's text. An error that
//! reads the same for the admin and the dealer has no code.
//!
//! Invariant: a released code keeps its name, its meaning and its arguments. Both texts may change.
//!
//! Invariant: every argument is a substring of the site's text, also after [`redact`], so the arguments reveal nothing
//! that the text does not.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

/// Defines entries of the form `code(arguments): "the site's text" => the dealer's text;`.
macro_rules! catalogue {
    ($($code:ident($($argument:ident),*): $site:literal => $dealer:expr;)*) => {
        $(
            #[doc = concat!("```text\n", $site, "\n```")]
            pub fn $code($($argument: impl std::fmt::Display),*) -> super::SiteMessage {
                super::SiteMessage::new(stringify!($code), $site, &[$((stringify!($argument), &$argument)),*])
            }
        )*

        pub(super) static ENTRIES: &[super::Entry] = &[$(super::Entry {
            code: stringify!($code),
            dealer: $dealer,
            #[cfg(test)]
            site: $site,
            #[cfg(test)]
            arguments: &[$(stringify!($argument)),*],
        }),*];
    };
}

pub mod actor;
pub mod alert_phrase;
mod cluster_checks;
mod collection_checks;
mod identity;
mod jobs;
mod machine_checks;
mod networks;
mod profiles;
mod refusal;
pub mod settings_note;
pub mod severity;
pub mod takeover;
mod updates;

pub use self::cluster_checks::*;
pub use self::collection_checks::*;
pub use self::identity::*;
pub use self::jobs::*;
pub use self::machine_checks::*;
pub use self::networks::*;
pub use self::profiles::*;
pub use self::refusal::RefusalCode;
pub use self::updates::*;

struct Entry {
    code: &'static str,
    dealer: DealerText,
    #[cfg(test)]
    site: &'static str,
    #[cfg(test)]
    arguments: &'static [&'static str],
}

fn entries() -> impl Iterator<Item = &'static Entry> {
    [
        cluster_checks::ENTRIES,
        collection_checks::ENTRIES,
        identity::ENTRIES,
        jobs::ENTRIES,
        machine_checks::ENTRIES,
        networks::ENTRIES,
        profiles::ENTRIES,
        updates::ENTRIES,
    ]
    .into_iter()
    .flatten()
}

/// The template of a message on a dealer's page. `{name}` inserts an argument as it is; `{name:time}` formats it as a
/// date, `{name:sentence}` as a sentence, and `{name:actor}` as a user's name.
#[derive(Clone, Copy, Debug)]
pub enum DealerText {
    /// One or more sentences.
    Text(&'static str),
    /// A health check's title, meaning and remedy. `{about}` is the subject of the finding.
    Finding(&'static str, &'static str, FindingRemedy),
}

impl DealerText {
    /// The texts that may have placeholders.
    pub fn templates(self) -> Vec<&'static str> {
        match self {
            Self::Text(text) => vec![text],
            Self::Finding(title, meaning, _) => vec![title, meaning],
        }
    }
}

/// Who must do what about a finding.
#[derive(Clone, Copy, Debug)]
pub enum FindingRemedy {
    /// The dealer must act.
    Dealer(&'static str),
    /// The customer's IT must act.
    Customer(&'static str),
    /// The customer's IT may act.
    Optional(&'static str),
    /// No action is needed.
    Nothing,
}

/// The code and the arguments of a site's message.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CodedMessage {
    /// Stays the same when the text is reworded. Later releases add codes.
    #[prost(string, tag = "1")]
    pub code: String,
    /// The variable parts of the text, by name.
    #[prost(btree_map = "string, string", tag = "2")]
    pub arguments: BTreeMap<String, String>,
}

impl CodedMessage {
    /// The dealer's text for this code, or `None` for a code of a later release.
    pub fn dealer_text(&self) -> Option<DealerText> {
        entries().find(|entry| entry.code == self.code).map(|entry| entry.dealer)
    }
}

/// A text for the site's admin, with its code if it is from the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteMessage {
    pub text: String,
    pub coded: Option<CodedMessage>,
}

impl SiteMessage {
    fn new(code: &str, template: &str, arguments: &[(&str, &dyn fmt::Display)]) -> Self {
        let arguments: BTreeMap<_, _> =
            arguments.iter().map(|(name, value)| ((*name).to_owned(), value.to_string())).collect();
        let text =
            fill(template, &|name, _| arguments.get(name).cloned()).unwrap_or_else(|| template.to_owned());
        SiteMessage { text, coded: Some(CodedMessage { code: code.to_owned(), arguments }) }
    }

    /// Appends what only the site's admin needs, such as the command to run next.
    pub fn followed_by(mut self, hint: &str) -> Self {
        self.text += hint;
        self
    }
}

impl From<String> for SiteMessage {
    fn from(text: String) -> Self {
        SiteMessage { text, coded: None }
    }
}

impl From<&str> for SiteMessage {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<SiteMessage> for String {
    fn from(message: SiteMessage) -> Self {
        message.text
    }
}

impl Deref for SiteMessage {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for SiteMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Replaces each `{name}` or `{name:form}` with `value(name, form)`. Returns `None` if a value is missing.
pub fn fill(template: &str, value: &dyn Fn(&str, &str) -> Option<String>) -> Option<String> {
    // After a split at the braces, text and placeholders alternate.
    let expand = |(index, piece): (usize, &str)| {
        if index % 2 == 0 {
            return Some(piece.to_owned());
        }
        let (name, form) = piece.split_once(':').unwrap_or((piece, ""));
        value(name, form)
    };
    template.split(['{', '}']).enumerate().map(expand).collect()
}

/// Masks a text and its arguments. If a masked argument no longer occurs in the masked text, because the mask needed
/// the surrounding text to recognise it, the whole argument is replaced with `…`.
pub fn redact(text: &mut String, coded: Option<&mut CodedMessage>, mask: &dyn Fn(&str) -> String) {
    *text = mask(text);
    for argument in coded.into_iter().flat_map(|coded| coded.arguments.values_mut()) {
        let masked = mask(argument);
        *argument = if text.contains(&masked) { masked } else { "…".to_owned() };
    }
}

#[cfg(test)]
mod tests;

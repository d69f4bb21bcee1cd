//! The credentials of the sparse /8: which its printers accept, and which the search is given.

use clap::ValueEnum;
use quire_tests::responder::{ResponderAccess, region_community};

const REGIONS: u8 = 12;
const USER: &str = "meter";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum CredentialCase {
    /// All printers have `public`.
    One,
    /// The search has `public` first, and all printers have its second community.
    SecondOfTwo,
    /// Each /16 has one of twelve communities.
    Twelve,
    /// The same, but a fifth of the printers ignore ping.
    TwelveSomeIgnorePing,
    /// A third of the printers have only an SNMPv3 user, and the others `public`.
    BesideUser,
}

impl CredentialCase {
    /// What follows the name of a search.
    pub(super) fn label(self) -> &'static str {
        match self {
            CredentialCase::One => "",
            CredentialCase::SecondOfTwo => ", the second of two communities",
            CredentialCase::Twelve => ", twelve communities",
            CredentialCase::TwelveSomeIgnorePing => {
                ", twelve communities, a fifth of the printers ignore ping"
            }
            CredentialCase::BesideUser => ", SNMPv3 beside a community",
        }
    }

    pub(super) fn access(self) -> ResponderAccess {
        match self {
            CredentialCase::One => ResponderAccess::Public,
            CredentialCase::SecondOfTwo => ResponderAccess::Regions(1),
            CredentialCase::Twelve | CredentialCase::TwelveSomeIgnorePing => {
                ResponderAccess::Regions(REGIONS)
            }
            CredentialCase::BesideUser => ResponderAccess::UserAtEvery(3),
        }
    }

    fn communities(self) -> Vec<String> {
        match self {
            CredentialCase::One | CredentialCase::BesideUser => vec!["public".to_owned()],
            CredentialCase::SecondOfTwo => vec!["public".to_owned(), region_community(0)],
            CredentialCase::Twelve | CredentialCase::TwelveSomeIgnorePing => {
                (0..REGIONS).map(region_community).collect()
            }
        }
    }

    /// The options of `quire discover`.
    pub(super) fn arguments(self) -> Vec<String> {
        let communities = self.communities().into_iter().map(|community| format!("--community={community}"));
        communities.chain((self == CredentialCase::BesideUser).then(|| format!("--v3-user={USER}"))).collect()
    }

    /// The `[[snmp]]` entries of a cluster.
    pub(super) fn settings(self) -> String {
        let entry = |community| format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{community}\"\n");
        let user = (self == CredentialCase::BesideUser)
            .then(|| format!("[[snmp]]\nversion = \"3\"\nuser = \"{USER}\"\npermission = \"benchmark\"\n"));
        self.communities().into_iter().map(entry).chain(user).collect()
    }
}

//! The keys of `[[snmp]]`.

use super::ZONE;
use crate::settings_form::spec::FieldCondition::{Community, Usm, UsmAndFilled};
use crate::settings_form::spec::FieldKind::{Choice, Flag, Lines, Secret, Text};
use crate::settings_form::spec::{CardGroup, FieldSpec, Options, RowsSpec, SectionSpec, field};

const SNMP_VERSIONS: Options =
    &[("2c", "v2c (community)"), ("1", "v1 (community)"), ("3", "v3 (user and passwords)")];
const AUTH: Options = &[
    ("", "None"),
    ("md5", "MD5"),
    ("sha", "SHA-1"),
    ("sha224", "SHA-224"),
    ("sha256", "SHA-256"),
    ("sha384", "SHA-384"),
    ("sha512", "SHA-512"),
];
const PRIVACY_PROTOCOLS: Options =
    &[("", "None"), ("des", "DES"), ("aes", "AES-128"), ("aes192", "AES-192"), ("aes256", "AES-256")];
const KEY_EXTENSIONS: Options =
    &[("", "Default"), ("blumenthal", "Blumenthal"), ("reeder", "Reeder (Cisco)")];

pub(in crate::settings_form) const SCOPE: FieldSpec = field(
    "segments",
    "Only in these networks",
    Lines,
    "One on each line. No other address is sent this credential.",
)
.empty_means("all networks")
.if_empty("All")
.doc("The networks, of any size, [to which it is sent](#credential-scopes). With `zone`, both must fit.");

pub(in crate::settings_form) const SNMP: SectionSpec = SectionSpec {
    id: "snmp",
    group: CardGroup::Credentials,
    title: "SNMP credentials",
    intro: "How Quire identifies itself to printers. It only reads, and tries only what is listed here. \
            A community is sent unencrypted to the addresses that are searched, unless you limit it to its networks.",
    path: "snmp",
    rows: Some(RowsSpec {
        noun: "Credential",
        add: "Add an SNMP credential",
        empty: "None yet, so Quire tries the community “public”, which most printers accept. A first credential replaces it.",
        presets: &[],
    }),
    fields: &[
        field("version", "SNMP version", Choice(SNMP_VERSIONS), "").doc("Required.").or("2c").required(),
        field("community", "Community", Secret, "")
            .doc("Required for v1 and v2c: 1 to 255 bytes.")
            .when(Community),
        field("only_this_version", "Use only this SNMP version", Flag, "Otherwise a v2c community is also tried by v1, for older printers.")
            .doc("Keeps a `\"2c\"` community from being tried by v1.")
            .when(Community)
            .advanced(),
        field("user", "User", Text, "").doc("Required for v3: 1 to 32 bytes.").when(Usm),
        field("auth", "Authentication", Choice(AUTH), "").doc("Needs `auth_pass`.").when(Usm),
        field("auth_pass", "Authentication password", Secret, "At least 8 characters.")
            .doc("At least 8 characters.")
            .when(UsmAndFilled("auth")),
        field("priv", "Encryption", Choice(PRIVACY_PROTOCOLS), "Needs authentication.")
            .doc("Needs `priv_pass` and `auth`.")
            .when(Usm),
        field("priv_pass", "Encryption password", Secret, "At least 8 characters.")
            .doc("At least 8 characters.")
            .when(UsmAndFilled("priv")),
        field(
            "permission",
            "Permitted by",
            Text,
            "Required: who allowed this user. Printers lock it after wrong passwords.",
        )
        .doc("Required for v3: who allowed this user, which devices lock after wrong passwords.")
        .when(Usm),
        SCOPE,
        FieldSpec { is_advanced: false, ..ZONE },
        field("context", "Context name", Text, "Only if the printer's SNMPv3 page shows one.")
            .doc(
                "The SNMPv3 context, which some printers require. Quire tries `Jetdirect`, `MFP` and `mfpdirect` by itself. \
             For several others, repeat the user with each. A printer then gets a wrong password once for each entry.",
            )
            .when(Usm)
            .advanced(),
        field(
            "priv_extension",
            "Key extension",
            Choice(KEY_EXTENSIONS),
            "For AES-192 and AES-256. Many printers use Reeder.",
        )
        .doc("For AES-192 and AES-256. The first is the default; many printers use the second.")
        .when(UsmAndFilled("priv"))
        .advanced(),
    ],
};

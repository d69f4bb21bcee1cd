//! The IPP response of a case, encoded from the attributes in its `case.json` (RFC 8010 section 3).

use std::collections::BTreeMap;

use serde_json::Value as Json;

/// Version 1.1, success, request 1, and the start of the printer's attributes.
const HEAD: [u8; 9] = [1, 1, 0, 0, 0, 0, 0, 1, 4];
const END: u8 = 0x03;
const INTEGER: u8 = 0x21;
const END_COLLECTION: u8 = 0x37;
const MEMBER_NAME: u8 = 0x4a;

const SYNTAXES: [(&str, u8); 9] = [
    ("integer", INTEGER),
    ("boolean", 0x22),
    ("enum", 0x23),
    ("octets", 0x30),
    ("collection", 0x34),
    ("text", 0x41),
    ("name", 0x42),
    ("keyword", 0x44),
    ("uri", 0x45),
];

pub(super) fn encode(attributes: &BTreeMap<String, Vec<Json>>) -> Result<Vec<u8>, String> {
    let mut bytes = HEAD.to_vec();
    for (name, row) in attributes {
        push_attribute(&mut bytes, name, row).ok_or_else(|| {
            let syntaxes = SYNTAXES.map(|(syntax, _)| syntax).join(", ");
            format!("case.json: the IPP attribute {name} must list its syntax ({syntaxes}), then its values")
        })?;
    }

    bytes.push(END);
    Ok(bytes)
}

fn push_attribute(bytes: &mut Vec<u8>, name: &str, row: &[Json]) -> Option<()> {
    let (syntax, values) = row.split_first()?;
    let (_, tag) = SYNTAXES.into_iter().find(|(known, _)| syntax.as_str() == Some(*known))?;

    for (at, value) in values.iter().enumerate() {
        // Further values of an attribute have no name.
        push_value(bytes, tag, if at == 0 { name } else { "" }, value)?;
    }
    Some(())
}

/// An object is a collection of integers.
fn push_value(bytes: &mut Vec<u8>, tag: u8, name: &str, value: &Json) -> Option<()> {
    match value {
        Json::String(text) => push_field(bytes, tag, name, text.as_bytes()),
        Json::Bool(is_true) => push_field(bytes, tag, name, &[u8::from(*is_true)]),
        Json::Number(n) => push_field(bytes, tag, name, &i32::try_from(n.as_i64()?).ok()?.to_be_bytes()),
        Json::Object(members) => {
            push_field(bytes, tag, name, &[])?;
            for (member, count) in members {
                push_field(bytes, MEMBER_NAME, "", member.as_bytes())?;
                push_value(bytes, INTEGER, "", count)?;
            }
            push_field(bytes, END_COLLECTION, "", &[])
        }
        Json::Null | Json::Array(_) => None,
    }
}

fn push_field(bytes: &mut Vec<u8>, tag: u8, name: &str, value: &[u8]) -> Option<()> {
    bytes.push(tag);
    for part in [name.as_bytes(), value] {
        bytes.extend(u16::try_from(part.len()).ok()?.to_be_bytes());
        bytes.extend(part);
    }
    Some(())
}

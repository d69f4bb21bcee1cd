//! Checks docs/compliance.md against the schema: it lists exactly the fields that a site can send.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The messages that a site sends to the Web Admin.
const ROOTS: [&str; 2] = ["RegisterRequest", "FromSite"];
/// `bytes` fields that hold an encoded message.
const ENCODED: [(&str, &str); 2] = [("Batch.entries", "OutboxEntry"), ("ReadingRow.reading", "Reading")];
/// Words that would contradict "What is never collected" in the name of a field.
const FORBIDDEN_WORDS: [&str; 9] =
    ["document", "title", "user", "contact", "email", "password", "community", "secret", "credential"];

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

/// The type and name of every field, by message.
fn messages() -> BTreeMap<String, Vec<(String, String)>> {
    let schema = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/schema")).unwrap();
    let names = schema.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    // Only nodes send each other the messages of that file.
    let names = names.filter(|name| name != "cluster.proto");
    let files = Vec::from_iter(names.map(|name| read(&format!("proto/schema/{name}"))));
    let code = files.iter().flat_map(|file| file.lines()).map(|line| line.split("//").next().unwrap());
    let code = code.collect::<Vec<_>>().join(" ");

    let mut messages: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    let mut message = String::new();
    for statement in code.split([';', '{', '}']) {
        let words: Vec<&str> =
            statement.split([' ', '<', '>', ',']).filter(|word| !word.is_empty()).collect();
        match words[..] {
            ["message", name] => name.clone_into(&mut message),
            [.., kind, name, "=", number] if number.parse::<u32>().is_ok() => {
                let kind = kind.rsplit('.').next().unwrap();
                messages.entry(message.clone()).or_default().push((kind.to_owned(), name.to_owned()));
            }
            _ => {}
        }
    }
    messages
}

fn sendable_fields() -> BTreeSet<String> {
    let messages = messages();

    let mut fields = BTreeSet::new();
    let mut pending = ROOTS.to_vec();
    while let Some(message) = pending.pop() {
        for (kind, name) in messages.get(message).into_iter().flatten() {
            let field = format!("{message}.{name}");
            let encoded = ENCODED.into_iter().find(|(holder, _)| *holder == field);
            if fields.insert(field) {
                pending.push(encoded.map_or(kind.as_str(), |(_, inner)| inner));
            }
        }
    }
    fields
}

/// Rows of the form ``| `Message` | `field`, `field` | ... |``.
fn documented_fields() -> BTreeSet<String> {
    let page = read("docs/compliance.md");
    let (_, tables) = page.split_once("\n## Every field").unwrap();

    let mut fields = BTreeSet::new();
    for row in tables.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        assert!(!cells[3].is_empty(), "no description in {row}");
        let names = cells[2].split('`').skip(1).step_by(2);
        fields.extend(names.map(|name| format!("{}.{name}", cells[1].trim_matches('`'))));
    }
    fields
}

#[test]
fn the_compliance_page_lists_every_field_that_a_site_can_send() {
    let sendable = sendable_fields();
    let documented = documented_fields();

    let missing: Vec<_> = sendable.difference(&documented).collect();
    assert!(
        missing.is_empty(),
        "add these to docs/compliance.md, and mask them if they need it: {missing:?}"
    );

    let obsolete: Vec<_> = documented.difference(&sendable).collect();
    assert!(obsolete.is_empty(), "docs/compliance.md lists fields that are not sent: {obsolete:?}");

    for field in sendable {
        assert!(
            !FORBIDDEN_WORDS.iter().any(|word| field.to_lowercase().contains(word)),
            "{field} is promised never to be sent"
        );
    }
}

//! Tests of the rules that every catalogue entry must follow, and of the masking of arguments.

use std::collections::BTreeSet;

use super::*;

fn placeholders(template: &str) -> impl Iterator<Item = &str> {
    template.split(['{', '}']).skip(1).step_by(2)
}

#[test]
fn message_catalogue_codes_are_unique() {
    let mut codes = BTreeSet::new();
    for entry in entries() {
        assert!(codes.insert(entry.code), "{}", entry.code);
    }
}

#[test]
fn message_catalogue_placeholders_match_the_declared_arguments() {
    for Entry { code, dealer, site, arguments } in entries() {
        assert_eq!(placeholders(site).collect::<Vec<_>>(), *arguments, "{code}");
        for placeholder in dealer.templates().into_iter().flat_map(placeholders) {
            let (name, form) = placeholder.split_once(':').unwrap_or((placeholder, ""));
            let is_subject = name == "about" && matches!(dealer, DealerText::Finding(..));
            assert!(arguments.contains(&name) != is_subject, "{code}: {name}");
            assert!(["", "time", "sentence", "actor"].contains(&form), "{code}: {form}");
        }
    }
}

/// The words of a text in the singular, without placeholders and quoted commands.
fn words(text: &str) -> Vec<String> {
    let prose = text.split('`').step_by(2).flat_map(|part| part.split(['{', '}']).step_by(2));
    let words = prose.flat_map(|part| part.split(|c: char| !c.is_alphabetic()));
    words.map(|word| word.trim_end_matches('s').to_lowercase()).collect()
}

#[test]
fn message_catalogue_uses_the_agreed_terms_and_no_cluster_jargon_for_dealers() {
    use FindingRemedy::{Customer, Dealer, Optional};
    for Entry { code, dealer, site, .. } in entries() {
        let mut texts = dealer.templates();
        if let DealerText::Finding(_, _, Customer(action) | Dealer(action) | Optional(action)) = *dealer {
            texts.push(action);
        }
        let site = words(site);
        let dealer = words(&texts.join(" "));

        for (wrong, right) in
            [("segment", "network"), ("subnet", "network"), ("unit", "address range"), ("script", "profile")]
        {
            assert!(site.iter().chain(&dealer).all(|word| word != wrong), "{code}: write {right}");
        }
        for term in ["node", "cluster", "leader", "voter", "quorum"] {
            assert!(dealer.iter().all(|word| word != term), "{code}: a dealer does not know the term {term}");
        }
    }
}

#[test]
fn placeholder_inside_a_message_argument_is_not_expanded() {
    assert_eq!(profile_put("{version}", 2).text, "put profile `{version}` version 2");
}

#[test]
fn redacted_message_arguments_reveal_no_more_than_the_redacted_text() {
    let SiteMessage { mut text, mut coded } = network_accepted("10.1.0.0/24", "north");
    redact(&mut text, coded.as_mut(), &|text| text.replace("10.1.0.0", "X").replace("zone north", "Y"));
    assert_eq!(text, "accepted network X/24 in Y");
    assert_eq!(coded, network_accepted("X/24", "…").coded);
}

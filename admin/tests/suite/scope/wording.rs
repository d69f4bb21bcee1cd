//! A crawl of the dealer's pages that looks for cluster jargon, shell commands, raw ids and ISO dates in their visible text.

use std::collections::BTreeSet;

use quire_admin::store::accounts::AdminRole;
use quire_admin_console::console::RouteAccess;

use super::probes::PROBES;
use super::world::ScopeWorld;

/// Cluster terms, in the singular.
const JARGON: &str =
    "cluster epoch face follower leader learner node outbox quorum raft segment vote voter witness";
const PROGRAMS: [&str; 5] = ["quire", "quire-admin", "sudo", "systemctl", "docker"];
/// The one ISO date that a page needs: the default date format of an export layout.
const FORMAT_EXAMPLE: &str = "empty for 2026-12-31";

/// The text of a page without tags, and without the content of text fields.
fn visible_text(page: &str) -> String {
    let pieces = page.split('<').filter_map(|piece| piece.split_once('>'));
    pieces.filter(|(tag, _)| !tag.starts_with("textarea")).map(|(_, text)| text).collect::<Vec<_>>().join(" ")
}

fn is_forbidden(word: &str, ids: &[&str]) -> bool {
    let word = word.trim_matches(|c: char| !c.is_alphanumeric() && !"-`".contains(c));
    let lower = word.to_lowercase();
    let is_jargon = |jargon| {
        lower.strip_prefix(jargon).is_some_and(|end| ["", "s", "es", "&#39;s", "'s", "’s"].contains(&end))
    };

    JARGON.split(' ').any(is_jargon)
        || PROGRAMS.contains(&word)
        || word.starts_with("--")
        || word.contains('`')
        || word.replace(|c: char| c.is_ascii_digit(), "0").contains("0000-00-00")
        || ids.contains(&word)
}

/// Each forbidden word of a page, with its neighbours.
fn findings(page: &str, ids: &[&str]) -> Vec<String> {
    let text = visible_text(page).replace(FORMAT_EXAMPLE, "");
    let words: Vec<&str> = text.split_whitespace().collect();
    let forbidden = (0..words.len()).filter(|n| is_forbidden(words[*n], ids));
    forbidden.map(|n| words[n.saturating_sub(4)..words.len().min(n + 4)].join(" ")).collect()
}

#[test]
fn jargon_check_finds_forbidden_words_only_in_a_pages_visible_text() {
    for text in
        ["1 of 1 votes", "Leader:", "(--json)", "Run <code>quire status</code>", "on 2026-11-30.", "Id d7"]
    {
        assert_eq!(findings(&format!("<p>{text}</p>"), &["d7"]).len(), 1, "{text}");
    }

    let allowed = r#"<a href="/node/d7" title="2026-11-30">Quire read the interface on 30 Nov 2026</a>"#;
    assert_eq!(findings(allowed, &["d7"]), [""; 0]);
}

#[apply(test_on_both)]
async fn dealers_pages_have_no_jargon_commands_ids_or_iso_dates() {
    let world = ScopeWorld::new().await;
    world.admin.add_user("owner@example.com", AdminRole::Admin, &[]).await;
    let client = world.anonymous.log_in("owner@example.com").await;
    client.expect(303, "POST /usage/devices", "site=ours-site&serial=M1").await;
    let is_id = |key: &str| ["{device}", "{job}", "{alert}", "{bundle}", "{note}"].contains(&key);
    let ids: Vec<&str> = world.ours.iter().filter(|(key, _)| is_id(key)).map(|(_, id)| id.as_str()).collect();

    let mut pages = Vec::new();
    // The page of a search repeats its words, which may be an id.
    for probe in PROBES
        .iter()
        .filter(|probe| probe.is_get() && !probe.is_filter && probe.access != RouteAccess::Public)
    {
        pages.push((probe.line.to_owned(), probe.send(&client, &world.ours).await.text));
    }

    let mut paths = BTreeSet::new();
    let mut found = BTreeSet::new();
    while let Some((line, page)) = pages.pop() {
        if !page.starts_with("<!doctype") {
            continue;
        }

        let route = line.split('?').next().unwrap();
        found.extend(findings(&page, &ids).into_iter().map(|words| format!("{route}: {words}")));
        for link in page.split("href=\"/").skip(1).filter_map(|rest| rest.split('"').next()) {
            // Each path is followed with only one query, because the links to months and sort orders never end.
            if paths.insert(link.split('?').next().unwrap().to_owned()) {
                let line = format!("GET /{}", link.replace("&amp;", "&").replace("&#38;", "&"));
                let page = client.send(&line, "").await.text;
                pages.push((line, page));
            }
        }
    }

    assert!(paths.len() > 50 && paths.contains("sites/ours-site/devices/ours-device/notes"), "{paths:?}");
    assert!(found.is_empty(), "{found:#?}");
    world.admin.stop().await;
}

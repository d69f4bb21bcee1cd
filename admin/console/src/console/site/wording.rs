//! Rewords a site's messages for a dealer's pages.
//!
//! A site writes for its own admin, with commands, ids and cluster terms. The API serves those texts unchanged. Pages
//! show the dealer's text for the message's code. If the code is unknown, they show the site's text without its
//! command-line advice.

use quire_proto::id::Millis;
use quire_proto::message::{self, CodedMessage, DealerText, FindingRemedy};
use quire_proto::upstream::{ReportedFinding, ReportedTakeover};

use crate::console::sentence;

/// A job's result, or a reason from a site's report, as one or more sentences.
pub(crate) fn reword(text: &str, coded: Option<&CodedMessage>) -> String {
    let known = coded.and_then(|coded| match coded.dealer_text()? {
        DealerText::Text(template) => fill(template, coded),
        DealerText::Finding(..) => None,
    });
    known.unwrap_or_else(|| without_commands(text))
}

/// A fail-over with its reason in the dealer's words.
pub(in crate::console) fn reword_takeover(takeover: &ReportedTakeover) -> ReportedTakeover {
    let phrases = [
        ("the cluster was created", "the site was set up"),
        ("another node has `--vote prefer`", "another collector is preferred"),
        ("fewer nodes", "fewer collectors"),
    ];
    let why = phrases.iter().fold(takeover.why.clone(), |why, (site, dealer)| why.replace(site, dealer));

    ReportedTakeover { why, ..takeover.clone() }
}

/// A finding of a site's health checks: what is wrong, what it means, and who must do what.
#[derive(PartialEq)]
pub(in crate::console) struct FindingOnPage {
    pub(in crate::console) is_problem: bool,
    pub(in crate::console) title: String,
    pub(in crate::console) meaning: String,
    /// Empty if nothing is to be done.
    pub(in crate::console) who: &'static str,
    pub(in crate::console) action: &'static str,
}

impl FindingOnPage {
    /// Rewords findings. Those with the same text appear once, because two checks notice an offline collector.
    pub(in crate::console) fn all(findings: &[ReportedFinding]) -> Vec<Self> {
        let mut all = Vec::new();
        for finding in findings.iter().map(Self::of) {
            if !all.contains(&finding) {
                all.push(finding);
            }
        }
        all
    }

    fn of(finding: &ReportedFinding) -> Self {
        let about =
            if finding.about.is_empty() { "the site" } else { finding.about.trim_start_matches("mailto:") };

        let known = finding.coded.clone().and_then(|mut coded| {
            let DealerText::Finding(title, meaning, remedy) = coded.dealer_text()? else { return None };
            coded.arguments.insert("about".to_owned(), about.to_owned());
            Some((fill(title, &coded)?, fill(meaning, &coded)?, remedy))
        });
        let (title, meaning, remedy) = known.unwrap_or_else(|| {
            let remedy =
                FindingRemedy::Customer("Follow the advice under Support in the collector's console.");
            (format!("A check of {about} has a finding"), without_commands(&finding.what), remedy)
        });

        let (who, action) = match remedy {
            FindingRemedy::Dealer(action) => ("You", action),
            FindingRemedy::Customer(action) => ("The customer's IT", action),
            FindingRemedy::Optional(action) => ("Optional, for the customer's IT", action),
            FindingRemedy::Nothing => ("", ""),
        };
        Self { is_problem: finding.state == "problem", title, meaning, who, action }
    }
}

/// Fills a template with the message's arguments. `None` if the site left one out.
fn fill(template: &str, coded: &CodedMessage) -> Option<String> {
    message::fill(template, &|name, form| {
        let value = coded.arguments.get(name)?.as_str();
        Some(match form {
            "time" if value.parse::<Millis>().is_ok() => quire_web::exact(value),
            "sentence" => without_commands(value),
            "actor" => message::actor::web_admin_user(value).unwrap_or(value).to_owned(),
            _ => value.to_owned(),
        })
    })
}

/// Ends each line before the first clause that names a command or a flag.
fn without_commands(text: &str) -> String {
    let lines: Vec<&str> = text.lines().filter_map(before_first_command).collect();

    match lines.join("\n").as_str() {
        "" if text.is_empty() => String::new(),
        "" => "The customer's IT can see the details in the collector's console.".to_owned(),
        kept => sentence(kept),
    }
}

/// The part of `line` before the first clause that names a command or a flag. `None` if that is its first clause.
fn before_first_command(line: &str) -> Option<&str> {
    let command_start = ["`quire", "`--", " --"].iter().filter_map(|marker| line.find(marker)).min();
    let Some(command_start) = command_start else { return Some(line) };

    let before = &line[..command_start];
    let clause_start =
        [": ", "; ", ". ", " ("].iter().filter_map(|separator| before.rfind(separator)).max()?;
    Some(&line[..clause_start])
}

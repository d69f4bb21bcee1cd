//! Turns stored audit entries, authors and sessions into text for pages.
//!
//! The audit log stores ids and RFC 3339 times, and JSON and CSV return them as stored. Pages reword an entry when
//! they show it, so old entries read like new ones.

use std::collections::BTreeMap;

use quire_admin::billing::checks::CheckKind;
use quire_admin::store::audit::AuditLine;
use quire_proto::job_type::JobType;
use quire_web::date;

/// The actions whose details contain a day or a time.
const ACTIONS_WITH_DATES: &[&str] = &[
    "alert.snooze",
    "customer.contract",
    "equipment.set",
    "install-link.create",
    "machine.change",
    "meter.remove",
    "meter.type",
    "site.move",
    "token.create",
];

/// `text (id)` without the id.
fn without_id(text: &str) -> &str {
    text.rsplit_once(" (").map_or(text, |(text, _)| text)
}

/// Who made an entry: a user, a token without its id, or a site's collector.
pub(crate) fn actor_words(actor: &str) -> String {
    match actor.split_once(' ') {
        Some(("token", name)) if name.ends_with(')') => format!("API token “{}”", without_id(name)),
        Some(("token", _)) => "API token without a name".to_owned(),
        Some(("cluster", _)) => "The site's collector".to_owned(),
        _ => actor.to_owned(),
    }
}

/// The site, customer, user or token that an entry is about.
pub(super) fn target_words(line: &AuditLine) -> String {
    if line.action == "login" || line.action.starts_with("token.") {
        actor_words(&line.target)
    } else {
        line.target.clone()
    }
}

/// Splits a detail such as `device ID: reset` into the id and the text after it.
fn leading_device(line: &AuditLine) -> Option<(&str, &str)> {
    if line.action.starts_with("job.") {
        return None;
    }

    let rest = line.detail.as_deref()?.strip_prefix("device ")?;
    let id_end = rest.find([' ', ':', ',']).unwrap_or(rest.len());
    Some(rest.split_at(id_end))
}

/// The words of an entry that may be device ids. Entries about supplies and contracts contain an id only if the device
/// has no serial number.
pub(super) fn device_ids(line: &AuditLine) -> Vec<&str> {
    let detail = line.detail.as_deref().unwrap_or_default();
    match line.action.as_str() {
        "device.adopt" | "supply.order" | "supply.undo-order" => detail.rsplit(' ').take(1).collect(),
        "equipment.set" | "equipment.import" => {
            detail.split("; ").filter_map(|edit| Some(edit.split_once(": ")?.0)).collect()
        }
        _ => leading_device(line).map(|(id, _)| id).into_iter().collect(),
    }
}

/// An entry's detail, as a page shows it. `names` has the names of its [`device_ids`].
pub(super) fn detail_words(line: &AuditLine, names: &BTreeMap<String, String>) -> String {
    let ids = device_ids(line);
    let device = ids.first().and_then(|id| names.get(*id)).map_or("A former device", String::as_str);
    let text = reword_detail(line, device);

    // Replace the remaining device ids by names, and format the dates.
    let has_dates = ACTIONS_WITH_DATES.contains(&line.action.as_str());
    let mut previous = "";
    let mut words = Vec::new();
    for word in text.split(' ') {
        let (bare, punctuation) = word.split_at(word.trim_end_matches([':', ',', ';']).len());
        let may_be_date = has_dates && ["on", "from", "until", "day", "expires"].contains(&previous);
        previous = word;

        let replacement = match names.get(bare) {
            Some(name) if ids.contains(&bare) => Some(name.clone()),
            _ if may_be_date => date_words(bare),
            _ => None,
        };
        words.push(format!("{}{punctuation}", replacement.as_deref().unwrap_or(bare)));
    }

    words.join(" ")
}

/// Rewords an entry's detail according to its action. `device` is the name of the device that it is about.
fn reword_detail(line: &AuditLine, device: &str) -> String {
    let action = line.action.as_str();
    let detail = line.detail.as_deref().unwrap_or_default();

    match (action, leading_device(line)) {
        ("bundle.download", _) => String::new(),
        ("sso.set", _) => sso_words(detail),
        ("login.failed", _) => capitalized(&detail.replace("TOTP", "two-step")),
        ("site.add", _) => detail.replacen("of ", "For ", 1),
        ("job.create" | "job.cancel", _) => {
            let kind = without_id(detail);
            capitalized(match JobType::from_word(kind) {
                // The label has the site's word for a collector.
                Some(JobType::Node) => JobType::Node.noun(),
                Some(known) => known.label(),
                None => kind,
            })
        }
        ("device.add", Some((_, rest))) => rest.replacen(", serial ", "", 1),
        ("device.adopt", _) => device.to_owned(),
        ("check.accept" | "check.reopen", Some((_, rest))) => {
            let kind = CheckKind::ALL.into_iter().find(|kind| rest.ends_with(kind.word()));
            match kind {
                Some(CheckKind::Replaced) if action == "check.accept" => format!("{device}: No replacement"),
                _ => format!("{device}: {}", kind.map_or("", CheckKind::label)),
            }
        }
        (_, Some((_, rest))) => format!("{device}{rest}"),
        _ if action.starts_with("alert.") => detail.split(": ").next().unwrap_or_default().to_owned(),
        _ if action.starts_with("equipment.") || ["company.set", "user.sso-connect"].contains(&action) => {
            detail.to_owned()
        }
        _ => capitalized(detail),
    }
}

/// Formats `word` for the page's time zone, if it is a time or a day.
fn date_words(word: &str) -> Option<String> {
    if !word.contains('-') {
        return None;
    }

    let zone = date::page_zone();
    [date::time(word, &zone), date::day(word, &zone)].into_iter().find(|text| !text.is_empty())
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// The settings of single sign-on, which are stored as JSON.
fn sso_words(json: &str) -> String {
    let settings: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let labels = [
        ("client_id", "Client ID"),
        ("role_claim", "role claim"),
        ("admin_value", "admins"),
        ("operator_value", "operators"),
        ("viewer_value", "viewers"),
        ("scopes", "scopes"),
        ("audiences", "audiences"),
    ];

    let mut parts = Vec::new();
    for (key, label) in labels {
        if let Some(value) = settings[key].as_str() {
            parts.push(format!("{label} {value}"));
        }
    }
    if settings["add_users"] == true {
        parts.push("adds users at their first login".to_owned());
    }

    parts.join(", ")
}

/// `Edge on Windows`, from a `User-Agent` header. An unknown one is shown as it is.
pub(super) fn browser_words(agent: &str) -> String {
    // The order matters: Edge's header also names Chrome and Safari, and Android's also names Linux.
    let browsers = [("Edg", "Edge"), ("Firefox/", "Firefox"), ("Chrome/", "Chrome"), ("Safari/", "Safari")];
    let systems = ["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"];

    let browser = browsers.iter().find(|(marker, _)| agent.contains(*marker));
    let system = systems.iter().find(|system| agent.contains(**system));
    match (browser, system) {
        (Some((_, browser)), Some(system)) => format!("{browser} on {system}"),
        _ => agent.to_owned(),
    }
}

//! Stored audit entries, authors and sessions in the words of pages.
//!
//! The audit log keeps ids and RFC 3339 times, which JSON and CSV return. Pages reword an entry when they show it, so old
//! entries read like new ones.

use std::collections::BTreeMap;

use quire_web::date;

use crate::billing::checks::CheckKind;
use crate::store::audit::AuditLine;

const JOBS: &[(&str, &str)] = &[
    ("sweep", "Search for devices"),
    ("read", "Read devices"),
    ("settings", "Change settings"),
    ("script", "Add a profile"),
    ("profile", "Stop or remove a profile"),
    ("bundle", "Make a support bundle"),
    ("service-mode", "Switch service mode"),
    ("segment", "Decide on a network"),
    ("device", "Edit a device"),
    ("identity", "Merge or separate devices"),
    ("address", "Change the Web Admin's address"),
    ("update", "Update the collectors"),
    ("node", "Drain or resume a collector"),
];

/// The actions whose details have a day or a time.
const DATED: &[&str] = &[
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

/// A user, a token without its id, or a site's collector.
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

/// The id with which a detail such as `device ID: reset` begins, and what follows it.
fn leading_device(line: &AuditLine) -> Option<(&str, &str)> {
    let rest =
        line.detail.as_deref()?.strip_prefix("device ").filter(|_| !line.action.starts_with("job."))?;
    Some(rest.split_at(rest.find([' ', ':', ',']).unwrap_or(rest.len())))
}

/// The words of an entry that may be ids of devices. Supplies and contracts have one only for want of a serial number.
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

/// An entry's detail. `names` has the names of its [`device_ids`].
pub(super) fn detail_words(line: &AuditLine, names: &BTreeMap<String, String>) -> String {
    let (action, detail, ids) =
        (line.action.as_str(), line.detail.as_deref().unwrap_or_default(), device_ids(line));
    let device = ids.first().and_then(|id| names.get(*id)).map_or("A former device", String::as_str);
    let text = match (action, leading_device(line)) {
        ("bundle.download", _) => String::new(),
        ("sso.set", _) => sso_words(detail),
        ("login.failed", _) => capitalized(&detail.replace("TOTP", "two-step")),
        ("site.add", _) => detail.replacen("of ", "For ", 1),
        ("job.create" | "job.cancel", _) => {
            let kind = without_id(detail);
            capitalized(JOBS.iter().find(|job| job.0 == kind).map_or(kind, |job| job.1))
        }
        ("device.add", Some((_, rest))) => rest.replacen(", serial ", "", 1),
        ("device.adopt", _) => device.to_owned(),
        ("check.accept" | "check.reopen", Some((_, rest))) => {
            let kind = CheckKind::ALL.into_iter().find(|kind| rest.ends_with(kind.word()));
            format!("{device}: {}", kind.map_or("", CheckKind::label))
        }
        (_, Some((_, rest))) => format!("{device}{rest}"),
        _ if action.starts_with("alert.") => detail.split(": ").next().unwrap_or_default().to_owned(),
        _ if action.starts_with("equipment.") || ["company.set", "user.sso-connect"].contains(&action) => {
            detail.to_owned()
        }
        _ => capitalized(detail),
    };
    let mut previous = "";
    let words = text.split(' ').map(|word| {
        let (bare, marks) = word.split_at(word.trim_end_matches([':', ',', ';']).len());
        let may_be_date =
            DATED.contains(&action) && ["on", "from", "until", "day", "expires"].contains(&previous);
        previous = word;
        let name = names.get(bare).filter(|_| ids.contains(&bare)).cloned();
        let shown = name.or_else(|| date_words(bare).filter(|_| may_be_date));
        format!("{}{marks}", shown.as_deref().unwrap_or(bare))
    });
    words.collect::<Vec<_>>().join(" ")
}

fn date_words(word: &str) -> Option<String> {
    let zone = date::page_zone();
    [date::time(word, &zone), date::day(word, &zone)]
        .into_iter()
        .find(|text| !text.is_empty() && word.contains('-'))
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// The settings of single sign-on, which are stored as JSON.
fn sso_words(json: &str) -> String {
    let settings: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let texts = [
        ("client_id", "Client ID"),
        ("role_claim", "role claim"),
        ("admin_value", "admins"),
        ("operator_value", "operators"),
        ("viewer_value", "viewers"),
    ];
    let texts =
        texts.into_iter().filter_map(|(key, label)| Some(format!("{label} {}", settings[key].as_str()?)));
    let adds = (settings["add_users"] == true).then(|| "adds users at their first login".to_owned());
    texts.chain(adds).collect::<Vec<_>>().join(", ")
}

/// `Edge on Windows`, from a `User-Agent` header. An unknown one is shown as it is.
pub(super) fn browser_words(agent: &str) -> String {
    // In this order: Edge also names Chrome and Safari, and Android also Linux.
    let browsers = [("Edg", "Edge"), ("Firefox/", "Firefox"), ("Chrome/", "Chrome"), ("Safari/", "Safari")];
    let systems = ["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"];
    match (browsers.iter().find(|it| agent.contains(it.0)), systems.iter().find(|it| agent.contains(**it))) {
        (Some((_, browser)), Some(system)) => format!("{browser} on {system}"),
        _ => agent.to_owned(),
    }
}

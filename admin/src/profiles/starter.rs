//! The profile with which the editor begins: it matches one model, and sets nothing yet.

use quire_proto::reading::Facts;
use quire_proto::text::sanitize;

use crate::profiles::objects::short_oid;

/// Length limit of a profile's name.
const MAX_NAME_CHARS: usize = 40;
/// Above that of the built-in and the learned profiles, whose values the new one is meant to correct.
const PRIORITY: u32 = 20;

const HINTS: &str = r##"
// For a counter in SNMP, add a line to the header above:
//   //! mono: E.99999.2.1.0 + E.99999.2.2.0
//
// For a counter on a web page, write code:
//   let rows = html(page("/usage.html").html).rows("tr");
//   for row in rows {
//     if row.len() == 2 && means(row[0], "total") {
//       meter("total", count(row[1]), "/usage.html");
//     }
//   }
//
// Behind a login form, list the requests in the header:
//   //! allow: GET /
//   //! allow: GET /login
//   //! login: POST /login
//   //! logout: GET /logout
// and take the rows from the page after a click:
//   login();
//   let rows = html(click("#counters").html).rows("tr");
"##;

/// A valid profile for the model of a printer.
pub fn starting_profile(facts: &Facts) -> String {
    let name = profile_name(facts);
    format!(
        "//! name: {name}\n//! version: 1\n//! match: {}\n//! priority: {PRIORITY}\n{HINTS}",
        match_rule(facts)
    )
}

/// The vendor and the model, such as `acme-c1`. It is never a vendor alone, which would replace that vendor's built-in profile.
fn profile_name(facts: &Facts) -> String {
    let stem =
        |text: &Option<String>| quire_web::file_stem(&[text.as_deref().unwrap_or_default()]).to_lowercase();
    let vendor = stem(&facts.vendor);
    let model = stem(&facts.model);

    let name = if model.starts_with(&vendor) { model } else { format!("{vendor}-{model}") };
    let name: String = name.chars().take(MAX_NAME_CHARS).collect();
    let name = name.trim_matches('-');
    if name.contains('-') { name.to_owned() } else { format!("my-{name:.29}-printer").replace("--", "-") }
}

/// Names the model too, because many models of a vendor share one sysObjectID.
fn match_rule(facts: &Facts) -> String {
    let model = sanitize(facts.model.as_deref().unwrap_or_default());
    // In a rule, `and` begins the next term.
    let model = model.split(" and ").next().unwrap_or_default().trim();
    let is_in_descr =
        facts.sys_descr.as_ref().is_some_and(|descr| descr.to_lowercase().contains(&model.to_lowercase()));
    let by_model = format!("{} {model}", if is_in_descr { "descr" } else { "device-descr" });

    match (&facts.sys_object_id, model) {
        (Some(oid), "") => format!("object-id {}", short_oid(&oid.to_string())),
        (Some(oid), _) => format!("object-id {} and {by_model}", short_oid(&oid.to_string())),
        (None, "") => "descr MODEL".to_owned(),
        (None, _) => by_model,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(vendor: &str, model: &str, descr: &str, object_id: &str) -> (String, String) {
        let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        let facts = Facts {
            vendor: text(vendor),
            model: text(model),
            sys_descr: text(descr),
            sys_object_id: object_id.parse().ok(),
            ..Facts::default()
        };
        (profile_name(&facts), match_rule(&facts))
    }

    #[test]
    fn starting_profile_matches_one_model_and_never_takes_a_built_in_name() {
        let id = "1.3.6.1.4.1.11.2";
        for (given, name, rule) in [
            (
                header("HP", "HP M605", "HP ETHERNET", id),
                "hp-m605",
                "object-id E.11.2 and device-descr HP M605",
            ),
            (header("Acme", "C1/X", "acme c1/x v2", id), "acme-c1x", "object-id E.11.2 and descr C1/X"),
            (header("HP", "", "", id), "my-hp-printer", "object-id E.11.2"),
            (header("", "Print and\nScan and Co", "", ""), "print-andscan-and-co", "device-descr Print"),
            (header("", "", "", ""), "my-printer", "descr MODEL"),
        ] {
            assert_eq!(given, (name.to_owned(), rule.to_owned()));
        }
        assert_eq!(header("Acme", &"x".repeat(90), "", id).0.len(), MAX_NAME_CHARS);
    }
}

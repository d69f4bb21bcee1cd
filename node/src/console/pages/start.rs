//! The short form that adds networks and an SNMP community. It has its own page, and is step one of "Get started".
//!
//! A pasted table of networks is shown in a preview first. The form only adds to the settings, or renames networks.
//! Everything else is changed on the settings page.

use std::collections::BTreeSet;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Form, State};
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse as _;
use ipnet::IpNet;
use quire_cluster::{PutSettingsError, SettingsChange, SettingsError, SettingsOrigin, clock};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::settings::{NetworkImport, Settings};
use quire_coordinator::store::settings_text;
use quire_proto::id::Millis;
use quire_proto::input::MAX_LABEL_CHARS;
use quire_proto::store::AddressOutcome;
use quire_web::routing::get;
use quire_web::{FormError, JsonRow, Notice, settings_form};
use zeroize::Zeroizing;

use super::{ListQuery, Operator, PageHeader, PageResult, field_values, networks, render_form, sentence};
use crate::console::objects::{NetworkObject, StatusObject};
use crate::console::{ConsoleState, devices};
use crate::routes;

/// The most devices that "Get started" shows.
const MAX_DEVICES: usize = 10;
/// The most networks with rejected logins that "Get started" shows.
const MAX_NETWORKS: usize = 3;

/// The networks of RFC 1918.
const PRIVATE_NETWORKS: [&str; 3] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    let form = || {
        let limited = get(show).post(add).route_layer(axum::middleware::from_fn(settings_form::limit_work));
        limited.layer(DefaultBodyLimit::max(settings_form::MAX_FORM_BYTES))
    };
    Router::new().route("/start", form()).route("/segments/add", form())
}

/// What the admin entered.
#[derive(Default)]
struct NetworkForm {
    /// The selected networks of this node.
    selected: Vec<String>,
    /// "All private networks" is selected.
    all_private: bool,
    /// The networks whose size the admin has confirmed.
    confirmed: Vec<String>,
    /// The networks that were refused for their size, which the form then offers to confirm.
    too_large: Vec<String>,
    /// The text of the field "Other networks".
    typed: String,
    /// For the typed networks that have no name or location.
    name: String,
    location: String,
    community: Zeroizing<String>,
    port: String,
    /// The sources of hints to turn on. A hint, such as an SNMP trap, reveals a new printer between sweeps.
    hints: Vec<String>,
    /// The comparison of `typed` with the settings, while it is shown.
    preview: Option<NetworkImport>,
    /// The community, port and hints were saved before the preview was shown (see [`save_options`]).
    has_saved_options: bool,
}

impl NetworkForm {
    /// Whether any option was entered: a community, a port or a source of hints.
    fn has_options(&self) -> bool {
        !self.community.is_empty() || !self.port.is_empty() || !self.hints.is_empty()
    }

    /// The items of `segments` for the selected networks and the typed ones.
    fn segment_items(&self, import: &NetworkImport) -> Vec<String> {
        let [largest, smaller @ ..] = PRIVATE_NETWORKS;
        let mut confirmed = BTreeSet::from_iter(self.confirmed.iter().map(String::as_str));
        let mut plain = Vec::from_iter(self.selected.iter().map(String::as_str));
        if self.all_private {
            confirmed.insert(largest);
            plain.extend(smaller);
        }

        let typed =
            import.networks.iter().map(|(label, _)| label.network.as_str()).zip(import.segment_items());
        let mut items =
            Vec::from_iter(plain.into_iter().map(|network| (network, quoted(network))).chain(typed));
        // The settings would refuse a second item for the same network, which lacks the confirmation.
        items.retain(|(network, _)| !confirmed.contains(network));

        let confirm = |network: &&str| format!("{{ prefix = {}, confirm_large = true }}", quoted(network));
        items.into_iter().map(|(_, item)| item).chain(confirmed.iter().map(confirm)).collect()
    }

    /// The field whose name or location is too long.
    fn overlong_label(&self) -> Option<&'static str> {
        let labels = [("name", &self.name), ("location", &self.location)];
        labels.into_iter().find(|(_, text)| text.chars().count() > MAX_LABEL_CHARS).map(|(field, _)| field)
    }

    fn has_hint(&self, source: &str) -> bool {
        self.hints.iter().any(|selected| selected == source)
    }
}

/// A network that this node is connected to.
struct OwnNetwork {
    prefix: String,
    label: String,
    selected: bool,
}

#[derive(Template)]
#[template(path = "start.html")]
struct StartPage {
    head: PageHeader,
    now: Millis,
    /// This is "Get started", which has further steps after the form.
    guided: bool,
    own: Vec<OwnNetwork>,
    /// The sources of hints that are off, as values and labels.
    hint_offers: Vec<(&'static str, &'static str)>,
    fields: NetworkForm,
    error: String,
    has_networks: bool,
    /// Settings exist, so an empty community field means the saved credentials instead of "public".
    has_credentials: bool,
    status: JsonRow,
    devices: Vec<JsonRow>,
    /// The first networks in which logins were rejected.
    rejecting: Vec<NetworkObject>,
}

/// Returns the IPv4 networks among `links` that can hold printers, in numeric order. IPv6 links are too large to
/// sweep.
fn own_networks(links: Vec<IpNet>, selected: &[String]) -> Vec<OwnNetwork> {
    let usable = |link: &IpNet| matches!(link, IpNet::V4(net) if net.prefix_len() <= 30 && !net.addr().is_link_local());
    let offer = |link: IpNet| {
        let prefix = link.to_string();
        let hosts = (1u64 << (32 - link.prefix_len())) - 2;
        let label = format!("{prefix} ({} addresses)", quire_web::grouped(&hosts));
        OwnNetwork { selected: selected.contains(&prefix), prefix, label }
    };

    links.into_iter().filter(usable).collect::<BTreeSet<_>>().into_iter().map(offer).collect()
}

fn render(
    state: &ConsoleState,
    head: PageHeader,
    uri: &Uri,
    fields: NetworkForm,
    error: FormError,
) -> PageResult {
    let devices = devices::first_devices(&state.cluster.view(), MAX_DEVICES)?;
    let settings = state.cluster.settings().ok().flatten();
    let status = if error.text.is_empty() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
    let (mut rejecting, _) = NetworkObject::list(&state.cluster, MAX_NETWORKS)?;
    rejecting
        .retain(|network| network.last_sweep.iter().any(|reported| reported.is(AddressOutcome::Rejected)));

    // Only the sources of hints that are not on yet are offered.
    let sources = settings.as_ref().map(|settings| settings.discovery.hints.words()).unwrap_or_default();
    let mut hint_offers = settings_form::HINT_SOURCES.to_vec();
    hint_offers.retain(|(source, _)| !sources.contains(source));

    let page = StartPage {
        hint_offers,
        head,
        now: clock::now(),
        guided: uri.path() == "/start",
        own: own_networks(routes::lans(), &fields.selected),
        fields,
        error: error.text,
        has_networks: networks::has_networks(state),
        has_credentials: settings.is_some(),
        status: JsonRow::of(&StatusObject::of(&state.cluster)?),
        devices: devices.iter().map(JsonRow::of).collect(),
        rejecting,
    };
    Ok((status, render_form(&page, error.field.as_deref())).into_response())
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    uri: Uri,
    ListQuery(query): ListQuery,
) -> PageResult {
    let [typed, name, location] = ["networks", "name", "location"].map(|key| query.value(key).to_owned());
    let fields = NetworkForm { typed, name, location, ..NetworkForm::default() };
    render(&state, head, &uri, fields, FormError::default())
}

async fn add(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    uri: Uri,
    Form(posted): Form<Vec<(String, String)>>,
) -> PageResult {
    let first_value = |name| field_values(&posted, name).next().unwrap_or_default();
    let mut fields = NetworkForm {
        selected: field_values(&posted, "own").map(str::to_owned).collect(),
        all_private: !first_value("private").is_empty(),
        confirmed: field_values(&posted, "large").map(str::to_owned).collect(),
        // Tabs are not trimmed, because a pasted table may begin with an empty cell.
        typed: first_value("networks").trim_matches(['\r', '\n', ' ']).to_owned(),
        name: first_value("name").trim().to_owned(),
        location: first_value("location").trim().to_owned(),
        community: first_value("community").trim().to_owned().into(),
        port: first_value("port").trim().to_owned(),
        hints: field_values(&posted, "hints").map(str::to_owned).collect(),
        ..NetworkForm::default()
    };

    if let Some(field) = fields.overlong_label() {
        let error = FormError::new(field, format!("The {field} has more than {MAX_LABEL_CHARS} characters."));
        return render(&state, head, &uri, fields, error);
    }

    let stored = settings_text::toml(&state.cluster.view())?;
    let import = match NetworkImport::of_text(&fields.typed, &stored) {
        Ok(import) => import.with_default_label(&fields.name, &fields.location),
        Err(why) => {
            let error = FormError::new("networks", format!("Other networks: {why}."));
            return render(&state, head, &uri, fields, error);
        }
    };
    if import.needs_preview() && first_value("previewed") != import.fingerprint() {
        let saved = save_options(&state, &mut fields, &caller.by).await;
        fields.has_saved_options = saved == Ok(true);
        fields.preview = Some(import);
        return render(&state, head, &uri, fields, saved.err().unwrap_or_default());
    }

    let segments = fields.segment_items(&import);
    // Options may be saved without a network only if the settings already have one.
    if segments.is_empty() && !(fields.has_options() && networks::has_networks(&state)) {
        let error = FormError::new("networks", "Select or enter at least one network.");
        return render(&state, head, &uri, fields, error);
    }

    match apply(&state, &mut fields, &segments, &caller.by).await {
        Ok(notice) => Ok(notice.redirect(if uri.path() == "/start" { "/start" } else { "/segments" })),
        Err(error) => render(&state, head, &uri, fields, error),
    }
}

/// Saves the options, and returns whether there were any. The preview's form cannot pass them on, because no page may
/// contain a secret.
async fn save_options(state: &ConsoleState, fields: &mut NetworkForm, by: &str) -> Result<bool, FormError> {
    if !fields.has_options() {
        return Ok(false);
    }
    apply(state, fields, &[], by).await.map(|_| true)
}

/// Merges the form into the settings. Records in `fields` which networks were refused for their size.
async fn apply(
    state: &ConsoleState,
    fields: &mut NetworkForm,
    segments: &[String],
    by: &str,
) -> Result<Notice, FormError> {
    let current = state.cluster.settings().map_err(|error| sentence(&error.to_string()))?;
    let text = settings_to_merge(fields, segments, current.as_deref(), networks::has_networks(state))?;
    let change = SettingsChange { merge: true, ..SettingsChange::new(&text, by, SettingsOrigin::Site) };

    match state.cluster.change_settings(change, LONG_COMMIT_TIMEOUT).await {
        Ok(outcome) if !outcome.warnings.is_empty() => {
            let warnings: Vec<String> = outcome.warnings.iter().map(|warning| sentence(warning)).collect();
            Ok(Notice::warning(format!("Saved. {}", warnings.join(" "))))
        }
        Ok(outcome) if outcome.changes.is_empty() => {
            Ok(Notice::success("The settings have all of this already."))
        }
        Ok(_) => Ok(Notice::success("Saved. Printers appear as they answer.")),
        // Line numbers would refer to a text that the admin never saw.
        Err(PutSettingsError::Settings(SettingsError::Bad(bad))) => {
            let too_large = bad.problems.iter().filter_map(|problem| unconfirmed_size(&problem.reason));
            fields.too_large = too_large.map(|(network, _)| network.to_owned()).collect();

            let reasons: Vec<String> =
                bad.problems.iter().map(|problem| in_page_words(&problem.reason)).collect();
            let is_community = bad.problems.iter().all(|problem| problem.key.starts_with("snmp"));
            Err(FormError::new(if is_community { "community" } else { "networks" }, reasons.join(" ")))
        }
        Err(error) => Err(sentence(&error.to_string()).into()),
    }
}

/// Rewords why the settings were refused, without the advice that only fits a settings file.
fn in_page_words(reason: &str) -> String {
    match unconfirmed_size(reason) {
        Some((network, addresses)) => {
            let addresses = quire_web::grouped(&addresses);
            format!(
                "{network} has {addresses} addresses. Confirm its size below, or enter a smaller network."
            )
        }
        None => sentence(reason),
    }
}

/// The network and the number of its addresses, if it was refused for its size.
fn unconfirmed_size(reason: &str) -> Option<(&str, u64)> {
    // The reason reads "NETWORK holds N addresses: write { prefix = ..., confirm_large = true } if you mean it".
    let (network, rest) = reason.split_once(" holds ").filter(|_| reason.contains("confirm_large"))?;
    Some((network, rest.split(' ').next()?.parse().ok()?))
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Builds the TOML text to merge into the `current` settings. `segments` are TOML values.
fn settings_to_merge(
    fields: &NetworkForm,
    segments: &[String],
    current: Option<&Settings>,
    has_networks: bool,
) -> Result<Zeroizing<String>, FormError> {
    let mut text = Zeroizing::new("[discovery]\n".to_owned());
    if !segments.is_empty() {
        text.push_str(&quire_coordinator::settings::segments_key(segments));
    }
    if !fields.port.is_empty() {
        let port = fields.port.parse::<std::num::NonZeroU16>();
        let port = port.map_err(|_| FormError::new("port", "The SNMP port must be from 1 to 65535."))?;
        text.push_str(&format!("port = {port}\n"));
    }
    if !fields.hints.is_empty() {
        let sources: Vec<String> = fields.hints.iter().map(|source| quoted(source)).collect();
        text.push_str(&format!("hints = [{}]\n", sources.join(", ")));
    }

    if fields.community.is_empty() {
        return Ok(text);
    }

    // Known printers may depend on the default community, which applies only while the settings name no other.
    let defaults = Settings::default().snmp;
    let keeps_default = has_networks && current.is_some_and(|settings| settings.snmp == defaults);
    let default = (keeps_default && *fields.community != "public").then_some("public");

    for community in default.into_iter().chain([fields.community.as_str()]) {
        // Older printers speak only version 1.
        for version in ["2c", "1"] {
            text.push_str(&format!(
                "\n[[snmp]]\nversion = \"{version}\"\ncommunity = {}\n",
                quoted(community)
            ));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn add_network_form_offers_only_the_nodes_own_subnets_that_can_be_swept() {
        let links =
            ["10.1.10.0/24", "fd00::/64", "169.254.0.0/16", "10.1.2.0/23", "10.9.9.9/32", "10.1.10.0/24"];
        let offered =
            own_networks(links.map(|link| link.parse().unwrap()).into(), &["10.1.10.0/24".to_owned()]);

        let offered: Vec<_> = offered.iter().map(|own| (own.label.as_str(), own.selected)).collect();
        assert_eq!(offered, [("10.1.2.0/23 (510 addresses)", false), ("10.1.10.0/24 (254 addresses)", true)]);
    }

    #[test]
    fn add_network_form_keeps_the_default_community_before_the_new_one_if_it_is_in_use() {
        let community = "a\"b\\\n[http]";
        let fields = NetworkForm { community: community.to_owned().into(), ..NetworkForm::default() };
        let communities = |current: Option<&Settings>| {
            let text =
                settings_to_merge(&fields, &[quoted("10.2.0.0/24")], current, current.is_some()).unwrap();
            assert!(text.contains("10.2.0.0/24"), "{}", *text);
            let parsed: toml::Table = text.parse().unwrap();
            let entries = parsed["snmp"].as_array().unwrap().iter();
            entries.map(|entry| entry["community"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };

        assert_eq!(communities(None), [community; 2]);
        let in_use = Settings::parse("[discovery]\nsegments = [\"10.1.0.0/24\"]\n").unwrap();
        assert_eq!(communities(Some(&in_use)), ["public", "public", community, community]);
    }
}

//! The form of a destination, and its buttons.

use askama::Template;
use axum::extract::{Form, Path, Query};
use quire_admin::delivery::destinations::{
    DeliveryTopic, DestinationChange, DestinationKind, DestinationLine, destination, remove_destination,
    save_destination,
};
use quire_admin::delivery::feed_settings::{FeedChange, FeedSettings};
use quire_admin::delivery::log::{DeliveryState, retry_deliveries, test_destination};
use quire_admin::export::feed::parse_max_age;
use quire_admin::export::{CsvDelimiter, ExportFormat, layouts};
use quire_admin::model::ActionError;
use quire_admin::model::choice::{parse_choice, word_of};
use quire_web::Notice;
use serde::Deserialize;

use crate::console::delivery::LIST_HREF;
use crate::console::exports::layout_choices;
use crate::console::manage::rights::{PostedFields, RightsFields, field};
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/notifications/new", RouteAccess::Admin, show_new)
        .post("/notifications/new", RouteAccess::Admin, add)
        .get("/notifications/destinations/{destination}", RouteAccess::Admin, show)
        .post("/notifications/destinations/{destination}", RouteAccess::Admin, change)
        .post("/notifications/destinations/{destination}/test", RouteAccess::Admin, test)
        .post("/notifications/destinations/{destination}/retry", RouteAccess::Admin, retry)
        .post("/notifications/destinations/{destination}/remove", RouteAccess::Admin, remove)
}

#[derive(Template)]
#[template(path = "delivery/destination.html")]
struct DestinationPage {
    frame: PageFrame,
    /// `None` for a new destination.
    existing: Option<DestinationLine>,
    fields: PostedFields,
    rights: RightsFields,
    layouts: Vec<(String, String)>,
    /// The names of the rules that it can choose.
    rules: Vec<String>,
    /// The choices of when alerts are sent.
    times: Vec<(String, String)>,
    zone: String,
    problem: String,
}

impl DestinationPage {
    const KINDS: [(&str, &str); 3] =
        [("mail", "Mail"), ("webhook", "Webhook"), ("folder", "Folder on the server (only meters)")];
    const PAYLOADS: [(&str, &str); 4] = [
        ("", "Recognise it by the URL"),
        ("slack", "Slack"),
        ("teams", "Microsoft Teams"),
        ("json", "Another program (signed JSON or file)"),
    ];
    const SEVERITIES: [(&str, &str); 4] = [
        ("", "All alerts, or only the rules below"),
        ("critical", "Critical alerts"),
        ("warning", "Warnings and critical alerts"),
        ("info", "All alerts"),
    ];
    const TOPICS: [(&str, &str); 4] = [
        ("alerts", "Alerts"),
        ("bills", "Bills, when a period becomes final"),
        ("meters", "Meters, on a schedule"),
        ("statements", "Statements, for a customer"),
    ];

    async fn new(
        caller: &AdminCaller,
        existing: Option<DestinationLine>,
        fields: PostedFields,
    ) -> Result<Self, PageError> {
        let daily = (0..24).map(|hour| (hour.to_string(), format!("Daily digest at {hour:02}:00")));
        let choice = existing.as_ref().map(|line| line.choice.clone()).unwrap_or_default();
        Ok(DestinationPage {
            frame: caller.frame(),
            rules: choice.choosable_rules(&caller.store).await?,
            existing,
            rights: RightsFields::posted(caller, &fields).await?,
            fields,
            layouts: layout_choices(&layouts::layouts(&caller.store).await?),
            times: [(String::new(), "At once".to_owned())].into_iter().chain(daily).collect(),
            zone: caller.store.zone().iana_name().unwrap_or("the server's time zone").to_owned(),
            problem: String::new(),
        })
    }

    fn hours(&self) -> Vec<(u8, String)> {
        (0..24).map(|hour| (hour, format!("{hour:02}:00"))).collect()
    }

    fn value(&self, name: &str) -> &str {
        field(&self.fields, name)
    }

    fn chosen_rules(&self) -> Vec<String> {
        self.fields.iter().filter(|(key, _)| key == "rule").map(|(_, name)| name.clone()).collect()
    }

    fn is_chosen(&self, rule: &str) -> bool {
        self.fields.iter().any(|(key, name)| key == "rule" && name.eq_ignore_ascii_case(rule))
    }

    /// The change that the form describes. The form has the fields of all kinds and topics; only those of the chosen
    /// ones count.
    fn change(&self) -> Result<DestinationChange, ActionError> {
        let text = |name: &str| self.value(name).to_owned();
        // Empty fields keep the stored secrets.
        let secret = |name: &str| Some(text(name)).filter(|text| !text.is_empty() || self.existing.is_none());
        let customers = self.fields.iter().filter(|(key, _)| key == "customer").map(|(_, name)| name.clone());

        let mut change = DestinationChange {
            name: Some(text("name")),
            customers: Some(customers.collect()),
            all_customers: Some(self.rights.all_customers),
            sends: parse_choice("sends", self.value("sends"))?,
            ..DestinationChange::default()
        };

        match parse_choice("kind", self.value("kind"))?.unwrap_or_default() {
            DestinationKind::Folder => change.folder = Some(text("folder")),
            DestinationKind::Mail => change.mail = Some(vec![text("mail")]),
            DestinationKind::Webhook => {
                change.url = secret("url");
                change.secret = secret("secret").filter(|text| !text.is_empty());
                change.payload = parse_choice("payload", self.value("payload"))?;
            }
        }

        if change.sends == Some(DeliveryTopic::Meters) {
            let max_age_days = Some(parse_max_age(self.value("max_age_days"))?);
            change.feed =
                FeedChange { day: Some(text("day")), hour: self.value("hour").parse().ok(), max_age_days };
        }
        if change.sends.unwrap_or_default() != DeliveryTopic::Alerts {
            change.format = parse_choice("format", self.value("format"))?;
            change.delimiter = parse_choice("delimiter", self.value("delimiter"))?;
            change.layout = Some(text("layout"));
        } else {
            change.cleared = Some(!self.value("cleared").is_empty());
            change.severity = Some(text("severity"));
            change.rules = Some(self.chosen_rules());
            change.grouped = Some(!self.value("grouped").is_empty());
            change.digest_hour = self.value("digest_hour").parse().ok();
            change.digest = Some(change.digest_hour.is_some());
        }
        Ok(change)
    }

    async fn save(self, caller: &AdminCaller) -> FormResult {
        let id = self.existing.as_ref().map(|line| line.id.clone());
        let saved = match self.change() {
            Ok(change) => save_destination(&caller.store, id.as_deref(), &change).await,
            Err(error) => Err(error),
        };

        match saved {
            Ok(line) => {
                let text = format!("Saved {}: {} to {}.", line.name, line.summary(), line.address);
                Ok(Notice::success(text).redirect(LIST_HREF))
            }
            Err(error) => render_again(error, |problem| DestinationPage { problem, ..self }),
        }
    }
}

/// The form fields that describe a destination, as the form would post them.
fn fields_of(line: &DestinationLine) -> PostedFields {
    let flag = |is_set: bool| if is_set { "true".to_owned() } else { String::new() };
    let feed = line.feed.clone().unwrap_or_default();
    let fields = [
        ("day", feed.day),
        ("hour", feed.hour.to_string()),
        ("max_age_days", feed.max_age_days.to_string()),
        ("folder", line.address.clone()),
        ("name", line.name.clone()),
        ("kind", word_of(&line.kind)),
        ("payload", line.payload.as_ref().map(word_of).unwrap_or_default()),
        ("mail", line.address.clone()),
        ("sends", word_of(&line.sends)),
        ("cleared", flag(line.cleared)),
        ("severity", line.choice.severity.map(|least| least.to_string()).unwrap_or_default()),
        ("grouped", flag(line.choice.grouped)),
        ("digest_hour", line.digest_hour.map(|hour| hour.to_string()).unwrap_or_default()),
        ("format", word_of(&line.format)),
        ("layout", line.layout.clone().unwrap_or_default()),
        ("delimiter", line.delimiter.as_ref().map(word_of).unwrap_or_default()),
        ("all_customers", flag(line.granted.all_customers)),
    ];
    let customers = line.granted.customers.iter().map(|name| ("customer", name.clone()));
    let rules = line.choice.rules.iter().map(|name| ("rule", name.clone()));
    fields.into_iter().chain(customers).chain(rules).map(|(name, value)| (name.to_owned(), value)).collect()
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NewQuery {
    sends: String,
    customer: String,
}

async fn show_new(caller: AdminCaller, Query(query): Query<NewQuery>) -> FormResult {
    let sends = parse_choice("sends", &query.sends)?.unwrap_or_default();
    let mut line = DestinationLine::empty(sends);
    line.format = if sends == DeliveryTopic::Meters { ExportFormat::Csv } else { ExportFormat::Xlsx };

    if !query.customer.is_empty() {
        line.granted.customers.push(caller.store.customer(&query.customer).await?.name);
    } else if sends == DeliveryTopic::Meters && caller.store.is_unrestricted() {
        line.granted.all_customers = true;
    } else if let [only] = caller.store.customers().await?.as_slice() {
        line.granted.customers.push(only.name.clone());
    }

    render(&DestinationPage::new(&caller, None, fields_of(&line)).await?)
}

async fn add(caller: AdminCaller, Form(fields): Form<PostedFields>) -> FormResult {
    DestinationPage::new(&caller, None, fields).await?.save(&caller).await
}

async fn show(caller: AdminCaller, Path(id_or_name): Path<String>) -> FormResult {
    let line = destination(&caller.store, &id_or_name).await?;
    let fields = fields_of(&line);
    render(&DestinationPage::new(&caller, Some(line), fields).await?)
}

async fn change(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
    Form(fields): Form<PostedFields>,
) -> FormResult {
    let line = destination(&caller.store, &id_or_name).await?;
    DestinationPage::new(&caller, Some(line), fields).await?.save(&caller).await
}

async fn test(caller: AdminCaller, Path(id_or_name): Path<String>) -> FormResult {
    let line = match test_destination(&caller.store, &id_or_name).await {
        Ok(line) => line,
        Err(error) => return refuse_at(LIST_HREF, error),
    };

    let notice = match line.state {
        DeliveryState::Sent => match &line.error {
            None => Notice::success(format!("The test message to {} was accepted.", line.destination)),
            Some(why) => Notice::warning(sentence(why)),
        },
        DeliveryState::Failed => {
            Notice::error(sentence(&format!("the test failed: {}", line.error.unwrap_or_default())))
        }
        DeliveryState::Pending => {
            Notice::warning("There is no answer yet. The delivery log will show the result.")
        }
    };
    Ok(notice.redirect(LIST_HREF))
}

#[derive(Deserialize)]
struct RetryForm {
    delivery: Option<i64>,
}

async fn retry(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
    Form(form): Form<RetryForm>,
) -> FormResult {
    let notice = match retry_deliveries(&caller.store, &id_or_name, form.delivery).await? {
        0 => Notice::warning("There is nothing to send again."),
        count => {
            Notice::success(format!("Queued {} to be sent at once.", quire_web::counted(&count, "message")))
        }
    };
    Ok(notice.redirect("/notifications/log"))
}

async fn remove(caller: AdminCaller, Path(id_or_name): Path<String>) -> FormResult {
    let name = remove_destination(&caller.store, &id_or_name).await?;
    Ok(Notice::success(format!("Removed the destination {name}.")).redirect(LIST_HREF))
}

//! The content of messages. It is read from the database when the message is sent.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;
use quire_proto::text::leading_count;
use quire_web::date;
use quire_web::outgoing::chat::{WebhookPayload, entries_that_fit};
use quire_web::outgoing::mail::{LOSS_HAS_GROWN, subject_with_printers};
use quire_web::outgoing::many_alerts::{MAX_IN_FULL, are_still_arriving, short_list};
use serde_json::{Value, json};

use crate::alerts::dealer::{BILLING_ON_HOLD, FINDINGS_CAUSE};
use crate::alerts::{for_dealer, ordered_sql, who_acts};
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::usage::UsageLine;
use crate::database::{AdminStoreError, uint};
use crate::delivery::destinations::{DestinationKind, DestinationLine};
use crate::delivery::feed::feed_message;
use crate::delivery::outgoing::{MAX_ATTACHMENT_BYTES, MessageFile, OutgoingMessage};
use crate::delivery::statement::{STATEMENT_COLUMNS, statement_text};
use crate::export::ExportFormat;
use crate::export::spool::{export_usage, export_with_names, file_name};
use crate::list::ManagedFilter;
use crate::model::href::{device_href, percent_encode, site_href};
use crate::model::period::Month;
use crate::model::{DeliveryKind, format_time};
use crate::secret;
use crate::store::AdminStore;
use crate::store::delivery_queue::{GROWN_EVENT, covers_sql};

/// Alerts in one mail or one digest; more go into the next.
const MAX_ALERTS_PER_MESSAGE: i64 = 500;

/// The SQL condition that delivery `q` can be sent at `$1`. It waits while its site's masked fields are being erased.
macro_rules! due_sql {
    () => {
        "q.state = 'pending' AND q.due_ms <= $1 AND NOT EXISTS
             (SELECT 1 FROM privacy p JOIN sites ps ON ps.key = p.site
              WHERE p.forget <> 0 AND (p.site = q.site OR ps.customer = q.customer))"
    };
}
pub(super) use due_sql;

/// A row of the queue, with what it refers to.
#[derive(sqlx::FromRow)]
pub(super) struct QueuedRow {
    pub(super) key: i64,
    kind: String,
    pub(super) attempts: i64,
    event: String,
    at_ms: i64,
    queued_at_ms: i64,
    from_ms: Option<i64>,
    /// `None` if the customer was removed, or is not one of the destination's.
    customer: Option<String>,
    site: Option<String>,
    /// The site's name as the customer knows it.
    short_site: Option<String>,
    cluster: Option<String>,
    alert: Option<String>,
    rule: Option<String>,
    severity: Option<i64>,
    device: Option<String>,
    subject: Option<String>,
    title: Option<String>,
    what: Option<String>,
    why: Option<String>,
    open: Option<i64>,
    raised_at_ms: Option<i64>,
    model: Option<String>,
    serial: Option<String>,
    location: Option<String>,
    equipment_id: Option<String>,
    ordered_at_ms: Option<i64>,
}

/// The first `$3` deliveries of destination `$2` in this order that are due at `$1`. Tests come first if `$4` is 1, and not
/// at all otherwise. An alert that opened or cleared before its site was sold is not joined, unless the destination also
/// covers the seller.
macro_rules! queued_sql {
    ($order:literal) => {
        concat!(
            "SELECT q.key, q.kind, q.attempts, q.event, q.at_ms, q.from_ms, c.name AS customer, s.name AS site,
                    coalesce(s.short_name, s.name) AS short_site, s.cluster_name AS cluster, a.id AS alert, a.name AS rule, a.device, a.subject, a.what, a.why, a.open,
                    a.severity, q.queued_at_ms, a.title, a.raised_at_ms, v.model, v.serial, coalesce(t.location, v.location) AS location, e.equipment_id, ",
            ordered_sql!(),
            " AS ordered_at_ms
             FROM (SELECT * FROM deliveries q WHERE q.destination = $2 AND (q.kind <> 'test' OR $4 = 1) AND ",
            due_sql!(),
            " ORDER BY ",
            $order,
            " LIMIT $3) q
             JOIN destinations d ON d.id = q.destination
             LEFT JOIN sites s ON s.key = q.site
             LEFT JOIN customers c ON c.key = coalesce(q.customer, s.customer) AND ",
            covers_sql!("c.key"),
            " LEFT JOIN alerts a ON a.site = q.site AND a.id = q.alert AND NOT EXISTS (SELECT 1 FROM site_moves m
                 WHERE m.site = q.site AND m.until_ms >= q.at_ms AND m.entered_ms >= q.at_ms AND NOT (",
            covers_sql!("m.customer"),
            "))
             LEFT JOIN devices v ON v.site = a.site AND v.id = a.device
             LEFT JOIN typed t ON t.site = a.site AND t.device = a.device
             LEFT JOIN equipment e ON e.site = a.site AND e.device = a.device
             ORDER BY q.due_ms, q.key"
        )
    };
}

const OLDEST_SQL: &str = queued_sql!("q.due_ms, q.key");
/// Lost printers must not wait behind thousands of low cartridges.
const MOST_URGENT_SQL: &str = queued_sql!(
    "coalesce((SELECT r.severity FROM alerts r WHERE r.site = q.site AND r.id = q.alert), 0) DESC, q.due_ms, q.key"
);

impl QueuedRow {
    pub(super) fn is(&self, kind: DeliveryKind) -> bool {
        self.kind == kind.as_str()
    }

    pub(super) fn is_alert(&self) -> bool {
        self.is(DeliveryKind::Open) || self.is(DeliveryKind::Cleared)
    }

    fn severity(&self) -> AlertSeverity {
        self.severity.and_then(AlertSeverity::from_number).unwrap_or(AlertSeverity::Warning)
    }

    /// The site and the rule. Many alerts that share them are summed up.
    fn group(&self) -> (Option<String>, Option<String>) {
        (self.site.clone(), self.rule.clone())
    }

    /// Whether the message repeats an opening, because the loss has grown.
    fn has_grown(&self) -> bool {
        self.event.starts_with(GROWN_EVENT)
    }

    /// False if the row's alert is gone or predates a sale, or if the destination does not cover its site or customer.
    pub(super) fn is_deliverable(&self) -> bool {
        if self.is(DeliveryKind::Test) || self.is(DeliveryKind::Meters) {
            return true;
        }
        self.customer.is_some() && (self.alert.is_some() || !self.is_alert())
    }

    /// Whether the alert is about bills that wait for their findings. It concerns more than the site that it is listed under.
    fn is_about_findings(&self) -> bool {
        self.rule.as_deref() == Some(BILLING_ON_HOLD)
            && self.alert.as_ref().is_some_and(|id| id.starts_with(FINDINGS_CAUSE))
    }

    fn link(&self, console: &str) -> String {
        if self.is_about_findings() {
            return format!("{console}/usage/checks");
        }

        let site = self.site.as_deref().unwrap_or_default();
        match self.device.as_deref().filter(|device| !device.is_empty()) {
            Some(device) => format!("{console}{}", device_href(site, device)),
            None => format!("{console}{}", site_href(site)),
        }
    }

    /// The alert as a webhook's body: the keys that a node's webhook has, followed by those that only the Web Admin
    /// knows.
    fn alert_json(&self, destination: &DestinationLine, console: &str) -> Value {
        let is_cleared = self.is(DeliveryKind::Cleared);
        let raised_at_ms = self
            .raised_at_ms
            .filter(|at| (is_cleared || self.has_grown()) && *at < self.at_ms)
            .unwrap_or(self.at_ms);

        let mut body = json!({
            "id": message_id(destination, std::slice::from_ref(self)),
            "event": "alert",
            "alert": self.alert,
            "sequence": self.key,
            "cluster": self.cluster,
            "name": self.rule,
            "severity": self.severity(),
            "state": self.kind,
            "subject": self.subject,
            "title": self.title,
            "grown": self.has_grown().then_some(true),
            "what": self.what,
            "raised_at": format_time(raised_at_ms),
            "device": self.device,
            "cleared_at": is_cleared.then(|| format_time(self.at_ms)),
            "why": self.why.as_ref().filter(|_| is_cleared),
            "customer": self.customer,
            "site": self.site,
            "model": self.model,
            "serial": self.serial,
            "location": self.location,
            "equipment_id": self.equipment_id,
            "ordered_at": self.ordered_at_ms.map(format_time),
            "link": self.link(console),
        });

        if let Some(fields) = body.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != "");
        }
        body
    }

    /// `Cleared: low toner at Acme, Berlin`, followed by the title if there is one.
    fn headline(&self) -> String {
        let state = match (DeliveryKind::parse(&self.kind), self.open) {
            (Some(DeliveryKind::Cleared), _) => "Cleared",
            (_, Some(0)) => "Opened and cleared",
            _ => "Open",
        };
        if self.is_about_findings() {
            return format!("{state}: {BILLING_ON_HOLD}");
        }

        let title = self.shown_title().map(|title| format!(" - {title}")).unwrap_or_default();
        format!("{state}: {} at {}{title}", one_line(&self.rule), self.place())
    }

    /// `Acme, Berlin`.
    fn place(&self) -> String {
        format!("{}, {}", one_line(&self.customer), one_line(&self.short_site))
    }

    fn shown_title(&self) -> Option<String> {
        let title = Some(one_line(&self.title)).filter(|title| !title.is_empty())?;
        Some(if self.has_grown() { format!("{title}, more than before") } else { title })
    }

    /// The alert's text, in the dealer's words unless it may quote a device.
    fn text(&self) -> String {
        // The stored text would say that the last of these bills still waits.
        if self.is_about_findings() && self.is(DeliveryKind::Cleared) {
            return "Bills were waiting for their findings under Billing > Checks".to_owned();
        }

        let what = quire_web::plain_alert_text(one_line(&self.what));
        let text = if one_line(&self.device).is_empty() { for_dealer(&what) } else { what };
        if self.has_grown() { format!("{text} {LOSS_HAS_GROWN}") } else { text }
    }

    /// `None` once the alert has cleared, and for a site's own rule.
    fn who_acts(&self) -> Option<&'static str> {
        let who = if self.is_about_findings() {
            Some("The dealer's billing staff.")
        } else {
            who_acts(self.rule.as_deref()?)
        };
        who.filter(|_| self.is(DeliveryKind::Open) && self.open == Some(1))
    }

    /// `LaserJet M605 (CNB1234)`. `None` if the alert is about no printer, or neither value is known.
    fn printer(&self) -> Option<String> {
        match (one_line(&self.model).as_str(), one_line(&self.serial).as_str()) {
            ("", "") => None,
            (known, "") | ("", known) => Some(known.to_owned()),
            (model, serial) => Some(format!("{model} ({serial})")),
        }
    }

    /// The alert as one line of a Teams card that lists several.
    fn card_line(&self) -> String {
        let serial =
            if self.serial.is_some() { format!(" ({})", one_line(&self.serial)) } else { String::new() };
        // A card is too small to say it for each printer.
        let who = self.who_acts().filter(|_| one_line(&self.device).is_empty());
        let who = who.map(|who| format!(" Who acts: {who}")).unwrap_or_default();
        format!("{}: {}{serial}{who}", self.headline(), self.text())
    }

    /// The alert as a paragraph of plain text.
    fn paragraph(&self, console: &str, zone: &TimeZone) -> String {
        let is_cleared = self.is(DeliveryKind::Cleared);
        let ordered =
            self.ordered_at_ms.map(|at_ms| date::day(&format_time(at_ms), zone)).unwrap_or_default();
        let time_label = match (is_cleared, self.has_grown()) {
            (true, _) => "Cleared",
            (false, true) => "Grown",
            (false, false) => "Opened",
        };
        let fields = [
            ("Who acts", self.who_acts().unwrap_or_default().to_owned()),
            ("Severity", self.severity().to_string()),
            ("Model", one_line(&self.model)),
            ("Serial number", one_line(&self.serial)),
            ("Equipment ID", one_line(&self.equipment_id)),
            ("Location", one_line(&self.location)),
            ("Supply ordered", ordered),
            (time_label, date::time_and_zone(&format_time(self.at_ms), zone)),
            (
                "Reason",
                if is_cleared { quire_web::plain_alert_text(one_line(&self.why)) } else { String::new() },
            ),
        ];

        let mut text = format!("{}\n  {}\n", self.headline(), self.text());
        for (label, value) in fields {
            if !value.is_empty() {
                let _ = writeln!(text, "  {label}: {value}");
            }
        }
        format!("{text}  {}\n", self.link(console))
    }
}

/// Replaces control characters with spaces, so that a device's text cannot add lines to a mail.
fn one_line(text: &Option<String>) -> String {
    text.as_deref().unwrap_or_default().replace(char::is_control, " ")
}

/// `1 Nov 2026 to 30 Nov 2026`.
pub(super) fn period_words(from_ms: i64, to_ms: i64, zone: &TimeZone) -> String {
    [from_ms, to_ms - 1].map(|at_ms| date::day(&format_time(at_ms), zone)).join(" to ")
}

fn message_id(destination: &DestinationLine, rows: &[QueuedRow]) -> String {
    let hashed = rows.iter().fold(destination.id.clone(), |text, row| text + "\n" + &row.event);
    data_encoding::HEXLOWER.encode(&secret::sha256(hashed.as_bytes())[..16])
}

/// The message id of a bill or statement. After a restore, a period becomes final a second time. The id covers each
/// device's usage, so a receiver drops an identical bill as a duplicate, but never one with different figures.
async fn bill_id(
    destination: &DestinationLine,
    row: &QueuedRow,
    report: &UsageReport,
) -> anyhow::Result<String> {
    let hash = |value: Value| {
        secret::sha256(value.to_string().as_bytes())
            .first_chunk()
            .map_or(0, |first| u128::from_be_bytes(*first))
    };

    // Sums the hashes, because the order of the lines depends on names and database keys. The event also depends on a
    // key, the customer's, so it is used only if there are no figures.
    let mut sum = 0_u128;
    let add = |line: UsageLine| {
        sum = sum.wrapping_add(hash(json!([line.id, line.used, line.start.counters, line.end.counters])));
        anyhow::Ok(())
    };
    report.each(add).await?;

    let figures = if sum == 0 { row.event.clone() } else { sum.to_string() };
    Ok(format!("{:032x}", hash(json!([destination.id, row.at_ms, figures]))))
}

/// Whether a bill may have been sent before the latest restore, which lost the record of that.
async fn may_repeat_bill(store: &AdminStore, row: &QueuedRow) -> Result<bool, sqlx::Error> {
    let restored = sqlx::query("SELECT one FROM recovery WHERE noticed_at_ms > $1").bind(row.at_ms);
    Ok(restored.fetch_optional(&store.read).await?.is_some())
}

fn is_chat(destination: &DestinationLine) -> bool {
    destination.payload.is_some_and(|payload| payload != WebhookPayload::Json)
}

/// Whether a destination gets its alerts in batches, at most one a minute. Teams posts 25 cards in 300 seconds, and
/// silently drops the rest.
pub(super) fn batches_alerts(destination: &DestinationLine) -> bool {
    sums_up(destination) || destination.payload == Some(WebhookPayload::Teams)
}

/// Whether a destination gets many alerts of one kind together, and their text as a short list.
fn sums_up(destination: &DestinationLine) -> bool {
    destination.kind == DestinationKind::Mail || destination.choice.grouped
}

/// The deliveries that form a destination's next message. Empty if nothing is due.
pub(super) async fn next_message_rows(
    store: &AdminStore,
    destination: &DestinationLine,
    now_ms: i64,
) -> Result<Vec<QueuedRow>, AdminStoreError> {
    let query = |sql: &'static str, limit: i64, with_tests: bool| {
        sqlx::query_as::<_, QueuedRow>(sql)
            .bind(now_ms)
            .bind(destination.id.clone())
            .bind(limit)
            .bind(i64::from(with_tests))
    };

    let first = query(OLDEST_SQL, 1, true).fetch_all(&store.read).await?;
    let is_digest = destination.digest_hour.is_some();
    let is_batch = (is_digest || batches_alerts(destination)) && first.iter().any(QueuedRow::is_alert);
    if !is_batch {
        return Ok(first);
    }

    let mut rows = query(MOST_URGENT_SQL, MAX_ALERTS_PER_MESSAGE, false).fetch_all(&store.read).await?;
    if is_digest {
        return Ok(rows);
    }

    if sums_up(destination) && rows.len() < MAX_ALERTS_PER_MESSAGE as usize {
        remove_arriving(&mut rows, Millis(uint(now_ms)));
    }
    rows.sort_by_key(|row| Reverse(row.severity()));

    if let Some(group) = rows.first().map(QueuedRow::group).filter(|_| is_chat(destination)) {
        if sums_up(destination) && rows.iter().filter(|row| row.group() == group).count() > MAX_IN_FULL {
            rows.retain(|row| row.group() == group);
        } else {
            rows.truncate(entries_that_fit(rows.iter().map(|row| row.card_line().len())));
        }
    }
    Ok(rows)
}

/// Removes the kinds of alerts of which many are still arriving, unless they are critical.
fn remove_arriving(rows: &mut Vec<QueuedRow>, now: Millis) {
    let mut times: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.severity() < AlertSeverity::Critical) {
        times.entry(row.group()).or_default().push(uint(row.queued_at_ms));
    }

    times.retain(|_, times| are_still_arriving(times, now));
    rows.retain(|row| !times.contains_key(&row.group()));
}

/// Composes the message for the result of [`next_message_rows`].
pub(super) async fn compose_message(
    store: &AdminStore,
    destination: &DestinationLine,
    rows: &[QueuedRow],
    now_ms: i64,
) -> anyhow::Result<OutgoingMessage> {
    let id = message_id(destination, rows);
    let console = store.console_url().await?;

    let mut message = match rows {
        [row] if row.is(DeliveryKind::Statement) => {
            return statement_message(store, destination, row, &console, now_ms).await;
        }
        [row] if row.is(DeliveryKind::Meters) => {
            feed_message(store, destination, id, row.key, row.at_ms).await?
        }
        [row] if row.is(DeliveryKind::Bill) => {
            bill_message(store, destination, row, &console, now_ms).await?
        }
        [row] if row.is(DeliveryKind::Test) => OutgoingMessage {
            id: id.clone(),
            event: "test",
            subject: "Test message".to_owned(),
            text: format!(
                "This is a test. The Web Admin can reach this address.\n{}.\n",
                destination.summary()
            ),
            json: json!({"id": id, "event": "test", "destination": destination.name}),
            file: None,
        },
        _ => alerts_message(destination, rows, &console, &store.zone()),
    };

    message.subject.insert_str(0, "[Quire] ");
    let _ = write!(message.text, "\n-- \nSent to “{}” by {console}/notifications\n", destination.name);
    Ok(message)
}

/// The usage of managed devices in the final period that a row refers to. A row with a site stands for the bill of
/// late readings from that site, which was sold.
async fn final_report(store: &AdminStore, row: &QueuedRow, now_ms: i64) -> anyhow::Result<UsageReport> {
    let query = UsageQuery {
        customer: Some(one_line(&row.customer)),
        managed: ManagedFilter::Yes,
        ..UsageQuery::new(UsagePeriod::Billed(Millis(uint(row.at_ms))))
    };
    let mut report = usage_report(store, &query, Millis(uint(now_ms))).await?;
    report.sites.retain(|usage| match &row.site {
        Some(sold_site) => usage.is_late && usage.site.name == *sold_site,
        None => !usage.is_late,
    });
    Ok(report)
}

async fn statement_message(
    store: &AdminStore,
    destination: &DestinationLine,
    row: &QueuedRow,
    console: &str,
    now_ms: i64,
) -> anyhow::Result<OutgoingMessage> {
    let customer = one_line(&row.customer);
    let dealer = store.brand().await?.name;
    let report = final_report(store, row, now_ms).await?;
    let zone = &report.sites.first().map_or_else(|| store.zone(), |usage| usage.zone.clone());
    let month = Month::of_period_end(Millis(uint(row.at_ms)), zone).short();
    let title = format!(
        "Statement for {customer}, {}",
        period_words(row.from_ms.unwrap_or_default(), row.at_ms, zone)
    );

    let style = destination.style(store).await?;
    let sites = store.short_site_names().await?;
    // Only the standard spreadsheet has short site names. Programs read CSV files and layouts, and need the full names.
    let names = (style.format == ExportFormat::Xlsx && style.columns.is_empty()).then_some(&sites);
    let export = export_with_names(store, &report, style, STATEMENT_COLUMNS, names).await?;
    let fits = export.bytes <= MAX_ATTACHMENT_BYTES;
    let name = file_name(Some(&customer), &month, destination.format);
    let file =
        MessageFile { name, content_type: destination.format.content_type(), export, headers: Vec::new() };

    let figures = statement_text(&report, &sites).await?;
    let link = format!("{console}/usage/statement?month={month}&customer={}", percent_encode(&customer));
    Ok(OutgoingMessage {
        id: bill_id(destination, row, &report).await?,
        event: "statement",
        subject: format!("[{dealer}] {title}"),
        text: format!(
            "{title}\n\n{figures}\nWith a login, you can see the meters of each day:\n{link}\n\n-- \n{dealer}\n"
        ),
        json: Value::Null,
        file: fits.then_some(file),
    })
}

async fn bill_message(
    store: &AdminStore,
    destination: &DestinationLine,
    row: &QueuedRow,
    console: &str,
    now_ms: i64,
) -> anyhow::Result<OutgoingMessage> {
    let customer = one_line(&row.customer);
    let from_ms = row.from_ms.unwrap_or_default();
    let report = final_report(store, row, now_ms).await?;
    let zone = &report.sites.first().map_or_else(|| store.zone(), |usage| usage.zone.clone());
    let month = Month::of_period_end(Millis(uint(row.at_ms)), zone);
    let days = period_words(from_ms, row.at_ms, zone);

    let format = destination.format;
    let export = export_usage(store, &report, destination.style(store).await?).await?;
    let fits = destination.kind != DestinationKind::Mail || export.bytes <= MAX_ATTACHMENT_BYTES;

    let download_note = if fits {
        "The file is attached, and can be downloaded here:"
    } else {
        "The file is too large for a mail. Download it here:"
    };
    let mut text = format!(
        "The usage of {customer} from {days} is final: {}.\n{}\n{console}/exports?month={}&customer={}&managed=yes\n",
        quire_web::counted(&export.lines, "managed device"),
        download_note,
        month.short(),
        percent_encode(&customer),
    );
    let mut headers = vec![
        ("quire-customer", percent_encode(&customer)),
        ("quire-period-from", format_time(from_ms)),
        ("quire-period-to", format_time(row.at_ms)),
    ];

    if export.left_out > 0 {
        let _ = writeln!(
            text,
            "\nLeft out: {} without a meter of the layout.",
            quire_web::counted(&export.left_out, "device")
        );
        headers.push(("quire-left-out", export.left_out.to_string()));
    }
    if row.site.is_some() {
        text.push_str("\nThese pages were read before the site went to another customer, and arrived after the closing bill.\n");
        headers.push(("quire-late-readings", "true".to_owned()));
    }
    if may_repeat_bill(store, row).await? {
        text.push_str("\nThe Web Admin was restored from a backup. If you already have a bill for this period, this one replaces it.\n");
        headers.push(("quire-after-restore", "true".to_owned()));
    }

    let name = file_name(Some(&customer), &month.short(), format);
    Ok(OutgoingMessage {
        id: bill_id(destination, row, &report).await?,
        event: "bill",
        subject: format!("Final usage of {customer}, {days}"),
        text,
        json: Value::Null,
        file: fits.then(|| MessageFile { name, content_type: format.content_type(), export, headers }),
    })
}

fn alerts_message(
    destination: &DestinationLine,
    rows: &[QueuedRow],
    console: &str,
    zone: &TimeZone,
) -> OutgoingMessage {
    let is_digest = destination.digest_hour.is_some();
    let names_printers = destination.kind == DestinationKind::Mail && !is_digest;
    let (subject, mut json) = match rows {
        [row] if !is_digest => {
            let printer = row.printer().filter(|_| names_printers).map(|printer| ((), printer));
            (subject_with_printers(row.headline(), printer.into_iter()), row.alert_json(destination, console))
        }
        _ => {
            let alerts: Vec<Value> = rows.iter().map(|row| row.alert_json(destination, console)).collect();
            let name = if is_digest { "Daily digest of alerts" } else { "Alerts" };
            let json = json!({"id": message_id(destination, rows), "event": "digest", "alerts": alerts});
            (batch_subject(name, rows, names_printers), json)
        }
    };

    let is_card = is_chat(destination) && batches_alerts(destination) && rows.len() > 1;
    if is_card {
        json["link"] = json!(format!("{console}/alerts"));
    }

    let mut groups: BTreeMap<_, Vec<&QueuedRow>> = BTreeMap::new();
    for row in rows {
        groups.entry((Reverse(row.severity()), &row.customer, row.group())).or_default().push(row);
    }
    let mut entries = Vec::new();
    for group in groups.into_values() {
        if group.len() > MAX_IN_FULL && sums_up(destination) {
            entries.push(many_paragraph(group, console));
        } else {
            let entry =
                |row: &QueuedRow| if is_card { row.card_line() } else { row.paragraph(console, zone) };
            entries.extend(group.into_iter().map(entry));
        }
    }
    let text = entries.join("\n");

    let event = if is_digest || rows.len() > 1 { "digest" } else { "alert" };
    OutgoingMessage { id: message_id(destination, rows), event, subject, text, json, file: None }
}

/// The paragraph for many alerts of one site and rule. It names the opened ones first.
fn many_paragraph(mut rows: Vec<&QueuedRow>, console: &str) -> String {
    rows.sort_by_key(|row| row.is(DeliveryKind::Cleared));
    let first = rows[0];
    let cleared = rows.iter().filter(|row| row.is(DeliveryKind::Cleared)).count();
    let rule = one_line(&first.rule);
    let opened = rows.len() - cleared;
    let heading =
        format!("{opened} opened, {cleared} cleared: {rule} ({}) at {}", first.severity(), first.place());

    let line = |row: &&QueuedRow| {
        let state = if row.open == Some(1) && row.is(DeliveryKind::Open) { "" } else { "Cleared: " };
        let mut details = Vec::from([&row.serial, &row.equipment_id, &row.location].map(one_line));
        details.retain(|detail| !detail.is_empty());
        let details = if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };
        format!("{state}{}{details}", row.text())
    };
    let site = percent_encode(&one_line(&first.site));
    let link = format!("{console}/alerts?site={site}&rule={}&state=all", percent_encode(&rule));
    short_list(&heading, rows.iter().map(line), Some(&link))
}

/// `Alerts: 2 opened, 0 cleared at Acme, Berlin - 26 printers in Office (10.20.1.0/24) and LaserJet M605 (CNB1234)`.
fn batch_subject(name: &str, rows: &[QueuedRow], names_printers: bool) -> String {
    let cleared = rows.iter().filter(|row| row.is(DeliveryKind::Cleared)).count();
    let grown = rows.iter().filter(|row| row.has_grown()).count();
    let opened = rows.len() - cleared - grown;
    let grown = if grown > 0 { format!(", {grown} grown") } else { String::new() };

    // A subject has room for few, so the largest open losses come first, and then the most urgent alerts.
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_cached_key(|row| {
        let count = leading_count(&one_line(&row.title));
        (count == 0, row.is(DeliveryKind::Cleared), Reverse((count, row.severity())))
    });

    let subject = format!("{name}: {opened} opened{grown}, {cleared} cleared at {}", places(&rows));
    let titles = rows.iter().filter_map(|row| Some(((&row.site, &row.alert), row.shown_title()?)));
    let printers = rows.iter().filter_map(|row| Some(((&row.site, &row.device), row.printer()?)));
    subject_with_printers(subject, titles.chain(printers.filter(|_| names_printers)))
}

/// `Acme, Berlin; Globex, Rome and 3 more sites`.
fn places(rows: &[&QueuedRow]) -> String {
    const MAX_NAMED_SITES: usize = 2;

    let mut seen = BTreeSet::new();
    let sites = Vec::from_iter(rows.iter().filter(|row| seen.insert(row.site.clone())));
    let named = Vec::from_iter(sites.iter().take(MAX_NAMED_SITES).map(|row| row.place())).join("; ");

    match sites.len().saturating_sub(MAX_NAMED_SITES) {
        0 => named,
        more => format!("{named} and {}", quire_web::counted(&(more as u64), "more site")),
    }
}

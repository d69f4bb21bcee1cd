//! The form of an export layout. It needs no script: a row's number sets its position, and a button adds rows.

use askama::Template;
use axum::extract::{Form, Path, Query};
use quire_admin::export::CsvDelimiter;
use quire_admin::export::cells::METERS;
use quire_admin::export::columns::{self, LayoutColumn};
use quire_admin::export::layouts::{LayoutChange, LayoutLine, layout, remove_layout, save_layout};
use quire_admin::model::choice::{parse_choice, word_of};
use quire_admin::model::href::percent_encode;
use quire_web::Notice;

use crate::console::manage::rights::{PostedFields, field};
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

/// The columns with which a new layout begins.
const SUGGESTED: &[&str] = &[
    "customer",
    "serial",
    "equipment id",
    "model",
    "reading day",
    "row",
    "billing total",
    "billing mono",
    "billing color",
    "billing unclassified",
];
/// The columns with which a new layout begins that has one row for each meter.
const SUGGESTED_BY_METER: &[&str] =
    &["account number", "equipment id", "serial", "reading day", "row", "meter code", "meter value"];
/// The codes of such a layout, for the meters that add up to the total.
const SUGGESTED_CODES: [(&str, &str); 3] =
    [("billing_mono", "BW"), ("billing_color", "COLOR"), ("billing_unclassified", "OTHER")];
const DECIMALS: [(u8, &str); 5] = [(0, "None"), (1, "1"), (2, "2"), (3, "3"), (4, "4")];
const DECIMAL_MARKS: [(&str, &str); 2] = [("point", "Point: 1250.00"), ("comma", "Comma: 1250,00")];
/// Empty rows below the chosen columns.
const SPARE_ROWS: usize = 4;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/exports/new-layout", RouteAccess::Operator, show_new)
        .post("/exports/new-layout", RouteAccess::Operator, add)
        .get("/exports/layouts/{layout}", RouteAccess::Operator, show)
        .post("/exports/layouts/{layout}", RouteAccess::Operator, change)
        .post("/exports/layouts/{layout}/remove", RouteAccess::Operator, remove)
}

#[derive(Template)]
#[template(path = "exports/layout.html")]
struct LayoutPage {
    frame: PageFrame,
    /// `None` for a new layout.
    existing: Option<LayoutLine>,
    typed: LayoutChange,
    /// Value and label of the customers that a new layout can belong to.
    owners: Vec<(String, String)>,
    /// The names of the columns that can be chosen.
    names: Vec<String>,
    problem: String,
}

impl LayoutPage {
    async fn new(
        caller: &AdminCaller,
        existing: Option<LayoutLine>,
        typed: LayoutChange,
    ) -> Result<Self, PageError> {
        let shared = caller.store.is_unrestricted().then(|| (String::new(), "All customers".to_owned()));
        let customers =
            caller.store.customers().await?.into_iter().map(|line| (line.name.clone(), line.name));
        let owners = shared.into_iter().chain(customers).collect();
        Ok(LayoutPage {
            frame: caller.frame(),
            existing,
            typed,
            owners,
            names: columns::offered(&caller.store).await?,
            problem: String::new(),
        })
    }

    /// Whether the layout is shared, and the caller lacks the access to all customers that changing it needs.
    fn is_locked(&self) -> bool {
        !self.frame.has_all_customers && self.existing.as_ref().is_some_and(|line| line.customer.is_none())
    }

    fn name(&self) -> &str {
        self.typed.name.as_deref().unwrap_or_default()
    }

    fn owner(&self) -> &str {
        self.typed.customer.as_deref().unwrap_or_default()
    }

    fn delimiter(&self) -> String {
        word_of(&self.typed.delimiter.unwrap_or_default())
    }

    fn delimiters(&self) -> Vec<(&'static str, &'static str)> {
        CsvDelimiter::CHOICES[1..].to_vec()
    }

    fn decimal_mark(&self) -> String {
        word_of(&self.typed.decimal_mark.unwrap_or_default())
    }

    fn code(&self, meter: &str) -> &str {
        self.typed.meter_codes.as_ref().and_then(|codes| codes.get(meter)).map_or("", String::as_str)
    }

    fn has_codes(&self) -> bool {
        METERS.iter().any(|(meter, _)| !self.code(meter).is_empty())
    }

    /// The rows of the form: the chosen columns, then some empty rows. A header that equals its column's name is left blank.
    fn rows(&self) -> Vec<LayoutColumn> {
        let chosen = self.typed.columns.iter().flatten().map(|row| LayoutColumn {
            column: row.column.clone(),
            header: if row.header == row.column { String::new() } else { row.header.clone() },
            value: row.value.clone(),
        });
        let empty = LayoutColumn { column: String::new(), header: String::new(), value: String::new() };
        chosen.chain(std::iter::repeat_n(empty, SPARE_ROWS)).collect()
    }
}

/// The chosen columns by their positions. A row that was given another row's number takes that row's place.
fn posted_columns(fields: &PostedFields) -> Vec<LayoutColumn> {
    let all =
        |name: &'static str| fields.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.trim());
    let mut values = all("value");
    let posted = all("position").zip(all("column").zip(all("header")));

    let mut rows: Vec<((i64, i64), LayoutColumn)> = Vec::new();
    for (row, (position, (column, header))) in (1_i64..).zip(posted) {
        // The form hides this field for other columns.
        let value = values.next().filter(|_| column == "constant").unwrap_or_default().to_owned();
        if column.is_empty() {
            continue;
        }

        // Of the rows with one number, a row that moved up sorts first, and one that moved down last.
        let position: i64 = position.parse().unwrap_or(row);
        let direction = position.saturating_sub(row).signum();
        let column = LayoutColumn { column: column.to_owned(), header: header.to_owned(), value };
        rows.push(((position, direction), column));
    }

    rows.sort_by_key(|(order, _)| *order);
    rows.into_iter().map(|(_, column)| column).collect()
}

async fn save(caller: &AdminCaller, existing: Option<LayoutLine>, fields: &PostedFields) -> FormResult {
    let typed = LayoutChange {
        name: Some(field(fields, "name").to_owned()),
        customer: Some(field(fields, "customer").to_owned()),
        columns: Some(posted_columns(fields)),
        delimiter: parse_choice("delimiter", field(fields, "delimiter"))?,
        date_pattern: Some(field(fields, "date_pattern").to_owned()),
        decimals: field(fields, "decimals").parse().ok(),
        decimal_mark: parse_choice("decimal_mark", field(fields, "decimal_mark"))?,
        meter_codes: Some(
            METERS.map(|(meter, _)| (meter.to_owned(), field(fields, meter).to_owned())).into(),
        ),
    };

    let id = existing.as_ref().map(|line| line.id.clone());
    let page = LayoutPage::new(caller, existing, typed).await?;
    if !field(fields, "more").is_empty() {
        return render(&page);
    }

    match save_layout(&caller.store, id.as_deref(), &page.typed).await {
        Ok(line) => {
            let notice = Notice::success(format!("Saved the layout {}.", line.name));
            let customer = line.customer.map(|name| format!("&customer={}", percent_encode(&name)));
            Ok(notice.redirect(&format!("/exports?layout={}{}", line.id, customer.unwrap_or_default())))
        }
        Err(error) => render_again(error, |problem| LayoutPage { problem, ..page }),
    }
}

async fn show_new(caller: AdminCaller, Query(query): Query<PostedFields>) -> FormResult {
    let by_meter = field(&query, "rows") == "meters";
    let names = if by_meter { SUGGESTED_BY_METER } else { SUGGESTED };
    let typed = LayoutChange {
        columns: Some(names.iter().copied().map(LayoutColumn::named).collect()),
        meter_codes: by_meter
            .then(|| SUGGESTED_CODES.map(|(meter, code)| (meter.to_owned(), code.to_owned())).into()),
        ..LayoutChange::default()
    };
    render(&LayoutPage::new(&caller, None, typed).await?)
}

async fn add(caller: AdminCaller, Form(fields): Form<PostedFields>) -> FormResult {
    save(&caller, None, &fields).await
}

async fn show(caller: AdminCaller, Path(id_or_name): Path<String>) -> FormResult {
    let line = layout(&caller.store, &id_or_name).await?;
    let LayoutLine { name, customer, columns, delimiter, cells, .. } = line.clone();
    let typed = LayoutChange {
        name: Some(name),
        customer,
        columns: Some(columns),
        delimiter: Some(delimiter),
        date_pattern: cells.date_pattern,
        decimals: Some(cells.decimals),
        decimal_mark: Some(cells.decimal_mark),
        meter_codes: Some(cells.meter_codes),
    };

    render(&LayoutPage::new(&caller, Some(line), typed).await?)
}

async fn change(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
    Form(fields): Form<PostedFields>,
) -> FormResult {
    let line = layout(&caller.store, &id_or_name).await?;
    save(&caller, Some(line), &fields).await
}

async fn remove(caller: AdminCaller, Path(id_or_name): Path<String>) -> FormResult {
    match remove_layout(&caller.store, &id_or_name).await {
        Ok(name) => Ok(Notice::success(format!("Removed the layout {name}.")).redirect("/exports/layouts")),
        Err(error) => refuse_at("/exports/layouts", error),
    }
}

//! The form of an export layout. It needs no script: a row's number sets its position, and a button adds rows.

use askama::Template;
use axum::extract::{Form, Path};
use quire_web::Notice;

use crate::console::manage::rights::{PostedFields, field};
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};
use crate::export::CsvDelimiter;
use crate::export::columns::{self, LayoutColumn};
use crate::export::layouts::{LayoutChange, LayoutLine, layout, remove_layout, save_layout};
use crate::model::choice::{parse_choice, word_of};

/// The columns with which a new layout begins.
const SUGGESTED: [&str; 8] =
    ["customer", "serial", "equipment id", "model", "last day", "total", "mono", "color"];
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
    /// `None` for a new one.
    existing: Option<LayoutLine>,
    typed: LayoutChange,
    /// Value and label of those that a new layout can belong to.
    owners: Vec<(String, String)>,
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
            names: columns::names(),
            problem: String::new(),
        })
    }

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

    /// Column and header of each row of the form.
    fn rows(&self) -> Vec<(String, String)> {
        let chosen = self.typed.columns.iter().flatten().map(|row| {
            (row.column.clone(), if row.header == row.column { String::new() } else { row.header.clone() })
        });
        chosen.chain(std::iter::repeat_n(Default::default(), SPARE_ROWS)).collect()
    }
}

/// The chosen columns by their positions. A row that was given another row's number takes that row's place.
fn posted_columns(fields: &PostedFields) -> Vec<LayoutColumn> {
    let all =
        |name: &'static str| fields.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.trim());
    let mut rows: Vec<((i64, i64), LayoutColumn)> = Vec::new();
    for (row, (position, (column, header))) in
        (1_i64..).zip(all("position").zip(all("column").zip(all("header"))))
    {
        let position: i64 = position.parse().unwrap_or(row);
        let column = LayoutColumn { column: column.to_owned(), header: header.to_owned() };
        rows.extend(
            (!column.column.is_empty()).then(|| ((position, position.saturating_sub(row).signum()), column)),
        );
    }
    rows.sort_by_key(|row| row.0);
    rows.into_iter().map(|(_, column)| column).collect()
}

async fn save(caller: &AdminCaller, existing: Option<LayoutLine>, fields: &PostedFields) -> FormResult {
    let typed = LayoutChange {
        name: Some(field(fields, "name").to_owned()),
        customer: Some(field(fields, "customer").to_owned()),
        columns: Some(posted_columns(fields)),
        delimiter: parse_choice("delimiter", field(fields, "delimiter"))?,
    };
    let id = existing.as_ref().map(|line| line.id.clone());
    let page = LayoutPage::new(caller, existing, typed).await?;
    if !field(fields, "more").is_empty() {
        return render(&page);
    }
    match save_layout(&caller.store, id.as_deref(), &page.typed).await {
        Ok(line) => {
            let notice = Notice::success(format!("Saved the layout {}.", line.name));
            Ok(notice.redirect(&format!("/exports?layout={}", line.id)))
        }
        Err(error) => render_again(error, |problem| LayoutPage { problem, ..page }),
    }
}

async fn show_new(caller: AdminCaller) -> FormResult {
    let columns = SUGGESTED.map(|name| LayoutColumn { column: name.to_owned(), header: String::new() });
    let typed = LayoutChange { columns: Some(columns.into()), ..LayoutChange::default() };
    render(&LayoutPage::new(&caller, None, typed).await?)
}

async fn add(caller: AdminCaller, Form(fields): Form<PostedFields>) -> FormResult {
    save(&caller, None, &fields).await
}

async fn show(caller: AdminCaller, Path(wanted): Path<String>) -> FormResult {
    let line = layout(&caller.store, &wanted).await?;
    let LayoutLine { name, customer, columns, delimiter, .. } = line.clone();
    let typed =
        LayoutChange { name: Some(name), customer, columns: Some(columns), delimiter: Some(delimiter) };
    render(&LayoutPage::new(&caller, Some(line), typed).await?)
}

async fn change(
    caller: AdminCaller,
    Path(wanted): Path<String>,
    Form(fields): Form<PostedFields>,
) -> FormResult {
    let line = layout(&caller.store, &wanted).await?;
    save(&caller, Some(line), &fields).await
}

async fn remove(caller: AdminCaller, Path(wanted): Path<String>) -> FormResult {
    match remove_layout(&caller.store, &wanted).await {
        Ok(name) => Ok(Notice::success(format!("Removed the layout {name}.")).redirect("/exports/layouts")),
        Err(error) => refuse_at("/exports/layouts", error),
    }
}

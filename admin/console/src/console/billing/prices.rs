//! The pages of prices: the plans and their form, the machines' cost centres, and a month's amounts.

use askama::Template;
use axum::extract::Form;
use quire_admin::billing::money::Money;
use quire_admin::billing::prices::book::{AmountGroup, AmountSum, PriceBook};
use quire_admin::billing::prices::cost_centres::{
    CostCentreChange, CostCentreLine, cost_centres, set_cost_centres,
};
use quire_admin::billing::prices::plans::{NewPricePlan, PricePlanLine, price_plans, remove_plan, save_plan};
use quire_admin::billing::prices::terms::{PagePrices, PlanTerms};
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_admin::model::choice::parse_choice;
use quire_admin::model::href::percent_encode;
use quire_admin::model::period::Month;
use quire_admin::store::AdminStore;
use quire_web::Notice;
use quire_web::columns::Column;
use serde::Deserialize;

use crate::console::billing::{
    UsageParams, customer_choices, day_text, month_choices, month_href, pinned_report,
};
use crate::console::change_form::{ChangeField, ChangeForm, ChangeInput};
use crate::console::error::PageError;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

const PLANS_PATH: &str = "/usage/prices";
const MONO_PRICE_LABEL: &str = "Price of a further monochrome page";
const COLOR_PRICE_LABEL: &str = "Price of a further colour page";

/// Each column is a sort key, a heading and a CSS class. An empty key cannot be sorted by. The last column has buttons.
const PLAN_COLUMNS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("first_day", "From", ""),
    ("", "Base fee", "number"),
    ("", "Pages", ""),
    ("", "", ""),
];
const PLAN_CSV_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("MACHINE", "machine_name"),
    ("FIRST DAY", "first_day"),
    ("CURRENCY", "terms.currency"),
    ("BASE FEE", "terms.base_fee"),
    ("SHARED", "terms.shared"),
    ("MONO INCLUDED", "terms.mono.included"),
    ("MONO STEPS", "terms.mono.steps"),
    ("COLOR INCLUDED", "terms.color.included"),
    ("COLOR STEPS", "terms.color.steps"),
    ("LAST DAY", "last_day"),
];
const CENTRE_COLUMNS: &[TableColumn] =
    &[("title", "Machine", ""), ("customer", "Customer", "extra"), ("cost_centre", "Cost centre", "")];
const CENTRE_CSV_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("MODEL", "title"),
    ("SERIAL", "serial"),
    ("COST CENTRE", "cost_centre"),
];
const SITE_AMOUNT_COLUMNS: &[TableColumn] =
    &[("customer", "Customer", ""), ("site", "Site", ""), ("amount", "Amount", "number")];
const CENTRE_AMOUNT_COLUMNS: &[TableColumn] =
    &[("customer", "Customer", ""), ("cost_centre", "Cost centre", ""), ("amount", "Amount", "number")];
const AMOUNT_CSV_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("COST CENTRE", "cost_centre"),
    ("AMOUNT", "amount"),
    ("CURRENCY", "currency"),
    ("UNPRICED PAGES", "unpriced_pages"),
];
/// The values of the parameter `by`, with their labels. The first is the default.
const GROUPS: [(&str, &str); 2] = [("site", "Site"), ("cost-centre", "Cost centre")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(PLANS_PATH, RouteAccess::Viewer, list_plans)
        .get("/usage/prices/plan", RouteAccess::Operator, edit_plan)
        .post("/usage/prices/plan", RouteAccess::Operator, edit_plan)
        .post("/usage/prices/remove", RouteAccess::Operator, remove)
        .get("/usage/cost-centres", RouteAccess::Viewer, list_centres)
        .post("/usage/cost-centres", RouteAccess::Operator, set_centres)
        .get("/usage/amounts", RouteAccess::Viewer, show_amounts)
}

#[derive(Template)]
#[template(path = "billing/prices.html")]
struct PlansPage {
    frame: PageFrame,
    table: TableView<PricePlanLine>,
}

async fn list_plans(caller: AdminCaller, list: ListRequest) -> FormResult {
    let table = TableView::new(price_plans(list.store()).await?, &list, PLAN_COLUMNS).await?;
    let page = PlansPage { frame: caller.frame(), table };
    page.table.export("prices", PLAN_CSV_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

async fn plan_form(store: &AdminStore) -> Result<ChangeForm, PageError> {
    let mut customers = customer_choices(store).await?;
    customers[0] = (String::new(), "Choose a customer".to_owned());
    let sharing = [("false", "For each machine"), ("true", "For all machines together")];

    let fields = vec![
        ChangeField::select("customer", "Customer", customers),
        ChangeField::text(
            "machine",
            "Machine",
            "Its serial number or equipment ID. Empty for all machines without a plan of their own.",
        ),
        ChangeField::day(
            "first_day",
            "First day",
            "Empty for this billing month. A customer's first plan then prices all that is not billed.",
        ),
        ChangeField::day(
            "last_day",
            "Last day",
            "Only to end the plan of one machine. It then has the customer's plan.",
        ),
        ChangeField::text("currency", "Currency", "Three letters, such as EUR or USD."),
        ChangeField::text("base_fee", "Base fee", "For one month, before taxes."),
        ChangeField::text("mono_included", "Included monochrome pages", "In one month."),
        ChangeField::text(
            "mono_steps",
            MONO_PRICE_LABEL,
            "One price, such as 0.0085, or steps: 500 at 0.05; 0.02",
        ),
        ChangeField::text("color_included", "Included colour pages", "In one month."),
        ChangeField::text("color_steps", COLOR_PRICE_LABEL, "One price, or steps."),
        ChangeField::select("shared", "Base fee and included pages", sharing),
    ];
    Ok(ChangeForm {
        title: "Price plan".to_owned(),
        about: "A plan holds until the first day of the next one, and replaces one with the same first day."
            .to_owned(),
        fields,
        back: PLANS_PATH.to_owned(),
        ..ChangeForm::default()
    })
}

/// Fills the form in with a stored plan.
fn suggest_plan(input: &mut ChangeInput, plan: &PricePlanLine) {
    input.suggest("customer", &plan.customer);
    // If the customer no longer has the plan's machine, a machine that replaced it or was merged with it is suggested.
    let machine = plan.machine_name.as_ref().or(plan.successors.first()).or(plan.machine.as_ref());
    input.suggest("machine", machine.map_or("", String::as_str));
    input.suggest("first_day", &plan.first_day);
    input.suggest("last_day", plan.last_day.as_deref().unwrap_or_default());
    input.suggest("currency", &plan.terms.currency);
    input.suggest("base_fee", plan.terms.base_fee.typed());
    input.suggest("shared", plan.terms.shared);
    input.suggest("mono_included", plan.terms.mono.included);
    input.suggest("mono_steps", plan.terms.mono.steps_text());
    input.suggest("color_included", plan.terms.color.included);
    input.suggest("color_steps", plan.terms.color.steps_text());
}

/// Fills the form in for the machine `unpriced`, whose pages from the day `since` on lack a price: with the plan that has none
/// for further pages, or else with a plan for the days that have no plan.
fn suggest_missing_price(input: &mut ChangeInput, plans: &[PricePlanLine], since: &str) {
    let plans =
        Vec::from_iter(plans.iter().filter(|plan| input.text("customer") == Some(plan.customer.as_str())));
    let machine = input.text("unpriced").unwrap_or_default();
    let is_own =
        |plan: &&PricePlanLine| plan.machine_name.iter().chain(&plan.successors).any(|name| name == machine);
    let own = plans_since(plans.iter().copied().filter(is_own), since);
    let general = plans_since(plans.iter().copied().filter(|plan| plan.machine.is_none()), since);

    let has_plan = own.iter().chain(&general).any(|plan| plan.first_day.as_str() <= since);
    let incomplete = own
        .iter()
        .chain(&general)
        .find(|plan| plan.terms.mono.steps.is_empty() || plan.terms.color.steps.is_empty());
    if let Some(plan) = incomplete.filter(|_| has_plan) {
        return suggest_plan(input, plan);
    }

    input.suggest("first_day", since);
    if let Some(plan) = general.first().or(own.first()) {
        suggest_plan(input, plan);
    } else if let Some(plan) = plans.first() {
        input.suggest("currency", &plan.terms.currency);
    }
}

/// Those of some successive plans that hold on `day` or later.
fn plans_since<'p>(plans: impl Iterator<Item = &'p PricePlanLine>, day: &str) -> Vec<&'p PricePlanLine> {
    let mut plans = Vec::from_iter(plans);
    let in_force = plans.iter().rposition(|plan| plan.first_day.as_str() <= day).unwrap_or(0);

    plans.drain(..in_force);
    plans.retain(|plan| plan.last_day.as_deref().is_none_or(|last| day <= last));
    plans
}

fn parse_plan(input: &ChangeInput) -> Result<NewPricePlan, ActionError> {
    let text = |name: &'static str| input.text(name).unwrap_or_default();
    let page_prices = |included, steps| {
        Ok::<_, ActionError>(PagePrices {
            included: PagePrices::parse(text(included), "")
                .map_err(|error| error.naming_field(included))?
                .included,
            steps: PagePrices::parse("", text(steps)).map_err(|error| error.naming_field(steps))?.steps,
        })
    };
    let customer =
        input.text("customer").ok_or_else(|| ActionError::invalid_field("customer", "choose a customer"))?;

    Ok(NewPricePlan {
        customer: customer.to_owned(),
        machine: input.text("machine").map(str::to_owned),
        first_day: input.text("first_day").map(str::to_owned),
        last_day: input.text("last_day").map(str::to_owned),
        terms: PlanTerms {
            currency: text("currency").to_owned(),
            base_fee: Money::parse_typed(input.text("base_fee").unwrap_or("0"))
                .map_err(|why| ActionError::invalid(why).naming_field("base_fee"))?,
            shared: input.flag("shared") == Some(true),
            mono: page_prices("mono_included", "mono_steps")?,
            color: page_prices("color_included", "color_steps")?,
        },
        preview: input.is_preview,
    })
}

async fn edit_plan(caller: AdminCaller, mut input: ChangeInput) -> FormResult {
    let store = &caller.store;
    let mut form = plan_form(store).await?;

    // The form was opened and not posted yet, for a new plan or a stored one.
    if input.is_new {
        let plans = price_plans(store).await?;
        if let Some(plan) = plans.iter().find(|plan| input.text("plan") == Some(plan.id.as_str())) {
            suggest_plan(&mut input, plan);
        } else if let Some(since) = input.text("since").map(str::to_owned) {
            suggest_missing_price(&mut input, &plans, &since);
        } else if let Some(plan) = plans.first() {
            input.suggest("currency", &plan.terms.currency);
        }
        return form.respond(caller.frame(), input, None);
    }

    let saved = match parse_plan(&input) {
        Ok(new) => Box::pin(save_plan(store, &new, clock::now())).await,
        Err(error) => Err(error),
    };
    let saved = saved.map_err(|error| {
        error
            .with_label("mono.steps", MONO_PRICE_LABEL)
            .with_label("color.steps", COLOR_PRICE_LABEL)
            .rename_field("mono.steps", "mono_steps")
            .rename_field("color.steps", "color_steps")
    });
    if let Ok(saved) = &saved {
        form.subjects = vec![(saved.plan.subject().to_owned(), format!("From {}", saved.plan.days()))];
        form.done = format!("Saved. The plan prices the open bills from {}.", saved.plan.days());
    }
    form.respond(caller.frame(), input, Some(saved.map(|saved| saved.effects)))
}

#[derive(Deserialize)]
struct RemovalForm {
    customer: String,
    plan: String,
}

async fn remove(caller: AdminCaller, Form(form): Form<RemovalForm>) -> FormResult {
    remove_plan(&caller.store, &form.customer, &form.plan).await?;
    Ok(Notice::success("The plan is removed. Final bills keep its prices.".to_owned()).redirect(PLANS_PATH))
}

#[derive(Template)]
#[template(path = "billing/cost_centres.html")]
struct CentresPage {
    frame: PageFrame,
    customers: Vec<(String, String)>,
    table: TableView<CostCentreLine>,
    /// What was typed and could not be saved.
    unsaved: Vec<CostCentreChange>,
    problem: String,
}

impl CentresPage {
    async fn load(caller: &AdminCaller, mut list: ListRequest) -> Result<Self, PageError> {
        list.prefer_managed();
        let lines = cost_centres(&list.scope).await?;
        // `cost_centres` has already applied the filter on managed devices, so the table must not apply it again.
        list.scope.managed = None;

        Ok(CentresPage {
            customers: customer_choices(&caller.store).await?,
            frame: caller.frame(),
            table: TableView::new(lines, &list, CENTRE_COLUMNS).await?,
            unsaved: Vec::new(),
            problem: String::new(),
        })
    }

    /// The text of a machine's field: what was typed and not saved, or else the stored cost centre.
    fn typed<'a>(&'a self, line: &'a CostCentreLine) -> &'a str {
        let is_for_machine = |change: &&CostCentreChange| {
            change.machine == line.machine || line.serial.as_ref() == Some(&change.machine)
        };
        let unsaved = self.unsaved.iter().find(is_for_machine).map(|change| &change.cost_centre);

        unsaved.or(line.cost_centre.as_ref()).map_or("", String::as_str)
    }
}

async fn list_centres(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = CentresPage::load(&caller, list).await?;

    page.table.export("cost-centres", CENTRE_CSV_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

/// The rows of the form whose cost centre differs from the one that the page showed.
fn changed_centres(input: &ChangeInput) -> Vec<CostCentreChange> {
    let mut shown = input.all("shown");
    let rows = input.all("customer").zip(input.all("machine")).zip(input.all("cost_centre"));

    rows.filter(|(_, typed)| shown.next() != Some(*typed))
        .map(|((customer, machine), typed)| CostCentreChange {
            customer: customer.to_owned(),
            machine: machine.to_owned(),
            cost_centre: typed.to_owned(),
        })
        .collect()
}

async fn set_centres(caller: AdminCaller, list: ListRequest, input: ChangeInput) -> FormResult {
    let changes = changed_centres(&input);
    if let Err(error) = set_cost_centres(&caller.store, &changes).await {
        let page = CentresPage::load(&caller, list).await?;
        return render_again(error, |problem| CentresPage { unsaved: changes, problem, ..page });
    }

    let saved = quire_web::counted(&(changes.len() as u64), "cost centre");
    Ok(Notice::success(format!("Saved {saved}. Final bills keep theirs."))
        .redirect(&list.address.current_href()))
}

#[derive(Template)]
#[template(path = "billing/amounts.html")]
struct AmountsPage {
    frame: PageFrame,
    month: Month,
    customers: Vec<(String, String)>,
    table: TableView<AmountSum>,
}

/// The amounts that a list's query selects, grouped by its parameter `by`.
pub(super) async fn amounts(
    store: &AdminStore,
    list: &mut ListRequest,
) -> Result<Vec<AmountSum>, ActionError> {
    let by: AmountGroup = parse_choice("by", list.address.value("by"))?.unwrap_or_default();
    // This also writes the report's period into the list's address, so that its further pages cover the same period.
    let report = pinned_report(store, list).await?;
    Ok(PriceBook::load(&report).await?.sums(&report, by).await?)
}

async fn show_amounts(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    let store = &caller.store;
    let month = list.address.parse::<UsageParams>()?.month(store)?;
    // Any value of `by` other than "cost-centre" is replaced with "site" below.
    let by_centre = list.address.value("by") == GROUPS[1].0;

    // The search applies to the sums, so it is hidden from the report, which would apply it to the devices.
    let search = list.address.value("q").to_owned();
    list.address.set("q", "");
    list.address.set("by", GROUPS[usize::from(by_centre)].0);
    let sums = match amounts(store, &mut list).await {
        Err(ActionError::Invalid(_)) if !month.period(&store.zone()).has_begun(clock::now()) => Vec::new(),
        sums => sums?,
    };
    list.address.set("q", &search);
    // The report has already applied the filter on managed devices, so the table must not apply it again.
    list.scope.managed = None;

    let page = AmountsPage {
        customers: customer_choices(store).await?,
        table: TableView::new(
            sums,
            &list,
            if by_centre { CENTRE_AMOUNT_COLUMNS } else { SITE_AMOUNT_COLUMNS },
        )
        .await?,
        frame: caller.frame(),
        month,
    };
    page.table.export("amounts", AMOUNT_CSV_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

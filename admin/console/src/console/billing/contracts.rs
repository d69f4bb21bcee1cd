//! The forms that move a site to another customer, and end a customer's contract.

use axum::extract::Path;
use quire_admin::billing::contracts::{ContractEnd, end_contract};
use quire_admin::clock;
use quire_admin::model::href::{percent_encode, site_href};
use quire_admin::model::period;
use quire_admin::sites::change_site_on;

use crate::console::change_form::{ChangeField, ChangeForm, ChangeInput};
use crate::console::pages::{FormResult, find_site};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/sites/{site}/move", RouteAccess::Admin, move_site)
        .post("/sites/{site}/move", RouteAccess::Admin, move_site)
        .get("/customers/{customer}/contract", RouteAccess::Admin, end_or_resume)
        .post("/customers/{customer}/contract", RouteAccess::Admin, end_or_resume)
}

async fn move_site(caller: AdminCaller, Path(name): Path<String>, mut input: ChangeInput) -> FormResult {
    let store = &caller.store;
    let site = find_site(&caller, &name).await?;
    input.suggest("date", period::local(clock::now(), &store.zone()).date());

    let customer = input.text("customer");
    let outcome = if input.is_new {
        None
    } else {
        let moved = change_site_on(store, &name, None, customer, input.date()).await;
        Some(moved.map(|(_, effects)| effects))
    };

    let customers = store.customers().await?;
    let others = customers
        .iter()
        .filter(|other| other.name != site.customer && other.ends_at.is_none())
        .map(|other| (other.name.as_str(), other.name.as_str()));
    let form = ChangeForm {
        title: format!("Move {} to another customer", site.name),
        about: format!(
            "{} gets a closing bill up to this day. It keeps its bills, contacts, notes and equipment IDs. The new customer's users see nothing from before.",
            site.customer
        ),
        fields: vec![
            ChangeField::select(
                "customer",
                "New customer",
                [("", "Choose a customer")].into_iter().chain(others),
            ),
            ChangeField::text("date", "First day billed to the new customer", ""),
        ],
        back: format!("{}/manage", site_href(&site.name)),
        done: format!("Saved. {} belongs to {}.", site.name, customer.unwrap_or_default()),
        ..ChangeForm::default()
    };
    form.respond(caller.frame(), input, outcome)
}

async fn end_or_resume(caller: AdminCaller, Path(name): Path<String>, mut input: ChangeInput) -> FormResult {
    let customer = caller.store.customer(&name).await?;
    let now = clock::now();
    input.suggest("date", period::local(now, &customer.zone).date());

    let undo = input.flag("undo") == Some(true);
    let end =
        ContractEnd { last_day: input.text("date").map(str::to_owned), undo, preview: input.is_preview };
    let outcome = if input.is_new { None } else { Some(end_contract(&caller.store, &name, &end, now).await) };

    let (verb, about) = match undo {
        true if customer.archived => (
            "Resume",
            "Billing goes on from now. Pages since the last bill are not billed. Each site needs a new connection string.",
        ),
        true => ("Resume", "Billing goes on without a break."),
        false => (
            "End",
            "The last bill becomes final four days later, unless it is on hold. Then the customer is archived, and its sites are revoked.",
        ),
    };
    let fields =
        if undo { Vec::new() } else { vec![ChangeField::text("date", "Last day that is billed", "")] };
    let form = ChangeForm {
        title: format!("{verb} the contract of {}", customer.name),
        about: about.to_owned(),
        fields,
        back: format!("/customers/{}", percent_encode(&customer.name)),
        done: format!("Saved. {about}"),
        ..ChangeForm::default()
    };
    form.respond(caller.frame(), input, outcome)
}

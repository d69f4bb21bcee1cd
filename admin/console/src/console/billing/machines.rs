//! The pages of machines: their list, the Contract tab of one, and the forms that change it.

use askama::Template;
use axum::extract::{Path, Query};
use quire_admin::billing::adjustments::{NewAdjustment, adjust};
use quire_admin::billing::changes::{MachineChange, MachineChangeKind, change_machine};
use quire_admin::billing::effect::BillEffect;
use quire_admin::billing::machine::list::{
    MachineEvent, MachineLine, SourceLine, machine_events, machine_sources, machines,
};
use quire_admin::billing::money::Money;
use quire_admin::billing::pages::BillingMeters;
use quire_admin::billing::replacements::confirm::{ReplacementLine, proposed_replacement};
use quire_admin::billing::typed_meters::{MeteredDevice, latest_meters, metered_device};
use quire_admin::billing::usage::CounterSnapshot;
use quire_admin::clock;
use quire_admin::equipment::duplicates::{IdOwner, duplicate_id_warning};
use quire_admin::list::columns::MACHINE_COLUMNS;
use quire_admin::model::choice::parse_choice;
use quire_admin::model::href::percent_encode;
use quire_admin::model::{ActionError, period, units};
use quire_admin::store::AdminStore;
use quire_proto::id::Millis;

use crate::console::billing::replacements::credit_field;
use crate::console::billing::{MANAGED, count_text, local_time, machine_href, meter_fields};
use crate::console::change_form::{ChangeField, ChangeForm, ChangeInput};
use crate::console::equipment::{EquipmentForm, equipment_form};
use crate::console::job_view::FollowedJob;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::machine::{MachineHeader, MachineTab};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable, sentence};

const COLUMNS: &[TableColumn] = &[
    ("title", "Machine", ""),
    ("customer", "Customer", ""),
    ("equipment_id", "Equipment ID", ""),
    ("managed", "Managed", "extra"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/usage/machines", RouteAccess::Viewer, list)
        .get("/sites/{site}/devices/{device}/machine", RouteAccess::Viewer, show)
        .get("/sites/{site}/devices/{device}/change", RouteAccess::Operator, change)
        .post("/sites/{site}/devices/{device}/change", RouteAccess::Operator, change)
        .get("/sites/{site}/devices/{device}/adjust", RouteAccess::Operator, adjust_pages)
        .post("/sites/{site}/devices/{device}/adjust", RouteAccess::Operator, adjust_pages)
}

#[derive(Template)]
#[template(path = "billing/machines.html")]
struct MachinesPage {
    customers: Vec<(String, String)>,
    frame: PageFrame,
    table: TableView<MachineLine>,
}

async fn list(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    list.prefer_managed();
    if caller.store.customer_view.is_some() {
        return Box::pin(super::customer_home::show(caller, list)).await;
    }

    let lines = machines(&list.scope).await?;
    // The query has already applied this filter.
    list.scope.managed = None;

    let page = MachinesPage {
        customers: super::customer_choices(&caller.store).await?,
        frame: caller.frame(),
        table: TableView::new(lines, &list, COLUMNS).await?,
    };
    page.table.export("machines", MACHINE_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

#[derive(Template)]
#[template(path = "billing/machine.html")]
struct MachinePage {
    frame: PageFrame,
    device: MeteredDevice,
    machine: MachineHeader,
    /// `None` for a device of a replaced collector.
    equipment: Option<EquipmentForm>,
    /// Set if another machine has its equipment ID.
    id_warning: Option<String>,
    source: SourceLine,
    /// The device under which the machine is billed, if that is another one and in scope.
    holder: Option<SourceLine>,
    meters: BillingMeters,
    latest: Option<CounterSnapshot>,
    events: Vec<MachineEvent>,
    /// The name of the open period.
    month: String,
}

async fn show(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    Query(followed): Query<FollowedJob>,
) -> FormResult {
    let store = &caller.store;
    let device = metered_device(store, &site, &id).await?;
    let mut sources = machine_sources(store, device.site.key, &device.id).await.map_err(ActionError::from)?;
    let events = machine_events(store, &sources).await.map_err(ActionError::from)?;

    let is_this_device =
        |source: &SourceLine| source.site_key == device.site.key && source.device == device.id;
    let Some(index) = sources.iter().position(is_this_device) else {
        let message = "this device is now listed as another one: find its machine under Machines";
        return Err(ActionError::NotFound(message.to_owned()).into());
    };
    let source = sources.remove(index);

    let equipment_id = source.equipment_id.as_deref().filter(|_| caller.can_operate()).unwrap_or_default();
    let id_warning =
        duplicate_id_warning(store, equipment_id, IdOwner::Device(&device.site.name, &device.id)).await?;

    render(&MachinePage {
        frame: caller.frame(),
        machine: MachineHeader::load(&caller, &device, MachineTab::Contract, &followed).await?,
        equipment: match equipment_form(store, &site, &device.id, caller.can_operate()).await {
            Err(ActionError::NotFound(_)) => None,
            form => Some(form?),
        },
        holder: sources.into_iter().find(SourceLine::is_holder),
        meters: source.billing_meters.map_or(device.site.payer.meters, BillingMeters::from),
        latest: latest_meters(store, &device).await?,
        month: device.site.open_period().map(|open| open.month().short()).unwrap_or_default(),
        id_warning: id_warning.as_deref().map(sentence),
        source,
        events,
        device,
    })
}

pub(super) fn form_of(
    device: &MeteredDevice,
    title: &str,
    about: &str,
    fields: Vec<ChangeField>,
) -> ChangeForm {
    let serial = device.serial.as_deref().filter(|serial| **serial != device.title).unwrap_or_default();
    ChangeForm {
        title: format!("{title}: {} {serial}", device.title),
        about: about.to_owned(),
        fields,
        back: machine_href(&device.site.name, &device.id),
        done: "Saved. The open bills include the change.".to_owned(),
        ..ChangeForm::default()
    }
}

/// The choice of the site that a machine has moved to.
async fn new_site_field(
    store: &AdminStore,
    device: &MeteredDevice,
    now: Millis,
) -> Result<ChangeField, ActionError> {
    let others = store.current_sites(now).await?.into_iter().filter(|site| site.folded != device.site.folded);
    let sites = others.map(|site| (site.name.clone(), format!("{} ({})", site.name, site.customer)));
    let choices = [(String::new(), "Choose a site".to_owned())].into_iter().chain(sites);
    Ok(ChangeField::select("to_site", "New site", choices))
}

/// The fields that describe a machine's replacement.
fn new_machine_fields() -> [ChangeField; 5] {
    [
        ChangeField::text("new_serial", "New machine's serial number", "It need not be on the network yet."),
        ChangeField::text(
            "new_model",
            "New machine's model",
            "Make and model. Not needed if Quire has found it.",
        ),
        ChangeField::text(
            "new_equipment_id",
            "New machine's equipment ID",
            "Its number in your accounting system.",
        ),
        ChangeField::text(
            "new_total",
            "New machine's total",
            "Without it, pages count from its first reading.",
        ),
        ChangeField::text("new_color", "New machine's colour count", ""),
    ]
}

async fn change_form(
    store: &AdminStore,
    device: &MeteredDevice,
    kind: MachineChangeKind,
    now: Millis,
) -> Result<ChangeForm, ActionError> {
    let latest = latest_meters(store, device).await?;
    let latest_hint = |count: fn(&CounterSnapshot) -> Option<u64>| match &latest {
        Some(meters) if count(meters).is_some() => {
            format!("{} on {}", count_text(&count(meters)), local_time(&meters.at, device.site.zone(), &true))
        }
        _ => String::new(),
    };
    let mut fields = vec![
        ChangeField::text("date", "Day", ""),
        ChangeField::text("total", "Total meter", &latest_hint(|meters| meters.counters.total)),
        ChangeField::text("color", "Colour meter", &latest_hint(|meters| meters.counters.color)),
    ];

    let (title, about) = match kind {
        MachineChangeKind::Managed => (
            "Managed from",
            "Pages are billed from this meter on, or without one from the beginning of this day.",
        ),
        MachineChangeKind::Unmanaged => {
            fields[0] = ChangeField::text("date", "First day without a contract", "");
            ("Managed until", "Pages are billed up to this meter, or without one until this day begins.")
        }
        MachineChangeKind::Removed => {
            ("Removed", "Pages are billed up to this meter, or without one up to the day's last meter.")
        }
        MachineChangeKind::Moved => {
            let field = new_site_field(store, device, now).await?;
            fields.insert(0, field);
            ("Moved", "Pages up to this meter are billed here, and later ones at the new site.")
        }
        MachineChangeKind::Replaced => {
            fields.extend(new_machine_fields());
            ("Replaced", "This machine is billed up to its last meter, and the new one from its first.")
        }
        MachineChangeKind::Meters => {
            fields = meter_fields(&[("", "As for the customer")]).into();
            fields.push(ChangeField::text(
                "color_percent",
                "Colour percentage",
                "To estimate unclassified pages: this part is colour, and the rest monochrome.",
            ));
            ("Billing meters", "They apply to this machine in all open periods.")
        }
    };
    Ok(form_of(device, title, about, fields))
}

async fn apply_change(
    store: &AdminStore,
    device: &MeteredDevice,
    kind: MachineChangeKind,
    input: &ChangeInput,
) -> Result<Vec<BillEffect>, ActionError> {
    let text = |name: &str| input.text(name).map(str::to_owned);
    let change = MachineChange {
        site: device.site.name.clone(),
        device: device.id.clone(),
        kind,
        date: text("date"),
        total: input.count("total")?,
        color: input.count("color")?,
        to_site: text("to_site"),
        new_serial: text("new_serial"),
        new_model: text("new_model"),
        new_equipment_id: text("new_equipment_id"),
        new_total: input.count("new_total")?,
        new_color: input.count("new_color")?,
        large_twice: input.flag("large_twice"),
        unclassified_as_mono: input.flag("unclassified_as_mono"),
        unclassified_color_percent: input.percent("color_percent")?,
        no_credit: input.flag("no_credit") == Some(true),
        confirm: input.flag("confirm") == Some(true),
        preview: input.is_preview,
    };
    change_machine(store, &change, clock::now()).await
}

/// Fills in the day and the new machine of a replacement that the site has reported.
fn suggest_successor(input: &mut ChangeInput, line: &ReplacementLine) {
    let proposal = &line.replacement;
    // The field also takes an id, for a machine that its serial number does not identify.
    let serial = proposal.new_serial.as_ref().filter(|_| proposal.new_serial != line.serial);

    input.suggest("date", proposal.date);
    input.suggest("new_serial", serial.unwrap_or(&proposal.new_device));
}

async fn change(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    mut input: ChangeInput,
) -> FormResult {
    let store = &caller.store;
    let now = clock::now();
    let device = metered_device(store, &site, &id).await?;
    let kind = parse_choice("kind", input.text("kind").unwrap_or_default())?.unwrap_or_default();
    let reported = match kind {
        MachineChangeKind::Replaced | MachineChangeKind::Removed => {
            Box::pin(proposed_replacement(store, &device, now)).await?
        }
        _ => None,
    };

    if let Some(line) = reported.as_ref().filter(|_| input.is_new && kind == MachineChangeKind::Replaced) {
        suggest_successor(&mut input, line);
    }
    input.suggest("date", period::local(now, device.site.zone()).date());

    let outcome =
        if input.is_new { None } else { Some(Box::pin(apply_change(store, &device, kind, &input)).await) };

    let mut form = change_form(store, &device, kind, now).await?;
    if let Some(id) = input.text("new_equipment_id") {
        form.warning =
            duplicate_id_warning(store, id, IdOwner::Serial(input.text("new_serial").unwrap_or_default()))
                .await?
                .map(|why| sentence(&why));
    }
    if let Some(line) = reported {
        form.about +=
            &format!(" Its site names {} as the successor. {}", line.replacement.new_name(), line.facts());
        if line.replacement.credit.is_some() {
            input.suggest("no_credit", false);
            form.fields.push(credit_field());
        }

        // Most doubts advise to record the machine as removed.
        let doubt = line.replacement.doubt.filter(|_| kind == MachineChangeKind::Replaced);
        let warnings = Vec::from_iter(doubt.into_iter().chain(form.warning.take()));
        form.warning = (!warnings.is_empty()).then(|| warnings.join(" "));
    }
    form.respond(caller.frame(), input, outcome)
}

async fn apply_adjustment(
    store: &AdminStore,
    site: String,
    device: String,
    input: &ChangeInput,
) -> Result<Vec<BillEffect>, ActionError> {
    let sign = if input.text("way") == Some("add") { 1 } else { -1 };
    let mono = input.count("mono")?.map(|pages| sign * units::signed(pages));
    let color = input.count("color")?.map(|pages| sign * units::signed(pages));

    let amount = input.text("amount").map(Money::parse_typed).transpose();
    let amount = amount.map_err(|why| ActionError::invalid(why).naming_field("amount"))?;
    if amount.is_some_and(|amount| amount < Money::default()) {
        let why = "type the amount without a sign, and choose Credit";
        return Err(ActionError::invalid_field("amount", why));
    }
    let amount = amount.map(|amount| if sign < 0 { amount.negated() } else { amount });

    let reason = input.text("reason").unwrap_or_default().to_owned();
    let adjustment = NewAdjustment { site, device, mono, color, amount, reason, preview: input.is_preview };
    adjust(store, &adjustment, clock::now()).await
}

async fn adjust_pages(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    input: ChangeInput,
) -> FormResult {
    let device = metered_device(&caller.store, &site, &id).await?;
    let outcome =
        if input.is_new { None } else { Some(apply_adjustment(&caller.store, site, id, &input).await) };

    let fields = vec![
        ChangeField::select("way", "Adjustment", [("credit", "Credit"), ("add", "Further charge")]),
        ChangeField::text("mono", "Monochrome pages", ""),
        ChangeField::text("color", "Colour pages", ""),
        ChangeField::text(
            "amount",
            "Amount",
            "Money before taxes, for example to correct a final bill. It needs a price plan.",
        ),
        ChangeField::text("reason", "Reason", "The bill and the statement show it."),
    ];
    let form = form_of(&device, "Credit or charge", "The adjustment goes on the next bill.", fields);
    form.respond(caller.frame(), input, outcome)
}

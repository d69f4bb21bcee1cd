//! The form behind the link of a meter request. The link's code replaces a login, for that request's machines only.

use askama::Template;
use axum::extract::{Form, Path, State};
use quire_admin::billing::typed_meters::{NewTypedMeter, parse_count, type_first_meter};
use quire_admin::clock;
use quire_admin::delivery::meter_requests::{OpenMeterRequest, RequestedMachine, open_request};
use quire_admin::model::ActionError;
use quire_admin::store::AdminStore;
use quire_admin::store::audit::AuditActor;
use quire_admin::store::brand::DealerBrand;
use quire_admin::store::scope::CustomerScope;
use quire_web::Notice;
use serde::Deserialize;

use crate::console::access::client::HttpClient;
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminConsoleState, RouteAccess, RouteTable};

const NOT_NEEDED: &str = "Nothing was saved: the meters of that machine are no longer needed.";

pub(crate) fn routes() -> RouteTable {
    RouteTable::default().get("/meters/{code}", RouteAccess::Public, show).post(
        "/meters/{code}",
        RouteAccess::Public,
        save,
    )
}

/// The meters of one machine. The contact can neither choose the date of the reading nor declare a meter reset.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AnswerForm {
    device: String,
    total: String,
    mono: String,
    color: String,
    confirm: bool,
}

impl AnswerForm {
    fn to_meter(&self, site: &str) -> Result<NewTypedMeter, ActionError> {
        let count = |field: &str, text: &str| {
            if text.trim().is_empty() {
                return Ok(None);
            }
            parse_count(text).map(Some).map_err(|why| ActionError::invalid_field(field, why))
        };

        Ok(NewTypedMeter {
            site: site.to_owned(),
            device: self.device.clone(),
            total: count("total", &self.total)?,
            mono: count("mono", &self.mono)?,
            color: count("color", &self.color)?,
            confirm: self.confirm,
            ..NewTypedMeter::default()
        })
    }
}

#[derive(Template)]
#[template(path = "billing/meter_link.html")]
struct MeterLinkPage {
    brand: DealerBrand,
    reply_to: Option<String>,
    request: OpenMeterRequest,
    typed: AnswerForm,
    problem: String,
    /// The meter looks like a typo, so the page offers to confirm it.
    is_doubted: bool,
}

impl MeterLinkPage {
    async fn load(store: &AdminStore, code: &str, typed: AnswerForm) -> Result<Self, ActionError> {
        let brand = store.brand().await?;
        let expired = || {
            ActionError::NotFound(format!(
                "this link has expired or is incomplete: ask {} for a new one",
                brand.name
            ))
        };
        let request = open_request(store, code).await?.ok_or_else(expired)?;

        let reply_to = store.dealer().await?.reply_to;
        Ok(MeterLinkPage { brand, reply_to, request, typed, problem: String::new(), is_doubted: false })
    }

    /// Whether the machine named in the form still waits for its meters.
    fn needs_answer(&self) -> bool {
        self.request.machines.iter().any(|machine| machine.id == self.typed.device)
    }

    /// The machine whose form is shown. There is only one form, so that sending it cannot discard what was typed into another.
    fn current(&self) -> Option<&RequestedMachine> {
        self.request
            .machines
            .iter()
            .find(|machine| machine.id == self.typed.device)
            .or(self.request.machines.first())
    }
}

async fn show(
    State(console): State<AdminConsoleState>,
    Path(code): Path<String>,
    Form(query): Form<AnswerForm>,
) -> FormResult {
    let form = AnswerForm { device: query.device, ..AnswerForm::default() };
    let page = MeterLinkPage::load(&console.store, &code, form).await?;
    render(&page)
}

async fn save(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    Path(code): Path<String>,
    Form(typed): Form<AnswerForm>,
) -> FormResult {
    let page = MeterLinkPage::load(&console.store, &code, typed).await?;
    let href = format!("/meters/{code}");
    if !page.needs_answer() {
        return Ok(Notice::warning(NOT_NEEDED).redirect(&href));
    }

    let actor = AuditActor {
        name: format!("{} (meter request)", page.request.email),
        address: client.address.to_string(),
    };
    let store = console.store.restricted(CustomerScope::one(page.request.customer_key), actor);
    let stored = match page.typed.to_meter(&page.request.site) {
        Ok(meter) => type_first_meter(&store, &meter, Some(page.request.created_at_ms), clock::now()).await,
        Err(error) => Err(error),
    };

    match stored {
        Ok(line) => {
            let message = format!(
                "Saved the meters of {}: total {}.",
                line.serial.unwrap_or(line.title),
                quire_web::grouped(&line.total)
            );
            Ok(Notice::success(message).redirect(&href))
        }
        Err(error) => {
            // Another answer may have been stored since the page was loaded.
            let page = MeterLinkPage::load(&console.store, &code, page.typed).await?;
            if !page.needs_answer() {
                return Ok(Notice::warning(NOT_NEEDED).redirect(&href));
            }

            let is_doubted = matches!(error, ActionError::Conflict(_));
            render_again(error, |problem| MeterLinkPage { problem, is_doubted, ..page })
        }
    }
}

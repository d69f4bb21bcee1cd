//! The import of a list or a table of networks into a site's settings, with its preview.

use askama::Template;
use axum::extract::{Form, Path, Query};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Redirect};
use quire_admin::model::SiteLine;
use quire_admin::model::href::site_href;
use quire_coordinator::settings::NetworkImport;
use quire_web::render_marked;
use serde::Deserialize;

use crate::console::frame::PageFrame;
use crate::console::job_view::with_job;
use crate::console::pages::{FormResult, find_site};
use crate::console::settings::SettingsTarget;
use crate::console::settings::several::send_to_all;
use crate::console::{AdminCaller, RouteAccess, RouteTable, sentence};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/sites/{site}/networks/import", RouteAccess::Operator, show)
        .post("/sites/{site}/networks/import", RouteAccess::Operator, submit)
        .takes_settings()
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ImportForm {
    networks: String,
    /// The fingerprint of the preview that was confirmed.
    previewed: String,
}

#[derive(Template)]
#[template(path = "settings/networks.html")]
struct ImportPage {
    frame: PageFrame,
    site: SiteLine,
    networks: String,
    preview: Option<NetworkImport>,
    error: String,
}

impl ImportPage {
    fn respond(self) -> FormResult {
        let status = if self.error.is_empty() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        let field = (!self.error.is_empty()).then_some("networks");
        Ok((status, Html(render_marked(&self, field)?)).into_response())
    }

    fn refuse(self, error: String) -> FormResult {
        ImportPage { error, ..self }.respond()
    }
}

async fn show(caller: AdminCaller, Path(site): Path<String>, Query(form): Query<ImportForm>) -> FormResult {
    let site = find_site(&caller, &site).await?;

    ImportPage { frame: caller.frame(), site, networks: form.networks, preview: None, error: String::new() }
        .respond()
}

async fn submit(caller: AdminCaller, Path(site): Path<String>, Form(form): Form<ImportForm>) -> FormResult {
    let site = find_site(&caller, &site).await?;
    let target = SettingsTarget::load(&caller.store, site.clone()).await?;
    let page = ImportPage {
        frame: caller.frame(),
        site,
        networks: form.networks,
        preview: None,
        error: String::new(),
    };

    let settings = target.reported().map_or("", |settings| &settings.toml);
    let import = match NetworkImport::of_text(&page.networks, settings) {
        Ok(import) if import.networks.is_empty() && import.skipped.is_empty() => {
            return page.refuse("Networks: enter at least one.".to_owned());
        }
        Ok(import) => import,
        Err(why) => return page.refuse(format!("Networks: {why}.")),
    };
    if form.previewed != import.fingerprint() {
        return ImportPage { preview: Some(import), ..page }.respond();
    }

    let text = format!("[discovery]\n{}", quire_coordinator::settings::segments_key(&import.segment_items()));
    let sent = send_to_all(&caller.store, std::slice::from_ref(&page.site), &text).await?;
    match sent.into_iter().collect::<Result<String, String>>() {
        Ok(job) => {
            let networks_href = format!("{}/networks", site_href(&page.site.name));
            Ok(Redirect::to(&with_job(&networks_href, &job)).into_response())
        }
        Err(why) => page.refuse(sentence(&why)),
    }
}

//! The public page of an install link, and its downloads. Neither changes anything.

use anyhow::Context as _;
use askama::Template;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::IntoResponse as _;
use data_encoding::HEXLOWER;
use quire_admin::clock;
use quire_admin::export::spool::stream_file;
use quire_admin::link::connect_string::{self, PublicAddress};
use quire_admin::model::ActionError;
use quire_admin::releases::catalog::file_path;
use quire_admin::releases::installers::{OfferedInstaller, installable, offered_installers};
use quire_admin::sites::install_link;
use quire_admin::store::AdminStore;
use quire_admin::store::brand::DealerBrand;
use quire_proto::enrollment::EnrollmentString;
use quire_proto::id::Millis;

use crate::console::access::client::HttpClient;
use crate::console::manage::company::public_address_at;
use crate::console::pages::{FormResult, render};
use crate::console::{AdminConsoleState, RouteAccess, RouteTable};

pub(in crate::console) fn routes() -> RouteTable {
    RouteTable::default().get("/install/{code}", RouteAccess::Public, show).get(
        "/download/{hash}/{file}",
        RouteAccess::Public,
        download,
    )
}

#[derive(Template)]
#[template(path = "releases/install.html")]
struct InstallPage {
    site: String,
    company: String,
    brand: DealerBrand,
    reply_to: Option<String>,
    expires_at: Millis,
    address: PublicAddress,
    console_url: String,
    connect: EnrollmentString,
    installers: Vec<OfferedInstaller>,
}

/// Returns the site and the expiry time of the install link whose code has this hash.
async fn find_valid_link(store: &AdminStore, hash: &[u8]) -> Result<(String, Millis), ActionError> {
    let message = "this install link was used, has expired or was revoked. If Quire is not installed yet, ask your dealer for a new one";
    install_link::find(store, hash, clock::now())
        .await?
        .ok_or_else(|| ActionError::NotFound(message.to_owned()))
}

async fn show(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    Path(code): Path<String>,
) -> FormResult {
    let store = &console.store;
    let console_url = client.console_url;
    let (site, expires_at) = find_valid_link(store, &install_link::code_hash(&code)).await?;

    let address = public_address_at(&console, &store.dir, &console_url);
    let connect =
        EnrollmentString { upstream: address.to_string(), ..connect_string::for_code(&store.dir, &code)? };
    let downloads = install_link::downloads_url(&console_url, &code);
    let installers = offered_installers(store, &downloads, &connect, clock::now()).await?;

    let dealer = store.dealer().await?;
    let brand = store.brand().await?;
    let page = render(&InstallPage {
        site,
        company: dealer.company.unwrap_or_else(|| "your dealer".to_owned()),
        brand,
        reply_to: dealer.reply_to,
        expires_at,
        address,
        console_url,
        connect,
        installers,
    })?;
    Ok(([("x-robots-tag", "noindex")], page).into_response())
}

async fn download(
    State(console): State<AdminConsoleState>,
    Path((hash, name)): Path<(String, String)>,
) -> FormResult {
    let store = &console.store;
    find_valid_link(store, &HEXLOWER.decode(hash.as_bytes()).unwrap_or_default()).await?;

    let releases = installable(store, clock::now()).await?;
    let mut installers = releases.into_iter().filter_map(|release| release.manifest.installer);
    let installer = installers.find(|installer| installer.name == name);
    let installer = installer.ok_or_else(|| {
        ActionError::NotFound("this package is not offered any more: open the install link again".to_owned())
    })?;

    let file = std::fs::File::open(file_path(&store.dir, &installer)).context("open a release's package")?;
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, installer.length.to_string()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    Ok((headers, Body::from_stream(stream_file(file))).into_response())
}

//! *Use at these sites*: the choice of sites, and the upload of one profile to all of them.

use std::collections::BTreeMap;

use axum::extract::{Form, Path};
use quire_admin::clock;
use quire_admin::jobs::{JobKind, MAX_SCRIPT_BYTES, add_job};
use quire_admin::model::{ActionError, SiteLine, SiteState};
use quire_admin::profiles::sites_with_model;
use quire_proto::input::same_name;
use quire_web::{Notice, counted};

use crate::console::job_view::{FollowedJob, return_href};
use crate::console::site::{SiteHeader, SiteResult, actions};
use crate::console::{AdminCaller, PageError, sentence};

/// Size limit of a form with a profile. It is far above that of a profile, so that a long one gets a message.
pub(super) const MAX_FORM_BYTES: usize = 16 * MAX_SCRIPT_BYTES;

/// The page with the result at each site.
const UPLOADS_HREF: &str = "/jobs?q=script";

/// A browser posts the lines of a text area with CR LF. A profile's hash must not depend on how it was sent.
pub(super) fn with_line_feeds(source: &str) -> String {
    source.replace("\r\n", "\n")
}

pub(super) struct UploadTarget {
    pub(super) name: String,
    /// The customer, and how many printers of the model the site has.
    pub(super) detail: String,
    pub(super) is_current: bool,
}

/// The sites in the caller's scope that take jobs.
pub(super) struct UploadTargets {
    /// The page's own site, and then those with the model.
    pub(super) likely: Vec<UploadTarget>,
    pub(super) others: Vec<UploadTarget>,
}

impl UploadTargets {
    pub(super) async fn load(
        caller: &AdminCaller,
        current: &SiteLine,
        model: Option<&str>,
    ) -> Result<UploadTargets, PageError> {
        let printers = match model {
            Some(model) => sites_with_model(&caller.store, model).await?,
            None => BTreeMap::new(),
        };

        let mut choices = UploadTargets { likely: Vec::new(), others: Vec::new() };
        for site in open_sites(caller).await? {
            let is_current = site.key == current.key;
            let count = printers.get(&site.key);
            let detail = match count {
                Some(count) => format!("{}, {} of this model", site.customer, counted(count, "printer")),
                None => site.customer,
            };

            let list = if is_current || count.is_some() { &mut choices.likely } else { &mut choices.others };
            list.push(UploadTarget { name: site.name, detail, is_current });
        }

        choices.likely.sort_by_key(|choice| !choice.is_current);
        Ok(choices)
    }

    /// Lists the other sites alone, for a profile that the page's own site has already.
    pub(super) fn without_current(self) -> UploadTargets {
        UploadTargets { likely: self.others, others: Vec::new() }
    }
}

async fn open_sites(caller: &AdminCaller) -> Result<Vec<SiteLine>, PageError> {
    let mut sites = caller.store.sites(clock::now()).await?;
    sites.retain(|site| site.state != SiteState::Revoked);
    Ok(sites)
}

/// The form has `source`, a `site` for each chosen one, the page to go `back` to, and perhaps the `device` of this site on which
/// the trial is to begin.
pub(super) async fn submit(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/profiles", &FollowedJob::default()).await?;
    let field = |name: &str| fields.iter().find(|field| field.0 == name).map_or("", |field| field.1.as_str());
    let back = return_href(field("back")).unwrap_or(&head.back);
    let source = with_line_feeds(field("source"));
    let device = field("device");

    let names: Vec<&str> =
        fields.iter().filter(|field| field.0 == "site").map(|field| field.1.as_str()).collect();
    let mut sites = open_sites(&caller).await?;
    sites.retain(|site| names.iter().any(|name| same_name(name, &site.name)));
    if sites.len() < names.len() {
        return Ok(Notice::error("Nothing was sent: a chosen site is no longer listed. Choose again.")
            .redirect(back));
    }

    let job_for = |site: &SiteLine| {
        let begins_on_device =
            site.key == head.site.key && !device.is_empty() && head.why_not("read").is_none();
        match begins_on_device {
            true => JobKind::Trial { source: source.clone(), device: device.to_owned() },
            false => JobKind::Script(source.clone()),
        }
    };
    match sites.as_slice() {
        [] => return Ok(Notice::error("Choose at least one site.").redirect(back)),
        [site] if site.key == head.site.key => {
            return actions::start(&caller, site, &job_for(site), back).await;
        }
        _ => {}
    }

    let mut skipped = Vec::new();
    for site in &sites {
        match add_job(&caller.store, site.key, &job_for(site), clock::now()).await {
            Ok(_) => {}
            // The profile itself is invalid, so the first site has refused it already.
            Err(ActionError::Invalid(why)) => return Ok(Notice::error(sentence(&why.text)).redirect(back)),
            Err(error) => skipped.push(format!("{}: {}", site.name, error.into_step_failure())),
        }
    }
    Ok(sent_notice(sites.len() - skipped.len(), &skipped).redirect(UPLOADS_HREF))
}

fn sent_notice(sent: usize, skipped: &[String]) -> Notice {
    let text =
        format!("The profile was sent to {}. Their results appear below.", counted(&(sent as u64), "site"));
    match skipped {
        [] => Notice::success(text),
        _ => Notice::warning(format!("{text} It was not sent to:\n{}", skipped.join("\n"))),
    }
}

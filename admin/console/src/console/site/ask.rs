//! *Ask it now* for one address: the cause of its silence, the test of a credential, and saving one that works.

use askama::Template;
use axum::extract::{Form, Path, Query};
use quire_admin::jobs::{CredentialText, JobKind, job_output};
use quire_admin::model::href::percent_encode;
use quire_proto::job_type::JobType;
use quire_proto::upstream::AddressFinding;
use serde::Deserialize;

use crate::console::job_view::FollowedJob;
use crate::console::site::{SiteHeader, SiteResult, actions, render};
use crate::console::{AdminCaller, PageFrame};

const AUTH_PROTOCOLS: [(&str, &str); 7] = [
    ("sha", "SHA-1"),
    ("sha224", "SHA-224"),
    ("sha256", "SHA-256"),
    ("sha384", "SHA-384"),
    ("sha512", "SHA-512"),
    ("md5", "MD5"),
    ("", "None"),
];
const PRIVACY_PROTOCOLS: [(&str, &str); 5] =
    [("aes", "AES-128"), ("aes192", "AES-192"), ("aes256", "AES-256"), ("des", "DES"), ("", "None")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AskQuery {
    address: String,
}

/// The fields of all the page's forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AskForm {
    /// `community`, `user`, `save-address` or `save-network`. Anything else only asks.
    action: String,
    address: String,
    /// The job whose credential is saved.
    test: String,
    community: String,
    user: String,
    auth: String,
    auth_pass: String,
    privacy: String,
    priv_pass: String,
    context: String,
    permission: String,
}

impl AskForm {
    fn job(&self) -> JobKind {
        let credential = match self.action.as_str() {
            "save-address" | "save-network" => {
                return JobKind::SaveCredential {
                    test: self.test.clone(),
                    whole_network: self.action == "save-network",
                };
            }
            "community" => {
                Some(CredentialText::of_keys([("version", "2c"), ("community", self.community.as_str())]))
            }
            "user" => Some(CredentialText::of_keys([
                ("version", "3"),
                ("user", self.user.trim()),
                ("auth", self.auth.as_str()),
                ("auth_pass", self.auth_pass.as_str()),
                ("priv", self.privacy.as_str()),
                ("priv_pass", self.priv_pass.as_str()),
                ("context", self.context.trim()),
                ("permission", self.permission.trim()),
            ])),
            _ => None,
        };
        JobKind::Diagnose { address: self.address.trim().to_owned(), credential }
    }
}

#[derive(Template)]
#[template(path = "site/ask.html")]
struct AskPage {
    frame: PageFrame,
    head: SiteHeader,
    address: String,
    /// The result of the followed job, and that job's id.
    finding: Option<AddressFinding>,
    job: String,
}

impl AskPage {
    fn auth_protocols(&self) -> [(&'static str, &'static str); 7] {
        AUTH_PROTOCOLS
    }

    fn privacy_protocols(&self) -> [(&'static str, &'static str); 5] {
        PRIVACY_PROTOCOLS
    }
}

fn href(head: &SiteHeader, address: &str) -> String {
    head.link(&format!("/ask?address={}", percent_encode(address)))
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(query): Query<AskQuery>,
    Query(followed): Query<FollowedJob>,
) -> SiteResult {
    let mut head = SiteHeader::load(&caller, &site, "/devices", &followed).await?;
    head.back = href(&head, &query.address);

    let is_diagnosis =
        head.followed.as_ref().is_some_and(|view| view.job.job_type() == Some(JobType::Diagnose));
    let output = if is_diagnosis { job_output(&caller.store, &followed.job).await? } else { None };
    let finding = output.and_then(|output| output.diagnosis);
    if finding.is_some() {
        head.followed = None;
    }

    render(&AskPage { frame: caller.frame(), head, address: query.address, finding, job: followed.job })
}

pub(super) async fn submit(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(form): Form<AskForm>,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/devices", &FollowedJob::default()).await?;
    actions::start(&caller, &head.site, &form.job(), &href(&head, form.address.trim())).await
}

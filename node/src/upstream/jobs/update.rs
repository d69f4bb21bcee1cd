//! Validation of an `update` job before it enters the log. Each node decides later whether it trusts the publisher.

use quire_proto::store::self_update::What;
use quire_proto::store::{StartUpdate, UpdateManifest};
use quire_proto::text::sanitize;
use quire_proto::upstream::{JobManifest, UpdateJob};

use super::{JobFailure, refusal};
use crate::update::signed;

const MAX_MANIFESTS: usize = 8;

pub(super) fn validate(id: &str, job: UpdateJob) -> Result<What, JobFailure> {
    let UpdateJob { version, manifests, cancel } = job;
    if cancel {
        return Ok(What::Cancel(true));
    }

    if !(1..=MAX_MANIFESTS).contains(&manifests.len()) {
        return Err(refusal(format!("a release needs 1 to {MAX_MANIFESTS} manifests")));
    }

    let to_stored =
        |JobManifest { platform, manifest, signature }| UpdateManifest { platform, manifest, signature };
    let manifests: Vec<_> = manifests.into_iter().map(to_stored).collect();
    for sent in &manifests {
        let manifest = signed(sent).parse().map_err(|error| refusal(sanitize(&error.to_string())))?;
        if manifest.version.to_string() != version || manifest.platform != sent.platform {
            return Err(refusal("a manifest is of another version or platform than the job names"));
        }
    }
    Ok(What::Start(StartUpdate { job: id.to_owned(), version, manifests }))
}

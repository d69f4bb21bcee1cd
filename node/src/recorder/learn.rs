//! Learning of a model's meters from the objects that a recording would capture. They stay in memory.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_device::learn::{LearnError, LearnedProfile, PanelMeters, learn, learn_after_test_page};
use quire_device::script::{ProfileRegistry, Recording};
use quire_snmp::{Credential, Snmp};

use super::capture;

/// Walks a printer, and finds the panel's meters among its objects. `test_page` is the profile that gave those meters
/// before the user printed a colour page.
pub(crate) async fn learn_profile(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    profiles: &ProfileRegistry,
    panel: PanelMeters,
    test_page: Option<String>,
) -> Result<LearnedProfile, LearnError> {
    let (objects, gaps) = capture::run(snmp, peer, credential).await.map_err(|_| LearnError::NoAnswer)?;

    match learn_from_recording(&Recording::from(objects), profiles, panel, test_page).await {
        Err(LearnError::NoMatch) if !gaps.is_empty() => Err(LearnError::IncompleteWalk),
        result => result,
    }
}

/// Ignores the subtrees that a walk skips, which another program's recording may have.
pub(crate) async fn learn_from_recording(
    recording: &Recording,
    profiles: &ProfileRegistry,
    panel: PanelMeters,
    test_page: Option<String>,
) -> Result<LearnedProfile, LearnError> {
    let mut objects = recording.objects().clone();
    objects.retain(|oid, _| capture::skipped_subtree(oid).is_none());

    let active = profiles.active();
    let recording = Recording::from(objects);
    let search = tokio::task::spawn_blocking(move || match test_page {
        Some(source) => learn_after_test_page(&recording, &active, &source, panel),
        None => learn(&recording, &active, panel),
    });
    search.await.unwrap_or(Err(LearnError::Interrupted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn meters_are_not_learned_from_a_job_table() {
        let learn_below = async |subtree: &str| {
            let recording = Recording::parse(&format!(
                "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|10000\n\
                 1.3.6.1.4.1.{subtree}.1.0|2|7000\n1.3.6.1.4.1.{subtree}.2.0|2|3000"
            ));
            learn_from_recording(
                &recording,
                &ProfileRegistry::built_in(),
                PanelMeters { mono: 7000, color: 3000 },
                None,
            )
            .await
        };

        assert_eq!(learn_below("1347.48").await.unwrap().color.value, 3000);
        assert_eq!(learn_below("1347.47").await, Err(LearnError::NoMatch));
    }
}

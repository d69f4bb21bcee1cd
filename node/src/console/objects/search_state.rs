//! What holds the search back: a pause, and nodes that may not ping.

use quire_coordinator::settings::{DiscoverySettings, Settings, name_list, pause};
use quire_platform::advice;
use quire_proto::store::Member;
use quire_web::api::ApiTime;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::doctor::NO_PING_CAPABILITY;

/// A pause of the search.
#[derive(Deserialize, Serialize, ToSchema)]
#[schema(as = SearchPause)]
pub(crate) struct PauseObject {
    /// Who paused it, as in the audit log.
    pub(crate) by: String,
    pub(crate) at: ApiTime,
    /// The site set it, so the Web Admin cannot lift it.
    pub(crate) on_site: bool,
}

impl PauseObject {
    pub(super) fn of(settings: &Settings) -> Option<Self> {
        let pause = settings.pause()?;
        Some(PauseObject {
            by: pause.by.clone(),
            at: ApiTime(pause.at_ms),
            on_site: pause::is_on_site(pause),
        })
    }
}

/// Names the nodes that should ping and may not, with the remedy.
pub(super) fn ping_problem(members: &[Member], discovery: &DiscoverySettings) -> Option<String> {
    let names: Vec<String> = members
        .iter()
        .filter(|member| !member.witness && lacks_ping(member))
        .map(|member| member.name.clone())
        .collect();
    if names.is_empty() || !discovery.uses_ping() {
        return None;
    }

    let names = name_list(names);
    let remedy = advice::ALLOW_PING;
    Some(format!(
        "Ping is not allowed on {names}, so a large network's printers can take hours to find. Remedy: {remedy}."
    ))
}

fn lacks_ping(member: &Member) -> bool {
    member.capabilities.iter().any(|name| name == NO_PING_CAPABILITY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::PING_CAPABILITY;

    #[test]
    fn ping_problem_names_only_nodes_that_would_ping_and_may_not() {
        let node = |name: &str| Member {
            name: name.into(),
            capabilities: vec![NO_PING_CAPABILITY.into()],
            ..Member::default()
        };
        let members = [
            node("n1"),
            Member { capabilities: vec![PING_CAPABILITY.into()], ..node("n2") },
            Member { witness: true, ..node("n3") },
            Member { capabilities: Vec::new(), ..node("just-joined") },
        ];
        let large = Settings::parse("[discovery]\nsegments = ['10.0.0.0/14']").unwrap().discovery;

        assert!(ping_problem(&members, &large).unwrap().contains(" on n1, so "));
        assert_eq!(ping_problem(&members[1..], &large), None);
        assert_eq!(ping_problem(&members, &Settings::default().discovery), None);
    }
}

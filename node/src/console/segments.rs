//! Handlers for discovered segments: their listing, with each one's state, and the operator's decisions.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use quire_coordinator::discovery::routers::SegmentVerdict;
use quire_coordinator::discovery::segments::{self, ACCEPTED, EvaluatedSegment, REFUSED, SegmentState};
use quire_coordinator::privacy::anonymous_actor;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{DecideSegment, FoundSegment, SegmentRow};
use quire_web::api::ApiTime;
use serde::Serialize;
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::ConsoleState;
use super::control::messages::SegmentDecisionRequest;
use super::control::{ApiError, JsonResult, audit_actor, bad_request, changes_response, propose_ask};
use super::listing::order;
use super::objects::{self, NodeNames};

/// A network that was found through an interface or a router.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Segment)]
pub(super) struct SegmentObject {
    segment: String,
    zone: String,
    /// `proposed`, `accepted`, `refused` or `automatic`.
    state: &'static str,
    why: String,
    first_seen: ApiTime,
    nodes: Vec<SegmentRouteObject>,
    hops: Option<u32>,
    /// A lower bound, where `hops` is not known.
    hops_at_least: Option<u32>,
    /// The nearest node.
    node: Option<String>,
    /// The routers between that node and the network.
    via: Option<Vec<String>>,
    last_seen: Option<ApiTime>,
    decided_by: Option<String>,
    decided_at: Option<ApiTime>,
}

impl SegmentObject {
    pub(super) fn remove_user_name(&mut self) {
        let Some(by) = self.decided_by.take() else { return };
        self.why = self.why.replace(&by, anonymous_actor(&by));
        self.decided_by = Some(anonymous_actor(&by).to_owned());
    }
}

/// How one node found a network.
#[derive(Serialize, ToSchema)]
#[schema(as = SegmentRoute)]
struct SegmentRouteObject {
    #[schema(required)]
    node: Option<String>,
    hops: u32,
    /// True if `hops` is a lower bound.
    at_least: bool,
    via: Vec<String>,
}

/// Lists all discovered segments, by zone and address.
pub(super) fn list(
    tables: &impl TableRead,
    settings: Option<&Settings>,
) -> Result<Vec<SegmentObject>, TableError> {
    Ok(page(tables, settings, &[], usize::MAX)?.0)
}

/// Returns one page of segments from the key `from` on, and the key of the next page. All segments are evaluated,
/// because a decision on one also applies to those inside it.
pub(super) fn page(
    tables: &impl TableRead,
    settings: Option<&Settings>,
    from: &[u8],
    limit: usize,
) -> Result<(Vec<SegmentObject>, Option<Vec<u8>>), TableError> {
    let default = Settings::default();
    let discovery = &settings.unwrap_or(&default).discovery;
    let names = objects::node_names(tables)?;
    let (reach, _) = rows::reach_map(tables)?;
    let zones = segments::zones(&rows::members(tables)?);
    let rows = rows::segments(tables)?;
    let mut evaluated = segments::evaluate(&rows, discovery, &reach, &zones);

    let key = |row: &SegmentRow| order::prefix_order(&row.zone, &row.prefix);
    evaluated.sort_by_cached_key(|(row, _)| key(row));
    let mut rest = evaluated.iter().skip_while(|(row, _)| key(row).as_slice() < from);
    let shown =
        rest.by_ref().take(limit).map(|(row, evaluated)| segment_object(row, evaluated, &names)).collect();
    Ok((shown, rest.next().map(|(row, _)| key(row))))
}

/// Explains why a segment is searched, or why not.
fn explain_state(row: &SegmentRow, evaluated: &EvaluatedSegment) -> String {
    match (evaluated.state, evaluated.verdict, evaluated.at_least) {
        // These verdicts override the decision to accept it.
        (SegmentState::Accepted, verdict @ (SegmentVerdict::Excluded | SegmentVerdict::Refused), _) => {
            verdict.to_string()
        }
        (SegmentState::Accepted | SegmentState::Refused, ..) => format!("decided by {}", row.decided_by),
        (_, verdict @ SegmentVerdict::DistanceUnknown, Some(hops)) => {
            format!("{verdict}, so it is {hops} or more hops away")
        }
        (_, verdict @ SegmentVerdict::Heard, _) => {
            let heard = row.heard.clone().unwrap_or_default();
            let source = quire_coordinator::hints::source_name(heard.source());
            let words = quire_web::sweep::source_in_words(source).unwrap_or(source);
            format!("{verdict} ({}, by {words})", heard.address)
        }
        (_, verdict, _) => verdict.to_string(),
    }
}

fn segment_object(row: &SegmentRow, evaluated: &EvaluatedSegment, names: &NodeNames) -> SegmentObject {
    let routes: Vec<_> =
        row.ways.iter().filter_map(|route| Some((route.node, route.found.as_ref()?))).collect();
    let nearest = routes.iter().min_by_key(|(node, found)| (found.hops, found.at_least, *node));
    let last_seen = routes.iter().map(|(_, found)| found.seen_at_ms).max().unwrap_or(0);
    let route_object = |(node, found): &(u64, &FoundSegment)| SegmentRouteObject {
        node: names.get(node).cloned(),
        hops: found.hops,
        at_least: found.at_least,
        via: found.chain.clone(),
    };
    let decided = !row.decision.is_empty();

    SegmentObject {
        segment: row.prefix.clone(),
        zone: row.zone.clone(),
        state: evaluated.state.as_str(),
        why: explain_state(row, evaluated),
        first_seen: ApiTime(row.first_seen_ms),
        nodes: routes.iter().map(route_object).collect(),
        hops: evaluated.hops,
        hops_at_least: evaluated.at_least,
        node: nearest.and_then(|(node, _)| names.get(node).cloned()),
        via: nearest.map(|(_, found)| found.chain.clone()),
        last_seen: ApiTime::known(last_seen),
        decided_by: decided.then(|| row.decided_by.clone()),
        decided_at: decided.then_some(ApiTime(row.decided_at_ms)),
    }
}

pub(super) async fn decide(
    State(state): State<Arc<ConsoleState>>,
    Json(decision): Json<SegmentDecisionRequest>,
) -> JsonResult {
    changes_response(commit(&state, decision, &audit_actor()).await?)
}

pub(super) async fn explore(State(state): State<Arc<ConsoleState>>) -> JsonResult {
    propose_ask(&state, AskWhat::Explore(true)).await
}

/// Commits a decision, and returns it in words.
pub(super) async fn commit(
    state: &ConsoleState,
    decision: SegmentDecisionRequest,
    by: &str,
) -> Result<String, ApiError> {
    let word = match decision.decision.as_str() {
        "accept" => ACCEPTED,
        "refuse" => REFUSED,
        "reset" => "",
        other => {
            return Err(bad_request(format!(
                "`{other}` is not a decision about a network: choose accept, refuse or reset"
            )));
        }
    };

    let command = DecideSegment {
        prefix: quire_proto::input::canonical_target(&decision.segment).unwrap_or(decision.segment),
        zone: decision.zone,
        decision: word.to_owned(),
        by: by.to_owned(),
        confirm_large: decision.confirm_large,
        from_web_admin: false,
    };
    super::control::commit(state, Kind::DecideSegment(command)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_state_explanation_names_the_decision_or_rule_that_takes_effect() {
        let row = SegmentRow { decided_by: "operator".into(), ..SegmentRow::default() };
        let explain = |state, verdict, at_least| {
            let prefix = "10.1.0.0/24".parse().unwrap();
            explain_state(&row, &EvaluatedSegment { prefix, state, verdict, hops: None, at_least })
        };

        assert_eq!(explain(SegmentState::Accepted, SegmentVerdict::Excluded, None), "not swept: excluded");
        assert_eq!(explain(SegmentState::Accepted, SegmentVerdict::TooFar, None), "decided by operator");
        assert_eq!(explain(SegmentState::Refused, SegmentVerdict::Refused, None), "decided by operator");
        assert_eq!(
            explain(SegmentState::Automatic, SegmentVerdict::Named, None),
            "swept: the settings name it"
        );
        assert!(
            explain(SegmentState::Proposed, SegmentVerdict::DistanceUnknown, Some(3))
                .ends_with("3 or more hops away")
        );
    }
}

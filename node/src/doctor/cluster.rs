//! The cluster as this node sees it: quorum, members, their addresses and clocks, the Web Admin.
//!
//! Other members are asked over the cluster's own TLS whether they are there, and nothing else.

use std::collections::BTreeSet;
use std::io;

use quire_coordinator::raft::clock_skew::APART_MS;
use quire_coordinator::raft::timing::{Measured, UNKNOWN_MS, VOTE_MS, Way, beat_ms as beat_of, silent_ms};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Fault;
use quire_proto::store::{Heard, Link, Member, Meta};

use super::{Finding, certificate, clocks, counted, segments};
use crate::cluster::{Cluster, Look, Looked, Role, SPOOL_LIMIT, Standing};

/// Entries: about a minute of a busy cluster.
const LAG: u64 = 10_000;

/// Looks for every member at its own address, this one included.
pub(super) async fn look(cluster: &Cluster) -> Vec<Looked> {
    let members = rows::members(&cluster.view()).unwrap_or_default();
    cluster.look_for(members).await
}

fn answers(looked: &[Looked]) -> impl Iterator<Item = &Look> {
    looked.iter().filter_map(|(_, look)| look.as_ref().ok())
}

/// Whether one of the clocks is so wrong that by it certificates have ended.
pub(super) fn are_clocks_apart(looked: &[Looked]) -> bool {
    answers(looked).any(|look| look.quorum.is_none())
}

/// What came of looking for them; `me` is this node.
pub(super) fn members(looked: &[Looked], me: u64) -> Vec<Finding> {
    let found = looked.iter().flat_map(|looked| judge_look(looked, looked.0.id == me));
    let members: Vec<&Member> = looked.iter().map(|(member, _)| member).collect();
    found.chain(versions(&members)).collect()
}

/// What came of asking a member at the address that it tells others.
fn judge_look((member, look): &Looked, me: bool) -> Vec<Finding> {
    const CHECK: &str = "reach";
    let at = &member.address;
    let look = match look {
        Ok(look) => look,
        // Routers need not lead a host back to itself by its outer address.
        Err(error) if me => {
            let what = format!("this node does not reach itself at {at}: {error}");
            let fix = "nothing, where the others reach it there (run doctor on one of them); else restart it with --advertise";
            return vec![Finding::note(CHECK, what, fix).about(&member.name)];
        }
        Err(error) => {
            let (what, fix) = unreached(at, error);
            return vec![Finding::problem(CHECK, what, fix).about(&member.name)];
        }
    };
    let what = format!("{at} answers in {} ms", look.took.as_millis());
    let mut found = vec![Finding::ok(CHECK, what).about(&member.name)];
    if look.version != member.version {
        let what = format!("it runs {}, and the cluster knows it with {}", look.version, member.version);
        found.push(
            Finding::note("version", what, "nothing: it tells the cluster as soon as there is a quorum")
                .about(&member.name),
        );
    }
    // The answer took so long that the clock cannot be told more closely.
    let (ahead, doubt) = (look.ahead_ms, u64::try_from(look.took.as_millis()).unwrap_or(u64::MAX));
    if !me && ahead.unsigned_abs() > APART_MS.saturating_add(doubt) {
        let shut = if look.quorum.is_none() { ", and by one of both certificates have ended" } else { "" };
        let what = format!("its clock is {} by the time of this node{shut}", quire_web::off(ahead));
        let fix = "let NTP keep both clocks (systemd-timesyncd, chrony)";
        found.push(Finding::problem("clock", what, fix).about(&member.name));
    }
    found
}

fn unreached(at: &str, error: &io::Error) -> (String, String) {
    let what = format!("{at}: {error}");
    let text = error.to_string();
    let fix = match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            "start the node there; if it runs, restart it with the right --advertise"
        }
        io::ErrorKind::TimedOut => {
            "let TCP to this address pass every firewall between the nodes; see that the host is up"
        }
        _ if text.contains("xpired") => certificate::NODE_FIX,
        _ if text.contains("certificate") || text.contains("UnknownIssuer") => {
            "something else answers there: two nodes with one address, or another cluster: restart it with the right --advertise; or one of both was removed, and the cluster's CA changed since: let it join anew with an empty directory"
        }
        _ if text.contains("lookup") || text.contains("resolve") => {
            "give the host a name that every node can resolve"
        }
        _ if text.contains("incarnation") => {
            "its directory was replaced: `quire remove` the old node, and let it join anew"
        }
        _ => "see that the host is up, and that its --advertise leads to it",
    };
    (what, fix.to_owned())
}

fn versions(members: &[&Member]) -> Vec<Finding> {
    let known: BTreeSet<&str> = members.iter().map(|member| member.version.as_str()).collect();
    let each = |version: &str| {
        let names = members.iter().filter(|member| member.version == version);
        format!("{version} ({})", names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", "))
    };
    let listed: Vec<String> = known.iter().map(|version| each(version)).collect();
    match listed.as_slice() {
        [] => Vec::new(),
        [one] => vec![Finding::ok("version", one.clone())],
        several => {
            vec![Finding::note(
                "version",
                several.join("; "),
                "upgrade the others when it suits you, one at a time",
            )]
        }
    }
}

/// What this node's own tables and Raft say, and, where there is no quorum, those for whom it `looked`.
pub(super) fn standing(cluster: &Cluster, looked: &[Looked]) -> Vec<Finding> {
    let standing = cluster.watch().borrow().clone();
    look_at_tables(cluster, &standing, looked).unwrap_or_else(|fault| vec![damaged(&fault)])
}

/// Tables that cannot be read.
pub(super) fn damaged(fault: &Fault) -> Finding {
    let fix = "remove this node from the cluster, and join anew with an empty directory";
    Finding::problem("database", fault.to_string(), fix)
}

fn look_at_tables(cluster: &Cluster, standing: &Standing, looked: &[Looked]) -> Result<Vec<Finding>, Fault> {
    let view = cluster.view();
    let (meta, members) = (rows::meta(&view)?, rows::members(&view)?);
    let me = cluster.me().id.0;
    let mut found = vec![Finding::ok("database", "open, held by this node")];
    found
        .push(quorum(standing, &members, || way_back((me, cluster.me().address.as_str()), &members, looked)));
    found.push(timing(cluster.timing().pace.beat_ms(), cluster.timing().own()));
    if standing.quorum {
        found.extend(alive(&members, &meta.heard, me));
        found.extend(size(standing, &members));
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        found.extend(segments::look(&view, &members, &settings.discovery)?);
        found.extend(upstream(&meta));
        found.extend(clocks::judge_web_admin(&meta));
    }
    found.push(spool(cluster.spool().len(), cluster.spool().dropped()));
    Ok(found)
}

pub(super) fn name_of(members: &[Member], id: u64) -> String {
    let member = members.iter().find(|member| member.id == id);
    member.map_or_else(|| format!("node {id}"), |member| member.name.clone())
}

fn quorum(standing: &Standing, members: &[Member], way_back: impl FnOnce() -> String) -> Finding {
    const CHECK: &str = "quorum";
    if let Some(why) = &standing.failed {
        return Finding::problem(
            CHECK,
            format!("this node has stopped: {why}"),
            "restart the node; read its log",
        );
    }
    let voters: Vec<String> = standing.voters.iter().map(|id| name_of(members, id.0)).collect();
    match standing.leader.filter(|_| standing.quorum) {
        Some(leader) => {
            let role = if standing.role == Role::Leader { "this node leads" } else { "this node follows" };
            let what = format!(
                "{} leads in term {} ({role}); {} {}",
                name_of(members, leader.0),
                standing.term,
                voters.join(", "),
                if voters.len() == 1 { "votes" } else { "vote" }
            );
            Finding::ok(CHECK, what)
        }
        None if members.is_empty() => {
            let what =
                "no member has reached this node since it joined, so it has nothing of the cluster yet";
            Finding::problem(CHECK, what, way_back())
        }
        None => {
            let voters = voters.join(", ");
            let what =
                format!("no leader that a majority of {voters} follows: nothing is swept, decided or sent");
            Finding::problem(CHECK, what, way_back())
        }
    }
}

/// What brings the quorum back to this node, `me`, which says that it is at `address`: the last resort only where nothing
/// speaks for another cause.
fn way_back((me, address): (u64, &str), members: &[Member], looked: &[Looked]) -> String {
    if members.is_empty() {
        return format!(
            "let the others reach it at {address}, or restart it with the right --advertise; if nothing helps, `quire remove` \
             it there, and let it join anew with an empty directory"
        );
    }
    if are_clocks_apart(looked) {
        return "set the clocks, as `clock` says: nothing is lost".to_owned();
    }
    if answers(looked).any(|look| look.quorum == Some(true)) {
        return format!("nothing is lost, others have a quorum: let them reach this node at {address}");
    }
    if let Some(own) = members.iter().find(|member| member.id == me && member.address != address) {
        return format!(
            "this node was at {} before. If all have other addresses now, nobody finds anybody: start one at its old address \
             for some seconds, and the others tell it where they are",
            own.address
        );
    }
    "bring back nodes until most voters run and reach each other; if they are lost for good: `quire recover --help`"
        .to_owned()
}

/// How soon a silent host is replaced, and what holds that up.
fn timing(beat_ms: u64, own: Measured) -> Finding {
    const CHECK: &str = "timing";
    let disk = match own.fsync_us {
        0 => "this disk is not measured yet".to_owned(),
        us => format!("synced writes here take {:.1} ms (99 of 100)", us as f64 / 1e3),
    };
    let silence = silent_ms(beat_ms);
    let what =
        format!("heartbeats every {beat_ms} ms, a silent host is given up within {silence} ms; {disk}");
    let alone = beat_of(own.fsync_us, Way::default());
    if own.fsync_us > 0 && alone > UNKNOWN_MS {
        let fix = format!(
            "put the data directory on a disk that syncs within 160 ms, or what else writes there elsewhere: this one alone \
             makes the cluster wait up to {} ms",
            silent_ms(alone)
        );
        return match alone {
            VOTE_MS => Finding::problem(CHECK, what, fix),
            _ => Finding::note(CHECK, what, fix),
        };
    }
    if beat_ms > UNKNOWN_MS {
        let fix = "see `quire members` for the member whose disk (FSYNC MS) or way (RTT MS) is slow";
        return Finding::note(CHECK, what, fix);
    }
    Finding::ok(CHECK, what)
}

fn alive(members: &[Member], heard: &[Heard], me: u64) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in members.iter().filter(|member| member.id != me) {
        let heard = heard.iter().find(|heard| heard.node == member.id);
        match heard {
            None => found.push(
                Finding::problem(
                    "members",
                    format!("the leader does not hear it (zone {})", member.zone),
                    format!("start it; if it is lost for good: `quire remove {}`", member.name),
                )
                .about(&member.name),
            ),
            Some(heard) if heard.lag > LAG => found.push(
                Finding::problem(
                    "lag",
                    format!("it is {} entries behind the leader", heard.lag),
                    "look at its disk and its way to the leader",
                )
                .about(&member.name),
            ),
            Some(_) => {}
        }
    }
    let draining = members.iter().filter(|member| member.draining);
    found.extend(draining.map(|member| {
        let fix = format!("`quire resume {}` gives it work again", member.name);
        Finding::note("members", "drained: it has no work", fix).about(&member.name)
    }));
    let troubled = members.iter().filter(|member| !member.trouble.is_empty());
    found.extend(troubled.map(|member| {
        let what = format!("{}: it collects nothing", member.trouble);
        Finding::problem("members", what, "make room there by hand; `doctor` there says how much")
            .about(&member.name)
    }));
    if found.is_empty() {
        found.push(Finding::ok("members", counted(members.len() as u64, "node, heard", "nodes, all heard")));
    }
    found
}

/// How many nodes may fail.
fn size(standing: &Standing, members: &[Member]) -> Vec<Finding> {
    const CHECK: &str = "size";
    let zones: BTreeSet<&str> = members
        .iter()
        .filter(|member| standing.voters.iter().any(|voter| voter.0 == member.id))
        .map(|member| member.zone.as_str())
        .collect();
    match (standing.voters.len(), members.len()) {
        (voters @ (1 | 2), all) => {
            let vote = if voters == 1 { "votes" } else { "vote" };
            let what = format!("{voters} of {all} {vote}: the loss of one that votes stops the cluster");
            vec![Finding::note(CHECK, what, "three nodes survive the loss of any one; a `--witness` will do")]
        }
        (voters, _) if zones.len() == 1 => {
            let zone = zones.first().copied().unwrap_or_default();
            let what = format!("all {voters} voters stand in zone {zone}");
            vec![Finding::note(CHECK, what, "voters in three zones survive the loss of any one")]
        }
        (voters, _) => vec![Finding::ok(CHECK, format!("{voters} voters in {} zones", zones.len()))],
    }
}

fn upstream(meta: &Meta) -> Vec<Finding> {
    const CHECK: &str = "upstream";
    let Some(enroll) = &meta.upstream else {
        return vec![Finding::ok(CHECK, "not enrolled at a Web Admin")];
    };
    let link = meta.link.clone().unwrap_or_default();
    let pending = counted(rows::pending(meta), "reading waits", "readings wait");
    vec![judge_link(&enroll.url, &link, &pending, &data_encoding::HEXLOWER.encode(&enroll.pin_sha256))]
}

fn judge_link(url: &str, link: &Link, pending: &str, pin: &str) -> Finding {
    const CHECK: &str = "upstream";
    let because = if link.detail.is_empty() { String::new() } else { format!(": {}", link.detail) };
    let foreign = ["UnknownIssuer", "BadSignature", "invalid peer certificate"];
    match link.state.as_str() {
        // What people did in between is in no reading.
        "connected" if !link.detail.is_empty() => Finding::note(
            CHECK,
            format!("{url} is connected{because}"),
            "readings go on without a loss. Settings, names and members that were changed in between are as before: change \
             them again",
        ),
        "connected" => Finding::ok(CHECK, format!("{url} ({} mode), {pending}", link.mode)),
        // Between two check-ins it counts as connected, and a failed attempt says why it failed.
        "connecting" if link.detail.is_empty() => {
            Finding::ok(CHECK, format!("{url} is being reached for the first time, {pending}"))
        }
        "refused" => {
            let fix = match link.detail.as_str() {
                // What it had confirmed, it lacks: it goes on only with a site that is new to it.
                detail if detail.contains("but confirmed them") => {
                    "the Web Admin was restored from an older copy: there `quire-admin site revoke NAME` and `quire-admin site \
                     add NAME`, then here `quire enroll` with the new code"
                }
                detail if ["epoch:", "replaced:"].iter().any(|word| detail.starts_with(word)) => {
                    "this cluster was recovered or restored on another machine since, and the Web Admin takes that one: stop the \
                     nodes of one of the two. If these are to stay: stop them, too, `quire recover` on one, start it, and let the \
                     others join it anew"
                }
                // Who leads is a member here, and the name of the site is still taken there.
                detail if detail.starts_with("removed:") => {
                    "this cluster was put back to a day before its leader was removed: there `quire-admin site revoke NAME` and \
                     `quire-admin site add NAME`, then here `quire enroll` with the new code"
                }
                _ => {
                    "if the site was revoked there: `quire-admin site add NAME`, then `quire enroll` with the new code"
                }
            };
            Finding::problem(CHECK, format!("{url} refuses this cluster{because}"), fix)
        }
        // It is of the right CA.
        _ if link.detail.contains("certificate expired") => Finding::problem(
            "clock",
            format!("{url} is not connected{because}"),
            "set the leader's clock, and let NTP keep it; if it is right, restart the Web Admin: each start makes a new \
             certificate",
        ),
        _ if foreign.iter().any(|sign| link.detail.contains(sign)) => Finding::problem(
            CHECK,
            format!(
                "{url} shows a certificate of another CA than the one that was pinned (sha256:{pin}){because}"
            ),
            "somebody else answers there, or the Web Admin was set up anew: compare pins, then enroll again",
        ),
        _ => Finding::problem(
            CHECK,
            format!("{url} is not connected{because}; {pending}"),
            "let the leader reach it over TCP (every node may lead); readings are kept meanwhile. If it is gone for good, \
             `quire enroll` at another",
        ),
    }
}

fn spool(waiting: u64, dropped: u64) -> Finding {
    const CHECK: &str = "spool";
    let what = counted(waiting, "observation waits to be committed", "observations wait to be committed");
    if dropped > 0 {
        let what = format!("{what}, {dropped} were dropped since the start");
        return Finding::problem(CHECK, what, "bring back the quorum: a node keeps only so much by itself");
    }
    if waiting > SPOOL_LIMIT / 2 {
        return Finding::problem(CHECK, what, "bring back the quorum before the spool is full");
    }
    Finding::ok(CHECK, what)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::doctor::State;
    use quire_proto::id::NodeId;

    fn member(id: u64, zone: &str) -> Member {
        Member {
            id,
            name: format!("n{id}"),
            zone: zone.into(),
            address: "10.0.0.1:7440".into(),
            version: "1".into(),
            ..Member::default()
        }
    }

    fn worst(found: &[Finding]) -> State {
        found.iter().map(|finding| finding.state).min().unwrap()
    }

    #[test]
    fn a_disk_that_holds_up_fail_over_is_named() {
        let disk = |fsync_us| Measured { fsync_us, rtt_us: 0 };
        let state = |beat, fsync| timing(beat, disk(fsync)).state;
        assert_eq!((state(50, 3_000), state(100, 0)), (State::Ok, State::Ok));
        assert_eq!((state(250, 200_000), state(1_000, 2_000_000)), (State::Note, State::Problem));
        assert!(timing(250, disk(200_000)).fix.contains("2000 ms"), "{:?}", timing(250, disk(200_000)));
        assert!(timing(250, disk(3_000)).fix.contains("quire members"), "another's disk");
    }

    #[test]
    fn a_member_that_is_not_reached_gets_the_fix_that_fits() {
        let far = member(2, "hq");
        let look =
            |kind, text: &str| judge_look(&(far.clone(), Err(io::Error::new(kind, text.to_owned()))), false);
        let fix = |kind, text: &str| {
            let found = look(kind, text);
            assert_eq!((worst(&found), found[0].about.as_str()), (State::Problem, "n2"));
            found[0].fix.clone()
        };
        assert!(fix(io::ErrorKind::ConnectionRefused, "refused").contains("start the node"));
        assert!(fix(io::ErrorKind::TimedOut, "no answer").contains("firewall"));
        assert!(
            fix(io::ErrorKind::Other, "invalid peer certificate: UnknownIssuer").contains("another cluster")
        );
        assert!(fix(io::ErrorKind::Other, "node 2 has another incarnation").contains("quire remove"));
        let ended = "received fatal alert: CertificateExpired";
        assert!(fix(io::ErrorKind::InvalidData, ended).contains("renews its own"));
        let me = judge_look(&(far.clone(), Err(io::ErrorKind::TimedOut.into())), true);
        assert_eq!(worst(&me), State::Note, "routers need not lead back");
    }

    #[test]
    fn clocks_are_compared_no_closer_than_the_answer_allows() {
        let look = |took, ahead_ms| {
            let took = Duration::from_millis(took);
            worst(&judge_look(&looked(2, Look { took, ahead_ms, ..seen(Some(true)) }), false))
        };
        assert_eq!(look(5, 500), State::Ok);
        assert_eq!((look(5, 12_000), look(5, -12_000)), (State::Problem, State::Problem));
        assert_eq!(look(4_000, 12_000), State::Ok);
    }

    fn seen(quorum: Option<bool>) -> Look {
        Look { took: Duration::ZERO, ahead_ms: 0, version: "1".into(), quorum }
    }

    fn looked(id: u64, look: Look) -> Looked {
        (member(id, "hq"), Ok(look))
    }

    #[test]
    fn a_clock_by_which_certificates_have_ended_is_named() {
        let wrong = looked(2, Look { ahead_ms: -200 * 86_400_000, ..seen(None) });
        let found = judge_look(&wrong, false);
        assert_eq!((found[1].check, found[1].state), ("clock", State::Problem));
        assert!(found[1].what.contains("200 d behind by the time of this node, and by one"), "{found:?}");
        assert!(are_clocks_apart(&[wrong]) && !are_clocks_apart(&[looked(2, seen(Some(false)))]));
    }

    #[test]
    fn recovery_is_the_last_resort() {
        let members = [member(1, "a"), member(2, "a"), member(3, "a")];
        let at = |address, members: &[Member], looks: [Option<bool>; 2]| {
            let [one, two] = looks.map(seen);
            way_back((3, address), members, &[looked(1, one), looked(2, two)])
        };
        let (same, lost) = ("10.0.0.1:7440", [Some(false); 2]);
        assert!(at(same, &members, lost).contains("recover"));
        for (fix, word) in [
            (at(same, &[], lost), "--advertise"),
            (at(same, &members, [None, Some(true)]), "clocks"),
            (at(same, &members, [Some(true), Some(false)]), "others have a quorum"),
            (at("10.9.0.1:7440", &members, lost), "old address"),
        ] {
            assert!(fix.contains(word) && !fix.contains("recover"), "{fix}");
        }
    }

    #[test]
    fn versions_that_differ_are_named_with_their_nodes() {
        let mut members = [member(1, "a"), member(2, "a"), member(3, "b")];
        assert_eq!(versions(&members.each_ref())[0].state, State::Ok);
        members[1].version = "2".into();
        assert_eq!(versions(&members.each_ref())[0].what, "1 (n1, n3); 2 (n2)");
    }

    #[test]
    fn quorum_members_and_size_are_judged() {
        let members = [member(1, "a"), member(2, "a"), member(3, "a")];
        let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
        let good = Standing { leader: Some(NodeId(2)), quorum: true, voters, ..Standing::default() };
        let judge =
            |standing: &Standing, members: &[Member]| quorum(standing, members, || "do something".to_owned());
        assert!(judge(&good, &members).what.starts_with("n2 leads"));
        let lost = Standing { quorum: false, ..good.clone() };
        assert_eq!(judge(&lost, &members).fix, "do something");
        assert!(judge(&lost, &[]).what.contains("since it joined"), "it knows nobody who could vote");
        let stopped = Standing { failed: Some("disk".into()), ..good.clone() };
        assert_eq!(judge(&stopped, &members).state, State::Problem);
        assert_eq!(size(&good, &members)[0].state, State::Note, "one zone");
        assert_eq!(size(&good, &[member(1, "a"), member(2, "b"), member(3, "c")])[0].state, State::Ok);
        let heard = |node, lag| Heard { node, lag, ..Heard::default() };
        assert_eq!(worst(&alive(&members, &[heard(2, 0), heard(3, 9)], 1)), State::Ok);
        assert_eq!(alive(&members, &[heard(2, 0)], 1)[0].about, "n3");
        assert_eq!(alive(&members, &[heard(2, 0), heard(3, LAG + 1)], 1)[0].check, "lag");
        let full = [Member { trouble: "the disk is nearly full".into(), ..member(1, "a") }];
        let found = alive(&full, &[], 1);
        assert!(found[0].about == "n1" && found[0].fix.contains("by hand"), "{found:?}");
    }

    #[test]
    fn the_link_says_what_is_wrong_with_it() {
        let judge = |state: &str, mode: &str, detail: &str| {
            let link =
                Link { state: state.into(), mode: mode.into(), detail: detail.into(), ..Link::default() };
            judge_link("https://admin:443", &link, "3 readings wait", "abcd")
        };
        assert_eq!(judge("connected", "service", "").state, State::Ok);
        let put_back = judge("connected", "service", "put back to an earlier day");
        assert!(put_back.state == State::Note && put_back.what.contains("earlier day"), "{put_back:?}");
        assert_eq!(judge("connecting", "normal", "").state, State::Ok, "nobody knows yet");
        assert_eq!(judge("refused", "normal", "").state, State::Problem);
        assert!(judge("refused", "service", "revoked: …").fix.contains("site add"));
        for copied in ["epoch: lower than 9, …", "replaced: another stream …"] {
            assert!(judge("refused", "service", copied).fix.contains("quire recover"));
        }
        let older =
            quire_coordinator::upstream::window::BadServer::Behind { through: 7, acked: 9 }.to_string();
        for anew in [older.as_str(), "removed: the node was removed …"] {
            let fix = judge("refused", "service", anew).fix;
            let steps = ["site revoke", "site add", "quire enroll"].map(|step| fix.find(step));
            assert!(steps.iter().all(Option::is_some) && steps.is_sorted(), "{fix}");
        }
        let foreign = judge(
            "connecting",
            "service",
            "reach https://admin:443: invalid peer certificate: UnknownIssuer",
        );
        assert!(foreign.what.contains("sha256:abcd") && foreign.state == State::Problem, "{foreign:?}");
        let ended = judge("connecting", "service", "invalid peer certificate: certificate expired: …");
        assert!(ended.check == "clock" && !ended.what.contains("another CA"), "{ended:?}");
        assert!(judge("connecting", "service", "does not answer").what.contains("3 readings wait"));
        assert_eq!((spool(0, 0).state, spool(0, 1).state), (State::Ok, State::Problem));
        assert_eq!(spool(SPOOL_LIMIT - 1, 0).state, State::Problem);
    }
}

//! Seeded runs of nodes that boot, crash, lose their disks and are cut off, with every answer as a step of its own.

use quire_proto::id::fnv1a;

use super::*;
use crate::raft::history::tests::{history, lone_founder};

const PEERS: usize = 3;

#[derive(Default)]
enum Process {
    #[default]
    Down,
    Asking(FoundingRounds, Vec<PeerAnswer>),
    /// It has asked this peer to admit it.
    Joining(usize),
    /// It has been admitted to this cluster, or has founded it, and has not stored that yet.
    Storing(Bytes),
    Running,
}

#[derive(Default)]
struct Machine {
    process: Process,
    disk: Option<Bytes>,
    is_cut_off: bool,
}

fn member(cluster_id: Bytes, has_quorum: bool) -> PeerAnswer {
    PeerAnswer::Member(MemberAnswer { cluster_id, has_quorum, ..MemberAnswer::default() })
}

fn empty(session: &'static str) -> PeerAnswer {
    PeerAnswer::Empty { session: session.into(), founder: None }
}

/// The answers of peers that each have a name of their own.
fn listed(answers: &[PeerAnswer]) -> Vec<AskedPeer> {
    let asked = |(position, answer): (usize, &PeerAnswer)| AskedPeer {
        address: format!("vm{position}"),
        source: PeerSource::Listed(position),
        answer: answer.clone(),
    };
    answers.iter().enumerate().map(asked).collect()
}

/// The step of the node with the session `a`, once it has had these answers for long.
fn settled_step(former: &FormerData, peers: &[AskedPeer]) -> FoundingStep {
    let mut rounds = FoundingRounds::new("a".into());
    for _ in 1..EMPTY_ROUNDS {
        assert_ne!(rounds.decide(former, peers), FoundingStep::Found);
    }
    rounds.decide(former, peers)
}

impl Machine {
    fn answer(&self) -> PeerAnswer {
        match (&self.process, &self.disk) {
            _ if self.is_cut_off => PeerAnswer::Unknown(String::new()),
            (Process::Asking(rounds, _), _) => {
                PeerAnswer::Empty { session: rounds.own_session.clone(), founder: Some(rounds.founder()) }
            }
            (Process::Running, Some(id)) => member(id.clone(), true),
            _ => PeerAnswer::Unknown(String::new()),
        }
    }
}

fn advance(machines: &mut [Machine; PEERS], me: usize, new_id: Bytes) {
    let current = machines.each_ref().map(Machine::answer);
    let machine = &mut machines[me];
    machine.process = match std::mem::take(&mut machine.process) {
        Process::Down if machine.disk.is_none() => Process::Asking(FoundingRounds::new(new_id), Vec::new()),
        Process::Down | Process::Running => Process::Running,
        Process::Asking(rounds, mut answers) if answers.len() < PEERS => {
            answers.push(current[answers.len()].clone());
            Process::Asking(rounds, answers)
        }
        Process::Asking(mut rounds, answers) => {
            match rounds.decide(&FormerData::Nothing, &listed(&answers)) {
                FoundingStep::Join(peer) => Process::Joining(peer),
                FoundingStep::Found => Process::Storing(new_id),
                FoundingStep::Wait(_) | FoundingStep::AwaitChoice(_) => Process::Asking(rounds, Vec::new()),
            }
        }
        Process::Joining(peer) => match &current[peer] {
            PeerAnswer::Member(member) => Process::Storing(member.cluster_id.clone()),
            _ => Process::Down,
        },
        Process::Storing(id) => {
            machine.disk = Some(id);
            Process::Running
        }
    };
}

#[test]
fn no_order_of_boots_crashes_rebuilds_and_partitions_yields_two_clusters() {
    for seed in 0..300_u32 {
        let mut machines = <[Machine; PEERS]>::default();
        let mut me = 0;
        for step in 0..3_000_u32 {
            let hash = fnv1a([step, seed, step].into_iter().flat_map(u32::to_le_bytes)) >> 24;
            let has_faults = step < 2_500;
            match hash % 40 {
                // The others stand still until this happens.
                0..10 => me = (hash / 40) as usize % PEERS,
                10..13 if has_faults => machines[me] = Machine::default(),
                13 if has_faults => machines[me].process = Process::Down,
                14 if has_faults => machines[me].is_cut_off = true,
                15..20 => machines[me].is_cut_off = false,
                _ => advance(&mut machines, me, step.to_string().into()),
            }

            let clusters: BTreeSet<_> = machines.iter().filter_map(|machine| machine.disk.as_ref()).collect();
            assert!(clusters.len() <= 1, "seed {seed}, step {step}");
        }
        assert!(machines.iter().all(|machine| machine.disk.is_some()), "seed {seed} ends without a cluster");
    }
}

#[test]
fn empty_nodes_wait_beside_a_survivor_and_for_a_list_with_one_machine_twice() {
    for (third, advice) in [(member("c".into(), false), "quire recover"), (empty("a"), "twice")] {
        let step = settled_step(&FormerData::Nothing, &listed(&[empty("a"), empty("b"), third]));
        assert!(matches!(&step, FoundingStep::Wait(why) if why.contains(advice)), "{step:?}");
    }
}

#[test]
fn first_address_of_a_name_founds_only_if_all_others_are_empty_and_take_it_for_the_first() {
    let founds = |third: PeerAnswer| {
        let mut peers = listed(&[empty("a"), empty("b"), third]);
        peers.iter_mut().for_each(|peer| peer.source = PeerSource::Listed(0));
        settled_step(&FormerData::Nothing, &peers) == FoundingStep::Found
    };
    let voting_for =
        |founder: &'static str| PeerAnswer::Empty { session: "c".into(), founder: Some(founder.into()) };

    assert!(founds(voting_for("a")));
    assert!(founds(empty("a")), "a second address of the same machine");
    assert!(!founds(voting_for("b")));
    assert!(!founds(PeerAnswer::Unknown(String::new())));
}

#[test]
fn node_with_former_data_joins_only_a_cluster_that_continues_its_history() {
    let quorum = |history: HistorySummary| {
        let is_lone_founder = history.alone_since.is_some();
        let history = Some(history);
        PeerAnswer::Member(MemberAnswer {
            has_quorum: true,
            history,
            is_lone_founder,
            ..MemberAnswer::default()
        })
    };
    let newer = quorum(history(90, &[3], &[5, 40]));
    let reverted = quorum(history(900, &[3, 30], &[5]));
    let alone = quorum(lone_founder(900, &[3, 4]));
    let own = FormerData::Readable(history(50, &[3], &[5, 40]));
    let step = |former: &FormerData, answers: &[&PeerAnswer]| {
        settled_step(former, &listed(&Vec::from_iter(answers.iter().copied().cloned())))
    };

    assert_eq!(step(&own, &[&alone, &newer]), FoundingStep::Join(1));
    assert_eq!(step(&FormerData::Nothing, &[&alone, &newer]), FoundingStep::Join(1));
    assert_eq!(step(&FormerData::Released, &[&reverted]), FoundingStep::Join(0));
    assert_eq!(step(&own, &[&member(Bytes::new(), true)]), FoundingStep::Join(0), "release 0.6.0");

    assert!(matches!(step(&own, &[&alone]), FoundingStep::Wait(_)));
    assert!(matches!(step(&FormerData::Unreadable, &[&alone]), FoundingStep::Wait(_)));
    assert!(
        matches!(step(&own, &[&reverted]), FoundingStep::AwaitChoice(why) if why.contains("quire rejoin"))
    );
    assert!(matches!(step(&FormerData::Contradicted, &[&newer]), FoundingStep::AwaitChoice(_)));
    assert!(matches!(step(&FormerData::Nothing, &[&newer, &reverted]), FoundingStep::AwaitChoice(_)));
}

#[test]
fn calling_member_is_remembered_until_it_is_empty_and_a_stray_handshake_is_not() {
    let mut callers = KnownCallers::default();
    callers.note_member("vm0", Millis(0));
    (0..MIN_MEMBER_CALLS).for_each(|_| callers.note_handshake("vm1", Millis(0)));
    callers.note_handshake("laptop", Millis(0));
    assert_eq!(callers.addresses(Millis(1)), ["laptop", "vm0", "vm1"]);

    let next_day = Millis(86_400_000);
    assert_eq!(callers.addresses(next_day), ["vm0", "vm1"]);

    callers.forget_empty(&listed(&[empty("a"), PeerAnswer::Unknown(String::new())]));
    assert_eq!(callers.addresses(next_day), ["vm1"]);
}

#[test]
fn empty_node_joins_neither_a_reverted_founder_nor_one_of_two_clusters() {
    let quorum = MemberAnswer { has_quorum: true, ..MemberAnswer::default() };
    let grown = MemberAnswer { history: Some(history(50, &[3], &[5, 6])), ..quorum.clone() };
    let step =
        |first| settled_step(&FormerData::Nothing, &listed(&[first, grown.clone()].map(PeerAnswer::Member)));

    assert_eq!(step(quorum.clone()), FoundingStep::Join(0));
    assert_eq!(step(MemberAnswer { is_lone_founder: true, ..quorum.clone() }), FoundingStep::Join(1));
    assert_eq!(
        step(MemberAnswer { history: Some(lone_founder(900, &[3, 6])), ..quorum.clone() }),
        FoundingStep::Join(1)
    );
    assert!(matches!(
        step(MemberAnswer { cluster_id: "other".into(), ..quorum }),
        FoundingStep::AwaitChoice(_)
    ));
}

//! Seeded runs of nodes that boot, crash, lose their disks and are cut off, with every answer as a step of its own.

use quire_proto::id::fnv1a;

use super::*;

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

impl Machine {
    fn answer(&self) -> PeerAnswer {
        match (&self.process, &self.disk) {
            _ if self.is_cut_off => PeerAnswer::Unknown(String::new()),
            (Process::Asking(rounds, _), _) => PeerAnswer::Empty { session: rounds.own_session.clone() },
            (Process::Running, Some(id)) => PeerAnswer::Member { cluster_id: id.clone(), has_quorum: true },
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
            match rounds.decide(&[const { String::new() }; PEERS], &answers) {
                FoundingStep::Join(peer) => Process::Joining(peer),
                FoundingStep::Found => Process::Storing(new_id),
                FoundingStep::Wait(_) => Process::Asking(rounds, Vec::new()),
            }
        }
        Process::Joining(peer) => match &current[peer] {
            PeerAnswer::Member { cluster_id, .. } => Process::Storing(cluster_id.clone()),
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
    let empty = |session: &'static str| PeerAnswer::Empty { session: session.into() };
    let survivor = PeerAnswer::Member { cluster_id: "c".into(), has_quorum: false };
    let peers = ["vm1", "vm2", "vm3"].map(str::to_owned);

    for (third, advice) in [(survivor, "quire recover"), (empty("a"), "twice")] {
        let mut rounds = FoundingRounds::new("a".into());
        for _ in 0..3 {
            let step = rounds.decide(&peers, &[empty("a"), empty("b"), third.clone()]);
            assert!(matches!(&step, FoundingStep::Wait(why) if why.contains(advice)), "{step:?}");
        }
    }
}

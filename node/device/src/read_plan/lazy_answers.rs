//! What a read heard, decoded or not.

use std::ops::Range;

use quire_snmp::MatchedVarBinds;

use crate::read::answers::SnmpAnswers;

/// What was heard in a read: most repeated reads decode no more of it than they need, and no profile asks for the rest.
#[derive(Clone, Debug)]
pub(crate) struct LazyAnswers {
    answers: SnmpAnswers,
    undecoded: Option<Box<UndecodedResponses>>,
}

impl LazyAnswers {
    pub(crate) fn new(answers: SnmpAnswers, undecoded: Option<Box<UndecodedResponses>>) -> LazyAnswers {
        LazyAnswers { answers, undecoded }
    }

    /// All of it.
    pub(crate) fn decode(&self) -> SnmpAnswers {
        let mut answers = self.answers.clone();
        self.undecoded.iter().for_each(|undecoded| undecoded.decode_into(&mut answers));
        answers
    }
}

/// Answers that were as expected.
#[derive(Clone, Debug)]
pub(crate) struct UndecodedResponses {
    /// To the question of every read.
    pub(crate) frequent: MatchedVarBinds,
    /// Where in it the successors of what is watched stand, which are not the device's answers to anything.
    pub(crate) watched: Range<usize>,
    /// To those that are asked now and then.
    pub(crate) occasional: Vec<MatchedVarBinds>,
}

impl UndecodedResponses {
    /// Adds them to what else was heard.
    pub(crate) fn decode_into(&self, answers: &mut SnmpAnswers) {
        let often = self.frequent.decode().varbinds.into_iter().enumerate();
        let own = often.filter(|(at, _)| !self.watched.contains(at)).map(|(_, varbind)| varbind);
        let rest = self.occasional.iter().flat_map(|answer| answer.decode().varbinds);
        own.chain(rest).for_each(|varbind| answers.insert(&varbind));
    }
}

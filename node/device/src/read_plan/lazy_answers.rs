//! The responses of one read, decoded only on demand.
//!
//! Invariant: repeated reads have a fast path that gives the same results as the general one. The GETBULK is
//! encoded once for all devices of a kind. If a response holds exactly the expected OIDs, which is checked by
//! comparing bytes, its values are read in place and it is kept here undecoded. Any other response takes the
//! general path. `tests::fast_path` runs both side by side over random devices, changes and faults, and
//! checks that they request, find and learn the same.

use std::ops::Range;

use quire_snmp::MatchedVarBinds;

use crate::read::answers::SnmpAnswers;

/// The values received in one read. Most repeated reads decode only what they need, and no profile asks for
/// the rest.
#[derive(Clone, Debug)]
pub(crate) struct LazyAnswers {
    answers: SnmpAnswers,
    undecoded: Option<Box<UndecodedResponses>>,
}

impl LazyAnswers {
    pub(crate) fn new(answers: SnmpAnswers, undecoded: Option<Box<UndecodedResponses>>) -> LazyAnswers {
        LazyAnswers { answers, undecoded }
    }

    /// All values, decoded.
    pub(crate) fn decode(&self) -> SnmpAnswers {
        let mut answers = self.answers.clone();
        if let Some(undecoded) = &self.undecoded {
            undecoded.decode_into(&mut answers);
        }
        answers
    }
}

/// Responses that held exactly the expected OIDs.
#[derive(Clone, Debug)]
pub(crate) struct UndecodedResponses {
    /// The response to the request that every read sends.
    pub(crate) frequent: MatchedVarBinds,
    /// The positions in `frequent` of the successors of the watched alert rows, which are not stored as answers.
    pub(crate) watched: Range<usize>,
    /// The responses to the requests for the occasional instances.
    pub(crate) occasional: Vec<MatchedVarBinds>,
}

impl UndecodedResponses {
    /// Decodes the values and adds them to `answers`.
    pub(crate) fn decode_into(&self, answers: &mut SnmpAnswers) {
        let frequent = self.frequent.decode().varbinds.into_iter().enumerate();
        let frequent = frequent.filter(|(at, _)| !self.watched.contains(at)).map(|(_, varbind)| varbind);
        let occasional = self.occasional.iter().flat_map(|response| response.decode().varbinds);
        for varbind in frequent.chain(occasional) {
            answers.insert(&varbind);
        }
    }
}

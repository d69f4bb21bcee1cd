//! The kinds of causes for which a printer is silent.

pub use quire_proto::store::range_diagnosis::Cause;

/// Causes that one incident may show side by side, or one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CauseKind {
    Login,
    /// Some printers with another community answer SNMPv3 discovery, and others ignore it.
    Community,
    ClosedPort,
    Refused,
    NoRoute,
    ReaderOffline,
    /// Nothing shows whether the printers are on.
    Unknown,
    Absent,
    Answers,
}

impl CauseKind {
    pub(super) fn of(cause: Cause) -> CauseKind {
        match cause {
            Cause::LoginRejected => CauseKind::Login,
            Cause::Credentials | Cause::IgnoresSnmp => CauseKind::Community,
            Cause::SnmpOff => CauseKind::ClosedPort,
            Cause::Refused => CauseKind::Refused,
            Cause::NoRoute => CauseKind::NoRoute,
            Cause::ReaderOffline => CauseKind::ReaderOffline,
            Cause::Unprobed
            | Cause::Unexplained
            | Cause::OffOrUnreachable
            | Cause::Dropped
            | Cause::CutOff => CauseKind::Unknown,
            Cause::SwitchedOff => CauseKind::Absent,
            Cause::Answers => CauseKind::Answers,
        }
    }

    /// Whether the probe has reached the printer's own network.
    pub(super) fn shows_open_path(self) -> bool {
        !matches!(
            self,
            CauseKind::Refused | CauseKind::NoRoute | CauseKind::ReaderOffline | CauseKind::Unknown
        )
    }

    /// Whether a stored set of causes has one of this kind.
    pub(super) fn is_in(self, causes: u32) -> bool {
        let found = (0..u32::BITS as i32).filter(|number| causes >> number & 1 == 1);
        found.filter_map(|number| Cause::try_from(number).ok()).any(|cause| CauseKind::of(cause) == self)
    }
}

/// Whether the cause may be a fault. Most of these can also have a harmless reason, such as deep sleep.
pub(super) fn looks_like_fault(cause: Cause) -> bool {
    is_certain_fault(cause)
        || matches!(
            cause,
            Cause::IgnoresSnmp | Cause::SnmpOff | Cause::NoRoute | Cause::Dropped | Cause::CutOff
        )
}

/// Whether no printer that is off or asleep shows this cause.
pub(super) fn is_certain_fault(cause: Cause) -> bool {
    matches!(cause, Cause::LoginRejected | Cause::Credentials | Cause::Refused)
}

/// The cause in a stored set of causes.
pub(super) fn bit(cause: Cause) -> u32 {
    1 << cause as u32
}

/// The cause in the name of an alert's subject.
pub(crate) fn word(cause: Cause) -> String {
    cause.as_str_name().to_lowercase().replace('_', "-")
}

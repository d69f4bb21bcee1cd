//! Parsers for input as people save, type and paste it, shared by both programs.
//!
//! Each kind of input has one parser, which serves the command line, the settings and the pages.
//!
//! Invariant: a spelling is accepted only if it has one meaning. An ambiguous one is refused, and the message names
//! the form to use.

mod code_page;
mod count;
mod date;
mod duration;
mod host_port;
mod network_list;
mod no_proxy;
mod notify_target;
mod snmp_names;
mod targets;
mod text;
pub mod toml_size;
mod url;
mod week;

pub use code_page::{is_garbled, is_garbled_ellipsis};
pub use count::parse_count;
pub use date::{DateInput, parse_date};
pub use duration::{format_duration_ms, is_compact_duration, parse_duration, parse_duration_ms};
pub use host_port::HostPort;
pub use network_list::{
    ListedNetwork, MAX_LABEL_CHARS, NetworkList, SkippedRow, clean_label, parse_network_list,
};
pub use no_proxy::no_proxy_lists;
pub use notify_target::NotifyKind;
pub use snmp_names::{parse_auth_protocol, parse_key_extension, parse_priv_protocol, parse_snmp_version};
pub use targets::{
    BadTargetList, TargetKind, TypedTarget, canonical_target, continues_target, parse_targets,
};
pub use text::{
    BadText, csv_text, csv_unguarded, decode_secret, decode_table, decode_text, fold_word, is_invisible,
    normalize_name, same_name, text_lines,
};
pub use url::UrlRanges;
pub use week::{parse_time_of_day, parse_weekdays, split_days};

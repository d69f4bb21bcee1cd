//! Limits on the event streams of live pages. Each stream holds a connection.

use std::sync::{Arc, Weak};

use axum::http::StatusCode;
use parking_lot::Mutex;

/// Limit on the streams of one console. A page that is refused does not update, and retries every few seconds.
pub const MAX_EVENT_STREAMS: usize = 128;
/// Limit on the streams of one user or token. Hidden browser tabs hold none.
pub const MAX_EVENT_STREAMS_PER_VIEWER: usize = 16;

/// The viewer of each open stream of a console.
#[derive(Clone, Debug, Default)]
pub struct EventStreamLimit(Arc<Mutex<Vec<Weak<str>>>>);

/// Counts as one stream until it is dropped.
#[derive(Debug)]
pub struct EventStreamPermit {
    _viewer: Arc<str>,
}

impl EventStreamLimit {
    /// Admits one more stream of `viewer`. If that exceeds a limit, the error is the response to send.
    pub fn admit(&self, viewer: &str) -> Result<EventStreamPermit, (StatusCode, &'static str)> {
        let mut open = self.0.lock();
        open.retain(|stream| stream.strong_count() > 0);

        let viewer_streams = open.iter().filter_map(Weak::upgrade).filter(|other| **other == *viewer).count();
        if viewer_streams >= MAX_EVENT_STREAMS_PER_VIEWER {
            return Err((StatusCode::TOO_MANY_REQUESTS, "you have too many live pages open: close some\n"));
        }
        if open.len() >= MAX_EVENT_STREAMS {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "too many live pages are open\n"));
        }

        let viewer = Arc::from(viewer);
        open.push(Arc::downgrade(&viewer));
        Ok(EventStreamPermit { _viewer: viewer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_stream_limit_refuses_new_streams_until_one_ends() {
        let limit = EventStreamLimit::default();
        let mut open: Vec<_> =
            (0..MAX_EVENT_STREAMS).map(|viewer| limit.admit(&viewer.to_string()).unwrap()).collect();
        assert_eq!(limit.admit("ann").unwrap_err().0, StatusCode::SERVICE_UNAVAILABLE);

        open.pop();
        assert!(limit.admit("ann").is_ok());
    }
}

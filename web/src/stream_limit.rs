//! Limits on the event streams of live pages. Each stream holds a connection.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use axum::http::StatusCode;

/// Streams of one console. A page that is refused does not update, and asks again every few seconds.
pub const MAX_EVENT_STREAMS: usize = 128;
/// Streams of one user or token. Hidden browser tabs hold none.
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
    /// Admits one more stream of `viewer`.
    ///
    /// # Errors
    /// The response for a stream beyond either limit.
    pub fn admit(&self, viewer: &str) -> Result<EventStreamPermit, (StatusCode, &'static str)> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|stream| stream.strong_count() > 0);
        let own = open.iter().filter_map(Weak::upgrade).filter(|other| **other == *viewer).count();
        if own >= MAX_EVENT_STREAMS_PER_VIEWER {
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
    fn all_viewers_together_are_limited_until_a_stream_ends() {
        let limit = EventStreamLimit::default();
        let mut open: Vec<_> =
            (0..MAX_EVENT_STREAMS).map(|at| limit.admit(&at.to_string()).unwrap()).collect();
        assert_eq!(limit.admit("ann").unwrap_err().0, StatusCode::SERVICE_UNAVAILABLE);
        open.pop();
        assert!(limit.admit("ann").is_ok());
    }
}

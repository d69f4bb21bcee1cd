//! Upload of support bundles to the Web Admin.
//!
//! The leader builds a bundle while the stream continues, and sends it in parts between other messages.
//! Nothing is resumed: if the stream breaks, the Web Admin sends the job again, and the node that leads then
//! builds a new bundle. The Web Admin keeps one file for the job, and replaces it with the newer one.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::{BundlePart, JobResult};
use ring::digest::{Context, SHA256};
use tokio::sync::mpsc;

use super::BundleBuilder;

/// Size limit of a part, small enough not to delay the batches of readings.
const MAX_PART_BYTES: usize = 256 << 10;
/// Jobs that may wait while another job's bundle is built. Further jobs fail, because a bundle from a minute ago
/// serves as well as a new one.
const MAX_QUEUED_BUNDLES: usize = 8;

/// The queue of requested bundles, and the upload in progress.
pub(super) struct BundleUploader {
    bundler: BundleBuilder,
    sending: Option<BundleUpload>,
    waiting: VecDeque<String>,
}

/// A bundle that is being built and sent.
struct BundleUpload {
    job: String,
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    /// The unsent rest of the last piece from the builder.
    piece: Bytes,
    offset: u64,
    digest: Context,
}

impl BundleUploader {
    pub(super) fn new(bundler: BundleBuilder) -> BundleUploader {
        BundleUploader { bundler, sending: None, waiting: VecDeque::new() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.sending.is_none() && self.waiting.is_empty()
    }

    /// Queues a bundle for `job`, unless the job has one already. If the queue is full, returns the job's failure.
    pub(super) fn add(&mut self, job: String) -> Result<(), Box<JobResult>> {
        let is_sending = self.sending.as_ref().is_some_and(|sending| sending.job == job);
        if is_sending || self.waiting.contains(&job) {
            return Ok(());
        }
        if self.waiting.len() >= MAX_QUEUED_BUNDLES {
            let detail = format!("{MAX_QUEUED_BUNDLES} bundles wait already: take one of those");
            return Err(Box::new(JobResult { id: job, ok: false, detail, ..JobResult::default() }));
        }

        self.waiting.push_back(job);
        Ok(())
    }

    /// The next message of the current upload. Waits forever if no bundle is queued. Cancel safe.
    pub(super) async fn next(&mut self) -> Up {
        if self.sending.is_none() {
            let Some(job) = self.waiting.pop_front() else { return std::future::pending().await };
            let pieces = (self.bundler)();
            let digest = Context::new(&SHA256);
            self.sending = Some(BundleUpload { job, pieces, piece: Bytes::new(), offset: 0, digest });
        }

        let Some(sending) = &mut self.sending else { return std::future::pending().await };
        let (message, is_last) = sending.next().await;
        if is_last {
            self.sending = None;
        }
        message
    }
}

impl BundleUpload {
    /// The next message, and whether it is the last.
    async fn next(&mut self) -> (Up, bool) {
        if self.piece.is_empty() {
            match self.pieces.recv().await {
                Some(Ok(piece)) => self.piece = piece,
                Some(Err(error)) => {
                    let detail = format!("the bundle could not be made: {error}");
                    let result =
                        JobResult { id: self.job.clone(), ok: false, detail, ..JobResult::default() };
                    return (Up::JobResult(result), true);
                }
                None => {
                    let sha256 = self.digest.clone().finish().as_ref().to_vec();
                    return (self.part(Bytes::new(), sha256), true);
                }
            }
        }

        let data = self.piece.split_to(self.piece.len().min(MAX_PART_BYTES));
        self.digest.update(&data);
        (self.part(data, Vec::new()), false)
    }

    fn part(&mut self, data: Bytes, sha256: Vec<u8>) -> Up {
        let offset = self.offset;
        self.offset += data.len() as u64;
        Up::Bundle(BundlePart { job: self.job.clone(), offset, data, sha256: sha256.into() })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use ring::digest::digest;

    fn uploader(pieces: Vec<io::Result<Bytes>>) -> BundleUploader {
        let pieces = std::sync::Mutex::new(Some(pieces));
        BundleUploader::new(Arc::new(move || {
            let pieces = pieces.lock().unwrap().take().unwrap_or_default();
            let (sender, receiver) = mpsc::channel(8);
            for piece in pieces {
                sender.try_send(piece).unwrap();
            }
            receiver
        }))
    }

    #[tokio::test]
    async fn support_bundle_is_sent_once_in_ordered_bounded_parts_and_ends_with_its_hash() {
        let whole: Vec<u8> = (0..MAX_PART_BYTES + 5_000).map(|n| (n % 251) as u8).collect();
        let pieces =
            whole.chunks(MAX_PART_BYTES + 1_000).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let mut uploader = uploader(pieces);
        uploader.add("j1".into()).unwrap();
        uploader.add("j1".into()).unwrap();

        let mut received = Vec::new();
        let last = loop {
            let Up::Bundle(part) = uploader.next().await else { panic!() };
            assert_eq!((part.job.as_str(), part.offset), ("j1", received.len() as u64));
            assert!(part.data.len() <= MAX_PART_BYTES);
            received.extend_from_slice(&part.data);
            if !part.sha256.is_empty() {
                break part;
            }
        };

        assert_eq!(received, whole);
        assert_eq!(last.sha256.as_ref(), digest(&SHA256, &whole).as_ref());
        assert!(uploader.is_idle());
    }

    #[tokio::test]
    async fn error_while_building_a_support_bundle_fails_its_upload_job() {
        let mut uploader = uploader(vec![Ok(Bytes::from_static(b"x")), Err(io::Error::other("disk"))]);
        uploader.add("j1".into()).unwrap();

        assert!(matches!(uploader.next().await, Up::Bundle(_)));
        let Up::JobResult(result) = uploader.next().await else { panic!() };
        assert!(!result.ok && result.detail.contains("disk"));
        assert!(uploader.is_idle());
    }

    #[test]
    fn full_support_bundle_queue_refuses_a_new_job_but_accepts_an_already_queued_one() {
        let mut uploader = uploader(Vec::new());
        for n in 0..MAX_QUEUED_BUNDLES {
            uploader.add(n.to_string()).unwrap();
        }

        assert!(!uploader.add("one more".into()).unwrap_err().ok);
        assert!(uploader.add("0".into()).is_ok(), "known");
    }
}

//! A connection without a client certificate, whose requests carry what a proof of the cluster secret needs.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use quire_platform::conn_limit::LimitedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use crate::tls::{self, SessionBinding};

pub(super) struct AnonymousStream(pub(super) TlsStream<LimitedStream>);

/// An extension of each request.
#[derive(Clone)]
pub(crate) struct AnonymousCaller {
    pub(crate) ip: Option<IpAddr>,
    pub(crate) binding: Option<SessionBinding>,
}

impl Connected for AnonymousStream {
    type ConnectInfo = AnonymousCaller;

    fn connect_info(&self) -> AnonymousCaller {
        let (tcp, session) = self.0.get_ref();
        AnonymousCaller {
            ip: tcp.connect_info().remote_addr().map(|peer| peer.ip()),
            binding: tls::session_binding(session),
        }
    }
}

impl AsyncRead for AnonymousStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for AnonymousStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

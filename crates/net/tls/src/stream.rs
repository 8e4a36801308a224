//! A connection with or without TLS.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::certificate::{Certificate, ValidityPeriod};
use crate::certificate_rules::is_valid_for;
use crate::revocations::{RevocationWatch, Revocations};
use crate::subject::common_name;
use quoin_socket::Socket;

/// An incoming or outgoing connection, with or without TLS. The TLS state is boxed, so plain
/// connections do not pay for it.
#[derive(Debug)]
pub enum MaybeTlsStream {
    /// A plaintext connection.
    Plain(Socket),
    /// A TLS connection whose handshake has completed.
    Tls(Box<SecureStream>),
}

/// A TLS connection, which fails once the remote side's certificate is revoked.
#[derive(Debug)]
pub struct SecureStream {
    tls: TlsStream<Socket>,
    watch: Option<RevocationWatch>,
}

impl SecureStream {
    /// Returns the stream to read from or write to.
    fn checked(&mut self) -> io::Result<Pin<&mut TlsStream<Socket>>> {
        if let Some(watch) = &mut self.watch {
            watch.check(self.tls.get_ref().1.peer_certificates().unwrap_or_default())?;
        }
        Ok(Pin::new(&mut self.tls))
    }
}

/// The certificate that the remote side presented, if any.
#[derive(Debug)]
pub struct PeerCertificate(Option<CertificateDer<'static>>);

impl PeerCertificate {
    /// Returns whether a certificate was presented and covers the host name or IP address `host`.
    pub fn is_valid_for(&self, host: &str) -> bool {
        self.0.as_ref().is_some_and(|certificate| is_valid_for(certificate, host))
    }
}

impl MaybeTlsStream {
    pub(crate) fn secure(tls: TlsStream<Socket>, revocations: Option<&Arc<Revocations>>) -> Self {
        Self::Tls(Box::new(SecureStream { tls, watch: revocations.map(RevocationWatch::new) }))
    }

    /// Returns the certificate that the remote side presented in the handshake.
    pub fn peer_certificate(&self) -> PeerCertificate {
        let Self::Tls(stream) = self else { return PeerCertificate(None) };
        PeerCertificate(
            stream.tls.get_ref().1.peer_certificates().and_then(|it| it.first().cloned()),
        )
    }

    /// Returns the remote address.
    ///
    /// # Errors
    /// Fails if the connection is closed or is not TCP.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Plain(stream) => stream.peer_addr(),
            Self::Tls(stream) => stream.tls.get_ref().0.peer_addr(),
        }
    }

    /// Returns the common name of the client's certificate, or `None` if the client presented none.
    /// The name is empty if the certificate has no common name.
    pub fn client_name(&self) -> Option<String> {
        let Self::Tls(stream) = self else { return None };
        let certificate = stream.tls.get_ref().1.peer_certificates()?.first()?;
        let certificate = Certificate::read(certificate)?;
        Some(common_name(certificate.subject).unwrap_or_default().to_owned())
    }

    /// Returns the validity period of the remote side's certificate, if it presented one.
    pub fn peer_validity(&self) -> Option<ValidityPeriod> {
        let Self::Tls(stream) = self else { return None };
        let certificate = stream.tls.get_ref().1.peer_certificates()?.first()?;
        Certificate::read(certificate)?.validity()
    }

    /// Returns the negotiated ALPN protocol, which defaults to HTTP/1.1. Returns `None` without
    /// TLS.
    pub fn alpn_protocol(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => {
                Some(stream.tls.get_ref().1.alpn_protocol().unwrap_or(b"http/1.1"))
            }
        }
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => {
                // A TLS write completes once its data is encrypted, even if the socket is full.
                // Flush the remainder here, so that callers need not flush before they wait for a
                // response. A client reads even if that fails, to get the server's alert.
                if stream.tls.get_ref().1.wants_write()
                    && let Poll::Ready(flushed) = Pin::new(&mut stream.tls).poll_flush(context)
                    && matches!(stream.tls, TlsStream::Server(_))
                {
                    flushed?;
                }
                stream.checked()?.poll_read(context, buffer)
            }
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => stream.checked()?.poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, buffers),
            Self::Tls(stream) => stream.checked()?.poll_write_vectored(context, buffers),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(&mut stream.tls).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(&mut stream.tls).poll_shutdown(context),
        }
    }
}

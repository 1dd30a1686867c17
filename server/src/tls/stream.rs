//! A TLS session over a TCP stream, in two halves that share the session.
//!
//! rustls does no I/O: received bytes go in, plain bytes come out, and the other way round. The session
//! is borrowed within one step only, never while a half waits, so the halves cannot block each other.
//!
//! Invariants: a stream that ends without the peer's goodbye is an error, so nobody can cut it short
//! unnoticed; memory is bounded, whatever the peer sends.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Connection};

use super::turns::{Stage, Turns};
use super::{Lapse, Presented, Tls, cause};
use crate::env::{ByteReader, ByteWriter, CertificateNames};
use crate::rt::net::{TcpReader, TcpWriter};

/// Number of bytes read at a time: one full record.
const READ_LEN: usize = 16 * 1024 + 256;
/// Number of plain bytes encrypted at a time; rustls buffers at most 64 KiB.
const WRITE_LEN: usize = 32 * 1024;
/// A buffer for encrypted bytes larger than this is freed after its write, so that one long message
/// does not occupy memory for the rest of an idle connection's life.
const SEALED_KEPT_MAX: usize = 16 * 1024;

/// Bytes that were received and not used yet.
pub(super) struct Received {
    bytes: Vec<u8>,
    unread: Range<usize>,
}

impl Received {
    pub(super) fn new() -> Self {
        Self { bytes: vec![0; READ_LEN], unread: 0..0 }
    }

    pub(super) fn unread(&self) -> &[u8] {
        &self.bytes[self.unread.clone()]
    }

    /// Reads more, behind what is unread.
    pub(super) async fn read(&mut self, tcp: &mut TcpReader) -> io::Result<()> {
        if self.unread.is_empty() {
            self.unread = 0..0;
        }
        match tcp.read(&mut self.bytes[self.unread.end..]).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            len => {
                self.unread.end += len;
                Ok(())
            }
        }
    }
}

/// The reading half.
pub struct TlsReader {
    tcp: TcpReader,
    session: Rc<RefCell<Connection>>,
    received: Received,
    pub(super) names: Option<CertificateNames>,
    /// `Credentials::cas_digest` of the handshake.
    accepted_by: u64,
    peer: Peer,
}

/// The writing half.
pub struct TlsWriter {
    tcp: TcpWriter,
    session: Rc<RefCell<Connection>>,
    sealed: Vec<u8>,
    peer: Peer,
}

/// The certificate of the node at the other side. `None` for a client, whose connection must still
/// carry the reason for its end.
struct Peer(Option<Arc<Presented>>);

impl Peer {
    fn check(&self) -> io::Result<()> {
        let why = match self.0.as_deref().and_then(Presented::lapse) {
            None => return Ok(()),
            Some(Lapse::Revoked) => cause(&CertificateError::Revoked.into()),
            Some(lapse) => format!("the certificate with which the link began {lapse}").into(),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, why))
    }
}

/// Makes all reads and writes fail once the other side's certificate is not valid any more.
pub(super) fn end_at_lapse(
    reader: &mut TlsReader,
    writer: &mut TlsWriter,
    tls: &Tls,
) -> io::Result<()> {
    let presented = reader.track(tls);
    (reader.peer, writer.peer) = (Peer(presented.clone()), Peer(presented));
    reader.peer.check()
}

/// Does the handshake, and returns the two halves. The caller limits the time. If this side refuses the
/// other, it says why.
pub(super) async fn shake_hands(
    mut session: Box<Connection>,
    mut tcp: (TcpReader, TcpWriter),
    mut received: Received,
    turns: &Rc<Turns>,
    mut stage: Stage,
    accepted_by: u64,
) -> io::Result<(TlsReader, TlsWriter)> {
    let (mut sealed, mut processed) = (Vec::new(), Ok(()));
    loop {
        seal(&mut session, &mut sealed)?;
        // If the reason for a refusal cannot be sent, the end of the stream must do.
        processed.and(tcp.1.write_all(&sealed).await)?;
        if !session.is_handshaking() {
            break;
        }
        if received.unread().is_empty() {
            received.read(&mut tcp.0).await?;
        }
        let step = move || (process(&mut session, &mut received), session, received);
        (processed, session, received) = turns.compute(stage, step).await?;
        stage = Stage::Begun;
    }
    let session = Rc::new(RefCell::new(*session));
    let writer = TlsWriter { tcp: tcp.1, session: Rc::clone(&session), sealed, peer: Peer(None) };
    Ok((
        TlsReader { tcp: tcp.0, session, received, names: None, accepted_by, peer: Peer(None) },
        writer,
    ))
}

/// Gives the session received bytes, some thousand at most.
fn process(session: &mut Connection, received: &mut Received) -> io::Result<()> {
    let len = session.read_tls(&mut received.unread())?;
    if len == 0 {
        // The other side has said goodbye and goes on sending.
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    received.unread.start += len;
    match session.process_new_packets() {
        Ok(_) => Ok(()),
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, cause(&error))),
    }
}

/// Replaces `sealed` with what the session has to send.
fn seal(session: &mut Connection, sealed: &mut Vec<u8>) -> io::Result<()> {
    sealed.clear();
    while session.wants_write() {
        session.write_tls(sealed)?;
    }
    Ok(())
}

impl TlsReader {
    /// The other side's certificate, if it has shown one; it was checked in the handshake.
    pub(super) fn with_certificate<T>(
        &self,
        look: impl FnOnce(&CertificateDer<'_>) -> T,
    ) -> Option<T> {
        self.session.borrow().peer_certificates()?.first().map(look)
    }

    /// See `Tls::track`.
    pub(super) fn track(&self, tls: &Tls) -> Option<Arc<Presented>> {
        self.session
            .borrow()
            .peer_certificates()
            .map(|chain| tls.track(chain.to_vec(), self.accepted_by))
    }

    /// Takes plain bytes out of the session; `None` if it has none. 0 is the end of the stream.
    fn take(&mut self, buf: &mut [u8]) -> io::Result<Option<usize>> {
        match self.session.borrow_mut().reader().read(buf) {
            Ok(len) => Ok(Some(len)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn into_tcp(self) -> TcpReader {
        self.tcp
    }
}

impl ByteReader for TlsReader {
    fn remote_ip(&self) -> Option<IpAddr> {
        self.tcp.remote_ip()
    }

    async fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            self.peer.check()?;
            if let Some(len) = self.take(buf)? {
                return Ok(len);
            }
            if self.received.unread().is_empty() {
                self.received.read(&mut self.tcp).await?;
            }
            process(&mut self.session.borrow_mut(), &mut self.received)?;
        }
    }

    fn certificate(&self) -> Option<&CertificateNames> {
        self.names.as_ref()
    }
}

impl TlsWriter {
    /// Sends what the session has to send.
    async fn flush(&mut self) -> io::Result<()> {
        seal(&mut self.session.borrow_mut(), &mut self.sealed)?;
        self.tcp.write_all(&self.sealed).await?;
        if self.sealed.capacity() > SEALED_KEPT_MAX {
            self.sealed = Vec::new();
        }
        Ok(())
    }

    /// Says goodbye, so that the other side knows that nothing is missing.
    pub(super) async fn close(mut self) -> TcpWriter {
        self.session.borrow_mut().send_close_notify();
        // A stream that has failed ends without it.
        let _ = self.flush().await;
        self.tcp
    }
}

impl ByteWriter for TlsWriter {
    async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        for piece in bytes.chunks(WRITE_LEN) {
            self.peer.check()?;
            self.session.borrow_mut().writer().write_all(piece)?;
            self.flush().await?;
        }
        Ok(())
    }

    fn packets(&self) -> crate::env::Packets {
        self.tcp.packets()
    }
}

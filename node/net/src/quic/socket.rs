//! Checks whether this system's UDP sockets support QUIC, and works around a receive error on Windows.
//!
//! quinn closes an endpoint on any receive error except `ECONNRESET`, but Windows reports a different error when a
//! single datagram has expired in transit. [`TolerantUdpSocket`] can be removed once quinn ignores that error too.

use std::{
    io::{self, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use socket2::Type;

use crate::{listen, system};

/// Returns why QUIC cannot be used, if the system lacks a socket option that quinn requires, as Wine does.
pub(crate) fn unavailable() -> Option<&'static io::Error> {
    static REASON: LazyLock<Option<io::Error>> = LazyLock::new(|| {
        let hosts = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        hosts.into_iter().find_map(|host| {
            // A failed bind is skipped, because a missing address family does not mean that QUIC is unsupported.
            let socket = listen::bind(SocketAddr::new(host, 0), Type::DGRAM).ok()?;
            UdpSocketState::new((&socket).into()).err()
        })
    });
    REASON.as_ref()
}

/// A UDP socket that keeps receiving after a router has reported that a datagram expired in transit.
#[derive(Debug)]
pub(super) struct TolerantUdpSocket(pub Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for TolerantUdpSocket {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metadata: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.0.poll_recv(context, buffers, metadata);
        received
            .map_err(|why| if system::is_expired_datagram(&why) { io::ErrorKind::ConnectionReset.into() } else { why })
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

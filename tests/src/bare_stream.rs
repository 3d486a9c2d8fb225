//! A baseline for benchmarks: one stream over TCP, plain or with the nodes' TLS, that carries nothing but bytes.

use std::{error::Error, net::SocketAddr, time::Instant};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, io::BufReader};
use libp2p::{
    core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _},
    identity::Keypair,
};
use p2p_node::net::tls::Tls;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use crate::process::tree::seeded_bytes;

type StreamResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

const PIECE_BYTES: usize = 1 << 20;
/// Socket read size, the same as a node's.
const READ_BYTES: usize = 128 << 10;

/// The transport of a bare stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BareStream {
    /// TCP alone.
    Tcp,
    /// TCP with the nodes' cipher.
    Tls,
}

trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

impl BareStream {
    /// Returns the seconds that it takes to transfer `mebibytes`. `route` maps the sender's port to the port that the
    /// receiver dials.
    ///
    /// # Panics
    /// If the stream breaks.
    pub fn time(self, mebibytes: u64, route: impl FnOnce(u16) -> u16) -> f64 {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let port = route(listener.local_addr().expect("it is bound").port());
        let sending = runtime.spawn(self.send(listener, mebibytes));
        let receiving = runtime.spawn(self.receive(([127, 0, 0, 1], port).into(), mebibytes));
        let seconds = runtime.block_on(receiving).expect("it does not panic").expect("all is received");
        runtime.block_on(sending).expect("it does not panic").expect("all is sent");
        seconds
    }

    async fn secure(self, socket: TcpStream, is_dialled: bool) -> StreamResult<Box<dyn Connection>> {
        socket.set_nodelay(true)?;
        let socket = BufReader::with_capacity(READ_BYTES, socket.compat());
        if self == Self::Tcp {
            return Ok(Box::new(socket));
        }
        let tls = Tls::new(&Keypair::generate_ed25519())?;
        let stream = match is_dialled {
            true => tls.upgrade_outbound(socket, Tls::NAME).await?.1,
            false => tls.upgrade_inbound(socket, Tls::NAME).await?.1,
        };
        Ok(Box::new(stream))
    }

    async fn send(self, listener: TcpListener, mebibytes: u64) -> StreamResult<()> {
        let mut stream = self.secure(listener.accept().await?.0, false).await?;
        let piece = seeded_bytes(1, PIECE_BYTES);
        // The first byte starts the receiver's clock.
        stream.write_all(&[0]).await?;
        for _ in 0..mebibytes {
            stream.write_all(&piece).await?;
        }
        stream.flush().await?;
        // The read returns when the receiver acknowledges or disconnects.
        let _ = stream.read(&mut [0; 1]).await;
        Ok(())
    }

    async fn receive(self, address: SocketAddr, mebibytes: u64) -> StreamResult<f64> {
        let mut stream = self.secure(TcpStream::connect(address).await?, true).await?;
        let mut piece = vec![0; PIECE_BYTES];
        stream.read_exact(&mut [0]).await?;
        let began = Instant::now();
        for _ in 0..mebibytes {
            stream.read_exact(&mut piece).await?;
        }
        let seconds = began.elapsed().as_secs_f64();
        stream.write_all(&[1]).await?;
        stream.flush().await?;
        Ok(seconds)
    }
}

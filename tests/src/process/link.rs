//! A user-space proxy that emulates a WAN link, with latency and a bandwidth limit shared by all connections.

use std::{
    collections::HashMap,
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

/// Bytes per read: a few packets.
const READ_BYTES: usize = 16 * 1024;
/// Reads that may be queued per connection, like a router's buffer.
const QUEUE_LENGTH: usize = 32;
/// Queueing delay above which datagrams are dropped.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(100);

/// Queue of datagrams in flight, each with its delivery time.
type DelayQueue = mpsc::Sender<(Instant, Vec<u8>)>;

fn spawn_delay_queue(socket: Arc<UdpSocket>, to: SocketAddr) -> DelayQueue {
    let (sender, queue) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (at, datagram) in queue {
            thread::sleep(at.saturating_duration_since(Instant::now()));
            // An undeliverable datagram is simply lost.
            let _ = socket.send_to(&datagram, to);
        }
    });
    sender
}

fn receive(socket: &UdpSocket, mut each: impl FnMut(SocketAddr, &[u8])) {
    let mut datagram = vec![0; 1 << 16];
    while let Ok((length, from)) = socket.recv_from(&mut datagram) {
        each(from, &datagram[..length]);
    }
}

/// An emulated link to the ports registered with [`proxy_tcp`](Self::proxy_tcp). Its threads run until the process
/// exits.
#[derive(Clone, Debug)]
pub struct WanLink {
    delay: Duration,
    up: LinkDirection,
    down: LinkDirection,
}

/// One direction of a link.
#[derive(Clone, Debug)]
struct LinkDirection {
    bytes_per_second: u64,
    free_at: Arc<Mutex<Instant>>,
    total_bytes: Arc<AtomicU64>,
}

impl LinkDirection {
    fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, free_at: Arc::new(Mutex::new(Instant::now())), total_bytes: Arc::default() }
    }

    /// Reserves bandwidth for `bytes` and returns the time at which the last byte is sent.
    fn schedule(&self, bytes: usize) -> Instant {
        self.total_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        *free_at = (*free_at).max(Instant::now()) + time;
        *free_at
    }

    /// Schedules a datagram. Returns `None` if it is dropped by a full queue or by random loss.
    fn schedule_datagram(&self, bytes: usize, loss_percent: u32) -> Option<Instant> {
        let queue_delay =
            self.free_at.lock().unwrap_or_else(PoisonError::into_inner).saturating_duration_since(Instant::now());
        (queue_delay <= MAX_QUEUE_DELAY && !rand::random_ratio(loss_percent, 100)).then(|| self.schedule(bytes))
    }

    /// Forwards bytes until one end closes, then shuts down the other.
    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, delay: Duration) {
        // The channel holds the bytes in flight as well as the queue.
        let in_flight = self.bytes_per_second as f64 * delay.as_secs_f64() / READ_BYTES as f64;
        let (sender, queue) = mpsc::sync_channel::<(Instant, Vec<u8>)>(QUEUE_LENGTH + in_flight as usize);
        thread::scope(|scope| {
            scope.spawn(move || {
                for (at, bytes) in queue {
                    // This sleep emulates the link's latency.
                    thread::sleep(at.saturating_duration_since(Instant::now()));
                    if to.write_all(&bytes).is_err() {
                        break;
                    }
                }
                let _ = to.shutdown(Shutdown::Write);
            });
            let mut piece = vec![0; READ_BYTES];
            while let Ok(read @ 1..) = from.read(&mut piece) {
                if sender.send((self.schedule(read) + delay, piece[..read].to_vec())).is_err() {
                    break;
                }
            }
            drop(sender);
        });
    }
}

impl WanLink {
    /// Creates a link with a one-way `delay` and the same bandwidth in both directions.
    pub fn new(delay: Duration, bytes_per_second: u64) -> Self {
        Self::asymmetric(delay, bytes_per_second, bytes_per_second)
    }

    /// Creates a link with separate bandwidths, in bytes per second. `up` is the direction from the dialler.
    pub fn asymmetric(delay: Duration, up: u64, down: u64) -> Self {
        Self { delay, up: LinkDirection::new(up), down: LinkDirection::new(down) }
    }

    /// Returns a TCP port that forwards over the link to the local `port`.
    ///
    /// # Panics
    /// If no loopback port is free.
    pub fn proxy_tcp(&self, port: u16) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback has free ports");
        let proxy_port = listener.local_addr().expect("local address").port();
        let link = self.clone();
        thread::spawn(move || {
            for near in listener.incoming().map_while(Result::ok) {
                let link = link.clone();
                thread::spawn(move || link.connect(&near, port));
            }
        });
        proxy_port
    }

    /// Returns a UDP port that forwards over the link to the local `port`, with the given loss in each direction.
    ///
    /// # Panics
    /// If no loopback port is free.
    pub fn proxy_udp(&self, port: u16, loss_percent: u32) -> u16 {
        let near = UdpSocket::bind("127.0.0.1:0").expect("the loopback has free ports");
        let proxy_port = near.local_addr().expect("local address").port();
        let link = self.clone();
        thread::spawn(move || {
            let near = Arc::new(near);
            let mut routes = HashMap::new();
            receive(&near, |from, datagram| {
                let route = routes.entry(from).or_insert_with(|| link.open_udp_route(&near, from, port, loss_percent));
                if let Some(at) = link.up.schedule_datagram(datagram.len(), loss_percent) {
                    // The send fails only once the test has ended.
                    let _ = route.send((at + link.delay, datagram.to_vec()));
                }
            });
        });
        proxy_port
    }

    /// Opens a socket that relays between the client at `from` and `port`. Returns the queue towards `port`.
    fn open_udp_route(&self, near: &Arc<UdpSocket>, from: SocketAddr, port: u16, loss_percent: u32) -> DelayQueue {
        let far = Arc::new(UdpSocket::bind("127.0.0.1:0").expect("the loopback has free ports"));
        let outbound = spawn_delay_queue(far.clone(), SocketAddr::from(([127, 0, 0, 1], port)));
        let inbound = spawn_delay_queue(near.clone(), from);
        let link = self.clone();
        thread::spawn(move || {
            receive(&far, |_, datagram| {
                if let Some(at) = link.down.schedule_datagram(datagram.len(), loss_percent) {
                    let _ = inbound.send((at + link.delay, datagram.to_vec()));
                }
            });
        });
        outbound
    }

    fn connect(&self, near: &TcpStream, port: u16) -> io::Result<()> {
        let far = TcpStream::connect(("127.0.0.1", port))?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        thread::scope(|scope| {
            scope.spawn(|| self.down.forward(&far, near, self.delay));
            self.up.forward(near, &far, self.delay);
        });
        Ok(())
    }

    /// Returns the total bytes sent by diallers.
    pub fn bytes_up(&self) -> u64 {
        self.up.total_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total bytes sent to diallers.
    pub fn bytes_down(&self) -> u64 {
        self.down.total_bytes.load(Ordering::Relaxed)
    }
}

//! Baselines for `scripts/bench.sh`: hashing alone, and a stream between two processes, plain or with the nodes' TLS
//! cipher. Also generates the benchmark's input. Prints seconds.
//!
//! ```text
//! bench-reference make-file PATH BYTES      incompressible bytes
//! bench-reference make-tree PATH FILES      small files, 100 per directory
//! bench-reference hash PATH                 BLAKE3, one thread, 1 MiB at a time
//! bench-reference serve tcp|tls BYTES       prints its address, sends BYTES to one client, exits
//! bench-reference receive tcp|tls ADDRESS   reads the whole stream
//! bench-reference rank PEERS CHUNKS         places chunks by linear search, then as a node does
//! ```

use std::{
    error::Error,
    fs::{self, File},
    io::{BufWriter, Read as _, Write as _},
    path::Path,
    time::Instant,
};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, io::BufReader};
use libp2p::{
    PeerId,
    core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _},
    identity::Keypair,
};
use p2p_node::net::tls::Tls;
use p2p_protocol::{
    Key,
    placement::{EXTRA_CANDIDATES, KeyedPeer, closest},
    ranking::Ranking,
};
use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::compat::TokioAsyncReadCompatExt as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type BenchResult<T = ()> = Result<T, Box<dyn Error>>;

const PIECE: usize = 1 << 20;
/// Socket read size, the same as a node's.
const READ_BYTES: usize = 128 << 10;
/// Sizes of small files in bytes, typical of source code and notes.
const SMALL: std::ops::Range<u32> = 200..8_192;

fn main() -> BenchResult {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["make-file", path, bytes] => make_file(Path::new(path), bytes.parse()?),
        ["make-tree", path, files] => make_tree(Path::new(path), files.parse()?),
        ["hash", path] => hash(Path::new(path)),
        ["serve", kind, bytes] => runtime()?.block_on(serve(kind, bytes.parse()?)),
        ["receive", kind, address] => runtime()?.block_on(receive(kind, address)),
        ["rank", peers, chunks] => rank(peers.parse()?, chunks.parse()?),
        _ => Err("usage: bench-reference make-file|make-tree|hash|serve|receive|rank …".into()),
    }
}

fn runtime() -> BenchResult<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().enable_all().build()?)
}

fn make_file(path: &Path, bytes: u64) -> BenchResult {
    let mut rng = StdRng::seed_from_u64(bytes);
    let mut out = BufWriter::with_capacity(PIECE, File::create(path)?);
    let mut piece = vec![0; PIECE];
    let mut left = bytes;
    while left > 0 {
        let now = left.min(PIECE as u64);
        rng.fill_bytes(&mut piece);
        out.write_all(&piece[..usize::try_from(now)?])?;
        left -= now;
    }
    out.into_inner()?.sync_all()?;
    Ok(())
}

fn make_tree(path: &Path, files: u64) -> BenchResult {
    let mut rng = StdRng::seed_from_u64(files);
    for number in 0..files {
        let directory = path.join(format!("{:04}", number / 100));
        if number % 100 == 0 {
            fs::create_dir_all(&directory)?;
        }
        let length = SMALL.start + rng.next_u32() % (SMALL.end - SMALL.start);
        let mut content = vec![0; length as usize];
        rng.fill_bytes(&mut content);
        fs::write(directory.join(format!("file-{number:06}")), content)?;
    }
    Ok(())
}

fn hash(path: &Path) -> BenchResult {
    let mut file = File::open(path)?;
    let mut piece = vec![0; PIECE];
    let began = Instant::now();
    let mut last = [0; 32];
    let mut reading = std::time::Duration::ZERO;
    loop {
        let before = Instant::now();
        let read = file.read(&mut piece)?;
        reading += before.elapsed();
        if read == 0 {
            break;
        }
        last = *blake3::hash(&piece[..read]).as_bytes();
    }
    std::hint::black_box(last);
    println!("{:.4}", (began.elapsed() - reading).as_secs_f64());
    Ok(())
}

fn rank(peers: usize, chunks: u64) -> BenchResult {
    // The candidates are three replicas plus fallbacks for refusals.
    const CANDIDATES: usize = 3 + EXTRA_CANDIDATES;
    let candidates: Vec<KeyedPeer> =
        (0..peers).map(|_| KeyedPeer::from(Keypair::generate_ed25519().public().to_peer_id())).collect();
    let keys: Vec<Key> = (0..chunks).map(|chunk| Key(*blake3::hash(&chunk.to_be_bytes()).as_bytes())).collect();
    let timed = |place: &dyn Fn(&Key) -> Vec<PeerId>| {
        let began = Instant::now();
        let last = keys.iter().map(place).last();
        std::hint::black_box(last);
        began.elapsed().as_secs_f64()
    };
    let ranking = Ranking::new(candidates.iter().copied());
    let (all, nearest) =
        (timed(&|key| closest(key, &candidates, CANDIDATES)), timed(&|key| ranking.nearest(key, CANDIDATES)));
    println!("{all:.4} {nearest:.4}");
    Ok(())
}

/// A plain or encrypted connection.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn stream(kind: &str, socket: TcpStream, dialled: bool) -> BenchResult<Box<dyn Stream>> {
    socket.set_nodelay(true)?;
    let socket = BufReader::with_capacity(READ_BYTES, socket.compat());
    if kind == "tcp" {
        return Ok(Box::new(socket));
    }
    let tls = Tls::new(&Keypair::generate_ed25519())?;
    let stream = match dialled {
        true => tls.upgrade_outbound(socket, Tls::NAME).await?.1,
        false => tls.upgrade_inbound(socket, Tls::NAME).await?.1,
    };
    Ok(Box::new(stream))
}

async fn serve(kind: &str, bytes: u64) -> BenchResult {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    std::io::stdout().flush()?;
    let mut stream = stream(kind, listener.accept().await?.0, false).await?;
    let mut piece = vec![0; PIECE];
    StdRng::seed_from_u64(1).fill_bytes(&mut piece);
    stream.write_all(&bytes.to_be_bytes()).await?;
    let mut left = bytes;
    while left > 0 {
        let now = left.min(PIECE as u64);
        stream.write_all(&piece[..usize::try_from(now)?]).await?;
        left -= now;
    }
    stream.flush().await?;
    // The read returns when the receiver acknowledges or disconnects.
    let _ = stream.read(&mut [0; 1]).await;
    Ok(())
}

async fn receive(kind: &str, address: &str) -> BenchResult {
    let mut stream = stream(kind, TcpStream::connect(address).await?, true).await?;
    let mut announced = [0; 8];
    stream.read_exact(&mut announced).await?;
    let began = Instant::now();
    let mut left = u64::from_be_bytes(announced);
    let mut piece = vec![0; PIECE];
    while left > 0 {
        let now = usize::try_from(left.min(PIECE as u64))?;
        stream.read_exact(&mut piece[..now]).await?;
        left -= now as u64;
    }
    println!("{:.4}", began.elapsed().as_secs_f64());
    stream.write_all(&[1]).await?;
    stream.close().await?;
    Ok(())
}

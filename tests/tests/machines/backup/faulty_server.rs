//! A restic REST server that serves a directory and injects configurable faults. Like restic's own server, it never
//! overwrites a file.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    thread,
};

use p2p_tests::nodes::machines::files_below;
use serde_json::json;

#[derive(Default)]
pub struct ServerFaults {
    /// A file that appears in listings, but whose download fails with 404 until it is deleted.
    pub undelivered: Option<PathBuf>,
    /// The HTTP status with which uploads fail. `deletion_status` does the same for deletions. If `takes_locks` is set,
    /// lock files are exempt from both.
    pub upload_status: Option<u16>,
    pub deletion_status: Option<u16>,
    pub takes_locks: bool,
    pub redirects: bool,
    /// The total bytes of pack files that the server has sent.
    pub pack_bytes: usize,
}

#[derive(Clone)]
pub struct FaultyServer {
    pub address: String,
    top: PathBuf,
    faults: Arc<Mutex<ServerFaults>>,
}

impl FaultyServer {
    pub fn start(top: &Path) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = format!("rest:http://{}/", listener.local_addr().expect("an address"));
        let server = Self { address, top: top.to_owned(), faults: Arc::default() };
        let serving = server.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = serving.clone();
                thread::spawn(move || server.serve(&client));
            }
        });
        server
    }

    pub fn faults(&self) -> MutexGuard<'_, ServerFaults> {
        self.faults.lock().expect("no panic")
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let mut requests = BufReader::new(client);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if requests.read_line(&mut head)? == 0 {
                    return Ok(());
                }
            }
            let header = |start: &str| head.lines().find_map(|line| line.strip_prefix(start));
            let number = |text: &str| text.parse::<usize>().expect("a number");
            let mut body = vec![0; header("content-length: ").map_or(0, number)];
            requests.read_exact(&mut body)?;
            let words = Vec::from_iter(head.split(' '));
            let (mut status, mut body) = self.answer(words[0], &words[1][1..], &body).unwrap_or((404, Vec::new()));
            if let (200, Some((first, last))) = (status, header("range: bytes=").and_then(|it| it.split_once('-'))) {
                body = body[body.len().min(number(first))..body.len().min(number(last) + 1)].to_vec();
                status = 206;
            }
            if words[1].starts_with("/data/") {
                self.faults().pack_bytes += body.len();
            }
            let head = format!("HTTP/1.1 {status} \r\nlocation: /moved/\r\ncontent-length: {}\r\n\r\n", body.len());
            client.write_all(&[head.as_bytes(), &body].concat())?;
        }
    }

    fn answer(&self, method: &str, name: &str, body: &[u8]) -> io::Result<(u16, Vec<u8>)> {
        let mut faults = self.faults();
        let path = match name.strip_prefix("data/").and_then(|id| Some((id.get(..2)?, id))) {
            Some((start, id)) => self.top.join("data").join(start).join(id),
            None => self.top.join(name),
        };
        let refusal = match method {
            _ if faults.redirects => Some(301),
            "GET" => (faults.undelivered.as_ref() == Some(&path)).then_some(404),
            _ if faults.takes_locks && name.starts_with("locks/") => None,
            "POST" => faults.upload_status.or(path.exists().then_some(403)),
            _ => faults.deletion_status,
        };
        if let Some(status) = refusal {
            return Ok((status, b"as it was told".into()));
        }
        match method {
            "GET" if name.ends_with('/') => {
                let describe = |file: &PathBuf| {
                    Some(json!({ "name": file.file_name()?.to_str()?, "size": file.metadata().ok()?.len() }))
                };
                return Ok((
                    200,
                    json!(Vec::from_iter(files_below(&path).iter().filter_map(describe))).to_string().into(),
                ));
            }
            "GET" => return Ok((200, fs::read(path)?)),
            "POST" => fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, body))?,
            _ => {
                faults.undelivered.take_if(|file| *file == path);
                fs::remove_file(path)?;
            }
        }
        Ok((200, Vec::new()))
    }
}

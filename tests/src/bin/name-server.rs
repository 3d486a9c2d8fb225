//! A DNS server (RFC 1035) on 127.0.0.1 that mimics dynamic DNS. It answers every A query with the address currently in
//! a file.

use std::{
    env, fs, io,
    net::{Ipv4Addr, UdpSocket},
};

fn main() -> io::Result<()> {
    let file = env::args().nth(1).expect("name-server FILE");
    let socket = UdpSocket::bind("127.0.0.1:53")?;
    let mut message = [0; 512];
    loop {
        let (length, from) = socket.recv_from(&mut message)?;
        let address = fs::read_to_string(&file)?.trim().parse().map_err(io::Error::other)?;
        if let Some(answer) = answer(&message[..length], address) {
            socket.send_to(&answer, from)?;
        }
    }
}

/// Builds the response, or returns `None` for a malformed query.
fn answer(message: &[u8], address: Ipv4Addr) -> Option<Vec<u8>> {
    let (id, question) = (message.get(..2)?, message.get(12..)?);
    // The name ends with an empty label; type and class follow.
    let mut end = 0;
    while question.get(end)? != &0 {
        end += 1 + usize::from(question[end]);
    }
    let question = question.get(..end + 5)?;
    let asks_ipv4 = question[end + 1..end + 3] == [0, 1];
    let mut answer = id.to_vec();
    // The header marks a response with recursion, one question and at most one answer.
    answer.extend([0x81, 0x80, 0, 1, 0, u8::from(asks_ipv4), 0, 0, 0, 0]);
    answer.extend(question);
    if asks_ipv4 {
        // The answer has the question's name, type A, class IN, a TTL of 1 s and four bytes of data.
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}

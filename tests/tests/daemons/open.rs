//! Tests `p2p-node open` without a browser: which processes it starts, how they are stopped, and which requests are
//! refused.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    thread,
};

use p2p_tests::{
    http::request,
    process::{CommandOutput, TIMEOUT, newcomer::Newcomer, wait::check, wait_until},
};

use crate::NODE;

/// Sends the first-run request that creates a network, and returns the response's status. In `headers`, `ADDRESS` and
/// `TOKEN` are replaced by the values from `link`.
fn answer(link: &str, headers: &str, start_at_login: bool) -> String {
    let (address, token) = link.trim_start_matches("http://").split_once("/login?token=").expect("a link");
    let headers = headers.replace("ADDRESS", address).replace("TOKEN", token);
    let body = format!(r#"{{"network":"new","start_at_login":{start_at_login}}}"#);
    let head = format!("POST /api/v1/first-network HTTP/1.0\nContent-Length: {}\n{headers}\n\n", body.len());
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.write_all((head.replace('\n', "\r\n") + &body).as_bytes()).expect("it is sent");
    let mut line = [0; 12];
    stream.read_exact(&mut line).expect("it answers");
    String::from_utf8_lossy(&line[9..]).into_owned()
}

const OWN: &str = "Host: ADDRESS\nAuthorization: Bearer TOKEN\nContent-Type: application/json";

/// Runs `command` as a desktop menu entry would, and checks that the browser is given a single-use link that does not
/// contain the token.
fn check_browser_link(machine: &mut Newcomer, command: &str, lasting_link: &str) {
    let (origin, token) = lasting_link.split_once("/login?token=").expect("a link");
    machine.write(".opened", "");
    let mut from_menu = machine.command(command);
    from_menu.env("DISPLAY", ":99");
    let printed = CommandOutput::run(from_menu).ok().stdout;
    assert!(command != "open" || printed.is_empty(), "the link is not logged");
    wait_until("a browser has it", TIMEOUT, || check(machine.read(".opened").ends_with('\n'), "not yet"));
    let opened = machine.read(".opened");
    assert!(!opened.contains(token), "{opened}");
    let address = origin.trim_start_matches("http://").parse().expect("an address");
    let follow = || request(address, "GET", opened.trim().strip_prefix(origin).expect(&opened), &[], b"");
    let entered = follow();
    let cookie = entered.header("set-cookie");
    assert!(cookie.contains("; Path=/b/") && !cookie.contains(token), "{cookie}");
    assert_eq!(follow().status, 403);
}

fn wait_for_processes(machine: &mut Newcomer, count: usize) {
    wait_until("the others have ended", TIMEOUT, || check(machine.count_processes() == count, "not yet"));
}

#[test]
fn question_is_served_once_behind_the_guard_until_it_is_stopped() {
    let mut machine = Newcomer::new(NODE, "new");
    let clicks = [(); 3].map(|()| machine.command("open")).map(|open| thread::spawn(|| CommandOutput::run(open)));
    let links = clicks.map(|click| click.join().expect("it ends").ok().text().trim().to_owned());
    let link = machine.open();
    assert!(links.iter().all(|other| *other == link), "{links:?}");
    assert_eq!(machine.count_processes(), 1);
    for (headers, status) in [
        (OWN.replace("TOKEN", "guessed"), "401"),
        (OWN.replace("ADDRESS", "rebound.example"), "403"),
        (format!("{OWN}\nOrigin: http://other.example"), "403"),
        (format!("{OWN}\nX-Forwarded-For: 192.0.2.1"), "403"),
        (OWN.replace("application/json", "text/plain"), "400"),
    ] {
        assert_eq!(answer(&link, &headers, false), status, "{headers}");
    }
    check_browser_link(&mut machine, "open", &link);
    assert!(machine.run("status").expect_code(3).stderr.contains("finish the setup"));
    machine.run("stop").ok();
    wait_for_processes(&mut machine, 0);
    assert!(!machine.path(".data/network.toml").exists());
}

#[test]
fn network_from_a_terminal_ends_the_question_and_open_starts_its_daemon() {
    let mut machine = Newcomer::new(NODE, "typed");
    let link = machine.open();
    machine.run("network create home").ok();
    wait_for_processes(&mut machine, 0);
    assert_eq!(machine.open(), link);
    for command in ["open", "web --open"] {
        check_browser_link(&mut machine, command, &link);
    }
    machine.run("ls").ok();
    machine.run("stop").ok();
    machine.write(".data/identity.key", "damaged");
    let failed = machine.run("open").expect_code(1);
    assert!(failed.stderr.contains("did not start") && failed.stderr.contains("identity.key"), "{failed}");
}

#[test]
fn service_is_started_again_and_its_missing_disk_is_no_new_machine() {
    let mut machine = Newcomer::new(NODE, "service");
    let link = machine.open();
    assert_eq!(answer(&link, OWN, true), "200");
    for starts in 1..=2 {
        assert_eq!(machine.open(), link);
        assert_eq!(machine.read(".systemctl").matches("restart").count(), starts);
        wait_for_processes(&mut machine, 1);
        machine.run("stop").ok();
    }
    fs::rename(machine.path(".data"), machine.path("unplugged")).expect("it is ours");
    assert!(machine.run("open").expect_code(2).stderr.contains("not mounted"));
    assert!(!machine.path(".data").exists());
}

//! Runs Syncthing 2 for comparison. It uses its defaults, except that it listens on the loopback interface and all
//! features that contact other hosts are disabled.

use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
};

use p2p_tests::process::utf8;

use crate::commands::{Server, command, output};

const OFFLINE: &str = "<globalAnnounceEnabled>false</globalAnnounceEnabled>\
    <localAnnounceEnabled>false</localAnnounceEnabled>\
    <relaysEnabled>false</relaysEnabled><natEnabled>false</natEnabled><urAccepted>-1</urAccepted>\
    <crashReportingEnabled>false</crashReportingEnabled><autoUpgradeIntervalH>0</autoUpgradeIntervalH>";

/// Starts one Syncthing instance for each of `folders`, and configures the instances to sync those folders.
pub fn start(work: &Path, folders: &[PathBuf]) -> Vec<Server> {
    let homes: Vec<_> = (0..folders.len()).map(|number| work.join(format!("syncthing-{number}"))).collect();
    let run = |home: &Path, arguments: &[&str]| command("syncthing", arguments.iter().chain(&["--home", utf8(home)]));
    let mut addresses = Vec::new();
    let mut devices = String::new();
    for home in &homes {
        output(run(home, &["generate", "--no-port-probing"]));
        let address = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port");
        devices +=
            &format!("<device id='{}'><address>tcp://{address}</address></device>", output(run(home, &["device-id"])));
        addresses.push(address);
    }
    let start = |((home, folder), address): ((&PathBuf, &PathBuf), _)| {
        let generated = fs::read_to_string(home.join("config.xml")).expect("it was generated");
        let opening = generated.lines().find(|line| line.starts_with("<configuration")).expect("a version");
        let config = format!(
            "{opening}<folder id='docs' path='{}' fsWatcherEnabled='true' fsWatcherDelayS='10' rescanIntervalS='3600'>\
             {devices}</folder>{devices}<gui enabled='false'/>\
             <options><listenAddress>tcp://{address}</listenAddress>{OFFLINE}</options></configuration>",
            folder.display()
        );
        fs::write(home.join("config.xml"), config).expect("a writable directory");
        let mut serve = run(home, &["serve", "--no-browser", "--no-restart", "--no-upgrade"]);
        // Without `STMONITORED`, this process would be only a monitor that runs Syncthing in a child process.
        serve.env("STMONITORED", "yes");
        let mut server = Server::start(serve, &home.join("log"));
        server.wait_for_address();
        server
    };
    homes.iter().zip(folders).zip(addresses).map(start).collect()
}

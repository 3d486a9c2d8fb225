//! Tests backup targets that have their own TLS certificates and logins, including the cases in which access is
//! refused.

use libtest_mimic::Trial;
use p2p_tests::{
    drive::local_command,
    process::{UserHome, utf8},
};

use super::{
    back_up,
    faulty_server::FaultyServer,
    founder, quick_repository, restic,
    servers::{Server, free_ports},
    trial, wait_for_state,
};
use crate::trial_with;

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with(
            "backup::self_signed_server_with_tls_1_2_is_trusted_by_cacert",
            &["openssl", "python3", "faketime"],
            tls,
        ),
        trial_with("backup::sftp_login_that_only_reads_restores_and_fails_a_run", &["rclone", "sshd"], sftp),
        trial("full_or_moved_server_fails_a_run_at_once_and_says_why", refusals),
        trial("changed_password_is_asked_for_and_the_old_key_stays_away", new_password),
    ]
}

/// A Python proxy that terminates TLS 1.2. Its arguments are its own port, the upstream port, and a file with the key
/// and certificate.
const TLS_PROXY: &str = "
import asyncio, ssl, sys
async def copy(source, sink):
    while data := await source.read(65536): sink.write(data)
    sink.close()
async def serve(reader, writer):
    answers, requests = await asyncio.open_connection('127.0.0.1', sys.argv[2])
    await asyncio.gather(copy(reader, requests), copy(answers, writer))
async def main():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.load_cert_chain(sys.argv[3])
    await (await asyncio.start_server(serve, '127.0.0.1', sys.argv[1], ssl=tls)).serve_forever()
asyncio.run(main())";

fn with_note() -> UserHome {
    let home = UserHome::new(founder().start(), "echo 1 >note");
    quick_repository(&home, "usb");
    home.run("add --name note note").ok();
    home
}

fn tls() -> Result<(), String> {
    let mut home = with_note();
    home.shell(
        r"make() { faketime -f $3 openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -days 2 \
            -subj /CN=friend -addext subjectAltName=IP:$2 >$1; }
        make right 127.0.0.1 -1h; make misnamed 127.0.0.2 -1h; make expired 127.0.0.1 -9d
        sed 's/$/\r/' right | iconv -t UTF-16 >windows",
    );
    let behind = FaultyServer::start(&home.path("usb"));
    let proxy = |pem: &str| {
        let [port] = free_ports();
        let mut command = local_command("python3", &home.path(""));
        let other = behind.address.trim_end_matches('/').rsplit(':').next().expect("a port");
        command.args(["-c", TLS_PROXY, &port.to_string(), other, pem]);
        (Server::start(command, port), format!("rest:https://127.0.0.1:{port}/"))
    };
    for (shown, option) in [
        ("right", ""),
        ("right", " --cacert misnamed"),
        ("misnamed", " --cacert misnamed"),
        ("expired", " --cacert expired"),
    ] {
        let (_server, address) = proxy(shown);
        let said =
            home.run(&format!("backup add usb {address} --password-file password{option}")).expect_code(1).stderr;
        assert!(said.contains("is not trusted") && said.contains("--cacert"), "{said}");
    }
    let (_server, address) = proxy("right");
    assert!(home.run(&format!("backup add usb {address} --cacert note")).expect_code(2).stderr.contains("PEM"));
    back_up(&home, &format!("{address} --cacert windows"));
    home.shell(&format!("rm windows; ! grep -r PRIVATE {}/backups", utf8(home.node.data_dir())));
    home.node.terminate();
    home.node.restart();
    home.run("backup verify usb").ok();
    let mut restore = home.node.command(["backup", "restore", &address, "--password-file", "password"]);
    restore.current_dir(home.path("")).env("RESTIC_CACERT", "expired,right");
    p2p_tests::process::CommandOutput::run(restore).ok();
    Ok(())
}

fn sftp() -> Result<(), String> {
    let home = with_note();
    let [port] = free_ports();
    // When started by root, sshd needs the directory `/run/sshd`.
    home.shell(&format!(
        r#"mkdir -p /run/sshd 2>/dev/null || true
        for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
        cp user.pub allowed
        printf '%s\n' 'ListenAddress 127.0.0.1:{port}' "HostKey $PWD/host" "AuthorizedKeysFile $PWD/allowed" \
            'StrictModes no' 'PidFile none' 'PasswordAuthentication no' 'Subsystem sftp internal-sftp' >sshd.conf"#
    ));
    let mut command = local_command(&home.shell("command -v sshd"), &home.path(""));
    command.args(["-D", "-e", "-f", utf8(&home.path("sshd.conf"))]);
    let _server = Server::start(command, port);
    let login = home.shell("echo user=$(id -un),key_file=$PWD/user,shell_type=none,disable_hashcheck=true:$PWD/usb");
    let target = format!("rclone::sftp,host=127.0.0.1,port={port},{login}");
    back_up(&home, &target);

    home.shell(r#"sed 's/^/command="internal-sftp -R" /' user.pub >allowed; echo 2 >note"#);
    home.run("add --name note note").ok();
    assert!(home.run("backup run usb").expect_code(6).stderr.contains("permission denied"));
    wait_for_state(&home, "failed");
    home.run("backup verify usb").ok();
    let new = UserHome::new(founder().start(), "echo secret >password");
    let restore = format!("backup restore {target} --password-file password");
    new.run(&restore).ok();
    assert_eq!(new.text("cat note"), "1");

    home.shell(": >allowed");
    assert!(new.run(&restore).expect_code(6).stderr.contains("unable to authenticate"));
    Ok(())
}

fn refusals() -> Result<(), String> {
    let home = with_note();
    let server = FaultyServer::start(&home.path("usb"));
    back_up(&home, &server.address);
    home.run("add --name more password").ok();
    for (status, words) in [(507, "is full"), (401, "refuses access")] {
        server.faults().upload_status = Some(status);
        home.run("backup run usb").expect_code(6);
        let line = home.fields("backup", &["state", "problem"]).concat();
        assert!(line.starts_with("failed") && line.contains(words) && line.ends_with("as it was told"), "{line}");
    }
    server.faults().redirects = true;
    assert!(home.run("backup run usb").expect_code(6).stderr.contains("redirects to /moved/"));
    Ok(())
}

fn new_password() -> Result<(), String> {
    let home = with_note();
    back_up(&home, "usb");
    home.shell("echo other >next");
    restic(&home, "usb", "key passwd --new-password-file next");
    let key = home.shell("ls usb/keys/*");
    assert!(home.run("backup verify usb").expect_code(1).stderr.contains("backup add usb TARGET --password-file"));
    home.run("backup run usb").ok();
    wait_for_state(&home, "failed");
    home.shell(&format!("rm -f {key}"));
    home.run("backup run usb").ok();
    assert_eq!(home.shell("ls usb/keys/*"), key);
    home.run("backup add usb usb --password-file next").ok();
    home.run("backup verify usb").ok();
    wait_for_state(&home, "ok");
    Ok(())
}

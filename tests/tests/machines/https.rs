//! Tests HTTPS with third-party clients, using both a machine's self-issued certificate and certificates from files.

use std::{io::Write as _, net::TcpStream};

use libtest_mimic::Trial;
use p2p_tests::{
    browser::Browser,
    drive::DriveClient,
    process::{
        DaemonOptions, UserHome,
        namespace::{IpVersion, Lan, skip_reason},
        text, utf8,
    },
};

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    const TOOLS: &[&str] = &["curl", "openssl", "faketime"];
    const CLIENTS: &[&str] = &["curl", "openssl", "rclone", "restic"];
    const BROWSER: &[&str] = &["chromium", "chromedriver", "certutil", "openssl"];
    vec![
        trial_with("clients::curl_rclone_and_restic_take_both_kinds_of_certificate", CLIENTS, clients),
        trial_with("browser::logs_in_over_https_with_both_kinds_of_certificate", BROWSER, browser),
        trial_with("https::each_bad_pair_is_named_and_replaces_no_good_one", TOOLS, bad_pairs),
        trial_with("https::other_machines_get_nothing_in_plain_http", TOOLS, other_machines),
    ]
}

/// Defines the shell function `issue NAME [WRAPPER…]`, which creates `NAME.pem` and `NAME.key` as a public certificate
/// authority would.
const ISSUER: &str = r#"
    exec 2>openssl.log
    new="req -x509 -nodes -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    [ -e authority.crt ] || openssl $new -subj /CN=root -out authority.crt -keyout authority.key
    [ -e middle.crt ] || openssl $new -subj /CN=middle -CA authority.crt -CAkey authority.key -out middle.crt -keyout middle.key
    issue() {
        "${@:2}" openssl req -x509 -nodes -days 90 -newkey rsa:2048 -subj /CN=nas -CA middle.crt -CAkey middle.key \
            -addext basicConstraints=CA:false -addext subjectAltName=DNS:nas.example,IP:127.0.0.1 -keyout $1.key >$1.pem
        cat middle.crt >>$1.pem
    }"#;

fn with_docs(options: DaemonOptions) -> UserHome {
    let home = UserHome::new(options.start(), "mkdir docs; echo text >docs/a");
    home.run("add --name docs docs").ok();
    home
}

/// Starts a machine that issues its own certificate, and copies its CA certificate to `authority.crt`.
fn with_own(options: DaemonOptions) -> UserHome {
    let home = with_docs(options.arguments(["--https"]));
    home.shell(&format!("cp {} authority.crt", home.fields("web --certificate", &["authority"])[0]));
    home
}

fn use_files(home: &mut UserHome) {
    home.shell(&format!("rm -f authority.crt; {ISSUER}; issue live"));
    let [chain, key] = ["live.pem", "live.key"].map(|file| home.path(file));
    *home.node.options() =
        home.node.options().clone().arguments(["--https-cert", utf8(&chain), "--https-key", utf8(&key)]);
    home.node.terminate();
    home.node.restart();
}

fn with_both_kinds(test: impl Fn(&UserHome, &str)) -> Result<(), String> {
    let mut home = with_own(NODE.daemon());
    test(&home, "own");
    use_files(&mut home);
    test(&home, "files");
    Ok(())
}

fn clients() -> Result<(), String> {
    with_both_kinds(|home, kind| {
        let DriveClient { address, password } = DriveClient::new(&home.node);
        let mut silent = [(); 2].map(|()| TcpStream::connect(address).expect("it listens"));
        silent[0].write_all(&[22]).expect("a handshake begins");
        let said = home.shell(&format!(
            "get() {{ curl -sS --cacert authority.crt -u me:{password} \"$@\"; }}
            get --tls-max 1.2 -D head https://{address}/dav/docs/a; get --tlsv1.3 https://{address}/dav/docs/a
            get http://{address}/dav/docs/a
            grep -i strict-transport head || curl -s https://{address}/ || echo $?
            rclone -q --ca-cert authority.crt --webdav-url https://{address}/dav --webdav-bearer-token {password} \
                copyto docs/a :webdav:docs/{kind}
            export RESTIC_PASSWORD=test RESTIC_REPOSITORY=rest:https://me:{password}@{address}/restic/{kind}
            for line in init 'backup docs' 'dump latest /docs/a'; do restic --cacert authority.crt $line >said; done; cat said"
        ));
        assert_eq!(said, "text\ntext\ntext\n60\ntext");
        assert_eq!(home.text(&format!("cat docs/{kind}")), "text");
        let shown = home.shell(&format!(
            "openssl s_client -CAfile authority.crt -connect {address} </dev/null | openssl x509 -noout -fingerprint -sha256"
        ));
        assert!(shown.ends_with(&home.fields("web --certificate", &["fingerprint"])[0]), "{shown}");
    })
}

fn browser() -> Result<(), String> {
    with_both_kinds(|home, kind| {
        let browser = Browser::start_trusting(&home.path(kind), &home.path("authority.crt"));
        browser.open(&text(&home.node.json(["web"])["url"]).replace("http:", "https:"));
        browser.click(".row", "docs");
        browser.wait_for_text("#entry .row", "a");
        home.shell(&format!("echo sent >{kind}.txt"));
        browser.choose_files("#files", &[&home.path(&format!("{kind}.txt"))]);
        browser.wait_for_text("#entry .row", kind);
        let cookie = &browser.devtools("Network.getCookies", &serde_json::json!({}))["cookies"][0];
        assert!(cookie["secure"] == true && text(&cookie["name"]).starts_with("__Secure-"), "{cookie}");

        let password = home.text("web --new-password laptop");
        let flow =
            browser.run("return fetch('/index.php/login/v2', { method: 'POST' }).then((answer) => answer.json())");
        assert!(text(&flow["poll"]["endpoint"]).starts_with("https://"));
        browser.open(&text(&flow["login"]));
        browser.wait("the field has the focus", "document.activeElement.name == 'password'");
        browser.press(&password);
        browser.assert_accessible("login of an app");
        browser.click("button", "Log in");
        browser.wait_for_text("h1", "The app is logged in");
    })
}

fn bad_pairs() -> Result<(), String> {
    let mut home = with_docs(NODE.daemon());
    assert!(home.run("web --certificate").expect_code(6).stderr.contains("HTTPS is off"));
    use_files(&mut home);
    home.run("web --new-certificate").expect_code(6);
    home.shell(&format!(
        "{ISSUER}; issue new; issue old faketime 2020-01-01; cp live.pem good.pem; cp live.key good.key"
    ));
    let good = home.fields("web --certificate", &["fingerprint"]);
    let address = DriveClient::new(&home.node).address;
    let after = |change: &str| {
        home.shell(&format!("cp good.pem live.pem; cp good.key live.key; {change}"));
        let said = home.run("web --certificate").ok().stderr;
        home.shell(&format!("curl -f --cacert authority.crt --connect-to ::{address} https://nas.example/status.php"));
        said
    };
    for (change, cause) in [
        ("cp new.pem live.pem", "does not match"),
        ("cp old.pem live.pem; cp old.key live.key", "expired on 2020-03-"),
        ("truncate -s -100 live.pem", "cut off"),
        (": >live.pem", "has no certificate"),
        ("cp good.pem live.key", "no complete private key"),
        ("rm live.key", "live.key cannot be read"),
        ("openssl x509 -in good.pem -outform der -out live.pem", "is binary, not PEM"),
        ("openssl pkey -in good.key -aes128 -passout pass:word -out live.key", "passphrase"),
    ] {
        let said = after(change);
        assert!(said.contains(cause), "{change}: {said}");
        assert_eq!(home.fields("web --certificate", &["fingerprint"]), good);
    }
    for change in [
        r"sed -i '1s/^/\xef\xbb\xbf/; s/$/ \r/' live.pem live.key",
        "iconv -t utf-16 good.pem >live.pem; openssl rsa -traditional -in good.key -out live.key",
        "cat new.key new.pem | tee live.pem >live.key",
    ] {
        assert_eq!(after(change), "", "{change}");
    }
    assert_ne!(home.fields("web --certificate", &["fingerprint"]), good);
    Ok(())
}

fn other_machines() -> Result<(), String> {
    skip_reason().map_or(Ok(()), Err)?;
    let lan = Lan::new(2, IpVersion::V4);
    let listeners = ["--http", "10.94.0.1:4280", "--share-listen", ":4281", "--http-origin", "https://proxy.example"];
    let mut home = with_own(lan.on(0, NODE.daemon().arguments(listeners)));
    let ask = |home: &UserHome, arguments: &str| {
        home.shell(&format!(
            "nsenter {} curl -s --cacert authority.crt --connect-to ::10.94.0.1: -o answer \
             -w '%{{http_code}} %{{redirect_url}}' {arguments} || true",
            lan.namespace(1).display()
        ))
    };
    let link = home.text("web");
    let entered = ask(&home, &link);
    assert!(entered.starts_with("303 https://10.94.0.1:4280/b/"), "{entered}");
    let token = home.text("web --password api");
    for (arguments, expected) in [
        ("-H Accept:text/html http://10.94.0.1:4280/s/a?b", "307 https://10.94.0.1:4280/s/a?b"),
        (&format!("-u me:{token} http://10.94.0.1:4280/dav/docs/a"), "403"),
        (&format!("-u me:{token} http://10.94.0.1:4280/prefix/dav/docs/a"), "403"),
        (&format!("-u me:{token} -H Host:proxy.example http://10.94.0.1:4280/dav/docs/a"), "200"),
        ("http://10.94.0.1:4280/health/ready", "200"),
        ("-H Origin:http://10.94.0.1:4280 https://10.94.0.1:4280/status.php", "403"),
        (&home.text("share docs/a"), "200"),
        (&format!("-D head -H Accept:text/html -b p2p-node-4280={token} https://10.94.0.1:4280/"), "200"),
        ("https://10.94.0.1:4280/authority.crt", "200"),
    ] {
        assert_eq!(ask(&home, arguments), expected, "{arguments}");
    }
    let sent = format!("nsenter {} openssl s_client -showcerts 10.94.0.1:4280 </dev/null", lan.namespace(1).display());
    assert_eq!(home.shell(&sent).matches("BEGIN CERTIFICATE").count(), 1, "an app has one fingerprint to show");
    home.shell(
        "openssl x509 -inform der -in answer | cmp - authority.crt; grep 'p2p-node-4280=;' head; grep __Secure- head",
    );
    assert_eq!(home.shell(&format!("grep -rh 'BEGIN.*KEY' {} | wc -l", utf8(home.node.data_dir()))), "1");

    use_files(&mut home);
    let shared = home.text("share docs/a");
    assert!(shared.starts_with("https://nas.example:4281/s/"), "{shared}");
    assert_eq!([ask(&home, &shared), ask(&home, &shared.replace("https", "http"))], ["200", "403"]);
    home.node.terminate();
    home.shell(": >live.key");
    home.node.restart();
    assert_eq!([ask(&home, &link), ask(&home, &link.replace("https", "http"))], ["000", "503"]);
    assert!(home.node.status_text().contains("no complete private key") && home.text("cat docs/a") == "text");

    let moving = with_own(lan.on(1, NODE.daemon().arguments(["--http", ":4280"])));
    lan.change_address(1, "delete", "10.94.0.2/24", "eth0");
    lan.change_address(1, "add", "10.94.0.9/24", "eth0");
    assert!(moving.run("web --certificate").ok().stderr.contains("address is now 10.94.0.9"));
    assert!(moving.text("web --new-certificate").contains("10.94.0.9"));
    assert_eq!(moving.run("web --certificate").ok().stderr, "");
    Ok(())
}

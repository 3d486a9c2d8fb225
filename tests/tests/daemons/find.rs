//! Tests `find`, which searches file names in the current versions of all stored folders.

use std::process::Command;

use p2p_tests::process::{Daemon, ScratchDir, text, utf8};

use super::{NODE, edit::write};

#[track_caller]
fn find(node: &Daemon, arguments: &[&str]) -> Vec<String> {
    node.run(["find"].iter().chain(arguments)).ok().text().lines().map(str::to_owned).collect()
}

#[test]
fn finds_names_in_named_unnamed_and_encrypted_folders() {
    let (cluster, work) = (NODE.cluster(2), ScratchDir::new("find"));
    write(&work.join(""), ["docs/Taxes/tax.pdf", "docs/Zu\u{308}rich", "loose/syntax", "secret/tax-hideaway"]);
    cluster[0].json(["add", "--name", "docs", "--preserve", utf8(&work.join("docs"))]);
    cluster[0].json(["add", "--name", "secret", "--encrypt", utf8(&work.join("secret"))]);
    let (loose, node) = (text(&cluster[0].add(&work.join("loose"))["cid"]) + "/syntax", &cluster[1]);

    assert_eq!(find(node, &["TAX"]), ["docs/Taxes/", "docs/Taxes/tax.pdf", &loose, "secret/tax-hideaway"]);
    for line in node.json_lines(["find", "tax"]) {
        assert_eq!(node.json(["stat", &text(&line["reference"])])["size"], line["size"], "{line}");
    }
    assert_eq!(node.json(["find", "syn"])["path"], "loose/syntax");
    assert_eq!(find(node, &[" ZÜR\n"]), ["docs/Zu\u{308}rich"]);
    assert_eq!(find(node, &["doc"]), ["docs/"]);
    assert_eq!(find(node, &["tax", "docs/Taxes/"]), ["docs/Taxes/tax.pdf"]);
    assert_eq!(find(node, &["tax", "--limit", "3"]).len(), 3);
    assert_eq!(find(node, &["docs/taxes/pdf"]), ["docs/Taxes/tax.pdf"]);
    node.run(["find", "/"]).failure(2, "usage");
    let leaks = Command::new("grep").args(["-rl", "hideaway"]).arg(node.data_dir()).output().expect("run grep");
    assert_eq!(leaks.stdout, b"");

    cluster[0].json(["mv", "docs/Taxes", "docs/paid"]);
    cluster[0].json(["rm", "secret"]);
    assert_eq!(find(node, &["tax"]), ["docs/paid/tax.pdf", &loose]);
    assert_eq!(find(node, &["taxes", "docs@1"]), ["docs@1/Taxes/"]);
}

#[test]
fn a_folder_that_cannot_be_fetched_is_named() {
    let mut holder = NODE.daemon().start();
    let reader = NODE.daemon().capacity("0").bootstrap(&holder).start();
    reader.wait_for_peers(1);
    reader.json(["mkdir", "-p", "docs/tax"]);
    holder.kill();
    let found = reader.run_json(["find", "tax"]).expect_code(7);
    assert!(found.stderr.contains("docs: ") && found.json()["skipped"].is_string(), "{found}");
}

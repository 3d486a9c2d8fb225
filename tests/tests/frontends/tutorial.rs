//! Runs the commands of the tutorial and of the page "A new laptop" on four machines, and compares their output with
//! the pages.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::symlink,
    process::{Child, Command, Stdio},
};

use p2p_tests::{
    drive::local_command,
    process::{CommandOutput, ScratchDir, TIMEOUT, reaper, text, tree, utf8, wait::check, wait_until},
    webhook::Webhook,
};

use crate::NODE;

/// Read-only commands. They are retried until their output matches, because the machines need time to sync.
const LOOKS: [&str; 3] = ["p2p-node status", "p2p-node cat", "cat"];

struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _has_stopped = self.0.kill();
        let _status = self.0.wait();
        reaper::unregister_process(self.0.id());
    }
}

struct Reader {
    daemons: BTreeMap<String, Background>,
    code: String,
    phone: Webhook,
    work: ScratchDir,
}

/// Returns whether `text` matches `pattern`, in which `…` matches anything. Differences in white space are ignored.
fn matches(pattern: &str, text: &str) -> bool {
    let [pattern, text] = [pattern, text].map(|of| format!("^{}$", Vec::from_iter(of.split_whitespace()).join(" ")));
    pattern.split('…').try_fold(&*text, |rest, part| Some(rest.split_once(part.trim())?.1)).is_some()
}

impl Reader {
    fn shell(&self, machine: &str, line: &str) -> Command {
        let line = line.replace("/media/stick", utf8(self.work.path()));
        let home = self.work.join(machine);
        fs::create_dir_all(&home).expect("create dir");
        let mut shell = local_command("sh", &home);
        shell.env("P2P_NODE_DATA_DIR", home.join(".local/share/p2p-node"));
        shell.env("P2P_NODE_LISTEN", "/ip4/127.0.0.1/tcp/0").env("P2P_NODE_NO_MDNS", "1").env("P2P_NODE_HTTP", "off");
        // These variables hold the values that a person following the page would enter at a `read` prompt.
        shell.env("CODE", &self.code).env("ALERT_URL", format!("http://{}/topic", self.phone.address));
        shell.args(["-ec", &format!("PATH=$HOME/..:$PATH; {line}")]);
        shell
    }

    /// Runs the code blocks whose fence names a machine, as in `sh nas`. A `text` block that follows such a block holds
    /// the expected output of its last line.
    fn follow(&mut self, page: &str) {
        let blocks = Vec::from_iter(page.split("```").skip(1).step_by(2));
        for (number, block) in blocks.iter().enumerate() {
            let Some(block) = block.strip_prefix("sh ") else { continue };
            let output = blocks.get(number + 1).and_then(|next| next.strip_prefix("text\n")).unwrap_or_default();
            let mut lines = block.lines().peekable();
            let machine = lines.next().expect("a machine");
            while let Some(line) = lines.next() {
                let expected = if lines.peek().is_none() { output } else { "" };
                match line.strip_suffix('&') {
                    Some(line) => self.start(machine, line),
                    None => self.enter(machine, line, expected),
                }
            }
        }
    }

    fn start(&mut self, machine: &str, line: &str) {
        let mut shell = self.shell(machine, &format!("exec {line}"));
        let daemon = Background(shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"));
        reaper::register_process(daemon.0.id());
        self.daemons.insert(machine.to_owned(), daemon);
        self.enter(machine, "p2p-node status", "…");
    }

    fn enter(&mut self, machine: &str, line: &str, expected: &str) {
        let printed = wait_until(&format!("{machine}$ {line}\n{expected}\n"), TIMEOUT, || {
            let output = CommandOutput::run(self.shell(machine, line));
            let is_right = output.code == 0 && matches(expected, &output.text());
            let shown = format!("{}{}", output.text(), output.stderr);
            assert!(is_right || LOOKS.iter().any(|look| line.starts_with(look)), "{machine}$ {line}\n{shown}");
            check(is_right, shown).map(|()| output.text())
        });
        if line == "p2p-node network code" {
            self.code = printed.trim().to_owned();
        } else if line == "cat ~/.local/share/p2p-node/recovery.txt" {
            fs::write(self.work.join("recovery.txt"), printed).expect("write");
        }
    }
}

#[test]
fn household_follows_the_manual_and_replaces_a_lost_laptop() {
    let work = ScratchDir::new("tutorial");
    symlink(NODE.0, work.join("p2p-node")).expect("link the program");
    fs::create_dir_all(work.join("nas/Films")).expect("create dir");
    tree::write_random(&work.join("nas/Films/film"), 1, 5 << 20);
    let mut reader = Reader { daemons: BTreeMap::new(), code: String::new(), phone: Webhook::start(None), work };
    reader.follow(include_str!("../../../docs/start/tutorial.md"));
    reader.daemons.remove("air");
    reader.follow(include_str!("../../../docs/trouble/new-laptop.md"));
    for machine in ["new", "nas", "laptop"] {
        let notice = format!("… lock-out of air, {machine} has a new dashboard link …");
        reader.enter(machine, "p2p-node status --all", &notice);
    }
    for machine in ["new", "nas", "laptop"] {
        reader.enter(machine, "p2p-node status --dismiss", "…");
    }
    reader.enter("new", "p2p-node status --exit-code", "Safe on 2 machines … air locked out …");
    let messages =
        reader.phone.messages().into_iter().map(|of| ["event", "kind", "label"].map(|key| text(&of[key])).join(" "));
    // `setup` reminders are ignored, because they are sent only if their cause happens to last for 15 seconds.
    let messages = messages.filter(|message| !message.contains(" setup "));
    assert_eq!(Vec::from_iter(messages), ["raised test nas", "raised folder air", "cleared folder air"]);
}

//! Tests of the grammar: every option, the position of global options, and invalid input.

use clap::{CommandFactory as _, error::ErrorKind};
use p2p_node_daemon::{report::ChunkerChoice, settings::Settings};
use p2p_protocol::admission::Admission;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("p2p-node").chain(line.split_whitespace()))
}

#[track_caller]
fn parsed(line: &str) -> Cli {
    parse(line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
fn the_grammar_is_consistent() {
    Cli::command().debug_assert();
}

/// Prose is wrapped to the terminal's width, so a hard line break would leave ragged lines.
#[test]
fn help_breaks_no_line_in_the_middle_of_a_sentence() {
    let program = Cli::command();
    let texts =
        program.get_subcommands().filter_map(clap::Command::get_after_long_help).chain(program.get_after_help());
    for text in texts.map(ToString::to_string) {
        let lines: Vec<&str> = text.lines().collect();
        for pair in lines.windows(2) {
            let prose = pair.iter().all(|line| !line.is_empty() && !line.starts_with(' '));
            assert!(!prose || pair[0].ends_with(['.', ':']), "broken in the middle: {pair:#?}");
        }
        for line in lines.iter().filter(|line| line.starts_with(' ')) {
            assert!(line.len() <= 100, "too long for a terminal: {line}");
        }
    }
}

#[test]
fn global_options_work_before_or_after_the_command() {
    for line in ["--data-dir /d --json -v status", "status --data-dir /d --json -v", "--json status -v --data-dir=/d"] {
        let global = parsed(line).global;
        assert_eq!(global.data_dir.as_deref(), Some(std::path::Path::new("/d")), "{line}");
        assert!(global.json && global.verbose == 1 && global.quiet == 0, "{line}");
    }
    assert_eq!(parsed("peers -q").global.quiet, 1);
    assert_eq!(parsed("-vv peers").global.verbose, 2);
    assert!(parse("peers -v -q").is_err());
}

#[test]
fn every_option_of_add_is_read() {
    let CliCommand::Add(add) =
        parsed("add a - --name n --keep 0 --replicas 16 --chunker size-1KiB --preserve --wait 2").command
    else {
        panic!("it is add")
    };
    assert_eq!(add.paths.len(), 2);
    let publish = add.publish;
    assert_eq!(
        (publish.name.as_deref(), publish.keep, publish.replicas, publish.wait),
        (Some("n"), Some(0), Some(16), Some(crate::cli::add::WaitFor::Copies(2)))
    );
    assert_eq!((add.chunker, add.preserve, publish.local), (ChunkerChoice::Size(1024), true, false));
    let CliCommand::Add(add) = parsed("add --local --chunker fastcdc x").command else { panic!("it is add") };
    assert_eq!(
        (add.chunker, add.publish.local, add.publish.replicas, add.publish.wait),
        (ChunkerChoice::Fastcdc, true, None, None)
    );
    let CliCommand::Add(add) = parsed("add --only-hash --preserve x").command else { panic!("it is add") };
    assert_eq!((add.chunker, add.only_hash), (ChunkerChoice::Size(1 << 20), true));
}

#[test]
fn every_option_of_the_other_commands_is_read() {
    let CliCommand::Daemon(daemon) = parsed(
        "daemon --listen /ip4/127.0.0.1/tcp/0 --listen /ip4/127.0.0.1/udp/0/quic-v1 --bootstrap /ip4/127.0.0.1/tcp/1 \
         --no-mdns --relay --replicas 2 --capacity 10GiB --network lab --config c.toml",
    )
    .command
    else {
        panic!("it is daemon")
    };
    let settings = Settings::load("/d".as_ref(), None, &daemon.settings.0, |_| None).expect("they are valid");
    assert_eq!((settings.listen.len(), settings.bootstrap.len()), (2, 1));
    assert_eq!((settings.mdns, settings.replicas, settings.capacity_bytes), (false, 2, Some(10 << 30)));
    assert_eq!(settings.relay, Some(true));
    assert_eq!((settings.network, daemon.config.is_some()), (Some(Admission::Open("lab".to_owned())), true));

    let CliCommand::Get(get) = parsed("get name/x -o out --force").command else { panic!("it is get") };
    assert!(get.output.is_some() && get.force);
    let CliCommand::Cat(cat) = parsed("cat x --offset 1KiB --length 2").command else { panic!("it is cat") };
    assert_eq!((cat.offset, cat.length), (1024, Some(2)));
    let CliCommand::Stat(stat) = parsed("stat x --no-placement").command else { panic!("it is stat") };
    assert!(stat.no_placement && stat.reference.is_some());
    let CliCommand::Stat(stat) = parsed("stat --local").command else { panic!("it is stat") };
    assert!(stat.local && stat.reference.is_none());
    assert!(matches!(parsed("ls").command, CliCommand::Ls(LsArgs { reference: None, .. })));
    let CliCommand::Watch(watch) = parsed("watch --json --since 7").command else { panic!("it is watch") };
    assert_eq!(watch.since, Some(7));
    let CliCommand::Rm(rm) = parsed("rm a b").command else { panic!("it is rm") };
    assert_eq!(rm.references, ["a", "b"]);
    let CliCommand::Restore(restore) = parsed("restore a@3").command else { panic!("it is restore") };
    assert_eq!(restore.reference, "a@3");
    let CliCommand::History(history) = parsed("history a").command else { panic!("it is history") };
    assert_eq!(history.reference, "a");
    assert!(matches!(parsed("gc").command, CliCommand::Gc(_)));
    let CliCommand::Drain(drain) = parsed("drain --cancel").command else { panic!("it is drain") };
    assert!(drain.cancel);
    assert!(matches!(parsed("connect /ip4/1.2.3.4/tcp/1").command, CliCommand::Connect(_)));
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        assert!(matches!(parsed(&format!("completions {shell}")).command, CliCommand::Completions(_)));
    }
}

#[test]
fn invalid_arguments_exit_with_code_2() {
    for line in [
        "",
        "gc now",
        "drain x",
        "nonsense",
        "add",
        "get",
        "cat",
        "stat",
        "connect",
        "completions",
        "add x --replicas 0",
        "add x --replicas 17",
        "add x --wait 0",
        "add x --local --wait 1",
        "add x --chunker size-1023",
        "add x --chunker size-2097153",
        "add x --chunker rabin",
        "add x --chunker size-",
        "add x --only-hash --local",
        "add x --only-hash --name n",
        "add x --keep 3",
        "add x --name n --keep all",
        "rm",
        "restore",
        "restore a b",
        "history",
        "watch --since yesterday",
        "cat x --offset -1",
        "cat x --length 1KX",
        "stat x --local",
        "stat --no-placement",
        "stat --local --no-placement",
        "connect nas",
        "daemon --join a --join-file b",
        "daemon x",
        "completions tcsh",
        "status --repair-delay 1s",
        "verify a b",
        "ls a b",
    ] {
        let refused = parse(line).map(|cli| format!("{cli:?}")).map_err(|error| error.exit_code());
        assert_eq!(refused, Err(2), "{line}");
    }
}

#[test]
fn help_and_version_succeed() {
    for line in ["--help", "-h", "--version", "add --help", "daemon -h"] {
        let shown = parse(line).map(|_| ()).map_err(|error| (error.exit_code(), error.kind()));
        assert!(matches!(shown, Err((0, ErrorKind::DisplayHelp | ErrorKind::DisplayVersion))), "{line}");
    }
}

#[test]
fn help_lists_exit_codes_and_describes_every_argument() {
    let mut command = Cli::command();
    command.build();
    for subcommand in command.get_subcommands_mut() {
        let help = subcommand.render_long_help().to_string();
        let name = subcommand.get_name().to_owned();
        if name != "completions" {
            assert!(help.contains("Exit codes:"), "{name}");
        }
        for argument in subcommand.get_arguments() {
            assert!(argument.get_help().is_some(), "{name}: {}", argument.get_id());
        }
    }
}

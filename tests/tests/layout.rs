//! Conventions of the source tree that the compiler cannot check. Cargo enforces the direction of imports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

const MAX_MARKDOWN_COLUMNS: usize = 120;
/// Type names that Rust code defines once in each module, by convention.
const REPEATABLE_TYPE_NAMES: [&str; 2] = ["Error", "Result"];

struct SourceFile {
    /// Relative to the workspace.
    path: PathBuf,
    text: String,
}

impl SourceFile {
    /// Returns the numbered lines outside of unit tests, without comments.
    fn shipped_code(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_test = self.path.with_extension("").iter().any(|part| part.to_string_lossy().ends_with("tests"));
        let shipped = self.text.split("#[cfg(test)]\nmod tests {").next().filter(|_| !is_test).unwrap_or_default();
        (1..).zip(shipped.lines().filter_map(|line| line.split("//").next()))
    }
}

/// Reads the files with `extension` below a folder of the workspace. Skips hidden folders and build output.
fn files(folder: &str, extension: &str) -> Vec<SourceFile> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is in a workspace");
    let mut found = Vec::new();
    let mut pending = vec![root.join(folder)];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(&directory).expect("a readable folder") {
            let path = entry.expect("a readable folder").path();
            if path.is_dir() {
                if path.file_name().is_none_or(|name| name != "target" && !name.as_encoded_bytes().starts_with(b".")) {
                    pending.push(path);
                }
            } else if path.extension().is_some_and(|found| found == extension) {
                let text = fs::read_to_string(&path).expect("a text file");
                found.push(SourceFile { path: path.strip_prefix(root).expect("in the workspace").to_owned(), text });
            }
        }
    }
    assert!(!found.is_empty(), "no .{extension} files in {folder}");
    found
}

/// Returns the lines of shipped code below `folder` that match, as `path:number: code`.
fn matching_lines(folder: &str, matches: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for file in files(folder, "rs") {
        let lines = file.shipped_code().filter(|(_, code)| matches(code));
        found.extend(lines.map(|(number, code)| format!("{}:{number}: {}", file.path.display(), code.trim())));
    }
    found
}

#[track_caller]
fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// Returns the name of the type that a formatted line defines. An indented `type` is taken for an associated type.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub") || word.ends_with(')'));
    let keyword = words.next()?;
    let name = words.next()?.split(|c: char| !c.is_alphanumeric()).next()?;
    let defines = matches!(keyword, "struct" | "enum" | "trait") || keyword == "type" && !line.starts_with(' ');
    (defines && name.starts_with(char::is_uppercase)).then_some(name)
}

/// The product's crates share one set of names, because they import each other's types.
#[test]
fn no_two_types_share_a_name() {
    assert_eq!(defined_type("    pub struct Page<T>(T);"), Some("Page"));
    assert_eq!(defined_type("    type Item = u8;"), None);

    let mut definitions = BTreeMap::<_, Vec<_>>::new();
    for file in files("", "rs") {
        let path = file.path.to_string_lossy();
        let scope = match path.split('/').collect::<Vec<_>>()[..] {
            // These take the place of their twins for Unix.
            ["node", "platform", ..] if path.contains("/windows") => "windows".to_owned(),
            ["node", ..] | ["protocol", "src", ..] => "product".to_owned(),
            [package, "src", "bin", target, ..] | [package, "tests" | "benches" | "examples", target, ..] => {
                format!("{package}/{target}")
            }
            ref parts => parts[0].to_owned(),
        };
        for name in file.text.lines().filter_map(defined_type).filter(|name| !REPEATABLE_TYPE_NAMES.contains(name)) {
            definitions.entry((scope.clone(), name.to_owned())).or_default().push(file.path.clone());
        }
    }
    definitions.retain(|_, paths| paths.len() > 1);
    assert!(definitions.is_empty(), "{definitions:#?}");
}

/// Whether a string literal on this line names an option or a command.
fn names_command_line(code: &str) -> bool {
    let Some((_, literal)) = code.split_once('"') else { return false };
    let is_option = |word: &str| {
        let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-').filter(|name| name.len() == 1));
        name.is_some_and(|name| name.starts_with(|c: char| c.is_ascii_lowercase()))
    };
    literal.contains("`p2p-node ") || literal.split([' ', '"', '`', '(']).any(is_option)
}

/// Messages of the lower layers also reach the dashboard and programs that embed a node.
#[test]
fn lower_layers_name_no_option_or_command() {
    assert!(["\"a larger --capacity\"", "\"with -o\"", "\"`p2p-node ls` shows\""].into_iter().all(names_command_line));
    assert!(!["\"cannot add -: it\"", "\"well-known\", a - b"].into_iter().any(names_command_line));
    for folder in ["node/backup", "node/folder", "node/vfs", "node/content", "node/cluster", "node/store", "node/net"] {
        let mut lines = matching_lines(folder, names_command_line);
        // These are the options of another program.
        lines.retain(|line| !line.starts_with("node/backup/src/storage/rclone.rs"));
        assert_none(&lines);
    }
}

/// Cargo keeps the fronts from naming the lower crates, but not from reaching their services through the node.
#[test]
fn fronts_see_only_the_file_system_the_folders_and_the_status() {
    for folder in ["node/frontends", "node/src"] {
        assert_none(&matching_lines(folder, |code| code.contains(".services()") || code.contains(".rooms()")));
    }
    for manifest in files("node/frontends", "toml") {
        let shipped = manifest.text.split("[dev-dependencies]").next().unwrap_or_default();
        let lower = ["p2p-node-cluster", "p2p-node-store", "p2p-node-net"];
        assert!(!lower.iter().any(|name| shipped.contains(name)), "{}", manifest.path.display());
    }
}

/// Returns the modules and items of its own crate that a file names, as paths such as `copies/fetch/FetchJob`.
fn imported_modules(file: &SourceFile, sources: &str) -> Vec<String> {
    let own = file.path.strip_prefix(sources).expect("a file of the crate").with_extension("");
    let code = Vec::from_iter(file.shipped_code().map(|(_, code)| code)).join("\n");
    let code = code
        .replace("self::", " own_module ")
        .replace("::", " ")
        .replace('{', " { ")
        .replace('}', " } ")
        .replace(',', " , ")
        .replace(';', " ; ");
    let mut found = Vec::new();
    // The path that is being read, and the paths before each brace that is still open.
    let mut path: Option<PathBuf> = None;
    let mut prefixes = Vec::new();
    for word in code.split_whitespace() {
        match word {
            "own_module" => path = Some(own.clone()),
            "crate" => path = Some(PathBuf::new()),
            "super" => path = path.as_ref().unwrap_or(&own).parent().map(Path::to_owned),
            "{" => prefixes.push(path.clone()),
            "," | "}" | ";" => {
                found.extend(path.take());
                match word {
                    "," => path = prefixes.last().cloned().flatten(),
                    "}" => drop(prefixes.pop()),
                    _ => {}
                }
            }
            name => path.iter_mut().for_each(|path| path.push(name)),
        }
    }
    found.iter().map(|path| path.to_string_lossy().replace('\\', "/")).collect()
}

/// Returns the imports below `sources` that go from a module in `layers` to one that comes before it there.
fn upward_imports(sources: &str, layers: &[&str]) -> Vec<String> {
    let layer_of = |module: &Path| layers.iter().position(|layer| module.starts_with(layer));
    let mut violations = Vec::new();
    for file in files(sources, "rs") {
        let module = file.path.strip_prefix(sources).expect("a file of the crate").with_extension("");
        let Some(own) = layer_of(&module) else { continue };
        for imported in imported_modules(&file, sources) {
            if layer_of(Path::new(&imported)).is_some_and(|layer| layer < own) {
                violations.push(format!("{} imports {imported}", file.path.display()));
            }
        }
    }
    violations
}

#[test]
fn imports_in_the_cluster_crate_run_one_way() {
    let mut layers = vec![
        "maintenance",
        "copies/baseline",
        "copies/scrub",
        "copies/copy_check",
        "copies/repair",
        "copies/archive",
        "copies/audit",
        "copies/replicate",
        "copies/holders",
        "copies/fetch",
        "copies/attendance",
        "copies/locate",
        "copies/transfer",
        // The modules of `copies` that import no other.
        "copies",
        "names/catalogue_sync",
        "names/catalogue",
        "names",
        "peers",
    ];
    assert_none(&upward_imports("node/cluster/src", &layers));
    layers.reverse();
    assert!(!upward_imports("node/cluster/src", &layers).is_empty(), "the check finds no imports at all");
}

#[test]
fn phases_of_two_way_sync_run_one_way() {
    let modules = "direction round overtake apply fetch plan commit send select scan read context order backlog folder \
                   listing inventory disk";
    let layers = Vec::from_iter(modules.split(' ').map(|module| format!("sync/two_way/{module}")));
    let mut layers = Vec::from_iter(layers.iter().map(String::as_str));
    assert_none(&upward_imports("node/folder/src", &layers));
    layers.reverse();
    assert!(!upward_imports("node/folder/src", &layers).is_empty(), "the check finds no imports at all");
}

#[test]
fn imports_in_the_backup_crate_run_one_way() {
    assert_none(&upward_imports("node/backup/src", &["service", "operations", "repository", "storage", "bridge"]));
    let kinds = matching_lines("node/backup/src", |code| code.contains("BackupTarget::"));
    assert_none(&Vec::from_iter(kinds.into_iter().filter(|line| !line.starts_with("node/backup/src/storage"))));
}

const FLOORS: [&str; 5] = ["features", "history", "writer", "names", "trees"];

#[test]
fn floors_of_the_file_system_call_only_downwards() {
    const SOURCES: &str = "node/vfs/src";
    let mut layers = [&["facade"][..], &FLOORS].concat();
    assert_none(&upward_imports(SOURCES, &layers));
    layers.reverse();
    assert!(!upward_imports(SOURCES, &layers).is_empty(), "the check finds no imports at all");

    let outside_floors = files(SOURCES, "rs").into_iter().map(|file| file.path).filter(|path| {
        let top = path.strip_prefix(SOURCES).expect("a file of the crate").with_extension("");
        let others = ["lib", "facade", "error", "records", "tests"];
        !FLOORS.iter().chain(&others).any(|known| top.starts_with(known))
    });
    assert_none(&Vec::from_iter(outside_floors.map(|path| format!("{} is on no floor", path.display()))));

    let names_facade = |code: &str| code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "Fs");
    let mut users = matching_lines(SOURCES, names_facade);
    users.retain(|line| !["facade.rs", "lib.rs"].iter().any(|file| line.starts_with(&format!("{SOURCES}/{file}"))));
    assert_none(&users);

    let names_catalogue = |code: &str| code.to_lowercase().contains("catalogue") || code.contains("Publication");
    let mut users = matching_lines(SOURCES, names_catalogue);
    users.retain(|line| line.starts_with(&format!("{SOURCES}/trees")));
    assert_none(&users);
}

/// Returns the largest group of files below `directory` of which each imports all others, directly or indirectly. A
/// file may use its parent modules, which hold the types that their children share.
fn largest_circle(sources: &str, directory: &str) -> BTreeSet<PathBuf> {
    let module_of = |file: &SourceFile| file.path.strip_prefix(sources).expect("in the crate").with_extension("");
    let mut files = files(sources, "rs");
    files.retain(|file| module_of(file).starts_with(directory));
    let modules = BTreeSet::from_iter(files.iter().map(module_of));
    let imports = BTreeMap::from_iter(files.iter().map(|file| {
        let paths = imported_modules(file, sources);
        let imported = paths.iter().filter_map(|path| Path::new(path).ancestors().find_map(|above| modules.get(above)));
        (module_of(file), Vec::from_iter(imported.filter(|other| !module_of(file).starts_with(other))))
    }));
    let reached = BTreeMap::from_iter(modules.iter().map(|start| {
        let mut found = BTreeSet::from([start]);
        let mut pending = vec![start];
        while let Some(module) = pending.pop() {
            pending.extend(imports[module].iter().copied().filter(|next| found.insert(*next)));
        }
        (start, found)
    }));
    let circles = reached.iter().map(|(module, others)| {
        others.iter().filter(|other| reached[**other].contains(module)).map(|other| (*other).clone()).collect()
    });
    circles.max_by_key(BTreeSet::len).expect("the directory has files")
}

#[test]
fn circles_of_files_do_not_grow() {
    let bounds = [
        ("node/backup/src", "", 2),
        ("node/folder/src", "sync/two_way", 3),
        ("node/vfs/src", "features", 3),
        ("node/vfs/src", "history", 1),
        // `volume.rs` holds the state of the journal, the commits and two-way names, which all use a volume.
        ("node/vfs/src", "writer", 13),
        ("node/vfs/src", "names", 1),
        ("node/vfs/src", "trees", 1),
    ];
    for (sources, directory, bound) in bounds {
        let circle = largest_circle(sources, directory);
        assert!(circle.len() <= bound, "these files of {sources} import each other: {circle:#?}");
        assert_eq!(circle.len(), bound, "lower the bound of {sources}/{directory}");
    }
}

#[test]
fn only_the_codec_names_the_kinds_of_hidden_entry() {
    let words = ["days", "months", "deleted", "trash", "forget", "copies", "renamed", "dropped", "erase", "erasure"];
    assert_none(&matching_lines("node", |code| words.iter().any(|word| code.contains(&format!("@{word}-")))));
}

#[test]
fn health_is_separate_from_setup_and_settings() {
    const SOURCES: &str = "node/daemon/src";
    for below in ["settings", "identity", "https", "first_run", "system_service", "report", "messages"] {
        assert_none(&upward_imports(SOURCES, &["health", below]));
    }
    for above in ["first_run", "system_service", "records", "backups", "devices"] {
        assert_none(&upward_imports(SOURCES, &[above, "health"]));
    }
    assert_none(&upward_imports(SOURCES, &["node", "health/verdict"]));
    let root = files(SOURCES, "rs").into_iter().find(|file| file.path.ends_with("health.rs")).expect("it exists");
    assert!(!root.text.contains(" mod "), "the modules of `health` must stay private");
}

/// `cargo test -p CRATE` must run that crate's unit tests.
#[test]
fn no_crate_turns_its_unit_tests_off() {
    for manifest in files("node", "toml").into_iter().chain(files("protocol", "toml")) {
        let library = manifest.text.split("\n[").find(|table| table.starts_with("lib]")).unwrap_or_default();
        assert!(!library.contains("\ntest = false"), "{}", manifest.path.display());
    }
}

fn uses_io_or_entropy(code: &str) -> bool {
    ["tokio", "std::fs", "std::net", "std::thread", "SystemTime", "rand::", "getrandom", "async fn"]
        .iter()
        .any(|word| code.contains(word))
}

#[test]
fn protocol_has_no_io_clock_or_entropy() {
    assert_none(&matching_lines("protocol/src", |code| {
        uses_io_or_entropy(code) || ["std::env", "std::process", "Instant::now"].iter().any(|word| code.contains(word))
    }));
}

#[test]
fn simulator_depends_on_its_seed_alone() {
    assert_none(&matching_lines("simulator/src", uses_io_or_entropy));
    let clock_reads = matching_lines("simulator/src", |code| code.contains("Instant::now"));
    assert_eq!(clock_reads.len(), 1, "simulated time counts from a single instant: {clock_reads:?}");
}

#[test]
fn source_files_follow_the_conventions() {
    // The markers are split so that this file does not match itself.
    let markers = [concat!("to", "do!("), concat!("unimpl", "emented!("), concat!("FIX", "ME")];
    let mut violations = Vec::new();
    for SourceFile { path, text } in files("", "rs") {
        let mut check = |holds: bool, complaint: &str| {
            violations.extend((!holds).then(|| format!("{} {complaint}", path.display())));
        };
        check(text.starts_with("//! ") || path.starts_with("fuzz/fuzz_targets"), "does not open with //!");
        check(!path.ends_with("mod.rs"), "should be named after its module");
        check(!text.lines().any(|line| line.starts_with("#[path")), "gives a module's file another name");
        check(!markers.iter().any(|marker| text.contains(marker)), "has unfinished code");
    }
    assert_none(&violations);
}

/// Table rows and code blocks cannot be wrapped.
#[test]
fn markdown_is_wrapped() {
    let mut long_lines = Vec::new();
    for SourceFile { path, text } in files("", "md") {
        let mut in_code = false;
        for (number, line) in (1..).zip(text.lines()) {
            in_code ^= line.trim_start().starts_with("```");
            if !in_code && !line.starts_with('|') && line.chars().count() > MAX_MARKDOWN_COLUMNS {
                long_lines.push(format!("{}:{number}", path.display()));
            }
        }
    }
    assert_none(&long_lines);
}

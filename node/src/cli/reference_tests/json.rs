//! Generates the reference for the JSON output, from the source code of each type whose doc comment starts with "Output
//! of".
//!
//! The source is read line by line, which relies on rustfmt's layout and on unique type names. An unknown type or serde
//! attribute, or a field without a doc comment, fails the test.

use std::{collections::BTreeMap, fs, mem, path::Path};

use super::{paragraph, table};

/// A struct, an enum, a field or a variant.
#[derive(Default)]
struct Declaration {
    code: String,
    doc: String,
    /// The arguments of its `serde` attributes.
    serde: BTreeMap<String, String>,
    members: Vec<Declaration>,
}

impl Declaration {
    fn assert_supported(&self, attributes: &[&str]) {
        assert!(!self.doc.is_empty(), "no doc comment: {}", self.code);
        assert!(self.serde.keys().all(|key| attributes.contains(&&**key)), "unknown serde attribute: {}", self.code);
    }
}

type DeclaredTypes = BTreeMap<String, Declaration>;

/// Collects the top-level structs and enums of all source files below `path`.
fn read_types(path: &Path, types: &mut DeclaredTypes) {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.for_each(|entry| read_types(&entry.expect("a readable folder").path(), types));
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return;
    }
    let (mut next, mut open) = (Declaration::default(), None::<(String, Declaration)>);
    for line in fs::read_to_string(path).expect("a text file").lines() {
        let code = line.trim().trim_start_matches("pub ").trim_end_matches(',');
        if let Some(doc) = code.strip_prefix("///") {
            next.doc += if next.doc.is_empty() { doc.trim_start() } else { doc };
        } else if let Some(arguments) = code.strip_prefix("#[serde(") {
            for argument in arguments.trim_end_matches(")]").split(", ") {
                let (key, value) = argument.split_once(" = ").unwrap_or((argument, ""));
                next.serde.insert(key.to_owned(), value.trim_matches('"').to_owned());
            }
        } else if !code.is_empty() && !code.starts_with(['#', '/']) {
            let declaration = Declaration { code: code.to_owned(), ..mem::take(&mut next) };
            if line == "}" {
                types.extend(open.take());
            } else if let Some((_, parent)) = &mut open {
                parent.members.push(declaration);
            } else if let ["struct" | "enum", name, .., "{"] = code.split([' ', '<']).collect::<Vec<_>>()[..]
                && !line.starts_with(' ')
            {
                open = Some((name.to_owned(), declaration));
            }
        }
    }
}

/// Returns `T` if `rust` is `wrapper<T>`.
fn type_argument<'a>(rust: &'a str, wrapper: &str) -> Option<&'a str> {
    rust.strip_prefix(wrapper)?.strip_prefix('<')?.strip_suffix('>')
}

/// Returns the JSON type of `rust`, and appends a row for each field or variant below `path`.
fn describe(rust: &str, path: &str, types: &DeclaredTypes, rows: &mut Vec<[String; 3]>) -> String {
    let rust = if rust.starts_with('&') { rust.split_once(' ').expect("a lifetime").1 } else { rust };
    if let Some(inner) = type_argument(rust, "Option") {
        return describe(inner, path, types, rows) + " or null";
    }
    if let Some(inner) = type_argument(rust, "Vec").or_else(|| rust.strip_prefix('[')?.strip_suffix(']')) {
        return format!("array of {}s", describe(inner, &format!("{path}[]"), types, rows));
    }
    if let Some((_, value)) = type_argument(rust, "BTreeMap").and_then(|pair| pair.split_once(", ")) {
        return format!("object of {}s", describe(value, &format!("{path}.*"), types, rows));
    }
    let json = match (rust, types.get(rust)) {
        ("String" | "str", _) => "string",
        ("bool", _) => "boolean",
        ("f64", _) => "number",
        ("u8" | "u16" | "u32" | "u64" | "usize", _) => "integer",
        (_, Some(declared)) if declared.code.starts_with("enum") => {
            rows.extend(declared.members.iter().map(|variant| variant_row(declared, variant)));
            "string"
        }
        (_, Some(declared)) => {
            rows.extend(field_rows(declared, path, types));
            "object"
        }
        (_, None) => panic!("{path} has the unknown type {rust}"),
    };
    json.to_owned()
}

fn variant_row(parent: &Declaration, variant: &Declaration) -> [String; 3] {
    parent.assert_supported(&["rename_all"]);
    variant.assert_supported(&["other"]);
    assert!(variant.code.chars().all(char::is_alphanumeric), "a variant with data: {}", variant.code);
    let separator = match parent.serde.get("rename_all").map(String::as_str) {
        Some("lowercase") => "",
        Some("snake_case") => "_",
        Some("kebab-case") => "-",
        other => panic!("unknown renaming {other:?}: {}", parent.code),
    };
    let mut name = String::new();
    for letter in variant.code.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name += separator;
        }
        name.push(letter.to_ascii_lowercase());
    }
    [String::new(), format!("`\"{name}\"`"), variant.doc.clone()]
}

fn field_rows(parent: &Declaration, path: &str, types: &DeclaredTypes) -> Vec<[String; 3]> {
    parent.assert_supported(&["default"]);
    let mut rows = Vec::new();
    for field in parent.members.iter().filter(|field| !field.serde.contains_key("skip")) {
        field.assert_supported(&["default", "flatten", "rename", "skip_serializing_if"]);
        let (name, rust) = field.code.split_once(": ").expect("a named field");
        let name = field.serde.get("rename").map_or(name, String::as_str);
        let (present, mut nested) = (type_argument(rust, "Option").unwrap_or(rust), Vec::new());
        if field.serde.contains_key("flatten") && rust.starts_with("BTreeMap<String, String") {
            rows.push([format!("`{path}.*`"), "string".to_owned(), field.doc.clone()]);
        } else if field.serde.contains_key("flatten") {
            rows.push([String::new(), String::new(), format!("**{}**", types[present].doc)]);
            describe(present, path, types, &mut nested);
        } else {
            let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
            let (rust, suffix) =
                if field.serde.contains_key("skip_serializing_if") { (present, ", optional") } else { (rust, "") };
            rows.push([format!("`{path}`"), describe(rust, &path, types, &mut nested) + suffix, field.doc.clone()]);
        }
        rows.append(&mut nested);
    }
    rows
}

/// Returns a Markdown section for each output, sorted by command.
pub(super) fn sections() -> String {
    let mut types = DeclaredTypes::new();
    read_types(Path::new(env!("CARGO_MANIFEST_DIR")), &mut types);
    let section = |declared: &Declaration| {
        let (command, _) = declared.doc.strip_prefix("Output of `")?.split_once(" --json`")?;
        let fields = table(["field", "type", "meaning"], field_rows(declared, "", &types));
        Some(format!("## {command}\n\n{}{fields}", paragraph(&declared.doc)))
    };
    let mut sections: Vec<_> = types.values().filter_map(section).collect();
    sections.sort();
    sections.concat()
}

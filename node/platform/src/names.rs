//! Recognises the file names that Windows reserves ("Naming Files, Paths, and Namespaces"). Windows file systems
//! reserve them on other operating systems too.

/// Returns whether Windows forbids `character` in file names.
pub fn is_reserved_character(character: char) -> bool {
    character < ' ' || r#"<>:"/\|?*"#.contains(character)
}

/// Returns whether Windows programs treat `name` as a device, such as `NUL`. Any extension is ignored.
pub fn is_device_name(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default().trim_end_matches(' ').to_ascii_lowercase();
    let port = stem.strip_prefix("com").or_else(|| stem.strip_prefix("lpt"));
    matches!(&*stem, "con" | "prn" | "aux" | "nul" | "conin$" | "conout$")
        || port.is_some_and(|number| matches!(number.parse(), Ok('1'..='9' | '¹' | '²' | '³')))
}

//! Build script that lists the files in `src/page`, so that the program embeds them unmodified.

use std::{env, fs, io, path::PathBuf};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=src/page");
    let mut rows = Vec::new();
    for entry in fs::read_dir("src/page")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        // Skip hidden files and editors' backup files.
        if !name.starts_with(['.', '#']) && !name.ends_with('~') {
            rows.push(format!(
                "({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/src/page/\", {name:?}))),"
            ));
        }
    }
    rows.sort();
    let directory = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    fs::write(directory.join("page_files.rs"), format!("&[{}]", rows.concat()))
}

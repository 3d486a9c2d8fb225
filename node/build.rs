//! Compiles the mimalloc of `libmimalloc-sys` with smaller pages, for which that crate has no feature. `CFLAGS` in
//! `.cargo/config.toml` would reach every other library, and no `cargo install`.
//!
//! Each thread has a page for each size of block, and one live block keeps all of it in memory.

use std::{env, error::Error, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(small_allocator_pages)");
    // Elsewhere the system's own pages may be larger.
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" || env::var("CARGO_CFG_TARGET_ARCH")? != "x86_64" {
        return Ok(());
    }
    let include = PathBuf::from(env::var("DEP_MIMALLOC_INCLUDE_DIR")?);
    let mut build = cc::Build::new();
    build.include(&include).file(include.join("../src/static.c")).opt_level(3).cargo_metadata(false);
    // As in that crate.
    build.flags(["-DNDEBUG", "-DMI_DEBUG=0", "-DMI_NO_THP=1", "-Wno-error=date-time", "-ftls-model=initial-exec"]);
    // Pages of 16 and 128 KiB, in place of 64 KiB, 512 KiB and 4 MiB.
    build.flags(["-DMI_ARENA_SLICE_SHIFT=14", "-DMI_ENABLE_LARGE_PAGES=0"]);
    // In KiB. The descriptors of so many pages do not fit the head of a larger arena.
    build.flag("-DMI_DEFAULT_ARENA_RESERVE=262144");
    build.try_compile("mimalloc_small_pages")?;
    println!("cargo::rustc-link-search=native={}", env::var("OUT_DIR")?);
    println!("cargo::rustc-cfg=small_allocator_pages");
    Ok(())
}

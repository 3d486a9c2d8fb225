//! Build script that compiles the mimalloc source of `libmimalloc-sys` with smaller pages.
//!
//! Each thread has one page per block size, and a single live block keeps its whole page in memory, so smaller pages
//! waste less. `libmimalloc-sys` has no feature for the page size. Setting `CFLAGS` in `.cargo/config.toml` would
//! affect every other C library, and would not apply to `cargo install`.

use std::{env, error::Error, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(small_allocator_pages)");
    // On other targets, the operating system's page size may be larger than these allocator pages.
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" || env::var("CARGO_CFG_TARGET_ARCH")? != "x86_64" {
        return Ok(());
    }
    let include = PathBuf::from(env::var("DEP_MIMALLOC_INCLUDE_DIR")?);
    let mut build = cc::Build::new();
    build.include(&include).file(include.join("../src/static.c")).opt_level(3).cargo_metadata(false);
    // The same flags as in the build script of `libmimalloc-sys`.
    build.flags([
        "-DNDEBUG",
        "-DMI_DEBUG=0",
        "-DMI_DEFAULT_ALLOW_THP=0",
        "-DMI_NO_CXX_NEW_HANDLER=1",
        "-ftls-model=initial-exec",
    ]);
    // Pages of 16 and 128 KiB, in place of 64 KiB, 512 KiB and 4 MiB.
    build.flags(["-DMI_ARENA_SLICE_SHIFT=14", "-DMI_ENABLE_LARGE_PAGES=0"]);
    // The arena size, in KiB. With pages this small, the page descriptors of a larger arena would not fit in its
    // header.
    build.flag("-DMI_DEFAULT_ARENA_RESERVE=262144");
    build.try_compile("mimalloc_small_pages")?;
    println!("cargo::rustc-link-search=native={}", env::var("OUT_DIR")?);
    println!("cargo::rustc-cfg=small_allocator_pages");
    Ok(())
}

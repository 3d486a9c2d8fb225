//! Links the tested program at a fixed address. Tests start it thousands of times, and each start would relocate it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let has = |variable: &str, value: &str| std::env::var(variable).is_ok_and(|found| found == value);
    if has("CARGO_CFG_TARGET_OS", "linux") && has("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bin=p2p-node-tested=-no-pie");
    }
}

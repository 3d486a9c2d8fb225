//! Links the tested program at a fixed address. The suites start it thousands of times, and an unoptimised build has
//! about 280,000 addresses to relocate at each start.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu")) {
        println!("cargo::rustc-link-arg-bin=p2p-node-tested=-no-pie");
    }
}

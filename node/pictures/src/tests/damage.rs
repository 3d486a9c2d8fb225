//! Tests that truncated or damaged files cause neither a panic nor a read beyond their end.

use super::*;

const SEEDS: u64 = 400;
/// The test files have their headers and directories within this many bytes of their start or end.
const HEADER_BYTES: usize = 250;

fn damaged(whole: &[u8], seed: u64) -> Vec<u8> {
    let mut state = seed;
    // Knuth's linear congruential generator. Only its upper bits are used, because they are the most random.
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    let mut file = whole.to_vec();
    for _ in 0..=below(4) {
        let at = [below(HEADER_BYTES), below(file.len()), file.len().saturating_sub(1 + below(HEADER_BYTES))][below(3)];
        let byte = [0, 1, 255, below(256) as u8][below(4)];
        let end = file.len().min(at + [1, 4][below(2)]);
        file[at.min(end)..end].fill(byte);
    }
    if below(4) == 0 {
        file.truncate(below(file.len()));
    }
    file
}

#[test]
fn damaged_files_are_shown_or_refused() {
    let files = [raw::raw_files(), tiff::scans(), vec![("a.heic", heif::photo(6, 4000))]];
    for (name, whole) in files.into_iter().flatten() {
        if let Some(corpus) = std::env::var_os("P2P_TEST_CORPUS") {
            std::fs::write(std::path::Path::new(&corpus).join(name), &whole).expect("the directory exists");
        }
        for seed in 0..SEEDS {
            let mut file = damaged(&whole, seed);
            let outcome = std::panic::catch_unwind(move || {
                time_taken(&file);
                let _either = shown(&file, ThumbnailSize::Small);
                keep_only_primary(&mut file);
            });
            assert!(outcome.is_ok(), "{name}, seed {seed}");
        }
    }
}

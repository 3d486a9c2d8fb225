//! Fuzzes the decoder for the stored state of a two-way folder.

use std::{collections::HashSet, sync::Arc};

use crate::{
    dag::check_new_name,
    two_way::{StateDirectory, StateLayout, StatePart, TwoWayState, VersionVector},
};

/// Parses the input as a sequence of `[length u16][block]`: first the version vector, then directories. If the state is
/// accepted, its layout must show each entry exactly once, under a unique name that cannot escape its directory.
pub fn two_way(mut bytes: &[u8]) {
    let mut blocks = std::iter::from_fn(|| {
        let (length, rest) = bytes.split_first_chunk()?;
        let (block, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        bytes = rest;
        Some(block)
    });
    let mut seen = VersionVector::default();
    let Some(Ok(())) = blocks.next().map(|block| seen.add_block(block)) else { return };
    let parts = blocks.filter_map(|block| StatePart::decode(block).ok());
    let parts = parts.inspect(|part| assert_eq!(StatePart::decode(&part.encode()).as_ref(), Ok(part)));
    let directories =
        parts.filter_map(|part| StateDirectory::from_parts(vec![part], &seen).ok()).map(Arc::new).collect();
    let Ok(state) = TwoWayState::from_directories(seen, directories) else { return };

    let layout = StateLayout::of(TwoWayState::default().merge(&state).into());
    let mut shown = 0;
    for (number, directory) in layout.directories.iter().enumerate() {
        let mut names: HashSet<_> = directory.children.keys().cloned().collect();
        for (name, file) in layout.files(number) {
            assert!(file.content().links(&name).all(|(name, _)| names.insert(name)));
            shown += file.entries().len();
        }
        assert!(names.iter().all(|name| check_new_name(name).is_ok()));
    }
    assert_eq!(shown, state.directories.values().map(|directory| directory.file_count()).sum::<usize>());
}

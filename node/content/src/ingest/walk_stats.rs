//! Counts the entries that a tree walk visited or excluded, and summarises them for the user.

use p2p_node_platform::FileKind;
use p2p_node_util::wording::counted;

/// Counts of one walk.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct WalkStats {
    pub(super) files: u64,
    pub(super) directories: u64,
    /// Content bytes; counted only in a dry run.
    pub(super) bytes: u64,
    pub(super) excluded: u64,
    /// Number of online-only files and directories, whose content exists only in cloud storage.
    pub(super) placeholders: u64,
    pub(super) mounts: u64,
    pub(super) own_data: bool,
    pub(super) store_mount: bool,
    pub(super) external_links: u64,
    /// Entries whose extended attributes are too large to be stored.
    pub(super) large_attributes: u64,
    sockets: u64,
    pipes: u64,
    devices: u64,
    junctions: u64,
}

impl WalkStats {
    /// Counts a socket, a named pipe, a junction or a device.
    pub(super) fn count_special(&mut self, kind: FileKind) {
        match kind {
            FileKind::Socket => self.sockets += 1,
            FileKind::Pipe => self.pipes += 1,
            FileKind::Junction => self.junctions += 1,
            _ => self.devices += 1,
        }
    }

    /// Returns summary lines about omitted entries and links that point outside the tree.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut parts: Vec<String> = [
            (self.sockets, "socket"),
            (self.pipes, "named pipe"),
            (self.devices, "device"),
            (self.junctions, "junction"),
            (self.placeholders, "online-only item"),
            (self.mounts, "other file system"),
        ]
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| counted(count, what))
        .collect();
        if self.large_attributes > 0 {
            parts.push(format!("over 1 MiB of extended attributes on {}", counted(self.large_attributes, "file")));
        }
        if self.own_data {
            parts.push("this machine's own data directory".to_owned());
        }
        if self.store_mount {
            parts.push("the mounted store".to_owned());
        }
        if self.excluded > 0 {
            parts.push(format!("{} excluded by patterns", self.excluded));
        }
        let left_out = (!parts.is_empty()).then(|| format!("not included: {}", parts.join(", ")));
        let links_out = (self.external_links > 0).then(|| {
            let (links, lead) = (
                counted(self.external_links, "symbolic link"),
                if self.external_links == 1 { "leads" } else { "lead" },
            );
            format!("{links} {lead} out of the tree: the links are added, but not their targets")
        });
        left_out.into_iter().chain(links_out).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_entries_are_summarised_in_one_line() {
        let mut stats = WalkStats::default();
        assert!(stats.notes().is_empty());
        for kind in [FileKind::Socket, FileKind::Socket, FileKind::Pipe, FileKind::Device] {
            stats.count_special(kind);
        }
        (stats.own_data, stats.excluded, stats.external_links) = (true, 7, 1);
        let notes = stats.notes();
        assert_eq!(
            notes[0],
            "not included: 2 sockets, 1 named pipe, 1 device, this machine's own data directory, 7 excluded by patterns"
        );
        assert!(notes[1].starts_with("1 symbolic link leads out of the tree"), "{notes:?}");
    }
}

//! Resolves labels in references: a machine's label to its id, and the label of unnamed content to its CIDs.

use futures::StreamExt as _;
use p2p_node_util::{boxed, plain_text, similar::most_similar};
use p2p_protocol::{Cid, PeerId};

use super::{
    Inspect, ReadError, Result,
    resolve::{ContentPath, ContentPathBase, find_target, parse, split_version},
};

/// Maximum number of entries scanned for a label, as labels have no index. This is the default catalogue size, and
/// takes a few tenths of a second.
const MAX_SCANNED: usize = 65_536;
/// Maximum number of roots shown for one label. The rest are only counted.
const MAX_SHOWN: usize = 4;
/// Maximum number of distinct roots counted for one label.
const MAX_COUNTED: usize = 256;

impl Inspect {
    /// Parses a reference, resolving a leading machine label to its id unless that text is a published name. Labels are
    /// not resolved in an open network, where any peer can claim any label.
    ///
    /// # Errors
    /// Fails if the reference is malformed, or if several machines with that label have published the name.
    pub(super) fn parse_labelled(&self, reference: &str) -> Result<ContentPath> {
        let mut parsed = parse(reference)?;
        let (ContentPathBase::Name { peer: None, text }, Some(name)) = (&parsed.base, parsed.path.first()) else {
            return Ok(parsed);
        };
        let mut machines = self.machines_with_label(text);
        if machines.len() > 1 {
            let name = self.published_spelling(None, name).unwrap_or_else(|| name.clone());
            let plain = split_version(&name).map_or(name.as_str(), |(name, _)| name);
            let entries = [name.as_str(), plain].map(|name| self.catalogue.current_with_name(name)).concat();
            machines.retain(|peer| entries.iter().any(|entry| entry.publisher == *peer));
        }
        match machines[..] {
            [] => {}
            [peer] => parsed.base = ContentPathBase::Name { peer: Some(peer), text: parsed.path.remove(0) },
            _ => {
                let choices = machines.iter().map(|peer| format!("{peer}/{name}")).collect();
                return Err(ReadError::Ambiguous { name: reference.to_owned(), choices });
            }
        }
        Ok(parsed)
    }

    /// Reinterprets `X/NAME/path` as `PEER/NAME/path` if `X` is both a stored name and the label of a machine that has
    /// published `NAME`.
    pub fn machine_reading(&self, reference: &str) -> Option<String> {
        let ContentPath { base: ContentPathBase::Name { peer: None, text }, path } = self.parse(reference).ok()? else {
            return None;
        };
        let name = path.first().filter(|_| self.catalogue.shares_names())?;
        let mut machines: Vec<_> =
            plain_text::unicode_forms(&text).iter().flat_map(|form| self.locate.peers_with_label(form)).collect();
        machines.retain(|peer| self.published_spelling(Some(*peer), name).is_some());
        let [peer] = machines[..] else { return None };
        Some(format!("{peer}/{}", path.join("/")))
    }

    /// Returns whether the first component of a reference's path exists.
    pub(super) async fn has_first_component(&self, reference: &str) -> Result<bool> {
        let mut parsed = self.parse(reference)?;
        parsed.path.truncate(1);
        match self.open(reference, find_target(parsed, self)?, None).await {
            Err(ReadError::NoEntry { .. } | ReadError::InFile { .. } | ReadError::ThroughLink { .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Rewrites a reference so that it has only one interpretation. Used by commands that modify data. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the reference matches both a path inside a stored name and a name published by a machine.
    #[boxed]
    pub async fn disambiguate(&self, reference: &str) -> Result<String> {
        let reading = self.machine_reading(reference).filter(|reading| self.find_version(reading).is_ok());
        let Some(name) = reading else { return Ok(reference.to_owned()) };
        if !self.has_first_component(reference).await? {
            return Ok(name);
        }
        let path = format!("{}/{}", self.find_version(reference)?.0.publisher, self.normalise(reference));
        Err(ReadError::PathOrName { reference: reference.to_owned(), path, name })
    }

    /// Returns the machines that `label` denotes at the start of a reference.
    fn machines_with_label(&self, label: &str) -> Vec<PeerId> {
        let forms = plain_text::unicode_forms(label);
        if !self.catalogue.shares_names() || forms.iter().any(|form| !self.catalogue.by_name(form).is_empty()) {
            return Vec::new();
        }
        forms.iter().flat_map(|form| self.locate.peers_with_label(form)).collect()
    }

    /// Returns the text that denotes `peer` in a reference: its label if unambiguous, otherwise its id.
    pub fn machine_in_reference(&self, peer: &PeerId) -> String {
        let label = self.locate.label(peer).map(|label| label.to_string());
        let usable = label.filter(|label| !label.contains('/') && self.machines_with_label(label) == [*peer]);
        usable.unwrap_or_else(|| peer.to_string())
    }

    /// Improves an unknown-name error with suggestions: the CIDs of unnamed entries that have the name as their label,
    /// or otherwise a similar stored name. Returns any other error unchanged. Cancel-safe.
    #[boxed]
    pub async fn suggest_by_label(&self, reference: &str, why: ReadError) -> ReadError {
        let (ReadError::UnknownName(name) | ReadError::InTrash(name)) = &why else { return why };
        let Ok(ContentPathBase::Name { peer, text }) = self.parse(reference).map(|parsed| parsed.base) else {
            return why;
        };
        let forms = plain_text::unicode_forms(&text);
        let mut roots: Vec<Cid> = Vec::new();
        let wanted = split_version(&text).map_or(text.as_str(), |(name, _)| name);
        let mut similar = None;
        let mut listed = self.catalogue.list().take(MAX_SCANNED);
        // A read error ends the scan, since the suggestion is optional.
        while let Some(Ok(entry)) = listed.next().await {
            let labelled = entry.name.is_none() && forms.contains(&entry.label);
            let stored = entry.name.filter(|stored| !forms.contains(stored));
            similar = most_similar(wanted, similar.into_iter().chain(stored));
            if labelled && peer.is_none_or(|peer| entry.publisher == peer) && !roots.contains(&entry.root) {
                roots.push(entry.root);
                if roots.len() == MAX_COUNTED {
                    break;
                }
            }
        }
        if roots.is_empty() {
            return match (why, similar) {
                (ReadError::UnknownName(name), Some(stored)) => {
                    ReadError::UnknownName(format!("{name} (did you mean {stored}?)"))
                }
                (why, _) => why,
            };
        }
        let name = name.clone();
        let more = roots.len().saturating_sub(MAX_SHOWN);
        roots.truncate(MAX_SHOWN);
        ReadError::OnlyLabel { name, roots, more }
    }
}

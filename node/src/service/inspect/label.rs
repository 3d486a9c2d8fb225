//! Labels in references: a machine's stands for its id; that of something without a name is answered with its CID.

use futures::StreamExt as _;
use p2p_protocol::{Cid, PeerId};

use super::{
    Inspect, ReadError, Result,
    resolve::{Reference, What, parse, versioned},
};
use crate::plain_text;

/// Entries of the catalogue that are looked through for a label, there being no index of labels: as many as it holds by
/// default, which takes some tenths of a second.
const LOOKED_THROUGH: usize = 65_536;
/// Roots of one label that are told; the rest are counted.
const TOLD: usize = 4;
/// Roots of one label that are told apart at the most.
const COUNTED: usize = 256;

impl Inspect {
    /// Takes a reference apart. What people call a machine stands for its id, unless something is published by that name.
    /// Not in an open network, where anybody can call himself like another.
    ///
    /// # Errors
    /// A malformed reference; a label of several machines that have published the name behind it.
    pub(super) fn parse_labelled(&self, reference: &str) -> Result<Reference> {
        let mut parsed = parse(reference)?;
        let (What::Name { peer: None, text }, Some(name)) = (&parsed.what, parsed.path.first()) else {
            return Ok(parsed);
        };
        let mut called = self.machines_called(text);
        if called.len() > 1 {
            let name = self.published_spelling(None, name).unwrap_or_else(|| name.clone());
            let plain = versioned(&name).map_or(name.as_str(), |(name, _)| name);
            let entries = [name.as_str(), plain].map(|name| self.catalogue.current_with_name(name)).concat();
            called.retain(|peer| entries.iter().any(|entry| entry.publisher == *peer));
        }
        match called[..] {
            [] => {}
            [peer] => parsed.what = What::Name { peer: Some(peer), text: parsed.path.remove(0) },
            _ => {
                let choices = called.iter().map(|peer| format!("{peer}/{name}")).collect();
                return Err(ReadError::Ambiguous { name: reference.to_owned(), choices });
            }
        }
        Ok(parsed)
    }

    /// The machines that `label` stands for at the start of a reference.
    fn machines_called(&self, label: &str) -> Vec<PeerId> {
        let private = self.keyring.as_ref().is_some_and(|keyring| keyring.now().secret().is_some());
        let forms = plain_text::forms(label);
        if !private || forms.iter().any(|form| !self.catalogue.by_name(form).is_empty()) {
            return Vec::new();
        }
        forms.iter().flat_map(|form| self.locate.called(form)).collect()
    }

    /// What names a machine at the start of a reference: its label where that leads to it, else its id.
    pub(super) fn machine_in_reference(&self, peer: &PeerId) -> String {
        let label = self.locate.label(peer).map(|label| label.to_string());
        let usable = label.filter(|label| !label.contains('/') && self.machines_called(label) == [*peer]);
        usable.unwrap_or_else(|| peer.to_string())
    }

    /// What is to be said of a reference whose name is unknown, `why` saying so: where it is the label of something that
    /// has no name, which that is. Any other `why` stays as it is. Cancel-safe.
    pub async fn labelled(&self, reference: &str, why: ReadError) -> ReadError {
        let ReadError::UnknownName(name) = &why else { return why };
        let Ok(What::Name { peer, text }) = self.parse(reference).map(|parsed| parsed.what) else { return why };
        let mut roots: Vec<Cid> = Vec::new();
        let mut listed = self.catalogue.list().take(LOOKED_THROUGH);
        // What cannot be read may be anything: then nothing more is said than that the name is unknown.
        while let Some(Ok(entry)) = listed.next().await {
            let labelled = entry.name.is_none() && entry.label == text;
            if labelled && peer.is_none_or(|peer| entry.publisher == peer) && !roots.contains(&entry.root) {
                roots.push(entry.root);
                if roots.len() == COUNTED {
                    break;
                }
            }
        }
        if roots.is_empty() {
            return why;
        }
        let more = roots.len().saturating_sub(TOLD);
        roots.truncate(TOLD);
        ReadError::OnlyLabel { name: name.clone(), roots, more }
    }
}

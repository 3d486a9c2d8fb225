//! `stat`: reports where a DAG's copies are, or lists the local store.

use std::collections::BTreeSet;

use p2p_node_content::inspect::{ChunkCopies, DagStat};
use p2p_node_daemon::{
    node::LocalNode,
    report::{LocalChunk, PlacementLine, StatCopies, StatReport},
};
use p2p_protocol::PeerId;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, names::others_of};

/// Request for `stat REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatRequest {
    /// Reference to the content.
    pub reference: String,
    /// Whether each chunk's copies are listed.
    #[serde(default)]
    pub placement: bool,
    /// Whether to ask a quorum for the newest version of the name.
    #[serde(default)]
    pub fresh: bool,
}

/// A part of the response to `stat REF`. The placement of a large DAG would not fit in one line.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StatPart {
    /// The summary. Its `placement` is empty, or `None` if not requested.
    Stat(StatReport),
    /// The copies of one chunk.
    Placement(PlacementLine),
}

impl StatPart {
    /// Splits a survey into response parts. `label` looks up a peer's label.
    pub fn of<L: Fn(&PeerId) -> Option<String>>(survey: DagStat, label: L) -> impl Iterator<Item = Self> + use<L> {
        let DagStat { root, kind, size, chunks, wanted, min, max, holders, placement } = survey;
        let rows = placement.iter().flatten().flat_map(|copies| copies.holders.iter().chain(&copies.cached));
        let named: BTreeSet<_> = holders.keys().chain(rows).collect();
        let labels = named.into_iter().filter_map(|peer| Some((peer.to_base58(), label(peer)?))).collect();
        let stat = StatReport {
            labels,
            cid: root.to_string(),
            kind: kind.into(),
            size,
            chunks,
            replicas: StatCopies { wanted, min, max },
            others: Vec::new(),
            holders: holders.into_iter().map(|(peer, chunks)| (peer.to_base58(), chunks)).collect(),
            placement: placement.as_ref().map(|_| Vec::new()),
        };
        let rows = placement.unwrap_or_default().into_iter().map(|copies| Self::Placement(row(&copies)));
        std::iter::once(Self::Stat(stat)).chain(rows)
    }
}

fn row(copies: &ChunkCopies) -> PlacementLine {
    let text = |peers: &[PeerId]| peers.iter().map(|peer| peer.to_base58()).collect();
    PlacementLine {
        cid: copies.cid.to_string(),
        size: u64::from(copies.bytes),
        holders: text(&copies.holders),
        cached: text(&copies.cached),
    }
}

impl ApiCommand for StatRequest {
    const PATH: &'static str = "stat";
    const READ_ONLY: bool = true;
    type Answer = StatPart;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<StatPart> {
        let survey = node.fs().stat(&self.reference, self.fresh, self.placement).await?;
        let fs = node.fs().clone();
        let others = others_of(node.fs(), &self.reference);
        Ok(item_stream(StatPart::of(survey, move |peer| fs.names().label(peer)).map(move |part| match part {
            StatPart::Stat(stat) => StatPart::Stat(StatReport { others: others.clone(), ..stat }),
            placement => placement,
        })))
    }
}

/// Request for `stat --local`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatLocalRequest {}

impl ApiCommand for StatLocalRequest {
    const PATH: &'static str = "stat-local";
    const READ_ONLY: bool = true;
    type Answer = LocalChunk;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<LocalChunk> {
        Ok(node.status().local_chunks())
    }
}

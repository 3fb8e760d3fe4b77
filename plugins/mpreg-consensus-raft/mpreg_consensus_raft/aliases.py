"""Deprecated names of the messages of `raft`. `mpreg_core.deprecation` explains the table."""

ALIASES = {
    "mpreg_consensus_raft.messages:Answer": "mpreg_consensus_raft.messages:RequestVoteResponse",
    "mpreg_consensus_raft.messages:Append": "mpreg_consensus_raft.messages:AppendEntries",
    "mpreg_consensus_raft.messages:Appended": "mpreg_consensus_raft.messages:AppendEntriesResponse",
    "mpreg_consensus_raft.messages:Ask": "mpreg_consensus_raft.messages:RequestVote",
    "mpreg_consensus_raft.messages:Chunk": "mpreg_consensus_raft.messages:InstallSnapshot",
    "mpreg_consensus_raft.messages:Chunked": "mpreg_consensus_raft.messages:InstallSnapshotResponse",
    "mpreg_consensus_raft.messages:Cluster": "mpreg_consensus_raft.messages:ClusterId",
    "mpreg_consensus_raft.messages:Forward": "mpreg_consensus_raft.messages:ForwardProposal",
    "mpreg_consensus_raft.messages:Here": "mpreg_consensus_raft.messages:ClusterQueryResponse",
    "mpreg_consensus_raft.messages:Lead": "mpreg_consensus_raft.messages:TimeoutNow",
    "mpreg_consensus_raft.messages:ReadAsk": "mpreg_consensus_raft.messages:ReadIndex",
    "mpreg_consensus_raft.messages:ReadAt": "mpreg_consensus_raft.messages:ReadIndexResponse",
    "mpreg_consensus_raft.messages:WhoIsThere": "mpreg_consensus_raft.messages:ClusterQuery",
}

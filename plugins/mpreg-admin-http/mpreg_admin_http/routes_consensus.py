"""Routes for consensus: the status of the engines, proposals and votes."""

from collections import Counter

from mpreg_admin_http.call import Call
from mpreg_admin_http.messages import (
    Nothing,
    ProposalAnswer,
    ProposalsAnswer,
    ProposeBody,
    ProposeQuery,
    Tally,
    VoteBody,
    VotesAnswer,
)
from mpreg_admin_http.route import AnyRoute, Route, StatusOverride
from mpreg_admin_http.routes_state import scope_of
from mpreg_core import Decision, Json, NoQuorumError, NotFoundError


def proposal_response(decision: Decision) -> ProposalAnswer:
    """Convert a proposal to its JSON form, with the share of voters that it needs."""
    return ProposalAnswer(
        id=decision.id,
        key=decision.key,
        value=decision.value,
        proposer=decision.proposer,
        status=decision.status,
        votes=decision.votes,
        threshold=decision.threshold,
        needed=decision.needed,
        voters=decision.voters,
        created=decision.created,
        decided=decision.decided,
        pool=decision.pool,
    )


async def consensus_status(call: Call[Nothing, Nothing]) -> Json:
    return call.node.consensus_status()


async def proposals(call: Call[Nothing, Nothing]) -> ProposalsAnswer:
    return ProposalsAnswer([proposal_response(decision) for decision in call.node.proposals()])


async def proposal(call: Call[Nothing, Nothing]) -> ProposalAnswer:
    wanted = call.path["id"]
    for decision in call.node.proposals():
        if decision.id == wanted:
            return proposal_response(decision)
    pools = ", ".join(pool.id for pool in call.node.status().pools)
    raise NotFoundError(f"no open or recent proposal of this node's pools has this id: {pools}", where=wanted)


async def propose(call: Call[ProposeQuery, ProposeBody]) -> StatusOverride:
    body, wait, scope = call.body, call.query.wait, scope_of(call.node, call.body.scope)
    try:
        decision = await call.node.propose(body.key, body.value, scope=scope, timeout=body.timeout, wait=wait)
    except NoQuorumError as error:
        if error.decision is None:
            raise
        decision = error.decision
    return StatusOverride(200 if wait else 202, proposal_response(decision))


async def vote(call: Call[Nothing, VoteBody]) -> ProposalAnswer:
    return proposal_response(await call.node.vote(call.path["id"], call.body.vote in (True, "yes")))


async def votes(call: Call[Nothing, Nothing]) -> VotesAnswer:
    known = call.node.proposals()
    cast = Counter((voter, yes) for decision in known for voter, yes in decision.votes.items())
    voters = sorted({voter for voter, _ in cast})
    return VotesAnswer(
        proposals=len(known),
        by_status=dict(sorted(Counter(decision.status for decision in known).items())),
        voters={voter: Tally(cast[voter, True], cast[voter, False]) for voter in voters},
    )


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/consensus/status", role="viewer", handler=consensus_status, query=Nothing,
        body=Nothing, response=dict[str, Json], summary="The engine of each pool: strategy, voters, leader.",
    ),
    Route(
        method="GET", path="/api/consensus/proposals", role="viewer", handler=proposals, query=Nothing, body=Nothing,
        response=ProposalsAnswer, summary="The open proposals, and recently completed ones.",
    ),
    Route(
        method="POST", path="/api/consensus/proposals", role="operator", handler=propose, query=ProposeQuery,
        body=ProposeBody, response=ProposalAnswer, others=(202,), summary="Proposes a value. 202: with `wait=false`.",
    ),
    Route(
        method="GET", path="/api/consensus/proposals/{id}", role="viewer", handler=proposal, query=Nothing,
        body=Nothing, response=ProposalAnswer, summary="One proposal.",
    ),
    Route(
        method="POST", path="/api/consensus/proposals/{id}/votes", role="operator", handler=vote, query=Nothing,
        body=VoteBody, response=ProposalAnswer, summary="Votes for this node.",
    ),
    Route(
        method="GET", path="/api/consensus/votes", role="viewer", handler=votes, query=Nothing, body=Nothing,
        response=VotesAnswer, summary="How many proposals and votes this node knows.",
    ),
)  # fmt: skip

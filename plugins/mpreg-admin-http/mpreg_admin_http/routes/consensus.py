"""Routes for consensus: the status of the engines, proposals and votes."""

from collections import Counter

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route, StatusOverride
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY, AnyCall, Rule, needs, shows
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
from mpreg_admin_http.routes.state import scope_of
from mpreg_core import Decision, Json, NoQuorumError, NotFoundError
from mpreg_node.api.access.key_access import may_list, require_write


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


def _readable(call: AnyCall) -> list[Decision]:
    return [it for it in call.node.proposals() if may_list(call.access, it.key)]


async def consensus_status(call: Call[Nothing, Nothing]) -> Json:
    return call.node.consensus_status()


async def proposals(call: Call[Nothing, Nothing]) -> ProposalsAnswer:
    return ProposalsAnswer([proposal_response(decision) for decision in _readable(call)])


async def proposal(call: Call[Nothing, Nothing]) -> ProposalAnswer:
    return proposal_response(_named(call))


def _named(call: AnyCall) -> Decision:
    """Return the proposal in the path. A hidden one is like an unknown one."""
    wanted = call.path["id"]
    for decision in _readable(call):
        if decision.id == wanted:
            return decision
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
    known = _readable(call)
    cast = Counter((voter, yes) for decision in known for voter, yes in decision.votes.items())
    voters = sorted({voter for voter, _ in cast})
    return VotesAnswer(
        proposals=len(known),
        by_status=dict(sorted(Counter(decision.status for decision in known).items())),
        voters={voter: Tally(cast[voter, True], cast[voter, False]) for voter in voters},
    )


async def _check_propose(call: AnyCall) -> None:
    await require_write(call.access, call.node.state, call.body.key, scope_of(call.node, call.body.scope), "consensus")


_PROPOSALS = shows("the proposals for keys with `read`")
_VOTE = needs("write", "the key, and `read`", lambda call: _named(call).key)

ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/consensus/status", role="viewer", handler=consensus_status, query=Nothing,
        body=Nothing, response=dict[str, Json], summary="The engine of each pool: strategy, voters, leader.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/consensus/proposals", role="viewer", handler=proposals, query=Nothing, body=Nothing,
        response=ProposalsAnswer, summary="The open proposals, and recently completed ones.", rule=_PROPOSALS,
    ),
    Route(
        method="POST", path="/api/consensus/proposals", role="operator", handler=propose, query=ProposeQuery,
        body=ProposeBody, response=ProposalAnswer, others=(202,), summary="Proposes a value. 202: with `wait=false`.",
        rule=Rule("`write` for the key", _check_propose),
    ),
    Route(
        method="GET", path="/api/consensus/proposals/{id}", role="viewer", handler=proposal, query=Nothing,
        body=Nothing, response=ProposalAnswer, summary="One proposal.", rule=_PROPOSALS,
    ),
    Route(
        method="POST", path="/api/consensus/proposals/{id}/votes", role="operator", handler=vote, query=Nothing,
        body=VoteBody, response=ProposalAnswer, summary="Votes for this node.", rule=_VOTE,
    ),
    Route(
        method="GET", path="/api/consensus/votes", role="viewer", handler=votes, query=Nothing, body=Nothing,
        response=VotesAnswer, summary="How many proposals and votes this node knows.", rule=_PROPOSALS,
    ),
)  # fmt: skip

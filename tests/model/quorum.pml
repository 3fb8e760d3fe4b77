/* A model of the engine `quorum` (plugins/mpreg-consensus-quorum), for the model checker spin.
 *
 * Four nodes, a to d, decide the instances of one key while the voters change. Each step names the functions that it
 * stands for, by module, class and name. check.py sets the bounds and runs the searches. docs/reference/engines.md
 * says what
 * the model leaves out.
 *
 * Properties. Each is an assertion on the variable of its name. A value counts as acknowledged once a quorum has voted
 * for it in a ballot that its proposer still runs.
 *   agreement  No instance is decided with two values.
 *   survival   If all nodes restarted now, each quorum that could answer a Prepare would find each acknowledged value.
 *   once       No proposal is decided in two instances, and none is both decided and rejected.
 *
 * Network. An Accept or a Commit can be delivered at any time after it was sent: never, late, out of order or many
 * times. So can a Prepare, until its proposer abandons the ballot. A response is recorded at its proposer at once.
 * That hides no delay or loss, because the proposer's next message may be late or lost instead.
 *
 * Disk. A promise, a vote, a refusal and a configuration are durable before their response, so each is one step.
 * A decision is written with the next record, and a crash before that loses it.
 *
 * Learning. A node learns a decision or a configuration in the first step that needs it. To learn it earlier would
 * only keep the node from voting, as lost messages do. A proposer may also learn at any other time.
 * `messages.Chosen` is a Commit that names its value by the ballot.
 *
 * `WITHOUT_...` removes a safety rule. check.py removes each, and the search must then find a fault.
 */

/* Bounds, which check.py defines:
 *   VOTERS_2, VOTERS_3, VOTERS_4  the voters of each epoch, as bits (a is 1, d is 8); epoch 1 is the founder alone
 *   LAST_EPOCH  2, 3 or 4
 *   PROPOSERS   the nodes that write, as bits
 *   INSTANCES   decisions of the key, 1 or 2
 *   BALLOTS     ballots with a phase 1, of all proposers together; round 0 comes on top
 *   TIMEOUTS    proposals that time out, so that their node proposes another value in the same instance
 *   CRASHERS    the nodes of which one may crash, once, as bits
 *   LOSES_DISK  1 if the crash loses the whole disk
 *   SLOW_DISK   1 if a proposer's own promise may be late, or lost in the crash
 *   LATE_PAGES  pages of a state transfer whose source goes on before the page is used
 *   RESENDS     1 if an Accept may be sent again with a later epoch
 *   LONG_WAITS  times that a proposer has used up the rounds of an epoch, by attempts that nobody heard
 *   MANUAL      1 for `voting: manual`
 *   REFUSALS    no votes
 */

#define NODES         4
#define EPOCH_ROUNDS  8   /* `messages.EPOCH_ROUNDS`; more than BALLOTS, so that only a long wait uses them up */
#define ACCEPTS       (BALLOTS + INSTANCES - 1)
#define NOOP          15

#define bit_of(n)        (1 << (n))
#define has(set, n)      (((set) >> (n)) & 1)
#define size(set)        (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3))
#define of_epoch(e, second, third, fourth) ((second << 8 | third << 12 | fourth << 16) >> 4 * (e) & 15)
#define voters(e)        of_epoch(e, VOTERS_2, VOTERS_3, VOTERS_4)
#define first_round(e)   (((e) - 2) * EPOCH_ROUNDS + 1)   /* `messages.first_round` */

/* `options.votes_needed`: for up to four voters, the default threshold is a majority. */
#define majority(set)    (size(set) / 2 + 1)
#define needed(e)        of_epoch(e, majority(VOTERS_2), majority(VOTERS_3), majority(VOTERS_4))
#define spare(e)         (size(voters(e)) - needed(e))

/* `messages.Ballot`, `messages.Accepted` and `messages.Accept`, each packed into a number. */
#define ballot(round, n, boot)   ((round) * 8 + (n) * 2 + (boot))
#define round_of(b)              ((b) >> 3)
#define proposer_of(b)           ((b) >> 1 & 3)
#define vote(b, value, e)        ((b) << 7 | (value) << 3 | (e))
#define ballot_in(v)             ((v) >> 7 & 255)
#define value_in(v)              ((v) >> 3 & 15)
#define epoch_in(v)              ((v) & 7)
#define request(i, b, value, e)  ((i) << 15 | vote(b, value, e))
#define instance_in(m)           ((m) >> 15)
#define author_of(value)         (((value) - 1) / 3)

#define IDLE     0
#define PREPARE  1
#define ACCEPT   2

typedef Node {
    /* Durable: `ledger.Slot`, for the instance after `written`. */
    short accepted;
    byte promised;
    byte refused;
    byte written;
    /* Durable: `records.ConfigRecord`. */
    byte epoch = 2;
    byte active_in;
    byte boot;
    /* Volatile: the rest of the slot, and `proposer.Proposer`. */
    byte known;
    byte round;
    byte open;
    byte owns_round_zero;
    /* Volatile: `campaign.Campaign`, for the instance after `known`. */
    short reports[NODES];
    byte phase;
    byte current;
    byte responders;
    byte refusals_of;
    byte refusals;
    byte is_blocked;
    /* Not in the engine: it numbers the proposals. */
    byte proposals
}

/* `messages.StateTransferPage` */
typedef Page { short last; byte carried; byte decided; byte is_active; byte source; byte to; byte is_held }

Node node[NODES];
Page late;                      /* on its way, or held by a voter that is not active yet */
int accepts[ACCEPTS];           /* the Accepts that can still have an effect, sorted */
byte chosen[INSTANCES + 1];     /* the value that was acknowledged first */
byte commits;                   /* the epochs in which instance 1 was acknowledged, as bits */
byte newest = 2;                /* the last epoch that was decided */
byte rejected;
byte ballots, timeouts, late_pages, long_waits, no_votes, crashes;
byte lost;                      /* the node that lost its disk, as a bit */
byte lost_active_in;
byte readmitted;                /* the first epoch that names its new process run */
byte actor, choice, target;     /* the node that takes the step under way, and its arguments; 0 between steps */

/* Scratch of one step. These are no part of a state. */
hidden byte agreement, survival, once, within_bounds;
hidden byte j, k, e, i, p, quorum, sources, complete, same, is_older, is_enough, is_known, found, clear, high;
hidden int best, report, message;
hidden int reported[NODES];
hidden Page page;
hidden byte seen[16];

#define me             node[actor]
#define is_voter(n)    has(voters(node[n].epoch), n)
#define is_ready(n)    (node[n].active_in == node[n].epoch || !is_voter(n))   /* `voter_set.VoterSet` */
#define promised_by(n) (node[n].known == node[n].written -> node[n].promised : 0)
#define accepted_by(n) (node[n].known == node[n].written -> node[n].accepted : 0)

/* `records.ConfigRecord.is_forgetful` */
#define is_forgetful(n, e) (LOSES_DISK && has(lost, n) && (!readmitted || (e) < readmitted))

/* `records.ConfigRecord.has_votes_of`, for a voter of that epoch that has learned it */
#ifndef WITHOUT_SILENCE_AFTER_LOSS
#define has_votes_of(n, e) (!is_forgetful(n, e) || node[n].active_in > 0)
#else
#define has_votes_of(n, e) true
#endif

/* A search prints each situation when it first reaches it. The replay of a fault prints each step instead. */
#ifdef REPLAY
#define say(...) printf(__VA_ARGS__)
#else
#define say(...) skip
#endif
#define when(condition, action) if :: (condition) -> action :: else fi
#define reached(number, condition, text) when(!seen[number] && (condition), seen[number] = 1; printf(text))
#define name(n) ('a' + (n))

/* ---- The ledger and the learner ---- */

/* `outbox.Outbox.persist`: a record takes along the decisions that wait for one. */
inline write_decisions(n) {
    when(node[n].written < node[n].known,
         node[n].written = node[n].known; node[n].promised = 0; node[n].accepted = 0; node[n].refused = 0)
}

inline forget_responses(n) {
    node[n].responders = 0;
    node[n].reports[0] = 0; node[n].reports[1] = 0; node[n].reports[2] = 0; node[n].reports[3] = 0
}

inline end_ballot(n) {
    node[n].phase = IDLE; node[n].current = 0; forget_responses(n)
}

/* `proposer.Proposer._remove` */
inline end_campaign(n) {
    end_ballot(n); node[n].refusals_of = 0; node[n].refusals = 0; node[n].is_blocked = 0
}

inline drop_page(n) {
    when(LATE_PAGES && late.is_held && late.to == n,
         late.is_held = 0; late.source = 0; late.to = 0; late.is_active = 0; late.decided = 0; late.carried = 0;
         late.last = 0)
}

/* `machine.Quorum._on_commit`, `machine.Quorum._learn`, `ledger.Ledger._decide`, `proposer.Proposer.on_decided`.
 * Nobody needs to learn the last instance. A proposal that lost stays open for the next one. */
inline learn() {
    say("%c learns instance 1\n", name(actor));
    when(me.open == chosen[1] || me.is_blocked, me.open = 0);
    me.known = 1; me.round = 0;
    end_campaign(actor)
}

#ifndef WITHOUT_EPOCH_OF_DECISION
#define gets_round_zero (me.open == chosen[1] && has(commits, me.epoch))
#else
#define gets_round_zero (me.open == chosen[1])
#endif

/* ---- The proposer ---- */

/* `campaign.possibly_chosen` and `campaign.is_out_of_reach`: sets `found` from what the `promisers` have `reported`.
 * Of two reports with one ballot the engine takes the first to arrive; `backwards` is the other order. */
inline possibly_chosen(promisers, in_epoch, refused_value, refusers, backwards) {
    best = 0;
    for (j : 0 .. NODES - 1) {
        report = reported[(backwards -> NODES - 1 - j : j)];
        if
        :: report && (!best || ballot_in(report) > ballot_in(best)) ->
            clear = size(promisers); is_older = 0;
            when(value_in(report) == refused_value, clear = clear + size(refusers & ~promisers));
            for (k : 0 .. NODES - 1) {
                when(value_in(reported[k]) == value_in(report),
                     clear--; is_older = is_older || epoch_in(reported[k]) != in_epoch)
            }
            when((is_older -> clear < needed(in_epoch) : clear <= spare(in_epoch)), best = report)
        :: else
        fi
    }
    found = (value_in(best) == NOOP -> 0 : value_in(best))
}

/* `campaign.Campaign.begin_accept`, `proposer.Proposer._broadcast`: node n sends the value `found`. */
inline send_accept(n) {
    node[n].phase = ACCEPT; forget_responses(n);
    message = request(node[n].known + 1, node[n].current, found, node[n].epoch);
    j = ACCEPTS - 1;
    within_bounds = !accepts[j]; assert(within_bounds);
    do
    :: j > 0 && accepts[j - 1] < message -> accepts[j] = accepts[j - 1]; j--
    :: else -> break
    od;
    accepts[j] = message;
    say("%c sends Accept: instance %d, round %d, value %d\n",
        name(n), node[n].known + 1, round_of(node[n].current), found)
}

/* `proposer.Proposer.propose`, `proposer.Proposer._start_next` */
inline next_proposal() {
    when(!me.open, me.proposals++; me.open = actor * 3 + me.proposals)
}

/* The `choice` of a new ballot. One below NODES is the voter whose Nack came before. */
#define PLAIN      4
#define TIMEOUT    5
#define LONG_WAIT  6

/* `proposer.Proposer._prepare`, as called for a new proposal, by `proposer.Proposer.on_timer` and by
 * `proposer.Proposer.on_ready`. A recovery (`proposer.Proposer.recover`) sends what a proposal would, or nothing. */
inline prepare() {
    when(choice < NODES, me.round = round_of(promised_by(choice)));       /* `proposer.Proposer.on_nack` */
    when(choice == TIMEOUT, timeouts++; me.open = 0; end_campaign(actor));   /* `proposer.Proposer.on_timeout` */
    /* `proposer.Proposer._on_refused`. After a change of voters, the engine may wait for more refusals. */
    when(me.open && me.refusals_of == me.open && size(me.refusals) > spare(me.epoch), me.is_blocked = 1);
    ballots++;
    next_proposal();
    end_ballot(actor);
    when(round_of(promised_by(actor)) > me.round, me.round = round_of(promised_by(actor)));
    me.round++;
#ifndef WITHOUT_EPOCH_ROUNDS
    when(first_round(me.epoch) > me.round, me.round = first_round(me.epoch));
#endif
    when(choice == LONG_WAIT, long_waits++; me.round = me.round + EPOCH_ROUNDS);
    within_bounds = me.round < 32; assert(within_bounds);
#ifndef WITHOUT_BOOT_IN_BALLOT
    me.current = ballot(me.round, actor, me.boot);
#else
    me.current = ballot(me.round, actor, 0);
#endif
    me.phase = PREPARE;
    say("%c sends Prepare: epoch %d, instance %d, round %d\n", name(actor), me.epoch, me.known + 1, me.round);
    when(!SLOW_DISK && is_voter(actor), promise(actor))   /* `machine.Quorum._handle_own` */
}

/* `proposer.Proposer._accept_round_zero` */
inline accept_round_zero() {
    me.owns_round_zero = 0;
    next_proposal();
    me.current = ballot(0, actor, me.boot);
    found = me.open;
    send_accept(actor)
}

/* `proposer.Proposer.on_promise` at node n, which has a quorum */
inline on_promises(n, backwards) {
    for (j : 0 .. NODES - 1) { reported[j] = node[n].reports[j] }
    quorum = node[n].responders; e = node[n].epoch; same = node[n].refusals_of; sources = node[n].refusals;
    possibly_chosen(quorum, e, same, sources, backwards);
    reached(0, !best && (reported[0] || reported[1] || reported[2] || reported[3]), "reached: value out of reach\n");
    when(!found, found = (node[n].is_blocked -> NOOP : node[n].open));
    send_accept(n)
}

/* `proposer.Proposer._on_chosen`, `proposer.Proposer._reject` at node p, which has a quorum of votes for `message` */
inline on_chosen() {
    i = instance_in(message); e = node[p].epoch; found = value_in(message);
    if
    :: found == NOOP ->
        say("%c rejects value %d\n", name(p), node[p].open);
        reached(1, true, "reached: rejection\n");
        rejected = node[p].open; node[p].open = 0;
        end_campaign(p)
    :: else ->
        say("%c acknowledges value %d in instance %d\n", name(p), found, i);
        agreement = !chosen[i] || chosen[i] == found;
        assert(agreement);
        reached(2, e == LAST_EPOCH, "reached: decision in the last epoch\n");
        reached(3, !round_of(node[p].current), "reached: decision in round 0\n");
        reached(4, author_of(found) != p, "reached: value of another proposer completed\n");
        reached(5, e == LAST_EPOCH && epoch_in(me.accepted) == 2,
                "reached: value of the first epoch decided in the last\n");
        reached(6, e == 4 && crashes && !round_of(node[p].current), "reached: round 0 after two changes and a crash\n");
        reached(7, has(lost, actor), "reached: decision with a readmitted voter\n");
        chosen[i] = found;
        when(i < INSTANCES, commits = commits | bit_of(e));
        end_ballot(p)   /* the votes may still be lost, so that node p goes on */
    fi;
    once = !(rejected && (chosen[1] == rejected || chosen[INSTANCES] == rejected)) &&
           !(INSTANCES > 1 && chosen[1] && chosen[1] == chosen[INSTANCES]);
    assert(once)
}

/* ---- The acceptor ---- */

/* `acceptor.Acceptor._admit`. A node that lags fetches the decision first, and then handles the request as a late one
 * (`acceptor.Acceptor.on_decided`). A sealed epoch is not the node's own. */
#ifndef WITHOUT_SEAL
#define votes_in(n) (node[n].active_in == node[n].epoch -> node[n].epoch : 0)
#else
#define votes_in(n) node[n].active_in
#endif
#define admits(n, instance, b) \
    (node[n].known + 1 < (instance) || (node[n].known + 1 == (instance) && (b) >= promised_by(n)))

/* `acceptor.Acceptor.on_prepare`, for the ballot of node n */
inline promise(n) {
    write_decisions(actor);
    me.promised = node[n].current;
    node[n].responders = node[n].responders | bit_of(actor);
    node[n].reports[actor] = me.accepted;
    say("%c promises %c, and reports value %d\n", name(actor), name(n), value_in(me.accepted));
    when(size(node[n].responders) == needed(node[n].epoch), on_promises(n, target))
}

/* `proposer.Proposer._current`. Only a vote in the proposer's epoch counts: see `hears_accept`. */
#define is_awaited(n, m, by) (node[by].phase == ACCEPT && node[by].current == ballot_in(m) && \
                              node[by].known + 1 == instance_in(m) && node[by].epoch == votes_in(n))

/* `acceptor.Acceptor.on_accept`, `acceptor.Acceptor._verdict`. An operator who votes late is a late message. */
inline on_accept() {
    message = accepts[choice]; p = proposer_of(ballot_in(message));
    when(me.known + 1 < instance_in(message), learn());
    write_decisions(actor);
    if
    :: target ->   /* `acceptor.Acceptor._refuse` */
        no_votes++; me.refused = value_in(message);
        say("%c refuses value %d\n", name(actor), me.refused)
    :: !target && me.refused == value_in(message) ->   /* the no arrives: `proposer.Proposer.on_vote` */
        when(is_awaited(actor, message, p),
             when(node[p].refusals_of != me.refused, node[p].refusals_of = me.refused; node[p].refusals = 0);
             node[p].refusals = node[p].refusals | bit_of(actor))
    :: else ->   /* `acceptor.Acceptor._accept`, `proposer.Proposer.on_vote` */
        e = (value_in(me.accepted) == value_in(message) -> epoch_in(me.accepted) : me.epoch);
        me.promised = ballot_in(message);
        me.accepted = vote(ballot_in(message), value_in(message), e);
        say("%c accepts value %d in round %d\n", name(actor), value_in(message), round_of(me.promised));
        if
        :: is_awaited(actor, message, p) ->
            node[p].responders = node[p].responders | bit_of(actor);
            when(size(node[p].responders) == needed(node[p].epoch), on_chosen())
        :: else
        fi
    fi
}

/* ---- Reconfiguration ---- */

/* `reconfiguration.Reconfiguration.on_change`, `voter_set.VoterSet.is_quorum`. The Paxos instance that decides the next
 * configuration is part of the first step that needs it. It takes a quorum of active voters, or all with intact state.
 * The vote of a node that has since lost its disk counts. */
#define is_active(n)   ((node[n].active_in == newest || (LOSES_DISK && has(lost, n) && lost_active_in == newest)) << n)
#define active_voters  (is_active(0) | is_active(1) | is_active(2) | is_active(3))
#define forgetful      (readmitted -> 0 : lost & voters(newest))
#define may_change     (newest < LAST_EPOCH && (size(active_voters) >= needed(newest) || \
                        (forgetful && needed(newest) > 1 && (active_voters | forgetful) == voters(newest))))
#define is_decided(e)  ((e) <= newest || ((e) == newest + 1 && may_change))

/* `proposer.Proposer.on_ready` */
#ifndef WITHOUT_END_OF_ROUND_ZERO
#define on_ready(n) node[n].owns_round_zero = 0
#else
#define on_ready(n) skip
#endif

/* `reconfiguration.Reconfiguration.on_decided`, `reconfiguration.Reconfiguration.on_durable`: node n learns the epoch
 * `target`, perhaps without the one before. `machine.Quorum._dispatch` drops the responses to its old ballot. */
inline seal(n) {
    if
    :: node[n].epoch < target ->
        say("%c learns epoch %d\n", name(n), target);
        when(target > newest, newest = target);
        write_decisions(n);
        node[n].epoch = target;
        end_ballot(n); node[n].refusals_of = 0; node[n].refusals = 0;
        drop_page(n);
        on_ready(n)   /* a voter proposes nothing until then */
    :: else
    fi
}

/* `reconfiguration.Reconfiguration.on_transfer_request`, `state_transfer.StateTransfer.serve`,
 * `ledger.Ledger.transfer_page`. `carried` is the promise, if the requester keeps it. Up to `reader.Reader.held`, the
 * engine omits a key without a promise or vote. The requester has its decision, so that entry would change nothing. */
inline serve(it, n) {
    seal(n);
    it.is_held = 1; it.source = n; it.to = actor; it.is_active = node[n].active_in >= target;
    it.decided = node[n].known; it.last = accepted_by(n);
    it.carried = (round_of(promised_by(n)) >= first_round(target) -> promised_by(n) : 0)
}

#ifndef WITHOUT_EARLIER_NOOP
#define is_earlier(v) (epoch_in(v) < target)
#else
#define is_earlier(v) (epoch_in(v) != target)
#endif

/* `state_transfer.StateTransfer.on_transfer_page`. A source counts only once its decisions are here. */
inline read_page(it) {
#ifndef WITHOUT_FETCH
    when(it.decided > me.known, learn(); high = 0; reported[0] = 0; reported[1] = 0; reported[2] = 0);
#endif
    when(it.decided == me.known && it.carried > high, high = it.carried);
    when(it.decided == me.known && is_earlier(it.last), reported[p] = it.last)
}

/* `state_transfer.StateTransfer.is_complete`, with a fresh page from each node in `set`, and the late one. */
#define serving(e)        ((has_votes_of(0, e - 1) | has_votes_of(1, e - 1) << 1 | has_votes_of(2, e - 1) << 2 | \
                            has_votes_of(3, e - 1) << 3) & voters(e - 1))
#define holds_page        (LATE_PAGES && late.is_held && late.to == actor && me.epoch == target)
#define finished(set)     (set | holds_page << late.source | (serving(target) & bit_of(actor)))
#define is_new(n, set)    (has(set, n) && node[n].active_in >= target)
#define has_active(set)   (is_new(0, set) || is_new(1, set) || is_new(2, set) || is_new(3, set) || \
                           (holds_page && late.is_active))
#ifndef WITHOUT_INTERSECTION
#define enough            (spare(target - 1) + 1)
#else
#define enough            spare(target - 1)
#endif

/* `reconfiguration.Reconfiguration.try_activate`, with the fresh pages of the nodes in `choice` */
inline activate() {
    complete = size(finished(choice));
    reached(8, target == LAST_EPOCH && complete < enough, "reached: start from one active voter\n");
    reached(9, holds_page && !has(choice, late.source), "reached: start from a late page\n");
    seal(actor);
    high = 0;
    for (p : 0 .. NODES - 1) {
        reported[p] = 0;
        if
        :: has(choice, p) -> serve(page, p); read_page(page)
        :: !has(choice, p) && holds_page && late.source == p -> read_page(late)
        :: else
        fi
    }
    write_decisions(actor);
#ifndef WITHOUT_ADOPTION
    adopt_accepted();
#endif
#ifndef WITHOUT_CARRIED_PROMISES
    when(high > me.promised, me.promised = high);   /* `state_transfer.StateTransfer.adopt_promises` */
#endif
    me.active_in = target;
    drop_page(actor);
    on_ready(actor);
    say("%c is active in epoch %d, with value %d of round %d\n", name(actor), target, value_in(me.accepted),
        round_of(ballot_in(me.accepted)))
}

/* `state_transfer.StateTransfer.adopt_accepted` */
inline adopt_accepted() {
    best = 0;
    for (j : 0 .. NODES - 1) {
        when(reported[j] && (!best || ballot_in(reported[j]) > ballot_in(best)), best = reported[j])
    }
#if MANUAL
    same = value_in(me.accepted) == value_in(best);
    for (j : 0 .. NODES - 1) { same = same + (value_in(reported[j]) == value_in(best)) }
    if
    :: best && same + size(voters(target - 1)) - complete < needed(target - 1) ->
        reached(10, true, "reached: no-op adopted\n");
        k = ballot_in(best);
#ifndef WITHOUT_EARLIER_NOOP
        when(round_of(k) >= first_round(target), k = ballot(first_round(target), 0, 0) - 1);
#endif
        best = vote(k, NOOP, epoch_in(best))
    :: else
    fi;
#endif
    if
    :: best && (!me.accepted || ballot_in(me.accepted) < ballot_in(best)) ->   /* `ledger.Ledger._vote` */
        me.accepted = best;
        when(ballot_in(best) > me.promised, me.promised = ballot_in(best));
        when(me.refused == value_in(best), me.refused = 0)
    :: else
    fi
}

/* ---- Crashes ---- */

/* `machine.Quorum.__init__`, `reconfiguration.Reconfiguration.begin`. To be down is to get no messages. */
inline restart() {
    when(choice, write_decisions(actor));   /* `outbox.Outbox.flush` came first */
#if LOSES_DISK
    say("%c loses its disk\n", name(actor));   /* `reconfiguration.Reconfiguration._join` */
    lost = bit_of(actor); lost_active_in = me.active_in;
    me.epoch = 2; me.active_in = 0; me.written = 0; me.promised = 0; me.accepted = 0; me.refused = 0;
#endif
    say("%c restarts, and knows %d decisions\n", name(actor), me.written);
    reached(11, me.written < me.known, "reached: decision lost in a crash\n");
    crashes++; me.boot++;
    me.known = me.written; me.round = 0; me.open = 0; me.owns_round_zero = 0;
    end_campaign(actor);
#ifdef WITHOUT_DURABLE_PROMISES
    me.promised = ballot_in(me.accepted);
#endif
    drop_page(actor)
}

/* ---- The property `survival` ---- */

inline check_survival() {
    for (e : 2 .. newest) {
        sources = (votes_in(0) == e) | (votes_in(1) == e) << 1 | (votes_in(2) == e) << 2 | (votes_in(3) == e) << 3;
        reached(12, e == LAST_EPOCH && sources == voters(e), "reached: all last voters active after a decision\n");
        quorum = (size(sources) >= needed(e) -> sources : 0);
        do
        :: quorum ->
            for (i : 1 .. (size(quorum) == needed(e) -> INSTANCES : 0)) {
                is_known = !chosen[i];
                for (p : 0 .. NODES - 1) {
                    is_known = is_known || (has(quorum, p) && node[p].written >= i);
                    reported[p] = (has(quorum, p) && node[p].written + 1 == i -> node[p].accepted : 0)
                }
                for (p : 0 .. (is_known -> -1 : MANUAL)) {
                    possibly_chosen(quorum, e, 0, 0, p);
                    survival = found == chosen[i];
                    assert(survival)
                }
            }
            quorum = (quorum - 1) & sources   /* the next subset */
        :: else -> break
        od
    }
}

/* ---- The steps ---- */

/* The guard of a step is true if node n can take it, with the argument c. */
#define may_propose(n)       (has(PROPOSERS, n) && is_ready(n) && (node[n].open || node[n].proposals < 3))
#define may_prepare(n)       (ballots < BALLOTS && may_propose(n) && !node[n].owns_round_zero)
#define prepares(n, c)       may_prepare(n)
#define times_out(n, c)      (timeouts < TIMEOUTS && may_prepare(n) && node[n].open && node[n].proposals < 3)
#define waits_long(n, c)     (long_waits < LONG_WAITS && may_prepare(n))
#define is_nacked(n, c)      (n != c && may_prepare(n) && votes_in(c) == node[n].epoch && \
                              node[c].known == node[n].known && round_of(promised_by(c)) > node[n].round && \
                              round_of(promised_by(c)) > round_of(promised_by(n)) && \
                              round_of(promised_by(c)) >= first_round(node[n].epoch))
#define writes_again(n, c)   (INSTANCES > 1 && may_propose(n) && node[n].owns_round_zero)
#define hears_prepare(n, c)  (has(PROPOSERS, c) && node[c].phase == PREPARE && !has(node[c].responders, n) && \
                              votes_in(n) == node[c].epoch && admits(n, node[c].known + 1, node[c].current))
/* A proposer that is not active in its new epoch yet repeats its old Accept with that epoch
 * (`proposer.Proposer._request`). With RESENDS, the model delivers each Accept in all later epochs. */
#define fits(n, m)           (votes_in(n) == epoch_in(m) || (RESENDS && votes_in(n) > epoch_in(m)))
#define hears_accept(n, c)   (c < ACCEPTS && accepts[c % ACCEPTS] && fits(n, accepts[c % ACCEPTS]) && \
                              admits(n, instance_in(accepts[c % ACCEPTS]), ballot_in(accepts[c % ACCEPTS])))
#define has_voted(n, m)      (node[n].known + 1 == instance_in(m) && accepted_by(n) >> 3 == (m >> 3 & 4095) && \
                              (!is_awaited(n, m, proposer_of(ballot_in(m))) || \
                               has(node[proposer_of(ballot_in(m))].responders, n)))
#define votes(n, c)          (hears_accept(n, c) && !has_voted(n, accepts[c % ACCEPTS]))
#define refuses(n, c)        (no_votes < REFUSALS && !node[n].refused && hears_accept(n, c) && \
                              value_in(accepts[c % ACCEPTS]) != NOOP && \
                              value_in(accepts[c % ACCEPTS]) != value_in(accepted_by(n)))
#define hears_commit(n, c)   (INSTANCES > 1 && has(PROPOSERS, n) && commits && !node[n].known)
#define is_no_voter_in(n, c) (has(PROPOSERS, n) && c <= LAST_EPOCH && !has(voters(c), n) && node[n].epoch < c && \
                              is_decided(c))
#define is_to_start(n, c)    (c <= LAST_EPOCH && has(voters(c), n) && node[n].active_in < c && node[n].epoch <= c && \
                              !is_forgetful(n, c) && is_decided(c))
#define crashes_now(n, c)    (has(CRASHERS, n) && !crashes && (!c || node[n].written < node[n].known))

/* In auto mode, a voter starts with the first pages that suffice. */
#define may_read(set)  (!(set & ~(serving(target) & ~bit_of(actor))) && \
                        (size(finished(set)) == enough || (size(finished(set)) < enough -> has_active(set) : MANUAL)))
#define may_hold(n)    (late_pages < LATE_PAGES && !late.is_held && n != actor && has(serving(target), n))

#define any_node(guard, c) \
    :: guard(0, c) -> actor = 0; choice = c  :: guard(1, c) -> actor = 1; choice = c \
    :: guard(2, c) -> actor = 2; choice = c  :: guard(3, c) -> actor = 3; choice = c
#define any_of_4(guard)    any_node(guard, 0) any_node(guard, 1) any_node(guard, 2) any_node(guard, 3)
#define any_pages(set)     :: may_read((set)) -> choice = set :: may_read((set + 1)) -> choice = set + 1
#define step(body)         d_step { body; finish() }

/* True if node n may yet vote for the Accept `message`, also after a crash. */
#define may_vote(n) ((RESENDS || votes_in(n) == epoch_in(message) || \
                      (has(voters(epoch_in(message)), n) && node[n].epoch <= epoch_in(message))) && \
                     (node[n].written + 1 < instance_in(message) || \
                      (node[n].written + 1 == instance_in(message) && ballot_in(message) >= node[n].promised && \
                       !has_voted(n, message))))

/* Ends a step. It clears what no later step can read, so that states which differ only in that are one state. */
inline finish() {
    actor = 0; choice = 0; target = 0;
    for (j : 0 .. NODES - 1) {
        when(INSTANCES > 1 && (crashes || !has(CRASHERS, j)), write_decisions(j));
        when(ballots == BALLOTS, node[j].round = 0);
        when(ballots == BALLOTS && !REFUSALS && node[j].phase != PREPARE && node[j].written == INSTANCES - 1 &&
             !node[j].owns_round_zero, node[j].open = 0; node[j].proposals = 0)
    }
    k = 0;
    for (j : 0 .. ACCEPTS - 1) {
        message = accepts[j]; accepts[j] = 0;
        when(message && (may_vote(0) || may_vote(1) || may_vote(2) || may_vote(3)), accepts[k] = message; k++)
    }
    skip
}

active proctype pool() {
    d_step { for (j : 0 .. NODES - 1) { when(has(VOTERS_2, j), node[j].active_in = 2) }; skip };
    do
    :: atomic {
        if
        any_node(prepares, PLAIN) any_node(times_out, TIMEOUT) any_node(waits_long, LONG_WAIT) any_of_4(is_nacked)
        fi;
        step(prepare())
    }
    :: atomic { if any_node(writes_again, 0) fi; step(accept_round_zero()) }
    :: atomic {
        if any_of_4(hears_prepare) fi;
#if MANUAL
        if :: target = 0 :: target = 1 fi;   /* the order in which the promises arrive */
#endif
        step(when(me.known < node[choice].known, learn()); promise(choice))
    }
    :: atomic {
        if
        any_of_4(votes) any_node(votes, 4)
#if REFUSALS
        :: if any_of_4(refuses) any_node(refuses, 4) fi; target = 1
#endif
        fi;
        step(on_accept())
    }
    :: atomic { if any_node(hears_commit, 0) fi; step(me.owns_round_zero = gets_round_zero; learn()) }
    :: atomic { if any_node(is_no_voter_in, 3) any_node(is_no_voter_in, 4) fi; step(target = choice; seal(actor)) }
    :: atomic {
        if any_node(is_to_start, 3) any_node(is_to_start, 4) fi;
        target = choice;
        if
        :: if any_pages(0) any_pages(2) any_pages(4) any_pages(6)
              any_pages(8) any_pages(10) any_pages(12) any_pages(14) fi;
            step(activate())
#if LATE_PAGES
        :: if :: may_hold(0) -> choice = 0 :: may_hold(1) -> choice = 1
              :: may_hold(2) -> choice = 2 :: may_hold(3) -> choice = 3 fi;
            step(late_pages++; seal(actor); serve(late, choice);
                 say("%c sends a page to %c\n", name(choice), name(actor)))
#endif
        :: else -> step(skip)
        fi
    }
#if CRASHERS
    :: atomic { if any_node(crashes_now, 0) any_node(crashes_now, 1) fi; step(restart()) }
#endif
#if LOSES_DISK
    :: d_step {   /* `desired_voters.DesiredVoters.voter_config` names the new process run */
        !readmitted && (lost & voters(newest + 1)) && may_change ->
        newest++; readmitted = newest;
        say("epoch %d readmits the voter\n", newest)
    }
#endif
#ifndef ONLY_AGREEMENT
    :: d_step { chosen[1] -> check_survival(); skip }
#endif
    od
}

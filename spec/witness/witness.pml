/*
 * Raft with a witness, as specified in docs/internals/witness.md. Run it with ./check.
 *
 * Each member is a process that takes one atomic step at a time. No step is ever forced, so the
 * search includes every partition, message loss and pause. In particular, all members may reach
 * the witness while they cannot reach each other.
 *
 * Sets of members are bit masks. Log indexes start at 1. In the inline definitions, `i` is the
 * member that takes the step and `q` is the set of members that it chose.
 */

#define N 4
#define LOG 8
#define NAMES 4

/* Parameters, read from the environment so that one verifier serves every configuration. */
hidden byte MEMBERS;  /* Number of members, including future voters. */
hidden byte VOTERS;   /* Number of initial voters. An even number starts with a record. */
hidden byte TERMS;    /* Highest term. */
hidden byte WRITES;   /* Client writes, in addition to the empty entry of each leader. */
hidden byte SERIALS;  /* Grant and release requests per term and record. */
hidden byte CHANGES;  /* Membership changes, at most 3. */
hidden byte MOVABLE;  /* The set of members that a change may add or remove. */
hidden byte NEUTRAL;  /* 1: a change may keep both the voters and the record. */
hidden byte DELAY;    /* 1: a request may time out and reach the witness later. */
hidden byte RESTART;  /* 1: members may restart. */
hidden byte DELETE;   /* 1: records may be deleted. */
hidden byte ROLLBACK; /* The first record may be rolled back once. Requires CHANGES=0. */
hidden byte WIPE;     /* 1: one member may restart with an empty log. Requires CHANGES=0. */
hidden byte RECOVER;  /* 1: one member may be forced. A change then only replaces a lost record. */
hidden byte WEAKEN;   /* The rule to weaken. */
hidden byte GOAL;     /* The event to report as a violation, to show that it is reachable. */

/* ROLLBACK selects which members may succeed with a request that the lost record would reject. */
#define ANY_MEMBER 1
#define SAW_LOST 2          /* Only a member that saw the lost record. */
#define SAW_LOST_IN_TIME 3  /* The same, and only while the record is older than the lost one. */

/* Values of WEAKEN. */
#define VOTE_IGNORES_GRANT 1
#define EARLY_RELEASE 2
#define EARLY_GRANT 3
#define NO_SERIAL 4
#define UNACCEPTED_GRANT 5
#define GRANT_KEPT 6
#define NO_RULE_5_VOTE 7
#define NO_RULE_5_READ 8
#define NO_RULE_5_COMMIT 9
#define RECORD_KEPT 10
#define MISSING_IS_EMPTY 11
#define NO_SEEN_CHECK 12
#define NO_PROVEN_COMMIT 13
#define CONFIRM_IGNORES_TERM 14
#define HALF_REMOVES_OWN 15
#define BLANK_VOTES 16
#define EARLY_REFILL 17
#define HALF_RENEWS 18
#define RECOVERY_KEEPS_RECORD 19
#define PENDING_ADDITION 20     /* Rule 5 ignores a change that adds a voter, */
#define PENDING_OWN_REMOVAL 21  /* one that removes a voter of the half, */
#define PENDING_RECORD 22       /* or one that changes only the record. */

/* Values of GOAL. */
#define HALF_COMMITS 1
#define HALF_ELECTS 2
#define HALF_READS 3
#define OVERLAP_ELECTS 4      /* A half that intersects the granted half but differs from it. */
#define LATER_ENTRY_ELECTS 5  /* A half that is disjoint from the granted half. */
#define LATE_SUCCESS 6        /* A request succeeds after its sender has given up. */
#define NEW_RECORD_COMMITS 7  /* A half commits under a record that a change introduced. */
#define RECORD_REWRITTEN 8    /* A leader overwrites a rolled-back record. */
#define WITNESS_READS 9       /* A half without a grant confirms a read. */
#define BLANK_REFILLED 10
#define REMOVAL_ELECTS 11     /* A half elects a leader that has not applied a removal. */
#define NEUTRAL_ELECTS 12     /* The same for a change that keeps the voters and the record. */
#define REMOVAL_READS 13      /* A half confirms a read before a removal is applied. */

c_code {
    static int parameter(const char *name) {
        const char *value = getenv(name);
        return value ? atoi(value) : 0;
    }
}

mtype = { follower, candidate, leader, vote, grant };

typedef Member {
    /* Durable state. */
    byte term;
    byte last;
    byte log[LOG];
    /* Volatile state. */
    mtype role = follower;
    byte seen;     /* Position of the newest record seen. Tracked only with ROLLBACK. */
    byte applied;  /* The last applied change. */
    byte half;     /* The votes of a candidate, or the accepted grant of a leader. */
    byte serial;
    byte commit;
    byte match[N]; /* Acknowledged index, or 0 if it precedes the leader's term. */
    /* History: 16 plus the members that could still acknowledge a round when a later leader
     * was elected, or 0 if there is no later leader. */
    byte deposed;
};

typedef Record {
    bit exists;
    byte position;
    byte sender;
    byte grant_term;
    byte grant_half; /* 0 if there is no grant. */
};

typedef Request {
    mtype kind;      /* A release is a grant for the empty set. */
    bit awaited;     /* The sender would still act on the response. */
    byte name;
    byte sender;
    byte position;
    byte half;
    byte last_term;
};

Member m[N];
Record record[NAMES]; /* By name. Name 0 means that there is no witness. */
Request delayed;
byte voters_of[4], name_of[4]; /* The configuration after each change. 0 is the initial one. */
byte writes, changes, names;
bit wiped, recovered;

/* Rollback: the backup, the position that was lost, and the record as if nothing was lost. */
Record backup, intact;
byte lost;

/* History for the properties. */
byte elected;         /* The set of terms that have had a leader. */
byte chosen[LOG];     /* The committed entries. */
byte chosen_in[LOG];  /* The lowest term in which each was committed. */
byte chosen_last;

/* Scratch variables, valid within one d_step. */
hidden Request request;
hidden byte j, k, x, set, ok, holds;

/* An entry is its term and the number of its membership change, or 0. */
#define ENTRY(term, change) ((term) * 4 + (change))
#define TERM_AT(n, index) (m[n].log[index] / 4)
#define CHANGE_AT(n, index) (m[n].log[index] % 4)
#define LAST_TERM(n) TERM_AT(n, m[n].last)
#define IS_BLANK(n) (m[n].last == 0)
/* A member stops when the leader shows it that it has lost acknowledged entries. */
#define FOLLOWS(n, head) (m[n].term <= m[head].term && m[head].match[n] <= m[n].last)
#define LOG_RANK(n) (LAST_TERM(n) * LOG + m[n].last)

/* A position is a term and a serial, in lexicographic order. */
#define POSITION(term, serial) ((term) * 8 + (serial))
#define TERM_OF(position) ((position) / 8)

#define BIT(n) (1 << (n))
#define HAS(s, n) (((s) >> (n)) & 1)
#define SIZE(s) (HAS(s, 0) + HAS(s, 1) + HAS(s, 2) + HAS(s, 3))

/* Member i's view of the configuration. */
#define MY_VOTERS voters_of[m[i].applied]
#define MY_RECORD name_of[m[i].applied]
#define IS_MAJORITY(s) (2 * SIZE((s) & MY_VOTERS) > SIZE(MY_VOTERS))
#define IS_HALF(s) (2 * SIZE(s) == SIZE(MY_VOTERS) && MY_RECORD != 0)
#define COVERS_GRANT(s) (m[i].half != 0 && ((s) & m[i].half) == m[i].half)

/* Sets `result` to the set of members j that satisfy `condition`. */
#define COLLECT(result, condition) \
    result = 0; for (j : 0 .. MEMBERS - 1) { result = result | ((condition) << j) }

/* Sets q to any subset of `from` that includes member i, which `from` must include. */
#define MAYBE(n, from) if :: HAS(from, n) && n != i -> q = q | BIT(n) :: skip fi
#define CHOOSE(from) q = BIT(i); MAYBE(0, from); MAYBE(1, from); MAYBE(2, from); MAYBE(3, from)

/* Spin's `select` ends in a jump, which cannot lead into a d_step. */
#define SELECT(v, from, to) select (v : from .. to); skip

#define WHEN(condition, action) if :: (condition) -> action :: else -> skip fi

/* The verifier prints the asserted expression, so each property has a named variable. */
hidden byte election_safety, log_matching, committed_entries_kept, linearizable_reads;
hidden byte lease_safety, remaining_hold_log, recovery_fences, goal_unreached;
#define CHECK(property, condition) property = (condition); assert(property)
#define REACHED(goal, condition) CHECK(goal_unreached, !(GOAL == goal && (condition)))

/* ---- Raft ---- */

inline stop_awaiting(n) {
    WHEN(delayed.sender == n, delayed.awaited = false)
}

inline step_down(n, new_term) {
    m[n].term = new_term;
    m[n].role = follower;
    m[n].applied = 0; m[n].half = 0; m[n].serial = 0; m[n].commit = 0; m[n].deposed = 0;
    m[n].match[0] = 0; m[n].match[1] = 0; m[n].match[2] = 0; m[n].match[3] = 0;
    stop_awaiting(n)
}

inline append(change) {
    m[i].last++;
    m[i].log[m[i].last] = ENTRY(m[i].term, change);
    m[i].match[i] = m[i].last
}

/* Sets x to the index of member n's unapplied change, or 0. Change numbers grow along a log. */
inline find_unapplied(n) {
    x = 0;
    for (k : 1 .. m[n].last) { WHEN(x == 0 && CHANGE_AT(n, k) > m[n].applied, x = k) }
}

/*
 * Rule 5: whether the half s may elect member n or confirm its reads, after find_unapplied(n).
 * A candidate or a leader has at most one unapplied change.
 */
#define OLD_VOTERS(n) voters_of[m[n].applied]
#define NEW_VOTERS(n) voters_of[CHANGE_AT(n, x)]
#define ADDED(n) (NEW_VOTERS(n) & ~OLD_VOTERS(n))
#define REMOVED(n) (OLD_VOTERS(n) & ~NEW_VOTERS(n))
#define KEEPS_RECORD(n) (name_of[CHANGE_AT(n, x)] == name_of[m[n].applied])
#define MAY_DECIDE(n, s) (x == 0 || (ADDED(n) != 0 -> WEAKEN == PENDING_ADDITION \
    : (REMOVED(n) != 0 -> ((s) & REMOVED(n)) == 0 || WEAKEN == PENDING_OWN_REMOVAL \
    : KEEPS_RECORD(n) || WEAKEN == PENDING_RECORD)))

inline become_leader() {
    printf("%d leads term %d\n", i, m[i].term);
    CHECK(election_safety, !HAS(elected, m[i].term));
    elected = elected | BIT(m[i].term);
    for (k : 1 .. chosen_last) {
        CHECK(committed_entries_kept, chosen_in[k] > m[i].term || m[i].log[k] == chosen[k])
    }
    m[i].role = leader;
    m[i].half = 0;
    stop_awaiting(i);
    append(0)
}

/*
 * Followers have no commit index. Instead, a candidate has applied any of the changes that it
 * could have: at least the second-to-last in its log, and the last only if that is committed.
 * Sets `least` and `most` to these two.
 */
inline applied_range(least, most) {
    least = 0; most = 0; holds = true;
    for (k : 1 .. m[i].last) {
        if
        :: CHANGE_AT(i, k) != 0 ->
            least = most; most = CHANGE_AT(i, k); holds = (m[i].log[k] == chosen[k])
        :: else -> skip
        fi
    }
    WHEN(!holds, most = least);
    WHEN(WEAKEN == NO_PROVEN_COMMIT, least = 0)
}

/* Member i campaigns in term t with the configuration `change`, and the members q vote for it.
 * A campaign with less than a half is omitted: it can only disable steps of other members. */
inline campaign(t, change) {
    if
    :: 2 * SIZE(q) + (name_of[change] != 0) > SIZE(voters_of[change]) ->
        printf("%d campaigns in term %d after change %d with votes %d\n", i, t, change, q);
        for (j : 0 .. MEMBERS - 1) { WHEN(HAS(q, j), step_down(j, t)) }
        m[i].applied = change;
        if
        :: IS_MAJORITY(q) -> become_leader()
        :: else -> m[i].role = candidate; m[i].half = q
        fi
    :: else -> skip
    fi
}

/* Leader i sends member n the first entry that n lacks, and receives the acknowledgment. */
inline replicate(n) {
    step_down(n, m[i].term);
    x = 1;
    do
    :: x <= m[i].last && m[n].log[x] == m[i].log[x] -> x++
    :: else -> break
    od;
    if
    :: x <= m[i].last ->
        printf("%d sends entry %d to %d\n", i, x, n);
        for (k : x .. m[n].last) {
            CHECK(log_matching, TERM_AT(n, k) != TERM_AT(i, k));
            /* As in plain Raft, a deposed leader may overwrite a copy of an entry that a later
             * leader committed without that copy. */
            CHECK(committed_entries_kept, m[n].log[k] != chosen[k] || chosen_in[k] > m[i].term);
            m[n].log[k] = 0
        }
        REACHED(BLANK_REFILLED, x == 1);
        m[n].log[x] = m[i].log[x];
        m[n].last = x;
        WHEN(TERM_AT(i, x) == m[i].term, m[i].match[n] = x)
    :: else -> skip
    fi
}

/* Leader i commits up to `index` if a majority or its granted half has acknowledged it. */
inline commit_to(index) {
    COLLECT(set, m[i].match[j] >= index);
    ok = (TERM_AT(i, index) == m[i].term && (IS_MAJORITY(set) || COVERS_GRANT(set)));
    find_unapplied(i);
    holds = (x == 0 -> MY_VOTERS : voters_of[CHANGE_AT(i, x)]);
    if
    :: ok && !IS_MAJORITY(set) ->
        REACHED(HALF_COMMITS, true);
        REACHED(NEW_RECORD_COMMITS, m[i].applied != 0);
        /* Rule 5. The change may be from an earlier term. */
        WHEN(x != 0 && x < index && WEAKEN != NO_RULE_5_COMMIT, index = x);
        /* Rule 7. */
        WHEN(x != 0 && x <= index && (m[i].half & ~holds) != 0 && WEAKEN != HALF_REMOVES_OWN,
            index = x - 1)
    :: else -> skip
    fi;
    if
    :: ok && index > m[i].commit ->
        printf("%d commits entry %d with %d\n", i, index, set);
        /* After a removal, every majority of the remaining voters has the log. */
        CHECK(remaining_hold_log, x <= m[i].commit || x > index || (MY_VOTERS & ~holds) == 0
            || 2 * SIZE(set & holds) >= SIZE(holds));
        m[i].commit = index;
        for (k : 1 .. index) {
            CHECK(committed_entries_kept, k > chosen_last || chosen[k] == m[i].log[k]);
            WHEN(k > chosen_last || m[i].term < chosen_in[k], chosen_in[k] = m[i].term);
            chosen[k] = m[i].log[k]
        }
        WHEN(index > chosen_last, chosen_last = index);
        COLLECT(set, m[j].role == leader && m[j].term > m[i].term
            && m[j].log[index] != chosen[index]);
        CHECK(committed_entries_kept, set == 0)
    :: else -> skip
    fi
}

inline propose_change(voters, name) {
    changes++;
    voters_of[changes] = voters;
    name_of[changes] = name;
    printf("%d appends change %d: voters %d, record %d\n", i, changes, voters, name_of[changes]);
    append(changes)
}

inline apply_change() {
    find_unapplied(i);
    if
    :: x != 0 && x <= m[i].commit ->
        printf("%d applies change %d\n", i, CHANGE_AT(i, x));
        WHEN(!KEEPS_RECORD(i), m[i].serial = 0);
        WHEN(!KEEPS_RECORD(i) || NEW_VOTERS(i) != MY_VOTERS, m[i].half = 0; stop_awaiting(i));
        m[i].applied = CHANGE_AT(i, x)
    :: else -> skip
    fi
}

/*
 * Checks read index rounds after every step, for every leader n that can start one.
 *
 * Reads: a leader that can complete a round knows of every committed entry.
 *
 * Leases: a new leader restarts all lease timers, so a lease expires early only if another leader
 * confirms a renewal or an expiry with a round that starts after that election. Such a round may
 * collect its acknowledgments at once and complete much later, with another grant or
 * configuration. Terms only grow, so `deposed` holds every acknowledgment that it can get.
 */
#define RECORD_OF(n) record[name_of[m[n].applied]]
/* A leader cannot detect that a later vote was rolled back, so that case is excluded. */
#define WITNESS_CONFIRMS(n, s) (RECORD_OF(n).exists \
    && 2 * SIZE((s) & voters_of[m[n].applied]) == SIZE(voters_of[m[n].applied]) \
    && (TERM_OF(RECORD_OF(n).position) <= m[n].term && TERM_OF(intact.position) <= m[n].term \
        || WEAKEN == CONFIRM_IGNORES_TERM))
#define MAY_READ(n, s) (MAY_DECIDE(n, s) || WEAKEN == NO_RULE_5_READ)
#define CONFIRMS(n, s) (2 * SIZE((s) & voters_of[m[n].applied]) > SIZE(voters_of[m[n].applied]) \
    || m[n].half != 0 && ((s) & m[n].half) == m[n].half && MAY_READ(n, m[n].half) \
    || WITNESS_CONFIRMS(n, s) && MAY_READ(n, s))

inline check_rounds(n) {
    for (n : 0 .. MEMBERS - 1) {
        if
        :: m[n].role == leader ->
            COLLECT(set, FOLLOWS(j, n));
            WHEN(m[n].deposed == 0 && elected >= BIT(m[n].term + 1), m[n].deposed = 16 + set);
            find_unapplied(n);
            if
            :: TERM_AT(n, m[n].commit) == m[n].term ->
                CHECK(linearizable_reads, m[n].commit == chosen_last || !CONFIRMS(n, set));
                CHECK(lease_safety, !CONFIRMS(n, m[n].deposed));
                REACHED(WITNESS_READS, m[n].half == 0 && WITNESS_CONFIRMS(n, set));
                REACHED(REMOVAL_READS, x != 0 && REMOVED(n) != 0 && set == m[n].half
                    && CONFIRMS(n, set));
                REACHED(HALF_READS, set == m[n].half && CONFIRMS(n, set))
            :: else -> skip
            fi
        :: else -> skip
        fi
    }
}

/* ---- The witness ---- */

#define GRANT_ALLOWS(r) (r.grant_half == 0 || (r.grant_half & request.half) != 0 \
    || request.last_term > r.grant_term || WEAKEN == VOTE_IGNORES_GRANT)
#define ACCEPTS_VOTE(r) (GRANT_ALLOWS(r) && (TERM_OF(r.position) < TERM_OF(request.position) \
    || TERM_OF(r.position) == TERM_OF(request.position) && r.sender == request.sender))
#define ACCEPTS_GRANT(r) (request.position > r.position \
    || WEAKEN == NO_SERIAL && TERM_OF(request.position) == TERM_OF(r.position))
#define ACCEPTS(r) (r.exists && (request.kind == vote -> ACCEPTS_VOTE(r) : ACCEPTS_GRANT(r)))
#define TARGET record[request.name]

inline store(r) {
    if
    :: request.kind == grant ->
        r.position = request.position;
        r.grant_half = request.half;
        r.grant_term = (request.half != 0 -> TERM_OF(request.position) : 0)
    :: else -> WHEN(request.position > r.position, r.position = request.position)
    fi;
    r.sender = request.sender
}

inline copy_record(to, from) {
    to.exists = from.exists; to.position = from.position; to.sender = from.sender;
    to.grant_term = from.grant_term; to.grant_half = from.grant_half
}

inline clear_record(r) {
    r.exists = false; r.position = 0; r.sender = 0; r.grant_term = 0; r.grant_half = 0
}

inline set_request(r, kind_, awaited_, name_, sender_, position_, half_, last_term_) {
    r.kind = kind_; r.awaited = awaited_; r.name = name_; r.sender = sender_;
    r.position = position_; r.half = half_; r.last_term = last_term_
}

inline copy_request(to, from) {
    set_request(to, from.kind, from.awaited, from.name, from.sender, from.position, from.half,
        from.last_term)
}

/*
 * Evaluates member i's request and, if i awaits it, delivers the response. A delayed request is
 * evaluated when it arrives, which includes every outcome of a delayed compare-and-swap.
 */
inline evaluate() {
    ok = ACCEPTS(TARGET);
    /* A request that its sender gave up may have passed this check long ago. */
    WHEN(request.kind == vote && request.awaited && TARGET.position < m[i].seen
        && WEAKEN != NO_SEEN_CHECK, ok = false);
    /* Not a rule: excludes the rollbacks that the configuration assumes do not occur. */
    if
    :: ok && lost != 0 && request.awaited && request.half != 0 && !ACCEPTS(intact) ->
        ok = (ROLLBACK == ANY_MEMBER
            || m[i].seen >= lost && (ROLLBACK == SAW_LOST || TARGET.position < lost))
    :: else -> skip
    fi;
    if
    :: ok ->
        printf("record %d accepts from %d: term %d, serial %d (0 is a vote), half %d\n",
            request.name, i, TERM_OF(request.position), request.position % 8, request.half);
        CHECK(recovery_fences, !recovered);
        REACHED(LATE_SUCCESS, !request.awaited);
        REACHED(RECORD_REWRITTEN, request.kind == grant && TARGET.position < lost
            && request.position > lost);
        store(TARGET);
        WHEN(lost != 0 && ACCEPTS(intact), store(intact))
    :: else -> skip
    fi;
    if
    :: ok && request.awaited ->
        WHEN(ROLLBACK && TARGET.position > m[i].seen, m[i].seen = TARGET.position);
        if
        :: request.kind == vote ->
            set = TARGET.grant_half & request.half;
            REACHED(HALF_ELECTS, true);
            REACHED(OVERLAP_ELECTS, set != 0 && set != request.half);
            REACHED(LATER_ENTRY_ELECTS, set == 0 && TARGET.grant_half != 0);
            find_unapplied(i);
            REACHED(REMOVAL_ELECTS, x != 0 && REMOVED(i) != 0);
            REACHED(NEUTRAL_ELECTS, x != 0 && REMOVED(i) == 0);
            become_leader()
        :: else -> m[i].half = request.half
        fi
    :: else -> skip
    fi
}

/* Rules 1 and 5. Sets `ok` if there is a request to send. */
inline request_vote() {
    find_unapplied(i);
    ok = (MAY_DECIDE(i, m[i].half) || WEAKEN == NO_RULE_5_VOTE);
    set_request(request, vote, true, MY_RECORD, i, POSITION(m[i].term, 0), m[i].half, LAST_TERM(i))
}

/* Rules 2 and 3: a grant for the half q, or a release if q is empty. Sets `ok` likewise. */
inline request_grant() {
    COLLECT(set, m[i].match[j] != 0 && m[i].match[j] >= m[i].commit);
    ok = (q == 0 -> (IS_MAJORITY(set) || WEAKEN == EARLY_RELEASE)
        : ((set & q) == q || WEAKEN == EARLY_GRANT));
    if
    :: ok ->
        WHEN(m[i].half != q && WEAKEN != GRANT_KEPT, m[i].half = 0);
        WHEN(delayed.half != q, stop_awaiting(i));
        WHEN(WEAKEN == UNACCEPTED_GRANT, m[i].half = q);
        m[i].serial++;
        set_request(request, grant, true, MY_RECORD, i, POSITION(m[i].term, m[i].serial), q, 0)
    :: else -> skip
    fi
}

/* ---- Processes ---- */

#define IS_LEADER (m[i].role == leader)
#define CAN_PROPOSE (IS_LEADER && HAS(MY_VOTERS, i))
/* Rule 8. */
#define HOLDS_BACK(n) (IS_BLANK(n) && TERM_AT(i, m[i].commit) != m[i].term \
    && WEAKEN != EARLY_REFILL)
#define VOTE_COUNTS(n) (!IS_BLANK(n) || n != i && WEAKEN == BLANK_VOTES)
#define CAN_SEND_TO(n) (n < MEMBERS && n != i && FOLLOWS(n, i) && !HOLDS_BACK(n) \
    && m[i].match[n] < m[i].last)
#define HALF_WITH(n) (BIT(i) | BIT(n))
#define WANTS(n) (IS_LEADER && HAS(MY_VOTERS, i) && HAS(MY_VOTERS, n) && IS_HALF(HALF_WITH(n)))

proctype member(byte i) {
    /* The choices of the current step. They are 0 between steps. */
    byte q, a, b, c;
end:
    do
    :: atomic {
        if
        /* Campaign in any higher term, because the member may have learned of the skipped ones. */
        :: m[i].term < TERMS ->
            SELECT(a, m[i].term + 1, TERMS);
            d_step { applied_range(b, c); skip }
            if :: b = c :: b != c fi;
            d_step {
                COLLECT(c, HAS(voters_of[b], j) && m[j].term < a && LOG_RANK(j) <= LOG_RANK(i)
                    && VOTE_COUNTS(j));
                skip
            }
            if
            :: HAS(c, i) -> CHOOSE(c); d_step { campaign(a, b) }
            :: else
            fi

        :: IS_LEADER && (CAN_SEND_TO(0) || CAN_SEND_TO(1) || CAN_SEND_TO(2) || CAN_SEND_TO(3)) ->
            if
            :: CAN_SEND_TO(0) -> a = 0
            :: CAN_SEND_TO(1) -> a = 1
            :: CAN_SEND_TO(2) -> a = 2
            :: CAN_SEND_TO(3) -> a = 3
            fi;
            d_step { replicate(a) }

        :: IS_LEADER && m[i].commit < m[i].last ->
            SELECT(a, m[i].commit + 1, m[i].last);
            d_step { commit_to(a) }

        :: d_step {
            CAN_PROPOSE && writes < WRITES ->
            printf("%d appends a write\n", i);
            writes++;
            append(0)
        }

        /* A change waits for the previous one and for all inherited entries. */
        :: CAN_PROPOSE && changes < CHANGES && TERM_AT(i, m[i].commit) == m[i].term ->
            d_step { find_unapplied(i); b = x }
            SELECT(a, 0, MEMBERS - 1);
            if
            /* Add or remove a voter, which drops the record (rule 6). */
            :: b == 0 && HAS(MOVABLE, a) && MY_VOTERS != BIT(a) ->
                c = (WEAKEN == RECORD_KEPT -> 1 : 0); q = MY_VOTERS ^ BIT(a)
            /* Add or replace the witness. */
            :: b == 0 && a == 0 && SIZE(MY_VOTERS) % 2 == 0 && names < NAMES - 1 &&
                !(RECOVER && record[MY_RECORD].exists) ->
                /* Rule 9: the leader wants a majority, so it has dropped its grant. */
                WHEN(RECOVER && WEAKEN != HALF_RENEWS, m[i].half = 0);
                names++; record[names].exists = true; c = names; q = MY_VOTERS
            /* Remove the witness. */
            :: b == 0 && a == 0 && MY_RECORD != 0 && !RECOVER -> q = MY_VOTERS
            /* Update a member, or add or remove a learner. */
            :: b == 0 && a == 0 && NEUTRAL -> c = MY_RECORD; q = MY_VOTERS
            :: else
            fi;
            d_step { WHEN(q != 0, propose_change(q, c)) }

        :: d_step { IS_LEADER && m[i].applied < changes -> apply_change() }

        /* Send a request. It is either evaluated at once or replaces the delayed request. */
        :: m[i].role == candidate || IS_LEADER && MY_RECORD != 0 && m[i].serial < SERIALS ->
            if
            :: WANTS(0) -> q = HALF_WITH(0)
            :: WANTS(1) -> q = HALF_WITH(1)
            :: WANTS(2) -> q = HALF_WITH(2)
            :: WANTS(3) -> q = HALF_WITH(3)
            :: skip /* A vote or a release. */
            fi;
            if :: DELAY -> a = true :: skip fi;
            d_step {
                if :: IS_LEADER -> request_grant() :: else -> request_vote() fi;
                if
                :: ok && a -> copy_request(delayed, request)
                :: ok && !a -> evaluate()
                :: else -> skip
                fi
            }

        /* The delayed request arrives, and the response may be lost. It stays in the network only
         * if a rollback could make a duplicate succeed. */
        :: delayed.kind != 0 && delayed.sender == i ->
            if :: delayed.awaited -> a = true :: skip fi;
            d_step {
                copy_request(request, delayed);
                request.awaited = a;
                WHEN(!ROLLBACK, set_request(delayed, 0, false, 0, 0, 0, 0, 0));
                evaluate()
            }

        /* Probe. Without a rollback, a probe can only disable steps. */
        :: d_step {
            ROLLBACK && record[1].position > m[i].seen ->
            printf("%d probes\n", i);
            m[i].seen = record[1].position;
            WHEN(TERM_OF(m[i].seen) > m[i].term, step_down(i, TERM_OF(m[i].seen)))
        }

        :: d_step {
            RESTART && (m[i].role != follower || m[i].seen != 0) ->
            printf("%d restarts\n", i);
            step_down(i, m[i].term);
            m[i].seen = 0
        }

        :: d_step {
            WIPE && !wiped ->
            printf("%d restarts with an empty log\n", i);
            wiped = true;
            step_down(i, 1);
            for (k : 1 .. m[i].last) { m[i].log[k] = 0 }
            m[i].last = 0
        }

        /* Rule 9. The member leaves for good, and the records that it knows accept nothing. */
        :: d_step {
            RECOVER && !recovered ->
            printf("%d is forced into a new cluster\n", i);
            recovered = true;
            step_down(i, TERMS + 1);
            for (k : 1 .. m[i].last) {
                x = name_of[CHANGE_AT(i, k)];
                WHEN(WEAKEN != RECOVERY_KEEPS_RECORD, clear_record(record[x]))
            }
            skip
        }
        fi;
        d_step { check_rounds(a); q = 0; a = 0; b = 0; c = 0 }
    }
    od
}

inline delete(n) {
    printf("record %d is deleted\n", n);
    clear_record(record[n]);
    record[n].exists = (WEAKEN == MISSING_IS_EMPTY)
}

proctype operator() {
end:
    do
    :: d_step { DELETE && record[1].exists -> delete(1) }
    :: d_step { DELETE && record[2].exists -> delete(2) }
    :: d_step { DELETE && record[3].exists -> delete(3) }
    :: d_step {
        ROLLBACK && lost == 0 && !backup.exists ->
        printf("the record is backed up\n");
        copy_record(backup, record[1])
    }
    :: d_step {
        backup.exists && backup.position < record[1].position ->
        printf("the record is rolled back\n");
        lost = record[1].position;
        copy_record(intact, record[1]);
        copy_record(record[1], backup);
        clear_record(backup)
    }
    od
}

/* Member 0 leads term 1, and every member has its first entry. */
init {
    atomic {
        c_code {
            MEMBERS = parameter("MEMBERS"); VOTERS = parameter("VOTERS");
            TERMS = parameter("TERMS"); WRITES = parameter("WRITES");
            SERIALS = parameter("SERIALS"); CHANGES = parameter("CHANGES");
            MOVABLE = parameter("MOVABLE"); DELAY = parameter("DELAY");
            RESTART = parameter("RESTART"); DELETE = parameter("DELETE");
            ROLLBACK = parameter("ROLLBACK"); WEAKEN = parameter("WEAKEN");
            WIPE = parameter("WIPE"); RECOVER = parameter("RECOVER");
            NEUTRAL = parameter("NEUTRAL"); GOAL = parameter("GOAL");
        };
        d_step {
            WHEN(MEMBERS == 0, MEMBERS = VOTERS);
            assert(VOTERS >= 1 && MEMBERS <= N && TERMS + WRITES + CHANGES < LOG);
            assert(SERIALS < 8 && CHANGES < 4 && !((ROLLBACK || WIPE) && CHANGES));
            voters_of[0] = BIT(VOTERS) - 1;
            names = (VOTERS % 2 == 0 || WEAKEN == RECORD_KEPT);
            name_of[0] = names;
            record[1].exists = names;
            for (j : 0 .. MEMBERS - 1) {
                m[j].term = 1; m[j].last = 1; m[j].log[1] = ENTRY(1, 0); m[0].match[j] = 1
            }
            m[0].role = leader; m[0].commit = 1;
            elected = BIT(1); chosen[1] = ENTRY(1, 0); chosen_in[1] = 1; chosen_last = 1
        }
        run operator();
        run member(0);
        WHEN(MEMBERS > 1, run member(1));
        WHEN(MEMBERS > 2, run member(2));
        WHEN(MEMBERS > 3, run member(3))
    }
}

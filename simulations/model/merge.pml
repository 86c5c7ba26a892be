/* A Promela model of when a table of values is discarded, with two nodes with disks. After a recovery, either
   node may claim the slot alone, and may restart knowing only the commits from before its last change.
   Invariant: a table that would replace another one has all of its acknowledged writes.

   -DWITHOUT_x disables one rule; the check must then fail. */
#define CLAIMS 3
#define CHANGES 5

#define BIT(index) (1 << (index))

/* A table is the set of its changes, the ones that it knows to be committed, and those that its disk knows to be. It
   also has the epoch that last took it over, and a bit for each epoch that began with an unclean failover. */
byte table[2], committed[2], saved_committed[2], taken_over[2], unclean[2];
/* The latest replica set that a node knows: a bit for each of its nodes. */
byte set_nodes[2];
/* A follower's table before it last replicated. */
byte unsynced_from[2];
byte promised[2];
/* Whether an owner's set has an empty change, and whether that is committed. */
bit owns[2], is_proposed[2], is_confirmed[2];
byte epochs, changes, writes, acknowledged;

#ifdef WITHOUT_UNCLEAN_MARK
#define HAS_EVIDENCE(one, other) true
#else
#define HAS_EVIDENCE(one, other) !(unclean[one] & ~unclean[other])
#endif
#define REPLACES(one, other) (taken_over[one] > taken_over[other] && HAS_EVIDENCE(one, other) && !(committed[other] & ~table[one]))
#ifdef WITHOUT_CONFIRMATION
#define IS_CONFIRMED true
#else
#define IS_CONFIRMED is_confirmed[node]
#endif
#define OTHER (1 - node)
#define IS_REPLICATED (set_nodes[node] != 3 || promised[OTHER] == promised[node] && table[OTHER] == table[node])

inline choose_set(nodes) {
  set_nodes[node] = nodes; is_proposed[node] = 0; is_confirmed[node] = 0
}

/* The owner pulls the other node's table, which then follows it in a new replica set. */
inline join() {
  if
  :: REPLACES(OTHER, node) -> table[node] = table[OTHER]; committed[node] = committed[OTHER]
  :: REPLACES(node, OTHER)
  :: else -> table[node] = table[node] | table[OTHER]; committed[node] = committed[node] | committed[OTHER]
  fi;
  unclean[node] = unclean[node] | unclean[OTHER]; taken_over[node] = promised[node]; saved_committed[node] = committed[node];
  promised[OTHER] = promised[node]; owns[OTHER] = 0; choose_set(3);
  set_nodes[OTHER] = 3; replicate()
}

inline replicate() {
  unsynced_from[OTHER] = (taken_over[OTHER] == taken_over[node] -> table[OTHER] & table[node] : table[node]);
  table[OTHER] = table[node]; taken_over[OTHER] = taken_over[node]; unclean[OTHER] = unclean[node];
  committed[OTHER] = committed[node]; saved_committed[OTHER] = committed[node]
}

#define ANY_NODE if :: node = 0 :: node = 1 fi
#define KEEPS_WRITES(one, other) assert(!REPLACES(one, other) || !(acknowledged & table[other] & ~table[one]))
#define DONE KEEPS_WRITES(0, 1); KEEPS_WRITES(1, 0); node = 0

active proctype cluster() {
  byte node;
  d_step { epochs = 1; promised[0] = 1; owns[0] = 1; join(); is_confirmed[0] = 1 }
end:
  do
  :: atomic { /* A claim, alone or with the other node. It is unclean unless a replica of the latest set responds. */
       epochs < CLAIMS -> ANY_NODE; epochs++; promised[node] = epochs; owns[node] = 1;
       if
       :: d_step { join(); DONE }
       :: d_step {
            if :: !(set_nodes[node] & BIT(node)) -> unclean[node] = unclean[node] | BIT(epochs) :: else fi;
            taken_over[node] = epochs; choose_set(BIT(node)); DONE
          }
       fi
     }
  :: atomic { /* An owner continues alone. Its follower learns that, or doesn't. */
       ANY_NODE;
       if
       :: owns[node] && set_nodes[node] == 3 ->
          choose_set(BIT(node));
          if :: set_nodes[OTHER] = BIT(node) :: skip fi
       :: else
       fi; DONE
     }
  :: atomic { /* An owner appends a write, or first the empty change that a new set must commit before it acknowledges. */
       changes < CHANGES -> ANY_NODE;
       d_step {
         if
         :: owns[node] && (IS_CONFIRMED || !is_proposed[node] && table[node] == committed[node]) ->
            if :: IS_CONFIRMED -> writes = writes | BIT(changes) :: else -> is_proposed[node] = 1 fi;
            saved_committed[node] = committed[node]; table[node] = table[node] | BIT(changes); changes++
         :: else
         fi; DONE
       }
     }
  :: atomic { ANY_NODE; d_step { if :: owns[node] && set_nodes[node] == 3 && promised[OTHER] == promised[node] -> replicate() :: else fi; DONE } }
  :: atomic {
       ANY_NODE;
       d_step {
         if
         :: owns[node] && IS_REPLICATED && table[node] != committed[node] ->
            committed[node] = table[node]; is_confirmed[node] = is_confirmed[node] || is_proposed[node];
            if :: IS_CONFIRMED -> acknowledged = acknowledged | table[node] & writes :: else fi
         :: else
         fi; DONE
       }
     }
  :: atomic { ANY_NODE; d_step { owns[node] = 0; committed[node] = saved_committed[node]; DONE } }
  :: atomic { /* A follower crashes before its sync, and so no longer counts as a replica. */
       ANY_NODE;
       d_step {
         if
         :: owns[OTHER] && promised[OTHER] == promised[node] ->
            table[node] = unsynced_from[node]; committed[node] = committed[node] & table[node];
            saved_committed[node] = committed[node]; set_nodes[node] = set_nodes[node] & ~BIT(node)
         :: else
         fi; DONE
       }
     }
  od
}

/* A Promela model of the replication of one slot's values, with partition = "majority", five nodes and a replication
   factor of 2. Any node may claim at any time, and any message may be lost, so this covers partitions and pauses.
   Invariant: each acknowledged history extends the previously acknowledged one.
   One node without a replica may restart, and forget its promise and the replica set. With -DDISKS, any one node may
   instead restart with its votes, and with all of its table or without the last write.
   Not modelled: membership changes (see membership.pml), leases (see lease.pml), the reply cache.

   -DWITHOUT_x disables one rule; the check must then fail. */
#define NODES 5
#ifndef EPOCHS
#define EPOCHS 2
#endif
#define SETS 3
#define WRITES 2

#define BIT(node) (1 << (node))
#define COUNT(mask) (((mask) & 1) + ((mask) >> 1 & 1) + ((mask) >> 2 & 1) + ((mask) >> 3 & 1) + ((mask) >> 4 & 1))
#ifdef WITHOUT_JOINING
#define IS_MAJORITY(mask) (2 * COUNT(mask) > NODES)
#else
#define IS_MAJORITY(mask) (2 * COUNT((mask) & (voter == JOINING -> 15 : 31)) > NODES)
#endif

/* A table is the list of its writes, two bits each, and the epoch that last took it over. */
byte promised[NODES], table[NODES], length[NODES], taken_over[NODES];
/* Replica sets are numbered from 1, in the order of their creation. `known` is the latest one that a node has registered. */
byte set_nodes[SETS + 1], set_epoch[SETS + 1], known[NODES];
/* For each owner: its follower, and whether a majority has registered the two as a replica set. */
bit owns[NODES], is_registered[NODES];
byte follower[NODES];
byte epochs, sets, writes, acknowledged, acknowledged_length;
/* The state of node 4: it has never restarted, has restarted and is joining, or has rejoined. */
mtype = { RUNNING, JOINING, JOINED };
mtype voter = RUNNING;
/* With disks: whether a node has restarted, and the sets whose last write it may have lost, as a bit for each. */
bit has_restarted;
byte incomplete_sets, incomplete_node;
hidden byte i, best, latest, informed;

#define IS_LATER_SET(one, other) (set_epoch[one] * 8 + one > set_epoch[other] * 8 + other)
#define IS_LATER_TABLE(one, other) (taken_over[one] * 8 + length[one] > taken_over[other] * 8 + length[other])
#define HAS_TABLE_OF(node, owner) (taken_over[node] == promised[owner] && length[node] == length[owner])

inline promise(node, epoch) {
  if
  :: epoch > promised[node] -> promised[node] = epoch; owns[node] = 0; is_registered[node] = 0; follower[node] = 0
  :: else
  fi
}

inline copy(to, from) {
  table[to] = table[from]; length[to] = length[from]; taken_over[to] = taken_over[from]
}

/* The nodes in `reached` respond to the claimant. It serves only if those that know a replica set are a majority, and
   one of the responding nodes is in the latest set. */
inline claim() {
  epochs++; best = node; latest = 0; informed = 0;
  for (i : 0 .. NODES - 1) {
    if
    :: reached & BIT(i) ->
       promise(i, epochs);
#ifndef WITHOUT_KNOWING
       if :: known[i] -> informed = informed | BIT(i) :: else fi;
#else
       informed = informed | BIT(i);
#endif
       if :: IS_LATER_TABLE(i, best) -> best = i :: else fi;
       if :: IS_LATER_SET(known[i], latest) -> latest = known[i] :: else fi
    :: else
    fi
  }
  if
#ifndef WITHOUT_WAITING
  :: !(set_nodes[latest] & reached & (incomplete_sets & BIT(latest) -> ~incomplete_node : 31)) && set_nodes[latest] & ~reached
#endif
  :: !IS_MAJORITY(informed)
  :: else -> copy(node, best); taken_over[node] = epochs; owns[node] = 1
  fi
}

/* The owner chooses `other` as its follower, and the nodes in `reached` register the new replica set. */
inline register_set() {
  sets++; set_nodes[sets] = BIT(node) | BIT(other); set_epoch[sets] = promised[node]; follower[node] = other;
  for (i : 0 .. NODES - 1) {
    if
    :: reached & BIT(i) && promised[i] <= promised[node] -> promise(i, promised[node]); known[i] = sets
    :: else -> reached = reached & ~BIT(i)
    fi
  }
#ifdef WITHOUT_MAJORITY
  is_registered[node] = 1
#else
  is_registered[node] = IS_MAJORITY(reached)
#endif
}

#define AN_OWNER if :: owns[0] -> node = 0 :: owns[1] -> node = 1 :: owns[2] -> node = 2 :: owns[3] -> node = 3 fi
#ifdef WITHOUT_COPY
#define MAY_FOLLOW true
#else
#define MAY_FOLLOW HAS_TABLE_OF(other, node)
#endif
#define THREE_WITH_NODE if WITH(7) WITH(11) WITH(13) WITH(14) WITH(19) WITH(21) WITH(22) WITH(25) WITH(26) WITH(28) fi
#define WITH(mask) :: mask & BIT(node) -> reached = mask
/* Node 4 only votes: another node with a table would only enlarge the state space. */
#define ANY(name) if :: name = 0 :: name = 1 :: name = 2 :: name = 3 fi
#define DONE node = 0; other = 0; reached = 0

active proctype cluster() {
  byte node, other, reached;
  d_step { /* Node 0 owns the slot, and node 1 is its follower. */
    epochs = 1; reached = 31; other = 1; promised[0] = 1; owns[0] = 1; taken_over[0] = 1; taken_over[1] = 1;
    register_set(); DONE
  }
end:
  do
  :: atomic {
       epochs < EPOCHS -> ANY(node); THREE_WITH_NODE;
       d_step { claim(); DONE }
     }
#ifdef DISKS
  :: atomic { /* A restarted node is no replica of a registered set until that is replaced. */
       !has_restarted -> has_restarted = 1; ANY(node);
       if
       :: skip
       :: length[node] > 0 -> length[node]--; table[node] = table[node] % (1 << 2 * length[node]);
#ifndef WITHOUT_COMPLETE_DISK
          incomplete_node = BIT(node); incomplete_sets = BIT(sets + 1) - 1
#endif
#ifdef WITHOUT_STORED_VOTES
       :: promised[node] = 1; known[node] = 1
#endif
       fi;
       d_step {
         for (i : 0 .. 3) { if :: follower[i] == node || i == node -> is_registered[i] = 0 :: else fi }
         owns[node] = 0; DONE
       }
     }
#else
  :: d_step { voter == RUNNING -> voter = JOINING; promised[4] = 0; known[4] = 0 }
  :: atomic { /* A node joins by catching up with a majority of the others: all but one. */
       voter == JOINING -> ANY(other);
       d_step {
         for (i : 0 .. 3) { if :: i != other -> promise(4, promised[i]) :: else fi }
         voter = JOINED; DONE
       }
     }
#endif
  :: atomic { /* A node replicates the owner's table, from a snapshot or from the log. */
       AN_OWNER; ANY(other);
       d_step {
         if :: promised[other] <= promised[node] -> promise(other, promised[node]); copy(other, node) :: else fi;
         DONE
       }
     }
  :: atomic {
       sets < SETS && (owns[0] || owns[1] || owns[2] || owns[3]) -> AN_OWNER; ANY(other);
       if
       :: other != node && MAY_FOLLOW ->
          if :: THREE_WITH_NODE :: reached = BIT(node) | BIT(other) fi;
          d_step { register_set(); DONE }
       :: else -> DONE
       fi
     }
  :: atomic {
       AN_OWNER;
       d_step {
         if
         :: writes < WRITES && is_registered[node] -> writes++; table[node] = table[node] | writes << 2 * length[node]; length[node]++
         :: else
         fi; DONE
       }
     }
  :: atomic { /* The owner acknowledges writes or serves reads, while its follower has the table and has promised no higher epoch. */
       AN_OWNER;
       d_step {
         if
         :: is_registered[node] && promised[follower[node]] == promised[node] && HAS_TABLE_OF(follower[node], node) ->
            assert(table[node] % (1 << 2 * acknowledged_length) == acknowledged);
            acknowledged = table[node]; acknowledged_length = length[node]
         :: else
         fi; DONE
       }
     }
  od
}

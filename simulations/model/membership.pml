/* A Promela model of changes of the membership, with partition = "majority" and three nodes with disks. Any nodes may
   be present for each other at any time, and may propose any of them as the next member set.
   Invariant: two sides of a partition never both have a quorum.
   Nodes may restart at any time. One may lose its disk, unless it has ever been the only member.

   -DWITHOUT_x disables one rule; the check must then fail. */
#define NODES 3
#define ALL 7
#define SETS 3

#define BIT(index) (1 << (index))
#define COUNT(mask) (((mask) & 1) + ((mask) >> 1 & 1) + ((mask) >> 2 & 1))

/* Member sets are numbered in the order of their creation. A node's `known` and `saved` have a bit for each. */
byte names[SETS], version[SETS], sets;
byte known[NODES], committed[NODES], saved[NODES], saved_committed[NODES];
byte wiped;
hidden byte i, j, merged, merged_committed, voters, stored, latest, rivals, has_quorum, first_has_quorum, is_accepted;

/* Merges the memberships of these nodes, and decides whether they may serve. */
inline count(present) {
  merged = 0; merged_committed = 0; voters = 0;
  for (i : 0 .. NODES - 1) {
    if
    :: present & BIT(i) && known[i] ->
       voters = voters | BIT(i); merged = merged | known[i];
       merged_committed = (committed[i] > merged_committed -> committed[i] : merged_committed)
    :: else
    fi
  }
#ifdef WITHOUT_REMEMBERING
  voters = present;
#endif
#ifdef WITHOUT_BOOTSTRAP_EXPECT
  has_quorum = 1;
#else
  has_quorum = merged || present == ALL;
#endif
  latest = 0; rivals = 0;
  for (j : 0 .. SETS - 1) {
    if
    :: merged & BIT(j) && version[j] >= merged_committed ->
       has_quorum = has_quorum && (2 * COUNT(names[j] & voters) > COUNT(names[j]) || !(names[j] & ~present));
       if
       :: version[j] > version[latest] -> latest = j; rivals = 0
       :: version[j] == version[latest] && j != latest -> rivals = 1
       :: else
       fi
    :: else -> merged = merged & ~BIT(j)
    fi
  }
}

/* Whether the latest set may replace the others: all present voters know it, and a majority of each set has stored it. */
inline check_accepted() {
  is_accepted = !rivals; stored = 0;
  for (i : 0 .. NODES - 1) {
    if
    :: voters & BIT(i) ->
#ifndef WITHOUT_JOINT_MAJORITY
       is_accepted = is_accepted && known[i] & BIT(latest);
#endif
       if :: !(known[i] & ~saved[i]) -> stored = stored | BIT(i) :: else fi
    :: else
    fi
  }
#ifndef WITHOUT_STORING
  for (j : 0 .. SETS - 1) {
    is_accepted = is_accepted && (stored == voters || !(merged & BIT(j)) || 2 * COUNT(names[j] & stored) > COUNT(names[j]))
  }
#endif
}

inline check_sides(side) {
  count(side); first_has_quorum = has_quorum;
  count((ALL & ~side)); assert(!(first_has_quorum && has_quorum))
}

#define ANY_NODE if :: node = 0 :: node = 1 :: node = 2 fi
#define ANY_NODES(name) if :: name = 1 :: name = 2 :: name = 3 :: name = 4 :: name = 5 :: name = 6 :: name = 7 fi
#define DONE check_sides(1); check_sides(2); check_sides(4); node = 0; side = 0; next = 0

active proctype cluster() {
  byte node, side, next;
  d_step {
    names[0] = ALL; version[0] = 1; sets = 1;
    for (i : 0 .. NODES - 1) { known[i] = 1; saved[i] = 1; committed[i] = 1; saved_committed[i] = 1 }
    DONE
  }
end:
  do
  :: atomic { /* A node with a quorum adopts the sets of the present nodes, and then proposes `next` or commits. */
       ANY_NODE; ANY_NODES(side); if :: ANY_NODES(next) :: skip fi;
       d_step {
         count(side);
         if
         :: side & BIT(node) && has_quorum && merged ->
            known[node] = merged; committed[node] = merged_committed; voters = voters | BIT(node);
            check_accepted();
            if
            :: next && next != wiped && sets < SETS ->
               names[sets] = next; version[sets] = version[latest] + 1; known[node] = merged | BIT(sets); sets++
            :: !next && is_accepted -> known[node] = BIT(latest); committed[node] = version[latest]
            :: else
            fi
         :: else
         fi; DONE
       }
     }
  :: atomic { ANY_NODE; d_step { saved[node] = known[node]; saved_committed[node] = committed[node]; DONE } }
  :: atomic { ANY_NODE; d_step { known[node] = saved[node]; committed[node] = saved_committed[node]; DONE } }
  :: atomic {
       !wiped -> ANY_NODE;
       d_step {
         if
         :: names[1] != BIT(node) && names[2] != BIT(node) ->
            wiped = BIT(node); known[node] = 0; committed[node] = 0; saved[node] = 0; saved_committed[node] = 0
         :: else
         fi; DONE
       }
     }
  od
}

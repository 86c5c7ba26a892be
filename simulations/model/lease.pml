/* A Promela model of a node lease: an owner of two slots, and a grantor that is their only other replica. A rival may
   get the grantor's promise for a slot at any time, without the owner's knowledge. The owner may win the second slot
   without the grantor. Requests and grants may be lost, delayed, duplicated and reordered. The grantor may restart once,
   with its stored votes. Time passes in steps, equally fast on all nodes.
   Invariant: the owner serves no read of a slot that the rival may have written.
   Not modelled: several grantors, replica sets (see values.pml), stalls, which only end a lease early.

   -DWITHOUT_x disables one rule; the check must then fail. */
#define SLOTS 2
#define REQUESTS 3
/* The duration of a lease, in steps. Ages stop at this number. */
#define LEASE 2
#define BIT(slot) (1 << (slot))

/* The owner: its slots, and for each one the first request that has listed it; 0 = none. */
byte owned = 1, listed_from[SLOTS];
/* Its requests are numbered from 1. Each has its slots (none in a renewal), its age, and the grantor's run. */
byte requests, list[REQUESTS + 1], age[REQUESTS + 1], sent_to[REQUESTS + 1];
/* Its lease: the confirmed list, that list's generation, and the age of the last request that confirms it. */
byte confirmed, confirmed_generation, confirmed_age = LEASE, known_run;
/* The grantor: the slots that it has promised to the rival and to the owner, and the age of its last grant. */
byte to_rival, to_owner = 1, generation, incarnation, grant_age = LEASE;
/* Its latest grant for each request. */
bit is_granted[REQUESTS + 1];
byte granted_generation[REQUESTS + 1], rejected[REQUESTS + 1];
/* The rival: for each slot that was promised to it, the steps until it may write. */
byte wait[SLOTS];
hidden byte i;

#define ANY_SLOT if :: slot = 0 :: slot = 1 fi
#define ANY_REQUEST if :: number = 1 :: number = 2 :: number = 3 fi
#ifdef WITHOUT_LISTING
#define IS_LISTED(slot) (confirmed > 0)
#else
#define IS_LISTED(slot) (listed_from[slot] > 0 && listed_from[slot] <= confirmed)
#endif
#ifdef WITHOUT_GENERATION
#define IS_UNCHANGED(number) true
#else
#define IS_UNCHANGED(number) (granted_generation[number] == confirmed_generation)
#endif
#ifdef WITHOUT_INCARNATION
#define IS_FROM_KNOWN_RUN(number) true
#else
#define IS_FROM_KNOWN_RUN(number) (sent_to[number] == known_run)
#endif
#ifdef WITHOUT_AGE_OF_REQUEST
#define AGE(number) 0
#else
#define AGE(number) age[number]
#endif

inline grow(value) {
  if :: value < LEASE -> value++ :: else fi
}

inline request(slots) {
  requests++; list[requests] = slots; sent_to[requests] = known_run;
  for (i : 0 .. SLOTS - 1) {
    if :: list[requests] & BIT(i) && !listed_from[i] -> listed_from[i] = requests :: else fi
  }
  skip
}

inline grant() {
  rejected[number] = list[number] & to_rival;
  if
  :: list[number] & ~to_rival & ~to_owner -> to_owner = to_owner | list[number] & ~to_rival; generation++
  :: else
  fi;
  is_granted[number] = 1; granted_generation[number] = generation; grant_age = 0
}

inline receive_grant() {
#ifndef WITHOUT_REJECTION
  owned = owned & ~rejected[number];
#endif
  if
  :: list[number] && number > confirmed ->
     confirmed = number; confirmed_generation = granted_generation[number]; confirmed_age = AGE(number)
  :: else
  fi;
  if :: confirmed && IS_UNCHANGED(number) && AGE(number) < confirmed_age -> confirmed_age = AGE(number) :: else fi
}

active proctype cluster() {
  byte slot, number;
  bit has_won;
end:
  do
  :: d_step { /* Time passes. */
       for (i : 1 .. requests) { grow(age[i]) }
       for (i : 0 .. SLOTS - 1) { if :: wait[i] > 0 -> wait[i]-- :: else fi }
       grow(confirmed_age); grow(grant_age)
     }
  :: d_step { !has_won -> has_won = 1; owned = owned | BIT(1) }
  :: d_step { requests < REQUESTS && owned -> request(owned) }
  :: d_step { requests < REQUESTS -> request(0) }
  :: atomic {
       ANY_REQUEST;
       d_step { if :: number <= requests && sent_to[number] == incarnation -> grant() :: else fi; number = 0 }
     }
  :: atomic {
       ANY_REQUEST;
       d_step { if :: is_granted[number] && IS_FROM_KNOWN_RUN(number) -> receive_grant() :: else fi; number = 0 }
     }
  :: atomic { /* With its promise, the grantor reports how long its last grant lasts. */
       ANY_SLOT;
       d_step {
         if
         :: !(to_rival & BIT(slot)) ->
            to_rival = to_rival | BIT(slot); to_owner = to_owner & ~BIT(slot); generation++;
#ifndef WITHOUT_WAITING
            wait[slot] = LEASE - grant_age
#endif
         :: else
         fi; slot = 0
       }
     }
  :: d_step { /* A restarted grantor assumes that its last run has just granted a lease. */
       !incarnation -> incarnation = 1; generation = 0;
#ifdef WITHOUT_RESTART_WAIT
       grant_age = LEASE
#else
       grant_age = 0
#endif
     }
  :: d_step { /* The owner learns of the restart. Each incarnation has its own lease. */
       known_run != incarnation -> known_run = incarnation;
#ifndef WITHOUT_INCARNATION
       confirmed = 0; confirmed_generation = 0; confirmed_age = LEASE
#endif
     }
  :: d_step { /* The owner serves reads. */
       for (i : 0 .. SLOTS - 1) {
         assert(!(owned & BIT(i) && IS_LISTED(i) && confirmed_age < LEASE && to_rival & BIT(i) && wait[i] == 0))
       }
       skip
     }
  od
}

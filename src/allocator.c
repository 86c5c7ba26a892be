// Has the allocator give freed pages back to the system at once.
//
// By default it waits 10 ms, but has no timer: a thread gives them back only when it next frees pages nearby. Until
// then no other thread can use them, so what one crowd of clients has left adds to what the next one takes, and a node
// outgrows `memory_max`. The crate `mimalloc` has no function for options. `MIMALLOC_PURGE_DELAY` overrides this.
#include <mimalloc.h>

__attribute__((constructor)) static void purge_at_once(void) { mi_option_set_default(mi_option_purge_delay, 0); }

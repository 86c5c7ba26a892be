// The hash of long Lua strings, which build.rs adds to Lua. It must be about as fast as a copy, because a script that
// appends to a string in a loop hashes the whole string each time.
#include <stddef.h>
#include <stdint.h>
#include <string.h>

// Four independent hash states, which the CPU can update in parallel.
typedef struct { uint64_t a, b, c, d; } Lanes;

// Two different states stay different after the same word. The factor is 2^64 divided by the golden ratio.
static inline uint64_t mix(uint64_t state, uint64_t word) {
    state = (state ^ word) * 0x9e3779b97f4a7c15u;
    return state ^ (state >> 32);
}

static inline Lanes add_block(Lanes lanes, const char *bytes) {
    Lanes block;
    memcpy(&block, bytes, sizeof block);
    return (Lanes){mix(lanes.a, block.a), mix(lanes.b, block.b), mix(lanes.c, block.c), mix(lanes.d, block.d)};
}

// Returns 0 for a string of less than 32 bytes, which Lua's own hash covers completely.
unsigned orbweb_string_hash(const char *bytes, size_t length) {
    if (length < sizeof(Lanes)) return 0;
    // The last block may overlap the previous one.
    const char *last = bytes + length - sizeof(Lanes);
    Lanes lanes = {1, 2, 3, 4};
    for (; bytes < last; bytes += sizeof(Lanes)) lanes = add_block(lanes, bytes);
    lanes = add_block(lanes, last);
    return (unsigned)mix(mix(mix(mix(0, lanes.a), lanes.b), lanes.c), lanes.d);
}

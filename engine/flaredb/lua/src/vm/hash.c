/* The hash of long Lua strings. It reads every byte, eight at a time. */

#include <stddef.h>
#include <stdint.h>
#include <string.h>

static uint64_t mix(uint64_t value) {
    value *= 0x9e3779b97f4a7c15u;
    return value ^ (value >> 32);
}

/* `len` must be at least 8. */
unsigned int flaredb_hash(const char *bytes, size_t len) {
    uint64_t hash = len, word;
    for (size_t at = 0; at + 8 < len; at += 8) {
        memcpy(&word, bytes + at, 8);
        hash = mix(hash ^ word);
    }
    memcpy(&word, bytes + len - 8, 8);
    return (unsigned int)mix(mix(hash ^ word));
}

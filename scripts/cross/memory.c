// Replaces the `memcmp`, `memmove` and `memset` families of Zig's musl in the static Linux programs.
//
// Zig 0.15's `memcmp` compares one byte at a time, and the chunk index compares keys constantly. On x86-64, Zig also
// copies without the processor's string instructions, and its `memset` has a high startup cost. This file can be
// deleted once Zig's functions are as fast as glibc's.
// No function accesses a byte outside the given ranges: a tail is handled as a block that overlaps the previous block.

#include <stddef.h>
#include <stdint.h>

typedef unsigned char byte;
typedef uint32_t bytes4 __attribute__((aligned(1), may_alias));
typedef uint64_t bytes8 __attribute__((aligned(1), may_alias));
typedef uint64_t bytes16 __attribute__((vector_size(16), aligned(1), may_alias));
typedef uint64_t bytes32 __attribute__((vector_size(32), aligned(1), may_alias));
typedef uint64_t bytes64 __attribute__((vector_size(64), aligned(1), may_alias));

#define AT(type, address) (*(type *)(address))

// Orders two little-endian words by their first byte that differs.
static inline int order(uint64_t left, uint64_t right) {
    left = __builtin_bswap64(left);
    right = __builtin_bswap64(right);
    return (left > right) - (left < right);
}

int memcmp(const void *first, const void *second, size_t count) {
    const byte *left = first;
    const byte *right = second;
    size_t at = 0;
    if (count < 8) {
        for (; at < count; at++) {
            if (left[at] != right[at]) return left[at] - right[at];
        }
        return 0;
    }
    for (; count - at > 64; at += 64) {
        if (__builtin_reduce_or(AT(bytes64, left + at) ^ AT(bytes64, right + at))) break;
    }
    for (; count - at > 8; at += 8) {
        uint64_t word = AT(bytes8, left + at);
        if (word != AT(bytes8, right + at)) return order(word, AT(bytes8, right + at));
    }
    return order(AT(bytes8, left + count - 8), AT(bytes8, right + count - 8));
}

int bcmp(const void *, const void *, size_t) __attribute__((alias("memcmp")));

#ifdef __x86_64__

// Below this many bytes, a plain loop is faster than `rep movsb` or `rep stosb`, which have a startup cost.
enum { STRING_INSTRUCTION_BYTES = 1024 };

// Moves `count` bytes, where `count` is one to two times the size of `type`. The first and last blocks are both read
// before either is written, so the ranges may overlap.
#define MOVE_ENDS(type)                                    \
    do {                                                   \
        type head = AT(type, from);                        \
        type tail = AT(type, from + count - sizeof(type)); \
        AT(type, to) = head;                               \
        AT(type, to + count - sizeof(type)) = tail;        \
    } while (0)

// Moves more than 128 bytes.
static inline void move_long(byte *to, const byte *from, size_t count) {
    if ((uintptr_t)to - (uintptr_t)from < count) {
        // The destination begins inside the source, so the copy runs backwards.
        bytes64 head = AT(bytes64, from);
        for (; count > 64; count -= 64) AT(bytes64, to + count - 64) = AT(bytes64, from + count - 64);
        AT(bytes64, to) = head;
    } else if (count >= STRING_INSTRUCTION_BYTES && (uintptr_t)from - (uintptr_t)to >= count) {
        // `rep movsb` is fastest when it writes whole cache lines, so the destination is aligned first.
        size_t skipped = -(uintptr_t)to % 64;
        AT(bytes64, to) = AT(bytes64, from);
        to += skipped;
        from += skipped;
        count -= skipped;
        __asm__ volatile("rep movsb" : "+D"(to), "+S"(from), "+c"(count) : : "memory");
    } else {
        bytes64 tail = AT(bytes64, from + count - 64);
        for (size_t at = 0; count - at > 64; at += 64) AT(bytes64, to + at) = AT(bytes64, from + at);
        AT(bytes64, to + count - 64) = tail;
    }
}

void *memmove(void *destination, const void *source, size_t count) {
    byte *to = destination;
    const byte *from = source;
    if (count > 128) move_long(to, from, count);
    else if (count > 64) MOVE_ENDS(bytes64);
    else if (count > 32) MOVE_ENDS(bytes32);
    else if (count >= 16) MOVE_ENDS(bytes16);
    else if (count >= 8) MOVE_ENDS(bytes8);
    else if (count >= 4) MOVE_ENDS(bytes4);
    else if (count > 0) {
        byte middle = from[count / 2];
        MOVE_ENDS(byte);
        to[count / 2] = middle;
    }
    return destination;
}

void *memcpy(void *, const void *, size_t) __attribute__((alias("memmove")));

void *memset(void *destination, int value, size_t count) {
    byte *to = destination;
    uint64_t word = (byte)value * UINT64_C(0x0101010101010101);
    if (count >= STRING_INSTRUCTION_BYTES) {
        __asm__ volatile("rep stosb" : "+D"(to), "+c"(count) : "a"(value) : "memory");
    } else if (count >= 16) {
        bytes16 block = {word, word};
        for (size_t at = 0; count - at > 16; at += 16) AT(bytes16, to + at) = block;
        AT(bytes16, to + count - 16) = block;
    } else if (count >= 8) {
        AT(bytes8, to) = word;
        AT(bytes8, to + count - 8) = word;
    } else {
        for (size_t at = 0; at < count; at++) to[at] = value;
    }
    return destination;
}

#endif

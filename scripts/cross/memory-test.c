// Checks memory.c against plain loops, at every length around its thresholds and with overlaps in both directions.

#undef NDEBUG
#include <assert.h>
#include <stdlib.h>
#include <string.h>

enum { LONGEST = 1200, MIDDLE = 1400, SIZE = 4096 };

static unsigned char original[SIZE], buffer[SIZE];

static void reset(void) {
    for (int at = 0; at < SIZE; at++) buffer[at] = original[at];
}

static void check_move(int to, int from, int count) {
    reset();
    assert(memmove(buffer + to, buffer + from, count) == buffer + to);
    for (int at = 0; at < SIZE; at++) assert(buffer[at] == original[at >= to && at < to + count ? at - to + from : at]);
}

static void check_set(int to, int count) {
    reset();
    assert(memset(buffer + to, -2, count) == buffer + to);
    for (int at = 0; at < SIZE; at++) assert(buffer[at] == (at >= to && at < to + count ? 254 : original[at]));
}

// Checks `memcmp`. Differences are added from the end backwards, and the first differing byte must decide the result.
static void check_compare(int start, int count) {
    reset();
    buffer[start - 1]++;
    buffer[start + count]++;
    assert(memcmp(buffer + start, original + start, count) == 0);
    for (int at = start + count - 1; at >= start; at--) {
        buffer[at] ^= 0x80;
        assert(memcmp(buffer + start, original + start, count) * (buffer[at] - original[at]) > 0);
    }
}

int main(void) {
    for (int at = 0; at < SIZE; at++) original[at] = rand();
    for (int count = 0; count <= LONGEST; count++) {
        int start = MIDDLE + rand() % 64;
        int distances[] = {0, 1, 15, 16, 63, 64, 65, count - 1, count, count + 70};
        for (size_t index = 0; index < sizeof distances / sizeof *distances; index++) {
            check_move(start + distances[index], start, count);
            check_move(start - distances[index], start, count);
        }
        check_set(start, count);
        check_compare(start, count);
    }
}

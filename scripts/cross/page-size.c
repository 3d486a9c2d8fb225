// Prints the memory page size, which shows whether qemu honours its -p option.

#include <stdio.h>
#include <unistd.h>

int main(void) {
    printf("%ld\n", sysconf(_SC_PAGESIZE));
}

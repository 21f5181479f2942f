// A preloaded library that slows the monotonic clock as much as callgrind slows a process. Without it, timers would
// fire 50 times as often for each operation. SLOW_FROM names a file with the time from which the clock is slow, or 0.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#define SLOWDOWN 50
#define SECOND 1000000000L
// Later deadlines mean "never", and scaling them would overflow.
#define SECONDS_MAX (1 << 26)

// In nanoseconds. All processes map the same file, so their clocks agree.
static volatile long *slow_from;

__attribute__((constructor)) static void map_slow_from(void) {
    int file = open(getenv("SLOW_FROM"), O_RDONLY);
    slow_from = mmap(NULL, sizeof *slow_from, PROT_READ, MAP_SHARED, file, 0);
    if (slow_from == MAP_FAILED) {
        perror("cannot map SLOW_FROM");
        exit(1);
    }
}

// Scales the part of a time that lies after `slow_from`.
static inline void scale(struct timespec *time, long factor, long divisor) {
    if (!slow_from || time->tv_sec >= SECONDS_MAX) return;
    long start = *slow_from;
    long elapsed = time->tv_sec * SECOND + time->tv_nsec - start;
    if (start == 0 || elapsed <= 0) return;
    long scaled = start + elapsed * factor / divisor;
    time->tv_sec = scaled / SECOND;
    time->tv_nsec = scaled % SECOND;
}

// Rust's threads wait until a time of the slow clock. The kernel needs the real time.
long syscall(long number, long first, long second, long third, struct timespec *deadline, long fifth, long sixth) {
    static long (*real_syscall)(long, ...);
    if (!real_syscall) real_syscall = dlsym(RTLD_NEXT, "syscall");
    struct timespec real_deadline;
    if (number == SYS_futex && second == FUTEX_WAIT_BITSET_PRIVATE && deadline) {
        real_deadline = *deadline;
        scale(&real_deadline, SLOWDOWN, 1);
        deadline = &real_deadline;
    }
    return real_syscall(number, first, second, third, deadline, fifth, sixth);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, (long)time, 0, NULL, 0, 0);
    if (clock == CLOCK_MONOTONIC) scale(time, 1, SLOWDOWN);
    return result;
}

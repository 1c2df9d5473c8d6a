// A library for LD_PRELOAD that puts the wall clock of its process 80 years ahead. It is for x86-64.
//
// faketime replaces the functions of libc, but 40230585 reads its clock from the vDSO. So this library overwrites the
// start of that function, in the private copy of its own process, with a jump.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <err.h>
#include <fcntl.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int future_time(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += 80L * 365 * 24 * 3600;
    return result;
}

__attribute__((constructor)) static void replace_clock(void) {
    void *original = dlsym(dlopen("linux-vdso.so.1", RTLD_NOW | RTLD_NOLOAD), "__vdso_clock_gettime");
    void *replacement = future_time;
    // movabs $replacement, %rax; jmp *%rax
    unsigned char jump[12] = {0x48, 0xb8, [10] = 0xff, 0xe0};
    memcpy(jump + 2, &replacement, sizeof replacement);
    int memory = open("/proc/self/mem", O_WRONLY);
    if (pwrite(memory, jump, sizeof jump, (off_t)original) != sizeof jump)
        err(1, "cannot replace the clock");
    close(memory);
}

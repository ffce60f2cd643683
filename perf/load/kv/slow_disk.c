/* LD_PRELOAD library that simulates a slow disk by delaying each sync by FASTCORE_SYNC_MS. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int fd)
{
    usleep((useconds_t)atoi(getenv("FASTCORE_SYNC_MS")) * 1000);
    return (int)syscall(call, fd);
}

int fsync(int fd) { return sync_slowly(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_slowly(SYS_fdatasync, fd); }

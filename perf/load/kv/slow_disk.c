/* Preloaded into a server: each sync takes FASTCORE_SYNC_MS longer, as on a slower disk. */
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

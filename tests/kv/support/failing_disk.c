/* An LD_PRELOAD library that injects disk faults. While the file named by FASTCORE_FAILING_DISK exists, writes and
 * syncs block if it contains "stalls", and fail with EIO if it contains "fails". With "lags", only syncs block. With
 * a number, each sync takes that many milliseconds longer. */
#define _GNU_SOURCE
#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(int is_sync)
{
    const char *name = getenv("FASTCORE_FAILING_DISK");
    for (;;) {
        int fd = name ? open(name, O_RDONLY | O_CLOEXEC) : -1;
        if (fd < 0)
            return 0;
        char text[8] = "";
        ssize_t got = read(fd, text, sizeof text - 1);
        close(fd);
        if (got > 0 && isdigit(text[0])) {
            if (is_sync)
                usleep((useconds_t)atoi(text) * 1000);
            return 0;
        }
        if (got > 0 && text[0] == 'l' && !is_sync)
            return 0;
        if (got > 0 && text[0] == 'f') {
            errno = EIO;
            return 1;
        }
        usleep(10000);
    }
}

ssize_t pwrite(int fd, const void *p, size_t n, off_t offset)
{
    return fails(0) ? -1 : syscall(SYS_pwrite64, fd, p, n, offset);
}

int fsync(int fd) { return fails(1) ? -1 : (int)syscall(SYS_fsync, fd); }

int fdatasync(int fd) { return fails(1) ? -1 : (int)syscall(SYS_fdatasync, fd); }

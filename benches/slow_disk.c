/* Preloaded into the nodes of size.py: files with "-slow-disk" in their path are synced at 8 MB/s. */
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int fd) {
    char link[32], path[4096] = {0};
    struct stat file;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "-slow-disk") && !fstat(fd, &file)) {
        usleep(file.st_size / 8);
    }
    return syscall(SYS_fsync, fd);
}

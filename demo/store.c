/* Stores files in the cluster at RINGKEEP_CONNECT: store < paths. The eventual bucket "files" gets their bytes under their paths.
   The counter "files" in the default bucket, which is strong, counts them. Prints "stored N BYTES" as it goes, "skipped REASON PATH"
   for a file that it leaves out, and "done FILES BYTES RETRIES" last. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>

#include "ringkeep.h"

#define VALUE_BYTES_MAX ((size_t)8 << 20)
#define TRIES_MAX 50

static unsigned char *read_file(const char *path, size_t *length, const char **reason) {
    struct stat info;
    *reason = "unreadable";
    if (stat(path, &info) != 0 || !S_ISREG(info.st_mode)) return NULL;
    if ((size_t)info.st_size > VALUE_BYTES_MAX) {
        *reason = "over-8-MiB";
        return NULL;
    }
    FILE *file = fopen(path, "rb");
    if (file == NULL) return NULL;
    unsigned char *bytes = malloc((size_t)info.st_size + 1);
    *length = bytes == NULL ? 0 : fread(bytes, 1, (size_t)info.st_size, file);
    fclose(file);
    return bytes;
}

/* Reports a failed request. Returns whether to try it again, after a pause. */
static int try_again(const char *path, const rk_error *error, int attempt, long *retries) {
    struct timespec pause = { 0, 50 * 1000 * 1000 };
    if (error->retryable && attempt < TRIES_MAX) {
        (*retries)++;
        nanosleep(&pause, NULL);
        return 1;
    }
    fprintf(stderr, "%s: %s: %s\n", path, rk_status_name(error->code), error->message);
    return 0;
}

/* Storing the same file twice does no harm. */
static int put(rk_bucket *files, const char *path, const unsigned char *bytes, size_t length, long *retries) {
    rk_error error = RK_ERROR_INIT;
    for (int attempt = 0;; attempt++) {
        if (rk_put(files, rk_buf(path, strlen(path)), rk_buf(bytes, length), NULL, NULL, &error) == RK_OK) return 0;
        if (!try_again(path, &error, attempt, retries)) return -1;
    }
}

/* Counting the same file twice would be wrong, so a request that may have succeeded is not repeated. The library repeats
   requests safely by itself until the time limit, which leaves enough time to replace a member that was killed. */
static int count(rk_bucket *counters, const char *path, long *retries) {
    rk_error error = RK_ERROR_INIT;
    rk_opts options = RK_OPTS_INIT;
    options.timeout_ms = 60 * 1000;
    for (int attempt = 0;; attempt++) {
        if (rk_incr(counters, rk_str("files"), 1, &options, NULL, &error) == RK_OK) return 0;
        if (error.maybe_applied) error.retryable = 0;
        if (!try_again(path, &error, attempt, retries)) return -1;
    }
}

int main(void) {
    rk_store *store = NULL;
    rk_bucket *files = NULL, *counters = NULL;
    rk_error error = RK_ERROR_INIT;
    if (rk_from_env(NULL, &store, &error) != RK_OK || rk_bucket_open(store, "files", &files, &error) != RK_OK ||
        rk_bucket_open(store, NULL, &counters, &error) != RK_OK) {
        fprintf(stderr, "%s\n", error.message);
        return 1;
    }
    long stored = 0, retries = 0;
    unsigned long long total = 0;
    int failed = 0;
    char path[4096];
    while (!failed && fgets(path, sizeof path, stdin) != NULL) {
        size_t length = 0;
        const char *reason = NULL;
        path[strcspn(path, "\n")] = '\0';
        unsigned char *bytes = read_file(path, &length, &reason);
        if (bytes == NULL) {
            printf("skipped %s %s\n", reason, path);
            fflush(stdout);
            continue;
        }
        failed = put(files, path, bytes, length, &retries) != 0 || count(counters, path, &retries) != 0;
        free(bytes);
        stored++;
        total += length;
        if (stored % 16 == 0) {
            printf("stored %ld %llu\n", stored, total);
            fflush(stdout);
        }
    }
    if (!failed) printf("done %ld %llu %ld\n", stored, total, retries);
    rk_bucket_free(files);
    rk_bucket_free(counters);
    rk_store_free(store);
    return failed ? 1 : 0;
}

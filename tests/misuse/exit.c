/* Tests the end of a process that has not closed its store. */
#define _POSIX_C_SOURCE 200809L
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "misuse.h"

/* Runs a function in a child that then exits. Returns whether all checks held there. */
static int in_child(void (*run)(const char *), const char *path) {
  int status = -1;
  fflush(stdout);
  pid_t child = fork();
  if (child == 0) {
    alarm(WAIT_MS / 1000);
    if (run != NULL) run(path);
    exit(failures != 0);
  }
  return waitpid(child, &status, 0) == child && status == 0;
}

static void take_lock(const char *path) {
  rk_store *store = NULL;
  rk_lock_handle *lock = NULL;
  GIVES(RK_OK, rk_open(path, "ephemeral=1&timeout_ms=60000&timeouts.close_ms=600000", &store, &err));
  /* A child that tried to close this store would wait for its parent's threads. */
  HOLDS(in_child(NULL, NULL));
  GIVES(RK_OK, rk_lock(default_bucket(store), rk_str("k"), 3600000, 0, &lock, &err));
}

static rk_store *lasting;

static void write_and_close(void) {
  GIVES(RK_OK, rk_put(default_bucket(lasting), rk_str("k"), rk_str("last"), NULL, NULL, &err));
  GIVES(RK_OK, rk_close(lasting, WAIT_MS, &err));
  if (failures != 0) _exit(1);
}

static void use_store_at_exit(const char *path) {
  GIVES(RK_OK, rk_open(path, "timeout_ms=60000", &lasting, &err));
  HOLDS(atexit(write_and_close) == 0);
}

/* By then, the thread-local values of the calling thread are gone. */
void an_exit_hook_can_use_a_store(void) { HOLDS(in_child(use_store_at_exit, NULL)); }

/* Only a close releases the lock before its ttl, so that the second process gets it. */
void exit_closes_the_ephemeral_nodes_of_its_own_process(void) {
  char path[] = "ephemeral-XXXXXX";
  HOLDS(mkdtemp(path) != NULL);
  HOLDS(in_child(take_lock, path));
  HOLDS(in_child(take_lock, path));
}

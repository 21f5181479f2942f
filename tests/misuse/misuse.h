/* Shared parts of the misuse test: checks, and functions that open stores. */
#ifndef RINGKEEP_MISUSE_H
#define RINGKEEP_MISUSE_H
#include <ringkeep.h>
#include <stdio.h>
#include <string.h>

extern int failures;
extern rk_error err;
static const rk_bytes NONE = { NULL, 0 };
/* How long a test waits, at most. Far longer than necessary, because the machine may be slow. */
#define WAIT_MS 120000

#define HOLDS(what) \
  do { if (!(what)) { printf("  %s:%d: %s (%s)\n", __FILE__, __LINE__, #what, err.message); failures++; } } while (0)
/* Checks that a call returns RK_INVALID_ARGUMENT and a message. */
#define REFUSED(call) \
  do { memset(err.message, 0, sizeof err.message); HOLDS((call) == RK_INVALID_ARGUMENT); HOLDS(err.message[0] != 0); } while (0)
#define GIVES(status, call) HOLDS((call) == (status))

static inline rk_store *memory(void) {
  rk_store *store = NULL;
  GIVES(RK_OK, rk_open(NULL, NULL, &store, &err));
  return store;
}

static inline rk_bucket *default_bucket(rk_store *store) {
  rk_bucket *bucket = NULL;
  GIVES(RK_OK, rk_bucket_open(store, NULL, &bucket, &err));
  return bucket;
}

static inline rk_bucket *eventual_bucket(rk_store *store) {
  rk_bucket *bucket = NULL;
  GIVES(RK_OK, rk_admin(store, "create_bucket", "{\"name\": \"carts\", \"kind\": \"eventual\"}", NULL, &err));
  GIVES(RK_OK, rk_bucket_open(store, "carts", &bucket, &err));
  return bucket;
}

/* A callback that counts its calls in the tally `user`, and a merge function whose text `user` determines the result. */
void count(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *error);
rk_status merge_by(void *user, const rk_entry *siblings, rk_bytes *value);

void nulls_are_refused(void);
void nulls_in_tasks_and_clears_are_refused(void);
void log_messages_arrive_until_logging_ends(void);
void a_blocked_log_callback_does_not_delay_the_store(void);
void a_test_cluster_refuses_invalid_arguments(void);
void a_dead_peer_causes_no_sigpipe(void);
void wrong_arguments_are_refused(void);
void wrong_numbers_are_refused(void);
void a_merge_returns_the_status_of_its_function(void);
void every_item_has_its_own_status(void);
void nulls_in_transactions_and_locks_are_refused(void);
void wrong_conditions_and_lock_times_are_refused(void);
void a_failed_condition_gives_the_present_value(void);
void exit_closes_the_ephemeral_nodes_of_its_own_process(void);
void an_exit_hook_can_use_a_store(void);
void nulls_in_queues_feeds_and_mirrors_are_refused(void);
void wrong_arguments_of_waits_change_nothing(void);
void a_canceled_wait_loses_nothing(void);
void a_queue_that_is_being_freed_refuses_operations(void);
void a_queue_outlives_a_callback_that_a_close_runs(void);
void dead_jobs_are_listed_across_pages(void);
void a_close_ends_all_waits(void);
#endif

/* Tests every exported function with NULLs, wrong sizes and numbers, and with closed and inherited handles. Also cancels
   operations, and closes stores while operations are running. Nothing may crash, hang, or call back twice. */
#define _POSIX_C_SOURCE 200809L
#include <poll.h>
#include <pthread.h>
#include <sys/wait.h>
#include <unistd.h>

#include "misuse.h"

int failures;
rk_error err = RK_ERROR_INIT;
static int passes;

/* Opens a node whose only seed does not exist. Its operations wait for a cluster, for up to an hour. */
static rk_store *waiting_node(void) {
  rk_store *store = NULL;
  GIVES(RK_OK, rk_open(NULL, "listen=127.0.0.1:0&seeds=127.0.0.1:1&timeout_ms=3600000", &store, &err));
  return store;
}

/* The results that callbacks received. */
typedef struct { pthread_mutex_t lock; int calls, ok, canceled, closed, others; rk_bucket *again; } tally;
static void tally_init(tally *t) { memset(t, 0, sizeof *t); pthread_mutex_init(&t->lock, NULL); }
static int calls_of(tally *t) {
  pthread_mutex_lock(&t->lock);
  int calls = t->calls;
  pthread_mutex_unlock(&t->lock);
  return calls;
}

void count(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *error) {
  tally *t = user;
  (void)entry;
  (void)receipt;
  if (t->again != NULL) {
    rk_entry *seen = NULL;
    rk_get(t->again, rk_str("k"), NULL, &seen, NULL);
    rk_entry_free(seen);
  }
  pthread_mutex_lock(&t->lock);
  t->calls++;
  if (s == RK_OK) t->ok++;
  else if (s == RK_CANCELED) t->canceled++;
  else if (s == RK_CLOSED) t->closed++;
  else t->others++;
  if (s < 0 && (error == NULL || error->code != s || error->message[0] == 0)) t->others += 1000;
  pthread_mutex_unlock(&t->lock);
}

static void every_call_on_a_closed_store_returns_closed(void) {
  rk_store *s = memory();
  rk_bucket *b = eventual_bucket(s), *late = (rk_bucket *)1;
  rk_queue *q = NULL, *q2 = NULL;
  rk_iter *it = NULL, *it2 = NULL;
  rk_task *task = NULL, *task2 = (rk_task *)1;
  rk_entry *e = NULL;
  rk_receipt *r = NULL;
  uint64_t number;
  tally t;
  rk_bytes key = rk_str("k");
  tally_init(&t);
  GIVES(RK_OK, rk_put(b, key, key, NULL, &r, &err));
  GIVES(RK_OK, rk_get(b, key, NULL, &e, &err));
  GIVES(RK_OK, rk_scan(b, NULL, NULL, &it, &err));
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  GIVES(RK_OK, rk_task_start(s, "repair", NULL, &task, &err));
  GIVES(RK_OK, rk_task_wait(task, WAIT_MS, &err));
  GIVES(RK_OK, rk_close(s, 1000, &err));
  GIVES(RK_OK, rk_close(s, 1000, &err));
  /* Entries and receipts stay valid; everything else is closed. */
  HOLDS(rk_entry_value(e, 0).len == 1 && rk_entry_value(e, 1).data == NULL && rk_receipt_owners(r) == 1);
  HOLDS(rk_receipt_fallbacks(r) == 0 && rk_receipt_context(r).len > 0 && rk_entry_expires_ms(e, 0) == -1);
  rk_entry_free(e);
  rk_receipt_free(r);
  GIVES(RK_CLOSED, rk_get(b, key, NULL, &e, &err));
  GIVES(RK_CLOSED, rk_read(b, key, NULL, &e, &err));
  GIVES(RK_CLOSED, rk_put(b, key, key, NULL, NULL, &err));
  HOLDS(err.maybe_applied == 0 && strstr(err.message, "`ringkeep tools error CLOSED` says more") != NULL);
  GIVES(RK_CLOSED, rk_delete(b, key, NULL, NULL, &err));
  GIVES(RK_CLOSED, rk_merge(b, key, merge_by, "empty", NULL, NULL, &err));
  GIVES(RK_CLOSED, rk_put_many(b, &key, &key, 1, NULL, NULL, &err));
  GIVES(RK_CLOSED, rk_count(b, NULL, NULL, &number, &err));
  GIVES(RK_CLOSED, rk_clear(b, NULL, NULL, &number, &err));
  GIVES(RK_CLOSED, rk_task_start(s, "repair", NULL, &task2, &err));
  GIVES(RK_CLOSED, rk_task_wait(task, 1, &err));
  GIVES(RK_CLOSED, rk_task_cancel(task, &err));
  HOLDS(task2 == NULL && rk_task_progress(task) == 1.0 && rk_task_id(task)[0] == 'n');
  GIVES(RK_CLOSED, rk_scan(b, NULL, NULL, &it2, &err));
  GIVES(RK_CLOSED, rk_iter_next(it, NULL, NULL, &err));
  GIVES(RK_CLOSED, rk_bucket_open(s, NULL, &late, &err));
  GIVES(RK_CLOSED, rk_queue_open(s, &q2, &err));
  GIVES(RK_CLOSED, rk_ready(s, -1, &err));
  GIVES(RK_CLOSED, rk_admin(s, "status", NULL, &e, &err));
  GIVES(RK_CLOSED, rk_get_async(b, key, NULL, q, count, &t, NULL));
  GIVES(RK_CLOSED, rk_read_async(b, key, NULL, q, count, &t, NULL));
  GIVES(RK_CLOSED, rk_put_async(b, key, key, NULL, NULL, count, &t, NULL));
  GIVES(RK_CLOSED, rk_delete_async(b, key, NULL, NULL, count, &t, NULL));
  GIVES(RK_CLOSED, rk_incr_async(b, key, 1, NULL, NULL, count, &t, NULL));
  HOLDS(late == NULL && rk_queue_drain(q, 10) == 0 && calls_of(&t) == 0);
  rk_store_free(s);
  rk_task_free(task);
  rk_iter_free(it);
  rk_queue_free(q);
  rk_bucket_free(b);
}

static void a_closed_store_ends_transactions_and_locks(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_transaction *t = NULL, *t2 = NULL;
  rk_lock_handle *l = NULL, *l2 = NULL;
  rk_entry *e = NULL;
  rk_bytes key = rk_str("k");
  GIVES(RK_OK, rk_begin(b, NULL, &t, &err));
  GIVES(RK_OK, rk_lock(b, key, -1, 0, &l, &err));
  GIVES(RK_OK, rk_lock_check(l, &err));
  GIVES(RK_OK, rk_close(s, -1, &err));
  GIVES(RK_CLOSED, rk_transaction_get(t, key, &e, &err));
  GIVES(RK_CLOSED, rk_transaction_put(t, key, key, NULL, &err));
  GIVES(RK_CLOSED, rk_transaction_delete(t, key, &err));
  GIVES(RK_CLOSED, rk_transaction_commit(t, &err));
  GIVES(RK_CLOSED, rk_get_many(b, &key, 1, NULL, &e, NULL, &err));
  GIVES(RK_CLOSED, rk_incr_async(b, key, 1, NULL, NULL, count, NULL, NULL));
  GIVES(RK_CLOSED, rk_lock_check(l, &err));
  GIVES(RK_CLOSED, rk_lock_release(l, &err));
  GIVES(RK_CLOSED, rk_begin(b, NULL, &t2, &err));
  GIVES(RK_CLOSED, rk_lock(b, key, -1, 0, &l2, &err));
  GIVES(RK_CLOSED, rk_update(b, key, merge_by, "empty", NULL, NULL, &err));
  GIVES(RK_CLOSED, rk_incr(b, key, 1, NULL, NULL, &err));
  GIVES(RK_CLOSED, rk_append(b, key, key, NULL, NULL, &err));
  HOLDS(t2 == NULL && l2 == NULL && rk_lock_fence(l) > 0);
  rk_transaction_free(t);
  rk_lock_free(l);
  rk_bucket_free(b);
  rk_store_free(s);
}

static void a_transaction_reads_versions_and_ends_with_its_commit(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_transaction *t = NULL;
  rk_entry *e = NULL;
  rk_receipt *r = NULL;
  rk_opts o = RK_OPTS_INIT;
  rk_bytes key = rk_str("k");
  o.ttl_ms = 600000;
  GIVES(RK_OK, rk_put(b, key, key, &o, &r, &err));
  GIVES(RK_OK, rk_begin(b, NULL, &t, &err));
  GIVES(RK_OK, rk_transaction_get(t, key, &e, &err));
  HOLDS(rk_entry_version(e) == rk_receipt_version(r) && rk_entry_expires_ms(e, 0) > 0);
  rk_entry_free(e);
  GIVES(RK_OK, rk_transaction_put(t, key, rk_str("new"), NULL, &err));
  GIVES(RK_OK, rk_transaction_get(t, key, &e, &err));
  HOLDS(rk_entry_value(e, 0).len == 3 && rk_entry_version(e) == 0 && rk_entry_expires_ms(e, 0) == -1);
  rk_entry_free(e);
  GIVES(RK_OK, rk_transaction_commit(t, &err));
  REFUSED(rk_transaction_get(t, key, &e, &err));
  REFUSED(rk_transaction_put(t, key, key, NULL, &err));
  REFUSED(rk_transaction_delete(t, key, &err));
  REFUSED(rk_transaction_commit(t, &err));
  rk_transaction_free(t);
  rk_receipt_free(r);
  rk_bucket_free(b);
  rk_store_free(s);
}

static int in_child(rk_store *s, rk_bucket *b, rk_queue *q, rk_iter *it, rk_entry *kept) {
  rk_entry *e = NULL;
  rk_store *own;
  rk_bucket *bucket;
  failures = 0;
  GIVES(RK_FORKED, rk_get(b, rk_str("k"), NULL, &e, &err));
  GIVES(RK_FORKED, rk_put(b, rk_str("k"), rk_str("v"), NULL, NULL, &err));
  GIVES(RK_FORKED, rk_get_async(b, rk_str("k"), NULL, q, count, NULL, NULL));
  GIVES(RK_FORKED, rk_get_async(b, rk_str("k"), NULL, NULL, count, NULL, NULL));
  GIVES(RK_FORKED, rk_iter_next(it, NULL, NULL, &err));
  GIVES(RK_FORKED, rk_close(s, -1, &err));
  GIVES(RK_FORKED, rk_bucket_open(s, NULL, &bucket, &err));
  HOLDS(rk_queue_drain(q, 10) == 0 && rk_entry_count(kept) == 1);
  own = memory();
  bucket = default_bucket(own);
  GIVES(RK_OK, rk_put(bucket, rk_str("k"), rk_str("child"), NULL, NULL, &err));
  GIVES(RK_OK, rk_get(bucket, rk_str("k"), NULL, &e, &err));
  HOLDS(rk_entry_value(e, 0).len == 5);
  rk_entry_free(e);
  rk_bucket_free(bucket);
  GIVES(RK_OK, rk_close(own, -1, &err));
  rk_store_free(own);
  rk_iter_free(it);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_entry_free(kept);
  rk_store_free(s);
  fflush(stdout);
  return failures == 0 ? 0 : 1;
}

static void a_forked_child_cannot_use_inherited_handles(void) {
  rk_store *s = memory(), *stuck = waiting_node();
  rk_bucket *b = default_bucket(s), *stuck_bucket = default_bucket(stuck);
  rk_queue *q = NULL;
  rk_iter *it = NULL;
  rk_entry *e = NULL;
  tally t;
  tally_init(&t);
  GIVES(RK_OK, rk_put(b, rk_str("k"), rk_str("v"), NULL, NULL, &err));
  GIVES(RK_OK, rk_get(b, rk_str("k"), NULL, &e, &err));
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  GIVES(RK_OK, rk_scan(b, NULL, NULL, &it, &err));
  GIVES(RK_OK, rk_get_async(stuck_bucket, rk_str("k"), NULL, NULL, count, &t, NULL));
  fflush(stdout);
  pid_t child = fork();
  if (child == 0) {
    alarm(WAIT_MS / 1000);
    _exit(in_child(s, b, q, it, e));
  }
  int status = -1;
  HOLDS(child > 0 && waitpid(child, &status, 0) == child && WIFEXITED(status) && WEXITSTATUS(status) == 0);
  rk_entry_free(e);
  GIVES(RK_OK, rk_get(b, rk_str("k"), NULL, &e, &err));
  HOLDS(rk_entry_value(e, 0).len == 1);
  rk_entry_free(e);
  rk_iter_free(it);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_bucket_free(stuck_bucket);
  rk_store_free(s);
  rk_store_free(stuck);
  HOLDS(calls_of(&t) == 1);
}

static void stores_open_and_close_a_hundred_times(void) {
  for (int i = 0; i < 100; i++) {
    rk_store *s = memory();
    rk_bucket *b = default_bucket(s);
    GIVES(RK_OK, rk_put(b, rk_str("k"), rk_str("v"), NULL, NULL, &err));
    if (i % 2) GIVES(RK_OK, rk_close(s, -1, &err));
    rk_store_free(s);
    rk_bucket_free(b);
  }
}

static void completions_come_through_the_queue(void) {
  rk_store *s = memory(), *other = memory();
  rk_bucket *b = default_bucket(s);
  rk_queue *q = NULL, *foreign = NULL;
  struct pollfd wait;
  tally t;
  rk_bytes key = rk_str("k");
  rk_opts wrong = RK_OPTS_INIT;
  tally_init(&t);
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  GIVES(RK_OK, rk_queue_open(other, &foreign, &err));
  GIVES(RK_INVALID_ARGUMENT, rk_get_async(b, key, NULL, foreign, count, &t, NULL));
  GIVES(RK_INVALID_ARGUMENT, rk_get_async(b, key, NULL, q, NULL, &t, NULL));
  wait.fd = rk_queue_fd(q);
  wait.events = POLLIN;
  HOLDS(poll(&wait, 1, 0) == 0);
  for (int i = 0; i < 50; i++) GIVES(RK_OK, rk_put_async(b, key, key, NULL, q, count, &t, NULL));
  HOLDS(calls_of(&t) == 0);
  while (calls_of(&t) < 50) {
    HOLDS(poll(&wait, 1, WAIT_MS) == 1);
    HOLDS(rk_queue_drain(q, 7) <= 7);
  }
  HOLDS(poll(&wait, 1, 0) == 0 && rk_queue_drain(q, 10) == 0 && t.ok == 50);
  /* Invalid requests are reported to the callback. */
  wrong.w = 9;
  GIVES(RK_OK, rk_put_async(b, key, key, &wrong, q, count, &t, NULL));
  GIVES(RK_OK, rk_get_async(b, rk_buf(NULL, 4), NULL, q, count, &t, NULL));
  while (calls_of(&t) < 52) rk_queue_drain(q, 10);
  HOLDS(t.others == 2);
  /* Without a queue, a thread of the library runs the callback, which may use the store. */
  t.again = b;
  GIVES(RK_OK, rk_get_async(b, key, NULL, NULL, count, &t, NULL));
  GIVES(RK_OK, rk_read_async(b, key, NULL, NULL, count, &t, NULL));
  GIVES(RK_OK, rk_delete_async(b, key, NULL, NULL, count, &t, NULL));
  GIVES(RK_OK, rk_close(s, -1, &err));
  HOLDS(calls_of(&t) == 55 && t.ok == 53);
  rk_queue_free(foreign);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_store_free(s);
  rk_store_free(other);
}

static void keep_sum(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *error) {
  char *kept = user;
  rk_bytes sum = rk_entry_value(entry, 0);
  if (s == RK_OK && receipt == NULL && error == NULL && sum.len < 8) memcpy(kept, sum.data, sum.len);
  else strcpy(kept, rk_status_name(s));
}

static void an_asynchronous_increment_gives_the_sum(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_queue *q = NULL;
  rk_opts o = RK_OPTS_INIT;
  char sums[3][32] = { "", "", "" };
  o.if_absent = 1;
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  GIVES(RK_OK, rk_incr_async(b, rk_str("n"), -7, NULL, q, keep_sum, sums[0], NULL));
  while (sums[0][0] == 0) rk_queue_drain(q, 1);
  GIVES(RK_OK, rk_incr_async(b, rk_str("n"), 49, NULL, NULL, keep_sum, sums[1], NULL));
  GIVES(RK_OK, rk_incr_async(b, rk_str("n"), 1, &o, NULL, keep_sum, sums[2], NULL));
  GIVES(RK_OK, rk_close(s, -1, &err));
  HOLDS(strcmp(sums[0], "-7") == 0 && strcmp(sums[1], "42") == 0 && strcmp(sums[2], "INVALID_ARGUMENT") == 0);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_store_free(s);
}

static void asynchronous_numbers_are_decimal_text(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_queue *q = NULL;
  char got[4][32] = { "", "", "", "" };
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  GIVES(RK_OK, rk_append_async(b, rk_str("k"), rk_str("four"), NULL, q, keep_sum, got[0], NULL));
  while (got[0][0] == 0) rk_queue_drain(q, 1);
  GIVES(RK_OK, rk_touch_async(b, rk_str("absent"), 1000, NULL, q, keep_sum, got[3], NULL));
  while (got[3][0] == 0) rk_queue_drain(q, 1);
  GIVES(RK_OK, rk_count_async(b, NULL, NULL, q, keep_sum, got[1], NULL));
  while (got[1][0] == 0) rk_queue_drain(q, 1);
  GIVES(RK_OK, rk_clear_async(b, NULL, NULL, q, keep_sum, got[2], NULL));
  while (got[2][0] == 0) rk_queue_drain(q, 1);
  HOLDS(strcmp(got[0], "4") == 0 && strcmp(got[1], "1") == 0 && strcmp(got[2], "1") == 0 && strcmp(got[3], "0") == 0);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_store_free(s);
}

static void a_cancel_calls_back_once(void) {
  rk_store *s = waiting_node();
  rk_bucket *b = default_bucket(s);
  rk_queue *q = NULL;
  rk_op *ops[20];
  struct pollfd wait;
  tally t;
  tally_init(&t);
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  for (int i = 0; i < 20; i++) GIVES(RK_OK, rk_put_async(b, rk_str("k"), rk_str("v"), NULL, q, count, &t, &ops[i]));
  for (int i = 0; i < 10; i++) { rk_op_cancel(ops[i]); rk_op_cancel(ops[i]); }
  wait.fd = rk_queue_fd(q);
  wait.events = POLLIN;
  while (calls_of(&t) < 10 && poll(&wait, 1, WAIT_MS) == 1) rk_queue_drain(q, 3);
  HOLDS(calls_of(&t) == 10 && t.canceled == 10);
  for (int i = 0; i < 20; i++) rk_op_free(ops[i]);
  /* Freeing the queue cancels the other operations and runs their callbacks on this thread. */
  rk_queue_free(q);
  HOLDS(calls_of(&t) == 20 && t.canceled == 20);
  rk_bucket_free(b);
  rk_store_free(s);
  HOLDS(calls_of(&t) == 20);
}

static void *get_until_closed(void *bucket) {
  rk_entry *e = NULL;
  rk_error error = RK_ERROR_INIT;
  rk_status status = rk_get(bucket, rk_str("k"), NULL, &e, &error);
  return status == RK_CLOSED && e == NULL ? bucket : NULL;
}

static void a_close_completes_pending_operations(void) {
  rk_store *s = waiting_node();
  rk_bucket *b = default_bucket(s);
  rk_queue *q = NULL;
  pthread_t thread;
  void *good = NULL;
  tally queued, called;
  tally_init(&queued);
  tally_init(&called);
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  HOLDS(pthread_create(&thread, NULL, get_until_closed, b) == 0);
  for (int i = 0; i < 30; i++) {
    GIVES(RK_OK, rk_get_async(b, rk_str("k"), NULL, q, count, &queued, NULL));
    GIVES(RK_OK, rk_put_async(b, rk_str("k"), rk_str("v"), NULL, NULL, count, &called, NULL));
  }
  struct timespec moment = { 0, 100000000 };
  nanosleep(&moment, NULL);
  GIVES(RK_OK, rk_close(s, 100, &err));
  HOLDS(calls_of(&queued) == 30 && queued.ok == 0 && queued.others == 0);
  HOLDS(calls_of(&called) == 30 && called.ok == 0 && called.others == 0);
  HOLDS(rk_queue_drain(q, 100) == 0);
  pthread_join(thread, &good);
  HOLDS(good == b);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_store_free(s);
  HOLDS(calls_of(&queued) == 30 && calls_of(&called) == 30);
}

static void *work(void *bucket) {
  for (int i = 0; i < 200; i++) {
    char key[16];
    rk_entry *e = NULL;
    size_t len = (size_t)snprintf(key, sizeof key, "key-%d", i % 17);
    if (rk_put(bucket, rk_buf(key, len), rk_buf(key, len), NULL, NULL, NULL) != RK_OK) return NULL;
    if (rk_get(bucket, rk_buf(key, len), NULL, &e, NULL) != RK_OK) return NULL;
    if (rk_entry_value(e, 0).len != len) return NULL;
    rk_entry_free(e);
  }
  return bucket;
}

static void any_thread_may_call(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  pthread_t threads[8];
  uint64_t number = 0;
  for (int i = 0; i < 8; i++) HOLDS(pthread_create(&threads[i], NULL, work, b) == 0);
  for (int i = 0; i < 8; i++) {
    void *good = NULL;
    pthread_join(threads[i], &good);
    HOLDS(good == b);
  }
  GIVES(RK_OK, rk_count(b, NULL, NULL, &number, &err));
  HOLDS(number == 17);
  rk_bucket_free(b);
  rk_store_free(s);
}

/* A thread that starts operations until the store refuses them. */
typedef struct { rk_bucket *bucket; rk_queue *queue; tally *tally; int accepted; rk_status refusal; } starter;

static void *start_until_refused(void *given) {
  starter *s = given;
  while ((s->refusal = rk_get_async(s->bucket, rk_str("k"), NULL, s->queue, count, s->tally, NULL)) == RK_OK) s->accepted++;
  return NULL;
}

static void a_close_waits_for_the_callbacks_of_accepted_operations(void) {
  for (int round = 0; round < 20; round++) {
    rk_store *s = round % 2 ? memory() : waiting_node();
    rk_bucket *b = default_bucket(s);
    rk_queue *q = NULL;
    pthread_t threads[4];
    starter starters[4];
    tally t;
    int accepted = 0, called;
    struct timespec moment = { 0, 2000000 };
    tally_init(&t);
    GIVES(RK_OK, rk_queue_open(s, &q, &err));
    for (int i = 0; i < 4; i++) {
      starter one = { b, i < 2 ? q : NULL, &t, 0, RK_OK };
      starters[i] = one;
      HOLDS(pthread_create(&threads[i], NULL, start_until_refused, &starters[i]) == 0);
    }
    nanosleep(&moment, NULL);
    GIVES(RK_OK, rk_close(s, 50, &err));
    called = calls_of(&t);
    for (int i = 0; i < 4; i++) {
      pthread_join(threads[i], NULL);
      HOLDS(starters[i].refusal == RK_CLOSED);
      accepted += starters[i].accepted;
    }
    HOLDS(called == accepted && rk_queue_drain(q, 10) == 0 && calls_of(&t) == called);
    rk_queue_free(q);
    rk_bucket_free(b);
    rk_store_free(s);
    HOLDS(calls_of(&t) == called);
  }
}
int main(void) {
  static const struct { const char *name; void (*run)(void); } tests[] = {
    /* First, so that its children inherit no threads' state. */
    { "exit_closes_the_ephemeral_nodes_of_its_own_process", exit_closes_the_ephemeral_nodes_of_its_own_process },
    { "an_exit_hook_can_use_a_store", an_exit_hook_can_use_a_store },
    { "nulls_are_refused", nulls_are_refused },
    { "nulls_in_tasks_and_clears_are_refused",
      nulls_in_tasks_and_clears_are_refused },
    { "log_messages_arrive_until_logging_ends", log_messages_arrive_until_logging_ends },
    { "a_blocked_log_callback_does_not_delay_the_store", a_blocked_log_callback_does_not_delay_the_store },
    { "a_test_cluster_refuses_invalid_arguments", a_test_cluster_refuses_invalid_arguments },
    { "a_dead_peer_causes_no_sigpipe", a_dead_peer_causes_no_sigpipe },
    { "wrong_arguments_are_refused", wrong_arguments_are_refused },
    { "wrong_numbers_are_refused", wrong_numbers_are_refused },
    { "a_merge_returns_the_status_of_its_function", a_merge_returns_the_status_of_its_function },
    { "every_item_has_its_own_status", every_item_has_its_own_status },
    { "nulls_in_transactions_and_locks_are_refused", nulls_in_transactions_and_locks_are_refused },
    { "wrong_conditions_and_lock_times_are_refused", wrong_conditions_and_lock_times_are_refused },
    { "a_failed_condition_gives_the_present_value", a_failed_condition_gives_the_present_value },
    { "a_closed_store_ends_transactions_and_locks", a_closed_store_ends_transactions_and_locks },
    { "a_transaction_reads_versions_and_ends_with_its_commit", a_transaction_reads_versions_and_ends_with_its_commit },
    { "every_call_on_a_closed_store_returns_closed", every_call_on_a_closed_store_returns_closed },
    { "a_forked_child_cannot_use_inherited_handles", a_forked_child_cannot_use_inherited_handles },
    { "stores_open_and_close_a_hundred_times", stores_open_and_close_a_hundred_times },
    { "completions_come_through_the_queue", completions_come_through_the_queue },
    { "an_asynchronous_increment_gives_the_sum", an_asynchronous_increment_gives_the_sum },
    { "asynchronous_numbers_are_decimal_text", asynchronous_numbers_are_decimal_text },
    { "a_cancel_calls_back_once", a_cancel_calls_back_once },
    { "a_close_completes_pending_operations", a_close_completes_pending_operations },
    { "nulls_in_queues_feeds_and_mirrors_are_refused", nulls_in_queues_feeds_and_mirrors_are_refused },
    { "wrong_arguments_of_waits_change_nothing", wrong_arguments_of_waits_change_nothing },
    { "a_canceled_wait_loses_nothing", a_canceled_wait_loses_nothing },
    { "a_queue_that_is_being_freed_refuses_operations", a_queue_that_is_being_freed_refuses_operations },
    { "a_queue_outlives_a_callback_that_a_close_runs", a_queue_outlives_a_callback_that_a_close_runs },
    { "dead_jobs_are_listed_across_pages", dead_jobs_are_listed_across_pages },
    { "a_close_ends_all_waits", a_close_ends_all_waits },
    { "any_thread_may_call", any_thread_may_call },
    { "a_close_waits_for_the_callbacks_of_accepted_operations", a_close_waits_for_the_callbacks_of_accepted_operations },
  };
  int failed = 0;
  alarm(600);
  for (size_t i = 0; i < sizeof tests / sizeof tests[0]; i++) {
    failures = 0;
    tests[i].run();
    if (failures) { printf("FAILED %s\n", tests[i].name); failed++; } else passes++;
    fflush(stdout);
  }
  printf("%d passed, %d failed\n", passes, failed);
  return failed != 0;
}

/* Tests queues, feeds, mirrors and other calls that wait: invalid arguments, cancellation, and the end of the store. */
#define _POSIX_C_SOURCE 200809L
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>

#include "misuse.h"

#define KEY rk_str("k")

static int is(rk_bytes bytes, const char *text) { return bytes.len == strlen(text) && memcmp(bytes.data, text, bytes.len) == 0; }

/* The arguments of the last callback. */
typedef struct { int calls; rk_status status; char value[64]; } outcome;

static void note(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *error) {
  outcome *o = user;
  rk_bytes value = rk_entry_value(entry, 0);
  (void)receipt;
  (void)error;
  o->calls++;
  o->status = s;
  snprintf(o->value, sizeof o->value, "%.*s", (int)value.len, value.len ? (const char *)value.data : "");
}

/* Waits for one callback, and returns its status. */
static rk_status completed(rk_queue *q, outcome *o) {
  struct pollfd readable = { rk_queue_fd(q), POLLIN, 0 };
  o->calls = 0;
  while (rk_queue_drain(q, 1) == 0 && poll(&readable, 1, WAIT_MS) != 0) {}
  return o->calls == 1 ? o->status : RK_INTERNAL;
}

static rk_status count_dead(void *user, rk_bytes id, rk_bytes value, uint64_t attempts, rk_bytes error) {
  *(int *)user += id.len > 0 && is(value, "k") && attempts == 1 && error.len == 0;
  return RK_OK;
}

void nulls_in_queues_feeds_and_mirrors_are_refused(void) {
  rk_claim_handle *c = (rk_claim_handle *)1;
  rk_lock_handle *l = (rk_lock_handle *)1;
  rk_feed *f = (rk_feed *)1;
  rk_mirror_handle *m = (rk_mirror_handle *)1;
  rk_entry *e = (rk_entry *)1;
  rk_rate_limit_result verdict = { 1, 1, 1 };
  rk_job_counts counts = { 1, 1, 1, 1 };
  int64_t age;
  REFUSED(rk_rate_limit(NULL, KEY, 1, 1000, 1, NULL, &verdict, &err));
  REFUSED(rk_get_or_set(NULL, KEY, merge_by, "empty", -1, NULL, &e, &err));
  REFUSED(rk_semaphore(NULL, KEY, 2, -1, -1, &l, &err));
  REFUSED(rk_push(NULL, KEY, KEY, 0, NULL, NULL, &err));
  REFUSED(rk_transaction_push(NULL, KEY, KEY, 0, &err));
  REFUSED(rk_claim(NULL, KEY, -1, -1, -1, 0, &c, &err));
  REFUSED(rk_claim_check(NULL, &err));
  REFUSED(rk_claim_done(NULL, &err));
  REFUSED(rk_claim_fail(NULL, KEY, &err));
  HOLDS(rk_claim_error(NULL).len == 0);
  REFUSED(rk_claim_release(NULL, 0, &err));
  REFUSED(rk_count_jobs(NULL, KEY, &counts, &err));
  REFUSED(rk_dead_jobs(NULL, KEY, count_dead, NULL, &err));
  REFUSED(rk_requeue_job(NULL, KEY, KEY, &err));
  REFUSED(rk_discard_job(NULL, KEY, KEY, &err));
  REFUSED(rk_delete_queue(NULL, KEY, NULL, NULL, &err));
  GIVES(RK_INVALID_ARGUMENT, rk_delete_queue_async(NULL, KEY, NULL, NULL, NULL, NULL, NULL));
  REFUSED(rk_watch(NULL, KEY, -1, &f, &err));
  REFUSED(rk_watch_prefix(NULL, KEY, -1, &f, &err));
  REFUSED(rk_subscribe(NULL, KEY, &f, &err));
  REFUSED(rk_publish(NULL, KEY, KEY, NULL, &err));
  REFUSED(rk_mirror(NULL, KEY, -1, -1, -1, &m, &err));
  HOLDS(c == NULL && l == NULL && f == NULL && m == NULL && e == NULL && verdict.allowed == 0 && counts.waiting == 0);
  REFUSED(rk_feed_next(NULL, 0, &e, &err));
  REFUSED(rk_mirror_get(NULL, KEY, &e, &err));
  REFUSED(rk_mirror_keys(NULL, &e, &err));
  REFUSED(rk_mirror_age(NULL, &age, &err));
  REFUSED(rk_mirror_sync(NULL, -1, &err));
  GIVES(RK_INVALID_ARGUMENT, rk_feed_next_async(NULL, 0, NULL, note, NULL, NULL));
  GIVES(RK_INVALID_ARGUMENT, rk_claim_async(NULL, KEY, -1, -1, -1, 0, &c, NULL, note, NULL, NULL));
  HOLDS(rk_claim_id(NULL).len == 0 && rk_claim_value(NULL).len == 0 && rk_claim_attempts(NULL) == 0);
  HOLDS(rk_entry_key(NULL).len == 0 && rk_entry_missed(NULL) == 0);
  rk_claim_free(NULL);
  rk_feed_close(NULL);
  rk_feed_free(NULL);
  rk_mirror_close(NULL);
  rk_mirror_free(NULL);
}

void wrong_arguments_of_waits_change_nothing(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_claim_handle *c = NULL;
  rk_lock_handle *l = NULL;
  rk_feed *f = NULL;
  rk_mirror_handle *m = NULL;
  rk_entry *e = NULL;
  rk_job_counts counts;
  GIVES(RK_OK, rk_put(b, KEY, KEY, NULL, NULL, &err));
  GIVES(RK_OK, rk_push(b, KEY, KEY, 0, NULL, NULL, &err));
  REFUSED(rk_push(b, KEY, KEY, -2, NULL, NULL, &err));
  REFUSED(rk_push(b, KEY, KEY, INT64_MAX, NULL, NULL, &err));
  REFUSED(rk_claim(b, KEY, -1, -1, -1, 0, NULL, &err));
  GIVES(RK_INVALID_ARGUMENT, rk_claim_async(b, KEY, -1, -1, -1, 0, NULL, NULL, note, NULL, NULL));
  REFUSED(rk_claim(b, KEY, -1, -2, -1, 0, &c, &err));
  REFUSED(rk_claim(b, KEY, -1, -1, INT64_MAX, 0, &c, &err));
  REFUSED(rk_count_jobs(b, KEY, NULL, &err));
  REFUSED(rk_dead_jobs(b, KEY, NULL, NULL, &err));
  REFUSED(rk_semaphore(b, rk_str("l"), 0, -1, -1, &l, &err));
  REFUSED(rk_semaphore(b, rk_str("l"), UINT32_MAX, -1, -1, &l, &err));
  REFUSED(rk_rate_limit(b, rk_str("r"), 1, -1, 1, NULL, NULL, &err));
  REFUSED(rk_get_or_set(b, KEY, NULL, NULL, -1, NULL, NULL, &err));
  REFUSED(rk_mirror(b, KEY, -1, -2, -1, &m, &err));
  GIVES(RK_OK, rk_mirror(b, KEY, -1, -1, -1, &m, &err));
  REFUSED(rk_mirror_get(m, KEY, NULL, &err));
  REFUSED(rk_mirror_age(m, NULL, &err));
  GIVES(RK_OK, rk_watch(b, KEY, -1, &f, &err));
  REFUSED(rk_feed_next(f, 0, NULL, &err));
  REFUSED(rk_feed_next(f, -2, &e, &err));
  GIVES(RK_OK, rk_feed_next(f, WAIT_MS, &e, &err));
  GIVES(RK_OK, rk_count_jobs(b, KEY, &counts, &err));
  HOLDS(is(rk_entry_key(e), "k") && counts.waiting == 1 && counts.claimed == 0);
  rk_entry_free(e);
  rk_feed_free(f);
  rk_mirror_free(m);
  rk_bucket_free(b);
  rk_store_free(s);
}

void a_canceled_wait_loses_nothing(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_queue *q = NULL;
  rk_op *ops[3];
  rk_feed *f = NULL;
  rk_claim_handle *c = NULL;
  rk_lock_handle *held = NULL, *l = NULL;
  outcome o;
  GIVES(RK_OK, rk_queue_open(s, &q, &err));
  GIVES(RK_OK, rk_subscribe(b, KEY, &f, &err));
  GIVES(RK_OK, rk_lock(b, KEY, -1, 0, &held, &err));
  GIVES(RK_OK, rk_feed_next_async(f, -1, q, note, &o, &ops[0]));
  GIVES(RK_OK, rk_claim_async(b, KEY, -1, WAIT_MS, -1, 0, &c, q, note, &o, &ops[1]));
  GIVES(RK_OK, rk_semaphore_async(b, KEY, 1, -1, WAIT_MS, &l, q, note, &o, &ops[2]));
  for (int i = 0; i < 3; i++) {
    rk_op_cancel(ops[i]);
    GIVES(RK_CANCELED, completed(q, &o));
    rk_op_free(ops[i]);
  }
  HOLDS(c == NULL && l == NULL);
  GIVES(RK_OK, rk_publish_async(b, KEY, rk_str("hello"), NULL, q, note, &o, NULL));
  GIVES(RK_OK, completed(q, &o));
  GIVES(RK_OK, rk_feed_next_async(f, -1, q, note, &o, NULL));
  HOLDS(completed(q, &o) == RK_OK && strcmp(o.value, "hello") == 0);
  GIVES(RK_OK, rk_push_async(b, KEY, rk_str("work"), 0, NULL, q, note, &o, NULL));
  GIVES(RK_OK, completed(q, &o));
  outcome pushed = o;
  GIVES(RK_OK, rk_claim_async(b, KEY, -1, WAIT_MS, -1, 0, &c, q, note, &o, NULL));
  HOLDS(completed(q, &o) == RK_OK && is(rk_claim_value(c), "work") && is(rk_claim_id(c), pushed.value));
  GIVES(RK_OK, rk_semaphore_async(b, KEY, 1, -1, WAIT_MS, &l, q, note, &o, NULL));
  GIVES(RK_OK, rk_lock_release(held, &err));
  HOLDS(completed(q, &o) == RK_OK && rk_lock_fence(l) > rk_lock_fence(held));
  GIVES(RK_OK, rk_rate_limit_async(b, rk_str("r"), 1, 3600000, 1, NULL, q, note, &o, NULL));
  HOLDS(completed(q, &o) == RK_OK && strcmp(o.value, "1") == 0);
  GIVES(RK_OK, rk_feed_next_async(f, -1, q, note, &o, NULL));
  rk_feed_free(f);
  GIVES(RK_END, completed(q, &o));
  rk_claim_free(c);
  rk_lock_free(l);
  rk_lock_free(held);
  rk_queue_free(q);
  rk_bucket_free(b);
  rk_store_free(s);
}

/* A reader of a feed, whose callback asks for the next message. */
typedef struct { rk_feed *feed; rk_queue *queue; int calls; rk_status next; } reader;

static void read_on(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *error) {
  reader *r = user;
  (void)s;
  (void)entry;
  (void)receipt;
  (void)error;
  r->calls++;
  r->next = rk_feed_next_async(r->feed, -1, r->queue, read_on, r, NULL);
}

void a_queue_that_is_being_freed_refuses_operations(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  reader r = { NULL, NULL, 0, RK_OK };
  GIVES(RK_OK, rk_queue_open(s, &r.queue, &err));
  GIVES(RK_OK, rk_subscribe(b, KEY, &r.feed, &err));
  GIVES(RK_OK, rk_feed_next_async(r.feed, -1, r.queue, read_on, &r, NULL));
  rk_queue_free(r.queue);
  HOLDS(r.calls == 1 && r.next == RK_CLOSED);
  rk_feed_free(r.feed);
  rk_bucket_free(b);
  rk_store_free(s);
}

typedef struct { rk_store *store; pthread_t closer; atomic_int calls, is_freed, was_freed_early; } race;

static void *close_store(void *store) {
  rk_close(store, -1, NULL);
  return NULL;
}

/* The first call lets a close on another thread take the second. That gives rk_queue_free time to return too early. */
static void race_with_close(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *error) {
  race *r = user;
  (void)s;
  (void)entry;
  (void)receipt;
  (void)error;
  if (r->calls++ == 0) {
    pthread_create(&r->closer, NULL, close_store, r->store);
    for (int ms = 0; ms < WAIT_MS && r->calls == 1; ms++) poll(NULL, 0, 1);
  } else {
    poll(NULL, 0, 200);
    r->was_freed_early = r->is_freed;
  }
}

void a_queue_outlives_a_callback_that_a_close_runs(void) {
  race r = { .store = memory() };
  rk_bucket *b = default_bucket(r.store);
  rk_queue *q = NULL;
  GIVES(RK_OK, rk_queue_open(r.store, &q, &err));
  for (int i = 0; i < 2; i++) GIVES(RK_OK, rk_get_async(b, KEY, NULL, q, race_with_close, &r, NULL));
  rk_queue_free(q);
  r.is_freed = 1;
  pthread_join(r.closer, NULL);
  HOLDS(r.calls == 2 && !r.was_freed_early);
  rk_bucket_free(b);
  rk_store_free(r.store);
}

void dead_jobs_are_listed_across_pages(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_claim_handle *c = NULL;
  int dead = 0;
  for (int i = 0; i < 300; i++) {
    GIVES(RK_OK, rk_push(b, KEY, KEY, 0, NULL, NULL, &err));
    GIVES(RK_OK, rk_claim(b, KEY, -1, WAIT_MS, 1, 0, &c, &err));
    GIVES(RK_OK, rk_claim_release(c, 0, &err));
    rk_claim_free(c);
  }
  GIVES(RK_OK, rk_dead_jobs(b, KEY, count_dead, &dead, &err));
  HOLDS(dead == 300);
  rk_bucket_free(b);
  rk_store_free(s);
}

typedef struct { rk_bucket *bucket; rk_feed *feed; rk_status status; pthread_t thread; } waiter;

static void *wait_for_ever(void *user) {
  waiter *w = user;
  rk_claim_handle *c = NULL;
  rk_entry *e = NULL;
  w->status = w->feed ? rk_feed_next(w->feed, -1, &e, NULL) : rk_claim(w->bucket, rk_str("empty"), -1, 3600000, -1, 0, &c, NULL);
  return NULL;
}

void a_close_ends_all_waits(void) {
  rk_store *s = memory();
  rk_bucket *b = default_bucket(s);
  rk_claim_handle *c = NULL;
  rk_mirror_handle *m = NULL;
  rk_entry *e = NULL;
  waiter waiters[4];
  memset(waiters, 0, sizeof waiters);
  GIVES(RK_OK, rk_watch(b, KEY, -1, &waiters[0].feed, &err));
  GIVES(RK_OK, rk_watch_prefix(b, NONE, -1, &waiters[1].feed, &err));
  GIVES(RK_OK, rk_subscribe(b, KEY, &waiters[2].feed, &err));
  waiters[3].bucket = b;
  for (int i = 0; i < 4; i++) pthread_create(&waiters[i].thread, NULL, wait_for_ever, &waiters[i]);
  GIVES(RK_OK, rk_mirror(b, NONE, -1, -1, -1, &m, &err));
  GIVES(RK_OK, rk_push(b, KEY, KEY, 0, NULL, NULL, &err));
  GIVES(RK_OK, rk_claim(b, KEY, -1, WAIT_MS, -1, 0, &c, &err));
  rk_feed_close(waiters[0].feed);
  pthread_join(waiters[0].thread, NULL);
  GIVES(RK_END, waiters[0].status);
  GIVES(RK_OK, rk_close(s, -1, &err));
  for (int i = 1; i < 4; i++) {
    pthread_join(waiters[i].thread, NULL);
    GIVES(RK_CLOSED, waiters[i].status);
  }
  GIVES(RK_CLOSED, rk_mirror_get(m, KEY, &e, &err));
  GIVES(RK_CLOSED, rk_mirror_sync(m, -1, &err));
  GIVES(RK_CLOSED, rk_claim_done(c, &err));
  HOLDS(is(rk_claim_value(c), "k"));
  for (int i = 0; i < 4; i++) rk_feed_free(waiters[i].feed);
  rk_claim_free(c);
  rk_mirror_free(m);
  rk_bucket_free(b);
  rk_store_free(s);
}

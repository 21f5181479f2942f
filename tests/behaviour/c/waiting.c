/* The steps for queues, rate limits, watches, mirrors and messages. The fields of a result are in its answer. */
#define _POSIX_C_SOURCE 200809L
#include "world.h"

#include <stdio.h>
#include <string.h>

#define IS(name) (strcmp(op, name) == 0)

/* Returns the BYTES of a step. Invalid ones set the fault of the case. */
static rk_bytes argument(world *w, json_t *step, const char *name) {
  int good;
  return bytes_of(w, json_object_get(step, name), &good);
}

/* Returns the place of the handle whose name is in a field of the step. */
static named_handle *handle(world *w, json_t *step, const char *field) {
  const char *name = json_string_value(json_object_get(step, field));
  named_handle *place = w->handles;
  while (place < w->handles + HANDLES_MAX - 1 && place->name[0] != 0 && strcmp(place->name, name) != 0) place++;
  if (place->name[0] != 0 && strcmp(place->name, name) != 0) fail(w, "too many handles");
  snprintf(place->name, sizeof place->name, "%s", name);
  return place;
}

static json_t *text(rk_bytes bytes) { return json_stringn(bytes.len ? bytes.data : "", bytes.len); }

static json_t *job_fields(rk_bytes value, uint64_t attempts, rk_bytes error) {
  return json_pack("{s:o, s:o, s:I}", "value", text(value), "error", text(error), "attempts", (json_int_t)attempts);
}

static rk_status first_dead(void *user, rk_bytes id, rk_bytes value, uint64_t attempts, rk_bytes error) {
  (void)id;
  ((given *)user)->answer = job_fields(value, attempts, error);
  return RK_END;
}

static rk_status compute(void *user, const rk_entry *now, rk_bytes *value) {
  const rk_bytes *wanted = user;
  (void)now;
  *value = rk_buf(memcpy(rk_alloc(wanted->len), wanted->data, wanted->len), wanted->len);
  return RK_OK;
}

static void of_queue(world *w, json_t *step, const char *op, rk_bucket *b, const rk_opts *o, given *g) {
  rk_bytes queue = argument(w, step, "queue");
  if (IS("push")) g->status = rk_push(b, queue, argument(w, step, "value"), number_of(step, "delay_ms"), o, NULL, &g->error);
  else if (IS("claim")) {
    named_handle *place = handle(w, step, "as");
    rk_claim_free(place->claim);
    g->status = rk_claim(b, queue, number_of(step, "ttl_ms"), number_of(step, "wait_ms"), number_of(step, "max_attempts"), number_of(step, "backoff_ms"),
                         &place->claim, &g->error);
    if (place->claim) g->answer = job_fields(rk_claim_value(place->claim), rk_claim_attempts(place->claim), rk_claim_error(place->claim));
  } else if (IS("queue_stats")) {
    rk_job_counts n;
    g->status = rk_count_jobs(b, queue, &n, &g->error);
    g->answer = json_pack("{s:i, s:i, s:i}", "waiting", (int)n.waiting, "claimed", (int)n.claimed, "dead", (int)n.dead);
  } else if (IS("dead_jobs")) g->status = rk_dead_jobs(b, queue, first_dead, g, &g->error);
  else if (IS("delete_queue")) {
    uint64_t deleted = 0;
    g->status = rk_delete_queue(b, queue, NULL, &deleted, &g->error);
    g->count = (int)deleted;
  } else if (IS("requeue_job") || IS("discard_job")) {
    g->status = (IS("requeue_job") ? rk_requeue_job : rk_discard_job)(b, queue, rk_claim_id(handle(w, step, "claim")->claim), &g->error);
    g->count = g->status == RK_OK;
  } else fail(w, "unknown op %s", op);
}

static void next(rk_feed *feed, int64_t wait_ms, given *g) {
  g->status = rk_feed_next(feed, wait_ms == -1 ? UNTIL_MS : wait_ms, &g->entry, &g->error);
  if (g->entry == NULL) return;
  json_t *value = rk_entry_count(g->entry) ? text(rk_entry_value(g->entry, 0)) : json_null();
  g->answer = json_pack("{s:o, s:o, s:b, s:b}", "key", text(rk_entry_key(g->entry)), "value", value, "versioned",
                        rk_entry_version(g->entry) != 0, "missed", rk_entry_missed(g->entry));
}

int of_handle(world *w, json_t *step, const char *op, given *g) {
  if (IS("check_claim")) g->status = rk_claim_check(handle(w, step, "claim")->claim, &g->error);
  else if (IS("done")) g->status = rk_claim_done(handle(w, step, "claim")->claim, &g->error);
  else if (IS("fail_job")) g->status = rk_claim_fail(handle(w, step, "claim")->claim, argument(w, step, "value"), &g->error);
  else if (IS("give_back")) g->status = rk_claim_release(handle(w, step, "claim")->claim, number_of(step, "delay_ms"), &g->error);
  else if (IS("next")) next(handle(w, step, "feed")->feed, number_of(step, "wait_ms"), g);
  else if (IS("close_feed")) rk_feed_close(handle(w, step, "feed")->feed);
  else if (IS("mirror_get")) {
    g->status = rk_mirror_get(handle(w, step, "mirror")->mirror, argument(w, step, "key"), &g->entry, &g->error);
  } else if (IS("mirror_sync")) {
    rk_mirror_handle *mirror = handle(w, step, "mirror")->mirror;
    g->status = rk_mirror_sync(mirror, -1, &g->error);
    if (g->status == RK_OK) g->status = rk_mirror_keys(mirror, &g->entry, &g->error);
    g->count = rk_entry_count(g->entry);
  } else return -1;
  see_value(g);
  g->absent &= g->answer == NULL;
  return w->fault[0] == 0;
}

int waiting(world *w, json_t *step, const char *op, rk_bucket *b, const rk_opts *o, given *g) {
  if (json_object_get(step, "queue")) of_queue(w, step, op, b, o, g);
  else if (IS("get_or_set")) {
    rk_bytes value = argument(w, step, "value");
    rk_opts write = *o;
    write.ttl_ms = number_of(step, "ttl_ms");
    g->status = rk_get_or_set(b, argument(w, step, "key"), compute, &value, -1, &write, &g->entry, &g->error);
  } else if (IS("rate_limit")) {
    rk_rate_limit_result r;
    uint64_t limit = (uint64_t)number_of(step, "limit"), cost = json_object_get(step, "cost") ? (uint64_t)number_of(step, "cost") : 1;
    g->status = rk_rate_limit(b, argument(w, step, "key"), limit, number_of(step, "per_ms"), cost, o, &r, &g->error);
    g->answer = json_pack("{s:b, s:i, s:b}", "allowed", r.allowed, "remaining", (int)r.remaining, "waits", r.retry_after_ms > 0);
  } else if (IS("watch_keys")) {
    rk_feed **feed = &handle(w, step, "as")->feed;
    if (json_object_get(step, "key")) g->status = rk_watch(b, argument(w, step, "key"), -1, feed, &g->error);
    else g->status = rk_watch_prefix(b, argument(w, step, "prefix"), -1, feed, &g->error);
  } else if (IS("subscribe")) g->status = rk_subscribe(b, argument(w, step, "channel"), &handle(w, step, "as")->feed, &g->error);
  else if (IS("publish")) g->status = rk_publish(b, argument(w, step, "channel"), argument(w, step, "value"), o, &g->error);
  else if (IS("mirror")) {
    rk_mirror_handle **mirror = &handle(w, step, "as")->mirror;
    g->status = rk_mirror(b, argument(w, step, "prefix"), -1, number_of(step, "max_bytes"), -1, mirror, &g->error);
  } else fail(w, "unknown op %s", op);
  see_value(g);
  g->absent &= g->answer == NULL;
  return w->fault[0] == 0;
}

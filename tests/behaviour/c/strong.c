/* Operations on strong buckets: counters, appends, updates, transactions and locks. */
#define _POSIX_C_SOURCE 200809L
#include "world.h"

#include <stdio.h>
#include <string.h>

int64_t number_of(json_t *step, const char *name) {
  json_t *number = json_object_get(step, name);
  return number ? (int64_t)json_integer_value(number) : -1;
}

/* The function of an update: appends the text in `user` to the value, or deletes the key if there is no text. */
static rk_status append_text(void *user, const rk_entry *now, rk_bytes *value) {
  const rk_bytes *text = user, old = rk_entry_value(now, 0);
  if (text == NULL) return RK_NOT_FOUND;
  char *made = rk_alloc(old.len + text->len);
  if (made == NULL) return RK_NOMEM;
  if (old.len) memcpy(made, old.data, old.len);
  if (text->len) memcpy(made + old.len, text->data, text->len);
  *value = rk_buf(made, old.len + text->len);
  return RK_OK;
}

static int update(world *w, json_t *step, rk_bucket *b, rk_bytes key, const rk_opts *o, given *g) {
  json_t *append = json_object_get(step, "append");
  rk_bytes text = { NULL, 0 };
  int good = 1;
  if (append) text = bytes_of(w, append, &good);
  if (!good) return 0;
  g->status = rk_update(b, key, append_text, append ? &text : NULL, o, &g->entry, &g->error);
  see_value(g);
  return 1;
}

/* Runs the steps of a transaction once. Returns 0 if the case has failed. */
static int run(world *w, json_t *step, rk_transaction *t, given *g) {
  size_t index;
  json_t *one;
  int good;
  g->items_count = json_array_size(json_object_get(step, "get"));
  g->items = keep(w, g->items_count * sizeof *g->items);
  json_array_foreach(json_object_get(step, "get"), index, one) {
    rk_entry *entry = NULL;
    rk_bytes key = bytes_of(w, one, &good);
    if (!good) return 0;
    g->items[index].status = g->status = rk_transaction_get(t, key, &entry, &g->error);
    g->items[index].value = copy(w, rk_entry_value(entry, 0));
    rk_entry_free(entry);
    if (g->status < 0) return 1;
  }
  json_array_foreach(json_object_get(step, "put"), index, one) {
    rk_bytes key = bytes_of(w, json_array_get(one, 0), &good), value = { NULL, 0 };
    if (good) value = bytes_of(w, json_array_get(one, 1), &good);
    if (!good) return 0;
    g->status = rk_transaction_put(t, key, value, NULL, &g->error);
    if (g->status < 0) return 1;
  }
  json_array_foreach(json_object_get(step, "push"), index, one) {
    rk_bytes queue = bytes_of(w, json_array_get(one, 0), &good), value = { NULL, 0 };
    if (good) value = bytes_of(w, json_array_get(one, 1), &good);
    if (!good) return 0;
    g->status = rk_transaction_push(t, queue, value, 0, &g->error);
    if (g->status < 0) return 1;
  }
  json_array_foreach(json_object_get(step, "delete"), index, one) {
    rk_bytes key = bytes_of(w, one, &good);
    if (!good) return 0;
    g->status = rk_transaction_delete(t, key, &g->error);
    if (g->status < 0) return 1;
  }
  return 1;
}

static int transaction(world *w, json_t *step, rk_bucket *b, const rk_opts *o, given *g) {
  json_t *meanwhile = json_object_get(step, "meanwhile");
  rk_transaction *t = NULL;
  int good = 1;
  g->status = rk_begin(b, o, &t, &g->error);
  while (good && g->status >= 0 && g->status != RK_END) {
    good = run(w, step, t, g);
    g->runs++;
    if (!good || g->status < 0) break;
    if (meanwhile && g->runs == 1) {
      int value_good;
      rk_bytes key = bytes_of(w, json_array_get(meanwhile, 0), &good);
      rk_bytes value = bytes_of(w, json_array_get(meanwhile, 1), &value_good);
      good = good && value_good;
      if (good && rk_put(b, key, value, NULL, NULL, NULL) != RK_OK) good = fail(w, "the other writer failed");
    }
    g->status = rk_transaction_commit(t, &g->error);
    if (g->status != RK_CONFLICT) break;
  }
  rk_transaction_free(t);
  return good;
}

static named_lock *lock_named(world *w, const char *name, int create) {
  for (size_t i = 0; i < LOCKS_MAX && name != NULL; i++) {
    if (strcmp(w->locks[i].name, name) == 0) return &w->locks[i];
    if (create && w->locks[i].name[0] == 0) {
      snprintf(w->locks[i].name, sizeof w->locks[i].name, "%s", name);
      return &w->locks[i];
    }
  }
  fail(w, "no lock %s", name ? name : "without a name");
  return NULL;
}

static int lock(world *w, json_t *step, rk_bucket *b, rk_bytes key, given *g) {
  named_lock *place = lock_named(w, json_string_value(json_object_get(step, "as")), 1);
  if (place == NULL) return 0;
  rk_lock_free(place->lock);
  int64_t permits = number_of(step, "permits"), ttl_ms = number_of(step, "ttl_ms"), wait_ms = number_of(step, "wait_ms");
  if (permits == -1) g->status = rk_lock(b, key, ttl_ms, wait_ms, &place->lock, &g->error);
  else g->status = rk_semaphore(b, key, (uint32_t)permits, ttl_ms, wait_ms, &place->lock, &g->error);
  g->version = rk_lock_fence(place->lock);
  return 1;
}

int held_lock(world *w, json_t *step, const char *op, given *g) {
  named_lock *place = lock_named(w, json_string_value(json_object_get(step, "lock")), 0);
  if (place == NULL) return 0;
  if (strcmp(op, "release") == 0) g->status = rk_lock_release(place->lock, &g->error);
  else g->status = rk_lock_check(place->lock, &g->error);
  return 1;
}

int strong(world *w, json_t *step, const char *op, rk_bucket *b, const rk_opts *o, given *g) {
  json_t *by = json_object_get(step, "by");
  int good, value_good = 1;
  if (strcmp(op, "transaction") == 0) return transaction(w, step, b, o, g);
  rk_bytes key = bytes_of(w, json_object_get(step, "key"), &good), value = { NULL, 0 };
  if (json_object_get(step, "value")) value = bytes_of(w, json_object_get(step, "value"), &value_good);
  if (!good || !value_good) return 0;
  if (strcmp(op, "lock") == 0) return lock(w, step, b, key, g);
  if (strcmp(op, "update") == 0) return update(w, step, b, key, o, g);
  if (strcmp(op, "append") == 0) g->status = rk_append(b, key, value, o, &g->count, &g->error);
  else if (strcmp(op, "touch") == 0) {
    int32_t exists = -1;
    g->status = rk_touch(b, key, number_of(step, "ttl_ms"), o, &exists, &g->error);
    g->count = (uint64_t)exists;
  } else {
    int64_t sum = 0;
    g->status = rk_incr(b, key, by ? (int64_t)json_integer_value(by) : 1, o, &sum, &g->error);
    g->count = (uint64_t)sum;
  }
  return 1;
}

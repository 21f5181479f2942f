/* A strong bucket: a counter, a transfer between two accounts, and a lock with its fence.
   cc strong.c $(pkg-config --cflags --libs ringkeep) */
#include <ringkeep.h>
#include <stdio.h>
#include <stdlib.h>

/* Reads an account in a transaction. An absent one is empty. */
static rk_status balance(rk_transaction *t, rk_bytes account, long *amount, rk_error *error) {
  rk_entry *entry = NULL;
  rk_status status = rk_transaction_get(t, account, &entry, error);
  char text[32] = "0";
  if (status == RK_OK) {
    rk_bytes value = rk_entry_value(entry, 0);
    snprintf(text, sizeof text, "%.*s", (int)value.len, (const char *)value.data);
  }
  *amount = strtol(text, NULL, 10);
  rk_entry_free(entry);
  return status;
}

static rk_status set_balance(rk_transaction *t, rk_bytes account, long amount, rk_error *error) {
  char text[32];
  int len = snprintf(text, sizeof text, "%ld", amount);
  return rk_transaction_put(t, account, rk_buf(text, (size_t)len), NULL, error);
}

/* Moves an amount, or nothing. Keys with the same {tag} can be in one transaction. */
static rk_status transfer(rk_bucket *bucket, rk_bytes from, rk_bytes to, long amount, rk_error *error) {
  rk_transaction *t = NULL;
  rk_status status = rk_begin(bucket, NULL, &t, error);
  while (status >= 0) {
    long has, gets;
    if ((status = balance(t, from, &has, error)) < 0 || (status = balance(t, to, &gets, error)) < 0) break;
    if ((status = set_balance(t, from, has - amount, error)) < 0) break;
    if ((status = set_balance(t, to, gets + amount, error)) < 0) break;
    /* After a conflict with another writer, also in a read, nothing is written and the steps run again. */
    status = rk_transaction_commit(t, error);
    if (status != RK_CONFLICT) break;
  }
  rk_transaction_free(t);
  return status;
}

int main(void) {
  rk_error error = RK_ERROR_INIT;
  rk_store *store = NULL;
  rk_bucket *bucket = NULL;
  rk_lock_handle *lock = NULL;
  int64_t visits = 0, left = 0;
  int failed = 1;

  if (rk_open(NULL, NULL, &store, &error) != RK_OK) goto end;
  if (rk_admin(store, "create_bucket", "{\"name\": \"bank\", \"kind\": \"strong\"}", NULL, &error) != RK_OK) goto end;
  if (rk_bucket_open(store, "bank", &bucket, &error) != RK_OK) goto end;

  if (rk_incr(bucket, rk_str("visits"), 1, NULL, &visits, &error) != RK_OK) goto end;
  if (rk_put(bucket, rk_str("{accounts}ada"), rk_str("100"), NULL, NULL, &error) != RK_OK) goto end;
  if (transfer(bucket, rk_str("{accounts}ada"), rk_str("{accounts}bob"), 30, &error) != RK_OK) goto end;
  if (rk_incr(bucket, rk_str("{accounts}ada"), 0, NULL, &left, &error) != RK_OK) goto end;
  printf("visit %lld, Ada has %lld\n", (long long)visits, (long long)left);

  if (rk_lock(bucket, rk_str("report"), -1, -1, &lock, &error) != RK_OK) goto end;
  printf("the printer refuses jobs with a fence below %llu\n", (unsigned long long)rk_lock_fence(lock));
  if (rk_lock_release(lock, &error) != RK_OK) goto end;
  failed = left != 70;

end:
  if (failed) fprintf(stderr, "%s: %s\n", rk_status_name(error.code), error.message);
  rk_lock_free(lock);
  rk_bucket_free(bucket);
  rk_store_free(store);
  return failed;
}

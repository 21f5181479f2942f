/* Ringkeep: a replicated key-value store inside your process. One header, C99, safe to use from any thread.
   Generated from ffi/src by `scripts/generate`; do not edit.
   Memory: a function returns objects through its out parameters. Free each one with the _free function of its type,
   which accepts NULL. After a failure, out parameters are NULL. Bytes read from an object are valid until it is freed,
   and those of an iterator until its next step. All functions copy the keys, values and options that they get, also
   the async ones. rk_close closes a store: later calls on it, or on anything opened from it, return RK_CLOSED.
   rk_store_free frees the handle. A handle inherited through fork returns RK_FORKED. */
#ifndef RINGKEEP_H
#define RINGKEEP_H

#include <stddef.h>
#include <stdint.h>

#define RK_API_VERSION 1u

/* rk_status: 0 is success, above 0 a special outcome, below 0 a failure. The numbers are stable. */
enum {
  RK_OK = 0, RK_NOT_FOUND = 1, RK_CONFLICT = 2, RK_END = 3,
  RK_TIMEOUT = -1, RK_QUORUM_UNAVAILABLE = -2, RK_INVALID_ARGUMENT = -3, RK_CLOSED = -4,
  RK_LOCKED = -5, RK_FORKED = -6, RK_OVERLOADED = -7, RK_CORRUPTION = -8,
  RK_IO = -9, RK_UNAUTHORIZED = -10, RK_VERSION_MISMATCH = -11, RK_CANCELED = -12,
  RK_NOMEM = -13, RK_TOO_MANY_SIBLINGS = -14, RK_STORAGE_FULL = -15, RK_NO_SUCH_BUCKET = -16,
  RK_CLOCK_SKEW = -17, RK_PARTIAL = -18, RK_CONDITION_FAILED = -19, RK_INTERNAL = -99
};

/* Log levels: problems that need action; refused or slow requests; changes to the cluster; every request. */
enum { RK_LOG_ERROR = 1, RK_LOG_WARN, RK_LOG_INFO, RK_LOG_DEBUG };

/* rk_opts.consistency */
enum { RK_DEFAULT = 0, RK_ONE, RK_QUORUM, RK_ALL, RK_LOCAL_ONE, RK_LOCAL_QUORUM, RK_EACH_QUORUM };

#define RK_ERROR_INIT { sizeof(rk_error), RK_OK, 0, 0, 0, 0, "", 0, "" }
#define RK_OPTS_INIT { sizeof(rk_opts), RK_DEFAULT, -1, -1, -1, -1, -1, { 0, 0 }, -1, -1, UINT64_MAX, 0 }
#define RK_RANGE_ALL { { 0, 0 }, { 0, 0 }, { 0, 0 }, -1 }

/* A named keyspace of a store. */
typedef struct rk_bucket rk_bucket;

/* A claimed job. Its claim is renewed in the background until it is done, released, freed or lost. */
typedef struct rk_claim_handle rk_claim_handle;

/* A cluster of real nodes in this process, for tests. Nodes can be killed, restarted and disconnected. */
typedef struct rk_cluster rk_cluster;

/* Result of a read: the siblings of a key and their context. */
typedef struct rk_entry rk_entry;

/* A watch or a subscription. Several threads may share it; each entry goes to one of them. */
typedef struct rk_feed rk_feed;

/* A running scan. */
typedef struct rk_iter rk_iter;

/* A lock that is renewed in the background until it is released, freed or lost. */
typedef struct rk_lock_handle rk_lock_handle;

/* A copy of some keys in memory, which stays current until it is closed or freed. */
typedef struct rk_mirror_handle rk_mirror_handle;

/* A running operation. */
typedef struct rk_op rk_op;

/* A completion queue: finished operations wait here until a thread drains it. */
typedef struct rk_queue rk_queue;

/* Result of a write. */
typedef struct rk_receipt rk_receipt;

/* A store: a node or a client. Both have the same operations. */
typedef struct rk_store rk_store;

/* A long operation. It continues without its handle. */
typedef struct rk_task rk_task;

/* Several reads and writes that take effect at one moment. */
typedef struct rk_transaction rk_transaction;

/* Status of a call: 0 is success, above 0 a special outcome, below 0 a failure. The numbers are stable. */
typedef int32_t rk_status;

/* Details of a failure. Owned by the caller, fixed size, nothing to free but *found. `err` may always be
   NULL. Initialise it with RK_ERROR_INIT. */
typedef struct rk_error {
  /* sizeof(rk_error), set by the caller. */
  uint32_t size;
  /* The status that the call returned. */
  rk_status code;
  /* Replicas that had to answer. Set for RK_TIMEOUT and RK_QUORUM_UNAVAILABLE. */
  int32_t needed;
  /* Replicas that answered in time. */
  int32_t received;
  /* 0 only if the write has certainly not been stored. */
  uint8_t maybe_applied;
  /* Whether the same request may succeed later. */
  uint8_t retryable;
  /* The error message in UTF-8, terminated by a zero byte and truncated if it is too long. */
  char message[512];
  /* Set by the caller: where to put the key's present entry if a condition fails (RK_CONDITION_FAILED).
     NULL: not wanted. Each call first sets *found to NULL. Free the entry with rk_entry_free. */
  rk_entry **found;
  /* Names the request if a write in a strong bucket may have been applied. To repeat the call without
     applying it twice, pass this as rk_opts.retry. Otherwise empty. */
  char request[72];
} rk_error;

/* Borrowed bytes, of the caller or of an object. NULL with length 0 is empty. */
typedef struct rk_bytes {
  /* The first byte. */
  const void *data;
  /* The length in bytes. */
  size_t len;
} rk_bytes;

/* Options of a call; NULL for defaults. Initialise them with RK_OPTS_INIT; -1 means not given. A read
   ignores the options of writes, and a write ignores r. Options of the other kind of bucket are refused. */
typedef struct rk_opts {
  /* sizeof(rk_opts), set by the caller. */
  uint32_t size;
  /* Consistency level. Cannot be combined with r or w. */
  int32_t consistency;
  /* Number of owners that must answer a read. */
  int32_t r;
  /* Number of owners that must store a write. */
  int32_t w;
  /* Whether fallback nodes count for unavailable owners: 0 or 1. Cannot be combined with RK_ALL. */
  int32_t sloppy;
  /* Time limit of the call in milliseconds, or of each step of a scan. The default limit applies to each
     key of a batch and to each page of a count or clear. */
  int64_t timeout_ms;
  /* Time to live of the value in milliseconds; 0: it never expires. */
  int64_t ttl_ms;
  /* Context of an earlier read or write. The write replaces the siblings that it covers. */
  rk_bytes context;
  /* 1: write only if the key has no value. If a condition does not hold, the write fails with
     RK_CONDITION_FAILED. Conditions need a strong bucket. */
  int32_t if_absent;
  /* 1: write only if the key has a value. */
  int32_t if_present;
  /* Write only if the key has this version, from rk_entry_version. 0, that of an absent key: as if_absent. */
  uint64_t if_match;
  /* Repeats the call that failed with this rk_error.request, without applying it twice. The other arguments
     must be the same, except timeout_ms. To repeat a transaction, pass this to rk_begin. NULL or empty: this
     is a new call. */
  const char *retry;
} rk_opts;

/* Completion callback. It runs exactly once, even if the operation is canceled: on the thread that drains
   the queue, or with queue NULL on a thread of the library, one at a time. entry or receipt is NULL unless
   the operation returns one. err is NULL unless it failed. With RK_CONDITION_FAILED, entry is the key's
   present entry. All pointers are borrowed until the callback returns. A callback may call every function
   except rk_close and rk_store_free of its own store. For rk_queue_free, see there. */
typedef void (*rk_done)(void *user, rk_status s, const rk_entry *entry, const rk_receipt *receipt, const rk_error *err);

/* The result of rk_rate_limit. */
typedef struct rk_rate_limit_result {
  int32_t allowed;
  uint64_t remaining;
  int64_t retry_after_ms;
} rk_rate_limit_result;

/* The keys that a scan or count visits, in byte order. Empty bytes set no bound. */
typedef struct rk_range {
  /* Only keys with this prefix. */
  rk_bytes prefix;
  /* Only keys at or after this one. */
  rk_bytes start;
  /* Only keys before this one. */
  rk_bytes end;
  /* Maximum number of items; -1: no limit. */
  int64_t limit;
} rk_range;

/* Computes the new value of a key, for rk_merge, rk_update and rk_get_or_set. now has the present siblings;
   none if the key is absent. Set *value to memory from rk_alloc; the library frees it. Return RK_OK to store the
   value and RK_NOT_FOUND to delete the key. Any other status ends the operation, which returns it. */
typedef rk_status (*rk_change_fn)(void *user, const rk_entry *now, rk_bytes *value);

/* The result of rk_count_jobs. */
typedef struct rk_job_counts {
  /* Jobs that are ready or delayed. */
  uint64_t waiting;
  /* Jobs that a worker holds. */
  uint64_t claimed;
  /* Jobs that have used up their attempts. */
  uint64_t dead;
  /* How long the oldest ready job has waited. */
  int64_t age_ms;
} rk_job_counts;

/* Receives a dead job, whose bytes are borrowed until it returns. Return RK_OK to get the next one. */
typedef rk_status (*rk_dead_fn)(void *user, rk_bytes id, rk_bytes value, uint64_t attempts, rk_bytes error);

/* Receives one log record at a time, on a thread of the library. target names the component, such as
   ringkeep::audit. Both strings are borrowed until the function returns. It may call the library. */
typedef void (*rk_log_fn)(void *user, int level, const char *target, const char *message);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/* The RK_API_VERSION of the loaded library. */
uint32_t rk_api_version(void);

/* The name of a status without RK_, such as "TIMEOUT". All languages use the same names. Never NULL. */
const char *rk_status_name(rk_status s);

/* Opens a node. path NULL: all data stays in memory. options: NULL, or percent-encoded key=value pairs
   joined by '&', with the names of the settings file. Examples: "create=1&listen=127.0.0.1:7400",
   "listen=...&seeds=a:7400,b:7400&location=aws/eu-1/a". */
rk_status rk_open(const char *path, const char *options, rk_store **out, rk_error *err);

/* Connects a client. uri: addresses of nodes, and options, as in
   "ringkeep://a:7400,b:7400?cluster_name=shop&timeout=2s". docs/API.md lists them. NULL: a node on this machine. */
rk_status rk_connect(const char *uri, rk_store **out, rk_error *err);

/* Opens the node or client that the variables RINGKEEP_* describe: see docs/API.md. path as for rk_open. */
rk_status rk_from_env(const char *path, rk_store **out, rk_error *err);

/* Waits until the store can serve operations: a new node must join its cluster. timeout_ms -1: one minute. */
rk_status rk_ready(rk_store *s, int64_t timeout_ms, rk_error *err);

/* Closes a store. Running operations may finish within timeout_ms (-1: the configured default); the others
   fail. Then this thread runs the callbacks that wait in its queues. None runs after it returns. Idempotent. */
rk_status rk_close(rk_store *s, int64_t timeout_ms, rk_error *err);

/* Frees a store, and closes it first if necessary. A node of a test cluster stays open. */
void rk_store_free(rk_store *s);

/* The stable id of a node; NULL for a client. Borrowed until the store is freed. */
const char *rk_node_id(const rk_store *s);

/* The "host:port" of a node; NULL for a client or a node without a port. Borrowed until the store is freed. */
const char *rk_address(const rk_store *s);

/* Opens a bucket; name NULL: the default bucket. Whether it exists is checked by each operation. */
rk_status rk_bucket_open(rk_store *s, const char *name, rk_bucket **out, rk_error *err);

/* Frees a bucket handle. */
void rk_bucket_free(rk_bucket *b);

/* Reads the value that the resolver picks. RK_NOT_FOUND: *out is NULL. RK_CONFLICT: *out has all siblings. */
rk_status rk_get(rk_bucket *b, rk_bytes key, const rk_opts *o, rk_entry **out, rk_error *err);

/* Reads a key. *out gets all live siblings and their context. An absent key has no siblings. */
rk_status rk_read(rk_bucket *b, rk_bytes key, const rk_opts *o, rk_entry **out, rk_error *err);

/* Like rk_read, but returns at once: see rk_get_async. */
rk_status rk_read_async(rk_bucket *b, rk_bytes key, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Stores a value. In a strong bucket, if_absent, if_present or if_match makes the write conditional. It
   fails with RK_CONDITION_FAILED if the condition does not hold. *out gets the new version or context.
   out may be NULL. */
rk_status rk_put(rk_bucket *b, rk_bytes key, rk_bytes value, const rk_opts *o, rk_receipt **out, rk_error *err);

/* Like rk_put, but returns at once: see rk_get_async. */
rk_status rk_put_async(rk_bucket *b,
                       rk_bytes key,
                       rk_bytes value,
                       const rk_opts *o,
                       rk_queue *q,
                       rk_done cb,
                       void *user,
                       rk_op **op);

/* Deletes a key, with the same conditions as a put. In an eventual bucket, a delete without a context
   also deletes siblings that the caller has not read. *out gets the new version or context. out may be
   NULL. */
rk_status rk_delete(rk_bucket *b, rk_bytes key, const rk_opts *o, rk_receipt **out, rk_error *err);

/* Like rk_delete, but returns at once: see rk_get_async. */
rk_status rk_delete_async(rk_bucket *b, rk_bytes key, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Adds by to a decimal integer. An absent key counts as 0. An existing value keeps its expiry. Only in
   strong buckets. *out gets the sum. out may be NULL. Options: ttl_ms, timeout_ms, retry. */
rk_status rk_incr(rk_bucket *b, rk_bytes key, int64_t by, const rk_opts *o, int64_t *out, rk_error *err);

/* Like rk_incr, but returns at once: see rk_get_async. The value of the entry is the result, as decimal
   text. */
rk_status rk_incr_async(rk_bucket *b, rk_bytes key, int64_t by, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Appends to a value. An absent key counts as empty. An existing value keeps its expiry. Only in strong
   buckets. *out gets the new length in bytes. out may be NULL. Options: ttl_ms, timeout_ms, retry. */
rk_status rk_append(rk_bucket *b, rk_bytes key, rk_bytes value, const rk_opts *o, uint64_t *out, rk_error *err);

/* Like rk_append, but returns at once: see rk_get_async. The value of the entry is the result, as
   decimal text. */
rk_status rk_append_async(rk_bucket *b,
                          rk_bytes key,
                          rk_bytes value,
                          const rk_opts *o,
                          rk_queue *q,
                          rk_done cb,
                          void *user,
                          rk_op **op);

/* Gives a value a new time to live, without sending the value. With a ttl_ms of 0, it never expires. The
   value gets a new version. Only in strong buckets. *out gets whether the key exists. out may be NULL.
   Options: timeout_ms, retry. */
rk_status rk_touch(rk_bucket *b, rk_bytes key, int64_t ttl_ms, const rk_opts *o, int32_t *out, rk_error *err);

/* Like rk_touch, but returns at once: see rk_get_async. The value of the entry is "1" or "0". */
rk_status rk_touch_async(rk_bucket *b,
                         rk_bytes key,
                         int64_t ttl_ms,
                         const rk_opts *o,
                         rk_queue *q,
                         rk_done cb,
                         void *user,
                         rk_op **op);

/* Counts a call against a limit that all processes share: limit calls in the time per_ms. A call counts
   as cost calls, and a cost of 0 only looks. A refused call does not count. Only in strong buckets. *out
   gets whether the call is allowed, how many more would be, and how long to wait after a refusal. out
   may be NULL. Options: timeout_ms, retry. */
rk_status rk_rate_limit(rk_bucket *b,
                        rk_bytes key,
                        uint64_t limit,
                        int64_t per_ms,
                        uint64_t cost,
                        const rk_opts *o,
                        rk_rate_limit_result *out,
                        rk_error *err);

/* Like rk_rate_limit, but returns at once: see rk_get_async. The entry has one value for each field, as
   decimal text. */
rk_status rk_rate_limit_async(rk_bucket *b,
                              rk_bytes key,
                              uint64_t limit,
                              int64_t per_ms,
                              uint64_t cost,
                              const rk_opts *o,
                              rk_queue *q,
                              rk_done cb,
                              void *user,
                              rk_op **op);

/* Sends a message to all who subscribe to the channel now. Each gets it at most once. Nothing is stored.
   Options: timeout_ms. */
rk_status rk_publish(rk_bucket *b, rk_bytes channel, rk_bytes value, const rk_opts *o, rk_error *err);

/* Like rk_publish, but returns at once: see rk_get_async. */
rk_status rk_publish_async(rk_bucket *b,
                           rk_bytes channel,
                           rk_bytes value,
                           const rk_opts *o,
                           rk_queue *q,
                           rk_done cb,
                           void *user,
                           rk_op **op);

/* Deletes a queue with all of its jobs, also the claimed and the dead ones. After a failure, jobs that
   were already deleted stay deleted. Only in strong buckets. *out gets their number. out may be NULL.
   Options: timeout_ms. */
rk_status rk_delete_queue(rk_bucket *b, rk_bytes queue, const rk_opts *o, uint64_t *out, rk_error *err);

/* Like rk_delete_queue, but returns at once: see rk_get_async. The value of the entry is the result, as
   decimal text. */
rk_status rk_delete_queue_async(rk_bucket *b, rk_bytes queue, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Counts the keys that have a value. *out gets their number. range NULL: all keys. */
rk_status rk_count(rk_bucket *b, const rk_range *range, const rk_opts *o, uint64_t *out, rk_error *err);

/* Like rk_count, but returns at once: see rk_get_async. The value of the entry is the result, as decimal
   text. */
rk_status rk_count_async(rk_bucket *b, const rk_range *range, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Deletes all keys that a scan returns. After a failure, keys that were already deleted stay deleted.
   *out gets their number. out may be NULL. range NULL: all keys. */
rk_status rk_clear(rk_bucket *b, const rk_range *range, const rk_opts *o, uint64_t *out, rk_error *err);

/* Like rk_clear, but returns at once: see rk_get_async. The value of the entry is the result, as decimal
   text. */
rk_status rk_clear_async(rk_bucket *b, const rk_range *range, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Merges the siblings of a key in an eventual bucket: reads them, calls fn, and stores the result with their
   context. *out gets the stored value and the new context; no sibling after a delete. out may be NULL. */
rk_status rk_merge(rk_bucket *b, rk_bytes key, rk_change_fn fn, void *user, const rk_opts *o, rk_entry **out, rk_error *err);

/* Changes a value in a strong bucket atomically: reads it, calls fn, and stores the result. fn runs again if
   another writer changes the key meanwhile. *out gets the new value without its version and expiry; no
   sibling after a delete. out may be NULL. Options: timeout_ms, ttl_ms, retry. If a repeated call has taken
   effect before, fn does not run, and *out gets the present value. */
rk_status rk_update(rk_bucket *b, rk_bytes key, rk_change_fn fn, void *user, const rk_opts *o, rk_entry **out, rk_error *err);

/* Reads a value in a strong bucket. If there is none, one process calls its fn and stores the result, while the
   others wait for it, for up to wait_ms; -1: 60 s. If fn returns another status than RK_OK, nothing is stored, and
   the next one tries. Nothing is stored either if the key is written or deleted meanwhile.
   *out gets the value. out may be NULL. Options of the write: ttl_ms, timeout_ms. */
rk_status rk_get_or_set(rk_bucket *b,
                        rk_bytes key,
                        rk_change_fn fn,
                        void *user,
                        int64_t wait_ms,
                        const rk_opts *o,
                        rk_entry **out,
                        rk_error *err);

/* Begins a transaction in a strong bucket. All its keys need the same {tag}. Nothing is written before
   rk_transaction_commit. Options: timeout_ms, the limit for the whole transaction, and retry. RK_END: the
   transaction that retry repeats has taken effect, so there is nothing left to do; *out is NULL. */
rk_status rk_begin(rk_bucket *b, const rk_opts *o, rk_transaction **out, rk_error *err);

/* Reads a key. The commit conflicts if another writer changes the key before it. RK_NOT_FOUND: *out is NULL.
   All reads come from one snapshot. RK_CONFLICT: another writer has changed a key that was read before; *out is
   NULL. Skip the remaining steps and call rk_transaction_commit, which writes nothing and returns RK_CONFLICT.
   A value that the transaction has written itself has neither version nor expiry before the commit. */
rk_status rk_transaction_get(rk_transaction *t, rk_bytes key, rk_entry **out, rk_error *err);

/* Stores a value when the transaction is committed. Options: ttl_ms. Without it, a key that the transaction has
   read keeps its expiry. */
rk_status rk_transaction_put(rk_transaction *t, rk_bytes key, rk_bytes value, const rk_opts *o, rk_error *err);

/* Deletes a key when the transaction is committed. */
rk_status rk_transaction_delete(rk_transaction *t, rk_bytes key, rk_error *err);

/* Adds a job to a queue when the transaction is committed, as rk_push does. The name of the queue needs the {tag}
   of the transaction. */
rk_status rk_transaction_push(rk_transaction *t, rk_bytes queue, rk_bytes value, int64_t delay_ms, rk_error *err);

/* Writes all changes at once. RK_CONFLICT: another writer changed a key that the transaction had read, so
   nothing was written. The transaction is empty again: run all its steps once more, then commit again. After
   any other result the transaction has ended, and its functions return RK_INVALID_ARGUMENT. */
rk_status rk_transaction_commit(rk_transaction *t, rk_error *err);

/* Frees a transaction. Changes that were not committed are dropped. */
void rk_transaction_free(rk_transaction *t);

/* Takes a lock in a strong bucket, which one holder has at a time, in the order of arrival. A process that is
   paused for longer than ttl_ms loses its lock without noticing, so a lock alone cannot protect other systems.
   Its fence can: see rk_lock_fence.
   ttl_ms: how long the lock lives after its holder has died, at least 100; -1: 10 s. wait_ms: how long to
   wait for another holder; 0: fail at once; -1: as long as the ttl. Then it fails with RK_CONDITION_FAILED. */
rk_status rk_lock(rk_bucket *b, rk_bytes key, int64_t ttl_ms, int64_t wait_ms, rk_lock_handle **out, rk_error *err);

/* Like rk_lock, but up to permits holders have the lock at once: 1 to 1,024. */
rk_status rk_semaphore(rk_bucket *b, rk_bytes key, uint32_t permits, int64_t ttl_ms, int64_t wait_ms, rk_lock_handle **out, rk_error *err);

/* Like rk_semaphore, but returns at once, and can be canceled: see rk_get_async. With 1 permit, it takes a lock.
   *out is written just before the callback runs, so out must stay valid until then. */
rk_status rk_semaphore_async(rk_bucket *b,
                             rk_bytes key,
                             uint32_t permits,
                             int64_t ttl_ms,
                             int64_t wait_ms,
                             rk_lock_handle **out,
                             rk_queue *q,
                             rk_done cb,
                             void *user,
                             rk_op **op);

/* A number that is greater for every later holder, below 2^63. Pass it to the system that the lock protects,
   and let that system refuse smaller fences than it has seen. 0 if l is NULL. */
uint64_t rk_lock_fence(const rk_lock_handle *l);

/* Checks that nobody else can have the lock at this moment. RK_CONDITION_FAILED: it is lost or was released;
   stop the work that it protects. */
rk_status rk_lock_check(const rk_lock_handle *l, rk_error *err);

/* Releases a lock to the next one that waits. No effect if it was released before. RK_CONDITION_FAILED: it
   was lost before. After any other failure, the release is repeated in the background. */
rk_status rk_lock_release(rk_lock_handle *l, rk_error *err);

/* Frees a lock. If it is still held, it is released in the background. */
void rk_lock_free(rk_lock_handle *l);

/* Adds a job to a queue in a strong bucket. A queue delivers each job at least once, and the oldest first. Its
   name is apart from the keys. The job can be claimed after delay_ms. The value of *out is its id. out may be
   NULL. Options: timeout_ms, retry. */
rk_status rk_push(rk_bucket *b,
                  rk_bytes queue,
                  rk_bytes value,
                  int64_t delay_ms,
                  const rk_opts *o,
                  rk_entry **out,
                  rk_error *err);

/* Like rk_push, but returns at once: see rk_get_async. */
rk_status rk_push_async(rk_bucket *b,
                        rk_bytes queue,
                        rk_bytes value,
                        int64_t delay_ms,
                        const rk_opts *o,
                        rk_queue *q,
                        rk_done cb,
                        void *user,
                        rk_op **op);

/* Claims the oldest job of a queue. RK_NOT_FOUND: there is none after wait_ms; *out is NULL. ttl_ms: how long
   the job stays claimed after this process has died; -1: 30 s. max_attempts: after this many attempts the job is
   dead; -1: 5. backoff_ms: the pause after its first failure, which grows fourfold; -1: 4 s. The wait outlasts outages,
   and ends with RK_CLOSED when another thread closes the store. rk_close waits for the claims that have not ended. */
rk_status rk_claim(rk_bucket *b,
                   rk_bytes queue,
                   int64_t ttl_ms,
                   int64_t wait_ms,
                   int64_t max_attempts,
                   int64_t backoff_ms,
                   rk_claim_handle **out,
                   rk_error *err);

/* Like rk_claim, but returns at once, and can be canceled: see rk_get_async. *out is written just before the
   callback runs, so out must stay valid until then. */
rk_status rk_claim_async(rk_bucket *b,
                         rk_bytes queue,
                         int64_t ttl_ms,
                         int64_t wait_ms,
                         int64_t max_attempts,
                         int64_t backoff_ms,
                         rk_claim_handle **out,
                         rk_queue *q,
                         rk_done cb,
                         void *user,
                         rk_op **op);

/* The id of a claimed job. Empty if c is NULL. */
rk_bytes rk_claim_id(const rk_claim_handle *c);

/* The value of a claimed job. Empty if c is NULL. */
rk_bytes rk_claim_value(const rk_claim_handle *c);

/* How often the job was claimed, including this time. 0 if c is NULL. */
uint64_t rk_claim_attempts(const rk_claim_handle *c);

/* The error with which the job has last failed. Empty if there is none, or if c is NULL. */
rk_bytes rk_claim_error(const rk_claim_handle *c);

/* Checks that this process still holds the job. RK_CONDITION_FAILED: the claim is lost or has ended. */
rk_status rk_claim_check(const rk_claim_handle *c, rk_error *err);

/* Removes the job from its queue. RK_CONDITION_FAILED: the claim was lost. RK_INVALID_ARGUMENT: the job has
   ended before. */
rk_status rk_claim_done(rk_claim_handle *c, rk_error *err);

/* Gives the job back, to be claimed again after its backoff. After its last attempt, it is dead. It keeps the first
   1,000 bytes of error, which is UTF-8. */
rk_status rk_claim_fail(rk_claim_handle *c, rk_bytes error, rk_error *err);

/* Gives the job back, to be claimed again after delay_ms. After its last attempt, it is dead. */
rk_status rk_claim_release(rk_claim_handle *c, int64_t delay_ms, rk_error *err);

/* Frees a claim. If the job is still held, that counts as its failure. */
void rk_claim_free(rk_claim_handle *c);

/* Counts the jobs of a queue. */
rk_status rk_count_jobs(rk_bucket *b, rk_bytes queue, rk_job_counts *out, rk_error *err);

/* Calls fn for each dead job of a queue, until it returns another status than RK_OK. */
rk_status rk_dead_jobs(rk_bucket *b, rk_bytes queue, rk_dead_fn fn, void *user, rk_error *err);

/* Puts a dead job back into its queue. RK_NOT_FOUND: no dead job has this id. */
rk_status rk_requeue_job(rk_bucket *b, rk_bytes queue, rk_bytes id, rk_error *err);

/* Deletes a dead job. RK_NOT_FOUND: no dead job has this id. */
rk_status rk_discard_job(rk_bucket *b, rk_bytes queue, rk_bytes id, rk_error *err);

/* Watches a key. The feed gives its present value, and then its latest state after each change. It never goes
   back to an older state, but may skip some. If the cluster is away for timeout_ms, a call fails, and the watch
   continues; -1: 30 s. */
rk_status rk_watch(rk_bucket *b, rk_bytes key, int64_t timeout_ms, rk_feed **out, rk_error *err);

/* Like rk_watch, for all keys with a prefix. There is no order between the keys. */
rk_status rk_watch_prefix(rk_bucket *b, rk_bytes prefix, int64_t timeout_ms, rk_feed **out, rk_error *err);

/* Subscribes to a channel. The feed gives the messages that are published after this call: each at most once, in
   the order of its publisher. */
rk_status rk_subscribe(rk_bucket *b, rk_bytes channel, rk_feed **out, rk_error *err);

/* Waits for the next change or message; wait_ms -1: without a limit. rk_entry_key tells its key or channel. After
   a delete or an expiry, the entry has no value. RK_NOT_FOUND: nothing came within wait_ms, or another thread took
   it. RK_END: the feed was closed. In both cases *out is NULL. */
rk_status rk_feed_next(rk_feed *f, int64_t wait_ms, rk_entry **out, rk_error *err);

/* Like rk_feed_next, but returns at once: see rk_get_async. A call that is canceled loses no entry. */
rk_status rk_feed_next_async(rk_feed *f, int64_t wait_ms, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Ends a feed, and the calls that wait for it in other threads. No effect if it was closed before. */
void rk_feed_close(rk_feed *f);

/* Closes and frees a feed. */
void rk_feed_free(rk_feed *f);

/* Copies the keys with a prefix into memory, and keeps them current. Returns once the copy is complete, or fails
   after timeout_ms. Reads fail while its age exceeds max_age_ms, which is at least 2 s; -1: no limit. They also
   fail once its size exceeds max_bytes; -1: 64 MiB. */
rk_status rk_mirror(rk_bucket *b,
                    rk_bytes prefix,
                    int64_t max_age_ms,
                    int64_t max_bytes,
                    int64_t timeout_ms,
                    rk_mirror_handle **out,
                    rk_error *err);

/* Reads a value from memory. RK_NOT_FOUND: *out is NULL. */
rk_status rk_mirror_get(const rk_mirror_handle *m, rk_bytes key, rk_entry **out, rk_error *err);

/* Lists the keys of a mirror in byte order. They are the values of *out. */
rk_status rk_mirror_keys(const rk_mirror_handle *m, rk_entry **out, rk_error *err);

/* *out gets the milliseconds since the mirror was last known to be complete. */
rk_status rk_mirror_age(const rk_mirror_handle *m, int64_t *out, rk_error *err);

/* Waits until the mirror has every write that was confirmed before this call. timeout_ms -1: the default. */
rk_status rk_mirror_sync(const rk_mirror_handle *m, int64_t timeout_ms, rk_error *err);

/* Ends a mirror: its functions return RK_CLOSED, also those that wait in other threads. */
void rk_mirror_close(rk_mirror_handle *m);

/* Ends and frees a mirror. */
void rk_mirror_free(rk_mirror_handle *m);

/* Reads n keys (at most 2^24). out and each have room for n items. For each key, each gets RK_OK,
   RK_NOT_FOUND, RK_CONFLICT or a failure, and out gets an entry as from rk_get. Returns RK_PARTIAL if some
   keys failed. each may be NULL. */
rk_status rk_get_many(rk_bucket *b, const rk_bytes *keys, size_t n, const rk_opts *o, rk_entry **out, rk_status *each, rk_error *err);

/* Stores n values (at most 2^24). each has room for n items and gets RK_OK or a failure for each key.
   Returns RK_PARTIAL if some keys failed. each may be NULL. */
rk_status rk_put_many(rk_bucket *b,
                      const rk_bytes *keys,
                      const rk_bytes *values,
                      size_t n,
                      const rk_opts *o,
                      rk_status *each,
                      rk_error *err);

/* Starts a scan in key order. It streams the entries and is not a snapshot. range NULL: all keys. */
rk_status rk_scan(rk_bucket *b, const rk_range *range, const rk_opts *o, rk_iter **out, rk_error *err);

/* Returns the next key with the value that the resolver picks. RK_CONFLICT: e has all siblings, and the scan
   can continue. RK_END: no more keys. key and e are borrowed until the next step and may be NULL. Use from
   one thread at a time. */
rk_status rk_iter_next(rk_iter *it, rk_bytes *key, const rk_entry **e, rk_error *err);

/* Frees a scan. */
void rk_iter_free(rk_iter *it);

/* The number of live siblings. 0: the key is absent; 1: it has a value; more: conflict. */
size_t rk_entry_count(const rk_entry *e);

/* The value of sibling i, oldest first. NULL with length 0 if there is no such sibling. */
rk_bytes rk_entry_value(const rk_entry *e, size_t i);

/* The expiry time of sibling i in Unix milliseconds. -1 if it never expires or does not exist. */
int64_t rk_entry_expires_ms(const rk_entry *e, size_t i);

/* The context that covers all siblings: opaque bytes to pass to rk_put or rk_delete. */
rk_bytes rk_entry_context(const rk_entry *e);

/* The version of the value in a strong bucket, below 2^63. Each write gives a greater one. 0 if the key is
   absent, and in eventual buckets. */
uint64_t rk_entry_version(const rk_entry *e);

/* The key of a change, or the channel of a message. Empty unless the entry comes from a feed. */
rk_bytes rk_entry_key(const rk_entry *e);

/* 1 if a subscriber may have missed messages before this one, for example because it was too slow. */
int32_t rk_entry_missed(const rk_entry *e);

/* Frees an entry. */
void rk_entry_free(rk_entry *e);

/* The context that covers this write and the versions that it replaced. */
rk_bytes rk_receipt_context(const rk_receipt *r);

/* The number of owners that had stored the write when the call returned. */
int32_t rk_receipt_owners(const rk_receipt *r);

/* The number of fallback nodes that had stored the write for unavailable owners. */
int32_t rk_receipt_fallbacks(const rk_receipt *r);

/* The version that this write gave to the key in a strong bucket. 0 in eventual buckets, and if there was
   nothing to delete. */
uint64_t rk_receipt_version(const rk_receipt *r);

/* Frees a receipt. */
void rk_receipt_free(rk_receipt *r);

/* Allocates memory for the result of an rk_change_fn. Returns NULL only if memory is exhausted. */
void *rk_alloc(size_t len);

/* Frees memory of rk_alloc. */
void rk_free(void *p);

/* Opens a completion queue for operations of this store. */
rk_status rk_queue_open(rk_store *s, rk_queue **out, rk_error *err);

/* The file descriptor to poll: readable while completions wait. Do not read from it. -1 if q is NULL.
   On Windows, it is a SOCKET. */
int rk_queue_fd(const rk_queue *q);

/* Runs at most max callbacks on this thread and returns how many it ran. Never blocks. */
size_t rk_queue_drain(rk_queue *q, size_t max);

/* Frees a queue: cancels its pending operations and runs their callbacks on this thread. If one of them starts
   an operation on this queue, it gets RK_CLOSED. Waits for the queue's callbacks on other threads, so these
   must not wait for the caller: for its mutex, or to free a queue or close a store whose callback it is in. */
void rk_queue_free(rk_queue *q);

/* Like rk_get, but returns at once. If the status is not RK_OK, nothing was started and the callback does
   not run. An invalid key or option is reported to the callback. op may be NULL. */
rk_status rk_get_async(rk_bucket *b, rk_bytes key, const rk_opts *o, rk_queue *q, rk_done cb, void *user, rk_op **op);

/* Requests cancellation. The callback still runs, with RK_CANCELED or the result. */
void rk_op_cancel(rk_op *op);

/* Frees the handle of an operation. The operation continues. */
void rk_op_free(rk_op *op);

/* Runs an admin command. For long operations, use rk_task_start. json: the arguments, or NULL. *out gets an
   entry with the answer as one JSON value; out may be NULL. Commands:
   - status, ring, buckets, metrics: take no arguments.
   - create_bucket {"name": "carts", ...}: takes the settings of a bucket, which docs/API.md lists. Times are
     in milliseconds, such as "ttl_ms": 60000.
   - alter_bucket {"name": "carts", ...}: changes the given settings.
   - alter_member {"node_id": id, "capacity": 2.0, "location": "eu/zone"}: changes the capacity, the location
     or both.
   - recover: rebuilds the voters after a majority of them is lost permanently. Runs on this node, or on the
     first node that a client reaches.
   - finish_upgrade: uses the formats of the new release now. It can then no longer be rolled back.
   - wait_archived {"timeout_ms": t, "since_ms": s}: waits until the archive has all writes that were acknowledged
     before, by default at most a minute. Fails with RK_INVALID_ARGUMENT if the cluster has no archive. Fails with
     RK_CORRUPTION, for good, if a recovery may have lost a write of this store since the Unix time s, by default 0.
   - explain {"bucket": "carts", "key": "text"} or {"key_hex": "00ff"}: returns partition, replicas (id,
     number, role, state, reachable, error, counts, recovering, record, hints_pending) and reads: the results of
     reads with r = 1, 2, ...
   - events {"after": n, "max": m, "timeout_ms": t}: returns the events after number n; waits at most 10 s
     for the first. Without after, it returns only the number of the last event. The answer is {"events",
     "last", "missed", "source", "time_ms"}. To continue, pass last as after, source as source and time_ms as
     since_ms. Another member can then continue the stream.
   - task {"task": id}, cancel_task {"task": id}: return the state of a task: {"task", "kind", "progress",
     "detail", "state": "running" | "done" | "failed", "error"}. All commands that change something do. */
rk_status rk_admin(rk_store *s, const char *command, const char *json, rk_entry **out, rk_error *err);

/* Starts a long operation; command and json as for rk_admin. Commands:
   - repair {"bucket": "carts"}: compares and repairs the replicas of an eventual bucket; json NULL: of all.
   - drop_bucket {"name": "carts"}: deletes a bucket and its data.
   - leave {"node_id": "..."}: the member hands over its data and leaves the cluster; json NULL: this node.
   - remove {"node_id": "...", "force": false}: removes a dead member permanently.
   - backup {"target": "..."}: reads the whole cluster into a new directory or URL. Runs in this process.
   - restore {"source": "..."}: loads a backup or an archive. Further fields: at_ms, bucket, prefix, into, replace,
     dry_run and secret. */
rk_status rk_task_start(rk_store *s, const char *command, const char *json, rk_task **out, rk_error *err);

/* The task's id; "" if task is NULL. Borrowed until the task is freed. Any store of the cluster can query the
   task with rk_admin's command task, {"task": id}. */
const char *rk_task_id(const rk_task *task);

/* Progress from 0 to 1. It is 1 only when the task is done. 0 if task is NULL, and in a forked child. */
double rk_task_progress(const rk_task *task);

/* Waits until the task has ended and returns its result; RK_CANCELED if it was canceled. timeout_ms -1: no
   limit. RK_TIMEOUT: the task is still running. */
rk_status rk_task_wait(rk_task *task, int64_t timeout_ms, rk_error *err);

/* Requests cancellation. Completed work is not undone. No effect if the task has ended. */
rk_status rk_task_cancel(rk_task *task, rk_error *err);

/* Frees the handle of a task. The task continues. */
void rk_task_free(rk_task *task);

/* Starts a cluster of size nodes (1 to 32). The default bucket has n replicas. path: the directory for the
   data. NULL: in memory, with disks that lose unsynced data in a crash. Returns when all nodes serve
   requests and know each other. */
rk_status rk_cluster_start(size_t size, uint32_t n, const char *path, rk_cluster **out, rk_error *err);

/* Returns node i, counted from 0. Freeing the handle does not stop the node. Call it again after a restart. */
rk_status rk_cluster_node(rk_cluster *c, size_t i, rk_store **out, rk_error *err);

/* Connects a client to all nodes. Network partitions between the nodes do not affect it. */
rk_status rk_cluster_client(rk_cluster *c, rk_store **out, rk_error *err);

/* Kills a node like kill -9: nothing is flushed. No effect if the node is not running. */
rk_status rk_cluster_kill(rk_cluster *c, size_t i, rk_error *err);

/* Restarts a killed member with the data that its disk still has. Get its new handle with rk_cluster_node. */
rk_status rk_cluster_restart(rk_cluster *c, size_t i, rk_error *err);

/* Cuts the network between groups of nodes until rk_cluster_heal. Replaces an earlier partition. nodes lists
   the nodes of all groups, one group after the other; sizes has the size of each group. Nodes in no group
   form one more group. */
rk_status rk_cluster_partition(rk_cluster *c, const size_t *nodes, const size_t *sizes, size_t groups, rk_error *err);

/* Reconnects all nodes. They exchange missed writes in the background; see rk_cluster_settle. */
rk_status rk_cluster_heal(rk_cluster *c, rk_error *err);

/* Waits until all replicas have the same data. Returns RK_TIMEOUT if that takes longer than timeout_ms. */
rk_status rk_cluster_settle(rk_cluster *c, int64_t timeout_ms, rk_error *err);

/* Closes all nodes and frees the cluster. */
void rk_cluster_free(rk_cluster *c);

/* Passes all log records up to a level (RK_LOG_ERROR to RK_LOG_DEBUG) to fn. This replaces an earlier
   function; fn NULL stops logging. Both wait until the earlier function has returned, so do not hold a lock
   that it takes. Afterwards it is not called again. Records go through a bounded queue, so a slow fn never
   delays an operation. If the queue is full, records are dropped, and a record of ringkeep::log reports how
   many. */
rk_status rk_log_to(int level, rk_log_fn fn, void *user, rk_error *err);

/* Runs the program `ringkeep` with the arguments of main() and returns its exit code. It handles SIGINT and
   SIGTERM itself, so use it only in launchers. */
int rk_run_program(int argc, char **argv);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/* rk_bytes from memory, and from a string literal without its zero byte. */
static inline rk_bytes rk_buf(const void *p, size_t n) { rk_bytes b; b.data = p; b.len = n; return b; }
#define rk_str(lit) rk_buf("" lit, sizeof(lit) - 1)

#endif

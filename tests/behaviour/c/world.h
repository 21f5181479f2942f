/* The state of a running case of the behaviour suite (directory, stores, variables, contexts, tasks and locks), and the result
   of a step. tests/behaviour/README.md specifies the steps. */
#ifndef WORLD_H
#define WORLD_H
#include <jansson.h>
#include <ringkeep.h>
#include <stddef.h>

#define STORES_MAX 16
#define SAVED_MAX 32
#define TASKS_MAX 8
#define LOCKS_MAX 8
#define HANDLES_MAX 8
#define TEXT_MAX 4096
/* How long a step waits, at most. Far longer than necessary, because the machine may be slow. */
#define UNTIL_MS 120000

typedef struct { char name[64]; rk_store *store; } named_store;
typedef struct { char name[64]; rk_bytes bytes; uint64_t version; } saved_context;
typedef struct { char name[64]; rk_task *task; } named_task;
typedef struct { char name[64]; rk_lock_handle *lock; } named_lock;
typedef struct { char name[64]; rk_claim_handle *claim; rk_feed *feed; rk_mirror_handle *mirror; } named_handle;

typedef struct {
  char dir[TEXT_MAX];
  named_store stores[STORES_MAX];
  saved_context contexts[SAVED_MAX];
  named_task tasks[TASKS_MAX];
  named_lock locks[LOCKS_MAX];
  named_handle handles[HANDLES_MAX];
  rk_cluster *cluster;
  size_t nodes; /* number of nodes in the cluster */
  json_t *streams; /* by name: the store, and the position of the reader */
  json_t *variables;
  void **kept; /* memory that is freed at the end of the case */
  size_t kept_count, kept_room;
  char fault[TEXT_MAX]; /* reason of the failure; empty if there is none */
} world;

/* One result of get_many or put_many, one item of a scan, or one read of a transaction. */
typedef struct { rk_status status; rk_bytes key, value; } item;

typedef struct {
  rk_status status;
  rk_error error;
  rk_entry *entry;
  rk_receipt *receipt;
  rk_entry *found; /* present value after a failed condition */
  uint64_t version; /* version of the write or the entry, or the fence of a lock */
  int runs; /* number of runs of a transaction */
  int has_value; /* whether `value` and `absent` are set */
  int absent;
  rk_bytes value;
  uint64_t count;
  double progress;
  item *items;
  size_t items_count;
  json_t *answer;
} given;

/* Fails the case with a reason. Returns 0, so that callers can return the result. */
int fail(world *w, const char *format, ...);

void world_begin(world *w);
void world_end(world *w);
/* Allocates memory until the end of the case. */
void *keep(world *w, size_t len);
rk_bytes copy(world *w, rk_bytes bytes);
/* Converts BYTES of a case. Sets *good to 0 if they are invalid. */
rk_bytes bytes_of(world *w, json_t *json, int *good);
/* Returns a text with its ${variables} replaced. */
const char *text_of(world *w, json_t *json);
named_store *store_named(world *w, const char *name, int create);
saved_context *context_named(world *w, const char *name, int create);
/* Opens handles node0, node1, … for the running nodes of the test cluster. */
int take_nodes(world *w);
/* Converts settings to the options of rk_open, which are also the parameters of a connection string. */
const char *pairs_of(world *w, json_t *settings);
int setup(world *w, json_t *setup);

/* Runs a step and checks its result. Returns 0 if the case has failed. */
int run_step(world *w, json_t *step);
/* Carries out the operation of a step. */
int perform(world *w, json_t *step, given *g);
/* Operations on strong buckets, and on locks that the case holds. */
int strong(world *w, json_t *step, const char *op, rk_bucket *b, const rk_opts *o, given *g);
int held_lock(world *w, json_t *step, const char *op, given *g);
/* Queues, rate limits, feeds and mirrors. of_handle has the steps that need no bucket, and returns -1 for others. */
int waiting(world *w, json_t *step, const char *op, rk_bucket *b, const rk_opts *o, given *g);
int of_handle(world *w, json_t *step, const char *op, given *g);
/* Returns a number of a step, or -1 if it is not given. */
int64_t number_of(json_t *step, const char *name);
/* Copies the value from the entry in the result. */
void see_value(given *g);
void given_end(given *g);
/* Checks the result of a step. Writes the first difference to `why`. */
int meets(world *w, json_t *step, const given *g, char *why, size_t room);
#endif

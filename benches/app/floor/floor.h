// The floor: the least work for a write that two of three processes have handed to their logs, without fsync.
// Member 0 is the caller, and reads its own sockets. Each member leads a third of the keys. There are no elections,
// request ids, versions or failures. It trusts its input: under 32,768 keys, each with its value at most 254 bytes.
#pragma once
#include <stdint.h>

#define MEMBERS 3
#define BUFFER_BYTES (1 << 20)

typedef struct {
    uint32_t used;
    char bytes[BUFFER_BYTES];
} Buffer;

// The connection to a member, and the calls for it. They end in the order in which they began.
typedef struct {
    int socket;
    uint32_t begun, ended;
    // Queued calls are either all puts or all gets.
    uint32_t queued_kind;
    Buffer queued;
    Buffer input;
    // The results of gets, one after the other. The caller knows their length.
    Buffer values;
} Member;

extern Member floor_members[MEMBERS];

// Connects to the other two members. Members 1 and 2 listen at the ports.
void floor_open(int member, const char *directory, int port_1, int port_2);
// Queues a put, or a get if the value is NULL. Returns the member that answers it.
int floor_begin(const char *key, int key_bytes, const char *value, int value_bytes);
// Sends the queued calls, in one frame for each member.
void floor_flush(void);
// Reads once from a member, and handles all complete frames.
void floor_receive(int from);

// Blocking calls, for Python.
void floor_put(const char *key, int key_bytes, const char *value, int value_bytes);
// Reads `count` keys of the same length. Writes their values to `out`, ordered by member, and returns their bytes.
int floor_get(const char *keys, int key_bytes, int count, char *out);

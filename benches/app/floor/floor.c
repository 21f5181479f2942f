// A member of the floor (floor.h): a hash table, a log, and frames over loopback TCP.
// The caller loads it as a library. The other members run it as a program: floor MEMBER DIRECTORY PORT_1 PORT_2
#define _GNU_SOURCE
#include "floor.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#define CALLER 0
#define LOG_BYTES (32 << 20)
#define SLOTS (1 << 15)

// Each request is followed by its answer. DONE carries the records, so that the caller stores the second copy.
enum { PUT, DONE, UPDATE, ACK, GET, VALUES };

typedef struct {
    uint32_t kind;
    // The number of the last call that the frame covers.
    uint32_t call;
    uint32_t body_bytes;
} Header;

// A key, followed by its value. Frames and the log omit the unused bytes.
typedef struct {
    uint8_t key_bytes, value_bytes;
    char data[254];
} Record;

Member floor_members[MEMBERS];
static int self, poller, log_file;
static size_t log_used;
static Record table[SLOTS];

// Returns the result of a system call. Ends the process if the call has failed.
static long checked(long result, const char *name) {
    if (result < 0) {
        perror(name);
        exit(1);
    }
    return result;
}

static void append(Buffer *buffer, const void *bytes, size_t count) {
    memcpy(buffer->bytes + buffer->used, bytes, count);
    buffer->used += count;
}

static uint32_t hash(const char *key, int bytes) {
    uint64_t state = 0;
    for (int at = 0; at < bytes; at++) state = (state + (uint8_t)key[at]) * 0x9e3779b97f4a7c15u;
    return state >> 32;
}

static int record_bytes(const Record *record) {
    return 2 + record->key_bytes + record->value_bytes;
}

// Returns the slot with the key of a record, or the free slot for it.
static Record *find(const Record *record) {
    for (uint32_t at = hash(record->data, record->key_bytes);; at++) {
        Record *slot = &table[at % SLOTS];
        if (slot->key_bytes == 0) return slot;
        if (slot->key_bytes == record->key_bytes && memcmp(slot->data, record->data, slot->key_bytes) == 0) return slot;
    }
}

static void store(const char *records, uint32_t bytes) {
    if (log_used + bytes > LOG_BYTES) {
        checked(ftruncate(log_file, 0), "ftruncate");
        log_used = 0;
    }
    log_used += checked(pwrite(log_file, records, bytes, log_used), "pwrite");
    for (uint32_t at = 0; at < bytes;) {
        const Record *record = (const Record *)(records + at);
        memcpy(find(record), record, record_bytes(record));
        at += record_bytes(record);
    }
}

static void transmit(int to, uint32_t kind, uint32_t call, const char *body, uint32_t body_bytes) {
    static Buffer frame;
    Header header = {kind, call, body_bytes};
    frame.used = 0;
    append(&frame, &header, sizeof header);
    append(&frame, body, body_bytes);
    checked(send(floor_members[to].socket, frame.bytes, frame.used, MSG_NOSIGNAL), "send");
}

static void answer_gets(Header header, const char *records) {
    static Buffer values;
    values.used = 0;
    for (uint32_t at = 0; at < header.body_bytes;) {
        const Record *record = (const Record *)(records + at);
        const Record *found = find(record);
        append(&values, found->data + found->key_bytes, found->value_bytes);
        at += record_bytes(record);
    }
    transmit(CALLER, VALUES, header.call, values.bytes, values.used);
}

static void handle(int from, Header header, const char *body) {
    int third_owner = self == 1 ? 2 : 1;
    switch (header.kind) {
    case PUT:
        store(body, header.body_bytes);
        transmit(CALLER, DONE, header.call, body, header.body_bytes);
        transmit(third_owner, UPDATE, header.call, body, header.body_bytes);
        break;
    case DONE:
        store(body, header.body_bytes);
        floor_members[from].ended = header.call;
        break;
    case UPDATE:
        store(body, header.body_bytes);
        transmit(from, ACK, header.call, "", 0);
        break;
    case ACK:
        // The faster follower completes the majority.
        if (header.call > floor_members[self].ended) floor_members[self].ended = header.call;
        break;
    case GET:
        answer_gets(header, body);
        break;
    case VALUES:
        append(&floor_members[from].values, body, header.body_bytes);
        floor_members[from].ended = header.call;
        break;
    }
}

void floor_receive(int from) {
    Buffer *input = &floor_members[from].input;
    ssize_t received = recv(floor_members[from].socket, input->bytes + input->used, BUFFER_BYTES - input->used, 0);
    if (received <= 0) {
        fprintf(stderr, "floor: member %d has ended\n", from);
        exit(1);
    }
    input->used += received;
    const char *frame = input->bytes;
    while (input->used >= sizeof(Header)) {
        Header header;
        memcpy(&header, frame, sizeof header);
        size_t frame_bytes = sizeof header + header.body_bytes;
        if (input->used < frame_bytes) break;
        handle(from, header, frame + sizeof header);
        frame += frame_bytes;
        input->used -= frame_bytes;
    }
    memmove(input->bytes, frame, input->used);
}

static void await_frames(void) {
    struct epoll_event events[MEMBERS];
    int count = epoll_wait(poller, events, MEMBERS, -1);
    for (int at = 0; at < count; at++) floor_receive(events[at].data.u32);
}

static void add_connection(int member, int connection) {
    int on = 1;
    int room = 4 << 20;
    setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    setsockopt(connection, SOL_SOCKET, SO_SNDBUF, &room, sizeof room);
    struct epoll_event event = {.events = EPOLLIN, .data.u32 = member};
    checked(epoll_ctl(poller, EPOLL_CTL_ADD, connection, &event), "epoll_ctl");
    floor_members[member].socket = connection;
}

static struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

// Waits up to ten seconds for the member to listen.
static void connect_to(int member, int port) {
    struct sockaddr_in address = loopback(port);
    for (int attempt = 0; attempt < 1000; attempt++) {
        int connection = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(connection, (struct sockaddr *)&address, sizeof address) == 0) {
            checked(send(connection, &self, sizeof self, 0), "send");
            add_connection(member, connection);
            return;
        }
        close(connection);
        usleep(10000);
    }
    perror("connect");
    exit(1);
}

// Accepts the members with lower numbers.
static void accept_members(int port) {
    struct sockaddr_in address = loopback(port);
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    checked(bind(listener, (struct sockaddr *)&address, sizeof address), "bind");
    checked(listen(listener, MEMBERS), "listen");
    for (int accepted = 0; accepted < self; accepted++) {
        int connection = checked(accept(listener, NULL, NULL), "accept");
        int member = 0;
        checked(recv(connection, &member, sizeof member, MSG_WAITALL), "recv");
        add_connection(member, connection);
    }
    close(listener);
}

void floor_open(int member, const char *directory, int port_1, int port_2) {
    int ports[MEMBERS] = {[1] = port_1, [2] = port_2};
    self = member;
    poller = checked(epoll_create1(0), "epoll_create1");
    log_file = checked(open(directory, O_TMPFILE | O_RDWR, 0600), directory);
    if (self != CALLER) accept_members(ports[self]);
    for (int other = self + 1; other < MEMBERS; other++) connect_to(other, ports[other]);
}

int floor_begin(const char *key, int key_bytes, const char *value, int value_bytes) {
    uint32_t position = hash(key, key_bytes);
    // A get always asks another member, because a leader must confirm its reads, too.
    int to = value ? position % MEMBERS : 1 + position % 2;
    Member *member = &floor_members[to];
    uint8_t lengths[] = {key_bytes, value_bytes};
    append(&member->queued, lengths, sizeof lengths);
    append(&member->queued, key, key_bytes);
    if (value) append(&member->queued, value, value_bytes);
    member->queued_kind = value ? PUT : GET;
    member->begun++;
    return to;
}

void floor_flush(void) {
    // The caller comes last, so the others work while it writes its log.
    for (int to = MEMBERS - 1; to >= 0; to--) {
        Member *member = &floor_members[to];
        Buffer *queued = &member->queued;
        if (queued->used == 0) continue;
        if (to == CALLER) {
            store(queued->bytes, queued->used);
            transmit(1, UPDATE, member->begun, queued->bytes, queued->used);
            transmit(2, UPDATE, member->begun, queued->bytes, queued->used);
        } else {
            transmit(to, member->queued_kind, member->begun, queued->bytes, queued->used);
        }
        queued->used = 0;
    }
}

static void finish_calls(void) {
    floor_flush();
    for (int member = 0; member < MEMBERS; member++) {
        while (floor_members[member].ended != floor_members[member].begun) await_frames();
    }
}

void floor_put(const char *key, int key_bytes, const char *value, int value_bytes) {
    floor_begin(key, key_bytes, value, value_bytes);
    finish_calls();
}

int floor_get(const char *keys, int key_bytes, int count, char *out) {
    for (int at = 0; at < count; at++) floor_begin(keys + at * key_bytes, key_bytes, NULL, 0);
    finish_calls();
    int bytes = 0;
    for (int member = 1; member < MEMBERS; member++) {
        Buffer *values = &floor_members[member].values;
        memcpy(out + bytes, values->bytes, values->used);
        bytes += values->used;
        values->used = 0;
    }
    return bytes;
}

int main(int count, char **arguments) {
    if (count != 5) {
        fputs("usage: floor MEMBER DIRECTORY PORT_1 PORT_2\n", stderr);
        return 2;
    }
    floor_open(atoi(arguments[1]), arguments[2], atoi(arguments[3]), atoi(arguments[4]));
    for (;;) await_frames();
}

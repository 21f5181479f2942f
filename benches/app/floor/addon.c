// The caller of the floor (floor.h) as an addon for Node.js. The event loop reads the sockets, so no other thread runs.
// It exports open(directory, port1, port2, onEnded), begin(key[, value]) and flush().
#include <limits.h>
#include <node_api.h>
#include <uv.h>

#include "floor.h"

static napi_env environment;
static napi_ref on_ended;
static uv_poll_t polls[MEMBERS];

// Calls onEnded(member, count, values) if further calls of this member have ended.
static void report(int number) {
    static uint32_t reported[MEMBERS];
    Member *member = &floor_members[number];
    if (member->ended == reported[number]) return;
    napi_handle_scope scope;
    napi_value arguments[3], function, global;
    napi_open_handle_scope(environment, &scope);
    napi_create_uint32(environment, number, &arguments[0]);
    napi_create_uint32(environment, member->ended - reported[number], &arguments[1]);
    if (member->values.used) {
        napi_create_buffer_copy(environment, member->values.used, member->values.bytes, NULL, &arguments[2]);
    } else {
        napi_get_undefined(environment, &arguments[2]);
    }
    reported[number] = member->ended;
    member->values.used = 0;
    napi_get_reference_value(environment, on_ended, &function);
    napi_get_global(environment, &global);
    napi_make_callback(environment, NULL, global, function, 3, arguments, NULL);
    napi_close_handle_scope(environment, scope);
}

static void on_readable(uv_poll_t *poll, int status, int events) {
    floor_receive(poll - polls);
    for (int member = 0; member < MEMBERS; member++) report(member);
}

static napi_value js_open(napi_env env, napi_callback_info info) {
    size_t count = 4;
    napi_value arguments[4];
    char directory[PATH_MAX];
    int port_1, port_2;
    napi_get_cb_info(env, info, &count, arguments, NULL, NULL);
    napi_get_value_string_utf8(env, arguments[0], directory, sizeof directory, NULL);
    napi_get_value_int32(env, arguments[1], &port_1);
    napi_get_value_int32(env, arguments[2], &port_2);
    napi_create_reference(env, arguments[3], 1, &on_ended);
    environment = env;
    floor_open(0, directory, port_1, port_2);
    uv_loop_t *loop;
    napi_get_uv_event_loop(env, &loop);
    for (int member = 1; member < MEMBERS; member++) {
        uv_poll_init(loop, &polls[member], floor_members[member].socket);
        uv_poll_start(&polls[member], UV_READABLE, on_readable);
    }
    return NULL;
}

static napi_value js_begin(napi_env env, napi_callback_info info) {
    size_t count = 2;
    napi_value arguments[2], member;
    char key[64];
    size_t key_bytes;
    void *value = NULL;
    size_t value_bytes = 0;
    napi_get_cb_info(env, info, &count, arguments, NULL, NULL);
    napi_get_value_string_utf8(env, arguments[0], key, sizeof key, &key_bytes);
    if (count > 1) napi_get_buffer_info(env, arguments[1], &value, &value_bytes);
    int number = floor_begin(key, key_bytes, value, value_bytes);
    napi_create_uint32(env, number, &member);
    return member;
}

static napi_value js_flush(napi_env env, napi_callback_info info) {
    floor_flush();
    return NULL;
}

NAPI_MODULE_INIT() {
    napi_property_descriptor functions[] = {
        {.utf8name = "open", .method = js_open},
        {.utf8name = "begin", .method = js_begin},
        {.utf8name = "flush", .method = js_flush},
    };
    napi_define_properties(env, exports, 3, functions);
    return exports;
}

/* Shared by the test programs, which are C and C++ at once. Each gets the cluster's address in
 * argv[1], and ends with 0 if everything was as it should be. */
#ifndef CHECK_H
#define CHECK_H

#include <leasehold.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static leasehold_error error;

#define CHECK(condition) \
    do { \
        if (!(condition)) { \
            fprintf(stderr, "%s:%d: not true: %s\n", __FILE__, __LINE__, #condition); \
            exit(1); \
        } \
    } while (0)

/* The call succeeds. Its last argument is &error. */
#define OK(call) \
    do { \
        if ((call) != 0) { \
            fprintf(stderr, "%s:%d: %s: %s\n", __FILE__, __LINE__, #call, error.text); \
            exit(1); \
        } \
        CHECK(error.code == 0 && error.applied == 1 && error.text[0] == 0); \
    } while (0)

/* The call fails with this code, which it returns and reports, and had no effect. */
#define FAILS(expected, call) \
    do { \
        int code_ = (call); \
        if (code_ != (expected) || error.code != (expected) || error.text[0] == 0) { \
            fprintf(stderr, "%s:%d: %s: %d, expected %d: %s\n", __FILE__, __LINE__, #call, code_, \
                    (expected), error.text); \
            exit(1); \
        } \
    } while (0)

/* Counts events, and keeps what the last one said; its key and cursor are of the last that had
 * one. */
typedef struct {
    int count[32];
    int32_t code;
    uint64_t source, token;
    void *user;
    char key[64], value[64], label[160], cursor[800];
    size_t cursor_len;
} heard;

static inline void copy(char *to, size_t size, const char *from, size_t len) {
    CHECK(from == NULL ? len == 0 : from[len] == 0);
    CHECK(len < size);
    if (from != NULL) memcpy(to, from, len + 1);
    else to[0] = 0;
}

static inline void hear(const leasehold_event *event, void *context) {
    heard *all = (heard *)context;
    CHECK(event->kind > 0 && event->kind < 32);
    all->count[event->kind]++;
    all->code = event->code;
    all->source = event->source;
    all->token = event->token;
    all->user = event->user;
    if (event->key != NULL) copy(all->key, sizeof all->key, event->key, event->key_len);
    copy(all->value, sizeof all->value, event->value, event->value_len);
    copy(all->label, sizeof all->label, event->label, event->label_len);
    if (event->cursor_len > 0) {
        copy(all->cursor, sizeof all->cursor, event->cursor, event->cursor_len);
        all->cursor_len = event->cursor_len;
    }
}

/* Dispatches until so many events of a kind were heard. The test's runner ends a program that
 * hangs. */
static inline void hear_until(leasehold_client client, heard *all, int kind, int count) {
    while (all->count[kind] < count)
        OK(leasehold_dispatch(client, LEASEHOLD_FOREVER, hear, all, &error));
}

static inline leasehold_client connect_to(const char *address) {
    leasehold_client client;
    OK(leasehold_open(address, 10000, &client, &error));
    return client;
}

static inline leasehold_session session_of(leasehold_client client, int64_t ttl_ms) {
    leasehold_session session;
    OK(leasehold_session_open(client, ttl_ms, &session, &error));
    return session;
}

static inline leasehold_lock lock_of(leasehold_session session, const char *key) {
    leasehold_lock lock;
    OK(leasehold_acquire(session, key, LEASEHOLD_FOREVER, NULL, &lock, &error));
    return lock;
}

#endif

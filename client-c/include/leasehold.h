/* leasehold.h: the C client of Leasehold, a distributed lock service. This file is the manual.
 *
 * A lock here is a lease: it is yours for some seconds, and the library renews it for you. If your
 * machine, your process or the network stops for too long, the lock is lost and passes to the next
 * in line. So a program that holds a lock does two things that it would not do with a mutex: it
 * checks that the lock is still held before each action, and it passes the lock's token along.
 *
 *     #include <leasehold.h>
 *     #include <stdio.h>
 *
 *     int main(void) {
 *         leasehold_client client;
 *         leasehold_session session;
 *         leasehold_lock lock;
 *         leasehold_error error;
 *         leasehold_options options = leasehold_default_options();
 *         options.patient = 1;
 *         if (leasehold_open("127.0.0.1:7400", LEASEHOLD_FOREVER, &client, &error) ||
 *             leasehold_session_open(client, 15000, &session, &error) ||
 *             leasehold_acquire(session, "jobs/nightly", LEASEHOLD_FOREVER, &options, &lock,
 *                               &error)) {
 *             fprintf(stderr, "%s\n", error.text);
 *             return 1;
 *         }
 *         for (int record = 0; record < 100 && leasehold_remaining_ns(lock) > 5000000; record++)
 *             printf("record %d, token %llu\n", record, (unsigned long long)leasehold_token(lock));
 *         leasehold_release(lock, LEASEHOLD_FOREVER, NULL);
 *         leasehold_close(client, 5000, NULL);
 *         return 0;
 *     }
 *
 * Build it with:  cc -o nightly nightly.c $(pkg-config --cflags --libs leasehold)
 *
 * TOKENS. A process can be paused between the check and the action, and then it acts too late.
 * Only the resource that the lock protects can prevent that: let it remember the highest token it
 * has seen, and refuse everything that comes with a lower one. The tokens of a key rise with each
 * grant. leasehold_fence_admit makes that check.
 *
 * HANDLES are numbers, passed by value. A handle that was closed or released, or that never was
 * one, gets LEASEHOLD_BAD_HANDLE and never crashes, also if another thread closes it at the same
 * time. Only the answer of a call needs freeing. A handle of all zeros is never valid.
 *
 * RESULTS. Functions that return `int` return 0 on success, else one of the codes at the end of
 * this file. They also fill in a leasehold_error, which says whether the request took effect; pass
 * NULL if you do not want it. Other results are written on success only.
 *
 * TIMES are in milliseconds unless a name says otherwise; a negative one other than
 * LEASEHOLD_FOREVER is a LEASEHOLD_BAD_ARGUMENT. `timeout_ms` limits the whole call; 0 does not
 * wait. With LEASEHOLD_FOREVER a call still gives up when the cluster has not answered for 10
 * seconds, with LEASEHOLD_UNREACHABLE or LEASEHOLD_DEADLINE: call again to go on. `wait_ms` limits
 * only the time in the queue, so in an outage leasehold_acquire takes up to 10 seconds longer, also
 * with 0. Where that is too long, use leasehold_begin and leasehold_await. A grant that comes after
 * `wait_ms` is given back; only that of a free key may be up to a second late. Signals do not interrupt
 * a call.
 *
 * WAITING. Most programs should set `patient` to 1 in the options of a request. It then outlasts
 * outages of the cluster and pauses of your process: if the session's lease ends, the request goes
 * to the end of the queue under a new one. With LEASEHOLD_FOREVER it waits until it is granted or
 * refused. Any other `wait_ms` but 0 limits the whole request, and the cluster gets at most one more
 * second to confirm the outcome. With a `wait_ms` of 0, `patient` changes nothing.
 *
 * FAILURES. While a majority of the nodes runs, no lock is lost when a node fails, not even the
 * leader; calls only take longer. When locks are lost, the session goes on: release the lost locks
 * and acquire again under the same session. Requests that waited fail with LEASEHOLD_LEASE_LOST and
 * must be made again, unless they are patient.
 *
 * THREADS. Any function may be called from any thread at any time, also in atexit handlers and in
 * the destructors of globals and thread-locals, but not from signal handlers. While dlopen or
 * dlclose runs a plugin's constructors or destructors, no thread can start, so opening a client fails.
 * Each client has one thread of its own, named `leasehold`, and clients with the same credential files
 * share `leasehold-files`. These have all signals blocked, and never
 * run your code: callbacks run only inside leasehold_dispatch, on the thread that calls it.
 * The library places its threads where a pinned or real-time caller cannot starve them: usually on
 * the CPUs with which the process started, avoiding isolated ones, and with the ordinary policy.
 * The options `cpus`, `thread-priority` and `scheduling` of leasehold_open change that. So do the
 * variables LEASEHOLD_CPUS, LEASEHOLD_THREAD_PRIORITY and LEASEHOLD_SCHEDULING, where no option is set.
 *
 * COSTS. These calls take no mutex, allocate nothing and make no system call, once the calling thread
 * has made any call with a handle: leasehold_remaining_ns, leasehold_progress, leasehold_token,
 * leasehold_floor, leasehold_wanted after its first call for a lock, and leasehold_dispatch with a
 * `timeout_ms` of 0 while there are no events. leasehold_begin, leasehold_begin_release, and leasehold_release
 * with a `timeout_ms` of 0 never wait for the network or for a long batch of replies. They allocate, take
 * mutexes that are held briefly, and may make a `send` that does not block, set the client's timer, and wake its thread.
 *
 * FORK. After fork() the parent goes on as before and keeps its locks. In the child every handle
 * from before the fork gets LEASEHOLD_FORKED; the child may open clients of its own. In each process,
 * opening the first client with TLS takes up to a tenth of a second, and a fork() waits for that.
 *
 * STARVATION. If the library's thread stands still, you still learn that a lock has run out:
 * leasehold_remaining_ns reads the clock, and leasehold_dispatch, leasehold_fd and leasehold_await_wanted
 * have timers of their own.
 *
 * SANDBOXES. TLS needs the system call getrandom. If a filter answers it with EPERM, the process aborts.
 *
 * LINKING. Both libraries define only names that begin with `leasehold_`, so they work beside a
 * program's own OpenSSL, AWS-LC or Rust libraries. They allocate only with malloc, and have no destructors.
 * The static library works with GNU ld, LLD, gold and mold. Programs that were built with an older 0.x
 * header run with newer libraries of the same soname.
 *
 * SANITIZERS. ThreadSanitizer cannot see the library's synchronisation, and reports false races. Link the
 * shared library, and use the suppressions in share/libleasehold/tsan.supp: set
 * TSAN_OPTIONS=suppressions=$(pkg-config --variable=tsan_suppressions leasehold).
 *
 * CRASHES. The locks of a program that dies pass on when their TTL is over. Start it as
 * `leasehold guard -- PROGRAM`, and they pass on at once; the program needs no change.
 *
 * C++ programs can use the classes in leasehold.hpp. What operators do is not in this library, but
 * in the Rust library and the command line.
 */
#ifndef LEASEHOLD_H
#define LEASEHOLD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The version of this header. leasehold_version() returns that of the library. */
#define LEASEHOLD_VERSION "0.12.0"
#define LEASEHOLD_VERSION_MAJOR 0
#define LEASEHOLD_VERSION_MINOR 12
#define LEASEHOLD_VERSION_PATCH 0

/* No time limit. */
#define LEASEHOLD_FOREVER (-1)

/* A connection to one cluster: some sockets, a thread, and a queue of events. */
typedef struct { uint64_t id; } leasehold_client;
/* What locks are held under: one lease, renewed by the library, which decides how fast they are
 * lost. */
typedef struct { uint64_t id; } leasehold_session;
/* A request for a lock, from leasehold_begin on, and the lock once it is granted. */
typedef struct { uint64_t id; } leasehold_lock;
/* A subscription to changes that others make. */
typedef struct { uint64_t id; } leasehold_watch;
/* A worker's membership in a partition group. */
typedef struct { uint64_t id; } leasehold_group;
/* Any other request that was begun, until you have its answer; see "Calls that do not block". */
typedef struct { uint64_t id; } leasehold_call;

/* What went wrong. After a success `code` is 0, `applied` is 1 and `text` is empty. */
typedef struct {
    int32_t code;         /* the value that the function returned */
    int32_t applied;      /* 1: it took effect; 0: it did not; -1: that is unknown */
    uint64_t holder;      /* the token of the present holder, or 0 if it is unknown */
    int64_t retry_ms;     /* if not -1: the cluster had no room or was not available; call again after
                           * this time */
    uint64_t reserved[2];
    char text[216];       /* for people: names the thing and the allowed range */
} leasehold_error;

/* ---- Clients and sessions ------------------------------------------------------------------- */

/* Connects to a cluster and returns once a node has answered. Blocks: call it at the start.
 * It gives up after about 10 s even with a longer limit; to outlast an outage, call it again.
 *
 * `address` lists nodes as HOST:PORT, separated by commas; an IPv6 address stands in brackets. One
 * reachable node is enough, the others are learnt from it. Options may follow:
 *
 *     "10.0.0.1:7400,10.0.0.2:7400,[fd00::3]:7400?cluster=prod&label=gateway-1"
 *
 *     cluster   name or id of the only cluster to use; by default the one that the nodes belong to
 *     label     what others see as the holder, at most 128 bytes; by default
 *               PROGRAM@HOST:PROCESS-ID
 *     cpus      the CPUs of the library's threads, such as 0,2-3; see THREADS above
 *     poll      `true` makes the library's thread poll instead of sleeping, which keeps a CPU busy;
 *               a thread with a real-time policy never polls
 *     thread-priority     gives those threads SCHED_FIFO with this priority, 1 to 99
 *     scheduling          `inherit` leaves them the CPUs and the policy of the calling thread, and
 *                         the library changes no thread's scheduling; the default is `auto`
 *     ca        encrypts connections; a file with the certificate of the cluster's CA (PEM)
 *     cert      a file with the client's certificate, by which the nodes know it (PEM)
 *     cert-key  a file with the certificate's private key (PEM)
 *     access-token-file   the file with the token that shows the nodes who this is, where they ask
 *
 * The client follows changes of these files within seconds, and keeps its locks. While a file is
 * damaged, or the nodes refuse its new content, the client goes on with the old one.
 *
 * Errors: LEASEHOLD_BAD_ADDRESS; LEASEHOLD_UNREACHABLE if no node answered in time;
 * LEASEHOLD_WRONG_CLUSTER; LEASEHOLD_IDENTITY_REFUSED; LEASEHOLD_TLS_REQUIRED;
 * LEASEHOLD_CERTIFICATE_REQUIRED; LEASEHOLD_CERTIFICATE_REFUSED; LEASEHOLD_UNSUPPORTED_VERSION;
 * LEASEHOLD_NO_RESOURCES. */
int leasehold_open(const char *address, int64_t timeout_ms, leasehold_client *client,
                   leasehold_error *error);

/* The same with `count` further options, such as "ca=/srv/r&d/ca.pem", whose values may have any
 * character. They replace those of the address. */
int leasehold_open_with(const char *address, const char *const *settings, size_t count,
                        int64_t timeout_ms, leasehold_client *client, leasehold_error *error);

/* The same, with defaults from the command line's variables, which `leaseholdd init` writes into a
 * file named `env`. If `address` is NULL, it is LEASEHOLD_ENDPOINTS, or else 127.0.0.1:7400.
 *
 * LEASEHOLD_CLUSTER, LEASEHOLD_CA, LEASEHOLD_CERT, LEASEHOLD_CERT_KEY and LEASEHOLD_ACCESS_TOKEN_FILE
 * describe that cluster, so they do not apply to another address. Files in the address replace all
 * files of the variables, and a certificate or token in `settings` replaces the last three. A
 * setting with an empty value, such as "ca=", turns its variable off. */
int leasehold_open_env(const char *address, const char *const *settings, size_t count,
                       int64_t timeout_ms, leasehold_client *client, leasehold_error *error);

/* For runtimes that can stand still, as a garbage collector makes them. After the first call, the
 * client works only for `for_ms` after each call, at least 100. Then it behaves like a paused
 * process until the next call, or until it is closed: it renews nothing and reads no answers. Does
 * not block. */
int leasehold_keep_alive(leasehold_client client, int64_t for_ms, leasehold_error *error);

/* Returns whether the calling thread can starve the client's thread, as both are scheduled now: the
 * caller has a real-time policy that takes precedence, and may run on the only CPU that the client's
 * thread can reach. If it spins there, locks are lost. Call this after you have pinned the thread. */
bool leasehold_shares_cpu(leasehold_client client);

/* Gives the calling thread the CPUs and the scheduling policy of the client's thread. For a thread
 * that only dispatches events or calls leasehold_keep_alive. */
void leasehold_place_thread(leasehold_client client);

/* Gives back every lock of the client, ends its waits, watches and sessions, and waits until the
 * cluster has confirmed that, but no longer than `timeout_ms`. Calls of other threads that wait
 * for something of this client return LEASEHOLD_BAD_HANDLE or LEASEHOLD_CANCELLED. All handles of
 * the client are invalid afterwards, whatever is returned, except those of locks in use.
 *
 * A lock is IN USE if another thread that still runs has acquired it, dispatched one of its events, or
 * checked or watched it. It counts as lost, with LEASEHOLD_SESSION_CLOSED, and is renewed no more. But it passes
 * on only when it is released or its TTL is over, and its lock-delay follows. This call does not wait for that.
 *
 * Close clients before the program ends: otherwise their locks stay taken until the lease has run
 * out. LEASEHOLD_DEADLINE means that the same may happen now. With a `timeout_ms` of 0 this returns
 * 0 before anything was sent: if the program ends right after that, the same happens. */
int leasehold_close(leasehold_client client, int64_t timeout_ms, leasehold_error *error);

/* Makes a granted lock count as in use until it is released, even for a close by its only thread. For
 * work that no thread stands for, such as a coroutine or a child process. Does not block. */
void leasehold_outlast_close(leasehold_lock lock);

/* Makes a session. `ttl_ms` is how long its locks stay taken after its last renewal, 1,000 to
 * 600,000. The shorter it is, the faster the next in line takes over from a process that died, and
 * the shorter are the pauses that a living one survives; 5 to 15 seconds suit most programs. One
 * session is enough for all locks of a program. Does not block. A cluster for fast failover also
 * accepts 250 to 999; on any other, the acquires of such a session fail. */
int leasehold_session_open(leasehold_client client, int64_t ttl_ms, leasehold_session *session,
                           leasehold_error *error);

/* Makes a pool of sessions, which you use and close like one session. Choose it if several threads
 * take the same shared lock or semaphore: under one session, they would wait for each other.
 *
 * The pool opens sessions as needed, and closes idle ones within two seconds, except the oldest. If a
 * quota refuses a session, requests take turns with the open ones. Exclusive requests get a key in
 * order, and no later request of the pool overtakes them; only the first that waits is in the
 * cluster's queue. A pool is not limited to 4,096 keys.
 *
 * Requests that are reentrant or have several keys get LEASEHOLD_BAD_COMBINATION. Does not block. */
int leasehold_pool_open(leasehold_client client, int64_t ttl_ms, leasehold_session *session,
                        leasehold_error *error);

/* Ends a session with all its locks and waits; leasehold_close does this too. The locks are lost
 * with the code LEASEHOLD_SESSION_CLOSED when this call begins; they still have to be released. A
 * leasehold_release that waits for its confirmation gets it no later than this call. After a success the
 * program may exit: the cluster has also confirmed what was released or abandoned before. A lock that
 * was lost, or whose TTL has passed, expires by itself instead. One that is in use stays until it is
 * released or expires, as in leasehold_close. */
int leasehold_session_close(leasehold_session session, int64_t timeout_ms, leasehold_error *error);

/* ---- Locks and elections -------------------------------------------------------------------- */

/* Options of a request. Start from leasehold_default_options() and set what you need. New fields
 * are only ever added at the end, and 0 is the default of each. */
typedef struct {
    uint32_t size;         /* sizeof(leasehold_options) */
    uint32_t shared;       /* 1: a shared lock: held by any number at once, but by nobody alone */
    uint32_t permits;      /* takes so many permits of a semaphore ... */
    uint32_t limit;        /* ... that has so many, 1 to 1,024; the same number in every request */
    int64_t lock_delay_ms; /* if the lock is lost, nobody gets it for this time, at most 60,000: for
                            * resources that cannot check tokens */
    const void *value;     /* shown to whoever observes the key; in an election, who leads */
    size_t value_len;      /* at most 4,096 */
    void *user;            /* comes back in the events of this lock */
    uint64_t patient;      /* 1: outlasts outages and pauses, see WAITING above; 2: outlasts pauses
                            * only, and is like 0 in an outage */
    uint32_t reentrant;    /* 1: if the session holds the key, enters that hold again under the same
                            * token; the hold ends when each entry was released */
    uint32_t release_requests; /* 1: reports LEASEHOLD_EVENT_RELEASE_REQUESTED */
    int64_t own_ttl_ms;    /* gives the lock a lease of its own, 1,000 to 600,000, which outlives the
                            * session and is renewed only by leasehold_renew */
    int64_t min_hold_ms;   /* keeps the key taken for this long after the grant, 1,000 ms to a day,
                            * even if it is released earlier or the program dies: for jobs that must
                            * run once. It is the lock's TTL too */
    int64_t progress_timeout_ms; /* the lock is renewed only if leasehold_progress was called within
                            * this time, at least 100 */
    uint32_t independent;  /* for leasehold_join, 1: the partitions are independent of their number,
                            * so that the group can grow */
    uint32_t roll_calls;   /* 1: the thread that dispatches is not the one that would work. It gets
                            * LEASEHOLD_EVENT_ROLL_CALL, and leaves the answer to that one */
} leasehold_options;

static inline leasehold_options leasehold_default_options(void) {
    leasehold_options options = {sizeof(options), 0, 0, 0, 0, NULL, 0, NULL, 0, 0, 0, 0, 0, 0, 0, 0};
    return options;
}

/* Acquires the lock of a key and waits for it: leasehold_begin and leasehold_await in one call.
 *
 * `key` is UTF-8, 1 to 512 bytes. Whoever asks first gets it first. `wait_ms` limits the time in
 * the queue, or the whole call if it is patient (see WAITING above); 0 takes the lock only if it is
 * free. `options` may be NULL for an exclusive lock.
 *
 * Every lock that was acquired must be released once, also if it was lost. If this call fails,
 * there is nothing to release.
 *
 * A session holds a key only once. Threads of one session that wait for the same key get it one
 * after the other, so a thread that asks for a key that it holds waits for itself.
 *
 * Errors: LEASEHOLD_HELD, LEASEHOLD_DELAYED and LEASEHOLD_ALREADY_HELD if `wait_ms` is 0;
 * LEASEHOLD_TIMED_OUT if it has passed; LEASEHOLD_LEASE_LOST if the session's lease ended
 * meanwhile; LEASEHOLD_DEADLINE if the cluster did not answer; and those for bad arguments. */
int leasehold_acquire(leasehold_session session, const char *key, int64_t wait_ms,
                      const leasehold_options *options, leasehold_lock *lock,
                      leasehold_error *error);

/* Asks for a lock as leasehold_acquire does, and returns at once. The outcome is reported once: by
 * leasehold_await, or else as LEASEHOLD_EVENT_GRANTED or LEASEHOLD_EVENT_FAILED. A request that
 * failed is over with that report, and its handle is invalid. Until your handler returns from
 * LEASEHOLD_EVENT_FAILED, leasehold_await still gives the whole error.
 *
 * If another thread calls leasehold_dispatch, handle LEASEHOLD_EVENT_FAILED there even though you
 * call leasehold_await: an early failure can go to that thread, and leasehold_await then returns
 * LEASEHOLD_BAD_HANDLE. leasehold_acquire always returns its own failure.
 *
 * The call itself fails only if the library refuses the request without asking the cluster, as for
 * a bad argument or LEASEHOLD_ALREADY_HELD. */
int leasehold_begin(leasehold_session session, const char *key, int64_t wait_ms,
                    const leasehold_options *options, leasehold_lock *lock, leasehold_error *error);

/* Waits until a request is granted, and returns 0 then. LEASEHOLD_PENDING means that `timeout_ms`
 * has passed and the request still waits. For a lock that was granted and then lost, it returns
 * the reason, as LEASEHOLD_EVENT_LOST does. After any failure you may call leasehold_release: if
 * there is nothing to release, it returns LEASEHOLD_BAD_HANDLE and does no harm. */
int leasehold_await(leasehold_lock lock, int64_t timeout_ms, leasehold_error *error);

/* Gives a lock back, or withdraws a request that still waits. The lock is no longer yours when
 * this call begins. It returns when the cluster has confirmed it; with a `timeout_ms` of 0 the
 * library does that in the background.
 *
 * LEASEHOLD_LEASE_DEAD and LEASEHOLD_NOT_OWNER mean that the lock had been lost before, or its
 * session closed: somebody else may have held it meanwhile. After LEASEHOLD_DEADLINE the library
 * keeps trying. If you release a renewed lock within a fifth of its TTL of expiring, its lock-delay
 * follows, and the call waits for at most that fifth. If the lock-delay takes longer, the result can be
 * LEASEHOLD_DEADLINE.
 *
 * Another thread may still be inside your handler with an event of this lock. Free what `user`
 * points to only when leasehold_dispatch has returned there. */
int leasehold_release(leasehold_lock lock, int64_t timeout_ms, leasehold_error *error);

/* Call this instead of leasehold_release if the work under the lock was interrupted, and may still
 * have requests in flight. The key stays taken for `lock_delay_ms`, as it does after a loss. Does not
 * block. */
int leasehold_abandon(leasehold_lock lock, leasehold_error *error);

/* Makes the coming release count like leasehold_abandon, if you want to wait for its confirmation.
 * That can take as long as the lock-delay. Unless `is_certain`, the work only may have failed, and the
 * record calls its end `dropped`. For a lock that is not held this does nothing. */
void leasehold_note_failure(leasehold_lock lock, bool is_certain);

/* Returns for how many nanoseconds the lock is still yours if it is not renewed again, or 0 if it
 * is not. Call it before each action that the lock protects, and act only if the time is enough.
 *
 * It compares the lease with the clock at this very call, so it is right even just after the
 * machine was suspended. It takes no lock and makes no system call: it costs tens of
 * nanoseconds. */
int64_t leasehold_remaining_ns(leasehold_lock lock);

/* Reports that the work under a lock with `progress_timeout_ms` is not stuck. The grant counts as the
 * first report. Without reports the renewals stop, so the lock passes on within that timeout plus its
 * TTL; a report before its loss resumes them. The session's other locks may be lost with it, except
 * in a pool. For a request that waits, it answers a switch-over: see leasehold_request_release_to.
 * Otherwise it takes no lock and makes no system call. */
void leasehold_progress(leasehold_lock lock);

/* Returns the lock's fencing token, see TOKENS above; 0 if the lock is not granted or was
 * released. */
uint64_t leasehold_token(leasehold_lock lock);

/* Returns the lowest token that a resource must still accept after it has seen the token of this
 * lock: the token itself for exclusive locks, and often a lower one for shared locks, so that their
 * holders do not shut each other out; see leasehold_fence_admit_shared. What a semaphore guards
 * is protected slot by slot; see leasehold_grant_of. */
uint64_t leasehold_floor(leasehold_lock lock);

/* Replaces the value of a lock that you hold, at most 4,096 bytes. With a timeout of 0 it
 * does not wait for the cluster's answer, and 0 only means that the request is on its way. */
int leasehold_set_value(leasehold_lock lock, const void *value, size_t value_len,
                        int64_t timeout_ms, leasehold_error *error);

/* Makes a shared lock exclusive, under a new token. It never waits: if others hold the key too, it
 * returns LEASEHOLD_UPGRADE_CONFLICT and the lock stays as it is. After LEASEHOLD_DEADLINE, or with a
 * timeout of 0, the lock is exclusive only once leasehold_token has changed.
 *
 * This call, the next and leasehold_set_value are not possible for a partition, or for a lock with
 * several keys or a lease of its own. */
int leasehold_upgrade(leasehold_lock lock, int64_t timeout_ms, leasehold_error *error);

/* Makes an exclusive lock shared, under the same token, and lets waiting readers in. It counts as
 * shared from the start of this call. */
int leasehold_downgrade(leasehold_lock lock, int64_t timeout_ms, leasehold_error *error);

/* Reads how many requests are `ahead` of one that waits, and how many wait in all. Returns
 * LEASEHOLD_NOT_QUEUED if it has not reached the cluster's queue yet, or has left it. */
int leasehold_position(leasehold_lock lock, int64_t timeout_ms, uint32_t *ahead, uint32_t *waiters,
                       leasehold_error *error);

/* What was granted of one key. */
typedef struct {
    uint64_t token;
    uint64_t floor;       /* see leasehold_floor */
    size_t slots_len;     /* the number of permits; 0 for a lock */
    uint16_t slots[1024]; /* which of a semaphore's permits these are, from 0 on. A resource keeps a
                           * fence for each slot */
} leasehold_grant;

/* Asks the cluster about a lock that you hold. `index` selects one of several keys; otherwise it is
 * 0. */
int leasehold_grant_of(leasehold_lock lock, size_t index, int64_t timeout_ms,
                       leasehold_grant *grant, leasehold_error *error);

/* Asks the holder of `key` under `token` to release it within `within_ms`. `reason` has at most 256
 * bytes. Nothing forces the holder to comply, and it hears this only with the option
 * `release_requests`. Returns LEASEHOLD_NOT_OWNER if that hold has ended. */
int leasehold_request_release(leasehold_client client, const char *key, uint64_t token,
                              const char *reason, int64_t within_ms, int64_t timeout_ms,
                              leasehold_error *error);

/* The same, and makes a chosen waiter the next holder; the others keep their order. `successor` is
 * the label of one of the first 256 waiters, or the id of its lease in decimal. The hold must be
 * exclusive, and the successor must wait for this key alone. Unless it shows within 1.5 s that it is
 * alive, the call returns LEASEHOLD_SUCCESSOR_SILENT, and nothing changes.
 *
 * A successor shows that by being in leasehold_acquire, or by calling leasehold_dispatch, or
 * leasehold_await, _position, _progress or _remaining_ns for its request. */
int leasehold_request_release_to(leasehold_client client, const char *key, uint64_t token,
                                 const char *successor, const char *reason, int64_t within_ms,
                                 int64_t timeout_ms, leasehold_error *error);

/* The same in favour of your own request from leasehold_begin, whoever holds the key. First waits
 * until the request is in the queue, and does nothing if it is granted or has failed. */
int leasehold_request_takeover(leasehold_lock lock, const char *reason, int64_t within_ms,
                               int64_t timeout_ms, leasehold_error *error);

/* Turns the LEASEHOLD_EVENT_STANDBY events on for a request from leasehold_begin, until it is
 * granted or fails. Does not block. */
int leasehold_follow_standby(leasehold_lock lock, leasehold_error *error);

/* AN ELECTION is a lock with a value. Candidates acquire the key of the election, each with its
 * own address as the value. The one that holds the lock leads; it resigns by releasing it, and the
 * next candidate leads at once. Everybody else follows with leasehold_observe. */

/* ---- Keeping a lock until somebody wants it ------------------------------------------------- */

/* Returns whether you should release a lock that you keep between uses: another request waits for
 * one of its keys, or a client has asked for a release. A partition is wanted when it is to move.
 *
 * The first call after the grant begins to listen, which costs a watch of each key, and turns
 * LEASEHOLD_EVENT_WANTED on. Later calls take no lock and make no system call. Waiters and requests
 * that are already there count, and the listening outlasts failures of connections and nodes. A lock
 * stays wanted even if the waiter gives up. A request with a `wait_ms` of 0 is not noticed. All
 * holders of a shared lock or a semaphore hear of each waiter.
 *
 * It also becomes true if the lock has ended, or if a key cannot be watched, for example beyond 2,048
 * keys of one client. It does not replace leasehold_remaining_ns. Before the grant it is false. */
bool leasehold_wanted(leasehold_lock lock);

/* Listens in the same way, and returns 0 when somebody wants the lock. LEASEHOLD_PENDING means that
 * `timeout_ms` has passed and nobody does. Release the lock after any other error: the reason of its
 * loss; LEASEHOLD_NOT_OWNER if it is not granted; LEASEHOLD_WATCHES_FULL or
 * LEASEHOLD_PERMISSION_DENIED if a key cannot be watched. */
int leasehold_await_wanted(leasehold_lock lock, int64_t timeout_ms, leasehold_error *error);

/* ---- Several keys --------------------------------------------------------------------------- */

/* One of several keys. With zeros after the key, it is held exclusively. */
typedef struct {
    const char *key;
    uint32_t shared;   /* these three are as in leasehold_options */
    uint32_t permits;
    uint32_t limit;
    uint32_t reserved; /* 0 */
} leasehold_want;

/* Acquires up to 64 keys in one step, or none of them. That never deadlocks with programs that take
 * their keys in byte order, together or one by one. The keys must be
 * in one shard, as keys with the same {tag} are: "{shop}/stock" and "{shop}/prices". The result is
 * one lock, and key number i has the token leasehold_token(lock) + i.
 *
 * Of the options, only `patient`, `lock_delay_ms`, `progress_timeout_ms`, `value`, `user` and
 * `release_requests` may be set. Further errors: LEASEHOLD_WRONG_SHARD, LEASEHOLD_DUPLICATE_KEY,
 * LEASEHOLD_TOO_MANY_ITEMS. */
int leasehold_acquire_all(leasehold_session session, const leasehold_want *wants, size_t count,
                          int64_t wait_ms, const leasehold_options *options, leasehold_lock *lock,
                          leasehold_error *error);

/* The same without waiting, like leasehold_begin. */
int leasehold_begin_all(leasehold_session session, const leasehold_want *wants, size_t count,
                        int64_t wait_ms, const leasehold_options *options, leasehold_lock *lock,
                        leasehold_error *error);

/* Acquires keys of any shards exclusively, one after the other in byte order, and holds the first
 * ones while it waits for the next. Writes `count` locks, in the order of `keys`. If one is not
 * granted, the others are released. They cannot have a progress timeout. */
int leasehold_acquire_each(leasehold_session session, const char *const *keys, size_t count,
                           int64_t wait_ms, const leasehold_options *options, leasehold_lock *locks,
                           leasehold_error *error);

/* ---- Passing a lock to another process ------------------------------------------------------ */

/* Renews the lease of a lock now. Only a lock with `own_ttl_ms` needs this. */
int leasehold_renew(leasehold_lock lock, int64_t timeout_ms, leasehold_error *error);

#define LEASEHOLD_HANDOVER_SIZE 1280

/* Detaches a lock with `own_ttl_ms` without releasing it, and writes a line of text with which
 * another process continues it under the same token. `size` is at least LEASEHOLD_HANDOVER_SIZE.
 * Keep the text secret. The handle is invalid after a success. Does not block. */
int leasehold_hand_over(leasehold_lock lock, char *text, size_t size, leasehold_error *error);

/* Continues a lock from such a text. `user` comes back in its events. A failure does not release
 * the lock, unless the process has run out of handles or the client is being closed. Errors:
 * LEASEHOLD_LEASE_LOST if it has ended; LEASEHOLD_MALFORMED; LEASEHOLD_WRONG_CLUSTER. */
int leasehold_take_over(leasehold_client client, const char *text, void *user, int64_t timeout_ms,
                        leasehold_lock *lock, leasehold_error *error);

/* ---- Partition groups ----------------------------------------------------------------------- */

/* Joins the group `name`, whose 1 to 1,024 partitions are shared evenly among its workers. Each
 * partition that this worker gets is a lock, which leasehold_dispatch reports:
 *
 *     LEASEHOLD_EVENT_PARTITION           start the work for `partition`, with `token`
 *     LEASEHOLD_EVENT_RELEASE_REQUESTED   it moves: finish within `within_ms`, then release it
 *     LEASEHOLD_EVENT_LOST                stop at once, and release it
 *
 * The partitions of a worker that died move after `ttl_ms`. `grace_ms` is the time to finish, 100 to
 * 600,000, or 0 for the TTL; leasehold_remaining_ns never returns more. leasehold_release does not
 * wait for the cluster here. A partition that you release unasked comes back after a second.
 *
 * The worker outlasts outages, and joins again if its lease has ended. Of the options, which may be
 * NULL, only `user`, `lock_delay_ms`, `progress_timeout_ms` and `independent` count. One stuck
 * partition costs the worker all of them, and it joins again when that one is released.
 *
 * Returns LEASEHOLD_LIMIT_MISMATCH if the group has another number of partitions, until its last
 * worker has released them. With `independent`, a higher number is accepted, and the new partitions
 * start once all workers state it. */
int leasehold_join(leasehold_client client, const char *name, uint32_t partitions, int64_t ttl_ms,
                   int64_t grace_ms, const leasehold_options *options, int64_t timeout_ms,
                   leasehold_group *group, leasehold_error *error);

/* The same without waiting: the worker joins in the background, and outlasts outages while it does.
 * If the cluster refuses it, LEASEHOLD_EVENT_LEFT has the reason. */
int leasehold_begin_join(leasehold_client client, const char *name, uint32_t partitions,
                         int64_t ttl_ms, int64_t grace_ms, const leasehold_options *options,
                         leasehold_group *group, leasehold_error *error);

/* Releases a partition whose work has failed. The partition comes back under a new token after a
 * pause, unless it moves meanwhile. The pause is 1 second, and doubles with each failure up to 30
 * seconds. It is 1 second again after a plain release, or after work that ran for 30 seconds. If all
 * its partitions have failed three times in a row, the worker makes room for a standby. Does not
 * block. The group's lock-delay applies too. Any other lock stays held, and the result is
 * LEASEHOLD_BAD_COMBINATION. */
int leasehold_restart(leasehold_lock partition, leasehold_error *error);

/* Begins to hand all partitions over. Go on dispatching until LEASEHOLD_EVENT_LEFT. Does not block.
 * leasehold_close leaves too, but gives the partitions back at once. */
int leasehold_leave(leasehold_group group, leasehold_error *error);

/* ---- For resources -------------------------------------------------------------------------- */

/* What the lock protects refuses a client whose lock has passed to somebody else. All that it needs
 * is one number, its fence: the lowest token that it still accepts, 0 at first. Store the fence with
 * the data, and call this function in the same step in which the data changes, under one mutex or
 * in one transaction:
 *
 *     if (!leasehold_fence_admit(&row->fence, request->token)) return CONFLICT;
 *     row->balance = request->balance;
 *
 * Returns false if the token is refused. A client that reads, computes and writes sends its token
 * with the read too. This needs the header only, not the library. */
static inline bool leasehold_fence_admit(uint64_t *fence, uint64_t token) {
    if (token < *fence) return false;
    *fence = token;
    return true;
}

/* The same for a lock that may be shared; `floor` is the client's leasehold_floor. */
static inline bool leasehold_fence_admit_shared(uint64_t *fence, uint64_t token, uint64_t floor) {
    if (token < *fence) return false;
    if (floor > *fence) *fence = floor;
    return true;
}

/* ---- Reading keys --------------------------------------------------------------------------- */

/* A holder or a waiter. */
typedef struct {
    uint64_t token;        /* 0 for a waiter */
    const char *label;     /* of its client */
    size_t label_len;
    const char *value;     /* of a waiter: empty in a listing and in a stale read */
    size_t value_len;
    int64_t since_unix_ms; /* when it was granted, for display; 0 for a waiter */
    int64_t remaining_ms;  /* until its lease may end; -1 for a waiter, and in a stale read */
    uint32_t shared;
    uint32_t permits;
    uint64_t reserved[2];
} leasehold_claim;

/* A key at one moment. It and everything that it points to are valid until the handler returns. A
 * byte 0 follows each text. New fields are only ever added at the end. */
typedef struct {
    const char *key;
    size_t key_len;
    const leasehold_claim *holders; /* at most 256 */
    size_t holders_len;
    const leasehold_claim *waiters; /* at most 256, the next in line first */
    size_t waiters_len;
    uint32_t holders_total;
    uint32_t waiters_total;
    uint32_t limit;                 /* the permits of a semaphore; 0 for a lock */
    uint32_t delays;                /* lost holds whose lock-delay is not over */
    int64_t age_ms;                 /* the greatest age of a stale read; -1 if it is unknown */
    uint64_t last_token;            /* of the last hold that ended; 0 if none is remembered */
    int32_t last_code;              /* 0 if that was released, else the reason */
    uint32_t shard;
} leasehold_key;

/* Your function for keys. It runs on the calling thread, before the call returns. */
typedef void (*leasehold_key_handler)(const leasehold_key *key, void *context);

/* Calls `handler` once, also if the key is free. The read includes every change that was confirmed
 * before the call. With a `stale` of 1 it comes from any node instead, and may lag behind. */
int leasehold_get(leasehold_client client, const char *key, uint32_t stale, int64_t timeout_ms,
                  leasehold_key_handler handler, void *context, leasehold_error *error);

/* Calls `handler` for the keys that begin with `prefix` and are held or waited for, in byte order:
 * for those above `after`, which is NULL or begins with `prefix`, and for at most `keys_max`, unless
 * that is 0.
 * A listing above 8 MiB is read in pages, each with its own timeout, and can fail between two. */
int leasehold_list(leasehold_client client, const char *prefix, const char *after, size_t keys_max,
                   uint32_t stale, int64_t timeout_ms, leasehold_key_handler handler, void *context,
                   leasehold_error *error);

/* ---- Calls that do not block ---------------------------------------------------------------- */

/* Each function above that waits for the cluster has a twin here, which sends the request and returns.
 * Only opening a client has none, and for closing it, close its sessions first:
 *
 *     leasehold_begin_release(lock, order, &call, &error);
 *     ...
 *     case LEASEHOLD_EVENT_ANSWERED:                      // in your handler; event->user is `order`
 *         leasehold_call call = {event->source};
 *         if (leasehold_await_call(call, 0, NULL, &error)) fprintf(stderr, "%s\n", error.text);
 *
 * A twin fails at once, and makes no call, if it is given a bad handle, a null pointer, or a lock that
 * is not held. Other outcomes, such as a bad key, are reported once: by leasehold_await_call, or else as
 * LEASEHOLD_EVENT_ANSWERED, whose `user` is the one given here. The time limit is that of
 * LEASEHOLD_FOREVER. Every call must be ended, by leasehold_await_call or leasehold_call_end, also after
 * leasehold_close. If that comes before the answer, the outcome is LEASEHOLD_BAD_HANDLE with an `applied` of -1.
 *
 * The changes of one lock are sent one at a time, and a release fails those that are left with
 * LEASEHOLD_LEASE_LOST. Beyond 16 without an answer, their outcome is LEASEHOLD_BUSY. A read may
 * overtake a change that has no answer yet. */

/* If this fails, the lock stays as it was. After leasehold_close, only leasehold_release works. */
int leasehold_begin_release(leasehold_lock lock, void *user, leasehold_call *call,
                            leasehold_error *error);
int leasehold_begin_set_value(leasehold_lock lock, const void *value, size_t value_len, void *user,
                              leasehold_call *call, leasehold_error *error);
int leasehold_begin_upgrade(leasehold_lock lock, void *user, leasehold_call *call,
                            leasehold_error *error);
int leasehold_begin_downgrade(leasehold_lock lock, void *user, leasehold_call *call,
                              leasehold_error *error);
int leasehold_begin_renew(leasehold_lock lock, void *user, leasehold_call *call,
                          leasehold_error *error);
int leasehold_begin_session_close(leasehold_session session, void *user, leasehold_call *call,
                                  leasehold_error *error);
int leasehold_begin_request_release(leasehold_client client, const char *key, uint64_t token,
                                    const char *reason, int64_t within_ms, void *user,
                                    leasehold_call *call, leasehold_error *error);
int leasehold_begin_request_release_to(leasehold_client client, const char *key, uint64_t token,
                                       const char *successor, const char *reason, int64_t within_ms,
                                       void *user, leasehold_call *call, leasehold_error *error);
int leasehold_begin_request_takeover(leasehold_lock lock, const char *reason, int64_t within_ms,
                                     void *user, leasehold_call *call, leasehold_error *error);

/* The answer has `keys`. A listing is not cut into pages, so `keys_max` is what limits its memory. */
int leasehold_begin_get(leasehold_client client, const char *key, uint32_t stale, void *user,
                        leasehold_call *call, leasehold_error *error);
int leasehold_begin_list(leasehold_client client, const char *prefix, const char *after,
                         size_t keys_max, uint32_t stale, void *user, leasehold_call *call,
                         leasehold_error *error);

/* The answer has `ahead` and `waiters`. */
int leasehold_begin_position(leasehold_lock lock, void *user, leasehold_call *call,
                             leasehold_error *error);

/* The answer has `grant`. */
int leasehold_begin_grant_of(leasehold_lock lock, size_t index, void *user, leasehold_call *call,
                             leasehold_error *error);

/* The answer has `locks`, which have the same `user` as the call. They are yours once you have the
 * answer; if the call ends before that, they are released when they arrive. */
int leasehold_begin_acquire_each(leasehold_session session, const char *const *keys, size_t count,
                                 int64_t wait_ms, const leasehold_options *options,
                                 leasehold_call *call, leasehold_error *error);
int leasehold_begin_take_over(leasehold_client client, const char *text, void *user,
                              leasehold_call *call, leasehold_error *error);

/* What the cluster has answered. Fields that belong to other calls are 0. New fields are only ever
 * added at the end. */
typedef struct {
    const leasehold_key *keys;     /* read them with leasehold_key_at */
    size_t keys_len;
    size_t key_size;               /* the library's sizeof(leasehold_key) */
    const leasehold_claim *claims; /* for a copy in one piece: each key's holders, then its waiters */
    size_t claims_len;
    const char *texts;             /* and all their texts, each key after those of its claims */
    size_t texts_len;
    const leasehold_lock *locks;
    size_t locks_len;
    const leasehold_grant *grant;
    uint32_t more;                 /* 1 if `keys_max` has left keys out */
    uint32_t ahead;
    uint32_t waiters;
    uint32_t reserved;
} leasehold_answer;

static inline const leasehold_key *leasehold_key_at(const leasehold_answer *answer, size_t index) {
    return (const leasehold_key *)(const void *)((const char *)answer->keys + index * answer->key_size);
}

/* Waits for a call, and returns what its blocking twin would have. LEASEHOLD_PENDING means that
 * `timeout_ms` has passed and the call goes on. Any other failure ends the call, and so does a success
 * if `answer` is NULL.
 *
 * Otherwise `*answer` and all that it points to stay valid until leasehold_call_end. */
int leasehold_await_call(leasehold_call call, int64_t timeout_ms, const leasehold_answer **answer,
                         leasehold_error *error);

/* Ends a call, and frees its answer. A request that has no answer yet goes on. Does not block. */
int leasehold_call_end(leasehold_call call, leasehold_error *error);

/* ---- Watching others ------------------------------------------------------------------------ */

/* Reports who holds a key, or leads an election: first who does now, then each change, as
 * LEASEHOLD_EVENT_LEADER, _NO_LEADER and _LEADER_UNKNOWN. If changes come fast, some are left out,
 * but never the last. `user` comes back in the events. Does not block. */
int leasehold_observe(leasehold_client client, const char *key, void *user,
                      leasehold_watch *watch, leasehold_error *error);

/* Reports every grant and every end of a hold of the keys that begin with `prefix`; an empty
 * prefix means all keys. Does not block.
 *
 * Without a `cursor` it begins with the present holders. With the cursor of an earlier event, from
 * any process, it continues after that event. If the cluster no longer remembers what happened
 * since then, it begins with the present holders again, and says so with LEASEHOLD_EVENT_RESET. */
int leasehold_watch_prefix(leasehold_client client, const char *prefix,
                           const void *cursor, size_t cursor_len, void *user,
                           leasehold_watch *watch, leasehold_error *error);

/* The same for exactly one key. */
int leasehold_watch_key(leasehold_client client, const char *key, const void *cursor,
                        size_t cursor_len, void *user, leasehold_watch *watch,
                        leasehold_error *error);

/* Ends a watch. None of its events is reported after this call, unless another thread is in the
 * middle of reporting one. */
int leasehold_watch_end(leasehold_watch watch, leasehold_error *error);

/* ---- Events --------------------------------------------------------------------------------- */

enum {
    /* Of a request or a lock. Its handle is `leasehold_lock lock = {event->source};`. */
    LEASEHOLD_EVENT_GRANTED = 1,         /* the lock is yours */
    LEASEHOLD_EVENT_FAILED = 2,          /* it was not granted; `code` is the reason */
    LEASEHOLD_EVENT_AT_RISK = 3,         /* still yours, but no renewal came for half of the TTL, or
                                          * its end is decided; `code` is the reason */
    LEASEHOLD_EVENT_SAFE = 4,            /* it was renewed after all */
    LEASEHOLD_EVENT_LOST = 5,            /* no longer yours: stop; `code` is the reason */
    LEASEHOLD_EVENT_RELEASE_REQUESTED = 6, /* `label` asks you to release `key` within `within_ms`;
                                          * `value` is the reason */
    LEASEHOLD_EVENT_PARTITION = 7,       /* a new lock, for `partition` of a group */
    LEASEHOLD_EVENT_WANTED = 9,          /* release it, see leasehold_wanted; comes once. If `code`
                                          * is not 0, the listening has ended for that reason */

    /* Of a group: the worker has left, and its handle is invalid. If `code` is not 0, that is the
     * reason, and `value` explains it. */
    LEASEHOLD_EVENT_LEFT = 8,

    /* From leasehold_observe. */
    LEASEHOLD_EVENT_LEADER = 10,         /* who leads: `token`, `value` and `label` */
    LEASEHOLD_EVENT_NO_LEADER = 11,      /* nobody does */
    LEASEHOLD_EVENT_LEADER_UNKNOWN = 12, /* no node that can be reached knows */

    /* From leasehold_follow_standby: whether a waiting request could take its lock over. */
    LEASEHOLD_EVENT_STANDBY_READY = 13,   /* it is in the queue, and its session is renewed */
    LEASEHOLD_EVENT_STANDBY_AT_RISK = 14, /* the renewal is overdue; `code` says why */
    LEASEHOLD_EVENT_STANDBY_LOST = 15,    /* a patient request has lost its place; it is READY
                                           * again at the end of the queue */
    LEASEHOLD_EVENT_ROLL_CALL = 16,       /* with the option `roll_calls`: a switch-over asks whether
                                           * the program runs. Answer with leasehold_progress */

    /* From leasehold_watch_prefix and _key. Keys belong to shards, each with its own history. To
     * keep a table of holders, store the shard with each entry. */
    LEASEHOLD_EVENT_RESET = 20,          /* forget the holders in `shard`: those of now follow */
    LEASEHOLD_EVENT_COMPLETE = 21,       /* these were all; changes in `shard` follow */
    LEASEHOLD_EVENT_HELD = 22,           /* `key` is held under `token`, or has a new `value` */
    LEASEHOLD_EVENT_ENDED = 23,          /* the hold of `key` under `token` ended; `code` is 0 if it
                                          * was released, else the reason */
    LEASEHOLD_EVENT_STALE = 24,          /* events may be late from here on */
    LEASEHOLD_EVENT_FRESH = 25,          /* everything up to now was reported */

    /* Of either kind of watch: it is over, and its handle is invalid; `code` is the reason. */
    LEASEHOLD_EVENT_WATCH_FAILED = 30,

    /* Of a call: leasehold_await_call returns `code` now. */
    LEASEHOLD_EVENT_ANSWERED = 31
};

/* One event. It and everything that it points to are valid until the callback returns. Fields
 * without a meaning for an event are 0. A byte 0 follows each text and is not counted in its
 * length. New fields are only ever added at the end. */
typedef struct {
    int32_t kind;         /* LEASEHOLD_EVENT_... */
    int32_t code;         /* an error code, see leasehold_strerror */
    uint64_t source;      /* the id of the lock, watch, group or call */
    uint64_t token;
    void *user;           /* what was given for it */
    const char *key;
    size_t key_len;
    const char *value;
    size_t value_len;
    const char *label;    /* of the holder's client */
    size_t label_len;
    const char *cursor;   /* where a later leasehold_watch_prefix continues; not in every event */
    size_t cursor_len;    /* at most 791 */
    uint32_t shard;
    uint32_t reserved;
    int64_t within_ms;
    uint64_t partition;   /* in every event of a partition's lock */
} leasehold_event;

/* Your function for events. It may call everything in this file except leasehold_dispatch for the
 * same client, which returns LEASEHOLD_DISPATCHING. It must return: no exception, no longjmp. */
typedef void (*leasehold_handler)(const leasehold_event *event, void *context);

/* Calls `handler` for each event that waits. If there is none, waits up to `timeout_ms` for one.
 * Returns 0 also if none came. Events of one lock or watch are reported in order. Nothing is lost
 * if you call it rarely: the queue keeps the latest state of each lock, and watches pause.
 *
 * LEASEHOLD_EVENT_LOST is reported even if the client's thread is stuck, also through leasehold_fd.
 *
 * One thread at a time: a second call gets LEASEHOLD_DISPATCHING. */
int leasehold_dispatch(leasehold_client client, int64_t timeout_ms, leasehold_handler handler,
                       void *context, leasehold_error *error);

/* Returns a file descriptor for poll, epoll, or any event loop: it is readable while events wait;
 * then call leasehold_dispatch with a `timeout_ms` of 0, which may find none. It stays the same for
 * the client's whole life. Wait only for reading, do not read from it, and remove it from the loop
 * before leasehold_close, which closes it. Returns -1 if the handle is invalid, or if the process has
 * no descriptors left. */
int leasehold_fd(leasehold_client client);

/* ---- Latency and counters ------------------------------------------------------------------- */

typedef struct leasehold_acquisition {
    int64_t took_ns;   /* from the request until the library had the lock */
    int64_t queued_ns; /* the part of it since the request first had to wait for another holder */
    uint64_t sends;    /* above 1 if a node was slow, failed or did not lead */
    uint64_t node;     /* the node that answered last; 0 for a lock that was handed over */
    uint64_t reserved[4];
} leasehold_acquisition;

/* Returns how a lock was acquired, which tells why an acquire was slow. All fields are 0 before the
 * grant and after the release. It costs as little as leasehold_token. */
leasehold_acquisition leasehold_acquisition_of(leasehold_lock lock);

typedef struct leasehold_metrics {
    uint64_t waiting;        /* requests for locks that are open now */
    uint64_t grants;         /* locks that were granted */
    uint64_t renewals;       /* renewals of leases that were acknowledged */
    uint64_t at_risk;        /* times that a lock became at risk */
    uint64_t lost;           /* locks that were lost, other than by closing their session */
    uint64_t connects;       /* connections that were opened */
    uint64_t disconnects;    /* connections that failed or ended */
    uint64_t renewal_count;  /* answers to renewals; one may cover several leases */
    int64_t renewal_sum_ns;  /* the sum of their times, each from the first attempt */
    int64_t renewal_last_ns; /* the latest of those times */
    int64_t renewal_max_ns;  /* the longest one */
    uint64_t reserved[13];
} leasehold_metrics;

/* Reads a client's counters since it was opened. Takes the client's mutex, and sends nothing. */
int leasehold_metrics_of(leasehold_client client, leasehold_metrics *metrics,
                         leasehold_error *error);

/* ---- Versions, messages, tests -------------------------------------------------------------- */

/* Returns the version of the library, such as "0.12.0". */
const char *leasehold_version(void);

/* Returns the name and the meaning of a code, such as "held: The key is held ...". Never NULL, and
 * never to be freed. */
const char *leasehold_strerror(int code);

/* For tests of your program: makes the library fail as if it had a bug. What follows is what
 * follows a real one. Your program goes on, all locks of this client are lost, its events say so,
 * and every later call for it returns LEASEHOLD_LIBRARY_FAULT. The cluster frees the locks when
 * their TTL has passed. Close the client and open another one. */
int leasehold_test_fault(leasehold_client client, leasehold_error *error);

/* ---- Codes ---------------------------------------------------------------------------------- */

/* Codes never change their meaning. Those below 600 come from the cluster and are the same in
 * every client and on the command line. Programs look at a few of them and print the others: a
 * cluster can also return codes that are not listed here, and leasehold_strerror explains them. */
enum {
    /* What programs usually look at. */
    LEASEHOLD_HELD = 306,            /* somebody holds the key, and the request does not wait */
    LEASEHOLD_TIMED_OUT = 317,       /* the time in the queue has passed */
    LEASEHOLD_PENDING = 605,         /* the request still waits for the lock, or for its answer */
    LEASEHOLD_DEADLINE = 408,        /* no answer in time; the outcome is unknown */
    LEASEHOLD_UNREACHABLE = 409,     /* no node can be reached */
    LEASEHOLD_NO_QUORUM = 401,       /* no majority of the nodes can be reached */

    /* Why a lock was lost, or is at risk. */
    LEASEHOLD_EXPIRED = 610,         /* no renewal was acknowledged before the lease ran out */
    LEASEHOLD_LEASE_DEAD = 300,      /* the cluster has ended the lease */
    LEASEHOLD_HOLD_FORCED = 320,     /* an operator has ended it */
    LEASEHOLD_SESSION_CLOSED = 611,  /* this program closed the session */
    LEASEHOLD_RENEWAL_LATE = 612,    /* no renewal was acknowledged for half of the TTL */
    LEASEHOLD_LEASE_EXPIRING = 407,  /* the cluster is about to end the lease */
    LEASEHOLD_GRACE_OVER = 613,      /* a partition was not released in time */
    LEASEHOLD_NO_PROGRESS = 614,     /* leasehold_progress was not called in time */

    /* Mistakes of the calling program. */
    LEASEHOLD_BAD_ARGUMENT = 600,    /* an argument is NULL or out of range */
    LEASEHOLD_BAD_ADDRESS = 601,     /* no list of HOST:PORT, or a wrong option or variable */
    LEASEHOLD_BAD_HANDLE = 602,      /* closed or released, or never a handle of this kind */
    LEASEHOLD_FORKED = 603,          /* the handle belongs to the parent process */
    LEASEHOLD_DISPATCHING = 604,     /* leasehold_dispatch already runs for this client */
    LEASEHOLD_KEY_EMPTY = 200,       /* a key has 1 to 512 bytes */
    LEASEHOLD_KEY_TOO_LONG = 201,
    LEASEHOLD_KEY_NOT_UTF8 = 202,
    LEASEHOLD_VALUE_TOO_LARGE = 203, /* a value has at most 4,096 bytes */
    LEASEHOLD_TTL_OUT_OF_RANGE = 204,
    LEASEHOLD_PERMITS_OUT_OF_RANGE = 211,
    LEASEHOLD_DELAY_OUT_OF_RANGE = 212,
    LEASEHOLD_BAD_COMBINATION = 213, /* these options do not go together */
    LEASEHOLD_LABEL_TOO_LONG = 205,  /* a reason has at most 256 bytes */
    LEASEHOLD_WRONG_SHARD = 207,     /* the keys are in different shards */
    LEASEHOLD_TOO_MANY_ITEMS = 208,
    LEASEHOLD_DUPLICATE_KEY = 214,
    LEASEHOLD_PAGE_OF_OTHER_QUERY = 233, /* `after` does not begin with the prefix */
    LEASEHOLD_MALFORMED = 100,       /* not the text of leasehold_hand_over */
    LEASEHOLD_HOLD_REENTERED = 321,  /* a lock with several entries keeps its mode */
    LEASEHOLD_CURSOR_MALFORMED = 230,
    LEASEHOLD_CURSOR_OF_OTHER_CLUSTER = 231,
    LEASEHOLD_CURSOR_FROM_FUTURE = 232,
    LEASEHOLD_ALREADY_HELD = 307,    /* this session holds the key already */
    LEASEHOLD_ALREADY_QUEUED = 308,  /* this session waits for the key already */
    LEASEHOLD_LIMIT_MISMATCH = 322,  /* the semaphore has another number of permits */
    LEASEHOLD_MODE_MISMATCH = 323,   /* a lock is no semaphore, and vice versa */
    LEASEHOLD_WRONG_CLUSTER = 106,   /* the nodes belong to another cluster, or to several */
    LEASEHOLD_IDENTITY_REFUSED = 112, /* the nodes ask who their clients are: see access-token-file */
    LEASEHOLD_PERMISSION_DENIED = 113, /* the nodes' permissions file does not allow it */
    LEASEHOLD_QUOTA_REACHED = 114,   /* this program has as many requests as it may have */
    LEASEHOLD_TLS_REQUIRED = 120,    /* the nodes accept only encrypted connections: see ca */
    LEASEHOLD_CERTIFICATE_REQUIRED = 121, /* the nodes accept only clients with one: see cert */
    LEASEHOLD_CERTIFICATE_REFUSED = 122, /* it has expired, or its CA is not known */
    LEASEHOLD_UNSUPPORTED_VERSION = 103, /* the node is too old or too new for this library */

    /* How a request or a lock can end otherwise. */
    LEASEHOLD_DELAYED = 326,         /* the last holder's lock-delay is not over */
    LEASEHOLD_LEASE_LOST = 313,      /* the session's lease ended while the request waited */
    LEASEHOLD_CANCELLED = 316,       /* the request was withdrawn */
    LEASEHOLD_NOT_OWNER = 309,       /* the lock had been lost before */
    LEASEHOLD_PERMITS_ABOVE_LIMIT = 324, /* an operator made the semaphore smaller than that */
    LEASEHOLD_UPGRADE_CONFLICT = 319, /* others hold the key too */
    LEASEHOLD_NOT_QUEUED = 312,      /* the request is in no queue */
    LEASEHOLD_SUCCESSOR_SILENT = 328, /* the waiter that should take over did not answer */
    LEASEHOLD_TOKENS_EXHAUSTED = 314,

    /* Limits. Try again later, or hold less. */
    LEASEHOLD_QUEUE_FULL = 310,      /* the key has too many waiters */
    LEASEHOLD_LEASE_FULL = 318,      /* a session holds at most 4,096 keys of one shard */
    LEASEHOLD_LEASES_FULL = 311,     /* the cluster has too many sessions */
    LEASEHOLD_WINDOW_FULL = 305,     /* the session has too many requests under way */
    LEASEHOLD_WATCHES_FULL = 330,    /* the node has too many watches */
    LEASEHOLD_TOO_MANY_CONNECTIONS = 109,
    LEASEHOLD_TOO_MANY_IN_FLIGHT = 110,
    LEASEHOLD_HANDLES_FULL = 606,    /* this process has more than a million handles */
    LEASEHOLD_NO_RESOURCES = 607,    /* the system gave no thread or descriptor */

    /* The cluster or the library has a problem. */
    LEASEHOLD_NOT_LEADER = 400,      /* these four pass by themselves */
    LEASEHOLD_BUSY = 402,
    LEASEHOLD_SHUTTING_DOWN = 405,
    LEASEHOLD_NOT_READY = 406,
    LEASEHOLD_OUTCOME_UNKNOWN = 403,
    LEASEHOLD_QUARANTINED = 430,     /* just restored from a backup: nothing is granted yet */
    LEASEHOLD_INTERNAL = 500,        /* a fault of a node */
    LEASEHOLD_STORAGE_FAILED = 501,  /* the disk of a node */
    LEASEHOLD_LIBRARY_FAULT = 608    /* a fault of this library: all locks of the client are lost */
};

#ifdef __cplusplus
}
#endif

#endif

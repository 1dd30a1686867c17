/* The native methods of Native.java, each of which calls a function of leasehold.h.
 *
 * A JVM binds a JNI library to one class loader, and unloads it with that loader. libleasehold can
 * never be unloaded. So each loader has its own copy of this small shim, which links to the one
 * libleasehold of the process at run time.
 *
 * The shim keeps no reference to a Java object, which would pin the loader. It knows no name of the
 * Java package, which a build may relocate. Text is passed as UTF-8 bytes, because the strings of
 * JNI have another encoding. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <jni.h>
#include <leasehold.h>
#include <link.h>
#include <stdlib.h>
#include <string.h>

#define FUNCTIONS(F) \
    F(open_env) F(keep_alive) F(close) F(pool_open) F(begin) F(await) F(release) F(abandon) \
    F(remaining_ns) F(progress) F(token) F(floor) F(wanted) F(begin_release) \
    F(begin_set_value) F(begin_grant_of) F(begin_get) F(begin_list) F(await_call) F(call_end) \
    F(begin_join) F(restart) F(leave) F(observe) F(watch_prefix) F(watch_end) \
    F(dispatch) F(strerror) F(place_thread) F(outlast_close) F(note_failure)

/* The functions of libleasehold, with the types that its header declares. */
#define DECLARE(name) __typeof__(leasehold_##name) *name;
static struct { FUNCTIONS(DECLARE) } c;

/* A static method of Native. */
#define METHOD(result, name, ...) \
    static result JNICALL java_##name(JNIEnv *env, jclass native, __VA_ARGS__)
#define HANDLE(kind, id) ((leasehold_##kind){(uint64_t)(id)})
#define USER(receiver) ((void *)(intptr_t)(receiver))
#define LENGTH(array) (sizeof(array) / sizeof *(array))

/* ---- Conversions ---------------------------------------------------------------------------- */

/* A copy of a byte array, followed by a byte 0. `bytes` is NULL if there was no array, or no memory. */
typedef struct {
    char *bytes;
    size_t len;
} text;

static text text_of(JNIEnv *env, jbyteArray array) {
    if (array == NULL) return (text){NULL, 0};
    jsize len = (*env)->GetArrayLength(env, array);
    char *bytes = calloc((size_t)len + 1, 1);
    if (bytes != NULL) (*env)->GetByteArrayRegion(env, array, 0, len, (jbyte *)bytes);
    return (text){bytes, (size_t)len};
}

static void free_text(text *copy) { free(copy->bytes); }

/* Declares a copy that lives until the end of its block. */
#define TEXT(name, array) __attribute__((cleanup(free_text))) text name = text_of(env, array)

static bool has_thrown(JNIEnv *env) { return (*env)->ExceptionCheck(env); }

/* Returns NULL if an exception is pending, before or afterwards. */
static jbyteArray array_of(JNIEnv *env, const char *bytes, size_t len) {
    jbyteArray array = has_thrown(env) ? NULL : (*env)->NewByteArray(env, (jsize)len);
    if (array != NULL) (*env)->SetByteArrayRegion(env, array, 0, (jsize)len, (const jbyte *)bytes);
    return array;
}

static jbyteArray array_of_string(JNIEnv *env, const char *string) {
    return array_of(env, string, strlen(string));
}

/* Throws the exception for an error, if there is one. `key` may be NULL. */
static void check(JNIEnv *env, jclass native, const leasehold_error *error, jbyteArray key) {
    jbyteArray message = error->code == 0 ? NULL : array_of_string(env, error->text);
    if (message == NULL) return;
    jmethodID fail = (*env)->GetStaticMethodID(env, native, "fail", "(II[B[B)V");
    if (fail == NULL) return;
    (*env)->CallStaticVoidMethod(env, native, fail, error->code, error->applied, message, key);
}

/* ---- Linking -------------------------------------------------------------------------------- */

/* Returns why the library cannot be used, or NULL. It stays loaded. */
METHOD(jbyteArray, link, jbyteArray file) {
    TEXT(path, file);
    void *library = dlopen(path.bytes, RTLD_NOW);
    if (library == NULL) return array_of_string(env, dlerror());
#define LINK(name) \
    c.name = dlsym(library, "leasehold_" #name); \
    if (c.name == NULL) \
        return array_of_string(env, "it has no leasehold_" #name ", so it is older than the jar");
    FUNCTIONS(LINK)
    return NULL;
}

/* Replaces the part of a name with the first whole name that contains it. */
static int complete_name(struct dl_phdr_info *library, size_t size, void *context) {
    const char **name = context;
    if (strstr(library->dlpi_name, *name) == NULL) return 0;
    *name = library->dlpi_name;
    return 1;
}

METHOD(jbyteArray, findLoaded, jbyteArray part) {
    TEXT(wanted, part);
    const char *name = wanted.bytes;
    return name != NULL && dl_iterate_phdr(complete_name, &name) ? array_of_string(env, name) : NULL;
}

/* ---- Clients -------------------------------------------------------------------------------- */

METHOD(jlong, open, jbyteArray address, jbyteArray settings, jlong timeout_ms) {
    TEXT(nodes, address);
    TEXT(all, settings);
    leasehold_client client = {0};
    leasehold_error error = {.code = LEASEHOLD_NO_RESOURCES, .text = "no_resources: no memory"};
    /* NULL would select the defaults, and thus perhaps another cluster. */
    if (all.bytes != NULL && (nodes.bytes != NULL || address == NULL)) {
        const char *each[16];
        size_t count = 0;
        for (size_t at = 0; at < all.len && count < LENGTH(each); at += strlen(all.bytes + at) + 1)
            each[count++] = all.bytes + at;
        c.open_env(nodes.bytes, each, count, timeout_ms, &client, &error);
    }
    check(env, native, &error, NULL);
    return (jlong)client.id;
}

METHOD(jlong, openPool, jlong client, jlong ttl_ms) {
    leasehold_session pool = {0};
    leasehold_error error;
    c.pool_open(HANDLE(client, client), ttl_ms, &pool, &error);
    check(env, native, &error, NULL);
    return (jlong)pool.id;
}

METHOD(jint, keepAlive, jlong client, jlong for_ms) {
    return c.keep_alive(HANDLE(client, client), for_ms, NULL);
}

METHOD(void, placeThread, jlong client) {
    c.place_thread(HANDLE(client, client));
}

METHOD(jint, close, jlong client, jlong timeout_ms) {
    return c.close(HANDLE(client, client), timeout_ms, NULL);
}

METHOD(jbyteArray, describe, jint code) { return array_of_string(env, c.strerror(code)); }

/* ---- Locks ---------------------------------------------------------------------------------- */

METHOD(jlong, begin, jlong pool, jbyteArray key, jlong wait_ms, jboolean shared, jint permits,
       jint capacity, jbyteArray value, jlong lock_delay_ms, jlong min_hold_ms,
       jlong progress_timeout_ms, jboolean release_requests, jlong receiver) {
    TEXT(name, key);
    TEXT(shown, value);
    leasehold_options options = {
        .size = sizeof options,
        .shared = shared,
        .permits = (uint32_t)permits,
        .limit = (uint32_t)capacity,
        .lock_delay_ms = lock_delay_ms,
        .value = shown.bytes,
        .value_len = shown.len,
        .user = USER(receiver),
        .patient = 1,
        .release_requests = release_requests,
        .min_hold_ms = min_hold_ms,
        .progress_timeout_ms = progress_timeout_ms,
    };
    leasehold_lock lock = {0};
    leasehold_error error;
    c.begin(HANDLE(session, pool), name.bytes, wait_ms, &options, &lock, &error);
    check(env, native, &error, key);
    return (jlong)lock.id;
}

METHOD(jboolean, await, jlong lock, jbyteArray key, jlong timeout_ms) {
    leasehold_error error;
    int code = c.await(HANDLE(lock, lock), timeout_ms, &error);
    if (code != LEASEHOLD_PENDING && code != LEASEHOLD_BAD_HANDLE) check(env, native, &error, key);
    return code == 0;
}

METHOD(jint, lossCode, jlong lock) { return c.await(HANDLE(lock, lock), 0, NULL); }

METHOD(jint, release, jlong lock, jlong timeout_ms) {
    return c.release(HANDLE(lock, lock), timeout_ms, NULL);
}

METHOD(void, noteFailure, jlong lock, jboolean is_certain) {
    c.note_failure(HANDLE(lock, lock), is_certain);
}
METHOD(jint, abandon, jlong lock) { return c.abandon(HANDLE(lock, lock), NULL); }
METHOD(jlong, remainingNanos, jlong lock) { return c.remaining_ns(HANDLE(lock, lock)); }
METHOD(void, outlastClose, jlong lock) { c.outlast_close(HANDLE(lock, lock)); }
METHOD(void, progress, jlong lock) { c.progress(HANDLE(lock, lock)); }
METHOD(jlong, token, jlong lock) { return (jlong)c.token(HANDLE(lock, lock)); }
METHOD(jlong, floor, jlong lock) { return (jlong)c.floor(HANDLE(lock, lock)); }
METHOD(jboolean, wanted, jlong lock) { return c.wanted(HANDLE(lock, lock)); }

/* ---- Calls ---------------------------------------------------------------------------------- */

/* Begins a call, and returns its handle. */
#define BEGIN(key, function, ...) \
    leasehold_call call = {0}; \
    leasehold_error error; \
    c.function(__VA_ARGS__, USER(receiver), &call, &error); \
    check(env, native, &error, key); \
    return (jlong)call.id
#define ANSWER(address) ((const leasehold_answer *)(intptr_t)(address))

METHOD(jlong, beginRelease, jlong lock, jlong receiver) { BEGIN(NULL, begin_release, HANDLE(lock, lock)); }

METHOD(jlong, beginSetValue, jlong lock, jbyteArray key, jbyteArray value, jlong receiver) {
    TEXT(shown, value);
    BEGIN(key, begin_set_value, HANDLE(lock, lock), shown.bytes, shown.len);
}

METHOD(jlong, beginSlots, jlong lock, jbyteArray key, jlong receiver) {
    BEGIN(key, begin_grant_of, HANDLE(lock, lock), 0);
}

METHOD(jlong, beginGet, jlong client, jbyteArray key, jlong receiver) {
    TEXT(name, key);
    BEGIN(key, begin_get, HANDLE(client, client), name.bytes, 0);
}

METHOD(jlong, beginList, jlong client, jbyteArray prefix, jlong receiver) {
    TEXT(start, prefix);
    BEGIN(prefix, begin_list, HANDLE(client, client), start.bytes, NULL, 0, 0);
}

METHOD(jlong, awaitCall, jlong call, jbyteArray key, jlong timeout_ms) {
    const leasehold_answer *answer = NULL;
    leasehold_error error;
    if (c.await_call(HANDLE(call, call), timeout_ms, &answer, &error) != LEASEHOLD_PENDING)
        check(env, native, &error, key);
    return (jlong)(intptr_t)answer;
}

METHOD(jint, callCode, jlong call) { return c.await_call(HANDLE(call, call), 0, NULL, NULL); }
METHOD(jint, endCall, jlong call) { return c.call_end(HANDLE(call, call), NULL); }

METHOD(jcharArray, readSlots, jlong answer) {
    const leasehold_grant *grant = ANSWER(answer)->grant;
    jsize count = (jsize)grant->slots_len;
    jcharArray slots = (*env)->NewCharArray(env, count);
    if (slots != NULL) (*env)->SetCharArrayRegion(env, slots, 0, count, grant->slots);
    return slots;
}

/* ---- Groups --------------------------------------------------------------------------------- */

METHOD(jlong, join, jlong client, jbyteArray key, jint partitions, jlong ttl_ms, jlong grace_ms,
       jlong lock_delay_ms, jlong progress_timeout_ms, jboolean independent, jlong receiver) {
    TEXT(name, key);
    leasehold_options options = {
        .size = sizeof options,
        .lock_delay_ms = lock_delay_ms,
        .user = USER(receiver),
        .progress_timeout_ms = progress_timeout_ms,
        .independent = independent,
    };
    leasehold_group group = {0};
    leasehold_error error;
    c.begin_join(HANDLE(client, client), name.bytes, (uint32_t)partitions, ttl_ms, grace_ms,
                 &options, &group, &error);
    check(env, native, &error, key);
    return (jlong)group.id;
}

METHOD(jint, restart, jlong partition) { return c.restart(HANDLE(lock, partition), NULL); }
METHOD(jint, leave, jlong group) { return c.leave(HANDLE(group, group), NULL); }

/* ---- Reads ---------------------------------------------------------------------------------- */

/* The array for a text that is often the same as the one before. Each call into the JVM is slow. */
typedef struct {
    jbyteArray array;
    const char *bytes;
    size_t len;
} repeated;

/* Returns NULL if there is no memory. */
static jbyteArray array_again(JNIEnv *env, repeated *last, const char *bytes, size_t len) {
    if (last->array == NULL || last->len != len || memcmp(last->bytes, bytes, len) != 0) {
        (*env)->DeleteLocalRef(env, last->array);
        *last = (repeated){array_of(env, bytes, len), bytes, len};
    }
    return last->array;
}

/* A Listing and its methods. */
typedef struct {
    JNIEnv *env;
    jobject object;
    jmethodID add_claim, add_key;
    repeated label, value;
} listing;

static bool find_methods(listing *into) {
    JNIEnv *env = into->env;
    jclass type = (*env)->GetObjectClass(env, into->object);
    into->add_claim = (*env)->GetMethodID(env, type, "addClaim", "(Z[BJ[BZIJJ)V");
    if (into->add_claim != NULL) into->add_key = (*env)->GetMethodID(env, type, "addKey", "([BIIII)V");
    return into->add_key != NULL;
}

static void add_claim(listing *into, const leasehold_claim *claim, jboolean holds) {
    JNIEnv *env = into->env;
    jbyteArray label = array_again(env, &into->label, claim->label, claim->label_len);
    jbyteArray value = array_again(env, &into->value, claim->value, claim->value_len);
    if (has_thrown(env)) return;
    (*env)->CallVoidMethod(env, into->object, into->add_claim, holds, label, (jlong)claim->token, value,
                           claim->shared != 0, (jint)claim->permits, (jlong)claim->since_unix_ms,
                           (jlong)claim->remaining_ms);
}

static void add_key(listing *into, const leasehold_key *key) {
    JNIEnv *env = into->env;
    for (size_t i = 0; i < key->holders_len; i++) add_claim(into, &key->holders[i], JNI_TRUE);
    for (size_t i = 0; i < key->waiters_len; i++) add_claim(into, &key->waiters[i], JNI_FALSE);
    jbyteArray name = array_of(env, key->key, key->key_len);
    if (name != NULL)
        (*env)->CallVoidMethod(env, into->object, into->add_key, name, (jint)key->holders_total,
                               (jint)key->waiters_total, (jint)key->limit, (jint)key->delays);
    (*env)->DeleteLocalRef(env, name);
}

METHOD(void, readKeys, jlong answer, jobject object) {
    listing into = {.env = env, .object = object};
    if (!find_methods(&into)) return;
    for (size_t i = 0; i < ANSWER(answer)->keys_len; i++) add_key(&into, leasehold_key_at(ANSWER(answer), i));
}

/* An installed shim also serves the jar of the last release, which makes these calls on threads of its own. */
#define AWAITED(begin, key, read) \
    jlong call = begin, answer = call ? java_awaitCall(env, native, call, key, LEASEHOLD_FOREVER) : 0; \
    if (answer) read; \
    java_endCall(env, native, call)

METHOD(void, get, jlong client, jbyteArray key, jobject into) {
    AWAITED(java_beginGet(env, native, client, key, 0), key, java_readKeys(env, native, answer, into));
}

METHOD(void, list, jlong client, jbyteArray prefix, jobject into) {
    AWAITED(java_beginList(env, native, client, prefix, 0), prefix, java_readKeys(env, native, answer, into));
}

METHOD(void, setValue, jlong lock, jbyteArray key, jbyteArray value) {
    AWAITED(java_beginSetValue(env, native, lock, key, value, 0), key, (void)0);
}

METHOD(jcharArray, slots, jlong lock, jbyteArray key) {
    jcharArray slots = NULL;
    AWAITED(java_beginSlots(env, native, lock, key, 0), key, slots = java_readSlots(env, native, answer));
    return slots;
}

/* ---- Watches and events --------------------------------------------------------------------- */

METHOD(jlong, observe, jlong client, jbyteArray key, jlong receiver) {
    TEXT(name, key);
    leasehold_watch watch = {0};
    leasehold_error error;
    c.observe(HANDLE(client, client), name.bytes, USER(receiver), &watch, &error);
    check(env, native, &error, key);
    return (jlong)watch.id;
}

METHOD(jlong, watch, jlong client, jbyteArray prefix, jbyteArray cursor, jlong receiver) {
    TEXT(start, prefix);
    TEXT(after, cursor);
    leasehold_watch watch = {0};
    leasehold_error error;
    c.watch_prefix(HANDLE(client, client), start.bytes, after.bytes, after.len, USER(receiver),
                   &watch, &error);
    check(env, native, &error, prefix);
    return (jlong)watch.id;
}

METHOD(jint, endWatch, jlong watch) { return c.watch_end(HANDLE(watch, watch), NULL); }

/* A Dispatcher and its method. */
typedef struct {
    JNIEnv *env;
    jobject object;
    jmethodID deliver;
} dispatcher;

/* Passes numbers only, so that it needs no Java heap. */
static void deliver(const leasehold_event *event, void *context) {
    const dispatcher *to = context;
    JNIEnv *env = to->env;
    if (has_thrown(env)) return;
    (*env)->CallVoidMethod(env, to->object, to->deliver, (jlong)(intptr_t)event,
                           (jlong)(intptr_t)event->user, (jlong)event->source, event->kind,
                           event->code, (jlong)event->token, (jint)event->shard,
                           (jint)event->partition);
}

METHOD(void, dispatch, jlong client, jlong timeout_ms, jobject object) {
    jclass type = (*env)->GetObjectClass(env, object);
    dispatcher to = {env, object, (*env)->GetMethodID(env, type, "deliver", "(JJJIIJII)V")};
    leasehold_error error;
    if (to.deliver == NULL) return;
    c.dispatch(HANDLE(client, client), timeout_ms, deliver, &to, &error);
    check(env, native, &error, NULL);
}

#define EVENT_TEXT(name, field) \
    METHOD(jbyteArray, name, jlong address) { \
        const leasehold_event *event = (const leasehold_event *)(intptr_t)address; \
        return array_of(env, event->field, event->field##_len); \
    }
EVENT_TEXT(eventKey, key)
EVENT_TEXT(eventValue, value)
EVENT_TEXT(eventLabel, label)
EVENT_TEXT(eventCursor, cursor)

/* ---- Loading -------------------------------------------------------------------------------- */

/* An installed shim may serve an older jar, so a released method keeps its name and signature. */
#define ENTRY(name, signature) {#name, signature, java_##name}
static const JNINativeMethod METHODS[] = {
    ENTRY(link, "([B)[B"),
    ENTRY(findLoaded, "([B)[B"),
    ENTRY(open, "([B[BJ)J"),
    ENTRY(openPool, "(JJ)J"),
    ENTRY(keepAlive, "(JJ)I"),
    ENTRY(placeThread, "(J)V"),
    ENTRY(close, "(JJ)I"),
    ENTRY(describe, "(I)[B"),
    ENTRY(begin, "(J[BJZII[BJJJZJ)J"),
    ENTRY(await, "(J[BJ)Z"),
    ENTRY(lossCode, "(J)I"),
    ENTRY(release, "(JJ)I"),
    ENTRY(abandon, "(J)I"),
    ENTRY(noteFailure, "(JZ)V"),
    ENTRY(remainingNanos, "(J)J"),
    ENTRY(outlastClose, "(J)V"),
    ENTRY(progress, "(J)V"),
    ENTRY(token, "(J)J"),
    ENTRY(floor, "(J)J"),
    ENTRY(wanted, "(J)Z"),
    ENTRY(beginRelease, "(JJ)J"),
    ENTRY(beginSetValue, "(J[B[BJ)J"),
    ENTRY(beginSlots, "(J[BJ)J"),
    ENTRY(beginGet, "(J[BJ)J"),
    ENTRY(beginList, "(J[BJ)J"),
    ENTRY(awaitCall, "(J[BJ)J"),
    ENTRY(callCode, "(J)I"),
    ENTRY(endCall, "(J)I"),
    ENTRY(readSlots, "(J)[C"),
    ENTRY(readKeys, "(JLjava/lang/Object;)V"),
    ENTRY(get, "(J[BLjava/lang/Object;)V"),
    ENTRY(list, "(J[BLjava/lang/Object;)V"),
    ENTRY(setValue, "(J[B[B)V"),
    ENTRY(slots, "(J[B)[C"),
    ENTRY(join, "(J[BIJJJJZJ)J"),
    ENTRY(restart, "(J)I"),
    ENTRY(leave, "(J)I"),
    ENTRY(observe, "(J[BJ)J"),
    ENTRY(watch, "(J[B[BJ)J"),
    ENTRY(endWatch, "(J)I"),
    ENTRY(dispatch, "(JJLjava/lang/Object;)V"),
    ENTRY(eventKey, "(J)[B"),
    ENTRY(eventValue, "(J)[B"),
    ENTRY(eventLabel, "(J)[B"),
    ENTRY(eventCursor, "(J)[B"),
};

/* Returns the class Native, whose name Library has put into a system property. */
static jclass find_native(JNIEnv *env) {
    const char *signature = "(Ljava/lang/String;)Ljava/lang/String;";
    jclass system = (*env)->FindClass(env, "java/lang/System");
    jmethodID get = system ? (*env)->GetStaticMethodID(env, system, "getProperty", signature) : NULL;
    jstring property = get ? (*env)->NewStringUTF(env, "libleasehold.jni.class") : NULL;
    jstring value = property ? (*env)->CallStaticObjectMethod(env, system, get, property) : NULL;
    if (has_thrown(env) || value == NULL) return NULL;
    const char *name = (*env)->GetStringUTFChars(env, value, NULL);
    if (name == NULL) return NULL;
    jclass native = (*env)->FindClass(env, name);
    (*env)->ReleaseStringUTFChars(env, value, name);
    return native;
}

JNIEXPORT jint JNICALL JNI_OnLoad(JavaVM *vm, void *reserved) {
    JNIEnv *env;
    if ((*vm)->GetEnv(vm, (void **)&env, JNI_VERSION_10) != JNI_OK) return JNI_ERR;
    jclass native = find_native(env);
    if (native == NULL) return JNI_ERR;
    /* The jar may lack methods that a newer shim has, or that a shrinker has removed. */
    for (size_t i = 0; i < LENGTH(METHODS); i++)
        if ((*env)->RegisterNatives(env, native, &METHODS[i], 1) != JNI_OK) (*env)->ExceptionClear(env);
    return JNI_VERSION_10;
}

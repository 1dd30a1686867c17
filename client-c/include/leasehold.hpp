// leasehold.hpp: C++17 classes that own the handles of leasehold.h, which is the manual.
//
//     leasehold::Client client("127.0.0.1:7400");
//     leasehold::Session session = client.session(std::chrono::seconds(15));
//     leasehold::Lock lock = session.lock("jobs/nightly");
//     store.write(lock.token(), row);
//
// Failures throw leasehold::Error. Destructors give back what the object owns, and never throw.
// Objects can be moved, and destroyed in any order. For all else, pass handle() to a C function.
#ifndef LEASEHOLD_HPP
#define LEASEHOLD_HPP

#include <leasehold.h>

#include <algorithm>
#include <chrono>
#include <exception>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace leasehold {

// A time limit; std::nullopt is none. A negative one counts as 0.
using Limit = std::optional<std::chrono::milliseconds>;

class Error : public std::runtime_error {
public:
    explicit Error(const leasehold_error &error) : std::runtime_error(error.text), error_(error) {}
    int code() const noexcept { return error_.code; }
    const leasehold_error &details() const noexcept { return error_; }

private:
    leasehold_error error_;
};

// Calls a C function without its last argument, and throws if it fails:
// leasehold::call(leasehold_upgrade, lock.handle(), 1000).
template <class Function, class... Arguments> void call(Function function, Arguments... arguments) {
    leasehold_error error;
    if (function(arguments..., &error) != 0) throw Error(error);
}

// The options that suit most programs: the request outlasts outages and pauses.
inline leasehold_options patient() noexcept {
    leasehold_options options = leasehold_default_options();
    options.patient = 1;
    return options;
}

// The same for a holder that wants LEASEHOLD_EVENT_RELEASE_REQUESTED, as in a switch-over.
inline leasehold_options with_release_requests(leasehold_options options = patient()) noexcept {
    options.release_requests = 1;
    return options;
}

namespace detail {

inline int64_t ms(Limit limit) noexcept {
    return limit ? std::max<int64_t>(limit->count(), 0) : LEASEHOLD_FOREVER;
}

// C would cut a text at its first NUL, and so mean another key.
inline const char *text(const std::string &text) {
    if (text.find('\0') == std::string::npos) return text.c_str();
    throw Error({LEASEHOLD_BAD_ARGUMENT, 0, 0, -1, {0, 0}, "bad_argument: a text has a NUL character"});
}

// Ends a handle with `End`, which waits for at most `WaitMs`.
template <class Handle, int (*End)(Handle, int64_t, leasehold_error *), int64_t WaitMs> class Owner {
public:
    Owner() noexcept = default;
    explicit Owner(Handle handle) noexcept : handle_(handle) {}
    Owner(Owner &&other) noexcept : handle_(other.detach()) {}
    Owner &operator=(Owner &&other) noexcept {
        Owner former(std::exchange(handle_, other.detach()));
        return *this;
    }
    ~Owner() {
        if (handle_.id != 0) End(handle_, WaitMs, nullptr);
    }

    Handle handle() const noexcept { return handle_; }
    // Gives up the ownership of the handle.
    Handle detach() noexcept { return std::exchange(handle_, Handle{}); }

private:
    Handle handle_{};
};

inline int end_call(leasehold_call call, int64_t, leasehold_error *error) { return leasehold_call_end(call, error); }
inline int leave(leasehold_group group, int64_t, leasehold_error *error) { return leasehold_leave(group, error); }

// Returns false if a wait's time has passed.
template <class Function, class... Arguments> bool wait(Function function, Arguments... arguments) {
    leasehold_error error;
    int code = function(arguments..., &error);
    if (code != 0 && code != LEASEHOLD_PENDING) throw Error(error);
    return code == 0;
}

} // namespace detail

// A request that was begun. Its event is LEASEHOLD_EVENT_ANSWERED.
// If this object is destroyed first, the request goes on, but no event arrives.
class [[nodiscard]] Call : public detail::Owner<leasehold_call, detail::end_call, 0> {
public:
    using Owner::Owner;

    // Returns the answer, which lives as long as this object, or nullptr if the time has passed first.
    // Throws if the request has failed, which ends the call.
    const leasehold_answer *wait(Limit timeout = {}) const {
        const leasehold_answer *answer = nullptr;
        detail::wait(leasehold_await_call, handle(), detail::ms(timeout), &answer);
        return answer;
    }
};

// Begins any request, without the last two arguments of its C function:
// leasehold::begin_call(leasehold_begin_upgrade, lock.handle(), user).
template <class Function, class... Arguments> Call begin_call(Function function, Arguments... arguments) {
    leasehold_call begun;
    call(function, arguments..., &begun);
    return Call(begun);
}

// A lock, or a partition: Lock(leasehold_lock{event->source}). Its destructor does not wait. If an
// exception destroys it, the work was interrupted, so the lock-delay follows. An exception that nobody
// catches counts as a crash. A lock that is in use during a close passes on when this object is destroyed.
class [[nodiscard]] Lock : public detail::Owner<leasehold_lock, leasehold_release, 0> {
public:
    using Owner::Owner;
    Lock() noexcept = default;
    Lock(Lock &&other) noexcept : Owner(std::move(other)) {}
    Lock &operator=(Lock &&other) noexcept {
        Owner::operator=(std::move(other));
        return *this;
    }
    ~Lock() {
        if (handle().id != 0 && std::uncaught_exceptions() > exceptions_) leasehold_abandon(detach(), nullptr);
    }

    uint64_t token() const noexcept { return leasehold_token(handle()); }
    uint64_t floor() const noexcept { return leasehold_floor(handle()); }
    // For how long it is certainly held; zero if it is lost.
    std::chrono::nanoseconds remaining() const noexcept {
        return std::chrono::nanoseconds(leasehold_remaining_ns(handle()));
    }
    // Reports that the work is not stuck; see leasehold_progress.
    void progress() const noexcept { leasehold_progress(handle()); }
    // Whether a lock that is kept between uses should be released; see leasehold_wanted.
    bool wanted() const noexcept { return leasehold_wanted(handle()); }
    // Waits until somebody wants the lock. Returns false if the time has passed first.
    bool wait_wanted(Limit timeout = {}) const {
        return detail::wait(leasehold_await_wanted, handle(), detail::ms(timeout));
    }
    // Waits for the grant after Session::begin_lock. Returns false if the time has passed first.
    bool wait(Limit timeout = {}) const { return detail::wait(leasehold_await, handle(), detail::ms(timeout)); }
    void set_value(std::string_view value, Limit timeout = {}) {
        call(leasehold_set_value, handle(), value.data(), value.size(), detail::ms(timeout));
    }
    // Waits for the confirmation, and throws if the lock had been lost.
    void release(Limit timeout = {}) { call(leasehold_release, detach(), detail::ms(timeout)); }
    Call begin_set_value(std::string_view value, void *user = nullptr) {
        return begin_call(leasehold_begin_set_value, handle(), value.data(), value.size(), user);
    }
    Call begin_release(void *user = nullptr) {
        Call begun = begin_call(leasehold_begin_release, handle(), user);
        detach();
        return begun;
    }
    // Gives the lock up after interrupted work, so that its lock-delay follows.
    void abandon() { call(leasehold_abandon, detach()); }
    // Gives a partition up after its work has failed. It comes back after a pause.
    void restart() {
        call(leasehold_restart, handle());
        detach();
    }

    // Whether the event is about this lock.
    bool is_source_of(const leasehold_event &event) const noexcept { return event.source == handle().id; }
    // Turns the LEASEHOLD_EVENT_STANDBY events on for a request from Session::begin_lock.
    void follow_standby() { call(leasehold_follow_standby, handle()); }
    // Asks the holder to release the key to this request.
    Call begin_request_takeover(const std::string &reason, std::chrono::milliseconds within, void *user = nullptr) {
        return begin_call(leasehold_begin_request_takeover, handle(), detail::text(reason), detail::ms(within), user);
    }

private:
    // A lock may also be taken by a destructor while another exception unwinds.
    int exceptions_ = std::uncaught_exceptions();
};

// A worker of a partition group; see leasehold_join. Its destructor begins to leave.
class [[nodiscard]] Group : public detail::Owner<leasehold_group, detail::leave, 0> {
public:
    using Owner::Owner;

    // Begins to hand all partitions over. LEASEHOLD_EVENT_LEFT follows.
    void leave() { call(leasehold_leave, detach()); }
};

// Its destructor ends the session's locks as leasehold_session_close does, and does not wait.
class [[nodiscard]] Session : public detail::Owner<leasehold_session, leasehold_session_close, 0> {
public:
    using Owner::Owner;

    Lock lock(const std::string &key, Limit wait = {}, const leasehold_options &options = patient()) {
        leasehold_lock lock;
        call(leasehold_acquire, handle(), detail::text(key), detail::ms(wait), &options, &lock);
        return Lock(lock);
    }

    // Returns at once. Lock::wait or an event reports the outcome.
    Lock begin_lock(const std::string &key, Limit wait = {}, const leasehold_options &options = patient()) {
        leasehold_lock lock;
        call(leasehold_begin, handle(), detail::text(key), detail::ms(wait), &options, &lock);
        return Lock(lock);
    }

    Call begin_close(void *user = nullptr) {
        Call begun = begin_call(leasehold_begin_session_close, handle(), user);
        detach();
        return begun;
    }

    // Returns nothing if the key stays taken for `wait`.
    std::optional<Lock> try_lock(const std::string &key, std::chrono::milliseconds wait = {},
                                 const leasehold_options &options = patient()) {
        try {
            return lock(key, wait, options);
        } catch (const Error &error) {
            for (int code : {LEASEHOLD_HELD, LEASEHOLD_TIMED_OUT, LEASEHOLD_DELAYED,
                             LEASEHOLD_ALREADY_HELD, LEASEHOLD_ALREADY_QUEUED})
                if (error.code() == code) return std::nullopt;
            throw;
        }
    }
};

// Its destructor waits up to five seconds until the cluster has confirmed all releases.
class [[nodiscard]] Client : public detail::Owner<leasehold_client, leasehold_close, 5000> {
public:
    using Owner::Owner;
    explicit Client(const std::string &address, Limit timeout = {}) : Owner(open(address, timeout)) {}

    // Connects as LEASEHOLD_ENDPOINTS and the other variables say; see leasehold_open_env.
    static Client from_env(const std::vector<std::string> &settings = {}, Limit timeout = {}) {
        std::vector<const char *> texts;
        for (const std::string &setting : settings) texts.push_back(detail::text(setting));
        leasehold_client client;
        call(leasehold_open_env, nullptr, texts.data(), texts.size(), detail::ms(timeout), &client);
        return Client(client);
    }

    Session session(std::chrono::milliseconds ttl) {
        leasehold_session session;
        call(leasehold_session_open, handle(), ttl.count(), &session);
        return Session(session);
    }
    // For threads that take the same shared lock or semaphore: see leasehold_pool_open.
    Session pool(std::chrono::milliseconds ttl) {
        leasehold_session session;
        call(leasehold_pool_open, handle(), ttl.count(), &session);
        return Session(session);
    }

    // Returns at once. Each partition arrives as LEASEHOLD_EVENT_PARTITION. A grace of zero is the TTL.
    Group join(const std::string &name, uint32_t partitions, std::chrono::milliseconds ttl,
               std::chrono::milliseconds grace = {}, const leasehold_options &options = leasehold_default_options()) {
        leasehold_group group;
        call(leasehold_begin_join, handle(), detail::text(name), partitions, ttl.count(), grace.count(), &options, &group);
        return Group(group);
    }

    Call begin_get(const std::string &key, void *user = nullptr) {
        return begin_call(leasehold_begin_get, handle(), detail::text(key), 0u, user);
    }
    Call begin_list(const std::string &prefix, void *user = nullptr) {
        return begin_call(leasehold_begin_list, handle(), detail::text(prefix), nullptr, size_t{0}, 0u, user);
    }
    // Asks the holder with this token to release the key.
    Call begin_request_release(const std::string &key, uint64_t token, const std::string &reason,
                               std::chrono::milliseconds within, void *user = nullptr) {
        return begin_call(leasehold_begin_request_release, handle(), detail::text(key), token,
                          detail::text(reason), detail::ms(within), user);
    }

    // For an event loop: readable while events wait.
    int fd() const noexcept { return leasehold_fd(handle()); }
    // Calls `handler(const leasehold_event &)` for each event that waits. If there is none, waits up to
    // `timeout` for one. If the handler throws, it still gets the other events, and the first exception
    // is thrown afterwards.
    template <class Handler> void dispatch(Handler &&handler, Limit timeout = std::chrono::milliseconds(0)) {
        std::exception_ptr thrown;
        auto guarded = [&](const leasehold_event &event) noexcept {
            try {
                handler(event);
            } catch (...) {
                if (!thrown) thrown = std::current_exception();
            }
        };
        leasehold_handler relay = [](const leasehold_event *event, void *context) {
            (*static_cast<decltype(guarded) *>(context))(*event);
        };
        call(leasehold_dispatch, handle(), detail::ms(timeout), relay, static_cast<void *>(&guarded));
        if (thrown) std::rethrow_exception(thrown);
    }

    void close(Limit timeout = {}) { call(leasehold_close, detach(), detail::ms(timeout)); }

private:
    static leasehold_client open(const std::string &address, Limit timeout) {
        leasehold_client client;
        call(leasehold_open, detail::text(address), detail::ms(timeout), &client);
        return client;
    }
};

} // namespace leasehold

#endif

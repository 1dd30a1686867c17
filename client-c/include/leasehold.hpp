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

} // namespace detail

// A lock, or a partition: Lock(leasehold_lock{event->source}). Its destructor does not wait. If an
// exception destroys it, the work was interrupted, so the lock-delay follows.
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
        leasehold_error error;
        int code = leasehold_await_wanted(handle(), detail::ms(timeout), &error);
        if (code != 0 && code != LEASEHOLD_PENDING) throw Error(error);
        return code == 0;
    }
    void set_value(std::string_view value, Limit timeout = {}) {
        call(leasehold_set_value, handle(), value.data(), value.size(), detail::ms(timeout));
    }
    // Waits for the confirmation, and throws if the lock had been lost.
    void release(Limit timeout = {}) { call(leasehold_release, detach(), detail::ms(timeout)); }
    // Gives the lock up after interrupted work, so that its lock-delay follows.
    void abandon() { call(leasehold_abandon, detach()); }

private:
    // A lock may also be taken by a destructor while another exception unwinds.
    int exceptions_ = std::uncaught_exceptions();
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

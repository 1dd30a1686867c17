// The classes of leasehold.hpp.
#include <leasehold.hpp>

#include <cassert>
#include <cstdlib>

using namespace std::literals;

template <class Call> int code_of(Call call) {
    try {
        call();
    } catch (const leasehold::Error &error) {
        return error.code();
    }
    return 0;
}

int main(int, char **argv) {
    leasehold::Lock outlives;
    {
        leasehold::Client client(argv[1]);
        leasehold::Session one = client.session(600s), other = client.session(600s);
        {
            leasehold::Lock first = one.lock("classes");
            leasehold::Lock moved = std::move(first);
            assert(first.token() == 0 && moved.remaining() > 0s);
            moved.set_value("value");
            assert(!other.try_lock("classes") && !other.try_lock("classes", 10ms));
            leasehold::Lock kept = one.lock("classes/kept");
            assert(!kept.wanted() && !kept.wait_wanted(10ms));
            leasehold::call(leasehold_request_release, client.handle(), "classes/kept", kept.token(),
                            "test", 0, LEASEHOLD_FOREVER);
            assert(kept.wait_wanted() && kept.wanted());
            assert(code_of([&] { first.wait_wanted(); }) == LEASEHOLD_BAD_HANDLE);
        }
        {
            leasehold::Session pool = client.pool(600s);
            leasehold_options options = leasehold_default_options();
            options.shared = 1;
            leasehold::Lock reader = pool.lock("classes/shared", 60s, options);
            assert(pool.try_lock("classes/shared", 0s, options));
        }
        {
            setenv("LEASEHOLD_ENDPOINTS", argv[1], 1);
            leasehold::Client looping = leasehold::Client::from_env({"label=looping"});
            leasehold::Session session = looping.session(600s);
            leasehold::Lock lock = session.begin_lock("classes/loop", {}, leasehold::with_release_requests());
            assert(lock.wait() && lock.begin_set_value("new").wait());
            leasehold::Call read = client.begin_get("classes/loop");
            const leasehold_claim &holder = leasehold_key_at(read.wait(), 0)->holders[0];
            assert(holder.label == "looping"sv && holder.value == "new"sv);
            assert(client.begin_list("classes/lo").wait()->keys_len == 1);
            client.begin_request_release("classes/loop", lock.token(), "why", 1s).wait();
            leasehold::Call release;
            for (bool is_confirmed = false; !is_confirmed;) {
                looping.dispatch([&](const leasehold_event &event) {
                    if (event.kind == LEASEHOLD_EVENT_RELEASE_REQUESTED) release = lock.begin_release(&lock);
                    is_confirmed |= event.kind == LEASEHOLD_EVENT_ANSWERED && event.user == &lock;
                }, 1s);
            }
            assert(release.wait(0s) && lock.token() == 0);
            leasehold::Call closing = session.begin_close();
            auto throwing = [](const leasehold_event &) { throw leasehold::Error({7, 0, 0, -1, {0, 0}, ""}); };
            assert(code_of([&] { looping.dispatch(throwing, {}); }) == 7 && closing.wait());
        }
        one.lock("classes", 60s).abandon();
        outlives = other.lock("classes", 60s);
        outlives = other.lock("classes/next");
        one.lock("classes", 60s).release();
        assert(code_of([&] { (void)one.lock(""); }) == LEASEHOLD_KEY_EMPTY);
        assert(code_of([&] { (void)one.try_lock(std::string("a\0b", 3)); }) == LEASEHOLD_BAD_ARGUMENT);
    }
    assert(outlives.remaining() == 0s);
    assert(leasehold::Client(argv[1]).session(1s).try_lock("classes/next", 60s));
}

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
            leasehold::Lock holder = one.lock("classes/standby");
            leasehold::Lock standby = other.begin_lock("classes/standby");
            standby.follow_standby();
            leasehold::Call takeover = standby.begin_request_takeover("test", 1s);
            leasehold::Group group = client.join("classes/group", 1, 600s);
            leasehold::Lock partition;
            bool is_ready = false, has_left = false;
            auto handle = [&](const leasehold_event &event) {
                is_ready |= standby.is_source_of(event) && event.kind == LEASEHOLD_EVENT_STANDBY_READY;
                has_left |= event.kind == LEASEHOLD_EVENT_LEFT;
                if (event.kind == LEASEHOLD_EVENT_PARTITION) partition = leasehold::Lock(leasehold_lock{event.source});
            };
            while (!is_ready || partition.token() == 0 || !takeover.wait(0ms)) client.dispatch(handle, 10ms);
            assert(code_of([&] { holder.restart(); }) == LEASEHOLD_BAD_COMBINATION && holder.token() > 0);
            partition.restart();
            group.leave();
            while (!has_left) client.dispatch(handle, 10ms);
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

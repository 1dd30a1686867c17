// The classes of leasehold.hpp.
#include <leasehold.hpp>

#include <cassert>

using namespace std::chrono_literals;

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

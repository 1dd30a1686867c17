// A leader's singleton: its locks are released by the destructors of a global and of a thread-local.
#include <leasehold.hpp>

#include <optional>

struct Leader {
    leasehold::Client client;
    leasehold::Session session;
    leasehold::Lock lock;

    explicit Leader(const char *address)
        : client(address), session(client.session(std::chrono::minutes(10))),
          lock(session.lock("global")) {}
};

static std::optional<Leader> leader;
static thread_local std::optional<leasehold::Lock> of_thread;

int main(int, char **argv) {
    // Made before the library's thread-locals, and so destroyed after them.
    of_thread.reset();
    leader.emplace(argv[1]);
    of_thread.emplace(leader->session.lock("thread-local"));
}

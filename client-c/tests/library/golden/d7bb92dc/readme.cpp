#include <leasehold.hpp>
#include <iostream>

int main() {
    leasehold::Client client("127.0.0.1:7400");
    leasehold::Session session = client.session(std::chrono::seconds(15));
    leasehold::Lock lock = session.lock("jobs/nightly");
    std::cout << "locked with fencing token " << lock.token() << '\n';
}

// See tests/library/languages/handovers.rs.
#include <leasehold.hpp>

#include <csignal>
#include <future>
#include <iostream>
#include <thread>

int main(int, char **argv) {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    pthread_sigmask(SIG_BLOCK, &signals, nullptr);
    const std::string ending = argv[5];
    leasehold::Client client(argv[1]);
    leasehold::Session session = client.session(std::chrono::milliseconds(std::stoi(argv[3])));
    std::promise<void> begun;
    std::thread worker([&] {
        leasehold_options options = leasehold::patient();
        options.lock_delay_ms = std::stoi(argv[4]);
        try {
            if (ending == "Timeout") {
                leasehold::Lock lock = session.lock(argv[2], {}, options);
                auto step = std::async(std::launch::async, [&] {
                    (void)lock.remaining();
                    begun.set_value();
                    std::cout << "working" << std::endl;
                    std::cin.get();
                });
                throw std::logic_error("the step has timed out");
            }
            leasehold::Lock lock = session.lock(argv[2], {}, options);
            begun.set_value();
            std::cout << "working" << std::endl;
            std::cin.get();
            if (ending == "Error") throw std::logic_error("an order has timed out");
            if (ending == "Cancellation") lock.abandon();
            if (ending.rfind("Signal", 0) == 0 || ending == "Close") lock.release();
        } catch (const std::exception &) {
        }
    });
    begun.get_future().wait();
    int caught = 0;
    if (ending.rfind("Signal", 0) == 0) sigwait(&signals, &caught);
    if (caught != 0 || ending == "Close") client.close();
    worker.join();
}

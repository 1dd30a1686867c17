// A hot standby in an event loop: one thread, one poll(), and no call that waits.
//
//     g++ -std=c++23 -o standby standby.cpp $(pkg-config --cflags --libs leasehold)
//     ./standby CLUSTER-ADDRESS EXCHANGE-PORT NAME
//
// Start any number of these. One leads, and sends orders to exchange.py, which refuses an old fencing token.
// It hands over after SIGTERM, or after `leasehold request-release gateways/eu --to NAME --reason TEXT --wait`.
#include <leasehold.hpp>

#include <arpa/inet.h>
#include <poll.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include <array>
#include <csignal>
#include <cstdio>
#include <format>
#include <print>
#include <system_error>

namespace {

using namespace std::chrono_literals;
using Clock = std::chrono::steady_clock;

constexpr auto ttl = 2s;                  // how fast a frozen leader is replaced
constexpr auto progress_timeout = 1500ms; // a leader that finishes no order for so long is stuck
constexpr auto order_time = 10ms;         // an order is on its way within this time, or is not sent
constexpr auto order_every = 1ms;         // stands for your source of orders
constexpr auto lock_delay = 20ms;         // an order that is on its way arrives within this time
constexpr auto answer_time = 1s;          // an exchange that is silent for so long is gone

template <class Result> Result checked(Result result, const char *what) {
    if (result < 0) throw std::system_error(errno, std::generic_category(), what);
    return result;
}

// The connection to the exchange, which answers each line with one line.
class Exchange {
public:
    explicit Exchange(uint16_t port) : fd_(checked(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), "socket")) {
        const sockaddr_in address{AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {}};
        checked(connect(fd_, reinterpret_cast<const sockaddr *>(&address), sizeof address), "the exchange");
    }
    Exchange(const Exchange &) = delete;
    Exchange &operator=(const Exchange &) = delete;
    ~Exchange() { close(fd_); }

    [[nodiscard]] int fd() const { return fd_; }
    [[nodiscard]] bool is_busy() const { return answer_due_.has_value(); }

    // With one short line in flight, the socket always has room.
    void ask(const std::string &line) {
        checked(send(fd_, line.data(), line.size(), MSG_DONTWAIT | MSG_NOSIGNAL), "the exchange");
        answer_due_ = Clock::now() + answer_time;
    }

    // Returns the answer once it is whole.
    std::optional<std::string> receive() {
        std::array<char, 64> bytes{};
        const ssize_t count = recv(fd_, bytes.data(), bytes.size(), MSG_DONTWAIT);
        if (count < 0 && errno == EAGAIN) {
            if (answer_due_ && Clock::now() > *answer_due_) throw std::runtime_error("the exchange is silent");
            return std::nullopt;
        }
        if (checked(count, "the exchange") == 0) throw std::runtime_error("the exchange is gone");
        answer_.append(bytes.data(), static_cast<size_t>(count));
        if (!answer_.ends_with('\n')) return std::nullopt;
        answer_due_.reset();
        return std::exchange(answer_, {});
    }

private:
    int fd_;
    std::string answer_;
    std::optional<Clock::time_point> answer_due_;
};

class Gateway {
public:
    Gateway(leasehold::Client &client, Exchange &exchange, std::string name)
        : exchange_(exchange), name_(std::move(name)), session_(client.session(ttl)) {
        campaign();
    }

    [[nodiscard]] bool is_leading() const { return term_.has_value(); }

    void on_event(const leasehold_event &event) {
        if (!lock_.is_source_of(event)) return;
        switch (event.kind) {
        case LEASEHOLD_EVENT_STANDBY_READY: std::println("{} stands by", name_); break;
        case LEASEHOLD_EVENT_GRANTED: term_ = Term{.token = event.token}; break;
        case LEASEHOLD_EVENT_RELEASE_REQUESTED: hand_over(); break;
        case LEASEHOLD_EVENT_LOST: give_up(); break;
        // A patient request fails only if another one would fail too.
        case LEASEHOLD_EVENT_FAILED: throw std::runtime_error(leasehold_strerror(event.code));
        default: break;
        }
    }

    void on_answer(const std::string &answer) {
        if (!term_ || !term_->has_asked) return; // It is for a term that has ended.
        if (answer == "refused\n") return give_up();
        lock_.progress();
        if (answer.starts_with("next ")) {
            term_->next_order = std::stoull(answer.substr(5));
            std::println("{} leads from order {} on, token {}", name_, term_->next_order, term_->token);
        }
    }

    // The release follows when the last order is answered.
    void hand_over() {
        if (term_) term_->must_end = true;
    }

    // Sends the next order, if this gateway leads and the exchange has answered the last one.
    void work() {
        if (!term_ || exchange_.is_busy()) return;
        if (lock_.remaining() <= order_time) return give_up();
        if (term_->must_end) {
            lock_.release(0ms); // Nothing is in flight, so the next leader may begin at once.
            std::println("{} has released token {}", name_, term_->token);
            return campaign();
        }
        if (Clock::now() < term_->next_order_at) return;
        term_->next_order_at = Clock::now() + order_every;
        const bool is_logged_on = std::exchange(term_->has_asked, true);
        exchange_.ask(is_logged_on ? std::format("order {} {}\n", term_->token, term_->next_order++)
                                   : std::format("logon {}\n", term_->token));
    }

private:
    struct Term {
        uint64_t token = 0;
        uint64_t next_order = 0;
        Clock::time_point next_order_at{};
        bool has_asked = false;
        bool must_end = false;
    };

    void campaign() {
        leasehold_options options = leasehold::with_release_requests();
        options.progress_timeout_ms = progress_timeout.count();
        options.lock_delay_ms = lock_delay.count();
        term_.reset();
        lock_ = session_.begin_lock("gateways/eu", {}, options);
        lock_.follow_standby();
    }

    void give_up() {
        std::println("{} has lost token {}", name_, lock_.token());
        lock_.abandon(); // Unlike a release, this is followed by the lock-delay.
        campaign();
    }

    Exchange &exchange_;
    std::string name_;
    leasehold::Session session_;
    leasehold::Lock lock_;
    std::optional<Term> term_;
};

// Call it before any thread starts, because each inherits the mask.
int signals_to_stop() {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    sigaddset(&signals, SIGINT);
    pthread_sigmask(SIG_BLOCK, &signals, nullptr);
    return checked(signalfd(-1, &signals, SFD_CLOEXEC), "signalfd");
}

void run(const std::string &address, uint16_t port, const std::string &name) {
    const int signals = signals_to_stop();
    Exchange exchange(port);
    // A switch-over finds this gateway by its label.
    leasehold::Client client(address + (address.contains('?') ? "&" : "?") + "label=" + name);
    Gateway gateway(client, exchange, name);
    std::array<pollfd, 3> sources{{{signals, POLLIN, 0}, {client.fd(), POLLIN, 0}, {exchange.fd(), POLLIN, 0}}};
    bool is_stopping = false;
    while (!is_stopping || gateway.is_leading()) {
        if (poll(sources.data(), sources.size(), gateway.is_leading() ? 1 : 100) < 0 && errno != EINTR) checked(-1, "poll");
        if (sources[0].revents != 0) {
            is_stopping = true;
            sources[0].fd = -1;
            gateway.hand_over();
        }
        // A switch-over chooses this standby only if its loop comes here.
        client.dispatch([&](const leasehold_event &event) { gateway.on_event(event); });
        if (const auto answer = exchange.receive()) gateway.on_answer(*answer);
        gateway.work();
    }
}

} // namespace

int main(int argc, char **argv) {
    // Without a handler, an exception would skip the destructors, and the lock would stay for its TTL.
    try {
        if (argc != 4) throw std::invalid_argument("usage: standby CLUSTER-ADDRESS EXCHANGE-PORT NAME");
        setlinebuf(stdout);
        run(argv[1], static_cast<uint16_t>(std::stoi(argv[2])), argv[3]);
        return 0;
    } catch (const std::exception &error) {
        (void)std::fprintf(stderr, "%s\n", error.what());
        return 1;
    }
}

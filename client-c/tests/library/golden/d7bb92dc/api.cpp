// The names of the C++ header that classes.cpp does not use.
#include <leasehold.hpp>

void (leasehold::Lock::*use_progress)() const noexcept = &leasehold::Lock::progress;
leasehold::Call (*use_begin_call)(decltype(&leasehold_begin_upgrade), leasehold_lock, void *) = &leasehold::begin_call;
int (leasehold::Client::*use_fd)() const noexcept = &leasehold::Client::fd;

int main() { return 0; }

// The names of the C++ header that classes.cpp does not use.
#include <leasehold.hpp>

void (leasehold::Lock::*use_progress)() const noexcept = &leasehold::Lock::progress;

int main() { return 0; }
